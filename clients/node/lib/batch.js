// SPDX-License-Identifier: Apache-2.0
// Sends several commands of a session to the leader in one call, because a call costs far more than a command.
//
// A batch is a single attempt (C13). A command that it leaves unanswered is retried alone with the same seq, so batches
// need no rules of their own for failover, back-pressure, permissions or size limits.
'use strict';

const { ATTEMPT_MS, attempt, hadNoEffect } = require('./cluster');
const { Status } = require('./connection');
const { Invalid, Skipped } = require('./errors');
const pb = require('./pb');

const METADATA = {
  // A full node would otherwise hold the commands back, and their outcomes would be unknown at the deadline.
  'lockstep-wait': 'no',
  // The node would otherwise omit the replies beyond 4 MiB, and might evict them before a retry fetches them.
  'lockstep-split': 'yes',
};

/**
 * What a batch did with a command: its ProposeResponse, its final error, or whether an unanswered command may be in
 * the log.
 * @typedef {pb.Message | Error | 'not applied' | 'unknown'} Fate
 */

/**
 * @param {pb.Message} result  a ProposeResult
 * @param {string} endpoint
 * @returns {Fate}
 */
function fateOf({ outcome, response, error, status, quarantined }, endpoint) {
  // An applied command has a status if its reply did not fit into the response. The retry fetches that reply.
  if (outcome === pb.Outcome.APPLIED && status === 0) return response;
  if (outcome === pb.Outcome.SKIPPED) return new Skipped(`${endpoint}: ${error}`);
  if (quarantined) return new Invalid(`${endpoint}: ${error}`);

  return outcome === pb.Outcome.NOT_APPENDED || status === Status.NOT_FOUND ? 'not applied' : 'unknown';
}

/**
 * Make the first attempt for these commands, and resolve to the fate of each. Never rejects.
 * @param {import('./cluster').Cluster} cluster
 * @param {import('./connection').Connection} connection  the leader's
 * @param {pb.Message[]} commands  the fields of each ProposeRequest
 * @param {import('./api').CallOptions} options
 * @returns {Promise<Fate[]>}
 */
async function sendBatch(cluster, connection, commands, options) {
  const method = 'Lockstep/ProposeStream';
  const fates = /** @type {Fate[]} */ ([]);
  const collect = (/** @type {Buffer} */ response) => {
    for (const result of pb.decodeResponse(method, response).results) fates.push(fateOf(result, connection.endpoint));
    return fates.length < commands.length;
  };

  try {
    const bytes = pb.encode('ProposeStreamRequest', { commands });
    const answer = await cluster.within(options, (request) =>
      attempt(connection, method, bytes, request, METADATA, ATTEMPT_MS, collect),
    );
    if (Buffer.isBuffer(answer)) {
      cluster.members.noteAnswer(connection);
      return fates.slice(0, commands.length);
    }

    // Even if a quota or a proxy only rejects streams, forget the leader, so that batches back off with the search.
    cluster.leader.forget(connection);
    if (answer.status === Status.DEADLINE_EXCEEDED) cluster.leave(connection.endpoint);
    if (fates.length === 0 && hadNoEffect(answer)) return commands.map(() => 'not applied');
  } catch {
    // The batch was interrupted, or its response is malformed. Each command reports its own error.
    cluster.leader.suspect(connection);
  }

  return commands.map((_, at) => fates[at] ?? 'unknown');
}

exports.sendBatch = sendBatch;
