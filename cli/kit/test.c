/* SPDX-License-Identifier: Apache-2.0 */
/* test.c - `lockstep machine test`: builds a script for each round, runs all probes on that script, and reports the
 * first failure. The seed determines every random choice. Thread: main.
 *
 * A *round* starts from an empty state, and records one script. A *probe* repeats that recording under a condition
 * in which real replicas differ (kit/testing/probes.h). With --from, a second series of rounds records the old
 * version, and tests the upgrade. A failing script is shrunk before being printed. After a pass, the report warns
 * about parts of the state machine that no script reached. */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <sys/random.h>
#include <unistd.h>

#include "kit/testing/extremes.h"
#include "kit/testing/calls.h"
#include "cli/kit/check.h"
#include "kit/harness/debugger.h"
#include "kit/testing/shrink.h"
#include "cli/kit/run.h"
#include "cli/kit/simulate.h"
#include "statemachine/comparison/comparison.h"

enum {
    FLAG_FROM,
    FLAG_ROUNDS,
    FLAG_LENGTH,
    FLAG_SKIP,
    FLAG_ALLOW,
    FLAG_SIMULATE,
    FLAG_CALL_TIMEOUT,
    FLAG_SEED,
    FLAG_GDB
};
enum { REFUSED_PERCENT_NOTED = 80 }; /* a good script also has many rejections, often more than half */
#define SKIP_NAMES                                                                                                     \
    "pointers, queries, timers, responses, faults, addresses, cycles, processes, invariant, batches, snapshots, "      \
    "quota, order, limits, delays, upgrade, answers, symbols, extremes"

struct machine_test {
    const struct cli *cli;
    struct machine_under_test machine, old;
    uint64_t seed, rounds, length, simulations;
    uint32_t wanted, wanted_old; /* a bit for each probe, by the version that is recorded for it */
    bool skips_symbols, skips_extremes;
    struct random random;
    struct buffer patterns, script;

    /* Results. */
    struct failure failure;
    struct frames frames; /* of the failure */
    const char *simulator_failure;
    struct omissions not_simulated;
    struct findings suspects; /* the changes since the old version that could affect a cluster's rows */
    uint64_t commands, refusals, ticks, queries, answers, dead_letters;
    uint64_t own_queries, own_answers; /* without the queries that lockstep answers for an operator */
    struct limits_counts limits;
    char large_events[WHY_BYTES];                         /* the warning about them; "" = none */
    char advice[sizeof((struct guard_report){0}).advice]; /* as in struct child_process */
    struct buffer first_dead_letter;
    struct buffer dead_letter_examples, delayed_dead_letters; /* see dead_letter_examples_add() */
    uint64_t phases_seen[LOCKSTEP_TYPES_MAX];                 /* a bit for each phase */
    bool has_answered[LOCKSTEP_METHODS_MAX];                  /* without a rejection */
};

/* --- arguments --- */

/* Select the probes that apply to the state machine and are not named in --skip. */
static int test_choose_probes(struct machine_test *test)
{
    const struct cli *cli = test->cli;
    uint32_t skipped = 0;

    for (struct slice rest = slice_of(cli->values[FLAG_SKIP] != NULL ? cli->values[FLAG_SKIP] : ""); rest.size > 0;) {
        struct slice name = slice_split(&rest, ',');
        uint32_t named = 0;
        /* The first probe cannot be skipped: a crash ends the recording. */
        for (unsigned i = 1; probes[i].name != NULL; i++)
            if (slice_is(name, probes[i].name)) named |= 1u << i;
        if (named == 0 && !slice_is(name, "symbols") && !slice_is(name, "extremes"))
            return cli_fail(cli, EXIT_USAGE, "--skip", "choose from " SKIP_NAMES, "'%.*s' cannot be skipped",
                            SLICE_SHOWN(name));

        test->skips_symbols |= slice_is(name, "symbols");
        test->skips_extremes |= slice_is(name, "extremes");
        test->machine.has_intended_faults |= slice_is(name, "faults");
        test->machine.info.has_invariant &= !slice_is(name, "invariant"); /* for all probes */
        skipped |= named;
    }

    for (unsigned i = 0; probes[i].name != NULL; i++) {
        bool needs_old = (probes[i].needs & NEEDS_OLD) != 0;
        uint32_t bit = 1u << i & ~skipped;
        if (!needs_old && probe_fits(&probes[i], &test->machine)) test->wanted |= bit;
        if (needs_old && cli->values[FLAG_FROM] != NULL && probe_fits(&probes[i], &test->old)) test->wanted_old |= bit;
    }
    return EXIT_OK;
}

/* Load the plugin of --from, and check that an upgrade from that plugin to the one under test is possible. */
static int test_open_old(struct machine_test *test, const char *name)
{
    const struct machine_info *old = &test->old.info, *new = &test->machine.info;
    int rc = machine_under_test_open(&test->old, test->cli, name);
    test->old.info.has_invariant = false; /* the mistakes of the old version are not under test */
    test->old.call_timeout_ns = test->machine.call_timeout_ns;
    if (rc != EXIT_OK) return rc;

    const bool has_same_model = old->is_managed == new->is_managed && (old->type_count > 0) == (new->type_count > 0);
    if (has_same_model && strcmp(old->name, new->name) == 0) return EXIT_OK;
    return cli_fail(test->cli, EXIT_USAGE, name, "both files must have the same state machine's name and kind",
                    "this is not a version of `%s`", new->name);
}

static int test_read_script(struct machine_test *test, const char *path)
{
    const struct cli *cli = test->cli;
    const bool has_file = strcmp(path, "-") != 0;
    const int fd = has_file ? open(path, O_RDONLY | O_CLOEXEC) : STDIN_FILENO;
    if (fd < 0) return cli_fail(cli, EXIT_USAGE, path, "", "cannot be read: %s", strerror(errno));

    char why[WHY_BYTES];
    struct text_reader reader;
    text_reader_open(&reader, fd, false);
    const bool is_valid = script_read(&test->patterns, &test->machine, &reader, why);
    text_reader_close(&reader);
    if (has_file) close(fd);

    if (!is_valid) return cli_fail(cli, EXIT_USAGE, path, "", "line %" PRIu64 ": %s", reader.line_count, why);
    if (reader.why[0] != 0) return cli_fail(cli, EXIT_USAGE, path, "", "%s", reader.why);
    if (SCRIPT_COUNT(test->patterns) == 0)
        return cli_fail(cli, EXIT_USAGE, path, "write a command on each line", "has no commands");
    return EXIT_OK;
}

static int test_check_simulator(const struct cli *cli)
{
    char path[PATH_MAX];
    if (simulator_find(path)) return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, "--simulate",
                    "install it in the same directory as lockstep; in a source checkout, run ./dev build",
                    "lockstep-sim is missing");
}

static int test_open(struct machine_test *test, const struct cli *cli)
{
    uint32_t seed = 1;
    (void)!getrandom(&seed, sizeof seed, 0);
    *test = (struct machine_test){.cli = cli, .seed = seed, .rounds = 20, .length = 200};

    int rc = machine_under_test_open(&test->machine, cli, cli->words[0]);
    if (rc == EXIT_OK) rc = cli_number(cli, FLAG_SEED, 0, UINT32_MAX, &test->seed);
    if (rc == EXIT_OK) rc = cli_number(cli, FLAG_ROUNDS, 1, 1000000, &test->rounds);
    if (rc == EXIT_OK) rc = cli_number(cli, FLAG_LENGTH, 1, 100000, &test->length);
    if (rc == EXIT_OK) rc = cli_number(cli, FLAG_SIMULATE, 1, 1000000, &test->simulations);
    if (rc == EXIT_OK && test->simulations > 0) rc = test_check_simulator(cli);
    if (rc == EXIT_OK)
        rc = cli_duration(cli, FLAG_CALL_TIMEOUT, CALL_TIMEOUT_NS_MIN, CALL_TIMEOUT_NS_MAX,
                          &test->machine.call_timeout_ns);

    if (rc == EXIT_OK && cli->values[FLAG_FROM] != NULL) rc = test_open_old(test, cli->values[FLAG_FROM]);
    if (rc == EXIT_OK) rc = test_choose_probes(test);

    if (rc == EXIT_OK && cli->word_count > 1) rc = test_read_script(test, cli->words[1]);
    if (rc == EXIT_OK && cli->word_count == 1) rc = cli_reject_ignored_file(cli, "pass - after the plugin to read it");
    if (rc == EXIT_OK && cli->word_count == 1 && test->machine.info.type_count == 0)
        rc = cli_fail(cli, EXIT_USAGE, cli->words[0],
                      test->machine.service != NULL
                          ? "also name a file with METHOD {JSON} on each line"
                          : "also name a file with a command on each line, such as 'add {1..9}'",
                      "the state machine's commands cannot be guessed");

    random_seed(&test->random, test->seed);
    return rc;
}

static void test_close(struct machine_test *test)
{
    buffer_close(&test->first_dead_letter);
    buffer_close(&test->dead_letter_examples);
    buffer_close(&test->delayed_dead_letters);
    buffer_close(&test->failure.lines);
    script_close(&test->script);
    script_close(&test->patterns);
    machine_under_test_close(&test->old);
    machine_under_test_close(&test->machine);
}

/* --- rounds --- */

/* Replace test->script with a new script of up to `length` random lines, and record a run. Without a file of lines,
 * the script is generated from the rules of the entities. */
static void test_record(struct machine_test *test, const struct machine_under_test *recorded, uint64_t round,
                        uint64_t length, struct recording *ret)
{
    /* Alternate between the file's order, which reaches the intended states, and a random order. */
    const bool has_file = SCRIPT_COUNT(test->patterns) > 0;
    const bool keeps_order = round % 2 == 0;

    script_close(&test->script);
    if (!has_file)
        script_generate(&test->script, recorded, &test->random, length);
    else if (keeps_order)
        script_follow(&test->script, &test->patterns, &test->random);
    else
        script_draw(&test->script, recorded, &test->patterns, &test->random, length);

    /* Every second random round has no jumps of the kit's own, because they can hide an endless timer. */
    if (recorded->info.is_managed && round % 4 == 1) script_add_jumps(&test->script);

    /* The first round runs the file as it is. */
    if (round > 0 && !test->skips_extremes) script_add_extremes(&test->script, recorded);

    /* The first random round always runs to its end, in case a deep state lies beyond many rejections. */
    if (has_file && !keeps_order && round > 1)
        recording_open_until_stalled(ret, recorded, &test->script);
    else
        recording_open(ret, recorded, &test->script);
}

/* Whether an event is a dead letter worth a warning. A generated worker's answer often does not fit its job, which
 * is the generator's fault and not the state machine's. */
static bool test_counts_dead_letter(const struct machine_test *test, struct kit_message event)
{
    struct pb_dead_letter dead_letter;
    return event_read_dead_letter(event, &dead_letter) &&
           (SCRIPT_COUNT(test->patterns) > 0 || !slice_is(dead_letter.message.kind, "answer"));
}

/* Add an interaction to the coverage statistics, from which the report derives its warnings. */
static void test_count(struct machine_test *test, const struct interaction *interaction)
{
    struct kit_message result = interaction_result(interaction);
    struct pb_entity entity;
    uint32_t type, phase;

    if (interaction->kind == LOCKSTEP_FROM_CLIENT) {
        test->commands++;
        if (interaction_is_rejected(interaction)) test->refusals++;
    }
    if (interaction->kind == LOCKSTEP_TICK && !interaction->is_hidden) test->ticks++;
    if (interaction->kind == INTERACTION_QUERY && interaction->deferred_by == 0) test->queries++;
    if (interaction->request == KIND_FINISH) test->answers++;
    (void)prompt_events_are_too_large(interaction, test->large_events);

    const struct service_method *method = interaction_method(&test->machine, interaction);
    if (method != NULL) test->has_answered[method - test->machine.service->methods] |= result.number == 0;
    if (interaction->kind == INTERACTION_QUERY && interaction->request == KIND_PLAIN) {
        test->own_queries++;
        if (result.number == 0) test->own_answers++;
    }

    for (struct kit_message event; kit_message_take(&result.body, &event);) {
        if (test_counts_dead_letter(test, event) && test->dead_letters++ == 0)
            kit_append(&test->first_dead_letter, event.body);
        if (slice_is(event.head, EVENT_DEAD_LETTER))
            (void)dead_letter_examples_add(&test->dead_letter_examples, event.body);
        if (test->machine.info.type_count > 0 && entity_event_read(event.head, event.body, &entity) &&
            machine_under_test_locate(&test->machine, &entity, &type, &phase))
            test->phases_seen[type] |= UINT64_C(1) << phase;
    }
}

/* Run the probes in the bit set `wanted` on a recording, until one fails. */
static void test_probe(struct machine_test *test, struct recording *recording, uint32_t wanted)
{
    recording->limits_counts = &test->limits;
    recording->delayed_dead_letters = &test->delayed_dead_letters;

    /* With entities, the first interaction is the kit's own. */
    const size_t first = recording->runner.machine->info.type_count > 0 ? 1 : 0;
    for (size_t i = first; i < HISTORY_COUNT(recording->runner); i++) test_count(test, &HISTORY(recording->runner)[i]);

    if (test->advice[0] == 0 && recording->runner.machine == &test->machine)
        memcpy(test->advice, recording->runner.child.advice, sizeof test->advice);

    struct failure *failure = &test->failure;
    for (unsigned i = 0; failure->probe == NULL && probes[i].name != NULL; i++)
        if ((wanted >> i & 1) != 0 && probe_finds(&probes[i], recording, &test->machine, &failure->violation))
            failure->probe = &probes[i];
}

/* Run rounds with the probes in the bit set `wanted`, until one fails or the requested number is reached. */
static void test_rounds(struct machine_test *test, struct machine_under_test *recorded, uint32_t wanted)
{
    struct failure *failure = &test->failure;
    if (wanted == 0 || failure->probe != NULL) return;

    for (uint64_t round = 0; failure->probe == NULL && round < test->rounds; round++) {
        /* A script that has used up its ids tests nothing more, so spend the round's other lines on an empty state. */
        for (uint64_t left = test->length; failure->probe == NULL && left > 0;) {
            struct recording recording;
            test_record(test, recorded, round, left, &recording);
            test_probe(test, &recording, wanted);
            left = recording.is_stalled ? left - recording.line_count : 0;
            recording_close(&recording);
        }
    }
    if (failure->probe == NULL) return;

    kit_append(&failure->lines, slice_of_buffer(&test->script));
    failure_shrink(failure, recorded, &test->machine, wanted);

    /* In an upgrade test, either version may have crashed. */
    const struct backtrace *backtrace = &failure->violation.backtrace;
    machine_under_test_resolve(version_same(&backtrace->file, &recorded->file.id) ? recorded : &test->machine,
                               backtrace, &test->frames);
}

static bool test_lets_time_pass(const struct machine_test *test)
{
    for (size_t i = 0; i < SCRIPT_COUNT(test->patterns); i++)
        if (SCRIPT_LINES(test->patterns)[i].text[0] == '+') return true;
    return false;
}

static void test_simulate(struct machine_test *test)
{
    struct recording recording;
    if (SCRIPT_COUNT(test->patterns) == 0) {
        test_record(test, &test->machine, 0, test->length, &recording);
    } else {
        /* Random lines alone could miss a line of the file. */
        script_close(&test->script);
        script_follow(&test->script, &test->patterns, &test->random);
        script_draw(&test->script, &test->machine, &test->patterns, &test->random, test->length);
        recording_open(&recording, &test->machine, &test->script);
    }

    if (test_lets_time_pass(test))
        omissions_add(&test->not_simulated, "the + lines, because each cluster has its own clocks");

    if (recording.runner.child.pid == 0)
        test->simulator_failure =
            "the state machine fails at the lines for the simulator; run more --rounds to see why";
    else
        test->simulator_failure =
            simulator_run(&recording.runner, test->seed, test->simulations, !test->cli->json, &test->not_simulated);
    recording_close(&recording);
}

/* --- the report --- */

/* Warn about each phase that no entity entered, or add those phases to `output` if that is not NULL. */
static void test_print_unreached(const struct machine_test *test, Output__Tested *output)
{
    for (uint32_t t = 0; t < test->machine.info.type_count; t++) {
        const struct type_info *type = &test->machine.info.types[t];
        for (uint32_t phase = 1; phase < type->phase_count; phase++) {
            if ((test->phases_seen[t] >> phase & 1) != 0) continue;
            if (output != NULL)
                OUTPUT_ADD(output, unreached, OUTPUT(Phase, .type = type->name, .phase = type->phases[phase]));
            else
                printf("warning: no %s reached the phase %s; test that with a file of commands\n", type->name,
                       type->phases[phase]);
        }
    }
}

/* Name each sort of dead letter that has appeared only with delays. */
static void test_print_delayed(const struct machine_test *test)
{
    struct buffer known = {0};
    struct slice rest = slice_of_buffer(&test->delayed_dead_letters);
    struct pb_dead_letter dead_letter;
    kit_append(&known, slice_of_buffer(&test->dead_letter_examples));

    for (struct kit_message example; kit_message_take(&rest, &example);) {
        if (!dead_letter_examples_add(&known, example.body)) continue;
        (void)pb_read(example.body, &dead_letter);
        printf("warning: only with delayed messages: ");
        dead_letter_print(stdout, &dead_letter);
        putchar('\n');
    }
    buffer_close(&known);
}

/* Whether and how `machine run` can reproduce the failure, as the end of a sentence. */
static const char *test_reproduction_hint(const struct failure *f)
{
    if (f->violation.upgrade.has_happened) return "makes no upgrade, so it cannot show this";
    if (strcmp(f->probe->name, "delays") == 0) return "delays no message, so it cannot show this";
    if (strcmp(f->probe->name, "quota") == 0) return "rolls a line back after `! .limits quota=1`";
    return "takes these lines";
}

static void test_print_failure(const struct machine_test *test)
{
    const struct failure *f = &test->failure;
    const struct probe *probe = probe_to_report(f->probe, &f->violation);
    const struct upgrade_note *upgrade = &f->violation.upgrade;
    char backtrace[FRAMES_TEXT_BYTES] = "";
    frames_append(&test->frames, FRAMES_INDENTED, backtrace, sizeof backtrace);

    printf("FAILED  %s: %s\n\n", probe->name, probe->condition);
    for (size_t i = 0; i < SCRIPT_COUNT(f->lines); i++)
        printf("    %s%s\n", SCRIPT_LINES(f->lines)[i].text,
               i + 1 == upgrade->line_count ? "    <- the upgrade follows this line" : "");

    if (f->violation.line_count == 0)
        printf("At the start, %s%s\n", f->violation.text, backtrace);
    else
        printf("\nAt line %zu, %s%s\n", f->violation.line_count, f->violation.text, backtrace);
    if (f->violation.expected[0] != 0)
        printf("    expected  %s\n    found     %s\n", f->violation.expected, f->violation.found);

    puts(probe_advice(probe, &test->machine));
    if (upgrade->cause != NULL) printf("Likely cause: %s.\n", upgrade->cause);
    printf("'lockstep machine run' %s. To repeat this test, add --seed %" PRIu64 "\n", test_reproduction_hint(f),
           test->seed);
}

static void test_print_limits(const struct limits_counts *c)
{
    if (c->caused == 0) return;
    printf("with tiny limits, none of %s messages and jobs was lost: ", show_count(c->caused));
    printf("%s handled, %s open jobs, ", show_count(c->settled), show_count(c->jobs));
    printf("%s failed jobs, %s dead letters\n", show_count(c->failed_jobs), show_count(c->dead_letters));
    printf("messages waited after %s lines; the quota rejected %s commands, which had no effect\n",
           show_count(c->lines_with_waiting), show_count(c->refusals));
}

static void test_print_probes(const struct machine_test *test)
{
    for (unsigned i = 0; probes[i].name != NULL; i++)
        if (((test->wanted | test->wanted_old) >> i & 1) != 0)
            printf("ok  %-10s %s\n", probes[i].name, probes[i].condition);
    fflush(stdout); /* the simulator's output follows */
}

static void test_print_success(const struct machine_test *test)
{
    if (test->simulator_failure != NULL)
        printf("FAILED  simulator: %s\n", test->simulator_failure);
    else if (test->simulations > 0)
        printf("ok  %-10s in %" PRIu64 " clusters with faults\n", "simulator", test->simulations);
    for (size_t i = 0; i < test->not_simulated.count; i++)
        printf("note: not simulated: %s\n", test->not_simulated.texts[i]);

    printf("%s commands (%s refused), ", show_count(test->commands), show_count(test->refusals));
    printf("%s ticks, %s queries\n", show_count(test->ticks), show_count(test->queries));
    test_print_limits(&test->limits);

    /* A pass means little if the script never reached parts of the state machine, so point out each gap. */
    if (test->refusals == test->commands)
        puts("warning: the state machine accepted no command, so this test shows little");
    else if (SCRIPT_COUNT(test->patterns) > 0 && test->refusals * 100 > test->commands * REFUSED_PERCENT_NOTED)
        puts(
            "note: most commands were refused; if the script runs out of ids, widen their ranges, or add --rounds 100");
    if (test->machine.info.type_count == 0 && test->own_queries > 0 && test->own_answers == 0)
        puts("warning: the state machine answered no query; check that its table has .query");
    if (test->machine.info.type_count == 0 && test->ticks == 0 &&
        (test_lets_time_pass(test) || test->machine.info.has_on_timer))
        puts("warning: no timer fired; the state machine sets none, or the + lines are missing or too short");
    if (test->machine.info.has_on_answer && test->answers == 0)
        puts("warning: on_answer() never ran; add a line such as: .work QUEUE ANSWER");

    for (size_t i = 0; test->machine.service != NULL && i < test->machine.service->method_count; i++)
        if (!test->has_answered[i])
            printf("warning: no call of %s succeeded; add a line for that method\n",
                   method_short_name(&test->machine.service->methods[i]));
    if (test->machine.info.has_convert && strcmp(test->old.info.version, test->machine.info.version) == 0)
        printf("warning: both files have the version %s, so convert() does not run\n", test->old.info.version);
    if (test->large_events[0] != 0) printf("warning: %s\n", test->large_events);

    struct pb_dead_letter dead_letter;
    if (test->dead_letters > 0 && pb_read(slice_of_buffer(&test->first_dead_letter), &dead_letter)) {
        printf("warning: %s dead letters, such as ", show_count(test->dead_letters));
        dead_letter_print(stdout, &dead_letter);
        putchar('\n');
    }

    test_print_delayed(test);
    test_print_unreached(test, NULL);
}

static Output__TestFailure *test_output_failure(const struct machine_test *test)
{
    const struct failure *f = &test->failure;
    const struct frames *frames = &test->frames;
    const struct probe *probe = probe_to_report(f->probe, &f->violation);
    Output__TestFailure *ret =
        OUTPUT(TestFailure, .probe = probe->name, .condition = probe->condition, .line = f->violation.line_count,
               .text = f->violation.text, .expected = f->violation.expected, .found = f->violation.found,
               .advice = probe_advice(probe, &test->machine), .upgrade_after_line = f->violation.upgrade.line_count,
               .cause = f->violation.upgrade.cause);
    for (size_t i = 0; i < SCRIPT_COUNT(f->lines); i++) OUTPUT_ADD(ret, lines, SCRIPT_LINES(f->lines)[i].text);
    for (const struct frame *frame = frames->of; frame < frames->of + frames->count; frame++)
        OUTPUT_ADD(ret, backtrace,
                   OUTPUT(Frame, .function = frame->function, .file = frame->file, .line = frame->line,
                          .offset = frame->offset, .recursive = frame->is_recursive));
    return ret;
}

/* The script's rows may lack the values that a cluster has, so these are shown even after a pass.
 * output  NULL = print them */
static void test_print_suspects(const struct machine_test *test, Output__Tested *output)
{
    static struct finding lines[FINDING_LEVELS][FINDINGS_PER_LEVEL + 1];

    for (enum finding_level level = FINDING_DRAWBACK; level < FINDING_LEVELS; level++) {
        for (size_t i = 0; findings_get(&test->suspects, level, i, &lines[level][i]); i++) {
            if (output != NULL)
                OUTPUT_ADD(output, schema_changes, lines[level][i].text);
            else
                printf("%s: %s\n", level == FINDING_NOTE ? "note" : "warning", lines[level][i].text);
        }

        if (output == NULL && level == FINDING_DRAWBACK && test->suspects.levels[level].count > 0)
            puts("`machine upgrade` will ask for confirmation if such a change affects a stored row");
    }
}

static void test_print_json(const struct machine_test *test, const Output__Checked *lint)
{
    const struct limits_counts *c = &test->limits;
    Output__Tested *output = OUTPUT(Tested, .seed = test->seed, .commands = test->commands, .refused = test->refusals,
                                    .ticks = test->ticks, .queries = test->queries, .dead_letters = test->dead_letters,
                                    .simulator_failure = test->simulator_failure, .n_diagnostics = lint->n_diagnostics,
                                    .diagnostics = lint->diagnostics);

    if (test->machine.info.type_count > 0)
        output->limits = OUTPUT(TestLimits, .caused = c->caused, .handled = c->settled, .jobs = c->jobs,
                                .failed_jobs = c->failed_jobs, .dead_letters = c->dead_letters,
                                .lines_with_waiting = c->lines_with_waiting, .refused = c->refusals);

    for (size_t i = 0; i < test->not_simulated.count; i++)
        OUTPUT_ADD(output, not_simulated, test->not_simulated.texts[i]);

    test_print_suspects(test, output);
    test_print_unreached(test, output);
    if (test->failure.probe != NULL) output->failure = test_output_failure(test);
    output_print(output);
}

static int test_report(const struct machine_test *test)
{
    Output__Checked *lint = test->cli->json ? OUTPUT(Checked, .n_diagnostics = 0) : NULL;
    if (!test->cli->json) {
        if (test->failure.probe != NULL)
            test_print_failure(test);
        else
            test_print_success(test);

        /* This is no failure, because the author may have intended it. It may explain one. */
        if (test->advice[0] != 0) printf("warning: %s\n", test->advice);
        test_print_suspects(test, NULL);
    }

    unsigned errors = test->skips_symbols ? 0 : lint_print(&test->machine, test->cli->values[FLAG_ALLOW], lint);
    if (lint != NULL)
        test_print_json(test, lint);
    else if (errors > 0)
        puts("FAILED  symbols: if they reach neither state nor replies, name them with --allow");

    return test->failure.probe == NULL && test->simulator_failure == NULL && errors == 0 ? EXIT_OK : EXIT_FAILED;
}

static void test_repeat_failure(const struct machine_test *test)
{
    const struct failure *f = &test->failure;
    struct recording recording;
    struct violation violation;
    recording_open(&recording, (f->probe->needs & NEEDS_OLD) != 0 ? &test->old : &test->machine, &f->lines);
    (void)probe_finds(f->probe, &recording, &test->machine, &violation);
    recording_close(&recording);
}

/* Repeat the failure under gdb. A probe may start several processes, and the failure is in the last one. So run the
 * probe once to count the processes, and a second time with gdb waiting for the last. */
static void test_debug_failure(const struct machine_test *test)
{
    const unsigned before = debugger_child_count();
    test_repeat_failure(test);
    const unsigned started = debugger_child_count() - before;
    debugger_await_child(debugger_child_count() + started);
    test_repeat_failure(test);
}

static int test_run(struct cli *cli)
{
    static struct machine_test test; /* large */
    int rc = test_open(&test, cli);
    if (rc == EXIT_OK) {
        if (!cli->json)
            printf("testing %s %s with seed %" PRIu64 "\n", test.machine.info.name, test.machine.info.version,
                   test.seed);
        fflush(stdout);

        if (test.old.declarations != NULL)
            comparison_list_suspects(test.old.declarations, test.machine.declarations, &test.suspects);

        test_rounds(&test, &test.machine, test.wanted);
        test_rounds(&test, &test.old, test.wanted_old);
        if (test.failure.probe == NULL && !cli->json) test_print_probes(&test);
        if (test.failure.probe == NULL && test.simulations > 0) test_simulate(&test);

        rc = test_report(&test);
        if (test.failure.probe != NULL && cli->values[FLAG_GDB] != NULL) test_debug_failure(&test);
    }

    test_close(&test);
    return rc;
}

static const struct cli_flag test_flags[] = {
    [FLAG_FROM] = {"from", "OLD.so", "also test the upgrade from this version, and compare the answers and the tables"},
    [FLAG_ROUNDS] = {"rounds", "N", "each round starts with an empty state; default: 20"},
    [FLAG_LENGTH] = {"length", "N", "the random lines of a round; default: 200"},
    [FLAG_SKIP] = {"skip", "NAME,...", "leave out: " SKIP_NAMES},
    [FLAG_ALLOW] = {"allow", "SYMBOL,...", LINT_ALLOW_HELP},
    [FLAG_SIMULATE] = {"simulate", "N", "afterwards, run N simulated clusters with faults (lockstep-sim)"},
    [FLAG_CALL_TIMEOUT] = {"call-timeout", "TIME", CALL_TIMEOUT_HELP},
    [FLAG_SEED] = {"seed", "N", "repeat the test that printed this seed"},
    [FLAG_GDB] = {"gdb", NULL, "after a failure, run its lines again under gdb"},
    {0},
};

const struct command command_machine_test = {
    .name = "machine test",
    .group = HELP_GROUP_DEVELOP,
    .words = "FILE.so [LINES]",
    .text = "test a state machine for crashes and nondeterminism",
    .details = "Gives the same commands to processes with other memory, batches, queries and snapshots, and compares\n"
               "replies, events and hashes. A failure is shrunk to a few lines (exit 1).\n"
               "Entities need no file LINES: their messages are generated from the rules. The lines of a file are run\n"
               "in their order, and in random order. Some are truncated on purpose, so expect some rejections. For a\n"
               "managed state machine, some + lines become ++, so that several timers fire in one tick.\n"
               "{1..9} becomes a number, and {id} an unused number. A line is:\n" LINES_HELP,
    .flags = test_flags,
    .run = test_run,
};
