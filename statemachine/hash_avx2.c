/* SPDX-License-Identifier: Apache-2.0 */
/* hash_avx2.c - see tree.h. xxHash once more, for which gcc may use AVX2. */
#if defined(__x86_64__) && !defined(__clang__)
#pragma GCC target("avx2")
#endif
#define XXH_INLINE_ALL
#include <xxhash.h>

#include "statemachine/tree.h"

struct lockstep_hash tree_hash_avx2(const void *bytes, size_t count)
{
    const XXH128_hash_t hash = XXH3_128bits(bytes, count);
    return (struct lockstep_hash){hash.low64, hash.high64};
}
