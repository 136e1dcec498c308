/* SPDX-License-Identifier: Apache-2.0 */
/* selection.c - rejects a listing whose prefix or bound has another type than the stored keys.
 *
 * Every number sorts before every text, so such a listing would select all rows or none. An index function declares no
 * types, so only the stored keys can show them. Where those have both types, either is accepted.
 *
 * Thread: the state machine thread, in an open call. */
#include "base/copy.h"
#include "base/text.h"
#include "statemachine/runtime/managed/tables/internal.h"

/* The keys of an index, or the ids of a table. */
struct stored_keys {
    struct managed *managed;
    enum managed_keyspace keyspace;
    struct lockstep_bytes head; /* precedes each of them in the map */
    const char *noun, *name;
};

/* The first or the last key that begins with `start` and then `mark`, without the head. Empty = there is none. */
static struct lockstep_bytes selection_find(const struct stored_keys *keys, struct lockstep_bytes start,
                                            const char *mark, bool is_last)
{
    const size_t prefix_bytes = keys->head.count + start.count + strlen(mark);
    uint8_t *prefix = tables_scratch(keys->managed, prefix_bytes);
    if (prefix == nullptr) return lockstep_text("");

    uint8_t *end = copy_bytes(prefix, keys->head.at, keys->head.count);
    end = copy_bytes(end, start.at, start.count);
    (void)copy_bytes(end, mark, strlen(mark));

    struct lockstep_range range = {.prefix = {prefix, prefix_bytes}, .reverse = is_last};
    if (!managed_call_next(&keys->managed->call, keys->keyspace, &range)) return lockstep_text("");
    return bytes_after(range.key, keys->head.count);
}

/* Compare each part of a tuple with the stored keys that have the same earlier parts. */
static void selection_check_parts(const struct stored_keys *keys, struct lockstep_bytes tuple)
{
    struct managed_call *call = &keys->managed->call;
    const char *bytes = tuple.at;

    for (size_t at = 0, number = 1; at < tuple.count && call->failure == 0; number++) {
        const struct lockstep_bytes earlier = {bytes, at};
        const bool is_text = bytes[at] == 's';
        const bool has_texts = selection_find(keys, earlier, "s", false).count > 0;
        const bool has_numbers =
            selection_find(keys, earlier, "n", false).count > 0 || selection_find(keys, earlier, "m", false).count > 0;

        if (!has_texts && !has_numbers) return;
        if (is_text && !has_texts)
            managed_call_refuse(call, LOCKSTEP_MALFORMED,
                                "part %zu of the %s %s is a number, not a text; write an integer without quotes, "
                                "also for an enum",
                                number, keys->noun, keys->name);
        if (!is_text && !has_numbers)
            managed_call_refuse(call, LOCKSTEP_MALFORMED,
                                "part %zu of the %s %s is a text, not a number; put the digits in double quotes, "
                                "in a shell as '\"7\"'",
                                number, keys->noun, keys->name);

        at += is_text ? strlen(bytes + at) + 1 : LOCKSTEP_KEY_NUMBER_BYTES;
    }
}

void selection_check_index(struct managed *managed, const struct lockstep_scan *scan)
{
    const struct index index = index_of(scan->table, scan->index);
    const struct stored_keys keys = {managed, MANAGED_ROWS, index_entries(&index).prefix, "keys of the index",
                                     index_name(&index)};

    selection_check_parts(&keys, scan->prefix);
    selection_check_parts(&keys, scan->from);
    selection_check_parts(&keys, scan->to);
}

/* A word such as "nathaniel" also decodes as a number, but is an ordinary id. */
static bool selection_id_is_tuple(struct lockstep_bytes id)
{
    if (id.count == 0 || !key_is_tuple(id)) return false;

    const uint8_t *bytes = id.at;
    for (size_t i = 0; i < id.count; i++)
        if (bytes[i] < ' ') return true;
    return !text_is_utf8(bytes, id.count);
}

static void selection_refuse_text(struct managed *managed, const char *table)
{
    managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED,
                        "the ids of the table %s are tuples; write their first parts, such as \\(\"ada\") or \\(7)",
                        table);
}

/* The text "sam" is also the start of the encoded tuple ("amy"). */
bool tables_check_match(struct managed *managed, const struct lockstep_page *page, struct lockstep_bytes id)
{
    const bool is_accident = !key_is_tuple(page->prefix) && selection_id_is_tuple(id);
    if (is_accident) selection_refuse_text(managed, page->table);
    return !is_accident;
}

void selection_check_ids(struct managed *managed, const struct lockstep_table_spec *table, struct lockstep_bytes prefix)
{
    char head[TABLE_PREFIX_BYTES_MAX + 1];
    const struct stored_keys ids = {managed, MANAGED_PAIRS, table_rows(table, head).prefix, "ids of the table",
                                    table->name};

    /* The first and the last id stand for the table. If they differ in kind, any prefix may be meant. */
    const struct lockstep_bytes first = selection_find(&ids, lockstep_text(""), "", false);
    const struct lockstep_bytes last = selection_find(&ids, lockstep_text(""), "", true);
    const bool has_tuples = selection_id_is_tuple(first);
    if (first.count == 0 || has_tuples != selection_id_is_tuple(last)) return;

    if (selection_find(&ids, prefix, "", false).count > 0) return;

    if (has_tuples && !key_is_tuple(prefix))
        selection_refuse_text(managed, table->name);
    else if (has_tuples)
        selection_check_parts(&ids, prefix);
    else if (selection_id_is_tuple(prefix))
        managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED,
                            "the ids of the table %s are not tuples; write the start of an id as it is listed",
                            table->name);
}
