/* SPDX-License-Identifier: Apache-2.0 */
/* costs.h - how long commands take, on its way from the runner to admission control. None of this is replicated state:
 * each process of the state machine begins at zero.
 *
 * The runner reads a clock after every command, so that clock must be cheap, and advances only every few milliseconds.
 * Most quick commands therefore cost 0, a few cost a whole step of the clock, and only an average is accurate.
 *
 * Thread: the state machine thread writes, and the node's loop reads. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_COSTS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_COSTS_H

#include <stdatomic.h>
#include <stdint.h>

#include "base/ids.h"

enum { COSTS_RECENT_MAX = 509, COSTS_POSITION_SHIFT = 16 }; /* a prime, so that regular positions use all slots */

struct cost_board {
    _Atomic uint64_t command_ms; /* the time spent on the commands of all nodes */
    _Atomic uint64_t pause_ms;   /* the time spent on ticks and queries, during which commands had to wait */
    /* The recent commands whose cost was not 0, by position. Each value has the position above the cost. */
    _Atomic uint64_t recent[COSTS_RECENT_MAX];
};

/* Call this before the position is published as applied. */
static inline void costs_add_command(struct cost_board *costs, log_position position, uint16_t cost_ms)
{
    costs->recent[position % COSTS_RECENT_MAX] = position << COSTS_POSITION_SHIFT | cost_ms;
    costs->command_ms += cost_ms;
}

/* The cost of a command that has been applied; 0 if that was long ago. */
static inline uint16_t costs_find_ms(const struct cost_board *costs, log_position position)
{
    const uint64_t value = costs->recent[position % COSTS_RECENT_MAX];
    const uint16_t cost_ms = (uint16_t)value;

    return value - cost_ms == position << COSTS_POSITION_SHIFT ? cost_ms : 0;
}

#endif
