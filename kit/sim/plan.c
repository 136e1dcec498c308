/* SPDX-License-Identifier: Apache-2.0 */
/* plan.c - see plan.h.
 *
 * Sizes are far smaller than in production, so that a run of a few simulated seconds wraps the ring, fills the
 * journal and takes snapshots. The later functions adjust earlier choices, to exclude combinations that no cluster
 * could survive. The order of the random draws defines each seed's plan: inserting a draw changes all later choices
 * of the same stream. */
#include "kit/sim/plan.h"

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

enum { PLAN_CHUNK_BYTES_MAX = 64 << 10 };

static const struct {
    const char *name;
    uint32_t in_of_100; /* percentage of seeds with this fault */
    uint32_t mean_ms_min, mean_ms_max;
} faults[FAULTS] = {
    [FAULT_POWER_CUT] = {"power", 60, 800, 10000},    [FAULT_KILL] = {"kill", 50, 800, 10000},
    [FAULT_ALL_DOWN] = {"all", 20, 5000, 30000},      [FAULT_STOP] = {"stop", 20, 2000, 20000},
    [FAULT_FLUSH] = {"flush", 20, 2000, 20000},       [FAULT_FULL] = {"full", 20, 2000, 20000},
    [FAULT_ISOLATE] = {"isolate", 50, 1000, 10000},   [FAULT_SPLIT] = {"split", 30, 2000, 10000},
    [FAULT_LINK] = {"link", 50, 300, 5000},           [FAULT_HANG_UP] = {"hang-up", 30, 200, 5000},
    [FAULT_PAUSE] = {"pause", 40, 1000, 10000},       [FAULT_SLOW_DISK] = {"disk", 40, 300, 5000},
    [FAULT_SLOW_THREAD] = {"thread", 40, 300, 5000},  [FAULT_WALL_CLOCK] = {"clock", 30, 1000, 10000},
    [FAULT_TRANSFER] = {"transfer", 40, 500, 8000},   [FAULT_MEMBERS] = {"members", 40, 300, 6000},
    [FAULT_CORRUPTION] = {"rot", 25, 500, 8000},      [FAULT_LOCAL] = {"local", 50, 200, 5000},
    [FAULT_AWAY] = {"away", 40, 1000, 10000},         [FAULT_MAJORITY] = {"majority", 25, 3000, 20000},
    [FAULT_ITERATION] = {"iteration", 40, 300, 5000}, [FAULT_ASLEEP] = {"asleep", 15, 4000, 20000},
    [FAULT_STALE_COPY] = {"earlier", 40, 300, 3000},  [FAULT_ALL_FULL] = {"all-full", 15, 4000, 20000},
    [FAULT_MOVE] = {"move", 30, 500, 5000},           [FAULT_CALL] = {"call", 60, 500, 8000},
    [FAULT_COMMAND] = {"command", 60, 1000, 15000},   [FAULT_CHILDREN] = {"children", 40, 500, 10000},
    [FAULT_VERSION_FILE] = {"file", 30, 1000, 10000}, [FAULT_DIVERGENCE] = {"divergence", 25, 2000, 15000},
    [FAULT_UPGRADE] = {"upgrade", 70, 500, 8000},
};

uint64_t plan_log_uniform(struct random *r, uint64_t min, uint64_t max)
{
    unsigned doublings = 0;
    while (doublings < 40 && min << (doublings + 1) <= max) doublings++;

    uint64_t top = min << random_below(r, doublings + 1u);
    if (top > max) top = max;
    uint64_t end = 2 * top < max ? 2 * top : max;
    return random_between(r, top, end);
}

static void plan_sizes(struct sim_plan *plan, struct random *r)
{
    uint64_t pick = random_below(r, 100);
    if (pick < 8)
        plan->nodes = 1;
    else if (pick < 62)
        plan->nodes = 3;
    else if (pick < 94)
        plan->nodes = 5;
    else
        plan->nodes = 7;
    plan->listed = plan->nodes;

    /* The AND of two draws favours small rings, which wrap around more often. */
    plan->ring_bytes = UINT64_C(65536) << (random_below(r, 4) & random_below(r, 4));
    plan->journal_bytes = plan->ring_bytes * random_between(r, 4, 8);
    plan->entry_bytes_max = (uint32_t)(plan->ring_bytes / 4 >> random_below(r, 3));
    if (random_chance(r, 3, 4)) plan->snapshot_after_bytes = plan_log_uniform(r, 4096, 4 * plan->ring_bytes);
    plan->chunk_bytes = (uint32_t)plan_log_uniform(r, 512, PLAN_CHUNK_BYTES_MAX);
    plan->command_bytes_max = plan->entry_bytes_max / 2;
}

static void plan_delays(struct sim_plan *plan, struct random *r)
{
    plan->election_timeout_ns = random_between(r, 2, 10) * 100 * SIM_MS;
    plan->heartbeat_ns = plan->election_timeout_ns / random_between(r, 3, 6);

    plan->delay_ns_min = plan_log_uniform(r, 10 * SIM_US, 2 * SIM_MS);
    plan->delay_ns_max = plan->delay_ns_min + plan_log_uniform(r, 10 * SIM_US, plan->election_timeout_ns / 8);
    if (random_chance(r, 1, 2)) plan->loss_per_1000 = (uint32_t)plan_log_uniform(r, 1, 100);
    if (random_chance(r, 1, 2)) plan->duplicate_per_1000 = (uint32_t)plan_log_uniform(r, 1, 100);

    for (unsigned thread = 0; thread < NODE_THREADS; thread++) {
        plan->work_ns_min[thread] = plan_log_uniform(r, SIM_US, 50 * SIM_US);
        plan->work_ns_max[thread] = plan->work_ns_min[thread] + plan_log_uniform(r, SIM_US, 500 * SIM_US);
    }
    plan->work_ns_max[NODE_LOOP] = plan->work_ns_min[NODE_LOOP] + 20 * SIM_US;
    plan->work_ns_max[NODE_JOURNAL] += plan_log_uniform(r, 50 * SIM_US, 20 * SIM_MS);
    if (random_chance(r, 1, 3)) plan->work_ns_max[NODE_MACHINE] += plan_log_uniform(r, 1 * SIM_MS, 200 * SIM_MS);
    plan->work_ns_max[NODE_LOG] += plan_log_uniform(r, 50 * SIM_US, 50 * SIM_MS);

    plan->lease_reads = random_chance(r, 1, 3);
    plan->drift_ppm_max =
        random_chance(r, 1, 2) ? 0 : (uint32_t)plan_log_uniform(r, 10, plan->lease_reads ? 49000 : 1000);
}

/* Decide whether this seed has a kind of fault, and how often the fault occurs. */
static void plan_fault(struct sim_plan *plan, struct random *r, enum plan_fault kind)
{
    /* Draw the mean in either case, so that changing one fault's probability leaves the later draws alone. */
    uint64_t mean_ns = plan_log_uniform(r, faults[kind].mean_ms_min, faults[kind].mean_ms_max) * SIM_MS;
    if (random_below(r, 100) < faults[kind].in_of_100) plan->fault_ns[kind] = mean_ns;
}

static void plan_faults(struct sim_plan *plan, struct random *r)
{
    for (enum plan_fault kind = 0; kind < FAULT_CORRUPTION; kind++) plan_fault(plan, r, kind);
    if (plan->fault_ns[FAULT_MEMBERS] != 0) {
        plan->nodes += (unsigned)random_below(r, 4);
        if (plan->nodes > SIM_NODES_MAX) plan->nodes = SIM_NODES_MAX;
    }

    plan->fault_length_ns_max = plan_log_uniform(r, 50 * SIM_MS, 8 * SIM_S);
    plan->faults_from_bootstrap = random_chance(r, 1, 4);
    plan->safety_ns = random_between(r, 8, 40) * SIM_S;
}

static void plan_clients(struct sim_plan *plan, struct random *r)
{
    plan->clients = (unsigned)plan_log_uniform(r, 1, 24);
    bool busy = random_chance(r, 1, 10); /* a short run under heavy load */
    plan->think_ns_max =
        busy ? plan_log_uniform(r, 1 * SIM_MS, 20 * SIM_MS) : plan_log_uniform(r, 200 * SIM_MS, 5 * SIM_S);
    if (busy) plan->safety_ns /= 4;

    if (random_chance(r, 1, 4)) plan->large_per_1000 = (uint32_t)plan_log_uniform(r, 1, 400);
    plan->query_per_1000 = (uint32_t)random_between(r, 0, 600);
    plan->forward_per_1000 = (uint32_t)random_between(r, 0, 500);

    plan->sessions_per_100 = (uint32_t)random_below(r, 3) * 50;
    plan->sessions.window = (uint32_t)plan_log_uniform(r, 1, SESSIONS_WINDOW_MAX);
    plan->sessions.sessions_max = (uint32_t)plan_log_uniform(r, 8, 64);
    plan->sessions.replies_bytes = (uint64_t)SESSIONS_REPLIES_BYTES_MIN << random_below(r, 5);
    plan->sessions.expiry_ns = plan_log_uniform(r, 2 * SIM_S, 60 * SIM_S);
    plan->client_timeout_ns = plan_log_uniform(r, 200 * SIM_MS, 10 * SIM_S);
}

/* With durability "os", processes are killed and stopped as with "fsync". But a power cut loses the node's data, and a
 * failed flush may too. So only members.c takes data away, from a minority. All hosts go down at the end (run.c). */
static void plan_level(struct sim_plan *plan, struct random *r)
{
    static const enum plan_fault data_losing_faults[] = {FAULT_POWER_CUT, FAULT_ALL_DOWN, FAULT_FLUSH};
    plan->level = DURABILITY_LEVEL_FSYNC;
    if (plan->listed < 3 || !random_chance(r, 1, 6)) return;

    plan->level = DURABILITY_LEVEL_OS;
    for (size_t i = 0; i < sizeof data_losing_faults / sizeof data_losing_faults[0]; i++)
        plan->fault_ns[data_losing_faults[i]] = 0;
    if (plan->fault_ns[FAULT_MEMBERS] == 0) plan->fault_ns[FAULT_MEMBERS] = random_between(r, 300, 3000) * SIM_MS;
}

/* Make laps likely: a paused follower is lapped if the same leader fills a whole ring meanwhile. */
static void plan_laps(struct sim_plan *plan, struct random *r)
{
    plan->laps = true;
    plan->refused_per_1000 = plan->late_per_1000 = plan->broken_per_1000 = 0;

    plan->ring_bytes = 65536;
    plan->entry_bytes_max = (uint32_t)(plan->ring_bytes / 4 >> random_below(r, 3));
    plan->command_bytes_max = plan->entry_bytes_max / 2;

    plan->clients = (unsigned)random_between(r, 8, 24);
    plan->think_ns_max = plan_log_uniform(r, 2 * SIM_MS, 40 * SIM_MS);
    plan->large_per_1000 = (uint32_t)random_between(r, 200, 800);
    plan->query_per_1000 /= 4;
    plan->safety_ns /= 3;

    for (unsigned kind = 0; kind < FAULTS; kind++)
        if (kind != FAULT_SLOW_DISK && kind != FAULT_SLOW_THREAD && kind != FAULT_WALL_CLOCK) plan->fault_ns[kind] = 0;
    plan->fault_ns[FAULT_PAUSE] = random_between(r, 200, 2000) * SIM_MS;
    if (plan->fault_length_ns_max < 4 * SIM_S) plan->fault_length_ns_max = 4 * SIM_S;
}

/* A third of the seeds have no shared memory, so that the TCP path stays well tested. */
static void plan_hosts(struct sim_plan *plan, struct random *r)
{
    uint64_t pick = random_below(r, 100);
    plan->shares_memory = pick >= 33 && plan->nodes > 1;
    for (unsigned i = 0; i < SIM_NODES_MAX; i++) plan->host[i] = pick < 75 ? 0 : (uint8_t)random_below(r, 2);

    plan->doorbell_ns_min = plan_log_uniform(r, 1 * SIM_US, 100 * SIM_US);
    plan->doorbell_ns_max = plan->doorbell_ns_min + plan_log_uniform(r, 10 * SIM_US, plan->election_timeout_ns / 8);
    plan->refused_per_1000 = random_chance(r, 1, 2) ? (uint32_t)plan_log_uniform(r, 10, 500) : 0;
    plan->late_per_1000 = random_chance(r, 1, 2) ? (uint32_t)plan_log_uniform(r, 10, 500) : 0;
    plan->broken_per_1000 = random_chance(r, 1, 2) ? (uint32_t)plan_log_uniform(r, 10, 300) : 0;
    bool laps = random_chance(r, 1, 5);
    if (!plan->shares_memory) return;

    if (laps) {
        plan_laps(plan, r);
    } else {
        plan_fault(plan, r, FAULT_LOCAL);
        plan_fault(plan, r, FAULT_AWAY);
    }

    if (random_chance(r, 1, 2)) plan->observers = 1 + (unsigned)random_below(r, SIM_OBSERVERS_MAX);
    plan->observer_ns_max = plan_log_uniform(r, 10 * SIM_US, 100 * SIM_MS);
}

/* Let some clusters bootstrap with one or two nodes, and grow. All nodes of the original configuration file can then
 * be wiped while a majority still runs, which tempts them to bootstrap a second cluster. */
static void plan_growth(struct sim_plan *plan, struct random *r)
{
    bool small = random_chance(r, 1, 3);
    unsigned listed = 1 + (unsigned)random_below(r, 2);
    uint64_t members_ns = plan_log_uniform(r, 200, 2000) * SIM_MS;
    plan->keeps_flag = random_chance(r, 1, 2);

    if (small && plan->fault_ns[FAULT_MEMBERS] != 0 && plan->nodes > 2 && plan->level == DURABILITY_LEVEL_FSYNC) {
        plan->listed = listed;
        plan->fault_ns[FAULT_MEMBERS] = members_ns;
        plan->fault_ns[FAULT_CORRUPTION] = 0; /* a single member has no peer to repair corruption */
    }
    plan->hears = (unsigned)random_below(r, plan->listed);
}

/* Plan no new incarnation with durability "os", where a directory is not durable. */
static void plan_incarnations(struct sim_plan *plan, struct random *r)
{
    if (plan->level != DURABILITY_LEVEL_FSYNC || plan->laps) return;

    plan_fault(plan, r, FAULT_MAJORITY);
    uint64_t members_ns = random_between(r, 300, 3000) * SIM_MS; /* an operator must admit the emptied nodes */
    if (plan->fault_ns[FAULT_MAJORITY] == 0) return;
    if (plan->fault_ns[FAULT_MEMBERS] == 0) plan->fault_ns[FAULT_MEMBERS] = members_ns;
    if (plan->sessions_per_100 == 0) plan->sessions_per_100 = 50; /* clients carry sessions into the new incarnation */
}

/* Plan outages that outlast a session, and shorten the sessions to fit. A third of these clusters have one node, which
 * stays leader through the outage; several nodes would elect a new leader. */
static void plan_outages(struct sim_plan *plan, struct random *r)
{
    plan->has_keeper = random_chance(r, 1, 2);
    if (plan->laps) return;

    plan_fault(plan, r, FAULT_ITERATION);
    plan_fault(plan, r, FAULT_ASLEEP);
    plan_fault(plan, r, FAULT_ALL_FULL);
    if (plan->fault_ns[FAULT_ASLEEP] == 0 && plan->fault_ns[FAULT_ALL_FULL] == 0) return;

    plan->sessions.expiry_ns = plan_log_uniform(r, 2 * SIM_S, 5 * SIM_S);
    if (plan->level == DURABILITY_LEVEL_OS || random_chance(r, 2, 3)) return;

    plan->nodes = plan->listed = 1;
    plan->hears = plan->observers = 0;
    plan->shares_memory = false;
    plan->fault_ns[FAULT_CORRUPTION] = 0; /* there is no peer to repair corruption */
}

/* Each node flushes at other entries, so the replicas hold equal pairs in different files. Some nodes never fill their
 * memtable, and get SSTables only by a state transfer. */
static void plan_memtables(struct sim_plan *plan, struct random *r)
{
    for (unsigned i = 0; i < SIM_NODES_MAX; i++)
        plan->memtable_bytes[i] = random_chance(r, 1, 8) ? 64 << 20 : plan_log_uniform(r, 16, 2048);

    /* Without snapshots there is no flush, so keep that case rare. */
    if (plan->snapshot_after_bytes == 0 && random_chance(r, 3, 4))
        plan->snapshot_after_bytes = plan_log_uniform(r, 4096, 4 * plan->ring_bytes);
}

/* Choose the format level, and the faults of the state machine and its operator. */
static void plan_machine(struct sim_plan *plan, struct random *r)
{
    plan->format_level = plan->seed % 8 == 0 ? FORMAT_LEVEL_MIN : FORMAT_LEVEL;
    plan->next_format_level = plan->format_level < FORMAT_LEVEL ? FORMAT_LEVEL : FORMAT_LEVEL + 1;

    plan->troubles_machine = random_chance(r, 2, 3);
    if (!plan->troubles_machine) return;

    for (enum plan_fault kind = FAULT_CALL; kind < FAULTS; kind++) plan_fault(plan, r, kind);
    plan->gets_new_build = random_chance(r, 1, 5);
    plan->stops_on_fault = random_chance(r, 1, 6);
    plan->call_timeout_ns = plan_log_uniform(r, 1 * SIM_S, 7 * SIM_S);
}

/* One resource is always slow, and each of the others sometimes. Disks and links may be slower than the election
 * timeout. A loop iteration may not: a node that is silent for that long cannot be told from a dead one. */
static void plan_slowness(struct sim_plan *plan, struct random *r)
{
    enum { FLUSHES, DISK_BANDWIDTH, CPU, LINK_DELAY, LINK_BANDWIDTH, RESOURCES };
    struct plan_slowness *slow = &plan->slow;
    const uint64_t timeout_ns = plan->election_timeout_ns;

    const bool happens = random_chance(r, 1, 3);
    slow->is_everywhere = random_chance(r, 1, 2);

    bool is_slow[RESOURCES];
    for (unsigned i = 0; i < RESOURCES; i++) is_slow[i] = random_chance(r, 1, 5);
    is_slow[random_below(r, RESOURCES)] = true;

    if (is_slow[FLUSHES]) slow->host.flush_ns = plan_log_uniform(r, timeout_ns / 2, 7 * timeout_ns);
    if (is_slow[DISK_BANDWIDTH]) {
        slow->host.read_ns = plan_log_uniform(r, SIM_MS, 50 * SIM_MS);
        slow->host.disk_bytes_per_second = plan_log_uniform(r, plan->ring_bytes, 8 * plan->ring_bytes);
    }
    if (is_slow[CPU]) slow->host.cpu_ns = plan_log_uniform(r, timeout_ns / 64, timeout_ns / 4);
    if (is_slow[LINK_DELAY]) slow->link.delay_ns = plan_log_uniform(r, timeout_ns / 8, 3 * timeout_ns / 2);
    if (is_slow[LINK_BANDWIDTH])
        slow->link.bytes_per_second = plan_log_uniform(r, plan->ring_bytes / 4, plan->ring_bytes);

    if (random_chance(r, 1, 5)) {
        slow->host.freeze_ns = plan_log_uniform(r, timeout_ns / 16, timeout_ns / 3);
        slow->host.thaw_ns = plan_log_uniform(r, slow->host.freeze_ns / 32, slow->host.freeze_ns);
    }

    if (happens) slow->happens = true;
}

void plan_spare_machine(struct sim_plan *plan)
{
    for (enum plan_fault kind = FAULT_CALL; kind < FAULTS; kind++) plan->fault_ns[kind] = 0;
    plan->troubles_machine = plan->gets_new_build = plan->stops_on_fault = false;
    plan->call_timeout_ns = 0;
}

void plan_only_slow(struct sim_plan *plan)
{
    plan_spare_machine(plan);
    memset(plan->fault_ns, 0, sizeof plan->fault_ns);
    plan->writes_wrong_snapshots = false;
    plan->safety_ns = SIM_S;
    plan->grow_ns = 0;
    plan->listed = plan->nodes = plan->nodes < 5 ? 3 : 5;
    plan->hears %= plan->listed;

    plan->shares_memory = false; /* it would bypass the slow links */
    plan->observers = 0;
    plan->slow.happens = true;
}

void plan_only_sustained(struct sim_plan *plan)
{
    enum { VALUES_PER_MEMTABLE = 16, MEMTABLES_PER_SECOND = 20 };
    struct random r;
    random_seed(&r, plan->seed ^ UINT64_C(0x62756c6b));

    plan_only_slow(plan);
    plan->slow.happens = plan->has_service = plan->has_stubs = false;
    plan->clone_ns = 0;
    plan->listed = plan->nodes = plan->seed % 2 == 0 ? 3 : 1;
    plan->hears = 0;

    /* Nothing else may slow the clients down. */
    plan->clients = 1; /* an entry with several puts would be large beside a memtable */
    plan->think_ns_max = SIM_S;
    plan->client_timeout_ns = 10 * SIM_S;
    plan->query_per_1000 = plan->large_per_1000 = plan->sessions_per_100 = plan->loss_per_1000 = 0;
    plan->delay_ns_min = 10 * SIM_US;
    plan->delay_ns_max = 100 * SIM_US;
    for (unsigned thread = 0; thread < NODE_THREADS; thread++)
        plan->work_ns_max[thread] = plan->work_ns_min[thread] + 20 * SIM_US;

    /* Only a full memtable causes a flush, and a step of a compaction is small beside it. */
    const uint32_t value_bytes = (uint32_t)random_between(&r, 200, 500);
    const uint64_t memtable_bytes = VALUES_PER_MEMTABLE * value_bytes;
    for (unsigned i = 0; i < plan->nodes; i++) plan->memtable_bytes[i] = memtable_bytes;
    plan->snapshot_after_bytes = 4 * plan->ring_bytes;
    plan->snapshot_work_ns = plan->command_ns = plan->snapshot_age_ns = 0;
    plan->spools = 0;
    plan->chunk_bytes = value_bytes;

    /* Three nodes take three times as long to simulate. */
    const uint64_t memtables = random_between(&r, 400, 800) / plan->nodes;
    plan->sustained = (struct plan_sustained){.keys = (uint32_t)memtables * VALUES_PER_MEMTABLE,
                                              .value_bytes = value_bytes,
                                              .bytes_per_second = MEMTABLES_PER_SECOND * memtable_bytes};
}

void plan_only_overload(struct sim_plan *plan)
{
    struct random r;
    random_seed(&r, plan->seed ^ UINT64_C(0x62757379));

    plan_only_slow(plan);
    plan->slow.happens = plan->has_service = false;
    plan->clone_ns = 0;
    plan->overload = (struct plan_overload){.command_ns = plan_log_uniform(&r, 2 * SIM_MS, 100 * SIM_MS),
                                            .link_ns = plan_log_uniform(&r, 100 * SIM_US, 50 * SIM_MS),
                                            .percent = (uint32_t)random_between(&r, 200, 1000),
                                            .nodes = (uint32_t)random_between(&r, 1, plan->nodes),
                                            .flows = (uint32_t)random_between(&r, 1, 8)};

    plan->overload.pause_ns = random_between(&r, 50 * SIM_MS, 700 * SIM_MS);
    plan->overload.flush_ns = plan_log_uniform(&r, 100 * SIM_US, 50 * SIM_MS);

    /* The state machine is the only bottleneck. A command that has an entry to itself takes a page of the journal until
     * it is committed, so on a long link the smallest journal would be full at half of the capacity. */
    plan->journal_bytes = MAX(plan->journal_bytes, UINT64_C(2) << 20);
    plan->delay_ns_min = plan->delay_ns_max = plan->overload.link_ns;
    plan->election_timeout_ns = SIM_S;
    plan->heartbeat_ns = 200 * SIM_MS;
    plan->loss_per_1000 = 0;
    plan->snapshot_work_ns = 0;
    for (unsigned i = 0; i < plan->nodes; i++) plan->memtable_bytes[i] = plan->ring_bytes;
    for (unsigned thread = 0; thread < NODE_THREADS; thread++) {
        plan->work_ns_min[thread] = 10 * SIM_US;
        plan->work_ns_max[thread] = 50 * SIM_US;
    }
}

void plan_use_own_service(struct sim_plan *plan)
{
    plan->has_service = plan->has_stubs = false;
    if (!plan->evicts_keys) plan->sessions.keys_max = 2048;
}

void plan_of_seed(struct sim_plan *plan, uint64_t seed)
{
    struct random r;
    random_seed(&r, seed);
    memset(plan, 0, sizeof *plan);
    plan->seed = seed;

    plan_sizes(plan, &r);
    plan_delays(plan, &r);
    plan_faults(plan, &r);
    plan_clients(plan, &r);
    plan_level(plan, &r);

    /* Corruption needs peers to repair it, and flushes: without them a corrupt frame may look like a torn
     * frame. */
    if (plan->listed >= 3 && plan->level == DURABILITY_LEVEL_FSYNC) plan_fault(plan, &r, FAULT_CORRUPTION);

    /* Each later group of choices has its own random stream, so adding a choice keeps the others of a seed. */
    random_seed(&r, ~seed);
    if (random_chance(&r, 1, 3)) plan->snapshot_age_ns = plan_log_uniform(&r, 1 * SIM_S, 20 * SIM_S);
    plan_hosts(plan, &r);
    plan_growth(plan, &r);
    plan_incarnations(plan, &r);
    plan->snapshot_look_ns = plan_log_uniform(&r, 100 * SIM_MS, 5 * SIM_S);
    /* Take snapshots often, so that there are snapshots to corrupt. */
    if (plan->fault_ns[FAULT_CORRUPTION] != 0 && random_chance(&r, 2, 3))
        plan->snapshot_after_bytes = plan_log_uniform(&r, 4096, 16384);

    random_seed(&r, seed ^ UINT64_C(0x736c656570));
    plan_outages(plan, &r);
    if (plan->level == DURABILITY_LEVEL_FSYNC && !plan->laps) plan_fault(plan, &r, FAULT_STALE_COPY);
    if (random_chance(&r, 1, 4) && !plan->laps) plan->grow_ns = random_between(&r, 1, plan->safety_ns);
    plan_machine(plan, &r);

    random_seed(&r, seed ^ UINT64_C(0x736e6170));
    plan->snapshot_work_ns = random_chance(&r, 1, 2) ? plan_log_uniform(&r, SIM_MS, 200 * SIM_MS) : 0;
    plan->command_ns = plan->snapshot_work_ns != 0 ? plan_log_uniform(&r, 10000, 300000) : 0;
    plan->writes_wrong_snapshots = plan->troubles_machine && random_chance(&r, 1, 2);
    if (random_chance(&r, 1, 4)) plan->spools = (unsigned)random_u64(&r);

    random_seed(&r, seed ^ UINT64_C(0x636c6f636b));
    if (random_chance(&r, 1, 2)) {
        plan->clock_error_ns = (int64_t)(random_between(&r, 1, 48) * 3600 * SIM_S);
        if (random_chance(&r, 1, 3)) plan->clock_error_ns = -plan->clock_error_ns;
    }

    random_seed(&r, seed ^ UINT64_C(0x63616c6c));
    plan->has_service = random_chance(&r, 1, 3);
    plan->evicts_keys = plan->has_service && random_chance(&r, 1, 4);
    if (plan->has_service) plan->sessions.keys_max = plan->evicts_keys ? (uint32_t)plan_log_uniform(&r, 2, 64) : 2048;
    plan->has_transfers = random_chance(&r, 1, 2);
    if (plan->has_transfers && !plan->has_service) plan->sessions.keys_max = 2048;

    /* The stubs should also meet the change of the format level, which few seeds have. */
    const bool has_keys = plan->has_service || plan->has_transfers;
    plan->has_stubs = plan->evicts_keys || (!has_keys && plan->format_level < FORMAT_LEVEL);
    if (plan->has_stubs && !has_keys) plan->sessions.keys_max = (uint32_t)plan_log_uniform(&r, 2, 64);

    random_seed(&r, seed ^ UINT64_C(0x736c6f77));
    plan_slowness(plan, &r);

    random_seed(&r, seed ^ UINT64_C(0x666c757368));
    plan_memtables(plan, &r);

    random_seed(&r, seed ^ UINT64_C(0x636c6f6e65));
    if (random_chance(&r, 1, 2)) plan->clone_ns = SIM_S + random_between(&r, 1, plan->safety_ns);

    random_seed(&r, seed ^ UINT64_C(0x6d6f7665));
    if (!plan->laps) plan_fault(plan, &r, FAULT_MOVE);

    random_seed(&r, seed ^ UINT64_C(0x726561646572));
    plan->reader_ns_max = plan_log_uniform(&r, SIM_MS, 100 * SIM_MS);
    if (random_chance(&r, 1, 2)) plan->interrupts_per_1000 = (uint32_t)plan_log_uniform(&r, 30, 1000);
}

static void plan_print_slowness(const struct plan_slowness *slow, FILE *to)
{
    fprintf(to,
            " slow(%s: flush=%" PRIu64 "ms read=%" PRIu64 "ms disk=%" PRIu64 "KiB/s cpu=%" PRIu64 "ms freeze=%" PRIu64
            "ms delay=%" PRIu64 "ms link=%" PRIu64 "KiB/s)",
            slow->is_everywhere ? "all" : "one", slow->host.flush_ns / SIM_MS, slow->host.read_ns / SIM_MS,
            slow->host.disk_bytes_per_second / 1024, slow->host.cpu_ns / SIM_MS, slow->host.freeze_ns / SIM_MS,
            slow->link.delay_ns / SIM_MS, slow->link.bytes_per_second / 1024);
}

void plan_print(const struct sim_plan *plan, FILE *to)
{
    fprintf(
        to,
        "seed 0x%" PRIx64 ": nodes=%u of %u ring=%" PRIu64 "KiB journal=%" PRIu64 "KiB entry=%uKiB snapshot=%" PRIu64
        "KiB age=%" PRIu64 "s chunk=%u election=%" PRIu64 "ms heartbeat=%" PRIu64 "ms delay=%" PRIu64 "..%" PRIu64
        "us loss=%u/1000 twice=%u/1000 flush<=%" PRIu64 "us drift=%uppm clock_error=%" PRId64
        "h%s%s clients=%u think<=%" PRIu64 "ms large=%u/1000 queries=%u/1000 sessions=%u%% expiry=%" PRIu64
        "ms%s faults=%" PRIu64 "s%s hears=n%u%s:",
        plan->seed, plan->listed, plan->nodes, plan->ring_bytes / 1024, plan->journal_bytes / 1024,
        plan->entry_bytes_max / 1024, plan->snapshot_after_bytes / 1024, plan->snapshot_age_ns / SIM_S,
        plan->chunk_bytes, plan->election_timeout_ns / SIM_MS, plan->heartbeat_ns / SIM_MS, plan->delay_ns_min / SIM_US,
        plan->delay_ns_max / SIM_US, plan->loss_per_1000, plan->duplicate_per_1000,
        plan->work_ns_max[NODE_JOURNAL] / SIM_US, plan->drift_ppm_max, plan->clock_error_ns / (int64_t)(3600 * SIM_S),
        plan->lease_reads ? " leases" : "", plan->level == DURABILITY_LEVEL_OS ? " os" : "", plan->clients,
        plan->think_ns_max / SIM_MS, plan->large_per_1000, plan->query_per_1000, plan->sessions_per_100,
        plan->sessions.expiry_ns / SIM_MS, plan->has_keeper ? " kept" : "", plan->safety_ns / SIM_S,
        plan->faults_from_bootstrap ? " from bootstrap" : "", plan->hears + 1, plan->keeps_flag ? " bootstrap" : "");

    for (unsigned i = 0; i < plan->nodes; i++)
        fprintf(to, "%s%" PRIu64, i == 0 ? " memtables=" : ",", plan->memtable_bytes[i]);
    if (plan->overload.command_ns != 0)
        fprintf(to,
                " overload(command=%" PRIu64 "us load=%u%% nodes=%u flows=%u pause=%" PRIu64 "ms flush=%" PRIu64 "us)",
                plan->overload.command_ns / SIM_US, plan->overload.percent, plan->overload.nodes, plan->overload.flows,
                plan->overload.pause_ns / SIM_MS, plan->overload.flush_ns / SIM_US);
    if (plan->sustained.keys != 0)
        fprintf(to, " sustained(keys=%u value=%u)", plan->sustained.keys, plan->sustained.value_bytes);
    if (plan->has_service) fprintf(to, " service keys=%u", plan->sessions.keys_max);
    if (plan->slow.happens) plan_print_slowness(&plan->slow, to);
    if (plan->format_level != FORMAT_LEVEL) fprintf(to, " format_level=%u", plan->format_level);
    if (plan->has_stubs) fprintf(to, " stubs");
    if (plan->has_transfers) fprintf(to, " transfers");
    if (plan->interrupts_per_1000 != 0)
        fprintf(to, " interrupts=%u/1000 reader<=%" PRIu64 "ms", plan->interrupts_per_1000,
                plan->reader_ns_max / SIM_MS);
    if (plan->clone_ns != 0) fprintf(to, " cloned at %" PRIu64 "s", plan->clone_ns / SIM_S);
    if (plan->grow_ns != 0) fprintf(to, " larger from %" PRIu64 "s", plan->grow_ns / SIM_S);
    if (plan->troubles_machine)
        fprintf(to, " call_timeout=%" PRIu64 "ms%s%s", plan->call_timeout_ns / SIM_MS,
                plan->gets_new_build ? " new-build" : "", plan->stops_on_fault ? " on_fault=stop" : "");

    if (plan->shares_memory) {
        fprintf(to, " hosts=");
        for (unsigned i = 0; i < plan->nodes; i++) fputc('a' + plan->host[i], to);
        fprintf(to, " doorbell<=%" PRIu64 "us refused=%u/1000 late=%u/1000 broken=%u/1000",
                plan->doorbell_ns_max / SIM_US, plan->refused_per_1000, plan->late_per_1000, plan->broken_per_1000);
        if (plan->observers > 0)
            fprintf(to, " observers=%u look<=%" PRIu64 "us", plan->observers, plan->observer_ns_max / SIM_US);
    }

    for (unsigned kind = 0; kind < FAULTS; kind++)
        if (plan->fault_ns[kind] != 0)
            fprintf(to, " %s/%" PRIu64 ".%" PRIu64 "s", faults[kind].name, plan->fault_ns[kind] / SIM_S,
                    plan->fault_ns[kind] / (100 * SIM_MS) % 10);
    fprintf(to, " each<=%" PRIu64 "ms\n", plan->fault_length_ns_max / SIM_MS);
}
