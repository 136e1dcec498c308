/* SPDX-License-Identifier: Apache-2.0 */
/* member.c - `lockstep member add | promote | remove | replace | move | set-priority`: changes the members of a
 * running cluster. A change is a single call to the leader. If the call is repeated, the change continues where it
 * stopped; so the client library may repeat the call when the leader dies. Meanwhile the progress is read from the
 * leader and shown on standard error. */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "cli/common/admin.h"
#include "cli/common/output.h"

#define CHANGE(kind) LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_##kind

enum { DEADLINE_MS = 60000, PROGRESS_POLL_MS = 300, MEMBER_STATUS_MS = 2000 };

struct member_run {
    const struct cli *cli;
    Lockstep__V1__ChangeMemberRequest change;
    bool was_there;        /* for remove: the node was a member at the beginning */
    bool replaces_learner; /* for replace: the old node was a learner at the beginning */
    bool done;
    int exit_code;

    /* After a successful call. */
    char outcome[LOCKSTEP_TEXT_BYTES_MAX];
    uint64_t configuration_index;
    bool was_unchanged; /* the leader has found nothing to do */

    char shown[LOCKSTEP_TEXT_BYTES_MAX]; /* the last shown progress */
    bool is_held_up;                     /* `shown` is a problem of the member */
};

static void member_print_result(const struct member_run *run)
{
    if (run->cli->json)
        output_print(OUTPUT(MemberChanged, .member = run->change.name, .text = run->outcome,
                            .configuration = run->configuration_index));
    else
        printf("%s: %s\n", run->change.name, run->outcome);
}

static bool member_word_is_id(const char *word)
{
    uint8_t id[sizeof(uint64_t)];
    return strlen(word) == 2 * sizeof id && text_parse_hex(word, 2 * sizeof id, id);
}

/* Record the outcome of ChangeMember, or print its error. The client library may have retried the call, so "nothing
 * to do" can mean either that an earlier attempt has succeeded or that the user has made a mistake. */
static void member_change_ended(void *context, const struct lockstep_result *result)
{
    static const char *const done[] = {[CHANGE(ADD)] = "is a voter now",
                                       [CHANGE(PROMOTE)] = "is a voter now",
                                       [CHANGE(REMOVE)] = "is no longer a member",
                                       [CHANGE(REPLACE)] = "has replaced the old member",
                                       [CHANGE(MOVE)] = "is now registered at its new address",
                                       [CHANGE(SET_PRIORITY)] = "is updated"};
    struct member_run *run = context;
    const char *name = run->cli->command->name;
    char text[LOCKSTEP_TEXT_BYTES_MAX];
    run->done = true;

    Lockstep__V1__ChangeMemberResponse *response = admin_unpack(RPC_CHANGE_MEMBER, result);
    run->configuration_index = response != NULL ? response->configuration_index : 0;
    snprintf(text, sizeof text, "%s", response != NULL ? response->text : "");
    run->was_unchanged = text[0] != 0;
    admin_free(response);

    /* Without the old member's id, the leader cannot tell a completed replacement from a node that was never
     * emptied. */
    if (text[0] != 0 && strcmp(run->change.old_name, run->change.name) == 0) {
        run->exit_code =
            cli_fail(run->cli, EXIT_UNKNOWN, name,
                     "if you have replaced it before, that has completed; 'lockstep status' shows its health",
                     "%s is a running member, so nothing was changed", run->change.name);
        return;
    }

    /* The cluster does not remember the ids of removed members, so a mistyped id also looks like a repeated request. */
    const bool names_id = run->change.change == CHANGE(REPLACE) && member_word_is_id(run->cli->words[0]);
    if (text[0] != 0 && names_id) {
        run->exit_code =
            cli_fail(run->cli, EXIT_UNKNOWN, name, "check the id with 'lockstep member list'",
                     "no member has the id %s, and %s is already a member", run->cli->words[0], run->change.name);
        return;
    }

    if (text[0] == 0) {
        bool learner = run->change.change == CHANGE(ADD) && run->change.learner;
        snprintf(text, sizeof text, "%s", learner ? "is a learner now" : done[run->change.change]);
        if (run->change.sets_priority) text_append(text, sizeof text, ", with priority %" PRIu32, run->change.priority);
    }

    /* The leader died after removing the member, and the repeated call found no such member: that is a
     * success. */
    bool gone = result->error == LOCKSTEP_ENOTFOUND && run->change.change == CHANGE(REMOVE) && run->was_there;
    if (result->error == 0 || gone)
        snprintf(run->outcome, sizeof run->outcome, "%s", gone ? done[CHANGE(REMOVE)] : text);
    else if (result->error == LOCKSTEP_ETIMEDOUT)
        run->exit_code = cli_fail(run->cli, EXIT_UNKNOWN, name,
                                  run->is_held_up ? "then try again" : "'lockstep status' shows the progress", "%s",
                                  run->is_held_up ? run->shown : result->text);
    else if (cli_exit_of(result) == EXIT_NOT_READY) /* an earlier attempt may have reached a leader */
        run->exit_code =
            cli_fail(run->cli, EXIT_NOT_READY, name,
                     "the change may have begun; run 'lockstep status' to find the cause", "%s", result->text);
    else
        run->exit_code = cli_fail_result(run->cli, name, result);
}

/* --- progress --- */

/* Return the problem that keeps the member from catching up, or NULL. Ignore problems that every joining node has. */
static const char *progress_obstacle(const struct member_run *run, const Lockstep__V1__OverviewResponse *overview)
{
    static const char expected[] = "not_bootstrapped not_admitted member_unreachable apply_lag_high settings_differ";
    for (size_t i = 0; run->change.change != CHANGE(REMOVE) && i < overview->n_problems; i++) {
        const Lockstep__V1__Problem *problem = overview->problems[i];
        if (strcmp(problem->node, run->change.name) == 0 && strcmp(problem->level, "info") != 0 &&
            strstr(expected, problem->code) == NULL)
            return problem->text;
    }
    return NULL;
}

/* Print the leader's description of the running change whenever it differs from the last one. A problem that blocks
 * the member is shown in its place. */
static void member_progress_received(void *context, const struct lockstep_result *result)
{
    struct member_run *run = context;
    if (result->error != 0 || run->done) return;

    Lockstep__V1__OverviewResponse *overview = admin_unpack(RPC_OVERVIEW, result);
    const char *change = overview != NULL && overview->cluster != NULL ? overview->cluster->change : "";
    const char *obstacle = change[0] != 0 ? progress_obstacle(run, overview) : NULL;
    run->is_held_up = obstacle != NULL;
    if (obstacle != NULL) change = obstacle;

    if (change[0] != 0 && strcmp(change, run->shown) != 0) {
        snprintf(run->shown, sizeof run->shown, "%s", change);
        fprintf(stderr, "%s\n", run->shown);
    }
    admin_free(overview);
}

/* Wait for the change and show its progress. Only the leader knows the progress; a separate client asks, so that the
 * change keeps its own connection. */
static void member_show_progress(struct member_run *run, struct lockstep_client *client, struct lockstep_client *watch)
{
    while (!run->done) {
        struct pollfd fds[2] = {{.fd = lockstep_client_fd(client), .events = POLLIN},
                                {.fd = watch != NULL ? lockstep_client_fd(watch) : -1, .events = POLLIN}};
        if (watch != NULL && lockstep_client_running(watch) == 0)
            (void)admin_start(watch, RPC_OVERVIEW, NULL, member_progress_received, run);

        int wait_ms = lockstep_client_timeout_ms(client);
        if (wait_ms < 0 || wait_ms > PROGRESS_POLL_MS) wait_ms = PROGRESS_POLL_MS;
        (void)poll(fds, 2, wait_ms);
        (void)lockstep_client_poll(client, 0);
        if (watch != NULL) (void)lockstep_client_poll(watch, 0);
    }
}

/* The id of the member with this name. If a node and its replacement share the name, the voter's id. 0: unknown */
static uint64_t id_of(const struct lockstep_status *status, const char *name)
{
    uint64_t ret = 0;
    for (uint32_t i = 0; i < status->member_count; i++)
        if (strcmp(status->members[i].name, name) == 0 && (ret == 0 || status->members[i].voter))
            ret = status->members[i].id;
    return ret;
}

/* Whether there is a member with this name, but no voter. */
static bool member_is_learner(const struct lockstep_status *status, const char *name)
{
    for (uint32_t i = 0; i < status->member_count; i++)
        if (status->members[i].voter && strcmp(status->members[i].name, name) == 0) return false;
    return id_of(status, name) != 0;
}

/* The leader takes a replacement for complete if the old member is gone and the new one is there. But the old member
 * may have been removed while the new one was still catching up, and the cluster then lacks a voter. */
static int member_check_replacement(const struct member_run *run, struct lockstep_client *client)
{
    const struct cli *cli = run->cli;
    static struct lockstep_status status;
    struct lockstep_result result;
    if (run->change.change != CHANGE(REPLACE) || !run->was_unchanged || run->replaces_learner) return EXIT_OK;

    if (lockstep_status_wait(client, 0, &result, &status) != 0)
        return cli_fail_result(cli, cli->command->name, &result);
    if (!member_is_learner(&status, run->change.name)) return EXIT_OK;

    return cli_fail(cli, EXIT_UNKNOWN, cli->command->name,
                    "unless the old member was a learner too, run 'lockstep member promote' for the new one",
                    "%s is no longer a member, but %s is only a learner", cli->words[0], run->change.name);
}

/* Replace `status` with that of a member that knows the leader, if there is one. The user may have addressed the
 * joining node, which knows no leader yet. */
static void member_find_leader(const struct cli *cli, struct lockstep_status *status)
{
    static struct lockstep_status other;
    struct lockstep_result result;

    for (uint32_t i = 0; i < status->member_count && status->leader_client[0] == 0; i++) {
        struct lockstep_client *client;
        if (cli_open_members(cli, status->members[i].client, PROGRESS_POLL_MS, &client, NULL, 0) != 0) continue;

        if (lockstep_status_wait(client, PROGRESS_POLL_MS, &result, &other) == 0 && other.leader_client[0] != 0)
            *status = other;
        lockstep_client_close(client);
    }
}

/* Send the change to the leader, and show its progress until the call ends. Returns the exit code. */
static int member_run(struct member_run *run)
{
    const struct cli *cli = run->cli;
    struct lockstep_client *client, *watch = NULL;
    static struct lockstep_status status;
    struct lockstep_result result;
    char old_id[17];

    int rc = cli_connect(cli, &client);
    if (rc != EXIT_OK) return rc;

    /* Record the membership before the change, so that the result of a retried request can be interpreted. */
    if (lockstep_status_wait(client, MEMBER_STATUS_MS, &result, &status) == 0) {
        if (status.cluster_id == 0) member_find_leader(cli, &status);
        for (uint32_t i = 0; i < status.member_count; i++)
            if (strcmp(status.members[i].name, run->change.name) == 0) run->was_there = true;
        run->replaces_learner = member_is_learner(&status, cli->words[0]);
        if (status.leader_client[0] != 0 &&
            cli_open_members(cli, status.leader_client, PROGRESS_POLL_MS * 3, &watch, NULL, 0) != 0)
            watch = NULL; /* continue without progress reports */
    }

    /* The old and the new node may have the same name. So name the old node by its id: the leader can then tell them
     * apart, also in a repeated call. */
    if (run->change.change == CHANGE(REPLACE) && watch != NULL &&
        lockstep_status_wait(watch, MEMBER_STATUS_MS, &result, &status) == 0 &&
        id_of(&status, run->change.old_name) != 0) {
        snprintf(old_id, sizeof old_id, "%016" PRIx64, id_of(&status, run->change.old_name));
        run->change.old_name = old_id;
    }

    int started = admin_start(client, RPC_CHANGE_MEMBER, &run->change.base, member_change_ended, run);
    if (started == 0)
        member_show_progress(run, client, cli->json ? NULL : watch);
    else
        run->exit_code = cli_fail(cli, EXIT_FAILED, cli->command->name, "", "%s", lockstep_error_text(started));

    if (run->exit_code == EXIT_OK) run->exit_code = member_check_replacement(run, client);
    if (run->exit_code == EXIT_OK) member_print_result(run);

    lockstep_client_close(watch);
    lockstep_client_close(client);
    return run->exit_code;
}

/* --- the commands --- */

enum { FLAG_CLIENT, FLAG_PEER, FLAG_LEARNER, FLAG_PRIORITY };
enum { FLAG_FORCE = 0, FLAG_REPLACE_PRIORITY = 2 };

/* Build the request for any of the member commands from its arguments. The command's `variant` is the kind of
 * change. */
static int member_command_run(struct cli *cli)
{
    const Lockstep__V1__MemberChange change = (Lockstep__V1__MemberChange)cli->command->variant;
    struct member_run run = {.cli = cli, .change = LOCKSTEP__V1__CHANGE_MEMBER_REQUEST__INIT};
    uint64_t priority = 0;
    if (cli->timeout_ms == 0) cli->timeout_ms = DEADLINE_MS;

    run.change.change = change;
    run.change.name = (char *)cli->words[cli->word_count - 1]; /* a replacement may have the old member's name */
    if (change == CHANGE(REPLACE)) run.change.old_name = (char *)cli->words[0];
    if (change == CHANGE(ADD)) run.change.learner = cli->values[FLAG_LEARNER] != NULL;
    if (change == CHANGE(REMOVE)) {
        run.change.force = cli->values[FLAG_FORCE] != NULL;
    } else {
        run.change.client = (char *)cli->values[FLAG_CLIENT];
        run.change.peer = (char *)cli->values[FLAG_PEER];
    }

    if (change == CHANGE(MOVE) && run.change.client == NULL && run.change.peer == NULL)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "give --client HOST:PORT, --peer HOST:PORT or both",
                        "its new address is missing");

    const int priority_flag = change == CHANGE(REPLACE) ? FLAG_REPLACE_PRIORITY : FLAG_PRIORITY;
    int rc = cli_number(cli, priority_flag, 0, UINT8_MAX, &priority);
    if (change == CHANGE(SET_PRIORITY)) {
        run.change.name = (char *)cli->words[0];
        if (!text_parse_u64(cli->words[1], &priority) || priority > UINT8_MAX)
            rc = cli_fail(cli, EXIT_USAGE, cli->command->name, "", "'%.60s' is not a priority from 0 to 255",
                          cli->words[1]);
    }

    run.change.sets_priority = change == CHANGE(SET_PRIORITY) || cli->values[priority_flag] != NULL;
    run.change.priority = (uint32_t)priority;
    return rc != EXIT_OK ? rc : member_run(&run);
}

#define MEMBER_COMMAND(kind)                                                                                           \
    .talks = true, .takes_shard = true, .timeout = "60s", .variant = CHANGE(kind), .run = member_command_run
#define DETAILS_ENDS                                                                                                   \
    "Progress is printed to standard error. To resume an unfinished change, run the command again.\n"                  \
    "Exit status:\n"                                                                                                   \
    "  3  no leader, another change is in progress, or the new node is unreachable\n"                                  \
    "  5  the change was rejected\n"                                                                                   \
    "  6  the change did not finish in time, or its outcome is unknown\n"

static const struct cli_flag add_flags[] = {
    [FLAG_CLIENT] = {"client", "HOST:PORT", "the node's client address; default: from the leader's configuration file"},
    [FLAG_PEER] = {"peer", "HOST:PORT", "the node's peer address; default: from the leader's configuration file"},
    [FLAG_LEARNER] = {"learner", NULL, "do not promote the node: it replicates the log, but does not vote"},
    [FLAG_PRIORITY] = {"priority", "0..255", "a member with a higher priority is preferred as leader"},
    {NULL, NULL, NULL},
};

static const struct cli_flag remove_flags[] = {
    [FLAG_FORCE] = {"force", NULL, "remove the member even if it is unreachable, unless the cluster would lose quorum"},
    {NULL, NULL, NULL},
};

static const struct cli_flag replace_flags[] = {
    [FLAG_CLIENT] = {"client", "HOST:PORT", "the new node's client address; default: that of OLD"},
    [FLAG_PEER] = {"peer", "HOST:PORT", "the new node's peer address; default: that of OLD"},
    [FLAG_REPLACE_PRIORITY] = {"priority", "0..255",
                               "a higher priority is preferred as leader; default: the priority of OLD"},
    {NULL, NULL, NULL},
};

static const struct cli_flag move_flags[] = {
    [FLAG_CLIENT] = {"client", "HOST:PORT", "the new client address; default: unchanged"},
    [FLAG_PEER] = {"peer", "HOST:PORT", "the new peer address; default: unchanged"},
    {NULL, NULL, NULL},
};

const struct command command_member_add = {
    .name = "member add",
    .group = HELP_GROUP_MEMBERS,
    .words = "NAME",
    .text = "add a node as a learner; promote it once it has caught up",
    .details = "First start the new node with an empty data directory and a configuration file that contains its "
               "[node.NAME] section. The node waits until you add it:\n"
               "  lockstep member add n4 --client 10.0.0.4:7401 --peer 10.0.0.4:7501\n"
               "Before changing the membership, the leader checks that the node's cluster name, versions, state "
               "machine and durability match. If NAME is already a member, the command checks that it answers, and "
               "--priority updates its priority. For a member whose data directory was emptied, use 'lockstep member "
               "replace'.\n" DETAILS_ENDS,
    .flags = add_flags,
    MEMBER_COMMAND(ADD),
};

const struct command command_member_promote = {
    .name = "member promote",
    .group = HELP_GROUP_MEMBERS,
    .words = "NAME",
    .text = "promote a learner to a voter once it has caught up",
    .details = "Gives a vote to a member that you added with --learner.\n"
               "  lockstep member promote n4\n" DETAILS_ENDS,
    MEMBER_COMMAND(PROMOTE),
};

const struct command command_member_remove = {
    .name = "member remove",
    .group = HELP_GROUP_MEMBERS,
    .words = "NAME",
    .text = "remove a member; its process then exits",
    .details = "NAME is a member name, or an id from 'lockstep member list'. You cannot reuse the member's data "
               "directory afterwards.\n"
               "  lockstep member remove n4\n"
               "To remove an unreachable voter, add --force. A removal that would cost the cluster its quorum is "
               "always rejected.\n" DETAILS_ENDS,
    .flags = remove_flags,
    MEMBER_COMMAND(REMOVE),
};

const struct command command_member_replace = {
    .name = "member replace",
    .group = HELP_GROUP_MEMBERS,
    .words = "OLD [NEW]",
    .text = "replace a member whose host or data was lost",
    .details = "First start the new node with an empty data directory. If you omit NEW, the new node takes over the "
               "name and addresses of OLD.\n"
               "  lockstep member replace n2\n"
               "  lockstep member replace n2 n4 --client 10.0.0.4:7401 --peer 10.0.0.4:7501\n"
               "The new node catches up as a learner and then replaces the old member through joint consensus, so "
               "the number of voters never drops.\n" DETAILS_ENDS,
    .flags = replace_flags,
    MEMBER_COMMAND(REPLACE),
};

const struct command command_member_move = {
    .name = "member move",
    .group = HELP_GROUP_MEMBERS,
    .words = "NAME",
    .text = "update a member's addresses",
    .details = "Stop the member, update the addresses in its configuration file, move its data directory, and start "
               "it at the new addresses. Then run this command so that the member can rejoin. The member's log and "
               "its 'lockstep status' print the exact command line.\n"
               "  lockstep member move n2 --client 10.0.1.2:7401 --peer 10.0.1.2:7501\n"
               "The change requires a quorum. Move one member at a time, or update the addresses in all "
               "configuration files and start the moved nodes with --raft.confirm_move.\n" DETAILS_ENDS,
    .flags = move_flags,
    MEMBER_COMMAND(MOVE),
};

const struct command command_member_set_priority = {
    .name = "member set-priority",
    .group = HELP_GROUP_MEMBERS,
    .words = "NAME PRIORITY",
    .text = "prefer a member as leader",
    .details = "PRIORITY ranges from 0, the default, to 255. The leader transfers leadership to a voter with a "
               "higher priority once that voter has caught up and has been reachable for ten election timeouts. Any "
               "voter can still be elected.\n"
               "  lockstep member set-priority n1 10\n" DETAILS_ENDS,
    MEMBER_COMMAND(SET_PRIORITY),
};
