/* SPDX-License-Identifier: Apache-2.0 */
/* boot_checks.c - the first steps of a start: reads the file `boot`, rejects a directory that may have lost its
 * promises or that belongs to another member, and records this start. open.c has the order of the writes (J14). */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/directory/boot.h"
#include "storage/open/opening.h"

/* A first start writes `boot` before any other file. If `boot` is missing and another file is there, the directory has
 * lost its promises. */
static int first_start_check(struct opening *o)
{
    static const char *const others[] = {"data.mdb", "journal"};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++) {
        int rc = storage_file_absent(o->options->disk, o->options->directory, others[i]);
        if (rc == LOCKSTEP_EEXIST)
            return opening_refuse(o, LOCKSTEP_ECORRUPT,
                                  "the file 'boot' is missing but '%s' exists: acknowledged data was lost; %s",
                                  others[i], ADVICE_LOST);
        if (rc != 0)
            return opening_refuse(o, rc, "cannot check for '%s': %s; %s", others[i], lockstep_error_text(rc),
                                  ADVICE_DISK);
    }
    return 0;
}

int storage_journal_absent(const struct disk *disk, const char *directory, const char *journal_directory, char *why,
                           size_t why_capacity)
{
    int rc = journal_directory != NULL ? storage_file_absent(disk, journal_directory, "journal") : 0;
    if (rc == LOCKSTEP_EEXIST)
        snprintf(why, why_capacity,
                 "%s/journal: already exists, and no log in %s belongs to it; it was not modified: move the journal "
                 "away if it is left over from this node, or set a different journal_dir",
                 journal_directory, directory);
    else if (rc != 0)
        snprintf(why, why_capacity, "cannot check for a journal in %s: %s; check the directory and its permissions",
                 journal_directory, lockstep_error_text(rc));
    return rc;
}

int journal_absent_or_own(struct opening *o)
{
    struct journal journal;
    if (o->boot.stored != 0) return 0;

    int rc = journal_open(&journal, o->options->disk, o->journal_directory, true);
    bool own = rc == LOCKSTEP_ENOTFOUND || (rc == 0 && o->boot.boot != 0 && journal.id == o->boot.journal_id);
    journal_close(&journal);
    if (own) return 0;

    if (rc != 0 && rc != LOCKSTEP_ECORRUPT && rc != LOCKSTEP_EVERSION)
        return opening_refuse(o, rc, "cannot check for a journal in %s: %s; %s", o->journal_directory,
                              lockstep_error_text(rc), ADVICE_DISK);

    /* With a separate journal_dir, the data disk may merely not be mounted yet. EIO lets the start be retried. */
    bool separate_journal = o->journal_directory != o->options->directory;
    return opening_refuse(o, separate_journal ? LOCKSTEP_EIO : LOCKSTEP_ECORRUPT,
                          "this node has no log yet, but there is a journal in %s that it did not create and has not "
                          "modified: mount the data disk, or set a different journal_dir; or, if the journal is left "
                          "over from this node, move it away, and %s",
                          o->journal_directory, ADVICE_LOST);
}

int boot_prepare(struct opening *o)
{
    const struct storage_options *options = o->options;
    struct boot boot = {0};
    int rc = options->disk->host_boot(options->disk->context, &o->host_boot);
    if (rc != 0 && options->level != DURABILITY_LEVEL_FSYNC)
        return opening_refuse(o, rc,
                              "cannot read the host's boot id (/proc/sys/kernel/random/boot_id): %s; only durability "
                              "\"fsync\" works without it",
                              lockstep_error_text(rc));

    rc = boot_read(options->disk, options->directory, &boot);
    if (rc == LOCKSTEP_ENOTFOUND) {
        rc = first_start_check(o);
        if (rc != 0) return rc;
        boot = (struct boot){.member_id = options->member_id, .journal_id = options->random_id};
    }

    switch (rc) {
    case 0: break;
    case LOCKSTEP_ECORRUPT: return opening_refuse(o, rc, "both copies in its file 'boot' are corrupt; %s", ADVICE_LOST);
    case LOCKSTEP_EVERSION: return refuse_format(o, "its file 'boot'", boot.version);
    default: return opening_check_disk(o, rc, "its file 'boot' cannot be read");
    }

    o->boot = boot;
    if (boot.format_level > o->levels.max) return opening_check_level(o, boot.format_level);

    if (boot.member_id != options->member_id)
        return opening_refuse(o, LOCKSTEP_EFOREIGN,
                              "its file 'boot' belongs to member %016" PRIx64 ", this is %016" PRIx64 "; %s",
                              boot.member_id, options->member_id, ADVICE_LOST);

    /* Without flushes, a host crash can lose votes and acknowledged entries. Such a node must not rejoin as the same
     * member; only a new incarnation may use the remaining data. */
    o->power_lost = boot.stored != 0 && boot_counts_as_wiped(&boot, options->level, o->host_boot);
    if (o->power_lost && options->new_incarnation == NULL)
        return opening_refuse(o, LOCKSTEP_ECORRUPT,
                              "the host restarted without a clean stop of this node: unflushed writes may be lost, so "
                              "the directory counts as wiped; " ADVICE_POWER_LOST);
    if (boot.outdated) return opening_refuse(o, LOCKSTEP_ECORRUPT, "%s", ADVICE_OUTDATED);

    o->next = boot;
    boot_advance(&o->next, options->start_random);

    /* After a power loss, keep the old host_boot until the new incarnation is stored. Otherwise a crash in the
     * middle of `recover` would leave a directory that looks intact, and the node could vote in the old cluster
     * despite its lost promises. */
    if (!o->power_lost) o->next.host_boot = o->host_boot;
    o->next.clean = false;
    o->next.format_level = MAX(boot.format_level, options->format_level);

    /* A leader may still rely on a lease that the previous process granted. If the lease setting was lowered since,
     * keep the longer duration until storage_promise_over() reports that it has passed. */
    o->next.promise_ns = MAX(options->promise_ns, boot.promise_ns);
    return 0;
}

int boot_store(struct opening *o, uint64_t stored)
{
    o->next.stored = stored;
    int rc = boot_write(o->options->disk, o->options->directory, &o->next);
    if (rc != 0) return opening_check_disk(o, rc, "its file 'boot' cannot be written");
    o->boot = o->next;
    return 0;
}
