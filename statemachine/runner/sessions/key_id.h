/* SPDX-License-Identifier: Apache-2.0 */
/* key_id.h - how a command in the log carries an idempotency key. Any thread; pure functions.
 *
 * The key takes the place of the session's id and the seq. An ordinary key has an odd seq. A "dated key" has the text
 * lockstep-MILLISECONDS-RANDOM, and an even seq whose upper bits are the date. Lookups compare only the other bits, so
 * a key that was applied before the cluster had dated keys is still found afterwards.
 *
 * An id depends on the client's name. A dated key whose random part is too long to repeat by chance counts for all
 * clients instead. From format level 700, its command also carries the "shared id": the id that the key has for a client
 * without a name. The key is stored under the shared id, and is looked up under both, because a copy from before that
 * level is stored under the first. For a proxy's caller, all this begins at level 800. A client without a name needs no
 * second id. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_KEY_ID_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_KEY_ID_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    KEY_TEXT_BYTES_MAX = 128,
    KEY_DATE_SHIFT = 22,
    KEY_SHARED_RANDOM_BYTES_MIN = 32, /* as in the keys that the client libraries generate */
    KEY_SHARED_FORMAT_LEVEL = 700,
    KEY_SHARED_BY_CALLERS_FORMAT_LEVEL = 800,
};

/* Whose commands may carry a shared id. Followers send these numbers to the leader. */
enum key_sharing { KEY_SHARING_NONE, KEY_SHARING_EXCEPT_CALLERS, KEY_SHARING_ALL };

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

/* The date in a key's text, in ms since 1970; 0 = the key is an ordinary key. */
uint64_t key_text_date_ms(const char *text, size_t text_bytes);

/* The shared id of a client's key, without the date; zero = it has none. The arguments are those of key_id_of(). */
struct key_id key_shared_id_of(const char *client, const char *text, size_t text_bytes);

enum key_sharing key_sharing_at(uint32_t format_level);
/* client: as for key_id_of() */
bool key_sharing_includes(enum key_sharing sharing, const char *client);

/* The bits of a seq that a key has both with and without its date. */
static inline uint64_t key_seq_common(uint64_t seq)
{
    return seq & ((UINT64_C(1) << KEY_DATE_SHIFT) - 2);
}

/* Put a result of key_text_date_ms(), which must not be 0, into a key's seq. */
static inline uint64_t key_seq_with_date(uint64_t seq, uint64_t date_ms)
{
    return date_ms << KEY_DATE_SHIFT | key_seq_common(seq);
}

static inline bool key_seq_is_dated(uint64_t seq)
{
    return seq % 2 == 0;
}

/* The date that key_seq_with_date() has put into a seq. It outlasts key_seq_as_ordinary(). */
static inline uint64_t key_seq_date_ms(uint64_t seq)
{
    return seq >> KEY_DATE_SHIFT;
}

/* The seq under which a key is stored if its date does not count. */
static inline uint64_t key_seq_as_ordinary(uint64_t seq)
{
    return seq | 1;
}

/* Whether key_id_of() can return this id. */
static inline bool key_id_is_valid(struct key_id id)
{
    return id.session >> 62 == 2 && !key_seq_is_dated(id.seq);
}

/* A hash of the payload of a service's command, which is a path, a zero and a message. The order of the fields does
 * not count, nor that of the entries of a map. Any thread. O(bytes) */
uint64_t key_call_hash(const uint8_t *payload, size_t bytes);

#endif
