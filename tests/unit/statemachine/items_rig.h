/* SPDX-License-Identifier: Apache-2.0 */
/* items_rig.h - a managed state machine with one table of items, whose versions differ in their indexes. */
#ifndef LOCKSTEP_TESTS_UNIT_STATEMACHINE_ITEMS_RIG_H
#define LOCKSTEP_TESTS_UNIT_STATEMACHINE_ITEMS_RIG_H

#include "statemachine/runtime/managed/managed_internal.h"
#include "tests/support/direct.h"
#include "tests/support/unit.h"

enum { IDS = 2500, GROUPS = 4, TAGS = 3, LARGE = 2400 /* more rows than an upgrade indexes by itself */ };

struct item {
    uint8_t group, tags; /* the tags are bits */
    int8_t rank;
    uint8_t exists;
    uint8_t is_unreadable, padding;
    uint16_t code; /* 0 = none. The index function fails for UINT16_MAX */
};

/* By group and rank; by each tag; and by code, which is unique. */
extern const struct lockstep_index_spec by_group, by_tag, by_code;

/* The indexes of a version. OTHER_GROUP differs from GROUP in rows of the rank 100, and FEWER_TAGS lacks the last
 * tag. */
enum { GROUP = 1, TAG = 2, CODE = 4, OTHER_GROUP = 8, FEWER_TAGS = 16, ALL = GROUP | TAG | CODE };

extern struct version {
    unsigned indexes;
    char text[16];
    struct lockstep_table_spec items;
    struct lockstep_schema schema;
    struct lockstep_managed definition;
    struct lockstep_machine table;
} version;

extern struct direct machine;
extern struct item model[IDS];                          /* what the table should have */
extern int (*action)(struct lockstep_state *state);     /* the next commands and queries */
extern int (*conversion)(struct lockstep_state *state); /* convert(); may be NULL */
extern unsigned timer_count;                            /* calls of on_timer(), which reads by_group if it exists */
extern uint32_t step_cost;                              /* of the next versions */

/* The fixture. It begins with a version without indexes. */
void items_open(void);
void items_close(void);

/* --- versions and background work --- */

/* Hand the state to a version with these indexes. With the same ones, this is a restart. */
void items_upgrade(unsigned indexes);
void items_roll_back(unsigned indexes); /* the same in the dry run of a rollback */

/* The counts in a snapshot of the current state; and an upgrade from a snapshot with other counts. */
struct background_state items_snapshot_counts(void);
void items_restore_with_counts(unsigned indexes, struct background_state counts);

/* Change a row as a runtime without indexes would, and return to the current version. */
void items_write_in_old_runtime(unsigned id, struct lockstep_bytes row);

void items_set_timers(unsigned count); /* that are due */
bool items_have_work(void);
unsigned items_settle(void); /* returns the number of ticks */

const struct application *items_report(void);
const char *items_dry_run(void);          /* why it rejects the state; "" if it does not */
const char *items_broken_invariant(void); /* likewise */
struct pb_dead_letter items_only_dead_letter(void);
int32_t items_resend(void);

/* --- writing --- */

extern struct write {
    unsigned id;
    struct item item;
    bool is_raw; /* with lockstep_put() */
    int code;    /* that the command returns afterwards */
} writing;

/* Write in a command of its own, and update the model if that succeeds. */
int32_t items_write(struct write wanted);

/* Write in the current call, and leave the model alone. */
void items_write_in(struct lockstep_state *state, struct write wanted);

#define PUT(its_id, ...) items_write((struct write){.id = (its_id), .item = {.exists = true, __VA_ARGS__}})
#define DELETE(its_id)   items_write((struct write){.id = (its_id)})

/* Each item gets the first tag, and the code id + 1. */
void items_fill(unsigned count);

/* --- reading --- */

/* The results of the functions below, which compare each row with the model. */
extern struct reading {
    struct lockstep_scan scan;
    size_t page_rows;
    char token[256];
    uint64_t first_count; /* by lockstep_scan_count(), before the first row */
    size_t count;
    unsigned ids[TAGS * IDS];
} reading;

int32_t items_read_page(struct lockstep_scan scan, const char *token, size_t rows);
int32_t items_read_all(struct lockstep_scan scan, size_t page_rows);
int32_t items_read_index(const struct lockstep_index_spec *index);

/* rank: NULL = the key is a prefix */
struct lockstep_bytes items_group_key(struct lockstep_key *key, unsigned group, const int *rank);
struct lockstep_bytes items_number_key(struct lockstep_key *key, unsigned number);
unsigned items_id(struct lockstep_state *state, const struct lockstep_scan *scan);

#endif
