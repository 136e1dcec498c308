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
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/local/local_cluster.h"

enum { ARGUMENT_BYTES = PATH_MAX + 64, NOT_EXECUTED = 127 };

/* Write the file of a flag such as "--commands=PATH". Returns whether the file has lines. A binary payload cannot be
 * a line. */
static bool simulator_write(const struct script_runner *runner, int32_t kind, const char *flag)
{
    FILE *file = fopen(strchr(flag, '=') + 1, "we");
    if (file == NULL) return false;

    bool has_lines = false;

    for (size_t i = 0; i < HISTORY_COUNT(*runner); i++) {
        const struct interaction *interaction = &HISTORY(*runner)[i];
        const bool is_plain = interaction->request == KIND_PLAIN;
        const struct word line = word_of_buffer(is_plain ? &interaction->payload : &interaction->line);
        if (interaction->kind != kind || (!is_plain && line.bytes == 0)) continue;
        if (memchr(line.text, 0, line.bytes) != NULL || memchr(line.text, '\n', line.bytes) != NULL) continue;

        const bool is_operators =
            !is_plain && kind != INTERACTION_QUERY && pb_method_of(interaction->request)->permission != 0;
        has_lines |= fprintf(file, "%s%.*s\n", is_operators ? "! " : "", WORD_WHOLE(line)) > 1;
    }
    return fclose(file) == 0 && has_lines;
}

/* An installed simulator is next to this binary. In a build directory, the simulator is in kit/sim. */
_Noreturn static void simulator_execute(const char **arguments)
{
    static const char *const places[] = {"", "/kit/sim"};
    char program[PATH_MAX] = "", path[ARGUMENT_BYTES];
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    (void)dup2(STDERR_FILENO, STDOUT_FILENO); /* keep standard output for -o json */

    (void)!readlink("/proc/self/exe", program, sizeof program - 1);
    const char *folder = dirname(program);
    for (size_t i = 0; i < sizeof places / sizeof places[0]; i++) {
        snprintf(path, sizeof path, "%s%s/%s", folder, places[i], arguments[0]);
        (void)execv(path, (char *const *)arguments);
    }
    _exit(NOT_EXECUTED);
}

const char *simulator_run(const struct script_runner *runner, uint64_t first_seed, uint64_t seeds)
{
    char folder[PATH_MAX], why[CLUSTER_WHY_BYTES_MAX], first[48], count[48], commands[ARGUMENT_BYTES],
        queries[ARGUMENT_BYTES];
    const char *arguments[8] = {"lockstep-sim", "--machine", runner->machine->path, first, count};
    const char **end = &arguments[5];
    int status = -1;
    if (cluster_temporary(NULL, "test", folder, sizeof folder, why) != 0)
        return "cannot create a temporary directory; set TMPDIR to another directory";

    snprintf(first, sizeof first, "--first-seed=%" PRIu64, first_seed);
    snprintf(count, sizeof count, "--seeds=%" PRIu64, seeds);
    snprintf(commands, sizeof commands, "--commands=%s/commands", folder);
    snprintf(queries, sizeof queries, "--queries=%s/queries", folder);
    if (simulator_write(runner, LOCKSTEP_FROM_CLIENT, commands)) *end++ = commands;
    if (simulator_write(runner, INTERACTION_QUERY, queries)) *end = queries;

    pid_t pid = fork();
    if (pid == 0) simulator_execute(arguments);
    while (pid > 0 && waitpid(pid, &status, 0) < 0 && errno == EINTR) continue;

    bool has_run = pid > 0 && !(WIFEXITED(status) && WEXITSTATUS(status) == NOT_EXECUTED);
    if (has_run && status != 0) return "see its output on standard error"; /* keep the files for a replay */
    cluster_remove(folder);
    return has_run ? NULL : "lockstep-sim cannot be started; install it beside lockstep";
}
