/* SPDX-License-Identifier: Apache-2.0 */
/* address.c - see address.h. */
#include "statemachine/entities/address.h"

#include <assert.h>

#include "base/text.h"

static_assert(ADDRESS_BYTES <= UINT8_MAX, "an address is the key of a system cell");
static_assert(LOCKSTEP_KEY_BYTES_MAX == 200, "key_flaw() names the limit");

const char *key_flaw(struct word key)
{
    if (key.bytes == 0) return "the key is empty";
    if (key.bytes > LOCKSTEP_KEY_BYTES_MAX) return "the key has more than 200 bytes";
    for (const uint8_t *at = (const uint8_t *)key.text, *end = at + key.bytes; at < end;) {
        size_t count = *at < 0x80 ? *at != 0 : text_utf8_bytes(at, (size_t)(end - at));
        if (count == 0) return *at == 0 ? "the key has the character U+0000" : "the key is not UTF-8";
        at += count;
    }
    return NULL;
}

void address_split(struct word text, struct word *ret_type, struct word *ret_key)
{
    size_t slash = 0;
    while (slash < text.bytes && text.text[slash] != '/') slash++;
    size_t key_at = slash < text.bytes ? slash + 1 : slash;
    *ret_type = (struct word){text.text, slash};
    *ret_key = (struct word){text.text + key_at, text.bytes - key_at};
}

static void address_end(struct address *address, char *end)
{
    struct word type, key;
    address_split(word_between(address->text, end), &type, &key);
    *end = 0;
    address->bytes = (uint8_t)(end - address->text);
    address->key_at = (uint8_t)(key.text - address->text);
}

void address_set(struct address *address, struct word plain)
{
    address_end(address,
                mempcpy(address->text, plain.text, plain.bytes < ADDRESS_BYTES ? plain.bytes : ADDRESS_BYTES - 1));
}

bool address_decode(struct address *address, struct word text)
{
    const char *at = text.text, *end = at + text.bytes;
    char *to = address->text;
    bool is_sound = true;
    for (; at < end && to < address->text + ADDRESS_BYTES - 1; to++) {
        *to = *at++;
        if (*to != '%') continue;
        uint8_t byte;
        bool is_escape = end - at >= 2 && text_parse_hex(at, 2, &byte);
        if (is_escape) *to = (char)byte;
        at += is_escape ? 2 : 0;
        is_sound &= is_escape;
    }
    address_end(address, to);
    return is_sound;
}

char *format_address(char *to, const struct address *address)
{
    static const char digits[] = "0123456789ABCDEF";
    for (const uint8_t *at = (const uint8_t *)address->text, *end = at + address->bytes; at < end; at++) {
        if (*at > ' ' && *at != 0x7f && *at != '%' && *at != '{')
            *to++ = (char)*at;
        else
            to = mempcpy(to, (char[]){'%', digits[*at >> 4], digits[*at & 15]}, 3);
    }
    return to;
}
