// SPDX-License-Identifier: Apache-2.0
// Idempotency keys. The date in a key lets the cluster reject a copy that is too old to be recognized.
'use strict';

const { randomUUID } = require('node:crypto');
const { NotApplied, OutcomeUnknown, Skipped, Unavailable } = require('./errors');

const DATED = /^lockstep-\d{13}-/;

let clockOffsetMs = 0; // the cluster's time minus this host's

function generateKey() {
  return `lockstep-${String(Date.now() + clockOffsetMs).padStart(13, '0')}-${randomUUID().replaceAll('-', '')}`;
}

/**
 * A node sends its time if the date of a key is wrong.
 * @param {Record<string, string>} trailers
 */
function learnTime(trailers) {
  if (trailers['lockstep-time']) clockOffsetMs = Number(trailers['lockstep-time']) - Date.now();
}

/**
 * The error of a call with the caller's key. A rejection says nothing about earlier calls with that key.
 * @param {unknown} error
 * @param {string} key
 */
function errorForKey(error, key) {
  if (error instanceof OutcomeUnknown) error.idempotencyKey = key;

  // The cluster stores a skip with the key.
  if (!(error instanceof NotApplied) || error instanceof Skipped) return error;

  if (!DATED.test(key)) {
    error.message += ' (only this call was not applied; keep the idempotency key for a retry)';
    return error;
  }

  // A dated key comes from an earlier call whose outcome was unknown.
  const why = `${error.message} (an earlier call with this idempotency key may have been applied)`;
  const resumed = new OutcomeUnknown(why, { cause: error.cause, isPermanent: !(error instanceof Unavailable) });
  resumed.idempotencyKey = key;
  return resumed;
}

module.exports = { errorForKey, generateKey, learnTime };
