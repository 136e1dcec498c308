/* SPDX-License-Identifier: Apache-2.0 */
/* replacement.c - the steps of a start that repair the directory with a snapshot from another member (J7). */
#include <inttypes.h>

#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/open/opening.h"

int replacement_adopt(struct opening *o)
{
    struct table_state *table = &o->storage->log.table;
    if (o->options->replacement == NULL) return 0;

    const struct storage_snapshot *snapshot = &o->options->replacement->snapshot;
    if (snapshot->base.index < table->base.index)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "the snapshot of entry %" PRIu64 " is older than its log; %s",
                              snapshot->base.index, ADVICE_LOST);

    /* If the snapshot ends after data.mdb, move the base only to the last stored entry for now, because the
     * journal's entries continue from there. replacement_restart_log() moves the base the rest of the way after the
     * replay. */
    const struct entry_base last = {.index = table->last_index, .crc = table->last_crc};
    o->restarts_log = snapshot->base.index > last.index;
    table->snapshot = *snapshot;
    table->manifest = o->options->replacement->manifest;
    table->manifest.garbage_ns = snapshot->base.time_ns;
    table->base = o->restarts_log ? last : snapshot->base;
    return 0;
}

int replacement_restart_log(struct opening *o)
{
    struct storage *s = o->storage;
    s->log.stored_base = s->log.table.base = s->log.table.snapshot.base;
    s->log.table.last_index = s->log.stored_base.index;
    s->log.table.last_crc = s->log.stored_base.crc;

    const struct storage_install_configuration *from = &o->options->replacement->configuration;
    s->log.table.configuration_index = from->index;
    s->configuration_count = 0;
    if (from->index == 0) return 0;

    struct storage_configuration *added = configuration_add(s, from->index);
    if (added == NULL) return opening_refuse(o, LOCKSTEP_ENOMEM, "out of memory; free some memory");
    if (configuration_read(from->bytes, from->count, &added->configuration) != 0)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "the received snapshot has a corrupt configuration; %s",
                              ADVICE_LOST);
    return ring_check(o, added->configuration.uncommitted_bytes_max);
}

int replacement_publish(struct opening *o)
{
    const struct storage *s = o->storage;
    if (o->options->replacement == NULL) return 0;

    int rc = snapshot_file_publish(s->disk, s->directory, SNAPSHOT_NAME_INCOMING, s->log.table.snapshot.base.index);
    return opening_check_disk(o, rc, "the received snapshot cannot be renamed");
}

int replacement_store(struct opening *o, struct kv_txn *txn, struct table_state *next)
{
    const struct kv *kv = o->storage->kv;
    const struct storage_install_configuration *configuration = &o->options->replacement->configuration;
    o->restarts_log = false; /* boot_commit() runs twice */

    int rc = table_runs_trim(kv, txn, next, true);
    if (rc != 0 || configuration->index == 0) return rc;
    return kv->put(txn, TABLE_CONFIGURATIONS, configuration->index, configuration->bytes, configuration->count);
}
