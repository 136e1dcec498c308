// SPDX-License-Identifier: Apache-2.0
// Finds the leader, so that requests avoid the hop through a follower. The search runs in the background, and
// only while the client is in use. Until it succeeds, the application's endpoints serve all requests.
//
// The result is a connection instead of an address. Behind a load balancer or a forwarded port, the next dial of the
// same address may reach another node, or even another cluster.
'use strict';

/** @import { Connection } from './connection' */
/** @import { Message } from './pb' */

const PAUSE_MS = 25; // between searches; doubles until the leader is stable
const PAUSE_MS_MAX = 30000;
const CHECK_MS = 1000; // between checks that the node still leads

class Leader {
  hasShards = false;
  #connection = /** @type {Connection | undefined} */ (undefined);
  #candidate = /** @type {Connection | undefined} */ (undefined);
  #isSearching = false;
  #searchedAt = -Infinity;
  #foundAt = 0;
  #pauseMs = PAUSE_MS;
  #cluster;

  /** @param {import('./cluster').Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
  }

  /** The connection to the leader, if there is one that accepts a call now. */
  connection() {
    const connection = this.#connection;
    if (connection && (connection.isRetired || !connection.hasSpace)) this.forget(connection);
    return this.#connection;
  }

  /**
   * Stop using this connection, if it is the leader's.
   * @param {Connection} connection
   */
  forget(connection) {
    if (connection !== this.#connection) return;
    this.#connection = undefined;
    connection.retire();

    // A proxy that balances single calls seems to change the leader all the time, so the pause must keep growing.
    if (performance.now() > this.#foundAt + CHECK_MS) this.#pauseMs = PAUSE_MS;
  }

  retire() {
    this.#connection?.retire();
    this.#candidate?.retire();
  }

  /**
   * If it is time, start a search at this working connection, or check that the known leader still leads.
   * @param {Connection} connection
   */
  refresh(connection) {
    const pauseMs = this.#connection ? CHECK_MS : this.#pauseMs;
    if (this.#isSearching || performance.now() < this.#searchedAt + pauseMs) return;

    this.#isSearching = true;
    this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX);
    this.#search(this.#connection ?? connection).finally(() => {
      this.#isSearching = false;
      this.#searchedAt = performance.now();
    });
  }

  /**
   * A call has reached its deadline. If all deadlines are short, only a check can tell that the leader is frozen.
   * @param {Connection} connection
   */
  suspect(connection) {
    if (connection === this.#connection && !this.#cluster.isClosed) this.refresh(connection);
  }

  /** @param {Connection} origin */
  async #search(origin) {
    const cluster = this.#cluster;
    const here = await cluster.locate(origin);
    if (here) cluster.members.learn(here);
    if (here?.role === 'leader') return this.#adopt(origin, here);

    if (!here && origin === this.#connection) cluster.leave(origin.endpoint);
    this.forget(origin);
    if (!here?.leaderClient) return;

    // If the advertised address is of no use, one of the application's endpoints may lead to the same node.
    for (const endpoint of new Set([here.leaderClient, ...cluster.endpoints])) {
      if (cluster.isClosed) return;
      const candidate = cluster.dial(endpoint);
      this.#candidate = candidate;

      const there = await cluster.locate(candidate);
      if (there?.role === 'leader' && there.clusterId === here.clusterId && there.term >= here.term) {
        // The old connection would be idle until the next failover, and a router might drop it in the meantime.
        origin.retire();
        return this.#adopt(candidate, there);
      }
      candidate.retire();
    }
  }

  /**
   * @param {Connection} connection
   * @param {Message} located  its LocateResponse
   */
  #adopt(connection, located) {
    if (connection !== this.#connection) this.#foundAt = performance.now();
    this.#connection = connection;
    this.hasShards = located.shards > 0;
  }
}

exports.Leader = Leader;
