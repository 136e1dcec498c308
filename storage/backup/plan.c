/* SPDX-License-Identifier: Apache-2.0 */
/* plan.c - works out how to restore a backup to a given point, and reads the backup accordingly.
 *
 * The source is a single backup file or a continuous backup (archive.c). backup_plan_open() chooses the incarnation
 * of the cluster, the end of the restore, and the base, which is the snapshot to start from. It then reads
 * everything once as a dry run, so that a bad backup is rejected before any data directory is touched.
 *
 * backup_plan_read() reads the same data again and passes it to a sink, the caller's callbacks. The sink sees one
 * history: the snapshot, the entries up to the end, and the plugins that they need.
 *
 * An index counts log entries, whereas a position counts commands. An entry holds many commands, so a restore to a
 * position may end inside an entry (BK4 in cli/README.md). */
#include "storage/backup/plan.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/backup/incarnation_order.h"

#define PLAN_ADVICE "`lockstep backup verify --list` shows the restorable ranges"

/* --- reading --- */

/* One pass over the history. The plan_on_ functions receive the parts of the backup, and forward those that belong
 * to the history to `sink`. */
struct plan_reading {
    struct backup_plan *plan;
    struct backup_sink sink;
    struct version_list given; /* the plugins that the sink has received */
    bool notes_last_command;   /* in the dry run, which has no sink */
    bool base_is_intact;       /* the base was read without error, so an older base would not help */
    char *why;
    size_t why_capacity;
};

/* Whether the history read so far has reached the planned end, by index or by position. */
static bool plan_has_ended(const struct backup_plan *plan)
{
    return plan->summary.base.index >= plan->end.index || plan->summary.base.next_position > plan->end.position;
}

static int plan_on_head(void *context, const struct backup_head *head)
{
    struct plan_reading *r = context;
    backup_summary_begin(&r->plan->summary, head);
    return r->sink.head != NULL ? r->sink.head(r->sink.context, head) : 0;
}

static int plan_on_table(void *context, struct sstable_target *ret)
{
    struct plan_reading *r = context;
    return r->sink.table(r->sink.context, ret);
}

static void plan_on_table_end(void *context, const struct manifest *manifest)
{
    struct plan_reading *r = context;
    r->sink.table_end(r->sink.context, manifest);
}

static bool plan_shows_progress(const struct plan_reading *r)
{
    return r->plan->progress != NULL && !r->sink.skips_pairs;
}

static int plan_on_progress(void *context, uint64_t offset, uint64_t file_bytes)
{
    struct plan_reading *r = context;
    if (plan_shows_progress(r)) r->plan->progress(r->sink.table != NULL ? "restore" : "checking", offset, file_bytes);
    return r->sink.progress != NULL ? r->sink.progress(r->sink.context, offset, file_bytes) : 0;
}

static int plan_on_chunk(void *context, const uint8_t *bytes, size_t count)
{
    struct plan_reading *r = context;
    return r->sink.chunk != NULL ? r->sink.chunk(r->sink.context, bytes, count) : 0;
}

static int plan_on_snapshot_end(void *context)
{
    struct plan_reading *r = context;
    return r->sink.snapshot_end != NULL ? r->sink.snapshot_end(r->sink.context) : 0;
}

static int plan_on_file(void *context, const struct version_file *file)
{
    struct plan_reading *r = context;
    if (r->given.count < VERSION_FILES_MAX) r->given.ids[r->given.count++] = file->id;
    return r->sink.file != NULL ? r->sink.file(r->sink.context, file) : 0;
}

/* If the entry has commands for the state machine, keep a copy of it, and note the last of them. */
static int plan_note_last_command(struct plan_reading *r, const uint8_t *entry, const struct entry_header *header)
{
    struct backup_plan *plan = r->plan;
    struct entry_cursor cursor = entry_cursor(entry, header);
    struct command_view command;
    log_position last = 0;
    while (entry_cursor_next(&cursor, &command))
        if (command_is_for_machine(command.header.kind)) last = command.position;
    if (last == 0) return 0;

    buffer_clear(&plan->last_entry);
    if (!buffer_append(&plan->last_entry, entry, header->bytes))
        return text_fail(LOCKSTEP_ENOMEM, r->why, r->why_capacity, "out of memory; free some memory");

    cursor = entry_cursor(buffer_bytes(&plan->last_entry), header);
    while (cursor.position <= last) (void)entry_cursor_next(&cursor, &plan->last_command);
    return 0;
}

/* Append an entry to the history, after checking that it continues the checksum chain. */
static int plan_give_entry(struct plan_reading *r, const uint8_t *entry, const struct entry_header *header)
{
    if (backup_summary_add(&r->plan->summary, entry, header) != 0)
        return text_fail(LOCKSTEP_ECORRUPT, r->why, r->why_capacity,
                         "%s: log entry %" PRIu64
                         " does not follow the entries before it; the directory has files of different backups",
                         r->plan->archive.folder.text, header->index);
    if (r->notes_last_command) return plan_note_last_command(r, entry, header);
    return r->sink.entry != NULL ? r->sink.entry(r->sink.context, entry, header) : 0;
}

/* Pass an entry to the sink, without any commands that lie after the end. */
static int plan_on_entry(void *context, const uint8_t *entry, const struct entry_header *header)
{
    struct plan_reading *r = context;
    const log_position end = r->plan->end.position;

    /* Log files are not aligned with bases or with the end, so ignore entries on either side of the history. */
    if (plan_has_ended(r->plan) || header->index <= r->plan->summary.base.index) return 0;

    bool spans_end = header->type == ENTRY_COMMANDS && header->first_position <= end &&
                     entry_base_after(header).next_position - 1 > end;
    if (!spans_end) return plan_give_entry(r, entry, header);

    /* The restore ends inside this entry, so make a shorter entry with new checksums (BK4). */
    struct entry_header shorter = *header;
    struct entry_cursor cursor = entry_cursor(entry, header);
    struct command_view command;
    while (cursor.position <= end && entry_cursor_next(&cursor, &command)) continue;
    shorter.count = (uint32_t)(end - header->first_position + 1);
    shorter.bytes = (uint32_t)(cursor.at - entry);

    uint8_t *copy = malloc(shorter.bytes);
    if (copy == NULL) return text_fail(LOCKSTEP_ENOMEM, r->why, r->why_capacity, "out of memory; free some memory");
    memcpy(copy, entry, shorter.bytes);
    entry_seal(copy, &shorter);

    int rc = plan_give_entry(r, copy, &shorter);
    free(copy);
    return rc;
}

/* Report how far the history has come since `from`, in the unit in which its end is given. */
static void plan_report_logs(const struct backup_plan *plan, const struct entry_base *from)
{
    const struct entry_base *now = &plan->summary.base;
    if (plan->end.index != UINT64_MAX)
        plan->progress("log", now->index - from->index, plan->end.index - from->index);
    else
        plan->progress("log", now->next_position - from->next_position, plan->end.position + 1 - from->next_position);
}

/* Continue the history from the log files, up to the planned end. Returns EGONE if the log has a gap before then. */
static int plan_give_logs(struct plan_reading *r)
{
    struct backup_plan *plan = r->plan;
    struct archive *a = &plan->archive;
    const struct entry_base *base = &plan->summary.base;
    const struct entry_base from = *base;

    while (!plan_has_ended(plan)) {
        const struct archive_log *log = archive_log_find(a, base->index + 1);
        if (log == NULL)
            return text_fail(LOCKSTEP_EGONE, r->why, r->why_capacity,
                             "%s: the log %s after position %" PRIu64 "; restore with --until %" PRIu64
                             ", or to another point: " PLAN_ADVICE,
                             a->folder.text, plan->end.index == UINT64_MAX ? "ends, or has a gap," : "has a gap",
                             base->next_position - 1, base->next_position - 1);

        /* `backup follow` may have merged this file into another one since the directory was listed. In that case
         * the list is refreshed, and the lookup is repeated (BK7). */
        int rc = archive_log_read(a, log, NULL, r->why, r->why_capacity);
        if (rc == LOCKSTEP_ENOTFOUND && archive_relist_if_gone(a, *log)) continue;
        if (rc != 0)
            text_append(r->why, r->why_capacity, ", or restore with --until %" PRIu64, base->next_position - 1);

        for (size_t at = 0; rc == 0;) {
            struct entry_header header;
            const uint8_t *entry = archive_entry_next(a, &at, &header);
            if (entry == NULL) break;
            rc = plan_on_entry(r, entry, &header);
        }
        if (rc == 0 && r->sink.progress != NULL) rc = r->sink.progress(r->sink.context, 0, 0);
        if (rc != 0) return rc;

        if (plan_shows_progress(r)) plan_report_logs(plan, &from);
    }
    return 0;
}

/* Append a new entry that repeats a skip or an upgrade from after the end of the restore.
 *
 * Suppose command 50 crashed the state machine, and the entry that skips it came after command 60. A restore to
 * position 55 would lack the skip, and crash at command 50 again (BK4). */
static int plan_give_change(struct plan_reading *r, const struct archive_change *change)
{
    const struct entry_base *base = &r->plan->summary.base;
    struct configuration next = r->plan->summary.configuration.configuration;
    struct machine_record *record = &next.machine;
    uint8_t entry[ENTRY_HEADER_BYTES + CONFIGURATION_BYTES_MAX];

    /* If the history ends in the middle of a membership change, the next configuration must complete it (R6). */
    configuration_end_joint(&next);
    record->newest = (struct machine_change){
        .kind = change->is.kind,
        .has_gone_back = configuration_can_record_direction(&next) ? change->is.has_gone_back : 0,
        .index = base->index + 1,
        .previous = record->newest.index,
        .at = change->is.at};
    if (change->is.kind == MACHINE_CHANGE_SKIP) {
        memmove(&record->skipped[1], &record->skipped[0], (SKIPPED_KEPT - 1) * sizeof *record->skipped);
        record->skipped[0] = change->skipped;

        /* A skip also covers identical commands up to `last`. Limit it to the restored history, because the new
         * cluster will assign the later positions to new commands. */
        record->skipped[0].last = MIN(change->skipped.last, base->next_position - 1);
        record->skipped_count++;
    } else {
        record->previous = change->previous;
        record->active = change->active;
        record->active_index = base->index + 1;
        record->active_from = change->active_from;
    }

    if (!configuration_valid(&next))
        return text_fail(LOCKSTEP_ECORRUPT, r->why, r->why_capacity,
                         "%s: contains an invalid machine change; use a different backup",
                         r->plan->archive.folder.text);

    struct entry_header header = {.bytes = ENTRY_HEADER_BYTES + configuration_write(&next, entry + ENTRY_HEADER_BYTES),
                                  .type = ENTRY_CONFIGURATION,
                                  .index = base->index + 1,
                                  .term = base->term,
                                  .time_ns = base->time_ns,
                                  .first_position = base->next_position,
                                  .group = change->group,
                                  .previous_crc = base->crc};
    entry_seal(entry, &header);
    return plan_give_entry(r, entry, &header);
}

/* Pass a plugin from the archive to the sink, unless the base already contained the plugin. */
static int plan_give_version(struct plan_reading *r, const struct machine_version *version)
{
    const struct archive *a = &r->plan->archive;
    struct version_file file;
    for (unsigned i = 0; i < r->given.count; i++)
        if (version_same(&r->given.ids[i], &version->id)) return 0;

    int rc = archive_version_read(a, &version->id, &file);
    if (rc != 0)
        return text_fail(rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc, r->why, r->why_capacity,
                         "%s: the log needs version %s of the state machine, and " VERSION_FOLDER
                         "/%s.so %s; copy that file there",
                         a->folder.text, version->text, version_hex(&version->id).text, version_file_problem(rc));

    rc = plan_on_file(r, &file);
    free(file.bytes);
    return rc;
}

static int plan_read_base(struct backup_plan *plan, const struct backup_sink *sink, char *why, size_t why_capacity)
{
    struct backup_summary whole = {.bytes = 0};
    int rc = backup_read_file(plan->archive.disk, plan->base.text, sink, &whole, why, why_capacity);
    plan->summary.bytes = whole.bytes;
    return rc;
}

/* Reject a history that this release cannot continue (U9). Only its end tells the format level. */
static int plan_check_age(struct plan_reading *r)
{
    const char *reason = backup_summary_too_old(&r->plan->summary);
    if (reason == NULL) return 0;

    return text_fail(LOCKSTEP_EVERSION, r->why, r->why_capacity, "%s: its cluster %s. Then take a new backup",
                     r->plan->archive.folder.text, reason);
}

/* Read the whole history, from the file plan->base to plan->end, and rebuild plan->summary along the way. */
static int plan_give_all(struct plan_reading *r)
{
    struct backup_plan *plan = r->plan;
    struct backup_summary *summary = &plan->summary;
    const bool shows_progress = plan_shows_progress(r);
    const struct backup_sink filter = {.context = r,
                                       .head = plan_on_head,
                                       .chunk = plan_on_chunk,
                                       .snapshot_end = plan_on_snapshot_end,
                                       .entry = plan_on_entry,
                                       .file = plan_on_file,
                                       .table = r->sink.table != NULL ? plan_on_table : NULL,
                                       .table_end = plan_on_table_end,
                                       .skips_pairs = r->sink.skips_pairs,
                                       .progress = plan_on_progress};

    int rc = plan_read_base(plan, &filter, r->why, r->why_capacity);
    r->base_is_intact = rc == 0;
    if (rc == 0) rc = plan_give_logs(r);
    if (shows_progress) r->plan->progress(NULL, 0, 0);

    /* A later skip or upgrade may affect commands before the end. Without that change, the restored cluster would
     * apply those commands differently from the original. */
    const struct log_point end = {summary->base.index, summary->base.next_position - 1};
    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(struct archive_change, plan->archive.changes); i++) {
        const struct archive_change *change = &ARCHIVE_ITEMS(struct archive_change, plan->archive.changes)[i];
        if (change->is.index > end.index && log_point_compare(change->is.at, end) <= 0)
            rc = plan_give_change(r, change);
    }

    if (rc == 0) rc = plan_check_age(r);
    for (unsigned i = 0; rc == 0 && i < summary->versions.count; i++)
        rc = plan_give_version(r, &summary->versions.of[i].version);

    summary->head.last = summary->base.index;
    return rc;
}

int backup_plan_read(struct backup_plan *plan, const struct backup_sink *sink, char *why, size_t why_capacity)
{
    return plan_give_all(&(struct plan_reading){.plan = plan, .sink = *sink, .why = why, .why_capacity = why_capacity});
}

int backup_plan_read_after(struct backup_plan *plan, const struct entry_base *after, const struct backup_sink *sink,
                           char *why, size_t why_capacity)
{
    plan->summary.base = *after;
    return plan_give_logs(
        &(struct plan_reading){.plan = plan, .sink = *sink, .why = why, .why_capacity = why_capacity});
}

int backup_plan_check(const struct disk *disk, const char *folder, const char *base, raft_index last,
                      int (*progress)(void *context, uint64_t offset, uint64_t file_bytes), void *context, char *why,
                      size_t why_capacity)
{
    struct backup_plan plan = {.is_folder = true, .end = {last, UINT64_MAX}};
    const struct backup_sink sink = {.context = context, .progress = progress, .skips_pairs = true};
    text_append(plan.base.text, sizeof plan.base.text, "%s", base);

    int rc = archive_load(&plan.archive, disk, folder, why, why_capacity);
    if (rc == 0) rc = backup_plan_read(&plan, &sink, why, why_capacity);
    backup_plan_close(&plan);
    return rc;
}

/* --- finding the end and the base --- */

static int plan_scan_head(void *context, const struct backup_head *head)
{
    return archive_base_add(((struct archive_scan *)context)->archive, head, 0);
}

static int plan_scan_entry(void *context, const uint8_t *entry, const struct entry_header *header)
{
    struct archive_scan *scan = context;
    archive_scan_point(scan, header->index, header->time_ns);
    return archive_change_add(scan->archive, entry, header);
}

/* Load the incarnation that ran at the time of `until`, or else the newest. If `path` contains no incarnations, it is
 * the directory of a single one. */
static int plan_load_folder(struct backup_plan *plan, const struct disk *disk, const char *path,
                            struct backup_until until, char *why, size_t why_capacity)
{
    const uint64_t time_ns = until.kind == BACKUP_UNTIL_TIME ? until.value : ORDER_NEWEST;
    struct archive_path chosen;
    int rc = backup_order_choose(disk, path, time_ns, &chosen, why, why_capacity);
    if (rc != 0) return rc;

    archive_close(&plan->archive);
    rc = archive_load(&plan->archive, disk, chosen.text, why, why_capacity);
    if (rc == 0) rc = archive_check_writers(&plan->archive, why, why_capacity);
    if (rc != 0 || archive_base_count(&plan->archive) > 0) return rc;

    return text_fail(LOCKSTEP_ENOTFOUND, why, why_capacity,
                     "%s: has no complete base; specify a directory that `lockstep backup follow` has written", path);
}

/* Translate `until` into plan->end. */
static int plan_find_end(struct backup_plan *plan, struct backup_until until, char *why, size_t why_capacity)
{
    struct archive *a = &plan->archive;
    struct archive_scan scan = {.archive = a, .time_ns = until.kind == BACKUP_UNTIL_TIME ? until.value : UINT64_MAX};
    const struct backup_sink sink = {
        .context = &scan, .head = plan_scan_head, .entry = plan_scan_entry, .skips_pairs = true};

    /* A single file is scanned into an archive with one base, so that the later steps treat both kinds alike. The
     * sink sets no message of its own. */
    snprintf(why, why_capacity, "out of memory; free some memory");
    int rc = plan->is_folder ? 0 : plan_read_base(plan, &sink, why, why_capacity);
    if (rc == 0) rc = archive_scan(&scan, until.kind == BACKUP_UNTIL_TIME, why, why_capacity);

    plan->end = (struct log_point){scan.last, UINT64_MAX};
    if (until.kind == BACKUP_UNTIL_POSITION)
        plan->end = (struct log_point){UINT64_MAX, MIN(until.value, UINT64_MAX - 1)};
    if (rc != 0 || until.kind != BACKUP_UNTIL_TIME) return rc;

    /* If entries are missing directly after the last timely one, some of them may have been timely too. The state at
     * the requested time is then unknown. */
    plan->end.index = scan.timely;
    bool is_in_gap = plan->is_folder && scan.timely < scan.last && archive_log_find(a, scan.timely + 1) == NULL;
    if (scan.timely == scan.last)
        text_append(
            plan->doubts, sizeof plan->doubts,
            "the backup has nothing after that time; if the cluster was not idle, the backup had stopped earlier\n");

    if (scan.timely != 0 && !is_in_gap) return 0;
    return text_fail(LOCKSTEP_EGONE, why, why_capacity, "%s: that time is %s the backup; " PLAN_ADVICE, a->folder.text,
                     scan.timely != 0 ? "in a gap of" : "before the beginning of");
}

/* Set plan->base to the newest usable base before the end, and verify the history from there. If a base is corrupt,
 * try the next older one. Returns ENOTFOUND if no base qualifies.
 *
 * With is_strict, ignore a base that ends exactly at the requested position. An upgrade takes no position, so such a
 * base may include an upgrade from after the last command. */
static int plan_choose_base(struct backup_plan *plan, bool is_strict, char *why, size_t why_capacity)
{
    const struct archive *a = &plan->archive;
    int rc = LOCKSTEP_ENOTFOUND;
    for (size_t i = archive_base_count(a); i-- > 0;) {
        const struct archive_base *base = &archive_bases(a)[i];
        struct plan_reading r = {.plan = plan, .notes_last_command = true, .why = why, .why_capacity = why_capacity};
        if (base->snapshot.index > plan->end.index || archive_base_is_outdated(a, base)) continue;

        log_position next = base->snapshot.next_position;
        log_position end_min = is_strict ? next : next - 1;
        if (plan->end.position < end_min) continue;

        /* A dry run, without a sink. */
        plan->last_command.position = 0;
        if (plan->is_folder) plan->base = archive_base_path(a, base->snapshot.index, base->origin);
        rc = plan_give_all(&r);
        bool base_is_bad = !r.base_is_intact && (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EIO);
        if (!base_is_bad || !plan->is_folder) break;
        snprintf(plan->avoided, sizeof plan->avoided, "%s", why);
    }
    return rc;
}

/* Collect warnings for a restore that will succeed, but perhaps not exactly as requested. */
static void plan_find_doubts(struct backup_plan *plan, struct backup_until until)
{
    const struct machine_record *record = &plan->summary.configuration.configuration.machine;

    /* Tell the user if a newer base would have been used, had its header been readable. */
    if (plan->archive.corrupt_base > plan->summary.head.snapshot.base.index + 1 &&
        plan->archive.corrupt_base - 1 <= plan->summary.base.index)
        snprintf(
            plan->avoided, sizeof plan->avoided, "%s: is corrupt",
            archive_base_path(&plan->archive, plan->archive.corrupt_base - 1, plan->archive.corrupt_base_origin).text);

    if (plan->archive.corrupt_change > plan->summary.base.index)
        text_append(plan->doubts, sizeof plan->doubts,
                    "a later log file with a skip or an upgrade is corrupt; if the restored state machine is halted at "
                    "a command, skip it again\n");

    /* Warn if the restored cluster will run a version of the state machine that was deployed after the requested
     * point. */
    bool is_in_base =
        until.kind == BACKUP_UNTIL_POSITION && record->active_index != 0 && record->active_from > until.value;
    bool is_from_start = until.kind != BACKUP_UNTIL_END && !plan->is_folder &&
                         record->active_index == plan->summary.base.index && record->active_from == 1;
    if (is_in_base || is_from_start)
        text_append(plan->doubts, sizeof plan->doubts,
                    "the backup has that point only with version %s (%.12s) of the state machine, which came later; "
                    "`lockstep machine upgrade` can go back\n",
                    record->active.text, version_hex(&record->active.id).text);
}

int backup_plan_open(struct backup_plan *plan, const struct disk *disk, const char *path, struct backup_until until,
                     backup_progress_fn *progress, char *why, size_t why_capacity)
{
    struct buffer folders;
    *plan = (struct backup_plan){.is_folder = archive_folders(disk, path, &folders, why, why_capacity) == 0,
                                 .progress = progress};
    buffer_close(&folders);
    buffer_open(&plan->last_entry, ENTRY_BYTES_MAX);
    archive_open(&plan->archive, disk, path);
    plan->base = plan->archive.folder;

    int rc = plan->is_folder ? plan_load_folder(plan, disk, path, until, why, why_capacity) : 0;
    if (rc == 0) rc = plan_find_end(plan, until, why, why_capacity);
    if (rc != 0) return rc;

    /* Set the message for the case that no base qualifies. Try the strict choice first, and accept a base at exactly
     * the requested position only if that fails. */
    snprintf(why, why_capacity, "%s: that point is before the beginning of the backup; " PLAN_ADVICE,
             plan->archive.folder.text);
    rc = plan_choose_base(plan, true, why, why_capacity);
    if (rc != 0 && until.kind == BACKUP_UNTIL_POSITION) rc = plan_choose_base(plan, false, why, why_capacity);
    if (rc == 0) plan_find_doubts(plan, until);

    /* If the gap matters only because a newer base is corrupt, report the corruption. */
    if (rc == LOCKSTEP_EGONE && plan->avoided[0] != 0)
        return text_fail(LOCKSTEP_ECORRUPT, why, why_capacity, "%s", plan->avoided);
    return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_EGONE : rc;
}

static bool plan_is_before(const struct entry_base *base, struct backup_until point)
{
    if (point.kind == BACKUP_UNTIL_END) return true;
    if (point.kind == BACKUP_UNTIL_TIME) return base->time_ns < point.value;
    return base->next_position <= point.value;
}

int backup_plan_choose_range(struct backup_plan *plan, struct backup_until point, struct archive_range *ret, char *why,
                             size_t why_capacity)
{
    struct buffer list = {0};
    int rc = plan->is_folder ? archive_ranges(&plan->archive, &list, why, why_capacity) : 0;
    const struct archive_range *ranges = ARCHIVE_ITEMS(struct archive_range, list);

    *ret = (struct archive_range){.from = backup_head_base(&plan->summary.head), .to = plan->summary.base};
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_range, list); i++)
        if (i == 0 || plan_is_before(&ranges[i].from, point)) *ret = ranges[i];

    plan->end = (struct log_point){ret->to.index, UINT64_MAX};
    buffer_close(&list);
    return rc;
}

void backup_plan_begin_before(struct backup_plan *plan, const struct archive_range *range, struct backup_until point)
{
    const struct archive *a = &plan->archive;
    for (size_t i = 0; plan->is_folder && i < archive_base_count(a); i++) {
        const struct archive_base *base = &archive_bases(a)[i];
        const raft_index index = base->snapshot.index;
        const bool is_nearer = index > range->from.index && index <= range->to.index &&
                               plan_is_before(&base->snapshot, point) && !archive_base_is_outdated(a, base);
        if (index == range->from.index || is_nearer) plan->base = archive_base_path(a, index, base->origin);
    }
}

void backup_plan_close(struct backup_plan *plan)
{
    archive_close(&plan->archive);
    buffer_close(&plan->last_entry);
}
