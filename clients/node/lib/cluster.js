// SPDX-License-Identifier: Apache-2.0
// Sends requests. Any node takes any request, so the client stays at one endpoint, and goes to the next after a failure. Every request
// here is safe to repeat: a command has a session and a number, or an idempotency key, or is about a job. An attempt was surely not
// applied only if the node says so.
'use strict';

const { Connection, Status } = require('./connection');
const {
  Denied,
  HandshakeFailed,
  Invalid,
  OutcomeUnknown,
  Refused,
  ReplyGone,
  Skipped,
  Unavailable,
} = require('./errors');
const { Identity } = require('./identity');
const { Message } = require('./wire');

const REQUEST_BYTES_MAX = 4 << 20,
  PAUSE_MS_MAX = 160;
const ATTEMPT_MS = 2000,
  ATTEMPT_MS_MAX = 16000; // a silent node may hang; each further attempt may take twice as long
// C11: an attempt at these methods lasts while the node answers pings. The others wait by design, for jobs, replies or moving entities.
// A second copy of them runs no handler twice, but the jobs of an abandoned Take return only when their leases end.
const PINGED = /^(Lockstep\/|Entities\/(Read|Show|List))/;
const PINGED_MS_MAX = 600000; // the longest deadline that a node grants
const ANSWER_MS = 500; // after an attempt's deadline, for the node to say what has become of the request
const DIAL_WAIT_MS = 1000; // then the caller tries another node, while the dial goes on
const NO_REPLY = 1010,
  ELSEWHERE = [1015, 1016]; // LOCKSTEP_MOVED and LOCKSTEP_FENCED
const COMMANDS = ['Lockstep/Propose', 'Entities/Ask', 'State/AskAsOperator'];
const TIMER_MS_MAX = 2 ** 31 - 1; // setTimeout() fires at once for a longer time
const KEY_MS = 30000; // half of the minute for which an idempotency key is kept at least

/** One call of the application, across all its attempts. A request ends at its deadline, when its signal aborts, or when the client closes.
 * All waiting goes through wait(), so each of these takes effect at once. */
class Request {
  mayBeApplied = false; // an attempt of a command may be in a log
  isPending = false; // the command was applied, and its reply is deferred
  isOver = false;
  why = 'no endpoint has answered';
  tlsCauses = /** @type {Map<string, string | undefined>} */ (new Map()); // of the endpoints that have failed since the last connection
  #interrupt = () => {};
  #sentAt = 0; // when the first attempt began that may be in a log; if there is none, the last attempt
  #pauseMs = 2.5;
  #abort = () => this.end('the call was aborted');

  /** @param {number} timeoutMs @param {AbortSignal} [signal] @param {Set<Request>} [running]  has this request until it ends */
  constructor(timeoutMs, signal, running) {
    if (!(timeoutMs > 0)) throw new RangeError(`timeoutMs must be above 0, and not ${timeoutMs}`);
    this.endsAt = performance.now() + timeoutMs;
    this.running = running?.add(this);
    this.signal = signal;
    signal?.addEventListener('abort', this.#abort);
    if (timeoutMs <= TIMER_MS_MAX) this.timer = setTimeout(() => this.end(), timeoutMs);
    if (signal?.aborted) this.#abort();
  }

  /** C2: throws OutcomeUnknown if this attempt could apply the command a second time. @param {boolean} hasKey */
  noteCommand(hasKey) {
    if (!this.mayBeApplied) [this.mayBeApplied, this.#sentAt] = [true, performance.now()];
    if (hasKey && performance.now() >= this.#sentAt + KEY_MS)
      throw new OutcomeUnknown(
        'no answer within 30 s; the command is not sent again, because the cluster may forget its key',
      );
  }

  end(why = this.why) {
    if (this.isOver) return;
    [this.isOver, this.why] = [true, why];
    clearTimeout(this.timer);
    this.signal?.removeEventListener('abort', this.#abort);
    this.running?.delete(this);
    this.#interrupt();
  }

  /** The error for a request that gives up. `Kind` applies only if no attempt can have taken effect.
   * @param {new (message: string, options?: ErrorOptions) => Error} Kind */
  failure(Kind = Unavailable) {
    const why = this.isPending ? `the command was applied, but its reply has not come: ${this.why}` : this.why;
    return new (this.mayBeApplied ? OutcomeUnknown : Kind)(
      why,
      this.signal?.aborted ? { cause: this.signal.reason } : {},
    );
  }

  /** Like the promise, but throws failure() as soon as the request is over. @type {<T>(promise: Promise<T>) => Promise<T>} */
  wait(promise) {
    return new Promise((resolve, reject) => {
      this.#interrupt = () => reject(this.failure());
      if (this.isOver) this.#interrupt();
      promise
        .finally(() => {
          this.#interrupt = () => {};
        })
        .then(resolve, reject);
    });
  }

  /** @param {number} ms @param {Promise<void>} [early]  ends the sleep, too */
  async sleep(ms, early) {
    let timer = /** @type {NodeJS.Timeout | undefined} */ (undefined);
    await this.wait(
      new Promise((resolve) => {
        ((timer = setTimeout(resolve, ms)), early?.then(resolve));
      }),
    ).finally(() => clearTimeout(timer));
  }

  /** Between attempts. A command is not sent just before the end, because that could only make its outcome unknown. @param {number} extraMs */
  pause(extraMs) {
    const ms = extraMs + (this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX));
    return this.sleep(this.#sentAt && performance.now() + ms + PAUSE_MS_MAX > this.endsAt ? TIMER_MS_MAX : ms);
  }
}

/** NOT_FOUND: the session has ended, or an index belongs to another cluster. */
class Stale extends Invalid {
  name = 'Invalid';
}

const FINAL = {
  [Status.INVALID_ARGUMENT]: Invalid,
  [Status.OUT_OF_RANGE]: Invalid,
  [Status.UNIMPLEMENTED]: Invalid,
  [Status.NOT_FOUND]: Stale,
  [Status.RESOURCE_EXHAUSTED]: Invalid,
  [Status.PERMISSION_DENIED]: Denied,
  [Status.UNAUTHENTICATED]: HandshakeFailed,
}; // the last: we have sent plain text

/** Throws the error that every further attempt would get. Returns the milliseconds before an attempt at the same node; 0 = ask another node.
 * @param {import('./connection').Failure} failure @param {Request} request */
function judge({ status, why, trailers }, request) {
  const code = Number(trailers['lockstep-code'] ?? 0),
    outcome = trailers['lockstep-outcome'];
  if (outcome === 'pending' || ELSEWHERE.includes(code))
    return outcome === 'pending' && status === Status.DEADLINE_EXCEEDED ? 1 : 0;
  if (code) throw code === NO_REPLY ? new OutcomeUnknown(why) : new Refused(code, Buffer.from(why));
  if (outcome === 'skipped') throw new Skipped(request.why);
  if (status === Status.ALREADY_EXISTS) throw new ReplyGone(request.why);
  if (trailers['lockstep-retry-after-ms']) return Number(trailers['lockstep-retry-after-ms']);
  if (FINAL[status] || trailers['lockstep-cause'] === 'machine') throw request.failure(FINAL[status] ?? Invalid);
  return 0;
}

class Cluster {
  isClosed = false;
  #requests = /** @type {Set<Request>} */ (new Set());
  #nodes;
  #identity;

  /** @param {string[]} endpoints @param {import('./api').ClientOptions} options */
  constructor(endpoints, options) {
    this.#identity = new Identity(options);
    this.#nodes = Object.fromEntries(
      endpoints.map((endpoint) => [endpoint, { dials: 0, connections: /** @type {Connection[]} */ ([]) }]),
    );
    this.endpoints = endpoints;
    this.current = endpoints[0];
    this.timeoutMs = options.timeoutMs ?? 10000;
  }

  begin(/** @type {import('./api').CallOptions} */ { timeoutMs = this.timeoutMs, signal }) {
    if (this.isClosed) throw new Invalid('the client is closed');
    return new Request(timeoutMs, signal, this.#requests);
  }

  /** @type {<T>(options: import('./api').CallOptions, action: (request: Request) => Promise<T>) => Promise<T>} */
  async within(options, action) {
    const request = this.begin(options);
    return action(request).finally(() => request.end());
  }

  /** A request with one message. @param {string} method @param {Buffer} bytes @param {import('./api').CallOptions} options */
  call(method, bytes, options = {}, metadata = {}, attemptMs = ATTEMPT_MS) {
    return this.within(options, (request) => this.send(method, bytes, request, metadata, attemptMs));
  }

  /** End all requests, and refuse new requests. */
  interrupt() {
    this.isClosed = true;
    for (const request of this.#requests) request.end('the client is closed');
  }

  retireAll() {
    for (const { connections } of Object.values(this.#nodes)) for (const connection of connections) connection.retire();
  }

  /** Resolves to what use() makes of a connection that takes a call now; to nothing if there is none.
   * K1: throws HandshakeFailed once all endpoints have failed, if TLS is a cause. K3: new calls use the present certificate files.
   * @type {<T>(endpoint: string, request: Request, use: (connection: Connection) => Promise<T>) => Promise<T | undefined>} */
  async connect(endpoint, request, use) {
    const node = this.#nodes[endpoint];
    let connection;
    if (this.#identity.renew(1000)) this.retireAll();
    do {
      if (request.isOver) throw request.failure();
      node.connections = node.connections.filter(({ isRetired }) => !isRetired);
      connection = node.connections.find(({ hasSpace }) => hasSpace);
      if (!connection) node.connections.push((connection = new Connection(this.#identity, endpoint, node.dials++)));
      if (connection.state === 'ready') return (request.tlsCauses.clear(), use(connection));
      await request.sleep(DIAL_WAIT_MS, connection.dialled);
    } while (/** @type {string} */ (connection.state) === 'ready');
    if (connection.state !== 'dialling') connection.retire();
    if (this.#identity.renew(0)) this.retireAll();
    else if (connection.state === 'failed') request.tlsCauses.set(endpoint, connection.tlsCause);
    const cause = [...request.tlsCauses].find(([, why]) => why)?.join(': TLS: ');
    request.why = cause ?? `${endpoint}: cannot be reached`;
    if (cause && !request.mayBeApplied && request.tlsCauses.size === this.endpoints.length)
      throw new HandshakeFailed(cause);
    return undefined;
  }

  /** Returns the next endpoint. The same endpoint is dialled anew later, because its name or its load balancer may lead to another node. @param {string} endpoint */
  leave(endpoint) {
    for (const old of this.#nodes[endpoint].connections)
      if (old.state === 'ready' && performance.now() > old.dialledAt + ATTEMPT_MS) old.retire();
    const next = this.endpoints[(this.endpoints.indexOf(endpoint) + 1) % this.endpoints.length];
    if (this.current === endpoint) this.current = next; // otherwise another request has moved on already
    return next;
  }

  /** Repeat a request until a node answers it, or refuses it for good.
   * @param {string} method @param {Buffer} bytes @param {Request} request @param {Record<string, string>} metadata */
  async send(method, bytes, request, metadata = {}, attemptMs = ATTEMPT_MS) {
    if (bytes.length > REQUEST_BYTES_MAX)
      throw new Invalid(`the request is over the limit of ${REQUEST_BYTES_MAX} bytes; send a smaller one`);
    for (let lost = 0; ;) {
      const endpoint = this.current,
        wasUnsure = request.mayBeApplied;
      const result = await this.connect(endpoint, request, async (connection) => {
        if (COMMANDS.includes(method)) request.noteCommand('idempotency-key' in metadata);
        const pings = PINGED.test(method);
        const ms = Math.max(
          1,
          Math.ceil(Math.min(pings ? PINGED_MS_MAX : attemptMs, request.endsAt - performance.now())),
        );
        const headers = { 'grpc-timeout': `${ms}m`, ...metadata, ...(pings && { 'lockstep-retry': 'no' }) }; // another node may have a leader
        let call = connection.begin(method, bytes, headers),
          read;
        try {
          return (read = await request.wait(call.read(pings ? attemptMs : ms + ANSWER_MS, pings)));
        } finally {
          call.end(Buffer.isBuffer(read));
        }
      });
      if (Buffer.isBuffer(result)) return new Message(result);
      let waitMs = 0;
      if (result) {
        const { status, why, trailers } = result,
          outcome = trailers['lockstep-outcome'];
        request.why = `${endpoint}: ${why}`;
        if (outcome === 'pending' && !request.isPending) {
          const error = new Message(Buffer.from(trailers['lockstep-error-bin'], 'base64'));
          [method, bytes, metadata, request.isPending] = ['Entities/AwaitReply', error.data(3), {}, true];
          continue;
        }
        if (['not-appended', 'refused'].includes(outcome) || [Status.NOT_FOUND, Status.UNIMPLEMENTED].includes(status))
          request.mayBeApplied = wasUnsure;
        if (status === Status.DEADLINE_EXCEEDED) attemptMs = Math.min(2 * attemptMs, ATTEMPT_MS_MAX);
        waitMs = judge(result, request);
        const isLost = !outcome && [Status.UNAVAILABLE, Status.ABORTED].includes(status);
        if (method === 'Lockstep/Query' && isLost && ++lost === 2)
          request.end('two nodes were lost while they had this query: it may be what ends them');
      }
      if (!waitMs) this.leave(endpoint);
      await request.pause(waitMs);
    }
  }
}

module.exports = { Cluster, ELSEWHERE, Request, Stale, judge };
