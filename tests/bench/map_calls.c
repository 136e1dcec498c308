/* SPDX-License-Identifier: Apache-2.0 */
/* map_calls.c - the CPU time of queues, scans and timers in a managed state machine, without a node.
 *
 *   bench_map_calls DIRECTORY KEYS [queues|many|timers]
 *
 * Each state has about KEYS pairs. It is flushed and compacted between commands, as by a node, and that is not timed.
 * Prints the rows of a table. The script `map` runs this. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <time.h>

#include "base/units.h"
#include "statemachine/map/map_internal.h"
#include "statemachine/runtime/managed/managed.h"
#include "tests/support/direct.h"
#include "tests/support/map_store.h"

constexpr uint32_t STEPS_PER_COMMAND = 1000;
constexpr uint32_t ROUNDS = 5;
constexpr uint64_t TIMERS_DUE_NS = 1000 * NS_PER_SECOND;
constexpr uint64_t MEMTABLE_BYTES_PER_KEY = 32; /* of the state, which then has several SSTables */

enum action : uint32_t { PUSH, POP, PUT_ROW, SCAN, SET_TIMER };

/* The steps from `first` on, each on the next of the queues. */
struct steps {
    enum action action;
    uint32_t queue_count, first, count;
};

static struct map_store store;
static uint64_t flush_bytes; /* the size of a full memtable */
static struct direct machine;
static uint32_t fired_count;

/* --- the state machine --- */

static uint64_t number_scatter(uint32_t number)
{
    return number * UINT64_C(0x9e3779b97f4a7c15);
}

static struct lockstep_bytes queue_prefix(char key[static 64], uint32_t queue)
{
    memcpy(key, "queue/000000/", sizeof "queue/000000/");
    for (size_t at = strlen("queue/00000"); queue > 0; queue /= 10) key[at--] = (char)('0' + queue % 10);
    return (struct lockstep_bytes){key, strlen(key)};
}

static void queues_step(struct lockstep_state *state, struct steps steps, uint32_t number)
{
    static char last[64];
    static size_t last_bytes;
    char key[64];
    struct lockstep_range range = {.prefix = queue_prefix(key, number % steps.queue_count)};

    switch (steps.action) {
    case PUSH:
        (void)snprintf(key + range.prefix.count, sizeof key - range.prefix.count, "%020" PRIu32, number);
        lockstep_put(state, lockstep_text(key), lockstep_text("x"));
        break;
    case POP:
        lk_assert(lockstep_next(state, &range));
        (void)lockstep_delete(state, range.key);
        break;
    case PUT_ROW:
        (void)snprintf(key, sizeof key, "quote/%016" PRIx64, number_scatter(number));
        lockstep_put(state, lockstep_text(key), lockstep_text("x"));
        break;
    case SCAN:
        range = (struct lockstep_range){.key = {last, last_bytes}};
        last_bytes = lockstep_next(state, &range) ? range.key.count : 0;
        memmove(last, range.key.at, last_bytes);
        break;
    case SET_TIMER:
        (void)snprintf(key, sizeof key, "%016" PRIx64, number_scatter(number));
        lockstep_timer_set(state, lockstep_text(key), TIMERS_DUE_NS + number, lockstep_text(""));
        break;
    }
}

static int queues_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    struct steps steps;
    memcpy(&steps, command.at, sizeof steps);
    for (uint32_t i = 0; i < steps.count; i++) queues_step(state, steps, steps.first + i);
    return 0;
}

static int queues_on_timer(struct lockstep_state *, struct lockstep_bytes, struct lockstep_bytes)
{
    fired_count++;
    return 0;
}

/* --- the node's work --- */

static void queues_flush(void)
{
    lk_assert(map_freeze(machine.map, true) == 0);
    map_store_write(&store, machine.map);
    map_store_compact(&store, lsm_compaction_choose(store.infos, 0, store.count, LSM_TABLES_MAX, UINT64_MAX));
    map_store_offer(&store, machine.map, nullptr, FLUSH_STORED);
}

static void queues_ignore_reads(void *)
{
}

static void queues_open(uint64_t memtable_bytes)
{
    static const struct lockstep_managed definition = {.size = sizeof definition,
                                                       .name = "queues",
                                                       .version = "1",
                                                       .apply = queues_apply,
                                                       .on_timer = queues_on_timer};
    static struct lockstep_machine table;

    table = managed_machine(&definition);
    direct_open(&machine, &table);
    machine.map->env.on_reads = queues_ignore_reads;
    flush_bytes = memtable_bytes;
}

static void queues_close(void)
{
    direct_close(&machine);
    map_store_remove(&store, 0);
}

/* --- measuring --- */

static double thread_cpu_ns(void)
{
    struct timespec now;
    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return (double)now.tv_sec * (double)NS_PER_SECOND + (double)now.tv_nsec;
}

/* Returns the CPU time of a step, in ns. */
static double steps_run(struct steps steps)
{
    double total_ns = 0;
    for (uint32_t done = 0; done < steps.count; done += STEPS_PER_COMMAND) {
        const struct steps command = {steps.action, steps.queue_count, steps.first + done,
                                      MIN(steps.count - done, STEPS_PER_COMMAND)};
        const double began_ns = thread_cpu_ns();
        direct_apply(&machine, &command, sizeof command);
        total_ns += thread_cpu_ns() - began_ns;

        lk_assert(machine.outcome == LOCKSTEP_OK);
        if (map_memtable_bytes(machine.map) >= flush_bytes) queues_flush();
    }
    return total_ns / steps.count;
}

static void cost_print(const char *name, double ns, double base_ns)
{
    printf("| %s | %.2f | %.2f |\n", name, ns / 1000, ns / base_ns);
}

/* Take keys from more or fewer of the same queues, in interleaved rounds. */
static void queues_compare(uint32_t pop_count, const char *condition)
{
    static const uint32_t counts[] = {4, 9, 200, 257};
    constexpr size_t VARIANTS = sizeof counts / sizeof *counts;
    double ns[VARIANTS] = {};

    for (size_t turn = 0; turn < ROUNDS * VARIANTS; turn++)
        ns[turn % VARIANTS] += steps_run((struct steps){POP, counts[turn % VARIANTS], 0, pop_count}) / ROUNDS;

    for (size_t i = 0; i < VARIANTS; i++) {
        char name[80];
        (void)snprintf(name, sizeof name, "a key from %" PRIu32 " queues%s", counts[i], condition);
        cost_print(name, ns[i], ns[0]);
    }
}

static void queues_measure(uint32_t key_count)
{
    /* The first queues are emptied fastest, so they get more keys. */
    queues_open(key_count * MEMTABLE_BYTES_PER_KEY);
    (void)steps_run((struct steps){PUSH, 257, 0, key_count});
    (void)steps_run((struct steps){PUSH, 9, key_count, key_count / 4});
    (void)steps_run((struct steps){POP, 257, 0, key_count / 4});
    queues_compare(key_count / 200, "");

    /* A memtable that is nearly full of hashed keys, of the queues and of a table with a similar name. */
    queues_flush();
    flush_bytes = UINT64_MAX;
    (void)steps_run((struct steps){PUSH, 257, 2 * key_count, key_count / 8});
    (void)steps_run((struct steps){PUT_ROW, 1, 0, key_count / 8});
    const double scan_ns = steps_run((struct steps){SCAN, 1, 0, 2 * key_count});
    cost_print("a row of a long scan", scan_ns, scan_ns);
    queues_compare(key_count / 200, ", after long scans");
    queues_close();
}

/* The same keys in few and in very many queues, of which half is taken. */
static void many_queues_measure(uint32_t key_count)
{
    const uint32_t counts[] = {4, MAX(key_count / 20, 4)};
    double ns[2];

    for (size_t i = 0; i < 2; i++) {
        queues_open(key_count * MEMTABLE_BYTES_PER_KEY);
        (void)steps_run((struct steps){PUSH, counts[i], 0, key_count});
        (void)steps_run((struct steps){POP, counts[i], 0, key_count / 2});
        ns[i] = steps_run((struct steps){POP, counts[i], 0, key_count / 10});
        queues_close();

        char name[80];
        (void)snprintf(name, sizeof name, "a key from a state of %" PRIu32 " queues", counts[i]);
        cost_print(name, ns[i], ns[0]);
    }
}

static double timers_time_firing(uint32_t timer_count, uint64_t memtable_bytes)
{
    queues_open(memtable_bytes);
    (void)steps_run((struct steps){SET_TIMER, 1, 0, timer_count});
    if (map_has_tables(machine.map)) queues_flush();

    double total_ns = 0;
    machine.time_ns = 2 * TIMERS_DUE_NS;
    for (fired_count = 0; fired_count < timer_count;) {
        const double began_ns = thread_cpu_ns();
        direct_tick(&machine, LOCKSTEP_TICK);
        total_ns += thread_cpu_ns() - began_ns;
        if (map_memtable_bytes(machine.map) >= memtable_bytes) queues_flush();
    }

    queues_close();
    return total_ns / timer_count;
}

static void timers_measure(uint32_t key_count)
{
    const double memory_ns = timers_time_firing(key_count / 2, UINT64_MAX);
    cost_print("a timer fires, in memory", memory_ns, memory_ns);
    cost_print("a timer fires, on disk", timers_time_firing(key_count / 2, key_count * MEMTABLE_BYTES_PER_KEY),
               memory_ns);
}

int main(int argc, char **argv)
{
    const unsigned long key_count = argc > 2 ? strtoul(argv[2], nullptr, 10) : 0;
    if (key_count < 10'000 || key_count > 4'000'000) {
        (void)fputs("usage: bench_map_calls DIRECTORY KEYS [queues|many|timers], with 10000 to 4000000 keys\n", stderr);
        return 2;
    }

    map_tune_malloc();
    store = (struct map_store){.disk = disk_posix(), .directory = argv[1]};
    if (argc == 3 || strcmp(argv[3], "queues") == 0) queues_measure((uint32_t)key_count);
    if (argc == 3 || strcmp(argv[3], "many") == 0) many_queues_measure((uint32_t)key_count);
    if (argc == 3 || strcmp(argv[3], "timers") == 0) timers_measure((uint32_t)key_count);
    return 0;
}
