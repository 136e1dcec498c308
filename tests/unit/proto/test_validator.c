/* SPDX-License-Identifier: Apache-2.0 */
/* test_validator.c - the validator, with the types of validator.proto, against examples and against libprotobuf. */
#include <stdlib.h>

#include "base/random.h"
#include "proto/descriptors.h"
#include "proto/transcode/transcode.h"
#include "proto/validator.h"
#include "tests/support/unit.h"

extern const uint8_t validator_descriptors[];
extern const size_t validator_descriptors_bytes;

/* clang-format off */
#define BYTES(literal) {literal, sizeof(literal) - 1}
/* clang-format on */
#define TREE   "test.v1.Tree"
#define BROKEN "is not in protobuf's wire format"
#define TWICE  "occurs twice, but is not repeated"

static void *memory;
static struct validator tree;
static struct validator_mistake mistake;
static struct transcoder *transcoder;

static void begin(void)
{
    const struct slice set = slice_of_bytes(validator_descriptors, validator_descriptors_bytes);
    char why[TRANSCODE_WHY_BYTES];
    memory = malloc(validator_bytes(set));
    tree = validator_of_type(validator_make(set, memory), slice_of(TREE));
    ck_assert_int_eq(transcode_module_1.open(set, &transcoder, why), 0);
}

static void finish(void)
{
    transcode_module_1.close(transcoder);
    free(memory);
}

TEST_FIXTURE(begin, finish);

static bool library_parses(struct slice message)
{
    char why[TRANSCODE_WHY_BYTES] = "";
    (void)transcode_module_1.to_json(transcoder, (struct slice){TREE, strlen(TREE)}, message, 1 << 20,
                                     &(struct slice){0}, why);
    return strstr(why, "not a valid " TREE) == NULL; /* the printer has limits of its own */
}

static const struct {
    struct slice message;
    const char *field, *text;
} examples[] = {
    {BYTES(""), "", NULL},
    {BYTES("\x0a\x04"
           "a\0\xc3\xb6"),
     "", NULL},
    {BYTES("\x0a\x01\xff"), "name", "is not UTF-8"},
    {BYTES("\x0a\x03\xed\xa0\x80"), "name", "is not UTF-8"}, /* a surrogate */
    {BYTES("\x0a\x02z"), "", BROKEN},
    {BYTES("\x00\x00"), "", BROKEN},
    {BYTES("\x0e"), "", BROKEN},
    {BYTES("\x12\x01\xff\x7a\x01\xff\x08\x01\x4a\x01\xff"), "",
     NULL}, /* bytes, an unknown field, and unexpected wire types */
    {BYTES("\x1a\x05\x22\x03\x0a\x01\xff"), "label", "is not UTF-8"},
    {BYTES("\x22\x01\x08"), "leaf", BROKEN},
    {BYTES("\x2a\x03\x12\x01\xff"), "value", "is not UTF-8"},
    {BYTES("\x32\x03\x01\x80\x01\x3a\x04wxyz\x42\x08stuvwxyz"), "", NULL},
    {BYTES("\x32\x02\x01\x80"), "numbers", BROKEN},
    {BYTES("\x3a\x03xyz"), "floats", BROKEN},
    {BYTES("\x42\x04wxyz"), "hashes", BROKEN},
    {BYTES("\x52\x08\x0a\x01\xff\x13\x0a\x01\x01\x14"), "", NULL}, /* proto2 allows any string */
    {BYTES("\x52\x05\x13\x0a\x01\x80\x14"), "numbers", BROKEN},
    {BYTES("\x1b\x0a\x01\xff\x1c"), "", NULL}, /* an unknown group */
    {BYTES("\x7b\x74"), "", BROKEN},
    {BYTES("\x7b"), "", BROKEN},
    {BYTES("\x7c"), "", BROKEN},
};
enum { EXAMPLES = sizeof examples / sizeof *examples };

TEST_LOOP(a_mistake_is_named_with_its_innermost_field, 0, EXAMPLES)
{
    const bool is_accepted = validator_accepts(tree, examples[_i].message, &mistake);
    ck_assert_pstr_eq(mistake.text, examples[_i].text);
    ck_assert(slice_is(mistake.field, examples[_i].field));
    ck_assert(is_accepted == library_parses(examples[_i].message));
}

TEST(only_a_singular_message_field_may_not_occur_twice) /* SV25 */
{
    ck_assert(validator_accepts(tree, (struct slice)BYTES("\x0a\x00\x0a\x00\x48\x01\x48\x02"), &mistake));
    ck_assert(validator_accepts(tree, (struct slice)BYTES("\x22\x00\x1a\x02\x22\x00\x1a\x02\x22\x00"), &mistake));

    ck_assert(!validator_accepts(tree, (struct slice)BYTES("\x1a\x06\x22\x00\x52\x00\x22\x00"), &mistake));
    ck_assert_str_eq(mistake.text, TWICE);
    ck_assert(slice_is(mistake.field, "leaf"));
}

TEST_LOOP(a_tag_or_a_length_has_at_most_five_bytes, 0, 3)
{
    static const struct slice messages[] = {BYTES("\x8a\x80\x80\x80\x00\x81\x80\x80\x80\x00z"),
                                            BYTES("\x8a\x80\x80\x80\x80\x00\x01z"),
                                            BYTES("\x0a\x81\x80\x80\x80\x80\x00z")};
    ck_assert(validator_accepts(tree, messages[_i], &mistake) == (_i == 0));
    ck_assert(library_parses(messages[_i]) == (_i == 0));
}

/* Nest fields with this number at the end of the bytes. */
static struct slice nest(uint8_t *end, uint32_t number, unsigned levels)
{
    uint8_t *at = end;
    while (levels-- > 0) {
        const size_t count = (size_t)(end - at);
        at -= lockstep_wire_head_bytes(count);
        (void)lockstep_wire_put_head(at, number, count);
    }
    return slice_of_bytes(at, (size_t)(end - at));
}

TEST(messages_and_groups_nest_as_deeply_as_in_the_library)
{
    static uint8_t bytes[1 << 20];
    for (unsigned levels = VALIDATOR_NESTING_MAX; levels <= VALIDATOR_NESTING_MAX + 1; levels++) {
        const struct slice message = nest(bytes + sizeof bytes, 3, levels);
        ck_assert(validator_accepts(tree, message, &mistake) == (levels == VALIDATOR_NESTING_MAX));
        ck_assert(library_parses(message) == (levels == VALIDATOR_NESTING_MAX));
    }
    memset(bytes, 0x7b, sizeof bytes);
    ck_assert(!validator_accepts(tree, slice_of_bytes(bytes, sizeof bytes), &mistake));
    ck_assert_str_eq(mistake.text, "is nested more than 100 levels deep");
}

TEST(descriptors_that_nest_without_end_do_not_overflow_the_stack)
{
    static uint8_t bytes[1 << 20];
    uint8_t *end = bytes + sizeof bytes;
    struct slice set = nest(end, DESCRIPTOR_MESSAGE_NESTED, 250000);
    for (int i = 0; i < 2; i++) {
        uint8_t *at = end - set.size - lockstep_wire_head_bytes(set.size);
        (void)lockstep_wire_put_head(at, i == 0 ? DESCRIPTOR_FILE_MESSAGE : DESCRIPTOR_SET_FILE, set.size);
        set = slice_of_bytes(at, (size_t)(end - at));
    }
    ck_assert_uint_eq(validator_bytes(set), 0);
}

/* The messages are too short for a varint of over 64 bits, which the library truncates. */
TEST(changed_examples_get_the_answer_of_the_library)
{
    struct random source;
    random_seed(&source, unit_seed(0x7a11d));
    for (uint64_t round = 0; round < unit_rounds(20000); round++) {
        const struct slice example = examples[random_between(&source, 1, EXAMPLES - 1)].message;
        uint8_t bytes[32];
        const struct slice message = {memcpy(bytes, example.data, example.size), example.size};
        for (int i = 0; i < 2; i++)
            bytes[random_below(&source, example.size)] ^= (uint8_t)(1 << random_below(&source, 8));
        if (validator_accepts(tree, message, &mistake) != library_parses(message))
            ck_abort_msg("round %lu", (unsigned long)round);
    }
}
