/* SPDX-License-Identifier: Apache-2.0 */
/* codec.h - the JSON of lockstep-machine/json.ts and the keys of keys.ts, in C. Every row passes through both, and the
 * interpreter is several times slower. Thread: the state machine's.
 *
 * The TypeScript files define the formats, and the results must be identical. Rare values are left to those files.
 * Unlike engine.c, these functions free their values, because a migration calls them for every row. Allocation never
 * fails (heap.c). */
#ifndef LOCKSTEP_EXTENSIONS_TYPESCRIPT_RUNTIME_CODEC_H
#define LOCKSTEP_EXTENSIONS_TYPESCRIPT_RUNTIME_CODEC_H

#include "extensions/typescript/runtime/engine.h"

enum {
    CODEC_DEPTH_MAX = 1000, /* of arrays and objects; DEPTH_MAX in json.ts */
    CODEC_MS_PER_DAY = 86400000,
    CODEC_DAYS_BEFORE_1970 = 719468 /* since 0000-03-01. A year that starts in March ends with its leap day */
};

/* --- encode.c --- */

/* Look up the built-in objects that the codec needs. Call this before any script runs. */
void codec_open(JSContext *js);

/* Whether a field has the name $bigint, $date or $bytes. */
bool codec_is_tag(JSAtom name);

/* Return a value's JSON as a string, or an exception.
 * encode_other   encodeInScript() of json.ts, for the values that C does not handle */
JSValue codec_encode(JSContext *js, JSValueConst value, int depth_max, JSValueConst encode_other);

/* Return the part of a key for a string, a number or a Date. Returns undefined for other values, and for NaN. */
JSValue codec_key(JSContext *js, JSValueConst value);

/* --- decode.c --- */

/* Return the value of a JSON text, which may come from a client, or an exception.
 * revive        a function that returns the value for an object with a tag, or throws
 * check_number  for a text from outside: the same for a numeral beyond the safe integers. No field may then occur
 *               twice. Undefined for a text that the state machine has written */
JSValue codec_decode(JSContext *js, struct lockstep_bytes text, JSValueConst revive, JSValueConst check_number);

#endif
