/* SPDX-License-Identifier: Apache-2.0 */
/* test_fetch.c - requests of the fetch protocol, and loads. The test acts as a member and sends hand-made
 * messages to nodes. */
#include <stdlib.h>
#include <string.h>

/* The node keeps the library's table of this module, so the included copy needs another name. */
#define node_loads_module unused_loads_module

#include "server/node/layers.h"
#include "server/node/replication/loads.c" /* two tests look at the module's private state */
#include "tests/unit/server/node/nodes.h"

enum { ASKER = 2 }; /* the node that the test replaces on the network */
enum { RANGE_BYTES = 400, ANSWER_HEAD_BYTES = sizeof(struct fetch_reply) + sizeof(struct fetch_range) };

struct question {
    struct fetch_request request;
    struct fetch_range range;
};

struct asker {
    struct cluster *cluster;
    struct transport *transport;
    uint8_t answer[ANSWER_HEAD_BYTES + RANGE_BYTES];
    size_t answer_bytes;
};

static void no_wake(void *context)
{
    (void)context;
}

static struct ring *no_ring(void *context)
{
    (void)context;
    return NULL;
}

/* Accept any peer. A peer's number is its endpoint in the simulated network. */
static int any_handshake(void *context, unsigned *peer, const struct transport_handshake *handshake,
                         char reason[TRANSPORT_REASON_BYTES_MAX])
{
    (void)context;
    (void)reason;
    *peer = (unsigned)(handshake->name[1] - '1');
    return 0;
}

static uint32_t crc_of(struct cluster *cluster, unsigned i, raft_index index)
{
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(cluster_node(cluster, i)->ring, index, &slot), 0);
    return slot.header_crc;
}

/* Start a cluster and fill the log. Then crash node ASKER and attach the test in its place. */
static struct asker *ask_as_a_member(uint64_t seed, uint64_t snapshot_after_bytes)
{
    struct cluster_options options = {
        .nodes = 3, .seed = unit_seed(seed), .payload_bytes = 100, .snapshot_after_bytes = snapshot_after_bytes};
    struct asker *a = calloc(1, sizeof *a);
    ck_assert_ptr_nonnull(a);
    a->cluster = cluster_open(&options);
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(a->cluster, i));
    for (unsigned k = 0; k < 300; k++) {
        int leader = cluster_run_until_writable(a->cluster, 10 * SECOND);
        ck_assert_int_ge(leader, 0);
        cluster_propose(a->cluster, (unsigned)leader, false);
        cluster_run(a->cluster, CLUSTER_MS);
    }
    ck_assert(cluster_run_until_level(a->cluster, 10 * SECOND));
    struct transport_handshake handshake;
    node_transport_handshake(cluster_node(a->cluster, ASKER), &handshake);
    cluster_crash(a->cluster, ASKER);
    static const struct transport_owner owner = {.wake = no_wake, .ring = no_ring, .handshake_check = any_handshake};
    a->transport = sim_net_attach(cluster_net(a->cluster), ASKER, &owner, &handshake);
    return a;
}

static void asker_close(struct asker *a)
{
    sim_net_detach(cluster_net(a->cluster), ASKER);
    cluster_close(a->cluster);
    free(a);
}

static void send_bytes(struct asker *a, unsigned node, const void *bytes, size_t count)
{
    const struct transport_send send = {.peer = node, .type = MESSAGE_FETCH, .body = bytes, .body_bytes = count};
    ck_assert_int_eq(a->transport->ops->send(a->transport, &send), 0);
}

/* Wait for the next FETCH_REPLY, and skip all other messages. */
static bool receive(struct asker *a, uint64_t ns)
{
    for (uint64_t waited = 0; waited < ns; waited += CLUSTER_MS) {
        struct transport_message message;
        while (a->transport->ops->next(a->transport, &message)) {
            bool found = message.type == MESSAGE_FETCH_REPLY;
            if (found) memcpy(a->answer, message.body, a->answer_bytes = message.body_bytes);
            a->transport->ops->consume(a->transport);
            if (found) return true;
        }
        cluster_run(a->cluster, CLUSTER_MS);
    }
    return false;
}

static struct question question_of(struct fetch_request request)
{
    request.kind |= FETCH_HAS_RANGE;
    return (struct question){request, {.bytes = RANGE_BYTES}};
}

/* Returns the size of the chunk; 0 = missing. */
static size_t ask_for(struct asker *a, unsigned node, struct fetch_request request)
{
    const struct question question = question_of(request);
    send_bytes(a, node, &question, sizeof question);
    ck_assert(receive(a, 5 * SECOND));
    ck_assert_uint_ge(a->answer_bytes, ANSWER_HEAD_BYTES);
    ck_assert_mem_eq(a->answer, &question.request, sizeof question.request);
    return a->answer_bytes - ANSWER_HEAD_BYTES;
}

static size_t ask(struct asker *a, unsigned node, raft_index index, uint32_t header_crc)
{
    return ask_for(a, node,
                   (struct fetch_request){.kind = FETCH_ENTRY, .index = index, .needed = index, .crc = header_crc});
}

/* Fetch entries from `last` down, each by the checksum in its successor. Returns the first missing index, or 0. */
static raft_index read_backwards(struct asker *a, unsigned node, raft_index last, uint32_t crc)
{
    for (raft_index index = last; index > 0; index--) {
        struct entry_header header;
        size_t bytes = ask(a, node, index, crc);
        const uint8_t *entry = a->answer + ANSWER_HEAD_BYTES;
        if (bytes == 0) return index;
        ck_assert_int_eq(entry_header_read(entry, bytes, &header), 0);
        ck_assert_uint_eq(header.bytes, bytes);
        ck_assert_uint_eq(header.index, index);
        ck_assert_uint_eq(header.header_crc, crc);
        ck_assert_int_eq(entry_body_check(entry, &header), 0);
        crc = header.previous_crc;
    }
    ck_assert_uint_eq(crc, 0);
    return 0;
}

TEST(any_member_gives_any_entry_by_its_name_also_without_a_leader) /* J7 */
{
    struct asker *a = ask_as_a_member(1, 0);
    struct node_status status;
    node_status_read(cluster_node(a->cluster, 0), &status);
    raft_index last = status.raft.last_index;
    uint32_t crc = crc_of(a->cluster, 0, last);
    ck_assert_uint_eq(read_backwards(a, 0, last, crc), 0); /* from the ring */
    cluster_crash(a->cluster, 0);
    cluster_crash(a->cluster, 1);
    ck_assert(cluster_start(a->cluster, 1)); /* alone, with an empty ring */
    cluster_run(a->cluster, SECOND);
    ck_assert_uint_eq(read_backwards(a, 1, last, crc), 0);
    ck_assert_uint_eq(node_leader(cluster_node(a->cluster, 1)), RAFT_MEMBERS_MAX);
    asker_close(a);
}

TEST(entry_that_is_not_held_under_that_name_is_said_to_be_missing)
{
    struct asker *a = ask_as_a_member(2, 10000);
    struct node_status status;
    node_status_read(cluster_node(a->cluster, 0), &status);
    raft_index last = status.raft.last_index;
    uint32_t crc = crc_of(a->cluster, 0, last);
    ck_assert_uint_eq(ask(a, 0, last, crc + 1), 0);
    cluster_crash(a->cluster, 0);
    ck_assert(cluster_start(a->cluster, 0));
    cluster_run(a->cluster, SECOND);
    node_status_read(cluster_node(a->cluster, 0), &status);
    ck_assert_uint_gt(status.raft.base_index, 1);
    raft_index missing = read_backwards(a, 0, last, crc);
    ck_assert(missing > 0 && missing <= status.raft.base_index); /* compacted; some may still lie in the ring */
    ck_assert_uint_eq(ask(a, 0, last, crc + 1), 0);
    ck_assert_uint_eq(ask(a, 0, last + 100, crc), 0);
    ck_assert_uint_eq(ask(a, 0, 1, crc), 0);
    cluster_run(a->cluster, SECOND);
    ck_assert(cluster_runs(a->cluster, 0));
    asker_close(a);
}

TEST(snapshot_is_given_from_where_the_asker_is_or_else_from_its_beginning) /* T40, T42 */
{
    struct asker *a = ask_as_a_member(8, 10000);
    struct fetch_request request = {.kind = FETCH_SNAPSHOT, .needed = 1};
    struct fetch_reply reply;
    size_t first_bytes = ask_for(a, 0, request);
    memcpy(&reply, a->answer, sizeof reply);
    const struct snapshot_bytes is = reply.snapshot;
    ck_assert(first_bytes > 0 && first_bytes < is.bytes);
    const struct {
        uint64_t crc_added, held, offset;
    } cases[] = {
        {0, first_bytes, first_bytes}, {0, is.bytes, is.bytes}, {1, first_bytes, 0}, {1, is.bytes, 0}, {0, 1, 1},
        {0, is.bytes + 1, 0}};
    for (unsigned i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        request.index = is.base.index;
        request.crc = (uint32_t)(is.checksum + cases[i].crc_added);
        request.offset = cases[i].held;
        ck_assert_int_eq(ask_for(a, 0, request) == 0, cases[i].offset == is.bytes);
        memcpy(&reply, a->answer, sizeof reply);
        ck_assert_uint_eq(reply.offset, cases[i].offset);
        ck_assert_mem_eq(&reply.snapshot, &is, sizeof is);
    }
    asker_close(a);
}

TEST(file_is_given_only_where_files_may_travel) /* U8 */
{
    struct asker *a = ask_as_a_member(9, 0);
    const struct version_file *file = cluster_version_file(a->cluster, CLUSTER_V1);
    const struct fetch_request request = {.kind = FETCH_FILE, .sha256 = file->id};
    size_t count = ask_for(a, 0, request);
    ck_assert_uint_gt(count, 0);
    ck_assert_mem_eq(a->answer + ANSWER_HEAD_BYTES, file->bytes, count);
    cluster_node(a->cluster, 0)->options.files_travel = false;
    ck_assert_uint_eq(ask_for(a, 0, request), 0);
    asker_close(a);
}

/* Each copy of a request brings a copy of the chunk, which would fill a slow link. */
TEST(request_to_a_silent_member_is_repeated_after_growing_pauses)
{
    struct asker *a = ask_as_a_member(10, 0);
    const struct fetch_request request = {.kind = FETCH_ENTRY, .index = 1};
    struct node *node = cluster_node(a->cluster, 0);
    struct transport_message message;
    unsigned copies = 0;
    for (unsigned ms = 0; ms < 3000; ms++) {
        node_fetch(&node->replication, &request, node_peer_at(&node->replication, ASKER)->id, &(struct fetch_chunk){0});
        cluster_run(a->cluster, CLUSTER_MS);
        for (; a->transport->ops->next(a->transport, &message); a->transport->ops->consume(a->transport))
            copies += message.type == MESSAGE_FETCH;
    }
    ck_assert_uint_ge(copies, 4);
    ck_assert_uint_le(copies, 8);
    asker_close(a);
}

/* A follower skips an entry if index and term match its own entry. Here the next entry would then break the chain. */
TEST(leader_with_another_entry_of_the_same_index_and_term_is_the_proof_of_corruption)
{
    struct asker *a = ask_as_a_member(4, 0);
    struct node_status status;
    raft_member asker = 0;
    ck_assert(cluster_run_until_level(a->cluster, 10 * SECOND));
    struct node *node = cluster_node(a->cluster, 0);
    node_status_read(node, &status);
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(node->ring, status.raft.last_index, &slot), 0);
    const struct entry_base own = ring_last(node->ring);
    uint8_t entries[1024];
    struct entry_header header, next;
    memcpy(entries, ring_at(node->ring, slot.pos), slot.bytes);
    ck_assert_int_eq(entry_header_read(entries, slot.bytes, &header), 0);
    header.time_ns++;
    entry_seal(entries, &header);
    const struct entry_base other = entry_base_after(&header);
    next = (struct entry_header){.bytes = ENTRY_HEADER_BYTES,
                                 .type = ENTRY_TERM,
                                 .index = header.index + 1,
                                 .term = status.raft.term + 1,
                                 .time_ns = header.time_ns,
                                 .first_position = other.next_position,
                                 .previous_crc = other.crc};
    entry_seal(entries + slot.bytes, &next);
    ck_assert_uint_ne(own.crc, other.crc);
    ck_assert_int_eq(ring_find(node->ring, header.index - 1, &slot), 0);
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        if (strcmp(node->options.members[i].name, "n3") == 0) asker = node_peer_at(&node->replication, i)->id;
    const struct raft_message append = {
        .type = RAFT_APPEND_ENTRIES,
        .from = asker,
        .to = status.identity.member_id,
        .term = next.term,
        .as.append = {.prev_log_index = slot.index, .prev_log_term = slot.term, .last_index = next.index}};
    const struct transport_send send = {.peer = 0,
                                        .type = MESSAGE_RAFT,
                                        .raft = &append,
                                        .entries = &(struct iovec){entries, header.bytes + next.bytes},
                                        .entries_bytes = header.bytes + next.bytes};
    ck_assert_int_eq(a->transport->ops->send(a->transport, &send), 0);
    for (unsigned ms = 0; ms < 1000 && cluster_runs(a->cluster, 0); ms++) cluster_run(a->cluster, CLUSTER_MS);
    ck_assert(!cluster_runs(a->cluster, 0));
    ck_assert_msg(strstr(cluster_why(a->cluster), "safety is violated") != NULL, "%s", cluster_why(a->cluster));
    asker_close(a);
}

/* Start three nodes. One node is down and needs data that has left the leader's ring: old entries.
 * Returns the leader's load for this node. */
static struct node_load *load_for_lagging_node(uint64_t seed, struct cluster **ret_cluster, unsigned *ret_lagging)
{
    struct cluster *cluster = nodes_start(
        &(struct cluster_options){.nodes = 3, .seed = unit_seed(seed), .ring_bytes = 1 << 20, .payload_bytes = 4000});
    unsigned leader = leader_of(cluster), lagging = (leader + 1) % 3;
    cluster_crash(cluster, lagging);
    propose_many(cluster, leader, 500, 4); /* 2 MB through a ring of 1 MiB */
    cluster_run(cluster, SECOND);
    *ret_cluster = cluster;
    *ret_lagging = lagging;
    return &cluster_node(cluster, leader)->loads->of[lagging];
}

/* The leader is idle, so no other work gives it an iteration before the next heartbeat. Found by kit/sim: seed
 * 0x5f6018b */
TEST(load_begins_as_soon_as_the_core_asks_for_it)
{
    struct cluster *cluster;
    unsigned lagging;
    const struct node_load *load = load_for_lagging_node(7, &cluster, &lagging);
    ck_assert(cluster_start(cluster, lagging));
    for (unsigned ms = 0; ms < 5000 && cluster_applied_count(cluster, lagging) < 500; ms++) {
        cluster_run(cluster, CLUSTER_MS);
        if (atomic_load(&load->state) == NODE_LOAD_WANTED) cluster_run(cluster, CLUSTER_WAKE_NS_MAX);
        ck_assert_int_ne(atomic_load(&load->state), NODE_LOAD_WANTED);
    }
    ck_assert_uint_eq(cluster_applied_count(cluster, lagging), 500);
    cluster_close(cluster);
}

/* Entries are still being read when a new leadership begins, so the new request is dropped. */
TEST(load_that_found_another_one_running_is_asked_for_again)
{
    struct cluster *cluster;
    unsigned lagging;
    struct node_load *load = load_for_lagging_node(5, &cluster, &lagging);
    load->wanted.first = 1000;
    static struct load_memory nothing_read;
    load->memory = &nothing_read;
    atomic_store(&load->state, NODE_LOAD_READING);
    ck_assert(cluster_start(cluster, lagging));
    for (unsigned ms = 0; ms < 5000 && !load->dropped; ms++) cluster_run(cluster, CLUSTER_MS);
    ck_assert(load->dropped);
    atomic_store(&load->state, NODE_LOAD_DONE);
    ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, lagging), 500);
    cluster_close(cluster);
}

TEST(forwarded_request_that_says_more_than_is_known_here_is_refused)
{
    struct asker *a = ask_as_a_member(6, 0);
    uint64_t refused = cluster_node(a->cluster, 0)->counters.frames_refused;
    static const unsigned places[] = {9, 10, 14}; /* the reserved fields, and the size of a missing name */
    for (unsigned i = 0; i < 3; i++) {
        uint8_t request[40] = {[0] = 1, [8] = 1};
        request[places[i]] = 1;
        const struct transport_send send = {
            .peer = 0, .type = MESSAGE_FORWARD, .body = request, .body_bytes = sizeof request};
        ck_assert_int_eq(a->transport->ops->send(a->transport, &send), 0);
    }
    cluster_run(a->cluster, SECOND);
    ck_assert_uint_eq(cluster_node(a->cluster, 0)->counters.frames_refused, refused + 3);
    asker_close(a);
}

/* The test acts as the leader and commits an entry of a type that only a later version knows. */
TEST(node_with_an_entry_of_an_unknown_type_votes_and_does_not_lead) /* M5 */
{
    struct asker *a = ask_as_a_member(7, 0);
    struct node_status status;
    cluster_run(a->cluster, SECOND); /* in a failover, node 0 would campaign before its machine has seen the entry */
    ck_assert(cluster_run_until_level(a->cluster, 10 * SECOND));
    struct node *node = cluster_node(a->cluster, 0);
    node_status_read(node, &status);
    const struct entry_base own = ring_last(node->ring);
    raft_member asker = 0;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        if (strcmp(node->options.members[i].name, "n3") == 0) asker = node_peer_at(&node->replication, i)->id;
    uint8_t entry[ENTRY_HEADER_BYTES];
    struct entry_header header = {.bytes = ENTRY_HEADER_BYTES,
                                  .type = 77,
                                  .index = own.index + 1,
                                  .term = status.raft.term + 1,
                                  .time_ns = own.time_ns,
                                  .first_position = own.next_position,
                                  .previous_crc = own.crc};
    entry_seal(entry, &header);
    for (unsigned i = 0; i < 2; i++) { /* only node 0 learns that the entry is committed */
        struct node_status to;
        node_status_read(cluster_node(a->cluster, i), &to);
        const struct raft_message append = {.type = RAFT_APPEND_ENTRIES,
                                            .from = asker,
                                            .to = to.identity.member_id,
                                            .term = header.term,
                                            .as.append = {.prev_log_index = own.index,
                                                          .prev_log_term = own.term,
                                                          .last_index = header.index,
                                                          .commit = own.index + (i == 0)}};
        const struct transport_send send = {.peer = i,
                                            .type = MESSAGE_RAFT,
                                            .raft = &append,
                                            .entries = &(struct iovec){entry, sizeof entry},
                                            .entries_bytes = sizeof entry};
        ck_assert_int_eq(a->transport->ops->send(a->transport, &send), 0);
    }
    bool led = false;
    for (unsigned ms = 0; ms < 8000; ms++) {
        cluster_run(a->cluster, CLUSTER_MS);
        node_status_read(cluster_node(a->cluster, 0), &status);
        if (ms > 100) ck_assert_int_ne(status.raft.role, RAFT_LEADER); /* before, the entry was on its way */
        node_status_read(cluster_node(a->cluster, 1), &status);
        led |= status.raft.role == RAFT_LEADER; /* node 1 wins node 0's vote, then steps down at the entry */
    }
    ck_assert(led);
    ck_assert(status.runner.parked);
    ck_assert_int_ne(status.raft.role, RAFT_LEADER);
    asker_close(a);
}

TEST(malformed_questions_are_counted_and_many_are_answered_one_by_one)
{
    struct asker *a = ask_as_a_member(3, 0);
    uint64_t refused = cluster_node(a->cluster, 0)->counters.frames_refused;
    struct question question = question_of((struct fetch_request){.index = 5});
    send_bytes(a, 0, &question, sizeof question - 1);
    send_bytes(a, 0, NULL, 0);
    question.request.kind = FETCH_ENTRY; /* without the flag */
    send_bytes(a, 0, &question, sizeof question);
    question = question_of((struct fetch_request){.kind = FETCH_KINDS});
    send_bytes(a, 0, &question, sizeof question);
    ck_assert(!receive(a, SECOND));
    ck_assert_uint_eq(cluster_node(a->cluster, 0)->counters.frames_refused, refused + 4);
    for (uint32_t kind = 0; kind < FETCH_KINDS; kind++)
        ck_assert_uint_eq(ask_for(a, 0, (struct fetch_request){.kind = kind}), 0);
    cluster_crash(a->cluster, 0);
    ck_assert(cluster_start(a->cluster, 0)); /* the ring is empty now, so entries are read from the log */
    cluster_run(a->cluster, SECOND);
    for (uint64_t index = 1; index <= 100; index++) {
        question = question_of((struct fetch_request){.index = index});
        send_bytes(a, 0, &question, sizeof question);
    }
    unsigned answers = 0;
    while (receive(a, SECOND)) answers++;
    ck_assert(answers >= 1 && answers <= 100); /* newer requests replace older requests */
    ck_assert_uint_eq(ask(a, 0, 7, 1), 0);
    asker_close(a);
}
