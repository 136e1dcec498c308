/* SPDX-License-Identifier: Apache-2.0 */
/* test_pb.c - the codec of proto/api/pb.h, against itself, against libprotobuf, and against wrong input. */
#include <stdio.h>
#include <stdlib.h>

#include "base/random.h"
#include "proto/api/methods.h"
#include "proto/transcode/transcode.h"
#include "tests/support/unit.h"

extern const uint8_t proto_descriptors[];
extern const size_t proto_descriptors_bytes;

#define BYTES(literal) ((struct slice){literal, sizeof(literal) - 1})

static struct random source;
static union pb_any item_space[4096];
static size_t item_space_used;
static char encoded[1 << 20], again[sizeof encoded];

/* --- random messages --- */

/* The lengths lie around the end of a varint of one byte. */
static struct slice word_choose(void)
{
    static char letters[256];
    for (size_t i = 0; letters[sizeof letters - 1] == 0; i++) letters[i] = (char)('a' + i % 26);
    const size_t lengths[] = {0, 1, 5, 127, 128};
    return (struct slice){letters + random_below(&source, 26), lengths[random_below(&source, 5)]};
}

static uint64_t number_choose(const struct pb_field *field)
{
    if (field->kind == PB_ENUM) return random_below(&source, field->values->count);
    const uint64_t number = random_u64(&source) >> random_below(&source, 64);
    return field->kind == PB_UINT32 ? number & UINT32_MAX : number;
}

static void message_choose(const struct pb_type *type, void *ret)
{
    memcpy(ret, type->empty, type->bytes);
    for (const struct pb_field *field = type->fields; field < type->fields + type->field_count; field++) {
        void *member = (char *)ret + field->offset;
        if (random_chance(&source, 1, 4)) continue;
        if (field->is_repeated) {
            const size_t count = random_below(&source, 4);
            ck_assert_uint_le(item_space_used + count, sizeof item_space / sizeof *item_space);
            void *items = item_space + item_space_used;
            item_space_used += count;
            *(struct pb_list *)member = PB_ITEMS(items, count);
            for (size_t i = 0; i < count; i++)
                if (field->message != NULL)
                    message_choose(field->message, (char *)items + i * field->message->bytes);
                else
                    ((struct slice *)items)[i] = word_choose();
        } else if (field->kind == PB_MESSAGE) {
            message_choose(field->message, member);
        } else if (field->kind > PB_FIXED64) {
            *(struct slice *)member = word_choose();
        } else {
            ck_assert(pb_set_number(field, ret, number_choose(field)));
        }
    }
}

static void messages_compare(const struct pb_type *type, const void *written, const void *read)
{
    for (const struct pb_field *field = type->fields; field < type->fields + type->field_count; field++) {
        const void *a = (const char *)written + field->offset, *b = (const char *)read + field->offset;
        if (field->is_repeated) {
            const struct pb_list *items = a;
            struct pb_list list = *(const struct pb_list *)b;
            union pb_any item;
            struct slice word;
            ck_assert_uint_eq(list.count, items->count);
            for (size_t i = 0; i < items->count; i++) {
                ck_assert(pb_next_as(field->message, &list, field->message != NULL ? (void *)&item : &word));
                if (field->message != NULL)
                    messages_compare(field->message, (const char *)items->items + i * field->message->bytes, &item);
                else
                    ck_assert(slice_equals(((const struct slice *)items->items)[i], word));
            }
            ck_assert(!pb_next_as(field->message, &list, &item));
        } else if (field->kind == PB_MESSAGE) {
            messages_compare(field->message, a, b);
        } else if (field->kind > PB_FIXED64) {
            const struct slice *first = a, *second = b;
            ck_assert(slice_equals(*first, *second) && (first->data == NULL) == (second->data == NULL));
        } else {
            ck_assert_uint_eq(pb_number(field, written), pb_number(field, read));
        }
    }
}

/* Check random messages of each type that a method, a watch or a refusal has. */
static void check_all_types(uint64_t rounds,
                            void (*check)(const struct pb_type *type, const void *message, struct slice bytes))
{
    const struct pb_type *types[512] = {&pb_error, &pb_watch_entities_request, &pb_watch_entities_response};
    size_t count = 3;
    for (uint32_t kind = 0; kind < 256; kind++) {
        if (pb_method_of(kind) == NULL) continue;
        types[count++] = pb_method_of(kind)->request;
        types[count++] = pb_method_of(kind)->response;
    }
    random_seed(&source, unit_seed(53));
    for (size_t i = 0; i < count * unit_rounds(rounds); i++) {
        const struct pb_type *type = types[i % count];
        union pb_any message;
        item_space_used = 0;
        message_choose(type, &message);
        const size_t bytes = pb_bytes_as(type, &message);
        ck_assert_uint_le(bytes, sizeof encoded);
        ck_assert_ptr_eq(pb_write_as(type, encoded, &message), encoded + bytes);
        check(type, &message, (struct slice){encoded, bytes});
    }
}

static void check_round_trip(const struct pb_type *type, const void *message, struct slice bytes)
{
    union pb_any read;
    ck_assert_uint_lt(type->field_count, 32); /* the reader has a bit for each field */
    ck_assert_msg(pb_read_as(type, bytes, &read), "%s", type->name);
    messages_compare(type, message, &read);
    ck_assert(slice_equals(slice_between(again, pb_write_as(type, again, &read)), bytes));
}

TEST(every_message_is_read_as_it_was_written_and_written_again_alike)
{
    check_all_types(50, check_round_trip);
}

static struct transcoder *transcoder;

/* The JSON has no unknown fields, so a field with a wrong number or wire type would be lost on the way. */
static void check_with_libprotobuf(const struct pb_type *type, const void *message, struct slice bytes)
{
    char text[64], why[TRANSCODE_WHY_BYTES] = "";
    struct slice name = {text, (size_t)sprintf(text, "lockstep.v1.%s", type->name)}, json, back;
    ck_assert_msg(transcode_module_1.to_json(transcoder, name, bytes, sizeof again - 1, &json, why) == 0, "%s: %s",
                  text, why);
    *(char *)mempcpy(again, json.data, json.size) = 0;
    json.data = (const char *)again;
    ck_assert_msg(transcode_module_1.to_protobuf(transcoder, name, json, &back, why) == 0, "%s: %s", text, why);
    ck_assert_msg(slice_equals(slice_of_bytes(back.data, back.size), bytes), "%s: %.300s", text, again);
    for (const struct pb_field *field = type->fields; field < type->fields + type->field_count; field++) {
        if (field->kind != PB_UINT64 || pb_number(field, message) == 0) continue;
        snprintf(text, sizeof text, "\"%s\":\"%llu\"", field->name, (unsigned long long)pb_number(field, message));
        ck_assert_msg(strstr(again, text) != NULL, "%s lacks %s", type->name, text);
    }
}

TEST(libprotobuf_reads_every_message_and_writes_the_same_bytes)
{
    char why[TRANSCODE_WHY_BYTES] = "";
    ck_assert_msg(transcode_module_1.open((struct slice){(const char *)proto_descriptors, proto_descriptors_bytes},
                                          &transcoder, why) == 0,
                  "%s", why);
    check_all_types(10, check_with_libprotobuf);
    transcode_module_1.close(transcoder);
}

/* The copy ends where the bytes end, so that a sanitizer sees a reader that goes too far. */
static void check_truncations(const struct pb_type *type, const void *message, struct slice bytes)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes.data, bytes.size);
    union pb_any read;
    (void)message;
    size_t count = 0;
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;) {
        const size_t end = (size_t)((const char *)wire.at - bytes.data);
        while (++count <= end) {
            char *copy = memcpy(malloc(count), bytes.data, count);
            ck_assert_msg(pb_read_as(type, (struct slice){copy, count}, &read) == (count == end), "%s of %zu bytes",
                          type->name, count);
            free(copy);
        }
        count = end;
    }
}

TEST(a_message_that_ends_within_a_field_is_refused)
{
    check_all_types(3, check_truncations);
}

/* --- single cases --- */

TEST(a_field_that_comes_twice_is_refused_unless_it_is_a_list) /* F18 */
{
    struct pb_ask_request ask;
    struct pb_take_request take;
    struct pb_show_response show;
    struct pb_take_response jobs;
    ck_assert(pb_read(BYTES("\22\1m\n\3a/1"), &ask) && slice_is(ask.address, "a/1") && slice_is(ask.message, "m"));
    ck_assert(!pb_read(BYTES("\n\3a/1\22\1m\n\3b/1"), &ask));
    ck_assert(!pb_read(BYTES("\n\0\n\3b/1"), &ask));
    ck_assert(!pb_read(BYTES("\n\3a/1\x8a\0\3b/1"), &ask)); /* the same tag in two bytes */
    ck_assert(!pb_read(BYTES("\20\0\20\1"), &take));
    ck_assert(!pb_read(BYTES("\n\0\n\0"), &show));
    ck_assert(!pb_read(BYTES("\n\4\n\0\n\0"), &show));
    ck_assert(pb_read(BYTES("\n\0\n\0"), &jobs) && jobs.jobs.count == 2);
    ck_assert(!pb_read(BYTES("\n\0\n\4\20\1\20\1"), &jobs));
}

TEST(a_number_that_is_too_large_and_a_wrong_wire_type_are_refused)
{
    struct pb_take_request take;
    struct pb_limits limits;
    struct pb_listed_job job;
    ck_assert(pb_read(BYTES("\20\xff\xff\xff\xff\x0f"), &take) && take.count == UINT32_MAX);
    ck_assert(!pb_read(BYTES("\20\x80\x80\x80\x80\x10"), &take));
    ck_assert(!pb_read(BYTES("\20\x80\x80\x80\x80\x10"), &job));
    ck_assert(pb_read(BYTES("\10\xff\xff\xff\xff\xff\xff\xff\xff\xff\1"), &limits) && limits.quota == UINT64_MAX);
    ck_assert(!pb_read(BYTES("\10\xff\xff\xff\xff\xff\xff\xff\xff\xff\2"), &limits));
    ck_assert(!pb_read(BYTES("\n\xff\xff\xff\xff\xff\xff\xff\xff\xff\1"), &take));
    ck_assert(!pb_read(BYTES("\10\1"), &take));
    ck_assert(!pb_read(BYTES("\22\1x"), &take));
    ck_assert(!pb_read(BYTES("\0\0"), &take));
}

TEST(unknown_fields_and_values_are_passed_over)
{
    struct pb_take_response response;
    struct pb_listed_job listed;
    struct pb_job job;
    ck_assert(pb_read(BYTES("\20\7\n\2\20\1\x8a\2\2\20\3\x8a\2\0\n\5\xf8\1\1\20\2\x1d\0\0\0\0"), &response));
    ck_assert(pb_next(&response.jobs, &job) && job.attempt == 1);
    ck_assert(pb_next(&response.jobs, &job) && job.attempt == 2);
    ck_assert(!pb_next(&response.jobs, &job));
    ck_assert(pb_read(BYTES("\20\77"), &listed));
    ck_assert_str_eq(pb_enum_name(&pb_job_state, listed.state), "unknown");
    ck_assert_str_eq(pb_enum_name(&pb_job_state, JOB_STATE_PAUSED), "paused");
    ck_assert_str_eq(pb_enum_name(&pb_kind, KIND_ASK - 1), "unknown");
}

TEST(a_message_that_does_not_fit_leaves_a_buffer_incomplete)
{
    struct buffer buffer;
    buffer_open(&buffer, 5);
    ck_assert(pb_append(&buffer, &(struct pb_queue_name){slice_of("abc")}));
    ck_assert(pb_append(&buffer, &(struct pb_empty){0}) && !buffer.incomplete);
    ck_assert(!pb_append(&buffer, &(struct pb_queue_name){slice_of("d")}) && buffer.incomplete);
    ck_assert(slice_is(slice_of_buffer(&buffer), "\n\3abc"));
    buffer_close(&buffer);
}
