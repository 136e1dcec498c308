/* SPDX-License-Identifier: Apache-2.0 */
/* work_program.c - runs the user's shell command for one job of `lockstep work`.
 *
 * The job is passed on standard input and in environment variables, never on the command line, so the shell does not
 * interpret its contents. The command runs in its own process group. A kill therefore reaches its children too, and
 * Ctrl-C at the terminal reaches only the worker, which lets the job finish. */
#include "cli/state/work_program.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

enum { SHELL_CANNOT_RUN = 126, SHELL_NOT_FOUND = 127 };

/* --- in the child --- */

static bool program_export(const char *prefix, struct slice name, struct slice value)
{
    char *variable; /* becomes part of the environment */
    return asprintf(&variable, "%s%.*s=%.*s", prefix, SLICE_WHOLE(name), SLICE_WHOLE(value)) >= 0 &&
           putenv(variable) == 0;
}

/* A text is exported without quotes and escapes, and a list of numbers without brackets. */
static bool program_export_field(struct slice name, struct slice value)
{
    char text[LOCKSTEP_RECORD_BYTES_MAX];
    struct scan scan = scan_of(value.data, value.size, NULL);
    return program_export("FIELD_", name,
                          scan_string(&scan, text, sizeof text) ? slice_of(text) : entity_text_bare_list(value));
}

static bool program_export_job(const struct pb_job *job)
{
    char attempt[24], why[WHY_BYTES];
    struct scan scan = scan_of(job->fields.data, job->fields.size, why);
    for (struct slice name, value; scan_any_field(&scan, &name, &value);)
        if (!program_export_field(name, value)) return false;

    snprintf(attempt, sizeof attempt, "%" PRIu32, job->attempt);
    return program_export("JOB_", slice_of("ID"), job->id) &&
           program_export("JOB_", slice_of("ATTEMPT"), slice_of(attempt)) &&
           program_export("JOB_", slice_of("ENTITY"), job->origin) &&
           program_export("JOB_", slice_of("MESSAGE"), job->message) &&
           program_export("JOB_", slice_of("FIELDS"), job->fields);
}

/* Use an in-memory file for standard input. Unlike a pipe, it cannot block if the program does not read. */
static bool program_write_input(const struct pb_job *job)
{
    int fd = memfd_create("job", MFD_CLOEXEC);
    FILE *input = fd >= 0 ? fdopen(fd, "w") : NULL;
    if (input == NULL) return false;

    fprintf(input, "%.*s", SLICE_WHOLE(job->message));
    entity_text_print_fields(input, job->fields);
    if (job->origin.size > 0) fputc('\n', input);
    fwrite(job->data.data, 1, job->data.size, input);
    return fflush(input) == 0 && lseek(fd, 0, SEEK_SET) == 0 && dup2(fd, STDIN_FILENO) >= 0;
}

/* Give the child its own process group and default signal handling, and make it die with the worker. */
static bool program_isolate(pid_t parent)
{
    if (setpgid(0, 0) != 0 || prctl(PR_SET_PDEATHSIG, SIGKILL) != 0) return false;
    if (getppid() != parent) return false; /* the worker died before prctl() */

    /* Ignored and blocked signals would survive exec(). */
    sigset_t none;
    sigemptyset(&none);
    return signal(SIGPIPE, SIG_DFL) != SIG_ERR && sigprocmask(SIG_SETMASK, &none, NULL) == 0;
}

/* Turn the forked child into the job's program. A failure uses the shell's own exit code for "cannot run", so the
 * worker handles both alike. */
static _Noreturn void program_become(const char *command, const struct pb_job *job, int output_fd, pid_t parent)
{
    if (program_isolate(parent) && dup2(output_fd, STDOUT_FILENO) >= 0 && program_write_input(job) &&
        program_export_job(job))
        execl("/bin/sh", "sh", "-c", command, (char *)NULL);

    perror("lockstep: work: /bin/sh");
    _exit(SHELL_CANNOT_RUN);
}

/* --- in the worker --- */

static void program_close_output(struct work_program *program)
{
    if (program->output_fd >= 0) close(program->output_fd);
    program->output_fd = -1;
}

void work_program_start(struct work_program *program, const char *command, const struct pb_job *job)
{
    int ends[2] = {-1, -1};
    pid_t parent = getpid();
    bool has_pipe = pipe2(ends, O_CLOEXEC) == 0 && fcntl(ends[0], F_SETFL, O_NONBLOCK) == 0;
    pid_t pid = has_pipe ? fork() : -1;
    if (pid == 0) {
        close(ends[0]); /* the pipe may have taken the last descriptor, and standard input needs one */
        program_become(command, job, ends[1], parent);
    }

    *program = (struct work_program){.pid = pid > 0 ? pid : 0, .output_fd = ends[0]};
    if (pid > 0) {
        (void)setpgid(pid, pid); /* also here, so that the group exists before a kill */
    } else {
        reason_format(program->failure, "no process could be started: %s", strerror(errno));
        program->advice = "lower --parallel, or allow more processes and open files";
        program_close_output(program);
    }
    if (ends[1] >= 0) close(ends[1]);
}

void work_program_kill(struct work_program *program, const char *why)
{
    if (program->failure[0] == 0) reason_format(program->failure, "%s", why);
    if (program->pid != 0) (void)kill(-program->pid, SIGKILL);
    program_close_output(program);
}

/* Discard output beyond the maximum answer size. Do not kill the program, which may be halfway through its job. */
static void program_read_output(struct work_program *program)
{
    char excess[65536];
    while (program->output_fd >= 0) {
        size_t capacity = LINE_BYTES_MAX - program->output_bytes;
        ssize_t bytes = capacity > 0 ? read(program->output_fd, program->output + program->output_bytes, capacity)
                                     : read(program->output_fd, excess, sizeof excess);
        if (bytes < 0) return;
        if (bytes == 0) program_close_output(program);
        if (capacity == 0) {
            program->is_truncated |= bytes > 0;
            return; /* an endless output must not keep the worker here */
        }
        program->output_bytes += (size_t)bytes;
    }
}

void work_program_advance(struct work_program *program)
{
    int status = 0;
    if (program->pid == 0) return;

    /* Reap before reading. In the other order, output written just before the exit could be missed. */
    if (waitpid(program->pid, &status, WNOHANG) == program->pid) program->pid = 0;
    program_read_output(program);
    if (program->pid != 0) return;

    program_close_output(program);
    if (program->failure[0] != 0) return;
    if (WIFSIGNALED(status)) {
        reason_format(program->failure, "the program was killed by signal %d", WTERMSIG(status));
    } else if (WEXITSTATUS(status) != 0) {
        reason_format(program->failure, "the program exited with code %d", WEXITSTATUS(status));
        if (WEXITSTATUS(status) == SHELL_CANNOT_RUN || WEXITSTATUS(status) == SHELL_NOT_FOUND)
            program->advice = "check its path and its permissions";
    }
}
