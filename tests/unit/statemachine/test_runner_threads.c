/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_threads.c - loop and machine on two threads over the real ring, a third one reading status; a machine that
 * hangs while the ring moves on (M4). Meant for TSan too. */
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

static struct runner_rig rig;
static _Atomic bool ending;

/* The machine's thread as the server runs it: sleeps unless there is more to do or the bell rang. */
static void *run_machine(void *argument)
{
    (void)argument;
    while (!atomic_load(&ending)) {
        if (runner_work(rig.runner)) continue;
        sem_wait(&rig.machine_bell); /* a lost wake-up hangs here, and the test times out */
    }
    return NULL;
}

static pthread_t start_machine(void)
{
    pthread_t thread;
    atomic_store(&ending, false);
    ck_assert_int_eq(pthread_create(&thread, NULL, run_machine, NULL), 0);
    return thread;
}

static void end_machine(pthread_t thread)
{
    atomic_store(&ending, true);
    sem_post(&rig.machine_bell);
    pthread_join(thread, NULL);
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

/* One block of the history: small replies, and now and then one so large that the answers' queue fills. */
static void write_block(struct random *history, uint32_t room)
{
    while (!block_try_begin(&rig, room)) {
        /* The ring is full of blocks that are not yet applied or not yet stored. */
        rig_store(&rig, rig.last.index);
        sched_yield();
    }
    uint64_t commands = 1 + random_below(history, 8);
    for (uint64_t i = 0; i < commands; i++) {
        char text[64];
        if (random_below(history, 40) == 0)
            snprintf(text, sizeof text, "b%llu", (unsigned long long)random_below(history, 600000));
        else
            snprintf(text, sizeof text, "%c%llu", random_below(history, 2) == 0 ? 'e' : 'r',
                     (unsigned long long)random_below(history, 1000));
        block_add(&rig, text);
    }
    block_end(&rig, BLOCK_COMMANDS);
}

static uint64_t blocks_of_history;

static struct runner_status apply_inline(uint64_t seed)
{
    struct random history;
    random_seed(&history, seed);
    rig_open(&rig, 1 << 20);
    rig_start(&rig);
    for (uint64_t i = 0; i < blocks_of_history; i++) {
        write_block(&history, 4096);
        rig_commit(&rig);
        rig_run(&rig);
    }
    struct runner_status status = rig_status(&rig);
    rig_close(&rig);
    return status;
}

START_TEST(two_threads_answer_everything_in_order_and_end_with_the_hashes_of_one)
{
    uint64_t seed = unit_seed(0x7477327468);
    blocks_of_history = unit_rounds(4000);
    struct runner_status expected = apply_inline(seed);

    struct random history, way;
    random_seed(&history, seed);
    random_seed(&way, seed + 1);
    rig_open(&rig, 1 << 17); /* small: the machine often finds that the ring has passed it */
    rig_start(&rig);
    runner_answer_from(rig.runner, 1);
    pthread_t machine = start_machine(), observer;
    _Atomic uint64_t looks = 0;
    uint64_t queries_asked = 0, queries_answered = 0;
    ck_assert_int_eq(pthread_create(&observer, NULL, run_observer, &looks), 0);
    while (atomic_load(&looks) == 0) sched_yield(); /* it may be long until a new thread runs */
    log_position answered = 0, appended = 0;
    for (uint64_t written = 0;
         answered < appended || written < blocks_of_history || queries_answered < queries_asked;) {
        if (written < blocks_of_history) {
            write_block(&history, 4096);
            written++;
            appended = rig.last.next_position - 1;
            if (random_below(&way, 3) == 0 || written == blocks_of_history) rig_commit(&rig);
            if (random_below(&way, 8) == 0) {
                rig_store(&rig, rig.last.index);
                runner_commit(rig.runner, rig.last.index);
                (void)ring_room(rig.storage.ring, random_below(&way, 1 << 17));
            }
            char query[24];
            snprintf(query, sizeof query, "echo:%llu", (unsigned long long)queries_asked);
            raft_index min_index = random_below(&way, runner_applied_index(rig.runner) + 1);
            if (random_below(&way, 4) == 0 && runner_query(rig.runner, queries_asked, 0, min_index,
                                                           (const uint8_t *)query, (uint32_t)strlen(query)) == 0)
                queries_asked++;
            if (random_below(&way, 10) != 0) continue;
        }
        struct runner_answer answer;
        while (runner_answer_next(rig.runner, &answer)) {
            ck_assert_int_eq(answer.reply.error, 0);
            if (answer.type == RUNNER_ANSWER_APPLIED) {
                ck_assert_uint_eq(answer.position, answered + 1);
                answered++;
            } else {
                char echo[24];
                snprintf(echo, sizeof echo, "%llu", (unsigned long long)answer.tag);
                ck_assert_uint_eq(answer.tag, queries_answered++);
                ck_assert_uint_eq(answer.reply.body_bytes, strlen(echo));
                ck_assert_mem_eq(answer.reply.body, echo, answer.reply.body_bytes);
            }
        }
    }
    while (rig_status(&rig).hash_index < blocks_of_history) sched_yield(); /* the hashes follow the answers */
    end_machine(machine);
    pthread_join(observer, NULL);
    struct runner_status status = rig_status(&rig);
    ck_assert_uint_eq(status.applied_index, blocks_of_history);
    ck_assert_uint_eq(status.hash_index, expected.hash_index);
    ck_assert_uint_eq(status.state_hash.low, expected.state_hash.low);
    ck_assert_uint_eq(status.state_hash.high, expected.state_hash.high);
    ck_assert_uint_eq(status.reply_hash.low, expected.reply_hash.low);
    ck_assert_uint_eq(status.reply_hash.high, expected.reply_hash.high);
    ck_assert_uint_gt(queries_answered, 0);
    rig_close(&rig);
}
END_TEST

START_TEST(a_machine_that_hangs_holds_one_batch_and_nobody_waits_for_it) /* M4 */
{
    enum { RING_BYTES = 1 << 20, BATCH_BYTES = 4096 };
    rig_open(&rig, RING_BYTES);
    rig.options.batch_bytes_max = BATCH_BYTES;
    rig_start(&rig);
    pthread_t machine = start_machine();
    block(&rig, "ebefore");
    block(&rig, "h");
    rig_commit(&rig);
    probe_await_hanging();

    /* The loop still reads the status, queues queries, and appends blocks until the ring reaches the pinned batch. */
    ck_assert_int_eq(runner_query(rig.runner, 1, 0, 2, (const uint8_t *)"count", 5), 0);
    uint64_t bytes = 0;
    while (rig.last.index < RIG_BLOCKS_MAX / 2 && block_try_begin(&rig, 4096)) {
        for (unsigned i = 0; i < 40; i++) block_add(&rig, "ea filler, that is not so short as others");
        bytes += rig.open.bytes;
        rig_store(&rig, block_end(&rig, BLOCK_COMMANDS));
        runner_commit(rig.runner, rig.last.index);
        ck_assert_uint_le(runner_applied_index(rig.runner), 1);
    }
    ck_assert_uint_ge(bytes, RING_BYTES - 2 * BATCH_BYTES);

    probe_release();
    while (runner_applied_index(rig.runner) < rig.last.index) sched_yield();
    ck_assert_uint_eq(rig_status(&rig).applied_position, rig.last.next_position - 1);
    struct runner_answer answer;
    ck_assert(runner_answer_next(rig.runner, &answer));
    ck_assert_uint_eq(answer.tag, 1);
    ck_assert_int_eq(answer.reply.error, 0);
    ck_assert(!runner_answer_next(rig.runner, &answer));
    end_machine(machine);
    ck_assert_uint_eq(rig_probe()->applied, rig.last.next_position - 1);
    rig_fill_ring(&rig); /* and the pin is gone */
    rig_close(&rig);
}
END_TEST

static void add(TCase *tests)
{
    tcase_set_timeout(tests, 120);
    tcase_add_test(tests, two_threads_answer_everything_in_order_and_end_with_the_hashes_of_one);
    tcase_add_test(tests, a_machine_that_hangs_holds_one_batch_and_nobody_waits_for_it);
}

int main(void)
{
    return unit_main("runner threads", add);
}
