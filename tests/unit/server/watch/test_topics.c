/* SPDX-License-Identifier: Apache-2.0 */
/* test_topics.c - topics, with their index and the log of names. The history is as small as it can be. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "server/watch/prefix_tree.h"
#include "server/watch/topics.h"
#include "tests/support/unit.h"

enum { CAPACITY = 64 << 10, NAME_BYTES = 24, MANY = 2000 };

#define MINUTE_NS UINT64_C(60000000000)

struct reader {
    struct subscriber subscriber; /* must be first */
    char prefix[NAME_BYTES];
    unsigned events, visits;
    int error;
    struct event_place expected; /* no event before this place is missing */
};

static struct topics *topics;
static struct reader readers[MANY];
static struct event_place next; /* of the next event */
static int64_t spent_bytes;
static size_t matched_bytes;
static void (*check_item)(struct reader *reader, const struct history_item *item);

static void topics_test_begin(void)
{
    topics = topics_open(CAPACITY, NULL);
    ck_assert(topics_expect_subscribers(topics));
    memset(readers, 0, sizeof readers);
    next = (struct event_place){1, 0};
    spent_bytes = 0;
    check_item = NULL;
}

static void topics_test_end(void)
{
    topics_close(topics);
}

TEST_FIXTURE(topics_test_begin, topics_test_end);

static void emit_event(const char *name, size_t content_bytes)
{
    static uint8_t bytes[2 << 20];
    const struct event_record head = {next.position, next.number++, (uint32_t)strlen(name)};
    memcpy(bytes, &head, sizeof head);
    memcpy(bytes + sizeof head, name, head.name_bytes);
    uint32_t count = (uint32_t)(sizeof head + head.name_bytes + content_bytes);
    if (!topics_add(topics, &(struct mailbox_record){RECORD_EVENT, count, bytes}, &matched_bytes)) ck_abort();
}

static void emit_command(void)
{
    const struct command_record record = {.head.position = next.position};
    if (!topics_add(topics, &(struct mailbox_record){RECORD_COMMAND, sizeof record, (const uint8_t *)&record},
                    &matched_bytes))
        ck_abort();
    next = (struct event_place){next.position + 1, 0};
}

/* A command for each of these other entities. 1,000 overwrite the history; 10,000 overwrite the names too. */
static void emit_others(unsigned count)
{
    char name[NAME_BYTES];
    for (unsigned i = 0; i < count; i++) {
        snprintf(name, sizeof name, "order/7%u", i);
        emit_event(name, 50);
        emit_command();
    }
}

static struct reader *reader_begin(unsigned index, const char *prefix, bool exact, struct event_place place)
{
    struct reader *reader = &readers[index];
    *reader = (struct reader){.subscriber.cursor = {.exact = exact,
                                                    .prefix = {(const uint8_t *)reader->prefix, strlen(prefix)},
                                                    .position = place.position,
                                                    .number = place.number},
                              .expected = place};
    snprintf(reader->prefix, sizeof reader->prefix, "%s", prefix);
    ck_assert(topics_subscribe(topics, &reader->subscriber));
    return reader;
}

/* One loop iteration of a server. */
static void readers_step(log_position last, int64_t budget_bytes)
{
    int64_t budget = budget_bytes;
    topics_work(topics, last, &budget);
    spent_bytes += budget_bytes - budget;
    struct subscriber *ready;
    for (unsigned visits = 0; visits < MANY && (ready = topics_take_ready(topics)) != NULL; visits++) {
        struct reader *reader = (struct reader *)(void *)ready;
        struct history_item item;
        budget = budget_bytes;
        for (reader->visits++; (reader->error = topics_next(topics, ready, last, &budget, &item)) == 1;) {
            reader->events++;
            if (item.record.head.position > last) ck_abort_msg("an event of an unfinished command");
            if (check_item != NULL) check_item(reader, &item);
        }
        spent_bytes += budget_bytes - budget;
        if (reader->error == 0) topics_wait(topics, ready, last);
    }
}

static void readers_settle(void)
{
    do {
        readers_step(next.position - 1, 512);
    } while (topics_are_busy(topics));
}

#define expect_events(reader, count)                                                                                   \
    ck_assert_int_eq((reader)->error != 0 ? (reader)->error : (int)(reader)->events, count)

TEST(only_the_subscribers_of_an_event_are_woken)
{
    struct reader *exact = reader_begin(0, "order/7", true, next), *prefix = reader_begin(1, "order/79", false, next);
    readers_settle();
    emit_others(100);
    readers_settle();
    ck_assert_uint_eq(exact->visits, 1);
    expect_events(prefix, 11);
}

TEST(event_survives_a_command_that_overwrites_the_history)
{
    struct reader *reader = reader_begin(0, "order/7", true, next), *quiet = reader_begin(1, "cart/", false, next);
    readers_settle();
    emit_event("order/7", 10);
    for (unsigned i = 0; i < 20000; i++) emit_event("order/70", 50);
    readers_settle();
    expect_events(reader, 0); /* W2 */
    emit_command();
    topics_wake(topics, &quiet->subscriber);
    readers_settle();
    expect_events(reader, 1);
    expect_events(quiet, 0);
    ck_assert_uint_eq(quiet->subscriber.cursor.position, 2);
}

TEST_LOOP(topic_forgets_what_a_starting_machine_writes_anew, 0, 2)
{
    struct reader *reader = reader_begin(0, "order/7", true, next);
    readers_settle();
    emit_others(1);
    emit_event("order/7", 10);
    next = (struct event_place){_i == 0 ? 2 : 4, 0}; /* the command is skipped; or a snapshot leaves a gap */
    topics_rewind(topics, next.position);
    emit_command();
    readers_settle();
    expect_events(reader, _i == 0 ? 0 : LOCKSTEP_EGONE);
}

TEST_LOOP(topic_waits_a_minute_for_its_subscriber_to_come_back, 0, 2)
{
    const struct event_place bookmark = next;
    topics_unsubscribe(topics, &reader_begin(0, "order/7", true, bookmark)->subscriber);
    emit_event("order/7", 10);
    emit_others(10000);
    for (int minute = 1; minute <= 1 + _i; minute++) topics_expire(topics, (uint64_t)minute * MINUTE_NS);
    struct reader *reader = reader_begin(0, "order/7", true, bookmark);
    readers_settle();
    expect_events(reader, _i == 0 ? 1 : LOCKSTEP_EGONE);
}

TEST(unused_topics_are_limited_and_push_out_no_used_topic)
{
    const struct event_place bookmark = next;
    struct reader *used = reader_begin(0, "cart/", false, bookmark);
    char name[NAME_BYTES];
    for (unsigned i = 0; i <= TOPICS_UNUSED_MAX; i++) {
        snprintf(name, sizeof name, "%u", i);
        topics_unsubscribe(topics, &reader_begin(1, name, true, bookmark)->subscriber);
    }
    emit_others(10000);
    struct reader *oldest = reader_begin(1, "0", true, bookmark), *second = reader_begin(2, "1", true, bookmark);
    readers_settle();
    expect_events(used, 0);
    expect_events(oldest, LOCKSTEP_EGONE);
    expect_events(second, 0);
}

TEST(largest_topics_lose_their_events_first)
{
    enum { LARGE = 2 * TOPICS_BYTES_MAX / TOPIC_BYTES_MAX };
    char name[NAME_BYTES];
    struct reader *small = reader_begin(LARGE, "small", true, next);
    emit_event("small", 1000);
    emit_command();
    for (unsigned i = 0; i < LARGE; i++) {
        snprintf(name, sizeof name, "large/%u", i);
        reader_begin(i, name, true, next);
        for (unsigned k = 0; k < 3; k++) emit_event(name, 1 << 20);
        emit_command();
    }
    readers_settle();
    expect_events(small, 1);
    unsigned kept = 0;
    for (unsigned i = 0; i < LARGE; i++) kept += readers[i].events;
    ck_assert_uint_le(kept, TOPICS_BYTES_MAX >> 20);
}

TEST(old_bookmarks_share_a_search_in_the_names)
{
    char name[NAME_BYTES];
    emit_event("cart/0", 10);
    emit_event("cart/1", 10);
    emit_others(1000);
    emit_event("cart/2", 10);
    emit_others(10);
    ck_assert_uint_gt(history_oldest(topics_history(topics), false), 1);
    for (unsigned i = 0; i < MANY; i++) {
        snprintf(name, sizeof name, "cart/%u", i);
        reader_begin(i, name, true, (struct event_place){1, 1});
    }
    readers_settle();
    for (unsigned i = 0; i < MANY; i++) expect_events(&readers[i], i == 1 ? LOCKSTEP_EGONE : i == 2);
    ck_assert_int_lt(spent_bytes, 2 * CAPACITY);
}

TEST(later_bookmarks_do_not_slow_a_search_down)
{
    emit_others(200);
    const struct event_place later = next;
    emit_others(1000);
    reader_begin(0, "cart/", false, (struct event_place){1, 0});
    for (unsigned i = 1; i < MANY; i++) reader_begin(i, "order/", false, later);
    readers_settle();
    for (unsigned i = 0; i < MANY; i++) expect_events(&readers[i], i == 0 ? 0 : LOCKSTEP_EGONE);
    ck_assert_int_lt(spent_bytes, 2 * CAPACITY);
}

TEST(each_matching_topic_counts_as_work)
{
    reader_begin(0, "a", false, next);
    reader_begin(1, "ab", false, next);
    matched_bytes = 0;
    emit_event("ax", 0);
    size_t one_bytes = matched_bytes;
    emit_event("ab", 0);
    ck_assert(one_bytes > 0 && matched_bytes == 3 * one_bytes);
}

/* --- random histories. The names of a command's events follow from its position. --- */

static uint32_t model_event_count(log_position position)
{
    return position % 997 == 0 ? 1500 : (uint32_t)(position % 3);
}

static const char *model_name(struct event_place place)
{
    static char name[NAME_BYTES];
    snprintf(name, sizeof name, "%o", (unsigned)((place.position * 7919 + place.number * 31) % 4001));
    return name;
}

/* The reader claims to have everything before this place. */
static void model_pass(struct reader *reader, struct event_place place)
{
    for (struct event_place *at = &reader->expected; event_place_is_before(*at, place);) {
        if (at->number >= model_event_count(at->position)) {
            *at = (struct event_place){at->position + 1, 0};
            continue;
        }
        size_t compared = strlen(reader->prefix) + reader->subscriber.cursor.exact;
        if (strncmp(model_name(*at), reader->prefix, compared) == 0) ck_abort_msg("a gap");
        at->number++;
    }
}

static void model_check_item(struct reader *reader, const struct history_item *item)
{
    const struct event_place place = {item->record.head.position, item->record.head.number};
    const char *name = model_name(place);
    if (event_place_is_before(place, reader->expected)) ck_abort_msg("a duplicate");
    if (item->name.count != strlen(name) || memcmp(item->name.bytes, name, strlen(name)) != 0 ||
        strncmp(name, reader->prefix, strlen(reader->prefix) + reader->subscriber.cursor.exact) != 0)
        ck_abort_msg("a wrong event");
    model_pass(reader, place);
    reader->expected.number++;
}

static void model_restart_reader(struct random *random, unsigned index)
{
    struct reader *reader = &readers[index];
    char prefix[NAME_BYTES];
    if (reader->subscriber.topic != NULL) {
        model_pass(reader, (struct event_place){reader->subscriber.cursor.position, reader->subscriber.cursor.number});
        topics_unsubscribe(topics, &reader->subscriber);
    }
    snprintf(prefix, 1 + random_below(random, 6), "%s", model_name((struct event_place){random_below(random, 99), 0}));
    log_position back = random_below(random, next.position < 3000 ? next.position : 3000);
    reader_begin(index, prefix, random_chance(random, 1, 2), (struct event_place){next.position - back, 0});
}

TEST(subscriber_gets_each_event_once_or_is_told_of_the_gap) /* W1 */
{
    enum { READERS = 12 };
    struct random random;
    random_seed(&random, unit_seed(1));
    check_item = model_check_item;
    for (unsigned i = 0; i < READERS; i++) model_restart_reader(&random, i);
    for (uint64_t round = unit_rounds(3000); round > 0; round--) {
        for (uint64_t count = random_below(&random, 30); count > 0; count--) {
            while (next.number < model_event_count(next.position)) emit_event(model_name(next), 20);
            emit_command();
        }
        if (random_chance(&random, 1, 50) && next.position > 600) {
            next.position = next.position + 30 - random_below(&random, 600);
            topics_rewind(topics, next.position);
        }
        topics_expire(topics, (unit_rounds(3000) - round) * (MINUTE_NS / 100));
        if (random_chance(&random, 1, 3)) model_restart_reader(&random, (unsigned)random_below(&random, READERS));
        log_position unshown = random_below(&random, next.position < 5 ? next.position : 5);
        readers_step(next.position - 1 - unshown, 1 + (int64_t)random_below(&random, 8000));
        if (!random_chance(&random, 1, 20)) continue;
        readers_settle(); /* no subscriber sleeps through an event */
        for (unsigned i = 0; i < READERS; i++)
            if (readers[i].error == 0 && readers[i].subscriber.cursor.position < next.position &&
                !topics_may_have_lost(topics, &readers[i].subscriber)) {
                struct reader copy = readers[i];
                model_pass(&copy, next);
            }
    }
}

TEST(index_finds_exactly_the_keys_with_which_a_text_begins)
{
    enum { KEYS = 341 }; /* all texts of up to four of these letters, the shortest first */
    static const uint8_t letters[] = {0x00, 0x01, 0x10, 0xff};
    static uint8_t bytes[KEYS][4];
    struct lockstep_payload keys[KEYS] = {{bytes[0], 0}};
    bool is_in[KEYS] = {false};
    for (unsigned i = 1; i < KEYS; i++) {
        memcpy(bytes[i], bytes[(i - 1) / 4], 4);
        keys[i] = (struct lockstep_payload){bytes[i], keys[(i - 1) / 4].count + 1};
        bytes[i][keys[i].count - 1] = letters[(i - 1) % 4];
    }
    struct prefix_node *tree = NULL;
    struct random random;
    random_seed(&random, unit_seed(1));
    for (uint64_t round = unit_rounds(20000); round > 0; round--) {
        uint64_t k = random_below(&random, KEYS), t = random_below(&random, KEYS);
        if (is_in[k]) prefix_tree_remove(&tree, keys[k]);
        is_in[k] = random_chance(&random, 1, 2 + round / 500 % 40) && prefix_tree_insert(&tree, keys[k], &keys[k]);
        if (prefix_tree_find(tree, keys[t]) != (is_in[t] ? &keys[t] : NULL)) ck_abort_msg("a wrong value");
        struct prefix_search search = {tree, 0};
        for (unsigned i = 0; i <= t; i++)
            if (is_in[i] && memcmp(bytes[i], bytes[t], keys[i].count) == 0 &&
                prefix_tree_next(&search, keys[t]) != &keys[i])
                ck_abort_msg("a key is missing");
        if (prefix_tree_next(&search, keys[t]) != NULL) ck_abort_msg("a key is no prefix");
    }
    for (unsigned i = 0; i < KEYS; i++)
        if (is_in[i]) prefix_tree_remove(&tree, keys[i]);
    ck_assert_ptr_null(tree);
}

/* A ring that holds only entry 7, with the command "put" at position 1. */
static const uint8_t *ring_entry(const void *context, raft_index index, int64_t *budget)
{
    (void)budget;
    static uint8_t entry[ENTRY_HEADER_BYTES + COMMAND_HEADER_BYTES + 8];
    const struct command_header command = {.bytes = 3, .client_bytes = 4, .seq = 9};
    (void)context;
    command_write(entry + ENTRY_HEADER_BYTES, &command, "put", "ann");
    entry_seal(entry, &(struct entry_header){.bytes = sizeof entry, .count = 1, .index = 7, .first_position = 1});
    return index == 7 ? entry : NULL;
}

static log_position ring_first_position(const void *context)
{
    (void)context;
    return 1;
}

TEST_LOOP(outcome_is_completed_from_the_ring_or_is_a_gap, 0, 4) /* W1, X1 */
{
    static const struct outcome_record outcomes[] = {
        {{.position = 1}, 7, ENTRY_HEADER_BYTES, 4},
        {{.position = 1}, 6, ENTRY_HEADER_BYTES, 4}, /* the entry has left the ring */
        {{.position = 1}, 7, UINT32_MAX, 4},
        {{.position = 1}, 7, 0, 4}, /* the bytes there give a length beyond the entry */
    };
    struct subscriber subscriber = {.cursor = {.commands = true, .prefix = {(const uint8_t *)"p", 1}, .position = 1}};
    struct history_item item;
    topics_close(topics);
    topics = topics_open(CAPACITY, &(struct history_log){ring_entry, ring_first_position, NULL});
    ck_assert(topics_subscribe(topics, &subscriber));
    const struct mailbox_record record = {RECORD_OUTCOME, sizeof *outcomes, (const uint8_t *)&outcomes[_i]};
    ck_assert(topics_add(topics, &record, &matched_bytes));
    ck_assert_int_eq(topics_next(topics, &subscriber, 1, &(int64_t){1024}, &item), _i == 0 ? 1 : LOCKSTEP_EGONE);
    if (_i != 0) return;
    ck_assert(item.record.index == 7 && item.record.seq == 9 && item.record.code == 4 && item.content.count == 0);
    ck_assert(item.name.count == 3 && item.client.count == 3 && memcmp(item.client.bytes, "ann", 3) == 0);
}
