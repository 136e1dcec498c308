/* SPDX-License-Identifier: Apache-2.0 */
/* debugger.c - see debugger.h. gdb reads the plugin from the child's private copy in memory.
 *
 * The state machine runs in a child process, so starting the kit itself under gdb shows nothing useful. Instead, the
 * kit starts gdb and attaches it to the right child. A test starts many children, and the caller selects one by its
 * number in the order of loading. */
#include "kit/harness/debugger.h"

#include <inttypes.h>
#include <libgen.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <spawn.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/text.h"

static unsigned child_count, awaited_child;

bool debugger_holds(pid_t pid)
{
    char line[256];
    int tracer = 0;

    snprintf(line, sizeof line, "/proc/%d/status", (int)pid);
    FILE *status = fopen(line, "re");
    if (status == NULL) return false;

    while (fgets(line, sizeof line, status) != NULL && sscanf(line, "TracerPid: %d", &tracer) != 1) continue;
    (void)fclose(status);
    return tracer != 0;
}

_Noreturn static void debugger_give_up(const char *problem, const char *advice)
{
    fprintf(stderr, "lockstep: gdb: %s" TEXT_ADVICE_BREAK "%s\n", problem, advice);
    exit(EXIT_FAILURE);
}

/* Code in C++ or Rust needs this function of the unwinder, and code in C does not. */
static bool debugger_expects_exceptions(const struct version_file *file)
{
    static const char symbol[] = "_Unwind_Resume";
    return memmem(file->bytes, file->count, symbol, sizeof symbol) != NULL;
}

/* `machine build` records relative source paths, so gdb also searches the plugin's directory. */
static pid_t debugger_spawn(const struct child_process *child, const char *const *commands)
{
    char pid[16], path[PATH_MAX], on_exception[48];
    struct buffer arguments = {0};
    pid_t gdb;

    snprintf(pid, sizeof pid, "%d", (int)child->pid);
    strcpy(path, child->machine->path);

    /* An address also works in a stripped binary. */
    snprintf(on_exception, sizeof on_exception, "break *0x%" PRIxPTR, child->page->on_exception);

    const char *first[] = {"gdb", "-q", "-iex", "set print symbol-loading off", "-d", dirname(path), "-p", pid};
    const char *exception_pair[] = {"-ex", on_exception};
    const char *end = NULL;
    kit_append(&arguments, BYTES_OF(first));
    for (; *commands != NULL; commands++) {
        const char *pair[] = {"-ex", *commands};

        /* The last command may continue, and the caller's breakpoints get the first numbers. */
        if (commands[1] == NULL && debugger_expects_exceptions(&child->machine->file))
            kit_append(&arguments, BYTES_OF(exception_pair));
        kit_append(&arguments, BYTES_OF(pair));
    }
    kit_append(&arguments, BYTES_OF(end));

    int error = posix_spawnp(&gdb, "gdb", NULL, NULL, ITEMS(char *, arguments), environ);
    buffer_close(&arguments);
    if (error != 0) debugger_give_up(strerror(error), "install the debugger with: sudo apt install gdb");
    return gdb;
}

void debugger_attach(struct child_process *child, const char *const *commands)
{
    (void)fflush(stdout);
    child->debugger = debugger_spawn(child, commands);
    (void)signal(SIGINT, SIG_IGN); /* Ctrl-C is for gdb */

    /* Wait until gdb has attached. Otherwise the child could run past the breakpoints before they are set. */
    while (!debugger_holds(child->pid)) {
        if (waitpid(child->debugger, NULL, WNOHANG) != 0)
            debugger_give_up("ended before the state machine ran",
                             "if attaching was rejected, allow ptrace for this user");
        (void)poll(NULL, 0, 5);
    }
}

/* Write a gdb command that sets a breakpoint by line. Unlike a breakpoint by address, this stops after the function
 * has stored its arguments. */
static bool debugger_write_break(const struct machine_under_test *machine, uint32_t offset, char *to, size_t capacity)
{
    static const char plain[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.+- ";
    struct frames frames;
    machine_under_test_resolve(machine, &(struct backtrace){.offsets = {offset}}, &frames);
    if (frames.count == 0) return false;

    struct frame *outermost = &frames.of[frames.count - 1];
    const char *source = basename(outermost->file);
    snprintf(to, capacity, "break -source '%s' -line %" PRIu32, source, outermost->line);

    /* The file name comes from the plugin, and must not be able to inject a gdb command. */
    return outermost->line != 0 && source[strspn(source, plain)] == 0;
}

bool debugger_attach_to_handlers(struct child_process *child)
{
    static char breaks[CHILD_HANDLERS_MAX][sizeof(struct frame)];
    const char *commands[CHILD_HANDLERS_MAX + 2] = {0};
    size_t count = 0;

    for (size_t i = 0; i < CHILD_HANDLERS_MAX && child->page->handlers[i] != 0; i++) {
        if (!debugger_write_break(child->machine, child->page->handlers[i], breaks[i], sizeof breaks[i])) continue;
        commands[count++] = breaks[i];
    }

    commands[count] = "continue";
    if (count > 0) debugger_attach(child, commands);
    return count > 0;
}

unsigned debugger_child_count(void)
{
    return child_count;
}

void debugger_await_child(unsigned number)
{
    awaited_child = number;
}

pid_t debugger_fork_unseen(void)
{
    return debugger_holds(getpid()) ? (pid_t)syscall(SYS_clone, CLONE_UNTRACED | SIGCHLD, 0, 0, 0, 0) : fork();
}

void debugger_on_load(struct child_process *child)
{
    static const char *const commands[] = {"echo The state machine is loaded. Set breakpoints, and type `continue`.\\n",
                                           NULL};
    if (++child_count == awaited_child) debugger_attach(child, commands);
}

void debugger_on_end(struct child_process *child)
{
    if (child->debugger == 0) return;

    (void)fflush(stdout);
    (void)shutdown(child->socket, SHUT_WR); /* the child exits at end of file */
    (void)waitpid(child->debugger, NULL, 0);
    (void)signal(SIGINT, SIG_DFL);
    child->debugger = 0;
}
