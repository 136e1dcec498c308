/* SPDX-License-Identifier: Apache-2.0 */
/* inspect.c - reads the data directory of a stopped node, for `lockstep inspect` and for offline backups.
 *
 * inspect_open() takes the same steps as a start, but writes nothing: it reads the identity, the file `boot` and the
 * state record in data.mdb, and replays the journal. The results are collected in a struct inspect_view.
 * inspect_verify() additionally reads every entry and the snapshot.
 *
 * A start stops at the first problem. Here each problem is recorded as an issue, and the steps that do not depend on
 * the bad data still run, so the user sees the full extent of the corruption. */
#include "storage/directory/inspect.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/crc32c.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/directory/incarnation_files.h"
#include "storage/log/recovery.h"
#include "storage/snapshot/file.h"
#include "storage/state.h"

enum { ISSUES_MAX = 1000 };

struct inspection {
    struct inspect_options options;
    struct identity_directory *directory;
    struct kv_map *map;
    struct kv_txn *txn;
    struct journal journal;
    struct recovery recovery;
    struct entry_base stored; /* after the last entry in data.mdb; only index and crc if that entry is corrupt */
    struct inspect_view view;
    char snapshot_name[SNAPSHOT_NAME_BYTES]; /* this field and the next: of the last inspect_snapshot_read() */
    struct snapshot_file_header snapshot_header;
    char tables_directory[STORAGE_PATH_BYTES_MAX];
    char table_names[MANIFEST_TABLES_MAX][sizeof MANIFEST_DIRECTORY + SSTABLE_NAME_BYTES]; /* for issues */
    struct inspect_issue issues[ISSUES_MAX];
    size_t issue_count;
    uint8_t entry[ENTRY_BYTES_MAX]; /* an entry from the journal, or a chunk of a snapshot */
};

/* Record a problem in `file`. An offset of UINT64_MAX and an index of 0 mean unknown or not applicable. Only the
 * first ISSUES_MAX are kept, which is enough to tell the user how to proceed. */
__attribute__((format(printf, 6, 7))) static void issue_add(struct inspection *i, int error, const char *file,
                                                            uint64_t offset, raft_index index, const char *format, ...)
{
    if (i->issue_count == ISSUES_MAX) return;

    struct inspect_issue *issue = &i->issues[i->issue_count++];
    *issue = (struct inspect_issue){.error = error, .file = file, .offset = offset, .index = index};

    va_list arguments;
    va_start(arguments, format);
    vsnprintf(issue->text, sizeof issue->text, format, arguments);
    va_end(arguments);
}

/* Set the effect of the issue that was added last. inspect_open() finds far fewer than ISSUES_MAX. */
static void issue_set_effect(struct inspection *i, enum inspect_effect effect)
{
    i->issues[i->issue_count - 1].effect = effect;
}

static void issue_add_format(struct inspection *i, const char *file, uint64_t offset, raft_index index,
                             const char *what, uint32_t version)
{
    issue_add(i, LOCKSTEP_EVERSION, file, offset, index, "%s%s", what, format_refusal(version).text);
}

/* --- reading the parts -------------------------------------------------------------------------------------------- */

/* Read the file `boot` into the view, and record each reason for which a start would reject the file. */
static void inspect_load_boot(struct inspection *i)
{
    struct boot boot;
    int rc = boot_read(i->options.disk, i->options.directory, &boot);
    const struct inspect_view *v = &i->view;
    switch (rc) {
    case 0: break;
    case LOCKSTEP_ENOTFOUND:
        if (v->has_identity && v->identity.state == IDENTITY_COMPLETE)
            issue_add(
                i, LOCKSTEP_ECORRUPT, "boot", UINT64_MAX, 0,
                "is missing, and the node was part of a cluster: it never started, or acknowledged data was lost; %s",
                ADVICE_LOST);
        return;
    case LOCKSTEP_ECORRUPT: issue_add(i, rc, "boot", 0, 0, "is corrupt; %s", ADVICE_LOST); return;
    case LOCKSTEP_EVERSION: issue_add_format(i, "boot", 0, 0, "", boot.version); return;
    default:
        issue_add(i, rc, "boot", UINT64_MAX, 0, "cannot be read: %s; %s", lockstep_error_text(rc), ADVICE_DISK);
        return;
    }

    if (boot.format_level > FORMAT_LEVEL_READ_MAX) issue_add_format(i, "boot", 0, 0, "its cluster ", boot.format_level);
    i->view.has_boot = true;
    i->view.boot = boot;

    uint64_t host_boot = 0;
    enum durability_level level =
        v->has_identity ? (enum durability_level)v->identity.bootstrap.configuration.level : 0;
    (void)i->options.disk->host_boot(i->options.disk->context, &host_boot);
    i->view.power_lost = boot.stored != 0 && boot_counts_as_wiped(&boot, level, host_boot);
    if (i->view.power_lost) {
        issue_add(i, LOCKSTEP_ECORRUPT, "boot", UINT64_MAX, 0,
                  "the host restarted without a clean stop of this node, or the directory was copied from another host "
                  "while in use: unflushed writes may be lost, so it counts as wiped; " ADVICE_POWER_LOST);
        issue_set_effect(i, INSPECT_TAIL_LOST);
    }

    if (boot.outdated) issue_add(i, LOCKSTEP_ECORRUPT, "boot", UINT64_MAX, 0, "%s", ADVICE_OUTDATED);
    if (v->has_identity && boot.member_id != v->identity.member_id)
        issue_add(i, LOCKSTEP_EFOREIGN, "boot", 0, 0,
                  "belongs to member %016" PRIx64 ", the directory to %016" PRIx64 "; %s", boot.member_id,
                  v->identity.member_id, ADVICE_LOST);
}

/* Open data.mdb, read its state record into the view, and check the record against the identity and `boot`. */
static void inspect_load_table(struct inspection *i)
{
    const struct kv *kv = i->options.kv;
    char why[512];
    int rc = kv->open(kv->context, i->options.directory, KV_READ, 0, TABLES, &i->map, why, sizeof why);
    if (rc == LOCKSTEP_ENOTFOUND && !(i->view.has_boot && i->view.boot.stored != 0))
        return; /* no start has completed yet */
    if (rc != 0) {
        issue_add(i, rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc, "data.mdb", 0, 0, "%s", why);
        return;
    }

    i->view.data_bytes = kv->file_bytes(i->map);
    rc = kv->begin_read(i->map, &i->txn);
    struct table_state table = {0};
    if (rc == 0) rc = table_state_read(kv, i->txn, &table);
    switch (rc) {
    case 0: break;
    case LOCKSTEP_ENOTFOUND:
        if (i->view.has_boot && i->view.boot.stored != 0)
            issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", UINT64_MAX, 0, "is empty: the log was lost; %s", ADVICE_LOST);
        return;
    case LOCKSTEP_EVERSION: issue_add_format(i, "data.mdb", UINT64_MAX, 0, "its state record ", table.format); return;
    case LOCKSTEP_ECORRUPT:
        issue_add(i, rc, "data.mdb", UINT64_MAX, 0, "its state record is corrupt, votes may be lost; %s", ADVICE_LOST);
        return;
    default:
        issue_add(i, rc, "data.mdb", UINT64_MAX, 0, "cannot be read: %s; %s", lockstep_error_text(rc), ADVICE_DISK);
        return;
    }

    /* Begin with the log as data.mdb has it. A successful replay of the journal extends these values. */
    struct inspect_view *v = &i->view;
    v->has_table = true;
    v->table = table;
    v->first = table.base.index + 1;
    v->stored = table.last_index;
    v->last = table.last_index;
    v->commit = table.last_index;
    v->last_term = table.base.term;
    v->hard_state = table.hard_state;
    v->journal = table.shape;
    i->stored = table.base;

    if (v->has_identity && table.member_id != v->identity.member_id)
        issue_add(i, LOCKSTEP_EFOREIGN, "data.mdb", UINT64_MAX, 0,
                  "belongs to member %016" PRIx64 ", the directory to %016" PRIx64 "; %s", table.member_id,
                  v->identity.member_id, ADVICE_LOST);
    if (v->has_boot && table.boot != v->boot.boot && table.boot != v->boot.stored)
        issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", UINT64_MAX, 0,
                  "is from start %" PRIu64 " and the file 'boot' from start %" PRIu64 ": " ADVICE_TIMES,
                  boot_counter(table.boot), boot_counter(v->boot.boot));

    raft_index snapshot = table.snapshot.base.index;
    if (table.base.index > snapshot || snapshot > table.last_index)
        issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", UINT64_MAX, 0,
                  "its log begins after entry %" PRIu64 ", and it has no snapshot of it; %s", table.base.index,
                  ADVICE_LOST);
    if (table.last_index == table.base.index) return;

    /* If the last entry is corrupt, the index and checksum in the state record are enough for the replay. */
    const uint8_t *entry;
    struct entry_header header;
    i->stored = (struct entry_base){.index = table.last_index, .crc = table.last_crc};
    if (table_entry_read(kv, i->txn, table.last_index, &entry, &header) == 0) i->stored = entry_base_after(&header);
    v->last_term = i->stored.term;
}

/* Replay the journal, and extend the view with the entries and the hard state that data.mdb does not have yet. */
static void inspect_load_journal(struct inspection *i)
{
    struct inspect_view *v = &i->view;
    const char *directory = i->options.journal_directory;
    int rc = journal_open(&i->journal, i->options.disk, directory, true);
    switch (rc) {
    case 0: break;
    case LOCKSTEP_ENOTFOUND:
        if (v->has_table)
            issue_add(i, LOCKSTEP_ECORRUPT, "journal", UINT64_MAX, 0,
                      "is not in %s; if the configuration sets journal_dir, pass the node's subdirectory as --journal; "
                      "if not, acknowledged data was lost: %s",
                      directory, ADVICE_LOST);
        return;
    case LOCKSTEP_ECORRUPT: issue_add(i, rc, "journal", 0, 0, "its first page is corrupt; %s", ADVICE_LOST); return;
    case LOCKSTEP_EVERSION: issue_add_format(i, "journal", 0, 0, "", i->journal.version); return;
    default:
        issue_add(i, rc, "journal", UINT64_MAX, 0, "cannot be read: %s; %s", lockstep_error_text(rc), ADVICE_DISK);
        return;
    }

    /* Without the state record there is no checkpoint to replay from. */
    if (!v->has_table) return;
    if (i->journal.id != v->table.journal_id && !journal_lacks_header(&i->journal)) {
        issue_add(i, LOCKSTEP_EFOREIGN, "journal", 0, 0,
                  "belongs to another directory; specify the correct journal, or %s", ADVICE_LOST);
        return;
    }

    char why[512] = "";
    rc = recovery_replay(&i->journal, i->options.kv, i->txn, &v->table, &i->stored, v->has_boot ? &v->boot : NULL, NULL,
                         0, v->power_lost, &i->recovery, why, sizeof why);
    if (rc != 0) {
        uint64_t lap, offset;
        journal_next(&v->table.shape, &i->recovery.end, &lap, &offset); /* the frame at which the replay stopped */

        /* The message begins with the corrupt file's name, which an issue carries in a separate field. */
        static const char log_prefix[] = "log: ", journal_prefix[] = "journal: ";
        const bool is_in_log = strncmp(why, log_prefix, strlen(log_prefix)) == 0;
        if (is_in_log)
            issue_add(i, rc, "data.mdb", UINT64_MAX, 0, "%s", why + strlen(log_prefix));
        else if (strncmp(why, journal_prefix, strlen(journal_prefix)) == 0)
            issue_add(i, rc, "journal", offset, 0, "%s", why + strlen(journal_prefix));
        else
            issue_add(i, rc, "journal", offset, 0, "%s", why);

        if (is_in_log || i->recovery.missing.index != 0) issue_set_effect(i, INSPECT_REPAIRABLE);
        return;
    }

    v->truncated = i->recovery.truncated;
    if (v->truncated) {
        issue_add(i, LOCKSTEP_ECORRUPT, "journal", UINT64_MAX, 0, "was truncated: " ADVICE_TRUNCATED);
        issue_set_effect(i, INSPECT_TAIL_LOST);
    }

    v->has_tail = true;
    v->hard_state = i->recovery.hard_state;
    v->commit = i->recovery.commit;
    v->last = v->stored + i->recovery.entry_count;
    if (i->recovery.entry_count != 0) v->last_term = i->recovery.entries[i->recovery.entry_count - 1].term;
    v->tail_bytes = i->recovery.entries_bytes;
    v->journal_end_seq = i->recovery.end.seq;
}

/* Find the versions of the state machine that are needed to apply the entries in data.mdb after the snapshot. */
static void inspect_load_versions(struct inspection *i)
{
    struct version_needs *needs = &i->view.versions;
    struct storage_configuration next;
    needs->base = i->view.table.snapshot.base.index;
    inspect_configuration(i, needs->base, &next);
    version_needs_follow(needs, &next);

    while (i->options.kv->seek(i->txn, TABLE_CONFIGURATIONS, next.index + 1, &next.index) == 0) {
        if (next.index > i->view.stored) break;
        if (table_configuration_read(i->options.kv, i->txn, next.index, &next.configuration) == 0)
            version_needs_follow(needs, &next);
    }
}

static bool inspect_is_only_voter(const struct configuration *c, raft_member id)
{
    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++)
        if (m->id != id && m->role != CONFIGURATION_LEARNER) return false;
    return configuration_find(c, id) != NULL; /* a valid configuration has a voter */
}

/* A journal frame never records its own entries as committed, so after a crash the stored commit index lags behind the
 * acknowledged commands. But where this node is the only voter, its own copy of an entry is a majority, and no leader
 * can be elected without that entry. Raise the commit index over such entries. view.committed must still be the
 * configuration at the end of data.mdb. */
static void inspect_commit_as_only_voter(struct inspection *i)
{
    struct inspect_view *v = &i->view;
    struct configuration in_force = v->committed.configuration;

    for (raft_index index = v->stored + 1; index <= v->last; index++) {
        const uint8_t *entry;
        struct entry_header header;
        int rc = inspect_entry(i, index, &entry, &header, NULL, NULL);

        /* R6: a configuration already counts for its own entry. */
        if (rc == 0 && header.type == ENTRY_CONFIGURATION)
            rc = configuration_read(entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES, &in_force);
        if (rc != 0) return;

        if (inspect_is_only_voter(&in_force, v->table.member_id)) v->commit = MAX(v->commit, index);
    }
}

/* Find the newest readable configuration: in the journal's tail, else in data.mdb, else in the bootstrap record. */
static void inspect_load_configuration(struct inspection *i)
{
    struct inspect_view *v = &i->view;
    struct storage_configuration *to = &v->configuration;
    if (v->has_identity && v->identity.state == IDENTITY_COMPLETE)
        to->configuration = v->identity.bootstrap.configuration;
    if (v->has_identity && v->identity.joined.index != 0) *to = v->identity.joined;
    if (!v->has_table) return;

    /* A member that is still catching up knows a newer configuration, from joining, than any in the log. */
    raft_index index = v->table.configuration_index;
    struct storage_configuration read = {.index = index};
    int rc = LOCKSTEP_ENOTFOUND;
    if (index != 0) rc = table_configuration_read(i->options.kv, i->txn, index, &read.configuration);
    if (rc == 0 && !configuration_is_newer(to, &read)) *to = read;
    if (rc == LOCKSTEP_ECORRUPT)
        issue_add(i, rc, "data.mdb", UINT64_MAX, index,
                  "the configuration of entry %" PRIu64 " is corrupt or missing; %s", index, ADVICE_LOST);
    if (rc == LOCKSTEP_EVERSION) {
        const void *value;
        size_t count;
        if (i->options.kv->get(i->txn, TABLE_CONFIGURATIONS, index, &value, &count) == 0)
            issue_add_format(i, "data.mdb", i->options.kv->offset_of(i->txn, value), index, "a configuration ",
                             configuration_unread_version(value));
    }

    v->committed = *to; /* data.mdb holds only committed entries */
    inspect_load_versions(i);
    inspect_commit_as_only_voter(i);

    /* Configurations in the journal's tail are in force too, but may not be committed (R6). */
    for (index = v->stored + 1; index <= v->last; index++) {
        const uint8_t *entry;
        struct entry_header header;
        if (inspect_entry(i, index, &entry, &header, NULL, NULL) != 0 || header.type != ENTRY_CONFIGURATION) continue;

        read.index = index;
        if (configuration_read(entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES, &read.configuration) == 0)
            *to = read;

        if (index > v->commit) continue;
        v->committed = *to;
        version_needs_follow(&v->versions, to);
    }

    /* As for a start, an empty log is never too old. */
    const uint32_t level = MAX(to->configuration.format_level, v->boot.format_level);
    const char *reason = v->last != 0 ? version_needs_too_old(&v->versions, level) : NULL;
    if (reason != NULL) issue_add(i, LOCKSTEP_EVERSION, "data.mdb", UINT64_MAX, 0, "its cluster %s", reason);
}

static void inspect_load_yielded(struct inspection *i)
{
    const uint64_t cluster_id = i->view.configuration.configuration.cluster_id;
    const int rc = incarnation_file_exists(i->options.disk, i->options.directory, INCARNATION_YIELDED, cluster_id,
                                           &i->view.has_yielded);
    if (rc != 0) issue_add(i, rc, ".", UINT64_MAX, 0, "cannot be read: %s; " ADVICE_DISK, lockstep_error_text(rc));
}

int inspect_open(const struct inspect_options *options, struct inspection **ret, char *why, size_t why_capacity)
{
    struct inspection *i = calloc(1, sizeof *i);
    if (i == NULL) return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory; free some memory");

    i->options = *options;
    if (i->options.journal_directory == NULL) i->options.journal_directory = i->options.directory;

    int rc = 0;
    if (options->identity != NULL) {
        i->view.identity = *options->identity;
    } else {
        /* As long as the directory could be locked, a bad identity is only an issue. */
        rc = identity_look(options->disk, options->directory, &i->directory, &i->view.identity, why, why_capacity);
        if (i->directory == NULL) {
            inspect_close(i);
            return rc;
        }
    }

    i->view.has_identity = rc == 0;
    if (rc != 0) issue_add(i, rc, "identity", rc == LOCKSTEP_EIO ? UINT64_MAX : 0, 0, "%s", why);
    inspect_load_boot(i);
    inspect_load_table(i);
    inspect_load_journal(i);
    inspect_load_configuration(i);
    inspect_load_yielded(i);

    *ret = i;
    return 0;
}

void inspect_close(struct inspection *i)
{
    if (i == NULL) return;
    recovery_free(&i->recovery);
    journal_close(&i->journal);
    i->options.kv->abort(i->txn);
    i->options.kv->close(i->map);
    identity_close(i->directory);
    free(i);
}

const struct inspect_view *inspect_view(const struct inspection *i)
{
    return &i->view;
}

const struct inspect_issue *inspect_issues(const struct inspection *i, size_t *ret_count)
{
    *ret_count = i->issue_count;
    return i->issues;
}

bool inspect_is_salvageable(const struct inspection *i)
{
    for (size_t k = 0; k < i->issue_count; k++)
        if (i->issues[k].effect != INSPECT_TAIL_LOST) return false;
    return true;
}

/* --- entries ----------------------------------------------------------------------------------------------- */

/* Read an entry that only the journal holds. */
static int tail_entry(struct inspection *i, raft_index index, const uint8_t **ret_entry,
                      struct entry_header *ret_header, uint64_t *ret_offset)
{
    const struct recovery_entry *from = &i->recovery.entries[index - i->view.stored - 1];
    size_t count = 0;
    struct entry_header header;

    int rc = i->options.disk->pread(i->journal.file, i->entry, from->bytes, from->offset, &count);
    if (rc == 0) rc = entry_header_read(i->entry, count, &header);
    if (rc == 0) rc = header.header_crc == from->crc ? entry_body_check(i->entry, &header) : LOCKSTEP_ECORRUPT;
    if (rc != 0) return rc;

    *ret_entry = i->entry;
    *ret_header = header;
    *ret_offset = from->offset;
    return 0;
}

int inspect_entry(struct inspection *i, raft_index index, const uint8_t **ret_entry, struct entry_header *ret_header,
                  const char **ret_file, uint64_t *ret_offset)
{
    const struct inspect_view *v = &i->view;
    if (!v->has_table || index < v->first || index > v->last) return LOCKSTEP_ENOTFOUND;

    bool in_log = index <= v->stored;
    uint64_t offset = UINT64_MAX;
    int rc;
    if (in_log) {
        rc = table_entry_read(i->options.kv, i->txn, index, ret_entry, ret_header);
        if (rc == LOCKSTEP_ENOTFOUND) rc = LOCKSTEP_ECORRUPT;
        if (rc == 0 && ret_offset != NULL) offset = i->options.kv->offset_of(i->txn, *ret_entry);
    } else {
        rc = tail_entry(i, index, ret_entry, ret_header, &offset);
    }

    if (ret_file != NULL) *ret_file = in_log ? "data.mdb" : "journal";
    if (ret_offset != NULL) *ret_offset = offset;
    return rc;
}

void inspect_configuration(struct inspection *i, raft_index at, struct storage_configuration *ret)
{
    uint64_t index = 0;
    *ret = (struct storage_configuration){.configuration = i->view.identity.bootstrap.configuration};
    if (!i->view.has_table) return;
    while (i->options.kv->seek(i->txn, TABLE_CONFIGURATIONS, index + 1, &index) == 0 && index <= at) {
        struct configuration read;
        if (table_configuration_read(i->options.kv, i->txn, index, &read) == 0)
            *ret = (struct storage_configuration){.index = index, .configuration = read};
    }
}

/* --- verify ------------------------------------------------------------------------------------------------------- */

/* Record an issue for an entry in data.mdb that could not be read, with the entry's file offset if there is one. */
static void issue_add_entry(struct inspection *i, raft_index index, int rc, const struct entry_header *header)
{
    const void *value = NULL;
    size_t count = 0;
    uint64_t offset = UINT64_MAX;
    if (i->options.kv->get(i->txn, TABLE_ENTRIES, index, &value, &count) == 0)
        offset = i->options.kv->offset_of(i->txn, value);

    if (rc == LOCKSTEP_EVERSION)
        issue_add_format(i, "data.mdb", offset, index, "an entry ", header->version);
    else if (rc == LOCKSTEP_EIO)
        issue_add(i, rc, "data.mdb", offset, index, "entry %" PRIu64 " cannot be read; check the disk", index);
    else
        issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", offset, index, "entry %" PRIu64 " is %s; %s", index,
                  value == NULL ? "missing" : "corrupt", ADVICE_REPAIR);
}

/* Check the rows that belong to an entry: the term run, and the configuration. *run advances through the runs up to
 * `end`; both are NULL if the runs could not be read. */
static void verify_entry_rows(struct inspection *i, const uint8_t *entry, const struct entry_header *header,
                              bool new_term, const struct storage_term_run **run, const struct storage_term_run *end)
{
    while (*run < end && (*run)->first_index < header->index) ++*run;
    bool run_matches = *run != end && (*run)->first_index == header->index && (*run)->term == header->term;
    if (new_term && end != NULL && !run_matches)
        issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", UINT64_MAX, header->index,
                  "term %" PRIu64 ", which begins with entry %" PRIu64 ", is not in the table of terms; %s",
                  header->term, header->index, ADVICE_LOST);

    if (header->type != ENTRY_CONFIGURATION) return;
    const void *row = NULL;
    size_t count = 0;
    int rc = i->options.kv->get(i->txn, TABLE_CONFIGURATIONS, header->index, &row, &count);
    if (rc != 0 || count != header->bytes - ENTRY_HEADER_BYTES || memcmp(row, entry + ENTRY_HEADER_BYTES, count) != 0)
        issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", rc == 0 ? i->options.kv->offset_of(i->txn, row) : UINT64_MAX,
                  header->index, "the configuration stored for entry %" PRIu64 " does not match the entry; %s",
                  header->index, ADVICE_LOST);
}

/* Check every entry in data.mdb against its predecessor, the other tables and the state record. Problems become
 * issues; the only error returned is ENOMEM. */
static int verify_log(struct inspection *i)
{
    const struct inspect_view *v = &i->view;
    struct storage_term_run *runs = NULL;
    int rc = table_runs_read(i->options.kv, i->txn, &v->table, 0, &runs);
    if (rc == LOCKSTEP_ENOMEM) return rc;
    if (rc != 0) issue_add(i, rc, "data.mdb", UINT64_MAX, 0, "the table of terms is corrupt; %s", ADVICE_LOST);

    const struct storage_term_run *run = runs;
    const struct storage_term_run *end = runs != NULL ? runs + v->table.run_count : NULL;
    struct entry_base base = v->table.base;
    bool chained = true; /* `base` describes the previous entry; false after an unreadable one */
    uint64_t bytes = 0, last = 0;

    for (raft_index index = v->first; index <= v->stored; index++) {
        const uint8_t *entry;
        struct entry_header header = {0};
        rc = table_entry_read(i->options.kv, i->txn, index, &entry, &header);
        if (rc != 0) {
            issue_add_entry(i, index, rc, &header);
            chained = false;
            continue;
        }

        if (chained && entry_chain_check(&base, &header) != 0)
            issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", i->options.kv->offset_of(i->txn, entry), index,
                      "entry %" PRIu64 " does not follow entry %" PRIu64 "; %s", index, index - 1, ADVICE_LOST);
        verify_entry_rows(i, entry, &header, chained && header.term != base.term, &run, end);

        base = entry_base_after(&header);
        chained = true;
        bytes += header.bytes;
    }
    free(runs);

    if (v->stored >= v->first && chained && base.crc != v->table.last_crc)
        issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", UINT64_MAX, v->stored,
                  "entry %" PRIu64 " does not match the state record; %s", v->stored, ADVICE_LOST);
    if (i->options.kv->last(i->txn, TABLE_ENTRIES, &last) == 0 && last > v->stored)
        issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", UINT64_MAX, last,
                  "entry %" PRIu64 " is after the last entry in the state record, %" PRIu64 "; %s", last, v->stored,
                  ADVICE_LOST);

    /* Unreadable entries are missing from the sum, so a mismatch means something only if there is no other issue. */
    if (i->issue_count == 0 && bytes != v->table.entries_bytes)
        issue_add(i, LOCKSTEP_ECORRUPT, "data.mdb", UINT64_MAX, 0,
                  "its entries have %" PRIu64 " bytes, the state record says %" PRIu64 "; %s", bytes,
                  v->table.entries_bytes, ADVICE_LOST);
    return 0;
}

int inspect_snapshot_read(struct inspection *i, int (*chunk)(void *context, const uint8_t *bytes, size_t count),
                          void *context, uint64_t *ret_offset)
{
    const struct storage_snapshot *is = &i->view.table.snapshot;
    struct snapshot_file *file = NULL;
    struct snapshot_file_header *header = &i->snapshot_header;
    uint32_t checksum = 0;
    *header = (struct snapshot_file_header){0};
    *ret_offset = 0;

    snapshot_file_name(i->snapshot_name, is->base.index);
    int rc = snapshot_file_open(i->options.disk, i->options.directory, i->snapshot_name, false, &file, header);
    if (rc == 0 && !snapshot_same(&header->is, is)) rc = LOCKSTEP_ECORRUPT;

    while (rc == 0 && *ret_offset < is->bytes) {
        size_t count = 0;
        rc = snapshot_file_read(file, header, *ret_offset, i->entry, &count);
        if (rc == 0 && chunk != NULL) rc = chunk(context, i->entry, count);
        if (rc != 0) break;
        checksum = crc32c_extend(checksum, i->entry, count);
        *ret_offset += count;
    }
    snapshot_file_close(file);

    if (rc != 0 || checksum == is->checksum) return rc;
    *ret_offset = 0; /* every chunk is intact, but they belong to another snapshot */
    return LOCKSTEP_ECORRUPT;
}

static void inspect_verify_snapshot(struct inspection *i)
{
    const struct storage_snapshot is = i->view.table.snapshot;
    uint64_t offset;
    if (is.base.index == 0) return;

    int rc = inspect_snapshot_read(i, NULL, NULL, &offset);
    if (rc == 0) return;

    if (rc == LOCKSTEP_EVERSION) {
        issue_add_format(i, i->snapshot_name, 0, 0, "", i->snapshot_header.version);
        return;
    }
    if (rc == LOCKSTEP_ENOTFOUND) {
        issue_add(i, LOCKSTEP_ECORRUPT, i->snapshot_name, UINT64_MAX, is.base.index,
                  "is missing, but data.mdb refers to it; %s", ADVICE_LOST);
        return;
    }

    /* Translate the offset in the compressed stream to the file offset of that chunk, unless the header was
     * unreadable. */
    const uint32_t chunk_bytes = i->snapshot_header.chunk_bytes;
    uint64_t at = chunk_bytes != 0 ? snapshot_chunk_place(chunk_bytes, offset / chunk_bytes) : 0;
    issue_add(i, rc, i->snapshot_name, at, is.base.index,
              "the state after entry %" PRIu64 " is corrupt at its byte %" PRIu64 "; %s", is.base.index, offset,
              ADVICE_REPAIR);
}

struct lsm_tables inspect_tables(struct inspection *i)
{
    const struct manifest *manifest = &i->view.table.manifest;

    (void)storage_path(i->tables_directory, i->options.directory, MANIFEST_DIRECTORY); /* longer names have fitted */
    return (struct lsm_tables){i->options.disk, i->tables_directory, manifest->tables, manifest->count};
}

int inspect_verify_tables(struct inspection *i)
{
    const struct lsm_tables tables = inspect_tables(i);

    for (size_t k = 0; k < tables.count; k++) {
        struct sstable *table = NULL;
        int rc = sstable_open(tables.disk, tables.directory, &tables.infos[k], SSTABLE_BUFFERED, &table);
        if (rc == 0) rc = sstable_check(table, &(uint64_t){0}, SIZE_MAX);
        sstable_close(table);
        if (rc == LOCKSTEP_ENOMEM) return rc;
        if (rc == 0) continue;

        char *name = i->table_names[k];
        sstable_name(stpcpy(name, MANIFEST_DIRECTORY "/"), tables.infos[k].id);
        if (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_ENOTFOUND)
            issue_add(i, LOCKSTEP_ECORRUPT, name, UINT64_MAX, 0, "is %s; %s",
                      rc == LOCKSTEP_ECORRUPT ? "corrupt" : "missing", ADVICE_REPAIR);
        else if (rc == LOCKSTEP_EINVAL)
            issue_add(i, LOCKSTEP_EIO, name, UINT64_MAX, 0, "cannot be opened; check its owner and permissions");
        else
            issue_add(i, rc, name, UINT64_MAX, 0, "cannot be read: %s; %s", lockstep_error_text(rc), ADVICE_DISK);
    }
    return 0;
}

int inspect_version(struct inspection *i, const struct version_id *id, struct version_file *ret)
{
    return version_file_read(i->options.disk, i->options.directory, id, ret);
}

void inspect_verify_versions(struct inspection *i)
{
    for (unsigned k = 0; i->view.has_identity && k < i->view.versions.count; k++) {
        const struct machine_version *version = &i->view.versions.of[k].version;
        struct version_file file = {.bytes = NULL};
        int rc = inspect_version(i, &version->id, &file);
        free(file.bytes);
        if (rc == 0) continue;

        issue_add(i, rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc, VERSION_FOLDER, UINT64_MAX, 0,
                  "%s.so %s, and the log needs this version (%s) of the state machine; copy the file from another node",
                  version_hex(&version->id).text, version_file_problem(rc), version->text);
    }
}

int inspect_verify(struct inspection *i)
{
    const struct inspect_view *v = &i->view;
    if (!v->has_table) return 0;

    int rc = verify_log(i);
    if (rc != 0) return rc;

    /* The replay has already checked the chain of the entries in the journal. */
    for (raft_index index = v->stored + 1; index <= v->last; index++) {
        const uint8_t *entry;
        struct entry_header header;
        uint64_t offset = UINT64_MAX;
        rc = inspect_entry(i, index, &entry, &header, NULL, &offset);
        if (rc != 0)
            issue_add(i, LOCKSTEP_ECORRUPT, "journal", offset, index, "entry %" PRIu64 " is corrupt; %s", index,
                      ADVICE_LOST);
    }

    inspect_verify_snapshot(i);
    return inspect_verify_tables(i);
}

/* --- snapshots ---------------------------------------------------------------------------------------------------- */

void inspect_incoming(struct inspection *i, struct storage_snapshot *ret, uint64_t *ret_held_bytes)
{
    struct snapshot_file *file = NULL;
    struct snapshot_file_header file_header;
    uint32_t checksum;
    *ret = (struct storage_snapshot){0};
    *ret_held_bytes = 0;

    int rc =
        snapshot_file_open(i->options.disk, i->options.directory, SNAPSHOT_NAME_INCOMING, false, &file, &file_header);
    if (rc == 0) rc = snapshot_file_scan(file, &file_header, i->entry, ret_held_bytes, &checksum);
    if (rc == 0) *ret = file_header.is;
    snapshot_file_close(file);
}
