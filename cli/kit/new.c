/* SPDX-License-Identifier: Apache-2.0 */
/* new.c - `machine new`: writes the files of examples/templates under the author's name, and says how to go on.
 * Thread: main. */
#include <errno.h>
#include <unistd.h>

#include "cli/common/cli.h"
#include "cli/kit/embedded.h"
#include "cli/kit/message.h"

enum { FLAG_ENTITIES, FLAG_PLAIN };
enum { STARTER_FILES_MAX = 2, STARTER_STEPS = 6, FILE_NAME_BYTES = 2 * LOCKSTEP_WORD_BYTES };

struct starter {
    size_t file_count;
    const char *templates[STARTER_FILES_MAX];
    struct {
        const char *command, *comment;
    } steps[STARTER_STEPS];
};

static const struct starter starter_managed = {
    2,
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
    1,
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
    2,
    {"plain.c", "plain.txt"},
    {
        {"machine build NAME.c", "makes NAME.so"},
        {"machine run NAME.so", "a prompt: try `add 5`, `+ 10s`, `? get`"},
        {"machine test NAME.so NAME.txt", "searches for mistakes"},
        {"local --dir NAME-data --machine ./NAME.so", "three nodes; continue in a second terminal"},
        {"propose add 5", "sends a command"},
        {"query get", "0 again after ten seconds"},
    }};

/* The text with the name in place of each NAME. The result is valid until `scratch` is used again. */
static const char *starter_fill(struct buffer *scratch, const char *text, const char *name)
{
    buffer_clear(scratch);
    for (const char *mark; (mark = strstr(text, "NAME")) != NULL; text = mark + strlen("NAME"))
        kit_print(scratch, "%.*s%s", (int)(mark - text), text, name);
    kit_append(scratch, (struct word){text, strlen(text) + 1});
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
    for (size_t i = 0; i < starter->file_count; i++) printf("%s %s", i == 0 ? "wrote" : " and", paths[i]);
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
    struct json json = json_to(stdout);
    struct buffer scratch = {0};
    json_object(&json, NULL);
    json_array(&json, "files");
    for (size_t i = 0; i < starter->file_count; i++) json_text(&json, NULL, paths[i]);
    json_end(&json);
    json_array(&json, "next");
    for (size_t i = 0; i < STARTER_STEPS; i++)
        json_text(&json, NULL, starter_fill(&scratch, starter->steps[i].command, cli->words[0]));
    json_end(&json);
    json_signed(&json, "exit", EXIT_OK);
    json_end(&json);
    buffer_close(&scratch);
}

static int starter_run(struct cli *cli)
{
    bool has_entities = cli->values[FLAG_ENTITIES] != NULL, is_plain = cli->values[FLAG_PLAIN] != NULL;
    const struct starter *starter = has_entities ? &starter_entities : is_plain ? &starter_plain : &starter_managed;
    const char *name = cli->words[0];
    char paths[STARTER_FILES_MAX][FILE_NAME_BYTES];
    if (has_entities && is_plain)
        return cli_fail(cli, EXIT_USAGE, "machine new", "choose one", "--entities and --plain exclude each other");
    if (!name_is_valid(name) || strpbrk(name, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != NULL)
        return cli_fail(cli, EXIT_USAGE, "machine new", "use 1 to 31 of a-z 0-9 _", "'%.60s' cannot be the name", name);
    for (size_t i = 0; i < starter->file_count; i++) {
        snprintf(paths[i], sizeof paths[i], "%s%s", name, strchr(starter->templates[i], '.'));
        int error = starter_write(starter->templates[i], paths[i], name);
        if (error == 0) continue;
        for (size_t written = 0; written < i; written++) (void)unlink(paths[written]);
        return cli_fail(cli, error == EEXIST ? EXIT_USAGE : EXIT_FAILED, paths[i], "choose another name or folder",
                        "%s", strerror(error));
    }
    (cli->json ? starter_print_json : starter_print)(cli, starter, paths);
    return EXIT_OK;
}

static const struct cli_flag starter_flags[] = {
    [FLAG_ENTITIES] = {"entities", NULL, "instead, a type of entities: records with phases, messages and timers"},
    [FLAG_PLAIN] = {"plain", NULL, "instead, a plain machine, which has its own memory and snapshots"},
    {0},
};

const struct command command_machine_new = {
    .name = "machine new",
    .words = "NAME",
    .words_min = 1,
    .words_max = 1,
    .text = "create NAME.c, a template for your own state machine",
    .details =
        "NAME.c is a managed machine: you write apply(), and lockstep keeps the data. It has a command, a query\n"
        "and a timer, and runs without changes. NAME.txt has lines to test it. No file is overwritten.\n",
    .flags = starter_flags,
    .run = starter_run,
};
