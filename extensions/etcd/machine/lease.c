/* SPDX-License-Identifier: Apache-2.0 */
/* lease.c - the service Lease, with the tables ETCD_LEASES and ETCD_DEADLINES. store.c keeps ETCD_ATTACHED up to
 * date.
 *
 * A lease has a time to live, and the keys that are attached to it are deleted when it expires. Deadlines are
 * measured by the lease clock in the head, which stops while the cluster is unavailable. By wall-clock time, an
 * outage would expire the lease of every client, although none of them could have renewed it.
 *
 * Rule, defined in README.md: ET7 lease-clock. */
#include "etcd.h"

#define TTL_S_MIN INT64_C(2)

enum { GRANT_TTL = 1, GRANT_ID };
enum { REQUEST_ID = 1, REQUEST_WANTS_KEYS };
enum { RESPONSE_ID = 2, RESPONSE_TTL, RESPONSE_GRANTED_TTL, RESPONSE_KEYS };
enum { LEASES_RESPONSE_LEASES = 2 };
enum { LEASE_STATUS_ID = 1 };

/* The value in ETCD_LEASES. */
struct etcd_lease {
    int64_t id, ttl_s;
    uint64_t deadline_ns; /* by head.clock_ns */
};

static struct lockstep_bytes etcd_key_of_lease(struct etcd_key *key, enum etcd_table table, int64_t id)
{
    (void)etcd_key_begin(key, table);
    return etcd_key_add_number(key, (uint64_t)id, 8);
}

static struct lockstep_bytes etcd_key_deadline(struct etcd_key *key, const struct etcd_lease *lease)
{
    (void)etcd_key_begin(key, ETCD_DEADLINES);
    (void)etcd_key_add_number(key, lease->deadline_ns, 8);
    return etcd_key_add_number(key, (uint64_t)lease->id, 8);
}

/* All leases, the earliest deadline first. */
static struct lockstep_range etcd_range_deadlines(void)
{
    static const uint8_t table = ETCD_DEADLINES;
    return (struct lockstep_range){.prefix = {&table, 1}};
}

static int64_t etcd_deadline_lease(struct lockstep_bytes key)
{
    return (int64_t)etcd_key_number(key, 1 + 8, 8);
}

static bool etcd_lease_find(struct etcd *etcd, int64_t id, struct etcd_lease *ret)
{
    struct etcd_key key;
    struct lockstep_bytes stored;
    if (!lockstep_get(etcd->state, etcd_key_of_lease(&key, ETCD_LEASES, id), &stored)) return false;

    memcpy(ret, stored.at, sizeof *ret);
    return true;
}

bool etcd_lease_exists(struct etcd *etcd, int64_t id)
{
    struct etcd_lease lease;
    return etcd_lease_find(etcd, id, &lease);
}

/* Store a lease with a deadline `remaining_s` from now, and move its entry in ETCD_DEADLINES. */
static void etcd_lease_renew(struct etcd *etcd, struct etcd_lease *lease, int64_t remaining_s)
{
    struct etcd_key key;
    if (lease->deadline_ns != 0) (void)lockstep_delete(etcd->state, etcd_key_deadline(&key, lease));

    /* A deadline of 0 is reserved for a lease that has not been stored yet. */
    lease->deadline_ns = MAX(etcd->head.clock_ns + (uint64_t)remaining_s * ETCD_SECOND_NS, 1);
    lockstep_put(etcd->state, etcd_key_deadline(&key, lease), (struct lockstep_bytes){0});
    lockstep_put(etcd->state, etcd_key_of_lease(&key, ETCD_LEASES, lease->id),
                 (struct lockstep_bytes){lease, sizeof *lease});
}

void etcd_lease_import(struct etcd *etcd, int64_t id, int64_t ttl_s, int64_t remaining_s)
{
    struct etcd_lease lease = {.id = id};
    (void)etcd_lease_find(etcd, id, &lease);
    lease.ttl_s = ttl_s;
    etcd_lease_renew(etcd, &lease, remaining_s);
}

/* Whether a lease has this id, or the keys of an expired one still do. */
static bool etcd_lease_id_is_taken(struct etcd *etcd, int64_t id)
{
    struct etcd_key key;
    struct lockstep_range keys = {.prefix = etcd_key_of_lease(&key, ETCD_ATTACHED, id)};
    return etcd_lease_exists(etcd, id) || lockstep_next(etcd->state, &keys);
}

/* Delete a lease, and its keys in a revision of their own. If the call reaches changed_bytes_max first, the entry in
 * ETCD_DEADLINES stays, so that the next tick continues. */
static void etcd_lease_end(struct etcd *etcd, struct lockstep_bytes deadline_key, uint64_t changed_bytes_max)
{
    const int64_t id = etcd_deadline_lease(deadline_key);
    struct etcd_key key;
    struct etcd_version version;
    (void)lockstep_delete(etcd->state, etcd_key_of_lease(&key, ETCD_LEASES, id));

    /* Start a new revision at the first deletion. A tick can expire several leases, and each gets its own revision. */
    etcd->change_count = 0;
    struct lockstep_range keys = {.prefix = etcd_key_of_lease(&key, ETCD_ATTACHED, id)};
    while (etcd->status == 0 && lockstep_next(etcd->state, &keys)) {
        if (etcd->changed_bytes > changed_bytes_max) return;
        if (etcd_find(etcd, etcd_after(keys.key, keys.prefix.count), &version)) etcd_delete(etcd, &version);
    }

    (void)lockstep_delete(etcd->state, deadline_key);
}

uint64_t etcd_leases_deadline_ns(struct lockstep_state *state)
{
    struct lockstep_range deadlines = etcd_range_deadlines();
    return lockstep_next(state, &deadlines) ? etcd_key_number(deadlines.key, 1, 8) : LOCKSTEP_NEVER;
}

void etcd_leases_expire(struct etcd *etcd)
{
    struct lockstep_range deadlines = etcd_range_deadlines();

    /* A tick must never be rejected, and needs the other half of the limit to free history. */
    const uint64_t changed_bytes_max = lockstep_write_bytes_max(etcd->state) / 2;

    /* Bound the work of a tick, counting each lease and each deleted key. */
    for (uint64_t count = 0; count < ETCD_TICK_CHANGES_MAX; count += 1 + etcd->change_count) {
        if (!lockstep_next(etcd->state, &deadlines) || etcd_key_number(deadlines.key, 1, 8) > etcd->head.clock_ns)
            return;

        /* If clients have deleted the rest of a huge lease's keys, a new lease may have its id by now. */
        struct etcd_lease lease;
        if (etcd_lease_find(etcd, etcd_deadline_lease(deadlines.key), &lease) &&
            lease.deadline_ns != etcd_key_number(deadlines.key, 1, 8))
            (void)lockstep_delete(etcd->state, deadlines.key);
        else
            etcd_lease_end(etcd, deadlines.key, changed_bytes_max);

        /* Begin a further lease only while most of the limit is left, so that an ordinary one is never split. */
        if (etcd->changed_bytes > changed_bytes_max / 4) return;
    }
}

/* --- the methods --- */

/* Generate ids by counting up from the cluster id, so that after a restore no new lease gets the id of a lost one. */
static int64_t etcd_lease_choose_id(struct etcd *etcd)
{
    for (;;) {
        etcd->head.lease_ids++;
        int64_t id = (int64_t)((etcd->head.cluster_id + etcd->head.lease_ids) & INT64_MAX);
        if (id != 0 && !etcd_lease_id_is_taken(etcd, id)) return id;
    }
}

void etcd_serve_grant(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (!etcd_read(etcd, bytes, "vv", &request)) return;

    struct etcd_lease lease = {.id = request.numbers[GRANT_ID], .ttl_s = MAX(request.numbers[GRANT_TTL], TTL_S_MIN)};
    if (lease.ttl_s > ETCD_TTL_S_MAX || etcd_lease_id_is_taken(etcd, lease.id)) {
        (void)etcd_refuse(etcd, lease.ttl_s > ETCD_TTL_S_MAX ? ETCD_TTL_TOO_LARGE : ETCD_LEASE_EXISTS);
        return;
    }

    if (lease.id == 0) lease.id = etcd_lease_choose_id(etcd);
    etcd_lease_renew(etcd, &lease, lease.ttl_s);

    etcd_write_header(etcd, etcd->head.revision, 0);
    etcd_write_number(etcd, RESPONSE_ID, lease.id);
    etcd_write_number(etcd, RESPONSE_TTL, lease.ttl_s);
}

void etcd_serve_revoke(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (!etcd_read(etcd, bytes, "v", &request)) return;

    struct etcd_key key;
    struct etcd_lease lease;
    if (etcd_lease_find(etcd, request.numbers[REQUEST_ID], &lease))
        etcd_lease_end(etcd, etcd_key_deadline(&key, &lease), UINT64_MAX);
    else
        (void)etcd_refuse(etcd, ETCD_LEASE_NOT_FOUND);

    etcd_write_header(etcd, etcd->head.revision, 0);
}

void etcd_serve_keep_alive(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    struct etcd_lease lease = {0};
    if (!etcd_read(etcd, bytes, "v", &request)) return;

    /* As in etcd, an unknown lease is reported with a TTL of 0 and not with an error. */
    if (etcd_lease_find(etcd, request.numbers[REQUEST_ID], &lease)) etcd_lease_renew(etcd, &lease, lease.ttl_s);

    etcd_write_header(etcd, etcd->head.revision, 0);
    etcd_write_number(etcd, RESPONSE_ID, request.numbers[REQUEST_ID]);
    etcd_write_number(etcd, RESPONSE_TTL, lease.ttl_s);
}

void etcd_serve_time_to_live(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    struct etcd_lease lease;
    struct etcd_key prefix;
    if (!etcd_read(etcd, bytes, "vv", &request)) return;

    etcd_write_header(etcd, etcd->head.revision, 0);
    etcd_write_number(etcd, RESPONSE_ID, request.numbers[REQUEST_ID]);
    if (!etcd_lease_find(etcd, request.numbers[REQUEST_ID], &lease)) {
        etcd_write_number(etcd, RESPONSE_TTL, -1);
        return;
    }

    const uint64_t now_ns = etcd->head.clock_ns + 1; /* some time has passed since the last command */
    etcd_write_number(etcd, RESPONSE_TTL, (int64_t)((MAX(lease.deadline_ns, now_ns) - now_ns) / ETCD_SECOND_NS));
    etcd_write_number(etcd, RESPONSE_GRANTED_TTL, lease.ttl_s);

    struct lockstep_range keys = {.prefix = etcd_key_of_lease(&prefix, ETCD_ATTACHED, lease.id)};
    while (request.numbers[REQUEST_WANTS_KEYS] != 0 && lockstep_next(etcd->state, &keys))
        etcd_write_bytes(etcd, RESPONSE_KEYS, etcd_after(keys.key, keys.prefix.count));
}

void etcd_serve_leases(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (!etcd_read(etcd, bytes, "", &request)) return;

    etcd_write_header(etcd, etcd->head.revision, 0);
    for (struct lockstep_range deadlines = etcd_range_deadlines(); lockstep_next(etcd->state, &deadlines);) {
        size_t status = etcd_write_open(etcd, LEASES_RESPONSE_LEASES);
        etcd_write_number(etcd, LEASE_STATUS_ID, etcd_deadline_lease(deadlines.key));
        etcd_write_close(etcd, status);
    }
}
