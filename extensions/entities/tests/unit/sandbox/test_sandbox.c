/* SPDX-License-Identifier: Apache-2.0 */
/* test_sandbox.c - entities in C that misbehave in the sandbox (Y15). */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "extensions/entities/tests/unit/sandbox/builder.h"
#include "tests/support/unit.h"

TEST(each_bad_behaviour_costs_one_message_and_no_signal)
{
    sigset_t blocked, before; /* a blocked signal from the processor ends the process, despite any handler */
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGSEGV);
    sigaddset(&blocked, SIGFPE);
    struct lockstep_machine vandals = build_and_load("extensions/entities/tests/unit/sandbox/vandal.c");
    sigprocmask(SIG_BLOCK, &blocked, &before);
    transcript_check(&vandals, SOURCE "/extensions/entities/tests/unit/sandbox", "vandal");
    sigprocmask(SIG_SETMASK, &before, NULL);
}

/* Most pointers are near an edge of the memory: the beginning of the static data, the stack's limit, or the record. */
static void misbehave_at_random(struct direct *machine, struct random *random, uint64_t record_at)
{
    static const char *const acts[] = {"read", "write",   "fill", "copy",  "allocate", "errno",   "stack",  "recurse",
                                       "call", "address", "key",  "queue", "layout",   "message", "reason", "decide"};
    const uint64_t edges[] = {0, 64 << 10, 68 << 10, record_at - (1 << 20), record_at, record_at};
    char command[128];
    uint64_t edge = edges[random_below(random, sizeof edges / sizeof edges[0])];
    uint64_t reach = 1u << random_below(random, 14), at = edge - reach + random_below(random, 2 * reach);
    uint64_t count = random_below(random, reach);
    snprintf(command, sizeof command, "vandal/1 act {\"as\":\"%s\",\"at\":%u,\"n\":%u}",
             acts[random_below(random, sizeof acts / sizeof acts[0])], (unsigned)at, (unsigned)count);
    int32_t code = direct_say(machine, command);
    ck_assert_msg(code == 0 || code == LOCKSTEP_FAULTED, "%s: %s", command, machine->reply);
}

TEST(restored_replica_sees_the_same_memory_as_one_that_has_misbehaved)
{
    static struct direct old, restored;
    struct lockstep_machine old_table = build_and_load("extensions/entities/tests/unit/sandbox/vandal.c");
    struct lockstep_machine restored_table = build_and_load("extensions/entities/tests/unit/sandbox/vandal.c");
    struct random random;
    random_seed(&random, unit_seed(15));
    direct_open(&old, &old_table);
    ck_assert_int_eq(direct_say(&old, "vandal/1 act {\"as\":\"where\"}"), 0);
    uint64_t record_at = strtoull(strchr((char *)old.reply, ':') + 1, NULL, 10);
    for (uint64_t round = 0; round < unit_rounds(200); round++) {
        for (int i = 0; i < 100; i++) misbehave_at_random(&old, &random, record_at);
        size_t bytes;
        uint8_t *snapshot = direct_snapshot(&old, &bytes);
        direct_open(&restored, &restored_table);
        ck_assert_int_eq(direct_restore(&restored, snapshot, bytes, bytes), 0);
        restored.position = old.position;
        ck_assert_int_eq(direct_say(&old, "vandal/1 act {\"as\":\"spy\"}"), 0);
        ck_assert_int_eq(direct_say(&restored, "vandal/1 act {\"as\":\"spy\"}"), 0);
        ck_assert_str_eq((char *)old.reply, (char *)restored.reply);
        direct_close(&restored);
        free(snapshot);
    }
    direct_close(&old);
}

int main(void)
{
    return builder_run("extensions/entities/tests/unit/sandbox/vandal.c");
}
