// SPDX-License-Identifier: Apache-2.0
// The client: commands, queries and events of any machine, and on top of them the calls for entities. api.d.ts has the contracts.
'use strict';

const grpc = require('@grpc/grpc-js');
const { Cluster, finalKind } = require('./cluster');
const { Invalid, OutcomeUnknown, Refused } = require('./errors');
const { Session } = require('./session');
const text = require('./text');
const { Watch } = require('./watch');
const { rpc } = require('./wire');

/** @import * as api from './api' */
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
  /** @type {Session | undefined} */
  #session;
  /** @type {Promise<void> | undefined} */
  #opening;
  #cluster;

  /** @param {string | string[]} endpoints @param {api.ClientOptions} options */
  constructor(endpoints = process.env.LOCKSTEP_ENDPOINTS || LOCAL, options = {}) {
    const list = typeof endpoints === 'string' ? endpoints.split(',').map((endpoint) => endpoint.trim()) : endpoints;
    if (!Array.isArray(list) || list.length === 0 || !list.every((endpoint) => /^\S+:\d+$/.test(endpoint) && !endpoint.includes('/'))) {
      throw new TypeError(`the endpoints must be a list of HOST:PORT, and not ${JSON.stringify(endpoints)}`);
    }
    this.#cluster = new Cluster([...new Set(list)], options);
  }

  async close() {
    if (this.#cluster.isClosed) return;
    this.#cluster.interrupt();
    await this.#session?.close();
    this.#cluster.disconnect();
  }

  // --- any machine ---

  /** @type {api.Client['propose']} */
  async propose(command, options = {}) {
    const { idempotencyKey: key } = options, values = { command: bytes(command), entity: options.operator && OPERATOR };
    if (key !== undefined && !(typeof key === 'string' && /^(?! )[ -~]{1,128}(?<! )$/.test(key))) {
      throw new Invalid('an idempotency key has 1 to 128 printable ASCII characters, and no space at either end');
    }
    return this.#cluster.within(options, async (request) => {
      let response = key && await this.#cluster.call('Propose', values, request, { ...NO_WAIT, 'idempotency-key': key });
      while (!response) response = await (await this.#liveSession(request)).propose(values, request, NO_WAIT);
      if (isPending(response)) Object.assign(response, await this.#deferredReply(response, values.entity, request));
      return accepted(response);
    });
  }

  /** One request opens the session, and the others wait for it. If that request gives up, the next one tries.
   * @param {Request} request */
  async #liveSession(request) {
    while (!this.#session || this.#session.hasEnded) {
      if (this.#opening) {
        request.why = 'no node has opened a session';
        await request.wait(this.#opening);
      } else {
        const opened = this.#cluster.call('OpenSession', {}, request).then((response) => {
          this.#session = new Session(this.#cluster, response);
        }).finally(() => { this.#opening = undefined; });
        this.#opening = opened.catch(() => {});
        await opened;
      }
    }
    return this.#session;
  }

  /** The command was applied, and its reply is the query for the result. Any node answers that query once the result is there.
   * @param {api.Applied} pending @param {unknown} entity @param {Request} request */
  async #deferredReply({ reply: query, index: minIndex, clusterId }, entity, request) {
    const call = rpc('Query', { query, entity, minIndex, clusterId, consistency: CONSISTENCIES.indexOf('follower') });
    const lane = this.#cluster.laneFor(request);
    request.isPending = true;
    for (let endpoint = this.#cluster.current, attemptMs = REPLY_ATTEMPT_MS; ; endpoint = this.#cluster.after(endpoint)) {
      const { response, error } = await this.#cluster.attempt(endpoint, lane, call, new grpc.Metadata(), attemptMs, request);
      if (response && !isPending(response)) return { code: response.code, reply: response.reply, index: response.index };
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
    return accepted(await this.#cluster.within(options, (request) => this.#cluster.call('Query', values, request)));
  }

  /** @type {api.Client['watchEvents']} */
  async watchEvents(prefix = '', options = {}) {
    return new Watch(this.#cluster, bytes(prefix), options, (event) => event).open();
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
    return text.readEntities((await this.query(`.show ${text.path(address)}`, options)).reply);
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
    const watch = await new Watch(this.#cluster, exact ? target : `${target}/`, { ...options, exact, commands: false },
      ({ name, data }) => text.readState(String(name), String(data))).open();
    if (!exact || options.start) return watch;
    const shown = await this.#showAt(target, options).catch((error) => {
      watch.close();
      throw error;
    });
    watch.beginWith(shown.entities, BigInt(shown.position));
    return watch;
  }
}

module.exports = { Client };
