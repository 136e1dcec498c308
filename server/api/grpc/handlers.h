/* SPDX-License-Identifier: Apache-2.0 */
/* handlers.h - the handlers of the RPCs, and the way of a new call to its handler. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_GRPC_HANDLERS_H
#define LOCKSTEP_SERVER_API_GRPC_HANDLERS_H

#include "server/api/monitoring/monitoring.h"

extern const struct method method_service_call, method_of_runtime;

/* router.c */
/* Open a call, or refuse it. Either grpc or carrier is NULL. */
void call_open(struct connection *connection, struct grpc_call *grpc, const struct call_carrier *carrier,
               const struct grpc_request *request);
extern const struct grpc_conn_ops router_ops; /* owner: the connection */

/* lockstep.c */
void query_respond(struct call *call, const struct reply *answer); /* which has no error */

/* service_calls.c */
/* Find a method of the machine's service. Returns whether the path may be served; with *ret = NULL, the machine must start
 * first. */
bool service_call_find(const struct api *api, struct grpc_text path, const struct service_method **ret);
enum permission service_call_permission(const struct service_method *method); /* takes NULL */
/* Begin a call of method_service_call. May end the call. */
void service_call_open(struct call *call, struct grpc_text path, const struct service_method *method);
/* SV10: the node is about to answer this command. Ends the call if an earlier command is unanswered. */
void service_call_expect(struct call *call, uint32_t work);
void service_call_chunk_came(struct call *call, const struct reply *answer);
void service_calls_serve(struct api *api); /* let the ready calls go on, within the iteration's budget */

/* methods.c */
/* Begin a call of method_of_runtime. key  the call's idempotency key, which is valid. false = there is no memory. */
bool method_call_open(struct call *call, enum pb_kind kind, struct grpc_text key);
/* SV16: keep a Query open whose answer is pending. query_respond() gets the result. */
void method_call_await(struct call *call, const struct reply *pending);
void method_call_answered(struct call *call, const struct reply *answer);
void method_calls_serve(struct api *api);         /* let the ready calls go on, within the iteration's budget */
bool method_calls_are_due(const struct api *api); /* whether work is left for the next iteration */
bool method_call_waits(const struct call *call);  /* for a reply or a job; takes any call */
/* Whether the call was forwarded to another shard, and this node has trouble reaching other shards. */
bool method_call_misses_shard(const struct call *call);
/* SV17: end a call that waits. why  a clause such as "this node is stopping" */
void method_call_give_up(struct call *call, enum grpc_status status, const char *why);
/* The functions of struct method. They take a Query that does not wait. */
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
/* SV7: give the call a watcher from this cursor on, whose prefix is copied. `wake` is called for the first event that passes the filter,
 * for any doubt about the events, or by the first timed visit after pause_ms. The filter must stay valid. false = there is no space. */
bool watcher_sleep(struct call *call, struct history_cursor cursor, struct lockstep_bytes filter, unsigned pause_ms,
                   void (*wake)(struct call *call));
/* The same for a watcher that hands all events to `send`, which fails as grpc_call_claim() does. After EFULL it waits for
 * watcher_writable(). May end the call. cluster_id  of the cursor's position; 0 = not checked */
typedef int watcher_sender(struct call *call, const struct pb_watch_response *response);
void watcher_begin(struct call *call, struct history_cursor cursor, uint64_t cluster_id, watcher_sender *send);
void watcher_writable(struct call *call);
void watcher_end(struct call *call);    /* does nothing if the call has no watcher */
void watchers_serve(struct api *api);   /* make the visits of one iteration */
bool watchers_are_due(struct api *api); /* whether work is left for the next iteration */

#endif
