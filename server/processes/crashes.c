/* SPDX-License-Identifier: Apache-2.0 */
/* crashes.c - turns the raw backtrace of a crashed state machine into function names and line numbers. Thread: loop.
 *
 * This means reading the plugin's debug information, which the loop must not wait for. A child process called the
 * resolver does the work: `lockstep --backtrace-process DATA_DIRECTORY HEX`, where HEX encodes a struct backtrace.
 *
 * One ring of recent backtraces serves as both the work queue and the cache. Entries before `resolved` have their
 * frames, and those from `resolved` to `added` are waiting. Only one resolver runs at a time. */
#include "server/processes/crashes.h"

#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/slice.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/directory/version_file.h"

#define CRASHES_PROCESS_FLAG "--backtrace-process"
enum { CRASHES_KEPT = 2 * SKIPPED_KEPT, CRASHES_FD_OUTPUT = 3 };

struct crashes {
    uv_loop_t *loop;
    struct diagnostics *log; /* NULL = closed */
    const char *directory;
    uv_process_t resolver; /* works on the crash `resolved`, if resolved < added */
    int output;            /* memfd that receives the resolver's output */
    uint64_t resolved, added;
    struct crash {
        struct backtrace backtrace;
        bool is_for_log; /* log the frames once they are resolved */
        struct frames frames;
    } ring[CRASHES_KEPT];
};

void crashes_main(int argc, char **argv)
{
    struct backtrace backtrace;
    char path[PATH_MAX];

    if (argc != 4 || strcmp(argv[1], CRASHES_PROCESS_FLAG) != 0) return;
    if (strlen(argv[3]) != 2 * sizeof backtrace ||
        !text_parse_hex(argv[3], 2 * sizeof backtrace, (uint8_t *)&backtrace))
        _exit(1);

    snprintf(path, sizeof path, "%s/" VERSION_FOLDER "/%s.so", argv[2], version_hex(&backtrace.file).text);
    backtrace_resolve(&backtrace, open(path, O_RDONLY), CRASHES_FD_OUTPUT);
}

static void crashes_log_frames(struct diagnostics *log, const struct frames *frames)
{
    char text[FRAMES_TEXT_BYTES] = "";
    frames_append(frames, "\n", text, sizeof text);

    /* Every frame is preceded by a newline, so skip the first one. */
    for (struct slice rest = slice_of(text + 1); rest.size > 0;) {
        const struct slice line = slice_split(&rest, '\n');
        diagnostics_format(log, NODE_LOG_WARN, NODE_MODULE_BACKTRACE, "%.*s", (int)line.size, line.data);
    }
}

static void crashes_start_resolver(struct crashes *all);

/* Collect the resolver's output, and start the next resolver. This waits for the close callback because the handle
 * is reused. */
static void crashes_resolver_closed(uv_handle_t *handle)
{
    struct crashes *all = handle->data;
    struct crash *crash = &all->ring[all->resolved++ % CRASHES_KEPT];
    backtrace_read(&crash->backtrace, all->output, &crash->frames);
    if (all->output >= 0) (void)close(all->output);

    /* crashes_close() was called while this resolver was running, and left the cleanup to this callback. */
    if (all->log == NULL) {
        free(all);
        return;
    }

    if (crash->is_for_log) crashes_log_frames(all->log, &crash->frames);
    if (all->resolved < all->added) crashes_start_resolver(all);
}

static void crashes_resolver_exited(uv_process_t *handle, int64_t status, int signal)
{
    (void)status, (void)signal;
    uv_close((uv_handle_t *)handle, crashes_resolver_closed);
}

/* Start a resolver for the oldest unresolved backtrace. */
static void crashes_start_resolver(struct crashes *all)
{
    char name[] = "lockstep", flag[] = CRASHES_PROCESS_FLAG, hex[2 * sizeof(struct backtrace) + 1];
    char *arguments[] = {name, flag, (char *)(uintptr_t)all->directory, hex, NULL};
    *text_write_hex(hex, &all->ring[all->resolved % CRASHES_KEPT].backtrace, sizeof(struct backtrace)) = 0;

    all->output = memfd_create("lockstep-backtrace", MFD_CLOEXEC);
    uv_stdio_container_t descriptors[] = {[CRASHES_FD_OUTPUT] = {.flags = UV_INHERIT_FD, .data.fd = all->output}};
    const uv_process_options_t options = {.exit_cb = crashes_resolver_exited,
                                          .file = "/proc/self/exe",
                                          .args = arguments,
                                          .stdio_count = CRASHES_FD_OUTPUT + 1,
                                          .stdio = descriptors};

    all->resolver.data = all;

    /* A failed spawn counts as a resolver without output, so that the queue keeps moving. */
    if (uv_spawn(all->loop, &all->resolver, &options) != 0) crashes_resolver_exited(&all->resolver, 0, 0);
}

/* Queue a backtrace for resolution, unless the ring is full of unresolved ones. */
static void crashes_add(struct crashes *all, const char *directory, const struct backtrace *backtrace, bool is_for_log)
{
    if (all->added - all->resolved == CRASHES_KEPT) return;

    all->directory = directory;
    all->ring[all->added++ % CRASHES_KEPT] = (struct crash){.backtrace = *backtrace, .is_for_log = is_for_log};
    if (all->added - all->resolved == 1) crashes_start_resolver(all);
}

void crashes_log_backtrace(struct crashes *all, const char *directory, const struct backtrace *backtrace)
{
    crashes_add(all, directory, backtrace, true);
}

const struct frames *crashes_find_backtrace(struct crashes *all, const char *directory,
                                            const struct backtrace *backtrace)
{
    const uint64_t oldest = all->added > CRASHES_KEPT ? all->added - CRASHES_KEPT : 0;

    for (uint64_t i = oldest; i < all->added; i++) {
        const struct crash *crash = &all->ring[i % CRASHES_KEPT];
        if (memcmp(&crash->backtrace, backtrace, sizeof *backtrace) == 0)
            return i < all->resolved ? &crash->frames : NULL;
    }

    /* The backtrace is not in the cache. Queue it, so that a later call finds the frames. */
    crashes_add(all, directory, backtrace, false);
    return NULL;
}

int crashes_open(uv_loop_t *loop, struct diagnostics *log, struct crashes **ret)
{
    struct crashes *all = calloc(1, sizeof *all);
    if (all == NULL) return LOCKSTEP_ENOMEM;

    all->loop = loop;
    all->log = log;
    *ret = all;
    return 0;
}

void crashes_close(struct crashes *all)
{
    if (all == NULL || all->resolved == all->added) {
        free(all);
        return;
    }

    /* libuv still uses the resolver's handle, so crashes_resolver_closed() frees the struct. */
    all->log = NULL;
    if (!uv_is_closing((uv_handle_t *)&all->resolver)) (void)uv_process_kill(&all->resolver, SIGKILL);
}

/* --- core dumps. Source: core(5) --- */

/* Read the line of a file in /proc. The text stays unchanged if that fails. */
static void crashes_read_setting(const char *path, char text[256])
{
    FILE *file = fopen(path, "re");
    if (file == NULL) return;
    (void)!fscanf(file, "%255[^\n]", text);
    (void)fclose(file);
}

void crashes_log_dump(struct diagnostics *log, int pid)
{
    char pattern[256] = "core", uses_pid[256] = "0", program[PATH_MAX] = "", path[PATH_MAX] = "";

    crashes_read_setting("/proc/sys/kernel/core_pattern", pattern);
    crashes_read_setting("/proc/sys/kernel/core_uses_pid", uses_pid);

    /* The kernel passes the dump to a program or a socket, so there is no path to report. */
    if (pattern[0] == '|' || pattern[0] == '@') {
        diagnostics_format(
            log, NODE_LOG_WARN, "core",
            "the state machine's core dump goes to %.*s; with systemd-coredump, run: coredumpctl debug %d",
            (int)strcspn(pattern + 1, " "), pattern + 1, pid);
        return;
    }

    /* Expand the pattern as the kernel does. */
    if (uses_pid[0] != '0' && strstr(pattern, "%p") == NULL) text_append(pattern, sizeof pattern, ".%%p");
    if (pattern[0] != '/' && getcwd(path, sizeof path) != NULL) text_append(path, sizeof path, "/");

    for (const char *at = pattern; *at != 0; at++) {
        if (at[0] != '%' || at[1] == 0) {
            text_append(path, sizeof path, "%c", *at);
            continue;
        }

        /* Only the pid is known here. Other specifiers become a wildcard for the user's shell. */
        at++;
        if (*at == 'p')
            text_append(path, sizeof path, "%d", pid);
        else
            text_append(path, sizeof path, "*");
    }

    /* A wildcard must stay outside the quotes. */
    char core[sizeof path] = "";
    char parts[sizeof path];
    strcpy(parts, path);
    for (char *rest = parts; rest != NULL;) {
        const char *part = strsep(&rest, "*");
        text_append(core, sizeof core, "%s%s", part[0] != 0 ? text_shell_word(part).text : "", rest != NULL ? "*" : "");
    }

    (void)!readlink("/proc/self/exe", program, sizeof program - 1);
    diagnostics_format(log, NODE_LOG_WARN, "core", "the state machine's core dump goes to %s; run: gdb %s %s", path,
                       text_shell_word(program).text, core);
}
