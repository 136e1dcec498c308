/* SPDX-License-Identifier: Apache-2.0 */
/* kv.c - the state machine `kv`: keys and values, with commands in text. docs/builtin-commands.md describes the
 * commands. This is a managed state machine like a user's own: it includes only the public header, and lockstep
 * keeps its data.
 * Thread: the state machine thread. Owns: nothing. */
#include <inttypes.h>

#include "lockstep/state.h"

enum {
    KEY_BYTES_MAX = LOCKSTEP_EVENT_NAME_BYTES_MAX, /* so that every key can name an event */
    VALUE_BYTES_MAX = 1 << 20,                     /* a put of the longest value fits into the default limits.command */
    NUMBER_BYTES_MAX = 64,                         /* so that a short command never has to parse a long value */
    PAGE_KEYS_DEFAULT = 1000,
    PAGE_KEYS_MAX = 10000,
    PAGE_BYTES_MAX = (1 << 20) - 16 * KEY_BYTES_MAX, /* leaves space for the last line */
};

enum {
    REJECT_NO_SUCH_KEY = 1,
    REJECT_NOT_A_NUMBER = 2,
    REJECT_COMPARE_FAILED = 3,
    REJECT_SYNTAX = 4,
    REJECT_TOO_LONG = 5,
    REJECT_OUT_OF_RANGE = 6,
    REJECT_KEY_EXISTS = 7,
};

/* The part of a command that is not parsed yet. */
struct text {
    const uint8_t *at, *end;
    struct lockstep_state *state;
};

static bool kv_equal(struct lockstep_bytes a, struct lockstep_bytes b)
{
    return a.count == b.count && memcmp(a.at, b.at, a.count) == 0;
}

/* The bytes of a, then those of b; empty if memory has run out. */
static struct lockstep_bytes kv_join(struct lockstep_state *state, struct lockstep_bytes a, struct lockstep_bytes b)
{
    uint8_t *both = lockstep_scratch(state, a.count + b.count);
    if (both == NULL) return lockstep_text("");

    memcpy(both, a.at, a.count);
    memcpy(both + a.count, b.at, b.count);
    return (struct lockstep_bytes){both, a.count + b.count};
}

/* --- words; each function returns 0 or a REJECT code --- */

static int kv_hex_digit(uint8_t c)
{
    if (c >= '0' && c <= '9') return c - '0';
    if (c >= 'a' && c <= 'f') return c - 'a' + 10;
    if (c >= 'A' && c <= 'F') return c - 'A' + 10;
    return -1;
}

/* Decode an escape; text->at is after the backslash. false = not an escape. */
static bool read_escape(struct text *text, uint8_t *ret)
{
    if (text->at == text->end) return false;

    uint8_t c = *text->at++;
    switch (c) {
    case '"':
    case '\\': *ret = c; return true;
    case 'n': *ret = '\n'; return true;
    case 't': *ret = '\t'; return true;
    case 'x': {
        if (text->end - text->at < 2) return false;
        int high = kv_hex_digit(text->at[0]), low = kv_hex_digit(text->at[1]);
        if (high < 0 || low < 0) return false;
        *ret = (uint8_t)(high << 4 | low);
        text->at += 2;
        return true;
    }
    default: return false;
    }
}

/* Read a quoted word; text->at is after the opening quote. A space or the end must follow the closing quote. */
static int read_quoted(struct text *text, size_t bytes_max, struct lockstep_bytes *ret)
{
    uint8_t *to = lockstep_scratch(text->state, (size_t)(text->end - text->at));
    size_t count = 0;
    if (to == NULL) return LOCKSTEP_ENOMEM;

    for (;;) {
        if (text->at == text->end) return REJECT_SYNTAX;
        uint8_t c = *text->at++;
        if (c == '"') break;
        if (c == '\\' && !read_escape(text, &c)) return REJECT_SYNTAX;
        if (count == bytes_max) return REJECT_TOO_LONG;
        to[count++] = c;
    }

    if (text->at < text->end && *text->at != ' ') return REJECT_SYNTAX;
    *ret = (struct lockstep_bytes){to, count};
    return 0;
}

static void skip_spaces(struct text *text)
{
    while (text->at < text->end && *text->at == ' ') text->at++;
}

/* Read up to the next space or the end. Empty at the end. */
static struct lockstep_bytes read_bare(struct text *text)
{
    const uint8_t *begin = text->at;
    const uint8_t *space = memchr(begin, ' ', (size_t)(text->end - begin));
    text->at = space != NULL ? space : text->end;
    return (struct lockstep_bytes){begin, (size_t)(text->at - begin)};
}

static int read_word(struct text *text, size_t bytes_max, struct lockstep_bytes *ret)
{
    skip_spaces(text);
    if (text->at == text->end) return REJECT_SYNTAX;

    if (*text->at == '"') {
        text->at++;
        return read_quoted(text, bytes_max, ret);
    }

    *ret = read_bare(text);
    return ret->count <= bytes_max ? 0 : REJECT_TOO_LONG;
}

static int read_key(struct text *text, struct lockstep_bytes *ret)
{
    int code = read_word(text, KEY_BYTES_MAX, ret);
    return code == 0 && ret->count == 0 ? REJECT_SYNTAX : code;
}

static int read_end(struct text *text)
{
    skip_spaces(text);
    return text->at == text->end ? 0 : REJECT_SYNTAX;
}

/* Read the value of put, create or append: a quoted word, or else the rest of the command with its spaces. */
static int read_rest(struct text *text, struct lockstep_bytes *ret)
{
    if (text->at == text->end) return REJECT_SYNTAX;

    text->at++; /* skip the space after K */
    if (text->at < text->end && *text->at == '"') {
        text->at++;
        int code = read_quoted(text, VALUE_BYTES_MAX, ret);
        return code != 0 ? code : read_end(text);
    }

    *ret = (struct lockstep_bytes){text->at, (size_t)(text->end - text->at)};
    text->at = text->end;
    return ret->count <= VALUE_BYTES_MAX ? 0 : REJECT_TOO_LONG;
}

/* Parse a decimal number with an optional '-'. */
static int kv_parse_number(struct lockstep_bytes word, int64_t *ret)
{
    const uint8_t *digits = word.at;
    bool negative = word.count > 0 && digits[0] == '-';
    size_t i = negative ? 1 : 0;
    if (i == word.count || word.count > NUMBER_BYTES_MAX) return REJECT_NOT_A_NUMBER;

    int64_t value = 0; /* parsed as a negative number, because the negative range is larger by 1 */
    bool in_range = true;
    for (; i < word.count; i++) {
        if (digits[i] < '0' || digits[i] > '9') return REJECT_NOT_A_NUMBER;

        /* Keep scanning after an overflow, because a later non-digit makes the error "not a number". */
        int64_t lower = 0;
        in_range = in_range && !__builtin_mul_overflow(value, 10, &lower) &&
                   !__builtin_sub_overflow(lower, digits[i] - '0', &value);
    }

    if (!in_range || (!negative && value == INT64_MIN)) return REJECT_OUT_OF_RANGE;
    *ret = negative ? value : -value;
    return 0;
}

/* Write bytes as a word that read_word() reads back. The word "..." is quoted, because it begins the last line of a
 * page. */
static struct lockstep_bytes kv_quote(struct lockstep_state *state, struct lockstep_bytes word)
{
    const uint8_t *bytes = word.at;
    bool is_bare = word.count > 0 && bytes[0] != '"' && !kv_equal(word, lockstep_text("..."));
    for (size_t i = 0; is_bare && i < word.count; i++) is_bare = bytes[i] > ' ' && bytes[i] != 0x7f;
    if (is_bare) return word;

    /* In the worst case, each byte becomes \xNN. */
    uint8_t *quoted = lockstep_scratch(state, 4 * word.count + 2);
    uint8_t *to = quoted;
    if (quoted == NULL) return word;

    *to++ = '"';
    for (size_t i = 0; i < word.count; i++) {
        uint8_t c = bytes[i];
        if (c < ' ' || c == 0x7f || c == '"' || c == '\\') *to++ = '\\';
        if (c == '\n' || c == '\t') {
            c = c == '\n' ? 'n' : 't';
        } else if (c < ' ' || c == 0x7f) {
            *to++ = 'x';
            *to++ = (uint8_t)('0' + (c >> 4));
            c = (uint8_t)("0123456789abcdef"[c & 15]);
        }
        *to++ = c;
    }

    *to++ = '"';
    return (struct lockstep_bytes){quoted, (size_t)(to - quoted)};
}

/* --- the commands; each function returns 0 or a REJECT code --- */

/* Store a value, and emit an event under the key's name for its watchers. */
static int kv_set(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes value)
{
    lockstep_put(state, key, value);
    lockstep_emit_parts(state, key, (struct lockstep_bytes[]){lockstep_text("put "), value}, 2);
    return 0;
}

static int kv_put(struct lockstep_state *state, struct text *text)
{
    struct lockstep_bytes key, value;
    int code = read_key(text, &key);
    if (code == 0) code = read_rest(text, &value);
    if (code != 0) return code;

    return kv_set(state, key, value);
}

static int kv_create(struct lockstep_state *state, struct text *text)
{
    struct lockstep_bytes key, value;
    int code = read_key(text, &key);
    if (code == 0) code = read_rest(text, &value);
    if (code != 0) return code;

    return lockstep_get(state, key, NULL) ? REJECT_KEY_EXISTS : kv_set(state, key, value);
}

static int kv_get(struct lockstep_state *state, struct text *text)
{
    struct lockstep_bytes key, value;
    int code = read_key(text, &key);
    if (code == 0) code = read_end(text);
    if (code != 0) return code;

    return lockstep_get(state, key, &value) ? lockstep_reply(state, value) : REJECT_NO_SUCH_KEY;
}

static int kv_del(struct lockstep_state *state, struct text *text)
{
    struct lockstep_bytes key;
    int code = read_key(text, &key);
    if (code == 0) code = read_end(text);
    if (code != 0) return code;

    if (!lockstep_delete(state, key)) return REJECT_NO_SUCH_KEY;

    lockstep_emit(state, key, lockstep_text("del"));
    return 0;
}

static int kv_cas(struct lockstep_state *state, struct text *text)
{
    struct lockstep_bytes key, expected, value, present;
    int code = read_key(text, &key);
    if (code == 0) code = read_word(text, VALUE_BYTES_MAX, &expected);
    if (code == 0) code = read_word(text, VALUE_BYTES_MAX, &value);
    if (code == 0) code = read_end(text);
    if (code != 0) return code;

    if (!lockstep_get(state, key, &present)) return REJECT_NO_SUCH_KEY;
    return kv_equal(present, expected) ? kv_set(state, key, value) : REJECT_COMPARE_FAILED;
}

static int kv_incr(struct lockstep_state *state, struct text *text)
{
    struct lockstep_bytes key, digits, present;
    int64_t number = 0, amount = 0;
    int code = read_key(text, &key);
    if (code == 0) code = read_word(text, VALUE_BYTES_MAX, &digits);
    if (code == 0) code = read_end(text);
    if (code == 0) code = kv_parse_number(digits, &amount);
    if (code != 0) return code;

    /* An absent key counts as 0. */
    if (lockstep_get(state, key, &present)) code = kv_parse_number(present, &number);
    if (code != 0) return code;
    if (__builtin_add_overflow(number, amount, &number)) return REJECT_OUT_OF_RANGE;

    struct lockstep_bytes sum = lockstep_format(state, "%" PRId64, number);
    (void)lockstep_reply(state, sum);
    return kv_set(state, key, sum);
}

static int kv_append(struct lockstep_state *state, struct text *text)
{
    struct lockstep_bytes key, bytes, present = lockstep_text(""); /* an absent key counts as empty */
    int code = read_key(text, &key);
    if (code == 0) code = read_rest(text, &bytes);
    if (code != 0) return code;

    (void)lockstep_get(state, key, &present);
    if (bytes.count > VALUE_BYTES_MAX - present.count) return REJECT_TOO_LONG;

    lockstep_put(state, key, kv_join(state, present, bytes));
    lockstep_emit_parts(state, key, (struct lockstep_bytes[]){lockstep_text("append "), bytes}, 2);
    return lockstep_printf(state, "%zu", present.count + bytes.count);
}

/* No prefix means all keys. */
static int read_prefix(struct text *text, struct lockstep_bytes *ret)
{
    *ret = lockstep_text("");
    return read_end(text) == 0 ? 0 : read_word(text, KEY_BYTES_MAX, ret);
}

static int kv_count(struct lockstep_state *state, struct text *text)
{
    struct lockstep_range range = {0};
    int code = read_prefix(text, &range.prefix);
    if (code == 0) code = read_end(text);
    if (code != 0) return code;

    return lockstep_printf(state, "%" PRIu64, lockstep_count(state, &range));
}

struct kv_page {
    struct lockstep_range range;
    int64_t limit;
    bool has_values;
};

static bool kv_is_option(struct lockstep_bytes word)
{
    return kv_equal(word, lockstep_text("values")) || kv_equal(word, lockstep_text("after")) ||
           kv_equal(word, lockstep_text("limit"));
}

/* Parse the arguments of `list`. Accepting at most three options also bounds the scratch memory used for quoted
 * words. */
static int read_page(struct text *text, struct kv_page *ret)
{
    *ret = (struct kv_page){.range.prefix = lockstep_text(""), .limit = PAGE_KEYS_DEFAULT};

    /* The prefix is optional, so a prefix that looks like an option must be quoted. */
    skip_spaces(text);
    struct text ahead = *text;
    int code = kv_is_option(read_bare(&ahead)) ? 0 : read_prefix(text, &ret->range.prefix);

    for (int options = 0; code == 0 && read_end(text) != 0; options++) {
        if (options == 3) return REJECT_SYNTAX;

        struct lockstep_bytes option = read_bare(text);
        if (kv_equal(option, lockstep_text("values"))) {
            ret->has_values = true;
        } else if (kv_equal(option, lockstep_text("after"))) {
            code = read_key(text, &ret->range.key);
        } else if (kv_equal(option, lockstep_text("limit"))) {
            struct lockstep_bytes digits;
            code = read_word(text, KEY_BYTES_MAX, &digits);
            if (code == 0) code = kv_parse_number(digits, &ret->limit);
        } else {
            code = REJECT_SYNTAX;
        }
    }

    return code == 0 && (ret->limit < 1 || ret->limit > PAGE_KEYS_MAX) ? REJECT_OUT_OF_RANGE : code;
}

/* If keys are left, the last line has the query for the next page. */
static int kv_end_page(struct lockstep_state *state, const struct kv_page *page)
{
    uint64_t left = lockstep_count(state, &page->range);
    if (left == 0) return 0;

    (void)lockstep_printf(state, "\n... %" PRIu64 " more: list ", left);
    struct lockstep_bytes prefix = page->range.prefix;
    (void)lockstep_reply(state, kv_is_option(prefix) ? lockstep_format(state, "\"%s\"", lockstep_string(state, prefix))
                                                     : kv_quote(state, prefix));
    (void)lockstep_printf(state, " after ");
    (void)lockstep_reply(state, kv_quote(state, page->range.key));
    if (page->limit != PAGE_KEYS_DEFAULT) (void)lockstep_printf(state, " limit %" PRId64, page->limit);
    return page->has_values ? lockstep_printf(state, " values") : 0;
}

/* List one page, with a line for each key. A value that is too large even for an empty page is left out, but its key
 * is listed, so that the next page can move past it. */
static int kv_list(struct lockstep_state *state, struct text *text)
{
    struct kv_page page;
    int code = read_page(text, &page);
    if (code != 0) return code;

    size_t page_bytes = 0;
    struct lockstep_range next = page.range;
    for (int64_t lines = 0; lines < page.limit && lockstep_next(state, &next); lines++) {
        struct lockstep_bytes key = kv_quote(state, next.key);
        struct lockstep_bytes value = page.has_values ? kv_quote(state, next.value) : lockstep_text("");
        page_bytes += key.count + value.count + 2;
        if (page_bytes > PAGE_BYTES_MAX && lines > 0) break;

        if (lines > 0) (void)lockstep_reply(state, lockstep_text("\n"));
        (void)lockstep_reply(state, key);
        if (page.has_values && page_bytes <= PAGE_BYTES_MAX)
            (void)lockstep_reply(state, kv_join(state, lockstep_text(" "), value));
        page.range = next;
    }

    return kv_end_page(state, &page);
}

static const struct verb {
    const char *name;
    int (*run)(struct lockstep_state *state, struct text *text);
    bool is_query;
    const char *usage;
} verbs[] = {
    {"put", kv_put, false, "syntax: put K V"},
    {"get", kv_get, true, "syntax: get K"},
    {"del", kv_del, false, "syntax: del K"},
    {"create", kv_create, false, "syntax: create K V"},
    {"cas", kv_cas, false, "syntax: cas K OLD NEW"},
    {"incr", kv_incr, false, "syntax: incr K N"},
    {"append", kv_append, false, "syntax: append K V"},
    {"list", kv_list, true, "syntax: list [PREFIX] [after K] [limit N] [values]"},
    {"count", kv_count, true, "syntax: count [PREFIX]"},
};

/* --- the machine --- */

/* Find the command by its first word, which must not be quoted. */
static const struct verb *read_verb(struct text *text)
{
    skip_spaces(text);
    struct lockstep_bytes name = read_bare(text);
    for (size_t i = 0; i < sizeof verbs / sizeof verbs[0]; i++)
        if (kv_equal(name, lockstep_text(verbs[i].name))) return &verbs[i];
    return NULL;
}

static int kv_run(struct lockstep_state *state, struct lockstep_bytes request, bool is_query)
{
    static const char *const reasons[] = {
        [REJECT_NO_SUCH_KEY] = "no such key",       [REJECT_NOT_A_NUMBER] = "not a number",
        [REJECT_COMPARE_FAILED] = "compare failed", [REJECT_TOO_LONG] = "too long",
        [REJECT_OUT_OF_RANGE] = "out of range",     [REJECT_KEY_EXISTS] = "the key exists",
    };

    const uint8_t *bytes = request.count > 0 ? request.at : "";
    if (request.count > 0 && bytes[request.count - 1] == '\n') request.count--;
    struct text text = {bytes, bytes + request.count, state};

    const struct verb *verb = read_verb(&text);
    if (is_query && (verb == NULL || !verb->is_query))
        return lockstep_reject(state, REJECT_SYNTAX,
                               "syntax: get K | list [PREFIX] | count [PREFIX] (only these are queries)");

    /* Allow `list` only as a query, because a page can take milliseconds. The runner lets commands overtake slow
     * queries, but a command would have to wait for every `list` before it in the log. */
    if (!is_query && verb != NULL && verb->run == kv_list)
        return lockstep_reject(state, REJECT_SYNTAX, "syntax: list is a query; use `lockstep query`");
    if (verb == NULL)
        return lockstep_reject(state, REJECT_SYNTAX,
                               "syntax: put K V | get K | del K | create K V | cas K OLD NEW | incr K N | append K V | "
                               "count [PREFIX]; see `lockstep help kv`");

    int code = verb->run(state, &text);
    if (code <= 0) return code;

    return lockstep_reject(state, code, code == REJECT_SYNTAX ? verb->usage : reasons[code]);
}

static int kv_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    return kv_run(state, command, false);
}

static int kv_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    return kv_run(state, query, true);
}

/* The key is the second word of every command. A quoted key is rare, and is not decoded here. */
static void kv_prefetch(struct lockstep_prefetch *prefetch, struct lockstep_bytes command)
{
    if (command.count == 0) return;

    struct text text = {command.at, (const uint8_t *)command.at + command.count, NULL};
    (void)read_bare(&text);
    skip_spaces(&text);
    lockstep_prefetch_key(prefetch, read_bare(&text));
}

LOCKSTEP_MANAGED("kv", "1", .apply = kv_apply, .query = kv_query, .queries_ignore_time = true, .prefetch = kv_prefetch);
