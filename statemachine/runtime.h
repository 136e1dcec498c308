/* SPDX-License-Identifier: Apache-2.0 */
/* runtime.h - the functions that a runtime provides to the server in addition to the plain state machine interface.
 *
 * A runtime (managed or entities) is linked into the plugin, and a server runs plugins built by every release
 * since 0.4. Therefore these structs may only grow at the end.
 *
 * Thread: the state machine thread. Rule: U11 runtime-in-the-file. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_H

#include <stdint.h>
#include <string.h>

#include "base/formats.h"
#include "lockstep/entity.h"
#include "lockstep/service.h"
#include "lockstep/state.h"
#include "lockstep/table.h"

enum { APPLICATION_QUEUES_MAX = 256, APPLICATION_SHARDS_MAX = 64, APPLICATION_BACKFILLS_MAX = 16 };

struct application_queue {
    char name[LOCKSTEP_WORD_BYTES];
    uint64_t jobs;      /* that are open */
    uint64_t waiting;   /* open jobs that a worker could take now */
    uint64_t failed;    /* these jobs are not open */
    uint64_t oldest_ns; /* since when the oldest open job is open; 0 = none is */
};

struct application_type {
    char name[LOCKSTEP_WORD_BYTES];
    uint64_t entities, stopped;
    uint64_t faults; /* since the state machine's process started */
    uint64_t phase_count;
    struct application_phase {
        char name[LOCKSTEP_WORD_BYTES];
        uint64_t entities;
    } phases[LOCKSTEP_PHASES_MAX];
};

/* A cluster as one of several shards. */
struct application_shard {
    uint64_t number;  /* 0 = the cluster is not a shard */
    uint64_t shards;  /* that this shard knows, without removed ones */
    uint64_t mode;    /* enum pb_shard_mode */
    uint64_t buckets; /* that this shard serves */
    uint64_t moves;   /* buckets that are leaving or arriving */
    uint64_t move_ns; /* since when the oldest of them is in its current state; 0 = none moves */
    uint64_t outbox_messages, outbox_bytes;
    uint64_t outbox_ns; /* since when some bucket has confirmed none of its messages; 0 = the outbox is empty */
};

/* A shard as the map of this shard has it. */
struct application_map_row {
    uint32_t number, buckets;
    char endpoints[248]; /* the first members, as many as fit */
};

enum backfill_stop {
    BACKFILL_FAILED = 1,      /* it has become a dead letter */
    BACKFILL_NEEDS_SPACE = 2, /* it waits, because the state has reached twice its quota */
};

/* A migration that continues in the background. */
struct application_backfill {
    char name[LOCKSTEP_WORD_BYTES]; /* of a table or a type */
    uint64_t done, total;           /* rows */
    uint64_t is_stopped;            /* enum backfill_stop; 0 = it is running */
};

/* The statistics shown by `status`, the dashboard and /metrics. They are not replicated state. All times are
 * log time. */
struct application {
    uint64_t size; /* set by the runner */
    struct application_totals {
        uint64_t time_ns;            /* of the last log entry that was applied; set by the runner */
        uint64_t spent_ns;           /* on filling this struct; set by the runner */
        uint64_t bytes, quota_bytes; /* quota 0 = the state machine has no statistics */
        uint64_t timer_ns;   /* of the next timer that the quota does not hold back; UINT64_MAX = there is none */
        uint64_t is_managed; /* 0 = entities. Not a bool, because the plugin may write any bits (X1) */
        uint64_t jobs, failed_jobs; /* also of the queues that are left out */
        uint64_t dead_letters, queue_count, queues_left_out;
        uint64_t waiting_messages; /* of a managed state machine: the answers that wait for space */
        /* Only for a managed state machine: */
        uint64_t keys;
        uint64_t margin_bytes; /* with less free space than this, the quota counts as reached */
        /* Only for entities: */
        uint64_t pending_replies;
        uint64_t oldest_message_ns; /* since when the first of those messages waits; 0 = none does */
        uint64_t type_count;
        struct application_shard shard;
        uint64_t group, shard_status, map_row_count; /* as in proto/api/shard_map.h; the status is this shard's */
    } totals;
    /* By name. If queues are left out, the list has the most urgent of the 4,096 oldest queues. */
    struct application_queue queues[APPLICATION_QUEUES_MAX];
    struct application_type types[LOCKSTEP_TYPES_MAX];
    struct application_map_row map_rows[APPLICATION_SHARDS_MAX]; /* the lowest numbers, without removed shards */
    uint64_t index; /* of the last log entry that was applied; set by the runner */
    /* The unfinished backfills. The runner sets the count to 0 before report(). */
    uint64_t backfill_count;
    struct application_backfill backfills[APPLICATION_BACKFILLS_MAX];
};

/* The progress of an unfinished `import sql`, in pages; NULL = there is none. No backfill is reported beside it. */
static inline const struct application_backfill *application_import(const struct application *figures)
{
    const struct application_backfill *first = figures->backfills;
    return figures->backfill_count > 0 && strcmp(first->name, LOCKSTEP_IMPORT_BACKFILL) == 0 ? first : NULL;
}

/* A dry run's pass over all rows (BG5). It is all zero before the first step, and only the runtime changes it. */
struct runtime_check {
    uint64_t done, total; /* rows */
    uint64_t is_complete;
    char text[384]; /* why the upgrade is rejected; or else a warning for the operator, or "" */
    uint64_t cursor_bytes;
    uint8_t cursor[2 * LOCKSTEP_STATE_KEY_BYTES_MAX];
};

struct unreadable_rows {
    uint64_t count;
    uint64_t hash; /* of their keys */
};

/* What the state will be like once its indexes are built. Sizes count as for the quota. */
struct index_forecast {
    uint64_t peak_bytes; /* of the whole state, until then */
    struct index_size {
        uint64_t bytes;
        uint64_t is_unfinished;                           /* calls will have to wait for it */
    } indexes[LOCKSTEP_TABLES_MAX][LOCKSTEP_INDEXES_MAX]; /* in the order of the schema */
};

/* The first answer to a message. The reply is valid until the next command. */
struct runtime_answer {
    uint64_t index, position;
    int32_t code;
    struct lockstep_payload reply;
};

/* A dated key counts as an ordinary key if its date is further ahead of log time than the first number. The second is
 * how far the date may be behind while there is no lack of space: the 30 s for which clients retry, and a minute for a
 * slow clock. */
enum { KEY_DATE_AHEAD_MS = 2000, KEY_DATE_BEHIND_MS = 90000 };

enum runtime_key {
    RUNTIME_KEY_NOT_KEPT, /* the runtime keeps no key for such a command */
    RUNTIME_KEY_NEW,      /* the runtime keeps the key if it gets the command, unless the quota rejects the command */
    RUNTIME_KEY_REPEATED, /* the runtime must not get the command, which has an answer */
    /* Only while the host's key_retention_ns() is not 0: */
    RUNTIME_KEY_SHARE_NEAR, /* as RUNTIME_KEY_NEW, and the client has used half of its share of keys */
    RUNTIME_KEY_SHARE_USED, /* the runtime must not get the command, and no copy of it was applied */
    RUNTIME_KEY_TOO_OLD,    /* the runtime must not get the command, and no copy was applied in the last minute */
    /* Another client has sent the command, so the answer has a code but no reply. Below format level 700, the runner takes this for
     * RUNTIME_KEY_NEW, as version 0.6 does, so the runtime must then reject the command. */
    RUNTIME_KEY_OF_OTHER_CLIENT,
};

enum runtime_kind { RUNTIME_NONE, RUNTIME_MANAGED, RUNTIME_ENTITIES };

/* Each runtime compares its hash with the bytes of a snapshot that it writes (N5). The functions after `answer` may
 * be NULL. */
struct lockstep_runtime {
    uint32_t size;
    uint32_t kind; /* enum runtime_kind: the table's `definition` is a lockstep_managed, or a lockstep_entities */
    struct runtime_version version;
    /* Serve a read-only built-in method. This works like the table's query(), and `kind` is the method's enum
     * pb_kind. Methods that change the state arrive as commands in apply(). */
    int (*answer)(void *machine, uint32_t kind, const uint8_t *request, size_t bytes, struct lockstep_replies *replies);
    /* Fill the statistics, between two commands. */
    void (*report)(void *machine, struct application *ret);
    /* Look up a command's idempotency key, between two commands. Returns an enum runtime_key. O(1). */
    int (*recall_key)(void *machine, const struct lockstep_command *command, struct runtime_answer *ret);
    /* If the state machine is a shard, write what has changed since the last call, for other threads to read.
     * last           the highest number of a shard that the state machine knows
     * served_epochs  for each bucket: 1 + its epoch if the bucket is served, and otherwise 0 */
    void (*publish_shards)(void *machine, _Atomic uint64_t *last, _Atomic uint32_t *served_epochs);
    /* Write the words of a first command, for a new user. */
    void (*example)(const void *definition, char *ret, size_t capacity);
    /* For an author's tests: deliver messages in any order that keeps each pair's order, by this seed and the position;
     * 0 = the default order. delays: in a shard, each message between buckets goes through the outbox from now on. */
    void (*shuffle)(void *machine, uint64_t seed, bool delays);
    /* For a debugger, between two commands: the JSON of the row TABLE/ID, or else the whole value of a key in the map.
     * Valid until the next call. false = neither exists. */
    bool (*find)(void *machine, struct lockstep_bytes key, struct lockstep_bytes *ret_value);
    /* Not 0: the runtime keeps its pairs in host->map (host_map.h). */
    uint64_t uses_map;
    /* Check that this version can read the next rows, about 1,000 of them, and change nothing. The leader's
     * dry run repeats this after restore() until the check is complete, and applies no command meanwhile. Returns 0,
     * or a negative error that rejects the upgrade. */
    int (*check_rows)(void *machine, struct runtime_check *check);

    /* Since 0.7. If check_rows() is complete and yet rejects the upgrade, its only reason is that some rows cannot be
     * decoded. The node may let the upgrade pass if the active version cannot decode them either. */
    struct unreadable_rows (*describe_unreadable_rows)(void *machine);
    /* Since 0.7. Only after check_rows() is complete. The result is valid until the next call. */
    const struct index_forecast *(*forecast_indexes)(void *machine);
};

#define RUNTIME_NO_METHOD                                                                                              \
    "the machine's runtime lacks this method; build the machine with a newer lockstep, and upgrade"
#define RUNTIME_NO_ENTITIES "the machine of this cluster has no entities"
#define RUNTIME_PLAIN       "the machine of this cluster is a plain machine, which has no entities, keys or jobs"
#define RUNTIME_OTHER_FORMAT                                                                                           \
    "its runtime cannot read the format of this snapshot; build the machine with another lockstep"

/* The runtime of a table; all zero for a plain state machine. */
static inline const struct lockstep_runtime *runtime_of(const struct lockstep_machine *table)
{
    static const struct lockstep_runtime none;
    return table->runtime != NULL ? table->runtime : &none;
}

/* The author's definition; NULL = the state machine is of another kind. */
static inline const void *runtime_definition(const struct lockstep_machine *table, enum runtime_kind kind)
{
    return runtime_of(table)->kind == kind ? table->definition : NULL;
}

/* The tables of a schema from before 0.7 end before this member. A Rust project may link such a copy of the crate with a
 * newer runtime. */
static inline bool table_emits_changes(const struct lockstep_schema *schema, const struct lockstep_table_spec *table)
{
    return schema->size > offsetof(struct lockstep_schema, reserved) && table->emits_changes;
}

/* The member `budget`; 0 = the definition does not set it, or is too old to have it. */
static inline uint64_t runtime_declared_budget(const struct lockstep_managed *definition)
{
    return definition->size > offsetof(struct lockstep_managed, budget) ? definition->budget : 0;
}

/* Whether a query can see the time of the newest command, so that ticks have to keep that time recent (M14). */
static inline bool runtime_queries_see_time(const struct lockstep_machine *table)
{
    const struct lockstep_managed *managed = runtime_definition(table, RUNTIME_MANAGED);
    if (managed != NULL && managed->queries_ignore_time) return false;

    return table->due_ns != NULL;
}

#endif
