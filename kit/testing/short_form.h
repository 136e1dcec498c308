/* SPDX-License-Identifier: Apache-2.0 */
/* short_form.h - translates the short form of a message, which users type, into the notation of entities:
 *
 *     order/42 place note="a gift" items=1,2          order/42 place {"note":"a gift","items":"1,2"}
 *
 * No layout is needed, because the runtime accepts every value as a string. The input is untrusted. Thread: any. */
#ifndef LOCKSTEP_KIT_TESTING_SHORT_FORM_H
#define LOCKSTEP_KIT_TESTING_SHORT_FORM_H

#include "statemachine/records/json.h"

/* Make a command from the words of a shell: plain words and addresses, then NAME=VALUE for each field, or a JSON
 * object.
 * Returns text from malloc, or NULL after writing the reason to `why`. */
char *entity_text_from_words(const char *const *words, int count, char why[WHY_BYTES]);
/* The same for a line. An address or a value with blanks is written as a JSON string. */
char *entity_text_from_line(const char *line, char why[WHY_BYTES]);

#endif
