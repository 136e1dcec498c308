/* SPDX-License-Identifier: Apache-2.0 */
/* forward.h - passes the requests of a node's clients on to other shards. Thread: loop.
 *
 * The C client does the work, because it routes, repeats, and merges lists and watches. It sends Propose and Query, which no node
 * passes on to another shard, so a request makes at most one such hop. Each client name has C clients of its own, so quotas and
 * back-pressure at the owner stay with that name. Rules, worded in README.md: SV18 any-shard; F12 works-for. */
#ifndef LOCKSTEP_SERVER_API_CALLS_FORWARD_H
#define LOCKSTEP_SERVER_API_CALLS_FORWARD_H

#include "clients/c/call.h"

struct api;
struct call;
struct forwarder;

/* Hold the C client for a call's client, until forwarder_release(). NULL = there is no memory, or too many clients need one; `why`, of
 * API_ERROR_TEXT_BYTES_MAX, has the reason. for_watch  the C client must have space for a watch */
struct forwarder *forwarder_hold(struct call *call, bool for_watch, char *why);
void forwarder_release(struct forwarder *forwarder, bool for_watch); /* takes NULL */
/* The C client, which is polled in the next iteration. Its callbacks may ask the node, and may end calls. */
struct lockstep_client *forwarder_client(struct forwarder *forwarder);
/* The same within one of its callbacks. */
struct lockstep_client *forwarder_root(const struct forwarder *forwarder);
/* A C client for the node's own requests, with the relay's permissions. Use the client only within this iteration; the client may be closed
 * after that, which ends its requests. Fails as forwarder_hold() does. */
struct lockstep_client *forwarder_of_node(struct api *api, char *why);
void forwarders_close(struct api *api);

/* A request that runs. Its call may end first. */
struct forward;
typedef void forward_callback(struct call *call, const struct lockstep_result *result);
/* The request counts towards the node's memory until it has ended. Errors as lockstep_propose().
 * client         forwarder_client(), or one of its shards
 * ret_outage_ns  NULL, or gets the time if the shard does not answer, also after the call's end
 * ret            is set to NULL before the callback */
int forward_begin(struct call *call, struct forwarder *forwarder, struct lockstep_client *client,
                  const struct method_request *request, forward_callback *callback, uint64_t *ret_outage_ns,
                  struct forward **ret);
void forward_abandon(struct forward *forward); /* takes NULL */

/* A number that changes when a job comes into this queue, at any shard. A change may be missed. */
uint64_t forwarder_queue_events(struct forwarder *forwarder, struct word queue);

#endif
