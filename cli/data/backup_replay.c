/* SPDX-License-Identifier: Apache-2.0 */
/* backup_replay.c - see backup_replay.h.
 * The backup is read twice: a machine change lies after its command (X6), and the versions' files come last. */
#include "cli/data/backup_replay.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/text.h"
#include "cli/kit/child_process.h"
#include "lockstep/errors.h"
#include "storage/snapshot/compress.h"

struct replay_version {
    struct log_point from;
    struct machine_version is;
};

struct replay {
    struct backup_replay result;
    uint64_t call_timeout_ns;
    /* From the first reading. */
    struct runner_setup setup;
    struct machine_version writer; /* of the snapshot */
    struct log_point start;
    uint64_t skipped_count;
    struct buffer versions, skips, files; /* of struct replay_version, skipped_command and version_file */
    /* The version number `next - 1` runs in `child`. During an upgrade, two child processes run. */
    size_t next;
    struct machine_under_test machines[2];
    struct child_process children[2], *child;
    struct expand *stream;   /* of the snapshot */
    uint64_t skipped_before; /* commands up to the snapshot; a machine change may skip several */
    char *why;
    size_t why_capacity;
};

/* --- the first reading: versions, skips and files --- */

/* A machine change replaces the versions that were to begin at its place or later. */
static void replay_plan_version(struct replay *r, struct log_point from, struct machine_version version)
{
    size_t count = ITEM_COUNT(struct replay_version, r->versions);
    const struct replay_version *list = ITEMS(struct replay_version, r->versions);
    const struct replay_version added = {log_point_compare(from, r->start) > 0 ? from : r->start, version};
    while (count > 0 && log_point_compare(list[count - 1].from, added.from) >= 0) count--;
    buffer_truncate(&r->versions, count * sizeof added);
    if (count == 0 || !version_same(&list[count - 1].is.id, &version.id)) kit_append(&r->versions, BYTES_OF(added));
}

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
                              .restores = head->snapshot.base.index != 0};
    r->writer = record->active;
    r->skipped_count = record->skipped_count;
    r->start = (struct log_point){head->snapshot.base.index + 1, 0};
    replay_plan_version(r, r->start, r->writer);
    return 0;
}

static int replay_plan_entry(void *context, const uint8_t *entry, const struct entry_header *header)
{
    struct replay *r = context;
    struct configuration configuration;
    const struct machine_record *record = &configuration.machine;
    if (header->type != ENTRY_CONFIGURATION) return 0;
    int rc = configuration_read(entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES, &configuration);
    if (rc != 0 || record->newest.index != header->index) return rc;
    if (record->newest.kind != MACHINE_CHANGE_SKIP) replay_plan_version(r, record->newest.at, record->active);
    for (unsigned i = 0; i < machine_record_skipped(record) && i < record->skipped_count - r->skipped_count; i++)
        kit_append(&r->skips, BYTES_OF(record->skipped[i]));
    r->skipped_count = record->skipped_count;
    return 0;
}

static int replay_plan_file(void *context, const struct version_file *file)
{
    struct replay *r = context;
    const struct version_file copy = {file->id, malloc(file->count), file->count};
    if (copy.bytes == NULL) return LOCKSTEP_ENOMEM;
    memcpy(copy.bytes, file->bytes, file->count);
    kit_append(&r->files, BYTES_OF(copy));
    return 0;
}

/* --- the second reading: the machine runs --- */

static int replay_check(struct replay *r, const struct child_process *child)
{
    char place[48] = "does not start";
    if (child->pid != 0) return 0;
    if (child->status.started)
        snprintf(place, sizeof place, "fails after command %" PRIu64, child->status.applied_position);
    return text_fail(child->status.call.kind == CALL_LOAD ? LOCKSTEP_EABI : LOCKSTEP_ECORRUPT, r->why, r->why_capacity,
                     "version %s of the machine %s: %s", child->machine->info.version, place,
                     child_process_explain(child));
}

/* Start the next version. It waits for a snapshot of `writer` if setup.restores is set. */
static int replay_start_version(struct replay *r, const struct machine_version *writer)
{
    const struct replay_version *version = &ITEMS(struct replay_version, r->versions)[r->next];
    struct machine_under_test *machine = &r->machines[r->next % 2];
    r->child = &r->children[r->next++ % 2];
    *machine = (struct machine_under_test){.call_timeout_ns = r->call_timeout_ns};
    snprintf(machine->path, sizeof machine->path, "%.12s", version_hex(&version->is.id).text);
    memcpy(machine->info.version, version->is.text, sizeof machine->info.version);
    for (size_t i = 0; i < ITEM_COUNT(struct version_file, r->files); i++)
        if (version_same(&ITEMS(struct version_file, r->files)[i].id, &version->is.id))
            machine->file = ITEMS(struct version_file, r->files)[i];
    if (machine->file.bytes == NULL)
        return text_fail(LOCKSTEP_ECORRUPT, r->why, r->why_capacity,
                         "the backup lacks the file of the machine's version %s", version->is.text);
    r->setup.converts = !version_same(&writer->id, &version->is.id);
    r->setup.first_position = version->from.position;
    memcpy(r->setup.written_by, writer->text, sizeof r->setup.written_by);
    if (child_process_load(r->child, machine, (struct child_setup){.is_unwrapped = true}))
        (void)child_process_open(r->child, r->setup);
    return replay_check(r, r->child);
}

static int replay_on_chunk(void *context, const uint8_t *bytes, size_t count)
{
    struct replay *r = context;
    uint8_t expanded[CHANNEL_STATE_BYTES_MAX];
    struct compress_in in = {bytes, count, 0};
    for (bool has_ended = false, is_full = true; !has_ended && (is_full || in.done < in.count);) {
        struct compress_out out = {expanded, sizeof expanded, 0};
        int rc = expand_work(r->stream, &in, &out, &has_ended);
        if (rc != 0) return rc;
        if (!child_process_put_state(r->child, expanded, out.done)) break;
        is_full = out.done == out.capacity;
    }
    return replay_check(r, r->child);
}

static int replay_on_snapshot_end(void *context)
{
    struct replay *r = context;
    (void)child_process_end_state(r->child);
    r->result.compared_hash = (r->child->channel.board->flags & RUNNER_HASH_COMPARED) != 0;
    r->skipped_before = r->child->status.skipped;
    return replay_check(r, r->child);
}

/* U3: the old version has reached its end, and its snapshot streams into the next version. */
static int replay_upgrade(struct replay *r)
{
    struct child_process *old = r->child;
    (void)(child_process_work(old) && child_process_freeze(old));
    r->result.commands += old->status.commands;
    r->setup.restores = true;
    int rc = replay_check(r, old);
    if (rc == 0) rc = replay_start_version(r, &ITEMS(struct replay_version, r->versions)[r->next - 1].is);
    if (rc == 0 && child_process_write(old, r->child)) (void)child_process_end_state(r->child);
    if (rc == 0) rc = replay_check(r, old);
    child_process_stop(old);
    return rc == 0 ? replay_check(r, r->child) : rc;
}

static int replay_on_entry(void *context, const uint8_t *entry, const struct entry_header *header)
{
    struct replay *r = context;
    for (;;) {
        const struct replay_version *next = &ITEMS(struct replay_version, r->versions)[r->next];
        bool ends = r->next < ITEM_COUNT(struct replay_version, r->versions) && next->from.index == header->index;
        if (ends) {
            r->child->channel.board->end_position = next->from.position;
            r->child->channel.board->end_index = next->from.index;
        }
        (void)child_process_put_entry(r->child, entry, header, ITEMS(struct skipped_command, r->skips),
                                      ITEM_COUNT(struct skipped_command, r->skips));
        int rc = ends ? replay_upgrade(r) : replay_check(r, r->child);
        if (rc != 0 || !ends) return rc;
    }
}

int backup_replay(struct backup_plan *backup, uint64_t call_timeout_ns, struct backup_replay *ret, char *why,
                  size_t why_capacity)
{
    static struct replay r; /* large */
    const struct backup_sink plan = {
        .context = &r, .head = replay_plan_head, .entry = replay_plan_entry, .file = replay_plan_file};
    const struct backup_sink run = {
        .context = &r, .chunk = replay_on_chunk, .snapshot_end = replay_on_snapshot_end, .entry = replay_on_entry};
    r = (struct replay){.call_timeout_ns = call_timeout_ns, .why = why, .why_capacity = why_capacity};
    snprintf(why, why_capacity, "not enough memory");
    int rc = expand_open(&r.stream);
    if (rc == 0) rc = backup_plan_read(backup, &plan, why, why_capacity);
    if (rc == 0) rc = replay_start_version(&r, &r.writer);
    if (rc == 0) rc = backup_plan_read(backup, &run, why, why_capacity);
    if (rc == 0 && !child_process_work(r.child)) rc = replay_check(&r, r.child);
    if (rc == 0)
        *ret =
            (struct backup_replay){r.result.compared_hash, r.result.commands + r.child->status.commands,
                                   r.child->status.skipped - r.skipped_before, (unsigned)r.next, r.child->state.hash};
    for (size_t i = 0; i < 2; i++) child_process_stop(&r.children[i]);
    for (size_t i = 0; i < ITEM_COUNT(struct version_file, r.files); i++)
        free(ITEMS(struct version_file, r.files)[i].bytes);
    expand_close(r.stream);
    buffer_close(&r.versions);
    buffer_close(&r.skips);
    buffer_close(&r.files);
    return rc;
}
