/* SPDX-License-Identifier: Apache-2.0 */
/* status.h - fetches and prints a node's cluster overview. The node evaluates cluster health; commands only display
 * the result. Thread: main. */
#ifndef LOCKSTEP_CLI_CLUSTER_STATUS_H
#define LOCKSTEP_CLI_CLUSTER_STATUS_H

#include "cli/common/admin.h"
#include "cli/common/output.h"

enum { STATUS_TIMEOUT_MS = 2000 };

/* Fetch the overview from the first endpoint that responds. Free the result with admin_free(). On failure, returns
 * NULL and sets *ret_failure. */
Lockstep__V1__OverviewResponse *status_ask(const struct cli *cli, struct lockstep_client *client,
                                           struct admin_failure *ret_failure);
/* Print the table of positions and hashes. */
void status_print_positions(const Lockstep__V1__OverviewResponse *overview, FILE *to);
/* Print shards, quota, keys, entities and queues, if the state machine has them. */
void status_print_application(const Lockstep__V1__OverviewResponse *overview, bool is_wide);
/* Like status_print_application(), for the totals of these shards. NULL shards are skipped. Modifies the shards'
 * responses. */
void status_print_sum(const Lockstep__V1__OverviewResponse *asked, Lockstep__V1__OverviewResponse *const *shards,
                      size_t count, bool is_wide);

#endif
