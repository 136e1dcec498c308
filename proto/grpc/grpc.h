/* SPDX-License-Identifier: Apache-2.0 */
/* grpc.h - parts of gRPC over HTTP/2 that client and server share: status codes, metadata, and the text forms of
 * messages and timeouts. Pure functions; any thread.
 * Source: the gRPC project's PROTOCOL-HTTP2 document and statuscodes document. */
#ifndef LOCKSTEP_PROTO_GRPC_GRPC_H
#define LOCKSTEP_PROTO_GRPC_GRPC_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "base/slice.h"

enum grpc_status {
    GRPC_OK = 0,
    GRPC_CANCELLED = 1,
    GRPC_UNKNOWN = 2,
    GRPC_INVALID_ARGUMENT = 3,
    GRPC_DEADLINE_EXCEEDED = 4,
    GRPC_NOT_FOUND = 5,
    GRPC_ALREADY_EXISTS = 6,
    GRPC_PERMISSION_DENIED = 7,
    GRPC_RESOURCE_EXHAUSTED = 8,
    GRPC_FAILED_PRECONDITION = 9,
    GRPC_ABORTED = 10,
    GRPC_OUT_OF_RANGE = 11,
    GRPC_UNIMPLEMENTED = 12,
    GRPC_INTERNAL = 13,
    GRPC_UNAVAILABLE = 14,
    GRPC_DATA_LOSS = 15,
    GRPC_UNAUTHENTICATED = 16,
};

enum {
    GRPC_PREFIX_BYTES = 5,               /* a flag byte (1 = compressed) and the length in four bytes, big-endian */
    GRPC_HEADER_LIST_BYTES_MAX = 8192,   /* names, values and 32 bytes for each entry, as HTTP/2 counts */
    GRPC_STATUS_MESSAGE_BYTES_MAX = 384, /* a longer grpc-message is truncated after percent-encoding */
    GRPC_PAIRS_MAX = 6,                  /* metadata entries kept for a call, or sent with its request */
    GRPC_PAIRS_BYTES_MAX = 432,          /* of all their names and values */
    GRPC_TRAILERS_MAX = 7,               /* sent at the end of a call, apart from its status and message */
    GRPC_TRAILERS_BYTES_MAX = 2560,      /* of all their names and values */
};

#define GRPC_STATUS_DETAILS "grpc-status-details-bin" /* the trailer with a google.rpc.Status */

/* A metadata entry. Names are lower case. */
struct grpc_pair {
    struct slice name;
    struct slice value;
};

/* For example "UNAVAILABLE" for 14. "UNKNOWN" for codes that gRPC does not define. */
const char *grpc_status_name(int status);

/* Percent-encode a text for grpc-message: '%' and all bytes except printable ASCII. (grpc-js drops a message with a
 * raw UTF-8 byte.) A space at either end is encoded too. A text that does not fit is truncated between two
 * characters. Returns the number of bytes written, at most `capacity`. */
size_t grpc_percent_encode(struct slice text, char *to, size_t capacity);

/* Decode a percent-encoded text. A '%' without two hex digits is kept. `to` may be text.data. Returns the number of
 * bytes written, at most text.size and at most `capacity`. */
size_t grpc_percent_decode(struct slice text, char *to, size_t capacity);

enum { GRPC_TIMEOUT_TEXT_BYTES_MAX = 10 };

/* Parse grpc-timeout: 1 to 8 digits and a unit, H M S m u or n. Returns 0, or LOCKSTEP_EINVAL with *ret_ns
 * unchanged. */
int grpc_timeout_parse(struct slice text, uint64_t *ret_ns);

/* Write a grpc-timeout, rounded up if necessary. Returns the number of bytes written, at most
 * GRPC_TIMEOUT_TEXT_BYTES_MAX, without a terminator. */
size_t grpc_timeout_format(uint64_t ns, char *to);

/* The status for a response without grpc-status, from its HTTP status (table in the PROTOCOL-HTTP2 document). */
enum grpc_status grpc_status_of_http(int http_status);

/* The HTTP status for a call's status (comments of google/rpc/code.proto). */
int grpc_status_to_http(enum grpc_status status);

#endif
