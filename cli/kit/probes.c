/* SPDX-License-Identifier: Apache-2.0 */
/* probes.c - see probes.h. The table is at the end. A function that returns false has filled the finding. */
#include "cli/kit/probes.h"

#include <inttypes.h>

#include "base/crc32c.h"
#include "base/text.h"

enum { SAMPLES_MAX = 8, FROZEN_ENTRIES = 16, EXCERPT_BYTES_BEFORE = 60 };

struct entry_origin {
    size_t line_count;
    uint64_t dice;
};

struct rerun {
    const struct recording *recording;
    const struct entry *entries;
    const struct entry_origin *origins;
    size_t count;
    const struct subject *recorded, *subject;
    struct guest guest;
    struct guest_setup setup;
    struct buffer snapshot;
    struct finding *finding;
    bool has_other_timer_order; /* from then on the versions may differ with good reason */
};

/* Give the newest entries their origin. */
static void recording_mark(struct recording *recording, uint64_t seed)
{
    struct random random;
    random_seed(&random, seed);
    while (ITEM_COUNT(struct entry_origin, recording->origins) < ITEM_COUNT(struct entry, recording->player.history)) {
        struct entry_origin origin = {recording->line_count, random_u64(&random)};
        kit_append(&recording->origins, BYTES_OF(origin));
    }
}

void recording_open(struct recording *recording, const struct subject *subject, const struct buffer *script)
{
    *recording = (struct recording){.script = script};
    bool is_alive = player_open_test(&recording->player, subject);
    recording_mark(recording, 0);
    while (is_alive && !recording->player.has_circle && recording->line_count < SCRIPT_COUNT(*script)) {
        const struct script_line *line = &SCRIPT_LINES(*script)[recording->line_count++];
        is_alive = player_play(&recording->player, line->text);
        recording_mark(recording, line->seed);
    }
}

void recording_close(struct recording *recording)
{
    player_close(&recording->player);
    buffer_close(&recording->origins);
}

/* --- findings --- */

static bool rerun_report(struct rerun *r, size_t at, const char *text)
{
    *r->finding = (struct finding){.line_count = at < r->count ? r->origins[at].line_count : r->recording->line_count};
    snprintf(r->finding->text, sizeof r->finding->text, "%s", text);
    return false;
}

/* Show a line of the bytes, from a little before the first difference. */
static void excerpt_write(char *to, size_t capacity, struct word bytes, size_t difference)
{
    size_t at = difference;
    while (at > 0 && bytes.text[at - 1] != '\n' && difference - at < EXCERPT_BYTES_BEFORE) at--;
    text_append(to, capacity, "%s",
                at == bytes.bytes                      ? "(nothing)"
                : at > 0 && bytes.text[at - 1] != '\n' ? "..."
                                                       : "");
    for (; at < bytes.bytes && strlen(to) + 1 < capacity && (at <= difference || bytes.text[at] != '\n'); at++) {
        uint8_t byte = (uint8_t)bytes.text[at];
        text_append(to, capacity, byte >= ' ' && byte <= '~' ? "%c" : "\\x%02x", byte);
    }
}

static bool rerun_expect(struct rerun *r, size_t at, const char *text, struct word expected, struct word found)
{
    size_t same = 0;
    if (word_equal(expected, found)) return true;
    while (same < expected.bytes && same < found.bytes && expected.text[same] == found.text[same]) same++;
    rerun_report(r, at, text);
    excerpt_write(r->finding->expected, sizeof r->finding->expected, expected, same);
    excerpt_write(r->finding->found, sizeof r->finding->found, found, same);
    return false;
}

/* --- comparing --- */

static struct word result_format(struct buffer *to, struct parcel result)
{
    if (result.number != 0) kit_print(to, "refused (code %d): ", result.number);
    kit_append(to, result.head);
    for (struct parcel event; parcel_take(&result.body, &event);) {
        const struct word parts[] = {word_of("\n"), event.head, word_of(" "), event.body};
        for (size_t i = 0; i < sizeof parts / sizeof parts[0]; i++) kit_append(to, parts[i]);
    }
    return word_of_buffer(to);
}

/* Whether each type of the old version has the same fields in the new version. */
static bool subject_keeps_records(const struct subject_facts *old, const struct subject_facts *new)
{
    for (const struct subject_type *a = old->types; a < old->types + old->type_count; a++)
        for (const struct subject_type *b = new->types; b < new->types + new->type_count; b++)
            if (strcmp(a->name, b->name) == 0 && !layout_equal(&a->record, &b->record)) return false;
    return true;
}

/* Leave out the differences that an added field or rule makes by itself: records as text, and lockstep's own refusals,
 * which list the rules. */
static void result_blur(const struct rerun *r, size_t at, struct parcel *result, struct buffer *scratch)
{
    bool keeps_records = subject_keeps_records(&r->recorded->facts, &r->subject->facts);
    struct word payload = word_of_buffer(&r->entries[at].payload);
    if (result->number >= LOCKSTEP_NO_RULE || r->entries[at].kind == ENTRY_QUERY ||
        word_is(word_split(&payload, ' '), ".done"))
        result->head = NO_BYTES;
    for (struct parcel event; keeps_records && parcel_take(&result->body, &event);)
        parcel_put(scratch, 0, event.head, word_split(&event.body, '\t')); /* without the reason of a dead letter */
    result->body = word_of_buffer(scratch);
}

/* Whether both lists have events of the same names, but in another order. */
static bool events_are_reordered(struct word these, struct word those)
{
    uint32_t balance = 0;
    bool differs = false;
    for (struct parcel a, b; parcel_take(&these, &a);) {
        if (!parcel_take(&those, &b)) return false;
        differs |= !word_equal(a.head, b.head);
        balance += crc32c(a.head.text, a.head.bytes) - crc32c(b.head.text, b.head.bytes);
    }
    return differs && balance == 0 && those.bytes == 0;
}

static bool rerun_compare_result(struct rerun *r, size_t at, struct parcel found)
{
    struct parcel expected = entry_result(&r->entries[at]);
    struct buffer buffers[4] = {0};
    if (r->guest.subject != r->recorded && r->recorded->facts.type_count > 0) {
        /* Y12: the order of timers with equal times depends on the sizes of the records */
        r->has_other_timer_order |= r->entries[at].kind == LOCKSTEP_TICK &&
                                    !subject_keeps_records(&r->recorded->facts, &r->subject->facts) &&
                                    events_are_reordered(expected.body, found.body);
        if (r->has_other_timer_order) return true;
        result_blur(r, at, &expected, &buffers[0]);
        result_blur(r, at, &found, &buffers[1]);
    }
    bool has_same_reply = expected.number == found.number && word_equal(expected.head, found.head);
    if (!has_same_reply) expected.body = found.body = NO_BYTES;
    bool is_same = rerun_expect(r, at, has_same_reply ? "an event differs" : "the reply differs",
                                result_format(&buffers[2], expected), result_format(&buffers[3], found));
    for (size_t i = 0; i < sizeof buffers / sizeof buffers[0]; i++) buffer_close(&buffers[i]);
    return is_same;
}

/* All due times up to the next nanosecond mean "at once". */
static struct word guest_state_format(char to[128], const struct guest_state *state, uint64_t now_ns)
{
    snprintf(to, 128, "hash %016" PRIx64 "%016" PRIx64 "\ndue_ns %" PRIu64, state->hash.high, state->hash.low,
             state->due_ns > now_ns ? state->due_ns : now_ns + 1);
    return word_of(to);
}

/* U3: hashes of different versions are never compared. */
static bool rerun_compare_state(struct rerun *r, size_t at)
{
    const struct entry *entry = &r->entries[at];
    char expected[128], found[128];
    return r->guest.subject != r->recorded ||
           rerun_expect(r, at, "the state differs", guest_state_format(expected, &entry->state, entry->stamp.time_ns),
                        guest_state_format(found, &r->guest.state, entry->stamp.time_ns));
}

/* --- the steps of probes; `at` is the entry that a finding names --- */

static bool rerun_check(struct rerun *r, size_t at, bool has_worked)
{
    return has_worked || rerun_report(r, at, r->guest.failure);
}

static bool rerun_start(struct rerun *r, size_t at, const struct subject *subject)
{
    return rerun_check(r, at, guest_start(&r->guest, subject, r->setup));
}

static bool rerun_send(struct rerun *r, size_t first, size_t end)
{
    return rerun_check(r, end - 1, entries_send(&r->guest, &r->entries[first], end - first));
}

/* Make a single call for these entries, and compare. */
static bool rerun_together(struct rerun *r, size_t first, size_t end)
{
    if (!rerun_send(r, first, end)) return false;
    struct word results = r->guest.answer;
    for (size_t at = first; at < end; at++) {
        struct parcel result = parcel_first(NO_BYTES);
        if (at > first && r->entries[at].kind == ENTRY_QUERY) continue;
        (void)parcel_take(&results, &result);
        if (!rerun_compare_result(r, at, result)) return false;
    }
    return rerun_compare_state(r, end - 1);
}

static bool rerun_singly(struct rerun *r, size_t first, size_t end)
{
    while (first < end && rerun_together(r, first, first + 1)) first++;
    return first == end;
}

/* Write the frozen state, and restore it into an empty machine of the version under test. */
static bool rerun_move(struct rerun *r, size_t at, bool changes_process)
{
    const struct subject *writer = r->guest.subject;
    if (!rerun_check(r, at, guest_write(&r->guest, NULL))) return false;
    buffer_clear(&r->snapshot);
    kit_append(&r->snapshot, r->guest.answer);
    return rerun_check(r, at,
                       (!changes_process || guest_load(&r->guest, r->subject, r->setup)) &&
                           guest_restore(&r->guest, writer, word_of_buffer(&r->snapshot)));
}

/* Snapshots follow the entries with the lowest dice. Such an entry is still among the lowest in a shorter script. */
static bool rerun_is_sampled(const struct rerun *r, size_t at, unsigned samples)
{
    unsigned lower = 0;
    for (size_t i = 0; i < r->count && lower < samples; i++) lower += r->origins[i].dice < r->origins[at].dice;
    return lower < samples;
}

/* frozen_entries  are applied between freezing and writing, and again after the restore */
static bool rerun_with_snapshots(struct rerun *r, unsigned samples, size_t frozen_entries, bool changes_process)
{
    bool passes = rerun_start(r, 0, r->recorded);
    for (size_t at = 0; passes && at < r->count; at++) {
        passes = rerun_singly(r, at, at + 1);
        if (!passes || !rerun_is_sampled(r, at, samples)) continue;
        size_t end = at + frozen_entries < r->count ? at + frozen_entries + 1 : r->count;
        passes = rerun_check(r, at, guest_freeze(&r->guest)) && rerun_singly(r, at + 1, end) &&
                 rerun_move(r, at, changes_process) && rerun_compare_state(r, at);
    }
    return passes;
}

/* Some queries stay, because only they show the state of a machine without hash(). */
static bool rerun_omits(const struct rerun *r, size_t at)
{
    return r->entries[at].kind == ENTRY_QUERY && at + 1 < r->count && r->origins[at].dice % 4 != 0;
}

static bool rerun_report_fault(struct rerun *r, size_t at, const char *type, struct parcel result)
{
    struct word why = result.number == LOCKSTEP_FAULTED ? result.head : word_of("its message went back to the sender");
    struct dead_letter_line dead_letter;
    char text[2 * WHY_BYTES];
    for (struct parcel event; result.number == 0 && parcel_take(&result.body, &event);)
        if (dead_letter_line_read(event.body, &dead_letter) && dead_letter.code == LOCKSTEP_FAULTED)
            why = dead_letter.why;
    snprintf(text, sizeof text, "a handler of %s has a fault: %.*s", type, WORD_WHOLE(why));
    return rerun_report(r, at, text);
}

/* --- the probes --- */

static bool probe_crashes(struct rerun *r)
{
    const struct guest *guest = &r->recording->player.guest;
    return guest->pid != 0 || rerun_report(r, r->count, guest->failure);
}

static bool probe_faults(struct rerun *r)
{
    for (size_t at = 0; at < r->count; at++)
        if (r->entries[at].state.faulty_type[0] != 0)
            return rerun_report_fault(r, at, r->entries[at].state.faulty_type, entry_result(&r->entries[at]));
    return true;
}

static bool probe_addresses(struct rerun *r)
{
    for (size_t at = 0; at < r->count; at++) {
        struct word events = entry_result(&r->entries[at]).body;
        struct dead_letter_line dead_letter;
        char text[2 * WHY_BYTES];
        for (struct parcel event; parcel_take(&events, &event);) {
            if (!word_is(event.head, ".dead-letter") || !dead_letter_line_read(event.body, &dead_letter)) continue;
            if (dead_letter.code != LOCKSTEP_MALFORMED || word_is(dead_letter.from, "-")) continue;
            snprintf(text, sizeof text, "a message of %.*s can never arrive: %.*s", WORD_WHOLE(dead_letter.from),
                     WORD_WHOLE(dead_letter.why));
            return rerun_report(r, at, text);
        }
    }
    return true;
}

static bool probe_circles(struct rerun *r)
{
    for (size_t at = 0; r->recording->player.has_circle && at < r->count; at++) {
        struct dead_letter_line dead_letter;
        char text[3 * WHY_BYTES];
        if (!entry_find_circle(&r->entries[at], &dead_letter)) continue;
        snprintf(text, sizeof text, "%.*s still sends `%.*s` to %.*s: %.*s", WORD_WHOLE(dead_letter.from),
                 WORD_WHOLE(dead_letter.message), WORD_WHOLE(dead_letter.to), WORD_WHOLE(dead_letter.why));
        return rerun_report(r, at, text);
    }
    return true;
}

static bool probe_again(struct rerun *r)
{
    return rerun_start(r, 0, r->subject) && rerun_singly(r, 0, r->count);
}

static bool probe_dirt(struct rerun *r)
{
    r->setup.dirt_seed = r->count > 0 ? r->origins[r->count - 1].dice | 1 : 1;
    return probe_again(r);
}

static bool probe_queries(struct rerun *r)
{
    bool passes = rerun_start(r, 0, r->subject);
    for (size_t at = 0; passes && at < r->count; at++)
        passes = (r->entries[at].kind != ENTRY_QUERY || rerun_compare_state(r, at)) &&
                 (rerun_omits(r, at) || rerun_singly(r, at, at + 1));
    return passes;
}

static bool probe_batches(struct rerun *r)
{
    bool passes = rerun_start(r, 0, r->subject);
    for (size_t first = 0, end; passes && first < r->count; first = end) {
        for (end = first + 1; end < r->count && r->entries[first].kind != ENTRY_QUERY; end++)
            if (r->entries[end].kind == ENTRY_QUERY ? !rerun_omits(r, end) : r->origins[end].dice % 32 == 0) break;
        passes = rerun_together(r, first, end);
    }
    return passes;
}

static bool probe_restore(struct rerun *r)
{
    return rerun_with_snapshots(r, SAMPLES_MAX, 0, false);
}

static bool probe_chunks(struct rerun *r)
{
    r->setup.read_bytes_max = 3;
    return rerun_with_snapshots(r, 2, 0, false);
}

static bool probe_restart(struct rerun *r)
{
    return rerun_with_snapshots(r, 3, 0, true);
}

static bool probe_frozen(struct rerun *r)
{
    return rerun_with_snapshots(r, SAMPLES_MAX, FROZEN_ENTRIES, false);
}

/* Add the lines of all entities to the buffer. While messages wait, the entities are not final, and may differ. */
static bool rerun_list(struct rerun *r, size_t at, struct buffer *to, bool *has_waiting)
{
    *has_waiting |= guest_usage(&r->guest, "waiting_messages") > 0;
    return rerun_check(r, at, guest_list(&r->guest, ".list", "", to));
}

/* Y7. Another order gives jobs and dead letters other ids, which is no mistake. So at a different hash only the entities are
 * compared, and a guest with the default order takes over, because later commands name those ids. */
static bool probe_order(struct rerun *r)
{
    struct buffer mixed = {0}, in_order = {0};
    unsigned comparisons = 0;
    bool passes = rerun_start(r, 0, r->subject);
    for (size_t at = 0; passes && at < r->count && comparisons < SAMPLES_MAX; at++) {
        r->guest.page->setup.mix_seed = r->origins[at].dice;
        passes = rerun_send(r, at, at + 1);
        if (!passes || word_equal(BYTES_OF(r->guest.state.hash), BYTES_OF(r->entries[at].state.hash))) continue;
        comparisons++;
        bool has_waiting = false;
        passes = rerun_list(r, at, &mixed, &has_waiting) && rerun_start(r, at, r->subject) &&
                 rerun_singly(r, 0, at + 1) && rerun_list(r, at, &in_order, &has_waiting) &&
                 (has_waiting ||
                  rerun_expect(r, at, "an entity differs", word_of_buffer(&in_order), word_of_buffer(&mixed)));
        buffer_close(&mixed);
        buffer_close(&in_order);
    }
    return passes;
}

static bool probe_limits(struct rerun *r)
{
    const struct recording *recording = r->recording;
    struct limits_counts ignored = {0},
                         *counts = recording->limits_counts != NULL ? recording->limits_counts : &ignored;
    struct limits_failure failure;
    if (limits_hold(r->subject, recording->script, recording->line_count, counts, &failure)) return true;
    rerun_report(r, r->count, failure.text);
    r->finding->line_count = failure.line_count;
    return false;
}

/* The new version takes over, and must only survive. */
static bool probe_upgrade(struct rerun *r)
{
    bool passes = rerun_start(r, 0, r->recorded);
    for (size_t at = 0; passes && at < r->count; at++) {
        passes = rerun_send(r, at, at + 1);
        if (passes && rerun_is_sampled(r, at, 1))
            passes = rerun_check(r, at, guest_freeze(&r->guest)) && rerun_move(r, at, true);
    }
    return passes;
}

static bool probe_conversion(struct rerun *r)
{
    return rerun_with_snapshots(r, 1, 0, true);
}

const struct probe probes[] = {
    {"crashes", "one command after the other",
     "In a cluster, such a call holds up all clients while the machine starts again. Refuse wrong input instead.", 0,
     probe_crashes},
    {"faults", "every turn of a handler",
     "A fault is a mistake of the behaviour. For a wrong message, return lockstep_refuse() with a code of 1 to 999.\n"
     "If the fault is intended, add --skip faults.",
     NEEDS_ENTITIES, probe_faults},
    {"addresses", "every message between entities", "Check the type and the message in LOCKSTEP_TELL.", NEEDS_ENTITIES,
     probe_addresses},
    {"circles", "the messages of each command and timer come to an end",
     "Entities probably answer each other without end. In a cluster, that takes 1,000,000 turns and leaves dead "
     "dead letters.\n"
     "If so many messages are intended, add --skip circles.",
     NEEDS_ENTITIES, probe_circles},
    {"processes", "in a second process",
     "The machine is not deterministic. It probably uses an address, a clock or random numbers.\n"
     "Take the time from time_ns, and seed random numbers with the position.",
     0, probe_again},
    {"processes", "with other bytes in unused memory",
     "The machine probably reads memory that it has not written: a variable without a value, padding, a freed block,\n"
     "or the byte after a payload, which has no final 0. Or it sorts by addresses, or calls rand().",
     0, probe_dirt},
    {"queries", "with fewer queries",
     "A query changes the state. Each replica gets other queries, so query() must only read.",
     NEEDS_PLAIN | NEEDS_QUERY, probe_queries},
    {"batches", "with many commands in a batch",
     "The machine depends on where a batch ends, which differs between replicas. Look for a variable of apply() that\n"
     "lasts from one command to the next, and for work before or after its loop.",
     NEEDS_PLAIN, probe_batches},
    {"snapshots", "restored from a snapshot",
     "The snapshot loses a part of the state. Compare snapshot_write() and restore() with all that apply() changes.",
     NEEDS_PLAIN | NEEDS_SNAPSHOTS, probe_restore},
    {"snapshots", "restored from a snapshot that comes in small chunks",
     "reader->read() may give fewer bytes than there is space for. Call it in a loop.", NEEDS_PLAIN | NEEDS_SNAPSHOTS,
     probe_chunks},
    {"snapshots", "restored in a new process",
     "A part of the state lives only in the process: probably in a static variable, or through a pointer in the "
     "snapshot.\n"
     "Keep all state in the record of an entity, or in the machine that open() returns.",
     NEEDS_SNAPSHOTS, probe_restart},
    {"snapshots", "with commands while a snapshot is written",
     "snapshot_begin() does not freeze the state. Commands go on until snapshot_end(), and must not show in the "
     "snapshot.",
     NEEDS_PLAIN | NEEDS_SNAPSHOTS, probe_frozen},
    {"order", "with messages in another order",
     "The result depends on an order that is not promised: only messages between the same two entities keep their "
     "order.\n"
     "If both results are right, add --skip order.",
     NEEDS_ENTITIES, probe_order},
    {"limits", "with a turn a tick, a small quota and one attempt for a job",
     "After a large command, messages wait while other commands and timers come first. A job can fail, and come back.\n"
     "A handler must bear both. 'lockstep machine run' has the default limits, so it may not show this failure.",
     NEEDS_ENTITIES, probe_limits},
    {"upgrade", "upgraded from the old version", "The new version cannot go on from a state of the old version.",
     NEEDS_OLD | NEEDS_SNAPSHOTS, probe_upgrade},
    {"answers", "in the new version instead of the old version",
     "The versions behave differently. If that is intended, add --skip answers.", NEEDS_OLD, probe_again},
    {"answers", "before and after an upgrade",
     "The upgrade loses or changes a part of the state. Look for a dropped field, or at how restore() reads the old "
     "version.",
     NEEDS_OLD | NEEDS_SNAPSHOTS, probe_conversion},
    {0},
};

bool probe_fits(const struct probe *probe, const struct subject *recorded)
{
    unsigned offers = NEEDS_OLD | (recorded->facts.type_count > 0 ? NEEDS_ENTITIES : NEEDS_PLAIN);
    if (recorded->facts.has_query) offers |= NEEDS_QUERY;
    if (recorded->facts.has_snapshots) offers |= NEEDS_SNAPSHOTS;
    return (probe->needs & ~offers) == 0;
}

bool probe_finds(const struct probe *probe, const struct recording *recording, const struct subject *subject,
                 struct finding *ret)
{
    struct rerun r = {.recording = recording,
                      .entries = ITEMS(struct entry, recording->player.history),
                      .origins = ITEMS(struct entry_origin, recording->origins),
                      .count = ITEM_COUNT(struct entry, recording->player.history),
                      .recorded = recording->player.subject,
                      .subject = subject,
                      .finding = ret};
    bool passes = probe->passes(&r);
    guest_stop(&r.guest);
    buffer_close(&r.snapshot);
    return !passes;
}
