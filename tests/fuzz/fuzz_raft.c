/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_raft.c - feeds one core any sequence of messages and events; no message may trigger an assertion. Entries carry
 * valid and invalid configurations; snapshots are offered, installed and used for compaction. The target keeps the
 * caller's contract: it checks configurations, plans changes and answers the core's requests. Numbers are small, so
 * that terms and indexes coincide. EPROTO ends a run, as it would end a process. */
#include <string.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "raft/raft.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { SELF = 1, ENTRY_BYTES = 100, ENTRIES_MAX = 8 };

static const uint8_t *at, *end;
static uint8_t memory[4 << 20] __attribute__((aligned(16)));
static struct raft_effects effects;
static uint64_t newest_seq;
static raft_index ring_first;
static struct raft_load load; /* peer 0 = none */
static struct raft_install_snapshot offered;
static bool installing;
static struct raft_configuration configurations[ENTRIES_MAX];

static uint64_t draw(uint64_t below)
{
    return at < end ? *at++ % below : 0;
}

/* Draws a number that is usually small and sometimes near UINT64_MAX. */
static uint64_t number(void)
{
    uint64_t n = draw(256);
    return n < 240 ? n % 12 : n < 248 ? 100 + n : UINT64_MAX - (n % 4);
}

/* Draws members with any roles. The result is usually valid, but not always a legal next configuration. */
static void draw_configuration(struct raft_configuration *ret)
{
    ret->count = 1 + (uint32_t)draw(6);
    for (uint32_t i = 0; i < ret->count; i++) {
        ret->members[i].id = draw(32) == 0 ? draw(4) : i + 1;
        ret->members[i].role = (uint8_t)(draw(4) != 0 ? RAFT_VOTER : draw(7));
        ret->members[i].priority = (uint8_t)draw(3);
    }
}

/* Draws a variation of the current configuration, or of the configuration that ends the joint phase. */
static void draw_next_configuration(const struct raft *r, struct raft_configuration *ret)
{
    raft_configuration_read(r, false, ret);
    if (draw(2) == 0) raft_configuration_leave(ret, ret);
    for (uint32_t i = 0; i < ret->count; i++) {
        if (draw(4) == 0) ret->members[i].priority = (uint8_t)draw(3);
        if (draw(8) == 0) ret->members[i].role = (uint8_t)(1 + draw(5));
    }
    if (draw(4) == 0 && ret->count < RAFT_MEMBERS_MAX) {
        ret->members[ret->count].id = 1 + draw(20);
        ret->members[ret->count].priority = 0;
        ret->members[ret->count++].role = RAFT_LEARNER;
    }
}

static uint64_t entries_batch(void *context, raft_index first, raft_index last, uint64_t budget, raft_index *ret_last)
{
    (void)context;
    if (first < ring_first) return 0;
    raft_index to = first + (budget > 8 * ENTRY_BYTES ? 7 : budget / ENTRY_BYTES);
    *ret_last = to < last ? to : last;
    return (*ret_last - first + 1) * ENTRY_BYTES;
}

static void fill(struct raft_message *m)
{
    memset(m, 0, sizeof *m);
    m->type = (uint8_t)draw(RAFT_MESSAGE_TYPES + 2);
    m->from = draw(6);
    m->to = draw(16) == 0 ? 2 : SELF;
    m->term = number();
    switch ((enum raft_message_type)m->type) {
    case RAFT_PRE_VOTE:
    case RAFT_REQUEST_VOTE:
        m->as.vote.campaign_term = draw(8) == 0 ? number() : m->term + (m->type == RAFT_PRE_VOTE);
        m->as.vote.last_index = number();
        m->as.vote.last_term = number();
        m->as.vote.transfer = draw(2);
        break;
    case RAFT_PRE_VOTE_RESPONSE:
    case RAFT_REQUEST_VOTE_RESPONSE:
        m->as.vote_response.campaign_term = number();
        m->as.vote_response.granted = draw(4) != 0;
        break;
    case RAFT_APPEND_ENTRIES:
        m->as.append.prev_log_index = number();
        m->as.append.prev_log_term = number();
        m->as.append.last_index = m->as.append.prev_log_index + draw(ENTRIES_MAX + 1);
        m->as.append.commit = number();
        m->as.append.round = number();
        break;
    case RAFT_HEARTBEAT:
        m->as.heartbeat.match_index = number();
        m->as.heartbeat.match_term = number();
        m->as.heartbeat.commit = number();
        m->as.heartbeat.round = number();
        break;
    case RAFT_APPEND_ENTRIES_RESPONSE:
        m->as.ack.durable_index = number();
        m->as.ack.validated_index = number();
        m->as.ack.rejected_index = number();
        m->as.ack.hint_index = number();
        m->as.ack.hint_term = number();
        m->as.ack.round = number();
        m->as.ack.rejected = draw(2);
        m->as.ack.full = draw(4) == 0;
        break;
    case RAFT_INSTALL_SNAPSHOT:
        m->as.install.index = number();
        m->as.install.term = number();
        m->as.install.commit = m->as.install.index + draw(3);
        m->as.install.round = number();
        break;
    default: break;
    }
}

static void take(struct raft *r, uint64_t now_ns)
{
    raft_take(r, now_ns, &effects);
    raft_check(r);
    lk_assert(effects.send_count <= RAFT_SENDS_MAX && effects.load_count <= RAFT_MEMBERS_MAX);
    if (effects.persist_seq != 0) newest_seq = effects.persist_seq;
    if (effects.load_count > 0) load = effects.loads[0];
}

/* Makes a leader start or continue a membership change. Returns false if that is not allowed now. */
static bool draw_change(struct raft *r, uint64_t now_ns, struct raft_event *event)
{
    static struct raft_configuration next;
    struct raft_configuration target;
    raft_member about;
    if (raft_must_take(r)) return false;
    take(r, now_ns); /* fetches the core's current effects */
    if (effects.leave_joint) {
        raft_configuration_read(r, false, &target);
        raft_configuration_leave(&target, &next);
    } else {
        bool forced = draw(2);
        if (draw(2) == 0)
            draw_configuration(&target);
        else
            draw_next_configuration(r, &target);
        if (raft_change_plan(r, &target, forced, &next, &about) != RAFT_CHANGE_MAY) return false;
    }
    event->type = RAFT_EVENT_PROPOSE;
    event->as.propose.index = raft_last_index(r) + 1;
    event->as.propose.bytes = ENTRY_BYTES;
    event->as.propose.configuration = &next;
    return true;
}

/* Draws an event that compacts the log, or installs a snapshot. Returns false if none is allowed now. */
static bool draw_snapshot(struct raft *r, struct raft_event *event)
{
    struct raft_status status;
    static struct raft_configuration installed;
    raft_status_read(r, &status);
    switch (draw(2)) {
    case 0:
        if (installing || status.commit == status.base_index || status.durable_index < status.commit) return false;
        event->type = RAFT_EVENT_COMPACTED;
        event->as.compacted.index = status.base_index + 1 + draw(status.commit - status.base_index);
        if (ring_first <= event->as.compacted.index) ring_first = event->as.compacted.index + 1;
        return true;
    default:
        if (offered.index == 0) return false;
        event->type = installing ? RAFT_EVENT_INSTALLED : RAFT_EVENT_INSTALL;
        event->as.install.index = offered.index;
        event->as.install.term = offered.term;
        if (!installing) return true;
        do draw_configuration(&installed);
        while (at < end && !raft_configuration_is_valid(&installed));
        if (!raft_configuration_is_valid(&installed))
            installed = (struct raft_configuration){.count = 1, .members = {{1, RAFT_VOTER, 0}}};
        event->as.install.configuration = &installed;
        event->as.install.configuration_index = draw(offered.index + 1);
        if (ring_first <= offered.index) ring_first = offered.index + 1;
        installing = false;
        offered.index = 0;
        return true;
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    at = bytes;
    end = bytes + count;
    newest_seq = 0;
    load.peer = 0;
    offered.index = 0;
    installing = false;
    ring_first = 1;
    uint64_t now_ns = 1;
    /* drawn one by one: the order within an initializer is the compiler's choice */
    raft_index last = draw(8), commit = draw(last + 1);
    raft_member vote = draw(4);
    uint64_t seed = draw(256);
    struct raft_term_run runs[] = {{1, 1}, {4, 3}};
    struct raft_options options = {
        .self = SELF,
        .election_timeout_ns_min = 100,
        .heartbeat_ns = 20,
        .append_bytes_max = 3 * ENTRY_BYTES,
        .append_inflight_bytes_max = 9 * ENTRY_BYTES,
        .uncommitted_bytes_max = 20 * ENTRY_BYTES,
        .random_seed = seed,
        .entries_batch = entries_batch,
    };
    struct raft_start start = {
        .hard_state = {.term = 3, .vote = vote},
        .last_index = last,
        .commit = commit,
        .runs = runs,
        .run_count = last == 0  ? 0
                     : last < 4 ? 1
                                : 2,
    };
    draw_configuration(&start.configuration);
    if (!raft_configuration_is_valid(&start.configuration) || draw(4) != 0) {
        uint8_t third = draw(8) ? RAFT_VOTER : RAFT_LEARNER;
        start.configuration =
            (struct raft_configuration){.count = 3, .members = {{1, RAFT_VOTER, 0}, {2, RAFT_VOTER, 0}, {3, third, 0}}};
    }
    start.configuration_index = draw(last + 1);
    if (start.configuration_index > commit) { /* the previous configuration differs in one priority */
        start.configuration_before = start.configuration;
        start.configuration_before.members[0].priority++;
        if (raft_configuration_is_joint(&start.configuration)) start.configuration_before.count = 0;
        start.configuration_before_index = draw(start.configuration_index);
    }
    struct raft *r = raft_open(memory, &options, &start, now_ns);
    while (at < end) {
        struct raft_event event = {.now_ns = now_ns};
        struct raft_message message;
        struct raft_entry entries[ENTRIES_MAX];
        struct raft_result result;
        switch (draw(19)) {
        case 0:
        case 1:
            now_ns += draw(256);
            event.now_ns = now_ns;
            event.type = RAFT_EVENT_TIME;
            break;
        case 2:
            event.type = RAFT_EVENT_PERSISTED;
            event.as.persisted.seq = newest_seq - draw(newest_seq + 1 < 3 ? newest_seq + 1 : 3);
            break;
        case 3:
            if (!raft_is_leader(r)) continue;
            event.type = RAFT_EVENT_PROPOSE;
            event.as.propose.index = raft_last_index(r) + 1;
            event.as.propose.bytes = ENTRY_BYTES;
            break;
        case 4: event.type = RAFT_EVENT_READ; break;
        case 5:
            event.type = RAFT_EVENT_TRANSFER;
            event.as.transfer.target = draw(5);
            break;
        case 6:
            event.type = RAFT_EVENT_CONTACT;
            event.as.contact.from = draw(4);
            event.as.contact.term = number();
            break;
        case 7:
            if (load.peer == 0) {
                if (ring_first <= raft_commit_index(r)) ring_first += draw(3); /* entries moved to the store */
                if (ring_first > raft_commit_index(r) + 1) ring_first = raft_commit_index(r) + 1;
                continue;
            }
            event.type = RAFT_EVENT_LOADED;
            event.as.loaded.peer = load.peer;
            event.as.loaded.first = load.first;
            event.as.loaded.last = draw(4) == 0 ? load.first - 1 : load.first;
            event.as.loaded.bytes = ENTRY_BYTES;
            load.peer = 0;
            break;
        case 8:
            event.type = draw(64) == 0  ? RAFT_EVENT_DISK_FAILED
                         : draw(2) == 0 ? RAFT_EVENT_ABSTAIN
                                        : RAFT_EVENT_DECLINE_LEADERSHIP;
            if (event.type == RAFT_EVENT_ABSTAIN) event.as.abstain.abstains = draw(4) == 0;
            if (event.type == RAFT_EVENT_DECLINE_LEADERSHIP)
                event.as.decline_leadership.declines_leadership = draw(4) == 0;
            break;
        case 16:
            if (!draw_change(r, now_ns, &event)) continue;
            break;
        case 17:
            if (!draw_snapshot(r, &event)) continue;
            break;
        case 18:
            event.type = RAFT_EVENT_COMMITTED;
            event.as.committed.index = number();
            event.as.committed.term = number();
            break;
        case 9:
            event.type = RAFT_EVENT_HANGUP;
            event.as.hangup.from = draw(6);
            break;
        default:
            event.type = RAFT_EVENT_MESSAGE;
            fill(&message);
            event.as.message.message = &message;
            event.as.message.entries = entries;
            event.as.message.space_bytes = draw(4) == 0 ? draw(4) * ENTRY_BYTES : UINT64_MAX;
            if (message.type == RAFT_APPEND_ENTRIES) {
                raft_term term = message.as.append.prev_log_term;
                event.as.message.entry_count = (uint32_t)draw(ENTRIES_MAX);
                for (uint32_t i = 0; i < event.as.message.entry_count; i++) {
                    term += draw(4) == 0;
                    entries[i] = (struct raft_entry){message.as.append.prev_log_index + 1 + i, term, ENTRY_BYTES, NULL};
                    if (draw(8) != 0) continue;
                    if (draw(8) == 0)
                        draw_configuration(&configurations[i]);
                    else
                        draw_next_configuration(r, &configurations[i]);
                    entries[i].configuration = &configurations[i];
                }
            }
        }
        raft_step(r, &event, &result);
        if (event.type == RAFT_EVENT_INSTALL) installing = result.error == 0;
        if (event.type == RAFT_EVENT_INSTALL && result.error != 0) offered.index = 0;
        if (result.install && !installing) offered = message.as.install;
        if (result.error == LOCKSTEP_EPROTO) return 0;
        raft_check(r);
        if (result.truncated_from != 0)
            lk_assert(result.truncated_from > raft_commit_index(r) || result.truncated_from == result.accept_first);
        bool iteration_ends = draw(2) == 0;
        if (iteration_ends || raft_must_take(r)) take(r, now_ns);
    }
    return 0;
}
