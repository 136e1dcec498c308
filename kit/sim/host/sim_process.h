/* SPDX-License-Identifier: Apache-2.0 */
/* sim_process.h - the child processes of a simulated host: real runners and channels, on one thread.
 * The state machines of a host work when its thread NODE_MACHINE does, their snapshot writers with NODE_SNAPSHOTS. */
#ifndef LOCKSTEP_KIT_SIM_HOST_SIM_PROCESS_H
#define LOCKSTEP_KIT_SIM_HOST_SIM_PROCESS_H

#include "server/node/node.h"

struct sim_host;
struct sim_process;

/* Make a version's file for a simulated disk. `content` stands for the code, and must stay valid. */
struct plugin_file sim_plugin_file(const char *content, const struct lockstep_machine *table);

/* `process_start` of struct node_env; the context is the host. */
int sim_process_start(void *context, const char *directory, const struct runner_setup *setup,
                      struct node_process **ret);
/* Let this thread of each of the host's processes work once. true = there is more to do at once. */
bool sim_processes_work(struct sim_host *host, enum runner_thread thread);
/* Whether a thread of a running process is in sim_process_hang(). */
bool sim_processes_hang(const struct sim_host *host);
/* Kill all processes of the host, as the memory killer would. */
void sim_processes_kill(struct sim_host *host);

/* For a state machine, in any of its calls but close(): its process, a crash of that process, and a call that never
 * returns.
 * The state machine's close() is still called, and must free everything. */
const struct node_process *sim_process_self(void);
struct runner *sim_process_runner(void);
_Noreturn void sim_process_crash(void);
_Noreturn void sim_process_hang(void);
/* The present call takes so much simulated time. The runner's clock shows that at once, and the calling thread of the
 * host does its next work that much later. */
void sim_process_spend(uint64_t ns);

#endif
