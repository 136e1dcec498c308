/* SPDX-License-Identifier: Apache-2.0 */
/* client_clock.h - runs the client library on the test's clock (tests/support/clock.h). A program links with
 * --wrap=epoll_wait and --wrap=lockstep_client_poll. While a client connects or is owed an answer, the clock does not
 * move, however slow the server is. Any other wait of a client or a tail passes at once. Thread: the test's. */
#ifndef LOCKSTEP_TESTS_UNIT_CLIENT_CLIENT_CLOCK_H
#define LOCKSTEP_TESTS_UNIT_CLIENT_CLIENT_CLOCK_H

#include <stdbool.h>

#include "lockstep/client.h"
#include "tests/support/clock.h"

/* Like poll() on the client's descriptor, for a test that has a loop of its own. */
void client_clock_wait(struct lockstep_client *client, int timeout_ms);

/* A server stays silent on purpose: while is_silent() is true, time passes although the client waits. NULL = never. */
void client_clock_silence(bool (*is_silent)(const struct lockstep_client *client));

#endif
