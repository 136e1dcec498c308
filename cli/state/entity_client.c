/* SPDX-License-Identifier: Apache-2.0 */
/* entity_client.c - blocking calls to the built-in methods for entities, jobs and dead letters.
 *
 * The client library routes a request for one entity or job to its shard. Commands that concern the whole
 * application instead loop over the shards with entity_client_visit(), which directs the following calls to one
 * shard. An unsharded cluster counts as a single shard, so the commands need no special case. */
#include "cli/state/entity_client.h"

#include <inttypes.h>
#include <search.h>
#include <stdlib.h>

#include "base/assert.h"
#include "base/text.h"
#include "cli/common/explain.h"

/* A rejection is printed like any other error, followed by the state machine's code. */
int entity_fail_call(const struct entity_client *entities, const char *what)
{
    const struct lockstep_result shown = entity_text_result(KIND_ASK, &entities->result);
    if (shown.error != 0) return cli_fail_result(entities->cli, what, &shown);
    if (entities->result.code == LOCKSTEP_NO_METHOD)
        return cli_fail(entities->cli, EXIT_REFUSED, entities->cli->command->name,
                        "use 'lockstep propose' and 'lockstep query', or 'lockstep state list' for the keys of a "
                        "managed state machine",
                        "%s", entities->result.text);

    const struct slice why = slice_of(entities->result.text);
    fprintf(stderr, "lockstep: %s: ", what);
    show_reply(stderr, true, (const uint8_t *)why.data, why.size);
    fprintf(stderr, " (code %" PRId32 ")%s\n", entities->result.code,
            entities->result.code == LOCKSTEP_INTERNAL ? TEXT_ADVICE_BREAK "to send it as an operator, add --operator"
                                                       : "");

    int rc = cli_exit_of(&entities->result);
    if (!entities->cli->json) return rc;

    char text[1024];
    snprintf(text, sizeof text, "%.*s", SLICE_WHOLE(why));
    output_print_only(OUTPUT(Error, .error = explain_exit_name(rc), .what = what, .text = text,
                             .code = entities->result.code, .exit = rc));
    return rc;
}

int entity_take_result(struct entity_client *entities, enum pb_kind kind, const struct lockstep_result *result)
{
    entities->result = *result;
    if (result->error == 0 && result->code == 0 &&
        !pb_read_as(pb_method_of(kind)->response, result_reply(result), &entities->response))
        entities->result = (struct lockstep_result){
            .error = LOCKSTEP_EPROTO, .fate = result->fate, .text = "the reply is not a valid message"};

    return cli_exit_of_command(entities->cli, &entities->result);
}

static struct lockstep_client *entity_client_target(const struct entity_client *entities)
{
    return entities->shard != NULL ? entities->shard : entities->client;
}

/* Encode a request into `bytes`, which the caller must close. Returns false if out of memory. */
static bool entity_encode_request(const struct entity_client *entities, enum pb_kind kind, const struct pb_type *type,
                                  const void *message, struct buffer *bytes, struct method_request *ret)
{
    lk_assert(type == pb_method_of(kind)->request);
    buffer_open(bytes, SIZE_MAX / 4);
    if (!pb_append_as(type, bytes, message)) return false;

    *ret = (struct method_request){.kind = kind,
                                   .bytes = slice_of_buffer(bytes),
                                   .idempotency_key = entities->key,
                                   .is_local = entities->is_local};
    return true;
}

int entity_call(struct entity_client *entities, enum pb_kind kind, const char *what, const struct pb_type *type,
                const void *request)
{
    struct lockstep_result result = {.error = LOCKSTEP_ENOMEM, .text = "out of memory"};
    struct method_request encoded;
    struct buffer bytes;

    if (entity_encode_request(entities, kind, type, request, &bytes, &encoded))
        (void)client_request_wait(entity_client_target(entities), &encoded, &result);
    buffer_close(&bytes);

    int rc = entity_take_result(entities, kind, &result);
    return rc == EXIT_OK || what == NULL ? rc : entity_fail_call(entities, what);
}

void entity_call_start(struct entity_client *entities, enum pb_kind kind, lockstep_result_callback *callback,
                       void *context, const struct pb_type *type, const void *request)
{
    struct method_request encoded;
    struct buffer bytes;
    int rc = LOCKSTEP_ENOMEM;

    if (entity_encode_request(entities, kind, type, request, &bytes, &encoded))
        rc = client_request(entity_client_target(entities), &encoded, callback, context);
    buffer_close(&bytes);
    if (rc == 0) return;

    const struct lockstep_result unsent = {
        .error = rc, .fate = LOCKSTEP_NOT_APPENDED, .endpoint = "", .text = lockstep_error_text(rc)};
    callback(context, &unsent);
}

int entity_client_read_shards(struct entity_client *entities)
{
    if (lockstep_client_shards_wait(entities->client, &entities->result) == 0 &&
        (entities->result.code == 0 || entities->result.code == LOCKSTEP_NO_METHOD))
        return EXIT_OK; /* a managed state machine has jobs and dead letters, but no shards */
    return entity_fail_call(entities, entities->cli->command->name);
}

bool entity_client_visit(struct entity_client *entities, uint32_t nth)
{
    const uint32_t only = entities->cli->shard;
    uint32_t number = 0;

    /* With --shard, the loop has a single iteration, which advances to that shard. */
    entities->shard = only == 0 || nth == 0 ? lockstep_client_shard(entities->client, nth, &number) : NULL;
    while (entities->shard != NULL && number != 0 && number < only)
        entities->shard = lockstep_client_shard(entities->client, ++nth, &number);
    return entities->shard != NULL;
}

static int entity_list_compare(const void *one, const void *other)
{
    return strcmp(one, other);
}

/* Visit an item unless its id is already in the tree `ids`. Duplicates occur because the state machine restarts a
 * listing when the next item has been deleted. */
static int entity_list_visit(struct entity_list *list, const union pb_any *item, void **ids)
{
    char number[24];
    struct slice name;
    if (list->kind == KIND_LIST_JOBS)
        name = item->listed_job.job.id;
    else if (list->kind == KIND_LIST_QUEUES)
        name = item->queue.settings.queue;
    else
        name = slice_between(number, format_number(number, item->dead_letter.id));

    char *id = strndup(name.data, name.size);
    char **found = id != NULL ? tsearch(id, ids, entity_list_compare) : NULL;
    const bool is_new = found != NULL && *found == id;
    if (is_new)
        list->count++;
    else
        free(id);

    if (found != NULL && (!is_new || list->visit(list, item))) return EXIT_OK;
    return cli_fail(list->entities->cli, EXIT_FAILED, list->entities->cli->command->name, "", "out of memory");
}

/* The responses for jobs, queues and dead letters have the same layout, so all are read as a page of jobs. */
static int entity_list_read_shard(struct entity_list *list)
{
    struct entity_client *entities = list->entities;
    const char *what = entities->cli->command->name;
    struct pb_list_jobs_response *page = &entities->response.list_jobs_response;
    struct pb_list_jobs_request request = list->jobs;
    union pb_any item;
    void *ids = NULL;
    int rc;

    do {
        rc = list->kind == KIND_LIST_JOBS
                 ? ENTITY_CALL(entities, list->kind, what, &request)
                 : ENTITY_CALL(entities, list->kind, what, &(struct pb_page_request){request.page});
        while (rc == EXIT_OK && pb_next_as(pb_method_of(list->kind)->response->fields->message, &page->jobs, &item))
            rc = entity_list_visit(list, &item, &ids);
        if (rc != EXIT_OK) break;

        fflush(stdout);
        request.page = page->next;
    } while (request.page != 0 && !ferror(stdout));

    tdestroy(ids, free);
    return rc;
}

int entity_list_read(struct entity_list *list)
{
    int rc = EXIT_OK;

    /* Finish the iteration even after an error, because its end resets entities->shard. */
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

int entity_refuse_shard_flag(const struct cli *cli)
{
    return cli_fail(cli, EXIT_USAGE, "--shard", "omit it", "the id already identifies the shard");
}

int entity_client_run(const struct cli *cli, int (*run)(struct entity_client *entities), void *context)
{
    struct entity_client entities = {.cli = cli, .context = context};
    int rc = cli_connect(cli, &entities.client);
    if (rc == EXIT_OK) rc = entity_client_read_shards(&entities);
    if (rc == EXIT_OK) rc = run(&entities);
    lockstep_client_close(entities.client);
    return rc;
}
