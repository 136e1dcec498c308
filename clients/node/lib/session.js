// SPDX-License-Identifier: Apache-2.0
// A session numbers the commands. The cluster applies each number once and repeats its first answer, so a command with
// an unknown outcome can be retried. lockstep.proto has the rules for clients.
'use strict';

const { Request, Stale } = require('./cluster');
const pb = require('./pb');

class Session {
  hasEnded = false;
  #next = 1;
  // By seq. A promise settles when all commands up to its seq have ended.
  #running = /** @type {Map<number, Promise<unknown>>} */ (new Map());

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

  /**
   * Resolves to the response, or to null if the session has ended and the command was certainly not applied.
   * @param {Uint8Array} command
   * @param {Request} request
   */
  async propose(command, request) {
    const seq = this.#next++;
    const send = async () => {
      const bytes = pb.encode('ProposeRequest', { command, session: this.id, seq: BigInt(seq) });
      return this.cluster.send('Lockstep/Propose', bytes, request);
    };

    // The cluster remembers only the last `window` commands, so an older one must not be in flight (C5).
    const oldest = this.#running.get(seq - this.window);
    const sending = oldest ? request.wait(oldest).then(send) : send();
    const ended = Promise.allSettled([sending, this.#running.get(seq - 1)]).then(() => this.#running.delete(seq));
    this.#running.set(seq, ended);

    return sending.catch((error) => {
      // If an earlier attempt may have been applied, the error is OutcomeUnknown instead of Stale.
      if (!(error instanceof Stale)) throw error;
      this.#end();
      return null;
    });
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

module.exports = { Session };
