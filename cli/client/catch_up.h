/* SPDX-License-Identifier: Apache-2.0 */
/* catch_up.h - `lockstep watch --backup`: a watch that takes the events that the members no longer have from a
 * continuous backup. Thread: main. */
#ifndef LOCKSTEP_CLI_CLIENT_CATCH_UP_H
#define LOCKSTEP_CLI_CLIENT_CATCH_UP_H

#include "cli/client/follow.h"

/* Like follow_watch(), and then follow_watch_exit(), whose exit code is returned. Whenever the watch has fallen behind,
 * it replays the backup in `directory` until a member accepts its bookmark again. The cluster must not be sharded, and
 * options.prefix must be a string. */
int catch_up_watch(struct follow *follow, struct lockstep_client *client, struct lockstep_watch_options options,
                   const char *directory);

#endif
