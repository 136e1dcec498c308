// SPDX-License-Identifier: Apache-2.0
// The client: the calls for entities, and commands, queries and events of any machine. api.d.ts has the contracts.
'use strict';

const { randomUUID } = require('node:crypto');
const { Cluster, ELSEWHERE } = require('./cluster');
const { Code, Invalid, Refused } = require('./errors');
const { Session } = require('./session');
const { Watch } = require('./watch');
const { Message, encode, parse, record } = require('./wire');

/** @import * as api from './api' */

const LOCAL = '127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403'; // the nodes of `lockstep local`
const CONSISTENCIES = ['linearizable', 'local', 'follower', 'bounded-stale']; // in the order of lockstep.proto
const KINDS = { 'Entities/Read': 18, 'Entities/Show': 19 };

/** The cluster of each client, for its workers. @type {WeakMap<api.Client, Cluster>} */
const clusters = new WeakMap();

/** The reply of Propose or Query. A machine of entities refuses with an Error, also if the request was plain. @param {Message} response */
function accepted(response, isTyped = false) {
  const reply = response.data(1),
    code = response.number(2);
  if (code !== 0)
    throw new Refused(
      code,
      isTyped || reply.indexOf(encode(Code.NO_METHOD)) === 0 ? new Message(reply).data(2) : reply,
    );
  return reply;
}

/** @template {string | Uint8Array} T @param {T} value */
function checked(value, form = /(?:)/, rule = 'a command or a query is a string or a Uint8Array') {
  if (typeof value === 'string' ? form.test(value) : value instanceof Uint8Array) return value;
  throw new Invalid(`${JSON.stringify(value)}: ${rule}`);
}

/** An operator's message, such as .resume, begins with a dot. */
const name = (/** @type {string} */ text) =>
  checked(text, /^\.?\w+$/, 'the name of a type, a message or a queue has only a-z A-Z 0-9 _');
const keyed = (/** @type {string} */ key) => ({
  'idempotency-key': checked(
    key,
    /^(?! )[ -~]{1,128}(?<! )$/,
    'an idempotency key has 1 to 128 printable ASCII characters, and no space at either end',
  ),
});
const split = (/** @type {string} */ address) => ({
  address,
  type: address.split('/')[0],
  key: address.split('/').slice(1).join('/'),
});
const replyOf = (/** @type {Message} */ response) => ({ phase: response.text(1), answer: parse(response.text(2)) });
/** @type {(entity: Message) => api.Entity<any>} */
const entityOf = (entity) => ({
  ...split(entity.text(1)),
  phase: entity.text(2),
  stopped: entity.number(3) !== 0,
  ended: entity.number(4) !== 0,
  timerNs: entity.big(5) || null,
  record: parse(entity.text(6)),
  ...(entity.number(7) && { epoch: entity.number(7) }),
});
/** @type {(event: Message) => api.Event} */
const eventOf = (event) => ({
  position: event.big(1),
  number: event.number(2),
  name: event.data(3),
  data: event.data(4),
  command: event
    .messages(5)
    .map((command) => ({
      index: command.big(1),
      term: command.big(2),
      timeNs: command.big(3),
      session: command.big(4),
      seq: command.big(5),
      kind: command.number(7),
      effect: command.number(8),
      code: command.number(9),
      reply: command.data(10),
      replyLeftOut: command.number(11) !== 0,
      client: command.text(12),
    }))[0],
});

/** @implements {api.Client} */
class Client {
  #session = /** @type {Session | undefined} */ (undefined);
  #opening = /** @type {Promise<unknown> | undefined} */ (undefined);
  #cluster;

  /** @param {string | string[]} endpoints @param {api.ClientOptions} options */
  constructor(endpoints = process.env.LOCKSTEP_ENDPOINTS || LOCAL, options = {}) {
    const list = typeof endpoints === 'string' ? endpoints.split(',').map((endpoint) => endpoint.trim()) : endpoints;
    if (!Array.isArray(list) || list.length === 0 || !list.every((endpoint) => /^[^\s/]+:\d+$/.test(endpoint))) {
      throw new TypeError(`the endpoints must be a list of HOST:PORT, and not ${JSON.stringify(endpoints)}`);
    }
    clusters.set(this, (this.#cluster = new Cluster([...new Set(list)], options)));
  }

  async close() {
    this.#cluster.interrupt();
    await this.#session?.close();
    this.#cluster.retireAll();
  }

  /** One request opens the session, and the others wait for it. If that request gives up, the next one tries. @param {import('./cluster').Request} request */
  #openSession(request) {
    const opened = this.#cluster.send('Lockstep/OpenSession', encode(), request).then((answer) => {
      this.#session = new Session(this.#cluster, answer);
    });
    this.#opening = opened
      .catch(() => {})
      .then(() => {
        this.#opening = undefined;
      });
    return opened;
  }

  /** @type {api.Client['propose']} */
  async propose(command, options = {}) {
    const cluster = this.#cluster,
      { idempotencyKey: key } = options;
    const response = await cluster.within(options, async (request) => {
      if (key !== undefined) return cluster.send('Lockstep/Propose', encode(checked(command)), request, keyed(key));
      for (;;) {
        const answer = this.#session?.hasEnded === false && (await this.#session.propose(checked(command), request));
        if (answer) return answer;
        if (this.#opening) await request.wait(this.#opening);
        else if (this.#session?.hasEnded !== false) await this.#openSession(request);
      }
    });
    return { reply: accepted(response), index: response.big(3), position: response.big(4), clusterId: response.big(6) };
  }

  /** @param {string | Uint8Array} query @param {number} kind @param {api.QueryOptions} options @param {import('./cluster').Request} request */
  async #query(query, kind, { consistency = 'linearizable', after, maxStalenessMs }, request) {
    if (!CONSISTENCIES.includes(consistency))
      throw new Invalid(`the consistency must be one of ${CONSISTENCIES.join(', ')}`);
    return this.#cluster.send(
      'Lockstep/Query',
      encode(query, kind, CONSISTENCIES.indexOf(consistency), after?.index, maxStalenessMs, after?.clusterId),
      request,
    );
  }

  /** @type {api.Client['query']} */
  async query(query, options = {}) {
    const response = await this.#cluster.within(options, (request) => this.#query(checked(query), 0, options, request));
    return { reply: accepted(response), index: response.big(3), clusterId: response.big(4) };
  }

  /** @type {api.Client['watchEvents']} */
  async watchEvents(prefix = '', options = {}) {
    if (options.start?.text) throw new Invalid('the bookmark is one of watch()');
    const requestOf = (/** @type {api.Bookmark} */ at) =>
      encode(checked(prefix), encode(at.clusterId, at.position, at.number), options.commands, options.exact);
    return new Watch(this.#cluster, 'Lockstep/Watch', options, requestOf, (response) => {
      if (response.number(3) && !options.commands)
        throw new Invalid(
          'the application has shards, and watchEvents() would miss the events of all but one; use watch()',
        );
      const after = new Message(response.data(2)),
        clusterId = after.big(1);
      return [
        response
          .messages(1)
          .map(eventOf)
          .map((event) => [{ clusterId, position: event.position, number: event.number }, event]),
        { clusterId, position: after.big(2), number: after.number(3) },
      ];
    }).opened;
  }

  /** The wait for a deferred reply is a call of its own, which may outlast the key. @type {api.Client['ask']} */
  async ask(address, message, fields = {}, options = {}) {
    const { idempotencyKey: key, operator } = options,
      bytes = encode(checked(address), name(message), record(fields));
    const metadata = {
      ...keyed(key ?? randomUUID()),
      'lockstep-wait': 'no',
      ...(key === undefined && { 'lockstep-key-minutes': '1' }),
    };
    return replyOf(
      await this.#cluster.call(operator ? 'State/AskAsOperator' : 'Entities/Ask', bytes, options, metadata),
    );
  }

  /** Only Query has the weaker levels of consistency. It does not leave its shard, and a linearizable read satisfies every level.
   * @param {keyof KINDS} method @param {Buffer} bytes @param {api.QueryOptions} options */
  #read(method, bytes, options = {}) {
    return this.#cluster.within(options, async (request) => {
      const response =
        !['linearizable', 'follower', undefined].includes(options.consistency) &&
        (await this.#query(bytes, KINDS[method], options, request));
      return response && !ELSEWHERE.includes(response.number(2))
        ? new Message(accepted(response, true))
        : this.#cluster.send(method, bytes, request);
    });
  }

  /** @type {api.Client['read']} */
  async read(address, query, fields = {}, options = {}) {
    return replyOf(await this.#read('Entities/Read', encode(checked(address), name(query), record(fields)), options));
  }

  /** @type {api.Client['show']} */
  async show(address, options) {
    return (
      (await this.#read('Entities/Show', encode(checked(address), true), options)).messages(1).map(entityOf)[0] ?? null
    );
  }

  /** @type {api.Client['page']} */
  async page(prefix, options = {}) {
    const { by, equal, from, to, reverse, phase, stopped, pageSize, cursor } = options,
      { type, key } = split(checked(prefix));
    const bytes = encode(
      name(type),
      key,
      phase,
      stopped,
      by,
      ...[equal, from, to].map((value) => value?.toString()),
      reverse,
      pageSize,
      cursor,
    );
    const response = await this.#cluster.call('Entities/List', bytes, options);
    return { entities: response.messages(1).map(entityOf), next: response.text(2) || null };
  }

  /** @template R @param {string} type @param {api.ListOptions} options @returns {AsyncGenerator<api.Entity<R>, void>} */
  async *list(type, options = {}) {
    for (
      let page = /** @type {api.Page<R>} */ (await this.page(type, options));
      ;
      page = await this.page(type, { ...options, cursor: page.next })
    ) {
      yield* page.entities;
      if (!page.next) return;
    }
  }

  /** @type {api.Client['watch']} */
  async watch(target, options = {}) {
    if (options.start?.position) throw new Invalid('the bookmark is one of watchEvents()');
    let last = options.start?.text ? entityOf(new Message(encode(target))) : undefined;
    return new Watch(
      this.#cluster,
      'Entities/Watch',
      options,
      ({ text }) => encode(checked(target), text),
      (response, before) => {
        const hasEnded = response.number(2) && last?.ended === false; // at the shard to which the entity has moved
        const entities = hasEnded && last ? [{ ...last, ended: true }] : response.messages(1).map(entityOf);
        last = entities[0] ?? last;
        return [
          entities.map((entity) => [before, entity]),
          { clusterId: 0n, position: 0n, number: 0, text: response.text(3) },
        ];
      },
    ).opened;
  }
}

module.exports = { Client, clusters, name, split };
