/* SPDX-License-Identifier: Apache-2.0 */
/* cores.c - see cores.h. */
#include "tests/unit/raft/cores.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "lockstep/errors.h"

static const uint64_t MS = 1000000;

static uint64_t mix(uint64_t a, uint64_t b)
{
    uint64_t z = a * 0x9e3779b97f4a7c15 + b + 0x9e3779b97f4a7c15;
    z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9;
    z = (z ^ (z >> 27)) * 0x94d049bb133111eb;
    return z ^ (z >> 31);
}

static void *allocate(size_t count, size_t bytes)
{
    void *memory = calloc(count, bytes);
    lk_assert(memory != NULL);
    return memory;
}

static uint64_t entries_batch(void *context, raft_index first, raft_index last, uint64_t budget, raft_index *ret_last)
{
    const struct cores_core *core = context;
    lk_assert(first <= last && last <= core->last);
    if (first < core->ring_first) return 0;
    uint64_t bytes = 0;
    raft_index at = first;
    for (; at <= last && at - first < CORES_ENTRIES_MAX; at++) {
        if (at > first && bytes + core->log[at].bytes > budget) break;
        bytes += core->log[at].bytes;
    }
    *ret_last = at - 1;
    return bytes;
}

struct cores *cores_open(uint32_t count, uint32_t learners, uint64_t seed)
{
    lk_assert(count <= CORES_MAX && learners < count);
    struct cores *c = allocate(1, sizeof *c);
    c->count = count;
    c->now_ns = 1000 * MS;
    c->contents = seed;
    c->propose_at_once = c->leave_at_once = true;
    c->options = (struct raft_options){
        .election_timeout_ns_min = 300 * MS,
        .heartbeat_ns = 60 * MS,
        .append_bytes_max = 4096,
        .append_inflight_bytes_max = 65536,
        .uncommitted_bytes_max = 1 << 20,
        .random_seed = seed,
        .entries_batch = entries_batch,
    };
    c->committed = allocate(CORES_LOG_ENTRIES_MAX, sizeof *c->committed);
    c->committed_in = allocate(CORES_LOG_ENTRIES_MAX, sizeof *c->committed_in);
    c->configuration.count = count;
    for (uint32_t i = 0; i < count; i++) {
        struct cores_core *core = &c->cores[i];
        core->cluster = c;
        core->id = i + 1;
        core->memory = aligned_alloc(16, (raft_bytes() + 15) & ~(size_t)15);
        lk_assert(core->memory != NULL);
        core->effects = allocate(1, sizeof *core->effects);
        core->log = allocate(CORES_LOG_ENTRIES_MAX, sizeof *core->log);
        core->disk = allocate(CORES_LOG_ENTRIES_MAX, sizeof *core->disk);
        core->space_bytes = UINT64_MAX;
        c->configuration.members[i].id = core->id;
        c->configuration.members[i].role = i < count - learners ? RAFT_VOTER : RAFT_LEARNER;
    }
    return c;
}

void cores_leave_out(struct cores *c, uint32_t count)
{
    lk_assert(count < c->configuration.count);
    c->configuration.count -= count;
}

const struct raft_configuration *cores_configuration(const struct cores *c, uint32_t number)
{
    lk_assert(number <= c->configuration_count);
    return number == 0 ? &c->configuration : &c->configurations[number].configuration;
}

uint32_t cores_configuration_add(struct cores *c, const struct raft_configuration *configuration, raft_index index,
                                 uint32_t before)
{
    lk_assert(c->configuration_count + 1 < CORES_CONFIGURATIONS_MAX);
    c->configurations[++c->configuration_count] =
        (struct cores_configuration){.configuration = *configuration, .index = index, .before = before};
    return c->configuration_count;
}

/* Returns the configuration that the entry at `index` carries, or NULL. */
static const struct raft_configuration *carried(const struct cores *c, const struct cores_entry *entry,
                                                raft_index index)
{
    bool carries = entry->configuration != 0 && c->configurations[entry->configuration].index == index;
    return carries ? &c->configurations[entry->configuration].configuration : NULL;
}

static bool is_of_bootstrap(const struct cores *c, raft_member id)
{
    for (uint32_t i = 0; i < c->configuration.count; i++)
        if (c->configuration.members[i].id == id) return true;
    return false;
}

static void forget_pending(struct cores_core *core)
{
    for (uint32_t i = 0; i < core->pending_count; i++) free(core->pending[i].entries);
    core->pending_count = 0;
}

void cores_close(struct cores *c)
{
    if (c == NULL) return;
    for (uint32_t i = 0; i < c->count; i++) {
        struct cores_core *core = &c->cores[i];
        forget_pending(core);
        free(core->memory);
        free(core->effects);
        free(core->log);
        free(core->disk);
    }
    while (c->message_count > 0) cores_drop(c, 0);
    free(c->committed);
    free(c->committed_in);
    free(c);
}

struct cores_core *cores_core(struct cores *c, raft_member id)
{
    lk_assert(id >= 1 && id <= c->count);
    return &c->cores[id - 1];
}

struct raft_status cores_status(struct cores *c, raft_member id)
{
    struct raft_status status;
    raft_status_read(cores_core(c, id)->raft, &status);
    return status;
}

raft_member cores_leader(struct cores *c)
{
    raft_member leader = 0;
    raft_term term = 0;
    for (uint32_t i = 0; i < c->count; i++) {
        const struct cores_core *core = &c->cores[i];
        if (!core->up || !raft_is_leader(core->raft) || raft_current_term(core->raft) < term) continue;
        term = raft_current_term(core->raft);
        leader = core->id;
    }
    return leader;
}

void cores_lay_log(struct cores *c, raft_member id, const raft_term *terms, uint32_t count, raft_index commit,
                   struct raft_hard_state hard)
{
    struct cores_core *core = cores_core(c, id);
    lk_assert(!core->up && count < CORES_LOG_ENTRIES_MAX);
    core->disk_last = count;
    core->disk_commit = commit;
    core->disk_hard = hard;
    for (uint32_t i = 1; i <= count; i++)
        core->disk[i] = (struct cores_entry){
            .term = terms[i - 1], .bytes = 100, .chain = mix(core->disk[i - 1].chain, terms[i - 1])};
}

void cores_lay_configuration(struct cores *c, raft_member id, raft_index index, uint32_t configuration)
{
    struct cores_core *core = cores_core(c, id);
    lk_assert(!core->up && index <= core->disk_last && c->configurations[configuration].index == index);
    for (raft_index i = index; i <= core->disk_last; i++) core->disk[i].configuration = configuration;
}

static raft_index start_configuration(const struct cores_core *core, uint32_t number, struct raft_configuration *ret)
{
    const struct cores *c = core->cluster;
    *ret = (struct raft_configuration){0};
    if (number != 0 || is_of_bootstrap(c, core->id) || core->disk_base > 0) *ret = *cores_configuration(c, number);
    return number != 0 ? c->configurations[number].index : 0;
}

void cores_start(struct cores *c, raft_member id)
{
    struct cores_core *core = cores_core(c, id);
    lk_assert(!core->up);
    static struct raft_term_run runs[CORES_LOG_ENTRIES_MAX];
    uint32_t run_count = 0;
    core->last = core->disk_last;
    core->commit = core->disk_commit > core->disk_base ? core->disk_commit : core->disk_base;
    core->base = core->disk_base;
    core->ring_first = core->base + 1;
    core->installing = false;
    memcpy(core->log, core->disk, (core->disk_last + 1) * sizeof core->log[0]);
    for (raft_index i = core->base + 1; i <= core->last; i++)
        if (run_count == 0 || runs[run_count - 1].term != core->log[i].term)
            runs[run_count++] = (struct raft_term_run){.first_index = i, .term = core->log[i].term};
    struct raft_options options = c->options;
    options.self = id;
    options.random_seed = mix(c->options.random_seed, mix(id, core->persists));
    options.entries_context = core;
    struct raft_start start = {
        .hard_state = core->disk_hard,
        .base_index = core->base,
        .base_term = core->log[core->base].term,
        .last_index = core->last,
        .commit = core->commit,
        .promise_ns = c->promise_ns,
        .runs = runs,
        .run_count = run_count,
    };
    uint32_t number = core->log[core->last].configuration;
    start.configuration_index = start_configuration(core, number, &start.configuration);
    if (start.configuration_index > core->commit)
        start.configuration_before_index =
            start_configuration(core, c->configurations[number].before, &start.configuration_before);
    core->raft = raft_open(core->memory, &options, &start, c->now_ns);
    core->up = true;
    core->leads = false;
    memset(core->loads, 0, sizeof core->loads);
    core->donor = 0;
    core->reads_ready = core->reads_failed = 0;
    cores_take(core);
}

void cores_start_all(struct cores *c)
{
    for (raft_member id = 1; id <= c->count; id++) cores_start(c, id);
}

/* One persist reaches the disk. Returns its seq. */
static uint64_t disk_write_oldest(struct cores_core *core)
{
    lk_assert(core->pending_count > 0);
    struct cores_persist *one = &core->pending[0];
    if (one->hard_state_due) core->disk_hard = one->hard_state;
    if (one->first != 0) {
        lk_assert(one->first <= core->disk_last + 1); /* storage has no holes */
        memcpy(&core->disk[one->first], one->entries, (one->last - one->first + 1) * sizeof core->disk[0]);
        core->disk_last = one->last;
    }
    raft_index commit = one->commit < core->disk_last ? one->commit : core->disk_last;
    if (core->disk_commit < commit) core->disk_commit = commit;
    uint64_t seq = one->seq;
    free(one->entries);
    memmove(one, one + 1, --core->pending_count * sizeof *one);
    return seq;
}

void cores_crash(struct cores *c, raft_member id, uint32_t persists_done)
{
    struct cores_core *core = cores_core(c, id);
    lk_assert(core->up);
    for (uint32_t i = 0; i < persists_done && core->pending_count > 0; i++) disk_write_oldest(core);
    forget_pending(core);
    core->up = false;
    core->leads = false;
    memset(core->memory, 0xa5, raft_bytes());
    memset(core->log, 0xa5, CORES_LOG_ENTRIES_MAX * sizeof core->log[0]);
}

/* ---- rules that are checked at every step ---- */

static bool same_entry(const struct cores_entry *a, const struct cores_entry *b)
{
    return a->term == b->term && a->chain == b->chain && a->bytes == b->bytes && a->configuration == b->configuration;
}

/* R6: checks which configuration is in force. */
static void check_configuration(const struct cores_core *core)
{
    struct raft_configuration effective;
    raft_configuration_read(core->raft, false, &effective);
    uint32_t number = core->log[core->last].configuration;
    bool of_bootstrap = number != 0 || is_of_bootstrap(core->cluster, core->id);
    if (!of_bootstrap && effective.count == 0) return; /* a joining core has not received a configuration yet */
    lk_assert(raft_configuration_is_same(&effective, cores_configuration(core->cluster, number)));
}

/* Whether a majority of the old voters (with of_new: of the new voters) has this entry on disk. */
static bool half_holds(const struct cores_core *leader, const struct raft_configuration *configuration, bool of_new,
                       raft_index index)
{
    const struct cores *c = leader->cluster;
    uint32_t voters = 0, hold = 0;
    for (uint32_t i = 0; i < configuration->count; i++) {
        uint8_t role = configuration->members[i].role;
        bool votes =
            role == RAFT_VOTER || (of_new ? role == RAFT_INCOMING : role == RAFT_OUTGOING || role == RAFT_LEAVING);
        if (!votes) continue;
        const struct cores_core *core = &c->cores[configuration->members[i].id - 1];
        voters++;
        hold += core->disk_last >= index && same_entry(&core->disk[index], &leader->log[index]);
    }
    return hold >= voters / 2 + 1;
}

static struct cores_term *term_of(struct cores *c, raft_term term)
{
    uint32_t tries = 0;
    uint64_t at = term % CORES_TERMS_MAX;
    for (; c->terms[at].term != 0 && c->terms[at].term != term; at = (at + 1) % CORES_TERMS_MAX)
        lk_assert(++tries < CORES_TERMS_MAX);
    c->terms[at].term = term;
    return &c->terms[at];
}

static void check_promise(const struct cores_core *core, const struct raft_message *m)
{
    struct cores *c = core->cluster;
    lk_assert(m->term <= core->disk_hard.term); /* R1 */
    raft_member vote_for = 0;
    if (m->type == RAFT_REQUEST_VOTE) vote_for = core->id;
    if (m->type == RAFT_REQUEST_VOTE_RESPONSE && m->as.vote_response.granted) vote_for = m->to;
    if (vote_for != 0) {
        lk_assert(core->disk_hard.term == m->term && core->disk_hard.vote == vote_for); /* R7 */
        raft_member *vote = &term_of(c, m->term)->votes[core->id - 1];
        lk_assert(*vote == 0 || *vote == vote_for); /* one vote a term */
        *vote = vote_for;
    }
    if (m->type == RAFT_APPEND_ENTRIES_RESPONSE && m->as.ack.durable_index > 0) {
        lk_assert(core->disk_hard.term == m->term);
        lk_assert(m->as.ack.durable_index <= core->disk_last); /* R2 */
        lk_assert(same_entry(&core->disk[m->as.ack.durable_index], &core->log[m->as.ack.durable_index]));
    }
}

/* leads  the core is the leader, or was the leader until an event after the last take */
static void check_commit(struct cores_core *core, raft_index commit, bool leads)
{
    struct cores *c = core->cluster;
    lk_assert(commit >= core->commit);
    lk_assert(commit <= core->last);
    for (raft_index i = core->commit + 1; i <= commit; i++) {
        if (i <= c->committed_last)
            lk_assert(same_entry(&core->log[i], &c->committed[i])); /* a committed entry never changes */
        else {
            c->committed[i] = core->log[i];
            c->committed_in[i] = core->log[commit].term; /* R4: this is the leader's term */
        }
    }
    if (commit > c->committed_last) {
        lk_assert(leads); /* a leader is the first to know of a commit */
        c->committed_last = commit;
        const struct raft_configuration *now = cores_configuration(c, core->log[core->last].configuration);
        lk_assert(half_holds(core, now, false, commit) && half_holds(core, now, true, commit));
    }
    core->commit = commit;
}

static void check_leader(const struct cores_core *core, raft_term term)
{
    struct cores *c = core->cluster;
    raft_member *leader = &term_of(c, term)->leader;
    lk_assert(*leader == 0 || *leader == core->id);
    *leader = core->id;
    /* Leader completeness covers only commits of earlier terms: a later leader may be ahead of this leader. */
    raft_index i = c->committed_last;
    while (i > 0 && c->committed_in[i] >= term) i--;
    lk_assert(core->last >= i);
    if (i > 0) lk_assert(same_entry(&core->log[i], &c->committed[i]));
}

/* Equal (index, term) means equal logs; checked at the last common index and at the commit. */
static void check_log_matching(const struct cores_core *core)
{
    const struct cores *c = core->cluster;
    for (uint32_t i = 0; i < c->count; i++) {
        const struct cores_core *other = &c->cores[i];
        if (!other->up || other == core) continue;
        raft_index common = core->last < other->last ? core->last : other->last;
        if (common > 0 && core->log[common].term == other->log[common].term)
            lk_assert(core->log[common].chain == other->log[common].chain);
    }
}

static void check_reads(struct cores_core *core, const struct raft_effects *fx)
{
    struct cores *c = core->cluster;
    lk_assert(fx->reads_ready >= core->reads_ready && fx->reads_failed >= core->reads_failed);
    uint64_t answered = core->reads_ready > core->reads_failed ? core->reads_ready : core->reads_failed;
    for (uint64_t ticket = answered + 1; ticket <= fx->reads_ready; ticket++) {
        uint64_t need = core->reads_at[ticket % CORES_READS_MAX];
        lk_assert(need > 0);
        lk_assert(fx->reads_index >= need - 1); /* R5 */
        lk_assert(fx->reads_index <= fx->commit);
        c->reads_answered++;
    }
    if (fx->reads_ready > answered) answered = fx->reads_ready;
    if (fx->reads_failed > answered) c->reads_refused += fx->reads_failed - answered;
    core->reads_ready = fx->reads_ready;
    core->reads_failed = fx->reads_failed;
}

/* ---- performing effects ---- */

static void put_on_network(struct cores_core *core, const struct raft_send *send)
{
    struct cores *c = core->cluster;
    raft_member to = send->message.to;
    if (to >= 1 && to <= c->count && c->partitioned[core->id - 1][to - 1]) return;
    if (c->message_count == CORES_MESSAGES_MAX) return; /* lost, like any message */
    struct cores_message *m = allocate(1, sizeof *m);
    m->message = send->message;
    if (send->first != 0) {
        lk_assert(send->message.type == RAFT_APPEND_ENTRIES);
        lk_assert(send->first == send->message.as.append.prev_log_index + 1);
        lk_assert(send->last == send->message.as.append.last_index && send->last <= core->last);
        lk_assert(send->loaded || send->first >= core->ring_first);
        m->entry_count = (uint32_t)(send->last - send->first + 1);
        lk_assert(m->entry_count <= CORES_ENTRIES_MAX);
        memcpy(m->entries, &core->log[send->first], m->entry_count * sizeof m->entries[0]);
    }
    c->messages[c->message_count++] = m;
}

static void put_on_disk(struct cores_core *core, const struct raft_effects *fx)
{
    lk_assert(core->pending_count < RAFT_PERSISTS_MAX);
    struct cores_persist *one = &core->pending[core->pending_count++];
    *one = (struct cores_persist){
        .seq = fx->persist_seq,
        .hard_state_due = fx->persist_hard_state,
        .hard_state = fx->hard_state,
        .first = fx->persist_first,
        .last = fx->persist_last,
        .commit = fx->commit,
    };
    core->persists++;
    if (one->first == 0) return;
    lk_assert(one->first <= one->last && one->last == core->last);
    one->entries = allocate(one->last - one->first + 1, sizeof one->entries[0]);
    memcpy(one->entries, &core->log[one->first], (one->last - one->first + 1) * sizeof one->entries[0]);
}

void cores_take(struct cores_core *core)
{
    struct cores *c = core->cluster;
    struct raft_effects *fx = core->effects;
    raft_take(core->raft, c->now_ns, fx);
    raft_check(core->raft);
    if (fx->role == RAFT_LEADER && fx->role_changed) check_leader(core, fx->term);
    check_commit(core, fx->commit, fx->role == RAFT_LEADER || core->leads);
    check_reads(core, fx);
    check_log_matching(core);
    check_configuration(core);
    for (uint32_t i = 0; i < fx->send_count; i++) {
        check_promise(core, &fx->sends[i].message);
        put_on_network(core, &fx->sends[i]);
    }
    if (fx->persist_seq != 0) put_on_disk(core, fx);
    for (uint32_t i = 0; i < fx->load_count; i++) {
        struct raft_load *load = &core->loads[fx->loads[i].peer - 1];
        lk_assert(load->peer == 0 || c->configuration_count > 0); /* one load per peer, unless re-added */
        *load = fx->loads[i];
        lk_assert(load->first <= load->last && load->last <= core->commit);
    }
    core->deadline_ns = fx->deadline_ns;
    if (c->watch != NULL) c->watch(core, &core->last_result, fx);
    core->last_result = (struct raft_result){0};
    bool leads = fx->role == RAFT_LEADER;
    bool now_leads = leads && !core->leads;
    core->leads = leads;
    bool leave_joint = fx->leave_joint;
    if (now_leads && c->propose_at_once) cores_propose(core, 64, false);
    if (leave_joint && c->leave_at_once) cores_leave_joint(core);
}

static void fetch_begin(struct cores_core *core, const struct raft_message *m)
{
    const struct raft_install_snapshot *in = &m->as.install;
    lk_assert(in->index > core->commit); /* T38: committed entries are never replaced */
    lk_assert(in->index > core->last || core->log[in->index].term != in->term);
    if (core->incoming >= in->index) return;
    core->donor = m->from;
    core->needed = in->index;
}

int cores_step(struct cores_core *core, struct raft_event *event, bool merge)
{
    struct raft_result result;
    event->now_ns = core->cluster->now_ns;
    raft_step(core->raft, event, &result);
    core->last_error = result.error;
    core->last_result = result;
    if (result.truncated_from != 0) {
        lk_assert(result.truncated_from > core->commit && result.truncated_from <= core->last);
        lk_assert(result.accept_first == result.truncated_from);
    }
    if (result.install) fetch_begin(core, event->as.message.message);
    if (result.accept_first != 0) {
        const struct raft_entry *entries = event->as.message.entries;
        const struct cores_message *m = (const struct cores_message *)(const void *)event->as.message.message;
        raft_index base = entries[0].index;
        core->last = result.accept_last;
        for (raft_index i = result.accept_first; i <= result.accept_last; i++) core->log[i] = m->entries[i - base];
    }
    lk_assert(raft_last_index(core->raft) == core->last || event->type == RAFT_EVENT_PROPOSE);
    raft_check(core->raft);
    if (!merge || raft_must_take(core->raft)) cores_take(core);
    return result.error;
}

int cores_time(struct cores_core *core)
{
    struct raft_event event = {.type = RAFT_EVENT_TIME};
    int rc = cores_step(core, &event, false);
    lk_assert(core->deadline_ns > core->cluster->now_ns); /* otherwise the core's caller would spin */
    return rc;
}

int cores_propose(struct cores_core *core, uint32_t bytes, bool merge)
{
    struct cores *c = core->cluster;
    if (!raft_is_leader(core->raft)) return LOCKSTEP_ENOTLEADER;
    if (!raft_may_propose(core->raft, bytes) || core->last + 1 == CORES_LOG_ENTRIES_MAX)
        return cores_status(c, core->id).transferring ? LOCKSTEP_EUNAVAILABLE : LOCKSTEP_EFULL;
    lk_assert(!cores_status(c, core->id).transferring); /* T15 */
    uint64_t uncommitted = 0;
    for (raft_index i = core->commit + 1; i <= core->last; i++) uncommitted += core->log[i].bytes;
    bool first_of_term = raft_term_at(core->raft, core->last) != raft_current_term(core->raft);
    lk_assert(first_of_term || uncommitted == 0 || uncommitted + bytes <= c->options.uncommitted_bytes_max); /* R10 */
    raft_index index = core->last + 1;
    core->log[index] = (struct cores_entry){
        .term = raft_current_term(core->raft),
        .bytes = bytes,
        .configuration = core->log[core->last].configuration,
        .chain = mix(core->log[core->last].chain, ++c->contents),
    };
    core->last = index; /* sealed into the ring */
    struct raft_event event = {.type = RAFT_EVENT_PROPOSE, .as.propose = {.index = index, .bytes = bytes}};
    int rc = cores_step(core, &event, merge);
    lk_assert(rc == 0);
    lk_assert(raft_last_index(core->raft) == index);
    return 0;
}

static void propose_configuration(struct cores_core *core, const struct raft_configuration *configuration)
{
    struct cores *c = core->cluster;
    raft_index index = core->last + 1;
    lk_assert(index < CORES_LOG_ENTRIES_MAX);
    core->log[index] = (struct cores_entry){
        .term = raft_current_term(core->raft),
        .bytes = 64,
        .configuration = cores_configuration_add(c, configuration, index, core->log[core->last].configuration),
        .chain = mix(core->log[core->last].chain, ++c->contents),
    };
    core->last = index;
    struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                               .as.propose = {.index = index, .bytes = 64, .configuration = configuration}};
    int rc = cores_step(core, &event, false);
    lk_assert(rc == 0);
    lk_assert(raft_last_index(core->raft) >= index);
}

enum raft_change cores_change(struct cores_core *core, const struct raft_configuration *target, bool forced)
{
    struct raft_configuration next;
    raft_member about;
    cores_take(core); /* check the commits so far against the old configuration */
    enum raft_change may = raft_change_plan(core->raft, target, forced, &next, &about);
    if (may == RAFT_CHANGE_MAY) propose_configuration(core, &next);
    return may;
}

enum raft_change cores_change_role(struct cores_core *core, raft_member id, enum raft_member_role role)
{
    struct raft_configuration target;
    raft_configuration_read(core->raft, false, &target);
    uint32_t at = 0;
    while (at < target.count && target.members[at].id != id) at++;
    if (at == target.count) {
        lk_assert(target.count < RAFT_MEMBERS_MAX);
        target.members[target.count++].priority = 0;
    }
    target.members[at].id = id;
    target.members[at].role = (uint8_t)role;
    if (role == RAFT_LEAVING) target.members[at] = target.members[--target.count];
    return cores_change(core, &target, false);
}

void cores_leave_joint(struct cores_core *core)
{
    struct raft_configuration joint, next;
    raft_configuration_read(core->raft, false, &joint);
    raft_configuration_leave(&joint, &next);
    propose_configuration(core, &next);
}

int cores_read(struct cores_core *core, uint64_t *ret_ticket)
{
    struct raft_event event = {.type = RAFT_EVENT_READ, .now_ns = core->cluster->now_ns};
    struct raft_result result;
    raft_step(core->raft, &event, &result);
    if (result.error == 0) core->reads_at[result.read_ticket % CORES_READS_MAX] = core->cluster->committed_last + 1;
    if (ret_ticket != NULL) *ret_ticket = result.read_ticket;
    cores_take(core);
    return result.error;
}

int cores_transfer(struct cores_core *core, raft_member target)
{
    struct raft_event event = {.type = RAFT_EVENT_TRANSFER, .as.transfer = {.target = target}};
    return cores_step(core, &event, false);
}

void cores_disk_done(struct cores_core *core, bool merge)
{
    struct raft_event event = {.type = RAFT_EVENT_PERSISTED, .as.persisted = {.seq = disk_write_oldest(core)}};
    cores_step(core, &event, merge);
}

bool cores_load_done(struct cores_core *core, bool readable, bool merge)
{
    struct raft_load load = {0};
    for (uint32_t i = 0; i < core->cluster->count && load.peer == 0; i++) {
        load = core->loads[i];
        core->loads[i].peer = 0;
    }
    if (load.peer == 0) return false;
    raft_index last = load.first;
    uint64_t bytes = core->log[last].bytes;
    while (last < load.last && last - load.first + 1 < CORES_ENTRIES_MAX &&
           bytes + core->log[last + 1].bytes <= load.bytes_max)
        bytes += core->log[++last].bytes;
    if (!readable) last = load.first - 1;
    struct raft_event event = {
        .type = RAFT_EVENT_LOADED,
        .as.loaded = {.peer = load.peer, .first = load.first, .last = last, .bytes = bytes},
    };
    cores_step(core, &event, merge);
    return true;
}

void cores_compact(struct cores_core *core, raft_index index)
{
    lk_assert(index <= core->commit && index <= core->disk_last && !core->installing);
    if (index <= core->base) return;
    core->base = core->disk_base = index;
    if (core->disk_commit < index) core->disk_commit = index;
    if (core->ring_first <= index) core->ring_first = index + 1;
    struct raft_event event = {.type = RAFT_EVENT_COMPACTED, .as.compacted = {.index = index}};
    cores_step(core, &event, false);
}

bool cores_fetch_done(struct cores_core *core)
{
    if (core->donor == 0) return false;
    const struct cores_core *donor = cores_core(core->cluster, core->donor);
    core->donor = 0;
    if (!donor->up || donor->base < core->needed || core->installing) return true;
    core->incoming = donor->base;
    core->incoming_entry = donor->log[donor->base];
    return true;
}

bool cores_install_step(struct cores_core *core, bool merge)
{
    struct cores *c = core->cluster;
    raft_index index = core->incoming;
    if (index == 0) return false;
    struct raft_event event = {.type = core->installing ? RAFT_EVENT_INSTALLED : RAFT_EVENT_INSTALL,
                               .as.install = {.index = index, .term = core->incoming_entry.term}};
    if (!core->installing) {
        int rc = cores_step(core, &event, merge);
        if (rc == LOCKSTEP_EUNAVAILABLE) return false;
        lk_assert(rc == 0 || rc == LOCKSTEP_EEXIST);
        core->installing = rc == 0;
        if (rc != 0) core->incoming = 0;
        return true;
    }
    lk_assert(index <= c->committed_last && core->incoming_entry.chain == c->committed[index].chain);
    uint32_t number = c->committed[index].configuration;
    event.as.install.configuration = cores_configuration(c, number);
    event.as.install.configuration_index = number != 0 ? c->configurations[number].index : 0;
    memcpy(&core->log[1], &c->committed[1], index * sizeof core->log[0]);
    memcpy(&core->disk[1], &c->committed[1], index * sizeof core->disk[0]);
    core->last = core->disk_last = core->commit = core->disk_commit = core->base = core->disk_base = index;
    core->ring_first = index + 1;
    for (uint32_t i = 0; i < core->pending_count; i++) /* the snapshot makes pending entries obsolete */
        core->pending[i].first = 0;
    core->incoming = 0;
    core->installing = false;
    core->installs++;
    cores_step(core, &event, merge);
    return true;
}

int cores_deliver(struct cores *c, uint32_t at, bool keep, bool merge)
{
    lk_assert(at < c->message_count);
    struct cores_message *m = c->messages[at];
    int rc = 0;
    if (m->message.to >= 1 && m->message.to <= c->count && cores_core(c, m->message.to)->up) {
        struct cores_message copy = *m;
        struct cores_core *core = cores_core(c, m->message.to);
        struct raft_entry entries[CORES_ENTRIES_MAX];
        for (uint32_t i = 0; i < copy.entry_count; i++)
            entries[i] = (struct raft_entry){
                .index = copy.message.as.append.prev_log_index + 1 + i,
                .term = copy.entries[i].term,
                .bytes = copy.entries[i].bytes,
                .configuration = carried(c, &copy.entries[i], copy.message.as.append.prev_log_index + 1 + i),
            };
        struct raft_event event = {
            .type = RAFT_EVENT_MESSAGE,
            .as.message = {.message = &copy.message,
                           .entries = entries,
                           .entry_count = copy.entry_count,
                           .space_bytes = core->space_bytes},
        };
        if (!keep) cores_drop(c, at);
        bool is_far = copy.message.term > raft_current_term(core->raft) + RAFT_TERM_RISE_MAX;
        rc = cores_step(core, &event, merge);
        if (is_far) {
            lk_assert(rc == LOCKSTEP_EINVAL); /* R12 */
            rc = 0;
        }
    } else if (!keep) {
        cores_drop(c, at);
    }
    return rc;
}

void cores_drop(struct cores *c, uint32_t at)
{
    lk_assert(at < c->message_count);
    free(c->messages[at]);
    memmove(&c->messages[at], &c->messages[at + 1], (--c->message_count - at) * sizeof c->messages[0]);
}

static bool is_message(const struct raft_message *m, raft_member from, raft_member to, enum raft_message_type type)
{
    return m->from == from && m->to == to && m->type == type;
}

const struct raft_message *cores_sent(const struct cores *c, raft_member from, raft_member to,
                                      enum raft_message_type type)
{
    for (uint32_t i = c->message_count; i > 0; i--)
        if (is_message(&c->messages[i - 1]->message, from, to, type)) return &c->messages[i - 1]->message;
    return NULL;
}

uint32_t cores_sent_count(const struct cores *c, raft_member from, raft_member to, enum raft_message_type type)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < c->message_count; i++) count += is_message(&c->messages[i]->message, from, to, type);
    return count;
}

void cores_drop_all(struct cores *c)
{
    while (c->message_count > 0) cores_drop(c, c->message_count - 1);
}

void cores_deliver_to(struct cores *c, raft_member to)
{
    for (uint32_t i = 0; i < c->message_count;)
        if (c->messages[i]->message.to == to)
            cores_deliver(c, i, false, false);
        else
            i++;
}

int cores_inject(struct cores_core *core, const struct raft_message *message, const struct raft_entry *entries,
                 uint32_t entry_count)
{
    struct cores_message m = {.message = *message, .entry_count = entry_count};
    uint32_t number =
        entry_count > 0 && entries[0].index <= core->last + 1 ? core->log[entries[0].index - 1].configuration : 0;
    for (uint32_t i = 0; i < entry_count; i++) {
        if (entries[i].configuration != NULL)
            number = cores_configuration_add(core->cluster, entries[i].configuration, entries[i].index, number);
        m.entries[i] = (struct cores_entry){.term = entries[i].term,
                                            .bytes = entries[i].bytes,
                                            .configuration = number,
                                            .chain = mix(entries[i].index, entries[i].term)};
    }
    struct raft_event event = {
        .type = RAFT_EVENT_MESSAGE,
        .as.message = {
            .message = &m.message, .entries = entries, .entry_count = entry_count, .space_bytes = core->space_bytes}};
    return cores_step(core, &event, false);
}

static bool settle_once(struct cores *c)
{
    for (uint32_t i = 0; i < c->count; i++) {
        struct cores_core *core = &c->cores[i];
        if (!core->up) continue;
        if (core->pending_count > 0) {
            cores_disk_done(core, false);
            return true;
        }
        if (cores_load_done(core, true, false)) return true;
        if (cores_fetch_done(core)) return true;
        if (cores_install_step(core, false)) return true;
    }
    if (c->message_count == 0) return false;
    int rc = cores_deliver(c, 0, false, false);
    lk_assert(rc == 0);
    return true;
}

void cores_settle(struct cores *c)
{
    uint32_t steps = 0;
    while (settle_once(c)) lk_assert(++steps < 100000); /* catches an endless exchange of messages */
}

void cores_elect(struct cores *c, raft_member id)
{
    struct cores_core *core = cores_core(c, id);
    if (c->now_ns < core->deadline_ns) c->now_ns = core->deadline_ns;
    cores_time(core);
    cores_settle(c);
    lk_assert(raft_is_leader(core->raft));
    lk_assert(raft_commit_index(core->raft) == core->last);
}

struct cores *cores_open_led(uint32_t count)
{
    struct cores *c = cores_open(count, 0, 3);
    cores_start_all(c);
    cores_elect(c, 1);
    cores_pass(c, c->options.heartbeat_ns + MS, true);
    return c;
}

void cores_lead_uncommitted(struct cores *c)
{
    c->propose_at_once = false;
    for (raft_member id = 1; id <= c->count; id++)
        cores_lay_log(c, id, (raft_term[]){1}, 1, 0, (struct raft_hard_state){.term = 1});
    cores_start_all(c);
    c->now_ns += 2 * c->options.election_timeout_ns_min;
    cores_time(cores_core(c, 1));
    cores_settle(c);
    lk_assert(raft_is_leader(cores_core(c, 1)->raft));
}

void cores_pass(struct cores *c, uint64_t ns, bool settle)
{
    uint64_t until = c->now_ns + ns;
    for (;;) {
        struct cores_core *next = NULL;
        for (uint32_t i = 0; i < c->count; i++)
            if (c->cores[i].up && (next == NULL || c->cores[i].deadline_ns < next->deadline_ns)) next = &c->cores[i];
        if (next == NULL || next->deadline_ns > until) break;
        if (c->now_ns < next->deadline_ns) c->now_ns = next->deadline_ns;
        cores_time(next);
        if (settle) cores_settle(c);
    }
    c->now_ns = until;
}
