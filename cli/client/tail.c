/* SPDX-License-Identifier: Apache-2.0 */
/* tail.c - `lockstep tail`: prints the committed commands, one per line.
 *
 * There are two sources. For a node on this host, the command reads the node's shared memory, which puts almost no
 * load on the node but has no results. For a remote node, or with --results, it uses the Watch RPC, which includes
 * each result but reaches back only to recent commands. */
#include <errno.h>
#include <inttypes.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/dial.h"
#include "cli/client/call_json.h"
#include "cli/client/follow.h"
#include "cli/common/entity_text.h"
#include "server/transcoder/json_process.h"
#include "statemachine/runner/sessions/keys.h"

enum { RESULTS = FOLLOW_FLAGS };
static const struct cli_flag flags[] = {
    [FOLLOW_FROM] = {"from", "POSITION", "start at this position, counted from 1; default: only new commands"},
    [FOLLOW_CLUSTER_ID] = {"cluster-id", "ID",
                           "the cluster_id that -o json printed with that position; required for a position above 1"},
    [FOLLOW_COUNT] = {"count", "N", "exit after N commands"},
    [RESULTS] = {"results", NULL, "show the result of each command; implied for a node on another host"},
    {NULL, NULL, NULL},
};

static const char *tail_effect_name(enum lockstep_effect effect)
{
    static const char *const names[] = {"unknown", "applied", "repeated", "skipped", "dropped"};
    return names[(size_t)effect < sizeof names / sizeof names[0] ? effect : 0];
}

/* `result` is NULL for a command read from shared memory. */
static void tail_show_json(uint64_t cluster_id, const struct lockstep_tail_record *record, struct shown_command shown,
                           const struct lockstep_watched_command *result)
{
    Output__Command *command =
        OUTPUT(Command, .position = record->position, .cluster_id = cluster_id, .index = record->index,
               .term = record->term, .time_ns = record->time_ns, .kind = show_command_kind(record->kind),
               .session = record->session, .seq = record->seq, .client = record->client);
    if (result != NULL) {
        command->effect = tail_effect_name(result->effect);
        command->code = result->code;
        if (result->reply != NULL) command->reply = output_bytes(result->reply, result->reply_bytes);
    }
    output_print_item(output_command(command, shown));
}

static void tail_show_result(const struct lockstep_watched_command *result)
{
    if (result->code != 0)
        printf("  -> refused with code %" PRId32, result->code);
    else
        printf("  -> %s", tail_effect_name(result->effect));
    if (result->reply_bytes == 0 || result->record.kind == LOCKSTEP_COMMAND_SESSION_OPEN) return;
    fputs(": ", stdout);
    show_in_line(result->reply, result->reply_bytes);
}

static void tail_show_text(const struct lockstep_tail_record *record, struct shown_command shown,
                           const struct lockstep_watched_command *result)
{
    printf("%12" PRIu64 "  %s index=%" PRIu64, record->position, show_command_kind(record->kind), record->index);
    if (record->client[0] != 0) printf(" client=%s", record->client);
    bool has_key = session_is_key(record->session);
    if (record->session != 0) printf(" %s=%016" PRIx64, has_key ? "key" : "session", record->session);
    if (record->session != 0 && record->seq != 0 && !has_key) printf(" seq=%" PRIu64, record->seq);
    if (shown.method[0] != 0) printf(" method=%s", shown.method);

    printf(" bytes=%zu%s", shown.bytes, shown.payload.size > 0 ? "  " : "");
    show_in_line((const uint8_t *)shown.payload.data, shown.payload.size);
    if (result != NULL) tail_show_result(result);
    putchar('\n');
}

/* Print one command from either source, and count it towards --count. `result` is NULL for shared memory. */
static void tail_show(struct follow *follow, uint64_t cluster_id, const struct lockstep_tail_record *record,
                      const struct lockstep_watched_command *result)
{
    const bool is_call = record->kind == LOCKSTEP_COMMAND_CALL;
    struct shown_command shown = show_command(record->kind, slice_of_bytes(record->payload, record->payload_bytes));
    struct lockstep_watched_command copy;
    if (is_call) shown.payload = call_json(follow->cli, shown.method, CALL_REQUEST, shown.payload);

    /* Decode the reply for display. The result belongs to the client library, so modify a copy. */
    if (result != NULL && result->effect == LOCKSTEP_EFFECT_APPLIED && result->reply != NULL) {
        const struct lockstep_result text = entity_text_result(
            record->kind, &(struct lockstep_result){
                              .code = result->code, .reply = result->reply, .reply_bytes = result->reply_bytes});
        struct slice reply = slice_of_bytes(text.reply, text.reply_bytes);
        if (is_call && result->code == 0) reply = call_json(follow->cli, shown.method, CALL_RESPONSE, reply);
        copy = *result;
        copy.reply = (const uint8_t *)reply.data;
        copy.reply_bytes = reply.size;
        result = &copy;
    }

    if (follow->cli->json)
        tail_show_json(cluster_id, record, shown, result);
    else
        tail_show_text(record, shown, result);
    follow_count(follow);
}

/* --- commands that wait for the transcoder --- */

/* Service calls that are available together share an exchange with the transcoder. Until then they are held back, and
 * so are the commands between them. Each is this struct, followed by its client's name, its payload and its reply. */
struct held_command {
    uint64_t cluster_id;
    struct lockstep_watched_command command;
    bool has_result;
};

static struct buffer held_commands;

/* Print the commands that are held back. Call this before waiting. */
static void tail_show_held(struct follow *follow)
{
    for (struct slice rest = slice_of_buffer(&held_commands); rest.size > 0 && follow_should_continue(follow);) {
        struct held_command held;
        struct lockstep_tail_record *record = &held.command.record;
        memcpy(&held, rest.data, sizeof held);

        record->client = rest.data + sizeof held;
        record->payload = record->client + strlen(record->client) + 1;
        const uint8_t *reply = (const uint8_t *)record->payload + record->payload_bytes;
        if (held.command.reply != NULL) held.command.reply = reply;

        tail_show(follow, held.cluster_id, record, held.has_result ? &held.command : NULL);
        rest = slice_between((const char *)reply + held.command.reply_bytes, rest.data + rest.size);
    }
    buffer_clear(&held_commands);
}

/* Returns false if there is no space for the command. */
static bool tail_hold(const struct cli *cli, struct held_command held)
{
    const struct lockstep_watched_command *command = &held.command;
    const struct lockstep_tail_record *record = &command->record;
    const struct slice payload = slice_of_bytes(record->payload, record->payload_bytes);
    if (command->reply == NULL) held.command.reply_bytes = 0;

    const struct slice parts[] = {{(const char *)&held, sizeof held},
                                  {record->client, strlen(record->client) + 1},
                                  payload,
                                  slice_of_bytes(command->reply, command->reply_bytes)};
    if (buffer_claim(&held_commands, parts[0].size + parts[1].size + parts[2].size + parts[3].size) == NULL)
        return false;
    for (size_t i = 0; i < sizeof parts / sizeof *parts; i++)
        (void)buffer_append(&held_commands, parts[i].data, parts[i].size);
    if (record->kind != LOCKSTEP_COMMAND_CALL) return true;

    const struct shown_command shown = show_command(record->kind, payload);
    call_json_prefetch(cli, shown.method, CALL_REQUEST, shown.payload);
    if (command->effect == LOCKSTEP_EFFECT_APPLIED && command->reply != NULL && command->code == 0)
        call_json_prefetch(cli, shown.method, CALL_RESPONSE, parts[3]);
    return true;
}

/* Print a command, now or with the next tail_show_held(). */
static void tail_add(struct follow *follow, struct held_command held)
{
    const struct lockstep_tail_record *record = &held.command.record;
    if (record->kind == LOCKSTEP_COMMAND_CALL || buffer_count(&held_commands) > 0) {
        if (tail_hold(follow->cli, held)) return;
        tail_show_held(follow);
    }

    if (follow_should_continue(follow))
        tail_show(follow, held.cluster_id, record, held.has_result ? &held.command : NULL);
}

/* --- the two sources --- */

/* Print records from shared memory until the loop is stopped. From lockstep_tail_next(), EUNAVAILABLE only means
 * that no record is ready. Returns the exit code. */
static int tail_print(struct follow *follow, struct lockstep_tail *tail)
{
    struct lockstep_tail_record record;
    struct lockstep_tail_status status;
    follow_take_signals(follow);
    while (follow_should_continue(follow)) {
        /* Check the deadline before the library tries the node, so that its last error is known on a timeout. */
        bool is_over = cli_now_ns() >= follow->end_ns;
        int rc = lockstep_tail_next(tail, &record, 0);
        lockstep_tail_status(tail, &status);

        if (rc == 0) tail_add(follow, (struct held_command){.cluster_id = status.cluster_id, .command.record = record});
        if (rc != 0 || is_over) tail_show_held(follow);
        if (!follow_should_continue(follow)) break;

        if (rc != 0 && rc != LOCKSTEP_EUNAVAILABLE) {
            const char *advice = rc == LOCKSTEP_EUNREACHABLE && status.member_id != 0
                                     ? "or add --results, which needs only the client port"
                                     : "";
            return cli_fail(follow->cli, cli_error_exit(rc), "tail", advice, "%s", lockstep_tail_text(tail));
        }
        if (is_over) return follow_timeout(follow);

        if (rc != 0) {
            int fd = lockstep_tail_fd(tail), timeout_ms = lockstep_tail_timeout_ms(tail);
            follow_wait(follow, lockstep_tail_text(tail), fd, timeout_ms);
        }
    }
    return EXIT_OK;
}

static int tail_by_memory(struct follow *follow)
{
    const struct cli *cli = follow->cli;
    char why[1024];
    struct lockstep_tail *tail;
    const struct lockstep_tail_options options = {.size = sizeof options,
                                                  .endpoint = cli->to,
                                                  .deadline_ms = cli->timeout_ms,
                                                  .from_position = follow->start.position,
                                                  .cluster_id = follow->start.cluster_id};

    int rc = lockstep_tail_open(&options, &tail, why, sizeof why);
    if (rc != 0) return cli_fail_open(cli, rc, why);

    rc = tail_print(follow, tail);
    lockstep_tail_close(tail);
    return rc;
}

static void tail_command_came(void *follow, const struct lockstep_event *event)
{
    if (follow_should_continue(follow))
        tail_add(follow, (struct held_command){event->at.cluster_id, *event->command, .has_result = true});
}

static int tail_by_watch(struct follow *follow)
{
    struct lockstep_client *client;
    int rc = cli_connect(follow->cli, &client);
    if (rc != EXIT_OK) return rc;

    follow->polled = tail_show_held;
    follow_watch(follow, client, (struct lockstep_watch_options){.commands = true, .event = tail_command_came});
    lockstep_client_close(client);
    return follow_watch_exit(follow);
}

/* Whether the first endpoint is on another host. A socket can be bound only to an address of this host. */
static bool tail_is_remote(const char *endpoints)
{
    char first[LOCKSTEP_ENDPOINT_BYTES_MAX], host[256], port[8];
    struct addrinfo *found;
    if (endpoints == NULL) return false;

    const struct slice listed = dial_list_take(&endpoints);
    snprintf(first, sizeof first, "%.*s", SLICE_WHOLE(listed));
    if (!dial_address_split(first, host, port) || getaddrinfo(host, NULL, NULL, &found) != 0) return false;

    bool is_remote = cli_try_bind(found->ai_addr, found->ai_addrlen) == EADDRNOTAVAIL;
    freeaddrinfo(found);
    return is_remote;
}

static int tail_run(struct cli *cli)
{
    struct follow follow;
    int rc = follow_begin(cli, "commands", &follow);
    if (rc != EXIT_OK) return rc;
    if (follow.start.number != 0)
        return cli_fail(cli, EXIT_USAGE, "--from", "specify only the position",
                        "only events have a number after their position");

    bool needs_watch =
        cli->values[RESULTS] != NULL || tail_is_remote(cli->to != NULL ? cli->to : getenv("LOCKSTEP_ENDPOINTS"));
    buffer_open(&held_commands, 2 * (size_t)JSON_PREFETCH_BYTES); /* about half of it is messages */
    rc = needs_watch ? tail_by_watch(&follow) : tail_by_memory(&follow);
    buffer_close(&held_commands);
    return rc;
}

const struct command command_tail = {
    .name = "tail",
    .group = HELP_GROUP_DATA,
    .text = "print the commands as they are committed",
    .details = "Prints each committed command exactly once, in log order, even across a restart of the node. Use "
               "--to to select the node.\n"
               "  lockstep tail --to 127.0.0.1:7402 --from 1 --count 10\n"
               "If the node runs on this host as the same user, tail reads its shared memory, and its log for older "
               "commands. This puts almost no load on the node.\n"
               "From another host, or with --results, tail uses the client port and also prints each result: "
               "applied, refused, repeated, skipped or dropped. In this mode only recent commands are available "
               "(see limits.ring), and tail switches to another member if the node fails.\n"
               "Method calls are shown as JSON. For a state machine's own gRPC service, this requires that the "
               "client can fetch the service description from the node.\n"
               "To resume later, save the position and the cluster_id from -o json. You need both, because a "
               "restored or recovered cluster reuses positions under a new id.\n"
               "  lockstep tail --from 4711 --cluster-id 8ad31085d77dff74\n"
               "Exit status:\n"
               "  0  --count or --timeout was reached, SIGINT or SIGTERM, or the pipe was closed\n"
               "  3  fewer than --count commands arrived within --timeout\n"
               "  4  the node is unreachable, or its shared memory is unavailable\n"
               "  5  the position has been compacted, or belongs to another cluster id\n",
    .talks = true,
    .takes_shard = true,
    .timeout = "no limit",
    .flags = flags,
    .run = tail_run,
};
