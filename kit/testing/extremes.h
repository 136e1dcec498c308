/* SPDX-License-Identifier: Apache-2.0 */
/* extremes.h - gives the calls of a test the values that a script's author does not think of. Thread: main. */
#ifndef LOCKSTEP_KIT_TESTING_EXTREMES_H
#define LOCKSTEP_KIT_TESTING_EXTREMES_H

#include "kit/testing/script.h"

/* In some of the script's calls to a service, make one field of the request absent, zero, negative, maximal, very
 * long or repeated, or fill a map. In some others, fill all absent fields. The choice depends only on each line's
 * seed. */
void script_add_extremes(struct buffer *script, const struct machine_under_test *machine);

#endif
