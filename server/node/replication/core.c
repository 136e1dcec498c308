/* SPDX-License-Identifier: Apache-2.0 */
/* core.c - gives events to the Raft core and performs its effects. Also the helpers that all parts use.
 * Thread: loop.
 *
 *   peers' messages ─┐                          ┌─> sends, straight from the ring
 *   completions ─────┼─> raft_step ─ raft_take ─┼─> persist: journal ──> PERSISTED
 *   time, reads ─────┤                          └─> commit: log thread, machine ──> answers
 *   sealed entries ──┘
 *
 * Space in every queue is reserved before an event is given to the core, so no effect can fail. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "server/node/replication/configurations.h"
#include "server/node/core.h"
#include "server/node/replication/disk.h"
#include "server/node/replication/leadership.h"
#include "server/node/replication/loads.h"
#include "server/node/replication/messages.h"
#include "server/node/requests/proposals.h"
#include "server/node/requests/reads.h"

void node_log(struct node *node, enum node_log_level level, const char *format, ...)
{
    char text[1024];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    node->env.log(node->env.context, level, "node", text);
}

void node_fail(struct node *node, int error, const char *format, ...)
{
    if (node->failed != 0) return; /* only the first error is reported */
    va_list args;
    va_start(args, format);
    vsnprintf(node->failed_why, sizeof node->failed_why, format, args);
    va_end(args);
    node->failed = error;
}

bool node_drop_machine_words(char *text, size_t capacity)
{
    char *words = strstr(text, NODE_MACHINE_SAYS);
    if (words == NULL) return false;
    *words = 0;
    text_append(text, capacity, " (the log lines have the details)");
    return true;
}

void node_warn_about(struct node_status *ret, unsigned peer, enum problem_code code, const char *line)
{
    if (ret->warning_count == NODE_WARNINGS_MAX) return;
    ret->warned[ret->warning_count] = (struct node_warned){.code = code, .peer = peer};
    snprintf(ret->warnings[ret->warning_count], NODE_WARNING_BYTES, "%s", line);
    (void)node_drop_machine_words(ret->warnings[ret->warning_count++], NODE_WARNING_BYTES);
}

void node_warn(struct node_status *ret, enum problem_code code, const char *format, ...)
{
    char line[NODE_WARNING_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(line, sizeof line, format, args);
    va_end(args);
    node_warn_about(ret, NODE_WARNING_OWN, code, line);
}

int node_send(struct node *node, unsigned peer, enum transport_message_type type, const void *body, size_t body_bytes,
              const uint8_t *more, size_t more_bytes)
{
    const struct transport_send send = {.peer = peer,
                                        .type = (uint8_t)type,
                                        .body = body,
                                        .body_bytes = body_bytes,
                                        .more = more,
                                        .more_bytes = more_bytes};
    return node->transport->ops->send(node->transport, &send);
}

void *node_alloc(struct node *node, size_t bytes)
{
    lk_assert(node->allocation_count < NODE_ALLOCATIONS_MAX);
    return node->allocations[node->allocation_count++] = calloc(1, bytes);
}

/* S2: the epoch of the ring changes before an entry of the new term is written to the ring. */
void node_ring_follow_raft(struct node *node, raft_index truncate_from)
{
    raft_term term = raft_current_term(node->raft);
    bool leads = raft_is_leader(node->raft);
    if (truncate_from == 0 && term == node->ring_term && leads == node->ring_leads) return;
    ring_epoch_begin(node->ring);
    if (truncate_from != 0) ring_truncate(node->ring, truncate_from);
    node->ring_term = term;
    node->ring_leads = leads;
    ring_epoch_end(node->ring, term, leads);
}

void node_take_and_perform(struct node *node)
{
    struct raft_effects *fx = &node->effects;
    raft_take(node->raft, node->now_ns, fx);
    node_messages_send(node, fx);
    node_loads_want(node, fx);
    if (fx->persist_seq != 0) node_disk_persist(node, fx);
    storage_commit(node->storage, fx->commit);
    ring_commit(node->ring, fx->commit);
    node_configurations_commit(node, fx->commit);
    if (fx->role_changed) node_leader_changed(node, fx);
    node_reads_release(node, fx->reads_ready, fx->reads_failed, fx->reads_index);
    node_transfer_follow(node, fx);
}

struct raft_result node_step(struct node *node, struct raft_event event)
{
    struct raft_result result;
    if (event.now_ns == 0) event.now_ns = node->now_ns;
    /* After a change of role or term, or after a truncation, the effects must be performed before the next event. */
    if (raft_must_take(node->raft)) node_take_and_perform(node);
    bool led = raft_is_leader(node->raft);
    raft_step(node->raft, &event, &result);
    /* Leadership was lost: give up the open entry before another leader's entries are written to the ring. */
    if (led && !raft_is_leader(node->raft)) node_proposals_lose(node);
    /* Leadership was won: from this event on, nothing is proposed before the first entry of the term. */
    if (!led && raft_is_leader(node->raft)) node_proposals_lead(node);
    node_ring_follow_raft(node, result.truncated_from);
    if (result.truncated_from != 0) node_configurations_truncate(node, result.truncated_from);
    return result;
}

static void clock_turn(struct node *node)
{
    node_step(node, (struct raft_event){.type = RAFT_EVENT_TIME});
}

static uint64_t clock_deadline_ns(const struct node *node)
{
    return node_is_operational(node) ? node->effects.deadline_ns : UINT64_MAX;
}

const struct node_part node_clock_part = {.turn = clock_turn, .deadline_ns = clock_deadline_ns};
const struct node_part node_effects_part = {.turn = node_take_and_perform};
