/* SPDX-License-Identifier: Apache-2.0 */
/* shim.h - what the C and Go halves of this package share. */
#ifndef LOCKSTEP_GO_SHIM_H
#define LOCKSTEP_GO_SHIM_H

#include <stdlib.h>

#include <lockstep/table.h>

/* The bytes of a Go string, in a cgo preamble. Unlike a slice, a string passes to C without a pointer check. */
#define BYTES(string) ((struct lockstep_bytes){_GoStringPtr(string), _GoStringLen(string)})

/* The function that lockstep_go_call() runs. */
enum go_callback {
    GO_METHOD,
    GO_APPLY,
    GO_QUERY,
    GO_ON_TIMER,
    GO_ON_ANSWER,
    GO_ON_FAILURE,
    GO_INIT,
    GO_CONVERT,
    GO_INVARIANT,
    GO_REPORT,
    GO_CHECK,
};

/* C may not keep a Go pointer, so it knows tables, indexes and decoded rows by their numbers. */
struct go_table {
    struct lockstep_table_spec spec;
    size_t number;
    const char *row_type;
};

struct go_index {
    struct lockstep_index_spec spec;
    size_t number;
};

/* The current call. It is a variable and not an argument, because cgo checks every pointer argument at run time. */
struct go_call {
    struct lockstep_state *state;
    const struct lockstep_job *job;    /* in on_answer() and on_failure() */
    struct lockstep_check *check;      /* in check() */
    struct lockstep_index_keys *keys;  /* in an index function */
    const struct lockstep_host *host;  /* also after the call, until its state machine is closed */
    const volatile uint8_t *abandoned; /* not 0: nobody waits for this query. Never NULL */
};

/* What Go's runtime has printed since the start of its last panic or fatal error. */
enum { GO_FATAL_REPORT_BYTES = 32 << 10 };
struct go_fatal_report {
    bool has_begun;
    size_t count; /* leaves space for a NUL */
    char text[GO_FATAL_REPORT_BYTES];
};

#pragma GCC visibility push(hidden)

extern struct go_call go_current;
extern struct go_fatal_report go_fatal_report;

/* Has every callback. lockstep_go_load() removes those that the state machine lacks, and fills in the rest. */
extern struct lockstep_managed go_definition;

/* Constructors for the definition. Their arguments must live as long as the process. */
struct lockstep_method go_method_new(const char *path, uint32_t kind, const char *http_paths);
struct go_table go_table_new(const char *name, const char *type, size_t number);
struct go_index go_index_new(const char *name, bool is_unique, size_t number);

/* Return the number of the call that is running, or 0 if none is. Any thread. */
uint64_t go_running_call(void);

/* As memory_left() of the current call's host. */
uint64_t go_memory_left(void);

/* From now on, explain a fatal error to the host. `module` is the path of the author's module, and must stay valid. */
void go_fatal_watch(const char *module);

#pragma GCC visibility pop

/* Implemented in Go. */
char *lockstep_go_load(void);
int lockstep_go_call(int callback, struct lockstep_bytes first, struct lockstep_bytes second);
bool lockstep_go_handles(int work, struct lockstep_bytes name);
uintptr_t lockstep_go_decode(size_t table, struct lockstep_bytes row);
void lockstep_go_release(uintptr_t row);
bool lockstep_go_keys(size_t index, uintptr_t row);

#endif
