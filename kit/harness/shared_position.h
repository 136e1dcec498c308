/* SPDX-License-Identifier: Apache-2.0 */
/* shared_position.h - detects handlers that use the position as a unique name, although all timers of a tick
 * share it. The guard reports their reads and writes here.
 *
 * A script's positions are small numbers, which also occur in keys such as `shard/3`. So the handlers get a shifted
 * position: a number that a key contains only if the handler has put the position there.
 * Thread: the child process's only thread. */
#ifndef LOCKSTEP_KIT_HARNESS_SHARED_POSITION_H
#define LOCKSTEP_KIT_HARNESS_SHARED_POSITION_H

#include "lockstep/state.h"

enum { SHARED_POSITION_KEYS_MAX = 16 };

/* Begin with all zero. */
struct shared_position {
    struct lockstep_command command; /* the tick, with its shifted position */
    bool is_watching;                /* false = this call's writes prove nothing */

    /* Hashes of the first keys with the position that the tick has written. Those of the current call come last. */
    uint64_t hashes[SHARED_POSITION_KEYS_MAX];
    size_t count, earlier_count;
};

/* on_timer() begins. Returns the command that the handler must see instead of `tick`; `shared` owns it. */
const struct lockstep_command *shared_position_begin_call(struct shared_position *shared,
                                                          const struct lockstep_command *tick);
void shared_position_end_call(struct shared_position *shared);

/* The handler looks up a key or a row's id. */
void shared_position_note_read(struct shared_position *shared, struct lockstep_bytes key);

/* The handler writes a key, or a row with this id. Returns true if the key contains the position, and the handler
 * replaces what an earlier call of the tick has written there without having read it.
 * table  the table's name; "" = the map */
bool shared_position_note_write(struct shared_position *shared, const char *table, struct lockstep_bytes key);

#endif
