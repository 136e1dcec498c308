/* SPDX-License-Identifier: Apache-2.0 */
/* settings.c - see settings.h. Owns: for how long each setting has differed. */
#include "server/node/health/settings.h"

#include "base/text.h"
#include "server/node/health/conditions.h"
#include "server/node/health/measures.h"

/* The time that a rollout may take. Kubernetes needs up to two minutes to bring a file to all pods. */
enum { SETTINGS_RELOAD_MS = 3 * 60000, SETTINGS_RESTART_MS = 60 * 60000 };

const struct equal_setting_kind equal_setting_kinds[] = {
    [EQUAL_ACCESS] = {"access.*", "[access]", true},
    [EQUAL_NODE_NAMES] = {"node.*.certificate_name", "the certificate_name of nodes", true},
    [EQUAL_CAS] = {NULL, "the trusted CAs", true},
    [EQUAL_REVOCATIONS] = {NULL, "the revoked certificates", true},
    [EQUAL_TLS_PEERS] = {.keys = "tls.peers"},
    [EQUAL_TLS_CLIENTS] = {.keys = "tls.clients"},
    [EQUAL_ELECTION_TIMEOUT] = {.keys = "raft.election_timeout"},
    [EQUAL_HEARTBEAT] = {.keys = "raft.heartbeat"},
    [EQUAL_COMMAND] = {.keys = "limits.command"},
    [EQUAL_GRPC_MESSAGE] = {.keys = "limits.grpc_message"},
    [EQUAL_CLIENT_SHARE] = {.keys = "limits.client_share"},
    [EQUAL_ON_FAULT] = {.keys = "runner.on_fault"},
    [EQUAL_STUCK_AFTER] = {.keys = "runner.stuck_after"},
};

struct node_settings {
    bool differed[EQUAL_SETTINGS]; /* at the previous comparison */
    uint64_t differing_ms[EQUAL_SETTINGS];
};

/* Write the members in groups of equal digests: "n1, n2 against n3". Returns the number of groups. */
static unsigned settings_group_members(const struct node *node, enum equal_setting setting, bool with_silent,
                                       char ret[NODE_WARNING_BYTES])
{
    uint64_t digests[RAFT_MEMBERS_MAX];
    unsigned groups = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_news *news = node_news_of(node, peer);
        digests[peer] = news->is_heard || with_silent ? news->said.condition.settings.of[setting] : 0;
    }
    ret[0] = 0;
    for (unsigned first = 0; first < RAFT_MEMBERS_MAX; first++) {
        if (digests[first] == 0) continue;
        text_append(ret, NODE_WARNING_BYTES, "%s%s", groups++ > 0 ? " against " : "",
                    node->options.members[first].name);
        for (unsigned peer = first + 1; peer < RAFT_MEMBERS_MAX; peer++) {
            if (digests[peer] != digests[first]) continue;
            text_append(ret, NODE_WARNING_BYTES, ", %s", node->options.members[peer].name);
            digests[peer] = 0;
        }
    }
    return groups;
}

void node_settings_compare(struct node *node, uint64_t passed_ms, struct setting_differences *ret)
{
    struct node_settings *s = node->settings;
    ret->recent[0] = ret->lasting[0] = 0;
    for (enum equal_setting setting = 0; setting < EQUAL_SETTINGS; setting++) {
        const struct equal_setting_kind *kind = &equal_setting_kinds[setting];
        char members[NODE_WARNING_BYTES];
        /* A member's silence hides a difference, but does not end it. */
        if (settings_group_members(node, setting, true, members) <= 1) s->differing_ms[setting] = 0;
        bool differs = settings_group_members(node, setting, false, members) > 1;
        if (differs && s->differed[setting]) s->differing_ms[setting] += passed_ms;
        s->differed[setting] = differs;
        if (!differs) continue;
        bool lasts = s->differing_ms[setting] >= (kind->is_reloaded ? SETTINGS_RELOAD_MS : SETTINGS_RESTART_MS);
        char *list = lasts ? ret->lasting : ret->recent;
        text_append(list, NODE_WARNING_BYTES, "%s%s (%s)", list[0] != 0 ? ", and in " : "",
                    kind->title != NULL ? kind->title : kind->keys, members);
    }
}

/* T4: the lines are about this node. */
static void settings_status(const struct node *node, struct node_status *ret)
{
    for (unsigned i = 0; i < NODE_RELOADS; i++)
        if (node_host_of(node)->refused[i][0] != 0)
            node_warn(ret, PROBLEM_RELOAD_REFUSED, "%s", node_host_of(node)->refused[i]);
}

const struct node_part node_settings_part = {.state = NODE_STATE(settings), .status = settings_status};
