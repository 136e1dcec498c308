/* SPDX-License-Identifier: Apache-2.0 */
/* build.c - `lockstep machine build`: unpacks the embedded SDK into a temporary directory, and lets sdk/build.sh run
 * the compilers. An existing plugin is replaced only if a node could load the new one.
 * Thread: main. */
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <spawn.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/common/cli.h"
#include "kit/harness/child_process.h"
#include "cli/kit/embedded.h"
#include "cli/local/local_cluster.h"
#include "cli/common/output.h"
#include "statemachine/runner/loader/confinement.h"
#include "statemachine/runner/loader/elf_file.h"
#include "statemachine/runner/loader/plugin.h"

enum { FLAG_NATIVE, FLAG_OUT, FLAG_FLAGS };
enum { SOURCES_MAX = 256, PATH_BYTES = PATH_MAX + 64, SCRIPT_ARGUMENTS = 5 };

#define BUILD_FAIL(cli, code, ...) cli_fail(cli, code, "machine build", "", __VA_ARGS__)

/* Create a file with these bytes. Fails if the file exists. */
static bool build_write(const char *path, const void *bytes, size_t count)
{
    FILE *file = fopen(path, "wxe");
    if (file == NULL) return false;
    bool is_written = fwrite(bytes, 1, count, file) == count;
    return fclose(file) == 0 && is_written;
}

/* Write the embedded headers, runtimes and build script into the temporary directory. */
static int build_unpack(const struct cli *cli, const char *folder)
{
    char path[PATH_BYTES];
    for (const struct embedded_file *file = embedded_build_files; file->name != NULL; file++) {
        snprintf(path, sizeof path, "%s/%s", folder, file->folder);
        (void)mkdir(path, 0700);

        snprintf(path, sizeof path, "%s/%s/%s", folder, file->folder, file->name);
        if (!build_write(path, file->text, file->bytes))
            return BUILD_FAIL(cli, EXIT_FAILED, "%s: %s; set TMPDIR to another directory", path, strerror(errno));
    }

    /* For a service, build.sh calls back into this binary (descriptor_filter.h), which may not be in $PATH. */
    char binary[PATH_MAX];
    snprintf(path, sizeof path, "%s/sdk/lockstep", folder);
    if (realpath("/proc/self/exe", binary) == NULL || symlink(binary, path) != 0)
        return BUILD_FAIL(cli, EXIT_FAILED, "cannot link %s to this binary: %s", path, strerror(errno));
    return EXIT_OK;
}

/* Report why build.sh failed. For a usage error, the script leaves a message in the file `why`. */
static int build_explain(const struct cli *cli, const char *folder, int status)
{
    char path[PATH_BYTES], why[1024];
    snprintf(path, sizeof path, "%s/why", folder);
    FILE *file = fopen(path, "re");
    bool has_reason = file != NULL && fgets(why, sizeof why, file) != NULL;
    if (file != NULL) (void)fclose(file);

    if (has_reason) return BUILD_FAIL(cli, EXIT_USAGE, "%s", why);
    if (WIFSIGNALED(status)) return BUILD_FAIL(cli, EXIT_FAILED, "interrupted");
    return BUILD_FAIL(cli, EXIT_FAILED, "the compiler has failed; see its messages above");
}

/* Run build.sh, which leaves the plugin in the temporary directory as machine.so. */
static int build_compile(const struct cli *cli, const char *folder)
{
    char script[PATH_BYTES];
    snprintf(script, sizeof script, "%s/sdk/build.sh", folder);
    const char *mode = cli->values[FLAG_NATIVE] != NULL ? "native" : "auto";
    const char *flags = cli->values[FLAG_FLAGS] != NULL ? cli->values[FLAG_FLAGS] : "";
    const char *argv[SCRIPT_ARGUMENTS + SOURCES_MAX + 1] = {"sh", script, folder, mode, flags};
    memcpy(argv + SCRIPT_ARGUMENTS, cli->words, (size_t)cli->word_count * sizeof *argv);

    pid_t pid;
    int status = -1;
    int error = posix_spawn(&pid, "/bin/sh", NULL, NULL, (char *const *)argv, environ);
    if (error != 0) return BUILD_FAIL(cli, EXIT_FAILED, "/bin/sh cannot be started: %s", strerror(error));

    /* Ctrl-C terminates the compilers. This process must survive, to remove the temporary directory. */
    (void)signal(SIGINT, SIG_IGN);
    while (waitpid(pid, &status, 0) < 0 && errno == EINTR) continue;
    (void)signal(SIGINT, SIG_DFL);
    return status == 0 ? EXIT_OK : build_explain(cli, folder, status);
}

static void build_print(const struct cli *cli, const char *out, const struct plugin_file *plugin, bool is_sandboxed)
{
    struct version_hex id = version_hex(&plugin->file.id);
    if (!cli->json) {
        printf("built %s: %s %s (%.12s), %s\n", out, plugin->name, plugin->version, id.text,
               is_sandboxed ? "in the sandbox" : "native");
        return;
    }
    output_print(OUTPUT(Built, .file = out, .machine = plugin->name, .version = plugin->version, .sha256 = id.text,
                        .sandbox = is_sandboxed));
}

/* Load the result in another process. plugin_describe() only forks, so a sanitizer build needs a child process of the
 * kit, which starts with the sanitizer's runtime. The caller frees ret->file.bytes. */
static bool build_describe(const char *path, struct plugin_file *ret, char *why, size_t why_capacity)
{
    static struct machine_under_test machine = {.call_timeout_ns = LOCKSTEP_SECONDS(30)}; /* large */
    if (plugin_read(path, &machine.file, why, why_capacity) != 0) return false;

    struct elf_name runtime;
    if (!elf_needs_preload(&machine.file, &runtime)) {
        free(machine.file.bytes);
        return plugin_describe(path, confinement_is_wanted(), ret, why, why_capacity) == 0;
    }

    snprintf(machine.path, sizeof machine.path, "%.*s", PATH_MAX - 1, path);
    bool is_loaded = machine_under_test_describe(&machine, why, why_capacity);
    if (is_loaded) {
        *ret = (struct plugin_file){.file = machine.file, .linkage = machine.info.linkage};
        strcpy(ret->name, machine.info.name);
        strcpy(ret->version, machine.info.version);
        machine.file.bytes = NULL;
    }
    machine_under_test_close(&machine);
    return is_loaded;
}

/* protoc may accept more than the protobuf library with which nodes and the kit read a service's descriptors. */
static int build_check_descriptors(const struct cli *cli, const char *folder)
{
    char path[PATH_BYTES], why[TRANSCODE_WHY_BYTES];
    struct version_file set;
    snprintf(path, sizeof path, "%s/descriptors", folder);
    if (plugin_read(path, &set, why, sizeof why) != 0) return EXIT_OK; /* there is no service */

    /* A build does not need the module, and its absence says nothing about the descriptors. */
    struct transcoder *transcoder = NULL;
    const struct slice descriptors = slice_of_bytes(set.bytes, set.count);
    const int rc = transcode_module_load(why) != NULL ? json_process_module.open(descriptors, &transcoder, why) : 0;
    json_process_module.close(transcoder);
    free(set.bytes);
    if (rc != LOCKSTEP_EINVAL) return EXIT_OK;

    return BUILD_FAIL(cli, EXIT_USAGE, "nodes cannot read the .proto files: %s; use only proto2 or proto3, no edition",
                      why);
}

/* Check the result as a node would, and put the result into its place.
 * out  NULL = name the file after the state machine */
static int build_install(const struct cli *cli, const char *folder, const char *out)
{
    char path[PATH_BYTES], why[PATH_BYTES + 1024];
    struct plugin_file plugin;
    snprintf(path, sizeof path, "%s/machine.so", folder);
    if (!build_describe(path, &plugin, why, sizeof why)) {
        const char *named = strstr(why, path); /* the temporary path means nothing to the user */
        const char *shown = out != NULL ? out : cli->words[0];
        return BUILD_FAIL(cli, EXIT_USAGE, "%s%s", named == NULL ? "" : shown,
                          named != NULL ? named + strlen(path) : why);
    }

    /* Reject a plugin that loads only because this binary's libraries happen to define its missing symbols. Another
     * build of the server might not have them. */
    const char *borrowed = plugin.linkage.symbols[LINKAGE_BORROWED];
    if (borrowed[0] != 0) {
        free(plugin.file.bytes);
        return BUILD_FAIL(cli, EXIT_USAGE,
                          "the state machine " LINKAGE_BORROWED_TEXT
                          " (%s); also name the static library (.a) that defines them",
                          borrowed);
    }

    snprintf(path, sizeof path, "%s/guest.wasm", folder);
    bool is_sandboxed = access(path, F_OK) == 0;

    char named_out[sizeof plugin.name + sizeof ".so"];
    snprintf(named_out, sizeof named_out, "%s.so", plugin.name);
    if (out == NULL) out = named_out;

    /* Write and rename, so that a failure never leaves a partial plugin. */
    int code = EXIT_OK;
    snprintf(path, sizeof path, "%s.%d", out, (int)getpid());
    if (build_write(path, plugin.file.bytes, plugin.file.count) && rename(path, out) == 0) {
        build_print(cli, out, &plugin, is_sandboxed);
    } else {
        code = BUILD_FAIL(cli, EXIT_FAILED, "%s cannot be written: %s; name another file with --out", out,
                          strerror(errno));
        (void)unlink(path);
    }

    free((void *)plugin.file.bytes);
    return code;
}

static int machine_build_run(struct cli *cli)
{
    char folder[PATH_MAX], default_out[PATH_MAX], why[CLUSTER_WHY_BYTES_MAX];
    const char *name = basename(cli->words[0]), *ending = strrchr(name, '.');
    snprintf(default_out, sizeof default_out, "%.*s.so", ending != NULL ? (int)(ending - name) : NAME_MAX, name);
    const char *out = cli->values[FLAG_OUT] != NULL ? cli->values[FLAG_OUT] : default_out;
    ending = strrchr(out, '.');
    if (ending == NULL || strcmp(ending, ".so") != 0)
        return BUILD_FAIL(cli, EXIT_USAGE, "--out needs a name that ends in .so");
    if (out == default_out && strcmp(name, "Cargo.toml") == 0) out = NULL;

    if (cluster_temporary(getenv(BUILD_SCRATCH_VARIABLE), "build", folder, sizeof folder, why) != 0)
        return BUILD_FAIL(cli, EXIT_FAILED, "%s cannot be created; set TMPDIR to another directory", folder);

    int code = build_unpack(cli, folder);
    if (code == EXIT_OK) code = build_compile(cli, folder);
    if (code == EXIT_OK) code = build_check_descriptors(cli, folder);
    if (code == EXIT_OK) code = build_install(cli, folder, out);

    cluster_remove(folder);
    return code;
}

static const struct cli_flag build_flags[] = {
    [FLAG_NATIVE] = {"native", NULL,
                     WITH_ENTITIES("build entities without the sandbox, as for a debugger",
                                   "the default; has no effect")},
    [FLAG_OUT] = {"out", "FILE.so", "the output file (default: the first source's name with .so)"},
    [FLAG_FLAGS] = {"flags", "FLAG...", "more flags for the compiler, such as \"-Iinclude -DLIMIT=5\""},
    {0},
};

const struct command command_machine_build = {
    .name = "machine build",
    .group = HELP_GROUP_DEVELOP,
    .words = "SOURCE...",
    .words_max = SOURCES_MAX,
    /* clang-format off */
    .text = "compile a state machine" WITH_ENTITIES(" or entities", "") " to a .so file",
    .details =
        "Sources are C (.c) or C++ (.cpp, .cc)" WITH_ENTITIES("; entities may also be in Rust (.rs)", "")
        ". lockstep's headers are part\n"
        "of this binary. A managed or plain state machine is built natively, and needs only cc or c++.\n"
        "Static libraries (.a) may follow the sources, in any order. Their symbols are bound within the result.\n"
        "For a Cargo project, name its Cargo.toml. The output is then named after the state machine.\n"
        WITH_GO(
        "For Go, name one .go file of the package main, and its .proto files. The build writes their code and the\n"
        "package lockstep into the module, and checks the source for nondeterminism. --flags go to cargo or go.\n",
        "")
        WITH_TYPESCRIPT(
        "A state machine in TypeScript is one .ts file with its imports, and also needs Node.js and its npm project.\n",
        "")
        "For a service, also name its .proto files: the sources can then include descriptors.inc, and NAME.pb-c.h\n"
        "for protobuf-c or NAME.pb.h for protobuf's C++ library. A -IDIR in --flags also counts for imports.\n"
        WITH_ENTITIES(
        "Entities are built for the sandbox, in which a wild pointer or an endless loop costs only one message.\n", "")
        "Builds are reproducible with the same sources and compilers. Nodes need no compiler to run the result.\n",
    /* clang-format on */
    .flags = build_flags,
    .run = machine_build_run,
};
