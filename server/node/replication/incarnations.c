/* SPDX-License-Identifier: Apache-2.0 */
/* incarnations.c - keeps two incarnations of a cluster from serving side by side (I7, I8).
 * Thread: loop. Owns: the files of storage/directory/incarnation_files.h, once the node runs.
 *
 * After a restore or a recovery, the old nodes may return and form a majority. Clients and proxies that still have their
 * addresses would then commit commands which the new cluster never sees. The old nodes dial the address that the new
 * node has taken over, and that handshake decides which incarnation *yields*: it records the reason, exits, and does
 * not start again.
 *
 *   the dialled node is       the dialler             the outcome
 *   on probation              has a leader            the dialled node yields: it is a mistake or a rehearsal
 *   on probation              has none                a returning dialler waits for the end of the probation
 *   past its probation        is of an older one      the dialler yields
 *
 * A copy of the cluster is also a newer incarnation, and must never stop its original. So a node that serves yields only
 * for an answer, never for an incoming connection, and only if both sides agree that the answering node has the address
 * of a member. A host name that still resolves to a reused IP address is not enough, and neither is a typo. */

#include <string.h>

#include "base/text.h"
#include "server/node/replication/peers.h"
#include "storage/directory/incarnation_files.h"

/* A member dials a missing one at least once a second, at either of two addresses. A probation lasts for several such
 * dials and an election timeout, in case the old cluster has just lost its leader. */
constexpr uint64_t PROBATION_DIALS_NS = 3000 * NODE_MS;

/* The codes of the two answers. No other rejection of a handshake uses them. */
constexpr int ANSWER_REPLACED = LOCKSTEP_ELOCKED;
constexpr int ANSWER_UNDECIDED = LOCKSTEP_EUNKNOWN;

struct node_incarnations {
    bool is_on_probation;       /* the file exists; a read-only node never removes it */
    uint64_t probation_left_ns; /* until this node may serve */

    bool awaits_answers; /* this node was down or cut off, and may have been replaced meanwhile */
    uint64_t led_at_ns;  /* when this node last had a leader */
    struct incarnations_dial {
        bool is_accepted;      /* the last one */
        uint8_t failures_left; /* until the wait for this member's answer is given up; 0 = nothing is awaited */
    } dials[RAFT_MEMBERS_MAX]; /* by peer number */

    char yields_to[TRANSPORT_NAME_BYTES_MAX]; /* the node of the other incarnation; "" = this node does not yield */

    /* A node of another incarnation that has served beside this one, for the status. */
    char rival[TRANSPORT_NAME_BYTES_MAX];
    bool was_rival_replaced;
    uint64_t rival_shown_until_ns;
};

/* --- yielding --- */

static struct incarnation_file_name yielded_file_name(const struct replication *replication)
{
    return incarnation_file_name(INCARNATION_YIELDED, replication_cluster_id(replication));
}

/* Append what the operator can do with a node that has yielded. */
static void incarnations_advise(const struct replication *replication, char *text, size_t capacity)
{
    const struct node_options *o = &replication->options;
    const struct incarnation_file_name file = yielded_file_name(replication);

    if (replication->incarnations->is_on_probation)
        text_append(
            text, capacity,
            "; to keep that cluster, move %s aside, and put this node's own directory back, or start it empty and "
            "run `lockstep member replace %s`. To replace that cluster, stop all its nodes, delete %s/%s, and start "
            "this node again",
            o->data_directory, o->members[o->self].name, o->data_directory, file.text);
    else
        text_append(text, capacity,
                    "; if that was intended, move %s aside, start this node empty, and add it to the new cluster. "
                    "Otherwise stop all nodes of the new cluster, move their directories aside, and delete %s/%s",
                    o->data_directory, o->data_directory, file.text);
}

/* Record the reason and fail the node. The error is ECORRUPT, after which a service manager does not restart it. */
static void incarnations_yield(struct replication *replication)
{
    const struct node_incarnations *m = replication->incarnations;
    const struct node_options *o = &replication->options;
    const uint64_t now_ns = replication->env.wall_ns(replication->env.context);

    char reason[TRANSPORT_REASON_BYTES_MAX] = "";
    if (m->is_on_probation)
        text_append(reason, sizeof reason,
                    "this node was restored or recovered, but the cluster that it would replace still works: %s has a "
                    "leader",
                    m->yields_to);
    else
        text_append(
            reason, sizeof reason,
            "this node's cluster was replaced by a restore or a recovery: the new cluster answers at the address "
            "of %s",
            m->yields_to);

    char record[2 * sizeof reason] = "";
    text_append(record, sizeof record, "%s %s\n", text_write_time(now_ns, 0).text, reason);
    const int rc = incarnation_file_create(o->disk, o->data_directory, INCARNATION_YIELDED,
                                           replication_cluster_id(replication), record);

    char why[NODE_WHY_BYTES_MAX] = "";
    text_append(why, sizeof why, "%s", reason);
    if (rc == 0)
        incarnations_advise(replication, why, sizeof why);
    else
        text_append(why, sizeof why, "; do not start this node again, because %s cannot record that: %s",
                    o->data_directory, lockstep_error_text(rc));
    node_fail(replication, LOCKSTEP_ECORRUPT, "%s", why);
}

/* --- the start --- */

int node_incarnations_start(struct replication *replication, char *why, size_t why_capacity)
{
    struct node_incarnations *m = replication->incarnations;
    const struct node_options *o = &replication->options;
    const uint64_t cluster_id = replication_cluster_id(replication);

    bool has_yielded = false;
    int rc = incarnation_file_exists(o->disk, o->data_directory, INCARNATION_YIELDED, cluster_id, &has_yielded);
    if (rc == 0)
        rc =
            incarnation_file_exists(o->disk, o->data_directory, INCARNATION_PROBATION, cluster_id, &m->is_on_probation);
    if (rc != 0)
        return text_fail(rc, why, why_capacity, "%s: cannot be read: %s; check the disk and its permissions",
                         o->data_directory, lockstep_error_text(rc));

    if (has_yielded) {
        rc = text_fail(LOCKSTEP_ECORRUPT, why, why_capacity, "%s: %s", o->data_directory,
                       m->is_on_probation ? "this node was restored or recovered while its cluster still worked"
                                          : "this node's cluster was replaced by a restore or a recovery");
        incarnations_advise(replication, why, why_capacity);
        return rc;
    }

    if (m->is_on_probation) {
        m->probation_left_ns = PROBATION_DIALS_NS + o->election_timeout_ns;
        node_log(replication, NODE_LOG_INFO, "%s", node_incarnations_wait_text(replication));
    }

    /* At its first start, a node has just been bootstrapped or admitted. */
    m->awaits_answers = boot_counter(replication->boot) > 1;
    m->led_at_ns = replication->now_ns;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) m->dials[peer].failures_left = 1;
    return 0;
}

const char *node_incarnations_wait_text(const struct replication *replication)
{
    const struct node_incarnations *m = replication->incarnations;
    if (m->probation_left_ns != 0)
        return "this node was restored or recovered, and waits a few seconds to see whether the old cluster still "
               "works";
    return m->awaits_answers
               ? "this node was down or cut off, and is asking the members whether its cluster was replaced"
               : nullptr;
}

bool node_incarnations_wait(const struct replication *replication)
{
    return node_incarnations_wait_text(replication) != nullptr;
}

static bool members_have_answered(const struct replication *replication)
{
    const struct configuration *known = &node_configuration_latest_or_joined(replication)->configuration;
    for (uint32_t i = 0; i < known->member_count; i++) {
        if (known->members[i].id == replication->identity.member_id) continue;

        const unsigned peer = node_peer_of(replication, known->members[i].id);
        if (peer == PEER_NONE) return false;
        if (replication->incarnations->dials[peer].failures_left != 0 && address_to_dial(replication, peer)[0] != 0)
            return false;
    }
    return true;
}

/* Count only the time in which the loop has run, because a frozen process is dialled by nobody. */
static void probation_advance(struct replication *replication)
{
    struct node_incarnations *m = replication->incarnations;
    const struct node_options *o = &replication->options;
    if (m->probation_left_ns > replication->passed_ns) {
        m->probation_left_ns -= replication->passed_ns;
        return;
    }

    /* A read-only node replaces nothing. Any other removes the file first: with it, a restart could make this node
     * yield although it has acknowledged commands. */
    if (!o->is_read_only) {
        const int rc = incarnation_file_remove(o->disk, o->data_directory, INCARNATION_PROBATION,
                                               replication_cluster_id(replication));
        if (rc != 0) {
            node_fail(replication, rc, "%s: a file cannot be removed: %s; check the disk, then start again",
                      o->data_directory, lockstep_error_text(rc));
            return;
        }
        m->is_on_probation = false;
    }

    m->probation_left_ns = 0;
    replication->changed = true;
}

void node_incarnations_step(struct replication *replication)
{
    struct node_incarnations *m = replication->incarnations;
    if (replication->failed != 0) return;
    if (m->yields_to[0] != 0) {
        incarnations_yield(replication);
        return;
    }

    if (m->probation_left_ns != 0) probation_advance(replication);

    if (replication->leader != 0) m->led_at_ns = replication->now_ns;

    /* A node that has a leader has joined a cluster that serves already. */
    if (m->awaits_answers && (replication->leader != 0 || members_have_answered(replication))) {
        m->awaits_answers = false;
        replication->changed = true;
    }
}

/* --- handshakes --- */

struct transport_lineage node_incarnations_lineage(const struct replication *replication)
{
    /* A node in repair may know only the configuration of an earlier incarnation. */
    if (!node_is_operational(replication) || node_format_level(replication) < TRANSPORT_LINEAGE_FORMAT_LEVEL)
        return (struct transport_lineage){};

    const struct configuration *known = &node_configuration_latest_or_joined(replication)->configuration;
    return (struct transport_lineage){.first_cluster_id = replication->identity.bootstrap.cluster_id,
                                      .log_time_ns = ring_last(replication->ring).time_ns,
                                      .incarnation_ns = known->incarnation_ns,
                                      .incarnation = known->incarnation,
                                      .has_leader = replication->leader != 0};
}

/* The time counts first, because the restore of an old backup can have a lower number than the cluster it replaces. */
static bool lineage_is_older(const struct transport_lineage *lineage, const struct configuration *own)
{
    const bool have_times = lineage->incarnation_ns != 0 && own->incarnation_ns != 0;
    if (have_times && lineage->incarnation_ns != own->incarnation_ns)
        return lineage->incarnation_ns < own->incarnation_ns;
    return lineage->incarnation < own->incarnation;
}

static void incarnations_yield_soon(struct replication *replication, const char *name)
{
    struct node_incarnations *m = replication->incarnations;
    if (m->yields_to[0] == 0) text_append(m->yields_to, sizeof m->yields_to, "%s", name);
    node_wake(replication, NODE_LOOP);
}

static void incarnations_note_rival(struct replication *replication, const char *name, bool is_replaced)
{
    struct node_incarnations *m = replication->incarnations;
    if (replication->now_ns >= m->rival_shown_until_ns)
        node_log(replication, NODE_LOG_WARN,
                 "%s belongs to another incarnation of this cluster, which has served beside this one", name);

    m->rival[0] = 0;
    text_append(m->rival, sizeof m->rival, "%s", name);
    m->was_rival_replaced = is_replaced;
    m->rival_shown_until_ns = replication->now_ns + PROBLEM_INCIDENT_NS;
    replication->changed = true;
}

int node_incarnations_check(struct replication *replication, const struct transport_handshake *handshake, char *reason)
{
    const struct transport_lineage *theirs = &handshake->lineage;
    if (!node_is_operational(replication) || !text_is_name(handshake->name)) return 0;
    if (theirs->first_cluster_id != replication->identity.bootstrap.cluster_id) return 0;
    if (handshake->cluster_id == replication_cluster_id(replication)) return 0;

    const struct configuration *own = &node_configuration_latest_or_joined(replication)->configuration;
    const char *own_address = node_peer_at(replication, replication->options.self)->said_peer;
    const bool may_replace =
        theirs->dialled_crc == transport_address_crc(own_address) && !replication->options.is_read_only;

    if (replication->incarnations->is_on_probation) {
        if (theirs->has_leader != 0) incarnations_yield_soon(replication, handshake->name);
        if (theirs->has_leader != 0 || !may_replace) return 0;

        return node_handshake_refuse(replication, reason, ANSWER_UNDECIDED,
                                     "%s has dialled a node that was just restored or recovered", handshake->name);
    }

    /* The log time also reveals a cluster that has served before its nodes were restarted. */
    const bool has_served = own->incarnation_ns != 0 && theirs->log_time_ns > own->incarnation_ns;
    const bool is_replaced = may_replace && lineage_is_older(theirs, own);
    if (theirs->has_leader != 0 || has_served) incarnations_note_rival(replication, handshake->name, is_replaced);
    if (!is_replaced) return 0;

    return node_handshake_refuse(
        replication, reason, ANSWER_REPLACED,
        "%s has dialled a node of a newer incarnation, which comes from a restore or a recovery", handshake->name);
}

static bool incarnations_reach_majority(const struct replication *replication)
{
    const struct configuration *known = &node_configuration_latest_or_joined(replication)->configuration;
    unsigned voters = 0, reached = 0;
    for (uint32_t i = 0; i < known->member_count; i++) {
        if (known->members[i].role == CONFIGURATION_LEARNER) continue;

        const unsigned peer = node_peer_of(replication, known->members[i].id);
        voters++;
        if (peer == replication->options.self ||
            (peer != PEER_NONE && replication->incarnations->dials[peer].is_accepted))
            reached++;
    }
    return 2 * reached > voters;
}

/* If the network returns after long enough for a recovery, the old nodes may find each other before they find their
 * successor. So they ask again as after a start. A dial that was already under way proves nothing, and hence two must
 * fail. */
static void incarnations_note_accepted(struct replication *replication, unsigned peer)
{
    struct node_incarnations *m = replication->incarnations;
    const bool was_long_leaderless =
        replication->leader == 0 && replication->now_ns - m->led_at_ns >= PROBATION_DIALS_NS;
    const bool was_cut_off = was_long_leaderless && !m->awaits_answers && !incarnations_reach_majority(replication);

    m->dials[peer].is_accepted = true;
    if (!was_cut_off || !incarnations_reach_majority(replication)) return;

    m->awaits_answers = true;
    for (unsigned other = 0; other < RAFT_MEMBERS_MAX; other++)
        m->dials[other].failures_left = m->dials[other].is_accepted ? 0 : 2;
}

void node_incarnations_dialled(struct replication *replication, unsigned peer, const char *address, int result)
{
    struct node_incarnations *m = replication->incarnations;
    const struct node_peer *row = node_peer_at(replication, peer);
    if (!node_is_operational(replication) || row->kind != NODE_PEER_MEMBER) return;

    /* An address at which the member was never found, from the file or from `member move`, may be a mistake. */
    const bool is_known_address = strcmp(address, replication->options.members[peer].peer) == 0 && !row->has_moved;
    const bool is_replaced = result == ANSWER_REPLACED && is_known_address;
    if (is_replaced) incarnations_yield_soon(replication, replication->options.members[peer].name);

    struct incarnations_dial *dial = &m->dials[peer];
    if (result == 0)
        incarnations_note_accepted(replication, peer);
    else
        dial->is_accepted = false;

    if (is_replaced || result == ANSWER_UNDECIDED) {
        dial->failures_left = 1;
    } else if (dial->failures_left != 0) {
        dial->failures_left = result == LOCKSTEP_EUNREACHABLE ? dial->failures_left - 1 : 0;
        if (m->awaits_answers) node_wake(replication, NODE_LOOP);
    }
}

static void incarnations_status(const struct replication *replication, struct node_status *ret)
{
    const struct node_incarnations *m = replication->incarnations;
    if (replication->now_ns >= m->rival_shown_until_ns) return;

    if (m->was_rival_replaced)
        node_warn_advising(
            ret, PROBLEM_SPLIT_BRAIN,
            "list its last commands with `lockstep inspect --commands`, and resubmit those that you need",
            "%s of the replaced cluster has served, and may have acknowledged commands that are lost", m->rival);
    else
        node_warn(ret, PROBLEM_SPLIT_BRAIN, "%s of another incarnation has served, and has dialled this node",
                  m->rival);
}

const struct replication_module node_incarnations_module = {NODE_STATE(incarnations), .status = incarnations_status};
