/* SPDX-License-Identifier: Apache-2.0 */
/* names.h - judges whether two names in .proto files stand for the same thing. Pure functions; any thread. */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_NAMES_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_NAMES_H

#include "base/slice.h"

/* Whether they differ at most in their style, as feeCents and fee_cents do. */
bool names_are_alike(struct slice first, struct slice second);

/* Whether one has further words before or after the other, as in ORDER_PAID, or corrects its spelling. */
bool names_are_similar(struct slice first, struct slice second);

/* For the full names of types, whose packages may differ. */
bool names_differ_beyond_scope(struct slice first, struct slice second);

/* Whether this value of an enum stands for no value. */
bool name_is_unspecified(struct slice name);

#endif
