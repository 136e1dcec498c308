/* SPDX-License-Identifier: Apache-2.0 */
/* entity_text.c - see entity_text.h. */
#include "cli/common/entity_text.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"

#define BLANKS " \t\r\n"

/* --- commands --- */

/* A byte of input grows to at most six bytes, by an escape or by the quotes around it. */
static char *draft_allocate(size_t input_bytes, char *why)
{
    char *text = malloc(6 * input_bytes + sizeof " {}");
    if (text == NULL) why_say(why, "out of memory");
    return text;
}

struct encoded_address entity_text_address(const char *plain)
{
    struct encoded_address encoded;
    struct address address;
    address_set(&address, word_of(plain));
    *format_address(encoded.text, &address) = 0;
    return encoded;
}

/* A command that is being written. */
struct draft {
    char *text, *end;
    bool has_fields;
};

/* Only an address has a '/' before any '='. Returns false if the word is no address. */
static bool draft_add_address(struct draft *draft, const char *word, bool is_quoted, char *why)
{
    char plain[4 * ADDRESS_BYTES];
    struct scan scan = scan_of(word, strlen(word), why);
    if (is_quoted && scan_string(&scan, plain, sizeof plain) && scan_is_at_end(&scan)) word = plain;
    if (draft->has_fields || word[strcspn(word, "/={\"" BLANKS)] != '/') return false;
    draft->end += sprintf(draft->end, "%s%s", draft->end > draft->text ? " " : "", entity_text_address(word).text);
    return true;
}

/* is_quoted: a value that begins with a quote is a JSON string already. */
static bool draft_add(struct draft *draft, const char *word, bool is_quoted, char *why)
{
    size_t name_bytes = strcspn(word, "={\"" BLANKS);
    if (draft_add_address(draft, word, is_quoted, why)) return true;
    if (word[name_bytes] != '=') {
        if (draft->has_fields)
            return why_say(why, "'%.60s' is not NAME=VALUE; put a value with blanks in double quotes", word);
        draft->end += sprintf(draft->end, "%s%s", draft->end > draft->text ? " " : "", word);
        return true;
    }
    const char *value = word + name_bytes + 1;
    draft->end += sprintf(draft->end, "%s\"%.*s\":", draft->has_fields ? "," : " {", (int)name_bytes, word);
    draft->end = is_quoted && value[0] == '"' ? stpcpy(draft->end, value) : format_string(draft->end, value);
    draft->has_fields = true;
    return true;
}

static char *draft_finish(struct draft *draft, bool is_right)
{
    if (!is_right) {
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
    bool is_right = text != NULL;
    for (int i = 0; is_right && i < count; i++) is_right = draft_add(&draft, words[i], false, why);
    return draft_finish(&draft, is_right);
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
    bool is_right = text != NULL;
    for (line += strspn(line, BLANKS); is_right && *line != 0; line += strspn(line, BLANKS)) {
        size_t bytes = draft_word_bytes(line);
        char *word = strndup(line, bytes);
        is_right = word != NULL ? draft_add(&draft, word, true, why) : why_say(why, "out of memory");
        free(word);
        line += bytes;
    }
    return draft_finish(&draft, is_right);
}

/* --- replies and events --- */

/* A scan whose reasons are not needed. */
static struct scan word_scan(struct word text)
{
    static char why[WHY_BYTES];
    return scan_of(text.bytes > 0 ? text.text : "", text.bytes, why);
}

static bool word_read_number(struct word word, uint64_t *ret)
{
    char digits[24];
    return snprintf(digits, sizeof digits, "%.*s", WORD_SHOWN(word)) < (int)sizeof digits &&
           text_parse_u64(digits, ret);
}

/* Take the rest of the text, which must be an object. */
static bool fields_read(struct scan *scan, struct word *ret)
{
    if (scan_is_at_end(scan)) return false;
    *ret = (struct word){scan->at, (size_t)(scan->end - scan->at)};
    return scan_any_record(scan);
}

bool entity_text_next_line(struct word *rest, struct word *ret_line)
{
    if (rest->bytes == 0) return false;
    *ret_line = word_split(rest, '\n');
    return true;
}

static bool entity_epoch_read(struct scan *scan, uint64_t *ret)
{
    struct word word = scan_word(scan);
    *ret = 0;
    return word.bytes == 0 || word_read_number(word, ret);
}

bool entity_line_read_event(struct word name, struct word content, struct entity_line *ret)
{
    struct scan scan = word_scan(content);
    address_set(&ret->address, name);
    ret->phase = scan_word(&scan);
    ret->condition = scan_word(&scan);
    return ret->address.bytes == name.bytes &&
           (word_is(ret->condition, "running") || word_is(ret->condition, "stopped") ||
            word_is(ret->condition, "ended")) &&
           word_read_number(scan_word(&scan), &ret->due_ns) && entity_epoch_read(&scan, &ret->epoch) &&
           fields_read(&scan, &ret->fields);
}

bool entity_line_read(struct word line, struct entity_line *ret)
{
    struct address address;
    return address_decode(&address, word_split(&line, ' ')) &&
           entity_line_read_event(address_text(&address), line, ret);
}

bool dead_letter_line_read(struct word line, struct dead_letter_line *ret)
{
    struct scan scan = word_scan(word_split(&line, '\t'));
    ret->why = line;
    ret->id = scan_word(&scan);
    if (!word_read_number(scan_word(&scan), &ret->count)) return false;
    ret->kind = scan_word(&scan);
    if (!address_decode(&ret->from, scan_word(&scan)) || !address_decode(&ret->to, scan_word(&scan))) return false;
    if (word_is(address_text(&ret->from), "-")) address_set(&ret->from, word_of(""));
    if (!word_read_number(scan_word(&scan), &ret->code)) return false;
    (void)scan_is_at_end(&scan);
    const struct word text = {scan.at, (size_t)(scan.end - scan.at)};
    ret->message = scan_word(&scan);
    if (fields_read(&scan, &ret->fields)) return true;
    ret->message = text;
    ret->fields = word_of("{}");
    return word_is(ret->kind, "answer");
}

bool job_line_read(struct word line, struct job_line *ret)
{
    struct scan scan = word_scan(line);
    ret->id = scan_word(&scan);
    if (!word_read_number(scan_word(&scan), &ret->attempt)) return false;
    if (!address_decode(&ret->address, scan_word(&scan))) return false;
    ret->message = scan_word(&scan);
    return fields_read(&scan, &ret->fields);
}

bool listed_job_read(struct word line, struct listed_job *ret)
{
    struct scan scan = word_scan(word_split(&line, '\t'));
    ret->why = line;
    ret->job.id = scan_word(&scan);
    ret->state = scan_word(&scan);
    if (!word_read_number(scan_word(&scan), &ret->job.attempt) || !word_read_number(scan_word(&scan), &ret->since_ns))
        return false;
    if (!address_decode(&ret->job.address, scan_word(&scan))) return false;
    ret->job.message = scan_word(&scan);
    return fields_read(&scan, &ret->job.fields);
}

bool pair_line_read(struct word line, struct pair_line *ret)
{
    struct word key = word_split(&line, ' '), size = word_split(&line, ' ');
    ret->key_bytes = key.bytes / 2;
    ret->listed_bytes = line.bytes / 2;
    ret->value_bytes = word_to_number(size);
    return ret->key_bytes <= sizeof ret->key && ret->listed_bytes <= sizeof ret->value &&
           text_parse_hex(key.text, key.bytes, ret->key) && text_parse_hex(line.text, line.bytes, ret->value);
}

bool entity_text_read_reply(struct word reply, struct word *ret_word, struct word *ret_fields)
{
    struct scan scan = word_scan(reply);
    *ret_word = scan_word(&scan);
    *ret_fields = word_of("{}");
    return scan_is_at_end(&scan) || fields_read(&scan, ret_fields);
}

bool entity_text_read_number(struct word fields, const char *name, uint64_t *ret)
{
    struct scan scan = word_scan(fields);
    for (struct word found, value; scan_any_field(&scan, &found, &value);)
        if (word_is(found, name)) return word_read_number(value, ret);
    return false;
}

/* `.list` has a text as its cursor, and the other lists have a number. */
bool entity_text_read_next(struct word line, char ret_argument[NEXT_PAGE_BYTES])
{
    struct scan scan = word_scan(line);
    struct word name, value;
    if (!scan_any_field(&scan, &name, &value) || !word_is(name, "next") || value.bytes == 0) return false;
    ret_argument[0] = 0;
    return word_is(value, "0") || word_is(value, "\"\"") ||
           snprintf(ret_argument, NEXT_PAGE_BYTES, "\"%s\":%.*s", value.text[0] == '"' ? "page" : "from",
                    WORD_WHOLE(value)) < NEXT_PAGE_BYTES;
}

/* --- printing --- */

static void word_print(FILE *to, const char *before, struct word word)
{
    fputs(before, to);
    show_reply(to, true, (const uint8_t *)word.text, word.bytes);
}

static void address_print(FILE *to, const char *before, const struct address *address)
{
    fputs(before, to);
    show_word(to, (const uint8_t *)address->text, address->bytes);
}

struct word entity_text_bare_list(struct word value)
{
    if (value.bytes < 2 || value.text[0] != '[' || value.text[1] == '"' || value.text[1] == '{') return value;
    return (struct word){value.text + 1, value.bytes - 2};
}

/* A text loses its quotes if it has no blank and no escape. */
static struct word value_shortened(struct word value)
{
    if (value.bytes < 2 || value.text[0] != '"') return entity_text_bare_list(value);
    if (memchr(value.text, ' ', value.bytes) != NULL || memchr(value.text, '\\', value.bytes) != NULL) return value;
    return (struct word){value.text + 1, value.bytes - 2};
}

void entity_text_print_fields(FILE *to, struct word fields)
{
    struct scan scan = word_scan(fields);
    for (struct word name, value; scan_any_field(&scan, &name, &value);) {
        word_print(to, " ", name);
        word_print(to, "=", value_shortened(value));
    }
}

struct span_text entity_text_span(uint64_t ns)
{
    uint64_t seconds = ns / 1000000000 + (ns % 1000000000 != 0), minutes = seconds / 60, hours = minutes / 60;
    struct span_text span;
    if (hours >= 24)
        snprintf(span.text, sizeof span.text, "%" PRIu64 "d%" PRIu64 "h", hours / 24, hours % 24);
    else if (hours > 0)
        snprintf(span.text, sizeof span.text, "%" PRIu64 "h%" PRIu64 "m", hours, minutes % 60);
    else if (minutes > 0)
        snprintf(span.text, sizeof span.text, "%" PRIu64 "m%" PRIu64 "s", minutes, seconds % 60);
    else
        snprintf(span.text, sizeof span.text, "%" PRIu64 "s", seconds);
    return span;
}

void entity_line_print(FILE *to, const struct entity_line *entity, uint64_t now_ns)
{
    address_print(to, "", &entity->address);
    word_print(to, "  ", entity->phase);
    if (!word_is(entity->condition, "running")) word_print(to, ", ", entity->condition);
    if (!word_is(entity->fields, "{}")) fputc(' ', to);
    entity_text_print_fields(to, entity->fields);
    if (entity->due_ns > now_ns)
        fprintf(to, "  timer in %s", entity_text_span(entity->due_ns - now_ns).text);
    else if (entity->due_ns != 0)
        fputs("  timer due", to);
}

void pair_line_print(FILE *to, const struct pair_line *pair)
{
    show_word(to, pair->key, pair->key_bytes);
    fputc(' ', to);
    show_word(to, pair->value, pair->listed_bytes);
    if (pair->listed_bytes < pair->value_bytes) fprintf(to, " ... (%s in all)", show_bytes(pair->value_bytes));
}

void job_line_print(FILE *to, const struct job_line *job)
{
    word_print(to, "job ", job->id);
    address_print(to, " of ", &job->address);
    word_print(to, ": ", job->message);
    entity_text_print_fields(to, job->fields);
}

void dead_letter_line_print(FILE *to, const struct dead_letter_line *dead_letter)
{
    word_print(to, "dead letter ", dead_letter->id);
    if (dead_letter->count > 1) fprintf(to, ", %s times", show_count(dead_letter->count));
    fputc(':', to);
    bool is_reply = word_is(dead_letter->kind, "reply"); /* its receiver is a client */
    if (is_reply || word_is(dead_letter->kind, "returned") || word_is(dead_letter->kind, "answer"))
        word_print(to, " ", dead_letter->kind);
    word_print(to, " ", dead_letter->message);
    entity_text_print_fields(to, dead_letter->fields);
    if (dead_letter->from.bytes != 0 && !is_reply) address_print(to, " from ", &dead_letter->from);
    address_print(to, is_reply ? " of " : " to ", &dead_letter->to);
    word_print(to, ": ", dead_letter->why);
}

ProtobufCBinaryData output_word(struct word word)
{
    return output_bytes(word.text, word.bytes);
}

Output__Json *output_json(struct word text)
{
    return OUTPUT(Json, .text = output_word(text));
}

Output__Entity *output_entity(const struct entity_line *entity)
{
    return OUTPUT(Entity, .address = output_word(address_text(&entity->address)), .phase = output_word(entity->phase),
                  .condition = output_word(entity->condition), .due_ns = entity->due_ns, .epoch = entity->epoch,
                  .fields = output_json(entity->fields));
}

Output__Job *output_job(const struct job_line *job)
{
    return OUTPUT(Job, .job = output_word(job->id), .attempt = job->attempt,
                  .address = output_word(address_text(&job->address)), .message = output_word(job->message),
                  .fields = output_json(job->fields));
}

Output__DeadLetter *output_dead_letter(const struct dead_letter_line *line)
{
    Output__DeadLetter *ret =
        OUTPUT(DeadLetter, .dead_letter = output_word(line->id), .count = line->count, .kind = output_word(line->kind),
               .to = output_word(address_text(&line->to)), .message = output_word(line->message),
               .fields = output_json(line->fields), .code = line->code, .why = output_word(line->why));
    if (line->from.bytes != 0) ret->from = output_word(address_text(&line->from));
    return ret;
}
