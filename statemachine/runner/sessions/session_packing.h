/* SPDX-License-Identifier: Apache-2.0 */
/* session_packing.h - a compact encoding of the bytes of sessions_thaw(), for snapshots. Every snapshot has all
 * idempotency keys and their replies, which can be larger than the memtable that it flushes.
 * Any thread; pure functions. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_SESSION_PACKING_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_SESSION_PACKING_H

#include <stddef.h>
#include <stdint.h>

#include "lockstep/machine.h"

/* Write the result of sessions_thaw(), and return the number of bytes written. A state in the layout of version 0.5 is
 * written unchanged, so that members of that version can read it. The writer must not fail. */
uint64_t sessions_pack(const uint8_t *state, uint64_t state_bytes, struct lockstep_writer *writer);

/* Replace the output of sessions_pack() by its input. A state that is not packed stays as it is.
 * bytes  from malloc(); the caller frees it, also after an error
 * Errors  ECORRUPT; EVERSION; ENOMEM. Only the encoding is checked, and sessions_read() checks the content. */
int sessions_unpack(uint8_t **bytes, size_t *count);

#endif
