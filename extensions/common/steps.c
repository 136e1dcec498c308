/* SPDX-License-Identifier: Apache-2.0 */
/* steps.c - the step counter. All counted code depends on this file, so it depends on no other. */
#include <stdlib.h>

#include "extensions/common/shared.h"

int64_t engine_steps, engine_poll_steps;
static void (*stop_call)(const char *why);

void steps_set_stop(void (*stop)(const char *why))
{
    stop_call = stop;
}

void engine_stop_at_limit(void)
{
    stop_call("the call takes too many steps");
    abort();
}
