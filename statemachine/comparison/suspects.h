/* SPDX-License-Identifier: Apache-2.0 */
/* suspects.h - says in words what has changed about a field. Pure functions; any thread. */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_SUSPECTS_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_SUSPECTS_H

#include "statemachine/comparison/findings.h"
#include "statemachine/comparison/type_pairs.h"

struct suspect {
    const struct type_pair *pair;
    const struct field_pair *field; /* NULL if neither version declares `number`, and in an Any */
    uint32_t number;
    enum suspicion kind;
    const struct changed_value *value; /* with SUSPECT_ENUM_VALUE */
    struct slice type;                 /* with SUSPECT_LOST_TYPE */
};

/* Such as "shop.v1.Order.cents changes from int64 to double". */
struct finding suspect_describe(const struct suspect *suspect);

/* Set *ret to the field's most serious suspicion that is worth a word even if no row is affected, or return false. */
bool suspect_of_field(const struct type_pair *pair, const struct field_pair *field, struct suspect *ret);

#endif
