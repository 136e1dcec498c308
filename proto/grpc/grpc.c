/* SPDX-License-Identifier: Apache-2.0 */
/* grpc.c - conversions that the gRPC protocol defines: status names, the percent-encoding of grpc-message, the
 * grpc-timeout header, and the mapping to and from HTTP statuses. */
#include "proto/grpc/grpc.h"

#include "base/text.h"
#include "lockstep/errors.h"

const char *grpc_status_name(int status)
{
    static const char *const names[] = {
        "OK",        "CANCELLED",       "UNKNOWN",           "INVALID_ARGUMENT",   "DEADLINE_EXCEEDED",
        "NOT_FOUND", "ALREADY_EXISTS",  "PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION",
        "ABORTED",   "OUT_OF_RANGE",    "UNIMPLEMENTED",     "INTERNAL",           "UNAVAILABLE",
        "DATA_LOSS", "UNAUTHENTICATED",
    };
    if (status < 0 || status >= (int)(sizeof names / sizeof names[0])) return "UNKNOWN";
    return names[status];
}

/* HTTP/2 forbids a space at either end of a header's value. */
static bool grpc_is_plain(struct slice text, size_t at)
{
    const char byte = text.data[at];
    if (byte == ' ') return at > 0 && at < text.size - 1;
    return byte > ' ' && byte <= '~' && byte != '%';
}

size_t grpc_percent_encode(struct slice text, char *to, size_t capacity)
{
    char *end = to;

    for (size_t at = 0; at < text.size;) {
        bool is_valid;
        const size_t bytes = text_utf8_measure((const uint8_t *)text.data + at, text.size - at, &is_valid);
        const bool is_plain = grpc_is_plain(text, at);
        if ((size_t)(to + capacity - end) < (is_plain ? 1 : TEXT_PERCENT_BYTES * bytes)) break;

        if (is_plain)
            *end++ = text.data[at];
        else
            for (size_t i = 0; i < bytes; i++) end = text_write_percent(end, (uint8_t)text.data[at + i]);
        at += bytes;
    }

    /* Truncation may have left a space at the end. */
    while (end > to && end[-1] == ' ') end--;
    return (size_t)(end - to);
}

size_t grpc_percent_decode(struct slice text, char *to, size_t capacity)
{
    const char *at = text.data;
    const char *end = at + text.size;
    size_t used = 0;

    /* An invalid escape is kept as it is, because a decoder must not fail on a status message. */
    while (at < end && used < capacity) (void)text_take_percent(&at, end, &to[used++]);
    return at < end ? text_utf8_whole_bytes(to, used) : used;
}

/* From the largest to the smallest unit. Eight digits of hours are 11,000 years, which is more than 64 bits of ns
 * can hold. */
static const struct {
    char unit;
    uint64_t ns;
} timeout_units[] = {
    {'H', 3600000000000u}, {'M', 60000000000u}, {'S', 1000000000u}, {'m', 1000000u}, {'u', 1000u}, {'n', 1u},
};

int grpc_timeout_parse(struct slice text, uint64_t *ret_ns)
{
    /* A timeout has one to eight digits, followed by a unit. */
    if (text.size < 2 || text.size > 9) return LOCKSTEP_EINVAL;

    uint64_t value = 0;
    for (size_t i = 0; i + 1 < text.size; i++) {
        if (text.data[i] < '0' || text.data[i] > '9') return LOCKSTEP_EINVAL;
        value = value * 10 + (uint64_t)(text.data[i] - '0');
    }

    for (size_t i = 0; i < sizeof timeout_units / sizeof timeout_units[0]; i++) {
        if (timeout_units[i].unit != text.data[text.size - 1]) continue;
        uint64_t ns;
        *ret_ns = __builtin_mul_overflow(value, timeout_units[i].ns, &ns) ? UINT64_MAX : ns;
        return 0;
    }
    return LOCKSTEP_EINVAL;
}

size_t grpc_timeout_format(uint64_t ns, char *to)
{
    size_t unit = sizeof timeout_units / sizeof timeout_units[0] - 1;
    uint64_t value = ns;

    /* Use the smallest unit in which the value has at most 8 digits. Round up, so that a deadline never passes too
     * early. */
    while (value > 99999999) {
        unit--;
        value = ns / timeout_units[unit].ns + (ns % timeout_units[unit].ns != 0);
    }

    /* The digits are produced in reverse order. */
    char digits[8];
    size_t count = 0;
    do {
        digits[count++] = (char)('0' + value % 10);
        value /= 10;
    } while (value != 0);

    for (size_t i = 0; i < count; i++) to[i] = digits[count - 1 - i];
    to[count] = timeout_units[unit].unit;
    return count + 1;
}

enum grpc_status grpc_status_of_http(int http_status)
{
    switch (http_status) {
    case 400: return GRPC_INTERNAL;
    case 401: return GRPC_UNAUTHENTICATED;
    case 403: return GRPC_PERMISSION_DENIED;
    case 404: return GRPC_UNIMPLEMENTED;
    case 429:
    case 502:
    case 503:
    case 504: return GRPC_UNAVAILABLE;
    default: return GRPC_UNKNOWN;
    }
}

int grpc_status_to_http(enum grpc_status status)
{
    switch (status) {
    case GRPC_OK: return 200;
    case GRPC_INVALID_ARGUMENT:
    case GRPC_FAILED_PRECONDITION:
    case GRPC_OUT_OF_RANGE: return 400;
    case GRPC_UNAUTHENTICATED: return 401;
    case GRPC_PERMISSION_DENIED: return 403;
    case GRPC_NOT_FOUND: return 404;
    case GRPC_ALREADY_EXISTS:
    case GRPC_ABORTED: return 409;
    case GRPC_RESOURCE_EXHAUSTED: return 429;
    case GRPC_CANCELLED: return 499;
    case GRPC_UNIMPLEMENTED: return 501;
    case GRPC_UNAVAILABLE: return 503;
    case GRPC_DEADLINE_EXCEEDED: return 504;
    default: return 500;
    }
}
