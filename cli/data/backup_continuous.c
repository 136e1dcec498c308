/* SPDX-License-Identifier: Apache-2.0 */
/* backup_continuous.c - `lockstep backup follow | list`: keeps a continuous backup, and shows what it can restore. */
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <sys/param.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/data/backup_client.h"
#include "cli/data/offline.h"
#include "lockstep/machine.h"
#include "storage/backup/follow.h"

/* --- follow --- */

enum { FOLLOW_EVERY, FOLLOW_BASE_EVERY, FOLLOW_BASE_AFTER, FOLLOW_KEEP };
enum { RETRY_NS = 200000000, REMIND_S = 60 };

struct follower {
    const struct cli *cli;
    struct backup_follow *follow;
    struct backup_link for_log, for_bases;
    int signals;
    uint64_t every_ns, due_ns;
    uint64_t complained_ns[2]; /* about the log, and about a base; 0 = it works */
    bool has_begun, stops;
    int final; /* the error that ends the process */
    char why[BACKUP_WHY_BYTES];
};

static void follower_say(const struct follower *f, const char *level, const char *event, const char *text)
{
    if (!f->cli->json) {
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
    follower_say(context, event == FOLLOW_GAP || event == FOLLOW_CORRUPT ? "warn" : "info", names[event], text);
}

/* Tell of a failure once a minute, and of its end. */
static void follower_judge(struct follower *f, bool is_base, int error, const char *why)
{
    char text[BACKUP_WHY_BYTES + 64] = "";
    uint64_t *complained_ns = &f->complained_ns[is_base], now_ns = cli_now_ns();
    if (error == 0 ? *complained_ns == 0 : *complained_ns != 0 && now_ns < *complained_ns + LOCKSTEP_SECONDS(REMIND_S))
        return;
    *complained_ns = error != 0 ? now_ns : 0;
    if (error != 0)
        text_append(text, sizeof text, "%s is not copied, and is tried again: %s", is_base ? "a base" : "the log", why);
    if (error != 0 || !is_base)
        follower_say(f, error != 0 ? "warn" : "info", error != 0 ? "stalls" : "resumes",
                     error != 0 ? text : "the log is copied again");
}

/* Copy the log if that is due. Returns whether the process goes on. */
static bool follower_step(void *context)
{
    struct follower *f = context;
    struct signalfd_siginfo signal;
    uint64_t now_ns = cli_now_ns();
    if (f->stops) return false;
    while (read(f->signals, &signal, sizeof signal) == sizeof signal)
        f->stops |= signal.ssi_signo == SIGINT || signal.ssi_signo == SIGTERM;
    if (now_ns < f->due_ns && !f->stops) return true;
    int rc = backup_follow_log(f->follow, f->why, sizeof f->why);
    /* The pause leaves time for a base, however long the log takes. */
    f->due_ns = rc == 0 ? MAX(now_ns + f->every_ns, cli_now_ns() + f->every_ns / 4) : cli_now_ns() + RETRY_NS;
    /* A wrong certificate or a missing permission is told at once. Later it may be a mistake that is soon fixed. */
    bool is_refused = !f->has_begun && (rc == LOCKSTEP_EDENIED || rc == LOCKSTEP_EHANDSHAKE);
    f->has_begun |= rc == 0;
    if (is_refused || f->stops || rc == LOCKSTEP_EEXIST || rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EVERSION)
        f->final = rc;
    if (f->final == 0) follower_judge(f, false, rc, f->why);
    f->stops |= f->final != 0;
    return !f->stops;
}

static int follower_loop(struct follower *f)
{
    char why[BACKUP_WHY_BYTES];
    while (follower_step(f)) {
        int rc = f->complained_ns[0] != 0 && f->for_log.has_failed ? 0 : backup_follow_tend(f->follow, why, sizeof why);
        if (f->stops) break;
        follower_judge(f, true, rc, why);
        uint64_t now_ns = cli_now_ns();
        if (now_ns < f->due_ns)
            (void)poll(&(struct pollfd){f->signals, POLLIN, 0}, 1, (int)((f->due_ns - now_ns) / 1000000 + 1));
    }
    if (f->final != 0) return backup_link_fail(&f->for_log, f->final, f->why);
    if (backup_follow_is_whole(f->follow)) return EXIT_OK;
    return cli_fail(f->cli, EXIT_FAILED, f->cli->command->name, "start it again, and wait for the base",
                    "stopped without a base, so the newest log cannot be restored");
}

static int backup_follow_run(struct cli *cli)
{
    static struct follower f;
    const uint64_t day_ns = LOCKSTEP_SECONDS(86400);
    struct follow_options options = {.disk = disk_posix(),
                                     .directory = cli->words[0],
                                     .for_log = &f.for_log.face,
                                     .for_bases = &f.for_bases.face,
                                     .base_every_ns = day_ns,
                                     .keep_ns = 7 * day_ns,
                                     .base_after_bytes = UINT64_C(1) << 30,
                                     .context = &f,
                                     .tell = follower_on_event,
                                     .meanwhile = follower_step};
    f = (struct follower){.cli = cli, .every_ns = LOCKSTEP_SECONDS(1)};
    if (cli_duration(cli, FOLLOW_EVERY, LOCKSTEP_MILLISECONDS(50), LOCKSTEP_SECONDS(120), &f.every_ns) != EXIT_OK ||
        cli_duration(cli, FOLLOW_BASE_EVERY, LOCKSTEP_SECONDS(1), 365 * day_ns, &options.base_every_ns) != EXIT_OK ||
        cli_bytes(cli, FOLLOW_BASE_AFTER, 4096, UINT64_C(1) << 39, &options.base_after_bytes) != EXIT_OK ||
        cli_duration(cli, FOLLOW_KEEP, LOCKSTEP_SECONDS(1), 3650 * day_ns, &options.keep_ns) != EXIT_OK)
        return EXIT_USAGE;
    f.signals = cli_signals_open();
    if (f.signals < 0)
        return cli_fail(cli, EXIT_FAILED, cli->command->name, "raise the limit of open files", "signalfd() failed");
    int code = backup_link_open(&f.for_log, cli, false);
    if (code == EXIT_OK) code = backup_link_open(&f.for_bases, cli, false);
    f.for_log.is_quiet = f.for_bases.is_quiet = true;
    f.for_bases.meanwhile = follower_step;
    f.for_bases.context = &f;
    int rc = code == EXIT_OK ? backup_follow_open(&options, &f.follow, f.why, sizeof f.why) : 0;
    if (code == EXIT_OK) code = rc == 0 ? follower_loop(&f) : offline_fail(cli, rc, f.why);
    backup_follow_close(f.follow);
    backup_link_close(&f.for_bases);
    backup_link_close(&f.for_log);
    close(f.signals);
    return code;
}

static const struct cli_flag follow_flags[] = {
    [FOLLOW_EVERY] = {"every", "TIME", "write the new log entries to a file this often; default: 1s"},
    [FOLLOW_BASE_EVERY] = {"base-every", "TIME", "fetch a new base backup this often; default: 1d"},
    [FOLLOW_BASE_AFTER] = {"base-after", "SIZE",
                           "or after this much log, but at least four times the size of the base; default: 1GiB"},
    [FOLLOW_KEEP] = {"keep", "TIME", "how far back a restore can go; default: 7d"},
    {NULL, NULL, NULL},
};

const struct command command_backup_follow = {
    .name = "backup follow",
    .words = "DIR",
    .text = "keep a continuous backup of a running cluster in a folder",
    .details = "Copies a base backup, which is a member's snapshot, and then streams the log. It continues across "
               "failovers and its own restarts. If the members no longer have the next entries, it reports the gap "
               "and continues with a new base. A file never changes once it has its name, so any tool can copy DIR. "
               "Needs the permission \"backup\".\n"
               "It runs until SIGTERM or Ctrl-C, and then copies the log one last time; exit 0 means that this copy "
               "succeeded.\n"
               "Exit: 5 DIR is in use or has another cluster's backup; 7 the cluster has lost entries that DIR "
               "has.\n"
               "\n"
               "  lockstep backup follow /backup --from 10.0.0.2:7401 --keep 30d\n",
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

/* ENOTFOUND: the folder has no files of a backup, and nothing was printed. */
static int archive_show(Output__Incarnations *all, const char *folder, char why[BACKUP_WHY_BYTES])
{
    struct archive archive;
    struct buffer ranges = {0};
    archive_open(&archive, disk_posix(), folder);
    int rc = archive_load(&archive, why, BACKUP_WHY_BYTES);
    if (rc == 0 && buffer_count(&archive.bases) + buffer_count(&archive.logs) == 0) rc = LOCKSTEP_ENOTFOUND;
    if (rc == 0) rc = archive_ranges(&archive, &ranges, why, BACKUP_WHY_BYTES);
    if (rc == 0) {
        const struct archive_range *range = ARCHIVE_ITEMS(struct archive_range, ranges);
        size_t count = ARCHIVE_COUNT(struct archive_range, ranges),
               logs = ARCHIVE_COUNT(struct archive_log, archive.logs);
        bool lacks_base = count == 0 || (logs > 0 && ARCHIVE_ITEMS(struct archive_log, archive.logs)[logs - 1].last >
                                                         range[count - 1].to.index);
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

int backup_list_run(const struct cli *cli)
{
    char why[BACKUP_WHY_BYTES];
    struct buffer folders;
    size_t shown = 0;
    int rc = archive_folders(disk_posix(), cli->words[0], &folders, why, sizeof why);
    if (rc != 0) {
        buffer_close(&folders);
        return cli_fail(
            cli, EXIT_FAILED, cli->words[0],
            "name a folder that 'lockstep backup follow' has written; 'lockstep backup verify' shows a file",
            "cannot be read as a folder");
    }
    Output__Incarnations *output = cli->json ? OUTPUT(Incarnations, .n_incarnations = 0) : NULL;
    size_t count = ARCHIVE_COUNT(struct archive_folder, folders);
    for (size_t i = 0; rc == 0 && (i < count || i == 0); i++) {
        rc = archive_show(output,
                          count > 0 ? ARCHIVE_ITEMS(struct archive_folder, folders)[i].path.text : cli->words[0], why);
        shown += rc == 0;
        if (rc == LOCKSTEP_ENOTFOUND) rc = 0;
    }
    buffer_close(&folders);
    if (output != NULL) output_print(output);
    fflush(stdout);
    if (rc != 0) cli_complain(cli->command->name, why, NULL);
    if (rc == 0 && shown == 0)
        cli_complain(cli->words[0], "has no continuous backup", "'lockstep backup follow' makes one");
    return rc != 0 ? offline_exit_of(rc) : shown > 0 ? EXIT_OK : EXIT_FAILED;
}
