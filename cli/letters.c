/* SPDX-License-Identifier: Apache-2.0 */
/* letters.c - `lockstep letters`: prints the dead letters, sends a letter again, or drops a letter. */
#include <inttypes.h>

#include "cli/entity_client.h"

enum { AGAIN, DROP };
static const struct cli_flag flags[] = {
    [AGAIN] = {"again", "ID", "send this letter again; it stays if it fails again"},
    [DROP] = {"drop", "ID", "delete this letter"},
    {NULL, NULL, NULL},
};

/* Returns false if the line is not that of a letter. */
static bool letters_print_line(const struct cli *cli, struct word line)
{
    struct letter_line letter;
    if (!letter_line_read(line, &letter)) return false;
    if (cli->json) {
        struct json json = json_to(stdout);
        json_object(&json, NULL);
        letter_line_json(&json, &letter);
        json_end(&json);
    } else {
        letter_line_print(stdout, &letter);
        putchar('\n');
    }
    return true;
}

static int letters_print(struct entity_client *entities, void *context)
{
    uint64_t from = 0, lost = 0, count = 0;
    (void)context;
    do {
        int rc = entity_call(entities, ENTITY_QUERY, "letters", ".letters {\"from\":%" PRIu64 "}", from);
        if (rc != EXIT_OK) return rc;
        struct word line = word_of("");
        while (entity_text_next_line(&entities->reply, &line) && letters_print_line(entities->cli, line)) count++;
        if (!entity_text_read_number(line, "next", &from) || !entity_text_read_number(line, "lost", &lost))
            return entity_fail_reply(entities);
    } while (from != 0);
    fflush(stdout);
    if (count == 0 && !entities->cli->json) fputs("no dead letters\n", stderr);
    if (lost > 0) fprintf(stderr, "older letters that are no longer kept: %s\n", show_count(lost));
    return EXIT_OK;
}

static int letters_settle(struct entity_client *entities, void *context)
{
    const struct cli *cli = entities->cli;
    int flag = cli->values[AGAIN] != NULL ? AGAIN : DROP;
    const char *id = cli->values[flag];
    (void)context;
    int rc = entity_call(entities, ENTITY_COMMAND, "letters", ".%s %s", flags[flag].name, id);
    if (rc != EXIT_OK) return rc;
    if (cli->json) {
        struct json json = json_to(stdout);
        json_object(&json, NULL);
        json_text(&json, "letter", id);
        json_text(&json, "outcome", flag == AGAIN ? "handled" : "dropped");
        if (flag == AGAIN) json_word(&json, "phase", entities->reply);
        json_end(&json);
    } else if (flag == AGAIN) {
        printf("letter %s was handled; its entity is %.*s\n", id, WORD_WHOLE(entities->reply));
    } else {
        printf("letter %s was dropped\n", id);
    }
    return EXIT_OK;
}

static int letters_run(struct cli *cli)
{
    bool again = cli->values[AGAIN] != NULL, drop = cli->values[DROP] != NULL;
    if (again && drop)
        return cli_fail(cli, EXIT_USAGE, "letters", "give one of them", "--again and --drop exclude each other");
    return entity_client_run(cli, again || drop ? letters_settle : letters_print, NULL);
}

const struct command command_letters = {
    .name = "letters",
    .words = "",
    .text = "dead letters: messages that no entity could handle",
    .details =
        "Prints each letter with its reason, oldest first. The newest 4,096 letters are kept. No letter is sent again\n"
        "by itself: remove the cause, for example by an upgrade, and then use --again.\n"
        "Exit: 5 where there is no such letter, or its message fails again.\n",
    .talks = true,
    .flags = flags,
    .run = letters_run,
};
