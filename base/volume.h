/* SPDX-License-Identifier: Apache-2.0 */
/* volume.h - recognises the volumes that a platform mounts for a container, whose modes the user cannot choose freely.
 * Any thread; blocks. */
#ifndef LOCKSTEP_BASE_VOLUME_H
#define LOCKSTEP_BASE_VOLUME_H

#include <stdbool.h>

/* Whether the path is mounted read-only on its own, or is a file directly in such a folder. A path that merely lies
 * somewhere on a read-only mount does not count: systemd shows a service the whole host that way, while other users
 * can still write the host's files. */
bool volume_is_read_only(const char *path);
/* The same, and the volume is in memory, as a Secret of Kubernetes is. So the file is no ordinary file of the host. */
bool volume_is_secret(const char *path);

#endif
