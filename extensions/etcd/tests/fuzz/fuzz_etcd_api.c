/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_etcd_api.c - each input line calls a method of etcd-api, with a request in the notation of etcd_inside.h, or is one of
 * "wait MS", "quota BYTES", "elect" and "restore". A refusal must change nothing, every response must be protobuf, a
 * stream must come to rest, and in the end deleting and compacting must leave nothing in the map but the head. */
#include <stdio.h>
#include <stdlib.h>

#include "base/assert.h"
#include "lockstep/wire.h"
#include "extensions/etcd/tests/support/etcd_inside.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { LINES_MAX = 200, LINE_BYTES_MAX = 1000, STEPS_MAX = 10000 };

static struct etcd_inside etcd;

/* Check the message, and return its first field with this number. */
static struct lockstep_wire_field first_field(const void *bytes, size_t count, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field, first = {0};
    int rc;
    while ((rc = lockstep_wire_next(&wire, &field)) == 1)
        if (field.number == number && first.number == 0) first = field;
    lk_assert(rc == 0);
    return first;
}

static int call(int method, struct lockstep_bytes text)
{
    const struct lockstep_hash before = direct_hash(&etcd.direct);
    int status = etcd_inside_call(&etcd, method, text);
    const struct lockstep_hash after = direct_hash(&etcd.direct);
    lk_assert(status == 0 || memcmp(&before, &after, sizeof before) == 0);
    for (size_t i = 0; i < etcd_inside_response_count(&etcd); i++)
        (void)first_field(etcd_inside_response(&etcd, i).at, etcd_inside_response(&etcd, i).count, 1);
    return status;
}

/* Call a method that must pass. Returns a number of a message in the response; 0 = there is none. */
static uint64_t demand(const char *name, const char *format, uint64_t argument, uint32_t outer, uint32_t inner)
{
    char text[64];
    snprintf(text, sizeof text, "%s%llu", format, (unsigned long long)argument);
    int status = call(etcd_inside_method(lockstep_text(name)), lockstep_text(text));
    lk_assert(status == 0);
    const struct lockstep_bytes response = etcd_inside_response(&etcd, 0);
    const struct lockstep_wire_field message = first_field(response.at, response.count, outer);
    return first_field(message.bytes, message.count, inner).value;
}

static void run_line(const char *line, size_t count)
{
    const char *blank = memchr(line, ' ', count);
    const struct lockstep_bytes name = {line, blank != NULL ? (size_t)(blank - line) : count};
    const struct lockstep_bytes text = {line + name.count, count - name.count};
    char words[32];
    unsigned number;
    snprintf(words, sizeof words, "%.*s", (int)count, line);
    if (sscanf(words, "wait %5u", &number) == 1) {
        (void)etcd_inside_wait(&etcd, number % 100000);
    } else if (sscanf(words, "quota %7u", &number) == 1) {
        etcd_inside_set_quota(&etcd, number);
    } else if (strcmp(words, "elect") == 0) {
        etcd.direct.term++;
    } else if (strcmp(words, "restore") == 0) {
        etcd.direct.cluster_id++;
        etcd.resumption = ETCD_ENDS;
    } else {
        int method = etcd_inside_method(name);
        (void)call(method >= 0 ? method : (int)(count % etcd.table.service->method_count), text);
    }
    for (unsigned steps = 0; etcd.resumption == ETCD_CONTINUES; steps++) {
        lk_assert(steps < STEPS_MAX);
        (void)call(etcd_inside_method(lockstep_text("Watch")), lockstep_text(""));
    }
}

static void check_that_all_is_freed(void)
{
    if (call(etcd_inside_method(lockstep_text("Health")), lockstep_text("")) == LOCKSTEP_GRPC_UNAVAILABLE)
        return; /* an import is incomplete */
    for (uint64_t id; (id = demand("LeaseLeases", "1:", 0, 2, 1)) != 0;) (void)demand("LeaseRevoke", "1:", id, 1, 3);
    (void)demand("DeleteRange", "1:'~' 2:'~' 3:", 0, 1, 3);
    /* A compaction keeps the changes of its own revision, and an incarnation does not. */
    etcd.direct.cluster_id++;
    (void)demand("Txn", "4:", 0, 1, 3);
    (void)etcd_inside_wait(&etcd, 30000);
    lk_assert(etcd_inside_totals(&etcd).keys == 1);
    lk_assert(etcd_inside_wait(&etcd, 60000) == 6); /* only the ticks of an idle store */
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    etcd_inside_open(&etcd);
    (void)etcd_inside_wait(&etcd, 0);
    for (size_t at = 0, lines = 0; at < count && lines < LINES_MAX; lines++) {
        const uint8_t *end = memchr(bytes + at, '\n', count - at);
        size_t length = end != NULL ? (size_t)(end - bytes) - at : count - at;
        if (length <= LINE_BYTES_MAX) run_line((const char *)bytes + at, length);
        at += length + 1;
    }
    check_that_all_is_freed();
    etcd_inside_close(&etcd);
    return 0;
}
