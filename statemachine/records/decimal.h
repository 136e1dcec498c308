/* SPDX-License-Identifier: Apache-2.0 */
/* decimal.h - numbers as JSON writes them. The results are exact, and do not depend on the locale. Pure functions;
 * any thread. */
#ifndef LOCKSTEP_STATEMACHINE_RECORDS_DECIMAL_H
#define LOCKSTEP_STATEMACHINE_RECORDS_DECIMAL_H

#include <stdbool.h>
#include <stdint.h>

#include "base/slice.h"

/* A number in a text, such as -12.50e3. */
struct decimal {
    bool is_negative;
    const char *digits, *digits_end; /* with the '.', if there is one */
    int64_t point;                   /* how many digits come before the point, after the exponent has moved it */
};

/* Read the number that begins the text. Returns its end; NULL = no number begins the text. */
const char *decimal_read(const char *at, const char *end, struct decimal *ret);

/* The number without its sign. false = it is not whole, or needs more than 64 bits. */
bool decimal_to_whole(const struct decimal *decimal, uint64_t *ret);

/* The nearest double, which may be infinite. */
double decimal_to_double(const struct decimal *decimal);

/* The fewest digits that give this finite double back, always with a '.' or an 'e'. At most DOUBLE_TEXT_BYTES_MAX
 * bytes, without a final 0. Returns the end of the text. */
char *format_double(char *to, double number);

#endif
