// SPDX-License-Identifier: Apache-2.0
// The package's exports. They are spelt out, so that Node.js also finds them for `import`.
'use strict';

const { Client } = require('./client');
const {
  BulkError,
  Code,
  Denied,
  Gap,
  HandshakeFailed,
  Invalid,
  LockstepError,
  NotApplied,
  OutcomeUnknown,
  Refused,
  ReplyGone,
  Skipped,
  Unavailable,
} = require('./errors');
const { Machine } = require('./machine');
const { Worker } = require('./worker');

module.exports = {
  BulkError,
  Client,
  Code,
  Denied,
  Gap,
  HandshakeFailed,
  Invalid,
  LockstepError,
  Machine,
  NotApplied,
  OutcomeUnknown,
  Refused,
  ReplyGone,
  Skipped,
  Unavailable,
  Worker,
};
