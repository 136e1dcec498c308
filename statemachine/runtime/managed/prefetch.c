/* SPDX-License-Identifier: Apache-2.0 */
/* prefetch.c - announces keys to the map: those that a call names, and those of the next commands.
 *
 * The author's prefetch() names the latter. It is called from a wrapper around the batch, so that a state machine
 * without that function, or with a small state, pays nothing for each command. The function gets no access to the
 * state, and so cannot change a result.
 *
 * Thread: the state machine thread. Owns: nothing. */
#include "statemachine/runtime/managed/managed_internal.h"

static_assert(LOCKSTEP_PREFETCH_KEYS_MAX == MAP_PREFETCH_KEYS_MAX, "state.h states the map's limit");

void managed_prefetch_keys(struct lockstep_state *state, const struct lockstep_bytes *keys, size_t count)
{
    const struct managed_call *call = (struct managed_call *)(void *)state;
    if (call->totals[MANAGED_PAIRS]->count <= MANAGED_CACHED_PAIRS_MAX) return;

    struct lockstep_bytes valid[MAP_PREFETCH_KEYS_MAX];
    size_t valid_count = 0;
    for (size_t i = 0; i < count && i < MAP_PREFETCH_KEYS_MAX; i++)
        if (keys[i].count > 0 && keys[i].count <= LOCKSTEP_STATE_KEY_BYTES_MAX) valid[valid_count++] = keys[i];

    if (valid_count > 1) call->map->prefetch(call->map, MANAGED_PAIRS, valid, valid_count);
}

struct prefetch_keys {
    struct lockstep_prefetch interface; /* must be first: the author gets a pointer to this member */
    struct lockstep_bytes keys[MAP_PREFETCH_KEYS_MAX];
    size_t count, used_bytes;
    bool is_full; /* a key did not fit */
    uint8_t bytes[LOCKSTEP_STATE_KEY_BYTES_MAX];
};

static void prefetch_keys_add(struct lockstep_prefetch *interface, struct lockstep_bytes key)
{
    struct prefetch_keys *keys = (struct prefetch_keys *)(void *)interface;
    if (key.count == 0) return;

    if (keys->count == MAP_PREFETCH_KEYS_MAX || key.count > sizeof keys->bytes - keys->used_bytes) {
        keys->is_full = true;
        return;
    }

    const void *copy = memcpy(keys->bytes + keys->used_bytes, key.at, key.count);
    keys->keys[keys->count++] = (struct lockstep_bytes){copy, key.count};
    keys->used_bytes += key.count;
}

/* Announce the keys of as many of these commands as fit, but at least of the first. Returns their number. */
static size_t prefetch_commands(const struct managed *managed, const struct lockstep_payload *commands, size_t count)
{
    struct prefetch_keys keys = {.interface = {.size = sizeof keys.interface, .add_key = prefetch_keys_add}};

    size_t done = 0;
    while (done < count && !keys.is_full) {
        const size_t earlier_count = keys.count;
        managed->definition->prefetch(&keys.interface,
                                      (struct lockstep_bytes){commands[done].bytes, commands[done].count});

        /* A command whose keys do not all fit begins the next group. */
        if (keys.is_full && done > 0)
            keys.count = earlier_count;
        else
            done++;
    }

    if (keys.count > 1) managed->call.map->prefetch(managed->call.map, MANAGED_PAIRS, keys.keys, keys.count);
    return done;
}

static const struct lockstep_command *prefetch_batch_next(struct lockstep_batch *interface)
{
    struct prefetch_batch *batch = (struct prefetch_batch *)(void *)interface;
    const struct lockstep_command *command = batch->inner->next(batch->inner);
    if (command == NULL || command->kind != LOCKSTEP_FROM_CLIENT) return command;

    if (batch->announced_count > 0) {
        batch->announced_count--;
        return command;
    }

    /* After a crash, peek() shows nothing. Then the current command must not reach prefetch() either.
     * Otherwise a bug in that function would crash again, and get the command skipped. */
    struct lockstep_payload commands[MAP_PREFETCH_KEYS_MAX] = {{command->payload, command->payload_bytes}};
    const size_t later_count = batch->inner->peek(batch->inner, commands + 1, MAP_PREFETCH_KEYS_MAX - 1);
    if (later_count == 0) return command;

    /* The CPU limit allows no second attempt, and so would blame the current command for a loop in prefetch(). */
    const struct managed_call *call = &batch->managed->call;
    managed_limit_cpu(call, 0);
    batch->announced_count = prefetch_commands(batch->managed, commands, 1 + later_count) - 1;
    managed_limit_cpu(call, call->cpu_limit_ms);
    return command;
}

struct lockstep_batch *managed_prefetch_wrap(const struct managed *managed, struct lockstep_batch *batch,
                                             struct prefetch_batch *wrapper)
{
    if (!LOCKSTEP_HAS(managed->definition, prefetch) || batch->peek == NULL) return batch;

    *wrapper = (struct prefetch_batch){.interface = {.size = sizeof wrapper->interface, .next = prefetch_batch_next},
                                       .inner = batch,
                                       .managed = managed};
    return &wrapper->interface;
}
