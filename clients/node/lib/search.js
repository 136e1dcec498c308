// SPDX-License-Identifier: Apache-2.0
// C8: while an attempt waits long, the other nodes are asked for the leader. The attempt is given up only when another member says
// that it leads, so a frozen leader is left soon after the election, and a slow leader is not left.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');

const SEARCH_MS = 200; // by default, no election ends sooner after a leader has frozen

/** @typedef {{memberId: bigint, role: string, leaderClient: string}} Located */
/** @typedef {{endpoint: string, beganAt: number, leave: (leader: string) => void}} Attempt */

class Search {
  /** The oldest attempt comes first.
   * @type {Set<Attempt>} */
  #overdue = new Set();
  /** A member may have several addresses.
   * @type {Map<string, bigint>} */
  #members = new Map();
  #asked = new Set();
  #isRunning = false;
  #endpoints;
  #locate;

  /** @param {string[]} endpoints @param {(endpoint: string) => Promise<Located | undefined>} locate */
  constructor(endpoints, locate) {
    this.#endpoints = endpoints;
    this.#locate = locate;
  }

  /** Call `leave` if another node than this endpoint is found to lead. Returns the function to call when the attempt has ended.
   * @param {string} endpoint @param {Attempt['leave']} leave */
  watch(endpoint, leave) {
    const attempt = { endpoint, beganAt: performance.now(), leave };
    const timer = setTimeout(() => {
      this.#overdue.add(attempt);
      if (!this.#isRunning) this.#run();
    }, SEARCH_MS);
    return () => {
      clearTimeout(timer);
      this.#overdue.delete(attempt);
    };
  }

  async #run() {
    this.#isRunning = true;
    for (let turn = 0; this.#overdue.size > 0; turn++) {
      const [{ endpoint: silent, beganAt }] = this.#overdue;
      const others = this.#endpoints.filter((endpoint) => endpoint !== silent);
      if (others.length > 0) this.#ask(others[turn % others.length], silent, true);
      await sleep((performance.now() - beganAt) / 8, undefined, { ref: false });
    }
    this.#isRunning = false;
  }

  /** @param {string} endpoint @param {string} silent */
  async #ask(endpoint, silent, mayFollow = false) {
    if (this.#asked.has(endpoint)) return;
    this.#asked.add(endpoint);
    const located = await this.#locate(endpoint).catch(() => undefined);
    this.#asked.delete(endpoint);
    if (!located) return;
    this.#members.set(endpoint, located.memberId);
    if (located.role === 'leader') {
      for (const attempt of this.#overdue) if (this.#members.get(attempt.endpoint) !== located.memberId) attempt.leave(endpoint);
    } else if (mayFollow && located.leaderClient && located.leaderClient !== silent) {
      await this.#ask(located.leaderClient, silent);
    }
  }
}

module.exports = { Search };
