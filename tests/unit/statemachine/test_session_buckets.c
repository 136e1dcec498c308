/* SPDX-License-Identifier: Apache-2.0 */
/* test_session_buckets.c - H12: a client cannot choose ids or groups of seqs that share a bucket. No result shows the buckets. */
#include "statemachine/runner/sessions/sessions_internal.h"
#include "tests/support/unit.h"

enum { CHOSEN = 64 };

TEST(ids_and_seqs_that_collide_under_one_key_spread_under_another)
{
    const struct session_limits limits = {.window = 8, .sessions_max = 1024, .replies_bytes = 1 << 19, .expiry_ns = 1};
    struct sessions *known, *secret;
    unsigned shared_ids = 0, shared_seqs = 0;
    ck_assert_int_eq(sessions_open(&limits, 1, &known), 0);
    ck_assert_int_eq(sessions_open(&limits, UINT64_C(0x9e3779b97f4a7c15), &secret), 0);
    for (uint64_t id = 2, found = 0; found < CHOSEN; id++) {
        if (session_bucket_of(known, id) != session_bucket_of(known, 1)) continue;
        shared_ids += session_bucket_of(secret, id) == session_bucket_of(secret, 1);
        found++;
    }
    for (uint64_t seq = REPLY_GROUP_SEQS, found = 0; found < CHOSEN; seq += REPLY_GROUP_SEQS) {
        if (reply_bucket_of(known, 1, seq) != reply_bucket_of(known, 1, 1)) continue;
        shared_seqs += reply_bucket_of(secret, 1, seq) == reply_bucket_of(secret, 1, 1);
        found++;
    }
    ck_assert_uint_le(shared_ids, 2);
    ck_assert_uint_le(shared_seqs, 2);
    sessions_close(known);
    sessions_close(secret);
}
