/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_threads.c - node, machine and writer on real threads: answers and hashes, a machine that hangs, and a
 * snapshot that is larger than the mailboxes. A lost wake-up hangs a test until its time is over. Meant for TSan too. */
#include "tests/support/kv_inside.h"
#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/random.h"
#include "lockstep/errors.h"

static struct runner_rig rig, successor;
static _Atomic bool ending;

/* The machine's thread as the server runs it: sleeps unless there is more to do or the doorbell rang. */
static void *run_machine(void *argument)
{
    struct runner_rig *own = argument;
    while (!atomic_load(&ending))
        if (!runner_work(own->runner)) sem_wait(&own->doorbells[RUNNER_MACHINE]);
    return NULL;
}

static void *run_writer(void *argument)
{
    struct runner_rig *own = argument;
    for (; !atomic_load(&ending); sem_wait(&own->doorbells[RUNNER_WRITER])) runner_write(own->runner);
    return NULL;
}

struct threads {
    struct runner_rig *rig;
    pthread_t of[RUNNER_THREADS];
};

static struct threads start_machine(struct runner_rig *own)
{
    struct threads threads = {.rig = own};
    atomic_store(&ending, false);
    own->has_threads = true;
    ck_assert_int_eq(pthread_create(&threads.of[RUNNER_MACHINE], NULL, run_machine, own), 0);
    ck_assert_int_eq(pthread_create(&threads.of[RUNNER_WRITER], NULL, run_writer, own), 0);
    return threads;
}

static void end_machine(struct threads threads)
{
    atomic_store(&ending, true);
    for (unsigned i = 0; i < RUNNER_THREADS; i++) {
        sem_post(&threads.rig->doorbells[i]);
        pthread_join(threads.of[i], NULL);
    }
}

/* Read the status all the time. Check that the hashes match their index and that indexes never fall. */
static void *run_observer(void *argument)
{
    _Atomic uint64_t *looks = argument;
    struct runner_status before = {.hash_index = 0};
    while (!atomic_load(&ending)) {
        struct runner_status now = rig_status(&rig);
        lk_assert(now.hash_index >= before.hash_index);
        lk_assert(now.applied_index >= before.applied_index);
        lk_assert(now.applied_index >= now.hash_index);
        if (now.hash_index == before.hash_index) {
            lk_assert(now.state_hash.low == before.state_hash.low);
            lk_assert(now.reply_hash.high == before.reply_hash.high);
        } else {
            lk_assert(now.reply_hash.low != before.reply_hash.low || now.hash_index == 0);
        }
        before = now;
        ++*looks;
        sched_yield();
    }
    return NULL;
}

/* One entry of the history: small replies, and now and then one so large that the answers' queue fills. */
static void write_entry(struct random *history)
{
    entry_begin(&rig);
    uint64_t commands = 1 + random_below(history, 8);
    for (uint64_t i = 0; i < commands; i++) {
        char text[64];
        if (random_below(history, 40) == 0)
            snprintf(text, sizeof text, "b%llu", (unsigned long long)random_below(history, 600000));
        else
            snprintf(text, sizeof text, "%c%llu", random_below(history, 2) == 0 ? 'e' : 'r',
                     (unsigned long long)random_below(history, 1000));
        entry_add(&rig, text);
    }
    entry_end(&rig, ENTRY_COMMANDS);
}

static uint64_t entries_of_history;

static struct runner_status apply_inline(uint64_t seed)
{
    struct random history;
    random_seed(&history, seed);
    rig_open(&rig);
    rig_start(&rig);
    for (uint64_t i = 0; i < entries_of_history; i++) {
        write_entry(&history);
        rig_commit(&rig);
        rig_run(&rig);
    }
    struct runner_status status = rig_status(&rig);
    rig_close(&rig);
    return status;
}

TEST(two_threads_answer_everything_in_order_and_end_with_the_hashes_of_one)
{
    uint64_t seed = unit_seed(0x7477327468);
    entries_of_history = unit_rounds(4000);
    struct runner_status expected = apply_inline(seed);

    struct random history, way;
    random_seed(&history, seed);
    random_seed(&way, seed + 1);
    rig_open(&rig);
    rig_start(&rig);
    rig.channel.board->answer_from = 1;
    struct threads machine = start_machine(&rig);
    pthread_t observer;
    _Atomic uint64_t looks = 0;
    uint64_t queries_asked = 0, queries_answered = 0;
    ck_assert_int_eq(pthread_create(&observer, NULL, run_observer, &looks), 0);
    while (atomic_load(&looks) == 0) sched_yield(); /* it may be long until a new thread runs */
    log_position answered = 0, appended = 0;
    for (uint64_t written = 0;
         answered < appended || written < entries_of_history || queries_answered < queries_asked;) {
        if (written < entries_of_history) {
            write_entry(&history);
            written++;
            appended = rig.last.next_position - 1;
            if (random_below(&way, 3) == 0) (void)rig_give(&rig, rig.last.index); /* the inbox may be full */
            char query[24];
            snprintf(query, sizeof query, "echo:%llu", (unsigned long long)queries_asked);
            raft_index min_index = random_below(&way, rig_status(&rig).applied_index + 1);
            if (random_below(&way, 4) == 0 && rig_ask(&rig, (struct query_record){.min_index = min_index}, query))
                queries_asked++;
            if (random_below(&way, 10) != 0) continue;
        } else {
            (void)rig_give(&rig, rig.last.index);
            sem_wait(&rig.node_doorbell);
        }
        struct runner_answer answer;
        while (rig_answer(&rig, &answer)) {
            ck_assert_int_eq(answer.reply.error, 0);
            if (answer.position != 0) {
                ck_assert_uint_eq(answer.position, answered + 1);
                answered++;
            } else {
                char echo[24];
                snprintf(echo, sizeof echo, "%llu", (unsigned long long)queries_answered++);
                ck_assert_uint_eq(answer.reply.body_bytes, strlen(echo));
                ck_assert_mem_eq(answer.reply.body, echo, answer.reply.body_bytes);
            }
        }
    }
    while (!rig_give(&rig, rig.last.index)) sem_wait(&rig.node_doorbell);
    while (rig_status(&rig).hash_index < entries_of_history) sched_yield(); /* the hashes follow the answers */
    end_machine(machine);
    pthread_join(observer, NULL);
    struct runner_status status = rig_status(&rig);
    ck_assert_uint_eq(status.applied_index, entries_of_history);
    ck_assert_uint_eq(status.hash_index, expected.hash_index);
    ck_assert_uint_eq(status.state_hash.low, expected.state_hash.low);
    ck_assert_uint_eq(status.state_hash.high, expected.state_hash.high);
    ck_assert_uint_eq(status.reply_hash.low, expected.reply_hash.low);
    ck_assert_uint_eq(status.reply_hash.high, expected.reply_hash.high);
    ck_assert_uint_gt(queries_answered, 0);
    rig_close(&rig);
}

/* Write an entry that puts a value of nearly 1 MiB. prefix: "put" for kv, "n" for the probe. */
static raft_index write_large_entry(const char *prefix)
{
    static char text[1000000];
    int count = snprintf(text, sizeof text, "%s key%u ", prefix, (unsigned)rig.last.index);
    memset(text + count, 'a' + (int)(rig.last.index % 26), sizeof text - (size_t)count);
    entry_begin(&rig);
    entry_add_bytes(&rig, text, sizeof text);
    return entry_end(&rig, ENTRY_COMMANDS);
}

TEST(a_machine_that_hangs_shows_its_command_and_catches_up_behind_a_full_inbox) /* T60 */
{
    rig_open(&rig);
    rig_start(&rig);
    struct threads machine = start_machine(&rig);
    entry(&rig, "ebefore");
    entry(&rig, "h");
    rig_commit(&rig);
    probe_await_hanging();

    ck_assert(rig_ask(&rig, (struct query_record){.min_index = 2}, "count"));
    while (rig_give(&rig, write_large_entry("n"))) continue;
    struct runner_status status = rig_status(&rig);
    ck_assert_int_eq(status.call.kind, CALL_APPLY);
    ck_assert_uint_eq(status.call.at.position, 2);
    ck_assert_uint_eq(status.applied_position, 1);

    probe_release();
    while (!rig_give(&rig, rig.last.index)) sem_wait(&rig.node_doorbell);
    while (rig_status(&rig).applied_index < rig.last.index) sched_yield();
    end_machine(machine);
    ck_assert_uint_eq(rig_probe()->applied, rig.last.next_position - 1);
    struct runner_answer answer;
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_int_eq(answer.reply.error, 0);
    ck_assert(!rig_answer(&rig, &answer));
    rig_close(&rig);
}

/* Pass a record of a snapshot to the successor, as a node does. restore() may begin when the inbox is full. */
static void forward_state(const struct mailbox_record *record)
{
    while (!mailbox_put(&successor.channel.inbox, record->type, record->bytes, record->count)) {
        successor.channel.board->state_ready = true;
        rig_wake(&successor, RUNNER_MACHINE);
        sem_wait(&successor.node_doorbell);
    }
    rig_wake(&successor, RUNNER_MACHINE);
}

TEST(a_snapshot_larger_than_the_mailboxes_streams_from_one_runner_into_another)
{
    rig_open(&rig);
    rig_open(&successor);
    rig.machine = successor.machine = kv_machine();
    successor.setup.restores = true;
    rig_start(&rig);
    rig_start(&successor);
    for (uint64_t bytes = 0; bytes < rig.channel.inbox.capacity + rig.channel.state.capacity; bytes += rig.open.bytes) {
        rig_give(&rig, write_large_entry("put"));
        rig_run(&rig);
    }
    struct runner_status frozen = rig_status(&rig);
    rig.channel.board->snapshot_wanted = STATE_FOR_DRY_RUN;
    struct threads old = start_machine(&rig), new = start_machine(&successor);

    /* While the writer waits for the node, the machine is not blamed and applies further commands. */
    while (rig.waits[RUNNER_WRITER] == 0) sched_yield();
    ck_assert_uint_eq(rig_status(&rig).writer_steps % 2, 0);
    rig_give(&rig, entry(&rig, "del key1", "put key18 changed"));
    while (rig_status(&rig).applied_index < rig.last.index) sched_yield();

    struct mailbox_record record;
    for (;;) {
        while (!mailbox_peek(&rig.channel.state, &record)) sem_wait(&rig.node_doorbell);
        if (record.type == RECORD_STATE_END) break;
        if (record.type != RECORD_STATE_BEGIN) forward_state(&record);
        mailbox_pass(&rig.channel.state);
        if (mailbox_release(&rig.channel.state)) rig_wake(&rig, RUNNER_WRITER);
    }
    while (successor.waits[RUNNER_MACHINE] == 0) sched_yield();
    ck_assert(!rig_status(&successor).started);
    forward_state(&record);
    while (successor.channel.board->flags == 0) sem_wait(&successor.node_doorbell);
    end_machine(old);
    end_machine(new);

    struct runner_status restored = rig_status(&successor);
    ck_assert_msg(restored.started, "%s", successor.channel.board->why);
    ck_assert_uint_eq(restored.hash_index, frozen.hash_index);
    ck_assert_mem_eq(&restored.state_hash, &frozen.state_hash, sizeof frozen.state_hash);
    rig_close(&rig);
    rig_close(&successor);
}
