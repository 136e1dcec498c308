/* SPDX-License-Identifier: Apache-2.0 */
/* head.c - the prologue and epilogue of every call, and the state in the head: the lease clock, compaction and the
 * timer.
 *
 * The "head" is one record in the map with the store's counters, such as the current revision. etcd_run() loads it,
 * runs the method, and after a command enforces the space limits and stores it again. A "tick" is a call of the
 * state machine's only timer, which expires leases and frees compacted history.
 *
 * "Live data" is the current keys and leases, and the "history" is the past changes and the versions that they
 * replaced. Both share the quota, and the history gives way as live data grows.
 *
 * Rules, defined in README.md: ET7 lease-clock; ET9 another-incarnation. */
#include "etcd.h"

#define GRACE_NS           (10 * ETCD_SECOND_NS)
#define TICK_NS            (ETCD_SECOND_NS / 2)
#define IDLE_TICK_NS       (10 * ETCD_SECOND_NS) /* ET9: so a tick is due immediately in a restored store */
#define CLOCK_STEP_NS_MAX  ETCD_SECOND_NS
#define JUMP_EPOCH_NS      (UINT64_C(1767225600) * ETCD_SECOND_NS) /* ET9: the beginning of 2026 */
#define JUMP_REVISIONS_MIN 100000 /* a second's worth: a larger jump would run ahead of the time */
#define RESERVE_DIVISOR    128    /* live data leaves this part of the quota free */

static const uint8_t head_table = ETCD_HEAD;
static const struct lockstep_bytes head_key = {&head_table, 1}, timer_name = {"clock", 5};

/* Load the head. Returns false, with the head of an empty store, if none has been stored yet. */
static bool etcd_head_read(struct lockstep_state *state, struct etcd_head *ret)
{
    struct lockstep_bytes stored;
    *ret = (struct etcd_head){.revision = 1, .compacted = -1};
    if (!lockstep_get(state, head_key, &stored)) return false;

    memcpy(ret, stored.at, MIN(stored.count, sizeof *ret));
    return true;
}

/* Map a time to a revision, at JUMP_REVISIONS_MIN per second since JUMP_EPOCH_NS. A restored store cannot know which
 * revisions were handed out after its backup, so it uses the time to pick a higher one (ET9). */
static int64_t etcd_revision_of_time(uint64_t time_ns)
{
    return (int64_t)((MAX(time_ns, JUMP_EPOCH_NS) - JUMP_EPOCH_NS) / (ETCD_SECOND_NS / JUMP_REVISIONS_MIN));
}

void etcd_revision_jump(struct etcd *etcd, int64_t revision)
{
    struct etcd_head *head = &etcd->head;

    /* A query knows only the time of the last command. Only a command or a tick has the current time, and can
     * therefore jump past every other store restored from the same backup. */
    const uint64_t now_ns = etcd->state->call == NULL ? etcd->state->command->time_ns : 0;
    const int64_t by_time = etcd_revision_of_time(MAX(now_ns, head->time_ns)) + head->lead;

    head->revision = MAX(head->revision, MAX(revision + JUMP_REVISIONS_MIN, by_time));
    head->lead += head->revision - by_time;
    head->compacted = head->revision;
    head->freed = head->aged = head->in_grace = head->revision - 1;
}

/* Load the head. For a command or a tick, also advance the clocks. */
static void etcd_begin(struct etcd *etcd, struct lockstep_state *state)
{
    const struct lockstep_command *command = state->command;
    struct etcd_head *head = &etcd->head;
    *etcd = (struct etcd){.state = state};

    /* A new cluster id means that the cluster was restored or recovered. Jump ahead, so that no lost revision number
     * is reused (ET9). */
    if (etcd_head_read(state, head) && head->cluster_id != command->cluster_id) {
        etcd_revision_jump(etcd, head->revision);
        etcd->is_new_incarnation = true;
        head->term = 0;
        head->import_run = 0; /* ET10: some steps of an import may be lost */
    }
    head->cluster_id = command->cluster_id;
    if (state->call != NULL) return; /* a query */

    /* The lease clock skips elections and long gaps, because clients could not renew their leases then (ET7). */
    if (command->term == head->term && command->time_ns > head->time_ns && !etcd_is_importing(head))
        head->clock_ns += MIN(command->time_ns - head->time_ns, CLOCK_STEP_NS_MAX);

    /* Changes age in two generations, so each change is kept for one to two grace periods. */
    if (head->clock_ns >= head->grace_end_ns) {
        head->aged = head->in_grace;
        head->in_grace = head->revision;
        head->grace_end_ns = head->clock_ns + GRACE_NS;
    }

    /* Log time moved backwards, so a wrong clock may have caused the last jump. Keep future jumps ahead of that one
     * (ET9). */
    if (command->time_ns < head->time_ns)
        head->lead = MAX(head->lead, head->revision - etcd_revision_of_time(command->time_ns));

    head->term = command->term;
    head->time_ns = command->time_ns;
    etcd->before = lockstep_usage(state);
    etcd->history_bytes_before = head->history_bytes;
}

static uint64_t etcd_live_bytes(const struct etcd *etcd)
{
    return lockstep_usage(etcd->state).bytes - etcd->head.history_bytes;
}

/* The part of the quota that live data leaves for the history. */
static uint64_t etcd_free_bytes(const struct etcd *etcd)
{
    return etcd->before.quota_bytes - MIN(etcd_live_bytes(etcd), etcd->before.quota_bytes);
}

static bool etcd_history_is_too_long(const struct etcd *etcd)
{
    return etcd->head.history_bytes > MIN(etcd_history_bytes_max(etcd), etcd_free_bytes(etcd) / 2);
}

/* Free one change or one old version. Returns false if the rest of the history may stay for now. `is_over_quota`
 * says that the runtime would reject the command as things stand; only then are recent changes given up. */
static bool etcd_history_shorten(struct etcd *etcd, bool is_over_quota)
{
    const uint64_t free_bytes = etcd_free_bytes(etcd);
    const uint64_t margin_bytes = MIN(2 * (etcd->before.quota_bytes / RESERVE_DIVISOR), free_bytes / 2);

    /* Give up history in order of increasing harm to watchers: changes past their grace period, then old versions,
     * and only then recent changes. */
    if (etcd_free_oldest(etcd, etcd->head.aged)) return true;
    if (etcd->head.history_bytes + margin_bytes > free_bytes && etcd_thin_oldest(etcd)) return true;
    return is_over_quota && etcd_free_oldest(etcd, INT64_MAX);
}

/* Enforce the limits on live data and history. Once the history is empty, a command that adds no live data has
 * not raised the usage, so the runtime accepts the command. After an operator lowers the quota, each command
 * frees only a bounded part of the excess. */
static void etcd_enforce_limits(struct etcd *etcd)
{
    const struct lockstep_usage *before = &etcd->before;
    const bool has_grown = etcd_live_bytes(etcd) > before->bytes - etcd->history_bytes_before;
    if (has_grown && etcd_free_bytes(etcd) <= before->quota_bytes / RESERVE_DIVISOR) {
        (void)etcd_refuse(etcd, ETCD_NO_SPACE);
        return;
    }

    for (unsigned count = 0; etcd_history_is_too_long(etcd); count++) {
        const bool is_over_quota = lockstep_usage(etcd->state).bytes > MAX(before->quota_bytes, before->bytes);
        if (count >= ETCD_TICK_CHANGES_MAX && !is_over_quota) return;
        if (!etcd_history_shorten(etcd, is_over_quota)) return;
    }
}

/* When the next tick has work, or has to advance the clock for later work. */
static uint64_t etcd_due_ns(struct etcd *etcd)
{
    const struct etcd_head *head = &etcd->head;
    if (etcd_is_importing(head)) return LOCKSTEP_NEVER; /* nothing expires during an import (ET10) */

    uint64_t deadline_ns = etcd_leases_deadline_ns(etcd->state);
    const int64_t oldest = etcd_oldest_revision(etcd);
    if (oldest < head->compacted || etcd_history_is_too_long(etcd)) {
        if (oldest <= head->aged) return head->time_ns + 1;
        deadline_ns = MIN(deadline_ns, head->grace_end_ns);
    }

    if (deadline_ns == LOCKSTEP_NEVER) return head->time_ns + IDLE_TICK_NS;

    /* One call advances the lease clock by at most a second, so a distant deadline still needs regular ticks. */
    const uint64_t remaining_ns = deadline_ns - MIN(deadline_ns, head->clock_ns);
    return head->time_ns + MIN(remaining_ns, TICK_NS);
}

/* Store the head and schedule the next tick. The timer always exists, so rescheduling needs no space even in a full
 * store. A timer that fires too early only advances the clock. */
static void etcd_end(struct etcd *etcd)
{
    const uint64_t due_ns = etcd_due_ns(etcd);
    uint64_t timer_ns;

    lockstep_put(etcd->state, head_key, (struct lockstep_bytes){&etcd->head, sizeof etcd->head});
    if (!lockstep_timer_get(etcd->state, timer_name, &timer_ns) || due_ns < timer_ns)
        lockstep_timer_set(etcd->state, timer_name, due_ns, lockstep_text(""));
}

int etcd_run(struct lockstep_state *state, struct lockstep_bytes request,
             void (*function)(struct etcd *etcd, struct lockstep_bytes request))
{
    struct etcd etcd;
    bool is_command = state->call == NULL;
    etcd_begin(&etcd, state);

    /* Clients must never see a partial import (ET10). */
    if (function != etcd_serve_import) {
        bool is_node_query = !is_command && state->call->node.count > 0;
        if (etcd_is_importing(&etcd.head) && !is_node_query) (void)etcd_refuse(&etcd, ETCD_IMPORTING);
        if (is_command && request.count > ETCD_REQUEST_BYTES_MAX) (void)etcd_refuse(&etcd, ETCD_REQUEST_TOO_LARGE);
    }

    if (etcd.status == 0) function(&etcd, request);
    if (etcd.status == 0 && is_command) etcd_enforce_limits(&etcd);
    if (etcd.status != 0) return lockstep_reject(state, etcd.status, etcd.why);

    if (is_command) etcd_end(&etcd);
    etcd_write_flush(&etcd);
    return 0;
}

/* --- compaction --- */

void etcd_serve_compact(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_head *head = &etcd->head;
    struct etcd_message request;
    if (!etcd_read(etcd, bytes, "vv", &request)) return;

    const int64_t revision = request.numbers[1];
    if (revision <= head->compacted || revision > head->revision) {
        (void)etcd_refuse(etcd, revision <= head->compacted ? ETCD_COMPACTED : ETCD_FUTURE_REVISION);
        return;
    }

    /* Only move the boundary for reads. Ticks free the history later, so a large compaction does not block commands,
     * and a watch that lags slightly is not cancelled. */
    head->compacted = revision;
    etcd_write_header(etcd, head->revision, 0);
}

/* Free a bounded number of changes that are both compacted and past their grace period. */
static void etcd_free_compacted(struct etcd *etcd)
{
    const int64_t revision_max = MIN(etcd->head.compacted - 1, etcd->head.aged);
    for (unsigned count = 0; count < ETCD_TICK_CHANGES_MAX; count++)
        if (!etcd_free_oldest(etcd, revision_max)) break;
}

/* --- ticks --- */

/* The first tick records the cluster's id, so that even a backup of an empty store is recognised (ET9). */
int etcd_init(struct lockstep_state *state)
{
    lockstep_timer_set(state, timer_name, 0, lockstep_text(""));
    return 0;
}

/* A tick adds no live data, and is never rejected: a rejection would end the timer. */
int etcd_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    struct etcd etcd;
    (void)name;
    (void)bytes;

    etcd_begin(&etcd, state);
    if (!etcd_is_importing(&etcd.head)) {
        etcd_leases_expire(&etcd);
        etcd_free_compacted(&etcd);
        etcd_enforce_limits(&etcd);
    }
    etcd_end(&etcd);
    return 0;
}

/* --- metrics --- */

static uint64_t etcd_table_count(struct lockstep_state *state, enum etcd_table table)
{
    struct etcd_key key;
    return lockstep_count(state, &(struct lockstep_range){.prefix = etcd_key_begin(&key, table)});
}

void etcd_report(struct lockstep_state *state)
{
    const struct lockstep_host *host = state->host;
    struct etcd_head head;
    (void)etcd_head_read(state, &head);
    host->metric(host->context, "etcd_revision", "", (uint64_t)head.revision);
    host->metric(host->context, "etcd_compacted_revision", "", (uint64_t)MAX(head.compacted, 0));
    host->metric(host->context, "etcd_keys", "", etcd_table_count(state, ETCD_KEYS));
    host->metric(host->context, "etcd_leases", "", etcd_table_count(state, ETCD_LEASES));
    host->metric(host->context, "etcd_history_bytes", "", head.history_bytes);
}
