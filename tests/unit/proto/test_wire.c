/* SPDX-License-Identifier: Apache-2.0 */
/* test_wire.c - checks the reading and writing of protobuf's wire format and the frequent messages against protobuf-c. */
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "proto/lockstep.pb-c.h"
#include "proto/api/pb.h"
#include "proto/unpack.h"
#include "tests/support/unit.h"

static int next(const char *bytes, size_t n, struct lockstep_wire_field *ret)
{
    struct lockstep_wire wire = lockstep_wire_of((const uint8_t *)bytes, n);
    return lockstep_wire_next(&wire, ret);
}

TEST(fields_of_every_type_are_read)
{
    struct lockstep_wire_field field;
    ck_assert_int_eq(next("", 0, &field), 0);
    ck_assert_int_eq(next("\x08\x96\x01", 3, &field), 1);
    ck_assert_uint_eq(field.number, 1);
    ck_assert_uint_eq(field.value, 150);
    ck_assert_int_eq(next("\x11\1\2\3\4\5\6\7\x08", 9, &field), 1);
    ck_assert_uint_eq(field.number, 2);
    ck_assert_uint_eq(field.value, 0x0807060504030201);
    ck_assert_int_eq(next("\x1d\1\2\3\4", 5, &field), 1);
    ck_assert_uint_eq(field.value, 0x04030201);
    ck_assert_int_eq(next("\x22\3abc", 5, &field), 1);
    ck_assert_uint_eq(field.count, 3);
    ck_assert_mem_eq(field.bytes, "abc", 3);
    ck_assert_int_eq(next("\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", 11, &field), 1);
    ck_assert_uint_eq(field.value, UINT64_MAX);
}

TEST(malformed_fields_are_refused)
{
    static const struct {
        const char *bytes;
        size_t n;
    } malformed[] = {
        {"\x80", 1},                                              /* a tag without its end */
        {"\x08", 1},                                              /* no value */
        {"\x08\x80", 2},                                          /* half a value */
        {"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", 11},     /* 65 bits */
        {"\x08\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x00", 12}, /* 11 bytes */
        {"\x11\1\2\3\4\5\6\7", 8},
        {"\x1d\1\2\3", 4},
        {"\x22\4abc", 5},                                     /* a byte is missing */
        {"\x22\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", 11}, /* 2^64 - 1 bytes */
        {"\x00\x01", 2},                                      /* field 0 */
        {"\x0b\x0c", 2},                                      /* a group */
        {"\x0c", 1},
        {"\x0e", 1}, /* types 6 and 7 */
        {"\x0f", 1},
        {"\x80\x80\x80\x80\x10\x01", 6}, /* a field number over 2^29 - 1 */
    };
    struct lockstep_wire_field field;
    for (size_t i = 0; i < sizeof malformed / sizeof malformed[0]; i++)
        ck_assert_msg(next(malformed[i].bytes, malformed[i].n, &field) == LOCKSTEP_EINVAL, "case %zu", i);
}

TEST(varints_have_the_length_that_is_computed)
{
    uint8_t bytes[LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    for (unsigned bit = 0; bit < 64; bit++) {
        for (uint64_t near = 0; near < 3; near++) {
            uint64_t value = (UINT64_C(1) << bit) - 1 + near;
            size_t n = (size_t)(lockstep_wire_put_varint(bytes, value) - bytes);
            ck_assert_uint_eq(n, lockstep_wire_varint_bytes(value));
        }
    }
}

static struct arena arena;

/* protobuf-c reads the bytes without an unknown field, and writes the same bytes again. So does pb.h. */
static const void *judge(const ProtobufCMessageDescriptor *descriptor, const struct pb_type *type, const void *message)
{
    uint8_t bytes[512], again[sizeof bytes];
    union pb_any read;
    const size_t n = pb_bytes_as(type, message);
    ck_assert_uint_le(n, sizeof bytes);
    ck_assert_ptr_eq(pb_write_as(type, bytes, message), bytes + n);
    const ProtobufCMessage *decoded = unpack(&arena, descriptor, bytes, n);
    ck_assert(decoded != NULL && decoded->n_unknown_fields == 0);
    ck_assert_uint_eq(protobuf_c_message_pack(decoded, again), n);
    ck_assert_mem_eq(again, bytes, n);
    ck_assert(pb_read_as(type, slice_of_bytes(bytes, n), &read));
    ck_assert_ptr_eq(pb_write_as(type, again, &read), again + n);
    ck_assert_mem_eq(again, bytes, n);
    return decoded;
}

TEST(a_stream_of_commands_is_what_protobuf_says)
{
    static const uint64_t numbers[] = {0, 1, 127, 128, UINT32_MAX, UINT64_MAX};
    enum { COUNT = sizeof numbers / sizeof *numbers };
    struct pb_propose_request sent[COUNT + 1] = {0}; /* the last one is empty */
    ck_assert(arena_open(&arena, 1 << 16));
    for (size_t i = 0; i < COUNT; i++)
        sent[i] = (struct pb_propose_request){
            {"put k v", i}, numbers[i], numbers[(i + 1) % COUNT], numbers[(i + 2) % COUNT] & INT32_MAX};
    const Lockstep__V1__ProposeStreamRequest *read =
        judge(&lockstep__v1__propose_stream_request__descriptor, &pb_propose_stream_request,
              &(struct pb_propose_stream_request){PB_ITEMS(sent, COUNT + 1)});
    ck_assert_uint_eq(read->n_commands, COUNT + 1);
    for (size_t i = 0; i <= COUNT; i++) {
        const Lockstep__V1__ProposeRequest *command = read->commands[i];
        ck_assert(slice_equals(slice_of_bytes(command->command.data, command->command.len), sent[i].command));
        ck_assert(command->session == sent[i].session && command->seq == sent[i].seq);
        ck_assert_uint_eq(command->kind, sent[i].kind);
    }
    arena_close(&arena);
}

TEST(a_stream_of_outcomes_is_what_protobuf_says)
{
    const struct pb_propose_result sent[] = {
        {.outcome = OUTCOME_APPLIED,
         .response = {.reply = slice_of("ok"),
                      .code = -5,
                      .index = 7,
                      .position = 8,
                      .durability = DURABILITY_FSYNC,
                      .cluster_id = 9}},
        {.outcome = OUTCOME_NOT_APPENDED, .error = slice_of("full"), .status = 8},
    };
    ck_assert(arena_open(&arena, 1 << 16));
    const Lockstep__V1__ProposeStreamResponse *read =
        judge(&lockstep__v1__propose_stream_response__descriptor, &pb_propose_stream_response,
              &(struct pb_propose_stream_response){PB_ITEMS(sent, 2)});
    const Lockstep__V1__ProposeResponse *applied = read->results[0]->response;
    ck_assert_uint_eq(read->n_results, 2);
    ck_assert(applied->code == -5 && applied->index == 7 && applied->position == 8 && applied->cluster_id == 9);
    ck_assert(read->results[1]->response == NULL && read->results[1]->status == 8);
    ck_assert_str_eq(read->results[1]->error, "full");
    arena_close(&arena);
}

TEST(queries_are_what_protobuf_says)
{
    ck_assert(arena_open(&arena, 1 << 16));
    const Lockstep__V1__QueryRequest *query = judge(&lockstep__v1__query_request__descriptor, &pb_query_request,
                                                    &(struct pb_query_request){.query = slice_of("get k"),
                                                                               .consistency = CONSISTENCY_LOCAL,
                                                                               .min_index = 9,
                                                                               .max_staleness_ms = 7,
                                                                               .cluster_id = 11});
    ck_assert_int_eq((int)query->consistency, LOCKSTEP__V1__CONSISTENCY__CONSISTENCY_LOCAL);
    ck_assert(query->query.len == 5 && query->min_index == 9 && query->max_staleness_ms == 7 &&
              query->cluster_id == 11);
    const Lockstep__V1__QueryResponse *answer =
        judge(&lockstep__v1__query_response__descriptor, &pb_query_response,
              &(struct pb_query_response){.reply = slice_of("v"), .code = 3, .index = 4, .cluster_id = 5});
    ck_assert(answer->reply.len == 1 && answer->code == 3 && answer->index == 4 && answer->cluster_id == 5);
    arena_close(&arena);
}

TEST(field_numbers_may_have_gaps_and_tags_of_two_bytes)
{
    const struct pb_member member = {.name = slice_of("n1"), .role = slice_of("voter")};
    ck_assert(arena_open(&arena, 1 << 16));
    const Lockstep__V1__LocateResponse *read =
        judge(&lockstep__v1__locate_response__descriptor, &pb_locate_response,
              &(struct pb_locate_response){
                  .machine = slice_of("kv"), .members = PB_ITEMS(&member, 1), .tls = true, .shards = 300});
    ck_assert(read->n_members == 1 && read->tls && read->shards == 300);
    ck_assert_str_eq(read->machine, "kv");
    ck_assert_str_eq(read->members[0]->role, "voter");
    arena_close(&arena);
}

TEST(unknown_fields_are_skipped)
{
    struct pb_propose_request read;
    /* field 20 as varint, field 31 as bytes, then seq */
    const char bytes[] = "\xa0\x01\x05\xfa\x01\x02xy\x19\x09\0\0\0\0\0\0";
    ck_assert(pb_read(slice_of_bytes(bytes, sizeof bytes), &read));
    ck_assert_uint_eq(read.seq, 9);
    ck_assert_uint_eq(read.command.size, 0);
}

/* protobuf-c allocates about 60 bytes for each byte of this test's message. */
TEST(a_decode_stops_at_its_byte_budget)
{
    uint8_t *bytes = malloc(20000);
    ck_assert_ptr_nonnull(bytes);
    for (size_t i = 0; i < 20000; i += 2) memcpy(bytes + i, "\x0a", 2); /* 10,000 empty commands */
    ck_assert(arena_open(&arena, 64 << 10));
    ck_assert_ptr_null(unpack(&arena, &lockstep__v1__propose_stream_request__descriptor, bytes, 20000));
    ck_assert_ptr_null(unpack(&arena, &lockstep__v1__propose_stream_request__descriptor, bytes, 19999));
    arena_close(&arena);
    free(bytes);
}

TEST(random_bytes_are_read_or_refused)
{
    struct random random;
    random_seed(&random, unit_seed(0x10c4));
    for (uint64_t round = 0; round < unit_rounds(20000); round++) {
        uint8_t bytes[64];
        size_t n = random_below(&random, sizeof bytes);
        random_fill(&random, bytes, n);
        uint8_t *exact = malloc(n + 1); /* so that a sanitizer sees a read past the end */
        ck_assert_ptr_nonnull(exact);
        memcpy(exact + 1, bytes, n);
        struct pb_propose_request request;
        struct pb_propose_result result;
        (void)pb_read(slice_of_bytes(exact + 1, n), &request);
        for (struct pb_list items = PB_ITEMS_IN(exact + 1, n); pb_next(&items, &result);) {
        }
        free(exact);
    }
}
