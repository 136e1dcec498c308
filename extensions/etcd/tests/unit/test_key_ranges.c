/* SPDX-License-Identifier: Apache-2.0 */
/* test_key_ranges.c - reads sorted keys through key_ranges.h, and counts the work that etcd would do. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "extensions/etcd/cli/key_ranges.h"
#include "tests/support/unit.h"

enum { KEYS = 100000, KEY_BYTES_MAX = 64, PAGE_KEYS = 100 };

static struct key {
    char bytes[KEY_BYTES_MAX];
    size_t size;
} keys[KEYS];

static uint64_t number_scatter(uint64_t number)
{
    return (number + 1) * UINT64_C(0x9e3779b97f4a7c15);
}

static void key_make_decimal(struct key *key, unsigned number)
{
    key->size = (size_t)snprintf(key->bytes, KEY_BYTES_MAX, "key%u", number);
}

static void key_make_binary(struct key *key, unsigned number)
{
    const uint64_t scattered = number_scatter(number);
    key->size = sizeof scattered;
    memcpy(key->bytes, &scattered, sizeof scattered);
}

/* Dense clusters with wide gaps between them. */
static void key_make_clustered(struct key *key, unsigned number)
{
    const unsigned tenant = (unsigned)(number_scatter(number / 3000) >> 32);
    key->size = (size_t)snprintf(key->bytes, KEY_BYTES_MAX, "/tenants/%08x/a/long/path/%u", tenant, number % 3000);
}

/* Only the smallest and the largest byte, so that every bound has a carry, and keys are prefixes of each other. */
static void key_make_extreme(struct key *key, unsigned number)
{
    key->size = 0;
    for (unsigned rest = number + 2; rest > 1; rest /= 2) key->bytes[key->size++] = rest % 2 != 0 ? '\xff' : '\0';
}

static void (*const key_makers[])(struct key *, unsigned) = {key_make_decimal, key_make_binary, key_make_clustered,
                                                             key_make_extreme};

static int key_compare_with(const struct key *key, struct slice other)
{
    const int order = memcmp(key->bytes, other.data, MIN(key->size, other.size));
    return order != 0 ? order : (key->size > other.size) - (key->size < other.size);
}

static int key_compare(const void *one, const void *other)
{
    const struct key *second = other;
    return key_compare_with(one, (struct slice){second->bytes, second->size});
}

static size_t keys_before(struct slice bound)
{
    size_t low = 0;
    for (size_t high = KEYS; low < high;) {
        const size_t middle = (low + high) / 2;
        if (key_compare_with(&keys[middle], bound) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static void keys_read_all(size_t *ret_requests, size_t *ret_counted)
{
    struct key_ranges ranges;
    size_t read = 0;
    *ret_requests = *ret_counted = 0;

    for (key_ranges_open(&ranges); !ranges.has_ended; ++*ret_requests) {
        const size_t end = buffer_count(&ranges.end) > 0 ? keys_before(slice_of_buffer(&ranges.end)) : KEYS;
        ck_assert_uint_eq(keys_before(slice_of_buffer(&ranges.start)), read);
        ck_assert_uint_ge(end, read);

        struct key_page page = {
            .keys = MIN(end - read, PAGE_KEYS), .has_more = end - read > PAGE_KEYS, .range_keys = end - read};
        read += page.keys;
        if (page.keys > 0) page.last_key = (struct slice){keys[read - 1].bytes, keys[read - 1].size};
        *ret_counted += page.range_keys;
        key_ranges_advance(&ranges, &page);
    }

    ck_assert_uint_eq(read, KEYS);
    key_ranges_close(&ranges);
}

TEST(every_key_is_read_once_and_etcd_counts_only_nearby_keys)
{
    for (size_t i = 0; i < sizeof key_makers / sizeof *key_makers; i++) {
        for (unsigned number = 0; number < KEYS; number++) key_makers[i](&keys[number], number);
        qsort(keys, KEYS, sizeof *keys, key_compare);

        size_t requests = 0;
        size_t counted = 0;
        keys_read_all(&requests, &counted);

        /* Without ends, a request would count half of all keys on average. */
        ck_assert_uint_lt(counted / (KEYS / PAGE_KEYS), KEYS / 8);
        ck_assert_uint_lt(requests, 3 * KEYS / PAGE_KEYS);
    }
}
