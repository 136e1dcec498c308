/* SPDX-License-Identifier: Apache-2.0 */
/* link.h - the suite that every implementation of transport/shm/local_link.h must pass: Unix sockets and simulation. */
#ifndef LOCKSTEP_TESTS_UNIT_CONFORMANCE_LINK_H
#define LOCKSTEP_TESTS_UNIT_CONFORMANCE_LINK_H

#include <stdbool.h>

#include "transport/shm/local_link.h"

/* Each test program defines these. begin opens the links of two processes on one host; end skips NULL links. */
void conformance_link_begin(struct local_link *ret_links[2]);
void conformance_link_end(struct local_link *links[2]);
/* A cluster id that nobody on this host uses. */
uint64_t conformance_link_cluster(void);
/* Runs both links for a moment. Returns false once the test's time limit is reached. */
bool conformance_link_step(void);

#endif
