/* SPDX-License-Identifier: Apache-2.0 */
/* entities_internal.h - the parts of the entities' machine. Only the files of this folder include this header.
 * Thread: the machine's. A function that returns int32_t returns 0, or the code of a refusal with the reason in `why`. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_ENTITIES_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_ENTITIES_INTERNAL_H

#include <string.h>

#include "base/buffer.h"
#include "statemachine/entities/cells.h"
#include "statemachine/entities/entities.h"
#include "statemachine/entities/json.h"

enum {
    ADDRESS_BYTES = LOCKSTEP_WORD_BYTES + LOCKSTEP_KEY_BYTES_MAX + 1,
    REPLY_BYTES_FULL = 256 << 10, /* a reply of this size takes no further line */
    LAYOUTS_REMEMBERED = 61,
};

/* The types of cells behind the author's types. These numbers are part of a snapshot. */
enum { TYPE_JOB = 240, TYPE_QUEUE, TYPE_TICKET, TYPE_LETTER, TYPE_COUNTERS, TYPE_UNKNOWN };

/* An entity's cell.condition. The timer of an OVERDUE entity went off while the entity was stopped. */
enum condition { CONDITION_RUNNING, CONDITION_STOPPED, CONDITION_OVERDUE };

/* A behaviour, prepared for turns. */
struct type {
    const struct lockstep_behaviour *behaviour;
    uint32_t phase_count;
    const struct lockstep_rule *timers[LOCKSTEP_PHASES_MAX]; /* by phase; NULL = the phase has no timer */
    uint64_t faults;                                         /* since the machine was opened; not state */
    uint64_t reported_count, reported_faults;
    uint64_t quiet_until_ns; /* no fault is logged before this log time; not state */
};

struct address {
    uint8_t bytes;  /* of the text; 0 = nobody: a client, a worker or a timer */
    uint8_t key_at; /* where the key begins in the text */
    uint8_t type;   /* may be TYPE_UNKNOWN */
    char text[ADDRESS_BYTES];
};

/* The kinds of mail behind those of enum lockstep_rule_kind. */
enum { MAIL_CONTROL = LOCKSTEP_FAULT + 1, MAIL_JOB };

/* A message without its record. */
struct envelope {
    uint32_t kind;
    int32_t code; /* of the refusal, in a LOCKSTEP_RETURN */
    const struct lockstep_layout *layout;
    size_t record_at;        /* in mail.records */
    struct address from, to; /* to.text of a MAIL_JOB is the queue's name */
};

/* Memory for any record, aligned for a handler. */
struct record_room {
    uint64_t words[LOCKSTEP_RECORD_BYTES_MAX / 8];
};

/* The effects that a handler has asked for, besides its mail. */
struct turn {
    struct lockstep_turn face; /* must be first: the handler gets a pointer to this member */
    const struct envelope *envelope;
    uint32_t next_phase;
    bool ends, sets_timer;
    uint64_t timer_ns;
    int32_t code;                         /* not 0: a call of the handler has failed, and so does the turn */
    const struct lockstep_layout *answer; /* of entities.answer; NULL = the handler gave none */
};

/* Y5: the queue of messages. It is empty between commands. */
struct mail {
    struct buffer envelopes, records;
    size_t count; /* the messages that the present command or timer has caused, also those that are handled */
    uint64_t mix_seed;
    bool failed; /* out of memory */
};

struct entities {
    struct turn turn; /* must be first, for turn.face */
    const struct lockstep_host *host;
    struct type types[LOCKSTEP_TYPES_MAX];
    uint8_t type_count;
    const struct lockstep_layout *sound_layouts[LAYOUTS_REMEMBERED];
    uint64_t tick_ns; /* of the last tick; only decides when the next tick comes */
    uint64_t reported_jobs, reported_letters;

    /* The state: the cells, and the newest command's place in the log. */
    struct cells *cells;
    uint64_t position, time_ns;

    /* For the present command or query. */
    struct lockstep_replies *events; /* NULL = the runner takes no events */
    const char *client;
    struct mail mail;
    uint32_t turns, ids; /* how many were made */
    uint32_t steps;      /* that its turns have taken in the sandbox */
    char why[WHY_BYTES];
    char *reply_end;
    /* Scratch memory, which is not zeroed. */
    struct record_room message, converted, record, answer;
    char line[CELL_BYTES_MAX];
    char reply[REPLY_BYTES_FULL + CELL_BYTES_MAX];
};

/* Refuse with this code and this reason: return REFUSE(e, LOCKSTEP_ABSENT, "there is no job %s", id); */
#define REFUSE(e, code, ...) (why_say((e)->why, __VA_ARGS__), (int32_t)(code))

/* A command or a query that begins with a '.'. The function gets the text behind that word, and adds to the reply. */
typedef int32_t verb_function(struct entities *e, struct scan *scan);

/* --- entities.c --- */

/* Set the metrics: all, or those that have changed. */
void entities_report(struct entities *e, bool all);

/* --- types.c --- */

void types_prepare(struct entities *e, const struct lockstep_entities *definition);
uint8_t types_find(const struct entities *e, struct word name); /* may return TYPE_UNKNOWN */
int32_t types_refuse_unknown(struct entities *e, struct word name);
/* The number of a phase; phase_count = there is none. */
uint32_t type_phase(const struct type *type, const char *name);
/* The rule for mail of this kind and layout in this phase; NULL = there is none. */
const struct lockstep_rule *type_rule(const struct type *type, uint32_t phase, uint32_t kind,
                                      const struct lockstep_layout *layout);
/* Add the names of the messages that the type takes in this phase, or in LOCKSTEP_ANY, to a reason. */
void type_name_messages(const struct type *type, uint32_t phase, char *why);

/* --- message.c --- */

/* The messages that lockstep itself defines. A timer's message names the phase, for the case of a dead letter. */
extern const struct lockstep_layout layout_of_timer, layout_of_fault, layout_of_resume, layout_of_restart,
    layout_of_end;

bool key_is_valid(struct word key);
/* Split TYPE/KEY. Without a '/' the key is empty. */
void address_split(struct word text, struct word *ret_type, struct word *ret_key);
/* Y1. These accept an unknown type. */
int32_t address_make(struct entities *e, struct word type, struct word key, struct address *ret);
int32_t address_read(struct entities *e, struct word text, struct address *ret);
int32_t address_check_type(struct entities *e, const struct address *address);
void address_of_cell(const struct entities *e, const struct cell *cell, struct address *ret);
/* Read "NAME {FIELDS}" into envelope->layout and e->message, for the envelope's kind and receiver. */
int32_t message_read(struct entities *e, struct scan *scan, struct envelope *envelope);

static inline struct word address_key(const struct address *address)
{
    return (struct word){address->text + address->key_at, (size_t)(address->bytes - address->key_at)};
}

/* --- entity.c --- */

struct spot entity_find(const struct entities *e, const struct address *address);
/* Copy the record of a cell to e->record. cell: NULL = an empty record. */
void entity_load(struct entities *e, uint8_t type, const struct cell *cell);
/* Store e->record under this head, or remove the entity. Y19: watchers are told of a change. */
void entity_store(struct entities *e, const struct address *address, const struct spot *spot, struct cell head);
void entity_remove(struct entities *e, const struct address *address, const struct spot *spot, uint8_t phase);
/* Write "PHASE CONDITION DUE_NS {FIELDS}" for this head and e->record. */
char *entity_spell(const struct entities *e, char *to, const struct cell *head);
/* Y11: when the timer goes off if the entity enters this phase now. */
uint64_t entity_timer_ns(const struct entities *e, uint8_t type, uint32_t phase);
/* When a timer that has gone off goes off again: a whole number of periods later, so that late ticks do not add up. */
uint64_t entity_repeat_ns(const struct entities *e, const struct cell *cell);
/* Refuses if the spot is empty, and its type has reached its limit. */
int32_t entity_check_room(struct entities *e, const struct spot *spot);

/* --- turn.c --- */

/* Let the receiver handle e->message. On success e->turn has the phase and the answer. New messages stay in the queue. */
int32_t turn_take(struct entities *e, const struct envelope *envelope);

/* --- supervision.c --- */

/* The receiver's turn was a fault: follow its behaviour's on_fault. Keeps `why`. */
void supervision_fault(struct entities *e, const struct envelope *envelope, const struct spot *spot);
/* Handle .resume, .restart or .end. */
int32_t supervision_control(struct entities *e, const struct envelope *envelope, const struct spot *spot);

/* --- mail.c --- */

/* Add a message to the queue. Returns the copy of the record; NULL = out of memory, which ends the machine. */
void *mail_post(struct entities *e, struct envelope *envelope, const void *record);
/* Y3: take back all messages since the queue had this count. */
void mail_withdraw(struct entities *e, size_t count);
/* Deliver messages until the queue is empty. */
void mail_drain(struct entities *e);

/* --- tick.c --- */

void tick_run(struct entities *e, bool follows_skip);

/* --- letters.c --- */

/* Keep a message, with the reason in `why`. The message is e->message, or a text "NAME {FIELDS}" outside e->line. */
void letters_add(struct entities *e, const struct envelope *envelope, int32_t code);
void letters_add_text(struct entities *e, const struct envelope *envelope, int32_t code, struct word message);
verb_function letters_again, letters_drop, letters_list;

/* --- jobs.c --- */

int32_t jobs_check_room(struct entities *e);
/* Whether a cell of TYPE_JOB from a snapshot is safe to use. */
bool jobs_cell_is_sound(const struct cell *cell);
/* Make a job of e->message. */
void jobs_add(struct entities *e, const struct envelope *envelope);
/* A job's timer went off. is_blamed: that has broken the machine before, so no handler may run. */
void jobs_timer(struct entities *e, const struct cell *cell, bool is_blamed);
verb_function jobs_take, jobs_keep, jobs_done, jobs_fail, jobs_describe_queue;

/* --- queries.c --- */

verb_function queries_entity, queries_show, queries_list, queries_types;

/* --- notes.c: cells without a timer, for the machine's own use --- */

struct note_key {
    char text[64];
};
/* PREFIX.NUMBER */
struct note_key note_key(const char *prefix, uint64_t number);
/* An id for a job or a letter: POSITION.NUMBER */
struct note_key note_new_id(struct entities *e);
struct spot note_find(const struct entities *e, uint8_t type, const char *key);
/* Copy a note; the rest of `bytes` becomes 0. false = there is no such note. */
bool note_read(const struct entities *e, uint8_t type, const char *key, void *to, size_t bytes);
void note_write(struct entities *e, uint8_t type, const char *key, const void *from, size_t bytes);
void note_remove(struct entities *e, uint8_t type, const char *key);

/* --- state.c: the functions of struct lockstep_machine for snapshots --- */

int entities_snapshot_begin(void *machine, void **ret_snapshot);
int entities_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer);
void entities_snapshot_end(void *machine, void *snapshot);
int entities_restore(void *machine, struct lockstep_reader *reader);

#endif
