/* SPDX-License-Identifier: Apache-2.0 */
/* entity_text.h - translates between the entities' text (statemachine/entities/README.md) and the form for people:
 *
 *     order/42 place {"note":"a gift","items":[1,2]}          order/42 place note="a gift" items=1,2
 *
 * People read and write plain addresses. No layout is needed, because the machine also takes every value as a string. All text that is read here is untrusted.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_COMMON_ENTITY_TEXT_H
#define LOCKSTEP_CLI_COMMON_ENTITY_TEXT_H

#include "cli/common/output.h"
#include "statemachine/entities/records/address.h"
#include "statemachine/managed/managed.h"

#define WORD_WHOLE(word) (int)(word).bytes, (word).text /* for "%.*s" */

/* --- commands --- */

/* A plain address, or TYPE/PREFIX, as a command has it. */
struct encoded_address {
    char text[ADDRESS_ENCODED_BYTES];
};
struct encoded_address entity_text_address(const char *plain);

/* Make a command from the words of a shell: plain words and addresses, then NAME=VALUE for each field, or a JSON object.
 * Returns text from malloc, or NULL after writing the reason to `why`. */
char *entity_text_from_words(const char *const *words, int count, char why[WHY_BYTES]);
/* The same for a line. An address or a value with blanks is written as a JSON string. */
char *entity_text_from_line(const char *line, char why[WHY_BYTES]);

/* --- replies and events; the words point into the text that was read, and addresses are plain --- */

struct entity_line {
    struct address address;
    struct word phase;
    struct word condition; /* running, stopped or ended */
    uint64_t due_ns;       /* 0 = no timer */
    uint64_t epoch;        /* only of an event, and only if the entity's bucket has moved */
    struct word fields;    /* a JSON object */
};

struct dead_letter_line {
    struct word id, kind, why;
    struct address from, to;     /* from.bytes: 0 = no entity sent the message */
    struct word message, fields; /* an answer that has not this form is all in `message`, and the fields are {} */
    uint64_t count, code;
};

struct job_line {
    struct word id, message, fields;
    struct address address;
    uint64_t attempt;
};

/* A line of `.jobs`. */
struct listed_job {
    struct job_line job;
    struct word state, why;
    uint64_t since_ns;
};

/* A line of a managed machine's `.pairs`: KEY SIZE VALUE, with the key and the value in hex. */
struct pair_line {
    uint8_t key[LOCKSTEP_STATE_KEY_BYTES_MAX], value[MANAGED_LISTED_BYTES_MAX];
    size_t key_bytes, listed_bytes; /* of the two arrays */
    uint64_t value_bytes;           /* of the whole value */
};

/* Split the first line off `rest`, without its newline. Returns false if nothing is left. */
bool entity_text_next_line(struct word *rest, struct word *ret_line);

/* These return false if the text has another form. */
bool entity_line_read(struct word line, struct entity_line *ret);
bool entity_line_read_event(struct word name, struct word content, struct entity_line *ret);
bool dead_letter_line_read(struct word line, struct dead_letter_line *ret);
bool job_line_read(struct word line, struct job_line *ret);
bool listed_job_read(struct word line, struct listed_job *ret);
bool pair_line_read(struct word line, struct pair_line *ret);
/* A word, and perhaps fields: the reply `open {"balance":70}`. Missing fields are read as {}. */
bool entity_text_read_reply(struct word reply, struct word *ret_word, struct word *ret_fields);
/* A number in an object such as {"left":7}. */
bool entity_text_read_number(struct word fields, const char *name, uint64_t *ret);

/* The last line of a page of any list. ret_argument: the JSON member that asks for the next page, such as "page":"02af";
 * "" = the list has ended. */
enum { NEXT_PAGE_BYTES = 2048 };
bool entity_text_read_next(struct word line, char ret_argument[NEXT_PAGE_BYTES]);

/* --- printing; no function ends the line --- */

/* The two largest units of a time, rounded up to a second: 14m48s. */
struct span_text {
    char text[48];
};
struct span_text entity_text_span(uint64_t ns);

/* A list of numbers or of bools without its brackets. Any other JSON value stays as it is. */
struct word entity_text_bare_list(struct word value);
/* Print " NAME=VALUE" for each field. entity_text_from_line() reads that back. */
void entity_text_print_fields(FILE *to, struct word fields);
/* order/42  placed  customer=7 cents=1999  timer in 14m48s
 * now_ns  the time since 1970 from which the timer is counted */
void entity_line_print(FILE *to, const struct entity_line *entity, uint64_t now_ns);
/* job 3-1766740000000-354 of order/42: charge cents=1999 */
void job_line_print(FILE *to, const struct job_line *job);
/* dead letter 6, 3 times: charged payment=5150 from order/42 to customer/7: there is no type customer */
void dead_letter_line_print(FILE *to, const struct dead_letter_line *dead_letter);
/* colour/sky "dark blue" */
void pair_line_print(FILE *to, const struct pair_line *pair);

/* These add fields to an open object. */
Output__Entity *output_entity(const struct entity_line *entity);
Output__Job *output_job(const struct job_line *job);
Output__DeadLetter *output_dead_letter(const struct dead_letter_line *line);
Output__Json *output_json(struct word text);
ProtobufCBinaryData output_word(struct word word);

#endif
