/* SPDX-License-Identifier: Apache-2.0 */
/* demo_load.h - the load of the demo, and its record of every command sent with the answer that came, to compare
 * with the nodes' logs. Thread: main.
 * - Every command's bytes are unique and follow from its number, so that checking a log needs no copy of the sent
 *   commands.
 * - Each answered command is recorded with the log position that its answer named.
 * - Streams have sessions: commands that the killed leader left unanswered are sent again with the same session
 *   and seq. So a command may be in the log twice under the same session and seq. Only the first copy is applied,
 *   and the answer must name its position. */
#ifndef LOCKSTEP_TESTS_DEMO_DEMO_LOAD_H
#define LOCKSTEP_TESTS_DEMO_DEMO_LOAD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lockstep/client.h"
#include "proto/entry.h"

enum {
    DEMO_STREAMS = 4,
    DEMO_BATCH = 64,    /* commands per message */
    DEMO_MESSAGES = 16, /* messages in flight on each stream */
    DEMO_COMMAND_BYTES_MAX = 64,
    DEMO_DEADLINE_MS = 60000, /* long, so that a slow host does not lose commands */
};

struct demo_load;

/* total  acknowledged commands wanted, at least; the record has space for twice as many. LOCKSTEP_ENOMEM, EINVAL */
int demo_load_open(const char *endpoints, uint64_t total, struct demo_load **ret);
void demo_load_close(struct demo_load *load); /* takes NULL */

/* Send and receive for up to wait_ms. sending  false = send nothing new, only wait for answers */
int demo_load_turn(struct demo_load *load, bool sending, int wait_ms);

struct demo_counts {
    uint64_t sent, acknowledged, not_appended, unknown, refused;
    uint64_t in_flight; /* sent and not answered yet */
};
struct demo_counts demo_load_counts(const struct demo_load *load);

/* After demo_load_mark(), demo_load_marked_ns() returns when the first command that was sent after the mark was
 * acknowledged. 0 = none yet. */
void demo_load_mark(struct demo_load *load);
uint64_t demo_load_marked_ns(const struct demo_load *load);

/* The client library's last error about a lost stream; "" = none. */
const char *demo_load_trouble(const struct demo_load *load);

/* The newest acknowledged command of a stream: a query for its key, and the value to expect. ret  false: there is
 * none */
bool demo_load_newest(const struct demo_load *load, uint32_t stream, char query[DEMO_COMMAND_BYTES_MAX],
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
void demo_check_begin(struct demo_load *load, uint32_t node);
bool demo_check_command(void *load, const struct command_view *view);
void demo_check_end(struct demo_load *load, struct demo_found *ret);

/* For the test of the demo itself: corrupt the record of one acknowledged command, so that the check must fail. */
void demo_load_falsify(struct demo_load *load);

#endif
