// SPDX-License-Identifier: Apache-2.0
// A watch: the events of one call to one node, and after a failure those of a new call to the next node, from the bookmark on.
'use strict';

const grpc = require('@grpc/grpc-js');
const { finalKind, trailer } = require('./cluster');
const { Gap } = require('./errors');
const { rpc } = require('./wire');

/** @import * as api from './api' */

const SILENCE_MS = 3000; // a healthy node sends a bookmark every second

/** @template T @implements {api.Watch<T>} */
class Watch {
  /** @type {grpc.ClientReadableStream<any> | null} */
  #call = null;
  /** @type {AsyncIterator<any> | undefined} */
  #responses;
  /** The events of the last response that the application has not taken, in reverse order.
   * @type {api.Event[]} */
  #events = [];
  /** The place after the last response.
   * @type {api.Bookmark} */
  #next;
  /** The place after the last event that was taken.
   * @type {api.Bookmark} */
  #taken;
  #cluster;
  #request;
  #lane;
  #values;
  #endpoint;
  #convert;
  /** What the application gets before the events.
   * @type {T[]} */
  #first = [];
  #floor = 0n; // the events before this position are older than #first

  /** `convert` makes an item of an event.
   * @param {import('./cluster').Cluster} cluster @param {string | Uint8Array} prefix @param {api.EventOptions} options
   * @param {(event: api.Event) => T} convert */
  constructor(cluster, prefix, options, convert) {
    this.#cluster = cluster;
    this.#values = { prefix, exact: options.exact, commands: options.commands };
    this.#endpoint = cluster.endpoints[0];
    this.#convert = convert;
    this.#taken = this.#next = options.start ?? { clusterId: 0n, position: 0n, number: 0 };
    this.#request = cluster.begin(options);
    this.#request.whenOver(() => this.#call?.cancel());
    this.#lane = cluster.laneFor(this.#request);
  }

  /** Resolves when a node serves the watch. From then on the watch outlasts every outage. */
  async open() {
    await this.#receive().catch((error) => {
      this.close();
      throw error;
    });
    this.#request.clearDeadline();
    return this;
  }

  /** Give these items in place of the events up to this position.
   * @param {T[]} items @param {bigint} position */
  beginWith(items, position) {
    this.#first = items;
    this.#floor = position + 1n;
  }

  get bookmark() {
    return this.#taken.position < this.#floor ? { ...this.#taken, position: this.#floor, number: 0 } : this.#taken;
  }

  close() {
    this.#request.end();
  }

  async* [Symbol.asyncIterator]() {
    try {
      yield* this.#first.splice(0);
      while (!this.#request.isOver) {
        const event = this.#events.pop();
        if (event) {
          this.#taken = { clusterId: this.#next.clusterId, position: event.position, number: event.number + 1 };
          if (event.position >= this.#floor) yield this.#convert(event);
        } else {
          this.#taken = this.#next;
          await this.#receive();
        }
      }
    } catch (error) {
      if (!this.#request.isOver) throw error;
    } finally {
      this.close();
    }
  }

  /** Resolves to the next response of the present node, or to the error that has ended its call; to neither without a call.
   * @returns {Promise<{response?: any, error?: grpc.ServiceError}>} */
  async #attempt() {
    if (!this.#call) {
      const channel = await this.#cluster.connect(this.#endpoint, this.#lane, this.#request);
      if (!channel || this.#request.isOver) return {};
      this.#call = channel.makeServerStreamRequest(...rpc('Watch', { ...this.#values, start: this.#next }));
      this.#responses = this.#call.on('error', () => {})[Symbol.asyncIterator](); // the iterator reports the error
    }
    const timer = setTimeout(() => this.#call?.cancel(), SILENCE_MS);
    const result = Promise.resolve(this.#responses?.next()).then((next) => ({ response: next?.value }), (error) => ({ error }));
    return this.#request.wait(result).finally(() => clearTimeout(timer));
  }

  /** Take the next response from any node. */
  async #receive() {
    const request = this.#request, { endpoints } = this.#cluster;
    /** @type {{endpoint: string, oldest: bigint, at: number}[]} */
    const refusals = [];
    request.failed.clear();
    for (;;) {
      const { response, error } = await this.#attempt();
      if (response?.next) {
        this.#events = response.events.reverse();
        this.#next = response.next;
        if (this.#events.length === 0) this.#taken = this.#next;
        return;
      }
      if (error) request.why = `${this.#endpoint}: ${error.details}`;
      if (error?.code === grpc.status.OUT_OF_RANGE) { // another node may keep more events, so wait a while for that node
        refusals.push({ endpoint: this.#endpoint, oldest: BigInt(trailer(error, 'position') ?? 0), at: performance.now() });
        const isLate = refusals.length > endpoints.length && performance.now() - refusals[0].at >= SILENCE_MS;
        if (isLate || endpoints.every((listed) => refusals.some(({ endpoint }) => endpoint === listed))) {
          throw new Gap(refusals.map(({ oldest }) => oldest).reduce((a, b) => (a < b ? a : b)));
        }
      } else if (error?.code === grpc.status.NOT_FOUND) {
        throw new Gap(0n);
      } else {
        const Kind = error && finalKind(error);
        if (Kind) throw request.failure(Kind);
      }
      this.#call?.cancel();
      this.#call = null;
      this.#endpoint = this.#cluster.after(this.#endpoint);
      await request.sleep(50);
    }
  }
}

module.exports = { Watch };
