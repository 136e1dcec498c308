/* SPDX-License-Identifier: Apache-2.0 */
/* methods.c - the table of the runtime's methods for entities, jobs and shards.
 *
 * A method's kind is the number that identifies the method in a command or query. Each row says whether the method
 * is a query, which extra permission is needed, and whether a node may forward the call to another shard.
 *
 * A request's target is the entity, type, queue or job that the request names. Permission checks and routing find
 * the target with the same decoder that the state machine uses, so a crafted request cannot name one target for the
 * check and another for the execution (F18). */
#include "proto/api/methods.h"

#include "base/bucket.h"

#define COMMAND(kind, ...) [kind] = {PB_METHOD_##kind, .is_query = false, __VA_ARGS__}
#define QUERY(kind, ...)   [kind] = {PB_METHOD_##kind, .is_query = true, __VA_ARGS__}
#define OPERATE            .permission = PERMISSION_OPERATE
#define RELAY              .permission = PERMISSION_SHARD
#define ROUTED             .is_routed = true

static const struct pb_method methods[] = {
    COMMAND(KIND_ASK, TARGET_ADDRESS, ROUTED),
    QUERY(KIND_AWAIT_REPLY, TARGET_ADDRESS, ROUTED),
    QUERY(KIND_READ, TARGET_ADDRESS, ROUTED),
    QUERY(KIND_SHOW, TARGET_ADDRESS, ROUTED),
    QUERY(KIND_LIST, TARGET_TYPE, ROUTED),
    QUERY(KIND_LIST_TYPES, .target = TARGET_TYPE),
    QUERY(KIND_GET_SCHEMA, .target = TARGET_TYPE),

    COMMAND(KIND_TAKE, TARGET_QUEUE, ROUTED),
    COMMAND(KIND_RENEW, TARGET_JOB, ROUTED),
    COMMAND(KIND_FINISH, TARGET_JOB, ROUTED),
    COMMAND(KIND_FAIL, TARGET_JOB, ROUTED),
    QUERY(KIND_LIST_JOBS, .target = TARGET_QUEUE),
    QUERY(KIND_GET_QUEUE, .target = TARGET_QUEUE),
    QUERY(KIND_LIST_QUEUES, .target = TARGET_STATE),
    COMMAND(KIND_RETRY, TARGET_JOB, OPERATE),
    COMMAND(KIND_DISCARD, TARGET_JOB, OPERATE),
    COMMAND(KIND_CONFIGURE, OPERATE),

    COMMAND(KIND_ASK_AS_OPERATOR, TARGET_ADDRESS, OPERATE),
    QUERY(KIND_GET_USAGE, .target = TARGET_STATE),
    COMMAND(KIND_SET_LIMITS, OPERATE),
    QUERY(KIND_LIST_KEYS, OPERATE),
    QUERY(KIND_LIST_TABLES, OPERATE),
    QUERY(KIND_LIST_ROWS, OPERATE),
    QUERY(KIND_LIST_WAITING, OPERATE),
    QUERY(KIND_LIST_DEAD_LETTERS, OPERATE),
    COMMAND(KIND_RESEND_DEAD_LETTER, OPERATE),
    COMMAND(KIND_DROP_DEAD_LETTER, OPERATE),
    COMMAND(KIND_IMPORT_SQL, OPERATE),

    QUERY(KIND_GET_MAP, .target = TARGET_NOTHING),
    QUERY(KIND_GET_SHARD_STATE, .target = TARGET_STATE),
    QUERY(KIND_LIST_BUCKETS, .target = TARGET_STATE),
    QUERY(KIND_LIST_COUNTS, .target = TARGET_STATE),
    QUERY(KIND_GET_HISTORY, .target = TARGET_STATE),
    QUERY(KIND_GET_MARK, .permission = PERMISSION_BACKUP),
    COMMAND(KIND_RAISE_MARK, .permission = PERMISSION_BACKUP),
    QUERY(KIND_GET_SECRET, OPERATE),
    COMMAND(KIND_JOIN, OPERATE),
    COMMAND(KIND_TEACH, OPERATE),
    COMMAND(KIND_GIVE, OPERATE),
    COMMAND(KIND_PIN, OPERATE),
    COMMAND(KIND_READ_CLOCK, OPERATE),
    COMMAND(KIND_HOLD, OPERATE),
    COMMAND(KIND_RELEASE, OPERATE),
    COMMAND(KIND_ASSIGN, OPERATE),
    COMMAND(KIND_RAISE_COUNTS, OPERATE),
    QUERY(KIND_LIST_TASKS, RELAY),
    QUERY(KIND_READ_OUTBOX, RELAY),
    COMMAND(KIND_DELIVER, RELAY),
    COMMAND(KIND_CONFIRM, RELAY),
    QUERY(KIND_READ_CHUNK, RELAY),
    COMMAND(KIND_IMPORT, RELAY),
    COMMAND(KIND_SETTLE, RELAY),
    QUERY(KIND_GOSSIP, RELAY),
    QUERY(KIND_COMPARE, RELAY),
    COMMAND(KIND_LEARN, RELAY),
    COMMAND(KIND_FENCE, RELAY),
    COMMAND(KIND_PUBLISH, RELAY),
};
enum { KINDS = sizeof methods / sizeof *methods };

const struct pb_method *pb_method_of(uint32_t kind)
{
    return kind < KINDS && methods[kind].path != NULL ? &methods[kind] : NULL;
}

const struct pb_method *pb_method_at(struct slice path)
{
    for (const struct pb_method *method = methods + KIND_ASK; method < methods + KINDS; method++)
        if (method->path != NULL && slice_is(path, method->path)) return method;
    return NULL;
}

enum pb_kind pb_method_kind(const struct pb_method *method)
{
    return (enum pb_kind)(method - methods);
}

/* Extract the bucket from a job id, which ends with a '-' and the bucket's number. Returns BUCKET_NONE if there is
 * no dash. */
static uint32_t bucket_of_job(struct slice id)
{
    const char *dash = memrchr(id.data, '-', id.size);
    return dash != NULL ? slice_to_number(slice_between(dash + 1, id.data + id.size)) % BUCKETS : BUCKET_NONE;
}

struct target target_of_request(uint32_t kind, struct slice bytes)
{
    const struct pb_method *method = pb_method_of(kind);
    struct target target = {TARGET_STATE, {"", 0}, BUCKET_NONE};
    union pb_any request;

    /* A request that cannot be decoded is treated as targeting the whole state, which no limited permission covers. */
    if (method == NULL || method->target == TARGET_STATE || !pb_read_as(method->request, bytes, &request))
        return target;

    /* Every request with a target begins with the same members: the name, and for a job the id. */
    struct slice names[2];
    memcpy(names, &request, sizeof names);
    if (method->target != TARGET_NOTHING) target.name = names[0];
    if (method->target == TARGET_JOB) target.bucket = bucket_of_job(names[1]);
    if (method->target == TARGET_ADDRESS) {
        target.name = slice_split(&names[0], '/');
        target.bucket = bucket_of_key(names[0].data, names[0].size);
    }

    if (target.name.size > 0 || method->target == TARGET_NOTHING) target.kind = method->target;
    return target;
}

/* A prefix is limited to one type only if it includes the slash: `order` also matches the type `orders`. Likewise,
 * `.queue/pay` also matches the queue `payments`, unless the match is exact. */
struct target target_of_events(struct slice prefix, bool exact)
{
    struct slice rest = prefix;
    if (slice_take(&rest, EVENT_QUEUE)) return (struct target){exact ? TARGET_QUEUE : TARGET_STATE, rest, BUCKET_NONE};

    const struct slice type = slice_before(prefix, '/');
    return (struct target){type.size < prefix.size ? TARGET_TYPE : TARGET_STATE, type, BUCKET_NONE};
}

struct pb_error pb_error_of(int32_t code, struct slice reply)
{
    struct pb_error error;
    if (!pb_read(reply, &error) || error.message.size == 0) {
        /* Decoding an empty message resets any fields that the failed attempt has set. */
        (void)pb_read(slice_of(""), &error);
        error.message = slice_of("the reason is no longer kept, belongs to another client, or cannot be read");
    }
    error.code = (uint32_t)code;
    return error;
}
