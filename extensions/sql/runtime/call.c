/* SPDX-License-Identifier: Apache-2.0 */
/* call.c - a managed state machine that surrounds each of the author's functions with an SQL transaction. */
#include <stdio.h>

#include "lockstep/service.h"
#include "extensions/sql/runtime/runtime.h"

static struct {
    const struct lockstep_managed *author;
    const char *const *migrations;
    int (*tables)(struct lockstep_state *state, struct lockstep_page *page);

    /* The author's tables, with the functions of this file. */
    struct lockstep_managed definition;
    struct lockstep_service service;
    struct lockstep_method methods[LOCKSTEP_METHODS_MAX];

    /* Of the managed runtime. */
    int (*open)(const struct lockstep_host *host, void **ret_machine);
    int (*restore)(void *machine, struct lockstep_reader *reader);
    const char *restored_version;
    bool is_in_dry_run; /* of the leader, so no client waits for this process */
} plugin;

/* The kinds up to SQL_CONVERT may write. */
enum sql_kind {
    SQL_COMMAND,
    SQL_TIMER,
    SQL_ANSWER,
    SQL_FAILURE,
    SQL_INIT,
    SQL_CONVERT,
    SQL_QUERY,
    SQL_INVARIANT,
    SQL_TABLES,
    SQL_COUNTS,
    SQL_CHECK,
    SQL_REPORT
};

struct sql_request {
    enum sql_kind kind;
    int (*handler)(struct lockstep_state *state, struct lockstep_bytes bytes); /* of a command or a query */
    struct lockstep_bytes subject; /* a query, a timer's name, a job's id, or the old version text */
    struct lockstep_bytes bytes;
    const struct lockstep_job *job;
    struct lockstep_page *page;
    struct lockstep_check *check;
};

static int sql_run_init(struct lockstep_state *state)
{
    const int result = sql_migrate(plugin.migrations);
    return result == 0 && plugin.author->init != NULL ? plugin.author->init(state) : result;
}

/* A dry run detects a forgotten version text only if convert() changes nothing for an invented version. */
static int sql_run_convert(struct lockstep_state *state, const char *from_version)
{
    const int result = strcmp(from_version, plugin.restored_version) == 0 ? sql_migrate(plugin.migrations) : 0;
    return result == 0 && plugin.author->convert != NULL ? plugin.author->convert(state, from_version) : result;
}

static int sql_run_author(void *argument)
{
    const struct sql_request *request = argument;
    struct lockstep_state *state = sql_call.state;

    switch (request->kind) {
    case SQL_COMMAND:
    case SQL_QUERY: return request->handler(state, request->bytes);
    case SQL_TIMER: return plugin.author->on_timer(state, request->subject, request->bytes);
    case SQL_ANSWER: return plugin.author->on_answer(state, request->job, request->bytes);
    case SQL_FAILURE: return plugin.author->on_failure(state, request->job, request->bytes);
    case SQL_INIT: return sql_run_init(state);
    case SQL_CONVERT: return sql_run_convert(state, request->subject.at);
    case SQL_INVARIANT: return plugin.author->invariant(state);
    case SQL_TABLES: return plugin.tables(state, request->page);
    case SQL_COUNTS: return sql_dry_run_count_tables(state, request->page);
    case SQL_CHECK: return plugin.author->check(state, request->check);
    case SQL_REPORT: plugin.author->report(state);
    }
    return 0;
}

/* A C++ exception is caught inside the transaction, which then ends as after any rejection. */
static int sql_run_catching(struct lockstep_state *state, struct sql_request *request)
{
    if (plugin.author->catch_exceptions == NULL) return sql_run_author(request);
    return plugin.author->catch_exceptions(state, sql_run_author, request);
}

/* Run the transaction, and catch the jump from sql_stop(). */
static int sql_run_transaction(struct lockstep_state *state, struct sql_request *request)
{
    static jmp_buf stop;
    sql_call.stop = &stop;
    if (setjmp(stop) != 0) return 0;

    int result = sql_connection_begin();
    if (result == 0) result = sql_run_catching(state, request);

    const char *mistake =
        result == 0 && request->handler != NULL ? sql_safeguards_end_request(lockstep_sql(state)) : NULL;
    if (mistake != NULL) result = lockstep_sql_reject(state, SQLITE_MISUSE, mistake);

    /* Short statements never reach the progress handler, so nothing may have noticed the step limit yet. */
    if (result == 0 && sql_spend_steps(0) == SQLITE_OK) result = sql_connection_commit();
    return result;
}

/* Timers and jobs wait for the end of an import. Everything else is rejected, including an upgrade's migrations. */
static int sql_run_during_import(struct lockstep_state *state, enum sql_kind kind)
{
    if (kind == SQL_INVARIANT) return 0;

    const int result = sql_import_reject_call(state);
    return kind == SQL_TIMER || kind == SQL_ANSWER || kind == SQL_FAILURE ? LOCKSTEP_PENDING : result;
}

static int sql_run(struct lockstep_state *state, struct sql_request request)
{
    if (sql_import_is_running(state)) return sql_run_during_import(state, request.kind);

    sql_call = (struct sql_call){
        .state = state,
        .may_write = request.kind <= SQL_CONVERT,
        .visits_all = request.kind == SQL_CONVERT || request.kind == SQL_INVARIANT || request.kind == SQL_COUNTS,
        .subject = request.subject,
    };
    const int result = sql_run_transaction(state, &request);
    sql_call.state = NULL;

    if (sql_call.failure_code == SQLITE_OK) return result;
    return lockstep_sql_reject(state, sql_call.failure_code, sql_call.failure);
}

/* --- the members of struct lockstep_managed --- */

static int sql_on_command(struct lockstep_state *state, struct lockstep_bytes command)
{
    return sql_run(state, (struct sql_request){SQL_COMMAND, plugin.author->apply, .bytes = command});
}

static int sql_on_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    return sql_run(state, (struct sql_request){SQL_QUERY, plugin.author->query, .subject = query, .bytes = query});
}

static int sql_on_method(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    const struct lockstep_method *method = &plugin.author->service->methods[state->command->method];

    if (state->call == NULL) return sql_run(state, (struct sql_request){SQL_COMMAND, method->handler, .bytes = bytes});
    return sql_run(state, (struct sql_request){SQL_QUERY, method->handler, .subject = bytes, .bytes = bytes});
}

static int sql_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    return sql_run(state, (struct sql_request){SQL_TIMER, .subject = name, .bytes = bytes});
}

static int sql_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    return sql_run(state,
                   (struct sql_request){SQL_ANSWER, .subject = lockstep_text(job->id), .bytes = answer, .job = job});
}

static int sql_on_failure(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes why)
{
    return sql_run(state,
                   (struct sql_request){SQL_FAILURE, .subject = lockstep_text(job->id), .bytes = why, .job = job});
}

static int sql_on_init(struct lockstep_state *state)
{
    return sql_run(state, (struct sql_request){.kind = SQL_INIT});
}

static int sql_on_convert(struct lockstep_state *state, const char *from_version)
{
    return sql_run(state, (struct sql_request){SQL_CONVERT, .subject = lockstep_text(from_version)});
}

static int sql_on_invariant(struct lockstep_state *state)
{
    return sql_run(state, (struct sql_request){.kind = SQL_INVARIANT});
}

static int sql_on_tables(struct lockstep_state *state, struct lockstep_page *page)
{
    return sql_run(state, (struct sql_request){plugin.is_in_dry_run ? SQL_COUNTS : SQL_TABLES, .page = page});
}

static int sql_on_check(struct lockstep_state *state, struct lockstep_check *check)
{
    return sql_run(state, (struct sql_request){SQL_CHECK, .check = check});
}

static void sql_on_report(struct lockstep_state *state)
{
    if (sql_import_is_running(state))
        sql_import_report(state);
    else if (plugin.author->report != NULL)
        (void)sql_run(state, (struct sql_request){.kind = SQL_REPORT});
}

static int sql_on_import(struct lockstep_state *state, struct lockstep_bytes request)
{
    return sql_import_serve(state, request, plugin.author->init != NULL);
}

/* --- besides an import, the two ways in which pages change without SQLite (SQ2) --- */

static int sql_on_open(const struct lockstep_host *host, void **ret_machine)
{
    sql_connection_forget();
    return plugin.open(host, ret_machine);
}

static int sql_on_restore(void *machine, struct lockstep_reader *reader)
{
    sql_connection_forget();
    plugin.restored_version = reader->version;
    plugin.is_in_dry_run = LOCKSTEP_HAS(reader, warn);
    sql_later_migration_count = 0;

    const int rc = plugin.restore(machine, reader);
    if (rc == 0) sql_dry_run_confirm_schema(reader, sql_later_migration_count);
    return rc;
}

/* --- loading --- */

/* An invalid table is passed on unchanged, so that lockstep reports the mistake. */
static const struct lockstep_service *sql_wrap_service(const struct lockstep_service *service)
{
    if (service == NULL || service->methods == NULL || service->method_count > LOCKSTEP_METHODS_MAX) return service;

    for (uint32_t i = 0; i < service->method_count; i++) {
        plugin.methods[i] = service->methods[i];
        if (plugin.methods[i].handler != NULL) plugin.methods[i].handler = sql_on_method;
    }

    plugin.service = *service;
    plugin.service.methods = plugin.methods;
    return &plugin.service;
}

static struct lockstep_managed sql_wrap_definition(struct lockstep_managed definition)
{
    definition.catch_exceptions = NULL;
    definition.budget = UINT64_MAX; /* limits.c counts steps instead */
    definition.init = sql_on_init;
    definition.tables = sql_on_tables;
    definition.report = sql_on_report;
    definition.import_database = sql_on_import;
    definition.service = sql_wrap_service(definition.service);

    /* A version with neither scripts nor convert() takes any database as it is, which the operator must confirm. */
    if (definition.convert != NULL || plugin.migrations != NULL) definition.convert = sql_on_convert;
    if (definition.apply != NULL) definition.apply = sql_on_command;
    if (definition.query != NULL) definition.query = sql_on_query;
    if (definition.on_timer != NULL) definition.on_timer = sql_on_timer;
    if (definition.on_answer != NULL) definition.on_answer = sql_on_answer;
    if (definition.on_failure != NULL) definition.on_failure = sql_on_failure;
    if (definition.invariant != NULL) definition.invariant = sql_on_invariant;
    if (definition.check != NULL) definition.check = sql_on_check;
    return definition;
}

int lockstep_sql_load(const void *definition, struct lockstep_machine *ret, char *why, size_t why_capacity)
{
    const struct lockstep_sql_machine *machine = definition;
    plugin.author = machine->managed;
    plugin.migrations = machine->migrations;
    plugin.tables = plugin.author->tables != NULL ? plugin.author->tables : sql_tables_describe;
    plugin.definition = sql_wrap_definition(*machine->managed);

    sql_limits_install();
    if (sqlite3_initialize() != SQLITE_OK) {
        snprintf(why, why_capacity, "SQLite cannot be initialized");
        return LOCKSTEP_EINVAL;
    }

    if (!sql_migrations_check(machine, why, why_capacity)) return LOCKSTEP_EINVAL;

    const int rc = lockstep_managed_load(&plugin.definition, ret, why, why_capacity);
    if (rc != 0) return rc;

    plugin.open = ret->open;
    plugin.restore = ret->restore;
    ret->open = sql_on_open;
    ret->restore = sql_on_restore;
    return 0;
}
