/* SPDX-License-Identifier: Apache-2.0 */
/* tokens.c - the page tokens of scans.
 *
 * A token is the rest of the last key after the range's prefix, padded, encrypted with AES-SIV, and written in hex. The
 * prefix and the direction are associated data, so a token of another scan is an error. The cipher's key comes from the
 * cluster's secret, which all replicas share, and which outlives upgrades and restores.
 *
 * Release 0.6 wrote a checksum and the plain rest. Such tokens may be stored in timers and rows, so they are still
 * read. Anybody can compute one, so a query takes it only if its key exists. A scan never leaves its bounds. The
 * formats need no marker: a token passes the other format's check as rarely as random digits do.
 *
 * Thread: the state machine thread. Rule: TB2 complete-or-rejected. */
#include <xxhash.h>

#include "base/copy.h"
#include "base/little.h"
#include "base/text.h"
#include "statemachine/runtime/managed/tables/internal.h"
#include "statemachine/runtime/managed/tables/siv.h"

enum {
    /* The rest is followed by TOKEN_END, the page number, and zeros up to a multiple of this size. So the tokens of most
     * indexes all have one length, which says nothing about a key. */
    TOKEN_PADDED_BYTES = 64,
    TOKEN_END = 0x80,
    TOKEN_DIGIT_BITS = 7, /* of a byte of the page number, so that none equals TOKEN_END; the lowest comes first */
    TOKEN_DIGITS_MAX = 5,
    TOKEN_BYTES_MAX = SIV_TAG_BYTES + LOCKSTEP_STATE_KEY_BYTES_MAX + 2 * TOKEN_PADDED_BYTES,
    TOKEN_CHECKSUM_BYTES = sizeof(uint64_t), /* of release 0.6 */
};
static_assert(SIV_SECRET_BYTES == LOCKSTEP_SECRET_BYTES, "the key depends on the whole secret");

/* The label and the associated data are part of the format. A change would invalidate the tokens that are stored. */
static struct siv_key token_key(const struct lockstep_state *state)
{
    return siv_derive_key(state->host->secret, "lockstep page token");
}

static struct siv_associated_data token_associated_data(const struct lockstep_range *position,
                                                        struct lockstep_bytes parts[2])
{
    parts[0] = position->prefix;
    parts[1] = lockstep_text(position->reverse ? "reverse" : "forward");
    return (struct siv_associated_data){parts, 2};
}

struct lockstep_bytes token_write(struct lockstep_state *state, const struct lockstep_range *position,
                                  uint32_t page_number)
{
    const size_t number_bytes = page_number != 0 ? TOKEN_DIGITS_MAX : 0;
    const struct lockstep_bytes rest = bytes_after(position->key, position->prefix.count);
    const size_t text_bytes = ((rest.count + number_bytes) / TOKEN_PADDED_BYTES + 1) * TOKEN_PADDED_BYTES;
    const size_t digits = 2 * (SIV_TAG_BYTES + text_bytes);
    char *token = lockstep_scratch(state, digits + 1);
    if (token == NULL) return lockstep_text("");

    uint8_t message[TOKEN_BYTES_MAX];
    memset(message + SIV_TAG_BYTES, 0, text_bytes);
    uint8_t *end = copy_bytes(message + SIV_TAG_BYTES, rest.at, rest.count);
    *end++ = TOKEN_END;
    for (; page_number != 0; page_number >>= TOKEN_DIGIT_BITS) *end++ = page_number % TOKEN_END;

    struct lockstep_bytes parts[2];
    const struct siv_key key = token_key(state);
    siv_encrypt(&key, token_associated_data(position, parts), message, text_bytes);

    *text_write_hex(token, message, digits / 2) = 0;
    return (struct lockstep_bytes){token, digits};
}

/* Set position->key to the prefix and the rest. */
static bool token_set_key(struct lockstep_state *state, struct lockstep_bytes rest, struct lockstep_range *position)
{
    const size_t key_bytes = position->prefix.count + rest.count;
    uint8_t *key = key_bytes <= LOCKSTEP_STATE_KEY_BYTES_MAX ? lockstep_scratch(state, key_bytes) : NULL;
    if (key == NULL) return false;

    (void)copy_bytes(copy_bytes(key, position->prefix.at, position->prefix.count), rest.at, rest.count);
    position->key = (struct lockstep_bytes){key, key_bytes};
    return true;
}

static bool token_read_encrypted(struct lockstep_state *state, struct lockstep_bytes token,
                                 struct lockstep_range *position, uint32_t *ret_page_number)
{
    uint8_t message[TOKEN_BYTES_MAX];
    if (token.count / 2 <= SIV_TAG_BYTES || !text_parse_hex(token.at, token.count, message)) return false;

    struct lockstep_bytes parts[2];
    const struct siv_key key = token_key(state);
    const size_t text_bytes = token.count / 2 - SIV_TAG_BYTES;
    if (!siv_decrypt(&key, token_associated_data(position, parts), message, text_bytes)) return false;

    const uint8_t *text = message + SIV_TAG_BYTES;
    const uint8_t *end = memrchr(text, TOKEN_END, text_bytes);
    if (end == NULL) return false;

    for (const uint8_t *digit = text + text_bytes - 1; digit > end; digit--)
        *ret_page_number = *ret_page_number << TOKEN_DIGIT_BITS | *digit;
    return token_set_key(state, (struct lockstep_bytes){text, (size_t)(end - text)}, position);
}

static bool token_read_plain(struct lockstep_state *state, struct lockstep_bytes token, struct lockstep_range *position)
{
    uint8_t message[TOKEN_BYTES_MAX];
    if (token.count / 2 < TOKEN_CHECKSUM_BYTES || !text_parse_hex(token.at, token.count, message)) return false;

    const struct lockstep_bytes rest = {message + TOKEN_CHECKSUM_BYTES, token.count / 2 - TOKEN_CHECKSUM_BYTES};
    if (!token_set_key(state, rest, position)) return false;

    const uint64_t seed = 2 * position->prefix.count + (position->reverse ? 1 : 0);
    return little_get64(message) == XXH3_64bits_withSeed(position->key.at, position->key.count, seed);
}

bool token_read(struct lockstep_state *state, struct lockstep_bytes token, enum managed_keyspace keyspace,
                struct lockstep_range *position, uint32_t *ret_page_number)
{
    *ret_page_number = 0;
    if (token.count / 2 > TOKEN_BYTES_MAX) return false;
    if (token_read_encrypted(state, token, position, ret_page_number)) return true;
    if (!token_read_plain(state, token, position)) return false;

    /* If a query began at any key of its client's choice, that client could find each row's key by bisection. Whether
     * a key outside the range exists must not show either. */
    const struct managed_call *call = &managed_of_state(state)->call;
    if (call->may_change || !scan_range_contains(position, position->key)) return true;
    return call->map->get(call->map, keyspace, position->key).at != NULL;
}
