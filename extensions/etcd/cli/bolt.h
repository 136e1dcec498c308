/* SPDX-License-Identifier: Apache-2.0 */
/* bolt.h - writes a new database file of bbolt, which is the format of etcd's snapshots: one B+tree for each bucket.
 * Thread: main. Owns: the keys in memory, and the values in a temporary file, because a tree needs its keys in
 * order. */
#ifndef LOCKSTEP_EXTENSIONS_ETCD_CLI_BOLT_H
#define LOCKSTEP_EXTENSIONS_ETCD_CLI_BOLT_H

#include <stdio.h>

#include "base/slice.h"
#include "storage/backup/backup.h"

enum { BOLT_BUCKETS = 3, BOLT_KEY_BYTES_MAX = 20 };

struct bolt {
    const char *const *names;
    struct buffer pairs[BOLT_BUCKETS];
    FILE *values;
    uint64_t values_bytes;
    int error; /* the errno of the first failure; 0 = none */
};

/* Start an empty database. `names` lists the buckets in alphabetical order, and must stay valid. A failure sets
 * bolt->error. */
void bolt_open(struct bolt *bolt, const char *const names[BOLT_BUCKETS]);
/* Also takes a zeroed struct. */
void bolt_close(struct bolt *bolt);

/* Add a pair to the bucket with this index. The keys may come in any order, each once. A failure sets bolt->error. */
void bolt_put(struct bolt *bolt, unsigned bucket, struct slice key, struct slice value);

/* Write the database through a new writer. Then read the file back from the disk, and compare every pair with what was
 * put. At last, append the SHA-256 with which a snapshot of etcd ends. At least one value must have been put.
 * Returns false with bolt->error or file->error set; the latter is ECORRUPT if the file differs. */
bool bolt_write(struct bolt *bolt, struct backup_writer *file);

#endif
