// SPDX-License-Identifier: Apache-2.0
// A watch: for each shard, the events of one call to one node, and after a failure those of a new call to the next node,
// from the bookmark on.
'use strict';

const grpc = require('@grpc/grpc-js');
const { finalKind, trailer } = require('./cluster');
const { Gap } = require('./errors');
const { MAP_PAUSE_MS } = require('./shards');
const { readEpoch } = require('./text');
const { rpc } = require('./wire');

/** @import * as api from './api' */
/** @import { Cluster } from './cluster' */
/** @import { Shards } from './shards' */

const SILENCE_MS = 3000; // a healthy node sends a bookmark every second
const SILENCE_STEPS = 10; // a stall of this process counts as one step; else a busy client would open all its watches again
const READ_AHEAD = 256; // events; beyond that, gRPC's flow control holds the node back

/** @template T @implements {api.Watch<T>} */
class Watch {
  /** One for the application's cluster, or one for each shard.
   * @type {Branch[]} */
  #branches = [];
  /** What the application gets before the events.
   * @type {T[]} */
  #first = [];
  /** @type {unknown} */
  #failure;
  /** Of the last item, in a watch of one entity.
   * @type {number | undefined} */
  #epoch;
  #lastShard = 0; // the highest number that a node has named
  #isSpreading = false;
  #isOpen = false;
  #turn = 0;
  #wake = () => {};
  #shards;
  #request;
  #values;
  #start;
  #convert;

  /** `convert` makes an item of an event.
   * @param {Shards} shards @param {string | Uint8Array} prefix @param {api.EventOptions} options
   * @param {(event: api.Event) => T} convert */
  constructor(shards, prefix, options, convert, isOfOneEntity = false) {
    this.#shards = shards;
    this.#values = { prefix, exact: options.exact, commands: options.commands };
    this.#convert = convert;
    this.#start = options.start ?? { clusterId: 0n, position: 0n, number: 0 };
    if (isOfOneEntity) this.#epoch = this.#start.epoch ?? 0;
    this.#request = shards.home.begin(options);
    this.#request.whenOver(() => {
      for (const branch of this.#branches) branch.request.end();
      this.#wake();
    });
  }

  /** Resolves when a node of each shard serves the watch. From then on the watch outlasts every outage. */
  async open() {
    const shards = this.#shards, request = this.#request, { clusterId, position, others } = this.#start;
    const late = () => this.#branches.find((branch) => !branch.hasBegun);
    try {
      // A position without a cluster id is one of the application's cluster.
      if (!this.#values.commands && (clusterId ? others || await shards.exist(request) : !position && shards.mapped.size > 0)) this.#noticeShards(1);
      else this.#addBranch(shards.home, this.#start);
      while (!request.isOver && !this.#failure && (this.#isSpreading || late())) await this.#news();
      if (request.isOver && !shards.home.isClosed) request.why = late()?.trouble ?? request.why;
      if (request.isOver) throw request.failure();
      if (this.#failure && (late() || this.#branches.every(({ events }) => events.length === 0))) throw this.#failure;
    } catch (error) {
      this.close();
      throw error;
    }
    request.clearDeadline();
    this.#isOpen = true;
    return this;
  }

  #news() {
    return new Promise((resolve) => { this.#wake = () => resolve(null); });
  }

  /** @param {Promise<void>} work */
  #supervise(work) {
    work.catch((error) => { this.#failure ??= error; }).finally(() => this.#wake());
  }

  /** @param {Cluster} cluster @param {api.Bookmark} start */
  #addBranch(cluster, { clusterId, position, number }) {
    if (this.#request.isOver) return;
    const branch = new Branch(this.#shards, cluster, this.#values, { clusterId, position, number });
    this.#branches.push(branch);
    this.#supervise(branch.read((last) => {
      this.#noticeShards(last);
      this.#wake();
    }));
  }

  /** @param {number} last */
  #noticeShards(last) {
    if (last <= this.#lastShard || this.#values.commands) return;
    this.#lastShard = last;
    if (!this.#isSpreading) this.#supervise(this.#spread());
  }

  /** Give each shard a branch. Without a bookmark, a shard that is new to the watch gives all its events. */
  async #spread() {
    const shards = this.#shards, request = this.#request;
    const starts = [this.#start, ...this.#start.others ?? []].filter(({ clusterId }) => clusterId);
    const knowsStarts = () => starts.every(({ clusterId }) => shards.find(clusterId));
    this.#isSpreading = true; // after a failure, too
    if (!knowsStarts()) await shards.readMap(request); // the bookmark may be newer than this client's map
    while (!shards.mapped.has(this.#lastShard)) {
      await shards.readMap(request);
      if (!shards.mapped.has(this.#lastShard)) await request.sleep(MAP_PAUSE_MS);
    }
    if (!knowsStarts()) throw new Gap(0n);
    const position = this.#isOpen || this.#start.position > 0n ? 1n : 0n;
    for (const { cluster, clusterId, isRemoved } of shards.mapped.values()) {
      const start = starts.find((bookmark) => bookmark.clusterId === clusterId);
      const isFollowed = this.#branches.some((branch) => branch.next.clusterId === clusterId);
      if (!isFollowed && (start || !isRemoved)) this.#addBranch(cluster, start ?? { clusterId, position, number: 0 });
    }
    this.#isSpreading = false;
  }

  /** Give these items in place of a cluster's events up to this position.
   * @param {T[]} items @param {bigint} clusterId @param {bigint} position @param {number} epoch */
  beginWith(items, clusterId, position, epoch) {
    [this.#first, this.#epoch] = [items, epoch];
    for (const branch of this.#branches) if (branch.next.clusterId === clusterId) branch.floor = position + 1n;
  }

  get bookmark() {
    const [first, ...others] = this.#branches.map((branch) => branch.bookmark);
    return { ...first, ...(others.length > 0 && { others }), ...(this.#epoch && { epoch: this.#epoch }) };
  }

  close() {
    this.#request.end();
  }

  /** Take an event of one of these branches. Returns nothing if the event is left out.
   * @param {Branch[]} ready */
  #take(ready) {
    if (this.#epoch === undefined) return ready[this.#turn++ % ready.length].take();
    // SH12: after a move, the entity's old shard may be slower than its new shard.
    const epochs = ready.map(({ events }) => readEpoch(events[0].data)), epoch = Math.min(...epochs);
    const event = ready[epochs.indexOf(epoch)].take();
    if (!event || epoch < this.#epoch) return undefined;
    this.#epoch = epoch;
    return event;
  }

  async* [Symbol.asyncIterator]() {
    try {
      yield* this.#first.splice(0);
      while (!this.#request.isOver) {
        const ready = this.#branches.filter(({ events }) => events.length > 0);
        if (ready.length === 0 && this.#failure) throw this.#failure;
        const event = ready.length > 0 ? this.#take(ready) : await this.#news();
        if (event) yield this.#convert(event);
      }
    } finally {
      this.close();
    }
  }
}

/** The events of one cluster. */
class Branch {
  /** The events that the application has not taken.
   * @type {api.Event[]} */
  events = [];
  floor = 0n; // the events before this position are left out
  hasBegun = false;
  /** Why the last node has not served the watch.
   * @type {string | undefined} */
  trouble;
  /** @type {grpc.ClientReadableStream<any> | null} */
  #call = null;
  /** @type {AsyncIterator<any> | undefined} */
  #responses;
  #goOn = () => {};
  #shards;
  #cluster;
  #pool;
  #values;
  #endpoint;

  /** @param {Shards} shards @param {Cluster} cluster @param {object} values @param {api.Bookmark} start */
  constructor(shards, cluster, values, start) {
    this.#shards = shards;
    this.#cluster = cluster;
    this.#values = values;
    this.#endpoint = cluster.endpoints[0];
    this.next = start; // the place after the last of `events`
    this.request = cluster.begin({ timeoutMs: Infinity });
    this.request.whenOver(() => this.#call?.cancel());
    this.#pool = cluster.poolFor(this.request);
  }

  /** The place before the first of `events`. */
  get bookmark() {
    const { position, number } = this.events[0] ?? this.next;
    return { ...this.next, ...(position < this.floor ? { position: this.floor, number: 0 } : { position, number }) };
  }

  /** The next event, unless it is below the floor. */
  take() {
    const event = /** @type {api.Event} */ (this.events.shift());
    if (this.events.length < READ_AHEAD) this.#goOn();
    return event.position >= this.floor ? event : undefined;
  }

  /** Fill `events`, until the shard is removed and its nodes are stopped.
   * @param {(lastShard: number) => void} onResponse */
  async read(onResponse) {
    for (let response; (response = await this.#receive());) {
      this.events.push(...response.events);
      [this.next, this.hasBegun] = [response.next, true];
      onResponse(response.shards);
      if (this.events.length >= READ_AHEAD) await this.request.wait(new Promise((resolve) => { this.#goOn = () => resolve(null); }));
    }
    this.hasBegun = true;
  }

  /** Resolves to the next response of the present node, or to the error that has ended its call; to neither without a call.
   * @returns {Promise<{response?: any, error?: grpc.ServiceError}>} */
  async #attempt() {
    if (!this.#call) {
      const channel = await this.#cluster.connect(this.#endpoint, this.#pool, this.request);
      if (!channel || this.request.isOver) return {};
      this.#call = channel.makeServerStreamRequest(...rpc('Watch', { ...this.#values, start: this.next }));
      this.#responses = this.#call.on('error', () => {})[Symbol.asyncIterator](); // the iterator reports the error
    }
    let steps = 0;
    const timer = setInterval(() => ++steps === SILENCE_STEPS && this.#call?.cancel(), SILENCE_MS / SILENCE_STEPS);
    const result = Promise.resolve(this.#responses?.next()).then((next) => ({ response: next?.value }), (error) => ({ error }));
    return this.request.wait(result).finally(() => clearInterval(timer));
  }

  /** Resolves to the next response of any node; to nothing if the shard is gone. */
  async #receive() {
    const request = this.request, { endpoints } = this.#cluster;
    /** @type {{endpoint: string, oldest: bigint, at: number}[]} */
    const refusals = [];
    request.failed.clear();
    for (;;) {
      const { response, error } = await this.#attempt();
      if (response?.next) return response;
      if (error) request.why = `${this.#endpoint}: ${error.details}`;
      this.trouble = request.why;
      const shard = endpoints.every((listed) => request.unreachable.has(listed)) ? this.#shards.find(this.next.clusterId) : undefined;
      if (shard?.isRemoved) return undefined;
      if (shard) this.#shards.wantMap();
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
