/* SPDX-License-Identifier: Apache-2.0 */
/* etcd_inside.h - the machine etcd-api, linked in and called without a runner. A breach of service.h fails the test.
 *
 * A request is written as text, by the numbers of etcd.proto:
 *     3:-7  a number      1:'key'  bytes, in which ~ is a zero byte      2:*100  so many times x      1:{...}  a message
 * Blanks are left out, and any other character is copied as it is. */
#ifndef LOCKSTEP_EXTENSIONS_ETCD_TESTS_SUPPORT_ETCD_INSIDE_H
#define LOCKSTEP_EXTENSIONS_ETCD_TESTS_SUPPORT_ETCD_INSIDE_H

#include "base/buffer.h"
#include "lockstep/service.h"
#include "statemachine/runtime.h"
#include "tests/support/direct.h"

enum etcd_resumption { ETCD_ENDS, ETCD_WAITS, ETCD_CONTINUES };

struct etcd_inside {
    struct lockstep_call step; /* must be first. The test sets age_ns and node */
    struct lockstep_machine table;

    /* The outcome of the last call. */
    int status;
    char why[256];
    struct buffer bytes, ends; /* of the responses; `ends` has a size_t for each */

    size_t announced_bytes; /* of a response in parts */
    unsigned step_count;
    void (*between_parts)(void); /* the test may set this function, which may call commands */

    /* The only stream. */
    enum etcd_resumption resumption;
    struct buffer cursor;
    struct buffer prefixes; /* with blanks between them */

    struct direct direct;
};

void etcd_inside_open(struct etcd_inside *etcd);
void etcd_inside_close(struct etcd_inside *etcd);

/* The row of a method such as "Put"; -1 = there is none. */
int etcd_inside_method(struct lockstep_bytes name);
/* Run a command or a step, and return its status. An empty text resumes the stream of Watch. */
int etcd_inside_call(struct etcd_inside *etcd, int method, struct lockstep_bytes text);
size_t etcd_inside_response_count(const struct etcd_inside *etcd);
struct lockstep_bytes etcd_inside_response(const struct etcd_inside *etcd, size_t index);

/* Let log time pass, with each tick that the machine asks for. Returns the number of ticks. */
unsigned etcd_inside_wait(struct etcd_inside *etcd, uint64_t ms);
void etcd_inside_set_quota(struct etcd_inside *etcd, uint64_t bytes);
struct application_totals etcd_inside_totals(const struct etcd_inside *etcd);

#endif
