/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_managed.c - plays the input on a managed machine and on a sorted array, which must agree after every step.
 * A step is a letter of STEPS with its arguments; any other byte stands for one of these letters. The keys are fixed: they share
 * long prefixes, end in 0x00 and 0xff, and are enough for a tree of three levels. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/assert.h"
#include "statemachine/map/map_internal.h"
#include "statemachine/runtime/managed/managed_internal.h"
#include "tests/fuzz/input.h"
#include "tests/support/direct.h"
#include "tests/support/heap.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

/* Within a command: put, delete, get, put many, delete many, range, let malloc fail, accept, refuse.
 * Between commands: freeze or thaw, restore a snapshot, set the quota. These three also accept an open command. */
#define STEPS "pdgPDrm.!fsq"

enum { STEMS = 8, TAILS = 1 + 4 + 16 + 64 + 256, KEY_BYTES_MAX = 100, VALUE_BYTES_MAX = 20, STEPS_MAX = 64 };

static struct key {
    size_t count;
    uint8_t bytes[KEY_BYTES_MAX];
} keys[STEMS * TAILS];
static size_t key_count;

struct model {
    uint8_t values[STEMS * TAILS]; /* for each key: 0 = it is absent; else the byte that fills its value */
    struct tree_totals totals;
    uint64_t quota_bytes;
};

static struct model model, frozen_model;
static struct input input;
static unsigned steps_left;
static struct lockstep_machine table;
static struct direct machine;
static void *frozen;
static struct lockstep_hash quota_hash;
static unsigned events; /* each command emits one */
static bool is_refused, may_lack_memory;

/* --- the model --- */

static int order(struct lockstep_bytes a, struct lockstep_bytes b)
{
    int result = memcmp(a.at, b.at, MIN(a.count, b.count));
    return result != 0 ? result : (int)a.count - (int)b.count;
}

static struct lockstep_bytes key_at(size_t i)
{
    return (struct lockstep_bytes){keys[i].bytes, keys[i].count};
}

static int key_order(const void *a, const void *b)
{
    const struct key *x = a, *y = b;
    return order((struct lockstep_bytes){x->bytes, x->count}, (struct lockstep_bytes){y->bytes, y->count});
}

/* A key is a run of one byte, and then up to four of the bytes 0, 1, 'm' and 0xff. */
static void keys_make(void)
{
    static const struct {
        uint8_t byte, count;
    } stems[STEMS] = {{0, 0}, {0, 9}, {'a', 6}, {'b', 62}, {'b', 70}, {'b', 96}, {'c', 64}, {0xff, 7}};
    for (size_t stem = 0; stem < STEMS; stem++) {
        for (size_t tail = stem == 0; tail < TAILS; tail++) {
            struct key *key = &keys[key_count++];
            key->count = stems[stem].count;
            memset(key->bytes, stems[stem].byte, key->count);
            for (size_t rest = tail; rest > 0; rest = (rest - 1) / 4)
                key->bytes[key->count++] = (uint8_t)("\0\1m\xff"[(rest - 1) % 4]);
        }
    }
    qsort(keys, key_count, sizeof *keys, key_order);
}

/* Write a pair as a snapshot has it. Returns its size. */
static size_t pair_write(uint8_t *to, size_t i, uint8_t value)
{
    const uint32_t sizes[2] = {(uint32_t)keys[i].count, value % VALUE_BYTES_MAX};
    memcpy(to, sizes, sizeof sizes);
    memcpy(to + sizeof sizes, keys[i].bytes, sizes[0]);
    memset(to + sizeof sizes + sizes[0], value, sizes[1]);
    return sizeof sizes + sizes[0] + sizes[1];
}

/* sign  1 = add the pair to the totals; UINT64_MAX = subtract it */
static void model_count(size_t i, uint64_t sign)
{
    _Alignas(struct pair) uint8_t pair[sizeof(struct pair) + KEY_BYTES_MAX + VALUE_BYTES_MAX];
    struct tree_totals one = {0};
    if (model.values[i] == 0) return;
    (void)pair_write(pair, i, model.values[i]);
    tree_totals_add(&one, (const struct pair *)(void *)pair);
    model.totals.count += sign;
    model.totals.bytes += sign * one.bytes;
    model.totals.hash += sign * one.hash;
}

static uint64_t model_usage(const struct model *of)
{
    return of->totals.bytes + LOCKSTEP_STATE_OVERHEAD_BYTES * of->totals.count;
}

/* The bytes are valid until the next call. */
static struct lockstep_bytes model_snapshot(const struct model *of)
{
    enum { HEAD_BYTES = 200, RECORD_BYTES_MAX = LSM_RECORD_HEAD_BYTES + KEY_BYTES_MAX + VALUE_BYTES_MAX + 3 };
    static uint8_t bytes[sizeof(struct direct_map_head) + STEMS * TAILS * RECORD_BYTES_MAX + HEAD_BYTES];
    struct direct_map_head map = {DIRECT_MAP_MAGIC, .totals.spaces[MANAGED_PAIRS] = of->totals};

    uint8_t *at = bytes + sizeof map;
    for (size_t i = 0; i < key_count; i++) {
        if (of->values[i] == 0) continue;
        memcpy(at, &(struct lsm_record){.space = MANAGED_PAIRS, .weight = LSM_ADDED}, sizeof(struct lsm_record));
        at += sizeof(struct lsm_record);

        const size_t count = pair_write(at, i, of->values[i]);
        memset(at + count, 0, lsm_padded(count) - count);
        at += lsm_padded(count);
    }
    map.records_bytes = (size_t)(at - bytes) - sizeof map;
    memcpy(bytes, &map, sizeof map);

    memcpy(at, (uint8_t[HEAD_BYTES]){"LSMS\3"}, HEAD_BYTES);
    memcpy(at + 8, &of->quota_bytes, 8);
    memcpy(at + 16, &machine.time_ns, 8);
    memcpy(at + 24, &of->totals, sizeof of->totals);
    memcpy(at + 192, &(uint64_t){managed_head_checksum(at)}, 8);
    return (struct lockstep_bytes){bytes, (size_t)(at - bytes) + HEAD_BYTES};
}

static bool model_has_in_range(size_t i, const struct lockstep_range *range)
{
    struct lockstep_bytes key = key_at(i), start = {key.at, MIN(key.count, range->prefix.count)};
    return model.values[i] != 0 && order(start, range->prefix) == 0 && order(key, range->from) >= 0 &&
           (range->to.count == 0 || order(key, range->to) < 0) &&
           (range->key.count == 0 || (range->reverse ? order(key, range->key) < 0 : order(key, range->key) > 0));
}

/* --- comparing --- */

static struct managed_call *the_call(void)
{
    return &((struct managed *)machine.machine)->call;
}

static void check_tree(void)
{
    tree_check(layers_only_tree(machine.map->layers, MANAGED_PAIRS));
    lk_assert(memcmp(the_call()->totals[MANAGED_PAIRS], &model.totals, sizeof model.totals) == 0);
}

static void check_value(struct lockstep_bytes value, uint8_t expected)
{
    lk_assert(value.count == expected % VALUE_BYTES_MAX);
    for (size_t i = 0; i < value.count; i++) lk_assert(((const uint8_t *)value.at)[i] == expected);
}

struct comparison {
    struct lockstep_writer interface; /* must be first */
    struct lockstep_bytes left;
};

static int comparison_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct lockstep_bytes *left = &((struct comparison *)(void *)writer)->left;
    lk_assert(count <= left->count);
    lk_assert(memcmp(bytes, left->at, count) == 0);
    *left = (struct lockstep_bytes){(const uint8_t *)left->at + count, left->count - count};
    return 0;
}

static void check_frozen(void)
{
    if (frozen == NULL) return;
    struct comparison comparison = {{.size = sizeof comparison.interface, .write = comparison_write},
                                    model_snapshot(&frozen_model)};
    lk_assert(direct_write(&machine, frozen, &comparison.interface) == 0);
    lk_assert(comparison.left.count == 0);
}

/* The part of the machine's hash that is not from the model's pairs. It may change only with the quota. */
static struct lockstep_hash hash_of_quota(void)
{
    struct lockstep_hash hash = direct_hash(&machine);
    return (struct lockstep_hash){hash.low - model.totals.hash, hash.high - model.totals.hash};
}

static void check_machine(void)
{
    static struct application report;
    lk_assert(hash_of_quota().low == quota_hash.low);
    lk_assert(hash_of_quota().high == quota_hash.high);
    managed_runtime.report(machine.machine, &report);
    lk_assert(report.totals.bytes == model_usage(&model));
    check_tree();
    check_frozen();
}

/* --- the steps within a command --- */

/* The next step's letter, without taking it; 0 = the input is over. */
static char step_peek(void)
{
    if (input.left == 0 || steps_left == 0) return 0;
    return *input.at != 0 && strchr(STEPS, *input.at) != NULL ? (char)*input.at : STEPS[*input.at % strlen(STEPS)];
}

static char step_take(void)
{
    char step = step_peek();
    steps_left -= step != 0;
    (void)input_byte(&input);
    return step;
}

static size_t input_key(void)
{
    size_t high = input_byte(&input);
    return (high * 256 + input_byte(&input)) % key_count;
}

/* Nothing, a key, or a key without its last bytes. */
static struct lockstep_bytes input_bound(void)
{
    size_t shorter = input_byte(&input);
    if (shorter == '-') return lockstep_text("");
    struct lockstep_bytes key = key_at(input_key());
    key.count -= MIN(shorter % 8, key.count);
    return key;
}

/* value  0 = delete the key */
static void play_change(struct lockstep_state *state, size_t i, uint8_t value)
{
    uint8_t bytes[VALUE_BYTES_MAX];
    bool has_existed = model.values[i] != 0;
    if (the_call()->failure != 0) return;
    if (value != 0)
        lockstep_put(state, key_at(i),
                     (struct lockstep_bytes){memset(bytes, value, sizeof bytes), value % VALUE_BYTES_MAX});
    else
        has_existed = lockstep_delete(state, key_at(i));
    if (the_call()->failure != 0) return;
    lk_assert(has_existed == (model.values[i] != 0));
    model_count(i, UINT64_MAX);
    model.values[i] = value;
    model_count(i, 1);
}

/* The stride makes the keys rise, fall or scatter. */
static void play_many(struct lockstep_state *state, uint8_t value)
{
    const size_t strides[] = {1, 2, 3, key_count - 1, key_count - 2, 37, 611, 1009};
    size_t i = input_key(), stride = strides[input_byte(&input) % 8];
    for (size_t left = 12 * (size_t)input_byte(&input); left > 0; left--, i = (i + stride) % key_count)
        play_change(state, i, value);
}

/* In the loop, the key that was found or one of its neighbours may be put or deleted. */
static void play_range(struct lockstep_state *state)
{
    unsigned how = input_byte(&input), change = input_byte(&input);
    struct lockstep_range range = {.reverse = how % 2 == 1};
    range.prefix = input_bound();
    range.from = input_bound();
    range.to = input_bound();
    range.key = input_bound();
    uint64_t count = 0;
    for (size_t i = 0; i < key_count; i++) count += model_has_in_range(i, &range);
    lk_assert(lockstep_count(state, &range) == count);
    for (size_t n = 0, found = 0; n < key_count && the_call()->failure == 0; n++) {
        size_t i = range.reverse ? key_count - 1 - n : n;
        if (!model_has_in_range(i, &range)) continue;
        lk_assert(lockstep_next(state, &range));
        if (how / 2 % 4 >= 2) play_change(state, (i + key_count + change % 5 - 2) % key_count, how / 2 % 2 ? 0 : 7);
        lk_assert(order(range.key, key_at(i)) == 0);
        if (how / 2 % 4 < 2) check_value(range.value, model.values[i]);
        if (++found == 100) return;
    }
    lk_assert(!lockstep_next(state, &range));
}

static int play_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    struct lockstep_bytes kept = {0};
    uint8_t kept_value = 0;
    (void)command;
    lockstep_emit(state, lockstep_text("played"), lockstep_text(""));
    for (char step = 0; step != '.' && !is_refused && the_call()->failure == 0 && !strchr("fsq", step_peek());) {
        size_t i;
        switch (step = step_take()) {
        case 'p': i = input_key(), play_change(state, i, input_byte(&input) | 1); break;
        case 'd': play_change(state, input_key(), 0); break;
        case 'g':
            i = input_key();
            lk_assert(lockstep_get(state, key_at(i), &kept) == (model.values[i] != 0));
            if (model.values[i] != 0) kept_value = model.values[i];
            break;
        case 'P': play_many(state, input_byte(&input) | 1); break;
        case 'D': play_many(state, 0); break;
        case 'r': play_range(state); break;
        case 'm': heap_countdown = 1u + input_byte(&input) % 48, may_lack_memory = true; break;
        case '!': is_refused = true; break;
        }
        if (strchr("pdPDr", step) != NULL) check_tree();
        check_value(kept, kept_value); /* a value stays valid even if the key has changed since */
    }
    return is_refused;
}

/* --- the steps between commands --- */

static void count_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                        size_t count)
{
    (void)replies, (void)name, (void)name_bytes, (void)bytes, (void)count;
    events++;
}

static void play_freeze_or_thaw(void)
{
    if (frozen != NULL) direct_thaw(&machine, frozen);
    frozen = frozen == NULL ? direct_freeze(&machine) : NULL;
    frozen_model = model;
}

static void machine_close(void)
{
    if (frozen != NULL) play_freeze_or_thaw();
    direct_close(&machine);
}

/* Open the machine with the model's state. countdown: see heap.h. */
static void machine_open(unsigned countdown)
{
    direct_open(&machine, &table);
    machine.replies.event = count_event;
    machine.time_ns = 1;
    struct lockstep_bytes snapshot = model_snapshot(&model);
    heap_countdown = countdown;
    int rc = direct_restore(&machine, snapshot.at, snapshot.count, 50);
    lk_assert(rc == (countdown != 0 && heap_countdown == 0 ? LOCKSTEP_ENOMEM : 0));
    heap_countdown = 0;
    if (rc == 0) return;
    machine_close();
    machine_open(0);
}

static void play_command(void)
{
    const struct model before = model;
    events = 0;
    is_refused = may_lack_memory = false;
    direct_apply(&machine, "", 0);
    bool lacks_memory = may_lack_memory && heap_countdown == 0;
    heap_countdown = 0;
    bool is_over = model.quota_bytes != 0 && model_usage(&model) > MAX(model.quota_bytes, model_usage(&before));
    lk_assert(machine.code == (lacks_memory ? LOCKSTEP_ENOMEM : is_refused ? 1 : is_over ? LOCKSTEP_OVER_QUOTA : 0));
    lk_assert(events == (machine.code == 0));
    if (machine.code != 0) model = before;
    if (!lacks_memory) return;
    lk_assert(machine.outcome == LOCKSTEP_FATAL);
    tree_check(layers_only_tree(machine.map->layers, MANAGED_PAIRS));
    check_frozen(); /* the writer's thread goes on until the process ends */
    machine_close();
    machine_open(0);
}

static void play_quota(void)
{
    model.quota_bytes = 1 + 1000 * (uint64_t)input_byte(&input);
    lk_assert(direct_method(&machine, KIND_SET_LIMITS, &(struct pb_limits){.quota = model.quota_bytes}) == 0);
    quota_hash = hash_of_quota();
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static const struct lockstep_managed definition = {
        .size = sizeof(struct lockstep_managed), .name = "played", .version = "1", .apply = play_apply};
    if (key_count == 0) keys_make();
    table = managed_machine(&definition);
    input = (struct input){bytes, count};
    steps_left = STEPS_MAX;
    model = (struct model){0};
    const int64_t before_bytes = heap_bytes;
    machine_open(0);
    quota_hash = hash_of_quota();
    for (char step; (step = step_peek()) != 0; check_machine()) {
        if (strchr("fsq", step) != NULL)
            (void)step_take();
        else
            play_command();
        if (step == 'f') play_freeze_or_thaw();
        if (step == 'q') play_quota();
        if (step == 's') machine_close(), machine_open(input_byte(&input) % 48);
    }
    machine_close();
    lk_assert(heap_bytes == before_bytes);
    return 0;
}
