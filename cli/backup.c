/* SPDX-License-Identifier: Apache-2.0 */
/* backup.c - `lockstep backup create | verify | restore`: writes all that a cluster has committed to a file, and
 * starts a new cluster from that file. */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "cli/backup_replay.h"
#include "cli/kit/guest.h"
#include "cli/offline.h"
#include "lockstep/errors.h"
#include "storage/backup.h"

/* Backups of versions without lives have the cluster id only in the birth record. */
static uint64_t backup_cluster_id(const struct backup_summary *s)
{
    uint64_t id = s->configuration.configuration.cluster_id;
    return id != 0 ? id : s->head.birth.cluster_id;
}

static void backup_summary_show(const struct cli *cli, struct json *json, const char *file,
                                const struct backup_summary *s)
{
    const struct backup_head *head = &s->head;
    const struct configuration *members = &s->configuration.configuration;
    if (cli->json) {
        json_text(json, "file", file);
        json_number(json, "format", head->version);
        json_number(json, "made_ns", head->made_ns);
        json_text(json, "node", head->node);
        json_id(json, "member_id", head->member_id);
        json_text(json, "cluster", head->birth.cluster);
        json_id(json, "cluster_id", backup_cluster_id(s));
        json_text(json, "machine", head->birth.machine);
        json_text(json, "durability", offline_level_name(head->birth.configuration.level));
        json_number(json, "snapshot", head->snapshot.base.index);
        json_number(json, "snapshot_bytes", head->snapshot.bytes);
        json_number(json, "last", head->last);
        json_number(json, "last_term", s->base.term);
        json_number(json, "last_time_ns", s->base.time_ns);
        json_number(json, "blocks", s->blocks);
        json_number(json, "bytes", s->bytes);
        offline_machine(json, members, &s->versions);
        json_array(json, "members");
        for (uint32_t i = 0; i < members->member_count; i++) json_text(json, NULL, members->members[i].name);
        json_end(json);
        return;
    }
    printf("%s: cluster %s, id %016" PRIx64 ", machine %s\n", file, head->birth.cluster, backup_cluster_id(s),
           head->birth.machine);
    printf("made      %s, from %s\n", offline_time(head->made_ns), head->node);
    printf("holds     all committed blocks up to %" PRIu64 ", %s\n", head->last, offline_time(s->base.time_ns));
    if (head->snapshot.base.index != 0)
        printf("          a snapshot of block %" PRIu64 ", %s, and the %" PRIu64 " blocks behind it\n",
               head->snapshot.base.index, show_bytes(head->snapshot.bytes), s->blocks);
    else
        printf("          the whole log, %" PRIu64 " blocks\n", s->blocks);
    offline_machine(NULL, members, &s->versions);
    printf("members  ");
    for (uint32_t i = 0; i < members->member_count; i++) printf(" %s", members->members[i].name);
    printf("\nsize      %s\n", show_bytes(s->bytes));
}

/* --- create ----------------------------------------------------------------------------------------------------------- */

enum { CREATE_JOURNAL, CREATE_TO, CREATE_MARK };

/* The mark is always a new file, so that root follows no link in a directory of the node's user. */
static bool backup_mark(const char *directory)
{
    char path[4096 + sizeof BACKUP_MARK];
    snprintf(path, sizeof path, "%s/" BACKUP_MARK, directory);
    if (unlink(path) != 0 && errno != ENOENT) return false;
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0644);
    return fd >= 0 && close(fd) == 0;
}

static int create_run(struct cli *cli)
{
    struct inspection *inspection;
    const char *path = cli->values[CREATE_TO];
    if (path == NULL) return cli_fail(cli, EXIT_USAGE, "backup create", "give --to FILE", "--to is missing");
    int code = offline_open(cli, cli->words[0], cli->values[CREATE_JOURNAL], &inspection);
    if (code != EXIT_OK) return code;
    struct timespec now;
    static struct backup_summary summary;
    char why[1024];
    clock_gettime(CLOCK_REALTIME, &now);
    uint64_t now_ns = (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
    int rc = backup_create(inspection, disk_posix(), path, now_ns, &summary, why, sizeof why);
    inspect_close(inspection);
    if (rc != 0) return offline_fail(cli, rc, why);
    if (cli->values[CREATE_MARK] != NULL && !backup_mark(cli->words[0]))
        return cli_fail(cli, EXIT_FAILED, cli->words[0], "make the directory writable, or leave --mark out",
                        "the backup is complete, but its mark cannot be written: %s", strerror(errno));
    struct json json = json_to(stdout);
    if (cli->json) json_object(&json, NULL);
    backup_summary_show(cli, &json, path, &summary);
    if (cli->json) json_end(&json);
    return EXIT_OK;
}

/* --- verify ----------------------------------------------------------------------------------------------------------- */

enum { VERIFY_RESTORE, VERIFY_PATIENCE };

static void backup_replay_show(struct json *json, const struct backup_head *head, const struct backup_replay *replay)
{
    char hash[40] = "";
    if (replay->hash.high != 0 || replay->hash.low != 0)
        snprintf(hash, sizeof hash, "%016" PRIx64 "%016" PRIx64, replay->hash.high, replay->hash.low);
    if (json != NULL) {
        json_object(json, "restored");
        json_bool(json, "hash_compared", replay->compared_hash);
        json_number(json, "commands", replay->commands);
        json_number(json, "skipped", replay->skipped);
        json_number(json, "versions", replay->versions);
        json_text(json, "state_hash", hash);
        json_end(json);
        return;
    }
    if (head->snapshot.base.index != 0)
        printf("restored  the machine has read the whole snapshot, %s\n",
               replay->compared_hash ? "and has the hash() that the snapshot names"
                                     : "but no hash() could be compared");
    printf("applied   %" PRIu64 " commands of the log, %" PRIu64 " of them skipped, by %u version%s%s%s\n",
           replay->commands, replay->skipped, replay->versions, replay->versions == 1 ? "" : "s",
           hash[0] != 0 ? "; final hash() " : "", hash);
}

static int backup_verify_run(struct cli *cli)
{
    static struct backup_summary summary;
    const char *path = cli->words[0];
    char why[1024];
    bool restores = cli->values[VERIFY_RESTORE] != NULL;
    struct backup_replay replay;
    uint64_t offset = 0, patience_ns = LOCKSTEP_SECONDS(30);
    if (cli_duration(cli, VERIFY_PATIENCE, PATIENCE_NS_MIN, PATIENCE_NS_MAX, &patience_ns) != EXIT_OK)
        return EXIT_USAGE;
    int rc = backup_read_file(disk_posix(), path, NULL, &summary, &offset, why, sizeof why);
    if (rc == 0 && restores) rc = backup_replay(path, patience_ns, &replay, why, sizeof why);
    if (rc != 0) {
        if (!cli->json) return cli_fail(cli, offline_exit_of(rc), path, "", "%s", why);
        struct json json = json_to(stdout);
        json_object(&json, NULL);
        json_text(&json, "error", cli_error_name(rc));
        json_text(&json, "file", path);
        json_number(&json, "offset", offset);
        json_text(&json, "text", why);
        json_signed(&json, "exit", offline_exit_of(rc));
        json_end(&json);
        return offline_exit_of(rc);
    }
    struct json json = json_to(stdout);
    if (cli->json) json_object(&json, NULL);
    backup_summary_show(cli, &json, path, &summary);
    if (!cli->json) printf("whole     every byte was checked\n");
    if (restores)
        backup_replay_show(cli->json ? &json : NULL, &summary.head, &replay);
    else if (!cli->json)
        printf("not tried whether the machine starts from it; --restore tries that, and runs the backup's code\n");
    if (cli->json) json_end(&json);
    return EXIT_OK;
}

/* --- restore ---------------------------------------------------------------------------------------------------------- */

enum { RESTORE_CONFIG, RESTORE_NODE };

static int restore_run(struct cli *cli)
{
    static struct server_options server;
    static struct backup_summary summary;
    struct epoch_options options;
    struct epoch_result result;
    const char *config = cli->values[RESTORE_CONFIG] != NULL ? cli->values[RESTORE_CONFIG] : "lockstep.toml";
    char why[1024];
    int code = offline_epoch(cli, config, cli->values[RESTORE_NODE], &server, &options);
    if (code != EXIT_OK) return code;
    int rc = epoch_restore(&options, cli->words[0], &summary, &result, why, sizeof why);
    if (rc != 0) return offline_fail(cli, rc, why);
    struct json json = json_to(stdout);
    if (cli->json) {
        json_object(&json, NULL);
        json_text(&json, "directory", options.storage.directory);
        json_text(&json, "node", options.node);
        json_id(&json, "member_id", result.member_id);
        json_text(&json, "cluster", result.birth.cluster);
        json_id(&json, "cluster_id", result.configuration.configuration.cluster_id);
        json_id(&json, "old_cluster_id", backup_cluster_id(&summary));
        json_number(&json, "last", result.last.index);
    } else {
        printf("%s: restored from %s: all that was committed up to block %" PRIu64 ", %s\n", options.storage.directory,
               cli->words[0], summary.head.last, offline_time(summary.base.time_ns));
        printf("cluster %s begins again as %016" PRIx64 " (it was %016" PRIx64
               "), with %s alone; members of the old one are refused\n",
               result.birth.cluster, result.configuration.configuration.cluster_id, backup_cluster_id(&summary),
               options.node);
    }
    offline_epoch_next(cli, &json, &server, config);
    if (cli->json) json_end(&json);
    return EXIT_OK;
}

static const struct cli_flag create_flags[] = {
    [CREATE_JOURNAL] = {OFFLINE_JOURNAL_FLAG},
    [CREATE_TO] = {"to", "FILE", "the backup; it is not there yet"},
    [CREATE_MARK] = {"mark", NULL, "as an exception, write to DIR: the time, for the node's metrics"},
    {NULL, NULL, NULL},
};

static const struct cli_flag verify_flags[] = {
    [VERIFY_RESTORE] = {"restore", NULL, "also restore the snapshot and apply the log; runs the backup's code"},
    [VERIFY_PATIENCE] = {"patience", "TIME", "with --restore: a longer call counts as hanging; else 30s"},
    {NULL, NULL, NULL},
};

static const struct cli_flag restore_flags[] = {
    [RESTORE_CONFIG] = {"config", "FILE", "of the new cluster; lockstep.toml if not given"},
    [RESTORE_NODE] = {"node", "NAME", "its first node, whose data directory is made; else LOCKSTEP_NODE"},
    {NULL, NULL, NULL},
};

const struct command command_backup_create = {
    .name = "backup create",
    .words = "DIR",
    .words_min = 1,
    .words_max = 1,
    .text = "put what a stopped node holds as committed into one file",
    .details =
        "Snapshot, blocks and the machine's files, checked as they are read, with checksums of their own. The others\n"
        "go on meanwhile: stop a follower. The file appears when it is complete and durable.\n" OFFLINE_DETAILS "\n"
        "  lockstep backup create data/n3 --to /backup/demo-2026-11-21\n",
    .flags = create_flags,
    .run = create_run,
};

const struct command command_backup_verify = {
    .name = "backup verify",
    .words = "FILE",
    .words_min = 1,
    .words_max = 1,
    .text = "check every byte of a backup, and say what it holds",
    .details =
        "With --restore, the machine in the backup runs in a child process, with your rights and with the memory\n"
        "that its state needs. It restores the snapshot, must have the snapshot's hash(), and applies the log\n"
        "with its upgrades and skipped commands. Nothing is written.\n"
        "Exit: 7 damaged, with the place, or the machine fails; 1 of another version, or it cannot be read.\n\n"
        "  lockstep backup verify --restore /backup/demo-2026-11-21\n",
    .flags = verify_flags,
    .run = backup_verify_run,
};

const struct command command_backup_restore = {
    .name = "backup restore",
    .words = "FILE",
    .words_min = 1,
    .words_max = 1,
    .text = "begin a cluster again from a backup, with one node",
    .details = "Makes the node's data directory, which must be new or empty. The cluster gets a new id, so that no "
               "node of the old\n"
               "one is listened to any more; the others are added to it with empty directories.\n"
               "Exit: 5 the directory holds a node's files, 7 the backup is damaged: nothing was made.\n\n"
               "  lockstep backup restore demo-2026-11-21 --config lockstep.toml --node n1\n",
    .flags = restore_flags,
    .run = restore_run,
};
