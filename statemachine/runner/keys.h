/* SPDX-License-Identifier: Apache-2.0 */
/* keys.h - remembers the idempotency keys of applied commands, from the oldest to the newest.
 * This is replicated state, and part of the sessions: sessions.c calls the table, and keeps the replies.
 * Thread: the state machine thread. Rule, defined in README.md: E11 once-by-key. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_KEYS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_KEYS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/ids.h"
#include "lockstep/machine.h"

#define KEYS_KEPT_NS UINT64_C(3600000000000)
enum { KEYS_MAX = 1 << 24, KEY_TEXT_BYTES_MAX = 128 };

/* A key in a command, in place of a session's id and a seq. */
struct key_id {
    uint64_t session, seq;
};

/* Whether a command with this session has a key. No session's id has bit 63 (E1). */
static inline bool session_is_key(uint64_t session)
{
    return session >> 63 != 0;
}

/* The id of a client's key: 126 bits of a SHA-256. Its seq is never 0. Any thread.
 * client      the name as in a command; NULL or "" = no name
 * text_bytes  at most KEY_TEXT_BYTES_MAX */
struct key_id key_id_of(const char *client, const void *text, size_t text_bytes);

/* A hash of the payload of a service's command, which is a path, a zero and a message. The order of the fields does
 * not count, nor that of the entries of a map. Any thread. O(bytes) */
uint64_t key_call_hash(const uint8_t *payload, size_t bytes);

/* A key, in the table and in a snapshot. */
struct key {
    struct key_id id;
    log_position position; /* of the command that was applied */
    uint64_t added_ns;     /* on the table's clock; set by keys_add() */
    uint32_t request_hash;
    int32_t code; /* of the answer; or LOCKSTEP_ESKIPPED */
};

struct keys;

/* keys_max     0 to KEYS_MAX
 * kept_ns_min  no younger key is forgotten
 * hash_key     as for sessions_open()
 * NULL = no memory. Allocates up to 64 bytes for each key. The system provides each page on first use. */
struct keys *keys_open(uint32_t keys_max, uint64_t kept_ns_min, uint64_t hash_key);
void keys_close(struct keys *keys); /* accepts NULL */

/* Advance the table's clock, and forget the keys that are then too old. */
void keys_pass_time(struct keys *keys, uint64_t passed_ns);

/* NULL = the table lacks this key. Valid until the table changes. O(1) */
const struct key *keys_find(const struct keys *keys, struct key_id id);

/* Make space for one key: a full table forgets its oldest. false = that key is too young. */
bool keys_make_space(struct keys *keys);

/* Add a key that the table lacks, after keys_make_space(). Positions must rise. */
void keys_add(struct keys *keys, struct key key);

uint32_t keys_count(const struct keys *keys);

/* The position of the oldest key; UINT64_MAX = there is none. The table has the key of every later command. */
log_position keys_first_position(const struct keys *keys);
struct lockstep_hash keys_hash(const struct keys *keys); /* O(1). Zero if there is no key. */

/* The size of a table with `count` keys as bytes. */
uint64_t keys_state_bytes(uint32_t count);

/* Begin to write the current state to `to`, while the table continues to change. Then call keys_freeze_step() until
 * it returns true. A step writes at most *bytes, and subtracts what it has written. */
void keys_freeze(struct keys *keys, uint8_t *to);
bool keys_freeze_step(struct keys *keys, uint64_t *bytes);

/* Fill an empty table from the beginning of such bytes. ECORRUPT: call keys_clear(). */
int keys_read(struct keys *keys, const uint8_t *from, uint64_t bytes);
void keys_clear(struct keys *keys);

#endif
