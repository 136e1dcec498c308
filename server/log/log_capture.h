/* SPDX-License-Identifier: Apache-2.0 */
/* log_capture.h - for the JSON log: turns all that is written to standard output and standard error into JSON lines.
 * That is the output of state machines, of the relay, and of a crashing node: a failed assertion, or a message of libc.
 * The descriptors belong to the process, so there is at most one capture. */
#ifndef LOCKSTEP_SERVER_LOG_LOG_CAPTURE_H
#define LOCKSTEP_SERVER_LOG_LOG_CAPTURE_H

/* Replace both descriptors by pipes, and start the thread that reads them. Call at most once.
 * node    the name shown in each line; copied
 * ret_fd  the original standard error, which stays open until the process exits
 * EIO: no descriptors are left · ENOMEM. Thread: main. */
int log_capture_start(const char *node, int *ret_fd);

/* The descriptor that a state machine gets for its output. Without a capture, this is standard error. */
int log_capture_machine_fd(void);

/* Restore standard error, and wait at most 500 ms until the captured output is in the log. Call this before the process
 * exits. Does nothing without a capture, or in a forked child. Thread: any, and signal handlers. */
void log_capture_stop(void);

#endif
