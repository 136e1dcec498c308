/* SPDX-License-Identifier: Apache-2.0 */
/* poisoned_kv.c - the machine kv, whose process ends at a command that begins with "put poison". test_backups.py compiles it. */
#include <stdlib.h>
#include <string.h>

#include "lockstep/machine.h"

static const struct lockstep_command *poisoned_next(struct lockstep_batch *batch)
{
    const struct lockstep_command *command = batch->next(batch);
    if (command != NULL && command->payload_bytes >= 10 && memcmp(command->payload, "put poison", 10) == 0) abort();
    return command;
}

/* Turns `batch->next(batch)` into a call of the function above. */
#define next(batch) size == 0 ? NULL : poisoned_next(batch)
#include "statemachine/machines/kv.c"
