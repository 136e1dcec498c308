/* SPDX-License-Identifier: Apache-2.0 */
/* recovery.h - reads the journal at a start: the live entries that are not in data.mdb yet, the hard state, the commit
 * index.
 * Thread: the opener's. Reads only; storage_open() then makes the result durable (J3).
 * J2: flushed_seq tells a corrupt frame from a torn tail. J7: patches supply the missing entries.
 * J15: frames that run into the end of the file prove that it was truncated.
 * J4: the frames after the checkpoint are replayed in order. The higher term wins; within a term, a vote wins over no
 * vote. */
#ifndef LOCKSTEP_STORAGE_LOG_RECOVERY_H
#define LOCKSTEP_STORAGE_LOG_RECOVERY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "storage/directory/boot.h"
#include "storage/log/journal.h"
#include "storage/log/kv.h"
#include "storage/log/table.h"

/* A live entry, and its place in the journal. */
struct recovery_entry {
    raft_index index;
    raft_term term;
    uint64_t offset;
    uint32_t bytes, crc, previous_crc; /* bytes 0 = the entry is missing; crc may be unknown then */
    bool crc_known;
    bool dead;            /* a later entry of the same frame truncated this entry */
    const uint8_t *patch; /* use these bytes instead of those at offset; NULL = none */
};

struct recovery {
    struct storage_hard_state hard_state;
    raft_index commit;
    struct journal_place end;       /* after the last good frame; also set on error */
    struct recovery_entry *entries; /* entries that are not in data.mdb, ascending; free() */
    size_t entry_count;
    uint64_t entries_bytes;
    /* The journal was truncated, and the result is what remains. Promises may be lost, so only a new incarnation or a
     * stale backup may use it. */
    bool truncated;
    struct storage_missing missing; /* after ECORRUPT: the entries to supply; index 0 = no entry would help */
};

/* Replay the journal after state->checkpoint on top of data.mdb, as txn shows it. stored: the last entry in data.mdb.
 * If state->snapshot ends after that entry (J7), the result has only the entries that follow the snapshot.
 * boot        the directory's starts: a frame of any other start is rejected (J14). NULL: `boot` cannot be read
 * power_lost  the host went down before frames were flushed: the first unreadable frame ends the journal, even if
 *             frames follow. Where data.mdb contradicts an older frame, data.mdb is right
 * why         on error a message for the user that names the corruption
 * ECORRUPT, EVERSION, EIO, ENOMEM. A truncation is not an error: check ret->truncated. Allocates. */
int recovery_replay(const struct journal *journal, const struct kv *kv, struct kv_txn *txn,
                    const struct table_state *state, const struct entry_base *stored, const struct boot *boot,
                    const struct storage_patch *patches, uint32_t patch_count, bool power_lost, struct recovery *ret,
                    char *why, size_t why_capacity);
void recovery_free(struct recovery *recovery);

/* Parse the entries of a frame, for replay and for the fuzzer. Fills at most `capacity` entries; offsets are relative
 * to `entries`.
 * bytes  the frame's entries_bytes. ECORRUPT: the bytes are not exactly `count` whole entries of this group. */
int recovery_parse_entries(const uint8_t *entries, uint32_t bytes, uint32_t count, uint32_t group,
                           struct recovery_entry *ret, size_t capacity);

#endif
