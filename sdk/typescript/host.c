/* SPDX-License-Identifier: Apache-2.0 */
/* host.c - a script's only access to the outside: the functions of lockstep/state.h (TS3). Operations
 * on the state are charged in steps (TS2). */
#include <math.h>

#include "sdk/typescript/engine.h"

enum {
    STEPS_OF_THE_MAP = 500,
    STEPS_OF_A_LOG_LINE = 100000,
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
    case HOST_EMIT: lockstep_emit(state, texts[0], texts[1]); break;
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

    engine_charge(STEPS_OF_THE_MAP + (texts[0].count + texts[1].count) / TEXT_BYTES_PER_STEP);
    JSValue result = host_run(js, (enum host_call)call, texts, number);
    for (int i = 0; i < text_count; i++) JS_FreeCString(js, texts[i].at);
    return result;
}

/* --- for globals.js --- */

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

static JSValue host_random(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    (void)self, (void)count, (void)arguments;
    return JS_NewUint32(js, random_next());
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

static JSValue host_decode(JSContext *js, JSValueConst self, int count, JSValueConst *arguments)
{
    struct lockstep_bytes bytes;
    (void)self, (void)count;
    bytes.at = JS_GetArrayBuffer(js, &bytes.count, arguments[0]);
    return bytes.at != NULL ? host_string(js, bytes) : JS_EXCEPTION;
}

JSValue host_new_object(JSContext *js)
{
    static const struct {
        const char *name;
        JSCFunction *function;
    } helpers[] = {{"log", host_log}, {"random", host_random}, {"encode", host_encode}, {"decode", host_decode}};

    JSValue host = JS_NewObject(js);
    for (int i = 0; i < (int)(sizeof host_calls / sizeof *host_calls); i++) {
        const char *name = host_calls[i].name;
        (void)JS_SetPropertyStr(js, host, name,
                                JS_NewCFunctionMagic(js, host_call, name, TEXTS_MAX + 1, JS_CFUNC_generic_magic, i));
    }

    for (size_t i = 0; i < sizeof helpers / sizeof *helpers; i++)
        (void)JS_SetPropertyStr(js, host, helpers[i].name,
                                JS_NewCFunction(js, helpers[i].function, helpers[i].name, 1));
    return host;
}
