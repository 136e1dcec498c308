/* SPDX-License-Identifier: Apache-2.0 */
/* node.c - the services Cluster, Maintenance, Auth and Http, which translate the called node's
 * lockstep.v1.LocateResponse. */
#include "etcd.h"

/* kubeadm rejects an older version. ET4: Kubernetes trusts progress responses only from 3.5.13 on. */
#define SERVER_VERSION  "3.5.24"
#define CLUSTER_VERSION "3.5.0"

/* Fields of lockstep.v1.LocateResponse and Member. */
enum {
    NODE_ID = 4,
    NODE_TERM = 6,
    NODE_LEADER,
    NODE_COMMIT_INDEX = 10,
    NODE_APPLIED_INDEX,
    NODE_MEMBERS = 21,
    NODE_TLS = 38
};
enum { MEMBER_NAME = 1, MEMBER_ID, MEMBER_CLIENT, MEMBER_PEER, MEMBER_IS_VOTER, MEMBER_ROLE = 9 };

/* Check the request, of which no field matters, and read the node's status. */
static bool etcd_node_read(struct etcd *etcd, struct lockstep_bytes request, struct etcd_message *ret)
{
    return etcd_read(etcd, request, "", ret) && etcd_read(etcd, etcd->state->call->node, "---f-fb--ff", ret);
}

static struct lockstep_wire etcd_node_fields(const struct etcd *etcd)
{
    return lockstep_wire_of(etcd->state->call->node.at, etcd->state->call->node.count);
}

/* Read the next member, skipping the nodes in the status that have not joined yet or were removed. */
static bool etcd_member_next(struct etcd *etcd, struct lockstep_wire *node, struct etcd_message *ret)
{
    struct lockstep_wire_field field;
    while (etcd_read_next(node, NODE_MEMBERS, &field) && etcd_read(etcd, etcd_field_bytes(&field), "bfbbv---b", ret)) {
        const struct lockstep_bytes role = ret->bytes[MEMBER_ROLE];
        if (role.count > 0 && etcd_compare_bytes(role, lockstep_text("dialled")) != 0) return true;
    }
    return false;
}

static void etcd_write_url(struct etcd *etcd, uint32_t field, bool has_tls, struct lockstep_bytes address)
{
    const char *text = lockstep_string(etcd->state, address);
    if (address.count > 0)
        etcd_write_bytes(etcd, field, lockstep_format(etcd->state, "%s://%s", has_tls ? "https" : "http", text));
}

void etcd_serve_members(struct etcd *etcd, struct lockstep_bytes bytes)
{
    enum { MEMBERS = 2 };
    enum { ID = 1, NAME, PEER_URLS, CLIENT_URLS, IS_LEARNER };
    struct etcd_message node, member;
    struct lockstep_wire_field tls;
    if (!etcd_node_read(etcd, bytes, &node)) return;

    struct lockstep_wire fields = etcd_node_fields(etcd);
    const bool has_tls = etcd_read_next(&fields, NODE_TLS, &tls) && tls.value != 0;

    etcd_write_header(etcd, 0, node.numbers[NODE_ID]); /* etcd leaves the revision out here */
    for (fields = etcd_node_fields(etcd); etcd_member_next(etcd, &fields, &member);) {
        size_t opened = etcd_write_open(etcd, MEMBERS);
        etcd_write_number(etcd, ID, member.numbers[MEMBER_ID]);
        etcd_write_bytes(etcd, NAME, member.bytes[MEMBER_NAME]);
        etcd_write_url(etcd, PEER_URLS, has_tls, member.bytes[MEMBER_PEER]);
        etcd_write_url(etcd, CLIENT_URLS, has_tls, member.bytes[MEMBER_CLIENT]);
        etcd_write_number(etcd, IS_LEARNER, member.numbers[MEMBER_IS_VOTER] == 0);
        etcd_write_close(etcd, opened);
    }
}

void etcd_serve_status(struct etcd *etcd, struct lockstep_bytes bytes)
{
    enum { VERSION = 2, SIZE, LEADER, INDEX, TERM, APPLIED_INDEX, ERRORS, SIZE_IN_USE, IS_LEARNER };
    struct etcd_message node, member;
    if (!etcd_node_read(etcd, bytes, &node)) return;

    const int64_t size = (int64_t)lockstep_usage(etcd->state).bytes;
    etcd_write_header(etcd, etcd->head.revision, node.numbers[NODE_ID]);
    etcd_write_bytes(etcd, VERSION, lockstep_text(SERVER_VERSION));
    etcd_write_number(etcd, SIZE, size);
    etcd_write_number(etcd, SIZE_IN_USE, size);
    etcd_write_number(etcd, INDEX, node.numbers[NODE_COMMIT_INDEX]);
    etcd_write_number(etcd, TERM, node.numbers[NODE_TERM]);
    etcd_write_number(etcd, APPLIED_INDEX, node.numbers[NODE_APPLIED_INDEX]);
    if (node.bytes[NODE_LEADER].count == 0) etcd_write_bytes(etcd, ERRORS, lockstep_text("etcdserver: no leader"));

    /* lockstep reports the leader by name, but etcd reports a member id. */
    for (struct lockstep_wire fields = etcd_node_fields(etcd); etcd_member_next(etcd, &fields, &member);) {
        if (etcd_compare_bytes(member.bytes[MEMBER_NAME], node.bytes[NODE_LEADER]) == 0)
            etcd_write_number(etcd, LEADER, member.numbers[MEMBER_ID]);
        if (member.numbers[MEMBER_ID] == node.numbers[NODE_ID])
            etcd_write_number(etcd, IS_LEARNER, member.numbers[MEMBER_IS_VOTER] == 0);
    }
}

/* There is no alarm to list or to end: a full store takes commands again as soon as keys are deleted.
 * As in etcd, the revision in the header is linearizable. */
void etcd_serve_alarm(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (etcd_read(etcd, bytes, "", &request)) etcd_write_header(etcd, etcd->head.revision, 0);
}

/* The map has nothing to defragment. etcd's response is empty too. */
void etcd_serve_defragment(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    (void)etcd_read(etcd, bytes, "", &request);
}

/* The next two methods respond like an etcd with authentication disabled. A client that has a password then
 * continues without authenticating. */
void etcd_serve_auth_status(struct etcd *etcd, struct lockstep_bytes bytes)
{
    enum { AUTH_REVISION = 3 };
    struct etcd_message request;
    if (!etcd_read(etcd, bytes, "", &request)) return;

    etcd_write_header(etcd, etcd->head.revision, 0);
    etcd_write_number(etcd, AUTH_REVISION, 1);
}

void etcd_serve_authenticate(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (etcd_read(etcd, bytes, "bb", &request)) (void)etcd_refuse(etcd, ETCD_AUTH_NOT_ENABLED);
}

/* This is a linearizable query, so it only runs at a node that has a quorum. For /health?serializable=true, the node
 * makes it a local query. */
void etcd_serve_health(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (etcd_read(etcd, bytes, "", &request)) etcd_write_bytes(etcd, 1, lockstep_text("true"));
}

void etcd_serve_version(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (!etcd_read(etcd, bytes, "", &request)) return;

    etcd_write_bytes(etcd, 1, lockstep_text(SERVER_VERSION));
    etcd_write_bytes(etcd, 2, lockstep_text(CLUSTER_VERSION));
}
