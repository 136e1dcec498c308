/* SPDX-License-Identifier: Apache-2.0 */
/* query.c - `lockstep query`: reads the state machine's state. */
#include <stdio.h>
#include <string.h>

#include "cli/client/input.h"
#include "cli/common/cli.h"
#include "cli/common/entity_text.h"
#include "clients/c/call.h"

enum { CONSISTENCY, MAX_STALENESS, LOCAL, MIN_INDEX, CLUSTER_ID, BINARY };
static const struct cli_flag flags[] = {
    [CONSISTENCY] = {"consistency", "HOW",
                     "linearizable (the default: the leader answers), follower (also linearizable, but the first "
                     "endpoint that is not the leader answers), bounded-stale, or local"},
    [MAX_STALENESS] = {"max-staleness", "TIME",
                       "maximum age of the state for a bounded-stale read, up to 10s; default: 1s"},
    [LOCAL] = {"local", NULL, "short for --consistency local: read the contacted node's state, which may be stale"},
    [MIN_INDEX] = {"min-index", "N",
                   "wait until the node has applied this log index, to read your own writes; requires --cluster-id"},
    [CLUSTER_ID] = {"cluster-id", "ID",
                    "the cluster_id that -o json printed with that index; the query is rejected if the id has changed"},
    [BINARY] = {"binary", NULL, "with -, send the bytes of standard input unchanged"},
    {NULL, NULL, NULL},
};

struct query_run {
    const struct cli *cli;
    enum pb_kind kind;
    int exit_code;
};

/* Print the query's reply or error, and record the exit code. */
static void query_ended(void *context, const struct lockstep_result *answer)
{
    struct query_run *run = context;
    const struct lockstep_result shown = entity_text_result(run->kind, answer), *result = &shown;
    const struct cli *cli = run->cli;
    run->exit_code = cli_exit_of(result);

    if (result->error != 0) {
        run->exit_code = cli_fail_result(cli, "query", result);
    } else if (cli->json) {
        output_print(OUTPUT(Queried, .code = result->code, .reply = output_bytes(result->reply, result->reply_bytes),
                            .index = result->index, .cluster_id = result->cluster_id, .endpoint = result->endpoint,
                            .exit = run->exit_code));
    } else if (result->code != 0) {
        (void)cli_fail_code("query", result);
    } else if (result->reply_bytes > 0) {
        show_reply(stdout, cli->terminal, result->reply, result->reply_bytes);
        fputc('\n', stdout);
    } else if (cli->terminal) { /* an empty list has no line */
        fputs("the reply is empty\n", stderr);
    }
}

/* Set the query's consistency level from the flags. A flag that would have no effect is an error, so that the user
 * never gets a weaker read than intended. */
static int consistency_read(const struct cli *cli, struct lockstep_query *query)
{
    static const char *const names[] = {[LOCKSTEP_LINEARIZABLE] = "linearizable",
                                        [LOCKSTEP_LOCAL] = "local",
                                        [LOCKSTEP_FOLLOWER] = "follower",
                                        [LOCKSTEP_BOUNDED_STALE] = "bounded-stale"};
    const char *text = cli->values[CONSISTENCY];
    unsigned how = LOCKSTEP_LINEARIZABLE;
    uint64_t staleness_ns = 1000000000;

    if (cli->values[LOCAL] != NULL) how = LOCKSTEP_LOCAL;
    if (text != NULL) {
        for (how = 0; how < sizeof names / sizeof names[0] && strcmp(text, names[how]) != 0;) how++;
        if (how == sizeof names / sizeof names[0])
            return cli_fail(cli, EXIT_USAGE, "--consistency", "use linearizable, follower, bounded-stale or local",
                            "'%.60s' is not a consistency level", text);
        if (cli->values[LOCAL] != NULL && how != LOCKSTEP_LOCAL)
            return cli_fail(cli, EXIT_USAGE, "--local", "omit one of them", "conflicts with --consistency %s", text);
    }

    int rc = cli_duration(cli, MAX_STALENESS, 1000000, 10000000000, &staleness_ns);
    if (rc != EXIT_OK) return rc;
    if (cli->values[MAX_STALENESS] != NULL && how != LOCKSTEP_BOUNDED_STALE)
        return cli_fail(cli, EXIT_USAGE, "--max-staleness", "add --consistency bounded-stale",
                        "it applies only to bounded-stale reads");

    query->consistency = (enum lockstep_consistency)how;
    query->max_staleness_ms = (uint32_t)(staleness_ns / 1000000);
    return EXIT_OK;
}

/* Pass over the leader, so that a follower read takes load off it. The client returns to the leader if it is the only
 * endpoint that works. */
static int query_avoid_leader(const struct cli *cli, struct lockstep_client *client)
{
    struct lockstep_result result;
    struct lockstep_status status;

    const int rc = lockstep_status_wait(client, 0, &result, &status);
    if (rc == LOCKSTEP_EUNREACHABLE || rc == LOCKSTEP_ETIMEDOUT) return cli_fail_result(cli, "query", &result);

    if (rc == 0 && strcmp(status.role, "leader") == 0) (void)client_endpoint_leave(client);
    return EXIT_OK;
}

static int query_run(struct cli *cli)
{
    struct query_run run = {.cli = cli};
    struct lockstep_query query = {0};
    int rc = consistency_read(cli, &query);
    if (rc == EXIT_OK) rc = cli_number(cli, MIN_INDEX, 0, UINT64_MAX, &query.min_index);
    if (rc == EXIT_OK) rc = cli_id(cli, CLUSTER_ID, &query.cluster_id);
    if (rc == EXIT_OK && query.min_index != 0 && query.cluster_id == 0)
        return cli_fail(cli, EXIT_USAGE, "--min-index",
                        "add --cluster-id with the cluster_id that -o json printed with that index",
                        "a restored or recovered cluster reuses indexes for other commands");
    if (rc != EXIT_OK) return rc;
    if (cli->values[BINARY] != NULL && !input_is_named(cli)) return input_fail_unnamed(cli, BINARY);

    struct lockstep_client *client = NULL;
    struct buffer text, request;
    buffer_open(&request, SIZE_MAX / 4);
    rc = input_read_request(cli, cli->values[BINARY] != NULL, "", &text);

    struct slice bytes = slice_of_buffer(&text);
    if (rc == EXIT_OK) rc = cli_connect(cli, &client);
    if (rc == EXIT_OK && entity_text_is_for(client, bytes)) {
        query.kind = run.kind = entity_text_translate("query", bytes, NOTATION_QUERY, &request);
        bytes = slice_of_buffer(&request);
        if (run.kind == KIND_PLAIN) rc = EXIT_USAGE;
    }

    if (rc == EXIT_OK && query.consistency == LOCKSTEP_FOLLOWER) rc = query_avoid_leader(cli, client);

    query.query = bytes.data;
    query.query_bytes = bytes.size;
    int started = rc == EXIT_OK ? lockstep_query(client, &query, query_ended, &run) : 0;
    if (started != 0) rc = cli_fail(cli, EXIT_USAGE, "query", "", "%s", lockstep_error_text(started));
    if (rc == EXIT_OK) cli_wait(cli, client);
    if (rc == EXIT_OK) rc = run.exit_code;

    lockstep_client_close(client);
    buffer_close(&request);
    buffer_close(&text);
    return rc;
}

const struct command command_query = {
    .name = "query",
    .group = HELP_GROUP_COMMON,
    .words = "QUERY...",
    .text = "run a read-only query against the state machine",
    .details = "Sends a query and prints the reply. By default the read is linearizable: it reflects every command "
               "that was acknowledged before the query started. With the kv state machine (see 'lockstep help kv'):\n"
               "  lockstep query get colour\n"
               "  lockstep query --consistency bounded-stale --max-staleness 500ms get colour\n"
               "The arguments are joined as for 'lockstep propose'. Pass - to read one query from all of standard "
               "input, as UTF-8 text with LF or CRLF. The line ends and blank lines around it are dropped.\n"
               "Exit status: 5 if the state machine rejects the query.\n",
    .talks = true,
    .flags = flags,
    .run = query_run,
};
