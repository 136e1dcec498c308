/* SPDX-License-Identifier: Apache-2.0 */
/* json_process.h - a transcoder that runs in a confined child process, with limits on memory and time.
 * The parent starts its own program again, as `lockstep --json-process PARENT_PID MEMORY_BYTES`.
 * Rule, worded in README.md: SV14 json-by-library. */
#ifndef LOCKSTEP_SERVER_API_HTTP_JSON_PROCESS_H
#define LOCKSTEP_SERVER_API_HTTP_JSON_PROCESS_H

#include "proto/transcode.h"

enum {
    JSON_BYTES_MAX = 256 << 20, /* of a result */
    JSON_LARGE_INPUT_BYTES =
        4 << 20, /* a larger input gets a new process, whose limit on memory grows with the input */
};

/* Each transcoder has a process, and each function blocks until that process has answered. Input that ends the process
 * or exceeds a limit gives EINVAL, and the next call starts another process. ENOMEM: no process can be started now.
 * Thread: the one that has opened the transcoder, because the process dies with that thread. */
extern const struct transcode_module json_process_module;

/* Give no transcoder's process more memory than this, whatever its input. Call before any transcoder is opened. */
void json_process_limit_memory(size_t bytes);

/* If the arguments are those of a transcoder's process, be that process and never return. A program that uses
 * json_process_module must call this first in main(). */
void json_process_main(int argc, char **argv);

#endif
