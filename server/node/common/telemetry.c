/* SPDX-License-Identifier: Apache-2.0 */
/* telemetry.c - see telemetry.h.
 * Owns: the event log, and a ring of the sealed entries that have not passed every stage. Entries pass each stage in
 * order, so a stage is a cursor in that ring. An entry costs three readings of the clock, and a command costs
 * nothing. */
#include "server/node/common/telemetry.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/common/common.h"

enum { FOLLOWED_MAX = 1024 }; /* with this many entries in flight, further entries are not measured */

struct followed_entry {
    raft_index index;
    log_position last;
    uint64_t came_ns;
    uint32_t count;
};

struct node_telemetry {
    struct followed_entry followed[FOLLOWED_MAX];
    uint64_t passed[NODE_STAGES];              /* how many entries have passed each stage */
    struct logged_event events[EVENT_LOG_MAX]; /* a circular buffer */
    uint64_t events_ns[EVENT_LOG_MAX];
    uint64_t event_count;
};

void node_event_log_add(struct common *common, enum problem_level level, const char *name, const char *format, ...)
{
    struct node_telemetry *t = common->telemetry;
    uint64_t at = t->event_count++ % EVENT_LOG_MAX;
    struct logged_event *event = &t->events[at];
    t->events_ns[at] = common->now_ns;
    *event = (struct logged_event){.seq = t->event_count, .level = level};

    va_list args;
    va_start(args, format);
    text_vformat(event->text, sizeof event->text, format, args);
    va_end(args);

    if (node_redact_machine_text(event->text, sizeof event->text)) text_append(event->text, sizeof event->text, ".");
    text_printable(event->text, sizeof event->text, event->text, strlen(event->text));
    text_printable(event->node, sizeof event->node, name, strlen(name));
}

uint32_t node_event_log_read(const struct common *common, struct logged_event ret[EVENT_LOG_MAX])
{
    const struct node_telemetry *t = common->telemetry;
    uint32_t count = (uint32_t)MIN(t->event_count, EVENT_LOG_MAX);
    for (uint32_t i = 0; i < count; i++) {
        uint64_t at = (t->event_count - 1 - i) % EVENT_LOG_MAX;
        ret[i] = t->events[at];
        ret[i].age_ms = (common->now_ns - t->events_ns[at]) / NODE_MS;
    }

    return count;
}

const struct equal_setting_kind equal_setting_kinds[] = {
    [EQUAL_ACCESS] = {"access.*", "[access]", true},
    [EQUAL_NODE_NAMES] = {"node.*.certificate_name", "the certificate_name of nodes", true},
    [EQUAL_CAS] = {NULL, "the trusted CAs", true},
    [EQUAL_REVOCATIONS] = {NULL, "the revoked certificates", true},
    [EQUAL_TLS_PEERS] = {.keys = "tls.peers"},
    [EQUAL_TLS_CLIENTS] = {.keys = "tls.clients"},
    [EQUAL_ELECTION_TIMEOUT] = {.keys = "raft.election_timeout"},
    [EQUAL_COMMAND] = {.keys = "limits.command"},
    [EQUAL_CLIENT_QUOTA] = {.keys = "limits.client_quota"},
    [EQUAL_ON_FAULT] = {.keys = "runner.on_fault"},
    [EQUAL_STUCK_AFTER] = {.keys = "runner.stuck_after"},
    [EQUAL_ALLOW_SHARDS] = {.keys = "allow_shards"},
    [EQUAL_READ_ONLY] = {.keys = "read_only"},
};

/* --- the stages of an entry --- */

/* Records the latency of the oldest entry that has not passed this stage yet, once for each of its commands. */
static void stage_pass(struct common *common, enum node_stage stage, uint64_t now_ns)
{
    struct node_telemetry *t = common->telemetry;
    lk_assert(stage == NODE_STAGE_SEALED || t->passed[stage] < t->passed[NODE_STAGE_SEALED]);

    const struct followed_entry *entry = &t->followed[t->passed[stage] % FOLLOWED_MAX];
    t->passed[stage]++;
    histogram_add(&common->durations.commit[stage], now_ns - MIN(now_ns, entry->came_ns), entry->count);
}

void node_stages_begin(struct common *common, struct entry_base base, uint32_t count, uint64_t came_ns)
{
    struct node_telemetry *t = common->telemetry;
    uint64_t sealed = t->passed[NODE_STAGE_SEALED];

    /* Any stage can be the slowest: followers may commit an entry before it is durable here. */
    for (enum node_stage stage = 0; stage < NODE_STAGES; stage++)
        if (sealed - t->passed[stage] == FOLLOWED_MAX) return;

    t->followed[sealed % FOLLOWED_MAX] = (struct followed_entry){
        .index = base.index, .last = base.next_position - 1, .came_ns = came_ns, .count = count};
    stage_pass(common, NODE_STAGE_SEALED, node_clock_ns(common));
}

void node_stages_forget(struct common *common)
{
    for (enum node_stage stage = 0; stage < NODE_STAGES; stage++) common->telemetry->passed[stage] = 0;
}

/* Whether the next entry before a stage has reached the stage. */
static bool stage_is_reached(const struct common *common, enum node_stage stage, struct stage_progress progress)
{
    const struct node_telemetry *t = common->telemetry;
    if (t->passed[stage] == t->passed[NODE_STAGE_SEALED]) return false;

    const struct followed_entry *entry = &t->followed[t->passed[stage] % FOLLOWED_MAX];
    if (stage == NODE_STAGE_DURABLE) return entry->index <= progress.durable;
    if (stage == NODE_STAGE_COMMITTED) return entry->index <= progress.committed;
    if (stage == NODE_STAGE_APPLIED && entry->last <= progress.applied) return true;
    return entry->last < progress.unanswered;
}

/* Answering is the work of this iteration. The other stages were reached by the time that the iteration read its
 * input. */
void node_stages_advance(struct common *common, struct stage_progress progress)
{
    for (enum node_stage stage = NODE_STAGE_DURABLE; stage < NODE_STAGES; stage++)
        while (stage_is_reached(common, stage, progress))
            stage_pass(common, stage, stage == NODE_STAGE_ANSWERED ? node_clock_ns(common) : common->now_ns);
}

/* Warns about configuration files and certificates that could not be reloaded. */
static void telemetry_status(const struct common *common, struct node_status *ret)
{
    for (unsigned i = 0; i < NODE_RELOADS; i++)
        if (common->host.refused[i][0] != 0) node_warn(ret, PROBLEM_RELOAD_FAILED, "%s", common->host.refused[i]);
}

const struct common_module node_telemetry_module = {NODE_STATE(telemetry), .status = telemetry_status};
