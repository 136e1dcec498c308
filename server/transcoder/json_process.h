/* SPDX-License-Identifier: Apache-2.0 */
/* json_process.h - runs the JSON transcoder in a sandboxed child process, with memory and time limits (SV14).
 * The node executes its own binary as `lockstep --json-process PARENT_PID MEMORY_BYTES`. */
#ifndef LOCKSTEP_SERVER_TRANSCODER_JSON_PROCESS_H
#define LOCKSTEP_SERVER_TRANSCODER_JSON_PROCESS_H

#include "proto/transcode/transcode.h"

enum {
    JSON_BYTES_MAX = 256 << 20,       /* of a result */
    JSON_LARGE_INPUT_BYTES = 4 << 20, /* larger inputs get a new process with a higher memory limit */
    JSON_PREFETCH_BYTES = 32 << 10,
};

/* Each transcoder has a process, and each function blocks until that process has answered. Input that crashes the
 * process or exceeds a limit gives EINVAL, and the next call starts another process. ENOMEM: no process can be started
 * now.
 * Thread: the one that has opened the transcoder, because the process dies with that thread. */
extern const struct transcode_module json_process_module;

/* Announce a later call of to_json() with this type and message, which are copied. The first such call converts all
 * announced messages in one exchange with the process. This is only a hint: it never changes a result, and it helps
 * only if the calls come in the same order. Announce about JSON_PREFETCH_BYTES at a time, then convert them all. */
void json_process_prefetch(struct transcoder *transcoder, struct slice type, struct slice message);

/* Cap the memory of every transcoder process, regardless of input size. Call before any transcoder is opened. */
void json_process_limit_memory(size_t bytes);

/* If the arguments select a transcoder process, run that process and never return. A program that uses
 * json_process_module must call this first in main(). */
void json_process_main(int argc, char **argv);

#endif
