/* SPDX-License-Identifier: Apache-2.0 */
/* entity_client.c - see entity_client.h. */
#include "cli/entity_client.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>

#include "lockstep/entity.h"

static void entity_call_wait(struct entity_client *entities, enum entity_call_kind kind, struct word text)
{
    struct lockstep_proposal proposal = {.command = text.text, .command_bytes = text.bytes};
    struct lockstep_query query = {.query = text.text, .query_bytes = text.bytes};
    if (kind == ENTITY_COMMAND)
        (void)lockstep_propose_wait(entities->client, &proposal, &entities->result);
    else
        (void)lockstep_query_wait(entities->client, &query, &entities->result);
}

/* A refusal is written like every error, and has the machine's code besides. */
static int entity_fail_call(const struct entity_client *entities, const char *what)
{
    if (entities->result.error != 0) return cli_fail_result(entities->cli, what, &entities->result);
    static const char place[] = " (at byte "; /* in a text that the user has never seen */
    struct word why = entities->reply;
    const char *end = memmem(why.text, why.bytes, place, strlen(place));
    if (end != NULL && entities->result.code == LOCKSTEP_MALFORMED) why.bytes = (size_t)(end - why.text);
    fprintf(stderr, "lockstep: %s: ", what);
    show_reply(stderr, true, (const uint8_t *)why.text, why.bytes);
    fprintf(stderr, " (code %" PRId32 ")\n", entities->result.code);
    if (!entities->cli->json) return EXIT_REFUSED;
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    json_text(&json, "error", "refused");
    json_text(&json, "what", what);
    json_word(&json, "text", why);
    json_signed(&json, "code", entities->result.code);
    json_number(&json, "exit", EXIT_REFUSED);
    json_end(&json);
    return EXIT_REFUSED;
}

int entity_call(struct entity_client *entities, enum entity_call_kind kind, const char *what, const char *format, ...)
{
    struct lockstep_result *result = &entities->result;
    char *text;
    va_list arguments;
    va_start(arguments, format);
    int bytes = vasprintf(&text, format, arguments);
    va_end(arguments);
    if (bytes < 0) {
        *result = (struct lockstep_result){.error = LOCKSTEP_ENOMEM, .text = "out of memory"};
    } else {
        entity_call_wait(entities, kind, (struct word){text, (size_t)bytes});
        free(text);
    }
    bool has_reply = result->error == 0 && result->reply_bytes > 0;
    entities->reply = has_reply ? (struct word){(const char *)result->reply, result->reply_bytes} : word_of("");
    int rc = cli_exit_of(result);
    return rc == EXIT_OK || what == NULL ? rc : entity_fail_call(entities, what);
}

int entity_fail_reply(const struct entity_client *entities)
{
    return cli_fail(entities->cli, EXIT_FAILED, entities->cli->command->name, "use the same lockstep as the nodes",
                    "the reply has an unknown form");
}

/* Ask a question that only entities can answer, so that another machine never gets a command that is meant for them. */
static int entity_client_check(struct entity_client *entities)
{
    const char *what = entities->cli->command->name;
    uint64_t jobs;
    int rc = entity_call(entities, ENTITY_QUERY, NULL, ".queue any");
    if (entities->result.error != 0) return entity_fail_call(entities, what);
    if (rc == EXIT_OK && entity_text_read_number(entities->reply, "jobs", &jobs)) return EXIT_OK;
    return cli_fail(entities->cli, EXIT_REFUSED, what, "use 'lockstep propose' and 'lockstep query'",
                    "the machine of this cluster has no entities");
}

int entity_client_run(const struct cli *cli, int (*run)(struct entity_client *entities, void *context), void *context)
{
    struct entity_client entities = {.cli = cli};
    int rc = cli_connect(cli, &entities.client);
    if (rc == EXIT_OK) rc = entity_client_check(&entities);
    if (rc == EXIT_OK) rc = run(&entities, context);
    lockstep_client_close(entities.client);
    return rc;
}
