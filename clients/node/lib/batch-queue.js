// SPDX-License-Identifier: Apache-2.0
// Collects the requests of one iteration of the event loop into batches.
//
// Its users differ in the RPC that carries a batch. session.js sends a session's commands in ProposeStream, which keeps
// their order and costs less for each. call-batch.js sends other unary calls in Batch.
'use strict';

const BATCH_REQUESTS_MAX = 256; // the most calls that a node accepts in a Batch
const BATCH_BYTES_MAX = 256 << 10; // well below the request limits of common proxies

/**
 * How many of the first payloads fit into a batch. A single payload always fits.
 * @param {Uint8Array[]} payloads
 */
function batchLength(payloads) {
  let bytes = 0;
  let count = 0;
  for (const payload of payloads) {
    bytes += payload.length;
    if (count === BATCH_REQUESTS_MAX || (count > 0 && bytes > BATCH_BYTES_MAX)) break;
    count++;
  }
  return count;
}

/** @template {{payload: Uint8Array, request: {isOver: boolean}}} Queued */
class BatchQueue {
  #queue = /** @type {Queued[]} */ ([]);
  #send;

  /** @param {(batch: Queued[]) => unknown} send  sends a batch, and answers its requests */
  constructor(send) {
    this.#send = send;
  }

  /** @param {Queued} queued */
  add(queued) {
    if (this.#queue.length === 0) setImmediate(() => this.#flush());
    this.#queue.push(queued);
  }

  #flush() {
    // A request that has ended may have been reported as not applied, so it must never be sent.
    const queue = this.#queue.filter(({ request }) => !request.isOver);
    this.#queue = [];

    while (queue.length > 0) {
      const payloads = queue.slice(0, BATCH_REQUESTS_MAX).map(({ payload }) => payload);
      this.#send(queue.splice(0, batchLength(payloads)));
    }
  }
}

exports.BATCH_BYTES_MAX = BATCH_BYTES_MAX;
exports.BATCH_REQUESTS_MAX = BATCH_REQUESTS_MAX;
exports.BatchQueue = BatchQueue;
exports.batchLength = batchLength;
