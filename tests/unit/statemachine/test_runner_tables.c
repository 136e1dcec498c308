/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_tables.c - the runner's side of flushes, write stalls and disk errors. The machine is kv, the SSTables
 * are real files, and the test plays the node. */
#include "tests/support/kv_inside.h"
#include "tests/support/stateless.h"
#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "statemachine/runner/loader/confinement.h"
#include "statemachine/runner/faults/crash.h"
#include "statemachine/runner/queries/reader_process.h"
#include "statemachine/runtime/managed/managed.h"

enum { MEMTABLE_BYTES = 1000 };

static struct runner_rig rig;
static struct manifest manifest;
static char directory[64];

struct bytes {
    size_t count;
    uint8_t at[1 << 16];
};

static struct {
    struct state_begin begin;
    struct bytes snapshot, memtable;
} taken;

static void setup(void)
{
    ck_assert_ptr_nonnull(mkdtemp(strcpy(directory, "/tmp/lockstep-tables-XXXXXX")));
    manifest = (struct manifest){0};

    rig_open(&rig);
    rig.machine = kv_machine();
    rig.setup.memtable_bytes = MEMTABLE_BYTES;
    rig.state_directory = directory;
    rig_start(&rig);
}

static void teardown(void)
{
    rig_close(&rig);
    memset(&rig, 0, sizeof rig); /* after a failure, check runs the teardown twice */
    unit_folder_remove(directory);
}

TEST_FIXTURE(setup, teardown);

/* --- the node --- */

static void apply(const char *command)
{
    entry(&rig, command);
    rig_commit(&rig);
    rig_run(&rig);
}

/* Twenty keys exceed MEMTABLE_BYTES. */
static void fill(unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        char command[64];
        snprintf(command, sizeof command, "put key%u value%u", i, i);
        apply(command);
    }
}

/* The reply to a query, or "none" if it is rejected. */
static const char *ask(const char *query)
{
    static char reply[64];
    struct runner_answer answer;
    ck_assert(rig_ask(&rig, (struct query_record){0}, query));
    rig_run(&rig);

    ck_assert(rig_answer(&rig, &answer));
    snprintf(reply, sizeof reply, "%.*s", (int)answer.reply.body_bytes, (const char *)answer.reply.body);
    return answer.reply.code == 0 ? reply : "none";
}

/* Ask for a snapshot, and collect it in `taken`. Returns whether the runner has written one. */
static bool take(enum state_purpose purpose)
{
    struct mailbox_record record = {.type = 0};
    rig.channel.board->snapshot_wanted = purpose;
    rig_run(&rig);
    runner_write(rig.runner);

    memset(&taken, 0, sizeof taken);
    for (; mailbox_peek(&rig.channel.state, &record); mailbox_pass(&rig.channel.state)) {
        if (record.type == RECORD_STATE_BEGIN) memcpy(&taken.begin, record.bytes, sizeof taken.begin);
        if (record.type != RECORD_STATE && record.type != RECORD_MEMTABLE) continue;

        struct bytes *to = record.type == RECORD_STATE ? &taken.snapshot : &taken.memtable;
        ck_assert_uint_le(to->count + record.count, sizeof to->at);
        memcpy(to->at + to->count, record.bytes, record.count);
        to->count += record.count;
    }

    (void)mailbox_release(&rig.channel.state);
    rig_run(&rig);
    return record.type == RECORD_STATE_END;
}

static void offer(enum flush_result result)
{
    struct channel_board *board = rig.channel.board;
    ck_assert_uint_eq(board->manifest_taken, board->manifest_offered);

    board->manifest = manifest;
    board->manifest_crc = crc32c(&manifest, sizeof manifest);
    board->flush_result = result;
    board->manifest_offered++;
}

/* Add the memtable of `taken` to the manifest. */
static void store_as(uint64_t id)
{
    const struct sstable_target target = {disk_posix(), directory, .id = id, .is_temporary = true};
    struct sstable_writer *writer;
    bool is_flushed;

    ck_assert_int_eq(runner_snapshot_peek_map(taken.snapshot.at, taken.snapshot.count, &is_flushed, &manifest.state),
                     0);
    ck_assert(is_flushed && taken.begin.flushes);

    ck_assert_int_eq(sstable_writer_open(&target, &writer), 0);
    ck_assert_int_eq(sstable_writer_feed(writer, taken.memtable.at, taken.memtable.count), 0);
    ck_assert_mem_eq(sstable_writer_sums(writer), &taken.begin.sums, sizeof taken.begin.sums);
    ck_assert_int_eq(sstable_writer_finish(writer, &manifest.tables[manifest.count++]), 0);
    sstable_writer_close(writer);
}

static void store(void)
{
    store_as(manifest.count + 1);
}

static void flush(void)
{
    ck_assert(take(STATE_FOR_STORAGE));
    store();
    offer(FLUSH_STORED);
    rig_run(&rig);
}

/* Start another runner from `taken` and the manifest. The restore compares the state's hash. */
static bool restart(void)
{
    rig.setup.restores = true;
    rig_start(&rig);
    offer(FLUSH_NONE);
    ck_assert(mailbox_put(&rig.channel.inbox, RECORD_STATE, taken.snapshot.at, taken.snapshot.count));
    ck_assert(mailbox_put(&rig.channel.inbox, RECORD_STATE_END, NULL, 0));
    rig.channel.board->state_ready = true;
    rig.given = taken.begin.base.index;

    rig_run(&rig);
    return rig_status(&rig).started;
}

static bool holds(const struct bytes *bytes, const char *text)
{
    return memmem(bytes->at, bytes->count, text, strlen(text)) != NULL;
}

/* After fill(), give the memtable a record of each weight. */
static void change(void)
{
    apply("del key1");
    apply("put key2 changed");
    apply("put new added");
}

static void expect_changed(void)
{
    ck_assert_str_eq(ask("get key0"), "value0");
    ck_assert_str_eq(ask("get key1"), "none");
    ck_assert_str_eq(ask("get key2"), "changed");
    ck_assert_str_eq(ask("get new"), "added");
}

/* --- flushes --- */

TEST(snapshots_hold_the_pairs_until_the_memtable_is_full_and_flush_from_then_on)
{
    fill(3);
    ck_assert(take(STATE_FOR_STORAGE));
    ck_assert(!taken.begin.flushes && holds(&taken.snapshot, "value0"));

    fill(20);
    flush();
    ck_assert(!holds(&taken.snapshot, "value0"));
    ck_assert_uint_eq(rig.channel.board->memtable_bytes, 0);

    change();
    flush();
    ck_assert(!holds(&taken.memtable, "value0"));
    ck_assert(restart());
    expect_changed();
}

TEST(no_snapshot_begins_until_a_flush_is_answered_and_a_dropped_one_joins_the_next)
{
    fill(20);
    ck_assert(take(STATE_FOR_STORAGE));
    change();
    ck_assert(!take(STATE_FOR_STORAGE));

    rig.channel.board->snapshot_wanted = STATE_UNWANTED;
    offer(FLUSH_DROPPED);
    expect_changed();
    ck_assert_uint_ge(rig.channel.board->memtable_bytes, MEMTABLE_BYTES);

    flush();
    ck_assert(restart());
    expect_changed();
}

TEST(a_full_memtable_stalls_commands_but_neither_queries_nor_the_flush)
{
    rig.channel.board->stall_bytes = MEMTABLE_BYTES;
    fill(20);
    ck_assert(rig.channel.board->stalled);
    ck_assert_str_eq(ask("get key19"), "none");

    flush();
    ck_assert(!rig.channel.board->stalled);
    ck_assert_str_eq(ask("get key19"), "value19");
}

TEST(a_successor_gets_only_the_memtable_and_needs_the_same_sstables)
{
    fill(20);
    flush();
    apply("del key1");
    ck_assert(take(STATE_FOR_DRY_RUN));
    change();

    ck_assert(take(STATE_FOR_SUCCESSOR));
    ck_assert(!taken.begin.flushes && !holds(&taken.snapshot, "value0"));
    ck_assert(restart());
    expect_changed();

    manifest.state.spaces[0].hash++;
    ck_assert(!restart());
    manifest.count = 0;
    ck_assert(!restart());
}

TEST(a_plain_machine_is_blamed_for_a_snapshot_with_a_map)
{
    fill(3);
    ck_assert(take(STATE_FOR_SUCCESSOR));

    rig.machine = (struct lockstep_machine){STATELESS("kv")};
    ck_assert(!restart());

    expect_fault(&rig, CAUSE_RETURNED, LOCKSTEP_EINVAL);
}

/* --- DK20: unreadable SSTables --- */

static const char *first_table_path(void)
{
    static char path[128];
    char name[SSTABLE_NAME_BYTES];
    sstable_name(name, 1);
    snprintf(path, sizeof path, "%s/%s", directory, name);
    return path;
}

static void first_table_corrupt(const char *text)
{
    static uint8_t bytes[1 << 16];
    const int fd = open(first_table_path(), O_RDWR | O_CLOEXEC);
    const ssize_t count = read(fd, bytes, sizeof bytes);
    ck_assert_int_gt(count, 0);

    const uint8_t *place = memmem(bytes, (size_t)count, text, strlen(text));
    ck_assert_ptr_nonnull(place);
    ck_assert_int_eq(pwrite(fd, "X", 1, place - bytes), 1);
    close(fd);
}

static void expect_first_table_blamed(int error)
{
    expect_fault(&rig, CAUSE_STATE, error);
    ck_assert_int_eq(rig.channel.board->fault.call, CALL_NONE);
    ck_assert_uint_eq(rig.channel.board->corrupt_table, 1);
    ck_assert(!rig_answer(&rig, &(struct runner_answer){0}));
}

static const struct {
    bool is_query;
    const char *text;
} readers[] = {{true, "get key7"}, {true, "list key"}, {false, "get key7"}, {false, "put key7 x"}, {false, "del key7"}};

TEST_LOOP(a_call_that_meets_a_corrupt_record_is_neither_answered_nor_blamed, 0, sizeof readers / sizeof *readers)
{
    fill(20);
    flush();
    first_table_corrupt("value7");

    rig.channel.board->answer_from = 1;
    if (readers[_i].is_query)
        ck_assert(rig_ask(&rig, (struct query_record){0}, readers[_i].text));
    else
        apply(readers[_i].text);
    rig_run(&rig);

    expect_first_table_blamed(LOCKSTEP_ECORRUPT);
    ck_assert_uint_eq(rig_status(&rig).applied_position, 20);
}

TEST(a_missing_sstable_is_named)
{
    fill(20);
    flush();
    ck_assert_int_eq(unlink(first_table_path()), 0);
    ck_assert(!restart());
    expect_first_table_blamed(LOCKSTEP_ENOTFOUND);
}

TEST(an_overwritten_offer_is_no_fault_of_the_disk)
{
    offer(FLUSH_NONE);
    rig.channel.board->manifest.count++;
    rig_run(&rig);
    expect_fault(&rig, CAUSE_GARBAGE, 0);
}

static void exit_process(void *context)
{
    (void)context;
    _exit(0);
}

/* Let a confined copy of this process do the runner's work. The channel is shared with it. */
static void run_confined(void)
{
    static struct plugin plugin;
    char why[256];
    int status;

    const pid_t child = fork();
    if (child == 0) {
        if (confinement_enter_reading(NULL, directory, why, sizeof why) != 0) _exit(1);
        if (confinement_available() == CONFINEMENT_FULL && open(first_table_path(), O_RDWR) >= 0) _exit(2);
        crash_watch(rig.channel.board, &plugin, directory);
        crash_watch_runner(rig.runner);
        rig_run(&rig);
        _exit(0);
    }

    ck_assert_int_eq(waitpid(child, &status, 0), child);
    ck_assert_int_eq(status, 0);
}

TEST(a_confined_process_opens_sstables_only_for_reading)
{
    fill(20);
    ck_assert(take(STATE_FOR_STORAGE));
    store();
    offer(FLUSH_STORED);

    run_confined();
    ck_assert_uint_eq(rig.channel.board->manifest_taken, 1);
}

TEST(a_bus_error_in_an_sstable_is_blamed_on_the_file)
{
    rig.exit = exit_process;
    rig_start(&rig);
    fill(20);
    flush();
    ck_assert_int_eq(truncate(first_table_path(), 0), 0);

    entry(&rig, "get key7");
    rig_commit(&rig);
    run_confined();
    expect_first_table_blamed(LOCKSTEP_EIO);
}

static struct reader_processes processes;

static bool defer_always(void *context, uint64_t began_ns, uint64_t poll_number)
{
    (void)context, (void)began_ns, (void)poll_number;
    return true;
}

/* Flush twenty keys, and have a query that lists the keys from key7 on interrupted. Its reader has not started yet. */
static void defer_list(void)
{
    reader_processes_open(&processes, 0);
    close(processes.oom_score_fd);
    processes.oom_score_fd = -1;
    processes.ops.should_defer = defer_always;
    rig.readers = &processes.ops;
    rig_start(&rig);
    fill(20);
    flush();

    struct runner_answer answer;
    ck_assert(rig_ask(&rig, (struct query_record){0}, "list key after key6 values"));
    ck_assert(runner_work(rig.runner));
    ck_assert(rig_answer(&rig, &answer) && answer.is_deferred);
}

static void finish_readers(void)
{
    UNIT_WAIT_UNTIL(!runner_has_readers(rig.runner), (rig_run(&rig), usleep(100)));
}

TEST(a_corrupt_record_that_a_reader_meets_is_the_fault_of_the_runner) /* DK20 */
{
    defer_list();
    first_table_corrupt("value7");
    finish_readers();
    expect_first_table_blamed(LOCKSTEP_ECORRUPT);
}

static int (*start_process)(void *context, struct runner *runner);
static pid_t stopped_reader;

static void stop_self(void)
{
    if (start_process != NULL) raise(SIGSTOP);
}

/* Start a reader that has stopped before its query. */
static int start_stopped(void *context, struct runner *runner)
{
    stopped_reader = start_process(context, runner);
    ck_assert_int_eq(waitpid(stopped_reader, NULL, WUNTRACED), stopped_reader);
    start_process = NULL;
    return stopped_reader;
}

TEST(a_reader_still_reads_an_sstable_that_a_compaction_has_replaced_and_deleted)
{
    defer_list();
    start_process = processes.ops.start;
    processes.ops.start = start_stopped;
    ck_assert_int_eq(pthread_atfork(NULL, NULL, stop_self), 0);
    rig_run(&rig);

    /* The compaction's output has the same records under another id. The runner unmaps the old file. */
    manifest.count = 0;
    store_as(2);
    offer(FLUSH_NONE);
    rig_run(&rig);
    runner_write(rig.runner);
    ck_assert_int_eq(unlink(first_table_path()), 0);
    apply("put key7 changed");

    struct runner_answer answer;
    ck_assert_int_eq(kill(stopped_reader, SIGCONT), 0);
    finish_readers();
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_mem_eq(answer.reply.body, "key7 value7\n", strlen("key7 value7\n"));
    ck_assert_str_eq(ask("get key7"), "changed");
}

static int scribbler_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    struct lockstep_bytes value;
    if (lockstep_get(state, command, &value)) *(volatile char *)(uintptr_t)value.at = 'X';

    lockstep_put(state, command, command);
    return 0;
}

TEST(a_write_into_an_sstable_crashes_that_command)
{
    static const struct lockstep_managed scribbler = {
        .size = sizeof scribbler, .name = "kv", .version = "1", .apply = scribbler_apply};
    rig.machine = managed_machine(&scribbler);
    rig_start(&rig);
    fill(20);
    flush();

    const pid_t child = fork();
    if (child == 0) {
        (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
        (void)signal(SIGSEGV, SIG_DFL); /* in place of a sanitizer's handler */
        fill(1);
        _exit(0);
    }

    int status;
    ck_assert_int_eq(waitpid(child, &status, 0), child);
    ck_assert(WIFSIGNALED(status) && WTERMSIG(status) == SIGSEGV);
}

/* --- slow SSTables --- */

static uint64_t read_bytes, read_step_bytes;

static uint64_t read_from_disk(void *context)
{
    (void)context;
    return read_bytes += read_step_bytes;
}

static int scanner_scan(struct lockstep_state *state, struct lockstep_bytes request)
{
    (void)request;
    struct lockstep_range range = {.prefix = lockstep_text("put")};
    while (lockstep_next(state, &range)) continue;
    return 0;
}

static int scanner_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    if (command.count == strlen("scan")) return scanner_scan(state, command);

    lockstep_put(state, command, command);
    return 0;
}

/* Start a state machine that scans 100 keys in an SSTable, both for the command "scan" and for any query. */
static void scanner_start(void)
{
    static const struct lockstep_managed scanner = {
        .size = sizeof scanner, .name = "kv", .version = "1", .apply = scanner_apply, .query = scanner_scan};
    rig.machine = managed_machine(&scanner);
    rig.look_ns = 1000000000;
    rig.disk_read_bytes = read_from_disk;
    rig_start(&rig);
    fill(100);
    flush();
}

static uint64_t scan_progress(uint64_t step_bytes)
{
    const uint64_t before = rig_status(&rig).call.progress;
    read_step_bytes = step_bytes;
    apply("scan");
    return rig_status(&rig).call.progress - before;
}

TEST(reading_from_the_disk_is_progress_until_a_call_has_read_the_size_of_all_sstables)
{
    scanner_start();

    ck_assert_uint_eq(scan_progress(0), 0);
    ck_assert_uint_eq(scan_progress(manifest.tables[0].file_bytes / 2), 3);
    ck_assert_uint_gt(scan_progress(1), 10);
}

TEST(a_query_gets_no_credit_for_reading_from_the_disk)
{
    scanner_start();
    const uint64_t progress = rig_status(&rig).call.progress;
    const uint64_t read_before = read_bytes;
    read_step_bytes = 1;

    ck_assert_str_ne(ask("scan"), "none");

    ck_assert_uint_gt(read_bytes - read_before, 10);
    ck_assert_uint_eq(rig_status(&rig).call.progress, progress);
}
