/* SPDX-License-Identifier: Apache-2.0 */
/* hungry.c - a managed state machine whose commands need much memory or much reading:
 *
 *   rewrite  changes every value
 *   devour   takes scratch memory again and again
 *   scan     reads every value
 *   cache    replies with the number of equal blocks that malloc() keeps in its thread cache
 *
 * Any other command is a key, which gets a value of 1 MiB. The other commands reply with the number of keys.
 * Any query reads every value. */
#include <malloc.h>

#include "lockstep/state.h"

static bool hungry_is(struct lockstep_bytes command, const char *word)
{
    return command.count == strlen(word) && memcmp(command.at, word, command.count) == 0;
}

/* mallinfo2() counts a cached block as being in use. */
static size_t hungry_count_cached_blocks(void)
{
    enum { COUNT = 1000, CHUNK_BYTES = 912 };
    void *volatile blocks[COUNT];
    for (size_t i = 0; i < COUNT; i++) blocks[i] = malloc(CHUNK_BYTES - sizeof(size_t));

    const size_t used_bytes = mallinfo2().uordblks;
    for (size_t i = 0; i < COUNT; i++) free(blocks[i]);
    return COUNT - (used_bytes - mallinfo2().uordblks) / CHUNK_BYTES;
}

static int hungry_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    if (hungry_is(command, "cache"))
        return lockstep_reply(state, lockstep_format(state, "%zu", hungry_count_cached_blocks()));

    static char filling[1 << 20];
    const struct lockstep_bytes value = {filling, sizeof filling};
    struct lockstep_range all = {0};
    filling[0] = hungry_is(command, "rewrite");

    if (hungry_is(command, "rewrite")) {
        while (lockstep_next(state, &all)) lockstep_put(state, all.key, value);
    } else if (hungry_is(command, "devour")) {
        /* The loop ends, so that the fault is the lack of memory and not the call timeout. */
        for (unsigned i = 0; i < 1000; i++) {
            void *memory = lockstep_scratch(state, value.count);
            if (memory != NULL) memset(memory, 1, value.count);
        }
    } else if (hungry_is(command, "scan")) {
        while (lockstep_next(state, &all)) continue;
    } else {
        lockstep_put(state, command, value);
    }

    lockstep_reply(state, lockstep_format(state, "%u", (unsigned)lockstep_count(state, &(struct lockstep_range){0})));
    return 0;
}

static int hungry_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    (void)query;
    struct lockstep_range all = {0};
    while (lockstep_next(state, &all)) continue;
    return 0;
}

LOCKSTEP_MANAGED("hungry", "1", .apply = hungry_apply, .query = hungry_query, .budget = UINT64_MAX);
