/* SPDX-License-Identifier: Apache-2.0 */
/* simulate.c - see simulate.h.
 *
 * The simulator is a separate binary. The commands and queries of a recording are written to two temporary files,
 * one per line, from which the simulated clients choose their requests. */
#include "cli/kit/simulate.h"

#include <errno.h>
#include <inttypes.h>
#include <libgen.h>
#include <signal.h>
#include <stdarg.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/local/local_cluster.h"
#include "kit/testing/calls.h"
#include "statemachine/records/json.h"

enum { ARGUMENT_BYTES = PATH_MAX + 64, NOT_EXECUTED = 127 };
enum { SIMULATED_PAYLOAD_BYTES_MAX = 2048 }; /* the smallest command_bytes_max of kit/sim/plan.c */

void omissions_add(struct omissions *omissions, const char *format, ...)
{
    char text[sizeof omissions->texts[0]];
    va_list arguments;
    va_start(arguments, format);
    text_vformat(text, sizeof text, format, arguments);
    va_end(arguments);

    for (size_t i = 0; i < omissions->count; i++)
        if (strcmp(omissions->texts[i], text) == 0) return;
    if (omissions->count < sizeof omissions->texts / sizeof text) strcpy(omissions->texts[omissions->count++], text);
}

/* Whether the simulator would read a line with this text back unchanged. */
static bool simulator_takes_text(struct slice text)
{
    if (text.size == 0 || strchr("% \t", text.data[0]) != NULL || text_mark_bytes(text.data, text.size) > 0)
        return false;

    for (size_t i = 0; i < text.size; i++)
        if (text.data[i] == 0 || text.data[i] == '\r' || text.data[i] == '\n') return false;
    return text_is_utf8((const uint8_t *)text.data, text.size);
}

static void simulator_format_hex(struct buffer *line, struct slice bytes)
{
    kit_print(line, "%%");
    for (size_t i = 0; i < bytes.size; i++) kit_print(line, " %02x", (uint8_t)bytes.data[i]);
}

/* Write a call as kit/sim/call_lines.h describes. Each message of a stream of commands is an ordinary command. */
static void simulator_format_call(const struct machine_under_test *machine, const struct interaction *call,
                                  struct buffer *line, struct omissions *omissions)
{
    const struct service_method *method = interaction_method(machine, call);
    const bool is_query = method->kind != LOCKSTEP_METHOD_COMMAND;
    if (method->kind == LOCKSTEP_METHOD_NODE_QUERY) {
        omissions_add(omissions, "%s, which is a node query", method_short_name(method));
        return;
    }
    if (is_query && (method->streams_requests || method->streams_responses)) {
        omissions_add(omissions, "%s, which is a stream", method_short_name(method));
        return;
    }

    char client[COMMAND_CLIENT_BYTES_MAX + 2] = "";
    if (call->client[0] != 0) snprintf(client, sizeof client, "@%s ", call->client);

    const struct slice request = interaction_request(method, call);
    kit_print(line, "%s%s ", client, method->path);
    simulator_format_hex(line, request);

    const struct slice json = call_request_to_json(machine, method, request);
    kit_print(line, " # %s%s ", client, method_short_name(method));
    kit_append(line, slice_is_json_object(json) && simulator_takes_text(json) ? json : slice_of("(malformed)"));
}

/* Write a managed worker's answer or failure. The simulator replaces {job} by a job that a worker has taken. */
static void simulator_format_work(const struct interaction *work, struct buffer *line, struct omissions *omissions)
{
    struct pb_finish_request finish = {.data = NO_BYTES};
    struct pb_fail_request fail = {.why = NO_BYTES};
    const bool is_failure = work->request == KIND_FAIL;
    if (is_failure)
        (void)pb_read(slice_of_buffer(&work->payload), &fail);
    else
        (void)pb_read(slice_of_buffer(&work->payload), &finish);

    const struct slice data = is_failure ? fail.why : finish.data;
    if (data.size > 0 && memchr(data.data, 0, data.size) != NULL) {
        omissions_add(omissions, ".work and .fail lines with a zero byte");
        return;
    }

    char text[SIMULATED_PAYLOAD_BYTES_MAX + 1], json[sizeof text * sizeof "\\u0000"];
    snprintf(text, sizeof text, "%.*s", SLICE_WHOLE(data));
    *format_string(json, text) = 0;

    if (is_failure)
        kit_print(line, ".fail {job} {\"attempt\":%u,\"why\":%s}", (unsigned)fail.attempt, json);
    else
        kit_print(line, ".done {job} {\"data\":%s}", json);
}

/* Write the simulator's line for a command or a query, or add the reason why there is none to `omissions`. */
static void simulator_format(const struct machine_under_test *machine, const struct interaction *interaction,
                             struct buffer *line, struct omissions *omissions)
{
    const bool is_query = interaction->kind == INTERACTION_QUERY;
    const bool is_plain = interaction->request == KIND_PLAIN;
    const bool ends_job = interaction->request == KIND_FINISH || interaction->request == KIND_FAIL;
    const struct slice text = slice_of_buffer(is_plain ? &interaction->payload : &interaction->line);

    if (interaction->client[0] != 0 && interaction->request != KIND_CALL)
        omissions_add(omissions, "the client names of lines that do not call a service");

    if (buffer_count(&interaction->payload) > SIMULATED_PAYLOAD_BYTES_MAX) {
        omissions_add(omissions, "requests of more than 2 KiB");
    } else if (interaction->request == KIND_CALL) {
        simulator_format_call(machine, interaction, line, omissions);
    } else if (ends_job && text.size == 0) {
        simulator_format_work(interaction, line, omissions);
    } else if (!is_plain && text.size == 0) {
        omissions_add(omissions, "the queries .list, .rows and .timers");
    } else if (!simulator_takes_text(text)) {
        simulator_format_hex(line, text);
    } else {
        const bool is_operators = !is_plain && !is_query && pb_method_of(interaction->request)->permission != 0;
        kit_print(line, "%s%.*s", is_operators ? "! " : "", SLICE_WHOLE(text));
    }
}

/* Write the file of a flag such as "--commands=PATH". Returns the number of lines, or -1 after an error. */
static int simulator_write(const struct script_runner *runner, int32_t kind, const char *flag,
                           struct omissions *omissions)
{
    FILE *file = fopen(strchr(flag, '=') + 1, "we");
    if (file == NULL) return -1;

    int line_count = 0;
    for (size_t i = 0; i < HISTORY_COUNT(*runner); i++) {
        const struct interaction *interaction = &HISTORY(*runner)[i];
        if (interaction->kind != kind || interaction->deferred_by != 0) continue;

        struct buffer line = {0};
        simulator_format(runner->machine, interaction, &line, omissions);
        if (buffer_count(&line) > 0) {
            fprintf(file, "%.*s\n", SLICE_WHOLE(slice_of_buffer(&line)));
            line_count++;
        }
        buffer_close(&line);
    }

    const bool has_failed = ferror(file) != 0;
    return fclose(file) == 0 && !has_failed ? line_count : -1;
}

/* An installed simulator is next to this binary. In a build directory, the simulator is in kit/sim. */
bool simulator_find(char ret_path[PATH_MAX])
{
    static const char *const places[] = {"", "/kit/sim"};
    char program[PATH_MAX] = "";
    (void)!readlink("/proc/self/exe", program, sizeof program - 1);
    const char *directory = dirname(program);

    for (size_t i = 0; i < sizeof places / sizeof places[0]; i++) {
        const int size = snprintf(ret_path, PATH_MAX, "%s%s/lockstep-sim", directory, places[i]);
        if (size < PATH_MAX && access(ret_path, X_OK) == 0) return true;
    }
    return false;
}

_Noreturn static void simulator_execute(const char **arguments)
{
    char path[PATH_MAX];
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    (void)dup2(STDERR_FILENO, STDOUT_FILENO); /* keep standard output for -o json */

    if (simulator_find(path)) (void)execv(path, (char *const *)arguments);
    _exit(NOT_EXECUTED);
}

const char *simulator_run(const struct script_runner *runner, uint64_t first_seed, uint64_t seeds, bool is_brief,
                          struct omissions *omissions)
{
    char folder[PATH_MAX], why[CLUSTER_WHY_BYTES_MAX], first[48], count[48], commands[ARGUMENT_BYTES],
        queries[ARGUMENT_BYTES];
    const char *arguments[9] = {"lockstep-sim", "--machine", runner->machine->path, first, count, commands};
    int status = -1;
    if (cluster_temporary(NULL, "test", folder, sizeof folder, why) != 0)
        return "cannot create a temporary directory; set TMPDIR to another directory";

    snprintf(first, sizeof first, "--first-seed=%" PRIu64, first_seed);
    snprintf(count, sizeof count, "--seeds=%" PRIu64, seeds);
    snprintf(commands, sizeof commands, "--commands=%s/commands", folder);
    snprintf(queries, sizeof queries, "--queries=%s/queries", folder);

    const int command_count = simulator_write(runner, LOCKSTEP_FROM_CLIENT, commands, omissions);
    const int query_count = simulator_write(runner, INTERACTION_QUERY, queries, omissions);
    if (command_count <= 0 || query_count < 0) {
        cluster_remove(folder);
        return command_count == 0 ? "the script has no command that can be simulated; add one"
                                  : "cannot write a temporary file; set TMPDIR to another directory";
    }

    const char **optional = &arguments[6];
    if (query_count > 0) *optional++ = queries;
    if (is_brief) *optional++ = "--brief";

    pid_t pid = fork();
    if (pid == 0) simulator_execute(arguments);
    while (pid > 0 && waitpid(pid, &status, 0) < 0 && errno == EINTR) continue;

    bool has_run = pid > 0 && !(WIFEXITED(status) && WEXITSTATUS(status) == NOT_EXECUTED);
    if (has_run && status != 0) return "see its output on standard error"; /* keep the files for a replay */
    cluster_remove(folder);
    return has_run ? NULL : "lockstep-sim cannot be started; install it beside lockstep";
}
