// SPDX-License-Identifier: Apache-2.0
// A session numbers the commands. The cluster applies each number once and repeats its first answer, so a command with an unknown
// outcome can be sent again. lockstep.proto has the rules for clients.
'use strict';

const { SessionEnded } = require('./cluster');
const { Request } = require('./request');

class Session {
  hasEnded = false;
  #next = 1;
  #usedAt = performance.now();
  /** The seqs without an answer, in ascending order.
   * @type {Set<number>} */
  #running = new Set();
  /** The seqs that are beyond the window, in ascending order, each with the function that lets it go.
   * @type {Map<number, (value?: unknown) => void>} */
  #held = new Map();
  #cluster;
  #id;
  #window;
  #timer;

  /** @param {import('./cluster').Cluster} cluster @param {{session: bigint, expiryMs: bigint, window: number}} opened */
  constructor(cluster, opened) {
    this.#cluster = cluster;
    this.#id = opened.session;
    this.#window = opened.window;
    const thirdMs = Number(opened.expiryMs) / 3;
    this.#timer = setInterval(() => performance.now() - this.#usedAt >= thirdMs && this.#keepAlive(thirdMs), thirdMs / 4).unref();
  }

  /** @param {number} timeoutMs */
  async #keepAlive(timeoutMs) {
    this.#usedAt = performance.now();
    await this.#cluster.within({ timeoutMs }, (request) => this.#cluster.call('KeepAlive', { session: this.#id }, request))
      .catch((error) => error instanceof SessionEnded && this.#end());
  }

  #end() {
    this.hasEnded = true;
    clearInterval(this.#timer);
  }

  /** A seq may be sent when all commands up to seq - window have ended.
   * @param {number} seq */
  #isInWindow(seq) {
    const [lowest] = this.#running;
    return seq - lowest < this.#window;
  }

  /** Resolves to the response; to null if the session has ended and the command was surely not applied.
   * @param {object} values @param {Request} request @param {Record<string, string>} headers */
  async propose(values, request, headers) {
    const seq = this.#next++;
    this.#running.add(seq);
    try {
      if (!this.#isInWindow(seq)) await request.wait(new Promise((resolve) => this.#held.set(seq, resolve)));
      const response = await this.#cluster.call('Propose', { ...values, session: this.#id, seq: BigInt(seq) }, request, headers);
      this.#usedAt = performance.now();
      return response;
    } catch (error) {
      if (!(error instanceof SessionEnded)) throw error;
      this.#end();
      if (request.mayBeApplied) throw request.failure();
      return null;
    } finally {
      this.#running.delete(seq);
      this.#held.delete(seq);
      for (const [held, release] of this.#held) {
        if (!this.#isInWindow(held)) break;
        this.#held.delete(held);
        release();
      }
    }
  }

  /** If the cluster does not answer within a second, the session is left to expire. */
  async close() {
    if (this.hasEnded) return;
    this.#end();
    const request = new Request(1000);
    await this.#cluster.call('CloseSession', { session: this.#id }, request).catch(() => {});
    request.end();
  }
}

module.exports = { Session };
