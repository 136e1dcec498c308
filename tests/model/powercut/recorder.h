/* SPDX-License-Identifier: Apache-2.0 */
/* recorder.h - a program's interface to the preloaded recorder (LD_PRELOAD). Without a recorder the weak symbols are
 * NULL. An unmodified program is recorded through the environment: RECORDER_DIRECTORY, RECORDER_TRACE (appended to) and
 * RECORDER_KILL_WHILE, a path. While that path exists, a SIGKILL replaces the next operation. A kill from outside could
 * come between a call and its record. */
#ifndef LOCKSTEP_TESTS_MODEL_POWERCUT_RECORDER_H
#define LOCKSTEP_TESTS_MODEL_POWERCUT_RECORDER_H

#include <stdint.h>

#pragma weak recorder_start
#pragma weak recorder_note
#pragma weak recorder_kill_after

/* Append all later changes below `directory` (absolute, existing) to the descriptor `trace`. Call once per process. */
void recorder_start(const char *directory, int trace);
void recorder_note(const void *bytes, uint32_t count);
/* Allow `count` more operations, then send SIGKILL to this process in place of the next operation. */
void recorder_kill_after(uint64_t count);

#endif
