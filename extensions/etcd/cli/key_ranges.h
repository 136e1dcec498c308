/* SPDX-License-Identifier: Apache-2.0 */
/* key_ranges.h - chooses the range of each request of a client that reads all keys of etcd, page by page.
 *
 * etcd visits every key of a range to count them, whatever the page's limit. Ranges without an end would therefore make
 * a copy quadratic. Each range begins where the previous page has stopped, so its end affects only the cost, and never
 * which keys are read. Thread: any; each has one owner. */
#ifndef LOCKSTEP_EXTENSIONS_ETCD_CLI_KEY_RANGES_H
#define LOCKSTEP_EXTENSIONS_ETCD_CLI_KEY_RANGES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/buffer.h"
#include "base/slice.h"

struct key_ranges {
    /* The next range has the keys with start <= key < end. An empty end is no bound. A lack of memory makes one of the
     * buffers incomplete. */
    struct buffer start, end;
    bool has_ended; /* the last page was the end of the key space */

    /* Private. */
    size_t prefix_bits;  /* the range ends with the keys that share this many bits with `start` */
    uint64_t range_keys; /* that have been read since the last range was exhausted */
};

/* What the server has answered for a range. */
struct key_page {
    uint64_t keys;
    struct slice last_key;
    bool has_more;       /* the range has keys after last_key; the page is then not empty */
    uint64_t range_keys; /* of the whole range */
};

/* The first range is the whole key space. */
void key_ranges_open(struct key_ranges *ranges);
void key_ranges_close(struct key_ranges *ranges);

/* Move on to the keys after this page. */
void key_ranges_advance(struct key_ranges *ranges, const struct key_page *page);

#endif
