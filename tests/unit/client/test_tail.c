/* SPDX-License-Identifier: Apache-2.0 */
/* test_tail.c - tests a tail against a fake node with a real ring, a socket and a scripted log. Tail and node take
 * turns in one thread, on the test's clock (client_clock.h). tests/system/test_tail.py tests real processes. */
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/fds.h"
#include "clients/c/internal.h"
#include "clients/c/tail.h"
#include "proto/peer/local_packet.h"
#include "storage/shared_ring/ring_reader.h"
#include "storage/log/ring.h"
#include "tests/support/entries.h"
#include "tests/support/unit.h"

enum { RING_BYTES = 65536, ENTRIES_MAX = 4096, COMMANDS = 3, PAYLOAD = 40 };

/* --- the node -------------------------------------------------------------------------------------------------------- */

static uint64_t cluster_id;
static const raft_member member_id = 0x3e;
#define NOWHERE "127.0.0.1:1" /* overrides the environment's endpoint; unused if the member is known */

static struct {
    struct ring *ring;
    uint64_t boot;
    int listener, connection;
    int page_fd;
    int fake_fd; /* handed out instead of the ring's; -1 = none */
    const struct ring_reader_page *page;
    uint8_t *entries[ENTRIES_MAX]; /* copies of the appended entries, by index */
    struct entry_header headers[ENTRIES_MAX];
    raft_index compacted, stored; /* the log holds the entries compacted + 1 to stored */
    int refuses;                  /* an error to answer handshakes with */
    struct local_reply says;      /* the identity in the node's reply */
    bool answers;                 /* whether the node answers questions */
    unsigned asked;               /* questions so far */
} node;

static struct lockstep_tail *tail;

static void node_up(const struct entry_base *base)
{
    const struct ring_options options = {.bytes = RING_BYTES,
                                         .entry_bytes_max = RING_BYTES / 4,
                                         .cluster_id = cluster_id,
                                         .member_id = member_id,
                                         .boot = node.boot += UINT64_C(1) << 32};
    struct sockaddr_un address;
    socklen_t bytes = local_address(cluster_id, member_id, &address);
    ck_assert_int_eq(ring_open(&options, &node.ring), 0);
    ring_start(node.ring, base);
    node.says = (struct local_reply){.cluster_id = cluster_id, .member_id = member_id, .boot = node.boot};
    node.connection = -1;
    node.page_fd = -1;
    node.fake_fd = -1;
    node.answers = true;
    node.listener = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    ck_assert_int_ge(node.listener, 0);
    ck_assert_int_eq(bind(node.listener, (const struct sockaddr *)&address, bytes), 0);
    ck_assert_int_eq(listen(node.listener, 8), 0);
}

static void hang_up(void)
{
    if (node.connection >= 0) close(node.connection);
    node.connection = -1;
    ring_reader_page_unmap(node.page);
    node.page = NULL;
    if (node.page_fd >= 0) close(node.page_fd);
    node.page_fd = -1;
}

static void node_down(void)
{
    hang_up();
    if (node.listener >= 0) close(node.listener);
    node.listener = -1;
    ring_close(node.ring);
    node.ring = NULL;
}

static void setup(void)
{
    memset(&node, 0, sizeof node);
    cluster_id = unit_cluster_id();
    node_up(&(struct entry_base){.next_position = 1});
}

static void teardown(void)
{
    lockstep_tail_close(tail);
    tail = NULL;
    node_down();
    for (int i = 0; i < ENTRIES_MAX; i++) free(node.entries[i]);
}

TEST_FIXTURE(setup, teardown);

/* Appends an entry with `commands` commands. The first payload word of each command is the command's position. */
static raft_index append_sized(raft_term term, uint32_t commands, uint32_t payload)
{
    struct entry_base base = ring_last(node.ring);
    uint8_t *to;
    uint32_t bytes = entries_bytes(commands, payload);
    raft_index index = base.index + 1;
    ck_assert_uint_lt(index, ENTRIES_MAX);
    ck_assert_int_eq(ring_claim(node.ring, bytes, &to), 0);
    entries_make(to, &base, term, commands, payload, base.next_position, &node.headers[index]);
    free(node.entries[index]);
    node.entries[index] = malloc(bytes);
    ck_assert_ptr_nonnull(node.entries[index]);
    memcpy(node.entries[index], to, bytes);
    ring_publish(node.ring, &node.headers[index]);
    return index;
}

static raft_index append(void)
{
    return append_sized(1, COMMANDS, PAYLOAD);
}

static void commit(raft_index index)
{
    ring_commit(node.ring, index);
}

static void store(raft_index index)
{
    ring_release(node.ring, index);
    node.stored = index;
}

/* Appends entries until all earlier entries in the ring are overwritten. */
static void lap(void)
{
    for (uint64_t bytes = 0; bytes <= 2 * RING_BYTES; bytes += entries_bytes(COMMANDS, PAYLOAD)) {
        raft_index index = append();
        commit(index);
        store(index);
    }
}

static void greet(void)
{
    uint8_t packet[LOCAL_REPLY_BYTES];
    struct local_handshake handshake;
    struct local_reply reply = node.says;
    ssize_t got = fds_receive(node.connection, packet, sizeof packet, NULL, 0);
    if (got == LOCKSTEP_EUNAVAILABLE) return;
    ck_assert_int_eq(local_handshake_read(packet, (size_t)got, &handshake), 0);
    ck_assert_uint_eq(handshake.kind, LOCAL_OBSERVER);
    ck_assert_uint_eq(handshake.wanted_id, member_id);
    reply.error = node.refuses;
    if (node.refuses != 0) snprintf(reply.why, sizeof reply.why, "no");
    local_reply_write(&reply, packet);
    ck_assert_int_eq(ring_reader_page_make(&node.page_fd, &node.page), 0);
    const int fds[LOCAL_FDS] = {node.fake_fd >= 0 ? node.fake_fd : ring_fd(node.ring), node.page_fd};
    ck_assert_int_eq(fds_send(node.connection, packet, sizeof packet, fds, node.refuses == 0 ? LOCAL_FDS : 0), 0);
    if (node.refuses != 0) hang_up();
}

static void send_answer(struct local_answer answer, const uint8_t *bytes, size_t count)
{
    static uint8_t packet[LOCAL_ANSWER_BYTES_MAX];
    ck_assert_uint_le(count, sizeof packet - LOCAL_ANSWER_BYTES);
    local_answer_write(&answer, packet);
    if (count > 0) memcpy(packet + LOCAL_ANSWER_BYTES, bytes, count);
    ck_assert_int_eq(fds_send(node.connection, packet, LOCAL_ANSWER_BYTES + count, NULL, 0), 0);
}

static bool ask_take(struct local_ask *ret)
{
    uint8_t packet[64];
    ssize_t got = fds_receive(node.connection, packet, sizeof packet, NULL, 0);
    if (got < 0) return false;
    ck_assert_int_eq(local_ask_read(packet, (size_t)got, ret), 0);
    node.asked++;
    return true;
}

/* Answers like a real node, with whole entries or with a part of one entry. */
static void answer(const struct local_ask *ask)
{
    static uint8_t bytes[LOCAL_ANSWER_BYTES_MAX];
    size_t capacity = LOCAL_ANSWER_BYTES_MAX - LOCAL_ANSWER_BYTES, count = 0;
    struct local_answer a = {.number = ask->number, .offset = ask->offset, .index = ask->index};
    if (ask->position != 0) {
        a.index = node.compacted + 1;
        while (a.index <= node.stored && entry_base_after(&node.headers[a.index]).next_position <= ask->position)
            a.index++;
    }
    if (a.index > node.stored) {
        send_answer((struct local_answer){.number = ask->number, .error = LOCKSTEP_ENOTFOUND, .index = node.stored},
                    NULL, 0);
        return;
    }
    if (a.index <= node.compacted || (ask->position != 0 && ask->position < node.headers[a.index].first_position)) {
        a.error = LOCKSTEP_EGONE;
        a.oldest = node.headers[node.compacted + 1].first_position;
        send_answer(a, NULL, 0);
        return;
    }
    if (node.headers[a.index].bytes - ask->offset > capacity) {
        send_answer(a, node.entries[a.index] + ask->offset, capacity);
        return;
    }
    for (raft_index i = a.index; i <= node.stored; i++) {
        size_t from = i == a.index ? ask->offset : 0, bytes_left = node.headers[i].bytes - from;
        if (bytes_left > capacity - count) break;
        memcpy(bytes + count, node.entries[i] + from, bytes_left);
        count += bytes_left;
        if (ask->offset > 0) break;
    }
    send_answer(a, bytes, count);
}

static void node_iterate(void)
{
    struct local_ask ask;
    if (node.listener < 0) return;
    if (node.connection < 0) {
        node.connection = accept4(node.listener, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
        return;
    }
    if (node.page == NULL)
        greet();
    else if (node.answers && ask_take(&ask))
        answer(&ask);
}

/* --- the tail -------------------------------------------------------------------------------------------------------- */

static void tail_from(uint64_t position)
{
    const struct lockstep_tail_options options = {
        .size = sizeof options, .endpoint = NOWHERE, .from_position = position};
    char why[256];
    ck_assert_msg(tail_open_member(&options, cluster_id, member_id, &tail, why, sizeof why) == 0, "%s", why);
}

/* Runs node and tail in turns until the next record arrives. Returns the tail's error if no record arrives. */
static int next(struct lockstep_tail_record *ret)
{
    int rc = LOCKSTEP_EUNAVAILABLE;
    for (int i = 0; i < 400 && rc == LOCKSTEP_EUNAVAILABLE; i++) {
        node_iterate();
        rc = lockstep_tail_next(tail, ret, i < 20 ? 0 : 1);
    }
    return rc;
}

static void settle(void)
{
    struct lockstep_tail_record record;
    for (int i = 0; i < 20; i++) {
        node_iterate();
        ck_assert_int_eq(lockstep_tail_next(tail, &record, 0), LOCKSTEP_EUNAVAILABLE);
    }
}

/* Checks that the tail returns exactly the commands from position `first` to the end of entry `last`, in order. */
static void expect(log_position first, raft_index last)
{
    struct lockstep_tail_record record;
    log_position end = entry_base_after(&node.headers[last]).next_position;
    for (log_position position = first; position < end; position++) {
        int rc = next(&record);
        ck_assert_msg(rc == 0, "position %llu: %d %s", (unsigned long long)position, rc, lockstep_tail_text(tail));
        ck_assert_uint_eq(record.position, position);
        const struct entry_header *header = &node.headers[record.index];
        ck_assert_uint_ge(position, header->first_position);
        ck_assert_uint_lt(position, header->first_position + header->count);
        ck_assert_uint_eq(record.term, header->term);
        ck_assert_uint_eq(record.time_ns, header->time_ns);
        struct entry_cursor cursor = entry_cursor(node.entries[record.index], header);
        struct command_view view;
        do ck_assert(entry_cursor_next(&cursor, &view));
        while (view.position < position);
        ck_assert_uint_eq(record.payload_bytes, view.header.bytes);
        ck_assert_mem_eq(record.payload, view.payload, view.header.bytes);
        ck_assert_uint_eq(record.session, view.header.session);
        ck_assert_uint_eq(record.seq, view.header.seq);
    }
    settle();
}

static void expect_end(int error)
{
    struct lockstep_tail_record record;
    ck_assert_int_eq(next(&record), error);
    ck_assert_str_ne(lockstep_tail_text(tail), "");
    ck_assert_int_eq(lockstep_tail_next(tail, &record, 0), error); /* the error is permanent */
}

static struct lockstep_tail_status status(void)
{
    struct lockstep_tail_status s;
    lockstep_tail_status(tail, &s);
    return s;
}

/* --- reading from the ring ---------------------------------------------------------------------------------------- */

TEST(what_is_committed_is_handed_out_once_in_order_and_nothing_above_it) /* S3 */
{
    append(), append();
    commit(1);
    tail_from(1);
    expect(1, 1);
    commit(2);
    expect(1 + COMMANDS, 2);
    for (int i = 0; i < 50; i++) append();
    commit(40);
    expect(1 + 2 * COMMANDS, 40);
    ck_assert_uint_eq(status().next_position, 1 + 40 * COMMANDS);
    ck_assert_uint_eq(status().next_index, 41);
    ck_assert_uint_eq(status().commit_index, 40);
    ck_assert_uint_eq(status().lapped, 0);
}

TEST(without_a_position_it_begins_after_what_is_committed)
{
    for (int i = 0; i < 10; i++) append();
    commit(7);
    tail_from(LOCKSTEP_TAIL_NOW);
    settle();
    ck_assert(status().attached);
    commit(10);
    expect(1 + 7 * COMMANDS, 10);
    ck_assert_uint_eq(node.asked, 0);
}

TEST(a_position_in_the_middle_of_an_entry_is_the_first_that_comes)
{
    for (int i = 0; i < 10; i++) append();
    commit(10);
    tail_from(2 + 5 * COMMANDS);
    expect(2 + 5 * COMMANDS, 10);
}

TEST(a_position_that_is_not_there_yet_is_waited_for)
{
    append();
    commit(1);
    tail_from(3 + 4 * COMMANDS);
    settle();
    while (append() < 8) {
    }
    commit(8);
    expect(3 + 4 * COMMANDS, 8);
}

TEST(entries_that_were_truncated_are_never_seen_and_epochs_cost_nothing) /* S2, S3 */
{
    tail_from(1);
    log_position first = 1;
    for (raft_term term = 1; term < 30; term++) {
        raft_index kept = append_sized(term, COMMANDS, PAYLOAD);
        append_sized(term, COMMANDS, PAYLOAD), append_sized(term, COMMANDS, PAYLOAD);
        commit(kept);
        if (term % 2 == 0) {
            expect(first, kept);
            first = entry_base_after(&node.headers[kept]).next_position;
        }
        ring_epoch_begin(node.ring);
        if (term % 3 == 0) settle(); /* the tail looks while the epoch is odd */
        ring_truncate(node.ring, kept + 1);
        ring_epoch_end(node.ring, term + 1, term % 2 == 0);
    }
    expect(first, ring_last(node.ring).index);
    ck_assert_uint_eq(status().lapped, 0);
}

TEST(who_sleeps_says_so_and_looks_once_more) /* S7 */
{
    struct lockstep_tail_record record;
    tail_from(1);
    settle();
    append();
    ck_assert_int_eq(lockstep_tail_timeout_ms(tail), -1);
    ck_assert_uint_eq(ring_word_load(&node.page->sleeps) % 2, 1);
    commit(1);
    ck_assert_int_eq(lockstep_tail_timeout_ms(tail), 0);
    ck_assert_int_eq(lockstep_tail_next(tail, &record, 0), 0);
    ck_assert_uint_eq(ring_word_load(&node.page->sleeps) % 2, 0);
    ck_assert_int_eq(lockstep_tail_timeout_ms(tail), 0); /* there is more in the entry */
    while (lockstep_tail_next(tail, &record, 0) == 0) {
    }
    const uint8_t doorbell = LOCAL_DOORBELL;
    ck_assert_int_eq(fds_send(node.connection, &doorbell, 1, NULL, 0), 0);
    ck_assert_int_eq(lockstep_tail_next(tail, &record, 0), LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(lockstep_tail_timeout_ms(tail), 1); /* a doorbell starts a 1 ms pause */
    ck_assert_uint_eq(ring_word_load(&node.page->sleeps) % 2, 0);
}

TEST(it_tells_how_far_it_is)
{
    struct ring_status ring;
    for (int i = 0; i < 10; i++) append();
    commit(10);
    tail_from(LOCKSTEP_TAIL_NOW);
    settle(); /* there is nothing to read, so the tail reports no lag */
    ring_status_read(node.ring, &ring);
    ck_assert_uint_eq(ring_word_load(&node.page->position), ring.tail);
    append(), append();
    commit(11);
    expect(1 + 10 * COMMANDS, 11);
    commit(12);
    ring_status_read(node.ring, &ring);
    ck_assert_uint_lt(ring_word_load(&node.page->position), ring.tail + 1);
    expect(1 + 11 * COMMANDS, 12);
    ck_assert_uint_eq(ring_word_load(&node.page->position), ring.tail);
}

/* --- reading from the log ----------------------------------------------------------------------------------------- */

TEST(lapped_it_goes_on_from_the_log_and_then_from_the_ring) /* S1 */
{
    struct lockstep_tail_record record;
    tail_from(1);
    for (int i = 0; i < 10; i++) append();
    commit(10);
    ck_assert_int_eq(next(&record), 0);
    ck_assert_uint_eq(record.position, 1); /* the tail has already copied later records */
    lap();
    raft_index last = ring_last(node.ring).index;
    expect(2, last);
    ck_assert_uint_eq(status().lapped, 1);
    ck_assert_uint_eq(ring_word_load(&node.page->lapped), 1);
    ck_assert_uint_gt(node.asked, 0);
    unsigned asked = node.asked;
    for (int i = 0; i < 10; i++) append();
    commit(last + 10);
    expect(entry_base_after(&node.headers[last]).next_position, last + 10);
    ck_assert_uint_eq(node.asked, asked);
    ck_assert_uint_eq(status().lapped, 1);
    hang_up();
    lap();
    expect(entry_base_after(&node.headers[last + 10]).next_position, ring_last(node.ring).index);
    ck_assert_uint_gt(status().lapped, 1);
    ck_assert_uint_eq(ring_word_load(&node.page->lapped), 1); /* the new page counts only the new lap */
}

TEST(it_may_begin_in_the_log)
{
    lap();
    raft_index last = ring_last(node.ring).index;
    tail_from(2);
    expect(2, last);
}

TEST(an_entry_larger_than_a_packet_comes_in_parts)
{
    node_down();
    struct entry_base base = {.next_position = 1};
    for (raft_index i = 1; i <= 3; i++) {
        node.entries[i] = malloc(entries_bytes(2, 200000));
        ck_assert_ptr_nonnull(node.entries[i]);
        entries_make(node.entries[i], &base, 1, 2, i == 2 ? 200000 : 100, i, &node.headers[i]);
    }
    node_up(&base);
    commit(3);
    node.stored = 3;
    tail_from(1);
    expect(1, 3);
    ck_assert_uint_ge(node.asked, 8);
}

TEST(a_position_that_is_compacted_is_refused_with_the_oldest_one)
{
    lap();
    node.compacted = 20;
    tail_from(20 * COMMANDS);
    expect_end(LOCKSTEP_EGONE);
    ck_assert_uint_eq(status().oldest_position, 1 + 20 * COMMANDS);
    lockstep_tail_close(tail);
    hang_up();
    tail_from(1 + 20 * COMMANDS);
    expect(1 + 20 * COMMANDS, ring_last(node.ring).index);
}

TEST(a_log_that_is_empty_begins_in_the_ring) /* a snapshot replaced the log */
{
    node_down();
    node.compacted = node.stored = 50;
    node_up(&(struct entry_base){.index = 50, .next_position = 151});
    tail_from(1);
    settle();
    append();
    commit(51);
    expect_end(LOCKSTEP_EGONE);
    ck_assert_uint_eq(status().oldest_position, 151);
}

TEST(an_observer_that_slept_while_the_log_was_compacted_is_told_so)
{
    tail_from(1);
    append();
    commit(1);
    expect(1, 1);
    lap();
    node.compacted = 20;
    expect_end(LOCKSTEP_EGONE);
    ck_assert_uint_eq(status().oldest_position, 1 + 20 * COMMANDS);
}

TEST(compacted_entries_without_commands_that_are_wanted_lose_nothing) /* found by the simulator */
{
    tail_from(1);
    append();
    commit(1);
    expect(1, 1);
    append_sized(1, 0, 0); /* a term begins with such an entry */
    append_sized(1, 0, 0);
    lap();
    node.compacted = 3;
    expect(1 + COMMANDS, ring_last(node.ring).index);
}

TEST(what_is_compacted_below_the_position_that_is_waited_for_loses_nothing)
{
    append();
    commit(1);
    store(1);
    tail_from(2 + 10 * COMMANDS);
    settle();
    lap();
    node.compacted = 10; /* the wanted position is in entry 11 */
    expect(2 + 10 * COMMANDS, ring_last(node.ring).index);
}

TEST(what_is_compacted_of_entries_that_are_passed_over_loses_nothing)
{
    append();
    commit(1);
    tail_from(2 + 10 * COMMANDS);
    settle();
    append();
    commit(2);
    settle(); /* entry 2 is read, and lies below the position */
    lap();
    node.compacted = 10;
    expect(2 + 10 * COMMANDS, ring_last(node.ring).index);
}

/* --- reconnecting ------------------------------------------------------------------------------------------------- */

TEST(after_a_restart_it_goes_on_after_what_it_handed_out)
{
    struct lockstep_tail_record record;
    tail_from(1);
    for (int i = 0; i < 10; i++) append();
    commit(10);
    store(6);
    for (log_position p = 1; p <= 4; p++) { /* in the middle of entry 2 */
        ck_assert_int_eq(next(&record), 0);
        ck_assert_uint_eq(record.position, p);
    }
    struct entry_base base = entry_base_after(&node.headers[6]);
    node_down();
    node_up(&base); /* the node restarts without some committed entries and receives them again */
    commit(6);
    expect(5, 10);
    for (int i = 7; i <= 12; i++) append();
    commit(12);
    expect(1 + 10 * COMMANDS, 12);
    ck_assert_uint_eq(status().restarts, 1);
    ck_assert_uint_eq(status().boot, 2);
}

TEST(a_hang_up_alone_costs_nothing)
{
    tail_from(1);
    for (raft_index i = 1; i <= 5; i++) {
        append();
        commit(i);
        expect(1 + (i - 1) * COMMANDS, i);
        hang_up();
    }
}

TEST(another_log_under_the_same_name_is_noticed)
{
    tail_from(1);
    for (int i = 0; i < 5; i++) append();
    commit(5);
    expect(1, 5);
    node_down();
    node_up(&(struct entry_base){.next_position = 1});
    for (int i = 0; i < 6; i++) append_sized(2, COMMANDS, PAYLOAD + 8);
    commit(6);
    expect_end(LOCKSTEP_ECORRUPT);
}

/* --- refusals and faulty nodes (S5) ------------------------------------------------------------------------------- */

TEST(a_node_with_all_observers_that_it_takes_is_named)
{
    node.refuses = LOCKSTEP_EFULL;
    tail_from(1);
    expect_end(LOCKSTEP_EFULL);
}

TEST(another_version_is_named)
{
    node.refuses = LOCKSTEP_EVERSION;
    tail_from(1);
    expect_end(LOCKSTEP_EVERSION);
}

/* The ring must belong to the answering node and its current boot, and that node must be the wanted member. */
TEST(a_ring_of_somebody_else_is_not_followed)
{
    for (int kind = 0; kind < 6; kind++) {
        struct ring_options options = {.bytes = RING_BYTES,
                                       .entry_bytes_max = RING_BYTES / 4,
                                       .cluster_id = cluster_id,
                                       .member_id = member_id,
                                       .boot = node.boot};
        struct ring *other;
        struct local_reply before = node.says;
        if (kind == 0 || kind == 4) options.cluster_id++;
        if (kind == 1 || kind == 5) options.member_id++;
        if (kind == 2) options.boot++;
        if (kind == 3) options.group++;
        if (kind == 4) node.says.cluster_id++; /* ring and reply agree, but do not name the wanted node */
        if (kind == 5) node.says.member_id++;
        ck_assert_int_eq(ring_open(&options, &other), 0);
        ring_start(other, &(struct entry_base){.next_position = 1});
        node.fake_fd = ring_fd(other);
        tail_from(1);
        expect_end(LOCKSTEP_EPROTO);
        lockstep_tail_close(tail);
        tail = NULL;
        hang_up();
        ring_close(other);
        node.fake_fd = -1;
        node.says = before;
    }
}

TEST(a_node_that_is_not_on_this_host_is_named_with_what_to_do)
{
    const struct lockstep_tail_options options = {.size = sizeof options, .endpoint = NOWHERE, .deadline_ms = 50};
    struct lockstep_tail_record record;
    char why[256];
    ck_assert_int_eq(tail_open_member(&options, cluster_id, member_id + 1, &tail, why, sizeof why), 0);
    ck_assert_int_eq(lockstep_tail_next(tail, &record, -1), LOCKSTEP_ETIMEDOUT);
    ck_assert_ptr_nonnull(strstr(lockstep_tail_text(tail), "run this on the node's host"));
    lockstep_tail_close(tail);
    const struct lockstep_tail_options no_deadline = {.size = sizeof no_deadline, .endpoint = NOWHERE};
    ck_assert_int_eq(tail_open_member(&no_deadline, cluster_id, member_id + 1, &tail, why, sizeof why), 0);
    ck_assert_int_eq(lockstep_tail_next(tail, &record, -1), LOCKSTEP_EUNREACHABLE);
}

TEST(a_port_where_nobody_listens_and_an_address_that_is_none_are_named)
{
    struct lockstep_tail_options options = {.size = sizeof options, .endpoint = "127.0.0.1:1"};
    struct lockstep_tail_record record;
    char why[256] = "";
    ck_assert_int_eq(lockstep_tail_open(&options, &tail, why, sizeof why), 0);
    ck_assert_int_eq(lockstep_tail_next(tail, &record, -1), LOCKSTEP_EUNREACHABLE);
    ck_assert_ptr_nonnull(strstr(lockstep_tail_text(tail), "127.0.0.1:1"));
    lockstep_tail_close(tail);
    tail = NULL;
    options.endpoint = "127.0.0.1:1,127.0.0.1:2";
    ck_assert_int_eq(lockstep_tail_open(&options, &tail, why, sizeof why), LOCKSTEP_EINVAL);
    options.endpoint = "nonsense";
    ck_assert_int_eq(lockstep_tail_open(&options, &tail, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_str_ne(why, "");
}

TEST(a_position_above_the_first_needs_the_id_of_its_cluster)
{
    struct lockstep_tail_options options = {.size = sizeof options, .endpoint = NOWHERE, .from_position = 2};
    char why[256] = "";
    ck_assert_int_eq(lockstep_tail_open(&options, &tail, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why, "cluster_id"));
    options.cluster_id = cluster_id;
    ck_assert_int_eq(lockstep_tail_open(&options, &tail, why, sizeof why), 0);
}

/* Prevents the process from opening more descriptors. Returns the old limit, which the caller restores. */
static struct rlimit descriptors_end(void)
{
    struct rlimit before, low;
    ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &before), 0);
    low = before;
    low.rlim_cur = (rlim_t)unit_next_descriptor();
    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &low), 0);
    return before;
}

TEST(descriptors_of_ones_own_that_are_used_up_are_named_and_no_fault_of_the_node)
{
    struct lockstep_tail_record record;
    for (int greeted = 0; greeted < 2; greeted++) { /* 0: no space for the socket; 1: none for the node's fds */
        tail_from(1);
        if (greeted) {
            ck_assert_int_eq(lockstep_tail_next(tail, &record, 0), LOCKSTEP_EUNAVAILABLE);
            while (node.page == NULL) node_iterate();
        }
        struct rlimit before = descriptors_end();
        int rc = lockstep_tail_next(tail, &record, 0);
        ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &before), 0);
        ck_assert_int_eq(rc, LOCKSTEP_ENOMEM);
        ck_assert_ptr_nonnull(strstr(lockstep_tail_text(tail), "ulimit -n"));
        lockstep_tail_close(tail);
        tail = NULL;
        hang_up();
    }
}

TEST(a_corrupt_entry_is_never_handed_out)
{
    tail_from(1);
    append(), append();
    uint8_t *bytes = (uint8_t *)(uintptr_t)ring_at(node.ring, 0);
    bytes[node.headers[1].bytes + ENTRY_HEADER_BYTES + COMMAND_HEADER_BYTES] ^= 1;
    commit(2);
    struct lockstep_tail_record record;
    for (int i = 0; i < COMMANDS; i++) ck_assert_int_eq(next(&record), 0);
    expect_end(LOCKSTEP_ECORRUPT);
}

TEST(a_log_that_tells_corrupt_entries_is_not_believed)
{
    lap();
    for (unsigned at = 0; at < node.headers[1].bytes; at += 7) {
        node.entries[1][at] ^= 0x10;
        tail_from(1);
        expect_end(LOCKSTEP_ECORRUPT);
        node.entries[1][at] ^= 0x10;
        lockstep_tail_close(tail);
        tail = NULL;
        hang_up();
    }
}

/* Returns the tail's next question and leaves the question unanswered. */
static struct local_ask next_question(void)
{
    struct lockstep_tail_record record;
    struct local_ask question;
    bool asked = false;
    node.answers = false;
    for (int i = 0; i < 400 && !asked; i++) {
        (void)lockstep_tail_next(tail, &record, i < 20 ? 0 : 1);
        node_iterate();
        if (node.page != NULL) asked = ask_take(&question);
    }
    ck_assert(asked);
    return question;
}

TEST(an_entry_that_ends_after_what_was_told_is_not_looked_for_there)
{
    enum { CAPACITY = LOCAL_ANSWER_BYTES_MAX - LOCAL_ANSWER_BYTES };
    struct lockstep_tail_record record;
    struct entry_base base = {.next_position = 1};
    struct entry_header large;
    static uint8_t bytes[2 * LOCAL_ANSWER_BYTES_MAX];
    lap();
    const uint32_t first_bytes = node.headers[1].bytes;
    tail_from(1);
    struct local_ask question = next_question(); /* answer with a partial entry that contains all of entry 2 */
    entries_make(bytes, &base, 1, 1, CAPACITY, 0, &large);
    memcpy(bytes + first_bytes, node.entries[2], node.headers[2].bytes);
    send_answer((struct local_answer){.number = question.number, .index = 1}, bytes, CAPACITY);
    ck_assert_uint_eq(next_question().offset, CAPACITY);
    hang_up();
    question = next_question(); /* send only entry 2's header; the tail's buffer still holds the old body */
    ck_assert_uint_eq(question.offset, 0);
    memcpy(bytes, node.entries[1], first_bytes);
    send_answer((struct local_answer){.number = question.number, .index = 1}, bytes, first_bytes + ENTRY_HEADER_BYTES);
    for (int i = 0; i < COMMANDS; i++) ck_assert_int_eq(next(&record), 0);
    expect_end(LOCKSTEP_ECORRUPT);
}

TEST(answers_that_fit_no_question_end_it)
{
    lap();
    for (int kind = 0; kind < 6; kind++) {
        struct lockstep_tail_record record;
        tail_from(1);
        struct local_ask ask = next_question();
        struct local_answer a = {.number = ask.number, .index = 1};
        const uint8_t *bytes = node.entries[1];
        size_t count = node.headers[1].bytes;
        switch (kind) {
        case 0: a.number++; break;
        case 1: a.offset = 8; break;
        case 2: a.index = 0; break;
        case 3: a.index = 2; break;
        case 4: count = 1; break;
        default: a.error = 5; break;
        }
        send_answer(a, bytes, count);
        int rc = next(&record);
        ck_assert_msg(rc == LOCKSTEP_EPROTO || rc == LOCKSTEP_ECORRUPT, "kind %d: %d", kind, rc);
        lockstep_tail_close(tail);
        tail = NULL;
        hang_up();
    }
}

TEST(an_entry_that_the_node_has_otherwise_than_it_was_begun_ends_it)
{
    lap();
    tail_from(1);
    struct local_ask question = next_question();
    send_answer((struct local_answer){.number = question.number, .error = LOCKSTEP_EINVAL}, NULL, 0);
    expect_end(LOCKSTEP_ECORRUPT);
}

static void on_alarm(int number)
{
    (void)number;
}

TEST(a_signal_ends_the_waiting_so_that_its_owner_may_end)
{
    struct lockstep_tail_record record;
    const struct sigaction interrupts = {.sa_handler = on_alarm};
    /* The timer repeats, because the first signal may arrive before the tail waits. */
    const struct itimerval often = {.it_interval = {.tv_usec = 10000}, .it_value = {.tv_usec = 10000}}, never = {0};
    struct sigaction before;
    tail_from(1);
    settle();
    ck_assert_int_eq(sigaction(SIGALRM, &interrupts, &before), 0);
    ck_assert_int_eq(setitimer(ITIMER_REAL, &often, NULL), 0);
    int rc = lockstep_tail_next(tail, &record, -1);
    ck_assert_int_eq(setitimer(ITIMER_REAL, &never, NULL), 0);
    ck_assert_int_eq(sigaction(SIGALRM, &before, NULL), 0);
    ck_assert_int_eq(rc, LOCKSTEP_EUNAVAILABLE);
    ck_assert_str_eq(lockstep_tail_text(tail), "");
    append();
    commit(1);
    expect(1, 1);
}

TEST(packets_that_nobody_asked_for_end_it_and_doorbells_without_end_the_connection)
{
    struct lockstep_tail_record record;
    tail_from(1);
    settle();
    const uint8_t doorbell = LOCAL_DOORBELL;
    for (int i = 0; i < 200; i++) (void)fds_send(node.connection, &doorbell, 1, NULL, 0);
    settle();
    ck_assert(!status().attached || status().restarts > 0);
    hang_up();
    for (int i = 0; i < 400 && !status().attached; i++) {
        node_iterate();
        (void)lockstep_tail_next(tail, &record, 1);
    }
    ck_assert(status().attached);
    ck_assert_int_eq(fds_send(node.connection, "nonsense", 8, NULL, 0), 0);
    expect_end(LOCKSTEP_EPROTO);
}

/* Returns a writable copy of the ring's memory. */
static uint64_t *garbage_make(size_t *ret_words)
{
    off_t bytes = lseek(ring_fd(node.ring), 0, SEEK_END);
    ck_assert_int_gt(bytes, 0);
    node.fake_fd = memfd_create("garbage", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    ck_assert_int_ge(node.fake_fd, 0);
    ck_assert_int_eq(ftruncate(node.fake_fd, bytes), 0);
    void *at = mmap(NULL, (size_t)bytes, PROT_READ | PROT_WRITE, MAP_SHARED, node.fake_fd, 0);
    ck_assert_ptr_ne(at, MAP_FAILED);
    ck_assert_int_eq(pread(ring_fd(node.ring), at, (size_t)bytes, 0), bytes);
    ck_assert_int_eq(fcntl(node.fake_fd, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_FUTURE_WRITE), 0);
    *ret_words = (size_t)bytes / 8;
    return at;
}

static void garbage_drop(uint64_t *garbage, size_t words)
{
    munmap(garbage, words * 8);
    close(node.fake_fd);
    node.fake_fd = -1;
}

TEST(the_first_entry_has_to_be_the_one_that_was_looked_for) /* S5: there is no chain to check yet */
{
    enum { MAP = RING_SEGMENT_PAGE_BYTES / 8, MAP_SLOT = sizeof(struct ring_map_slot) / 8, POS = 2 };
    size_t words;
    for (int i = 0; i < 10; i++) append();
    commit(7);
    uint64_t *garbage = garbage_make(&words);
    tail_from(LOCKSTEP_TAIL_NOW);
    settle();
    ck_assert(status().attached);
    garbage[MAP + 8 * MAP_SLOT + POS] = garbage[MAP + 9 * MAP_SLOT + POS]; /* a valid but wrong entry */
    garbage[offsetof(struct ring_segment, commit) / 8] = 9;
    expect_end(LOCKSTEP_ECORRUPT);
    garbage_drop(garbage, words);
}

/* The ring gets random words. The tail may return only appended commands, in order from the first. */
TEST(a_ring_of_garbage_leads_nowhere)
{
    enum { ENTRIES = 20, WORDS_OF_HEADER = 17, WORDS_OF_MAP = 4 * (ENTRIES + 2) };
    uint64_t seed = unit_seed(0x7a11);
    for (int i = 0; i < ENTRIES; i++) append();
    commit(ENTRIES);
    for (uint64_t round = 0; round < unit_rounds(300); round++) {
        struct lockstep_tail_record record;
        size_t words;
        uint64_t *garbage = garbage_make(&words);
        tail_from(1);
        for (int i = 0; i < 3; i++) { /* just enough iterations to attach */
            node_iterate();
            ck_assert_int_eq(lockstep_tail_next(tail, &record, 0), LOCKSTEP_EUNAVAILABLE);
        }
        for (int k = 0; k < 3; k++) {
            const size_t spans[] = {WORDS_OF_HEADER, WORDS_OF_MAP, 2000}, begins[] = {0, 512, words - RING_BYTES / 8};
            seed = seed * 6364136223846793005u + 1442695040888963407u;
            size_t kind = (size_t)(seed >> 60) % 3, word = begins[kind] + (size_t)(seed >> 33) % spans[kind];
            garbage[word] = seed >> 20 & 1 ? seed >> 12 : garbage[word] + (seed >> 21) % 64;
        }
        log_position expected = 1;
        for (int i = 0; i < 100; i++) {
            node_iterate();
            if (lockstep_tail_next(tail, &record, 0) != 0) continue;
            ck_assert_uint_eq(record.position, expected++);
            struct entry_cursor cursor = entry_cursor(node.entries[record.index], &node.headers[record.index]);
            struct command_view view;
            do ck_assert(entry_cursor_next(&cursor, &view));
            while (view.position < record.position);
            ck_assert_mem_eq(record.payload, view.payload, view.header.bytes);
        }
        lockstep_tail_close(tail);
        tail = NULL;
        hang_up();
        garbage_drop(garbage, words);
    }
}
