/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_observer.c - sends a node handshakes, questions and garbage from local processes, and writes any bytes to their
 * reader pages. The node's side is real: the packet parsers, transport/shm/local.c, observers.c and a log with compacted,
 * small and large entries. This file provides a fake link (transport/shm/local_link.h), called the door. Each accepted
 * question must be answered exactly once, on the right connection, with the log's contents. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The node keeps the library's table of this module, so the included copy needs another name. */
#define node_observers_module unused_observers_module

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/shared_ring/ring_reader.h"
#include "server/node/requests/observers.c" /* the module's private state and functions */
#include "server/node/layers.h"
#include "tests/fuzz/input.h"
#include "tests/support/cluster.h"
#include "transport/shm/local.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum {
    ENTRIES_MAX = 512,
    PAYLOAD_BYTES = 30000, /* three payloads exceed a packet */
    COMMANDS = 60,
    STEPS_MAX = 64,
    SEARCH_STEPS_MAX = 32, /* control thread steps per question, for a binary search over ENTRIES_MAX */
};

/* The fake link's record of an observer. */
struct visitor {
    bool there, owed;
    struct local_ask ask;
    struct ring_reader_page *page; /* the observer's writable mapping */
};

static struct cluster *cluster;
static struct node *node;
static raft_index base, stored;
static uint8_t *entries[ENTRIES_MAX]; /* the log's entries base + 1 to stored, by index */
static struct entry_header headers[ENTRIES_MAX];

static struct local_link door;
static struct local_link_owner owner;
static struct visitor visitors[LOCAL_CONNECTIONS_MAX];

static struct local_handshake good_handshake(void)
{
    struct transport_handshake handshake;
    node_transport_handshake(node, &handshake);
    return (struct local_handshake){
        .kind = LOCAL_OBSERVER, .cluster_id = handshake.cluster_id, .wanted_id = handshake.member_id};
}

static unsigned observers(void)
{
    unsigned count = 0;
    for (unsigned i = 0; i < LOCAL_CONNECTIONS_MAX; i++) count += visitors[i].there;
    return count;
}

/* --- the node's answers  --------------------------------------------------------------------------------------------- */

static void check_error(const struct local_ask *ask, const struct local_answer *answer)
{
    log_position end = entry_base_after(&headers[stored]).next_position;
    switch (answer->error) {
    case LOCKSTEP_ENOTFOUND:
        lk_assert(answer->index == stored);
        lk_assert(ask->position != 0 ? ask->position >= end : ask->index > stored);
        break;
    case LOCKSTEP_EGONE:
        lk_assert(answer->oldest == headers[base + 1].first_position);
        lk_assert(ask->position != 0 ? ask->position < answer->oldest : ask->index <= base);
        break;
    case LOCKSTEP_EINVAL:
        lk_assert(ask->index > base && ask->index <= stored);
        lk_assert(ask->offset >= headers[ask->index].bytes);
        break;
    default: lk_unreachable(); /* this target injects no failures */
    }
}

static void check_entries(const struct local_ask *ask, const struct local_answer *answer, const uint8_t *at,
                          size_t count)
{
    raft_index index = answer->index;
    lk_assert(index > base && index <= stored);
    lk_assert(answer->offset == ask->offset);
    if (ask->position != 0) {
        lk_assert(headers[index].first_position <= ask->position);
        lk_assert(entry_base_after(&headers[index]).next_position > ask->position);
    } else {
        lk_assert(index == ask->index);
    }
    uint32_t from = answer->offset;
    for (; count > 0; index++, from = 0) {
        lk_assert(index <= stored);
        lk_assert(answer->offset == 0 || index == answer->index); /* no entry follows a partial entry */
        lk_assert(from < headers[index].bytes);
        size_t chunk = headers[index].bytes - from;
        if (chunk > count) { /* a partial entry is alone in the answer */
            lk_assert(index == answer->index);
            chunk = count;
        }
        lk_assert(memcmp(at, entries[index] + from, chunk) == 0);
        at += chunk;
        count -= chunk;
    }
}

static int door_send(struct local_link *link, unsigned connection, const void *bytes, size_t count)
{
    (void)link;
    lk_assert(connection < LOCAL_CONNECTIONS_MAX);
    struct visitor *visitor = &visitors[connection];
    struct local_answer answer;
    lk_assert(visitor->there && visitor->owed);
    lk_assert(local_answer_read(bytes, count, &answer) == 0); /* a tail can parse this */
    lk_assert(answer.number == visitor->ask.number);
    visitor->owed = false;
    if (answer.error != 0)
        check_error(&visitor->ask, &answer);
    else
        check_entries(&visitor->ask, &answer, (const uint8_t *)bytes + LOCAL_ANSWER_BYTES, count - LOCAL_ANSWER_BYTES);
    return 0;
}

/* --- the fake link --------------------------------------------------------------------------------------------------- */

static void door_attach(struct local_link *link, const struct local_link_owner *given)
{
    (void)link;
    owner = *given;
}

static int door_listen(struct local_link *link, uint64_t cluster_id, raft_member member_id)
{
    (void)link;
    lk_assert(cluster_id != 0 && member_id != 0);
    return 0;
}

static int door_dial(struct local_link *link, const struct local_handshake *handshake, unsigned *ret_connection)
{
    (void)link;
    (void)handshake;
    (void)ret_connection;
    lk_unreachable(); /* the node has no peers */
}

static bool door_doorbell(struct local_link *link, unsigned connection)
{
    (void)link;
    lk_assert(connection < LOCAL_CONNECTIONS_MAX && visitors[connection].there);
    return true;
}

static void door_end(struct local_link *link, unsigned connection)
{
    (void)link;
    (void)connection;
    lk_unreachable(); /* only the link ends a connection that breaks the protocol */
}

static uint64_t door_now_ns(struct local_link *link)
{
    (void)link;
    return 1;
}

static uint64_t door_refused(const struct local_link *link)
{
    (void)link;
    return 0;
}

static void door_close(struct local_link *link)
{
    (void)link;
}

static const struct local_link_ops door_ops = {
    .attach = door_attach,
    .listen = door_listen,
    .dial = door_dial,
    .doorbell = door_doorbell,
    .send = door_send,
    .end = door_end,
    .now_ns = door_now_ns,
    .refused = door_refused,
    .close = door_close,
};

static void forget(struct visitor *visitor)
{
    ring_reader_page_unmap(visitor->page);
    *visitor = (struct visitor){0};
}

static void hang_up(unsigned connection)
{
    forget(&visitors[connection]);
    owner.ended(owner.context, connection, "it closed the connection");
}

/* --- one-time set-up --------------------------------------------------------------------------------------------------- */

static void nothing(void *context)
{
    (void)context;
}

static struct ring *the_ring(void *context)
{
    (void)context;
    return node->ring;
}

static void report(void *context, const char *text)
{
    (void)context;
    (void)text;
}

static void log_copy(void)
{
    struct storage_status status;
    storage_status_read(node->storage, &status);
    base = status.base;
    stored = status.stored;
    lk_assert(base > 1 && base + 1 < stored && stored < ENTRIES_MAX);
    bool large = false;
    for (raft_index index = base + 1; index <= stored; index++) {
        const uint8_t *entry;
        lk_assert(storage_read(node->control_reader, index, &entry, &headers[index]) == 0);
        entries[index] = malloc(headers[index].bytes);
        lk_assert(entries[index] != NULL);
        memcpy(entries[index], entry, headers[index].bytes);
        large = large || headers[index].bytes > LOCAL_ANSWER_BYTES_MAX;
    }
    storage_read_end(node->control_reader);
    lk_assert(large);
}

static void start(void)
{
    const struct cluster_options options = {
        .nodes = 1, .seed = 1, .payload_bytes = PAYLOAD_BYTES, .snapshot_after_bytes = 20 * PAYLOAD_BYTES};
    cluster = cluster_open(&options);
    lk_assert(cluster_start(cluster, 0));
    lk_assert(cluster_run_until_writable(cluster, 10000 * CLUSTER_MS) == 0);
    for (unsigned i = 0; i < COMMANDS; i++) { /* one to three commands per entry */
        cluster_propose(cluster, 0, false);
        if (i % 6 != 0 && i % 6 != 1 && i % 6 != 3) cluster_run(cluster, CLUSTER_MS);
    }
    lk_assert(cluster_run_until_level(cluster, 10000 * CLUSTER_MS));
    cluster_run(cluster, 1000 * CLUSTER_MS); /* time to store and compact the entries */
    node = cluster_node(cluster, 0);
    log_copy();
    door.ops = &door_ops;
    struct local_options local = {
        .owner = {.wake = nothing, .ring = the_ring}, .inner = node->transport, .link = &door, .report = report};
    node_transport_handshake(node, &local.handshake);
    lk_assert(local_open(&local, &node->transport) == 0); /* stays open until the process exits */
    node->transport->ops->flush(node->transport);         /* makes the transport find the ring and listen */
}

/* --- fuzzed events ----------------------------------------------------------------------------------------------------- */

/* Three times in four, changes some bytes of the packet and perhaps the length. Returns the new length. */
static size_t spoil(struct input *input, uint8_t *packet, size_t whole)
{
    uint8_t how = input_byte(input);
    if (how % 4 == 0) return whole;
    for (unsigned i = how % 4; i > 0; i--) {
        size_t at = input_byte(input) % whole;
        packet[at] = input_byte(input);
    }
    if (how < 224) return whole;
    return input_byte(input) % (whole + 8);
}

static void handshake(struct input *input)
{
    uint8_t packet[LOCAL_HANDSHAKE_BYTES + 8] = {0}, again[LOCAL_HANDSHAKE_BYTES];
    const struct local_handshake good = good_handshake();
    struct local_handshake said;
    struct local_reply reply;
    struct local_grant grant;
    unsigned connection = 0, before = observers();
    local_handshake_write(&good, packet);
    size_t count = spoil(input, packet, LOCAL_HANDSHAKE_BYTES);
    if (local_handshake_read(packet, count, &said) != 0) return; /* the link would reject this handshake */
    lk_assert(count == LOCAL_HANDSHAKE_BYTES);
    local_handshake_write(&said, again);
    lk_assert(memcmp(packet, again, sizeof again) == 0);
    while (visitors[connection].there) connection++;
    int rc = owner.judge(owner.context, connection, &said, &reply, &grant);
    bool named = said.cluster_id == good.cluster_id && said.wanted_id == good.wanted_id && said.group == good.group &&
                 (said.wanted_boot == 0 || said.wanted_boot == reply.boot);
    int expected = !named || said.kind != LOCAL_OBSERVER ? LOCKSTEP_EFOREIGN
                   : before == LOCAL_OBSERVERS_MAX       ? LOCKSTEP_EFULL
                                                         : 0;
    lk_assert(rc == expected);
    reply.error = rc;
    uint8_t told[LOCAL_REPLY_BYTES];
    struct local_reply read;
    local_reply_write(&reply, told);
    lk_assert(local_reply_read(told, sizeof told, &read) == 0 && read.error == rc); /* a tail can parse this */
    if (rc != 0) return;
    visitors[connection].there = true;
    lk_assert(ring_reader_page_map(grant.page_fd, &visitors[connection].page) == 0);
}

/* Picks a connected observer. Returns NULL if there is none. */
static struct visitor *somebody(struct input *input)
{
    unsigned count = observers(), which = input_byte(input);
    for (unsigned i = 0; count > 0 && i < LOCAL_CONNECTIONS_MAX; i++)
        if (visitors[i].there && which-- % count == 0) return &visitors[i];
    return NULL;
}

static void ask(struct input *input)
{
    struct visitor *visitor = somebody(input);
    if (visitor == NULL) return;
    uint8_t packet[LOCAL_ASK_BYTES + 8] = {0}, again[LOCAL_ASK_BYTES];
    uint8_t kind = input_byte(input);
    struct local_ask good = {.number = kind}, said;
    log_position end = entry_base_after(&headers[stored]).next_position;
    if (kind % 2 == 0) {
        good.position = 1 + input_byte(input) % (end + 4);
    } else {
        good.index = 1 + input_byte(input) % (stored + 4);
        if (kind & 2) good.offset = (uint32_t)(input_byte(input) << 9 | input_byte(input));
        if (kind & 4 && good.index <= stored) good.offset = headers[good.index].bytes - 1 + input_byte(input) % 3;
    }
    local_ask_write(&good, packet);
    size_t count = spoil(input, packet, LOCAL_ASK_BYTES);
    int rc = local_ask_read(packet, count, &said);
    if (rc == 0) {
        lk_assert(count == LOCAL_ASK_BYTES);
        local_ask_write(&said, again);
        lk_assert(memcmp(packet, again, sizeof again) == 0);
    }
    if (visitor->owed) rc = LOCKSTEP_EPROTO; /* only one question may be open */
    unsigned connection = (unsigned)(visitor - visitors);
    lk_assert(owner.packet(owner.context, connection, packet, count) == rc);
    if (rc != 0) {
        hang_up(connection);
        return;
    }
    visitor->owed = true;
    visitor->ask = said;
}

static void write_slot(struct input *input)
{
    struct visitor *visitor = somebody(input);
    if (visitor == NULL) return;
    uint64_t value = input_byte(input) % 2 == 0 ? UINT64_MAX - input_byte(input) : input_byte(input);
    switch (input_byte(input) % 4) {
    case 0: ring_word_store(&visitor->page->epoch, value); break;
    case 1: ring_word_store(&visitor->page->position, value); break;
    case 2: ring_word_store(&visitor->page->lapped, value); break;
    default: ring_word_store(&visitor->page->sleeps, value); break;
    }
}

static void iterate(void)
{
    struct transport_message message;
    while (node->transport->ops->next(node->transport, &message)) node->transport->ops->consume(node->transport);
    node_observers_step(&node->requests);
    node->transport->ops->flush(node->transport);
    observers_control_work(&node->requests);
}

static bool anybody_owed(void)
{
    for (unsigned i = 0; i < LOCAL_CONNECTIONS_MAX; i++)
        if (visitors[i].owed) return true;
    return false;
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    struct input input = {.at = bytes, .left = count};
    struct visitor *visitor;
    if (cluster == NULL) start();
    for (unsigned step = 0; step < STEPS_MAX && input.left > 0; step++) {
        uint8_t what = input_byte(&input);
        if (step == 0) what = 0; /* every other event needs an observer */
        switch (what % 16) {
        case 0:
        case 1:
        case 2: handshake(&input); break;
        case 3: write_slot(&input); break;
        case 4:
            visitor = somebody(&input);
            if (visitor != NULL) hang_up((unsigned)(visitor - visitors)); /* even with an open question */
            break;
        case 5:
        case 6:
        case 7:
        case 8:
        case 9: iterate(); break;
        default: ask(&input);
        }
    }
    for (unsigned i = 0; i < SEARCH_STEPS_MAX * LOCAL_OBSERVERS_MAX && anybody_owed(); i++) iterate();
    lk_assert(!anybody_owed());
    for (unsigned i = 0; i < LOCAL_CONNECTIONS_MAX; i++)
        if (visitors[i].there) hang_up(i);
    iterate(); /* finishes the questions of observers that have left */
    for (unsigned i = 0; i < SEARCH_STEPS_MAX && node->observers->state != NODE_LOAD_IDLE; i++) iterate();
    lk_assert(node->observers->state == NODE_LOAD_IDLE);
    return 0;
}
