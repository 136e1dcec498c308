/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_managed_restore.c - restores the map of a managed machine, and then the machine. The first three bytes of the
 * input choose a fault, and each line KEY=VALUE after them is a pair of the map or of the system rows. The heads get the
 * right totals, so that the hash does not hide the other checks. A sound snapshot must be taken, and a snapshot that is
 * taken must be written again byte for byte. A catalog of indexes is adopted first, so then that holds from the second
 * restore on. */
#include <stdlib.h>

#include "base/assert.h"
#include "statemachine/map/map_internal.h"
#include "statemachine/runtime/managed/managed_internal.h"
#include "tests/fuzz/input.h"
#include "tests/support/direct.h"
#include "tests/support/heap.h"
#include "tests/support/kv_inside.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { HEAD_BYTES = 200, MAP_TOTALS_AT = 24, CHECKSUM_AT = 192 };
enum fault { FAULT_NONE, FAULT_BYTE, FAULT_SHORTER, FAULT_LONGER, FAULT_MEMORY, FAULTS = 8 };

/* Returns whether the pairs obey the rules. */
static bool snapshot_make(struct input input, bool is_rows, struct buffer *to)
{
    const struct lsm_record record = {.space = is_rows ? MANAGED_ROWS : MANAGED_PAIRS, .weight = LSM_ADDED};
    struct direct_map_head map = {.magic = DIRECT_MAP_MAGIC};
    struct tree_totals *totals = &map.totals.spaces[record.space];
    struct lockstep_bytes last = {0};
    bool is_sound = true;

    lk_assert(buffer_append(to, &map, sizeof map));
    for (const uint8_t *end; input.left > 0 && (end = memchr(input.at, '\n', input.left)) != NULL;) {
        size_t count = (size_t)(end - input.at);
        const uint8_t *equals = memchr(input.at, '=', count);
        struct lockstep_bytes key = {input.at, equals != NULL ? (size_t)(equals - input.at) : count};
        struct pair *pair = pair_allocate(key.count, count - key.count);
        memcpy(pair->bytes, input.at, count);
        tree_totals_add(totals, pair);
        lk_assert(buffer_append(to, &record, sizeof record));
        lk_assert(buffer_append(to, pair, pair_bytes(pair)));
        lk_assert(buffer_append(to, "\0\0\0", lsm_padded(pair_bytes(pair)) - pair_bytes(pair)));
        free(pair);
        is_sound = is_sound && key.count <= LOCKSTEP_STATE_KEY_BYTES_MAX && tree_compare_keys(last, key) < 0;
        last = key;
        input = (struct input){end + 1, input.left - count - 1};
    }
    map.records_bytes = buffer_count(to) - sizeof map;
    memcpy(to->memory, &map, sizeof map);

    uint8_t head[HEAD_BYTES] = "LSMS\3";
    memcpy(head + MAP_TOTALS_AT + is_rows * sizeof *totals, totals, sizeof *totals);
    memcpy(head + CHECKSUM_AT, &(uint64_t){managed_head_checksum(head)}, sizeof(uint64_t));
    lk_assert(buffer_append(to, head, sizeof head));
    return is_sound;
}

/* Replace the snapshot with that of the running machine, and restore the machine from it. */
static void snapshot_renew(struct direct *machine, const struct lockstep_machine *table, struct buffer *snapshot)
{
    size_t count;
    uint8_t *bytes = direct_snapshot(machine, &count);
    buffer_clear(snapshot);
    lk_assert(buffer_append(snapshot, bytes, count));
    free(bytes);

    direct_close(machine);
    direct_open(machine, table);
    lk_assert(direct_restore(machine, snapshot->memory, count, count) == 0);
}

static bool input_has_catalog(struct input input)
{
    const uint8_t line_start[] = {'\n', MANAGED_ROW_INDEX};
    return input.left > 0 && (input.at[0] == MANAGED_ROW_INDEX || memmem(input.at, input.left, line_start, 2) != NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static struct direct machine;
    const struct lockstep_machine table = kv_machine();
    const int64_t before_bytes = heap_bytes;
    struct input input = {bytes, count};
    const uint8_t first = input_byte(&input), fault = first % FAULTS, place = input_byte(&input),
                  bits = input_byte(&input) | 1;
    struct buffer snapshot;
    buffer_open(&snapshot, SIZE_MAX / 4);
    bool is_sound = snapshot_make(input, first >= 128, &snapshot);
    const size_t offset = place % (buffer_count(&snapshot) - sizeof(struct direct_map_head));
    const size_t at = sizeof(struct direct_map_head) + offset;
    const bool has_sound_map = is_sound && at >= buffer_count(&snapshot) - HEAD_BYTES;
    if (fault == FAULT_BYTE) snapshot.memory[at] ^= bits;
    if (fault == FAULT_SHORTER) buffer_truncate(&snapshot, at);
    if (fault == FAULT_LONGER) lk_assert(buffer_append(&snapshot, &bits, 1));
    if (fault == FAULT_SHORTER || fault == FAULT_LONGER || fault == FAULT_BYTE) is_sound = false;

    direct_open(&machine, &table);
    heap_countdown = fault == FAULT_MEMORY ? 1u + place % 32 : 0;
    int rc = direct_restore(&machine, snapshot.memory, buffer_count(&snapshot), bits);
    bool lacks_memory = fault == FAULT_MEMORY && heap_countdown == 0;
    heap_countdown = 0;
    lk_assert((rc == LOCKSTEP_ENOMEM) == lacks_memory);
    lk_assert((rc == 0) == (is_sound && !lacks_memory));
    lk_assert(rc == 0 || lacks_memory || !has_sound_map || machine.reply[0] != 0); /* the operator gets a reason */
    tree_check(layers_only_tree(machine.map->layers, MANAGED_PAIRS));
    if (rc == 0) {
        if (first >= 128 && input_has_catalog(input)) snapshot_renew(&machine, &table, &snapshot);
        uint8_t *again = direct_snapshot(&machine, &count);
        lk_assert(count == buffer_count(&snapshot));
        lk_assert(memcmp(again, snapshot.memory, count) == 0);
        free(again);
        for (machine.time_ns = INT64_MAX; machine.time_ns > 0; machine.time_ns >>= 32)
            direct_tick(&machine, LOCKSTEP_TICK);
    }
    direct_close(&machine);
    buffer_close(&snapshot);
    lk_assert(heap_bytes == before_bytes);
    return 0;
}
