/* SPDX-License-Identifier: Apache-2.0 */
/* transfers.c - a model of the deferred replies of the accounts' tellers (audit.h), and the clients that wait for
 * them.
 *
 * The model learns what the handlers have done from the events of their entities, so it does not depend on the code
 * for replies.
 * Only the first replica that applies a command feeds the model; A8 compares the other replicas with that replica.
 * Rules, defined in kit/sim/README.md: A29 one-true-result; L11 callers-get-their-results.
 *
 * A client asks a *teller* entity to move money. The teller defers its reply until the receiver confirms or the
 * money comes back. Meanwhile the client is told "pending", with a reply number for fetching the result. Each
 * transfer must get exactly one result: the teller's reply, a timeout, or the notice that the teller has ended. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "lockstep/entity.h"
#include "tests/model/sim/audit/audit.h"
#include "tests/model/sim/audit/accounts.h"
#include "kit/sim/workload.h"

#define REPLY_QUERY ".reply teller/%u %" PRIu64

struct transfer {
    unsigned teller;
    uint64_t ticket, number, deadline_ns, settled_ns;
    int32_t code;                                    /* of the result; LOCKSTEP_PENDING = there is none yet */
    bool is_announced;                               /* by an event of the command under way */
    log_position begun, received, returned, settled; /* 0 = not yet */
};

/* A reply for which a client was told to ask. */
struct awaited {
    unsigned teller;
    uint64_t number;
};

/* An event of a teller. All of them are kept, because a recovery or a skip can take the newest ones back. */
struct teller_turn {
    log_position position;
    unsigned teller;
    int64_t turns; /* as the event counts them; -1 = the teller has ended */
};

static struct transfer *transfer_find(const struct transfers *all, uint64_t number)
{
    for (size_t i = all->count; i-- > 0 && all->list[i].number >= number;)
        if (all->list[i].number == number) return &all->list[i];
    return NULL;
}

static _Noreturn void transfer_violated(struct world *world, const char *rule, const struct transfer *t,
                                        const char *what, const char *text)
{
    world_violated(world, "%s: ticket %" PRIu64 " with the reply %" PRIu64 " %s: %s", rule, t->ticket, t->number, what,
                   text);
}

/* Whether this code and this text are the result that the model has. */
static bool transfer_has_result(const struct transfer *t, int32_t code, const char *text)
{
    char wanted[96] = "";
    if (code == 0) snprintf(wanted, sizeof wanted, "full {\"ticket\":%" PRIu64 "}", t->ticket);
    if (code == TELLER_RETURNED) snprintf(wanted, sizeof wanted, TELLER_WHY_RETURNED, t->ticket);
    if (code == LOCKSTEP_PENDING) snprintf(wanted, sizeof wanted, REPLY_QUERY, t->teller, t->number);
    return code == t->code && (wanted[0] == 0 || strcmp(text, wanted) == 0);
}

void transfers_forget_from(struct world *world, log_position position)
{
    struct transfers *all = &world->audit->transfers;
    while (all->count > 0 && all->list[all->count - 1].begun >= position) all->count--;
    while (all->turn_count > 0 && all->turns[all->turn_count - 1].position >= position) all->turn_count--;
    for (struct transfer *t = all->list; t != NULL && t < all->list + all->count; t++) {
        if (t->received >= position) t->received = 0;
        if (t->returned >= position) t->returned = 0;
        if (t->settled >= position) t->settled = 0;
        if (t->settled == 0) t->code = LOCKSTEP_PENDING;
    }
}

void transfers_close(struct world *world)
{
    free(world->audit->transfers.list);
    free(world->audit->transfers.awaited);
    free(world->audit->transfers.turns);
}

/* --- the events of a command --- */

/* A teller has deferred a reply. Add the transfer to the model, and check that the reply number is new. */
static void transfer_begin(const struct audit *audit, unsigned teller, const char *line)
{
    const struct audit_command *c = &audit->command;
    struct transfers *all = &audit->m->world->audit->transfers;
    const struct transfer t = {.teller = teller,
                               .ticket = (uint64_t)audit_number_after(line, "\"ticket\":"),
                               .number = (uint64_t)audit_number_after(line, "\"reply\":"),
                               .deadline_ns =
                                   c->time_ns + LOCKSTEP_MILLISECONDS(audit_number_after(c->text, "\"timeout_ms\":")),
                               .code = LOCKSTEP_PENDING,
                               .begun = c->position};

    if (t.number <= (all->count > 0 ? all->list[all->count - 1].number : 0))
        transfer_violated(audit->m->world, "A29", &t, "has no new number", line);

    all->list = realloc(all->list, (all->count + 1) * sizeof t);
    lk_assert(all->list != NULL);
    all->list[all->count++] = t;
}

/* Record a teller's reply. Success is correct only if the receiver has the money, and a rejection only if not. */
static void transfer_reply(struct audit *audit, struct transfer *t, int32_t code, const char *line)
{
    if (t->returned != 0 || (t->received != 0) != (code == 0))
        transfer_violated(audit->m->world, "A29", t, "gets a reply that does not agree with its money", line);

    if (code != 0) t->returned = audit->command.position;

    /* The first result stays. A reply after a timeout must become a dead letter, which transfers_end() checks. */
    if (t->code == LOCKSTEP_PENDING) t->code = code;
    audit->command.replies++;
}

/* The number of turns in the teller's newest event; 0 = it has had no event. */
static int64_t teller_last_turns(const struct transfers *all, unsigned teller)
{
    for (size_t i = all->turn_count; i-- > 0;)
        if (all->turns[i].teller == teller) return all->turns[i].turns;
    return 0;
}

static void teller_event(struct audit *audit, unsigned teller, const char *line)
{
    struct transfers *all = &audit->m->world->audit->transfers;
    const int64_t step = audit_number_after(line, "\"step\":");
    struct transfer *t = transfer_find(all, (uint64_t)audit_number_after(line, "\"reply\":"));

    /* A backfill repeats the record of the teller's last turn. */
    const int64_t turns = strstr(line, " ended ") != NULL ? -1 : audit_number_after(line, "\"turns\":");
    if (audit->command.kind == AUDIT_TICK && audit->command.has_backfill && turns > 0 &&
        turns == teller_last_turns(all, teller))
        return;

    all->turns = realloc(all->turns, (all->turn_count + 1) * sizeof *all->turns);
    lk_assert(all->turns != NULL);
    all->turns[all->turn_count++] = (struct teller_turn){audit->command.position, teller, turns};

    if (step == TELLER_DEFERRED) {
        transfer_begin(audit, teller, line);
    } else if (step != TELLER_RESTARTED) {
        if (t == NULL)
            world_violated(audit->m->world, "A29: a teller replies to a transfer that has not begun: %s", line);
        transfer_reply(audit, t, step == TELLER_ANSWERED ? 0 : TELLER_RETURNED, line);
    }

    /* When a teller ends or restarts, all its pending replies end, too. */
    if (step != TELLER_RESTARTED && strstr(line, " ended ") == NULL) return;
    for (size_t i = 0; i < all->count; i++)
        if (all->list[i].teller == teller && all->list[i].code == LOCKSTEP_PENDING) all->list[i].code = LOCKSTEP_ENDED;
}

void transfers_event(struct audit *audit, const char *name, const char *line)
{
    struct world *world = audit->m->world;
    struct transfer *t;
    if (audit_has_start(name, "teller/")) {
        teller_event(audit, (unsigned)audit_number_after(name, "/"), line);
    } else if (audit_has_start(name, ".reply/")) {
        t = transfer_find(&world->audit->transfers, (uint64_t)audit_number_after(name, "/"));
        if (t == NULL || t->settled != 0 || t->is_announced)
            world_violated(world, "A29: the event %s is of no pending reply", name);
        t->is_announced = true;
    } else if (strcmp(name, ".dead-letter") == 0) {
        if (strstr(line, " reply teller/") != NULL) audit->command.late_replies++;
    } else {
        t = transfer_find(&world->audit->transfers, (uint64_t)audit_number_after(line, "\"reply\":"));
        if (t == NULL) return;
        if (t->returned != 0) transfer_violated(world, "A29", t, "is received, though its money is back", line);
        if (t->received == 0) t->received = audit->command.position;
    }
}

/* --- the end of a command --- */

/* Compare a transfer that the command has touched with the state machine's answer for its client. */
static void transfer_check(const struct audit *audit, struct transfer *t)
{
    const struct audit_command *c = &audit->command;
    struct world *world = audit->m->world;
    const bool is_new = t->begun == c->position;
    int32_t code = c->code;
    const char *text = c->reply;

    if (is_new && !transfer_has_result(t, code, text)) transfer_violated(world, "A29", t, "gets a wrong answer", text);
    if (!is_new || code == LOCKSTEP_PENDING) {
        char query[64];
        snprintf(query, sizeof query, REPLY_QUERY, t->teller, t->number);
        text = audit_query(audit, query, &code);
        /* The deadline may come before a reply of the same tick. */
        if (code == LOCKSTEP_NO_REPLY && c->kind == AUDIT_TICK && c->time_ns >= t->deadline_ns) t->code = code;
        if (!transfer_has_result(t, code, text)) transfer_violated(world, "A29", t, "has a wrong result", text);
    }

    if (t->is_announced != (!is_new && code != LOCKSTEP_PENDING))
        transfer_violated(world, "A29", t, "has an event without a result, or a result without an event", text);
    t->is_announced = false;

    if (code == LOCKSTEP_PENDING) return;
    t->settled = c->position;
    t->settled_ns = c->time_ns;

    enum audit_count count = COUNT_REPLIES_LATER;
    if (is_new)
        count = COUNT_REPLIES_AT_ONCE;
    else if (code == LOCKSTEP_NO_REPLY)
        count = COUNT_REPLIES_TIMED_OUT;
    else if (code == LOCKSTEP_ENDED)
        count = COUNT_REPLIES_ENDED;
    else if (c->kind == AUDIT_ANSWER)
        count = COUNT_REPLIES_BY_JOBS;
    world->counts[count]++;
}

void transfers_end(const struct audit *audit, int64_t pending, uint64_t due_ns)
{
    const struct audit_command *c = &audit->command;
    struct world *world = audit->m->world;
    struct transfers *all = &world->audit->transfers;
    unsigned delivered = 0;
    if (c->code == LOCKSTEP_PENDING && (all->count == 0 || all->list[all->count - 1].begun != c->position))
        world_violated(world, "A29: a client must wait for a turn that has not taken effect: %s", c->text);

    for (struct transfer *t = all->list; t != NULL && t < all->list + all->count; t++) {
        if (t->settled != 0) continue;
        if (t->begun == c->position || t->code != LOCKSTEP_PENDING || t->is_announced) transfer_check(audit, t);
        if (t->settled == 0 && t->deadline_ns < due_ns) transfer_violated(world, "A29", t, "outlives its deadline", "");
        if (t->code == 0 || t->code == TELLER_RETURNED) delivered++;
        pending -= t->settled == 0;
    }

    if (pending != 0) world_violated(world, "A29: n%u counts %+" PRId64 " pending replies", audit->m->i + 1, pending);
    if (c->replies != delivered + c->late_replies)
        world_violated(world, "A29: of %u replies, %u have reached their clients, and %u are dead letters", c->replies,
                       delivered, c->late_replies);

    world->counts[COUNT_REPLIES_LATE] += c->late_replies;
}

/* --- the clients --- */

void transfers_await(struct world *world, const char *query)
{
    struct transfers *all = &world->audit->transfers;
    all->awaited = realloc(all->awaited, (all->awaited_count + 1) * sizeof *all->awaited);
    lk_assert(all->awaited != NULL);
    struct awaited *awaited = &all->awaited[all->awaited_count++];
    if (sscanf(query, ".reply teller/%u %" SCNu64, &awaited->teller, &awaited->number) != 2)
        world_violated(world, "L11: a client is told to wait, and not how: %s", query);
}

bool transfers_make_query(struct world *world, struct workload_operation *ret)
{
    const struct transfers *all = &world->audit->transfers;
    if (all->awaited_count == 0 || !random_chance(&world->random, 1, world->audit->is_drained ? 1 : 5)) return false;

    const struct awaited *awaited = &all->awaited[random_below(&world->random, all->awaited_count)];
    char line[64];
    snprintf(line, sizeof line, REPLY_QUERY, awaited->teller, awaited->number);
    *ret = (struct workload_operation){.query = true, .consistency = NODE_FOLLOWER, .reply_number = awaited->number};
    workload_translate(ret, slice_of(line));
    return true;
}

void transfers_answered(struct world *world, uint64_t number, int32_t code, const char *text)
{
    struct transfers *all = &world->audit->transfers;
    const struct transfer *t = transfer_find(all, number);
    if (t == NULL && (world->incarnations == 0 || code != LOCKSTEP_NO_REPLY))
        world_violated(world, "L11: the reply %" PRIu64 " is of no transfer in the log: %s", number, text);
    if (code == LOCKSTEP_PENDING) return;

    bool may_be_forgotten =
        t == NULL || (t->settled != 0 && checks_applied_time_ns(world) >= t->settled_ns + SIM_KEPT_NS);
    if (!(may_be_forgotten && code == LOCKSTEP_NO_REPLY) && !transfer_has_result(t, code, text))
        transfer_violated(world, "L11", t, "has another result than its client is told", text);

    world->counts[COUNT_RESULTS_FETCHED]++;
    if (random_chance(&world->random, 1, 4)) return; /* the client will ask again */
    for (size_t i = all->awaited_count; i-- > 0;)
        if (all->awaited[i].number == number) all->awaited[i] = all->awaited[--all->awaited_count];
}
