/* SPDX-License-Identifier: Apache-2.0 */
/* short_form.c - see short_form.h. */
#include "kit/testing/short_form.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "statemachine/records/address.h"

#define BLANKS " \t\r\n"

/* A byte of input grows to at most six bytes, by an escape or by the quotes around it. */
static char *draft_allocate(size_t input_bytes, char *why)
{
    char *text = malloc(6 * input_bytes + sizeof " {}");
    if (text == NULL) reason_format(why, "out of memory");
    return text;
}

/* A command that is being written. */
struct draft {
    char *text, *end;
    bool has_fields;
};

/* Only an address has a '/' before any '='. Returns false if the word is not an address. */
static bool draft_add_address(struct draft *draft, const char *word, bool is_quoted, char *why)
{
    char plain[4 * ADDRESS_BYTES];
    struct address address;
    struct scan scan = scan_of(word, strlen(word), why);
    if (is_quoted && scan_string(&scan, plain, sizeof plain) && scan_is_at_end(&scan)) word = plain;
    if (draft->has_fields || word[strcspn(word, "/={\"" BLANKS)] != '/') return false;

    if (draft->end > draft->text) *draft->end++ = ' ';
    address_set(&address, slice_of(word));
    draft->end = format_address(draft->end, &address);
    return true;
}

/* Append one word to the command. The first NAME=VALUE opens a JSON object, and only further fields may follow. If
 * is_quoted is set, no shell has removed the quotes, so a value that begins with one is already a JSON string. */
static bool draft_add(struct draft *draft, const char *word, bool is_quoted, char *why)
{
    size_t name_bytes = strcspn(word, "={\"" BLANKS);
    if (draft_add_address(draft, word, is_quoted, why)) return true;

    if (word[name_bytes] != '=') {
        if (draft->has_fields)
            return reason_format(why, "'%.60s' is not NAME=VALUE; put a value with blanks in double quotes", word);
        draft->end += sprintf(draft->end, "%s%s", draft->end > draft->text ? " " : "", word);
        return true;
    }

    const char *value = word + name_bytes + 1;
    draft->end += sprintf(draft->end, "%s\"%.*s\":", draft->has_fields ? "," : " {", (int)name_bytes, word);
    draft->end = is_quoted && value[0] == '"' ? stpcpy(draft->end, value) : format_string(draft->end, value);
    draft->has_fields = true;
    return true;
}

/* Close the JSON object and return the text, or free the text and return NULL if the input was invalid. */
static char *draft_finish(struct draft *draft, bool is_valid)
{
    if (!is_valid) {
        free(draft->text);
        return NULL;
    }
    if (draft->has_fields) *draft->end++ = '}';
    *draft->end = 0;
    return draft->text;
}

char *entity_text_from_words(const char *const *words, int count, char why[WHY_BYTES])
{
    size_t bytes = 0;
    for (int i = 0; i < count; i++) bytes += strlen(words[i]) + 1;

    char *text = draft_allocate(bytes, why);
    struct draft draft = {text, text, false};
    bool is_valid = text != NULL;
    for (int i = 0; is_valid && i < count; i++) is_valid = draft_add(&draft, words[i], false, why);
    return draft_finish(&draft, is_valid);
}

/* A word ends at a blank outside quotes. A JSON object takes the rest of the line. */
static size_t draft_word_bytes(const char *word)
{
    size_t bytes = 0;
    if (word[0] == '{') return strlen(word);

    for (bool is_quoted = false; word[bytes] != 0 && (is_quoted || strchr(BLANKS, word[bytes]) == NULL); bytes++) {
        if (word[bytes] == '"') is_quoted = !is_quoted;
        if (is_quoted && word[bytes] == '\\' && word[bytes + 1] != 0) bytes++;
    }
    return bytes;
}

char *entity_text_from_line(const char *line, char why[WHY_BYTES])
{
    char *text = draft_allocate(strlen(line) + 1, why);
    struct draft draft = {text, text, false};
    bool is_valid = text != NULL;

    for (line += strspn(line, BLANKS); is_valid && *line != 0; line += strspn(line, BLANKS)) {
        size_t bytes = draft_word_bytes(line);
        char *word = strndup(line, bytes);
        is_valid = word != NULL ? draft_add(&draft, word, true, why) : reason_format(why, "out of memory");
        free(word);
        line += bytes;
    }
    return draft_finish(&draft, is_valid);
}
