/* SPDX-License-Identifier: Apache-2.0 */
/* table.c - encodes and verifies the rows of data.mdb; table.h describes their layout.
 *
 * LMDB has no checksums and does not align values. So each record is copied out of the map and verified before use. */
#include "storage/log/table.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

enum {
    STATE_MAGIC = 0x5453534c, /* "LSST" */
    STATE_KEY = 1,
};

struct place_bytes {
    uint64_t seq;
    uint64_t spare_mark; /* see spare_page_mark() */
    uint64_t lap, offset;
    uint32_t crc;
} __attribute__((packed));

/* The spare_mark of a record whose start `boot` keeps a spare page. Any other value means that it keeps none. Releases
 * before 0.6 store a start's number there, and accept any value. So the mark needs no format level, and lapses when such
 * a release starts. */
static uint64_t spare_page_mark(uint64_t boot)
{
    return ~boot;
}

struct state_bytes {
    uint32_t magic, crc, format, group;
    uint64_t member_id, journal_id, boot, journal_bytes, frame_bytes_max, term, vote;
    struct base_bytes base;
    uint32_t last_crc;
    uint64_t last_index;
    struct place_bytes checkpoint;
    uint32_t zero;
    uint64_t flushed_seq, run_count, configuration_index, entries_bytes, install_index;
    struct snapshot_bytes snapshot;
    uint8_t manifest[sizeof(struct manifest)];
} __attribute__((packed));
static_assert(offsetof(struct state_bytes, base) == 72, "as documented");
static_assert(offsetof(struct state_bytes, last_index) == 112, "as documented");
static_assert(offsetof(struct state_bytes, flushed_seq) == 160, "as documented");
static_assert(offsetof(struct state_bytes, snapshot) == 200, "as documented");
static_assert(offsetof(struct state_bytes, manifest) == 248, "as documented");

/* The size of a state record with this many SSTables. */
static size_t state_record_bytes(uint64_t table_count)
{
    const size_t manifest_bytes = offsetof(struct manifest, tables) + table_count * sizeof(struct sstable_info);
    return offsetof(struct state_bytes, manifest) + (table_count != 0 ? manifest_bytes : 0);
}

struct run_bytes {
    uint64_t term;
    uint32_t crc, zero;
};

/* The checksum covers the row's key too, which LMDB does not protect. */
static uint32_t run_crc(const struct storage_term_run *run)
{
    const uint64_t words[2] = {run->first_index, run->term};
    return crc32c(words, sizeof words);
}

int table_state_read(const struct kv *kv, struct kv_txn *txn, struct table_state *ret)
{
    const void *value = NULL;
    size_t count = 0;
    struct state_bytes bytes;
    int rc = kv->get(txn, TABLE_STATE, STATE_KEY, &value, &count);
    if (rc != 0) return rc;

    if (count < offsetof(struct state_bytes, group)) return LOCKSTEP_ECORRUPT;
    memset(&bytes, 0, sizeof bytes);
    memcpy(&bytes, value, count < sizeof bytes ? count : sizeof bytes);

    /* Magic, crc and format have the same place in all formats, so this recognizes a record of another format and
     * length. */
    if (bytes.magic != STATE_MAGIC || bytes.crc != storage_record_crc(value, count)) return LOCKSTEP_ECORRUPT;
    *ret = (struct table_state){.format = bytes.format};
    if (!FORMAT_IS_READ(STATE_RECORD, bytes.format)) return LOCKSTEP_EVERSION;

    struct manifest manifest;
    memcpy(&manifest, bytes.manifest, sizeof manifest);
    if (manifest.count > MANIFEST_TABLES_MAX || count != state_record_bytes(manifest.count) || bytes.zero != 0)
        return LOCKSTEP_ECORRUPT;

    *ret = (struct table_state){.format = bytes.format,
                                .group = bytes.group,
                                .member_id = bytes.member_id,
                                .journal_id = bytes.journal_id,
                                .boot = bytes.boot,
                                .keeps_spare_page = bytes.checkpoint.spare_mark == spare_page_mark(bytes.boot),
                                .shape = {.bytes = bytes.journal_bytes, .frame_bytes_max = bytes.frame_bytes_max},
                                .hard_state = {.term = bytes.term, .vote = bytes.vote},
                                .base = base_from_bytes(&bytes.base),
                                .last_index = bytes.last_index,
                                .last_crc = bytes.last_crc,
                                .checkpoint = {.seq = bytes.checkpoint.seq,
                                               .boot = bytes.boot,
                                               .lap = bytes.checkpoint.lap,
                                               .offset = bytes.checkpoint.offset,
                                               .crc = bytes.checkpoint.crc},
                                .flushed_seq = bytes.flushed_seq,
                                .run_count = bytes.run_count,
                                .configuration_index = bytes.configuration_index,
                                .entries_bytes = bytes.entries_bytes,
                                .install_index = bytes.install_index,
                                .snapshot = snapshot_from_bytes(&bytes.snapshot),
                                .manifest = manifest};
    return 0;
}

int table_state_write(const struct kv *kv, struct kv_txn *txn, const struct table_state *state)
{
    /* A record without SSTables has the first layout. */
    const uint32_t format =
        state->manifest.count != 0 ? FORMAT_WRITTEN(STATE_RECORD, FORMAT_LEVEL_MIN) : FORMAT_LEVEL_FIRST;
    const uint64_t spare_mark = state->keeps_spare_page ? spare_page_mark(state->boot) : state->boot;
    struct state_bytes bytes = {.magic = STATE_MAGIC,
                                .format = format,
                                .group = state->group,
                                .member_id = state->member_id,
                                .journal_id = state->journal_id,
                                .boot = state->boot,
                                .journal_bytes = state->shape.bytes,
                                .frame_bytes_max = state->shape.frame_bytes_max,
                                .term = state->hard_state.term,
                                .vote = state->hard_state.vote,
                                .base = base_to_bytes(&state->base),
                                .last_crc = state->last_crc,
                                .last_index = state->last_index,
                                .checkpoint = {.seq = state->checkpoint.seq,
                                               .spare_mark = spare_mark,
                                               .lap = state->checkpoint.lap,
                                               .offset = state->checkpoint.offset,
                                               .crc = state->checkpoint.crc},
                                .flushed_seq = state->flushed_seq,
                                .run_count = state->run_count,
                                .configuration_index = state->configuration_index,
                                .entries_bytes = state->entries_bytes,
                                .install_index = state->install_index,
                                .snapshot = snapshot_to_bytes(&state->snapshot)};

    const size_t count = state_record_bytes(state->manifest.count);
    memcpy(bytes.manifest, &state->manifest, sizeof bytes.manifest);
    bytes.crc = storage_record_crc(&bytes, count);
    return kv->put(txn, TABLE_STATE, STATE_KEY, &bytes, count);
}

int table_finish(const struct kv *kv, struct kv_txn *txn, int error)
{
    if (error == 0) return kv->commit(txn);
    kv->abort(txn);
    return error;
}

int table_entry_read(const struct kv *kv, struct kv_txn *txn, raft_index index, const uint8_t **ret_entry,
                     struct entry_header *ret_header)
{
    const void *value = NULL;
    size_t count = 0;
    struct entry_header header;
    int rc = kv->get(txn, TABLE_ENTRIES, index, &value, &count);
    if (rc != 0) return rc;

    rc = entry_header_read(value, count, &header);
    if (rc == LOCKSTEP_EVERSION) *ret_header = header;
    if (rc != 0) return rc == LOCKSTEP_EVERSION ? rc : LOCKSTEP_ECORRUPT;

    /* Comparing the index also detects a corrupt key. */
    if (header.bytes != count || header.index != index) return LOCKSTEP_ECORRUPT;
    rc = entry_body_check(value, &header);
    if (rc != 0) return rc;

    *ret_entry = value;
    *ret_header = header;
    return 0;
}

int table_run_put(const struct kv *kv, struct kv_txn *txn, const struct storage_term_run *run)
{
    struct run_bytes bytes = {.term = run->term, .crc = run_crc(run)};
    return kv->put(txn, TABLE_RUNS, run->first_index, &bytes, sizeof bytes);
}

int table_configuration_read(const struct kv *kv, struct kv_txn *txn, raft_index index, struct configuration *ret)
{
    const void *value = NULL;
    size_t count = 0;
    int rc = kv->get(txn, TABLE_CONFIGURATIONS, index, &value, &count);
    if (rc == 0) rc = configuration_read(value, count, ret);
    return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc;
}

static int run_read(const struct kv *kv, struct kv_txn *txn, raft_index first_index, struct storage_term_run *ret)
{
    const void *value = NULL;
    size_t count = 0;
    struct run_bytes bytes;
    int rc = kv->get(txn, TABLE_RUNS, first_index, &value, &count);
    if (rc != 0) return rc;
    if (count != sizeof bytes) return LOCKSTEP_ECORRUPT;

    memcpy(&bytes, value, sizeof bytes);
    struct storage_term_run run = {.first_index = first_index, .term = bytes.term};
    if (bytes.zero != 0 || bytes.crc != run_crc(&run)) return LOCKSTEP_ECORRUPT;
    *ret = run;
    return 0;
}

int table_runs_trim(const struct kv *kv, struct kv_txn *txn, struct table_state *state, bool everything)
{
    uint64_t first = 0, next = 0;
    while (state->run_count > 0) {
        int rc = kv->first(txn, TABLE_RUNS, &first);
        if (rc == 0 && !everything) {
            /* A run ends where the next one begins, so the last run always stays. */
            rc = kv->seek(txn, TABLE_RUNS, first + 1, &next);
            if (rc == LOCKSTEP_ENOTFOUND || (rc == 0 && next > state->base.index + 1)) return 0;
        }

        if (rc == 0) rc = kv->erase(txn, TABLE_RUNS, first);
        if (rc != 0) return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc;
        state->run_count--;
    }
    return 0;
}

int table_runs_read(const struct kv *kv, struct kv_txn *txn, const struct table_state *state, uint32_t space_for_more,
                    struct storage_term_run **ret)
{
    uint64_t expected = state->run_count;
    if (expected > UINT32_MAX / 2) return LOCKSTEP_ECORRUPT;

    struct storage_term_run *runs = calloc(expected + space_for_more + 1, sizeof *runs);
    if (runs == NULL) return LOCKSTEP_ENOMEM;

    uint64_t found = 0, key = 0;
    int rc = 0;
    for (;;) {
        rc = kv->seek(txn, TABLE_RUNS, key, &key);
        if (rc != 0) break;

        rc = found == expected ? LOCKSTEP_ECORRUPT : run_read(kv, txn, key, &runs[found]);
        if (rc == 0 && found > 0 && runs[found].term <= runs[found - 1].term) rc = LOCKSTEP_ECORRUPT;
        if (rc != 0) goto fail;
        found++;
        key++;
    }
    if (rc != LOCKSTEP_ENOTFOUND) goto fail;

    /* Checksums cannot reveal a missing row, but the count in the state record does. */
    rc = LOCKSTEP_ECORRUPT;
    if (found != expected) goto fail;

    *ret = runs;
    return 0;

fail:
    free(runs);
    return rc;
}

int table_configuration_at(const struct kv *kv, struct kv_txn *txn, raft_index at, struct storage_configuration *ret)
{
    /* kv.h can only seek forwards, so scan for the last row at or before `at`. */
    uint64_t found = 0;
    for (;;) {
        uint64_t next = 0;
        int rc = kv->seek(txn, TABLE_CONFIGURATIONS, found + 1, &next);
        if (rc == LOCKSTEP_ENOTFOUND) break;
        if (rc != 0) return rc;
        if (next > at) break;
        found = next;
    }
    if (found == 0) return 0;

    int rc = table_configuration_read(kv, txn, found, &ret->configuration);
    if (rc == 0) ret->index = found;
    return rc;
}
