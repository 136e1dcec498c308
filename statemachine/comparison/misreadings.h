/* SPDX-License-Identifier: Apache-2.0 */
/* misreadings.h - finds the suspects that really affect a stored row, and counts those rows.
 * Thread: each struct has one owner. */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_MISREADINGS_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_MISREADINGS_H

#include "statemachine/comparison/suspects.h"

/* As many as a plan shows of two levels, and one more to say that there are others. */
constexpr size_t MISREADINGS_MAX = 2 * (FINDINGS_PER_LEVEL + 1);

enum row_stage : uint8_t {
    ROW_UNTOUCHED,
    ROW_BEFORE_CONVERT, /* convert() is about to replace or delete it */
    ROW_AFTER_CONVERT,  /* convert() has written it, so it may have the new type already */
};

struct examined_row {
    struct slice key, value;
    enum row_stage stage;
};

struct misreading {
    const struct type_pair *pair;
    uint32_t number;
    enum suspicion kind;
    bool is_converted;
    struct finding change; /* from suspect_describe() */
    char first_key[80];
    uint64_t row_count, last_row;
    /* The hashes of the affected values before convert(), minus those after it. 0 = it has left them as they were. */
    uint64_t value_difference;
    uint64_t row_difference; /* the same for the values together with their rows' keys */
};

/* Begin with `pairs` and zeros. */
struct misreadings {
    struct type_pairs *pairs;
    struct misreading items[MISREADINGS_MAX];
    size_t count, converted_count;
    struct finding omission; /* the first thing that could not be compared; "" = there is none */

    const struct examined_row *row;
    struct lockstep_wire_field item; /* that is being examined; all zero for a field that is absent */
    uint64_t row_number, message_number;
};

/* Add what the new version would misread in a row of this type. All rows before convert() must come before those
 * after it. Linear in the size of the row. */
void misreadings_examine(struct misreadings *misreadings, struct type_pair *pair, const struct examined_row *row);

#endif
