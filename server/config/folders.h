/* SPDX-License-Identifier: Apache-2.0 */
/* folders.h - checks of a node's directories, at startup and for `config check`.
 * Thread: the main thread. All functions block, and none modifies a directory. On failure, `why` gets the message. */
#ifndef LOCKSTEP_SERVER_CONFIG_FOLDERS_H
#define LOCKSTEP_SERVER_CONFIG_FOLDERS_H

#include "server/server.h"

/* Find the configured plugin with plugin_find(). If it is missing but the data directory has stored plugins, as after
 * a restore on a new host, `why` also says how to use one of them. */
int folders_find_plugin(const struct server_options *options, char *ret_path, size_t capacity, char *why,
                        size_t why_capacity);

/* Returns EINVAL if other users can write the plugin or its directory, unless check_file_modes is off (F15). */
int folders_check_plugin(const struct server_options *options, const char *path, char *why, size_t why_capacity);

/* The same check for the data and journal directories. */
int folders_check_writers(const struct server_options *options, char *why, size_t why_capacity);

/* Whether only this user can have written the data directory and the plugins stored there (U8). Thread: any. */
bool folder_is_own(const char *directory);

/* An earlier start by another user, often root, leaves files that this user cannot open. Returns EIO, and names the
 * first such file and its owner. */
int folder_check_owner(const char *directory, char *why, size_t why_capacity);

/* Returns EIO if the directory, or the parent of a missing directory, is mounted read-only. Under systemd, that
 * applies to every directory that the unit does not list. */
int folder_check_mount(const char *directory, char *why, size_t why_capacity);

/* Time `count` flushes of 4 KiB each, into an unnamed, preallocated file, like a journal.
 * took_ns  the times, the shortest first
 * ret      0, or errno */
int folder_time_flushes(const char *directory, uint64_t *took_ns, unsigned count);

#endif
