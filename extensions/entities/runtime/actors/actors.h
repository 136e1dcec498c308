/* SPDX-License-Identifier: Apache-2.0 */
/* actors.h - turns, and the work that they leave: replies, waiting messages, dead letters, jobs and the outbox. Each
 * module calls only those before it in this header. The functions named _on_ are members of struct background_hooks. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_ACTORS_ACTORS_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_ACTORS_ACTORS_H

#include "extensions/entities/runtime/actors/message.h"

/* --- kept.c --- */

/* Keep the result of a deferred reply, which is found only with the same hash of a client's name. */
void kept_add_result(struct entities *e, struct slice key, uint32_t client, struct kept_id id, int32_t code,
                     struct slice reply);
bool kept_find_result(const struct entities *e, struct slice key, uint32_t client, struct runtime_answer *ret);
int entities_recall_key(void *machine, const struct lockstep_command *command, struct runtime_answer *ret);
struct kept_id kept_id_of(const struct lockstep_command *command);
/* The id of the current Ask's key, for kept_start_key_timer() and kept_add_result(). */
struct kept_id kept_id_for_later(const struct entities *e);

/* For a message with an idempotency key that is not a retry (Y34): kept_check_key() rejects a key that is in use,
 * and kept_add_key() stores the current reply. */
int32_t kept_check_key(struct entities *e, const struct address *address);
void kept_add_key(struct entities *e, const struct address *address, uint64_t meaning, int32_t code);

/* A hash of a message that was read, which does not depend on the message's spelling. */
uint64_t kept_meaning_of(const struct envelope *envelope, const void *record);

/* The key of a pending reply does not expire. Start its timer, now that the result has arrived. Does nothing if `id`
 * is zero. */
void kept_start_key_timer(struct entities *e, const struct address *address, struct kept_id id);

/* An outage or a rewind lies between the previous command at `old_ns` and this command. */
void kept_pause(struct entities *e, uint64_t old_ns);

/* When kept_forget() has work; NEVER = there is none. */
uint64_t kept_due_ns(const struct entities *e);
void kept_forget(struct entities *e);

/* For a move: from the timer of a kept row to the time that the row has left, and back. */
uint64_t kept_time_left_ns(const struct entities *e, uint64_t due_ns);
void kept_unpack(const struct entities *e, struct row *row, char *record);

/* --- replies.c --- */

/* The record of an ENVELOPE_REPLY that has a code. */
struct refusal {
    int32_t code;
    char why[WHY_BYTES];
};

/* A deferred reply for which a client waits (Y32). */
struct pending {
    uint64_t number;
    uint64_t deadline_ns;    /* 0 = the reply is settled */
    uint32_t client, answer; /* hashes of the names of the client, and of the answer that its rule declares or 0 */
    struct kept_id key;
};

/* Build the key under which a settled reply is kept: the entity's address followed by the reply's number. */
struct slice replies_result_key(const struct address *address, uint64_t number, char ret[UINT8_MAX]);

struct replies *replies_open(void); /* for free(); NULL = out of memory */

/* Defer the reply to the client's request that is being handled. `answer` is the layout that the rule declares, or
 * NULL. */
int32_t replies_defer(struct entities *e, const struct address *address, const struct lockstep_layout *answer,
                      uint64_t timeout_ns, struct pending *ret);

/* Validate, and then deliver, the replies that a turn has posted since the run queue had `count` messages. Call
 * replies_commit() directly after replies_check(), and only if the turn succeeded. `deferred` is the reply that this
 * turn has deferred, or all zero. */
int32_t replies_check(struct entities *e, const struct address *address, size_t count, const struct pending *deferred);
void replies_commit(struct entities *e, const struct address *address, size_t count, const struct pending *deferred,
                    const char *phase);

/* Whether the current command's turn has deferred its reply. */
bool replies_are_deferred(const struct entities *e);

/* The messages of a request with a deferred reply are handled. Write the command's reply, and return its code. */
int32_t replies_conclude(struct entities *e);

/* The entity ends or restarts. */
void replies_end(struct entities *e, const struct address *address);

/* The timer of a SYSTEM_ROW_PENDING has fired. */
void replies_timer(struct entities *e, const struct row *row);

/* Let each reply in such a row keep the time that it had left (BG3). Returns the row's timer. */
uint64_t replies_rewind(const struct rewind *rewind, char *record, size_t bytes);

/* The record of a SYSTEM_ROW_PENDING arrives in the shard (1), or leaves the shard (-1). */
void replies_account(struct entities *e, const char *record, size_t bytes, int sign);
int32_t replies_query(struct entities *e, const struct pb_pending_reply *request);

/* --- supervision.c --- */

/* The receiver's turn was a fault: follow its behaviour's on_fault. Keeps `why`. */
void supervision_fault(struct entities *e, const struct envelope *envelope, const struct slot *slot);

/* Handle .resume, .restart or .end. *ret_phase is the entity's phase afterwards. */
int32_t supervision_control(struct entities *e, const struct envelope *envelope, const struct slot *slot,
                            uint32_t *ret_phase);

/* End an entity with this last record, and with it its incarnation and its pending replies. */
void supervision_end(struct entities *e, const struct address *address, const struct slot *slot, uint8_t phase,
                     const void *record);

/* --- turn.c --- */

struct turn *turn_open(struct entities *e); /* for free(); NULL = out of memory */

/* Let the receiver handle a message. New messages stay in the run queue. */
int32_t turn_take(struct entities *e, const struct envelope *envelope, const void *message);

/* The name of the phase after the last turn, which was done; and the reply of that turn. */
const char *turn_phase(const struct entities *e);
void turn_reply(struct entities *e);

/* --- waiting.c --- */

/* Keep a message of the current cause for a later tick. message: "NAME {FIELDS}". */
void waiting_add(struct entities *e, const struct envelope *envelope, struct slice message);

/* Since when the oldest message waits; NEVER = no message waits. */
uint64_t waiting_since_ns(const struct entities *e);
bool waiting_first_is_answer(struct entities *e);

/* Above twice the quota: whether the oldest message will become a dead letter without a turn. If the messages
 * of its cause have filled the state, this function ends that cause. */
bool waiting_ends_first_cause(struct entities *e);

/* Clamps the timestamp after a rewind (BG3). */
void waiting_rewind(const struct entities *e, char *record, size_t bytes);

/* Take a message out of the state, and make its cause and its client the current ones. The text is valid until the
 * next call. */
struct slice waiting_take(struct entities *e, uint64_t number, struct envelope *ret);

/* For a move: if the message with this number belongs to the bucket, remove it, write it to `to`, and return the
 * end. Otherwise return NULL. The second function adds such a message to the end of the list. */
char *waiting_pack(struct entities *e, char *to, uint64_t number, uint32_t bucket);
void waiting_unpack(struct entities *e, struct slice item, uint32_t bucket);
int32_t waiting_list(struct entities *e, uint64_t page);

/* --- dead_letters.c --- */

/* Keep a message, with the reason in `why`. message: "NAME {FIELDS}". */
void dead_letters_add(struct entities *e, const struct envelope *envelope, int32_t code, struct slice message);

/* As waiting_pack() and waiting_unpack(). A dead letter belongs to the bucket of its receiver, and gets a new id. */
char *dead_letters_pack(struct entities *e, char *to, uint64_t number, uint32_t bucket);
void dead_letters_unpack(struct entities *e, struct slice item);
int32_t dead_letters_resend(struct entities *e, uint64_t id);
int32_t dead_letters_drop(struct entities *e, const struct pb_drop_dead_letter_request *request);
struct pb_dead_letter dead_letters_on_describe(struct background *b, struct slice text);

/* --- jobs.c --- */

void jobs_post(struct entities *e, const struct envelope *envelope, const void *message);
int32_t jobs_answer(struct entities *e, const struct pb_finish_request *answer);

/* For a move: remove the job with this key, and write the head and the record of its item. false = there is no such
 * job. The second function adds such a job to the end of its queue. */
bool jobs_pack(struct entities *e, const char *key, struct row *ret_head, char *to);
void jobs_unpack(struct entities *e, const char *key, uint64_t due_ns, struct slice item);
struct pb_job jobs_on_describe(struct background *b, struct slice request);
enum job_return jobs_on_return(struct background *b, const struct job *job);
void jobs_on_discard(struct background *b, const struct job *job);

/* --- outbox.c. These functions need e->shards. --- */

/* The messages of the outbox by their receivers. Follows from the rows. */
struct outbox {
    uint64_t pairs[BUCKETS][BUCKETS / 64]; /* by the receiving bucket: a bit for each bucket with messages for it */
    uint32_t pair_counts[BUCKETS];
    uint64_t since_ns[BUCKETS]; /* the first of those messages, or the last confirmation; only for people */
};

struct bucket_pair {
    uint32_t from, to;
};

enum { OUTBOX_BATCH_MESSAGES_MAX = 4096 };

struct bucket_pair envelope_pair(const struct envelope *envelope);

/* How many messages of the pair its receiving bucket has handled (SH3). */
uint64_t handled_read(const struct entities *e, struct bucket_pair pair);
void handled_write(struct entities *e, struct bucket_pair pair, uint64_t handled);

/* Whether this message of a served bucket must go through the outbox. */
bool outbox_must_take(const struct entities *e, const struct envelope *envelope);

/* message  "NAME {FIELDS}" */
void outbox_add(struct entities *e, const struct envelope *envelope, struct slice message);

/* A row of any type arrives in the shard (1), or leaves the shard (-1). */
void outbox_account(struct entities *e, const struct row *head, const char *key, const void *record, int sign);
void outbox_restore(struct entities *e);

/* These functions also accept an unsharded cluster. */
int32_t outbox_read(struct entities *e, const struct pb_read_outbox_request *request);
int32_t outbox_confirm(struct entities *e, const struct pb_confirmation *confirmation);
int32_t outbox_list_counts(struct entities *e, struct pb_bucket_range range);
int32_t outbox_raise_counts(struct entities *e, struct pb_list pairs);

/* --- dispatcher.c --- */

/* Handle a message that was kept as text. dispatcher_drain() must follow.
 * is_blamed  the message has crashed the state machine, so no handler may run for it */
void dispatcher_deliver_kept(struct entities *e, struct envelope *envelope, struct slice message, bool is_blamed);

/* The same for the oldest waiting message. */
void dispatcher_deliver_waiting(struct entities *e, bool is_blamed);

/* Empty the run queue, which ends the current cause. may_deliver: false = all messages wait. */
void dispatcher_drain(struct entities *e, bool may_deliver);

/* --- tick.c --- */

/* When a tick has work; NEVER = there is none. */
uint64_t tick_due_ns(const struct entities *e);

/* The same for timers alone. */
uint64_t tick_timer_ns(const struct entities *e);

bool tick_on_has_budget(struct background *b);
bool tick_on_find_work(struct background *b, uint64_t *ret_mark);
void tick_on_do_work(struct background *b, bool is_blamed);

/* --- rewind.c (BG3) --- */

/* Log time has fallen from `old_ns` to e->time_ns. This takes the first step, which is enough for a small state. */
void rewind_begin(struct entities *e, uint64_t old_ns);

/* Adjust the next rows, while entities_are_rewinding(). */
void rewind_step(struct entities *e);

/* Read e->rewind_pass from a restored map. false = it is corrupt. */
bool rewind_restore(struct entities *e);

/* Adjust one row, whose record may change. Returns the row's timer. */
uint64_t rewind_row(const struct entities *e, const struct rewind *rewind, const struct row *row, char *record);

#endif
