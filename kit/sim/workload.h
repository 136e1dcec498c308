/* SPDX-License-Identifier: Apache-2.0 */
/* workload.h - the commands and queries that clients send to a state machine.
 *   kv        numbers under a few keys: put, get, cas, incr, del, as commands and as queries, with histories;
 *             also create, append, list, count and changes of the quota, without histories
 *   counter   add and get
 *   others    lines of a file (--commands, --queries) or of the hooks; or random bytes, which every state machine
 *             must tolerate
 * In a line, {A..B} becomes a number from A to B, and {id} becomes the operation's number. {told} becomes the first
 * word of a recent reply that began with a digit, such as the id of a dead letter. If a dash follows the digits, as
 * in the id of a job, {job} stands for that word instead. {bytes} becomes a recent size of the state. A command
 * after "! " is sent by the client "operator", without a session. Those lines, all lines for entities, and a managed
 * state machine's lines that begin with a dot are in the notation of notation.h, and become the requests of methods.
 * A line that cannot be read is sent as plain bytes. call_lines.h describes the lines that call a service. */
#ifndef LOCKSTEP_KIT_SIM_WORKLOAD_H
#define LOCKSTEP_KIT_SIM_WORKLOAD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/random.h"
#include "proto/api/methods.h"
#include "server/node/node.h"
#include "kit/sim/call_lines.h"
#include "kit/sim/hooks.h"
#include "kit/sim/linearizable.h"
#include "kit/sim/plan.h"

enum {
    WORKLOAD_REPLY_BYTES_MAX = 64, /* only this much of a reply is parsed */
    WORKLOAD_WINDOW = 160,         /* operations until clients move to new keys, to keep histories short */
};

struct workload;

struct workload_operation {
    uint8_t *payload; /* owned by the operation; NULL after the operation has ended */
    uint32_t payload_bytes;
    enum pb_kind kind;
    const struct call_line *call; /* NULL = not a call of the state machine's own service */
    const char *client;           /* NULL = the name that all clients share */
    bool query, is_of_operator;
    bool is_transfer;                  /* a command whose reply is deferred */
    uint64_t reply_number;             /* not 0: the query for the result of such a command */
    enum node_consistency consistency; /* for queries only, like the next three fields */
    uint64_t max_staleness_ns;         /* BOUNDED_STALE */
    bool has_min_index;                /* the query must see every entry that is known when it is sent */
    uint32_t entries_ahead;            /* the query must see this many further entries */
    bool has_history;
    uint64_t key;
    struct linearizable_operation seen;
};

/* The hooks and the paths may be NULL. On failure, returns NULL and fills `why`. Allocates. */
struct workload *workload_open(const struct lockstep_machine *table, const struct sim_hooks *hooks,
                               const char *commands_path, const char *queries_path, char *why, size_t why_capacity);
void workload_close(struct workload *workload); /* takes NULL */
/* Forget the replies of the previous run. has_transfers  as in the plan */
void workload_reset(struct workload *workload, bool has_transfers);
const struct sim_hooks *workload_hooks(const struct workload *workload); /* NULL = none */
bool workload_has_transfers(const struct workload *workload);            /* only if the hooks have such lines */
bool workload_has_entities(const struct workload *workload);
/* The calls of the state machine's own service; NULL = there are none. */
const struct call_line *workload_calls(const struct workload *workload);
bool workload_is_kv(const struct workload *workload); /* whether the built-in requests for kv are used */
/* From now on, every operation is this command. The line is not copied. */
void workload_repeat(struct workload *workload, const char *line);
/* Make the operation with this number. Allocates its payload. */
void workload_make(struct workload *workload, struct random *r, const struct sim_plan *plan, uint32_t number,
                   struct workload_operation *ret);
/* Give the operation the kind and the payload for a line in the notation. Allocates the payload. */
void workload_translate(struct workload_operation *operation, struct slice line);
/* Copy the beginning of a reply, for a method in the notation, and add a final zero. Returns the length. */
size_t workload_copy_reply(uint32_t kind, int32_t code, struct slice reply, char *ret, size_t capacity);
/* Parse the reply into operation->seen, for an operation that has a history. */
void workload_understand(struct workload *workload, struct workload_operation *operation, int32_t code,
                         const uint8_t *reply, uint32_t reply_bytes);

#endif
