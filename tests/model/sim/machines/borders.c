/* SPDX-License-Identifier: Apache-2.0 */
/* A machine with a mistake: it depends on batch boundaries, which differ between replicas. */
#include "tests/support/stateless.h"

static int machine_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    unsigned char number = 0;
    while (batch->next(batch) != NULL) {
        number++;
        replies->answer(replies, LOCKSTEP_OK, 0, &number, sizeof number);
    }
    return 0;
}

const struct lockstep_machine lockstep_machine = {STATELESS("borders"), .apply = machine_apply};
