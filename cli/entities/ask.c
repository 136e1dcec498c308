/* SPDX-License-Identifier: Apache-2.0 */
/* ask.c - `lockstep ask`: sends a message to an entity, and prints the phase and the answer. */
#include <stdlib.h>

#include "cli/entities/entity_client.h"

enum { OPERATOR, KEY };
static const struct cli_flag flags[] = {
    [OPERATOR] = {"operator", NULL, "as an operator, who may send the messages of internal rules"},
    [KEY] = {"idempotency-key", "KEY", CLI_KEY_HELP},
    {NULL, NULL, NULL},
};

static int ask_send(struct entity_client *entities, enum pb_kind kind, const struct pb_ask_request *request)
{
    const struct cli *cli = entities->cli;
    char what[WHY_BYTES];
    why_say(what, "%s %.40s", cli->words[0], cli->words[1]);
    int rc = cli_connect(cli, &entities->client);
    /* The log of another kind of machine must get no command that is meant for entities. */
    if (rc == EXIT_OK && !entity_text_probe(entities->client, &entities->result))
        rc = entity_fail_call(entities, cli->command->name);
    if (rc == EXIT_OK) rc = ENTITY_CALL(entities, kind, what, request);
    if (rc != EXIT_OK) return rc;
    const struct word phase = entities->response.ask_response.phase, answer = entities->response.ask_response.answer;
    if (!cli->json) {
        printf("%.*s", WORD_WHOLE(phase));
        entity_text_print_fields(stdout, answer);
        putchar('\n');
        return EXIT_OK;
    }
    output_print(OUTPUT(Answer, .address = cli->words[0], .phase = output_word(phase), .answer = output_json(answer),
                        .index = entities->result.index, .position = entities->result.position,
                        .cluster_id = entities->result.cluster_id));
    return EXIT_OK;
}

int entity_ask(const struct cli *cli, enum notation_use use, const char *key)
{
    const char *name = cli->command->name;
    const char *example = use == NOTATION_QUERY ? "write it like 'lockstep show cart/ada total currency=eur'"
                                                : "write it like 'lockstep ask order/42 place cents=1999'";
    char why[WHY_BYTES];
    if (strchr(cli->words[0], '/') == NULL || cli->words[0][0] == '.')
        return cli_fail(cli, EXIT_USAGE, name, example, "'%.60s' is not TYPE/KEY", cli->words[0]);
    if (cli->word_count > 2 && strpbrk(cli->words[2], "={") == NULL)
        return cli_fail(cli, EXIT_USAGE, name, example, "'%.60s' is not NAME=VALUE", cli->words[2]);
    char *text = entity_text_from_words(cli->words + 1, cli->word_count - 1, why);
    if (text == NULL) return cli_fail(cli, EXIT_USAGE, name, "", "%s", why);
    struct scan scan = scan_of(text, strlen(text), why);
    const struct word message = scan_word(&scan);
    struct entity_client entities = {.cli = cli, .key = key};
    int rc = ask_send(&entities,
                      use == NOTATION_QUERY     ? KIND_READ
                      : use == NOTATION_COMMAND ? KIND_ASK
                                                : KIND_ASK_AS_OPERATOR,
                      &(struct pb_ask_request){word_of(cli->words[0]), message, scan_rest(&scan), 0});
    lockstep_client_close(entities.client);
    free(text);
    return rc;
}

static int ask_run(struct cli *cli)
{
    const char *key;
    bool is_operator = cli->values[OPERATOR] != NULL || cli->words[1][0] == '.';
    int rc = cli_key(cli, KEY, &key);
    return rc == EXIT_OK ? entity_ask(cli, is_operator ? NOTATION_OPERATORS_COMMAND : NOTATION_COMMAND, key) : rc;
}

const struct command command_ask = {
    .name = "ask",
    .words = "ADDRESS MESSAGE...",
    .text = "send a message to an entity (an actor), exactly once",
    .details = "The message's fields follow as NAME=VALUE, or as a JSON object. Missing fields are 0.\n"
               "  lockstep ask order/42 place customer=7 items=3,5,8 note=\"a gift\"\n"
               "  lockstep ask order/42 place '{\"customer\": 7}'\n"
               "Prints the entity's phase after the message, and the fields of its answer. If the entity defers its "
               "reply, the command waits: until --timeout, and without that flag for up to 10 minutes.\n"
               "An entity that was stopped after a fault accepts only these messages, from an operator:\n"
               "  .resume    continue with the current record\n"
               "  .restart   start over in the first phase, with an empty record\n"
               "  .end       remove the entity\n"
               "Exit: 5 if the message is refused, 6 if the outcome is still unknown at --timeout, or the entity has "
               "given no reply.\n",
    .talks = true,
    .flags = flags,
    .run = ask_run,
};
