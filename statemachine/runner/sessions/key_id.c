/* SPDX-License-Identifier: Apache-2.0 */
/* key_id.c - see key_id.h. */
#include "statemachine/runner/sessions/key_id.h"

#include <string.h>
#include <sys/param.h>

#include <openssl/sha.h>
#include <xxhash.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "lockstep/machine.h"
#include "lockstep/wire.h"
#include "proto/log/entry.h"

static const char key_date_prefix[] = "lockstep-";
enum { KEY_DATE_AT = sizeof key_date_prefix - 1, KEY_DATE_END = KEY_DATE_AT + 13, KEY_RANDOM_AT = KEY_DATE_END + 1 };

static_assert(sizeof(struct key_id) == COMMAND_SHARED_KEY_BYTES, "an entry holds a shared id as it is");

/* Hash a protobuf message regardless of the order of its fields and map entries. The hash must survive an upgrade,
 * so descriptors cannot be used. Instead, any well-formed bytes count as a message, and a message with exactly the
 * fields 1 and 2 counts as a map entry. */
static uint64_t key_message_hash(const uint8_t *bytes, size_t count, unsigned depth_left, bool *ret_is_entry)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    uint64_t sum = 0, numbers = 0, field_count = 0, index = 0;
    int rc = LOCKSTEP_EINVAL;

    /* First pass: find out whether the bytes parse as a message. Anything else is hashed as opaque bytes. */
    while (depth_left > 0) {
        rc = lockstep_wire_next(&wire, &field);
        if (rc != 1) break;
        numbers += field.number;
        field_count++;
    }
    *ret_is_entry = rc == 0 && field_count == 2 && numbers == 1 + 2;
    if (rc != 0) return XXH3_64bits(bytes, count);

    /* Second pass: add up the fields' hashes, so that their order does not matter. */
    wire = lockstep_wire_of(bytes, count);
    for (uint32_t previous = 0; lockstep_wire_next(&wire, &field) == 1; previous = field.number) {
        bool is_entry = false;
        if (field.type == LOCKSTEP_WIRE_BYTES)
            field.value = key_message_hash(field.bytes, field.count, depth_left - 1, &is_entry);

        /* Order does matter within a repeated field, unless the elements are map entries. */
        index = field.number == previous ? index + 1 : 0;
        const uint64_t parts[] = {field.number, field.type, is_entry ? 0 : index, field.value};
        sum += XXH3_64bits(parts, sizeof parts);
    }

    return sum;
}

uint64_t key_call_hash(const uint8_t *payload, size_t bytes)
{
    enum { DEPTH_MAX = 16 };
    const size_t path_bytes = bytes > 0 ? MIN(strnlen((const char *)payload, bytes) + 1, bytes) : 0;
    return XXH3_64bits_withSeed(payload, path_bytes,
                                key_message_hash(payload + path_bytes, bytes - path_bytes, DEPTH_MAX, &(bool){false}));
}

/* The EVP functions that replace these allocate memory for each digest, and for each copy of a state. */
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"

/* Hash the client's name with the key, so that two clients can choose the same key. The name is padded to a fixed
 * width; otherwise client "ab" with key "c" would collide with client "a" with key "bc".
 *
 * That width is one block of SHA-256, and a generated key fills one more. So remembering the state after the last name,
 * and after no name, halves the cost of both ids. */
static void key_digest(const char *client, const void *text, size_t text_bytes, uint8_t ret[SHA256_DIGEST_LENGTH])
{
    static thread_local struct key_name_state {
        bool is_set;
        char name[COMMAND_CLIENT_BYTES_MAX];
        SHA256_CTX sha256;
    } named, nameless;

    char name[COMMAND_CLIENT_BYTES_MAX] = {0};
    if (client != NULL) memcpy(name, client, strnlen(client, sizeof name));

    struct key_name_state *state = name[0] != 0 ? &named : &nameless;
    if (!state->is_set || memcmp(state->name, name, sizeof name) != 0) {
        state->is_set = true;
        memcpy(state->name, name, sizeof name);
        (void)SHA256_Init(&state->sha256);
        (void)SHA256_Update(&state->sha256, name, sizeof name);
    }

    SHA256_CTX sha256 = state->sha256;
    (void)SHA256_Update(&sha256, text, text_bytes);
    (void)SHA256_Final(ret, &sha256);
}

#pragma GCC diagnostic pop

struct key_id key_id_of(const char *client, const void *text, size_t text_bytes)
{
    lk_assert(text_bytes <= KEY_TEXT_BYTES_MAX);

    struct key_id id;
    uint8_t digest[SHA256_DIGEST_LENGTH];
    key_digest(client, text, text_bytes, digest);
    memcpy(&id, digest, sizeof id);

    /* Bit 63 distinguishes a key from a session, and seq 0 is not valid in a command. */
    return (struct key_id){(id.session & ~LOCKSTEP_KEY_IS_BRIEF) | UINT64_C(1) << 63, key_seq_as_ordinary(id.seq)};
}

uint64_t key_text_date_ms(const char *text, size_t text_bytes)
{
    if (text_bytes < KEY_RANDOM_AT || memcmp(text, key_date_prefix, KEY_DATE_AT) != 0) return 0;
    if (text[KEY_DATE_END] != '-') return 0;

    uint64_t date_ms = 0;
    for (size_t i = KEY_DATE_AT; i < KEY_DATE_END; i++) {
        if (text[i] < '0' || text[i] > '9') return 0;
        date_ms = date_ms * 10 + (uint64_t)(text[i] - '0');
    }

    /* A seq has space for dates until the year 2109. */
    return date_ms >> (64 - KEY_DATE_SHIFT) == 0 ? date_ms : 0;
}

struct key_id key_shared_id_of(const char *client, const char *text, size_t text_bytes)
{
    const bool has_name = client != NULL && client[0] != 0;
    const bool is_long = text_bytes >= KEY_RANDOM_AT + KEY_SHARED_RANDOM_BYTES_MIN;
    if (!has_name || !is_long || key_text_date_ms(text, text_bytes) == 0) return (struct key_id){0, 0};

    return key_id_of(NULL, text, text_bytes);
}

enum key_sharing key_sharing_at(uint32_t format_level)
{
    if (format_level >= KEY_SHARED_BY_CALLERS_FORMAT_LEVEL) return KEY_SHARING_ALL;
    return format_level >= KEY_SHARED_FORMAT_LEVEL ? KEY_SHARING_EXCEPT_CALLERS : KEY_SHARING_NONE;
}

bool key_sharing_includes(enum key_sharing sharing, const char *client)
{
    if (sharing != KEY_SHARING_EXCEPT_CALLERS) return sharing == KEY_SHARING_ALL;
    return client == NULL || !command_client_is_caller(client);
}
