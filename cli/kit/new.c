/* SPDX-License-Identifier: Apache-2.0 */
/* new.c - `machine new`: writes the files of examples/templates or examples/service under the author's name, and says
 * how to go on.
 * Thread: main. */
#include <ctype.h>
#include <errno.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/common/cli.h"
#include "cli/kit/embedded.h"
#include "cli/kit/message.h"
#include "cli/local/local_cluster.h"

#define PACKAGE_FOLDER "lockstep-machine"

enum { FLAG_ENTITIES, FLAG_PLAIN, FLAG_SERVICE, FLAG_TYPESCRIPT, FLAGS };
enum { STARTER_FILES_MAX = 5, STARTER_STEPS = 6, FILE_NAME_BYTES = 2 * LOCKSTEP_WORD_BYTES };

struct starter {
    const char *templates[STARTER_FILES_MAX + 1]; /* ends with NULL */
    struct {
        const char *command, *comment;
    } steps[STARTER_STEPS];
    bool has_package;
};

static const struct starter starter_managed = {
    .templates = {"managed.c", "managed.txt"},
    .steps = {
        {"machine build NAME.c", "makes NAME.so"},
        {"machine run NAME.so", "a prompt: try `hold 7 for ada`, `? list`, `+ 10s`"},
        {"machine test NAME.so NAME.txt", "searches for mistakes"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; continue in a second terminal"},
        {"propose hold 7 for ada", "sends a command"},
        {"query list", "the seat is free again after ten seconds"},
    }};

static const struct starter starter_entities = {
    .templates = {"entities.c"},
    .steps = {
        {"machine build NAME.c", "makes NAME.so"},
        {"machine run NAME.so", "a prompt: try `NAME/1 add amount=5`, then `+ 10s`"},
        {"machine test NAME.so", "searches for mistakes"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; continue in a second terminal"},
        {"ask NAME/1 add amount=5", "sends a message"},
        {"show NAME/1", "closed after ten seconds"},
    }};

static const struct starter starter_plain = {
    .templates = {"plain.c", "plain.txt"},
    .steps = {
        {"machine build NAME.c", "makes NAME.so"},
        {"machine run NAME.so", "a prompt: try `add 5`, `+ 10s`, `? get`"},
        {"machine test NAME.so NAME.txt", "searches for mistakes"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; continue in a second terminal"},
        {"propose add 5", "sends a command"},
        {"query get", "0 again after ten seconds"},
    }};

static const struct starter starter_service = {
    .templates = {"bank.proto", "bank.c", "bank.txt", "Makefile"},
    .steps = {
        {"machine build NAME.c NAME.proto", "makes NAME.so; so does `make`"},
        {"machine run NAME.so", "a prompt: try `Deposit {\"name\":\"ann\",\"cents\":5}`"},
        {"machine test NAME.so NAME.txt", "searches for mistakes"},
        {"machine check NAME.so", "lists the methods"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; prints a first call for curl"},
        {"state list", "in a second terminal: shows the accounts"},
    }};

static const struct starter starter_typescript = {
    .templates = {"machine.ts", "machine.test.ts", "machine.txt", "package.json", "tsconfig.json"},
    .steps =
        {
            {"machine build NAME.ts", "makes NAME.so"},
            {"machine run NAME.so", "a prompt: try `hold {\"seat\":7,\"buyer\":\"ada\"}`, `+ 10s`"},
            {"machine test NAME.so NAME.txt", "searches for mistakes; so does `npm test`"},
            {"local --dir NAME-data --machine ./NAME.so", "three nodes; continue in a second terminal"},
            {"propose hold '{\"seat\":7,\"buyer\":\"ada\"}'", "sends a command"},
            {"query seatsOf '{\"buyer\":\"ada\"}'", "the seat is free again after ten seconds"},
        },
    .has_package = true};

/* Add the name, spelled like the mark: my_shop for "bank", MyShop for "Bank", and MY_SHOP for "BANK". */
static void starter_spell(struct buffer *to, const char *name, const char *mark)
{
    bool is_upper = mark[1] == 'A', is_camel = mark[0] == 'B' && !is_upper;
    for (const char *at = name; *at != 0; at++) {
        bool begins_word = at == name || at[-1] == '_';
        if (!is_camel || *at != '_') kit_print(to, "%c", is_upper || (is_camel && begins_word) ? toupper(*at) : *at);
    }
}

/* The text with the name in place of each mark. A template's mark is NAME. The service is a working example, so its own
 * name is the mark. The result is valid until `scratch` is used again. */
static const char *starter_fill(struct buffer *scratch, const char *text, const char *name)
{
    enum { MARK_BYTES = 4 };
    buffer_clear(scratch);
    while (*text != 0) {
        bool is_mark = strncmp(text, "NAME", MARK_BYTES) == 0 || strncasecmp(text, "bank", MARK_BYTES) == 0;
        if (is_mark)
            starter_spell(scratch, name, text[0] == 'N' ? "bank" : text);
        else
            kit_append(scratch, (struct word){text, 1});
        text += is_mark ? MARK_BYTES : 1;
    }
    kit_append(scratch, (struct word){"", 1});
    return word_of_buffer(scratch).text;
}

/* Returns 0, or an errno. */
static int starter_write_text(const char *path, const char *text)
{
    FILE *file = fopen(path, "wxe");
    if (file == NULL) return errno;
    bool is_written = fputs(text, file) >= 0;
    int error = fclose(file) == 0 && is_written ? 0 : errno;
    if (error != 0) (void)unlink(path);
    return error;
}

/* Returns 0, or an errno. The file is the author's own, so it gets no licence line; JSON has none. */
static int starter_write(const char *template, const char *path, const char *name)
{
    const struct embedded_file *source = embedded_templates;
    struct buffer scratch = {0};
    while (strcmp(source->name, template) != 0) source++;
    const char *text = source->text[0] == '{' ? source->text : strchr(source->text, '\n') + 1;
    int error = starter_write_text(path, starter_fill(&scratch, text, name));
    buffer_close(&scratch);
    return error;
}

/* Returns 0, or an errno. */
static int starter_write_package(void)
{
    if (mkdir(PACKAGE_FOLDER, 0777) != 0) return errno;
    int error = 0;
    for (const struct embedded_file *file = embedded_package; file->name != NULL && error == 0; file++) {
        char path[sizeof PACKAGE_FOLDER + FILE_NAME_BYTES];
        snprintf(path, sizeof path, PACKAGE_FOLDER "/%s", file->name);
        error = starter_write_text(path, file->text);
    }
    if (error != 0) cluster_remove(PACKAGE_FOLDER);
    return error;
}

/* Write all files, or none. The files of a project's tools keep their names. */
static int starter_write_all(const struct cli *cli, const struct starter *starter, char paths[][FILE_NAME_BYTES])
{
    const char *name = cli->words[0], *failed = NULL;
    size_t count = 0;
    int error = 0;
    for (const char *template; error == 0 && (template = starter->templates[count]) != NULL; count += error == 0) {
        const char *ending = strchr(template, '.');
        bool keeps_name = ending == NULL || strcmp(ending, ".json") == 0;
        snprintf(paths[count], FILE_NAME_BYTES, "%s%s", keeps_name ? "" : name, keeps_name ? template : ending);
        error = starter_write(template, failed = paths[count], name);
    }
    if (error == 0 && starter->has_package) failed = PACKAGE_FOLDER, error = starter_write_package();
    if (error == 0) return EXIT_OK;
    while (count > 0) (void)unlink(paths[--count]);
    return cli_fail(cli, error == EEXIST ? EXIT_USAGE : EXIT_FAILED, failed,
                    strncmp(failed, name, strlen(name)) == 0 ? "choose another name or folder"
                                                             : "choose another folder",
                    "%s", strerror(error));
}

static void starter_print(const struct cli *cli, const struct starter *starter, char paths[][FILE_NAME_BYTES])
{
    const char *name = cli->words[0];
    struct buffer scratch = {0};
    size_t width = 0;
    for (size_t i = 0; starter->templates[i] != NULL; i++)
        printf("%s %s", i == 0 ? "wrote" : starter->templates[i + 1] != NULL ? "," : " and", paths[i]);
    puts(starter->has_package ? ", and the library in " PACKAGE_FOLDER "/. Next:\n  npm install" : ". Next:");
    for (size_t i = 0; i < STARTER_STEPS; i++) {
        size_t bytes = strlen(starter_fill(&scratch, starter->steps[i].command, name));
        if (bytes > width) width = bytes;
    }
    for (size_t i = 0; i < STARTER_STEPS; i++) {
        printf("  %s %-*s", cli->program, (int)width, starter_fill(&scratch, starter->steps[i].command, name));
        printf("  # %s\n", starter_fill(&scratch, starter->steps[i].comment, name));
    }
    buffer_close(&scratch);
}

static void starter_print_json(const struct cli *cli, const struct starter *starter, char paths[][FILE_NAME_BYTES])
{
    struct buffer scratch = {0};
    Output__Created *output = OUTPUT(Created, .n_files = 0);
    for (size_t i = 0; starter->templates[i] != NULL; i++) OUTPUT_ADD(output, files, paths[i]);
    if (starter->has_package) OUTPUT_ADD(output, files, PACKAGE_FOLDER);
    for (size_t i = 0; i < STARTER_STEPS; i++)
        OUTPUT_ADD(output, next, output_text(starter_fill(&scratch, starter->steps[i].command, cli->words[0])));
    output_print(output);
    buffer_close(&scratch);
}

static int starter_run(struct cli *cli)
{
    static const struct starter *const starters[FLAGS] = {&starter_entities, &starter_plain, &starter_service,
                                                          &starter_typescript};
    const struct starter *starter = &starter_managed;
    const char *name = cli->words[0];
    char paths[STARTER_FILES_MAX][FILE_NAME_BYTES];
    for (int flag = 0; flag < FLAGS; flag++) {
        if (cli->values[flag] == NULL) continue;
        if (starter != &starter_managed)
            return cli_fail(cli, EXIT_USAGE, "machine new", "choose one",
                            "--entities, --plain, --service and --typescript exclude each other");
        starter = starters[flag];
    }
    if (!name_is_valid(name) || strpbrk(name, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != NULL)
        return cli_fail(cli, EXIT_USAGE, "machine new", "use 1 to 31 of a-z 0-9 _", "'%.60s' cannot be the name", name);
    if (starter == &starter_service && !islower(name[0]))
        return cli_fail(cli, EXIT_USAGE, "machine new", "begin the name with a letter",
                        "'%s' cannot name a package of protobuf", name);
    int code = starter_write_all(cli, starter, paths);
    if (code == EXIT_OK) (cli->json ? starter_print_json : starter_print)(cli, starter, paths);
    return code;
}

static const struct cli_flag starter_flags[] = {
    [FLAG_ENTITIES] = {"entities", NULL, "instead, a type of entities: records with phases, messages and timers"},
    [FLAG_PLAIN] = {"plain", NULL, "instead, a plain machine, which has its own memory and snapshots"},
    [FLAG_SERVICE] = {"service", NULL, "instead, a managed machine with its own gRPC service, in NAME.proto"},
    [FLAG_TYPESCRIPT] = {"typescript", NULL, "instead, an npm project with a managed machine in NAME.ts"},
    {0},
};

const struct command command_machine_new = {
    .name = "machine new",
    .words = "NAME",
    .text = "create NAME.c, a template for your own state machine",
    .details =
        "NAME.c is a managed machine: you write apply(), and lockstep keeps the data. It has a command, a query\n"
        "and a timer, and runs without changes. NAME.txt has lines to test it. No file is overwritten.\n",
    .flags = starter_flags,
    .run = starter_run,
};
