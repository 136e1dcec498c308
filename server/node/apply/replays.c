/* SPDX-License-Identifier: Apache-2.0 */
/* replays.c - see replays.h. The reply hash is a chain (M6), so the newest hashes cover all earlier answers.
 * Owns: the file `hashes`. It is never flushed: an older record is still true, and a missing record only costs a comparison. */
#include "server/node/apply/replays.h"

#include <inttypes.h>
#include <string.h>

#include "base/crc32c.h"
#include "server/node/apply/machine_changes.h"
#include "server/node/apply/replica.h"
#include "server/node/apply/reports.h"
#include "storage/record_file.h"

#define REPLAYS_STORE_NS (100 * NODE_MS)

struct node_replays {
    struct replay_record {
        uint64_t crc, cluster_id;
        struct runner_hashes newest;
        raft_index differs, abstains;
    } is, stored; /* `stored` belongs to the control thread while `stores` is set */
    _Atomic bool stores;
    uint64_t store_ns;
    raft_index alarm; /* the last replay that differed in this process */
};

raft_index node_replay_goal(const struct node *node)
{
    raft_index index = node->replays->is.newest.index;
    return node_machine_status(node)->hash_index < index ? index : 0;
}

raft_index node_replay_differs(const struct node *node)
{
    return node->replays->is.differs;
}

raft_index node_replay_abstains(const struct node *node)
{
    return node->replays->is.abstains;
}

void node_replay_settle(struct node *node, bool all_agree)
{
    node->replays->is.differs = 0;
    if (all_agree) node->replays->is.abstains = 0;
}

/* Also reads a child that has just ended, because its last hashes cover the last answers. */
static void replays_follow(struct node *node, const struct runner_status *status)
{
    struct node_replays *r = node->replays;
    raft_index index = r->is.newest.index;
    if (!status->started || status->hash_index < index || status->hash_index > status->applied_index) return;
    if (index != 0 && status->replayed.index == index && runner_hashes_differ(&status->replayed, &r->is.newest)) {
        r->alarm = r->is.differs = r->is.abstains = index;
        r->is.newest = status->replayed;
        node->counters.state_differs++;
        node_log(node, NODE_LOG_ERROR, "the replay differs from the first run: index=%" PRIu64, index);
        node_reports_forget(node);
    }
    if (status->hash_index >= node_machine_change_index(node))
        r->is.newest = (struct runner_hashes){status->hash_index, status->state_hash, status->reply_hash};
}

void node_replays_step(struct node *node)
{
    struct node_replays *r = node->replays;
    if (r->is.cluster_id != node_cluster_id(node)) r->is = (struct replay_record){.cluster_id = node_cluster_id(node)};
    /* D2, X6: these hashes are wrong, or of a history that a machine change has rewritten. */
    if (node_state_differs(node) || node_machine_changes_reach_back(node, r->is.newest.index, r->is.newest.index))
        r->is.newest.index = 0;
    else if (node_machine_child(node) != NULL)
        replays_follow(node, &node_machine_child(node)->status);
    if (node->now_ns < r->store_ns || r->stores || memcmp(&r->is, &r->stored, sizeof r->is) == 0) return;
    r->is.crc = crc32c(&r->is.cluster_id, sizeof r->is - sizeof r->is.crc);
    r->stored = r->is;
    r->store_ns = node->now_ns + REPLAYS_STORE_NS;
    r->stores = true;
    node_wake(node, NODE_CONTROL);
}

/* NULL: the file cannot be opened. */
static struct disk_file *replays_file(const struct node *node, int flags)
{
    char path[STORAGE_PATH_BYTES_MAX];
    struct disk_file *file = NULL;
    if (storage_path(path, node->options.data_directory, "hashes") == 0)
        (void)node->options.disk->open(node->options.disk->context, path, flags, &file);
    return file;
}

static void replays_control_work(struct node *node)
{
    struct node_replays *r = node->replays;
    if (!r->stores) return;
    struct disk_file *file = replays_file(node, DISK_CREATE);
    if (file != NULL) (void)node->options.disk->pwritev(file, &(struct iovec){&r->stored, sizeof r->stored}, 1, 0);
    node->options.disk->close(file);
    r->stores = false;
}

static void replays_status(const struct node *node, struct node_status *ret)
{
    raft_index index = node->replays->alarm != 0 ? node->replays->alarm : node_replay_differs(node);
    if (index != 0)
        node_warn(ret, PROBLEM_REPLAY_DIFFERS,
                  "this node applied the log up to entry %" PRIu64 " again, and got other answers or another state",
                  index);
}

static int replays_open(struct node *node)
{
    struct node_replays *r = node->replays;
    struct disk_file *file = replays_file(node, DISK_READ_ONLY);
    if (file != NULL) (void)node->options.disk->pread(file, &r->stored, sizeof r->stored, 0, &(size_t){0});
    node->options.disk->close(file);
    if (r->stored.crc == crc32c(&r->stored.cluster_id, sizeof r->is - sizeof r->is.crc)) r->is = r->stored;
    return 0;
}

const struct node_part node_replays_part = {
    .state = NODE_STATE(replays), .open = replays_open, .control_work = replays_control_work, .status = replays_status};
