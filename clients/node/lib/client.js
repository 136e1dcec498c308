// SPDX-License-Identifier: Apache-2.0
// The client's methods: they check arguments, build requests and convert responses. api.d.ts has the contracts.
'use strict';

const { Cluster, ELSEWHERE } = require('./cluster');
const { BulkError, Code, Invalid, OutcomeUnknown, Refused } = require('./errors');
const { errorForKey } = require('./keys');
const pb = require('./pb');
const { pathOf } = require('./service');
const { Session } = require('./session');
const { Watch } = require('./watch');
const { parse, record } = require('./wire');

/** @import * as api from './api' */
/** @import { Request } from './cluster' */
/** @import { ItemsOf, RequestOf } from './watch' */

const LOCAL = '127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403'; // the nodes of `lockstep local`
const CONSISTENCIES = new Map([
  ['linearizable', pb.Consistency.LINEARIZABLE],
  ['local', pb.Consistency.LOCAL],
  ['follower', pb.Consistency.FOLLOWER],
  ['bounded-stale', pb.Consistency.BOUNDED_STALE],
]);
const QUERY_KINDS = { 'Entities/Read': pb.Kind.READ, 'Entities/Show': pb.Kind.SHOW };
const PENDING = 1009; // LOCKSTEP_PENDING
const NO_METHOD_PREFIX = pb.encode('Error', { code: Code.NO_METHOD });

// A deferred reply is awaited in a separate call, which stays safe to retry after the key has expired.
const ASK_WITH_KEY = { 'lockstep-wait': 'no' };
// A generated key only has to cover this call's retries, so the cluster may forget it early.
const ASK_WITH_BRIEF_KEY = { ...ASK_WITH_KEY, 'lockstep-key-minutes': '1' };

/**
 * The cluster of each client, for its workers.
 * @type {WeakMap<api.Client, Cluster>}
 */
const clusters = new WeakMap();

/**
 * Return the reply in a ProposeResponse or a QueryResponse, or throw Refused.
 * @param {pb.Message} response
 */
function accepted(response, isTyped = false) {
  const reply = pb.bufferOf(response.reply);
  if (response.code === 0) return reply;

  // The reason for rejecting a plain request is the reply itself, but the entity runtime always sends an Error message.
  const hasError = isTyped || reply.indexOf(NO_METHOD_PREFIX) === 0;
  throw new Refused(response.code, hasError ? Buffer.from(pb.decode('Error', reply).message) : reply);
}

/**
 * @template {string | Uint8Array} T
 * @param {T} value
 */
function checked(value, form = /(?:)/, rule = 'a command or a query is a string or a Uint8Array') {
  if (typeof value === 'string' ? form.test(value) : value instanceof Uint8Array) return value;
  throw new Invalid(`${JSON.stringify(value)}: ${rule}`);
}

/** A command is sent later, so it needs a copy of an array that the caller might reuse. */
function commandBytes(/** @type {string | Uint8Array} */ command) {
  pb.checkUnicode(checked(command));
  return Buffer.from(command);
}

/**
 * @param {pb.Message} response
 * @returns {api.Applied}
 */
function appliedOf(response) {
  const { index, position, clusterId } = response;
  return { reply: accepted(response), index, position, clusterId };
}

/** Like appliedOf(), but returns errors instead of throwing them. */
function outcomeOf(/** @type {pb.Message | Error} */ answer) {
  try {
    return answer instanceof Error ? answer : appliedOf(answer);
  } catch (error) {
    return /** @type {Refused} */ (error);
  }
}

/** An operator's message, such as .resume, begins with a dot. */
const name = (/** @type {string} */ text) =>
  checked(text, /^\.?\w+$/, 'the name of a type, a message or a queue has only a-z A-Z 0-9 _');

const EMPTY_KEY =
  'the idempotency key is empty; if it is that of an OutcomeUnknown, that command had no key and may have been applied';

const checkedKey = (/** @type {string} */ key) =>
  checked(
    key,
    /^(?! )[ -~]{1,128}(?<! )$/,
    'an idempotency key has 1 to 128 printable ASCII characters, and no space at either end',
  );

/** Limits may be fractions or Infinity, which protobuf would reject. */
const toUint32 = (value = 0) => Math.min(value, 2 ** 32 - 1) >>> 0;

/** Split TYPE/KEY. The key may contain further slashes. */
function split(/** @type {string} */ address) {
  const [type, ...keyParts] = address.split('/');
  return { address, type, key: keyParts.join('/') };
}

function replyOf(/** @type {pb.Message} */ response) {
  return { phase: response.phase, answer: parse(response.answer) };
}

/**
 * @param {pb.Message} entity
 * @returns {api.Entity<any>}
 */
function entityOf({ address, phase, stopped, ended, timerNs, record: json, epoch }) {
  const entity = { ...split(address), phase, stopped, ended, timerNs: timerNs || null, record: parse(json) };
  return epoch ? { ...entity, epoch: Number(epoch) } : entity;
}

/**
 * @param {pb.Message} command
 * @returns {api.Command}
 */
function commandOf({ index, term, timeNs, session, seq, kind, effect, code, reply, replyLeftOut, client }) {
  return { index, term, timeNs, session, seq, kind, effect, code, reply: pb.bufferOf(reply), replyLeftOut, client };
}

/**
 * @param {pb.Message} event
 * @returns {api.Event}
 */
function eventOf(event) {
  return {
    position: event.position,
    number: event.number,
    name: pb.bufferOf(event.name),
    data: pb.bufferOf(event.data),
    command: event.command && commandOf(event.command),
  };
}

/** @implements {api.Client} */
class Client {
  #session = /** @type {Session | undefined} */ (undefined);
  #opening = /** @type {Promise<unknown> | undefined} */ (undefined);
  #asking = 0; // the calls of ask() in flight
  #cluster;

  /**
   * @param {string | string[]} endpoints
   * @param {api.ClientOptions} options
   */
  constructor(endpoints = process.env.LOCKSTEP_ENDPOINTS || LOCAL, options = {}) {
    const list = typeof endpoints === 'string' ? endpoints.trim().split(/\s*,\s*|\s+/) : endpoints;
    if (!Array.isArray(list) || list.length === 0 || !list.every((endpoint) => /^[^\s/]+:\d+$/.test(endpoint))) {
      throw new TypeError(`the endpoints must be a list of HOST:PORT, and not ${JSON.stringify(endpoints)}`);
    }

    this.#cluster = new Cluster([...new Set(list)], options);
    clusters.set(this, this.#cluster);
  }

  async close() {
    this.#cluster.interrupt();
    await this.#session?.close();
    this.#cluster.retireAll();
  }

  /** @param {Request} request */
  #openSession(request) {
    const opened = this.#cluster
      .send('Lockstep/OpenSession', pb.encode('OpenSessionRequest'), request)
      .then((response) => {
        this.#session = new Session(this.#cluster, response);
      });

    // Other requests wait for #opening, but do not share its failure: if this request gives up, the next one tries.
    const done = () => {
      this.#opening = undefined;
    };
    this.#opening = opened.then(done, done);
    return opened;
  }

  /**
   * @param {Uint8Array} command
   * @param {Request} request
   */
  async #proposeInSession(command, request) {
    for (;;) {
      if (this.#session && !this.#session.hasEnded) {
        const response = await this.#session.propose(command, request);
        if (response) return response;
      } else if (this.#opening) {
        await request.wait(this.#opening);
      } else {
        await this.#openSession(request);
      }
    }
  }

  /**
   * Like Cluster.within(), for a command that may have the caller's idempotency key.
   * @type {<T>(options: api.CommandOptions, action: (request: Request) => Promise<T>) => Promise<T>}
   */
  #withinCommand(options, action) {
    const key = options.idempotencyKey;
    if (key === '') throw new Invalid(EMPTY_KEY);

    const running = this.#cluster.within(options, action);
    return key === undefined ? running : running.catch((error) => Promise.reject(errorForKey(error, key)));
  }

  /** @type {api.Client['propose']} */
  async propose(command, options = {}) {
    const bytes = commandBytes(command);
    const key = options.idempotencyKey;

    const response = await this.#withinCommand(options, async (request) => {
      if (key === undefined) return this.#proposeInSession(bytes, request);

      request.key = checkedKey(key);
      return this.#cluster.send('Lockstep/Propose', pb.encode('ProposeRequest', { command: bytes }), request);
    });

    return appliedOf(response);
  }

  /** @type {api.Client['call']} */
  async call(method, message, options = {}) {
    if (!(message instanceof Uint8Array)) throw new Invalid('the request must be an encoded protobuf message');
    const path = pathOf(method);

    return this.#withinCommand(options, async (request) => {
      if (options.idempotencyKey === undefined) request.generateKey();
      else request.key = checkedKey(options.idempotencyKey);

      try {
        return appliedOf(await this.#cluster.send(path, commandBytes(message), request));
      } catch (error) {
        if (error instanceof OutcomeUnknown) error.idempotencyKey = request.key ?? '';
        throw error;
      }
    });
  }

  /** @type {api.Client['proposeMany']} */
  async proposeMany(commands, options = {}) {
    if (typeof commands === 'string') throw new Invalid('proposeMany() takes a list of commands');
    if ('idempotencyKey' in options) throw new Invalid('an idempotency key covers only one command; use propose()');
    const all = Array.from(commands, commandBytes);

    const outcomes = /** @type {(api.Applied | Error)[]} */ ([]);
    while (outcomes.length < all.length) {
      const answers = (await this.#session?.proposeInOrder(all, outcomes.length, options)) ?? [];

      // A single command makes progress where a batch cannot: it opens a session, is forwarded, or waits for capacity.
      if (answers.length === 0) {
        const next = all[outcomes.length];
        const single = this.#cluster.within(options, (request) => this.#proposeInSession(next, request));
        answers.push(await single.catch((error) => error));
      }

      outcomes.push(...answers.map(outcomeOf));
      if (answers.some((answer) => answer instanceof Error)) break;
    }

    if (outcomes.some((outcome) => outcome instanceof Error)) throw new BulkError(outcomes);
    return /** @type {api.Applied[]} */ (outcomes);
  }

  /**
   * @param {string | Uint8Array} query
   * @param {number} kind
   * @param {api.QueryOptions} options
   * @param {Request} request
   */
  async #query(query, kind, { consistency = 'linearizable', after, maxStalenessMs }, request) {
    if (!CONSISTENCIES.has(consistency)) {
      throw new Invalid(`the consistency must be one of ${[...CONSISTENCIES.keys()].join(', ')}`);
    }

    // An index is valid in one cluster only, so the cluster id accompanies it (C6).
    const bytes = pb.encode('QueryRequest', {
      query: pb.bytesOf(checked(query)),
      kind,
      consistency: CONSISTENCIES.get(consistency),
      maxStalenessMs: toUint32(maxStalenessMs),
      minIndex: after?.index,
      clusterId: after?.clusterId,
    });
    request.prefersLeader = consistency === 'linearizable';
    return this.#cluster.send('Lockstep/Query', bytes, request);
  }

  /** @type {api.Client['query']} */
  async query(query, options = {}) {
    const response = await this.#cluster.within(options, (request) =>
      this.#query(query, pb.Kind.PLAIN, options, request),
    );
    return { reply: accepted(response), index: response.index, clusterId: response.clusterId };
  }

  /** @type {api.Client['watchEvents']} */
  async watchEvents(prefix = '', options = {}) {
    if (options.start?.text) throw new Invalid('the bookmark belongs to watch()');
    const selection = {
      prefix: pb.bytesOf(checked(prefix)),
      commands: Boolean(options.commands),
      exact: Boolean(options.exact),
    };

    /** @type {RequestOf} */
    const requestOf = (start) => pb.encode('WatchRequest', { ...selection, start });

    /** @type {ItemsOf<api.Event>} */
    const itemsOf = (response) => {
      if (response.shards && !options.commands) {
        throw new Invalid(
          'the application has shards, and watchEvents() would miss the events of all but one; use watch()',
        );
      }

      const { clusterId = 0n, position = 0n, number = 0 } = response.next ?? {};
      const items = response.events.map((/** @type {pb.Message} */ event) => ({
        before: { clusterId, position: event.position, number: event.number },
        value: eventOf(event),
      }));
      return { items, after: { clusterId, position, number } };
    };

    return new Watch(this.#cluster, 'Lockstep/Watch', options, requestOf, itemsOf).opened;
  }

  /** @type {api.Client['ask']} */
  async ask(address, message, fields = {}, options = {}) {
    const { idempotencyKey: key, operator } = options;
    const bytes = pb.encode('AskRequest', {
      address: checked(address),
      message: name(message),
      fields: record(fields),
    });

    this.#asking++;
    try {
      return await this.#withinCommand(options, async (request) => {
        const mayBeBatched = this.#asking > 1 && key === undefined && !operator;
        const response = mayBeBatched ? await this.#askInSession(bytes, request) : null;
        return replyOf(response ?? (await this.#askWithKey(bytes, options, request)));
      });
    } finally {
      this.#asking--;
    }
  }

  /**
   * @param {Uint8Array} bytes  an AskRequest
   * @param {api.AskOptions} options
   * @param {Request} request
   */
  #askWithKey(bytes, { idempotencyKey: key, operator }, request) {
    if (key === undefined) request.generateKey();
    else request.key = checkedKey(key);

    const metadata = key === undefined ? ASK_WITH_BRIEF_KEY : ASK_WITH_KEY;
    return this.#cluster.send(operator ? 'State/AskAsOperator' : 'Entities/Ask', bytes, request, metadata);
  }

  /**
   * Send a message as a command of the session, which is cheaper than an idempotency key. Resolves to the
   * AskResponse, or to null if the message was not handled and needs a key after all.
   * @param {Uint8Array} bytes  an AskRequest
   * @param {Request} request
   */
  async #askInSession(bytes, request) {
    // A session belongs to one shard, whereas a key moves with its entity (C9).
    const cluster = this.#cluster;
    if (!cluster.leaderConnection() || cluster.leader.hasShards) return null;

    // Messages work without a session, so none of them waits for it.
    if (!this.#session || this.#session.hasEnded) {
      if (!this.#opening) cluster.within({}, (opening) => this.#openSession(opening)).catch(() => {});
      return null;
    }

    const response = await this.#session.propose(bytes, request, pb.Kind.ASK);
    if (!response) return null;

    // The cluster has become a shard since the leader was found.
    if (ELSEWHERE.includes(response.code)) {
      cluster.leader.hasShards = true;
      request.mayBeApplied = false;
      return null;
    }

    if (response.code === PENDING) {
      const { pending } = pb.decode('Error', response.reply);
      request.isPending = true;
      return cluster.send('Entities/AwaitReply', pb.encode('PendingReply', pending), request);
    }
    return pb.decode('AskResponse', accepted(response, true));
  }

  /**
   * Call Read or Show at the requested consistency level.
   * @param {keyof typeof QUERY_KINDS} method
   * @param {Uint8Array} bytes
   * @param {api.QueryOptions} options
   */
  #read(method, bytes, options = {}) {
    return this.#cluster.within(options, async (request) => {
      // Only the Query RPC offers the weaker levels, but it is not forwarded to other shards. If the entity is
      // elsewhere, fall back to a linearizable read, which satisfies every level.
      if (!['linearizable', 'follower', undefined].includes(options.consistency)) {
        const response = await this.#query(bytes, QUERY_KINDS[method], options, request);
        if (!ELSEWHERE.includes(response.code)) return pb.decodeResponse(method, accepted(response, true));
      }

      if (options.consistency === 'follower') request.prefersLeader = false;
      return this.#cluster.send(method, bytes, request);
    });
  }

  /** @type {api.Client['read']} */
  async read(address, query, fields = {}, options = {}) {
    const bytes = pb.encode('AskRequest', { address: checked(address), message: name(query), fields: record(fields) });
    return replyOf(await this.#read('Entities/Read', bytes, options));
  }

  /** @type {api.Client['show']} */
  async show(address, options) {
    const bytes = pb.encode('ShowRequest', { address: checked(address), allowAbsent: true });
    const { entity } = await this.#read('Entities/Show', bytes, options);
    return entity ? entityOf(entity) : null;
  }

  /** @type {api.Client['page']} */
  async page(prefix, options = {}) {
    const { type, key } = split(checked(prefix));
    const equal = options.equal?.toString();
    pb.checkUnicode(equal); // encode() does not look inside a oneof

    const bytes = pb.encode('ListRequest', {
      type: name(type),
      prefix: key,
      phase: options.phase,
      stopped: Boolean(options.stopped),
      by: options.by,
      match: equal === undefined ? undefined : { case: 'equal', value: equal },
      from: options.from?.toString(),
      to: options.to?.toString(),
      reverse: Boolean(options.reverse),
      count: BigInt(toUint32(options.pageSize)),
      page: options.cursor,
    });
    const response = await this.#cluster.call('Entities/List', bytes, options);
    return { entities: response.entities.map(entityOf), next: response.next || null };
  }

  /**
   * @template R
   * @param {string} type
   * @param {api.ListOptions} options
   * @returns {AsyncGenerator<api.Entity<R>, void>}
   */
  async *list(type, options = {}) {
    let { cursor } = options;
    do {
      const page = /** @type {api.Page<R>} */ (await this.page(type, { ...options, cursor }));
      yield* page.entities;
      cursor = page.next;
    } while (cursor);
  }

  /** @type {api.Client['watch']} */
  async watch(target, options = {}) {
    if (options.start?.position) throw new Invalid('the bookmark belongs to watchEvents()');
    const address = checked(target);

    // A resumed watch must assume that its reader has seen the entity.
    /** @type {api.Entity<any> | undefined} */
    let last;
    if (options.start?.text) last = entityOf({ address, phase: '', stopped: false, ended: false, record: '' });

    /** @type {RequestOf} */
    const requestOf = ({ text }) => pb.encode('WatchEntitiesRequest', { address, bookmark: text });

    /** @type {ItemsOf<api.Entity<any>>} */
    const itemsOf = (response, before) => {
      const after = { clusterId: 0n, position: 0n, number: 0, text: response.bookmark };

      if (response.absent && last && !last.ended) {
        // The entity has moved, and ended at its new shard before the watch arrived there.
        last = { ...last, ended: true };
      } else if (response.entity) {
        last = entityOf(response.entity);
      } else {
        return { items: [], after };
      }
      return { items: [{ before, value: last }], after };
    };

    return new Watch(this.#cluster, 'Entities/Watch', options, requestOf, itemsOf).opened;
  }
}

exports.Client = Client;
exports.clusters = clusters;
exports.name = name;
exports.split = split;
