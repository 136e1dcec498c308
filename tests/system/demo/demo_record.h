/* SPDX-License-Identifier: Apache-2.0 */
/* demo_record.h - the demo's commands, and its record of the answer to each, to compare with the nodes' logs.
 * Thread: main.
 * - Every command's bytes are unique and follow from its number, so that checking a log needs no copy of the sent
 *   commands.
 * - Each answered command is recorded with the log position that its answer named.
 * - Streams have sessions: commands that the killed leader left unanswered are sent again with the same session
 *   and seq. So a command may be in the log twice under the same session and seq. Only the first copy is applied,
 *   and the answer must name its position. */
#ifndef LOCKSTEP_TESTS_SYSTEM_DEMO_DEMO_RECORD_H
#define LOCKSTEP_TESTS_SYSTEM_DEMO_DEMO_RECORD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "cli/local/generator.h"
#include "proto/log/entry.h"

enum {
    DEMO_STREAMS = 4,
    DEMO_BATCH = 64,    /* commands per message */
    DEMO_MESSAGES = 16, /* messages in flight on each stream */
    DEMO_COMMAND_BYTES_MAX = 64,
    DEMO_DEADLINE_MS = 60000, /* long, so that a slow host does not lose commands */
};

struct demo_record;

/* Returns an empty record, or NULL without memory. `ret_options` describe the load that fills the record. */
struct demo_record *demo_record_open(const char *endpoints, struct generator_options *ret_options);
void demo_record_close(struct demo_record *record); /* takes NULL */

struct demo_counts {
    uint64_t acknowledged, not_appended, unknown, refused;
};
struct demo_counts demo_record_counts(const struct demo_record *record);

/* After demo_record_mark(), demo_record_marked_ns() returns when the first command that was sent after the mark was
 * acknowledged. 0 = none yet. */
void demo_record_mark(struct demo_record *record);
uint64_t demo_record_marked_ns(const struct demo_record *record);

/* The newest acknowledged command of a stream: a query for its key, and the value to expect. ret  false: there is
 * none */
bool demo_record_newest(const struct demo_record *record, uint32_t stream, char query[DEMO_COMMAND_BYTES_MAX],
                        char value[DEMO_COMMAND_BYTES_MAX]);

/* --- looking for every command in a node's log --- */

enum { DEMO_NODES_MAX = 16 };

struct demo_found {
    uint64_t commands;       /* in this log */
    uint64_t acknowledged;   /* found at the position that their answer named, byte for byte */
    uint64_t repeated;       /* found a second time with the same session and seq */
    uint64_t unknown;        /* found, though their outcome was unknown: they were committed */
    char false_because[256]; /* why a check failed; "" = all passed so far */
};

/* Check the log of each node: begin, hand over its commands in order, end. Every acknowledged command must be in
 * every log, and all logs must have the same commands at the same positions. */
void demo_check_begin(struct demo_record *record, uint32_t node);
bool demo_check_command(void *record, const struct command_view *view);
void demo_check_end(struct demo_record *record, struct demo_found *ret);

/* For the test of the demo itself: corrupt the record of one acknowledged command, so that the check must fail. */
void demo_record_falsify(struct demo_record *record);

#endif
