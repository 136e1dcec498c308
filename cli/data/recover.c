/* SPDX-License-Identifier: Apache-2.0 */
/* recover.c - `lockstep recover`: after permanent quorum loss, makes a stopped survivor the only member.
 * The command first prints its plan and the possible data loss, and changes nothing until the user confirms. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "cli/data/offline.h"
#include "server/node/common/hashes_file.h"

enum { CONFIG, NODE, CONFIRM };

static void recover_plan_show(const Output__RecoveryPlan *plan)
{
    printf("plan: cluster %s continues with %s as its only member, from %s\n  members removed     ", plan->cluster,
           plan->node, plan->directory);
    for (size_t i = 0; i < plan->n_left_behind; i++) printf("%s%s", i > 0 ? ", " : "", plan->left_behind[i]);
    printf("%s: their data directories will be rejected\n", plan->n_left_behind == 0 ? "nobody" : "");

    printf("  log kept            up to entry %" PRIu64 " of term %" PRIu64 "%s%s\n", plan->last, plan->last_term,
           plan->last_time_ns != 0 ? ", " : "", plan->last_time_ns != 0 ? offline_time(plan->last_time_ns) : "");
    offline_show_divergence("  diverged            ", plan->diverged_at);
    if (plan->last > plan->commit)
        printf("  uncertain           entries %" PRIu64 "..%" PRIu64 " may not have been committed; they will be, "
               "even if a client was\n"
               "                      told that their outcome is unknown\n",
               plan->commit + 1, plan->last);

    printf("  what may be lost    every entry after %" PRIu64 " that the other members committed without this "
           "node, even if it was\n"
           "                      acknowledged to a client; this node cannot tell whether such entries exist\n",
           plan->last);
    if (plan->power_lost)
        puts("                      This host crashed, and at durability \"os\" the newest entries were only in its\n"
             "                      memory: the log ends where its journal cannot be read");
    if (plan->journal_truncated)
        puts("                      This node's journal was truncated, so later entries are lost even if they had\n"
             "                      reached this node");

    const char *restart = "  restart a majority of the members: then nothing is lost\n";
    if (plan->journal_truncated)
        restart = "  restart a majority without this node, and replace it: then nothing is lost\n";
    if (plan->power_lost || (plan->journal_truncated && plan->n_left_behind < 2)) restart = "";

    printf(
        "better options, if possible\n"
        "%s  recover another survivor: choose the most up-to-date log, which has the highest term of the last entry,\n"
        "  and then the highest index; 'lockstep inspect' shows both\n",
        restart);
}

/* `last` is the header of the last log entry. Its index is 0 if the log has no entries after its base. */
static Output__RecoveryPlan *recover_plan(const char *directory, const struct inspect_view *v,
                                          const struct entry_header *last)
{
    const struct configuration *c = &v->configuration.configuration;
    Output__RecoveryPlan *output = OUTPUT(
        RecoveryPlan, .directory = directory, .node = v->identity.name, .cluster = v->identity.bootstrap.cluster,
        .cluster_id = c->cluster_id, .last = v->last, .last_term = last->index != 0 ? last->term : v->table.base.term,
        .last_time_ns = last->index != 0 ? last->time_ns : v->table.base.time_ns, .commit = v->commit,
        .power_lost = v->power_lost, .journal_truncated = v->truncated,
        .diverged_at = offline_diverged_at(directory, v));
    for (uint32_t i = 0; i < c->member_count; i++)
        if (c->members[i].id != v->identity.member_id) OUTPUT_ADD(output, left_behind, output_text(c->members[i].name));
    return output;
}

/* Build the recovery plan. Reject a directory that has lost more than the tail of its journal. */
static int recover_inspect(const struct cli *cli, const struct restore_options *options, Output__RecoveryPlan **ret)
{
    const char *word = options->storage.directory;
    struct inspection *inspection;
    int code = offline_open(cli, word, options->storage.journal_directory, &inspection);
    if (code != EXIT_OK) return code;

    /* A start does not read the SSTables, so their corruption could go unnoticed until all other copies are gone. */
    const struct inspect_view *view = inspect_view(inspection);
    const int verified = view->has_table ? inspect_verify_tables(inspection) : 0;

    /* The plan warns of a diverged replica, which only that file records. */
    char why[1024];
    const int unreadable = node_hashes_file_check(disk_posix(), word, why, sizeof why);

    struct entry_header last = {0};
    if (unreadable != 0)
        code = offline_fail(cli, unreadable, why);
    else if (verified != 0)
        code = offline_fail(cli, verified, "out of memory; free some memory");
    else if (!inspect_is_salvageable(inspection))
        code = cli_fail(cli, EXIT_DIVERGED, "recover",
                        "'lockstep inspect --verify' shows where; recover another survivor, or restore a backup",
                        "%s is corrupt", word);
    else if (!view->has_tail || view->identity.state != IDENTITY_COMPLETE)
        code = cli_fail(cli, EXIT_REFUSED, "recover", "start it as it is", "%s was never part of a cluster", word);
    else if (view->last >= view->first) {
        const uint8_t *entry;
        int rc = inspect_entry(inspection, view->last, &entry, &last, NULL, NULL);
        if (rc != 0) code = offline_fail(cli, rc, "the last log entry cannot be read");
    }

    if (code == EXIT_OK) *ret = recover_plan(word, view, &last);
    inspect_close(inspection);
    return code;
}

static int recover_run(struct cli *cli)
{
    static struct server_options server;
    Output__RecoveryPlan *plan = NULL;
    struct restore_options options;
    struct restore_result result;
    const char *config = cli->values[CONFIG] != NULL ? cli->values[CONFIG] : "lockstep.toml";
    char why[1024];

    int code = offline_restore_options(cli, config, cli->values[NODE], &server, &options);
    if (code == EXIT_OK) code = recover_inspect(cli, &options, &plan);
    if (code != EXIT_OK) return code;
    if (strcmp(plan->cluster, options.cluster) != 0)
        return cli_fail(cli, EXIT_REFUSED, "recover", "give the configuration file of that cluster",
                        "%s belongs to cluster \"%s\", %s says \"%s\"", plan->directory, plan->cluster, config,
                        options.cluster);

    if (cli->json)
        output_print_only(plan);
    else
        recover_plan_show(plan);
    code = cli_confirm(cli, CONFIRM, options.cluster);
    if (code != EXIT_OK) return code;

    int rc = restore_from_survivor(&options, &result, why, sizeof why);
    if (rc != 0) return offline_fail(cli, rc, why);

    const uint64_t cluster_id = result.configuration.configuration.cluster_id;
    if (!cli->json)
        printf("done: cluster %s has the new id %016" PRIx64 ", and %s is its only member\n", result.bootstrap.cluster,
               cluster_id, options.node);
    offline_print_restored(cli, &server, config,
                           OUTPUT(Restored, .directory = plan->directory, .node = options.node,
                                  .member_id = result.member_id, .cluster = options.cluster, .cluster_id = cluster_id,
                                  .old_cluster_id = plan->cluster_id, .last = result.last.index,
                                  .term = result.last.term, .last_position = result.last.next_position - 1,
                                  .last_time_ns = result.last.time_ns));
    return EXIT_OK;
}

static const struct cli_flag flags[] = {
    [CONFIG] = {"config", "FILE", "the configuration file; default: lockstep.toml"},
    [NODE] = {"node", "NAME", "the surviving node; run the command on its host; default: LOCKSTEP_NODE"},
    [CONFIRM] = {"confirm", "CLUSTER", "confirm with the cluster name instead of being prompted"},
    {NULL, NULL, NULL},
};

const struct command command_recover = {
    .name = "recover",
    .group = HELP_GROUP_BACKUP,
    .text = "force a new one-node cluster after permanent quorum loss",
    .details = "Makes one surviving node the only member of the cluster. This is a last resort: acknowledged "
               "commands that did not reach this node are lost. Stop all remaining nodes first, and use 'lockstep "
               "inspect' to find the survivor that has the most up-to-date log and has not diverged.\n"
               "  lockstep recover --config lockstep.toml --node n2\n"
               "  lockstep recover --config lockstep.toml --node n2 --confirm demo -o json\n"
               "Before changing anything, the command prints its plan and the possible data loss, and prompts for "
               "the cluster name. If recovery is interrupted, run it again.\n"
               "The cluster gets a new id. A node that starts with another member's old directory exits when it "
               "reaches this one, so add those nodes again with empty directories. If the old cluster still has a "
               "leader, this node exits at its first start instead.\n"
               "Exit status (nothing is changed in these cases):\n"
               "  5  you did not confirm, or a running node is using the directory\n"
               "  7  the data directory is corrupt\n",
    .flags = flags,
    .run = recover_run,
};
