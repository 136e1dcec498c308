/* SPDX-License-Identifier: Apache-2.0 */
/* test_methods.c - the table of methods, and the part of the state that a request names. */
#include "base/bucket.h"
#include "proto/api/methods.h"
#include "tests/support/unit.h"

#define FOR_EACH_METHOD(kind)                                                                                          \
    for (uint32_t kind = 0; kind < 256; kind++)                                                                        \
        if (pb_method_of(kind) != NULL)

static void expect_target(struct target target, enum target_kind kind, const char *name, uint32_t bucket)
{
    ck_assert_int_eq(target.kind, kind);
    if (kind != TARGET_STATE) ck_assert_msg(slice_is(target.name, name), "%.*s", SLICE_WHOLE(target.name));
    ck_assert_uint_eq(target.bucket, bucket);
}

TEST(each_kind_from_ask_on_has_a_method_with_a_path_of_its_own)
{
    for (uint32_t kind = 0; kind < 300; kind++)
        ck_assert_int_eq(pb_method_of(kind) != NULL,
                         kind >= KIND_ASK && strcmp(pb_enum_name(&pb_kind, kind), "unknown") != 0);
    FOR_EACH_METHOD(kind) ck_assert_uint_eq(pb_method_kind(pb_method_at(slice_of(pb_method_of(kind)->path))), kind);
    ck_assert_ptr_eq(pb_method_at(slice_of("/lockstep.v1.Jobs/Take")), pb_method_of(KIND_TAKE));
    ck_assert_ptr_null(pb_method_at(slice_of("/lockstep.v1.Jobs/Tak")));
    ck_assert_ptr_null(pb_method_of(UINT32_MAX));
}

TEST(only_the_commands_of_clients_and_workers_need_no_further_permission) /* MS8 */
{
    FOR_EACH_METHOD(kind)
    {
        const struct pb_method *method = pb_method_of(kind);
        const bool is_common = kind == KIND_ASK || (kind >= KIND_TAKE && kind <= KIND_FAIL);
        const enum permission needed = is_common || kind == KIND_GET_HISTORY              ? 0
                                       : kind == KIND_GET_MARK || kind == KIND_RAISE_MARK ? PERMISSION_BACKUP
                                       : kind >= KIND_LIST_TASKS && kind <= KIND_FENCE    ? PERMISSION_SHARD
                                                                                          : PERMISSION_OPERATE;
        if (!method->is_query || kind >= KIND_GET_SECRET || kind == KIND_LIST_KEYS)
            ck_assert_msg(method->permission == needed, "%s", method->path);
        ck_assert_msg(!method->is_routed || method->permission == 0, "%s", method->path);
    }
}

TEST(a_request_names_its_target_in_its_first_fields) /* F18 */
{
    static const char *const first[] = {
        [TARGET_ADDRESS] = "address", [TARGET_TYPE] = "type", [TARGET_QUEUE] = "queue", [TARGET_JOB] = "queue"};
    FOR_EACH_METHOD(kind)
    {
        const struct pb_method *method = pb_method_of(kind);
        if (first[method->target] != NULL) ck_assert_str_eq(method->request->fields[0].name, first[method->target]);
        if (method->target == TARGET_JOB) ck_assert_str_eq(method->request->fields[1].name, "id");
    }
    const uint32_t bucket = bucket_of_key("42", 2);
    expect_target(target_of_request(KIND_ASK, slice_of("\n\10order/42")), TARGET_ADDRESS, "order", bucket);
    expect_target(target_of_request(KIND_READ, slice_of("\22\1m\n\12order/42/x")), TARGET_ADDRESS, "order", bucket);
    expect_target(target_of_request(KIND_SHOW, slice_of("\n\10a%2Fb/42")), TARGET_ADDRESS, "a%2Fb", bucket);
    expect_target(target_of_request(KIND_LIST, slice_of("\n\5order\22\00242")), TARGET_TYPE, "order", BUCKET_NONE);
    expect_target(target_of_request(KIND_TAKE, slice_of("\n\3pay")), TARGET_QUEUE, "pay", BUCKET_NONE);
    expect_target(target_of_request(KIND_FINISH, slice_of("\n\3pay\22\0101-100-53")), TARGET_JOB, "pay", 53);
    expect_target(target_of_request(KIND_RETRY, slice_of("\n\3pay")), TARGET_JOB, "pay", BUCKET_NONE);
    expect_target(target_of_request(KIND_GET_MAP, slice_of("")), TARGET_NOTHING, "", BUCKET_NONE);
}

TEST(a_request_without_one_clear_name_is_about_the_whole_state) /* F18 */
{
    expect_target(target_of_request(KIND_LIST, slice_of("")), TARGET_STATE, "", BUCKET_NONE);
    expect_target(target_of_request(KIND_FINISH, slice_of("\22\0101-100-53")), TARGET_STATE, "", 53);
    expect_target(target_of_request(KIND_ASK, slice_of("\n\3a/1\n\3b/1")), TARGET_STATE, "", BUCKET_NONE);
    expect_target(target_of_request(KIND_ASK, slice_of("\n\3a/1\22")), TARGET_STATE, "", BUCKET_NONE);
    expect_target(target_of_request(KIND_CONFIGURE, slice_of("\n\3pay")), TARGET_STATE, "", BUCKET_NONE);
    expect_target(target_of_request(KIND_PLAIN, slice_of("\n\3a/1")), TARGET_STATE, "", BUCKET_NONE);
    expect_target(target_of_request(255, slice_of("\n\3a/1")), TARGET_STATE, "", BUCKET_NONE);
}

TEST(events_are_limited_to_a_type_or_a_queue_only_by_its_whole_name) /* F18 */
{
    expect_target(target_of_events(slice_of("order/"), false), TARGET_TYPE, "order", BUCKET_NONE);
    expect_target(target_of_events(slice_of("order/42"), true), TARGET_TYPE, "order", BUCKET_NONE);
    expect_target(target_of_events(slice_of("order"), false), TARGET_STATE, "", BUCKET_NONE);
    expect_target(target_of_events(slice_of(".queue/pay"), true), TARGET_QUEUE, "pay", BUCKET_NONE);
    expect_target(target_of_events(slice_of(".queue/pay"), false), TARGET_STATE, "", BUCKET_NONE);
}

TEST(a_refusal_without_a_readable_error_keeps_its_code_and_has_a_reason)
{
    ck_assert(slice_is(pb_error_of(7, slice_of("\10\7\22\2no")).message, "no"));
    const struct pb_error error = pb_error_of(1009, slice_of("\32\2\20\5\22"));
    ck_assert(error.code == 1009 && error.message.size > 0 && error.pending.number == 0);
}
