/* SPDX-License-Identifier: Apache-2.0 */
/* failures.c - reports clients whose calls lockstep fails to serve. Thread: loop. Owns: api.failures.
 *
 * A call fails if one of lockstep's own limits rejects it, or if it expires. The state machine's rejections are answers.
 * Calls are judged where they end, by what the client gets, so a new limit needs no code here.
 *
 * The node's counts by method get these failures too, and the calls that an outage rejects. The state machine never sees
 * those calls, so without them the dashboard would show no errors while clients get nothing else.
 *
 * A client is tracked from its first failure until it has had none for a while. The table is separate from the quotas,
 * because a client such as curl has no connection between its calls. */
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "base/units.h"
#include "proto/api/methods.h"
#include "server/api/calls/calls.h"
#include "server/node/health/overview.h"

#define FAILURES_LASTING_NS (3 * NS_PER_SECOND) /* a shorter episode is no problem */
#define FAILURES_QUIET_NS   (5 * NS_PER_SECOND) /* an episode ends after this long without a failure */
#define FAILURES_BACKLOG_NS NS_PER_SECOND       /* for this long after its end, an obstacle still costs calls */
#define FAILURES_SHARE_MIN  0.05
#define FAILURES_FADING     0.8 /* per second */

static bool failing_client_is_current(const struct failing_client *client, uint64_t now_ns)
{
    return client->failed > 0 && now_ns - client->last_ns < FAILURES_QUIET_NS;
}

static struct failing_client *failures_find(struct failures *failures, const char *name)
{
    for (size_t i = 0; i < failures->count; i++)
        if (strcmp(failures->clients[i].name, name) == 0) return &failures->clients[i];
    return NULL;
}

/* Begin to track a client. In a full table it replaces a client that has hardly failed. May return NULL. */
static struct failing_client *failures_add(struct failures *failures, const char *name, uint64_t now_ns)
{
    struct failing_client *client = failures->count < API_FAILING_MAX ? &failures->clients[failures->count++] : NULL;
    for (size_t i = 0; client == NULL && i < API_FAILING_MAX; i++)
        if (failures->clients[i].failed < FAILURES_SHARE_MIN * failures->clients[i].calls)
            client = &failures->clients[i];
    if (client == NULL) return NULL;

    *client = (struct failing_client){.first_ns = now_ns};
    snprintf(client->name, sizeof client->name, "%s", name);
    return client;
}

static void failures_count_call(const struct call *call, const char *why)
{
    struct api *api = call_api(call);
    const char *name = call->connection->quota->client;
    struct failing_client *client = failures_find(&api->failures, name);
    if (client == NULL && why != NULL) client = failures_add(&api->failures, name, api_now_ns(api));
    if (client == NULL) return;

    client->calls++;
    if (why == NULL) return;

    /* The latest failure stands for all. In a message, the advice follows a semicolon. */
    client->failed++;
    client->last_ns = api_now_ns(api);
    text_printable(client->method, sizeof client->method, call->path, strlen(call->path));
    text_printable(client->why, sizeof client->why, why, strcspn(why, ";"));
}

/* Find the row of a call among the state machine's methods. Returns false for other calls, such as an operator's. A
 * plain command or query gets its name only when it runs. */
static bool failures_find_method(const struct call *call, struct profile_key *ret)
{
    const struct pb_method *built_in = call->path != NULL ? pb_method_at(slice_of(call->path)) : NULL;

    if (call->counts != NULL) {
        *ret = (struct profile_key){.kind = call->permission == PERMISSION_READ ? PROFILE_QUERY : PROFILE_COMMAND};
        text_append(ret->name, sizeof ret->name, "%s", call->counts->path);
    } else if (built_in != NULL) {
        *ret = (struct profile_key){.kind = built_in->is_query ? PROFILE_QUERY : PROFILE_COMMAND};
        text_append(ret->name, sizeof ret->name, "%s", built_in->path);
    } else if (call->method != NULL && call->method->is_plain_command) {
        *ret = profile_fixed_keys[PROFILE_ROW_UNNAMED + PROFILE_COMMAND];
    } else if (call->method != NULL && call->method->is_plain_query) {
        *ret = profile_fixed_keys[PROFILE_ROW_UNNAMED + PROFILE_QUERY];
    } else {
        return false;
    }
    return true;
}

static void failures_count_by_method(const struct call *call, enum unserved_cause cause, uint32_t count)
{
    struct profile_key method;
    if (failures_find_method(call, &method)) node_count_unserved(call_api(call)->node, &method, cause, count);
}

static void failures_count_rejection(const struct call *call)
{
    if (!call->has_counted_failure) failures_count_by_method(call, UNSERVED_REJECTED, 1);
}

static void failures_count_expiry(const struct call *call)
{
    failures_count_by_method(call, UNSERVED_EXPIRED, 1);
    call_api(call)->counters.expired++;
    failures_count_call(call, "its deadline passed");
}

/* Whether the trailers say that the state machine has rejected the call, or has deferred its reply. */
static bool failures_see_answer(const struct grpc_pair *pairs, size_t pair_count)
{
    for (size_t i = 0; i < pair_count; i++) {
        if (!slice_equals(pairs[i].name, slice_of("lockstep-outcome"))) continue;
        return slice_equals(pairs[i].value, slice_of("refused")) || slice_equals(pairs[i].value, slice_of("pending"));
    }
    return false;
}

/* Whether the trailers say that the request was not appended. A referral to the leader is only a step on its way. */
static bool failures_see_rejection(const struct grpc_pair *pairs, size_t pair_count)
{
    bool is_not_appended = false;
    for (size_t i = 0; i < pair_count; i++) {
        if (slice_equals(pairs[i].name, slice_of("lockstep-leader"))) return false;
        is_not_appended |= slice_equals(pairs[i].value, call_not_appended.value);
    }
    return is_not_appended;
}

void failures_judge(const struct call *call, enum grpc_status status, const char *message,
                    const struct grpc_pair *pairs, size_t pair_count)
{
    if (status == GRPC_OK || failures_see_answer(pairs, pair_count)) {
        failures_count_call(call, NULL);
    } else if (status == GRPC_RESOURCE_EXHAUSTED || call->has_met_limit) {
        call_api(call)->counters.rejected++;
        failures_count_call(call, message);
        failures_count_rejection(call);
    } else if (status == GRPC_DEADLINE_EXCEEDED && call->unary) {
        failures_count_expiry(call);
    } else if (status == GRPC_UNAVAILABLE && failures_see_rejection(pairs, pair_count)) {
        failures_count_rejection(call);
    }
}

void failures_judge_commands(struct call *call, int error, uint32_t count)
{
    if (error != LOCKSTEP_EFULL && error != LOCKSTEP_EUNAVAILABLE) return;

    failures_count_by_method(call, UNSERVED_REJECTED, count);
    call->has_counted_failure = true;
}

void failures_judge_cancelled(const struct call *call)
{
    /* The client's timer begins before ours, so most expired calls end by a cancellation. A call that sleeps until an
     * event is not waiting for lockstep. */
    const bool is_due = api_now_ns(call_api(call)) + API_TICK_NS >= call->deadline_ns;
    if (is_due && call->unary && call->watcher == NULL) failures_count_expiry(call);
}

void failures_note_obstacle(struct api *api)
{
    const char *obstacle = node_commands_obstacle(api->node);
    if (obstacle == NULL) return;

    api->failures.obstacle = obstacle;
    api->failures.obstacle_ns = api_now_ns(api);
}

static const char *failures_recent_obstacle(const struct api *api)
{
    return api_now_ns(api) - api->failures.obstacle_ns < FAILURES_BACKLOG_NS ? api->failures.obstacle : NULL;
}

const char *failures_untimely_text(const struct api *api)
{
    const char *obstacle = failures_recent_obstacle(api);
    return obstacle != NULL ? obstacle : CALL_OVERLOADED;
}

static void failures_describe(struct api *api, const struct failing_client *client)
{
    char *fact = api->failures.fact;
    const char *obstacle = failures_recent_obstacle(api);
    api->failures.advice = obstacle != NULL ? "calls are served again when that ends" : NULL;
    if (obstacle != NULL) {
        snprintf(fact, sizeof api->failures.fact, "this node does not serve %.0f %% of the calls of client %s: %.*s",
                 100 * client->failed / client->calls, client->name, (int)strcspn(obstacle, ";"), obstacle);
        return;
    }

    snprintf(fact, sizeof api->failures.fact,
             "this node does not serve %.0f %% of the calls of client %s, most recently %s: %s",
             100 * client->failed / client->calls, client->name, client->method, client->why);

    const struct quota *busiest = quotas_busiest(&api->quotas);
    if (busiest != NULL) text_append(fact, sizeof api->failures.fact, "; the busiest client is %s", busiest->client);
}

void failures_review(struct api *api)
{
    struct failures *failures = &api->failures;
    const struct failing_client *worst = NULL;
    size_t kept = 0;

    /* Calls also expire while there is no leader, but that has a problem of its own, which ends with the outage. */
    if (node_leader(api->node) == RAFT_MEMBERS_MAX) failures->count = 0;

    /* The failures at an obstacle end with it, and must not be reported as an overload afterwards. */
    if (failures->obstacle != NULL && failures_recent_obstacle(api) == NULL) {
        failures->obstacle = NULL;
        failures->count = 0;
    }

    for (size_t i = 0; i < failures->count; i++) {
        if (!failing_client_is_current(&failures->clients[i], api_now_ns(api))) continue;

        struct failing_client *client = &failures->clients[kept++];
        *client = failures->clients[i];
        client->calls *= FAILURES_FADING;
        client->failed *= FAILURES_FADING;

        const bool has_lasted = client->last_ns - client->first_ns >= FAILURES_LASTING_NS;
        const bool is_noticeable = client->failed >= FAILURES_SHARE_MIN * client->calls;
        if (has_lasted && is_noticeable && (worst == NULL || client->failed > worst->failed)) worst = client;
    }

    failures->count = kept;
    failures->fact[0] = 0;
    if (worst != NULL) failures_describe(api, worst);
}
