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

struct question {
    enum entity_call_kind kind;
    const char *key;
    char *text;
};

static int ask_send(struct entity_client *entities, void *context)
{
    const struct question *question = context;
    const struct cli *cli = entities->cli;
    char what[WHY_BYTES];
    struct word phase, answer;
    why_say(what, "%s %.40s", cli->words[0], cli->words[1]);
    entities->key = question->key;
    int rc = entity_call(entities, question->kind, what, "%s", question->text);
    if (rc != EXIT_OK) return rc;
    if (!entity_text_read_reply(entities->reply, &phase, &answer)) return entity_fail_reply(entities);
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

int entity_ask(const struct cli *cli, enum entity_call_kind kind, const char *key)
{
    const char *name = cli->command->name;
    const char *example = kind == ENTITY_QUERY ? "write it like 'lockstep show cart/ada total currency=eur'"
                                               : "write it like 'lockstep ask order/42 place cents=1999'";
    char why[WHY_BYTES];
    if (strchr(cli->words[0], '/') == NULL || cli->words[0][0] == '.')
        return cli_fail(cli, EXIT_USAGE, name, example, "'%.60s' is not TYPE/KEY", cli->words[0]);
    if (cli->word_count > 2 && strpbrk(cli->words[2], "={") == NULL)
        return cli_fail(cli, EXIT_USAGE, name, example, "'%.60s' is not NAME=VALUE", cli->words[2]);
    struct question question = {kind, key, entity_text_from_words(cli->words, cli->word_count, why)};
    if (question.text == NULL) return cli_fail(cli, EXIT_USAGE, name, "", "%s", why);
    int rc = entity_client_run(cli, ask_send, &question);
    free(question.text);
    return rc;
}

static int ask_run(struct cli *cli)
{
    const char *key;
    bool is_operator = cli->values[OPERATOR] != NULL || cli->words[1][0] == '.';
    int rc = cli_key(cli, KEY, &key);
    return rc == EXIT_OK ? entity_ask(cli, is_operator ? ENTITY_OPERATION : ENTITY_COMMAND, key) : rc;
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
