/* SPDX-License-Identifier: Apache-2.0 */
/* kv.h - an ordered map with transactions. Two implementations: LMDB (kv_lmdb.c) and the simulator's.
 * A key is a small table number and a u64. Only one write transaction at a time; its changes are flushed when commit
 * returns 0. Every error of commit but ENOSPC is final (R8). A read transaction is cheap and sees one committed state.
 * Its values are valid until the transaction ends, and are not aligned. The map does not detect corruption: callers
 * check the values. */
#ifndef LOCKSTEP_STORAGE_LOG_KV_H
#define LOCKSTEP_STORAGE_LOG_KV_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* KV_READ changes nothing; the caller makes sure that no other process has the map open. */
enum kv_mode { KV_READ, KV_WRITE, KV_CREATE };

struct kv_map; /* an open map */
struct kv_txn; /* a transaction, read or write */

struct kv {
    void *context;

    /* Open the map in a directory. Existing files are flushed before they are read (J3).
     * map_bytes  address space; ignored with KV_READ
     * why        on error, a message for the user
     * ENOTFOUND (no map, and `mode` does not allow creating one), ECORRUPT (a page leads to a wrong place), EVERSION,
     * EIO, ENOSPC, ENOMEM, EINVAL. Allocates. */
    int (*open)(void *context, const char *directory, enum kv_mode mode, uint64_t map_bytes, uint32_t tables,
                struct kv_map **ret, char *why, size_t why_capacity);
    void (*close)(struct kv_map *map); /* takes NULL */

    int (*begin_write)(struct kv_map *map, struct kv_txn **ret);
    int (*begin_read)(struct kv_map *map, struct kv_txn **ret);
    /* Reset a read transaction and renew it later. This is cheaper than a new transaction. */
    void (*reset)(struct kv_txn *txn);
    int (*renew)(struct kv_txn *txn);

    /* ENOSPC: the map or the disk is full; abort the transaction, and nothing is lost. */
    int (*put)(struct kv_txn *txn, uint32_t table, uint64_t key, const void *value, size_t bytes);
    int (*get)(struct kv_txn *txn, uint32_t table, uint64_t key, const void **ret, size_t *ret_bytes); /* ENOTFOUND */
    int (*erase)(struct kv_txn *txn, uint32_t table, uint64_t key);                                    /* ENOTFOUND */
    int (*first)(struct kv_txn *txn, uint32_t table, uint64_t *ret_key); /* ENOTFOUND: empty */
    int (*last)(struct kv_txn *txn, uint32_t table, uint64_t *ret_key);
    int (*seek)(struct kv_txn *txn, uint32_t table, uint64_t key, uint64_t *ret_key); /* the lowest key from `key` on */

    /* Always ends the transaction. ENOSPC: nothing was changed. EFULL: the commit's last write found no space; the disk
     * is sound, but the map must be opened again. */
    int (*commit)(struct kv_txn *txn);
    void (*abort)(struct kv_txn *txn); /* takes NULL */

    /* J6: provide `bytes` of zero-filled, flushed file after the used part. Then a transaction finds its space, and no
     * commit depends on a new file size. Call this before every write transaction: LMDB does not write a new page that
     * the transaction has freed again, and open() rejects a file that ends before its last page.
     * Writer's thread, without an open transaction. ENOSPC: nothing was changed; ECORRUPT; EIO.
     * left_bytes  keep this much of the disk free */
    int (*grow)(struct kv_map *map, uint64_t bytes, uint64_t left_bytes);

    uint64_t (*file_bytes)(struct kv_map *map);

    /* The size of the file after the last open() or grow(). Makes no system call. */
    uint64_t (*grown_bytes)(struct kv_map *map);
    /* The place in the file of a value from a read transaction; UINT64_MAX = unknown. */
    uint64_t (*offset_of)(struct kv_txn *txn, const void *value);

    /* Free space without growing the file. ret_tail_bytes: bytes after the used part, certainly usable. ret_free: bytes
     * of free pages in the used part; LMDB takes these first, but they may be fragmented. O(free pages). Conditions and
     * errors as for grow. */
    int (*space)(struct kv_map *map, uint64_t *ret_tail_bytes, uint64_t *ret_free);

    /* Replace the file with a copy that has no free pages, and tail_bytes after the used part. Only for a map that has
     * free pages, and no open transaction. After 0, the map must be closed and opened again.
     * ENOSPC: no copy could be made, and nothing was changed. EIO is final. */
    int (*shrink)(struct kv_map *map, const char *directory, uint64_t tail_bytes);
};

/* LMDB. Static. */
const struct kv *kv_lmdb(void);
/* Whether the calling thread is inside LMDB, where a crash means a corrupt page. Async-signal-safe. */
bool kv_lmdb_is_running(void);

#endif
