/* SPDX-License-Identifier: Apache-2.0 */
/* test_observers.c - how whole nodes answer requests for old entries. The test injects each request at the point
 * where the transport would deliver an observer's request. */
#include <stdlib.h>
#include <string.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/nodes.h"

static struct {
    bool asked, answered;
    struct transport_question question;
    uint8_t packet[LOCAL_ANSWER_BYTES_MAX];
    size_t bytes;
    struct local_answer answer;
} observer;

static struct transport_ops ops;

static bool asked(struct transport *t, struct transport_question *ret)
{
    (void)t;
    if (!observer.asked) return false;
    observer.asked = false;
    *ret = observer.question;
    return true;
}

static void answer(struct transport *t, uint64_t ticket, const void *packet, size_t bytes)
{
    (void)t;
    ck_assert_uint_eq(ticket, observer.question.ticket);
    ck_assert(!observer.answered);
    ck_assert_int_eq(local_answer_read(packet, bytes, &observer.answer), 0);
    ck_assert_uint_eq(observer.answer.number, observer.question.ask.number);
    memcpy(observer.packet, packet, bytes);
    observer.bytes = bytes - LOCAL_ANSWER_BYTES;
    observer.answered = true;
}

/* One node with `count` commands of payload_bytes, all in the log. */
static struct cluster *with_log(uint64_t seed, unsigned count, uint32_t payload_bytes, uint64_t snapshot_after_bytes)
{
    const struct cluster_options options = {.nodes = 1,
                                            .seed = unit_seed(seed),
                                            .payload_bytes = payload_bytes,
                                            .snapshot_after_bytes = snapshot_after_bytes};
    struct cluster *cluster = cluster_open(&options);
    ck_assert(cluster_start(cluster, 0));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    for (unsigned k = 0; k < count; k++) {
        cluster_propose(cluster, 0, false);
        if (k % 3 == 2) cluster_run(cluster, CLUSTER_MS);
    }
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    cluster_run(cluster, SECOND); /* stored, compacted */
    struct transport *transport = cluster_node(cluster, 0)->transport;
    ops = *transport->ops;
    ops.asked = asked;
    ops.answer = answer;
    transport->ops = &ops;
    return cluster;
}

static int ask(struct cluster *cluster, const struct local_ask *question)
{
    observer.question.ask = *question;
    observer.question.ask.number = ++observer.question.ticket;
    observer.asked = true;
    observer.answered = false;
    for (unsigned ms = 0; ms < 2000 && !observer.answered; ms++) cluster_run(cluster, CLUSTER_MS);
    ck_assert(observer.answered);
    return observer.answer.error;
}

static int ask_position(struct cluster *cluster, log_position position)
{
    return ask(cluster, &(struct local_ask){.position = position});
}

static int ask_index(struct cluster *cluster, raft_index index, uint32_t offset)
{
    return ask(cluster, &(struct local_ask){.index = index, .offset = offset});
}

/* Check that the answer's first entry is intact, and return its header. */
static struct entry_header first_entry(void)
{
    struct entry_header header;
    const uint8_t *entry = observer.packet + LOCAL_ANSWER_BYTES;
    ck_assert_int_eq(entry_header_read(entry, observer.bytes, &header), 0);
    ck_assert_uint_le(header.bytes, observer.bytes);
    ck_assert_int_eq(entry_body_check(entry, &header), 0);
    ck_assert_uint_eq(header.index, observer.answer.index);
    return header;
}

static struct storage_status storage_of(struct cluster *cluster)
{
    struct storage_status status;
    storage_status_read(cluster_node(cluster, 0)->storage, &status);
    return status;
}

TEST(the_log_is_told_from_any_position_to_its_end)
{
    struct cluster *cluster = with_log(1, 900, 100, 0); /* more than a packet takes */
    struct storage_status status = storage_of(cluster);
    uint64_t told = 0;
    for (log_position position = 1; position <= 900; position += 1 + position / 6) {
        struct entry_base base = {0};
        ck_assert_int_eq(ask_position(cluster, position), 0);
        struct entry_header header = first_entry();
        raft_index first = header.index - 1;
        ck_assert_uint_le(header.first_position, position);
        ck_assert_uint_gt(entry_base_after(&header).next_position, position);
        while (base.index < status.stored) { /* packet after packet, each of whole entries that chain */
            size_t at = 0;
            while (at < observer.bytes) {
                const uint8_t *entry = observer.packet + LOCAL_ANSWER_BYTES + at;
                ck_assert_int_eq(entry_header_read(entry, observer.bytes - at, &header), 0);
                ck_assert_int_eq(entry_body_check(entry, &header), 0);
                if (base.index != 0) ck_assert_int_eq(entry_chain_check(&base, &header), 0);
                base = entry_base_after(&header);
                at += header.bytes;
            }
            ck_assert_uint_eq(at, observer.bytes);
            if (base.index < status.stored) ck_assert_int_eq(ask_index(cluster, base.index + 1, 0), 0);
        }
        ck_assert_uint_eq(base.index, status.stored);
        told += status.stored - first;
    }
    ck_assert_uint_eq(status_of(cluster, 0).counters.observer_entries, told);
    cluster_close(cluster);
}

TEST(what_is_above_the_log_is_in_the_ring)
{
    struct cluster *cluster = with_log(2, 49, 100, 0);
    cluster_disk_delay(cluster, 0, 60 * SECOND);
    for (unsigned k = 0; k < 2; k++) { /* command 50 is stored; command 51 waits in the ring for the slow disk */
        cluster_propose(cluster, 0, false);
        cluster_run(cluster, SECOND);
    }
    struct storage_status status = storage_of(cluster);
    ck_assert_int_eq(ask_index(cluster, status.stored + 1, 0), LOCKSTEP_ENOTFOUND);
    ck_assert_uint_eq(observer.answer.index, status.stored);
    ck_assert_int_eq(ask_index(cluster, UINT64_MAX, UINT32_MAX), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(ask_position(cluster, 51), LOCKSTEP_ENOTFOUND);
    ck_assert_uint_eq(observer.answer.index, status.stored);
    ck_assert_int_eq(ask_position(cluster, UINT64_MAX), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(ask_position(cluster, 50), 0);
    cluster_close(cluster);
}

TEST(what_is_compacted_is_refused_with_the_oldest_position)
{
    struct cluster *cluster = with_log(3, 400, 1000, 65536);
    struct storage_status status = storage_of(cluster);
    ck_assert_uint_gt(status.base, 1);
    ck_assert_uint_lt(status.base, status.stored);
    ck_assert_int_eq(ask_index(cluster, status.base + 1, 0), 0);
    log_position oldest = first_entry().first_position;
    ck_assert_uint_gt(oldest, 1);
    const raft_index indexes[] = {1, status.base - 1, status.base};
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_int_eq(ask_index(cluster, indexes[i], 0), LOCKSTEP_EGONE);
        ck_assert_uint_eq(observer.answer.oldest, oldest);
    }
    const log_position positions[] = {1, oldest / 2, oldest - 1};
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_int_eq(ask_position(cluster, positions[i]), LOCKSTEP_EGONE);
        ck_assert_uint_eq(observer.answer.oldest, oldest);
    }
    ck_assert_int_eq(ask_position(cluster, oldest), 0);
    ck_assert_uint_eq(first_entry().first_position, oldest);
    cluster_close(cluster);
}

TEST(an_entry_larger_than_a_packet_comes_in_parts_and_never_from_after_its_end)
{
    struct cluster *cluster = with_log(4, 9, 60000, 0);
    struct storage_status status = storage_of(cluster);
    uint8_t *entry = malloc(ENTRY_BYTES_MAX);
    ck_assert_ptr_nonnull(entry);
    struct entry_header header;
    bool larger = false;
    for (raft_index index = 1; index <= status.stored; index++) {
        uint64_t told = status_of(cluster, 0).counters.observer_entries;
        size_t have = 0;
        do {
            ck_assert_int_eq(ask_index(cluster, index, (uint32_t)have), 0);
            ck_assert_uint_eq(observer.answer.offset, have);
            memcpy(entry + have, observer.packet + LOCAL_ANSWER_BYTES, observer.bytes);
            have += observer.bytes;
            ck_assert_int_eq(entry_header_read(entry, have, &header), 0);
            ck_assert_uint_eq(status_of(cluster, 0).counters.observer_entries > told, have >= header.bytes);
        } while (have < header.bytes);
        ck_assert_int_eq(entry_body_check(entry, &header), 0);
        larger = larger || header.bytes > LOCAL_ANSWER_BYTES_MAX;
        ck_assert_int_eq(ask_index(cluster, index, header.bytes), LOCKSTEP_EINVAL);
        ck_assert_int_eq(ask_index(cluster, index, UINT32_MAX), LOCKSTEP_EINVAL);
        ck_assert_int_eq(ask_index(cluster, index, header.bytes - 1), 0);
        ck_assert_uint_eq(observer.bytes, 1);
    }
    ck_assert(larger);
    free(entry);
    cluster_close(cluster);
}
