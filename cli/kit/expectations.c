/* SPDX-License-Identifier: Apache-2.0 */
/* expectations.c - see expectations.h.
 *
 * An expectation is first compared as text, where "..." matches anything and repeated spaces do not count. The
 * response of a service gets a second chance: both sides are converted to protobuf and back, so that field order and
 * alternative JSON spellings do not matter. */
#include "cli/kit/expectations.h"

#include <fnmatch.h>
#include <inttypes.h>
#include <stdlib.h>

#define OPEN_PART "..."

/* --- text --- */

/* Make a C string in which a single blank separates words. is_pattern: the string is for fnmatch(). */
static const char *expectation_normalize(struct slice text, bool is_pattern, struct buffer *to)
{
    while (text.size > 0) {
        struct slice word = slice_split(&text, ' ');
        if (word.size > 0 && buffer_count(to) > 0) kit_print(to, " ");
        while (word.size > 0) {
            if (is_pattern && slice_take(&word, OPEN_PART)) {
                kit_print(to, "*");
                continue;
            }

            const bool needs_escape = is_pattern && strchr("*?[\\", *word.data) != NULL;
            kit_print(to, "%s%c", needs_escape ? "\\" : "", *word.data);
            word = (struct slice){word.data + 1, word.size - 1};
        }
    }

    kit_append(to, (struct slice){"", 1});
    return slice_of_buffer(to).data;
}

static bool expectation_matches_text(struct slice expected, struct slice found)
{
    struct buffer pattern = {0}, text = {0};
    const bool matches =
        fnmatch(expectation_normalize(expected, true, &pattern), expectation_normalize(found, false, &text), 0) == 0;
    buffer_close(&pattern);
    buffer_close(&text);
    return matches;
}

/* --- the JSON of a response --- */

static bool expectation_names_field(struct slice object, struct slice wanted)
{
    char why[WHY_BYTES];
    struct scan scan = scan_of(object.data, object.size, why);
    for (struct slice name, value; scan_any_field(&scan, &name, &value);)
        if (slice_equals(name, wanted)) return true;
    return false;
}

/* Copy the expected object. A trailing `, ...}` is replaced with the found fields that the expectation omits. */
static void expectation_complete(struct slice expected, struct slice found, struct buffer *to)
{
    char why[WHY_BYTES];
    const char *comma = memrchr(expected.data, ',', expected.size), *end = expected.data + expected.size;
    const char *tail = comma != NULL ? comma + 1 + strspn(comma + 1, " ") : end;
    if (strcmp(tail, OPEN_PART "}") != 0 && strcmp(tail, OPEN_PART " }") != 0) {
        kit_append(to, expected);
        return;
    }

    struct scan scan = scan_of(found.data, found.size, why);
    kit_append(to, slice_between(expected.data, comma));
    for (struct slice name, value; scan_any_field(&scan, &name, &value);)
        if (!expectation_names_field(expected, name))
            kit_print(to, ",\"%.*s\":%.*s", SLICE_WHOLE(name), SLICE_WHOLE(value));
    kit_print(to, "}");
}

/* Compare two JSON objects in canonical form. Sets `why` if the expectation is not a valid response. */
static bool expectation_matches_json(const struct machine_under_test *machine, const struct service_method *method,
                                     struct slice expected, struct slice found, char why[WHY_BYTES])
{
    struct buffer json = {0}, spelled[2] = {0};
    if (method == NULL || expected.data[0] != '{' || !slice_is_json_object(found)) return false;

    expectation_complete(expected, found, &json);
    const bool matches = call_response_respell(machine, method, slice_of_buffer(&json), &spelled[0], why) &&
                         call_response_respell(machine, method, found, &spelled[1], why) &&
                         slice_equals(slice_of_buffer(&spelled[0]), slice_of_buffer(&spelled[1]));

    buffer_close(&json);
    buffer_close(&spelled[0]);
    buffer_close(&spelled[1]);
    return matches;
}

/* --- lines --- */

bool expectation_matches(const struct machine_under_test *machine, const struct service_method *method,
                         const char *expected, struct slice found, char why[WHY_BYTES])
{
    return expectation_matches_text(slice_of(expected), found) ||
           expectation_matches_json(machine, method, slice_of(expected), found, why);
}

FILE *expectations_begin_output(struct expectations *all)
{
    free(all->output);
    *all = (struct expectations){.count = all->count, .held = all->held};
    FILE *file = open_memstream(&all->output, &all->output_bytes);
    if (file == NULL) kit_out_of_memory();
    return file;
}

static void expectation_print_failure(unsigned line_number, const char *expected, struct slice found, const char *why)
{
    printf("FAILED  line %u%s%s\n    expected  %s\n", line_number, why[0] != 0 ? ": " : "", why, expected);
    if (found.size == 0) found = slice_of("(no further line)");
    for (const char *label = "found"; found.size > 0; label = "") {
        const struct slice line = slice_split(&found, '\n');
        printf("    %-8s  %.*s\n", label, SLICE_WHOLE(line));
    }
}

int expectations_check(struct expectations *all, const struct cli *cli, const struct machine_under_test *machine,
                       const char *line, unsigned line_number)
{
    char where[32], why[WHY_BYTES] = "";
    const char *expected = line + 1 + strspn(line + 1, " ");
    snprintf(where, sizeof where, "line %u", line_number);
    if (all->output == NULL || expected[0] == 0)
        return cli_fail(cli, EXIT_USAGE, where, "after a command or a query, write = and a line of its output",
                        "the expectation has no %s", expected[0] == 0 ? "text" : "line before it");

    /* Expectations match in order, but may skip lines of the output. */
    const struct slice left = {all->output + all->passed_bytes, all->output_bytes - all->passed_bytes};
    struct slice rest = left, found = NO_BYTES;
    bool holds = false;
    while (!holds && rest.size > 0) {
        found = slice_split(&rest, '\n');
        holds = expectation_matches(machine, all->method, expected, found, why);
    }

    all->count++;
    if (holds) {
        all->held++;
        all->passed_bytes = all->output_bytes - rest.size;
    }

    if (cli->json)
        output_print(OUTPUT(Expectation, .line = line_number, .kind = "expectation", .holds = holds,
                            .expected = output_slice(slice_of(expected)), .found = output_slice(holds ? found : left),
                            .why = holds || why[0] == 0 ? NULL : why));
    else if (!holds)
        expectation_print_failure(line_number, expected, left, why);
    return holds ? EXIT_OK : EXIT_FAILED;
}

void expectations_close(struct expectations *all, const struct cli *cli)
{
    free(all->output);
    if (all->count == 0) return;
    if (cli->json)
        output_print(OUTPUT(Expectations, .kind = "summary", .expectations = all->count, .held = all->held));
    else
        printf("%" PRIu64 " of %" PRIu64 " expectations held\n", all->held, all->count);
}
