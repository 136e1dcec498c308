/* SPDX-License-Identifier: Apache-2.0 */
/* delays.h - runs a script of entities as if each bucket were on a shard of its own (SH4): a message to another bucket arrives
 * at a random later time. The results may differ from those without delays, so they are not compared. Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_DELAYS_H
#define LOCKSTEP_CLI_KIT_DELAYS_H

#include "cli/kit/probes.h"

/* Run the lines of the recording again, and add to recording->delayed_dead_letters. Returns false after filling *ret: the
 * machine has failed, or a handler has had a fault. */
bool delays_are_tolerated(const struct recording *recording, struct violation *ret);

/* `examples` has a kit_message for each sort of dead letter, whose body is the first such DeadLetter. Dead letters are of the same
 * sort if their kinds, their messages' names and their receivers' types are equal. Returns whether this dead letter was added. */
bool dead_letter_examples_add(struct buffer *examples, struct word encoded);

#endif
