/* SPDX-License-Identifier: Apache-2.0 */
/* calls.h - code common to all calls: lifecycle, deadlines, permissions, requests to the node, responses and errors.
 * This layer sees a handler only as a struct method, and HTTP/1.1 or a batch only as a struct call_carrier.
 * Thread: loop.
 *
 * Terms used throughout the API server:
 * - A call is one invocation of an RPC, either unary or streaming.
 * - A method is the table of callbacks that handles one kind of call.
 * - A work is the record of a request that was submitted to the node and is not answered yet.
 * - A carrier takes the place of the gRPC codec for a call that arrived over HTTP/1.1, or in a Batch.
 * - A caller is somebody on whose behalf a proxy makes a call.
 *
 * Labels such as F5 and SV4 refer to the rules in server/api/README.md. */
#ifndef LOCKSTEP_SERVER_API_CALLS_CALLS_H
#define LOCKSTEP_SERVER_API_CALLS_CALLS_H

#include "base/histogram.h"
#include "server/api/calls/forward.h"
#include "server/api/port/port.h"

/* A request that the node is working on. Its index in api->works is the tag that the node returns with the
 * outcome. */
enum work_kind { WORK_FREE, WORK_COMMAND, WORK_QUERY, WORK_BATCH };
#define WORK_NONE UINT32_MAX

struct work {
    enum work_kind kind;
    bool is_rehearsal; /* of a WORK_QUERY */
    uint32_t next_free;
    uint32_t place;    /* the query's slot in the node, for node_query_cancel() */
    size_t bytes;      /* counted in the client's quota */
    struct call *call; /* NULL: the call has ended, and the outcome is dropped */
    /* The connection that asked; stays allocated until its requests in the node are finished. */
    struct connection *connection;
    struct quota *caller;     /* a reference to the caller of a query or a command; NULL: there is none */
    struct batch *batch;      /* for WORK_BATCH */
    struct pacer_group *flow; /* counts the commands and their bytes; NULL: a query, or an urgent request */
    uintptr_t method;         /* of the first command, as in struct rehearsal */
    uint64_t hash;            /* of a rehearsal's command */
};

/* The metrics of one method of the state machine's services. */
struct method_counts {
    char path[LOCKSTEP_METHOD_PATH_BYTES_MAX + 1];
    uint64_t calls, ends[GRPC_UNAUTHENTICATED + 1]; /* begun; and ended, by their status */
    struct histogram durations; /* from the arrival of a request to its answer, or to the call's end */
    struct pacer_cost cost;     /* of its commands */
};

/* The attempts at a call's current command or query. Zero before the first attempt. */
struct retry {
    uint64_t until_ns;    /* when to give up; 0: no attempt has failed */
    uint64_t began_ns;    /* when the node got the first copy that may be applied */
    bool may_be_applied;  /* the outcome of an earlier copy is unknown */
    bool is_of_session;   /* the session table makes a second copy harmless */
    uint8_t leaders_lost; /* how many leaders disconnected while they had the query */
    uint32_t request_bytes;
    uint8_t *request; /* from retry_begin(); NULL: none */
};

/* The rehearsal of a call's next command. */
struct rehearsal {
    enum { REHEARSAL_NONE, REHEARSAL_RUNNING, REHEARSAL_DONE } state;
    bool is_needed;   /* for the command that was asked about last */
    uint32_t work;    /* while it runs */
    int error;        /* when it is done */
    uintptr_t method; /* identifies the method of a service, or else the command's kind */
};

/* The place of a call in a Batch. */
struct batched_call {
    struct call *carrier; /* the call of Batch */
    struct call *call;    /* NULL: it is not open */
};

/* An open call, from call_begin() to its end. */
struct call {
    struct connection *connection;
    struct grpc_call *grpc;             /* NULL: the call is batched, or is the connection's HTTP call */
    const struct call_carrier *carrier; /* used instead of `grpc` for those calls */
    struct batched_call *batched;       /* NULL: the call has come alone */
    const struct method *method;
    const char *path;
    struct quota *caller; /* a reference to the caller that a proxy has named; NULL: the connection's client calls */

    enum permission permission;      /* any of these allows the call */
    unsigned unlimited_permissions;  /* cached, so that commands need no lookup in [access] */
    struct admission_denial *denial; /* the reason for EDENIED; NULL: none, or out of memory */

    uint64_t deadline_ns;       /* UINT64_MAX: no deadline */
    uint64_t timer_ns;          /* the deadline, or the earlier end of a wait for a turn */
    LIST_ENTRY(call) tick_link; /* list of calls with a timer in the same tick */
    struct call_queue *queue;   /* in which the call waits; NULL: none */
    TAILQ_ENTRY(call) queue_link;
    struct pacer_group *flow; /* NULL: the call has not asked for a turn */
    struct pacer_waiter waiter;

    uint32_t work;            /* slot in api->works, of a unary call or a service call */
    struct key_id key;        /* the idempotency key (E11); zero: none */
    struct key_id shared_key; /* its shared id; zero: none */
    uint64_t key_window_ms;   /* as another shard has named it, with a key that is too old; 0 = it has not */
    uint64_t key_date_ms;     /* 0 = that key has no date */
    bool unary;
    bool has_default_deadline; /* the client set no deadline, so the server may extend the default */
    bool key_is_brief;         /* the client asked for a short-lived key with `lockstep-key-minutes: 1` */
    bool may_forward;          /* a follower may pass the request on to the leader */
    bool may_wait;             /* the call may stay open until a deferred reply or a job arrives */
    bool may_retry;            /* false: the client retries, and wants each error immediately */
    bool may_split;            /* ProposeStream may answer one message with several responses */
    bool names_cluster;        /* the gRPC response has the metadata lockstep-cluster-id (SV27) */
    bool reads_locally;        /* a query of a service needs no quorum */
    bool asked;                /* the first message has arrived */
    bool half_closed;          /* the last message has arrived */
    bool may_be_applied;       /* an earlier attempt, or an earlier unanswered command, may be in the log */
    bool is_overloaded;        /* admission control has rejected a command, and rejects all later ones */
    bool has_met_limit;        /* a limit ends the call, although its status does not say so */
    bool has_counted_failure;  /* the counts by method already include the failure that ends the call */
    bool asks_again;           /* the next command is a retry, which has already been audited */
    bool watches_dead_letters; /* the audit log has recorded that this watch includes them */
    bool watches_rows;         /* this watch includes the changes of tables */

    struct retry retry;
    struct rehearsal rehearsal;
    struct audit_entry audit;
    struct call_trace *trace;     /* NULL: the client has sent no traceparent */
    struct method_counts *counts; /* NULL: the call is not counted by its method */
    struct watcher *watcher;      /* of a watch; or of a call that sleeps until an event */
    union {                       /* the method's part */
        void *state;
        struct propose_stream *stream;
        struct call_batch *call_batch;
        struct service_call *service_call;
        struct method_call *method_call;
        struct entity_watch *entity_watch;
        struct health_watch *health_watch;
    };
};

/* The handler of an RPC. `message` must end a unary call, immediately or once the node has answered. All other
 * functions may be NULL. */
struct method {
    void (*message)(struct call *call, const uint8_t *bytes, size_t n);
    void (*half_close)(struct call *call); /* NULL: the method takes exactly one message */

    /* Receive the node's answer to a command or a query. These run inside the node, and must not submit requests. */
    void (*applied)(struct call *call, const struct reply *outcome);
    void (*queried)(struct call *call, const struct reply *answer);

    void (*resume)(struct call *call);     /* after a wait in api.methods.ready, or for a turn */
    void (*writable)(struct call *call);   /* there is space to send again */
    bool (*expire)(struct call *call);     /* the deadline has passed; false = use the default handling */
    void (*review)(struct call *call);     /* end the call if no longer permitted (F5) */
    void (*stop)(struct call *call);       /* the node stops */
    void (*end)(struct call *call);        /* free the method's part of the call */
    size_t state_bytes;                    /* size of call.state, which starts zeroed */
    bool is_plain_command, is_plain_query; /* the state machine gets the request, without the name of a method */
    bool is_for_stubs;                     /* report transient errors as UNAVAILABLE, which stubs retry */
};

#define METHOD(name, handler, path, permission, flags) extern const struct method handler;
RPCS(METHOD)
#undef METHOD

/* Replaces the gRPC codec. Mirrors grpc_call_send(), grpc_call_is_full() and grpc_call_finish(). */
struct call_carrier {
    void (*send)(const struct call *call, struct grpc_outbox *responses);
    bool (*is_full)(const struct call *call);
    void (*finish)(const struct call *call, enum grpc_status status, const char *message, const struct grpc_pair *pairs,
                   size_t pair_count);

    /* For HTTP/1.1: end Propose or Query with the state machine's reply as the body. */
    void (*reply)(struct call *call, const struct reply *reply);
};

static inline struct api *call_api(const struct call *call)
{
    return call->connection->api;
}

/* The quota of whoever makes the call. The state machine gets its name. */
static inline struct quota *call_quota(const struct call *call)
{
    return call->caller != nullptr ? call->caller : call->connection->quota;
}

static inline bool call_is_http(const struct call *call)
{
    return call->grpc == NULL && call->batched == NULL;
}

static inline struct slice reply_body(const struct reply *reply)
{
    return slice_of_bytes(reply->body, reply->body_bytes);
}

/* call.c */
/* Allocate and register a call, initialised from `first`. A timeout_ns of 0 means that the client set no deadline.
 * Returns NULL if out of memory. */
struct call *call_begin(const struct call *first, uint64_t timeout_ns);

/* Free a call that gRPC's codec has ended. */
void call_cancel(struct call *call);

/* Tell the call that the node stops. May end the call. */
void call_stop(struct call *call, void *unused);

/* Hand the method the only message of an HTTP call or a batched call. May end the call. */
void call_take_request(struct call *call, const uint8_t *bytes, size_t n);
void calls_expire(struct api *api, uint64_t now_ns); /* end the calls whose deadlines have passed */

/* The timeout to give the node for this call. Reserves answer_ms for the response to arrive before the deadline, but
 * is at least half of the remaining time, and never 0. This is a duration because the node uses a different clock. */
uint64_t call_left_ns(const struct call *call, unsigned answer_ms);

/* If the client set no deadline, extend the default to the maximum. */
void call_lift_default_deadline(struct call *call);
void call_move_deadline(struct call *call, uint64_t deadline_ns); /* of a unary call */

/* Visit the call in calls_expire() at this time, which is not after its deadline. UINT64_MAX: never. */
void call_set_timer(struct call *call, uint64_t timer_ns);

/* The session and seq that represent the call's idempotency key (E11), or zero if there is no key. */
struct key_id call_key(const struct call *call, uint32_t kind);
/* The date to put into that id; 0 = none. Entities compare whole ids, so an Ask has the date in its request instead. */
uint64_t call_key_date_ms(const struct call *call, uint32_t kind);

/* Whether a request of this kind needs the date of the call's key. call_append_key_date() adds it to the `bytes` at
 * `request`, which need space for ASK_DATE_BYTES_MAX more, and returns the whole request. */
enum { ASK_DATE_BYTES_MAX = 11 };
bool call_request_needs_key_date(const struct call *call, uint32_t kind);
struct slice call_append_key_date(const struct call *call, char *request, size_t bytes);

/* Move the call to the end of this queue; NULL: into no queue. */
void call_enqueue(struct call *call, struct call_queue *queue);

/* Move the delayed calls to the ready queues for another attempt (SV4). */
void calls_retry(struct api *api);

/* End the call. The pointer is invalid afterwards. */
void call_finish(struct call *call, enum grpc_status status, const char *message);
void call_finish_with(struct call *call, enum grpc_status status, const char *message, const struct grpc_pair *pairs,
                      size_t pair_count);

/* Send the responses, which leaves the outbox empty. */
void call_send(struct call *call, struct grpc_outbox *responses);

/* Send one response. false = there is no memory. */
bool call_reply(struct call *call, struct slice response);

/* Whether the client has to read first. If so, the method's `writable` is called later. */
bool call_is_full(struct call *call);

/* Return flow-control credit for a message that has been processed. */
void call_consumed(struct call *call, size_t bytes);

/* Decode a request with protobuf-c; the result is valid until the handler returns. NULL: the request is malformed, and
 * the call has ended. */
const void *call_request(struct call *call, const ProtobufCMessageDescriptor *type, const uint8_t *bytes, size_t n);

/* End the call with OK and a response: a message of protobuf-c, or encoded bytes. */
void call_respond(struct call *call, const ProtobufCMessage *response);
void call_answer(struct call *call, const uint8_t *bytes, size_t n);

/* Space for a response of this size, for grpc_call_commit(). NULL: there is no space, and the call has ended. */
uint8_t *call_claim(struct call *call, size_t bytes);

/* Queue a response of pb.h, unless the call is an HTTP call. Fails as grpc_call_claim() does. */
#define call_put(call, ...) call_put_as(call, PB_TYPE_OF((__VA_ARGS__)), __VA_ARGS__)
int call_put_as(struct call *call, const struct pb_type *type, const void *response);

/* The cluster's durability. */
enum pb_durability api_durability(const struct api *api);

/* The same as the value of the metadata lockstep-durability. */
const char *api_durability_name(const struct api *api);

/* How a cluster id in a request compares with this node's. */
enum id_match { ID_ABSENT, ID_SAME, ID_OTHER, ID_MALFORMED };
enum id_match api_cluster_match(const struct api *api, struct slice text);

#define API_MALFORMED_CLUSTER_TEXT                                                                                     \
    "lockstep-cluster-id is malformed; send the 16 hexadecimal digits from an earlier response"
#define API_OTHER_CLUSTER_TEXT                                                                                         \
    "this node is not a member of the cluster that the call names; check the address, or unset LOCKSTEP_CLUSTER_ID "   \
    "and "                                                                                                             \
    "run `lockstep status --wide`. A restored or recovered cluster has a new id, and a shard then needs `lockstep "    \
    "shard "                                                                                                           \
    "rejoin`"

/* Update and return the metadata lockstep-cluster-id. The value is empty until the node has joined a cluster. The pair
 * lives as long as the API server. */
const struct grpc_pair *api_cluster_label(struct api *api);

/* A text as a field of a response. protobuf-c only reads the text, but its structs have non-const pointers. */
char *response_text(const char *text);

/* callers.c */
/* Whether a proxy's call of a method names a caller. */
enum caller_rule : uint8_t { CALLER_FORBIDDEN, CALLER_OPTIONAL, CALLER_REQUIRED };

/* Set first->caller from the metadata of a call that is about to begin (F19). Returns false after filling *ret if the
 * call must be rejected. first->caller may be set even then, and the reference must be released. */
bool caller_identify(struct call *first, const struct grpc_request *request, enum caller_rule rule,
                     struct admission_denial *ret);

/* Count a call that has begun for its caller, which must exist. Returns the limit that it exceeds, or QUOTA_NONE. */
enum quota_kind caller_count_call(const struct call *call);

/* Undo that when the call ends, and release the caller. */
void caller_end_call(const struct call *call);

/* Count the memory of a request that waits in the call, and stop counting it. Both accept a call without a caller.
 * caller_hold() returns false, and counts nothing, if the caller has used up its share. */
bool caller_hold(const struct call *call, size_t bytes);
void caller_drop(const struct call *call, size_t bytes);

/* work.c */
/* Register a request to the node and count it for the connection; the commands of a WORK_BATCH are counted
 * separately.
 * ret  its index in api->works; WORK_NONE: no slot is free, or the connection has reached its limit */
uint32_t work_take(struct api *api, enum work_kind kind, struct call *call);

/* The same for a unary call's command or query of this size, within the client's quota. WORK_NONE: the call has
 * ended. */
uint32_t work_admit(struct call *call, enum work_kind kind, size_t bytes);

/* The same without ending the call, which may wait. WORK_NONE: a limit is reached. */
uint32_t work_try(struct call *call, enum work_kind kind, size_t bytes);

/* The node has returned rc for a unary call's work. With 0 the call waits for the answer; otherwise the work is freed,
 * and the caller must end the call. With an error, the work may be WORK_NONE. Returns whether the call waits. */
bool work_await(struct call *call, uint32_t work, int rc);

/* Detach a work from a call that has ended. A query that is still queued is cancelled; any other answer is dropped
 * on arrival. */
void work_abandon(struct api *api, uint32_t work);
void work_free(struct api *api, uint32_t work);

/* Free the work of a unary call. Returns the call that waits for the answer; NULL: the call has ended. */
struct call *work_conclude(struct api *api, uint64_t work);

/* ---- trace.c ---- */

/* Set call->trace, unless the header is malformed or memory is short. */
void call_trace_begin(struct call *call, struct slice parent);
/* These two need call->trace. The second frees it, and logs the call if it has faulted or was slow. */
void call_trace_answer(struct call *call, const struct reply *reply);
void call_trace_end(struct call *call, enum grpc_status status);

/* turns.c: admission control. */
enum { TURN_LATER = 1 };

/* The pacer's options as of now. */
struct pacer_options turns_options(const struct api *api);

/* Tell the pacer how the node and its state machine are doing. Call this on every tick. */
void turns_observe(struct api *api);

/* Whether commands of this kind take turns. The others are urgent, because they end an overload or limit its harm: a
 * worker's answers, and the requests of operators, relays and backups. Calls about sessions never ask for a turn. */
bool turn_is_needed(uint32_t kind);

/* Ask whether the call may propose a command now. is_within_message: an earlier command of the same message was
 * admitted, so the call keeps its place before the later messages of its flow.
 * Returns 0 if it may; TURN_LATER if the call waits, and its method's `resume` will run; LOCKSTEP_EFULL if the command
 * cannot be served in time; or LOCKSTEP_EUNAVAILABLE if the node is stopping. Never ends the call. */
int turn_ask(struct call *call, bool is_within_message);

static inline bool turn_is_awaited(const struct call *call)
{
    return call->waiter.group != NULL;
}

/* End the call's wait, and let its method ask again. May end the call. */
void turn_resume(struct call *call);

/* The timer of a waiting call has fired. Rejects the call, unless its turn is about to come. May end the call. */
void turn_time_out(struct call *call);

/* Resume the calls whose turn has come. */
void turns_serve(struct api *api);

/* A command of this flow has got its outcome. */
void turn_finish(struct api *api, struct pacer_group *flow, size_t bytes, const struct reply *outcome);

/* rehearsals.c */
/* The slow path of rehearsal_ask(). */
int rehearsal_advance(struct call *call, const struct node_command *command, bool has_pending);

/* Ask whether the call may propose this command, after turn_ask() has admitted it. has_pending: earlier commands of the
 * call are still in the node; the handler asks again when they are answered.
 * Returns 0 if it may; TURN_LATER if the handler must keep the command, and ask again for it in its `resume`;
 * LOCKSTEP_EQUARANTINED if its rehearsal has failed, now or recently; or another error of node_propose(). Never ends the call. */
static inline int rehearsal_ask(struct call *call, const struct node_command *command, bool has_pending)
{
    call->rehearsal.method = call->counts != NULL ? (uintptr_t)call->counts : command->kind;
    if (call_api(call)->suspect_count == 0 && !call->rehearsal.is_needed) return 0;

    return rehearsal_advance(call, command, has_pending);
}

/* The work's command was skipped, or has failed its rehearsal. The body of `outcome` describes the fault. */
void rehearsal_note_crash(struct api *api, const struct work *work, const struct reply *outcome);

/* The outcome of a command of this call that is quarantined. Its body describes the last fault of the call's client and
 * method, if this node knows it, and is valid until the next use of a rehearsal function. */
struct reply rehearsal_rejection(const struct call *call);

/* Handle the node's answer to a rehearsal, and free the work. */
void rehearsal_answered(struct api *api, uint32_t work, const struct reply *answer);

/* errors.c */
extern const struct grpc_pair call_not_appended, call_repeated;
extern const struct grpc_pair call_retry_unread; /* the response does not fit until the client has read earlier ones */

/* The error message for an unknown method: the state machine's advice, if any. */
const char *call_unserved_text(const struct api *api, struct slice path);

/* Prefix for a rejection that is replayed because of an idempotency key. */
#define CALL_REPEATED_REFUSAL "this is the first answer for this idempotency key, so another try needs a new key: "

/* The message for a rejection by admission control, unless commands have met an obstacle. */
#define CALL_OVERLOADED "the cluster is overloaded, and cannot apply the command in time; back off and try again"

/* The message for LOCKSTEP_EREPLIED. */
#define CALL_REPLY_EVICTED "the command was applied, once; its reply is no longer kept, or belongs to another client"

/* The same if the state machine has rejected the first copy. */
#define CALL_REJECTION_EVICTED "the first copy was rejected; its text is no longer kept, or belongs to another client"

/* Whether the reply stands for a rejection of the call's key whose text is gone, or belongs to another client. If so,
 * *ret is that rejection without a text. */
bool call_recall_rejection(const struct call *call, const struct reply *reply, struct reply *ret);

/* End the call with an error of the node: status, message and trailers follow from the error.
 * what  the subject of the message: "the command", "the query" */
void call_fail(struct call *call, int error, const char *what);

/* The same for an answer with an error, whose body may hold the reason. */
void call_fail_reply(struct call *call, const struct reply *reply, const char *what);

/* Whether a forwarding error is caused by the request, rather than by an outage of the shard. */
bool forward_error_is_final(int error, bool is_watch);

/* Whether the shard of a request has not answered, or is fenced. */
bool forward_met_outage(const struct lockstep_result *result);

/* End the call with a failure of forward.h. */
void call_fail_forwarded(struct call *call, const struct lockstep_result *result);

/* End the call because a resource is full that empties slowly; the client may try again in a second. Nothing was
 * appended. */
void call_fail_full(struct call *call, const char *message);

/* End the call because its client has reached this limit. Nothing was appended. */
void call_fail_quota(struct call *call, enum quota_kind kind);

/* The same for the quota of the call's client, or of its caller. */
void call_fail_quota_of(struct call *call, const struct quota *quota, enum quota_kind kind);

/* End the call with a provisional rejection: ask the client to send the same command again, with the same key. A call
 * with an idempotency key must end in this way, because another copy of its command may still be applied. */
void call_fail_provisionally(struct call *call, const struct reply *reply);

/* keys.c: end the call because the date of its key is too old. The cluster has all keys of the last window_ms. */
void call_fail_for_key_date(struct call *call, uint64_t window_ms);
/* keys.c: end the call with an error of sessions_judge_key() that has SESSIONS_CODE_KEY, other than EINVAL. */
void call_fail_for_key(struct call *call, const struct reply *reply);

static inline bool reply_rejects_key(const struct reply *reply)
{
    return (reply->error == LOCKSTEP_EFULL || reply->error == LOCKSTEP_EWINDOW) && reply->code == SESSIONS_CODE_KEY;
}

/* End the call because the idempotency key is malformed or not allowed here. Nothing was appended. */
void call_fail_key(struct call *call);

enum { API_ERROR_TEXT_BYTES_MAX = 512 };
/* keys.c: the message for call_fail_for_key(). Returns a constant, or `scratch`. */
const char *key_error_text(const struct api *api, int error, char scratch[API_ERROR_TEXT_BYTES_MAX]);
/* A command's outcome as a ProposeResult. An error's text is that of call_fail(), and may be in `scratch`, which only
 * an error needs. */
struct pb_propose_result outcome_result(struct api *api, const struct reply *outcome,
                                        char scratch[API_ERROR_TEXT_BYTES_MAX]);

/* Whether this error proves that the command is in no log. */
bool error_is_not_appended(int error);

/* failures.c */
/* Count a call that ends with this status and these trailers, or that its client has cancelled. */
void failures_judge(const struct call *call, enum grpc_status status, const char *message,
                    const struct grpc_pair *pairs, size_t pair_count);
void failures_judge_cancelled(const struct call *call);

/* Count commands of a stream that get this error as their own result. */
void failures_judge_commands(struct call *call, int error, uint32_t count);

/* Update api.failures.fact. Call once per second. */
void failures_review(struct api *api);

/* Remember why commands wait, if the load is not the cause. Call on every tick, before calls expire. */
void failures_note_obstacle(struct api *api);

/* The message for a rejection by admission control: a recent obstacle, or else CALL_OVERLOADED. */
const char *failures_untimely_text(const struct api *api);

/* method_counts.c */
/* Count a new call, and return the method's metrics, which live until the API server is freed. Returns NULL if
 * `method` is NULL or the table is full. */
struct method_counts *method_counts_begin_call(struct api *api, const struct service_method *method);

/* permissions.c */
/* Check the permission for a query, a command or a watch (F3, F10). Returns 0; EDENIED, which is audited and which
 * call_fail() explains; or EUNAVAILABLE if the kind of state machine is not known yet. */
int admission_check_request(struct call *call, uint32_t kind, struct slice request, bool is_query);
int admission_check_command(struct call *call, const struct pb_propose_request *request);
int admission_check_watch(struct call *call, const struct history_cursor *cursor);

/* Whether a watch must leave out the events with this name (F13). */
bool admission_hides_event(const struct call *call, struct slice name);

/* The same for a call of the state machine's service. */
int admission_check_method(struct call *call);

/* The same for a permission such as `operate`, through admission_use_permission(), which may return EFULL (F7). */
int admission_grant_audited(struct call *call, enum permission permission, const char *noun, struct slice request);

/* The functions of struct port_owner. */
void admission_call_review(struct call *call, void *unused);
void admission_call_dismiss(struct call *call, void *why);

/* retry.c: server-side retries, for example during an election (SV4). */
/* Call this before each attempt at a command. Returns false if an earlier attempt has an unknown outcome, and the
 * cluster may have forgotten the call's key. */
bool retry_may_propose(struct call *call);

/* An attempt has failed with this reply. If another attempt can help and can do no harm, queue the call until the next
 * tick or change of leader, and return true. Otherwise the caller must end the call. */
bool retry_later(struct call *call, const struct reply *reply, struct call_queue *delayed);

/* For a unary method whose `message` makes one attempt. `message` begins with retry_begin(), which keeps a copy of the
 * request, and returns false if the call has ended. The method's `resume` is retry_resume(), which repeats
 * `message`. */
bool retry_begin(struct call *call, const uint8_t *request, size_t bytes);
void retry_resume(struct call *call);

/* Keep a copy of the request for retry_resume(), unless the call has one. Returns false if out of memory. */
bool retry_keep_request(struct call *call, const uint8_t *request, size_t bytes);

/* Pass each of the node's errors for such a call here. Returns true if the call is now queued, or has ended with an
 * unknown outcome. Otherwise the caller must end the call with the reply. */
bool retry_handles(struct call *call, const struct reply *reply);

#endif
