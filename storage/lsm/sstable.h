/* SPDX-License-Identifier: Apache-2.0 */
/* sstable.h - writes and reads an SSTable: an immutable file of sorted records, DIRECTORY/ID.sst. See format.h.
 * Thread: one at a time for each writer or reader. A file may have any number of readers.
 * Rule, defined in README.md: DK5 hash-index. */
#ifndef LOCKSTEP_STORAGE_LSM_SSTABLE_H
#define LOCKSTEP_STORAGE_LSM_SSTABLE_H

#include "storage/disk.h"
#include "storage/lsm/record.h"

/* Identifies a finished SSTable, as a row of a manifest. Has no padding. A reader rejects any other file. */
struct sstable_info {
    uint64_t id;
    uint64_t file_bytes;
    struct tree_totals records; /* of all keyspaces, with tombstones */
};

enum { SSTABLE_NAME_BYTES = 21 }; /* with the final 0 */

void sstable_name(char to[SSTABLE_NAME_BYTES], uint64_t id);

/* Read the id from a file's name. false = the name has another form. */
bool sstable_name_id(const char *name, uint64_t *ret);

/* Returns 0 also if there is no such file. EIO, EINVAL. */
int sstable_remove(const struct disk *disk, const char *directory, uint64_t id);

/* The size of one SSTable with these records. An upper bound, unless most keys have hundreds of bytes. */
uint64_t sstable_estimate_bytes(struct tree_totals records);

/* --- writing --- */

struct sstable_target {
    const struct disk *disk;
    const char *directory; /* must exist; copied */
    uint64_t id;           /* an existing file with this id is replaced */
    uint64_t seed;         /* of the hash index, and stored in the file. Clients must not be able to guess it */
    bool is_temporary;     /* the file need not survive a power cut, and is never flushed */
    bool is_tiny;          /* for tests: a few records already give several tree levels and hash indexes */
    uint32_t format_level; /* the level in force (U9), or 0. Below 500, the file gets no Bloom filters */
};

struct sstable_writer;

/* Create the file. A writer's memory grows with the file, to about 10 MiB. It flushes after every MiB, because a
 * commit's flush has to wait for all unflushed data on the same disk.
 * All functions of a writer can return EIO, ENOSPC, ENOMEM and EINVAL. Every error is final: close the writer. */
int sstable_writer_open(const struct sstable_target *target, struct sstable_writer **ret);

/* Add a record. EPROTO: it is invalid, or does not come after the previous one. */
int sstable_writer_add(struct sstable_writer *writer, struct lsm_record record, const struct pair *pair);

/* Add the next bytes of a stream of records (record.h), which may be split anywhere. The bytes are copied before they
 * are checked, so they may be in memory that an untrusted process shares. EPROTO as above. */
int sstable_writer_feed(struct sstable_writer *writer, const void *bytes, size_t count);

/* The sums of the records so far, which the writer has computed itself, and the bytes that it has written. */
const struct lsm_sums *sstable_writer_sums(const struct sstable_writer *writer);
uint64_t sstable_writer_bytes(const struct sstable_writer *writer);

/* Complete the file, and make it and its name durable. It may have no records. EPROTO: the stream ends in a record. */
int sstable_writer_finish(struct sstable_writer *writer, struct sstable_info *ret);

/* Removes the file unless it was finished. Takes NULL. */
void sstable_writer_close(struct sstable_writer *writer);

/* --- reading --- */

enum sstable_access {
    SSTABLE_MAPPED,   /* for random reads. Keeps no file open. A media error raises SIGBUS: see sstable_contains() */
    SSTABLE_BUFFERED, /* for scans, with pread(). A media error is ECORRUPT */
    SSTABLE_UNCACHED, /* a buffered table whose reads bypass the page cache */
};

struct sstable;

/* Open a file, and read its footer and its list of hash indexes. The file may be removed while it is open.
 * All functions of a reader can return ECORRUPT and ENOMEM, but never EIO. This one can also return
 * ENOTFOUND, EVERSION and EINVAL. */
int sstable_open(const struct disk *disk, const char *directory, const struct sstable_info *info,
                 enum sstable_access access, struct sstable **ret);
void sstable_close(struct sstable *table); /* takes NULL */

const struct sstable_info *sstable_about(const struct sstable *table);

/* Let a mapped table cache inner blocks in up to so much memory, and at most 2 MiB. Until then it caches none. If
 * memory runs out, searches go without the cache, and leave errno unchanged. */
void sstable_limit_cache(struct sstable *table, uint64_t bytes_max);

/* A checked record of an SSTable. Only its header, sizes and key may be read directly, and only until the next search
 * in that table. */
struct sstable_entry {
    const struct lsm_record *record; /* NULL = none */
    uint64_t offset;
};

/* Look a key up in the Bloom filter and the hash index of a mapped table. The lookup has two steps, so that the
 * cache misses of several tables overlap: sstable_find() must follow sstable_find_begin() with the same key. The first
 * step returns an address that the caller should prefetch. */
const void *sstable_find_begin(struct sstable *table, struct lsm_key key);
int sstable_find(struct sstable *table, struct lsm_key key, struct sstable_entry *ret);

enum { SSTABLE_PREFETCH_KEYS_MAX = 16 };

/* Load what sstable_find() will read for these keys into the CPU cache, skipping those whose is_likely[i] is set. The
 * flag stays false only if the table certainly lacks the key. Corruption sets it, so that the lookup reports that. */
void sstable_prefetch(const struct sstable *table, const struct lsm_key *keys, size_t count, bool *is_likely);

/* The records before a bound: how many there are, and the sum of their weights. */
struct sstable_rank {
    uint64_t count;
    int64_t weight;
};

/* Logarithmic time. */
int sstable_seek(struct sstable *table, struct lsm_key bound, struct sstable_rank *ret);

/* The record that has `index` records before it, or none. Logarithmic time; constant for neighbours. */
int sstable_at(struct sstable *table, uint64_t index, struct sstable_entry *ret);

/* The totals of an entry's pair. Never reads a large value. */
struct tree_totals sstable_entry_totals(struct sstable_entry entry);

/* Read and check an entry's whole pair. It stays valid until a mapped table is closed, or until the next call on a
 * buffered table. */
int sstable_entry_pair(struct sstable *table, struct sstable_entry entry, const struct pair **ret);

/* Whether the address is in the table's mapping. Async-signal-safe. */
bool sstable_contains(const struct sstable *table, const void *address);

/* The place of hash index `number` with its filter, for reading ahead. false = there are not that many. */
bool sstable_index_extent(const struct sstable *table, size_t number, uint64_t *ret_offset, uint64_t *ret_bytes);

/* Check everything in a table that a read could touch, in steps of about `budget_bytes`.
 * position  0 at first; SSTABLE_CHECKED when the whole table is intact */
#define SSTABLE_CHECKED UINT64_MAX
int sstable_check(struct sstable *table, uint64_t *position, size_t budget_bytes);

#endif
