// SPDX-License-Identifier: Apache-2.0
// A watch: the items of one call to one node, and after a failure those of a new call to the next endpoint, from the bookmark on.
// The next response is read only when the application has taken the last item, so flow control holds the node back.
'use strict';

const { judge } = require('./cluster');
const { Status } = require('./connection');
const { Gap } = require('./errors');
const { Message } = require('./wire');

/** @import * as api from './api' */
/** @typedef {(place: api.Bookmark) => Buffer} RequestOf */
/** @template T @typedef {(response: Message, before: api.Bookmark) => [items: [before: api.Bookmark, item: T][], after: api.Bookmark]} ItemsOf */

const SILENCE_MS = 3000; // a healthy node sends a bookmark every second

/** @template T @implements {api.Watch<T>} */
class Watch {
  #items = /** @type {[before: api.Bookmark, item: T][]} */ ([]);
  #hasBegun = false;
  #failure = /** @type {unknown} */ (undefined);
  #wake = () => {}; // the application
  #goOn = () => {}; // the reading of responses
  #request;
  #next; // the place after the last of #items

  /** `opened` resolves when a node serves the watch. From then on the watch outlasts every outage.
   * @param {import('./cluster').Cluster} cluster @param {string} method @param {api.WatchOptions} options @param {RequestOf} requestOf @param {ItemsOf<T>} itemsOf */
  constructor(cluster, method, options, requestOf, itemsOf) {
    this.#next = options.start ?? { clusterId: 0n, position: 0n, number: 0 };
    this.#request = cluster.begin(options);
    this.#read(cluster, method, requestOf, itemsOf).catch((error) => {
      if (!this.#request.isOver || !this.#hasBegun) this.#failure = error;
      if (!this.#hasBegun) this.close();
      this.#wake();
    });
    this.opened = new Promise((resolve, reject) => {
      this.#wake = () => (this.#hasBegun ? resolve(this) : reject(this.#failure));
    });
  }

  /** @param {import('./cluster').Cluster} cluster @param {string} method @param {RequestOf} requestOf @param {ItemsOf<T>} itemsOf */
  async #read(cluster, method, requestOf, itemsOf) {
    const request = this.#request,
      { endpoints } = cluster;
    let refusals = /** @type {{endpoint: string, oldest: bigint, at: number}[]} */ ([]);
    for (let endpoint = cluster.current; ; endpoint = cluster.leave(endpoint)) {
      const failure = await cluster.connect(endpoint, request, async (connection) => {
        const call = connection.begin(method, requestOf(this.#next), {});
        try {
          for (let read; ; refusals = []) {
            if (!Buffer.isBuffer((read = await request.wait(call.read(SILENCE_MS))))) return read;
            [[this.#items, this.#next], this.#hasBegun] = [itemsOf(new Message(read), this.#next), true];
            clearTimeout(request.timer);
            this.#wake();
            if (this.#items.length > 0)
              await request.wait(
                new Promise((resolve) => {
                  this.#goOn = () => resolve(null);
                }),
              );
          }
        } finally {
          call.end();
        }
      });
      if (failure) request.why = `${endpoint}: ${failure.why}`;
      if (failure?.status === Status.NOT_FOUND && failure.trailers['lockstep-outcome'] !== 'refused')
        throw new Gap(0n, failure.why);
      if (failure?.status === Status.OUT_OF_RANGE) {
        // W1: another node may keep more events, so wait a while for that node
        refusals.push({ endpoint, oldest: BigInt(failure.trailers['lockstep-position'] ?? 0), at: performance.now() });
        const isLate = refusals.length > endpoints.length && performance.now() - refusals[0].at >= SILENCE_MS;
        const oldest = refusals.map((refusal) => refusal.oldest).reduce((a, b) => (a < b ? a : b));
        if (isLate || new Set(refusals.map((refusal) => refusal.endpoint)).size === endpoints.length)
          throw new Gap(oldest, failure.why);
      }
      await request.pause(failure && failure.status !== Status.OUT_OF_RANGE ? judge(failure, request) : 0);
    }
  }

  get bookmark() {
    return this.#items[0]?.[0] ?? this.#next;
  }

  close() {
    this.#request.end();
  }

  async *[Symbol.asyncIterator]() {
    try {
      while (!this.#request.isOver) {
        const [, item] = this.#items.shift() ?? [];
        if (this.#items.length === 0) this.#goOn();
        if (item) yield item;
        else if (this.#failure) throw this.#failure;
        else
          await new Promise((resolve) => {
            this.#wake = () => resolve(null);
          });
      }
    } finally {
      this.close();
    }
  }
}

module.exports = { Watch };
