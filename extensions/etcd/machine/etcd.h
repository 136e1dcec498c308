/* SPDX-License-Identifier: Apache-2.0 */
/* etcd.h - declarations shared by the files of the etcd-api state machine. README.md has the rules and the layout of
 * the map.
 * Thread: the state machine thread. Only the map persists between calls. */
#ifndef LOCKSTEP_EXTENSIONS_ETCD_MACHINE_ETCD_H
#define LOCKSTEP_EXTENSIONS_ETCD_MACHINE_ETCD_H

#include "lockstep/service.h"
#include "lockstep/wire.h"

#define MIN(a, b) ((a) < (b) ? (a) : (b))
#define MAX(a, b) ((a) > (b) ? (a) : (b))

#define ETCD_SECOND_NS UINT64_C(1000000000)
#define ETCD_TTL_S_MAX INT64_C(9000000000)

enum {
    ETCD_KEY_BYTES_MAX = 4000, /* a zero byte counts twice */
    ETCD_REQUEST_BYTES_MAX = 1536 << 10,
    ETCD_TICK_CHANGES_MAX = 1024, /* a tick begins no further work after this many changes */
    ETCD_FIELDS_MAX = 16,
};

/* The first byte of a key in the map. */
enum etcd_table {
    ETCD_ATTACHED = 'a',
    ETCD_CHANGES = 'c',
    ETCD_DEADLINES = 'd',
    ETCD_HEAD = 'h',
    ETCD_KEYS = 'k',
    ETCD_LEASES = 'l',
    ETCD_OLD = 'o',
};

enum etcd_import_phase { ETCD_IMPORT_NONE, ETCD_IMPORT_CLEARING, ETCD_IMPORT_COPYING, ETCD_IMPORT_COMPLETE };

/* The value of ETCD_HEAD. */
struct etcd_head {
    uint64_t cluster_id, term, time_ns; /* of the last command or tick */
    uint64_t clock_ns;                  /* the lease clock, which stops during outages (ET7) */
    int64_t revision;
    int64_t compacted; /* reads before this revision are rejected; -1 = there was no compaction */
    int64_t freed;     /* changes up to this revision may be missing */
    int64_t thinned;   /* the old versions of the changes up to this revision may be missing */
    int64_t thinning_revision, thinning_index; /* the position of the change whose old version is freed next */
    int64_t aged;                              /* changes up to this revision are past their grace period */
    int64_t in_grace;                          /* becomes `aged` at grace_end_ns */
    uint64_t grace_end_ns;                     /* by clock_ns */
    int64_t lead;                      /* ET9: how far jumps are ahead of the time, after an import or a rewind */
    uint64_t history_bytes;            /* the usage of ETCD_CHANGES and ETCD_OLD */
    uint64_t lease_ids;                /* the number of ids that the state machine has tried */
    uint64_t import_run, import_phase; /* ET10: of the latest import */
};

static inline bool etcd_is_importing(const struct etcd_head *head)
{
    return head->import_phase == ETCD_IMPORT_CLEARING || head->import_phase == ETCD_IMPORT_COPYING;
}

/* One command, tick, or step of a query. */
struct etcd {
    struct lockstep_state *state;
    struct etcd_head head;
    int status; /* 0, or the first rejection */
    const char *why;
    uint64_t visits;         /* a measure of the time that reads have taken */
    uint64_t sort_work;      /* the same for sorting */
    bool is_new_incarnation; /* ET9: no command or tick of this incarnation has come before */

    /* Only in a command or a tick. */
    struct lockstep_usage before;
    uint64_t history_bytes_before;
    uint32_t change_count;   /* of the open revision; 0 = the next change begins a revision */
    uint64_t revision_bytes; /* of history, for the open revision */
    uint64_t changed_bytes;  /* an upper bound on what the history and the deleted keys have cost this call (MS17) */

    /* The part of the response that lockstep does not have yet. */
    uint8_t *buffer;
    size_t buffer_bytes, buffer_capacity;
    size_t written_bytes; /* of all responses, with the buffer */
    unsigned depth;       /* the number of open nested messages */
};

/* --- message.c: requests, responses and refusals --- */

enum etcd_error {
    ETCD_EMPTY_KEY,
    ETCD_KEY_NOT_FOUND,
    ETCD_VALUE_PROVIDED,
    ETCD_LEASE_PROVIDED,
    ETCD_TOO_MANY_OPERATIONS,
    ETCD_DUPLICATE_KEY,
    ETCD_INVALID_SORT,
    ETCD_REQUEST_TOO_LARGE,
    ETCD_COMPACTED,
    ETCD_FUTURE_REVISION,
    ETCD_NO_SPACE,
    ETCD_LEASE_NOT_FOUND,
    ETCD_LEASE_EXISTS,
    ETCD_TTL_TOO_LARGE,
    ETCD_AUTH_NOT_ENABLED,
    ETCD_MALFORMED,
    ETCD_KEY_TOO_LONG,
    ETCD_REPLY_TOO_LARGE,
    ETCD_RESPONSE_TOO_LARGE,
    ETCD_TOO_MUCH_WORK,
    ETCD_TOO_MUCH_SORTING,
    ETCD_TOO_MANY_COPIES,
    ETCD_TOO_MANY_DELETIONS,
    ETCD_NO_MEMORY,
    ETCD_IMPORTING,
    ETCD_NOT_EMPTY,
    ETCD_IMPORT_OF_ITSELF,
    ETCD_IMPORT_REPLACED,
    ETCD_ERROR_COUNT
};

/* Reject the call, unless an earlier error already has. Always returns false, so that callers can return the result.
 * The functions below also return false when they reject the call. */
bool etcd_refuse(struct etcd *etcd, enum etcd_error error);

/* lockstep_scratch(); NULL = the call is rejected. */
void *etcd_allocate(struct etcd *etcd, size_t bytes);

/* The fields of a message, by their numbers. Of a repeated field, the last element. */
struct etcd_message {
    int64_t numbers[ETCD_FIELDS_MAX];
    struct lockstep_bytes bytes[ETCD_FIELDS_MAX];
    uint32_t chosen; /* the number of the field that the message's oneof has; 0 = none */
};

/* Check a whole message, and read its first fields.
 * shape  a letter for each field from number 1 on: b = bytes or a message, v = varint, f = fixed64, - = skip the field.
 *        B and V are the members of a oneof */
bool etcd_read(struct etcd *etcd, struct lockstep_bytes bytes, const char *shape, struct etcd_message *ret);

/* Find the next field with this number in a message that etcd_read() has checked. false = there is none. */
bool etcd_read_next(struct lockstep_wire *wire, uint32_t number, struct lockstep_wire_field *ret);

/* Add a field to the response. The number 0 is left out; empty bytes are not. These do nothing after a rejection. */
void etcd_write_number(struct etcd *etcd, uint32_t field, int64_t number);
void etcd_write_bytes(struct etcd *etcd, uint32_t field, struct lockstep_bytes bytes);

/* Begin and end a nested message. Pass the result of etcd_write_open() to etcd_write_close(). */
size_t etcd_write_open(struct etcd *etcd, uint32_t field);
void etcd_write_close(struct etcd *etcd, size_t opened);

/* Add field 1, a ResponseHeader. Within a Txn's response, a header has only the revision. */
void etcd_write_header(struct etcd *etcd, int64_t revision, int64_t member_id);

/* Hand the buffer to lockstep. No nested message may be open. */
void etcd_write_flush(struct etcd *etcd);

static inline struct lockstep_bytes etcd_field_bytes(const struct lockstep_wire_field *field)
{
    return (struct lockstep_bytes){field->bytes, field->count};
}

/* Below 0 = a comes first; 0 = equal. */
static inline int etcd_compare_bytes(struct lockstep_bytes a, struct lockstep_bytes b)
{
    int order = a.count > 0 && b.count > 0 ? memcmp(a.at, b.at, MIN(a.count, b.count)) : 0;
    return order != 0 ? order : (a.count > b.count) - (a.count < b.count);
}

/* --- keys of the map --- */

struct etcd_key {
    size_t count;
    uint8_t bytes[LOCKSTEP_STATE_KEY_BYTES_MAX];
};

/* The key builders below return the key built so far. */
static inline struct lockstep_bytes etcd_key_begin(struct etcd_key *key, enum etcd_table table)
{
    key->bytes[0] = (uint8_t)table;
    key->count = 1;
    return (struct lockstep_bytes){key->bytes, key->count};
}

/* Big-endian, so that keys are in the order of the numbers. */
static inline struct lockstep_bytes etcd_key_add_number(struct etcd_key *key, uint64_t number, unsigned bytes)
{
    while (bytes-- > 0) key->bytes[key->count++] = (uint8_t)(number >> 8 * bytes);
    return (struct lockstep_bytes){key->bytes, key->count};
}

/* A client's key that is too long is truncated. It then still equals no stored key, and has the same place among
 * them. */
static inline struct lockstep_bytes etcd_truncate(struct lockstep_bytes name)
{
    return (struct lockstep_bytes){name.at, MIN(name.count, ETCD_KEY_BYTES_MAX + 1)};
}

static inline struct lockstep_bytes etcd_key_add(struct etcd_key *key, struct lockstep_bytes name)
{
    name = etcd_truncate(name);
    if (name.count > 0) memcpy(key->bytes + key->count, name.at, name.count);
    key->count += name.count;
    return (struct lockstep_bytes){key->bytes, key->count};
}

static inline uint64_t etcd_key_number(struct lockstep_bytes key, size_t offset, unsigned bytes)
{
    uint64_t number = 0;
    for (unsigned i = 0; i < bytes; i++) number = number << 8 | ((const uint8_t *)key.at)[offset + i];
    return number;
}

static inline struct lockstep_bytes etcd_after(struct lockstep_bytes bytes, size_t offset)
{
    return (struct lockstep_bytes){(const uint8_t *)bytes.at + offset, bytes.count - offset};
}

/* --- store.c: keys and their history --- */

/* A request's key and range_end. */
struct etcd_span {
    struct lockstep_bytes key, end;
};

/* In etcd, a range_end of a single zero byte means all keys from `key` on. An empty range_end means only `key`. */
static inline bool etcd_span_is_endless(struct etcd_span span)
{
    return span.end.count == 1 && *(const uint8_t *)span.end.at == 0;
}

static inline bool etcd_span_has(struct etcd_span span, struct lockstep_bytes key)
{
    int order = etcd_compare_bytes(key, span.key);
    if (span.end.count == 0 || order < 0) return order == 0;
    return etcd_span_is_endless(span) || etcd_compare_bytes(key, span.end) < 0;
}

/* The place of a change in the history. */
struct etcd_position {
    int64_t revision;
    uint32_t index; /* among the changes of the revision, from 0 */
};

/* A version of a key. The bytes are valid until the call ends. */
struct etcd_version {
    struct lockstep_bytes stored;  /* the value in the map */
    struct lockstep_bytes encoded; /* as a KeyValue */
    struct lockstep_bytes key, value;
    struct etcd_position modified;
    int64_t created, number, lease;
};

enum etcd_change_kind { ETCD_CREATION, ETCD_UPDATE, ETCD_DELETION };

/* The versions that the keys of a span had at a revision. The members are private. */
struct etcd_scan {
    struct etcd_span span;
    int64_t revision;
    bool has_live, has_old;
    struct lockstep_range live, old;
    struct etcd_key bounds[4], seek;
};

/* A walk through the changes. Begin with {.span = ..., .next = ...}, at a revision after head.freed. */
struct etcd_walk {
    struct etcd_span span;
    struct etcd_position next;
    uint64_t misses; /* changes outside the span, in a row */
    /* The change that was found last. */
    struct etcd_position position;
    enum etcd_change_kind kind;
    struct lockstep_bytes key;
    bool is_in_span;
};

/* Read a KeyValue. `stored` and the position's index stay unchanged. */
bool etcd_version_decode(struct etcd *etcd, struct lockstep_bytes encoded, struct etcd_version *ret);

/* Write a KeyValue with this value, and return its end. */
uint8_t *etcd_version_encode(const struct etcd_version *version, struct lockstep_bytes value, uint8_t *to);
void etcd_version_read(struct etcd *etcd, struct lockstep_bytes stored, struct etcd_version *ret);

/* The newest version of a key. false = the key does not exist. */
bool etcd_find(struct etcd *etcd, struct lockstep_bytes key, struct etcd_version *ret);

/* The version just before a position, whose revision is after head.freed. false = the key did not exist. */
bool etcd_find_before(struct etcd *etcd, struct lockstep_bytes key, struct etcd_position position,
                      struct etcd_version *ret);

/* The revision must be at most head.revision. Before head.compacted, versions may be missing. The keys must not
 * change during a scan. */
void etcd_scan_begin(struct etcd *etcd, struct etcd_scan *scan, struct etcd_span span, int64_t revision, bool reverse);
bool etcd_scan_next(struct etcd *etcd, struct etcd_scan *scan, struct etcd_version *ret);

/* The number of versions that a scan would find. Logarithmic time at the newest revision. */
int64_t etcd_count(struct etcd *etcd, struct etcd_span span, int64_t revision);

/* Find the next change. Changes outside the span may be left out. false = there is none. */
bool etcd_walk_next(struct etcd *etcd, struct etcd_walk *walk);

bool etcd_key_is_allowed(struct etcd *etcd, struct lockstep_bytes key);

/* Store a version as its key's newest, without adding a change to the history. `old_lease` is the lease of the
 * version that it replaces, or 0. */
void etcd_version_store(struct etcd *etcd, const struct etcd_version *version, int64_t old_lease);

/* Change keys, in the open revision. The key must be allowed, and the lease must exist or be 0.
 * old  the key's newest version; NULL = the key does not exist */
void etcd_put(struct etcd *etcd, struct lockstep_bytes key, struct lockstep_bytes value, int64_t lease,
              const struct etcd_version *old);
void etcd_delete(struct etcd *etcd, const struct etcd_version *old);

/* Returns the number of deleted keys. field: add each to the response as this field; 0 = do not. */
int64_t etcd_delete_span(struct etcd *etcd, struct etcd_span span, uint32_t field);

/* The revision of the oldest change; INT64_MAX = there is none. */
int64_t etcd_oldest_revision(struct etcd *etcd);

/* Free the oldest change with its old version, unless its revision is after this one. false = there is no such
 * change. */
bool etcd_free_oldest(struct etcd *etcd, int64_t revision_max);

/* Free the old version of the next change, if any, but keep the change. Returns false when all changes have been
 * thinned. */
bool etcd_thin_oldest(struct etcd *etcd);

/* --- head.c: the beginning and the end of a call; compaction; ticks --- */

/* Run a method: read the head, call the function, and after a command write the head. Returns 0 or a status. */
int etcd_run(struct lockstep_state *state, struct lockstep_bytes request,
             void (*function)(struct etcd *etcd, struct lockstep_bytes request));

/* Continue at a revision far beyond `revision`, which comes from another store or incarnation. All earlier revisions
 * count as compacted (ET9, ET10). */
void etcd_revision_jump(struct etcd *etcd, int64_t revision);

/* The most that the aged history may use. Only in a command or a tick. */
static inline uint64_t etcd_history_bytes_max(const struct etcd *etcd)
{
    return etcd->before.quota_bytes / 4;
}

/* Whether the open revision may copy no further old version. The copies stay in memory until the call ends. */
static inline bool etcd_revision_is_huge(const struct etcd *etcd)
{
    return etcd->revision_bytes > etcd_history_bytes_max(etcd) ||
           etcd->revision_bytes > lockstep_write_bytes_max(etcd->state) / 4;
}

int etcd_init(struct lockstep_state *state);
void etcd_report(struct lockstep_state *state);
int etcd_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes);

/* --- range.c, kv.c: the operations that a Txn shares with their methods --- */

/* The numbers of the fields in RequestOp and ResponseOp. */
enum etcd_operation_kind { ETCD_RANGE = 1, ETCD_PUT, ETCD_DELETE_RANGE, ETCD_TXN };

/* Read the request of an operation other than a Txn, and check it without the state. Fields 1 and 2 are key and
 * range_end, or key and value. */
bool etcd_range_read(struct etcd *etcd, struct lockstep_bytes bytes, struct etcd_message *ret);
bool etcd_put_read(struct etcd *etcd, struct lockstep_bytes bytes, struct etcd_message *ret);
bool etcd_delete_range_read(struct etcd *etcd, struct lockstep_bytes bytes, struct etcd_message *ret);

/* Check an operation of a Txn against the state before the Txn. */
void etcd_range_check(struct etcd *etcd, struct lockstep_bytes bytes);
void etcd_put_check(struct etcd *etcd, struct lockstep_bytes bytes);

/* --- lease.c --- */

bool etcd_lease_exists(struct etcd *etcd, int64_t id);

/* Add or replace a lease. With a ttl_s of 0, nothing can renew the lease. */
void etcd_lease_import(struct etcd *etcd, int64_t id, int64_t ttl_s, int64_t remaining_s);

/* The earliest deadline, by head.clock_ns; LOCKSTEP_NEVER = there is no lease. */
uint64_t etcd_leases_deadline_ns(struct lockstep_state *state);

/* End some of the leases whose deadline has come. */
void etcd_leases_expire(struct etcd *etcd);

/* --- the methods. Each writes its response, or refuses. --- */

/* kind, path, function, further paths for JSON */
#define ETCD_METHODS(X)                                                                                                \
    X(QUERY, "KV/Range", etcd_serve_range, "/v3/kv/range")                                                             \
    X(COMMAND, "KV/Put", etcd_serve_put, "/v3/kv/put")                                                                 \
    X(COMMAND, "KV/DeleteRange", etcd_serve_delete_range, "/v3/kv/deleterange")                                        \
    X(COMMAND, "KV/Txn", etcd_serve_txn, "/v3/kv/txn")                                                                 \
    X(COMMAND, "KV/Compact", etcd_serve_compact, "/v3/kv/compaction")                                                  \
    X(QUERY, "Watch/Watch", etcd_serve_watch, "/v3/watch")                                                             \
    X(COMMAND, "Lease/LeaseGrant", etcd_serve_grant, "/v3/lease/grant")                                                \
    X(COMMAND, "Lease/LeaseRevoke", etcd_serve_revoke, "/v3/lease/revoke /v3/kv/lease/revoke")                         \
    X(PIPELINED_COMMAND, "Lease/LeaseKeepAlive", etcd_serve_keep_alive, "/v3/lease/keepalive")                         \
    X(QUERY, "Lease/LeaseTimeToLive", etcd_serve_time_to_live, "/v3/lease/timetolive /v3/kv/lease/timetolive")         \
    X(QUERY, "Lease/LeaseLeases", etcd_serve_leases, "/v3/lease/leases /v3/kv/lease/leases")                           \
    X(NODE_QUERY, "Cluster/MemberList", etcd_serve_members, "/v3/cluster/member/list")                                 \
    X(QUERY, "Maintenance/Alarm", etcd_serve_alarm, "/v3/maintenance/alarm")                                           \
    X(NODE_QUERY, "Maintenance/Status", etcd_serve_status, "/v3/maintenance/status")                                   \
    X(NODE_QUERY, "Maintenance/Defragment", etcd_serve_defragment, "/v3/maintenance/defragment")                       \
    X(QUERY, "Auth/AuthStatus", etcd_serve_auth_status, "/v3/auth/status")                                             \
    X(NODE_QUERY, "Auth/Authenticate", etcd_serve_authenticate, "/v3/auth/authenticate")                               \
    X(QUERY, "Http/Health", etcd_serve_health, "/health")                                                              \
    X(NODE_QUERY, "Http/Version", etcd_serve_version, "/version")                                                      \
    X(OPERATOR_COMMAND, "Import/Step", etcd_serve_import, NULL)

#define ETCD_DECLARE(kind, path, function, http_paths) void function(struct etcd *etcd, struct lockstep_bytes bytes);
ETCD_METHODS(ETCD_DECLARE)
#undef ETCD_DECLARE

#endif
