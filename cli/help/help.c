/* SPDX-License-Identifier: Apache-2.0 */
/* help.c - `lockstep help` and `lockstep version`. The texts about commands come from the table of commands. */
#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "base/formats.h"
#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/help/help.h"
#include "cli/common/output.h"
#include "cli/common/prose.h"
#include "server/build.h"

enum { COMMAND_TEXT_COLUMN = 20, FLAG_TEXT_COLUMN = 26 };

#define EXTENSION_TITLE "Extension: "

const char help_entity_flags_title[] = "Flags for entities:";

const char help_kv[] =
    "kv, the default state machine, maps keys of 1 to 1,024 bytes to values of up to 1 MiB, and "
    "keeps the keys in order. Send its commands with 'lockstep propose':\n"
    "  put KEY VALUE       set the value\n"
    "  create KEY VALUE    set the value if the key is absent\n"
    "  cas KEY OLD NEW     set the value to NEW if it is OLD\n"
    "  incr KEY NUMBER     add to the value, and reply with the sum\n"
    "  append KEY VALUE    add to the end, and reply with the new length\n"
    "  del KEY             remove the key\n"
    "Send its queries with 'lockstep query':\n"
    "  get KEY             the value\n"
    "  count [PREFIX]      the number of keys that begin with PREFIX\n"
    "  list [PREFIX] [after KEY] [limit N] [values]\n"
    "                      those keys, a line each; with 'values', also their values\n"
    "list returns 1,000 keys per page, or up to 10,000 with limit. If more keys remain, the last line is the query for "
    "the next page. To use after, limit or values as a prefix, put it in double quotes.\n"
    "  lockstep propose put colour/sky dark blue\n"
    "  lockstep query get colour/sky\n"
    "  lockstep query list colour/ values\n"
    "  lockstep query list limit 10\n"
    "Spaces separate the words, but the VALUE is the whole rest of the command. A word in double "
    "quotes may have spaces, and the escapes \\xHH, \\n, \\t, \\\" and \\\\.\n"
    "A rejected command changes nothing. The codes are:\n"
    "  1 no such key      4 syntax           7 the key exists\n"
    "  2 not a number     5 too long      1007 the quota is reached\n"
    "  3 compare failed   6 out of range\n"
    "'lockstep watch' prints changes, 'lockstep state list' prints all keys without pages, and "
    "'lockstep state quota' shows the size and the quota.\n";

const char *help_name_after(const struct command *command, const char *const *words, int count)
{
    struct slice rest = slice_of(command->name);
    for (int i = 0; i < count; i++)
        if (rest.size == 0 || !slice_is(slice_split(&rest, ' '), words[i])) return NULL;
    return rest.data;
}

const struct command *help_find_command(const char *const *words, int count, int *ret_words)
{
    for (int i = 0; cli_commands[i] != NULL; i++) {
        *ret_words = strchr(cli_commands[i]->name, ' ') != NULL ? 2 : 1;
        if (*ret_words <= count && help_name_after(cli_commands[i], words, *ret_words) != NULL) return cli_commands[i];
    }
    return NULL;
}

const char *help_nearest_command(const char *given)
{
    const char *names[CLI_COMMANDS_MAX];
    size_t count = 0;
    for (; cli_commands[count] != NULL; count++) names[count] = cli_commands[count]->name;
    return text_nearest(given, names, count, true);
}

const char *help_group_title(enum help_group group)
{
    static const char *const titles[] = {
        [HELP_GROUP_COMMON] = "Common commands",
        [HELP_GROUP_DEVELOP] = "Write and test a state machine",
        [HELP_GROUP_DATA] = "Work with data, events and jobs",
        [HELP_GROUP_SETUP] = "Set up a production cluster",
        [HELP_GROUP_UPGRADE] = "Deploy a new version",
        [HELP_GROUP_MEMBERS] = "Manage the members",
        [HELP_GROUP_BACKUP] = "Back up and recover",
        [HELP_GROUP_TROUBLESHOOT] = "Troubleshoot and measure",
        [HELP_GROUP_OTHER] = "Other commands",
        [HELP_GROUP_ENTITIES] = EXTENSION_TITLE "entities and shards",
        [HELP_GROUP_SQL] = EXTENSION_TITLE "SQL",
        [HELP_GROUP_ETCD] = EXTENSION_TITLE "etcd API",
    };
    static_assert(sizeof titles / sizeof titles[0] == HELP_GROUP_END, "each group has a title");
    return titles[group];
}

const struct command *const *help_commands_by_group(void)
{
    static const struct command *sorted[CLI_COMMANDS_MAX];
    size_t count = 0;

    for (enum help_group group = HELP_GROUP_COMMON; group < HELP_GROUP_END; group++)
        for (int i = 0; cli_commands[i] != NULL; i++)
            if (cli_commands[i]->group == group) sorted[count++] = cli_commands[i];

    lk_assert(cli_commands[count] == NULL); /* every command names a group */
    return sorted;
}

const struct cli_flag *help_flags(const struct command *command)
{
    static char timeout[128];
    const struct cli_flag talking[] = {
        {command->reads_from ? "from" : "to", "HOST:PORT,...",
         "cluster endpoints; default: LOCKSTEP_ENDPOINTS, or 127.0.0.1:7401. Set LOCKSTEP_CLUSTER_ID to accept only "
         "one cluster"},
        {"timeout", "TIME", timeout},
        {"ca", "FILE", "connect with TLS, and trust this CA; default: LOCKSTEP_CA"},
        {"certificate", "FILE", "this client's certificate; default: LOCKSTEP_CERTIFICATE"},
        {"key", "FILE", "the client's private key; default: LOCKSTEP_KEY"},
        {"crl", "FILE", "reject nodes on this revocation list; default: LOCKSTEP_CRL"},
        {"node-uris", "URI,...", "require one of these URIs in a node's certificate; default: LOCKSTEP_NODE_URIS"},
    };
    static struct cli_flag flags[CLI_FLAGS_MAX + sizeof talking / sizeof talking[0] + 3];
    size_t count = 0;

    snprintf(timeout, sizeof timeout, "give up after this long, such as 500ms; default: %s",
             command->timeout != NULL ? command->timeout : "10s");

    for (const struct cli_flag *flag = command->flags; flag != NULL && flag->name != NULL; flag++)
        if (flag->text != NULL) flags[count++] = *flag;
    if (command->takes_shard) flags[count++] = (struct cli_flag){"shard", "N", "apply the command only to this shard"};

    for (size_t i = 0, own_count = count; command->talks && i < sizeof talking / sizeof talking[0]; i++) {
        size_t same = 0; /* a flag of the command itself hides a flag with the same name */
        while (same < own_count && strcmp(flags[same].name, talking[i].name) != 0) same++;
        if (same == own_count) flags[count++] = talking[i];
    }

    flags[count++] = (struct cli_flag){"output", "json|table", "the output format, also -o; default: table"};
    flags[count] = (struct cli_flag){NULL, NULL, NULL};
    return flags;
}

static void help_print_flag(const struct cli_flag *flag)
{
    char left[64];
    snprintf(left, sizeof left, "  --%s%s%s", flag->name, flag->value != NULL ? " " : "",
             flag->value != NULL ? flag->value : "");
    prose_print_beside(left, FLAG_TEXT_COLUMN, flag->text);
}

static bool help_is_entity_flag(const struct command *command, const char *name)
{
    for (const struct cli_flag *flag = command->entity_flags; flag != NULL && flag->name != NULL; flag++)
        if (strcmp(flag->name, name) == 0) return true;
    return false;
}

static void print_flags(const struct command *command)
{
    for (const struct cli_flag *flag = help_flags(command); flag->name != NULL; flag++)
        if (!help_is_entity_flag(command, flag->name)) help_print_flag(flag);
    if (command->overrides)
        prose_print_beside("  --TABLE.KEY VALUE", FLAG_TEXT_COLUMN,
                           "a setting that overrides the file, such as --limits.ring 32MiB");

    if (command->entity_flags == NULL) return;
    printf("\n%s\n", help_entity_flags_title);
    for (const struct cli_flag *flag = command->entity_flags; flag->name != NULL; flag++) help_print_flag(flag);
}

static void command_json(const struct command *command)
{
    Output__Help *output = OUTPUT(Help, .name = command->name, .words = command->words, .text = command->text,
                                  .details = command->details, .group = help_group_title(command->group));
    for (const struct cli_flag *flag = help_flags(command); flag->name != NULL; flag++)
        OUTPUT_ADD(output, flags, OUTPUT(Flag, .name = flag->name, .value = flag->value, .text = flag->text));
    output_print(output);
}

static void print_command(const struct command *command)
{
    if (command->is_helper) return;
    char left[64];
    snprintf(left, sizeof left, "  %s", command->name);
    prose_print_beside(left, COMMAND_TEXT_COLUMN, command->text);
}

/* Whether one of the commands in [first, end) has this first word. */
static bool help_has_noun(const struct command *const *first, const struct command *const *end, struct slice noun)
{
    for (const struct command *const *at = first; at < end; at++) {
        struct slice name = slice_of((*at)->name);
        if (slice_equals(slice_split(&name, ' '), noun)) return true;
    }
    return false;
}

/* Print the extensions' names, and their commands in one line. `all` is sorted by group, and those of extensions begin
 * at `first`. A noun that the core does not use, such as "shard", is printed once for all its commands. */
static void help_print_extensions(const struct command *const *all, const struct command *const *first)
{
    char titles[256] = "", names[256] = "";

    for (const struct command *const *at = first; *at != NULL; at++) {
        if (at == first || at[-1]->group != (*at)->group)
            text_append(titles, sizeof titles, ", %s", help_group_title((*at)->group) + strlen(EXTENSION_TITLE));

        struct slice name = slice_of((*at)->name);
        const struct slice noun = slice_split(&name, ' ');
        if (help_has_noun(all, first, noun))
            text_append(names, sizeof names, ", %s", (*at)->name);
        else if (!help_has_noun(first, at, noun))
            text_append(names, sizeof names, ", %.*s", SLICE_SHOWN(noun));
    }

    printf("\nExtensions: %s\n", titles + strlen(", "));
    prose_print_beside("", 2, names + strlen(", "));
}

static void help_all(void)
{
    printf("lockstep keeps a deterministic state machine running, in step, on 3 or 5 nodes.\n"
           "\n"
           "usage: lockstep COMMAND [FLAGS] [ARGUMENTS]\n");

    const struct command *const *all = help_commands_by_group();
    const struct command *const *at = all;
    enum help_group group = HELP_GROUP_END;
    for (; *at != NULL && (*at)->group < HELP_GROUP_ENTITIES; at++) {
        if ((*at)->is_helper) continue;
        if ((*at)->group != group) printf("\n%s\n", help_group_title((*at)->group));
        group = (*at)->group;
        print_command(*at);
    }
    if (*at != NULL) help_print_extensions(all, at);

    printf("\n"
           "To try a cluster on this host: lockstep local\n"
           "Every command takes -o json. Run 'lockstep help COMMAND' for details.\n"
           "Other topics: 'lockstep help kv' and 'lockstep help settings'.\n"
           "Exit status: 0 ok, 1 failed, 2 usage, 3 not ready, 4 unreachable, 5 rejected,\n"
           "6 outcome unknown, 7 corruption or divergence.\n");
}

void cli_help(const struct cli *cli, const struct command *command)
{
    if (cli->json) {
        for (const struct command *const *at = help_commands_by_group(); *at != NULL; at++)
            if (command == NULL || command == *at) command_json(*at);
        return;
    }

    if (command == NULL) {
        help_all();
        return;
    }

    char title[256];
    snprintf(title, sizeof title, "%s - %s", command->name, command->text);
    prose_print_beside("", 0, title);
    printf("\nusage: lockstep %s [FLAGS]%s%s\n", command->name, command->words != NULL ? " " : "",
           command->words != NULL ? command->words : "");

    print_flags(command);
    prose_print(command->details);
}

bool cli_help_noun(const struct cli *cli, const char *word)
{
    size_t bytes = strlen(word);
    int count = 0;
    for (int i = 0; cli_commands[i] != NULL; i++) {
        const struct command *command = cli_commands[i];
        if (strncmp(command->name, word, bytes) != 0 || command->name[bytes] != ' ') continue;
        if (count++ == 0 && !cli->json) printf("usage: lockstep %s COMMAND [FLAGS] [ARGUMENTS]\n", word);
        if (cli->json)
            command_json(command);
        else
            print_command(command);
    }

    if (count > 0 && !cli->json) printf("\nRun 'lockstep help %s COMMAND' for details.\n", word);
    return count > 0;
}

enum { HELP_MAN };
static const struct cli_flag own_flags[] = {
    [HELP_MAN] = {"man", NULL, "print the manual page of lockstep or of lockstep.toml"},
    {NULL, NULL, NULL},
};

static int help_manual(const struct cli *cli)
{
    const char *page = cli->word_count > 0 ? cli->words[0] : "lockstep";
    if (cli->json) return cli_fail(cli, EXIT_USAGE, "help", "omit --man or -o json", "a manual page is not JSON");

    if (strcmp(page, "lockstep") == 0)
        manual_print_program();
    else if (strcmp(page, "lockstep.toml") == 0)
        manual_print_file();
    else
        return cli_fail(cli, EXIT_USAGE, "help", "the pages are lockstep and lockstep.toml",
                        "there is no manual page '%.60s'", page);
    return EXIT_OK;
}

/* Print the help for a topic, the commands of a noun, or one command. An unknown name gets a suggestion. */
static int help_run(struct cli *cli)
{
    if (cli->values[HELP_MAN] != NULL) return help_manual(cli);
    if (cli->word_count == 0) {
        cli_help(cli, NULL);
        return EXIT_OK;
    }

    if (cli->word_count == 1 && strcmp(cli->words[0], "settings") == 0) {
        manual_print_settings(cli->json ? MANUAL_JSON : MANUAL_TEXT);
        return EXIT_OK;
    }
    if (cli->word_count == 1 && strcmp(cli->words[0], "kv") == 0) {
        if (cli->json) return cli_fail(cli, EXIT_USAGE, "help", "omit -o json", "the help for kv is not JSON");
        puts("kv - the commands and queries of the key-value state machine");
        prose_print(help_kv);
        return EXIT_OK;
    }

    if (cli->word_count == 1 && cli_help_noun(cli, cli->words[0])) return EXIT_OK;
    char name[128];
    snprintf(name, sizeof name, "%.60s%s%.60s", cli->words[0], cli->word_count > 1 ? " " : "",
             cli->word_count > 1 ? cli->words[1] : "");
    for (int i = 0; cli_commands[i] != NULL; i++) {
        if (strcmp(cli_commands[i]->name, name) != 0) continue;
        cli_help(cli, cli_commands[i]);
        return EXIT_OK;
    }

    const char *nearest = help_nearest_command(name);
    if (nearest != NULL)
        return cli_fail(cli, EXIT_USAGE, "help", "", "there is no command '%s'; did you mean '%s'?", name, nearest);
    return cli_fail(cli, EXIT_USAGE, "help", "'lockstep help' lists all commands", "there is no command '%s'", name);
}

static int version_run(struct cli *cli)
{
    if (cli->json)
        output_print(OUTPUT(Program, .version = build_version, .commit = build_commit,
                            .format_level_min = FORMAT_LEVEL_OLDEST, .format_level = FORMAT_LEVEL));
    else
        printf("lockstep %s (%s)\n", build_version, build_commit);
    return EXIT_OK;
}

const struct command command_help = {
    .name = "help",
    .group = HELP_GROUP_OTHER,
    .words = "[COMMAND|kv|settings]",
    .words_max = 2,
    .text = "list all commands, or explain one",
    .details = "  lockstep help member\n"
               "  lockstep help member add\n"
               "  lockstep help kv\n"
               "  lockstep help settings\n"
               "  lockstep help --man lockstep.toml | man -l -\n",
    .flags = own_flags,
    .run = help_run,
};
const struct command command_version = {
    .name = "version",
    .group = HELP_GROUP_OTHER,
    .text = "print the version and the commit",
    .run = version_run,
};
