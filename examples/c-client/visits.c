/* SPDX-License-Identifier: Apache-2.0 */
/* A lockstep client that counts visits in the built-in key-value store.
 *
 * The library finds the leader and retries until the deadline. The cluster applies each command
 * once, however often the library sends it, so this program needs no retry loop. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <lockstep/client.h>

enum { DEADLINE_MS = 30000, BURST_COMMANDS = 10000, IN_FLIGHT_MAX = 256, EXIT_USAGE = 2 };

/* Commands and queries are opaque bytes to lockstep. The key-value store expects text. */
static const char increment[] = "incr visits 1";
static const char lookup[] = "get visits";

/* Returns true if the operation succeeded. Otherwise prints the reason. */
static bool check_result(const struct lockstep_result *result)
{
    if (result->error != 0) {
        fprintf(stderr, "visits: %s\n", result->text);

        /* An error does not imply that nothing happened: the reply may have been lost. */
        if (result->fate == LOCKSTEP_UNKNOWN)
            fprintf(stderr, "visits: the command may have been applied\n");
        else if (result->fate == LOCKSTEP_APPLIED)
            fprintf(stderr, "visits: the command was applied\n");
        return false;
    }

    /* A nonzero code is a rejection by the state machine, and the reply holds the reason. */
    if (result->code != 0) {
        fprintf(stderr, "visits: rejected: %.*s\n", (int)result->reply_bytes,
                (const char *)result->reply);
        return false;
    }

    return true;
}

/* A reply is not NUL-terminated, and is valid only until the next call on the client. */
static int print_result(const struct lockstep_result *result)
{
    if (!check_result(result))
        return EXIT_FAILURE;

    printf("%.*s\n", (int)result->reply_bytes, (const char *)result->reply);
    return EXIT_SUCCESS;
}

/* A blocking command. With an idempotency key, even another process can safely repeat it. */
static int visits_add(struct lockstep_client *client, const char *idempotency_key)
{
    const struct lockstep_proposal proposal = {
        .command = increment,
        .command_bytes = strlen(increment),
        .idempotency_key = idempotency_key,
    };
    struct lockstep_result result;

    lockstep_propose_wait(client, &proposal, &result);
    return print_result(&result);
}

/* A blocking query. Queries are linearizable by default. */
static int visits_get(struct lockstep_client *client)
{
    const struct lockstep_query query = {.query = lookup, .query_bytes = strlen(lookup)};
    struct lockstep_result result;

    lockstep_query_wait(client, &query, &result);
    return print_result(&result);
}

struct burst {
    int started;
    int applied;
    bool has_failed;
};

/* Runs exactly once for each command, inside lockstep_client_poll() or lockstep_client_close(). */
static void burst_on_result(void *context, const struct lockstep_result *result)
{
    struct burst *burst = context;

    if (burst->has_failed)
        return;

    if (check_result(result))
        burst->applied++;
    else
        burst->has_failed = true;
}

/* Asynchronous commands. With many in flight, the cluster commits them in batches. */
static int visits_burst(struct lockstep_client *client, struct burst *burst)
{
    const struct lockstep_proposal proposal = {
        .command = increment,
        .command_bytes = strlen(increment),
    };

    while (burst->applied < BURST_COMMANDS && !burst->has_failed) {
        int in_flight = burst->started - burst->applied;
        int error;

        if (burst->started < BURST_COMMANDS && in_flight < IN_FLIGHT_MAX) {
            error = lockstep_propose(client, &proposal, burst_on_result, burst);
            burst->started++;
        } else {
            error = lockstep_client_poll(client, -1); /* -1: no timeout */
        }

        if (error != 0) {
            fprintf(stderr, "visits: %s\n", lockstep_error_text(error));
            burst->has_failed = true;
        }
    }

    printf("%d commands acknowledged\n", burst->applied);
    return burst->has_failed ? EXIT_FAILURE : EXIT_SUCCESS;
}

int main(int argc, char **argv)
{
    /* Without .endpoints, the library uses $LOCKSTEP_ENDPOINTS, or else 127.0.0.1:7401. */
    const struct lockstep_client_options options = {
        .size = sizeof options,
        .deadline_ms = DEADLINE_MS,
    };
    struct lockstep_client *client;
    char why[LOCKSTEP_TEXT_BYTES_MAX];

    if (lockstep_client_open(&options, &client, why, sizeof why) != 0) {
        fprintf(stderr, "visits: %s\n", why);
        return EXIT_FAILURE;
    }

    /* This must outlive the client, because closing runs the callbacks that are still pending. */
    struct burst burst = {0};
    int status = EXIT_USAGE;

    if (argc == 2 && strcmp(argv[1], "add") == 0)
        status = visits_add(client, NULL);
    else if (argc == 3 && strcmp(argv[1], "add") == 0)
        status = visits_add(client, argv[2]);
    else if (argc == 2 && strcmp(argv[1], "get") == 0)
        status = visits_get(client);
    else if (argc == 2 && strcmp(argv[1], "burst") == 0)
        status = visits_burst(client, &burst);
    else
        fprintf(stderr, "usage: visits add [IDEMPOTENCY_KEY] | visits get | visits burst\n");

    lockstep_client_close(client);
    return status;
}
