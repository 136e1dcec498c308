/* SPDX-License-Identifier: Apache-2.0 */
/* host.c - a script's only access to the outside: the functions of lockstep/state.h (TS3). Operations
 * on the state are charged in steps (TS2). */
#include <math.h>
#include <sys/param.h>

#include "base/encoding.h"
#include "extensions/typescript/runtime/codec.h"
#include "extensions/typescript/runtime/engine.h"

#include "extensions/common/counted.h"

enum {
    STEPS_OF_THE_MAP = 500,
    STEPS_OF_A_JOB = 4000, /* a job takes several lookups and changes of the map */
    STEPS_OF_A_LOG_LINE = 100000,
    STEPS_OF_A_PAGE = STEPS_OF_A_CALL / 20,
    TEXT_BYTES_PER_STEP = 2,
    TEXTS_MAX = 3,
    NS_PER_MS = 1000000
};

/* --- the map, timers and jobs --- */

/* X(constant, name in Host, how many of the first arguments are texts) */
#define HOST_CALLS(X)                                                                                                  \
    X(GET, "get", 1)                                                                                                   \
    X(PUT, "put", 2)                                                                                                   \
    X(DELETE, "delete", 1)                                                                                             \
    X(NEXT, "next", 3)                                                                                                 \
    X(COUNT, "count", 3)                                                                                               \
    X(EMIT, "emit", 2)                                                                                                 \
    X(SET_TIMER, "setTimer", 2)                                                                                        \
    X(GET_TIMER, "getTimer", 1)                                                                                        \
    X(CANCEL_TIMER, "cancelTimer", 1)                                                                                  \
    X(ADD_JOB, "addJob", 2)

#define HOST_CONSTANT(constant, name, texts) HOST_##constant,
#define HOST_ROW(constant, name, texts)      {name, texts},
enum host_call { HOST_CALLS(HOST_CONSTANT) };
static const struct {
    const char *name;
    int texts;
} host_calls[] = {HOST_CALLS(HOST_ROW)};

static JSValue host_string(JSContext *js, struct lockstep_bytes bytes)
{
    return JS_NewStringLen(js, bytes.count > 0 ? bytes.at : "", bytes.count);
}

static JSValue host_pair(JSContext *js, const struct lockstep_range *range)
{
    JSValue pair = JS_NewArray(js);
    (void)JS_DefinePropertyValueUint32(js, pair, 0, host_string(js, range->key), JS_PROP_C_W_E);
    (void)JS_DefinePropertyValueUint32(js, pair, 1, host_string(js, range->value), JS_PROP_C_W_E);
    return pair;
}

static uint64_t host_ns_of(double ms)
{
    if (ms >= (double)(LOCKSTEP_NEVER / NS_PER_MS)) return LOCKSTEP_NEVER;

    /* Round up, so that a timer never fires early. NaN and negative times become 0. */
    return ms > 0 ? (uint64_t)ceil(ms) * NS_PER_MS : 0;
}

/* TS5: an event's name contains a row's id, and a key may be longer than a name. A row that was written before its
 * table became watchable could otherwise not be deleted. The event's data has the whole id. */
static struct lockstep_bytes host_event_name(struct lockstep_bytes name)
{
    return (struct lockstep_bytes){name.at, MIN(name.count, LOCKSTEP_EVENT_NAME_BYTES_MAX)};
}

/* Perform a call. `number` is the argument after the strings: a timer's time, or the `reverse` flag of a range. */
static JSValue host_run(JSContext *js, enum host_call call, const struct lockstep_bytes *texts, double number)
{
    struct lockstep_state *state = engine_state;
    struct lockstep_range range = {.from = texts[0], .to = texts[1], .key = texts[2], .reverse = number > 0};
    uint64_t time_ns;

    switch (call) {
    case HOST_GET: return lockstep_get(state, texts[0], &range.value) ? host_string(js, range.value) : JS_UNDEFINED;
    case HOST_PUT: lockstep_put(state, texts[0], texts[1]); break;
    case HOST_DELETE: return JS_NewBool(js, lockstep_delete(state, texts[0]));
    case HOST_NEXT: return lockstep_next(state, &range) ? host_pair(js, &range) : JS_UNDEFINED;
    case HOST_COUNT: return JS_NewInt64(js, (int64_t)lockstep_count(state, &range));
    case HOST_EMIT: lockstep_emit(state, host_event_name(texts[0]), texts[1]); break;
    case HOST_SET_TIMER: lockstep_timer_set(state, texts[0], host_ns_of(number), texts[1]); break;
    case HOST_GET_TIMER:
        return lockstep_timer_get(state, texts[0], &time_ns) ? JS_NewInt64(js, (int64_t)(time_ns / NS_PER_MS))
                                                             : JS_UNDEFINED;
    case HOST_CANCEL_TIMER: return JS_NewBool(js, lockstep_timer_cancel(state, texts[0]));
    case HOST_ADD_JOB: return JS_NewString(js, lockstep_job(state, texts[0].at, texts[1]));
    }
    return JS_UNDEFINED;
}

/* The entry point from JavaScript for every row of HOST_CALLS. It converts the arguments, and charges the steps. */
static JSValue host_call(JSContext *js, JSValueConst self, int count, JSValueConst *arguments, int call)
{
    const int text_count = host_calls[call].texts;
    struct lockstep_bytes texts[TEXTS_MAX] = {0};
    double number;
    (void)self, (void)count;

    if (engine_state == NULL) return JS_ThrowTypeError(js, "only a handler can use the state");

    /* QuickJS pads the arguments with undefined up to the declared count, TEXTS_MAX + 1. */
    if (JS_ToFloat64(js, &number, arguments[text_count]) != 0) return JS_EXCEPTION;
    for (int i = 0; i < text_count; i++) {
        texts[i].at = JS_ToCStringLen(js, &texts[i].count, arguments[i]);
        if (texts[i].at == NULL) return JS_EXCEPTION;
    }

    engine_charge(call == HOST_ADD_JOB ? STEPS_OF_A_JOB : STEPS_OF_THE_MAP);
    engine_charge((texts[0].count + texts[1].count) / TEXT_BYTES_PER_STEP);

    JSValue result = host_run(js, (enum host_call)call, texts, number);
    for (int i = 0; i < text_count; i++) JS_FreeCString(js, texts[i].at);
    return result;
}

/* --- Native in lockstep-machine/host.ts --- */

static JSValue host_encode_json(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    int32_t depth_max;
    (void)self, (void)count;

    if (JS_ToInt32(js, &depth_max, arguments[1]) != 0) return JS_EXCEPTION;
    return codec_encode(js, arguments[0], depth_max, arguments[2]);
}

static JSValue host_decode_json(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    struct lockstep_bytes text;
    (void)self, (void)count;

    text.at = JS_ToCStringLen(js, &text.count, arguments[0]);
    if (text.at == NULL) return JS_EXCEPTION;

    const JSValue value = codec_decode(js, text, arguments[1], arguments[2]);
    JS_FreeCString(js, text.at);
    return value;
}

static JSValue host_key_of(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    (void)self, (void)count;
    return codec_key(js, arguments[0]);
}

/* The rows are decoded straight from the map, so neither their keys nor their texts become JavaScript strings. */
static JSValue host_read_rows(JSContext *js, struct lockstep_range range, double limit, bool is_index,
                              JSValueConst revive)
{
    const JSValue rows = JS_NewArray(js);
    engine_charge(STEPS_OF_THE_MAP);

    for (uint32_t count = 0; count < limit && lockstep_next(engine_state, &range); count++) {
        struct lockstep_bytes text = range.value;
        engine_charge(is_index ? 2 * STEPS_OF_THE_MAP : STEPS_OF_THE_MAP);
        if (is_index) (void)lockstep_get(engine_state, range.value, &text);

        const JSValue row = codec_decode(js, text, revive, JS_UNDEFINED);
        if (JS_IsException(row)) {
            JS_FreeValue(js, rows);
            return row;
        }
        (void)JS_DefinePropertyValueUint32(js, rows, count, row, JS_PROP_C_W_E);
    }
    return rows;
}

static JSValue host_rows(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    enum { FROM, TO, AFTER, REVERSE, LIMIT, IS_INDEX, REVIVE };
    struct lockstep_bytes keys[AFTER + 1];
    double limit;
    (void)self, (void)count;

    if (engine_state == NULL) return JS_ThrowTypeError(js, "only a handler can use the state");
    if (JS_ToFloat64(js, &limit, arguments[LIMIT]) != 0) return JS_EXCEPTION;
    for (int i = FROM; i <= AFTER; i++) {
        keys[i].at = JS_ToCStringLen(js, &keys[i].count, arguments[i]);
        if (keys[i].at == NULL) return JS_EXCEPTION;
    }

    const struct lockstep_range range = {
        .from = keys[FROM], .to = keys[TO], .key = keys[AFTER], .reverse = JS_ToBool(js, arguments[REVERSE])};
    const JSValue rows = host_read_rows(js, range, limit, JS_ToBool(js, arguments[IS_INDEX]), arguments[REVIVE]);

    for (int i = FROM; i <= AFTER; i++) JS_FreeCString(js, keys[i].at);
    return rows;
}

static JSValue host_steps_left(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    (void)self, (void)count, (void)arguments;
    return JS_NewFloat64(js, (double)engine_steps / (double)STEPS_OF_A_CALL);
}

static JSValue host_add_table(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    const char *name = JS_ToCString(js, arguments[0]);
    uint64_t row_count;
    (void)self, (void)count;
    if (name == NULL || JS_ToIndex(js, &row_count, arguments[1]) != 0) return JS_EXCEPTION;

    const bool is_wanted = engine_page != NULL && lockstep_table(engine_page, name, row_count);
    JS_FreeCString(js, name);
    return JS_NewBool(js, is_wanted);
}

static JSValue host_add_row(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    struct lockstep_bytes id, json;
    (void)self, (void)count;

    id.at = JS_ToCStringLen(js, &id.count, arguments[0]);
    json.at = JS_ToCStringLen(js, &json.count, arguments[1]);
    if (id.at == NULL || json.at == NULL) return JS_EXCEPTION;

    const bool is_added = engine_page != NULL && lockstep_row(engine_page, id, json);
    JS_FreeCString(js, id.at);
    JS_FreeCString(js, json.at);
    if (!is_added) return JS_FALSE;

    /* Even small rows can be expensive to read. End the page while the next row would still have enough steps. */
    engine_page->has_more = STEPS_OF_A_CALL - engine_steps > STEPS_OF_A_PAGE;
    return JS_NewBool(js, !engine_page->has_more);
}

static JSValue host_volatile_reads(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    (void)self, (void)count, (void)arguments;
    return JS_NewUint32(js, engine_volatile_reads);
}

static JSValue host_quota_left(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    (void)self, (void)count, (void)arguments;
    if (engine_state == NULL) return JS_ThrowTypeError(js, "only a handler can use the state");

    const struct lockstep_usage usage = lockstep_usage(engine_state);
    return JS_NewFloat64(js, (double)usage.quota_bytes - (double)usage.bytes);
}

static JSValue host_note_key(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    struct lockstep_bytes key;
    (void)self, (void)count;
    key.at = JS_ToCStringLen(js, &key.count, arguments[0]);
    if (key.at == nullptr) return JS_EXCEPTION;

    engine_charge(STEPS_OF_THE_MAP + key.count);
    const bool is_new = engine_note_key(key);
    JS_FreeCString(js, key.at);
    return JS_NewBool(js, is_new);
}

/* The first three arguments of the next two functions. Only short calls use them, so the text is never freed. */
struct host_progress {
    struct lockstep_bytes text;
    uint64_t done, total;
};

static bool host_read_progress(JSContext *js, JSValueConst *arguments, struct host_progress *ret)
{
    ret->text.at = JS_ToCStringLen(js, &ret->text.count, arguments[0]);
    if (ret->text.at == NULL) return false;

    engine_charge(STEPS_OF_THE_MAP + ret->text.count);
    return JS_ToIndex(js, &ret->done, arguments[1]) == 0 && JS_ToIndex(js, &ret->total, arguments[2]) == 0;
}

static JSValue host_continue_check(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    struct host_progress progress;
    (void)self, (void)count;
    if (!host_read_progress(js, arguments, &progress)) return JS_EXCEPTION;

    engine_continue_check(progress.text, progress.done, progress.total);
    return JS_UNDEFINED;
}

static JSValue host_report_backfill(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    struct host_progress progress;
    (void)self, (void)count;
    if (engine_state == NULL) return JS_ThrowTypeError(js, "only a handler can use the state");
    if (!host_read_progress(js, arguments, &progress)) return JS_EXCEPTION;

    lockstep_report_backfill(engine_state, progress.text.at, progress.done, progress.total,
                             JS_ToBool(js, arguments[3]));
    return JS_UNDEFINED;
}

/* --- for globals.js --- */

/* End the call with a fault that no script can catch. Does nothing while the modules' top level runs. */
static JSValue host_stop(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    (void)self, (void)count;
    if (engine_state == NULL) return JS_UNDEFINED;

    const char *why = JS_ToCString(js, arguments[0]);
    if (why == NULL) return JS_EXCEPTION;
    engine_stop(why);
}

static JSValue host_log(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    const char *line = JS_ToCString(js, arguments[0]);
    (void)self, (void)count;
    if (line == NULL) return JS_EXCEPTION;

    engine_charge(STEPS_OF_A_LOG_LINE);
    if (engine_state != NULL) engine_state->host->log(engine_state->host->context, line);
    JS_FreeCString(js, line);
    return JS_UNDEFINED;
}

/* The steps do not depend on whether the line is shown, so the kit predicts those of a cluster. */
static JSValue host_advise(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    const char *line = JS_ToCString(js, arguments[0]);
    (void)self, (void)count;
    if (line == nullptr) return JS_EXCEPTION;

    if (engine_state != nullptr) engine_state->calls->advise(engine_state, line);
    JS_FreeCString(js, line);
    return JS_UNDEFINED;
}

/* The argument names the caller, for the error. */
static JSValue host_random(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    (void)self, (void)count;
    if (engine_state != NULL) return JS_NewUint32(js, random_next());

    return JS_ThrowTypeError(js,
                             "%s works only in a handler, because top-level code would get the same numbers in every "
                             "cluster; create a key in init() and store it in a table, or load the package with "
                             "require() in the handler",
                             JS_ToCString(js, arguments[0]));
}

/* A string's UTF-8 as an ArrayBuffer. */
static JSValue host_encode(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    size_t bytes;
    const char *text = JS_ToCStringLen(js, &bytes, arguments[0]);
    JSValue buffer = text != NULL ? JS_NewArrayBufferCopy(js, (const uint8_t *)text, bytes) : JS_EXCEPTION;
    (void)self, (void)count;
    JS_FreeCString(js, text);
    return buffer;
}

/* The text of a Uint8Array. Invalid UTF-8 is replaced, or throws if the second argument is true. */
static JSValue host_decode(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    const struct lockstep_bytes replacement = lockstep_text("\ufffd");
    size_t byte_count, text_bytes = 0;
    const uint8_t *bytes = JS_GetUint8Array(js, &byte_count, arguments[0]);
    (void)self, (void)count;
    if (bytes == NULL) return JS_EXCEPTION;

    char *text = js_malloc(js, replacement.count * byte_count + 1);
    bool is_valid, are_all_valid = true;
    for (size_t at = 0; at < byte_count;) {
        const struct lockstep_bytes sequence = {bytes + at, text_utf8_measure(bytes + at, byte_count - at, &is_valid)};
        const struct lockstep_bytes output = is_valid ? sequence : replacement;
        if (sequence.count > 2) engine_charge(sequence.count - 2); /* the loop in encoding.h is not counted */

        memcpy(text + text_bytes, output.at, output.count);
        text_bytes += output.count;
        at += sequence.count;
        are_all_valid &= is_valid;
    }

    const bool fails = !are_all_valid && JS_ToBool(js, arguments[1]);
    const JSValue string =
        fails ? JS_ThrowTypeError(js, "the data is not UTF-8") : JS_NewStringLen(js, text, text_bytes);
    js_free(js, text);
    return string;
}

JSValue host_new_object(JSContext *js)
{
    static const struct {
        const char *name;
        JSCFunction *function;
        int argument_count; /* QuickJS pads the arguments with undefined */
    } helpers[] = {
        {"encodeJson", host_encode_json, 3},
        {"decodeJson", host_decode_json, 3},
        {"keyOf", host_key_of, 1},
        {"rows", host_rows, 7},
        {"stepsLeft", host_steps_left, 0},
        {"addTable", host_add_table, 2},
        {"addRow", host_add_row, 2},
        {"volatileReads", host_volatile_reads, 0},
        {"quotaLeft", host_quota_left, 0},
        {"noteKey", host_note_key, 1},
        {"continueCheck", host_continue_check, 3},
        {"reportBackfill", host_report_backfill, 4},
        {"stop", host_stop, 1},
        {"log", host_log, 1},
        {"advise", host_advise, 1},
        {"random", host_random, 1},
        {"encode", host_encode, 1},
        {"decode", host_decode, 2},
    };

    codec_open(js);

    JSValue host = JS_NewObject(js);
    for (int i = 0; i < (int)(sizeof host_calls / sizeof *host_calls); i++) {
        const char *name = host_calls[i].name;
        (void)JS_SetPropertyStr(js, host, name,
                                JS_NewCFunctionMagic(js, host_call, name, TEXTS_MAX + 1, JS_CFUNC_generic_magic, i));
    }

    for (size_t i = 0; i < sizeof helpers / sizeof *helpers; i++)
        (void)JS_SetPropertyStr(js, host, helpers[i].name,
                                JS_NewCFunction(js, helpers[i].function, helpers[i].name, helpers[i].argument_count));
    return host;
}
