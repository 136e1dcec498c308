/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_entity_methods.c - two shards with payments and moves under way get the requests of all methods. The input fills a request field
 * by field, mostly with values that mean something, or changes a field of a relay's real request. No request may break a machine, the
 * replicas must agree, each reply must be its method's message, and the final states must survive a snapshot. */
#include <stdio.h>
#include <sys/param.h>

#include "base/assert.h"
#include "tests/fuzz/input.h"
#include "extensions/entities/tests/model/shards/rig.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { STEPS_MAX = 64, LISTS_MAX = 8, ITEMS_MAX = 3 };

#define CHOOSE(array) (array)[input_byte(&input) % (sizeof(array) / sizeof *(array))]

static struct input input;
static char job[48]; /* the id of a job that was taken */
static union pb_any items[LISTS_MAX][ITEMS_MAX];
static unsigned list_count;

static uint64_t number_choose(const struct pb_field *field)
{
    const uint64_t ids[] = {100, 101, 100, 101, 102, 0};
    const uint64_t buckets[] = {bucket_of_key("0", 1), bucket_of_key("1", 1), bucket_of_key("2", 1), BUCKETS,
                                UINT32_MAX};
    const uint64_t numbers[] = {0, 0, 0, 0, 1, 1, 1, 1, 2, 2, 2, 3, 1000, BUCKETS, UINT32_MAX, UINT64_MAX};
    if (field->kind == PB_FIXED64) return CHOOSE(ids);
    if (strstr(" bucket first from to ", field->name) != NULL) return CHOOSE(buckets);
    return field->kind == PB_BOOL ? input_byte(&input) % 4 == 0 : CHOOSE(numbers);
}

static struct slice word_choose(const struct pb_field *field)
{
    static const struct {
        const char *field, *values[4];
    } meanings[] = {
        {"address", {"purse/0", "purse/1", "pad/1/2", "escrow/0/0"}},
        {"message", {"pay", "booked", "pad", ".restart"}},
        {"fields", {"", "{\"cents\":5}", "{\"to\":1,\"way\":2}", "{\"way\":4}"}},
        {"type", {"pad", "pad", "purse", ""}},
        {"prefix", {"", "", "1/", "1"}},
        {"by", {"", "key", "n", "n"}},
        {"queue", {"books", "books", "books", ""}},
        {"id", {job, job, job, ""}},
        {"endpoints", {"c0", "c1", "c2", "c1,c0"}},
    };
    const uint8_t choice = input_byte(&input);
    if (choice >= 240) { /* the input's own bytes */
        const struct slice own = slice_of_bytes(input.at, MIN(input.left, (size_t)(choice - 240) * 9));
        for (size_t i = 0; i < own.size; i++) (void)input_byte(&input);
        return own;
    }
    for (size_t i = 0; i < sizeof meanings / sizeof *meanings; i++)
        if (strcmp(meanings[i].field, field->name) == 0) return slice_of(meanings[i].values[choice % 4]);
    return choice % 8 == 0 ? slice_of("1") : (struct slice){field->is_optional ? NULL : "", 0};
}

static void message_fill(const struct pb_type *type, void *message);

static void field_fill(const struct pb_field *field, void *message)
{
    void *member = (char *)message + field->offset;
    if (field->is_repeated) {
        const size_t count = list_count < LISTS_MAX ? input_byte(&input) % (ITEMS_MAX + 1) : 0;
        char *first = count > 0 ? (char *)items[list_count++] : NULL;
        for (size_t i = 0; i < count; i++) message_fill(field->message, first + i * field->message->bytes);
        *(struct pb_list *)member = PB_ITEMS(first, count);
    } else if (field->kind == PB_MESSAGE) {
        message_fill(field->message, member);
    } else if (field->kind <= PB_FIXED64) {
        (void)pb_set_number(field, message, number_choose(field));
    } else {
        *(struct slice *)member = word_choose(field);
    }
}

static void message_fill(const struct pb_type *type, void *message)
{
    memcpy(message, type->empty, type->bytes);
    for (uint32_t i = 0; i < type->field_count; i++) field_fill(&type->fields[i], message);
}

/* Change a single field, which may be in a nested message or in the first item of a list. */
static void message_change(const struct pb_type *type, void *message)
{
    if (type->field_count == 0) return;
    const struct pb_field *field = &type->fields[input_byte(&input) % type->field_count];
    void *member = (char *)message + field->offset;
    if (field->is_repeated && list_count < LISTS_MAX && pb_next_as(field->message, member, items[list_count])) {
        union pb_any *item = items[list_count++];
        message_change(field->message, item);
        *(struct pb_list *)member = PB_ITEMS(item, 1);
    } else if (field->kind == PB_MESSAGE && !field->is_repeated) {
        message_change(field->message, member);
    } else if (field->kind == PB_BYTES && ((struct slice *)member)->size > 0) { /* in the packet's own copy */
        const struct slice bytes = *(struct slice *)member;
        const size_t high = input_byte(&input), at = (high << 8 | input_byte(&input)) % bytes.size;
        ((uint8_t *)bytes.data)[at] = input_byte(&input);
    } else {
        field_fill(field, message);
    }
}

static void request_send(uint32_t cluster, enum pb_kind kind, const union pb_any *request)
{
    (void)rig_call(cluster, kind, request);
    struct pb_list jobs = rig_response()->take_response.jobs;
    struct pb_job taken;
    if (kind == KIND_TAKE && rig.last->code == 0 && pb_next(&jobs, &taken))
        snprintf(job, sizeof job, "%.*s", SLICE_WHOLE(taken.id));
}

static void play_filled_request(void)
{
    enum pb_kind kinds[UINT8_MAX];
    union pb_any request;
    size_t count = 0;
    for (uint32_t kind = 0; kind < UINT8_MAX; kind++)
        if (pb_method_of(kind) != NULL) kinds[count++] = (enum pb_kind)kind;
    const enum pb_kind kind = kinds[input_byte(&input) % count];
    message_fill(pb_method_of(kind)->request, &request);
    request_send(input_byte(&input) % 2, kind, &request);
}

/* Step until a relay has a request for more than its tasks. */
static void play_changed_request(void)
{
    for (unsigned steps = 0; steps < 8; steps++) {
        rig_step();
        for (const struct rig_packet *packet = rig.packets; packet < rig.packets + rig.packet_count; packet++) {
            union pb_any request;
            const struct pb_type *type = pb_method_of(packet->kind)->request;
            if (packet->kind == KIND_LIST_TASKS || packet->cluster == RIG_CLUSTERS ||
                !pb_read_as(type, (struct slice){packet->bytes, packet->count}, &request))
                continue;
            message_change(type, &request);
            request_send(packet->cluster, packet->kind, &request);
            return;
        }
    }
}

static void play_step(void)
{
    static const char *const addresses[] = {"purse/0", "purse/1", "purse/2"};
    const uint8_t step = input_byte(&input), choice = step / 8;
    list_count = 0;
    switch (step % 8) {
    case 0:
        (void)rig_route(0, 0, "> purse/%u pay {\"to\":%u,\"way\":%u}", choice % 2, (choice + 1) % 2, choice / 2 % WAYS);
        break;
    case 1: (void)rig_give(addresses[choice % 3], 1 + choice / 3 % 2); break;
    case 2:
    case 3: play_changed_request(); break;
    default: play_filled_request();
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    input = (struct input){bytes, count};
    rig_open(1);
    rig_add(1);
    lk_assert(rig_send(0, "> purse/1 fill {\"count\":3}") == 0);
    lk_assert(rig_give("purse/1", 2) == 0);
    rig_settle();
    for (unsigned way = WAY_JOB; way < WAYS; way++)
        (void)rig_send(0, "> purse/0 pay {\"to\":%u,\"way\":%u}", way == WAY_DEFERRED, way);
    job[0] = 0;
    request_send(0, KIND_TAKE, &(union pb_any){.take_request = {.queue = slice_of("books")}});
    for (unsigned steps = 0; steps < STEPS_MAX && input.left > 0; steps++) play_step();
    for (unsigned steps = 0; steps < 8; steps++) rig_step();
    for (uint32_t cluster = 0; cluster < 2; cluster++) rig_restore_twin(cluster);
    rig_close();
    return 0;
}
