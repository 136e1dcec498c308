/* SPDX-License-Identifier: Apache-2.0 */
/* The figures that the machine gives to its node. */
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "tests/support/unit.h"

static struct lockstep_machine table;
static struct direct machine;
static struct application figures;

static void begin(const struct lockstep_entities *definition)
{
    table = entities_machine(definition);
    direct_open(&machine, &table);
    machine.time_ns = LOCKSTEP_SECONDS(100);
}

static void finish(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(NULL, finish);

/* Apply a command, a second after the previous command. Returns the code. */
__attribute__((format(printf, 1, 2))) static int32_t say(const char *format, ...)
{
    char command[200];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(command, sizeof command, format, arguments);
    va_end(arguments);
    machine.time_ns += LOCKSTEP_SECONDS(1);
    return direct_say(&machine, command);
}

static void fail_a_job_of(const char *queue)
{
    char id[64];
    ck_assert_int_eq(say(".configure %s {\"attempts\":1}", queue), 0);
    ck_assert_int_eq(say(".take %s", queue), 0);
    ck_assert_int_eq(sscanf((const char *)machine.reply, "%63s", id), 1);
    ck_assert_int_eq(say(".fail %s {\"attempt\":1}", id), 0);
}

static const struct application_queue *listed(const char *name)
{
    for (size_t i = 0; i < figures.totals.queue_count; i++)
        if (strcmp(figures.queues[i].name, name) == 0) return &figures.queues[i];
    return NULL;
}

TEST(figures_count_entities_jobs_and_messages)
{
    enum { CAT = 0, FOX = 2, ASLEEP = 1 };
    begin(&zoo_versions[0]);
    for (int i = 0; i < 4; i++) say("fox/%d act {\"as\":\"job\"}", i);
    fail_a_job_of("keepers");
    say(".take keepers");
    say("fox/3 act {\"as\":\"stray\"}");
    say("cat/1 act {\"as\":\"sleep\"}");
    say("fox/1 act {\"as\":\"tell\",\"to\":\"yak/1\"}");
    ck_assert_int_eq(say(".limits {\"quota\":1000000,\"turns\":1}"), 0);
    say("fox/0 act {\"as\":\"herd\",\"n\":5,\"to\":\"cat/1\"}");
    entities_runtime.report(machine.machine, &figures);

    const struct application_totals *totals = &figures.totals;
    ck_assert(totals->bytes > 0 && totals->quota_bytes == 1000000);
    ck_assert(totals->jobs == 3 && totals->failed_jobs == 1 && totals->queue_count == 1 &&
              totals->queues_left_out == 0);
    ck_assert(listed("keepers")->jobs == 3 && listed("keepers")->waiting == 2 && listed("keepers")->failed == 1);
    ck_assert_uint_eq(listed("keepers")->oldest_ns, LOCKSTEP_SECONDS(102));
    ck_assert_uint_eq(totals->dead_letters, 1);
    ck_assert_uint_eq(totals->waiting_messages, 5);
    ck_assert_uint_eq(totals->oldest_message_ns, machine.time_ns);
    ck_assert_uint_eq(totals->timer_ns, LOCKSTEP_SECONDS(120));
    ck_assert_str_eq(figures.types[FOX].name, "fox");
    ck_assert(figures.types[FOX].entities == 4 && figures.types[FOX].stopped == 1 && figures.types[FOX].faults == 1);
    ck_assert_str_eq(figures.types[CAT].phases[ASLEEP].name, "asleep");
    ck_assert_uint_eq(figures.types[CAT].phases[ASLEEP].entities, 1);
}

/* A desk gives a job to the queue that has the name of its key. */
struct desk {
    uint8_t unused;
};
LOCKSTEP_LAYOUT(desk, unused);
LOCKSTEP_LAYOUT_EMPTY(task);

static int desk_give(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record;
    lockstep_turn_job(turn, turn->self.text, &task_layout, message);
    return 0;
}

static const char *const desk_phases[] = {"open", NULL};
static const struct lockstep_rule desk_rules[] = {LOCKSTEP_ON(0, task, desk_give, 0), {0}};
static const struct lockstep_behaviour desk = {
    .size = sizeof desk, .type = "desk", .record = &desk_layout, .phases = desk_phases, .rules = desk_rules};
static const struct lockstep_behaviour *const desks[] = {&desk, NULL};
static const struct lockstep_entities office = {sizeof office, "office", "1", desks};

/* _i: 0 = one queue has a failed job; 1 = more queues have one than can be listed */
TEST_LOOP(too_many_queues_hide_neither_the_oldest_job_nor_all_failed_jobs, 0, 2)
{
    enum { QUEUES = 5 * APPLICATION_QUEUES_MAX };
    begin(&office);
    say("desk/zzz task");
    for (int i = 0; i < QUEUES; i++) {
        char queue[16];
        snprintf(queue, sizeof queue, "q%04d", i);
        ck_assert_int_eq(say("desk/%s task", queue), 0);
        if (_i == 1 || i == QUEUES - 1) fail_a_job_of(queue);
    }
    entities_runtime.report(machine.machine, &figures);
    ck_assert_uint_eq(figures.totals.queue_count, APPLICATION_QUEUES_MAX);
    ck_assert_uint_eq(figures.totals.queues_left_out, QUEUES + 1 - APPLICATION_QUEUES_MAX);
    ck_assert_uint_eq(figures.totals.jobs + figures.totals.failed_jobs, QUEUES + 1);
    ck_assert_ptr_eq(listed("zzz"), &figures.queues[APPLICATION_QUEUES_MAX - 1]);
    ck_assert_ptr_nonnull(listed(_i == 0 ? "q1279" : "q0000"));
}

TEST(empty_queues_with_settings_are_limited_and_hide_no_job)
{
    begin(&office);
    for (int i = 0; i < 2048; i++) ck_assert_int_eq(say(".configure q%d {\"attempts\":2}", i), 0);
    ck_assert_int_eq(say(".configure more {\"attempts\":2}"), LOCKSTEP_TOO_MANY);
    ck_assert_int_eq(say(".configure q1 {\"attempts\":3}"), 0);
    ck_assert_int_eq(say(".configure q0 {\"attempts\":20}"), 0);
    ck_assert_int_eq(say(".configure more {\"attempts\":2}"), 0);
    for (int i = 0; i < 3000; i++) say("desk/w%d task", i);
    entities_runtime.report(machine.machine, &figures);
    ck_assert_ptr_nonnull(listed("w0"));
    ck_assert_uint_eq(figures.totals.queues_left_out, 2048 + 3000 - APPLICATION_QUEUES_MAX);
}

/* clang-format off */
struct slab { char text[15000]; int32_t last; };  LOCKSTEP_LAYOUT(slab, text, last);
struct spread { uint64_t count; };                LOCKSTEP_LAYOUT(spread, count);
/* clang-format on */

static int slab_spread(struct lockstep_turn *turn, void *record, const void *message)
{
    ((struct slab *)record)->last++;
    for (uint64_t i = 1; i <= ((const struct spread *)message)->count; i++) LOCKSTEP_TELL(turn, "slab", i, spread, 0);
    return 0;
}

static void begin_slabs(void)
{
    static const struct lockstep_rule rules[] = {LOCKSTEP_ON(0, spread, slab_spread, 0), {0}};
    static const char *const phases[] = {"only", NULL};
    static const struct lockstep_behaviour slab = {
        .size = sizeof slab, .type = "slab", .record = &slab_layout, .phases = phases, .rules = rules};
    static const struct lockstep_behaviour *const types[] = {&slab, NULL};
    static struct lockstep_entities slabs;
    slabs = zoo_versions[0];
    slabs.behaviours = types;
    begin(&slabs);
}

TEST(small_messages_wait_when_a_command_has_added_8_mib)
{
    begin_slabs();
    ck_assert_int_eq(say("slab/0 spread {\"count\":1000}"), 0);
    ck_assert_int_eq(say(".limits {}"), 0);
    const int entities = atoi(strstr((const char *)machine.reply, "\"entities\":") + strlen("\"entities\":"));
    ck_assert_msg(entities > 500 && entities < 600, "%s", machine.reply);
}

TEST(messages_wait_when_a_command_has_overwritten_32_mib)
{
    begin_slabs();
    for (int i = 0; i <= 2500; i++) ck_assert_int_eq(say("slab/%d spread {}", i), 0);

    ck_assert_int_eq(say("slab/0 spread {\"count\":2500}"), 0);
    entities_runtime.report(machine.machine, &figures);
    ck_assert_uint_gt(figures.totals.waiting_messages, 200);
    ck_assert_uint_lt(figures.totals.waiting_messages, 300);
}
