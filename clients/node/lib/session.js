// SPDX-License-Identifier: Apache-2.0
// A session numbers the commands. The cluster applies each number once and repeats its first answer, so a command with
// an unknown outcome can be retried. lockstep.proto has the rules for clients.
'use strict';

const { sendBatch } = require('./batch');
const { BATCH_REQUESTS_MAX, BatchQueue, batchLength } = require('./batch-queue');
const { Request, Stale } = require('./cluster');
const { OutcomeUnknown } = require('./errors');
const pb = require('./pb');

/** @import { Fate } from './batch' */
/** @typedef {{payload: Uint8Array, proposal: pb.Message, request: Request, resolve: (fate: Fate) => void}} Queued */

class Session {
  hasEnded = false;
  #next = 1;
  #oldest = 1; // all commands before this seq have ended
  #running = /** @type {Set<number>} */ (new Set());
  #blocked = /** @type {Map<number, (value?: unknown) => void>} */ (new Map()); // by seq; see #release()
  #queue = new BatchQueue((/** @type {Queued[]} */ batch) => this.#sendQueued(batch));

  /**
   * @param {import('./cluster').Cluster} cluster
   * @param {pb.Message} opened  the OpenSessionResponse
   */
  constructor(cluster, opened) {
    this.cluster = cluster;
    this.id = opened.session;
    this.window = opened.window;

    const intervalMs = Number(opened.expiryMs) / 3;
    this.timer = setInterval(() => this.#keepAlive(intervalMs), intervalMs).unref();
  }

  /** @param {number} timeoutMs */
  async #keepAlive(timeoutMs) {
    try {
      await this.cluster.call('Lockstep/KeepAlive', pb.encode('KeepAliveRequest', { session: this.id }), { timeoutMs });
    } catch (error) {
      if (error instanceof Stale) this.#end();
    }
  }

  #end() {
    this.hasEnded = true;
    clearInterval(this.timer);
  }

  /** The cluster remembers only the last `window` commands, so an older one must not be in flight (C5). */
  get #freeSeqs() {
    return Math.max(0, this.#oldest + this.window - this.#next);
  }

  /**
   * Number a command, and return the fields of its ProposeRequest. The caller must #release() them.
   * @param {Uint8Array} command
   */
  #reserve(command, kind = pb.Kind.PLAIN) {
    const seq = this.#next++;
    this.#running.add(seq);
    return { command, kind, session: this.id, seq: BigInt(seq) };
  }

  /**
   * Advance the window, and wake the commands that enter it.
   * @param {pb.Message} proposal
   */
  #release(proposal) {
    this.#running.delete(Number(proposal.seq));
    this.#blocked.delete(Number(proposal.seq));

    while (this.#oldest < this.#next && !this.#running.has(this.#oldest)) {
      this.#blocked.get(this.#oldest + this.window)?.();
      this.#oldest++;
    }
  }

  /**
   * Resolves to the response, or to null if the session has ended and the command was certainly not applied.
   * @param {Uint8Array} command
   * @param {Request} request
   */
  async propose(command, request, kind = pb.Kind.PLAIN) {
    const isBlocked = this.#freeSeqs === 0;
    const proposal = this.#reserve(command, kind);
    try {
      if (isBlocked) await request.wait(new Promise((resolve) => this.#blocked.set(Number(proposal.seq), resolve)));

      // A lone command does not wait for others.
      if (this.#running.size > 1) {
        const fate = await request.wait(this.#enqueue(proposal, request));
        if (fate instanceof Error) throw fate;
        if (typeof fate === 'object') return fate;
        request.mayBeApplied = fate === 'unknown';
      }

      return await this.#sendAlone(proposal, request);
    } catch (error) {
      // If an earlier attempt may have been applied, the error is OutcomeUnknown instead of Stale.
      if (!(error instanceof Stale)) throw error;
      this.#end();
      return null;
    } finally {
      this.#release(proposal);
    }
  }

  /**
   * @param {pb.Message} proposal
   * @param {Request} request
   */
  #sendAlone(proposal, request) {
    return this.cluster.send('Lockstep/Propose', pb.encode('ProposeRequest', proposal), request);
  }

  /**
   * The commands of one iteration of the event loop share a batch.
   * @param {pb.Message} proposal
   * @param {Request} request
   * @returns {Promise<Fate>}
   */
  #enqueue(proposal, request) {
    return new Promise((resolve) => this.#queue.add({ payload: proposal.command, proposal, request, resolve }));
  }

  /** @param {Queued[]} batch */
  async #sendQueued(batch) {
    // propose() sends a command alone if no batch has applied it.
    const connection = this.cluster.leaderConnection();
    if (!connection || batch.length === 1) {
      for (const { resolve } of batch) resolve('not applied');
      return;
    }

    // Each request keeps its own deadline, and the batch lasts until the last of them.
    const endsAt = Math.max(...batch.map(({ request }) => request.endsAt));
    const timeoutMs = Math.max(1, endsAt - performance.now());
    for (const { request } of batch) request.noteCommand();

    const proposals = batch.map(({ proposal }) => proposal);
    const fates = await sendBatch(this.cluster, connection, proposals, { timeoutMs });
    for (const [at, { resolve }] of batch.entries()) resolve(fates[at]);
  }

  /**
   * Apply one batch of the commands from `start` on, in order (C14). Resolves to the response or the error of the
   * first few, possibly none. The others were certainly not applied.
   * @param {Uint8Array[]} commands
   * @param {number} start
   * @param {import('./api').CallOptions} options
   */
  async proposeInOrder(commands, start, options) {
    const connection = this.cluster.leaderConnection();
    if (!connection || this.hasEnded || options.signal?.aborted) return [];

    const candidates = commands.slice(start, start + Math.min(this.#freeSeqs, BATCH_REQUESTS_MAX));
    const length = batchLength(candidates);
    if (length < 2) return [];

    const proposals = candidates.slice(0, length).map((command) => this.#reserve(command));
    const fates = await sendBatch(this.cluster, connection, proposals, options);

    // The caller sends the rejected commands at the end of the batch again, with new seqs.
    while (fates.at(-1) === 'not applied') fates.pop();

    const outcomes = /** @type {(pb.Message | Error)[]} */ ([]);
    let unknown = /** @type {Error | undefined} */ (undefined);
    for (const [at, fate] of fates.entries()) {
      if (typeof fate === 'object') {
        outcomes.push(fate);
        continue;
      }

      // After an unknown outcome, a retry of a later command could overtake that command.
      const outcome = unknown ?? (await this.#settle(proposals[at], options));
      if (outcome instanceof OutcomeUnknown) unknown = outcome;
      outcomes.push(outcome);
    }

    for (const proposal of proposals) this.#release(proposal);
    return outcomes;
  }

  /**
   * Retry a command that may have been applied, and resolve to its response or its error.
   * @param {pb.Message} proposal
   * @param {import('./api').CallOptions} options
   * @returns {Promise<pb.Message | Error>}
   */
  async #settle(proposal, options) {
    if (this.cluster.isClosed) return new OutcomeUnknown('the client is closed');

    const retry = (/** @type {Request} */ request) => {
      request.noteCommand();
      return this.#sendAlone(proposal, request);
    };
    return this.cluster.within(options, retry).catch((error) => error);
  }

  /** If the cluster does not answer within a second, the session is left to expire. */
  async close() {
    if (this.hasEnded) return;
    this.#end();

    // The cluster object no longer creates requests, because the client is closing.
    const request = new Request(1000);
    const bytes = pb.encode('CloseSessionRequest', { session: this.id });
    await this.cluster.send('Lockstep/CloseSession', bytes, request).catch(() => {});
    request.end();
  }
}

exports.Session = Session;
