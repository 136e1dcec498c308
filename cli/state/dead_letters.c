/* SPDX-License-Identifier: Apache-2.0 */
/* dead_letters.c - `lockstep dead-letters`: lists dead letters, resends them, or drops them.
 *
 * A dead letter is a message, timer or job result that the state machine could not handle. Identical ones share an
 * id, and are counted as *copies*. A copy is *settled* once it has been resent successfully or dropped. For "all",
 * the command first lists the dead letters, and then sends their commands in batches on one stream per shard. */
#include <inttypes.h>

#include "base/buffer.h"
#include "proto/api/shard_map.h"
#include "cli/state/entity_client.h"
#include "lockstep/entity.h"

enum { AGAIN, DROP, CONFIRM };
static const struct cli_flag flags[] = {
    [AGAIN] = {"again", "ID|all", "resend this dead letter, or all; a dead letter that fails again is kept"},
    [DROP] = {"drop", "ID|all", "delete this dead letter, or all"},
    [CONFIRM] = {"confirm", "CLUSTER", "the cluster's name, to drop all without a prompt"},
    {NULL, NULL, NULL},
};

static bool dead_letters_print_one(struct entity_list *list, const union pb_any *item)
{
    if (list->entities->cli->json) {
        output_print_item(output_dead_letter(&item->dead_letter));
    } else {
        dead_letter_print(stdout, &item->dead_letter);
        putchar('\n');
    }
    return true;
}

static int dead_letters_print(struct entity_client *entities)
{
    struct entity_list list = {.entities = entities, .kind = KIND_LIST_DEAD_LETTERS, .visit = dead_letters_print_one};
    int rc = entity_list_read(&list);
    if (rc == EXIT_OK && list.count == 0 && !entities->cli->json) fputs("no dead letters\n", stderr);
    return rc;
}

/* --- all dead letters --- */

enum { BATCH_COMMANDS_MAX = 256 };

struct listed_dead_letter {
    uint64_t id;
    uint64_t count, settled; /* copies */
    bool is_timer;           /* one command settles all copies */
    bool has_failed;
};

/* The dead letters that existed at the start. Later ones are ignored, so the command terminates even if resending
 * creates more. */
struct listed_dead_letters {
    struct buffer dead_letters; /* of struct listed_dead_letter */
    uint64_t count, settled;    /* copies */
};

static bool dead_letters_note(struct entity_list *list, const union pb_any *item)
{
    struct listed_dead_letters *all = list->context;
    const struct pb_dead_letter *dead_letter = &item->dead_letter;
    const struct listed_dead_letter listed = {
        .id = dead_letter->id, .count = dead_letter->copies, .is_timer = slice_is(dead_letter->message.kind, "timer")};
    all->count += listed.count;
    return buffer_append(&all->dead_letters, &listed, sizeof listed);
}

/* The commands of one round trip. */
struct dead_letters_batch {
    struct entity_client *entities;
    struct listed_dead_letters *all;
    int flag, exit_code;
    struct lockstep_stream *stream;
    uint32_t count; /* 0 again when the answer has come */
    struct dead_letter_command {
        struct listed_dead_letter *listed;
        uint64_t copies;
        char request[32];
    } commands[BATCH_COMMANDS_MAX];
    struct lockstep_proposal proposals[BATCH_COMMANDS_MAX];
};

/* Skip a dead letter that fails again, even if it crashes the state machine. Any other error stops the command. */
static void dead_letters_take_result(struct dead_letters_batch *batch, const struct dead_letter_command *command,
                                     const struct lockstep_result *result)
{
    int error = result->error;
    if (error == 0 && result->code == 0) {
        command->listed->settled += command->copies;
        batch->all->settled += command->copies;
    } else if (error != 0 && error != LOCKSTEP_ESKIPPED && error != LOCKSTEP_EQUARANTINED) {
        if (batch->exit_code == EXIT_OK)
            batch->exit_code = cli_fail_result(batch->entities->cli, "dead-letters", result);
    } else if (!command->listed->has_failed) {
        command->listed->has_failed = true;
        fprintf(stderr, "lockstep: dead letter %" PRIu64 ": %s", command->listed->id, error != 0 ? result->text : "");
        const struct slice why = pb_error_of(result->code, result_reply(result)).message;
        if (error == 0) show_reply(stderr, true, (const uint8_t *)why.data, why.size);
        fputc('\n', stderr);
    }
}

static void dead_letters_answered(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count)
{
    struct dead_letters_batch *batch = context;
    (void)tag;
    for (uint32_t i = 0; i < count; i++) dead_letters_take_result(batch, &batch->commands[i], &results[i]);
    batch->count = 0;
}

/* Send the batch, and wait for its answer. */
static void dead_letters_flush(struct dead_letters_batch *batch)
{
    const struct cli *cli = batch->entities->cli;
    struct lockstep_client *client = batch->entities->client;
    uint64_t end_ns =
        cli_now_ns() + LOCKSTEP_MILLISECONDS(cli->timeout_ms != 0 ? cli->timeout_ms : LOCKSTEP_DEADLINE_MS_DEFAULT);
    bool is_sent = false;

    while (batch->count > 0 && batch->exit_code == EXIT_OK) {
        if (!is_sent) is_sent = lockstep_stream_send(batch->stream, batch->proposals, batch->count, 0) == 0;
        if ((!is_sent && cli_now_ns() > end_ns) || lockstep_client_poll(client, 100) != 0)
            batch->exit_code = cli_fail(cli, EXIT_NOT_READY, "dead-letters", "run 'lockstep status' to find the cause",
                                        "no leader accepts the commands: %s", lockstep_client_trouble(client));
    }
}

/* Queue the commands for all copies of a dead letter. The number in flight grows with the number that succeeded, as
 * in TCP slow start, so a dead letter that still fails is not tried thousands of times. */
static void dead_letters_add_commands(struct dead_letters_batch *batch, struct listed_dead_letter *listed)
{
    const uint64_t step = batch->flag == DROP || listed->is_timer ? listed->count : 1;
    for (uint64_t sent = 0; sent < listed->count; sent += step) {
        if (batch->count == BATCH_COMMANDS_MAX || sent > 2 * listed->settled) dead_letters_flush(batch);
        if (batch->exit_code != EXIT_OK || listed->has_failed) return;

        struct dead_letter_command *command = &batch->commands[batch->count];
        *command = (struct dead_letter_command){.listed = listed, .copies = step};
        const char *end = batch->flag == DROP
                              ? pb_write(command->request, &(struct pb_drop_dead_letter_request){listed->id, step})
                              : pb_write(command->request, &(struct pb_dead_letter_id){listed->id});
        batch->proposals[batch->count++] =
            (struct lockstep_proposal){.command = command->request,
                                       .command_bytes = (size_t)(end - command->request),
                                       .kind = batch->flag == DROP ? KIND_DROP_DEAD_LETTER : KIND_RESEND_DEAD_LETTER};
    }
}

/* Resend or drop the listed dead letters of one shard. `shard` is 0 for an unsharded cluster. */
static int dead_letters_settle_listed(struct entity_client *entities, struct lockstep_client *client, uint32_t shard,
                                      int flag, struct listed_dead_letters *all)
{
    static struct dead_letters_batch batch;
    batch = (struct dead_letters_batch){.entities = entities, .all = all, .flag = flag};
    const struct lockstep_stream_options options = {.size = sizeof options,
                                                    .commands_max = BATCH_COMMANDS_MAX,
                                                    .deadline_ms = entities->cli->timeout_ms,
                                                    .context = &batch,
                                                    .answered = dead_letters_answered};
    if (lockstep_stream_open(client, &options, &batch.stream) != 0)
        return cli_fail(entities->cli, EXIT_FAILED, "dead-letters", "", "out of memory");

    /* Each shard allocates ids from its own range, so the id identifies the shard. */
    struct listed_dead_letter *items = (void *)all->dead_letters.memory;
    for (size_t i = 0; i < buffer_count(&all->dead_letters) / sizeof *items; i++)
        if (shard == 0 || items[i].id / DEAD_LETTERS_OF_A_SHARD + 1 == shard)
            dead_letters_add_commands(&batch, &items[i]);

    dead_letters_flush(&batch);
    lockstep_stream_close(batch.stream);
    return batch.exit_code;
}

static void dead_letters_print_settled(const struct cli *cli, int flag, const struct listed_dead_letters *all)
{
    const char *outcome = flag == AGAIN ? "handled" : "dropped";
    if (cli->json) {
        output_print(OUTPUT(Settled, .target = "all", .outcome = outcome, .count = all->settled,
                            .left = all->count - all->settled));
    } else {
        printf("dead letters %s: %s of %s\n", outcome, show_count(all->settled), show_count(all->count));
    }
}

/* Resend or drop all dead letters that exist now. Returns EXIT_REFUSED if some of them remain. */
static int dead_letters_settle_all(struct entity_client *entities)
{
    const struct cli *cli = entities->cli;
    int flag = cli->values[AGAIN] != NULL ? AGAIN : DROP;
    struct listed_dead_letters all = {.count = 0};
    struct entity_list list = {
        .entities = entities, .kind = KIND_LIST_DEAD_LETTERS, .visit = dead_letters_note, .context = &all};

    buffer_open(&all.dead_letters, SIZE_MAX / 4);
    int rc = entity_list_read(&list);
    if (rc == EXIT_OK && flag == DROP && all.count > 0)
        rc = entity_confirm_drop(entities, CONFIRM, all.count, "dead letters");

    for (uint32_t nth = 0; rc == EXIT_OK && all.count > 0; nth++) {
        uint32_t shard;
        struct lockstep_client *client = lockstep_client_shard(entities->client, nth, &shard);
        if (client == NULL) break;

        rc = dead_letters_settle_listed(entities, client, shard, flag, &all);
    }
    buffer_close(&all.dead_letters);
    if (rc != EXIT_OK) return rc;

    dead_letters_print_settled(cli, flag, &all);
    return all.settled == all.count ? EXIT_OK : EXIT_REFUSED;
}

/* --- one dead letter --- */

/* Resend one copy of the dead letter with the given id, or drop all its copies. */
static int dead_letters_settle(struct entity_client *entities)
{
    const struct cli *cli = entities->cli;
    int flag = cli->values[AGAIN] != NULL ? AGAIN : DROP;
    const char *id = cli->values[flag];
    const uint64_t number = slice_to_number(slice_of(id));
    if (number == 0)
        return cli_fail(cli, EXIT_REFUSED, "dead-letters", "'lockstep dead-letters' shows the ids",
                        "there is no dead letter %.60s", id);

    int rc = flag == AGAIN
                 ? ENTITY_CALL(entities, KIND_RESEND_DEAD_LETTER, "dead-letters", &(struct pb_dead_letter_id){number})
                 : ENTITY_CALL(entities, KIND_DROP_DEAD_LETTER, "dead-letters",
                               &(struct pb_drop_dead_letter_request){.id = number});
    if (rc != EXIT_OK) return rc;

    if (cli->json) {
        output_print(OUTPUT(Settled, .target = id, .count = 1, .outcome = flag == AGAIN ? "handled" : "dropped",
                            .phase = flag == AGAIN ? output_slice(entities->response.ask_response.phase)
                                                   : (ProtobufCBinaryData){0}));
    } else if (flag == AGAIN && entities->response.ask_response.phase.size > 0) {
        printf("dead letter %s was handled; its entity is %.*s\n", id,
               SLICE_WHOLE(entities->response.ask_response.phase));
    } else {
        printf("dead letter %s was %s\n", id, flag == AGAIN ? "handled" : "dropped");
    }
    return EXIT_OK;
}

static int dead_letters_run(struct cli *cli)
{
    bool again = cli->values[AGAIN] != NULL, drop = cli->values[DROP] != NULL;
    if (again && drop)
        return cli_fail(cli, EXIT_USAGE, "dead-letters", "specify only one",
                        "--again and --drop are mutually exclusive");
    if (!again && !drop) return entity_client_run(cli, dead_letters_print, NULL);

    bool is_all = strcmp(cli->values[again ? AGAIN : DROP], "all") == 0;
    if (!is_all && cli->shard != 0) return entity_refuse_shard_flag(cli);
    return entity_client_run(cli, is_all ? dead_letters_settle_all : dead_letters_settle, NULL);
}

const struct command command_dead_letters = {
    .name = "dead-letters",
    .group = HELP_GROUP_DATA,
    .text = "list, resend or drop failed messages, timers and job results",
    .details = "Prints each dead letter with the reason for its failure, oldest first. Identical dead letters are "
               "listed once, with a count.\n"
               "A dead letter is kept until you resend or drop it. Fix the cause first, for example with an "
               "upgrade, and then resend:\n"
               "  lockstep dead-letters --again all\n"
               "If a dead letter has several copies, --again ID resends one copy, whereas --drop ID deletes them "
               "all.\n"
               "Exit status: 5 if there is no such dead letter, a message fails again, or you do not confirm --drop "
               "all.\n",
    .talks = true,
    .takes_shard = true,
    .flags = flags,
    .run = dead_letters_run,
};
