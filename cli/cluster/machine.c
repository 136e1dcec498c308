/* SPDX-License-Identifier: Apache-2.0 */
/* machine.c - `lockstep machine upgrade`, `store`, `versions`, `skip`, `member snapshot` and `cluster finalize-upgrade`.
 *
 * Except for the listings, each command is an *action* of the ChangeMachine RPC. The command first checks the plugin
 * file locally, and compares it with the node's answer to DescribeMachine. It then repeats the same ChangeMachine
 * request until the response says that the action is done. A response may first ask for the plugin to be uploaded,
 * or for the user's confirmation.
 *
 * Polling makes a failover harmless: the client library follows the leader, and a new leader continues the action
 * when it gets the same request. Thread: main. */
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/slice.h"
#include "base/text.h"
#include "cli/cluster/backfills.h"
#include "cli/cluster/upgrade_check.h"
#include "cli/common/admin.h"
#include "cli/kit/check.h"
#include "cli/common/output.h"
#include "cli/shards/group_client.h"
#include "clients/c/call.h"
#include "server/build.h"
#include "statemachine/runner/faults/backtrace.h"
#include "statemachine/runner/loader/confinement.h"
#include "statemachine/runner/loader/plugin.h"

#define ACTION(name) LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_##name
#define MS_NS        UINT64_C(1000000)

enum { CHUNK_BYTES = 32 << 10, ASK_AGAIN_US = 25000, PROGRESS_MS = 1000 };
enum { PROGRESS_REPEAT_MS = 10000, UNCONFIRMED_PAUSE_MS_MAX = 2000 };

/* Places in the commands' tables of flags. */
enum { CONFIRM = 0, CONFIGURED = 1, LIST = 1, FORCE = 2, DETACH = 3 };

/* The range of releases among the members that `finalize-upgrade` has seen, as from release_of_version(). */
struct releases {
    uint32_t oldest, newest; /* 0 = no member yet */
    char oldest_member[256]; /* "n2 of cluster shop still runs lockstep 0.4.0" */
};

struct action {
    const struct cli *cli;
    struct lockstep_client *client;
    uid_t user;                                  /* use Unix sockets only for nodes that this user runs (U8) */
    struct plugin_file plugin;                   /* file.bytes NULL = the action has no file */
    Lockstep__V1__DescribeMachineResponse *node; /* of the node that is asked first */
    Lockstep__V1__ChangeMachineRequest request;
    Lockstep__V1__ChangeMachineResponse *response; /* the newest */
    const char *map;       /* what happens to a managed state machine's map, as a word for scripts; NULL = not known */
    uint32_t shard;        /* of an upgrade of all shards, that is asked now; otherwise 0 */
    bool may_have_changed; /* a leader has begun the action */
    uint64_t began_ns, progress_ns;
    char progress[512]; /* the line that was shown last */
    char *plans;        /* the plans that the user has seen; NULL = none */
    struct releases releases;
    uint64_t active_indexes[SHARDS_MAX + 1]; /* by `shard`: the log index at which the upgrade has switched */
};

/* Tell the user that Ctrl-C does not cancel the upgrade, and then exit by the same signal. */
static void upgrade_on_signal(int number)
{
    static const char text[] =
        "lockstep: machine upgrade: interrupted, but an upgrade that has started continues" TEXT_ADVICE_BREAK
        "'lockstep machine versions' shows the active version\n";
    ssize_t written = write(STDERR_FILENO, text, sizeof text - 1);
    (void)written;
    signal(number, SIG_DFL);
    raise(number);
}

/* Show the current step on standard error: at most a line a second, and none for a quick action. */
static void action_progress(struct action *a, const char *text)
{
    if (text[0] == 0 || cli_now_ns() < a->progress_ns + PROGRESS_MS * MS_NS) return;

    /* A long step of an upgrade is repeated, so that it does not look like a hang. */
    const bool repeats = cli_now_ns() >= a->progress_ns + PROGRESS_REPEAT_MS * MS_NS;
    if (!repeats && strncmp(a->progress, text, sizeof a->progress - 1) == 0) return;

    snprintf(a->progress, sizeof a->progress, "%s", text);
    a->progress_ns = cli_now_ns();
    fprintf(stderr, "%s: %s\n", show_duration(a->progress_ns - a->began_ns), text);
}

static bool action_is_late(const struct action *a)
{
    return a->cli->timeout_ms != 0 && cli_now_ns() - a->began_ns > a->cli->timeout_ms * MS_NS;
}

/* Send a request, and put its response into a->response. Like the functions below, this returns an exit code and has
 * printed the error. */
static int action_ask(struct action *a, const Lockstep__V1__ChangeMachineRequest *request)
{
    const struct cli *cli = a->cli;
    struct admin_failure failure = {LOCKSTEP_ETIMEDOUT, "did not finish within --timeout"};
    admin_free(a->response);
    a->response = NULL;

    if (!action_is_late(a)) a->response = admin_ask(cli, a->client, RPC_CHANGE_MACHINE, &request->base, &failure);
    if (a->response != NULL)
        return a->response->failed ? cli_fail(cli, EXIT_REFUSED, cli->command->name, "", "%s", a->response->text)
                                   : EXIT_OK;

    /* Once a leader has started the change, a failed request no longer means that nothing happened. */
    if (!a->may_have_changed) return admin_fail(cli, &failure);
    return cli_fail(cli, EXIT_UNKNOWN, cli->command->name,
                    "the change may still complete; it is safe to repeat this command", "%s", failure.text);
}

/* Upload the plugin in chunks. The node dictates the next offset, so an upload can restart on a new leader. */
static int action_store(struct action *a)
{
    const struct version_file *file = &a->plugin.file;
    Lockstep__V1__ChangeMachineRequest request = a->request;
    request.action = ACTION(STORE);
    request.total_bytes = file->count;

    for (;;) {
        size_t left = file->count - request.offset;
        request.chunk = (ProtobufCBinaryData){MIN(left, (size_t)CHUNK_BYTES), file->bytes + request.offset};
        int code = action_ask(a, &request);
        if (code != EXIT_OK || a->response->done) return code;

        if (a->response->offset == request.offset)
            usleep(ASK_AGAIN_US); /* the node writes this file, or receives another */
        request.offset = MIN(a->response->offset, file->count);

        char text[128];
        snprintf(text, sizeof text, "sent %s of %s", show_bytes(request.offset), show_bytes(file->count));
        action_progress(a, text);
    }
}

/* Restart the timeout, and choose a new nonzero ticket, which all requests of this attempt share. */
static void action_begin_attempt(struct action *a)
{
    a->began_ns = a->progress_ns = cli_now_ns();
    a->request.ticket = (a->began_ns ^ (uint64_t)getpid() << 40) | 1;
}

/* Print a line of the result that is not the last line. */
static void action_print_step(const struct action *a, const char *step, const char *text)
{
    if (!a->cli->json) {
        if (a->shard != 0) printf("shard %" PRIu32 ": ", a->shard);
        puts(text);
        fflush(stdout);
        return;
    }
    output_print(OUTPUT(MachineStep, .step = step, .shard = a->shard, .text = text));
}

/* For a warning that does not stop a script. */
static int action_confirm_on_terminal(const struct action *a)
{
    const bool can_ask = !a->cli->json && a->cli->terminal && isatty(STDIN_FILENO);
    return can_ask ? cli_confirm(a->cli, CONFIRM, a->node->cluster) : EXIT_OK;
}

static void action_remember_plan(struct action *a)
{
    char *plans;
    if (asprintf(&plans, "%s\n%s", a->plans != NULL ? a->plans : "", a->response->text) < 0) return;

    free(a->plans);
    a->plans = plans;
}

/* Show the leader's plan, and ask the user to confirm it. The time at the prompt does not count towards --timeout. */
static int action_confirm(struct action *a)
{
    const Lockstep__V1__ChangeMachineResponse *plan = a->response;
    const bool is_about_dry_run = plan->pause_ms != 0 || plan->has_risks || plan->has_drawbacks;
    const bool is_only_warning = plan->has_drawbacks && plan->pause_ms == 0 && !plan->has_risks;

    int code;
    if (is_only_warning) {
        fprintf(stderr, "%s\n", plan->text);
        code = action_confirm_on_terminal(a);
    } else {
        action_print_step(a, "plan", plan->text);
        code = cli_confirm(a->cli, CONFIRM, a->node->cluster);
    }

    /* Accept only what the plan has shown. */
    if (plan->pause_ms != 0) a->request.pause_ms_max = 0;
    if (plan->has_risks) a->request.accepted_risks |= plan->risks;
    if (plan->has_drawbacks) a->request.stop_for_drawbacks = false;
    if (!is_about_dry_run) a->request.confirmed = true;

    action_remember_plan(a);
    action_begin_attempt(a);
    return code;
}

/* Repeat the request until the action is done, supplying the plugin or a confirmation when the node asks. */
static int action_repeat(struct action *a)
{
    for (;;) {
        int code = action_ask(a, &a->request);
        if (code != EXIT_OK) return code;

        if (a->response->needs_file && a->plugin.file.bytes != NULL) {
            code = action_store(a);
        } else if (a->response->needs_file) {
            code = cli_fail(a->cli, EXIT_REFUSED, a->cli->command->name, "specify the plugin file instead",
                            "the leader has not stored version %.12s", version_hex(&a->plugin.file.id).text);
        } else if (a->response->needs_confirmation) {
            code = action_confirm(a);
        } else if (a->response->done) {
            return EXIT_OK;
        } else {
            a->may_have_changed = !a->request.dry_run;
            action_progress(a, a->response->text[0] != 0 ? a->response->text : "waiting for the leader");
            usleep(ASK_AGAIN_US);
        }
        if (code != EXIT_OK) return code;
    }
}

/* A result repeats the warnings of its plan, which the user has just read. */
static void action_print_new_lines(const struct action *a, const char *text)
{
    for (struct slice rest = slice_of(text); rest.size > 0;) {
        const struct slice line = slice_split(&rest, '\n');
        if (a->plans == NULL || memmem(a->plans, strlen(a->plans), line.data, line.size) == NULL)
            printf("%.*s\n", (int)line.size, line.data);
    }
}

static void action_print_result(const struct action *a)
{
    const struct version_hex id = version_hex(&a->plugin.file.id);
    char text[8192];
    if (a->request.action == ACTION(STORE))
        snprintf(text, sizeof text, "%s %s (%.12s) is stored on %s", a->plugin.name, a->plugin.version, id.text,
                 a->node->node);
    else
        snprintf(text, sizeof text, "%s", a->response->text);

    if (!a->cli->json) {
        if (a->shard != 0) printf("shard %" PRIu32 ": ", a->shard);
        action_print_new_lines(a, text);
        fflush(stdout);
        return;
    }

    bool has_file = a->plugin.file.bytes != NULL;
    output_print(OUTPUT(MachineStep, .step = a->request.dry_run ? "dry_run" : "done", .shard = a->shard, .text = text,
                        .version = has_file ? a->plugin.version : NULL, .sha256 = has_file ? id.text : NULL,
                        .map = a->map));
}

/* Return whether the action may upload code, which needs the "deploy" permission or the node's Unix socket. */
static bool action_needs_deploy(const struct action *a)
{
    return a->request.action == ACTION(STORE) || a->request.action == ACTION(UPGRADE);
}

/* Connect anew, and describe the node that answers first. */
static int action_connect(struct action *a)
{
    struct admin_failure failure;
    lockstep_client_close(a->client);
    admin_free(a->node);
    a->client = NULL;
    a->node = NULL;

    int code = cli_connect(a->cli, &a->client);
    if (code != EXIT_OK) return code;
    if (action_needs_deploy(a)) client_prefer_own_sockets(a->client, a->user);

    a->node = admin_ask(a->cli, a->client, RPC_DESCRIBE_MACHINE, NULL, &failure);
    if (a->node != NULL && a->node->active != NULL && a->node->configured != NULL) return EXIT_OK;
    if (a->node != NULL) admin_failure_set(&failure, LOCKSTEP_EPROTO, NULL);
    return admin_fail(a->cli, &failure);
}

/* Connect with this user's identity. If root is not allowed to deploy that way, connect again through the Unix
 * socket of the user who runs the node. */
static int action_connect_as_user(struct action *a)
{
    a->user = geteuid();
    int code = action_connect(a);
    if (code != EXIT_OK || a->user != 0 || a->node->may_change || !action_needs_deploy(a)) return code;
    a->user = a->node->user_id; /* root can open any socket, but must trust only those of the node's user */
    return action_connect(a);
}

/* Return whether the argument is a SHA-256 prefix, as `machine versions` prints it. An existing file with that name
 * takes precedence. */
static bool word_is_version_id(const char *word)
{
    return strlen(word) >= 12 && word[strspn(word, "0123456789abcdef")] == 0 && access(word, F_OK) != 0;
}

/* If `sha256` starts with the prefix, make it the request's version and return true. */
static bool action_select_version(struct action *a, const char *sha256, const char *prefix)
{
    struct version_id *id = &a->plugin.file.id;
    a->request.sha256 = (ProtobufCBinaryData){sizeof id->sha256, id->sha256};
    return strlen(sha256) == 2 * sizeof id->sha256 && strncmp(sha256, prefix, strlen(prefix)) == 0 &&
           text_parse_hex(sha256, strlen(sha256), id->sha256);
}

/* Find the version whose SHA-256 begins with these digits, among the versions that the asked node knows. */
static int action_find_version(struct action *a, const char *prefix)
{
    if (a->node->previous != NULL && action_select_version(a, a->node->previous->sha256, prefix)) return EXIT_OK;
    for (size_t i = 0; i < a->node->n_stored; i++)
        if (action_select_version(a, a->node->stored[i], prefix)) return EXIT_OK;
    return cli_fail(a->cli, EXIT_REFUSED, a->cli->command->name, "'lockstep machine versions' lists the versions",
                    "%.64s is not a file, and %s has no such version", prefix, a->node->node);
}

/* Report how the upgrade treats the map before anything changes. The leader's plan reports a missing convert(). */
static int action_announce_map(struct action *a)
{
    const char *old = a->node->active->version, *new = a->plugin.version;
    if (strcmp(old, new) == 0) {
        a->map = "same_version";
        const bool is_active = strcmp(a->node->active->sha256, version_hex(&a->plugin.file.id).text) == 0;
        if (is_active) return EXIT_OK;

        fprintf(stderr,
                "note: the version text stays \"%s\", so no convert() runs; change the text if the format of keys or "
                "values has changed\n",
                old);
    } else if (a->plugin.has_convert) {
        a->map = "converted";
        fprintf(stderr, "note: convert() of version %s gets the map of version %s\n", new, old);
    } else {
        a->map = "no_convert";
    }
    return EXIT_OK;
}

/* Require confirmation if rollback will be impossible, because the active runtime cannot read the new snapshots
 * (U11). */
static int action_announce_format(struct action *a, uint32_t format)
{
    const Lockstep__V1__MachineVersion *active = a->node->active;
    if (active->runtime[0] == 0 || format <= active->snapshot_format) return EXIT_OK;

    fprintf(stderr,
            "warning: the active version's runtime, %s, cannot read the new file's snapshots, so only a backup leads "
            "back\n",
            active->runtime);
    return cli_confirm(a->cli, CONFIRM, a->node->cluster);
}

static uint32_t members_newest_level(const Lockstep__V1__DescribeMachineResponse *node)
{
    uint32_t level = 0;
    for (size_t i = 0; i < node->n_members; i++) level = MAX(level, node->members[i]->format_level);
    return level;
}

/* Number a minor release like a format level: "0.4.1" is 400. Returns 0 if the text is not a version. */
static uint32_t release_of_version(const char *version)
{
    unsigned major, minor;
    return sscanf(version, "%4u.%2u", &major, &minor) == 2 ? 10000 * major + 100 * minor : 0;
}

static int finalize_add_member(struct action *a, const Lockstep__V1__NodeView *member)
{
    struct releases *seen = &a->releases;
    const uint32_t release = release_of_version(member->version);
    if (release == 0)
        return cli_fail(a->cli, EXIT_REFUSED, a->cli->command->name,
                        "start it, or remove it with 'lockstep member remove'", "%s does not answer", member->name);

    seen->newest = MAX(seen->newest, release);
    if (seen->oldest == 0 || release < seen->oldest) {
        seen->oldest = release;
        snprintf(seen->oldest_member, sizeof seen->oldest_member, "%s of cluster %s still runs lockstep %s",
                 member->name, a->node->cluster, member->version);
    }
    return EXIT_OK;
}

/* Check that the members of this cluster, and of the shards before it, run one minor release (U10). The leader only
 * compares format levels, which two releases may share, and it does not see the other shards. */
static int finalize_check_releases(struct action *a)
{
    struct releases *seen = &a->releases;
    struct admin_failure failure;
    Lockstep__V1__OverviewResponse *overview = admin_ask(a->cli, a->client, RPC_OVERVIEW, NULL, &failure);
    if (overview == NULL) return admin_fail(a->cli, &failure);

    int code = EXIT_OK;
    for (size_t i = 0; i < overview->n_nodes && code == EXIT_OK; i++)
        if (overview->nodes[i]->member[0] != 0) code = finalize_add_member(a, overview->nodes[i]);
    admin_free(overview);
    if (code != EXIT_OK || seen->oldest == 0) return code;

    /* The user means the upgrade to this binary's release, unless an earlier upgrade is still open. */
    if (members_newest_level(a->node) <= a->node->format_level)
        seen->newest = MAX(seen->newest, release_of_version(build_version));
    if (seen->oldest == seen->newest) return EXIT_OK;

    char advice[256];
    snprintf(advice, sizeof advice, "restart all members with lockstep %s, one at a time",
             format_release(seen->newest).text);
    return cli_fail(a->cli, EXIT_REFUSED, a->cli->command->name, advice, "%s", seen->oldest_member);
}

/* Load the plugin, connect, and run the checks and prompts that must precede any change. `word` is a path, a version
 * id or NULL. */
static int action_prepare(struct action *a, const char *word)
{
    const struct cli *cli = a->cli;
    struct admin_failure failure;
    bool is_id = word != NULL && a->request.action == ACTION(UPGRADE) && word_is_version_id(word);
    const char *path = is_id ? NULL : word;

    if (path != NULL) {
        if (plugin_describe(path, confinement_is_wanted(), &a->plugin, failure.text, sizeof failure.text) != 0)
            return cli_fail(cli, EXIT_USAGE, cli->command->name, "", "%s", failure.text);
        a->request.sha256 = (ProtobufCBinaryData){sizeof a->plugin.file.id.sha256, a->plugin.file.id.sha256};
    }

    int code = action_connect_as_user(a);
    if (code != EXIT_OK) return code;
    if (path != NULL && strcmp(a->plugin.name, a->node->machine) != 0)
        return cli_fail(cli, EXIT_REFUSED, cli->command->name, "check the file and --to",
                        "%s is the machine %s, but cluster %s runs %s", path, a->plugin.name, a->node->cluster,
                        a->node->machine);

    if (path != NULL) lint_warn(&a->plugin);
    if (a->request.action == ACTION(CONFIGURED)) return action_announce_format(a, a->node->configured->snapshot_format);
    if (a->request.action == ACTION(FINALIZE_UPGRADE)) return finalize_check_releases(a);

    if (a->request.action == ACTION(STORE)) return EXIT_OK;
    if (path != NULL && upgrade_check_finds_new_errors(cli, a->client, a->node, &a->plugin))
        code = cli_confirm(cli, CONFIRM, a->node->cluster);
    if (code == EXIT_OK) code = action_announce_format(a, a->plugin.runtime.format);
    if (code != EXIT_OK) return code;
    if (a->plugin.is_managed) return action_announce_map(a);
    return is_id ? action_find_version(a, word) : EXIT_OK;
}

static int action_perform(struct action *a)
{
    action_begin_attempt(a);
    int code = a->request.action == ACTION(STORE) ? action_store(a) : action_repeat(a);
    if (code != EXIT_OK) return code;

    a->active_indexes[a->shard] = a->response->index;
    action_print_result(a);
    return EXIT_OK;
}

/* Make two passes, so that no shard switches until all have passed their dry runs. A shard that already has the
 * version passes immediately, so the command can be repeated. */
static int upgrade_shards(struct action *a, const struct shard_map *map)
{
    const struct cli *given = a->cli;
    struct cli cli = *given;
    int code = EXIT_OK;
    a->cli = &cli;

    for (uint32_t step = 0; code == EXIT_OK && step < 2 * map->last; step++) {
        a->shard = step % map->last + 1;
        const struct shard *shard = &map->shards[a->shard];
        if (!shard_map_has(map, a->shard)) continue;

        cli_redirect(&cli, shard->endpoints, shard->cluster_id);
        a->request.dry_run = step < map->last;
        a->request.confirmed = a->may_have_changed = false;

        code = action_connect_as_user(a);
        if (code == EXIT_OK && shard->cluster_id != 0 && shard->cluster_id != a->node->cluster_id)
            code = cli_fail(&cli, EXIT_REFUSED, cli.command->name, "see 'lockstep shard list'",
                            "another cluster is at %s", cli.to);
        if (code == EXIT_OK && a->request.action == ACTION(FINALIZE_UPGRADE)) code = finalize_check_releases(a);
        if (code == EXIT_OK) code = action_perform(a);
    }

    if (code != EXIT_OK)
        fprintf(stderr, "  this concerns shard %" PRIu32 "; %s\n", a->shard,
                a->request.dry_run ? "no shard has switched"
                                   : "the shards before it have switched, so repeat the command, or roll back");
    a->cli = given;
    return code;
}

/* Wait for the backfills of the cluster or shard that the action is connected to. */
static int upgrade_await(const struct action *a)
{
    const struct version_hex file = version_hex(&a->plugin.file.id);
    const char *sha256 = a->request.action == ACTION(CONFIGURED) ? a->node->configured->sha256 : file.text;
    return backfills_await(a->cli, a->client, sha256, a->active_indexes[a->shard]);
}

/* Wait for the backfills of all shards, which run at the same time. A second pass notices a shard that was rolled back
 * during the wait for a later one. */
static int upgrade_await_shards(struct action *a, const struct shard_map *map)
{
    const struct cli *given = a->cli;
    struct cli cli = *given;
    int code = EXIT_OK;
    a->cli = &cli;

    for (uint32_t step = 0; code == EXIT_OK && step < 2 * map->last; step++) {
        a->shard = step % map->last + 1;
        if (!shard_map_has(map, a->shard)) continue;

        cli_redirect(&cli, map->shards[a->shard].endpoints, map->shards[a->shard].cluster_id);
        code = action_connect_as_user(a);
        if (code == EXIT_OK) code = upgrade_await(a);
        if (code != EXIT_OK) fprintf(stderr, "  this concerns shard %" PRIu32 "; all shards had switched\n", a->shard);
    }

    a->cli = given;
    return code;
}

/* With --confirm, the pause and the findings are accepted in advance, which saves a second dry run. */
static void upgrade_request_plan(struct action *a)
{
    const char *name = a->cli->values[CONFIRM];
    if (name != NULL && strcmp(name, a->node->cluster) == 0) return;

    a->request.pause_ms_max = UNCONFIRMED_PAUSE_MS_MAX;
    a->request.stop_for_risks = true;
    a->request.stop_for_drawbacks = true;
}

static void action_close(struct action *a)
{
    admin_free(a->response);
    admin_free(a->node);
    lockstep_client_close(a->client);
    free(a->plans);
    free(a->plugin.file.bytes);
}

/* Run an action from start to finish, on every shard if necessary. `path` is a plugin file, a version id or NULL.
 * Only SKIP uses `position`. */
static int action_run(const struct cli *cli, Lockstep__V1__MachineAction kind, const char *path, uint64_t position)
{
    struct action a = {.cli = cli, .request = LOCKSTEP__V1__CHANGE_MACHINE_REQUEST__INIT};
    const bool is_upgrade = kind == ACTION(UPGRADE) || kind == ACTION(CONFIGURED);
    const struct shard_map *map = NULL;
    a.request.action = kind;
    a.request.position = position;
    a.request.force = is_upgrade && cli->values[FORCE] != NULL;

    int code = action_prepare(&a, path);
    if (code == EXIT_OK && is_upgrade) upgrade_request_plan(&a);
    if (is_upgrade) signal(SIGINT, upgrade_on_signal);

    if (code == EXIT_OK && (is_upgrade || kind == ACTION(FINALIZE_UPGRADE)) && cli->shard == 0)
        code = group_client_find_shards(cli, a.client, &map);
    const bool is_for_all = map != NULL && map->last != 0;
    a.request.of_shard = is_for_all || cli->shard != 0;
    if (code == EXIT_OK) code = is_for_all ? upgrade_shards(&a, map) : action_perform(&a);
    if (code == EXIT_OK && is_upgrade && cli->values[DETACH] == NULL)
        code = is_for_all ? upgrade_await_shards(&a, map) : upgrade_await(&a);

    action_close(&a);
    return code;
}

/* --- views of DescribeMachine --- */

static void versions_print_members(const Lockstep__V1__DescribeMachineResponse *d)
{
    static struct table table;
    table_begin(&table, "NODE|HAS ACTIVE VERSION|STARTED WITH|HIGHEST FORMAT LEVEL");
    for (size_t i = 0; i < d->n_members && i < LOCKSTEP_MEMBERS_MAX; i++) {
        const Lockstep__V1__MachineMember *member = d->members[i];
        table_row(&table);
        table_cell(&table, "%s", member->name);
        const char *has_active = member->has_active ? "yes" : "no";
        table_cell(&table, "%s", member->heard ? has_active : "not heard");
        table_cell(&table, "%.12s", member->configured);
        table_cell(&table, "%s", member->heard ? show_count(member->format_level) : "-");
    }
    table_print(&table, stdout);
}

static void versions_print_one(const char *label, const char *machine, const Lockstep__V1__MachineVersion *version)
{
    if (version == NULL) return;
    printf("%-12s%s %s (%.12s)%s%s\n", label, machine, version->version, version->sha256,
           version->runtime[0] != 0 ? ", runtime " : "", version->runtime);
}

static void versions_print(const void *response)
{
    const Lockstep__V1__DescribeMachineResponse *d = response;
    versions_print_one("active", d->machine, d->active);
    printf("%12sfrom position %" PRIu64 " on; format level %" PRIu32 "\n", "", d->active_from != 0 ? d->active_from : 1,
           d->format_level);
    versions_print_one("previous", d->machine, d->previous);
    versions_print_one("configured", d->machine, d->configured);

    printf("%-12son %s:", "stored", d->node);
    for (size_t i = 0; i < d->n_stored; i++)
        printf("%s %.12s", i > 0 && i % 4 == 0 ? "\n           " : "", d->stored[i]);
    printf("\n");
    versions_print_members(d);
}

static void skipped_print_reason(const Lockstep__V1__SkippedCommand *skipped)
{
    struct frames frames = {0};
    char text[FRAMES_TEXT_BYTES] = "";
    for (; frames.count < skipped->n_backtrace && frames.count < FRAMES_MAX; frames.count++) {
        const Lockstep__V1__Frame *from = skipped->backtrace[frames.count];
        struct frame *to = &frames.of[frames.count];
        *to = (struct frame){.line = from->line, .offset = from->offset, .is_recursive = from->recursive};
        text_printable(to->function, sizeof to->function, from->function, strlen(from->function));
        text_printable(to->file, sizeof to->file, from->file, strlen(from->file));
    }

    frames_append(&frames, FRAMES_INDENTED, text, sizeof text);
    printf(": %s%s\n", skipped->reason, text);
}

static void skipped_print(const void *response)
{
    const Lockstep__V1__DescribeMachineResponse *d = response;
    for (size_t i = 0; i < d->n_skipped; i++) {
        printf("position %" PRIu64, d->skipped[i]->position);
        if (d->skipped[i]->last_position > d->skipped[i]->position)
            printf(", and the same bytes up to position %" PRIu64, d->skipped[i]->last_position);
        if (d->skipped[i]->method[0] != 0) printf(", a call of %s", d->skipped[i]->method);
        skipped_print_reason(d->skipped[i]);
    }

    printf("%s %s skipped since the cluster was bootstrapped\n", show_count(d->skipped_total),
           d->skipped_total == 1 ? "command was" : "commands were");
    if (d->n_skipped > 0)
        printf("to see a command's bytes:\n  lockstep tail --from %" PRIu64 " --count 1 --cluster-id %016" PRIx64 "\n",
               d->skipped[0]->position, d->cluster_id);
}

/* --- the commands --- */

/* For the actions whose arguments need no check. */
static int machine_action_run(struct cli *cli)
{
    return action_run(cli, (Lockstep__V1__MachineAction)cli->command->variant,
                      cli->word_count > 0 ? cli->words[0] : NULL, 0);
}

static int machine_versions_run(struct cli *cli)
{
    return admin_call(cli, RPC_DESCRIBE_MACHINE, NULL, versions_print);
}

static int machine_upgrade_run(struct cli *cli)
{
    bool is_configured = cli->values[CONFIGURED] != NULL;
    if (is_configured == (cli->word_count == 1))
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "", "give either a file or --configured");
    return is_configured ? action_run(cli, ACTION(CONFIGURED), NULL, 0)
                         : action_run(cli, ACTION(UPGRADE), cli->words[0], 0);
}

/* A node symbolizes backtraces on demand, so the first response may be incomplete. */
static bool skipped_are_pending(const void *response)
{
    const Lockstep__V1__DescribeMachineResponse *d = response;
    for (size_t i = 0; i < d->n_skipped; i++)
        if (d->skipped[i]->backtrace_pending) return true;
    return false;
}

static int machine_skip_run(struct cli *cli)
{
    uint64_t position;
    if ((cli->values[LIST] != NULL) == (cli->word_count > 0))
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "'lockstep status' shows where the state machine halted",
                        "give either a POSITION or --list");
    if (cli->values[LIST] != NULL)
        return admin_call_until_done(cli, RPC_DESCRIBE_MACHINE, NULL, skipped_are_pending, skipped_print);

    if (!text_parse_u64(cli->words[0], &position) || position == 0)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "'lockstep status' shows where the state machine halted",
                        "'%.60s' is not a position", cli->words[0]);
    return action_run(cli, ACTION(SKIP), NULL, position);
}

/* Connect to the member `name`. If --to leads there, that address is kept, because it may be a forwarded port. */
static int action_connect_to_member(struct action *a, const char *name)
{
    const int code = action_connect(a);
    if (code != EXIT_OK || strcmp(a->node->node, name) == 0) return code;

    struct cli at_member = *a->cli;
    for (size_t i = 0; i < a->node->n_members; i++) {
        if (strcmp(a->node->members[i]->name, name) != 0) continue;

        at_member.to = a->node->members[i]->client;
        lockstep_client_close(a->client);
        a->client = NULL;
        return cli_connect(&at_member, &a->client);
    }
    return cli_fail(a->cli, EXIT_REFUSED, a->cli->command->name, "'lockstep member list' shows the names",
                    "no member is named %.64s", name);
}

static int member_snapshot_run(struct cli *cli)
{
    struct action a = {.cli = cli, .request = LOCKSTEP__V1__CHANGE_MACHINE_REQUEST__INIT};
    a.request.action = ACTION(SNAPSHOT);
    a.request.member = (char *)(uintptr_t)cli->words[0];

    int code = action_connect_to_member(&a, cli->words[0]);
    if (code == EXIT_OK) code = action_perform(&a);

    action_close(&a);
    return code;
}

static const struct cli_flag snapshot_flags[] = {
    [CONFIRM] = {"confirm", "CLUSTER", "confirm with the cluster name instead of being prompted"},
    {NULL, NULL, NULL},
};

static const struct cli_flag skip_flags[] = {
    [CONFIRM] = {"confirm", "CLUSTER", "confirm with the cluster name instead of being prompted"},
    [LIST] = {"list", NULL, "only list the last 64 skipped commands, newest first, with reasons and backtraces"},
    {NULL, NULL, NULL},
};

static const struct cli_flag upgrade_flags[] = {
    [CONFIRM] = {"confirm", "CLUSTER", "confirm with the cluster name instead of being prompted"},
    [CONFIGURED] =
        {"configured", NULL,
         "switch to the plugin that all members were started with; does not require the \"deploy\" permission"},
    [FORCE] = {"force", NULL,
               "do not check the existing rows, and switch even if pending timers or jobs lose their handlers and "
               "become dead letters"},
    [DETACH] = {"detach", NULL, "exit when the new version is active, without waiting for its backfills"},
    {NULL, NULL, NULL},
};

#define DETAILS_DEPLOY                                                                                                 \
    "To upload a plugin, you need the \"deploy\" permission, or you must be root or the node's user on "               \
    "the node's host.\n"
#define DETAILS_LEADER                                                                                                 \
    "Exit status: 5 if the change is rejected or not confirmed; 6 if the outcome is unknown, in which "                \
    "case you can safely run the command again.\n"

const struct command command_machine_upgrade = {
    .name = "machine upgrade",
    .group = HELP_GROUP_UPGRADE,
    .words = "[FILE.so|SHA256]",
    .text = "switch all replicas to another state machine version",
    .details = "Upgrades the state machine while the cluster runs. First, every reachable member loads the current "
               "state into the new plugin as a dry run. Then all replicas switch at the same log position. New "
               "commands wait during the switch, and earlier commands keep their effects and replies.\n"
               "  lockstep machine upgrade ./bank-2.so\n"
               "  lockstep machine upgrade --configured     # after a new package or image\n"
               "The dry run applies no commands. To see which replies would change, first run 'lockstep machine "
               "replay --machine FILE.so'.\n"
               "You must confirm the upgrade if the dry run shows that the new version would misread stored rows, that "
               "rows or keys of a managed state disappear, that the state outgrows its quota, that "
               "the version text changes but the plugin has no convert(), that a plain state has a different hash() "
               "under the same version text, that the plugin lacks SQL migrations that have run, or that commands "
               "would wait for more than 2 s. If the "
               "new version migrates rows in the background, the command shows the progress of these backfills "
               "until they are complete. It exits with status 6 if one stops, and with 5 if another version becomes "
               "active meanwhile.\n"
               "To roll back, pass the older plugin, or its SHA-256 from 'lockstep machine versions'. This works "
               "even if the active version crashes on new commands. A rollback asks only if data would be misread or "
               "lost. The dry run also tries the way back. If there is "
               "none, the command warns before it changes anything, and on a terminal you must confirm. If the active "
               "plugin cannot read the snapshots that the new plugin's runtime writes, a script must confirm, "
               "too. --force with --confirm skips both the way back and the comparison of the rows.\n" DETAILS_DEPLOY
               "The plugin is uploaded to the leader, which sends it to other hosts only over TLS. Without TLS, run "
               "'lockstep machine store' on each host first.\n"
               "Diagnostics from 'lockstep machine check' are printed as warnings. You must confirm a file with an "
               "error that the active version lacks, unless it is the previous version. For "
               "a managed state machine, the output also reports whether convert() runs; with -o json, \"map\" is "
               "converted, same_version or no_convert.\n"
               "With shards, every shard completes its dry run before the shards switch one at a time. If the "
               "command is interrupted, run it again.\n" DETAILS_LEADER,
    .talks = true,
    .takes_shard = true,
    .timeout = "no limit while the cluster answers",
    .shows_how_to_confirm = true,
    .flags = upgrade_flags,
    .run = machine_upgrade_run,
};

const struct command command_machine_store = {
    .name = "machine store",
    .group = HELP_GROUP_UPGRADE,
    .words = "FILE.so",
    .text = "upload a state machine plugin to one node",
    .details = "Stores a plugin on the node in --to without activating it. Clusters without TLS do not send plugins "
               "between hosts, so run this command on each node's host before 'lockstep machine upgrade'.\n"
               "  lockstep machine store ./bank-2.so --to 10.0.0.2:7401\n"
               "A node deletes a plugin that has not been needed for an hour, or earlier if it has 32 newer "
               "ones.\n" DETAILS_DEPLOY,
    .talks = true,
    .takes_shard = true,
    .timeout = "no limit while the cluster answers",
    .variant = ACTION(STORE),
    .run = machine_action_run,
};

const struct command command_machine_versions = {
    .name = "machine versions",
    .group = HELP_GROUP_UPGRADE,
    .text = "list the active, configured and stored plugin versions",
    .details = "Each version is identified by the SHA-256 of its plugin file. The replicated log determines which "
               "version is active, so restarting a node with another plugin has no effect until you run 'lockstep "
               "machine upgrade --configured'.\n",
    .talks = true,
    .takes_shard = true,
    .run = machine_versions_run,
};

const struct command command_machine_skip = {
    .name = "machine skip",
    .group = HELP_GROUP_TROUBLESHOOT,
    .words = "[POSITION]",
    .text = "skip a command that halts the state machine, or list skips",
    .details = "If a command crashes or hangs the state machine, the leader skips it automatically, provided that "
               "no client can have seen its result. Otherwise the state machine halts, and 'lockstep status' "
               "reports the position. If you can, upgrade to a fixed version instead of skipping.\n"
               "  lockstep machine skip --list\n"
               "  lockstep machine skip 4711\n"
               "A manual skip may invalidate a reply that a client has received, so the command explains the risk "
               "and prompts for the cluster name. Your confirmation also covers any other failing commands that are "
               "already in the log.\n" DETAILS_LEADER,
    .talks = true,
    .takes_shard = true,
    .timeout = "no limit while the cluster answers",
    .flags = skip_flags,
    .run = machine_skip_run,
};

const struct command command_member_snapshot = {
    .name = "member snapshot",
    .group = HELP_GROUP_MEMBERS,
    .words = "NAME",
    .text = "make a member take a snapshot and compact its log now",
    .details = "Returns when the member has stored and verified a snapshot that includes every command it knew to be "
               "committed. A restart then replays nothing from before. The log is compacted as after any snapshot.\n"
               "  lockstep member snapshot n1\n"
               "If the members' states differ and no majority agrees, this is how you choose the state to keep. After "
               "your confirmation, the member erases its whole log before the snapshot, so that nobody replays it. "
               "'lockstep explain states_disagree' lists all steps.\n" DETAILS_LEADER,
    .talks = true,
    .takes_shard = true,
    .timeout = "no limit while the cluster answers",
    .flags = snapshot_flags,
    .run = member_snapshot_run,
};

const struct command command_cluster_finalize_upgrade = {
    .name = "cluster finalize-upgrade",
    .group = HELP_GROUP_UPGRADE,
    .text = "enable the newest formats once all members are upgraded",
    .details = "Raises the cluster's format level, as the last step of a rolling upgrade of lockstep. Until then "
               "the cluster keeps its old formats, so you can downgrade to the previous release. Afterwards, you "
               "can downgrade only by restoring an earlier backup.\n"
               "Every member of every shard must be reachable, must run the same minor release, and must have the "
               "addresses that the log records.\n" DETAILS_LEADER,
    .talks = true,
    .takes_shard = true,
    .timeout = "no limit while the cluster answers",
    .variant = ACTION(FINALIZE_UPGRADE),
    .run = machine_action_run,
};
