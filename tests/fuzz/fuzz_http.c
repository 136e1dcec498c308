/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_http.c - reads the input as HTTP/1.1, at once and in slices. Both readers must stay in bounds, and find the same requests. */
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "proto/http/http1.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

struct reading {
    struct http1_reader reader;
    struct http1_request request;
    size_t used;
};

static int request_read(struct reading *reading, const uint8_t *bytes, size_t count, size_t slice_bytes)
{
    int status = 0;
    http1_reader_reset(&reading->reader);
    for (size_t end = reading->used, used; status < 200 && end < count; reading->used += used) {
        end = MIN(end + slice_bytes, count);
        status = http1_read(&reading->reader, bytes + reading->used, end - reading->used, &reading->request, &used);
        lk_assert(used <= end - reading->used);
    }
    lk_assert(status == 0 || status == 100 || strcmp(http1_reason(status), "Unknown") != 0);
    lk_assert(status <= 200 || reading->reader.why != NULL);
    return status;
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    struct pool pool;
    struct pool_budget budget = {.pool = &pool, .bytes_max = 1 << 20};
    struct reading whole = {.reader = {.budget = &budget, .body_bytes_max = 4096}}, sliced = whole;
    pool_open(&pool, budget.bytes_max);
    proto_sniff(bytes, count);
    for (;;) {
        const bool is_complete = request_read(&whole, bytes, count, count) == 200;
        lk_assert(is_complete == (request_read(&sliced, bytes, count, 1 + count % 7) == 200));
        if (!is_complete) break;
        lk_assert(whole.used == sliced.used);
        lk_assert(memcmp(bytes + whole.used - whole.request.body_bytes, whole.request.body, whole.request.body_bytes) ==
                      0 ||
                  memcmp(bytes + whole.used - 4, "\r\n\r\n", 4) == 0);
        lk_assert(whole.request.path_bytes > 0);
        lk_assert(whole.request.path[0] == '/');
        lk_assert(whole.request.body_bytes <= whole.reader.body_bytes_max);
        lk_assert(whole.request.body_bytes == sliced.request.body_bytes);
        lk_assert(memcmp(whole.request.body, sliced.request.body, whole.request.body_bytes) == 0);
    }
    http1_reader_reset(&whole.reader);
    http1_reader_reset(&sliced.reader);
    lk_assert(budget.bytes == 0);
    pool_close(&pool);
    return 0;
}
