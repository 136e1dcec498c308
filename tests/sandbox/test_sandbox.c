/* SPDX-License-Identifier: Apache-2.0 */
/* test_sandbox.c - builds entities with `lockstep machine build`, and runs them in this process (Y15).
 * Without an argument the entities are in C; with the argument `languages` they are in C++ and Rust. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "statemachine/plugin.h"
#include "tests/entities/zoo.h"
#include "tests/support/unit.h"

static char folder[] = "/tmp/lockstep-sandbox-XXXXXX";

/* Returns whether the build has succeeded. The result is built.so in the folder. */
static bool build(const char *arguments, char *output, size_t output_bytes)
{
    char command[8192];
    snprintf(command, sizeof command,
             "cd '%s' && '%s/lockstep' machine build --flags '-I. -Werror' --out %s/built.so %s 2>&1", SOURCE, BUILD,
             folder, arguments);
    FILE *pipe = popen(command, "r");
    if (pipe == NULL) abort();
    output[fread(output, 1, output_bytes - 1, pipe)] = 0;
    while (fgetc(pipe) != EOF) continue;
    return pclose(pipe) == 0;
}

/* Each call loads a new copy of the plugin, at another address. */
static struct lockstep_machine build_and_load(const char *arguments)
{
    static const char *built = "";
    char path[64], text[2048];
    struct version_file file;
    struct plugin plugin;
    if (strcmp(built, arguments) != 0) ck_assert_msg(build(arguments, text, sizeof text), "%s", text);
    built = arguments;
    snprintf(path, sizeof path, "%s/built.so", folder);
    ck_assert_msg(plugin_read(path, &file, text, sizeof text) == 0, "%s", text);
    ck_assert_msg(plugin_load(&file, path, NULL, &plugin, text, sizeof text) == 0, "%s", text);
    free((void *)file.bytes);
    return plugin.machine;
}

START_TEST(each_bad_behaviour_costs_one_message_and_no_signal)
{
    sigset_t blocked, before; /* a blocked signal from the processor ends the process, despite any handler */
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGSEGV);
    sigaddset(&blocked, SIGFPE);
    struct lockstep_machine vandals = build_and_load("tests/sandbox/vandal.c");
    sigprocmask(SIG_BLOCK, &blocked, &before);
    transcript_check(&vandals, SOURCE "/tests/sandbox", "vandal");
    sigprocmask(SIG_SETMASK, &before, NULL);
}
END_TEST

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

START_TEST(restored_replica_sees_the_same_memory_as_one_that_has_misbehaved)
{
    static struct direct old, restored;
    struct lockstep_machine old_table = build_and_load("tests/sandbox/vandal.c");
    struct lockstep_machine restored_table = build_and_load("tests/sandbox/vandal.c");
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
END_TEST

START_TEST(transcripts_of_native_entities_hold_in_the_sandbox)
{
    static const char *const names[] = {"text", "turns",    "messages", "timers", "supervision",
                                        "jobs", "upgrades", "outages",  "records"};
    struct lockstep_machine zoo = build_and_load("tests/sandbox/zoo.c");
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
        transcript_check(&zoo, SOURCE "/tests/entities", names[i]);
}
END_TEST

static const struct {
    const char *arguments, *transcript;
} languages[] = {
    {"examples/languages/seat.cpp", "seat"},
    {"examples/languages/seat.cpp --native", "seat"},
    {"examples/languages/seat.rs --flags -Dwarnings", "seat"},
    {"tests/sandbox/siblings.cpp", "siblings"},
    {"tests/sandbox/family.rs --flags -Dwarnings", "family"},
};

START_TEST(entities_work_in_other_languages)
{
    struct lockstep_machine machine = build_and_load(languages[_i].arguments);
    transcript_check(&machine, SOURCE "/tests/sandbox", languages[_i].transcript);
}
END_TEST

START_TEST(a_turn_knows_the_name_of_its_client)
{
    static struct direct direct;
    struct lockstep_machine family = build_and_load("tests/sandbox/family.rs --flags -Dwarnings");
    direct_open(&direct, &family);
    direct.client = _i == 0 ? "billing" : "";
    ck_assert_int_eq(direct_say(&direct, "parent/1 wake"), 0);
    ck_assert_int_eq(direct_ask(&direct, "parent/1"), 0);
    ck_assert_msg(strstr((char *)direct.reply, _i == 0 ? "\"heard\":\"billing\"" : "\"heard\":\"\"") != NULL, "%s",
                  direct.reply);
    direct_close(&direct);
}
END_TEST

static void add_c(TCase *tests)
{
    tcase_add_test(tests, each_bad_behaviour_costs_one_message_and_no_signal);
    tcase_add_test(tests, restored_replica_sees_the_same_memory_as_one_that_has_misbehaved);
    if (getenv("LOCKSTEP_SHORT") != NULL) return; /* the other test spends its time in compilers */
    tcase_add_test(tests, transcripts_of_native_entities_hold_in_the_sandbox);
}

static void add_languages(TCase *tests)
{
    tcase_add_loop_test(tests, entities_work_in_other_languages, 0, sizeof languages / sizeof languages[0]);
    tcase_add_loop_test(tests, a_turn_knows_the_name_of_its_client, 0, 2);
}

int main(int argc, char **argv)
{
    char output[2048];
    bool is_c = argc < 2 || strcmp(argv[1], "languages") != 0;
    if (mkdtemp(folder) == NULL) abort();
    /* This build looks for its tools, and then ends at once at the wrong flag. */
    (void)build(is_c ? "tests/sandbox/vandal.c --flags --wrong"
                     : "tests/sandbox/siblings.cpp tests/sandbox/family.rs --flags --wrong",
                output, sizeof output);
    bool is_skipped = strstr(output, "build are missing") != NULL;
    if (is_skipped) printf("skipped: %s", output);
    int code = is_skipped ? 77 : unit_main("sandbox", is_c ? add_c : add_languages);
    unit_folder_remove(folder);
    return code;
}
