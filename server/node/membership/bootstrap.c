/* SPDX-License-Identifier: Apache-2.0 */
/* bootstrap.c - bootstraps a cluster, once, and brings a node without a cluster into an existing one.
 * Thread: loop. Owns: the identity until it is complete.
 *
 * An empty data directory does not prove that the cluster is new: the disk may have been replaced, or not mounted.
 * Bootstrapping then would create a second cluster with the same name. So a bootstrap needs an "order" from the
 * operator (`lockstep cluster init`), and is ruled out once any listed node has "heard" from an existing cluster. The
 * "bootstrap record" holds the cluster's id, its first members, and the constants that all replicas share.
 *
 * The first node in the configuration file coordinates a two-phase commit of the bootstrap record, under the conditions
 * of I2 (README.md). A node is "fresh" until it has a complete record.
 *
 *   fresh --store--> pending --all acknowledged / complete record seen--> complete
 *
 * A node that is admitted later stores the same complete record and also the committed configuration that names its
 * id. The node repeats its request until that configuration is committed. Then any member sends both.
 *
 * Messages: struct bootstrap_message, then a bootstrap record if the kind has one. COMPLETE in
 * answer to ASK also contains {index u64} and the committed configuration of that index.
 *   ASK       from a node without a complete record to every peer, periodically; also from a node that has no leader
 *             and meets an unknown peer (I4)
 *   STATE     the answer of a fresh node that has heard of no cluster; with {wall_ns u64} if the ASK wants the time
 *   STORE     from the first node to all listed nodes: store this record as pending
 *   STORED    the record is stored durably. The message repeats the record, so that an old acknowledgement does not
 *             count.
 *   COMPLETE  the complete record, to a member or to a node that was admitted
 *   REFUSED   a cluster exists, and the asking id is not admitted; state: enum bootstrap_refusal */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/membership/membership.h"
#include "storage/budget.h"

#define NODE_BOOTSTRAP_RETRY_NS  (50 * NODE_MS)
#define NODE_BOOTSTRAP_LISTEN_NS (2000 * NODE_MS) /* members dial each peer once a second (transport/tcp/dial.c) */
#define NODE_BOOTSTRAP_ORDER_NS  (1000 * NODE_MS) /* so that no order outlasts the operator's command */

enum { BOOTSTRAP_PENDING_S_MAX = 60 }; /* an older pending record is replaced, so that its time is about right */

struct node_bootstrap {
    uint64_t retry_ns;
    unsigned listen_rounds; /* the remaining periods of NODE_BOOTSTRAP_RETRY_NS in which to listen for a cluster */
    enum node_init init;    /* the operator's order to this node */
    uint64_t init_until_ns; /* when that order expires */
    /* A member of an existing cluster has contacted this node. identity.has_heard is the durable copy. */
    bool heard;
    /* What must happen before this node belongs to a cluster; "" = this node has a cluster. */
    struct problem_text waits;
    struct {
        bool answered; /* the peer belongs to no cluster and has heard of none */
        bool has_listened;
        enum node_init init;
        raft_member id;
        uint64_t wall_ns, wall_heard_ns; /* the peer's wall clock, and when it was reported; 0 = unknown */
        bool stored;                     /* the peer has stored our pending bootstrap record durably */
    } peers[RAFT_MEMBERS_MAX];
};

enum bootstrap_refusal {
    REFUSED_UNKNOWN, /* from a member: no configuration has the id or the name of the asking node */
    REFUSED_WIPED,   /* from a member: the name of the asking node belongs to another id */
    REFUSED_HEARSAY, /* from a fresh node that a member has contacted */
};
enum bootstrap_kind {
    BOOTSTRAP_ASK = 1,
    BOOTSTRAP_STATE,
    BOOTSTRAP_STORE,
    BOOTSTRAP_STORED,
    BOOTSTRAP_COMPLETE,
    BOOTSTRAP_REFUSED
};

enum bootstrap_flag {
    BOOTSTRAP_HAS_LISTENED = 1,
    BOOTSTRAP_WANTS_TIME = 2, /* in ASK. A node below level 600 never sets this, and would reject the longer STATE */
};

struct bootstrap_message {
    uint8_t kind;
    uint8_t state; /* enum identity_state of the sender; in REFUSED: enum bootstrap_refusal */
    uint8_t init;  /* enum node_init: the order that the sender has received */
    uint8_t flags; /* enum bootstrap_flag */
    uint32_t record_bytes;
};
static_assert(sizeof(struct bootstrap_message) == 8, "no padding on the wire");

static void bootstrap_send_all(struct membership *membership, unsigned peer, const struct bootstrap_message *head,
                               const struct bootstrap_record *record, const struct storage_configuration *joined)
{
    uint8_t bytes[BOOTSTRAP_RECORD_BYTES_MAX + sizeof joined->index + CONFIGURATION_BYTES_MAX];
    struct bootstrap_message message = *head;
    if (record != NULL) message.record_bytes = bootstrap_record_write(record, bytes);
    size_t count = message.record_bytes;

    if (joined != NULL) {
        memcpy(bytes + count, &joined->index, sizeof joined->index);
        count += sizeof joined->index;
        count += configuration_write(&joined->configuration, bytes + count);
    }

    /* The peer may not be connected, or there may be no space. Every request is repeated, so nothing is lost. */
    (void)node_send(&membership->replication, peer, MESSAGE_BOOTSTRAP, &message, sizeof message, bytes, count);
}

static enum node_init bootstrap_own_order(const struct membership *membership)
{
    const struct node_bootstrap *b = membership->bootstrap;
    return membership->now_ns < b->init_until_ns ? b->init : membership->options.init;
}

/* Returns the strongest order that any listed node has received. The operator need not contact the coordinator. */
enum node_init node_bootstrap_order(const struct membership *membership)
{
    enum node_init init = bootstrap_own_order(membership);
    for (unsigned i = 0; i < membership->listed_count; i++) init = MAX(init, membership->bootstrap->peers[i].init);
    return init;
}

/* Records the operator's order, which expires unless it is repeated. Returns EUNAVAILABLE while the bootstrap is
 * pending, 0 once this node has a cluster, and EEXIST if a cluster exists without this node. */
int membership_cluster_init(struct membership *membership, enum node_init init)
{
    struct node_bootstrap *b = membership->bootstrap;
    if (membership->identity.state == IDENTITY_COMPLETE) return 0;
    if (b->heard) return LOCKSTEP_EEXIST;

    /* Act on a new order without waiting for the next retry. */
    if (bootstrap_own_order(membership) == NODE_INIT_NONE) b->retry_ns = 0;
    b->init = init;
    b->init_until_ns = node_clock_ns(membership) + NODE_BOOTSTRAP_ORDER_NS;
    node_wake(membership, NODE_LOOP);
    return LOCKSTEP_EUNAVAILABLE;
}

static struct bootstrap_message bootstrap_head(const struct membership *membership, enum bootstrap_kind kind)
{
    struct bootstrap_message head = {.kind = (uint8_t)kind,
                                     .state = (uint8_t)membership->identity.state,
                                     .init = (uint8_t)bootstrap_own_order(membership)};
    if (membership->bootstrap->listen_rounds == 0) head.flags |= BOOTSTRAP_HAS_LISTENED;
    if (kind == BOOTSTRAP_ASK) head.flags |= BOOTSTRAP_WANTS_TIME;
    return head;
}

static void bootstrap_send(struct membership *membership, unsigned peer, enum bootstrap_kind kind,
                           const struct bootstrap_record *record)
{
    const struct bootstrap_message head = bootstrap_head(membership, kind);
    bootstrap_send_all(membership, peer, &head, record, NULL);
}

static void bootstrap_send_state(struct membership *membership, unsigned peer, const struct bootstrap_message *ask)
{
    const struct bootstrap_message head = bootstrap_head(membership, BOOTSTRAP_STATE);
    const uint64_t wall_ns = membership->env.wall_ns(membership->env.context);
    const size_t time_bytes = (ask->flags & BOOTSTRAP_WANTS_TIME) != 0 ? sizeof wall_ns : 0;

    (void)node_send(&membership->replication, peer, MESSAGE_BOOTSTRAP, &head, sizeof head, (const uint8_t *)&wall_ns,
                    time_bytes);
}

static void bootstrap_refuse(struct membership *membership, unsigned peer, enum bootstrap_refusal why)
{
    const struct bootstrap_message head = {.kind = BOOTSTRAP_REFUSED, .state = (uint8_t)why};
    bootstrap_send_all(membership, peer, &head, NULL, NULL);
}

/* Set what must happen before this node has a cluster, and log it if it is new. `status` and /readyz show it, too. */
static void bootstrap_waits(struct membership *membership, enum node_log_level level, const struct problem_text *text)
{
    if (strcmp(text->line, membership->bootstrap->waits.line) == 0) return;

    membership->bootstrap->waits = *text;
    membership->changed = true;
    node_log(membership, level, "%s", text->line);
}

/* Reports that `source` knows of the cluster. Whether this node is a member is not known yet. */
static void bootstrap_exists(struct membership *membership, enum node_log_level level, const char *source)
{
    const struct node_options *o = &membership->options;
    const struct node_member_options *self = &o->members[o->self];

    struct problem_text text = problem_fact(
        "not admitted: %s has shown that cluster \"%s\" exists, and no other one is bootstrapped", source, o->cluster);
    problem_advise(&text, "if that cluster is permanently lost, empty the data directory. Otherwise admit this node, "
                          "with `member add` if it is new");
    problem_suggest(&text, "lockstep member replace %s --client %s --peer %s", self->name, self->client, self->peer);
    bootstrap_waits(membership, level, &text);
}

void node_bootstrap_begin(struct membership *membership)
{
    membership->bootstrap->listen_rounds = NODE_BOOTSTRAP_LISTEN_NS / NODE_BOOTSTRAP_RETRY_NS;
    membership->bootstrap->heard = membership->identity.has_heard;
    if (membership->bootstrap->heard) {
        bootstrap_exists(membership, NODE_LOG_WARN, "a member");
        return;
    }

    struct problem_text text = problem_fact("this node has an empty data directory, and has found no cluster \"%s\"",
                                            membership->options.cluster);
    problem_advise(
        &text, "if the cluster had data, mount that data or restore a backup. Bootstrap a cluster only if it is new");
    problem_suggest(&text, "lockstep cluster init");
    bootstrap_waits(membership, NODE_LOG_WARN, &text);
}

/* Whether the coordinator may bootstrap the cluster now (I2). */
static bool bootstrap_is_allowed(const struct membership *membership)
{
    const struct node_bootstrap *b = membership->bootstrap;
    bool have_listened = b->listen_rounds == 0;

    /* Every listed node must answer, not just a majority: a silent node may belong to an existing cluster. */
    for (unsigned i = 1; i < membership->listed_count; i++) {
        if (!b->peers[i].answered || node_peer_at(&membership->replication, i)->ring_bytes == 0) return false;
        have_listened &= b->peers[i].has_listened;
    }

    enum node_init needed = have_listened ? NODE_INIT_ORDERED : NODE_INIT_AT_ONCE;
    return !b->heard && node_bootstrap_order(membership) >= needed;
}

/* Compares the encoded records, because the structs may differ in padding and unused bytes. */
static bool same_record(const struct bootstrap_record *a, const struct bootstrap_record *b)
{
    uint8_t a_bytes[BOOTSTRAP_RECORD_BYTES_MAX], b_bytes[BOOTSTRAP_RECORD_BYTES_MAX];
    uint32_t a_count = bootstrap_record_write(a, a_bytes), b_count = bootstrap_record_write(b, b_bytes);
    return a_count == b_count && memcmp(a_bytes, b_bytes, a_count) == 0;
}

static bool names_id(const struct bootstrap_record *record, raft_member id)
{
    return configuration_find(&record->configuration, id) != NULL;
}

/* Stores the record durably. The identity in memory changes only afterwards, so that no message reveals a state that
 * a crash could undo. */
static int bootstrap_store(struct membership *membership, enum identity_state state,
                           const struct bootstrap_record *record, const struct storage_configuration *joined)
{
    lk_assert(membership->identity.state != IDENTITY_COMPLETE); /* a complete record is final */

    struct identity next = membership->identity;
    next.state = state;
    next.bootstrap = *record;
    if (joined != NULL) next.joined = *joined;
    if (state == IDENTITY_COMPLETE) next.has_heard = false;

    int rc = identity_store(membership->directory, &next);
    if (rc == 0) {
        membership->identity = next;
    } else if (rc == LOCKSTEP_ENOSPC) {
        /* Not fatal: the other nodes are asked again, and send this record again. */
        struct problem_text text = problem_fact("%s: the disk is full, so the bootstrap record cannot be stored",
                                                membership->options.data_directory);
        problem_advise(&text, "free some space");
        bootstrap_waits(membership, NODE_LOG_WARN, &text);
    } else {
        node_fail(membership, rc, "%s: cannot store the bootstrap record: %s; repair the disk, then start again",
                  membership->options.data_directory, lockstep_error_text(rc));
    }

    return rc;
}

/* A member of an existing cluster has contacted this node. From now on this directory never bootstraps a cluster, even
 * after a restart. If the disk is full, this is stored at the next contact. */
static void bootstrap_hear(struct membership *membership)
{
    membership->bootstrap->heard = true;
    if (membership->identity.has_heard) return;

    struct identity next = membership->identity;
    next.has_heard = true;
    int rc = identity_store(membership->directory, &next);
    if (rc == 0)
        membership->identity = next;
    else if (rc != LOCKSTEP_ENOSPC)
        node_fail(membership, rc, "%s: cannot store that cluster \"%s\" exists: %s; repair the disk, then start again",
                  membership->options.data_directory, membership->options.cluster, lockstep_error_text(rc));
}

/* Stores the complete record, and makes the node operational. `joined` is the configuration that admitted this node,
 * or NULL for an original member. */
static void become_complete(struct membership *membership, const struct bootstrap_record *record,
                            const struct storage_configuration *joined)
{
    char why[NODE_WHY_BYTES_MAX];
    if (bootstrap_store(membership, IDENTITY_COMPLETE, record, joined) != 0) return;

    membership->bootstrap->waits.line[0] = 0;
    const struct configuration *members = joined != NULL ? &joined->configuration : &record->configuration;
    node_log(membership, NODE_LOG_INFO, "bootstrap record complete: cluster=%s id=%016llx members=%u", record->cluster,
             (unsigned long long)members->cluster_id, members->member_count);

    int rc = node_become_operational(membership, why, sizeof why);
    if (rc != 0) {
        node_fail(membership, rc, "%s", why);
        return;
    }

    /* The handshake now carries the cluster id. */
    struct transport_handshake handshake;
    replication_transport_handshake(&membership->replication, &handshake);
    membership->transport->ops->handshake_set(membership->transport, &handshake);
}

/* The quota of a new cluster: what the memory allows, or less if the disk is small (J11). */
static uint64_t bootstrap_quota_bytes(const struct node_options *o)
{
    uint64_t free_bytes, size_bytes;
    if (o->disk->space(o->disk->context, o->data_directory, &free_bytes, &size_bytes) != 0) return o->first_quota_bytes;

    /* The journal does not exist yet. A directory of its own may still be on the same disk. */
    uint64_t other_free_bytes, other_size_bytes = size_bytes;
    if (o->journal_directory[0] != 0)
        (void)o->disk->space(o->disk->context, o->journal_directory, &other_free_bytes, &other_size_bytes);
    if (other_size_bytes == size_bytes) {
        /* This node will not start until it has more space, and how much that will be is unknown. */
        if (free_bytes < o->journal_bytes) return o->first_quota_bytes;
        free_bytes -= o->journal_bytes;
    }

    return MIN(o->first_quota_bytes, budget_quota_bytes(free_bytes));
}

/* The latest time that the wall clocks of a majority of the listed nodes have reached, in seconds. Log time will begin
 * there, too (M11), so one wrong clock does not move the timers of init(). */
static uint64_t bootstrap_time_s(const struct membership *membership)
{
    const struct node_bootstrap *b = membership->bootstrap;
    uint64_t sorted_ns[RAFT_MEMBERS_MAX] = {membership->env.wall_ns(membership->env.context)};
    unsigned count = 1;

    for (unsigned i = 1; i < membership->listed_count; i++) {
        if (b->peers[i].wall_ns == 0) continue;

        const uint64_t wall_ns = b->peers[i].wall_ns + (membership->now_ns - b->peers[i].wall_heard_ns);
        unsigned at = count++;
        for (; at > 0 && sorted_ns[at - 1] > wall_ns; at--) sorted_ns[at] = sorted_ns[at - 1];
        sorted_ns[at] = wall_ns;
    }

    const unsigned majority = count / 2 + 1;
    return MIN(sorted_ns[count - majority] / (1000 * NODE_MS), UINT32_MAX);
}

/* Chooses the values that all replicas share for the lifetime of the cluster (H12). */
static struct machine_constants bootstrap_constants(struct membership *membership)
{
    struct machine_constants constants = {.first_quota_bytes = bootstrap_quota_bytes(&membership->options)};
    for (size_t at = 0; at < sizeof constants.secret; at += sizeof(uint64_t)) {
        uint64_t word = membership->env.random(membership->env.context);
        memcpy(constants.secret + at, &word, sizeof word);
    }
    return constants;
}

/* Make the record that every listed node has to store, and store it here. The pending record stays if it still names
 * exactly the nodes that are here now. */
static int record_make(struct membership *membership)
{
    const struct node_options *o = &membership->options;
    uint64_t ring_bytes = o->ring_bytes; /* R10: the smallest ring counts */
    for (unsigned i = 0; i < membership->listed_count; i++)
        if (i != o->self && node_peer_at(&membership->replication, i)->ring_bytes < ring_bytes)
            ring_bytes = node_peer_at(&membership->replication, i)->ring_bytes;

    struct bootstrap_record record = {
        .cluster_id = membership->env.random(membership->env.context),
        .configuration = {.uncommitted_bytes_max = node_ring_share(ring_bytes),
                          .level = (uint32_t)o->level,
                          .session_window = o->sessions.window,
                          .sessions_max = o->sessions.sessions_max,
                          .session_replies_bytes = (uint32_t)o->sessions.replies_bytes,
                          .session_expiry_ms = (uint32_t)(o->sessions.expiry_ns / NODE_MS),
                          .keys_max = o->sessions.keys_max,
                          .incarnation = 1,
                          .format_level = o->build.levels.max,
                          .machine.active_from = 1,
                          .member_count = membership->listed_count},
    };

    record.configuration.cluster_id = record.cluster_id;
    record.configuration.constants = bootstrap_constants(membership);
    if (configuration_can_record_bootstrap_time(&record.configuration))
        record.configuration.constants.bootstrap_s = bootstrap_time_s(membership);
    if (configuration_can_record_key_retention(&record.configuration))
        record.configuration.key_retention_s = KEY_RETENTION_S_DEFAULT;
    record.configuration.machine.active = plugin_version(o->plugin);
    snprintf(record.cluster, sizeof record.cluster, "%s", o->cluster);
    snprintf(record.machine, sizeof record.machine, "%s", o->plugin->name);

    for (unsigned i = 0; i < membership->listed_count; i++) {
        struct configuration_member *member = &record.configuration.members[i];
        member->id = i == o->self ? membership->identity.member_id : membership->bootstrap->peers[i].id;
        member->role = CONFIGURATION_VOTER;
        snprintf(member->name, sizeof member->name, "%s", o->members[i].name);
        snprintf(member->client, sizeof member->client, "%s", o->members[i].client);
        snprintf(member->peer, sizeof member->peer, "%s", o->members[i].peer);
    }

    /* Keep the pending record if only the random fields differ, and its time is recent. Otherwise each retry would void
     * all acknowledgements. */
    const uint64_t now_s = record.configuration.constants.bootstrap_s;
    const uint64_t pending_s = membership->identity.bootstrap.configuration.constants.bootstrap_s;
    const bool is_recent = MAX(now_s, pending_s) - MIN(now_s, pending_s) <= BOOTSTRAP_PENDING_S_MAX;
    if (membership->identity.state == IDENTITY_PENDING && is_recent) {
        struct bootstrap_record again = record; /* the new record with the id and the constants of the pending one */
        again.cluster_id = again.configuration.cluster_id = membership->identity.bootstrap.cluster_id;
        again.configuration.constants = membership->identity.bootstrap.configuration.constants;
        if (same_record(&again, &membership->identity.bootstrap)) return 0;
    }

    for (unsigned i = 0; i < membership->listed_count; i++) membership->bootstrap->peers[i].stored = false;
    return bootstrap_store(membership, IDENTITY_PENDING, &record, NULL);
}

/* The first node of the configuration file takes the next step, if all listed nodes have answered. */
static void bootstrap_lead(struct membership *membership)
{
    const struct node_options *o = &membership->options;
    if (!bootstrap_is_allowed(membership) || record_make(membership) != 0) return;

    /* Phase one: every listed node stores the record as pending. */
    bool all_stored = true;
    for (unsigned i = 0; i < membership->listed_count; i++) {
        if (i == o->self || membership->bootstrap->peers[i].stored) continue;
        all_stored = false;
        bootstrap_send(membership, i, BOOTSTRAP_STORE, &membership->identity.bootstrap);
    }
    if (!all_stored) return;

    /* Phase two: the cluster exists once the record is complete here. A node that misses the message will ask again. */
    struct bootstrap_record record = membership->identity.bootstrap;
    become_complete(membership, &record, NULL);
    if (membership->identity.state != IDENTITY_COMPLETE || membership->failed != 0) return;
    for (unsigned i = 0; i < membership->listed_count; i++)
        if (i != o->self) bootstrap_send(membership, i, BOOTSTRAP_COMPLETE, &record);
}

void node_bootstrap_step(struct membership *membership)
{
    if (membership->failed != 0 || membership->now_ns < membership->bootstrap->retry_ns) return;
    membership->bootstrap->retry_ns = membership->now_ns + NODE_BOOTSTRAP_RETRY_NS;

    /* Count rounds rather than time: a stopped process hears nobody, so that time must not count as listening. */
    if (membership->bootstrap->listen_rounds > 0) membership->bootstrap->listen_rounds--;

    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        if (i != membership->options.self && membership->options.members[i].name[0] != 0)
            bootstrap_send(membership, i, BOOTSTRAP_ASK, NULL);

    if (membership->options.self == 0) bootstrap_lead(membership);
}

/* Read the parts of a message. ret_joined does not change if the message has no configuration. Returns an error if the
 * message is malformed. */
static int bootstrap_read(const struct transport_message *message, struct bootstrap_message *ret_head,
                          struct bootstrap_record *ret_record, struct storage_configuration *ret_joined)
{
    if (message->body_bytes < sizeof *ret_head) return LOCKSTEP_EPROTO;
    memcpy(ret_head, message->body, sizeof *ret_head);

    const uint8_t *at = message->body + sizeof *ret_head;
    size_t left = message->body_bytes - sizeof *ret_head;
    if (ret_head->record_bytes > left) return LOCKSTEP_EPROTO;
    if (ret_head->record_bytes != 0 && bootstrap_record_read(at, ret_head->record_bytes, ret_record) != 0)
        return LOCKSTEP_EPROTO;

    at += ret_head->record_bytes;
    left -= ret_head->record_bytes;
    if (left == 0) return 0;
    if (ret_head->kind == BOOTSTRAP_STATE && ret_head->record_bytes == 0 && left == sizeof(uint64_t)) return 0;

    if (left < sizeof ret_joined->index || ret_head->record_bytes == 0) return LOCKSTEP_EPROTO;
    memcpy(&ret_joined->index, at, sizeof ret_joined->index);
    return configuration_read(at + sizeof ret_joined->index, left - sizeof ret_joined->index,
                              &ret_joined->configuration);
}

/* Whether the name of the asking node belongs to a member with another id. */
static bool is_wiped(const struct membership *membership, const struct transport_message *message)
{
    const struct configuration *c = &node_configuration_latest_or_joined(&membership->replication)->configuration;
    const char *name = membership->options.members[message->peer].name;
    for (uint32_t i = 0; i < c->member_count; i++)
        if (strcmp(c->members[i].name, name) == 0 && c->members[i].id != message->member_id) return true;
    return false;
}

/* Answers an ASK when this node has a cluster. Only a committed configuration admits the asking node. An uncommitted
 * one may still be truncated, and the node would then be neither a member nor fresh enough to be added again (R11). */
static void answer_complete(struct membership *membership, const struct transport_message *message)
{
    const struct storage_configuration *committed = node_configuration_committed(&membership->replication);
    struct bootstrap_message head = {.kind = BOOTSTRAP_COMPLETE, .state = IDENTITY_COMPLETE};

    bool is_first_incarnation =
        replication_cluster_id(&membership->replication) == membership->identity.bootstrap.configuration.cluster_id;
    bool is_first_member = is_first_incarnation && names_id(&membership->identity.bootstrap, message->member_id);

    /* The record contains the cluster's secret, and member ids are public. So send it only to the name that owns the
     * id (I4). */
    const struct node_peer *peer = node_peer_at(&membership->replication, message->peer);
    bool is_member = peer->kind == NODE_PEER_MEMBER && peer->id == message->member_id;
    if (is_member && (is_first_member || configuration_find(&committed->configuration, message->member_id) != NULL)) {
        bootstrap_send_all(membership, message->peer, &head, &membership->identity.bootstrap, committed);
    } else {
        bootstrap_refuse(membership, message->peer, is_wiped(membership, message) ? REFUSED_WIPED : REFUSED_UNKNOWN);
    }
}

/* Learns from a peer's handshake that the cluster already exists, even if that handshake is then rejected. */
void node_bootstrap_handshake(struct membership *membership, const struct transport_handshake *handshake, bool is_asked)
{
    const struct identity *identity = &membership->identity;
    if (identity->state == IDENTITY_COMPLETE || handshake->cluster_id == 0) return;

    /* A node of another cluster. Its handshake is rejected with an explanation. */
    if (strcmp(handshake->cluster, membership->options.cluster) != 0) return;

    /* A member of the cluster that is being bootstrapped. Its record is complete already. */
    if (identity->state == IDENTITY_PENDING && handshake->cluster_id == identity->bootstrap.cluster_id) return;

    bool had_heard = membership->bootstrap->heard;
    bootstrap_hear(membership);
    if (had_heard) return;
    bootstrap_exists(membership, is_asked ? NODE_LOG_DEBUG : NODE_LOG_WARN, handshake->name);
}

/* The cluster exists and has not admitted this node. wiped: the cluster has a member with this node's name but
 * another id. */
static void bootstrap_refused(struct membership *membership, bool wiped)
{
    const struct node_options *o = &membership->options;
    const struct node_member_options *self = &o->members[o->self];
    bootstrap_hear(membership);

    struct problem_text text;
    if (wiped)
        text = problem_fact(
            "not admitted: cluster \"%s\" knows %s by another data directory, and an emptied node is not a voter",
            o->cluster, self->name);
    else
        text = problem_fact("waiting to be admitted to cluster \"%s\"", o->cluster);

    problem_suggest(&text, "lockstep member %s %s --client %s --peer %s", wiped ? "replace" : "add", self->name,
                    self->client, self->peer);
    bootstrap_waits(membership, wiped ? NODE_LOG_WARN : NODE_LOG_INFO, &text);
}

/* The coordinator records the answer of a fresh node. */
static void bootstrap_handle_state(struct membership *membership, const struct transport_message *message,
                                   const struct bootstrap_message *head)
{
    struct node_bootstrap *b = membership->bootstrap;

    /* A new id means that the peer's directory was emptied, along with our pending record. */
    if (b->peers[message->peer].id != message->member_id) b->peers[message->peer].stored = false;

    b->peers[message->peer].answered = true;
    b->peers[message->peer].has_listened = (head->flags & BOOTSTRAP_HAS_LISTENED) != 0;
    b->peers[message->peer].init = MIN(head->init, NODE_INIT_AT_ONCE);
    b->peers[message->peer].id = message->member_id;

    uint64_t wall_ns = 0;
    if (message->body_bytes == sizeof *head + sizeof wall_ns)
        memcpy(&wall_ns, message->body + sizeof *head, sizeof wall_ns);
    b->peers[message->peer].wall_ns = wall_ns;
    b->peers[message->peer].wall_heard_ns = membership->now_ns;
}

/* A fresh node stores the coordinator's record as pending, and acknowledges it. */
static void bootstrap_handle_store(struct membership *membership, unsigned peer, const struct bootstrap_record *record)
{
    /* The record may name an earlier id of this node. */
    if (!names_id(record, membership->identity.member_id)) return;

    /* No error is needed here, because the rejected handshake explains such a mismatch. */
    if (strcmp(record->cluster, membership->options.cluster) != 0) return;
    if (strcmp(record->machine, membership->options.plugin->name) != 0) return;

    bool stored =
        membership->identity.state == IDENTITY_PENDING && same_record(&membership->identity.bootstrap, record);
    if (!stored && bootstrap_store(membership, IDENTITY_PENDING, record, NULL) != 0) return;

    bootstrap_send(membership, peer, BOOTSTRAP_STORED, record);
}

void node_bootstrap_message(struct membership *membership, const struct transport_message *message)
{
    struct bootstrap_message head;
    struct bootstrap_record record;
    struct storage_configuration joined = {0};
    if (node_repair_runs(membership)) return;
    if (bootstrap_read(message, &head, &record, &joined) != 0) goto refuse;

    bool has_record = head.record_bytes != 0;
    bool complete = membership->identity.state == IDENTITY_COMPLETE;
    bool first_listed = membership->options.self == 0;
    switch (head.kind) {
    case BOOTSTRAP_ASK:
        if (complete)
            answer_complete(membership, message);
        else if (membership->bootstrap->heard)
            bootstrap_refuse(membership, message->peer, REFUSED_HEARSAY);
        else
            bootstrap_send_state(membership, message->peer, &head);
        return;

    case BOOTSTRAP_STATE:
        if (!complete && first_listed) bootstrap_handle_state(membership, message, &head);
        return;

    case BOOTSTRAP_STORE:
        if (!has_record) goto refuse;

        /* Only the coordinator, which has peer number 0, may propose a record. */
        if (complete || first_listed || message->peer != 0 || membership->bootstrap->heard) return;
        bootstrap_handle_store(membership, message->peer, &record);
        return;

    case BOOTSTRAP_STORED:
        if (!has_record) goto refuse;
        if (complete || !first_listed || membership->identity.state != IDENTITY_PENDING) return;
        if (same_record(&record, &membership->identity.bootstrap)) {
            membership->bootstrap->peers[message->peer].stored = true;
            bootstrap_lead(membership);
        }
        return;

    case BOOTSTRAP_COMPLETE:
        if (!has_record) goto refuse;

        /* A member only asks in order to verify an unknown peer, and needs just the configuration (I5). */
        if (complete) node_peers_vouch(&membership->replication, message, &joined);
        if (complete || strcmp(record.cluster, membership->options.cluster) != 0) return;

        /* This node is either one of the original members, or was admitted later. */
        if (names_id(&record, membership->identity.member_id))
            become_complete(membership, &record, NULL);
        else if (joined.index != 0 && configuration_find(&joined.configuration, membership->identity.member_id) != NULL)
            become_complete(membership, &record, &joined);
        return;

    case BOOTSTRAP_REFUSED:
        if (complete) return;
        membership->bootstrap->peers[message->peer].answered = false;
        if (head.state != REFUSED_HEARSAY)
            bootstrap_refused(membership, head.state == REFUSED_WIPED);
        else if (!membership->bootstrap->heard) /* that node may be wrong, so this one keeps asking */
            bootstrap_exists(membership, NODE_LOG_WARN, "another listed node");
        return;

    default: break;
    }

refuse:
    membership->counters.frames_refused++;
}

/* Periodically checks how the peers have answered our handshakes. A rejection can show that this node was removed,
 * or has not been admitted yet. */
void node_bootstrap_look(struct membership *membership)
{
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        int refused = node_peer_look(&membership->replication, number);
        bool is_member = number != membership->options.self &&
                         node_peer_at(&membership->replication, number)->kind == NODE_PEER_MEMBER;

        /* We have rejected a node that may be our leader. Ask the members whether their configuration names it (I5). */
        if (is_member && node_claims_are_open(&membership->replication))
            bootstrap_send(membership, number, BOOTSTRAP_ASK, NULL);

        /* Believe a removal only from a member, or an outsider could shut this node down. */
        if (is_member && refused == LOCKSTEP_EGONE) node_removal_note(&membership->replication);

        bool is_not_admitted = refused == LOCKSTEP_ENOTFOUND || refused == LOCKSTEP_EEXIST;
        if (is_not_admitted && membership->identity.state != IDENTITY_COMPLETE)
            bootstrap_refused(membership, refused == LOCKSTEP_EEXIST);
    }
}

static uint64_t bootstrap_deadline_ns(const struct membership *membership)
{
    if (node_is_operational(membership) || node_repair_runs(membership)) return UINT64_MAX;
    return membership->bootstrap->retry_ns;
}

static void bootstrap_status(const struct membership *membership, struct node_status *ret)
{
    const struct node_bootstrap *b = membership->bootstrap;
    if (b->waits.line[0] == 0) return;

    node_warn_about(ret, NODE_WARNING_OWN, b->heard ? PROBLEM_NOT_ADMITTED : PROBLEM_NOT_BOOTSTRAPPED, &b->waits);
}

const struct membership_module node_bootstrap_module = {NODE_STATE(bootstrap), .deadline_ns = bootstrap_deadline_ns,
                                                        .status = bootstrap_status};
