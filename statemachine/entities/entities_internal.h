/* SPDX-License-Identifier: Apache-2.0 */
/* entities_internal.h - the parts of the entities' machine. Only the files of this folder include this header.
 * Thread: the machine's. A function that returns int32_t returns 0, or the code of a refusal with the reason in `why`. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_ENTITIES_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_ENTITIES_INTERNAL_H

#include <string.h>

#include "base/buffer.h"
#include "base/shard_map.h"
#include "statemachine/entities/records/address.h"
#include "statemachine/entities/store/rows.h"
#include "statemachine/entities/entities.h"
#include "statemachine/entities/records/json.h"
#include "statemachine/entities/records/scope.h"

enum {
    REPLY_BYTES_FULL = 256 << 10, /* a reply of this size takes no further line */
    LAYOUTS_REMEMBERED = 61,
    INDEXES_MAX = 8,                  /* of a type */
    CLIENT_NAME_BYTES = 64,           /* with the final zero */
    TURNS_MAX = 10000,                /* of a command or a tick */
    CAUSE_MESSAGES_DEFAULT = 1000000, /* that a command or a timer may cause in all */
};

/* The types of system rows, after the author's types. These numbers are part of a snapshot. */
enum {
    SYSTEM_ROW_FIRST = 224,
    SYSTEM_ROW_JOB = SYSTEM_ROW_FIRST,
    SYSTEM_ROW_QUEUE,
    SYSTEM_ROW_QUEUE_NAME,
    SYSTEM_ROW_DEAD_LETTER,
    SYSTEM_ROW_DEAD_LETTER_HASH,
    SYSTEM_ROW_WAITING,
    SYSTEM_ROW_CAUSE,
    SYSTEM_ROW_SENDER,
    SYSTEM_ROW_WORKER,
    SYSTEM_ROW_PENDING, /* this and the later types have no counter in the metadata */
    SYSTEM_ROW_SHARD,
    SYSTEM_ROW_BUCKET,
    SYSTEM_ROW_CHUNK,
    SYSTEM_ROW_OUTBOX,
    SYSTEM_ROW_SENT,
    SYSTEM_ROW_HANDLED,
    KEPT_ROW_RESULT,
    KEPT_ROW_KEY,
    TYPE_UNKNOWN
};

/* An entity's row.condition. The timer of an OVERDUE entity fired while the entity was stopped. */
enum condition { CONDITION_RUNNING, CONDITION_STOPPED, CONDITION_OVERDUE };

/* An order in which the entities of a type can be listed. */
struct index {
    char by[4 * LOCKSTEP_WORD_BYTES]; /* "key", or the path of a field */
    bool has_phase;                   /* each phase has an order of its own */
    struct lockstep_field field;      /* with its offset in the whole record; all 0 in an index by key */
    struct tree *tree;
};

/* A behaviour, prepared for turns. */
struct type {
    const struct lockstep_behaviour *behaviour;
    uint32_t phase_count, index_count;
    const struct lockstep_rule *timers[LOCKSTEP_PHASES_MAX]; /* by phase; NULL = the phase has no timer */
    uint64_t faults;                                         /* since the machine was opened; not state */
    uint64_t quiet_until_ns;                                 /* no fault is logged before this log time; not state */
    struct index indexes[INDEXES_MAX];
};

/* The kinds of envelopes after those of enum lockstep_rule_kind. */
enum { ENVELOPE_CONTROL = LOCKSTEP_QUERY + 1, ENVELOPE_REPLY, ENVELOPE_ANSWER, ENVELOPE_JOB };

#define INCARNATION_ENDED UINT64_MAX /* the entity had ended or restarted before the message was kept */

/* A message without its record. */
struct envelope {
    uint32_t kind;
    int32_t code;          /* of the refusal, in a LOCKSTEP_RETURN or an ENVELOPE_REPLY */
    uint64_t reply_number; /* only of an ENVELOPE_REPLY */
    const struct lockstep_layout *layout;
    size_t record_at; /* in dispatcher.records */
    /* Y25: of the sender of a job, or of a message that can come back. For other kinds, of the only entity that may get the
     * message. 0 = none. An envelope holds one reference to that entity's incarnation (senders.c) until
     * dispatcher_settle(). */
    uint64_t incarnation;
    struct address from, to; /* must be last; to.text of an ENVELOPE_JOB is the queue's name */
};

/* Memory for any record, aligned for a handler. */
struct record_capacity {
    uint64_t words[LOCKSTEP_RECORD_BYTES_MAX / 8];
};

/* The record of an ENVELOPE_REPLY that has a code. */
struct refusal {
    int32_t code;
    char why[WHY_BYTES];
};

/* Y34: the id of a command's idempotency key. All zero = the command has no key. */
struct kept_id {
    uint64_t high, low;
};

/* Y32: a deferred reply for which a client waits. */
struct pending {
    uint64_t number;
    uint64_t deadline_ns;    /* 0 = the reply is settled */
    uint32_t client, answer; /* hashes of the names of the client, and of the answer that its rule declares or 0 */
    struct kept_id key;
};

/* The message of the client whose command is being applied. */
struct request {
    const struct envelope *envelope; /* NULL = the command is no such message */
    struct pending pending;          /* all zero unless the handler has deferred the reply */
    int32_t code;                    /* of a deferred reply that is settled; its text is in entities.reply */
};

/* The effects that a handler has asked for, besides its messages. */
struct turn {
    struct lockstep_turn handle; /* must be first: the handler gets a pointer to this member */
    const struct envelope *envelope;
    size_t queued_count, queued_bytes; /* before the turn */
    uint32_t next_phase;
    bool ends, sets_timer;   /* a turn begins with zeros from here on */
    bool has_replies;        /* the handler has deferred a reply, or has given a deferred reply */
    struct pending deferred; /* all zero = none */
    uint64_t timer_ns;
    int32_t code;                         /* not 0: a call of the handler has failed, and so does the turn */
    const struct lockstep_layout *answer; /* of entities.answer; NULL = the handler gave none */
};

/* The command or timer that messages stem from. It is a system row only while some of them wait. */
struct cause {
    uint64_t messages; /* and jobs that the cause has led to */
    /* SH6: of a delivery, an estimate of the messages that its cascade has on all shards; and `messages` at its arrival. */
    uint64_t fan_out, arrived;
    uint64_t cascade; /* the same on all shards; 0 until a message leaves for another shard */
    uint64_t number;  /* of the system row. 0 = there is none, and the members below have no meaning */
    uint64_t waiting, waiting_bytes;
    char client[CLIENT_NAME_BYTES];
};

enum { CASCADES_ENDED = 7 };
#define CAUSE_FILLED_STATE (UINT64_C(1) << 63) /* in cause.messages: beyond every total */

static inline void cause_end(struct cause *cause)
{
    cause->messages = cause->fan_out = cause->arrived = cause->cascade = cause->number = 0;
}

/* The dispatcher's queue of messages. It is empty between commands. */
struct dispatcher {
    struct buffer envelopes, records;
    size_t count; /* the messages of the present command or tick, also those that are handled */
    struct cause cause;
    uint64_t mix_seed;
    bool failed; /* out of memory */
};

/* A list of numbered system rows, and a row's place in a list. 0 = no row. */
struct list {
    uint64_t first, last, count;
};
struct links {
    uint64_t previous, next;
};

/* The state besides the rows. Snapshots and the hash take these bytes as they are. */
struct metadata {
    struct limits {
        uint64_t quota; /* in bytes; 0 = no operator has set one */
        uint64_t turns, messages;
    } limits;
    uint64_t last_numbers[SYSTEM_ROW_PENDING - SYSTEM_ROW_FIRST]; /* by the type of system row */
    uint64_t last_reply, pending_replies;
    struct list queues, dead_letters, waiting;
    uint64_t failed_jobs, dead_letter_copies, configured_queues;
    uint64_t caused, settled; /* Y27: messages, jobs and failed timers */
    uint64_t waiting_due_ns;  /* Y26: no waiting message is tried before this time */
    struct search {
        uint64_t ticks_left; /* 0 = no tick has been skipped lately */
        uint64_t suspect;    /* tick_mark() of the work that the next tick does */
    } search;
    /* All zero = the cluster is no shard. */
    struct membership {
        uint64_t number, group; /* as in struct shard_map */
        uint64_t cluster_id;    /* SH9: with any other id the shard is fenced */
        uint64_t is_paused, outbox_bytes;
        uint64_t ended[CASCADES_ENDED];        /* SH6: the latest cascades whose messages become dead letters */
        uint8_t secret[LOCKSTEP_SECRET_BYTES]; /* that of shard 1; all zero in shard 1 itself */
    } shard;
};

enum bucket_state {
    BUCKET_AWAY, /* chunks that are left are deleted by ticks */
    BUCKET_SERVED,
    BUCKET_PACKING,
    BUCKET_OFFERED,
    BUCKET_RECEIVING,
    BUCKET_UNPACKING,
    BUCKET_STATES
};

/* Why a shard has not taken a bucket. */
enum decline {
    DECLINE_NONE,
    DECLINE_VERSION,
    DECLINE_CORRUPT,
    DECLINE_QUOTA,
    DECLINE_SKIPPED,
    DECLINE_CLOCK,
    DECLINES
};

/* SH2: a shard's record of a bucket, which is a system row. */
struct bucket {
    uint64_t epoch; /* the last that this shard has given, taken, declined or begun to receive */
    struct bucket_owner hint;
    uint64_t time_ns;                /* of the last change of `state` */
    uint64_t cursor;                 /* while packing: the next row of a list */
    uint64_t bytes, sum, layouts;    /* of the chunks: their size, their hash, and state_layouts() of their writer */
    uint32_t chunk_first, chunk_end; /* the chunks that exist */
    uint32_t peer;                   /* the other shard of the last move; 0 = none */
    uint8_t state, stage, decline;
    uint8_t is_held; /* SH9: an operator has assigned the bucket, and has not yet resumed the shard */
};

enum { ITEM_BYTES_MAX = LINE_BYTES_MAX + 8192, CHUNK_BYTES_MAX = 112 << 10 };

/* What a shard keeps besides its rows, from which all of this follows. */
struct shards {
    struct bucket buckets[BUCKETS];
    bool is_published;   /* by entities_publish_shards(), since the last change */
    bool delays_all;     /* for an author's tests */
    uint32_t busy_count; /* of the buckets with work for moves_step() */
    struct outbox {
        uint64_t pairs[BUCKETS][BUCKETS / 64]; /* by the receiving bucket: a bit for each bucket with messages for it */
        uint32_t pair_counts[BUCKETS];
        uint64_t since_ns[BUCKETS]; /* the first of those messages, or the last confirmation; only for people */
    } outbox;
    struct shard_map map;
    char chunk[CHUNK_BYTES_MAX], item[ITEM_BYTES_MAX]; /* scratch memory of chunks.c */
};

struct entities {
    struct turn turn; /* must be first, for turn.handle */
    const struct lockstep_host *host;
    struct type types[LOCKSTEP_TYPES_MAX];
    uint8_t type_count;
    const struct lockstep_layout *checked_layouts[LAYOUTS_REMEMBERED];
    uint64_t tick_ns; /* of the last tick; only decides when the next tick comes */

    /* The state: the entities, the machine's own data, the kept replies, and the newest command's place in the log. */
    struct rows *rows, *system_rows, *kept_rows;
    struct metadata metadata;
    uint64_t position, time_ns, resumed_ns;
    /* Y33: log time minus the clock of the kept replies, modulo 2^64. Like log time, this is not hashed. */
    uint64_t kept_lag_ns;

    struct shards *shards;                       /* NULL = the cluster is no shard */
    uint64_t cluster_id;                         /* of the newest command, or as the runner has told it */
    uint8_t order_secret[LOCKSTEP_SECRET_BYTES]; /* Y18: made from the cluster's secret, which so stays here */
    bool has_failed;                             /* out of memory, outside the rows and the dispatcher */

    /* Y37: the indexes follow from the rows. */
    uint64_t index_bytes;

    /* For the present command or query. */
    struct lockstep_replies *events; /* NULL = the runner takes no events */
    const struct lockstep_command *command;
    const char *client;
    struct request request;
    char kept_client[CLIENT_NAME_BYTES]; /* `client` points here during .again and .deliver */
    struct dispatcher dispatcher;
    bool is_for_operator;  /* the command names LOCKSTEP_ENTITY_OPERATOR */
    bool is_for_relay;     /* the request names LOCKSTEP_ENTITY_RELAY, or is an operator's */
    bool is_routed;        /* the request names LOCKSTEP_ENTITY_ROUTED, or an epoch */
    uint64_t named_epoch;  /* by LOCKSTEP_ENTITY_IN_EPOCH; above UINT32_MAX = none */
    bool defers_answer;    /* Y26: a worker's answer becomes a waiting message */
    uint64_t begun_bytes;  /* the usage before the command */
    bool is_dry_run;       /* all changes will be undone */
    uint32_t turns, steps; /* that were taken; steps are counted only in the sandbox */
    char why[WHY_BYTES];
    char *reply_end;
    struct buffer long_reply; /* takes the place of `reply` while it is open */
    bool has_refusal_text;    /* `reply` is the text of a refusal, too, in place of `why` */
    size_t pending_count;
    /* Scratch memory, which is not zeroed. */
    struct record_capacity message, converted, record, answer;
    struct pending pending[LOCKSTEP_PENDING_REPLIES_MAX]; /* only for replies.c */
    char text[ROW_BYTES_MAX];       /* the job or message that is being handled; turns leave this alone */
    char line[ROW_BYTES_MAX];       /* an event, or a system row's new text */
    char system_row[ROW_BYTES_MAX]; /* only for store/system_rows.c and kept.c */
    char reply[REPLY_BYTES_FULL + ROW_BYTES_MAX];
};

/* Refuse with this code and this reason: return REFUSE(e, LOCKSTEP_ABSENT, "there is no job %s", id); */
#define REFUSE(e, code, ...) (why_say((e)->why, __VA_ARGS__), (int32_t)(code))

/* Whether memory has run out. The state must then be thrown away. */
static inline bool entities_have_failed(const struct entities *e)
{
    return e->dispatcher.failed || e->has_failed || rows_have_failed(e->rows) || rows_have_failed(e->system_rows) ||
           rows_have_failed(e->kept_rows);
}

/* The store for the rows of a type. */
static inline struct rows *entities_store_of(const struct entities *e, uint8_t type)
{
    return type < SYSTEM_ROW_FIRST ? e->rows : type < KEPT_ROW_RESULT ? e->system_rows : e->kept_rows;
}

/* A command or a query that begins with a '.'. The function gets the text after that word, and adds to the reply. */
typedef int32_t verb_function(struct entities *e, struct scan *scan);

/* --- types.c --- */

bool types_prepare(struct entities *e, const struct lockstep_entities *definition); /* false = out of memory */
uint8_t types_find(const struct entities *e, struct word name);                     /* may return TYPE_UNKNOWN */
int32_t types_refuse_unknown(struct entities *e, struct word name);
/* The number of a phase; phase_count = there is none. */
uint32_t type_phase(const struct type *type, const char *name);
/* The rule for a message of this kind and layout in this phase; NULL = there is none. */
const struct lockstep_rule *type_rule(const struct type *type, uint32_t phase, uint32_t kind,
                                      const struct lockstep_layout *layout);
/* Add to `why` the names of the messages or queries that the envelope's receiver takes from its sender in this phase, or in
 * LOCKSTEP_ANY. */
void type_name_messages(struct entities *e, const struct envelope *envelope, uint32_t phase);

/* --- message.c --- */

/* The messages that lockstep itself defines. A timer's message names the phase, for the case of a dead letter. */
extern const struct lockstep_layout layout_of_timer, layout_of_fault, layout_of_resume, layout_of_restart,
    layout_of_end;

/* Y1: from a plain key, or from a percent-encoded text. These accept an unknown type. */
int32_t address_make(struct entities *e, struct word type, struct word key, struct address *ret);
int32_t address_read(struct entities *e, struct word text, struct address *ret);
/* The same for TYPE/PREFIX, either of which may be any bytes, or none. */
int32_t address_read_prefix(struct entities *e, struct word text, struct address *ret);
int32_t address_check_type(struct entities *e, const struct address *address);
void address_of_row(const struct entities *e, const struct row *row, struct address *ret);
/* Read "NAME {FIELDS}" into envelope->layout and e->message, for the envelope's kind and receiver. */
int32_t message_read(struct entities *e, struct scan *scan, struct envelope *envelope);
/* Y24: the same for a text that another version, or a worker, has written. */
int32_t message_read_kept(struct entities *e, struct word message, struct envelope *envelope);
/* Read {"count":N}, with which an operator deletes no more than was seen. 0 or nothing gives UINT64_MAX. */
int32_t message_read_count(struct scan *scan, uint64_t *ret);
/* Write e->message to e->text as "NAME {FIELDS}". */
struct word message_format(struct entities *e, const struct lockstep_layout *layout);
/* Write "KIND FROM TO CODE NAME {FIELDS}". A returned message keeps the code with which it came back. */
char *envelope_format(char *to, const struct envelope *envelope, int32_t code, struct word message);
/* Read such a text up to its message, and return the message. */
struct word envelope_read(struct entities *e, struct word text, uint64_t incarnation, struct envelope *ret);
/* Write "INCARNATION CAUSED FAN_OUT CASCADE ENVELOPE", a tab and the client's name: a message with all that another shard needs.
 * caused  the messages that the message's cause has led to */
char *message_format_carried(struct entities *e, char *to, const struct envelope *envelope, uint64_t caused,
                             struct word message);
/* Read such a text, which is input, and make its client and its cause the present ones. false = the text is no message. */
bool message_read_carried(struct entities *e, struct word text, struct envelope *ret, struct word *ret_message);
/* Read an address from a system row. Any other text gives nobody's address, of an unknown type. */
void address_read_kept(struct entities *e, struct word text, struct address *ret);

/* The kind of the rules that take this message. */
static inline uint32_t envelope_rule_kind(const struct envelope *envelope)
{
    return envelope->kind == ENVELOPE_ANSWER ? LOCKSTEP_MESSAGE : envelope->kind;
}

/* Y35: the most private rules that the sender may use. */
static inline enum lockstep_access envelope_access(const struct entities *e, const struct envelope *envelope)
{
    if (envelope->kind == ENVELOPE_ANSWER) return LOCKSTEP_WORKERS;
    return envelope == e->request.envelope && !e->is_for_operator ? LOCKSTEP_PUBLIC : LOCKSTEP_ENTITIES_ONLY;
}

/* An envelope from nobody to nobody. Addresses are large, so this and envelope_copy() touch only the bytes that count. */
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

/* --- entity.c --- */

struct slot entity_find(const struct entities *e, const struct address *address);
/* Copy the record of a row to e->record. row: NULL = an empty record. */
void entity_load(struct entities *e, uint8_t type, const struct row *row);
/* Store e->record under this head, or remove the entity. Y19: watchers are told of a change. */
void entity_store(struct entities *e, const struct address *address, const struct slot *slot, struct row head);
void entity_remove(struct entities *e, const struct address *address, const struct slot *slot, uint8_t phase);
/* Write "PHASE CONDITION DUE_NS {FIELDS}" for this head and e->record. */
char *entity_format(const struct entities *e, char *to, const struct row *head);
/* Y11: when the timer fires if the entity enters this phase now. */
uint64_t entity_timer_ns(const struct entities *e, uint8_t type, uint32_t phase);
/* When a repeating timer fires next: a whole number of periods later, so that late ticks do not add up. */
uint64_t entity_repeat_ns(const struct entities *e, const struct row *row);
/* Refuses if the slot is empty, and its type has reached its limit. */
int32_t entity_check_space(struct entities *e, const struct slot *slot);

/* --- indexes.c --- */

/* Read the behaviour's `indexes`, without trees. false = the list has a mistake. */
bool indexes_read(const struct lockstep_behaviour *behaviour, struct index ret[INDEXES_MAX], uint32_t *ret_count,
                  char *why);
/* Give each type its indexes, which are empty; and fill them from the rows after a restore. false = out of memory. */
bool indexes_open(struct entities *e);
bool indexes_build(struct entities *e);
void indexes_close(struct entities *e);
/* Call this before the row at this slot is replaced by `head` and e->record. head: NULL = before the row is removed. */
void indexes_update(struct entities *e, const struct slot *slot, const struct row *head);

/* --- turn.c --- */

/* Let the receiver handle e->message. On success e->turn has the phase and the answer. New messages stay in the queue. */
int32_t turn_take(struct entities *e, const struct envelope *envelope);
/* Y9: write "PHASE" or "PHASE {ANSWER}" for e->turn. layout: NULL = there is no answer. */
char *turn_format_reply(const struct entities *e, char *to, const struct lockstep_layout *layout, const void *answer);
int32_t turn_refuse_answer(struct entities *e, const struct lockstep_layout *given,
                           const struct lockstep_layout *declared);

/* --- replies.c --- */

/* In a turn: fill e->turn.deferred. */
int32_t replies_defer(struct entities *e, uint64_t timeout_ns);
/* For a turn with has_replies: check its replies, and directly afterwards give those for which a client waits. */
int32_t replies_check(struct entities *e);
void replies_commit(struct entities *e);
/* The messages of a request with a deferred reply are handled. Write the command's reply, and return its code. */
int32_t replies_conclude(struct entities *e);
/* The entity ends or restarts. */
void replies_end(struct entities *e, const struct address *address);
/* The timer of a SYSTEM_ROW_PENDING has fired. */
void replies_timer(struct entities *e, const struct row *row);
/* Y28: let each reply in such a row keep the time that it had left. Returns the row's timer. */
uint64_t replies_rewind(const struct entities *e, uint64_t old_ns, char *record, size_t bytes);
/* The record of a SYSTEM_ROW_PENDING arrives in the shard (1), or leaves the shard (-1). */
void replies_account(struct entities *e, const char *record, size_t bytes, int sign);
verb_function replies_query;

/* --- kept.c --- */

/* Keep the result of a deferred reply. client  the check for kept_find() */
void kept_add_result(struct entities *e, struct word key, uint32_t client, int32_t code, struct word text);
/* false = no reply is kept, or one with another check. */
bool kept_find(const struct entities *e, uint8_t type, struct word key, uint32_t check, struct runtime_answer *ret);
struct kept_id kept_id_of(const struct lockstep_command *command);
/* Y34, for a message with an idempotency key that is no repetition: refuse a key that is in use; keep the present reply. */
int32_t kept_check_key(struct entities *e, const struct address *address);
void kept_add_key(struct entities *e, const struct address *address, int32_t code);
/* The key of a pending reply has no timer. Start that timer, because the result has come. Takes the id of no key. */
void kept_start_key_timer(struct entities *e, const struct address *address, struct kept_id id);
/* An outage or a rewind lies between the previous command at `old_ns` and this command. */
void kept_pause(struct entities *e, uint64_t old_ns);
/* When kept_forget() has work; NEVER = there is none. */
uint64_t kept_due_ns(const struct entities *e);
void kept_forget(struct entities *e);
/* For a move: from the timer of a kept row to the time that the row has left, and back. */
uint64_t kept_time_left_ns(const struct entities *e, uint64_t due_ns);
void kept_unpack(const struct entities *e, struct row *row, char *record);

/* --- supervision.c --- */

/* The receiver's turn was a fault: follow its behaviour's on_fault. Keeps `why`. */
void supervision_fault(struct entities *e, const struct envelope *envelope, const struct slot *slot);
/* Handle .resume, .restart or .end. */
int32_t supervision_control(struct entities *e, const struct envelope *envelope, const struct slot *slot);

/* --- senders.c --- */

/* Y25: take references to the present entity at this address, and return its incarnation. */
uint64_t sender_hold(struct entities *e, const struct address *address, uint64_t references);
/* Does nothing if that incarnation has ended. */
void sender_release(struct entities *e, const struct address *address, uint64_t incarnation, uint64_t references);
/* The entity ends or restarts. */
void sender_end(struct entities *e, const struct address *address);
bool sender_is_present(const struct entities *e, const struct address *address, uint64_t incarnation);
/* Y7: while a message from an address waits, all later messages from that address wait, too. change: 1 or -1. */
void sender_count_waiting(struct entities *e, const struct address *address, int change);
bool sender_has_waiting(const struct entities *e, const struct address *address);
/* Take over the incarnation from the key and the record of another shard's row. */
void sender_unpack(struct entities *e, struct word key, struct word record);

/* --- dispatcher.c --- */

/* A command or a tick begins, with a full budget (Y5). */
void dispatcher_begin(struct entities *e);
bool dispatcher_has_budget(const struct entities *e);
/* Add a message to the queue. Returns the copy of the record; NULL = out of memory, which ends the machine. */
void *dispatcher_post(struct entities *e, struct envelope *envelope, const void *record);
/* Y3: take back, or make final, all messages since the queue had this count. They have one sender. */
void dispatcher_withdraw(struct entities *e, size_t count);
void dispatcher_commit(struct entities *e, size_t count, bool sender_ends);
/* Show each of those messages to `takes`, and remove the messages for which it returns true. */
void dispatcher_sift(struct entities *e, size_t count,
                     bool (*takes)(struct entities *e, const struct envelope *envelope, const void *record));
/* Y27: so many copies of this message were handled, or dropped by a person. */
void dispatcher_settle(struct entities *e, const struct envelope *envelope, uint64_t copies);
/* Y8: handle a message that was kept as text, outside e->line. dispatcher_drain() must follow.
 * is_blamed  the message has broken the machine, so no handler may run for it */
void dispatcher_deliver_kept(struct entities *e, struct envelope *envelope, struct word message, bool is_blamed);
/* Empty the queue, which ends the present cause. may_deliver: false = all messages wait. */
void dispatcher_drain(struct entities *e, bool may_deliver);

/* --- waiting.c --- */

/* Keep a message of the present cause for a later tick. message: "NAME {FIELDS}", outside e->line. */
void waiting_add(struct entities *e, const struct envelope *envelope, struct word message);
/* SH6: if the cause has filled the state, remember its cascade; if its cascade is remembered, the cause ends too. */
void cause_match_cascade(struct entities *e, struct cause *cause);
/* Store the present cause if it has waiting messages, or forget it. */
void waiting_leave_cause(struct entities *e);
/* Since when the oldest message waits; NEVER = no message waits. */
uint64_t waiting_since_ns(const struct entities *e);
bool waiting_first_is_answer(struct entities *e);
/* Y26, above twice the quota: whether the oldest message will become a dead letter without a turn. If the messages of its
 * cause have filled the state, this function ends that cause. */
bool waiting_ends_first_cause(struct entities *e);
void waiting_rewind(const struct entities *e, char *record, size_t bytes); /* Y28 */
/* Handle the oldest message. dispatcher_drain() must follow. is_blamed: the message has broken the machine, so no
 * handler may run. */
void waiting_deliver_first(struct entities *e, bool is_blamed);
/* For a move: if the message with this number belongs to the bucket, remove it, write it to `to`, and return the end. Otherwise
 * return NULL. The second function adds such a message to the end of the list. */
char *waiting_pack(struct entities *e, char *to, uint64_t number, uint32_t bucket);
void waiting_unpack(struct entities *e, struct word item, uint32_t bucket);
verb_function waiting_list;

/* --- tick.c --- */

/* When a tick has work; NEVER = there is none. */
uint64_t tick_due_ns(const struct entities *e);
/* The same for timers alone. */
uint64_t tick_timer_ns(const struct entities *e);
/* Y28: log time has fallen from `old_ns` to e->time_ns. O(rows). */
void tick_rewind(struct entities *e, uint64_t old_ns);
/* The same for one row, whose record may change. Returns the row's timer. */
uint64_t tick_rewind_row(const struct entities *e, uint64_t old_ns, const struct row *head, char *record);
void tick_run(struct entities *e, bool follows_skip);

/* --- dead_letters.c --- */

/* Keep a message, with the reason in `why`. message: "NAME {FIELDS}", outside e->line. Overwrites e->text. */
void dead_letters_add(struct entities *e, const struct envelope *envelope, int32_t code, struct word message);
/* As waiting_pack() and waiting_unpack(). A dead letter belongs to the bucket of its receiver, and gets a new id. */
char *dead_letters_pack(struct entities *e, char *to, uint64_t number, uint32_t bucket);
void dead_letters_unpack(struct entities *e, struct word item);
verb_function dead_letters_again, dead_letters_drop, dead_letters_list;

/* --- queues.c --- */

enum { QUEUES_CONFIGURED_MAX = 2048 }; /* queues with settings of their own, which stay while they are empty */

struct job_queue {
    struct links links; /* in metadata.queues */
    uint64_t number;    /* 0 = the queue has no system row yet */
    struct list open, waiting, failed;
    char name[LOCKSTEP_WORD_BYTES];
    struct retries {
        uint32_t attempts, backoff_ms, backoff_max_ms;
    } retries;
    uint32_t padding; /* is not stored */
};

/* Read a queue by its number, by its name, or by the name that comes next. An unknown name gives an empty queue. */
void queue_load(const struct entities *e, uint64_t number, struct job_queue *ret);
void queue_find(const struct entities *e, const char *name, struct job_queue *ret);
int32_t queue_scan(struct entities *e, struct scan *scan, struct job_queue *ret);
/* Give a queue a number if it has none. queue_store() must follow. */
void queue_create(struct entities *e, struct job_queue *queue);
/* Write a queue back, or remove it if it has neither jobs nor settings. */
void queue_store(struct entities *e, struct job_queue *queue);
verb_function queues_configure, queues_describe, queues_list;

/* --- jobs.c --- */

/* Make a job of e->message. */
void jobs_add(struct entities *e, const struct envelope *envelope);
/* A job's timer fired. is_blamed: that has broken the machine before, so no handler may run. */
void jobs_timer(struct entities *e, const struct row *row, bool is_blamed);
/* Since when the oldest open job of a queue is open; 0 = the queue has none. */
uint64_t jobs_oldest_ns(const struct entities *e, const struct job_queue *queue);
void jobs_rewind(const struct entities *e, char *record, size_t bytes); /* Y28 */
/* For a move: remove the job with this key, and write the head and the record of its item. false = there is no such job.
 * The second function adds such a job to the end of its queue. */
bool jobs_pack(struct entities *e, const char *key, struct row *ret_head, char *to);
void jobs_unpack(struct entities *e, const char *key, uint64_t due_ns, struct word item);
verb_function jobs_take, jobs_keep, jobs_done, jobs_fail, jobs_retry, jobs_discard, jobs_list;

/* --- usage.c --- */

/* The reply to .usage; docs/commands.md describes the members. */
struct usage {
    uint64_t bytes, index_bytes, quota, entities, jobs, failed_jobs, dead_letters, waiting_messages, turns, messages,
        caused, settled;
    uint64_t pending_replies, kept_replies;
};
struct usage usage_read(const struct entities *e);
uint64_t usage_bytes(const struct entities *e);
bool usage_is_above_quota(const struct entities *e);
bool usage_is_above_twice(const struct entities *e);
/* Y33: whether the kept replies take more than their part of the quota. */
bool usage_keeps_too_much(const struct entities *e);
/* Y26: do some work without events, and undo it. Returns whether the work adds bytes without making the entities fewer. */
bool usage_would_grow(struct entities *e, void (*work)(struct entities *e, const void *context), const void *context);
/* Y5: whether the command or tick may take more memory. In a dry run, the copies for undoing it count, too. */
bool usage_has_budget(const struct entities *e);
/* Y26: whether the waiting messages of a single cause have filled the state by themselves. */
bool usage_is_too_much_for_one(const struct entities *e, uint64_t bytes, uint64_t fan_out);
/* Y26: whether more waiting messages may become dead letters, which are larger. */
bool usage_can_take_dead_letters(const struct entities *e);
/* Whether the state stays within its quota with so many bytes more. */
bool usage_can_take(const struct entities *e, uint64_t bytes);
/* SH6: whether messages from other shards may no longer add to the state. */
bool usage_holds_deliveries(const struct entities *e);
int32_t usage_refuse(struct entities *e);
verb_function usage_describe, usage_set_limits;

/* --- queries.c --- */

/* Add an entity's line to the reply, without a newline. Overwrites e->record. */
void queries_format_entity(struct entities *e, const struct row *row);
verb_function queries_entity, queries_show, queries_types;

/* --- listing.c --- */

verb_function listing_reply;

/* --- gather.c --- */

enum { GATHER_PLACE_BYTES_MAX = 4096 };

/* A shard's step in gathering a page. */
struct gather {
    bool is_reverse; /* the caller sets these two */
    uint64_t count_max;
    struct word bound, lines; /* of the page so far */
    uint8_t covered[BUCKETS / 8];
    bool own[BUCKETS]; /* the buckets that this step covers */
    uint32_t own_count;
    uint32_t missing; /* a bucket that is left for a later step; BUCKET_NONE = none is */
};

/* page  the page so far, which is input; may be empty. false = the text is no page. */
bool gather_begin(struct entities *e, struct gather *gather, struct word page);
/* The reply has a line with its place for each own entity, up to own_bound. Merge those lines into the page. Returns 0 if the
 * reply is now the finished page, without places; or the refusal that sends the query on.
 * query  the text after ".list" */
int32_t gather_end(struct entities *e, struct gather *gather, struct word query, struct word own_bound,
                   char ret_bound[GATHER_PLACE_BYTES_MAX + 1]);

/* --- shards.c. Unless a function says otherwise, it needs e->shards. --- */

/* SH9. Takes a cluster that is no shard. */
static inline bool shards_are_fenced(const struct entities *e)
{
    return e->shards != NULL && e->cluster_id != e->metadata.shard.cluster_id;
}

/* Whether the entities of this bucket may take turns here. Takes a cluster that is no shard. */
static inline bool bucket_is_served(const struct entities *e, uint32_t number)
{
    if (e->shards == NULL) return true;
    const struct bucket *bucket = &e->shards->buckets[number];
    return bucket->state == BUCKET_SERVED && !bucket->is_held && !shards_are_fenced(e);
}

/* Write the refusal for a bucket that is not served: LOCKSTEP_MOVED with the hint, or LOCKSTEP_FENCED. */
int32_t shards_refuse_bucket(struct entities *e, uint32_t number);

/* SH2, SH8: refuses unless the bucket is served, in the request's epoch if that names one. Takes a cluster that is no shard. */
int32_t bucket_check_served(struct entities *e, uint32_t number);

static inline int32_t address_check_served(struct entities *e, const struct address *address)
{
    return e->shards != NULL ? bucket_check_served(e, address_bucket(address)) : 0;
}

/* M8, for a bucket: nobody could renew a lease during the bucket's move. Takes a cluster that is no shard. */
static inline uint64_t bucket_resumed_ns(const struct entities *e, uint32_t number)
{
    uint64_t arrived_ns = e->shards != NULL ? e->shards->buckets[number].time_ns : 0;
    return arrived_ns > e->resumed_ns && arrived_ns <= e->time_ns ? arrived_ns : e->resumed_ns;
}

void bucket_store(struct entities *e, uint32_t number, const struct bucket *bucket);
uint32_t shards_first_busy(const struct entities *e);
/* Take this hint if its epoch is higher, and its shard is known. */
void shards_hint(struct entities *e, uint32_t number, struct bucket_owner owner);
const struct shard *shards_find(const struct entities *e, uint64_t number); /* NULL = not known */
void shards_wake_relay(struct entities *e);
/* Write a verb and the origin of a relay's command; and read and check that origin after the verb. */
char *shards_format_origin(const struct entities *e, char *to, const char *verb);
int32_t shards_read_origin(struct entities *e, struct scan *scan, uint32_t *ret_shard);
/* The next functions take a cluster that is no shard. They refuse: if the shard is fenced; if another shard has the dead letter
 * with this id; if the cluster is no shard; and if it is no shard, or is fenced or paused. */
int32_t shards_check_fence(struct entities *e);
int32_t shards_check_dead_letter(struct entities *e, uint64_t number);
int32_t shards_check_member(struct entities *e);
int32_t shards_check_running(struct entities *e);
/* In a restore: after the metadata, and after the rows. false = the rows are corrupt, or memory has run out. */
void shards_share_order(struct entities *e);
bool shards_restore(struct entities *e);
struct application_shard shards_report(const struct entities *e);
verb_function shards_join, shards_learn, shards_pause, shards_resume, shards_describe, shards_describe_map,
    shards_list_buckets, shards_tell_secret, shards_list_tasks, shards_gossip, shards_news;

/* --- outbox.c. These functions need e->shards. --- */

/* SH4: whether this message of a served bucket must go through the outbox. */
bool outbox_must_take(const struct entities *e, const struct envelope *envelope);
/* message  "NAME {FIELDS}", outside e->line */
void outbox_add(struct entities *e, const struct envelope *envelope, struct word message);
/* A row of any type arrives in the shard (1), or leaves the shard (-1). */
void outbox_account(struct entities *e, const struct row *head, const char *key, const void *record, int sign);
void outbox_restore(struct entities *e);
verb_function outbox_read, outbox_deliver, outbox_deliver_broken, outbox_confirm, outbox_list_counts,
    outbox_raise_counts;

/* --- moves.c --- */

extern const char *const decline_names[DECLINES];
/* Do the next step of a move. Needs e->shards->busy_count > 0. */
void moves_step(struct entities *e);
verb_function moves_give, moves_read_chunk, moves_import, moves_import_broken, moves_settle, moves_assign;

/* --- chunks.c. These functions need e->shards, and change a bucket that their caller stores. --- */

/* One step each. They return true when nothing is left to do. */
bool chunks_pack(struct entities *e, uint32_t number, struct bucket *bucket);
bool chunks_unpack(struct entities *e, uint32_t number, struct bucket *bucket);
bool chunks_drop(struct entities *e, uint32_t number, struct bucket *bucket);
/* Empty = there is no such chunk. Valid until the next change of any row. */
struct word chunks_find(const struct entities *e, uint32_t bucket, uint32_t index);
/* Whether another shard's chunk can be unpacked into this bucket. */
bool chunks_are_sound(struct entities *e, uint32_t bucket, struct word chunk);
void chunks_append(struct entities *e, uint32_t number, struct bucket *bucket, struct word chunk);

/* --- schema.c --- */

verb_function schema_describe;

/* --- store/system_rows.c: rows for the machine's own use --- */

/* The key of a numbered system row. It is valid until the end of the enclosing block. */
#define NUMBER_KEY(number) ((struct word){(const char *)&(const uint64_t){number}, sizeof(uint64_t)})
/* A number above 0 that no system row of this type has had. */
uint64_t system_row_new_number(struct entities *e, uint8_t type);
/* The same for a row of a bucket, which is then the remainder of the number by BUCKETS. */
uint64_t system_row_new_number_in(struct entities *e, uint8_t type, uint32_t bucket);
row_bucket_function system_row_bucket;
/* Whether a system row or a kept reply with this head, which is input, may be stored. */
bool system_row_is_sound(const struct row *head);
/* Copy a system row; the rest of `bytes` becomes 0. false = there is no such row. */
bool system_row_read(const struct entities *e, uint8_t type, struct word key, void *to, size_t bytes);
void system_row_write(struct entities *e, uint8_t type, struct word key, const void *from, size_t bytes);
void system_row_remove(struct entities *e, uint8_t type, struct word key);
/* The same for a numbered system row with a head, a text and a timer. The text is copied to e->text. */
bool system_row_load(struct entities *e, uint8_t type, uint64_t number, void *head, size_t head_bytes,
                     struct word *ret_text);
void system_row_store(struct entities *e, uint8_t type, uint64_t number, const void *head, size_t head_bytes,
                      struct word text, uint64_t due_ns);

/* Change a list, and the neighbours of a system row. The caller stores the list and the row itself.
 * links_at  the offset of the links in each row of the list */
struct links list_append(struct entities *e, struct list *list, uint8_t type, size_t links_at, uint64_t number);
void list_remove(struct entities *e, struct list *list, uint8_t type, size_t links_at, struct links links);
/* Reply with a page of a list whose links are at offset 0: a line for each system row, then {"next":FROM}. If the row
 * `from` is gone, the page begins at the first row. list_query() reads {"from":FROM} for that. */
typedef char *line_function(struct entities *e, char *to, uint64_t number);
int32_t list_reply(struct entities *e, const struct list *list, uint8_t type, uint64_t from,
                   line_function *format_line);
int32_t list_query(struct entities *e, struct scan *scan, const struct list *list, uint8_t type,
                   line_function *format_line);

/* --- state.c: the functions of struct lockstep_machine for snapshots --- */

/* A hash of the types, phases and layouts. Two versions with equal hashes store an entity in the same bytes. */
uint64_t state_layouts(const struct entities *e);
int entities_snapshot_begin(void *machine, void **ret_snapshot);
int entities_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer);
void entities_snapshot_end(void *machine, void *snapshot);
int entities_restore(void *machine, struct lockstep_reader *reader);

void entities_report(void *machine, struct application *ret);
int entities_recall_key(void *machine, const struct lockstep_command *command, struct runtime_answer *ret);
void entities_publish_shards(void *machine, _Atomic uint64_t *last, _Atomic uint32_t *served_epochs);

#endif
