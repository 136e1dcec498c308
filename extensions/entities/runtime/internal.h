/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - the top layer of the runtime: queries, snapshots, migrations and statistics. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_INTERNAL_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_INTERNAL_H

#include "extensions/entities/runtime/shards/shards.h"

/* The message for a row. The result points into *address, and is valid as that of entity_describe(). */
struct pb_entity queries_describe(struct entities *e, const struct row *row, struct address *address);
int32_t queries_read(struct entities *e, const struct pb_ask_request *request);
int32_t queries_show(struct entities *e, const struct pb_show_request *request);
int32_t queries_types(struct entities *e, struct slice name);
int32_t listing_reply(struct entities *e, const struct pb_list_request *request);
int32_t schema_describe(struct entities *e, struct slice name);

int entities_invariant(void *machine, char *why, size_t why_capacity);
void entities_report(void *machine, struct application *ret);
int entities_snapshot_begin(void *machine, void **ret_snapshot);
int entities_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer);
void entities_snapshot_end(void *machine, void *snapshot);
int entities_restore(void *machine, struct lockstep_reader *reader);

/* --- migration.c --- */

/* A type as a snapshot has it. */
struct restored_type {
    struct stored_type stored;
    struct lockstep_layout nested[LOCKSTEP_NESTED_MAX];
    uint32_t phase_count;
    struct type_state state;
    struct old_layouts layouts; /* planned up to stored.record */
};

/* Give this version's types their states, and take the old layouts that they need. Returns false, with the reason in
 * e->why, if data would be lost. If a type has more entities than a command may visit, its new indexes are left to
 * the backfill. `reader` takes the warnings for the operator. */
bool migration_run(struct entities *e, struct restored_type *types, uint32_t count, struct lockstep_reader *reader);

/* --- backfill.c --- */

bool backfill_is_due(const struct entities *e);
void backfill_step(struct entities *e); /* only if it is due */
void backfill_report(const struct entities *e, struct application *ret);
int backfill_check_rows(void *machine, struct runtime_check *check);

#endif
