/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_calls.c - the table of a service, and its calls in a runner. The machine is tests/support/service_machine.c. */
#include <stdlib.h>

#include "lockstep/wire.h"
#include "statemachine/runner/queries/step.h"
#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

#define COUNTER "/test.v1.Counter/"

static struct runner_rig rig;
static struct runner_answer answer;

static void begin(void)
{
    rig_open(&rig);
    rig.machine = lockstep_machine;
    rig_start(&rig);
    rig.channel.board->answer_from = 1;
}

static void finish(void)
{
    rig_close(&rig);
}

TEST_FIXTURE(begin, finish);

/* Commit a call with the number 1 in the request. */
static void commit_call(const char *path)
{
    uint8_t payload[128];
    memcpy(payload, path, strlen(path) + 1);
    rig.kind = COMMAND_CALL;
    entry_begin(&rig);
    entry_add_bytes(&rig, payload, (uint32_t)(lockstep_wire_put_uint(payload + strlen(path) + 1, 2, 1) - payload));
    entry_end(&rig, ENTRY_COMMANDS);
    rig_commit(&rig);
}

static void ask_step(const char *path, const char *text, uint64_t number, uint64_t origin)
{
    uint8_t request[64],
        *end = lockstep_wire_put_uint(lockstep_wire_put_bytes(request, 1, text, strlen(text)), 2, number);
    struct buffer query;
    buffer_open(&query, 1024);
    ck_assert(buffer_append(&query, &(struct query_record){.kind = COMMAND_CALL}, sizeof(struct query_record)));
    ck_assert(step_write(&(struct step){.path = lockstep_text(path),
                                        .request = {request, (size_t)(end - request)},
                                        .has_request = true,
                                        .origin = origin},
                         &query));
    ck_assert(mailbox_put(&rig.channel.queries, RECORD_QUERY, buffer_bytes(&query), buffer_count(&query)));
    buffer_close(&query);
}

static void next_answer(void)
{
    (void)mailbox_release(&rig.channel.answers);
    rig_run(&rig);
    ck_assert(rig_answer(&rig, &answer));
}

static struct step_chunk next_chunk(void)
{
    struct step_chunk chunk;
    next_answer();
    ck_assert(step_chunk_read(answer.reply.body, answer.reply.body_bytes, &chunk));
    return chunk;
}

TEST(wrong_table_is_refused_with_the_name_of_its_method)
{
    static const struct {
        const char *path, *http_paths, *why;
        enum lockstep_method_kind kind;
    } rows[] = {
        {COUNTER "Put", NULL, "Put is not in the descriptors", LOCKSTEP_METHOD_QUERY},
        {"/test/v1.Counter.Get", NULL, "Get is not in the descriptors", LOCKSTEP_METHOD_QUERY},
        {NULL, NULL, "must begin with /", LOCKSTEP_METHOD_QUERY},
        {COUNTER "Add", NULL, "Add is in the table twice", LOCKSTEP_METHOD_QUERY},
        {COUNTER "Get", "/get /v2/add", "\"/v2/add\" of its method " COUNTER "Get is in the table twice",
         LOCKSTEP_METHOD_QUERY},
        {COUNTER "Get", "/metrics", "belongs to lockstep", LOCKSTEP_METHOD_QUERY},
        {"/lockstep.v1.Lockstep/Locate", NULL, "belongs to lockstep", LOCKSTEP_METHOD_QUERY},
        {COUNTER "Talk", NULL, "must be unary", LOCKSTEP_METHOD_NODE_QUERY},
        {COUNTER "Get", NULL, "no valid kind", 0},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        struct lockstep_service service = *lockstep_machine.service;
        const struct lockstep_method methods[] = {service.methods[0],
                                                  {rows[i].path, rows[i].kind, NULL, rows[i].http_paths}};
        struct service_table *table;
        char why[256];
        service.methods = methods;
        service.method_count = 2;
        ck_assert_int_eq(service_table_make(&service, &table, why, sizeof why), LOCKSTEP_EINVAL);
        ck_assert_msg(strstr(why, rows[i].why) != NULL, "%s", why);
    }
}

TEST(advice_is_found_by_a_prefix_and_a_table_without_that_member_is_refused)
{
    struct lockstep_unserved unserved[LOCKSTEP_UNSERVED_MAX + 2] = {{"/a/ /b", "first"}, {"/a", "second"}};
    struct lockstep_service service = *lockstep_machine.service;
    struct service_table *table;
    char why[256];
    service.unserved = unserved;
    ck_assert_int_eq(service_table_make(&service, &table, why, sizeof why), 0);
    ck_assert_str_eq(service_table_find_advice(table, lockstep_text("/bc")), "first");
    ck_assert_str_eq(service_table_find_advice(table, lockstep_text("/a")), "second");
    ck_assert_ptr_null(service_table_find_advice(table, lockstep_text("/")));
    free(table);
    for (size_t i = 0; i <= LOCKSTEP_UNSERVED_MAX; i++) unserved[i].prefixes = "/a";
    ck_assert_int_eq(service_table_make(&service, &table, why, sizeof why), LOCKSTEP_EINVAL);
    service.size = offsetof(struct lockstep_service, unserved);
    ck_assert_int_eq(service_table_make(&service, &table, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why, "build it again"));
}

TEST(a_path_of_an_http_rule_has_the_verb_of_that_rule)
{
    const struct service_method method = {.http_rule = lockstep_text("\x2a\x05/v1/a\x3a\x01*")};
    ck_assert_int_eq((int)service_rule_verb(&method, lockstep_text("/v1/a")), VERB_DELETE);
    ck_assert_int_eq((int)service_rule_verb(&method, lockstep_text("/v1/b")), VERB_ANY);
}

TEST(only_a_command_of_the_applying_version_is_applied)
{
    static const char *const paths[] = {COUNTER "Unserved", COUNTER "Get", "/add", "", COUNTER "Add"};
    for (size_t i = 0; i < 5; i++) {
        commit_call(paths[i]);
        rig_run(&rig);
        ck_assert(rig_answer(&rig, &answer));
        ck_assert_int_eq(answer.reply.code, i < 4 ? LOCKSTEP_GRPC_UNIMPLEMENTED : 0);
        if (i < 4) ck_assert_uint_eq(answer.reply.body_bytes, 0); /* U12: a sentence would enter the reply hash */
    }
    ck_assert_mem_eq(answer.reply.body, "\x10\x01", 2);
    ck_assert_uint_eq(rig_status(&rig).repeated, 0);
}

static void expect_counts(unsigned number, enum profile_kind kind, const char *path, const uint64_t *calls)
{
    const struct profile_row *row = &rig.channel.profile->rows[PROFILE_FIXED_ROWS + number];
    ck_assert_uint_eq(row->key.kind, kind);
    ck_assert_str_eq(row->key.name, path);
    for (unsigned i = 0; i < PROFILE_OUTCOMES; i++) ck_assert_uint_eq(row->calls[i], calls[i]);
}

TEST(methods_are_counted_by_path_and_a_client_cannot_invent_one)
{
    static const char *const paths[] = {COUNTER "Add", COUNTER "Invented", COUNTER "Add"};
    for (size_t i = 0; i < sizeof paths / sizeof *paths; i++) {
        commit_call(paths[i]);
        next_answer();
    }

    /* A rejection with the status INTERNAL is still no fault. */
    static const char *const texts[] = {"", "refuse", "error", "twice"};
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
        ask_step(COUNTER "Get", texts[i], LOCKSTEP_GRPC_INTERNAL, 0);
        next_answer();
    }
    ask_step(COUNTER "Invented", "", 0, 0);
    next_answer();

    expect_counts(0, PROFILE_COMMAND, COUNTER "Add", (uint64_t[]){2, 0, 0});
    expect_counts(1, PROFILE_QUERY, COUNTER "Get", (uint64_t[]){1, 1, 2});
    ck_assert_uint_eq(rig.channel.profile->count, PROFILE_FIXED_ROWS + 2);
}

TEST(cursor_of_another_cluster_id_is_refused) /* H14 */
{
    commit_call(COUNTER "Add");
    rig_run(&rig);
    ck_assert(rig_answer(&rig, &answer));
    ask_step(COUNTER "Follow", "", 1, 0);
    const struct step_chunk first = next_chunk();
    ck_assert(first.next == STEP_NEXT_AFTER_EVENT && first.position == 1);
    ck_assert(first.text.count == 1 && prefix_filter_passes(first.filter, lockstep_text("total"))); /* wakes it */
    ck_assert(!prefix_filter_passes(first.filter, lockstep_text("tip")));
    ask_step(COUNTER "Follow", "", 1, first.origin);
    ck_assert_int_eq(next_chunk().status, 0);
    entry_configuration(&rig, 77);
    rig_commit(&rig);
    ask_step(COUNTER "Follow", "", 1, first.origin);
    ck_assert_int_eq(next_chunk().status, LOCKSTEP_GRPC_UNAVAILABLE);
}

TEST(commands_run_between_the_chunks_of_a_response) /* H15 */
{
    ask_step(COUNTER "Get", "large", STEP_CHUNK_BYTES_MAX, 0);
    ask_step(COUNTER "Get", "", 0, 0);
    ck_assert(runner_work(rig.runner));
    commit_call(COUNTER "Add");
    ck_assert_uint_eq(next_chunk().responses.count, STEP_CHUNK_BYTES_MAX);
    ck_assert(answer.reply.is_partial);
    ck_assert(rig_answer(&rig, &answer) && answer.position == 1);
    ck_assert_uint_eq(next_chunk().offset, STEP_CHUNK_BYTES_MAX);
    ck_assert(!answer.reply.is_partial && answer.reply.index == 0);
    ck_assert_mem_eq(next_chunk().responses.at, "\0\0\0\0\2\x10\x01", 7);
}

TEST(other_steps_overtake_a_large_step_unless_they_are_large_too)
{
    ask_step(COUNTER "Follow", "huge", 0, 0);
    ask_step(COUNTER "Get", "large", STEP_LARGE_BYTES, 0);
    ask_step(COUNTER "Get", "large", STEP_CHUNK_BYTES_MAX, 0);
    struct step_chunk chunk = next_chunk();
    ck_assert(answer.is_deferred && answer.reply.is_partial);
    do chunk = next_chunk();
    while (answer.is_deferred && answer.reply.is_partial);
    ck_assert(!answer.is_deferred && chunk.next == STEP_NEXT_POSTPONED && chunk.total_bytes == 0);
    unsigned large_chunks = 0;
    for (chunk = next_chunk(); answer.is_deferred || answer.reply.is_partial; chunk = next_chunk())
        large_chunks += answer.is_deferred;
    ck_assert_uint_le(large_chunks, 3);
    ck_assert_uint_eq(chunk.offset, STEP_CHUNK_BYTES_MAX);

    commit_call(COUNTER "Add");
    for (large_chunks = 0; next_answer(), answer.position == 0;) large_chunks++;
    ck_assert_uint_le(large_chunks, 3);
    do chunk = next_chunk();
    while (answer.reply.is_partial);
    ck_assert(answer.is_deferred && answer.reply.index == 0 && chunk.next == STEP_NEXT_AFTER_EVENT);
    ck_assert(chunk.text.count == 1 && *(const char *)chunk.text.at == 't');
}

TEST(commands_run_between_slow_queries)
{
    finish();
    rig_open(&rig);
    rig.machine = lockstep_machine;
    rig.look_ns = 1000000000;
    rig_start(&rig);
    rig.channel.board->answer_from = 1;
    ask_step(COUNTER "Get", "", 0, 0);
    ask_step(COUNTER "Get", "", 0, 0);
    ck_assert(runner_work(rig.runner));
    commit_call(COUNTER "Add");
    (void)next_chunk();
    ck_assert(rig_answer(&rig, &answer) && answer.position == 1);
}
