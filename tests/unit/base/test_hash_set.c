/* SPDX-License-Identifier: Apache-2.0 */
/* test_hash_set.c - a set has exactly the hashes that were added. */
#include "base/hash_set.h"

#include "tests/support/unit.h"

#include "base/random.h"

TEST(each_hash_is_new_once_while_the_set_grows)
{
    constexpr size_t count = 10000;
    const uint64_t seed = unit_seed(1);
    struct hash_set set = {0};
    struct random random;

    for (int pass = 0; pass < 2; pass++) {
        random_seed(&random, seed);
        for (size_t i = 0; i < count; i++) ck_assert_int_eq(hash_set_add(&set, random_u64(&random)), pass == 0);
    }

    for (size_t i = 0; i < count; i++) ck_assert(!hash_set_contains(&set, random_u64(&random)));
    ck_assert(!set.is_incomplete);
    hash_set_close(&set);
}

TEST(zero_is_a_hash_like_any_other)
{
    struct hash_set set = {0};
    ck_assert(hash_set_add(&set, 1) && !hash_set_contains(&set, 0));
    ck_assert(hash_set_add(&set, 0) && !hash_set_add(&set, 0));
    hash_set_close(&set);
}
