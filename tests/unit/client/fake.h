/* SPDX-License-Identifier: Apache-2.0 */
/* fake.h - helpers for the tests of the client library: a fake cluster (fake_cluster.py) and clients that connect to
 * this cluster and run on the test's clock (client_clock.h). Thread: the test's. */
#ifndef LOCKSTEP_TESTS_UNIT_CLIENT_FAKE_H
#define LOCKSTEP_TESTS_UNIT_CLIENT_FAKE_H

#include <check.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/types.h>

#include "lockstep/client.h"
#include "tests/support/unit.h"
#include "tests/unit/client/client_clock.h"

enum { NODES = 3 };

extern struct fake {
    pid_t pid;
    int input; /* closing this pipe ends the cluster */
    FILE *output;
    int ports[NODES];
    char all[128]; /* endpoints */
} fake;

void fake_start(const char *script, const char *protos);
void fake_stop(void);

#define POLL_UNTIL(client, condition) UNIT_WAIT_UNTIL(condition, poll_once(client))
void poll_once(struct lockstep_client *client);

/* These clients use no session unless `session` is set. */
struct lockstep_client *client_of(const char *endpoints);
struct lockstep_client *client_with(const char *endpoints, bool session);
struct lockstep_client *client_of_node(int node);
struct lockstep_result propose(struct lockstep_client *client, const char *command, uint32_t deadline_ms);
struct lockstep_result query(struct lockstep_client *client, const char *text, enum lockstep_consistency how);
/* Send an order or a question (see fake_cluster.py) to the fake cluster, and wait for the one-line answer. */
void tell(const char *format, ...) __attribute__((format(printf, 1, 2)));
void ask(const char *what, char *answer, size_t capacity);
/* How often a command reached any node; how often it was applied. */
int seen(const char *command);
int applied(const char *command);
/* The cluster will not answer the next copy of this command: from its arrival, time passes until the client cancels. */
void expect_hang(const char *command);
/* An assertion for callbacks, where a failed ck_assert() would jump out of the client's poll. The first failure is
 * reported by callbacks_were_right(), which runs in POLL_UNTIL and at the end of a test. */
void expect(bool holds, const char *what, int64_t is, const char *text);
void callbacks_were_right(void);
void check_reply(struct lockstep_result result, const char *reply);

#endif
