/* SPDX-License-Identifier: Apache-2.0 */
/* conversion.h - converts records from one layout to another by the names of their fields. Pure functions; any
 * thread. */
#ifndef LOCKSTEP_STATEMACHINE_RECORDS_CONVERSION_H
#define LOCKSTEP_STATEMACHINE_RECORDS_CONVERSION_H

#include "statemachine/records/record.h"

/* Whether the list `renamed` of a behaviour, which may be NULL, has the item PARENT.FORMER->PARENT.NAME. The parent
 * has its current name. */
bool field_is_renamed(const char *renamed, const struct path *parent, const char *former, const char *name);

struct conversion {
    /* For the record, and for each nested struct that both layouts have. */
    struct struct_conversion {
        const struct lockstep_layout *from, *to;
        uint8_t sources[LOCKSTEP_FIELDS_MAX]; /* by field of `to`: 1 + the number of a field of `from`; 0 = none */
        uint8_t nested[LOCKSTEP_FIELDS_MAX];  /* by field of `to`: an index of `structs` */
        uint32_t forgotten;                   /* a bit for each field of `from` that is neither a source nor dropped */
    } structs[1 + LOCKSTEP_NESTED_MAX];
    uint8_t count;
};

/* Plan the conversion from one layout to another. `renamed` and `dropped` are the lists from the entity's behaviour,
 * and may be NULL. Returns false if a field of `to` cannot hold every value of its source. */
bool conversion_plan(const struct lockstep_layout *from, const struct lockstep_layout *to, const char *renamed,
                     const char *dropped, struct conversion *ret, char *why);

/* Whether an old field is neither a source nor listed as dropped. Only then can conversion_run() fail. */
bool conversion_forgets(const struct conversion *conversion);

/* Treat all such fields as dropped. */
void conversion_drop_forgotten(struct conversion *conversion);

/* The offset in the old record of the value that ends up at this offset of the new record, outside any list.
 * UINT32_MAX = the field is new. */
uint32_t conversion_source_offset(const struct conversion *conversion, uint32_t offset);

/* Convert a clean record. Returns false if a field with data would be forgotten, and then sets ret_lost. */
bool conversion_run(const struct conversion *conversion, const void *from, void *to, struct path_text *ret_lost);

#endif
