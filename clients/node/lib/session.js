// SPDX-License-Identifier: Apache-2.0
// A session numbers the commands. The cluster applies each number once and repeats its first answer, so a command with an unknown
// outcome can be sent again. lockstep.proto has the rules for clients.
'use strict';

const { Request, Stale } = require('./cluster');
const { encode } = require('./wire');

class Session {
  hasEnded = false;
  #next = 1;
  #running = /** @type {Map<number, Promise<unknown>>} */ (new Map()); // by seq; settles when all commands up to that seq have ended

  /** @param {import('./cluster').Cluster} cluster @param {import('./wire').Message} opened */
  constructor(cluster, opened) {
    const thirdMs = opened.number(2) / 3;
    this.cluster = cluster;
    this.id = opened.big(1);
    this.window = opened.number(3);
    this.timer = setInterval(
      () =>
        cluster
          .call('Lockstep/KeepAlive', encode(this.id), { timeoutMs: thirdMs })
          .catch((error) => error instanceof Stale && this.#end()),
      thirdMs,
    ).unref();
  }

  #end() {
    this.hasEnded = true;
    clearInterval(this.timer);
  }

  /** Resolves to the response; to null if the session has ended and the command was surely not applied. @param {string | Uint8Array} command @param {Request} request */
  async propose(command, request) {
    const seq = this.#next++,
      oldest = this.#running.get(seq - this.window);
    const send = async () => this.cluster.send('Lockstep/Propose', encode(command, this.id, BigInt(seq)), request);
    const sending = oldest ? request.wait(oldest).then(send) : send(); // C5
    this.#running.set(
      seq,
      Promise.allSettled([sending, this.#running.get(seq - 1)]).then(() => this.#running.delete(seq)),
    );
    return sending.catch((error) => {
      if (!(error instanceof Stale)) throw error; // after an attempt that may be applied, the error is OutcomeUnknown
      this.#end();
      return null;
    });
  }

  /** If the cluster does not answer within a second, the session is left to expire. */
  async close() {
    if (this.hasEnded) return;
    const request = new Request(1000);
    this.#end();
    await this.cluster.send('Lockstep/CloseSession', encode(this.id), request).catch(() => {});
    request.end();
  }
}

module.exports = { Session };
