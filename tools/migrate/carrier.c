/* SPDX-License-Identifier: Apache-2.0 */
/* carrier.c - a state machine that holds an old state until an upgrade passes it to the real plugin.
 *
 * It takes the old plugin's name and version, so the real plugin sees an ordinary upgrade. With CARRIER_IS_MANAGED it
 * holds a map, and otherwise the bytes of a plain state machine's snapshot.
 *
 *   carry:KEY VALUE   append VALUE to the value of KEY, both in hex; a plain carrier ignores KEY
 *   carry:            do nothing, and thereby use up a position
 *
 * The carrier remains the cluster's previous version. It rejects other commands, so a rollback to it changes no data.
 * The query `carry:` of a managed carrier returns the CRC-32 of the map, with each pair encoded as in snapshots.py. */
#include <stdlib.h>
#include <string.h>

#include "lockstep/state.h"

#ifndef CARRIER_NAME
#define CARRIER_NAME    "carrier"
#define CARRIER_VERSION "1"
#endif

#define CARRIER_REJECTION "this version only held the state during a migration; upgrade to your plugin"

enum { CARRIER_PREFIX_BYTES = sizeof "carry:" - 1 };

static bool carrier_accepts(const void *command, size_t count)
{
    return count >= CARRIER_PREFIX_BYTES && memcmp(command, "carry:", CARRIER_PREFIX_BYTES) == 0;
}

static unsigned carrier_digit(uint8_t digit)
{
    return (unsigned)(digit <= '9' ? digit - '0' : digit - 'a' + 10);
}

/* Decode the hex digits up to `end`, and return the number of bytes. */
static size_t carrier_decode(uint8_t *to, const uint8_t *digits, const uint8_t *end)
{
    const size_t count = (size_t)(end - digits) / 2;
    for (size_t i = 0; i < count; i++)
        to[i] = (uint8_t)(carrier_digit(digits[2 * i]) << 4 | carrier_digit(digits[2 * i + 1]));
    return count;
}

#ifdef CARRIER_IS_MANAGED

static int carrier_append_value(struct lockstep_state *state, struct lockstep_bytes command)
{
    if (!carrier_accepts(command.at, command.count)) return lockstep_reject(state, 1, CARRIER_REJECTION);

    const uint8_t *space = memchr(command.at, ' ', command.count);
    if (space == NULL) return 0;

    uint8_t key_bytes[LOCKSTEP_STATE_KEY_BYTES_MAX];
    const uint8_t *key_digits = (const uint8_t *)command.at + CARRIER_PREFIX_BYTES;
    if (space - key_digits > 2L * LOCKSTEP_STATE_KEY_BYTES_MAX) return lockstep_reject(state, 1, "the key is too long");
    const struct lockstep_bytes key = {key_bytes, carrier_decode(key_bytes, key_digits, space)};
    struct lockstep_bytes before;
    if (!lockstep_get(state, key, &before)) before = lockstep_text("");

    uint8_t *value = malloc(before.count + command.count);
    if (value == NULL) return lockstep_reject(state, 1, "out of memory");
    memcpy(value, before.at, before.count);
    const size_t added = carrier_decode(value + before.count, space + 1, (const uint8_t *)command.at + command.count);

    lockstep_put(state, key, (struct lockstep_bytes){value, before.count + added});
    free(value);
    return 0;
}

static uint32_t carrier_crc(uint32_t crc, const void *bytes, size_t count)
{
    crc = ~crc;
    for (size_t i = 0; i < count; i++) {
        crc ^= ((const uint8_t *)bytes)[i];
        for (int bit = 0; bit < 8; bit++) crc = (crc >> 1) ^ ((crc & 1) != 0 ? 0xedb88320 : 0);
    }
    return ~crc;
}

static int carrier_checksum(struct lockstep_state *state, struct lockstep_bytes query)
{
    if (!carrier_accepts(query.at, query.count)) return lockstep_reject(state, 1, CARRIER_REJECTION);

    uint32_t crc = 0;
    struct lockstep_range pair = {.prefix = lockstep_text("")};

    while (lockstep_next(state, &pair)) {
        const uint32_t sizes[] = {(uint32_t)pair.key.count, (uint32_t)pair.value.count};
        crc = carrier_crc(crc, sizes, sizeof sizes);
        crc = carrier_crc(crc, pair.key.at, pair.key.count);
        crc = carrier_crc(crc, pair.value.at, pair.value.count);
    }

    lockstep_reply(state, lockstep_format(state, "%u", crc));
    return 0;
}

LOCKSTEP_MANAGED(CARRIER_NAME, CARRIER_VERSION, .apply = carrier_append_value, .query = carrier_checksum);

#else

enum { CARRIER_READ_BYTES = 1 << 20 };

struct carrier {
    uint8_t *bytes;
    size_t count;
};

static int carrier_open(const struct lockstep_host *host, void **ret_machine)
{
    (void)host;
    *ret_machine = calloc(1, sizeof(struct carrier));
    return *ret_machine != NULL ? 0 : -1;
}

static void carrier_close(void *machine)
{
    struct carrier *carrier = machine;
    free(carrier->bytes);
    free(carrier);
}

static bool carrier_reserve(struct carrier *carrier, size_t count)
{
    uint8_t *bytes = realloc(carrier->bytes, carrier->count + count);
    if (bytes != NULL) carrier->bytes = bytes;
    return bytes != NULL;
}

static int carrier_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct carrier *carrier = machine;
    const struct lockstep_command *command;

    while ((command = batch->next(batch)) != NULL) {
        if (!carrier_accepts(command->payload, command->payload_bytes)) {
            replies->answer(replies, LOCKSTEP_REJECT, 1, CARRIER_REJECTION, strlen(CARRIER_REJECTION));
            continue;
        }

        const uint8_t *space = memchr(command->payload, ' ', command->payload_bytes);
        if (space == NULL) continue;
        if (!carrier_reserve(carrier, command->payload_bytes)) return -1;

        const uint8_t *end = command->payload + command->payload_bytes;
        carrier->count += carrier_decode(carrier->bytes + carrier->count, space + 1, end);
    }
    return 0;
}

/* A carrier has no other replicas, and the migration compares the final state itself. */
static struct lockstep_hash carrier_hash(void *machine)
{
    const struct carrier *carrier = machine;
    return (struct lockstep_hash){.low = carrier->count};
}

static int carrier_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)snapshot;
    const struct carrier *carrier = machine;
    return carrier->count == 0 ? 0 : writer->write(writer, carrier->bytes, carrier->count);
}

static int carrier_restore(void *machine, struct lockstep_reader *reader)
{
    struct carrier *carrier = machine;
    size_t count = 0;

    do {
        if (!carrier_reserve(carrier, CARRIER_READ_BYTES)) return -1;
        const int rc = reader->read(reader, carrier->bytes + carrier->count, CARRIER_READ_BYTES, &count);
        if (rc != 0) return rc;
        carrier->count += count;
    } while (count > 0);
    return 0;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = CARRIER_NAME,
    .version = CARRIER_VERSION,
    .open = carrier_open,
    .close = carrier_close,
    .apply = carrier_apply,
    .hash = carrier_hash,
    .snapshot_write = carrier_write,
    .restore = carrier_restore,
};

#endif
