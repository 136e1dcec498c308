/* SPDX-License-Identifier: Apache-2.0 */
/* intern.h - gives equal bytes the same number: 0, 1, 2, ... in the order in which new bytes are added.
 * All bytes are compared, never only their hashes. Allocates memory as needed. A zeroed struct is empty. */
#ifndef LOCKSTEP_TESTS_MODEL_EXPLORE_INTERN_H
#define LOCKSTEP_TESTS_MODEL_EXPLORE_INTERN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct intern_item {
    const uint8_t *bytes;
    uint32_t length;
};

struct intern {
    uint32_t count;
    struct intern_item *items;
    uint32_t items_max;
    uint32_t *table; /* number + 1; 0 = free */
    uint32_t table_size;
    uint8_t **chunks; /* bytes are copied into chunks that never move */
    uint32_t chunk_count;
    uint32_t chunk_used; /* bytes used in the last chunk */
};

struct hash128 {
    uint64_t high, low;
};

struct hash128 intern_hash(const void *bytes, size_t length);

/* Returns memory, or ends the program with a message. */
void *explore_allocate(size_t bytes);
void *explore_resize(void *memory, size_t bytes);

/* Returns the number of these bytes.
 * ret_new  whether they are new */
uint32_t intern_add(struct intern *in, const void *bytes, uint32_t length, bool *ret_new);
/* The bytes do not move until intern_clear(). */
struct intern_item intern_get(const struct intern *in, uint32_t number);
void intern_clear(struct intern *in);

#endif
