// SPDX-License-Identifier: Apache-2.0
// The connections to the nodes, the search for the leader, and the decision whether a request is sent again.
// A request is sent only on a channel that is ready, so a failed connection never leaves an outcome unknown (K1). After that, only
// the trailer `lockstep-outcome: not-appended` proves that an attempt is in no log.
'use strict';

const grpc = require('@grpc/grpc-js');
const { Denied, HandshakeFailed, Invalid, ReplyGone, Skipped } = require('./errors');
const { Identity } = require('./identity');
const { Request } = require('./request');
const { Search } = require('./search');
const { rpc } = require('./wire');

const { status } = grpc;
const CHANNEL = { 'grpc.enable_retries': 0, 'grpc.use_local_subchannel_pool': 1,
  'grpc.initial_reconnect_backoff_ms': 100, 'grpc.max_reconnect_backoff_ms': 1000,
  // TCP would keep a connection that a router has lost for a quarter of an hour.
  'grpc.keepalive_time_ms': 5000, 'grpc.keepalive_timeout_ms': 5000 };
const DIAL_MS = 1000;
const ATTEMPT_MS = 2000, ATTEMPT_MS_MAX = 16000; // a node that is silent for so long may hang; the time doubles
const CLOSED = 'the client is closed';
const POOL_CALLS_MAX = 1000; // a connection carries 1,024 calls
const FOREIGN_INDEX = 'the index belongs to another cluster';

class SessionEnded extends Error {}
/** No node of a shard can be reached. It may have been removed, or restored elsewhere, and other shards know that. */
class Detour extends Error {}

/** @type {(error: grpc.ServiceError, name: string) => string | undefined} */
const trailer = (error, name) => error.metadata?.get(`lockstep-${name}`)[0]?.toString();

/** The kind of error for a status that a repetition would get, too.
 * @param {grpc.ServiceError} error */
function finalKind(error) {
  if (error.code === status.PERMISSION_DENIED) return Denied;
  if (error.code === status.UNAUTHENTICATED) return HandshakeFailed; // we have sent plain text
  const isFinal = [status.INVALID_ARGUMENT, status.UNIMPLEMENTED, status.OUT_OF_RANGE, status.NOT_FOUND].includes(error.code);
  return isFinal || trailer(error, 'cause') === 'machine' ? Invalid : null;
}

class Cluster {
  isClosed = false;
  /** @type {Set<Request>} */
  #requests = new Set();
  /** @type {Map<string, grpc.Client>} */
  #channels = new Map();
  /** The channels with the previous certificate, which may still carry calls.
   * @type {grpc.Client[]} */
  #retired = [];
  /** A pool is a set of connections, one for each node. Pool 0 is for commands and queries. Watches and deferred replies stay open,
   * so they fill the other pools, and never hold up a command. These are the numbers of calls in each pool. */
  #pools = [Infinity];
  /** @type {WeakMap<Request, number>} */
  #poolOf = new WeakMap();
  #named = ''; // the leader that a node has named last
  #forwards = false; // the leader cannot be reached, so another node must forward the requests
  #identity;
  #search;

  /** @param {string[]} endpoints @param {import('./api').ClientOptions} options
   * @param {bigint} [entity]  of the commands and queries that name none */
  constructor(endpoints, options, entity) {
    this.entity = entity;
    this.#identity = new Identity(options);
    this.#search = new Search(endpoints, (endpoint) => this.within({}, async (request) =>
      (await this.attempt(endpoint, 0, rpc('Locate', {}), new grpc.Metadata(), ATTEMPT_MS, request)).response));
    this.endpoints = endpoints;
    this.current = endpoints[0]; // the leader, as far as this client knows
    this.timeoutMs = options.timeoutMs ?? 10000;
  }

  /** @param {string[]} endpoints */
  setEndpoints(endpoints) {
    this.endpoints.splice(0, Infinity, ...endpoints); // the search shares the list
    if (!endpoints.includes(this.current)) [this.current] = endpoints;
  }

  /** @param {import('./api').CallOptions} options */
  begin({ timeoutMs = this.timeoutMs, signal }) {
    if (this.isClosed) throw new Invalid(CLOSED);
    const request = new Request(timeoutMs, signal);
    this.#requests.add(request);
    request.whenOver(() => this.#requests.delete(request));
    return request;
  }

  /** @type {<T>(options: import('./api').CallOptions, action: (request: Request) => Promise<T>) => Promise<T>} */
  async within(options, action) {
    const request = this.begin(options);
    return action(request).finally(() => request.end());
  }

  /** The pool for a request that stays open. The request has its place there until it ends.
   * @param {Request} request */
  poolFor(request) {
    const own = this.#poolOf.get(request); // a deferred reply comes again and again while its entity moves
    if (own) return own;
    if (this.#pools.every((calls) => calls >= POOL_CALLS_MAX)) this.#pools.push(0);
    const pool = this.#pools.findIndex((calls) => calls < POOL_CALLS_MAX);
    this.#pools[pool]++;
    this.#poolOf.set(request, pool);
    request.whenOver(() => this.#pools[pool]--);
    return pool;
  }

  /** End all requests, and refuse new requests. */
  interrupt() {
    this.isClosed = true;
    for (const request of this.#requests) request.end(CLOSED);
  }

  disconnect() {
    for (const channel of [...this.#channels.values(), ...this.#retired]) channel.close();
  }

  /** @param {string} endpoint */
  after(endpoint) {
    return this.endpoints[(this.endpoints.indexOf(endpoint) + 1) % this.endpoints.length];
  }

  /** K3: new calls use renewed certificate files.
   * @param {number} ageMs */
  #renew(ageMs) {
    if (!this.#identity.renew(ageMs)) return false;
    for (const channel of this.#retired) channel.close();
    this.#retired = [...this.#channels.values()];
    this.#channels.clear();
    return true;
  }

  /** Resolves to null if the channel has failed, and to undefined at the deadline. It keeps dialling for the next attempt.
   * @param {string} endpoint @param {number} pool @param {number} deadline */
  async #dial(endpoint, pool, deadline) {
    const name = `${pool} ${endpoint}`, client = this.#channels.get(name) ?? this.#identity.open(endpoint, CHANNEL);
    this.#channels.set(name, client);
    const { IDLE, CONNECTING, READY } = grpc.connectivityState, channel = client.getChannel();
    for (;;) {
      const state = channel.getConnectivityState(true);
      if (state !== IDLE && state !== CONNECTING) return state === READY ? client : null;
      if (await new Promise((resolve) => channel.watchConnectivityState(state, deadline, resolve))) return undefined;
    }
  }

  /** Resolves to a channel that is ready, or to null. Throws HandshakeFailed if TLS keeps the request from all endpoints.
   * @param {string} endpoint @param {number} pool @param {Request} request */
  async connect(endpoint, pool, request) {
    if (request.isOver) throw request.failure();
    const deadline = Date.now() + DIAL_MS;
    this.#renew(1000);
    const channel = await request.wait(this.#dial(endpoint, pool, deadline));
    if (channel || this.#renew(0)) {
      request.failed.clear();
      request.unreachable.clear();
      return channel ?? null;
    }
    const leftMs = deadline - Date.now();
    // A dial that is only slow goes on, and may still succeed. The clock cannot tell: a timer may fire a millisecond early.
    if (channel === null && leftMs > 0) request.failed.set(endpoint, await request.wait(this.#identity.diagnose(endpoint, leftMs)));
    const cause = [...request.failed].find(([, why]) => why)?.join(': TLS: ');
    request.why = cause ?? `${endpoint}: cannot be reached`;
    if (cause && !request.mayBeApplied && this.endpoints.every((listed) => request.failed.has(listed))) throw new HandshakeFailed(cause);
    request.unreachable.add(endpoint);
    if (request.mayLeave && request.isSafeElsewhere && this.endpoints.every((listed) => request.unreachable.has(listed))) {
      request.unreachable.clear();
      throw new Detour();
    }
    return null;
  }

  /** One attempt. Resolves to the response or the error; to neither if nothing was sent.
   * @param {string} endpoint @param {number} pool @param {ReturnType<rpc>} call @param {grpc.Metadata} metadata @param {number} ms
   * @param {Request} request @param {boolean} isCommand
   * @returns {Promise<{response?: any, error?: grpc.ServiceError | null}>} */
  async attempt(endpoint, pool, call, metadata, ms, request, isCommand = false) {
    const channel = await this.connect(endpoint, pool, request);
    if (!channel || request.isOver) return {};
    const mayBeApplied = request.mayBeApplied;
    if (isCommand) request.noteCommand(metadata.get('idempotency-key').length > 0);
    const [error, response] = await request.wait(new Promise((resolve) => {
      request.running = channel.makeUnaryRequest(...call, metadata, { deadline: Date.now() + ms }, (...result) => resolve(result));
    })).finally(() => request.isOver && request.running?.cancel());
    if (!error) return { response };
    request.why = `${endpoint}: ${error.details}`;
    const isTooLarge = error.code === status.RESOURCE_EXHAUSTED && !trailer(error, 'retry-after-ms');
    const isUnsent = trailer(error, 'outcome') === 'not-appended' || error.code === status.NOT_FOUND || error.code === status.UNIMPLEMENTED;
    if (isUnsent) request.mayBeApplied = mayBeApplied;
    return { error: Object.assign(error, isTooLarge && { code: status.INVALID_ARGUMENT }) };
  }

  /** Go to the named leader, or else to the next node, unless another request has left `endpoint` already.
   * @param {string} endpoint @param {string} [leader] */
  #leave(endpoint, leader) {
    if (this.current !== endpoint) return;
    if (leader && leader !== endpoint) this.current = this.#named = leader;
    else this.current = this.after(endpoint);
  }

  /** Send a request until it is answered. A command must have a seq or an idempotency key, so that it is safe to repeat.
   * @param {string} method @param {Record<string, unknown>} values @param {Request} request @param {Record<string, string>} headers */
  async call(method, values, request, headers = {}) {
    const call = rpc(method, { ...values, entity: values.entity || this.entity });
    for (let pauseMs = 10, attemptMs = ATTEMPT_MS, lost = 0; ; pauseMs = Math.min(2 * pauseMs, 160)) {
      const endpoint = this.current;
      const metadata = new grpc.Metadata();
      for (const [name, value] of Object.entries(headers)) metadata.set(name, value);
      if (!this.#forwards) metadata.set('lockstep-forward', 'no'); // a follower names the leader instead
      const unwatch = this.#search.watch(endpoint, (leader) => {
        this.current = this.#named = leader;
        request.running?.cancel();
      });
      const { response, error } = await this.attempt(endpoint, 0, call, metadata, attemptMs, request, method === 'Propose').finally(unwatch);
      if (response) return response;
      const retryAfterMs = Number(error && trailer(error, 'retry-after-ms')) || 0;
      if (error) {
        if (trailer(error, 'outcome') === 'skipped') throw new Skipped(request.why);
        if (error.code === status.ALREADY_EXISTS) throw new ReplyGone(request.why);
        if (error.code === status.NOT_FOUND && values.session) throw new SessionEnded();
        if (error.code === status.NOT_FOUND && values.minIndex) throw new Invalid(request.why, { cause: FOREIGN_INDEX });
        const Kind = finalKind(error);
        if (Kind) throw request.failure(Kind);
        const isLost = [status.UNAVAILABLE, status.ABORTED].includes(error.code) && trailer(error, 'outcome') !== 'not-appended';
        if (method === 'Query' && isLost && ++lost === 2) request.end('two nodes were lost while they had this query: it may be what ends them');
        if (error.code === status.DEADLINE_EXCEEDED) attemptMs = Math.min(2 * attemptMs, ATTEMPT_MS_MAX);
      }
      if (error?.code !== status.RESOURCE_EXHAUSTED) {
        this.#forwards = !error && (this.#forwards || endpoint === this.#named);
        this.#leave(endpoint, error ? trailer(error, 'leader') : undefined);
      }
      await request.sleep(retryAfterMs + pauseMs);
    }
  }
}

module.exports = { Cluster, Detour, FOREIGN_INDEX, SessionEnded, finalKind, trailer };
