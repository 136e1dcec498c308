/* SPDX-License-Identifier: Apache-2.0 */
/* reload.c - see reload.h.
 *
 *   IDLE ── a save ──> BUILDING ──> BUILT ──> UPGRADING ──> IDLE
 *
 * `machine build` and `machine upgrade` do the work, as child processes, so that the caller keeps supervising its
 * nodes. A save during a build cancels that build, which may have read a mix of old and new files. A save during an
 * upgrade waits for it. A plugin from the user's own build is copied instead of built. */
#include "cli/local/reload.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/output.h"
#include "cli/local/inputs.h"
#include "statemachine/runner/loader/confinement.h"
#include "statemachine/runner/loader/elf_file.h"
#include "statemachine/runner/loader/plugin.h"

#define SETTLE_NS (RELOAD_POLL_MS * UINT64_C(1000000) / 2) /* without a change: editors save in several steps */
#define RETRY_NS  UINT64_C(1000000000)                     /* after an upgrade that has found no leader */

enum { RELOAD_PATH_BYTES = PATH_MAX + 32, RELOAD_TEXT_BYTES = 8192 };

enum reload_state { RELOAD_IDLE, RELOAD_BUILDING, RELOAD_BUILT, RELOAD_UPGRADING };

struct reload {
    const struct cli *cli;
    struct reload_options options;
    bool is_plugin; /* the source is a .so file */

    int lock;                           /* of the directory `watch` */
    char accepted[RELOAD_PATH_BYTES];   /* the newest plugin that the cluster has accepted */
    char candidate[RELOAD_PATH_BYTES];  /* the newest build */
    char scratch[RELOAD_PATH_BYTES];    /* what build.sh keeps between builds */
    char input_list[RELOAD_PATH_BYTES]; /* in there */

    struct inputs inputs;
    bool has_failed;       /* the last build */
    uint32_t nearby_stamp; /* when it began */
    uint64_t saved_ns;     /* when a change was last seen */
    bool is_outdated;      /* no build has begun since */

    enum reload_state state;
    pid_t child; /* 0 = none */
    uint64_t began_ns, began_wall_ns, retry_ns;
    int messages;                  /* a memfd for the upgrade's standard error */
    char notes[RELOAD_TEXT_BYTES]; /* what the last successful upgrade wrote there */
};

__attribute__((format(printf, 3, 4))) static void reload_report(const struct reload *r, const char *event,
                                                                const char *format, ...)
{
    char text[RELOAD_TEXT_BYTES];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    if (r->cli->json)
        output_print(OUTPUT(LocalWatch, .event = event, .text = text));
    else
        puts(text);
    fflush(stdout);
}

/* --- building --- */

static void reload_build_end(struct reload *r, bool has_succeeded)
{
    r->has_failed = !has_succeeded;
    r->state = has_succeeded ? RELOAD_BUILT : RELOAD_IDLE;
    if (r->has_failed)
        reload_report(r, "failed", "the build failed, so nothing has changed; waiting for the next save");
}

/* Whether a process has the file open for writing. The kernel then grants no read lease. */
static bool reload_has_writer(const char *path)
{
    int fd = open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0) return false;

    (void)fcntl(fd, F_SETSIG, SIGURG); /* a writer that came now would otherwise terminate us with SIGIO */
    bool has_writer = fcntl(fd, F_SETLEASE, F_RDLCK) != 0 && errno == EAGAIN;
    close(fd);
    return has_writer;
}

/* Copy the user's plugin if it is complete, because their next build may overwrite it at any time. */
static bool reload_copy(const struct reload *r)
{
    struct plugin_file plugin;
    char why[RELOAD_TEXT_BYTES];
    if (plugin_describe(r->options.source, confinement_is_wanted(), &plugin, why, sizeof why) != 0) {
        cli_complain("local", why, NULL);
        return false;
    }

    const bool is_truncated = elf_is_truncated(&plugin.file);
    FILE *file = is_truncated ? NULL : fopen(r->candidate, "we");
    bool is_copied = file != NULL && fwrite(plugin.file.bytes, plugin.file.count, 1, file) == 1;
    if (file != NULL && fclose(file) != 0) is_copied = false;

    if (is_truncated)
        cli_complain(r->options.source, "the file is incomplete", "build it again");
    else if (!is_copied)
        cli_complain(r->candidate, strerror(errno), "check the disk");

    free(plugin.file.bytes);
    return is_copied;
}

static void reload_build_begin(struct reload *r)
{
    const struct reload_options *o = &r->options;
    r->is_outdated = false;
    r->began_ns = r->saved_ns;
    r->began_wall_ns = cli_wall_ns();
    reload_report(r, "building", "%s %s", r->is_plugin ? "loading" : "building", o->source);
    if (r->is_plugin) {
        reload_build_end(r, reload_copy(r));
        return;
    }

    const char *words[RELOAD_SOURCES_MAX + 16] = {"lockstep", "machine", "build", "--out", r->candidate, o->source};
    const char **end = words;
    while (*end != NULL) end++;
    for (int i = 0; i < r->cli->word_count; i++) *end++ = r->cli->words[i];
    if (o->is_native) *end++ = "--native";
    if (o->flags != NULL) {
        *end++ = "--flags";
        *end++ = o->flags;
    }

    r->nearby_stamp = inputs_stamp_nearby(&r->inputs);
    r->state = RELOAD_BUILDING;
    r->child = cluster_spawn(words, STDERR_FILENO);
    if (r->child == 0) reload_build_end(r, false);
}

static void reload_build_exited(struct reload *r, int code)
{
    /* New inputs bring new directories into the stamp. That must neither count as a change, nor hide one. */
    const uint32_t before = code != EXIT_OK ? inputs_stamp_nearby(&r->inputs) : 0;
    inputs_add_listed(&r->inputs, r->input_list, r->began_wall_ns);
    if (code != EXIT_OK) r->nearby_stamp += inputs_stamp_nearby(&r->inputs) - before;

    reload_build_end(r, code == EXIT_OK);
}

/* Terminate the child with its compilers. Their temporary files are in r->scratch. */
static void reload_cancel(struct reload *r)
{
    if (r->child != 0) {
        kill(-r->child, SIGKILL);
        (void)waitpid(r->child, NULL, 0);
    }
    r->child = 0;
    r->state = RELOAD_IDLE;
}

/* --- upgrading --- */

/* Nobody else depends on this cluster, so a pause, or a new version without convert(), is confirmed in advance. */
static void reload_upgrade_begin(struct reload *r, const struct local_cluster *cluster)
{
    const char *words[] = {"lockstep",  "machine",          "upgrade",   r->candidate, "--to",     cluster->endpoints,
                           "--confirm", r->options.cluster, "--timeout", "2m",         "--detach", NULL};
    (void)!ftruncate(r->messages, 0);
    (void)lseek(r->messages, 0, SEEK_SET);

    r->child = cluster_spawn(words, r->messages);
    if (r->child != 0) r->state = RELOAD_UPGRADING;
}

static void reload_accept(struct reload *r)
{
    if (rename(r->candidate, r->accepted) != 0) cli_complain(r->accepted, strerror(errno), "check the disk");
    r->state = RELOAD_IDLE;
}

static void reload_upgrade_exited(struct reload *r, int code)
{
    /* An error comes last. Notes and warnings are usually those of the last save, and are then left out. */
    char text[RELOAD_TEXT_BYTES] = "";
    const off_t surplus_bytes = lseek(r->messages, 0, SEEK_END) - (RELOAD_TEXT_BYTES - 1);
    (void)!pread(r->messages, text, sizeof text - 1, surplus_bytes > 0 ? surplus_bytes : 0);
    for (struct slice rest = slice_of(text); rest.size > 0;) {
        const struct slice line = slice_split(&rest, '\n');
        if (memmem(r->notes, strlen(r->notes), line.data, line.size) == NULL)
            fprintf(stderr, "%.*s\n", (int)line.size, line.data);
    }

    if (code == EXIT_OK) {
        strcpy(r->notes, text);
        reload_accept(r);
        reload_report(r, "active", "the new version is active after %s", show_duration(cli_now_ns() - r->began_ns));
    } else if (code == EXIT_NOT_READY || code == EXIT_UNREACHABLE || code == EXIT_UNKNOWN) {
        r->state = RELOAD_BUILT;
        r->retry_ns = cli_now_ns() + RETRY_NS;
    } else {
        r->state = RELOAD_IDLE;
        reload_report(r, "rejected",
                      "the upgrade to %s/watch/%s failed; save again, or start without data in another --dir",
                      r->options.directory, basename(r->candidate));
    }
}

/* --- the loop --- */

static void reload_reap(struct reload *r)
{
    int status;
    if (r->child == 0 || waitpid(r->child, &status, WNOHANG) != r->child) return;

    const int code = WIFEXITED(status) ? WEXITSTATUS(status) : EXIT_FAILED;
    r->child = 0;
    if (r->state == RELOAD_BUILDING)
        reload_build_exited(r, code);
    else
        reload_upgrade_exited(r, code);
}

static void reload_notice_save(struct reload *r)
{
    const bool looks_nearby = r->has_failed && !r->is_plugin;
    if (!inputs_poll(&r->inputs) && (!looks_nearby || inputs_stamp_nearby(&r->inputs) == r->nearby_stamp)) return;

    r->saved_ns = cli_now_ns();
    r->is_outdated = true;
    r->has_failed = false;
    if (r->state != RELOAD_UPGRADING) reload_cancel(r);
}

bool reload_step(struct reload *r, const struct local_cluster *cluster)
{
    reload_reap(r);
    reload_notice_save(r);

    const bool is_due = r->is_outdated && r->child == 0 && cli_now_ns() - r->saved_ns >= SETTLE_NS;
    if (is_due && !(r->is_plugin && reload_has_writer(r->options.source))) {
        reload_build_begin(r);
        reload_notice_save(r); /* a plugin may have changed while it was copied */
    }

    if (r->state != RELOAD_BUILT || r->is_outdated || cli_now_ns() < r->retry_ns) return false;
    if (cluster != NULL)
        reload_upgrade_begin(r, cluster);
    else
        reload_accept(r);
    return true;
}

const char *reload_plugin(const struct reload *r)
{
    return r->accepted;
}

/* Reject mistakes that no save could fix. A plugin may be missing, because its first build may be yet to come. */
static int reload_check_sources(const struct reload *r)
{
    const struct cli *cli = r->cli;
    if (r->is_plugin && (cli->word_count > 0 || r->options.flags != NULL || r->options.is_native))
        return cli_fail(cli, EXIT_USAGE, "local", "omit further sources, --flags and --native", "%s is already built",
                        r->options.source);

    for (int i = 0; !r->is_plugin && i <= cli->word_count; i++) {
        const char *source = i == 0 ? r->options.source : cli->words[i - 1];
        struct stat about;
        if (stat(source, &about) != 0 || !S_ISREG(about.st_mode))
            return cli_fail(cli, EXIT_USAGE, "local", "name the sources as for 'lockstep machine build', or a .so file",
                            "there is no file %s", source);
    }
    return EXIT_OK;
}

static int reload_make_directory(struct reload *r)
{
    char relative[RELOAD_PATH_BYTES], directory[PATH_MAX];
    snprintf(relative, sizeof relative, "%s/watch", r->options.directory);
    (void)mkdir(r->options.directory, 0777);
    if ((mkdir(relative, 0777) != 0 && errno != EEXIST) || realpath(relative, directory) == NULL)
        return cli_fail(r->cli, EXIT_USAGE, "local", "name another one with --dir", "directory %s: %s",
                        r->options.directory, strerror(errno));

    r->lock = open(directory, O_RDONLY | O_CLOEXEC);
    const bool is_locked = r->lock >= 0 && flock(r->lock, LOCK_EX | LOCK_NB) == 0;
    if (!is_locked && errno != EWOULDBLOCK)
        return cli_fail(r->cli, EXIT_FAILED, "local", "name another one with --dir",
                        "directory %s cannot be locked: %s", r->options.directory, strerror(errno));
    if (!is_locked)
        return cli_fail(r->cli, EXIT_USAGE, "local", "stop that process first",
                        "%s is in use by another 'lockstep local'", r->options.directory);

    snprintf(r->accepted, sizeof r->accepted, "%s/machine.so", directory);
    snprintf(r->candidate, sizeof r->candidate, "%s/next.so", directory);
    snprintf(r->scratch, sizeof r->scratch, "%s/lockstep-build", directory);
    snprintf(r->input_list, sizeof r->input_list, "%s/lockstep-build/inputs", directory);

    /* An earlier run may have had other flags or compilers. */
    cluster_remove(r->scratch);
    r->messages = memfd_create("upgrade", MFD_CLOEXEC);
    if (r->messages < 0 || mkdir(r->scratch, 0777) != 0 || setenv(BUILD_SCRATCH_VARIABLE, r->scratch, 1) != 0)
        return cli_fail(r->cli, EXIT_FAILED, r->scratch, "", "%s", strerror(errno));
    return EXIT_OK;
}

int reload_open(const struct cli *cli, const struct reload_options *options, struct reload **ret)
{
    struct reload *r = malloc(sizeof *r);
    if (r == NULL) return cli_fail(cli, EXIT_FAILED, "local", "free some memory", "out of memory");

    const char *extension = strrchr(options->source, '.');
    *r = (struct reload){.cli = cli,
                         .options = *options,
                         .is_plugin = extension != NULL && strcmp(extension, ".so") == 0,
                         .lock = -1,
                         .messages = -1,
                         .saved_ns = cli_now_ns(),
                         .is_outdated = true};

    int code = reload_check_sources(r);
    if (code == EXIT_OK) code = reload_make_directory(r);
    if (code != EXIT_OK) {
        reload_close(r);
        return code;
    }

    inputs_add(&r->inputs, options->source, UINT64_MAX);
    for (int i = 0; i < cli->word_count; i++) inputs_add(&r->inputs, cli->words[i], UINT64_MAX);
    *ret = r;
    return EXIT_OK;
}

void reload_close(struct reload *r)
{
    if (r == NULL) return;

    reload_cancel(r);
    if (r->scratch[0] != 0) cluster_remove(r->scratch);
    if (r->messages >= 0) close(r->messages);
    if (r->lock >= 0) close(r->lock);
    inputs_close(&r->inputs);
    free(r);
}
