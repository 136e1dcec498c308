/* SPDX-License-Identifier: Apache-2.0 */
/* probes.c - see probes.h. The table is at the end. A function that returns false has filled the violation.
 *
 * An *interaction* is one recorded command, tick or query, with its result and the state hash afterwards. A *rerun*
 * sends the interactions to a new child process under the probe's condition, such as larger batches or a restore
 * from a snapshot. Real replicas differ in exactly these conditions, so a different result means that replicas could
 * diverge. The *violation* describes the first such difference. Throughout the file, `at` is the index of an
 * interaction.
 *
 * Random choices come from an interaction's *draw*, which depends only on the seed of its script line. With a single
 * generator, removing a line would shift all later choices, and the failure would vanish during shrinking. */
#include "kit/testing/probes.h"

#include <inttypes.h>

#include "base/crc32c.h"
#include "base/text.h"
#include "kit/testing/calls.h"
#include "kit/testing/lint.h"

enum { QUERY_KEPT_ONE_IN = 4, BATCH_ENDS_ONE_IN = 32 };
enum { STALL_REJECTIONS = 16 }; /* in a row; rare even if two of three commands are rejected */
enum { SAMPLES_MAX = 8, FROZEN_INTERACTIONS = 16, EXCERPT_COLUMNS_BEFORE = 60 };

/* The script line that caused an interaction, and a random number derived from that line's seed. */
struct interaction_origin {
    size_t line_count;
    uint64_t draw;
};

/* One run of a probe. */
struct rerun {
    const struct probe *probe;
    const struct recording *recording;
    const struct interaction *interactions;
    const struct interaction_origin *origins;
    size_t count;
    const struct machine_under_test *recorded; /* the old version in an upgrade test; otherwise `machine` */
    const struct machine_under_test *machine;  /* the version under test */
    struct child_process child;
    struct child_setup setup;
    struct buffer snapshot;
    struct violation *violation;
    struct upgrade_note upgrade;
    size_t upgrade_at;          /* the old version's last interaction */
    bool has_other_timer_order; /* from then on the versions may differ with good reason */
};

/* Attribute the interactions that were added since the last call to the current line, and give each a draw. */
static void recording_add_origins(struct recording *recording, uint64_t seed)
{
    struct random random;
    random_seed(&random, seed);
    while (ITEM_COUNT(struct interaction_origin, recording->origins) < HISTORY_COUNT(recording->runner)) {
        struct interaction_origin origin = {recording->line_count, random_u64(&random)};
        kit_append(&recording->origins, BYTES_OF(origin));
    }
}

static bool recording_has_stalled(const struct recording *recording)
{
    size_t rejections = 0;
    for (size_t at = HISTORY_COUNT(recording->runner); at > 0; at--) {
        const struct interaction *interaction = &HISTORY(recording->runner)[at - 1];
        if (interaction->kind != LOCKSTEP_FROM_CLIENT) continue;
        if (!interaction_is_rejected(interaction)) return rejections >= STALL_REJECTIONS;
        rejections++;
    }
    return false;
}

static void recording_run(struct recording *recording, const struct machine_under_test *machine,
                          const struct buffer *script, bool stops_when_stalled)
{
    *recording = (struct recording){.script = script};
    bool is_alive = script_runner_open_test(&recording->runner, machine, false);
    recording_add_origins(recording, 0);

    while (is_alive && !recording->runner.has_cycle && recording->line_count < SCRIPT_COUNT(*script)) {
        recording->is_stalled = stops_when_stalled && recording_has_stalled(recording);
        if (recording->is_stalled) break;

        const struct script_line *line = &SCRIPT_LINES(*script)[recording->line_count++];
        is_alive = script_runner_run_line(&recording->runner, line->text);
        recording_add_origins(recording, line->seed);
    }
}

void recording_open(struct recording *recording, const struct machine_under_test *machine, const struct buffer *script)
{
    recording_run(recording, machine, script, false);
}

void recording_open_until_stalled(struct recording *recording, const struct machine_under_test *machine,
                                  struct buffer *script)
{
    recording_run(recording, machine, script, true);
    if (recording->is_stalled) script_truncate(script, recording->line_count);
}

void recording_close(struct recording *recording)
{
    script_runner_close(&recording->runner);
    buffer_close(&recording->origins);
}

static void rerun_use_recording(struct rerun *r, const struct recording *recording)
{
    r->recording = recording;
    r->interactions = HISTORY(recording->runner);
    r->origins = ITEMS(struct interaction_origin, recording->origins);
    r->count = HISTORY_COUNT(recording->runner);
    r->recorded = recording->runner.machine;
}

/* --- violations --- */

/* Fill in the violation. Always returns false. */
static bool rerun_report(struct rerun *r, size_t at, const char *text)
{
    *r->violation =
        (struct violation){.line_count = at < r->count ? r->origins[at].line_count : r->recording->line_count};
    snprintf(r->violation->text, sizeof r->violation->text, "%s", text);

    r->violation->is_hang = r->child.has_hung || r->recording->runner.child.has_hung;
    r->violation->is_late_use = r->child.has_used_late || r->recording->runner.child.has_used_late;
    r->violation->backtrace = r->child.machine != NULL ? r->child.backtrace : r->recording->runner.child.backtrace;
    r->violation->upgrade = r->upgrade;
    if (at == r->upgrade_at) r->violation->upgrade.cause = NULL; /* the upgrade itself has failed */
    return false;
}

static bool excerpt_is_plain(char byte)
{
    return byte >= ' ' && byte <= '~';
}

/* Show a line of the bytes, from a little before the first difference. */
static void excerpt_write(char *to, size_t capacity, struct slice bytes, size_t difference)
{
    size_t at = difference;
    for (size_t columns = 0; at > 0 && bytes.data[at - 1] != '\n' && columns < EXCERPT_COLUMNS_BEFORE; at--)
        columns += excerpt_is_plain(bytes.data[at - 1]) ? 1 : strlen("\\x00");

    if (at == bytes.size)
        text_append(to, capacity, "(nothing)");
    else if (at > 0 && bytes.data[at - 1] != '\n')
        text_append(to, capacity, "...");

    for (; at < bytes.size && strlen(to) + 1 < capacity && (at <= difference || bytes.data[at] != '\n'); at++) {
        text_append(to, capacity, excerpt_is_plain(bytes.data[at]) ? "%c" : "\\x%02x", (uint8_t)bytes.data[at]);
    }
}

/* Compare two byte strings. If they differ, report `text` with an excerpt of each around the first difference. */
static bool rerun_expect(struct rerun *r, size_t at, const char *text, struct slice expected, struct slice found)
{
    size_t same = 0;
    if (slice_equals(expected, found)) return true;

    while (same < expected.size && same < found.size && expected.data[same] == found.data[same]) same++;
    rerun_report(r, at, text);
    excerpt_write(r->violation->expected, sizeof r->violation->expected, expected, same);
    excerpt_write(r->violation->found, sizeof r->violation->found, found, same);
    return false;
}

/* --- comparing --- */

static bool results_are_equal(struct kit_message a, struct kit_message b)
{
    return a.number == b.number && slice_equals(a.head, b.head) && slice_equals(a.body, b.body);
}

static struct slice result_format(struct buffer *to, struct kit_message result)
{
    if (result.number != 0) kit_print(to, "refused (code %d): ", result.number);
    kit_append(to, result.head);
    for (struct kit_message event; kit_message_take(&result.body, &event);) {
        const struct slice parts[] = {slice_of("\n"), event.head, slice_of(" "), event.body};
        for (size_t i = 0; i < sizeof parts / sizeof parts[0]; i++) kit_append(to, parts[i]);
    }
    return slice_of_buffer(to);
}

/* Whether each type of the old version has the same fields in the new version. */
static bool versions_share_records(const struct machine_info *old, const struct machine_info *new)
{
    for (const struct type_info *a = old->types; a < old->types + old->type_count; a++)
        for (const struct type_info *b = new->types; b < new->types + new->type_count; b++)
            if (strcmp(a->name, b->name) == 0 && !layout_equal(&a->record, &b->record)) return false;
    return true;
}

/* Timers with equal due times fire in the order of their types. */
static bool versions_share_timer_order(const struct machine_info *old, const struct machine_info *new)
{
    for (uint32_t i = 0; i < old->type_count; i++)
        if (strcmp(old->types[i].name, new->types[i].name) != 0) return false;
    return true;
}

/* Remove the differences that merely adding a field or a rule causes: records as text, and the runtime's own
 * rejections, which list the rules. */
static void result_mask(const struct rerun *r, size_t at, struct kit_message *result, struct buffer *scratch)
{
    bool keeps_records = versions_share_records(&r->recorded->info, &r->machine->info);
    const struct interaction *interaction = &r->interactions[at];
    const bool is_direct_query = interaction->kind == INTERACTION_QUERY && interaction->deferred_by == 0;
    if (result->number >= LOCKSTEP_NO_RULE || is_direct_query || interaction->request == KIND_FINISH)
        result->head = NO_BYTES;

    for (struct kit_message event; keeps_records && kit_message_take(&result->body, &event);) {
        struct pb_dead_letter dead_letter;
        struct buffer masked = {0};
        if (event_read_dead_letter(event, &dead_letter)) {
            dead_letter.why = NO_BYTES;
            event.body = KIT_ENCODE(&masked, &dead_letter);
        }
        kit_message_put(scratch, 0, event.head, event.body);
        buffer_close(&masked);
    }

    result->body = slice_of_buffer(scratch);
}

/* Whether both lists have events of the same names, but in another order. */
static bool events_are_reordered(struct slice these, struct slice those)
{
    /* A sum of checksums does not depend on the order. */
    uint32_t balance = 0;
    bool differs = false;
    for (struct kit_message a, b; kit_message_take(&these, &a);) {
        if (!kit_message_take(&those, &b)) return false;
        differs |= !slice_equals(a.head, b.head);
        balance += crc32c(a.head.data, a.head.size) - crc32c(b.head.data, b.head.size);
    }
    return differs && balance == 0 && those.size == 0;
}

/* Compare the results of a call as JSON. Other differences, such as in events, are left to the comparison of the
 * bytes. */
static bool rerun_compare_responses(struct rerun *r, size_t at, struct kit_message expected, struct kit_message found)
{
    const struct service_method *method = interaction_method(r->recorded, &r->interactions[at]);
    struct buffer texts[2] = {0};
    if (method == NULL || results_are_equal(expected, found)) return true;

    call_result_write(r->recorded, method, expected, &texts[0]);
    call_result_write(r->recorded, method, found, &texts[1]);
    bool is_same = rerun_expect(r, at, "the response differs", slice_of_buffer(&texts[0]), slice_of_buffer(&texts[1]));
    buffer_close(&texts[0]);
    buffer_close(&texts[1]);
    return is_same;
}

/* Compare a result with the recorded one. Between two versions of entities, differences that follow from a
 * compatible schema change are ignored. */
static bool rerun_compare_result(struct rerun *r, size_t at, struct kit_message found)
{
    struct kit_message expected = interaction_result(&r->interactions[at]);
    struct buffer buffers[6] = {0};
    if (!rerun_compare_responses(r, at, expected, found)) return false;

    if (r->child.machine != r->recorded && r->recorded->info.type_count > 0) {
        /* Once timers with equal due times have fired in another order, the two versions may legitimately differ. */
        r->has_other_timer_order |= r->interactions[at].kind == LOCKSTEP_TICK &&
                                    !versions_share_timer_order(&r->recorded->info, &r->machine->info) &&
                                    events_are_reordered(expected.body, found.body);
        if (r->has_other_timer_order) return true;
        result_mask(r, at, &expected, &buffers[0]);
        result_mask(r, at, &found, &buffers[1]);
    }

    /* Convert to the readable notation only if there is a difference to show. */
    if (!results_are_equal(expected, found)) {
        expected = interaction_show(r->recorded, &r->interactions[at], expected, &buffers[4]);
        found = interaction_show(r->recorded, &r->interactions[at], found, &buffers[5]);
    }

    /* A different reply is the clearer symptom, so show the events only if the replies are equal. */
    bool has_same_reply = expected.number == found.number && slice_equals(expected.head, found.head);
    if (!has_same_reply) expected.body = found.body = NO_BYTES;
    const bool blames_event = has_same_reply && r->interactions[at].kind != INTERACTION_QUERY;
    bool is_same = rerun_expect(r, at, blames_event ? "an event differs" : "the reply differs",
                                result_format(&buffers[2], expected), result_format(&buffers[3], found));

    for (size_t i = 0; i < sizeof buffers / sizeof buffers[0]; i++) buffer_close(&buffers[i]);
    return is_same;
}

/* All due times up to the next nanosecond mean "immediately", and compare as equal. */
static struct slice child_state_format(char to[128], const struct child_state *state, uint64_t now_ns)
{
    snprintf(to, 128, "hash %016" PRIx64 "%016" PRIx64 "\ndue_ns %" PRIu64, state->hash.high, state->hash.low,
             state->due_ns > now_ns ? state->due_ns : now_ns + 1);
    return slice_of(to);
}

/* Compare the child's state hash and next due time with the expected ones. */
static bool rerun_expect_state(struct rerun *r, size_t at, const struct child_state *expected)
{
    const struct child_state *found = &r->child.state;
    uint64_t now_ns = r->interactions[at].stamp.time_ns;

    /* For a managed state machine, the puts explain a difference better than two hashes do. */
    if (!slice_equals(BYTES_OF(expected->hash), BYTES_OF(found->hash))) {
        const struct slice expected_puts = {expected->report.puts, expected->report.puts_bytes};
        const struct slice found_puts = {found->report.puts, found->report.puts_bytes};
        if (!rerun_expect(r, at, "a key or a value differs", expected_puts, found_puts)) return false;
    }

    char texts[2][128];
    return rerun_expect(r, at, "the state differs", child_state_format(texts[0], expected, now_ns),
                        child_state_format(texts[1], found, now_ns));
}

/* Each version may compute its hash differently, so hashes are compared only within a version. */
static bool rerun_compare_state(struct rerun *r, size_t at)
{
    return r->child.machine != r->recorded || rerun_expect_state(r, at, &r->interactions[at].state);
}

/* --- the steps of probes; `at` is the interaction that a violation names --- */

/* Check the outcome of a call to the child: report a failed call or a broken invariant as a violation. */
static bool rerun_check(struct rerun *r, size_t at, bool has_worked)
{
    char text[sizeof r->violation->text] = "";
    if (!has_worked) return rerun_report(r, at, r->child.failure);
    return child_state_keeps_invariant(&r->child.state, text, sizeof text) || rerun_report(r, at, text);
}

static bool rerun_start(struct rerun *r, size_t at, const struct machine_under_test *machine)
{
    return rerun_check(r, at, child_process_start(&r->child, machine, r->setup));
}

/* Send the interactions in [first, end) as one batch, without comparing the results. */
static bool rerun_send(struct rerun *r, size_t first, size_t end)
{
    return rerun_check(r, end - 1, interactions_send(&r->child, &r->interactions[first], end - first));
}

/* Send the interactions in [first, end) as one batch, and compare each result and the final state. */
static bool rerun_batch(struct rerun *r, size_t first, size_t end)
{
    if (!rerun_send(r, first, end)) return false;

    struct slice results = r->child.answer;
    for (size_t at = first; at < end; at++) {
        struct kit_message result = kit_message_first(NO_BYTES);
        if (at > first && r->interactions[at].kind == INTERACTION_QUERY)
            continue; /* not sent: a batch has only commands */
        (void)kit_message_take(&results, &result);
        if (!rerun_compare_result(r, at, result)) return false;
    }

    return rerun_compare_state(r, end - 1);
}

/* Send and compare the interactions in [first, end) one at a time, as the recording did. */
static bool rerun_singly(struct rerun *r, size_t first, size_t end)
{
    while (first < end && rerun_batch(r, first, first + 1)) first++;
    return first == end;
}

/* Return the likely reason why an upgrade left the map of a managed state machine unchanged. */
static const char *upgrade_explain(const struct machine_info *old, const struct machine_info *new)
{
    if (strcmp(old->version, new->version) == 0)
        return "both files have the same version text, so convert() does not run";
    return new->has_convert ? "convert() has changed nothing" : "the new version has no convert()";
}

/* Write the frozen state as a snapshot, and restore that into a new instance of the version under test. */
static bool rerun_restore_snapshot(struct rerun *r, size_t at, bool changes_process)
{
    const struct machine_under_test *writer = r->child.machine;
    if (!rerun_check(r, at, child_process_write(&r->child, NULL))) return false;
    buffer_clear(&r->snapshot);
    kit_append(&r->snapshot, r->child.answer);

    const struct lockstep_hash before = r->child.state.hash;
    bool has_worked = (!changes_process || child_process_load(&r->child, r->machine, r->setup)) &&
                      child_process_restore(&r->child, writer, slice_of_buffer(&r->snapshot));

    if (writer != r->machine) {
        r->upgrade = (struct upgrade_note){.has_happened = true, .line_count = r->origins[at].line_count};
        r->upgrade_at = at;
        /* lockstep computes the hash of a managed state machine, so here two versions can be compared. */
        if (writer->info.is_managed && slice_equals(BYTES_OF(before), BYTES_OF(r->child.state.hash)))
            r->upgrade.cause = upgrade_explain(&writer->info, &r->machine->info);
    }
    return rerun_check(r, at, has_worked);
}

/* Whether to take one of `snapshots` snapshots after this interaction. The interactions with the lowest draws are
 * chosen. Removing other lines cannot lower an interaction's rank, so the snapshot that exposed a failure stays in
 * place during shrinking. */
static bool rerun_has_snapshot(const struct rerun *r, size_t at, unsigned snapshots)
{
    unsigned lower = 0;
    for (size_t i = 0; i < r->count && lower < snapshots; i++) lower += r->origins[i].draw < r->origins[at].draw;
    return lower < snapshots;
}

/* Whether this interaction is a query that the rerun leaves out. Omitting queries exposes one that changes the
 * state. Some are kept, because without hash() only a query's answer can show that change. */
static bool rerun_omits_query(const struct rerun *r, size_t at)
{
    return r->interactions[at].kind == INTERACTION_QUERY && at + 1 < r->count &&
           r->origins[at].draw % QUERY_KEPT_ONE_IN != 0;
}

static bool rerun_report_fault(struct rerun *r, size_t at, const char *type)
{
    char text[2 * WHY_BYTES] = "";
    interaction_explain_fault(&r->interactions[at], type, text, sizeof text);
    return rerun_report(r, at, text);
}

/* --- the probes --- */

/* Except for probe_timers(), the probes up to probe_cycles() only inspect the recording, and start no process. */
static bool probe_crashes(struct rerun *r)
{
    const struct child_process *child = &r->recording->runner.child;
    return child->pid != 0 || rerun_report(r, r->count, child->failure);
}

/* Fail if the guard recorded the kind of mistake that this probe looks for. */
static bool probe_guard(struct rerun *r)
{
    for (size_t at = 0; at < r->count; at++)
        if (r->interactions[at].state.report.mistake == r->probe->mistake)
            return rerun_report(r, at, r->interactions[at].state.report.text);
    return true;
}

/* After a jump, a correct timer may need any number of immediate ticks to catch up on its missed periods. So look only
 * at the lines before the first jump that the author has not written. */
static bool rerun_timers_come_to_rest(struct rerun *r)
{
    const struct buffer *script = r->recording->script;
    size_t line_count = 0;
    while (line_count < SCRIPT_COUNT(*script) && !SCRIPT_LINES(*script)[line_count].was_wait) line_count++;

    for (size_t at = 0; at < r->count && r->origins[at].line_count <= line_count; at++) {
        const struct guard_report *report = &r->interactions[at].state.report;
        if (report->mistake == MISTAKE_ENDLESS_TIMER) return rerun_report(r, at, report->text);
    }
    return true;
}

/* Repeat the recording up to its last tick with shifted positions (shared_position.h). No cluster shifts them, so only
 * the guard's report counts, and no other difference or failure. */
static bool rerun_timers_have_own_keys(struct rerun *r)
{
    size_t end = r->count;
    while (end > 0 && r->interactions[end - 1].kind != LOCKSTEP_TICK) end--;
    if (end == 0 || !child_process_start(&r->child, r->recorded, r->setup)) return true;

    for (size_t at = 0; at < end; at++) {
        if (r->interactions[at].kind == INTERACTION_QUERY) continue;
        if (!interactions_send(&r->child, &r->interactions[at], 1)) break;

        const struct guard_report *report = &r->child.state.report;
        if (report->mistake == MISTAKE_TICK) return rerun_report(r, at, report->text);
    }
    return true;
}

static bool probe_timers(struct rerun *r)
{
    return probe_guard(r) && rerun_timers_come_to_rest(r) && rerun_timers_have_own_keys(r);
}

/* Fail if a service method returned an invalid message or status. */
static bool probe_responses(struct rerun *r)
{
    for (size_t at = 0; at < r->count; at++) {
        const struct service_method *method = interaction_method(r->recorded, &r->interactions[at]);
        struct buffer ignored = {0};
        char why[WHY_BYTES];

        /* A node rejects a malformed request before the state machine sees the call (SV25). */
        if (method == NULL || !interaction_is_well_formed(method, &r->interactions[at])) continue;

        bool is_valid =
            call_responses_write(r->recorded, method, interaction_result(&r->interactions[at]), &ignored, why);
        buffer_close(&ignored);
        if (!is_valid) return rerun_report(r, at, why);
    }
    return true;
}

/* Fail if a handler of an entity had a fault. The runtime contains such a fault, so no crash shows it. */
static bool probe_faults(struct rerun *r)
{
    for (size_t at = 0; at < r->count; at++) {
        const struct interaction *interaction = &r->interactions[at];
        const struct kit_message result = interaction_result(interaction);
        if (interaction->state.faulty_type[0] != 0) return rerun_report_fault(r, at, interaction->state.faulty_type);
        if (interaction->kind == INTERACTION_QUERY && result.number == LOCKSTEP_FAULTED)
            return rerun_report_fault(r, at, "a query");
    }
    return true;
}

/* Fail if a handler of a managed state machine failed with an exception. A client sees that in its reply; for a
 * timer or a job, the only trace is a dead letter. */
static bool probe_exceptions(struct rerun *r)
{
    for (size_t at = 0; at < r->count; at++) {
        struct kit_message result = interaction_result(&r->interactions[at]);
        struct slice why = result.number == LOCKSTEP_FAULTED ? result.head : slice_of("");
        struct pb_dead_letter dead_letter;
        char text[4 * WHY_BYTES];

        for (struct kit_message event;
             r->interactions[at].kind != INTERACTION_QUERY && kit_message_take(&result.body, &event);)
            if (event_read_dead_letter(event, &dead_letter) && dead_letter.message.code == LOCKSTEP_FAULTED)
                why = dead_letter.why;

        snprintf(text, sizeof text, "a handler fails: %.*s", SLICE_WHOLE(why));
        if (why.size == 0) continue;

        (void)rerun_report(r, at, text);
        r->violation->backtrace = r->interactions[at].state.exception;
        return false;
    }
    return true;
}

/* Fail if an entity sent a message that is malformed or uses an unknown name. No retry could deliver such a message. */
static bool probe_addresses(struct rerun *r)
{
    for (size_t at = 0; at < r->count; at++) {
        struct slice events = interaction_result(&r->interactions[at]).body;
        struct pb_dead_letter dead_letter;
        char text[2 * WHY_BYTES];
        for (struct kit_message event; kit_message_take(&events, &event);) {
            const struct pb_kept_message *kept = &dead_letter.message;
            if (!event_read_dead_letter(event, &dead_letter) || kept->from.size == 0) continue;
            if (kept->code != LOCKSTEP_MALFORMED && kept->code != LOCKSTEP_NO_SUCH_NAME) continue;

            snprintf(text, sizeof text, "a message of %.*s can never arrive: %.*s", SLICE_SHOWN(kept->from),
                     SLICE_WHOLE(dead_letter.why));
            return rerun_report(r, at, text);
        }
    }
    return true;
}

/* Fail if the runtime had to cut off an endless exchange of messages. */
static bool probe_cycles(struct rerun *r)
{
    for (size_t at = 0; r->recording->runner.has_cycle && at < r->count; at++) {
        struct pb_dead_letter dead_letter;
        char text[3 * WHY_BYTES];
        if (!interaction_find_cycle(&r->interactions[at], &dead_letter)) continue;
        snprintf(text, sizeof text, "%.*s still sends `%.*s` to %.*s: %.*s", SLICE_SHOWN(dead_letter.message.from),
                 SLICE_WHOLE(dead_letter.message.message), SLICE_SHOWN(dead_letter.message.to),
                 SLICE_WHOLE(dead_letter.why));
        return rerun_report(r, at, text);
    }
    return true;
}

/* Repeat the recording unchanged. The changed condition is the new process, or comes from the probe's `setup`. */
static bool probe_repeat(struct rerun *r)
{
    return rerun_start(r, 0, r->machine) && rerun_singly(r, 0, r->count);
}

static bool probe_poison(struct rerun *r)
{
    /* Set the lowest bit, because a seed of 0 would turn poisoning off. */
    r->setup.poison_seed = r->count > 0 ? r->origins[r->count - 1].draw | 1 : 1;
    return probe_repeat(r);
}

/* Repeat the recording with most queries omitted. In a cluster, each query runs on only one replica. */
static bool probe_queries(struct rerun *r)
{
    bool passes = rerun_start(r, 0, r->machine);

    for (size_t at = 0; passes && at < r->count; at++) {
        /* The state before the query must equal the recorded state after the query. */
        if (r->interactions[at].kind == INTERACTION_QUERY && !rerun_compare_state(r, at)) return false;
        if (!rerun_omits_query(r, at)) passes = rerun_singly(r, at, at + 1);
    }
    return passes;
}

/* Repeat the recording with each query interrupted at a random poll, and then run again (H9). Early polls are more
 * likely, because a script's state is small. */
static bool probe_interrupts(struct rerun *r)
{
    enum { POLL_BITS_MAX = 8 };
    bool passes = rerun_start(r, 0, r->machine);

    for (size_t at = 0; passes && at < r->count; at++) {
        struct random random;
        random_seed(&random, r->origins[at].draw);

        const uint64_t poll_bits = random_chance(&random, 1, 2) ? 0 : random_between(&random, 1, POLL_BITS_MAX);
        r->child.page->setup.interrupted_poll = random_between(&random, 1, UINT64_C(1) << poll_bits);
        passes = rerun_singly(r, at, at + 1);
    }
    return passes;
}

/* A batch ends at random, or before a query that is not omitted. A query runs alone. */
static size_t rerun_batch_end(const struct rerun *r, size_t first)
{
    if (r->interactions[first].kind == INTERACTION_QUERY) return first + 1;

    for (size_t end = first + 1; end < r->count; end++) {
        const bool is_query = r->interactions[end].kind == INTERACTION_QUERY;
        if (is_query && !rerun_omits_query(r, end)) return end;
        if (!is_query && r->origins[end].draw % BATCH_ENDS_ONE_IN == 0) return end;
    }
    return r->count;
}

/* Repeat the recording in batches of random size. A replica that catches up gets larger batches than the leader did. */
static bool probe_batches(struct rerun *r)
{
    bool passes = rerun_start(r, 0, r->machine);
    for (size_t first = 0, end; passes && first < r->count; first = end) {
        end = rerun_batch_end(r, first);
        passes = rerun_batch(r, first, end);
    }
    return passes;
}

/* Repeat the recording, and replace the state machine with a restored snapshot at a few places. State that the
 * snapshot lacks shows up in the hash, or in a later result. */
static bool probe_snapshots(struct rerun *r)
{
    const struct probe *probe = r->probe;
    bool passes = rerun_start(r, 0, r->recorded);

    for (size_t at = 0; passes && at < r->count; at++) {
        passes = rerun_singly(r, at, at + 1);
        if (!passes || !rerun_has_snapshot(r, at, probe->snapshots)) continue;

        /* Apply more commands between freezing and writing. The restored state must not contain them. */
        size_t end = at + probe->frozen_interactions < r->count ? at + probe->frozen_interactions + 1 : r->count;
        if (!rerun_check(r, at, child_process_freeze(&r->child))) return false;
        if (!rerun_singly(r, at + 1, end)) return false;
        passes = rerun_restore_snapshot(r, at, probe->changes_process) && rerun_compare_state(r, at);
    }
    return passes;
}

/* Add the lines of all entities to the buffer. While messages wait, the entities are not final, and may differ. */
static bool rerun_list(struct rerun *r, size_t at, struct buffer *to, bool *has_waiting)
{
    struct pb_list_response page = {.next = NO_BYTES};
    *has_waiting |= child_process_usage(&r->child).waiting_messages > 0;

    do {
        if (!child_process_call(&r->child, KIND_LIST, &(struct pb_list_request){.page = page.next}, &page))
            return rerun_check(r, at, false);
        for (struct pb_entity entity; pb_next(&page.entities, &entity);)
            kit_print(to, "%.*s %.*s %s %" PRIu64 " %.*s\n", SLICE_WHOLE(entity.address), SLICE_WHOLE(entity.phase),
                      entity.stopped ? "stopped" : "running", entity.timer_ns, SLICE_WHOLE(entity.record));
    } while (page.next.size > 0);
    return true;
}

/* Shuffle the messages, except between the same two entities. Another order gives jobs and dead letters other
 * ids, which is not a mistake. So when the hash differs, compare only the entities. */
static bool probe_order(struct rerun *r)
{
    struct buffer mixed = {0}, in_order = {0};
    unsigned comparisons = 0;
    bool passes = rerun_start(r, 0, r->machine);

    for (size_t at = 0; passes && at < r->count && comparisons < SAMPLES_MAX; at++) {
        r->child.page->setup.mix_seed = r->origins[at].draw;
        passes = rerun_send(r, at, at + 1);
        if (!passes || slice_equals(BYTES_OF(r->child.state.hash), BYTES_OF(r->interactions[at].state.hash))) continue;

        comparisons++;
        bool has_waiting = false;
        passes = rerun_list(r, at, &mixed, &has_waiting);

        /* Continue in a process with the default order, because later commands refer to the recorded ids. */
        if (passes) passes = rerun_start(r, at, r->machine) && rerun_singly(r, 0, at + 1);
        if (passes) passes = rerun_list(r, at, &in_order, &has_waiting);
        if (passes && !has_waiting)
            passes = rerun_expect(r, at, "an entity differs", slice_of_buffer(&in_order), slice_of_buffer(&mixed));

        buffer_close(&mixed);
        buffer_close(&in_order);
    }
    return passes;
}

/* --- rollbacks by the quota ---
 * The runtime rolls back a call that exceeds the quota after the handler has returned, so the state machine cannot
 * notice. One process runs the script with such rollbacks. A second process plays a replica that has restarted since,
 * and therefore has no trace of them in its memory. */

enum { QUOTA_RESTARTS_MAX = 3 };
enum { QUOTA_SEED_EXHAUSTS = 1, QUOTA_SEED_RETRIES = 2 }; /* bits of a line's seed */

/* A line has run under an exhausted quota between these two interactions. */
struct quota_span {
    size_t lowered_at, restored_at;
};

static bool quota_set(struct script_runner *runner, uint64_t bytes)
{
    struct buffer request = {0};
    bool is_alive =
        script_runner_operate(runner, KIND_SET_LIMITS, KIT_ENCODE(&request, &(struct pb_limits){.quota = bytes}));
    buffer_close(&request);
    return is_alive;
}

/* The line's seed makes the choices, so they stay the same while the script is shrunk. */
static bool quota_run_line(struct script_runner *runner, const struct script_line *line, struct buffer *spans)
{
    const bool is_query_or_operator = line->text[0] == '?' || line->text[0] == '!';
    const bool exhausts_quota = (line->seed & QUOTA_SEED_EXHAUSTS) != 0;
    const bool retries = (line->seed & QUOTA_SEED_RETRIES) != 0;
    if (is_query_or_operator || !exhausts_quota) return script_runner_run_line(runner, line->text);

    const uint64_t quota_bytes = child_process_usage(&runner->child).quota;
    struct quota_span span = {.lowered_at = HISTORY_COUNT(*runner)};
    if (!quota_set(runner, 1)) return false;

    /* Let time jump. Otherwise a timer that is rolled back would be retried throughout a long pause. */
    const uint32_t ticks_left = runner->ticks_left;
    runner->ticks_left = 0;
    if (!script_runner_run_line(runner, line->text)) return false;
    runner->ticks_left = ticks_left;
    span.restored_at = HISTORY_COUNT(*runner);
    kit_append(spans, BYTES_OF(span));

    if (!quota_set(runner, quota_bytes)) return false;
    return !retries || script_runner_run_line(runner, line->text);
}

/* Repeat a span so that no rolled-back call leaves a trace. A rejected command is omitted, which is cheap. A tick or a
 * worker's answer changes the state even if its handler is rolled back, so those need a real restart. */
static bool quota_repeat_span(struct rerun *r, struct quota_span span, unsigned *restarts_left)
{
    bool needs_restart = false;
    for (size_t at = span.lowered_at + 1; at < span.restored_at; at++) {
        const struct interaction *call = &r->interactions[at];
        const bool is_command =
            call->kind == LOCKSTEP_FROM_CLIENT && (call->request == KIND_PLAIN || call->request == KIND_CALL);
        const bool keeps_state = slice_equals(BYTES_OF(call->state.hash), BYTES_OF(r->child.state.hash));
        if (is_command && keeps_state && interaction_result(call).number != 0) {
            /* Setting the same quota again changes nothing, and fills the command's position in the log. */
            struct interaction filler = r->interactions[span.lowered_at];
            filler.stamp = call->stamp;
            if (!rerun_check(r, at, interactions_send(&r->child, &filler, 1))) return false;
            continue;
        }

        if (!rerun_singly(r, at, at + 1)) return false;
        needs_restart |= !is_command && !keeps_state;
    }

    if (!rerun_singly(r, span.restored_at, span.restored_at + 1)) return false;
    if (!needs_restart || *restarts_left == 0) return true;

    --*restarts_left;
    return rerun_check(r, span.restored_at, child_process_freeze(&r->child)) &&
           rerun_restore_snapshot(r, span.restored_at, true);
}

/* Repeat the recording of probe_quota() in the process that must not see the rollbacks. */
static bool quota_repeat(struct rerun *r, const struct buffer *spans)
{
    unsigned restarts_left = QUOTA_RESTARTS_MAX;
    size_t at = 0;
    if (!rerun_start(r, 0, r->machine)) return false;

    for (size_t i = 0; i < ITEM_COUNT(struct quota_span, *spans); i++) {
        const struct quota_span span = ITEMS(struct quota_span, *spans)[i];
        if (!rerun_singly(r, at, span.lowered_at + 1) || !quota_repeat_span(r, span, &restarts_left)) return false;
        at = span.restored_at + 1;
    }
    return rerun_singly(r, at, r->count);
}

/* The script does not show the changes of the quota, so the report names their lines. */
static void quota_explain(const struct rerun *r, const struct buffer *spans)
{
    struct violation *violation = r->violation;
    for (size_t i = 0; i < ITEM_COUNT(struct quota_span, *spans); i++) {
        const size_t lowered_at = ITEMS(struct quota_span, *spans)[i].lowered_at;
        const size_t line = r->origins[lowered_at].line_count;
        if (line > violation->line_count) break;

        const bool is_retried = (SCRIPT_LINES(*r->recording->script)[line - 1].seed & QUOTA_SEED_RETRIES) != 0;
        text_append(violation->text, sizeof violation->text, "; line %zu ran with the quota exhausted%s", line,
                    is_retried ? ", and then again" : "");
    }
}

/* Make a second recording in which some lines run with an exhausted quota, and compare a rerun with that recording. */
static bool probe_quota(struct rerun *r)
{
    const struct recording *original = r->recording;
    struct recording recording = {.script = original->script};
    struct buffer spans = {0};

    bool is_alive = script_runner_open_test(&recording.runner, r->machine, false);
    while (is_alive && recording.line_count < original->line_count) {
        const struct script_line *line = &SCRIPT_LINES(*recording.script)[recording.line_count++];
        is_alive = quota_run_line(&recording.runner, line, &spans);
        recording_add_origins(&recording, line->seed);
    }

    rerun_use_recording(r, &recording);
    bool passes = probe_crashes(r) && quota_repeat(r, &spans);
    if (!passes) quota_explain(r, &spans);
    rerun_use_recording(r, original);

    buffer_close(&spans);
    recording_close(&recording);
    return passes;
}

/* --- the probes of limits, delays and upgrades --- */

static bool probe_limits(struct rerun *r)
{
    return limits_hold(r->recording, r->violation);
}

static bool probe_delays(struct rerun *r)
{
    return delays_are_tolerated(r->recording, r->violation);
}

/* Upgrade at a random place, and check that the new version neither fails nor breaks its invariant. The answers may
 * change on purpose, so separate probes compare them. */
static bool probe_upgrade(struct rerun *r)
{
    bool passes = rerun_start(r, 0, r->recorded);
    for (size_t at = 0; passes && at < r->count; at++) {
        passes = rerun_send(r, at, at + 1);
        if (passes && rerun_has_snapshot(r, at, 1))
            passes = rerun_check(r, at, child_process_freeze(&r->child)) && rerun_restore_snapshot(r, at, true);
    }
    return passes;
}

/* Run all of the recording, which is not empty, in the old version, and upgrade then. */
static bool rerun_upgrade_at_end(struct rerun *r)
{
    const size_t at = r->count - 1;
    bool passes = rerun_start(r, 0, r->recorded);
    for (size_t i = 0; passes && i < r->count; i++) passes = rerun_send(r, i, i + 1);

    return passes && rerun_check(r, at, child_process_freeze(&r->child)) && rerun_restore_snapshot(r, at, true);
}

/* Fail where the dry run of a cluster with the same rows would need a confirmation. */
static bool probe_stored_rows(struct rerun *r)
{
    if (r->count == 0 || r->machine->declarations->table_count + r->recorded->declarations->table_count == 0)
        return true;
    if (!rerun_upgrade_at_end(r)) return false;

    struct finding risk;
    return !findings_get(r->child.channel.findings, FINDING_RISK, 0, &risk) || rerun_report(r, r->count - 1, risk.text);
}

/* Check that convert() is deterministic, by converting the old version's final state in two processes. */
static bool probe_convert_twice(struct rerun *r)
{
    if (r->count == 0) return true;
    size_t at = r->count - 1;
    if (!rerun_upgrade_at_end(r)) return false;

    const struct child_state first = r->child.state;
    if (first.report.mistake == MISTAKE_POINTER) return rerun_report(r, at, first.report.text);

    /* Convert the same snapshot again, in a process with poisoned memory. */
    r->setup.poison_seed = r->origins[at].draw | 1;
    const bool has_converted = child_process_load(&r->child, r->machine, r->setup) &&
                               child_process_restore(&r->child, r->recorded, slice_of_buffer(&r->snapshot));
    return rerun_check(r, at, has_converted) && rerun_expect_state(r, at, &first);
}

static const char go_nondeterminism[] =
    "The state machine is not deterministic. It probably depends on the order of a map, also inside a Struct or a\n"
    "dependency, or uses an address, a clock or random numbers. Sort the keys with slices.Sorted(maps.Keys(m)),\n"
    "encode messages with lockstep.Marshal(), format no pointers, and take the time from tx.Now().";
static const char go_package_variable[] =
    "A part of the state is outside the map, probably in a package variable such as a cache. Such a variable is lost\n"
    "at a restart, and keeps the changes of a call that is rolled back. Keep all state in keys or tables.";

const struct probe probes[] = {
    {"crashes", "one command after the other",
     "In a cluster, such a call blocks all clients while the state machine restarts. Reject invalid input instead.", 0,
     .passes = probe_crashes},
    {"pointers", "the bytes from the map are only read",
     "The bytes from lockstep_get() and lockstep_next() are read-only. In a cluster, such a write stops all\n"
     "snapshots. Copy the bytes, change the copy, and call lockstep_put().",
     NEEDS_MANAGED, .passes = probe_guard, .mistake = MISTAKE_POINTER},
    {"queries", "query() changes nothing",
     "A query may not change the map, a timer or a job, nor emit an event; such a query is rejected with\n"
     "code 1008. query() must return 0, or a code of 1 to 999.",
     NEEDS_MANAGED, .passes = probe_guard, .mistake = MISTAKE_QUERY},
    {"timers", "each timer's call succeeds, and the timers come to rest",
     "In a cluster, a rejected timer becomes a dead letter, and a timer that always sets itself for the past keeps\n"
     "the log busy. Timers that are due together share a position. If all this is intended, add --skip timers.",
     NEEDS_MANAGED, .passes = probe_timers, .mistake = MISTAKE_TICK, .setup.shifts_positions = true},
    {"faults", "no handler fails with an exception",
     "In a cluster, the command is rejected with code 1002, and a timer becomes a dead letter. Reject invalid input\n"
     "instead. If the fault is intended, add --skip faults.",
     NEEDS_MANAGED, .passes = probe_exceptions},
    {"responses", "each call ends with a valid message or a status",
     "A client gets an error instead. Reply with the encoded message that the .proto file names, and put only\n"
     "UTF-8 into its strings. Reject with a status of 1 to 16. Only a stream may send twice, or resume.",
     NEEDS_SERVICE, .passes = probe_responses},
    {"faults", "every turn of a handler",
     "A fault is a mistake of the behaviour. For a wrong message, return lockstep_refuse() with a code of 1 to 999.\n"
     "If the fault is intended, add --skip faults.",
     NEEDS_ENTITIES, .passes = probe_faults},
    {"addresses", "every message between entities", "Check the type and the message in LOCKSTEP_TELL.", NEEDS_ENTITIES,
     .passes = probe_addresses},
    {"cycles", "the messages of each command and timer come to an end",
     "Entities probably answer each other without end. In a cluster, that takes 1,000,000 turns and leaves "
     "dead letters.\n"
     "If so many messages are intended, add --skip cycles.",
     NEEDS_ENTITIES, .passes = probe_cycles},
    {"processes", "in a second process",
     "The state machine is not deterministic. It probably uses an address, the order of a hash map, a clock,\n"
     "random numbers, or bytes that it has not written, such as a struct's padding.\n"
     "Take the time from time_ns, seed random numbers with the position, and clear structs with memset().",
     0, .passes = probe_repeat, .setup.has_wrong_clock = true, .go_advice = go_nondeterminism},
    {"processes", "with other bytes in unused memory",
     "The state machine probably reads memory that it has not written: an uninitialised variable, padding, a freed "
     "block,\n"
     "or the byte after a payload, which is not NUL-terminated. Or it sorts by addresses, or calls rand().",
     NEEDS_PLAIN | NEEDS_ENTITIES, .passes = probe_poison},
    {"processes", "with other bytes in unused memory",
     "The state machine probably uses bytes that it has not written: a struct's padding, the rest of an array, or a\n"
     "variable without a value. Clear them with memset(). Commands and values are not NUL-terminated, so read texts\n"
     "with lockstep_string(). The state machine may also call rand().",
     NEEDS_MANAGED, .passes = probe_poison, .go_advice = go_nondeterminism},
    {"invariant", "the invariant holds after every command and tick",
     "The commands lead to a state that the invariant forbids, or the invariant itself has a mistake. The invariant\n"
     "must only read.",
     NEEDS_INVARIANT, .passes = probe_repeat, .setup.checks_invariant = true},
    {"queries", "with fewer queries",
     "A query changes the state. Each replica gets other queries, so query() must only read.",
     NEEDS_PLAIN | NEEDS_QUERY, .passes = probe_queries},
    {"interrupts", "with queries that are interrupted, and run again",
     "A node interrupts a long query: lockstep_next() then ends a loop early, and lockstep_should_return() is true.\n"
     "Such a query must not crash, and must not keep a partial result, for example in a static variable. Check\n"
     "lockstep_should_return() after the loop, and return if it is true.",
     NEEDS_PLAIN | NEEDS_MANAGED | NEEDS_QUERY, .passes = probe_interrupts, .go_advice = go_nondeterminism},
    {"batches", "with many commands in a batch",
     "The state machine depends on where a batch ends, which differs between replicas. Look for a variable of apply() "
     "that\n"
     "lasts from one command to the next, and for work before or after its loop.",
     NEEDS_PLAIN, .passes = probe_batches},
    {"snapshots", "restored from a snapshot",
     "The snapshot loses a part of the state. Compare snapshot_write() and restore() with all that apply() changes.",
     NEEDS_PLAIN, .passes = probe_snapshots, .snapshots = SAMPLES_MAX},
    {"snapshots", "restored from a snapshot that comes in small chunks",
     "reader->read() may give fewer bytes than there is space for. Call it in a loop.", NEEDS_PLAIN,
     .passes = probe_snapshots, .snapshots = 2, .setup.read_bytes_max = 3},
    {"snapshots", "restored in a new process",
     "A part of the state lives only in the process: probably in a static variable, or through a pointer in the "
     "snapshot.\n"
     "Keep all state in the record of an entity, or in the state machine that open() returns.",
     NEEDS_PLAIN | NEEDS_ENTITIES, .passes = probe_snapshots, .snapshots = 3, .changes_process = true},
    {"snapshots", "restored in a new process",
     "A part of the state is outside the map: probably in a static variable.\n"
     "Only the map survives a restart, so keep all state in the map.",
     NEEDS_MANAGED, .passes = probe_snapshots, .snapshots = 3, .changes_process = true,
     .go_advice = go_package_variable},
    {"snapshots", "with commands while a snapshot is written",
     "snapshot_begin() does not freeze the state. Commands continue until snapshot_end(), and must not show in the "
     "snapshot.\n"
     "Or leave both functions out: then commands wait while snapshot_write() runs.",
     NEEDS_PLAIN, .passes = probe_snapshots, .snapshots = SAMPLES_MAX, .frozen_interactions = FROZEN_INTERACTIONS},
    {"snapshots", "with a snapshot that is written in a fork",
     "With snapshot_in_fork, snapshot_write() runs in a copy of the process. That copy has no other threads.\n"
     "Do not depend on them or on their locks, or remove snapshot_in_fork.",
     NEEDS_FORK, .passes = probe_snapshots, .snapshots = 3, .frozen_interactions = FROZEN_INTERACTIONS,
     .setup.forks_snapshots = true},
    {"quota", "with calls that the quota rolls back",
     "The state machine remembers a call that was rolled back, probably in a cache or a static variable. The quota\n"
     "can roll back a call after its handler has returned 0. Keep all state in the map, or check the cache against\n"
     "the map at the start of each call.",
     NEEDS_MANAGED, .passes = probe_quota, .go_advice = go_package_variable},
    {"order", "with messages in another order",
     "The result depends on an order that is not promised: only messages between the same two entities keep their "
     "order.\n"
     "If both results are right, add --skip order.",
     NEEDS_ENTITIES, .passes = probe_order, .setup.checks_invariant = true},
    {"limits", "with a turn a tick, a small quota and one attempt for a job",
     "After a large command, messages wait while other commands and timers come first. A job can fail, and come back.\n"
     "A handler must tolerate both. 'lockstep machine run' has the default limits, so it may not show this failure.\n"
     "An invariant that holds only when all messages have arrived must ask view->is_quiet.",
     NEEDS_ENTITIES, .passes = probe_limits},
    {"delays", "with delayed messages between partition keys",
     "With shards, a message to another partition key can arrive after the reply, and after later commands and "
     "timers.\n"
     "Let the handlers tolerate that, or give both entities the same key up to the first /.\n"
     "An invariant that holds only when all messages have arrived must ask view->is_quiet.",
     NEEDS_ENTITIES, .passes = probe_delays},
    {"upgrade", "upgraded from the old version", "The new version cannot continue from a state of the old version.",
     NEEDS_OLD, .passes = probe_upgrade, .setup.checks_invariant = true},
    {"upgrade", "converted in two processes",
     "Every replica runs convert(), and must get the same map. Change the map only with lockstep_put() and\n"
     "lockstep_delete(), use no clock or random numbers, and clear structs with memset().",
     NEEDS_OLD | NEEDS_MANAGED, .passes = probe_convert_twice, .go_advice = go_nondeterminism},
    {"answers", "stored rows keep their meaning",
     "In a cluster, this upgrade needs a confirmation. Undo the change, add a field with a new name and number "
     "instead,\n"
     "or rewrite the rows in convert(). If the change is intended, add --skip answers.",
     NEEDS_OLD | NEEDS_MANAGED, .passes = probe_stored_rows, .setup.compares_versions = true},
    {"answers", "in the new version instead of the old version",
     "The versions behave differently. If that is intended, add --skip answers.", NEEDS_OLD, .passes = probe_repeat},
    {"answers", "before and after an upgrade",
     "The upgrade loses or changes a part of the state. Look for a dropped field, or at how restore() reads the old "
     "version.",
     NEEDS_OLD | NEEDS_PLAIN | NEEDS_ENTITIES, .passes = probe_snapshots, .snapshots = 1, .changes_process = true},
    {"answers", "before and after an upgrade",
     "The new version misreads the map of the old version. If keys or values have changed their form, give the new\n"
     "version another version text, and rewrite them in convert().",
     NEEDS_OLD | NEEDS_MANAGED, .passes = probe_snapshots, .snapshots = 1, .changes_process = true},
    {0},
};
static_assert(sizeof probes / sizeof probes[0] - 1 <= 32,
              "a set of probes is a uint32_t; the last row only ends the list");

const struct probe *probe_to_report(const struct probe *finder, const struct violation *violation)
{
    static const struct probe late_use = {
        .name = "pointers",
        .condition = "no bytes are kept for a later call",
        .advice =
            "Requests, keys, values and scratch memory from lockstep are valid only until your function returns. So\n"
            "is a pointer or a std::string_view into them. In a cluster, a later use reads other data, or crashes.\n"
            "Read a value from the map again in each call. A plain state machine must copy what it keeps.",
    };
    return violation->is_late_use ? &late_use : finder;
}

const char *probe_advice(const struct probe *probe, const struct machine_under_test *machine)
{
    return probe->go_advice != NULL && lint_has_runtime(machine, "go") ? probe->go_advice : probe->advice;
}

bool probe_fits(const struct probe *probe, const struct machine_under_test *recorded)
{
    unsigned kind = NEEDS_PLAIN;
    if (recorded->info.is_managed)
        kind = NEEDS_MANAGED;
    else if (recorded->info.type_count > 0)
        kind = NEEDS_ENTITIES;

    /* The programming models are alternatives, so one match satisfies all of those bits. */
    unsigned offers = NEEDS_OLD | ((probe->needs & kind) != 0 ? NEEDS_KINDS : 0);

    if (recorded->info.has_query) offers |= NEEDS_QUERY;
    if (recorded->info.has_invariant) offers |= NEEDS_INVARIANT;
    if (recorded->info.forks_snapshots) offers |= NEEDS_FORK;
    if (recorded->service != NULL) offers |= NEEDS_QUERY | NEEDS_SERVICE;
    return (probe->needs & ~offers) == 0;
}

bool probe_finds(const struct probe *probe, const struct recording *recording, const struct machine_under_test *machine,
                 struct violation *ret)
{
    struct rerun r = {.probe = probe, .setup = probe->setup, .machine = machine, .violation = ret};
    rerun_use_recording(&r, recording);
    bool passes = probe->passes(&r);

    child_process_stop(&r.child);
    buffer_close(&r.snapshot);
    return !passes;
}
