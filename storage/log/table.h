/* SPDX-License-Identifier: Apache-2.0 */
/* table.h - the tables in data.mdb: committed entries by index, term runs by first index, configurations by the index
 * of their entry, and the state record, which is always written in the same transaction as the entries that it
 * describes (J4). Every value carries a checksum, because LMDB does not detect corruption. A gap in the indexes is
 * corruption, too.
 *
 * state   0 magic u32  4 crc u32 (bytes 8..)  8 format u32  12 group u32  16 member_id  24 journal_id  32 boot
 *        40 journal bytes  48 frame_bytes_max  56 term  64 vote
 *        72 base: index, term, next_position, time_ns, crc (u32)   108 last_crc u32  112 last_index
 *       120 checkpoint: seq, spare_mark, lap, offset, crc (u32)  156 zero u32  160 flushed_seq  168 run_count
 *       176 configuration_index  184 entries_bytes  192 install_index  200 snapshot (snapshot/file.h)
 *       248 only with SSTables: struct manifest (snapshot/manifest.h), without its unused rows
 * run     0 term u64  8 crc u32 (first index, term)  12 zero u32
 * configuration: as in its entry; the row stays when the entry is compacted (R6) */
#ifndef LOCKSTEP_STORAGE_LOG_TABLE_H
#define LOCKSTEP_STORAGE_LOG_TABLE_H

#include <stdint.h>

#include "proto/log/entry.h"
#include "storage/log/journal.h"
#include "storage/log/kv.h"
#include "storage/snapshot/file.h"
#include "storage/storage.h"

enum {
    TABLE_STATE = 0,
    TABLE_ENTRIES = 1,
    TABLE_RUNS = 2,
    TABLE_CONFIGURATIONS = 3,
    TABLES = 4,
};

struct table_state {
    uint32_t format; /* as read; the only field that is set after EVERSION */
    uint32_t group;
    raft_member member_id;
    uint64_t journal_id;
    uint64_t boot;         /* recovery reads the frames of this start only (J3) */
    bool keeps_spare_page; /* that start keeps a page after its newest frame (J15); releases before 0.6 do not */
    struct journal_shape shape;
    struct storage_hard_state hard_state;
    struct entry_base base;
    raft_index last_index; /* newest entry in data.mdb; base.index if there is none */
    uint32_t last_crc;
    /* Up to here, all entries are stored or dead, and no hard state is newer than hard_state. */
    struct journal_place checkpoint;
    uint64_t flushed_seq;           /* newest frame known to be flushed: a bad frame up to this seq is corruption */
    uint64_t run_count;             /* the first run may begin at or below the base */
    raft_index configuration_index; /* of the newest configuration entry; 0 = the bootstrap record's configuration */
    uint64_t entries_bytes;         /* of entries base + 1 .. last_index */
    /* Entries in frames before this install's record are dead; 0 = the checkpoint has passed the record. */
    raft_index install_index;
    struct storage_snapshot snapshot; /* in force; index 0 = none */
    struct manifest manifest;         /* of that snapshot */
};

/* ENOTFOUND: never written; ECORRUPT; EVERSION: see ret->format. */
int table_state_read(const struct kv *kv, struct kv_txn *txn, struct table_state *ret);
/* ENOSPC; EIO is final. */
int table_state_write(const struct kv *kv, struct kv_txn *txn, const struct table_state *state);
/* End a write transaction: commit if `error` is 0; otherwise abort, unless txn is NULL, and return `error`. */
int table_finish(const struct kv *kv, struct kv_txn *txn, int error);

/* Read and check a stored entry. *ret_entry points into LMDB's map and is valid until the transaction ends. ENOTFOUND;
 * ECORRUPT; EIO; EVERSION: see ret_header->version. */
int table_entry_read(const struct kv *kv, struct kv_txn *txn, raft_index index, const uint8_t **ret_entry,
                     struct entry_header *ret_header);

int table_run_put(const struct kv *kv, struct kv_txn *txn, const struct storage_term_run *run);
/* Erase the runs that end at or below the base; with `everything`, all runs. */
int table_runs_trim(const struct kv *kv, struct kv_txn *txn, struct table_state *state, bool everything);
/* Read all runs, ascending; free() them. ECORRUPT: corrupt, or not state->run_count runs. ENOMEM. */
int table_runs_read(const struct kv *kv, struct kv_txn *txn, const struct table_state *state, uint32_t space_for_more,
                    struct storage_term_run **ret);

/* ECORRUPT: corrupt or missing; EVERSION; EIO. */
int table_configuration_read(const struct kv *kv, struct kv_txn *txn, raft_index index, struct configuration *ret);
/* The configuration in force at entry `at`. Without a row up to there, *ret is unchanged. Errors as above. */
int table_configuration_at(const struct kv *kv, struct kv_txn *txn, raft_index at, struct storage_configuration *ret);

#endif
