/* SPDX-License-Identifier: Apache-2.0 */
/* incarnation_order.h - orders the incarnations in the directory of a continuous backup, and chooses one to restore (BK10).
 * Thread: the caller's. Waits for the disk; allocates; writes nothing. `why` is a message for the user. */
#ifndef LOCKSTEP_STORAGE_BACKUP_INCARNATION_ORDER_H
#define LOCKSTEP_STORAGE_BACKUP_INCARNATION_ORDER_H

#include "storage/backup/archive.h"

#define ORDER_NEWEST UINT64_MAX /* in place of a time */

/* What the files of an archive say about its incarnation. All times are log times. */
struct order_item {
    struct archive_folder folder;
    bool has_base;
    bool is_empty;             /* there is no base, not even a corrupt one, and no log file */
    uint64_t first_cluster_id; /* 0 = not known */
    uint32_t incarnation;      /* 0 = not known */
    uint64_t begin_ns;         /* of the first entry that was not inherited; if that is not known, end_ns */
    uint64_t end_ns;           /* of the last entry */
    uint64_t timely_ns;        /* of the last entry up to the given time; 0 = there is none */
};

/* Describe the archives in a directory, in the order of begin_ns. The caller closes *ret, which holds struct
 * order_item. Errors as for archive_folders() and archive_load(). */
int backup_order_list(const struct disk *disk, const char *directory, uint64_t time_ns, struct buffer *ret, char *why,
                      size_t why_capacity);

/* Choose the archive of the incarnation that ran at this time. If the directory has no archives, *ret is the directory.
 * EEXIST: the choice is ambiguous. EGONE: that archive has no base. Other errors as for backup_order_list(). */
int backup_order_choose(const struct disk *disk, const char *directory, uint64_t time_ns, struct archive_path *ret,
                        char *why, size_t why_capacity);

/* Check a choice that was made in another way.
 * takes_any_cluster  the directory may have unrelated clusters, which are then ordered by time alone
 * EEXIST: another incarnation may be the right one; `why` names the chosen one first, and has no advice. Other errors
 * as for backup_order_list(). */
int backup_order_check(const struct disk *disk, const char *directory, uint64_t time_ns, uint64_t cluster_id,
                       bool takes_any_cluster, char *why, size_t why_capacity);

#endif
