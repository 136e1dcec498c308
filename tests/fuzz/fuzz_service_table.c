/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_service_table.c - reads the table of a service (service_table_read), searches descriptors, and validates requests. The input is
 * taken as a table, as a set of descriptors, and as a message of each set; then it corrupts the table of the test machine. A table that is accepted
 * must keep the promises of service_table.h. */
#include "statemachine/runner/loader/service_table.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "proto/descriptors.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

static void method_check(const struct service_table *table, const struct service_method *method)
{
    const struct slice set = {table->descriptors.at, table->descriptors.count};
    const struct lockstep_bytes types[] = {method->request_type, method->response_type};
    lk_assert(method->path[0] == '/');
    lk_assert(!service_path_is_reserved(lockstep_text(method->path)));
    lk_assert(service_table_find(table, lockstep_text(method->path), true) == method);
    lk_assert(service_table_find_service(table, service_name_of(method)) != NULL);
    for (size_t i = 0; i < 2; i++) {
        struct descriptor found = descriptors_find_symbol(set, (struct slice){types[i].at, types[i].count});
        lk_assert(found.kind == DESCRIBES_MESSAGE);
        lk_assert(descriptors_find_file(set, descriptor_field(found.file, DESCRIPTOR_NAME), &found.file));
    }
}

static void validator_check(struct slice set, struct slice message)
{
    const size_t bytes = validator_bytes(set);
    void *memory = malloc(bytes + 1);
    if (memory == NULL) abort();
    lk_assert(bytes <= 12 * set.size);
    (void)validator_accepts(validator_make(set, memory), message, &(struct validator_mistake){0});
    free(memory);
}

static void table_check(const uint8_t *bytes, size_t count)
{
    struct service_table *table;
    char text[256] = "";
    if (service_table_read(bytes, count, &table, text, sizeof text) != 0) {
        lk_assert(text[0] != 0);
        return;
    }
    lk_assert(table->method_count > 0);
    for (size_t i = 0; i < table->method_count; i++) method_check(table, &table->methods[i]);
    service_table_example(table, text, sizeof text);
    free(table);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static uint8_t right[SERVICE_TABLE_BYTES_MAX];
    static size_t right_bytes;
    char why[256];
    if (right_bytes == 0) {
        table_check(right, 8); /* zeros: a table without methods */
        right_bytes = service_table_encode(lockstep_machine.service, right, why, sizeof why);
    }
    table_check(bytes, count);
    const struct slice set = {(const char *)bytes, count}, end = {set.data + count - count % 8, count % 8};
    (void)descriptors_find_symbol(set, end);
    (void)descriptors_find_file(set, end, &(struct slice){NULL, 0});
    validator_check(set, set);

    /* Most bytes of a table are padding, so every second change is made in the descriptors, which are at its end. */
    uint8_t *table = malloc(right_bytes);
    if (table == NULL) abort();
    memcpy(table, right, right_bytes);
    size_t changes = count > 0 ? 1 + bytes[0] % 8 : 0;
    for (size_t i = 1; i + 2 < count && changes-- > 0; i += 3) {
        size_t number = (size_t)bytes[i] << 8 | bytes[i + 1];
        size_t range = number % 2 == 0 ? right_bytes : lockstep_machine.service->descriptors.count;
        table[right_bytes - 1 - number / 2 % range] = bytes[i + 2];
    }
    table_check(table, right_bytes);
    const size_t set_bytes = lockstep_machine.service->descriptors.count;
    validator_check(slice_of_bytes(table + right_bytes - set_bytes, set_bytes), set);
    free(table);
    return 0;
}
