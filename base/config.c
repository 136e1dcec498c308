/* SPDX-License-Identifier: Apache-2.0 */
/* config.c - a recursive-descent parser for the subset of TOML that config.h describes.
 *
 * A first pass copies the text, normalizes the line endings, and rejects invalid UTF-8 and control characters. The
 * second pass builds the tree. Each parse_ function consumes one construct at the parser's position, and returns 0,
 * or EINVAL after writing a message. Parsing stops at the first error.
 *
 * All memory comes from one arena, which is sized for the worst case from the length of the text. So no allocation
 * can fail during parsing, and an error leaves nothing to free but the arena. */
#include "base/config.h"

#include "base/arena.h"
#include "base/assert.h"
#include "base/slice.h"
#include "base/text.h"
#include "lockstep/errors.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct config {
    struct arena arena; /* holds all values and strings of the tree */
    const char *name;
    struct config_value *root;
};

struct parser {
    struct config *config;
    const char *at, *end;   /* the text still to be read */
    const char *line_start; /* the start of the line that contains `at` */
    uint32_t line;
    const char *counted; /* place_of() has counted the characters up to here */
    uint32_t counted_column;
    uint32_t values;            /* how many values were made so far */
    struct config_value *table; /* the table that receives the next keys */
    struct config_error *error;
};

/* A name in a key or a table header. */
struct name {
    struct slice word;
    struct config_place place;
};

/* Return the line and column of `at`, which must be in the current line. Columns count characters, so they require a
 * scan. The scan resumes from the previous call; otherwise a long line of values would take quadratic time. */
static struct config_place place_of(struct parser *p, const char *at)
{
    if (p->counted < p->line_start || p->counted > at) {
        p->counted = p->line_start;
        p->counted_column = 1;
    }

    for (; p->counted < at; p->counted++) {
        /* count only the first byte of a UTF-8 character */
        if (((unsigned char)*p->counted & 0xc0) != 0x80) p->counted_column++;
    }
    return (struct config_place){p->line, p->counted_column};
}

/* Write a single line. Control characters, which a quoted name may contain, become '?'. A text that
 * is too long is truncated. */
int config_complain(const struct config *config, struct config_place place, struct config_error *error,
                    const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    int used = snprintf(error->text, sizeof error->text, "%s:%u:%u: ", config->name, place.line, place.column);
    if (used > 0 && (size_t)used < sizeof error->text) {
        text_vformat(error->text + used, sizeof error->text - (size_t)used, format, arguments);
    }
    va_end(arguments);

    for (char *c = error->text; *c != '\0'; c++) {
        if ((unsigned char)*c < 0x20 || *c == 0x7f) *c = '?';
    }
    return LOCKSTEP_EINVAL;
}

#define fail_at(p, place, ...) config_complain((p)->config, place, (p)->error, __VA_ARGS__)

/* The code point of a UTF-8 character that has this many bytes; 0 for none. */
static uint32_t character_decode(const uint8_t *at, size_t bytes)
{
    if (bytes < 2) return bytes == 1 ? at[0] : 0;

    /* The first byte has 7 - bytes bits of the code point, and each further byte has six. */
    uint32_t code = at[0] & (0x7fu >> bytes);
    for (size_t i = 1; i < bytes; i++) code = code << 6 | (at[i] & 0x3fu);
    return code;
}

/* Whether an editor shows this character as nothing or as a space. */
static bool character_is_invisible(uint32_t code)
{
    static const uint16_t ranges[][2] = {{0x80, 0xa0},     {0xad, 0xad},     {0x2000, 0x200f}, {0x2028, 0x202f},
                                         {0x205f, 0x206f}, {0x3000, 0x3000}, {0xfeff, 0xfeff}};

    for (size_t i = 0; i < sizeof ranges / sizeof *ranges; i++)
        if (code >= ranges[i][0] && code <= ranges[i][1]) return true;
    return false;
}

/* The character at `at`, which parser_normalize() has checked; 0 = the end. */
static uint32_t parser_character(const struct parser *p)
{
    const uint8_t *at = (const uint8_t *)p->at;
    return character_decode(at, p->at < p->end ? text_utf8_bytes(at, (size_t)(p->end - p->at)) : 0);
}

/* Reject an invisible character. Such characters come with text copied from a web page, and make a wrong line look
 * right. Returns 0 or EINVAL. */
static int refuse_invisible(struct parser *p)
{
    uint32_t code = parser_character(p);
    if (!character_is_invisible(code)) return 0;
    return fail_at(p, place_of(p, p->at),
                   "the invisible character U+%04X is not supported; delete it, or type a plain space", code);
}

/* Like refuse_invisible(), and also reject typographic quotation marks. */
static int refuse_lookalike(struct parser *p)
{
    uint32_t code = parser_character(p);
    if (code < 0x2018 || code > 0x201f) return refuse_invisible(p);
    return fail_at(p, place_of(p, p->at), "a typographic quotation mark; type a plain \" or '");
}

/* Report an error at the current position. If the character there is invisible or a look-alike, report that instead. */
#define fail(p, ...) (refuse_lookalike(p) != 0 ? LOCKSTEP_EINVAL : fail_at(p, place_of(p, (p)->at), __VA_ARGS__))

/* The next character, or NUL at the end. The text itself contains no NUL: parser_normalize() rejects it. */
static char peek(const struct parser *p)
{
    return p->at < p->end ? *p->at : '\0';
}

static bool starts_with(const struct parser *p, const char *prefix)
{
    return slice_take(&(struct slice){p->at, (size_t)(p->end - p->at)}, prefix);
}

static void skip_blanks(struct parser *p)
{
    while (peek(p) == ' ' || peek(p) == '\t') p->at++;
}

static void skip_newline(struct parser *p)
{
    lk_assert(peek(p) == '\n');
    p->at++;
    p->line++;
    p->line_start = p->at;
}

static void skip_comment(struct parser *p)
{
    if (peek(p) != '#') return;
    while (p->at < p->end && *p->at != '\n') p->at++;
}

/* Skip blanks, comments and newlines between array elements. */
static void skip_lines(struct parser *p)
{
    for (;;) {
        skip_blanks(p);
        skip_comment(p);
        if (peek(p) != '\n') return;
        skip_newline(p);
    }
}

static int expect_line_end(struct parser *p, const char *after)
{
    skip_blanks(p);
    skip_comment(p);
    if (p->at == p->end || *p->at == '\n') return 0;
    return fail(p, "unexpected text after %s; begin a new line, or write # before a comment", after);
}

static int new_value(struct parser *p, enum config_type type, struct config_place place, struct config_value **ret)
{
    if (p->values == CONFIG_VALUES_MAX) {
        return fail_at(p, place, "more than %d values, over the limit; shorten the file", CONFIG_VALUES_MAX);
    }

    p->values++;
    struct config_value *value = arena_allocate(&p->config->arena, sizeof *value);
    lk_assert(value != NULL); /* tree_bytes() reserved the memory */
    memset(value, 0, sizeof *value);
    value->type = type;
    value->place = place;
    value->key_place = place;

    *ret = value;
    return 0;
}

static void append_child(struct config_value *parent, struct config_value *child)
{
    lk_assert(child->next == NULL);
    if (parent->as.children.last == NULL) {
        parent->as.children.first = child;
    } else {
        parent->as.children.last->next = child;
    }
    parent->as.children.last = child;
    parent->as.children.count++;
}

static struct config_value *find_named(const struct config_value *table, struct slice key)
{
    struct config_value *child = table->as.children.first;
    while (child != NULL && !slice_is(key, child->key)) child = child->next;
    return child;
}

/* ---- strings ---- */

/* Parse \uXXXX or \UXXXXXXXX; `at` is on the u. */
static int parse_unicode_escape(struct parser *p, char *to, size_t *ret_bytes)
{
    struct config_place place = place_of(p, p->at - 1);
    int digits = *p->at == 'u' ? 4 : 8;
    p->at++;

    uint8_t bytes[4];
    if (p->end - p->at < digits || !text_parse_hex(p->at, (size_t)digits, bytes))
        return fail_at(p, place, "an escape with fewer than %d hexadecimal digits; add zeros", digits);
    p->at += digits;

    uint32_t code = 0;
    for (int i = 0; i < digits / 2; i++) code = code << 8 | bytes[i];
    bool is_surrogate = code >= 0xd800 && code <= 0xdfff;
    if (code > 0x10ffff || is_surrogate) {
        return fail_at(p, place, "an escape that is not a Unicode character; write one of U+0001 to U+10FFFF");
    }
    if (code == 0) return fail_at(p, place, "a NUL character in a string is not supported; leave it out");

    *ret_bytes = text_utf8_write(to, code);
    return 0;
}

/* Decode the escape sequence at the parser's position into `to`, and set *ret_bytes to the size of the result. */
static int parse_escape(struct parser *p, char *to, size_t *ret_bytes)
{
    lk_assert(peek(p) == '\\');
    p->at++;

    static const char names[] = "btnfr\"\\", meant[] = "\b\t\n\f\r\"\\";
    char c = peek(p);
    if (c == 'u' || c == 'U') return parse_unicode_escape(p, to, ret_bytes);

    const char *known = c != '\0' ? strchr(names, c) : NULL;
    if (known == NULL) {
        p->at--; /* report the position of the backslash */
        return fail(p, "an unknown escape; write \\\\ for a backslash, or put the string in 'single quotes'");
    }

    *to = meant[known - names];
    *ret_bytes = 1;
    p->at++;
    return 0;
}

/* Parse a "basic" or 'literal' string; `at` is on the opening quote. The text is stored in the arena
 * and ends with NUL. */
static int parse_string(struct parser *p, struct slice *ret)
{
    char quote = *p->at;
    if (starts_with(p, "\"\"\"") || starts_with(p, "'''")) {
        return fail(p, "multi-line strings are not supported; write a \"string\" on one line, with \\n for a new line");
    }

    /* Find the closing quote first: the distance bounds the memory that the text needs. */
    struct config_place opened = place_of(p, p->at);
    const char *close = p->at + 1;
    while (close < p->end && *close != quote && *close != '\n') {
        bool is_escape = quote == '"' && *close == '\\';
        close += is_escape ? 2 : 1;
    }
    if (close >= p->end || *close != quote) {
        return fail_at(p, opened, "a string without its closing quote; write %c at its end", quote);
    }

    char *text = arena_allocate(&p->config->arena, (size_t)(close - p->at));
    lk_assert(text != NULL); /* tree_bytes() reserved the memory */

    size_t bytes = 0;
    p->at++;
    while (p->at < close) {
        size_t character_bytes = 1;
        if (quote == '"' && *p->at == '\\') {
            int rc = parse_escape(p, text + bytes, &character_bytes);
            if (rc != 0) return rc;
        } else {
            if (refuse_invisible(p) != 0) return LOCKSTEP_EINVAL;
            text[bytes] = *p->at++;
        }
        bytes += character_bytes;
    }

    lk_assert(p->at == close);
    p->at++;
    text[bytes] = '\0';
    *ret = (struct slice){text, bytes};
    return 0;
}

/* ---- names ---- */

static bool is_bare(char c)
{
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_' || c == '-';
}

static int parse_name(struct parser *p, struct name *ret)
{
    ret->place = place_of(p, p->at);
    if (peek(p) == '"' || peek(p) == '\'') return parse_string(p, &ret->word);

    const char *start = p->at;
    while (is_bare(peek(p))) p->at++;
    if (p->at == start) return fail(p, "a name is missing; write letters, digits, - and _, or a \"quoted name\"");

    ret->word = slice_between(start, p->at);
    return 0;
}

/* Add a value to a table under `name`. The name is copied, because a bare name in the text has no terminating NUL. */
static void add_named(struct parser *p, struct config_value *table, const struct name *name, struct config_value *value)
{
    value->key_place = name->place;

    char *key = arena_allocate(&p->config->arena, name->word.size + 1);
    lk_assert(key != NULL); /* tree_bytes() reserved the memory */
    memcpy(key, name->word.data, name->word.size);
    key[name->word.size] = '\0';

    value->key = key;
    append_child(table, value);
}

/* ---- values ---- */

static int parse_value(struct parser *p, uint32_t depth, struct config_value **ret);

static int bad_value(struct parser *p)
{
    return fail(p,
                "this is not a value; write a \"string\", a decimal integer, true, false or an [array] (floats, dates, "
                "inline tables and other number systems are not supported)");
}

static int parse_integer(struct parser *p, struct config_value **ret)
{
    const char *at = p->at, *end = p->at;

    /* Take the whole token, so that a float or a date is rejected as a whole, and not read as an integer with
     * trailing text. */
    while (end < p->end && (is_bare(*end) || *end == '+' || *end == '.' || *end == ':')) end++;

    bool negative = *at == '-';
    if (*at == '-' || *at == '+') at++;
    const char *first = at;

    /* The magnitude of INT64_MIN is one more than INT64_MAX. */
    uint64_t limit = (uint64_t)INT64_MAX + (negative ? 1 : 0);
    uint64_t number = 0;
    for (bool digit_before = false; at < end; at++) {
        /* TOML allows an underscore only between two digits. */
        if (*at == '_' && digit_before && at + 1 < end) {
            digit_before = false;
            continue;
        }
        if (*at < '0' || *at > '9') return bad_value(p);
        digit_before = true;

        uint64_t digit = (uint64_t)(*at - '0');
        if (number > (limit - digit) / 10)
            return fail(p, "an integer beyond 64 bits is not supported; write a smaller one");
        number = number * 10 + digit;
    }

    if (at == first) return bad_value(p);
    if (*first == '0' && at - first > 1) return fail(p, "an integer that begins with 0; remove the leading zeros");

    int rc = new_value(p, CONFIG_INTEGER, place_of(p, p->at), ret);
    if (rc != 0) return rc;
    (*ret)->as.integer = negative ? (int64_t)(0 - number) : (int64_t)number;
    p->at = end;
    return 0;
}

/* Parse an array, which may span lines and end with a comma. The depth limit keeps input from overflowing the stack. */
static int parse_array(struct parser *p, uint32_t depth, struct config_value **ret)
{
    if (depth == CONFIG_DEPTH_MAX)
        return fail(p, "arrays nested deeper than the limit of %d; flatten them", CONFIG_DEPTH_MAX);

    struct config_place opened = place_of(p, p->at);
    int rc = new_value(p, CONFIG_ARRAY, opened, ret);
    if (rc != 0) return rc;
    p->at++;

    for (;;) {
        skip_lines(p);
        if (p->at == p->end) return fail_at(p, opened, "an unterminated array; write ] after the last element");
        if (peek(p) == ']') break;

        struct config_value *element;
        rc = parse_value(p, depth + 1, &element);
        if (rc != 0) return rc;
        append_child(*ret, element);

        skip_lines(p);
        if (peek(p) == ',') {
            p->at++;
        } else if (p->at < p->end && peek(p) != ']') {
            return fail(p, "expected , or ] after an array element; add one of them");
        }
    }

    p->at++;
    return 0;
}

static int parse_value(struct parser *p, uint32_t depth, struct config_value **ret)
{
    struct config_place place = place_of(p, p->at);
    char c = peek(p);

    if (c == '"' || c == '\'') {
        struct slice string;
        int rc = parse_string(p, &string);
        if (rc == 0) rc = new_value(p, CONFIG_STRING, place, ret);
        if (rc != 0) return rc;
        (*ret)->as.string = string;
        return 0;
    }

    if (c == '[') return parse_array(p, depth, ret);
    if ((c >= '0' && c <= '9') || c == '+' || c == '-') return parse_integer(p, ret);

    if (starts_with(p, "true") || starts_with(p, "false")) {
        int rc = new_value(p, CONFIG_BOOLEAN, place, ret);
        if (rc != 0) return rc;
        (*ret)->as.boolean = c == 't';
        p->at += c == 't' ? strlen("true") : strlen("false");
        return 0;
    }

    if (c == '\n' || c == '\0' || c == '#') return fail(p, "a value is missing; write one after the =");
    return bad_value(p);
}

/* ---- lines ---- */

/* Parse a line of the form `key = value` into the current table. */
static int parse_pair(struct parser *p)
{
    struct name name;
    int rc = parse_name(p, &name);
    if (rc != 0) return rc;

    skip_blanks(p);
    if (peek(p) == '.') return fail(p, "dotted keys are not supported; write the key under a [table] header");
    if (peek(p) != '=') return fail(p, "no = after the key '%.*s'; write key = value", SLICE_SHOWN(name.word));
    p->at++;
    skip_blanks(p);

    const struct config_value *earlier = find_named(p->table, name.word);
    if (earlier != NULL) {
        return fail_at(p, name.place, "'%.*s' is already set in line %u; keep only one of the two",
                       SLICE_SHOWN(name.word), earlier->key_place.line);
    }

    struct config_value *value;
    rc = parse_value(p, 0, &value);
    if (rc != 0) return rc;

    add_named(p, p->table, &name, value);
    return expect_line_end(p, "the value");
}

/* Enter the table called `name` inside `table`. Make this table if it is new. */
static int enter_table(struct parser *p, struct config_value *table, const struct name *name, struct config_value **ret)
{
    struct config_value *below = find_named(table, name->word);
    if (below != NULL && below->type != CONFIG_TABLE) {
        return fail_at(p, name->place, "'%.*s' is already %s in line %u; choose another name for the table",
                       SLICE_SHOWN(name->word), config_type_name(below->type), below->key_place.line);
    }

    if (below == NULL) {
        int rc = new_value(p, CONFIG_TABLE, name->place, &below);
        if (rc != 0) return rc;
        add_named(p, table, name, below);
    }

    *ret = below;
    return 0;
}

/* Parse a header such as [a.b], create the tables that it names, and make the last one the current table. */
static int parse_header(struct parser *p)
{
    struct config_place opened = place_of(p, p->at);
    if (starts_with(p, "[[")) return fail(p, "arrays of tables are not supported; write [table.NAME] for each");
    p->at++;

    struct config_value *table = p->config->root;
    for (uint32_t depth = 0;; depth++) {
        if (depth == CONFIG_DEPTH_MAX)
            return fail(p, "tables nested deeper than the limit of %d; flatten them", CONFIG_DEPTH_MAX);

        struct name name;
        skip_blanks(p);
        int rc = parse_name(p, &name);
        if (rc == 0) rc = enter_table(p, table, &name, &table);
        if (rc != 0) return rc;

        skip_blanks(p);
        if (peek(p) == ']') break;
        if (peek(p) != '.') return fail(p, "expected . or ] after a table name; write [name] or [name.below]");
        p->at++;
    }
    p->at++;

    /* [a.b] creates `a` implicitly, and [a] may still follow once. */
    if (table->as.children.by_header) {
        return fail_at(p, opened, "the table [%.*s] is already in line %u; put all its keys there",
                       SLICE_SHOWN(slice_of(table->key)), table->place.line);
    }

    table->as.children.by_header = true;
    table->place = opened; /* this header, not the header of a table below that named this table first */
    p->table = table;
    return expect_line_end(p, "the table header");
}

static int parse_lines(struct parser *p)
{
    for (;;) {
        skip_lines(p);
        if (p->at == p->end) return 0;
        int rc = peek(p) == '[' ? parse_header(p) : parse_pair(p);
        if (rc != 0) return rc;
    }
}

/* ---- the whole text ---- */

/* Reject bytes that are not allowed anywhere in the file. Drop a byte order mark and replace \r\n by \n, in place.
 * Afterwards the parser is at the start of the text. */
static int parser_normalize(struct parser *p, char *text, size_t bytes)
{
    size_t kept = 0;
    p->line_start = text;
    if (text_is_utf16(text, bytes)) return fail_at(p, place_of(p, text), TEXT_UTF16_ERROR);

    for (size_t i = text_mark_bytes(text, bytes); i < bytes;) {
        if (text[i] == '\r' && i + 1 < bytes && text[i + 1] == '\n') i++;

        unsigned char c = (unsigned char)text[i];
        size_t length = text_utf8_bytes((const unsigned char *)text + i, bytes - i);
        if (length == 0)
            return fail_at(p, place_of(p, text + kept), "bytes that are not UTF-8; save the file as UTF-8");
        if ((c < 0x20 && c != '\t' && c != '\n') || c == 0x7f) {
            return fail_at(p, place_of(p, text + kept),
                           "a control character; remove it, or write it as an escape in a \"string\"");
        }

        memmove(text + kept, text + i, length);
        i += length;
        kept += length;
        if (c == '\n') {
            p->line++;
            p->line_start = text + kept;
        }
    }

    p->at = p->line_start = text;
    p->end = text + kept;
    p->line = 1;
    return 0;
}

/* How much memory the arena needs, so that no allocation in it can fail. Most of this memory is never touched. */
static size_t tree_bytes(size_t name_bytes, size_t text_bytes)
{
    size_t values = text_bytes / 2 + 2; /* the root, and at most one value for every two characters */
    if (values > CONFIG_VALUES_MAX) values = CONFIG_VALUES_MAX;
    size_t strings = text_bytes / 2; /* every string has two quotes */

    size_t sum = 0;
    sum += name_bytes + 1 + ARENA_ALIGNMENT;
    sum += text_bytes + ARENA_ALIGNMENT;
    sum += values * (sizeof(struct config_value) + ARENA_ALIGNMENT);
    sum += text_bytes + strings * ARENA_ALIGNMENT;    /* strings, never longer than in the source */
    sum += text_bytes + values * ARENA_ALIGNMENT * 2; /* keys with their final NUL */
    return sum;
}

int config_parse(const char *name, const char *text, size_t bytes, struct config **ret, struct config_error *error)
{
    if (bytes > CONFIG_BYTES_MAX)
        return text_fail(LOCKSTEP_EINVAL, error->text, sizeof error->text,
                         "%s:1:1: more than %d bytes, over the limit; shorten the file", name, CONFIG_BYTES_MAX);

    struct config *config = calloc(1, sizeof *config);
    size_t name_bytes = strlen(name);
    if (config == NULL || !arena_open(&config->arena, tree_bytes(name_bytes, bytes))) {
        free(config);
        return text_fail(LOCKSTEP_ENOMEM, error->text, sizeof error->text, "%s:1:1: out of memory; free some memory",
                         name);
    }

    config->name = memcpy(arena_allocate(&config->arena, name_bytes + 1), name, name_bytes + 1);
    char *copy = arena_allocate(&config->arena, bytes);
    if (bytes > 0) memcpy(copy, text, bytes);

    struct parser p = {.config = config, .line = 1, .error = error};
    int rc = parser_normalize(&p, copy, bytes);
    if (rc == 0) rc = new_value(&p, CONFIG_TABLE, (struct config_place){1, 1}, &config->root);
    p.table = config->root;
    if (rc == 0) rc = parse_lines(&p);
    if (rc != 0) {
        config_close(config);
        return rc;
    }

    *ret = config;
    return 0;
}

int config_read(const char *path, struct config **ret, struct config_error *error)
{
    /* one byte more than allowed, so that config_parse() notices and rejects a longer file */
    const size_t capacity = CONFIG_BYTES_MAX + 1;
    FILE *file = fopen(path, "re");
    char *text = file != NULL ? malloc(capacity) : NULL;
    size_t bytes = text != NULL ? fread(text, 1, capacity, file) : 0;

    /* errno belongs to whichever of the three calls failed. */
    int rc;
    if (text == NULL || ferror(file))
        rc = text_fail(LOCKSTEP_EIO, error->text, sizeof error->text,
                       "%s: cannot be read: %s; give the path of a readable file", path, strerror(errno));
    else
        rc = config_parse(path, text, bytes, ret, error);

    free(text);
    if (file != NULL) (void)fclose(file);
    return rc;
}

void config_close(struct config *config)
{
    if (config == NULL) return;
    arena_close(&config->arena);
    free(config);
}

const struct config_value *config_root(const struct config *config)
{
    return config->root;
}

const char *config_name(const struct config *config)
{
    return config->name;
}

const struct config_value *config_find(const struct config_value *table, const char *key)
{
    lk_assert(table->type == CONFIG_TABLE);
    return find_named(table, slice_of(key));
}

const char *config_type_name(enum config_type type)
{
    switch (type) {
    case CONFIG_STRING: return "a string";
    case CONFIG_INTEGER: return "an integer";
    case CONFIG_BOOLEAN: return "a boolean";
    case CONFIG_ARRAY: return "an array";
    case CONFIG_TABLE: return "a table";
    }
    lk_unreachable();
}

void config_write_string(FILE *file, const char *text)
{
    fputc('"', file);
    for (size_t left = strlen(text), bytes = 0; left > 0; text += bytes, left -= bytes) {
        bytes = text_utf8_bytes((const uint8_t *)text, left);
        lk_assert(bytes > 0);
        const uint32_t code = character_decode((const uint8_t *)text, bytes);

        if (code < ' ' || code == 0x7f || character_is_invisible(code))
            fprintf(file, "\\u%04X", code);
        else
            fprintf(file, "%s%.*s", code == '"' || code == '\\' ? "\\" : "", (int)bytes, text);
    }
    fputc('"', file);
}
