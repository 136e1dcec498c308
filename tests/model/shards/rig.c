/* SPDX-License-Identifier: Apache-2.0 */
/* rig.c - see rig.h. */
#include "tests/model/shards/rig.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"

struct rig rig;
static struct lockstep_machine tables[PURSES_VERSIONS];

static void rig_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                      size_t count)
{
    (void)bytes, (void)count;
    if (name_bytes != strlen(RELAY_EVENT) || memcmp(name, RELAY_EVENT, name_bytes) != 0) return;
    for (struct rig_cluster *cluster = rig.clusters; cluster < rig.clusters + RIG_CLUSTERS; cluster++)
        for (int i = 0; replies == &cluster->machine.replies && i < RIG_RELAYS; i++) relay_wake(cluster->relays[i]);
}

/* Each cluster has a secret of its own. */
static void rig_open_machine(uint32_t cluster, struct direct *direct, unsigned version)
{
    static uint8_t secrets[RIG_CLUSTERS][LOCKSTEP_SECRET_BYTES];
    secrets[cluster][0] = (uint8_t)cluster;
    direct_open(direct, &tables[version]);
    direct->table->close(direct->machine);
    direct->host.secret = secrets[cluster];
    lk_assert(direct->table->open(&direct->host, &direct->machine) == 0);
    direct->replies.event = rig_event;
}

void rig_open(uint64_t seed)
{
    for (int i = 0; i < PURSES_VERSIONS; i++) tables[i] = entities_machine(&purses_versions[i]);
    memset(&rig, 0, offsetof(struct rig, clusters));
    random_seed(&rig.random, seed);
    rig.now_ns = LOCKSTEP_SECONDS(100);
    for (uint32_t i = 0; i < RIG_CLUSTERS; i++) {
        struct rig_cluster *cluster = &rig.clusters[i];
        rig_open_machine(i, &cluster->machine, 0);
        rig_open_machine(i, &cluster->twin, 0);
        cluster->cluster_id = 100 + i;
        cluster->skew_ns = 0;
        cluster->is_down = false;
        for (int k = 0; k < RIG_RELAYS; k++) cluster->relays[k] = relay_open();
    }
}

void rig_close(void)
{
    for (struct rig_cluster *cluster = rig.clusters; cluster < rig.clusters + RIG_CLUSTERS; cluster++) {
        direct_close(&cluster->machine);
        direct_close(&cluster->twin);
        for (int k = 0; k < RIG_RELAYS; k++) relay_close(cluster->relays[k]);
    }
    while (rig.packet_count > 0) free(rig.packets[--rig.packet_count].text);
    for (int i = 0; i < RIG_OLD_PACKETS; i++) free(rig.old_packets[i].text);
    memset(rig.old_packets, 0, sizeof rig.old_packets);
}

/* --- one cluster --- */

/* Y34: a repetition is answered as the runner does it. text: NULL = a tick. */
static void rig_apply_to(const struct rig_cluster *cluster, struct direct *direct, uint64_t entity, uint64_t key,
                         const void *text, size_t bytes)
{
    const struct lockstep_command command = {
        .session = UINT64_C(1) << 63, .seq = key, .payload = text, .payload_bytes = bytes};
    struct runtime_answer first;
    direct->entity = entity;
    direct->key = key;
    direct->cluster_id = cluster->cluster_id;
    direct->time_ns = rig.now_ns + (uint64_t)cluster->skew_ns;
    if (text == NULL) {
        direct_tick(direct, LOCKSTEP_TICK);
    } else if (key == 0 || entities_runtime.recall_key(direct->machine, &command, &first) != RUNTIME_KEY_REPEATED) {
        direct_apply(direct, text, bytes);
    } else {
        direct->code = first.code;
        direct->reply_bytes = first.reply.count;
        *(char *)mempcpy(direct->reply, first.reply.bytes, first.reply.count) = 0;
    }
}

int32_t rig_request(uint32_t number, bool is_query, uint64_t entity, uint64_t key, const void *text, size_t bytes)
{
    struct rig_cluster *cluster = &rig.clusters[number];
    struct direct *machine = rig.last = &cluster->machine, *twin = &cluster->twin;
    if (is_query) {
        machine->entity = entity;
        machine->cluster_id = cluster->cluster_id;
        direct_query(machine, text, bytes);
    } else {
        rig_apply_to(cluster, machine, entity, key, text, bytes);
        rig_apply_to(cluster, twin, entity, key, text, bytes);
        lk_assert(machine->outcome <= LOCKSTEP_REJECT && machine->code == twin->code);
        lk_assert(machine->reply_bytes == twin->reply_bytes);
        lk_assert(memcmp(machine->reply, twin->reply, twin->reply_bytes) == 0);
        lk_assert(direct_hash(machine).low == direct_hash(twin).low);
    }
    if (getenv("LOCKSTEP_SIM_LOG") != NULL && text != NULL)
        fprintf(stderr, "%" PRIu64 " c%u %.*s -> %d %.200s\n", rig.now_ns / RIG_MS, number,
                (int)(bytes < 300 ? bytes : 300), (const char *)text, machine->code, machine->reply);
    return machine->code;
}

const char *rig_reply(void)
{
    return (const char *)rig.last->reply;
}

int64_t rig_number(const char *name)
{
    char quoted[40];
    snprintf(quoted, sizeof quoted, "\"%s\":", name);
    const char *at = strstr(rig_reply(), quoted);
    lk_assert(at != NULL);
    return strtoll(at + strlen(quoted), NULL, 10);
}

static int32_t rig_send_text(uint32_t cluster, uint64_t key, const char *text)
{
    return rig_request(cluster, text[0] == '?', text[0] == '!' ? LOCKSTEP_ENTITY_OPERATOR : 0, key, text + 2,
                       strlen(text + 2));
}

#define FORMAT_TEXT(text, format)                                                                                      \
    va_list arguments;                                                                                                 \
    va_start(arguments, format);                                                                                       \
    lk_assert(vasprintf(&text, format, arguments) >= 2);                                                               \
    va_end(arguments)

int32_t rig_send(uint32_t cluster, const char *format, ...)
{
    char *text;
    FORMAT_TEXT(text, format);
    int32_t code = rig_send_text(cluster, 0, text);
    free(text);
    return code;
}

int32_t rig_route(uint32_t cluster, uint64_t key, const char *format, ...)
{
    struct redirect redirect;
    char *text;
    int32_t code = LOCKSTEP_MOVED;
    FORMAT_TEXT(text, format);
    for (unsigned hops = 0; hops < 3 * RIG_CLUSTERS && code == LOCKSTEP_MOVED; hops++) {
        code = rig.clusters[cluster].is_down ? LOCKSTEP_EUNREACHABLE : rig_send_text(cluster, key, text);
        if (code != LOCKSTEP_MOVED) break;
        lk_assert(redirect_read(code, rig.last->reply, rig.last->reply_bytes, &redirect));
        uint32_t bucket = bucket_of_request(text + 2, strlen(text + 2));
        lk_assert(bucket == redirect.bucket || bucket == BUCKET_NONE);
        uint32_t previous = cluster;
        cluster = (uint32_t)atoi(redirect.endpoints + 1);
        if (cluster == previous) break;
        if (redirect.query_bytes == 0) continue;
        free(text);
        lk_assert(asprintf(&text, "? %.*s", (int)redirect.query_bytes, redirect.query) > 0);
    }
    free(text);
    return code;
}

/* --- snapshots --- */

static bool rig_load_into(uint32_t cluster, struct direct *direct, const uint8_t *snapshot, size_t bytes,
                          unsigned version)
{
    uint64_t position = rig.clusters[cluster].machine.position;
    direct_close(direct);
    rig_open_machine(cluster, direct, version);
    direct->position = position;
    rig.last = direct;
    return direct_restore(direct, snapshot, bytes, 1 << 16) == 0;
}

static unsigned rig_version(uint32_t cluster)
{
    return (unsigned)(rig.clusters[cluster].machine.table - tables);
}

/* Y23: both replicas have put their rows into the same places. */
void rig_restore_twin(uint32_t cluster)
{
    size_t bytes, twin_bytes;
    uint8_t *snapshot = direct_snapshot(&rig.clusters[cluster].machine, &bytes);
    uint8_t *twin_snapshot = direct_snapshot(&rig.clusters[cluster].twin, &twin_bytes);
    lk_assert(bytes == twin_bytes && memcmp(snapshot, twin_snapshot, bytes) == 0);
    lk_assert(rig_load_into(cluster, &rig.clusters[cluster].twin, snapshot, bytes, rig_version(cluster)));
    free(snapshot);
    free(twin_snapshot);
}

bool rig_load(uint32_t cluster, const uint8_t *snapshot, size_t bytes, unsigned version)
{
    static struct direct trial;
    rig_open_machine(cluster, &trial, version);
    bool is_accepted = direct_restore(rig.last = &trial, snapshot, bytes, 1 << 16) == 0;
    direct_close(&trial);
    if (!is_accepted) return false;
    lk_assert(rig_load_into(cluster, &rig.clusters[cluster].twin, snapshot, bytes, version));
    lk_assert(rig_load_into(cluster, &rig.clusters[cluster].machine, snapshot, bytes, version));
    return true;
}

bool rig_upgrade(uint32_t cluster, unsigned version)
{
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&rig.clusters[cluster].machine, &bytes);
    bool is_accepted = rig_load(cluster, snapshot, bytes, version);
    free(snapshot);
    return is_accepted;
}

void rig_restore(uint32_t cluster, const uint8_t *snapshot, size_t bytes)
{
    lk_assert(rig_load(cluster, snapshot, bytes, rig_version(cluster)));
    rig.clusters[cluster].cluster_id += 1000;
}

/* --- the network --- */

static void rig_answer(const struct rig_packet *packet, struct lockstep_result result)
{
    if (packet->relay != NULL) relay_answered(packet->relay, packet->slot, &result, rig.now_ns);
}

static void rig_deliver(const struct rig_packet *packet)
{
    bool is_poison = rig.has_poison && memcmp(packet->text, ".deliver ", packet->bytes < 9 ? 1 : 9) == 0 &&
                     memmem(packet->text, packet->bytes, " poison", 7) != NULL;
    if (rig.clusters[packet->cluster].is_down || (rig.has_faults && random_chance(&rig.random, 1, 30))) {
        rig_answer(packet, (struct lockstep_result){.error = LOCKSTEP_EUNREACHABLE});
    } else if (is_poison || (rig.has_faults && packet->text[1] == 'i' && random_chance(&rig.random, 1, 300))) {
        rig_answer(packet, (struct lockstep_result){.error = LOCKSTEP_ESKIPPED});
    } else {
        int32_t code =
            rig_request(packet->cluster, packet->is_query, LOCKSTEP_ENTITY_RELAY, 0, packet->text, packet->bytes);
        bool is_lost = rig.has_faults && random_chance(&rig.random, 1, 30);
        rig_answer(packet, (struct lockstep_result){.error = is_lost ? LOCKSTEP_EUNKNOWN : 0,
                                                    .code = code,
                                                    .reply = rig.last->reply,
                                                    .reply_bytes = rig.last->reply_bytes});
    }
}

/* A command may come again at any later time. */
static void rig_deliver_one(void)
{
    struct rig_packet *place = &rig.packets[random_below(&rig.random, rig.packet_count)], packet = *place;
    *place = rig.packets[--rig.packet_count];
    rig_deliver(&packet);
    struct rig_packet *old =
        &rig.old_packets[random_below(&rig.random, 1 + random_below(&rig.random, RIG_OLD_PACKETS))];
    if (packet.is_query || (old->text != NULL && random_chance(&rig.random, 3, 4))) {
        free(packet.text);
        return;
    }
    free(old->text);
    *old = packet;
    old->relay = NULL;
}

static void rig_run_relay(uint32_t home, struct relay **relay)
{
    struct relay_request request;
    if (rig.has_faults && random_chance(&rig.random, 1, 500)) {
        for (unsigned i = 0; i < rig.packet_count; i++)
            if (rig.packets[i].relay == *relay) rig.packets[i].relay = NULL;
        relay_close(*relay);
        *relay = relay_open();
    }
    while (rig.packet_count < RIG_PACKETS && relay_next(*relay, rig.now_ns, &request))
        rig.packets[rig.packet_count++] =
            (struct rig_packet){*relay,
                                request.slot,
                                request.shard == 0 ? home : (uint32_t)atoi(request.endpoints + 1),
                                request.is_query,
                                memcpy(malloc(request.bytes), request.text, request.bytes),
                                request.bytes};
}

void rig_step(void)
{
    rig.now_ns += RIG_MS;
    for (uint32_t i = 0; i < RIG_CLUSTERS; i++) {
        struct rig_cluster *cluster = &rig.clusters[i];
        if (cluster->is_down) continue;
        uint64_t due_ns = cluster->machine.table->due_ns(cluster->machine.machine);
        if (due_ns <= rig.now_ns + (uint64_t)cluster->skew_ns && (!rig.has_faults || random_chance(&rig.random, 1, 2)))
            (void)rig_request(i, false, 0, 0, NULL, 0);
        for (int k = 0; k < (rig.has_faults ? RIG_RELAYS : 1) && !rig.holds_relays; k++)
            rig_run_relay(i, &cluster->relays[k]);
    }
    for (uint64_t n = random_below(&rig.random, 8); n > 0 && rig.packet_count > 0 && !rig.holds_relays; n--)
        rig_deliver_one();
    const struct rig_packet *old = &rig.old_packets[random_below(&rig.random, RIG_OLD_PACKETS)];
    if (rig.has_faults && old->text != NULL && random_chance(&rig.random, 1, 4)) rig_deliver(old);
    if (rig.on_step != NULL) rig.on_step();
}

static bool rig_is_at_rest(void)
{
    for (uint32_t i = 0; i < RIG_CLUSTERS; i++) {
        if (rig.clusters[i].is_down) continue;
        if (rig_send(i, "? .shard") != 0 || rig_number("outbox_messages") != 0 || rig_number("moves") != 0)
            return false;
        if (rig_send(i, "? .usage") != 0 || rig_number("waiting_messages") != 0) return false;
    }
    return true;
}

void rig_settle(void)
{
    for (unsigned steps = 0; !rig_is_at_rest(); steps++) {
        lk_assert(steps < 200000); /* every state can finish */
        rig_step();
    }
}

/* --- the operator --- */

static int rig_call(void *context, const char *endpoints, enum group_call_kind kind, const char *text,
                    struct group_answer *ret)
{
    static char reply[1 << 16];
    const uint32_t number = (uint32_t)atoi(endpoints + 1);
    (void)context;
    if (rig.has_faults && random_chance(&rig.random, 1, 8)) rig_step();
    *ret = (struct group_answer){.text = "is down"};
    if (rig.clusters[number].is_down) return LOCKSTEP_EUNREACHABLE;
    int32_t code = rig_request(number, kind != GROUP_OPERATORS_COMMAND,
                               kind == GROUP_QUERY ? 0 : LOCKSTEP_ENTITY_OPERATOR, 0, text, strlen(text));
    lk_assert(rig.last->reply_bytes < sizeof reply);
    *ret = (struct group_answer){strcpy(reply, rig_reply()), rig.clusters[number].cluster_id, rig.last->position};
    return code;
}

static bool rig_pause(void *context)
{
    (void)context;
    rig_step();
    return rig.waits_left-- > 0;
}

static void rig_progress(void *context, const struct group_progress *progress)
{
    (void)context;
    lk_assert(progress->moved <= progress->planned);
}

static bool rig_accepts(void *context, const char *differences)
{
    (void)context;
    size_t used = strlen(rig.differences);
    snprintf(rig.differences + used, sizeof rig.differences - used, "%s", differences);
    return rig.accepts_differences;
}

struct group *rig_group(void)
{
    char endpoints[8] = "c0";
    for (uint32_t i = RIG_CLUSTERS; i-- > 0;)
        if (!rig.clusters[i].is_down && rig_send(i, "? .shard") == 0 && rig_number("buckets") != 0)
            endpoints[1] = (char)('0' + i);
    memset(&rig.group, 0, sizeof rig.group);
    rig.group.env = (struct group_env){NULL, rig_call, rig_pause, rig_progress, rig_accepts};
    rig.waits_left = 200000;
    lk_assert(group_read(&rig.group, endpoints) == 0);
    return &rig.group;
}

void rig_add(uint32_t cluster)
{
    uint32_t number;
    lk_assert(group_add(rig_group(), "c0", (char[]){'c', (char)('0' + cluster), 0}, &number) == 0);
    lk_assert(number == cluster + 1);
}

uint32_t rig_owner(const char *address)
{
    lk_assert(rig_route(0, 0, "? .show %s", address) == 0);
    uint32_t cluster = 0;
    while (rig.last != &rig.clusters[cluster].machine) cluster++;
    return cluster;
}

int32_t rig_give(const char *address, uint32_t shard)
{
    uint32_t bucket = bucket_of_request(address, strlen(address));
    int32_t code = rig_route(0, 0, "? .show %s", address);
    if (code != 0) return code;
    uint32_t cluster = rig_owner(address);
    uint64_t epoch = 0;
    (void)rig_send(cluster, "? .buckets %u", bucket);
    lk_assert(sscanf(rig_reply(), "%*u served %" SCNu64, &epoch) == 1);
    return rig_send(cluster, "! .give %u %" PRIu64 " %u", bucket, epoch, shard);
}
