/* SPDX-License-Identifier: Apache-2.0 */
/* kv.c - the methods Put and DeleteRange. */
#include "etcd.h"

enum { PUT_KEY = 1, PUT_VALUE, PUT_LEASE, PUT_WANTS_PREVIOUS, PUT_KEEPS_VALUE, PUT_KEEPS_LEASE };
enum { PUT_RESPONSE_PREVIOUS = 2 };
enum { DELETE_KEY = 1, DELETE_END, DELETE_WANTS_PREVIOUS };
enum { DELETE_RESPONSE_COUNT = 2, DELETE_RESPONSE_PREVIOUS };

bool etcd_put_read(struct etcd *etcd, struct lockstep_bytes bytes, struct etcd_message *ret)
{
    if (!etcd_read(etcd, bytes, "bbvvvv", ret)) return false;
    if (ret->bytes[PUT_KEY].count == 0) return etcd_refuse(etcd, ETCD_EMPTY_KEY);
    if (ret->numbers[PUT_KEEPS_VALUE] != 0 && ret->bytes[PUT_VALUE].count > 0)
        return etcd_refuse(etcd, ETCD_VALUE_PROVIDED);
    if (ret->numbers[PUT_KEEPS_LEASE] != 0 && ret->numbers[PUT_LEASE] != 0)
        return etcd_refuse(etcd, ETCD_LEASE_PROVIDED);
    return etcd_key_is_allowed(etcd, ret->bytes[PUT_KEY]);
}

static bool etcd_put_has_lease(struct etcd *etcd, const struct etcd_message *request)
{
    const int64_t lease = request->numbers[PUT_LEASE];
    return lease == 0 || etcd_lease_exists(etcd, lease) || etcd_refuse(etcd, ETCD_LEASE_NOT_FOUND);
}

static bool etcd_put_needs_key(const struct etcd_message *request)
{
    return request->numbers[PUT_KEEPS_VALUE] != 0 || request->numbers[PUT_KEEPS_LEASE] != 0;
}

/* The order of the checks decides which error the client gets. Within a Txn, etcd checks the key first; outside, the
 * lease. */
void etcd_put_check(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    struct etcd_version old;
    if (!etcd_put_read(etcd, bytes, &request)) return;

    if (etcd_put_needs_key(&request) && !etcd_find(etcd, request.bytes[PUT_KEY], &old))
        (void)etcd_refuse(etcd, ETCD_KEY_NOT_FOUND);
    (void)etcd_put_has_lease(etcd, &request);
}

void etcd_serve_put(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    struct etcd_version old = {0};
    if (!etcd_put_read(etcd, bytes, &request) || !etcd_put_has_lease(etcd, &request)) return;

    bool exists = etcd_find(etcd, request.bytes[PUT_KEY], &old);
    if (!exists && etcd_put_needs_key(&request)) {
        (void)etcd_refuse(etcd, ETCD_KEY_NOT_FOUND);
        return;
    }

    /* Limit how much one Txn may rewrite with ignore_value. Such a Put is a few bytes long, but copies a whole
     * value, and all copies stay in memory until the command ends. */
    if (request.numbers[PUT_KEEPS_VALUE] != 0 && etcd_revision_is_huge(etcd)) {
        (void)etcd_refuse(etcd, ETCD_TOO_MANY_COPIES);
        return;
    }

    const struct lockstep_bytes value = request.numbers[PUT_KEEPS_VALUE] != 0 ? old.value : request.bytes[PUT_VALUE];
    const int64_t lease = request.numbers[PUT_KEEPS_LEASE] != 0 ? old.lease : request.numbers[PUT_LEASE];
    etcd_put(etcd, request.bytes[PUT_KEY], value, lease, exists ? &old : NULL);

    etcd_write_header(etcd, etcd->head.revision, 0);
    if (exists && request.numbers[PUT_WANTS_PREVIOUS] != 0) etcd_write_bytes(etcd, PUT_RESPONSE_PREVIOUS, old.encoded);
}

bool etcd_delete_range_read(struct etcd *etcd, struct lockstep_bytes bytes, struct etcd_message *ret)
{
    if (!etcd_read(etcd, bytes, "bbv", ret)) return false;
    if (ret->bytes[DELETE_KEY].count == 0) return etcd_refuse(etcd, ETCD_EMPTY_KEY);
    return true;
}

void etcd_serve_delete_range(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (!etcd_delete_range_read(etcd, bytes, &request)) return;

    const struct etcd_span span = {request.bytes[DELETE_KEY], request.bytes[DELETE_END]};
    uint32_t field = request.numbers[DELETE_WANTS_PREVIOUS] != 0 ? DELETE_RESPONSE_PREVIOUS : 0;
    etcd_write_number(etcd, DELETE_RESPONSE_COUNT, etcd_delete_span(etcd, span, field));

    /* The header comes last, because the deletion may have advanced the revision. */
    etcd_write_header(etcd, etcd->head.revision, 0);
}
