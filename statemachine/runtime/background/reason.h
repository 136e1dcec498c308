/* SPDX-License-Identifier: Apache-2.0 */
/* reason.h - the reason of a rejection, and the names that a reason may show unchanged. Pure functions; any thread. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_BACKGROUND_REASON_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_BACKGROUND_REASON_H

#include <stdbool.h>

enum { WHY_BYTES = 256 }; /* every `why` of a runtime has this size */

/* Format a human-readable reason as UTF-8, with a space for each control character. Returns false, to allow `return
 * reason_format(...)`.
 *
 * Reasons end up in replies and dead letters. Rewording one therefore changes the reply hash or the replicated
 * state. */
bool reason_format(char *why, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Whether the text may name a type, a phase, a message, a field or a queue. Reads at most LOCKSTEP_WORD_BYTES;
 * accepts NULL. */
bool name_is_valid(const char *text);
#define NAME_FORM "1 to 31 of a-z A-Z 0-9 _"

#endif
