/* SPDX-License-Identifier: Apache-2.0 */
/* status.h - fetches and prints a node's cluster overview. The node evaluates cluster health; commands only display
 * the result (O2). Thread: main. */
#ifndef LOCKSTEP_CLI_CLUSTER_STATUS_H
#define LOCKSTEP_CLI_CLUSTER_STATUS_H

#include "cli/common/admin.h"
#include "cli/common/output.h"

enum { STATUS_TIMEOUT_MS = 2000 };

/* Ask the first endpoint that answers.
 * ret  for admin_free(); or NULL, with the reason in ret_failure */
Lockstep__V1__OverviewResponse *status_ask(const struct cli *cli, struct lockstep_client *client,
                                           struct admin_failure *ret_failure);
/* Print the table of positions and hashes. */
void status_print_positions(const Lockstep__V1__OverviewResponse *overview, FILE *to);
/* Print shards, quota, keys, entities and queues, if the machine has them. */
void status_print_application(const Lockstep__V1__OverviewResponse *overview, bool is_wide);
/* The same for the sum of these shards, of which some may be NULL. asked  tells the time */
void status_print_sum(const Lockstep__V1__OverviewResponse *asked, Lockstep__V1__OverviewResponse *const *shards,
                      size_t count, bool is_wide);

#endif
