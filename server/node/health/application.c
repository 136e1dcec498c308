/* SPDX-License-Identifier: Apache-2.0 */
/* application.c - see application.h. Owns: a checked copy of the figures.
 * The node asks only after the machine has applied something, so an idle machine is never woken. */
#include "server/node/health/application.h"

#include <sys/param.h>

#include "base/text.h"
#include "server/node/replication/clocks.h"
#include "server/node/health/health.h"
#include "server/node/apply/machine.h"
#include "server/node/health/measures.h"

#define APPLICATION_PAUSE_NS_MIN (100 * NODE_MS)
#define APPLICATION_PAUSE_NS_MAX (10000 * NODE_MS)
enum { APPLICATION_PAUSE_PER_SPENT = 100 }; /* so a machine with very many queues spends 1 % of its time on figures */

struct node_application {
    raft_index asked_index; /* the machine's applied index at the last request */
    uint64_t resume_ns;     /* no request before then */
    uint64_t moved_ns;      /* when the figures last had a new log time */
    struct application figures;
};

/* The machine that could be asked now; NULL = none. A replay would show work that was finished long ago. */
static struct child *application_child(const struct node *node)
{
    return node_machine_is_starting(node) ? NULL : node_machine_child(node);
}

static bool application_is_outdated(const struct node *node, const struct child *child)
{
    const struct node_application *a = node->application;
    uint32_t step = child->channel.board->application_step;
    if (step == APPLICATION_WANTED || step == APPLICATION_READY) return false;
    return step != APPLICATION_TAKEN ||
           (a->figures.totals.quota_bytes != 0 && a->asked_index != child->status.applied_index);
}

static void application_turn(struct node *node)
{
    struct node_application *a = node->application;
    struct child *child = application_child(node);
    if (child == NULL) return;
    if (child->channel.board->application_step == APPLICATION_READY) {
        uint64_t before_ns = a->figures.totals.time_ns;
        channel_application_take(&child->channel, &a->figures);
        if (a->figures.totals.time_ns != before_ns) a->moved_ns = node->now_ns;
        uint64_t spent_ns = MIN(a->figures.totals.spent_ns, APPLICATION_PAUSE_NS_MAX / APPLICATION_PAUSE_PER_SPENT);
        a->resume_ns = node->now_ns + MAX(APPLICATION_PAUSE_NS_MIN, spent_ns * APPLICATION_PAUSE_PER_SPENT);
    }
    if (node->now_ns < a->resume_ns || !application_is_outdated(node, child)) return;
    a->asked_index = child->status.applied_index;
    child->channel.board->application_step = APPLICATION_WANTED;
    child->process->wake(child->process, RUNNER_MACHINE);
}

static uint64_t application_deadline_ns(const struct node *node)
{
    const struct child *child = application_child(node);
    uint64_t resume_ns = node->application->resume_ns;
    return child != NULL && resume_ns > node->now_ns && application_is_outdated(node, child) ? resume_ns : UINT64_MAX;
}

/* The log time at which the figures are true. An idle cluster appends no entries, so the newest entry may be hours old. */
static uint64_t application_now_ns(const struct node *node)
{
    const struct node_application *a = node->application;
    uint64_t log_ns = a->figures.totals.time_ns + (node->now_ns - a->moved_ns);
    uint64_t majority_ns = node_is_alive(node) ? node_majority_time(node).reached_ns : 0;
    uint64_t now_ns = MAX(log_ns, majority_ns);
    return now_ns - MIN(now_ns, node_apply_lag_ns(node));
}

static struct overview_wait application_wait(const struct node *node, uint64_t now_ns, uint64_t since_ns)
{
    uint64_t age_ns = since_ns != 0 && since_ns < now_ns ? now_ns - since_ns : 0;
    return (struct overview_wait){age_ns / NODE_MS, age_ns >= node->options.stuck_after_ns};
}

void node_application_look(const struct node *node, struct overview_application *ret)
{
    const struct application *figures = &node->application->figures;
    ret->figures = figures->totals.quota_bytes != 0 ? figures : NULL;
    if (ret->figures == NULL) return;
    uint64_t now_ns = application_now_ns(node);
    ret->timers = application_wait(node, now_ns, figures->totals.timer_ns);
    ret->messages = application_wait(node, now_ns, figures->totals.oldest_message_ns);
    for (size_t i = 0; i < figures->totals.queue_count; i++)
        ret->queues[i] = application_wait(node, now_ns, figures->queues[i].oldest_ns);
}

/* Timers and messages may make the state twice as large as its quota. */
static void application_status(const struct node *node, struct node_status *ret)
{
    uint64_t quota_bytes = node->application->figures.totals.quota_bytes;
    uint64_t host_bytes = node_host_of(node)->memory_bytes_max, bytes = node->options.memory_bytes;
    bool is_host = host_bytes != 0 && (bytes == 0 || host_bytes < bytes);
    if (is_host) bytes = host_bytes;
    if (bytes != 0 && quota_bytes > bytes / 2)
        node_warn(ret, PROBLEM_QUOTA_TOO_HIGH, "this node has %s %s, and the state may grow to twice its quota of %s",
                  text_about_bytes(bytes).text, is_host ? "of memory" : "as runner.memory",
                  text_about_bytes(quota_bytes).text);
}

const struct node_part node_application_part = {.state = NODE_STATE(application),
                                                .turn = application_turn,
                                                .deadline_ns = application_deadline_ns,
                                                .status = application_status};
