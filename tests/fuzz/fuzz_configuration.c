/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_configuration.c - reads the input as a configuration and a bootstrap record, unchanged and then with corrected
 * magic, length and checksums. An accepted record must keep the rules and have only one encoding. */
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "base/little.h"
#include "storage/directory/identity.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

static void look(const uint8_t *bytes, size_t count)
{
    static uint8_t again[BOOTSTRAP_RECORD_BYTES_MAX];
    struct configuration configuration;
    struct bootstrap_record record;
    if (configuration_read(bytes, count, &configuration) == 0) {
        lk_assert(configuration_valid(&configuration));
        uint32_t bytes_again = configuration_write(&configuration, again);
        lk_assert(bytes_again == count && memcmp(again, bytes, count) == 0);
    }
    if (bootstrap_record_read(bytes, (uint32_t)count, &record) == 0) {
        lk_assert(configuration_valid(&record.configuration));
        lk_assert(bootstrap_record_write(&record, again) == count);
    }
}

/* Writes a configuration head at `at`. */
static void mend(uint8_t *at, size_t count, size_t members)
{
    memcpy(at, "LSCG", 4);
    little_put32(at + 8, CONFIGURATION_VERSION_BEFORE); /* the layout without a quota record */
    little_put32(at + 12, (uint32_t)count);
    little_put32(at + 24, 1 + (at[24] & 1));
    little_put32(at + 28, (uint32_t)members);
    at[48] |= 1; /* the id and the incarnation must not be 0 */
    at[56] |= 1;
    little_put32(at + 108, 0);
    for (size_t i = 0; i < members; i++) {
        uint8_t *member = at + 112 + i * 624;
        member[0] = (uint8_t)(i + 1);
        member[8] %= 6;
        memset(member + 10, 0, 6);
        for (size_t k = 16; k < 624; k++) member[k] = member[k] % 64 == 0 ? 0 : (uint8_t)('!' + member[k] % 90);
        for (size_t k = 16 + 8; k < 16 + 64; k++) member[k] = 0;
        for (size_t k = 80 + 8; k < 80 + 272; k++) member[k] = 0;
        for (size_t k = 352 + 8; k < 352 + 272; k++) member[k] = 0;
    }
    little_put32(at + 4, crc32c(at + 8, count - 8));
}

/* Makes the machine's record at `at` likely to be valid. */
static void record_mend(uint8_t *at, size_t count, uint32_t skipped)
{
    struct machine_record record;
    memcpy(&record, at, count);
    record.previous.text[0] = record.active.text[1] = 0;
    record.newest.kind %= 5;
    record.newest.previous /= 4;
    record.newest.at.index /= 4;
    if (skipped < SKIPPED_KEPT) record.skipped_count = skipped;
    memcpy(at, &record, count);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    look(bytes, count);
    if (count < 8) return 0;
    /* Few inputs are as long as a member record, so the input is repeated. */
    uint32_t skipped = bytes[2] % (SKIPPED_KEPT + 1);
    size_t record_bytes = offsetof(struct machine_record, skipped) + skipped * sizeof(struct skipped_command);
    size_t members = 1 + bytes[0] % 3, whole = 160 + 112 + members * 624 + record_bytes;
    uint8_t *made = malloc(whole);
    if (made == NULL) return 0;
    for (size_t i = 0; i < whole; i++) made[i] = bytes[i % count];
    record_mend(made + whole - record_bytes, record_bytes, skipped);
    mend(made + 160, whole - 160, members);
    look(made + 160, whole - 160);
    memcpy(made, "LSBT", 4);
    little_put32(made + 8, 1);
    little_put32(made + 12, (uint32_t)whole);
    for (size_t i = 32 + 8; i < 32 + 128; i++) made[i] = 0;
    little_put32(made + 4, crc32c(made + 8, whole - 8));
    look(made, whole);
    free(made);
    return 0;
}
