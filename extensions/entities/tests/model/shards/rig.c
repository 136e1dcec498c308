/* SPDX-License-Identifier: Apache-2.0 */
/* rig.c - see rig.h. */
#include "extensions/entities/tests/model/shards/rig.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"
#include "statemachine/records/pb_json.h"
#include "extensions/entities/runtime/store/state.h"

struct rig rig;
static struct lockstep_machine tables[PURSES_VERSIONS];

static void rig_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                      size_t count)
{
    for (uint32_t i = 0; i < RIG_CLUSTERS && rig.on_event != NULL; i++)
        if (replies == &rig.clusters[i].machine.replies)
            rig.on_event(slice_of_bytes(name, name_bytes), slice_of_bytes(bytes, count));

    if (name_bytes != strlen(EVENT_RELAY) || memcmp(name, EVENT_RELAY, name_bytes) != 0) return;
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
        sprintf(cluster->endpoints, "c%u", i);
        cluster->is_down = false;
        for (int k = 0; k < RIG_RELAYS; k++) cluster->relays[k] = relay_open();
    }
}

void rig_close(void)
{
    for (struct rig_cluster *cluster = rig.clusters; cluster < rig.clusters + RIG_CLUSTERS; cluster++) {
        direct_close(&cluster->machine);
        direct_close(&cluster->twin);
        free(cluster->cut.bytes);
        cluster->cut.bytes = NULL;
        for (int k = 0; k < RIG_RELAYS; k++) relay_close(cluster->relays[k]);
    }
    while (rig.packet_count > 0) free(rig.packets[--rig.packet_count].bytes);
    for (int i = 0; i < RIG_OLD_PACKETS; i++) free(rig.old_packets[i].bytes);
    memset(rig.old_packets, 0, sizeof rig.old_packets);
}

/* --- one cluster --- */

static void rig_prepare(const struct rig_cluster *cluster, struct direct *direct, uint64_t key)
{
    direct->key = key;
    direct->cluster_id = cluster->cluster_id;
    direct->time_ns = rig.now_ns + (uint64_t)cluster->skew_ns;
}

static void rig_compare_replicas(struct rig_cluster *cluster)
{
    struct direct *machine = &cluster->machine, *twin = &cluster->twin;
    lk_assert(machine->outcome <= LOCKSTEP_REJECT && machine->code == twin->code);
    lk_assert(slice_equals(direct_reply(machine), direct_reply(twin)));
    lk_assert(direct_hash(machine).low == direct_hash(twin).low);
}

static void rig_tick(struct rig_cluster *cluster)
{
    rig_prepare(cluster, &cluster->machine, 0);
    rig_prepare(cluster, &cluster->twin, 0);
    direct_tick(&cluster->machine, LOCKSTEP_TICK);
    direct_tick(&cluster->twin, LOCKSTEP_TICK);
    rig_compare_replicas(cluster);
}

static void rig_log(uint32_t number, enum pb_kind kind, struct slice bytes)
{
    const struct pb_method *method = pb_method_of(kind);
    union pb_any request;
    struct buffer text;
    buffer_open(&text, INT32_MAX);
    struct json json = json_to_buffer(&text);
    if (pb_read_as(method->request, bytes, &request)) pb_json_write(&json, NULL, method->request, &request);
    const struct slice shown = slice_before(slice_of_buffer(&text), '\n');
    fprintf(stderr, "%" PRIu64 " c%u %s %.*s -> %d %.200s\n", rig.now_ns / RIG_MS, number,
            strrchr(method->path, '/') + 1, (int)(shown.size < 300 ? shown.size : 300), shown.data, rig.last->code,
            rig_reply());
    buffer_close(&text);
}

static uint64_t rig_mark_of(const struct direct *direct)
{
    return ((const struct entities *)direct->machine)->metadata.shard.mark;
}

int32_t rig_request(uint32_t number, enum pb_kind kind, uint64_t key, struct slice request)
{
    struct rig_cluster *cluster = &rig.clusters[number];
    rig.last = &cluster->machine;
    rig.last_kind = kind;
    rig_prepare(cluster, &cluster->machine, key);
    (void)direct_request(&cluster->machine, kind, request);
    if (!pb_method_of(kind)->is_query) {
        if (rig_mark_of(&cluster->machine) != rig_mark_of(&cluster->twin)) {
            free(cluster->cut.bytes);
            cluster->cut.bytes = direct_snapshot(&cluster->twin, &cluster->cut.count);
            cluster->cut.position = cluster->twin.position;
        }
        rig_prepare(cluster, &cluster->twin, key);
        (void)direct_request(&cluster->twin, kind, request);
        rig_compare_replicas(cluster);
    }
    if (getenv("LOCKSTEP_SIM_LOG") != NULL) rig_log(number, kind, request);
    return cluster->machine.code;
}

int32_t rig_call(uint32_t cluster, enum pb_kind kind, const void *request)
{
    struct buffer bytes;
    buffer_open(&bytes, INT32_MAX);
    lk_assert(pb_append_as(pb_method_of(kind)->request, &bytes, request));
    int32_t code = rig_request(cluster, kind, 0, slice_of_buffer(&bytes));
    buffer_close(&bytes);
    return code;
}

union pb_any *rig_response(void)
{
    static union pb_any response;
    const int32_t code = rig.last->code;
    lk_assert(
        pb_read_as(code != 0 ? &pb_error : pb_method_of(rig.last_kind)->response, direct_reply(rig.last), &response));
    lk_assert(code == 0 || response.error.code == (uint32_t)code);
    return &response;
}

const char *rig_reply(void)
{
    static struct buffer lines;
    if (rig.last_kind == KIND_PLAIN) return (const char *)rig.last->reply;
    if (lines.limit_bytes == 0) buffer_open(&lines, INT32_MAX);
    buffer_clear(&lines);
    notation_write_reply(&lines, rig.last_kind, rig.last->code, direct_reply(rig.last));
    lk_assert(buffer_append(&lines, "", 1));
    return (const char *)buffer_bytes(&lines);
}

int64_t rig_number(const char *name)
{
    char quoted[40];
    snprintf(quoted, sizeof quoted, "\"%s\":", name);
    const char *at = strstr(rig_reply(), quoted);
    lk_assert(at != NULL);
    return strtoll(at + strlen(quoted), NULL, 10);
}

/* Opens `ret`. */
__attribute__((format(printf, 2, 0))) static enum pb_kind rig_translate(struct buffer *ret, const char *format,
                                                                        va_list arguments)
{
    char line[1024], why[WHY_BYTES];
    const int bytes = vsnprintf(line, sizeof line, format, arguments);
    lk_assert(bytes >= 2 && bytes < (int)sizeof line);
    buffer_open(ret, INT32_MAX);
    const enum notation_use use = line[0] == '?'   ? NOTATION_QUERY
                                  : line[0] == '!' ? NOTATION_OPERATORS_COMMAND
                                                   : NOTATION_COMMAND;
    const enum pb_kind kind = notation_read(slice_of(line + 2), use, ret, why);
    lk_assert(kind != KIND_PLAIN);
    return kind;
}

int32_t rig_send(uint32_t cluster, const char *format, ...)
{
    struct buffer request;
    va_list arguments;
    va_start(arguments, format);
    const enum pb_kind kind = rig_translate(&request, format, arguments);
    va_end(arguments);
    int32_t code = rig_request(cluster, kind, 0, slice_of_buffer(&request));
    buffer_close(&request);
    return code;
}

int32_t rig_route(uint32_t cluster, uint64_t key, const char *format, ...)
{
    struct buffer request;
    int32_t code = LOCKSTEP_MOVED;
    va_list arguments;
    va_start(arguments, format);
    const enum pb_kind kind = rig_translate(&request, format, arguments);
    va_end(arguments);
    for (unsigned hops = 0; hops < 3 * RIG_CLUSTERS && code == LOCKSTEP_MOVED; hops++) {
        code = rig.clusters[cluster].is_down ? LOCKSTEP_EUNREACHABLE
                                             : rig_request(cluster, kind, key, slice_of_buffer(&request));
        if (code != LOCKSTEP_MOVED) break;
        const struct pb_moved moved = rig_response()->error.moved;
        const uint32_t bucket = target_of_request(kind, slice_of_buffer(&request)).bucket;
        lk_assert(bucket == moved.bucket || bucket == BUCKET_NONE);
        lk_assert(moved.shard != 0);
        if (moved.shard == cluster + 1 || moved.shard > RIG_CLUSTERS) break;
        cluster = moved.shard - 1;
        if (moved.request.size == 0) continue;
        buffer_clear(&request);
        lk_assert(buffer_append(&request, moved.request.data, moved.request.size));
    }
    buffer_close(&request);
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
    rig.last_kind = KIND_PLAIN;
    return direct_restore(direct, snapshot, bytes, 1 << 16) == 0;
}

static unsigned rig_version(uint32_t cluster)
{
    return (unsigned)(rig.clusters[cluster].machine.table - tables);
}

/* Y23: both replicas write the same snapshot. */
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
    rig.last_kind = KIND_PLAIN;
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

static uint32_t rig_find(const char *endpoints)
{
    uint32_t number = 0;
    while (number < RIG_CLUSTERS && strcmp(rig.clusters[number].endpoints, endpoints) != 0) number++;
    return number;
}

static bool rig_is_reachable(uint32_t number)
{
    return number < RIG_CLUSTERS && !rig.clusters[number].is_down;
}

static void rig_answer(const struct rig_packet *packet, struct lockstep_result result)
{
    if (packet->relay != NULL) relay_answered(packet->relay, packet->slot, &result, rig.now_ns);
}

static void rig_deliver(const struct rig_packet *packet)
{
    const struct slice request = {packet->bytes, packet->count};
    struct pb_batch batch;
    bool is_poison = rig.has_poison && packet->kind == KIND_DELIVER && pb_read(request, &batch) && !batch.broken &&
                     memmem(request.data, request.size, " poison", 7) != NULL;
    if (!rig_is_reachable(packet->cluster) ||
        (packet->cluster_id != 0 && packet->cluster_id != rig.clusters[packet->cluster].cluster_id) ||
        (rig.has_faults && random_chance(&rig.random, 1, 30))) {
        rig_answer(packet, (struct lockstep_result){.error = LOCKSTEP_EUNREACHABLE});
    } else if (is_poison || (rig.has_faults && packet->kind == KIND_IMPORT && random_chance(&rig.random, 1, 300))) {
        rig_answer(packet, (struct lockstep_result){.error = LOCKSTEP_ESKIPPED});
    } else {
        int32_t code = rig_request(packet->cluster, packet->kind, 0, request);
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
    if (pb_method_of(packet.kind)->is_query || (old->bytes != NULL && random_chance(&rig.random, 3, 4))) {
        free(packet.bytes);
        return;
    }
    free(old->bytes);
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
                                request.shard == 0 ? home : rig_find(request.endpoints),
                                request.shard == 0 ? 0 : request.cluster_id,
                                request.kind,
                                memcpy(malloc(request.bytes.size + 1), request.bytes.data, request.bytes.size),
                                request.bytes.size};
}

void rig_step(void)
{
    rig.now_ns += RIG_MS;
    for (uint32_t i = 0; i < RIG_CLUSTERS; i++) {
        struct rig_cluster *cluster = &rig.clusters[i];
        if (cluster->is_down) continue;
        uint64_t due_ns = cluster->machine.table->due_ns(cluster->machine.machine);
        if (due_ns <= rig.now_ns + (uint64_t)cluster->skew_ns && (!rig.has_faults || random_chance(&rig.random, 1, 2)))
            rig_tick(cluster);
        for (int k = 0; k < (rig.has_faults ? RIG_RELAYS : 1) && !rig.holds_relays; k++)
            rig_run_relay(i, &cluster->relays[k]);
    }
    for (uint64_t n = random_below(&rig.random, 8); n > 0 && rig.packet_count > 0 && !rig.holds_relays; n--)
        rig_deliver_one();
    const struct rig_packet *old = &rig.old_packets[random_below(&rig.random, RIG_OLD_PACKETS)];
    if (rig.has_faults && old->bytes != NULL && random_chance(&rig.random, 1, 4)) rig_deliver(old);
    if (rig.on_step != NULL) rig.on_step();
}

static bool rig_is_at_rest(void)
{
    for (uint32_t i = 0; i < RIG_CLUSTERS; i++) {
        if (rig.clusters[i].is_down) continue;
        if (rig_request(i, KIND_GET_SHARD_STATE, 0, slice_of("")) != 0) return false;
        const struct pb_shard_state state = rig_response()->shard_state;
        if (state.outbox_messages != 0 || state.moves != 0) return false;
        if (rig_request(i, KIND_GET_USAGE, 0, slice_of("")) != 0 || rig_response()->usage.waiting_messages != 0)
            return false;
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

static int rig_operate(void *context, const char *endpoints, enum pb_kind kind, struct slice request,
                       struct group_answer *ret)
{
    static char reply[1 << 16];
    const uint32_t number = rig_find(endpoints);
    (void)context;
    if (rig.has_faults && random_chance(&rig.random, 1, 8)) rig_step();
    for (uint64_t n = rig.steps_at_each_call ? random_below(&rig.random, 30) : 0; n > 0; n--) rig_step();
    *ret = (struct group_answer){.reply = slice_of(""), .why = "is down"};
    if (!rig_is_reachable(number)) return LOCKSTEP_EUNREACHABLE;
    int32_t code = rig_request(number, kind, 0, request);
    const struct slice answer = code != 0 ? rig_response()->error.message : direct_reply(rig.last);
    lk_assert(answer.size < sizeof reply);
    *(char *)mempcpy(reply, answer.data, answer.size) = 0;
    *ret = (struct group_answer){{reply, answer.size},
                                 code != 0 ? reply : "",
                                 rig.clusters[number].cluster_id,
                                 pb_method_of(kind)->is_query ? 0 : rig.last->position};
    return code;
}

static int rig_describe(void *context, const char *endpoints, struct group_version *ret)
{
    (void)context;
    if (!rig_is_reachable(rig_find(endpoints))) return group_fail(&rig.group, LOCKSTEP_EUNREACHABLE, "is down");
    *ret = (struct group_version){{(char)('0' + rig_version(rig_find(endpoints)))}, "purses"};
    return 0;
}

static void rig_announce(void *context, const char *line)
{
    (void)context;
    text_append(rig.plan, sizeof rig.plan, "%s\n", line);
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
    uint32_t first = 0;
    for (uint32_t i = RIG_CLUSTERS; i-- > 0;)
        if (!rig.clusters[i].is_down && rig_send(i, "? .shard") == 0 && rig_number("buckets") != 0) first = i;
    memset(&rig.group, 0, sizeof rig.group);
    rig.group.env =
        (struct group_env){NULL, rig_operate, rig_describe, rig_announce, rig_pause, rig_progress, rig_accepts};
    rig.waits_left = 200000;
    lk_assert(group_read(&rig.group, rig.clusters[first].endpoints) == 0);
    return &rig.group;
}

int rig_rejoin(void)
{
    bool differ;
    int rc = group_rejoin(rig_group(), 0, &differ);
    lk_assert(rc != 0 || !differ || rig.differences[0] != 0);
    return rc;
}

int rig_mark(void)
{
    struct group *group = rig_group();
    int rc = group_read_marks(group, rig.clusters[group->first - 1].endpoints);
    return rc == 0 ? group_raise_marks(group) : rc;
}

struct rig_cut rig_take_cut(uint32_t cluster)
{
    const struct rig_cut cut = rig.clusters[cluster].cut;
    lk_assert(cut.bytes != NULL && cut.position == rig.group.members[cluster + 1].mark_position);
    rig.clusters[cluster].cut.bytes = NULL;
    return cut;
}

void rig_add(uint32_t cluster)
{
    uint32_t number;
    lk_assert(group_add(rig_group(), "c0", rig.clusters[cluster].endpoints, &number) == 0);
    lk_assert(number == cluster + 1);
}

uint32_t rig_owner(const char *address)
{
    lk_assert(rig_route(0, 0, "? .show %s {\"allow_absent\":true}", address) == 0);
    uint32_t cluster = 0;
    while (rig.last != &rig.clusters[cluster].machine) cluster++;
    return cluster;
}

int32_t rig_give(const char *address, uint32_t shard)
{
    const char *key = strchr(address, '/') + 1;
    int32_t code = rig_route(0, 0, "? .show %s {\"allow_absent\":true}", address);
    if (code != 0) return code;
    const struct pb_bucket_owner move = {bucket_of_key(key, strlen(key)), rig_response()->show_response.epoch, shard};
    return rig_call(rig_owner(address), KIND_GIVE, &(struct pb_give_request){PB_ITEMS(&move, 1)});
}
