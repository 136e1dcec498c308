/* SPDX-License-Identifier: Apache-2.0 */
/* direct.h - call a machine without a runner: one command or query in, its answer out.
 * Payloads lie at an odd address in a buffer that ends where they end, so that sanitizers see a machine that reads
 * numbers in place or reads too far. A breach of the contract (no answer, two answers, a bad code) fails the test. */
#ifndef LOCKSTEP_TESTS_SUPPORT_DIRECT_H
#define LOCKSTEP_TESTS_SUPPORT_DIRECT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lockstep/machine.h"
#include "statemachine/records/notation.h"
#include "storage/lsm/record.h"

struct direct {
    const struct lockstep_machine *table;
    void *machine;
    struct lockstep_host host;
    struct map *map;   /* NULL = the machine uses none */
    uint64_t position; /* of the last command; one entry a command */
    uint64_t time_ns;  /* of the next commands; 0 = a microsecond for each position */
    uint64_t resumed_ns;
    uint64_t term, cluster_id, method; /* of the next commands; the term begins at 1 */
    const char *client;                /* of the next commands and queries; NULL = no name */
    uint64_t key;                      /* the idempotency key of the next commands; 0 = none */
    bool is_key_brief;
    bool is_key_shared; /* the key counts for all clients, as a generated one does */
    uint64_t shared_key[2];
    uint64_t key_date_ms;      /* of that key, for an Ask; 0 = none */
    uint64_t key_retention_ns; /* of the host */
    int recalled;              /* the enum runtime_key of the last request */
    bool checks_work;          /* the next restore is part of a dry run that was not forced */
    const char *written_by;    /* the version that wrote the next snapshot to restore; NULL = the same */
    bool is_restart;           /* of the next restore */
    bool is_substitute;        /* of the host */
    char warning[384];         /* from restore(), if checks_work */
    uint64_t progress;         /* calls of host->progress() */
    uint64_t cpu_restarts;     /* calls of host->limit_cpu() */
    uint32_t cpu_limit_ms;     /* of the last one */
    uint64_t budget_used;      /* of the last host->report_budget() */

    /* The last answer. */
    enum lockstep_outcome outcome;
    int32_t code;
    size_t reply_bytes;

    struct lockstep_batch batch; /* the call under way */
    struct lockstep_replies replies;
    struct lockstep_command command;
    unsigned taken, answered;

    uint8_t reply[2 * LOCKSTEP_REPLY_BYTES_MAX]; /* of the last answer, or its lines; ends with a zero, for text */
};

void direct_open(struct direct *direct, const struct lockstep_machine *table);
void direct_close(struct direct *direct);

void direct_apply(struct direct *direct, const void *payload, size_t bytes);
void direct_call(struct direct *direct, const void *request, size_t bytes); /* of the command `method` */
void direct_tick(struct direct *direct, enum lockstep_kind kind);
void direct_query(struct direct *direct, const void *query, size_t bytes);
struct lockstep_hash direct_hash(struct direct *direct);

/* The snapshot of a machine with a runtime is this head, the map's records, and then the machine's own bytes. */
struct direct_map_head {
    char magic[8];
    uint64_t records_bytes;
    struct lsm_totals totals;
};
#define DIRECT_MAP_MAGIC "the map"

/* The machine's own bytes in such a snapshot. */
uint8_t *direct_machine_bytes(uint8_t *snapshot);

/* Take a whole snapshot now. Returns its bytes, which the caller must free(). */
uint8_t *direct_snapshot(struct direct *direct, size_t *ret_bytes);
/* Take a snapshot in two steps: freeze the state, then write the frozen state out and release it. */
void *direct_freeze(struct direct *direct);
int direct_write(struct direct *direct, void *frozen, struct lockstep_writer *writer);
void direct_thaw(struct direct *direct, void *frozen);
uint8_t *direct_frozen_bytes(struct direct *direct, void *frozen, size_t *ret_bytes);
/* Restore into a newly opened machine, in chunks of at most `chunk` bytes. Returns the result of restore; the
 * machine's explanation becomes the reply. */
int direct_restore(struct direct *direct, const uint8_t *bytes, size_t count, size_t chunk);

/* Call a method of the machine's runtime, as a command or a query, and return the code. The reply is the response or an Error.
 * A repeated idempotency key is answered as the runner does. */
int32_t direct_request(struct direct *direct, enum pb_kind kind, struct slice request);
/* The same for the struct of the method's request. */
int32_t direct_method(struct direct *direct, enum pb_kind kind, const void *request);
/* The last reply, for pb_read() or pb_error_of(). */
struct slice direct_reply(const struct direct *direct);
/* The same for a line in the notation, in which the reply is written, too. A wrong line gives LOCKSTEP_MALFORMED. */
int32_t direct_line(struct direct *direct, enum notation_use use, struct slice line);

/* Apply a command, or run a query, given as text; for entities, in the notation. Returns the code; the reply is in direct->reply. */
int32_t direct_say(struct direct *direct, const char *command);
int32_t direct_ask(struct direct *direct, const char *query);
/* Apply an operator's command, in the notation. */
int32_t direct_operate(struct direct *direct, const char *command);

#endif
