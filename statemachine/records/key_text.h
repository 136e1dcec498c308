/* SPDX-License-Identifier: Apache-2.0 */
/* key_text.h - the keys of lockstep/table.h as people read and type them.
 *
 * An id is untyped bytes, and any text without a backslash stands for itself. So a tuple begins with an escape that no
 * other id can have: \(7,"ada"). An index has only tuples, so its keys may also be written as 7, ada or [7,"ada"].
 *
 * Pure functions; any thread. All input is untrusted. */
#ifndef LOCKSTEP_STATEMACHINE_RECORDS_KEY_TEXT_H
#define LOCKSTEP_STATEMACHINE_RECORDS_KEY_TEXT_H

#include "base/slice.h"
#include "lockstep/table.h"

#define KEY_TEXT_OPENING "\\("
#define KEY_TEXT_ADVICE  "write a key as 7, ada or [7,\"ada\"], and text that looks like a number as '\"7\"'"

/* Whether the bytes are exactly the encoding of one or more parts. */
bool key_text_decodes(struct slice key);

/* Whether an id is shown as a tuple. A word such as "nathaniel" also decodes as a number, but stays text. */
bool key_text_is_tuple(struct slice id);

/* Append a key that decodes, as \(7,"ada"). Strings have the escapes of JSON. A byte that is not UTF-8 becomes
 * \udc80 to \udcff, as in a row. */
void key_text_write(struct slice key, struct buffer *to);

/* Take the first part of a key that decodes, and append it as a JSON value for SQL engines. A binary part becomes a
 * string of \x and hexadecimal digits. */
void key_text_write_column(struct slice *rest, struct buffer *to);

/* Read the key of an index. Returns false if the text is malformed, or the key too long. */
bool key_text_read(struct slice text, struct lockstep_key *ret);

/* Read an id in the form \(7,"ada"). Returns false for any other text. */
bool key_text_read_tuple(struct slice text, struct lockstep_key *ret);

#endif
