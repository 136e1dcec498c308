// SPDX-License-Identifier: Apache-2.0
// A watch reads a streaming call to one node. After a failure, it resumes from its bookmark at the next endpoint. The
// next response is read only when the application has taken the last item, so flow control holds the node back.
'use strict';

const { judge } = require('./cluster');
const { Status } = require('./connection');
const { Gap } = require('./errors');
const pb = require('./pb');

/** @import * as api from './api' */
/**
 * Encodes the request that starts at a bookmark.
 * @typedef {(place: api.Bookmark) => Uint8Array} RequestOf
 */
/**
 * @template T
 * @typedef {{before: api.Bookmark, value: T}} Item
 */
/**
 * @template T
 * @typedef {(response: pb.Message, before: api.Bookmark) => {items: Item<T>[], after: api.Bookmark}} ItemsOf
 */

const SILENCE_MS = 3000; // a healthy node sends a bookmark every second

/**
 * @template T
 * @implements {api.Watch<T>}
 */
class Watch {
  #items = /** @type {Item<T>[]} */ ([]);
  // Since the last response, these nodes have reported that they no longer have the events at the bookmark.
  #misses = /** @type {{endpoint: string, oldest: bigint, at: number}[]} */ ([]);
  #hasBegun = false;
  #failure = /** @type {unknown} */ (undefined);
  #wake = () => {}; // wakes the application
  #resumeReading = () => {};
  #request;
  #next; // the place after the last of #items

  /**
   * `opened` resolves when a node serves the watch. From then on the watch outlasts every outage.
   * @param {import('./cluster').Cluster} cluster
   * @param {string} method
   * @param {api.WatchOptions} options
   * @param {RequestOf} requestOf
   * @param {ItemsOf<T>} itemsOf
   */
  constructor(cluster, method, options, requestOf, itemsOf) {
    this.#next = options.start ?? { clusterId: 0n, position: 0n, number: 0 };
    this.#request = cluster.begin(options);

    this.#read(cluster, method, requestOf, itemsOf).catch((error) => {
      // Closing a running watch interrupts the read, which is not a failure.
      if (!this.#request.isOver || !this.#hasBegun) this.#failure = error;
      if (!this.#hasBegun) this.close();
      this.#wake();
    });

    this.opened = new Promise((resolve, reject) => {
      this.#wake = () => (this.#hasBegun ? resolve(this) : reject(this.#failure));
    });
  }

  /**
   * @param {import('./cluster').Cluster} cluster
   * @param {string} method
   * @param {RequestOf} requestOf
   * @param {ItemsOf<T>} itemsOf
   */
  async #read(cluster, method, requestOf, itemsOf) {
    const request = this.#request;
    let endpoint = cluster.current;

    for (;;) {
      const failure = await cluster.connect(endpoint, request, async (connection) => {
        const call = connection.begin(method, requestOf(this.#next), {});
        try {
          for (;;) {
            const result = await request.wait(call.read(SILENCE_MS));
            if (!Buffer.isBuffer(result)) return result;
            cluster.noteAnswer(connection);
            await this.#deliver(itemsOf(pb.decodeResponse(method, result), this.#next));
          }
        } finally {
          call.end();
        }
      });

      let waitMs = 0;
      if (failure) {
        cluster.noteFailure(endpoint, failure, request);
        if (failure.status === Status.OUT_OF_RANGE) {
          this.#noteMiss(endpoint, failure, cluster.endpoints);
        } else if (failure.status === Status.NOT_FOUND && failure.trailers['lockstep-outcome'] !== 'refused') {
          throw new Gap(0n, failure.why); // the bookmark belongs to another cluster
        } else {
          waitMs = judge(failure, request);
        }
      }

      await request.pause(waitMs);
      endpoint = cluster.leave(endpoint);
    }
  }

  /**
   * Offer the items of a response, and wait until the application has taken them.
   * @param {ReturnType<ItemsOf<T>>} response
   */
  async #deliver({ items, after }) {
    this.#items = items;
    this.#next = after;
    this.#misses = [];

    // The timeout only limits how long the watch takes to begin.
    this.#hasBegun = true;
    clearTimeout(this.#request.timer);
    this.#wake();
    if (items.length === 0) return;

    const taken = new Promise((resolve) => {
      this.#resumeReading = () => resolve(null);
    });
    await this.#request.wait(taken);
  }

  /**
   * Another node may have older events, so throw Gap only when all nodes have had time to answer (W1).
   * @param {string} endpoint
   * @param {import('./connection').Failure} failure
   * @param {string[]} listed
   */
  #noteMiss(endpoint, failure, listed) {
    const misses = this.#misses;
    misses.push({ endpoint, oldest: BigInt(failure.trailers['lockstep-position'] ?? 0), at: performance.now() });

    const allHaveAnswered = listed.every((address) => misses.some((miss) => miss.endpoint === address));
    const hasWaitedEnough = misses.length > listed.length && performance.now() - misses[0].at >= SILENCE_MS;
    if (!allHaveAnswered && !hasWaitedEnough) return;

    const oldest = misses.map((miss) => miss.oldest).reduce((a, b) => (a < b ? a : b));
    throw new Gap(oldest, failure.why);
  }

  get bookmark() {
    return this.#items[0]?.before ?? this.#next;
  }

  close() {
    this.#request.end();
  }

  async *[Symbol.asyncIterator]() {
    try {
      while (!this.#request.isOver) {
        const item = this.#items.shift();
        if (this.#items.length === 0) this.#resumeReading();

        if (item) {
          yield item.value;
        } else if (this.#failure) {
          throw this.#failure;
        } else {
          await new Promise((resolve) => {
            this.#wake = () => resolve(null);
          });
        }
      }
    } finally {
      this.close();
    }
  }
}

exports.Watch = Watch;
