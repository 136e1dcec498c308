/* SPDX-License-Identifier: Apache-2.0 */
/* machine_changes.c - see machine_changes.h.
 * Owns: the committed decisions after the newest snapshot.
 * A configuration holds only the newest decision, which names the entry of the decision before. A start follows this
 * chain back to the snapshot, so the node knows every decision before the machine applies an entry (X6). */
#include "server/node/apply/machine_changes.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "server/node/apply/answers.h"
#include "server/node/apply/machine.h"
#include "server/node/common/telemetry.h"
#include "server/node/replication/configurations.h"
#include "server/node/requests/proposals.h"
#include "server/node/requests/ticks.h"

enum { BAD_RELEASE_SKIPS = 3 };
#define BAD_RELEASE_GAP_NS   (600000 * NODE_MS) /* skips that are further apart are not in a row */
#define BAD_RELEASE_SHOWN_NS (60000 * NODE_MS)  /* after the last skip; as long as X7 refuses that command's bytes */

struct known_decision {
    struct decision is;
    struct machine_version version; /* VERSION, RETURN */
    struct skipped_command skipped; /* SKIP */
};

struct node_decisions {
    struct known_decision
        *list; /* in the order of their entries. Decisions are rare, so the list grows by realloc(). */
    size_t count;
    unsigned skips_in_a_row; /* of the active version */
    uint64_t skipped_ns;     /* when the last of them was committed */
};

const struct machine_record *node_record(const struct node *node)
{
    return &node_configuration_committed(node)->configuration.machine;
}

raft_index node_decided(const struct node *node)
{
    return node_record(node)->newest.index;
}

bool node_decision_is_open(const struct node *node)
{
    return node_configuration(node)->configuration.machine.newest.index != node_decided(node);
}

uint32_t node_format_level(const struct node *node)
{
    const struct storage_configuration *known = node_configuration_known(node);
    return known != NULL ? known->configuration.format_level : FORMAT_LEVEL_MIN;
}

bool node_upgrade_begins_at(const struct node *node, struct log_point point)
{
    for (size_t i = 0; i < node->decisions->count; i++) {
        const struct decision *d = &node->decisions->list[i].is;
        if (d->index == node_record(node)->active_index)
            return d->kind == DECISION_VERSION && log_point_compare(d->at, point) == 0;
    }
    return false;
}

/* Of two decisions about the same place, the later one counts. */
void node_version_at(const struct node *node, raft_index base, struct log_point point, struct machine_version *version)
{
    for (size_t i = 0; i < node->decisions->count; i++) {
        const struct known_decision *d = &node->decisions->list[i];
        if (d->is.kind != DECISION_SKIP && d->is.index > base && log_point_compare(d->is.at, point) <= 0)
            *version = d->version;
    }
}

struct log_point node_version_end(const struct node *node, struct log_point start, const struct version_id *id)
{
    struct log_point end = {0, 0};
    for (size_t i = 0; i < node->decisions->count; i++) {
        const struct known_decision *d = &node->decisions->list[i];
        struct machine_version there = d->version;
        if (d->is.kind == DECISION_SKIP || log_point_compare(d->is.at, start) <= 0) continue;
        node_version_at(node, d->is.index, d->is.at, &there);
        if (!version_same(&there.id, id) && (end.index == 0 || log_point_compare(d->is.at, end) < 0)) end = d->is.at;
    }
    return end;
}

bool node_decisions_reach_back(const struct node *node, raft_index base, raft_index index)
{
    for (size_t i = 0; i < node->decisions->count; i++) {
        const struct decision *d = &node->decisions->list[i].is;
        if (d->index > base && d->at.index < d->index && d->at.index <= index) return true;
    }
    return false;
}

int node_decisions_skips(const struct node *node, raft_index base, struct skipped_command **ret, size_t *ret_count)
{
    struct skipped_command *skips = malloc((node->decisions->count + 1) * sizeof *skips);
    if (skips == NULL) return LOCKSTEP_ENOMEM;
    *ret = skips;
    *ret_count = 0;
    for (size_t i = 0; i < node->decisions->count; i++) {
        const struct known_decision *d = &node->decisions->list[i];
        if (d->is.kind == DECISION_SKIP && d->is.index > base) skips[(*ret_count)++] = d->skipped;
    }
    return 0;
}

raft_index node_decisions_limit(const struct node *node)
{
    raft_index limit = UINT64_MAX;
    for (const struct storage_configuration *c = node_configuration(node); c != node_configuration_committed(node);
         c--) {
        const struct decision *d = &c->configuration.machine.newest;
        if (d->index == c->index && d->at.index <= limit) limit = d->at.index - 1;
    }
    return limit;
}

/* --- the list ------------------------------------------------------------------------------------------------- */

static int decisions_insert(struct node_decisions *d, size_t place, const struct machine_record *record)
{
    struct known_decision *list = realloc(d->list, (d->count + 1) * sizeof *list);
    if (list == NULL) return LOCKSTEP_ENOMEM;
    memmove(&list[place + 1], &list[place], (d->count++ - place) * sizeof *list);
    list[place] = (struct known_decision){record->newest, record->active, record->skipped[0]};
    d->list = list;
    return 0;
}

/* Read the configuration in a decision's entry. The other threads do not work yet, so their readers are free. */
static int decision_read(struct node *node, raft_index index, struct configuration *ret)
{
    const uint8_t *entry = NULL;
    struct entry_header header;
    struct ring_slot slot;
    if (ring_find(node->ring, index, &slot) == 0) entry = ring_at(node->ring, slot.pos);
    int rc = entry != NULL ? entry_header_read(entry, slot.bytes, &header)
                           : storage_read(node->machine_reader, index, &entry, &header);
    if (rc == 0) rc = configuration_read(entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES, ret);
    storage_read_end(node->machine_reader);
    return rc == 0 && ret->machine.newest.index != index ? LOCKSTEP_ECORRUPT : rc;
}

int node_decisions_recover(struct node *node, raft_index snapshot)
{
    struct configuration configuration;
    for (raft_index index = node_decided(node); index > snapshot; index = configuration.machine.newest.previous) {
        int rc = decision_read(node, index, &configuration);
        if (rc == 0) rc = decisions_insert(node->decisions, 0, &configuration.machine);
        if (rc != 0) return rc;
    }
    return 0;
}

void node_decisions_commit(struct node *node, const struct storage_configuration *configuration)
{
    const struct machine_record *record = &configuration->configuration.machine;
    if (!node_is_alive(node) || record->newest.index != configuration->index) return;
    if (decisions_insert(node->decisions, node->decisions->count, record) != 0)
        node_fail(node, LOCKSTEP_ENOMEM, "not enough memory for the decision of entry %" PRIu64, configuration->index);
    if (record->newest.kind != DECISION_SKIP || node->now_ns - node->decisions->skipped_ns > BAD_RELEASE_GAP_NS)
        node->decisions->skips_in_a_row = 0;
    if (record->newest.kind == DECISION_SKIP) {
        node->decisions->skips_in_a_row += record->newest.at.position >= record->active_from;
        node->decisions->skipped_ns = node->now_ns;
        node_bar_command(node, &record->skipped[0].mark);
        struct skipped_text skipped = skipped_text(&record->skipped[0]);
        node_log(node, NODE_LOG_WARN, "%s", skipped.text);
        node_event_log_add(node, LEVEL_WARN, "", "C%s.", skipped.text + 1);
    } else {
        node_bars_lift(node);
        node_ticks_forget_skips(node);
        node_log(node, NODE_LOG_INFO, "%s %s (%.12s) applies the commands from position %" PRIu64 " on",
                 node->options.plugin->name, record->active.text, version_hex(&record->active.id).text,
                 record->active_from);
        node_event_log_add(node, LEVEL_INFO, "", "Machine %s %s is active from command %" PRIu64 " on.",
                           node->options.plugin->name, record->active.text, record->active_from);
    }
}

void node_decisions_forget(struct node *node, raft_index index)
{
    struct node_decisions *d = node->decisions;
    size_t old = 0;
    while (old < d->count && d->list[old].is.index <= index) old++;
    d->count -= old;
    if (old > 0) memmove(d->list, d->list + old, d->count * sizeof *d->list);
}

/* --- the leader ----------------------------------------------------------------------------------------------- */

/* Make the next configuration: the same members, and a new decision. */
static int decision_begin(struct node *node, enum decision_kind kind, struct log_point at, struct configuration *ret)
{
    int rc = node_decision_is_open(node) ? LOCKSTEP_EUNAVAILABLE : node_configuration_prepare(node, ret);
    if (rc != 0) return rc;
    raft_index index = ring_last(node->ring).index + 1;
    if (at.index == 0) at.index = index;
    ret->machine.newest = (struct decision){.kind = kind, .index = index, .previous = node_decided(node), .at = at};
    node_wake(node, NODE_LOOP);
    return 0;
}

int node_decide_version(struct node *node, enum decision_kind kind, struct machine_version version, struct log_point at,
                        log_position from)
{
    struct configuration next;
    struct machine_record *record = &next.machine;
    int rc = decision_begin(node, kind, at, &next);
    if (rc != 0) return rc;
    /* Nothing may return to a version that has never run: one that was to begin after the command before which
     * the machine stands, or one that is replaced at its own beginning. */
    const struct machine_stand *stand = node_machine_stand(node);
    if (stand->at.index != 0 && stand->fault.call == CALL_APPLY)
        record->previous = stand->version;
    else if (!node_upgrade_begins_at(node, at))
        record->previous = record->active;
    record->active = version;
    record->active_index = record->newest.index;
    record->active_from = at.index != 0 ? from : ring_last(node->ring).next_position;
    return node_propose_configuration(node, &next);
}

int node_decide_skip(struct node *node)
{
    const struct machine_stand *stand = node_machine_stand(node);
    struct configuration next;
    struct machine_record *record = &next.machine;
    int rc = decision_begin(node, DECISION_SKIP, stand->at, &next);
    if (rc != 0) return rc;
    memmove(&record->skipped[1], &record->skipped[0], (SKIPPED_KEPT - 1) * sizeof *record->skipped);
    /* X7: another version gets its own chance with the same bytes. */
    log_position end =
        record->active_from > stand->at.position ? record->active_from : ring_last(node->ring).next_position;
    record->skipped[0] = (struct skipped_command){stand->at.position, stand->mark, stand->fault, end - 1};
    record->skipped_count++;
    return node_propose_configuration(node, &next);
}

static void decisions_status(const struct node *node, struct node_status *ret)
{
    ret->format_level = node_format_level(node);
    if (!node_is_alive(node)) return;
    const struct machine_record *record = node_record(node);
    const struct node_decisions *d = node->decisions;
    ret->commands_skipped = node_machine_skipped(node);
    if (d->skips_in_a_row >= BAD_RELEASE_SKIPS && raft_is_leader(node->raft) && record->active_index != 0 &&
        !version_same(&record->previous.id, &record->active.id) &&
        (node->now_ns - d->skipped_ns < BAD_RELEASE_SHOWN_NS || node_machine_fails(node)))
        node_warn(
            ret, PROBLEM_BAD_RELEASE,
            "%s %s is a bad release: it has failed at %u commands in a row; go back to version %s on the computer "
            "of this node: lockstep machine upgrade %.12s --to %s",
            node->options.plugin->name, record->active.text, d->skips_in_a_row, record->previous.text,
            version_hex(&record->previous.id).text, node->options.members[node->options.self].client);
}

static void decisions_close(struct node *node)
{
    free(node->decisions->list);
}

const struct node_part node_decisions_part = {
    .state = NODE_STATE(decisions), .close = decisions_close, .status = decisions_status};
