/* SPDX-License-Identifier: Apache-2.0 */
/* upgrade_check.c - see upgrade_check.h. A node never parses a plugin (X1), so this process downloads the active
 * version. It only reads that file's symbols, and runs none of its code. */
#include "cli/cluster/upgrade_check.h"

#include <stdio.h>
#include <string.h>

#include "base/buffer.h"
#include "base/slice.h"
#include "base/text.h"
#include "kit/testing/lint.h"

static bool upgrade_check_is_version(const struct plugin_file *plugin, const Lockstep__V1__MachineVersion *version)
{
    return version != NULL && strcmp(version->sha256, version_hex(&plugin->file.id).text) == 0;
}

/* Append the node's copy of the active version to *file. Returns false if that cannot be downloaded. */
static bool upgrade_check_download(const struct cli *cli, struct lockstep_client *client,
                                   const Lockstep__V1__DescribeMachineResponse *node, struct buffer *file)
{
    const char *sha256 = node->active->sha256;
    struct version_id id;
    if (strlen(sha256) != 2 * sizeof id.sha256 || !text_parse_hex(sha256, strlen(sha256), id.sha256)) return false;

    Lockstep__V1__BackupRequest request = LOCKSTEP__V1__BACKUP_REQUEST__INIT;
    request.part = LOCKSTEP__V1__BACKUP_PART__BACKUP_PART_FILE;
    request.cluster_id = node->cluster_id;
    request.sha256 = (ProtobufCBinaryData){sizeof id.sha256, id.sha256};

    for (;;) {
        struct admin_failure failure;
        Lockstep__V1__BackupResponse *part = admin_ask(cli, client, RPC_BACKUP, &request.base, &failure);
        const bool has_part =
            part != NULL && part->data.len > 0 && buffer_append(file, part->data.data, part->data.len);
        const bool is_whole = has_part && buffer_count(file) >= part->total_bytes;
        admin_free(part);
        if (!has_part || is_whole) return is_whole;

        request.offset = buffer_count(file);
    }
}

/* Returns false, and leaves *ret as it is, if the active version cannot be downloaded. */
static bool upgrade_check_active(const struct cli *cli, struct lockstep_client *client,
                                 const Lockstep__V1__DescribeMachineResponse *node, struct lint_result *ret)
{
    struct buffer file;
    buffer_open(&file, VERSION_FILE_BYTES_MAX);

    const bool has_file = upgrade_check_download(cli, client, node, &file);
    if (has_file) lint_plugin(&(struct plugin_file){.file = {.bytes = file.memory, .count = file.end}}, ret);

    buffer_close(&file);
    return has_file;
}

/* Take the next symbol from the list of a diagnostic. */
static struct slice upgrade_check_next_symbol(struct slice *list)
{
    const struct slice symbol = slice_split(list, ',');
    const size_t spaces = symbol.size > 0 && symbol.data[0] == ' ' ? 1 : 0;
    return slice_of_bytes(symbol.data + spaces, symbol.size - spaces);
}

static bool upgrade_check_has_symbol(const struct lint_result *result, const char *diagnostic, struct slice symbol)
{
    for (unsigned i = 0; i < result->count; i++) {
        if (strcmp(result->diagnostics[i].name, diagnostic) != 0) continue;

        for (struct slice rest = slice_of(result->diagnostics[i].symbols); rest.size > 0;)
            if (slice_equals(upgrade_check_next_symbol(&rest), symbol)) return true;
    }
    return false;
}

bool upgrade_check_finds_new_errors(const struct cli *cli, struct lockstep_client *client,
                                    const Lockstep__V1__DescribeMachineResponse *node, const struct plugin_file *plugin)
{
    if (upgrade_check_is_version(plugin, node->active) || upgrade_check_is_version(plugin, node->previous))
        return false;

    struct lint_result found;
    lint_plugin(plugin, &found);
    if (found.errors == 0) return false;

    struct lint_result known = {0};
    const bool is_compared = upgrade_check_active(cli, client, node, &known);

    char symbols[LINT_SYMBOLS_BYTES] = "";
    for (const struct lint_diagnostic *error = found.diagnostics; error < found.diagnostics + found.count; error++) {
        if (strcmp(error->level, "error") != 0) continue;

        for (struct slice rest = slice_of(error->symbols); rest.size > 0;) {
            const struct slice symbol = upgrade_check_next_symbol(&rest);
            if (!upgrade_check_has_symbol(&known, error->name, symbol))
                text_append(symbols, sizeof symbols, "%s%.*s", symbols[0] != 0 ? ", " : "", (int)symbol.size,
                            symbol.data);
        }
    }
    if (symbols[0] == 0) return false;

    fprintf(stderr, "warning: the replicas may diverge: 'lockstep machine check' finds errors (%s)%s\n", symbols,
            is_compared ? " that the active version lacks"
                        : ", and the active version could not be read for comparison, which needs the permission "
                          "\"backup\"");
    return true;
}
