/* SPDX-License-Identifier: Apache-2.0 */
/* backup_ages.c - knows how old the cluster's newest backups are, and whether to keep log for a continuous one.
 * Thread: loop, except the functions that write files.
 *
 * A client reports a backup to one member, and the members pass the ages on in their periodic reports. Each of them
 * stores the time of a continuous backup. So the cluster remembers that backup as long as any member survives, also
 * while the backup itself is down, which is when it needs the log. */
#include <sys/param.h>

#include "base/text.h"
#include "server/node/requests/requests.h"
#include "storage/backup/time_file.h"

enum {
    STALLED_MS = 300000,     /* a continuous backup of this age is a problem, */
    FORGOTTEN_MS = 86400000, /* up to this age */

    /* A backup looks younger by the time that a report has travelled, and that would add up between members that pass
     * an age back and forth. So each of them adds more than a report can take. */
    RELAY_MS = 10000,

    STORE_EVERY_MS = 60000,             /* a continuous backup reports often, so limit the writes */
    STORE_RETRY_MS = 5000,              /* after a write has failed */
    KEEP_MARGIN_MS = 2 * STORE_EVERY_MS /* by which a stored or relayed age can be too high */
};

#define BACKUP_AGE_MS_MAX (UINT64_C(1) << 40) /* 35 years; ages are untrusted, and sums must not overflow */

enum { AGE_OF_ANY, AGE_OF_CONTINUOUS, AGE_KINDS };

struct backup_age {
    uint64_t age_ms, at_ns; /* the age at that time; age_ms 0 = there is no backup */
};

struct node_backup_ages {
    struct backup_age own[AGE_KINDS];   /* reported to this node */
    struct backup_age known[AGE_KINDS]; /* reported to any member */
    struct backup_age doubtful;         /* a continuous backup of unknown age, counted from the start of this node */
    uint64_t stepped_ns;                /* of the previous loop iteration; 0 = there was none */
    uint64_t deaf_until_ns;             /* ignore the members' reports until then */

    bool has_read_mark;
    uint64_t mark_again_ns;

    /* The time file. While `is_writing`, the next two fields belong to the control thread. */
    _Atomic bool is_writing;
    uint64_t file_time_ms;
    int file_error;           /* of the last read or write */
    struct backup_age stored; /* what the file says, if there is no error */
    uint64_t store_again_ns;
};

/* --- ages --- */

static uint64_t backup_age_ms(const struct requests *requests, const struct backup_age *age)
{
    return age->age_ms == 0 ? 0 : age->age_ms + (requests->now_ns - age->at_ns) / NODE_MS;
}

static void backup_age_lower(const struct requests *requests, struct backup_age *age, uint64_t age_ms)
{
    if (age_ms == 0 || (age->age_ms != 0 && backup_age_ms(requests, age) <= age_ms)) return;
    *age = (struct backup_age){.age_ms = MIN(age_ms, BACKUP_AGE_MS_MAX), .at_ns = requests->now_ns};
}

static void backup_ages_lower(const struct requests *requests, struct backup_age ages[AGE_KINDS], uint64_t age_ms,
                              bool is_continuous)
{
    age_ms = MAX(age_ms, 1); /* 0 would mean no backup */
    backup_age_lower(requests, &ages[AGE_OF_ANY], age_ms);
    if (is_continuous) backup_age_lower(requests, &ages[AGE_OF_CONTINUOUS], age_ms);
}

static void backup_ages_add_own(struct requests *requests, uint64_t age_ms, bool is_continuous)
{
    backup_ages_lower(requests, requests->backup_ages->own, age_ms, is_continuous);
    backup_ages_lower(requests, requests->backup_ages->known, age_ms, is_continuous);
}

static uint64_t backup_ages_wall_ms(const struct requests *requests)
{
    return requests->env.wall_ns(requests->env.context) / NODE_MS;
}

struct backup_ages node_backups_known(const struct requests *requests)
{
    return (struct backup_ages){backup_age_ms(requests, &requests->backup_ages->known[AGE_OF_ANY]),
                                backup_age_ms(requests, &requests->backup_ages->known[AGE_OF_CONTINUOUS])};
}

/* --- between members --- */

static uint64_t backup_age_to_report_ms(const struct requests *requests, unsigned kind)
{
    const uint64_t own_ms = backup_age_ms(requests, &requests->backup_ages->own[kind]);
    const uint64_t known_ms = backup_age_ms(requests, &requests->backup_ages->known[kind]);
    if (known_ms == 0) return 0;

    const uint64_t relayed_ms = known_ms + RELAY_MS;
    return own_ms != 0 ? MIN(own_ms, relayed_ms) : relayed_ms;
}

struct backup_ages node_backups_to_report(const struct requests *requests)
{
    return (struct backup_ages){backup_age_to_report_ms(requests, AGE_OF_ANY),
                                backup_age_to_report_ms(requests, AGE_OF_CONTINUOUS)};
}

/* Whether this process was suspended since the previous loop iteration. The reports that have waited for it meanwhile
 * would make a backup look younger than it is. */
static bool backup_ages_follow_pause(const struct requests *requests)
{
    const uint64_t stepped_ns = requests->backup_ages->stepped_ns;
    return stepped_ns != 0 && requests->now_ns - stepped_ns >= RELAY_MS * NODE_MS;
}

void node_backups_hear(struct requests *requests, struct backup_ages ages)
{
    struct node_backup_ages *a = requests->backup_ages;
    if (backup_ages_follow_pause(requests) || requests->now_ns < a->deaf_until_ns) return;

    backup_age_lower(requests, &a->known[AGE_OF_ANY], ages.newest_ms);
    backup_age_lower(requests, &a->known[AGE_OF_CONTINUOUS], ages.continuous_ms);
}

/* --- the time file --- */

static int backup_ages_open(struct requests *requests)
{
    struct node_backup_ages *a = requests->backup_ages;
    a->file_error = backup_time_file_read(requests->options.disk, requests->options.data_directory, &a->file_time_ms);
    return 0;
}

/* Take over what backup_ages_open() has read. If the file is unreadable or the clock has gone back, the age is unknown,
 * and the backup may have reported a moment ago. */
static void backup_ages_load(struct requests *requests)
{
    struct node_backup_ages *a = requests->backup_ages;
    if (a->file_error == LOCKSTEP_ENOTFOUND) return;

    const uint64_t now_ms = backup_ages_wall_ms(requests);
    if (a->file_error != 0 || a->file_time_ms > now_ms) {
        backup_age_lower(requests, &a->doubtful, 1);
        return;
    }

    backup_ages_lower(requests, a->known, now_ms - a->file_time_ms, true);
    a->stored = a->known[AGE_OF_CONTINUOUS];
}

/* Let the control thread write the file if that is missing or out of date. */
static void backup_ages_store(struct requests *requests)
{
    struct node_backup_ages *a = requests->backup_ages;
    const struct backup_age *known = &a->known[AGE_OF_CONTINUOUS];
    if (known->age_ms == 0 || requests->now_ns < a->store_again_ns || !node_is_operational(requests)) return;

    /* acquire: pairs with the release in backup_ages_control_work() */
    if (atomic_load_explicit(&a->is_writing, memory_order_acquire)) return;

    const uint64_t age_ms = backup_age_ms(requests, known);
    const uint64_t stored_ms = a->file_error == 0 ? backup_age_ms(requests, &a->stored) : 0;
    if (stored_ms != 0 && stored_ms < age_ms + STORE_EVERY_MS) return;

    const uint64_t now_ms = backup_ages_wall_ms(requests);
    a->file_time_ms = now_ms - MIN(age_ms, now_ms);
    a->stored = *known;
    a->store_again_ns = requests->now_ns + STORE_RETRY_MS * NODE_MS;

    /* release: pairs with the acquire in backup_ages_control_work() */
    atomic_store_explicit(&a->is_writing, true, memory_order_release);
    node_wake(requests, NODE_CONTROL);
}

static void backup_ages_control_work(struct requests *requests)
{
    struct node_backup_ages *a = requests->backup_ages;

    /* acquire and release: pair with those in backup_ages_store() */
    if (!atomic_load_explicit(&a->is_writing, memory_order_acquire)) return;
    a->file_error = backup_time_file_write(requests->options.disk, requests->options.data_directory, a->file_time_ms);
    atomic_store_explicit(&a->is_writing, false, memory_order_release);
}

/* --- reports of clients, and the marker file that dates the newest of them --- */

bool node_backups_note(struct requests *requests, uint64_t age_ms, bool is_continuous)
{
    struct node_backup_ages *a = requests->backup_ages;
    backup_ages_add_own(requests, age_ms, is_continuous);
    backup_ages_store(requests);

    if (is_continuous && requests->now_ns < a->mark_again_ns) return false;
    a->mark_again_ns = requests->now_ns + STORE_EVERY_MS * NODE_MS;
    return true;
}

void node_backups_write_files(struct requests *requests, bool is_continuous)
{
    backup_ages_control_work(requests);

    const struct disk *disk = requests->options.disk;
    struct disk_file *file = nullptr;
    char path[STORAGE_PATH_BYTES_MAX];
    if (storage_path(path, requests->options.data_directory, BACKUP_MARK) != 0) return;

    /* The file's modification time is the time of the backup, and a non-empty file means a continuous backup. Losing
     * it only makes the status show an older backup, so it needs no flush, and an error does not matter. */
    (void)disk->unlink(disk->context, path);
    if (disk->open(disk->context, path, DISK_CREATE | DISK_EXCLUSIVE, &file) == 0 && is_continuous)
        (void)disk->pwritev(file, &(struct iovec){(char[]){'\n'}, 1}, 1, 0);
    disk->close(file);
}

/* Takes the age of the last backup before this process started from the marker file, once. */
static void backup_ages_read_mark(struct requests *requests)
{
    const int64_t made_s = requests->host.backup_s;
    if (requests->backup_ages->has_read_mark || made_s <= 0) return;

    const uint64_t now_ms = backup_ages_wall_ms(requests);
    requests->backup_ages->has_read_mark = true;
    if ((uint64_t)made_s <= now_ms / 1000)
        backup_ages_add_own(requests, now_ms - (uint64_t)made_s * 1000, requests->host.backup_is_continuous);
}

/* --- the loop --- */

void node_backup_ages_step(struct requests *requests)
{
    struct node_backup_ages *a = requests->backup_ages;
    if (a->stepped_ns == 0) backup_ages_load(requests);
    if (backup_ages_follow_pause(requests)) a->deaf_until_ns = requests->now_ns + 1000 * NODE_MS;
    a->stepped_ns = MAX(requests->now_ns, 1);

    backup_ages_read_mark(requests);
    backup_ages_store(requests);
}

static bool backup_age_needs_log(const struct requests *requests, const struct backup_age *age)
{
    const uint64_t period_ms = requests->options.snapshot_age_ns / NODE_MS;
    return age->age_ms != 0 && (period_ms == 0 || backup_age_ms(requests, age) < period_ms + KEEP_MARGIN_MS);
}

bool node_backups_expect_continuous(const struct requests *requests)
{
    const struct node_backup_ages *a = requests->backup_ages;
    return backup_age_needs_log(requests, &a->known[AGE_OF_CONTINUOUS]) || backup_age_needs_log(requests, &a->doubtful);
}

static void backup_ages_status(const struct requests *requests, struct node_status *ret)
{
    const uint64_t age_ms = node_backups_known(requests).continuous_ms;
    if (node_is_operational(requests) && raft_is_leader(requests->raft) && age_ms >= STALLED_MS &&
        age_ms < FORGOTTEN_MS)
        node_warn(ret, PROBLEM_BACKUP_STALLED, "the continuous backup has stored nothing for %s",
                  text_about_duration(age_ms).text);
}

const struct requests_module node_backup_ages_module = {NODE_STATE(backup_ages), .open = backup_ages_open,
                                                        .control_work = backup_ages_control_work,
                                                        .status = backup_ages_status};
