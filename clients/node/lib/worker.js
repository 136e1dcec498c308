// SPDX-License-Identifier: Apache-2.0
// A worker takes jobs from a queue, runs a handler for each, and sends the handler's answer.
//
// It survives outages, and resends an answer until the cluster accepts it, which is safe because only the first answer
// counts (BG2). Once a handler has succeeded, its job is never reported as failed, because it would run again. An
// answer that the cluster rejects becomes a dead letter instead.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');
const { inspect } = require('node:util');
const { clusters, name, split } = require('./client');
const { Code, Denied, HandshakeFailed, Refused, Unavailable } = require('./errors');
const pb = require('./pb');
const { parse, record } = require('./wire');

/** @import * as api from './api' */
/**
 * A running job. `job` is replaced if this worker takes the same job again.
 * @typedef {{job: Omit<api.Job<any>, 'signal'>, lease: AbortController, isAnswered: boolean}} Task
 */

const TAKE_MAX = 1024; // jobs per call
const TAKE_MS = 4000; // how long a node may wait for a job
const LAST_TAKE_MS = 300; // after stop(), for jobs in transit, which would otherwise wait for their leases to expire
const RETRY_MS = 200;
const WHY_BYTES = 255;
const DEAD_LETTER_BYTES = 512; // fits into the lowest limits.command

/** Return valid UTF-8 without zero bytes, truncated at a character boundary. */
function shortened(text = '', bytes = WHY_BYTES) {
  const truncated = Buffer.from(text.replaceAll('\0', '?')).subarray(0, bytes);
  return new TextDecoder().decode(truncated, { stream: true }); // `stream` holds back an incomplete character
}

function describe(/** @type {unknown} */ error) {
  if (error instanceof Error) return error.message;
  return typeof error === 'string' ? error : inspect(error);
}

/**
 * An entity expects a message, and a managed state machine expects bytes.
 * @param {Task['job']} job
 * @param {unknown} answer
 */
function checkAnswer(job, answer) {
  const isMessage = Array.isArray(answer) && typeof answer[0] === 'string' && answer.length <= 2;
  const isBytes = typeof answer === 'string' || answer instanceof Uint8Array;
  if (job.address ? isMessage : isBytes) return;

  const expected = job.address ? '[message, fields]' : 'bytes, a string';
  throw new TypeError(`a handler returns ${expected} or nothing, and not ${inspect(answer)}`);
}

/**
 * @template F
 * @implements {api.Worker<F>}
 */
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

  /**
   * @param {api.Client} client
   * @param {string} queue
   * @param {api.Handler<F>} handler
   * @param {api.WorkerOptions} options
   */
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
    this.#running ??= this.#work();
    return this.#running;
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

  /** Wait until a job has ended or stop() is called, but at most RETRY_MS. */
  #pause() {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, RETRY_MS);
      this.#wake = () => {
        clearTimeout(timer);
        resolve(null);
      };
    });
  }

  async #work() {
    while (this.#graceEndsAt === undefined) {
      if (this.#tasks.size < this.#options.concurrency) await this.#take();
      else await this.#pause();
    }

    // After stop(), let the handlers finish, and give back the jobs that outlast the grace period.
    while (this.#tasks.size > 0 && performance.now() < this.#graceEndsAt) await this.#pause();
    await Promise.all([...this.#tasks.values()].map((task) => this.#abandon(task)));
    if (this.#fatal) throw this.#fatal;
  }

  /** Take jobs for the free slots. The jobs of a lost reply are offered again when their leases end. */
  async #take() {
    const { queue, concurrency, leaseMs } = this.#options;
    const count = Math.min(concurrency - this.#tasks.size, TAKE_MAX);
    const bytes = pb.encode('TakeRequest', { queue, count, leaseMs });
    const options = { timeoutMs: this.#cluster.timeoutMs + TAKE_MS, signal: this.#taking.signal };

    try {
      const { jobs } = await this.#cluster.call('Jobs/Take', bytes, options, {}, TAKE_MS);
      for (const { id, attempt, origin, message, fields, data } of jobs) {
        this.#do({ id, attempt, ...split(origin), message, fields: parse(fields), data: pb.bufferOf(data) });
      }
      this.#isCutOff = false;
    } catch (error) {
      if (!(error instanceof Unavailable)) this.#die(error);
      else if (!this.#isCutOff && this.#graceEndsAt === undefined) this.#report('still trying', error);
      this.#isCutOff = true;
    }
  }

  /**
   * Run the handler while renewing the lease, and report the result.
   * @param {Task['job']} job
   */
  async #do(job) {
    // After its lease has expired, a job may return while its handler is still running here.
    const known = this.#tasks.get(job.id);
    if (known) {
      known.job = job;
      return;
    }

    const task = { job, lease: new AbortController(), isAnswered: false };
    this.#tasks.set(job.id, task);
    const renewals = this.#keepLease(task);
    await this.#handle(task).catch((error) => this.#report(`the job ${job.id} is done, but may run again`, error));

    clearInterval(renewals);
    this.#tasks.delete(job.id);
    this.#wake();
  }

  /**
   * Leases do not expire during an outage, so only the cluster can tell that a lease is lost.
   * @param {Task} task
   */
  #keepLease(task) {
    const { queue, leaseMs } = this.#options;
    let isAsking = false;
    let lostAttempt = 0;

    return setInterval(async () => {
      const { id, attempt } = task.job;
      if (isAsking || attempt === lostAttempt || !this.#tasks.has(id)) return;

      isAsking = true;
      await this.#cluster
        .call('Jobs/Renew', pb.encode('RenewRequest', { queue, id, attempt, leaseMs }))
        .catch((error) => {
          if (error instanceof Refused) lostAttempt = attempt;
        });

      // The loss does not count if this worker has taken the job again in the meantime.
      if (task.job.attempt === lostAttempt && !task.isAnswered)
        task.lease.abort(new Error(`the lease of the job ${id} is lost`));
      isAsking = false;
    }, leaseMs / 3).unref();
  }

  /** @param {Task} task */
  async #handle(task) {
    while (this.#tasks.has(task.job.id)) {
      const { job } = task;
      let answer;

      try {
        answer = await this.#options.handler.call(undefined, { ...job, signal: task.lease.signal });

        // A handler that returns nothing after losing its lease has given up.
        if (answer == null) task.lease.signal.throwIfAborted();
        else checkAnswer(job, answer);
      } catch (error) {
        if (!this.#tasks.has(job.id)) return; // already given back
        this.#report(`the job ${job.id} of ${job.address || this.#options.queue} has failed`, error);
        await this.#fail(job, shortened(describe(error)));

        // Run the handler again only if this worker has taken the job again in the meantime.
        task.lease = new AbortController();
        if (task.job === job) return;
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
    await this.#fail(job, 'the worker has stopped');
  }

  /**
   * Errors are ignored, because the job also returns when its lease expires.
   * @param {Task['job']} job
   * @param {string} why
   */
  async #fail({ id, attempt }, why) {
    await this.#tell('Fail', id, { attempt, why }).catch(() => {});
  }

  /**
   * Retry a call until the cluster answers. Resolves to undefined if the job has already ended, or if the worker has
   * given up.
   * @param {'Fail' | 'Finish'} method
   * @param {string} id
   * @param {pb.Message} fields
   */
  async #tell(method, id, fields) {
    const bytes = pb.encode(`${method}Request`, { queue: this.#options.queue, id, ...fields });
    do {
      try {
        return await this.#cluster.call(`Jobs/${method}`, bytes);
      } catch (error) {
        if (error instanceof Refused && error.code === Code.ABSENT) break;

        // These errors would recur for every job, so they stop the worker.
        if (error instanceof Denied || error instanceof HandshakeFailed) this.#die(error);
        else if (!(error instanceof Unavailable)) throw error;
        await sleep(RETRY_MS);
      }
    } while (this.#tasks.has(id));
  }

  /**
   * @param {string} id
   * @param {api.Answer | void} answer
   */
  async #answer(id, answer) {
    const wholeAnswer = () =>
      Array.isArray(answer)
        ? { message: name(answer[0]), fields: record(answer[1] ?? {}) }
        : { data: pb.bytesOf(answer ?? '') };

    let response;
    try {
      response = await this.#tell('Finish', id, wholeAnswer());
    } catch (error) {
      const deadLetter = shortened(describe(error));
      try {
        // Keep the whole answer if possible, so that an operator can resend it.
        response = await this.#tell('Finish', id, { ...wholeAnswer(), deadLetter });
      } catch {
        // The answer cannot be encoded, or is too large. Keep its beginning.
        const fields = shortened(inspect(answer, { breakLength: Infinity }), DEAD_LETTER_BYTES);
        response = await this.#tell('Finish', id, { fields, deadLetter });
      }
    }

    if (response?.deadLetter) this.#report(`the answer to the job ${id} is a dead letter`, response.deadLetter);
  }
}

exports.Worker = Worker;
