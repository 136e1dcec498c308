/* SPDX-License-Identifier: Apache-2.0 */
/* ask.c - `lockstep ask`: sends a message to an entity, and prints the phase and the answer. */
#include <stdlib.h>

#include "cli/entities/entity_client.h"

static int ask_send(struct entity_client *entities, void *command)
{
    const struct cli *cli = entities->cli;
    char what[WHY_BYTES];
    struct word phase, answer;
    why_say(what, "%s %.40s", cli->words[0], cli->words[1]);
    int rc = entity_call(entities, cli->words[1][0] == '.' ? ENTITY_OPERATION : ENTITY_COMMAND, what, "%s",
                         (const char *)command);
    if (rc != EXIT_OK) return rc;
    if (!entity_text_read_reply(entities->reply, &phase, &answer)) return entity_fail_reply(entities);
    if (!cli->json) {
        printf("%.*s", WORD_WHOLE(phase));
        entity_text_print_fields(stdout, answer);
        putchar('\n');
        return EXIT_OK;
    }
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    json_text(&json, "address", cli->words[0]);
    json_word(&json, "phase", phase);
    json_verbatim(&json, "answer", answer.text, answer.bytes);
    json_number(&json, "index", entities->result.index);
    json_number(&json, "position", entities->result.position);
    json_id(&json, "cluster_id", entities->result.cluster_id);
    json_end(&json);
    return EXIT_OK;
}

static int ask_run(struct cli *cli)
{
    static const char example[] = "write it like 'lockstep ask order/42 place cents=1999'";
    char why[WHY_BYTES];
    if (strchr(cli->words[0], '/') == NULL || cli->words[0][0] == '.')
        return cli_fail(cli, EXIT_USAGE, "ask", example, "'%.60s' is not TYPE/KEY", cli->words[0]);
    if (cli->word_count > 2 && strpbrk(cli->words[2], "={") == NULL)
        return cli_fail(cli, EXIT_USAGE, "ask", example, "'%.60s' is not NAME=VALUE", cli->words[2]);
    char *command = entity_text_from_words(cli->words, cli->word_count, why);
    if (command == NULL) return cli_fail(cli, EXIT_USAGE, "ask", "", "%s", why);
    int rc = entity_client_run(cli, ask_send, command);
    free(command);
    return rc;
}

const struct command command_ask = {
    .name = "ask",
    .words = "ADDRESS MESSAGE...",
    .words_min = 2,
    .words_max = 1000,
    .text = "send a message to an entity (an actor), exactly once",
    .details = "The message's fields follow as NAME=VALUE, or as a JSON object. Missing fields are 0.\n"
               "  lockstep ask order/42 place customer=7 items=3,5,8 note=\"a gift\"\n"
               "  lockstep ask order/42 place '{\"customer\": 7}'\n"
               "Prints the entity's phase after the message, and the fields of its answer.\n"
               "An entity that was stopped after a fault accepts only these messages, from an operator:\n"
               "  .resume    continue with the current record\n"
               "  .restart   start over in the first phase, with an empty record\n"
               "  .end       remove the entity\n"
               "Exit: 5 if the message is refused, 6 if the outcome is still unknown at --timeout.\n",
    .talks = true,
    .run = ask_run,
};
