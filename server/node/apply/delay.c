/* SPDX-License-Identifier: Apache-2.0 */
/* delay.c - measures how slow this node is, and why. Thread: loop. Owns: the recent waits of each worker.
 *
 * A "worker" is a thread or process on which commands or other members depend (enum node_worker). There is one measure
 * for all of them: how long work that is due has waited. It does not matter what holds a worker up, so a CPU limit, a
 * page fault and a slow disk all show in the same way.
 *
 * Time is divided into short windows, and each window keeps the longest wait of any worker. The "delay" is the average
 * of the recent windows, plus the round trip to a majority. It estimates how long a command would take if this node
 * led, and handover.c compares it between members.
 *
 * To be comparable between a leader and its followers, a wait begins when the worker could have begun. So the delay
 * leaves out the wait for the commit. */
#include <sys/param.h>

#include "server/node/apply/machine.h"
#include "server/node/apply/progress.h"

#define DELAY_WINDOW_NS (100 * NODE_MS)
#define DELAY_PERIOD_NS (20 * NODE_MS) /* under load, only the first entries of each period are timed */

/* No command notices a shorter wait for these workers. The ring buffers the entries for data.mdb, which is written in
 * batches. Background reads come in large pieces, and a leader has more of them than its followers. */
#define DELAY_LOG_SLACK_NS   (500 * NODE_MS)
#define DELAY_READS_SLACK_NS (2000 * NODE_MS)

enum {
    DELAY_PERIOD_ENTRIES = 2,
    DELAY_RECENT_WINDOWS = 20,
    /* A follower idles while its leader is slow, and must not look fast meanwhile. So it remembers more windows. */
    DELAY_WINDOWS = 64,
    /* A window with entries counts this many times, so that idle time does not hide slow commands. */
    DELAY_BUSY_WEIGHT = 16,
};

/* Times one piece of a worker's work at a time. Pieces are numbered in order: by log index, or by wake-up. */
struct work_timer {
    uint64_t number; /* 0 = none */
    uint64_t began_ns;
};

struct delay_window {
    uint64_t waits_ns[NODE_WORKERS]; /* the longest of each worker */
    uint64_t longest_ns;             /* of those; set with `weight` when the window ends */
    uint64_t weight;
};

struct node_delay {
    uint64_t clock_ns; /* skips most of a long pause of the host */

    struct work_timer journal, log, machine, control, feed;
    uint64_t apply_ns;  /* the state machine's total working time when its timer began */
    uint64_t period_ns; /* when the sampling period began, and the commit index then */
    raft_index period_commit;

    struct delay_window open;
    struct delay_window windows[DELAY_WINDOWS]; /* a ring buffer */
    uint64_t window_count;                      /* of the windows that have ended */
    uint64_t recent_ns, longer_ns;              /* the averages of the recent windows, and of all */

    uint64_t remembered_ns, remembered_until_ns; /* see node_delay_remember() */
};

static const char *const worker_names[NODE_WORKERS] = {
    [NODE_WORKER_LOOP] = "CPU time",    [NODE_WORKER_JOURNAL] = "journal writes", [NODE_WORKER_LOG] = "log writes",
    [NODE_WORKER_READS] = "disk reads", [NODE_WORKER_MACHINE] = "state machine",
};

/* --- waits --- */

static void delay_note(struct node_delay *delay, enum node_worker worker, uint64_t wait_ns)
{
    if (wait_ns > delay->open.waits_ns[worker]) delay->open.waits_ns[worker] = wait_ns;
}

/* The worker has finished the pieces up to `done`, and has been given those up to `given`. Returns how long the timed
 * piece has waited so far, and times the newest piece if that wait is over. */
static uint64_t work_timer_advance(struct work_timer *timer, uint64_t done, uint64_t given, uint64_t now_ns)
{
    if (done >= MIN(timer->number, given)) *timer = (struct work_timer){done < given ? given : 0, now_ns};
    return now_ns - timer->began_ns;
}

/* How long a wake-up of this thread has been without effect. */
static uint64_t delay_thread_wait_ns(struct apply *apply, struct work_timer *timer, enum node_thread thread)
{
    const uint64_t done = atomic_load_explicit(&apply->wakes_served[thread], memory_order_relaxed);
    const uint64_t given = atomic_load_explicit(&apply->wakes[thread], memory_order_relaxed);
    return work_timer_advance(timer, done, given, apply->delay->clock_ns);
}

/* Records a wait for the state machine.
 *
 * The next leader would take the same snapshots, convert the same state and get the same queries. So a leader counts
 * such a pause only while it makes no progress. A write stall counts in full, since it depends on this node's disk. A
 * follower counts every pause, so that it is not chosen to lead in the middle of one. */
static void delay_note_machine(struct apply *apply, uint64_t wait_ns)
{
    const struct node_machine *m = apply->machine;
    const bool is_excused = apply->pause != PAUSE_NONE && apply->pause != PAUSE_WRITE_STALL;

    if (is_excused && apply->effects.role == RAFT_LEADER && m->child != NULL) {
        uint64_t stuck_ns = MAX(m->child->stuck_ns, m->child->paused_ns);
        if (m->successor != NULL) stuck_ns = MAX(stuck_ns, m->successor->stuck_ns);
        wait_ns = apply->pause == PAUSE_QUERIES ? 0 : MIN(wait_ns, stuck_ns);
    }
    delay_note(apply->delay, NODE_WORKER_MACHINE, wait_ns);
}

/* Records the waits that have just ended. */
static void delay_note_finished(struct apply *apply, const struct runner_status *machine)
{
    struct node_delay *delay = apply->delay;

    if (delay->journal.number != 0 && raft_durable_index(apply->raft) >= delay->journal.number) {
        delay_note(delay, NODE_WORKER_JOURNAL, delay->clock_ns - delay->journal.began_ns);
        delay->journal.number = 0;
    }

    if (delay->machine.number != 0 && machine->applied_index >= delay->machine.number) {
        /* The end of apply() does not wake a follower's loop, so the state machine's own clock caps that wait. */
        uint64_t wait_ns = delay->clock_ns - delay->machine.began_ns;
        if (apply->effects.role != RAFT_LEADER) wait_ns = MIN(wait_ns, machine->apply_ns - delay->apply_ns);
        delay_note_machine(apply, wait_ns);
        delay->machine.number = 0;
    }
}

/* Records how long the timed entries have waited so far, and times new entries. */
static void delay_note_entries(struct apply *apply, const struct runner_status *machine)
{
    struct node_delay *delay = apply->delay;
    const raft_index last = raft_last_index(apply->raft), durable = raft_durable_index(apply->raft);
    const raft_index commit = raft_commit_index(apply->raft);

    delay_note(delay, NODE_WORKER_JOURNAL, work_timer_advance(&delay->journal, durable, last, delay->clock_ns));

    if (delay->machine.number == 0) delay->apply_ns = machine->apply_ns;
    delay_note_machine(apply, work_timer_advance(&delay->machine, machine->applied_index, commit, delay->clock_ns));
}

/* Records the waits that matter only when they are much longer than a window. */
static void delay_note_long_waits(struct apply *apply, const struct member_progress *own)
{
    struct node_delay *delay = apply->delay;

    const raft_index storable = MIN(raft_durable_index(apply->raft), raft_commit_index(apply->raft));
    const uint64_t log_ns = work_timer_advance(&delay->log, storage_stored(apply->storage), storable, delay->clock_ns);
    delay_note(delay, NODE_WORKER_LOG, log_ns - MIN(log_ns, DELAY_LOG_SLACK_NS));

    const uint64_t control_ns = delay_thread_wait_ns(apply, &delay->control, NODE_CONTROL);
    const uint64_t feed_ns = delay_thread_wait_ns(apply, &delay->feed, NODE_MACHINE);
    const uint64_t reads_ns = MAX(control_ns, feed_ns);
    delay_note(delay, NODE_WORKER_READS, reads_ns - MIN(reads_ns, DELAY_READS_SLACK_NS));

    /* A timer starts at the end of a queue, and so understates a long queue. The lags are the waits at its head. */
    delay_note(delay, NODE_WORKER_JOURNAL, node_journal_lag_ns(apply));
    if (node_machine_is_late(apply)) delay_note_machine(apply, MIN(apply->lag_ns, own->apply_lag_ns));
}

/* --- averages --- */

/* The average wait of a worker in the last `count` windows; NODE_WORKERS = the longest wait of any worker. */
static uint64_t delay_average_ns(const struct node_delay *delay, enum node_worker worker, uint64_t count)
{
    uint64_t sum_ns = 0, weights = 0;
    for (uint64_t i = delay->window_count - MIN(count, delay->window_count); i < delay->window_count; i++) {
        const struct delay_window *window = &delay->windows[i % DELAY_WINDOWS];
        sum_ns += window->weight * (worker == NODE_WORKERS ? window->longest_ns : window->waits_ns[worker]);
        weights += window->weight;
    }

    return weights != 0 ? sum_ns / weights : 0;
}

void node_delay_end_window(struct apply *apply, const struct member_progress *own)
{
    struct node_delay *delay = apply->delay;
    struct delay_window *open = &delay->open;
    delay_note_long_waits(apply, own);

    const bool is_busy = open->waits_ns[NODE_WORKER_JOURNAL] != 0 || open->waits_ns[NODE_WORKER_MACHINE] != 0;
    open->weight = is_busy ? DELAY_BUSY_WEIGHT : 1;
    for (enum node_worker worker = 0; worker < NODE_WORKERS; worker++)
        open->longest_ns = MAX(open->longest_ns, open->waits_ns[worker]);

    /* If the loop has slept or was frozen for several windows, they all get the waits that it has found afterwards. */
    while (delay->window_count < delay->clock_ns / DELAY_WINDOW_NS)
        delay->windows[delay->window_count++ % DELAY_WINDOWS] = *open;
    *open = (struct delay_window){.weight = 0};

    delay->recent_ns = delay_average_ns(delay, NODE_WORKERS, DELAY_RECENT_WINDOWS);
    delay->longer_ns = delay_average_ns(delay, NODE_WORKERS, DELAY_WINDOWS);
}

bool node_delay_step(struct apply *apply)
{
    struct node_delay *delay = apply->delay;
    const struct runner_status *machine = node_machine_status(apply);
    delay->clock_ns += apply->passed_ns;

    /* The loop's work is due at its deadline. If the process was frozen, this is the one wait that is sure to show. */
    if (apply->iteration_ns > apply->iteration_due_ns)
        delay_note(delay, NODE_WORKER_LOOP, MIN(apply->iteration_ns - apply->iteration_due_ns, apply->passed_ns));
    delay_note_finished(apply, machine);

    const bool begins_period = delay->clock_ns - delay->period_ns >= DELAY_PERIOD_NS;
    if (begins_period) {
        delay->period_ns = delay->clock_ns;
        delay->period_commit = apply->effects.commit;
    }
    if (apply->effects.commit - delay->period_commit <= DELAY_PERIOD_ENTRIES) delay_note_entries(apply, machine);

    return begins_period && delay->window_count != delay->clock_ns / DELAY_WINDOW_NS;
}

/* --- results --- */

uint64_t node_worker_wait_ns(const struct apply *apply, enum node_worker worker)
{
    return delay_average_ns(apply->delay, worker, DELAY_RECENT_WINDOWS);
}

enum node_worker node_slowest_worker(const struct apply *apply)
{
    /* A late loop also lengthens the waits of the other workers, by a few times its own. */
    enum { LOOP_FACTOR = 4 };
    const uint64_t round_trip_ns = node_majority_round_trip_ns(&apply->replication);
    uint64_t longest_ns = 0;
    enum node_worker slowest = NODE_WORKERS;

    for (enum node_worker worker = 0; worker < NODE_WORKERS; worker++) {
        const uint64_t wait_ns = node_worker_wait_ns(apply, worker) * (worker == NODE_WORKER_LOOP ? LOOP_FACTOR : 1);
        if (wait_ns <= MAX(longest_ns, round_trip_ns)) continue;
        longest_ns = wait_ns;
        slowest = worker;
    }
    return slowest;
}

const char *node_delay_cause(const struct apply *apply)
{
    const enum node_worker slowest = node_slowest_worker(apply);
    return slowest != NODE_WORKERS ? worker_names[slowest] : "network";
}

uint64_t node_delay_ns(const struct apply *apply)
{
    if (!node_can_serve(apply)) return DELAY_CANNOT_SERVE;

    const struct node_delay *delay = apply->delay;
    const uint64_t wait_ns = raft_is_leader(apply->raft) ? delay->recent_ns : MAX(delay->recent_ns, delay->longer_ns);
    return wait_ns + node_majority_round_trip_ns(&apply->replication);
}

void node_delay_remember(struct apply *apply, uint64_t for_ns)
{
    apply->delay->remembered_ns = node_delay_ns(apply);
    apply->delay->remembered_until_ns = apply->now_ns + for_ns;
}

uint64_t node_delay_remembered_ns(const struct apply *apply)
{
    return apply->now_ns < apply->delay->remembered_until_ns ? apply->delay->remembered_ns : 0;
}

const struct apply_module node_delay_module = {NODE_STATE(delay)};
