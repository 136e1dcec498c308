/* SPDX-License-Identifier: Apache-2.0 */
/* expectations.c - see expectations.h.
 *
 * An expectation is first compared as text, where "..." matches anything and repeated spaces do not count. The
 * response of a service gets a second chance: both sides are converted to protobuf and back, so that field order and
 * alternative JSON spellings do not matter. Before that, each "..." is replaced with its part of the response. */
#include "cli/kit/expectations.h"

#include <fnmatch.h>
#include <inttypes.h>
#include <stdlib.h>

#define OPEN_PART "..."

enum { NESTING_MAX = 100 }; /* protobuf rejects deeper JSON */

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

/* An expectation is not valid JSON, so these functions only follow strings and brackets. They pass malformed text
 * on to the transcoder, which explains the mistake. */

static struct slice expectation_trim(struct slice text)
{
    struct scan scan = scan_of(text.data, text.size, NULL);
    text = scan_rest(&scan);
    while (text.size > 0 && (unsigned char)text.data[text.size - 1] <= ' ') text.size--;
    return text;
}

/* Take the text up to the next separator that is outside all strings and brackets. */
static struct slice expectation_split(struct slice *rest, char separator)
{
    size_t at = 0;
    bool is_quoted = false;
    for (int depth = 0; at < rest->size; at++) {
        const char byte = rest->data[at];
        if (byte == '\\' && at + 1 < rest->size) at++;
        if (byte == '"') is_quoted = !is_quoted;
        if (is_quoted) continue;

        if (byte == separator && depth == 0) break;
        if (byte == '{' || byte == '[') depth++;
        if (byte == '}' || byte == ']') depth--;
    }

    const struct slice taken = {rest->data, at};
    const size_t skipped = at < rest->size ? at + 1 : at;
    *rest = expectation_trim((struct slice){rest->data + skipped, rest->size - skipped});
    return expectation_trim(taken);
}

static bool expectation_is_enclosed(struct slice value, const char brackets[2])
{
    return value.size >= 2 && value.data[0] == brackets[0] && value.data[value.size - 1] == brackets[1];
}

/* The text between the brackets. A value of another kind has no items. */
static struct slice expectation_items(struct slice value, const char brackets[2])
{
    if (!expectation_is_enclosed(value, brackets)) return slice_of("");
    return expectation_trim((struct slice){value.data + 1, value.size - 2});
}

static size_t expectation_count_items(struct slice items)
{
    size_t count = 0;
    for (; items.size > 0; count++) (void)expectation_split(&items, ',');
    return count;
}

/* The value of the field with this quoted name, or empty text. */
static struct slice expectation_find_field(struct slice fields, struct slice name)
{
    while (fields.size > 0) {
        struct slice field = expectation_split(&fields, ',');
        if (slice_equals(expectation_split(&field, ':'), name)) return field;
    }
    return slice_of("");
}

/* Write a comma, unless the item is the first of its object or list. */
static void expectation_begin_item(struct buffer *to)
{
    const uint8_t last = buffer_bytes(to)[buffer_count(to) - 1];
    if (last != '{' && last != '[') kit_print(to, ",");
}

static void expectation_complete(struct slice expected, struct slice found, unsigned depth, struct buffer *to);

/* In an object, "..." stands for the fields that the expectation does not name. */
static void expectation_complete_fields(struct slice expected, struct slice found, unsigned depth, struct buffer *to)
{
    bool is_open = false;
    for (struct slice rest = expected; rest.size > 0;) {
        struct slice field = expectation_split(&rest, ',');
        if (slice_is(field, OPEN_PART)) {
            is_open = true;
            continue;
        }

        const struct slice name = expectation_split(&field, ':');
        expectation_begin_item(to);
        kit_print(to, "%.*s:", SLICE_WHOLE(name));
        expectation_complete(field, expectation_find_field(found, name), depth, to);
    }

    while (is_open && found.size > 0) {
        struct slice field = expectation_split(&found, ',');
        const struct slice name = expectation_split(&field, ':');
        if (expectation_find_field(expected, name).size > 0) continue;

        expectation_begin_item(to);
        kit_print(to, "%.*s:%.*s", SLICE_WHOLE(name), SLICE_WHOLE(field));
    }
}

/* In a list, "..." stands for the items that the others leave over. With two of them the positions would be
 * ambiguous, so the second stays in the text, and the transcoder rejects it. */
static void expectation_complete_list(struct slice expected, struct slice found, unsigned depth, struct buffer *to)
{
    for (bool is_open = false; expected.size > 0;) {
        const struct slice item = expectation_split(&expected, ',');
        if (!slice_is(item, OPEN_PART)) {
            expectation_begin_item(to);
            expectation_complete(item, expectation_split(&found, ','), depth, to);
            continue;
        }

        if (is_open) kit_append(to, item);
        is_open = true;

        const size_t later_count = expectation_count_items(expected);
        for (size_t left = expectation_count_items(found); left > later_count; left--) {
            expectation_begin_item(to);
            kit_append(to, expectation_split(&found, ','));
        }
    }
}

/* Copy the expected value, and replace each "..." with its part of the found value, which is empty if absent. */
static void expectation_complete(struct slice expected, struct slice found, unsigned depth, struct buffer *to)
{
    if (depth < NESTING_MAX && expectation_is_enclosed(expected, "{}")) {
        kit_print(to, "{");
        expectation_complete_fields(expectation_items(expected, "{}"), expectation_items(found, "{}"), depth + 1, to);
        kit_print(to, "}");
    } else if (depth < NESTING_MAX && expectation_is_enclosed(expected, "[]")) {
        kit_print(to, "[");
        expectation_complete_list(expectation_items(expected, "[]"), expectation_items(found, "[]"), depth + 1, to);
        kit_print(to, "]");
    } else if (expected.size > 0 && expectation_matches_text(expected, found)) {
        kit_append(to, found.size > 0 ? found : slice_of("null"));
    } else {
        kit_append(to, expected);
    }
}

/* Compare two JSON objects in canonical form. Sets `why` if the expectation is not a valid response. */
static bool expectation_matches_json(const struct machine_under_test *machine, const struct service_method *method,
                                     struct slice expected, struct slice found, char why[WHY_BYTES])
{
    struct buffer json = {0}, spelled[2] = {0};
    if (method == NULL || expected.data[0] != '{' || !expectation_is_enclosed(found, "{}")) return false;

    expectation_complete(expected, found, 0, &json);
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
    const char *expected = line + 1 + strspn(line + 1, LINE_BLANKS);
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
