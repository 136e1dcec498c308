/* SPDX-License-Identifier: Apache-2.0 */
/* file_stamp.h - notices that a file has changed, by polling it with stat(). That also notices a switched symbolic
 * link, as in a Kubernetes secret. Any thread. */
#ifndef LOCKSTEP_SERVER_CONFIG_FILE_STAMP_H
#define LOCKSTEP_SERVER_CONFIG_FILE_STAMP_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>
#include <time.h>

#include "base/units.h"

constexpr uint64_t FILE_STAMP_POLL_NS = 500 * NS_PER_MS;

/* All zero for a missing file, and for one that cannot be read twice, such as a pipe. */
struct file_stamp {
    ino_t inode;
    off_t bytes;
    struct timespec changed;
};

/* Replace `stamp` with the file's current one. Returns whether the two differ. */
bool file_stamp_update(struct file_stamp *stamp, const char *path);

#endif
