/* SPDX-License-Identifier: Apache-2.0 */
/* complete.c - `lockstep complete`: Tab completion candidates for the scripts in completion/.
 * The user is waiting at a prompt, so nothing here prints an error, and an alarm bounds every wait. */
#include <ctype.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/config.h"
#include "base/text.h"
#include "cli/common/explain.h"
#include "cli/help/help.h"
#include "cli/common/output.h"
#include "server/server.h"

enum { COMPLETE_ASK_MS = 700, COMPLETE_ALARM_S = 2 };

struct completion {
    const char *const *words; /* the finished words */
    int count;
    const char *begun; /* the word under the cursor */
    bool json;
};

/* Offer the text up to its first blank or '|'. */
static void completion_offer(const struct completion *c, const char *dashes, const char *text)
{
    char word[128];
    snprintf(word, sizeof word, "%s%.*s", dashes, (int)strcspn(text, " |"), text);

    /* Names from a node or a file are untrusted, so never offer one that contains shell metacharacters. */
    if (!text_is_name(word + strlen(dashes)) || strncmp(word, c->begun, strlen(c->begun)) != 0) return;

    if (c->json)
        output_print(OUTPUT(Completion, .word = word));
    else
        puts(word);
}

/* Return the flag's value on the command line being completed, or `otherwise`. */
static const char *completion_given(const struct completion *c, const char *flag, const char *otherwise)
{
    size_t bytes = strlen(flag);
    for (int i = 0; i < c->count; i++) {
        const char *word = c->words[i];
        if (strncmp(word, "--", 2) != 0 || strncmp(word + 2, flag, bytes) != 0) continue;
        if (word[2 + bytes] == '=') return word + 3 + bytes;
        if (word[2 + bytes] == 0 && i + 1 < c->count) return c->words[i + 1];
    }
    return otherwise;
}

/* --- the kinds of words --- */

/* The commands of a group are adjacent in the table, so comparing with the previous name removes duplicates. */
static void complete_commands(const struct completion *c)
{
    const char *previous = "";
    for (int i = 0; cli_commands[i] != NULL; i++) {
        if (cli_commands[i]->is_helper) continue;
        const char *rest = help_name_after(cli_commands[i], c->words, c->count);
        if (rest == NULL || strncmp(rest, previous, strcspn(rest, " ") + 1) == 0) continue;
        completion_offer(c, "", rest);
        previous = rest;
    }
}

static void complete_topics(const struct completion *c)
{
    complete_commands(c);
    if (c->count > 0) return;
    completion_offer(c, "", "kv");
    completion_offer(c, "", "settings");
}

static void complete_codes(const struct completion *c)
{
    struct explanation e;
    for (int i = 0; explanation_at(i, &e); i++) completion_offer(c, "", e.code);
}

static void complete_nodes_of_file(const struct completion *c)
{
    struct config *config;
    struct config_error error;
    if (config_read(completion_given(c, "config", "lockstep.toml"), &config, &error) != 0) return;

    const struct config_value *nodes = config_find(config_root(config), "node");
    if (nodes != NULL && nodes->type == CONFIG_TABLE)
        for (const struct config_value *node = nodes->as.children.first; node != NULL; node = node->next)
            completion_offer(c, "", node->key);
    config_close(config);
}

/* Offer the names of the running cluster's members. The connection uses the --to and TLS flags that the user has
 * typed so far. */
static void complete_members(const struct completion *c)
{
    static struct lockstep_status status; /* large */
    struct lockstep_client *client;
    struct lockstep_result result;

    for (const struct cli_tls_flag *flag = cli_tls_flags; flag < cli_tls_flags + CLI_TLS_FLAGS; flag++) {
        const char *path = completion_given(c, flag->name, NULL);
        if (path != NULL) setenv(flag->variable, path, 1);
    }

    if (cli_open_client(completion_given(c, "to", NULL), 0, &client, NULL, 0) != 0) return;
    if (lockstep_status_wait(client, COMPLETE_ASK_MS, &result, &status) == 0)
        for (uint32_t i = 0; i < status.member_count; i++) completion_offer(c, "", status.members[i].name);
    lockstep_client_close(client);
}

static void complete_flags(const struct completion *c, const struct command *command)
{
    struct server_setting setting;
    for (const struct cli_flag *flag = help_flags(command); flag->name != NULL; flag++)
        completion_offer(c, "--", flag->name);
    completion_offer(c, "--", "help");

    for (unsigned i = 0; command->overrides && server_setting_describe(i, &setting); i++)
        if (strchr(setting.key, '.') != NULL) completion_offer(c, "--", setting.key);
}

/* A lowercase placeholder lists the possible values, as in "json|table". */
static void complete_value(const struct completion *c, const struct cli_flag *flag)
{
    if (strcmp(flag->name, "node") == 0) complete_nodes_of_file(c);
    for (const char *at = flag->value; *at != 0; at++)
        if ((at == flag->value || at[-1] == '|') && islower((unsigned char)*at)) completion_offer(c, "", at);
}

static const struct {
    const char *command;
    void (*complete)(const struct completion *c);
} arguments[] = {
    {"help", complete_topics},
    {"explain", complete_codes},
    {"cert node", complete_nodes_of_file},
    {"leader transfer", complete_members},
    {"member promote", complete_members},
    {"member remove", complete_members},
    {"member replace", complete_members},
    {"member move", complete_members},
    {"member set-priority", complete_members},
    {"member snapshot", complete_members},
};

/* --- the line --- */

/* The flag whose value is being typed, or NULL. */
static const struct cli_flag *completion_open_flag(const struct completion *c, const struct command *command)
{
    const char *last = c->count > 0 ? c->words[c->count - 1] : "";
    if (strcmp(last, "-o") == 0) last = "--output";
    if (strncmp(last, "--", 2) != 0) return NULL;

    for (const struct cli_flag *flag = help_flags(command); flag->name != NULL; flag++)
        if (flag->value != NULL && strcmp(flag->name, last + 2) == 0) return flag;
    return NULL;
}

/* Decide whether the word under the cursor is a command, a flag's value, a flag or an argument, and offer its
 * candidates. */
static void complete_line(struct completion *c)
{
    int taken;
    const struct command *command = help_find_command(c->words, c->count, &taken);
    if (command == NULL) {
        complete_commands(c);
        return;
    }

    c->words += taken;
    c->count -= taken;

    const struct cli_flag *flag = completion_open_flag(c, command);
    if (flag != NULL)
        complete_value(c, flag);
    else if (c->begun[0] == '-' || command->words == NULL)
        complete_flags(c, command);
    else
        for (size_t i = 0; i < sizeof arguments / sizeof arguments[0]; i++)
            if (strcmp(arguments[i].command, command->name) == 0) arguments[i].complete(c);
}

static void complete_on_alarm(int number)
{
    (void)number;
    _exit(EXIT_OK);
}

static int complete_run(struct cli *cli)
{
    struct completion c = {.words = cli->words, .count = cli->word_count, .json = cli->json};
    c.begun = c.count > 0 ? c.words[--c.count] : "";

    signal(SIGALRM, complete_on_alarm);
    alarm(COMPLETE_ALARM_S);
    complete_line(&c);
    alarm(0);
    return EXIT_OK;
}

const struct command command_complete = {
    .name = "complete",
    .group = HELP_GROUP_OTHER,
    .words = "-- [WORD...]",
    .text = "print Tab completions for bash, zsh and fish",
    .details = "Prints the commands, flags, member names or problem codes that start with the last word. Member "
               "names are fetched from the cluster. The command exits within 2 s and prints no errors.\n"
               "  lockstep complete -- member re\n"
               "  lockstep complete -- member remove --to 10.0.0.1:7401 ''\n",
    .is_helper = true,
    .run = complete_run,
};
