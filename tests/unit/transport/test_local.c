/* SPDX-License-Identifier: Apache-2.0 */
/* test_local.c - followers that read the leader's ring (S1 to S7). Raft sees the same messages as over a network; here,
 * too, a message may be lost, late or repeated. */
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "tests/support/unit.h"
#include "tests/unit/transport/local_rig.h"

static const uint64_t MS = UINT64_C(1000000);

#define GOT(node)  rig[node].got, rig[node].got_count
#define SENT(node) rig[node].sent, rig[node].sent_count

TEST_FIXTURE(rig_open, rig_close);

/* --- finding peers ------------------------------------------------------------------------------------------------ */

TEST(peers_that_the_transport_beneath_knows_find_each_other)
{
    rig_settle();
    for (unsigned i = 0; i < RIG_NODES; i++)
        for (unsigned j = 0; j < RIG_NODES; j++)
            if (i != j) ck_assert_uint_ne(rig_dialled(i, j), LOCAL_CONNECTIONS_MAX);
    ck_assert_uint_eq(rig[0].listens, 1);
    ck_assert(!rig_status(0, 1).shared_memory);
}

TEST(node_that_may_be_a_copy_leaves_the_socket_name_to_the_original) /* I6 */
{
    rig[0].may_be_copy = true;
    rig_settle();
    ck_assert_uint_eq(rig[0].listens, 0);

    rig[0].may_be_copy = false;
    rig_now_ns += LOCAL_LOOK_MS * MS;
    rig_settle();
    ck_assert_uint_eq(rig[0].listens, 1);
}

TEST(who_is_not_connected_beneath_is_neither_dialled_nor_granted)
{
    rig[1].status[0].connected_in = false;  /* node 1 has no connection from node 0 yet */
    rig[0].status[2].connected_out = false; /* node 0 has no connection to node 2 */
    rig_settle();
    ck_assert_uint_eq(rig_dialled(0, 1), LOCAL_CONNECTIONS_MAX);
    ck_assert_uint_eq(rig_dialled(0, 2), LOCAL_CONNECTIONS_MAX);
    ck_assert_uint_ne(rig_dialled(1, 0), LOCAL_CONNECTIONS_MAX);
    ck_assert_uint_eq(rig[0].reports, 1); /* reported once, retried each second */
    rig[1].status[0].connected_in = true;
    rig[0].status[2].connected_out = true;
    rig_now_ns += LOCAL_RETRY_MS * MS;
    rig_settle();
    ck_assert_uint_ne(rig_dialled(0, 1), LOCAL_CONNECTIONS_MAX);
    ck_assert_uint_ne(rig_dialled(0, 2), LOCAL_CONNECTIONS_MAX);
}

TEST(with_tls_shared_memory_ends_with_the_connection_beneath) /* P4 */
{
    rig_close();
    rig_has_tls = true;
    rig_open();
    rig_has_tls = false;
    rig_follow(3);
    rig[0].status[1].connected_in = false;  /* the leader distrusts node 1 */
    rig[2].status[0].connected_out = false; /* node 2 distrusts the leader */
    rig_now_ns += LOCAL_LOOK_MS * MS;
    rig_settle();
    ck_assert(!rig_status(0, 1).shared_memory);
    ck_assert(!rig_status(2, 0).shared_memory);
}

TEST(another_member_id_or_start_than_beneath_is_refused)
{
    rig[1].status[0].boot = 99;                  /* node 1 knows a later start of node 0 */
    rig[1].status[2].member_id = rig_member(77); /* and another member under node 2's number */
    rig_settle();
    ck_assert_uint_eq(rig_dialled(0, 1), LOCAL_CONNECTIONS_MAX);
    ck_assert_uint_eq(rig_dialled(2, 1), LOCAL_CONNECTIONS_MAX);
    ck_assert_ptr_nonnull(strstr(rig[0].report, "no such member is connected to this node"));
}

TEST(another_cluster_member_start_or_group_is_refused)
{
    const struct local_handshake good = {.kind = LOCAL_FOLLOWER,
                                         .cluster_id = RIG_CLUSTER,
                                         .member_id = rig_member(1),
                                         .boot = 11,
                                         .wanted_id = rig_member(0),
                                         .wanted_boot = 10};
    rig_settle();
    for (unsigned i = 0; i < 6; i++) {
        struct local_handshake handshake = good;
        struct local_reply reply;
        struct local_grant grant;
        if (i == 1) handshake.cluster_id++;
        if (i == 2) handshake.wanted_id++;
        if (i == 3) handshake.wanted_boot++;
        if (i == 4) handshake.group++;
        if (i == 5) handshake.member_id = 0;
        int rc = rig[0].link_owner.judge(rig[0].link_owner.context, 40 + i, &handshake, &reply, &grant);
        ck_assert_int_eq(rc, i == 0 ? 0 : LOCKSTEP_EFOREIGN);
        ck_assert_uint_eq(reply.member_id, rig_member(0));
        ck_assert(i == 0 || reply.why[0] != 0);
    }
    rig[0].link_owner.ended(rig[0].link_owner.context, 40, "");
}

TEST(before_bootstrap_nobody_is_found_and_nothing_is_touched)
{
    for (unsigned i = 0; i < RIG_NODES; i++) {
        const struct transport_handshake starting = {.member_id = rig_member(i)};
        rig[i].transport->ops->handshake_set(rig[i].transport, &starting);
        rig[i].ring_shown = NULL;
    }
    rig_settle();
    ck_assert_uint_eq(rig[0].listens + rig[0].dials, 0);
    ck_assert_uint_gt(rig[0].inner_flushes, 0);
    for (unsigned i = 0; i < RIG_NODES; i++) { /* the cluster is bootstrapped */
        const struct transport_handshake handshake = {
            .cluster_id = RIG_CLUSTER, .member_id = rig_member(i), .boot = 10 + i};
        rig[i].ring_shown = rig[i].ring;
        rig[i].transport->ops->handshake_set(rig[i].transport, &handshake);
    }
    rig_settle();
    ck_assert_uint_ne(rig_dialled(0, 1), LOCAL_CONNECTIONS_MAX);
}

TEST(a_name_that_is_taken_is_said_once_and_tried_again)
{
    rig[0].listen_refused = true;
    rig_settle();
    ck_assert_uint_eq(rig[0].listens, 2);
    ck_assert_uint_eq(rig[0].reports, 1);
    ck_assert_ptr_nonnull(strstr(rig[0].report, "has this node's local name"));
    ck_assert_uint_eq(rig_dialled(1, 0), LOCAL_CONNECTIONS_MAX);
    ck_assert_uint_ne(rig_dialled(0, 1), LOCAL_CONNECTIONS_MAX); /* node 0 can still dial */
    rig[0].listen_refused = false;
    rig_now_ns += LOCAL_RETRY_MS * MS;
    rig_settle();
    ck_assert_uint_ne(rig_dialled(1, 0), LOCAL_CONNECTIONS_MAX);
}

/* This happens when a node gets a new member id with durability "memory", a number is reused, or a peer is removed. */
TEST(a_number_that_goes_to_another_member_loses_its_connections)
{
    rig_follow(3);
    ck_assert_int_eq(rig[0].transport->ops->peer_set(rig[0].transport, 1, "=", ""), 0);
    ck_assert_int_eq(rig[0].transport->ops->peer_set(rig[0].transport, 1, "!", ""), LOCKSTEP_EINVAL);
    ck_assert(rig_status(0, 1).shared_memory);
    ck_assert_int_eq(rig[0].transport->ops->peer_set(rig[0].transport, 1, "n9", ""), 0);
    ck_assert(!rig_status(0, 1).shared_memory);
    ck_assert_int_eq(rig_append(0, 1, 1, 3), 0);
    ck_assert_uint_eq(rig_count(SENT(0), RAFT_APPEND_ENTRIES), 1);
    rig_step(0);
    ck_assert_uint_eq(rig_dialled(1, 0), LOCAL_CONNECTIONS_MAX);
    ck_assert(!rig_status(1, 0).shared_memory);
    ck_assert_uint_eq(rig_dialled(0, 1), LOCAL_CONNECTIONS_MAX);
    ck_assert(rig_status(0, 2).shared_memory); /* other peers are not affected */
}

TEST(a_member_that_says_another_id_beneath_is_dialled_anew)
{
    rig_follow(3);
    rig[0].status[1].member_id = rig_member(1) + 0x100;
    rig_now_ns += LOCAL_LOOK_MS * MS;
    rig_step(0);
    ck_assert(!rig_status(0, 1).shared_memory);
    ck_assert_uint_eq(rig_dialled(1, 0), LOCAL_CONNECTIONS_MAX);
}

TEST(another_identity_of_this_node_ends_everything)
{
    rig_follow(3);
    const struct transport_handshake other = {.cluster_id = RIG_CLUSTER, .member_id = rig_member(0), .boot = 11};
    rig[0].transport->ops->handshake_set(rig[0].transport, &other);
    rig_step(0);
    ck_assert_uint_eq(rig[0].listens, 2);
    for (unsigned i = 1; i < RIG_NODES; i++) {
        ck_assert_uint_eq(rig_dialled(i, 0), LOCAL_CONNECTIONS_MAX);
        ck_assert(!rig_status(i, 0).shared_memory);
    }
}

TEST(a_peer_that_closes_and_one_that_is_closed_leave_the_others_alone)
{
    rig_follow(3);
    rig_node_close(2);
    rig_publish(0, 1, 8);
    rig_step(0);
    rig_step(1);
    ck_assert_uint_eq(rig_count(GOT(1), RAFT_APPEND_ENTRIES), 1);
    ck_assert(!rig_status(0, 2).shared_memory);
    rig_node_close(0);
    rig_step(1);
    ck_assert(!rig_status(1, 0).shared_memory);
}

/* --- following ------------------------------------------------------------------------------------------------------- */

TEST(a_pull_begins_with_an_ack_that_matches_and_brings_what_lies_after)
{
    rig_settle();
    rig_role(0, 5, true);
    for (unsigned i = 0; i < 4; i++) rig_publish(0, 5, 100);
    rig_step(1);
    ck_assert_uint_eq(rig[1].got_count, 0); /* nothing is pulled before the ack */
    rig_ack(1, 0, 5, 2, 1, 3);
    ck_assert_uint_eq(rig[1].sent_count, 0); /* the ack is in shared memory */
    rig_step(1);
    ck_assert_uint_eq(rig[1].got_count, 1);
    const struct rig_message *f = &rig[1].got[0];
    ck_assert_uint_eq(f->peer, 0);
    ck_assert_uint_eq(f->message.type, RAFT_APPEND_ENTRIES);
    ck_assert_uint_eq(f->message.from, rig_member(0));
    ck_assert_uint_eq(f->message.to, rig_member(1));
    ck_assert_uint_eq(f->message.term, 5);
    ck_assert_uint_eq(f->message.as.append.prev_log_index, 2);
    ck_assert_uint_eq(f->message.as.append.prev_log_term, 5);
    ck_assert_uint_eq(f->message.as.append.last_index, 4);
    struct ring_slot third;
    ck_assert_int_eq(ring_find(rig[0].ring, 3, &third), 0);
    ck_assert_uint_eq(f->body_bytes, 2 * third.bytes);
    ck_assert_mem_eq(f->body, ring_at(rig[0].ring, third.pos), f->body_bytes);
    rig_step(1);
    ck_assert_uint_eq(rig[1].got_count, 1); /* the entries are delivered only once */

    rig_step(0);
    const struct rig_message *ack = rig_last(GOT(0), RAFT_APPEND_ENTRIES_RESPONSE);
    ck_assert_ptr_nonnull(ack);
    ck_assert_uint_eq(ack->peer, 1);
    ck_assert_uint_eq(ack->message.from, rig_member(1));
    ck_assert_uint_eq(ack->message.to, rig_member(0));
    ck_assert_uint_eq(ack->message.term, 5);
    ck_assert_uint_eq(ack->message.as.ack.validated_index, 2);
    ck_assert_uint_eq(ack->message.as.ack.durable_index, 1);
    ck_assert_uint_eq(ack->message.as.ack.round, 3);
    ck_assert(rig_status(0, 1).shared_memory && rig_status(1, 0).shared_memory);
}

TEST(acks_that_do_not_match_a_leading_ring_go_by_the_transport_beneath)
{
    rig_settle();
    rig_role(0, 5, true);
    for (unsigned i = 0; i < 4; i++) rig_publish(0, 5, 100);
    rig_ack(1, 0, 4, 2, 1, 3); /* another term */
    rig_ack(1, 0, 6, 2, 1, 3);
    rig_ack(1, 0, 5, 5, 1, 3); /* more entries than the leader has */
    rig_ack(1, 0, 5, 0, 0, 3); /* nothing matches yet */
    rig_ack(1, 2, 5, 2, 1, 3); /* node 2 does not lead */
    struct raft_message m = {
        .type = RAFT_APPEND_ENTRIES_RESPONSE, .from = rig_member(1), .to = rig_member(0), .term = 5};
    m.as.ack = (struct raft_append_entries_response){.validated_index = 2, .full = true};
    ck_assert_int_eq(rig_send(1, 0, &m, 0, 0), 0);
    m.as.ack = (struct raft_append_entries_response){.validated_index = 2, .rejected = true, .rejected_index = 3};
    ck_assert_int_eq(rig_send(1, 0, &m, 0, 0), 0);
    rig_role(0, 5, false); /* node 0 steps down */
    rig_ack(1, 0, 5, 2, 1, 3);
    ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 8);
    rig_step(1);
    rig_step(0);
    ck_assert_uint_eq(rig[0].got_count + rig[1].got_count, 0);
}

TEST(the_leader_sends_nothing_that_its_reader_finds_in_memory)
{
    rig_follow(3);
    rig_publish(0, 1, 8);
    ck_assert_int_eq(rig_append(0, 1, 1, 4), 0);
    ck_assert_int_eq(rig_heartbeat(0, 1, 1, 9), 0);
    ck_assert_uint_eq(rig[0].sent_count, 0);
    /* Messages that the follower cannot read from the ring are still sent. */
    struct raft_message m = {.type = RAFT_APPEND_ENTRIES, .from = rig_member(0), .to = rig_member(1), .term = 1};
    ck_assert_int_eq(rig_send(0, 1, &m, 0, 64), 0); /* old entries, from the log */
    m.type = RAFT_INSTALL_SNAPSHOT;
    ck_assert_int_eq(rig_send(0, 1, &m, 0, 0), 0);
    m.type = RAFT_TIMEOUT_NOW;
    ck_assert_int_eq(rig_send(0, 1, &m, 0, 0), 0);
    m.type = RAFT_REQUEST_VOTE;
    ck_assert_int_eq(rig_send(0, 1, &m, 0, 0), 0);
    ck_assert_uint_eq(rig[0].sent_count, 4);
}

TEST(one_beat_an_iteration_tells_all_readers_of_a_round)
{
    rig_follow(3);
    ck_assert_int_eq(rig_heartbeat(0, 1, 1, 9), 0);
    ck_assert_int_eq(rig_heartbeat(0, 2, 1, 9), 0);
    rig_step(0);
    for (unsigned i = 1; i < RIG_NODES; i++) {
        rig_step(i);
        ck_assert_uint_eq(rig[i].got_count, 1);
        ck_assert_uint_eq(rig[i].got[0].message.type, RAFT_HEARTBEAT);
        ck_assert_uint_eq(rig[i].got[0].message.as.heartbeat.round, 9);
        ck_assert_uint_eq(rig[i].got[0].message.as.heartbeat.match_index, 0);
        ck_assert_uint_eq(rig[i].got[0].message.as.heartbeat.match_term, 0);
        rig_ack(i, 0, 1, 3, 3, 9);
        rig_step(i);
    }
    rig_forget();
    rig_step(0);
    ck_assert_uint_eq(rig_count(GOT(0), RAFT_APPEND_ENTRIES_RESPONSE), 2);
    ck_assert_uint_eq(rig[0].got[0].message.as.ack.round, 9);
}

/* R5: an ack of a round must not wait for the disk after entries. */
TEST(a_heartbeat_that_comes_with_entries_is_a_message_of_its_own)
{
    rig_follow(3);
    rig_publish(0, 1, 8);
    ck_assert_int_eq(rig_heartbeat(0, 1, 1, 9), 0);
    rig_step(0);
    rig_step(1);
    ck_assert_uint_eq(rig[1].got_count, 2);
    ck_assert_uint_eq(rig[1].got[0].message.type, RAFT_HEARTBEAT);
    ck_assert_uint_eq(rig[1].got[1].message.type, RAFT_APPEND_ENTRIES);
}

TEST(a_commit_reaches_its_readers_without_a_message)
{
    rig_follow(3);
    ring_commit(rig[0].ring, 2);
    rig_step(0);
    rig_step(1);
    ck_assert_uint_eq(rig[1].got_count, 1);
    ck_assert_uint_eq(rig[1].got[0].message.as.heartbeat.commit, 2);
    ck_assert_uint_eq(rig[0].sent_count, 0);
}

TEST(an_ack_that_says_nothing_new_is_not_said)
{
    rig_follow(3);
    rig_ack(1, 0, 1, 3, 2, 1);
    rig_step(1);
    rig_step(0);
    rig_ack(1, 0, 1, 3, 2, 1);
    rig_step(1);
    rig_step(0);
    ck_assert_uint_eq(rig_count(GOT(0), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    ck_assert_uint_eq(rig[1].sent_count, 0);
}

TEST(entries_that_came_by_tcp_meanwhile_are_not_pulled_again)
{
    rig_settle();
    rig_role(0, 1, true);
    for (unsigned i = 0; i < 6; i++) rig_publish(0, 1, 8);
    rig_ack(1, 0, 1, 2, 0, 0);
    rig_ack(1, 0, 1, 5, 0, 0);
    rig_step(1);
    ck_assert_uint_eq(rig[1].got_count, 1);
    ck_assert_uint_eq(rig[1].got[0].message.as.append.prev_log_index, 5);
}

TEST(large_entries_come_one_by_one_and_small_ones_together)
{
    rig_follow(3);
    for (unsigned i = 0; i < 5; i++) rig_publish(0, 1, 100 << 10);
    rig_step(1);
    ck_assert_uint_eq(rig_count(GOT(1), RAFT_APPEND_ENTRIES), 1);
    ck_assert_uint_eq(rig[1].got[0].message.as.append.last_index, 8);
    ck_assert_uint_gt(rig[1].got[0].body_bytes, 5 * (100 << 10));
}

TEST(a_ring_that_moves_without_end_keeps_nobody_from_another_one) /* an old leader's or a hostile ring */
{
    rig_follow(1);
    rig_role(2, 2, true);
    for (unsigned i = 0; i < 3; i++) rig_publish(2, 2, 100);
    rig_ack(1, 2, 2, 1, 0, 0);
    struct transport *t = rig[1].transport;
    struct transport_message message;
    unsigned messages = 0, of_the_new_leader = 0;
    for (uint64_t round = 1; ring_beat(rig[0].ring, round), t->ops->next(t, &message); round++) {
        messages++;
        if (message.peer == 2 && message.raft.type == RAFT_APPEND_ENTRIES) of_the_new_leader++;
        t->ops->consume(t);
    }
    t->ops->flush(t);
    ck_assert_uint_eq(of_the_new_leader, 1);
    ck_assert_uint_lt(messages, 16); /* the node's iteration still ends */
}

/* Every entry arrives once, in order, and with the right predecessor. */
TEST(entries_arrive_byte_for_byte_over_many_laps)
{
    struct random r;
    random_seed(&r, unit_seed(0x4c4f43));
    rig_follow(1);
    raft_index last = 1;
    uint64_t rounds = unit_rounds(400);
    for (uint64_t round = 0; round < rounds; round++) {
        uint64_t entries = random_between(&r, 1, 5);
        for (uint64_t i = 0; i < entries; i++) rig_publish(0, 1, (uint32_t)random_below(&r, 20000));
        rig_step(0);
        rig_step(1);
        for (unsigned i = 0; i < rig[1].got_count; i++) {
            const struct rig_message *f = &rig[1].got[i];
            struct ring_slot slot;
            if (f->message.type != RAFT_APPEND_ENTRIES) continue;
            ck_assert_uint_eq(f->message.as.append.prev_log_index, last);
            ck_assert_int_eq(ring_find(rig[0].ring, last + 1, &slot), 0);
            ck_assert_mem_eq(f->body, ring_at(rig[0].ring, slot.pos), f->body_bytes);
            last = f->message.as.append.last_index;
        }
        ck_assert_uint_eq(last, rig[0].last_index);
        rig_ack(1, 0, 1, last, last, 0);
        rig_step(1);
        rig_step(0);
        ring_commit(rig[0].ring, last);
        ring_release(rig[0].ring, last);
        rig_forget();
    }
    ck_assert(rig_status(0, 1).shared_memory);
    ck_assert_uint_eq(rig_status(0, 1).lapped, 0);
}

TEST(lag_is_what_the_reader_has_not_read)
{
    rig_follow(3);
    ck_assert_uint_eq(rig_status(0, 1).lag_bytes, 0);
    rig_publish(0, 1, 8);
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(rig[0].ring, 4, &slot), 0);
    ck_assert_uint_eq(rig_status(0, 1).lag_bytes, slot.bytes);
    ck_assert_uint_eq(rig_status(1, 0).lag_bytes, slot.bytes);
    ck_assert_uint_eq(rig_status(0, 1).read_to, slot.pos);
    rig_step(1);
    ck_assert_uint_eq(rig_status(0, 1).read_to, slot.pos + slot.bytes);
    ck_assert_uint_eq(rig_status(0, 1).lag_bytes, 0);
    ck_assert_uint_eq(rig_status(1, 0).lag_bytes, 0);
}

/* --- falling back to the inner transport, and returning ----------------------------------------------------------- */

static bool goes_beneath(unsigned node, unsigned to, raft_term term)
{
    unsigned before = rig[node].sent_count;
    ck_assert_int_eq(rig_append(node, to, term, 1), 0);
    return rig[node].sent_count > before;
}

TEST(an_ack_that_refuses_goes_beneath_and_so_does_what_follows_until_one_that_matches)
{
    for (unsigned full = 0; full < 2; full++) {
        rig_close();
        rig_open();
        rig_follow(3);
        struct raft_message m = {
            .type = RAFT_APPEND_ENTRIES_RESPONSE, .from = rig_member(1), .to = rig_member(0), .term = 1};
        m.as.ack = (struct raft_append_entries_response){
            .validated_index = 3, .rejected = full == 0, .rejected_index = full == 0 ? 4 : 0, .full = full == 1};
        ck_assert_int_eq(rig_send(1, 0, &m, 0, 0), 0);
        ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
        ck_assert(goes_beneath(0, 1, 1));
        ck_assert(!goes_beneath(0, 2, 1));
        rig_publish(0, 1, 8);
        rig_step(1);
        ck_assert_uint_eq(rig_count(GOT(1), RAFT_APPEND_ENTRIES), 0);
        rig_ack(1, 0, 1, 3, 3, 0);
        ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
        ck_assert(!goes_beneath(0, 1, 1));
        rig_step(1);
        ck_assert_uint_eq(rig_count(GOT(1), RAFT_APPEND_ENTRIES), 1);
    }
}

/* An entry that the node drops silently, for example because of corruption, must not count as delivered. */
TEST(entries_that_the_node_did_not_take_are_the_transports_beneath_again)
{
    rig_follow(3);
    rig_publish(0, 1, 8);
    rig_step(1); /* entry 4 is handed out */
    rig_ack(1, 0, 1, 3, 3, 7);
    ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    ck_assert(goes_beneath(0, 1, 1));
    /* But in the iteration that delivers an entry, an ack may leave before the node has checked that entry. */
    rig_ack(1, 0, 1, 3, 3, 8); /* the pull starts over */
    struct transport_message message;
    ck_assert(rig[1].transport->ops->next(rig[1].transport, &message));
    rig[1].transport->ops->consume(rig[1].transport);
    rig_ack(1, 0, 1, 3, 3, 9);
    ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    ck_assert(!goes_beneath(0, 1, 1));
}

TEST(a_lapped_reader_goes_on_beneath_and_is_counted)
{
    rig_follow(3);
    for (unsigned i = 0; i < 40; i++) { /* more than the ring holds, while node 1 does not read */
        rig_publish(0, 1, 60000);
        ring_commit(rig[0].ring, rig[0].last_index);
        ring_release(rig[0].ring, rig[0].last_index);
    }
    rig_step(1);
    ck_assert_uint_eq(rig_count(GOT(1), RAFT_APPEND_ENTRIES), 0);
    ck_assert(!rig_status(1, 0).shared_memory);
    ck_assert_uint_eq(rig_status(1, 0).lapped, 1);
    ck_assert(goes_beneath(0, 1, 1));
    rig_ack(1, 0, 1, 3, 3, 9); /* still too old */
    ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    rig_ack(1, 0, 1, rig[0].last_index - 1, 3, 9); /* TCP has brought the rest */
    rig_step(1);
    ck_assert_uint_eq(rig_count(GOT(1), RAFT_APPEND_ENTRIES), 1);
    ck_assert(!goes_beneath(0, 1, 1));
    ck_assert_uint_eq(rig_status(0, 1).lapped, 1); /* as the follower reported */
}

/* S2: no ack of a past epoch counts, even if the same node leads again. */
TEST(a_leader_that_steps_down_and_leads_again_takes_no_old_ack)
{
    rig_follow(3);
    rig_ack(1, 0, 1, 3, 3, 4); /* in shared memory; the leader has not read the ack yet */
    rig_role(0, 2, false);
    rig_step(0);
    ck_assert_uint_eq(rig_count(GOT(0), RAFT_APPEND_ENTRIES_RESPONSE), 0);
    rig_role(0, 3, true);
    rig_step(0);
    ck_assert_uint_eq(rig_count(GOT(0), RAFT_APPEND_ENTRIES_RESPONSE), 0);
    ck_assert(goes_beneath(0, 1, 3));
    rig_step(1);
    ck_assert(!rig_status(1, 0).shared_memory);
    rig_ack(1, 0, 1, 3, 3, 4); /* an ack of the old term uses the inner transport */
    ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    rig_publish(0, 3, 8);
    rig_ack(1, 0, 3, 3, 3, 5);
    rig_step(0);
    ck_assert_uint_eq(rig_count(GOT(0), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    ck_assert_uint_eq(rig_last(GOT(0), RAFT_APPEND_ENTRIES_RESPONSE)->message.term, 3);
    rig_step(1);
    ck_assert_uint_eq(rig_last(GOT(1), RAFT_APPEND_ENTRIES)->message.term, 3);
    ck_assert_uint_eq(rig_last(GOT(1), RAFT_APPEND_ENTRIES)->message.as.append.prev_log_term, 1);
}

TEST(an_epoch_that_never_ends_makes_nobody_wait_or_spin)
{
    rig_follow(3);
    ring_epoch_begin(rig[0].ring); /* and the process stops here (S4) */
    rig_step(1);
    rig_step(1);
    ck_assert_uint_eq(rig[1].got_count, 0);
    ck_assert_uint_eq(rig[1].wakes, 0);
    ring_epoch_end(rig[0].ring, 1, true);
}

TEST(a_follower_of_a_higher_term_says_so_beneath)
{
    rig_follow(3);
    rig_ack(1, 0, 2, 0, 0, 0);
    ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    ck_assert(!rig_status(1, 0).shared_memory);
    ck_assert(goes_beneath(0, 1, 1));
}

TEST(hang_up_of_a_reader_gives_its_leader_the_transport_beneath_back)
{
    rig_follow(3);
    rig_hang_up(1, rig_dialled(1, 0));
    ck_assert(goes_beneath(0, 1, 1));
    ck_assert(!goes_beneath(0, 2, 1));
    rig_ack(1, 0, 1, 3, 3, 0);
    ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    rig_step(1);
    ck_assert_uint_eq(rig_dialled(1, 0), LOCAL_CONNECTIONS_MAX); /* not at once */
    rig_now_ns += LOCAL_RETRY_MS * MS;
    rig_settle();
    ck_assert_uint_ne(rig_dialled(1, 0), LOCAL_CONNECTIONS_MAX);
    rig_ack(1, 0, 1, 3, 3, 0);
    ck_assert_uint_eq(rig_count(SENT(1), RAFT_APPEND_ENTRIES_RESPONSE), 1);
    ck_assert(!goes_beneath(0, 1, 1));
}

/* A hang-up suggests that the leader died. Entries left in that leader's ring must not undo this hint. */
TEST(nothing_is_pulled_after_a_hang_up_beneath)
{
    rig_follow(3);
    rig[1].come[rig[1].come_count++] =
        (struct transport_message){.peer = 0, .member_id = rig_member(0), .type = MESSAGE_HANGUP};
    struct transport_message message;
    ck_assert(rig[1].transport->ops->next(rig[1].transport, &message));
    ck_assert_uint_eq(message.type, MESSAGE_HANGUP);
    rig[1].transport->ops->consume(rig[1].transport);
    rig_publish(0, 1, 8);
    rig_step(1);
    ck_assert_uint_eq(rig_count(GOT(1), RAFT_APPEND_ENTRIES), 0);
    ck_assert_uint_eq(rig_dialled(1, 0), LOCAL_CONNECTIONS_MAX);
}

TEST(messages_of_the_transport_beneath_are_handed_on_and_consumed_there)
{
    rig_follow(3);
    rig[1].come[rig[1].come_count++] = (struct transport_message){.peer = 2, .type = MESSAGE_FORWARD};
    rig_publish(0, 1, 8);
    rig_step(1);
    ck_assert_uint_eq(rig[1].got_count, 2);
    ck_assert_uint_eq(rig[1].got[1].type, MESSAGE_FORWARD);
    ck_assert_uint_eq(rig[1].inner_consumed, 1);
    const struct transport_ops *ops = rig[1].transport->ops;
    ck_assert_uint_eq(ops->queued_bytes(rig[1].transport, 2), 102);
    ck_assert(ops->entries_idle(rig[1].transport, 2) && !ops->entries_idle(rig[1].transport, 0));
    ck_assert_uint_eq(ops->frames_refused(rig[1].transport), 7);
    const struct transport_send forward = {.peer = 2, .type = MESSAGE_FORWARD, .body = "x", .body_bytes = 1};
    ck_assert_int_eq(ops->send(rig[1].transport, &forward), 0);
    ck_assert_uint_eq(rig[1].sent[0].type, MESSAGE_FORWARD);
}

/* --- doorbells
 * ---------------------------------------------------------------------------------------------------------- */

static unsigned doorbells_at(unsigned node)
{
    unsigned doorbells = 0;
    for (unsigned c = 0; c < LOCAL_CONNECTIONS_MAX; c++) doorbells += rig[node].connections[c].doorbells;
    return doorbells;
}

TEST(who_sleeps_is_rung_once_and_who_is_awake_is_not)
{
    rig_follow(3);
    for (unsigned i = 0; i < 3; i++) { /* node 1 is asleep */
        rig_publish(0, 1, 8);
        rig_step(0);
    }
    ck_assert_uint_eq(doorbells_at(1), 1);
    struct transport_message message;
    ck_assert(rig[1].transport->ops->next(rig[1].transport, &message)); /* awake, in the middle of an iteration */
    rig[1].transport->ops->consume(rig[1].transport);
    rig_publish(0, 1, 8);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 1);
    ck_assert_uint_gt(rig_status(0, 1).doorbells_spared, 0);
    rig_step(1);
    rig_publish(0, 1, 8);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 2); /* node 1 was asleep again */
    ck_assert_uint_eq(doorbells_at(0), 0);
}

TEST(a_beat_wakes_who_sleeps) /* else the follower would assume that there is no leader */
{
    rig_follow(3);
    ck_assert_int_eq(rig_heartbeat(0, 1, 1, 5), 0);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 1);
}

TEST(a_doorbell_that_the_system_had_no_memory_for_is_rung_by_what_moves_next) /* S7 */
{
    rig_follow(3);
    rig[0].doorbells_refused = true;
    ck_assert_int_eq(rig_heartbeat(0, 1, 1, 5), 0);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 0);
    rig[0].doorbells_refused = false;
    ck_assert_int_eq(rig_heartbeat(0, 1, 1, 6), 0);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 1);
}

static uint64_t leader_flush_within_ns(void)
{
    return rig[0].transport->ops->flush_within_ns(rig[0].transport);
}

/* Entry 4 wakes both followers. Entry 5 follows 500 ns later, and its doorbell for node 2 is put off. */
static void spare_second_follower(void)
{
    rig_follow(3);
    rig[0].spares_followers = true;
    rig_now_ns += LOCAL_SPARE_NS;
    rig_publish(0, 1, 8);
    rig_step(0);
    for (unsigned node = 1; node < RIG_NODES; node++) rig_step(node);
    rig_now_ns += 500;
    rig_publish(0, 1, 8);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 2);
    ck_assert_uint_eq(doorbells_at(2), 1);
}

TEST(a_spared_follower_is_rung_by_the_timer)
{
    spare_second_follower();
    ck_assert_uint_eq(leader_flush_within_ns(), LOCAL_SPARE_NS - 500);
    rig_now_ns += leader_flush_within_ns();
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(2), 2);
    ck_assert_uint_eq(leader_flush_within_ns(), UINT64_MAX);
}

TEST_LOOP(a_spared_follower_is_rung_as_soon_as_the_majority_needs_it, 0, 3)
{
    spare_second_follower();
    if (_i == 0) rig_node_close(1);
    if (_i == 1) rig_ack(2, 0, 1, 4, 4, 0); /* node 1 lags with its flushes */
    if (_i == 2) rig_ack(2, 0, 1, 4, 0, 1); /* or with its read rounds */
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(2), 2);
}

TEST(a_commit_alone_wakes_nobody)
{
    rig_follow(3);
    ring_commit(rig[0].ring, 2);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1) + doorbells_at(2), 0);
}

TEST(an_ack_rings_the_leader_if_it_sleeps)
{
    rig_follow(3);
    rig_step(0);
    rig_ack(1, 0, 1, 3, 1, 0);
    rig_step(1);
    ck_assert_uint_eq(doorbells_at(0), 1);
    rig_ack(1, 0, 1, 3, 2, 0);
    rig_step(1);
    ck_assert_uint_eq(doorbells_at(0), 1); /* the first doorbell is still pending */
    rig_step(0);
    rig_step(1);
    ck_assert_uint_eq(doorbells_at(0), 1); /* there is nothing new */
    rig_ack(1, 0, 1, 3, 3, 0);
    rig_step(1);
    ck_assert_uint_eq(doorbells_at(0), 2);
}

TEST(a_change_of_epoch_rings_those_who_followed_and_nobody_else)
{
    rig_follow(3);
    rig_role(0, 2, false);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1) + doorbells_at(2), 2);
    rig_step(1);
    rig_step(2);
    rig_forget();
    rig_role(0, 3, false);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1) + doorbells_at(2), 0);
}

TEST(a_follower_rings_nobody_when_its_own_ring_moves)
{
    rig_follow(3);
    rig_publish(2, 1, 8);
    rig_step(2);
    ck_assert_uint_eq(doorbells_at(0) + doorbells_at(1), 0);
}

/* S7: no wake-up is lost between the last check and the sleep. */
TEST(what_comes_between_the_look_and_the_sleep_wakes)
{
    struct transport_message message;
    rig_follow(3);
    ck_assert(!rig[1].transport->ops->next(rig[1].transport, &message)); /* node 1 has checked */
    rig_publish(0, 1, 8);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 0); /* node 1 is awake and will check again */
    ck_assert_uint_eq(rig[1].wakes, 0);
    rig[1].transport->ops->flush(rig[1].transport);
    ck_assert_uint_eq(rig[1].wakes, 1);

    rig_step(1);
    rig_forget();
    ck_assert(!rig[0].transport->ops->next(rig[0].transport, &message)); /* the same holds for the leader */
    rig_ack(1, 0, 1, 4, 4, 0);
    rig_step(1);
    ck_assert_uint_eq(doorbells_at(0), 0);
    rig[0].transport->ops->flush(rig[0].transport);
    ck_assert_uint_eq(rig[0].wakes, 1);
}

TEST(a_node_that_polls_is_not_rung_until_it_announces_its_sleep) /* S7 */
{
    struct transport *follower = rig[1].transport;
    rig_follow(3);
    local_poll_enable(follower);
    rig_step(1);
    ck_assert(!local_poll(follower));

    rig_publish(0, 1, 8);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 0);
    ck_assert(local_poll(follower));

    local_poll_end(follower); /* as if the entry had come just after the last poll */
    ck_assert_uint_eq(rig[1].wakes, 1);

    rig_step(1);
    local_poll_end(follower);
    rig_publish(0, 1, 8);
    rig_step(0);
    ck_assert_uint_eq(doorbells_at(1), 1);
}

TEST(polling_does_not_report_messages_that_the_node_has_left_unread)
{
    struct transport *follower = rig[1].transport;
    rig_follow(3);
    local_poll_enable(follower);
    rig_step(1);

    rig_publish(0, 1, 8);
    follower->ops->flush(follower);
    ck_assert(!local_poll(follower));
    local_poll_end(follower);
    ck_assert_uint_eq(rig[1].wakes, 0);
}

/* When the core has no space, the node leaves messages unread and returns later. A wake-up would cause a busy loop. */
TEST(a_node_that_leaves_messages_lying_is_not_woken_for_them)
{
    rig_follow(3);
    rig_publish(0, 1, 8);
    rig[1].transport->ops->flush(rig[1].transport); /* an iteration that asks for nothing */
    ck_assert_uint_eq(rig[1].wakes, 0);
    struct transport_message message;
    rig_publish(0, 1, 8);
    ck_assert(rig[1].transport->ops->next(rig[1].transport, &message)); /* an iteration that asks for one message */
    rig[1].transport->ops->consume(rig[1].transport);
    rig_publish(0, 1, 8);
    rig[1].transport->ops->flush(rig[1].transport);
    ck_assert_uint_eq(rig[1].wakes, 0);
    rig_step(1);
    ck_assert_uint_eq(rig_last(GOT(1), RAFT_APPEND_ENTRIES)->message.as.append.last_index, 6);
}

/* --- garbage (S5) --------------------------------------------------------------------------------------------------------- */

/* Connect a fake follower to node 0. The test may write anything to the page. Returns the connection at node 0. */
static unsigned unidentified(unsigned connection, struct ring_reader_page **ret_page)
{
    const struct local_handshake handshake = {.kind = LOCAL_FOLLOWER,
                                              .cluster_id = RIG_CLUSTER,
                                              .member_id = rig_member(1),
                                              .boot = 11,
                                              .wanted_id = rig_member(0),
                                              .wanted_boot = 10};
    struct local_reply reply;
    struct local_grant grant;
    ck_assert_int_eq(rig[0].link_owner.judge(rig[0].link_owner.context, connection, &handshake, &reply, &grant), 0);
    ck_assert_int_eq(ring_reader_page_map(grant.page_fd, ret_page), 0);
    return connection;
}

TEST(a_page_full_of_garbage_makes_acks_for_the_core_to_refuse_and_nothing_else)
{
    struct random r;
    struct ring_reader_page *page;
    random_seed(&r, unit_seed(0x47415242));
    rig_role(0, 1, true);
    for (unsigned i = 0; i < 3; i++) rig_publish(0, 1, 8);
    rig[1].listen_refused = rig[2].listen_refused = true;
    rig_now_ns += LOCAL_LOOK_MS * MS;
    rig_step(0);
    rig_forget();
    unsigned connection = unidentified(50, &page);
    rig[0].connections[connection].used = true; /* the fake follower is no rig node; nobody reads its doorbells */
    rig[0].connections[connection].granted = true;
    rig[0].connections[connection].node = 2;
    uint64_t rounds = unit_rounds(20000);
    for (uint64_t i = 0; i < rounds; i++) {
        ring_word *words = (ring_word *)(void *)page;
        for (unsigned w = 0; w < sizeof *page / sizeof *words; w++)
            atomic_store(&words[w], random_chance(&r, 1, 3)   ? ring_epoch(rig[0].ring)
                                    : random_chance(&r, 1, 2) ? random_below(&r, 5)
                                                              : random_u64(&r));
        rig_step(0);
        (void)rig_status(0, 1);
        (void)goes_beneath(0, 1, 1);
        ck_assert_uint_le(rig[0].got_count, 1);
        if (rig[0].got_count > 0) ck_assert_uint_eq(rig[0].got[0].message.from, rig_member(1));
        rig_forget();
    }
    ring_reader_page_unmap(page);
    rig[0].link_owner.ended(rig[0].link_owner.context, connection, "");
    rig[0].connections[connection].used = false;
}

TEST(a_grant_that_is_no_ring_or_another_ones_is_refused_and_its_descriptors_are_closed)
{
    rig[0].listen_refused = true; /* node 0 accepts only connections that the test passes in */
    rig[0].status[2].connected_out = false;
    rig_settle();
    unsigned dialled = rig_dialled(1, 2);
    ck_assert_uint_ne(dialled, LOCAL_CONNECTIONS_MAX);
    rig_hang_up(1, dialled);
    int before = dup(0);
    close(before);
    for (unsigned i = 0; i < 6; i++) {
        int page_fd;
        const struct ring_reader_page *page;
        rig_now_ns += LOCAL_RETRY_MS * MS;
        rig_step(1); /* dials node 2 anew */
        unsigned connection = rig_dialled(1, 2);
        ck_assert_uint_ne(connection, LOCAL_CONNECTIONS_MAX);
        struct local_reply reply = {.cluster_id = RIG_CLUSTER, .member_id = rig_member(2), .boot = 12};
        ck_assert_int_eq(ring_reader_page_make(&page_fd, &page), 0);
        struct local_grant grant = {.ring_fd = dup(ring_fd(rig[2].ring)), .page_fd = page_fd};
        if (i == 0) reply.cluster_id++;
        if (i == 1) reply.member_id++;
        if (i == 2) reply.boot++;
        if (i == 3) { /* another member's ring */
            close(grant.ring_fd);
            grant.ring_fd = dup(ring_fd(rig[0].ring));
        }
        if (i == 4) { /* no ring */
            close(grant.ring_fd);
            grant.ring_fd = memfd_create("nothing", MFD_CLOEXEC);
        }
        if (i == 5) { /* no page */
            close(grant.page_fd);
            grant.page_fd = memfd_create("nothing", MFD_CLOEXEC);
        }
        ck_assert_int_ne(rig[1].link_owner.granted(rig[1].link_owner.context, connection, &reply, &grant), 0);
        rig[1].connections[connection].used = false;
        ring_reader_page_unmap(page);
        int after = dup(0);
        close(after);
        ck_assert_int_eq(after, before);
    }
}

TEST(whoever_is_handed_a_ring_cannot_write_it)
{
    void *page = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, ring_fd(rig[0].ring), 0);
    ck_assert_ptr_eq(page, MAP_FAILED);
    ck_assert_int_eq(errno, EPERM);
}

/* --- observers --------------------------------------------------------------------------------------------------------- */

TEST(observers_are_bounded_and_take_no_followers_place)
{
    rig_settle();
    const struct local_handshake handshake = {
        .kind = LOCAL_OBSERVER, .cluster_id = RIG_CLUSTER, .wanted_id = rig_member(0)};
    struct local_reply reply;
    struct local_grant grant;
    for (unsigned i = 0; i <= LOCAL_OBSERVERS_MAX; i++) {
        int rc = rig[0].link_owner.judge(rig[0].link_owner.context, 30 + i, &handshake, &reply, &grant);
        ck_assert_int_eq(rc, i < LOCAL_OBSERVERS_MAX ? 0 : LOCKSTEP_EFULL);
    }
    rig_role(0, 1, true);
    for (unsigned i = 0; i < 3; i++) rig_publish(0, 1, 8);
    rig_ack(1, 0, 1, 2, 2, 0);
    ck_assert(!goes_beneath(0, 1, 1));
    for (unsigned i = 0; i < LOCAL_OBSERVERS_MAX; i++) rig[0].link_owner.ended(rig[0].link_owner.context, 30 + i, "");
}

/* Add an accepted observer connection that has no process at its other end. */
static void observer_come(unsigned connection)
{
    const struct local_handshake handshake = {
        .kind = LOCAL_OBSERVER, .cluster_id = RIG_CLUSTER, .wanted_id = rig_member(0)};
    struct local_reply reply;
    struct local_grant grant;
    ck_assert_int_eq(rig[0].link_owner.judge(rig[0].link_owner.context, connection, &handshake, &reply, &grant), 0);
    rig[0].connections[connection] = (struct rig_connection){.used = true};
}

static struct transport_observers observers(void)
{
    struct transport_observers o;
    rig[0].transport->ops->observers(rig[0].transport, &o);
    return o;
}

TEST(observers_are_counted_with_what_they_say_of_themselves)
{
    const struct local_handshake handshake = {
        .kind = LOCAL_OBSERVER, .cluster_id = RIG_CLUSTER, .wanted_id = rig_member(0)};
    struct local_reply reply;
    struct local_grant grant;
    struct ring_reader_page *pages[2];
    struct ring_status ring;
    rig_settle();
    rig_role(0, 1, true);
    for (unsigned i = 0; i < 3; i++) rig_publish(0, 1, 8);
    ck_assert_uint_eq(observers().count, 0);
    for (unsigned i = 0; i < 2; i++) {
        ck_assert_int_eq(rig[0].link_owner.judge(rig[0].link_owner.context, 30 + i, &handshake, &reply, &grant), 0);
        ck_assert_int_eq(ring_reader_page_map(grant.page_fd, &pages[i]), 0);
    }
    ring_status_read(rig[0].ring, &ring);
    ck_assert_uint_eq(observers().count, 2);
    ck_assert_uint_eq(observers().lag_bytes, ring.tail); /* neither has read anything */
    ring_word_store(&pages[0]->position, ring.tail - 8);
    ring_word_store(&pages[1]->position, ring.tail - 64);
    ck_assert_uint_eq(observers().lag_bytes, 64); /* the slowest observer's lag */
    ring_word_store(&pages[1]->position, UINT64_MAX);
    ck_assert_uint_eq(observers().lag_bytes, 8);
    ring_word_store(&pages[0]->lapped, 3);
    ring_word_store(&pages[1]->lapped, 4);
    ck_assert_uint_eq(observers().lapped, 7);
    ck_assert_uint_eq(rig_status(0, 1).lapped, 0); /* not counted for a member */
    rig[0].link_owner.ended(rig[0].link_owner.context, 31, "");
    ck_assert_uint_eq(observers().count, 1);
    ck_assert_uint_eq(observers().lapped, 7); /* the count outlives the observer */
    rig[0].link_owner.ended(rig[0].link_owner.context, 30, "");
    ck_assert_uint_eq(observers().count, 0);
    ck_assert_uint_eq(observers().lag_bytes, 0);
    ck_assert_uint_eq(observers().lapped, 7);
    for (unsigned i = 0; i < 2; i++) ring_reader_page_unmap(pages[i]);
}

static int observer_asks(unsigned connection, raft_index index)
{
    uint8_t packet[LOCAL_ASK_BYTES];
    local_ask_write(&(struct local_ask){.index = index}, packet);
    return rig[0].link_owner.packet(rig[0].link_owner.context, connection, packet, sizeof packet);
}

static raft_index asked(uint64_t *ret_ticket)
{
    struct transport_question question;
    if (!rig[0].transport->ops->asked(rig[0].transport, &question)) return 0;
    *ret_ticket = question.ticket;
    return question.ask.index;
}

TEST(observers_have_one_question_each_and_turns) /* S6 */
{
    uint64_t first, second, third;
    rig_settle();
    observer_come(30);
    observer_come(31);
    ck_assert_int_eq(observer_asks(30, 5), 0);
    ck_assert_uint_eq(asked(&first), 5);
    ck_assert_uint_eq(asked(&second), 0); /* the first question is still open */
    ck_assert_int_eq(observer_asks(30, 6), LOCKSTEP_EPROTO);
    rig[0].transport->ops->answer(rig[0].transport, first, "answer", 6);
    ck_assert_uint_eq(rig[0].packets, 1);
    ck_assert_int_eq(observer_asks(30, 7), 0);
    ck_assert_int_eq(observer_asks(31, 8), 0);
    ck_assert_uint_eq(asked(&second), 8); /* observer 31 has the next iteration */
    ck_assert_uint_eq(asked(&third), 7);
    ck_assert(first != second && second != third && first != third);
    rig[0].link_owner.ended(rig[0].link_owner.context, 31, "");
    rig[0].connections[31].used = false;
    rig[0].transport->ops->answer(rig[0].transport, second, "answer", 6);
    ck_assert_uint_eq(rig[0].packets, 1); /* the answer to the closed connection is dropped */
    rig[0].send_refused = true;
    rig[0].transport->ops->answer(rig[0].transport, third, "answer", 6);
    ck_assert(rig[0].connections[30].used); /* connections are closed only during an iteration */
    rig_step(0);
    ck_assert(!rig[0].connections[30].used); /* an observer that takes no answer is disconnected */
    observer_come(30);
    ck_assert_int_eq(observer_asks(30, 9), 0); /* the place is free again, without old state */
    ck_assert_uint_eq(asked(&first), 9);
    rig[0].link_owner.ended(rig[0].link_owner.context, 30, "");
    rig[0].connections[30].used = false;
}

TEST(packets_of_members_and_those_that_are_no_questions_are_nonsense)
{
    uint8_t packet[LOCAL_ASK_BYTES + 8] = {0};
    rig_settle();
    unsigned member = rig_dialled(1, 0);
    ck_assert_uint_ne(member, LOCAL_CONNECTIONS_MAX);
    ck_assert_int_eq(observer_asks(rig[1].connections[member].connection, 1), LOCKSTEP_EPROTO);
    ck_assert_int_eq(observer_asks(member, 1), LOCKSTEP_EPROTO);
    observer_come(30);
    for (unsigned i = 0; i < LOCAL_ASK_BYTES; i++) { /* the number may be anything */
        local_ask_write(&(struct local_ask){.index = i == 24 ? 0 : 1, .position = i == 24 ? 0 : i == 16}, packet);
        if (i < 8 || i >= 36) packet[i] ^= 0x40;
        bool good = i >= 8 && i != 16 && i != 24 && i < 36;
        int rc = rig[0].link_owner.packet(rig[0].link_owner.context, 30, packet, LOCAL_ASK_BYTES);
        ck_assert_msg((rc == 0) == good, "byte %u: %d", i, rc);
        uint64_t ticket;
        if (good) ck_assert_uint_eq(asked(&ticket), 1);
        if (good) rig[0].transport->ops->answer(rig[0].transport, ticket, "answer", 6);
    }
    local_ask_write(&(struct local_ask){.index = 1}, packet);
    const size_t counts[] = {2, LOCAL_ASK_BYTES - 1, LOCAL_ASK_BYTES + 1, sizeof packet};
    for (unsigned i = 0; i < 4; i++)
        ck_assert_int_ne(rig[0].link_owner.packet(rig[0].link_owner.context, 30, packet, counts[i]), 0);
    rig[0].link_owner.ended(rig[0].link_owner.context, 30, "");
    rig[0].connections[30].used = false;
}
