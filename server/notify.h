/* SPDX-License-Identifier: Apache-2.0 */
/* notify.h - tells systemd that the node is ready, how healthy the cluster is, and that its loop still runs.
 * "Ready" means that the ports are open and the log is read. A leader is not required: the first node of
 * a cluster would never finish starting. Without NOTIFY_SOCKET in the environment, all functions do nothing.
 * Thread: loop. No function blocks or allocates. Source: sd_notify(3), sd_watchdog_enabled(3). */
#ifndef LOCKSTEP_SERVER_NOTIFY_H
#define LOCKSTEP_SERVER_NOTIFY_H

#include <sys/socket.h>
#include <sys/un.h>

#include "server/log/diagnostics.h"
#include "server/node/node.h"

struct notify {
    int socket; /* -1 = there is no service manager */
    struct sockaddr_un address;
    socklen_t address_bytes;
    uint64_t watchdog_us; /* 0 = no watchdog */
    uint64_t due_ns;
};

/* Read the environment. A NOTIFY_SOCKET that cannot be used gets a log line, and the node runs without it. */
void notify_open(struct notify *notify, struct diagnostics *log);

/* Call this in every iteration, so that the watchdog kills the node if the loop hangs.
 * Returns the time of the next message, on the clock of now_ns; UINT64_MAX = never. */
uint64_t notify_poll(struct notify *notify, struct node *node, uint64_t now_ns);

/* Announce the shutdown, and close the socket. No message follows. */
void notify_stop(struct notify *notify);

#endif
