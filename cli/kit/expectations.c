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
static const char *expectation_normalize(struct word text, bool is_pattern, struct buffer *to)
{
    while (text.bytes > 0) {
        struct word word = word_split(&text, ' ');
        if (word.bytes > 0 && buffer_count(to) > 0) kit_print(to, " ");
        while (word.bytes > 0) {
            if (is_pattern && word_take(&word, OPEN_PART)) {
                kit_print(to, "*");
                continue;
            }

            const bool needs_escape = is_pattern && strchr("*?[\\", *word.text) != NULL;
            kit_print(to, "%s%c", needs_escape ? "\\" : "", *word.text);
            word = (struct word){word.text + 1, word.bytes - 1};
        }
    }

    kit_append(to, (struct word){"", 1});
    return word_of_buffer(to).text;
}

static bool expectation_matches_text(struct word expected, struct word found)
{
    struct buffer pattern = {0}, text = {0};
    const bool matches =
        fnmatch(expectation_normalize(expected, true, &pattern), expectation_normalize(found, false, &text), 0) == 0;
    buffer_close(&pattern);
    buffer_close(&text);
    return matches;
}

/* --- the JSON of a response --- */

static bool expectation_names_field(struct word object, struct word wanted)
{
    char why[WHY_BYTES];
    struct scan scan = scan_of(object.text, object.bytes, why);
    for (struct word name, value; scan_any_field(&scan, &name, &value);)
        if (word_equals(name, wanted)) return true;
    return false;
}

/* Copy the expected object. A trailing `, ...}` is replaced with the found fields that the expectation omits. */
static void expectation_complete(struct word expected, struct word found, struct buffer *to)
{
    char why[WHY_BYTES];
    const char *comma = memrchr(expected.text, ',', expected.bytes), *end = expected.text + expected.bytes;
    const char *tail = comma != NULL ? comma + 1 + strspn(comma + 1, " ") : end;
    if (strcmp(tail, OPEN_PART "}") != 0 && strcmp(tail, OPEN_PART " }") != 0) {
        kit_append(to, expected);
        return;
    }

    struct scan scan = scan_of(found.text, found.bytes, why);
    kit_append(to, word_between(expected.text, comma));
    for (struct word name, value; scan_any_field(&scan, &name, &value);)
        if (!expectation_names_field(expected, name))
            kit_print(to, ",\"%.*s\":%.*s", WORD_WHOLE(name), WORD_WHOLE(value));
    kit_print(to, "}");
}

/* Compare two JSON objects in canonical form. Sets `why` if the expectation is not a valid response. */
static bool expectation_matches_json(const struct machine_under_test *machine, const struct service_method *method,
                                     struct word expected, struct word found, char why[WHY_BYTES])
{
    struct buffer json = {0}, spelled[2] = {0};
    if (method == NULL || expected.text[0] != '{' || !word_is_json_object(found)) return false;

    expectation_complete(expected, found, &json);
    const bool matches = call_response_respell(machine, method, word_of_buffer(&json), &spelled[0], why) &&
                         call_response_respell(machine, method, found, &spelled[1], why) &&
                         word_equals(word_of_buffer(&spelled[0]), word_of_buffer(&spelled[1]));

    buffer_close(&json);
    buffer_close(&spelled[0]);
    buffer_close(&spelled[1]);
    return matches;
}

/* --- lines --- */

bool expectation_matches(const struct machine_under_test *machine, const struct service_method *method,
                         const char *expected, struct word found, char why[WHY_BYTES])
{
    return expectation_matches_text(word_of(expected), found) ||
           expectation_matches_json(machine, method, word_of(expected), found, why);
}

FILE *expectations_begin_output(struct expectations *all)
{
    free(all->output);
    *all = (struct expectations){.count = all->count, .held = all->held};
    FILE *file = open_memstream(&all->output, &all->output_bytes);
    if (file == NULL) kit_out_of_memory();
    return file;
}

static void expectation_print_failure(unsigned line_number, const char *expected, struct word found, const char *why)
{
    printf("FAILED  line %u%s%s\n    expected  %s\n", line_number, why[0] != 0 ? ": " : "", why, expected);
    if (found.bytes == 0) found = word_of("(no further line)");
    for (const char *label = "found"; found.bytes > 0; label = "") {
        const struct word line = word_split(&found, '\n');
        printf("    %-8s  %.*s\n", label, WORD_WHOLE(line));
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
    const struct word left = {all->output + all->passed_bytes, all->output_bytes - all->passed_bytes};
    struct word rest = left, found = NO_BYTES;
    bool holds = false;
    while (!holds && rest.bytes > 0) {
        found = word_split(&rest, '\n');
        holds = expectation_matches(machine, all->method, expected, found, why);
    }

    all->count++;
    if (holds) {
        all->held++;
        all->passed_bytes = all->output_bytes - rest.bytes;
    }

    if (cli->json)
        output_print(OUTPUT(Expectation, .line = line_number, .kind = "expectation", .holds = holds,
                            .expected = output_word(word_of(expected)), .found = output_word(holds ? found : left),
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
