/* SPDX-License-Identifier: Apache-2.0 */
/* decimal.h - numbers as JSON writes them. The results are exact, and do not depend on the locale. Pure functions; any thread. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_RECORDS_DECIMAL_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_RECORDS_DECIMAL_H

#include <stdbool.h>
#include <stdint.h>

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

/* These write no final 0, and return the end of their text. */
static inline char *format_number(char *to, uint64_t number)
{
    char *end = to + 1;
    *to = (char)('0' + number);
    if (number < 10) return end;
    for (uint64_t power = 10; end < to + 20 && number >= power; power *= 10) end++;
    char *at = end;
    for (; number >= 10; number /= 100) { /* two digits for each division of 64 bits */
        uint8_t pair = (uint8_t)(number % 100);
        *--at = (char)('0' + pair % 10);
        *--at = (char)('0' + pair / 10);
    }
    if (at > to) *to = (char)('0' + number);
    return end;
}

/* The fewest digits that give this finite double back, always with a '.' or an 'e'. At most DOUBLE_TEXT_BYTES_MAX bytes. */
char *format_double(char *to, double number);

#endif
