/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - see tables.h. The child waits during a flush or a compaction, so no file needs a reference count.
 * statemachine/README.md describes the handshake by which the child gets its SSTables. */
#include "kit/replay/tables.h"

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/random.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "base/formats.h"
#include "base/text.h"
#include "lockstep/errors.h"

uint64_t replay_memtable_bytes(void)
{
    const char *setting = getenv("LOCKSTEP_STORAGE_MEMTABLE");
    uint64_t bytes;

    return setting != NULL && text_parse_bytes(setting, &bytes) && bytes > 0 ? bytes : 64 << 20;
}

/* --- the directory --- */

static int replay_cleaner_remove(const char *path, const struct stat *about, int kind, struct FTW *place)
{
    (void)about, (void)kind, (void)place;
    (void)remove(path);
    return 0;
}

/* The files are large, and hold the user's data. They must not outlast a replay that is interrupted or killed. */
_Noreturn static void replay_cleaner_run(const char *directory, int pipe)
{
    (void)setsid();
    (void)signal(SIGTERM, SIG_IGN);
    (void)dup2(pipe, STDIN_FILENO);
    closefrom(STDOUT_FILENO);

    char byte;
    while (read(STDIN_FILENO, &byte, 1) < 0 && errno == EINTR) continue;

    (void)nftw(directory, replay_cleaner_remove, 1, FTW_DEPTH | FTW_PHYS);
    _exit(0);
}

bool replay_tables_open(struct replay_tables *tables)
{
    if (tables->cleaner != 0) return true;

    char directory[sizeof tables->directory];
    const char *parent = getenv("TMPDIR");
    snprintf(directory, sizeof directory, "%s/lockstep-replay-XXXXXX", parent != NULL ? parent : "/var/tmp");
    if (mkdtemp(directory) == NULL) return false;

    int ends[2];
    const pid_t pid = pipe2(ends, O_CLOEXEC) == 0 ? fork() : -1;
    if (pid == 0) replay_cleaner_run(directory, ends[0]);
    if (pid < 0) {
        (void)rmdir(directory);
        return false;
    }

    (void)close(ends[0]);
    tables->cleaner = pid;
    tables->cleaner_pipe = ends[1];
    strcpy(tables->directory, directory);
    return true;
}

void replay_tables_close(struct replay_tables *tables)
{
    if (tables->cleaner == 0) return;

    /* Closing the pipe is not enough, because a forked process may still have it open. */
    (void)!write(tables->cleaner_pipe, "", 1);
    (void)close(tables->cleaner_pipe);
    while (waitpid(tables->cleaner, NULL, 0) < 0 && errno == EINTR) continue;
    *tables = (struct replay_tables){0};
}

/* --- manifests --- */

struct sstable_target replay_tables_target(struct replay_tables *tables)
{
    struct sstable_target target = {.disk = disk_posix(),
                                    .directory = tables->directory,
                                    .id = ++tables->last_id,
                                    .is_temporary = true,
                                    .format_level = FORMAT_LEVEL};

    (void)!getrandom(&target.seed, sizeof target.seed, 0);
    return target;
}

static bool replay_manifest_names(const struct manifest *manifest, uint64_t id)
{
    for (size_t i = 0; i < manifest->count; i++)
        if (manifest->tables[i].id == id) return true;
    return false;
}

void replay_tables_use(struct replay_tables *tables, const struct manifest *manifest)
{
    for (size_t i = 0; i < tables->current.count; i++) {
        const uint64_t id = tables->current.tables[i].id;
        if (!replay_manifest_names(manifest, id) && !replay_manifest_names(&tables->base, id))
            (void)sstable_remove(disk_posix(), tables->directory, id);
    }
    tables->current = *manifest;
}

void replay_tables_clear(struct replay_tables *tables)
{
    replay_tables_use(tables, &tables->base);
    tables->base = (struct manifest){0};
    replay_tables_use(tables, &tables->base);
}

static void replay_tables_publish(const struct replay_tables *tables, struct child_process *child,
                                  enum flush_result result)
{
    struct channel_board *board = child->channel.board;

    board->manifest = tables->current;
    board->manifest_crc = crc32c(&tables->current, sizeof tables->current);
    board->flush_result = result;
    board->manifest_offered++;
}

void replay_tables_offer(const struct replay_tables *tables, struct child_process *child)
{
    if (tables->current.count > 0) replay_tables_publish(tables, child, FLUSH_NONE);
}

/* --- flushing and compacting --- */

struct replay_flush {
    struct sstable_writer *writer;
    struct state_begin begin;
    uint8_t head[RUNNER_PEEK_BYTES]; /* of the snapshot, whose rest is not needed */
    size_t head_bytes;
};

static void replay_flush_on_record(void *context, struct mailbox_record record)
{
    struct replay_flush *flush = context;

    if (record.type == RECORD_STATE_BEGIN) {
        memcpy(&flush->begin, record.bytes, MIN(record.count, sizeof flush->begin));
    } else if (record.type == RECORD_STATE) {
        const size_t count = MIN(record.count, sizeof flush->head - flush->head_bytes);
        memcpy(flush->head + flush->head_bytes, record.bytes, count);
        flush->head_bytes += count;
    } else if (record.type == RECORD_MEMTABLE) {
        (void)sstable_writer_feed(flush->writer, record.bytes, record.count); /* finishing returns the error */
    }
}

/* Add the written memtable to the current manifest. */
static int replay_flush_finish(struct replay_tables *tables, struct replay_flush *flush)
{
    struct manifest *manifest = &tables->current;
    lk_assert(manifest->count < MANIFEST_TABLES_MAX); /* compaction keeps up, because the child waits for it */

    int rc = sstable_writer_finish(flush->writer, &manifest->tables[manifest->count]);
    if (rc != 0) return rc;
    manifest->count++;

    bool is_flushed = false;
    rc = runner_snapshot_peek_map(flush->head, flush->head_bytes, &is_flushed, &manifest->state);
    const bool has_sums = memcmp(sstable_writer_sums(flush->writer), &flush->begin.sums, sizeof flush->begin.sums) == 0;
    return rc == 0 && is_flushed && has_sums ? 0 : LOCKSTEP_EPROTO;
}

static int replay_tables_compact(struct replay_tables *tables)
{
    struct manifest next = tables->current;
    size_t first = 0;
    if (!lsm_is_half_garbage(next.tables, next.count, lsm_totals_sum(&next.state)))
        first = lsm_compaction_choose(next.tables, 0, next.count, MANIFEST_TABLES_MAX, UINT64_MAX);
    if (first == next.count) return 0;

    const struct lsm_tables inputs = {disk_posix(), tables->directory, next.tables + first, next.count - first};
    const struct sstable_target output = replay_tables_target(tables);
    struct lsm_compaction *compaction = NULL;
    struct lsm_compaction_progress progress = {0};
    int rc = lsm_compaction_open(&inputs, &output, first == 0 ? &next.state : NULL, &compaction);
    if (rc == 0) rc = lsm_compaction_step(compaction, SIZE_MAX, &progress);
    lsm_compaction_close(compaction);
    if (rc != 0) return rc;

    next.tables[first] = progress.output;
    next.count = first + 1;
    replay_tables_use(tables, &next);
    return 0;
}

int replay_tables_flush(struct replay_tables *tables, struct child_process *child)
{
    struct channel_board *board = child->channel.board;
    if (tables->cleaner == 0 || child->pid == 0 || board->memtable_bytes < replay_memtable_bytes()) return 0;

    /* A runner that is paused within an entry leaves the request on the board. */
    board->snapshot_wanted = STATE_FOR_STORAGE;
    const bool is_alive = child_process_work(child);
    const bool is_taken = atomic_exchange(&board->snapshot_wanted, STATE_UNWANTED) == STATE_UNWANTED;
    if (!is_alive || !is_taken) return 0;

    const struct sstable_target target = replay_tables_target(tables);
    struct replay_flush flush = {0};
    int rc = sstable_writer_open(&target, &flush.writer);
    if (rc != 0) return rc;

    if (child_process_write_to(child, replay_flush_on_record, &flush)) rc = replay_flush_finish(tables, &flush);
    sstable_writer_close(flush.writer);
    if (rc == 0) rc = replay_tables_compact(tables);
    if (rc != 0) return rc;

    /* The child takes the offer, and then its writer frees the memtable. */
    replay_tables_publish(tables, child, FLUSH_STORED);
    if (child_process_work(child)) (void)child_process_write(child, NULL);
    return 0;
}
