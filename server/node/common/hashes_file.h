/* SPDX-License-Identifier: Apache-2.0 */
/* hashes_file.h - checks that the file `hashes` of a data directory can be read. Thread: any.
 *
 * That file records whether a replica has diverged (D8). Its reader ignores a missing or torn record, which a crash can
 * leave. An error of the disk or of the permissions must not pass for that. */
#ifndef LOCKSTEP_SERVER_NODE_COMMON_HASHES_FILE_H
#define LOCKSTEP_SERVER_NODE_COMMON_HASHES_FILE_H

#include "storage/disk.h"

/* Returns 0 if the file is readable or absent, or else an error with a message for the user. */
int node_hashes_file_check(const struct disk *disk, const char *directory, char *why, size_t why_capacity);

#endif
