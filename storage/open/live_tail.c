/* SPDX-License-Identifier: Apache-2.0 */
/* live_tail.c - recovers the entries that are in the journal but not yet in data.mdb. A start replays the journal,
 * loads those entries into the ring, and writes them again in frames of its own (J3). */
#include <inttypes.h>
#include <string.h>

#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/open/opening.h"

int journal_find(struct opening *o)
{
    struct storage *s = o->storage;
    const struct disk *disk = o->options->disk;
    int rc = 0;
    if (!o->has_table && o->journal_directory != o->options->directory)
        rc = storage_name_flush(disk, o->journal_directory);
    if (rc == 0 && !o->has_table) rc = journal_create(disk, o->journal_directory, s->log.table.journal_id);
    if (rc == 0) rc = journal_open(&s->journal.file, disk, o->journal_directory, false);

    /* A new incarnation needs a journal to write to. The replay still finds an empty one truncated. */
    if (rc == 0 && journal_lacks_header(&s->journal.file) && o->options->new_incarnation != NULL) {
        journal_close(&s->journal.file);
        rc = journal_create(disk, o->journal_directory, s->log.table.journal_id);
        if (rc == 0) rc = journal_open(&s->journal.file, disk, o->journal_directory, false);
    }

    switch (rc) {
    case 0: break;
    case LOCKSTEP_ENOTFOUND:
        if (o->journal_directory != o->options->directory)
            return opening_refuse(o, LOCKSTEP_EIO, /* the disk may not be mounted yet */
                                  "there is no journal in %s: mount its disk, or correct journal_dir; if the journal "
                                  "is lost, give the node an empty directory and run member replace",
                                  o->journal_directory);
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "the journal is missing: acknowledged data was lost; %s",
                              ADVICE_LOST);
    case LOCKSTEP_ELOCKED:
        return opening_refuse(o, rc,
                              "its journal in %s is in use by another process, which runs in a copy of this directory; "
                              "stop that process first, and keep only one of the directories",
                              o->journal_directory);
    case LOCKSTEP_ECORRUPT: return opening_refuse(o, rc, "the first page of its journal is corrupt; %s", ADVICE_LOST);
    case LOCKSTEP_EVERSION: return refuse_format(o, "its journal", s->journal.file.version);
    default:
        return opening_refuse(o, rc, "its journal in %s cannot be opened: %s; %s", o->journal_directory,
                              lockstep_error_text(rc), ADVICE_DISK);
    }

    if (s->journal.file.id != s->log.table.journal_id && !journal_lacks_header(&s->journal.file))
        return opening_refuse(o, LOCKSTEP_EFOREIGN,
                              "the journal in %s belongs to another directory; correct journal_dir, or %s",
                              o->journal_directory, ADVICE_LOST);
    return 0;
}

int journal_reserve(struct opening *o)
{
    struct storage *s = o->storage;
    int rc = s->journal.file.disk->reserve(s->journal.file.file, s->shape.bytes);
    if (rc == 0) return 0;
    return opening_refuse(
        o, rc, "no space for a journal of %" PRIu64 " bytes in %s: %s; free some disk space or lower [storage] journal",
        s->shape.bytes, o->journal_directory, lockstep_error_text(rc));
}

/* Replay the journal's entries that data.mdb lacks. */
static int opening_replay(struct opening *o)
{
    struct storage *s = o->storage;
    if (!o->has_table) {
        o->recovery.end = s->log.table.checkpoint;
        o->recovery.commit = s->log.table.base.index;
        return 0;
    }

    char why[512] = "";
    int rc =
        recovery_replay(&s->journal.file, s->kv, o->txn, &s->log.table, &s->log.stored_base, &o->boot,
                        o->options->patches, o->options->patch_count, o->power_lost, &o->recovery, why, sizeof why);
    if (o->recovery.missing.index != 0) missing_add(o, &o->recovery.missing);
    return rc == 0 ? 0 : opening_refuse(o, rc, "%s", why);
}

int opening_replay_with_fallback(struct opening *o)
{
    int rc = opening_replay(o);
    if (rc != LOCKSTEP_ECORRUPT || o->result->dropped_entry != 0) return rc;

    int checked = log_check(o, 0);
    if (checked != 0) return checked;
    if (o->result->dropped_entry == 0) return rc;

    o->result->missing_count = 0;
    return opening_replay(o);
}

int opening_check_truncation(struct opening *o)
{
    if (!o->recovery.truncated) return 0;
    if (o->options->new_incarnation == NULL)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "its journal was truncated: " ADVICE_TRUNCATED);

    /* This start extends the file, which hides the truncation. Record it in `boot` first. Otherwise a crash in the
     * middle of `recover` would leave a directory that looks intact, and the node could vote in the old cluster. */
    o->next.truncated = true;
    return 0;
}

int ring_fill(struct opening *o, uint32_t entry_bytes_max)
{
    struct storage *s = o->storage;
    const struct recovery *recovery = &o->recovery;
    for (size_t i = 0; i < recovery->entry_count; i++) {
        const struct recovery_entry *from = &recovery->entries[i];
        struct entry_header header;
        uint8_t *to = NULL;
        size_t count = from->bytes;
        struct entry_base last = ring_last(s->ring);

        int rc = from->bytes <= entry_bytes_max ? ring_claim(s->ring, from->bytes, &to) : LOCKSTEP_EFULL;
        if (rc != 0)
            return opening_refuse(o, LOCKSTEP_EINVAL,
                                  "its journal holds an entry of %" PRIu32 " bytes, too large for a ring of %" PRIu64
                                  "; set [limits] ring to its old, larger size",
                                  from->bytes, s->ring_bytes);

        if (from->patch != NULL)
            memcpy(to, from->patch, from->bytes);
        else
            rc = s->journal.file.disk->pread(s->journal.file.file, to, from->bytes, from->offset, &count);
        if (rc != 0) return opening_check_disk(o, rc, "its journal cannot be read");

        rc = entry_header_read(to, count, &header);
        if (rc == 0) rc = header.header_crc == from->crc ? entry_body_check(to, &header) : LOCKSTEP_ECORRUPT;
        if (rc == 0) rc = entry_chain_check(&last, &header);

        if (rc == 0 && header.type == ENTRY_CONFIGURATION) {
            struct storage_configuration *configuration = configuration_add(s, header.index);
            if (configuration == NULL) return opening_refuse(o, LOCKSTEP_ENOMEM, "out of memory; free some memory");
            rc = configuration_read(to + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES,
                                    &configuration->configuration);
            if (rc == LOCKSTEP_EVERSION)
                return refuse_format(o, "a configuration in its journal",
                                     configuration_unread_version(to + ENTRY_HEADER_BYTES));
            if (rc == 0 && ring_check(o, configuration->configuration.uncommitted_bytes_max) != 0)
                return LOCKSTEP_EINVAL;
        }

        if (rc != 0)
            return opening_refuse(o, LOCKSTEP_ECORRUPT, "entry %" PRIu64 " in its journal is corrupt; %s", from->index,
                                  ADVICE_LOST);
        ring_publish(s->ring, &header);
    }
    return 0;
}

int opening_relocate(struct opening *o)
{
    struct storage *s = o->storage;
    struct entry_base last = ring_last(s->ring);
    raft_index first = s->log.stored_base.index + 1;

    /* Until boot_commit(), a crash recovers from the old frames. So stop one lap after the old checkpoint. */
    uint64_t checkpoint_lsn = journal_lsn(&s->shape, s->log.table.checkpoint.lap, s->log.table.checkpoint.offset);
    uint64_t limit = checkpoint_lsn + journal_span(&s->shape);

    struct request request = {
        .has_hard_state = true, .hard_state = o->recovery.hard_state, .commit = o->recovery.commit, .relocation = true};
    s->journal.group_now = (struct frame_group){.group = s->log.table.group,
                                                .term = o->recovery.hard_state.term,
                                                .vote = o->recovery.hard_state.vote,
                                                .last_index = last.index,
                                                .last_crc = last.crc,
                                                .commit = o->recovery.commit};

    do {
        if (first <= last.index) {
            request.first = first;
            request.pos = ring_held(s->ring, first).pos;
            request.bytes = (uint32_t)ring_batch(s->ring, first, last.index,
                                                 s->shape.frame_bytes_max - FRAME_HEADER_BYTES_MAX, &request.last);
            request.count = (uint32_t)(request.last - first + 1);
            first = request.last + 1;
        }

        storage_batch_add(s, &request);
        if (journal_end_after(&s->journal.file, FRAME_HEADER_BYTES_MAX + request.bytes + FRAME_PAGE_BYTES) > limit)
            return opening_refuse(o, LOCKSTEP_ENOSPC,
                                  "its journal of %" PRIu64 " bytes has no space for the %" PRIu64
                                  " bytes of live entries; set [storage] journal to a larger size",
                                  s->shape.bytes, o->recovery.entries_bytes);

        int rc = storage_frame_write(s);
        if (rc != 0) return opening_check_disk(o, rc, "its journal cannot be written");
    } while (first <= last.index);
    s->journal.relocation_from_seq = 0;
    return 0;
}
