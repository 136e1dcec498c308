/* SPDX-License-Identifier: Apache-2.0 */
/* plan.h - reads a backup file or a continuous backup (archive.h) up to a position or a time, as one history.
 *
 * BK4: the history ends exactly there, even within a log entry. A skip or an upgrade comes later in the log than the
 * commands that it is about. If the end lies between the two, that entry is written again after the end.
 * Thread: the caller's. Waits for the disk; allocates; writes nothing. `why` is a message for the user. */
#ifndef LOCKSTEP_STORAGE_BACKUP_PLAN_H
#define LOCKSTEP_STORAGE_BACKUP_PLAN_H

#include "storage/backup/archive.h"

struct backup_until {
    enum { BACKUP_UNTIL_END, BACKUP_UNTIL_POSITION, BACKUP_UNTIL_TIME } kind;
    uint64_t value; /* the position of the last command; or a log time in ns, which the last entry does not exceed */
};

struct backup_plan {
    /* Of the history that backup_plan_read() produces. After an error in the file `base`, summary.bytes is the
     * offset. */
    struct backup_summary summary;
    struct archive archive;   /* of a file: its one base and its changes */
    struct archive_path base; /* the file with the snapshot */
    bool is_folder;
    backup_progress_fn *progress;               /* of reading the base and the log; may be NULL */
    char avoided[STORAGE_PATH_BYTES_MAX + 512]; /* why a newer base is not used; "" = there is no such reason */
    char doubts[1024];    /* warnings, as lines of "problem; advice", where the result may differ from the request */
    struct log_point end; /* the last entry and the last command; UINT64_MAX = no limit */

    /* The last command for the state machine in the history's log, after backup_plan_open(). Position 0 = there is
     * none. It points into last_entry. */
    struct command_view last_command;
    struct buffer last_entry;
};

/* Choose the base, and check every byte that is needed. backup_plan_close() must follow, also after an error.
 * path  a file; the directory of a continuous backup, for the incarnation that ran at the time, or else the newest;
 *       or the directory of one incarnation
 * EGONE: the backup does not reach that point. EEXIST: the choice is ambiguous (BK10).
 * ECORRUPT, EVERSION, ENOTFOUND, EINVAL, EIO, ENOMEM. */
int backup_plan_open(struct backup_plan *plan, const struct disk *disk, const char *path, struct backup_until until,
                     backup_progress_fn *progress, char *why, size_t why_capacity);

/* Give the history to a sink. The head's field `last` is not final. The sink's `progress` is also called after each
 * log file, with a size of 0.
 * Errors as above, and those of the sink, which leave `why` unchanged. */
int backup_plan_read(struct backup_plan *plan, const struct backup_sink *sink, char *why, size_t why_capacity);

/* Like backup_plan_read(), but give only the entries of the log files after `after`, up to plan->end. For a reader that
 * has reached `after`, and has loaded plan->archive again. */
int backup_plan_read_after(struct backup_plan *plan, const struct entry_base *after, const struct backup_sink *sink,
                           char *why, size_t why_capacity);

/* Check that a restore from this base of the archive in `folder` reaches entry `last`. The base's pairs are not read.
 * progress  as in a sink, for which it gets `context`. Errors as for backup_plan_read(). */
int backup_plan_check(const struct disk *disk, const char *folder, const char *base, raft_index last,
                      int (*progress)(void *context, uint64_t offset, uint64_t file_bytes), void *context, char *why,
                      size_t why_capacity);

/* For readers of the whole history, after backup_plan_open() without a limit: choose the gapless range that contains
 * `point`, or else the nearest one, and end the history with that range. Errors as for archive_ranges(). */
int backup_plan_choose_range(struct backup_plan *plan, struct backup_until point, struct archive_range *ret, char *why,
                             size_t why_capacity);

/* Begin the history with the range's newest base that lies entirely before `point`, or else with the oldest base. */
void backup_plan_begin_before(struct backup_plan *plan, const struct archive_range *range, struct backup_until point);

void backup_plan_close(struct backup_plan *plan);

#endif
