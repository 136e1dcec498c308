/* SPDX-License-Identifier: Apache-2.0 */
/* relay_process.h - keeps the child process `lockstep shard relay` running while the node leads a shard.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_PROCESSES_RELAY_PROCESS_H
#define LOCKSTEP_SERVER_PROCESSES_RELAY_PROCESS_H

#include <sys/types.h>

#include "lockstep/client.h"
#include "server/log/diagnostics.h"
#include "server/server.h"

/* All zero = no relay runs. */
struct relay_process {
    pid_t pid;
    uint64_t look_ns;      /* time of the next check of a running relay, or of the earliest start */
    int heartbeats;        /* read end of the running relay's stdout */
    unsigned silent_looks; /* checks since the last heartbeat */
    bool lacks_file;       /* a missing certificate or key has been logged */
};

/* Call this in every iteration. Returns when to call it again. */
uint64_t relay_process_poll(struct relay_process *relay, const struct server_options *options, const struct node *node,
                            struct diagnostics *log, uint64_t now_ns);

/* Kill the relay, if one is running. A relay is stateless, and needs no graceful shutdown. */
void relay_process_stop(struct relay_process *relay);

/* Set the TLS files that the node and the relay use to connect to other shards. */
void relay_process_files(const struct server_tls_options *tls, struct lockstep_client_options *ret);

#endif
