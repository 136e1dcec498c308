/* SPDX-License-Identifier: Apache-2.0 */
/* test_requests.c - the notation, and the requests and fields that a transcript cannot show. */
#include <stdlib.h>

#include "lockstep/errors.h"
#include "statemachine/host_map.h"
#include "statemachine/records/json.h"
#include "tests/support/unit.h"
#include "extensions/entities/tests/unit/runtime/zoo.h"

static struct lockstep_machine table;
static struct direct machine;
static struct buffer bytes;
static char why[WHY_BYTES];

static void requests_begin(void)
{
    table = entities_machine(&zoo_versions[0]);
    direct_open(&machine, &table);
    buffer_open(&bytes, 1 << 16);
}

static void requests_end(void)
{
    buffer_close(&bytes);
    direct_close(&machine);
}

TEST_FIXTURE(requests_begin, requests_end);

static const struct {
    enum notation_use use;
    const char *line;
    enum pb_kind kind;
    const char *expected; /* the request; or a part of the reason */
} lines[] = {
    {NOTATION_COMMAND, " a/x%20y  put {\"n\": 1}", KIND_ASK, "\n\5a/x y\22\3put\32\10{\"n\": 1}"},
    {NOTATION_OPERATORS_COMMAND, "a/1 .end", KIND_ASK_AS_OPERATOR, "\n\3a/1\22\4.end"},
    {NOTATION_QUERY, "a/1 get", KIND_READ, "\n\3a/1\22\3get"},
    {NOTATION_QUERY, "a/1", KIND_SHOW, "\n\3a/1"},
    {NOTATION_QUERY, ".reply a/1 7", KIND_AWAIT_REPLY, "\n\3a/1\20\7"},
    {NOTATION_QUERY, ".list a/x/y {\"equal\":\"\",\"reverse\":true}", KIND_LIST, "\n\1a\22\3x/y\62\0\110\1"},
    {NOTATION_COMMAND, ".take q {\"count\":\"2\",\"lease_ms\":null}", KIND_TAKE, "\n\1q\20\2"},
    {NOTATION_COMMAND, ".done 1-2-3", KIND_FINISH, "\22\0051-2-3"},
    {NOTATION_COMMAND, ".done q/1-2-3 m {}", KIND_FINISH, "\n\1q\22\0051-2-3\32\1m\42\2{}"},
    {NOTATION_COMMAND, ".done 1-2-3 {\"dead_letter\":\"x\"}", KIND_FINISH, "\22\0051-2-3\52\1x"},
    {NOTATION_COMMAND, ".retry q", KIND_RETRY, "\n\1q"},
    {NOTATION_COMMAND, ".usage", KIND_PLAIN, "there is no `.usage` here"},
    {NOTATION_QUERY, ".take q", KIND_PLAIN, "there is no `.take` here"},
    {NOTATION_QUERY, "a/50%", KIND_PLAIN, "two hex digits"},
    {NOTATION_COMMAND, ".take q {\"queue\":\"r\"}", KIND_PLAIN, "`queue` is given twice"},
    {NOTATION_COMMAND, ".take q {\"colour\":1}", KIND_PLAIN, "there are count, lease_ms"},
    {NOTATION_COMMAND, ".take q {\"count\":4294967296}", KIND_PLAIN, "below 2^32"},
    {NOTATION_COMMAND, ".limits {\"quota\":18446744073709551616}", KIND_PLAIN, "a whole number"},
    {NOTATION_COMMAND, ".limits {\"quota\":-5}", KIND_PLAIN, "a whole number"},
    {NOTATION_COMMAND, ".limits {\"quota\":5} x", KIND_PLAIN, "as a JSON object"},
    {NOTATION_COMMAND, ".limits {\"quota\":5", KIND_PLAIN, "as a JSON object"},
    {NOTATION_QUERY, ".list a {\"reverse\":2}", KIND_PLAIN, "true or false"},
};

TEST_LOOP(a_line_gives_its_request_or_a_reason, 0, sizeof lines / sizeof *lines)
{
    const char *expected = lines[_i].expected;
    ck_assert_int_eq(notation_read(slice_of(lines[_i].line), lines[_i].use, &bytes, why), lines[_i].kind);
    if (lines[_i].kind == KIND_PLAIN) {
        ck_assert_msg(strstr(why, expected) != NULL, "%s", why);
    } else {
        const size_t count =
            strlen(expected) + (lines[_i].kind == KIND_LIST ? 3 : 0); /* the empty `equal` has a zero byte */
        ck_assert(slice_equals(slice_of_buffer(&bytes), (struct slice){expected, count}));
    }
}

TEST(a_reply_that_cannot_be_read_is_not_printed)
{
    notation_write_reply(&bytes, KIND_TAKE, 0, slice_of("\n\5\n\3a"));
    notation_write_event(&bytes, slice_of("a/1"), slice_of("\22\5on"));
    ck_assert(slice_is(slice_of_buffer(&bytes), "(no valid TakeResponse)"));
}

TEST(plain_bytes_unknown_methods_and_wrong_messages_change_nothing)
{
    const uint64_t before = direct_hash(&machine).low;
    direct_apply(&machine, "cat/1 act", 9);
    ck_assert_int_eq(machine.code, LOCKSTEP_NO_METHOD);
    direct_query(&machine, ".usage", 6);
    ck_assert_int_eq(machine.code, LOCKSTEP_NO_METHOD);
    ck_assert_int_eq(direct_request(&machine, (enum pb_kind)255, slice_of("")), LOCKSTEP_NO_METHOD);
    ck_assert_int_eq(direct_request(&machine, KIND_LIST_KEYS, slice_of("")), LOCKSTEP_NO_METHOD);
    ck_assert_int_eq(direct_request(&machine, KIND_ASK, slice_of("\n\5cat/1\22\3act\n\5dog/1")), LOCKSTEP_MALFORMED);
    ck_assert_int_eq(direct_request(&machine, KIND_ASK, slice_of("\n\5cat/1\22\3act\32")), LOCKSTEP_MALFORMED);

    static const char command[] = "\n\5cat/1\22\3act"; /* sent as a query */
    machine.answered = 0;
    machine.replies.client = "";
    ck_assert_int_eq(
        entities_runtime.answer(machine.machine, KIND_ASK, (const uint8_t *)command, strlen(command), &machine.replies),
        0);
    ck_assert_int_eq(machine.code, LOCKSTEP_NO_METHOD);
    ck_assert_uint_eq(direct_hash(&machine).low, before);
}

TEST(show_tells_the_position_of_the_state)
{
    struct pb_show_response response;
    for (int i = 0; i < 3; i++) ck_assert_int_eq(direct_say(&machine, "cat/1 act"), 0);
    ck_assert_int_eq(direct_method(&machine, KIND_SHOW, &(struct pb_show_request){.address = slice_of("cat/1")}), 0);
    ck_assert(pb_read(direct_reply(&machine), &response) && slice_is(response.entity.phase, "awake"));
    ck_assert_uint_eq(response.position, 3);
}

TEST(a_request_with_its_fields_in_another_order_is_a_repetition) /* Y34 */
{
    machine.key = 1;
    ck_assert_int_eq(direct_request(&machine, KIND_ASK, slice_of("\n\5cat/1\22\4feed\32\7{\"n\":1}")), 0);
    ck_assert_int_eq(direct_request(&machine, KIND_ASK, slice_of("\32\7{\"n\":1}\22\4feed\40\11\n\5cat/1")), 0);
    ck_assert_uint_eq(machine.position, 1);
    ck_assert_int_eq(direct_request(&machine, KIND_ASK, slice_of("\32\7{\"n\":2}\22\4feed\n\5cat/1")),
                     LOCKSTEP_KEY_REUSED);
}

TEST(a_worker_can_send_back_the_text_that_it_has_read)
{
    struct pb_take_response response;
    struct pb_job job;
    char answer[256];
    ck_assert_int_eq(direct_say(&machine, "nest/1 nest {\"best\":{\"grams\":1,\"name\":\"\\u0085\\u007f\"}}"), 0);
    ck_assert_int_eq(direct_say(&machine, "nest/1 act {\"as\":\"job\"}"), 0);
    ck_assert_int_eq(direct_method(&machine, KIND_TAKE, &(struct pb_take_request){.queue = slice_of("keepers")}), 0);
    ck_assert(pb_read(direct_reply(&machine), &response) && pb_next(&response.jobs, &job));
    ck_assert(slice_is(job.fields, "{\"is_warm\":false,\"grams\":1,\"spots\":[],\"name\":\"\\u0085\\u007f\"}"));

    snprintf(answer, sizeof answer, "{\"best\":%.*s,\"is_high\":true}", SLICE_WHOLE(job.fields));
    ck_assert_int_eq(direct_method(&machine, KIND_FINISH,
                                   &(struct pb_finish_request){
                                       .id = job.id, .message = slice_of("nest"), .fields = slice_of(answer)}),
                     0);
    ck_assert_uint_eq(machine.reply_bytes, 0); /* no dead letter */
    ck_assert_int_eq(direct_ask(&machine, "nest/1"), 0);
    ck_assert_ptr_nonnull(strstr((const char *)machine.reply, "\"is_high\":true"));
    ck_assert_msg(strstr((const char *)machine.reply, "\"name\":\"\\u0085\\u007f\"},\"tags\":[]") != NULL, "%s",
                  machine.reply);
}

/* --- large states --- */

static size_t prefetched_keys;

static void count_prefetched(struct lockstep_map *map, uint32_t keyspace, const struct lockstep_bytes *keys,
                             size_t count)
{
    for (size_t i = 0; i < count; i++) prefetched_keys += map->get(map, keyspace, keys[i]).at != NULL;
}

static size_t peek_at_mixed_requests(struct lockstep_batch *batch, struct lockstep_payload *ret, size_t capacity)
{
    static const char long_key[303] = "\n\254\2cat/";
    static const char *const texts[] = {"\n\5cat/1", "", "\n\177cat/1", "\10\1", "\n\3cat", "\n\4no/1", "\n\5cat/2"};
    size_t count = 0;
    (void)batch, (void)capacity;

    for (; count < sizeof texts / sizeof *texts; count++)
        ret[count] = (struct lockstep_payload){(const void *)texts[count], strlen(texts[count])};
    ret[count] = (struct lockstep_payload){(const void *)long_key, sizeof long_key};
    return count + 1;
}

static void let_cats_act(unsigned count, const char *how)
{
    for (unsigned i = 0; i < count; i++) {
        char line[64];
        snprintf(line, sizeof line, "cat/%u act {\"as\":\"%s\"}", i, how);
        (void)direct_operate(&machine, line);
    }
}

TEST(a_large_state_prefetches_the_entities_of_messages_and_of_valid_requests)
{
    let_cats_act(33000, "count");
    machine.host.map->prefetch = count_prefetched;

    ck_assert_int_eq(direct_operate(&machine, "cat/5 act {\"as\":\"herd\",\"to\":\"cat\",\"n\":40}"), 0);
    ck_assert_uint_eq(prefetched_keys, 40);

    machine.batch.peek = peek_at_mixed_requests;
    let_cats_act(1, "count");
    ck_assert_uint_eq(prefetched_keys, 42);
}

static uint64_t count_pending_at(uint64_t time_ns)
{
    enum { TICKS = 8 }; /* enough for all steps and timers */
    machine.time_ns = time_ns;
    for (unsigned i = 0; i < TICKS; i++) direct_tick(&machine, LOCKSTEP_TICK);

    ck_assert_int_eq(direct_ask(&machine, ".usage"), 0);
    return strtoull(strchr(strstr((char *)machine.reply, "pending_replies"), ':') + 1, NULL, 10);
}

TEST(a_large_rewind_spares_the_replies_that_are_deferred_meanwhile)
{
    machine.time_ns = LOCKSTEP_SECONDS(5000);
    let_cats_act(5000, "defer");

    /* The timeout is a minute. The old replies have a second left, and share their rows with the new ones. */
    ck_assert_uint_eq(count_pending_at(LOCKSTEP_SECONDS(5059)), 5000);
    machine.time_ns = LOCKSTEP_SECONDS(1000);
    let_cats_act(100, "defer");

    ck_assert_uint_eq(count_pending_at(LOCKSTEP_SECONDS(1000)), 5100);
    ck_assert_uint_eq(count_pending_at(LOCKSTEP_SECONDS(1002)), 100);
    ck_assert_uint_eq(count_pending_at(LOCKSTEP_SECONDS(1061)), 0);
}
