/* SPDX-License-Identifier: Apache-2.0 */
/* skip.c - explores a model of X5: three members and one command, which each machine may apply or fail at each try.
 * The rule: no skip is committed if a client has seen the command's effect, before or afterwards.
 * This is not the real code. Each function names the code in server/node that it stands for; change both together.
 * README.md lists the model's simplifications. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "tests/model/explore/intern.h"

enum { MEMBERS = 3, TERMS_MAX = 3, ENTRIES_MAX = TERMS_MAX + 2 };

/* An entry is its term * KINDS + its kind. The first entry of term 1 is committed everywhere, and is left out. */
enum kind { KIND_TERM, KIND_COMMAND, KIND_SKIP, KIND_SILENCE, KINDS };
/* The read index of a member's open read: before the command, or not. */
enum read { READ_NONE, READ_EARLY, READ_LATE };
/* What a leader knows of a member. */
enum { IS_EXPOSED = 1, IS_DOUBTED = 2, IS_HALTED = 4, HAS_PROMISED = 8 };

struct skip_promise {
    uint8_t term, round;
    bool holds;
};

struct report {
    uint8_t from, to;
    bool has_skip, halted, reached, restarted;
    struct skip_promise skip_promise;
};

struct member {
    uint8_t term, last, commit, log[ENTRIES_MAX + 1];
    bool leads;
    bool has_effect; /* the running machine has applied the command */
    bool halted, reached;
    bool restarted; /* since the command was appended */
    uint8_t read;
    struct skip_promise skip_promise;
    uint8_t knows[MEMBERS];
    bool mutes; /* this leader counts the member world.frozen as disconnected */
};

/* How often each of these events can still happen. */
struct budget {
    uint8_t elections, restarts, partitions, delays, silences, freezes;
};

/* All fields are bytes, so equal worlds have equal bytes. */
struct world {
    struct member members[MEMBERS];
    bool is_partitioned[MEMBERS]; /* the link between the two other members */
    struct report delayed;        /* from == to: none */
    uint8_t leaders[TERMS_MAX + 1];
    uint8_t frozen; /* the member that the entry of KIND_SILENCE names */
    struct budget left;
    bool proposed, skipped, seen;
    bool is_over; /* no log has a skip, and no leader will append a skip */
};

enum plant {
    PLANT_NONE,
    PLANT_MAJORITY,
    PLANT_RESTARTED,
    PLANT_HALTED_INDEX,
    PLANT_NEW_TERM,
    PLANT_EARLIER_TERM,
    PLANT_ANY_ROUND,
    PLANT_READ_CONNECTION,
    PLANT_READ_TERM,
    PLANT_READ_SILENCE,
    PLANT_SILENT_INDEX,
};

static const struct search {
    const char *name;
    struct budget budget;
    enum plant plant;
    bool is_long;
} searches[] = {
    {"one-term", {.restarts = 1, .partitions = 1}, PLANT_NONE, false},
    {"one-term-stale", {.delays = 1, .silences = 1}, PLANT_NONE, false},
    {"restart", {.elections = 1, .restarts = 1}, PLANT_NONE, false},
    {"partition", {.elections = 1, .partitions = 1}, PLANT_NONE, false},
    {"frozen", {.restarts = 1, .freezes = 1}, PLANT_NONE, false},
    {"frozen-election", {.elections = 1, .freezes = 1}, PLANT_NONE, true},
    {"frozen-partition", {.partitions = 1, .freezes = 1}, PLANT_NONE, true},
    {"stale", {.elections = 1, .delays = 1, .silences = 1}, PLANT_NONE, true},
    {"one-term-all", {.restarts = 1, .partitions = 1, .delays = 1, .silences = 1}, PLANT_NONE, true},
    {"three-terms", {.elections = 2}, PLANT_NONE, true},
    {"restart-partition", {.elections = 1, .restarts = 1, .partitions = 1}, PLANT_NONE, true},
    {"restart-stale", {.elections = 1, .restarts = 1, .delays = 1}, PLANT_NONE, true},
    {"three-terms-restart", {.elections = 2, .restarts = 1}, PLANT_NONE, true},
    {"three-terms-partition", {.elections = 2, .partitions = 1}, PLANT_NONE, true},
    /* Weaker forms, which must break the rule. */
    {"skip-by-majority", {0}, PLANT_MAJORITY, false},
    {"restarted-process-counts", {.restarts = 1}, PLANT_RESTARTED, false},
    {"halted-leader-gives-index", {.restarts = 1}, PLANT_HALTED_INDEX, false},
    {"new-term-ends-promise", {.elections = 1}, PLANT_NEW_TERM, false},
    {"command-of-earlier-term", {.elections = 1, .partitions = 1}, PLANT_EARLIER_TERM, false},
    {"promise-of-any-round", {.delays = 1, .silences = 1}, PLANT_ANY_ROUND, false},
    {"read-outlives-connection", {.partitions = 1}, PLANT_READ_CONNECTION, false},
    {"read-outlives-term", {.elections = 1, .partitions = 1}, PLANT_READ_TERM, false},
    {"read-outlives-silence", {.freezes = 1}, PLANT_READ_SILENCE, false},
    {"silent-member-gets-index", {.freezes = 1}, PLANT_SILENT_INDEX, false},
};

static enum plant plant;

/* --- logs and links --------------------------------------------------------------------------------------------- */

/* The index of the entry of this kind; 0 = the log has none. */
static unsigned index_of(const struct member *m, enum kind kind)
{
    unsigned index = m->last;
    while (index > 0 && m->log[index] % KINDS != kind) index--;
    return index;
}

static bool has_committed(const struct member *m, enum kind kind)
{
    return index_of(m, kind) != 0 && index_of(m, kind) <= m->commit;
}

static unsigned term_at(const struct member *m, unsigned index)
{
    return index == 0 ? 1 : m->log[index] / KINDS;
}

static void entry_append(struct member *m, enum kind kind)
{
    lk_assert(m->last < ENTRIES_MAX);
    m->log[++m->last] = (uint8_t)(m->term * (unsigned)KINDS + kind);
}

static uint8_t entries_shared(const struct member *a, const struct member *b)
{
    uint8_t index = 0;
    while (index < a->last && a->log[index + 1] == b->log[index + 1]) index++;
    return index;
}

static bool is_linked(const struct world *w, unsigned a, unsigned b)
{
    return a == b || !w->is_partitioned[MEMBERS - a - b];
}

/* node_member_is_silent(). The model still lets such a member take entries, as it can from the leader's ring. */
static bool is_muted(const struct world *w, unsigned a, unsigned b)
{
    return w->members[a].mutes && b == w->frozen;
}

static void term_enter(struct member *m, uint8_t term)
{
    if (term == m->term) return;
    m->term = term;
    m->leads = m->mutes = false;
    memset(m->knows, 0, sizeof m->knows);
    if (m->read == READ_EARLY && plant != PLANT_READ_TERM) m->read = READ_NONE; /* node_era() */
    if (plant == PLANT_NEW_TERM) m->skip_promise.holds = false;
}

/* --- what follows from every event ------------------------------------------------------------------------------ */

/* The doubts of skip_promises_collect() that last for the rest of the term. */
static bool leader_may_skip(const struct member *m)
{
    unsigned command = index_of(m, KIND_COMMAND);
    return m->leads && command != 0 && index_of(m, KIND_SKIP) == 0 && !m->reached &&
           (term_at(m, command) == m->term || plant == PLANT_EARLIER_TERM);
}

/* skip_promises_collect() and skip_promises_lead() */
static void leader_judge(struct member *m)
{
    unsigned halted = 1;
    if (m->skip_promise.holds && m->skip_promise.term != m->term) return;
    bool doubts = !leader_may_skip(m);
    bool complete = m->skip_promise.holds;
    for (unsigned i = 0; i < MEMBERS; i++) {
        halted += (m->knows[i] & IS_HALTED) != 0;
        if ((m->knows[i] & IS_EXPOSED) == 0 || plant == PLANT_MAJORITY) continue;
        doubts |= (m->knows[i] & IS_DOUBTED) != 0;
        complete &= (m->knows[i] & HAS_PROMISED) != 0;
    }
    bool wants = m->halted && !doubts && halted > MEMBERS / 2;
    if (wants != m->skip_promise.holds) {
        m->skip_promise = (struct skip_promise){m->term, (uint8_t)(m->skip_promise.round + 1), wants};
        for (unsigned i = 0; i < MEMBERS; i++) m->knows[i] &= (uint8_t)~HAS_PROMISED;
    } else if (wants && complete && term_at(m, m->commit) == m->term) {
        entry_append(m, KIND_SKIP);
    }
}

/* query_take() and R5. A read with an index after the skip cannot show the command. */
static void leader_give_indexes(struct world *w, unsigned a)
{
    const struct member *m = &w->members[a];
    uint8_t read = has_committed(m, KIND_COMMAND) ? READ_LATE : READ_EARLY;
    unsigned confirming = 0;
    for (unsigned i = 0; i < MEMBERS; i++) confirming += w->members[i].term <= m->term;
    if (confirming <= MEMBERS / 2 || term_at(m, m->commit) != m->term || has_committed(m, KIND_SKIP)) return;
    if (m->halted && plant != PLANT_HALTED_INDEX) return;
    for (unsigned i = 0; i < MEMBERS; i++) {
        if (is_muted(w, a, i) && plant != PLANT_SILENT_INDEX) continue; /* a request is a sign of life */
        if (is_linked(w, a, i) && w->members[i].term == m->term && w->members[i].read < read) w->members[i].read = read;
    }
}

static void world_settle(struct world *w)
{
    for (unsigned a = 0; a < MEMBERS; a++) {
        struct member *m = &w->members[a];
        if (index_of(m, KIND_SKIP) != 0) m->has_effect = false; /* child_follow_machine_changes() */
        if (term_at(m, m->commit) > m->skip_promise.term) m->skip_promise.holds = false; /* skip_promise_expire() */
        if (has_committed(m, KIND_SKIP)) {
            w->skipped = true;
            m->halted = m->skip_promise.holds = false;
        }
        if (!m->leads) continue;
        leader_give_indexes(w, a);
        if (index_of(m, KIND_COMMAND) == 0 || index_of(m, KIND_SKIP) != 0) continue;
        for (unsigned i = 0; i < MEMBERS; i++) /* exposures_update() */
            if (i != a && is_linked(w, a, i) && !is_muted(w, a, i)) m->knows[i] |= IS_EXPOSED;
        leader_judge(m);
    }
    for (const struct member *m = w->members; m < w->members + MEMBERS; m++) {
        bool answers = m->leads && term_at(m, index_of(m, KIND_COMMAND)) == m->term;
        w->seen |= m->has_effect && (answers || m->read != READ_NONE);
    }
}

/* Clear the facts that nothing will read again, so that worlds with the same future count once. */
static void world_forget(struct world *w)
{
    bool may_skip = !w->proposed || (plant == PLANT_EARLIER_TERM && w->left.elections > 0), has_skip = false;
    for (struct member *m = w->members; m < w->members + MEMBERS; m++) {
        may_skip |= leader_may_skip(m);
        has_skip |= index_of(m, KIND_SKIP) != 0;
        if (!leader_may_skip(m)) memset(m->knows, 0, sizeof m->knows);
    }
    if (may_skip) return;
    w->left.silences = 0;
    w->delayed.halted = w->delayed.reached = w->delayed.restarted = false;
    for (struct member *m = w->members; m < w->members + MEMBERS; m++) {
        m->restarted = true;
        if (has_committed(m, KIND_SKIP)) m->read = m->skip_promise.round = m->skip_promise.term = m->reached = 0;
    }
    w->is_over = !has_skip;
}

/* --- events. Each returns whether it is possible; if not, the caller drops the world. ---------------------------- */

static bool event_propose(struct world *w, struct member *m)
{
    if (!m->leads || w->proposed) return false;
    entry_append(m, KIND_COMMAND);
    w->proposed = true;
    return true;
}

/* node_machine_limit() */
static bool machine_may_try(const struct member *m)
{
    return has_committed(m, KIND_COMMAND) && !m->skip_promise.holds && index_of(m, KIND_SKIP) == 0;
}

static bool event_apply(struct world *w, struct member *m)
{
    (void)w;
    m->has_effect = m->reached = true;
    m->halted = false;
    return machine_may_try(m);
}

/* Also a machine that has applied the command can end, and then fail twice. */
static bool event_fail(struct world *w, struct member *m)
{
    (void)w;
    m->has_effect = false;
    m->halted = true;
    return machine_may_try(m);
}

static bool event_restart(struct world *w, struct member *m)
{
    struct member again = {.term = m->term, .last = m->last, .commit = m->commit, .restarted = w->proposed};
    memcpy(again.log, m->log, sizeof again.log);
    *m = again;
    if (m == &w->members[w->delayed.to]) w->delayed = (struct report){0};
    return w->left.restarts-- > 0;
}

static bool event_power_cut(struct world *w, struct member *m)
{
    m->commit = 0;
    return event_restart(w, m);
}

static bool event_elect(struct world *w, unsigned a, unsigned b)
{
    struct member *m = &w->members[a], *voter = &w->members[b];
    unsigned ours = term_at(m, m->last), theirs = term_at(voter, voter->last);
    if (!is_linked(w, a, b) || ours < theirs || (ours == theirs && m->last < voter->last)) return false;
    if (w->left.elections-- == 0) return false;
    term_enter(m, (uint8_t)((m->term > voter->term ? m->term : voter->term) + 1));
    term_enter(voter, m->term);
    m->leads = true;
    w->leaders[m->term] = (uint8_t)a;
    entry_append(m, KIND_TERM);
    return true;
}

static bool leader_reaches(struct world *w, unsigned a, unsigned b)
{
    if (!w->members[a].leads || !is_linked(w, a, b) || w->members[b].term > w->members[a].term) return false;
    term_enter(&w->members[b], w->members[a].term);
    return true;
}

static bool event_entry(struct world *w, unsigned a, unsigned b)
{
    struct member *m = &w->members[a], *to = &w->members[b];
    uint8_t shared = entries_shared(m, to);
    if (!leader_reaches(w, a, b) || shared == m->last) return false;
    lk_assert(shared >= to->commit);
    to->last = (uint8_t)(shared + 1);
    memset(to->log, 0, sizeof to->log);
    memcpy(to->log, m->log, to->last + 1u);
    bool is_named = index_of(to, KIND_SILENCE) == to->last && b == w->frozen; /* entries_copy() */
    if (is_named && to->read == READ_EARLY && plant != PLANT_READ_SILENCE) to->read = READ_NONE;
    return true;
}

static bool event_heartbeat(struct world *w, unsigned a, unsigned b)
{
    struct member *m = &w->members[a], *to = &w->members[b];
    if (to->commit < m->commit && to->commit < entries_shared(m, to)) to->commit++;
    return leader_reaches(w, a, b);
}

/* R4: commit the next entry of the leader's own term. */
static bool event_ack(struct world *w, unsigned a, unsigned b)
{
    struct member *m = &w->members[a];
    if (!m->leads || !is_linked(w, a, b) || is_muted(w, a, b)) return false;
    while (m->commit < entries_shared(m, &w->members[b]))
        if (term_at(m, ++m->commit) == m->term) return true;
    return false;
}

static bool event_partition(struct world *w, unsigned a, unsigned b)
{
    if (a > b || !is_linked(w, a, b)) return false;
    w->is_partitioned[MEMBERS - a - b] = true;
    return w->left.partitions-- > 0;
}

/* exposures_update(). A member that falls silent after the command stays exposed, so nothing would change. */
static bool event_mute(struct world *w, unsigned a, unsigned b)
{
    if (!w->members[a].leads || w->proposed) return false;
    entry_append(&w->members[a], KIND_SILENCE);
    w->members[a].mutes = true;
    w->frozen = (uint8_t)b;
    return w->left.freezes-- > 0;
}

/* node_member_heard() */
static bool event_hear(struct world *w, unsigned a, unsigned b)
{
    if (is_muted(w, a, b)) w->members[a].mutes = false;
    return is_linked(w, a, b);
}

/* node_era_connected() */
static void member_connected(struct member *m, const struct member *peer)
{
    if (m->read == READ_EARLY && peer->leads && peer->term == m->term && plant != PLANT_READ_CONNECTION)
        m->read = READ_NONE;
}

static bool event_connect(struct world *w, unsigned a, unsigned b)
{
    if (a > b || is_linked(w, a, b)) return false;
    w->is_partitioned[MEMBERS - a - b] = false;
    member_connected(&w->members[a], &w->members[b]);
    member_connected(&w->members[b], &w->members[a]);
    return true;
}

static struct report report_from(const struct world *w, unsigned a, unsigned b)
{
    const struct member *m = &w->members[a];
    return (struct report){(uint8_t)a,   (uint8_t)b,     has_committed(m, KIND_SKIP), m->halted, m->reached,
                           m->restarted, m->skip_promise};
}

/* node_report_message(), skip_promise_follow_leader() and skip_promise_set() */
static void report_take(struct world *w, struct report r)
{
    struct member *m = &w->members[r.to];
    if (is_muted(w, r.to, r.from)) m->mutes = false;
    if (r.has_skip || has_committed(m, KIND_SKIP)) return;
    if (leader_may_skip(m)) {
        bool doubted = r.reached || (r.restarted && plant != PLANT_RESTARTED);
        bool promised = r.skip_promise.holds && r.skip_promise.term == m->skip_promise.term &&
                        (r.skip_promise.round == m->skip_promise.round || plant == PLANT_ANY_ROUND);
        m->knows[r.from] = (uint8_t)((m->knows[r.from] & IS_EXPOSED) | (doubted ? IS_DOUBTED : 0) |
                                     (r.halted ? IS_HALTED : 0) | (promised ? HAS_PROMISED : 0));
    }
    if (w->leaders[m->term] != r.from || r.skip_promise.term != m->term) return;
    if (r.skip_promise.term == m->skip_promise.term ? r.skip_promise.round <= m->skip_promise.round
                                                    : m->skip_promise.holds)
        return;
    m->skip_promise = r.skip_promise;
    m->skip_promise.holds &= !m->reached;
}

static bool event_report(struct world *w, unsigned a, unsigned b)
{
    /* The receiver ignores a report that a newer report of the same process has overtaken. */
    if (w->delayed.from == a && w->delayed.to == b && !w->members[a].restarted) w->delayed = (struct report){0};
    report_take(w, report_from(w, a, b));
    return is_linked(w, a, b);
}

static bool event_report_leaves(struct world *w, unsigned a, unsigned b)
{
    w->delayed = report_from(w, a, b);
    bool has_news = w->members[a].leads
                        ? w->delayed.skip_promise.term != 0
                        : leader_may_skip(&w->members[b]) && (w->delayed.halted || w->delayed.skip_promise.holds);
    return has_news && is_linked(w, a, b) && w->left.delays-- > 0;
}

static bool event_report_arrives(struct world *w, unsigned a, unsigned b)
{
    if (w->delayed.from != a || w->delayed.to != b) return false;
    report_take(w, w->delayed);
    w->delayed = (struct report){0};
    return true;
}

/* node_report_of() */
static bool event_silence(struct world *w, unsigned a, unsigned b)
{
    struct member *m = &w->members[a];
    m->knows[b] = (m->knows[b] & IS_EXPOSED) | IS_DOUBTED;
    return m->leads && m->skip_promise.holds && index_of(m, KIND_SKIP) == 0 && w->left.silences-- > 0;
}

static const struct event {
    const char *text;
    bool (*of_one)(struct world *w, struct member *m);
    bool (*of_two)(struct world *w, unsigned a, unsigned b);
} events[] = {
    {"appends the command", event_propose, NULL},
    {"applies the command", event_apply, NULL},
    {"fails twice, and halts", event_fail, NULL},
    {"restarts", event_restart, NULL},
    {"restarts without its commit index", event_power_cut, NULL},
    {"is elected by", NULL, event_elect},
    {"gives the next entry to", NULL, event_entry},
    {"gives its commit index to", NULL, event_heartbeat},
    {"commits with", NULL, event_ack},
    {"loses its connection to", NULL, event_partition},
    {"connects to", NULL, event_connect},
    {"counts as silent", NULL, event_mute},
    {"hears again from", NULL, event_hear},
    {"reports to", NULL, event_report},
    {"sends a slow report to", NULL, event_report_leaves},
    {"has its slow report delivered to", NULL, event_report_arrives},
    {"has for too long no report of", NULL, event_silence},
};

/* --- the search ------------------------------------------------------------------------------------------------- */

/* A step is an event with its two members. */
enum { STEPS = sizeof events / sizeof events[0] * MEMBERS * MEMBERS };

static bool world_step(const struct world *from, unsigned step, bool prints, struct world *w)
{
    const struct event *event = &events[step / MEMBERS / MEMBERS];
    unsigned a = step / MEMBERS % MEMBERS, b = step % MEMBERS;
    if ((a == b) != (event->of_one != NULL)) return false;
    *w = *from;
    if (a == b ? !event->of_one(w, &w->members[a]) : !event->of_two(w, a, b)) return false;
    if (memcmp(w, from, sizeof *w) == 0) return false;
    world_settle(w);
    world_forget(w);
    if (!prints) return true;
    printf("  n%u %s", a + 1, event->text);
    if (a != b) printf(" n%u", b + 1);
    for (unsigned i = 0; i < MEMBERS; i++) {
        const struct member *before = &from->members[i], *m = &w->members[i];
        if (m->skip_promise.holds != before->skip_promise.holds)
            printf("; n%u %s", i + 1, m->skip_promise.holds ? "promises" : "is free again");
        if (index_of(m, KIND_SKIP) > index_of(before, KIND_SKIP)) printf("; n%u appends the skip", i + 1);
    }
    printf("%s%s\n", w->seen > from->seen ? "; a client sees the effect" : "",
           w->skipped > from->skipped ? "; the skip is committed" : "");
    return true;
}

/* How a world was first reached. */
struct origin {
    uint32_t world, step;
};

static const struct world *world_at(const struct intern *worlds, uint32_t number)
{
    return (const void *)intern_get(worlds, number).bytes;
}

static void origins_print(const struct intern *worlds, const struct origin *origins, uint32_t number)
{
    struct world w;
    if (number == 0) return;
    origins_print(worlds, origins, origins[number].world);
    (void)world_step(world_at(worlds, origins[number].world), origins[number].step, true, &w);
}

/* A search that never commits a skip proves nothing, so these outcomes must be reached. */
enum outcome { SKIPPED = 1, SKIPPED_WITHOUT_MEMBER = 2, SKIPPED_BY_LATER_LEADER = 4, SKIP_TRUNCATED = 8 };

static unsigned step_outcomes(const struct world *from, const struct world *to)
{
    unsigned outcomes = 0;
    for (unsigned i = 0; i < MEMBERS; i++) {
        const struct member *m = &to->members[i];
        if (index_of(m, KIND_SKIP) < index_of(&from->members[i], KIND_SKIP)) outcomes |= SKIP_TRUNCATED;
        if (index_of(m, KIND_SKIP) != 0 && leader_may_skip(&from->members[i]) && m->leads &&
            from->members[i].knows[(i + 1) % MEMBERS] == 0)
            outcomes |= SKIPPED_WITHOUT_MEMBER;
        if (to->skipped == from->skipped) continue;
        outcomes |= SKIPPED;
        if (has_committed(m, KIND_SKIP) && term_at(m, index_of(m, KIND_SKIP)) < m->term)
            outcomes |= SKIPPED_BY_LATER_LEADER;
    }
    return outcomes;
}

/* Search breadth first, so that a printed path is a shortest path. Returns whether the result is the expected one. */
static bool search_run(const struct search *search, bool prints_path)
{
    struct world w = {.members = {{.term = 1, .leads = true}, {.term = 1}, {.term = 1}}, .left = search->budget};
    struct intern worlds = {0};
    struct origin *origins = NULL;
    unsigned missing = SKIPPED | (w.left.partitions + w.left.freezes > 0 ? SKIPPED_WITHOUT_MEMBER : 0u) |
                       (w.left.elections > 0 ? SKIPPED_BY_LATER_LEADER | SKIP_TRUNCATED : 0u);
    bool is_new, broken = false;
    plant = search->plant;
    world_settle(&w);
    (void)intern_add(&worlds, &w, sizeof w, &is_new);
    for (uint32_t next = 0; next < worlds.count && !broken; next++) {
        const struct world *from = world_at(&worlds, next);
        for (uint32_t step = 0; step < STEPS && !broken; step++) {
            if (!world_step(from, step, false, &w)) continue;
            if (missing != 0) missing &= ~step_outcomes(from, &w);
            if (w.is_over) continue;
            uint32_t number = intern_add(&worlds, &w, sizeof w, &is_new);
            if (!is_new) continue;
            if ((number & (number - 1)) == 0) origins = explore_resize(origins, 2 * sizeof *origins * number);
            origins[number] = (struct origin){next, step};
            broken = w.skipped && w.seen;
        }
    }
    bool expected = plant != PLANT_NONE ? broken : !broken && missing == 0;
    printf("%-28s %9u states  %s%s\n", search->name, worlds.count, expected ? "" : "FAILED: ",
           broken         ? "a command is skipped although a client saw its effect"
           : missing != 0 ? "an outcome is never reached"
                          : "the rule holds");
    if (broken && (prints_path || !expected)) origins_print(&worlds, origins, worlds.count - 1);
    fflush(stdout);
    free(origins);
    intern_clear(&worlds);
    return expected;
}

int main(int argc, char **argv)
{
    bool is_short = argc == 2 && strcmp(argv[1], "--short") == 0;
    const char *only = argc == 3 && strcmp(argv[1], "--run") == 0 ? argv[2] : "";
    unsigned ran = 0, failed = 0;
    for (const struct search *s = searches; s < searches + sizeof searches / sizeof searches[0]; s++) {
        if (argc > 1 && (is_short ? s->is_long : strcmp(only, s->name) != 0)) continue;
        ran++;
        failed += !search_run(s, only[0] != 0);
    }
    if (ran == 0) fprintf(stderr, "usage: skip [--short | --run NAME]\n");
    return ran == 0 ? 2 : failed > 0;
}
