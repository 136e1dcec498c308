/* SPDX-License-Identifier: Apache-2.0 */
/* main.c - the program `lockstep`: finds the command, reads its arguments, runs it.
 * Thread: main. Help, the check of arguments and suggestions all come from the table of commands. */
#include <ctype.h>
#include <limits.h>
#include <assert.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/kit/child_process.h"
#include "server/api/http/json_process.h"
#include "server/machine_process.h"

#define COMMAND(name) &name,
const struct command *const cli_commands[] = {CLI_COMMANDS(COMMAND) NULL};
#undef COMMAND
static_assert(sizeof cli_commands / sizeof cli_commands[0] <= CLI_COMMANDS_MAX, "all names fit into a list");

/* Whether argv begins with the command's name. ret_words  the number of words in the name */
static bool is_named(const struct command *command, char **argv, int argc, int *ret_words)
{
    const char *name = command->name;
    for (int i = 0; i < argc; i++) {
        size_t bytes = strcspn(name, " ");
        if (strlen(argv[i]) != bytes || memcmp(argv[i], name, bytes) != 0) return false;
        if (name[bytes] == 0) {
            *ret_words = i + 1;
            return true;
        }
        name += bytes + 1;
    }
    return false;
}

/* A wrong word gets a short error, not the whole help. */
static int no_such_command(const struct cli *cli, char **argv, int argc)
{
    const char *names[CLI_COMMANDS_MAX];
    char given[128];
    int count = 0, noun = -1;
    bool asks_help = argc > 1 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0);
    if (asks_help && cli_help_group(cli, argv[0])) return EXIT_OK;
    if (argc == 1 && cli_help_group(cli, argv[0])) return EXIT_USAGE;
    for (; cli_commands[count] != NULL; count++) {
        names[count] = cli_commands[count]->name;
        size_t bytes = strlen(argv[0]);
        if (noun < 0 && strncmp(names[count], argv[0], bytes) == 0 && names[count][bytes] == ' ') noun = count;
    }
    if (noun >= 0) { /* the first word of a command, such as "member", with a wrong second word */
        snprintf(given, sizeof given, "%.60s %.60s", argv[0], argv[1]);
        const char *nearest = text_nearest(given, names, (size_t)count, true);
        return cli_fail(cli, EXIT_USAGE, given, "", "there is no such command; did you mean '%s'?",
                        nearest != NULL ? nearest : names[noun]);
    }
    if (argv[0][0] == '-')
        return cli_fail(cli, EXIT_USAGE, argv[0], "", "flags come after the command, as in 'lockstep status -o json'");
    const char *nearest = text_nearest(argv[0], names, (size_t)count, true);
    snprintf(given, sizeof given, "%.100s", argv[0]);
    if (nearest != NULL)
        return cli_fail(cli, EXIT_USAGE, given, "", "there is no such command; did you mean '%s'?", nearest);
    return cli_fail(cli, EXIT_USAGE, given, "'lockstep help' lists all commands", "there is no such command");
}

/* --- flags --- */

static const char *const common_names[] = {"output", "to", "timeout", "help"};

static int find_flag(const struct command *command, const char *name, size_t bytes)
{
    for (int i = 0; command->flags != NULL && command->flags[i].name != NULL; i++)
        if (strlen(command->flags[i].name) == bytes && memcmp(command->flags[i].name, name, bytes) == 0) return i;
    return -1;
}

/* The variable that this flag sets, or NULL. */
static const char *find_tls_variable(const char *name, size_t bytes)
{
    for (const struct cli_tls_flag *flag = cli_tls_flags; flag < cli_tls_flags + CLI_TLS_FLAGS; flag++)
        if (strlen(flag->name) == bytes && memcmp(flag->name, name, bytes) == 0) return flag->variable;
    return NULL;
}

static int no_such_flag(const struct cli *cli, const char *given)
{
    const struct command *command = cli->command;
    const char *names[CLI_FLAGS_MAX + 4 + CLI_TLS_FLAGS];
    int count = 0;
    for (; command->flags != NULL && command->flags[count].name != NULL; count++)
        names[count] = command->flags[count].name;
    for (size_t i = 0; i < sizeof common_names / sizeof common_names[0]; i++) {
        bool talking = strcmp(common_names[i], "to") == 0 || strcmp(common_names[i], "timeout") == 0;
        if (command->talks || !talking)
            names[count++] = strcmp(common_names[i], "to") == 0 ? cli_endpoints_flag(command) : common_names[i];
    }
    for (int i = 0; command->talks && i < CLI_TLS_FLAGS; i++) names[count++] = cli_tls_flags[i].name;
    char advice[128];
    const char *nearest = text_nearest(given + strspn(given, "-"), names, (size_t)count, true);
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
    snprintf(text, sizeof text, "'lockstep help %s' shows how", command->name);
    return text;
}

static int set_output(struct cli *cli, const char *value)
{
    if (strcmp(value, "json") == 0)
        cli->json = true;
    else if (strcmp(value, "table") != 0)
        return cli_fail(cli, EXIT_USAGE, "--output", "choose json or table", "'%.60s' is not an output format", value);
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

/* The value of a flag: the text after =, or the next argument. */
static const char *value_of(const char *equals, char **argv, int argc, int *at)
{
    if (equals != NULL) return equals + 1;
    return *at + 1 < argc ? argv[++*at] : NULL;
}

static int read_flag(struct cli *cli, char **argv, int argc, int *at)
{
    const char *given = argv[*at];
    const char *name = strcmp(given, "-o") == 0 ? "output" : strcmp(given, "-h") == 0 ? "help" : given + 2;
    if (given[1] != '-' && name == given + 2) return no_such_flag(cli, given);
    const char *equals = strchr(name, '=');
    size_t bytes = equals != NULL ? (size_t)(equals - name) : strlen(name);
    const struct command *command = cli->command;
#define IS(word) (bytes == sizeof(word) - 1 && memcmp(name, word, sizeof(word) - 1) == 0)
    if (IS("help")) {
        cli_help(cli, command);
        exit(EXIT_OK);
    }
    int flag = find_flag(command, name, bytes);
    bool is_output = IS("output"), is_to = command->talks && (command->reads_from ? IS("from") : IS("to")),
         is_timeout = command->talks && IS("timeout");
#undef IS
    const char *variable = command->talks ? find_tls_variable(name, bytes) : NULL;
    bool is_override = flag < 0 && command->overrides && memchr(name, '.', bytes) != NULL;
    if (flag < 0 && !is_output && !is_to && !is_timeout && !is_override && variable == NULL)
        return no_such_flag(cli, given);
    if (flag >= 0 && command->flags[flag].value == NULL) {
        if (equals != NULL) return cli_fail(cli, EXIT_USAGE, given, "", "this flag takes no value");
        cli->values[flag] = "";
        return EXIT_OK;
    }
    const char *value = value_of(equals, argv, argc, at);
    if (value == NULL) return cli_fail(cli, EXIT_USAGE, given, help_of(command), "its value is missing");
    if (is_output) return set_output(cli, value);
    if (is_timeout) return set_timeout(cli, value);
    if (is_to) {
        cli->to = value;
    } else if (variable != NULL) {
        if (setenv(variable, value, 1) != 0) return cli_fail(cli, EXIT_FAILED, given, "", "out of memory");
    } else if (flag >= 0) {
        cli->values[flag] = value;
    } else {
        if (cli->override_count == CLI_OVERRIDES_MAX)
            return cli_fail(cli, EXIT_USAGE, given, "put them into the file", "more than %d settings",
                            CLI_OVERRIDES_MAX);
        char *key = strndup(name, bytes); /* never freed: needed until the process ends */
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
    int words_min = 0, words_max = 0;
    for (const char *at = command->words; at != NULL; at = strchr(at + 1, ' '), words_max++)
        words_min += isupper(at[*at == ' ']) != 0;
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

int main(int argc, char **argv)
{
    machine_process_main(argc, argv);
    json_process_main(argc, argv);
    child_main(argc, argv);
    if (!standard_descriptors_hold()) {
        fputs("lockstep: a standard descriptor is closed, and /dev/null cannot be opened in its place" TEXT_ADVICE_BREAK
              "open all three\n",
              stderr);
        return EXIT_FAILED;
    }
    signal(SIGPIPE, SIG_IGN); /* if the reader of our output has left, the write fails; it must not kill the process */
    struct cli cli = {.program = argv[0], .terminal = isatty(1) == 1, .json = wants_json(argv, argc)};
    argc--;
    argv++;
    if (argc == 0) {
        cli_help(&cli, NULL);
        return EXIT_USAGE;
    }
    static char help[] = "help", version[] = "version";
    if (strcmp(argv[0], "--help") == 0 || strcmp(argv[0], "-h") == 0) argv[0] = help;
    if (strcmp(argv[0], "--version") == 0) argv[0] = version;
    int words = 0;
    for (int i = 0; cli_commands[i] != NULL; i++) {
        if (!is_named(cli_commands[i], argv, argc, &words)) continue;
        cli.command = cli_commands[i];
        int rc = read_arguments(&cli, argv + words, argc - words);
        if (rc != EXIT_OK) return rc;
        rc = cli.command->run(&cli);
        bool unwritten = fflush(stdout) != 0 || ferror(stdout); /* an error now or in any earlier write */
        if (unwritten && rc == EXIT_OK) rc = cli_fail(&cli, EXIT_FAILED, "standard output", "", "cannot be written");
        return rc;
    }
    return no_such_command(&cli, argv, argc);
}
