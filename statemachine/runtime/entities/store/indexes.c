/* SPDX-License-Identifier: Apache-2.0 */
/* indexes.c - secondary indexes, which let clients list entities in the order of a key, a phase or a field.
 *
 * A type declares its indexes as a text such as "key, phase+total". Each index is a tree with one entry per entity
 * of that type, encoded by index_entry.c. indexes_update() replaces the entries whenever an entity changes.
 *
 * Indexes are neither hashed nor written to snapshots. A restore rebuilds them from the rows, so an upgrade may add
 * or drop any (Y37). They do count against the quota. Their size is computed from the entries and not from the
 * tree's actual memory, because the tree's shape differs between replicas.
 *
 * A dry run, which tests whether a command would grow the state, never lists anything. It therefore updates only the
 * size, and the trees need no undo. */
#include <endian.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/text.h"
#include "statemachine/runtime/entities/store/store.h"
#include "statemachine/runtime/entities/store/index_entry.h"
#include "statemachine/runtime/tree.h"

enum { ENTRY_OVERHEAD_BYTES = 48 }; /* an entry's share of the tree and of malloc, roughly */

/* --- declarations --- */

static bool index_refuse_field(const struct lockstep_layout *layout, char *why)
{
    why_say(why, "%s has no such field; write key, phase, FIELD or phase+FIELD; the fields are", layout->name);
    for (uint32_t i = 0; i < layout->field_count; i++)
        text_append(why, WHY_BYTES, "%s %s", i > 0 ? "," : "", layout->fields[i].name);
    return false;
}

/* Follow a path such as address.town. The offset in *ret counts from the beginning of this layout. */
static bool index_find_field(const struct lockstep_layout *layout, struct word path, struct lockstep_field *ret,
                             char *why)
{
    struct word name = word_split(&path, '.');
    const struct lockstep_field *field = layout->fields, *end = field + layout->field_count;
    while (field < end && !word_is(name, field->name)) field++;
    if (field == end) return index_refuse_field(layout, why);
    if (field->items_max != 0) return why_say(why, "%s is a list, and an index needs a single value", field->name);

    if (field->kind == LOCKSTEP_STRUCT) {
        if (path.bytes == 0)
            return why_say(why, "%s is a struct; name a field of it, as in %s.FIELD", field->name, field->name);
        if (!index_find_field(field->layout, path, ret, why)) return false;
        ret->offset += field->offset;
        return true;
    }

    if (name.text[name.bytes] == '.') return why_say(why, "%s is not a struct", field->name);
    if (field->bytes > INDEX_TEXT_BYTES_MAX)
        return why_say(why, "an indexed text may have %d bytes, and %s has %u", INDEX_TEXT_BYTES_MAX, field->name,
                       field->bytes);

    *ret = *field;
    return true;
}

/* Parse one index declaration: "key", "phase", FIELD or "phase+FIELD". Returns false, with the reason in `why`, if
 * it is invalid. */
static bool index_read(const struct lockstep_layout *layout, struct word item, struct index *ret, char *why)
{
    struct word first = word_before(item, '+'), by = item;
    *ret = (struct index){.has_phase = word_is(first, "phase")};

    /* "phase" alone is short for "phase+key". */
    if (ret->has_phase)
        by = first.bytes < item.bytes ? word_between(first.text + first.bytes + 1, item.text + item.bytes)
                                      : word_of("key");

    if (by.bytes >= sizeof ret->by) return why_say(why, "its name may have %zu bytes", sizeof ret->by - 1);
    memcpy(ret->by, by.text, by.bytes);
    return word_is(by, "key") || index_find_field(layout, word_of(ret->by), &ret->field, why);
}

bool indexes_read(const struct lockstep_behaviour *behaviour, struct index ret[INDEXES_MAX], uint32_t *ret_count,
                  char *why)
{
    uint32_t count = 0;
    for (const char *at = behaviour->indexes; at != NULL; count++) {
        at += strspn(at, ", ");
        if (*at == 0) break;

        struct word item = {at, strcspn(at, ", ")};
        at += item.bytes;

        if (count == INDEXES_MAX) return why_say(why, "it has more than %d indexes", INDEXES_MAX);
        if (!index_read(behaviour->record, item, &ret[count], why))
            return why_say(why, "index `%.*s`: %s", WORD_SHOWN(item), why);

        for (const struct index *other = ret; other < ret + count; other++)
            if (other->has_phase == ret[count].has_phase && strcmp(other->by, ret[count].by) == 0)
                return why_say(why, "index `%.*s`: an earlier index is the same", WORD_SHOWN(item));
    }

    *ret_count = count;
    return true;
}

bool indexes_open(struct entities *e)
{
    for (struct type *type = e->types; type < e->types + e->type_count; type++) {
        /* entities_check() has accepted the list when the plugin was loaded. */
        const bool is_read = indexes_read(type->behaviour, type->indexes, &type->index_count, e->why);
        lk_assert(is_read);

        for (uint32_t i = 0; i < type->index_count; i++) {
            type->indexes[i].tree = tree_open();
            if (type->indexes[i].tree == NULL) return false;
        }
    }
    return true;
}

void indexes_close(struct entities *e)
{
    for (struct type *type = e->types; type < e->types + e->type_count; type++)
        for (uint32_t i = 0; i < type->index_count; i++) tree_close(type->indexes[i].tree);
}

/* --- entries --- */

struct index_entry {
    size_t bytes; /* 0 = there is no entry */
    uint8_t at[INDEX_ENTRY_BYTES_MAX];
};

/* Write the indexed field. `bytes` is the stored size of the record, in which a final text lacks its terminator
 * (Y21). */
static uint8_t *index_write_value(uint8_t *to, const struct lockstep_field *field, const char *record, size_t bytes)
{
    lk_assert(field->offset + (field->kind != LOCKSTEP_TEXT ? field->bytes : 0) <= bytes);
    const char *text = record + field->offset;

    if (field->kind == LOCKSTEP_TEXT)
        return index_entry_write_text(to, (struct word){text, strnlen(text, bytes - field->offset)});
    if (field->kind == LOCKSTEP_DOUBLE) return index_entry_write_double(to, field_double(field, record, 0));

    uint64_t number = field_item(field, record, 0);
    return index_entry_write_number(to, number, field->kind == LOCKSTEP_SIGNED && number > INT64_MAX);
}

/* Write an entry up to its key. head: NULL = there is no entity. */
static void index_begin_entry(const struct index *index, const struct row *head, const void *record,
                              struct index_entry *ret)
{
    uint8_t *to = ret->at;
    if (head != NULL && index->has_phase) *to++ = head->phase;
    if (head != NULL && index->field.kind != 0) to = index_write_value(to, &index->field, record, head->record_bytes);
    ret->bytes = (size_t)(to - ret->at);
}

static void index_end_entry(struct index_entry *entry, struct word key)
{
    entry->bytes = (size_t)(index_entry_write_key(entry->at + entry->bytes, key) - entry->at);
}

/* Copy an entry into a new pair for the tree. If memory runs out, this marks the runtime as failed and returns NULL. */
static struct pair *index_allocate_entry(struct entities *e, const struct index_entry *entry)
{
    struct pair *pair = pair_allocate(entry->bytes, 0);
    if (pair != NULL) memcpy(pair->bytes, entry->at, entry->bytes);
    e->has_failed |= pair == NULL;
    return pair;
}

/* Insert a pair and take ownership of it. NULL stands for a failed allocation, and is ignored. */
static void index_insert(struct entities *e, const struct index *index, struct pair *pair)
{
    struct pair *old = NULL;
    if (pair != NULL && !tree_put(index->tree, pair, &old)) {
        e->has_failed = true;
        free(pair);
    }
    lk_assert(old == NULL);
}

static void index_add(struct entities *e, const struct index *index, const struct index_entry *entry)
{
    e->index_bytes += entry->bytes + ENTRY_OVERHEAD_BYTES;
    if (!e->is_dry_run) index_insert(e, index, index_allocate_entry(e, entry));
}

static void index_remove(struct entities *e, const struct index *index, const struct index_entry *entry)
{
    struct pair *old = NULL;
    lk_assert(e->index_bytes >= entry->bytes + ENTRY_OVERHEAD_BYTES);
    e->index_bytes -= entry->bytes + ENTRY_OVERHEAD_BYTES;
    if (e->is_dry_run) return;

    (void)tree_remove(index->tree, (struct lockstep_bytes){entry->at, entry->bytes}, &old);
    lk_assert(old != NULL);
    free(old);
}

void indexes_update(struct entities *e, const struct slot *slot, const struct row *head, const void *record)
{
    const struct type *type = &e->types[slot->type];
    const struct word key = {slot->key, slot->key_bytes};
    for (uint32_t i = 0; i < type->index_count && !entities_have_failed(e); i++) {
        const struct index *index = &type->indexes[i];
        struct index_entry before, after;
        index_begin_entry(index, slot->row, slot->row != NULL ? row_record(slot->row) : NULL, &before);
        index_begin_entry(index, head, record, &after);

        /* The key never changes, so an unchanged phase and value mean an unchanged entry. */
        if (slot->row != NULL && head != NULL && before.bytes == after.bytes &&
            memcmp(before.at, after.at, before.bytes) == 0)
            continue;

        index_end_entry(&before, key);
        index_end_entry(&after, key);
        if (slot->row != NULL) index_remove(e, index, &before);
        if (head != NULL) index_add(e, index, &after);
    }
}

/* --- building after a restore ---
 * Rows are in no useful order, and a random insert into a large tree misses the CPU cache at every level. The entries
 * are therefore sorted first, and then added at the end of the tree, which also leaves the nodes fuller. */

struct sorted_entry {
    uint64_t head; /* 8 bytes of the entry as a big-endian number, so that the sort need not read the entry */
    struct pair *pair;
};

struct index_build {
    struct entities *e;
    const struct index *index;
    struct sorted_entry *entries;
    size_t count;
};

/* Report progress. The snapshot has been read by now, and the node would otherwise mistake a long build for a hang
 * (X9). */
static void index_build_report_progress(const struct index_build *build)
{
    build->e->host->progress(build->e->host->context);
}

static int sorted_entry_compare(const void *left, const void *right, void *build)
{
    const struct sorted_entry *a = left, *b = right;
    index_build_report_progress(build);
    return (a->head > b->head) - (a->head < b->head);
}

/* Sort entries that are equal in their first `depth` bytes, 8 bytes at a time. Short entries are padded with zeros.
 * No entry ends with a zero byte, so padding never makes two entries equal, and the recursion terminates. */
static void index_build_sort(struct index_build *build, struct sorted_entry *entries, size_t count, size_t depth)
{
    for (struct sorted_entry *entry = entries; entry < entries + count; entry++) {
        uint64_t head = 0;
        size_t bytes = entry->pair->key_bytes;
        if (bytes > depth) memcpy(&head, entry->pair->bytes + depth, MIN(bytes - depth, sizeof head));
        entry->head = be64toh(head);
    }

    qsort_r(entries, count, sizeof *entries, sorted_entry_compare, build);

    /* Entries that tie in these 8 bytes are sorted by the next 8. */
    for (size_t first = 0, end; first < count; first = end) {
        end = first + 1;
        while (end < count && entries[end].head == entries[first].head) end++;
        if (end - first > 1) index_build_sort(build, entries + first, end - first, depth + sizeof entries->head);
    }
}

static void index_build_visit(void *context, const struct row *row)
{
    struct index_build *build = context;
    struct index_entry entry;
    index_begin_entry(build->index, row, row_record(row), &entry);
    index_end_entry(&entry, (struct word){row_key(row), row->key_bytes});
    build->e->index_bytes += entry.bytes + ENTRY_OVERHEAD_BYTES;

    struct pair *pair = index_allocate_entry(build->e, &entry);
    if (pair != NULL) build->entries[build->count++].pair = pair;
    index_build_report_progress(build);
}

/* Fill an empty index from the rows of its type. Returns false if memory runs out. */
static bool index_build(struct entities *e, uint8_t type, const struct index *index)
{
    enum { PREFETCHED = 16 };
    struct index_build build = {e, index, malloc(rows_count(e->rows, type) * sizeof *build.entries), 0};
    if (build.entries == NULL) return false;

    rows_each(e->rows, type, index_build_visit, &build);
    index_build_sort(&build, build.entries, build.count, 0);

    for (size_t i = 0; i < build.count; i++) {
        if (i + PREFETCHED < build.count) __builtin_prefetch(build.entries[i + PREFETCHED].pair);
        index_insert(e, index, build.entries[i].pair);
        index_build_report_progress(&build);
    }

    free(build.entries);
    return !e->has_failed;
}

bool indexes_build(struct entities *e)
{
    for (uint8_t type = 0; type < e->type_count; type++)
        for (uint32_t i = 0; i < e->types[type].index_count && rows_count(e->rows, type) > 0; i++)
            if (!index_build(e, type, &e->types[type].indexes[i])) return false;
    return true;
}
