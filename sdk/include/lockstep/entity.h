/* SPDX-License-Identifier: Apache-2.0 */
/* entity.h - the plugin interface for entities: small actors in the replicated state, such as order/42. C11 and C++20.
 *
 * You write records (layout.h), handlers and rules. lockstep stores the records, runs the timers, delivers the
 * messages, and converts the records at an upgrade. `lockstep machine build` links that runtime into the plugin.
 * extensions/entities/docs/entities.md is the guide.
 *
 * A turn is the handling of a single message. The handler works on a copy of the entity's record. The copy, and all
 * that the handler has asked for, take effect together when the handler returns 0. Otherwise nothing takes effect.
 *
 * A handler must depend only on its three arguments: no static variables, clock, random numbers or files (see
 * "Determinism" in machine.h). Handlers run on a single thread and never wait. All functions here copy their arguments.
 * A wrong argument makes the turn a fault. Structs with a `size` grow only at their end. */
#ifndef LOCKSTEP_ENTITY_H
#define LOCKSTEP_ENTITY_H

#include <stdarg.h>
#include <stdio.h>

#include "lockstep/errors.h"
#include "lockstep/layout.h"
#include "lockstep/machine.h"

enum {
    LOCKSTEP_TYPES_MAX = 64,
    LOCKSTEP_PHASES_MAX = 64,
    LOCKSTEP_KEY_BYTES_MAX = 200,
    /* The messages and jobs that one turn may send, and the size of their records. */
    LOCKSTEP_MESSAGES_MAX = 10000,
    LOCKSTEP_MESSAGES_BYTES_MAX = 4 << 20,
    LOCKSTEP_PENDING_REPLIES_MAX = 2048 /* of one entity */
};

/* A key is any UTF-8 text of 1 to 200 bytes. The number 42 and the text "42" are the same key. */
struct lockstep_address {
    const char *type;
    const char *text; /* the key; NULL = the key is `number`. Always set in an address that lockstep provides. */
    uint64_t number;  /* 0 if the key is not a number */
};

/* The next step of an entity after a fault. */
enum lockstep_strategy {
    LOCKSTEP_RESUME = 0,  /* continue as if the message had never arrived */
    LOCKSTEP_RESTART = 1, /* start over in the first phase, with an empty record */
    LOCKSTEP_STOP = 2,    /* reject all messages until an operator sends .resume, .restart or .end */
    LOCKSTEP_ESCALATE = 3 /* stop, and tell the supervisor, which calls lockstep_decide() */
};

/* --- behaviours --- */

struct lockstep_turn;
struct lockstep_view;

/* Handle one message.
 * record   the entity's record; all zero if this message creates the entity
 * message  the message's record; NULL for a timer, and for a message without fields
 * Returns 0: done; 1 to 999: rejected with this code; any other number: a fault. The pointers are valid only during the
 * call. */
typedef int lockstep_handler(struct lockstep_turn *turn, void *record, const void *message);

enum lockstep_rule_kind {
    LOCKSTEP_MESSAGE = 1,
    LOCKSTEP_TIMER = 2,
    LOCKSTEP_RETURN = 3,
    LOCKSTEP_FAULT = 4,
    LOCKSTEP_QUERY = 5
};

/* Who may send a rule's message. Entities and operators always may. */
enum lockstep_access { LOCKSTEP_PUBLIC = 0, LOCKSTEP_WORKERS = 1, LOCKSTEP_ENTITIES_ONLY = 2 };

#define LOCKSTEP_ANY  0xfffeu /* as a rule's phase: every phase that has no rule of its own for the message */
#define LOCKSTEP_SAME 0xffffu /* as a rule's next phase: the phase does not change */

struct lockstep_rule {
    uint32_t kind; /* enum lockstep_rule_kind; 0 ends a list of rules */
    uint32_t phase, next;
    const struct lockstep_layout *message; /* NULL for a timer and a fault */
    lockstep_handler *handler;             /* NULL = the rule only changes the phase */
    uint64_t after_ns;
    const struct lockstep_layout *answer; /* of the reply to a client; NULL = any layout, or none */
    uint32_t access;                      /* enum lockstep_access */
};

/* The message of LOCKSTEP_ON_FAULT. turn->sender is the entity that has stopped. */
struct lockstep_fault {
    char message[LOCKSTEP_WORD_BYTES]; /* the name of the message at which the handler failed */
    char why[256];
};

/* clang-format off */
/* In this phase, on this message, call the handler; then enter the next phase. */
#define LOCKSTEP_ON(phase, message, handler, next) \
    {LOCKSTEP_MESSAGE, phase, next, &message##_layout, handler, 0, NULL, 0}

/* Like LOCKSTEP_ON, and the client's reply has a record of the layout `answer`. The schema of the HTTP API shows that
 * layout. */
#define LOCKSTEP_ON_REQUEST(phase, message, handler, next, answer) \
    {LOCKSTEP_MESSAGE, phase, next, &message##_layout, handler, 0, &answer##_layout, 0}

/* Like LOCKSTEP_ON, but no client and no worker may send the message. */
#define LOCKSTEP_ON_INTERNAL(phase, message, handler, next) \
    {LOCKSTEP_MESSAGE, phase, next, &message##_layout, handler, 0, NULL, LOCKSTEP_ENTITIES_ONLY}

/* Like LOCKSTEP_ON_INTERNAL, but a worker may send the message as its answer to a job of this entity. */
#define LOCKSTEP_ON_WORKER(phase, message, handler, next) \
    {LOCKSTEP_MESSAGE, phase, next, &message##_layout, handler, 0, NULL, LOCKSTEP_WORKERS}

/* A query, which is not written to the log. The handler may only answer or reject; its changes to the record are
 * discarded. */
#define LOCKSTEP_ON_QUERY(phase, message, handler, answer) \
    {LOCKSTEP_QUERY, phase, LOCKSTEP_SAME, &message##_layout, handler, 0, &answer##_layout, 0}

/* A message or a job of this entity could not be handled, and comes back. Without such a rule it becomes a dead
 * letter. */
#define LOCKSTEP_ON_RETURN(phase, message, handler, next) \
    {LOCKSTEP_RETURN, phase, next, &message##_layout, handler, 0, NULL, 0}

/* An entity that has this entity as its supervisor has stopped. */
#define LOCKSTEP_ON_FAULT(phase, handler, next) {LOCKSTEP_FAULT, phase, next, NULL, handler, 0, NULL, 0}

/* The entity has been in this phase for duration_ns. The timer repeats while the entity stays in the phase. With a
 * duration of 0, only lockstep_timer_at() starts the timer. */
#define LOCKSTEP_AFTER(duration_ns, phase, handler, next) \
    {LOCKSTEP_TIMER, phase, next, NULL, handler, duration_ns, NULL, 0}

#define LOCKSTEP_MILLISECONDS(n) ((uint64_t)(n) * 1000000)
#define LOCKSTEP_SECONDS(n)      (LOCKSTEP_MILLISECONDS(n) * 1000)
#define LOCKSTEP_MINUTES(n)      (LOCKSTEP_SECONDS(n) * 60)
#define LOCKSTEP_HOURS(n)        (LOCKSTEP_MINUTES(n) * 60)
/* clang-format on */

/* An entity type. */
struct lockstep_behaviour {
    uint32_t size; /* sizeof(struct lockstep_behaviour) */
    const char *type;
    const struct lockstep_layout *record;
    const char *const *phases;                /* their names, ended by NULL; an entity begins in the first phase */
    const struct lockstep_rule *rules;        /* ended by {0} */
    uint32_t on_fault LOCKSTEP_OPTIONAL;      /* enum lockstep_strategy */
    const char *supervisor LOCKSTEP_OPTIONAL; /* for LOCKSTEP_ESCALATE: a type. The supervisor has the same key. */
    uint64_t count_max LOCKSTEP_OPTIONAL;     /* further entities of this type are rejected; 0 = 100 million */

    /* An upgrade is rejected if a field with data is missing, unless one of these lists names the field. Both may be
     * NULL. */
    const char *renamed LOCKSTEP_OPTIONAL; /* "fine->fee, name->title": the values move to the new name */
    const char *dropped LOCKSTEP_OPTIONAL; /* "note, colour": the values are erased */

    /* The orders in which entities can be listed, such as "key, phase, customer, phase+cents". May be NULL. */
    const char *indexes LOCKSTEP_OPTIONAL;

    /* Check what must be true after every command and tick; otherwise return lockstep_broken(). The function may read
     * entities of all types. Only the kit, the simulator and `lockstep machine replay` call the function. May be
     * NULL. */
    int (*invariant)(struct lockstep_view *view) LOCKSTEP_OPTIONAL;
};

struct lockstep_entities {
    uint32_t size;
    const char *name, *version;                         /* as in struct lockstep_machine */
    const struct lockstep_behaviour *const *behaviours; /* ended by NULL */
};

/* Export the behaviours, outside any namespace: LOCKSTEP_ENTITIES("shop", "1", &order, &customer); */
#define LOCKSTEP_ENTITIES(name, version, ...)                                                                          \
    static const struct lockstep_behaviour *const lockstep_behaviours[] = {__VA_ARGS__, NULL};                         \
    LOCKSTEP_EXPORT_ENTITIES({sizeof(struct lockstep_entities), name, version, lockstep_behaviours})

#ifdef __wasm__ /* the sandbox reads the definition, and has the runtime on its outside */
#define LOCKSTEP_EXPORT_ENTITIES(...)                                                                                  \
    extern LOCKSTEP_MACHINE_EXPORT const struct lockstep_entities lockstep_entities;                                   \
    const struct lockstep_entities lockstep_entities = __VA_ARGS__
#else
#define LOCKSTEP_EXPORT_ENTITIES(...)                                                                                  \
    static const struct lockstep_entities lockstep_definition = __VA_ARGS__;                                           \
    LOCKSTEP_WITH_RUNTIME(lockstep_entities_load, lockstep_definition)
#endif

/* --- turns --- */

/* The functions that the macros below call. A layout that is passed here must stay unchanged while the plugin is
 * loaded. */
struct lockstep_turn_calls {
    uint32_t size, reserved;
    void (*tell)(struct lockstep_turn *turn, const struct lockstep_address *to, const struct lockstep_layout *layout,
                 const void *message);
    void (*job)(struct lockstep_turn *turn, const char *queue, const struct lockstep_layout *layout,
                const void *message);
    void (*answer)(struct lockstep_turn *turn, const struct lockstep_layout *layout, const void *message);
    void (*explain)(struct lockstep_turn *turn, const char *why);
    void (*become)(struct lockstep_turn *turn, uint32_t phase);
    void (*timer_at)(struct lockstep_turn *turn, uint64_t time_ns);
    void (*end)(struct lockstep_turn *turn);
    void (*decide)(struct lockstep_turn *turn, const char *type, uint32_t strategy);
    uint64_t (*defer)(struct lockstep_turn *turn, uint64_t timeout_ns);
    void (*answer_deferred)(struct lockstep_turn *turn, uint64_t number, const struct lockstep_layout *layout,
                            const void *message);
    void (*refuse_deferred)(struct lockstep_turn *turn, uint64_t number, int32_t code, const char *why);
    void (*log_line)(struct lockstep_turn *turn, const char *line);
};

struct lockstep_turn {
    uint32_t size;
    uint32_t phase; /* in which the turn began */
    const struct lockstep_turn_calls *calls;
    const struct lockstep_rule *rule;
    struct lockstep_address self;
    /* All zero for a client, a worker and a timer. For a returned message: the entity that did not handle the
     * message. */
    struct lockstep_address sender;
    uint64_t time_ns; /* log time, in ns since 1970 */
    /* Of the command that caused the turn. Clients can predict it, so never derive a token or a draw from it. Let a
     * worker or a trusted client send random numbers instead. */
    uint64_t position;
    int32_t code;   /* for a returned message: the code of the rejection */
    uint32_t steps; /* not for handlers: the sandbox counts the work of a command or a tick here */
    /* The name in the certificate of the client whose command caused the turn, directly or through other entities. ""
     * for a timer, and for a client without TLS. */
    const char *client;
    /* The log time at which the cluster last began to take commands, for example after an outage. Let a lease
     * end only when its whole length has also passed since this time. */
    uint64_t resumed_ns;
};

/* Send a message to an entity. Messages between the same two entities keep their order. */
static inline void lockstep_tell(struct lockstep_turn *turn, struct lockstep_address to,
                                 const struct lockstep_layout *layout, const void *message)
{
    turn->calls->tell(turn, &to, layout, message);
}

/* Queue a job for a worker outside the cluster. The worker's answer arrives as a message to this entity. */
static inline void lockstep_turn_job(struct lockstep_turn *turn, const char *queue,
                                     const struct lockstep_layout *layout, const void *message)
{
    turn->calls->job(turn, queue, layout, message);
}

/* Add a record to the reply. Does nothing unless a client has sent this turn's message. */
static inline void lockstep_answer(struct lockstep_turn *turn, const struct lockstep_layout *layout,
                                   const void *message)
{
    turn->calls->answer(turn, layout, message);
}

/* Set the reason for a rejection, and return `code`, which is 1 to 999:
 *     return lockstep_refuse(turn, 1, "an order needs a price"); */
static inline int lockstep_refuse(struct lockstep_turn *turn, int32_t code, const char *why)
{
    turn->calls->explain(turn, why);
    return code;
}

/* Set the reason for a fault, and return the value that makes the turn a fault:
 *     return lockstep_fail(turn, "the sum is negative"); */
static inline int lockstep_fail(struct lockstep_turn *turn, const char *why)
{
    return lockstep_refuse(turn, -1, why);
}

/* Defer the reply to the client. This or a later turn of the entity replies using the returned number. Keep the number
 * in the record, or send it along in messages. The client waits, also across a change of leader.
 * timeout_ns  1 ms to 24 hours of log time. The client then learns that the outcome is unknown.
 * Returns a number below 2^53, or 0 if no client has sent this turn's message. The turn is rejected if the entity has
 * LOCKSTEP_PENDING_REPLIES_MAX pending replies. If the entity ends or restarts, its clients are told so.
 * Source: gen_server:reply/2 of Erlang. */
static inline uint64_t lockstep_defer(struct lockstep_turn *turn, uint64_t timeout_ns)
{
    return turn->calls->defer(turn, timeout_ns);
}

/* Send a deferred reply: the phase after this turn, and this record. The number 0 does nothing. If no client waits for
 * the number any more, the reply becomes a dead letter, and the turn still counts. */
static inline void lockstep_answer_deferred(struct lockstep_turn *turn, uint64_t number,
                                            const struct lockstep_layout *layout, const void *message)
{
    turn->calls->answer_deferred(turn, number, layout, message);
}

/* Send a deferred reply that is a rejection, with a code of 1 to 999. Nothing is rolled back, so the handler must
 * return 0. `number` is as for lockstep_answer_deferred(). */
static inline void lockstep_refuse_deferred(struct lockstep_turn *turn, uint64_t number, int32_t code, const char *why)
{
    turn->calls->refuse_deferred(turn, number, code, why);
}

/* Go to this phase instead of the rule's next phase. */
static inline void lockstep_become(struct lockstep_turn *turn, uint32_t phase)
{
    turn->calls->become(turn, phase);
}

/* Let the timer of the next phase fire at this log time; 0 = never. That phase needs a LOCKSTEP_AFTER. */
static inline void lockstep_timer_at(struct lockstep_turn *turn, uint64_t time_ns)
{
    turn->calls->timer_at(turn, time_ns);
}

/* Remove this entity after the turn. A later message may create a new entity at the same address. */
static inline void lockstep_end(struct lockstep_turn *turn)
{
    turn->calls->end(turn);
}

/* As a supervisor: let the stopped entity of this type RESUME or RESTART. With STOP that entity waits for an
 * operator. */
static inline void lockstep_decide(struct lockstep_turn *turn, const char *type, enum lockstep_strategy strategy)
{
    turn->calls->decide(turn, type, strategy);
}

/* Write this entity's address and a text of up to 255 bytes to the node's log, even if the turn fails afterwards. Each
 * replica writes the line, and again when it replays the log. The call changes no state. */
__attribute__((format(printf, 2, 3))) static inline void lockstep_log(struct lockstep_turn *turn, const char *format,
                                                                      ...)
{
    char line[256];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    turn->calls->log_line(turn, line);
}

/* Return the address of the entity with this type and string key. The strings are not copied. */
static inline struct lockstep_address lockstep_address_text(const char *type, const char *key)
{
    struct lockstep_address address = {type, key != NULL ? key : "", 0};
    return address;
}

/* Return the address of the entity with this type and numeric key. The string is not copied. */
static inline struct lockstep_address lockstep_address_number(const char *type, uint64_t key)
{
    struct lockstep_address address = {type, NULL, key};
    return address;
}

/* --- invariants --- */

enum { LOCKSTEP_REASON_BYTES = 200 };

/* An entity without its record. */
struct lockstep_entity {
    uint64_t cursor; /* for lockstep_entity_next() */
    uint64_t number; /* 0 if the key is not a number */
    uint32_t phase;
    bool is_stopped;
    char key[LOCKSTEP_KEY_BYTES_MAX + 1];
};

struct lockstep_view_calls {
    uint32_t size, reserved;
    bool (*find)(struct lockstep_view *view, const struct lockstep_address *address, struct lockstep_entity *ret,
                 void *ret_record, size_t record_bytes);
    bool (*next)(struct lockstep_view *view, const char *type, struct lockstep_entity *entity, void *ret_record,
                 size_t record_bytes);
};

struct lockstep_view {
    uint32_t size;
    /* No message between entities is under way. Check a sum only then, because a message may carry a part of the sum.
     * Jobs, timers and dead letters do not count. */
    bool is_quiet;
    /* The state machine is one of several shards, so an entity that is absent may exist elsewhere. Such a view is never
     * quiet. */
    bool is_partial;
    const struct lockstep_view_calls *calls;
    const struct lockstep_behaviour *behaviour; /* whose invariant is called */
    char *reason;                               /* LOCKSTEP_REASON_BYTES, for lockstep_broken() */
    uint64_t time_ns;                           /* log time */
};

/* Copy an entity and its record. Returns false if the entity does not exist. An unknown type, or the size of another
 * record, breaks the invariant.
 * ret_record  NULL = the record is not wanted */
static inline bool lockstep_entity_find(struct lockstep_view *view, struct lockstep_address address,
                                        struct lockstep_entity *ret, void *ret_record, size_t record_bytes)
{
    return view->calls->find(view, &address, ret, ret_record, record_bytes);
}

/* Copy the next entity of a type and its record, as lockstep_entity_find() does. Returns false after the last one. The
 * order is unspecified. Zero *entity before the first call:
 *     for (struct lockstep_entity at = {0}; lockstep_entity_next(view, "order", &at, &order, sizeof order);) ... */
static inline bool lockstep_entity_next(struct lockstep_view *view, const char *type, struct lockstep_entity *entity,
                                        void *ret_record, size_t record_bytes)
{
    return view->calls->next(view, type, entity, ret_record, record_bytes);
}

/* Set the reason why an invariant is violated, formatted as by printf, and return 1:
 *     return lockstep_broken(view, "order/%s is paid twice", at.key); */
__attribute__((format(printf, 2, 3))) static inline int lockstep_broken(struct lockstep_view *view, const char *format,
                                                                        ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(view->reason, LOCKSTEP_REASON_BYTES, format, arguments);
    va_end(arguments);
    return 1;
}

/* --- short forms --- */

/* Short forms that name the message's fields: LOCKSTEP_TELL(turn, "customer", 7, charged, .payment = 5150). The key is
 * a number or a text. For a message without fields, write 0 in place of the fields. */
/* clang-format off */
#ifdef __cplusplus
extern "C++" {
/* Return the address for a string key. This is the C++ implementation of LOCKSTEP_ADDRESS. */
template <typename Char> lockstep_address lockstep_address_of(const char *type, Char *key)
{
    return lockstep_address_text(type, key);
}
/* Return the address for a numeric key. This is the C++ implementation of LOCKSTEP_ADDRESS. */
static inline lockstep_address lockstep_address_of(const char *type, uint64_t key)
{
    return lockstep_address_number(type, key);
}
/* Return a pointer to a temporary record, valid until the end of the full expression. For LOCKSTEP_RECORD. */
template <typename Record> const Record *lockstep_temporary(const Record &record) { return &record; }
}
#define LOCKSTEP_ADDRESS(type, key)   lockstep_address_of(type, key)
#define LOCKSTEP_RECORD(message, ...) &message##_layout, lockstep_temporary<struct message>({__VA_ARGS__})
#else
#define LOCKSTEP_ADDRESS(type, key) \
    _Generic((key), char *: lockstep_address_text, const char *: lockstep_address_text, \
        default: lockstep_address_number)(type, key)
#define LOCKSTEP_RECORD(message, ...) &message##_layout, &(struct message){__VA_ARGS__}
#endif

#define LOCKSTEP_TELL(turn, type, key, message, ...) \
    lockstep_tell(turn, LOCKSTEP_ADDRESS(type, key), LOCKSTEP_RECORD(message, __VA_ARGS__))
#define LOCKSTEP_JOB(turn, queue, message, ...) lockstep_turn_job(turn, queue, LOCKSTEP_RECORD(message, __VA_ARGS__))
#define LOCKSTEP_ANSWER(turn, message, ...)     lockstep_answer(turn, LOCKSTEP_RECORD(message, __VA_ARGS__))
#define LOCKSTEP_ANSWER_DEFERRED(turn, number, message, ...) \
    lockstep_answer_deferred(turn, number, LOCKSTEP_RECORD(message, __VA_ARGS__))
/* clang-format on */

#endif
