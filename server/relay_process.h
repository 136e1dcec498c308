/* SPDX-License-Identifier: Apache-2.0 */
/* relay_process.h - keeps the child process `lockstep shard relay` running while the node leads a shard (SH5).
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_RELAY_PROCESS_H
#define LOCKSTEP_SERVER_RELAY_PROCESS_H

#include <sys/types.h>

#include "lockstep/client.h"
#include "server/diagnostics.h"
#include "server/server.h"

/* All zero = no relay runs. */
struct relay_process {
    pid_t pid;
    uint64_t look_ns; /* the next look at a running relay, or the earliest start */
    int heartbeats;   /* while a relay runs: the pipe of its standard output */
    unsigned silent_looks;
    bool lacks_file; /* the log has said so */
};

/* Call this in every iteration. Returns when to call it again. */
uint64_t relay_process_look(struct relay_process *relay, const struct server_options *options, const struct node *node,
                            struct diagnostics *log, uint64_t now_ns);
/* Kill the relay, if one runs. A relay has no state, so it needs no orderly end. */
void relay_process_stop(struct relay_process *relay);

/* Set the files for TLS with which a node and its relay talk to other shards. */
void relay_process_files(const struct server_tls_options *tls, struct lockstep_client_options *ret);

#endif
