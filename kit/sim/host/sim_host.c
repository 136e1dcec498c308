/* SPDX-License-Identifier: Apache-2.0 */
/* sim_host.c - see sim_host.h.
 *
 * This file supplies the struct node_env through which a node reads clocks, draws random numbers and wakes its
 * threads. Three times decide when a thread runs: due_ns says when it has work, blocked_ns delays it for a pause,
 * and busy_ns charges it for earlier work on slow hardware. The thread runs at the latest of the three. */
#include "kit/sim/host/sim_host.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/assert.h"

#define US     UINT64_C(1000)
#define SECOND UINT64_C(1000000000)

struct sim_host *sim_host_working;

/* --- clocks: a host's clock runs a little faster or slower than simulated time --- */

static uint64_t clock_at(const struct sim_host *host, uint64_t at_ns)
{
    int64_t since = (int64_t)(at_ns - host->clock_at_ns);

    /* Divide first and handle the remainder separately, so that the product cannot overflow. */
    int64_t drift = since / 1000000 * host->drift_ppm + since % 1000000 * host->drift_ppm / 1000000;
    return host->clock_ns + (uint64_t)(since + drift);
}

uint64_t sim_host_clock_ns(const struct sim_host *host)
{
    return clock_at(host, *host->site->now_ns);
}

/* When the host's clock will show `ns`. */
static uint64_t clock_when(const struct sim_host *host, uint64_t ns)
{
    if (ns <= host->clock_ns) return *host->site->now_ns;
    uint64_t wait = ns - host->clock_ns;
    if (wait > 1000000 * SECOND) return SIM_NEVER;

    uint64_t ticks = (uint64_t)(1000000 + host->drift_ppm);
    uint64_t since = wait / ticks * 1000000 + wait % ticks * 1000000 / ticks;
    /* Round up: a late iteration is harmless, but an early iteration would repeat again and again. */
    return host->clock_at_ns + since + US;
}

/* The first look at the clock in a paused iteration sees the time before the pause. */
static uint64_t host_env_now(void *context)
{
    struct sim_host *host = context;
    uint64_t at_ns = host->iteration_began_ns != 0 ? host->iteration_began_ns : *host->site->now_ns;
    host->iteration_began_ns = 0;
    return clock_at(host, at_ns);
}

uint64_t sim_host_wall_ns(const struct sim_host *host)
{
    return SIM_WALL_NS_AT_ZERO + (uint64_t)((int64_t)*host->site->now_ns + host->wall_offset_ns);
}

static uint64_t host_env_wall(void *context)
{
    return sim_host_wall_ns(context);
}

static uint64_t host_env_random(void *context)
{
    struct sim_host *host = context;
    return random_u64(host->site->random);
}

/* A thread's work happens in an instant, and its cost follows as a pause. But a journal write must not be reported
 * before its flush would be over, so the journal waits for that flush in advance. */
static void host_await_flush(struct sim_host *host)
{
    if (host->slow.flush_ns == 0 || host->flush_waited_ns != 0) return;

    uint64_t idle_ns = MAX(*host->site->now_ns, host->busy_ns[NODE_JOURNAL]);
    host->flush_waited_ns = host->slow.flush_ns;
    host->busy_ns[NODE_JOURNAL] = idle_ns + host->flush_waited_ns;
}

void sim_host_wake(struct sim_host *host, enum node_thread thread)
{
    const struct sim_site *site = host->site;
    if (thread == NODE_JOURNAL) host_await_flush(host);
    if (host->due_ns[thread] <= *host->site->now_ns + site->wake_ns_min[thread]) return;

    uint64_t at =
        *host->site->now_ns + random_between(host->site->random, site->wake_ns_min[thread], site->wake_ns_max[thread]);
    if (at < host->due_ns[thread]) host->due_ns[thread] = at;
}

static void host_env_wake(void *context, enum node_thread thread)
{
    sim_host_wake(context, thread);
}

/* No time passes within a thread's work. */
static bool host_env_pause(void *context, uint64_t ns)
{
    (void)context;
    (void)ns;
    return true;
}

void sim_host_log(const struct sim_host *host, const char *module, const char *text)
{
    if (host->site->print)
        printf("%4llu.%06llu n%u %s: %s\n", (unsigned long long)(*host->site->now_ns / SECOND),
               (unsigned long long)(*host->site->now_ns / US % 1000000), host->end + 1, module, text);
}

static void host_env_log(void *context, enum node_log_level level, const char *module, const char *text)
{
    struct sim_host *host = context;
    if (level == NODE_LOG_WARN) host->warning_count++;
    sim_host_log(host, module, text);
}

struct node_env sim_host_env(struct sim_host *host)
{
    return (struct node_env){.context = host,
                             .now_ns = host_env_now,
                             .wall_ns = host_env_wall,
                             .random = host_env_random,
                             .wake = host_env_wake,
                             .pause = host_env_pause,
                             .log = host_env_log,
                             .process_start = sim_process_start};
}

/* --- the disk and the process --------------------------------------------------------------------------------- */

void sim_host_close(struct sim_host *host)
{
    if (host->node != NULL) host->transport->ops->close(host->transport);
    node_close(host->node);
    sim_kv_close(host->kv);
    sim_disk_close(host->disk);
}

void sim_host_wipe(struct sim_host *host)
{
    lk_assert(host->node == NULL);
    sim_host_close(host);
    host->disk = sim_disk_open(random_u64(host->site->random));
    host->kv = sim_kv_open(host->disk);
}

void sim_host_describe(unsigned end, unsigned peer_port, struct node_member_options *ret)
{
    snprintf(ret->name, sizeof ret->name, "n%u", end + 1);
    snprintf(ret->client, sizeof ret->client, "n%u:1", end + 1);
    snprintf(ret->peer, sizeof ret->peer, "%u:%u", end, peer_port); /* as sim_net.h reads addresses */
}

void sim_host_configure(const struct sim_host *host, unsigned listed, struct node_options *options)
{
    options->disk = sim_disk(host->disk);
    options->kv = sim_kv(host->kv);
    options->names_are_proven = options->files_travel = true;
    snprintf(options->data_directory, sizeof options->data_directory, "n%u", host->end + 1);

    options->self = host->end < listed ? host->end : listed;
    options->member_count = host->end < listed ? listed : listed + 1;
    for (unsigned k = 0; k < options->member_count; k++)
        sim_host_describe(k < listed ? k : host->end, SIM_PEER_PORT, &options->members[k]);
}

int sim_host_start(struct sim_host *host, const struct node_options *options, const struct node_env *env,
                   const struct node_owner *owner, char why[NODE_WHY_BYTES_MAX])
{
    lk_assert(host->node == NULL);

    for (enum node_thread thread = NODE_LOOP; thread < NODE_THREADS; thread++) {
        host->due_ns[thread] = SIM_NEVER;
        host->blocked_ns[thread] = host->busy_ns[thread] = 0;
    }
    host->iteration_began_ns = host->flush_waited_ns = host->feed_busy_ns = 0;
    host->deadline_ns = *host->site->now_ns;

    sim_host_working = host;
    int rc = node_open(options, env, owner, &host->node, why, NODE_WHY_BYTES_MAX);
    if (rc != 0) return rc;
    if (!sim_disk_powered(host->disk)) { /* the power went at the very last write */
        node_close(host->node);
        host->node = NULL;
        return LOCKSTEP_EIO;
    }

    struct transport_owner transport_owner = node_transport_owner(host->node);
    struct transport_handshake handshake;
    node_transport_handshake(host->node, &handshake);
    host->transport = sim_net_attach(host->site->net, host->end, &transport_owner, &handshake);

    /* Like the server, dial the members of the log, and those of the file only if the node has no log yet. */
    const struct node_member_options *members = node_options_of(host->node)->members;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        (void)host->transport->ops->peer_set(host->transport, peer, peer == options->self ? "" : members[peer].name,
                                             members[peer].peer);
    return 0;
}

void sim_host_crash(struct sim_host *host, bool power_cut)
{
    lk_assert(host->node != NULL);
    host->transport->ops->close(host->transport);

    if (sim_disk_powered(host->disk)) { /* first, so that no write of node_close() reaches the disk */
        if (power_cut)
            sim_disk_power_cut(host->disk);
        else
            sim_disk_kill(host->disk);
    }

    node_close(host->node);
    host->node = NULL;
    sim_disk_power_on(host->disk);
}

/* --- threads -------------------------------------------------------------------------------------------------- */

uint64_t sim_host_thawed_ns(const struct sim_host *host, uint64_t due_ns)
{
    if (host->slow.freeze_ns == 0 || due_ns == SIM_NEVER) return due_ns;

    /* The hosts are out of phase with each other. */
    const uint64_t period_ns = host->slow.freeze_ns + host->slow.thaw_ns;
    const uint64_t at_ns = MAX(due_ns, *host->site->now_ns);
    const uint64_t phase_ns = (at_ns + host->end * period_ns * 2 / 7) % period_ns;

    return phase_ns < host->slow.freeze_ns ? at_ns + host->slow.freeze_ns - phase_ns : due_ns;
}

uint64_t sim_host_due_ns(const struct sim_host *host, enum node_thread thread)
{
    uint64_t due_ns = host->due_ns[thread];
    if (thread == NODE_LOOP) {
        uint64_t message_ns = sim_net_first_ns(host->site->net, host->end);
        if (host->deadline_ns < due_ns) due_ns = host->deadline_ns;
        if (message_ns < due_ns) due_ns = message_ns;
    }

    due_ns = MAX(due_ns, MAX(host->blocked_ns[thread], host->busy_ns[thread]));
    return host->slow.freeze_ns == 0 ? due_ns : sim_host_thawed_ns(host, due_ns);
}

/* Run one piece of a thread's work, and schedule the next piece. */
static void sim_thread_run(struct sim_host *host, enum node_thread thread)
{
    uint64_t done_ns = *host->site->now_ns + US; /* all work takes some time */
    host->due_ns[thread] = SIM_NEVER;
    host->blocked_ns[thread] = done_ns;
    sim_host_working = host;

    if (thread == NODE_LOOP) {
        node_drain(host->node);
        host->deadline_ns = clock_when(host, node_deadline_ns(host->node));
        return;
    }

    bool awaits_reads = thread == NODE_MACHINE && done_ns < host->feed_busy_ns;
    uint64_t again_ns = awaits_reads ? host->feed_busy_ns - done_ns : node_work(host->node, thread);
    if (thread == NODE_MACHINE && sim_processes_work(host, RUNNER_MACHINE)) again_ns = 0;
    if (thread == NODE_SNAPSHOTS) (void)sim_processes_work(host, RUNNER_WRITER);

    if (again_ns != UINT64_MAX && done_ns + again_ns < host->due_ns[thread]) host->due_ns[thread] = done_ns + again_ns;
}

/* How long this work keeps a thread busy. */
static uint64_t host_work_cost_ns(const struct sim_slowness *slow, const struct sim_disk_usage *usage)
{
    uint64_t cost_ns = slow->cpu_ns + usage->flushes * slow->flush_ns;
    if (usage->read_bytes > 0) cost_ns += slow->read_ns;
    if (slow->disk_bytes_per_second != 0)
        cost_ns += (usage->read_bytes + usage->written_bytes) * SECOND / slow->disk_bytes_per_second;

    return cost_ns;
}

void sim_host_work(struct sim_host *host, enum node_thread thread)
{
    struct sim_disk_usage *usage = sim_disk_usage(host->disk);
    *usage = (struct sim_disk_usage){0};
    sim_thread_run(host, thread);

    uint64_t cost_ns = host_work_cost_ns(&host->slow, usage);
    if (thread == NODE_SNAPSHOTS && host->slow.table_bytes_per_second != 0)
        cost_ns += usage->written_bytes * SECOND / host->slow.table_bytes_per_second;
    if (thread == NODE_JOURNAL) {
        cost_ns -= MIN(cost_ns, host->flush_waited_ns);
        host->flush_waited_ns = 0;
    }

    /* The state machine's processes share this simulated thread, but must not wait for its disk reads. */
    if (thread == NODE_MACHINE) {
        host->feed_busy_ns = MAX(host->feed_busy_ns, *host->site->now_ns + cost_ns);
        cost_ns = host->slow.cpu_ns;
    }
    host->busy_ns[thread] = *host->site->now_ns + cost_ns;
}

void sim_host_block(struct sim_host *host, enum node_thread thread, uint64_t ns)
{
    uint64_t until_ns = *host->site->now_ns + ns;
    if (host->blocked_ns[thread] < until_ns) host->blocked_ns[thread] = until_ns;
}
