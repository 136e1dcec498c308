/* SPDX-License-Identifier: Apache-2.0 */
/* filler.h - makes up unremarkable values for the fields of a protobuf message, at every depth. Each has a form in
 * JSON, including Struct, Value and Any. Thread: any. */
#ifndef LOCKSTEP_KIT_TESTING_FILLER_H
#define LOCKSTEP_KIT_TESTING_FILLER_H

#include "base/random.h"
#include "kit/testing/request_fields.h"

struct filler {
    struct slice descriptors;
    struct random *random;
    unsigned values_left; /* from 0 on, only what a valid message needs is added */
};

/* Append `message`, which is of the owner's type, with a value in each absent field. A oneof gets a random member, and
 * a recursive type two levels. */
void filler_fill_message(struct filler *filler, const struct request_field *owner, struct slice message,
                         struct buffer *to);

/* Append a value of the field: eight entries for a map, two items for a list. */
void filler_put_field(struct filler *filler, const struct request_field *field, struct buffer *to);

/* Append a single occurrence of the field. */
void filler_put_item(struct filler *filler, const struct request_field *field, struct buffer *to);

#endif
