/* SPDX-License-Identifier: Apache-2.0 */
/* replay.c - `lockstep machine replay`: opens the source, and starts a search or the prompt. Thread: main.
 *
 * The *source* is a backup file, the directory of a continuous backup, or a running cluster. A cluster is first
 * downloaded into a temporary backup, so the rest of the code only reads backups. A directory may have gaps in its
 * log; a replay works within one contiguous *range*. With --machine, the user's own build is the *substitute* for a
 * version that the cluster ran. */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/temporary.h"
#include "cli/data/backup_points.h"
#include "cli/data/offline.h"
#include "cli/replay/past.h"
#include "cli/shards/group_client.h"
#include "lockstep/errors.h"

enum {
    FLAG_SINCE,
    FLAG_BEFORE,
    FLAG_KEY,
    FLAG_QUERY,
    FLAG_EXPECT,
    FLAG_MACHINE,
    FLAG_GDB,
    FLAG_EVERY_COMMAND,
    FLAG_SHARD,
    FLAG_CALL_TIMEOUT
};

/* --- the source --- */

/* Unlike backup_fetch_create(), this does not tell the cluster that it has a backup. */
static int source_fetch_into(struct backup_link *link, FILE *file, char why[BACKUP_WHY_BYTES])
{
    static struct backup_summary summary; /* large */
    struct backup_fetch fetch = {.client = &link->ops, .why = why, .why_capacity = BACKUP_WHY_BYTES};
    struct backup_head head;

    int rc = backup_fetch_newest(&fetch, false);
    if (rc == LOCKSTEP_EUNAVAILABLE) {
        /* A halted cluster is exactly the one to debug, so fall back to a stale read from one member. */
        cli_complain(link->cli->command->name, why, "replaying the commands that one member knows to be committed");
        rc = backup_fetch_newest(&fetch, true);
    }

    if (rc == 0) rc = backup_fetch_head(&fetch, 0, &head);
    if (rc != 0) return rc;
    head.last = MAX(head.last, fetch.newest);
    return backup_fetch_whole(&fetch, &head, &(struct backup_target){NULL, "the temporary file", file}, &summary);
}

/* Download a backup into an unnamed temporary file, which stays open until the process exits. */
static int source_fetch(struct cli *cli, struct archive_path *ret)
{
    static FILE *file;
    struct backup_link link;
    char why[BACKUP_WHY_BYTES];

    if (getenv("LOCKSTEP_CERTIFICATE") != NULL && getenv("LOCKSTEP_KEY") == NULL)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "set LOCKSTEP_KEY; here --key names a key of the state",
                        "the certificate has no key");

    int code = cli->shard != 0 ? group_client_select_shard(cli) : EXIT_OK;
    if (code != EXIT_OK) return code;

    const int fd = cli_temporary_open(ret->text);
    file = fd >= 0 ? fdopen(fd, "w") : NULL;
    if (file == NULL)
        return cli_fail(cli, EXIT_FAILED, cli->command->name, BACKUP_TEMPORARY_ADVICE,
                        "cannot create a temporary file: %s", strerror(errno));

    backup_link_prepare(&link, cli, isatty(STDERR_FILENO));
    code = cli_connect(cli, &link.client);
    if (code != EXIT_OK) return code;

    const int rc = source_fetch_into(&link, file, why);
    backup_link_close(&link);
    return rc == 0 ? EXIT_OK : backup_link_fail(&link, rc, why);
}

/* Find the backup of the cluster, or of the chosen shard. */
static int source_find(struct cli *cli, struct archive_path *ret)
{
    const char *source = cli->word_count > 0 ? cli->words[0] : NULL;
    const uint32_t shard = cli->shard;
    if (source != NULL && cli->to != NULL)
        return cli_fail(cli, EXIT_USAGE, "--from", "omit one of them", "both this flag and SOURCE name a source");

    /* SOURCE may also be HOST:PORT. An existing file of that name takes precedence. */
    const bool looks_like_address = source != NULL && strchr(source, ':') != NULL && strchr(source, '/') == NULL;
    if (looks_like_address && access(source, F_OK) != 0) cli->to = source;
    if (source == NULL || cli->to != NULL) return source_fetch(cli, ret);

    if (strrchr(source, '.') != NULL && strcmp(strrchr(source, '.'), ".so") == 0)
        return cli_fail(cli, EXIT_USAGE, source, "name a backup or a cluster, and give this file to --machine",
                        "this is a state machine");

    *ret = points_shard_folder(source, shard);
    if (shard > 1 && access(ret->text, F_OK) != 0)
        return cli_fail(cli, EXIT_USAGE, source, "'lockstep backup verify --list' shows its shards",
                        "has no shard %" PRIu32, shard);

    char points[STORAGE_PATH_BYTES_MAX];
    if (shard == 0 && storage_path(points, source, "points") == 0 && access(points, F_OK) == 0)
        return cli_fail(cli, EXIT_USAGE, source, "each shard has a log of its own; choose one with --shard N",
                        "this is a backup of shards");
    return EXIT_OK;
}

/* Choose the contiguous range of the log that contains the point. In a backup directory with a corrupt file, the
 * range ends before that file. */
static int source_choose_range(struct past *past, const char *path, struct backup_until point, bool *ret_is_corrupt,
                               char why[BACKUP_WHY_BYTES])
{
    struct backup_plan *plan = &past->plan;
    int rc = backup_plan_open(plan, disk_posix(), path, (struct backup_until){BACKUP_UNTIL_END, 0},
                              show_replay_progress, why, BACKUP_WHY_BYTES);
    *ret_is_corrupt =
        (rc == LOCKSTEP_EGONE || rc == LOCKSTEP_ECORRUPT) && plan->is_folder && plan->summary.base.index != 0;
    if (rc == 0 || *ret_is_corrupt) rc = backup_plan_choose_range(plan, point, &past->range, why, BACKUP_WHY_BYTES);
    if (rc != 0 || !plan->is_folder || (point.kind == BACKUP_UNTIL_END && !*ret_is_corrupt)) return rc;

    /* The chosen range may not have been verified yet. Read the range once, to find where the intact part ends. */
    backup_plan_begin_before(plan, &past->range, point);
    rc = backup_plan_read(plan, &(struct backup_sink){0}, why, BACKUP_WHY_BYTES);
    if (rc != LOCKSTEP_ECORRUPT || plan->summary.base.index <= past->range.from.index) return rc;
    *ret_is_corrupt = true;
    past->range.to = plan->summary.base;
    plan->end.index = past->range.to.index;
    return 0;
}

int replay_open_source(struct past *past, struct cli *cli, const char *before)
{
    struct backup_until point = {BACKUP_UNTIL_END, 0};
    struct archive_path path;
    char why[BACKUP_WHY_BYTES];
    int code = before != NULL ? backup_point_read(cli, "--before", before, &point) : EXIT_OK;
    if (code == EXIT_OK) code = source_find(cli, &path);
    if (code != EXIT_OK) return code;

    show_replay_progress("checking", 0, 1);
    bool is_corrupt;
    const int rc = source_choose_range(past, path.text, point, &is_corrupt, why);
    show_replay_progress(NULL, 0, 0);
    if (rc != 0) return offline_fail(cli, rc, why);

    const struct machine_under_test *substitute = past->replay.substitute;
    if (substitute != NULL && strcmp(substitute->info.name, past->plan.summary.head.bootstrap.machine) != 0)
        return cli_fail(cli, EXIT_USAGE, "--machine", "", "%s is the state machine %s, but the log is that of %s",
                        substitute->path, substitute->info.name, past->plan.summary.head.bootstrap.machine);

    past->first = past->range.from.next_position;
    past->end = past->range.to.next_position;

    /* A snapshot outside the chosen range shows that the directory has history on the other side of a gap. */
    const struct archive_base *bases = ARCHIVE_ITEMS(struct archive_base, past->plan.archive.bases);
    const size_t last_base = ARCHIVE_COUNT(struct archive_base, past->plan.archive.bases) - 1;
    const bool has_gap =
        past->range.from.index > bases[0].snapshot.index || past->range.to.index < bases[last_base].snapshot.index;

    code = past_print_range(past);
    if (has_gap)
        past_print(past, "note", 0, NULL,
                   "the directory has more commands beyond a gap; see 'lockstep backup verify --list', and choose with "
                   "--before");
    if (is_corrupt)
        past_print(past, "note", 0, NULL,
                   "a file of the directory is corrupt or missing; 'lockstep backup verify' names it");
    if (past->first == past->end)
        past_print(past, "note", 0, NULL, "a snapshot has replaced all commands; 'lockstep backup follow' keeps them");

    fflush(stdout); /* a replay takes time */
    return code == EXIT_OK ? past_position_of(past, "--before", point, &past->until) : code;
}

/* Move the start of all searches to the point of --since. The earlier commands are still needed to build the state,
 * but are not examined. */
static int source_apply_since(struct past *past, const char *since)
{
    const struct cli *cli = past->prompt.cli;
    struct backup_until point;
    log_position position = 0;

    int code = backup_point_read(cli, "--since", since, &point);
    if (code == EXIT_OK) code = past_position_of(past, "--since", point, &position);
    if (code != EXIT_OK) return code;

    if (position > past->until) return cli_fail(cli, EXIT_USAGE, "--since", "swap the two", "that is after --before");
    past->first = position;
    return EXIT_OK;
}

/* --- the command --- */

static int replay_check_flags(const struct cli *cli)
{
    const char *const *given = cli->values;
    const bool watches = given[FLAG_KEY] != NULL || given[FLAG_QUERY] != NULL;

    if (given[FLAG_KEY] != NULL && given[FLAG_QUERY] != NULL)
        return cli_fail(cli, EXIT_USAGE, "--key", "omit one of them", "a replay watches either a key or a query");
    if (given[FLAG_EXPECT] != NULL && given[FLAG_QUERY] == NULL)
        return cli_fail(cli, EXIT_USAGE, "--expect", "give --query", "this is the right answer to a query");
    if (given[FLAG_EVERY_COMMAND] != NULL && (watches || given[FLAG_BEFORE] != NULL))
        return cli_fail(cli, EXIT_USAGE, "--every-command", "omit it",
                        "the invariant is not checked with --before, --key or --query");
    if (given[FLAG_GDB] != NULL && watches && given[FLAG_EXPECT] == NULL)
        return cli_fail(cli, EXIT_USAGE, "--gdb", "list the changes first, and then give --before POSITION --gdb",
                        "gdb needs a single command");
    return EXIT_OK;
}

/* Run the search or the prompt that the flags select, and return the exit code. */
static int replay_dispatch(struct past *past)
{
    const char *const *given = past->prompt.cli->values;
    const bool watches = given[FLAG_KEY] != NULL || given[FLAG_QUERY] != NULL;
    const int compared = given[FLAG_MACHINE] != NULL ? search_difference(past) : EXIT_OK;
    const log_position different = past->culprit;

    /* A difference between builds does not end the command: the other searches then run with the new build. */
    if (compared != EXIT_OK && different == 0) return compared;
    past->culprit = 0;

    if (given[FLAG_BEFORE] != NULL && !watches)
        return given[FLAG_GDB] != NULL ? steps_debug(past, past->until) : steps_prompt(past, past->until);

    int code;
    if (given[FLAG_KEY] != NULL)
        code = search_key(past, given[FLAG_KEY]);
    else if (given[FLAG_QUERY] != NULL)
        code = search_query(past, given[FLAG_QUERY], given[FLAG_EXPECT]);
    else
        code = search_invariant(past, given[FLAG_EVERY_COMMAND] != NULL);

    /* If the invariant holds, the first difference between the builds is the finding. */
    const log_position culprit = past->culprit != 0 || watches ? past->culprit : different;
    if (given[FLAG_GDB] != NULL && culprit != 0)
        (void)steps_debug(past, culprit); /* the exit code is that of the search */
    return code != EXIT_OK || watches ? code : compared;
}

void replay_prepare(struct past *past, struct cli *cli)
{
    past->prompt.cli = cli;
    steps_init(past);
    past->replay = (struct replay){.plan = &past->plan,
                                   .child = &past->prompt.runner.child,
                                   .call_timeout_ns = REPLAY_CALL_TIMEOUT_NS,
                                   .describes = true,
                                   .progress = show_replay_progress};
}

static int replay_run(struct cli *cli)
{
    static struct past past;
    static struct machine_under_test substitute; /* large */
    struct replay *r = &past.replay;

    replay_prepare(&past, cli);
    r->shows_output = cli->values[FLAG_BEFORE] != NULL || cli->values[FLAG_GDB] != NULL;

    int code = replay_check_flags(cli);
    if (code == EXIT_OK && cli->word_count == 0 && cli->to == NULL && cli->values[FLAG_BEFORE] == NULL)
        code = cli_reject_ignored_file(cli, "name a backup as an argument, or open a prompt with --before");
    if (code == EXIT_OK)
        code = cli_duration(cli, FLAG_CALL_TIMEOUT, CALL_TIMEOUT_NS_MIN, CALL_TIMEOUT_NS_MAX, &r->call_timeout_ns);
    if (code == EXIT_OK && cli->values[FLAG_MACHINE] != NULL) {
        code = machine_under_test_open(&substitute, cli, cli->values[FLAG_MACHINE]);
        substitute.call_timeout_ns = r->call_timeout_ns;
        substitute.shows_output = true;
        r->substitute = &substitute;
    }

    uint64_t shard = 0;
    if (code == EXIT_OK) code = cli_number(cli, FLAG_SHARD, 1, SHARDS_MAX, &shard);
    cli->shard = (uint32_t)shard;

    if (code == EXIT_OK) code = replay_open_source(&past, cli, cli->values[FLAG_BEFORE]);
    if (code == EXIT_OK && cli->values[FLAG_SINCE] != NULL) code = source_apply_since(&past, cli->values[FLAG_SINCE]);
    r->substitute_position = past.until;
    if (code == EXIT_OK) code = replay_dispatch(&past);

    script_runner_close(&past.prompt.runner);
    replay_close(r);
    machine_under_test_close(&substitute);
    backup_plan_close(&past.plan);
    return code;
}

static const struct cli_flag replay_flags[] = {
    [FLAG_SINCE] = {"since", "POSITION|TIME", "start a search at that command"},
    [FLAG_BEFORE] = {"before", "POSITION|TIME", "stop just before that command (or at 'end'), and open a prompt"},
    [FLAG_KEY] = {"key", "KEY", "print each command that changed this key, row (TABLE/ID) or entity (TYPE/KEY)"},
    [FLAG_QUERY] = {"query", "QUERY", "print each command that changed the answer to this query"},
    [FLAG_EXPECT] = {"expect", "ANSWER",
                     "with --query: find the first command that makes this right answer wrong; ... is any text"},
    [FLAG_MACHINE] = {"machine", "FILE.so",
                      "replay with this build, and show the commands that it answers differently"},
    [FLAG_GDB] = {"gdb", NULL, "stop in the handler of the command of --before, or of the command that is found"},
    [FLAG_EVERY_COMMAND] = {"every-command", NULL, "check the invariant after every command, however long that takes"},
    [FLAG_SHARD] = {"shard", "N", "the shard to replay, in a sharded application"},
    [FLAG_CALL_TIMEOUT] = {"call-timeout", "TIME", "a call that takes longer counts as hanging; default: 30s"},
    {0},
};

const struct command command_machine_replay = {
    .name = "machine replay",
    .group = HELP_GROUP_DEVELOP,
    .words = "[SOURCE]",
    .text = "debug a state machine by replaying a cluster's log",
    .details =
        "SOURCE is a backup file, the directory of a continuous backup, or the address of a running cluster; the "
        "default is the cluster of --from. The state machine runs locally, confined as in a node, and the source is "
        "not modified. Reading from a cluster needs the permission \"backup\", and yields only the commands since the "
        "latest snapshot. The private key of a certificate comes from LOCKSTEP_KEY.\n"
        "Without flags, applies all commands and reports the first one that breaks the invariant.\n"
        "The prompt of --before reads standard input. It accepts the lines of 'lockstep machine run', and "
        "these:\n" STEPS_HELP
        "With --key or --query, --before ends the search instead of opening a prompt. --machine replaces the latest "
        "version, or the version at --before. To print the events of a backup, use 'lockstep watch --backup'.\n"
        "Exit status: 1 if an offending command was found, --machine alone found a difference, or a line at the prompt "
        "failed; 5 if the point cannot be reached; 7 if the backup is corrupt.\n"
        "\n"
        "  lockstep machine replay --machine bank-2.so    # before an upgrade\n"
        "  lockstep machine replay /backup --key account/ann\n"
        "  lockstep machine replay /backup --query total --expect 0\n"
        "  lockstep machine replay /backup --before 4711 --gdb\n",
    .talks = true,
    .reads_from = true,
    .timeout = "10s for each request",
    .flags = replay_flags,
    .run = replay_run,
};
