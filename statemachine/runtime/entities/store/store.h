/* SPDX-License-Identifier: Apache-2.0 */
/* store.h - the rows of entities and of the state machine's own data, with their types, indexes and size. This layer
 * runs no handler. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_ENTITIES_STORE_STORE_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_ENTITIES_STORE_STORE_H

#include "statemachine/runtime/entities/store/state.h"

/* --- types.c --- */

bool types_prepare(struct entities *e, const struct lockstep_entities *definition); /* false = out of memory */
uint8_t types_find(const struct entities *e, struct word name);                     /* may return TYPE_UNKNOWN */
int32_t types_refuse_unknown(struct entities *e, struct word name);

/* The number of a phase; phase_count = there is none. */
uint32_t type_phase(const struct type *type, const char *name);

/* The rule for a message of this kind and layout in this phase; NULL = there is none. */
const struct lockstep_rule *type_rule(const struct type *type, uint32_t phase, uint32_t kind,
                                      const struct lockstep_layout *layout);

/* Write the facts that a later version needs about each type, as a struct stored_type and its nested layouts. */
int types_write(const struct entities *e, struct lockstep_writer *writer);

/* A hash of those bytes. Two versions with equal hashes store an entity in the same bytes. */
uint64_t types_hash(const struct entities *e);

struct stored_type {
    char type[LOCKSTEP_WORD_BYTES];
    char phases[LOCKSTEP_PHASES_MAX][LOCKSTEP_WORD_BYTES];
    uint64_t timed_phases; /* a bit for each phase whose timer starts automatically */
    uint64_t nested_count;
    struct lockstep_layout record; /* from layout_detach() */
};

/* --- entity.c --- */

struct slot entity_find(const struct entities *e, const struct address *address);

/* Copy the record of a row. row: NULL = an empty record. */
void entity_load(const struct entities *e, uint8_t type, const struct row *row, struct record_capacity *ret);

/* Store a record under this head; or remove the entity, whose last record this is. Y19: watchers are told of a
 * change. */
void entity_store(struct entities *e, const struct address *address, const struct slot *slot, struct row head,
                  const void *record);
void entity_remove(struct entities *e, const struct address *address, const struct slot *slot, uint8_t phase,
                   const void *record);

/* The message for an entity with this whole record, without its address. Valid until the next call, or the next
 * change of an entity. */
struct pb_entity entity_describe(struct entities *e, const struct row *head, const void *record);

/* When the timer fires if the entity enters this phase now (Y11). */
uint64_t entity_timer_ns(const struct entities *e, uint8_t type, uint32_t phase);

/* When a repeating timer fires next: a whole number of periods later, so that late ticks do not add up. */
uint64_t entity_repeat_ns(const struct entities *e, const struct row *row);

/* Fails if the slot is empty, and its type has reached its limit. */
int32_t entity_check_space(struct entities *e, const struct slot *slot);

/* --- indexes.c --- */

/* Read the behaviour's `indexes`, without trees. false = the list has a mistake. */
bool indexes_read(const struct lockstep_behaviour *behaviour, struct index ret[INDEXES_MAX], uint32_t *ret_count,
                  char *why);

/* Give each type its indexes, which are empty; and fill them from the rows after a restore. false = out of memory. */
bool indexes_open(struct entities *e);
bool indexes_build(struct entities *e);
void indexes_close(struct entities *e);

/* Call this before the row at this slot is replaced by `head` and `record`. head: NULL = before the row is removed. */
void indexes_update(struct entities *e, const struct slot *slot, const struct row *head, const void *record);

/* --- usage.c --- */

struct pb_usage usage_read(const struct entities *e);
uint64_t usage_bytes(const struct entities *e);
bool usage_is_above_quota(const struct entities *e);
bool usage_is_above_twice(const struct entities *e);

/* Whether the kept replies take more than their part of the quota (Y33). */
bool usage_keeps_too_much(const struct entities *e);

/* Whether the waiting messages of a single cause have filled the state by themselves (Y41). */
bool usage_is_too_much_for_one(const struct entities *e, uint64_t bytes, uint64_t fan_out);

/* Whether more waiting messages may become dead letters, which are larger (Y41). */
bool usage_can_take_dead_letters(const struct entities *e);

/* Whether the state stays within its quota with this many bytes more. */
bool usage_can_take(const struct entities *e, uint64_t bytes);

/* Whether messages from other shards may no longer add to the state (SH6). */
bool usage_holds_deliveries(const struct entities *e);
int32_t usage_refuse(struct entities *e);
int32_t usage_describe(struct entities *e);
int32_t usage_set_limits(struct entities *e, const struct pb_limits *wanted);

/* --- system_rows.c: rows for the machine's own use --- */

/* A number above 0 that no system row of this type has had. */
uint64_t system_row_new_number(struct entities *e, uint8_t type);

/* The same for a row of a bucket, which is then the remainder of the number by BUCKETS. */
uint64_t system_row_new_number_in(struct entities *e, uint8_t type, uint32_t bucket);
row_bucket_function system_row_bucket;
/* Whether a system row or a kept reply with this head, which is untrusted, may be stored. */
bool system_row_is_sound(const struct row *head);
struct slot system_row_find(const struct entities *e, uint8_t type, struct word key); /* as rows_find() */

/* Members of struct background_hooks. */
bool system_rows_on_find(const struct background *b, uint8_t type, struct word key, struct system_row *ret);
void system_rows_on_write(struct background *b, uint8_t type, struct word key, struct word head, struct word text,
                          uint64_t due_ns);
void system_rows_on_remove(struct background *b, uint8_t type, struct word key);

#endif
