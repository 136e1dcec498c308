/* SPDX-License-Identifier: Apache-2.0 */
/* notation.h - the requests and replies of entities as lines for people, in the scripts of the kit and for `lockstep
 * propose` and `lockstep query`. No state machine and no node reads this notation, and it may change. Pure
 * functions; any thread.
 *
 *     order/42 place {"cents":1999}       Ask, or Read as a query          placed
 *     order/42                            Show                             order/42 placed running 0 {"cents":1999}
 *     .take payments {"count":2}          a verb, words, other fields      1-1798241114893-534 1 order/42 charge {...}
 */
#ifndef LOCKSTEP_STATEMACHINE_RECORDS_NOTATION_H
#define LOCKSTEP_STATEMACHINE_RECORDS_NOTATION_H

#include "proto/api/methods.h"

enum notation_use { NOTATION_COMMAND, NOTATION_OPERATORS_COMMAND, NOTATION_QUERY };

/* Add the request for a line to `to`, and return its kind. KIND_PLAIN = the line is wrong, and `why`, of WHY_BYTES,
 * has the reason. */
enum pb_kind notation_read(struct slice line, enum notation_use use, struct buffer *to, char *why);

/* Add the lines for the reply to a request of this kind, without a final newline; for a rejection, its reason. */
void notation_write_reply(struct buffer *to, enum pb_kind kind, int32_t code, struct slice reply);

/* The same for the data of an event. */
void notation_write_event(struct buffer *to, struct slice name, struct slice data);

#endif
