/* SPDX-License-Identifier: Apache-2.0 */
/* shell.c - a machine for test_confinement.py that answers each command with the result of language_work(). The other
 * files of this folder define that function, and use threads, exceptions and the heap as their languages do. */
#include <stdio.h>

#include "tests/support/stateless.h"

int language_work(void);

static int shell_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    char text[16];
    (void)machine;
    while (batch->next(batch) != NULL)
        replies->answer(replies, LOCKSTEP_OK, 0, text, (size_t)snprintf(text, sizeof text, "%d", language_work()));
    return 0;
}

const struct lockstep_machine lockstep_machine = {STATELESS("shell"), .apply = shell_apply};
