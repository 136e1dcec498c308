/* SPDX-License-Identifier: Apache-2.0 */
/* chronicle.c - see chronicle.h. */
#include "server/node/health/chronicle.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"

/* Both arrays are circles. */
struct node_chronicle {
    struct overview_event events[OVERVIEW_EVENTS_MAX];
    uint64_t events_ns[OVERVIEW_EVENTS_MAX];
    struct overview_row rows[OVERVIEW_ROWS_MAX];
    uint64_t event_count, row_count;
};

void node_chronicle_add(struct node *node, enum problem_level level, const char *name, const char *format, ...)
{
    struct node_chronicle *c = node->chronicle;
    uint64_t at = c->event_count++ % OVERVIEW_EVENTS_MAX;
    struct overview_event *event = &c->events[at];
    c->events_ns[at] = node->now_ns;
    *event = (struct overview_event){.seq = c->event_count, .level = level};
    va_list args;
    va_start(args, format);
    vsnprintf(event->text, sizeof event->text, format, args);
    va_end(args);
    if (node_drop_machine_words(event->text, sizeof event->text)) text_append(event->text, sizeof event->text, ".");
    text_printable(event->text, sizeof event->text, event->text, strlen(event->text));
    text_printable(event->node, sizeof event->node, name, strlen(name));
}

void node_chronicle_members(struct node *node, const struct configuration *before, const struct configuration *after)
{
    for (const struct configuration_member *m = before->members; m < before->members + before->member_count; m++)
        if (configuration_find(after, m->id) == NULL)
            node_chronicle_add(node, LEVEL_INFO, m->name, "%s (member %016" PRIx64 ") is removed.", m->name, m->id);
    for (const struct configuration_member *m = after->members; m < after->members + after->member_count; m++) {
        const struct configuration_member *old = configuration_find(before, m->id);
        if (old == NULL)
            node_chronicle_add(node, LEVEL_INFO, m->name, "%s is admitted.", m->name);
        else if (old->role != m->role && m->role == CONFIGURATION_VOTER)
            node_chronicle_add(node, LEVEL_INFO, m->name, "%s is a voter now.", m->name);
        else if (strcmp(old->client, m->client) != 0 || strcmp(old->peer, m->peer) != 0)
            node_chronicle_add(node, LEVEL_INFO, m->name, "%s has moved to %s and %s.", m->name, m->client, m->peer);
    }
}

static struct overview_row chronicle_row(const struct overview *overview)
{
    struct overview_row row = {
        .leader = overview->leader != OVERVIEW_NOBODY ? overview->nodes[overview->self].figures.term : 0};
    for (unsigned i = 0; i < overview->node_count; i++) {
        const struct overview_figures *figures = &overview->nodes[i].figures;
        if (!overview->nodes[i].is_heard) continue;
        if (figures->flush_p99_us > row.flush_p99_us) row.flush_p99_us = figures->flush_p99_us;
        if (figures->apply_lag_us > row.apply_lag_us) row.apply_lag_us = figures->apply_lag_us;
        if (i != overview->leader) continue;
        row.commands = figures->commands_per_second;
        row.commit_p50_us = figures->commit_p50_us;
        row.commit_p99_us = figures->commit_p99_us;
    }
    return row;
}

void node_chronicle_sample(struct node *node, const struct overview *overview)
{
    struct node_chronicle *c = node->chronicle;
    uint64_t seconds = overview->nodes[overview->self].figures.running_ms / 1000;
    if (seconds <= c->row_count) return;
    /* The seconds in which this process was stopped get empty rows, so that a row's number tells its time. */
    if (seconds - c->row_count > OVERVIEW_ROWS_MAX) c->row_count = seconds - OVERVIEW_ROWS_MAX;
    const struct overview_row row = chronicle_row(overview), empty = {.leader = row.leader};
    for (; c->row_count < seconds; c->row_count++)
        c->rows[c->row_count % OVERVIEW_ROWS_MAX] = c->row_count + 1 == seconds ? row : empty;
}

void node_chronicle_read(const struct node *node, struct overview *ret)
{
    const struct node_chronicle *c = node->chronicle;
    ret->event_count = c->event_count < OVERVIEW_EVENTS_MAX ? (uint32_t)c->event_count : OVERVIEW_EVENTS_MAX;
    for (uint32_t i = 0; i < ret->event_count; i++) {
        uint64_t at = (c->event_count - 1 - i) % OVERVIEW_EVENTS_MAX;
        ret->events[i] = c->events[at];
        ret->events[i].age_ms = (node->now_ns - c->events_ns[at]) / NODE_MS;
    }
    ret->rows = c->rows;
    ret->rows_first = c->row_count > OVERVIEW_ROWS_MAX ? c->row_count - OVERVIEW_ROWS_MAX : 0;
    ret->rows_next = c->row_count;
}

const struct node_part node_chronicle_part = {.state = NODE_STATE(chronicle)};
