/* SPDX-License-Identifier: Apache-2.0 */
/* machine_output.h - follows the log files of a local cluster, and prints the state machine's lines and faults once,
 * although every replica logs them, and logs them again in a replay. Thread: main. */
#ifndef LOCKSTEP_CLI_LOCAL_MACHINE_OUTPUT_H
#define LOCKSTEP_CLI_LOCAL_MACHINE_OUTPUT_H

#include "cli/common/cli.h"
#include "cli/local/local_cluster.h"

struct machine_output;

/* Skips what the files contain, so call it before the nodes start. The arguments must stay valid. Release the result
 * with free(). NULL: not enough memory. */
struct machine_output *machine_output_open(const struct cli *cli, const struct local_cluster *cluster);

/* Print what is new. */
void machine_output_print(struct machine_output *output);

/* Call this before an upgrade. The lines of the new version's start and its faults are shown even if they are not new. */
void machine_output_forget(struct machine_output *output);

#endif
