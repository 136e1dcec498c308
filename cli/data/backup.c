/* SPDX-License-Identifier: Apache-2.0 */
/* backup.c - `lockstep backup create | verify | restore`: writes a cluster's committed data to a file, checks such a
 * backup, and starts a new cluster from it.
 *
 * This file handles arguments and output, and storage/backup implements the formats. The input of `verify` and
 * `restore` is a single file, the directory of a continuous backup, or a sharded backup. A sharded backup has
 * *restore points*, each of which names one consistent log position per shard.
 *
 * struct backup_input reduces all three forms to a list of *parts*, one per cluster. For each part, a *plan* selects
 * the snapshot and the log files that lead to the requested position. */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/temporary.h"
#include "cli/data/backup_client.h"
#include "cli/data/backup_points.h"
#include "kit/replay/backup_replay.h"
#include "cli/kit/plugin_argument.h"
#include "cli/data/offline.h"
#include "lockstep/errors.h"
#include "server/node/common/hashes_file.h"
#include "statemachine/runner/loader/elf_file.h"

static Output__Backup *output_backup(const char *file, const struct backup_summary *s)
{
    const struct backup_head *head = &s->head;
    const struct configuration *members = &s->configuration.configuration;
    Output__Backup *ret = OUTPUT(
        Backup, .file = file, .format = head->version, .made_ns = head->made_ns, .node = head->node,
        .member_id = head->member_id, .cluster = head->bootstrap.cluster, .cluster_id = members->cluster_id,
        .machine = head->bootstrap.machine, .durability = offline_level_name(head->bootstrap.configuration.level),
        .snapshot = head->snapshot.base.index, .snapshot_bytes = head->snapshot.bytes, .last = head->last,
        .last_position = s->base.next_position - 1, .last_term = s->base.term, .last_time_ns = s->base.time_ns,
        .pairs = lsm_totals_sum(&head->pairs).count, .pairs_bytes = backup_head_pairs_bytes(head),
        .entries = s->entries, .bytes = s->bytes, .versions = output_machine(members, &s->versions));
    for (uint32_t i = 0; i < members->member_count; i++) OUTPUT_ADD(ret, members, members->members[i].name);
    return ret;
}

static void backup_summary_show(const char *file, const struct backup_summary *s)
{
    const struct backup_head *head = &s->head;
    const struct configuration *members = &s->configuration.configuration;
    printf("%s: cluster %s, id %016" PRIx64 ", machine %s\n", file, head->bootstrap.cluster, members->cluster_id,
           head->bootstrap.machine);
    printf("made      %s, from %s\n", offline_time(head->made_ns), head->node);
    printf("holds     committed entries up to %" PRIu64 ", position %" PRIu64 ", %s\n", head->last,
           s->base.next_position - 1, offline_time(s->base.time_ns));
    if (head->snapshot.base.index != 0)
        printf("          a snapshot of entry %" PRIu64 ", %s, and the %" PRIu64 " entries after it\n",
               head->snapshot.base.index, show_bytes(head->snapshot.bytes), s->entries);
    else
        printf("          the whole log, %" PRIu64 " entries\n", s->entries);
    if (head->has_pairs)
        printf("          the snapshot's %s keys and their values, %s\n",
               show_count(lsm_totals_sum(&head->pairs).count), show_bytes(backup_head_pairs_bytes(head)));

    offline_show_machine(members, &s->versions);
    printf("members  ");
    for (uint32_t i = 0; i < members->member_count; i++) printf(" %s", members->members[i].name);
    printf("\nsize      %s\n", show_bytes(s->bytes));
}

/* --- create ------------------------------------------------------------------------------------------------------- */

enum { CREATE_TO, CREATE_STALE, CREATE_ALONE, CREATE_JOURNAL };

/* Why the directory has lost the newest part of its log; NULL = it has not. */
static const char *create_tail_loss(const struct inspect_view *v)
{
    if (v->truncated) return "this node's journal was truncated";
    if (v->power_lost) return "this node's host crashed, and durability \"os\" does not flush the journal";
    return NULL;
}

/* Whether a client may have had a reply to an entry after the commit index. That is not so for a new leader's empty
 * entry, which even a clean shutdown can leave there. */
static bool create_tail_has_commands(struct inspection *inspection)
{
    const struct inspect_view *v = inspect_view(inspection);
    for (raft_index index = v->commit + 1; index <= v->last; index++) {
        const uint8_t *entry;
        struct entry_header header;
        if (inspect_entry(inspection, index, &entry, &header, NULL, NULL) != 0) return true;
        if (header.type == ENTRY_COMMANDS || header.type == ENTRY_CONFIGURATION) return true;
    }
    return false;
}

/* Reject a directory whose backup may lack commands that were acknowledged through this node. Returns the exit code. */
static int create_check_complete(const struct cli *cli, struct inspection *inspection)
{
    const struct inspect_view *v = inspect_view(inspection);
    const char *loss = create_tail_loss(v);
    if (loss != NULL)
        return cli_fail(cli, EXIT_DIVERGED, cli->command->name,
                        "make the backup from another node; if none is left, add --stale to back up what remains",
                        "%s, so acknowledged commands may be lost", loss);
    if (!create_tail_has_commands(inspection)) return EXIT_OK;

    /* One member cannot tell whether the entries after its commit index were acknowledged or replaced. A backup holds
     * only committed entries, so the decision to keep them is left to `recover`. */
    return cli_fail(cli, EXIT_REFUSED, cli->command->name,
                    "back up the running cluster instead; if it is lost, run 'lockstep recover' first, which keeps "
                    "these entries, or add --stale to leave them out",
                    "entries %" PRIu64 "..%" PRIu64
                    " may hold acknowledged commands, but this node does not know whether they were committed",
                    v->commit + 1, v->last);
}

/* What a backup of a stopped node lacks. */
struct backup_omissions {
    uint64_t entries;   /* that the directory has */
    bool has_lost_tail; /* the directory itself has lost an unknown number of entries */
};

/* Back up the data directory of a stopped node. */
static int create_offline(const struct cli *cli, const struct backup_target *target, struct backup_summary *ret,
                          struct backup_omissions *ret_omissions)
{
    struct inspection *inspection;
    char why[BACKUP_WHY_BYTES];
    int code = offline_open(cli, cli->words[0], cli->values[CREATE_JOURNAL], &inspection);
    if (code == EXIT_REFUSED) fputs("  or omit the directory to back up the running cluster\n", stderr);
    if (code != EXIT_OK) return code;

    const int unreadable = node_hashes_file_check(disk_posix(), cli->words[0], why, sizeof why);
    if (unreadable != 0) {
        inspect_close(inspection);
        return offline_fail(cli, unreadable, why);
    }

    /* A diverged replica's snapshot may be wrong, so a running node rejects a backup, too (D2). */
    const struct inspect_view *v = inspect_view(inspection);
    const raft_index diverged_at = offline_diverged_at(cli->words[0], v);
    if (diverged_at != 0) {
        inspect_close(inspection);
        return cli_fail(cli, EXIT_DIVERGED, cli->command->name,
                        "make the backup from another node; if none is left, delete the file 'hashes' in the "
                        "directory to accept this state",
                        "this replica's state differed from the majority's at entry %" PRIu64
                        ", so its snapshot may be wrong",
                        diverged_at);
    }

    if (cli->values[CREATE_STALE] == NULL && inspect_is_salvageable(inspection))
        code = create_check_complete(cli, inspection);
    if (code != EXIT_OK) {
        inspect_close(inspection);
        return code;
    }

    const char *loss = create_tail_loss(v);
    int rc = backup_create(inspection, target, cli_wall_ns(), show_replay_progress, ret, why, sizeof why);
    if (rc == 0 && create_tail_has_commands(inspection))
        fprintf(stderr,
                "warning: the backup leaves out entries %" PRIu64 "..%" PRIu64
                ", which may hold acknowledged commands\n",
                v->commit + 1, v->last);
    if (rc == 0 && loss != NULL)
        fprintf(stderr, "warning: %s: acknowledged commands after entry %" PRIu64 " may be lost\n", loss, v->last);
    if (rc == 0) *ret_omissions = (struct backup_omissions){v->last - v->commit, loss != NULL};

    inspect_close(inspection);
    return rc == 0 ? EXIT_OK : offline_fail(cli, rc, why);
}

/* Back up a running cluster through the Backup RPC. */
static int create_online(const struct cli *cli, const struct backup_target *target, struct backup_summary *ret)
{
    struct backup_link link;
    char why[BACKUP_WHY_BYTES];
    backup_link_prepare(&link, cli, isatty(STDERR_FILENO));
    int code = cli_connect(cli, &link.client);
    if (code != EXIT_OK) return code;

    struct backup_fetch fetch = {.client = &link.ops, .why = why, .why_capacity = sizeof why};
    int rc = backup_fetch_create(&fetch, cli->values[CREATE_STALE] != NULL, target, ret);
    backup_link_close(&link);

    if (rc == LOCKSTEP_EUNAVAILABLE && fetch.cluster_id == 0 && cli->values[CREATE_STALE] == NULL)
        return cli_fail(cli, EXIT_NOT_READY, cli->command->name,
                        "see 'lockstep status'; --stale backs up one member without a leader", "%s", why);
    return rc == 0 ? EXIT_OK : backup_link_fail(&link, rc, why);
}

static char unfinished_path[STORAGE_PATH_BYTES_MAX];

/* Remove the unfinished file, unless it belongs to another backup. Closing all descriptors releases the lock only if
 * this process holds it. */
static void create_on_signal(int number)
{
    closefrom(STDERR_FILENO + 1);
    const int fd = open(unfinished_path, O_RDWR | O_CLOEXEC);
    if (fd >= 0 && flock(fd, LOCK_EX | LOCK_NB) == 0) unlink(unfinished_path);

    signal(number, SIG_DFL);
    raise(number);
}

int backup_path_check(const struct cli *cli, const char *path)
{
    const char *what = cli->command->name;
    if (path == NULL) return cli_fail(cli, EXIT_USAGE, what, "give --to FILE", "--to is missing");

    /* In most commands --to names the cluster, so catch the mistake of passing an address as the file name. */
    const char *colon = strrchr(path, ':');
    uint64_t port;
    if (colon == NULL || strchr(path, '/') != NULL || !text_parse_u64(colon + 1, &port)) return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, what, "name the members with --from; for such a file, write ./ before its name",
                    "--to names the new file, but '%.60s' looks like an address", path);
}

static int create_run(struct cli *cli)
{
    static struct backup_summary summary;
    const char *path = cli->values[CREATE_TO], *what = cli->command->name;
    bool is_offline = cli->word_count > 0;

    int code = backup_path_check(cli, path);
    if (code != EXIT_OK) return code;
    if (is_offline && cli->to != NULL)
        return cli_fail(cli, EXIT_USAGE, what, "omit the directory", "--from is for a running cluster");
    if (!is_offline && cli->values[CREATE_JOURNAL] != NULL)
        return cli_fail(cli, EXIT_USAGE, what, "name its directory", "--journal is for a stopped node");

    const bool is_single_cluster = is_offline || cli->values[CREATE_STALE] != NULL || cli->values[CREATE_ALONE] != NULL;
    bool has_shards = false;
    if (!is_single_cluster) code = backup_ask_for_shards(cli, &has_shards);
    if (code != EXIT_OK) return code;
    if (has_shards && strcmp(path, "-") == 0)
        return cli_fail(cli, EXIT_USAGE, what, "name a new directory",
                        "the backup of shards is a directory, and cannot go to standard output");
    if (has_shards) return backup_create_of_shards(cli, path);

    struct backup_target target = {disk_posix(), path, NULL};
    if (strcmp(path, "-") == 0) {
        if (cli->terminal)
            return cli_fail(cli, EXIT_USAGE, what, "add a pipe, or name a file",
                            "a backup is not written to a terminal");
        /* Keep the real standard output for the backup, and redirect all other output to standard error. */
        target = (struct backup_target){NULL, "standard output", fdopen(fcntl(STDOUT_FILENO, F_DUPFD_CLOEXEC, 3), "w")};
        if (target.stream == NULL || dup2(STDERR_FILENO, STDOUT_FILENO) < 0)
            return cli_fail(cli, EXIT_FAILED, what, "name a file", "standard output cannot be used: %s",
                            strerror(errno));
    }

    /* Remove the partial file on a signal. Skip this if the path was truncated, because it could name another file. */
    if (target.stream == NULL &&
        snprintf(unfinished_path, sizeof unfinished_path, "%s.new", path) < (int)sizeof unfinished_path) {
        signal(SIGINT, create_on_signal);
        signal(SIGTERM, create_on_signal);
    }

    struct backup_omissions omissions = {0};
    code = is_offline ? create_offline(cli, &target, &summary, &omissions) : create_online(cli, &target, &summary);
    if (target.stream != NULL && fclose(target.stream) != 0 && code == EXIT_OK)
        code = cli_fail(cli, EXIT_FAILED, what, "check the disk", "standard output cannot be written: %s",
                        strerror(errno));
    if (code != EXIT_OK) return code;

    if (cli->json) {
        Output__Backup *output = output_backup(target.path, &summary);
        output->entries_left_out = omissions.entries;
        output->tail_lost = omissions.has_lost_tail;
        output_print(output);
    } else {
        backup_summary_show(target.path, &summary);
    }
    return EXIT_OK;
}

/* --- the backup that a command reads ------------------------------------------------------------------------------ */

#define BEFORE_FLAG                                                                                                    \
    "before", "POSITION|TIME", "stop just before that command, or before a time such as 2031-05-17T09:30:00Z"
#define UNTIL_FLAG "until", "POSITION|TIME", "like --before, but include that command or time"
#define SHARD_FLAG "shard", "N", "in a sharded backup, use only this shard's part of the restore point"
#define ALONE_FLAG "alone", NULL, "with --shard, use that shard's whole backup and ignore restore points"

/* The order of these flags, in each command that has them. */
enum { INPUT_BEFORE, INPUT_UNTIL, INPUT_SHARD, INPUT_ALONE };

int backup_point_read(const struct cli *cli, const char *what, const char *text, struct backup_until *ret)
{
    if (text_parse_u64(text, &ret->value))
        ret->kind = BACKUP_UNTIL_POSITION;
    else if (text_parse_time(text, &ret->value))
        ret->kind = BACKUP_UNTIL_TIME;
    else
        ret->kind = BACKUP_UNTIL_END;

    if (ret->kind != BACKUP_UNTIL_END || strcmp(text, "end") == 0) return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, what, "give a position, a time such as 2031-05-17T09:30:00Z, or the word end",
                    "'%.60s' is neither a position nor a time", text);
}

/* Parse --before as `machine replay` does, and return the last point that it includes. */
static int backup_before_read(const struct cli *cli, const char *text, struct backup_until *ret)
{
    int code = backup_point_read(cli, "--before", text, ret);
    if (code != EXIT_OK) return code;
    if (ret->kind == BACKUP_UNTIL_POSITION && ret->value == 0)
        return cli_fail(cli, EXIT_USAGE, "--before", "", "positions are counted from 1");

    if (ret->value > 0) ret->value--;
    return EXIT_OK;
}

/* Parse --until. A plain number is a log position, and anything else must be a time. */
static int backup_until_read(const struct cli *cli, const char *text, struct backup_until *ret)
{
    ret->kind = text_parse_u64(text, &ret->value) ? BACKUP_UNTIL_POSITION : BACKUP_UNTIL_TIME;
    if (ret->kind == BACKUP_UNTIL_POSITION) return EXIT_OK;
    if (text_parse_time(text, &ret->value)) {
        /* Times are printed rounded down to milliseconds. Cover the whole millisecond, so that a copied time
         * includes its command. */
        const char *dot = strchr(text, '.');
        if (dot != NULL && strspn(dot + 1, "0123456789") == 3) ret->value += 999999;
        return EXIT_OK;
    }

    return cli_fail(cli, EXIT_USAGE, "--until",
                    "give a position, or a time with its zone: 2031-05-17T09:30:00Z or 2031-05-17T11:30:00+02:00",
                    "'%.60s' is neither a position nor a time", text);
}

/* Find where to stop, from --before or --until. Without these flags, the whole backup is used. */
static int backup_end_read(const struct cli *cli, int flags, struct backup_until *ret)
{
    const char *before = cli->values[flags + INPUT_BEFORE];
    const char *until = cli->values[flags + INPUT_UNTIL];
    if (before != NULL && until != NULL)
        return cli_fail(cli, EXIT_USAGE, "--before", "omit one of them", "it cannot be combined with --until");

    *ret = (struct backup_until){BACKUP_UNTIL_END, 0};
    if (before != NULL) return backup_before_read(cli, before, ret);
    return until != NULL ? backup_until_read(cli, until, ret) : EXIT_OK;
}

/* A backup is read more than once, so standard input goes to a temporary file. Returns the path; NULL after printing
 * the error. */
static const char *backup_input_path(const struct cli *cli)
{
    static char path[STORAGE_PATH_BYTES_MAX], bytes[1 << 16];
    if (strcmp(cli->words[0], "-") != 0) return cli->words[0];

    int fd = cli_temporary_open(path);
    ssize_t count = fd >= 0 ? 1 : -1;
    while (count > 0 && (count = read(STDIN_FILENO, bytes, sizeof bytes)) > 0) {
        errno = ENOSPC; /* the cause of a short write */
        if (write(fd, bytes, (size_t)count) != count) count = -1;
    }
    if (count == 0) return path;

    (void)cli_fail(cli, EXIT_FAILED, cli->command->name, BACKUP_TEMPORARY_ADVICE,
                   "standard input cannot be copied to a temporary file: %s", strerror(errno));
    return NULL;
}

/* The backups of single clusters that a command reads: one, or those of a restore point. */
struct backup_input {
    struct backup_point chosen;
    const char *path;
    struct archive_path part; /* this member and the next three: as backup_input_select() has set them */
    struct archive_path all;  /* the directory with all incarnations of that shard */
    const char *name;         /* for display */
    struct backup_until until;
    bool is_whole;         /* no flag has limited the end */
    uint64_t first, count; /* in chosen.point.shards */
};

/* Select the backups to read. `flags` is the index of --before, which the other INPUT_ flags must follow. */
static int backup_input_open(const struct cli *cli, int flags, struct backup_input *in)
{
    const struct restore_point *point = &in->chosen.point;
    const bool is_alone = cli->values[flags + INPUT_ALONE] != NULL;
    uint64_t shard = 0;

    if (backup_end_read(cli, flags, &in->until) != EXIT_OK ||
        cli_number(cli, flags + INPUT_SHARD, 1, SHARDS_MAX, &shard) != EXIT_OK)
        return EXIT_USAGE;
    if (is_alone && shard == 0) return cli_fail(cli, EXIT_USAGE, "--alone", "give --shard N", "requires a shard");

    in->is_whole = in->until.kind == BACKUP_UNTIL_END;
    in->path = backup_input_path(cli);
    if (in->path == NULL) return EXIT_FAILED;

    in->all = in->part = points_shard_folder(in->path, is_alone ? (uint32_t)shard : 1);
    in->name = is_alone ? in->part.text : cli->words[0];
    in->count = 1;
    int code = is_alone ? EXIT_OK : backup_point_choose(cli, in->path, in->until, &in->chosen);
    if (code != EXIT_OK || is_alone || (point->count == 0 && shard <= 1)) return code;

    if (point->count != 0) backup_point_show(cli, in->path, point, in->chosen.ends);
    if (shard == 0) in->count = point->count;
    while (shard != 0 && in->first < point->count && point->shards[in->first].number != shard) in->first++;
    if (in->first < point->count) return EXIT_OK;
    return cli_fail(cli, EXIT_REFUSED, cli->command->name,
                    "that shard was added later or removed before, so keep its nodes stopped",
                    "%s has no shard %" PRIu64 " at that point", cli->words[0], shard);
}

/* Make the nth chosen shard the current part, up to its position in the restore point. Without a restore point,
 * backup_input_open() has already selected the only part. */
static void backup_input_select(struct backup_input *in, uint64_t nth)
{
    const struct point_shard *shard = &in->chosen.point.shards[in->first + nth];
    if (in->chosen.point.count == 0) return;
    in->part = backup_point_archive(in->path, shard);
    in->all = points_shard_folder(in->path, shard->number);
    in->name = in->part.text;
    in->until = (struct backup_until){BACKUP_UNTIL_POSITION, shard->position};
}

/* Open the plan for the current part, and print its warnings. Returns 0, or a LOCKSTEP_E* error with its text in
 * `why`. */
static int backup_input_plan(const struct cli *cli, const struct backup_input *in, struct backup_plan *plan,
                             char why[BACKUP_WHY_BYTES])
{
    const char *path = in->part.text;
    int rc = backup_plan_open(plan, disk_posix(), path, in->until, show_replay_progress, why, BACKUP_WHY_BYTES);

    /* The path of the temporary file means nothing to the user, so replace it in the error message. */
    if (rc != 0 && in->path != cli->words[0] && strncmp(why, path, strlen(path)) == 0) {
        char rest[BACKUP_WHY_BYTES];
        snprintf(rest, sizeof rest, "%s", why + strlen(path));
        (void)text_fail(rc, why, BACKUP_WHY_BYTES, "standard input%s", rest);
    }

    if (rc == 0 && plan->avoided[0] != 0) cli_complain(cli->command->name, plan->avoided, "an older base is used");
    for (char *rest = plan->doubts, *line; rc == 0 && (line = strsep(&rest, "\n"))[0] != 0;)
        cli_complain(cli->command->name, line, NULL);
    return rc;
}

/* --- verify ------------------------------------------------------------------------------------------------------- */

enum { VERIFY_RESTORE, VERIFY_CALL_TIMEOUT, VERIFY_BEFORE, VERIFY_UNTIL, VERIFY_SHARD, VERIFY_ALONE, VERIFY_LIST };

/* Report the outcome of --restore: in `output` for JSON, or as text if `output` is NULL. */
static void backup_replay_show(Output__Backup *output, const struct backup_head *head,
                               const struct backup_restored *replay)
{
    char hash[40] = "";
    if (replay->hash.high != 0 || replay->hash.low != 0)
        snprintf(hash, sizeof hash, "%016" PRIx64 "%016" PRIx64, replay->hash.high, replay->hash.low);

    if (output != NULL) {
        output->restored = OUTPUT(Replay, .hash_compared = replay->compared_hash, .commands = replay->commands,
                                  .skipped = replay->skipped, .versions = replay->versions, .state_hash = hash);
        return;
    }

    if (head->snapshot.base.index != 0)
        printf("restored  the state machine has read the whole snapshot, %s\n",
               replay->compared_hash ? "and has the hash() that the snapshot names"
                                     : "but no hash() could be compared");
    printf("applied   %" PRIu64 " commands of the log, %" PRIu64 " of them skipped, by %u version%s%s%s\n",
           replay->commands, replay->skipped, replay->versions, replay->versions == 1 ? "" : "s",
           hash[0] != 0 ? "; final hash() " : "", hash);
}

/* Check the directories of all incarnations, or the one directory that was named. */
static int backup_verify_folders(const char *path, char why[BACKUP_WHY_BYTES])
{
    struct buffer folders;
    int rc = archive_folders(disk_posix(), path, &folders, why, BACKUP_WHY_BYTES);
    for (size_t i = 0, count = ARCHIVE_COUNT(struct archive_folder, folders); rc == 0 && (i < count || i == 0); i++) {
        struct archive archive;
        rc = archive_load(&archive, disk_posix(),
                          count > 0 ? ARCHIVE_ITEMS(struct archive_folder, folders)[i].path.text : path, why,
                          BACKUP_WHY_BYTES);
        if (rc == 0) rc = archive_verify(&archive, why, BACKUP_WHY_BYTES);
        archive_close(&archive);
    }
    buffer_close(&folders);
    return rc;
}

/* Verify the backup of one cluster, and print its summary. Returns an exit code. */
static int backup_verify_part(const struct cli *cli, const struct backup_input *in, uint64_t call_timeout_ns)
{
    static struct backup_plan plan;
    struct backup_restored replay;
    char why[BACKUP_WHY_BYTES];
    const bool restores = cli->values[VERIFY_RESTORE] != NULL;
    const char *path = in->name;

    int rc = backup_input_plan(cli, in, &plan, why);

    /* The plan covers only the files that a restore needs. Without a limit, check the older files too. */
    if (rc == 0 && plan.is_folder && in->is_whole) rc = backup_verify_folders(in->all.text, why);
    if (rc == 0 && restores) rc = replay_whole(&plan, call_timeout_ns, show_replay_progress, &replay, why, sizeof why);
    backup_plan_close(&plan);

    if (rc != 0) {
        if (!cli->json) return offline_fail(cli, rc, why);
        output_print(OUTPUT(Issue, .error = cli_error_name(rc), .file = path, .offset = (int64_t)plan.summary.bytes,
                            .text = why));
        return offline_exit_of(rc);
    }

    const char *name = plan.is_folder ? plan.archive.folder.text : path;
    Output__Backup *output = cli->json ? output_backup(name, &plan.summary) : NULL;
    if (!cli->json) backup_summary_show(name, &plan.summary);
    if (!cli->json) printf("intact    every byte %swas checked\n", in->is_whole ? "" : "that is needed ");
    if (restores)
        backup_replay_show(output, &plan.summary.head, &replay);
    else if (!cli->json)
        printf(
            "not tried whether the state machine starts from it; --restore tries that, and runs the backup's code\n");
    if (cli->json) output_print(output);
    return EXIT_OK;
}

static int backup_verify_run(struct cli *cli)
{
    static struct backup_input in; /* large */
    uint64_t call_timeout_ns = LOCKSTEP_SECONDS(30);
    const bool has_end = cli->values[VERIFY_BEFORE] != NULL || cli->values[VERIFY_UNTIL] != NULL;
    if (cli->values[VERIFY_LIST] != NULL &&
        (cli->values[VERIFY_RESTORE] != NULL || has_end || cli->values[VERIFY_SHARD] != NULL))
        return cli_fail(cli, EXIT_USAGE, "--list", "omit it",
                        "it checks nothing, so it takes no --restore, --before, --until or --shard");
    if (cli->values[VERIFY_LIST] != NULL) return backup_list_run(cli);

    int code = cli_duration(cli, VERIFY_CALL_TIMEOUT, CALL_TIMEOUT_NS_MIN, CALL_TIMEOUT_NS_MAX, &call_timeout_ns);
    if (code == EXIT_OK) code = backup_input_open(cli, VERIFY_BEFORE, &in);
    if (code == EXIT_OK && in.is_whole) code = backup_points_verify(cli, in.path);
    for (uint64_t i = 0; code == EXIT_OK && i < in.count; i++) {
        backup_input_select(&in, i);
        code = backup_verify_part(cli, &in, call_timeout_ns);
    }
    return code;
}

/* --- restore ------------------------------------------------------------------------------------------------------ */

enum { RESTORE_CONFIG, RESTORE_NODE, RESTORE_BEFORE, RESTORE_UNTIL, RESTORE_SHARD, RESTORE_ALONE };

/* Return the nth item of a comma-separated list, or the last item if the list is shorter. `list` may be NULL. */
static const char *restore_item(const char *list, uint64_t nth, char ret[STORAGE_PATH_BYTES_MAX])
{
    if (list == NULL) return NULL;
    for (; nth > 0 && strchr(list, ',') != NULL; nth--) list = strchr(list, ',') + 1;
    snprintf(ret, STORAGE_PATH_BYTES_MAX, "%.*s", (int)strcspn(list, ","), list);
    return ret;
}

/* Check that the directory holds no node, and is not the target of an earlier shard. Call once per shard, in order. */
static int restore_check_directory(const char *directory, uint64_t nth, char why[BACKUP_WHY_BYTES])
{
    static struct archive_path taken[SHARDS_MAX];
    char identity[STORAGE_PATH_BYTES_MAX];
    for (uint64_t i = 0; i < nth; i++)
        if (strcmp(taken[i].text, directory) == 0)
            return text_fail(LOCKSTEP_EEXIST, why, BACKUP_WHY_BYTES,
                             "%s: is the directory of two shards; restore each on its host, with --shard", directory);

    snprintf(taken[nth].text, sizeof taken[nth].text, "%s", directory);
    if (storage_path(identity, directory, "identity") != 0 || access(identity, F_OK) != 0) return 0;
    return text_fail(LOCKSTEP_EEXIST, why, BACKUP_WHY_BYTES, "%s: has the files of a node; move them away", directory);
}

/* A restore runs no code of the state machine, so it works on any host. The node would halt at its start, though. */
static void restore_warn_of_architecture(const struct storage_options *storage, const struct machine_version *active)
{
    struct version_file file;
    if (version_file_read(storage->disk, storage->directory, &active->id, &file) != 0) return;

    if (elf_is_foreign(&file))
        fprintf(
            stderr,
            "warning: the backup's plugin was built for %s, but this host is %s; start the node with a native build "
            "and --substitute-for %.12s, as docs/cpu-architecture.md shows\n",
            elf_architecture(&file).text, elf_host_architecture().text, version_hex(&active->id).text);
    free(file.bytes);
}

/* Show the last command for the state machine, so that the user can tell whether the restore ended at the right place.
 * Returns NULL if no such command follows the snapshot, or if it was printed as text. */
static Output__Command *restore_show_last_command(const struct cli *cli, const struct backup_plan *plan)
{
    const struct command_view *view = &plan->last_command;
    if (view->position == 0) {
        if (!cli->json && plan->summary.head.snapshot.base.index != 0) puts("last command kept: it is in the snapshot");
        return NULL;
    }

    const struct shown_command shown =
        show_command(view->header.kind, slice_of_bytes(view->payload, view->header.bytes));
    if (cli->json)
        return output_command(OUTPUT(Command, .position = view->position, .kind = show_command_kind(view->header.kind),
                                     .session = view->header.session, .seq = view->header.seq, .client = view->client),
                              shown);

    printf("last command kept: position %" PRIu64 ", %s%s", view->position, shown.method,
           shown.method[0] != 0 ? " " : "");
    offline_show_payload(shown.payload);
    return NULL;
}

/* Restore one cluster or shard. With `only_checks`, validate the directory and the backup but create nothing. */
static int restore_part(const struct cli *cli, const struct backup_input *in, uint64_t nth, bool only_checks)
{
    static struct server_options server;
    static struct backup_plan plan;
    const struct backup_summary *summary = &plan.summary;
    struct restore_options options;
    struct restore_result result;
    char why[BACKUP_WHY_BYTES], items[2][STORAGE_PATH_BYTES_MAX];

    const char *config = cli->values[RESTORE_CONFIG] != NULL ? cli->values[RESTORE_CONFIG] : "lockstep.toml";
    const char *node = cli->values[RESTORE_NODE];
    if (in->count > 1) {
        config = restore_item(config, nth, items[0]);
        node = restore_item(node, nth, items[1]);
    }
    int code = offline_restore_options(cli, config, node, &server, &options);
    if (code != EXIT_OK) return code;

    int rc = only_checks ? restore_check_directory(options.storage.directory, nth, why) : 0;
    if (rc == 0) rc = backup_input_plan(cli, in, &plan, why);
    if (rc == 0 && !only_checks) rc = restore_from_backup(&options, &plan, &result, why, sizeof why);
    if (rc != 0 || only_checks) {
        backup_plan_close(&plan);
        return rc == 0 ? EXIT_OK : offline_fail(cli, rc, why);
    }

    restore_warn_of_architecture(&options.storage, &result.configuration.configuration.machine.active);
    if (result.missing_bytes != 0)
        fprintf(stderr,
                "warning: the state may outgrow the disk of %s while the node replays the backup's log, and the node "
                "would then wait for space; free at least another %s\n",
                options.storage.directory, text_about_bytes(result.missing_bytes).text);

    const uint64_t old_id = summary->configuration.configuration.cluster_id;
    if (!cli->json)
        printf("%s: restored from %s: all that was committed up to position %" PRIu64 ", %s\n",
               options.storage.directory, plan.is_folder ? plan.archive.folder.text : cli->words[0],
               summary->base.next_position - 1, offline_time(summary->base.time_ns));

    Output__Command *last_command = restore_show_last_command(cli, &plan);
    if (!cli->json) {
        printf("cluster %s has a new id: %016" PRIx64 " (it was %016" PRIx64
               "), with %s alone; members of the old cluster are rejected\n",
               result.bootstrap.cluster, result.configuration.configuration.cluster_id, old_id, options.node);
        printf("overdue timers fire at the start; to read the state first, use `serve --read-only`, or the setting "
               "read_only\n");
    }

    offline_print_restored(cli, &server, config,
                           OUTPUT(Restored, .directory = options.storage.directory, .node = options.node,
                                  .member_id = result.member_id, .cluster = result.bootstrap.cluster,
                                  .cluster_id = result.configuration.configuration.cluster_id, .old_cluster_id = old_id,
                                  .last = result.last.index, .term = result.last.term,
                                  .last_position = summary->base.next_position - 1,
                                  .last_time_ns = summary->base.time_ns, .last_command = last_command));
    backup_plan_close(&plan);
    return EXIT_OK;
}

static int restore_run(struct cli *cli)
{
    static struct backup_input in; /* large */
    const struct restore_point *point = &in.chosen.point;
    uint64_t configs = 1;
    int code = backup_input_open(cli, RESTORE_BEFORE, &in);
    for (const char *at = cli->values[RESTORE_CONFIG]; at != NULL && *at != 0; at++)
        if (*at == ',') configs++;
    if (code == EXIT_OK && in.count > 1 && configs != in.count)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "",
                        "the restore point needs these %" PRIu64 " shards; give --config their files, "
                        "with commas, or restore each on its host with --shard N --until %s",
                        in.count, offline_time(point->time_ns));

    /* Check every shard before restoring any, so that a mistake does not leave the application partly restored. */
    for (uint64_t i = 0; code == EXIT_OK && in.count > 1 && i < in.count; i++) {
        backup_input_select(&in, i);
        code = restore_part(cli, &in, i, true);
    }

    for (uint64_t i = 0; code == EXIT_OK && i < in.count; i++) {
        backup_input_select(&in, i);
        code = restore_part(cli, &in, i, false);
        if (code != EXIT_OK && i > 0)
            fprintf(stderr, "  the preceding shards were restored; continue with --shard %" PRIu32 " --until %s\n",
                    point->shards[i].number, offline_time(point->time_ns));
    }

    if (code != EXIT_OK || cli->json || (point->count == 0 && cli->values[RESTORE_ALONE] == NULL)) return code;
    if (in.count < point->count) printf("restore the other shards with --until %s\n", offline_time(point->time_ns));
    if (point->count != 0) puts("stop all shards that this restore point lacks");
    puts("when all shards run:\n  lockstep shard rejoin");
    return EXIT_OK;
}

static const struct cli_flag create_flags[] = {
    [CREATE_TO] = {"to", "FILE", "the file to create, or with shards the directory; - for standard output"},
    [CREATE_STALE] =
        {"stale", NULL,
         "accept a backup that may lack acknowledged commands: take what one member knows to be committed"},
    [CREATE_ALONE] = {"alone", NULL, "back up only the shard in --from, to a file; implied by --stale"},
    [CREATE_JOURNAL] = {OFFLINE_JOURNAL_FLAG},
    {NULL, NULL, NULL},
};

static const struct cli_flag verify_flags[] = {
    [VERIFY_RESTORE] = {"restore", NULL, "also restore the snapshot and apply the log; runs the backup's code"},
    [VERIFY_CALL_TIMEOUT] = {"call-timeout", "TIME",
                             "with --restore, treat a longer state machine call as a hang; default: 30s"},
    [VERIFY_BEFORE] = {BEFORE_FLAG},
    [VERIFY_UNTIL] = {UNTIL_FLAG},
    [VERIFY_SHARD] = {SHARD_FLAG},
    [VERIFY_ALONE] = {ALONE_FLAG},
    [VERIFY_LIST] = {"list", NULL, "only list the restore points of a continuous backup"},
    {NULL, NULL, NULL},
};

static const struct cli_flag restore_flags[] = {
    [RESTORE_CONFIG] = {"config", "FILE", "the new cluster's configuration file; default: lockstep.toml"},
    [RESTORE_NODE] = {"node", "NAME", "the first node, whose data directory is created; default: LOCKSTEP_NODE"},
    [RESTORE_BEFORE] = {BEFORE_FLAG},
    [RESTORE_UNTIL] = {UNTIL_FLAG},
    [RESTORE_SHARD] = {SHARD_FLAG},
    [RESTORE_ALONE] = {ALONE_FLAG},
    {NULL, NULL, NULL},
};

const struct command command_backup_create = {
    .name = "backup create",
    .group = HELP_GROUP_BACKUP,
    .words = "[DIR]",
    .text = "write a full backup of the cluster to one file",
    .details = "Backs up a running cluster through any member. The backup includes every command acknowledged "
               "before it started, and consists of a snapshot, the log and the plugins, with checksums. The file "
               "appears only when it is complete and durable. You need the \"backup\" permission.\n"
               "  lockstep backup create --from 10.0.0.2:7401 --to demo.backup\n"
               "  lockstep backup create --to - | gpg --encrypt -r ops >demo.backup.gpg\n"
               "With shards, the backup is a directory that holds a consistent restore point for all shards. "
               "Clients are not blocked while it is taken.\n"
               "To back up a stopped node, pass its data directory as DIR. The directory is not modified. After a "
               "crash, the node may not know whether its last entries were committed, or may have lost them. The "
               "command then fails, unless you add --stale.\n"
               "Exit status:\n"
               "  3  the cluster has no leader\n"
               "  5  DIR is in use or has entries not known to be committed, or the backup\n"
               "     file already exists\n"
               "  7  DIR is corrupt or has lost entries, or its replica has diverged\n",
    .talks = true,
    .reads_from = true,
    .timeout = "10s for each request",
    .flags = create_flags,
    .run = create_run,
};

const struct command command_backup_verify = {
    .name = "backup verify",
    .group = HELP_GROUP_BACKUP,
    .words = "FILE|DIR",
    .text = "check every byte of a backup, and show its contents",
    .details = "Verifies a backup file, a backup directory, or standard input (-). The backup is not modified.\n"
               "  lockstep backup verify --restore /backup/demo-2026-11-21\n"
               "With --restore, the command also loads the snapshot, compares its hash(), and replays the log, "
               "including upgrades and skipped commands. The backup's plugin runs in a child process, as your user, "
               "and needs as much memory as on a node. A state on disk is written to TMPDIR, or to /var/tmp.\n"
               "With --list, the command shows the ranges of a continuous backup. You can restore to any point in a "
               "range. A recovered or restored cluster reuses positions, so each incarnation has its own "
               "subdirectory; the latest is listed last.\n"
               "Exit status:\n"
               "  1  the backup cannot be read\n"
               "  2  the backup requires a newer release\n"
               "  7  the backup is corrupt, or the state machine failed\n",
    .flags = verify_flags,
    .run = backup_verify_run,
};

const struct command command_backup_restore = {
    .name = "backup restore",
    .group = HELP_GROUP_BACKUP,
    .words = "FILE|DIR",
    .text = "create a new one-node cluster from a backup",
    .details = "Creates the first node's data directory from a backup file, a backup directory, or standard input "
               "(-). The data directory must be new or empty.\n"
               "  lockstep backup restore demo.backup --config lockstep.toml --node n1\n"
               "The restored cluster gets a new id and rejects nodes of the old cluster. Add the other nodes "
               "afterwards, with empty data directories.\n"
               "For point-in-time recovery, use --before. 'lockstep tail' shows the positions of commands, and "
               "'lockstep backup verify --list' shows the ranges that you can restore.\n"
               "  lockstep backup restore /backup --node n1 --before 2031-05-17T09:30:00Z\n"
               "The newest incarnation in DIR is restored. If it is unclear which one that is, the command asks you to "
               "name a subdirectory.\n"
               "A sharded backup is restored to its latest restore point, or the latest one that --before or --until "
               "allows. Pass "
               "comma-separated lists to --config and --node, with one item per shard, or restore each shard on its "
               "own host with --shard.\n"
               "Exit status (nothing is created in these cases):\n"
               "  2  the backup requires a newer release\n"
               "  5  the directory contains a node's files, the point is not in the backup, or\n"
               "     the choice is ambiguous\n"
               "  7  the backup is corrupt\n",
    .flags = restore_flags,
    .run = restore_run,
};
