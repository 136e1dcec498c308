/* SPDX-License-Identifier: Apache-2.0 */
/* crash.h - in a state machine's process: writes to the board where the state machine crashes, exits or hangs. The
 * handlers only collect addresses; backtrace.h turns these into names, in another process. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_FAULTS_CRASH_H
#define LOCKSTEP_STATEMACHINE_RUNNER_FAULTS_CRASH_H

#include <signal.h>

#include "statemachine/runner/loader/plugin.h"
#include "statemachine/runner/runner.h"

/* At this signal the process records the backtrace of a call that hangs, and continues. */
#define CRASH_SIGNAL_HANG SIGUSR2

/* Install the handlers, on the state machine thread. Call this after confinement_enter(), which disables earlier
 * exit handlers, and before plugin_load(), because a language's runtime may put handlers of its own in front.
 * plugin  zeroed; plugin_load() fills it later
 * path    of the plugin, for a core dump. All three pointers must stay valid. */
void crash_watch(struct channel_board *board, const struct plugin *plugin, char *path);

/* `read_stack` of struct runner_env, after crash_watch(). */
void crash_read_stack(uint32_t ret_offsets[BACKTRACE_CALLS_MAX]);

/* `record_crash` of struct runner_env, after crash_watch(). */
void crash_record_explanation(const char *cause, const uintptr_t *addresses, size_t address_count);

/* Let this runner decide whether a SIGBUS is an error of the disk; NULL = none does. */
void crash_watch_runner(struct runner *runner);

/* This process is a forked reader with a board of its own. Its next SIGALRM records a backtrace, and the one after
 * that ends the process. Without an earlier crash_watch(), the first one does. */
void crash_watch_reader(struct channel_board *board);

/* End this reader with SIGVTALRM once its call has used this much CPU time without progress, unless the call has
 * changed its limit. */
void crash_limit_reader_cpu(uint64_t ms);

/* The calling thread is the writer of snapshots. */
void crash_watch_writer(void);

#endif
