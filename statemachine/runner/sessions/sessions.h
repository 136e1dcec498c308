/* SPDX-License-Identifier: Apache-2.0 */
/* sessions.h - remembers which commands of each client were applied, and the answers, so that a repeated
 * command is applied once.
 * This is replicated state: changes happen in log order and depend only on the log (positions, log time, session,
 * seq, replies of the state machine). So all replicas have the same sessions at the same index.
 * Thread: the state machine thread. Owns: the table of sessions, the idempotency keys (keys.h), and a ring of
 * replies for both. All have a fixed size.
 *
 *   session  {id, owner, last touch, highest seq, which of the last W seqs were seen}   at most sessions_max
 *   replies  | oldest ... | {session, seq, code, index, position, bytes} | newest |     the last replies_bytes of them
 *
 * Rules, defined in README.md: E1 unique-ids; E2 window; E3 seen-outlives-the-reply; E4 expiry; E5 no-eviction; E6
 * equal-bytes; E7 end-of-an-incarnation; E8 private-sessions; E9 session-quota; E11 once-by-key.
 * Source: Raft thesis 6.3; RIFL (Lee et al., SOSP 2015). */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_SESSIONS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_SESSIONS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/ids.h"
#include "base/reply.h"
#include "lockstep/machine.h"
#include "statemachine/runner/sessions/keys.h"

enum {
    SESSIONS_WINDOW_MAX = 1024,
    SESSIONS_MAX = 1 << 20,
    SESSIONS_REPLIES_BYTES_MIN = 4096,
    SESSIONS_CODE_QUOTA = 1, /* the code beside EFULL if the owner has reached its quota */
    SESSIONS_CODE_KEY = 2,   /* the code beside EFULL, EWINDOW or EINVAL from sessions_judge_key() */
};

/* These limits must be the same on all replicas, because they decide which commands are applied. */
struct session_limits {
    uint32_t window; /* W, 1 to SESSIONS_WINDOW_MAX */
    uint32_t sessions_max;
    uint64_t replies_bytes; /* a power of two. A reply larger than half of it is not kept */
    uint64_t expiry_ns;     /* in log time; above 0 */
    uint32_t keys_max;      /* 0 to KEYS_MAX */
};

/* The body of a reply from this file is valid until the sessions change. The reply's errors:
 * ENOTFOUND  there is no such session, or it belongs to another client (E8)
 * EWINDOW    seq is below the window (E2)
 * EREPLIED   the command was applied, but its reply is gone (E3)
 * ESKIPPED   the command was skipped (X7); if its reply is gone, position and body are empty
 * EINVAL     seq is 0 */

struct sessions;

/* The id of the session that the command at this position opens (E1). Never 0. Bit 63 is never set, because no
 * position comes near 2^62. */
static inline uint64_t session_id(uint64_t cluster_id, log_position position)
{
    return ((cluster_id | UINT64_C(1) << 62) ^ position) & ~(UINT64_C(1) << 63);
}

/* hash_key  a secret, so that no client can choose ids or seqs that share a bucket (H12). No result depends on it.
 * Errors  EINVAL: a limit is out of range; ENOMEM.
 * Allocates memory for sessions_max sessions and replies_bytes of replies, with their hash buckets: 98 MiB for
 * 65,536 sessions and 64 MiB; and 168 MiB for a keys_max of 1,048,576. The system provides each page on first use. */
int sessions_open(const struct session_limits *limits, uint64_t hash_key, struct sessions **ret);
void sessions_close(struct sessions *sessions); /* accepts NULL */

/* Call this at the beginning of each entry. Log time becomes time_ns, and expired sessions end. A second call for
 * the same entry changes nothing.
 * touches_all  touch every session first, so that none expires. Log time that moves backwards has the same effect. */
void sessions_entry(struct sessions *sessions, bool touches_all, uint64_t time_ns);

/* The log time of the last entry that touched all sessions; 0 = there was none. */
uint64_t sessions_resumed_ns(const struct sessions *sessions);

/* In the following functions, `client` is the caller's name as in a command; "" = no name.
 * Open the session `id` (E1) for this client. EFULL; EINVAL: the id is not valid, or a session with this id is open.
 * address  E9: the session of a client without a name counts for this text; may be "" */
int sessions_begin(struct sessions *sessions, uint64_t id, const char *client, const char *address);

/* sessions_keep() touches a session, sessions_end() ends it. ENOTFOUND */
int sessions_keep(struct sessions *sessions, uint64_t id, const char *client);
int sessions_end(struct sessions *sessions, uint64_t id, const char *client);
void sessions_end_all(struct sessions *sessions); /* for E7. The keys stay. */

/* Decide whether to apply (session, seq) now. true = apply the command: it counts as seen, and sessions_answered()
 * must follow. false = do not apply it: *ret is the answer. Touches the session. O(1) */
bool sessions_judge(struct sessions *sessions, uint64_t session, const char *client, uint64_t seq, struct reply *ret);

/* The ids of a command's idempotency key, as key_id.h describes them. Both have the date, or neither has. */
struct key_ids {
    struct key_id own;
    struct key_id shared; /* zero = there is none */
};

/* The same for a command with session_is_key(). The errors in *ret:
 * EINVAL    the key belongs to another request
 * EFULL     the client has used its share of ordinary keys
 * EWINDOW   the key's date is too old (E12); the body is keys_window_ns(), in 8 bytes
 * EREPLIED  as above, but with the first copy's position and code; also if that copy was another client's
 * ESKIPPED  as above */
bool sessions_judge_key(struct sessions *sessions, struct key_ids ids, const char *client, const void *request,
                        size_t request_bytes, struct reply *ret);
/* A command with this key will probably be judged next. This only affects speed. */
void sessions_prefetch_key(const struct sessions *sessions, struct key_ids ids, const char *client);
/* The verdict about the key that was judged last; KEY_ADMITTED if the table had that key. */
enum key_verdict sessions_key_verdict(const struct sessions *sessions);
/* The answer to a command whose key is rejected. window_ns must stay valid for as long as the answer. */
struct reply sessions_key_rejection(enum key_verdict verdict, const uint64_t *window_ns);
bool sessions_have_key(const struct sessions *sessions, struct key_ids ids);

/* Keep the state machine's answer to the command that one of these has just accepted. answer->error must be 0 or
 * ESKIPPED. The reply is copied. Session 0: nothing is kept, but a skipped command is counted. */
void sessions_answered(struct sessions *sessions, uint64_t session, uint64_t seq, const struct reply *answer);

/* See the functions in keys.h. Set the format level and the retention of a snapshot before sessions_read(). */
void sessions_set_format_level(struct sessions *sessions, uint32_t format_level);
void sessions_set_key_retention(struct sessions *sessions, uint64_t retention_ns);
uint64_t sessions_key_retention_ns(const struct sessions *sessions);

/* How many commands were skipped since the first entry of the log (X7). Repetitions do not count. */
uint64_t sessions_skipped_count(const struct sessions *sessions);

/* The log time at which the next session expires; UINT64_MAX = there is none. */
uint64_t sessions_due_ns(const struct sessions *sessions);
uint32_t sessions_count(const struct sessions *sessions);
uint32_t sessions_key_count(const struct sessions *sessions);

/* How many open sessions count for this client and address (E9). */
uint32_t sessions_count_owned(const struct sessions *sessions, const char *client, const char *address);

/* The hash of all sessions and keys. O(1). Zero if there is none. */
struct lockstep_hash sessions_hash(const struct sessions *sessions);

/* Convert the state to bytes while commands continue:
 * 1  sessions_freeze() marks the current state. O(1), except for memory in proportion to the number of sessions and
 *    keys. ENOMEM: nothing was frozen.
 * 2  sessions_freeze_step() writes at most `bytes` of the state, which must be SESSIONS_STEP_BYTES_MIN or more. Repeat
 *    until it returns true.
 * 3  sessions_thaw() returns the bytes, which the caller must free. */
enum { SESSIONS_STEP_BYTES_MIN = 512 };
int sessions_freeze(struct sessions *sessions);
bool sessions_freeze_step(struct sessions *sessions, uint64_t bytes);
uint8_t *sessions_thaw(struct sessions *sessions, uint64_t *ret_bytes);

/* Upper bounds: of the memory that sessions_freeze() would take now, and of the bytes that sessions_thaw() ever
 * returns. */
uint64_t sessions_freeze_bytes(const struct sessions *sessions);
uint64_t sessions_state_bytes_max(const struct session_limits *limits);

/* Fill an empty table from such bytes. After an error the table is empty. ECORRUPT; EVERSION: written by a newer
 * version; EFOREIGN: the limits are different. */
int sessions_read(struct sessions *sessions, const uint8_t *from, uint64_t bytes);

#endif
