// SPDX-License-Identifier: Apache-2.0
// Follows the cluster's membership, so that a client outlives the nodes that its application has listed.
//
// The members' addresses are a last resort. Behind a load balancer they are unreachable, and dialling them during every
// election would only delay the requests.
'use strict';

/** @import { Connection } from './connection' */
/** @import { Message } from './pb' */

const REFRESH_MS = 1000;
const RETRY_MS = 30000; // after a failure, such as a missing permission
const OUTAGE_MS = 1000; // without any answer; then the members are tried too

class Members {
  #addresses = /** @type {string[]} */ ([]);
  #clusterId = 0n;
  #refreshAt = -Infinity;
  #failingSince = Infinity;
  #cluster;

  /** @param {import('./cluster').Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
  }

  /** @param {Message} located  a LocateResponse */
  learn(located) {
    this.#refreshAt = performance.now() + REFRESH_MS;
    if (!located.clusterId) return;

    this.#addresses = located.members.map((/** @type {Message} */ member) => member.client).filter(Boolean);
    this.#clusterId = located.clusterId;
  }

  /**
   * If it is time, ask this working connection for the members. An idle client therefore stays silent.
   * @param {Connection} connection
   */
  noteAnswer(connection) {
    this.#failingSince = Infinity;
    if (performance.now() < this.#refreshAt || connection.isRetired || !connection.hasSpace) return;

    this.#refreshAt = performance.now() + REFRESH_MS;
    this.#cluster.locate(connection).then((located) => {
      if (located) this.learn(located);
      else if (!connection.isRetired) this.#refreshAt = performance.now() + RETRY_MS;
    });
  }

  /** Return the addresses to try in addition to the listed ones. */
  noteFailure() {
    const now = performance.now();
    this.#failingSince = Math.min(this.#failingSince, now);
    return now >= this.#failingSince + OUTAGE_MS ? this.#addresses : [];
  }

  /** For calls to a member's address. Any other cluster at that address rejects them (C15). */
  metadata() {
    return { 'lockstep-referrer': this.#clusterId.toString(16).padStart(16, '0') };
  }
}

exports.Members = Members;
