// SPDX-License-Identifier: Apache-2.0
// Endpoints and retries. Requests go to the leader once leader.js has found it. Otherwise the client stays with one
// endpoint, since any node accepts any request, and moves to the next after a failure. In an outage it also tries the
// members (members.js).
//
// Every request is safe to retry: a command has a session and a sequence number, or an idempotency key, or concerns a
// job. An attempt counts as not applied only if the node says so.
'use strict';

const { CallBatcher } = require('./call-batch');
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
const { generateKey, learnTime } = require('./keys');
const { Leader } = require('./leader');
const { Members } = require('./members');
const pb = require('./pb');
const service = require('./service');

const REQUEST_BYTES_MAX = 4 << 20;
const PAUSE_MS = 5; // between attempts; doubles
const PAUSE_MS_MAX = 160;
const BACKOFF_MS_MAX = 1000; // after rejections by a busy node, unless the node asks for more
const ATTEMPT_MS = 2000; // after this much silence the node may be hung; doubles with each attempt that times out
const ATTEMPT_MS_MAX = 16000;
const ANSWER_MS = 500; // extra time after an attempt's deadline, in which the node can report the outcome
const DIAL_WAIT_MS = 1000; // then the caller tries another node, while the dial continues
const WRONG_CLUSTER_MS = 100; // between dials of an endpoint that leads to another cluster than the required one
const TIMER_MS_MAX = 2 ** 31 - 1; // with a longer delay, setTimeout() fires immediately
const KEY_MS = 30000; // half of the minimum time for which a cluster keeps an idempotency key
const QUERY_LOSSES_MAX = 2;

// An attempt at these methods lasts as long as the node answers pings. The other methods wait by design, for
// jobs, replies or moving entities. Retrying those runs no handler twice, but the jobs of an abandoned Take return only
// when their leases expire.
const PINGED = /^(\/|Lockstep\/|Entities\/(Read|Show|List))/;
const PINGED_MS_MAX = 600000; // the longest deadline that a node grants

// The first attempt at these methods may share a batch, and so may that of a command with an idempotency key.
const BATCHED = ['Lockstep/Query', 'Entities/Read', 'Entities/Show', 'Jobs/Finish', 'Jobs/Fail', 'Jobs/Renew'];

const NO_REPLY = 1010; // LOCKSTEP_NO_REPLY
const ELSEWHERE = [1015, 1016]; // LOCKSTEP_MOVED and LOCKSTEP_FENCED
const COMMANDS = ['Lockstep/Propose', 'Entities/Ask', 'State/AskAsOperator'];

const ignore = () => {};

/**
 * Return a function that adds `name: no` to metadata. It returns the same object for the same argument, because calls
 * share a batch only if they have the same object.
 * @param {string} name
 * @returns {(metadata: Record<string, string>) => Record<string, string>}
 */
function declining(name) {
  const results = new WeakMap();
  return (metadata) => {
    if (!results.has(metadata)) results.set(metadata, { ...metadata, [name]: 'no' });
    return results.get(metadata);
  };
}

const NO_METADATA = /** @type {Record<string, string>} */ ({});
const withoutRetry = declining('lockstep-retry');
const withoutForwarding = declining('lockstep-forward');

/**
 * One call of the application, across all its attempts. A request ends at its deadline, when its signal aborts, or when
 * the client closes. All waiting goes through wait(), so each of these takes effect immediately.
 */
class Request {
  mayBeApplied = false; // an attempt of a command may be in a log
  isPending = false; // the command was applied, and its reply is deferred
  prefersLeader = true; // false for a read that the application wants from its own endpoint
  key = /** @type {string | undefined} */ (undefined); // the command's idempotency key
  batcher = /** @type {CallBatcher | undefined} */ (undefined); // set if the next attempt may share a batch
  isOver = false;
  why = 'no endpoint has answered';
  cluster = /** @type {Cluster | undefined} */ (undefined); // set for the requests of the application
  // By endpoint, for the failed dials since the last connection.
  tlsCauses = /** @type {Map<string, string | undefined>} */ (new Map());
  #interrupt = ignore;
  #sentAt = 0; // when the first attempt began that may be in a log; if there is none, the last attempt
  #sentAtWall = 0; // the same by the wall clock, which also advances while the host is suspended
  #pauseMs = PAUSE_MS;
  #backoffMs = 0;
  #keyGeneratedAt = Infinity; // by the wall clock, unless the key is the application's
  #abort = () => this.end('the call was aborted');

  /**
   * @param {number} timeoutMs
   * @param {AbortSignal} [signal]
   * @param {Set<Request>} [running]  has this request until it ends
   */
  constructor(timeoutMs, signal, running) {
    if (!(timeoutMs > 0)) throw new RangeError(`timeoutMs must be above 0, and not ${timeoutMs}`);

    this.endsAt = performance.now() + timeoutMs;
    this.running = running?.add(this);
    this.signal = signal;

    signal?.addEventListener('abort', this.#abort);
    if (timeoutMs <= TIMER_MS_MAX) this.timer = setTimeout(() => this.end(), timeoutMs);
    if (signal?.aborted) this.#abort();
  }

  generateKey() {
    this.key = generateKey();
    this.#keyGeneratedAt = Date.now();
  }

  /**
   * Whether a generated key was too old from the start, because this host's clock is slow. If the cluster still has all
   * keys that it has applied since this one was generated, no copy was applied (C2).
   * @param {Record<string, string>} trailers
   */
  mayReplaceKey(trailers) {
    const ageMs = Date.now() - this.#keyGeneratedAt;
    return ageMs >= 0 && ageMs < Number(trailers['lockstep-key-window-ms'] ?? 0) / 2;
  }

  /** Call before sending a command. Throws OutcomeUnknown if that could apply the command twice (C2). */
  noteCommand() {
    if (!this.mayBeApplied) {
      this.mayBeApplied = true;
      this.#sentAt = performance.now();
      this.#sentAtWall = Date.now();
    }

    if (this.key && Math.max(performance.now() - this.#sentAt, Date.now() - this.#sentAtWall) >= KEY_MS)
      throw new OutcomeUnknown(
        'no answer within 30 s; the command is not sent again, because the cluster may forget its key',
      );
  }

  end(why = this.why) {
    if (this.isOver) return;
    this.isOver = true;
    this.why = why;

    clearTimeout(this.timer);
    this.signal?.removeEventListener('abort', this.#abort);
    this.running?.delete(this);
    this.#interrupt();
  }

  /**
   * The error for a request that gives up. `Kind` applies only if no attempt can have taken effect.
   * @param {new (message: string, options?: ErrorOptions) => Error} Kind
   */
  failure(Kind = Unavailable) {
    let why = this.isPending ? `the command was applied, but its reply has not come: ${this.why}` : this.why;

    // The failure of a later endpoint must not hide a wrong cluster.
    const wrongCluster = this.cluster?.wrongCluster ?? '';
    if (Kind === Unavailable && !why.includes(wrongCluster)) why += `; ${wrongCluster}`;

    const options = this.signal?.aborted ? { cause: this.signal.reason } : {};
    if (!this.mayBeApplied) return new Kind(why, options);
    return new OutcomeUnknown(why, { ...options, isPermanent: Kind !== Unavailable });
  }

  /**
   * Like the promise, but throws failure() as soon as the request is over.
   * @type {<T>(promise: Promise<T>) => Promise<T>}
   */
  wait(promise) {
    return new Promise((resolve, reject) => {
      this.#interrupt = () => reject(this.failure());
      if (this.isOver) this.#interrupt();

      promise.then(
        (value) => {
          this.#interrupt = ignore;
          resolve(value);
        },
        (error) => {
          this.#interrupt = ignore;
          reject(error);
        },
      );
    });
  }

  /**
   * @param {number} ms
   * @param {Promise<void>} [early]  ends the sleep, too
   */
  async sleep(ms, early) {
    let timer = /** @type {NodeJS.Timeout | undefined} */ (undefined);
    const elapsed = new Promise((resolve) => {
      timer = setTimeout(resolve, ms);
      early?.then(resolve);
    });
    await this.wait(elapsed).finally(() => clearTimeout(timer));
  }

  /**
   * How long to wait after a rejection: as long as the node asks, and longer each time. Jitter spreads the retries.
   * @param {number} retryAfterMs
   */
  nextBackoffMs(retryAfterMs) {
    this.#backoffMs = Math.max(retryAfterMs, Math.min(2 * this.#backoffMs, BACKOFF_MS_MAX));
    return this.#backoffMs * (1 + Math.random() / 2);
  }

  /**
   * Back off before the next attempt.
   * @param {number} extraMs
   */
  pause(extraMs) {
    const ms = extraMs + this.#pauseMs;
    this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX);

    // A command sent just before the deadline could only make its outcome unknown. Wait for the deadline instead.
    const isTooLate = performance.now() + ms + PAUSE_MS_MAX > this.endsAt;
    return this.sleep(this.#sentAt && isTooLate ? TIMER_MS_MAX : ms);
  }
}

/** NOT_FOUND: the session has ended, or an index belongs to another cluster. */
class Stale extends Invalid {
  name = 'Invalid';
}

// Statuses that a retry cannot change.
const FINAL = {
  [Status.INVALID_ARGUMENT]: Invalid,
  [Status.OUT_OF_RANGE]: Invalid,
  [Status.UNIMPLEMENTED]: Invalid,
  [Status.NOT_FOUND]: Stale,
  [Status.RESOURCE_EXHAUSTED]: Invalid,
  [Status.PERMISSION_DENIED]: Denied,
  [Status.UNAUTHENTICATED]: HandshakeFailed, // the node requires TLS
};

/**
 * Throw the error if the failure is permanent. Otherwise return the milliseconds to wait before a retry at the same
 * node, or 0 to try another node.
 * @param {import('./connection').Failure} failure
 * @param {Request} request
 */
function judge({ status, why, trailers }, request) {
  const code = Number(trailers['lockstep-code'] ?? 0);
  const outcome = trailers['lockstep-outcome'];

  // A long poll that has expired is simply repeated.
  if (outcome === 'pending') return status === Status.DEADLINE_EXCEEDED ? 1 : 0;
  if (ELSEWHERE.includes(code)) return 0;

  if (code === NO_REPLY) throw new OutcomeUnknown(why, { isPermanent: true });
  if (code) throw new Refused(code, Buffer.from(why));
  if (outcome === 'skipped') throw new Skipped(request.why);
  if (status === Status.ALREADY_EXISTS) throw new ReplyGone(request.why);

  // Back-pressure also uses RESOURCE_EXHAUSTED, so check for it before the final statuses.
  if (trailers['lockstep-retry-after-ms']) return request.nextBackoffMs(Number(trailers['lockstep-retry-after-ms']));
  if (FINAL[status] || trailers['lockstep-cause'] === 'machine') throw request.failure(FINAL[status] ?? Invalid);
  return 0;
}

/** @param {import('./connection').Failure} failure */
function hadNoEffect({ status, trailers }) {
  return (
    ['not-appended', 'refused'].includes(trailers['lockstep-outcome']) ||
    [Status.NOT_FOUND, Status.UNIMPLEMENTED].includes(status)
  );
}

/**
 * An attempt that has read the call to its end resolves to the status OK.
 * @param {Buffer | import('./connection').Failure} answer
 */
function isSuccess(answer) {
  return Buffer.isBuffer(answer) || answer.status === Status.OK;
}

/**
 * Send a request once. Resolves to the encoded response, or to a Failure.
 * @param {Connection} connection
 * @param {string} method
 * @param {Uint8Array} bytes
 * @param {Request} request
 * @param {Record<string, string>} metadata
 * @param {number} attemptMs
 * @param {(response: Buffer) => boolean} [collect]  takes each response of a stream, and returns whether more are due
 */
async function attempt(connection, method, bytes, request, metadata = NO_METADATA, attemptMs = ATTEMPT_MS, collect) {
  const isCommand = COMMANDS.includes(method) || service.isPath(method);
  if (isCommand) request.noteCommand();

  const pings = PINGED.test(method);
  const limitMs = pings ? PINGED_MS_MAX : attemptMs;
  const leftMs = request.endsAt - performance.now();
  const timeoutMs = Math.max(1, Math.ceil(Math.min(limitMs, leftMs)));

  // The node should not wait for a leader, because another node may already have one.
  const headers = pings ? withoutRetry(metadata) : metadata;
  const key = isCommand ? request.key : undefined;

  const { batcher } = request;
  request.batcher = undefined;
  const call =
    batcher?.begin(connection, method, bytes, request, headers, timeoutMs, key) ??
    connection.begin(method, bytes, {
      'grpc-timeout': `${timeoutMs}m`,
      ...headers,
      ...(key && { 'idempotency-key': key }),
    });

  const silenceMs = pings ? attemptMs : timeoutMs + ANSWER_MS;
  let isAnswered = false;
  if (batcher) batcher.running++;
  try {
    let result;
    do {
      result = await request.wait(call.read(silenceMs, pings));
    } while (Buffer.isBuffer(result) && collect?.(result));

    isAnswered = Buffer.isBuffer(result);
    return result;
  } finally {
    if (batcher) batcher.running--;
    call.end(isAnswered);
  }
}

/**
 * Return the metadata with which the nodes of any other cluster reject a call.
 * @param {string | bigint | undefined} option
 * @returns {Record<string, string>}
 */
function preconditionOf(option) {
  const given = option ?? process.env.LOCKSTEP_CLUSTER_ID ?? '';
  if (given === '') return {};

  const text = typeof given === 'bigint' ? given.toString(16).padStart(16, '0') : given;
  if (typeof text !== 'string' || !/^(?!0{16})[0-9a-f]{16}$/i.test(text)) {
    const source = given === option ? 'clusterId' : 'LOCKSTEP_CLUSTER_ID';
    throw new TypeError(
      `${source} '${given}' is not a cluster id; give the 16 hexadecimal digits from 'lockstep status --wide'`,
    );
  }
  return { 'lockstep-cluster-id': text };
}

class Cluster {
  isClosed = false;
  wrongCluster = ''; // the last rejection of the required cluster id, until a node answers
  leader = new Leader(this);
  members = new Members(this);
  #requests = /** @type {Set<Request>} */ (new Set());
  #batcher = new CallBatcher();
  #nodes;
  #identity;
  #metadata; // for every call

  /**
   * @param {string[]} endpoints
   * @param {import('./api').ClientOptions} options
   */
  constructor(endpoints, options) {
    this.#identity = new Identity(options);
    this.#metadata = preconditionOf(options.clusterId);
    this.#nodes = Object.fromEntries(
      endpoints.map((endpoint) => [endpoint, { dials: 0, connections: /** @type {Connection[]} */ ([]) }]),
    );
    this.endpoints = endpoints;
    this.current = endpoints[0];
    this.timeoutMs = options.timeoutMs ?? 10000;
  }

  begin(/** @type {import('./api').CallOptions} */ { timeoutMs = this.timeoutMs, signal }) {
    if (this.isClosed) throw new Invalid('the client is closed');

    const request = new Request(timeoutMs, signal, this.#requests);
    request.cluster = this;
    return request;
  }

  /** @type {<T>(options: import('./api').CallOptions, action: (request: Request) => Promise<T>) => Promise<T>} */
  async within(options, action) {
    const request = this.begin(options);
    try {
      return await action(request);
    } finally {
      request.end();
    }
  }

  /**
   * A request with one message.
   * @param {string} method
   * @param {Uint8Array} bytes
   * @param {import('./api').CallOptions} options
   */
  call(method, bytes, options = {}, metadata = NO_METADATA, attemptMs = ATTEMPT_MS) {
    return this.within(options, (request) => this.send(method, bytes, request, metadata, attemptMs));
  }

  /** End all requests, and reject new ones. */
  interrupt() {
    this.isClosed = true;
    for (const request of this.#requests) request.end('the client is closed');
  }

  retireAll() {
    for (const { connections } of Object.values(this.#nodes)) for (const connection of connections) connection.retire();
    this.leader.retire();
  }

  /** New calls use renewed certificates. */
  #renewIdentity() {
    if (this.#identity.renew(1000)) this.retireAll();
  }

  /** The connection to the leader, if there is one that accepts a call now. */
  leaderConnection() {
    this.#renewIdentity();
    return this.leader.connection();
  }

  /**
   * Start a new connection. Each dial of a listed endpoint begins with the next of its addresses.
   * @param {string} endpoint
   */
  dial(endpoint) {
    const node = this.#nodes[endpoint];
    return new Connection(this.#identity, endpoint, node ? node.dials++ : 0, this.#metadata);
  }

  /**
   * Ask the node on this connection about the leader. Resolves to undefined after any failure.
   * @param {Connection} connection
   */
  locate(connection) {
    const method = 'Lockstep/Locate';
    return this.within({ timeoutMs: ATTEMPT_MS }, async (request) => {
      if (connection.state === 'dialling') await request.sleep(DIAL_WAIT_MS, connection.dialled);
      if (connection.state !== 'ready') return undefined;

      const answer = await attempt(connection, method, pb.encode('LocateRequest'), request);
      return Buffer.isBuffer(answer) ? pb.decodeResponse(method, answer) : undefined;
    }).catch(() => undefined);
  }

  /**
   * Call use() with a connection that has capacity, and resolve to its result, or to undefined if there is no such
   * connection. use() runs synchronously with the check, so no other request can take the capacity. Throws
   * HandshakeFailed once all endpoints have failed, if TLS is one of the causes.
   * @type {<T>(endpoint: string, request: Request, use: (connection: Connection) => Promise<T>) => Promise<T |
   * undefined>}
   */
  async connect(endpoint, request, use) {
    this.#nodes[endpoint] ??= { dials: 0, connections: [] };
    const node = this.#nodes[endpoint];
    const isListed = this.endpoints.includes(endpoint);
    let connection;
    this.#renewIdentity();

    // Choose again after a successful dial, because other requests may have filled the new connection.
    do {
      if (request.isOver) throw request.failure();

      node.connections = node.connections.filter(({ isRetired }) => !isRetired);
      connection = node.connections.find(({ hasSpace }) => hasSpace);
      if (!connection) {
        connection = isListed
          ? this.dial(endpoint)
          : new Connection(this.#identity, endpoint, 0, { ...this.#metadata, ...this.members.metadata() });
        node.connections.push(connection);
      }

      if (connection.state === 'ready') {
        request.tlsCauses.clear();
        return use(connection);
      }
      await request.sleep(DIAL_WAIT_MS, connection.dialled);
    } while (/** @type {string} */ (connection.state) === 'ready');

    // The failure counts only if the certificate files have not been renewed in the meantime.
    if (connection.state !== 'dialling') connection.retire();
    if (this.#identity.renew(0)) this.retireAll();
    else if (connection.state === 'failed' && isListed) request.tlsCauses.set(endpoint, connection.tlsCause);

    const cause = [...request.tlsCauses].find(([, why]) => why)?.join(': TLS: ');
    request.why = cause ?? `${endpoint}: cannot be reached`;
    if (cause && !request.mayBeApplied && request.tlsCauses.size === this.endpoints.length)
      throw new HandshakeFailed(cause);
    return undefined;
  }

  /** @param {Connection} connection */
  noteAnswer(connection) {
    this.wrongCluster = '';
    this.members.noteAnswer(connection);
  }

  /**
   * @param {string} endpoint
   * @param {import('./connection').Failure} failure
   * @param {Request} request
   */
  noteFailure(endpoint, { why, trailers }, request) {
    request.why = `${endpoint}: ${why}`;
    if (trailers['lockstep-cause'] === 'cluster') this.wrongCluster = request.why;
  }

  /**
   * Move on after a failure, and return the next endpoint.
   * @param {string} endpoint
   */
  leave(endpoint) {
    const candidates = [...new Set([...this.endpoints, ...this.members.noteFailure()])];
    if (!candidates.includes(endpoint) && endpoint !== this.current) return this.current; // such as a leader's address

    // A later dial may reach another node through DNS or a load balancer. Keeping young connections limits the rate of
    // dials during an outage.
    const youngMs = this.wrongCluster ? WRONG_CLUSTER_MS : ATTEMPT_MS;
    for (const old of this.#nodes[endpoint]?.connections ?? [])
      if (old.state === 'ready' && performance.now() > old.dialledAt + youngMs) old.retire();

    const next = candidates[(candidates.indexOf(endpoint) + 1) % candidates.length];
    if (this.current === endpoint) this.current = next; // otherwise another request has moved on already
    return next;
  }

  /**
   * Like attempt(), but also keeps track of the leader.
   * @param {Connection} connection
   * @param {string} method
   * @param {Uint8Array} bytes
   * @param {Request} request
   * @param {Record<string, string>} metadata
   * @param {number} attemptMs
   * @param {(response: Buffer) => boolean} [collect]
   */
  async #attemptAndLocate(connection, method, bytes, request, metadata, attemptMs, collect) {
    if (!request.prefersLeader) return attempt(connection, method, bytes, request, metadata, attemptMs, collect);

    // A former leader rejects these methods on request. It always forwards the others, so they need a periodic check.
    const isLeaderOnly = connection === this.leader.connection() && method.startsWith('Lockstep/');
    const headers = isLeaderOnly ? withoutForwarding(metadata) : metadata;
    const answering = attempt(connection, method, bytes, request, headers, attemptMs, collect);

    // A search normally follows a success, which shows that there is a leader. Searching while the session opens lets
    // its very first commands share a batch.
    if (method === 'Lockstep/OpenSession') this.leader.refresh(connection);

    try {
      const answer = await answering;
      if (isSuccess(answer) && !isLeaderOnly) this.leader.refresh(connection);
      return answer;
    } catch (error) {
      this.leader.suspect(connection);
      throw error;
    }
  }

  /**
   * Retry until a node answers the request or rejects it permanently.
   * @param {string} method
   * @param {Uint8Array} bytes
   * @param {Request} request
   * @param {Record<string, string>} metadata
   */
  async send(method, bytes, request, metadata = NO_METADATA, attemptMs = ATTEMPT_MS) {
    if (bytes.length > REQUEST_BYTES_MAX)
      throw new Invalid(`the request is over the limit of ${REQUEST_BYTES_MAX} bytes; send a smaller one`);

    let losses = 0;
    if (request.key || BATCHED.includes(method)) request.batcher = this.#batcher;
    for (;;) {
      if (request.isOver) throw request.failure();

      const leader = request.prefersLeader ? this.leaderConnection() : undefined;
      const endpoint = leader?.endpoint ?? this.current;
      const wasUnsure = request.mayBeApplied;

      // A service's own method has a part of its answer in the trailers, so read beyond the response.
      const isOwn = service.isPath(method);
      const replies = /** @type {Buffer[]} */ ([]);
      const collect = isOwn ? (/** @type {Buffer} */ reply) => replies.push(reply) < 2 : undefined;

      const use = async (/** @type {Connection} */ connection) => {
        const answer = await this.#attemptAndLocate(connection, method, bytes, request, metadata, attemptMs, collect);
        if (isSuccess(answer)) this.noteAnswer(connection);
        return answer;
      };
      const result = await (leader ? use(leader) : this.connect(endpoint, request, use));
      if (isOwn && result && isSuccess(result) && replies.length !== 1) {
        request.why = 'the method has a stream of responses; use a generated stub';
        throw request.failure(Invalid);
      }
      if (Buffer.isBuffer(result)) return pb.decodeResponse(method, result);

      let waitMs = 0;
      if (result) {
        const { status, trailers } = result;
        const outcome = trailers['lockstep-outcome'];
        learnTime(trailers);

        if (result.isUnbatched) {
          if (outcome === 'not-appended') request.mayBeApplied = wasUnsure;
          continue;
        }
        this.noteFailure(endpoint, result, request);

        const response = isOwn && service.responseOf(replies[0], result);
        if (response) return response;

        // The command was applied, and its reply is deferred. From now on, ask only for the reply (C7).
        if (outcome === 'pending' && !request.isPending) {
          const error = pb.decode('Error', Buffer.from(trailers['lockstep-error-bin'], 'base64'));
          request.isPending = true;
          method = 'Entities/AwaitReply';
          bytes = pb.encode('PendingReply', error.pending);
          metadata = NO_METADATA;
          continue;
        }

        if (!wasUnsure && request.mayReplaceKey(trailers)) {
          request.generateKey();
          request.mayBeApplied = false;
          await request.pause(0);
          continue;
        }

        if (isOwn ? service.hadNoEffect(result) : hadNoEffect(result)) request.mayBeApplied = wasUnsure;

        // The node is healthy, but no longer leads. Any endpoint can forward the request immediately.
        if (leader && trailers['lockstep-leader']) {
          this.leader.forget(leader);
          continue;
        }

        if (status === Status.DEADLINE_EXCEEDED) attemptMs = Math.min(2 * attemptMs, ATTEMPT_MS_MAX);
        waitMs = judge(result, request);
        if (isOwn && !waitMs && !service.TRANSIENT.includes(status)) throw request.failure(Invalid);

        // A query that crashes its node must not bring down the whole cluster.
        const isLost = !outcome && [Status.UNAVAILABLE, Status.ABORTED].includes(status);
        if (method === 'Lockstep/Query' && isLost) losses++;
        if (losses === QUERY_LOSSES_MAX) {
          request.end('two nodes were lost while running this query; it may have crashed them');
        }
      }

      if (!waitMs) {
        if (leader) this.leader.forget(leader);
        this.leave(endpoint);
      }
      await request.pause(waitMs);
    }
  }
}

exports.ATTEMPT_MS = ATTEMPT_MS;
exports.Cluster = Cluster;
exports.ELSEWHERE = ELSEWHERE;
exports.Request = Request;
exports.Stale = Stale;
exports.attempt = attempt;
exports.hadNoEffect = hadNoEffect;
exports.judge = judge;
