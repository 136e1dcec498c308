/* SPDX-License-Identifier: Apache-2.0 */
/* test_history.c - the history of events. The events of a command follow from its position, so a reader can check them. */
#include <string.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "server/watch/history.h"
#include "tests/support/unit.h"

enum { CAPACITY = 256 << 10 };

static struct history *history;
static uint8_t bytes[2 * CAPACITY];

static void begin(void)
{
    history = history_open(CAPACITY, NULL);
}

static void finish(void)
{
    history_close(history);
}

TEST_FIXTURE(begin, finish);

static bool add_record(uint32_t type, struct event_record head, uint32_t count)
{
    memset(bytes, (uint8_t)(head.position + head.number), count < sizeof bytes ? count : 0);
    memcpy(bytes, &head, sizeof head);
    return history_add(history, &(struct mailbox_record){type, count, bytes});
}

static uint32_t event_count(log_position position)
{
    return position % 5003 == 0 ? 5000 : (uint32_t)(position % 4);
}

static uint32_t content_bytes(log_position position)
{
    return position % 7001 == 0 ? CAPACITY : position % 211 == 0 ? 20000 : (uint32_t)(position % 97);
}

static void add_command(log_position position)
{
    for (uint32_t number = 0; number < event_count(position); number++)
        if (!add_record(RECORD_EVENT, (struct event_record){position, number, 1},
                        (uint32_t)sizeof(struct event_record) + 1 + content_bytes(position)))
            ck_abort();
    if (!add_record(RECORD_COMMAND, (struct event_record){position, 0, 0}, sizeof(struct command_record))) ck_abort();
}

/* Read an event. It must be the first event at or after *expected. */
static int read_and_check(struct history_cursor *cursor, struct event_record *expected, int64_t *budget)
{
    struct history_item item;
    int rc = history_next(history, cursor, history_newest(history), budget, &item);
    if (rc != 1) return rc;
    while (expected->number >= event_count(expected->position))
        *expected = (struct event_record){.position = expected->position + 1};
    if (item.record.head.position != expected->position || item.record.head.number != expected->number)
        ck_abort_msg("a gap or a duplicate");
    if (item.content.count != content_bytes(expected->position) ||
        item.name.bytes[0] != (uint8_t)(expected->position + expected->number) ||
        memcmp(item.name.bytes, item.content.bytes, item.content.count) != 0)
        ck_abort_msg("an event was overwritten");
    expected->number++;
    return 1;
}

TEST(reader_gets_each_event_once_or_is_told_of_the_gap) /* W1 */
{
    struct random random;
    random_seed(&random, unit_seed(1));
    struct history_cursor cursor = {.position = 1};
    struct event_record expected = {.position = 1};
    unsigned gaps = 0, events = 0;
    for (uint64_t round = unit_rounds(20000); round > 0; round--) {
        for (uint64_t count = random_below(&random, 30); count > 0; count--) add_command(history_newest(history) + 1);
        if (random_below(&random, 10) == 0 && history_newest(history) > 50)
            history_rewind(history, history_newest(history) + 2 - random_below(&random, 50));
        if (random_below(&random, 3) == 0)
            cursor = (struct history_cursor){.position = cursor.position, .number = cursor.number};
        int64_t budget = (int64_t)random_below(&random, 8000);
        int rc;
        while ((rc = read_and_check(&cursor, &expected, &budget)) == 1) events++;
        if (rc == 0) continue;
        ck_assert_uint_lt(cursor.position, history_oldest(history, false));
        cursor = (struct history_cursor){.position = history_oldest(history, false)};
        expected = (struct event_record){.position = cursor.position};
        gaps++;
    }
    ck_assert(gaps > 0 && events > gaps);
}

TEST(history_that_grows_keeps_its_events_and_its_cursors)
{
    while (history_newest(history) < 4000) add_command(history_newest(history) + 1);
    struct history_cursor cursor = {.position = history_oldest(history, false)};
    struct event_record expected = {.position = cursor.position};
    ck_assert_int_eq(read_and_check(&cursor, &expected, &(int64_t){INT64_MAX}), 1);
    ck_assert(history_grow(history, 16 * CAPACITY));
    while (history_newest(history) < 10003) add_command(history_newest(history) + 1);
    while (read_and_check(&cursor, &expected, &(int64_t){INT64_MAX}) == 1) continue;
    ck_assert_uint_eq(expected.position, 10003);
}

TEST(nearly_the_whole_capacity_is_kept)
{
    enum { RECORD_BYTES = 32, COUNT = CAPACITY / RECORD_BYTES };
    for (log_position position = 1; position <= 3 * COUNT; position++)
        add_record(RECORD_EVENT, (struct event_record){position, 0, 1}, RECORD_BYTES - 8);
    ck_assert_uint_ge(history_newest(history) - history_oldest(history, false), COUNT - COUNT / 100);
}

TEST(malformed_record_is_refused) /* X1 */
{
    add_command(1);
    ck_assert(!add_record(RECORD_LINE, (struct event_record){2, 0, 1}, 100));
    ck_assert(!add_record(RECORD_EVENT, (struct event_record){0, 0, 1}, 100));
    ck_assert(!add_record(RECORD_EVENT, (struct event_record){3, 0, 1}, 100));
    ck_assert(!add_record(RECORD_EVENT, (struct event_record){2, 0, 85}, 100));
    ck_assert(!add_record(RECORD_COMMAND, (struct event_record){2, 0, 0}, sizeof(struct command_record) - 1));
    ck_assert(!add_record(RECORD_EVENT, (struct event_record){2, 0, 1}, EVENT_RECORD_BYTES_MAX + 1));
    ck_assert(add_record(RECORD_EVENT, (struct event_record){2, 0, 84}, 100));
}
