/* SPDX-License-Identifier: Apache-2.0 */
/* status.c - `lockstep status` and `lockstep member list`.
 *
 * Both commands print the *overview*, which is one node's view of all members, with the cluster's health and its
 * current problems. The node does the analysis and supplies the advice, so this file mostly lays out text. In a
 * sharded application, `status` fetches one overview per shard and prints a summary. status_application.c prints the
 * part about entities and queues. */
#include "cli/cluster/status.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdarg.h>
#include <string.h>
#include <sys/param.h>

#include "base/dial.h"
#include "base/text.h"
#include "cli/common/prose.h"
#include "cli/shards/group_client.h"
#include "statemachine/runtime.h"

enum { STATUS_TEXT_BYTES = 1024, STATUS_INDENT = 3 };
enum { WIDE, CLIENTS }; /* the flags of `status` */

/* --- asking --- */

Lockstep__V1__OverviewResponse *status_ask(const struct cli *cli, struct lockstep_client *client,
                                           struct admin_failure *ret_failure)
{
    Lockstep__V1__OverviewRequest request = LOCKSTEP__V1__OVERVIEW_REQUEST__INIT;
    request.clients = cli->command == &command_status && cli->values[CLIENTS] != NULL;
    Lockstep__V1__OverviewResponse *overview = admin_ask(cli, client, RPC_OVERVIEW, &request.base, ret_failure);
    if (overview == NULL) return NULL;

    /* Protobuf allows any submessage to be absent. Check once here, so that the printing code can dereference them. */
    if (overview->health != NULL && overview->cluster != NULL && overview->n_nodes <= LOCKSTEP_MEMBERS_MAX)
        return overview;
    admin_free(overview);
    *ret_failure = (struct admin_failure){LOCKSTEP_EPROTO, "the node's overview is malformed"};
    return NULL;
}

/* A node with an empty data directory knows nothing about the cluster. If `first` comes from such a node, replace it
 * with the overview of the first endpoint that is a member, if there is one. Each endpoint gets a client of its own,
 * because a client with several endpoints would prefer the empty node to a member that is slow to connect. */
static Lockstep__V1__OverviewResponse *status_prefer_member(const struct cli *cli, const char *endpoints,
                                                            Lockstep__V1__OverviewResponse *first)
{
    if (first == NULL || first->cluster->id[0] != 0) return first;

    while (endpoints != NULL) {
        char endpoint[LOCKSTEP_ENDPOINT_BYTES_MAX];
        const struct slice listed = dial_list_take(&endpoints);
        snprintf(endpoint, sizeof endpoint, "%.*s", SLICE_WHOLE(listed));

        struct lockstep_client *client;
        struct admin_failure failure;
        if (listed.size == 0 || cli_open_members(cli, endpoint, cli->timeout_ms, &client, NULL, 0) != 0) continue;
        Lockstep__V1__OverviewResponse *other = status_ask(cli, client, &failure);
        lockstep_client_close(client);

        if (other != NULL && other->cluster->id[0] != 0) {
            admin_free(first);
            return other;
        }
        admin_free(other);
    }
    return first;
}

/* Ask the cluster of --to, and return the exit code of `show`. */
static int status_call(struct cli *cli, int (*show)(const struct cli *, const Lockstep__V1__OverviewResponse *))
{
    struct lockstep_client *client;
    struct admin_failure failure;
    if (cli->timeout_ms == 0) cli->timeout_ms = STATUS_TIMEOUT_MS;
    int code = cli_connect(cli, &client);
    if (code != EXIT_OK) return code;

    Lockstep__V1__OverviewResponse *overview = status_ask(cli, client, &failure);
    lockstep_client_close(client);
    overview = status_prefer_member(cli, group_client_endpoints(cli), overview);
    code = overview != NULL ? show(cli, overview) : admin_fail(cli, &failure);
    admin_free(overview);
    return code;
}

/* --- parts --- */

/* "demo: working normally", or "demo, shard 2: working normally". Valid until the next call. */
static const char *status_headline(const Lockstep__V1__OverviewResponse *overview)
{
    static char line[STATUS_TEXT_BYTES];
    char shard[24] = "";
    if (overview->application != NULL && overview->application->shard != NULL)
        snprintf(shard, sizeof shard, ", shard %" PRIu32, overview->application->shard->number);

    char *headline = line + snprintf(line, sizeof line, "%.63s%s: ", overview->cluster->name, shard);
    snprintf(headline, sizeof line - (size_t)(headline - line), "%s", overview->health->text);
    headline[0] = (char)tolower((unsigned char)headline[0]);
    return line;
}

static void status_row(struct table *table, const Lockstep__V1__OverviewResponse *overview,
                       const Lockstep__V1__NodeView *node)
{
    table_row(table);
    table_cell(table, "%s", strcmp(node->name, overview->cluster->leader) == 0 ? "*" : " ");
    table_cell(table, "%s", node->name);
}

/* The node's worst problem, else its role. */
static const char *status_role(const Lockstep__V1__NodeView *node)
{
    if (node->state[0] != 0) return node->state;
    bool is_special = node->member[0] != 0 && strcmp(node->member, "voter") != 0;
    return is_special && strcmp(node->role, "leader") != 0 ? node->member : node->role;
}

void status_print_positions(const Lockstep__V1__OverviewResponse *overview, FILE *to)
{
    static struct table table;
    table_begin(&table, " |NODE|VERSION|TERM|COMMIT|APPLIED|DURABLE|LINK|STATE HASH|REPLY HASH");
    for (size_t i = 0; i < overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *node = overview->nodes[i];
        status_row(&table, overview, node);
        if (!node->reachable) continue;

        table_cell(&table, "%s", node->version);
        table_cell(&table, "%" PRIu64, node->term);
        table_cell(&table, "%" PRIu64, node->commit);
        table_cell(&table, "%" PRIu64, node->applied);
        table_cell(&table, "%" PRIu64, node->durable);
        table_cell(&table, "%s", node->path);
        /* Eight digits are enough for display; -o json has all. */
        table_cell(&table, "%.8s@%" PRIu64, node->state_hash[0] != 0 ? node->state_hash : "none", node->hash_index);
        table_cell(&table, "%.8s@%" PRIu64, node->reply_hash[0] != 0 ? node->reply_hash : "none", node->hash_index);
    }
    table_print(&table, to);
}

/* --- status --- */

static const struct cli_flag status_flags[] = {
    [WIDE] = {"wide", NULL,
              "also show terms, positions, hashes and links (tcp or shared memory), and do not truncate columns"},
    [CLIENTS] = {"clients", NULL,
                 "show only the contacted node's clients, with their connections, requests and quota usage"},
    {NULL, NULL, NULL},
};

/* Print a paragraph in 80 columns. */
__attribute__((format(printf, 1, 2))) static void status_say(const char *format, ...)
{
    char text[STATUS_TEXT_BYTES];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    prose_print_beside("", 0, text);
}

static const char *status_durability(const char *level)
{
    if (strcmp(level, "fsync") == 0) return ", durability fsync";
    return strcmp(level, "os") == 0 ? ", durability os (page cache)" : "";
}

static bool status_builds_are_equal(const Lockstep__V1__NodeView *a, const Lockstep__V1__NodeView *b)
{
    return strcmp(a->version, b->version) == 0 && strcmp(a->build_commit, b->build_commit) == 0;
}

/* Print one sentence per distinct build, when reaching the first member that runs it. */
static void status_print_builds(const Lockstep__V1__OverviewResponse *overview)
{
    for (size_t i = 0; i < overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *first = overview->nodes[i];
        char names[STATUS_TEXT_BYTES] = "";
        size_t count = 0;
        bool is_told = first->version[0] == 0, has_others = false;
        for (size_t k = 0; k < overview->n_nodes; k++) {
            const bool is_equal = status_builds_are_equal(first, overview->nodes[k]);
            is_told |= is_equal && k < i;
            has_others |= !is_equal && overview->nodes[k]->version[0] != 0;
            if (is_equal) text_append(names, sizeof names, "%s%s", count++ > 0 ? ", " : "", overview->nodes[k]->name);
        }

        if (!is_told)
            status_say("%s run%s lockstep %s (%s).", has_others ? names : "The cluster",
                       has_others && count > 1 ? "" : "s", first->version, first->build_commit);
    }
}

/* Print the opening lines: the cluster's health, its software versions, the age of its backup, and any membership
 * change. */
static void status_print_health(const Lockstep__V1__OverviewResponse *overview)
{
    const Lockstep__V1__ClusterView *cluster = overview->cluster;
    const char *headline = status_headline(overview);
    char about[STATUS_TEXT_BYTES];
    int capacity = PROSE_COLUMNS - snprintf(about, sizeof about, "machine %s %s%s", cluster->machine,
                                            cluster->machine_version, status_durability(cluster->durability));
    if ((int)strlen(headline) + 2 <= capacity) {
        printf("%-*s%s\n", capacity, headline, about);
    } else {
        status_say("%s", headline);
        status_say("%s", about);
    }

    if (overview->health->sentence[0] != 0) status_say("%s", overview->health->sentence);
    status_print_builds(overview);
    if (cluster->machine_runtime[0] != 0) status_say("The machine's runtime is %s.", cluster->machine_runtime);

    if (cluster->backup_ms != 0)
        status_say("The %s backup is %s old.", cluster->backup_is_continuous ? "continuous" : "newest",
                   text_about_duration(overview->time_ms - cluster->backup_ms).text);
    else if (cluster->id[0] != 0)
        status_say("No backup is known.");

    if (cluster->change[0] != 0) status_say("Members are being changed: %s.", cluster->change);
    if (cluster->joint)
        status_say("Configuration %" PRIu64 " is in joint consensus: old and new voters must both agree.",
                   cluster->configuration);
}

static void status_print_nodes(const Lockstep__V1__OverviewResponse *overview, bool is_wide)
{
    enum { NAME = 1, ADDRESS = 2 };
    static struct table table;
    table_begin(&table, " |NODE|ADDRESS|ROLE|LOG|STATE|DISK FREE|UP");
    for (size_t i = 0; i < overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *node = overview->nodes[i];
        status_row(&table, overview, node);
        table_cell(&table, "%s", node->client);
        table_cell(&table, "%s", status_role(node));
        if (!node->reachable || node->started_ms == 0) continue; /* connected, but no report yet */

        if (node->apply_lag_us >= 1000000)
            table_cell(&table, "%s behind", text_about_duration(node->apply_lag_us / 1000).text);
        else
            table_cell(&table, "%s", node->applied > 0 && overview->cluster->leader[0] != 0 ? "up to date" : "");
        const char *agreement = node->hash_index > 0 ? "same" : "";
        table_cell(&table, "%s", node->same ? agreement : "differs");
        table_cell(&table, "%s", text_about_bytes(node->disk_free_bytes).text);
        table_cell(&table, "%s", text_about_duration(overview->time_ms - node->started_ms).text);
    }

    if (!is_wide && table_width(&table) > PROSE_COLUMNS) {
        table_drop_column(&table, ADDRESS); /* a truncated address would be useless */
        table_shorten(&table, NAME, PROSE_COLUMNS);
    }
    table_print(&table, stdout);
}

/* A long command is continued with backslashes, so that it can still be copied into a shell. */
static void status_print_command(const char *command)
{
    int column = printf("%*s$", STATUS_INDENT, "");
    for (int bytes; (bytes = (int)strcspn(command, " ")) > 0; command += bytes + (command[bytes] == ' ')) {
        if (column + bytes + (command[bytes] != 0 ? 3 : 1) > PROSE_COLUMNS) {
            puts(" \\");
            column = printf("%*s ", STATUS_INDENT, "");
        }
        column += printf(" %.*s", bytes, command);
    }
    putchar('\n');
}

static bool status_problems_are_alike(const Lockstep__V1__Problem *a, const Lockstep__V1__Problem *b)
{
    return strcmp(a->code, b->code) == 0 && strcmp(a->advice, b->advice) == 0 && strcmp(a->command, b->command) == 0;
}

/* Problems that differ only in their facts share a heading and their advice. */
static void status_print_problems(const Lockstep__V1__OverviewResponse *overview, const char *prefix)
{
    Lockstep__V1__Problem *const *problems = overview->problems;
    for (size_t i = 0; i < overview->n_problems;) {
        const Lockstep__V1__Problem *first = problems[i];
        printf("\n%s%.32s, for %s:\n", prefix, first->code,
               text_about_duration(overview->time_ms - first->since_ms).text);
        for (; i < overview->n_problems && status_problems_are_alike(first, problems[i]); i++)
            prose_print_beside("", STATUS_INDENT, problems[i]->text);
        if (first->advice[0] != 0) prose_print_beside("", STATUS_INDENT, first->advice);
        if (first->command[0] != 0) status_print_command(first->command);
    }
}

static void status_print_notes(const Lockstep__V1__OverviewResponse *overview)
{
    bool is_apart = overview->n_notes > 0;
    if (is_apart) putchar('\n');
    for (size_t i = 0; i < overview->n_notes; i++) status_say("%s", overview->notes[i]);

    for (size_t i = 0; i < overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *node = overview->nodes[i];

        /* Omit a note that one of the problems already includes. */
        bool has_note = node->note[0] != 0;
        for (size_t k = 0; has_note && k < overview->n_problems; k++)
            has_note = strcasestr(overview->problems[k]->text, node->note) == NULL;
        bool runs_other = node->reachable && node->machine_version[0] != 0 &&
                          strcmp(node->machine_version, overview->cluster->machine_version) != 0;
        if (!has_note && !runs_other) continue;

        if (!is_apart) putchar('\n');
        is_apart = true;
        if (has_note) status_say("%s: %s", node->name, node->note);
        if (runs_other) status_say("%s: runs %s %s", node->name, overview->cluster->machine, node->machine_version);
    }
}

static void status_print_clients(const Lockstep__V1__OverviewResponse *overview)
{
    static struct table table;
    table_begin(&table, "CLIENT|CONNS|STREAMS|COMMANDS|QUERIES|MEMORY|QUOTA USED");
    for (size_t i = 0; i < overview->n_clients && table.rows < TABLE_ROWS_MAX; i++) {
        const Lockstep__V1__ClientView *client = overview->clients[i];
        table_row(&table);
        table_cell(&table, "%s", client->name);
        table_cell(&table, "%s", show_count(client->connections));
        table_cell(&table, "%s", show_count(client->streams));
        table_cell(&table, "%s", show_count(client->commands));
        table_cell(&table, "%s", show_count(client->queries));
        table_cell(&table, "%s", text_about_bytes(client->memory_bytes).text);
        table_cell(&table, "%" PRIu32 "%%%s%s", client->quota_percent, client->quota[0] != 0 ? " " : "", client->quota);
    }

    table_shorten(&table, 0, PROSE_COLUMNS);
    printf("Clients of %s (--to chooses the node):\n", overview->node);
    table_print(&table, stdout);
}

/* Return the exit code for this overview. Diverged replicas take precedence over a missing leader, and other
 * problems do not count. */
static int status_exit(const Lockstep__V1__OverviewResponse *overview)
{
    for (size_t i = 0; i < overview->n_nodes; i++)
        if (overview->nodes[i]->reachable && !overview->nodes[i]->same) return EXIT_DIVERGED;
    return overview->cluster->leader[0] != 0 ? EXIT_OK : EXIT_NOT_READY;
}

/* --- all shards --- */

/* Fetch the overview of a shard in the map. Returns NULL, with the reason in `why`, if the shard does not answer or
 * another cluster answers at its addresses. */
static Lockstep__V1__OverviewResponse *status_ask_shard(const struct cli *cli, const Lockstep__V1__MappedShard *shard,
                                                        char *why, size_t capacity)
{
    struct lockstep_client *client;
    struct admin_failure failure;
    struct cli at_shard = *cli;
    cli_redirect(&at_shard, shard->endpoints, 0);

    if (cli_open_members(&at_shard, shard->endpoints, cli->timeout_ms, &client, why, capacity) != 0) return NULL;
    Lockstep__V1__OverviewResponse *overview = status_ask(cli, client, &failure);
    lockstep_client_close(client);
    overview = status_prefer_member(&at_shard, shard->endpoints, overview);

    const Lockstep__V1__Application *application = overview != NULL ? overview->application : NULL;
    if (application != NULL && application->shard != NULL && application->shard->number == shard->number)
        return overview;
    snprintf(why, capacity, "%.900s",
             overview != NULL ? "its state machine has not started, or another cluster answers" : failure.text);
    admin_free(overview);
    return NULL;
}

/* Problems are sorted by severity, so checking the first one is enough. */
static bool status_has_trouble(const Lockstep__V1__OverviewResponse *overview)
{
    return overview == NULL || (overview->n_problems > 0 && strcmp(overview->problems[0]->level, "info") != 0);
}

/* Summarize all shards. `all` is in shard map order, with NULL for a shard that did not respond. */
static void status_print_shards_together(const Lockstep__V1__OverviewResponse *asked,
                                         Lockstep__V1__OverviewResponse *const *all, bool is_wide)
{
    static struct table table;
    const Lockstep__V1__Shard *own = asked->application->shard;
    size_t troubled = 0;
    uint64_t backup_age_ms = 0; /* of the oldest; UINT64_MAX = a shard has none */
    bool versions_differ = false;

    for (size_t i = 0; i < own->n_map; i++) {
        if (status_has_trouble(all[i])) troubled++;
        if (all[i] == NULL) continue;

        const Lockstep__V1__ClusterView *cluster = all[i]->cluster;
        uint64_t age_ms = UINT64_MAX;
        if (cluster->backup_ms != 0) age_ms = all[i]->time_ms - MIN(all[i]->time_ms, cluster->backup_ms);
        backup_age_ms = MAX(backup_age_ms, age_ms);
        if (strcmp(cluster->machine_sha256, asked->cluster->machine_sha256) != 0) versions_differ = true;
    }

    char trouble[64] = "working normally";
    if (versions_differ) strcpy(trouble, "with different versions");
    if (troubled > 0) snprintf(trouble, sizeof trouble, "%zu with problems", troubled);

    /* An overview lists only the first shards, so nothing is known about the others. */
    char scope[64] = "";
    if (own->n_map < own->shards) snprintf(scope, sizeof scope, " among the first %zu", own->n_map);
    status_say("%s: %" PRIu32 " shard%s, %s%s", asked->cluster->machine, own->shards, own->shards == 1 ? "" : "s",
               trouble, scope);
    if (versions_differ)
        status_say(
            "The shards run different versions of the state machine. Run 'lockstep machine upgrade' to align them.");

    if (backup_age_ms == UINT64_MAX)
        status_say("No backup of all shards is known.");
    else
        status_say("The newest backup%s is %s old.", scope, text_about_duration(backup_age_ms).text);

    /* A table has a fixed capacity, so a long list is printed as several tables. */
    for (size_t i = 0; i < own->n_map; i++) {
        if (i % (TABLE_ROWS_MAX - 1) == 0) table_begin(&table, " |SHARD|BUCKETS|LEADER|VERSION|QUOTA USED|HEALTH");
        table_row(&table);
        table_cell(&table, "%s", status_has_trouble(all[i]) ? "!" : " ");
        table_cell(&table, "%" PRIu32, own->map[i]->number);
        if (all[i] != NULL) {
            const Lockstep__V1__Application *application = all[i]->application;
            table_cell(&table, "%s", text_write_count(application->shard->buckets).text);
            table_cell(&table, "%s", all[i]->cluster->leader);
            table_cell(&table, "%s (%.12s)", all[i]->cluster->machine_version, all[i]->cluster->machine_sha256);
            table_cell(&table, "%.0f%%", 100 * (double)application->bytes / (double)MAX(application->quota_bytes, 1));
            table_cell(&table, "%s", all[i]->health->text);
        }
        if (table.rows < TABLE_ROWS_MAX && i + 1 < own->n_map) continue;
        putchar('\n');
        table_print(&table, stdout);
    }
    if (own->n_map < own->shards)
        status_say("'lockstep shard list' shows the remaining shards, which are not counted here.");

    status_print_sum(asked, all, own->n_map, is_wide);
    for (size_t i = 0; i < own->n_map; i++) {
        char prefix[32];
        snprintf(prefix, sizeof prefix, "shard %" PRIu32 ": ", own->map[i]->number);
        if (all[i] != NULL) status_print_problems(all[i], prefix);
    }
    putchar('\n');
    status_say("'lockstep status --shard N' shows the nodes of a shard.");
}

/* Fetch and print the overviews of all shards. `asked` is the overview that has supplied the shard map. Returns the
 * highest exit code of any shard. */
static int status_show_shards(const struct cli *cli, const Lockstep__V1__OverviewResponse *asked)
{
    static char reasons[APPLICATION_SHARDS_MAX][STATUS_TEXT_BYTES];
    Lockstep__V1__OverviewResponse *all[APPLICATION_SHARDS_MAX];
    const Lockstep__V1__Shard *own = asked->application->shard;
    int code = EXIT_OK;

    for (size_t i = 0; i < own->n_map; i++) {
        all[i] = status_ask_shard(cli, own->map[i], reasons[i], sizeof reasons[i]);
        code = MAX(code, all[i] != NULL ? status_exit(all[i]) : EXIT_NOT_READY);
        if (cli->json && all[i] != NULL) output_print(all[i]);
    }

    if (!cli->json) status_print_shards_together(asked, all, cli->values[WIDE] != NULL);
    fflush(stdout);
    for (size_t i = 0; i < own->n_map; i++) {
        char what[32];
        snprintf(what, sizeof what, "shard %" PRIu32, own->map[i]->number);
        if (all[i] == NULL) cli_complain(what, reasons[i], NULL);
        admin_free(all[i]);
    }
    return code;
}

/* A fenced shard is shown alone, because its map may still list the shards from which it was copied (SH14). A copy
 * that is not fenced yet sends no map. */
static bool status_means_all_shards(const struct cli *cli, const Lockstep__V1__OverviewResponse *overview)
{
    const Lockstep__V1__Shard *own = overview->application != NULL ? overview->application->shard : NULL;
    if (own == NULL || own->n_map == 0 || own->n_map > APPLICATION_SHARDS_MAX) return false;

    return cli->shard == 0 && cli->values[CLIENTS] == NULL && strcmp(own->mode, "fenced") != 0 &&
           strcmp(own->mode, "removed") != 0;
}

static int status_show(const struct cli *cli, const Lockstep__V1__OverviewResponse *overview)
{
    if (status_means_all_shards(cli, overview)) return status_show_shards(cli, overview);

    int code = status_exit(overview);
    if (cli->json) {
        output_print(overview);
        return code;
    }
    if (cli->values[CLIENTS] != NULL) {
        status_print_clients(overview);
        return code;
    }

    bool is_wide = cli->values[WIDE] != NULL;
    status_print_health(overview);
    putchar('\n');
    status_print_nodes(overview, is_wide);
    if (is_wide) {
        printf("\nCluster %s, as %s sees it:\n",
               overview->cluster->id[0] != 0 ? overview->cluster->id : "without an id", overview->node);
        status_print_positions(overview, stdout);
    }
    status_print_application(overview, is_wide);
    status_print_problems(overview, "");
    status_print_notes(overview);

    fflush(stdout);
    if (code == EXIT_DIVERGED)
        cli_complain("status", "the replicas have diverged",
                     "if this persists, the state machine is not deterministic");
    if (code == EXIT_NOT_READY)
        cli_complain("status", "there is no leader",
                     "the output above shows what this node is waiting for; use --to to contact another node");
    return code;
}

static int status_run(struct cli *cli)
{
    return status_call(cli, status_show);
}

const struct command command_status = {
    .name = "status",
    .group = HELP_GROUP_COMMON,
    .text = "show the cluster's health, fault tolerance and problems",
    .details = "Contacts one node, which reports on all members. Its figures for other members can be up to one "
               "second old. The leader is marked with *. To learn more about a problem, run 'lockstep explain "
               "CODE'.\n"
               "  lockstep status --to 10.0.0.1:7401\n"
               "With -o json, the output is the same object as /status.json. With shards, the command contacts one "
               "node per shard, and -o json prints one line per shard.\n"
               "Exit status: 3 if there is no leader; 7 if replicas have diverged. Other problems do not affect the "
               "exit status.\n",
    .talks = true,
    .takes_shard = true,
    .timeout = "2s",
    .flags = status_flags,
    .run = status_run,
};

/* --- member list --- */

static int member_list_show(const struct cli *cli, const Lockstep__V1__OverviewResponse *overview)
{
    static struct table table;
    table_begin(&table, "NODE|ID|CLIENT|PEER|MEMBER|PRIORITY");
    for (size_t i = 0; i < overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *node = overview->nodes[i];
        if (cli->json) output_print(node);
        table_row(&table);
        table_cell(&table, "%s", node->name);
        table_cell(&table, "%s", node->id);
        table_cell(&table, "%s", node->client);
        table_cell(&table, "%s", node->peer);
        table_cell(&table, "%s", node->member);
        table_cell(&table, "%" PRIu32, node->priority);
    }
    if (cli->json) return EXIT_OK;

    if (table_width(&table) <= PROSE_COLUMNS)
        table_print(&table, stdout);
    else
        table_print_blocks(&table, stdout);
    return EXIT_OK;
}

static int member_list_run(struct cli *cli)
{
    return status_call(cli, member_list_show);
}

const struct command command_member_list = {
    .name = "member list",
    .group = HELP_GROUP_MEMBERS,
    .text = "list the members with their ids, addresses and roles",
    .details = "Shows the membership as the contacted node knows it. This works even if the cluster has no leader.\n",
    .talks = true,
    .takes_shard = true,
    .timeout = "2s",
    .run = member_list_run,
};
