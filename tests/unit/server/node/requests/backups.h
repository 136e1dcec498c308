/* SPDX-License-Identifier: Apache-2.0 */
/* backups.h - helpers for tests of backups: whole nodes on simulated hosts, and a simulated disk for the backup.
 * A restored node must apply each position as the cluster did. */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_NODE_REQUESTS_BACKUPS_H
#define LOCKSTEP_TESTS_UNIT_SERVER_NODE_REQUESTS_BACKUPS_H

#include <stdlib.h>
#include <sys/param.h>

#include "base/random.h"
#include "base/text.h"
#include "server/node/health/overview.h"
#include "server/node/layers.h"
#include "storage/backup/follow.h"
#include "storage/backup/incarnation_order.h"
#include "storage/backup/plan.h"
#include "storage/backup/points.h"
#include "storage/state.h"
#include "kit/sim/host/sim_disk.h"
#include "tests/unit/server/node/machines.h"

static struct sim_disk *disk;
static struct backup_follow *follow;
static struct follow_options options;
static struct backup_plan plan;
static char why[2048];
static unsigned asked[2];                   /* the member of each client */
static unsigned events[FOLLOW_EXPIRED + 1]; /* how often each has happened */
static int64_t wall_offset_ns;              /* of the backup's host */
static void (*before_request)(const struct backup_request *request, bool for_bases);

#define expect_ok(call) ck_assert_msg((call) == 0, "%s", why)

/* --- the backup's host --- */

static inline int client_ask(void *context, const struct backup_request *request, struct backup_answer *ret, char *text,
                             size_t capacity)
{
    unsigned *at = context, gone = 0;
    if (before_request != NULL) before_request(request, at == &asked[1]);
    for (unsigned attempt = 0; attempt < 300; attempt++) {
        int rc = cluster_backup(cluster, *at, request, ret);
        if (rc == 0) return 0;
        if (rc == LOCKSTEP_EGONE && ++gone == node_count) return rc;
        if (rc != LOCKSTEP_EFULL) *at = (*at + 1) % node_count;
        if (rc != LOCKSTEP_EGONE) cluster_run(cluster, 10 * CLUSTER_MS);
    }
    return text_fail(LOCKSTEP_EUNAVAILABLE, text, capacity, "no member answers");
}

static inline uint64_t client_now_ns(void)
{
    return cluster_wall_ns(cluster);
}

static inline uint64_t client_wall_ns(void)
{
    return client_now_ns() + (uint64_t)wall_offset_ns;
}

static const struct backup_client clients[] = {{&asked[0], client_ask, client_now_ns, client_wall_ns, NULL},
                                               {&asked[1], client_ask, client_now_ns, client_wall_ns, NULL}};

static inline void on_event(void *context, enum follow_event event, const char *text)
{
    (void)context, (void)text;
    events[event]++;
}

static inline uint64_t new_writer(void)
{
    static uint64_t last;
    return ++last;
}

static inline void set_up(void)
{
    disk = sim_disk_open(unit_seed(1));
    options = (struct follow_options){sim_disk(disk),
                                      "b",
                                      &clients[0],
                                      &clients[1],
                                      .base_every_ns = HOUR,
                                      .keep_ns = 100 * HOUR,
                                      .base_after_bytes = 1 << 30,
                                      .tell = on_event,
                                      .new_writer = new_writer};
    memset(events, 0, sizeof events);
    asked[0] = asked[1] = 0;
    wall_offset_ns = 0;
    before_request = NULL;
}

static inline void follow_stop(void)
{
    backup_follow_close(follow);
    follow = NULL;
}

static inline void tear_down(void)
{
    follow_stop();
    backup_plan_close(&plan);
    sim_disk_close(disk);
    finish();
}

static inline int follow_round(void)
{
    int rc = follow != NULL ? 0 : backup_follow_open(&options, &follow, why, sizeof why);
    if (rc == 0) rc = backup_follow_log(follow, why, sizeof why);
    return rc == 0 ? backup_follow_maintain(follow, why, sizeof why) : rc;
}

static inline int create(const char *path, bool is_stale)
{
    static struct backup_summary summary;
    struct backup_fetch fetch = {.client = &clients[0], .why = why, .why_capacity = sizeof why};
    expect_ok(sim_disk(disk)->make_directory(sim_disk(disk)->context, "f"));
    return backup_fetch_create(&fetch, is_stale, &(struct backup_target){sim_disk(disk), path, NULL}, &summary);
}

/* --- restoring --- */

static const struct backup_until the_end = {BACKUP_UNTIL_END, 0};

static inline struct backup_until position(log_position value)
{
    return (struct backup_until){BACKUP_UNTIL_POSITION, value};
}

static inline int plan_for(const char *path, struct backup_until until)
{
    backup_plan_close(&plan);
    return backup_plan_open(&plan, sim_disk(disk), path, until, NULL, why, sizeof why);
}

static inline log_position last_position(void)
{
    ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
    return status_of(cluster, leader_of(cluster)).runner.applied_position;
}

static inline uint32_t applied_at(const struct cluster *of, unsigned i, log_position p)
{
    return p <= cluster_applied_count(of, i) ? cluster_applied(of, i, p) : CLUSTER_NOTHING;
}

/* Restore a cluster whose machine has no faults, and add a member, which takes the log from the first node. */
static inline void expect_restored(const char *path, struct backup_until until, log_position last)
{
    unsigned witness = leader_of(cluster);
    ck_assert_uint_ge(last_position(), last);
    expect_ok(plan_for(path, until));
    ck_assert_uint_eq(plan.summary.base.next_position - 1, last);
    struct cluster *again = cluster_open(&(struct cluster_options){.nodes = 2,
                                                                   .listed = 1,
                                                                   .seed = last,
                                                                   .ring_bytes = 1 << 19,
                                                                   .payload_bytes = 500,
                                                                   .snapshot_after_bytes = 1 << 22});
    cluster_inherit(again, cluster);
    ck_assert_msg(cluster_restore(again, 0, &plan) == 0, "%s", cluster_why(again));
    cluster_bootstrap(again, false);
    for (unsigned i = 0; i < 2; i++) ck_assert_msg(cluster_start(again, i), "%s", cluster_why(again));
    int change = cluster_change_kind(again, leader_of(again), NODE_CHANGE_ADD, 1, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(again, change, 20 * SECOND), 0);
    ck_assert(cluster_run_until_level(again, 20 * SECOND));
    for (unsigned i = 0; i < 2; i++) {
        ck_assert_uint_eq(status_of(again, i).runner.applied_position, last);
        for (log_position p = 1; p <= last; p++) {
            ck_assert_msg(applied_at(again, i, p) == applied_at(cluster, witness, p), "%" PRIu64 " of %" PRIu64, p,
                          last);
            if (applied_at(again, i, p) != CLUSTER_NOTHING)
                ck_assert_int_eq(cluster_applied_by(again, i, p), cluster_applied_by(cluster, witness, p));
        }
    }
    cluster_close(again);
}

/* The archive of the newest incarnation. */
static inline struct archive *archive_now(void)
{
    (void)plan_for("b", the_end);
    return &plan.archive;
}

static inline size_t range_count(struct archive_range *ret_first)
{
    struct buffer ranges;
    expect_ok(archive_ranges(archive_now(), &ranges, why, sizeof why));
    size_t count = ARCHIVE_COUNT(struct archive_range, ranges);
    if (count > 0 && ret_first != NULL) *ret_first = *ARCHIVE_ITEMS(struct archive_range, ranges);
    buffer_close(&ranges);
    return count;
}

/* About 100 KiB, so that a snapshot is due. */
static inline void write_and_follow(void)
{
    propose_many(cluster, leader_of(cluster), 200, 10);
    cluster_run(cluster, SECOND);
    expect_ok(follow_round());
}

/* Let the snapshots go on, which a backup holds up for half a minute. */
static inline void let_hold_end(void)
{
    sleep_through(30 * SECOND);
}

/* All in one log entry: three commands that break the machine, two of them equal, among good commands. */
static inline log_position skip_some(void)
{
    fault_everywhere(apply_crashes);
    cluster_propose(cluster, leader_of(cluster), false);
    uint32_t first = propose_to(CLUSTER_FAULTY);
    cluster_propose(cluster, leader_of(cluster), false);
    cluster_propose_again(cluster, first, leader_of(cluster), false);
    propose_to(CLUSTER_FAULTY);
    ck_assert_int_eq(outcome_of(cluster_propose(cluster, leader_of(cluster), false)).state, PROPOSAL_APPLIED);
    ck_assert_int_eq(cluster_proposal(cluster, first)->state, PROPOSAL_SKIPPED);
    return last_position() - 4;
}

static inline size_t incarnation_count(struct archive_path *ret_first)
{
    struct buffer folders;
    expect_ok(backup_order_list(sim_disk(disk), "b", ORDER_NEWEST, &folders, why, sizeof why));
    size_t count = ARCHIVE_COUNT(struct order_item, folders);
    *ret_first = ARCHIVE_ITEMS(struct order_item, folders)->folder.path;
    buffer_close(&folders);
    return count;
}

static inline void remove_file(struct archive_path path)
{
    ck_assert_int_eq(sim_disk(disk)->unlink(sim_disk(disk)->context, path.text), 0);
}

#endif
