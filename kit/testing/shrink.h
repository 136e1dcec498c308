/* SPDX-License-Identifier: Apache-2.0 */
/* shrink.h - makes a failing script short. Thread: main. */
#ifndef LOCKSTEP_KIT_TESTING_SHRINK_H
#define LOCKSTEP_KIT_TESTING_SHRINK_H

#include "kit/testing/probes.h"

struct failure {
    const struct probe *probe; /* NULL = nothing has failed */
    struct violation violation;
    struct buffer lines; /* of struct script_line; the texts belong to the whole script */
};

/* Remove lines for as long as the probe still finds a mistake, for about 30 s at most. If an earlier probe fails on the
 * remaining lines, too, that probe names the cause, and replaces failure->probe.
 * recorded  the machine under test, or its old version
 * wanted    a bit for each probe that may be named */
void failure_shrink(struct failure *failure, struct machine_under_test *recorded, struct machine_under_test *machine,
                    uint32_t wanted);

#endif
