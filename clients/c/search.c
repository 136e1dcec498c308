/* SPDX-License-Identifier: Apache-2.0 */
/* search.c - looks for a new leader while the presumed leader is silent, or is only a follower.
 *
 * The *presumed leader* is the endpoint to which this client sends the requests that need a leader. If that node
 * freezes or loses power, its connection stays open, and the requests would wait for a timeout although the cluster
 * has long elected a successor. Silence alone does not distinguish a frozen leader from a slow one, so the client
 * asks the other endpoints with the Locate RPC. Requests move only when another member says that it leads.
 *
 * The search asks one endpoint at a time, and pauses for an eighth of the silence so far, so a long outage causes
 * little traffic. An endpoint has at most one Locate call. That call does not count in endpoint->owed, because no
 * request of the application waits for it.
 *
 * If the leader is unreachable, a follower forwards the requests and sends no more redirects. The client then asks
 * that follower periodically, so that it returns to the leader when that becomes possible.
 *
 * Thread: the owner's. Owns: client->search, and each endpoint's Locate call. */
#include <string.h>
#include <sys/param.h>

#include "clients/c/internal.h"

static call_answer_handler search_answer;

static void search_call_end(void *owner, struct endpoint *endpoint, const struct grpc_client_result *result)
{
    (void)owner;
    (void)result;
    endpoint->locate = LOCATE_NONE;
}

static struct call_owner locate_owner = {search_answer, search_call_end};

uint64_t search_deadline_ns(const struct lockstep_client *client)
{
    return MAX(endpoint_leader_doubted_ns(client), client->search.next_ns);
}

/* Schedule a Locate call, and dial if necessary. Returns false if this endpoint cannot be asked now. */
static bool search_want(struct endpoint *endpoint, uint64_t now_ns)
{
    if (endpoint == endpoint->client->search.presumed || endpoint->locate != LOCATE_NONE) return false;
    if (endpoint->state == ENDPOINT_IDLE && now_ns >= endpoint->retry_ns) endpoint_dial(endpoint, now_ns);
    if (endpoint->state == ENDPOINT_IDLE) return false;
    endpoint->locate = LOCATE_WANTED;
    return true;
}

static void search_ask(struct endpoint *endpoint)
{
    int rc = endpoint_start_unary(endpoint, rpc_path(RPC_LOCATE), 0, NULL, 0, slice_of(""), &locate_owner,
                                  &(struct grpc_client_call *){0});
    endpoint->locate = rc == 0 ? LOCATE_SENT : LOCATE_NONE;
}

/* Ask a forwarding follower for the leader. An idle client does not ask. */
static void search_recheck(struct lockstep_client *client, uint64_t now_ns)
{
    struct endpoint *follower = client->search.presumed;
    if (!client_may_be_forwarded(client) || follower == NULL) return;
    if (follower->state != ENDPOINT_READY || follower->locate != LOCATE_NONE) return;
    if (follower->answered_ns < client->search.recheck_ns) return;

    client->search.recheck_ns = now_ns + CLIENT_FORWARD_RECHECK_MS * CLIENT_MS_NS;
    search_ask(follower);
}

void search_step(struct lockstep_client *client, uint64_t now_ns)
{
    struct leader_search *search = &client->search;
    if (now_ns >= search_deadline_ns(client)) {
        search->may_follow = true;
        uint64_t silence_ns = now_ns - endpoint_leader_silent_ns(client);
        search->next_ns = now_ns + silence_ns / 8;
        for (uint32_t i = 0; i < client->endpoint_count; i++)
            if (search_want(&client->endpoints[search->turn++ % client->endpoint_count], now_ns)) break;
    }

    search_recheck(client, now_ns);

    /* An endpoint chosen in an earlier step may have connected since. */
    for (struct endpoint *e = client->endpoints; e < client->endpoints + client->endpoint_count; e++)
        if (e->locate == LOCATE_WANTED && e->state == ENDPOINT_READY) search_ask(e);
}

/* Make this endpoint the presumed leader, and move to it the operations and streams that are safe to retry. */
static void search_found(struct endpoint *leader, uint64_t now_ns)
{
    struct lockstep_client *client = leader->client;
    client->leader_hint = client->search.presumed = leader;
    client->current = (uint32_t)(leader - client->endpoints);

    operation_leader_found(leader, now_ns);
    /* A callback of stream_leader_found() may close any stream except s. */
    for (struct lockstep_stream *s = LIST_FIRST(&client->streams); s != NULL; s = LIST_NEXT(s, link))
        stream_leader_found(s, leader);
}

/* Continue search_recheck(): ask the node that the follower names, and move there if it confirms its role. */
static void search_recheck_answered(struct endpoint *endpoint, const struct lockstep_status *status, uint64_t now_ns)
{
    struct lockstep_client *client = endpoint->client;
    const bool leads = strcmp(status->role, "leader") == 0;

    if (endpoint == client->search.named) {
        client->search.named = NULL;
        if (leads) search_found(endpoint, now_ns);
    } else if (!leads) {
        struct endpoint *named = endpoint_learn(client, status->leader_client, status->cluster_id);
        if (named != NULL && search_want(named, now_ns)) client->search.named = named;
    }
}

/* Handle a response to Locate. A malformed response is ignored, and the search continues with the next endpoint. */
static void search_answer(void *owner, struct endpoint *endpoint, const uint8_t *bytes, size_t n)
{
    (void)owner;
    struct lockstep_client *client = endpoint->client;
    uint64_t now_ns = client_now_ns();
    struct lockstep_status status;
    if (!status_read(slice_of_bytes(bytes, n), &status)) return;

    endpoint->member_id = status.member_id;

    const bool is_forwarding = endpoint == client->search.presumed && client_may_be_forwarded(client);
    if (is_forwarding || endpoint == client->search.named) {
        search_recheck_answered(endpoint, &status, now_ns);
        return;
    }

    if (now_ns < endpoint_leader_doubted_ns(client)) return; /* the presumed leader has answered meanwhile */
    if (endpoint->member_id == client->search.presumed->member_id) return; /* another address of that leader */

    /* A follower's view may be stale, so the leader that it names must confirm its role before requests move. */
    if (strcmp(status.role, "leader") == 0) {
        search_found(endpoint, now_ns);
    } else if (client->search.may_follow) {
        struct endpoint *named = endpoint_learn(client, status.leader_client, status.cluster_id);
        if (named != NULL) client->search.may_follow = !search_want(named, now_ns);
    }
}
