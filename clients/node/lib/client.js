// SPDX-License-Identifier: Apache-2.0
// The client: commands, queries and events of any machine, and on top of them the calls for entities. api.d.ts has the contracts.
'use strict';

const grpc = require('@grpc/grpc-js');
const { FOREIGN_INDEX, finalKind } = require('./cluster');
const { Invalid, OutcomeUnknown, Refused } = require('./errors');
const { Session } = require('./session');
const { Shards } = require('./shards');
const text = require('./text');
const { Watch } = require('./watch');
const { rpc } = require('./wire');

/** @import * as api from './api' */
/** @import { Cluster } from './cluster' */
/** @import { Request } from './request' */

const LOCAL = '127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403'; // the nodes of `lockstep local`
const CONSISTENCIES = ['linearizable', 'local', 'follower', 'bounded-stale']; // in the order of lockstep.proto
const OPERATOR = 2n ** 64n - 1n;
const PENDING = 1009, NO_REPLY = 1010;
// After an attempt, a deferred reply is awaited at the next node, because this node may hang. The time doubles, so that
// thousands of waiting calls do not keep the process busy.
const REPLY_ATTEMPT_MS = 5000, REPLY_ATTEMPT_MS_MAX = 80000;
const NO_WAIT = { 'lockstep-wait': 'no' }; // a command that waits for its reply would keep its place in the session's window

/** @param {{code: number, reply: Buffer}} response */
const isPending = ({ code, reply }) => code === PENDING && String(reply).startsWith('.reply ');

/** @type {(response: api.Applied & {code: number}) => api.Applied} */
function accepted({ code, ...result }) {
  if (code === NO_REPLY) throw new OutcomeUnknown(String(result.reply));
  if (code !== 0) throw new Refused(code, result.reply);
  return result;
}

/** @param {string | Uint8Array} value */
function bytes(value) {
  if (typeof value !== 'string' && !(value instanceof Uint8Array)) throw new Invalid('a command or a query is a string or a Uint8Array');
  if (typeof value === 'string' && text.LONE_SURROGATE.test(value)) throw new Invalid('a text is not valid Unicode: it has a lone surrogate');
  return Buffer.from(value);
}

/** @implements {api.Client} */
class Client {
  /** @type {Map<Cluster, {session?: Session, opening?: Promise<void>}>} */
  #sessions = new Map();
  #shards;

  /** @param {string | string[]} endpoints @param {api.ClientOptions} options */
  constructor(endpoints = process.env.LOCKSTEP_ENDPOINTS || LOCAL, options = {}) {
    const list = typeof endpoints === 'string' ? endpoints.split(',').map((endpoint) => endpoint.trim()) : endpoints;
    if (!Array.isArray(list) || list.length === 0 || !list.every((endpoint) => /^\S+:\d+$/.test(endpoint) && !endpoint.includes('/'))) {
      throw new TypeError(`the endpoints must be a list of HOST:PORT, and not ${JSON.stringify(endpoints)}`);
    }
    this.#shards = new Shards([...new Set(list)], options);
  }

  get shards() {
    return this.#shards.numbers;
  }

  async close() {
    if (this.#shards.home.isClosed) return;
    const { clusters } = this.#shards;
    for (const cluster of clusters) cluster.interrupt();
    await Promise.all([...this.#sessions.values()].map(({ session }) => session?.close()));
    for (const cluster of clusters) cluster.disconnect();
  }

  // --- any machine ---

  /** @type {api.Client['propose']} */
  async propose(command, options = {}) {
    const { idempotencyKey: key } = options, values = { command: bytes(command), entity: options.operator && OPERATOR };
    if (key !== undefined && !(typeof key === 'string' && /^(?! )[ -~]{1,128}(?<! )$/.test(key))) {
      throw new Invalid('an idempotency key has 1 to 128 printable ASCII characters, and no space at either end');
    }
    /** @type {api.Applied & {code: number} | undefined} */
    let pending;
    const shards = this.#shards;
    return accepted(await shards.home.within(options, (request) => shards.route(values.command, options.shard, request, async (cluster) => {
      if (pending) return this.#deferredReply(cluster, pending, false, values.entity, request);
      let answer = key && await cluster.call('Propose', values, request, { ...NO_WAIT, 'idempotency-key': key });
      while (!answer) answer = await (await this.#liveSession(cluster, request)).propose(values, request, NO_WAIT);
      if (!isPending(answer)) return answer;
      pending = answer; // if the entity moves, its next shard has the reply
      return this.#deferredReply(cluster, answer, true, values.entity, request);
    })));
  }

  /** One request opens the session, and the others wait for it. If that request gives up, the next one tries.
   * @param {Cluster} cluster @param {Request} request */
  async #liveSession(cluster, request) {
    const own = this.#sessions.get(cluster) ?? {};
    this.#sessions.set(cluster, own);
    while (!own.session || own.session.hasEnded) {
      if (own.opening) {
        request.why = 'no node has opened a session';
        await request.wait(own.opening);
      } else {
        const opened = cluster.call('OpenSession', {}, request).then((response) => {
          own.session = new Session(cluster, response);
        }).finally(() => { own.opening = undefined; });
        own.opening = opened.catch(() => {});
        await opened;
      }
    }
    return own.session;
  }

  /** The command was applied, and its reply is the query for the result. Any node answers that query once the result is there.
   * @param {Cluster} cluster @param {api.Applied} pending @param {boolean} isOrigin  this cluster has just given `pending`
   * @param {unknown} entity @param {Request} request */
  async #deferredReply(cluster, pending, isOrigin, entity, request) {
    const floor = isOrigin && { minIndex: pending.index, clusterId: pending.clusterId };
    const call = rpc('Query', { query: pending.reply, entity: entity || cluster.entity, ...floor, consistency: CONSISTENCIES.indexOf('follower') });
    const pool = cluster.poolFor(request);
    request.isPending = true;
    for (let endpoint = cluster.current, attemptMs = REPLY_ATTEMPT_MS; ; endpoint = cluster.after(endpoint)) {
      const { response, error } = await cluster.attempt(endpoint, pool, call, new grpc.Metadata(), attemptMs, request);
      if (response && !isPending(response)) {
        return { ...pending, code: response.code, reply: response.reply, index: (response.clusterId === pending.clusterId ? response : pending).index };
      }
      if (error?.code === grpc.status.NOT_FOUND) throw new OutcomeUnknown('the cluster was restored or recovered while the reply was pending');
      if (error && finalKind(error)) throw request.failure();
      if (error?.code === grpc.status.DEADLINE_EXCEEDED) attemptMs = Math.min(2 * attemptMs, REPLY_ATTEMPT_MS_MAX);
      await request.sleep(50);
    }
  }

  /** @type {api.Client['query']} */
  async query(query, options = {}) {
    const consistency = CONSISTENCIES.indexOf(options.consistency ?? 'linearizable');
    if (consistency < 0) throw new Invalid(`the consistency must be one of ${CONSISTENCIES.join(', ')}`);
    const values = { query: bytes(query), entity: options.operator && OPERATOR, consistency, maxStalenessMs: options.maxStalenessMs,
      minIndex: options.after?.index, clusterId: options.after?.clusterId };
    const shards = this.#shards, origin = () => options.after && shards.find(options.after.clusterId)?.cluster;
    return accepted(await shards.home.within(options, (request) => shards.route(values.query, options.shard, request, async (cluster, sent) => {
      try {
        if ((origin() ?? cluster) === cluster) return await cluster.call('Query', { ...values, query: sent }, request);
      } catch (error) {
        if (error instanceof Invalid && error.cause === FOREIGN_INDEX && await shards.exist(request)) await shards.readMap(request);
        else throw error;
        if (!origin()) throw error;
      }
      // An index means nothing to another shard, and a linearizable read reflects at least as much.
      return cluster.call('Query', { query: sent, entity: values.entity }, request);
    })));
  }

  /** @type {api.Client['watchEvents']} */
  async watchEvents(prefix = '', options = {}) {
    return new Watch(this.#shards, bytes(prefix), options, (event) => event).open();
  }

  // --- entities ---

  /** @type {api.Client['ask']} */
  async ask(address, message, fields, options) {
    return text.readReply((await this.propose(`${text.path(address)} ${text.message(message, fields)}`, options)).reply);
  }

  /** @type {api.Client['read']} */
  async read(address, query, fields, options) {
    return text.readReply((await this.query(`${text.path(address)} ${text.message(query, fields)}`, options)).reply);
  }

  /** @type {api.Client['show']} */
  async show(address, options) {
    return (await this.#showAt(address, options)).entities[0] ?? null;
  }

  /** @param {string} address @param {api.QueryOptions} [options] */
  async #showAt(address, options) {
    const { reply, clusterId } = await this.query(`.show ${text.path(address)}`, options);
    return { ...text.readEntities(reply), clusterId };
  }

  /** @type {api.Client['page']} */
  async page(type, options = {}) {
    const { by, equal, from, to, reverse, phase, stopped, pageSize: count, cursor } = options;
    const selection = text.record({ by, equal, from, to, reverse, phase, stopped, count, page: cursor || undefined }, 'options');
    const { entities, next } = text.readEntities((await this.query(`.list ${text.path(type)} ${selection}`, options)).reply);
    return { entities, next: next || null };
  }

  /** @template R @param {string} type @param {api.ListOptions} options @returns {AsyncGenerator<api.Entity<R>, void>} */
  async* list(type, options = {}) {
    let { cursor } = options;
    do {
      /** @type {api.Page<R>} */
      const page = await this.page(type, { ...options, cursor });
      yield* page.entities;
      cursor = page.next;
    } while (cursor);
  }

  /** The watch begins before the entity is read, so no change can fall between the two.
   * @type {api.Client['watch']} */
  async watch(target, options = {}) {
    const exact = text.path(target).includes('/');
    if (!exact) await this.page(target, { ...options, pageSize: 1 }); // a mistyped type is refused, and not watched in vain
    const watch = await new Watch(this.#shards, exact ? target : `${target}/`, { ...options, exact, commands: false },
      ({ name, data }) => text.readState(String(name), String(data)), exact).open();
    if (!exact || options.start) return watch;
    const shown = await this.#showAt(target, options).catch((error) => {
      watch.close();
      throw error;
    });
    watch.beginWith(shown.entities, shown.clusterId, BigInt(shown.position), shown.epoch ?? 0);
    return watch;
  }
}

module.exports = { Client };
