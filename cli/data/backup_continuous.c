/* SPDX-License-Identifier: Apache-2.0 */
/* backup_continuous.c - `lockstep backup follow` and `backup verify --list`: maintains a continuous backup, and lists
 * the ranges that it can restore. A one-time backup of shards is a continuous backup that stops at its first restore
 * point.
 *
 * A *follower* maintains the backup of one cluster, and has nothing to do with the Raft role. That backup consists of
 * *bases*, which are full backups, and of the log after them. A *round* copies the new log entries of all followers.
 *
 * Shards exchange messages, so arbitrary positions of their logs would not fit together: one shard could have received
 * a message that the other has not sent yet. Each shard therefore has a counter, its *mark*. The positions at which the
 * shards reach a new mark are consistent, and form a *restore point*. A round takes these steps (SH10, BK8):
 *
 *   read the marks ─> raise them ─> copy each shard's log ─> write the restore point */
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/random.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/path.h"
#include "base/text.h"
#include "cli/data/backup_client.h"
#include "cli/data/backup_points.h"
#include "cli/data/offline.h"
#include "cli/shards/group_client.h"
#include "lockstep/machine.h"
#include "storage/backup/follow.h"
#include "storage/backup/incarnation_order.h"
#include "storage/backup/retention.h"

/* --- follow --- */

enum { FOLLOW_EVERY, FOLLOW_BASE_EVERY, FOLLOW_BASE_AFTER, FOLLOW_KEEP };
enum { RETRY_NS = 200000000, REMIND_S = 60, SINGLE_ROUNDS_MAX = 100 };

/* The activities of a follower, which fail and recover independently. */
enum { COPY_LOG, COPY_BASE, COPY_KINDS };

/* The backup of one cluster. */
struct follower {
    struct backup_follow *follow;
    struct backup_link for_log, for_bases;
    struct archive_path directory;
    struct shard shard;                 /* the shard that the links connect to; cluster_id 0 = --from */
    bool is_idle;                       /* skipped in rounds, for example because the shard was removed */
    uint64_t mark;                      /* of the last restore point */
    uint64_t complained_ns[COPY_KINDS]; /* when a failure was last logged; 0 = the activity works */
    char name[24];                      /* "", or "shard 2: " */
};

static struct {
    const struct cli *cli;
    struct follow_options options;
    enum { SOURCE_UNKNOWN, SOURCE_WITHOUT_ENTITIES, SOURCE_CLUSTER, SOURCE_SHARDS } source;
    struct group_client *group;
    struct follower *followers[SHARDS_MAX + 1]; /* by shard; a cluster that is no shard has the number 1 */
    uint32_t last;                              /* the highest number in `followers` */
    uint32_t asked;                             /* the shard from which the map is read; 0 = the endpoints in --from */
    struct points_writer points;
    struct restore_point point; /* the newest; all zero = there is none */
    int signals;
    uint64_t every_ns;                /* the interval between rounds */
    uint64_t due_ns;                  /* when the next round starts */
    uint64_t failed_for_ns;           /* the duration of the last round, if it failed; otherwise 0 */
    uint64_t complained_ns;           /* when the lack of restore points was last logged */
    uint64_t keep_complained_ns;      /* when the failure to record the retention period was last logged */
    bool has_recorded_keep;           /* the directory has this process's retention period */
    bool has_begun;                   /* a log has been copied at least once */
    bool has_folder;                  /* round_take_folder() has succeeded */
    bool stops;                       /* a signal or a fatal error ends the process */
    bool has_point;                   /* the last round has made a restore point, or needed none */
    int final;                        /* the error that ends the process */
    const struct backup_link *failed; /* the link on which that error occurred; may be NULL */
    char why[BACKUP_WHY_BYTES];
} backup;

static void follower_log(const char *level, const char *event, const char *text)
{
    if (backup.options.is_single) return;
    if (!backup.cli->json) {
        fprintf(stderr, "%s %s %s\n", offline_time(cli_wall_ns()), level, text);
        return;
    }
    output_print(
        OUTPUT(BackupEvent, .time = offline_time(cli_wall_ns()), .level = level, .event = event, .text = text));
}

static void follower_on_event(void *context, enum follow_event event, const char *text)
{
    static const char *const names[] = {[FOLLOW_BEGINS] = "begins",
                                        [FOLLOW_BASE] = "base",
                                        [FOLLOW_GAP] = "gap",
                                        [FOLLOW_CORRUPT] = "corrupt",
                                        [FOLLOW_EXPIRED] = "expired"};
    char line[BACKUP_WHY_BYTES] = "";
    text_append(line, sizeof line, "%s%s", event == FOLLOW_GAP ? ((struct follower *)context)->name : "", text);
    follower_log(event == FOLLOW_GAP || event == FOLLOW_CORRUPT ? "warn" : "info", names[event], line);
}

static void follower_on_absent_member(void *context, uint64_t wait_ms)
{
    char line[BACKUP_WHY_BYTES];
    text_format(line, sizeof line,
                "%sno reachable member has the next part of the log; waiting up to %s for the others",
                ((struct follower *)context)->name, text_about_duration(wait_ms).text);
    follower_log("warn", "stalls", line);
}

/* Log a failure at most once per minute, and log the recovery unless `resumed` is NULL. */
static void follower_log_outcome(uint64_t *complained_ns, const char *name, const char *failure, const char *resumed,
                                 int error, const char *why)
{
    char text[BACKUP_WHY_BYTES + 128] = "";
    const uint64_t now_ns = cli_now_ns();
    const bool was_failing = *complained_ns != 0;
    if (error == 0 && !was_failing) return;
    if (error != 0 && was_failing && now_ns < *complained_ns + LOCKSTEP_SECONDS(REMIND_S)) return;

    *complained_ns = error != 0 ? now_ns : 0;
    if (error != 0)
        text_append(text, sizeof text, "%s%s, and is tried again: %s", name, failure, why);
    else if (resumed != NULL)
        text_append(text, sizeof text, "%s%s", name, resumed);
    if (text[0] != 0) follower_log(error != 0 ? "warn" : "info", error != 0 ? "stalls" : "resumes", text);
}

/* Return whether the error is fatal, and record the first fatal error. A certificate or permission error is fatal
 * only at startup. Later it may be a brief misconfiguration, which should not stop the backup. */
static bool follower_record_if_fatal(int error, const struct backup_link *link, const char *why)
{
    const bool is_refused = !backup.has_begun && (error == LOCKSTEP_EDENIED || error == LOCKSTEP_EHANDSHAKE);
    const bool needs_operator = error == LOCKSTEP_ECORRUPT || error == LOCKSTEP_EVERSION || error == LOCKSTEP_EEXIST;
    const bool fails_single_backup = backup.options.is_single && error != LOCKSTEP_EGONE;
    const bool is_fatal = is_refused || needs_operator || backup.stops || fails_single_backup;
    if (error == 0 || !is_fatal) return false;

    if (backup.final != 0) return true;
    backup.final = error;
    backup.failed = link;
    snprintf(backup.why, sizeof backup.why, "%s", why);
    return true;
}

static bool follower_step(void *context);

static void follower_close(struct follower *f)
{
    if (f == NULL) return;
    backup_follow_close(f->follow);
    backup_link_close(&f->for_bases);
    backup_link_close(&f->for_log);
    free(f);
}

/* Return the id of the process that holds the lock of this backup directory, or 0 if the kernel does not tell. */
static int follower_find_lock_holder(const char *directory)
{
    char path[STORAGE_PATH_BYTES_MAX], file[64], line[256];
    struct stat status;
    if (storage_path(path, directory, "lock") != 0 || stat(path, &status) != 0) return 0;
    snprintf(file, sizeof file, " %02x:%02x:%ju ", major(status.st_dev), minor(status.st_dev),
             (uintmax_t)status.st_ino);

    FILE *locks = fopen("/proc/locks", "re");
    if (locks == NULL) return 0;

    /* A line reads "1: FLOCK  ADVISORY  WRITE 4711 08:01:5678 0 EOF". Source: proc_locks(5). */
    int pid = 0;
    while (pid == 0 && fgets(line, sizeof line, locks) != NULL)
        if (strstr(line, file) != NULL) (void)sscanf(line, "%*s FLOCK %*s %*s %d", &pid);
    fclose(locks);
    return MAX(pid, 0);
}

/* Create the follower for a shard. The caller connects its two links afterwards. */
static int follower_open(uint32_t number, char *why, size_t why_capacity)
{
    struct follower *f = calloc(1, sizeof *f);
    struct follow_options options = backup.options;
    if (f == NULL) return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory; free some memory");

    f->directory = points_shard_folder(options.directory, number);
    options.directory = f->directory.text;
    options.for_log = &f->for_log.ops;
    options.for_bases = &f->for_bases.ops;
    options.takes_any_cluster = number > 1; /* after a restore, another cluster may get a shard's number */
    options.context = f;

    /* A base backup can take a long time. It gets its own connection, and log rounds run between its requests. */
    backup_link_prepare(&f->for_log, backup.cli, false);
    backup_link_prepare(&f->for_bases, backup.cli, false);
    f->for_log.is_quiet = f->for_bases.is_quiet = true;
    f->for_bases.should_continue = follower_step;
    f->for_log.waits_for_member = follower_on_absent_member;
    f->for_log.context = f->for_bases.context = f;

    int rc = backup_follow_open(&options, &f->follow, why, why_capacity);
    const int holder = rc == LOCKSTEP_ELOCKED ? follower_find_lock_holder(options.directory) : 0;
    if (holder != 0)
        snprintf(why, why_capacity, "%.1024s: is in use by process %d; stop that process, or wait until it has exited",
                 options.directory, holder);
    if (rc != 0) {
        follower_close(f);
        return rc;
    }

    backup.followers[number] = f;
    backup.last = MAX(backup.last, number);
    return 0;
}

/* --- restore points --- */

/* Tell each follower its part of the latest restore point, so that expiry keeps the files for that point (BK8). */
static void round_tell_followers(void)
{
    for (uint32_t number = 1; number <= backup.last; number++) {
        struct follow_point point = {.is_outdated = backup.source == SOURCE_SHARDS && !backup.has_point};
        for (const struct point_shard *shard = backup.point.shards; shard < backup.point.shards + backup.point.count;
             shard++)
            if (shard->number == number)
                point = (struct follow_point){shard->cluster_id, shard->position, point.is_outdated};
        if (backup.followers[number] != NULL) backup_follow_set_point(backup.followers[number]->follow, point);
    }
}

/* Update the followers 1 to `last` from the shard map: open those of new shards, reconnect those with new addresses,
 * and idle those of removed shards. */
static int round_follow_map(const struct shard_map *map, uint32_t last, char *why, size_t why_capacity)
{
    int rc = 0;
    for (uint32_t number = 1; rc == 0 && number <= last; number++) {
        const struct shard *shard = &map->shards[number];
        if (shard_map_has(map, number) && backup.followers[number] == NULL)
            rc = follower_open(number, why, why_capacity);
        struct follower *f = backup.followers[number];
        if (f == NULL) continue;

        f->is_idle = !shard_map_has(map, number);
        if (f->is_idle ||
            (f->shard.cluster_id == shard->cluster_id && strcmp(f->shard.endpoints, shard->endpoints) == 0))
            continue;

        snprintf(f->name, sizeof f->name, "shard %" PRIu32 ": ", number);
        rc = backup_link_redirect(&f->for_log, shard->endpoints, shard->cluster_id, why, why_capacity);
        if (rc == 0) rc = backup_link_redirect(&f->for_bases, shard->endpoints, shard->cluster_id, why, why_capacity);
        if (rc == 0) f->shard = *shard;
        f->is_idle = rc != 0;
    }
    return rc;
}

/* Back up the cluster in --from as unsharded. It may have been restored to a time before its first `shard add`. */
static int round_follow_cluster(char *why, size_t why_capacity)
{
    struct follower *f = backup.followers[1];
    int rc = 0;
    if (backup.source == SOURCE_SHARDS) {
        rc = backup_link_redirect(&f->for_log, backup.cli->to, 0, why, why_capacity);
        if (rc == 0) rc = backup_link_redirect(&f->for_bases, backup.cli->to, 0, why, why_capacity);
        if (rc != 0) return rc;
    }

    for (uint32_t number = 1; number <= backup.last; number++)
        if (backup.followers[number] != NULL) backup.followers[number]->is_idle = number != 1;
    f->shard.cluster_id = 0;
    backup.source = SOURCE_CLUSTER;
    return 0;
}

/* Use shard 1 to verify that the directory belongs to this application, before writing anything else there (BK3). */
static int round_take_folder(const struct shard_map *map, char *why, size_t why_capacity)
{
    int rc = round_follow_map(map, 1, why, why_capacity);
    round_tell_followers();
    if (rc == 0 && backup.point.count == 0 && shard_map_has(map, 1))
        rc = backup_follow_log(backup.followers[1]->follow, why, why_capacity);
    if (rc == 0) rc = points_begin(&backup.points, why, why_capacity);
    backup.has_folder = rc == 0;
    return rc;
}

/* Discover whether the source is a single cluster or a set of shards, and update the followers to match. */
static int round_read(char *why, size_t why_capacity)
{
    struct group *group = &backup.group->group;
    const struct follower *asked = backup.followers[backup.asked];
    int rc = group_read_marks(group, asked != NULL ? asked->shard.endpoints : group_client_endpoints(backup.cli));
    snprintf(why, why_capacity, "%s", group->why);

    if (backup.source == SOURCE_UNKNOWN && rc == LOCKSTEP_ENOTFOUND) backup.source = SOURCE_WITHOUT_ENTITIES;
    if (rc == 0 && group->first == 0 && asked == NULL) return round_follow_cluster(why, why_capacity);
    if (group->first != 0 && backup.source != SOURCE_SHARDS) {
        backup.followers[1]->is_idle = true;
        backup.source = SOURCE_SHARDS;
    }
    if (backup.source != SOURCE_SHARDS) return backup.source == SOURCE_UNKNOWN ? rc : 0;

    /* No shard map came back, so the next round asks the next active shard, or the endpoints in --from. */
    if (group->map.last == 0) {
        do backup.asked = (backup.asked + 1) % (backup.last + 1);
        while (backup.asked != 0 &&
               (backup.followers[backup.asked] == NULL || backup.followers[backup.asked]->is_idle));
        return rc != 0 ? rc
                       : text_fail(LOCKSTEP_EFOREIGN, why, why_capacity, "another cluster answers in place of a shard");
    }

    if (backup.point.count != 0 && backup.point.application != group->map.group)
        return text_fail(LOCKSTEP_EEXIST, why, why_capacity,
                         "%s: has the backup of another application; name another directory", backup.options.directory);

    int followed = backup.has_folder ? 0 : round_take_folder(&group->map, why, why_capacity);
    if (followed == 0) followed = round_follow_map(&group->map, MAX(group->map.last, backup.last), why, why_capacity);
    return followed != 0 ? followed : rc;
}

/* Return whether the newest restore point is still current, because no shard has had a command since its mark.
 * Raising a mark is itself a command, so without this check the logs of an idle application would grow with every
 * round. */
static bool round_is_needless(const struct group *group)
{
    for (uint32_t number = 1; number <= group->map.last; number++) {
        const struct group_member *member = &group->members[number];
        if (shard_map_has(&group->map, number) &&
            (member->mark != backup.followers[number]->mark || member->last_position != member->mark_position + 1))
            return false;
    }
    return backup.has_point;
}

/* Write the restore point of the raised marks, or else one that says that there are no shards any more. */
static int round_write_point(const struct group *group, char *why, size_t why_capacity)
{
    static struct restore_point point; /* large */
    point.time_ns = group->map.last == 0 ? cli_wall_ns() : 0;
    point.application = group->map.group;
    point.count = 0;

    for (uint32_t number = 1; number <= group->map.last; number++) {
        const struct group_member *member = &group->members[number];
        if (!shard_map_has(&group->map, number)) continue;

        struct point_shard *shard = &point.shards[point.count++];
        *shard =
            (struct point_shard){.number = number, .cluster_id = member->cluster_id, .position = member->mark_position};
        if (!backup_follow_has(backup.followers[number]->follow, shard->cluster_id, shard->position))
            return text_fail(LOCKSTEP_EGONE, why, why_capacity,
                             "the backup of shard %" PRIu32 " lacks a base or the newest log", number);
        text_append(shard->version, sizeof shard->version, "%s", member->version);
        point.time_ns = MAX(point.time_ns, member->time_ns);
        backup.followers[number]->mark = member->mark;
    }

    int rc = points_add(&backup.points, &point, cli_wall_ns(), why, why_capacity);
    if (rc == 0) backup.point = point;
    return rc;
}

/* Return whether every active follower has a base from which its newest log can be restored. */
static bool followers_have_bases(void)
{
    for (uint32_t number = 1; number <= backup.last; number++) {
        const struct follower *f = backup.followers[number];
        if (f != NULL && !f->is_idle && !backup_follow_is_whole(f->follow)) return false;
    }
    return true;
}

/* Every round tells the log's link who the members are. The other clients need to know too: the next base may be due
 * only when all members that they have heard of are gone. */
static void follower_share_members(const struct follower *f)
{
    backup_link_tell_members(&f->for_log, f->for_bases.client);
    if (backup.source != SOURCE_CLUSTER) return;

    struct lockstep_client *for_marks = group_client_link(backup.group, group_client_endpoints(backup.cli));
    if (for_marks != NULL) backup_link_tell_members(&f->for_log, for_marks);
}

/* Copy the new log entries of every active follower, even if some fail. Returns whether all have succeeded. */
static bool followers_copy_logs(void)
{
    char why[BACKUP_WHY_BYTES];
    bool have_copied = true;
    round_tell_followers();
    for (uint32_t number = 1; number <= backup.last; number++) {
        struct follower *f = backup.followers[number];
        if (f == NULL || f->is_idle) continue;

        int rc = backup_follow_log(f->follow, why, sizeof why);
        follower_share_members(f);
        if (!follower_record_if_fatal(rc, &f->for_log, why))
            follower_log_outcome(&f->complained_ns[COPY_LOG], f->name, "the log is not copied",
                                 "the log is copied again", rc, why);
        backup.has_begun |= rc == 0;
        have_copied &= rc == 0;
    }
    return have_copied;
}

/* Run one round, and return whether all logs were copied. Being overtaken by a concurrent backup is not reported as
 * a failure. */
static bool round_run(void)
{
    char why[BACKUP_WHY_BYTES];
    struct group *group = &backup.group->group;
    int rc = backup.source != SOURCE_WITHOUT_ENTITIES ? round_read(why, sizeof why) : 0;
    if (backup.source == SOURCE_UNKNOWN) { /* the directory for the log depends on the answer */
        if (!follower_record_if_fatal(rc, NULL, why))
            follower_log_outcome(&backup.followers[1]->complained_ns[COPY_LOG], "", "the log is not copied", NULL, rc,
                                 why);
        return false;
    }

    const bool has_shards = backup.source == SOURCE_SHARDS;
    const bool has_bases = followers_have_bases();
    const bool was_sharded = backup.source == SOURCE_CLUSTER && backup.point.count != 0;
    bool writes = false;
    if (rc == 0 && has_bases) writes = has_shards ? !round_is_needless(group) : was_sharded;

    /* Raise the marks before copying, so that the copied logs reach the restore point. */
    if (writes && has_shards) {
        rc = group_raise_marks(group);
        if (rc != 0) snprintf(why, sizeof why, "%s", group->why);
    }
    const bool is_overtaken = rc == LOCKSTEP_EGONE;
    if (follower_record_if_fatal(rc, NULL, why) && !backup.stops) return false;

    /* Copy the logs even if no restore point is possible, so that one failed shard does not stall the others. */
    backup.has_point &= rc == 0;
    const bool have_copied = followers_copy_logs();

    /* An unsharded source may be a different cluster altogether. Only a successful copy proves that it is ours
     * (BK3). */
    if (!has_shards) writes &= have_copied && followers_have_bases();
    if (rc == 0 && writes) rc = round_write_point(group, why, sizeof why);
    backup.has_point = rc == 0 && has_bases;

    if (!follower_record_if_fatal(rc, NULL, why) && has_bases && !is_overtaken)
        follower_log_outcome(&backup.complained_ns, "", "no restore point is made", "restore points are made again", rc,
                             why);
    round_tell_followers();
    return have_copied && !is_overtaken;
}

/* Run a round if one is due. Returns false when the process should exit.
 * `context` is not NULL during a base backup. The next round is then delayed by the duration of a failed round, so
 * that timeouts on an unreachable shard do not starve the base backup. */
static bool follower_step(void *context)
{
    struct signalfd_siginfo signal;
    const uint64_t now_ns = cli_now_ns();
    if (backup.stops) return false;

    while (read(backup.signals, &signal, sizeof signal) == sizeof signal)
        backup.stops |= signal.ssi_signo == SIGINT || signal.ssi_signo == SIGTERM;

    /* Keep a signal pending, so that the last round does not wait for a cluster that is down. */
    if (backup.stops) (void)raise(SIGTERM);
    if (now_ns < backup.due_ns + (context != NULL ? backup.failed_for_ns : 0) && !backup.stops) return true;

    /* Always pause after a round, however long it took, so that base backups make progress. */
    const bool has_copied = round_run();
    backup.due_ns =
        has_copied ? MAX(now_ns + backup.every_ns, cli_now_ns() + backup.every_ns / 4) : cli_now_ns() + RETRY_NS;
    backup.failed_for_ns = has_copied ? 0 : cli_now_ns() - now_ns;

    if (backup.stops && backup.final != 0)
        follower_log("warn", "stopped", "the last copy has failed; all that was copied before it stays in the backup");
    backup.stops |= backup.final != 0;
    return !backup.stops;
}

/* Take base backups and maintain the archives, then wait for the next round. */
static void followers_maintain(void)
{
    char why[BACKUP_WHY_BYTES];
    const bool had_bases = followers_have_bases();
    for (uint32_t number = 1; number <= backup.last && !backup.stops && backup.source != SOURCE_UNKNOWN; number++) {
        struct follower *f = backup.followers[number];
        if (f == NULL || f->is_idle || (f->complained_ns[COPY_LOG] != 0 && f->for_log.has_failed)) continue;

        int rc = backup_follow_maintain(f->follow, why, sizeof why);
        if (backup.options.is_single && follower_record_if_fatal(rc, &f->for_bases, why)) backup.stops = true;
        if (!backup.stops)
            follower_log_outcome(&f->complained_ns[COPY_BASE], f->name, "a base is not copied", NULL, rc, why);
    }

    const uint64_t now_ns = cli_now_ns();
    if (backup.source == SOURCE_SHARDS && !had_bases && followers_have_bases()) backup.due_ns = now_ns;
    if (!backup.stops && now_ns < backup.due_ns)
        (void)poll(&(struct pollfd){backup.signals, POLLIN, 0}, 1, (int)((backup.due_ns - now_ns) / 1000000 + 1));
}

/* Keep the first point that points_read() offers, which is the newest, and stop the iteration. */
static bool backup_keep_point(void *context, const struct restore_point *point)
{
    *(struct restore_point *)context = *point;
    return false;
}

static uint64_t backup_new_writer(void)
{
    uint64_t writer = 0;
    while (writer == 0) {
        const ssize_t count = getrandom(&writer, sizeof writer, 0);
        lk_assert(count == sizeof writer || errno == EINTR);
    }
    return writer;
}

/* Open the backup directory, load its newest restore point, and create the clients. The caller must call
 * followers_end(), even after a failure. */
static int followers_begin(const struct cli *cli, const char *directory)
{
    backup.cli = cli;
    backup.options.disk = disk_posix();
    backup.options.directory = directory;
    backup.options.tell = follower_on_event;
    backup.options.should_continue = follower_step;
    backup.options.new_writer = backup_new_writer;
    backup.points = (struct points_writer){
        .disk = disk_posix(), .directory = directory, .keep_ns = backup.options.keep_ns, .writer = backup_new_writer()};

    backup.signals = cli_signals_open();
    if (backup.signals < 0)
        return cli_fail(cli, EXIT_FAILED, cli->command->name, "raise the limit of open files", "signalfd() failed");

    int rc = follower_open(1, backup.why, sizeof backup.why);
    if (rc != 0) return offline_fail(cli, rc, backup.why);
    rc = points_read(disk_posix(), directory, backup_keep_point, &backup.point, backup.why, sizeof backup.why);
    if (rc != 0 && rc != LOCKSTEP_ENOTFOUND && rc != LOCKSTEP_ECORRUPT) return offline_fail(cli, rc, backup.why);

    int code = cli_connect(cli, &backup.followers[1]->for_log.client);
    if (code == EXIT_OK) code = cli_connect(cli, &backup.followers[1]->for_bases.client);
    return code == EXIT_OK ? group_client_make(cli, &backup.group) : code;
}

/* Release everything, and return the exit code. If `code` is EXIT_OK, a recorded fatal error is printed and takes
 * its place. */
static int followers_end(int code)
{
    struct admin_failure failure;
    admin_failure_set(&failure, backup.final, backup.why);
    if (code == EXIT_OK && backup.final != 0)
        code = backup.failed != NULL ? backup_link_fail(backup.failed, backup.final, backup.why)
                                     : admin_fail(backup.cli, &failure);

    for (uint32_t number = 1; number <= backup.last; number++) follower_close(backup.followers[number]);
    group_client_close(backup.group);
    buffer_close(&backup.points.points);
    close(backup.signals);
    return code;
}

/* Say how far back the backup will reach, because the command line need not show it. */
static void followers_log_keep(void)
{
    char text[BACKUP_WHY_BYTES] = "";
    const bool is_known = backup.options.keep_ns != RETENTION_UNKNOWN;
    if (is_known)
        text_append(text, sizeof text, "the retention period of %s is %s", backup.options.directory,
                    text_write_duration(backup.options.keep_ns).text);
    else
        text_append(text, sizeof text,
                    "%s records no retention period, and may have had a longer one than the default; nothing expires "
                    "until you run this command with --keep",
                    backup.options.directory);
    follower_log(is_known ? "info" : "warn", "retention", text);
}

/* Record the retention period in the directory. It may shorten `previous_ns` only once a copy has shown that the
 * directory belongs to this cluster (BK3). A failure does not stop the backup, whose expiry may free the disk. */
static void followers_record_keep(uint64_t previous_ns)
{
    const struct follow_options *o = &backup.options;
    char why[BACKUP_WHY_BYTES];
    if (backup.has_recorded_keep || o->keep_ns == RETENTION_UNKNOWN) return;
    if (!backup.has_begun && o->keep_ns <= previous_ns) return;

    const int rc = retention_store(o->disk, o->directory, o->keep_ns, why, sizeof why);
    follower_log_outcome(&backup.keep_complained_ns, "", "the retention period is not recorded", NULL, rc, why);
    backup.has_recorded_keep = rc == 0;
}

static int backup_follow_run(struct cli *cli)
{
    const uint64_t day_ns = LOCKSTEP_SECONDS(86400);
    struct follow_options *options = &backup.options;
    *options = (struct follow_options){.base_every_ns = day_ns, .base_after_bytes = UINT64_C(1) << 30};
    backup.every_ns = LOCKSTEP_SECONDS(1);

    int code = cli_duration(cli, FOLLOW_EVERY, LOCKSTEP_MILLISECONDS(50), LOCKSTEP_SECONDS(120), &backup.every_ns);
    if (code == EXIT_OK)
        code = cli_duration(cli, FOLLOW_BASE_EVERY, LOCKSTEP_SECONDS(1), 365 * day_ns, &options->base_every_ns);
    if (code == EXIT_OK) code = cli_bytes(cli, FOLLOW_BASE_AFTER, 4096, UINT64_C(1) << 39, &options->base_after_bytes);
    if (code == EXIT_OK) code = cli_duration(cli, FOLLOW_KEEP, LOCKSTEP_SECONDS(1), 3650 * day_ns, &options->keep_ns);
    if (code != EXIT_OK) return code;

    const uint64_t previous_ns = retention_read(disk_posix(), cli->words[0], cli_wall_ns());
    if (cli->values[FOLLOW_KEEP] == NULL) options->keep_ns = previous_ns;

    code = followers_begin(cli, cli->words[0]);
    if (code != EXIT_OK) return followers_end(code);

    followers_log_keep();
    followers_record_keep(previous_ns);
    while (follower_step(NULL)) {
        followers_record_keep(previous_ns);
        followers_maintain();
    }

    if (backup.final == 0 && !followers_have_bases())
        code = cli_fail(cli, EXIT_FAILED, cli->command->name, "start it again, and wait for the base",
                        "stopped without a base, so the newest log cannot be restored");
    return followers_end(code);
}

int backup_ask_for_shards(const struct cli *cli, bool *ret)
{
    struct group_client *client;
    struct admin_failure failure;
    if (group_client_make(cli, &client) != EXIT_OK) return EXIT_FAILED;

    const int rc = group_read_marks(&client->group, group_client_endpoints(cli));
    *ret = client->group.first != 0;
    admin_failure_set(&failure, rc, client->group.why);
    group_client_close(client);

    if (rc == 0 || rc == LOCKSTEP_ENOTFOUND) return EXIT_OK;
    if (cli_error_exit(rc) != EXIT_NOT_READY) return admin_fail(cli, &failure);
    return cli_fail(cli, EXIT_NOT_READY, cli->command->name,
                    "see 'lockstep status'; --stale backs up one member without a leader", "%s", failure.text);
}

/* Build the backup in DIRECTORY.new, and rename it when complete. After an interruption, the next run resumes there. */
int backup_create_of_shards(const struct cli *cli, const char *directory)
{
    static char unfinished[STORAGE_PATH_BYTES_MAX];
    if (access(directory, F_OK) == 0)
        return cli_fail(cli, EXIT_REFUSED, cli->command->name, "name a new directory", "%s: already exists", directory);

    size_t name_bytes = strlen(directory);
    while (name_bytes > 1 && directory[name_bytes - 1] == '/') name_bytes--;
    text_append(unfinished, sizeof unfinished, "%.*s.new", (int)name_bytes, directory);
    backup.options = (struct follow_options){
        .base_every_ns = UINT64_MAX, .keep_ns = UINT64_MAX, .base_after_bytes = UINT64_MAX, .is_single = true};
    backup.every_ns = RETRY_NS;

    int code = followers_begin(cli, unfinished);
    for (unsigned rounds = 0; code == EXIT_OK && rounds < SINGLE_ROUNDS_MAX && follower_step(NULL) && !backup.has_point;
         rounds++)
        followers_maintain();
    if (code == EXIT_OK && backup.final == 0 && (!backup.has_point || backup.source != SOURCE_SHARDS))
        code = cli_fail(cli, EXIT_FAILED, cli->command->name, "run the command again", "no restore point was made");

    /* One more copy reports to the members that a restorable backup now exists. */
    if (code == EXIT_OK && backup.final == 0) (void)followers_copy_logs();
    code = followers_end(code);

    if (code == EXIT_OK && (rename(unfinished, directory) != 0 || storage_name_flush(disk_posix(), directory) != 0))
        code = cli_fail(cli, EXIT_FAILED, cli->command->name, "check the disk", "%s: cannot be written: %s", directory,
                        strerror(errno));
    if (code == EXIT_OK) backup_point_show(cli, directory, &backup.point, NULL);
    return code;
}

static const struct cli_flag follow_flags[] = {
    [FOLLOW_EVERY] = {"every", "TIME", "interval between copies of new log entries; default: 1s"},
    [FOLLOW_BASE_EVERY] = {"base-every", "TIME", "interval between base backups; default: 1d"},
    [FOLLOW_BASE_AFTER] =
        {"base-after", "SIZE",
         "also take a base backup after this much log, or four times the base size if that is more; default: 1GiB"},
    [FOLLOW_KEEP] = {"keep", "TIME",
                     "retention period: how far back you can restore; default: the last one of DIR, but at least 7d"},
    {NULL, NULL, NULL},
};

const struct command command_backup_follow = {
    .name = "backup follow",
    .group = HELP_GROUP_BACKUP,
    .words = "DIR",
    .text = "back up a running cluster continuously to a directory",
    .details = "Copies a member's snapshot to DIR as a base backup, and then streams the log, which enables "
               "point-in-time recovery. You need the \"backup\" permission.\n"
               "  lockstep backup follow /backup --from 10.0.0.2:7401 --keep 30d\n"
               "The backup resumes after a failover or a restart. If the members have already compacted the next "
               "entries, it waits up to --timeout for any that are down, then reports the gap and takes a new base "
               "backup. Only files that end in .new ever change, "
               "and no two hosts use a name for different contents, so you can copy DIR with any tool.\n"
               "DIR remembers a --keep beyond 7d, so only that flag shortens the retention period.\n"
               "With shards, DIR holds all shards, and each round adds a consistent restore point without blocking "
               "clients.\n"
               "On SIGTERM or Ctrl-C, the command copies the log one last time and exits.\n"
               "Exit status:\n"
               "  0  the final copy succeeded\n"
               "  3  the final copy failed, because the cluster has no leader\n"
               "  4  the final copy failed, because the cluster is unreachable\n"
               "  5  DIR is in use, or contains another cluster's backup\n"
               "  7  the cluster has lost entries that DIR contains\n",
    .talks = true,
    .reads_from = true,
    .timeout = "10s for each request",
    .flags = follow_flags,
    .run = backup_follow_run,
};

/* --- list --- */

static Output__RestorePoint *output_restore_point(const struct entry_base *end)
{
    return OUTPUT(RestorePoint, .position = end->next_position - 1, .time_ns = end->time_ns);
}

static void range_show(Output__Incarnation *output, const struct archive_range *range, bool follows_gap)
{
    if (output != NULL) {
        OUTPUT_ADD(output, ranges,
                   OUTPUT(RestoreRange, .from = output_restore_point(&range->from),
                          .to = output_restore_point(&range->to), .bases = range->bases, .log_files = range->logs));
        return;
    }

    if (follows_gap) puts("  GAP");
    printf("  from  position %-12" PRIu64 " %s\n", range->from.next_position - 1,
           range->from.index != 0 ? offline_time(range->from.time_ns) : "the bootstrap");
    printf("  to    position %-12" PRIu64 " %s  %zu base%s, %zu log file%s\n", range->to.next_position - 1,
           range->to.index != 0 ? offline_time(range->to.time_ns) : "the bootstrap", range->bases,
           range->bases == 1 ? "" : "s", range->logs, range->logs == 1 ? "" : "s");
}

/* Show the restorable ranges of one incarnation: in `all` for JSON, or as text if `all` is NULL. Returns ENOTFOUND
 * without output if the directory has no backup files. */
static int archive_show(Output__Incarnations *all, const char *folder, char why[BACKUP_WHY_BYTES])
{
    struct archive archive;
    struct buffer ranges = {0};
    int rc = archive_load(&archive, disk_posix(), folder, why, BACKUP_WHY_BYTES);
    if (rc == 0 && buffer_count(&archive.bases) + buffer_count(&archive.logs) == 0) rc = LOCKSTEP_ENOTFOUND;
    if (rc == 0) rc = archive_ranges(&archive, &ranges, why, BACKUP_WHY_BYTES);
    if (rc == 0) {
        const struct archive_range *range = ARCHIVE_ITEMS(struct archive_range, ranges);
        const struct archive_log *logs = ARCHIVE_ITEMS(struct archive_log, archive.logs);
        size_t count = ARCHIVE_COUNT(struct archive_range, ranges);
        size_t log_count = ARCHIVE_COUNT(struct archive_log, archive.logs);

        /* Log files beyond the last range cannot be restored. */
        bool lacks_base = count == 0 || (log_count > 0 && logs[log_count - 1].last > range[count - 1].to.index);

        Output__Incarnation *output =
            all != NULL ? OUTPUT(Incarnation, .folder = folder, .newest_log_lacks_base = lacks_base) : NULL;
        if (all != NULL)
            OUTPUT_ADD(all, incarnations, output);
        else
            puts(folder);
        for (size_t i = 0; i < count; i++) range_show(output, &range[i], i > 0);
        if (all == NULL && lacks_base)
            puts(count > 0 ? "  GAP: the later log files are corrupt, or have no base yet" : "  no base yet");
    }

    buffer_close(&ranges);
    archive_close(&archive);
    return rc;
}

/* Show every incarnation in the directory, and add their number to *shown. A directory without such subdirectories
 * is treated as a single incarnation. */
static int archives_show(Output__Incarnations *output, const char *directory, size_t *shown, char why[BACKUP_WHY_BYTES])
{
    struct buffer folders;
    int rc = backup_order_list(disk_posix(), directory, ORDER_NEWEST, &folders, why, BACKUP_WHY_BYTES);
    const size_t count = ARCHIVE_COUNT(struct order_item, folders);
    for (size_t i = 0; rc == 0 && (i < count || i == 0); i++) {
        const char *path = count > 0 ? ARCHIVE_ITEMS(struct order_item, folders)[i].folder.path.text : directory;
        rc = archive_show(output, path, why);
        if (rc == 0) (*shown)++;
        if (rc == LOCKSTEP_ENOTFOUND) rc = 0;
    }
    buffer_close(&folders);
    return rc;
}

static bool points_count(void *context, const struct restore_point *point)
{
    Output__Incarnations *all = context;
    if (point->count == 0) return true;

    const bool is_first = all->restore_points++ == 0;
    all->first_point_ns = is_first ? point->time_ns : MIN(all->first_point_ns, point->time_ns);
    all->last_point_ns = MAX(all->last_point_ns, point->time_ns);
    return true;
}

int backup_list_run(const struct cli *cli)
{
    char why[BACKUP_WHY_BYTES];
    struct stat info;
    size_t shown = 0;
    if (stat(cli->words[0], &info) != 0 || !S_ISDIR(info.st_mode))
        return cli_fail(
            cli, EXIT_FAILED, cli->words[0],
            "name a directory that 'lockstep backup follow' has written; 'lockstep backup verify' shows a file",
            "cannot be read as a directory");

    Output__Incarnations *all = OUTPUT(Incarnations, .n_incarnations = 0), *output = cli->json ? all : NULL;
    int rc = points_read(disk_posix(), cli->words[0], points_count, all, why, sizeof why);
    const bool has_shards = rc != LOCKSTEP_ENOTFOUND;
    if (rc == LOCKSTEP_ECORRUPT) cli_complain(cli->command->name, why, NULL);
    if (rc == LOCKSTEP_ENOTFOUND || rc == LOCKSTEP_ECORRUPT) rc = 0;

    for (uint32_t shard = 1; rc == 0 && shard <= (has_shards ? SHARDS_MAX : 1); shard++) {
        const struct archive_path folder = points_shard_folder(cli->words[0], shard);
        if (path_may_exist(folder.text)) rc = archives_show(output, folder.text, &shown, why);
    }

    if (output != NULL)
        output_print(output);
    else if (has_shards && all->restore_points == 0)
        puts("no restore point of all shards yet");
    else if (has_shards)
        printf("restore points of all shards: %s, from %s to %s\n", show_count(all->restore_points),
               offline_time(all->first_point_ns), offline_time(all->last_point_ns));
    fflush(stdout);

    if (rc != 0) {
        cli_complain(cli->command->name, why, NULL);
        return offline_exit_of(rc);
    }
    if (shown == 0) {
        cli_complain(cli->words[0], "has no continuous backup", "create one with 'lockstep backup follow'");
        return EXIT_FAILED;
    }
    return EXIT_OK;
}
