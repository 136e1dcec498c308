/* SPDX-License-Identifier: Apache-2.0 */
/* search.c - searches the log for commands: by the invariant, by another build's answers, by a key, or by a query.
 * The child process examines each command, and reports only changes. Thread: main.
 *
 * The invariant search checks at intervals, because a check can be much slower than a command, and then narrows down
 * the first interval that fails. The difference search runs two builds side by side. A *watch* reads a key or runs a
 * query after each command. The command that a search blames is the *culprit*. */
#include <inttypes.h>
#include <sys/param.h>

#include "base/text.h"
#include "cli/data/offline.h"
#include "cli/replay/past.h"
#include "lockstep/errors.h"

/* Print a labelled value below its command. Further lines of the value are indented alike. */
static void search_print_value(const char *label, struct slice text)
{
    do {
        const struct slice line = slice_split(&text, '\n');
        printf("  %-7s %.*s\n", label, SLICE_WHOLE(line));
        label = "";
    } while (text.size > 0);
}

/* Such as "1 command" or "2 commands"; valid until the next call. */
static const char *search_count(uint64_t count, const char *noun)
{
    static char text[64];
    snprintf(text, sizeof text, "%s %s%s", show_count(count), noun, count == 1 ? "" : "s");
    return text;
}

/* --- the invariant --- */

int search_invariant(struct past *past, bool checks_every_command)
{
    struct invariant_pass pass = {
        .held = past->first - 1, .until = past->until, .distance = checks_every_command ? 1 : 0};
    int rc = invariant_run_pass(&past->replay, &past->range, &pass);
    const int code = rc != 0 ? past_fail(past, rc) : EXIT_OK;
    if (rc != 0 && (past->culprit == 0 || !past->replay.child->machine->info.has_invariant)) return code;

    /* The state machine crashed. The cause may be an earlier command, so check the invariant up to the crash. */
    if (rc != 0) {
        pass.until = past->culprit;
        rc = invariant_run_pass(&past->replay, &past->range, &pass);
    }

    /* Narrowing overwrites the pass, so save the overall result first. */
    const bool was_broken = pass.broken.position != 0, has_left_out = pass.has_left_out;
    const uint64_t count = pass.until - past->first;
    if (rc == 0) rc = invariant_narrow_down(&past->replay, &past->range, &pass);
    if (rc != 0) return past_fail(past, rc);

    if (has_left_out)
        past_print(past, "note", 0, NULL,
                   "the invariant was checked only at intervals, to save time; --every-command also finds a violation "
                   "that is only temporary");

    if (!was_broken) {
        const char *outcome =
            code == EXIT_OK ? "the invariant holds" : "none before that command has broken the invariant";
        if (!pass.has_invariant) outcome = "the state machine states no invariant";
        past_print(past, "summary", 0, OUTPUT(Replayed, .count = count), "%s replayed; %s",
                   search_count(count, "command"), outcome);
        return code;
    }

    /* Narrowing replayed the same commands, so only a nondeterministic state machine can make the violation vanish. */
    if (pass.broken.position == 0)
        return cli_fail(past->prompt.cli, EXIT_FAILED, "the invariant",
                        "the state machine is not deterministic; run 'lockstep machine test'",
                        "it was broken in one replay, and has held in the next");

    /* Blame a command only if the invariant held before that command. Otherwise the state was already bad when the
     * search began, or became bad in the conversion of an upgrade. */
    if (pass.broken.position > pass.held) {
        past->culprit = pass.broken.position;
        past_print(past, "broken", past->culprit, NULL, "the invariant is broken after this command: %s",
                   pass.broken.why);
    } else if (pass.broken.position < past->first && past->first > past->range.from.next_position) {
        past_print(past, "broken", 0, NULL, "the invariant is already broken before --since: %s", pass.broken.why);
    } else if (pass.broken.position < past->first) {
        past_print(
            past, "broken", 0, NULL,
            "the invariant is already broken in the snapshot: %s\nonly an older backup has the offending command",
            pass.broken.why);
    } else {
        past_print(past, "broken", 0, NULL,
                   "the invariant is broken when version %s takes over, after command %" PRIu64 ": %s",
                   past->replay.child->machine->info.version, pass.broken.position, pass.broken.why);
    }
    return EXIT_FAILED;
}

/* --- another build --- */

enum { DIFFERENCES_SHOWN_MAX = 10 };

struct comparison {
    struct past *past;
    struct replay ran; /* of the build that the cluster ran; past->replay has the new build */
    int ran_error;
    uint64_t differences;
};

/* Print a command with its two results: that of the build that ran, and that of the new build. */
static void difference_print(struct comparison *comparison, log_position position, const struct kit_message result[2])
{
    struct past *past = comparison->past;
    const struct machine_under_test *machines[2] = {comparison->ran.child->machine, past->replay.child->machine};
    struct buffer texts[2] = {0};
    struct replay_command command;
    if (!replay_find(&past->replay, position, &command)) return;

    for (int i = 0; i < 2; i++) {
        struct interaction interaction = past_interaction(&command, result[i]);
        past->prompt.runner.machine = machines[i];
        past_write_result(past, &interaction, &texts[i]);
        interaction_close(&interaction);
    }

    past_print(past, "different", position,
               OUTPUT(Replayed, .before = output_slice(slice_of_buffer(&texts[0])),
                      .after = output_slice(slice_of_buffer(&texts[1]))),
               "%s", position == past->culprit ? "the answers first differ at this command:" : "and at this command:");
    for (int i = 0; i < 2; i++) {
        if (!past->prompt.cli->json) search_print_value(i == 0 ? "ran" : "now", slice_of_buffer(&texts[i]));
        buffer_close(&texts[i]);
    }
}

/* Count the results that differ, and print the first few. They belong to the commands from `position` on. */
static void difference_find(struct comparison *comparison, log_position position, struct slice results[2])
{
    struct kit_message result[2];
    for (; kit_message_take(&results[0], &result[0]) && kit_message_take(&results[1], &result[1]); position++) {
        if (result[0].number == result[1].number && slice_equals(result[0].head, result[1].head) &&
            slice_equals(result[0].body, result[1].body))
            continue;

        comparison->differences++;
        if (comparison->differences == 1) comparison->past->culprit = position;
        if (comparison->differences <= DIFFERENCES_SHOWN_MAX) difference_print(comparison, position, result);
    }
}

/* Advance the new build and the build that ran over the same commands, and compare their results. An intended
 * difference must not hide a later one, so this continues to the end. Returns the error of the new build. */
static int difference_compare(struct comparison *comparison)
{
    struct replay *r = &comparison->past->replay, *ran = &comparison->ran;
    struct buffer results = {0};
    int rc = 0;
    r->orders.answers = true;
    ran->orders.answers = true;

    r->has_arrived = false;
    while (rc == 0 && comparison->ran_error == 0 && !r->has_arrived) {
        const log_position first = r->position;
        rc = replay_advance(r, comparison->past->until);

        /* The other replay may need several calls to reach the same position. */
        buffer_clear(&results);
        ran->has_arrived = false;
        while (comparison->ran_error == 0 && !ran->has_arrived) {
            comparison->ran_error = replay_advance(ran, r->position);
            kit_append(&results, ran->answer);
        }

        if (r->answer.size > 0 && ran->child->machine != NULL)
            difference_find(comparison, first, (struct slice[]){slice_of_buffer(&results), r->answer});
    }

    buffer_close(&results);
    return rc;
}

static void difference_print_same(const struct comparison *comparison, uint64_t count)
{
    struct past *past = comparison->past;
    const char *remark = "", *why = "";
    if (comparison->ran_error != 0) {
        remark = "; in the log, ";
        why = comparison->ran.why;
    } else if (!slice_equals(BYTES_OF(comparison->ran.child->state.hash), BYTES_OF(past->replay.child->state.hash))) {
        remark = ", but their states differ";
    }

    past_print(past, "same", 0, OUTPUT(Replayed, .count = count),
               "both builds give the same answers and events for %s%s%s", search_count(count, "command"), remark, why);
}

static void difference_print_count(const struct comparison *comparison, uint64_t count)
{
    char compared[64];
    snprintf(compared, sizeof compared, "%s", search_count(count, "command"));

    const uint64_t differences = comparison->differences;
    past_print(comparison->past, "differences", 0, OUTPUT(Replayed, .count = differences),
               "%s compared, %s answered differently%s", compared, show_count(differences),
               differences > DIFFERENCES_SHOWN_MAX ? "; --since shows the later ones" : "");
}

int search_difference(struct past *past)
{
    static struct comparison comparison; /* large */
    struct replay *r = &past->replay, *ran = &comparison.ran;
    struct child_process child = {0};

    int rc = past_seek(past, past->first);
    const log_position first = MIN(MAX(r->substituted.first_position, past->first), past->until);
    if (rc == 0)
        past_print(past, "substitute", 0, OUTPUT(Replayed, .position = first),
                   "%s takes the place of version %s, from command %" PRIu64 " on", r->substitute->path,
                   r->substituted.is.text, first);
    if (rc == 0) rc = past_seek(past, first);
    if (rc != 0) return past_fail(past, rc);

    /* The log has no replies, so a second replay computes those of the build that ran. */
    comparison = (struct comparison){
        .past = past,
        .ran = {.plan = r->plan, .child = &child, .call_timeout_ns = r->call_timeout_ns, .describes = true}};
    comparison.ran_error = replay_start(ran);
    while (comparison.ran_error == 0 && !ran->has_arrived) comparison.ran_error = replay_advance(ran, first);
    rc = difference_compare(&comparison);

    const uint64_t count = MIN(r->position, MAX(ran->position, first)) - first;
    if (comparison.differences > 0)
        difference_print_count(&comparison, count);
    else if (rc == 0)
        difference_print_same(&comparison, count);

    replay_close(ran);
    ran->child = NULL;
    return past->culprit != 0 ? EXIT_FAILED : EXIT_OK; /* the next replay reports a failure of the substitute */
}

/* --- a key or a query --- */

struct watch {
    struct past *past;
    struct interaction query; /* has no payload if a key of the map is watched */
    const char *expected;     /* NULL = every change is printed */
    bool has_value;           /* the initial value has arrived; that value is not a change */
    bool is_right;            /* the current value matches `expected` */
    uint64_t changes;
    struct buffer result, text; /* the present value: as the child has sent it, and for display */
};

/* The value of a key is shown as `state list` does, but whole. */
static void watch_write_value(struct watch *watch, struct kit_message value, uint64_t time_ns, struct buffer *to)
{
    struct interaction *query = &watch->query;
    struct buffer responses = {0};
    if (query->kind != INTERACTION_QUERY || (query->request == KIND_SHOW && value.number == LOCKSTEP_ABSENT)) {
        if (value.number == 0) kit_append(to, value.head);
        return;
    }

    const bool has_responses = query->request == KIND_CALL && value.number == 0;
    if (has_responses) child_step_split(value.head, &responses);
    buffer_clear(&query->result);
    kit_message_put(&query->result, value.number, has_responses ? NO_BYTES : value.head, slice_of_buffer(&responses));
    query->stamp.time_ns = time_ns;
    past_write_result(watch->past, query, to);
    buffer_close(&responses);
}

/* Whether the watched key or entity does not exist. The error of any other query counts as an ordinary value. */
static bool watch_is_absent(const struct watch *watch, struct kit_message value)
{
    if (watch->query.kind != INTERACTION_QUERY) return value.number != 0;
    return watch->query.request == KIND_SHOW && value.number == LOCKSTEP_ABSENT;
}

static void watch_print_value(const struct watch *watch, const char *label, struct kit_message value, struct slice text)
{
    if (watch->past->prompt.cli->json) return;
    if (watch_is_absent(watch, value)) {
        search_print_value(label, slice_of("(absent)"));
    } else if (watch->query.kind == INTERACTION_QUERY) {
        search_print_value(label, text);
    } else {
        /* Quoting would make the JSON of a row unreadable. */
        const bool is_row = text.size > 0 && text.data[0] == '{' && memchr(text.data, '\n', text.size) == NULL;

        printf("  %-7s ", label);
        if (is_row)
            show_reply(stdout, true, (const uint8_t *)text.data, text.size);
        else
            show_word(stdout, (const uint8_t *)text.data, text.size);
        putchar('\n');
    }
}

/* Print the old and the new value, with the command or the upgrade that caused the change. */
static void watch_print_change(struct watch *watch, struct child_change change, struct kit_message value,
                               struct slice text)
{
    struct past *past = watch->past;
    const struct kit_message old = kit_message_first(slice_of_buffer(&watch->result));
    Output__Replayed *record = NULL;
    if (past->prompt.cli->json)
        record = OUTPUT(Replayed, .before = output_slice(slice_of_buffer(&watch->text)), .after = output_slice(text),
                        .absent_before = watch_is_absent(watch, old), .absent_after = watch_is_absent(watch, value));

    const char *kind = watch->expected != NULL ? "wrong" : "change";
    if (change.is_first)
        past_print(past, kind, 0, record, "version %s takes over after command %" PRIu64,
                   past->replay.child->machine->info.version, change.position);
    else
        past_print(past, kind, change.position, record, "%s",
                   watch->expected != NULL ? "the answer is wrong after this command:" : "");

    watch_print_value(watch, "before", old, slice_of_buffer(&watch->text));
    watch_print_value(watch, "after", value, text);
    watch->changes++;
}

/* Handle a value that the child process has sent. Returns EXIT_OK if the search continues. */
static int watch_take_value(struct watch *watch, struct kit_message value)
{
    struct past *past = watch->past;
    struct child_change change;
    struct replay_command command;
    struct buffer text = {0};
    char why[WHY_BYTES] = "";
    const struct kit_message old = kit_message_first(slice_of_buffer(&watch->result));
    if (value.body.size != sizeof change) return EXIT_OK;

    /* After an upgrade, the new process reports the value again even if nothing has changed. */
    if (watch->has_value && old.number == value.number && slice_equals(old.head, value.head)) return EXIT_OK;

    memcpy(&change, value.body.data, sizeof change);
    change.position = MIN(change.position, past->replay.position - 1);
    const log_position timed_by = change.is_first ? change.position + 1 : change.position;
    const bool has_command = replay_find(&past->replay, timed_by, &command);
    watch_write_value(watch, value, has_command ? command.entry.time_ns : past->range.to.time_ns, &text);

    const struct machine_under_test *machine = past->prompt.runner.machine;
    const bool is_right =
        watch->expected != NULL && expectation_matches(machine, interaction_method(machine, &watch->query),
                                                       watch->expected, slice_of_buffer(&text), why);

    /* Only a change from right to wrong is a finding. The answer may be wrong at first simply because the data has
     * not been created yet. */
    const bool turns_wrong = watch->is_right && !is_right;
    if (turns_wrong || (watch->has_value && watch->expected == NULL))
        watch_print_change(watch, change, value, slice_of_buffer(&text));
    if (turns_wrong && !change.is_first) past->culprit = change.position;

    buffer_close(&watch->text);
    buffer_clear(&watch->result);
    kit_message_put(&watch->result, value.number, value.head, NO_BYTES);
    watch->text = text;
    watch->has_value = true;
    watch->is_right = is_right;

    if (why[0] != 0) return cli_fail(past->prompt.cli, EXIT_USAGE, "--expect", "", "%s", why);
    return turns_wrong ? EXIT_FAILED : EXIT_OK;
}

/* Print the outcome of a watch that reached the end of its range, and return the exit code. */
static int watch_print_summary(struct watch *watch)
{
    const struct kit_message value = kit_message_first(slice_of_buffer(&watch->result));
    const struct slice text = slice_of_buffer(&watch->text);
    const bool is_absent = watch_is_absent(watch, value);
    if (watch->changes == 0 && watch->query.request == KIND_SHOW && value.number != 0 && !is_absent)
        return cli_fail(watch->past->prompt.cli, EXIT_USAGE, "the address", "", "%.*s", SLICE_WHOLE(text));

    Output__Replayed *record =
        OUTPUT(Replayed, .count = watch->changes, .after = output_slice(text), .absent_after = is_absent);
    if (watch->expected != NULL)
        past_print(watch->past, "summary", 0, record, "%s",
                   watch->is_right ? "no command makes the right answer wrong"
                                   : "the answer is never right; without --expect, each change of the answer is shown");
    else if (watch->changes == 0 && is_absent)
        past_print(watch->past, "summary", 0, record,
                   "the key never exists; with --before, the line '? .list' shows what does");
    else
        past_print(watch->past, "summary", 0, record, "%s", search_count(watch->changes, "change"));

    if (watch->changes == 0 && !is_absent) watch_print_value(watch, "last", value, text);
    return watch->expected == NULL || watch->is_right ? EXIT_OK : EXIT_FAILED;
}

/* Replay from the current position while watching a key, or the payload of watch->query. */
static int watch_run(struct watch *watch, struct slice watched)
{
    struct past *past = watch->past;
    struct replay *r = &past->replay;
    int rc = 0, code = EXIT_OK;
    r->orders.watches = watch->query.kind == INTERACTION_QUERY ? CHILD_WATCHES_QUERY : CHILD_WATCHES_KEY;
    r->orders.query.kind = watch->query.request;
    strcpy(r->orders.query.client, watch->query.client);
    r->orders.watched_bytes = watched.size;
    memcpy(r->orders.watched, watched.data, watched.size);

    for (r->has_arrived = false; rc == 0 && code == EXIT_OK && !r->has_arrived && !ferror(stdout);) {
        rc = replay_advance(r, past->until);
        past->prompt.runner.machine = r->child->machine;
        struct slice values = r->answer;
        for (struct kit_message value; code == EXIT_OK && kit_message_take(&values, &value);)
            code = watch_take_value(watch, value);
    }

    if (code == EXIT_OK) code = rc != 0 ? past_fail(past, rc) : watch_print_summary(watch);
    buffer_close(&watch->result);
    buffer_close(&watch->text);
    return code;
}

/* Seek to the start of the search, and return the version that runs at its end. The user writes keys and queries for
 * that version, which may have methods that earlier versions lack. */
static int search_choose_machine(struct past *past, const struct machine_under_test **ret)
{
    int rc = past_seek(past, past->first);
    if (rc == 0) rc = replay_machine_at(&past->replay, past->until - 1, ret);
    return rc != 0 ? past_fail(past, rc) : EXIT_OK;
}

/* Parse a query in the syntax of the prompt, and watch its answer. */
static int search_line(struct past *past, const struct machine_under_test *machine, const char *flag, const char *line,
                       const char *expected)
{
    struct watch watch = {.past = past, .expected = expected};
    char why[WHY_BYTES];
    const bool is_right = line_read_query(machine, line, &watch.query, why) &&
                          (buffer_count(&watch.query.payload) <= CHILD_WATCHED_BYTES_MAX ||
                           reason_format(why, "the query has more than 32 KiB"));
    const int code = is_right ? watch_run(&watch, slice_of_buffer(&watch.query.payload))
                              : cli_fail(past->prompt.cli, EXIT_USAGE, flag, "", "%s", why);
    interaction_close(&watch.query);
    return code;
}

int search_query(struct past *past, const char *query, const char *expected)
{
    const struct machine_under_test *machine;
    const int code = search_choose_machine(past, &machine);
    return code == EXIT_OK ? search_line(past, machine, "--query", query, expected) : code;
}

int search_key(struct past *past, const char *key)
{
    const struct cli *cli = past->prompt.cli;
    const struct machine_under_test *machine;
    char bytes[LOCKSTEP_STATE_KEY_BYTES_MAX];
    struct slice watched;
    const int code = search_choose_machine(past, &machine);
    if (code != EXIT_OK) return code;

    if (machine->info.type_count == 0 && !machine->info.finds_keys)
        return cli_fail(cli, EXIT_USAGE, "--key", "--query shows each change of a query's answer",
                        "lockstep cannot see the keys of this state machine");
    if (!shown_row_key_read(key, bytes, sizeof bytes, &watched) || watched.size == 0)
        return cli_fail(cli, EXIT_USAGE, "--key", KEY_ADVICE, "'%.60s' is not a key", key);

    /* A key or a row of a managed state is read directly. An entity is watched through a Show query. */
    struct watch watch = {.past = past};
    if (machine->info.type_count == 0) return watch_run(&watch, watched);
    watch.query = (struct interaction){.kind = INTERACTION_QUERY, .request = KIND_SHOW};
    const int result =
        watch_run(&watch, KIT_ENCODE(&watch.query.payload, &(struct pb_show_request){.address = watched}));
    interaction_close(&watch.query);
    return result;
}
