/* SPDX-License-Identifier: Apache-2.0 */
/* store.h - the rows of entities and of the state machine's own data, with their types, indexes and size. This layer
 * runs no handler. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_STORE_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_STORE_H

#include "extensions/entities/runtime/store/state.h"

/* --- types.c --- */

void types_prepare(struct entities *e, const struct lockstep_entities *definition);
uint8_t types_find(const struct entities *e, struct slice name); /* may return TYPE_UNKNOWN */
int32_t types_refuse_unknown(struct entities *e, struct slice name);

/* Give a type the state of a new type with this id. */
void type_begin(struct entities *e, uint8_t number, uint8_t id);

/* Fill in all that follows from a type's behaviour and ids. */
void type_link(struct entities *e, uint8_t number);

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

/* --- layouts.c --- */

/* Plan the conversion from each old layout to the next, and from the last to `current`. */
bool layouts_plan(struct old_layouts *layouts, const struct lockstep_layout *current, char *why);
void layouts_clear(struct old_layouts *layouts);

/* Convert the record and the timer of slot->row; and tell whether a client can see a difference. */
void layouts_convert(const struct type *type, const struct slot *slot);
bool layouts_have_changed(const struct type *type, const struct slot *slot);

/* --- entity.c --- */

/* Make the address of an entity from the number and the name of its type, and its key. */
static inline void address_join(uint8_t number, struct slice type, struct slice key, struct address *ret)
{
    lk_assert(type.size + 1 + key.size < sizeof ret->text);

    char *to = ret->text;
    for (size_t i = 0; i < type.size; i++) *to++ = type.data[i];
    *to++ = '/';
    for (size_t i = 0; i < key.size; i++) *to++ = key.data[i];
    *to = 0;

    ret->type = number;
    ret->key_at = (uint8_t)(type.size + 1);
    ret->bytes = (uint8_t)(to - ret->text);
}

/* As rows_find() and rows_next(). The row has this version's layout, and its numbers for the type and the phase. */
struct slot entity_find_key(const struct entities *e, uint8_t type, struct slice key);
bool entity_next(const struct entities *e, uint8_t type, struct row_cursor *cursor, uint32_t end, struct slot *ret);

static inline struct slot entity_find(const struct entities *e, const struct address *address)
{
    return entity_find_key(e, address->type, address_key(address));
}

/* Leaves earlier slots valid, so it can be called during a turn. */
bool entity_exists(const struct entities *e, const struct address *address);

static inline uint64_t entity_count(const struct entities *e, uint8_t type)
{
    return rows_count(e->rows, e->types[type].state.id);
}

/* Count an entity that is added (sign 1) or removed (sign -1). */
static inline void entity_account(struct entity_counts *counts, uint8_t phase_id, uint8_t condition, int sign)
{
    counts->in_phase[phase_id] += (uint64_t)sign;
    if (condition != CONDITION_RUNNING) counts->stopped += (uint64_t)sign;
}

static inline void entity_cancel_timer(struct row *head)
{
    head->due_ns = NEVER;
    if (head->condition == CONDITION_OVERDUE) head->condition = CONDITION_STOPPED;
}

/* Copy the record of a row. row: NULL = an empty record. */
void entity_load(const struct entities *e, uint8_t type, const struct row *row, struct record_capacity *ret);

/* Store a record under this head; or remove the entity, whose last record this is. Watchers are told of a
 * change. */
void entity_store(struct entities *e, const struct address *address, const struct slot *slot, struct row head,
                  const void *record);
void entity_remove(struct entities *e, const struct address *address, const struct slot *slot, uint8_t phase,
                   const void *record);

/* Replace an entity's row and index entries, without an event. head: complete; NULL = remove the entity. */
void entity_write(struct entities *e, const struct slot *slot, const struct row *head, const void *record);

/* If the entity is stored in an old layout, tell watchers what it has become. entity_rewrite() also stores that. */
void entity_announce_conversion(struct entities *e, const struct slot *slot);
void entity_rewrite(struct entities *e, const struct slot *slot);

/* Begin and end a dry run, for all rows and indexes. */
void entities_begin_undo(struct entities *e);
void entities_undo(struct entities *e);

/* The message for an entity with this whole record, without its address. Valid until the next call, or the next
 * change of an entity. */
struct pb_entity entity_describe(struct entities *e, const struct row *head, const void *record);

/* When the timer fires if the entity enters this phase now. */
uint64_t entity_timer_ns(const struct entities *e, uint8_t type, uint32_t phase);

/* When a repeating timer fires next: a whole number of periods later, so that late ticks do not add up. */
uint64_t entity_repeat_ns(const struct entities *e, const struct row *row);

/* Fails if the slot is empty, and its type has reached its limit. */
int32_t entity_check_space(struct entities *e, const struct slot *slot);

/* --- indexes.c --- */

/* Read the behaviour's `indexes`. false = the list has a mistake. */
bool indexes_read(const struct lockstep_behaviour *behaviour, struct index ret[INDEXES_MAX], uint32_t *ret_count,
                  char *why);

struct stored_index index_describe(const struct index *index, uint32_t id, bool is_complete);

enum { INDEX_ID_BYTES = sizeof(uint32_t), INDEX_ENTRY_OVERHEAD_BYTES = 48 };

/* Write the bytes before an entry's value: the index's id, and the phase if the index has one. Returns their end. */
uint8_t *index_write_head(uint8_t *to, const struct type *type, const struct index *index, uint32_t phase);

static inline uint64_t indexes_used_bytes(const struct entities *e)
{
    return e->index_totals->bytes + e->index_totals->count * (INDEX_ENTRY_OVERHEAD_BYTES - INDEX_ID_BYTES);
}

/* Add an entity to the incomplete indexes of its type; and mark those as complete, after the last entity. */
void indexes_fill(struct entities *e, const struct slot *slot);
void indexes_complete(struct type *type);

/* The usage that indexes_fill() would add. */
uint32_t indexes_missing_bytes(const struct entities *e, const struct slot *slot);

/* Count the entries of an index that no type has any more; and delete up to `count` such entries. */
void indexes_drop(struct entities *e, uint32_t id);
void indexes_delete_dropped(struct entities *e, uint64_t count);

/* Call this before the row at this slot is replaced by `head` and `record`. head: NULL = before the row is removed. */
void indexes_update(struct entities *e, const struct slot *slot, const struct row *head, const void *record);

/* --- usage.c --- */

struct pb_usage usage_read(const struct entities *e);
uint64_t usage_bytes(const struct entities *e);
uint64_t usage_quota_bytes(const struct entities *e);
bool usage_is_above_quota(const struct entities *e);
bool usage_is_above_twice(const struct entities *e);

/* Whether the kept replies take more than their part of the quota. */
bool usage_is_crowded_by_replies(const struct entities *e);

/* Whether the waiting messages of a single cause have filled the state by themselves. */
bool usage_is_too_much_for_one(const struct entities *e, uint64_t bytes, uint64_t fan_out);

/* Whether more waiting messages may become dead letters, which are larger. */
bool usage_can_take_dead_letters(const struct entities *e);

/* Whether the state stays within its quota with this many bytes more. */
bool usage_can_take(const struct entities *e, uint64_t bytes);

/* Whether messages from other shards and conversions may no longer add to the state. */
bool usage_is_above_three_times(const struct entities *e);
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
struct slot system_row_find(const struct entities *e, uint8_t type, struct slice key); /* as rows_find() */

/* Members of struct background_hooks. */
bool system_rows_on_find(const struct background *b, uint8_t type, struct slice key, struct system_row *ret);
void system_rows_on_write(struct background *b, uint8_t type, struct slice key, struct slice head, struct slice text,
                          uint64_t due_ns);
void system_rows_on_remove(struct background *b, uint8_t type, struct slice key);

#endif
