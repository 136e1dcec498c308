// SPDX-License-Identifier: Apache-2.0
// Generates idempotency keys. The date in a key lets the cluster reject a copy that is too old to be recognized.
'use strict';

const { randomUUID } = require('node:crypto');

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

module.exports = { generateKey, learnTime };
