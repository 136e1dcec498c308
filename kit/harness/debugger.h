/* SPDX-License-Identifier: Apache-2.0 */
/* debugger.h - puts a child process of the kit under an interactive gdb. gdb shares the kit's terminal, and gets
 * Ctrl-C.
 * Thread: main. Only one gdb runs at a time. */
#ifndef LOCKSTEP_KIT_HARNESS_DEBUGGER_H
#define LOCKSTEP_KIT_HARNESS_DEBUGGER_H

#include "kit/harness/child_process.h"

/* Attach gdb to a child process that has loaded its state machine. gdb runs the commands and shows its prompt. The
 * function returns when gdb has stopped the process, so the next call waits for gdb's `continue`, without a timeout.
 * child_process_stop() waits until the user has left gdb, and so does a call that fails.
 * commands  such as {"break deposit", "continue", NULL}
 * The program exits with an error if gdb is missing or cannot attach. */
void debugger_attach(struct child_process *child, const char *const *commands);

/* The same for the replay of a real log: gdb continues, with a breakpoint in each of the user's handlers.
 * Returns false, without starting gdb, if the plugin has no line information for any handler. */
bool debugger_attach_to_handlers(struct child_process *child);

/* The number of child processes that have loaded a state machine so far. */
unsigned debugger_child_count(void);

/* Attach gdb to the process that raises debugger_child_count() to this number. */
void debugger_await_child(unsigned number);

/* Whether any debugger is attached to the process. */
bool debugger_holds(pid_t pid);

/* --- for child_process.c --- */

/* Like fork() before an exec, but a debugger with `follow-fork-mode child` stays in this process. */
pid_t debugger_fork_unseen(void);

/* Count the child, and attach gdb if debugger_await_child() asked for this one. */
void debugger_on_load(struct child_process *child);

/* If gdb was attached to the process, let the process exit, and wait until gdb has ended. */
void debugger_on_end(struct child_process *child);

#endif
