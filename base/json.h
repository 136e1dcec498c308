/* SPDX-License-Identifier: Apache-2.0 */
/* json.h - writes JSON, with each outermost object or array on its own line. Commas and the final newline are written
 * automatically. In a string, a byte that is not UTF-8 becomes U+FFFD. Thread: each writer has one owner. */
#ifndef LOCKSTEP_BASE_JSON_H
#define LOCKSTEP_BASE_JSON_H

#include <stdio.h>

#include "base/buffer.h"

struct json {
    FILE *file;
    struct buffer *buffer;
    int depth;
    bool comma;
    char closers[16];
};

/* People may read a file, so a space follows each comma and colon. */
struct json json_to(FILE *file);
/* Append without spaces. buffer->incomplete tells whether something did not fit. */
struct json json_to_buffer(struct buffer *buffer);

/* key  the field's name; NULL for the outermost value and in arrays. The same for all functions below. */
void json_object(struct json *json, const char *key);
void json_array(struct json *json, const char *key);
/* Close the innermost object or array. Closing the outermost ends the line, but does not flush a file. */
void json_end(struct json *json);
void json_text(struct json *json, const char *key, const char *text);
/* The same for a text that may contain zero bytes. */
void json_sized_text(struct json *json, const char *key, const char *text, size_t bytes);
void json_number(struct json *json, const char *key, uint64_t value);
void json_signed(struct json *json, const char *key, int64_t value);
void json_decimal(struct json *json, const char *key, double value, int digits);
void json_bool(struct json *json, const char *key, bool value);
void json_null(struct json *json, const char *key);
/* A value that is JSON already. */
void json_verbatim(struct json *json, const char *key, const char *value, size_t bytes);
/* A 64-bit id as text of 16 hex digits: a JSON number cannot hold 64 bits exactly. */
void json_id(struct json *json, const char *key, uint64_t id);
/* Bytes as text if they are UTF-8, else as base64 in the field KEY_base64. */
void json_bytes(struct json *json, const char *key, const uint8_t *bytes, size_t count);

#endif
