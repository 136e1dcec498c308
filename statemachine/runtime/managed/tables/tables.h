/* SPDX-License-Identifier: Apache-2.0 */
/* tables.h - what the managed runtime calls in the engine of lockstep/table.h. README.md has the rules.
 * Thread: the state machine thread. No call may be open, unless a function says so. After a fault, call.failure is
 * negative. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_TABLES_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_TABLES_H

#include "base/buffer.h"
#include "base/hash_set.h"
#include "lockstep/table.h"
#include "statemachine/runtime/background/background.h"

struct managed;
struct message_check;
struct page_end;
struct row_change;

/* The entries of one row in one index: sorted, and each only once. */
struct entry_list {
    struct buffer bytes, items;
    const struct lockstep_bytes *entries; /* in `items`; they point into `bytes` */
    size_t count;
};

/* The position of a pass that compares all rows with their indexes. */
struct table_pass {
    size_t table;
    uint64_t entry_counts[LOCKSTEP_INDEXES_MAX]; /* that the table's rows so far should have */
    size_t cursor_bytes;
    uint8_t cursor[LOCKSTEP_STATE_KEY_BYTES_MAX];
    bool has_unreadable_row; /* in this table */
    bool names_duplicate;    /* this table is read a second time, for duplicates_name_pair() */
};

/* A dry run's search for duplicates in the table that its pass is in. */
struct duplicate_search {
    struct hash_set hashes; /* of the keys so far */
    uint64_t count;         /* of the keys that an earlier row has, too */

    /* The first of those. */
    size_t index_number, key_bytes, id_bytes;
    uint8_t entry[LOCKSTEP_STATE_KEY_BYTES_MAX];

    /* Of all tables so far. */
    char why[WHY_BYTES]; /* "" = no pair is known */
    bool is_incomplete;  /* memory has run out */
};

/* A part of struct managed. None of this is replicated. */
struct table_engine {
    const struct lockstep_schema *schema; /* never NULL */
    size_t table_count;
    bool has_indexes;
    uint64_t step_cost; /* a row, an entry and a KiB of a row each cost 1 */
    struct lockstep_state_calls calls;
    const struct lockstep_state_calls *map_calls; /* those of call.c, which know no indexes */
    struct background_hooks hooks;

    /* These summarize the catalog. They may overstate, and so only save lookups. */
    uint64_t due_ns;     /* no index has work before this time; NEVER = each is ready or stopped */
    bool has_unfinished; /* some index is not ready */
    bool has_sweep;      /* some index is being swept */

    /* The current tick. */
    struct tick_share {
        bool has_stepped;
        unsigned other_work; /* timers and answers since the tick began, or since its last step */
    } tick;

    /* The open call, if call.scanned_tables is not 0. */
    const struct row_change *first_change, **next_change; /* the list of its changes, and the end of that list */
    const struct page_end *page_ends;                     /* of the tokens that it has made, the newest first */
    bool has_reported_hidden_row;                         /* in any call so far */

    struct slice descriptors;                                  /* of the schema, or else of the service */
    struct message_check *message_checks[LOCKSTEP_TABLES_MAX]; /* NULL until the table's first put needs one */

    struct entry_list before, after, probe;

    /* What lockstep_table_put() knows about the pair that it is passing to lockstep_put(); otherwise zeros. */
    struct passed_row {
        const struct lockstep_table_spec *table;
        const void *decoded;
    } passed;

    /* During tables_browse(). */
    const struct lockstep_table_spec *browsed; /* otherwise NULL */
    const struct pb_list_rows_request *browse_request;
    struct buffer json;

    /* For the dry run. */
    char finding[WHY_BYTES]; /* what the steps during the upgrade have found; "" = nothing */
    uint64_t newly_indexed;  /* a bit for each table to which the upgrade adds an index */
    struct table_pass pass;
    struct unreadable_rows unreadable;
    char first_unreadable[WHY_BYTES];
    bool is_rollback;
    uint16_t
        known_duplicates[LOCKSTEP_TABLES_MAX]; /* a bit for each index in which the previous version has met some */
    struct duplicate_search duplicates;
    struct index_forecast forecast;
};

/* --- schema.c --- */

/* The schema of a definition; an empty one if it has none. */
const struct lockstep_schema *schema_of(const struct lockstep_managed *definition);

/* Whether any table emits its changes. */
bool schema_has_feed(const struct lockstep_schema *schema);

/* Returns 0, or LOCKSTEP_EINVAL with the schema's mistake in `why`. */
int schema_check(const struct lockstep_schema *schema, char *why, size_t why_capacity);

/* --- engine.c --- */

/* Add the engine's functions to those of the author's calls and of the ticks. */
void table_engine_open(struct managed *managed);
void table_engine_close(struct managed *managed);

/* --- upgrade.c --- */

/* What a snapshot must store, so that a restore notices changes by a runtime without indexes. */
uint64_t indexes_seal(const struct managed *managed);

/* What a restore knows about the writer of the state. */
enum index_origin {
    ORIGIN_RESTART,     /* the same version, according to the node */
    ORIGIN_SEALED,      /* some build that maintains indexes */
    ORIGIN_BROKEN_SEAL, /* a runtime without indexes, which has changed pairs */
    ORIGIN_UNSEALED,    /* an older runtime, during a search for work that crashes */
};

/* Adapt the catalog to the schema, unless this build has written the state. Returns whether it has done so, in which
 * case indexes_settle() must follow. convert() may run in between. */
bool indexes_adopt(struct managed *managed, enum index_origin origin);

/* Make the first steps of each index, which is all that a small table needs. Returns 0, or a negative fault. */
int indexes_settle(struct managed *managed);

/* --- background.c --- */

void indexes_begin_tick(struct managed *managed);

/* If the dead letter has stopped an index, continue that index, set *ret_code as for any request, and return true. */
bool indexes_resend(struct managed *managed, uint64_t id, int32_t *ret_code);

/* Add the unfinished indexes to the backfills. */
void indexes_report(struct managed *managed, struct application *ret);

/* Summarize the catalog in `tables` again, for example because a dead letter is gone. */
void indexes_schedule(struct managed *managed);

/* --- check.c --- */

/* Compare all rows with their indexes, in the open call. Rejects that call if they differ. */
void tables_check_all(struct managed *managed);

/* Note what the dry run's check must know about the state before the upgrade changes the catalog. */
void tables_prepare_check(struct managed *managed, bool is_rollback);

/* Whether the dry run has rows left to compare. */
bool tables_need_check(const struct managed *managed);

/* Compare the next rows, as check_rows() of struct lockstep_runtime does. */
int tables_check_rows(struct managed *managed, struct runtime_check *ret);

/* End the dry run's check, whose other parts have passed. Returns 0, perhaps with a warning in ret->text; or an error,
 * with its text there, if some rows cannot be decoded. */
int tables_finish_check(const struct managed *managed, struct runtime_check *ret);

/* --- forecast.c --- */

/* forecast_indexes() of struct lockstep_runtime. */
const struct index_forecast *tables_forecast(void *machine);

/* --- browse.c --- */

/* Offer the tables and their rows as JSON, in the open call. A page of an index adds its `next` to the reply. */
void tables_browse(struct managed *managed, struct lockstep_page *page, const struct pb_list_rows_request *request);

/* The index of the table that tables_browse() is offering; NULL = there is no such index, or no such table. */
const struct lockstep_index_spec *tables_browsed_index(const struct managed *managed, struct slice name);

/* Add the type and the indexes of that table, if there is one. The summary then points into `names`. */
void tables_describe_browsed(const struct managed *managed, struct pb_table_summary *summary,
                             struct slice names[LOCKSTEP_INDEXES_MAX]);

/* Reject the open call and return false if this id begins with the page's prefix only because of its encoding. */
bool tables_check_match(struct managed *managed, const struct lockstep_page *page, struct lockstep_bytes id);

#endif
