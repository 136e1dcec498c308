/* SPDX-License-Identifier: Apache-2.0 */
/* new.c - `machine new`: writes the files of examples/templates or examples/service under the author's name, and says
 * how to go on.
 * Thread: main. */
#include <ctype.h>
#include <errno.h>
#include <unistd.h>

#include "cli/common/cli.h"
#include "cli/kit/embedded.h"
#include "cli/kit/message.h"

enum { FLAG_ENTITIES, FLAG_PLAIN, FLAG_SERVICE };
enum { STARTER_FILES_MAX = 4, STARTER_STEPS = 6, FILE_NAME_BYTES = 2 * LOCKSTEP_WORD_BYTES };

struct starter {
    const char *templates[STARTER_FILES_MAX + 1]; /* ends with NULL */
    struct {
        const char *command, *comment;
    } steps[STARTER_STEPS];
};

static const struct starter starter_managed = {
    {"managed.c", "managed.txt"},
    {
        {"machine build NAME.c", "makes NAME.so"},
        {"machine run NAME.so", "a prompt: try `hold 7 for ada`, `? list`, `+ 10s`"},
        {"machine test NAME.so NAME.txt", "searches for mistakes"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; continue in a second terminal"},
        {"propose hold 7 for ada", "sends a command"},
        {"query list", "the seat is free again after ten seconds"},
    }};

static const struct starter starter_entities = {
    {"entities.c"},
    {
        {"machine build NAME.c", "makes NAME.so"},
        {"machine run NAME.so", "a prompt: try `NAME/1 add amount=5`, then `+ 10s`"},
        {"machine test NAME.so", "searches for mistakes"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; continue in a second terminal"},
        {"ask NAME/1 add amount=5", "sends a message"},
        {"show NAME/1", "closed after ten seconds"},
    }};

static const struct starter starter_plain = {
    {"plain.c", "plain.txt"},
    {
        {"machine build NAME.c", "makes NAME.so"},
        {"machine run NAME.so", "a prompt: try `add 5`, `+ 10s`, `? get`"},
        {"machine test NAME.so NAME.txt", "searches for mistakes"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; continue in a second terminal"},
        {"propose add 5", "sends a command"},
        {"query get", "0 again after ten seconds"},
    }};

static const struct starter starter_service = {
    {"bank.proto", "bank.c", "bank.txt", "Makefile"},
    {
        {"machine build NAME.c NAME.proto", "makes NAME.so; so does `make`"},
        {"machine run NAME.so", "a prompt: try `Deposit {\"name\":\"ann\",\"cents\":5}`"},
        {"machine test NAME.so NAME.txt", "searches for mistakes"},
        {"machine check NAME.so", "lists the methods"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; prints a first call for curl"},
        {"state list", "in a second terminal: shows the accounts"},
    }};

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

/* Returns 0, or an errno. The file is the author's own, so it gets no licence line. */
static int starter_write(const char *template, const char *path, const char *name)
{
    const struct embedded_file *source = embedded_templates;
    struct buffer scratch = {0};
    while (strcmp(source->name, template) != 0) source++;
    FILE *file = fopen(path, "wxe");
    if (file == NULL) return errno;
    bool is_written = fputs(starter_fill(&scratch, strchr(source->text, '\n') + 1, name), file) >= 0;
    int error = fclose(file) == 0 && is_written ? 0 : errno;
    if (error != 0) (void)unlink(path);
    buffer_close(&scratch);
    return error;
}

static void starter_print(const struct cli *cli, const struct starter *starter, char paths[][FILE_NAME_BYTES])
{
    const char *name = cli->words[0];
    struct buffer scratch = {0};
    size_t width = 0;
    for (size_t i = 0; starter->templates[i] != NULL; i++)
        printf("%s %s", i == 0 ? "wrote" : starter->templates[i + 1] != NULL ? "," : " and", paths[i]);
    puts(". Next:");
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
    for (size_t i = 0; i < STARTER_STEPS; i++)
        OUTPUT_ADD(output, next, output_text(starter_fill(&scratch, starter->steps[i].command, cli->words[0])));
    output_print(output);
    buffer_close(&scratch);
}

static int starter_run(struct cli *cli)
{
    bool has_entities = cli->values[FLAG_ENTITIES] != NULL, is_plain = cli->values[FLAG_PLAIN] != NULL;
    bool has_service = cli->values[FLAG_SERVICE] != NULL;
    const struct starter *starter = has_entities  ? &starter_entities
                                    : is_plain    ? &starter_plain
                                    : has_service ? &starter_service
                                                  : &starter_managed;
    const char *name = cli->words[0];
    char paths[STARTER_FILES_MAX][FILE_NAME_BYTES];
    if (has_entities + is_plain + has_service > 1)
        return cli_fail(cli, EXIT_USAGE, "machine new", "choose one",
                        "--entities, --plain and --service exclude each other");
    if (!name_is_valid(name) || strpbrk(name, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != NULL)
        return cli_fail(cli, EXIT_USAGE, "machine new", "use 1 to 31 of a-z 0-9 _", "'%.60s' cannot be the name", name);
    if (has_service && !islower(name[0]))
        return cli_fail(cli, EXIT_USAGE, "machine new", "begin the name with a letter",
                        "'%s' cannot name a package of protobuf", name);
    for (size_t i = 0; starter->templates[i] != NULL; i++) {
        const char *ending = strchr(starter->templates[i], '.');
        snprintf(paths[i], sizeof paths[i], "%s%s", ending != NULL ? name : "",
                 ending != NULL ? ending : starter->templates[i]);
        int error = starter_write(starter->templates[i], paths[i], name);
        if (error == 0) continue;
        for (size_t written = 0; written < i; written++) (void)unlink(paths[written]);
        return cli_fail(cli, error == EEXIST ? EXIT_USAGE : EXIT_FAILED, paths[i],
                        ending != NULL ? "choose another name or folder" : "choose another folder", "%s",
                        strerror(error));
    }
    (cli->json ? starter_print_json : starter_print)(cli, starter, paths);
    return EXIT_OK;
}

static const struct cli_flag starter_flags[] = {
    [FLAG_ENTITIES] = {"entities", NULL, "instead, a type of entities: records with phases, messages and timers"},
    [FLAG_PLAIN] = {"plain", NULL, "instead, a plain machine, which has its own memory and snapshots"},
    [FLAG_SERVICE] = {"service", NULL, "instead, a managed machine with its own gRPC service, in NAME.proto"},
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
