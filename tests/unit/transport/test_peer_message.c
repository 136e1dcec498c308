/* SPDX-License-Identifier: Apache-2.0 */
/* test_peer_message.c - the fields of peer messages are read back as written; invalid bytes are refused. */
#include <string.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "tests/support/unit.h"
#include "transport/peer_message.h"

static bool messages_equal(const struct raft_message *a, const struct raft_message *b)
{
    if (a->type != b->type || a->from != b->from || a->to != b->to || a->term != b->term) return false;
    switch (a->type) {
    case RAFT_PRE_VOTE:
    case RAFT_REQUEST_VOTE:
        return a->as.vote.campaign_term == b->as.vote.campaign_term && a->as.vote.last_index == b->as.vote.last_index &&
               a->as.vote.last_term == b->as.vote.last_term && a->as.vote.transfer == b->as.vote.transfer;
    case RAFT_PRE_VOTE_RESPONSE:
    case RAFT_REQUEST_VOTE_RESPONSE:
        return a->as.vote_response.campaign_term == b->as.vote_response.campaign_term &&
               a->as.vote_response.granted == b->as.vote_response.granted;
    case RAFT_APPEND_ENTRIES:
        return a->as.append.prev_log_index == b->as.append.prev_log_index &&
               a->as.append.prev_log_term == b->as.append.prev_log_term &&
               a->as.append.last_index == b->as.append.last_index && a->as.append.commit == b->as.append.commit &&
               a->as.append.round == b->as.append.round;
    case RAFT_HEARTBEAT:
        return a->as.heartbeat.match_index == b->as.heartbeat.match_index &&
               a->as.heartbeat.match_term == b->as.heartbeat.match_term &&
               a->as.heartbeat.commit == b->as.heartbeat.commit && a->as.heartbeat.round == b->as.heartbeat.round;
    case RAFT_APPEND_ENTRIES_RESPONSE:
        return a->as.ack.durable_index == b->as.ack.durable_index &&
               a->as.ack.validated_index == b->as.ack.validated_index &&
               a->as.ack.rejected_index == b->as.ack.rejected_index && a->as.ack.hint_index == b->as.ack.hint_index &&
               a->as.ack.hint_term == b->as.ack.hint_term && a->as.ack.round == b->as.ack.round &&
               a->as.ack.rejected == b->as.ack.rejected && a->as.ack.full == b->as.ack.full;
    case RAFT_INSTALL_SNAPSHOT:
        return a->as.install.index == b->as.install.index && a->as.install.term == b->as.install.term &&
               a->as.install.commit == b->as.install.commit && a->as.install.round == b->as.install.round;
    default: return true;
    }
}

static struct raft_message random_message(struct random *r, uint8_t type)
{
    struct raft_message m = {.type = type, .from = random_u64(r), .to = random_u64(r), .term = random_u64(r)};
    switch (type) {
    case RAFT_PRE_VOTE:
    case RAFT_REQUEST_VOTE:
        m.as.vote = (struct raft_request_vote){random_u64(r), random_u64(r), random_u64(r), random_chance(r, 1, 2)};
        break;
    case RAFT_PRE_VOTE_RESPONSE:
    case RAFT_REQUEST_VOTE_RESPONSE:
        m.as.vote_response = (struct raft_request_vote_response){random_u64(r), random_chance(r, 1, 2)};
        break;
    case RAFT_APPEND_ENTRIES:
        m.as.append =
            (struct raft_append_entries){random_u64(r), random_u64(r), random_u64(r), random_u64(r), random_u64(r)};
        break;
    case RAFT_HEARTBEAT:
        m.as.heartbeat = (struct raft_heartbeat){random_u64(r), random_u64(r), random_u64(r), random_u64(r)};
        break;
    case RAFT_APPEND_ENTRIES_RESPONSE:
        m.as.ack = (struct raft_append_entries_response){random_u64(r),          random_u64(r),         random_u64(r),
                                                         random_u64(r),          random_u64(r),         random_u64(r),
                                                         random_chance(r, 1, 2), random_chance(r, 1, 2)};
        break;
    case RAFT_INSTALL_SNAPSHOT:
        m.as.install = (struct raft_install_snapshot){random_u64(r), random_u64(r), random_u64(r), random_u64(r)};
        break;
    default: break;
    }
    return m;
}

TEST(every_message_is_read_as_it_was_written)
{
    struct random r;
    random_seed(&r, unit_seed(0x57495245));
    for (unsigned round = 0; round < 100; round++)
        for (uint8_t type = RAFT_PRE_VOTE; type < RAFT_MESSAGE_TYPES; type++) {
            uint8_t bytes[PEER_RAFT_BYTES_MAX];
            struct raft_message read, written = random_message(&r, type);
            size_t count = peer_message_write(&written, bytes);
            ck_assert_int_eq(peer_message_read(bytes, count, &read), 0);
            ck_assert(messages_equal(&written, &read));
        }
}

TEST(message_of_another_length_type_or_unknown_bit_is_refused)
{
    struct random r;
    random_seed(&r, 1);
    for (uint8_t type = RAFT_PRE_VOTE; type < RAFT_MESSAGE_TYPES; type++) {
        uint8_t bytes[PEER_RAFT_BYTES_MAX + 8] = {0};
        struct raft_message read, written = random_message(&r, type);
        size_t count = peer_message_write(&written, bytes);
        for (size_t other = 0; other <= sizeof bytes; other++)
            if (other != count) ck_assert_int_eq(peer_message_read(bytes, other, &read), LOCKSTEP_EPROTO);
        bytes[1] |= 0x80;
        ck_assert_int_eq(peer_message_read(bytes, count, &read), LOCKSTEP_EPROTO);
        bytes[1] &= 0x7f;
        bytes[7] = 1;
        ck_assert_int_eq(peer_message_read(bytes, count, &read), LOCKSTEP_EPROTO);
        bytes[7] = 0;
        ck_assert_int_eq(peer_message_read(bytes, count, &read), 0);
        bytes[0] = 0;
        ck_assert_int_eq(peer_message_read(bytes, count, &read), LOCKSTEP_EPROTO);
        bytes[0] = RAFT_MESSAGE_TYPES;
        ck_assert_int_eq(peer_message_read(bytes, count, &read), LOCKSTEP_EPROTO);
    }
}

TEST(handshake_and_reply_are_read_as_they_were_written)
{
    struct peer_handshake_reply read, written = {
                                          .accepted = true,
                                          .handshake = {.format_level = FORMAT_LEVEL,
                                                        .format_levels = {2, 3},
                                                        .commit = "0123456789ab",
                                                        .level = 1,
                                                        .promise_ns = 300000000,
                                                        .ring_bytes = 8 << 20,
                                                        .configuration_index = 7,
                                                        .cluster_id = 4,
                                                        .member_id = 5,
                                                        .boot = 6,
                                                        .cluster = "demo",
                                                        .name = "n1",
                                                        .machine = "kv",
                                                        .machine_version = "1.0",
                                                        .address = "[::1]:7501",
                                                        .client = "[::1]:7401"},
                                          .reason = "because",
                                      };
    uint8_t bytes[PEER_HANDSHAKE_REPLY_BYTES];
    peer_handshake_reply_write(&written, bytes);
    ck_assert_int_eq(peer_handshake_reply_read(bytes, sizeof bytes, &read), 0);
    ck_assert(read.accepted);
    ck_assert_str_eq(read.reason, "because");
    ck_assert_mem_eq(&read.handshake, &written.handshake, sizeof read.handshake);
    written.accepted = false;
    written.code = LOCKSTEP_EGONE;
    strcpy(written.known.leader, "n4");
    peer_handshake_reply_write(&written, bytes);
    ck_assert_int_eq(peer_handshake_reply_read(bytes, sizeof bytes, &read), 0);
    ck_assert_int_eq(read.code, LOCKSTEP_EGONE);
    ck_assert_str_eq(read.known.leader, "n4");
}

TEST_LOOP(handshake_has_a_lineage_only_at_a_level_whose_builds_read_it, 0, 2)
{
    const struct transport_lineage none = {0};
    const struct transport_handshake written = {
        .format_level = _i == 0 ? 700 : 800,
        .lineage = {.first_cluster_id = 1, .incarnation_ns = 2, .incarnation = 3, .has_leader = 1}};
    uint8_t bytes[PEER_HANDSHAKE_BYTES_MAX];
    struct transport_handshake read;

    const uint32_t count = peer_handshake_write(&written, bytes);

    ck_assert_uint_eq(count, _i == 0 ? 896 : 936);
    ck_assert_int_eq(peer_handshake_read(bytes, count, &read), 0);
    ck_assert_mem_eq(&read.lineage, _i == 0 ? &none : &written.lineage, sizeof none);
    ck_assert_int_eq(peer_handshake_read(bytes, _i == 0 ? 936 : 896, &read), LOCKSTEP_EPROTO);
}

TEST(reply_that_contradicts_itself_is_refused) /* accepted with an error, refused without one, an error above 0 */
{
    static const struct peer_handshake_reply cases[] = {
        {.accepted = true, .code = LOCKSTEP_EGONE}, {.accepted = false, .code = 0}, {.accepted = false, .code = 3}};
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        uint8_t bytes[PEER_HANDSHAKE_REPLY_BYTES];
        struct peer_handshake_reply read;
        read = cases[i];
        read.handshake.format_level = FORMAT_LEVEL;
        peer_handshake_reply_write(&read, bytes);
        ck_assert_int_eq(peer_handshake_reply_read(bytes, sizeof bytes, &read), LOCKSTEP_EPROTO);
    }
}

TEST(names_that_do_not_end_or_hold_control_characters_are_refused) /* names appear in log lines */
{
    struct transport_handshake read, handshake = {.format_level = FORMAT_LEVEL, .name = "n1"};
    uint8_t bytes[PEER_HANDSHAKE_BYTES_MAX];
    peer_handshake_write(&handshake, bytes);
    ck_assert_int_eq(peer_handshake_read(bytes, sizeof bytes, &read), 0);
    uint8_t *name = bytes + 48 + TRANSPORT_NAME_BYTES_MAX;
    name[1] = '\n';
    ck_assert_int_eq(peer_handshake_read(bytes, sizeof bytes, &read), LOCKSTEP_EPROTO);
    name[1] = 0x1b;
    ck_assert_int_eq(peer_handshake_read(bytes, sizeof bytes, &read), LOCKSTEP_EPROTO);
    memset(name, 'n', TRANSPORT_NAME_BYTES_MAX);
    ck_assert_int_eq(peer_handshake_read(bytes, sizeof bytes, &read), LOCKSTEP_EPROTO);
    memcpy(name, "n\0x", 4);
    ck_assert_int_eq(peer_handshake_read(bytes, sizeof bytes, &read), LOCKSTEP_EPROTO);
}
