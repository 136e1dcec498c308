/* SPDX-License-Identifier: Apache-2.0 */
/* machine_show.c - `lockstep machine versions` and `machine skip --list`: two views of DescribeMachine. */
#include <inttypes.h>

#include "cli/cluster/machine_show.h"

#include "cli/common/admin.h"
#include "cli/common/output.h"

static int machine_show(const struct cli *cli, admin_print *print)
{
    Lockstep__V1__DescribeMachineRequest request = LOCKSTEP__V1__DESCRIBE_MACHINE_REQUEST__INIT;
    return admin_call(cli, RPC_DESCRIBE_MACHINE, &request.base, &lockstep__v1__describe_machine_response__descriptor,
                      print);
}

static void versions_print_members(const Lockstep__V1__DescribeMachineResponse *d)
{
    static struct table table;
    table_begin(&table, "NODE|HAS ACTIVE VERSION|STARTED WITH|HIGHEST FORMAT LEVEL");
    for (size_t i = 0; i < d->n_members && i < LOCKSTEP_MEMBERS_MAX; i++) {
        const Lockstep__V1__MachineMember *member = d->members[i];
        table_row(&table);
        table_cell(&table, "%s", member->name);
        table_cell(&table, "%s", !member->heard ? "not heard" : member->has_active ? "yes" : "no");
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

static void skipped_print(const void *response)
{
    const Lockstep__V1__DescribeMachineResponse *d = response;
    for (size_t i = 0; i < d->n_skipped; i++) {
        printf("position %" PRIu64, d->skipped[i]->position);
        if (d->skipped[i]->last_position > d->skipped[i]->position)
            printf(", and the same bytes up to position %" PRIu64, d->skipped[i]->last_position);
        if (d->skipped[i]->method[0] != 0) printf(", a call of %s", d->skipped[i]->method);
        printf(": %s\n", d->skipped[i]->reason);
    }
    printf("%s %s skipped since the cluster was bootstrapped\n", show_count(d->skipped_total),
           d->skipped_total == 1 ? "command was" : "commands were");
    if (d->n_skipped > 0)
        printf("to see a command's bytes:\n  lockstep tail --from %" PRIu64 " --count 1 --cluster-id %016" PRIx64 "\n",
               d->skipped[0]->position, d->cluster_id);
}

static int machine_versions_run(struct cli *cli)
{
    return machine_show(cli, versions_print);
}

int machine_show_skipped(const struct cli *cli)
{
    return machine_show(cli, skipped_print);
}

const struct command command_machine_versions = {
    .name = "machine versions",
    .text = "list the machine's active, configured and stored versions",
    .details = "A version is named by the SHA-256 of its file. The log decides which version is active. A restart with "
               "another\n"
               "file changes nothing until 'lockstep machine upgrade --configured'.\n",
    .talks = true,
    .run = machine_versions_run,
};
