/* SPDX-License-Identifier: Apache-2.0 */
/* tokens.c - the page tokens of scans.
 *
 * A token is hex text: a checksum, and the rest of the last key after the range's prefix. The checksum also covers that
 * prefix and the direction, so a damaged token or one of another scan is an error. It is not a signature, and need not
 * be one: whatever the rest is, the scan stays within its prefix and its bounds.
 *
 * Thread: the state machine thread. Rule: TB2 complete-or-rejected. */
#include <xxhash.h>

#include "base/copy.h"
#include "base/text.h"
#include "statemachine/runtime/managed/tables/internal.h"

enum { TOKEN_CHECKSUM_DIGITS = 2 * sizeof(uint64_t) };

static uint64_t token_checksum(const struct lockstep_range *position)
{
    const uint64_t seed = 2 * position->prefix.count + (position->reverse ? 1 : 0);
    return XXH3_64bits_withSeed(position->key.at, position->key.count, seed);
}

bool token_read(struct lockstep_state *state, struct lockstep_bytes token, struct lockstep_range *position)
{
    if (token.count < TOKEN_CHECKSUM_DIGITS || token.count % 2 != 0) return false;

    const struct lockstep_bytes digits = bytes_after(token, TOKEN_CHECKSUM_DIGITS);
    const size_t key_bytes = position->prefix.count + digits.count / 2;
    uint8_t *key = key_bytes <= LOCKSTEP_STATE_KEY_BYTES_MAX ? lockstep_scratch(state, key_bytes) : NULL;
    if (key == NULL) return false;

    uint64_t checksum;
    uint8_t *rest = copy_bytes(key, position->prefix.at, position->prefix.count);
    position->key = (struct lockstep_bytes){key, key_bytes};
    return text_parse_hex(token.at, TOKEN_CHECKSUM_DIGITS, (uint8_t *)&checksum) &&
           text_parse_hex(digits.at, digits.count, rest) && checksum == token_checksum(position);
}

struct lockstep_bytes token_write(struct lockstep_state *state, const struct lockstep_range *position)
{
    const struct lockstep_bytes rest = bytes_after(position->key, position->prefix.count);
    const size_t digits = TOKEN_CHECKSUM_DIGITS + 2 * rest.count;
    char *token = lockstep_scratch(state, digits + 1);
    if (token == NULL) return lockstep_text("");

    const uint64_t checksum = token_checksum(position);
    *text_write_hex(text_write_hex(token, &checksum, sizeof checksum), rest.at, rest.count) = 0;
    return (struct lockstep_bytes){token, digits};
}
