/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_messages.c - a table in C stores only messages that other protobuf libraries can read. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include <stdio.h>

#include "base/random.h"
#include "lockstep/table.h"
#include "statemachine/host_map.h"
#include "statemachine/runtime/managed/managed.h"

extern const uint8_t shapes_descriptors[];
extern const size_t shapes_descriptors_bytes;

#define SHAPE    "shapes.Shape"
#define BAD_NAME "\x1a\x04xyz\xc3"

enum { SHAPE_INNER = 1, SHAPE_PARTS = 7, SHAPE_NAMED = 8, ENTRY_VALUE = 2 };
enum action { PUT, PUT_DECODED, PUT_PAIR, READ, DELETE };

static struct direct machine;
static struct lockstep_machine definition;
static struct lockstep_table_spec shapes;
static struct lockstep_schema schema;
static enum action action;
static char logged[512];

static void *shape_decode(const struct lockstep_table_spec *, struct lockstep_bytes)
{
    return &shapes;
}

static bool shape_keys(struct lockstep_index_keys *keys, const void *)
{
    struct lockstep_key key = {};
    lockstep_key_int(&key, 1);
    lockstep_index_add(keys, lockstep_key_bytes(&key));
    return true;
}

static struct lockstep_bytes shape_type(const struct lockstep_table_spec *)
{
    return lockstep_text(SHAPE);
}

static int shapes_apply(struct lockstep_state *state, struct lockstep_bytes row)
{
    const struct lockstep_bytes id = lockstep_text("a");
    switch (action) {
    case PUT: return !lockstep_table_put(state, &shapes, id, row, nullptr);
    case PUT_DECODED: return !lockstep_table_put(state, &shapes, id, row, &shapes);
    case PUT_PAIR: lockstep_put(state, lockstep_text("shape/a"), row); return 0;
    case READ: return lockstep_table_get(state, &shapes, id, &row) ? lockstep_reply(state, row) : 1;
    default: return !lockstep_table_delete(state, &shapes, id);
    }
}

static void keep_line(void *, const char *line)
{
    (void)snprintf(logged, sizeof logged, "%s", line);
}

static void shapes_open(void)
{
    static const struct lockstep_index_spec by_key = {.name = "key", .keys = shape_keys};
    static const struct lockstep_managed managed = {
        .size = sizeof managed, .name = "shapes", .version = "1", .apply = shapes_apply, .schema = &schema};

    shapes = (struct lockstep_table_spec){.name = "shape", .type = SHAPE, .decode = shape_decode, .indexes = {&by_key}};
    schema = (struct lockstep_schema){
        .size = sizeof schema, .tables = {&shapes}, .descriptors = {shapes_descriptors, shapes_descriptors_bytes}};
    definition = managed_machine(&managed);
    direct_open(&machine, &definition);
    machine.host.log = keep_line;
}

static void shapes_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(shapes_open, shapes_close);

static int32_t act(enum action chosen, struct slice row)
{
    action = chosen;
    direct_apply(&machine, row.data, row.size);
    return machine.code;
}

static void expect_fault(enum action chosen, struct slice row, const char *cause)
{
    logged[0] = 0;
    ck_assert_int_eq(act(chosen, row), LOCKSTEP_FAULTED);
    ck_assert_msg(strstr(logged, cause) != nullptr, "%s", logged);
}

/* Nest empty messages in these two fields by turns, beginning with the outer one. */
static struct slice nest(unsigned levels, uint32_t outer, uint32_t inner)
{
    static uint8_t bytes[1 << 16];
    size_t count = 0;

    for (unsigned level = levels; level > 0; level--) {
        const size_t total = lockstep_wire_head_bytes(count) + count;
        (void)lockstep_wire_put_head(bytes + sizeof bytes - total, level % 2 == 1 ? outer : inner, count);
        count = total;
    }
    return slice_of_bytes(bytes + sizeof bytes - count, count);
}

TEST_LOOP(invalid_text_is_rejected_with_its_field_and_the_old_row_stays, PUT, PUT_PAIR + 1)
{
    const enum action put = (enum action)_i;
    const struct slice valid = slice_of("\x1a\x05xyz\xc3\xbc");
    ck_assert_int_eq(act(put, valid), 0);

    expect_fault(put, slice_of(BAD_NAME), "a shapes.Shape: the field shapes.Shape.name has invalid UTF-8");
    expect_fault(put, slice_of("\x1a\x10in the 2nd\xffword."), "shapes.Shape.name has invalid UTF-8");
    expect_fault(put, slice_of("\x3a\x02\x10\x01\x3a\x08\x0a\x06" BAD_NAME), "shapes.Shape.name has invalid UTF-8");
    expect_fault(put, slice_of("\x42\x03\x0a\x01\xc3"), "shapes.Shape.NamedEntry.key has invalid UTF-8");
    expect_fault(put, slice_of("\x82\x01\x03\x0a\x01\xc3"), "google.protobuf.FieldMask.paths has invalid UTF-8");

    ck_assert_int_eq(act(READ, valid), 0);
    ck_assert(slice_equals(direct_reply(&machine), valid));
}

TEST(bytes_packed_numbers_and_unknown_fields_are_not_text)
{
    ck_assert_int_eq(act(PUT, slice_of("\x22\x01\xc3\x32\x02\xc3\x01\xfa\x01\x01\xc3")), 0);
}

TEST_LOOP(a_row_has_at_most_100_levels_and_can_be_printed, 0, 3)
{
    const uint32_t outer = (uint32_t[]){SHAPE_INNER, SHAPE_PARTS, SHAPE_NAMED}[_i];
    const uint32_t inner = outer == SHAPE_NAMED ? ENTRY_VALUE : outer;
    expect_fault(PUT, nest(101, outer, inner), "is nested more than 100 levels deep");
    expect_fault(PUT, nest(10000, outer, inner), "is nested more than 100 levels deep");
    ck_assert_int_eq(act(PUT, nest(100, outer, inner)), 0);

    struct pb_list_rows_response page;
    struct pb_table_row row;
    ck_assert_int_eq(
        direct_method(&machine, KIND_LIST_ROWS, &(struct pb_list_rows_request){.table = slice_of("shape")}), 0);
    ck_assert(pb_read(direct_reply(&machine), &page) && pb_next(&page.rows, &row));
    ck_assert_msg(row.error.size == 0, "%.*s", SLICE_WHOLE(row.error));
    ck_assert_ptr_null(memchr(row.row.data, '@', row.row.size)); /* no level has become "@unknown" */
}

TEST_LOOP(a_stored_row_with_invalid_text_can_be_read_and_replaced_or_deleted, 0, 2)
{
    struct lockstep_map *map = machine.host.map;
    ck_assert_int_eq(act(PUT, slice_of("\x10\x01")), 0);
    ck_assert_int_eq(map->put(map, 0, lockstep_text("shape/a"), lockstep_text(BAD_NAME)), 0);
    ck_assert_int_eq(map->commit(map), 0);

    ck_assert_int_eq(act(READ, slice_of("x")), 0);
    ck_assert(slice_is(direct_reply(&machine), BAD_NAME));
    ck_assert_int_eq(act(_i == 0 ? PUT : DELETE, slice_of("\x10\x02")), 0);
}

TEST_LOOP(other_tables_are_not_checked, 0, 4)
{
    direct_close(&machine);
    if (_i == 0) shapes.type = nullptr;
    if (_i == 1) shapes.type = "shapes.Other";
    if (_i == 2) shapes.find_type = shape_type;
    if (_i == 3) schema.descriptors = (struct lockstep_bytes){};
    direct_open(&machine, &definition);

    ck_assert_int_eq(act(PUT, slice_of(BAD_NAME)), 0);
}

TEST(any_bytes_are_stored_or_rejected)
{
    struct random random;
    random_seed(&random, unit_seed(1));

    for (uint64_t round = 0; round < unit_rounds(1000); round++) {
        char row[] = "\x3a\x0b\x0a\x09\x42\x07\x0a\x01x\x12\x02\x10\x01\x1a\x0cone two \xf0\x9f\x98\x80";
        row[random_below(&random, sizeof row - 1)] = (char)random_below(&random, 256);

        const int32_t code = act(PUT, slice_of_bytes(row, 1 + random_below(&random, sizeof row - 1)));
        ck_assert(code == 0 || code == LOCKSTEP_FAULTED);
    }
}
