/* SPDX-License-Identifier: Apache-2.0 */
/* stored_log.c - opens data.mdb during a start, and verifies what it holds: the state record, the entries, their terms,
 * the configurations, and the snapshot that it names. log_patch() repairs entries from copies. */
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/directory/version_file.h"
#include "storage/open/opening.h"

int table_open(struct opening *o)
{
    struct storage *s = o->storage;
    const struct storage_options *options = o->options;

    /* Once a start has completed, a missing data.mdb means lost promises, and must not be silently recreated. */
    enum kv_mode mode = o->boot.stored != 0 ? KV_WRITE : KV_CREATE;
    int rc = options->kv->open(options->kv->context, options->directory, mode, options->map_bytes, TABLES, &s->map,
                               o->why, o->why_capacity);
    if (rc != 0) return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc;

    rc = options->kv->begin_read(s->map, &o->txn);
    if (rc != 0) return opening_check_disk(o, rc, "data.mdb cannot be read");
    rc = table_state_read(options->kv, o->txn, &s->log.table);

    /* An empty data.mdb is expected as long as no start has completed. has_table stays false in that case. */
    if (rc == LOCKSTEP_ENOTFOUND && o->boot.stored == 0) return 0;
    switch (rc) {
    case 0: break;
    case LOCKSTEP_ENOTFOUND:
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "its log was lost: data.mdb is empty; %s", ADVICE_LOST);
    case LOCKSTEP_EVERSION: return refuse_format(o, "the state record in data.mdb", s->log.table.format);
    default:
        return opening_refuse(o, rc, "the state record in data.mdb is corrupt, votes may be lost; %s", ADVICE_LOST);
    }

    if (s->log.table.member_id != options->member_id || s->log.table.group != options->group)
        return opening_refuse(o, LOCKSTEP_EFOREIGN,
                              "data.mdb belongs to member %016" PRIx64 ", group %" PRIu32 ", this is %016" PRIx64
                              ", group %" PRIu32 "; %s",
                              s->log.table.member_id, s->log.table.group, options->member_id, options->group,
                              ADVICE_LOST);

    /* A crash during a start leaves data.mdb at one of these two starts; see the table at the top of open.c (J14). */
    if (s->log.table.boot != o->boot.boot && s->log.table.boot != o->boot.stored)
        return opening_refuse(o, LOCKSTEP_ECORRUPT,
                              "data.mdb is from start %" PRIu64 " and the file 'boot' from start %" PRIu64
                              ": " ADVICE_TIMES,
                              boot_counter(s->log.table.boot), boot_counter(o->boot.boot));

    /* The state machine restores the snapshot and then applies the log, so there must be no gap between the two. */
    const struct table_state *table = &s->log.table;
    raft_index snapshot = table->snapshot.base.index;
    if (table->base.index > snapshot || snapshot > table->last_index)
        return opening_refuse(o, LOCKSTEP_ECORRUPT,
                              "data.mdb has compacted its log up to entry %" PRIu64 " and has no snapshot of it; %s",
                              table->base.index, ADVICE_LOST);

    o->has_table = true;
    return 0;
}

int snapshots_check(struct opening *o)
{
    char name[SNAPSHOT_NAME_BYTES] = "";
    uint32_t version = 0;
    if (!o->has_table) return 0;

    int rc = storage_snapshot_check(o->storage, o->options->replacement != NULL, name, &version);
    o->result->snapshot_corrupt = rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EIO;
    switch (rc) {
    case 0: return 0;
    case LOCKSTEP_EVERSION: return refuse_format(o, name, version);
    case LOCKSTEP_ECORRUPT: return opening_refuse(o, rc, "%s is corrupt or missing; %s", name, ADVICE_STATE);
    case LOCKSTEP_EIO:
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "%s cannot be read: %s; %s", name, lockstep_error_text(rc),
                              ADVICE_STATE);
    default: return opening_refuse(o, rc, "%s cannot be read: %s; %s", name, lockstep_error_text(rc), ADVICE_DISK);
    }
}

int snapshots_recover(struct opening *o)
{
    return opening_check_disk(o, storage_snapshot_recover(o->storage),
                              "leftover snapshot files cannot be read or removed");
}

void table_bootstrap(struct opening *o)
{
    const struct storage_options *options = o->options;
    o->storage->log.table = (struct table_state){.group = options->group,
                                                 .member_id = options->member_id,
                                                 .journal_id = o->boot.journal_id,
                                                 .base = options->bootstrap,
                                                 .last_index = options->bootstrap.index,
                                                 .last_crc = options->bootstrap.crc,
                                                 .checkpoint = journal_bootstrap()};
}

int log_patch(struct opening *o)
{
    struct storage *s = o->storage;
    const struct table_state *table = &s->log.table;
    for (uint32_t i = 0; o->has_table && i < o->options->patch_count; i++) {
        const struct storage_patch *patch = &o->options->patches[i];
        const uint8_t *entry = NULL;
        struct entry_header header;
        struct kv_txn *txn = NULL;

        /* Patches for later entries belong to the journal, and opening_replay() uses those. */
        if (patch->index <= table->base.index || patch->index > table->last_index) continue;
        if (table_entry_read(s->kv, o->txn, patch->index, &entry, &header) == 0) continue;

        s->kv->abort(o->txn); /* an open read transaction would keep old pages in use */
        o->txn = NULL;
        int rc = storage_grow(s, patch->bytes);
        if (rc == 0) rc = s->kv->begin_write(s->map, &txn);
        if (rc == 0) rc = s->kv->put(txn, TABLE_ENTRIES, patch->index, patch->entry, patch->bytes);
        rc = table_finish(s->kv, txn, rc);
        if (rc == 0) rc = s->kv->begin_read(s->map, &o->txn);
        if (rc != 0)
            return opening_refuse(o, rc, "entry %" PRIu64 " in data.mdb is corrupt and cannot be repaired: %s; %s",
                                  patch->index, lockstep_error_text(rc), ADVICE_LOST);
    }
    return 0;
}

int log_check(struct opening *o, raft_index first)
{
    struct storage *s = o->storage;
    struct table_state *table = &s->log.table;
    uint64_t bytes_after_snapshot = 0;
    struct storage_missing run = {0}; /* the current run of consecutive bad entries; index 0 = none */
    uint32_t expected = table->last_crc;
    raft_index bad = 0; /* the lowest bad entry */

    for (raft_index i = table->last_index; o->has_table && i > table->base.index && i >= first; i--) {
        const uint8_t *entry = NULL;
        struct entry_header header;
        int rc = table_entry_read(s->kv, o->txn, i, &entry, &header);
        if (rc == LOCKSTEP_EVERSION) return refuse_format(o, "an entry in data.mdb", header.version);
        if (rc == LOCKSTEP_EIO || rc == LOCKSTEP_ENOMEM) return opening_check_disk(o, rc, "data.mdb cannot be read");

        /* Below a bad entry the chain is broken and the expected checksum is unknown, so any readable entry ends the
         * run. */
        bool good = rc == 0 && (run.index != 0 || header.header_crc == expected);
        if (good && run.index != 0) missing_add(o, &run);
        if (good) {
            run.index = 0;
            expected = header.previous_crc;
            if (i > table->snapshot.base.index) bytes_after_snapshot += header.bytes;
            continue;
        }

        /* The snapshot already contains the effect of this entry, so no repair is needed. Treat the log as compacted
         * up to the snapshot, which only costs the older entries that were kept for lagging followers. */
        if (i <= table->snapshot.base.index) {
            o->result->dropped_entry = i;
            table->base = table->snapshot.base;
            expected = table->base.crc;
            break;
        }

        bad = i;
        if (run.index == 0) run = (struct storage_missing){.index = i, .crc = expected};
        run.first = i;
    }
    if (o->result->dropped_entry != 0 || o->options->replacement != NULL) table->entries_bytes = bytes_after_snapshot;

    if (run.index != 0) missing_add(o, &run);
    bool reaches_base = o->has_table && first <= table->base.index + 1;
    if (bad == 0 && reaches_base && expected != table->base.crc)
        bad = table->base.index + 1; /* no other record names this entry's checksum */

    if (bad == 0) return 0;
    return opening_refuse(o, LOCKSTEP_ECORRUPT, "entry %" PRIu64 " in data.mdb is corrupt or missing; %s", bad,
                          ADVICE_LOST);
}

int table_last(struct opening *o)
{
    struct storage *s = o->storage;
    uint64_t last = 0;
    if (!o->has_table || s->log.table.last_index == s->log.table.base.index) {
        s->log.stored_base = s->log.table.base;
        return 0;
    }

    int rc = s->kv->last(o->txn, TABLE_ENTRIES, &last);
    const uint8_t *entry = NULL;
    struct entry_header header;
    if (rc == 0) rc = table_entry_read(s->kv, o->txn, s->log.table.last_index, &entry, &header);
    if (rc == LOCKSTEP_EVERSION) return refuse_format(o, "an entry in data.mdb", header.version);
    if (rc == LOCKSTEP_EIO) return opening_check_disk(o, rc, "data.mdb cannot be read");

    if (rc != 0 || last != s->log.table.last_index || header.header_crc != s->log.table.last_crc)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "entry %" PRIu64 " in data.mdb is corrupt or missing; %s",
                              s->log.table.last_index, ADVICE_LOST);

    s->log.stored_base = entry_base_after(&header);
    return 0;
}

int configuration_stored(struct opening *o)
{
    struct storage *s = o->storage;
    if (!o->has_table || s->log.table.configuration_index == 0) return 0;

    struct storage_configuration *stored = configuration_add(s, s->log.table.configuration_index);
    if (stored == NULL) return opening_refuse(o, LOCKSTEP_ENOMEM, "out of memory; free some memory");
    int rc = table_configuration_read(s->kv, o->txn, stored->index, &stored->configuration);
    if (rc == 0) return 0;

    const void *value = NULL;
    size_t count = 0;
    if (rc == LOCKSTEP_EVERSION && s->kv->get(o->txn, TABLE_CONFIGURATIONS, stored->index, &value, &count) == 0)
        return refuse_format(o, "a configuration in data.mdb", configuration_unread_version(value));
    return opening_refuse(o, rc, "the configuration of entry %" PRIu64 " in data.mdb is corrupt or missing; %s",
                          stored->index, ADVICE_LOST);
}

uint32_t opening_newest_level(const struct opening *o)
{
    const struct storage *s = o->storage;
    const uint32_t count = s->configuration_count;
    return MAX(o->next.format_level, count != 0 ? s->configurations[count - 1].configuration.format_level : 0);
}

/* Find the versions of the state machine from the snapshot on. An unreadable configuration is left out, because the
 * code that needs it reports the corruption. */
static void opening_find_versions(const struct opening *o, struct version_needs *ret)
{
    const struct storage *s = o->storage;
    struct storage_configuration next = {.configuration.machine.active.runtime = o->options->bootstrap_runtime};
    *ret = (struct version_needs){.base = s->log.table.snapshot.base.index};

    if (!o->has_table || table_configuration_at(s->kv, o->txn, ret->base, &next) == 0) version_needs_follow(ret, &next);

    next.index = ret->base;
    while (o->has_table && s->kv->seek(o->txn, TABLE_CONFIGURATIONS, next.index + 1, &next.index) == 0 &&
           next.index < s->log.table.configuration_index)
        if (table_configuration_read(s->kv, o->txn, next.index, &next.configuration) == 0)
            version_needs_follow(ret, &next);

    for (uint32_t i = 0; i < s->configuration_count; i++) version_needs_follow(ret, &s->configurations[i]);
}

int opening_check_age(struct opening *o)
{
    if (ring_last(o->storage->ring).index == 0) return 0;

    struct version_needs versions;
    opening_find_versions(o, &versions);

    const char *reason = version_needs_too_old(&versions, opening_newest_level(o));
    return reason == NULL ? 0 : opening_refuse(o, LOCKSTEP_EVERSION, "its cluster %s", reason);
}

int recovered_runs(struct opening *o, uint32_t *ret_count)
{
    struct storage *s = o->storage;
    const struct recovery *recovery = &o->recovery;
    uint32_t more = (uint32_t)recovery->entry_count + 1; /* + 1 for a new incarnation */
    int rc = table_runs_read(s->kv, o->txn, &s->log.table, more, &s->runs);
    if (rc == LOCKSTEP_ENOMEM) return opening_refuse(o, rc, "out of memory; free some memory");

    /* The newest run must have the term of the last stored entry. */
    uint32_t count = o->restarts_log ? 0 : (uint32_t)s->log.table.run_count;
    raft_index base = s->log.table.base.index;
    raft_term term = count != 0 && rc == 0 ? s->runs[count - 1].term : s->log.table.base.term;
    if (rc != 0 || term != s->log.stored_base.term)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "the terms of the log in data.mdb are corrupt; %s", ADVICE_LOST);

    /* A stored run may lie partly or wholly in the compacted part of the log. Drop the runs that end at or below the
     * base, and make the first remaining run begin directly after the base. */
    uint32_t gone = 0;
    while (gone < count) {
        raft_index run_last = gone + 1 < count ? s->runs[gone + 1].first_index - 1 : s->log.stored_base.index;
        if (run_last > base) break;
        gone++;
    }
    count -= gone;
    memmove(s->runs, s->runs + gone, count * sizeof *s->runs);
    if (count != 0 && s->runs[0].first_index <= base) s->runs[0].first_index = base + 1;

    for (size_t i = 0; i < recovery->entry_count; i++) {
        const struct recovery_entry *entry = &recovery->entries[i];
        if (count != 0 && s->runs[count - 1].term == entry->term) continue;
        s->runs[count++] = (struct storage_term_run){.first_index = entry->index, .term = entry->term};
    }

    *ret_count = count;
    return 0;
}
