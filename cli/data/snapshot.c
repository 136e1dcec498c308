/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - `lockstep snapshot list | verify DIR`: lists and checks the snapshots in a stopped node's data
 * directory. */
#include <inttypes.h>
#include <stdio.h>

#include "cli/data/offline.h"
#include "storage/snapshot/file.h"

/* version  the version of the machine that wrote the snapshot; NULL = not known */
static void show(const struct cli *cli, struct json *json, enum storage_which which, const struct storage_snapshot *is,
                 uint64_t held, const struct machine_version *version)
{
    char file[SNAPSHOT_NAME_BYTES] = SNAPSHOT_NAME_INCOMING;
    const char *state = which == STORAGE_SNAPSHOT_NEWEST ? "counts" : held == is->bytes ? "arrived" : "arriving";
    if (which == STORAGE_SNAPSHOT_NEWEST) snapshot_file_name(file, is->base.index);
    if (cli->json) {
        json_object(json, NULL);
        json_text(json, "file", file);
        json_number(json, "index", is->base.index);
        json_number(json, "term", is->base.term);
        json_number(json, "next_position", is->base.next_position);
        json_number(json, "time_ns", is->base.time_ns);
        json_number(json, "bytes", is->bytes);
        json_number(json, "held_bytes", held);
        json_number(json, "checksum", is->checksum);
        json_text(json, "state", state);
        if (version != NULL) offline_version_json(json, "version", version);
        json_end(json);
        return;
    }
    printf("%s: %s", file, state);
    if (held != is->bytes) printf(", %s of it", show_bytes(held));
    printf("\n  entry     %" PRIu64 " of term %" PRIu64 ", %s\n", is->base.index, is->base.term,
           offline_time(is->base.time_ns));
    printf("  size      %s, checksum %08" PRIx32 "\n", show_bytes(is->bytes), is->checksum);
    if (version != NULL) printf("  version   %s (%.12s)\n", version->text, version_hex(&version->id).text);
}

static int snapshots_run(struct cli *cli, bool check)
{
    static const enum storage_which both[] = {STORAGE_SNAPSHOT_NEWEST, STORAGE_SNAPSHOT_INCOMING};
    struct inspection *inspection;
    int code = offline_open(cli, cli->words[0], NULL, &inspection);
    if (code != EXIT_OK) return code;
    const struct inspect_view *v = inspect_view(inspection);
    struct json json = json_to(stdout);
    if (cli->json) {
        json_object(&json, NULL);
        json_text(&json, "directory", cli->words[0]);
        json_array(&json, "snapshots");
    }
    unsigned count = 0;
    for (unsigned i = 0; i < 2; i++) {
        struct storage_snapshot is;
        uint64_t held;
        inspect_snapshot(inspection, both[i], &is, &held);
        if (is.base.index == 0) continue;
        count++;
        struct storage_configuration there;
        inspect_configuration(inspection, is.base.index, &there);
        bool has_version = both[i] == STORAGE_SNAPSHOT_NEWEST;
        show(cli, &json, both[i], &is, held, has_version ? &there.configuration.machine.active : NULL);
    }
    if (cli->json) json_end(&json);
    if (check) inspect_verify_snapshot(inspection);
    bool readable = v->has_table || !v->has_boot; /* the record that names the valid snapshot can be read */
    code = offline_issues(cli, inspection, readable ? "snapshot" : NULL, &json);
    if (cli->json) {
        json_signed(&json, "exit", code);
        json_end(&json);
    } else if (code == EXIT_OK && count == 0) {
        printf("%s: no snapshot: the whole log is kept\n", cli->words[0]);
    } else if (code == EXIT_OK && check) {
        printf("%s: intact: every byte was checked\n", cli->words[0]);
    }
    inspect_close(inspection);
    return code;
}

static int list_run(struct cli *cli)
{
    return snapshots_run(cli, false);
}

static int snapshot_verify_run(struct cli *cli)
{
    return snapshots_run(cli, true);
}

const struct command command_snapshot_list = {
    .name = "snapshot list",
    .words = "DIR",
    .words_min = 1,
    .words_max = 1,
    .text = "list the snapshots in a stopped node's data directory",
    .details = OFFLINE_DETAILS "\n  lockstep snapshot list data/n1\n  lockstep snapshot list data/n1 -o json\n",
    .run = list_run,
};

const struct command command_snapshot_verify = {
    .name = "snapshot verify",
    .words = "DIR",
    .words_min = 1,
    .words_max = 1,
    .text = "check every byte of a stopped node's snapshots",
    .details = OFFLINE_DETAILS "\n  lockstep snapshot verify data/n1\n  lockstep snapshot verify data/n1 -o json\n",
    .run = snapshot_verify_run,
};
