/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - the top layer of the runtime: queries, snapshots and figures. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_INTERNAL_H

#include "statemachine/entities/shards/shards.h"

/* Add an entity's line to the reply, without a newline. */
void queries_format_entity(struct entities *e, const struct row *row);
verb_function queries_entity, queries_show, queries_types, listing_reply, schema_describe;

void entities_report(void *machine, struct application *ret);
int entities_snapshot_begin(void *machine, void **ret_snapshot);
int entities_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer);
void entities_snapshot_end(void *machine, void *snapshot);
int entities_restore(void *machine, struct lockstep_reader *reader);

#endif
