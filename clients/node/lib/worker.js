// SPDX-License-Identifier: Apache-2.0
// A worker takes the jobs of a queue, runs a handler for each, and sends the handler's answer. It outlives every outage.
// An answer is repeated until the cluster has taken it, which is safe because only the first answer counts (Y17).
// A job whose handler has succeeded is never reported as failed, because it would run again. An answer that the cluster cannot take
// is sent as a text that no machine reads, and so becomes a dead letter. An idle worker only reads, so the log does not grow.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');
const { inspect } = require('node:util');
const { Code, Denied, HandshakeFailed, OutcomeUnknown, Refused, ReplyGone, Unavailable } = require('./errors');
const text = require('./text');

/** @import * as api from './api' */

/** A job that this worker has taken. `attempt` rises if the job comes to this worker again.
 * @typedef {{job: Omit<api.Job<any>, 'signal'>, lease: AbortController, isAnswered: boolean}} Task */

const LOOK_MS = 1000; // the queue's event only brings the next look forward, so a missed event loses no job
const RETRY_MS = 200;
const SHARD_MS = 2000; // a shard that does not answer holds up the jobs of the others only so long
const TAKE_MAX = 1024, WHY_BYTES = 199;
const DEAD_LETTER_BYTES = [90000, 640]; // the second size fits into the lowest limits.command

/** @type {(value: string, bytes: number) => string} */
const oneLine = (value, bytes) => new TextDecoder().decode(Buffer.from(value.replace(/[\0-\x1f]+/g, ' ')).subarray(0, bytes), { stream: true });

/** @param {unknown} error */
const describe = (error) => (error instanceof Error ? error.message : typeof error === 'string' ? error : inspect(error));

/** @param {unknown} error */
const isTransient = (error) => error instanceof Unavailable || error instanceof OutcomeUnknown;

/** @param {unknown} value */
const isAnswer = (value) => Array.isArray(value) && typeof value[0] === 'string' && value.length <= 2;

/** @template F @implements {api.Worker<F>} */
class Worker {
  /** @type {Map<string, Task>} */
  #tasks = new Map();
  /** @type {Promise<void> | undefined} */
  #running;
  /** The error that ends the worker.
   * @type {unknown} */
  #fatal;
  #stopping = new AbortController();
  #graceEndsAt = Infinity;
  #isWoken = false;
  #interrupt = () => {};
  /** The shards that have not answered the last look at the queue, each with the time until which it is left out, so that it
   * does not hold up the jobs of others. `undefined` stands for a cluster that is no shard.
   * @type {Map<number | undefined, number>} */
  #unanswered = new Map();
  #turn = 0;
  #client;
  #queue;
  #handler;
  #concurrency;
  #leaseMs;
  #onError;

  /** @param {api.Client} client @param {string} queue @param {api.Handler<F>} handler @param {api.WorkerOptions} options */
  constructor(client, queue, handler, { concurrency = 16, leaseMs = 30000, onError = (error) => console.error(`lockstep: ${error.message}`) } = {}) {
    if (typeof handler !== 'function') throw new TypeError('the handler must be a function');
    if (!Number.isInteger(concurrency) || concurrency < 1) throw new RangeError('concurrency must be a whole number above 0');
    if (!Number.isInteger(leaseMs) || leaseMs < 100 || leaseMs > 86400000) throw new RangeError('leaseMs must be a whole number from 100 ms to a day');
    this.#client = client;
    this.#queue = text.word('queue', queue);
    this.#handler = handler;
    this.#concurrency = concurrency;
    this.#leaseMs = leaseMs;
    this.#onError = onError;
  }

  run() {
    return this.#running ??= this.#work();
  }

  async stop(graceMs = 25000) {
    this.#graceEndsAt = Math.min(this.#graceEndsAt, performance.now() + graceMs);
    this.#stopping.abort();
    this.#wake();
    await this.#running?.catch(() => {}); // run() reports the error
  }

  /** @param {unknown} error */
  #die(error) {
    this.#fatal ??= error;
    this.stop(0);
  }

  /** @param {string} what @param {unknown} cause */
  #report(what, cause) {
    this.#onError(new Error(`${this.#queue}: ${what}: ${describe(cause)}`, { cause }));
  }

  #wake() {
    this.#isWoken = true;
    this.#interrupt();
  }

  /** Wait for so long, or until something has happened since the last pause.
   * @param {number} ms */
  async #pause(ms) {
    if (!this.#isWoken) {
      let timer;
      await new Promise((resolve) => { timer = setTimeout(this.#interrupt = () => resolve(null), ms); });
      clearTimeout(timer);
    }
    this.#isWoken = false;
  }

  // --- taking jobs ---

  async #work() {
    const watching = this.#watchQueue();
    for (let hasMore = false; !this.#stopping.signal.aborted;) {
      const places = Math.min(this.#concurrency - this.#tasks.size, TAKE_MAX);
      if (places > 0) hasMore = await this.#take(places, hasMore);
      if (places === 0 || !hasMore) await this.#pause(LOOK_MS);
    }
    while (this.#tasks.size > 0 && performance.now() < this.#graceEndsAt) {
      await this.#pause(Math.min(this.#graceEndsAt - performance.now(), LOOK_MS));
    }
    await Promise.all([watching, ...[...this.#tasks.values()].map((task) => this.#abandon(task))]);
    if (this.#fatal) throw this.#fatal;
  }

  async #watchQueue() {
    const { signal } = this.#stopping;
    while (!signal.aborted) {
      try {
        const events = await this.#client.watchEvents(`.queue/${this.#queue}`, { exact: true, signal });
        this.#wake(); // a job may have come before the watch began
        for await (const _ of events) this.#wake();
      } catch {} // #take() meets the same trouble, and reports it
      await sleep(LOOK_MS, null, { signal }).catch(() => {});
    }
  }

  /** Resolves to whether more jobs may be waiting. The jobs of a lost reply are offered again when their leases end.
   * @param {number} count @param {boolean} hasMore */
  async #take(count, hasMore) {
    const { shards } = this.#client; // the watch of the queue keeps this list
    if (shards.length === 0) return await this.#takeFrom(undefined, count, hasMore) === count;
    const first = this.#turn++ % shards.length; // so that no shard's jobs wait for ever
    for (const shard of [...shards.slice(first), ...shards.slice(0, first)]) {
      const mayAsk = count > 0 && !this.#stopping.signal.aborted && performance.now() >= (this.#unanswered.get(shard) ?? 0);
      if (mayAsk) count -= await this.#takeFrom(shard, count, false);
    }
    return count === 0;
  }

  /** Resolves to the number of jobs that were taken.
   * @param {number | undefined} shard @param {number} count @param {boolean} hasMore */
  async #takeFrom(shard, count, hasMore) {
    try {
      const look = () => this.#client.query(`.queue ${this.#queue}`, { signal: this.#stopping.signal, shard, timeoutMs: shard && SHARD_MS });
      const hasJobs = hasMore || text.parse(String((await look()).reply)).waiting > 0;
      const taken = hasJobs && await this.#client.propose(`.take ${this.#queue} ${text.record({ count, lease_ms: this.#leaseMs })}`, { shard });
      const jobs = taken ? text.lines(taken.reply).map(text.readJob) : [];
      this.#unanswered.delete(shard);
      for (const job of jobs) this.#begin(job);
      return jobs.length;
    } catch (error) {
      if (!isTransient(error) && !(error instanceof ReplyGone)) this.#die(error);
      else if (!this.#unanswered.has(shard) && !this.#stopping.signal.aborted) this.#report('still trying', error);
      this.#unanswered.set(shard, performance.now() + 2 * SHARD_MS);
      return 0;
    }
  }

  /** A job whose lease has ended may come to the worker that still has it. Its handler must not run twice at a time.
   * @param {Task['job']} job */
  #begin(job) {
    const known = this.#tasks.get(job.id), task = known ?? { job, lease: new AbortController(), isAnswered: false };
    task.job = job;
    if (known) return;
    this.#tasks.set(job.id, task);
    const stopKeeping = this.#keepLease(task);
    this.#do(task).catch((error) => this.#report(`the job ${job.id} is done, but may run again`, error)).finally(() => {
      stopKeeping();
      this.#tasks.delete(job.id);
      this.#wake();
    });
  }

  // --- doing a job ---

  /** Returns the function that ends the renewals. An outage ends no lease (Y16), so only the cluster can tell that a lease is lost.
   * @param {Task} task */
  #keepLease(task) {
    let isAsking = false, lostAttempt = 0;
    const timer = setInterval(async () => {
      const { id, attempt } = task.job;
      if (isAsking || attempt === lostAttempt || !this.#tasks.has(id)) return;
      isAsking = true;
      await this.#client.propose(`.keep ${this.#queue}/${id} ${text.record({ attempt, lease_ms: this.#leaseMs })}`).catch((error) => {
        if (!(error instanceof Refused)) return;
        lostAttempt = attempt;
        if (task.job.attempt === attempt && !task.isAnswered) task.lease.abort(new Error(`the lease of the job ${id} is lost`));
      });
      isAsking = false;
    }, this.#leaseMs / 3).unref();
    return () => clearInterval(timer);
  }

  /** A handler that has failed runs again if the job has come to this worker again meanwhile.
   * @param {Task} task */
  async #do(task) {
    for (let job; job !== task.job && this.#tasks.has(task.job.id); task.lease = new AbortController()) {
      job = task.job;
      let answer;
      try {
        answer = await this.#handler({ ...job, signal: task.lease.signal });
        if (answer == null) task.lease.signal.throwIfAborted(); // the handler has given up
        else if (!isAnswer(answer)) throw new TypeError(`a handler returns [message, fields] or nothing, and not ${inspect(answer)}`);
      } catch (error) {
        if (!this.#tasks.has(job.id)) return;
        this.#report(`the job ${job.id} of ${job.address} has failed`, error);
        await this.#fail(job, describe(error));
        continue;
      }
      task.isAnswered = true;
      return this.#answer(job, answer);
    }
  }

  /** @param {Task} task */
  async #abandon(task) {
    this.#tasks.delete(task.job.id);
    if (task.isAnswered) return this.#report(`the job ${task.job.id} is done, but may run again`, 'the cluster has not taken its answer');
    task.lease.abort(new Error('the worker has stopped'));
    await this.#fail(task.job, 'the worker has stopped');
  }

  /** Send a command about a job until the cluster has answered. Resolves to the reply; to '' if the job has ended already, or if the
   * worker has given up. Throws if the cluster does not take the command.
   * @param {string} verb @param {Task['job']} job @param {string} rest */
  async #send(verb, { id }, rest) {
    do {
      try {
        return String((await this.#client.propose(`${verb} ${this.#queue}/${id} ${rest}`)).reply);
      } catch (error) {
        if (error instanceof ReplyGone || (error instanceof Refused && error.code === Code.ABSENT)) break;
        if (error instanceof Denied || error instanceof HandshakeFailed) this.#die(error); // K2
        else if (!isTransient(error)) throw error;
        await sleep(RETRY_MS);
      }
    } while (this.#tasks.has(id));
    return '';
  }

  /** If the cluster does not take the failure, the job is offered again when its lease ends.
   * @param {Task['job']} job @param {string} why */
  async #fail(job, why) {
    await this.#send('.fail', job, text.record({ attempt: job.attempt, why: oneLine(why, WHY_BYTES) })).catch(() => {});
  }

  /** @param {Task['job']} job @param {api.Answer | void} answer */
  async #answer(job, answer) {
    let written = '', why;
    try {
      written = answer ? text.message(...answer) : '';
      why = await this.#send('.done', job, written);
    } catch (error) {
      why = describe(error);
      const kept = `(${oneLine(why, WHY_BYTES).replace(/[()]/g, '')}) ${written || inspect(answer, { breakLength: Infinity })}`;
      const keep = (/** @type {number} */ bytes) => this.#send('.done', job, oneLine(kept, bytes));
      await keep(DEAD_LETTER_BYTES[0]).catch(() => keep(DEAD_LETTER_BYTES[1]));
    }
    if (why) this.#report(`the answer to the job ${job.id} is a dead letter`, why);
  }
}

module.exports = { Worker };
