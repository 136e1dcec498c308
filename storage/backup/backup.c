/* SPDX-License-Identifier: Apache-2.0 */
/* backup.c - writes and reads backup files, and makes a backup from the directory of a stopped node.
 *
 * A backup file is a head followed by numbered, checksummed parts: a snapshot with its pairs, the log entries after
 * the snapshot, the plugins that apply those entries, and an end record. It is written strictly in order, so it can
 * be sent to a pipe. The numbers and the end record reveal a missing part or a truncated file. backup.h has the
 * layout.
 *
 * Writer and reader both keep a summary, which follows the entries to track the end of the log, the configuration in
 * force, and the plugins that are needed. The reader passes each verified part to a sink, a set of callbacks. */
#include "storage/backup/backup.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/buffer.h"
#include "base/crc32c.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/snapshot/file.h"

enum {
    HEAD_MAGIC = 0x4b42534c, /* "LSBK" */
    PART_MAGIC = 0x5042534c, /* "LSBP" */
    FILE_CHUNK_BYTES = 1 << 20,
    FLUSH_BYTES = 4 << 20, /* flush this often, so that other writers on this disk wait for few bytes */
};

enum part_kind { PART_CHUNK = 1, PART_ENTRY = 2, PART_END = 3, PART_FILE_CHUNK = 4, PART_FILE_END = 5, PART_PAIRS = 6 };

struct head_bytes {
    uint32_t magic, crc, version, bytes;
    uint64_t made_ns, member_id;
    char node[IDENTITY_NAME_BYTES_MAX];
    struct base_bytes snapshot_base;
    uint32_t base_zero;
    uint64_t snapshot_bytes;
    uint32_t snapshot_checksum, has_pairs;
    uint64_t last, configuration_index;
    uint32_t bootstrap_bytes, configuration_bytes;
};
static_assert(sizeof(struct head_bytes) == 176, "as documented");

struct part_head {
    uint32_t magic, crc, kind, bytes;
    uint64_t number;
};
static_assert(sizeof(struct part_head) == 24, "as documented");

struct end_bytes {
    uint64_t entries;
    struct base_bytes base;
    uint32_t zero;
};
static_assert(sizeof(struct end_bytes) == 48, "as documented");

enum { PART_BYTES_MAX = MAX((int)ENTRY_BYTES_MAX, (int)LSM_BATCH_BYTES_MAX) };

/* --- head and summary --------------------------------------------------------------------------------------------- */

/* The format version for a backup file. It is the oldest that can hold the content, so that any release
 * that can run the cluster can also read the backup. */
static uint32_t backup_head_version(const struct backup_head *head)
{
    return head->has_pairs ? FORMAT_WRITTEN(BACKUP, FORMAT_LEVEL_MIN) : FORMAT_LEVEL_FIRST;
}

uint32_t backup_head_write(const struct backup_head *head, uint8_t to[BACKUP_HEAD_BYTES_MAX])
{
    struct head_bytes h = {.magic = HEAD_MAGIC,
                           .version = backup_head_version(head),
                           .made_ns = head->made_ns,
                           .member_id = head->member_id,
                           .snapshot_base = base_to_bytes(&head->snapshot.base),
                           .snapshot_bytes = head->snapshot.bytes,
                           .snapshot_checksum = head->snapshot.checksum,
                           .has_pairs = head->has_pairs,
                           .last = head->last,
                           .configuration_index = head->configuration.index};
    memcpy(h.node, head->node, strlen(head->node));

    h.bootstrap_bytes = bootstrap_record_write(&head->bootstrap, to + sizeof h);
    if (head->configuration.index != 0)
        h.configuration_bytes =
            configuration_write(&head->configuration.configuration, to + sizeof h + h.bootstrap_bytes);

    h.bytes = (uint32_t)sizeof h + h.bootstrap_bytes + h.configuration_bytes;
    if (head->has_pairs) {
        memcpy(to + h.bytes, &head->pairs, sizeof head->pairs);
        h.bytes += sizeof head->pairs;
    }

    memcpy(to, &h, sizeof h);
    h.crc = storage_record_crc(to, h.bytes);
    memcpy(to, &h, sizeof h);
    return h.bytes;
}

int backup_head_read(const uint8_t *bytes, size_t count, struct backup_head *ret)
{
    struct head_bytes h;
    if (count < sizeof h) return LOCKSTEP_ECORRUPT;
    memcpy(&h, bytes, sizeof h);
    if (h.magic != HEAD_MAGIC || h.bytes < sizeof h || h.bytes > count) return LOCKSTEP_ECORRUPT;
    if (h.crc != storage_record_crc(bytes, h.bytes)) return LOCKSTEP_ECORRUPT;

    *ret = (struct backup_head){.version = h.version,
                                .made_ns = h.made_ns,
                                .member_id = h.member_id,
                                .snapshot = {.base = base_from_bytes(&h.snapshot_base),
                                             .bytes = h.snapshot_bytes,
                                             .checksum = h.snapshot_checksum},
                                .last = h.last,
                                .has_pairs = h.has_pairs != 0,
                                .configuration.index = h.configuration_index};
    if (!FORMAT_IS_READ(BACKUP, h.version)) return LOCKSTEP_EVERSION;

    const size_t totals_bytes = ret->has_pairs ? sizeof ret->pairs : 0;
    if ((uint64_t)sizeof h + h.bootstrap_bytes + h.configuration_bytes + totals_bytes != h.bytes)
        return LOCKSTEP_ECORRUPT;
    if (h.has_pairs > 1 || (ret->has_pairs && h.snapshot_bytes == 0) || h.base_zero != 0) return LOCKSTEP_ECORRUPT;
    if (!configuration_text_valid(h.node, sizeof h.node)) return LOCKSTEP_ECORRUPT;
    if ((h.configuration_index != 0) != (h.configuration_bytes != 0)) return LOCKSTEP_ECORRUPT;
    memcpy(ret->node, h.node, sizeof ret->node);
    memcpy(&ret->pairs, bytes + h.bytes - totals_bytes, totals_bytes);

    const uint8_t *bootstrap = bytes + sizeof h;
    const uint8_t *configuration = bootstrap + h.bootstrap_bytes;
    int rc = bootstrap_record_read(bootstrap, h.bootstrap_bytes, &ret->bootstrap);
    if (rc == LOCKSTEP_EVERSION) ret->version = bootstrap_record_unread_version(bootstrap);
    if (rc == 0 && h.configuration_bytes != 0) {
        rc = configuration_read(configuration, h.configuration_bytes, &ret->configuration.configuration);
        if (rc == LOCKSTEP_EVERSION) ret->version = configuration_unread_version(configuration);
    }
    if (rc == LOCKSTEP_EVERSION) return rc;

    /* The log cannot end before the snapshot, and the configuration is the one that was in force at the snapshot. */
    raft_index base = ret->snapshot.base.index;
    bool is_possible = (base == 0) == (h.snapshot_bytes == 0) && base <= h.last && h.configuration_index <= base;
    return rc == 0 && is_possible ? 0 : LOCKSTEP_ECORRUPT;
}

struct entry_base backup_head_base(const struct backup_head *head)
{
    return head->snapshot.base.index != 0 ? head->snapshot.base : bootstrap_record_base(&head->bootstrap);
}

void backup_summary_begin(struct backup_summary *summary, const struct backup_head *head)
{
    *summary = (struct backup_summary){.head = *head,
                                       .base = backup_head_base(head),
                                       .configuration = head->configuration,
                                       .versions.base = head->snapshot.base.index};
    if (head->configuration.index == 0) summary->configuration.configuration = head->bootstrap.configuration;
    version_needs_follow(&summary->versions, &summary->configuration);
}

struct version_list backup_summary_rollback_versions(const struct backup_summary *summary)
{
    const struct backup_head *head = &summary->head;
    const struct configuration *first =
        head->configuration.index != 0 ? &head->configuration.configuration : &head->bootstrap.configuration;

    /* A restore may end at any entry. The previous version there is one of these two, or has applied the log. */
    const struct version_id candidates[] = {first->machine.previous.id, first->machine.active.id};
    struct version_list ret = {0};

    for (size_t i = 0; i < sizeof candidates / sizeof candidates[0]; i++) {
        bool is_listed = ret.count > 0 && version_same(&ret.ids[0], &candidates[i]);
        for (unsigned k = 0; k < summary->versions.count; k++)
            is_listed |= version_same(&summary->versions.of[k].version.id, &candidates[i]);

        if (!is_listed && version_is_named(&candidates[i])) ret.ids[ret.count++] = candidates[i];
    }
    return ret;
}

int backup_summary_add(struct backup_summary *summary, const uint8_t *entry, const struct entry_header *header)
{
    if (entry_chain_check(&summary->base, header) != 0) return LOCKSTEP_ECORRUPT;

    if (header->type == ENTRY_CONFIGURATION) {
        struct storage_configuration *next = &summary->configuration;
        int rc =
            configuration_read(entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES, &next->configuration);
        if (rc != 0) return LOCKSTEP_ECORRUPT;

        next->index = header->index;
        version_needs_follow(&summary->versions, next);
    }

    summary->base = entry_base_after(header);
    summary->entries++;
    return 0;
}

const char *backup_summary_too_old(const struct backup_summary *summary)
{
    return version_needs_too_old(&summary->versions, summary->configuration.configuration.format_level);
}

bool backup_head_has_old_runtime(const struct backup_head *head)
{
    struct backup_summary summary;
    backup_summary_begin(&summary, head);
    return summary.versions.has_old_runtime || summary.versions.has_doubtful_runtime;
}

int backup_entry_read(const uint8_t *bytes, size_t count, struct entry_header *ret)
{
    int rc = entry_header_read(bytes, count, ret);
    if (rc == 0) rc = ret->bytes > count ? LOCKSTEP_EINVAL : entry_body_check(bytes, ret);
    if (rc != 0 || ret->type != ENTRY_CONFIGURATION) return rc;

    /* A configuration has a format of its own. Detect a newer one here: later steps would report it as corruption. */
    struct configuration configuration;
    const uint8_t *body = bytes + ENTRY_HEADER_BYTES;
    if (configuration_read(body, ret->bytes - ENTRY_HEADER_BYTES, &configuration) != LOCKSTEP_EVERSION) return 0;
    ret->version = (uint16_t)configuration_unread_version(body);
    return LOCKSTEP_EVERSION;
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

/* EEXIST: a file has the backup's final name. */
static int backup_writer_check_name(const struct backup_target *target, char *why, size_t why_capacity)
{
    bool there = false;
    int rc = target->disk->exists(target->disk->context, target->path, &there);
    if (rc != 0)
        return text_fail(rc, why, why_capacity, "%s: cannot be accessed: %s; check the directory and its permissions",
                         target->path, lockstep_error_text(rc));
    if (there)
        return text_fail(LOCKSTEP_EEXIST, why, why_capacity, "%s: already exists; specify another file", target->path);
    return 0;
}

/* Create and lock the unfinished file. A crash during an earlier backup may have left one, but a backup that is still
 * running would give its final name to ours. So only the holder of the lock may remove or rename that file.
 * ELOCKED: another process is writing it. */
static int backup_writer_create(struct backup_writer *w)
{
    const struct disk *disk = w->target.disk;
    struct disk_file *leftover = NULL;

    /* NFS grants an exclusive lock only on a file that is open for writing. */
    int rc = disk->open(disk->context, w->unfinished, DISK_LOCK, &leftover);
    if (rc == 0) rc = disk->unlink(disk->context, w->unfinished);
    disk->close(leftover);
    if (rc != 0 && rc != LOCKSTEP_ENOTFOUND) return rc;

    rc = disk->open(disk->context, w->unfinished, DISK_CREATE | DISK_EXCLUSIVE | DISK_LOCK, &w->file);
    return rc == LOCKSTEP_EEXIST ? LOCKSTEP_ELOCKED : rc;
}

int backup_writer_open(struct backup_writer *w, const struct backup_target *target, char *why, size_t why_capacity)
{
    *w = (struct backup_writer){.target = *target};
    if (target->stream != NULL) return 0;

    if (snprintf(w->unfinished, sizeof w->unfinished, "%s.new", target->path) >= (int)sizeof w->unfinished)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "the file's path is longer than %zu bytes; choose a shorter one",
                         STORAGE_PATH_BYTES_MAX - sizeof ".new");

    int rc = backup_writer_check_name(target, why, why_capacity);
    if (rc != 0) return rc;

    rc = backup_writer_create(w);
    if (rc == LOCKSTEP_ELOCKED)
        return text_fail(rc, why, why_capacity, "%s: another process is writing this backup; specify another file",
                         target->path);
    if (rc != 0)
        return text_fail(rc, why, why_capacity,
                         "%s: cannot be created: %s; check the directory and its permissions, and that its file system "
                         "supports locks. If that file exists and no other backup is writing it, delete it",
                         w->unfinished, lockstep_error_text(rc));

    /* Another backup may have finished before this one got the lock. */
    rc = backup_writer_check_name(target, why, why_capacity);
    return rc == 0 ? 0 : backup_writer_close(w, rc, why, why_capacity);
}

/* Translate the stream's error state. Call this directly after the write, while errno still holds the cause. */
static int backup_stream_error(FILE *stream)
{
    if (ferror(stream) == 0) return 0;

    switch (errno) {
    case ENOSPC: return LOCKSTEP_ENOSPC;
    case EPIPE: return LOCKSTEP_ECLOSED;
    default: return LOCKSTEP_EIO;
    }
}

int backup_write_bytes(struct backup_writer *w, const void *first, size_t first_bytes, const void *second,
                       size_t second_bytes)
{
    const struct iovec parts[] = {{.iov_base = (void *)(uintptr_t)first, .iov_len = first_bytes},
                                  {.iov_base = (void *)(uintptr_t)second, .iov_len = second_bytes}};
    uint64_t offset = w->offset;
    if (w->error != 0) return w->error;

    w->offset += first_bytes + second_bytes;
    if (w->target.stream != NULL) {
        fwrite(first, 1, first_bytes, w->target.stream);
        if (second_bytes > 0) fwrite(second, 1, second_bytes, w->target.stream);
        w->error = backup_stream_error(w->target.stream);
        return w->error;
    }

    w->error = w->target.disk->pwritev(w->file, parts, 2, offset);
    if (w->error != 0 || w->offset - w->flushed < FLUSH_BYTES) return w->error;

    w->flushed = w->offset;
    w->error = w->target.disk->flush(w->file, false);
    return w->error;
}

/* Make the finished backup durable under its final name. A stream is only flushed. */
static int backup_writer_publish(struct backup_writer *w)
{
    if (w->target.stream != NULL) return fflush(w->target.stream) == 0 ? 0 : backup_stream_error(w->target.stream);

    const struct disk *disk = w->target.disk;
    const char *path = w->target.path;
    const char *slash = strrchr(path, '/');
    char directory[STORAGE_PATH_BYTES_MAX] = ".";
    if (slash != NULL) snprintf(directory, sizeof directory, "%.*s", (int)(slash - path + 1), path);

    int rc = disk->flush(w->file, true);
    if (rc == 0) rc = disk->rename(disk->context, w->unfinished, path);
    if (rc != 0) return rc;
    w->unfinished[0] = 0; /* another backup may use that name from now on */

    /* A name that is not durable must not stay, because a file with its final name counts as complete (BK2). */
    rc = disk->flush_directory(disk->context, directory);
    if (rc != 0) (void)disk->unlink(disk->context, path);
    return rc;
}

int backup_writer_close(struct backup_writer *w, int error, char *why, size_t why_capacity)
{
    const struct disk *disk = w->target.disk;
    if (error == 0 && w->error == 0) w->error = backup_writer_publish(w);
    if (w->error != 0)
        error = text_fail(w->error, why, why_capacity, "%s: cannot be written: %s; check the %s", w->target.path,
                          lockstep_error_text(w->error), w->file != NULL ? "disk" : "program that reads the backup");

    if (w->file == NULL) return error;
    if (error != 0 && w->unfinished[0] != 0) (void)disk->unlink(disk->context, w->unfinished);
    disk->close(w->file);
    return error;
}

int backup_write_head(struct backup_writer *w, const struct backup_head *head)
{
    uint8_t bytes[BACKUP_HEAD_BYTES_MAX];
    return backup_write_bytes(w, bytes, backup_head_write(head, bytes), NULL, 0);
}

static uint32_t part_crc(const struct part_head *part, const void *bytes)
{
    return crc32c_extend(storage_record_crc(part, sizeof *part), bytes, part->bytes);
}

static int write_part(struct backup_writer *w, enum part_kind kind, const void *bytes, size_t count)
{
    struct part_head part = {
        .magic = PART_MAGIC, .kind = (uint32_t)kind, .bytes = (uint32_t)count, .number = ++w->number};
    part.crc = part_crc(&part, bytes);
    return backup_write_bytes(w, &part, sizeof part, bytes, count);
}

int backup_write_pairs(struct backup_writer *w, const struct backup_head *head,
                       int (*source)(void *context, const struct lsm_import_progress *progress,
                                     struct lockstep_bytes *ret),
                       void *context)
{
    if (!head->has_pairs) return 0;

    struct lsm_import *check = NULL;
    int rc = lsm_import_open(&(struct lsm_import_options){.expected = head->pairs}, &check);
    while (rc == 0 && !lsm_import_progress(check)->is_done) {
        struct lockstep_bytes batch;
        rc = source(context, lsm_import_progress(check), &batch);
        if (rc != 0) break;

        rc = batch.count <= PART_BYTES_MAX ? lsm_import_batch(check, batch) : LOCKSTEP_ECORRUPT;
        if (rc == LOCKSTEP_EGONE) rc = LOCKSTEP_ECORRUPT; /* not the batch that was asked for */
        if (rc == 0) rc = write_part(w, PART_PAIRS, batch.at, batch.count);
    }

    lsm_import_close(check);
    return rc;
}

int backup_write_chunk(void *writer, const uint8_t *bytes, size_t count)
{
    return write_part(writer, PART_CHUNK, bytes, count);
}

int backup_write_entry(struct backup_writer *w, const uint8_t *entry, size_t bytes)
{
    return write_part(w, PART_ENTRY, entry, bytes);
}

int backup_write_file(struct backup_writer *w, const struct version_file *file)
{
    int rc = 0;
    for (size_t at = 0; rc == 0 && at < file->count; at += FILE_CHUNK_BYTES)
        rc = write_part(w, PART_FILE_CHUNK, file->bytes + at, MIN(file->count - at, (size_t)FILE_CHUNK_BYTES));
    return rc == 0 ? write_part(w, PART_FILE_END, &file->id, sizeof file->id) : rc;
}

int backup_write_end(struct backup_writer *w, struct backup_summary *summary)
{
    const struct end_bytes end = {.entries = summary->entries, .base = base_to_bytes(&summary->base)};
    int rc = write_part(w, PART_END, &end, sizeof end);
    summary->bytes = w->offset;
    return rc;
}

/* --- a backup of a stopped node ----------------------------------------------------------------------------------- */

struct backup_export {
    struct lsm_export *export;
    backup_progress_fn *progress;
};

static int backup_export_next(void *context, const struct lsm_import_progress *progress, struct lockstep_bytes *ret)
{
    const struct backup_export *source = context;
    if (source->progress != NULL) source->progress("snapshot", progress->bytes, progress->total_bytes);

    return lsm_export_batch(source->export, progress->cursor, LSM_BATCH_BUDGET_BYTES_MAX, ret);
}

static int backup_export_pairs(struct backup_writer *w, struct inspection *inspection, const struct backup_head *head,
                               backup_progress_fn *progress)
{
    const struct lsm_tables tables = inspect_tables(inspection);
    struct backup_export source = {.progress = progress};

    int rc = lsm_export_open(&tables, &source.export);
    if (rc == 0) rc = backup_write_pairs(w, head, backup_export_next, &source);
    lsm_export_close(source.export);

    if (progress != NULL) progress(NULL, 0, 0);
    return rc == LOCKSTEP_ENOTFOUND || rc == LOCKSTEP_EMACHINE ? LOCKSTEP_ECORRUPT : rc;
}

/* Write all parts of the backup. Sets `why` for read errors; backup_writer_close() reports write errors. */
static int backup_write_all(struct backup_writer *w, struct inspection *inspection, struct backup_summary *summary,
                            backup_progress_fn *progress, char *why, size_t why_capacity)
{
    const struct backup_head *head = &summary->head;
    uint64_t offset = 0;
    int rc = backup_write_head(w, head);

    if (rc == 0 && head->has_pairs) rc = backup_export_pairs(w, inspection, head, progress);
    if (rc != 0 && w->error == 0)
        return text_fail(rc, why, why_capacity, "its SSTables cannot be read: %s; make the backup from another node",
                         lockstep_error_text(rc));

    if (rc == 0 && head->snapshot.base.index != 0) {
        rc = inspect_snapshot_read(inspection, backup_write_chunk, w, &offset);
        if (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_ENOTFOUND)
            return text_fail(LOCKSTEP_ECORRUPT, why, why_capacity,
                             "its snapshot is corrupt at byte %" PRIu64 "; make the backup from another node", offset);
        if (rc != 0 && w->error == 0)
            return text_fail(rc, why, why_capacity,
                             "its snapshot cannot be read at byte %" PRIu64
                             ": %s; check the disk, and make the backup from another node",
                             offset, lockstep_error_text(rc));
    }

    for (raft_index index = summary->base.index + 1; rc == 0 && index <= head->last; index++) {
        const uint8_t *entry;
        struct entry_header header;
        rc = inspect_entry(inspection, index, &entry, &header, NULL, NULL);
        if (rc == 0) rc = backup_summary_add(summary, entry, &header);
        if (rc != 0)
            return text_fail(rc, why, why_capacity, "entry %" PRIu64 ": %s; make the backup from another node", index,
                             lockstep_error_text(rc));
        rc = backup_write_entry(w, entry, header.bytes);
    }

    for (unsigned i = 0; rc == 0 && i < summary->versions.count; i++) {
        const struct machine_version *version = &summary->versions.of[i].version;
        struct version_file file;
        rc = inspect_version(inspection, &version->id, &file);
        if (rc != 0)
            return text_fail(rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc, why, why_capacity,
                             "the log needs version %s of the state machine, and " VERSION_FOLDER
                             "/%s.so %s; copy that file into the data directory, or make the backup from another node",
                             version->text, version_hex(&version->id).text, version_file_problem(rc));
        rc = backup_write_file(w, &file);
        free(file.bytes);
    }

    const struct version_list rollbacks = backup_summary_rollback_versions(summary);
    for (unsigned i = 0; rc == 0 && i < rollbacks.count; i++) {
        struct version_file file;
        if (inspect_version(inspection, &rollbacks.ids[i], &file) != 0) continue;

        rc = backup_write_file(w, &file);
        free(file.bytes);
    }

    return rc == 0 ? backup_write_end(w, summary) : rc;
}

int backup_create(struct inspection *inspection, const struct backup_target *target, uint64_t now_ns,
                  backup_progress_fn *progress, struct backup_summary *ret, char *why, size_t why_capacity)
{
    const struct inspect_view *v = inspect_view(inspection);
    if (!inspect_is_salvageable(inspection))
        return text_fail(
            LOCKSTEP_ECORRUPT, why, why_capacity,
            "the directory is corrupt: 'lockstep inspect --verify' says where; make the backup from another node");
    if (!v->has_tail || v->identity.state != IDENTITY_COMPLETE)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "the node was never part of a cluster; there is nothing to back up");
    if (v->versions.outdated != 0)
        return text_fail(LOCKSTEP_ECORRUPT, why, why_capacity,
                         "the machine change of entry %" PRIu64
                         " has changed a command in this node's snapshot; make the backup from another node",
                         v->versions.outdated);

    /* Back up only as far as this node knows the log to be committed. The cluster may have replaced later entries. */
    struct backup_head head = {.made_ns = now_ns,
                               .member_id = v->identity.member_id,
                               .bootstrap = v->identity.bootstrap,
                               .snapshot = v->table.snapshot,
                               .last = v->commit,
                               .has_pairs = v->table.manifest.count > 0,
                               .pairs = v->table.manifest.state};
    struct backup_writer writer;
    char reason[512] = "";
    memcpy(head.node, v->identity.name, sizeof head.node);
    inspect_configuration(inspection, head.snapshot.base.index, &head.configuration);
    head.version = backup_head_version(&head);
    backup_summary_begin(ret, &head);

    int rc = backup_writer_open(&writer, target, why, why_capacity);
    if (rc != 0) return rc;

    rc = backup_write_all(&writer, inspection, ret, progress, reason, sizeof reason);
    if (rc != 0) snprintf(why, why_capacity, "%s: %s", target->path, reason);
    return backup_writer_close(&writer, rc, why, why_capacity);
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

/* The state of backup_read_file(). */
struct reading {
    const struct disk *disk;
    struct disk_file *source;
    struct backup_sink sink;
    struct backup_summary summary;
    uint64_t offset;         /* in the file, of the part being read */
    uint64_t number;         /* of the last good part */
    uint64_t snapshot_bytes; /* read so far */
    uint32_t snapshot_checksum;
    uint64_t file_bytes;              /* only known for sink.progress */
    struct lsm_import *import;        /* NULL = there are no pairs, or they are skipped */
    struct buffer file;               /* collects the chunks of the current plugin */
    bool has_file[VERSION_FILES_MAX]; /* for each element of summary.versions */
    bool entries_ended, ended;
    struct sstable_target table; /* from sink.table */
    struct buffer space;
    uint8_t *buffer;  /* the part that was read last, in `space` */
    char reason[256]; /* of an error at `offset`; "" = there is no error, or the sink has returned the error */
};

#define BACKUP_REFUSE(r, rc, ...) text_fail(rc, (r)->reason, sizeof((r)->reason), __VA_ARGS__)

static int backup_corrupt(struct reading *r, const char *what)
{
    return BACKUP_REFUSE(r, LOCKSTEP_ECORRUPT, "%s; use a different backup", what);
}

static int backup_refuse_version(struct reading *r, uint32_t version)
{
    return BACKUP_REFUSE(r, LOCKSTEP_EVERSION, "%s", format_refusal(version).text);
}

static int backup_read_some(struct reading *r, void *to, size_t bytes, uint64_t offset, size_t *ret_count)
{
    int rc = r->disk->pread(r->source, to, bytes, offset, ret_count);
    return rc == 0 ? 0 : BACKUP_REFUSE(r, rc, "cannot be read: %s; check the disk", lockstep_error_text(rc));
}

/* Read exactly `bytes`. A shorter file is corrupt. */
static int read_exactly(struct reading *r, void *to, size_t bytes, uint64_t offset)
{
    size_t count = 0;
    int rc = backup_read_some(r, to, bytes, offset, &count);
    if (rc != 0) return rc;
    return count == bytes ? 0
                          : backup_corrupt(r, "unexpected end of file: the backup was truncated, or never finished");
}

/* Read exactly `bytes` into r->buffer. Callers need at most PART_BYTES_MAX. */
static int backup_read_content(struct reading *r, size_t bytes, uint64_t offset)
{
    r->buffer = buffer_claim(&r->space, bytes);
    if (r->buffer == NULL) return BACKUP_REFUSE(r, LOCKSTEP_ENOMEM, "out of memory; free some memory");
    return read_exactly(r, r->buffer, bytes, offset);
}

static int backup_read_head(struct reading *r)
{
    struct backup_head head;
    struct head_bytes h;
    int rc = read_exactly(r, &h, sizeof h, 0);
    if (rc != 0) return rc;

    if (h.magic != HEAD_MAGIC)
        return BACKUP_REFUSE(r, LOCKSTEP_ECORRUPT, "this is not a lockstep backup; specify another file");
    if (h.bytes < sizeof h || h.bytes > PART_BYTES_MAX) return backup_corrupt(r, "its header is corrupt");

    /* A newer format may have a longer header. Read it whole, so that the checksum can be verified first. */
    rc = backup_read_content(r, h.bytes, 0);
    if (rc != 0) return rc;
    rc = backup_head_read(r->buffer, h.bytes, &head);
    if (rc == LOCKSTEP_EVERSION) return backup_refuse_version(r, head.version);
    if (rc != 0) return backup_corrupt(r, "its header is corrupt");

    backup_summary_begin(&r->summary, &head);
    if (r->sink.head != NULL) rc = r->sink.head(r->sink.context, &head);
    if (rc == 0) r->offset = h.bytes;
    return rc;
}

static int backup_import_result(struct reading *r, int rc)
{
    if (rc == 0) return 0;
    if (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EGONE) return backup_corrupt(r, "the pairs do not match the header");
    if (rc == LOCKSTEP_ENOMEM) return BACKUP_REFUSE(r, rc, "out of memory; free some memory");

    const uint64_t needed_bytes = sstable_estimate_bytes(lsm_totals_sum(&r->summary.head.pairs));
    return BACKUP_REFUSE(r, rc, "its pairs cannot be written to %.120s: %s; check that disk, which needs %s for them",
                         r->table.directory, lockstep_error_text(rc), text_about_bytes(needed_bytes).text);
}

static int backup_import_begin(struct reading *r)
{
    if (!r->summary.head.has_pairs || r->sink.skips_pairs) return 0;

    struct lsm_import_options options = {.expected = r->summary.head.pairs};
    if (r->sink.table != NULL) {
        int rc = r->sink.table(r->sink.context, &r->table);
        if (rc != 0) return rc;
        options.target = &r->table;
    }
    return backup_import_result(r, lsm_import_open(&options, &r->import));
}

static int backup_take_pairs(struct reading *r, uint32_t count)
{
    const struct backup_head *head = &r->summary.head;
    if (!head->has_pairs || r->snapshot_bytes != 0) return backup_corrupt(r, "unexpected pairs");
    if (r->sink.skips_pairs) return 0;

    int rc = backup_import_result(r, lsm_import_batch(r->import, (struct lockstep_bytes){r->buffer, count}));
    const struct lsm_import_progress *progress = lsm_import_progress(r->import);
    if (rc != 0 || !progress->is_done || r->sink.table == NULL) return rc;

    const struct manifest manifest = {
        .count = 1, .garbage_ns = head->snapshot.base.time_ns, .state = head->pairs, .tables = {progress->output}};
    r->sink.table_end(r->sink.context, &manifest);
    return 0;
}

/* Verify the snapshot chunk in r->buffer, and pass it to the sink. The functions below do the same for the other
 * kinds of part. */
static int backup_take_chunk(struct reading *r, uint32_t count)
{
    const struct storage_snapshot *is = &r->summary.head.snapshot;

    /* Chunks come before all entries, and add up to exactly the size in the header. */
    if (r->summary.entries != 0 || count == 0 || count > SNAPSHOT_CHUNK_BYTES_MAX ||
        count > is->bytes - r->snapshot_bytes)
        return backup_corrupt(r, "unexpected snapshot chunk");
    if (r->import != NULL && !lsm_import_progress(r->import)->is_done) return backup_corrupt(r, "pairs are missing");

    r->snapshot_checksum = crc32c_extend(r->snapshot_checksum, r->buffer, count);
    r->snapshot_bytes += count;
    bool last = r->snapshot_bytes == is->bytes;
    if (last && r->snapshot_checksum != is->checksum)
        return backup_corrupt(r, "the snapshot does not match the checksum in the header");

    int rc = 0;
    if (r->sink.chunk != NULL) rc = r->sink.chunk(r->sink.context, r->buffer, count);
    if (rc == 0 && last && r->sink.snapshot_end != NULL) rc = r->sink.snapshot_end(r->sink.context);
    return rc;
}

static int backup_take_entry(struct reading *r, uint32_t count)
{
    struct entry_header header;
    if (r->snapshot_bytes != r->summary.head.snapshot.bytes)
        return backup_corrupt(r, "the end of the snapshot is missing");
    if (r->entries_ended) return backup_corrupt(r, "an entry follows a plugin");

    int rc = backup_entry_read(r->buffer, count, &header);
    if (rc == LOCKSTEP_EVERSION) return backup_refuse_version(r, header.version);
    if (rc != 0 || header.bytes != count) return backup_corrupt(r, "an entry is corrupt");

    if (entry_chain_check(&r->summary.base, &header) != 0)
        return BACKUP_REFUSE(r, LOCKSTEP_ECORRUPT,
                             "entry %" PRIu64 " does not follow entry %" PRIu64 "; use a different backup",
                             header.index, r->summary.base.index);
    if (backup_summary_add(&r->summary, r->buffer, &header) != 0)
        return backup_corrupt(r, "a configuration is corrupt");

    return r->sink.entry != NULL ? r->sink.entry(r->sink.context, r->buffer, &header) : 0;
}

static int backup_take_file_chunk(struct reading *r, uint32_t count)
{
    if (count == 0 || count > VERSION_FILE_BYTES_MAX - buffer_count(&r->file))
        return backup_corrupt(r, "unexpected plugin chunk");
    if (!buffer_append(&r->file, r->buffer, count))
        return BACKUP_REFUSE(r, LOCKSTEP_ENOMEM, "out of memory; free some memory");
    r->entries_ended = true;
    return 0;
}

/* A plugin is complete, and r->buffer holds its SHA-256. Verify the collected chunks, and note that this version of
 * the state machine is present. */
static int backup_take_file_end(struct reading *r, uint32_t count)
{
    struct version_file file = {.bytes = r->file.memory, .count = buffer_count(&r->file)};
    if (file.count == 0 || count != sizeof file.id) return backup_corrupt(r, "a plugin is corrupt");
    file.id = version_id_of(file.bytes, file.count);
    if (memcmp(&file.id, r->buffer, count) != 0) return backup_corrupt(r, "a plugin is corrupt");

    for (unsigned i = 0; i < r->summary.versions.count; i++)
        r->has_file[i] |= version_same(&r->summary.versions.of[i].version.id, &file.id);

    int rc = r->sink.file != NULL ? r->sink.file(r->sink.context, &file) : 0;
    buffer_clear(&r->file);
    return rc;
}

/* The end record proves that the backup is complete: the counts match, and every plugin that the log needs was
 * there. */
static int take_end(struct reading *r, uint32_t count)
{
    struct end_bytes end;
    if (count != sizeof end || buffer_count(&r->file) != 0) return backup_corrupt(r, "the end record is corrupt");
    memcpy(&end, r->buffer, sizeof end);

    const struct base_bytes base = base_to_bytes(&r->summary.base);
    bool matches_end = end.zero == 0 && end.entries == r->summary.entries && memcmp(&base, &end.base, sizeof base) == 0;
    bool matches_head = base.index == r->summary.head.last && r->snapshot_bytes == r->summary.head.snapshot.bytes;
    if (!matches_end || !matches_head) return backup_corrupt(r, "the contents do not match the header");

    for (unsigned i = 0; i < r->summary.versions.count; i++)
        if (!r->has_file[i])
            return BACKUP_REFUSE(r, LOCKSTEP_ECORRUPT,
                                 "version %.12s of the state machine is missing; use a different backup",
                                 version_hex(&r->summary.versions.of[i].version.id).text);

    r->ended = true;
    return 0;
}

/* Read, verify and deliver the next part. The offset advances only on success, so that an error names the bad part. */
static int read_part(struct reading *r)
{
    struct part_head part;
    int rc = read_exactly(r, &part, sizeof part, r->offset);
    if (rc != 0) return rc;
    if (part.magic != PART_MAGIC || part.bytes > PART_BYTES_MAX || part.number != r->number + 1)
        return backup_corrupt(r, "a part is corrupt or missing");

    if (part.kind != PART_PAIRS || !r->sink.skips_pairs) {
        rc = backup_read_content(r, part.bytes, r->offset + sizeof part);
        if (rc != 0) return rc;
        if (part.crc != part_crc(&part, r->buffer)) return backup_corrupt(r, "a part is corrupt");
    }

    switch (part.kind) {
    case PART_PAIRS: rc = backup_take_pairs(r, part.bytes); break;
    case PART_CHUNK: rc = backup_take_chunk(r, part.bytes); break;
    case PART_ENTRY: rc = backup_take_entry(r, part.bytes); break;
    case PART_FILE_CHUNK: rc = backup_take_file_chunk(r, part.bytes); break;
    case PART_FILE_END: rc = backup_take_file_end(r, part.bytes); break;
    case PART_END: rc = take_end(r, part.bytes); break;
    default: rc = backup_corrupt(r, "a part of an unknown kind");
    }
    if (rc != 0) return rc;

    r->number = part.number;
    r->offset += sizeof part + part.bytes;
    return r->sink.progress != NULL ? r->sink.progress(r->sink.context, r->offset, r->file_bytes) : 0;
}

int backup_read_file(const struct disk *disk, const char *path, const struct backup_sink *sink,
                     struct backup_summary *ret, char *why, size_t why_capacity)
{
    struct reading r = {.disk = disk};
    if (sink != NULL) r.sink = *sink;
    int rc = disk->open(disk->context, path, DISK_READ_ONLY, &r.source);
    if (rc != 0)
        return text_fail(rc, why, why_capacity, "%s: cannot be opened: %s; check its path and its permissions", path,
                         lockstep_error_text(rc));

    buffer_open(&r.space, SIZE_MAX / 4);
    buffer_open(&r.file, VERSION_FILE_BYTES_MAX);
    if (r.sink.progress != NULL) (void)disk->size(r.source, &r.file_bytes);

    rc = backup_read_head(&r);
    if (rc == 0) rc = backup_import_begin(&r);
    while (rc == 0 && !r.ended) rc = read_part(&r);

    /* Nothing may follow the end record. */
    uint8_t more;
    size_t count = 0;
    if (rc == 0) rc = backup_read_some(&r, &more, 1, r.offset, &count);
    if (rc == 0 && count != 0) rc = backup_corrupt(&r, "unexpected data after the end record");

    lsm_import_close(r.import);
    disk->close(r.source);
    buffer_close(&r.space);
    buffer_close(&r.file);
    r.summary.bytes = r.offset;
    *ret = r.summary;

    /* Without a reason, either there is no error, or the sink has failed and written its own message. */
    if (r.reason[0] == 0) return rc;
    if (rc == LOCKSTEP_EVERSION) return text_fail(rc, why, why_capacity, "%s: %s", path, r.reason);
    return text_fail(rc, why, why_capacity, "%s: at byte %" PRIu64 ": %s", path, r.offset, r.reason);
}
