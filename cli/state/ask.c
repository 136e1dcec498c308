/* SPDX-License-Identifier: Apache-2.0 */
/* ask.c - `lockstep ask`: sends a message to an entity, and prints the phase and the answer. */
#include <stdlib.h>

#include "cli/state/entity_client.h"

enum { OPERATOR, KEY };
static const struct cli_flag flags[] = {
    [OPERATOR] = {"operator", NULL, "send as an operator, which also allows messages for internal rules"},
    [KEY] = {"idempotency-key", "KEY", CLI_KEY_HELP},
    {NULL, NULL, NULL},
};

static int ask_send(struct entity_client *entities, enum pb_kind kind, const struct pb_ask_request *request)
{
    const struct cli *cli = entities->cli;
    char what[WHY_BYTES];
    reason_format(what, "%s %.40s", cli->words[0], cli->words[1]);
    int rc = cli_connect(cli, &entities->client);

    /* Probe with a query first, so that an entity command never enters the log of another kind of state machine. */
    if (rc == EXIT_OK && !entity_text_probe(entities->client, &entities->result))
        rc = entity_fail_call(entities, cli->command->name);
    if (rc == EXIT_OK) rc = ENTITY_CALL(entities, kind, what, request);
    if (rc != EXIT_OK) return rc;

    const struct slice phase = entities->response.ask_response.phase;
    const struct slice answer = entities->response.ask_response.answer;
    if (!cli->json) {
        printf("%.*s", SLICE_WHOLE(phase));
        entity_text_print_fields(stdout, answer);
        putchar('\n');
        return EXIT_OK;
    }

    output_print(OUTPUT(Answer, .address = cli->words[0], .phase = output_slice(phase), .answer = output_json(answer),
                        .index = entities->result.index, .position = entities->result.position,
                        .cluster_id = entities->result.cluster_id));
    return EXIT_OK;
}

int entity_ask(const struct cli *cli, enum notation_use use, const char *key)
{
    const char *name = cli->command->name;
    const char *example = use == NOTATION_QUERY ? "for example: 'lockstep show cart/ada total currency=eur'"
                                                : "for example: 'lockstep ask order/42 place cents=1999'";
    char why[WHY_BYTES];

    if (strchr(cli->words[0], '/') == NULL || cli->words[0][0] == '.')
        return cli_fail(cli, EXIT_USAGE, name, example, "'%.60s' is not TYPE/KEY", cli->words[0]);
    if (cli->word_count > 2 && strpbrk(cli->words[2], "={") == NULL)
        return cli_fail(cli, EXIT_USAGE, name, example, "'%.60s' is not NAME=VALUE", cli->words[2]);

    if (cli->word_count == 2 &&
        cli_reject_ignored_file(cli, "pass the fields as an argument: \"$(cat FILE)\", or '{}' for none") != EXIT_OK)
        return EXIT_USAGE;

    char *text = entity_text_from_words(cli->words + 1, cli->word_count - 1, why);
    if (text == NULL) return cli_fail(cli, EXIT_USAGE, name, "", "%s", why);

    struct scan scan = scan_of(text, strlen(text), why);
    const struct slice message = scan_word(&scan);
    char bytes[ADDRESS_BYTES];
    const struct pb_ask_request request = {.address = shown_address_read(cli->words[0], bytes, sizeof bytes),
                                           .message = message,
                                           .fields = scan_rest(&scan)};

    enum pb_kind kind = KIND_ASK_AS_OPERATOR;
    if (use == NOTATION_QUERY) kind = KIND_READ;
    if (use == NOTATION_COMMAND) kind = KIND_ASK;

    struct entity_client entities = {.cli = cli, .key = key};
    int rc = ask_send(&entities, kind, &request);
    lockstep_client_close(entities.client);
    free(text);
    return rc;
}

static int ask_run(struct cli *cli)
{
    const char *key;

    /* Only operators may send .resume, .restart and .end, so those messages imply --operator. */
    bool is_operator = cli->values[OPERATOR] != NULL || cli->words[1][0] == '.';
    int rc = cli_key(cli, KEY, &key);
    return rc == EXIT_OK ? entity_ask(cli, is_operator ? NOTATION_OPERATORS_COMMAND : NOTATION_COMMAND, key) : rc;
}

const struct command command_ask = {
    .name = "ask",
    .group = HELP_GROUP_ENTITY_CLIENT,
    .words = "ADDRESS MESSAGE...",
    .text = "send a message to an entity (an actor), exactly once",
    .details = "Sends MESSAGE to the entity at ADDRESS, and prints the entity's new phase and its reply. Pass "
               "fields as NAME=VALUE or as a JSON object. Omitted fields are 0.\n"
               "  lockstep ask order/42 place customer=7 items=3,5,8 note=\"a gift\"\n"
               "  lockstep ask order/42 place '{\"customer\": 7}'\n"
               "If the entity defers its reply, the command waits until --timeout, or up to 10 minutes if you omit "
               "that flag.\n"
               "An entity that was stopped after a fault accepts only these operator messages:\n"
               "  .resume    continue with the current record\n"
               "  .restart   start over in the first phase, with an empty record\n"
               "  .end       remove the entity\n"
               "Exit status: 5 if the message is rejected; 6 if the outcome is still unknown at --timeout, or the "
               "entity did not reply.\n",
    .talks = true,
    .flags = flags,
    .run = ask_run,
};
