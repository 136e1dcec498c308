/* SPDX-License-Identifier: Apache-2.0 */
/* audit.c - asks a machine of machines/accounts.c for all its entities, and checks the money, the jobs and the timers.
 * Rules, worded in README.md: A19 money-stays; A20 timers-as-set. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "tests/sim/world.h"

static char reply[LOCKSTEP_REPLY_BYTES_MAX + 1];

static void audit_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                         const void *bytes, size_t count)
{
    (void)replies;
    (void)code;
    lk_assert(outcome == LOCKSTEP_OK);
    *(char *)mempcpy(reply, bytes, count) = 0;
}

/* The reply is valid until the next call. */
static char *audit_ask(const struct lockstep_machine *table, void *machine, const char *query)
{
    struct lockstep_replies replies = {.size = sizeof replies, .answer = audit_answer};
    int rc = table->query(machine, 0, (const uint8_t *)query, strlen(query), &replies);
    lk_assert(rc == 0);
    return reply;
}

/* The number behind the label; 0 if the line has no such label. */
static int64_t number_behind(const char *line, const char *label)
{
    const char *at = strstr(line, label);
    return at != NULL ? strtoll(at + strlen(label), NULL, 10) : 0;
}

static void audit_timer(const struct member *m, const char *line, uint64_t tick_ns)
{
    /* Y12: after a skipped tick, a tick runs a single timer. After two, a timer may be off, and a client may send its dead
     * letter again at any time. */
    uint64_t skipped = m->world->counts[COUNT_TICKS_AFTER_SKIP];
    int64_t due_ns = number_behind(line, " running ");
    const char *wrong = NULL;
    if (skipped == 0 && due_ns != 0 && (uint64_t)due_ns <= tick_ns) wrong = "was left out by a tick";
    if (skipped < 2 && strstr(line, "\"due\":") != NULL && number_behind(line, "\"due\":") != due_ns)
        wrong = "has another time than its handlers expect";
    if (skipped < 2 && number_behind(line, "\"early\":") != 0) wrong = "went off early, or twice";
    if (wrong != NULL) world_violated(m->world, "A20: a timer on n%u %s: %s", m->i + 1, wrong, line);
}

void audit_accounts(const struct member *m, const struct lockstep_machine *table, void *machine, uint64_t tick_ns)
{
    int64_t cents = 0, jobs = 0, from = 0;
    if (strcmp(table->name, "sim-accounts") != 0) return;
    do {
        char query[64];
        snprintf(query, sizeof query, ".list {\"from\":%" PRId64 "}", from);
        char *rest = audit_ask(table, machine, query);
        while (*rest != '{') {
            const char *line = strsep(&rest, "\n");
            cents += number_behind(line, "\"cents\":");
            jobs += number_behind(line, "\"jobs\":");
            audit_timer(m, line, tick_ns);
        }
        from = number_behind(rest, "\"next\":");
    } while (from != 0);
    if (cents != 0) world_violated(m->world, "A19: the money on n%u adds up to %" PRId64 ", not to 0", m->i + 1, cents);
    if (jobs != number_behind(audit_ask(table, machine, ".queue statements"), "\"jobs\":"))
        world_violated(m->world, "A19: the accounts on n%u wait for %" PRId64 " jobs, and the queue says %s", m->i + 1,
                       jobs, reply);
}
