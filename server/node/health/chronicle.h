/* SPDX-License-Identifier: Apache-2.0 */
/* chronicle.h - the recent past, for people: the last events, and a row of figures for each second. Both are kept in
 * memory only. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_CHRONICLE_H
#define LOCKSTEP_SERVER_NODE_CHRONICLE_H

#include "server/node/core.h"
#include "server/node/health/overview.h"

/* Note an event as a whole sentence. name: of the member that the event is about; "" = the whole cluster. */
void node_chronicle_add(struct node *node, enum problem_level level, const char *name, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
/* Note the members that a committed configuration adds, promotes, moves or removes. */
void node_chronicle_members(struct node *node, const struct configuration *before, const struct configuration *after);
/* Make a row of this overview, if a new second has begun. */
void node_chronicle_sample(struct node *node, const struct overview *overview);
/* Fill in the events and the rows. */
void node_chronicle_read(const struct node *node, struct overview *ret);

#endif
