// SPDX-License-Identifier: Apache-2.0
// Finds the shard for a request. Nothing is known of shards until a redirect or a watch says that there are some.
// A command with an unknown outcome is repeated where it was sent (C9), unless it has an idempotency key, which moves with its entity.
'use strict';

const { Cluster, Detour } = require('./cluster');
const { Invalid, Unavailable } = require('./errors');

/** @import { Request } from './request' */
/** @typedef {{cluster: Cluster, clusterId: bigint, version: number, isRemoved: boolean}} Shard  version 0: only redirects have named it */

const BUCKETS = 1024, MOVED = 1015, FENCED = 1016;
const ROUTED = 2n ** 64n - 4n; // C9: a cluster that is no shard refuses a request with this entity
const MAP_MS = 2000, MAP_PAUSE_MS = 100, MOVE_PAUSE_MS_MAX = 32, DETOUR_PAUSE_MS_MAX = 1000;
const REDIRECT = /^shard (\d+) at (\S+) has (?:bucket (\d+) in epoch (\d+))?([^\n]*)\n?/;
const ADDRESSED = /^\s*(?:\.show\s+|\.reply\s+)?[^./\s{][^/\s{]*\/([^\0- {]*)/;
const ABOUT_A_JOB = /^\s*\.(?:keep|done|fail|retry|discard)\s+[^\s{]*-(\d{1,4})(?![^\s{])/;

/** FNV-1a of the partition key, folded to 10 bits; undefined if the request names no entity and no job.
 * @param {Buffer} request */
function bucketOf(request) {
  const text = request.toString('latin1', 0, 1024), key = ADDRESSED.exec(text)?.[1];
  if (key === undefined) return ABOUT_A_JOB.test(text) ? Number(ABOUT_A_JOB.exec(text)?.[1]) : undefined;
  const [partition] = key.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16))).split('/');
  const hash = [...partition].reduce((value, byte) => Math.imul(value ^ byte.charCodeAt(0), 16777619), 2166136261);
  return ((hash >>> 10) ^ hash) & (BUCKETS - 1);
}

/** Whether a shard says that it does not serve the entity.
 * @param {{code: number, reply: Buffer}} response */
const isTurnedAway = ({ code, reply }) => (code === MOVED || code === FENCED) && reply.toString('latin1', 0, 6) === 'shard ';

/** The number 0 stands for `home`: the endpoints that the application has named. */
class Shards {
  /** @type {Map<number, Shard>} */
  #shards = new Map();
  /** @type {Map<number, {epoch: number, shard: number}>} */
  #owners = new Map();
  #usual = 0; // gets the requests that any shard takes
  #turn = 0;
  #mayReadAt = 0;
  #options;

  /** @param {string[]} endpoints @param {import('./api').ClientOptions} options */
  constructor(endpoints, options) {
    this.home = new Cluster(endpoints, options);
    this.#options = options;
  }

  /** The shards that a map has named, by number. */
  get mapped() {
    return new Map([...this.#shards].filter(([, shard]) => shard.version > 0));
  }

  /** The shards that are not removed. */
  get numbers() {
    return [...this.mapped].filter(([, shard]) => !shard.isRemoved).map(([number]) => number);
  }

  get clusters() {
    return [this.home, ...[...this.#shards.values()].map((shard) => shard.cluster)];
  }

  /** @param {bigint} clusterId */
  find(clusterId) {
    return [...this.mapped.values()].find((shard) => shard.clusterId === clusterId);
  }

  // --- the map ---

  /** Whether the application has shards. The machine is not asked, so it may be of any kind.
   * @param {Request} request */
  async exist(request) {
    return this.#shards.size > 0 || (await this.home.call('Locate', {}, request)).shards > 0;
  }

  /** Ask the next shard that answers.
   * @param {Request} request */
  async readMap(request) {
    let response;
    while (!response) {
      response = await request.wait(this.home.within({ timeoutMs: MAP_MS }, (own) =>
        this.#cluster(this.#nextShard()).call('Query', { query: '.shards', consistency: 2 }, own))
        .catch((error) => { if (!(error instanceof Unavailable)) throw error; }));
      if (!response) await request.sleep(MAP_PAUSE_MS);
    }
    for (const [kind, ...words] of String(response.reply).split('\n').map((line) => line.split(' '))) {
      if (kind === 'shard') {
        const version = Number(words[2]), shard = this.#noteShard(Number(words[0]), version, words[4]);
        shard.isRemoved ||= words[1] === 'removed';
        if (version > shard.version) Object.assign(shard, { version, clusterId: BigInt(`0x${words[3]}`) });
      } else if (kind === 'buckets') {
        const [first, last, shard, epoch] = words.map(Number);
        for (let bucket = first; bucket <= last; bucket++) {
          if (epoch > (this.#owners.get(bucket)?.epoch ?? -1)) this.#owners.set(bucket, { epoch, shard });
        }
      }
    }
  }

  /** Without the map, redirects lead the way. */
  wantMap() {
    if (performance.now() < this.#mayReadAt) return;
    this.#mayReadAt = Infinity;
    this.home.within({ timeoutMs: 2 * MAP_MS }, (request) => this.readMap(request)).catch(() => {})
      .finally(() => { this.#mayReadAt = performance.now() + MAP_PAUSE_MS; });
  }

  /** @param {number} number @param {number} version @param {string} endpoints */
  #noteShard(number, version, endpoints) {
    const shard = this.#shards.get(number) ?? { cluster: new Cluster(endpoints.split(','), this.#options, ROUTED), clusterId: 0n, version: 0, isRemoved: false };
    if (version >= shard.version) shard.cluster.setEndpoints(endpoints.split(','));
    this.#shards.set(number, shard);
    return shard;
  }

  /** @param {number} [avoided] */
  #nextShard(avoided) {
    const { numbers } = this, others = numbers.filter((number) => number !== avoided || numbers.length === 1);
    return others[this.#turn++ % others.length] ?? 0;
  }

  // --- requests ---

  /** @param {number} number */
  #cluster(number) {
    const cluster = number === 0 ? this.home : this.#shards.get(number)?.cluster;
    if (!cluster) throw new Invalid(`this client knows no shard ${number}`);
    return cluster;
  }

  /** Returns the shard that a redirect names, and the query that it gives in place of the refused one.
   * @param {Buffer} redirect @param {Request} request */
  #follow(redirect, request) {
    const [line, number, endpoints, bucket, epoch, remark] = REDIRECT.exec(redirect.toString('latin1')) ?? [];
    if (!line) throw request.failure();
    const shard = Number(number), owner = this.#owners.get(Number(bucket));
    this.#noteShard(shard, 0, endpoints);
    if (bucket && (owner?.epoch !== Number(epoch) || owner.shard !== shard)) {
      this.#owners.set(Number(bucket), { epoch: Number(epoch), shard });
      this.wantMap();
    }
    if (bucket && remark) request.why = 'the entity is moving between shards';
    return { shard, query: redirect.subarray(line.length) };
  }

  /** Call send() with one shard after the other, until a shard serves the request. A redirect may replace the text of a query.
   * @template {{code: number, reply: Buffer}} T @param {Buffer} text @param {number | undefined} only  ask only this shard
   * @param {Request} request @param {(cluster: Cluster, text: Buffer) => Promise<T>} send */
  async route(text, only, request, send) {
    const bucket = this.#shards.size > 0 ? bucketOf(text) : undefined;
    let isForAny = only === undefined && (bucket !== undefined || /^\.(list|types)/.test(text.toString('latin1', 0, 6)));
    let number = isForAny ? this.#owners.get(bucket ?? -1)?.shard ?? this.#usual : only ?? 0;
    for (let moveMs = 0, detourMs = 0; ; isForAny = true) {
      request.mayLeave = isForAny && this.#shards.size > 0;
      const response = await send(this.#cluster(number), text).catch((error) => {
        if (!(error instanceof Detour)) throw error;
      });
      if (response && !isTurnedAway(response)) return response;
      if (response) request.noteRefusal();
      if (response && (response.code === FENCED || only !== undefined)) {
        request.why = String(response.reply);
        if (!request.mayLeave) throw request.failure();
      }
      if (response?.code === MOVED) {
        const { shard, query } = this.#follow(response.reply, request);
        number = shard;
        if (query.length > 0) [text, moveMs] = [query, 0];
        if (moveMs > 0) await request.sleep(moveMs); // the first redirect is followed at once; more mean that the bucket is on its way
        moveMs = Math.min(2 * moveMs + 2, MOVE_PAUSE_MS_MAX);
      } else {
        this.wantMap();
        number = this.#usual = this.#nextShard(number);
        await request.sleep(detourMs); // the next shard may well redirect the request to the same shard again
        detourMs = Math.min(2 * detourMs + 10, DETOUR_PAUSE_MS_MAX);
      }
    }
  }
}

module.exports = { MAP_PAUSE_MS, Shards, bucketOf };
