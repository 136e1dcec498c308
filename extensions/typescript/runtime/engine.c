/* SPDX-License-Identifier: Apache-2.0 */
/* engine.c - a managed state machine that runs each call in QuickJS.
 *
 * The *bundle* is the author's TypeScript, compiled to one script. It runs once when the plugin is loaded, and the
 * resulting heap is saved. Every command, query or timer then starts from that same heap. Global variables therefore
 * cannot carry state, which a replica that restarts from a snapshot would lack.
 *
 * The heap is restored after each call (TS1), so this file frees no JavaScript values, and may leave QuickJS by
 * longjmp(). Calls are limited by step counts, which are equal on all replicas (TS2). An exception or a limit fails
 * only the current call. */
#include "extensions/typescript/runtime/engine.h"

#include <setjmp.h>
#include <stdio.h>
#include <stdlib.h>

#define XXH_INLINE_ALL
#include <xxhash.h>

#include "base/encoding.h"
#include "base/hash_set.h"
#include "extensions/typescript/script.h"

#define BUNDLE   "bundle"
#define BACKFILL ".backfill" /* as in lockstep-machine/backfill.ts */

enum {
    STEPS_OF_THE_START = 10 * STEPS_OF_A_CALL,
    STEPS_FOR_EACH_KEY = STEPS_OF_A_CALL / 100, /* in addition, for a call that may visit the whole map */
    STEPS_PER_POLL = 16384,
    STACK_BYTES = 1 << 20,
    GARBAGE_BYTES = 16 << 20, /* cycles are collected when the heap has grown so much */
    FRAMES_MAX = 10,
    CAPTURED_FRAMES_MAX = 64, /* including those of libraries; QuickJS allows no more */
    STACK_TEXT_BYTES_MAX = 8 << 10,
    EXPORT_BYTES_MAX = 32, /* longer than the name of any export */
    ARGUMENTS_MAX = 4
};

struct lockstep_state *engine_state;
struct lockstep_page *engine_page;

static struct {
    const struct script *script;
    struct lockstep_managed definition;
    char version[64];
    const char *work; /* the result of workOf() in bundle.mjs, in the saved heap */
    JSContext *js;
    JSValue call; /* Served.call of lockstep-machine/serve.ts */

    /* The reply of convert(), which tells the dry run's check what has changed; "" = nothing was converted. */
    char changes[1024];
    struct hash_set noted_keys; /* of the check that is under way */
} engine;

/* The state of the current call. */
static struct {
    bool visits_map, has_rejected_promise, is_conversion;
    struct lockstep_check *check; /* NULL, except in a check of the rows */
    int frame_count;              /* in the fault */
    jmp_buf stop;                 /* engine_stop() jumps here */
    char fault[2048];             /* why the call has failed; "" = it has not */
} run;

/* --- faults --- */

__attribute__((format(printf, 1, 2))) static void fault_append(const char *format, ...)
{
    const size_t bytes = strlen(run.fault);
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(run.fault + bytes, sizeof run.fault - bytes, format, arguments);
    va_end(arguments);
}

/* Binary search for the last place that starts at or before this position of the bundle. */
static const struct script_place *script_find_place(uint32_t line, uint32_t column)
{
    const struct script_place *places = engine.script->places;
    size_t low = 0, high = engine.script->place_count;
    while (high - low > 1) {
        const size_t middle = (low + high) / 2;
        const struct script_place *place = &places[middle];
        const bool is_at_or_before = place->line < line || (place->line == line && place->column <= column);
        if (is_at_or_before)
            low = middle;
        else
            high = middle;
    }
    return &places[low];
}

/* Add a stack frame, if it is in the author's sources. */
static void fault_append_frame(const char *name, uint32_t line, uint32_t column)
{
    const struct script_place *place = script_find_place(line, column);
    const char *source = engine.script->sources[place->source];
    if (source == NULL || run.frame_count == FRAMES_MAX) return;

    /* The reason of a failed upgrade or invariant must be a single line. */
    fault_append(run.visits_map || run.check != NULL ? " at " : "\n    at ");
    if (name[0] == '<')
        fault_append("%s:%u", source, place->source_line);
    else
        fault_append("%s (%s:%u)", name, source, place->source_line);
    run.frame_count++;
}

/* A line of an Error's stack is "    at NAME (bundle:LINE:COLUMN)". */
static void fault_append_stack(JSValue error)
{
    const char *stack =
        JS_IsError(error) ? JS_ToCString(engine.js, JS_GetPropertyStr(engine.js, error, "stack")) : NULL;
    if (stack == NULL) return;

    /* A script can assign any text to the stack, and parsing it is not counted. */
    char start[STACK_TEXT_BYTES_MAX];
    snprintf(start, sizeof start, "%s", stack);

    for (char *rest = start; rest != NULL;) {
        char name[64];
        uint32_t line, column;
        if (sscanf(strsep(&rest, "\n"), " at %63[^(](" BUNDLE ":%u:%u)", name, &line, &column) != 3) continue;

        name[strlen(name) - 1] = 0; /* the space */
        fault_append_frame(name, line, column);
    }
}

/* Describe QuickJS's pending exception in run.fault, with a stack trace in terms of the author's sources. */
static void fault_describe_exception(void)
{
    const JSValue error = JS_GetException(engine.js);
    const char *text = JS_ToCString(engine.js, error);
    fault_append("%.1000s", text != NULL ? text : "an exception without a text");
    fault_append_stack(error);
}

/* --- limits --- */

void engine_stop(const char *why)
{
    run.fault[0] = 0;
    fault_append("%s", why);

    engine_steps = INT64_MAX; /* reading the stack takes steps too */
    if (engine.js != NULL) JS_VisitStackFrames(engine.js, fault_append_frame);
    longjmp(run.stop, 1);
}

/* QuickJS calls this at the first jump or call after every STEPS_PER_POLL steps. That costs a step, so the schedule is
 * the same in every kind of call, and never depends on the host's answer. */
static int engine_poll(JSContext *js, void *unused)
{
    (void)js, (void)unused;
    engine_poll_steps = engine_steps - STEPS_PER_POLL;
    if (engine_state == NULL) return 0;

    /* A long migration must not be mistaken for a hang. */
    if (run.visits_map) engine_state->host->progress(engine_state->host->context);

    /* The host drops the result of an interrupted query, so that needs no text. */
    if (lockstep_should_return(engine_state)) longjmp(run.stop, 1);
    return 0;
}

/* Remember a rejected promise, so that the call fails. A promise swallows an exception, and the writes of a
 * half-finished handler would otherwise be committed. */
static void engine_on_rejection(JSContext *js, JSValueConst promise, JSValueConst reason, bool is_handled, void *unused)
{
    (void)js, (void)promise, (void)reason, (void)is_handled, (void)unused;
    run.has_rejected_promise = true;
}

static void engine_begin(struct lockstep_state *state, uint64_t steps_max, bool visits_map)
{
    engine_state = state;
    engine_volatile_reads = 0;
    engine_steps = (int64_t)steps_max;
    engine_poll_steps = engine_steps - STEPS_PER_POLL;
    run.visits_map = visits_map;
    run.has_rejected_promise = false;
    run.frame_count = 0;
    run.fault[0] = 0;
}

/* --- calls --- */

struct call {
    const char *kind; /* a Kind of lockstep-machine/serve.ts */
    bool visits_map;
    bool answers_client;                        /* otherwise a rejection goes to an operator or into a dead letter */
    struct lockstep_bytes texts[ARGUMENTS_MAX]; /* the first also chooses the random numbers */
};

/* Reject the call because of run.fault, which is empty if the host has interrupted a query. */
static int engine_reject_fault(const struct call *call)
{
    const struct lockstep_host *host = engine_state->host;
    if (!call->answers_client || run.fault[0] == 0) return lockstep_reject(engine_state, LOCKSTEP_FAULTED, run.fault);

    /* The operator gets the text instead of the client. */
    if (LOCKSTEP_HAS(host, end_call)) host->end_call(host->context, LOCKSTEP_FAULTED, run.fault, strlen(run.fault));
    return lockstep_reject(engine_state, LOCKSTEP_FAULTED, lockstep_fault_text(host, run.fault));
}

/* Call the bundle's dispatcher, and pass on its reply. Returns the handler's code, or LOCKSTEP_FAULTED. */
static int engine_run(const struct call *call)
{
    JSContext *js = engine.js;
    JSValue arguments[2 + ARGUMENTS_MAX] = {JS_NewString(js, call->kind),
                                            JS_NewString(js, engine_state->command->client)};
    for (int i = 0; i < ARGUMENTS_MAX; i++)
        arguments[2 + i] = JS_NewStringLen(js, call->texts[i].count > 0 ? call->texts[i].at : "", call->texts[i].count);

    /* Measure the stack limit from here, so that it does not depend on the depth of our caller. */
    JS_UpdateStackTop(JS_GetRuntime(js));
    const JSValue result = JS_Call(js, engine.call, JS_UNDEFINED, 2 + ARGUMENTS_MAX, arguments);

    if (JS_IsException(result))
        fault_describe_exception();
    else if (run.has_rejected_promise || JS_IsJobPending(JS_GetRuntime(js)))
        fault_append("the call has used an async function or a promise, but a handler must finish at once; use a job "
                     "or a timer");
    if (run.fault[0] != 0) return engine_reject_fault(call);

    /* The result is [code, reply]. */
    const int code = JS_VALUE_GET_INT(JS_GetPropertyUint32(js, result, 0));
    struct lockstep_bytes reply = {0};
    reply.at = JS_ToCStringLen(js, &reply.count, JS_GetPropertyUint32(js, result, 1));
    if (run.is_conversion && code == 0)
        snprintf(engine.changes, sizeof engine.changes, "%.*s", (int)reply.count, (const char *)reply.at);

    (void)lockstep_reply(engine_state, reply);
    return code;
}

/* Run the call, and catch the jump from engine_stop(). */
static int engine_run_within_limits(const struct call *call)
{
    if (setjmp(run.stop) == 0) return engine_run(call);
    return engine_reject_fault(call);
}

/* Run one call of any kind, and restore the heap afterwards. A call that may visit the whole map gets steps in
 * proportion to the number of keys. */
static int engine_call(struct lockstep_state *state, const struct call *call)
{
    const uint64_t keys = call->visits_map ? lockstep_count(state, &(struct lockstep_range){0}) : 0;
    engine_begin(state, STEPS_OF_A_CALL + keys * STEPS_FOR_EACH_KEY, call->visits_map);
    date_set_now(state->command->time_ns);
    random_begin(call->texts[0]);

    const int code = engine_run_within_limits(call);
    heap_restore();

    /* The log takes one line at a time. */
    for (char *rest = run.fault; rest != NULL && *rest != 0;)
        state->host->log(state->host->context, strsep(&rest, "\n"));
    return code;
}

/* Name the call after the export that it will run. That is the first word of `NAME ARGUMENT`, of {"NAME":ARGUMENT},
 * and of a timer's NAME/KEY. A word that is no export is ignored, so clients cannot create labels. */
static void engine_name_call(struct lockstep_state *state, const char *kind, struct lockstep_bytes request)
{
    const uint8_t *text = request.at;
    size_t at = 0;
    while (at < request.count && (text[at] <= ' ' || text[at] == '{' || text[at] == '"')) at++;

    char name[EXPORT_BYTES_MAX + 1] = "";
    for (size_t i = 0; i < EXPORT_BYTES_MAX && at < request.count && strchr(" \t\r\n\"/()", text[at]) == NULL; i++)
        name[i] = (char)text[at++];

    char item[64];
    snprintf(item, sizeof item, "(%s %s)", kind, name);
    if (strstr(engine.work, item) != NULL || strcmp(item, "(timer " BACKFILL ")") == 0) lockstep_name_call(state, name);
}

/* QuickJS would replace the invalid bytes, and a handler could not tell. The reason has the form of serve.ts. */
static int engine_reject_encoding(struct lockstep_state *state)
{
    return lockstep_reject(state, LOCKSTEP_MALFORMED,
                           "{\"issues\":[{\"path\":[],\"message\":\"the text is not UTF-8\"}]}");
}

static int engine_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    engine_name_call(state, "command", command);
    if (!text_is_utf8(command.at, command.count)) return engine_reject_encoding(state);
    return engine_call(state, &(struct call){"command", .answers_client = true, .texts = {command}});
}

static int engine_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    engine_name_call(state, "query", query);
    if (!text_is_utf8(query.at, query.count)) return engine_reject_encoding(state);
    return engine_call(state, &(struct call){"query", .answers_client = true, .texts = {query}});
}

static int engine_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes data)
{
    engine_name_call(state, "timer", name);
    return engine_call(state, &(struct call){"timer", .texts = {name, data}});
}

/* A timer's name is that of its export, a slash and its key. */
static bool engine_handles(enum lockstep_work work, struct lockstep_bytes name)
{
    static const char *const kinds[] = {
        [LOCKSTEP_WORK_TIMER] = "timer", [LOCKSTEP_WORK_JOB] = "queue", [LOCKSTEP_WORK_ANSWER] = "answer"};
    const char *text = name.at;
    const char *slash = memchr(text, '/', name.count);
    const int export_bytes = slash != NULL ? (int)(slash - text) : (int)name.count;

    char item[64];
    snprintf(item, sizeof item, "(%s %.*s)", kinds[work], export_bytes, text);
    return strstr(engine.work, item) != NULL || strcmp(item, "(timer " BACKFILL ")") == 0;
}

static int engine_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    lockstep_name_call(state, lockstep_format(state, "%s.onAnswer", job->queue).at);
    if (!text_is_utf8(answer.at, answer.count) && engine_handles(LOCKSTEP_WORK_ANSWER, lockstep_text(job->queue)))
        return engine_reject_encoding(state);

    return engine_call(state, &(struct call){"answer", .texts = {lockstep_text(job->id), lockstep_text(job->queue),
                                                                 job->request, answer}});
}

static int engine_on_failure(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes why)
{
    lockstep_name_call(state, lockstep_format(state, "%s.onFailure", job->queue).at);
    return engine_call(state, &(struct call){"failure", .texts = {lockstep_text(job->id), lockstep_text(job->queue),
                                                                  job->request, why}});
}

static int engine_init(struct lockstep_state *state)
{
    return engine_call(state, &(struct call){.kind = "init"});
}

static int engine_convert(struct lockstep_state *state, const char *from_version)
{
    const struct call call = {"convert", .visits_map = true, .texts = {lockstep_text(from_version)}};

    run.is_conversion = true;
    const int code = engine_call(state, &call);
    run.is_conversion = false;
    return code;
}

void engine_continue_check(struct lockstep_bytes cursor, uint64_t done, uint64_t total)
{
    void *copy = run.check != NULL ? lockstep_scratch(engine_state, cursor.count) : NULL;
    if (copy == NULL) return;

    run.check->cursor = (struct lockstep_bytes){memcpy(copy, cursor.at, cursor.count), cursor.count};
    run.check->done = done;
    run.check->total = total;
}

bool engine_note_key(struct lockstep_bytes key)
{
    return run.check == nullptr || hash_set_add(&engine.noted_keys, XXH3_64bits(key.at, key.count));
}

static int engine_check(struct lockstep_state *state, struct lockstep_check *check)
{
    const struct lockstep_bytes direction = lockstep_text(check->is_rollback ? "rollback" : "");
    const struct call call = {"check", .texts = {check->cursor, lockstep_text(engine.changes), direction}};
    check->cursor = lockstep_text("");

    run.check = check;
    const int code = engine_call(state, &call);
    run.check = NULL;

    if (code != 0 || check->cursor.count == 0) hash_set_close(&engine.noted_keys);
    return code;
}

static void engine_report(struct lockstep_state *state)
{
    const struct lockstep_range backfills = {.prefix = lockstep_text(BACKFILL)};
    if (lockstep_count(state, &backfills) > 0) (void)engine_call(state, &(struct call){.kind = "report"});
}

static int engine_invariant(struct lockstep_state *state)
{
    return engine_call(state, &(struct call){"invariant", .visits_map = true});
}

static int engine_tables(struct lockstep_state *state, struct lockstep_page *page)
{
    const struct lockstep_bytes table = lockstep_text(page->table != NULL ? page->table : "");
    const struct lockstep_bytes direction = lockstep_text(page->reverse ? "reverse" : "");
    const struct call call = {"tables", .answers_client = true, .texts = {table, page->id, page->after, direction}};

    engine_page = page;
    const int code = engine_call(state, &call);
    engine_page = NULL;
    return code;
}

/* --- the start --- */

static JSRuntime *engine_new_runtime(void)
{
    static const JSMallocFunctions functions = {heap_allocate_array, heap_allocate, heap_free, heap_resize,
                                                heap_usable_bytes};
    engine.js = NULL;
    heap_reset(engine_stop);

    JSRuntime *runtime = JS_NewRuntime2(&functions, NULL);
    JS_SetMaxStackSize(runtime, STACK_BYTES);
    JS_SetInterruptHandler(runtime, engine_poll, NULL);
    JS_SetHostPromiseRejectionTracker(runtime, engine_on_rejection, NULL);
    return runtime;
}

/* Create a context with all of JavaScript except eval(). A library that compiles code at its first use would do so
 * in every call, because the heap is restored. */
static JSContext *engine_new_context(void)
{
    static int (*const parts[])(JSContext *) = {
        JS_AddIntrinsicBaseObjects, JS_AddIntrinsicDate,   JS_AddIntrinsicRegExp,      JS_AddIntrinsicJSON,
        JS_AddIntrinsicProxy,       JS_AddIntrinsicMapSet, JS_AddIntrinsicTypedArrays, JS_AddIntrinsicPromise,
        JS_AddIntrinsicWeakRef,     JS_AddIntrinsicAToB};
    JSContext *js = JS_NewContextRaw(engine_new_runtime());
    for (size_t i = 0; i < sizeof parts / sizeof *parts; i++) (void)parts[i](js);

    const JSValue error = JS_GetPropertyStr(js, JS_GetGlobalObject(js), "Error");
    (void)JS_SetPropertyStr(js, error, "stackTraceLimit", JS_NewInt32(js, CAPTURED_FRAMES_MAX));
    return js;
}

/* Compile the bundle in a temporary runtime, so that the compiler's garbage does not become part of the saved heap.
 * Returns bytecode from malloc(), or NULL. */
static uint8_t *engine_compile(size_t *ret_bytes)
{
    const char *text = engine.script->text;
    engine.js = engine_new_context();
    (void)JS_AddIntrinsicEval(engine.js);

    const JSValue code =
        JS_Eval(engine.js, text, strlen(text), BUNDLE, JS_EVAL_FLAG_STRICT | JS_EVAL_FLAG_COMPILE_ONLY);
    const uint8_t *bytecode = JS_IsException(code) ? NULL
                                                   : JS_WriteObject(engine.js, ret_bytes, code,
                                                                    JS_WRITE_OBJ_BYTECODE | JS_WRITE_OBJ_STRIP_SOURCE);
    if (bytecode == NULL) {
        fault_describe_exception();
        return NULL;
    }

    /* The next runtime reuses the heap that holds the bytecode. */
    uint8_t *copy = malloc(*ret_bytes);
    if (copy != NULL) memcpy(copy, bytecode, *ret_bytes);
    return copy;
}

/* Run the bundle's top level, and save the heap. The global `lockstep` serves in both directions: the bundle finds
 * the host's functions there, and replaces them with its own dispatcher and version. */
static void engine_run_top_level(const uint8_t *bytecode, size_t bytes)
{
    JSContext *js = engine_new_context();
    engine.js = js;
    const JSValue global = JS_GetGlobalObject(js);
    (void)JS_SetPropertyStr(js, global, "lockstep", host_new_object(js));

    if (JS_IsException(JS_EvalFunction(js, JS_ReadObject(js, bytecode, bytes, JS_READ_OBJ_BYTECODE)))) {
        fault_describe_exception();
        return;
    }

    /* Run the top level's promise jobs now, because a pending job makes a call fail. */
    JSContext *other;
    while (JS_ExecutePendingJob(JS_GetRuntime(js), &other) != 0) continue;

    const JSValue served = JS_GetPropertyStr(js, global, "lockstep");
    engine.call = JS_GetPropertyStr(js, served, "call");
    engine.work = JS_ToCString(js, JS_GetPropertyStr(js, served, "work"));
    snprintf(engine.version, sizeof engine.version, "%s", JS_ToCString(js, JS_GetPropertyStr(js, served, "version")));
    engine.definition = (struct lockstep_managed){
        .size = sizeof engine.definition,
        .name = engine.script->name,
        .version = engine.version,
        .apply = engine_apply,
        .query = engine_query,
        .on_timer = engine_on_timer,
        .on_answer = engine_on_answer,
        .on_failure = engine_on_failure,
        .init = engine_init,
        .convert = engine_convert,
        .invariant = JS_ToBool(js, JS_GetPropertyStr(js, served, "hasInvariant")) ? engine_invariant : NULL,
        .report = engine_report,
        .handles = engine_handles,
        .tables = engine_tables,
        .check = engine_check,
        .budget = UINT64_MAX, /* the engine counts steps instead */
    };

    /* Collect garbage before saving, so that calls do not start with any. */
    JS_RunGC(JS_GetRuntime(js));
    JS_SetGCThreshold(JS_GetRuntime(js), heap_used_bytes() + GARBAGE_BYTES);
    if (!heap_save()) fault_append("out of memory");
}

/* Leaves the reason of a failure in run.fault. */
static void engine_start(void)
{
    uint8_t *volatile bytecode = NULL; /* volatile, because it is read after longjmp() */
    engine_begin(NULL, STEPS_OF_THE_START, false);
    if (setjmp(run.stop) == 0) {
        size_t bytes;
        bytecode = engine_compile(&bytes);
        if (bytecode != NULL) engine_run_top_level(bytecode, bytes);
        if (bytecode == NULL && run.fault[0] == 0) fault_append("out of memory");
    }
    free(bytecode);
}

int lockstep_typescript_load(const void *script, struct lockstep_machine *ret, char *why, size_t why_capacity)
{
    engine.script = script;
    steps_set_stop(engine_stop);
    engine_start();
    if (run.fault[0] == 0) return lockstep_managed_load(&engine.definition, ret, why, why_capacity);

    snprintf(why, why_capacity, "its modules fail to load: %s", run.fault);
    return LOCKSTEP_EINVAL;
}
