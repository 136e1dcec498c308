/* SPDX-License-Identifier: Apache-2.0 */
/* main.c - entry point of the `lockstep` binary: finds the command, parses its arguments and runs it.
 *
 * Each subcommand is a struct command (cli/common/cli.h) with its flags, its help text and a run function. Help,
 * argument validation and suggestions all come from that table. The parser fills a struct cli, in which `words` are
 * the positional arguments, and `values` holds the flags' values in the order of the command's flag table. An
 * *override* is a flag with a dot in its name, which replaces a setting of the configuration file.
 *
 * By convention, a function of the CLI that returns an exit code has already printed its error. Thread: main. */
#include <assert.h>
#include <ctype.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/slice.h"
#include "base/text.h"
#include "base/tsan.h"
#include "cli/help/help.h"
#include "cli/kit/call_server.h"
#include "cli/kit/descriptor_filter.h"
#include "kit/harness/child_process.h"
#include "cli/shards/group_client.h"
#include "server/transcoder/json_process.h"
#include "server/processes/crashes.h"
#include "server/processes/machine_process.h"

#define COMMAND(name) &name,
const struct command *const cli_commands[] = {CLI_COMMANDS(COMMAND) NULL};
#undef COMMAND
static_assert(sizeof cli_commands / sizeof cli_commands[0] <= CLI_COMMANDS_MAX, "all names fit into a list");

/* Report an unknown command with a suggestion. A noun alone, such as "member", lists its commands. */
static int no_such_command(const struct cli *cli, char **argv, int argc)
{
    char given[128];
    bool asks_help = argc > 1 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0);
    if (asks_help && cli_help_noun(cli, argv[0])) return EXIT_OK;
    if (argc == 1 && cli_help_noun(cli, argv[0])) return EXIT_USAGE;

    /* Only extensions have commands that begin with these words, but the advice applies to every build. */
    snprintf(given, sizeof given, "%.60s %.60s", argv[0], argc > 1 ? argv[1] : "");
    if (argc > 1 && strcmp(argv[0], "export") == 0)
        return cli_fail(
            cli, EXIT_USAGE, given, "'lockstep help' lists all commands",
            "to export a table, run 'lockstep list %.60s --export'; for all tables, 'lockstep list --export --out DIR'",
            argv[1][0] == '-' ? "TABLE" : argv[1]);
    if (argc > 1 && strcmp(argv[0], "import") == 0)
        return cli_fail(cli, EXIT_USAGE, given, "'lockstep help' lists all commands",
                        "to load rows, pass one command per line to 'lockstep propose -'");
    if (strcmp(given, "machine rollback") == 0)
        return cli_fail(cli, EXIT_USAGE, given, "'lockstep machine versions' shows its hash",
                        "to roll back, run 'lockstep machine upgrade SHA256' with the previous version");

    /* The first word of a command, such as "member", may have a wrong second word. */
    const char *sibling = NULL;
    int siblings = 0;
    for (int i = 0; cli_commands[i] != NULL; i++) {
        if (help_name_after(cli_commands[i], (const char *const *)argv, 1) == NULL) continue;
        sibling = cli_commands[i]->name;
        siblings++;
    }

    if (siblings > 0) {
        const char *meant = siblings == 1 ? sibling : help_nearest_command(given);
        if (meant == NULL)
            return cli_fail(cli, EXIT_USAGE, given, "", "there is no such command; 'lockstep help %s' lists the others",
                            argv[0]);
        return cli_fail(cli, EXIT_USAGE, given, "", "there is no such command; did you mean '%s'?", meant);
    }

    if (argv[0][0] == '-')
        return cli_fail(cli, EXIT_USAGE, argv[0], "", "flags come after the command, as in 'lockstep status -o json'");

    const char *nearest = help_nearest_command(argv[0]);
    snprintf(given, sizeof given, "%.100s", argv[0]);
    if (nearest != NULL)
        return cli_fail(cli, EXIT_USAGE, given, "", "there is no such command; did you mean '%s'?", nearest);
    return cli_fail(cli, EXIT_USAGE, given, "'lockstep help' lists all commands", "there is no such command");
}

/* --- flags --- */

/* Return the flag's index, or -1 if it is not in the list. `flags` may be NULL. */
static int find_flag(const struct cli_flag *flags, struct slice name)
{
    for (int i = 0; flags != NULL && flags[i].name != NULL; i++)
        if (slice_is(name, flags[i].name)) return i;
    return -1;
}

/* Report an unknown flag, and suggest the most similar flag of this command. */
static int no_such_flag(const struct cli *cli, const char *given)
{
    const struct command *command = cli->command;
    const char *names[CLI_FLAGS_MAX + 5 + CLI_TLS_FLAGS];
    size_t count = 0;
    for (const struct cli_flag *flag = help_flags(command); flag->name != NULL; flag++) names[count++] = flag->name;
    names[count++] = "help";

    char advice[128];
    const char *nearest = text_nearest(given + strspn(given, "-"), names, count, true);
    if (nearest != NULL)
        snprintf(advice, sizeof advice, "did you mean --%s?", nearest);
    else if (command->words != NULL)
        snprintf(advice, sizeof advice, "write -- before it if it is an argument; 'lockstep help %s' lists its flags",
                 command->name);
    else
        snprintf(advice, sizeof advice, "'lockstep help %s' lists its flags", command->name);

    return cli_fail(cli, EXIT_USAGE, command->name, advice, "there is no flag %.60s", given);
}

static const char *help_of(const struct command *command)
{
    static char text[64];
    snprintf(text, sizeof text, "see 'lockstep help %s' for usage", command->name);
    return text;
}

static int set_output(struct cli *cli, const char *value)
{
    if (strcmp(value, "json") != 0 && strcmp(value, "table") != 0)
        return cli_fail(cli, EXIT_USAGE, "--output", "choose json or table", "'%.60s' is not an output format", value);

    cli->json = strcmp(value, "json") == 0;
    return EXIT_OK;
}

static int set_timeout(struct cli *cli, const char *value)
{
    uint64_t ns;
    if (!text_parse_duration(value, &ns) || ns < 1000000 || ns > 86400000000000ull)
        return cli_fail(cli, EXIT_USAGE, "--timeout", "give " TEXT_DURATION_FORM ", from 1ms to 1d",
                        "'%.60s' is not a duration", value);

    cli->timeout_ms = (uint32_t)(ns / 1000000);
    return EXIT_OK;
}

static int set_shard(struct cli *cli, const char *value)
{
    uint64_t number;
    if (!text_parse_u64(value, &number) || number == 0 || number > SHARDS_MAX)
        return cli_fail(cli, EXIT_USAGE, "--shard", "'lockstep shard list' shows the numbers",
                        "'%.60s' is not the number of a shard", value);

    cli->shard = (uint32_t)number;
    return EXIT_OK;
}

/* The value of a flag: the text after =, or the next argument. */
static const char *value_of(const char *equals, char **argv, int argc, int *at)
{
    if (equals != NULL) return equals + 1;
    return *at + 1 < argc ? argv[++*at] : NULL;
}

/* A repeated list extends the earlier one. Any other repeated flag overrides it. */
static int set_command_flag(struct cli *cli, int flag, const char *value)
{
    static char *joined_lists[CLI_FLAGS_MAX]; /* needed until the process exits */

    const char *form = cli->command->flags[flag].value;
    bool is_list = strstr(form, "...") != NULL;
    if (!is_list || cli->values[flag] == NULL) {
        cli->values[flag] = value;
        return EXIT_OK;
    }

    char separator = strchr(form, ',') != NULL ? ',' : ' ';
    char *joined;
    if (asprintf(&joined, "%s%c%s", cli->values[flag], separator, value) < 0)
        return cli_fail(cli, EXIT_FAILED, cli->command->name, "", "out of memory");

    free(joined_lists[flag]);
    joined_lists[flag] = joined;
    cli->values[flag] = joined;
    return EXIT_OK;
}

/* Parse the flag at argv[*at]. If its value is a separate argument, advance *at to that argument. */
static int read_flag(struct cli *cli, char **argv, int argc, int *at)
{
    const char *given = argv[*at];
    const char *name = given + 2;
    if (strcmp(given, "-o") == 0)
        name = "output";
    else if (strcmp(given, "-h") == 0)
        name = "help";
    else if (given[1] != '-')
        return no_such_flag(cli, given);

    const char *equals = strchr(name, '=');
    const struct slice word = slice_before(slice_of(name), '=');
    const struct command *command = cli->command;

    if (slice_is(word, "help")) {
        cli_help(cli, command);
        exit(EXIT_OK);
    }

    int flag = find_flag(command->flags, word);
    bool is_override = command->overrides && memchr(word.data, '.', word.size) != NULL;
    if (flag >= 0 && command->flags[flag].text == NULL)
        return cli_fail(cli, EXIT_USAGE, command->name, "use a released lockstep, or build it with extensions/",
                        "this lockstep was built without the extension for %.60s", given);
    if (!is_override && find_flag(help_flags(command), word) < 0) return no_such_flag(cli, given);

    if (flag >= 0 && command->flags[flag].value == NULL) {
        if (equals != NULL) return cli_fail(cli, EXIT_USAGE, given, "", "this flag takes no value");
        cli->values[flag] = "";
        return EXIT_OK;
    }

    const char *value = value_of(equals, argv, argc, at);
    if (value == NULL) return cli_fail(cli, EXIT_USAGE, given, help_of(command), "its value is missing");

    /* A command's own flag (flag >= 0) shadows a common one: in `backup create`, --to is a file. */
    if (slice_is(word, "output")) return set_output(cli, value);
    if (flag < 0 && slice_is(word, "timeout")) return set_timeout(cli, value);
    if (flag < 0 && slice_is(word, "shard")) return set_shard(cli, value);

    /* The TLS flags are stored in the environment, where every client that this process opens finds them. */
    for (const struct cli_tls_flag *tls = cli_tls_flags; flag < 0 && tls < cli_tls_flags + CLI_TLS_FLAGS; tls++)
        if (slice_is(word, tls->name))
            return setenv(tls->variable, value, 1) == 0 ? EXIT_OK
                                                        : cli_fail(cli, EXIT_FAILED, given, "", "out of memory");

    if (flag >= 0) return set_command_flag(cli, flag, value);
    if (!is_override) { /* --to or --from */
        cli->to = value;
    } else {
        if (cli->override_count == CLI_OVERRIDES_MAX)
            return cli_fail(cli, EXIT_USAGE, given, "move them to the configuration file", "more than %d settings",
                            CLI_OVERRIDES_MAX);
        char *key = strndup(word.data, word.size); /* never freed: needed until the process ends */
        if (key == NULL) return cli_fail(cli, EXIT_FAILED, given, "", "out of memory");
        cli->overrides[cli->override_count++] = (struct cli_override){key, value};
    }
    return EXIT_OK;
}

/* Flags do not begin with a digit: -1 is a number, and - is standard input. */
static bool is_flag(const char *given)
{
    return given[0] == '-' && given[1] != 0 && (given[1] < '0' || given[1] > '9');
}

/* Flags and other arguments may be mixed; after `--` there are no flags. Moves the other arguments to the start of
 * argv. */
static int read_arguments(struct cli *cli, char **argv, int argc)
{
    int words = 0;
    bool flags = true;
    for (int at = 0; at < argc; at++) {
        if (flags && strcmp(argv[at], "--") == 0) {
            flags = false;
        } else if (flags && is_flag(argv[at])) {
            int rc = read_flag(cli, argv, argc, &at);
            if (rc != EXIT_OK) return rc;
        } else {
            argv[words++] = argv[at];
        }
    }

    cli->words = (const char *const *)argv;
    cli->word_count = words;
    const struct command *command = cli->command;

    /* Derive the argument count from the usage text: NAME is required, [NAME] is optional, and "..." repeats. */
    int words_min = 0, words_max = 0;
    for (const char *at = command->words; at != NULL; at = strchr(at + 1, ' ')) {
        const char *word = *at == ' ' ? at + 1 : at;
        if (isupper(word[0])) words_min++;
        words_max++;
    }
    if (words_max > 0 && strstr(command->words, "...") != NULL) words_max = INT_MAX;
    if (command->words_max != 0) words_max = command->words_max;

    if (words < words_min)
        return cli_fail(cli, EXIT_USAGE, command->name, help_of(command), "%s is missing", command->words);
    if (words > words_max)
        return cli_fail(cli, EXIT_USAGE, command->name, words_max == 0 ? "it takes flags only" : help_of(command),
                        "'%.60s' is one argument too many", argv[words_max]);
    return EXIT_OK;
}

/* Look for the JSON flag first, so that errors in the arguments also come as JSON. */
static bool wants_json(char **argv, int argc)
{
    for (int i = 0; i < argc && strcmp(argv[i], "--") != 0; i++) {
        const char *value = i + 1 < argc ? argv[i + 1] : "";
        if ((strcmp(argv[i], "-o") == 0 || strcmp(argv[i], "--output") == 0) && strcmp(value, "json") == 0) return true;
        if (strcmp(argv[i], "--output=json") == 0) return true;
    }
    return false;
}

/* Open closed standard descriptors. If the parent process has closed them, the next opened file, socket or pipe
 * would get their number, and our output. They are opened for the wrong direction, so that using them is still an
 * error. Source: gnulib's stdopen. */
static bool standard_descriptors_hold(void)
{
    static const int against[] = {O_WRONLY, O_RDONLY, O_RDONLY};
    for (int fd = 0; fd <= STDERR_FILENO; fd++)
        if (fcntl(fd, F_GETFD) < 0 && open("/dev/null", against[fd]) != fd) return false;
    return true;
}

/* Keep the arguments as the user could type them again. Parsing reorders them. */
static void cli_quote_line(struct cli *cli, char **argv, int argc)
{
    static char line[TEXT_SHELL_WORD_BYTES_MAX], line_end[TEXT_SHELL_WORD_BYTES_MAX];
    char *to = line;
    for (int i = 0; i < argc; i++) {
        if (strcmp(argv[i], "--") == 0) to = line_end;
        text_append(to, sizeof line, " %s", text_shell_word(argv[i]).text);
    }

    cli->line = line;
    cli->line_end = line_end;
}

int main(int argc, char **argv)
{
    /* Helper processes run this same binary. Each of these calls returns only if argv does not select its helper. */
    machine_process_main(argc, argv);
    crashes_main(argc, argv);
    json_process_main(argc, argv);
    child_main(argc, argv);
    call_server_main(argc, argv);
    descriptor_filter_main(argc, argv);

    tsan_ignore_process();
    if (!standard_descriptors_hold()) {
        fputs("lockstep: a standard descriptor is closed, and /dev/null cannot be opened in its place" TEXT_ADVICE_BREAK
              "open all three\n",
              stderr);
        return EXIT_FAILED;
    }

    signal(SIGPIPE, SIG_IGN); /* report a closed pipe as a write error */
    const struct text_shell_word program = text_shell_word(argv[0]);
    struct cli cli = {.program = program.text, .terminal = isatty(1) == 1, .json = wants_json(argv, argc)};
    argc--;
    argv++;
    if (argc == 0) {
        cli_help(&cli, NULL);
        return EXIT_USAGE;
    }

    static char help[] = "help", version[] = "version";
    if (strcmp(argv[0], "--help") == 0 || strcmp(argv[0], "-h") == 0) argv[0] = help;
    if (strcmp(argv[0], "--version") == 0) argv[0] = version;

    int words;
    cli.command = help_find_command((const char *const *)argv, argc, &words);
    if (cli.command == NULL) return no_such_command(&cli, argv, argc);

    if (cli.command->shows_how_to_confirm) cli_quote_line(&cli, argv, argc);

    int rc = read_arguments(&cli, argv + words, argc - words);
    if (rc == EXIT_OK && cli.shard != 0) rc = group_client_select_shard(&cli);
    if (rc != EXIT_OK) return rc;

    rc = cli.command->run(&cli);

    /* Buffered output can still fail here, and a script must not mistake truncated output for success. */
    bool unwritten = fflush(stdout) != 0 || ferror(stdout); /* an error now or in any earlier write */
    if (unwritten && rc == EXIT_OK) rc = cli_fail(&cli, EXIT_FAILED, "standard output", "", "cannot be written");
    return rc;
}
