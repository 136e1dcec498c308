/* SPDX-License-Identifier: Apache-2.0 */
/* clients.c - the clients' requests, the answers, and the checks of those answers.
 * An operation is a client's request; a call is one attempt at one node. A call that was surely not appended is retried
 * elsewhere. A call with an unknown outcome ends the operation as unknown, unless the client has a session. Such a
 * client repeats the same seq, at any node, until the outcome is known. An idempotency key serves in the same way.
 * README.md defines the rules that are checked here:
 *   L1  each call is answered once, unless the node dies
 *   L2  answers agree with the log
 *   L3  answers respect real-time order and min_index, with any state machine
 *   L4  with kv, histories are linearizable (linearizable.h)
 *   L10 a session serves only its own client
 *
 * Real-time order is checked with a *floor*: the highest position and index that any client has been told. A command
 * that starts later must land above the floor, and a linearizable read must see at least the floor. The *thief* is
 * an extra client that tries to use the sessions of others. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "server/node/layers.h"
#include "kit/sim/linearizable.h"
#include "kit/sim/workload.h"
#include "kit/sim/world.h"
#include "statemachine/runner/queries/step.h"

/* A client is between operations, is waiting for a node, has an answer on its way, or is pausing before a retry. */
enum { CLIENT_IDLE = 1, CLIENT_WAITS, CLIENT_RECEIVES, CLIENT_BACKS_OFF };
enum { CALL_TRAVELS = 1, CALL_WAITS, CALL_ENDED };
enum { THIEF_CALLS = 32 }; /* the thief imitates one of so many calls */
#define LINEARIZABLE_STEPS_MAX UINT64_C(300000)

struct call {
    uint8_t state, client, node;
    uint32_t operation;
    uint64_t timeout_ns;
    uint64_t arrived_ns;
    unsigned incarnation;     /* world.incarnations when the call was answered */
    uint64_t told_id;         /* the cluster's id when the call was answered */
    raft_index min_index;     /* sent with the query */
    uint64_t cluster_id;      /* sent beside min_index; 0 = none */
    unsigned min_incarnation; /* world.incarnations when the client was told of min_index */
    raft_index floor_index;   /* promised by a read's level */

    /* The call's result. */
    int error;
    int32_t code;
    int32_t status; /* the code, or that of a step of the state machine's own service */
    raft_index index;
    log_position position;
    uint8_t reply[WORKLOAD_REPLY_BYTES_MAX + 1]; /* by workload_copy_reply() */
    uint32_t reply_bytes;
};

struct operation {
    struct workload_operation what;
    uint16_t kind;                /* enum command_kind; the payload of a call begins with the method's path */
    unsigned incarnation;         /* world.incarnations when the operation began */
    uint64_t session, seq;        /* or the id of a key */
    bool is_repeated;             /* a command that is sent again if its outcome is unknown */
    unsigned session_incarnation; /* world.incarnations when the session was opened */
    uint64_t command_hash;        /* as checks.c sees the command */
    uint32_t travelling;          /* calls on their way to a node */
    uint32_t possible;            /* calls that may have put the command into the log */
    uint64_t called_ns;
    log_position floor_position; /* world.floor_position when the operation began */
    raft_index floor_index;
};

static void *clients_grow_array(void *items, uint32_t count, uint32_t *capacity, size_t bytes)
{
    if (count < *capacity) return items;
    *capacity = *capacity == 0 ? 1024 : 2 * *capacity;
    items = realloc(items, *capacity * bytes);
    lk_assert(items != NULL);
    return items;
}

/* From this time on, every linearizable read must see this entry. */
struct floor {
    uint64_t since_ns;
    raft_index index;
};

/* Raise the floor, because a client has been told of this entry. Old floors are kept for bounded-stale reads. */
static void client_record_answer(struct world *world, raft_index index)
{
    if (index <= world->floor_index) return;
    world->floor_index = index;
    world->floors =
        clients_grow_array(world->floors, world->floor_count, &world->floor_capacity, sizeof *world->floors);
    world->floors[world->floor_count++] = (struct floor){.since_ns = world->now_ns, .index = index};
}

/* The newest entry that any client had been told of at that time. */
static raft_index floor_at(const struct world *world, uint64_t at_ns)
{
    uint32_t i = world->floor_count;
    while (i > 0 && world->floors[i - 1].since_ns > at_ns) i--;
    return i > 0 ? world->floors[i - 1].index : 0;
}

/* The read must see every entry that a client was told of by this time. Allows for a slow clock on the node. */
static uint64_t call_fresh_since_ns(const struct world *world, const struct call *c)
{
    uint64_t ns = world->operations[c->operation].what.max_staleness_ns;
    if (ns > 0) ns += ns * world->plan.drift_ppm_max / (1000000 - world->plan.drift_ppm_max) + 1; /* round up */
    return c->arrived_ns > ns ? c->arrived_ns - ns : 0;
}

static uint64_t client_arrival_ns(struct world *world)
{
    const struct sim_plan *plan = &world->plan;
    return world->now_ns + random_between(&world->random, plan->delay_ns_min, plan->delay_ns_max);
}

void clients_open(struct world *world)
{
    workload_reset(world->workload, world->plan.has_transfers);
    for (unsigned c = 0; c < world->plan.clients; c++) {
        world->clients[c].state = CLIENT_IDLE;
        world->clients[c].node = (unsigned)random_below(&world->random, world->plan.nodes);
        world->clients[c].due_ns = world->now_ns + random_below(&world->random, 2 * SIM_S);
        world->clients[c].has_sessions = random_chance(&world->random, world->plan.sessions_per_100, 100);
    }
}

void clients_close(struct world *world)
{
    for (uint32_t i = 0; i < world->operation_count; i++) free(world->operations[i].what.payload);
    free(world->operations);
    free(world->calls);
    free(world->floors);
}

uint64_t clients_next_ns(const struct world *world)
{
    uint64_t next = SIM_NEVER;
    for (unsigned c = 0; c < world->plan.clients; c++)
        if (world->clients[c].due_ns < next) next = world->clients[c].due_ns;
    return next;
}

bool clients_idle(const struct world *world)
{
    for (unsigned c = 0; c < world->plan.clients; c++)
        if (world->clients[c].state != CLIENT_IDLE) return false;
    return streams_idle(world);
}

/* --- the client's side ---------------------------------------------------------------------------------------- */

static void client_rest(struct world *world, struct client *client)
{
    client->state = CLIENT_IDLE;
    client->due_ns = world->clients_rest
                         ? SIM_NEVER
                         : world->now_ns + random_between(&world->random, SIM_US, world->plan.think_ns_max);
}

/* Pause before the next attempt. With `elsewhere`, that attempt goes to a random node. */
static void client_back_off(struct world *world, struct client *client, bool elsewhere)
{
    client->state = CLIENT_BACKS_OFF;
    client->due_ns = world->now_ns + random_between(&world->random, SIM_MS, 50 * SIM_MS);
    if (elsewhere) client->node = (unsigned)random_below(&world->random, world->plan.nodes);
}

static bool operation_has_seq(const struct operation *operation)
{
    return operation->seq != 0 && !session_is_key(operation->session);
}

/* Make one attempt at the node that the client has chosen. */
static void client_attempt(struct world *world, struct client *client)
{
    struct operation *operation = &world->operations[client->operation];
    struct member *m = &world->members[client->node];

    world->calls = clients_grow_array(world->calls, world->call_count, &world->call_capacity, sizeof *world->calls);
    client->call = world->call_count++;
    struct call *c = &world->calls[client->call];
    memset(c, 0, sizeof *c);
    c->client = (uint8_t)(client - world->clients);
    c->node = (uint8_t)client->node;
    c->operation = client->operation;
    c->timeout_ns = world->now_ns + world->plan.client_timeout_ns;

    /* A client that has heard nothing since a recovery sends its index from the old incarnation, which the node must
     * reject. */
    if (operation->what.has_min_index) {
        bool is_old = client->told_incarnation != world->incarnations;
        c->min_index = (is_old ? client->told_index : world->floor_index) + operation->what.entries_ahead;
        c->cluster_id = client->told_cluster_id;
        c->min_incarnation = client->told_incarnation;
    }

    if (m->host.node == NULL || m->calls_tail - m->calls_head == SIM_CALLS_WAITING_MAX) { /* down or overloaded */
        c->state = CALL_ENDED;
        client_back_off(world, client, true);
        return;
    }

    c->state = CALL_TRAVELS;
    operation->travelling++;
    m->calls[m->calls_tail % SIM_CALLS_WAITING_MAX].call = client->call;
    m->calls[m->calls_tail % SIM_CALLS_WAITING_MAX].due_ns = client_arrival_ns(world);
    m->calls_tail++;
    client->state = CLIENT_WAITS;
    client->due_ns = c->timeout_ns;
}

/* Give the operation a new idempotency key, if one is available. A full key table evicts keys, and a retry could
 * then be applied twice. So either stay within the table's size, or do not retry (E11). */
static void operation_take_key(struct world *world, struct operation *operation)
{
    uint64_t *count = &world->counts[COUNT_KEYS];
    if (world->plan.omits_keys) return;
    if (!world->plan.evicts_keys && *count == world->plan.sessions.keys_max) return;

    const struct key_id id = key_id_of(NULL, count, sizeof *count);
    ++*count;
    operation->session = id.session;
    operation->seq = id.seq;
    operation->is_repeated = !world->plan.evicts_keys;
}

/* Make the operation a call of the witness's service, if the command then still fits. */
static void operation_make_call(struct world *world, struct operation *operation)
{
    struct workload_operation *what = &operation->what;
    uint32_t head_bytes = (uint32_t)sizeof SIM_APPLY_PATH;
    if (workload_has_entities(world->workload)) head_bytes++; /* for the kind */
    if (what->query || what->is_of_operator || head_bytes + what->payload_bytes > world->plan.command_bytes_max) return;
    if (what->kind != KIND_PLAIN && !workload_has_entities(world->workload)) return;

    what->payload = realloc(what->payload, head_bytes + what->payload_bytes);
    lk_assert(what->payload != NULL);
    memmove(what->payload + head_bytes, what->payload, what->payload_bytes);
    memcpy(what->payload, SIM_APPLY_PATH, sizeof SIM_APPLY_PATH);
    if (workload_has_entities(world->workload)) what->payload[sizeof SIM_APPLY_PATH] = (uint8_t)what->kind;
    what->payload_bytes += head_bytes;

    operation->kind = COMMAND_CALL;
}

/* Half of the transfers, and a few other commands, have an idempotency key. */
static bool operation_wants_key(struct world *world, const struct workload_operation *what)
{
    return workload_has_transfers(world->workload) && !what->query && !what->is_of_operator &&
           random_chance(&world->random, 1, what->is_transfer ? 2 : 16);
}

/* Choose the client's next operation, record the current floor for the later checks, and make the first attempt. */
static void client_begin_operation(struct world *world, struct client *client)
{
    world->operations = clients_grow_array(world->operations, world->operation_count, &world->operation_capacity,
                                           sizeof *world->operations);
    client->operation = world->operation_count++;
    struct operation *operation = &world->operations[client->operation];
    memset(operation, 0, sizeof *operation);
    operation->called_ns = world->now_ns;
    operation->incarnation = world->incarnations;
    operation->session_incarnation = client->session_incarnation;
    operation->floor_position = world->floor_position;
    operation->floor_index = world->floor_index;

    if (client->has_sessions && client->session == 0) {
        operation->kind = COMMAND_SESSION_OPEN;
    } else if (client->has_sessions && random_chance(&world->random, 1, 16)) {
        operation->kind = random_chance(&world->random, 1, 3) ? COMMAND_SESSION_CLOSE : COMMAND_SESSION_KEEP;
        operation->session = client->session;
    } else if (world->hooks != NULL && world->hooks->make_query(world, &operation->what)) {
        operation->kind = KIND_AWAIT_REPLY;
    } else {
        /* Skip a window in each incarnation, so that no key of an older incarnation is used again. */
        uint32_t number = client->operation + world->incarnations * WORKLOAD_WINDOW;
        workload_make(world->workload, &world->random, &world->plan, number, &operation->what);
        operation->kind = (uint16_t)operation->what.kind;
        if (world->plan.has_service && (client - world->clients) % 2 == 0) operation_make_call(world, operation);

        const bool is_call = operation->kind == COMMAND_CALL;
        if (is_call && !operation->what.query && !random_chance(&world->random, 1, 4))
            operation_take_key(world, operation);
        if (!is_call && operation_wants_key(world, &operation->what)) operation_take_key(world, operation);
        if (!is_call && operation->session == 0 && client->has_sessions && !operation->what.query &&
            !operation->what.is_of_operator) {
            operation->session = client->session;
            operation->seq = ++client->seq;
            operation->is_repeated = true;
        }
    }

    operation->command_hash = checks_command_hash(operation->kind, operation->session, operation->seq,
                                                  operation->what.payload, operation->what.payload_bytes);
    client->give_up_ns = world->now_ns + 3 * world->plan.client_timeout_ns;
    client_attempt(world, client);
}

static void payload_free(struct operation *operation)
{
    free(operation->what.payload);
    operation->what.payload = NULL;
}

/* Whether no call of the operation had an effect, and no call is still travelling. */
static bool operation_had_no_effect(const struct operation *operation)
{
    return operation->possible == 0 && operation->travelling == 0;
}

static void operation_count_answer(struct coverage *coverage, const struct operation *operation, int32_t code)
{
    if (!operation->what.query && !command_is_for_machine(operation->kind)) return;

    coverage->answers++;
    if (code != 0 && code != LOCKSTEP_PENDING) coverage->rejections++;
    if (code == 0 && operation->what.call != NULL) coverage->has_succeeded[operation->what.call->method] = true;
}

/* End the client's operation. `known` means that the client has the result. `none` means that the operation
 * certainly had no effect, so the history omits the operation. With neither, the operation stays in the history, and
 * may take effect at any later time. */
static void client_end_operation(struct world *world, struct client *client, bool known, bool none)
{
    struct operation *operation = &world->operations[client->operation];
    unsigned number = (unsigned)(client - world->clients);
    trace_event(&world->trace, world->now_ns, TRACE_WORLD, TRACE_OUTCOME, number, client->operation, known);

    if (none) operation->what.has_history = false;
    operation->what.seen.called_ns = operation->called_ns;
    operation->what.seen.returned_ns = world->now_ns;
    operation->what.seen.known = false;
    if (operation->kind == COMMAND_SESSION_CLOSE && !none) client->session = 0;

    if (known) {
        const struct call *c = &world->calls[client->call];
        client->told_index = c->index;
        client->told_cluster_id = c->told_id;
        client->told_incarnation = c->incarnation;

        if (operation->kind == COMMAND_SESSION_OPEN) {
            client->session_incarnation = c->incarnation;
            if (c->reply_bytes != sizeof client->session)
                world_violated(world, "L2: a session is opened without an id");
            memcpy(&client->session, c->reply, sizeof client->session);
            client->seq = 0;
        }

        if (c->code == LOCKSTEP_OVER_QUOTA) world->counts[COUNT_OVER_QUOTA]++;
        if (c->code == LOCKSTEP_PENDING && operation->what.is_transfer)
            world->hooks->await_result(world, (const char *)c->reply);
        workload_understand(world->workload, &operation->what, c->code, c->reply, c->reply_bytes);

        /* Each incarnation has its own keys, and histories are judged by key. So an operation that began in an older
         * incarnation and ended in this one enters no history as known. */
        operation->what.seen.known = c->incarnation == operation->incarnation;
        if (operation->what.query && c->incarnation != operation->incarnation) operation->what.has_history = false;

        /* A bounded-stale read behaves like a linearizable read that was called earlier by its permitted staleness. */
        if (operation->what.consistency == NODE_BOUNDED_STALE)
            operation->what.seen.called_ns = call_fresh_since_ns(world, c);

        if (c->incarnation == world->incarnations && c->position > world->floor_position)
            world->floor_position = c->position;
        if (c->incarnation == world->incarnations) client_record_answer(world, c->index);

        world->applied_operations++;
        operation_count_answer(&world->coverage, operation, c->status);
        if (operation->kind == COMMAND_CALL) world->counts[COUNT_CALLS]++;
        if (session_is_key(operation->session) && operation->possible > 1) world->counts[COUNT_REPEATED_KEYS]++;

        /* A node may answer LOCAL and BOUNDED_STALE reads alone, so those reads show no progress. */
        if (operation->what.consistency == NODE_LINEARIZABLE || operation->what.consistency == NODE_FOLLOWER)
            world->newest_known_call_ns = operation->called_ns;
    }

    /* A call that the client gave up may still reach its node, and needs the payload then. */
    if (operation->travelling == 0) payload_free(operation);
    client_rest(world, client);
}

/* An answer has reached the client: finish the operation, or retry. */
static void client_handle_answer(struct world *world, struct client *client)
{
    const struct call *c = &world->calls[client->call];
    const struct operation *operation = &world->operations[c->operation];
    bool late = world->now_ns >= client->give_up_ns;
    bool again = operation->what.query || operation->is_repeated;

    /* A session that was rejected for lack of space shows progress too, because the command was applied. */
    if (c->error == LOCKSTEP_EFULL && c->position != 0) world->newest_known_call_ns = operation->called_ns;

    /* A full table of keys rejects new ones for up to a minute. Each retry is a new entry in the log, so a client
     * does not retry once the load is meant to have stopped. */
    const bool lacks_key = c->error == LOCKSTEP_EFULL && c->code == SESSIONS_CODE_KEY;
    if (world->clients_rest && lacks_key) late = true;

    /* The slow phase needs commands that can succeed, so its clients then continue without keys. */
    if (world->plan.has_large_state && lacks_key) {
        world->plan.omits_keys = true;
        late = true;
    }

    /* Abandoned sessions can fill their table until they expire. The slow phase needs a steady load, so a client
     * continues without a session there. */
    bool lacks_session = operation->kind == COMMAND_SESSION_OPEN && c->error == LOCKSTEP_EFULL && c->position != 0;
    if (world->plan.has_large_state && lacks_session) {
        client->has_sessions = false;
        late = true;
    }

    if (c->error == 0 && operation->what.is_transfer && operation->is_repeated && !late &&
        random_chance(&world->random, 1, 3)) {
        client_back_off(world, client, true); /* the answer is lost on its way */
    } else if (c->error == 0 && c->code == LOCKSTEP_NOT_YET && session_is_key(operation->session) &&
               operation->is_repeated && !late) {
        client_back_off(world, client, true);
    } else if (c->error == 0) {
        client_end_operation(world, client, true, false);
    } else if (c->error == LOCKSTEP_ESKIPPED || c->error == LOCKSTEP_EMACHINE) {
        client_end_operation(world, client, false, true);
    } else if (c->error == LOCKSTEP_ENOTFOUND && operation->what.query) {
        client->told_cluster_id = client->told_index = 0;
        client_end_operation(world, client, false, true);
    } else if (c->error == LOCKSTEP_ENOTFOUND || c->error == LOCKSTEP_EWINDOW || c->error == LOCKSTEP_EREPLIED) {
        /* The session or the reply is gone, so the client cannot learn whether an earlier call was applied. */
        if (c->error == LOCKSTEP_ENOTFOUND) client->session = 0;
        client_end_operation(world, client, false, false);
    } else if (late || (c->error == LOCKSTEP_EUNKNOWN && !again)) {
        client_end_operation(world, client, false, operation_had_no_effect(operation));
    } else {
        unsigned leader = SIM_NODES_MAX;
        struct member *m = &world->members[c->node];
        if (m->host.node != NULL && c->error == LOCKSTEP_ENOTLEADER) leader = world_leader(m);
        client_back_off(world, client, leader >= world->plan.nodes);
        if (leader < world->plan.nodes) client->node = leader;
    }
}

/* The call timed out. A command may still be appended later. */
static void client_handle_timeout(struct world *world, struct client *client)
{
    struct operation *operation = &world->operations[client->operation];
    client->node = (unsigned)random_below(&world->random, world->plan.nodes);
    if (operation->is_repeated && world->now_ns < client->give_up_ns)
        client_attempt(world, client);
    else
        client_end_operation(world, client, false, operation->what.query);
}

void clients_work(struct world *world)
{
    for (unsigned i = 0; i < world->plan.clients; i++) {
        struct client *client = &world->clients[i];
        if (client->due_ns > world->now_ns) continue;
        switch (client->state) {
        case CLIENT_IDLE:
            if (world->clients_rest)
                client->due_ns = SIM_NEVER;
            else
                client_begin_operation(world, client);
            break;
        case CLIENT_WAITS: client_handle_timeout(world, client); break;
        case CLIENT_RECEIVES: client_handle_answer(world, client); break;
        case CLIENT_BACKS_OFF:
            if (world->now_ns >= client->give_up_ns)
                client_end_operation(world, client, false,
                                     operation_had_no_effect(&world->operations[client->operation]));
            else
                client_attempt(world, client);
            break;
        }
    }
}

/* --- the node's side ------------------------------------------------------------------------------------------ */

/* Store a node's answer to a call, and schedule its arrival if the client is still waiting for that call. */
static void call_record_result(struct world *world, uint32_t number, int error, int32_t code, raft_index index,
                               log_position position, const uint8_t *reply, uint32_t reply_bytes)
{
    struct call *c = &world->calls[number];
    if (c->state != CALL_WAITS) world_violated(world, "L1: call %u is answered twice", number);
    trace_event(&world->trace, world->now_ns, c->node, TRACE_ANSWER, c->client, number, (uint64_t)(int64_t)error, index,
                position, (uint64_t)(int64_t)code);

    c->state = CALL_ENDED;
    c->incarnation = world->incarnations;
    c->told_id = node_cluster_id(world->members[c->node].host.node);
    c->error = error;
    c->code = code;
    c->index = index;
    c->position = position;

    const struct workload_operation *what = &world->operations[c->operation].what;
    const bool is_step = error == 0 && code == 0 && what->query && what->call != NULL;
    struct step_chunk chunk;
    c->status = is_step && step_chunk_read(reply, reply_bytes, &chunk) ? chunk.status : code;

    c->reply_bytes =
        (uint32_t)workload_copy_reply(error == 0 ? what->kind : KIND_PLAIN, code, slice_of_bytes(reply, reply_bytes),
                                      (char *)c->reply, sizeof c->reply);
    uint64_t reply_number = what->reply_number;
    if (error == 0 && reply_number != 0)
        world->hooks->result_answered(world, reply_number, code, (const char *)c->reply);

    struct client *client = &world->clients[c->client];
    if (client->state != CLIENT_WAITS || client->call != number) return; /* the client gave up this call */
    client->state = CLIENT_RECEIVES;
    client->due_ns = client_arrival_ns(world);
}

/* Count the calls that may put the command into the log. However many there are, the command may appear only once. */
static void operation_may_be_appended(struct world *world, struct operation *operation)
{
    if (operation->possible++ == 0 && command_is_for_machine(operation->kind))
        checks_attempt(world, operation->command_hash, 1);
}

/* The node has promised that one call was not appended. Once that holds for all calls, the command must never be
 * applied. */
static void operation_was_not_appended(struct world *world, struct operation *operation)
{
    lk_assert(operation->possible > 0);
    if (--operation->possible == 0 && command_is_for_machine(operation->kind))
        checks_attempt(world, operation->command_hash, -1);
}

static bool member_can_answer(const struct member *m)
{
    return sim_disk_powered(m->host.disk); /* after a power cut in this iteration, no answer leaves the node */
}

/* A session works only in the incarnation of the cluster in which it was opened (L2). */
static void check_session(struct world *world, const struct operation *operation, uint64_t call)
{
    if (operation->session != 0 && !session_is_key(operation->session) &&
        operation->session_incarnation != world->incarnations)
        world_violated(world,
                       "L2: call %llu is answered in session %016llx, which another incarnation of the cluster opened",
                       (unsigned long long)call, (unsigned long long)operation->session);
}

/* A min_index must be rejected if and only if it comes from an older incarnation (L3). */
static void check_incarnation(struct world *world, const struct call *c, uint64_t call, int error)
{
    bool is_old = c->min_index != 0 && c->cluster_id != 0 && c->min_incarnation != world->incarnations;
    if ((error == 0 && is_old) || (error == LOCKSTEP_ENOTFOUND && !is_old))
        world_violated(world, "L3: query %llu asked for entry %llu of %s incarnation, and is %s",
                       (unsigned long long)call, (unsigned long long)c->min_index, is_old ? "an older" : "this",
                       error == 0 ? "answered" : "refused");
}

/* Each of these results shows that the runner has accepted the thief's use of the session (L10). */
static void thief_answered(struct world *world, const struct reply *answer)
{
    if (answer->error == 0 || answer->error == LOCKSTEP_EREPLIED || answer->error == LOCKSTEP_EWINDOW ||
        answer->error == LOCKSTEP_ESKIPPED)
        world_violated(world, "L10: a client has used the session of another client");
}

/* A node's counters die with its process, so move each count out immediately. */
static uint64_t take_count(uint64_t *counter)
{
    const uint64_t count = *counter;
    *counter = 0;
    return count;
}

/* A node has answered a command. Check the answer against the log and the floor. Except for the thief and the
 * keeper, the tag is the index of the call. */
static void owner_proposed(void *context, uint64_t tag, const struct reply *outcome)
{
    struct member *m = context;
    struct world *world = m->world;
    if (!member_can_answer(m)) return;

    if (tag == SIM_THIEF) {
        thief_answered(world, outcome);
        return;
    }
    if ((tag & SIM_STUB) != 0) {
        stubs_answered(world, tag, outcome);
        return;
    }
    if ((tag & SIM_OVERLOAD) != 0) {
        world->overload_answered(world, tag, outcome);
        return;
    }
    if ((tag & SIM_KEEPER) != 0) {
        trace_event(&world->trace, world->now_ns, m->i, TRACE_KEPT, tag & ~SIM_KEEPER,
                    (uint64_t)(int64_t)outcome->error);
        keeper_answered(world, tag, outcome);
        return;
    }

    struct operation *operation = &world->operations[world->calls[tag].operation];
    world->counts[COUNT_TRACED_ANSWERED] += take_count(&m->host.node->counters.traced_answered);
    world->counts[COUNT_TRACED_NOT_APPENDED] += take_count(&m->host.node->counters.traced_not_appended);

    machine_changes_check_answer(world, operation->session, operation->seq, outcome);

    if (outcome->error != 0 && outcome->code == SESSIONS_CODE_KEY && outcome->error != LOCKSTEP_EREPLIED &&
        (outcome->error != LOCKSTEP_EFULL || !checks_key_may_lack_space(world, operation->session, operation->seq)))
        world_violated(world, "L2: call %llu is rejected for its key without a reason", (unsigned long long)tag);

    if (outcome->error == 0) {
        if (command_is_for_machine(operation->kind))
            checks_told(world, outcome->position, outcome->index, operation->command_hash, outcome->code, outcome->body,
                        outcome->body_bytes);
        if (outcome->position <= operation->floor_position || outcome->index <= operation->floor_index)
            world_violated(world,
                           "L3: call %llu began when position %llu (entry %llu) was known, but is at position %llu "
                           "(entry %llu)",
                           (unsigned long long)tag, (unsigned long long)operation->floor_position,
                           (unsigned long long)operation->floor_index, (unsigned long long)outcome->position,
                           (unsigned long long)outcome->index);
        check_session(world, operation, tag);
    } else if (outcome->error != LOCKSTEP_EUNKNOWN && outcome->error != LOCKSTEP_ESKIPPED) {
        operation_was_not_appended(world, operation);
    }

    call_record_result(world, (uint32_t)tag, outcome->error, outcome->code, outcome->index, outcome->position,
                       outcome->body, (uint32_t)outcome->body_bytes);
}

/* A node has answered a query. Check that the state was as recent as the consistency level and min_index require. */
static void owner_queried(void *context, uint64_t tag, const struct reply *answer)
{
    struct member *m = context;
    struct world *world = m->world;
    if (!member_can_answer(m)) return;
    if (tag == SIM_PROBE) {
        if (answer->error == 0) world->hooks->probe_answered(m, checks_time_at_ns(world, answer->index));
        return;
    }
    if ((tag & SIM_STREAM) != 0) {
        streams_answered(world, tag, answer);
        return;
    }
    if (answer->is_partial) return; /* the last chunk of a large response ends the call */

    const struct call *c = &world->calls[tag];
    const struct operation *operation = &world->operations[c->operation];
    static const char *const levels[] = {"linearizable", "local", "follower's", "bounded-stale"};
    const char *level = levels[operation->what.consistency];

    if (answer->error == 0 && answer->index < c->floor_index)
        world_violated(world, "L3: query %llu, a %s one, has to see entry %llu, and is answered after entry %llu",
                       (unsigned long long)tag, level, (unsigned long long)c->floor_index,
                       (unsigned long long)answer->index);
    if (answer->error == 0 && answer->index < c->min_index)
        world_violated(world, "L3: query %llu, a %s one, asked for entry %llu, and is answered after entry %llu",
                       (unsigned long long)tag, level, (unsigned long long)c->min_index,
                       (unsigned long long)answer->index);

    /* A skip promise is not stored (X5). So a member that restarts before it has the machine change may apply the
     * command, and show that to a LOCAL read, which asks no leader. */
    bool counts = operation->what.consistency != NODE_LOCAL || !m->lost_skip_promise;
    if (answer->error == 0 && counts && world->shown.index < answer->index) world->shown.index = answer->index;

    check_incarnation(world, c, tag, answer->error);
    call_record_result(world, (uint32_t)tag, answer->error, answer->code, answer->index, 0, answer->body,
                       (uint32_t)answer->body_bytes);
}

static void owner_transferred(void *context, uint64_t tag, int error)
{
    (void)context;
    (void)tag;
    (void)error;
}

static void owner_member_changed(void *context, uint64_t tag, const struct node_change_result *result)
{
    (void)tag;
    members_changed(context, result);
}

static void owner_changed(void *context)
{
    (void)context;
}

struct node_owner clients_owner(struct member *m)
{
    return (struct node_owner){.context = m,
                               .proposed = owner_proposed,
                               .queried = owner_queried,
                               .query_chunk = owner_queried,
                               .transferred = owner_transferred,
                               .member_changed = owner_member_changed,
                               .changed = owner_changed};
}

/* Another client uses the operation's session and seq just before their owner does (L10). */
static void thief_arrive(struct member *m, const struct operation *operation, uint32_t call)
{
    static const uint16_t kinds[] = {COMMAND_MACHINE, COMMAND_SESSION_KEEP, COMMAND_SESSION_CLOSE};
    const struct node_command command = {
        .kind = kinds[call % 3], .session = operation->session, .seq = operation->seq, .client = "billing2"};
    (void)node_propose(m->host.node, &command, true, SIM_THIEF);
}

void clients_arrive(struct world *world, struct member *m)
{
    uint32_t number = m->calls[m->calls_head++ % SIM_CALLS_WAITING_MAX].call;
    struct call *c = &world->calls[number];
    struct operation *operation = &world->operations[c->operation];
    const struct workload_operation *what = &operation->what;
    lk_assert(c->state == CALL_TRAVELS);
    lk_assert(operation->travelling > 0);

    operation->travelling--;
    c->state = CALL_WAITS;
    c->arrived_ns = world->now_ns;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_ASK, c->client, number, what->query, operation->command_hash);

    bool forward = random_chance(&world->random, world->plan.forward_per_1000, 1000);
    const char *name = world_client_name(world)[0] != 0 ? world_client_name(world) : NULL;
    if (what->client != NULL) name = what->client;
    if (operation_has_seq(operation) && number % THIEF_CALLS == 0) thief_arrive(m, operation, number);

    int rc;
    if (what->query) {
        struct node_query query = {.kind = operation->kind,
                                   .client = name,
                                   .consistency = what->consistency,
                                   .min_index = c->min_index,
                                   .cluster_id = c->cluster_id,
                                   .max_staleness_ns = what->max_staleness_ns,
                                   .query = what->payload,
                                   .query_bytes = what->payload_bytes};
        c->floor_index = what->consistency == NODE_LOCAL ? 0 : floor_at(world, call_fresh_since_ns(world, c));
        rc = node_query(m->host.node, &query, forward && what->consistency == NODE_LINEARIZABLE, number);
        if (rc != 0) check_incarnation(world, c, number, rc);
    } else {
        struct node_command command = {.kind = operation->kind,
                                       .session = operation->session,
                                       .seq = operation->seq,
                                       .client = what->is_of_operator ? "operator" : name,
                                       .payload = what->payload,
                                       .payload_bytes = what->payload_bytes,
                                       .is_traced = command_is_for_machine(operation->kind) &&
                                                    operation->session == 0 && number % 4 != 0};
        operation_may_be_appended(world, operation);
        rc = node_propose(m->host.node, &command, forward, number);
        if (rc != 0) operation_was_not_appended(world, operation);
    }

    sim_host_wake(&m->host, NODE_LOOP);

    const struct client *client = &world->clients[c->client];
    /* Free the payload if the client has ended the operation and no other call is travelling. */
    bool ended = client->state == CLIENT_IDLE || client->operation != c->operation;
    if (ended && operation->travelling == 0) payload_free(&world->operations[c->operation]);

    if (rc == 0) return;
    c = &world->calls[number];
    trace_event(&world->trace, world->now_ns, m->i, TRACE_REFUSED, c->client, number, (uint64_t)(int64_t)rc);
    call_record_result(world, number, rc, 0, 0, 0, NULL, 0);
}

void clients_node_died(struct world *world, struct member *m)
{
    for (; m->calls_head != m->calls_tail; m->calls_head++) {
        const struct call *c = &world->calls[m->calls[m->calls_head % SIM_CALLS_WAITING_MAX].call];
        world->operations[c->operation].travelling--;
    }

    /* The broken connections tell the waiting clients that the outcome is unknown. */
    for (unsigned i = 0; i < world->plan.clients; i++) {
        struct client *client = &world->clients[i];
        if (client->state != CLIENT_WAITS) continue;
        struct call *c = &world->calls[client->call];
        if (c->node != m->i) continue;
        c->state = CALL_ENDED;
        c->error = LOCKSTEP_EUNKNOWN;
        client->state = CLIENT_RECEIVES;
        client->due_ns = client_arrival_ns(world);
        client->node = (unsigned)random_below(&world->random, world->plan.nodes);
    }
}

void clients_new_incarnation(struct world *world)
{
    world->incarnations++;
    world->ticks.may_crash_last = world->ticks.crashed = 0; /* positions are used again */
    keeper_forget(world);
    stubs_new_incarnation(world);

    /* Acknowledged commands may have been lost, so later reads need not see them. */
    while (world->floor_count > 0 && world->floors[world->floor_count - 1].index > checks_committed(world))
        world->floor_count--;
    world->floor_index = world->floor_count > 0 ? world->floors[world->floor_count - 1].index : 0;
    if (world->floor_position > checks_applied_last(world)) world->floor_position = checks_applied_last(world);
    for (unsigned i = 0; i < world->plan.clients; i++) {
        if (world->clients[i].state == CLIENT_IDLE) continue;
        struct operation *operation = &world->operations[world->clients[i].operation];
        if (operation->floor_position > world->floor_position) operation->floor_position = world->floor_position;
        if (operation->floor_index > world->floor_index) operation->floor_index = world->floor_index;
    }
}

void clients_start_anew(struct world *world, unsigned half)
{
    for (unsigned i = 0; i < world->plan.clients; i++) {
        struct client *client = &world->clients[i];
        if (client->has_sessions && i % 2 == half) {
            if (client->state != CLIENT_IDLE) client_end_operation(world, client, false, false);
            client->session = client->told_index = client->told_cluster_id = 0;
        } else if (client->due_ns != SIM_NEVER) {
            client->due_ns += random_below(&world->random, 5 * SIM_S);
        }
    }
}

/* --- checking the histories --- */

static int operation_compare_keys(const void *left, const void *right)
{
    const struct operation *a = *(struct operation *const *)left, *b = *(struct operation *const *)right;
    if (a->what.key != b->what.key) return a->what.key < b->what.key ? -1 : 1;
    return a < b ? -1 : a > b; /* both are in one array, in the order in which they began */
}

/* Check that the operations on one key are linearizable, and print them if they are not. A history that is too long
 * or too hard to search is counted as undecided. */
static void history_check_key(struct world *world, struct operation **list, uint32_t count)
{
    static struct linearizable_operation history[LINEARIZABLE_OPERATIONS_MAX];
    if (count > LINEARIZABLE_OPERATIONS_MAX) {
        world->undecided++;
        return;
    }

    for (uint32_t i = 0; i < count; i++) history[i] = list[i]->what.seen;
    switch (linearizable(history, count, LINEARIZABLE_STEPS_MAX)) {
    case LINEARIZABLE_YES: return;
    case LINEARIZABLE_UNDECIDED: world->undecided++; return;
    case LINEARIZABLE_NO: break;
    }

    for (uint32_t i = 0; i < count; i++) {
        static const char *const kinds[] = {"get", "put", "del", "cas", "incr"};
        const struct linearizable_operation *op = &history[i];
        fprintf(stderr, "  %4llu.%06llu .. %4llu.%06llu  %-4s %lld %lld: ", (unsigned long long)(op->called_ns / SIM_S),
                (unsigned long long)(op->called_ns / SIM_US % 1000000), (unsigned long long)(op->returned_ns / SIM_S),
                (unsigned long long)(op->returned_ns / SIM_US % 1000000), kinds[op->kind], (long long)op->a,
                (long long)op->b);
        if (op->known)
            fprintf(stderr, "%s %lld\n", op->done ? "yes" : "no", (long long)op->result);
        else
            fprintf(stderr, "unknown\n");
    }
    world_violated(world, "L4: the history of key %llu is not linearizable", (unsigned long long)list[0]->what.key);
}

void clients_judge(struct world *world)
{
    struct operation **list = calloc(world->operation_count + 1, sizeof(struct operation *));
    uint32_t count = 0;
    lk_assert(list != NULL);

    for (uint32_t i = 0; i < world->operation_count; i++)
        if (world->operations[i].what.has_history) list[count++] = &world->operations[i];
    qsort(list, count, sizeof(struct operation *), operation_compare_keys);

    /* Linearizability composes, so each key can be checked separately. */
    for (uint32_t first = 0, last; first < count; first = last) {
        for (last = first; last < count && list[last]->what.key == list[first]->what.key;) last++;
        history_check_key(world, list + first, last - first);
    }
    free(list);
}
