/* SPDX-License-Identifier: Apache-2.0 */
/* rehearsals.c - keeps a client whose commands crash the state machine from restarting it again and again.
 * Thread: loop. Owns: api.suspects, and the member `rehearsal` of each call.
 *
 * A client and a method are a "suspect" for a minute after such a command was skipped. Each command of a suspect first
 * runs in a forked copy of this node's state machine (H16), and is proposed only if the copy survives. A crash there
 * begins a new minute. So the client's good commands still succeed, and nobody else pays for the bad ones.
 *
 * Rehearsals are slow, and one client is often a whole application. So they end early once enough have survived in a
 * row. That number grows with each further skip, which has cost all clients a pause.
 *
 * A command that hangs occupies one of the client's two copies until it times out, so its repetitions must get none.
 * They are rejected for a minute, and keep the client a suspect. Then one of them is rehearsed again, however many
 * other commands have survived. If it survives too, its cause was repaired, and it is an ordinary command again.
 *
 *   NONE ── rehearsal_ask() ──> RUNNING ── the node answers ──> DONE ── rehearsal_ask() again ──> NONE
 *
 * Each node knows only the skipped commands that it has received itself. */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "base/units.h"
#include "server/api/calls/calls.h"
#include "statemachine/runner/channel/channel.h"
#include "statemachine/runner/sessions/key_id.h"

#define SUSPECT_NS NS_PER_MINUTE

enum { SURVIVALS_AFTER_FIRST_SKIP = 100, SURVIVALS_GROWTH = 10, SURVIVALS_MAX = 1000000 };

/* Also forgets the suspects whose minute is over. NULL: there is none. */
static struct suspect *suspect_find(struct api *api, uint64_t caller, uintptr_t method)
{
    const uint64_t now_ns = api_now_ns(api);
    for (uint32_t i = 0; i < api->suspect_count;) {
        struct suspect *suspect = &api->suspects[i];
        if (suspect->until_ns <= now_ns)
            *suspect = api->suspects[--api->suspect_count];
        else if (suspect->caller == caller && suspect->method == method)
            return suspect;
        else
            i++;
    }
    return NULL;
}

/* An unused entry, or else the one that would expire first. */
static struct suspect *suspect_take(struct api *api)
{
    if (api->suspect_count < API_SUSPECTS_MAX) return &api->suspects[api->suspect_count++];

    struct suspect *oldest = api->suspects;
    for (struct suspect *suspect = api->suspects; suspect < api->suspects + API_SUSPECTS_MAX; suspect++)
        if (suspect->until_ns < oldest->until_ns) oldest = suspect;
    return oldest;
}

void rehearsal_note_crash(struct api *api, const struct work *work, const struct reply *outcome)
{
    const struct quota *quota = work->connection->quota;
    struct suspect *suspect = suspect_find(api, quota->caller, work->method);

    if (suspect == NULL) {
        char line[256];
        snprintf(
            line, sizeof line,
            "a command of the client %s has crashed or hung the state machine, so its next commands of that method "
            "are rehearsed",
            quota->client);
        api->options.log(api->options.log_context, NODE_LOG_WARN, "api", line);
        suspect = suspect_take(api);
        *suspect = (struct suspect){quota->caller, work->method, .survivals_needed = SURVIVALS_AFTER_FIRST_SKIP};
    } else if (!work->is_rehearsal) {
        suspect->survivals_needed = MIN(suspect->survivals_needed * SURVIVALS_GROWTH, SURVIVALS_MAX);
    }

    suspect->until_ns = api_now_ns(api) + SUSPECT_NS;
    suspect->survivals = 0;
    const struct slice why = reply_body(outcome);
    text_printable(suspect->why.text, sizeof suspect->why.text, why.data, why.size);
}

struct reply rehearsal_rejection(const struct call *call)
{
    const struct suspect *suspect =
        suspect_find(call_api(call), call->connection->quota->caller, call->rehearsal.method);
    const char *why = suspect != nullptr ? suspect->why.text : "";

    return (struct reply){.error = LOCKSTEP_EQUARANTINED, .body = (const uint8_t *)why, .body_bytes = strlen(why)};
}

static void rehearsal_note_survival(struct api *api, const struct work *work)
{
    struct suspect *suspect = suspect_find(api, work->connection->quota->caller, work->method);
    if (suspect != NULL) suspect->survivals++;
}

/* Whether a command with these bytes is in a rehearsal that may never end: it has failed before, or has outlasted its
 * call. */
static bool rehearsal_may_be_hanging(const struct api *api, uint64_t hash, bool has_failed_before)
{
    for (const struct work *work = api->works; work < api->works + api->works_used; work++) {
        const bool is_same = work->kind == WORK_QUERY && work->is_rehearsal && work->hash == hash;
        if (is_same && (has_failed_before || work->call == NULL)) return true;
    }
    return false;
}

static int rehearsal_begin(struct call *call, const struct node_command *command, struct command_mark mark,
                           bool is_quarantined)
{
    struct api *api = call_api(call);
    const uint32_t work = work_try(call, WORK_QUERY, command->payload_bytes);
    if (work == WORK_NONE) return LOCKSTEP_EFULL;

    /* The state must be current. Otherwise the rehearsal of a retry might not find the original's answer. */
    const bool has_deadline = call->deadline_ns != UINT64_MAX;
    const struct node_query query = {.kind = command->kind,
                                     .client = command->client,
                                     .caller = call->connection->quota->caller,
                                     .consistency = NODE_FOLLOWER,
                                     .timeout_ns = has_deadline ? call_left_ns(call, API_TICK_MS) : 0,
                                     .query = command->payload,
                                     .query_bytes = command->payload_bytes,
                                     .is_rehearsal = true,
                                     .is_quarantined = is_quarantined,
                                     .session = mark.session,
                                     .seq = mark.seq,
                                     .shared_key = command->shared_key,
                                     .ret_place = &api->works[work].place};
    const int rc = node_query(api->node, &query, false, work);
    if (rc != 0) {
        work_free(api, work);
        return rc;
    }

    api->works[work].is_rehearsal = true;
    api->works[work].hash = mark.hash;
    call->rehearsal.state = REHEARSAL_RUNNING;
    call->rehearsal.work = work;
    return TURN_LATER;
}

/* Identifies the command as the log would. */
static struct command_mark rehearsal_mark_of(const struct node_command *command)
{
    const char *client = command->client != NULL ? command->client : "";
    return (struct command_mark){
        .session = command->session,
        .seq = command->key_date_ms != 0 ? key_seq_with_date(command->seq, command->key_date_ms) : command->seq,
        .hash = channel_request_hash(command->kind, client, command->payload, command->payload_bytes),
    };
}

int rehearsal_advance(struct call *call, const struct node_command *command, bool has_pending)
{
    struct rehearsal *rehearsal = &call->rehearsal;
    if (rehearsal->state == REHEARSAL_RUNNING) return TURN_LATER;
    if (rehearsal->state == REHEARSAL_DONE) {
        rehearsal->state = REHEARSAL_NONE;
        return rehearsal->error;
    }

    struct api *api = call_api(call);
    struct suspect *suspect = suspect_find(api, call->connection->quota->caller, rehearsal->method);
    rehearsal->is_needed = false;
    if (suspect == NULL) return 0;

    const struct command_mark mark = rehearsal_mark_of(command);
    const enum node_quarantine quarantine = node_quarantine_of(api->node, mark);
    rehearsal->is_needed = quarantine != NODE_QUARANTINE_NONE || suspect->survivals < suspect->survivals_needed;
    if (!rehearsal->is_needed) return 0;

    /* The command may depend on the call's earlier ones, so its rehearsal must see their effects. */
    if (has_pending) return TURN_LATER;

    if (quarantine == NODE_QUARANTINE_NONE || quarantine == NODE_QUARANTINE_RELEASED) {
        if (rehearsal_may_be_hanging(api, mark.hash, quarantine == NODE_QUARANTINE_RELEASED))
            return LOCKSTEP_EUNAVAILABLE;
        return rehearsal_begin(call, command, mark, false);
    }

    /* The same bytes may have been applied under this key before they failed under another, and only the sessions know
     * that. After a skip, the leader would reject such a retry anyway. */
    suspect->until_ns = api_now_ns(api) + SUSPECT_NS;
    const bool may_be_answered = quarantine == NODE_QUARANTINE_REHEARSED && mark.session != 0;
    return may_be_answered ? rehearsal_begin(call, command, mark, true) : LOCKSTEP_EQUARANTINED;
}

void rehearsal_answered(struct api *api, uint32_t work, const struct reply *answer)
{
    struct call *call = api->works[work].call;
    if (answer->error == LOCKSTEP_EMACHINE) {
        rehearsal_note_crash(api, &api->works[work], answer);
        node_note_failed_rehearsal(api->node, api->works[work].hash);
    }
    if (answer->error == 0) {
        rehearsal_note_survival(api, &api->works[work]);
        node_note_survived_rehearsal(api->node, api->works[work].hash);
    }
    work_free(api, work);
    if (call == NULL) return;

    /* Whatever has kept the rehearsal from a verdict, the command is in no log. */
    int error = answer->error;
    if (error == LOCKSTEP_EMACHINE) error = LOCKSTEP_EQUARANTINED;
    if (error != 0 && !error_is_not_appended(error)) error = LOCKSTEP_EUNAVAILABLE;

    call->is_overloaded |= error == LOCKSTEP_EFULL && answer->code == QUERY_CODE_LATE;
    call->rehearsal.state = REHEARSAL_DONE;
    call->rehearsal.error = error;

    /* A call that is in a queue will ask again anyway. */
    if (call->queue == NULL) call_enqueue(call, &api->methods.ready);
}
