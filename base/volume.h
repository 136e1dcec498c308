/* SPDX-License-Identifier: Apache-2.0 */
/* volume.h - recognises the volumes that a platform mounts for a container, whose modes the user cannot choose freely.
 * Any thread; blocks. */
#ifndef LOCKSTEP_BASE_VOLUME_H
#define LOCKSTEP_BASE_VOLUME_H

#include <stdbool.h>

/* Whether no other user can write this directory, whatever its mode: the directory is a read-only volume that the
 * kubelet has made, or a file system in memory that is read-only in all its mounts. A read-only mount alone does not
 * count: systemd and Docker show the host's directories that way, while the host's users can still write them. */
bool volume_is_read_only(const char *folder);
/* Whether the file lies directly in a Secret of Kubernetes, which the host's other users cannot reach. */
bool volume_is_secret(const char *path);

#endif
