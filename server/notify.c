/* SPDX-License-Identifier: Apache-2.0 */
/* notify.c - implements systemd's sd_notify protocol, which consists of text datagrams on a Unix socket.
 *
 * The socket never blocks, so a message is dropped if systemd's queue is full. That is harmless, because each
 * periodic message repeats the whole state. */
#include "server/notify.h"

#include <errno.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "server/node/health/overview.h"

enum { NOTIFY_EVERY_US = 1000000, NOTIFY_MESSAGE_BYTES = 2048 };

/* The numeric value of an environment variable, or 0 if the variable is not set. */
static uint64_t notify_variable(const char *name)
{
    const char *text = getenv(name);
    return text != NULL ? strtoull(text, NULL, 10) : 0;
}

/* Open the socket for `name`, which is a path, or begins with "@" for the abstract namespace. Returns 0 or an errno. */
static int notify_socket_open(struct notify *notify, const char *name)
{
    size_t name_bytes = strlen(name);
    if ((name[0] != '/' && name[0] != '@') || name_bytes >= sizeof notify->address.sun_path) return EINVAL;

    notify->address.sun_family = AF_UNIX;
    memcpy(notify->address.sun_path, name, name_bytes);
    if (name[0] == '@') notify->address.sun_path[0] = 0;
    notify->address_bytes = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + name_bytes);

    notify->socket = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    return notify->socket >= 0 ? 0 : errno;
}

void notify_open(struct notify *notify, struct diagnostics *log)
{
    const char *name = getenv("NOTIFY_SOCKET");
    *notify = (struct notify){.socket = -1};
    if (name == NULL || name[0] == 0) return;

    int error = notify_socket_open(notify, name);
    if (error != 0)
        diagnostics_format(log, NODE_LOG_WARN, "server",
                           "the service manager will not learn that this node is ready: NOTIFY_SOCKET=%.200s: %s", name,
                           strerror(error));

    /* The variables may be inherited from a parent that systemd watches instead of this process. */
    uint64_t watched = notify_variable("WATCHDOG_PID");
    if (watched == 0 || watched == (uint64_t)getpid()) notify->watchdog_us = notify_variable("WATCHDOG_USEC");
}

static void notify_send(const struct notify *notify, const char *message)
{
    (void)sendto(notify->socket, message, strlen(message), MSG_NOSIGNAL, (const struct sockaddr *)&notify->address,
                 notify->address_bytes);
}

/* Append the line for `systemctl status`, such as "STATUS=Working normally; n2 follows n1". A newline would end the
 * field, but the overview's texts contain none. */
static void notify_append_status(const struct overview *o, char message[NOTIFY_MESSAGE_BYTES])
{
    const struct overview_node *self = &o->nodes[o->self];

    text_append(message, NOTIFY_MESSAGE_BYTES, "STATUS=%s", o->headline);
    if (o->leader == o->self)
        text_append(message, NOTIFY_MESSAGE_BYTES, "; %s leads", self->listed.name);
    else if (o->leader != OVERVIEW_NOBODY)
        text_append(message, NOTIFY_MESSAGE_BYTES, "; %s follows %s", self->listed.name,
                    o->nodes[o->leader].listed.name);

    if (o->problem_count > 0 && o->problems[0].level > LEVEL_INFO)
        text_append(message, NOTIFY_MESSAGE_BYTES, ". %s", o->problems[0].text);
    text_append(message, NOTIFY_MESSAGE_BYTES, "\n");
}

uint64_t notify_poll(struct notify *notify, struct node *node, uint64_t now_ns)
{
    if (notify->socket < 0) return UINT64_MAX;
    if (now_ns < notify->due_ns) return notify->due_ns;

    char message[NOTIFY_MESSAGE_BYTES] = "READY=1\n";
    uint64_t every_us = NOTIFY_EVERY_US;
    notify_append_status(node_overview(node), message);
    if (notify->watchdog_us != 0) {
        text_append(message, sizeof message, "WATCHDOG=1\n");

        /* Send three messages per watchdog period, so that one can be dropped. */
        every_us = MIN(every_us, notify->watchdog_us / 3);
    }

    notify_send(notify, message);
    notify->due_ns = now_ns + every_us * 1000;
    return notify->due_ns;
}

void notify_stop(struct notify *notify)
{
    if (notify->socket < 0) return;

    notify_send(notify, "STOPPING=1\nSTATUS=Stopping\n");
    (void)close(notify->socket);
    notify->socket = -1;
}
