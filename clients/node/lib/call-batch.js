// SPDX-License-Identifier: Apache-2.0
// Lets concurrent unary calls share one call of Lockstep/Batch, because HTTP/2 costs far more than a small request.
//
// A batch only carries attempts. The node serves each as if it had come alone, and the caller sees the same response or
// Failure, so batches need no rules of their own for retries.
'use strict';

const { BATCH_BYTES_MAX, BatchQueue } = require('./batch-queue');
const { Status, fullPath } = require('./connection');
const pb = require('./pb');

/** @import { Request } from './cluster' */
/** @import { Connection, Failure } from './connection' */

const RESPONSE_BYTES_MAX = 1 << 20; // beyond this, the calls are better off with a flow control window each
const SILENCE_MS = 2000;

// How long a connection carries no batch: after large responses, and after a batch has failed.
const LARGE_PAUSE_MS = 1000;
const FAILED_PAUSE_MS = 30000;

/** @type {Failure} */
const UNSENT = {
  status: Status.UNAVAILABLE,
  why: 'no batch has carried the call',
  trailers: { 'lockstep-outcome': 'not-appended' },
  isUnbatched: true,
};
/** @type {Failure} */
const MALFORMED = { status: Status.UNAVAILABLE, why: 'the response is malformed', trailers: {} };

/**
 * @param {pb.Message} result  a BatchResult
 * @returns {Failure}
 */
function endOf({ status, message, trailers: pairs }) {
  const trailers = /** @type {Record<string, string>} */ ({});
  for (const { name, value } of pairs) trailers[name] = value;

  // The node must buffer a batched response, whereas it can send a large one in parts to a call that is alone.
  const isTooLarge =
    status === Status.RESOURCE_EXHAUSTED && Object.keys(trailers).every((name) => name === 'lockstep-cluster-id');

  // A batch cannot carry a streaming method. A malformed request gets the same status, and is then rejected once more.
  const isUnsupported =
    status === Status.INVALID_ARGUMENT &&
    trailers['lockstep-outcome'] === 'not-appended' &&
    !trailers['lockstep-cause'];

  return { status, why: pb.bufferOf(message).toString(), trailers, isUnbatched: isTooLarge || isUnsupported };
}

/** A unary call in a batch. It is read like a Call. */
class BatchedCall {
  batch = /** @type {Batch | undefined} */ (undefined); // undefined while the call is queued
  #result = /** @type {pb.Message | undefined} */ (undefined);
  #first;
  #resolve = /** @type {(answer: Buffer | Failure) => void} */ (() => {});

  /**
   * @param {pb.Message} item  the fields of a BatchCall
   * @param {Request} request
   */
  constructor(item, request) {
    this.item = item;
    this.payload = /** @type {Uint8Array} */ (item.request);
    this.request = request;
    this.#first = /** @type {Promise<Buffer | Failure>} */ (
      new Promise((resolve) => {
        this.#resolve = resolve;
      })
    );
  }

  /** Resolve to the response, and the next time to a Failure. The batch notices a silent node. */
  read() {
    return this.#result ? Promise.resolve(endOf(this.#result)) : this.#first;
  }

  end() {
    this.batch?.release();
  }

  /** @param {pb.Message} result */
  answer(result) {
    this.#result = result;
    this.#resolve(result.status === Status.OK ? pb.bufferOf(result.response) : endOf(result));
  }

  /**
   * Has no effect on a call that is answered.
   * @param {Failure} failure
   */
  fail(failure) {
    this.#resolve(failure);
  }
}

/** One call of Lockstep/Batch. */
class Batch {
  #calls;
  #openCalls;
  #carrier = /** @type {ReturnType<Connection['begin']> | undefined} */ (undefined);

  /**
   * @param {Connection} connection
   * @param {BatchedCall[]} calls
   */
  constructor(connection, calls) {
    this.connection = connection;
    this.#calls = calls;
    this.#openCalls = calls.length;
    for (const call of calls) call.batch = this;
  }

  /** A call has ended. The node can cancel only the whole batch, so that happens with the last of its calls. */
  release() {
    this.#openCalls--;
    if (this.#openCalls === 0) this.#endCarrier(false);
  }

  /** @param {boolean} isAnswered */
  #endCarrier(isAnswered) {
    this.#carrier?.end(isAnswered);
    this.#carrier = undefined;
  }

  /** @param {Record<string, string>} metadata */
  async send(metadata) {
    const { connection } = this;
    if (this.#calls.length < 2 || connection.isRetired || !connection.hasSpace) {
      this.#failRemaining(UNSENT);
      return;
    }

    let failure;
    try {
      const request = pb.encode('BatchRequest', { calls: this.#calls.map(({ item }) => item) });
      this.#carrier = connection.begin('Lockstep/Batch', request, metadata);
      failure = await this.#readResults(this.#carrier);
    } catch {
      failure = MALFORMED;
    }

    this.#endCarrier(!failure);
    if (failure && this.#openCalls > 0) this.#fail(failure);
    else this.#failRemaining(MALFORMED); // this has an effect only if a number has come twice
  }

  /**
   * Resolves to the batch's Failure, if results are missing.
   * @param {ReturnType<Connection['begin']>} carrier
   */
  async #readResults(carrier) {
    let resultsLeft = this.#calls.length;
    let responseBytes = 0;
    while (resultsLeft > 0) {
      const response = await carrier.read(SILENCE_MS, true);
      if (!Buffer.isBuffer(response)) return response;

      responseBytes += response.length;
      if (responseBytes > RESPONSE_BYTES_MAX) this.connection.batchesFrom = performance.now() + LARGE_PAUSE_MS;

      const { results } = pb.decodeResponse('Lockstep/Batch', response);
      for (const result of results) this.#calls[result.number].answer(result);
      resultsLeft -= results.length;
    }
    return undefined;
  }

  /**
   * An older node, a proxy or a quota may reject only batches, so their status is not that of the calls.
   * @param {Failure} failure
   */
  #fail(failure) {
    const { status, why, trailers } = failure;
    this.connection.batchesFrom = performance.now() + FAILED_PAUSE_MS;

    if (trailers['lockstep-outcome'] === 'not-appended' || status === Status.UNIMPLEMENTED) this.#failRemaining(UNSENT);
    else if (status === Status.UNAVAILABLE || status === Status.DEADLINE_EXCEEDED) this.#failRemaining(failure);
    else this.#failRemaining({ status: Status.UNAVAILABLE, why, trailers: {}, isUnbatched: true });
  }

  /** @param {Failure} failure */
  #failRemaining(failure) {
    for (const call of this.#calls) call.fail(failure);
  }
}

/**
 * The calls that have the same connection and metadata.
 * @extends {BatchQueue<BatchedCall>}
 */
class CallQueue extends BatchQueue {
  wasShared = false; // the last batch had several calls

  /**
   * @param {Connection} connection
   * @param {Record<string, string>} metadata
   */
  constructor(connection, metadata) {
    super((calls) => {
      this.wasShared = calls.length > 1;
      return new Batch(connection, calls).send(metadata);
    });
    this.connection = connection;
  }
}

class CallBatcher {
  running = 0; // the attempts that may be batched, whether they are or not
  #queues = /** @type {WeakMap<object, CallQueue>} */ (new WeakMap()); // by the object that has the metadata

  /**
   * Add a call to a batch. The caller must end() it. Returns undefined if the call should be sent alone.
   * @param {Connection} connection
   * @param {string} method
   * @param {Uint8Array} bytes
   * @param {Request} request
   * @param {Record<string, string>} metadata
   * @param {number} timeoutMs
   * @param {string} [idempotencyKey]
   */
  begin(connection, method, bytes, request, metadata, timeoutMs, idempotencyKey) {
    if (bytes.length > BATCH_BYTES_MAX / 2 || performance.now() < connection.batchesFrom) return undefined;

    // A lone call does not wait for the end of the loop's iteration, unless its predecessor had company.
    let queue = this.#queues.get(metadata);
    if (this.running === 0 && !queue?.wasShared) return undefined;

    if (queue?.connection !== connection) {
      queue = new CallQueue(connection, metadata);
      this.#queues.set(metadata, queue);
    }

    const call = new BatchedCall({ method: fullPath(method), request: bytes, timeoutMs, idempotencyKey }, request);
    queue.add(call);
    return call;
  }
}

exports.CallBatcher = CallBatcher;
