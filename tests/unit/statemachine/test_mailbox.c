/* SPDX-License-Identifier: Apache-2.0 */
/* test_mailbox.c - records arrive once, whole and in order; a full mailbox refuses; a producer is woken; garbage is noticed (H13). */
#include "statemachine/runner/channel/mailbox.h"

#include "tests/support/unit.h"

#include <pthread.h>
#include <semaphore.h>
#include <string.h>

#include "base/random.h"

static struct mailbox producer, consumer;

static void start(uint64_t capacity)
{
    static struct mailbox_counters counters;
    static _Alignas(8) uint8_t memory[4096];
    memset(&counters, 0, sizeof counters);
    producer = consumer = (struct mailbox){.counters = &counters, .bytes = memory, .capacity = capacity};
}

/* Push a record of the type `number`, with `bytes` bytes that are each set to the low byte of `number`. */
static bool push(uint64_t claim, uint64_t bytes, uint32_t number)
{
    uint8_t *to = mailbox_claim(&producer, claim);
    if (to == NULL) return false;
    memset(to, (int)(number & 0xff), bytes);
    mailbox_publish(&producer, number, bytes);
    return true;
}

/* Check and pass the next record. */
static void pass(uint64_t bytes, uint32_t number)
{
    struct mailbox_record record;
    bool same = mailbox_peek(&consumer, &record) && record.type == number && record.count == bytes &&
                (uintptr_t)record.bytes % 8 == 0;
    for (uint64_t i = 0; i < bytes; i++) same = same && record.bytes[i] == (number & 0xff);
    if (!same) ck_abort_msg("record %u is missing or differs", number);
    mailbox_pass(&consumer);
}

/* Returns whether the producer must be woken. */
static bool pop(uint64_t bytes, uint32_t number)
{
    pass(bytes, number);
    return mailbox_release(&consumer);
}

static bool is_empty(void)
{
    struct mailbox_record record;
    return !mailbox_peek(&consumer, &record);
}

TEST(records_come_out_whole_and_in_order_whatever_their_lengths)
{
    static uint64_t lengths[1024];
    struct random random;
    random_seed(&random, unit_seed(0x6d61696c));
    start(4096);
    uint64_t rounds = unit_rounds(50000);
    for (uint32_t pushed = 0, popped = 0; popped < rounds;) {
        if (random_below(&random, 2) == 0) {
            producer.warm_bytes = pushed / 100 % 2 * 512;
            uint64_t claim = random_below(&random, mailbox_record_bytes_max(4096) + 1);
            lengths[pushed % 1024] = random_below(&random, claim + 1);
            if (push(claim, lengths[pushed % 1024], pushed)) pushed++;
        } else if (pushed == popped) {
            ck_assert(is_empty());
        } else {
            pop(lengths[popped % 1024], popped);
            popped++;
        }
    }
}

TEST(a_full_mailbox_refuses_until_records_are_released)
{
    start(256);
    for (uint32_t i = 0; i < 8; i++) ck_assert(push(24, 24, i));
    ck_assert(!push(0, 0, 99));
    for (uint32_t i = 0; i < 8; i++) pass(24, i);
    ck_assert(is_empty());
    ck_assert(!push(0, 0, 99));
    ck_assert(mailbox_release(&consumer));
    ck_assert(push(0, 0, 99));
}

TEST(the_longest_record_fits_after_every_gap)
{
    const uint64_t longest = mailbox_record_bytes_max(512);
    for (uint64_t before = 0; before < 512; before += 8) {
        start(512);
        for (uint64_t i = 0; i < before; i += 8) { /* move head and tail on, 8 bytes each */
            ck_assert(push(0, 0, 0));
            pop(0, 0);
        }
        ck_assert(push(longest, longest, 7));
        pop(longest, 7);
        ck_assert(is_empty());
    }
}

TEST(a_claim_that_is_not_published_is_never_seen)
{
    start(128);
    ck_assert(push(56, 56, 1));
    pop(56, 1);
    ck_assert_ptr_nonnull(mailbox_claim(&producer, 56)); /* fits without a gap */
    ck_assert(is_empty());
    ck_assert(push(8, 8, 2));                            /* claims again */
    ck_assert_ptr_nonnull(mailbox_claim(&producer, 56)); /* would leave a gap of 48 bytes */
    pop(8, 2);
    ck_assert(is_empty());
    ck_assert(push(56, 56, 3));
    pop(56, 3);
}

TEST(a_refused_producer_is_woken_once_when_half_is_free)
{
    static const uint64_t claims[] = {24, 120}; /* for 120 bytes, half is just enough */
    start(256);
    for (unsigned round = 0; round < 2; round++) {
        for (uint32_t i = 1; i <= 8; i++) ck_assert(push(24, 24, i)); /* 32 bytes each */
        ck_assert_ptr_null(mailbox_claim(&producer, claims[round]));
        for (uint32_t i = 1; i <= 8; i++) ck_assert_int_eq(pop(24, i), i == 4);
    }
    ck_assert(push(120, 24, 1));
    ck_assert(!pop(24, 1)); /* the producer is not asleep */
}

TEST(a_refused_producer_is_woken_by_the_last_release_when_a_gap_needs_all_space)
{
    start(256);
    ck_assert(push(88, 88, 1));    /* 0..96 */
    ck_assert(push(88, 88, 2));    /* 96..192 */
    ck_assert(!push(120, 120, 3)); /* a gap of 64, then 128: 192 of 256 */
    ck_assert(!pop(88, 1));        /* 160 are free: more than half, and not enough */
    ck_assert(pop(88, 2));
    ck_assert(push(120, 120, 3));
}

TEST(a_producer_leaves_the_warm_bytes_only_while_the_consumer_lags)
{
    start(4096);
    producer.warm_bytes = 256;
    for (uint32_t i = 0; i < 128; i++) ck_assert(push(24, 24, i)); /* all 4,096 bytes */
    for (uint32_t i = 0; i < 128; i++) pop(24, i);
    for (uint32_t i = 0; i < 128; i++) {
        ck_assert(push(24, 24, i));
        ck_assert_uint_le(producer.position % 4096, 256 + 32);
        pop(24, i);
    }
}

TEST(an_impossible_length_or_tail_breaks_the_mailbox_for_good) /* H13 */
{
    static const struct {
        uint64_t header, tail; /* the consumer is at 128 of 256 bytes */
    } cases[] = {
        {16, 144},         /* the record ends after the tail */
        {128, 384},        /* the record ends after the memory */
        {UINT32_MAX, 144}, /* the length overflows when it is rounded */
        {UINT64_MAX, 256}, /* no record follows the gap */
        {8, 392},          /* the tail is more than a lap ahead */
        {8, 64},           /* the tail has gone back */
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        start(256);
        ck_assert(push(120, 120, 1));
        pop(120, 1);
        memcpy(producer.bytes + 128, &cases[i].header, 8);
        producer.counters->tail = cases[i].tail;
        ck_assert(is_empty());
        ck_assert(consumer.broken);
        ck_assert(push(8, 8, 2));
        ck_assert(is_empty());
    }
}

static struct {
    sem_t producer, consumer; /* each is a doorbell */
    uint64_t rounds, sleeps;
} threads;

static void *produce(void *argument)
{
    struct random lengths;
    random_seed(&lengths, 1);
    for (uint32_t i = 0; i < threads.rounds; i++) {
        uint64_t length = random_below(&lengths, 1000);
        for (; !push(length, length, i); threads.sleeps++)
            sem_wait(&threads.producer); /* a lost wake-up hangs here, and the test times out */
        sem_post(&threads.consumer);
    }
    return argument;
}

TEST(two_threads_lose_no_record_and_no_wake_up)
{
    struct random lengths;
    pthread_t thread;
    random_seed(&lengths, 1);
    start(4096);
    producer.warm_bytes = 512;
    threads.rounds = unit_rounds(200000);
    sem_init(&threads.producer, 0, 0);
    sem_init(&threads.consumer, 0, 0);
    ck_assert_int_eq(pthread_create(&thread, NULL, produce, NULL), 0);
    for (uint32_t i = 0; i < threads.rounds; i++) {
        while (is_empty()) sem_wait(&threads.consumer);
        if (pop(random_below(&lengths, 1000), i)) sem_post(&threads.producer);
    }
    pthread_join(thread, NULL);
    ck_assert_uint_gt(threads.sleeps, 0);
    sem_destroy(&threads.producer);
    sem_destroy(&threads.consumer);
}
