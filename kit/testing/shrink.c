/* SPDX-License-Identifier: Apache-2.0 */
/* shrink.c - see shrink.h. Source: Zeller and Hildebrandt, "Simplifying and isolating failure-inducing input".
 *
 * A random script has hundreds of lines, of which only a few matter. Each attempt removes a range of lines, makes a
 * new recording, and runs the failing probe again. Any failure of that probe counts, even at another line. An
 * attempt with the empty range [0, 0) simply repeats the script. */
#include "kit/testing/shrink.h"

#define SHRINK_NS_MAX LOCKSTEP_SECONDS(30)
enum { HANG_TIMEOUT_DIVISOR = 10, HANG_ATTEMPTS = 3, CAUSE_ATTEMPTS = 4 };

struct shrinker {
    struct failure *failure;
    struct machine_under_test *recorded, *machine;
};

/* Run the probe without the lines in [first, end). If the probe still fails, keep the shorter script. */
static bool shrink_try(struct shrinker *s, const struct probe *probe, size_t first, size_t end)
{
    struct failure smaller = {.probe = probe};
    struct recording recording;
    for (size_t i = 0; i < SCRIPT_COUNT(s->failure->lines); i++)
        if (i < first || i >= end) kit_append(&smaller.lines, BYTES_OF(SCRIPT_LINES(s->failure->lines)[i]));

    recording_open(&recording, s->recorded, &smaller.lines);
    bool fails = probe_finds(probe, &recording, s->machine, &smaller.violation);
    recording_close(&recording);

    buffer_close(fails ? &s->failure->lines : &smaller.lines);
    if (fails) *s->failure = smaller;
    return fails;
}

/* Undo the extreme values that the failure does not need, because they would look like its cause. */
static void shrink_extremes(struct shrinker *s, uint64_t deadline_ns)
{
    const struct failure *f = s->failure;

    for (size_t i = 0; i < SCRIPT_COUNT(f->lines) && clock_read_ns(CLOCK_MONOTONIC) < deadline_ns; i++) {
        const struct script_line extreme = SCRIPT_LINES(f->lines)[i];
        if (extreme.ordinary_text == NULL) continue;

        SCRIPT_LINES(f->lines)[i].text = extreme.ordinary_text;
        if (!shrink_try(s, f->probe, 0, 0)) SCRIPT_LINES(f->lines)[i] = extreme;
    }
}

static void shrink_search(struct shrinker *s)
{
    const struct failure *f = s->failure;
    uint64_t deadline_ns = clock_read_ns(CLOCK_MONOTONIC) + SHRINK_NS_MAX;

    /* The lines after the violation rarely matter, and its own line is often enough. */
    if (f->violation.line_count < SCRIPT_COUNT(f->lines))
        (void)shrink_try(s, f->probe, f->violation.line_count, SIZE_MAX);
    if (SCRIPT_COUNT(f->lines) > 1) (void)shrink_try(s, f->probe, 0, SCRIPT_COUNT(f->lines) - 1);

    /* Remove ever smaller chunks. Repeat the pass with single lines until nothing more can be removed. */
    for (size_t chunk = SCRIPT_COUNT(f->lines) / 2; chunk > 0;) {
        size_t count = SCRIPT_COUNT(f->lines);
        for (size_t at = 0; at < SCRIPT_COUNT(f->lines) && clock_read_ns(CLOCK_MONOTONIC) < deadline_ns;)
            if (!shrink_try(s, f->probe, at, at + chunk)) at += chunk;
        if (chunk > 1 || SCRIPT_COUNT(f->lines) == count) chunk /= 2;
    }

    shrink_extremes(s, deadline_ns);
}

/* Run the earlier probes on the short script, and blame the first that fails. A nondeterministic state machine can
 * pass the right probe by chance and fail a later one, whose advice would then mislead the user. */
static void shrink_find_cause(struct shrinker *s, uint32_t wanted)
{
    for (unsigned attempt = 0; attempt < CAUSE_ATTEMPTS; attempt++)
        for (const struct probe *probe = probes; probe < s->failure->probe; probe++)
            if ((wanted >> (probe - probes) & 1) != 0) (void)shrink_try(s, probe, 0, 0);
}

/* Each attempt at a hang costs the whole call timeout, so search with a shorter timeout. A busy host can then look
 * like a hang, so the result counts only if confirmed with the full timeout. Returns whether that succeeded. */
static bool shrink_hang(struct shrinker *s)
{
    struct failure whole = {s->failure->probe, s->failure->violation, {0}};
    uint64_t call_timeout_ns = s->machine->call_timeout_ns;
    kit_append(&whole.lines, slice_of_buffer(&s->failure->lines));

    s->machine->call_timeout_ns /= HANG_TIMEOUT_DIVISOR;
    shrink_search(s);
    s->machine->call_timeout_ns = call_timeout_ns;

    bool is_confirmed = shrink_try(s, whole.probe, 0, 0);
    buffer_close(is_confirmed ? &whole.lines : &s->failure->lines);
    if (!is_confirmed) *s->failure = whole;
    return is_confirmed;
}

void failure_shrink(struct failure *failure, struct machine_under_test *recorded, struct machine_under_test *machine,
                    uint32_t wanted)
{
    struct shrinker s = {failure, recorded, machine};
    if (!failure->violation.is_hang)
        shrink_search(&s);
    else
        for (unsigned attempt = 0; attempt < HANG_ATTEMPTS; attempt++)
            if (shrink_hang(&s)) break;

    shrink_find_cause(&s, wanted);
}
