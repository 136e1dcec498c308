// SPDX-License-Identifier: Apache-2.0
// gRPC calls on one HTTP/2 connection. A Connection is dialled once, and never reconnects. It accepts calls only after
// the node's settings have arrived, so a failed handshake never makes an outcome unknown.
'use strict';

const dns = require('node:dns/promises');
const { once } = require('node:events');
const http2 = require('node:http2');
const net = require('node:net');
const { unescape } = require('node:querystring');

const CALLS_MAX = 1000; // further calls get another connection, so watches never hold up commands
const STREAM_ID_MAX = 2 ** 30; // a connection is replaced well before its 31-bit stream ids run out
const STREAM_WINDOW_BYTES = 1 << 18;
const CONNECTION_WINDOW_BYTES = 1 << 30; // more than all streams together, so paused watches stall no other call
const CONNECT_MS = 3000; // for one address of the host
const DIAL_MS = 10000; // for all addresses, including the handshake
const PREFIX_BYTES = 5; // gRPC's compression flag and message length
const SILENCE_STEPS = 10; // see Call.read()
const STEPS_BEFORE_PING = 2;
const PING_MS = 2000;
const PING_PAUSE_MS = 300;
const FINAL_HTTP_STATUSES = [401, 403, 413]; // a proxy would answer a retry in the same way

const Status = {
  OK: 0,
  INVALID_ARGUMENT: 3,
  DEADLINE_EXCEEDED: 4,
  NOT_FOUND: 5,
  ALREADY_EXISTS: 6,
  PERMISSION_DENIED: 7,
  RESOURCE_EXHAUSTED: 8,
  ABORTED: 10,
  OUT_OF_RANGE: 11,
  UNIMPLEMENTED: 12,
  UNAVAILABLE: 14,
  UNAUTHENTICATED: 16,
};

/**
 * A call has ended without a further message. `isUnbatched`: a batch could not carry the call, which must be sent
 * again, alone.
 * @typedef {{status: number, why: string, trailers: Record<string, any>, isUnbatched?: boolean}} Failure
 */

function fullPath(/** @type {string} */ method) {
  return method.startsWith('/') ? method : `/lockstep.v1.${method}`;
}

/** A call with one request, and any number of responses. */
class Call {
  #connection;
  #stream;
  #trailers = /** @type {Record<string, any>} */ ({}); // including the response headers
  #received = Buffer.alloc(0);
  #chunks = /** @type {Buffer[]} */ ([]); // follow #received, and do not complete its message yet
  #chunkBytes = 0;
  #isOver = false;
  #wake = () => {};

  /**
   * @param {Connection} connection
   * @param {http2.ClientHttp2Stream} stream
   * @param {Uint8Array} request
   */
  constructor(connection, stream, request) {
    this.#connection = connection;
    this.#stream = stream;

    stream.on('response', (headers) => Object.assign(this.#trailers, headers));
    stream.on('trailers', (trailers) => Object.assign(this.#trailers, trailers));
    stream.on('readable', () => this.#wake());
    stream.on('end', () => this.#finish());
    stream.on('close', () => this.#finish());
    stream.on('error', () => {}); // 'close' follows

    const prefix = Buffer.alloc(PREFIX_BYTES);
    prefix.writeUInt32BE(request.length, 1);
    stream.end(Buffer.concat([prefix, request]));
  }

  /**
   * Resolve to the next message, or to a Failure if the call ends or no message arrives in time. With `pings`, the
   * timeout restarts whenever the node confirms that it is serving.
   * @param {number} timeoutMs
   * @returns {Promise<Buffer | Failure>}
   */
  async read(timeoutMs, pings = false) {
    const connection = this.#connection;
    const bytesReadBefore = connection.bytesRead;

    // Count the timeout in steps, so that a stall of this process costs only one step. With a single timer, a busy
    // client would time out and retry all its calls, and stay busy.
    let steps = 0;
    let pongs = connection.pongs;
    const timer = setInterval(() => {
      steps = pings && connection.pongs > pongs ? 0 : steps + 1;
      pongs = connection.pongs;
      if (steps >= SILENCE_STEPS) this.#wake();
      else if (pings && steps >= STEPS_BEFORE_PING) connection.ping();
    }, timeoutMs / SILENCE_STEPS);

    try {
      for (;;) {
        const message = this.#takeMessage();
        if (message) return message;
        if (this.#isOver || steps >= SILENCE_STEPS) break;

        await new Promise((resolve) => {
          this.#wake = () => resolve(null);
        });
      }
    } finally {
      clearInterval(timer);
    }

    // If nothing at all has arrived, a router may have dropped the connection. TCP needs 15 minutes to notice.
    if (!this.#isOver && connection.bytesRead === bytesReadBefore) connection.retire();
    return this.#failure();
  }

  /** Release the call, and cancel it unless it has been answered. */
  end(isAnswered = false) {
    // A node closes a connection that resets calls too often, so do not reset a call that the node has ended.
    const hasStatus = 'grpc-status' in this.#trailers;
    if (!isAnswered && !hasStatus) this.#stream.close(http2.constants.NGHTTP2_CANCEL);

    // A stream is destroyed only after its remaining data has been consumed.
    this.#stream.removeAllListeners('readable').resume();
    this.#finish();
    this.#connection.release();
  }

  #finish() {
    this.#isOver = true;
    this.#wake();
  }

  /** Reads from the stream only if no complete message is buffered, so a slow reader holds the node back. */
  #takeMessage() {
    for (;;) {
      const received = this.#received;
      const end = received.length < PREFIX_BYTES ? Infinity : PREFIX_BYTES + received.readUInt32BE(1);
      if (received.length >= end) {
        this.#received = received.subarray(end);
        return received.subarray(PREFIX_BYTES, end);
      }

      const chunk = this.#stream.read();
      if (!chunk) return undefined;
      this.#chunks.push(chunk);
      this.#chunkBytes += chunk.length;

      // Join the chunks only when they complete the prefix or the message, so that a large message is copied once.
      if (received.length + this.#chunkBytes < (end === Infinity ? PREFIX_BYTES : end)) continue;
      this.#received = Buffer.concat([received, ...this.#chunks]);
      this.#chunks = [];
      this.#chunkBytes = 0;
    }
  }

  /** @returns {Failure} */
  #failure() {
    const trailers = this.#trailers;
    if (this.#stream.rstCode === http2.constants.NGHTTP2_REFUSED_STREAM) trailers['lockstep-outcome'] = 'not-appended';

    // These defaults apply without gRPC trailers: after a timeout, a lost connection, or a response from a proxy.
    const httpStatus = trailers[':status'];
    let status = Status.DEADLINE_EXCEEDED;
    let why = 'does not answer';
    if (this.#isOver) {
      status = FINAL_HTTP_STATUSES.includes(httpStatus) ? Status.INVALID_ARGUMENT : Status.UNAVAILABLE;
      why = 'the connection was lost';
    }
    if (httpStatus > 200) why = `HTTP status ${httpStatus}`;

    return {
      status: Number(trailers['grpc-status'] ?? status),
      why: unescape(trailers['grpc-message'] ?? why),
      trailers,
    };
  }
}

class Connection {
  state = /** @type {'dialling' | 'ready' | 'failed' | 'too slow'} */ ('dialling');
  tlsCause = /** @type {string | undefined} */ (undefined);
  isRetired = false;
  dialledAt = performance.now();
  pongs = 0; // how many pings have succeeded
  batchesFrom = 0; // until then, each call is sent alone
  #calls = 0;
  #nextPingAt = 0;
  #metadata;
  #socket = new net.Socket();
  #session = /** @type {http2.ClientHttp2Session | undefined} */ (undefined);

  /**
   * @param {import('./identity').Identity} identity
   * @param {string} endpoint
   * @param {number} turn  which of the name's addresses is tried first
   * @param {Record<string, string>} metadata  for every call
   */
  constructor(identity, endpoint, turn, metadata = {}) {
    this.#metadata = metadata;
    this.endpoint = endpoint;
    this.dialled = this.#dial(identity, endpoint, turn).then(
      () => {
        this.state = 'ready';
      },
      (error) => {
        this.state = error.name === 'AbortError' ? 'too slow' : 'failed';
        this.tlsCause = identity.explain(error);
        this.#socket.destroy();
      },
    );
  }

  /**
   * @param {import('./identity').Identity} identity
   * @param {string} endpoint
   * @param {number} turn
   */
  async #dial(identity, endpoint, turn) {
    const [, host, port] = endpoint.match(/^\[?(.*?)\]?:(\d+)$/) ?? [];
    const signal = AbortSignal.timeout(DIAL_MS);

    // Try each address of the host. If all fail, throw the error of the last one.
    const addresses = await dns.lookup(host, { all: true });
    for (let tried = 0; !this.isRetired; tried++) {
      this.#socket.destroy();
      this.#socket = net
        .connect(Number(port), addresses[(turn + tried) % addresses.length].address)
        .setNoDelay()
        .unref()
        .on('error', () => {});
      try {
        await once(this.#socket, 'connect', { signal: AbortSignal.timeout(CONNECT_MS) });
        break;
      } catch (error) {
        if (tried + 1 === addresses.length) throw error;
      }
    }
    if (this.isRetired) throw new Error('the connection is no longer wanted');

    const socket = await identity.secure(this.#socket, host, signal);
    const scheme = socket === this.#socket ? 'http' : 'https';
    const session = http2.connect(`${scheme}://${endpoint}`, {
      createConnection: () => socket,
      maxSessionMemory: 4096,
      settings: { enablePush: false, initialWindowSize: STREAM_WINDOW_BYTES },
    });
    this.#session = session;

    session
      .on('error', () => {})
      .on('goaway', () => this.retire())
      .on('close', () => {
        this.isRetired ||= this.state === 'ready';
      });
    socket.on('error', () => this.#socket.destroy()); // http2 overlooks an alert of TLS

    // In TLS 1.3, only the node's settings prove that it has accepted our certificate.
    await Promise.race([
      once(session, 'remoteSettings', { signal }),
      once(socket, 'close').then(() => Promise.reject(new Error('closed'))),
    ]);
    session.setLocalWindowSize(CONNECTION_WINDOW_BYTES);
  }

  get hasSpace() {
    if (this.state !== 'ready') return true; // requests share a dial
    if (!this.#session || this.#session.destroyed) return false;

    // If the peer allows no streams, let one call fail, so that the caller pauses instead of dialling without end.
    return this.#calls < Math.min(CALLS_MAX, this.#session.remoteSettings.maxConcurrentStreams || 1);
  }

  get bytesRead() {
    return this.#socket.bytesRead;
  }

  /** Take no more calls, and close after the last. */
  retire() {
    this.isRetired = true;
    if (this.#calls > 0) return;

    this.#session?.destroy();
    this.#socket.destroy();
  }

  /** Ask the node whether it is serving. All calls of the connection share one ping. */
  async ping() {
    if (performance.now() < this.#nextPingAt || this.#session?.closed || this.#session?.destroyed) return;
    this.#nextPingAt = Infinity;

    const call = this.begin('Lockstep/Ping', Buffer.alloc(0), {});
    const isServing = Buffer.isBuffer(await call.read(PING_MS));
    call.end(isServing);

    if (isServing) this.pongs++;
    this.#nextPingAt = performance.now() + PING_PAUSE_MS;
  }

  /**
   * Start a call, which the caller must end().
   * @param {string} method
   * @param {Uint8Array} request
   * @param {Record<string, string>} metadata
   */
  begin(method, request, metadata) {
    const stream = /** @type {http2.ClientHttp2Session} */ (this.#session).request({
      ':method': 'POST',
      ':path': fullPath(method),
      'content-type': 'application/grpc',
      te: 'trailers',
      ...this.#metadata,
      ...metadata,
    });
    if ((stream.id ?? 0) > STREAM_ID_MAX) this.isRetired = true;

    // The socket keeps the process alive only while calls are running.
    if (this.#calls === 0) this.#socket.ref();
    this.#calls++;
    return new Call(this, stream, request);
  }

  /** A call has ended. */
  release() {
    this.#calls--;
    if (this.#calls === 0) this.#socket.unref();
    if (this.isRetired) this.retire();
  }
}

exports.Connection = Connection;
exports.Status = Status;
exports.fullPath = fullPath;
