/* SPDX-License-Identifier: Apache-2.0 */
/* background.h - the work that both runtimes do after a command has returned: jobs, dead letters and ticks.
 * Thread: the state machine thread. A function that returns int32_t returns 0, or the code of a rejection with the
 * reason in `why`. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_BACKGROUND_BACKGROUND_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_BACKGROUND_BACKGROUND_H

#include "base/assert.h"
#include "base/bucket.h"
#include "proto/api/methods.h"
#include "statemachine/runtime/background/reason.h"
#include "statemachine/runtime.h"

#define NEVER UINT64_MAX

enum {
    REPLY_BYTES_FULL = 256 << 10, /* a reply of this size takes no further item */
    CLIENT_NAME_BYTES = 64,       /* with the final zero */
    SYSTEM_ROW_BYTES_MAX = 132 << 10,
};

/* The types of system rows. These numbers are part of a snapshot. */
enum {
    SYSTEM_ROW_FIRST = 224,
    SYSTEM_ROW_JOB = SYSTEM_ROW_FIRST,
    SYSTEM_ROW_WORKER,
    SYSTEM_ROW_QUEUE,
    SYSTEM_ROW_QUEUE_NAME,
    SYSTEM_ROW_DEAD_LETTER,
    SYSTEM_ROW_DEAD_LETTER_HASH,
    SYSTEM_ROW_OWN /* the first type that a runtime defines for itself */
};

struct system_row {
    struct slice record; /* has no alignment */
    uint64_t due_ns;     /* NEVER = the row has no timer */
};

/* A list of numbered system rows, and a row's place in a list. 0 = no row. */
struct list {
    uint64_t first, last, count;
};
struct links {
    uint64_t previous, next;
};

/* This directory's state besides the system rows. The runtime hashes these bytes, and writes them into its
 * snapshots. */
struct background_state {
    uint64_t last_job, last_queue, last_dead_letter; /* the highest numbers so far */
    struct list queues, dead_letters;
    uint64_t jobs; /* with the failed jobs */
    uint64_t failed_jobs, dead_letter_copies, configured_queues;
    struct search {
        uint64_t ticks_left; /* 0 = no tick has been skipped lately */
        uint64_t suspect;    /* the mark of the work that the next tick does */
    } search;
};

struct background;
struct job;

enum job_return { JOB_RETURN_HANDLED, JOB_RETURN_NOT_HANDLED, JOB_RETURN_LATER };

/* All that differs between the runtimes. */
struct background_hooks {
    /* The store. A record is valid until the next change. `write` makes the record of `head` and `text`, which lie
     * in no row. */
    bool (*find)(const struct background *b, uint8_t type, struct slice key, struct system_row *ret);
    void (*write)(struct background *b, uint8_t type, struct slice key, struct slice head, struct slice text,
                  uint64_t due_ns);
    void (*remove)(struct background *b, uint8_t type, struct slice key);

    /* Read the bytes that the runtime gave to jobs_add() or dead_letters_keep(). The result is valid until the next
     * such call. */
    struct pb_job (*describe_job)(struct background *b, struct slice request);
    struct pb_dead_letter (*describe_dead_letter)(struct background *b, struct slice text);

    /* Tell the state machine that a job has used up its attempts. The state machine may add jobs meanwhile. */
    enum job_return (*return_job)(struct background *b, const struct job *job);

    /* An operator discards a job. May be NULL. */
    void (*discard_job)(struct background *b, const struct job *job);

    /* Whether the current tick may begin more work. */
    bool (*has_budget)(struct background *b);

    /* Whether any work is due. Unless NULL, *ret_mark receives a fingerprint of the oldest work, which is stable
     * across versions. */
    bool (*find_work)(struct background *b, uint64_t *ret_mark);

    /* Do the oldest work. If is_blamed is set, that work has crashed the state machine before, and no handler may
     * run. */
    void (*do_work)(struct background *b, bool is_blamed);
};

/* A part of each runtime's struct. The memory from `reply` on need not be zeroed. */
struct background {
    const struct background_hooks *hooks;
    struct background_state *state;
    uint64_t time_ns; /* of the newest command; this is state, but is not hashed */
    uint64_t tick_ns; /* of the last tick; only decides when the next tick comes */

    /* The current command or query, and its answer. */
    struct lockstep_replies *events; /* NULL = nobody takes events */
    const char *client;
    char why[WHY_BYTES];
    char *reply_end;
    char reply[LOCKSTEP_REPLY_BYTES_MAX];

    /* Buffers that are too large for the stack. */
    char linked_row[SYSTEM_ROW_BYTES_MAX], loaded_job[SYSTEM_ROW_BYTES_MAX], loaded_dead_letter[SYSTEM_ROW_BYTES_MAX];
};

/* Reject with this code and this reason: return REFUSE(b, LOCKSTEP_ABSENT, "there is no job %s", id); */
#define REFUSE(b, code, ...) (reason_format((b)->why, __VA_ARGS__), (int32_t)(code))

/* Append a message's fields to the reply, and evaluate to 0. Concatenated protobuf messages merge, so several calls
 * build one response, and repeated fields accumulate. For example:
 * return REPLY(b, &(struct pb_job_count){.count = 1}); */
#define REPLY(b, ...) background_reply(&(b)->reply_end, PB_TYPE_OF((__VA_ARGS__)), __VA_ARGS__)
static inline int32_t background_reply(char **end, const struct pb_type *type, const void *message)
{
    *end = pb_write_as(type, *end, message);
    return 0;
}

static inline bool background_reply_is_full(const struct background *b)
{
    return b->reply_end - b->reply >= REPLY_BYTES_FULL;
}

/* --- system_rows.c --- */

/* The key of a numbered system row. It is valid until the end of the enclosing block. */
#define NUMBER_KEY(number) ((struct slice){(const char *)&(const uint64_t){number}, sizeof(uint64_t)})
/* Copy a system row; the rest of `bytes` becomes 0. false = there is no such row. */
bool system_row_read(const struct background *b, uint8_t type, struct slice key, void *to, size_t bytes);
void system_row_write(struct background *b, uint8_t type, struct slice key, const void *from, size_t bytes);
void system_row_remove(struct background *b, uint8_t type, struct slice key);

/* The same for a row with a head, a text and a timer. The text is copied to `to`, which has the size of the
 * runtime's longest row. */
bool system_row_load(const struct background *b, uint8_t type, struct slice key, void *head, size_t head_bytes,
                     char *to, struct slice *ret_text);
void system_row_store(struct background *b, uint8_t type, struct slice key, const void *head, size_t head_bytes,
                      struct slice text, uint64_t due_ns);
void system_row_set_timer(struct background *b, uint8_t type, struct slice key,
                          uint64_t due_ns); /* if the row exists */

/* Change a list, and the neighbours of a system row. The caller stores the list and the row itself.
 * links_at  the offset of the links in each row of the list */
struct links list_append(struct background *b, struct list *list, uint8_t type, size_t links_at, uint64_t number);
void list_remove(struct background *b, struct list *list, uint8_t type, size_t links_at, struct links links);

/* Let `add` put the system rows of a list into the reply, until that is full. The links are at offset 0. If the row
 * `from` is gone, the page begins at the first row. Returns the row with which the next page begins; 0 = the list
 * has ended. */
uint64_t list_reply(struct background *b, const struct list *list, uint8_t type, uint64_t from,
                    void (*add)(struct background *b, uint64_t number));

/* --- dead_letters.c --- */

/* The text is valid until the next dead letter is loaded or kept. */
struct dead_letter {
    uint64_t number;
    struct dead_letter_head {
        struct links links;
        uint64_t copies;
        /* Chosen by the runtime. Dead letters with the same owner and text count as copies of one dead letter. */
        uint64_t owner;
    } head;
    struct slice text;
};

/* Store a dead letter. dead_letters_keep() also emits an event; dead_letters_insert() adds `copies` silently, and
 * returns the id. */
void dead_letters_keep(struct background *b, struct slice text, uint64_t owner);
uint64_t dead_letters_insert(struct background *b, struct slice text, uint64_t owner, uint64_t copies);
int32_t dead_letter_find(struct background *b, uint64_t id, struct dead_letter *ret);
void dead_letter_remove_copies(struct background *b, struct dead_letter *dead_letter, uint64_t copies);
int32_t dead_letters_list(struct background *b, uint64_t page);

/* --- queues.c --- */

struct job_queue {
    struct links links; /* in state->queues */
    uint64_t number;    /* 0 = the queue has no system row yet */
    struct list open, waiting, failed;
    char name[LOCKSTEP_WORD_BYTES];
    struct retries {
        uint32_t attempts, backoff_ms, backoff_max_ms;
    } retries;
    uint32_t padding; /* is not stored */
};

/* Copy a queue into *ret. queue_load() takes its number, and queue_find() a name that is known to be valid.
 * queue_read() takes a name from a request, and rejects an invalid one. An unknown name gives an empty queue with
 * the default settings. */
void queue_load(const struct background *b, uint64_t number, struct job_queue *ret);
void queue_find(const struct background *b, const char *name, struct job_queue *ret);
int32_t queue_read(struct background *b, struct slice name, struct job_queue *ret);

/* Give a queue a number if it has none. queue_store() must follow. */
void queue_create(struct background *b, struct job_queue *queue);

/* Write a queue back, or remove it if it has neither jobs nor settings. */
void queue_store(struct background *b, struct job_queue *queue);
int32_t queues_configure(struct background *b, const struct pb_queue_settings *wanted);
int32_t queues_describe(struct background *b, struct slice name);
int32_t queues_list(struct background *b, uint64_t page);

/* Add the statistics of the queues, the jobs and the dead letters. */
void queues_report(const struct background *b, struct application *ret);

/* --- jobs.c --- */

enum { JOB_ID_BYTES = 64 };

/* A job that is being changed, with its queue. The texts are valid until the next job is loaded. */
struct job {
    uint64_t number;
    struct job_head {
        struct links listed;  /* in queue.failed if the job has failed, otherwise in queue.open */
        struct links offered; /* in queue.waiting, while the job waits */
        uint64_t queue;
        uint64_t owner;           /* the runtime's own number */
        uint64_t made_ms;         /* log time; part of the id */
        uint64_t since_ns;        /* when the job entered queue.open or queue.failed */
        uint32_t attempt;         /* how often the job was taken */
        uint32_t attempts_before; /* the value of `attempt` at the last Retry */
        uint32_t lease_ms;
        uint16_t state, why_bytes;
    } head;
    struct slice text; /* the request, and then the reason of the last failure */
    struct job_queue queue;
};

static inline struct slice job_request(const struct job *job)
{
    return (struct slice){job->text.data, job->text.size - job->head.why_bytes};
}

static inline struct slice job_why(const struct job *job)
{
    return (struct slice){job->text.data + job_request(job).size, job->head.why_bytes};
}

struct slice job_id(const struct job *job, char to[JOB_ID_BYTES]);

/* The number that an id names, if the id has the right form. The number's remainder by BUCKETS is the job's bucket. */
uint64_t job_number_of(struct slice id);

/* Put a new job at the end of a queue, whose name is valid. The text of *ret is `request`. */
void jobs_add(struct background *b, const char *queue, uint32_t bucket, uint64_t owner, struct slice request,
              struct job *ret);

/* Handle the end of a job's lease or back-off. `resumed_ns` is the end of the last outage, during which the worker
 * could not renew. If `is_blamed` is set, this timer has crashed the state machine before, and no handler runs. */
void jobs_timer(struct background *b, uint64_t number, uint64_t resumed_ns, bool is_blamed);

/* Since when the oldest open job of a queue is open; 0 = the queue has none. */
uint64_t jobs_oldest_ns(const struct background *b, const struct job_queue *queue);

/* Clamps a job's timestamp after a rewind (BG3). */
void jobs_rewind(const struct background *b, char *record, size_t bytes);

/* For a move: remove a job, write its item to `to`, and return the item's end; NULL = there is no such job. The
 * second function adds such a job, which is untrusted, to the end of its queue. false = the item is wrong. */
char *jobs_export(struct background *b, uint64_t number, char *to);
bool jobs_import(struct background *b, uint64_t number, uint64_t due_ns, struct slice item, size_t record_bytes_max);
int32_t jobs_take(struct background *b, const struct pb_take_request *request);
int32_t jobs_renew(struct background *b, const struct pb_renew_request *request);

/* Remove the job that a worker answers (BG2). The runtime then hands the answer to the state machine, or keeps the
 * answer. */
int32_t jobs_finish(struct background *b, const struct pb_finish_request *answer, struct job *ret);
int32_t jobs_fail(struct background *b, const struct pb_fail_request *request);
int32_t jobs_retry_or_discard(struct background *b, const struct pb_job_choice *choice, bool retries);
int32_t jobs_list(struct background *b, const struct pb_list_jobs_request *request);

/* --- background.c --- */

/* How long work waits that would add to a state above twice its quota. */
#define BACKGROUND_RETRY_NS LOCKSTEP_SECONDS(10)

/* Read the request of a method. */
int32_t background_read_request(struct background *b, uint32_t kind, bool is_query, struct slice bytes,
                                union pb_any *ret);

/* Serve a method that needs nothing of the runtime but its hooks. */
int32_t background_serve(struct background *b, enum pb_kind kind, const union pb_any *request);

/* Do the work that is due, within the tick's budget. `follows_skip` says that the previous tick crashed the state
 * machine and was skipped (BG1). */
void background_tick(struct background *b, bool follows_skip);

/* The time to ask for, if the oldest work is due at `due_ns`. */
static inline uint64_t background_due_ns(const struct background *b, uint64_t due_ns)
{
    return due_ns > b->tick_ns ? due_ns : b->tick_ns + 1;
}

/* --- rewinds of log time (BG3) --- */

enum {
    REWINDS_MAX = 16,
    REWIND_STEP_BYTES = 1 << 20, /* of the rows that one step visits, each with REWIND_ROW_BYTES more */
    REWIND_ROW_BYTES = 256,
};

struct rewind {
    uint64_t from_ns, to_ns;
    uint64_t position;   /* of the first command with the earlier time */
    uint64_t last_reply; /* only for entities: the highest number of a deferred reply until then */
};

/* The rewinds whose pass over the timers has not ended, the oldest first. A runtime stores these bytes as they are. */
struct rewinds {
    uint64_t count;
    struct rewind items[REWINDS_MAX];
};

void rewinds_add(struct rewinds *rewinds, struct rewind rewind);
void rewinds_remove_first(struct rewinds *rewinds);

/* The mark to store with a timer that is set now. It is empty unless a pass is running, and lies in `rewinds`. */
static inline struct slice rewinds_mark(const struct rewinds *rewinds)
{
    if (rewinds->count == 0) return (struct slice){"", 0};
    return slice_of_bytes(&rewinds->items[rewinds->count - 1].position, sizeof(uint64_t));
}

/* Whether the timer with this mark was set before the rewind. */
bool rewind_affects(const struct rewind *rewind, struct slice mark);

/* The new due time of such a timer. `period_ns` is 0 if the timer does not repeat. */
uint64_t rewind_due_ns(const struct rewind *rewind, uint64_t due_ns, uint64_t period_ns);

#endif
