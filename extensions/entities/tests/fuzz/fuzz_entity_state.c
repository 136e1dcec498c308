/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_entity_state.c - the input changes the runtime's bytes in a snapshot that has every kind of row. If the
 * runner would accept the result, then that version and the next must survive commands, ticks and queries. */
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "extensions/entities/runtime/store/store.h"
#include "extensions/entities/tests/unit/runtime/zoo.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { CHANGES_MAX = 8 };

static const char *const commands[] = {
    "fox/1 act {\"as\":\"sleep job tell\",\"to\":\"box/3\"}",
    "cat/1 act {\"as\":\"job plan\",\"then\":\"job\"}",
    "cub/1 act {\"as\":\"fail\"}",
    "box/1 box {\"text\":\"a\",\"list\":[1,2]}",
    "nest/1 nest {\"weight\":1.5,\"tags\":[\"a\"],\"eggs\":[{\"is_warm\":true,\"grams\":1,\"slots\":[1]}]}",
    ".take keepers",
    ".fail 1-0 {\"attempt\":1}",
    ".again 1",
    ".done 3-0 feed",
    ".retry keepers",
    ".limits {\"turns\":1}",
    "cat/2 act {\"as\":\"pairs\"}",
};
static struct direct machine;

static void run_commands(void)
{
    for (size_t i = 0; i < sizeof commands / sizeof commands[0]; i++) (void)direct_operate(&machine, commands[i]);
}

static void run_commands_and_queries(void)
{
    machine.time_ns = LOCKSTEP_HOURS(1);
    direct_tick(&machine, LOCKSTEP_TICK);
    run_commands();

    (void)direct_ask(&machine, ".list");
    (void)direct_ask(&machine, ".list box {\"by\":\"tiny\"}");
    (void)direct_ask(&machine, ".dead-letters");
    (void)direct_ask(&machine, ".waiting");
    (void)direct_ask(&machine, ".queues");
    (void)direct_ask(&machine, ".jobs keepers");
}

/* Whether the runner would accept this snapshot: its own version restores it, and arrives at the recorded hash. */
static bool snapshot_is_accepted(const uint8_t *snapshot, size_t size, struct lockstep_hash recorded)
{
    const struct lockstep_machine table = entities_machine(&zoo_versions[0]);
    direct_open(&machine, &table);

    bool is_accepted = direct_restore(&machine, snapshot, size, SIZE_MAX) == 0;
    if (is_accepted) {
        const struct lockstep_hash hash = direct_hash(&machine);
        is_accepted = hash.low == recorded.low && hash.high == recorded.high;
    }

    direct_close(&machine);
    return is_accepted;
}

/* Each row in the map names its layout by a number, and the runtime relies on the snapshot's checksums to keep the
 * current number in step with those. The snapshot ends with each type's state and its count of old layouts, 0 here. */
static void layout_numbers_restore(uint8_t *changed_end, const uint8_t *sound_end, size_t type_count)
{
    for (size_t i = 1; i <= type_count; i++) {
        const size_t distance =
            i * (sizeof(struct type_state) + sizeof(uint32_t)) - offsetof(struct type_state, layout);
        *(changed_end - distance) = *(sound_end - distance);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static uint8_t *sound;
    static size_t size, type_count;
    static struct lockstep_hash hash;
    struct lockstep_machine table = entities_machine(&zoo_versions[0]);
    if (sound == NULL) {
        direct_open(&machine, &table);
        run_commands();
        type_count = ((const struct entities *)machine.machine)->type_count;
        hash = direct_hash(&machine);
        sound = direct_snapshot(&machine, &size);
        direct_close(&machine);
        lk_assert(snapshot_is_accepted(sound, size, hash));
    }

    /* A change is a distance from the end and a byte. The map's records are left alone, because the host reads those. */
    uint8_t *changed = memcpy(malloc(size), sound, size);
    const size_t own_bytes = size - (size_t)(direct_machine_bytes(changed) - changed);
    for (size_t i = 0; i + 3 <= count && i < 3 * CHANGES_MAX; i += 3)
        changed[size - 1 - (size_t)(bytes[i] << 8 | bytes[i + 1]) % own_bytes] = bytes[i + 2];

    layout_numbers_restore(changed + size, sound + size, type_count);

    if (snapshot_is_accepted(changed, size, hash)) {
        table = entities_machine(&zoo_versions[count % 2]);
        direct_open(&machine, &table);
        if (direct_restore(&machine, changed, size, SIZE_MAX) == 0) run_commands_and_queries();
        direct_close(&machine);
    }

    free(changed);
    return 0;
}
