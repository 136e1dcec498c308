/* SPDX-License-Identifier: Apache-2.0 */
/* test_tcp.c - peers over loopback: messages arrive whole and in order; hostile input is bounded and counted. */
#include "base/dial.h"
#include "tests/unit/transport/ends.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "proto/peer/header.h"
#include "tests/support/unit.h"
#include "transport/peer_message.h"
#include "transport/tcp/internal.h"

static struct ends ends;

static void set_up(void)
{
    ends_open(&ends, 2);
}

static void tear_down(void)
{
    ends_close(&ends);
}

TEST_FIXTURE(set_up, tear_down);

struct expected {
    const struct end *end;
    unsigned messages;
};

static bool messages_arrived(struct ends *unused, const void *context)
{
    (void)unused;
    const struct expected *expected = context;
    return end_whole_messages(expected->end) >= expected->messages;
}

static bool arrive(const struct end *end, unsigned messages)
{
    return ends_run(&ends, messages_arrived, &(struct expected){end, messages});
}

static struct raft_message heartbeat(unsigned from, unsigned to, uint64_t round)
{
    struct raft_message message = {.type = RAFT_HEARTBEAT, .from = end_member(from), .to = end_member(to), .term = 3};
    message.as.heartbeat.round = round;
    return message;
}

TEST(both_ends_connect_and_know_each_others_member_id)
{
    ends_connect(&ends);
    ck_assert_uint_eq(end_status(&ends.end[0], 1).member_id, end_member(1));
    ck_assert_uint_eq(end_status(&ends.end[1], 0).member_id, end_member(0));
    unit_assert_text(end_status(&ends.end[0], 1).reason, "");
    ck_assert_uint_gt(ends.end[0].wakes, 0);
    ck_assert_uint_eq(ends.end[0].connections[1], 2); /* one in each direction */
}

static bool first_end_connects_or_rejects_both_ways(struct ends *unused, const void *context)
{
    (void)unused, (void)context;
    if (ends.end[0].connections[1] > 0) return true;

    return strstr(ends.end[0].log, "peer connection rejected: user") != NULL &&
           strstr(ends.end[0].log, "is rejected: user") != NULL;
}

TEST(a_user_who_is_not_admitted_gets_no_connection_in_either_direction) /* TL5 */
{
    struct local_users users = {0};
    struct tcp_options options = end_options(&ends.end[0]);
    char why[256];
    options.users = &users;
    ck_assert_int_eq(tcp_open(&options, &ends.end[0].transport, why, sizeof why), 0);
    end_open(&ends.end[1]);

    ck_assert_msg(ends_run(&ends, first_end_connects_or_rejects_both_ways, NULL), "%s", ends.end[0].log);
    ck_assert_uint_eq(ends.end[0].connections[1], 0);
    ck_assert_ptr_nonnull(strstr(ends.end[0].log, "allow_users"));

    users = (struct local_users){.count = 1, .ids = {geteuid()}};
    ck_assert(ends_run(&ends, ends_connected, NULL));
}

TEST(messages_of_all_types_arrive_in_order_with_their_sender)
{
    ends_connect(&ends);
    struct raft_message message = heartbeat(0, 1, 99);
    ck_assert_int_eq(end_send_body(&ends.end[0], 1, MESSAGE_BOOTSTRAP, "bootstrapped", 4), 0);
    ck_assert_int_eq(end_send(&ends.end[0], 1, &message), 0);
    ck_assert_int_eq(end_send_body(&ends.end[0], 1, MESSAGE_FORWARD, "put a 1", 7), 0);
    const struct transport_send two_parts = {
        .peer = 1, .type = MESSAGE_FORWARD_REPLY, .body = "he", .body_bytes = 2, .more = "ad", .more_bytes = 2};
    ck_assert_int_eq(ends.end[0].transport->ops->send(ends.end[0].transport, &two_parts), 0);
    ck_assert(arrive(&ends.end[1], 4));
    const struct ends_message *f = ends.end[1].messages;
    ck_assert_uint_eq(f[0].type, MESSAGE_BOOTSTRAP);
    ck_assert_mem_eq(f[0].body, "bootstrapped", 4);
    ck_assert_uint_eq(f[1].type, MESSAGE_RAFT);
    ck_assert_uint_eq(f[1].message.as.heartbeat.round, 99);
    ck_assert_uint_eq(f[1].message.term, 3);
    ck_assert_uint_eq(f[2].type, MESSAGE_FORWARD);
    ck_assert_uint_eq(f[2].body_bytes, 7);
    ck_assert_uint_eq(f[3].type, MESSAGE_FORWARD_REPLY);
    ck_assert_mem_eq(f[3].body, "head", 4);
    for (unsigned i = 0; i < 4; i++) {
        ck_assert_uint_eq(f[i].peer, 0);
        ck_assert_uint_eq(f[i].member_id, end_member(0));
    }
}

TEST(send_to_a_peer_that_is_not_connected_is_refused)
{
    end_open(&ends.end[0]);
    struct raft_message message = heartbeat(0, 1, 1);
    ck_assert_int_eq(end_send(&ends.end[0], 1, &message), LOCKSTEP_EUNREACHABLE);
}

TEST(entries_sent_from_the_ring_arrive_byte_for_byte_over_many_wraps)
{
    struct random r;
    random_seed(&r, unit_seed(0x52494e47));
    ends_connect(&ends);
    struct end *from = &ends.end[0];
    uint64_t rounds = unit_rounds(300);
    for (uint64_t round = 0; round < rounds; round++) {
        raft_index first = from->last_index + 1;
        uint64_t entries = random_between(&r, 1, 4);
        for (uint64_t i = 0; i < entries; i++)
            ck_assert_int_eq(end_publish(from, (uint32_t)random_below(&r, 30000)), 0);
        ck_assert_int_eq(end_append(from, 1, first, from->last_index), 0);
        ck_assert(arrive(&ends.end[1], 1));
        const struct ends_message *f = &ends.end[1].messages[ends.end[1].message_count - 1];
        struct ring_slot slot;
        ck_assert_int_eq(ring_find(from->ring, first, &slot), 0);
        ck_assert_uint_eq(f->message.as.append.last_index, from->last_index);
        ck_assert_mem_eq(f->body, ring_at(from->ring, slot.pos), f->body_bytes);
        end_forget(&ends.end[1]);
        ring_commit(from->ring, from->last_index);
        ring_release(from->ring, from->last_index);
    }
}

TEST(entries_are_sent_from_their_parts_which_may_move_until_they_are_idle)
{
    enum { PART_BYTES = 1000, PARTS = ENTRY_BYTES_MAX / PART_BYTES, BYTES = PARTS * PART_BYTES };
    static uint8_t scattered[PARTS][PART_BYTES + 8], copy[BYTES];
    static struct iovec parts[PARTS];
    ends_connect(&ends);
    struct transport *t = ends.end[0].transport;
    for (size_t i = 0; i < BYTES; i++) copy[i] = (uint8_t)(i % 251);
    for (size_t i = 0; i < PARTS; i++)
        parts[i] = (struct iovec){memcpy(scattered[i], copy + i * PART_BYTES, PART_BYTES), PART_BYTES};
    struct raft_message message = {.type = RAFT_APPEND_ENTRIES, .from = end_member(0), .to = end_member(1), .term = 1};
    const struct transport_send send = {
        .peer = 1, .type = MESSAGE_RAFT, .raft = &message, .entries = parts, .entries_bytes = BYTES};
    ck_assert_int_eq(t->ops->send(t, &send), 0);
    ck_assert(!t->ops->entries_idle(t, 1));
    ck_assert_uint_eq(t->ops->queued_bytes(t, 1), BYTES);

    t->ops->flush(t); /* as much as the socket takes */
    for (size_t i = 0; i < PARTS; i++) parts[i].iov_base = copy + i * PART_BYTES;
    memset(scattered, 0, sizeof scattered);
    ck_assert(arrive(&ends.end[1], 1));
    ck_assert(t->ops->entries_idle(t, 1));
    ck_assert_uint_eq(t->ops->queued_bytes(t, 1), 0);
    const struct ends_message *f = &ends.end[1].messages[ends.end[1].message_count - 1];
    ck_assert_uint_eq(f->body_bytes, BYTES);
    ck_assert_mem_eq(f->body, copy, BYTES);
}

static bool is_queued(struct ends *unused, const void *context)
{
    (void)unused;
    struct transport *t = ends.end[0].transport;
    (void)context;
    return t->ops->queued_bytes(t, 1) > 0;
}

/* The peer takes no messages. The peer's buffer, the socket and our queue fill in turn; then a send returns EFULL. The
 * queued bytes stay pinned, so the ring refuses claims that would overwrite them. */
TEST(queue_of_a_deaf_peer_is_bounded_and_pins_the_ring)
{
    ends.queued_bytes_max = 512 << 10;
    ends_connect(&ends);
    struct end *from = &ends.end[0];
    ends.end[1].deaf = true;
    unsigned sent = 0;
    ck_assert_int_eq(end_publish(from, 200 << 10), 0);
    int rc = 0;
    while (sent < 2000 && (rc = end_append(from, 1, 1, 1)) == 0) {
        sent++;
        ends_run_ms(&ends, 0);
        uv_run(&ends.loop, UV_RUN_NOWAIT);
    }
    /* Run no iteration now: if the kernel was only slow to move bytes, the socket would take the queued bytes. */
    ck_assert_int_eq(rc, LOCKSTEP_EFULL);
    ck_assert_uint_eq(end_status(from, 1).messages_dropped, 1);
    ck_assert(is_queued(&ends, NULL));
    ck_assert_uint_le(from->transport->ops->queued_bytes(from->transport, 1), ends.queued_bytes_max);

    ring_commit(from->ring, 1);
    ring_release(from->ring, 1); /* the head may pass entry 1, but the pin protects the bytes */
    int full = 0;
    for (unsigned i = 0; i < 20 && full == 0; i++) {
        full = end_publish(from, 100 << 10);
        if (full != 0) break;
        ring_commit(from->ring, from->last_index);
        ring_release(from->ring, from->last_index);
    }
    ck_assert_int_eq(full, LOCKSTEP_EFULL);

    ends.end[1].deaf = false;
    ck_assert(arrive(&ends.end[1], sent));
    for (unsigned i = 0; i < ends.end[1].message_count; i++) {
        const struct ends_message *f = &ends.end[1].messages[i];
        struct entry_header header;
        if (f->partial) continue;
        ck_assert_int_eq(entry_header_read(f->body, f->body_bytes, &header), 0);
        ck_assert_int_eq(entry_body_check(f->body, &header), 0);
    }
    ck_assert_int_eq(end_publish(from, 100 << 10), 0); /* written: nothing is pinned any more */
}

TEST(one_entry_larger_than_the_queue_is_still_taken)
{
    ends.queued_bytes_max = 1000;
    ends_connect(&ends);
    ck_assert_int_eq(end_publish(&ends.end[0], 50000), 0);
    ck_assert_int_eq(end_append(&ends.end[0], 1, 1, 1), 0);
    ck_assert_int_eq(end_append(&ends.end[0], 1, 1, 1), LOCKSTEP_EFULL);
    ck_assert(arrive(&ends.end[1], 1));
    ck_assert_int_eq(end_append(&ends.end[0], 1, 1, 1), 0);
}

TEST(large_message_is_announced_again_and_again_until_it_is_whole)
{
    ends_connect(&ends);
    ends.end[1].deaf = true;
    uint8_t *entries = calloc(1, ENTRY_BYTES_MAX);
    struct raft_message message = {.type = RAFT_APPEND_ENTRIES, .from = end_member(0), .to = end_member(1), .term = 9};
    const struct transport_send send = {.peer = 1,
                                        .type = MESSAGE_RAFT,
                                        .raft = &message,
                                        .entries = &(struct iovec){entries, ENTRY_BYTES_MAX},
                                        .entries_bytes = ENTRY_BYTES_MAX};
    struct transport *t = ends.end[0].transport;
    ck_assert_int_eq(t->ops->send(t, &send), 0);
    ends.end[1].deaf = false;
    ck_assert(arrive(&ends.end[1], 1));
    const unsigned last = ends.end[1].message_count - 1;
    ck_assert_uint_ge(last, 2); /* an iteration reads only a part of such an entry */
    for (unsigned i = 0; i < last; i++) {
        ck_assert(ends.end[1].messages[i].partial);
        ck_assert_uint_eq(ends.end[1].messages[i].message.term, 9);
        ck_assert_uint_eq(ends.end[1].messages[i].body_bytes, 0);
    }
    ck_assert_uint_eq(ends.end[1].messages[last].body_bytes, ENTRY_BYTES_MAX);
    free(entries);
}

static bool not_connected(struct ends *unused, const void *context)
{
    (void)unused;
    (void)context;
    return !end_status(&ends.end[0], 1).connected_out && !end_status(&ends.end[0], 1).connected_in;
}

static bool is_connected_out(struct ends *unused, const void *context)
{
    (void)unused;
    (void)context;
    return end_status(&ends.end[0], 1).connected_out;
}

static bool has_lost_n1(struct ends *unused, const void *context)
{
    (void)unused;
    (void)context;
    return !end_status(&ends.end[1], 0).connected_in;
}

TEST(restarted_peer_is_dialled_again_and_the_queue_starts_empty)
{
    ends_connect(&ends);
    end_close(&ends.end[1]);
    ck_assert(ends_run(&ends, not_connected, NULL));
    ck_assert_uint_gt(strlen(end_status(&ends.end[0], 1).reason), 0);
    uint64_t from_ns = uv_hrtime();
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, ends_connected, NULL));
    ck_assert_uint_lt(uv_hrtime() - from_ns, UINT64_C(1500000000));
    struct raft_message message = heartbeat(0, 1, 5);
    ck_assert_int_eq(end_send(&ends.end[0], 1, &message), 0);
    ck_assert(arrive(&ends.end[1], 1));
    ck_assert_uint_eq(ends.end[1].messages[0].message.as.heartbeat.round, 5);
}

/* The kernel of a stopped or hanging process acknowledges bytes until the buffer is full; then nothing moves. */
TEST(peer_that_stops_reading_is_given_up_within_seconds)
{
    int listener = unit_listen(ends.end[1].port);
    fcntl(listener, F_SETFL, O_NONBLOCK);
    end_open(&ends.end[0]);
    int fd = -1;
    while (fd < 0) {
        ends_run_ms(&ends, 1);
        fd = accept(listener, NULL, NULL);
    }
    uint8_t message[PEER_HEADER_BYTES + PEER_HANDSHAKE_REPLY_BYTES];
    struct peer_handshake_reply reply = {.accepted = true,
                                         .handshake = {.format_level = FORMAT_LEVEL, .cluster_id = 7, .name = "n2"}};
    peer_handshake_reply_write(&reply, message + PEER_HEADER_BYTES);
    peer_header_seal(message, MESSAGE_HANDSHAKE_REPLY, 0, PEER_HANDSHAKE_REPLY_BYTES, 0, 0);
    for (uint8_t byte; recv(fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT) != 1;) ends_run_ms(&ends, 1); /* n1's handshake */
    ck_assert_int_eq(send(fd, message, sizeof message, MSG_NOSIGNAL), (ssize_t)sizeof message);
    ck_assert(ends_run(&ends, is_connected_out, NULL));

    ck_assert_int_eq(end_publish(&ends.end[0], 200 << 10), 0);
    int rc = 0;
    for (unsigned i = 0; i < 1000 && rc == 0; i++) {
        rc = end_append(&ends.end[0], 1, 1, 1);
        ends_run_ms(&ends, 0);
    }
    ck_assert_int_eq(rc, LOCKSTEP_EFULL);
    ck_assert(ends_user_timeout.ms > 0 && ends_user_timeout.ms <= 5000);
    ends_user_timeout_expire();
    ck_assert(ends_run(&ends, not_connected, NULL));
    ck_assert_ptr_nonnull(strstr(end_status(&ends.end[0], 1).reason, "timed out"));
    ck_assert_uint_eq(ends.end[0].transport->ops->queued_bytes(ends.end[0].transport, 1), 0);
    close(fd);
    close(listener);
}

TEST(last_words_of_a_peer_that_closes_are_still_read) /* a leader hands over, then exits */
{
    ends_connect(&ends);
    struct raft_message message = {.type = RAFT_TIMEOUT_NOW, .from = end_member(0), .to = end_member(1), .term = 2};
    ck_assert_int_eq(end_send(&ends.end[0], 1, &message), 0);
    ends.end[0].transport->ops->flush(ends.end[0].transport);
    end_close(&ends.end[0]);
    ends.end[1].deaf = true;
    ck_assert(ends_run(&ends, has_lost_n1, NULL));
    ends.end[1].deaf = false;
    ck_assert(arrive(&ends.end[1], 1));
    ck_assert_uint_eq(ends.end[1].messages[0].message.type, RAFT_TIMEOUT_NOW);
}

static unsigned hangups(const struct end *end)
{
    unsigned count = 0;
    for (unsigned i = 0; i < end->message_count; i++) count += end->messages[i].type == MESSAGE_HANGUP;
    return count;
}

TEST(hang_up_of_a_peer_is_handed_out_once_after_its_last_message) /* the peer's process died */
{
    ends_connect(&ends);
    ends.end[1].deaf = true;
    struct raft_message message = heartbeat(0, 1, 1);
    for (unsigned i = 0; i < 100; i++) ck_assert_int_eq(end_send(&ends.end[0], 1, &message), 0);
    ends.end[0].transport->ops->flush(ends.end[0].transport);
    end_close(&ends.end[0]);
    ck_assert(ends_run(&ends, has_lost_n1, NULL));
    ends.end[1].deaf = false;
    ck_assert(arrive(&ends.end[1], 101));
    ends_run_ms(&ends, 50);
    ck_assert_uint_eq(ends.end[1].message_count, 101);
    ck_assert_uint_eq(hangups(&ends.end[1]), 1);
    const struct ends_message *last = &ends.end[1].messages[100];
    ck_assert_uint_eq(last->type, MESSAGE_HANGUP);
    ck_assert_uint_eq(last->peer, 0);
    ck_assert_uint_eq(last->member_id, end_member(0));
    ck_assert_uint_eq(last->body_bytes, 0);
    end_open(&ends.end[0]);
    ck_assert(ends_run(&ends, ends_connected, NULL));
    ck_assert_int_eq(end_send(&ends.end[0], 1, &message), 0);
    ck_assert(arrive(&ends.end[1], 102));
    ck_assert_uint_eq(ends.end[1].messages[101].type, MESSAGE_RAFT);
}

static bool has_reason(struct ends *unused, const void *context)
{
    (void)unused;
    return strstr(end_status(&ends.end[0], 1).reason, context) != NULL;
}

TEST(refused_handshake_is_answered_with_the_reason)
{
    ends.end[1].refuse = "n1 belongs to cluster \"other\"";
    end_open(&ends.end[0]);
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, has_reason, "n1 belongs to cluster \"other\""));
    ck_assert(!end_status(&ends.end[0], 1).connected_out);
    ck_assert_uint_gt(ends.end[1].transport->ops->frames_refused(ends.end[1].transport), 0);
}

TEST(dialler_judges_who_answers_too)
{
    ends.end[0].refuse = "n2 is not what it was";
    end_open(&ends.end[0]);
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, has_reason, "n2 is not what it was"));
    ck_assert(!end_status(&ends.end[0], 1).connected_out);
}

TEST(address_where_another_node_answers_is_named)
{
    char why[256], third[64];
    struct tcp_options options = end_options(&ends.end[0]);
    snprintf(third, sizeof third, "%s", options.peers[1].address);
    options.peer_count = 3;
    options.peers[2].name = "n3";
    options.peers[2].address = third; /* the address of n2 */
    ck_assert_int_eq(tcp_open(&options, &ends.end[0].transport, why, sizeof why), 0);
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, ends_connected, NULL));
    UNIT_WAIT_UNTIL(strstr(end_status(&ends.end[0], 2).reason, "answers as node n2, not n3"), ends_run_ms(&ends, 0));
}

TEST(new_handshake_is_sent_on_new_connections)
{
    ends_connect(&ends);
    struct transport_handshake handshake = end_options(&ends.end[0]).handshake;
    handshake.member_id = 0x77;
    ends.end[0].transport->ops->handshake_set(ends.end[0].transport, &handshake);
    ck_assert(!end_status(&ends.end[0], 1).connected_out);
    ck_assert(ends_run(&ends, ends_connected, NULL));
    ck_assert_uint_eq(end_status(&ends.end[1], 0).member_id, 0x77);
}

static bool lost_both_ways(struct ends *unused, const void *context)
{
    (void)unused;
    (void)context;
    struct transport_peer_status status = end_status(&ends.end[1], 0);
    return !status.connected_in && !status.connected_out;
}

TEST(peers_come_and_go_while_it_runs) /* members are added and removed */
{
    ends_connect(&ends);
    struct transport *t = ends.end[0].transport;
    char address[64];
    snprintf(address, sizeof address, "127.0.0.1:%d", ends.end[1].port);
    struct raft_message message = {.type = RAFT_TIMEOUT_NOW, .from = end_member(0), .to = end_member(1)};
    ck_assert_int_eq(t->ops->peer_set(t, 1, "n2", address), 0); /* the same again: nothing happens */
    ck_assert(end_status(&ends.end[0], 1).connected_out);

    ends.end[0].refuse = "n2 is no member any more";
    ck_assert_int_eq(t->ops->peer_set(t, 1, "", ""), 0);
    ck_assert_int_eq(end_send(&ends.end[0], 1, &message), LOCKSTEP_EUNREACHABLE);
    ck_assert(ends_run(&ends, lost_both_ways, NULL));
    struct transport_peer_status status = end_status(&ends.end[1], 0);
    ck_assert(!status.connected_out);

    ends.end[0].refuse = NULL;
    ck_assert_int_eq(t->ops->peer_set(t, 1, "n2", address), 0);
    ck_assert(ends_run(&ends, ends_connected, NULL));
    ck_assert_int_eq(end_send(&ends.end[0], 1, &message), 0);
}

TEST(peer_in_a_slot_that_was_never_used_is_dialled)
{
    char why[256], address[64];
    struct tcp_options options = end_options(&ends.end[0]);
    snprintf(address, sizeof address, "%s", options.peers[1].address);
    options.peers[1].name = "";
    ck_assert_int_eq(tcp_open(&options, &ends.end[0].transport, why, sizeof why), 0);
    struct transport *t = ends.end[0].transport;
    ck_assert_uint_eq(t->ops->queued_bytes(t, 1), 0);
    ck_assert(t->ops->entries_idle(t, 1));
    ck_assert_int_eq(t->ops->peer_set(t, 1, "n2", "nonsense"), LOCKSTEP_EINVAL);
    ck_assert_int_eq(t->ops->peer_set(t, 1, "n2", address), 0);
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, ends_connected, NULL));
}

static bool refused_as_gone(struct ends *unused, const void *context)
{
    (void)unused;
    (void)context;
    return end_status(&ends.end[0], 1).refused == LOCKSTEP_EFOREIGN;
}

TEST(code_of_a_refusal_is_told_and_forgotten_when_accepted)
{
    ends.end[1].refuse = "not now";
    end_open(&ends.end[0]);
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, refused_as_gone, NULL));
    ends.end[1].refuse = NULL;
    ck_assert(ends_run(&ends, ends_connected, NULL));
    ck_assert_int_eq(end_status(&ends.end[0], 1).refused, 0);
}

static bool dial_has_ended_with(struct ends *unused, const void *result)
{
    (void)unused;
    return ends.end[0].dial_results[1] == *(const int *)result;
}

TEST(owner_learns_how_each_dial_has_ended)
{
    end_open(&ends.end[0]);
    ck_assert(ends_run(&ends, dial_has_ended_with, &(int){LOCKSTEP_EUNREACHABLE}));

    ends.end[1].refuse = "not now";
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, dial_has_ended_with, &(int){LOCKSTEP_EFOREIGN}));

    ends.end[1].refuse = NULL;
    ck_assert(ends_run(&ends, dial_has_ended_with, &(int){0}));

    end_close(&ends.end[1]);
    ck_assert(ends_run(&ends, dial_has_ended_with, &(int){LOCKSTEP_EUNREACHABLE}));
}

/* --- unidentified connections --- */

/* A raw socket and the bytes received so far. is_closed() tells whether the node has closed the connection. */
struct unidentified {
    int fd;
    uint8_t got[2048];
    size_t filled;
};

static bool is_closed(struct ends *unused, const void *context)
{
    (void)unused;
    struct unidentified *s = (struct unidentified *)(uintptr_t)context;
    ssize_t n = recv(s->fd, s->got + s->filled, sizeof s->got - s->filled, MSG_DONTWAIT);
    if (n > 0) s->filled += (size_t)n;
    return n == 0 || (n < 0 && errno != EAGAIN);
}

static uint64_t refused(void)
{
    return ends.end[1].transport->ops->frames_refused(ends.end[1].transport);
}

static void closed_after(const void *bytes, size_t count)
{
    struct unidentified s = {.fd = end_dial_raw(&ends.end[1])};
    uint64_t before = refused();
    if (count > 0) ck_assert_int_eq(send(s.fd, bytes, count, MSG_NOSIGNAL), (ssize_t)count);
    ck_assert(ends_run(&ends, is_closed, &s));
    ck_assert_uint_eq(refused(), before + 1);
    close(s.fd);
    ck_assert(ends_connected(&ends, NULL)); /* the real peers stay connected */
}

static size_t handshake_message(uint8_t *message, const char *name)
{
    struct transport_handshake handshake = {
        .format_levels = {FORMAT_LEVEL, FORMAT_LEVEL}, .cluster_id = 7, .member_id = 42, .boot = 1};
    snprintf(handshake.name, sizeof handshake.name, "%s", name);
    peer_handshake_write(&handshake, message + PEER_HEADER_BYTES);
    peer_header_seal(message, MESSAGE_HANDSHAKE, 0, PEER_HANDSHAKE_BYTES_MAX, 0, 0);
    return PEER_HEADER_BYTES + PEER_HANDSHAKE_BYTES_MAX;
}

TEST(garbage_is_closed_and_counted)
{
    ends_connect(&ends);
    closed_after("GET / HTTP/1.1\r\n\r\n", 18);
    uint8_t noise[5000];
    struct random r;
    random_seed(&r, unit_seed(0x4e4f4953));
    for (unsigned i = 0; i < 20; i++) {
        random_fill(&r, noise, sizeof noise);
        closed_after(noise, sizeof noise);
    }
}

TEST(silent_unidentified_connection_is_closed_at_its_deadline)
{
    ends_connect(&ends);
    closed_after(NULL, 0);
}

TEST(handshake_with_hostile_lengths_or_corruption_is_closed_at_once)
{
    ends_connect(&ends);
    uint8_t message[2048];
    size_t bytes = handshake_message(message, "n1");
    for (unsigned bit = 32; bit < 8 * PEER_HEADER_BYTES; bit++) { /* after the magic: length, type, version, crc */
        message[bit / 8] ^= (uint8_t)(1u << bit % 8);
        closed_after(message, bytes);
        message[bit / 8] ^= (uint8_t)(1u << bit % 8);
        if (bit >= 64) bit += 6; /* a sample of the rest */
    }
    peer_header_seal(message, MESSAGE_RAFT, 0, PEER_HANDSHAKE_BYTES_MAX, 0, 0); /* first message is no handshake */
    closed_after(message, bytes);
    peer_header_seal(message, MESSAGE_HANDSHAKE, 0, PEER_HANDSHAKE_BYTES_MAX, 100, 0); /* a handshake has no body */
    closed_after(message, bytes);
    memset(message + PEER_HEADER_BYTES + 64, 'a', 64); /* a name that does not end */
    peer_header_seal(message, MESSAGE_HANDSHAKE, 0, PEER_HANDSHAKE_BYTES_MAX, 0, 0);
    closed_after(message, bytes);
}

TEST(handshake_in_small_chunks_is_read)
{
    ends_connect(&ends);
    uint8_t message[2048];
    size_t bytes = handshake_message(message, "nobody");
    struct unidentified s = {.fd = end_dial_raw(&ends.end[1])};
    for (size_t i = 0, chunk; i < bytes; i += chunk) {
        chunk = i < PEER_HEADER_BYTES + 16 ? 1 : 32; /* the handshake must arrive within two seconds */
        if (chunk > bytes - i) chunk = bytes - i;
        ck_assert_int_eq(send(s.fd, message + i, chunk, MSG_NOSIGNAL), (ssize_t)chunk);
        ends_run_ms(&ends, 1);
    }
    ck_assert(ends_run(&ends, is_closed, &s));
    struct peer_handshake_reply reply;
    ck_assert_uint_eq(s.filled, PEER_HEADER_BYTES + PEER_HANDSHAKE_REPLY_BYTES);
    ck_assert_int_eq(peer_handshake_reply_read(s.got + PEER_HEADER_BYTES, PEER_HANDSHAKE_REPLY_BYTES, &reply), 0);
    ck_assert(!reply.accepted);
    ck_assert_str_eq(reply.reason, "not one of us");
    close(s.fd);
}

/* Send a handshake to n2 by hand, and read the answer. */
static struct peer_handshake_reply answer_to(const struct transport_handshake *handshake)
{
    uint8_t message[2048];
    struct peer_handshake_reply reply;
    struct unidentified s = {.fd = end_dial_raw(&ends.end[1])};
    const uint32_t fields_bytes = peer_handshake_write(handshake, message + PEER_HEADER_BYTES);
    peer_header_seal(message, MESSAGE_HANDSHAKE, 0, fields_bytes, 0, 0);
    size_t bytes = PEER_HEADER_BYTES + fields_bytes;
    ck_assert_int_eq(send(s.fd, message, bytes, MSG_NOSIGNAL), (ssize_t)bytes);
    while (s.filled < PEER_HEADER_BYTES + PEER_HANDSHAKE_REPLY_BYTES) {
        ends_run_ms(&ends, 1);
        (void)is_closed(&ends, &s);
    }
    ck_assert_int_eq(peer_handshake_reply_read(s.got + PEER_HEADER_BYTES, PEER_HANDSHAKE_REPLY_BYTES, &reply), 0);
    close(s.fd);
    return reply;
}

TEST(who_is_refused_hears_why_and_who_names_no_cluster_does_not_learn_its_id)
{
    static const struct transport_handshake nothing = {.format_levels = {FORMAT_LEVEL, FORMAT_LEVEL}};
    struct transport_handshake handshake = {
        .format_levels = {FORMAT_LEVEL, FORMAT_LEVEL}, .cluster_id = 8, .member_id = 42, .name = "n1"};
    end_open(&ends.end[1]);
    ends.end[1].takes_fresh = true;
    struct peer_handshake_reply reply = answer_to(&handshake);
    ck_assert(!reply.accepted);
    ck_assert_str_eq(reply.reason, "not one of us");
    ck_assert_mem_eq(&reply.handshake, &nothing, sizeof nothing);
    handshake.cluster_id = 0; /* a node that waits to be admitted */
    reply = answer_to(&handshake);
    ck_assert(reply.accepted);
    ck_assert_str_eq(reply.handshake.name, "n2");
    ck_assert_uint_eq(reply.handshake.cluster_id, 0);
    handshake.cluster_id = 7;
    ck_assert_uint_eq(answer_to(&handshake).handshake.cluster_id, 7);
}

/* U9: these bytes are what a release of the far future may send. */
static size_t future_message(uint8_t *message, uint16_t type)
{
    enum { FIELDS_BYTES = 1200 };
    const uint32_t fixed[] = {70100, 70000, 70100, 1};
    memset(message + PEER_HEADER_BYTES, 0xee, FIELDS_BYTES);
    memcpy(message + PEER_HEADER_BYTES, fixed, sizeof fixed);
    peer_header_seal(message, type, 0, FIELDS_BYTES, 0, 0);
    return PEER_HEADER_BYTES + FIELDS_BYTES;
}

TEST(handshake_of_an_unknown_layout_is_answered_with_the_levels_and_a_reason) /* U9 */
{
    uint8_t message[2048];
    uint32_t fixed[3];
    end_open(&ends.end[1]);
    struct unidentified s = {.fd = end_dial_raw(&ends.end[1])};
    const size_t bytes = future_message(message, MESSAGE_HANDSHAKE);
    ck_assert_int_eq(send(s.fd, message, bytes, MSG_NOSIGNAL), (ssize_t)bytes);
    ck_assert(ends_run(&ends, is_closed, &s));
    memcpy(fixed, s.got + PEER_HEADER_BYTES, sizeof fixed);
    ck_assert(fixed[0] == 0 && fixed[1] == FORMAT_LEVEL && fixed[2] == FORMAT_LEVEL);
    ck_assert_ptr_nonnull(memmem(s.got, s.filled, "level 70100", 11));
    close(s.fd);
}

static bool tells_of_the_future(struct ends *all, const void *context)
{
    struct transport_peer_status status;
    (void)context;
    all->end[0].transport->ops->peer_status(all->end[0].transport, 1, &status);
    return status.refused == LOCKSTEP_EVERSION && strcmp(status.reason, "level 70100") == 0;
}

TEST(reply_of_an_unknown_layout_is_explained_by_its_levels) /* U9 */
{
    uint8_t message[2048];
    int listener = unit_listen(ends.end[1].port), fd = -1;
    fcntl(listener, F_SETFL, O_NONBLOCK);
    end_open(&ends.end[0]);
    while ((fd = accept(listener, NULL, NULL)) < 0) ends_run_ms(&ends, 1);
    for (uint8_t byte; recv(fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT) != 1;) ends_run_ms(&ends, 1); /* n1's handshake */
    const size_t bytes = future_message(message, MESSAGE_HANDSHAKE_REPLY);
    ck_assert_int_eq(send(fd, message, bytes, MSG_NOSIGNAL), (ssize_t)bytes);
    ck_assert(ends_run(&ends, tells_of_the_future, NULL));
    close(fd);
    close(listener);
}

static bool has_refused_a_crowd(struct ends *unused, const void *context)
{
    (void)unused;
    (void)context;
    return refused() >= 100 - 32;
}

TEST(crowd_of_unidentified_connections_does_not_keep_a_member_out)
{
    end_open(&ends.end[1]);
    int crowd[100];
    for (unsigned i = 0; i < 100; i++) crowd[i] = end_dial_raw(&ends.end[1]);
    ck_assert(ends_run(&ends, has_refused_a_crowd, NULL));
    end_open(&ends.end[0]);
    ck_assert(ends_run(&ends, ends_connected, NULL));
    for (unsigned i = 0; i < 100; i++) close(crowd[i]);
}

/* Connect a raw socket that sends a handshake as n1, and read the reply. */
static struct unidentified impostor(void)
{
    uint8_t message[2048];
    size_t bytes = handshake_message(message, "n1");
    struct unidentified s = {.fd = end_dial_raw(&ends.end[1])};
    ck_assert_int_eq(send(s.fd, message, bytes, MSG_NOSIGNAL), (ssize_t)bytes);
    while (s.filled < PEER_HEADER_BYTES + PEER_HANDSHAKE_REPLY_BYTES) {
        ends_run_ms(&ends, 1);
        ck_assert(!is_closed(&ends, &s));
    }
    return s;
}

TEST(second_connection_of_a_member_replaces_the_first)
{
    end_open(&ends.end[1]);
    struct unidentified first = impostor();
    struct unidentified second = impostor();
    ck_assert(ends_run(&ends, is_closed, &first));
    struct transport_peer_status status = end_status(&ends.end[1], 0);
    ck_assert(status.connected_in);
    ck_assert_uint_eq(hangups(&ends.end[1]), 0); /* the peer is still alive */
    uint8_t encoded[128];
    struct raft_message message = {.type = RAFT_TIMEOUT_NOW, .from = 42, .to = end_member(1), .term = 8};
    size_t fields = peer_message_write(&message, encoded + PEER_HEADER_BYTES);
    peer_header_seal(encoded, MESSAGE_RAFT, 0, fields, 0, 0);
    ck_assert_int_eq(send(second.fd, encoded, PEER_HEADER_BYTES + fields, 0), (ssize_t)(PEER_HEADER_BYTES + fields));
    ck_assert(arrive(&ends.end[1], 1));
    ck_assert_uint_eq(ends.end[1].messages[0].member_id, 42);
    close(first.fd);
    close(second.fd);
}

TEST(message_of_a_newer_version_leaves_the_connection_open)
{
    static const uint16_t types[] = {MESSAGE_TYPES, UINT16_MAX, 256 + MESSAGE_RAFT, MESSAGE_BOOTSTRAP};
    end_open(&ends.end[1]);
    struct unidentified newer = impostor();
    for (unsigned i = 0; i < 4; i++) {
        uint8_t encoded[PEER_HEADER_BYTES];
        peer_header_seal(encoded, types[i], 0, 0, 0, 0);
        ck_assert_int_eq(send(newer.fd, encoded, sizeof encoded, MSG_NOSIGNAL), sizeof encoded);
        ck_assert(arrive(&ends.end[1], i + 1));
        ck_assert_uint_eq(ends.end[1].messages[i].type, i < 3 ? MESSAGE_UNKNOWN : MESSAGE_BOOTSTRAP);
    }
    close(newer.fd);
}

TEST(corrupt_message_of_a_member_closes_its_connection_and_is_counted)
{
    end_open(&ends.end[1]);
    uint8_t encoded[128];
    struct raft_message message = {.type = RAFT_TIMEOUT_NOW, .from = 42, .to = end_member(1), .term = 8};
    size_t fields = peer_message_write(&message, encoded + PEER_HEADER_BYTES);
    size_t bytes = PEER_HEADER_BYTES + fields;
    for (unsigned bit = 0; bit < 8 * bytes; bit += 13) {
        struct unidentified s = impostor();
        uint64_t before = refused();
        peer_header_seal(encoded, MESSAGE_RAFT, 0, fields, 0, 0);
        encoded[bit / 8] ^= (uint8_t)(1u << bit % 8);
        ck_assert_int_eq(send(s.fd, encoded, bytes, MSG_NOSIGNAL), (ssize_t)bytes);
        /* A longer fields_bytes that is still in range waits for bytes that then fail the checksum. */
        uint8_t more[PEER_FIELDS_BYTES_MAX] = {0};
        (void)!send(s.fd, more, sizeof more, MSG_NOSIGNAL);
        ck_assert(ends_run(&ends, is_closed, &s));
        ck_assert_uint_eq(refused(), before + 1);
        ck_assert(!end_status(&ends.end[1], 0).connected_in);
        close(s.fd);
    }
    ck_assert_uint_eq(end_whole_messages(&ends.end[1]), 0);
}

TEST(hang_up_in_the_middle_of_a_message_is_noticed_and_an_unread_one_ends_with_the_next_connection)
{
    end_open(&ends.end[1]);
    uint8_t encoded[128];
    struct raft_message message = {.type = RAFT_TIMEOUT_NOW, .from = 42, .to = end_member(1), .term = 8};
    size_t fields = peer_message_write(&message, encoded + PEER_HEADER_BYTES);
    peer_header_seal(encoded, MESSAGE_RAFT, 0, fields, 0, 0);
    struct unidentified first = impostor();
    ck_assert_int_eq(send(first.fd, encoded, 40, 0), 40);
    close(first.fd);
    ck_assert(arrive(&ends.end[1], 1));
    ck_assert_uint_eq(ends.end[1].messages[0].type, MESSAGE_HANGUP);
    ck_assert_uint_eq(ends.end[1].messages[0].member_id, 42);

    struct unidentified second = impostor();
    ends.end[1].deaf = true;
    close(second.fd);
    ck_assert(ends_run(&ends, has_lost_n1, NULL));
    struct unidentified third = impostor();
    ends.end[1].deaf = false;
    ends_run_ms(&ends, 50);
    ck_assert_uint_eq(ends.end[1].message_count, 1);
    close(third.fd);
}

TEST(a_hang_up_sent_as_a_message_is_refused) /* only the local transport creates hang-ups */
{
    end_open(&ends.end[1]);
    struct unidentified s = impostor();
    uint8_t message[PEER_HEADER_BYTES];
    uint64_t before = refused();
    peer_header_seal(message, MESSAGE_HANGUP, 0, 0, 0, 0);
    ck_assert_int_eq(send(s.fd, message, sizeof message, MSG_NOSIGNAL), (ssize_t)sizeof message);
    ck_assert(ends_run(&ends, is_closed, &s));
    ck_assert_uint_eq(refused(), before + 1);
    ck_assert_uint_eq(ends.end[1].message_count, 0);
    close(s.fd);
}

TEST(corrupt_body_of_a_forwarded_command_is_refused)
{
    end_open(&ends.end[1]);
    struct unidentified s = impostor();
    uint8_t message[PEER_HEADER_BYTES + 8] = {0};
    uint64_t before = refused();
    peer_header_seal(message, MESSAGE_FORWARD, 0, 0, 8, 0x12345678);
    ck_assert_int_eq(send(s.fd, message, sizeof message, MSG_NOSIGNAL), (ssize_t)sizeof message);
    ck_assert(ends_run(&ends, is_closed, &s));
    ck_assert_uint_eq(refused(), before + 1);
    close(s.fd);
}

/* --- addresses --- */

TEST(addresses_are_split_or_refused)
{
    char host[256], port[8];
    ck_assert(dial_address_split("127.0.0.1:7501", host, port));
    ck_assert_str_eq(host, "127.0.0.1");
    ck_assert_str_eq(port, "7501");
    ck_assert(dial_address_split("[::1]:80", host, port));
    ck_assert_str_eq(host, "::1");
    ck_assert(dial_address_split("db-1.example.org:0", host, port));
    const char *const wrong[] = {"",           ":",      "host",    "host:", ":80",     "host:80a",
                                 "host:65536", "::1:80", "[::1]80", "[]:80", "host:-1", "host: 80"};
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++)
        ck_assert_msg(!dial_address_split(wrong[i], host, port), "%s", wrong[i]);
}

TEST(addresses_that_nobody_can_connect_to_are_known)
{
    const char *const any[] = {"0.0.0.0:7501", "[::]:7501", "0:7501", "[0:0::0]:7501"};
    const char *const own[] = {"127.0.0.1:7501", "[::1]:7501", "10.0.0.0:7501", "db-0.example.org:7501", "0.0.0.0"};
    for (size_t i = 0; i < sizeof any / sizeof *any; i++) ck_assert_msg(tcp_address_is_any(any[i]), "%s", any[i]);
    for (size_t i = 0; i < sizeof own / sizeof *own; i++) ck_assert_msg(!tcp_address_is_any(own[i]), "%s", own[i]);
}

TEST(addresses_that_only_this_computer_reaches_are_known)
{
    const char *const near[] = {"127.0.0.1:7501", "127.255.3.9:7501", "[::1]:7501", "localhost:7501"};
    const char *const far[] = {"0.0.0.0:7501",
                               "[::]:7501",
                               "128.0.0.1:7501",
                               "1.0.0.127:7501",
                               "[fd00::1]:7501",
                               "127.0.0.1.example.org:7501",
                               "localhost.example.org:7501",
                               "127.0.0.1"};
    for (size_t i = 0; i < sizeof near / sizeof *near; i++)
        ck_assert_msg(tcp_address_is_loopback(near[i]), "%s", near[i]);
    for (size_t i = 0; i < sizeof far / sizeof *far; i++) ck_assert_msg(!tcp_address_is_loopback(far[i]), "%s", far[i]);
}

TEST(unidentified_connections_count_by_ipv4_address_or_by_ipv6_network) /* F11, P3 */
{
    static const char *const hosts_and_networks[][2] = {{"2001:db8:1:2:ffff:4:5:6", "2001:db8:1:2::"},
                                                        {"::ffff:192.0.2.7", "::ffff:192.0.2.7"}};
    for (size_t i = 0; i < sizeof hosts_and_networks / sizeof *hosts_and_networks; i++) {
        struct in6_addr host;
        char text[INET6_ADDRSTRLEN];
        ck_assert_int_eq(inet_pton(AF_INET6, hosts_and_networks[i][0], &host), 1);
        const struct in6_addr network = tcp_network_of(host);
        ck_assert_str_eq(inet_ntop(AF_INET6, &network, text, sizeof text), hosts_and_networks[i][1]);
    }
}

TEST(address_in_use_and_bad_addresses_are_named)
{
    char why[256];
    struct transport *t;
    end_open(&ends.end[0]);
    struct tcp_options options = end_options(&ends.end[0]);
    ck_assert_int_eq(tcp_open(&options, &t, why, sizeof why), LOCKSTEP_EEXIST);
    ck_assert_ptr_nonnull(strstr(why, options.listen));
    ck_assert_ptr_nonnull(strstr(why, "in use"));
    options.peers[1].address = "nowhere";
    ck_assert_int_eq(tcp_open(&options, &t, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_str_eq(why, "peer address nowhere of node n2: not HOST:PORT; use a form such as 127.0.0.1:7501");
}

TEST(host_name_is_resolved_when_dialled)
{
    char why[256], name[64];
    struct tcp_options options = end_options(&ends.end[0]);
    snprintf(name, sizeof name, "localhost:%d", ends.end[1].port);
    options.peers[1].address = name;
    ck_assert_int_eq(tcp_open(&options, &ends.end[0].transport, why, sizeof why), 0);
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, ends_connected, NULL));
}

/* _i: n2 0 = is a member; 1 = names no cluster, as a stranger would; 2 = says that it has another name */
TEST_LOOP(member_whose_name_leads_to_its_old_address_is_dialled_where_it_listens, 0, 3)
{
    char why[256], name[64], place[64];
    struct tcp_options options = end_options(&ends.end[0]);
    snprintf(name, sizeof name, "localhost:%d", ends.end[1].port);
    snprintf(place, sizeof place, "127.0.0.23:%d", ends.end[1].port);
    options.peers[1].address = name;
    ends.end[0].takes_fresh = true;
    ck_assert_int_eq(tcp_open(&options, &ends.end[0].transport, why, sizeof why), 0);
    options = end_options(&ends.end[1]);
    options.listen = place;
    snprintf(options.handshake.address, sizeof options.handshake.address, "%s", _i == 2 ? place : name);
    if (_i == 1) options.handshake.cluster_id = 0;
    ck_assert_int_eq(tcp_open(&options, &ends.end[1].transport, why, sizeof why), 0);
    UNIT_WAIT_UNTIL(end_status(&ends.end[0], 1).connected_in, ends_run_ms(&ends, 1));
    if (_i == 0) ck_assert(ends_run(&ends, ends_connected, NULL));
    const struct peer *dialled = &((struct tcp *)ends.end[0].transport)->peers[1];
    ck_assert_int_eq(IN6_IS_ADDR_UNSPECIFIED(&dialled->in_host), _i != 0);
    for (unsigned i = 0; i < 25; i++) { /* the resolver's thread does not run on the test's clock */
        UNIT_WAIT_UNTIL(dialled->lookup == NULL, ends_run_ms(&ends, 1));
        ends_run_ms(&ends, 100);
    }
    ck_assert_int_eq(end_status(&ends.end[1], 0).connected_in, _i == 0);
}
