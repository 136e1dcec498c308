// SPDX-License-Identifier: Apache-2.0
// One call of the application, across all its attempts. A request ends at its deadline, when its signal aborts, or when the
// client closes. All waiting goes through wait(), so each of these takes effect at once.
'use strict';

const { OutcomeUnknown, Unavailable } = require('./errors');

const TIMER_MS_MAX = 2 ** 31 - 1; // setTimeout() fires at once for a longer time
const KEY_MS = 30000; // half of the minute for which even a full cluster keeps an idempotency key

class Request {
  mayBeApplied = false; // an attempt of a command may be in a log
  isPending = false; // the command was applied, and only its reply is missing; errors of later attempts are not about the command
  mayLeave = false; // for another shard, if no node can be reached
  /** The endpoints that could not be reached since the last connection.
   * @type {Set<string>} */
  unreachable = new Set();
  isOver = false;
  why = 'no endpoint has answered';
  /** The call of the last attempt.
   * @type {import('@grpc/grpc-js').ClientUnaryCall | undefined} */
  running;
  /** The endpoints that have failed since the last connection, each with its problem with TLS, if it has one.
   * @type {Map<string, string | undefined>} */
  failed = new Map();
  /** @type {(() => void)[]} */
  #cleanUps = [];
  #interrupt = () => {};
  #sentAt = 0; // when the first attempt began that may be in a log; if there is none, the last attempt
  #hasKey = false;
  #wasUnsure = false; // before the last attempt
  #timer;
  #signal;
  #abort = () => this.end('the call was aborted');

  /** @param {number} timeoutMs @param {AbortSignal} [signal] */
  constructor(timeoutMs, signal) {
    if (!(timeoutMs > 0)) throw new RangeError(`timeoutMs must be above 0, and not ${timeoutMs}`);
    this.#signal = signal;
    signal?.addEventListener('abort', this.#abort);
    if (timeoutMs <= TIMER_MS_MAX) this.#timer = setTimeout(() => this.end(), timeoutMs);
    if (signal?.aborted) this.#abort();
  }

  clearDeadline() {
    clearTimeout(this.#timer);
  }

  /** C2: throws OutcomeUnknown if this attempt could apply the command a second time.
   * @param {boolean} hasKey */
  noteCommand(hasKey) {
    [this.#hasKey, this.#wasUnsure] = [hasKey, this.mayBeApplied];
    if (!this.mayBeApplied) this.#sentAt = performance.now();
    this.mayBeApplied = true;
    if (hasKey && performance.now() >= this.#sentAt + KEY_MS) {
      throw new OutcomeUnknown('no answer within 30 s; the command is not sent again, because the cluster may forget its key');
    }
  }

  /** Whether no other shard would apply the command a second time. */
  get isSafeElsewhere() {
    return !this.mayBeApplied || this.#hasKey || this.isPending;
  }

  /** C9: a shard does not serve the entity. In a session that holds for all copies, but a key may have moved with the entity. */
  noteRefusal() {
    this.mayBeApplied = this.isPending || (this.#hasKey && this.#wasUnsure);
  }

  end(why = this.why) {
    if (this.isOver) return;
    this.isOver = true;
    this.why = why;
    this.clearDeadline();
    this.#signal?.removeEventListener('abort', this.#abort);
    this.#interrupt();
    for (const cleanUp of this.#cleanUps) cleanUp();
  }

  /** @param {() => void} cleanUp */
  whenOver(cleanUp) {
    if (this.isOver) cleanUp();
    else this.#cleanUps.push(cleanUp);
  }

  /** The error for a request that gives up. `Kind` applies only if no attempt can have taken effect.
   * @param {new (message: string, options?: ErrorOptions) => Error} Kind */
  failure(Kind = Unavailable) {
    const why = this.isPending ? 'the command was applied, but its reply has not come' : this.why;
    return new (this.mayBeApplied ? OutcomeUnknown : Kind)(why, this.#signal?.aborted ? { cause: this.#signal.reason } : {});
  }

  /** Like the promise, but throws failure() as soon as the request is over.
   * @type {<T>(promise: Promise<T>) => Promise<T>} */
  wait(promise) {
    return new Promise((resolve, reject) => {
      this.#interrupt = () => reject(this.failure());
      if (this.isOver) this.#interrupt();
      promise.finally(() => { this.#interrupt = () => {}; }).then(resolve, reject);
    });
  }

  /** @param {number} ms */
  sleep(ms) {
    return this.wait(new Promise((resolve) => setTimeout(resolve, ms)));
  }
}

module.exports = { Request };
