/* SPDX-License-Identifier: Apache-2.0 */
/* fake.h - helpers for the tests of the client library: a fake cluster (fake_cluster.py) and clients that connect to
 * this cluster. Thread: the test's. */
#ifndef LOCKSTEP_TESTS_UNIT_CLIENT_FAKE_H
#define LOCKSTEP_TESTS_UNIT_CLIENT_FAKE_H

#include <check.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/types.h>

#include "lockstep/client.h"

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
uint64_t now_ms(void);

/* Polls until `condition` holds. Fails the test after 15 seconds. */
#define POLL_UNTIL(client, condition)                                                                                  \
    do {                                                                                                               \
        uint64_t until_ms = now_ms() + 15000;                                                                          \
        while (!(condition)) {                                                                                         \
            ck_assert_msg(now_ms() < until_ms, "waited in vain: %s (%s)", #condition,                                  \
                          lockstep_client_trouble(client));                                                            \
            ck_assert_int_eq(lockstep_client_poll(client, 100), 0);                                                    \
            callbacks_were_right();                                                                                    \
        }                                                                                                              \
    } while (0)

/* These clients use no session unless `session` is set. They wait a minute for a dial or a silent node, so that a
 * stalled host causes no retries that spoil a test's counts. as_it_ships() restores the default timeouts. */
struct lockstep_client *client_of(const char *endpoints);
struct lockstep_client *client_with(const char *endpoints, bool session);
struct lockstep_client *client_of_node(int node);
void as_it_ships(struct lockstep_client *client);
/* Whether one of ten calls takes less than `ms`. A busy host delays some calls, but slow code delays all. */
bool one_in_ten_takes_less(uint32_t ms, void (*what)(void));
struct lockstep_result propose(struct lockstep_client *client, const char *command, uint32_t deadline_ms);
struct lockstep_result query(struct lockstep_client *client, const char *text, enum lockstep_consistency how);
/* Send an order or a question (see fake_cluster.py) to the fake cluster, and wait for the one-line answer. */
void tell(const char *format, ...) __attribute__((format(printf, 1, 2)));
void ask(const char *what, char *answer, size_t room);
/* How often a command reached any node; how often it was applied. */
int seen(const char *command);
int applied(const char *command);
/* An assertion for callbacks, where a failed ck_assert() would jump out of the client's poll. The first failure is
 * reported by callbacks_were_right(), which runs in POLL_UNTIL and at the end of a test. */
void expect(bool holds, const char *what, int64_t is, const char *text);
void callbacks_were_right(void);
void check_reply(struct lockstep_result result, const char *reply);

#endif
