/* SPDX-License-Identifier: Apache-2.0 */
/* stubs.c - clients that have only idempotency keys, like generated stubs, against a tiny table of keys.
 *
 * The keys are dated or ordinary, some clocks are wrong, and any node may get a copy of any recent command, however
 * late. A copy is a retry within a call, or a new call that resumes an earlier one with its key, also under another name.
 * Half of the commands come from a caller behind two gateways.
 * The commands call a method that does not exist, so they suit every state machine: the runner gives each a
 * position and an answer, and deduplicates it like any other. Now and then an operator changes the retention.
 * L17: no command is applied twice while its key is guaranteed, no call denies an application, and only one
 * client gets the reply. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/units.h"
#include "kit/sim/world.h"
#include "server/node/layers.h"
#include "statemachine/runtime.h"

#define STUB_PATH "/stubs.Absent/Call"

/* The clients that may send the command with this number. No client's keys are shared later than the first one's. */
static const char *const *stub_names_of(uint64_t number)
{
    static const char *const names[][SIM_STUB_NAMES] = {
        {"ann", "bob", NULL}, {"gw1/ada", "gw2/ada", "ann"}, {"bob", "ann", NULL}, {"gw2/ada", "gw1/ada", NULL}};
    return names[number % (sizeof names / sizeof *names)];
}

/* What a node's answer refers to. */
struct stub_tag {
    uint64_t number; /* of the command */
    uint32_t attempt;
    unsigned name;
    bool follows_application; /* sent after an application was known, and so after it in the log */
};

static uint64_t stub_tag_write(struct stub_tag tag)
{
    return SIM_STUB | tag.number << 24 | tag.attempt << 3 | tag.name << 1 | tag.follows_application;
}

static struct stub_tag stub_tag_read(uint64_t bits)
{
    return (struct stub_tag){.number = (bits & ~SIM_STUB) >> 24,
                             .attempt = (uint32_t)bits % (1U << 24) >> 3,
                             .name = (uint32_t)bits >> 1 & 3,
                             .follows_application = bits % 2 == 1};
}

void stubs_open(struct world *world)
{
    struct stubs *stubs = &world->stubs;
    memset(stubs, 0, sizeof *stubs);
    random_seed(&stubs->random, world->plan.seed ^ UINT64_C(0x73747562));
    stubs->due_ns = world->plan.has_stubs ? world->now_ns : SIM_NEVER;
    stubs->retention_ns_min = KEY_RETENTION_S_DEFAULT * NS_PER_SECOND;
}

/* A date by a clock that is right, a little or a minute off, or just within what counts as a date. */
static uint64_t stub_date_ms(struct stubs *stubs, const struct node *node)
{
    static const int64_t errors_ms[] = {0, 0, 0, 0, 0, 0, -300, -5000, -60000, 1900, 3000, 60000};
    const int64_t error_ms = errors_ms[random_below(&stubs->random, sizeof errors_ms / sizeof *errors_ms)];
    const int64_t date_ms = (int64_t)node_key_time_ms(node, 0, true) + error_ms;
    return date_ms > 0 ? (uint64_t)date_ms : 0;
}

bool stubs_sent(struct lockstep_payload payload)
{
    return payload.count == sizeof STUB_PATH && memcmp(payload.bytes, STUB_PATH, sizeof STUB_PATH) == 0;
}

static void stubs_change_retention(struct world *world, struct member *m)
{
    struct stubs *stubs = &world->stubs;
    const uint64_t seconds = (world->plan.sessions.expiry_ns / NS_PER_SECOND + 1) << random_below(&stubs->random, 3);
    const struct node_machine_request request = {.action = NODE_MACHINE_KEY_RETENTION,
                                                 .key_retention_s = (uint32_t)seconds};
    struct node_machine_result result;

    stubs->retention_ns_min = MIN(stubs->retention_ns_min, seconds * NS_PER_SECOND);
    node_machine_request(m->host.node, &request, &result);
    sim_host_wake(&m->host, NODE_LOOP);
}

/* Whether less than `ns` can have passed on the table's clock since the command began. That clock runs at most 10 %
 * faster than the leader's own, which drifts. */
static bool stub_is_younger(const struct world *world, const struct stub_command *command, uint64_t ns)
{
    return 2 * (world->now_ns - command->began_ns) < ns;
}

static bool stub_is_shared(const struct stub_command *command)
{
    return command->is_remembered && command->is_long;
}

static struct stub_application *stub_application_for(struct stub_command *command, unsigned name)
{
    return &command->applications[stub_is_shared(command) ? 0 : name];
}

/* --- calls, which follow the rules of the channel files --- */

/* The call tells its caller "not applied". For a dated key, that is a promise about all calls so far. */
static void stub_deny(struct world *world, struct stub_command *command, uint64_t number)
{
    if (command->date_ms == 0) return;

    for (unsigned name = 0; name < SIM_STUB_NAMES; name++)
        if (command->applications[name].position != 0)
            world_violated(world,
                           "L17: the stubs' command %" PRIu64 " is at position %" PRIu64
                           ", and a call says \"not applied\"",
                           number, command->applications[name].position);

    command->denied_attempts = command->attempts;
    command->possible = 0;
    world->counts[COUNT_STUB_DENIALS]++;
}

/* The window of a rejection as too old; 0 = it has none. */
static uint64_t stub_window_ns(const struct reply *answer)
{
    uint64_t window_ns = 0;
    if (answer->body_bytes == sizeof window_ns) memcpy(&window_ns, answer->body, sizeof window_ns);
    return window_ns;
}

/* The open call has an answer to its latest attempt. */
static void stub_call_answered(struct world *world, struct stub_command *command, uint64_t number,
                               const struct reply *answer)
{
    struct stub_call *call = &command->call;
    call->is_waiting = false;

    switch (answer->error) {
    case 0:
    case LOCKSTEP_EREPLIED:
    case LOCKSTEP_ESKIPPED: call->is_open = false; break;
    case LOCKSTEP_EUNKNOWN: call->may_be_applied = true; break;
    case LOCKSTEP_EWINDOW:
        /* The window says nothing about calls before this one. */
        call->is_open = false;
        if (!call->is_resumed && stub_is_younger(world, command, stub_window_ns(answer)))
            stub_deny(world, command, number);
        break;
    default:
        /* The call may have time for another attempt. */
        call->is_open = random_chance(&world->stubs.random, 1, 2);
        if (!call->is_open && !call->may_be_applied) stub_deny(world, command, number);
    }
}

static uint64_t stub_begin_command(struct world *world, const struct node *node)
{
    struct stubs *stubs = &world->stubs;
    struct stub_command *command = &stubs->commands[stubs->count % SIM_STUB_COMMANDS];
    *command = (struct stub_command){.began_ns = world->now_ns,
                                     .is_long = random_chance(&stubs->random, 3, 4),
                                     .call = {.is_open = true, .name = (unsigned)(stubs->count % SIM_STUB_NAMES)}};
    if (random_chance(&stubs->random, 3, 4)) command->date_ms = stub_date_ms(stubs, node);

    /* Any entry of this command follows what this node knows to be committed, and so has a later time. */
    const struct configuration *committed = &node_configuration_committed_or_joined(&node->replication)->configuration;
    const uint64_t logged_ms = checks_time_at_ns(world, checks_committed(world)) / NS_PER_MS;
    const bool has_date = command->date_ms != 0 && committed->key_retention_s != 0;
    command->is_surely_dated = has_date && command->date_ms <= logged_ms + KEY_DATE_AHEAD_MS;
    command->is_remembered =
        has_date && key_sharing_includes(key_sharing_at(committed->format_level), stub_names_of(stubs->count)[0]);
    return stubs->count++;
}

/* Prepare another attempt: a retry of the open call, or a new call that is given the key, maybe under another name. */
static void stub_continue_command(struct stubs *stubs, struct stub_command *command)
{
    struct stub_call *call = &command->call;
    call->may_be_applied |= call->is_waiting;
    if (call->is_open && random_chance(&stubs->random, 3, 4)) return;

    const unsigned name =
        random_chance(&stubs->random, 1, 3) ? (unsigned)random_below(&stubs->random, SIM_STUB_NAMES) : call->name;
    command->has_many_names |= name != call->name;

    /* A call with a dated key from its caller starts as possibly applied. */
    *call =
        (struct stub_call){.is_open = true, .is_resumed = true, .may_be_applied = command->date_ms != 0, .name = name};
}

static void stub_send(struct world *world, struct member *m, uint64_t number)
{
    struct stub_command *command = &world->stubs.commands[number % SIM_STUB_COMMANDS];
    const char *name = stub_names_of(number)[command->call.name];
    char key[KEY_TEXT_BYTES_MAX];
    const size_t key_bytes = (size_t)snprintf(key, sizeof key, "lockstep-%013" PRIu64 "-%0*" PRIu64, command->date_ms,
                                              command->is_long ? KEY_SHARED_RANDOM_BYTES_MIN : 1, number);

    const struct key_id id = key_id_of(name, key, key_bytes);
    const struct node_command copy = {.kind = COMMAND_CALL,
                                      .session = id.session,
                                      .seq = id.seq,
                                      .key_date_ms = command->date_ms,
                                      .shared_key = key_shared_id_of(name, key, key_bytes),
                                      .client = name,
                                      .payload = (const uint8_t *)STUB_PATH,
                                      .payload_bytes = sizeof STUB_PATH};

    command->call.is_waiting = true;
    command->attempts++;
    command->possible++;

    const bool is_applied = stub_application_for(command, command->call.name)->position != 0;
    const uint64_t tag = stub_tag_write((struct stub_tag){number, command->attempts, command->call.name, is_applied});
    const int rc = node_propose(m->host.node, &copy, true, tag);
    if (rc != 0) stubs_answered(world, tag, &(struct reply){.error = rc});
    sim_host_wake(&m->host, NODE_LOOP);
}

void stubs_work(struct world *world)
{
    struct stubs *stubs = &world->stubs;
    struct member *m = &world->members[random_below(&stubs->random, world->plan.nodes)];
    stubs->due_ns = world->now_ns + random_between(&stubs->random, NS_PER_MS, 100 * NS_PER_MS);
    if (world->clients_rest || !world->faults_on || !world_serves(m) || world_paused(m)) return;

    if (random_chance(&stubs->random, 1, 50)) {
        stubs_change_retention(world, m);
    } else if (stubs->count == 0 || random_chance(&stubs->random, 1, 2)) {
        stub_send(world, m, stub_begin_command(world, m->host.node));
    } else {
        /* Most copies are prompt retries, and the others are late. */
        const uint64_t known = MIN(stubs->count, SIM_STUB_COMMANDS);
        const uint64_t choices = random_chance(&stubs->random, 1, 2) ? MIN(known, 4) : known;
        const uint64_t number = stubs->count - 1 - random_below(&stubs->random, choices);

        stub_continue_command(stubs, &stubs->commands[number % SIM_STUB_COMMANDS]);
        stub_send(world, m, number);
    }
}

/* --- checks of the answers --- */

static void stub_applied(struct world *world, struct stub_command *command, struct stub_tag tag,
                         const struct reply *answer)
{
    struct stub_application *known = stub_application_for(command, tag.name);
    if (tag.attempt <= command->denied_attempts || (answer->is_repeated && command->possible < 2))
        world_violated(world, "L17: the stubs' command %" PRIu64 " was said to be not applied, and was", tag.number);

    /* A key from before its level of sharing may be applied once for each name, and a client may be told of any of those. */
    const bool has_reply = answer->index != 0;
    if (!has_reply && command->has_many_names && !stub_is_shared(command)) return;

    const bool is_guaranteed = command->is_surely_dated || command->is_remembered ||
                               stub_is_younger(world, command, world->stubs.retention_ns_min);
    if (known->position != 0 && known->position != answer->position && is_guaranteed)
        world_violated(world, "L17: the stubs' command %" PRIu64 " is applied at positions %" PRIu64 " and %" PRIu64,
                       tag.number, known->position, answer->position);

    const bool is_of_other_name = known->position == answer->position && known->name != tag.name;
    if (is_of_other_name && has_reply)
        world_violated(world, "L17: two clients get the reply to the stubs' command %" PRIu64, tag.number);

    world->counts[COUNT_STUB_REPEATS] += known->position != 0;
    world->counts[COUNT_STUB_OTHER_NAMES] += is_of_other_name;
    if (has_reply) *known = (struct stub_application){answer->position, answer->index, tag.name};
}

static void stub_rejected(struct world *world, struct stub_command *command, struct stub_tag tag,
                          const struct reply *answer)
{
    if (tag.attempt > command->denied_attempts) command->possible--;
    if (answer->code != SESSIONS_CODE_KEY) return;

    if (answer->error == LOCKSTEP_EINVAL || (answer->error == LOCKSTEP_EFULL && command->is_surely_dated))
        world_violated(world, "L17: the stubs' command %" PRIu64 " is rejected for its key without a reason",
                       tag.number);

    /* A copy that follows an application may be rejected only when its key is no longer guaranteed. */
    const log_position position = stub_application_for(command, tag.name)->position;
    if (!tag.follows_application || position == 0) return;

    const bool is_too_old = answer->error == LOCKSTEP_EWINDOW;
    world->counts[COUNT_STUB_LATE_COPIES] += is_too_old;
    if (stub_is_younger(world, command, is_too_old ? stub_window_ns(answer) : world->stubs.retention_ns_min))
        world_violated(world, "L17: the stubs' command %" PRIu64 " is at position %" PRIu64 ", and a copy gets %s",
                       tag.number, position, lockstep_error_text(answer->error));
}

void stubs_answered(struct world *world, uint64_t tag_bits, const struct reply *answer)
{
    struct stubs *stubs = &world->stubs;
    const struct stub_tag tag = stub_tag_read(tag_bits);
    struct stub_command *command = &stubs->commands[tag.number % SIM_STUB_COMMANDS];
    if (stubs->count - tag.number > SIM_STUB_COMMANDS) return;

    /* A skipped command may lack its position, so it counts like an unknown outcome. */
    if (answer->error == 0 || answer->error == LOCKSTEP_EREPLIED) {
        if (answer->position != 0) stub_applied(world, command, tag, answer);
    } else if (answer->error != LOCKSTEP_EUNKNOWN && answer->error != LOCKSTEP_ESKIPPED) {
        stub_rejected(world, command, tag, answer);
    }

    if (tag.attempt == command->attempts) stub_call_answered(world, command, tag.number, answer);
}

void stubs_new_incarnation(struct world *world)
{
    /* A lost command may be applied again, and the log may have gone back to an earlier time and level. */
    for (struct stub_command *c = world->stubs.commands; c < world->stubs.commands + SIM_STUB_COMMANDS; c++) {
        bool has_survived = false;
        for (struct stub_application *a = c->applications; a < c->applications + SIM_STUB_NAMES; a++) {
            if (a->index > checks_committed(world)) *a = (struct stub_application){0};
            has_survived |= a->position != 0;
        }

        if (!has_survived) c->is_surely_dated = c->is_remembered = false;
    }
}
