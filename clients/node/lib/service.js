// SPDX-License-Identifier: Apache-2.0
// Reads the answers of a state machine's own gRPC service. A method of such a service is named by its whole path, such
// as /bank.v1.Bank/Deposit. Its handler may return any status, so only the trailers say whether an error is the node's.
'use strict';

const { Status } = require('./connection');
const { Invalid, Refused } = require('./errors');

/** @import { Failure } from './connection' */

const TRANSIENT = [Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.ABORTED];

/** @param {string} method */
function pathOf(method) {
  if (!/^\/?(?!lockstep\.v1\.)[\w.]+\/\w+$/.test(method))
    throw new Invalid(`${JSON.stringify(method)} is not a method of your own service, such as bank.v1.Bank/Deposit`);
  return isPath(method) ? method : `/${method}`;
}

/** @param {string} method */
function isPath(method) {
  return method.startsWith('/');
}

/**
 * Return the fields of a ProposeResponse, or undefined if the node has failed the call. Throws Refused for the
 * handler's error.
 * @param {Buffer} reply
 * @param {Failure} end
 * @returns {import('./pb').Message | undefined}
 */
function responseOf(reply, { status, why, trailers }) {
  if (trailers['lockstep-outcome'] === 'refused')
    throw new Refused(Number(trailers['lockstep-code'] ?? status), Buffer.from(why), status);
  if (status !== Status.OK) return undefined;

  const position = BigInt(trailers['lockstep-position'] ?? 0);
  const clusterId = BigInt(`0x${trailers['lockstep-cluster-id'] ?? 0}`);
  return { code: 0, reply, index: 0n, position, clusterId };
}

/**
 * The cause `machine` without an outcome means that a query has failed.
 * @param {Failure} failure
 */
function hadNoEffect({ trailers }) {
  return trailers['lockstep-outcome'] === 'not-appended' || trailers['lockstep-cause'] === 'machine';
}

module.exports = { TRANSIENT, hadNoEffect, isPath, pathOf, responseOf };
