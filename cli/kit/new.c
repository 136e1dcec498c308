/* SPDX-License-Identifier: Apache-2.0 */
/* new.c - `machine new`: creates a project from the embedded templates, and prints the commands to try next.
 * examples/templates/README.md lists the placeholders. Existing files are never overwritten.
 * Thread: main. */
#include <ctype.h>
#include <errno.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/common/cli.h"
#include "cli/common/output.h"
#include "cli/kit/embedded.h"
#include "kit/harness/message.h"
#include "statemachine/records/address.h"

/* The flags before FLAG_CPP select a starter. */
enum { FLAG_ENTITIES, FLAG_GO, FLAG_PLAIN, FLAG_SERVICE, FLAG_SQL, FLAG_TYPESCRIPT, FLAG_RUST, FLAG_CPP };
enum {
    STARTER_FILES_MAX = 6,
    STARTER_DIRECTORIES_MAX = 2,
    STARTER_STEPS = 6,
    FILE_NAME_BYTES = 2 * LOCKSTEP_WORD_BYTES
};

struct starter_step {
    const char *command, *comment;
};

/* A subdirectory of a project, whose files are written as they are. */
struct starter_directory {
    const char *path, *description;
    const struct embedded_file *files;
};

static const struct starter_directory package_directory = {"lockstep-machine", "the library", embedded_package};
static const struct starter_directory crate_directory = {"lockstep-state", "the crate", embedded_crate};
static const struct starter_directory channel_directory = {"channel", "the gRPC channel for your clients",
                                                           embedded_channels};

/* A kind of project. Every template that ends in .c has a counterpart that ends in .cpp. An extension brings its own
 * templates; without them, the parser rejects its flag. */
struct starter {
    bool flags[FLAG_CPP];
    const char *templates[STARTER_FILES_MAX + 1]; /* NAME or DIRECTORY/NAME; ends with NULL */
    const struct starter_directory *directories[STARTER_DIRECTORIES_MAX + 1]; /* ends with NULL */
    struct starter_step steps[STARTER_STEPS];
};

struct project {
    const struct starter *starter;
    const char *name;
    bool is_cpp;

    /* The files that have been written so far. */
    char paths[STARTER_FILES_MAX][FILE_NAME_BYTES];
    size_t path_count;
    size_t directory_count;

    struct buffer scratch; /* for project_expand() */
};

/* clang-format off */
#define STEP_TEST  {"machine test NAME.so NAME.txt", "check for crashes and nondeterminism"}
#define STEP_WATCH(sources) {"local --dir NAME-data --watch " sources, "start three nodes; each save upgrades them"}
#define STEP_LOCAL STEP_WATCH("NAME.c")

static const struct starter starters[] = {
    {
        .templates = {"managed.c", "managed.txt"},
        .steps = {
            {"machine build NAME.c", "build NAME.so"},
            {"machine run NAME.so", "open a prompt; try `hold 7 for ada`, `? list`, `+ 10s`"},
            STEP_TEST,
            STEP_LOCAL,
            {"propose hold 7 for ada", "in a second terminal: send a command"},
            {"query list", "list the seats; a hold expires after ten seconds"},
        },
    },
    {
        .flags = {[FLAG_SQL] = true},
        .templates = {"sql.c", "managed.txt"},
        .steps = {
            {"machine build NAME.c", "build NAME.so"},
            {"machine run NAME.so", "open a prompt; try `hold 7 for ada`, `? list`, `+ 10s`"},
            STEP_TEST,
            STEP_LOCAL,
            {"propose hold 7 for ada", "in a second terminal: send a command"},
            {"query list", "list the seats; a hold expires after ten seconds"},
        },
    },
    {
        .flags = {[FLAG_SERVICE] = true},
        .templates = {"bank.proto", "bank.c", "bank.txt", "Makefile"},
        .directories = {&channel_directory},
        .steps = {
            {"machine build NAME.c NAME.proto", "build NAME.so, as `make` does"},
            {"machine run NAME.so", "open a prompt; try `Deposit {\"name\":\"ann\",\"cents\":5}`"},
            STEP_TEST,
            {"machine check NAME.so", "list the methods"},
            STEP_WATCH("NAME.c NAME.proto"),
            {"state list", "in a second terminal: list the accounts"},
        },
    },
    {
        .flags = {[FLAG_SERVICE] = true, [FLAG_RUST] = true},
        .templates = {"rust/service.proto", "rust/service.rs", "rust/service.txt", "rust/Cargo.toml", "rust/build.rs",
                      "rust/Makefile"},
        .directories = {&crate_directory, &channel_directory},
        .steps = {
            {"machine build Cargo.toml", "build NAME.so, as `make` does"},
            {"machine run NAME.so", "open a prompt; try `Deposit {\"name\":\"ann\",\"cents\":5}`"},
            {"machine test NAME.so NAME.txt", "check for crashes; `cargo test` runs the unit tests"},
            {"machine check NAME.so", "list the methods"},
            STEP_WATCH("Cargo.toml"),
            {"list account", "in a second terminal: list the accounts"},
        },
    },
    {
        .flags = {[FLAG_PLAIN] = true},
        .templates = {"plain.c", "plain.txt"},
        .steps = {
            {"machine build NAME.c", "build NAME.so"},
            {"machine run NAME.so", "open a prompt; try `add 5`, `+ 10s`, `? get`"},
            STEP_TEST,
            STEP_LOCAL,
            {"propose add 5", "in a second terminal: send a command"},
            {"query get", "read the total, which resets after ten seconds"},
        },
    },
    {
        .flags = {[FLAG_PLAIN] = true, [FLAG_SERVICE] = true},
        .templates = {"plain-service.proto", "plain-service.c", "plain-service.txt", "Makefile"},
        .directories = {&channel_directory},
        .steps = {
            {"machine build NAME.c NAME.proto", "build NAME.so, as `make` does"},
            {"machine run NAME.so", "open a prompt; try `Add {\"amount\":5}`, `Get {}`"},
            STEP_TEST,
            {"machine check NAME.so", "list the methods"},
            STEP_WATCH("NAME.c NAME.proto"),
            {"tail --from 1", "in a second terminal: follow the committed calls"},
        },
    },
    {
        .flags = {[FLAG_GO] = true, [FLAG_SERVICE] = true},
        .templates = {"templates/bank.proto", "bank.go", "bank_test.go", "templates/bank.txt", "go.mod",
                      "templates/Makefile"},
        .directories = {&channel_directory},
        .steps = {
            {"machine build NAME.go NAME.proto", "build NAME.so, as `make` does; do this first"},
            {"machine run NAME.so", "open a prompt; try `Deposit {\"name\":\"ann\",\"cents\":5}`"},
            {"machine test NAME.so NAME.txt", "check for crashes; `go test` runs the unit tests"},
            {"machine check NAME.so", "list the methods"},
            STEP_WATCH("NAME.go NAME.proto"),
            {"list account", "in a second terminal: list the accounts"},
        },
    },
    {
        .flags = {[FLAG_ENTITIES] = true},
        .templates = {"entities.c"},
        .steps = {
            {"machine build NAME.c", "build NAME.so"},
            {"machine run NAME.so", "open a prompt; try `NAME/1 add amount=5`, `+ 10s`"},
            {"machine test NAME.so", "check for crashes and nondeterminism"},
            STEP_LOCAL,
            {"ask NAME/1 add amount=5", "in a second terminal: send a message"},
            {"show NAME/1", "show the entity, which closes after ten seconds"},
        },
    },
    {
        .flags = {[FLAG_TYPESCRIPT] = true},
        .templates = {"machine.ts", "machine.test.ts", "machine.txt", "package.json", "tsconfig.json"},
        .directories = {&package_directory},
        .steps = {
            {"machine build NAME.ts", "build NAME.so"},
            {"machine run NAME.so", "open a prompt; try `hold {\"seat\":7,\"buyer\":\"ada\"}`, `+ 10s`"},
            {"machine test NAME.so NAME.txt", "check for crashes; `npm test` runs the unit tests"},
            STEP_WATCH("NAME.ts"),
            {"propose hold '{\"seat\":7,\"buyer\":\"ada\"}'", "in a second terminal: send a command"},
            {"query seatsOf '{\"buyer\":\"ada\"}'", "list the seats; a hold expires after ten seconds"},
        },
    },
};
/* clang-format on */

/* clang-format off */
#define VALID_COMBINATIONS                         \
    "use any of --plain, --service and --cpp"      \
    "; or --rust alone"                            \
    WITH_ENTITIES("; or --entities [--cpp]", "")   \
    WITH_SQL("; or --sql [--cpp]", "")             \
    WITH_GO("; or --go alone", "")                 \
    WITH_TYPESCRIPT("; or --typescript alone", "")
/* clang-format on */

/* Returns NULL if no starter has this combination of flags. */
static const struct starter *starter_find(const struct cli *cli)
{
    bool flags[FLAG_CPP];
    for (int flag = 0; flag < FLAG_CPP; flag++) flags[flag] = cli->values[flag] != NULL;

    if ((flags[FLAG_GO] || flags[FLAG_RUST] || flags[FLAG_TYPESCRIPT]) && cli->values[FLAG_CPP] != NULL) return NULL;
    if (flags[FLAG_GO] || flags[FLAG_RUST]) flags[FLAG_SERVICE] = true;

    for (size_t i = 0; i < sizeof starters / sizeof starters[0]; i++)
        if (memcmp(starters[i].flags, flags, sizeof flags) == 0) return &starters[i];
    return NULL;
}

/* Append the name in the placeholder's case: my_shop for "NAME" or "bank", MyShop for "Bank", MY_SHOP for "BANK". */
static void project_append_name(struct project *project, struct slice placeholder)
{
    bool is_upper = slice_is(placeholder, "BANK");
    bool is_camel = slice_is(placeholder, "Bank");

    for (const char *at = project->name; *at != 0; at++) {
        if (is_camel && *at == '_') continue;

        bool begins_word = at == project->name || at[-1] == '_';
        bool is_capital = is_upper || (is_camel && begins_word);
        kit_print(&project->scratch, "%c", is_capital ? toupper(*at) : *at);
    }
}

/* Replace the placeholders in a text. The result is valid until the next call. */
static const char *project_expand(struct project *project, const char *text)
{
    enum { PLACEHOLDER_BYTES = 4 };

    buffer_clear(&project->scratch);
    while (*text != 0) {
        if (strncmp(text, "NAME", PLACEHOLDER_BYTES) != 0 && strncasecmp(text, "bank", PLACEHOLDER_BYTES) != 0) {
            kit_append(&project->scratch, (struct slice){text, 1});
            text++;
            continue;
        }

        project_append_name(project, (struct slice){text, PLACEHOLDER_BYTES});
        text += PLACEHOLDER_BYTES;

        /* C and C++ share the Makefile and the steps, which call the source NAME.c. */
        bool names_source = text[0] == '.' && text[1] == 'c' && !isalnum((unsigned char)text[2]);
        if (names_source && project->is_cpp) {
            kit_print(&project->scratch, ".cpp");
            text += strlen(".c");
        }
    }

    kit_append(&project->scratch, (struct slice){"", 1});
    return slice_of_buffer(&project->scratch).data;
}

/* Returns 0, or an errno. */
static int starter_write_text(const char *path, const char *text)
{
    FILE *file = fopen(path, "wxe");
    if (file == NULL) return errno;

    bool is_written = fputs(text, file) >= 0;
    if (fclose(file) == 0 && is_written) return 0;

    int error = errno;
    (void)unlink(path);
    return error;
}

/* Find a template by its name, or by DIRECTORY/NAME if several have that name. The template must exist. */
static const char *starter_template_text(const char *wanted)
{
    for (const struct embedded_file *file = embedded_templates;; file++) {
        char path[FILE_NAME_BYTES];
        snprintf(path, sizeof path, "%s/%s", file->folder, file->name);
        if (strcmp(file->name, wanted) == 0 || strcmp(path, wanted) == 0) return file->text;
    }
}

/* The build tools look for these file names. */
static bool starter_name_is_fixed(const char *name)
{
    static const char *const fixed[] = {"Makefile", "package.json", "tsconfig.json",
                                        "go.mod",   "Cargo.toml",   "build.rs"};

    for (size_t i = 0; i < sizeof fixed / sizeof fixed[0]; i++)
        if (strcmp(name, fixed[i]) == 0) return true;
    return false;
}

/* Write the file for one template. Returns 0, or an errno; `path` is set in both cases. */
static int project_write_file(struct project *project, const char *template, char path[FILE_NAME_BYTES])
{
    const char *extension = template + strcspn(template, "._"); /* such as .c or _test.go */
    const char *suffix = project->is_cpp && strcmp(extension, ".c") == 0 ? "pp" : "";
    bool is_json = strcmp(extension, ".json") == 0;

    if (starter_name_is_fixed(basename(template)))
        snprintf(path, FILE_NAME_BYTES, "%s", basename(template));
    else
        snprintf(path, FILE_NAME_BYTES, "%s%s%s", project->name, extension, suffix);

    char source_name[FILE_NAME_BYTES];
    snprintf(source_name, sizeof source_name, "%s%s", template, suffix);

    const char *source = starter_template_text(source_name);

    /* The new file belongs to the user, so drop our licence line. JSON files have none. */
    const char *text = is_json ? source : strchr(source, '\n') + 1;
    return starter_write_text(path, project_expand(project, text));
}

/* Remove a directory that this command has created. */
static void starter_remove_directory(const struct starter_directory *directory)
{
    for (const struct embedded_file *file = directory->files; file->name != NULL; file++) {
        char path[2 * FILE_NAME_BYTES];
        snprintf(path, sizeof path, "%s/%s", directory->path, file->name);
        (void)unlink(path);
    }

    (void)rmdir(directory->path);
}

/* Write the whole directory, or nothing. Returns 0, or an errno. */
static int starter_write_directory(const struct starter_directory *directory)
{
    if (mkdir(directory->path, 0777) != 0) return errno;

    int error = 0;
    for (const struct embedded_file *file = directory->files; file->name != NULL && error == 0; file++) {
        char path[2 * FILE_NAME_BYTES];
        snprintf(path, sizeof path, "%s/%s", directory->path, file->name);
        error = starter_write_text(path, file->text);
    }

    if (error != 0) starter_remove_directory(directory);
    return error;
}

/* Remove the files written so far, and report the path that failed. Returns the exit code. */
static int project_fail(const struct cli *cli, const struct project *project, const char *path, int error)
{
    for (size_t i = 0; i < project->path_count; i++) (void)unlink(project->paths[i]);
    for (size_t i = 0; i < project->directory_count; i++) starter_remove_directory(project->starter->directories[i]);

    bool has_project_name = strncmp(path, project->name, strlen(project->name)) == 0;
    const char *advice = has_project_name ? "choose another name or directory" : "choose another directory";
    return cli_fail(cli, error == EEXIST ? EXIT_USAGE : EXIT_FAILED, path, advice, "%s", strerror(error));
}

/* Write all files, or none. Returns the exit code. */
static int project_write(const struct cli *cli, struct project *project)
{
    const struct starter *starter = project->starter;

    for (size_t i = 0; starter->templates[i] != NULL; i++) {
        int error = project_write_file(project, starter->templates[i], project->paths[i]);
        if (error != 0) return project_fail(cli, project, project->paths[i], error);
        project->path_count++;
    }

    for (size_t i = 0; starter->directories[i] != NULL; i++) {
        int error = starter_write_directory(starter->directories[i]);
        if (error != 0) return project_fail(cli, project, starter->directories[i]->path, error);
        project->directory_count++;
    }

    /* Without a module of its own, channel.go would fail `go build ./...`, and add all of gRPC to the dependencies. */
    if (starter->flags[FLAG_GO]) {
        int error = starter_write_text("channel/go.mod", "// Copy channel.go into your client.\nmodule channel\n");
        if (error != 0) return project_fail(cli, project, "channel/go.mod", error);
    }
    return EXIT_OK;
}

static void project_print_text(const struct cli *cli, struct project *project)
{
    printf("wrote %s", project->paths[0]);
    for (size_t i = 1; i < project->path_count; i++)
        printf("%s %s", i + 1 < project->path_count ? "," : " and", project->paths[i]);

    for (size_t i = 0; i < project->directory_count; i++) {
        const struct starter_directory *directory = project->starter->directories[i];
        printf(", %s%s in %s/", i + 1 < project->directory_count ? "" : "and ", directory->description,
               directory->path);
    }

    puts(". Next:");
    if (project->starter->flags[FLAG_TYPESCRIPT]) puts("  npm install");

    /* Align the comments after the longest command. */
    const struct starter_step *steps = project->starter->steps;
    size_t width = 0;
    for (size_t i = 0; i < STARTER_STEPS; i++) {
        size_t bytes = strlen(project_expand(project, steps[i].command));
        if (bytes > width) width = bytes;
    }

    for (size_t i = 0; i < STARTER_STEPS; i++) {
        printf("  %s %-*s", cli->program, (int)width, project_expand(project, steps[i].command));
        printf("  # %s\n", project_expand(project, steps[i].comment));
    }
}

static void project_print_json(struct project *project)
{
    const struct starter *starter = project->starter;
    Output__Created *output = OUTPUT(Created, .n_files = 0);

    for (size_t i = 0; i < project->path_count; i++) OUTPUT_ADD(output, files, project->paths[i]);
    for (size_t i = 0; i < project->directory_count; i++)
        OUTPUT_ADD(output, files, output_text(starter->directories[i]->path));

    for (size_t i = 0; i < STARTER_STEPS; i++)
        OUTPUT_ADD(output, next, output_text(project_expand(project, starter->steps[i].command)));
    output_print(output);
}

static int starter_run(struct cli *cli)
{
    const struct starter *starter = starter_find(cli);
    if (starter == NULL)
        return cli_fail(cli, EXIT_USAGE, "machine new", VALID_COMBINATIONS, "these flags exclude each other");

    const char *name = cli->words[0];
    if (!name_is_valid(name) || strpbrk(name, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != NULL)
        return cli_fail(cli, EXIT_USAGE, "machine new", "use 1 to 31 lowercase letters, digits or underscores",
                        "'%.60s' is not a valid name", name);
    if (starter->flags[FLAG_SERVICE] && !islower(name[0]))
        return cli_fail(cli, EXIT_USAGE, "machine new", "begin the name with a letter",
                        "'%s' is not a valid protobuf package name", name);

    struct project project = {.starter = starter, .name = name, .is_cpp = cli->values[FLAG_CPP] != NULL};
    int code = project_write(cli, &project);
    if (code == EXIT_OK) {
        if (cli->json)
            project_print_json(&project);
        else
            project_print_text(cli, &project);
    }

    buffer_close(&project.scratch);
    return code;
}

static const struct cli_flag starter_flags[] = {
    [FLAG_ENTITIES] = {"entities", NULL,
                       WITH_ENTITIES("create an entity type: records with phases, messages and timers", NULL)},
    [FLAG_GO] = {"go", NULL, WITH_GO("create a Go module with a gRPC service in NAME.go", NULL)},
    [FLAG_PLAIN] = {"plain", NULL, "create a plain state machine, with its own memory and snapshots"},
    [FLAG_SERVICE] = {"service", NULL, "give the state machine its own gRPC service, in NAME.proto"},
    [FLAG_SQL] = {"sql", NULL, WITH_SQL("create a managed state machine that keeps its data in SQLite", NULL)},
    [FLAG_TYPESCRIPT] = {"typescript", NULL,
                         WITH_TYPESCRIPT("create an npm project with a managed state machine in NAME.ts", NULL)},
    [FLAG_RUST] = {"rust", NULL, "create a Cargo project with a gRPC service in NAME.rs"},
    [FLAG_CPP] = {"cpp", NULL, "use C++23 instead of C"},
    {0},
};

#define CPP_COMBINATIONS                                                                                               \
    WITH_ENTITIES(", and --entities" WITH_SQL(" or --sql", "") " with --cpp", WITH_SQL(", and --sql with --cpp", ""))

const struct command command_machine_new = {
    .name = "machine new",
    .group = HELP_GROUP_DEVELOP,
    .words = "NAME",
    .text = "create a state machine from a template",
    .details = "By default, NAME.c is a managed state machine: you write apply(), and lockstep stores the data.\n"
               "NAME.txt is its test script. Every template runs as it is, and no file is overwritten.\n"
               "You can combine --plain, --service and --cpp freely" CPP_COMBINATIONS ".\n",
    .flags = starter_flags,
    .run = starter_run,
};
