/* SPDX-License-Identifier: Apache-2.0 */
/* decimal.c - parses and formats JSON numbers exactly, and independently of the locale.
 *
 * The results enter replicated state and replies, so every replica must get the same bits and the same text.
 * Integers never pass through a double, which would round them above 2^53. A double is written with the fewest
 * digits that parse back to it.
 *
 * The C library does the rounding. Only its decimal point depends on the locale, so strtod() is never given one, and
 * the one that snprintf() writes is skipped. */
#include "statemachine/records/decimal.h"

#include <float.h>
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    EXPONENT_MAX = 1000000000, /* more than a command has digits, so a larger exponent means the same */
    DIGITS_THAT_ROUND = 768    /* no value halfway between two doubles has more */
};

/* --- reading --- */

static const char *digits_skip(const char *at, const char *end)
{
    while (at < end && *at >= '0' && *at <= '9') at++;
    return at;
}

const char *decimal_read(const char *at, const char *end, struct decimal *ret)
{
    ret->is_negative = at < end && *at == '-';
    ret->digits = ret->is_negative ? at + 1 : at;
    at = digits_skip(ret->digits, end);
    ret->point = at - ret->digits;
    if (ret->point == 0) return NULL;

    if (at < end && *at == '.') at = digits_skip(at + 1, end);
    if (at[-1] == '.') return NULL;
    ret->digits_end = at;
    if (at == end || (*at != 'e' && *at != 'E')) return at;

    at++;
    bool is_down = at < end && *at == '-';
    if (at < end && (*at == '-' || *at == '+')) at++;
    end = digits_skip(at, end);
    if (at == end) return NULL;

    int64_t exponent = 0;
    for (; at < end && exponent < EXPONENT_MAX; at++) exponent = exponent * 10 + (*at - '0');
    ret->point += is_down ? -exponent : exponent;
    return end;
}

bool decimal_to_whole(const struct decimal *decimal, uint64_t *ret)
{
    uint64_t whole = 0;
    int64_t left = decimal->point;

    for (const char *at = decimal->digits; at < decimal->digits_end; at++) {
        if (*at == '.') continue;

        if (left > 0) {
            if (__builtin_mul_overflow(whole, 10, &whole)) return false;
            if (__builtin_add_overflow(whole, *at - '0', &whole)) return false;
        } else if (*at != '0') {
            return false; /* a fraction */
        }
        left--;
    }

    /* The exponent may have moved the point beyond the last digit. */
    for (; left > 0 && whole != 0; left--)
        if (__builtin_mul_overflow(whole, 10, &whole)) return false;

    *ret = whole;
    return true;
}

double decimal_to_double(const struct decimal *decimal)
{
    char text[DIGITS_THAT_ROUND + 32] = "0";
    int count = 0;
    int64_t point = decimal->point;

    /* Rewrite the number as DIGITSeEXPONENT, without leading zeros or a decimal point. */
    for (const char *at = decimal->digits; at < decimal->digits_end; at++) {
        if (*at == '.') continue;
        if (*at == '0' && count == 0)
            point--;
        else if (count < DIGITS_THAT_ROUND || (count == DIGITS_THAT_ROUND && *at != '0'))
            text[++count] = *at; /* one further digit stands for all the rest */
    }

    sprintf(text + 1 + count, "e%" PRId64, point - count);
    return decimal->is_negative ? -strtod(text, NULL) : strtod(text, NULL);
}

/* --- writing --- */

/* digits * 10^exponent */
struct scaled {
    uint64_t digits;
    int exponent;
};

static bool scaled_is(struct scaled scaled, double number)
{
    char text[40];
    sprintf(text, "%" PRIu64 "e%d", scaled.digits, scaled.exponent);
    return strtod(text, NULL) == number;
}

/* Round a non-negative number to `digit_count` significant decimal digits. */
static struct scaled scaled_round(double number, int digit_count)
{
    char text[48], *at = text;
    struct scaled scaled = {0, 0};
    snprintf(text, sizeof text, "%.*e", digit_count - 1, number);

    for (; *at != 'e'; at++)
        if (*at >= '0' && *at <= '9') scaled.digits = scaled.digits * 10 + (uint64_t)(*at - '0');
    scaled.exponent = atoi(at + 1) - (digit_count - 1);
    return scaled;
}

/* Find the fewest digits that parse back to `number`. The result may end with zeros. Two numbers of up to DBL_DIG
 * digits never give the same normal double. */
static struct scaled scaled_shortest(double number)
{
    /* Most doubles, such as 19.99, are found here. Both operands of the division are exact, so it rounds as strtod()
     * does. */
    double power = 1;
    for (int exponent = 0; exponent > -DBL_DIG && number * power < 1e15; exponent--, power *= 10) {
        uint64_t digits = (uint64_t)(number * power + 0.5);
        if ((double)digits / power == number) return (struct scaled){digits, exponent};
    }

    /* Otherwise add digits until the number round-trips, which DBL_DECIMAL_DIG digits always do. */
    for (int count = number < DBL_MIN ? 1 : DBL_DIG;; count++) {
        struct scaled nearest = scaled_round(number, count);
        struct scaled above = {nearest.digits + 1, nearest.exponent};
        if (count == DBL_DECIMAL_DIG || scaled_is(nearest, number)) return nearest;
        if (scaled_is(above, number)) return above; /* above a power of two, the doubles lie twice as far apart */
    }
}

char *format_double(char *to, double number)
{
    if (signbit(number)) *to++ = '-';
    struct scaled scaled = scaled_shortest(fabs(number));
    for (; scaled.digits != 0 && scaled.digits % 10 == 0; scaled.digits /= 10) scaled.exponent++;

    char digits[20];
    int count = (int)(format_number(digits, scaled.digits) - digits);
    int point = count + scaled.exponent;

    /* Very small and very large numbers use scientific notation. */
    if (point < -3 || point > 16) {
        *to++ = digits[0];
        if (count > 1) to = mempcpy(mempcpy(to, ".", 1), digits + 1, (size_t)count - 1);
        *to++ = 'e';
        if (point < 0) *to++ = '-';
        return format_number(to, (uint64_t)abs(point - 1));
    }

    /* Pad with zeros, so that there is at least one digit on each side of the point. */
    for (int i = point > 0 ? 0 : point - 1; i < count || i <= point; i++) {
        if (i == point) *to++ = '.';
        *to++ = i >= 0 && i < count ? digits[i] : '0';
    }
    return to;
}
