/* SPDX-License-Identifier: Apache-2.0 */
/* boot_updates.c - reads and updates the record of the file `boot` while the node runs. Several threads write that
 * file, so each write holds shared.boot_lock. storage.h has the contracts. */
#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/directory/boot.h"
#include "storage/state.h"

int storage_promise_over(struct storage *s)
{
    pthread_mutex_lock(&s->shared.boot_lock);
    s->shared.boot.promise_ns = s->promise_ns;
    int rc = boot_write(s->disk, s->directory, &s->shared.boot);
    pthread_mutex_unlock(&s->shared.boot_lock);
    return rc;
}

void storage_format_level_raise(struct storage *s, uint32_t level)
{
    if (level <= s->shared.boot.format_level) return;

    pthread_mutex_lock(&s->shared.boot_lock);
    s->shared.boot.format_level = level;
    (void)boot_write(s->disk, s->directory, &s->shared.boot); /* after an error, a start finds the level in the log */
    pthread_mutex_unlock(&s->shared.boot_lock);

    s->tables.format_level = level;
}

bool storage_knows_start(const struct storage *s, uint64_t start)
{
    return boot_knows(&s->shared.boot, start);
}

void storage_fail_as_stale_copy(struct storage *s, bool for_good)
{
    pthread_mutex_lock(&s->shared.boot_lock);
    bool must_write = for_good && !s->shared.boot.outdated;
    s->shared.boot.outdated |= for_good;
    if (must_write)
        (void)boot_write(s->disk, s->directory, &s->shared.boot); /* on error, the members will report it again */
    pthread_mutex_unlock(&s->shared.boot_lock);
    storage_fail(s, LOCKSTEP_ECORRUPT, ADVICE_OUTDATED);
}
