// SPDX-License-Identifier: Apache-2.0
// The errors of a request. api.d.ts says what each of them means.
'use strict';

class LockstepError extends Error {
  name = this.constructor.name;
}

class Refused extends LockstepError {
  constructor(/** @type {number} */ code, /** @type {Buffer} */ reply, status = 0) {
    super(`${reply} (code ${code})`);
    this.status = status;
    this.code = code;
    this.reason = String(reply);
    this.reply = reply;
    /** @type {import('./api').Issue[] | undefined} */
    this.issues = undefined;
  }
}

class NotApplied extends LockstepError {}
class Unavailable extends NotApplied {}
class Invalid extends NotApplied {}
class Skipped extends NotApplied {}
class Denied extends NotApplied {}
class HandshakeFailed extends NotApplied {}
class ReplyGone extends LockstepError {}

class OutcomeUnknown extends LockstepError {
  idempotencyKey = ''; // unlike undefined, an empty key is rejected if the caller passes it back
  #isPermanent;

  /**
   * @param {string} [message]
   * @param {ErrorOptions & { isPermanent?: boolean }} options
   */
  constructor(message, options = {}) {
    super(message, options);
    this.#isPermanent = options.isPermanent ?? false;
  }

  get retryable() {
    return this.idempotencyKey !== '' && !this.#isPermanent;
  }
}

class BulkError extends LockstepError {
  constructor(/** @type {(import('./api').Applied | LockstepError)[]} */ outcomes) {
    const at = outcomes.findIndex((outcome) => outcome instanceof Error);
    super(`the command at index ${at} has failed: ${outcomes[at]}`, { cause: outcomes[at] });
    this.outcomes = outcomes;
  }
}

class Gap extends LockstepError {
  constructor(/** @type {bigint} */ oldest, why = '') {
    const advice = "Catch up with 'lockstep watch --backup DIR', or see docs/change-feed.md";
    super(oldest ? `the events are no longer kept; the oldest position is ${oldest}. ${advice}` : why);
    this.oldest = oldest;
  }
}

/** @type {typeof import('./api').Code} */
const Code = Object.freeze({
  NO_RULE: 1000,
  MALFORMED: 1001,
  FAULTED: 1002,
  STOPPED: 1003,
  ABSENT: 1004,
  TOO_MANY: 1005,
  OVER_QUOTA: 1007,
  ENDED: 1011,
  KEY_REUSED: 1012,
  INTERNAL: 1013,
  NO_SUCH_NAME: 1014,
  NO_METHOD: 1017,
});

exports.BulkError = BulkError;
exports.Code = Code;
exports.Denied = Denied;
exports.Gap = Gap;
exports.HandshakeFailed = HandshakeFailed;
exports.LockstepError = LockstepError;
exports.NotApplied = NotApplied;
exports.OutcomeUnknown = OutcomeUnknown;
exports.Refused = Refused;
exports.Invalid = Invalid;
exports.ReplyGone = ReplyGone;
exports.Skipped = Skipped;
exports.Unavailable = Unavailable;
