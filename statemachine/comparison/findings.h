/* SPDX-License-Identifier: Apache-2.0 */
/* findings.h - the lines that a comparison adds to the plan of an upgrade. Thread: any. */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_FINDINGS_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_FINDINGS_H

#include <stddef.h>
#include <stdint.h>

enum finding_level : uint32_t {
    FINDING_RISK,     /* even a script has to confirm it */
    FINDING_DRAWBACK, /* a person at a terminal has to confirm it, unless the upgrade is a rollback */
    FINDING_NOTE,
    FINDING_LEVELS
};

constexpr size_t FINDINGS_PER_LEVEL = 8;
constexpr size_t FINDING_BYTES = 384;

/* A runner writes this into its channel, so others must read it with findings_get() (X1). All zero is empty. */
struct findings {
    struct finding_list {
        uint64_t count; /* also of those that have no place below */
        char texts[FINDINGS_PER_LEVEL][FINDING_BYTES];
    } levels[FINDING_LEVELS];
};

struct finding {
    char text[FINDING_BYTES];
};

[[gnu::format(printf, 3, 4)]] void findings_add(struct findings *findings, enum finding_level level, const char *format,
                                                ...);

/* Copy one line of a level, as printable text. If findings were left out, one more line counts them. Returns false
 * after the last line. */
bool findings_get(const struct findings *findings, enum finding_level level, size_t number, struct finding *ret);

/* Such as "1 row" or "50,000 rows". */
struct finding finding_count(uint64_t count, const char *noun);

#endif
