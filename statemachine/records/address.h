/* SPDX-License-Identifier: Apache-2.0 */
/* address.h - the address of an entity, TYPE/KEY, and its spelling as one word of a longer text. Pure functions; any
 * thread.
 *
 *     the plain address, in rows, turns, requests and events         room/50% off
 *     its spelling in system rows, and in lines for people           room/50%25%20off
 * Source: RFC 3986, 2.1 (percent-encoding). */
#ifndef LOCKSTEP_STATEMACHINE_RECORDS_ADDRESS_H
#define LOCKSTEP_STATEMACHINE_RECORDS_ADDRESS_H

#include "base/bucket.h"
#include "lockstep/entity.h"
#include "statemachine/records/json.h"

enum {
    /* One byte more than the longest address, so that truncation never makes a wrong address valid; and a final 0. */
    ADDRESS_BYTES = LOCKSTEP_WORD_BYTES + LOCKSTEP_KEY_BYTES_MAX + 2,
    ADDRESS_ENCODED_BYTES = 3 * ADDRESS_BYTES,
};

struct address {
    uint8_t bytes;  /* of the text; 0 = nobody: a client, a worker or a timer */
    uint8_t key_at; /* where the key begins in the text */
    uint8_t type;   /* the number of the type in the state machine; may be TYPE_UNKNOWN */
    char text[ADDRESS_BYTES];
};

/* What is wrong with a plain key, as in "the key is empty". NULL = the key is valid. */
const char *key_flaw(struct slice key);

/* Fill in all but the type's number from a plain text, which is truncated to fit. Nothing is checked. Without a '/'
 * the key is empty. */
void address_set(struct address *address, struct slice plain);

/* The same from a percent-encoded text. false = a % lacks its two hex digits; that % is then taken as it is. */
bool address_decode(struct address *address, struct slice text);

/* Write the address percent-encoded, without a final 0. Returns the end of the text. */
char *format_address(char *to, const struct address *address);

static inline struct slice address_text(const struct address *address)
{
    return (struct slice){address->text, address->bytes};
}

static inline struct slice address_key(const struct address *address)
{
    return (struct slice){address->text + address->key_at, (size_t)(address->bytes - address->key_at)};
}

static inline uint32_t address_bucket(const struct address *address)
{
    struct slice key = address_key(address);
    return bucket_of_key(key.data, key.size <= address->bytes ? key.size : 0); /* a chunk may lack an address */
}

static inline struct slice address_type(const struct address *address)
{
    bool has_slash = address->key_at > 0 && address->text[address->key_at - 1] == '/';
    return (struct slice){address->text, (size_t)(has_slash ? address->key_at - 1 : address->key_at)};
}

/* Most addresses are short, so this is faster than an assignment. */
static inline void address_copy(struct address *to, const struct address *from)
{
    enum { SHORT_BYTES = 32 };
    memcpy(to, from, SHORT_BYTES);
    if (offsetof(struct address, text) + from->bytes >= SHORT_BYTES) *to = *from;
}

#endif
