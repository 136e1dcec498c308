/* SPDX-License-Identifier: Apache-2.0 */
/* check.c - `lockstep machine check`: prints a plugin's methods and lint diagnostics. Thread: main. */
#include "cli/kit/check.h"

#include "kit/testing/lint.h"

enum { FLAG_ALLOW };

static const char *method_kind_text(const struct service_method *method)
{
    switch (method->kind) {
    case LOCKSTEP_METHOD_COMMAND: return "command";
    case LOCKSTEP_METHOD_QUERY: return "query";
    default: return "node query";
    }
}

void methods_print(const struct machine_under_test *machine, FILE *to, Output__Checked *output)
{
    static const char *const streams[2][2] = {{"", ", streams responses"},
                                              {", streams requests", ", streams in both directions"}};
    const struct service_table *service = machine->service;
    if (service == NULL) return;
    for (const struct service_method *method = service->methods; method < service->methods + service->method_count;
         method++) {
        if (output != NULL) {
            OUTPUT_ADD(output, methods,
                       OUTPUT(Method, .path = method->path, .kind = method_kind_text(method),
                              .request = output_bytes(method->request_type.at, method->request_type.count),
                              .response = output_bytes(method->response_type.at, method->response_type.count),
                              .streams_requests = method->streams_requests,
                              .streams_responses = method->streams_responses, .http_paths = method->http_paths));
            continue;
        }
        fprintf(to, "%-10s %s%s%s%s\n", method_kind_text(method), method->path,
                streams[method->streams_requests][method->streams_responses],
                method->http_paths[0] != 0 ? "; also " : "", method->http_paths);
    }
}

void lint_warn(const struct plugin_file *plugin)
{
    struct lint_result result;
    lint_plugin(plugin, &result);

    for (unsigned i = 0; i < result.count; i++) {
        const struct lint_diagnostic *found = &result.diagnostics[i];
        fprintf(stderr, "warning: the state machine %s (%s); %s\n", found->text, found->symbols, found->advice);
    }
}

unsigned lint_print(const struct machine_under_test *machine, const char *allowed, Output__Checked *output)
{
    struct lint_result result;
    lint_machine(machine, allowed, &result);

    for (unsigned i = 0; i < result.count; i++) {
        const struct lint_diagnostic *found = &result.diagnostics[i];
        if (output != NULL) {
            OUTPUT_ADD(output, diagnostics,
                       OUTPUT(Diagnostic, .name = found->name, .level = found->level, .symbols = found->symbols,
                              .text = found->text, .advice = found->advice));
        } else {
            printf("%s: the state machine %s", found->level, found->text);
            if (found->symbols[0] != 0) printf(" (%s)", found->symbols);
            printf("; %s\n", found->advice);
        }
    }
    return result.errors;
}

static const char *check_programming_model(const struct machine_under_test *machine)
{
    if (machine->info.is_managed) return "managed machine";
    if (machine->info.type_count == 0) return "plain machine";
    return lint_is_sandboxed(machine) ? "entities in the sandbox" : "native entities";
}

static int lint_report(const struct cli *cli, const struct machine_under_test *machine)
{
    const char *kind = check_programming_model(machine);
    Output__Checked *output =
        cli->json ? OUTPUT(Checked, .machine = machine->info.name, .version = machine->info.version, .kind = kind)
                  : NULL;
    methods_print(machine, stdout, output);
    unsigned errors = lint_print(machine, cli->values[FLAG_ALLOW], output);
    if (output != NULL)
        output_print(output);
    else
        printf("%s %s, %s: %u error%s\n", machine->info.name, machine->info.version, kind, errors,
               errors == 1 ? "" : "s");
    return errors == 0 ? EXIT_OK : EXIT_FAILED;
}

static int machine_check_run(struct cli *cli)
{
    struct machine_under_test machine;
    int rc = machine_under_test_open(&machine, cli, cli->words[0]);
    if (rc == EXIT_OK) rc = lint_report(cli, &machine);
    machine_under_test_close(&machine);
    return rc;
}

static const struct cli_flag check_flags[] = {
    [FLAG_ALLOW] = {"allow", "SYMBOL,...", LINT_ALLOW_HELP},
    {0},
};

const struct command command_machine_check = {
    .name = "machine check",
    .group = HELP_GROUP_DEVELOP,
    .words = "FILE.so",
    .text = "check a plugin for nondeterministic library calls",
    .details =
        "Loads the file as a node does, and reads its symbols. Clocks, random numbers, the environment, threads\n"
        "and files are errors (exit 1). Shared libraries, output, libm and static variables are warnings.\n"
        "A symbol that the server's libraries replace or supply is an error, too.\n"
        "The symbols of Rust's standard library and of Go's runtime are left out; a note says what they hide.\n"
        "A service's methods are listed, and compared with its .proto file.\n"
        "'lockstep machine test' includes this check, and finds mistakes that no symbol shows.\n",
    .flags = check_flags,
    .run = machine_check_run,
};
