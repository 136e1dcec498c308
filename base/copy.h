/* SPDX-License-Identifier: Apache-2.0 */
/* copy.h - copies keys and names, most of which are so short that calling memcpy() costs more than the copy.
 * Thread: any. */
#ifndef LOCKSTEP_BASE_COPY_H
#define LOCKSTEP_BASE_COPY_H

#include <stdint.h>
#include <string.h>

/* As mempcpy(): returns the end of the copy. `from` may be NULL if `count` is 0. */
static inline uint8_t *copy_bytes(uint8_t *to, const void *from, size_t count)
{
    /* Two fixed-size copies, which may overlap, cover a range of sizes and compile to plain moves. */
    if (count >= 8 && count <= 16) {
        memcpy(to, from, 8);
        memcpy(to + count - 8, (const uint8_t *)from + count - 8, 8);
    } else if (count >= 4 && count < 8) {
        memcpy(to, from, 4);
        memcpy(to + count - 4, (const uint8_t *)from + count - 4, 4);
    } else if (count > 0) {
        memcpy(to, from, count);
    }
    return to + count;
}

#endif
