/* SPDX-License-Identifier: Apache-2.0 */
/* rows.c - a table of any message, for test_upgrade_plans.py. The test overwrites the two placeholders in the built
 * file, so it needs no build for each .proto file.
 *
 *   put ID HEX     writes a row
 *   fill A B M     writes the rows from A to B - 1, which are equal if their numbers are equal modulo M
 *   timer          sets a timer that never fires
 *   crash          ends the process, if the type is bad.Row
 *   clear          deletes all rows, and that timer
 *
 * -DINDEX_NAME='"NAME"' adds an index of the rows' bytes, and -DUNIQUE=true makes it unique.
 * With -DCONVERTED='"ID"', this is version 2, whose convert() copies that row, or replaces it by the bytes of -DNEW_ROW. */
#include <stdlib.h>

#include "lockstep/table.h"

#ifndef TABLE
#define TABLE "row"
#endif
#ifndef UNIQUE
#define UNIQUE false
#endif

static const char type[64] = "the type's placeholder";
static const char *const volatile patched_type = type; /* so that the compiler assumes nothing about it */
static const char descriptors[16384] = "the descriptors' placeholder";

#ifdef INDEX_NAME
static bool row_keys(struct lockstep_index_keys *keys, const void *row)
{
    struct lockstep_key key = {0};
    lockstep_key_text(&key, *(const struct lockstep_bytes *)row);
    lockstep_index_add(keys, lockstep_key_bytes(&key));
    return true;
}

static const struct lockstep_index_spec by_bytes = {.name = INDEX_NAME, .keys = row_keys, .is_unique = UNIQUE};
static const struct lockstep_table_spec rows = {.name = TABLE, .type = type, .indexes = {&by_bytes}};
#else
static const struct lockstep_table_spec rows = {.name = TABLE, .type = type};
#endif

static const struct lockstep_schema schema = {
    .size = sizeof schema, .tables = {&rows}, .descriptors = {descriptors, sizeof descriptors}};

static int rows_put(struct lockstep_state *state, const char *arguments)
{
    const size_t id_bytes = strcspn(arguments, " ");
    const char *hex = arguments + id_bytes + strspn(arguments + id_bytes, " ");
    const size_t count = strlen(hex) / 2;
    uint8_t *row = lockstep_scratch(state, count + 1);
    if (row == NULL) return 1;

    for (size_t i = 0; i < count; i++) row[i] = (uint8_t)strtoul((char[]){hex[2 * i], hex[2 * i + 1], 0}, NULL, 16);

    lockstep_table_put(state, &rows, (struct lockstep_bytes){arguments, id_bytes}, (struct lockstep_bytes){row, count},
                       NULL);
    return 0;
}

/* Each row is a message with a string in field 1. */
static int rows_fill(struct lockstep_state *state, const char *arguments)
{
    char *rest = NULL;
    const unsigned long first = strtoul(arguments, &rest, 10);
    const unsigned long end = strtoul(rest, &rest, 10);
    const unsigned long modulus = strtoul(rest, NULL, 10);

    for (unsigned long i = first; i < end && modulus > 0; i++)
        lockstep_table_put(state, &rows, lockstep_format(state, "%07lu", i),
                           lockstep_format(state, "\n\007%07lu", i % modulus), NULL);
    return 0;
}

static int rows_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command);
    if (strncmp(text, "put ", 4) == 0) return rows_put(state, text + 4);
    if (strncmp(text, "fill ", 5) == 0) return rows_fill(state, text + 5);

    if (strcmp(text, "crash") == 0 && strcmp(patched_type, "bad.Row") == 0) abort();

    if (strcmp(text, "timer") == 0) {
        lockstep_timer_set(state, command, LOCKSTEP_NEVER, command);
        return 0;
    }
    if (strcmp(text, "clear") != 0) return 1;

    for (struct lockstep_range all = {0}; lockstep_next(state, &all);) lockstep_delete(state, all.key);
    lockstep_timer_cancel(state, lockstep_text("timer"));
    return 0;
}

static int rows_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    (void)state, (void)name, (void)bytes;
    return 0;
}

#ifdef CONVERTED
static int rows_convert(struct lockstep_state *state, const char *from_version)
{
    struct lockstep_bytes row;
    if (strcmp(from_version, "1") != 0 || !lockstep_table_get(state, &rows, lockstep_text(CONVERTED), &row)) return 0;

#ifdef NEW_ROW
    row = lockstep_text(NEW_ROW);
#endif
    lockstep_table_put(state, &rows, lockstep_text(CONVERTED), row, NULL);
    return 0;
}

LOCKSTEP_MANAGED("rows", "2", .apply = rows_apply, .on_timer = rows_on_timer, .convert = rows_convert,
                 .schema = &schema);
#else
LOCKSTEP_MANAGED("rows", "1", .apply = rows_apply, .on_timer = rows_on_timer, .schema = &schema);
#endif
