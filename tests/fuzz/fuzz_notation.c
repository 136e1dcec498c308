/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_notation.c - each line of the input is a line in the notation. It is refused with a reason, or gives a request that the
 * machine can read, of a method that fits its use. */
#include "base/assert.h"
#include "statemachine/records/json.h"
#include "statemachine/records/notation.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

static void line_check(struct slice line, enum notation_use use)
{
    char why[WHY_BYTES] = "";
    union pb_any request;
    struct buffer bytes;
    buffer_open(&bytes, INT32_MAX);
    const enum pb_kind kind = notation_read(line, use, &bytes, why);
    lk_assert(kind != KIND_PLAIN || why[0] != 0);
    lk_assert(kind == KIND_PLAIN || pb_method_of(kind)->is_query == (use == NOTATION_QUERY));
    lk_assert(kind == KIND_PLAIN || pb_read_as(pb_method_of(kind)->request, slice_of_buffer(&bytes), &request));
    lk_assert(kind != KIND_ASK_AS_OPERATOR || use == NOTATION_OPERATORS_COMMAND);
    buffer_close(&bytes);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    for (struct slice rest = slice_of_bytes(bytes, count); rest.size > 0;) {
        const struct slice line = slice_split(&rest, '\n');
        for (enum notation_use use = NOTATION_COMMAND; use <= NOTATION_QUERY; use++) line_check(line, use);
    }
    return 0;
}
