/* SPDX-License-Identifier: Apache-2.0 */
/* date.c - the clock, the time zone and the parser behind Date. Thread: the state machine's.
 *
 * ECMAScript specifies only the ISO format, but clients also send the formats of SQL, Python, HTTP and e-mail. This
 * parser reads them as Node.js does, because that is what applications and npm packages expect. It follows the ISO
 * format as far as possible, and assigns each remaining token by its context. Local time is UTC (TS3). */
#include <math.h>
#include <string.h>
#include <sys/time.h>
#include <time.h>

#include "extensions/typescript/runtime/engine.h"

/* The last include, because it redefines loops. */
#include "extensions/common/counted.h"

#define DATE_MS_MAX 8.64e15

/* Any other token is a single ASCII character, which is also its kind. */
enum { END = 0, NUMBER = 256, WORD, MONTH, ZONE, ZULU, HALF_DAY, TIME_MARK };
enum { HOUR, MINUTE, SECOND, MILLISECOND, TIME_FIELDS };
enum { DAY_FIELDS = 3, WORD_PREFIX = 3, NUMBER_MAX = 99999999, UNSET = -1 };

struct date_token {
    int kind, value;
    int digits, as_ms; /* of a NUMBER; as_ms is its value if it follows a decimal point */
};

struct date_parser {
    const uint16_t *at, *end;
    struct date_token next;

    int day[DAY_FIELDS], day_count; /* in the order of the text */
    int time[TIME_FIELDS], time_count;
    int named_month, half_day_hours;
    int zone_sign, zone_hours, zone_minutes;
    bool is_iso, has_number;
};

uint32_t engine_volatile_reads;

static uint64_t now_ns;

void date_set_now(uint64_t time_ns)
{
    now_ns = time_ns;
}

/* --- QuickJS calls these functions in place of the C library's. They are visible nowhere else. --- */

/* Return log time, so that Date gives the same result on every replica. Outside a call, the time is 0. */
int gettimeofday(struct timeval *restrict time, void *restrict zone)
{
    const uint64_t us = now_ns / 1000;
    (void)zone;

    engine_volatile_reads++;
    *time = (struct timeval){(time_t)(us / 1000000), (suseconds_t)(us % 1000000)};
    return 0;
}

/* Report UTC, whatever the host's time zone. QuickJS reads only the offset from the result. */
struct tm *localtime_r(const time_t *restrict time, struct tm *restrict parts)
{
    (void)time;
    return memset(parts, 0, sizeof *parts);
}

/* --- tokens --- */

static int date_peek(const struct date_parser *parser)
{
    const int unit = parser->at < parser->end ? *parser->at : END;
    const bool is_space = (unit >= '\t' && unit <= '\r') || (unit >= 0x2000 && unit <= 0x200a) || unit == 0xa0 ||
                          unit == 0x1680 || unit == 0x202f || unit == 0x205f || unit == 0x3000 || unit == 0xfeff;
    return is_space ? ' ' : unit;
}

static bool date_is_within(int value, int low, int high)
{
    return value >= low && value <= high;
}

static struct date_token date_scan_number(struct date_parser *parser)
{
    struct date_token token = {.kind = NUMBER};
    for (int weight_ms = 100; date_is_within(date_peek(parser), '0', '9'); weight_ms /= 10) {
        const int digit = *parser->at++ - '0';
        if (token.value <= NUMBER_MAX) token.value = 10 * token.value + digit;
        token.as_ms += weight_ms * digit;
        token.digits++;
    }
    return token;
}

static struct date_token date_scan_word(struct date_parser *parser)
{
    static const struct {
        char prefix[WORD_PREFIX + 1];
        int kind, value;
    } words[] = {{"t", TIME_MARK, 0}, {"z", ZULU, 0},    {"am", HALF_DAY, 0}, {"pm", HALF_DAY, 12}, {"ut", ZONE, 0},
                 {"utc", ZONE, 0},    {"gmt", ZONE, 0},  {"edt", ZONE, 4},    {"est", ZONE, 5},     {"cdt", ZONE, 5},
                 {"cst", ZONE, 6},    {"mdt", ZONE, 6},  {"mst", ZONE, 7},    {"pdt", ZONE, 7},     {"pst", ZONE, 8},
                 {"jan", MONTH, 1},   {"feb", MONTH, 2}, {"mar", MONTH, 3},   {"apr", MONTH, 4},    {"may", MONTH, 5},
                 {"jun", MONTH, 6},   {"jul", MONTH, 7}, {"aug", MONTH, 8},   {"sep", MONTH, 9},    {"oct", MONTH, 10},
                 {"nov", MONTH, 11},  {"dec", MONTH, 12}};

    char prefix[WORD_PREFIX + 1] = "";
    size_t length = 0;
    for (; date_peek(parser) >= 'A'; parser->at++, length++) {
        const int lower_case = *parser->at < 0x80 ? *parser->at | 0x20 : '?';
        if (length < WORD_PREFIX) prefix[length] = (char)lower_case;
    }

    /* Only a month may be spelled out. */
    for (size_t i = 0; i < sizeof words / sizeof *words; i++) {
        if (memcmp(prefix, words[i].prefix, sizeof prefix) == 0 && (length <= WORD_PREFIX || words[i].kind == MONTH))
            return (struct date_token){.kind = words[i].kind, .value = words[i].value};
    }
    return (struct date_token){.kind = WORD};
}

static struct date_token date_scan(struct date_parser *parser)
{
    const int first = date_peek(parser);
    if (date_is_within(first, '0', '9')) return date_scan_number(parser);
    if (first >= 'A') return date_scan_word(parser);
    if (first != END) parser->at++;

    /* A comment in parentheses is a single token. */
    for (int depth = first == '('; depth > 0 && date_peek(parser) != END; parser->at++)
        depth += (*parser->at == '(') - (*parser->at == ')');
    return (struct date_token){.kind = first};
}

static struct date_token date_take(struct date_parser *parser)
{
    const struct date_token token = parser->next;
    parser->next = date_scan(parser);
    return token;
}

static bool date_skip(struct date_parser *parser, int kind)
{
    if (parser->next.kind != kind) return false;
    (void)date_take(parser);
    return true;
}

/* Take the next token if it is a number of exactly this width, and within the range. */
static bool date_take_field(struct date_parser *parser, int digits, int low, int high, int *ret)
{
    if (parser->next.digits != digits || !date_is_within(parser->next.value, low, high)) return false;
    *ret = date_take(parser).value;
    return true;
}

static int date_sign_of(struct date_token token)
{
    return (token.kind == '+') - (token.kind == '-');
}

/* --- the ISO format --- */

/* Returns false at the first token that does not fit, and keeps the fields before it. */
static bool date_read_iso_day(struct date_parser *parser)
{
    const int sign = date_sign_of(parser->next);
    if (sign != 0) (void)date_take(parser);

    int year;
    if (!date_take_field(parser, sign != 0 ? 6 : 4, 0, NUMBER_MAX, &year) || (sign < 0 && year == 0)) return false;
    parser->day[parser->day_count++] = sign < 0 ? -year : year;
    parser->has_number = true;

    while (parser->day_count < DAY_FIELDS && date_skip(parser, '-')) {
        const int high = parser->day_count == 1 ? 12 : 31;
        if (!date_take_field(parser, 2, 1, high, &parser->day[parser->day_count])) return false;
        parser->day_count++;
    }
    return parser->next.kind == END || parser->next.kind == TIME_MARK;
}

static bool date_read_iso_zone(struct date_parser *parser)
{
    if (date_skip(parser, ZULU) || date_sign_of(parser->next) == 0) return true;
    parser->zone_sign = date_sign_of(date_take(parser));

    int both;
    if (date_take_field(parser, 4, 0, 2359, &both)) {
        parser->zone_hours = both / 100;
        parser->zone_minutes = both % 100;
        return parser->zone_minutes < 60;
    }
    return date_take_field(parser, 2, 0, 23, &parser->zone_hours) && date_skip(parser, ':') &&
           date_take_field(parser, 2, 0, 59, &parser->zone_minutes);
}

static bool date_read_iso_time(struct date_parser *parser)
{
    int *time = parser->time;
    if (!date_skip(parser, TIME_MARK)) return true;
    if (!date_take_field(parser, 2, 0, 24, &time[HOUR]) || !date_skip(parser, ':')) return false;
    if (!date_take_field(parser, 2, 0, 59, &time[MINUTE])) return false;

    if (date_skip(parser, ':')) {
        if (!date_take_field(parser, 2, 0, 59, &time[SECOND])) return false;
        if (date_skip(parser, '.')) {
            const struct date_token fraction = date_take(parser);
            if (fraction.kind != NUMBER || (time[HOUR] == 24 && fraction.value > 0)) return false;
            time[MILLISECOND] = fraction.as_ms;
        }
    }
    return date_read_iso_zone(parser) && parser->next.kind == END;
}

/* --- other formats; each function returns false if the date is invalid --- */

static bool date_add_time(struct date_parser *parser, int value)
{
    if (parser->time_count == TIME_FIELDS) return false;
    parser->time[parser->time_count++] = value;
    return true;
}

static void date_end_time(struct date_parser *parser, int value)
{
    (void)date_add_time(parser, value);
    parser->time_count = TIME_FIELDS;
}

static bool date_read_number(struct date_parser *parser, int value)
{
    const bool continues_time = date_is_within(parser->time_count, MINUTE, MILLISECOND) &&
                                value < (parser->time_count == MILLISECOND ? 1000 : 60);
    parser->has_number = true;

    /* A colon marks a field of the time. "9::" is short for "9:00:". */
    if (date_skip(parser, ':')) {
        if (date_skip(parser, ':'))
            return parser->time_count == 0 && date_add_time(parser, value) && date_add_time(parser, 0);
        (void)date_skip(parser, '.');
        return date_add_time(parser, value);
    }

    if (date_skip(parser, '.') && continues_time) {
        const struct date_token fraction = date_take(parser);
        (void)date_add_time(parser, value);
        date_end_time(parser, fraction.as_ms);
        return fraction.kind == NUMBER;
    }

    if (parser->zone_minutes == UNSET && value < 60) {
        parser->zone_minutes = value;
        return true;
    }

    if (continues_time) {
        const struct date_token next = parser->next;
        date_end_time(parser, value);
        return next.kind == END || next.kind == ' ' || next.kind == ZULU || date_sign_of(next) != 0;
    }

    if (parser->day_count == DAY_FIELDS) return false;
    parser->day[parser->day_count++] = value;
    (void)date_skip(parser, '-');
    return true;
}

static bool date_read_word(struct date_parser *parser, struct date_token word)
{
    if (word.kind == HALF_DAY && parser->time_count > 0) {
        parser->half_day_hours = word.value;
    } else if (word.kind == MONTH) {
        parser->named_month = word.value;
        (void)date_skip(parser, '-');
    } else if ((word.kind == ZONE || word.kind == ZULU) && parser->has_number) {
        parser->zone_sign = -1; /* no named zone is east of Greenwich */
        parser->zone_hours = word.value;
        parser->zone_minutes = 0;
    } else {
        /* Other words, such as a weekday, may only precede the date. */
        return !parser->has_number && parser->next.kind != NUMBER;
    }
    return true;
}

/* An offset is "-5", "-0500" or "-05:00". The minutes after a colon are left to date_read_number(). */
static bool date_read_offset(struct date_parser *parser, int sign)
{
    const struct date_token number = parser->next.kind == NUMBER ? date_take(parser) : (struct date_token){0};
    parser->zone_sign = sign;
    parser->zone_hours = number.value;
    parser->zone_minutes = 0;

    if (parser->next.kind == ':') {
        parser->zone_minutes = UNSET;
        return true;
    }
    if (number.digits > 2) {
        parser->zone_hours = number.value / 100;
        parser->zone_minutes = number.value % 100;
    }
    return date_is_within(number.digits, 1, 4);
}

static bool date_read_token(struct date_parser *parser)
{
    const struct date_token token = date_take(parser);
    if (token.kind == NUMBER) return date_read_number(parser, token.value);
    if (token.kind >= WORD) return date_read_word(parser, token);

    const int sign = date_sign_of(token);
    const bool is_utc = parser->zone_sign != 0 && parser->zone_hours == 0 && parser->zone_minutes == 0;
    if (sign != 0 && (is_utc || parser->time_count > 0)) return date_read_offset(parser, sign);

    /* Other punctuation only separates. */
    return !parser->has_number || (sign == 0 && token.kind != ')');
}

/* --- the result; each part is NaN if it is invalid --- */

/* Years start in March here, so that a leap day is the last day of its year. */
static double date_days_since_1970(int year, int month, int day)
{
    constexpr int DAYS_BEFORE_1970 = 719468;
    constexpr int DAYS_OF_FIVE_MONTHS = 153;
    const double years = year - (month < 3);
    const int days_before_month = (DAYS_OF_FIVE_MONTHS * ((month + 9) % 12) + 2) / 5;
    const double leap_days = floor(years / 4) - floor(years / 100) + floor(years / 400);
    return 365 * years + leap_days + days_before_month + (day - 1) - DAYS_BEFORE_1970;
}

static double date_day_ms(const struct date_parser *parser)
{
    /* The year comes first if that number cannot be a day. Otherwise the order is American: month, day, year. */
    const int *field = parser->day;
    const bool is_year_first = parser->is_iso || !date_is_within(*field, 1, 31);
    int year = is_year_first ? *field++ : 0;
    const int month = parser->named_month != 0 ? parser->named_month : *field++;
    const int day = *field++;
    if (!is_year_first) year = *field;

    if (!parser->is_iso && date_is_within(year, 0, 99)) year += year < 50 ? 2000 : 1900;
    if (parser->day_count == 0 || !date_is_within(month, 1, 12) || !date_is_within(day, 1, 31)) return NAN;
    return date_days_since_1970(year, month, day) * 24 * 3600 * 1000;
}

static double date_time_ms(const struct date_parser *parser)
{
    const int *time = parser->time;
    int hour = time[HOUR];
    if (parser->half_day_hours != UNSET) {
        if (hour > 12) return NAN;
        hour = hour % 12 + parser->half_day_hours;
    }

    const double ms = ((hour * 60.0 + time[MINUTE]) * 60 + time[SECOND]) * 1000 + time[MILLISECOND];
    const bool is_valid = time[MINUTE] < 60 && time[SECOND] < 60 && time[MILLISECOND] < 1000 && ms <= 24 * 3600 * 1000;
    return is_valid ? ms : NAN;
}

static double date_read(struct date_parser *parser)
{
    parser->next = date_scan(parser);
    parser->is_iso = date_read_iso_day(parser);
    if (parser->is_iso && !date_read_iso_time(parser)) return NAN;

    while (parser->next.kind != END) {
        if (!date_read_token(parser)) return NAN;
    }

    const double zone_minutes = parser->zone_hours * 60.0 + (parser->zone_minutes != UNSET ? parser->zone_minutes : 0);
    const double ms = date_day_ms(parser) + date_time_ms(parser) - parser->zone_sign * zone_minutes * 60 * 1000;
    return fabs(ms) <= DATE_MS_MAX ? ms : NAN;
}

JSValue date_parse(JSContext *js, JSValueConst text)
{
    size_t length;
    const uint16_t *units = JS_ToCStringLenUTF16(js, &length, text);
    if (units == NULL) return JS_EXCEPTION;

    struct date_parser parser = {.at = units, .end = units + length, .day = {1, 1, 1}, .half_day_hours = UNSET};
    const double ms = date_read(&parser);
    JS_FreeCStringUTF16(js, units);
    return JS_NewFloat64(js, ms);
}
