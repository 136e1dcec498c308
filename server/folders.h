/* SPDX-License-Identifier: Apache-2.0 */
/* folders.h - checks of a node's folders, for a start and for `config check`. Thread: the starting thread. All
 * functions block, and leave the folders as they were. `why` is a sentence for people. */
#ifndef LOCKSTEP_SERVER_FOLDERS_H
#define LOCKSTEP_SERVER_FOLDERS_H

#include "server/server.h"

/* Z5: no other user may write the machine's file or its folder, unless the options turn the check off. EINVAL. */
int folders_check_plugin(const struct server_options *options, const char *path, char *why, size_t why_capacity);
/* The same for the folders of the data and the journal. */
int folders_check_writers(const struct server_options *options, char *why, size_t why_capacity);
/* U8: whether this data directory and its machines' files can only have been written by this user. Any thread. */
bool folder_is_own(const char *directory);
/* An earlier start by another user, often root, leaves files that this user cannot open. Name the first of them and
 * its owner. EIO. */
int folder_check_owner(const char *directory, char *why, size_t why_capacity);
/* The directory, or the folder in which it is to be made, must not be mounted read-only. Under systemd, all folders that
 * the unit does not name are read-only. EIO. */
int folder_check_mount(const char *directory, char *why, size_t why_capacity);
/* Time `count` flushes of 4 KiB each, into a file without a name that was filled before, like a journal.
 * took_ns  the times, the shortest first
 * ret      0, or errno */
int folder_time_flushes(const char *directory, uint64_t *took_ns, unsigned count);

#endif
