/* SPDX-License-Identifier: Apache-2.0 */
/* test_tree.c - the hash of a pair. The fuzzers of the managed map check the tree itself against a model. */
#include <stdlib.h>

#include "statemachine/runtime/tree.h"
#include "tests/support/unit.h"

TEST(the_hash_of_a_pair_is_the_same_with_any_instructions) /* replicas have different processors */
{
    enum { VALUE_BYTES_MAX = 4096 };
    struct pair *pair = pair_allocate(1, VALUE_BYTES_MAX);
    for (size_t i = 0; i <= VALUE_BYTES_MAX; i++) pair->bytes[i] = (uint8_t)(i * 131 >> 2);
    struct tree_totals totals = {0};
    for (pair->value_bytes = 0; pair->value_bytes <= VALUE_BYTES_MAX; pair->value_bytes++)
        tree_totals_add(&totals, pair);
    ck_assert_uint_eq(totals.hash, 0x30c37b445f47d28d); /* the sum of libxxhash's XXH3_64bits() */
    free(pair);
}
