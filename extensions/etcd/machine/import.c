/* SPDX-License-Identifier: Apache-2.0 */
/* import.c - the service Import, through which `lockstep import etcd` fills a new store. Every step may come twice.
 *
 * An import is too large for one command, so it is sent as many "steps". They carry the id of their "run", which is
 * one invocation of the tool. A new run discards the data of an incomplete one, and clients are rejected until the
 * last step.
 *
 *   NONE ──begin──> CLEARING ──the map is empty──> COPYING ──finish──> COMPLETE
 *                       ^─── begin of another run ────┘
 *
 * Rule, defined in README.md: ET10 import-whole-or-not-at-all. */
#include "etcd.h"

enum { STEP_RUN = 1, STEP_BEGIN, STEP_KVS, STEP_LEASES, STEP_FINISH };
enum { STEPPED_IS_CLEARING = 1, STEPPED_REVISION };
enum { HEADER_CLUSTER_ID = 1, HEADER_REVISION = 3 };
enum { LEASE_ID = 2, LEASE_TTL, LEASE_GRANTED_TTL };
enum { CLEARED_PAIRS_MAX = 16384 }; /* in a step */

/* Start a run. `bytes` is the ResponseHeader of the source etcd. The store must be unused or hold an incomplete
 * import, because the next phase deletes everything in it. */
static bool etcd_import_begin(struct etcd *etcd, uint64_t run, struct lockstep_bytes bytes)
{
    struct etcd_head *head = &etcd->head;
    struct etcd_message source;
    if (!etcd_read(etcd, bytes, "vvv", &source)) return false;

    const int64_t revision = source.numbers[HEADER_REVISION];
    if (run == 0 || revision < 1 || revision > INT64_MAX / 4) return etcd_refuse(etcd, ETCD_MALFORMED);
    if ((uint64_t)source.numbers[HEADER_CLUSTER_ID] == head->cluster_id)
        return etcd_refuse(etcd, ETCD_IMPORT_OF_ITSELF);
    if (!etcd_is_importing(head) && (head->revision > 1 || etcd_leases_deadline_ns(etcd->state) != LOCKSTEP_NEVER))
        return etcd_refuse(etcd, ETCD_NOT_EMPTY);

    head->import_run = run;
    head->import_phase = ETCD_IMPORT_CLEARING;
    etcd_revision_jump(etcd, revision);
    return true;
}

/* Delete a bounded part of the data left by an earlier run. The phase advances once the map is empty. */
static void etcd_import_clear(struct etcd *etcd)
{
    struct lockstep_range all = {0};
    for (unsigned count = 0; lockstep_next(etcd->state, &all); count++) {
        if (count == CLEARED_PAIRS_MAX) return;
        if (*(const uint8_t *)all.key.at != ETCD_HEAD) (void)lockstep_delete(etcd->state, all.key);
    }

    etcd->head.import_phase = ETCD_IMPORT_COPYING;
}

static bool etcd_import_key(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_version version = {0}, old;
    if (!etcd_version_decode(etcd, bytes, &version) || !etcd_key_is_allowed(etcd, version.key)) return false;
    if (version.key.count + version.value.count > ETCD_REQUEST_BYTES_MAX)
        return etcd_refuse(etcd, ETCD_REQUEST_TOO_LARGE);
    if (version.key.count == 0 || version.number < 1 || version.number > INT64_MAX / 4 || version.created < 1 ||
        version.created > version.modified.revision || version.modified.revision > etcd->head.freed)
        return etcd_refuse(etcd, ETCD_MALFORMED);

    /* A retried step sends the same keys again. */
    if (etcd_find(etcd, version.key, &old)) return true;

    /* Create an already expired placeholder for the lease. A later step replaces the placeholder, unless the lease
     * has ended in etcd. */
    if (version.lease != 0 && !etcd_lease_exists(etcd, version.lease)) etcd_lease_import(etcd, version.lease, 0, 0);
    etcd_version_store(etcd, &version, 0);
    return etcd->status == 0;
}

static bool etcd_import_lease(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message lease;
    if (!etcd_read(etcd, bytes, "-vvv", &lease)) return false;

    const int64_t granted_s = lease.numbers[LEASE_GRANTED_TTL];
    if (lease.numbers[LEASE_ID] == 0 || granted_s < 0 || granted_s > ETCD_TTL_S_MAX)
        return etcd_refuse(etcd, ETCD_MALFORMED);

    /* etcd rounds the remaining time down, and no lease may end earlier here. */
    const int64_t remaining_s = MAX(MIN(lease.numbers[LEASE_TTL], granted_s - 1), -1) + 1;
    if (granted_s > 0) etcd_lease_import(etcd, lease.numbers[LEASE_ID], granted_s, remaining_s);
    return true;
}

static void etcd_import_each(struct etcd *etcd, struct lockstep_bytes step, uint32_t number,
                             bool (*import)(struct etcd *etcd, struct lockstep_bytes bytes))
{
    struct lockstep_wire wire = lockstep_wire_of(step.at, step.count);
    struct lockstep_wire_field field;
    while (etcd_read_next(&wire, number, &field))
        if (!import(etcd, etcd_field_bytes(&field))) break;
}

void etcd_serve_import(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_head *head = &etcd->head;
    struct etcd_message step;
    if (!etcd_read(etcd, bytes, "vbbbv", &step)) return;

    /* Only a step with `begin` may start a new run. Any other step of an unknown run belongs to an import that was
     * superseded. */
    const uint64_t run = (uint64_t)step.numbers[STEP_RUN];
    if (run == 0 || run != head->import_run) {
        if (step.bytes[STEP_BEGIN].count == 0) (void)etcd_refuse(etcd, ETCD_IMPORT_REPLACED);
        if (etcd->status != 0 || !etcd_import_begin(etcd, run, step.bytes[STEP_BEGIN])) return;
    }

    if (head->import_phase == ETCD_IMPORT_CLEARING) etcd_import_clear(etcd);
    if (head->import_phase == ETCD_IMPORT_COPYING) {
        etcd_import_each(etcd, bytes, STEP_KVS, etcd_import_key);
        etcd_import_each(etcd, bytes, STEP_LEASES, etcd_import_lease);
        if (step.numbers[STEP_FINISH] != 0) head->import_phase = ETCD_IMPORT_COMPLETE;
    }

    etcd_write_number(etcd, STEPPED_IS_CLEARING, head->import_phase == ETCD_IMPORT_CLEARING);
    etcd_write_number(etcd, STEPPED_REVISION, head->revision);
}
