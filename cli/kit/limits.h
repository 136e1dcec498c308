/* SPDX-License-Identifier: Apache-2.0 */
/* limits.h - runs a script of entities with tiny limits, and checks through the machine's lists that no work is lost
 * (Y27). The results may differ from those without limits, so they are not compared. Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_LIMITS_H
#define LOCKSTEP_CLI_KIT_LIMITS_H

#include "cli/kit/script.h"

/* These numbers tell the author what was checked. The lists are counted at the end of each round. */
struct limits_counts {
    uint64_t caused, settled, jobs, failed_jobs, dead_letters;
    uint64_t lines_with_waiting, refusals;
};

struct limits_failure {
    size_t line_count; /* the lines that were run */
    char text[1024];
};

/* Run the first lines of a script, and add to the counts. Returns false after filling *ret. */
bool limits_hold(const struct machine_under_test *machine, const struct buffer *script, size_t line_count,
                 struct limits_counts *counts, struct limits_failure *ret);

#endif
