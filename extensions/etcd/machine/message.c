/* SPDX-License-Identifier: Apache-2.0 */
/* message.c - reads requests in place, writes responses, and has the table of rejections.
 * A response collects in a buffer, which goes to lockstep whenever it is large and no nested message is open. So a
 * long list needs no long buffer. Fields may come in any order, so a response may end with its header. */
#include "etcd.h"

enum {
    BUFFER_BYTES_MIN = 1024,
    FLUSH_BYTES = 16 << 10,
    FIELD_HEAD_BYTES_MAX = 1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX, /* no response has a field above 15 */
};

/* --- refusals --- */

/* Clients compare the texts that begin with "etcdserver". */
static const struct {
    int status;
    const char *text;
} errors[] = {
    [ETCD_EMPTY_KEY] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcdserver: key is not provided"},
    [ETCD_KEY_NOT_FOUND] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcdserver: key not found"},
    [ETCD_VALUE_PROVIDED] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcdserver: value is provided"},
    [ETCD_LEASE_PROVIDED] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcdserver: lease is provided"},
    [ETCD_TOO_MANY_OPERATIONS] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcdserver: too many operations in txn request"},
    [ETCD_DUPLICATE_KEY] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"},
    [ETCD_INVALID_SORT] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcdserver: invalid sort option"},
    [ETCD_REQUEST_TOO_LARGE] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcdserver: request is too large"},
    [ETCD_COMPACTED] = {LOCKSTEP_GRPC_OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"},
    [ETCD_FUTURE_REVISION] = {LOCKSTEP_GRPC_OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"},
    [ETCD_NO_SPACE] = {LOCKSTEP_GRPC_RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"},
    [ETCD_LEASE_NOT_FOUND] = {LOCKSTEP_GRPC_NOT_FOUND, "etcdserver: requested lease not found"},
    [ETCD_LEASE_EXISTS] = {LOCKSTEP_GRPC_FAILED_PRECONDITION, "etcdserver: lease already exists"},
    [ETCD_TTL_TOO_LARGE] = {LOCKSTEP_GRPC_OUT_OF_RANGE, "etcdserver: too large lease TTL"},
    [ETCD_AUTH_NOT_ENABLED] = {LOCKSTEP_GRPC_FAILED_PRECONDITION, "etcdserver: authentication is not enabled"},
    [ETCD_MALFORMED] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcd-api: the request is not valid protobuf for this method"},
    [ETCD_KEY_TOO_LONG] = {LOCKSTEP_GRPC_INVALID_ARGUMENT,
                           "etcd-api: a key may have at most 4000 bytes, and a zero byte counts twice"},
    [ETCD_REPLY_TOO_LARGE] = {LOCKSTEP_GRPC_RESOURCE_EXHAUSTED,
                              "etcd-api: the response would exceed 2 MiB, so nothing was changed; read large ranges "
                              "with Range, not with Txn or prev_kv"},
    [ETCD_RESPONSE_TOO_LARGE] = {LOCKSTEP_GRPC_RESOURCE_EXHAUSTED,
                                 "etcd-api: the response would exceed 256 MiB; set a low limit, or sort by key"},
    [ETCD_TOO_MUCH_WORK] = {LOCKSTEP_GRPC_RESOURCE_EXHAUSTED,
                            "etcd-api: the Txn reads too many keys, so nothing was changed; use smaller ranges"},
    [ETCD_TOO_MUCH_SORTING] = {LOCKSTEP_GRPC_RESOURCE_EXHAUSTED,
                               "etcd-api: there is too much to sort; use a smaller range or limit, or sort by key"},
    [ETCD_TOO_MANY_COPIES] = {LOCKSTEP_GRPC_RESOURCE_EXHAUSTED,
                              "etcd-api: the Txn rewrites too many bytes with ignore_value, so nothing was changed; "
                              "use several transactions"},
    [ETCD_TOO_MANY_DELETIONS] = {LOCKSTEP_GRPC_RESOURCE_EXHAUSTED,
                                 "etcd-api: the request deletes too many keys, so nothing was changed; "
                                 "delete fewer keys at a time"},
    [ETCD_NO_MEMORY] = {LOCKSTEP_GRPC_RESOURCE_EXHAUSTED, "etcd-api: out of memory"},
    [ETCD_IMPORTING] = {LOCKSTEP_GRPC_UNAVAILABLE,
                        "etcd-api: an import is not complete; wait for `lockstep import etcd`, or run it again"},
    [ETCD_NOT_EMPTY] = {LOCKSTEP_GRPC_FAILED_PRECONDITION,
                        "etcd-api: the store is not empty, or has been written to; import into a new cluster"},
    [ETCD_IMPORT_OF_ITSELF] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, "etcd-api: --from names this cluster itself; name etcd"},
    [ETCD_IMPORT_REPLACED] = {LOCKSTEP_GRPC_FAILED_PRECONDITION,
                              "etcd-api: another import has replaced this one, or the cluster was restored or "
                              "recovered; if no other import runs, start again"},
};
_Static_assert(sizeof errors / sizeof *errors == ETCD_ERROR_COUNT, "an error has no row");

bool etcd_refuse(struct etcd *etcd, enum etcd_error error)
{
    if (etcd->status != 0) return false;

    etcd->status = errors[error].status;
    etcd->why = errors[error].text;
    return false;
}

void *etcd_allocate(struct etcd *etcd, size_t bytes)
{
    void *memory = lockstep_scratch(etcd->state, bytes);
    if (memory == NULL) (void)etcd_refuse(etcd, ETCD_NO_MEMORY);
    return memory;
}

/* --- reading --- */

static enum lockstep_wire_type etcd_type_of(char letter)
{
    if (letter == 'f') return LOCKSTEP_WIRE_FIXED64;
    return letter == 'b' || letter == 'B' ? LOCKSTEP_WIRE_BYTES : LOCKSTEP_WIRE_VARINT;
}

bool etcd_read(struct etcd *etcd, struct lockstep_bytes bytes, const char *shape, struct etcd_message *ret)
{
    size_t count = strlen(shape);
    memset(ret->numbers, 0, (count + 1) * sizeof *ret->numbers);
    memset(ret->bytes, 0, (count + 1) * sizeof *ret->bytes);
    ret->chosen = 0;

    struct lockstep_wire wire = lockstep_wire_of(bytes.at, bytes.count);
    struct lockstep_wire_field field;
    int rc;
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        char letter = field.number <= count ? shape[field.number - 1] : '-';
        if (letter == '-') continue;
        if (field.type != etcd_type_of(letter)) break;

        if (letter == 'B' || letter == 'V') ret->chosen = field.number;
        ret->numbers[field.number] = (int64_t)field.value;
        ret->bytes[field.number] = etcd_field_bytes(&field);
    }

    return rc == 0 || etcd_refuse(etcd, ETCD_MALFORMED);
}

bool etcd_read_next(struct lockstep_wire *wire, uint32_t number, struct lockstep_wire_field *ret)
{
    while (lockstep_wire_next(wire, ret) == 1)
        if (ret->number == number) return true;
    return false;
}

/* --- writing --- */

void etcd_write_flush(struct etcd *etcd)
{
    if (etcd->status == 0 && etcd->buffer_bytes > 0)
        (void)lockstep_reply(etcd->state, (struct lockstep_bytes){etcd->buffer, etcd->buffer_bytes});
    etcd->buffer_bytes = 0;
}

/* The end of the buffer, with space for a field that has this many bytes of content. NULL = the call is rejected. */
static uint8_t *etcd_write_claim(struct etcd *etcd, size_t content_bytes)
{
    size_t bytes = FIELD_HEAD_BYTES_MAX + content_bytes;
    bool is_query = etcd->state->call != NULL;
    if (etcd->written_bytes + bytes > (is_query ? LOCKSTEP_STEP_BYTES_MAX : LOCKSTEP_REPLY_BYTES_MAX))
        (void)etcd_refuse(etcd, is_query ? ETCD_RESPONSE_TOO_LARGE : ETCD_REPLY_TOO_LARGE);
    if (etcd->status != 0) return NULL;

    /* An open nested message must stay in the buffer, because its length is filled in later. */
    if (etcd->depth == 0 && etcd->buffer_bytes >= FLUSH_BYTES) etcd_write_flush(etcd);

    if (etcd->buffer_bytes + bytes > etcd->buffer_capacity) {
        size_t capacity = MAX(2 * (etcd->buffer_bytes + bytes), BUFFER_BYTES_MIN);
        uint8_t *larger = etcd_allocate(etcd, capacity);
        if (larger == NULL) return NULL;
        if (etcd->buffer_bytes > 0) memcpy(larger, etcd->buffer, etcd->buffer_bytes);
        etcd->buffer = larger;
        etcd->buffer_capacity = capacity;
    }

    return etcd->buffer + etcd->buffer_bytes;
}

static void etcd_write_commit(struct etcd *etcd, const uint8_t *end)
{
    size_t bytes = (size_t)(end - etcd->buffer) - etcd->buffer_bytes;
    etcd->buffer_bytes += bytes;
    etcd->written_bytes += bytes;
}

void etcd_write_number(struct etcd *etcd, uint32_t field, int64_t number)
{
    uint8_t *to = number != 0 ? etcd_write_claim(etcd, 0) : NULL;
    if (to != NULL) etcd_write_commit(etcd, lockstep_wire_put_uint(to, field, (uint64_t)number));
}

void etcd_write_bytes(struct etcd *etcd, uint32_t field, struct lockstep_bytes bytes)
{
    uint8_t *to = etcd_write_claim(etcd, bytes.count);
    if (to == NULL) return;

    to = lockstep_wire_put_head(to, field, bytes.count);
    if (bytes.count > 0) memcpy(to, bytes.at, bytes.count);
    etcd_write_commit(etcd, to + bytes.count);
}

size_t etcd_write_open(struct etcd *etcd, uint32_t field)
{
    etcd_write_bytes(etcd, field, (struct lockstep_bytes){0});
    etcd->depth++;
    return etcd->buffer_bytes;
}

/* etcd_write_open() reserved one byte for the length. A longer varint shifts the content. */
void etcd_write_close(struct etcd *etcd, size_t opened)
{
    /* Claim before lowering the depth. Otherwise the claim could flush the unfinished message. */
    bool has_space = etcd_write_claim(etcd, 0) != NULL;
    etcd->depth--;
    if (!has_space) return;

    size_t count = etcd->buffer_bytes - opened;
    uint8_t *length = etcd->buffer + opened - 1;
    uint8_t *content = length + lockstep_wire_varint_bytes(count);
    if (content != length + 1) memmove(content, length + 1, count);
    etcd_write_commit(etcd, lockstep_wire_put_varint(length, count) + count);
}

void etcd_write_header(struct etcd *etcd, int64_t revision, int64_t member_id)
{
    enum { RESPONSE_HEADER = 1 };
    enum { CLUSTER_ID = 1, MEMBER_ID, REVISION, RAFT_TERM };
    bool is_outermost = etcd->depth == 0;

    size_t header = etcd_write_open(etcd, RESPONSE_HEADER);
    etcd_write_number(etcd, CLUSTER_ID, is_outermost ? (int64_t)etcd->head.cluster_id : 0);
    etcd_write_number(etcd, MEMBER_ID, member_id);
    etcd_write_number(etcd, REVISION, revision);
    etcd_write_number(etcd, RAFT_TERM, is_outermost ? (int64_t)etcd->head.term : 0);
    etcd_write_close(etcd, header);
}
