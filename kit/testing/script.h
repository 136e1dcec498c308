/* SPDX-License-Identifier: Apache-2.0 */
/* script.h - the lines of a test: drawn from a user's file, or generated from the rules of entities.
 * A script is a buffer of struct script_line. Thread: main. */
#ifndef LOCKSTEP_KIT_TESTING_SCRIPT_H
#define LOCKSTEP_KIT_TESTING_SCRIPT_H

#include "base/random.h"
#include "kit/testing/script_runner.h"

struct script_line {
    char *text;
    /* Decides whether a batch ends or a snapshot falls here. Each line has its own seed, so that these places stay when
     * other lines are removed. */
    uint64_t seed;
    char *ordinary_text; /* before script_add_extremes() changed the line; NULL = unchanged */
    bool was_wait;       /* script_add_jumps() has turned its + into ++ */
};
#define SCRIPT_LINES(script) ITEMS(struct script_line, script)
#define SCRIPT_COUNT(script) ITEM_COUNT(struct script_line, script)

/* Read and check a user's file. Its lines are patterns: {1..9} stands for a number, and {id} for an unused number.
 * Returns false at the first invalid line, after writing `why`. The caller checks whether the reader has failed. */
bool script_read(struct buffer *patterns, const struct machine_under_test *machine, struct text_reader *reader,
                 char why[WHY_BYTES]);

/* Add a line for each pattern, in their order. */
void script_follow(struct buffer *script, const struct buffer *patterns, struct random *random);

/* Add lines from patterns that are chosen at random. A range often repeats its previous number, so that calls meet on
 * the same keys. Some lines are truncated, as a wrong client may send them. */
void script_draw(struct buffer *script, const struct machine_under_test *machine, const struct buffer *patterns,
                 struct random *random, size_t count);

/* Turn some waits into jumps. A wait gives each timer its own tick, unless their times are equal. In a cluster, a tick
 * fires all timers that are due by then, as after a jump. */
void script_add_jumps(struct buffer *script);

/* Add messages, workers' answers, queries and pauses. They are run in a child process meanwhile, so that most messages
 * fit the phase of their entity. If the state machine fails or has a cycle, the script ends with that line. */
void script_generate(struct buffer *script, const struct machine_under_test *machine, struct random *random,
                     size_t count);

/* Keep only the first `count` lines. */
void script_truncate(struct buffer *script, size_t count);
void script_close(struct buffer *script);

/* The type and phase of an entity, as indexes. false = the state machine has no such type or phase. */
bool machine_under_test_locate(const struct machine_under_test *machine, const struct pb_entity *entity,
                               uint32_t *ret_type, uint32_t *ret_phase);

#endif
