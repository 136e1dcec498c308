/* SPDX-License-Identifier: Apache-2.0 */
/* unit.h - helpers for all unit tests: tests that register themselves, seeds that replay, loops that scale.
 * Thread: the test's main thread. */
#ifndef LOCKSTEP_TESTS_SUPPORT_UNIT_H
#define LOCKSTEP_TESTS_SUPPORT_UNIT_H

#include <check.h>
#include <stdint.h>

/* check writes the place of each passing assertion to a file, for the parent of a forked test. These tests do not fork,
 * and the system call costs more than most of the code under test. */
#define _mark_point(file, line) ((void)0)

/* Define a test: `TEST(name) { ... }`. The tests of a file run in the order of their lines. */
#define TEST(name) TEST_LOOP(name, 0, 1)

/* Define a test that runs once for each value of `_i` from `first` to `end` - 1. */
#define TEST_LOOP(name, first, end)                                                                                    \
    static void name(int _i);                                                                                          \
    __attribute__((constructor)) static void name##_add(void)                                                          \
    {                                                                                                                  \
        static const TTest test = {#name, name, __FILE__, __LINE__};                                                   \
        unit_add_test(&test, (int)(first), (int)(end));                                                                \
    }                                                                                                                  \
    static void name(__attribute__((unused)) int _i)

/* Call `setup` before each test of this file, and `teardown` after each test that has passed. Either may be NULL. */
#define TEST_FIXTURE(setup, teardown)                                                                                  \
    __attribute__((constructor)) static void unit_fixture_add(void)                                                    \
    {                                                                                                                  \
        unit_add_fixture(__FILE__, setup, teardown);                                                                   \
    }                                                                                                                  \
    static void unit_fixture_add(void)

/* How long a test waits for an event. The limit only ends a test that has failed, so no host is too slow for it. */
enum { UNIT_WAIT_SECONDS = 100 };

/* Run the statement `step` until `condition` holds. Fails the test after UNIT_WAIT_SECONDS of real time. */
#define UNIT_WAIT_UNTIL(condition, step)                                                                               \
    for (uint64_t unit_end_s = unit_real_seconds() + UNIT_WAIT_SECONDS; !(condition);) {                               \
        if (unit_real_seconds() > unit_end_s) ck_abort_msg("waited in vain: %s", #condition);                          \
        step;                                                                                                          \
    }

/* Real time, even in a program that runs on the clock of clock.h. */
uint64_t unit_real_seconds(void);

/* Run every test of the program, without the fork that check makes by default: sanitizers and debuggers see one
 * process. A program that has no main() of its own gets a main() that only calls this function.
 * ret     EXIT_SUCCESS, or EXIT_FAILURE if a test has failed or none has run */
int unit_run(void);

/* Only the macros above call these functions, before main(). */
void unit_add_test(const TTest *test, int first, int end);
void unit_add_fixture(const char *file, void (*setup)(void), void (*teardown)(void));

/* The seed of a randomised test: LOCKSTEP_SEED (decimal or 0x...) if set, otherwise `default_seed`. The seed is
 * printed, so that a failure can be replayed. It never comes from the clock: search for rare failures by changing the
 * seed. */
uint64_t unit_seed(uint64_t default_seed);

/* Rounds of a long loop: `rounds`; a tenth (at least 1) under LOCKSTEP_SHORT (sanitizer runs); ten times as many under
 * LOCKSTEP_FULL, which beats LOCKSTEP_SHORT. */
uint64_t unit_rounds(uint64_t rounds);

/* Reserve a port of 127.0.0.1 until this process ends, even while nothing listens on it. The port is below the kernel's
 * ephemeral range, and is marked as taken in the same way as in tests/system/harness/ports.py. */
int unit_free_port(void);

/* Listen on the port as the server does, even if an earlier process left connections in TIME_WAIT. The caller closes
 * the returned socket. */
int unit_listen(int port);

/* Wait until the kernel has delivered what this thread has sent over loopback. A busy kernel may defer that work. */
void unit_loopback_flush(void);

/* A cluster id that is unique in this network namespace, because abstract socket names are made from it. A process id
 * would not do: two containers may share the socket names but not the process ids. */
uint64_t unit_cluster_id(void);

/* The number of this process's next descriptor. If two calls return the same number, no descriptor leaked between them.
 * With this number as RLIMIT_NOFILE, the process can open no more descriptors. */
int unit_next_descriptor(void);

/* Delete a folder's contents recursively; unit_folder_remove() also deletes the folder. A missing folder is no error,
 * so a teardown may run twice. */
void unit_folder_empty(const char *folder);
void unit_folder_remove(const char *folder);

/* For a text in a struct that a function returns. Within ck_assert_str_eq(), that struct would end before its use. */
static inline void unit_assert_text(const char *found, const char *wanted)
{
    ck_assert_str_eq(found, wanted);
}

#endif
