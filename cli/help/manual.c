/* SPDX-License-Identifier: Apache-2.0 */
/* manual.c - `lockstep help --man`: the manual pages, made from the tables of commands, problems and settings. The
 * pages have no date, so that every build gives the same bytes. */
#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "cli/common/explain.h"
#include "cli/common/output.h"
#include "cli/help/help.h"
#include "cli/common/prose.h"
#include "server/server.h"

/* --- roff --- */

/* Escape dashes and quotes. Otherwise roff may print typographic variants, which break when pasted into a shell. */
static void roff_lines(const char *text, size_t bytes)
{
    for (size_t i = 0; i < bytes; i++) {
        /* A dot at the start of a line would be read as a roff request, so a zero-width character precedes it. */
        if (text[i] == '.' && (i == 0 || text[i - 1] == '\n')) printf("\\&");
        switch (text[i]) {
        case '\\': printf("\\e"); break;
        case '-': printf("\\-"); break;
        case '\'': printf("\\(aq"); break;
        case '"': printf("\\(dq"); break;
        case '`': printf("\\(ga"); break;
        default: putchar(text[i]);
        }
    }
    putchar('\n');
}

/* Print markup as it is, and then a text up to the end of the line. */
static void roff_put(const char *markup, const char *text)
{
    fputs(markup, stdout);
    roff_lines(text, strlen(text));
}

static void roff_paragraphs(const char *text)
{
    for (struct paragraph paragraph; prose_next(&text, &paragraph);) {
        printf(".PP\n%s", paragraph.is_example ? ".EX\n" : "");
        roff_lines(paragraph.text, paragraph.bytes);
        if (paragraph.is_example) puts(".EE\n.nh"); /* .EE turns hyphenation on again */
    }
}

static void roff_section(const char *title, const char *text)
{
    roff_put(".SH ", title);
    roff_paragraphs(text);
}

/* Print a tagged paragraph. `value` may be NULL. */
static void roff_item(const char *name, const char *value, const char *text)
{
    char tag[256];
    snprintf(tag, sizeof tag, "%s%s%s", name, value != NULL ? " " : "", value != NULL ? value : "");
    roff_put(".TP\n.B ", tag);
    roff_put("", text);
}

static void roff_begin(const char *title, const char *summary)
{
    printf(".TH %s \"\" \"lockstep " LOCKSTEP_VERSION "\"\n.nh\n.ad l\n", title);
    roff_put(".SH NAME\n", summary);
}

/* --- lockstep(1) --- */

/* Print the flags before `end`. NULL = print all. */
static void manual_flags(const struct cli_flag *flags, const struct cli_flag *end)
{
    for (; flags != end && flags->name != NULL; flags++) {
        if (flags->text == NULL) continue; /* the flag's extension is missing */

        char name[64];
        snprintf(name, sizeof name, "--%s", flags->name);
        roff_item(name, flags->value, flags->text);
    }
}

static void manual_command(const struct command *command)
{
    char usage[128];
    snprintf(usage, sizeof usage, "lockstep %s %s", command->name, command->words != NULL ? command->words : "");
    roff_put(".SS ", usage);
    roff_put("", command->text);

    manual_flags(command->flags, command->entity_flags);
    if (command->overrides)
        roff_item("--TABLE.KEY", "VALUE", "a setting that overrides the file; see lockstep.toml(5)");
    if (command->timeout != NULL) {
        roff_item("--timeout", "TIME", "the default is");
        roff_put("", command->timeout);
    }
    if (command->entity_flags != NULL) {
        roff_paragraphs(help_entity_flags_title);
        manual_flags(command->entity_flags, NULL);
    }
    roff_paragraphs(command->details);
}

/* Each group of commands is a section. */
static void manual_commands(void)
{
    enum help_group group = HELP_GROUP_END;

    for (const struct command *const *at = help_commands_by_group(); *at != NULL; at++) {
        if ((*at)->is_helper) continue;

        if ((*at)->group != group) {
            char title[80];
            snprintf(title, sizeof title, "%s", help_group_title((*at)->group));
            for (char *letter = title; *letter != 0; letter++) *letter = (char)toupper(*letter);
            roff_section(title, NULL);
        }

        group = (*at)->group;
        manual_command(*at);
    }
}

static void manual_explanations(enum explanation_kind kind)
{
    struct explanation e;
    for (int i = 0; explanation_at(i, &e); i++) {
        if (e.kind != kind) continue;
        printf(".TP\n.B ");
        if (kind == EXPLAIN_EXIT) printf("%d ", e.exit_code);
        roff_put("", e.code);
        roff_put("", e.meaning);
        if (e.by_itself[0] != 0) roff_put(".br\n.I What happens automatically:\n", e.by_itself);
        roff_put(".br\n.I What to do:\n", e.to_do);
    }
}

void manual_print_program(void)
{
    roff_begin("LOCKSTEP 1", "lockstep - run and operate a replicated state machine");
    roff_section("SYNOPSIS", "lockstep COMMAND [FLAGS] [ARGUMENTS]");
    roff_section("DESCRIPTION",
                 "lockstep keeps a deterministic state machine running, in step, on 3 or 5 nodes. The same "
                 "binary is the server, the client and the operator's tool. 'lockstep local' starts a cluster on "
                 "this host.\n"
                 "An error has two lines on standard error: what went wrong, and what to do.");
    roff_section("OPTIONS", "Flags come after the command; -- ends them. Every command takes --help and --output. "
                            "The commands that talk to a cluster take all of these:");
    manual_flags(help_flags(&(struct command){.talks = true}), NULL);

    manual_commands();
    roff_section("THE MACHINE KV", help_kv);

    roff_section("EXIT STATUS", NULL);
    manual_explanations(EXPLAIN_EXIT);
    roff_section("PROBLEMS", "'lockstep status', the dashboard and the metrics identify problems by these codes.");
    manual_explanations(EXPLAIN_PROBLEM);
    roff_section("ERRORS", "With -o json, the error of a request has one of these names.");
    manual_explanations(EXPLAIN_ERROR);
    roff_section("REFUSALS",
                 "lockstep rejects commands and queries with these codes. Your state machine defines codes 1 to 999.");
    manual_explanations(EXPLAIN_REFUSAL);
    roff_section("SEE ALSO", "lockstep.toml(5)");
}

/* --- lockstep.toml(5) --- */

struct settings_writer {
    enum manual_format format;
    char prefix[32]; /* the current table's name and a dot; "" before the first table */
};

static void manual_table(struct settings_writer *writer, const char *name, size_t bytes)
{
    snprintf(writer->prefix, sizeof writer->prefix, "%.*s.", (int)bytes, name);
    if (writer->format == MANUAL_JSON) return;

    printf(writer->format == MANUAL_ROFF ? ".SS [%.*s]\n" : "\n[%.*s]\n", (int)bytes, name);
}

/* Print one setting. `value` and `range` may be empty. */
static void manual_key(const struct settings_writer *writer, const char *key, const char *value, const char *text,
                       const char *range)
{
    char line[256];
    if (writer->format == MANUAL_JSON) {
        snprintf(line, sizeof line, "%s%s", writer->prefix, key);
        output_print(OUTPUT(SettingHelp, .key = line, .default_value = value, .text = text, .range = range));
        return;
    }

    snprintf(line, sizeof line, "%s%s%s", key, value[0] != 0 ? " = " : "", value);
    if (writer->format == MANUAL_ROFF) {
        roff_item(line, NULL, text);
        if (range[0] != 0) roff_put(".br\nValues: ", range);
        return;
    }

    printf("  %s\n", line);
    prose_print_beside("", 6, text);
    if (range[0] != 0) printf("      Values: %s\n", range);
}

void manual_print_settings(enum manual_format format)
{
    static const char intro[] = "Each key is shown with its default. These keys come before the first table:";
    struct server_setting setting, previous = {.key = ""};
    struct settings_writer writer = {.format = format};
    if (format == MANUAL_ROFF) roff_section("SETTINGS", intro);
    if (format == MANUAL_TEXT) puts(intro);

    for (unsigned i = 0; server_setting_describe(i, &setting); i++, previous = setting) {
        const char *dot = strchr(setting.key, '.'), *key = dot != NULL ? dot + 1 : setting.key;

        /* The settings are grouped by table, so a new prefix starts a new section. */
        if (dot != NULL && strncmp(setting.key, previous.key, (size_t)(key - setting.key)) != 0)
            manual_table(&writer, setting.key, (size_t)(dot - setting.key));
        if (setting.is_of_node && !previous.is_of_node) {
            manual_table(&writer, "node.NAME", strlen("node.NAME"));
            manual_key(&writer, "client", "", "The HOST:PORT at which clients reach the node. Required.", "");
            manual_key(&writer, "peer", "", "The HOST:PORT at which the other members reach the node. Required.", "");
        }
        manual_key(&writer, key, setting.default_value, setting.text, setting.range);
    }

    /* The keys of [access] are client names, so the settings table cannot describe them. */
    manual_table(&writer, "access", strlen("access"));
    manual_key(
        &writer, "NAME", "",
        "The permissions of the client whose certificate has this name, as a list such as [\"read\", \"write\"]. "
        "Choose from monitor, read, write, tail, operate, backup, deploy, shard, read:TYPE, write:TYPE, "
        "work:QUEUE, read:/SERVICE/METHOD and write:/SERVICE/METHOD, where METHOD may be *. No permission includes "
        "another, and a client that is not listed has none. Needs [tls]. "
        "There is no flag or variable for this table.",
        "");

    manual_table(&writer, "access.NAME", strlen("access.NAME"));
    manual_key(&writer, "permissions", "", "The same list, for a client that also has a certificate_name.", "");
    manual_key(&writer, "certificate_name", "",
               "The name that an external CA writes into this client's certificate, in place of the lockstep:// URI: "
               "URI:, DNS: or CN: followed by the whole name, such as \"URI:spiffe://example.org/billing\", or a list "
               "of such names. [node.NAME] takes this key, too. Changes apply without a restart.",
               "");
}

void manual_print_file(void)
{
    roff_begin("LOCKSTEP.TOML 5", "lockstep.toml - the configuration of a lockstep cluster");
    roff_section(
        "DESCRIPTION",
        "All nodes of a cluster use the same file, written in TOML. The file has a table [node.NAME] "
        "for each of 1 to 16 nodes, and each node is started with its own --node NAME. "
        "Paths are relative to the file. Sizes and durations are strings with a unit: B, KiB, MiB, GiB, TiB; "
        "ns, us, ms, s, m, h, d.\n"
        "A flag such as --limits.ring 32MiB overrides the variable LOCKSTEP_LIMITS_RING, which overrides the "
        "file. A running node reloads certificates, [access] and the other nodes' addresses; other changes "
        "require a restart.\n"
        "'lockstep config check' checks a file, and 'lockstep config check --show' prints each value with its origin.");
    manual_print_settings(MANUAL_ROFF);
    roff_section("EXAMPLE", "  cluster = \"demo\"\n"
                            "  machine = \"kv\"\n"
                            "\n"
                            "  [node.n1]\n"
                            "  client = \"127.0.0.1:7401\"\n"
                            "  peer = \"127.0.0.1:7501\"\n"
                            "  data = \"n1\"\n");
    roff_section("SEE ALSO", "lockstep(1)");
}
