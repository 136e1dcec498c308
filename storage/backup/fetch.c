/* SPDX-License-Identifier: Apache-2.0 */
/* fetch.c - the client side of backing up a running cluster.
 *
 * A backup is a series of independent requests, each for one part. BACKUP_NEWEST gets the index up to which the log
 * must be copied, and BACKUP_HEAD describes a member's newest snapshot. The snapshot, the entries after it and the
 * plugins follow. Finally, BACKUP_DONE lets the cluster report the age of its newest backup.
 *
 * The cluster keeps compacting its log meanwhile. EGONE means that no member has the requested part any longer, and
 * the backup must start again from a newer snapshot. */
#include "storage/backup/fetch.h"

#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/crc32c.h"
#include "base/text.h"
#include "lockstep/errors.h"

enum { CREATE_ATTEMPTS_MAX = 4 };

static int fetch_malformed(struct backup_fetch *f, const char *what)
{
    return text_fail(LOCKSTEP_EPROTO, f->why, f->why_capacity,
                     "a member has sent %s; check `lockstep status`, and try another member", what);
}

static int fetch_no_memory(struct backup_fetch *f)
{
    return text_fail(LOCKSTEP_ENOMEM, f->why, f->why_capacity, "out of memory; free some memory");
}

/* Request one part from the cluster. The bytes of the answer are valid until the next request. */
static int fetch_part(struct backup_fetch *f, struct backup_request request, struct backup_answer *ret)
{
    static const char *const names[BACKUP_PAIRS + 1] = {[BACKUP_HEAD] = "a snapshot that is new enough",
                                                        [BACKUP_SNAPSHOT] = "the rest of the snapshot",
                                                        [BACKUP_PAIRS] = "the rest of the snapshot",
                                                        [BACKUP_ENTRIES] = "the next log entries",
                                                        [BACKUP_FILE] = "a plugin that the log needs"};

    request.is_continuous = f->is_continuous;
    request.wants_snapshot = f->wants_snapshot;
    request.cluster_id = f->cluster_id;
    int rc = f->client->ask(f->client->context, &request, ret, f->why, f->why_capacity);
    if (rc == LOCKSTEP_EGONE && names[request.part] != NULL)
        return text_fail(rc, f->why, f->why_capacity,
                         "no reachable member has %s; check `lockstep status`, and make the backup again",
                         names[request.part]);

    /* The first request establishes the cluster id. All other answers must come from that same incarnation. */
    if (rc != 0 || backup_is_first_request(&request)) return rc;
    if (ret->cluster_id != f->cluster_id)
        return text_fail(LOCKSTEP_EFOREIGN, f->why, f->why_capacity,
                         "the backup is of cluster %016" PRIx64 ", but cluster %016" PRIx64
                         " answers now; specify only nodes of one cluster, and make the backup again",
                         f->cluster_id, ret->cluster_id);

    /* Callers repeat the request until they have all bytes, so accepting an empty answer could loop forever. */
    const bool has_bytes = request.part != BACKUP_NEWEST && request.part != BACKUP_DONE;
    return ret->count > 0 || !has_bytes ? 0 : fetch_malformed(f, "an empty answer");
}

int backup_fetch_newest(struct backup_fetch *f, bool is_stale)
{
    struct backup_answer answer;

    /* Take the time before the request: the backup covers only commands acknowledged by then. */
    uint64_t asked_ns = f->client->now_ns();
    int rc = fetch_part(f, (struct backup_request){.part = BACKUP_NEWEST, .is_stale = is_stale}, &answer);
    if (rc != 0) return rc;

    f->cluster_id = answer.cluster_id;
    f->newest = answer.index;
    f->base_min = answer.base_min;
    f->asked_ns = asked_ns;
    f->time_ns = answer.time_ns;
    f->state_bytes = answer.total_bytes;
    return 0;
}

int backup_fetch_await_applied(struct backup_fetch *f)
{
    struct backup_answer answer;
    int rc = fetch_part(f, (struct backup_request){.part = BACKUP_NEWEST, .index = f->newest}, &answer);
    if (rc == LOCKSTEP_EUNAVAILABLE || rc == LOCKSTEP_ETIMEDOUT)
        return text_fail(LOCKSTEP_EUNAVAILABLE, f->why, f->why_capacity,
                         "no reachable member has applied the log up to entry %" PRIu64
                         "; see 'lockstep status', or use 'backup create --stale', which does not wait for that",
                         f->newest);

    if (rc == 0) f->newest = MAX(f->newest, answer.index);
    return rc;
}

void backup_fetch_done(struct backup_fetch *f)
{
    struct backup_answer answer;
    uint64_t age_ms = (f->client->now_ns() - f->asked_ns) / 1000000;
    (void)fetch_part(f, (struct backup_request){.part = BACKUP_DONE, .age_ms = age_ms}, &answer);
}

static int fetch_other_format(struct backup_fetch *f, uint32_t version)
{
    return text_fail(LOCKSTEP_EVERSION, f->why, f->why_capacity, "the cluster %s", format_refusal(version).text);
}

/* Apply the check of a restore, so that no backup succeeds that this release would reject (U9). */
static int fetch_check_age(struct backup_fetch *f, const struct backup_summary *summary)
{
    const char *reason = backup_summary_too_old(summary);
    return reason == NULL ? 0 : text_fail(LOCKSTEP_EVERSION, f->why, f->why_capacity, "the cluster %s", reason);
}

int backup_fetch_head(struct backup_fetch *f, raft_index index_min, struct backup_head *ret)
{
    struct backup_answer answer;
    int rc = fetch_part(f, (struct backup_request){.part = BACKUP_HEAD, .index = index_min}, &answer);
    if (rc != 0) return rc;

    rc = backup_head_read(answer.bytes, answer.count, ret);
    if (rc == LOCKSTEP_EVERSION) return fetch_other_format(f, ret->version);
    if (rc != 0 || ret->snapshot.base.index < index_min) return fetch_malformed(f, "a corrupt header");

    ret->made_ns = f->client->wall_ns();
    ret->last = ret->snapshot.base.index;
    if (!backup_head_has_old_runtime(ret)) return 0;

    struct backup_summary summary;
    backup_summary_begin(&summary, ret);
    return fetch_check_age(f, &summary);
}

/* Check the entries in `bytes` from *whole on, up to entry `last`, and advance *whole and *base past them. */
static int fetch_check_entries(struct backup_fetch *f, const struct buffer *bytes, size_t *whole,
                               struct entry_base *base, raft_index last)
{
    while (base->index < last) {
        struct entry_header header;
        int rc = backup_entry_read(buffer_bytes(bytes) + *whole, buffer_count(bytes) - *whole, &header);
        if (rc == LOCKSTEP_EINVAL) return 0; /* the rest of the entry comes with the next answer */
        if (rc == LOCKSTEP_EVERSION) return fetch_other_format(f, header.version);
        if (rc != 0) return fetch_malformed(f, "a corrupt log entry");

        if (entry_chain_check(base, &header) != 0)
            return text_fail(LOCKSTEP_ECORRUPT, f->why, f->why_capacity,
                             "log entry %" PRIu64
                             " of the cluster does not follow the backup's last entry: the cluster has lost committed "
                             "entries; keep this backup, and start a new one",
                             header.index);

        *base = entry_base_after(&header);
        *whole += header.bytes;
    }
    return 0;
}

int backup_fetch_entries(struct backup_fetch *f, struct entry_base *base, raft_index last, size_t bytes_max,
                         struct buffer *to)
{
    size_t whole = buffer_count(to); /* the end of the last complete entry */
    int rc = 0;
    while (rc == 0 && base->index < last && whole < bytes_max) {
        /* An answer can end inside an entry. The offset continues that entry. */
        const struct backup_request request = {
            .part = BACKUP_ENTRIES, .index = base->index + 1, .last = last, .offset = buffer_count(to) - whole};
        struct backup_answer answer;

        rc = fetch_part(f, request, &answer);
        if (rc == 0 && !buffer_append(to, answer.bytes, answer.count)) rc = fetch_no_memory(f);
        if (rc == 0) rc = fetch_check_entries(f, to, &whole, base, last);
    }

    /* Drop an incomplete last entry. Even after an error, the caller may store the verified entries before it. */
    buffer_truncate(to, whole);
    return rc;
}

int backup_fetch_file(struct backup_fetch *f, const struct version_id *id, struct version_file *ret)
{
    struct buffer bytes;
    struct backup_answer answer = {.total_bytes = 1}; /* the first answer gives the real size */
    int rc = 0;
    buffer_open(&bytes, VERSION_FILE_BYTES_MAX);

    while (rc == 0 && buffer_count(&bytes) < answer.total_bytes) {
        rc = fetch_part(f, (struct backup_request){.part = BACKUP_FILE, .sha256 = *id, .offset = buffer_count(&bytes)},
                        &answer);
        if (rc == 0 && !buffer_append(&bytes, answer.bytes, answer.count)) rc = fetch_no_memory(f);
    }

    if (rc == 0) *ret = (struct version_file){version_id_of(bytes.memory, bytes.end), bytes.memory, bytes.end};
    if (rc == 0 && !version_same(&ret->id, id)) rc = fetch_malformed(f, "a corrupt plugin");
    if (rc != 0) buffer_close(&bytes);
    return rc;
}

/* --- a whole backup --- */

static void fetch_report_progress(struct backup_fetch *f, const struct backup_summary *summary, uint64_t snapshot_bytes)
{
    if (f->client->progress != NULL) f->client->progress(f->client->context, summary, snapshot_bytes);
}

struct fetch_pairs {
    struct backup_fetch *fetch;
    const struct backup_summary *summary;
    int error; /* of the last request, which has its message already */
};

static int fetch_next_pairs(void *context, const struct lsm_import_progress *progress, struct lockstep_bytes *ret)
{
    struct fetch_pairs *pairs = context;
    const struct storage_snapshot *is = &pairs->summary->head.snapshot;
    struct backup_request request = {.part = BACKUP_PAIRS,
                                     .index = is->base.index,
                                     .checksum = is->checksum,
                                     .cursor_bytes = progress->cursor.count};
    memcpy(request.cursor, progress->cursor.at, request.cursor_bytes);

    struct backup_answer answer = {0};
    fetch_report_progress(pairs->fetch, pairs->summary, progress->bytes);
    pairs->error = fetch_part(pairs->fetch, request, &answer);
    *ret = (struct lockstep_bytes){answer.bytes, answer.count};
    return pairs->error;
}

/* Copy the pairs that the member has in the SSTables of the snapshot. */
static int fetch_copy_pairs(struct backup_fetch *f, struct backup_writer *w, const struct backup_summary *summary)
{
    struct fetch_pairs pairs = {.fetch = f, .summary = summary};
    int rc = backup_write_pairs(w, &summary->head, fetch_next_pairs, &pairs);
    if (rc == 0 || pairs.error != 0 || w->error != 0) return rc;

    return rc == LOCKSTEP_ENOMEM ? fetch_no_memory(f) : fetch_malformed(f, "pairs that do not match its snapshot");
}

/* Copy the snapshot that the head describes. Requests name the snapshot by checksum as well as index, because two
 * members' snapshots of the same entry need not have the same bytes. */
static int fetch_copy_snapshot(struct backup_fetch *f, struct backup_writer *w, const struct backup_summary *summary)
{
    const struct storage_snapshot *is = &summary->head.snapshot;
    struct backup_request request = {.part = BACKUP_SNAPSHOT, .index = is->base.index, .checksum = is->checksum};
    uint32_t checksum = 0;

    while (request.offset < is->bytes) {
        struct backup_answer a;
        int rc = fetch_part(f, request, &a);
        if (rc != 0) return rc;
        if (a.chunk_bytes == 0 || a.chunk_bytes > SNAPSHOT_CHUNK_BYTES_MAX || a.count > is->bytes - request.offset)
            return fetch_malformed(f, "a corrupt snapshot");

        for (size_t at = 0; at < a.count; at += a.chunk_bytes)
            if (backup_write_chunk(w, a.bytes + at, MIN(a.chunk_bytes, a.count - at)) != 0) return w->error;

        checksum = crc32c_extend(checksum, a.bytes, a.count);
        request.offset += a.count;
        fetch_report_progress(f, summary, backup_head_pairs_bytes(&summary->head) + request.offset);
    }
    return checksum == is->checksum ? 0 : fetch_malformed(f, "a corrupt snapshot");
}

/* Copy the entries after the snapshot, up to the head's last index, and add them to the summary. */
static int fetch_copy_log(struct backup_fetch *f, struct backup_writer *w, struct backup_summary *summary)
{
    struct buffer entries;
    int rc = 0;
    buffer_open(&entries, 4 * ENTRY_BYTES_MAX);

    while (rc == 0 && summary->base.index < summary->head.last) {
        struct entry_base base = summary->base;
        struct entry_header header;
        rc = backup_fetch_entries(f, &base, summary->head.last, ENTRY_BYTES_MAX, &entries);
        while (rc == 0 && entry_header_read(buffer_bytes(&entries), buffer_count(&entries), &header) == 0) {
            if (backup_summary_add(summary, buffer_bytes(&entries), &header) != 0)
                rc = fetch_malformed(f, "a corrupt configuration");
            else
                rc = backup_write_entry(w, buffer_bytes(&entries), header.bytes);
            buffer_consume(&entries, header.bytes);
        }

        fetch_report_progress(f, summary, backup_head_pairs_bytes(&summary->head) + summary->head.snapshot.bytes);
    }
    buffer_close(&entries);
    if (rc != 0 || summary->versions.outdated == 0) return rc;

    /* One of these entries skips a command in the snapshot, or upgrades the state machine from a point inside the
     * snapshot. The snapshot then holds a state that the cluster has abandoned, and a new one is needed (X6). */
    return text_fail(LOCKSTEP_EGONE, f->why, f->why_capacity,
                     "log entry %" PRIu64 " invalidates a command that %s has in its snapshot; make the backup again",
                     summary->versions.outdated, summary->head.node);
}

static int fetch_copy_plugin(struct backup_fetch *f, struct backup_writer *w, const struct version_id *id)
{
    struct version_file file;
    int rc = backup_fetch_file(f, id, &file);
    if (rc != 0) return rc;

    rc = backup_write_file(w, &file);
    free(file.bytes);
    return rc;
}

int backup_fetch_whole(struct backup_fetch *f, const struct backup_head *head, const struct backup_target *target,
                       struct backup_summary *ret)
{
    struct backup_writer w;
    int rc = backup_writer_open(&w, target, f->why, f->why_capacity);
    if (rc != 0) return rc;

    backup_summary_begin(ret, head);
    rc = backup_write_head(&w, head);
    if (rc == 0) rc = fetch_copy_pairs(f, &w, ret);
    if (rc == 0) rc = fetch_copy_snapshot(f, &w, ret);
    if (rc == 0) rc = fetch_copy_log(f, &w, ret);
    if (rc == 0 && !f->is_base) rc = fetch_check_age(f, ret);

    /* The plugins come last, because only the log tells which are needed. */
    for (unsigned i = 0; rc == 0 && i < ret->versions.count; i++)
        rc = fetch_copy_plugin(f, &w, &ret->versions.of[i].version.id);

    const struct version_list rollbacks = backup_summary_rollback_versions(ret);
    for (unsigned i = 0; rc == 0 && i < rollbacks.count; i++) {
        rc = fetch_copy_plugin(f, &w, &rollbacks.ids[i]);
        if (rc == LOCKSTEP_EGONE || rc == LOCKSTEP_EPROTO) rc = 0; /* the plugin is missing or corrupt */
    }

    if (rc == 0) rc = backup_write_end(&w, ret);
    return backup_writer_close(&w, rc, f->why, f->why_capacity);
}

int backup_fetch_create(struct backup_fetch *f, bool is_stale, const struct backup_target *target,
                        struct backup_summary *ret)
{
    struct backup_head head = {0};
    int rc = LOCKSTEP_EGONE;

    /* A stream cannot be rewound, and so gets only one attempt. */
    int attempts = target->stream != NULL ? 1 : CREATE_ATTEMPTS_MAX;
    for (int attempt = 0; rc == LOCKSTEP_EGONE && attempt < attempts; attempt++) {
        /* With SSTables, a member that lacks space discards its log at every flush. Its next snapshot covers the first
         * attempt's index, so keep that, and need no log. A stale index holds only for the member that gave it. */
        const bool keeps_index = head.has_pairs && !is_stale;
        rc = keeps_index ? 0 : backup_fetch_newest(f, is_stale);
        if (rc == 0 && !keeps_index && !is_stale) rc = backup_fetch_await_applied(f);
        if (rc == 0) rc = backup_fetch_head(f, 0, &head);
        if (rc != 0) return rc;

        /* The member may have taken its snapshot after the index was fetched. The backup ends at whichever is later. */
        head.last = MAX(head.last, f->newest);
        rc = backup_fetch_whole(f, &head, target, ret);
    }

    /* A stale backup may lack acknowledged commands, and must not reset the reported backup age. */
    if (rc == 0 && !is_stale) backup_fetch_done(f);
    return rc;
}
