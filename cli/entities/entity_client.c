/* SPDX-License-Identifier: Apache-2.0 */
/* entity_client.c - see entity_client.h. */
#include "cli/entities/entity_client.h"

#include <inttypes.h>
#include <search.h>
#include <stdarg.h>
#include <stdlib.h>

#include "base/text.h"
#include "cli/common/explain.h"
#include "lockstep/entity.h"
#include "lockstep/machine.h"

static void entity_call_wait(struct entity_client *entities, enum entity_call_kind kind, struct word text)
{
    struct lockstep_proposal proposal = {.command = text.text,
                                         .command_bytes = text.bytes,
                                         .entity = entities->entity,
                                         .idempotency_key = entities->key};
    struct lockstep_query query = {.query = text.text, .query_bytes = text.bytes, .entity = entities->entity};
    struct lockstep_client *client = entities->shard != NULL ? entities->shard : entities->client;
    if (kind == ENTITY_OPERATION) proposal.entity = LOCKSTEP_ENTITY_OPERATOR;
    if (kind != ENTITY_QUERY)
        (void)lockstep_propose_wait(client, &proposal, &entities->result);
    else
        (void)lockstep_query_wait(client, &query, &entities->result);
}

/* A refusal is written like every error, and has the machine's code besides. */
static int entity_fail_call(const struct entity_client *entities, const char *what)
{
    if (entities->result.error != 0) return cli_fail_result(entities->cli, what, &entities->result);
    const struct word why = entities->reply;
    fprintf(stderr, "lockstep: %s: ", what);
    show_reply(stderr, true, (const uint8_t *)why.text, why.bytes);
    fprintf(stderr, " (code %" PRId32 ")%s\n", entities->result.code,
            entities->result.code == LOCKSTEP_INTERNAL ? TEXT_ADVICE_BREAK "an operator adds --operator" : "");
    int rc = cli_exit_of(&entities->result);
    if (!entities->cli->json) return rc;
    char text[1024];
    snprintf(text, sizeof text, "%.*s", WORD_WHOLE(why));
    output_print_only(OUTPUT(Error, .error = explain_exit_name(rc), .what = what, .text = text,
                             .code = entities->result.code, .exit = rc));
    return rc;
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

bool entity_client_visit(struct entity_client *entities, uint32_t nth)
{
    entities->shard = lockstep_client_shard(entities->client, nth, NULL);
    return entities->shard != NULL;
}

int entity_fail_reply(const struct entity_client *entities)
{
    return cli_fail(entities->cli, EXIT_FAILED, entities->cli->command->name, "use the same lockstep as the nodes",
                    "the reply has an unknown form");
}

static int entity_list_compare(const void *one, const void *other)
{
    return strcmp(one, other);
}

/* ids  a tree of the ids that were visited */
static int entity_list_visit(struct entity_list *list, struct word line, void **ids)
{
    struct word rest = line, first = word_split(&rest, ' ');
    char *id = strndup(first.text, first.bytes);
    char **found = id != NULL ? tsearch(id, ids, entity_list_compare) : NULL;
    if (found == NULL || *found != id) {
        free(id);
        return found != NULL ? EXIT_OK : cli_fail(list->entities->cli, EXIT_FAILED, list->query, "", "out of memory");
    }
    if (!list->visit(list, line)) return entity_fail_reply(list->entities);
    list->count++;
    return EXIT_OK;
}

static int entity_list_read_shard(struct entity_list *list)
{
    struct entity_client *entities = list->entities;
    void *ids = NULL;
    uint64_t from = 0;
    int rc;
    do {
        struct word line = word_of("");
        rc = entity_call(entities, ENTITY_QUERY, entities->cli->command->name, "%s {\"from\":%" PRIu64 "%s}",
                         list->query, from, list->fields != NULL ? list->fields : "");
        while (rc == EXIT_OK && entity_text_next_line(&entities->reply, &line) && entities->reply.bytes > 0)
            rc = entity_list_visit(list, line, &ids);
        if (rc == EXIT_OK && !entity_text_read_number(line, "next", &from)) rc = entity_fail_reply(entities);
    } while (rc == EXIT_OK && from != 0 && !ferror(stdout));
    tdestroy(ids, free);
    return rc;
}

int entity_list_read(struct entity_list *list)
{
    int rc = EXIT_OK;
    for (uint32_t nth = 0; entity_client_visit(list->entities, nth); nth++)
        if (rc == EXIT_OK) rc = entity_list_read_shard(list);
    return rc;
}

int entity_confirm_drop(struct entity_client *entities, int flag, uint64_t count, const char *things)
{
    static struct lockstep_status status; /* large */
    const struct cli *cli = entities->cli;
    if (lockstep_status_wait(entities->client, 0, &entities->result, &status) != 0)
        return cli_fail_result(cli, cli->command->name, &entities->result);
    if (!cli->json && cli->values[flag] == NULL)
        printf("%s to delete from cluster %s: %s. Their work will never be done.\n", things, status.cluster,
               show_count(count));
    fflush(stdout);
    return cli_confirm(cli, flag, status.cluster);
}

/* Ask a question that only entities can answer, so that another machine never gets a command that is meant for them. */
static int entity_client_check(struct entity_client *entities)
{
    const char *what = entities->cli->command->name;
    int rc = entity_call(entities, ENTITY_QUERY, NULL, ".engine");
    if (entities->result.error != 0) return entity_fail_call(entities, what);
    if (rc == EXIT_OK && word_is(entities->reply, "entities"))
        return lockstep_client_shards_wait(entities->client, &entities->result) == 0 ? EXIT_OK
                                                                                     : entity_fail_call(entities, what);
    return cli_fail(
        entities->cli, EXIT_REFUSED, what,
        "use 'lockstep propose' and 'lockstep query', or 'lockstep state list' for the keys of a managed machine",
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
