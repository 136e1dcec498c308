// SPDX-License-Identifier: Apache-2.0
// gRPC on one connection, with the module http2. A connection is dialled once, and resolves its name for that. It takes calls only
// after the node has greeted it, so a failure before that never makes an outcome unknown (K1).
'use strict';

const dns = require('node:dns/promises');
const { once } = require('node:events');
const http2 = require('node:http2');
const net = require('node:net');
const { unescape } = require('node:querystring');

const CALLS_MAX = 1000; // further calls get another connection, so watches never hold up commands
const CONNECT_MS = 3000,
  DIAL_MS = 10000; // for one address of the name; for all of them, with the handshake
const HEAD_BYTES = 5; // of a message
const SILENCE_STEPS = 10; // a stall of this process counts as one step; else a busy client would repeat all its calls, and stay busy
const STEPS_BEFORE_PING = 2;
const PING_MS = 2000,
  PING_PAUSE_MS = 300; // for a ping's answer; between two pings
const Status = {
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

/** @typedef {{status: number, why: string, trailers: Record<string, any>}} Failure  the end of a call without a further message; `why` is for people */

class Connection {
  state = /** @type {'dialling' | 'ready' | 'failed' | 'too slow'} */ ('dialling');
  tlsCause = /** @type {string | undefined} */ (undefined);
  isRetired = false;
  dialledAt = performance.now();
  #calls = 0;
  #pongs = 0; // how many pings have succeeded
  #nextPingAt = 0;
  #socket = new net.Socket();
  #session = /** @type {http2.ClientHttp2Session | undefined} */ (undefined);

  /** @param {import('./identity').Identity} identity @param {string} endpoint @param {number} turn  which of the name's addresses is tried first */
  constructor(identity, endpoint, turn) {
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

  /** @param {import('./identity').Identity} identity @param {string} endpoint @param {number} turn */
  async #dial(identity, endpoint, turn) {
    const [, host, port] = endpoint.match(/^\[?(.*?)\]?:(\d+)$/) ?? [],
      signal = AbortSignal.timeout(DIAL_MS);
    const addresses = await dns.lookup(host, { all: true });
    for (let tried = 0; !this.isRetired; tried++) {
      this.#socket.destroy();
      this.#socket = net
        .connect(Number(port), addresses[(turn + tried) % addresses.length].address)
        .setNoDelay()
        .unref()
        .on('error', () => {});
      const error = await once(this.#socket, 'connect', { signal: AbortSignal.timeout(CONNECT_MS) }).then(
        () => null,
        (failure) => failure,
      );
      if (!error) break;
      if (tried + 1 === addresses.length) throw error;
    }
    if (this.isRetired) throw new Error('the connection is no longer wanted');
    const socket = await identity.secure(this.#socket, host, signal);
    const session = (this.#session = http2.connect(`${socket === this.#socket ? 'http' : 'https'}://${endpoint}`, {
      createConnection: () => socket,
      maxSessionMemory: 4096,
      settings: { enablePush: false, initialWindowSize: 1 << 18 },
    }));
    session
      .on('error', () => {})
      .on('goaway', () => this.retire())
      .on('close', () => {
        this.isRetired ||= this.state === 'ready';
      });
    socket.on('error', () => this.#socket.destroy()); // http2 overlooks an alert of TLS
    await Promise.race([
      once(session, 'remoteSettings', { signal }),
      once(socket, 'close').then(() => Promise.reject(new Error('closed'))),
    ]);
    session.setLocalWindowSize(1 << 30);
  }

  get hasSpace() {
    return (
      this.state !== 'ready' ||
      (this.#session?.destroyed === false &&
        this.#calls < Math.min(CALLS_MAX, this.#session.remoteSettings.maxConcurrentStreams || 1))
    );
  }

  /** Take no more calls, and close after the last. */
  retire() {
    this.isRetired = true;
    if (this.#calls === 0) for (const part of [this.#session, this.#socket]) part?.destroy();
  }

  /** Ask the node whether it is serving. All calls of the connection share one ping. */
  async #ping() {
    if (performance.now() < this.#nextPingAt || this.#session?.closed || this.#session?.destroyed) return;
    this.#nextPingAt = Infinity;

    const call = this.begin('Lockstep/Ping', Buffer.alloc(0), {});
    const isServing = Buffer.isBuffer(await call.read(PING_MS));
    call.end(isServing);

    if (isServing) this.#pongs++;
    this.#nextPingAt = performance.now() + PING_PAUSE_MS;
  }

  /** Begin a call. read() resolves to its next message, or to its Failure, also if no message comes in time. The caller must end() the call.
   * With `pings`, that time starts again whenever the node confirms that it is serving (C11).
   * @param {string} method @param {Buffer} request @param {Record<string, string>} metadata */
  begin(method, request, metadata) {
    const stream = /** @type {http2.ClientHttp2Session} */ (this.#session).request({
      ':method': 'POST',
      ':path': `/lockstep.v1.${method}`,
      'content-type': 'application/grpc',
      te: 'trailers',
      ...metadata,
    });
    const head = Buffer.alloc(HEAD_BYTES),
      trailers = /** @type {Record<string, any>} */ ({});
    let received = Buffer.alloc(0),
      wake = () => {},
      isOver = false;
    const note = (/** @type {object} */ headers) => Object.assign(trailers, headers),
      finish = () => {
        isOver = true;
        wake();
      };
    head.writeUInt32BE(request.length, 1);
    stream
      .on('response', note)
      .on('trailers', note)
      .on('readable', () => wake())
      .on('end', finish)
      .on('close', finish)
      .on('error', () => {});
    stream.end(Buffer.concat([head, request]));
    this.isRetired ||= (stream.id ?? 0) > 2 ** 30;
    if (this.#calls++ === 0) this.#socket.ref();

    /** @type {(ms: number, pings?: boolean) => Promise<Buffer | Failure>} */
    const read = async (ms, pings = false) => {
      let steps = 0,
        pongs = this.#pongs;
      const heard = this.#socket.bytesRead;
      const timer = setInterval(() => {
        steps = pings && this.#pongs > pongs ? 0 : steps + 1;
        pongs = this.#pongs;
        if (steps >= SILENCE_STEPS) wake();
        else if (pings && steps >= STEPS_BEFORE_PING) this.#ping();
      }, ms / SILENCE_STEPS);
      try {
        for (;;) {
          const size = HEAD_BYTES + (received.length < HEAD_BYTES ? 0 : received.readUInt32BE(1)),
            whole = received;
          if (received.length >= size) return ((received = whole.subarray(size)), whole.subarray(HEAD_BYTES, size));
          const chunk = stream.read();
          if (chunk) received = Buffer.concat([received, chunk]);
          else if (isOver || steps >= SILENCE_STEPS) break;
          else
            await new Promise((resolve) => {
              wake = () => resolve(null);
            });
        }
      } finally {
        clearInterval(timer);
      }
      if (!isOver && this.#socket.bytesRead === heard) this.retire(); // TCP would keep a connection that a router has lost for a quarter of an hour
      if (stream.rstCode === http2.constants.NGHTTP2_REFUSED_STREAM) trailers['lockstep-outcome'] = 'not-appended';
      const http = trailers[':status'],
        status = !isOver
          ? Status.DEADLINE_EXCEEDED
          : [401, 403, 413].includes(http)
            ? Status.INVALID_ARGUMENT
            : Status.UNAVAILABLE;
      return {
        status: Number(trailers['grpc-status'] ?? status),
        trailers,
        why: unescape(
          trailers['grpc-message'] ??
            (http > 200 ? `HTTP status ${http}` : isOver ? 'the connection was lost' : 'does not answer'),
        ),
      };
    };
    const end = (isAnswered = false) => {
      if (!isAnswered) stream.close(http2.constants.NGHTTP2_CANCEL);
      stream.removeAllListeners('readable').resume();
      finish();
      if (--this.#calls === 0) this.#socket.unref();
      if (this.isRetired) this.retire();
    };
    return { read, end };
  }
}

module.exports = { Connection, Status };
