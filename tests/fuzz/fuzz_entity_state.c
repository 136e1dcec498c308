/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_entity_state.c - the input changes bytes of a snapshot that has every kind of row. If a version restores the result,
 * then that machine must survive commands, ticks and queries. The snapshot has the format of release 0.3, in which
 * the runtime reads the rows itself. */
#include <stdlib.h>
#include <string.h>

#include "tests/unit/entities/zoo.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { ROWS_BYTES = 2048, CHANGES_MAX = 8 };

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

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static uint8_t *sound;
    static size_t size;
    struct lockstep_machine table = entities_machine(&zoo_versions[0]);
    if (sound == NULL) {
        direct_open(&machine, &table);
        run_commands();
        sound = format8_snapshot(&machine, &size);
        direct_close(&machine);
    }
    /* A change is a distance from the end and a byte. Half of the changes fall among the rows. */
    uint8_t *changed = memcpy(malloc(size), sound, size);
    for (size_t i = 0; i + 3 <= count && i < 3 * CHANGES_MAX; i += 3)
        changed[size - 1 - (size_t)(bytes[i] / 2 << 8 | bytes[i + 1]) % (bytes[i] % 2 ? size : ROWS_BYTES)] =
            bytes[i + 2];
    table = entities_machine(&zoo_versions[count % 2]);
    direct_open(&machine, &table);
    if (direct_restore(&machine, changed, size, SIZE_MAX) == 0) {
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
    direct_close(&machine);
    free(changed);
    return 0;
}
