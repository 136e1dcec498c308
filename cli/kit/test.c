/* SPDX-License-Identifier: Apache-2.0 */
/* test.c - `machine test`: makes a script for each round, lets all probes look at it, and reports the first failure.
 * Thread: main. The seed decides every choice of the kit. */
#include <inttypes.h>
#include <sys/random.h>

#include "base/text.h"
#include "cli/kit/check.h"
#include "cli/kit/shrink.h"
#include "cli/kit/simulate.h"

enum { FLAG_FROM, FLAG_ROUNDS, FLAG_LENGTH, FLAG_SKIP, FLAG_SIMULATE, FLAG_CALL_TIMEOUT, FLAG_SEED };
#define SKIP_NAMES                                                                                                     \
    "faults, addresses, circles, processes, queries, batches, snapshots, order, limits, upgrade, answers, symbols"

struct exam {
    const struct cli *cli;
    struct subject subject, old;
    uint64_t seed, rounds, length, simulations;
    uint32_t wanted, wanted_old; /* a bit for each probe, by the version that is recorded for it */
    bool skips_symbols;
    struct random random;
    struct buffer patterns, script;
    /* Results. */
    struct failure failure;
    const char *simulator_failure;
    uint64_t commands, refusals, ticks, queries, dead_letters;
    struct limits_counts limits;
    struct buffer first_dead_letter;
    uint64_t phases_seen[LOCKSTEP_TYPES_MAX]; /* a bit for each phase */
};

/* --- arguments --- */

static int exam_choose_probes(struct exam *exam)
{
    const struct cli *cli = exam->cli;
    uint32_t skipped = 0;
    for (struct word rest = word_of(cli->values[FLAG_SKIP] != NULL ? cli->values[FLAG_SKIP] : ""); rest.bytes > 0;) {
        struct word name = word_split(&rest, ',');
        uint32_t named = 0;
        /* The first probe cannot be skipped: a crash ends the recording. */
        for (unsigned i = 1; probes[i].name != NULL; i++) named |= (uint32_t)word_is(name, probes[i].name) << i;
        if (named == 0 && !word_is(name, "symbols"))
            return cli_fail(cli, EXIT_USAGE, "--skip", "choose from " SKIP_NAMES, "'%.*s' cannot be skipped",
                            WORD_SHOWN(name));
        exam->skips_symbols |= named == 0;
        skipped |= named;
    }
    for (unsigned i = 0; probes[i].name != NULL; i++) {
        bool needs_old = (probes[i].needs & NEEDS_OLD) != 0;
        uint32_t bit = 1u << i & ~skipped;
        if (!needs_old && probe_fits(&probes[i], &exam->subject)) exam->wanted |= bit;
        if (needs_old && cli->values[FLAG_FROM] != NULL && probe_fits(&probes[i], &exam->old)) exam->wanted_old |= bit;
    }
    return EXIT_OK;
}

static int exam_open_old(struct exam *exam, const char *name)
{
    const struct subject_facts *old = &exam->old.facts, *new = &exam->subject.facts;
    int rc = subject_open(&exam->old, exam->cli, name);
    exam->old.call_timeout_ns = exam->subject.call_timeout_ns;
    if (rc != EXIT_OK || (strcmp(old->name, new->name) == 0 && (old->type_count > 0) == (new->type_count > 0)))
        return rc;
    return cli_fail(exam->cli, EXIT_USAGE, name, "both files must have the same machine's name and kind",
                    "this is no version of `%s`", new->name);
}

static int exam_open(struct exam *exam, const struct cli *cli)
{
    uint32_t seed = 1;
    (void)!getrandom(&seed, sizeof seed, 0);
    *exam = (struct exam){.cli = cli, .seed = seed, .rounds = 20, .length = 200};
    int rc = subject_open(&exam->subject, cli, cli->words[0]);
    if (rc == EXIT_OK) rc = cli_number(cli, FLAG_SEED, 0, UINT32_MAX, &exam->seed);
    if (rc == EXIT_OK) rc = cli_number(cli, FLAG_ROUNDS, 1, 1000000, &exam->rounds);
    if (rc == EXIT_OK) rc = cli_number(cli, FLAG_LENGTH, 1, 100000, &exam->length);
    if (rc == EXIT_OK) rc = cli_number(cli, FLAG_SIMULATE, 1, 1000000, &exam->simulations);
    if (rc == EXIT_OK)
        rc = cli_duration(cli, FLAG_CALL_TIMEOUT, CALL_TIMEOUT_NS_MIN, CALL_TIMEOUT_NS_MAX,
                          &exam->subject.call_timeout_ns);
    if (rc == EXIT_OK && cli->values[FLAG_FROM] != NULL) rc = exam_open_old(exam, cli->values[FLAG_FROM]);
    if (rc == EXIT_OK) rc = exam_choose_probes(exam);
    if (rc == EXIT_OK && cli->word_count > 1) rc = script_read(&exam->patterns, cli, &exam->subject, cli->words[1]);
    if (rc == EXIT_OK && cli->word_count == 1 && exam->subject.facts.type_count == 0)
        rc = cli_fail(cli, EXIT_USAGE, cli->words[0],
                      "also name a file with a command on each line, such as 'add {1..9}'",
                      "the commands of a plain machine cannot be guessed");
    random_seed(&exam->random, exam->seed);
    return rc;
}

static void exam_close(struct exam *exam)
{
    buffer_close(&exam->first_dead_letter);
    buffer_close(&exam->failure.lines);
    script_close(&exam->script);
    script_close(&exam->patterns);
    subject_close(&exam->old);
    subject_close(&exam->subject);
}

/* --- rounds --- */

static void exam_record(struct exam *exam, const struct subject *recorded, bool keeps_order, struct recording *ret)
{
    script_close(&exam->script);
    if (SCRIPT_COUNT(exam->patterns) == 0)
        script_invent(&exam->script, recorded, &exam->random, exam->length);
    else if (keeps_order)
        script_follow(&exam->script, &exam->patterns, &exam->random);
    else
        script_draw(&exam->script, &exam->patterns, &exam->random, exam->length);
    recording_open(ret, recorded, &exam->script);
}

/* An invented answer often does not fit its job. That says nothing about the machine. */
static bool exam_counts_dead_letter(const struct exam *exam, struct parcel event)
{
    struct dead_letter_line dead_letter;
    return word_is(event.head, ".dead-letter") && dead_letter_line_read(event.body, &dead_letter) &&
           (SCRIPT_COUNT(exam->patterns) > 0 || !word_is(dead_letter.kind, "answer"));
}

/* These numbers tell the author how much a passed test is worth. */
static void exam_count(struct exam *exam, const struct entry *entry)
{
    struct parcel result = entry_result(entry);
    struct entity_line entity;
    uint32_t type, phase;
    exam->commands += entry->kind == LOCKSTEP_FROM_CLIENT;
    exam->refusals += entry->kind == LOCKSTEP_FROM_CLIENT && result.number != 0;
    exam->ticks += entry->kind == LOCKSTEP_TICK;
    exam->queries += entry->kind == ENTRY_QUERY;
    for (struct parcel event; parcel_take(&result.body, &event);) {
        if (exam_counts_dead_letter(exam, event) && exam->dead_letters++ == 0)
            kit_append(&exam->first_dead_letter, event.body);
        if (entity_line_read_event(event.head, event.body, &entity) &&
            subject_locate(&exam->subject, &entity, &type, &phase))
            exam->phases_seen[type] |= UINT64_C(1) << phase;
    }
}

static void exam_rounds(struct exam *exam, struct subject *recorded, uint32_t wanted)
{
    struct failure *failure = &exam->failure;
    for (uint64_t round = 0; wanted != 0 && failure->probe == NULL && round < exam->rounds; round++) {
        struct recording recording;
        exam_record(exam, recorded, round % 2 == 0, &recording);
        recording.limits_counts = &exam->limits;
        /* With entities, the first entry is the kit's own. */
        for (size_t i = recorded->facts.type_count > 0; i < ITEM_COUNT(struct entry, recording.player.history); i++)
            exam_count(exam, &ITEMS(struct entry, recording.player.history)[i]);
        for (unsigned i = 0; failure->probe == NULL && probes[i].name != NULL; i++)
            if ((wanted >> i & 1) != 0 && probe_finds(&probes[i], &recording, &exam->subject, &failure->finding))
                failure->probe = &probes[i];
        recording_close(&recording);
        if (failure->probe == NULL) continue;
        kit_append(&failure->lines, word_of_buffer(&exam->script));
        failure_shrink(failure, recorded, &exam->subject, wanted);
    }
}

static void exam_simulate(struct exam *exam)
{
    struct recording recording;
    exam_record(exam, &exam->subject, false, &recording);
    exam->simulator_failure = simulator_run(&recording.player, exam->seed, exam->simulations);
    recording_close(&recording);
}

/* --- the report --- */

static void exam_print_unreached(const struct exam *exam, struct json *json)
{
    for (uint32_t t = 0; t < exam->subject.facts.type_count; t++) {
        const struct subject_type *type = &exam->subject.facts.types[t];
        for (uint32_t phase = 1; phase < type->phase_count; phase++) {
            if ((exam->phases_seen[t] >> phase & 1) != 0) continue;
            if (json == NULL) {
                printf("warning: no %s reached the phase %s; test that with a file of commands\n", type->name,
                       type->phases[phase]);
                continue;
            }
            json_object(json, NULL);
            json_text(json, "type", type->name);
            json_text(json, "phase", type->phases[phase]);
            json_end(json);
        }
    }
}

static void exam_print_failure(const struct exam *exam)
{
    const struct failure *f = &exam->failure;
    printf("FAILED  %s: %s\n\n", f->probe->name, f->probe->condition);
    for (size_t i = 0; i < SCRIPT_COUNT(f->lines); i++) printf("    %s\n", SCRIPT_LINES(f->lines)[i].text);
    if (f->finding.line_count == 0)
        printf("At the start, %s\n", f->finding.text);
    else
        printf("\nAt line %zu, %s\n", f->finding.line_count, f->finding.text);
    if (f->finding.expected[0] != 0)
        printf("    expected  %s\n    found     %s\n", f->finding.expected, f->finding.found);
    printf("%s\n'lockstep machine run' takes these lines. To repeat this test, add --seed %" PRIu64 "\n",
           f->probe->advice, exam->seed);
}

static void exam_print_limits(const struct limits_counts *c)
{
    if (c->caused == 0) return;
    printf("with tiny limits, none of %s messages and jobs was lost: ", show_count(c->caused));
    printf("%s handled, %s open jobs, ", show_count(c->settled), show_count(c->jobs));
    printf("%s failed jobs, %s dead letters\n", show_count(c->failed_jobs), show_count(c->dead_letters));
    printf("messages waited after %s lines; the quota refused %s commands, which had no effect\n",
           show_count(c->lines_with_waiting), show_count(c->refusals));
}

static void exam_print_success(const struct exam *exam)
{
    for (unsigned i = 0; probes[i].name != NULL; i++)
        if (((exam->wanted | exam->wanted_old) >> i & 1) != 0)
            printf("ok  %-10s %s\n", probes[i].name, probes[i].condition);
    if (exam->simulator_failure != NULL)
        printf("FAILED  simulator: %s\n", exam->simulator_failure);
    else if (exam->simulations > 0)
        printf("ok  %-10s in %" PRIu64 " clusters with faults\n", "simulator", exam->simulations);
    printf("%s commands (%s refused), ", show_count(exam->commands), show_count(exam->refusals));
    printf("%s ticks, %s queries\n", show_count(exam->ticks), show_count(exam->queries));
    exam_print_limits(&exam->limits);
    if (exam->refusals == exam->commands) puts("warning: the machine accepted no command, so this test shows little");
    struct dead_letter_line dead_letter;
    if (dead_letter_line_read(word_of_buffer(&exam->first_dead_letter), &dead_letter)) {
        printf("warning: %s dead letters, such as ", show_count(exam->dead_letters));
        dead_letter_line_print(stdout, &dead_letter);
        putchar('\n');
    }
    exam_print_unreached(exam, NULL);
}

static void exam_json_failure(const struct failure *f, struct json *json)
{
    json_object(json, "failure");
    json_text(json, "probe", f->probe->name);
    json_text(json, "condition", f->probe->condition);
    json_array(json, "lines");
    for (size_t i = 0; i < SCRIPT_COUNT(f->lines); i++) json_text(json, NULL, SCRIPT_LINES(f->lines)[i].text);
    json_end(json);
    json_number(json, "line", f->finding.line_count);
    json_text(json, "text", f->finding.text);
    json_text(json, "expected", f->finding.expected);
    json_text(json, "found", f->finding.found);
    json_text(json, "advice", f->probe->advice);
    json_end(json);
}

static void exam_json_limits(const struct limits_counts *c, struct json *json)
{
    json_object(json, "limits");
    json_number(json, "caused", c->caused);
    json_number(json, "handled", c->settled);
    json_number(json, "jobs", c->jobs);
    json_number(json, "failed_jobs", c->failed_jobs);
    json_number(json, "dead_letters", c->dead_letters);
    json_number(json, "lines_with_waiting", c->lines_with_waiting);
    json_number(json, "refused", c->refusals);
    json_end(json);
}

static void exam_json(const struct exam *exam, struct json *json)
{
    json_object(json, NULL);
    json_number(json, "seed", exam->seed);
    json_number(json, "commands", exam->commands);
    json_number(json, "refused", exam->refusals);
    json_number(json, "ticks", exam->ticks);
    json_number(json, "queries", exam->queries);
    json_number(json, "dead_letters", exam->dead_letters);
    if (exam->subject.facts.type_count > 0) exam_json_limits(&exam->limits, json);
    json_array(json, "unreached");
    exam_print_unreached(exam, json);
    json_end(json);
    if (exam->failure.probe != NULL) exam_json_failure(&exam->failure, json);
    if (exam->simulator_failure != NULL) json_text(json, "simulator_failure", exam->simulator_failure);
}

/* The symbols count, too: two processes that read a clock within the same second agree. */
static int exam_report(const struct exam *exam)
{
    struct json object = json_to(stdout), *json = exam->cli->json ? &object : NULL;
    if (json != NULL)
        exam_json(exam, json);
    else
        (exam->failure.probe != NULL ? exam_print_failure : exam_print_success)(exam);
    unsigned errors = exam->skips_symbols ? 0 : remarks_print(&exam->subject, json);
    int rc = exam->failure.probe == NULL && exam->simulator_failure == NULL && errors == 0 ? EXIT_OK : EXIT_FAILED;
    if (json != NULL) {
        json_signed(json, "exit", rc);
        json_end(json);
    } else if (errors > 0) {
        puts("FAILED  symbols: if they reach neither state nor replies, add --skip symbols");
    }
    return rc;
}

static int exam_run(struct cli *cli)
{
    static struct exam exam; /* large */
    int rc = exam_open(&exam, cli);
    if (rc == EXIT_OK) {
        if (!cli->json)
            printf("testing %s %s with seed %" PRIu64 "\n", exam.subject.facts.name, exam.subject.facts.version,
                   exam.seed);
        fflush(stdout);
        exam_rounds(&exam, &exam.subject, exam.wanted);
        exam_rounds(&exam, &exam.old, exam.wanted_old);
        if (exam.failure.probe == NULL && exam.simulations > 0) exam_simulate(&exam);
        rc = exam_report(&exam);
    }
    exam_close(&exam);
    return rc;
}

static const struct cli_flag exam_flags[] = {
    [FLAG_FROM] = {"from", "OLD.so", "also test the upgrade from this version, and compare the answers"},
    [FLAG_ROUNDS] = {"rounds", "N", "each round begins with an empty machine; default: 20"},
    [FLAG_LENGTH] = {"length", "N", "the random lines of a round; default: 200"},
    [FLAG_SKIP] = {"skip", "NAME,...", "leave out: " SKIP_NAMES},
    [FLAG_SIMULATE] = {"simulate", "N", "afterwards, run N simulated clusters with faults (lockstep-sim)"},
    [FLAG_CALL_TIMEOUT] = {"call-timeout", "TIME", CALL_TIMEOUT_HELP},
    [FLAG_SEED] = {"seed", "N", "repeat the test that printed this seed"},
    {0},
};

const struct command command_machine_test = {
    .name = "machine test",
    .words = "FILE.so [LINES]",
    .words_min = 1,
    .words_max = 2,
    .text = "find commands that crash a machine or make replicas differ",
    .details =
        "Gives the same commands to processes with other memory, batches, queries and snapshots, and compares\n"
        "replies, events and hashes. A failure is shrunk to a few lines (exit 1).\n"
        "Entities need no file LINES: their messages are invented from the rules. The lines of a file are played\n"
        "in their order, and in random order. {1..9} becomes a number, and {id} an unused number. A line "
        "is:\n" LINES_HELP,
    .flags = exam_flags,
    .run = exam_run,
};
