/* SPDX-License-Identifier: Apache-2.0 */
/* watch.c - `lockstep watch`: prints the state machine's events, or waits for an entity to reach a phase.
 *
 * With --until, events alone are not enough, because the entity may be in the wanted phase already. The command
 * therefore reads the entity and watches it, in an order that cannot miss a change in between. If the watch falls
 * behind the retained events, both steps are repeated. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "base/units.h"
#include "cli/common/entity_text.h"
#include "clients/c/call.h"
#include "cli/client/catch_up.h"
#include "cli/client/follow.h"
#include "lockstep/machine.h"

enum { WATCHING_RETRY_MS = 200, WATCHING_BOOKMARK_MS = 1000 };

enum { EXACT = FOLLOW_FLAGS, UNTIL, BACKUP, BOOKMARKS };
static const struct cli_flag flags[] = {
    [FOLLOW_FROM] = {"from", "POSITION",
                     "start at this command (17), or at one of its events (17.2); default: only new events"},
    [FOLLOW_CLUSTER_ID] = {"cluster-id", "ID",
                           "the cluster_id that -o json printed with that position; required for a position above 1"},
    [FOLLOW_COUNT] = {"count", "N", "exit after N events"},
    [EXACT] = {"exact", NULL, "match PREFIX as a whole name: order/42, but not order/420"},
    [UNTIL] = {"until", "PHASE,...",
               "treat PREFIX as an entity address, and exit when the entity reaches one of these phases"},
    [BACKUP] = {"backup", "DIR", "replay this continuous backup for the events that the members no longer have"},
    [BOOKMARKS] = {"bookmarks", NULL, "with -o json, also print where to resume while no event matches"},
    {NULL, NULL, NULL},
};

struct watching {
    struct follow follow; /* must be first: the callback gets a pointer to this member */
    struct lockstep_client *client;
    const char *name, *until;
    char shown[WHY_BYTES]; /* the name, for a message */
    bool exact, has_entities;
    uint64_t epoch;                    /* --until: the highest epoch seen; grows when the entity moves */
    int exit_code;                     /* of the last watching_read_entity() */
    bool was_seen, reached, has_ended; /* --until: the entity has existed, is in a wanted phase, or has ended */
    uint64_t printed_position;         /* --bookmarks: of the last line */
    uint64_t bookmark_due_ns;
};

static bool watching_list_has(struct slice list, char separator, struct slice wanted)
{
    while (list.size > 0)
        if (slice_equals(slice_split(&list, separator), wanted)) return true;
    return false;
}

/* --- lines --- */

/* Returns false unless the event is the change of a table's row. */
static bool watching_read_change(const struct lockstep_event *event, struct pb_row_change *ret)
{
    return event_is_row_change(slice_of_bytes(event->name, event->name_bytes)) &&
           pb_read(slice_of_bytes(event->data, event->data_bytes), ret) && ret->id.size > 0;
}

static void watching_print_change(const struct lockstep_event *event, const struct pb_row_change *change)
{
    show_in_line(event->name, event->name_bytes);
    fputs(change->deleted ? "  delete " : "  put ", stdout);
    row_id_print(stdout, change->id);
}

/* A row is in base64 even if its bytes happen to be text, so that a consumer has only one case. */
static Output__RowChange *watching_output_change(const struct pb_row_change *change)
{
    Output__RowChange *output = OUTPUT(RowChange, .id = output_slice(change->id), .deleted = change->deleted);
    output->row_base64 = output_base64(change->row);
    return output;
}

static void watching_show_text(const struct lockstep_event *event, const struct pb_entity *entity)
{
    struct pb_dead_letter dead_letter;
    struct pb_row_change change;
    printf("%10" PRIu64 ".%" PRIu32 "  ", event->at.position, event->at.number);
    if (entity != NULL) {
        entity_print(stdout, entity, cli_wall_ns());
    } else if (slice_is(slice_of_bytes(event->name, event->name_bytes), EVENT_DEAD_LETTER) &&
               pb_read(slice_of_bytes(event->data, event->data_bytes), &dead_letter)) {
        dead_letter_print(stdout, &dead_letter);
    } else if (watching_read_change(event, &change)) {
        watching_print_change(event, &change);
    } else {
        show_in_line(event->name, event->name_bytes);
        if (event->data_bytes > 0) fputs("  ", stdout);
        show_in_line(event->data, event->data_bytes);
    }
    putchar('\n');
}

static Output__Event *watching_output_event(const struct watching *w, const struct lockstep_event *event)
{
    const struct slice name = slice_of_bytes(event->name, event->name_bytes),
                       data = slice_of_bytes(event->data, event->data_bytes);
    Output__Event *output = OUTPUT(Event, .position = event->at.position, .number = event->at.number,
                                   .cluster_id = event->at.cluster_id, .name = output_slice(name));

    struct pb_row_change change;
    if (watching_read_change(event, &change)) {
        output->change = watching_output_change(&change);
        return output;
    }

    struct buffer text;
    buffer_open(&text, SIZE_MAX / 4);
    const bool is_encoded =
        w->has_entities || (slice_is(name, EVENT_DEAD_LETTER) && pb_read(data, &(struct pb_dead_letter){0}));
    if (is_encoded) notation_write_event(&text, name, data);

    output->data = output_slice(is_encoded ? slice_of_buffer(&text) : data);
    buffer_close(&text);
    return output;
}

/* Print an event or an entity's state, and stop the watch if --until is decided. `event` is NULL if the entity comes
 * from a query, and `entity` is NULL if the event is not about an entity. */
static void watching_show(struct watching *w, const struct lockstep_event *event, const struct pb_entity *entity)
{
    if (w->follow.cli->json) {
        Output__Event *output = event != NULL ? watching_output_event(w, event) : OUTPUT(Event, .position = 0);
        if (entity != NULL) output->entity = output_entity(entity);
        output_print_item(output);
    } else if (event != NULL) {
        watching_show_text(event, entity);
    } else {
        printf("%12s  ", "now");
        entity_print(stdout, entity, cli_wall_ns());
        putchar('\n');
    }
    follow_count(&w->follow);

    if (w->until == NULL || entity == NULL) return;
    w->was_seen = true;
    w->reached = watching_list_has(slice_of(w->until), ',', entity->phase);
    w->has_ended = entity->ended;
    if (w->reached || w->has_ended) w->follow.left = 0;
}

static void watching_event_came(void *context, const struct lockstep_event *event)
{
    struct watching *w = context;
    const struct slice name = {(const char *)event->name, event->name_bytes},
                       data = {(const char *)event->data, event->data_bytes};
    struct pb_entity entity;
    if (!follow_should_continue(&w->follow)) return;
    bool is_entity = w->has_entities && entity_event_read(name, data, &entity);

    /* After an entity has moved, late events from its old shard can arrive after events from its new shard. */
    if (is_entity && w->until != NULL && entity.epoch < w->epoch) return;
    if (is_entity) w->epoch = entity.epoch;
    watching_show(w, event, is_entity ? &entity : NULL);
    w->printed_position = event->at.position;
}

/* Implement --bookmarks. A watch that is ending drops the events that still arrive, so it must print no bookmark that
 * has passed them. */
static void watching_show_bookmark(struct follow *follow)
{
    struct watching *w = (struct watching *)(void *)follow;
    const struct lockstep_bookmark *next = &follow->next;
    if (!follow_should_continue(follow) || !follow->is_running || next->cluster_id == 0) return;
    if (next->position <= w->printed_position || cli_now_ns() < w->bookmark_due_ns) return;

    output_print_item(OUTPUT(Bookmark, .position = next->position, .number = (int64_t)next->number - 1,
                             .cluster_id = next->cluster_id, .bookmark = true));
    w->printed_position = next->position;
    w->bookmark_due_ns = cli_now_ns() + WATCHING_BOOKMARK_MS * NS_PER_MS;
}

static struct lockstep_watch_options watching_options(const struct watching *w)
{
    return (struct lockstep_watch_options){
        .prefix = w->name, .prefix_bytes = strlen(w->name), .exact = w->exact, .event = watching_event_came};
}

/* --- until --- */

/* Whether to repeat a failed request, after a pause. A watch that is running waits through outages. */
static bool watching_awaits_cluster(struct watching *w, const struct lockstep_result *result)
{
    struct follow *follow = &w->follow;
    const bool is_outage = cli_exit_of(result) == EXIT_NOT_READY || result->error == LOCKSTEP_EUNREACHABLE ||
                           result->error == LOCKSTEP_ETIMEDOUT || result->error == LOCKSTEP_EUNKNOWN;
    if (!follow->is_running || !is_outage) return false;

    follow_wait(follow, result->text, -1, WATCHING_RETRY_MS);
    return follow_should_continue(follow) && cli_now_ns() < follow->end_ns;
}

/* Run a built-in query, and return an exit code. The response is valid until the next call on the client. */
static int watching_query(struct watching *w, enum pb_kind kind, const void *request, void *ret)
{
    const struct pb_method *method = pb_method_of(kind);
    struct lockstep_result result;
    char bytes[LOCKSTEP_EVENT_NAME_BYTES_MAX + 16];
    const struct method_request call = {.kind = kind,
                                        .bytes = slice_between(bytes, pb_write_as(method->request, bytes, request))};

    while (client_request_wait(w->client, &call, &result) != 0)
        if (!watching_awaits_cluster(w, &result)) return cli_fail_result(w->follow.cli, "watch", &result);

    w->follow.start.cluster_id = result.cluster_id;
    if (result.code == 0 && pb_read_as(method->response, result_reply(&result), ret)) return EXIT_OK;
    return cli_fail(w->follow.cli, EXIT_REFUSED, "--until",
                    result.code == LOCKSTEP_NO_METHOD ? "only entities have phases, so use --count here" : "", "%s",
                    result.text);
}

/* Validate the phases in --until, because the watch would wait forever for a mistyped one. */
static int watching_check_phases(struct watching *w)
{
    struct pb_list_types_response response;
    struct pb_type_summary type;
    char phases[LOCKSTEP_PHASES_MAX * LOCKSTEP_WORD_BYTES] = "";
    int rc =
        watching_query(w, KIND_LIST_TYPES, &(struct pb_type_request){slice_before(slice_of(w->name), '/')}, &response);
    if (rc != EXIT_OK || !pb_next(&response.types, &type)) return rc;

    for (struct slice phase; pb_next_as(NULL, &type.phases, &phase);)
        text_append(phases, sizeof phases, "%s%.*s", phases[0] != 0 ? " " : "", SLICE_SHOWN(phase));

    struct slice wanted = slice_of(w->until);
    do {
        const struct slice phase = slice_split(&wanted, ',');
        if (!watching_list_has(slice_of(phases), ' ', phase))
            return cli_fail(w->follow.cli, EXIT_USAGE, "--until", "", "%.*s has no phase '%.*s'; its phases are %s",
                            SLICE_SHOWN(type.name), SLICE_SHOWN(phase), phases);
    } while (wanted.size > 0);
    return EXIT_OK;
}

/* Show the entity, and let the watch begin right after the state that was read. */
static int watching_read_entity(struct watching *w)
{
    struct pb_show_response shown;
    int rc = watching_query(w, KIND_SHOW, &(struct pb_show_request){slice_of(w->name), .allow_absent = true}, &shown);
    if (rc != EXIT_OK) return rc;

    const bool exists = shown.entity.address.size > 0;
    const uint64_t position = shown.position;
    w->epoch = shown.epoch;
    if (!exists && w->was_seen)
        return cli_fail(w->follow.cli, EXIT_REFUSED, "watch", "", "%s has ended, and its last phase is no longer kept",
                        w->shown);

    if (!follow_should_continue(&w->follow)) return EXIT_OK;
    if (exists)
        watching_show(w, NULL, &shown.entity);
    else
        fprintf(stderr, "lockstep: watch: %s does not exist yet; waiting\n", w->shown);

    /* The position of the state machine's last command may no longer be retained. It is then safe to start at the
     * oldest position that a member reported earlier: this linearizable query reflects all commands before that. */
    w->follow.start.position = position < w->follow.failure.position ? w->follow.failure.position : position + 1;
    return EXIT_OK;
}

/* Read the entity once the watch is established on all shards, so that any later change arrives as an event. */
static void watching_on_begun(struct follow *follow)
{
    struct watching *w = (struct watching *)(void *)follow;
    w->exit_code = watching_read_entity(w);
    if (w->exit_code != EXIT_OK) follow->left = 0;
}

/* Read the entity and watch it without missing a change in between. Positions are not comparable across shards, so
 * with shards the watch starts first and the read follows. */
static int watching_read_and_follow(struct watching *w)
{
    struct lockstep_result result;
    uint32_t first_shard = 0;
    while (lockstep_client_shards_wait(w->client, &result) != 0)
        if (!watching_awaits_cluster(w, &result)) return cli_fail_result(w->follow.cli, "watch", &result);

    (void)lockstep_client_shard(w->client, 0, &first_shard);
    w->follow.begun = first_shard != 0 ? watching_on_begun : NULL;
    w->follow.start = (struct lockstep_bookmark){0};
    w->exit_code = first_shard != 0 ? EXIT_OK : watching_read_entity(w);
    if (w->exit_code == EXIT_OK) follow_watch(&w->follow, w->client, watching_options(w));
    return w->exit_code;
}

/* Implement --until. Returns EXIT_OK only if the entity has reached one of the phases. */
static int watching_until(struct watching *w)
{
    const struct cli *cli = w->follow.cli;
    w->follow.exit_if_blocked = EXIT_NOT_READY; /* a script takes 0 to mean that the phase was reached */
    int rc = watching_check_phases(w);

    /* If the watch falls behind the retained events, read the entity again and resume from there. */
    while (rc == EXIT_OK) {
        rc = watching_read_and_follow(w);
        if (rc != EXIT_OK) break;
        if (w->follow.failure.error != LOCKSTEP_EGONE || !follow_should_continue(&w->follow)) break;

        fprintf(stderr, "lockstep: watch: %s; looking at %s again\n", w->follow.failure_text, w->shown);
    }

    if (rc != EXIT_OK || w->reached) return rc;
    if (w->has_ended)
        return cli_fail(cli, EXIT_REFUSED, "watch", "", "%s has ended without becoming %s", w->shown, w->until);
    if (w->follow.failure.error != 0) return cli_fail_result(cli, "watch", &w->follow.failure);
    return cli_fail(cli, EXIT_NOT_READY, "watch", "", "%s has not become %s yet", w->shown, w->until);
}

/* --- backup and bookmarks --- */

/* Reject a flag that needs a single log, if the application has shards. Returns an exit code. */
static int watching_reject_shards(struct watching *w, const char *flag)
{
    const struct cli *cli = w->follow.cli;
    struct lockstep_result result;
    uint32_t first_shard = 0;
    if (w->has_entities && lockstep_client_shards_wait(w->client, &result) != 0)
        return cli_fail_result(cli, "watch", &result);

    (void)lockstep_client_shard(w->client, 0, &first_shard);
    return first_shard == 0 ? EXIT_OK : cli_fail(cli, EXIT_USAGE, flag, "", "sharded applications are not supported");
}

/* Implement --backup. cluster_id  of the member that has answered; 0 = not known */
static int watching_with_backup(struct watching *w, uint64_t cluster_id)
{
    const struct cli *cli = w->follow.cli;
    const int rc = watching_reject_shards(w, "--backup");
    if (rc != EXIT_OK) return rc;

    /* --from 1 needs no cluster id, but the backup must still be this cluster's. */
    if (w->follow.start.position == 1 && w->follow.start.cluster_id == 0) w->follow.start.cluster_id = cluster_id;
    return catch_up_watch(&w->follow, w->client, watching_options(w), cli->values[BACKUP]);
}

static int watching_run(struct cli *cli)
{
    struct watching w = {.name = cli->word_count > 0 ? cli->words[0] : "", .until = cli->values[UNTIL]};
    reason_format(w.shown, "%s", w.name);
    w.exact = cli->values[EXACT] != NULL || w.until != NULL;

    if (strlen(w.name) > LOCKSTEP_EVENT_NAME_BYTES_MAX)
        return cli_fail(cli, EXIT_USAGE, "watch", "", "the name of an event has at most 1024 bytes");
    if (w.exact && w.name[0] == 0)
        return cli_fail(cli, EXIT_USAGE, "watch", "for example: order/42", "--until and --exact need a name");
    for (int flag = 0; w.until != NULL && flag < FOLLOW_FLAGS; flag++)
        if (cli->values[flag] != NULL)
            return cli_fail(cli, EXIT_USAGE, "--until", "omit one of them", "it cannot be combined with --%s",
                            flags[flag].name);
    if (w.until != NULL && cli->values[BACKUP] != NULL)
        return cli_fail(cli, EXIT_USAGE, "--until", "omit one of them", "it cannot be combined with --backup");

    const bool has_bookmarks = cli->values[BOOKMARKS] != NULL;
    if (w.until != NULL && has_bookmarks)
        return cli_fail(cli, EXIT_USAGE, "--until", "omit one of them", "it cannot be combined with --bookmarks");
    if (has_bookmarks && !cli->json)
        return cli_fail(cli, EXIT_USAGE, "--bookmarks", "add -o json", "only JSON can tell a bookmark from an event");

    int rc = follow_begin(cli, "events", &w.follow);
    if (rc == EXIT_OK) rc = cli_connect(cli, &w.client);
    if (rc != EXIT_OK) return rc;

    if (has_bookmarks) w.follow.polled = watching_show_bookmark;

    struct lockstep_result probed = {0};
    w.has_entities = entity_text_probe(w.client, &probed);
    if (w.until != NULL) {
        rc = watching_until(&w);
    } else if (cli->values[BACKUP] != NULL) {
        rc = watching_with_backup(&w, probed.cluster_id);
    } else {
        if (has_bookmarks) rc = watching_reject_shards(&w, "--bookmarks");
        if (rc == EXIT_OK) follow_watch(&w.follow, w.client, watching_options(&w));
        if (rc == EXIT_OK) rc = follow_watch_exit(&w.follow);
    }
    lockstep_client_close(w.client);
    return rc;
}

const struct command command_watch = {
    .name = "watch",
    .group = HELP_GROUP_DATA,
    .words = "[PREFIX]",
    .text = "stream events, or wait for an entity to reach a phase",
    .details = "Prints the state machine's events with names that start with PREFIX, in order and exactly once. "
               "Events are named by key in kv, by address for entities, and .row/TABLE for a table that emits its "
               "changes. If a member fails, the watch resumes on "
               "another member.\n"
               "  lockstep watch user/\n"
               "  lockstep watch order/42 --until paid,cancelled --timeout 15m\n"
               "Each line starts with the command's position and the event number. To resume after event 17.2:\n"
               "  lockstep watch user/ --from 17.3 --cluster-id 8ad31085d77dff74\n"
               "If your events are rare, add --bookmarks and -o json, so that your stored position does not expire. A "
               "line with the field 'bookmark' is not an event. Store it like one, and resume at the next number.\n"
               "Members keep only recent events. With --backup, a watch that has fallen behind recomputes the missing "
               "events from the directory of 'lockstep backup follow', and then continues live. The state machine runs "
               "locally for that, as in 'lockstep machine replay'.\n"
               "Exit status:\n"
               "  0  the phase was reached; without --until: --count, --timeout or a signal\n"
               "  3  the --count events or the phase did not arrive in time\n"
               "  5  the position is no longer retained, or the entity ended in another phase\n"
               "  7  the backup is corrupt, or its replay does not reproduce the cluster's state\n",
    .talks = true,
    .timeout = "no limit",
    .flags = flags,
    .run = watching_run,
};
