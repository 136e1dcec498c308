/* SPDX-License-Identifier: Apache-2.0 */
/* locks.c - a managed machine with a timer, in two versions: `hold NAME MS` takes a lock that ends by itself.
 * The map has "name/NAME" with the lock's end, and a timer has the same name. Version 1 writes the end in decimal, and version 2
 * in hexadecimal. If the map and the timers disagree, the machine fails, and so does the seed. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "lockstep/state.h"

#if VERSION == 1
#define VERSION_TEXT "1"
#define END_FORMAT   "%" PRIu64
enum { BASE = 10, OTHER_BASE = 16 };
#else
#define VERSION_TEXT "2"
#define END_FORMAT   "%" PRIx64
enum { BASE = 16, OTHER_BASE = 10 };
#endif

enum { HELD = 1, FREE = 2, SYNTAX = 3, BROKEN = -1 };

static struct lockstep_range locks_under(const char *prefix)
{
    return (struct lockstep_range){.prefix = lockstep_text(prefix)};
}

static int lock_end(struct lockstep_state *state, struct lockstep_bytes key, uint64_t *ret_end_ns)
{
    struct lockstep_bytes end;
    if (!lockstep_get(state, key, &end)) return lockstep_reject(state, FREE, "nobody holds it");
    (void)lockstep_delete(state, key);
    lockstep_emit(state, key, lockstep_text("free"));
    *ret_end_ns = strtoull(lockstep_string(state, end), NULL, BASE);
    return 0;
}

static int lock_free(struct lockstep_state *state, struct lockstep_bytes key)
{
    uint64_t end_ns;
    const int code = lock_end(state, key, &end_ns);
    return lockstep_timer_cancel(state, key) == (code == 0) ? code : BROKEN;
}

/* The changes come before the test, so that a refusal has something to undo. */
static int lock_hold(struct lockstep_state *state, const char *name, uint64_t end_ns)
{
    struct lockstep_bytes key = lockstep_format(state, "name/%s", name);
    bool is_held = lockstep_get(state, key, NULL);
    lockstep_put(state, key, lockstep_format(state, END_FORMAT, end_ns));
    lockstep_timer_set(state, key, end_ns, lockstep_text(""));
    lockstep_emit(state, key, lockstep_text("held"));
    return is_held ? lockstep_reject(state, HELD, "somebody holds it") : 0;
}

static int locks_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    struct lockstep_range names = locks_under("name/");
    (void)query;
    (void)lockstep_printf(state, "%" PRIu64, lockstep_count(state, &names));
    while (lockstep_next(state, &names))
        if (!lockstep_timer_get(state, names.key, NULL)) return BROKEN;
    return 0;
}

static int locks_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *line = lockstep_string(state, command);
    char name[16];
    uint64_t ms;
    if (locks_query(state, command) != 0) return BROKEN;
    if (sscanf(line, "hold %15s %" SCNu64, name, &ms) == 2)
        return lock_hold(state, name, state->command->time_ns + ms * 1000000);
    return sscanf(line, "free %15s", name) == 1 ? lock_free(state, lockstep_format(state, "name/%s", name)) : SYNTAX;
}

static int locks_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    uint64_t end_ns;
    (void)bytes;
    return lock_end(state, name, &end_ns) == 0 ? 0 : BROKEN;
}

static int locks_convert(struct lockstep_state *state, const char *from_version)
{
    (void)from_version;
    for (struct lockstep_range names = locks_under("name/"); lockstep_next(state, &names);) {
        uint64_t end_ns = strtoull(lockstep_string(state, names.value), NULL, OTHER_BASE);
        lockstep_put(state, names.key, lockstep_format(state, END_FORMAT, end_ns));
    }
    return 0;
}

LOCKSTEP_MANAGED("sim-locks", VERSION_TEXT, .apply = locks_apply, .query = locks_query, .on_timer = locks_on_timer,
                 .convert = locks_convert);
