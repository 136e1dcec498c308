/* SPDX-License-Identifier: Apache-2.0 */
/* backup_replay.c - see backup_replay.h.
 *
 * The backup is read twice, because a machine-change entry comes after the command that the change affects (X6), and
 * the plugins come last.
 * The child never receives an entry beyond the one with the pause, so the kit's own commands can follow a pause.
 * Positions come from the log, never from the child process, which is untrusted.
 *
 * For example, a cluster crashes on command 100 and appends the decision to skip that command much later. A replay
 * must know of the skip before reaching 100. The first pass therefore collects all skips, and the position at which
 * each *version* of the plugin takes over. The second pass restores the *base*, which is the snapshot that the
 * replay starts from, and feeds the entries to a child process. Each version gets a new process. */
#include "kit/replay/backup_replay.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/snapshot/compress.h"

enum { REPLAY_ADVANCE_BYTES = 1 << 20, REPLAY_SNAPSHOT_IS_READ = 1 };

static void replay_report_progress(const struct replay *r, const char *stage, uint64_t done, uint64_t total)
{
    if (r->progress != NULL) r->progress(stage, done, total);
}

#define REPLAY_DISK_ADVICE         "set TMPDIR to a directory with space for the state"
#define REPLAY_FAIL(r, error, ...) text_fail(error, (r)->why, sizeof(r)->why, __VA_ARGS__)

/* --- the first pass: versions, skips and plugins --- */

/* Add a version to the plan. A change supersedes the versions that were to start at the same point or later. */
static void replay_plan_version(struct replay *r, struct replay_version added)
{
    const struct log_point start = {r->base.index + 1, 0};
    size_t count = ITEM_COUNT(struct replay_version, r->versions);
    const struct replay_version *list = ITEMS(struct replay_version, r->versions);

    /* A version that took over at or before the snapshot runs from the first replayed command. */
    if (log_point_compare(added.from, start) <= 0)
        added = (struct replay_version){start, r->base.next_position, added.is};

    while (count > 0 && log_point_compare(list[count - 1].from, added.from) >= 0) count--;
    buffer_truncate(&r->versions, count * sizeof added);
    if (count == 0 || !version_same(&list[count - 1].is.id, &added.is.id)) kit_append(&r->versions, BYTES_OF(added));
}

/* Take the cluster's settings and the initial version from the head of the backup. */
static int replay_plan_head(void *context, const struct backup_head *head)
{
    struct replay *r = context;
    const struct configuration *first = &head->bootstrap.configuration;
    const struct machine_record *record =
        head->configuration.index != 0 ? &head->configuration.configuration.machine : &first->machine;

    r->setup =
        (struct runner_setup){.sessions = {first->session_window, first->sessions_max, first->session_replies_bytes,
                                           LOCKSTEP_MILLISECONDS(first->session_expiry_ms), first->keys_max},
                              .constants = first->constants,
                              .cluster_id = head->bootstrap.cluster_id,
                              .format_level = first->format_level,
                              .key_retention_s = first->key_retention_s};

    r->writer = record->active;
    r->has_pairs = head->has_pairs;
    r->log_bytes = 0;
    r->skipped_count = record->skipped_count;
    r->base = backup_head_base(head);
    replay_plan_version(r, (struct replay_version){.is = r->writer});
    return 0;
}

/* Record the version change or the skips that a log entry makes, if any. */
static int replay_plan_entry(void *context, const uint8_t *entry, const struct entry_header *header)
{
    struct replay *r = context;
    struct configuration configuration;
    const struct machine_record *record = &configuration.machine;
    r->log_bytes += header->bytes;
    if (header->type != ENTRY_CONFIGURATION) return 0;

    int rc = configuration_read(entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES, &configuration);

    /* Every configuration entry repeats the newest machine change. Use only the entry that made the change. */
    if (rc != 0 || record->newest.index != header->index) return rc;

    if (record->newest.kind != MACHINE_CHANGE_SKIP)
        replay_plan_version(r, (struct replay_version){record->newest.at, record->active_from, record->active});

    /* The record lists the most recent skips. Take those that this change added. */
    for (unsigned i = 0; i < machine_record_skipped(record) && i < record->skipped_count - r->skipped_count; i++)
        kit_append(&r->skips, BYTES_OF(record->skipped[i]));
    r->skipped_count = record->skipped_count;
    return 0;
}

static struct machine_under_test *replay_machine_of(const struct replay *r, const struct version_id *id)
{
    struct machine_under_test **machines = ITEMS(struct machine_under_test *, r->machines);
    for (size_t i = 0; i < ITEM_COUNT(struct machine_under_test *, r->machines); i++)
        if (version_same(&machines[i]->file.id, id)) return machines[i];
    return NULL;
}

/* Keep a copy of a plugin from the backup, unless an earlier pass has already stored that plugin. */
static int replay_plan_file(void *context, const struct version_file *file)
{
    struct replay *r = context;
    if (replay_machine_of(r, &file->id) != NULL) return 0;

    struct machine_under_test *machine = calloc(1, sizeof *machine);
    uint8_t *bytes = malloc(file->count);
    if (machine == NULL || bytes == NULL) kit_out_of_memory();

    machine->file = (struct version_file){file->id, memcpy(bytes, file->bytes, file->count), file->count};
    machine->call_timeout_ns = r->call_timeout_ns;
    machine->shows_output = r->shows_output;
    snprintf(machine->path, sizeof machine->path, "%.12s", version_hex(&file->id).text);
    kit_append(&r->machines, (struct slice){(const char *)&machine, sizeof(struct machine_under_test *)});
    return 0;
}

static struct replay_version *replay_version_at(const struct replay *r, log_position position)
{
    struct replay_version *list = ITEMS(struct replay_version, r->versions);
    size_t nth = ITEM_COUNT(struct replay_version, r->versions) - 1;
    while (nth > 0 && list[nth].first_position > position) nth--;
    return &list[nth];
}

/* Run the first pass over the history that follows r->plan->base. */
static int replay_plan(struct replay *r)
{
    const struct backup_sink sink = {.context = r,
                                     .head = replay_plan_head,
                                     .entry = replay_plan_entry,
                                     .file = replay_plan_file,
                                     .skips_pairs = true};
    r->planned.text[0] = 0;
    buffer_clear(&r->versions);
    buffer_clear(&r->skips);
    replay_tables_clear(&r->tables);

    int rc = backup_plan_read(r->plan, &sink, r->why, sizeof r->why);
    if (rc != 0) return rc;

    r->planned = r->plan->base;
    r->end = r->plan->summary.base.next_position;

    /* Put the user's build in place of the version that ran. */
    if (r->substitute == NULL) return 0;
    struct replay_version *version = replay_version_at(r, r->substitute_position);
    r->substituted = *version;
    version->is.id = r->substitute->file.id;
    memcpy(version->is.text, r->substitute->info.version, sizeof version->is.text);
    return 0;
}

const struct skipped_command *replay_skip_at(const struct replay *r, log_position position)
{
    for (size_t i = 0; i < ITEM_COUNT(struct skipped_command, r->skips); i++)
        if (ITEMS(struct skipped_command, r->skips)[i].position == position)
            return &ITEMS(struct skipped_command, r->skips)[i];
    return NULL;
}

/* --- the second pass: entries ---
 * backup_plan_read() cannot pause, so a forked process runs that function and writes the entries into a pipe. */

/* In memory that both processes share. */
struct replay_reader {
    pid_t pid;
    FILE *pipe;
    _Atomic int error; /* the copy sets the error and the reason before it closes the pipe */
    char why[REPLAY_WHY_BYTES];
};

static int replay_reader_on_entry(void *to, const uint8_t *entry, const struct entry_header *header)
{
    return fwrite(entry, header->bytes, 1, to) == 1 ? 0 : LOCKSTEP_ECLOSED;
}

static void replay_reader_close(struct replay *r)
{
    if (r->reader == NULL) return;
    (void)kill(r->reader->pid, SIGKILL);
    (void)waitpid(r->reader->pid, NULL, 0);
    (void)fclose(r->reader->pipe);
    (void)munmap(r->reader, sizeof *r->reader);
    r->reader = NULL;
}

/* Fork the process that streams the log entries. The pipe blocks that process whenever the replay pauses.
 * after  NULL = stream all entries after the base */
static int replay_reader_open(struct replay *r, const struct entry_base *after)
{
    int ends[2];
    struct replay_reader *reader =
        mmap(NULL, sizeof *reader, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (reader == MAP_FAILED) kit_out_of_memory();

    /* Preset an error, so that a reader that dies is not mistaken for the end of the log. */
    reader->error =
        text_fail(LOCKSTEP_EIO, reader->why, sizeof reader->why, "the process that reads the backup has ended");

    const pid_t pid = pipe2(ends, O_CLOEXEC) == 0 ? fork() : -1;
    if (pid < 0)
        return REPLAY_FAIL(r, LOCKSTEP_EIO, "cannot start a process: %s; raise the limits of this user",
                           strerror(errno));

    const bool is_reader = pid == 0;
    FILE *end = is_reader ? fdopen(ends[1], "w") : fdopen(ends[0], "r");
    if (end == NULL) kit_out_of_memory();
    (void)close(is_reader ? ends[0] : ends[1]);

    if (is_reader) {
        (void)setsid(); /* Ctrl-C may be meant for gdb; this process ends when nobody reads the pipe */
        (void)fcntl(ends[1], F_SETPIPE_SZ, REPLAY_ADVANCE_BYTES);
        const struct backup_sink sink = {.context = end, .entry = replay_reader_on_entry, .skips_pairs = true};
        const int rc = after != NULL ? backup_plan_read_after(r->plan, after, &sink, reader->why, sizeof reader->why)
                                     : backup_plan_read(r->plan, &sink, reader->why, sizeof reader->why);
        if (fflush(end) == 0) reader->error = rc;
        _exit(0);
    }

    reader->pid = pid;
    reader->pipe = end;
    r->reader = reader;
    return 0;
}

/* The entry at this offset of r->entries, read from the pipe if necessary. Returns NULL after the last entry. */
static const uint8_t *replay_entry_at(struct replay *r, size_t offset, struct entry_header *ret)
{
    if (offset == buffer_count(&r->entries)) {
        if (r->reader == NULL || fread(ret, sizeof *ret, 1, r->reader->pipe) != 1) return NULL;

        kit_append(&r->entries, NO_BYTES); /* opens the buffer */
        uint8_t *place = buffer_claim(&r->entries, ret->bytes);
        if (place == NULL) kit_out_of_memory();
        memcpy(place, ret, sizeof *ret);
        if (fread(place + sizeof *ret, 1, ret->bytes - sizeof *ret, r->reader->pipe) != ret->bytes - sizeof *ret)
            return NULL;
        buffer_commit(&r->entries, ret->bytes);
    }

    memcpy(ret, buffer_bytes(&r->entries) + offset, sizeof *ret);
    return buffer_bytes(&r->entries) + offset;
}

bool replay_find(struct replay *r, log_position position, struct replay_command *ret)
{
    struct replay_place *place = &r->found;
    const uint8_t *entry;

    /* Continue from the previous result, so that a sequential scan takes linear time. */
    if (position < place->position) *place = (struct replay_place){0};
    for (;;) {
        entry = replay_entry_at(r, place->entry_offset, &ret->entry);
        if (entry == NULL) return false;
        if (entry_base_after(&ret->entry).next_position > position) break;
        *place = (struct replay_place){place->entry_offset + ret->entry.bytes, 0, position};
    }
    if (position < ret->entry.first_position) return false;

    struct entry_cursor cursor = entry_cursor(entry, &ret->entry);
    if (place->command_offset != 0)
        cursor = (struct entry_cursor){entry + place->command_offset, cursor.end, place->position};
    while (cursor.position < position && entry_cursor_next(&cursor, &ret->view)) continue;
    *place = (struct replay_place){place->entry_offset, (size_t)(cursor.at - entry), position};
    return entry_cursor_next(&cursor, &ret->view);
}

/* --- running the state machine --- */

/* Returns 0 while the child is alive. Otherwise turns the child's failure into the replay's error. */
static int replay_check(struct replay *r, const struct child_process *child)
{
    char place[48] = "does not start";
    if (child->pid != 0) return 0;

    if (child->status.started)
        snprintf(place, sizeof place, "fails after command %" PRIu64, child->status.applied_position);
    return REPLAY_FAIL(r, child->status.call.kind == CALL_LOAD ? LOCKSTEP_EABI : LOCKSTEP_ECORRUPT,
                       "version %s of the state machine %s: %s", child->machine->info.version, place,
                       child_process_explain(child));
}

/* Find the plugin for a version: the user's substitute if the ids match, and otherwise the file from the backup. */
static int replay_machine_for(struct replay *r, const struct machine_version *version,
                              const struct machine_under_test **ret)
{
    struct machine_under_test *own = replay_machine_of(r, &version->id);
    char why[sizeof r->child->failure];

    *ret = r->substitute != NULL && version_same(&r->substitute->file.id, &version->id) ? r->substitute : own;
    if (*ret == NULL)
        return REPLAY_FAIL(r, LOCKSTEP_ECORRUPT, "the backup lacks the file of the state machine's version %s",
                           version->text);

    if (*ret != own) return 0;
    if (r->describes && own->info.name[0] == 0 && !machine_under_test_describe(own, why, sizeof why))
        return REPLAY_FAIL(r, LOCKSTEP_EABI, "version %s of the state machine does not start: %s", version->text, why);
    memcpy(own->info.version, version->text, sizeof own->info.version);
    return 0;
}

int replay_machine_at(struct replay *r, log_position position, const struct machine_under_test **ret)
{
    return replay_machine_for(r, &replay_version_at(r, position)->is, ret);
}

/* Start the next version. `writer` wrote the snapshot that will be restored; NULL starts with an empty state. */
static int replay_start_version(struct replay *r, const struct machine_version *writer)
{
    const struct replay_version *version = &ITEMS(struct replay_version, r->versions)[r->next_version++];
    const struct machine_under_test *machine;
    struct runner_setup setup = r->setup;
    int rc = replay_machine_for(r, &version->is, &machine);
    if (rc != 0) return rc;

    setup.memtable_bytes = replay_memtable_bytes();
    setup.restores = writer != NULL;
    setup.converts = writer != NULL && !version_same(&writer->id, &version->is.id);
    setup.first_position = version->from.position;
    if (writer != NULL) memcpy(setup.written_by, writer->text, sizeof setup.written_by);

    if (child_process_load(r->child, machine,
                           (struct child_setup){.is_unwrapped = true, .state_directory = r->tables.directory}))
        (void)child_process_open(r->child, setup);
    return replay_check(r, r->child);
}

struct replay_restoring {
    struct replay *replay;
    struct expand *stream;
    bool has_begun; /* the child has got the SSTables and the first chunk */
};

static int replay_on_table(void *context, struct sstable_target *ret)
{
    struct replay_restoring *restoring = context;
    *ret = replay_tables_target(&restoring->replay->tables);
    return 0;
}

static void replay_on_table_end(void *context, const struct manifest *manifest)
{
    struct replay_restoring *restoring = context;
    restoring->replay->tables.base = *manifest;
    replay_tables_use(&restoring->replay->tables, manifest);
}

static int replay_on_progress(void *context, uint64_t offset, uint64_t file_bytes)
{
    struct replay_restoring *restoring = context;
    replay_report_progress(restoring->replay, "snapshot", offset, file_bytes);
    return 0;
}

/* Decompress one chunk of the snapshot, and pass the bytes to the child process. */
static int replay_on_chunk(void *context, const uint8_t *bytes, size_t count)
{
    struct replay_restoring *restoring = context;
    struct replay *r = restoring->replay;
    uint8_t expanded[CHANNEL_STATE_BYTES_MAX];
    struct compress_in in = {bytes, count, 0};

    if (!restoring->has_begun) replay_tables_offer(&r->tables, r->child);
    restoring->has_begun = true;

    /* A full output buffer means that the decompressor may have more, even if all input is consumed. */
    for (bool has_ended = false, is_full = true; !has_ended && (is_full || in.done < in.count);) {
        struct compress_out out = {expanded, sizeof expanded, 0};
        int rc = expand_work(restoring->stream, &in, &out, &has_ended);
        if (rc != 0) return REPLAY_FAIL(r, rc, "%s: the snapshot cannot be expanded", r->plan->base.text);
        if (!child_process_put_state(r->child, expanded, out.done)) break;
        is_full = out.done == out.capacity;
    }

    return replay_check(r, r->child);
}

/* A positive result stops the reading, because the log comes through the pipe. */
static int replay_on_snapshot_end(void *context)
{
    (void)context;
    return REPLAY_SNAPSHOT_IS_READ;
}

/* Stream the base snapshot into the child process, which must be waiting to restore. */
static int replay_restore(struct replay *r)
{
    static struct backup_summary unused;
    struct replay_restoring restoring = {.replay = r};
    const struct backup_sink sink = {.context = &restoring,
                                     .chunk = replay_on_chunk,
                                     .snapshot_end = replay_on_snapshot_end,
                                     .table = replay_on_table,
                                     .table_end = replay_on_table_end,
                                     .skips_pairs = r->tables.base.count > 0,
                                     .progress = replay_on_progress};

    if (expand_open(&restoring.stream) != 0) kit_out_of_memory();
    int rc = backup_read_file(r->plan->archive.disk, r->plan->base.text, &sink, &unused, r->why, sizeof r->why);
    expand_close(restoring.stream);
    if (rc < 0) return rc;

    (void)child_process_end_state(r->child);
    return replay_check(r, r->child);
}

int replay_start(struct replay *r)
{
    child_process_stop(r->child);
    replay_reader_close(r);

    /* The result of the first pass stays valid as long as the replay starts from the same snapshot. */
    int rc = strcmp(r->planned.text, r->plan->base.text) != 0 ? replay_plan(r) : 0;
    if (rc != 0) return rc;

    /* The directory must exist before the child is confined. Only the pairs of a snapshot cannot do without. */
    const bool may_flush = r->has_pairs || r->log_bytes >= replay_memtable_bytes();
    if (may_flush && !replay_tables_open(&r->tables) && r->has_pairs)
        return REPLAY_FAIL(r, LOCKSTEP_EIO, "cannot create a temporary directory: %s; " REPLAY_DISK_ADVICE,
                           strerror(errno));
    replay_tables_use(&r->tables, &r->tables.base);

    buffer_clear(&r->applied_skips);
    for (size_t i = 0; i < ITEM_COUNT(struct skipped_command, r->skips); i++)
        if (ITEMS(struct skipped_command, r->skips)[i].position != r->unskipped)
            kit_append(&r->applied_skips, BYTES_OF(ITEMS(struct skipped_command, r->skips)[i]));

    buffer_clear(&r->entries);
    r->fed_bytes = 0;
    r->next_version = 0;
    r->commands = 0;
    r->has_arrived = false;
    r->is_ending = false;
    r->fed = r->base;
    r->position = r->base.next_position;

    rc = replay_reader_open(r, NULL);
    if (rc == 0) rc = replay_start_version(r, r->base.index != 0 ? &r->writer : NULL);
    if (rc == 0 && r->base.index != 0) rc = replay_restore(r);
    if (rc == 0 && !child_process_work(r->child)) rc = replay_check(r, r->child);
    replay_report_progress(r, NULL, 0, 0);
    return rc;
}

int replay_extend(struct replay *r)
{
    replay_reader_close(r);
    return replay_reader_open(r, &r->fed);
}

/* Upgrade as a node does: the old version has reached its end, and streams a snapshot into the next version. */
static int replay_upgrade(struct replay *r)
{
    if (!child_process_freeze(r->child)) return replay_check(r, r->child);

    struct child_process old = *r->child;
    *r->child = (struct child_process){0};
    r->commands += old.status.commands;
    r->is_ending = false;

    /* The next version shares the SSTables. */
    int rc = replay_start_version(r, &ITEMS(struct replay_version, r->versions)[r->next_version - 1].is);
    if (rc == 0) replay_tables_offer(&r->tables, r->child);
    if (rc == 0 && child_process_write(&old, r->child)) (void)child_process_end_state(r->child);
    if (rc == 0) rc = replay_check(r, &old);
    child_process_stop(&old);
    return rc == 0 ? replay_check(r, r->child) : rc;
}

static int replay_flush_if_due(struct replay *r)
{
    const int rc = replay_tables_flush(&r->tables, r->child);
    if (rc == 0) return replay_check(r, r->child);

    /* The child would wait for the result of the flush forever. Callers still look at its state machine. */
    const struct machine_under_test *machine = r->child->machine;
    child_process_stop(r->child);
    r->child->machine = machine;

    if (rc == LOCKSTEP_EPROTO || rc == LOCKSTEP_EMACHINE)
        return REPLAY_FAIL(r, LOCKSTEP_ECORRUPT,
                           "the state machine has overwritten its map in memory before command %" PRIu64, r->position);
    return REPLAY_FAIL(r, LOCKSTEP_EIO, "%.200s: an SSTable cannot be written: %s; " REPLAY_DISK_ADVICE,
                       r->tables.directory, lockstep_error_text(rc));
}

/* Drop the entries that have been applied completely. */
static void replay_drop_entries(struct replay *r)
{
    struct entry_header header;
    while (r->fed_bytes > 0 && replay_entry_at(r, 0, &header) != NULL &&
           entry_base_after(&header).next_position <= r->position) {
        buffer_consume(&r->entries, header.bytes);
        r->fed_bytes -= header.bytes;
    }
    r->found = (struct replay_place){0};
}

/* The position at which the current version ends; UINT64_MAX if that entry has not been sent yet. */
static log_position replay_version_end(struct replay *r)
{
    struct entry_header header;
    if (!r->is_ending || replay_entry_at(r, r->fed_bytes, &header) == NULL) return UINT64_MAX;
    const log_position end = ITEMS(struct replay_version, r->versions)[r->next_version].from.position;
    return MIN(MAX(end, header.first_position), r->fed.next_position);
}

/* Send more entries to the child. Returns false at the end of the log. */
static bool replay_feed(struct replay *r, log_position until)
{
    const struct replay_version *next = &ITEMS(struct replay_version, r->versions)[r->next_version];
    struct entry_header header;
    for (size_t bytes = 0; bytes < REPLAY_ADVANCE_BYTES && r->fed.next_position <= until && !r->is_ending;
         bytes += header.bytes) {
        const uint8_t *entry = replay_entry_at(r, r->fed_bytes, &header);
        if (entry == NULL) return false;

        /* If the next version takes over in this entry, tell the child where to stop before sending the entry.
         * Otherwise the old version would apply commands that belong to the new one. */
        r->is_ending =
            r->next_version < ITEM_COUNT(struct replay_version, r->versions) && next->from.index == header.index;
        if (r->is_ending) {
            r->child->channel.board->end_position = next->from.position;
            r->child->channel.board->end_index = next->from.index;
        }

        (void)child_process_put_entry(r->child, entry, &header, ITEMS(struct skipped_command, r->applied_skips),
                                      ITEM_COUNT(struct skipped_command, r->applied_skips));
        r->fed = entry_base_after(&header);

        /* An upgrade can fall inside an entry, so the next version needs that entry again. */
        if (!r->is_ending) r->fed_bytes += header.bytes;
    }
    return true;
}

/* Let the current version apply one batch of commands before `until`, and update r->position and r->answer. */
static int replay_apply(struct replay *r, log_position until)
{
    struct child_process *child = r->child;

    r->orders.pause_position = until;
    memcpy(&child->page->orders, &r->orders, offsetof(struct child_orders, watched) + r->orders.watched_bytes);
    child->page->setup.checks_invariant = r->checks_invariant;
    child->hides_log = !r->shows_log;

    child->on_results = r->on_results;
    child->on_results_context = r->on_results_context;
    const bool has_more = replay_feed(r, until);
    const bool is_alive = child_process_work(child);
    child->on_results = NULL;

    const log_position end = replay_version_end(r);
    const log_position reached = MIN(until, MIN(end, r->fed.next_position));
    if (is_alive) {
        r->answer = child->answer;
        r->position = reached;
    } else {
        /* Only the child knows where the failure was. Clamp that claim to the range that was sent. */
        r->answer = slice_of_buffer(&child->output);
        r->position = MIN(reached, MAX(r->position, child->status.applied_position + 1));
    }

    /* If the version ends exactly at `until`, the replay has not arrived yet: the upgrade comes first, so that
     * queries go to the version that will apply the next command. */
    r->has_arrived = end > until && (!has_more || r->fed.next_position > until);

    /* A command that the user types at the prompt continues the log from here. */
    child->base = r->fed;
    child->base.next_position = r->position;

    if (is_alive && !has_more && r->reader->error != 0) return REPLAY_FAIL(r, r->reader->error, "%s", r->reader->why);
    return replay_check(r, child);
}

int replay_advance(struct replay *r, log_position until)
{
    int rc = 0;
    replay_drop_entries(r);
    r->answer = NO_BYTES;
    r->has_arrived = false;

    if (replay_version_end(r) <= r->position) {
        rc = replay_upgrade(r);
        r->fed.next_position = r->position; /* the new version gets the same entry */
    } else {
        rc = replay_flush_if_due(r);
    }
    if (rc == 0) rc = replay_apply(r, until);

    const log_position first = r->base.next_position, last = MIN(until, r->end);
    if (rc != 0 || r->has_arrived)
        replay_report_progress(r, NULL, 0, 0);
    else
        replay_report_progress(r, "log", r->position - first, last - first);
    return rc;
}

void replay_close(struct replay *r)
{
    struct buffer *buffers[] = {&r->versions, &r->skips, &r->machines, &r->applied_skips, &r->entries};
    replay_report_progress(r, NULL, 0, 0);
    if (r->child != NULL) child_process_stop(r->child);
    replay_reader_close(r);
    replay_tables_close(&r->tables);

    for (size_t i = 0; i < ITEM_COUNT(struct machine_under_test *, r->machines); i++) {
        machine_under_test_close(ITEMS(struct machine_under_test *, r->machines)[i]);
        free(ITEMS(struct machine_under_test *, r->machines)[i]);
    }
    for (size_t i = 0; i < sizeof buffers / sizeof buffers[0]; i++) buffer_close(buffers[i]);
}

int replay_whole(struct backup_plan *plan, uint64_t call_timeout_ns, backup_progress_fn *progress,
                 struct backup_restored *ret, char *why, size_t why_capacity)
{
    static struct replay r; /* large */
    struct child_process child = {0};
    r = (struct replay){.plan = plan, .child = &child, .call_timeout_ns = call_timeout_ns, .progress = progress};

    int rc = replay_start(&r);
    const bool compared_hash = rc == 0 && (child.channel.board->flags & RUNNER_HASH_COMPARED) != 0;
    const uint64_t skipped_before = child.status.skipped; /* a machine change may skip several commands */
    while (rc == 0 && !r.has_arrived) rc = replay_advance(&r, UINT64_MAX - 1);

    *ret = (struct backup_restored){compared_hash, r.commands + child.status.commands,
                                    child.status.skipped - skipped_before, (unsigned)r.next_version, child.state.hash};
    snprintf(why, why_capacity, "%s", r.why);
    replay_close(&r);
    r.child = NULL;
    return rc;
}
