/* SPDX-License-Identifier: Apache-2.0 */
/* message.h - messages: their envelopes and texts, the queue of a command's messages, and their cause. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_ACTORS_MESSAGE_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_ACTORS_MESSAGE_H

#include "extensions/entities/runtime/store/buckets.h"

/* The kinds of envelopes after those of enum lockstep_rule_kind. */
enum { ENVELOPE_CONTROL = LOCKSTEP_QUERY + 1, ENVELOPE_REPLY, ENVELOPE_ANSWER, ENVELOPE_JOB };

#define INCARNATION_ENDED UINT64_MAX /* the entity had ended or restarted before the message was kept */

/* A message without its record. */
struct envelope {
    uint32_t kind;
    int32_t code;          /* of the rejection, in a LOCKSTEP_RETURN or an ENVELOPE_REPLY */
    uint64_t reply_number; /* only of an ENVELOPE_REPLY */
    const struct lockstep_layout *layout;
    uint32_t record_at; /* in run_queue.records */
    bool is_request;    /* the message is the client's own, of the current command */
    /* Of the sender of a job, or of a message that can come back (Y25). For other kinds, of the only entity that may
     * get the message. 0 = none. An envelope holds one reference to that entity's incarnation (senders.c) until
     * run_queue_settle(). */
    uint64_t incarnation;
    struct address from, to; /* must be last; to.text of an ENVELOPE_JOB is the queue's name */
};

/* --- message.c --- */

/* The messages that lockstep itself defines. A timer's message names the phase, for the case of a dead letter. */
extern const struct lockstep_layout layout_of_timer, layout_of_fault, layout_of_resume, layout_of_restart,
    layout_of_end;

/* From a type and a key, or from TYPE/KEY (Y1). These accept an unknown type. */
int32_t address_make(struct entities *e, struct slice type, struct slice key, struct address *ret);
int32_t address_read(struct entities *e, struct slice text, struct address *ret);
int32_t address_check_type(struct entities *e, const struct address *address);
void address_of_row(const struct entities *e, const struct row *row, struct address *ret);

/* Read a message into envelope->layout and a record, for the envelope's kind and receiver.
 * is_kept  Y24: another version, or a worker, may have written the message */
int32_t message_read(struct entities *e, struct slice name, struct slice fields, bool is_kept,
                     struct envelope *envelope, struct record_capacity *ret);

/* The same for a kept text "NAME {FIELDS}". */
int32_t message_read_kept(struct entities *e, struct slice message, struct envelope *envelope,
                          struct record_capacity *ret);

/* Write "NAME {FIELDS}" to a buffer of ROW_BYTES_MAX. */
struct slice message_format(char *to, const struct lockstep_layout *layout, const void *record);

/* Encode an AskResponse. layout: NULL = there is no answer. */
char *message_write_reply(struct entities *e, char *to, const char *phase, const struct lockstep_layout *layout,
                          const void *answer);
int32_t message_refuse_answer(struct entities *e, const struct lockstep_layout *given,
                              const struct lockstep_layout *declared);

/* Add to `why` the names of the messages or queries that the envelope's receiver takes from its sender in this
 * phase, or in LOCKSTEP_ANY. */
void message_name_choices(struct entities *e, const struct envelope *envelope, uint32_t phase);

/* Write "KIND FROM TO CODE NAME {FIELDS}". A returned message keeps the code with which it came back. */
char *envelope_format(char *to, const struct envelope *envelope, int32_t code, struct slice message);

/* Read such a text up to its message, and return the message. */
struct slice envelope_read(struct entities *e, struct slice text, uint64_t incarnation, struct envelope *ret);

/* The same for a client. The result points into the text and into `addresses`. */
struct pb_kept_message envelope_describe(struct slice text, struct address addresses[2]);

/* Read an address from a system row. Any other text gives nobody's address, of an unknown type. */
void address_read_kept(struct entities *e, struct slice text, struct address *ret);

/* The kind of the rules that take this message. */
static inline uint32_t envelope_rule_kind(const struct envelope *envelope)
{
    return envelope->kind == ENVELOPE_ANSWER ? LOCKSTEP_MESSAGE : envelope->kind;
}

/* The most private rules that the sender may use (Y35). */
static inline enum lockstep_access envelope_access(const struct entities *e, const struct envelope *envelope)
{
    if (envelope->kind == ENVELOPE_ANSWER) return LOCKSTEP_WORKERS;
    return envelope->is_request && !e->is_for_operator ? LOCKSTEP_PUBLIC : LOCKSTEP_ENTITIES_ONLY;
}

/* An envelope from nobody to nobody. Addresses are large, so this and envelope_copy() touch only the bytes that
 * count. */
static inline void envelope_begin(struct envelope *envelope, uint32_t kind, const struct lockstep_layout *layout)
{
    memset(envelope, 0, offsetof(struct envelope, from));
    envelope->kind = kind;
    envelope->layout = layout;
    envelope->from.bytes = envelope->to.bytes = 0;
    envelope->from.text[0] = envelope->to.text[0] = 0;
}

static inline void envelope_copy(struct envelope *to, const struct envelope *from)
{
    memcpy(to, from, offsetof(struct envelope, from));
    address_copy(&to->from, &from->from);
    address_copy(&to->to, &from->to);
}

/* --- senders.c --- */

/* Take references to the current entity at this address, and return its incarnation (Y25). */
uint64_t sender_hold(struct entities *e, const struct address *address, uint64_t references);

/* Does nothing if that incarnation has ended. */
void sender_release(struct entities *e, const struct address *address, uint64_t incarnation, uint64_t references);

/* The entity ends or restarts. */
void sender_end(struct entities *e, const struct address *address);
bool sender_is_present(const struct entities *e, const struct address *address, uint64_t incarnation);

/* While a message from an address waits, all later messages from that address wait, too (Y7). change: 1 or -1. */
void sender_count_waiting(struct entities *e, const struct address *address, int change);
bool sender_has_waiting(const struct entities *e, const struct address *address);

/* Take over the incarnation from the key and the record of another shard's row. */
void sender_unpack(struct entities *e, struct slice key, struct slice record);

/* --- run_queue.c --- */

/* The messages that a command or a tick has still to handle, and the budget of that command. */
struct run_queue {
    struct buffer envelopes, records;
    size_t count;          /* of the messages of the current command or tick, also those that are handled */
    uint32_t turns, steps; /* that were taken; steps are counted only in the sandbox */
    uint64_t begun_bytes;  /* the usage before the command */
    uint64_t begun_written_bytes;
    uint64_t mix_seed;
};

/* A command or a tick begins, with a full budget. */
void run_queue_begin(struct entities *e);
bool run_queue_has_budget(const struct entities *e);

/* Add a message to the queue. Returns the copy of the record; NULL = out of memory, which is fatal. */
void *run_queue_post(struct entities *e, struct envelope *envelope, const void *record);

/* Take back, or make final, all messages since the queue had this count (Y3). They have one sender. */
void run_queue_withdraw(struct entities *e, size_t count);
void run_queue_commit(struct entities *e, size_t count, bool sender_ends);

/* Show each of those messages to `removes`, and remove the messages for which it returns true. */
void run_queue_sift(struct entities *e, size_t count,
                    bool (*removes)(struct entities *e, const struct envelope *envelope, const void *record,
                                    void *context),
                    void *context);

/* Account for `copies` copies of a message that were handled, or dropped by an operator (Y27). */
void run_queue_settle(struct entities *e, const struct envelope *envelope, uint64_t copies);

/* Take the next message out of the queue. false = the queue is empty. */
bool run_queue_take(struct entities *e, struct envelope *ret, struct record_capacity *ret_record);

/* Do some work as a dry run, without events, and undo it. Returns whether the work increases the usage without
 * reducing the number of entities. */
bool run_queue_would_grow(struct entities *e, void (*work)(struct entities *e, const void *context),
                          const void *context);

/* --- causes.c --- */

/* The command or timer that messages stem from. It is a system row only while some of them wait. */
struct cause {
    uint64_t messages; /* and jobs that the cause has led to */
    /* Of a delivery, an estimate of the messages that its cascade has on all shards; and `messages` at its arrival. */
    uint64_t fan_out, arrived;
    uint64_t cascade; /* the same on all shards; 0 until a message leaves for another shard */
    uint64_t number;  /* of the system row. 0 = there is none, and the members below have no meaning */
    uint64_t waiting, waiting_bytes;
    char client[CLIENT_NAME_BYTES];
};

#define CAUSE_FILLED_STATE (UINT64_C(1) << 63) /* in cause.messages: beyond every total */

static inline void cause_end(struct cause *cause)
{
    cause->messages = cause->fan_out = cause->arrived = cause->cascade = cause->number = 0;
}

/* If the cause has filled the state, remember its cascade; if its cascade is remembered, the cause ends too. */
void cause_match_cascade(struct entities *e, struct cause *cause);

/* Store the current cause if it has waiting messages, or forget it. */
void cause_leave(struct entities *e);

/* Write "INCARNATION CAUSED FAN_OUT CASCADE ENVELOPE", a tab and the client's name: a message with all that another
 * shard needs.
 * caused  the messages that the message's cause has led to */
char *message_format_carried(struct entities *e, char *to, const struct envelope *envelope, uint64_t caused,
                             struct slice message);

/* Read such a text, which is untrusted, and make its client and its cause the current ones. false = the text is no
 * message. */
bool message_read_carried(struct entities *e, struct slice text, struct envelope *ret, struct slice *ret_message);

/* The same for a client, as envelope_describe(). */
struct pb_kept_message message_describe_carried(struct slice text, struct address addresses[2]);

#endif
