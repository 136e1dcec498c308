/* SPDX-License-Identifier: Apache-2.0 */
/* witness.c - sits between runner and machine, and passes every call through. The witness reports to checks.c each
 * command with its reply and events, each query, and the state's hash after each batch and each snapshot.
 * The witness also makes versions out of any state machine, by adding a state of its own to hash and snapshots.
 * Every other version runs the second file, if there is such a file.
 * If the workload calls the state machine's own service, the witness offers that service. Otherwise it adds one in
 * some seeds (service.c).
 * Unless the plan shows the runtime, the runner sees a plain state machine, whatever the real machine is. So a second
 * process verifies each snapshot (N5).
 * The witness lets calls fail as defects.c decides, but never while the real machine is in a call.
 *
 * In the names below, *outer* is the runner's side and *inner* is the real state machine. A simulated crash is a
 * longjmp(), which would leave the inner state machine half-updated and unsafe to close. That is why failures are
 * injected only between its calls. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "server/node/layers.h"
#include "statemachine/host_map.h"
#include "kit/sim/inspection.h"
#include "kit/sim/step_digest.h"
#include "kit/sim/workload.h"

enum { AUDIT_EVERY = 16 }; /* positions */
enum { RECENT_ACTIONS = 8 };

/* Something that a process has done, for the report of a failure. */
struct recent_action {
    const char *verb, *label;
    log_position position;
    uint64_t term;
};

struct witness_state {
    log_position position; /* of the last command applied */
    uint64_t lineage;      /* a hash of all applied positions, each with the version that applied it */
    int64_t dropped_cents; /* for the hooks: the money that operators have deleted (A19) */
    uint32_t version;
    uint16_t divergence;  /* not 0: the state differs from that of other replicas */
    uint16_t conversions; /* from one file to the other since the last command; each may have changed the state */
};

struct witness {
    struct member *m;
    const struct lockstep_machine *inner_table;
    void *inner;
    unsigned copy; /* which copy of the plugin this process uses (copies.h) */
    bool is_dry_run, is_frozen;
    struct lockstep_host host;
    struct witness_state state;
    const struct sim_hooks *hooks; /* NULL = none */
    struct audit *audit;           /* the hooks' state */
    uint64_t time_ns;              /* of the last command that this process has applied */

    const struct node_process *process;
    struct recent_action recent[RECENT_ACTIONS]; /* a ring */
    uint64_t action_count;

    /* The call under way. */
    struct lockstep_batch batch, *outer_batch;
    struct lockstep_replies replies, *outer_replies;
    const struct lockstep_command *command;        /* taken and not answered */
    struct lockstep_command logged, inner_command; /* a call as the log has it, and as the real machine gets it */
    struct buffer logged_payload;
    bool reports_events; /* a command that counts is taken and not finished */
    struct event_hashes events;
    uint64_t query_hash;
    enum failure failure; /* of the command that was kept from the real machine */
    bool has_crashed;     /* a timer has had a planned fault in a tick, so their state must not be used any more */
};

static struct witness *of_batch(struct lockstep_batch *batch)
{
    return (struct witness *)((uint8_t *)batch - offsetof(struct witness, batch));
}

static struct witness *of_replies(struct lockstep_replies *replies)
{
    return (struct witness *)((uint8_t *)replies - offsetof(struct witness, replies));
}

/* Whether this process must agree with the truth up to this position. A dry run need not, nor does a process that a
 * machine change has made obsolete. */
static bool witness_is_checked(const struct witness *w, log_position position)
{
    return !w->is_dry_run && !machine_changes_outdate(w->m, position);
}

/* Return the plugin that implements a version. With --second, the odd versions use the second file. */
static struct copies *witness_copies(const struct world *world, unsigned version)
{
    struct copies *second = copies_second(world->copies);
    return second != NULL && version % 2 == 1 ? second : world->copies;
}

static struct inspection witness_inspect(const struct witness *w)
{
    return (struct inspection){.m = w->m, .table = w->inner_table, .machine = w->inner};
}

/* Begin a call from the runner. */
static struct witness *witness_enter(void *machine)
{
    struct witness *w = machine;
    struct world *world = w->m->world;

    world->witness_last = w;
    copies_enter(witness_copies(world, w->state.version), w->copy);
    return w;
}

/* NULL = the clients do not call the state machine's own service. */
static const struct call_line *witness_calls(const struct witness *w)
{
    return workload_calls(w->m->world->workload);
}

/* term  of a command; 0 = the action is not a command */
static void witness_remember(struct witness *w, const char *verb, const char *label, uint64_t term)
{
    w->recent[w->action_count++ % RECENT_ACTIONS] = (struct recent_action){verb, label, w->state.position, term};
}

static void witness_remember_command(struct witness *w, const struct lockstep_command *command)
{
    const char *label = command_is_tick(command->kind) ? "a tick" : "a command outside the service";
    if (command->kind == LOCKSTEP_CALL)
        label =
            call_lines_label(witness_calls(w), command->client, w->inner_table->service->methods[command->method].path,
                             (struct lockstep_bytes){command->payload, command->payload_bytes});

    witness_remember(w, "applied", label, command->term);
}

void witness_print_recent(const struct world *world, int fd)
{
    const struct witness *w = world->witness_last;
    if (w == NULL || w->process != sim_process_self() || witness_calls(w) == NULL || w->action_count == 0) return;

    dprintf(fd, "The last calls of n%u's state machine since its start:\n", w->m->i + 1);
    if (w->action_count > RECENT_ACTIONS) dprintf(fd, "    ...\n");

    for (uint64_t i = w->action_count - MIN(w->action_count, RECENT_ACTIONS); i < w->action_count; i++) {
        const struct recent_action *action = &w->recent[i % RECENT_ACTIONS];
        char place[64];
        if (action->term != 0)
            snprintf(place, sizeof place, "position %llu, term %llu", (unsigned long long)action->position,
                     (unsigned long long)action->term);
        else
            snprintf(place, sizeof place, "after position %llu", (unsigned long long)action->position);

        dprintf(fd, "    %-24s %-8s %.200s\n", place, action->verb, action->label);
    }
}

/* Check that all replicas get the same result for the same action at this position. `does` names the action in the
 * error. A conversion may change the state, so only replicas with equally many conversions are compared. */
static void witness_compare(const struct witness *w, const struct witness_state *state, const char *does,
                            uint64_t question_hash, uint64_t result_hash)
{
    if (!witness_is_checked(w, state->position)) return;
    checks_same(w->m, state->position, trace_hash(question_hash + state->conversions, does, strlen(does)), result_hash,
                does);
}

static void witness_check_state(const struct witness *w)
{
    if (!witness_is_checked(w, w->state.position)) return;

    struct lockstep_hash hash = w->inner_table->hash(w->inner);
    hash.low ^= w->state.lineage;
    if (w->state.conversions == 0)
        checks_state(w->m, w->state.position, hash);
    else
        witness_compare(w, &w->state, "converts the state", 0, hash.low);
}

/* Hashes a snapshot on its way to another writer. */
struct digest {
    struct lockstep_writer interface, *to; /* NULL: the bytes are dropped */
    uint64_t hash;
};

static int digest_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct digest *digest = (struct digest *)(void *)writer;
    digest->hash = trace_hash(digest->hash, bytes, count);
    return digest->to != NULL ? digest->to->write(digest->to, bytes, count) : 0;
}

/* Only the runtimes promise equal bytes for equal states (MS5). */
static bool witness_compares_snapshots(const struct witness *w)
{
    return w->inner_table->runtime != NULL;
}

/* Write the real machine's frozen state. */
static int witness_write(const struct witness *w, const struct witness_state *state, void *frozen,
                         struct lockstep_writer *to)
{
    if (!witness_compares_snapshots(w)) return w->inner_table->snapshot_write(w->inner, frozen, to);

    struct digest digest = {.interface = {.size = sizeof digest.interface, .write = digest_write}, .to = to};
    int rc = w->inner_table->snapshot_write(w->inner, frozen, &digest.interface);
    if (rc == 0) witness_compare(w, state, "writes its snapshot", 0, digest.hash);
    return rc;
}

/* Read all pairs of the map, and compare them with those of the other replicas, which have them in other layers (DK2).
 * The state's hash would not do, because it is a running sum that never reads a pair. */
static void witness_compare_pairs(const struct witness *w)
{
    struct lockstep_map *map = w->host.map;
    uint64_t hash = 0;

    for (uint32_t space = 0; space < MAP_KEYSPACES; space++) {
        const uint64_t total = map->totals(map, space)->count;
        if (total == 0) continue;

        uint64_t count = 0;
        for (struct lockstep_range range = {0}; map->next(map, space, &range); count++)
            hash = trace_hash(trace_hash(hash, range.key.at, range.key.count), range.value.at, range.value.count);
        if (count != total || map->count(map, space, &(struct lockstep_range){0}) != total)
            world_violated(w->m->world, "n%u's map counts other keys than it lists", w->m->i + 1);
    }

    witness_compare(w, &w->state, "lists its pairs", 0, hash);
}

/* Audit the whole state, and hash a snapshot that is written immediately. That hash is the reference for snapshots
 * that other replicas write while commands continue. The lists are expensive, so callers clear `reads_lists` if
 * another replica has already been audited for these commands. */
static void witness_audit(const struct witness *w, bool reads_lists)
{
    void *frozen;
    if (!witness_compares_snapshots(w) || !witness_is_checked(w, w->state.position)) return;
    if (w->m->world->plan.loads_in_bulk) return; /* too expensive; the audits after that phase cover the state */

    if (reads_lists && w->hooks != NULL)
        w->hooks->check_state(w->audit, w->state.position, w->state.dropped_cents, w->state.conversions != 0);
    if (w->host.map != NULL) witness_compare_pairs(w);

    if (w->is_frozen || w->inner_table->snapshot_begin(w->inner, &frozen) != 0) return;
    (void)witness_write(w, &w->state, frozen, NULL);
    w->inner_table->snapshot_end(w->inner, frozen);
}

/* Ask defects.c how this call fails. A slow call is carried out here, and is returned as FAILURE_NONE. */
static enum failure witness_failure(const struct witness *w, enum machine_call call,
                                    const struct lockstep_command *command)
{
    struct world *world = w->m->world;
    if (!world->plan.troubles_machine || sim_process_self() == NULL) return FAILURE_NONE;

    enum failure failure = defects_failure(w->m, w->state.version, w->is_dry_run, call, command);
    if (failure == FAILURE_NONE) return failure;

    trace_event(&world->trace, world->now_ns, w->m->i, TRACE_FAILURE, call, failure,
                command != NULL ? command->position : 0, w->state.version + 1, w->is_dry_run);
    world->counts[COUNT_FAILURES]++;

    if (failure != FAILURE_SLOW) return failure;
    sim_host_block(&w->m->host, NODE_MACHINE, random_below(&world->random, world->plan.call_timeout_ns));
    return FAILURE_NONE;
}

/* Crash or hang, or return whether this call must return an error. */
static bool witness_inject_failure(const struct witness *w, enum machine_call call)
{
    enum failure failure = witness_failure(w, call, NULL);
    if (failure == FAILURE_CRASH) sim_process_crash();
    if (failure == FAILURE_HANG) sim_process_hang();
    return failure != FAILURE_NONE;
}

/* Carry out an injected failure of the current command, if any. Returns the result for apply(), unless the failure
 * is a crash or a hang. */
static int witness_fail_command(enum failure failure, struct lockstep_replies *replies)
{
    static uint8_t wrong[LOCKSTEP_REPLY_BYTES_MAX + 1];
    if (failure != FAILURE_NONE)
        replies->event(replies, "failed", strlen("failed"), NULL, 0); /* no watcher may see this */
    if (failure == FAILURE_TWO_ANSWERS || failure == FAILURE_CRASH_AFTER_ANSWER)
        replies->answer(replies, LOCKSTEP_OK, 0, wrong, 1);

    switch (failure) {
    case FAILURE_CRASH:
    case FAILURE_CRASH_AFTER_ANSWER: sim_process_crash();
    case FAILURE_HANG: sim_process_hang();
    case FAILURE_ERROR: return -1;
    case FAILURE_FATAL: replies->answer(replies, LOCKSTEP_FATAL, 1, NULL, 0); break;
    case FAILURE_POISON: replies->answer(replies, LOCKSTEP_POISON, 1, NULL, 0); break;
    case FAILURE_TWO_ANSWERS: replies->answer(replies, LOCKSTEP_OK, 0, wrong, 1); break;
    case FAILURE_LONG_REPLY: replies->answer(replies, LOCKSTEP_OK, 0, wrong, sizeof wrong); break;
    default: break;
    }
    return 0;
}

/* Add a command to the witness's own state. A planned divergence changes only this state, so the node sees a wrong
 * hash while the checks can still compare the real state machine. */
static void witness_advance(struct witness *w, log_position position)
{
    struct world *world = w->m->world;
    w->state.position = position;
    w->state.conversions = 0;
    w->state.lineage = witness_lineage(w->state.lineage, position, w->state.version);

    if (w->is_dry_run) return;
    if (w->m->applied_last < position) w->m->applied_last = position;

    if (world->to_diverge != w->m || world->diverged != 0) return;
    trace_event(&world->trace, world->now_ns, w->m->i, TRACE_DIVERGENCE, position);
    world->counts[COUNT_DIVERGENCES]++;
    world->diverged = 1u << w->m->i;
    w->state.divergence = 1;
}

/* Like a state machine that reads a clock: all replays of a command agree with each other, but not with the first
 * run. */
static void witness_diverge_replay(struct witness *w, const struct lockstep_command *command)
{
    struct member *m = w->m;
    const struct node *node = m->host.node;
    const struct child *child = node->machine->child;
    if (!m->world->diverges_replays || m->has_lacked_hash || w->state.divergence != 0) return;
    if (command->index > node_replay_goal(&node->apply)) return;
    if (child == NULL || child->process != sim_process_self()) return;

    trace_event(&m->world->trace, m->world->now_ns, m->i, TRACE_DIVERGENCE, command->position);
    m->world->counts[COUNT_DIVERGED_REPLAYS]++;
    m->world->has_diverged_replay = true;
    if ((m->world->diverged >> m->i & 1) == 0) /* otherwise the earlier hashes may have diverged, too */
        m->replay =
            (struct diverged_replay){node_replay_goal(&node->apply), node_machine_change_index(&node->apply),
                                     node->machine->child->base.index, m->starts, node->counters.machine_starts};
    m->world->diverged |= 1u << m->i;
    w->state.divergence = 1;
}

/* Returns the command for the real machine. A call gets its path back in w->logged, for the checks. */
static const struct lockstep_command *witness_unwrap(struct witness *w, const struct lockstep_command *command)
{
    w->logged = w->inner_command = *command;
    if (command->kind != LOCKSTEP_CALL) return command;

    const char *path = w->m->world->tables[w->state.version].service->methods[command->method].path;
    buffer_clear(&w->logged_payload);
    lk_assert(buffer_append(&w->logged_payload, path, strlen(path) + 1));
    lk_assert(buffer_append(&w->logged_payload, command->payload, command->payload_bytes));
    w->logged.payload = buffer_bytes(&w->logged_payload);
    w->logged.payload_bytes = buffer_count(&w->logged_payload);
    if (witness_calls(w) != NULL) return command;

    w->inner_command.kind = LOCKSTEP_FROM_CLIENT;
    if (workload_has_entities(w->m->world->workload)) {
        w->inner_command.kind = *w->inner_command.payload++;
        w->inner_command.payload_bytes--;
    }
    if (session_is_key(command->session)) w->inner_command.session = w->inner_command.seq = 0; /* the runner keeps it */
    return &w->inner_command;
}

/* The author's own check, after each command. */
static void witness_check_invariant(const struct witness *w)
{
    char why[256] = "";

    if (w->inner_table->invariant != NULL && w->inner_table->invariant(w->inner, why, sizeof why) != 0)
        world_violated(w->m->world, "n%u: the invariant is broken after position %llu: %.*s", w->m->i + 1,
                       (unsigned long long)w->state.position, (int)sizeof why, why);
}

/* Hand the real state machine its next command, after reporting the previous one to the checks. Returns NULL to end
 * the batch. */
static const struct lockstep_command *witness_next(struct lockstep_batch *batch)
{
    struct witness *w = of_batch(batch);
    if (w->has_crashed) return NULL;

    /* Asking for the next command completes the previous one. */
    if (w->command != NULL) checks_applied(w->m, w->command, LOCKSTEP_OK, 0, NULL, 0); /* not answered: an empty OK */
    w->command = NULL;
    const bool keeps_invariant = w->hooks == NULL || w->hooks->command_end(w->audit);
    if (w->reports_events) {
        checks_events(w->m, w->state.position, w->events);
        if (keeps_invariant) witness_check_invariant(w);
    }
    w->reports_events = false;
    w->events = (struct event_hashes){{0}};

    const struct lockstep_command *command = w->failure == FAILURE_NONE ? w->outer_batch->next(w->outer_batch) : NULL;
    if (command == NULL) return NULL;
    command = witness_unwrap(w, command);

    bool counts = witness_is_checked(w, command->position);
    if (counts) {
        checks_skipped(w->m, w->state.position, command->position);
        machine_changes_check_given(w->m, w->state.version, command);
    }

    /* To inject a failure, end the batch here. witness_apply() carries the failure out once the real state machine
     * has returned. */
    w->failure = witness_failure(w, CALL_APPLY, command);
    if (w->failure != FAILURE_NONE) return NULL;

    if (counts) w->command = &w->logged;
    w->reports_events = counts;
    const struct lockstep_command *marked = command;
    if (w->hooks != NULL) marked = w->hooks->command_begin(w->audit, command, counts, &w->state.dropped_cents);

    sim_process_spend(w->m->world->plan.command_ns);
    witness_advance(w, command->position);
    if (witness_calls(w) != NULL) witness_remember_command(w, command);
    w->time_ns = command->time_ns;
    witness_diverge_replay(w, command);
    return marked;
}

static size_t witness_peek(struct lockstep_batch *batch, struct lockstep_payload *ret, size_t capacity)
{
    return of_batch(batch)->outer_batch->peek(of_batch(batch)->outer_batch, ret, capacity);
}

/* Report the real state machine's reply to the checks, and forward the reply to the runner. */
static void witness_command_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                                   const void *bytes, size_t count)
{
    struct witness *w = of_replies(replies);
    struct world *world = w->m->world;

    /* A timer asks for a crash with a special code. witness_apply() crashes once its call has returned. */
    w->has_crashed = w->hooks != NULL && !w->hooks->command_answer(w->audit, code, bytes, count);
    if (w->has_crashed && w->command != NULL) world->ticks.crashed = MAX(world->ticks.crashed, w->command->position);
    if (w->has_crashed) return;

    const bool is_changed = w->command != NULL && divergence_changes_reply(w->m, w->command);
    if (w->command != NULL) checks_applied(w->m, w->command, (int)outcome, code, bytes, count);
    w->command = NULL;

    if (is_changed) {
        bytes = &w->m->id;
        count = sizeof w->m->id;
    }
    w->outer_replies->answer(w->outer_replies, outcome, code, bytes, count);
}

static void witness_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                          size_t count)
{
    struct witness *w = of_replies(replies);
    watchers_hash_event(w->m->world, &w->events, (struct lockstep_payload){name, name_bytes},
                        (struct lockstep_payload){bytes, count});
    if (w->hooks != NULL)
        w->hooks->command_event(w->audit, (struct lockstep_payload){name, name_bytes},
                                (struct lockstep_payload){bytes, count});
    w->outer_replies->event(w->outer_replies, name, name_bytes, bytes, count);
}

static int witness_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct witness *w = witness_enter(machine);
    w->outer_batch = batch;
    w->outer_replies = replies;
    w->batch = (struct lockstep_batch){.size = sizeof w->batch, .next = witness_next, .peek = witness_peek};
    w->replies =
        (struct lockstep_replies){.size = sizeof w->replies, .answer = witness_command_answer, .event = witness_event};
    w->command = NULL;

    log_position before = w->state.position, known = checks_applied_last(w->m->world);
    int rc = w->inner_table->apply(w->inner, &w->batch, &w->replies);
    if (rc != 0) world_violated(w->m->world, "n%u's state machine returns %d from apply()", w->m->i + 1, rc);
    if (w->has_crashed) sim_process_crash();
    if (w->m->world->now_ns < w->m->slow_until_ns) sim_host_block(&w->m->host, NODE_MACHINE, SIM_SLOW_NS);

    witness_check_state(w);
    if (w->state.position / AUDIT_EVERY != before / AUDIT_EVERY) witness_audit(w, w->state.position > known);
    return witness_fail_command(w->failure, replies);
}

/* Whether the entities' kept replies may use over an eighth of the quota. Only then do shares limit new keys. */
static bool witness_may_limit_keys(const struct witness *w)
{
    const struct inspection process = witness_inspect(w);
    struct pb_usage usage;
    inspection_call(&process, KIND_GET_USAGE, &(struct pb_empty){0}, &usage);

    uint64_t kept_bytes_max = usage.kept_replies > 0 ? usage.bytes - usage.index_bytes : 0;
    if (w->hooks != NULL && w->hooks->kept_reply_bytes_max != 0)
        kept_bytes_max = MIN(kept_bytes_max, usage.kept_replies * w->hooks->kept_reply_bytes_max);
    return kept_bytes_max > usage.quota / 8;
}

/* Forward the lookup of an idempotency key that the entities keep, and count the repetitions. */
static int witness_recall_key(void *machine, const struct lockstep_command *command, struct runtime_answer *ret)
{
    const struct witness *w = witness_enter(machine);
    int key = w->inner_table->runtime->recall_key(w->inner, command, ret);
    if (key == RUNTIME_KEY_REPEATED && command->position > checks_applied_last(w->m->world))
        w->m->world->counts[COUNT_RECALLED_KEYS]++;
    if (key == RUNTIME_KEY_SHARE_USED && witness_may_limit_keys(w))
        checks_key_lacked_space(w->m->world, command->session, command->seq);
    return key;
}

static int witness_check_rows(void *machine, struct runtime_check *check)
{
    const struct witness *w = witness_enter(machine);
    const int rc = w->inner_table->runtime->check_rows(w->inner, check);
    if (rc != LOCKSTEP_EINVAL || w->hooks == NULL || !w->hooks->forces_upgrade(w->audit)) return rc;

    /* As if the bad rows had been written between the dry run and the switch. */
    check->is_complete = true;
    check->text[0] = 0;
    return 0;
}

/* Poll for the real machine, so that even a query without a loop can end up in a reader (H9). */
static bool witness_is_interrupted(const struct witness *w)
{
    const bool is_interrupted = w->host.should_return(w->host.context) != 0;
    w->m->world->counts[COUNT_INTERRUPTED] += is_interrupted;
    return is_interrupted;
}

static void witness_query_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                                 const void *bytes, size_t count)
{
    struct witness *w = of_replies(replies);
    uint64_t head[2] = {(uint64_t)outcome, (uint64_t)(int64_t)code};

    /* No client may see the answer of an interrupted query, so make sure that one would notice. */
    if (witness_is_interrupted(w)) {
        w->outer_replies->answer(w->outer_replies, LOCKSTEP_OK, 0, "interrupted", strlen("interrupted"));
        return;
    }

    witness_compare(w, &w->state, "answers a query", w->query_hash,
                    trace_hash(trace_hash(0, head, sizeof head), bytes, count));
    w->outer_replies->answer(w->outer_replies, outcome, code, bytes, count);
}

static int witness_answer(void *machine, uint32_t kind, const uint8_t *query, size_t query_bytes,
                          struct lockstep_replies *replies)
{
    struct witness *w = witness_enter(machine);
    if (witness_inject_failure(w, CALL_QUERY)) return -1;

    w->query_hash = trace_hash(kind, query, query_bytes);
    w->outer_replies = replies;
    w->replies =
        (struct lockstep_replies){.size = sizeof w->replies, .answer = witness_query_answer, .client = replies->client};
    return kind == KIND_PLAIN ? w->inner_table->query(w->inner, query, query_bytes, &w->replies)
                              : w->inner_table->runtime->answer(w->inner, kind, query, query_bytes, &w->replies);
}

static int witness_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    return witness_answer(machine, KIND_PLAIN, query, query_bytes, replies);
}

static int witness_serve(void *machine, struct lockstep_call *call)
{
    const struct witness *w = witness_enter(machine);
    if (witness_inject_failure(w, CALL_QUERY)) return -1;
    service_follow(w->m, (struct sight){w->state.position, w->state.lineage, w->state.version}, call);
    return witness_is_interrupted(w) ? -1 : 0;
}

/* Run a query of the state machine's own service, and compare its output with that of other replicas. */
static int witness_serve_own(void *machine, struct lockstep_call *call)
{
    struct witness *w = witness_enter(machine);
    if (witness_inject_failure(w, CALL_QUERY)) return -1;

    const char *path = w->inner_table->service->methods[call->method].path;
    witness_remember(w, "answered", call_lines_label(witness_calls(w), call->client, path, call->request), 0);

    struct step_digest digest = step_digest_of(call, path);
    const int rc = w->inner_table->serve(w->inner, &digest.call);
    if (witness_is_interrupted(w)) return -1;

    witness_compare(w, &w->state, "answers a query", digest.input_hash, trace_hash(digest.output_hash, &rc, sizeof rc));
    return rc;
}

static struct lockstep_hash witness_hash(void *machine)
{
    struct witness *w = witness_enter(machine);
    if (witness_inject_failure(w, CALL_HASH)) sim_process_crash();
    struct lockstep_hash hash = w->inner_table->hash(w->inner);
    hash.low = trace_hash(hash.low, &w->state, sizeof w->state);
    return hash;
}

/* Return when the next tick is due. While the clients rest, later timers are hidden, because a periodic timer would
 * keep the log growing and the run would never settle. Work that the last tick left over is due 1 ns after that
 * tick, and is never hidden. */
static uint64_t witness_due_ns(void *machine)
{
    const struct witness *w = witness_enter(machine);
    uint64_t due_ns = w->inner_table->due_ns(w->inner);
    const bool is_hidden = w->m->world->clients_rest && due_ns > MAX(w->m->world->timers_end_ns, w->time_ns + 1);
    return is_hidden ? UINT64_MAX : due_ns;
}

/* --- snapshots: the witness's state, then the state machine's bytes --- */

struct frozen {
    struct witness_state state;
    void *inner;
};

static int witness_snapshot_begin(void *machine, void **ret_snapshot)
{
    struct witness *w = witness_enter(machine);
    if (witness_inject_failure(w, CALL_SNAPSHOT)) return -1;

    struct frozen *frozen = calloc(1, sizeof *frozen);
    lk_assert(frozen != NULL);
    frozen->state = w->state;
    witness_audit(w, true);

    int rc = w->inner_table->snapshot_begin(w->inner, &frozen->inner);
    w->is_frozen = rc == 0;
    if (rc != 0)
        free(frozen);
    else
        *ret_snapshot = frozen;
    return rc;
}

/* Return the witness state for a snapshot. Some seeds falsify the state, to test the node's verification of
 * snapshots: they write the live lineage instead of the frozen one, or flip a bit. If the node accepts such a
 * snapshot, the checks fail after the next restore. No bit is flipped for an upgrade, where the new version cannot
 * compare hashes (N5). */
static struct witness_state witness_state_to_write(const struct witness *w, const struct frozen *frozen)
{
    struct world *world = w->m->world;
    const struct channel_board *board = sim_process_self()->memory;
    struct witness_state state = frozen->state;
    if (!world->plan.writes_wrong_snapshots || !world->faults_on) return state;

    bool may_err = (board->flags & (RUNNER_HAS_HASH | RUNNER_AT_END)) == RUNNER_HAS_HASH;
    state.lineage = w->state.lineage;
    if (may_err && random_chance(&world->random, 1, 4)) state.lineage ^= 1;
    if (state.lineage != frozen->state.lineage) world->counts[COUNT_WRONG_SNAPSHOTS]++;
    return state;
}

static int witness_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    struct witness *w = witness_enter(machine);
    struct frozen *frozen = snapshot;
    struct witness_state state = witness_state_to_write(w, frozen);
    int rc = writer->write(writer, &state, sizeof state);
    if (witness_inject_failure(w, CALL_SNAPSHOT)) return -1;
    if (rc == 0) rc = witness_write(w, &frozen->state, frozen->inner, writer);
    checks_snapshot(w->m, frozen->state.position, rc);
    return rc;
}

static void witness_snapshot_end(void *machine, void *snapshot)
{
    struct witness *w = witness_enter(machine);
    struct frozen *frozen = snapshot;
    w->inner_table->snapshot_end(w->inner, frozen->inner);
    w->is_frozen = false;
    free(frozen);
    (void)witness_inject_failure(w, CALL_SNAPSHOT);
}

/* snapshot_write() of a version without snapshot_begin(). The real machine may have that function. */
static int witness_snapshot_spool(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    struct witness *w = witness_enter(machine);
    struct frozen frozen = {.state = w->state};
    struct witness_state state = witness_state_to_write(w, &frozen);
    bool freezes = w->inner_table->snapshot_begin != NULL;
    lk_assert(snapshot == NULL);

    int rc = writer->write(writer, &state, sizeof state);
    if (rc != 0 || witness_inject_failure(w, CALL_SNAPSHOT)) return -1;

    witness_audit(w, true);
    if (freezes && w->inner_table->snapshot_begin(w->inner, &frozen.inner) != 0) return -1;
    rc = witness_write(w, &w->state, frozen.inner, writer);
    if (freezes) w->inner_table->snapshot_end(w->inner, frozen.inner);
    checks_snapshot(w->m, w->state.position, rc);
    return rc;
}

static int witness_restore(void *machine, struct lockstep_reader *reader)
{
    struct witness *w = witness_enter(machine);
    struct witness_state state;
    uint8_t *at = (uint8_t *)&state;
    for (size_t used = 0, count; used < sizeof state; used += count) {
        int rc = reader->read(reader, at + used, sizeof state - used, &count);
        if (rc != 0) return rc;
        if (count == 0) return -1;
    }
    if (witness_inject_failure(w, CALL_RESTORE)) return -1;

    struct world *world = w->m->world;
    const char *writer = reader->version;
    if (strcmp(writer, world->files[state.version].version) != 0)
        world_violated(world, "A14: n%u tells restore() that version %s wrote a snapshot of version %u", w->m->i + 1,
                       writer, state.version + 1);

    struct copies *written_by = witness_copies(world, state.version);
    bool converts = written_by != witness_copies(world, w->state.version);
    if (converts) state.conversions++;
    if (converts && !w->is_dry_run) world->counts[COUNT_CONVERSIONS]++;
    state.version = w->state.version;
    w->state = state;
    witness_remember(w, "restored", "a snapshot", 0);

    /* A snapshot carries an injected divergence to the member that restores the snapshot. */
    world->divergence_has_spread |= state.divergence != 0 && node_replay_differs(&w->m->host.node->apply) == 0;
    world->diverged |= (unsigned)state.divergence << w->m->i;

    reader->version = copies_version(written_by); /* the real machine knows only real versions */
    int rc = w->inner_table->restore(w->inner, reader);
    reader->version = writer;

    if (rc == 0) witness_check_state(w);
    if (rc == 0) witness_audit(w, true);
    return rc;
}

static int witness_open_machine(const struct lockstep_host *host, void **ret_machine)
{
    const struct channel_board *board = sim_process_self()->memory;
    struct member *m = (struct member *)sim_host_working;
    struct world *world = m->world;
    struct witness w = {.m = m,
                        .hooks = world->hooks,
                        .process = sim_process_self(),
                        .is_dry_run = board->setup.is_dry_run,
                        .state.version = world_version_number(world, &board->setup.file)};
    m->has_lacked_hash |= board->setup.without_hash;
    if (witness_inject_failure(&w, CALL_OPEN)) return -1;

    /* Each simulated process gets its own copy of the plugin, and so its own static variables. */
    while (w.copy < SIM_COPIES && world->copy_is_used[w.copy]) w.copy++;
    w.inner_table = copies_fresh(witness_copies(world, w.state.version), w.copy);
    w.host = *host;
    w.host.definition = w.inner_table->definition;
    world->copy_is_used[w.copy] = true;

    struct witness *kept = *ret_machine = malloc(sizeof w);
    lk_assert(kept != NULL);
    *kept = w;
    buffer_open(&kept->logged_payload, ENTRY_BYTES_MAX);

    int rc = w.inner_table->open(&kept->host, &kept->inner);
    if (rc != 0) world_violated(world, "n%u's state machine returns %d from open()", m->i + 1, rc);

    const struct inspection process = witness_inspect(kept);
    if (w.hooks != NULL) kept->audit = w.hooks->process_open(&process);
    return 0;
}

static void witness_close_machine(void *machine)
{
    struct witness *w = witness_enter(machine);
    w->inner_table->close(w->inner);
    w->m->world->copy_is_used[w->copy] = false;
    w->m->world->witness_last = NULL;
    if (w->hooks != NULL) w->hooks->process_close(w->audit);
    buffer_close(&w->logged_payload);
    free(w);
}

static const struct lockstep_machine *witness_load(struct sim_host *host, const struct version_id *id)
{
    const struct world *world = ((struct member *)host)->world;
    return &world->tables[world_version_number(world, id)];
}

void witness_open(struct world *world)
{
    static const char *const contents[SIM_VERSIONS] = {"version 1", "version 2", "version 3", "version 4", "version 5"};
    /* The kind is usually RUNTIME_NONE, so that the node verifies the snapshots, which the witness may falsify. */
    static struct lockstep_runtime runtimes[SIM_VERSIONS];
    struct lockstep_runtime runtime = {.size = sizeof runtime, .answer = witness_answer};
    const struct lockstep_machine *inner = copies_fresh(world->copies, 0);
    runtime.recall_key = runtime_of(inner)->recall_key != NULL ? witness_recall_key : NULL;

    struct lockstep_machine table = {
        .size = sizeof table,
        .abi = FORMAT_LEVEL_MIN, /* so that clusters of the previous level are upgraded, too */
        .name = inner->name,
        .open = witness_open_machine,
        .close = witness_close_machine,
        .apply = witness_apply,
        .serve = world->plan.has_service ? witness_serve : NULL,
        .query = inner->query != NULL ? witness_query : NULL,
        .hash = witness_hash,
        .restore = witness_restore,
        .due_ns = inner->due_ns != NULL ? witness_due_ns : NULL,
    };

    for (unsigned version = 0; version < SIM_VERSIONS; version++) {
        const struct lockstep_machine *real = copies_fresh(witness_copies(world, version), 0);
        runtime.uses_map = runtime_of(real)->uses_map;
        runtime.check_rows = runtime_of(real)->check_rows != NULL ? witness_check_rows : NULL;
        if (world->plan.shows_runtime) {
            runtime.kind = runtime_of(real)->kind;
            table.definition = real->definition;
        }
        runtimes[version] = runtime;
        table.runtime = real->runtime != NULL ? &runtimes[version] : NULL;

        bool spools = real->snapshot_begin == NULL || (world->plan.spools >> version & 1) != 0;
        table.snapshot_begin = spools ? NULL : witness_snapshot_begin;
        table.snapshot_write = spools ? witness_snapshot_spool : witness_snapshot_write;
        table.snapshot_end = spools ? NULL : witness_snapshot_end;
        table.cpu_limit_ms = version % 2 == 1 ? 500 : 0; /* below every plan's call timeout */
        table.version = strchr(contents[version], ' ') + 1;
        if (world->plan.has_service) table.service = service_of_version(version);
        if (workload_calls(world->workload) != NULL) {
            table.service = real->service;
            table.serve = real->serve != NULL ? witness_serve_own : NULL;
        }
        world->tables[version] = table;
        world->files[version] = sim_plugin_file(contents[version], &table);
    }

    for (unsigned i = 0; i < world->plan.nodes; i++) world->members[i].host.load = witness_load;
}
