// SPDX-License-Identifier: Apache-2.0
// A worker takes the jobs of a queue, runs a handler for each, and sends the handler's answer. It outlives every outage.
// An answer is repeated until the cluster has taken it, which is safe because only the first answer counts (Y17). A job whose handler
// has succeeded is never reported as failed, because it would run again: an answer that the cluster cannot take becomes a dead letter.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');
const { inspect } = require('node:util');
const { clusters, name, split } = require('./client');
const { Code, Denied, HandshakeFailed, Refused, Unavailable } = require('./errors');
const { encode, parse, record } = require('./wire');

/** @import * as api from './api' */
/** @typedef {{job: Omit<api.Job<any>, 'signal'>, lease: AbortController, isAnswered: boolean}} Task  `job` changes if the job comes again */

const TAKE_MS = 4000; // that a node may wait for a job
const LAST_TAKE_MS = 300; // after stop(), for jobs that are on their way; they would wait for the end of their leases
const RETRY_MS = 200,
  TAKE_MAX = 1024,
  WHY_BYTES = 255,
  DEAD_LETTER_BYTES = 512; // the last fits into the lowest limits.command

const shortened = (text = '', bytes = WHY_BYTES) =>
  new TextDecoder().decode(Buffer.from(text.replaceAll('\0', '?')).subarray(0, bytes), { stream: true });
const describe = (/** @type {unknown} */ error) =>
  error instanceof Error ? error.message : typeof error === 'string' ? error : inspect(error);
const isMessage = (/** @type {unknown} */ value) =>
  Array.isArray(value) && typeof value[0] === 'string' && value.length <= 2;
const isBytes = (/** @type {unknown} */ value) => typeof value === 'string' || value instanceof Uint8Array;

/** @template F @implements {api.Worker<F>} */
class Worker {
  #tasks = /** @type {Map<string, Task>} */ (new Map());
  #running = /** @type {Promise<void> | undefined} */ (undefined);
  #fatal = /** @type {unknown} */ (undefined); // the error that ends the worker
  #graceEndsAt = /** @type {number | undefined} */ (undefined); // set by stop()
  #taking = new AbortController();
  #isCutOff = false;
  #wake = () => {};
  #cluster;
  #options;

  /** @param {api.Client} client @param {string} queue @param {api.Handler<F>} handler @param {api.WorkerOptions} options */
  constructor(
    client,
    queue,
    handler,
    { concurrency = 16, leaseMs = 30000, onError = (error) => console.error(`lockstep: ${error.message}`) } = {},
  ) {
    if (typeof handler !== 'function') throw new TypeError('the handler must be a function');
    if (!Number.isInteger(concurrency) || concurrency < 1)
      throw new RangeError('concurrency must be a whole number above 0');
    if (!Number.isInteger(leaseMs) || leaseMs < 100 || leaseMs > 86400000)
      throw new RangeError('leaseMs must be a whole number from 100 ms to a day');
    this.#cluster = /** @type {import('./cluster').Cluster} */ (clusters.get(client));
    this.#options = { queue: name(queue), handler, concurrency, leaseMs, onError };
  }

  run() {
    return (this.#running ??= this.#work());
  }

  async stop(graceMs = 25000) {
    this.#graceEndsAt = Math.min(this.#graceEndsAt ?? Infinity, performance.now() + graceMs);
    setTimeout(() => this.#taking.abort(), LAST_TAKE_MS).unref();
    this.#wake();
    await this.#running?.catch(() => {}); // run() reports the error
  }

  #die(/** @type {unknown} */ error) {
    this.#fatal ??= error;
    this.stop(0);
  }

  #report(/** @type {string} */ what, /** @type {unknown} */ cause) {
    this.#options.onError(new Error(`${this.#options.queue}: ${what}: ${describe(cause)}`, { cause }));
  }

  async #work() {
    const pause = () =>
      new Promise((resolve) => {
        // until a job has ended or stop() is called, but at most a moment
        const timer = setTimeout((this.#wake = () => resolve(clearTimeout(timer))), RETRY_MS);
      });
    while (this.#graceEndsAt === undefined)
      await (this.#tasks.size < this.#options.concurrency ? this.#take() : pause());
    while (this.#tasks.size > 0 && performance.now() < this.#graceEndsAt) await pause();
    await Promise.all([...this.#tasks.values()].map((task) => this.#abandon(task)));
    if (this.#fatal) throw this.#fatal;
  }

  /** Take jobs for the free places. The jobs of a lost reply are offered again when their leases end. */
  async #take() {
    const cluster = this.#cluster,
      { queue, concurrency, leaseMs } = this.#options;
    const bytes = encode(queue, Math.min(concurrency - this.#tasks.size, TAKE_MAX), leaseMs);
    try {
      const taken = await cluster.call(
        'Jobs/Take',
        bytes,
        { timeoutMs: cluster.timeoutMs + TAKE_MS, signal: this.#taking.signal },
        {},
        TAKE_MS,
      );
      for (const job of taken.messages(1)) {
        this.#do({
          id: job.text(1),
          attempt: job.number(2),
          ...split(job.text(3)),
          message: job.text(4),
          fields: parse(job.text(5)),
          data: job.data(6),
        });
      }
      this.#isCutOff = false;
    } catch (error) {
      if (!(error instanceof Unavailable)) this.#die(error);
      else if (!this.#isCutOff && this.#graceEndsAt === undefined) this.#report('still trying', error);
      this.#isCutOff = true;
    }
  }

  /** A job whose lease has ended may come to the worker that still has it. Its handler must not run twice at a time. @param {Task['job']} job */
  async #do(job) {
    const known = this.#tasks.get(job.id),
      task = known ?? { job, lease: new AbortController(), isAnswered: false };
    task.job = job;
    if (known) return;
    this.#tasks.set(job.id, task);
    const renewals = this.#keepLease(task);
    await this.#handle(task).catch((error) => this.#report(`the job ${job.id} is done, but may run again`, error));
    clearInterval(renewals);
    this.#tasks.delete(job.id);
    this.#wake();
  }

  /** An outage ends no lease (Y16), so only the cluster can tell that a lease is lost. @param {Task} task */
  #keepLease(task) {
    let isAsking = false,
      lostAttempt = 0;
    return setInterval(async () => {
      const { id, attempt } = task.job;
      if (isAsking || attempt === lostAttempt || !this.#tasks.has(id)) return;
      isAsking = true;
      await this.#cluster
        .call('Jobs/Renew', encode(this.#options.queue, id, attempt, this.#options.leaseMs))
        .catch((error) => {
          if (error instanceof Refused) lostAttempt = attempt;
        });
      if (task.job.attempt === lostAttempt && !task.isAnswered)
        task.lease.abort(new Error(`the lease of the job ${id} is lost`));
      isAsking = false;
    }, this.#options.leaseMs / 3).unref();
  }

  /** A handler that has failed runs again if the job has come to this worker again meanwhile. @param {Task} task */
  async #handle(task) {
    for (let job, answer; job !== task.job && this.#tasks.has(task.job.id); task.lease = new AbortController()) {
      try {
        answer = await this.#options.handler.call(undefined, { ...(job = task.job), signal: task.lease.signal });
        if (answer == null)
          task.lease.signal.throwIfAborted(); // the handler has given up
        else if (!(job.address ? isMessage : isBytes)(answer)) {
          throw new TypeError(
            `a handler returns ${job.address ? '[message, fields]' : 'bytes, a string'} or nothing, and not ${inspect(answer)}`,
          );
        }
      } catch (error) {
        if (!job || !this.#tasks.has(job.id)) return;
        this.#report(`the job ${job.id} of ${job.address || this.#options.queue} has failed`, error);
        await this.#tell('Fail', job.id, job.attempt, shortened(describe(error))).catch(() => {}); // otherwise its lease ends
        continue;
      }
      task.isAnswered = true;
      return this.#answer(job.id, answer);
    }
  }

  async #abandon(/** @type {Task} */ { job, lease, isAnswered }) {
    this.#tasks.delete(job.id);
    if (isAnswered)
      return this.#report(`the job ${job.id} is done, but may run again`, 'the cluster has not taken its answer');
    lease.abort(new Error('the worker has stopped'));
    await this.#tell('Fail', job.id, job.attempt, 'the worker has stopped').catch(() => {});
  }

  /** Repeat a call until the cluster has answered. Resolves to nothing if the job has ended already, or if the worker has given up.
   * @param {string} method @param {string} id @param {(string | number | Uint8Array)[]} values */
  async #tell(method, id, ...values) {
    do {
      try {
        return await this.#cluster.call(`Jobs/${method}`, encode(this.#options.queue, id, ...values));
      } catch (error) {
        if (error instanceof Refused && error.code === Code.ABSENT) break;
        if (error instanceof Denied || error instanceof HandshakeFailed)
          this.#die(error); // K2
        else if (!(error instanceof Unavailable)) throw error;
        await sleep(RETRY_MS);
      }
    } while (this.#tasks.has(id));
  }

  /** A dead letter keeps the whole answer if it can, so that an operator can send it again. @param {string} id @param {api.Answer | void} answer */
  async #answer(id, answer) {
    const finish = async (why = '') =>
      Array.isArray(answer)
        ? this.#tell('Finish', id, name(answer[0]), record(answer[1] ?? {}), why)
        : this.#tell('Finish', id, '', '', why, answer ?? '');
    const response = await finish().catch((error) =>
      finish(shortened(describe(error))).catch(() =>
        this.#tell(
          'Finish',
          id,
          '',
          shortened(inspect(answer, { breakLength: Infinity }), DEAD_LETTER_BYTES),
          shortened(describe(error)),
        ),
      ),
    );
    if (response?.text(1)) this.#report(`the answer to the job ${id} is a dead letter`, response.text(1));
  }
}

module.exports = { Worker };
