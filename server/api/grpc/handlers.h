/* SPDX-License-Identifier: Apache-2.0 */
/* handlers.h - the RPC handlers, and the router that dispatches new calls to them. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_GRPC_HANDLERS_H
#define LOCKSTEP_SERVER_API_GRPC_HANDLERS_H

#include "server/api/monitoring/monitoring.h"

extern const struct method method_service_call, method_of_runtime;

/* router.c */
/* Open or reject a call. Exactly one of `grpc` and `carrier` is set. */
void call_open(struct connection *connection, struct grpc_call *grpc, const struct call_carrier *carrier,
               const struct grpc_request *request);
void call_open_batched(struct batched_call *batched, const struct grpc_request *request);
extern const struct grpc_conn_ops router_ops; /* owner: the connection */

/* call_batch.c */
extern const struct call_carrier call_batch_carrier;
void call_batch_open(struct call *call, const struct grpc_request *request);
void call_batches_serve(struct api *api); /* send the results of the calls that have ended */

/* lockstep.c */
void query_respond(struct call *call, const struct reply *answer); /* the answer must not be an error */

/* service_calls.c */
/* Find a method of the state machine's services. Returns false if the path is certainly unknown. Returns true with
 * *ret = NULL if that cannot be decided until the state machine has started. */
bool service_call_find(const struct api *api, struct slice path, const struct service_method **ret);
enum permission service_call_permission(const struct service_method *method); /* takes NULL */

/* Begin a call of method_service_call. May end the call. */
void service_call_open(struct call *call, struct slice path, const struct service_method *method);

/* The node is about to answer this command. Ends the call if an earlier command is still unanswered (SV10). */
void service_call_expect(struct call *call, uint32_t work);
void service_call_chunk_came(struct call *call, const struct reply *answer);
void service_calls_serve(struct api *api); /* resume the ready calls, within the iteration's budget */

/* methods.c */
/* Begin a call of method_of_runtime. `key` is the validated idempotency key, if any. Returns false if out of memory. */
bool method_call_open(struct call *call, enum pb_kind kind, struct slice key);

/* Keep a Query open until a deferred reply arrives, and then call query_respond(). */
void method_call_await(struct call *call, const struct reply *pending);
void method_call_answered(struct call *call, const struct reply *answer);
void method_calls_serve(struct api *api);         /* resume the ready calls, within the iteration's budget */
bool method_calls_are_due(const struct api *api); /* whether work is left for the next iteration */
bool method_call_waits(const struct call *call);  /* for a reply or a job; takes any call */

/* Whether the call was forwarded to another shard, and this node has trouble reaching other shards. */
bool method_call_misses_shard(const struct call *call);

/* End a waiting call, and report a pending reply as such (SV17). `why` is a clause such as "this node is stopping". */
void method_call_give_up(struct call *call, enum grpc_status status, const char *why);

/* Callbacks for struct method. Except for resume, they also accept a Query that is not waiting. */
bool method_call_expire(struct call *call);
void method_call_resume(struct call *call);
void method_call_review(struct call *call);
void method_call_stop(struct call *call);
void method_call_end(struct call *call);

/* End a call with the Error in a method's reply. */
void call_refuse_as_machine(struct call *call, const struct reply *reply);

/* stream.c */
void stream_answered(struct api *api, uint32_t work, const struct reply *outcome);
void stream_propose_waiting(struct api *api);

/* Free the batches that still wait for the node, which is closed. No call is open. */
void stream_forget(struct api *api);

/* admin.c */
/* Replace the buffer's bytes by this node's LocateResponse. false = there is no memory. */
bool api_locate_write(struct api *api, bool has_peer_addresses, struct buffer *to);
void transfer_answered(struct call *call, int error);

/* backup.c */
void backup_call_answered(struct call *call, int error, const struct backup_answer *answer);

/* members.c */
void change_answered(struct call *call, const struct node_change_result *result);

/* watch.c */
/* Put the call to sleep until an event after `cursor` passes the filter. `wake` is also called if events may
 * have been missed, and at the first timed visit after pause_ms. The prefix is copied, but the filter must stay
 * valid. Returns false if there is no capacity for another watcher. */
bool watcher_sleep(struct call *call, struct history_cursor cursor, struct lockstep_bytes filter, unsigned pause_ms,
                   void (*wake)(struct call *call));

/* Start a watcher that passes all events to `send`, which fails like grpc_call_claim(). After EFULL, the watcher
 * waits for watcher_writable(). `cluster_id` belongs to the cursor's position; 0 = not checked. May end the call. */
typedef int watcher_sender(struct call *call, const struct pb_watch_response *response);
void watcher_begin(struct call *call, struct history_cursor cursor, uint64_t cluster_id, watcher_sender *send);
void watcher_writable(struct call *call);
void watcher_end(struct call *call);    /* does nothing if the call has no watcher */
void watchers_serve(struct api *api);   /* make the visits of one iteration */
bool watchers_are_due(struct api *api); /* whether work is left for the next iteration */

#endif
