/* SPDX-License-Identifier: Apache-2.0 */
/* A machine with a mistake: some state is static, so that state is missing from snapshots and lost at a start. */
#include "tests/support/stateless.h"

static unsigned char applied;

static int machine_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    while (batch->next(batch) != NULL) {
        applied++;
        replies->answer(replies, LOCKSTEP_OK, 0, &applied, sizeof applied);
    }
    return 0;
}

const struct lockstep_machine lockstep_machine = {STATELESS("forgets"), .apply = machine_apply};
