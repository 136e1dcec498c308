/* SPDX-License-Identifier: Apache-2.0 */
/* forward.h - forwards client requests to other shards (SV18). Thread: loop.
 *
 * This uses the C client, which already routes, retries, and merges lists and watches. The C client sends only
 * Propose and Query, which are never forwarded between shards, so a request makes at most one hop. Each client name
 * gets separate C clients, so quotas and back-pressure at the owning shard apply to the original client (F12). */
#ifndef LOCKSTEP_SERVER_API_CALLS_FORWARD_H
#define LOCKSTEP_SERVER_API_CALLS_FORWARD_H

#include "clients/c/call.h"

struct api;
struct call;
struct forwarder;

/* Take a reference to the forwarder of the call's client. With for_watch, also reserve capacity for a watch.
 * On failure, returns NULL and writes the reason to `why`, which has API_ERROR_TEXT_BYTES_MAX bytes. */
struct forwarder *forwarder_hold(struct call *call, bool for_watch, char *why);
void forwarder_release(struct forwarder *forwarder, bool for_watch); /* takes NULL */

/* Get the C client, and schedule a poll for the next iteration. The callbacks may submit requests and end calls. */
struct lockstep_client *forwarder_client(struct forwarder *forwarder);

/* Get the C client without scheduling a poll, for use inside a callback. */
struct lockstep_client *forwarder_root(const struct forwarder *forwarder);

/* A C client for the node's own requests, with the relay's permissions. Valid only in this iteration: afterwards the
 * client may be closed, which ends pending requests. Fails like forwarder_hold(). */
struct lockstep_client *forwarder_of_node(struct api *api, char *why);
void forwarders_close(struct api *api);

/* A forwarded request in flight, which may outlive the call. */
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
uint64_t forwarder_queue_events(struct forwarder *forwarder, struct slice queue);

#endif
