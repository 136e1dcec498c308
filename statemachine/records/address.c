/* SPDX-License-Identifier: Apache-2.0 */
/* address.c - validates entity keys, and converts addresses (TYPE/KEY) to and from their percent-encoded form. A key
 * may contain spaces, so an address must be encoded wherever it is one word in a line of text. See address.h. */
#include "statemachine/records/address.h"

#include <assert.h>

#include "base/text.h"

static_assert(ADDRESS_BYTES <= UINT8_MAX, "an address is the key of a system row");
static_assert(LOCKSTEP_KEY_BYTES_MAX == 200, "key_flaw() names the limit");

const char *key_flaw(struct slice key)
{
    if (key.size == 0) return "the key is empty";
    if (key.size > LOCKSTEP_KEY_BYTES_MAX) return "the key has more than 200 bytes";

    for (const uint8_t *at = (const uint8_t *)key.data, *end = at + key.size; at < end; at++) {
        if (*at > 0 && *at < 0x80) continue;
        if (*at == 0) return "the key has the character U+0000";

        size_t count = text_utf8_bytes(at, (size_t)(end - at));
        if (count == 0) return "the key is not UTF-8";
        at += count - 1;
    }
    return NULL;
}

void address_set(struct address *address, struct slice plain)
{
    if (plain.size >= ADDRESS_BYTES) plain.size = ADDRESS_BYTES - 1;

    const size_t type_bytes = slice_before(plain, '/').size;
    address->bytes = (uint8_t)plain.size;
    address->key_at = (uint8_t)(type_bytes < plain.size ? type_bytes + 1 : type_bytes);
    *(char *)mempcpy(address->text, plain.data, plain.size) = 0;
}

bool address_decode(struct address *address, struct slice text)
{
    size_t bytes = 0, key_at = 0;
    bool is_sound = true;

    for (const char *at = text.data, *end = at + text.size; at < end && bytes < ADDRESS_BYTES - 1;) {
        char plain;
        if (!text_take_percent(&at, end, &plain)) is_sound = false;

        address->text[bytes++] = plain;
        if (plain == '/' && key_at == 0) key_at = bytes;
    }

    address->text[bytes] = 0;
    address->bytes = (uint8_t)bytes;
    address->key_at = (uint8_t)(key_at != 0 ? key_at : bytes);
    return is_sound;
}

char *format_address(char *to, const struct address *address)
{
    for (const uint8_t *at = (const uint8_t *)address->text, *end = at + address->bytes; at < end; at++) {
        /* Escape '%' and every character that would end a word for scan_word(). */
        if (*at > ' ' && *at != 0x7f && *at != '%' && *at != '{')
            *to++ = (char)*at;
        else
            to = text_write_percent(to, *at);
    }
    return to;
}
