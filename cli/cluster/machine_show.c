/* SPDX-License-Identifier: Apache-2.0 */
/* machine_show.c - `lockstep machine versions` and `machine skipped`: two views of DescribeMachine. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "cli/common/admin.h"
#include "cli/common/output.h"
#include "storage/machine_change.h"

static int machine_show(const struct cli *cli, admin_print *print)
{
    Lockstep__V1__DescribeMachineRequest request = LOCKSTEP__V1__DESCRIBE_MACHINE_REQUEST__INIT;
    return admin_call(cli, RPC_DESCRIBE_MACHINE, &request.base, &lockstep__v1__describe_machine_response__descriptor,
                      print);
}

/* "" = the field names no version. */
static struct version_hex sha256_text(ProtobufCBinaryData field)
{
    struct version_id id;
    if (field.len != sizeof id.sha256) return (struct version_hex){""};
    memcpy(id.sha256, field.data, field.len);
    return version_hex(&id);
}

static int sha256_compare(const void *a, const void *b)
{
    return strcmp(sha256_text(*(const ProtobufCBinaryData *)a).text, sha256_text(*(const ProtobufCBinaryData *)b).text);
}

static void versions_print_json(const Lockstep__V1__DescribeMachineResponse *d)
{
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    json_text(&json, "node", d->name);
    json_text(&json, "machine", d->machine);
    json_number(&json, "format_level", d->format_level);
    json_object(&json, "active");
    json_text(&json, "version", d->active_version);
    json_text(&json, "sha256", sha256_text(d->active_sha256).text);
    json_number(&json, "from", d->active_from);
    json_end(&json);
    if (d->previous_sha256.len > 0) {
        json_object(&json, "previous");
        json_text(&json, "version", d->previous_version);
        json_text(&json, "sha256", sha256_text(d->previous_sha256).text);
        json_end(&json);
    } else {
        json_null(&json, "previous");
    }
    json_array(&json, "stored");
    for (size_t i = 0; i < d->n_stored_sha256; i++) json_text(&json, NULL, sha256_text(d->stored_sha256[i]).text);
    json_end(&json);
    json_array(&json, "members");
    for (size_t i = 0; i < d->n_members; i++) {
        const Lockstep__V1__MachineMember *member = d->members[i];
        json_object(&json, NULL);
        json_text(&json, "name", member->name);
        json_bool(&json, "heard", member->heard);
        json_bool(&json, "has_active", member->has_active);
        json_text(&json, "configured", sha256_text(member->configured_sha256).text);
        json_number(&json, "format_level", member->format_level);
        json_end(&json);
    }
    json_end(&json);
    json_signed(&json, "exit", EXIT_OK);
    json_end(&json);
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
        table_cell(&table, "%.12s", sha256_text(member->configured_sha256).text);
        table_cell(&table, "%s", member->heard ? show_count(member->format_level) : "-");
    }
    table_print(&table, stdout);
}

static void versions_print(const struct cli *cli, const void *response)
{
    const Lockstep__V1__DescribeMachineResponse *d = response;
    if (d->n_stored_sha256 > 1) qsort(d->stored_sha256, d->n_stored_sha256, sizeof *d->stored_sha256, sha256_compare);
    if (cli->json) {
        versions_print_json(d);
        return;
    }
    printf("active    %s %s (%.12s)", d->machine, d->active_version, sha256_text(d->active_sha256).text);
    if (d->active_from != 0) printf(", from position %" PRIu64 " on", d->active_from);
    printf("; format level %" PRIu32 "\n", d->format_level);
    if (d->previous_sha256.len > 0)
        printf("previous  %s %s (%.12s)\n", d->machine, d->previous_version, sha256_text(d->previous_sha256).text);
    printf("stored    on %s:", d->name);
    for (size_t i = 0; i < d->n_stored_sha256; i++)
        printf("%s %.12s%s", i > 0 && i % 3 == 0 ? "\n         " : "", sha256_text(d->stored_sha256[i]).text,
               sha256_compare(&d->stored_sha256[i], &d->active_sha256) == 0 ? " (active)" : "");
    printf("\n");
    versions_print_members(d);
}

static void skipped_print(const struct cli *cli, const void *response)
{
    const Lockstep__V1__DescribeMachineResponse *d = response;
    if (!cli->json) {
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
            printf("to see a command's bytes:\n  lockstep tail --from %" PRIu64 " --count 1 --cluster-id %016" PRIx64
                   "\n",
                   d->skipped[0]->position, d->cluster_id);
        return;
    }
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    json_number(&json, "count", d->skipped_total);
    json_array(&json, "skipped");
    for (size_t i = 0; i < d->n_skipped; i++) {
        json_object(&json, NULL);
        json_number(&json, "position", d->skipped[i]->position);
        json_number(&json, "last_position", d->skipped[i]->last_position);
        json_id(&json, "session", d->skipped[i]->session);
        json_number(&json, "seq", d->skipped[i]->seq);
        if (d->skipped[i]->method[0] != 0) json_text(&json, "method", d->skipped[i]->method);
        json_text(&json, "reason", d->skipped[i]->reason);
        json_end(&json);
    }
    json_end(&json);
    json_signed(&json, "exit", EXIT_OK);
    json_end(&json);
}

static int machine_versions_run(struct cli *cli)
{
    return machine_show(cli, versions_print);
}

static int machine_skipped_run(struct cli *cli)
{
    return machine_show(cli, skipped_print);
}

const struct command command_machine_versions = {
    .name = "machine versions",
    .words = "",
    .text = "list the machine's active, configured and stored versions",
    .details = "A version is named by the SHA-256 of its file. The log decides which version is active. A restart with "
               "another\n"
               "file changes nothing until 'lockstep machine upgrade --configured'.\n",
    .talks = true,
    .run = machine_versions_run,
};

const struct command command_machine_skipped = {
    .name = "machine skipped",
    .words = "",
    .text = "list the commands that were skipped after a machine fault",
    .details =
        "Shows the last 64, newest first, each with its position and the reason. While the log holds a command,\n"
        "'lockstep tail --from' shows its bytes; on a stopped node, 'lockstep log inspect DIR --commands' does.\n",
    .talks = true,
    .run = machine_skipped_run,
};
