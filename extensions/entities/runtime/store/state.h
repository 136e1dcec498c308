/* SPDX-License-Identifier: Apache-2.0 */
/* state.h - the state of the entity runtime, and the command that is being applied. Every layer takes this struct.
 * Thread: the state machine thread. A function that returns int32_t returns 0, or a rejection code with the reason
 * in `why`. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_STATE_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_STATE_H

#include "statemachine/runtime/background/background.h"
#include "extensions/entities/runtime/entities.h"
#include "statemachine/records/address.h"
#include "statemachine/records/conversion.h"
#include "statemachine/records/json.h"
#include "extensions/entities/runtime/store/rows.h"

enum {
    INDEXES_MAX = 8,                  /* of a type */
    OLD_LAYOUTS_MAX = 64,             /* of a type */
    TURNS_MAX = 10000,                /* of a command or a tick */
    CAUSE_MESSAGES_DEFAULT = 1000000, /* that a command or a timer may cause in all */
};

/* The further types of system rows. These numbers are part of a snapshot. The author's types come before all of
 * them. */
enum {
    SYSTEM_ROW_WAITING = SYSTEM_ROW_OWN,
    SYSTEM_ROW_CAUSE,
    SYSTEM_ROW_SENDER,
    SYSTEM_ROW_PENDING, /* this and the later types have no counter in the metadata */
    SYSTEM_ROW_SHARD,
    SYSTEM_ROW_BUCKET,
    SYSTEM_ROW_CHUNK,
    SYSTEM_ROW_OUTBOX,
    SYSTEM_ROW_SENT,
    SYSTEM_ROW_HANDLED,
    SYSTEM_ROW_SEEN,
    SYSTEM_ROW_STRANGER,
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
};

/* The facts by which a later version recognizes an index. */
struct stored_index {
    uint32_t id;           /* begins the key of each entry; never reused */
    uint32_t kind, offset; /* of the field */
    uint16_t has_phase;
    uint16_t is_complete; /* 0 = entities after the backfill's cursor may lack their entry (BG6) */
};

/* The state of a type besides its pairs. Snapshots and the hash take these bytes as they are.
 *
 * A type or a phase has a "number", which is its position in this version's lists, and an "id", which pairs contain
 * and upgrades preserve. Ids depend on a shard's history, so they never leave the shard. */
struct type_state {
    struct entity_counts {
        uint64_t stopped;
        uint64_t in_phase[LOCKSTEP_PHASES_MAX]; /* by id */
    } counts;
    struct backfill {
        uint64_t done;
        uint32_t is_running;
        struct row_cursor cursor;
    } backfill;
    struct stored_index indexes[INDEXES_MAX];
    uint64_t phases_with_timer;             /* a bit for the id of each phase in which an entity can have a timer */
    uint8_t phase_ids[LOCKSTEP_PHASES_MAX]; /* by number */
    uint32_t index_count;
    uint8_t id;
    uint8_t layout; /* the number of the current layout, modulo 256 */
    uint16_t reserved;
};

/* What an upgrade does to the timers of existing entities, by the id of their phase. */
struct timer_changes {
    uint64_t cancelled;                       /* a bit for each phase */
    uint64_t started_ns[LOCKSTEP_PHASES_MAX]; /* for an entity without a timer; may be NEVER */
};

/* The form in which an earlier version has stored entities, and the way to the next form. */
struct old_layout {
    struct lockstep_layout record, nested[LOCKSTEP_NESTED_MAX];
    struct timer_changes timers;
    struct conversion conversion;
    bool keeps_fields;
    char renamed[]; /* that list of the next version */
};

struct old_layouts {
    uint32_t count;
    struct old_layout *items[OLD_LAYOUTS_MAX]; /* from malloc; the oldest first */
};

/* A behaviour, prepared for turns. */
struct type {
    const struct lockstep_behaviour *behaviour;
    uint32_t phase_count, index_count;
    const struct lockstep_rule *timers[LOCKSTEP_PHASES_MAX]; /* by phase; NULL = the phase has no timer */
    uint64_t faults;                                         /* since the state machine was opened; not state */
    uint64_t quiet_until_ns;                                 /* no fault is logged before this log time; not state */
    struct index indexes[INDEXES_MAX];
    uint8_t phase_numbers[LOCKSTEP_PHASES_MAX]; /* by id */
    struct type_state state;
    struct entity_counts counts_before_undo;
    struct old_layouts old_layouts;
};

/* Memory for any record, aligned for a handler. */
struct record_capacity {
    uint64_t words[LOCKSTEP_RECORD_BYTES_MAX / 8];
};

/* The id of a command's idempotency key (Y34). All zero = the command has no key. */
struct kept_id {
    uint64_t high, low;
};

enum { CASCADES_ENDED = 7 };

/* The state besides the rows. Snapshots and the hash take these bytes as they are. */
struct metadata {
    struct limits {
        uint64_t quota; /* in bytes; 0 = no operator has set one */
        uint64_t turns, messages;
    } limits;
    struct background_state background;
    uint64_t last_numbers[SYSTEM_ROW_PENDING - SYSTEM_ROW_OWN]; /* by the type of system row */
    uint64_t last_reply, pending_replies;
    struct list waiting;
    uint64_t caused, settled; /* Y27: messages, jobs and failed timers */
    uint64_t waiting_due_ns;  /* no waiting message is tried before this time */
    /* All zero = the cluster is not a shard. */
    struct membership {
        uint64_t number, group;              /* as in struct shard_map */
        uint64_t cluster_id;                 /* SH9: with any other id the shard is fenced */
        uint64_t fenced_position, fenced_ns; /* of the last command before the fence; 0 = no command has come since */
        uint64_t mark, mark_position;        /* the current restore point, and the last position before it (SH10) */
        uint64_t is_rejoining, outbox_bytes;
        uint64_t ended[CASCADES_ENDED];        /* the latest cascades whose messages become dead letters */
        uint8_t secret[LOCKSTEP_SECRET_BYTES]; /* that of shard 1; all zero in shard 1 itself */
    } shard;
};

/* The state of the indexes that belongs to no type. Snapshots and the hash take these bytes as they are. */
struct catalog {
    uint64_t dropped_entries; /* that are still in the map */
    uint64_t dropped_total;   /* since there were none, for the progress report */
    uint32_t last_index, reserved;
};

/* The work that rewinds have left. While there is any, KEYSPACE_REWINDS has these bytes as its only value. */
struct rewind_pass {
    struct rewinds rewinds;
    struct rewind_cursor {
        uint32_t stage; /* the number of types of system rows that are done. The timers of entities follow */
        struct row_cursor row;
        struct row_timer timer;
    } cursor;
};

struct entities {
    const struct lockstep_host *host;
    struct type types[LOCKSTEP_TYPES_MAX];
    uint8_t type_count;
    uint8_t type_numbers[LOCKSTEP_TYPES_MAX];  /* by id */
    uint8_t types_by_name[LOCKSTEP_TYPES_MAX]; /* the numbers, sorted by name */
    struct lockstep_map *map;
    const struct map_totals *index_totals;

    /* The state: the entities, the state machine's own data, the kept replies, and the newest command's place in the
     * log. */
    struct rows *rows, *system_rows, *kept_rows;
    struct metadata metadata;
    struct catalog catalog;
    struct rewind_pass rewind_pass;
    uint64_t position, resumed_ns;
    /* Log time minus the clock of the kept replies, modulo 2^64. Like log time, this is not hashed. */
    uint64_t kept_lag_ns;

    uint64_t cluster_id;                         /* of the current command or query */
    uint8_t group_secret[LOCKSTEP_SECRET_BYTES]; /* derived from the cluster's secret, which is never shared */
    bool has_failed;                             /* out of memory, outside the rows */

    /* The private data of the modules with these names. The last two are NULL in an unsharded cluster. */
    struct turn *turn;
    struct replies *replies;
    struct run_queue *run_queue;
    struct cause *cause;
    struct shards *shards;
    struct outbox *outbox;

    /* The current command or query. */
    const struct lockstep_command *command;
    char kept_client[CLIENT_NAME_BYTES]; /* `client` points here while a kept message is delivered */
    uint64_t key_date_ms;                /* of the current Ask's idempotency key; 0 = it has no date */
    bool is_for_operator;                /* the command is KIND_ASK_AS_OPERATOR */
    bool defers_answer;                  /* a worker's answer becomes a waiting message */
    bool is_dry_run;                     /* all changes will be undone */
    bool has_error;                      /* `reply` is the Error of a rejection, in place of `why` */
    /* The change in usage, modulo 2^64, that a backfill would have caused if the dry run had not come first. */
    uint64_t migrated_bytes;

    /* The members of struct background are members of this struct, too. The memory from `reply` on is not zeroed. */
    union {
        struct background background;
        struct background;
    };

    /* Buffers that are too large for the stack. Only the file of a member's name uses that member. */
    struct {
        char system_rows[ROW_BYTES_MAX], dispatcher[ROW_BYTES_MAX], jobs[ROW_BYTES_MAX], outbox[ROW_BYTES_MAX],
            message[ROW_BYTES_MAX], dead_letters[ROW_BYTES_MAX], reply[LOCKSTEP_REPLY_BYTES_MAX];
        struct {
            char record[ROW_BYTES_MAX], event[ROW_BYTES_MAX];
        } entity;
        struct {
            char loaded[ROW_BYTES_MAX], added[ROW_BYTES_MAX];
        } waiting;
        struct {
            char chunk[ROW_BYTES_MAX], item[ROW_BYTES_MAX];
        } chunks;
        struct address described[2]; /* of a job or a dead letter */
    } scratch;
};

static inline struct entities *entities_of(const struct background *b)
{
    return (struct entities *)((uintptr_t)b - offsetof(struct entities, background));
}

/* Whether memory has run out. The state must then be thrown away. */
static inline bool entities_have_failed(const struct entities *e)
{
    return e->has_failed || rows_have_failed(e->rows) || rows_have_failed(e->system_rows) ||
           rows_have_failed(e->kept_rows);
}

static inline bool entities_are_rewinding(const struct entities *e)
{
    return e->rewind_pass.rewinds.count > 0;
}

/* The store for the rows of a type. */
static inline struct rows *entities_store_of(const struct entities *e, uint8_t type)
{
    if (type < SYSTEM_ROW_FIRST) return e->rows;
    return type < KEPT_ROW_RESULT ? e->system_rows : e->kept_rows;
}

/* Take the bytes out of the reply, so that they can become a part of another message. Valid until the next call. */
static inline struct slice entities_take_reply(struct entities *e)
{
    const char *end = mempcpy(e->scratch.reply, e->reply, (size_t)(e->reply_end - e->reply));
    e->reply_end = e->reply;
    return slice_between(e->scratch.reply, end);
}

/* Make the reply this Error, with the reason in `why`. Returns the code. */
static inline int32_t entities_reply_error(struct entities *e, struct pb_error error)
{
    error.message = slice_of(e->why);
    e->reply_end = pb_write(e->reply, &error);
    e->has_error = true;
    return (int32_t)error.code;
}

#endif
