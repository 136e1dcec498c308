/* SPDX-License-Identifier: Apache-2.0 */
/* names.c - a table of names with a unique index, for test_table_repairs.py.
 * A build cannot read the names that contain one of the characters in -DINVALID, although it stores them.
 *
 *   the command ID NAME  writes a row, whose id has one letter
 *   the query NAME       returns the id of that row */
#include "lockstep/table.h"

#ifndef INVALID
#define INVALID ""
#endif
#ifndef BUDGET
#define BUDGET 0
#endif
#ifndef VERSION_TEXT
#define VERSION_TEXT "1"
#endif

static void *name_decode(const struct lockstep_table_spec *table, struct lockstep_bytes row)
{
    (void)table;
    const char *name = row.at;
    return strpbrk(name, INVALID) == NULL ? (void *)(uintptr_t)name : NULL;
}

static bool name_keys(struct lockstep_index_keys *keys, const void *name)
{
    struct lockstep_key key = {0};
    lockstep_key_text(&key, lockstep_text(name));
    lockstep_index_add(keys, lockstep_key_bytes(&key));
    return true;
}

static const struct lockstep_index_spec by_name = {.name = "name", .keys = name_keys, .is_unique = true};
static const struct lockstep_table_spec users = {.name = "user", .decode = name_decode, .indexes = {&by_name}};

/* With tiny steps, even a few rows are verified in ticks, and not within the restore. */
static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&users}, .step_cost = 1};

/* A row ends with a zero byte. */
static int names_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command);
    if (command.count < 3) return 1;

    const struct lockstep_bytes row = {text + 2, command.count - 1};
    return lockstep_table_put(state, &users, (struct lockstep_bytes){text, 1}, row, row.at) ? 0 : 1;
}

static int names_query(struct lockstep_state *state, struct lockstep_bytes name)
{
    struct lockstep_key key = {0};
    lockstep_key_text(&key, name);

    struct lockstep_scan scan = {.table = &users, .index = &by_name, .prefix = lockstep_key_bytes(&key)};
    return lockstep_reply(state, lockstep_scan_next(state, &scan) ? scan.id : lockstep_text("nobody"));
}

/* Like that of the templates, this rejects the state of a later version. */
static int names_convert(struct lockstep_state *state, const char *from_version)
{
    return strcmp(from_version, VERSION_TEXT) < 0 ? 0 : lockstep_reject(state, 1, "unknown version");
}

LOCKSTEP_MANAGED("names", VERSION_TEXT, .convert = names_convert, .apply = names_apply, .query = names_query,
                 .schema = &schema, .budget = BUDGET);
