/* SPDX-License-Identifier: Apache-2.0 */
/* stubs.c - clients that have only idempotency keys, like generated stubs, against a tiny table of keys.
 *
 * The keys are dated or ordinary, some clocks are wrong, and any node may get a copy of any recent command, however
 * late. The commands call a method that does not exist, so they suit every state machine: the runner gives each a
 * position and an answer, and deduplicates it like any other. Now and then an operator changes the retention.
 * L17: no command is applied twice while its key is guaranteed, and no rejection denies an application. */
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "kit/sim/world.h"
#include "server/node/layers.h"
#include "statemachine/runtime.h"

#define STUB_PATH "/stubs.Absent/Call"

static const char *const stub_names[] = {"ann", "bob", NULL};

void stubs_open(struct world *world)
{
    struct stubs *stubs = &world->stubs;
    memset(stubs, 0, sizeof *stubs);
    random_seed(&stubs->random, world->plan.seed ^ UINT64_C(0x73747562));
    stubs->due_ns = world->plan.has_stubs ? world->now_ns : SIM_NEVER;
    stubs->retention_ns_min = KEY_RETENTION_S_DEFAULT * SIM_S;
}

/* A date by a clock that is right, a little or a minute off, or just within what counts as a date. */
static uint64_t stub_date_ms(struct stubs *stubs, const struct node *node)
{
    static const int64_t errors_ms[] = {0, 0, 0, 0, 0, 0, -300, -5000, -60000, 1900, 3000, 60000};
    const int64_t error_ms = errors_ms[random_below(&stubs->random, sizeof errors_ms / sizeof *errors_ms)];
    const int64_t date_ms = (int64_t)node_key_time_ms(node, 0, true) + error_ms;
    return date_ms > 0 ? (uint64_t)date_ms : 0;
}

static uint64_t stub_begin_command(struct world *world, const struct node *node)
{
    struct stubs *stubs = &world->stubs;
    struct stub_command *command = &stubs->commands[stubs->count % SIM_STUB_COMMANDS];
    *command = (struct stub_command){.began_ns = world->now_ns};
    if (random_chance(&stubs->random, 3, 4)) command->date_ms = stub_date_ms(stubs, node);

    /* Any entry of this command follows what this node knows to be committed, and so has a later time. */
    const struct configuration *committed = &node_configuration_committed_or_joined(&node->replication)->configuration;
    const uint64_t logged_ms = checks_time_at_ns(world, checks_committed(world)) / SIM_MS;
    command->is_surely_dated =
        command->date_ms != 0 && command->date_ms <= logged_ms + KEY_DATE_AHEAD_MS && committed->key_retention_s != 0;
    return stubs->count++;
}

static void stub_send(struct world *world, struct member *m, uint64_t number)
{
    struct stub_command *command = &world->stubs.commands[number % SIM_STUB_COMMANDS];
    const char *name = stub_names[number % (sizeof stub_names / sizeof *stub_names)];
    const struct key_id id = key_id_of(name, &(struct key_id){SIM_STUB, number}, sizeof id);
    const struct node_command copy = {.kind = COMMAND_CALL,
                                      .session = id.session,
                                      .seq = id.seq,
                                      .key_date_ms = command->date_ms,
                                      .client = name,
                                      .payload = (const uint8_t *)STUB_PATH,
                                      .payload_bytes = sizeof STUB_PATH};

    /* The tag tells whether the copy was sent after an application was known, and so must be after it in the log. */
    const uint64_t tag = SIM_STUB | number << 1 | (command->position != 0);
    if (node_propose(m->host.node, &copy, true, tag) == 0) command->possible++;
    sim_host_wake(&m->host, NODE_LOOP);
}

bool stubs_sent(struct lockstep_payload payload)
{
    return payload.count == sizeof STUB_PATH && memcmp(payload.bytes, STUB_PATH, sizeof STUB_PATH) == 0;
}

static void stubs_change_retention(struct world *world, struct member *m)
{
    struct stubs *stubs = &world->stubs;
    const uint64_t seconds = (world->plan.sessions.expiry_ns / SIM_S + 1) << random_below(&stubs->random, 3);
    const struct node_machine_request request = {.action = NODE_MACHINE_KEY_RETENTION,
                                                 .key_retention_s = (uint32_t)seconds};
    struct node_machine_result result;

    stubs->retention_ns_min = MIN(stubs->retention_ns_min, seconds * SIM_S);
    node_machine_request(m->host.node, &request, &result);
    sim_host_wake(&m->host, NODE_LOOP);
}

void stubs_work(struct world *world)
{
    struct stubs *stubs = &world->stubs;
    struct member *m = &world->members[random_below(&stubs->random, world->plan.nodes)];
    stubs->due_ns = world->now_ns + random_between(&stubs->random, SIM_MS, 100 * SIM_MS);
    if (world->clients_rest || !world->faults_on || !world_serves(m) || world_paused(m)) return;

    if (random_chance(&stubs->random, 1, 50)) {
        stubs_change_retention(world, m);
    } else if (stubs->count == 0 || random_chance(&stubs->random, 1, 2)) {
        stub_send(world, m, stub_begin_command(world, m->host.node));
    } else {
        /* Most copies are prompt retries, and the others are late. */
        const uint64_t known = MIN(stubs->count, SIM_STUB_COMMANDS);
        const uint64_t choices = random_chance(&stubs->random, 1, 2) ? MIN(known, 4) : known;
        stub_send(world, m, stubs->count - 1 - random_below(&stubs->random, choices));
    }
}

/* Whether less than `ns` can have passed on the table's clock since the command began. That clock runs at most 10 %
 * faster than the leader's own, which drifts. */
static bool stub_is_younger(const struct world *world, const struct stub_command *command, uint64_t ns)
{
    return 2 * (world->now_ns - command->began_ns) < ns;
}

static void stub_applied(struct world *world, struct stub_command *command, uint64_t number, const struct reply *answer)
{
    const bool is_guaranteed =
        command->is_surely_dated || stub_is_younger(world, command, world->stubs.retention_ns_min);
    if (command->position != 0 && command->position != answer->position && is_guaranteed)
        world_violated(world, "L17: the stubs' command %" PRIu64 " is applied at positions %" PRIu64 " and %" PRIu64,
                       number, command->position, answer->position);
    if (answer->is_repeated && command->possible < 2)
        world_violated(world, "L17: the stubs' command %" PRIu64 " was said to be not applied, and was", number);

    if (command->position != 0) world->counts[COUNT_STUB_REPEATS]++;
    if (answer->index == 0) return; /* the reply is gone */

    command->position = answer->position;
    command->index = answer->index;
}

/* A rejection of a copy that follows an application. Neither kind may let the client conclude "not applied". */
static void stub_check_rejection(struct world *world, const struct stub_command *command, uint64_t number,
                                 const struct reply *answer)
{
    uint64_t known_ns = world->stubs.retention_ns_min;
    if (answer->error == LOCKSTEP_EWINDOW) {
        known_ns = 0;
        if (answer->body_bytes == sizeof known_ns) memcpy(&known_ns, answer->body, sizeof known_ns);
        world->counts[COUNT_STUB_LATE_COPIES]++;
    }

    if (stub_is_younger(world, command, known_ns))
        world_violated(world, "L17: the stubs' command %" PRIu64 " is at position %" PRIu64 ", and a copy gets %s",
                       number, command->position, lockstep_error_text(answer->error));
}

void stubs_answered(struct world *world, uint64_t tag, const struct reply *answer)
{
    struct stubs *stubs = &world->stubs;
    const uint64_t number = (tag & ~SIM_STUB) >> 1;
    struct stub_command *command = &stubs->commands[number % SIM_STUB_COMMANDS];
    if (stubs->count - number > SIM_STUB_COMMANDS || answer->error == LOCKSTEP_EUNKNOWN) return;

    /* A skipped command may lack its position. */
    if (answer->error == LOCKSTEP_ESKIPPED) return;

    if (answer->error == 0 || answer->error == LOCKSTEP_EREPLIED) {
        if (answer->position != 0) stub_applied(world, command, number, answer);
        return;
    }

    command->possible--;
    if (answer->code != SESSIONS_CODE_KEY) return;

    if (answer->error == LOCKSTEP_EINVAL || (answer->error == LOCKSTEP_EFULL && command->is_surely_dated))
        world_violated(world, "L17: the stubs' command %" PRIu64 " is rejected for its key without a reason", number);
    if (tag % 2 == 1 && command->position != 0) stub_check_rejection(world, command, number, answer);
}

void stubs_new_incarnation(struct world *world)
{
    /* A lost command may be applied again, and the log may have gone back to an earlier time and level. */
    for (struct stub_command *c = world->stubs.commands; c < world->stubs.commands + SIM_STUB_COMMANDS; c++) {
        if (c->position != 0 && c->index <= checks_committed(world)) continue;

        c->position = 0;
        c->is_surely_dated = false;
    }
}
