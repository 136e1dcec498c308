/* SPDX-License-Identifier: Apache-2.0 */
/* shared_mappings.h - finds the state machine's MAP_SHARED memory, of which a fork gets no copy.
 * Thread: the state machine's. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SNAPSHOTS_SHARED_MAPPINGS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SNAPSHOTS_SHARED_MAPPINGS_H

/* For people: the size and the file of a mapping, such as "4 KiB of /memfd:counters". */
struct mapping_name {
    char text[96];
};

/* Whether the state machine may have shared memory that a command can change.
 * channel_count  how many channels the runner has mapped for its forks
 * ret_name       one such mapping; set only with true */
bool shared_mappings_find(unsigned channel_count, struct mapping_name *ret_name);

#endif
