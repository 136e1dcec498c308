/* SPDX-License-Identifier: Apache-2.0 */
/* keys.h - remembers the idempotency keys of applied commands, and decides whether a new key may be added.
 * This is replicated state, and part of the sessions: sessions.c calls the table, and keeps the replies.
 * Thread: the state machine thread. Rules, defined in README.md: E11 once-by-key; E12 horizon. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_KEYS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_KEYS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/ids.h"
#include "lockstep/machine.h"
#include "statemachine/runner/sessions/key_id.h"
#include "statemachine/runner/sessions/key_ring.h"

enum {
    KEYS_MAX = 1 << 24,
    KEYS_PARKED_MAX = 16384, /* keys from fast clocks that are remembered after their retention */
};

/* The versions of the state as bytes, after FORMAT_LEVEL_FIRST. */
enum { KEYS_VERSION_WITH_DATES = 600, KEYS_VERSION_WITH_PARKING = 700 };

enum key_verdict {
    KEY_SHARE_NEAR, /* admitted, but the client has used half of its share */
    KEY_SHARE_USED, /* rejected: the client has used its share of ordinary keys */
    KEY_TOO_OLD,    /* rejected: a key with this date may have been forgotten */
    KEY_ADMITTED,
};

struct keys;

/* keys_max     0 to KEYS_MAX: the most dated keys, and the most ordinary keys that one client may hold
 * kept_ns_min  no younger ordinary key is forgotten, whatever the retention
 * hash_key     as for sessions_open()
 * NULL = no memory. Maps up to 195 bytes for each of keys_max. The system provides each page on first use. */
struct keys *keys_open(uint32_t keys_max, uint64_t kept_ns_min, uint64_t hash_key);
void keys_close(struct keys *keys); /* accepts NULL */

/* Adopt the retention of the cluster's configuration. While it is 0, the table works as in version 0.5: it has no
 * dated keys and no shares, and holds keys_max keys. A longer retention does not cover keys that have outlived the
 * previous one. */
void keys_set_retention(struct keys *keys, uint64_t retention_ns);
/* Adopt the format level of the configuration. Below 700, no key is parked. */
void keys_set_format_level(struct keys *keys, uint32_t format_level);
/* For how long a new ordinary key is guaranteed; 0 = the configuration has no retention. */
uint64_t keys_retention_ns(const struct keys *keys);

/* Advance the table's clock, and forget the keys that are then too old. time_ns: log time, as in all functions. */
void keys_pass_time(struct keys *keys, uint64_t passed_ns, uint64_t time_ns);
/* Log time has moved back to time_ns. */
void keys_rewind(struct keys *keys, uint64_t time_ns);

/* NULL = the table lacks this key. Valid until the table changes. O(1) */
const struct key *keys_find(const struct keys *keys, struct key_id id);

/* The dated or ordinary key of the command at this position; NULL = there is none. O(log keys) */
const struct key *keys_find_position(const struct keys *keys, bool is_dated, log_position position);

/* This key will probably be searched soon. This only affects speed. */
void keys_prefetch(const struct keys *keys, struct key_id id);

/* Decide about a key that the table lacks, and make space for it. client: the name as in a command. */
enum key_verdict keys_admit(struct keys *keys, struct key_id id, const char *client, uint64_t time_ns);

/* Add the key that was admitted last, with all members of `key` but its id. Positions must rise. Returns the id under which
 * the key is stored. */
struct key_id keys_add(struct keys *keys, struct key key);

/* The table has every key that was added less than this long ago. */
uint64_t keys_window_ns(const struct keys *keys);

uint32_t keys_count(const struct keys *keys);

/* The position of the oldest dated or ordinary key; UINT64_MAX = there is none. The table has every later key of that
 * kind. Parked keys do not count, and are older than every ordinary key. */
log_position keys_first_position(const struct keys *keys, bool is_dated);
struct lockstep_hash keys_hash(const struct keys *keys); /* O(1). Zero if there never was a key. */

/* The layout and the size of the current state as bytes, and the largest size of any state. */
uint32_t keys_state_version(const struct keys *keys);
uint64_t keys_state_bytes(const struct keys *keys);
uint64_t keys_state_bytes_max(uint32_t keys_max);

/* Begin to write the current state to `to`, while the table continues to change. Then call keys_freeze_step() until
 * it returns true. A step writes at most *bytes, and subtracts what it has written. */
void keys_freeze(struct keys *keys, uint8_t *to);
bool keys_freeze_step(struct keys *keys, uint64_t *bytes);

/* Where the keys are in such bytes of version 600 or later: first the ordinary keys with their tags, then the dated
 * keys. Parked keys come before first_offset. */
struct key_layout {
    uint64_t first_offset, ordinary_count, dated_count;
};
struct key_layout keys_layout_at(uint32_t version, const uint8_t *bytes, uint64_t state_offset);

/* Fill an empty table from the beginning of such bytes. Returns how many bytes were read. 0 = they are corrupt: call
 * keys_clear(). */
uint64_t keys_read(struct keys *keys, uint32_t version, const uint8_t *from, uint64_t bytes);
void keys_clear(struct keys *keys);

#endif
