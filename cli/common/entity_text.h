/* SPDX-License-Identifier: Apache-2.0 */
/* entity_text.h - translates between the notation of entities (statemachine/records/notation.h) and a shorter form:
 *
 *     order/42 place {"note":"a gift","items":[1,2]}          order/42 place note="a gift" items=1,2
 *
 * People read and write plain addresses. No layout is needed, because the state machine also takes every value as a
 * string. All text that is read here is untrusted.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_COMMON_ENTITY_TEXT_H
#define LOCKSTEP_CLI_COMMON_ENTITY_TEXT_H

#include "cli/common/output.h"
#include "kit/testing/short_form.h"
#include "lockstep/client.h"
#include "statemachine/records/address.h"
#include "statemachine/records/notation.h"

/* --- commands --- */

/* Query whether the cluster's state machine has entities. *ret receives the query result. */
bool entity_text_probe(struct lockstep_client *client, struct lockstep_result *ret);
/* Return whether the text needs translating: it looks like entity notation, and the cluster has entities. */
bool entity_text_is_for(struct lockstep_client *client, struct slice text);
/* Add the request for a line of the notation to `to`. Returns the kind; KIND_PLAIN after printing the error. */
enum pb_kind entity_text_translate(const char *what, struct slice line, enum notation_use use, struct buffer *to);
/* The result of a request of this kind, with its reply in the notation. Valid until the next call. */
struct lockstep_result entity_text_result(uint32_t kind, const struct lockstep_result *result);

/* Read an event of a state machine of entities. false = the event is not about an entity. */
bool entity_event_read(struct slice name, struct slice data, struct pb_entity *ret);

/* Like shown_word_read(), but also read the tuple that row_print() prints: in an id, or after the table in TABLE/ID. */
bool shown_id_read(const char *text, char *to, size_t capacity, struct slice *ret);
bool shown_row_key_read(const char *text, char *to, size_t capacity, struct slice *ret);

/* --- printing; no function ends the line --- */

/* The two largest units of a time, rounded up to a second: 14m48s. */
struct span_text {
    char text[48];
};
struct span_text entity_text_span(uint64_t ns);

/* A list of numbers or of bools without its brackets. Any other JSON value stays as it is. */
struct slice entity_text_bare_list(struct slice value);
/* Print " NAME=VALUE" for each field. entity_text_from_line() reads that back. */
void entity_text_print_fields(FILE *to, struct slice fields);
/* order/42  placed  customer=7 cents=1999  timer in 14m48s
 * now_ns  the time since 1970 from which the timer is counted */
void entity_print(FILE *to, const struct pb_entity *entity, uint64_t now_ns);
/* \(7,"ada")  {"cents":1999} */
void row_print(FILE *to, const struct pb_table_row *row);
/* job 3-1766740000000-354 of order/42: charge cents=1999 */
void job_print(FILE *to, const struct pb_job *job);
/* dead letter 6, 3 times: charged payment=5150 from order/42 to customer/7: there is no type customer */
void dead_letter_print(FILE *to, const struct pb_dead_letter *dead_letter);
/* colour/sky "dark blue" */
void pair_print(FILE *to, const struct pb_stored_pair *pair, uint64_t now_ns);

Output__Entity *output_entity(const struct pb_entity *entity);
Output__Job *output_job(const struct pb_job *job);
Output__Job *output_listed_job(const struct pb_listed_job *listed);
Output__DeadLetter *output_dead_letter(const struct pb_dead_letter *dead_letter);
Output__Json *output_json(struct slice text);
ProtobufCBinaryData output_slice(struct slice word);

/* Print the id of a row in the form that `show` accepts. */
void row_id_print(FILE *to, struct slice id);

#endif
