/* SPDX-License-Identifier: Apache-2.0 */
/* hash_avx2.c - a second build of xxHash, in which gcc may use AVX2. See tree_hash_avx2() in tree.h. */
#if defined(__x86_64__) && !defined(__clang__)
#pragma GCC target("avx2")
#pragma GCC optimize("peel-loops")
#endif
#define XXH_INLINE_ALL
#define XXH_NO_PREFETCH
#include <xxhash.h>

#include "statemachine/runtime/tree.h"

__attribute__((flatten)) uint64_t tree_hash_avx2(const void *bytes, size_t count)
{
    return XXH3_64bits(bytes, count);
}
