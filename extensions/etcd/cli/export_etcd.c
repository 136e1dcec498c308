/* SPDX-License-Identifier: Apache-2.0 */
/* export_etcd.c - `lockstep export etcd`: writes the keys and leases of the etcd-api state machine as a snapshot of
 * etcd.
 * Thread: main. Owns: the client and the new file. etcd's API cannot give a key its revisions or its version, but a
 * snapshot can.
 *
 *   bucket  key                                       value
 *   key     a position: a revision, and an index      the KeyValue, as the state machine has sent it
 *   lease   the id                                    the id and the granted time
 *   meta    finishedCompactRev, scheduledCompactRev   the position of the last compaction */
#include <endian.h>
#include <inttypes.h>
#include <sys/param.h>

#include "base/text.h"
#include "cli/common/output.h"
#include "cli/data/backup_client.h"
#include "extensions/etcd/cli/bolt.h"
#include "extensions/etcd/cli/etcd_client.h"
#include "cli/data/offline.h"
#include "clients/c/call.h"

enum { EXPORT_TO, EXPORT_ALLOW_WRITES };
enum { BUCKET_KEY, BUCKET_LEASE, BUCKET_META };
enum { STORED_LEASE_ID = 1, STORED_LEASE_TTL };

/* etcd starts this many revisions above the cluster, which may keep running after the export. This equals 10 s of
 * the time-based revision jump (ET9), so a later restore or import overtakes etcd's revisions. */
#define REVISION_JUMP    UINT64_C(1000000)
#define ETCD_QUOTA_BYTES (UINT64_C(2) << 30) /* etcd's default */

static const char *const bucket_names[BOLT_BUCKETS] = {"key", "lease", "meta"};

struct exporter {
    const struct cli *cli;
    struct etcd_client cluster;
    struct bolt bolt;
    struct backup_writer file;
    bool lacks_writes;
};

static int export_fail_cluster(const struct exporter *exporter)
{
    const struct etcd_client *cluster = &exporter->cluster;
    const char *advice = "";
    if (cluster->error == LOCKSTEP_EUNREACHABLE) advice = "check that the cluster runs at --from or LOCKSTEP_ENDPOINTS";
    if (cluster->error == LOCKSTEP_EHANDSHAKE) advice = "check --ca, --certificate and --key";
    if (cluster->error == LOCKSTEP_ENOTFOUND) advice = "the cluster must run the etcd-api state machine";
    if (cluster->error == LOCKSTEP_EWINDOW) advice = "stop the cluster's clients, then run the export again";
    return cli_fail(exporter->cli, cli_error_exit(cluster->error), "cluster", advice, "%s", cluster->why);
}

/* Encode a key of etcd's "key" bucket. The result is valid until the next call. */
static struct slice export_position(uint64_t revision, uint64_t index)
{
    static char position[8 + 1 + 8] = {[8] = '_'};
    memcpy(position, &(uint64_t){htobe64(revision)}, 8);
    memcpy(position + 9, &(uint64_t){htobe64(index)}, 8);
    return slice_of_bytes(position, sizeof position);
}

/* Store the lease with its full TTL, as after an etcd restart. If we stored the remaining TTL, an etcd without lease
 * checkpoints would use that for every future renewal. An expired lease gets one second, so that etcd deletes its
 * keys. */
static void export_lease_put(struct exporter *exporter, struct slice response)
{
    uint8_t stored[2 * (1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX)];
    const uint64_t id = etcd_client_field(response, TIME_TO_LIVE_ID).value;
    const uint64_t key = htobe64(id);
    const uint64_t granted_s = etcd_client_field(response, TIME_TO_LIVE_GRANTED).value;

    uint8_t *end = lockstep_wire_put_uint(stored, STORED_LEASE_ID, id);
    end = lockstep_wire_put_uint(end, STORED_LEASE_TTL, MAX(granted_s, 1));
    bolt_put(&exporter->bolt, BUCKET_LEASE, slice_of_bytes(&key, sizeof key),
             slice_of_bytes(stored, (size_t)(end - stored)));
}

/* Copy all keys and leases into the bbolt writer. Returns false after an error of the cluster. An error of the
 * writer only ends the reading early, and bolt_write() reports it. */
static bool export_read(struct exporter *exporter)
{
    struct etcd_client *cluster = &exporter->cluster;
    struct bolt *bolt = &exporter->bolt;
    struct slice item;

    /* As `etcdutl snapshot restore --bump-revision --mark-compacted` does, put an empty KeyValue at the new
     * revision. */
    const struct slice start = export_position(cluster->revision + REVISION_JUMP, 0);
    bolt_put(bolt, BUCKET_KEY, start, slice_of(""));
    bolt_put(bolt, BUCKET_META, slice_of("finishedCompactRev"), start);
    bolt_put(bolt, BUCKET_META, slice_of("scheduledCompactRev"), start);

    /* The keys of one transaction share a revision. The running count serves as the index, which keeps their
     * positions distinct. */
    while (bolt->error == 0 && etcd_client_next_key(cluster, &item))
        bolt_put(bolt, BUCKET_KEY, export_position(etcd_client_field(item, KV_MOD_REVISION).value, cluster->keys),
                 item);

    if (cluster->error != 0 || !etcd_client_list_leases(cluster)) return false;
    while (etcd_client_next_lease(cluster, &item)) export_lease_put(exporter, item);
    return cluster->error == 0;
}

/* Leases keep expiring after the clients have stopped. That does not count as a write, because they expire in etcd
 * too. */
static int export_check_writes(struct exporter *exporter)
{
    const char *why = "a client has written during the export";
    bool is_unwritten;
    if (!etcd_client_is_unwritten(&exporter->cluster, &is_unwritten)) return export_fail_cluster(exporter);
    if (is_unwritten) return EXIT_OK;

    if (exporter->cli->values[EXPORT_ALLOW_WRITES] == NULL)
        return cli_fail(exporter->cli, EXIT_REFUSED, "cluster",
                        "stop the cluster's clients or give --allow-writes, then run the export again", "%s", why);

    cli_complain("warning: cluster", why, "the snapshot lacks these writes");
    exporter->lacks_writes = true;
    return EXIT_OK;
}

/* Write the snapshot, and check for concurrent writes. An error of the output file still yields EXIT_OK here,
 * because backup_writer_close() reports it. */
static int export_fill(struct exporter *exporter)
{
    if (!export_read(exporter)) return export_fail_cluster(exporter);
    if (bolt_write(&exporter->bolt, &exporter->file)) return export_check_writes(exporter);
    if (exporter->bolt.error == 0) return EXIT_OK;
    return cli_fail(exporter->cli, EXIT_FAILED, "export etcd", "set TMPDIR to a directory with space for all values",
                    "the values cannot be kept in a temporary file: %s", strerror(exporter->bolt.error));
}

static void export_report(const struct exporter *exporter, const char *path)
{
    const struct etcd_client *cluster = &exporter->cluster;
    const uint64_t bytes = exporter->file.offset;
    if (exporter->cli->json) {
        output_print(OUTPUT(Exported, .file = path, .file_bytes = bytes, .keys = cluster->keys,
                            .leases = cluster->leases, .revision = cluster->revision,
                            .etcd_revision = cluster->revision + REVISION_JUMP,
                            .lacks_writes = exporter->lacks_writes));
        return;
    }

    printf("ok: %s (%s) was read back, and has %s key%s and %s lease%s\n", path, show_bytes(bytes),
           show_count(cluster->keys), cluster->keys == 1 ? "" : "s", show_count(cluster->leases),
           cluster->leases == 1 ? "" : "s");
    printf("next: 'etcdutl snapshot restore' for each member of the new etcd\n");
    if (2 * bytes > ETCD_QUOTA_BYTES) printf("      give etcd at least --quota-backend-bytes=%" PRIu64 "\n", 2 * bytes);
}

static int export_to_file(struct exporter *exporter, const char *path)
{
    const struct etcd_client *cluster = &exporter->cluster;
    char why[BACKUP_WHY_BYTES];
    int rc = backup_writer_open(&exporter->file, &(struct backup_target){disk_posix(), path, NULL}, why, sizeof why);
    if (rc != 0) return offline_fail(exporter->cli, rc, why);

    if (!exporter->cli->json) {
        printf("exporting %s key%s at revision %" PRIu64 "\n", show_count(cluster->keys_expected),
               cluster->keys_expected == 1 ? "" : "s", cluster->revision);
        printf("etcd will begin at revision %" PRIu64 ", with all earlier ones compacted\n",
               cluster->revision + REVISION_JUMP);
        fflush(stdout);
    }

    bolt_open(&exporter->bolt, bucket_names);
    int code = export_fill(exporter);
    bolt_close(&exporter->bolt);

    /* After a failure, pass an error to the writer, so that the file never gets its final name. */
    rc = backup_writer_close(&exporter->file, code == EXIT_OK ? 0 : LOCKSTEP_ECLOSED, why, sizeof why);
    if (code != EXIT_OK) return code;
    if (rc != 0) return offline_fail(exporter->cli, rc, why);

    export_report(exporter, path);
    return EXIT_OK;
}

static int export_run(struct cli *cli)
{
    struct exporter exporter = {.cli = cli};
    const char *path = cli->values[EXPORT_TO];
    int code = backup_path_check(cli, path);
    if (code != EXIT_OK) return code;
    if (strcmp(path, "-") == 0)
        return cli_fail(cli, EXIT_USAGE, "export etcd", "name a file",
                        "the snapshot is read back, and cannot go to standard output");

    if (cli->timeout_ms == 0) cli->timeout_ms = ETCD_CLIENT_TIMEOUT_MS;
    etcd_client_open(&exporter.cluster, cli);
    code = cli_connect(cli, &exporter.cluster.client);
    if (code == EXIT_OK) client_follow_members(exporter.cluster.client);
    if (code == EXIT_OK)
        code = etcd_client_begin(&exporter.cluster) ? export_to_file(&exporter, path) : export_fail_cluster(&exporter);
    etcd_client_close(&exporter.cluster);
    return code;
}

static const struct cli_flag export_flags[] = {
    [EXPORT_TO] = {"to", "FILE", "the new snapshot; the file must not exist"},
    [EXPORT_ALLOW_WRITES] = {"allow-writes", NULL,
                             "finish even if clients write during the export; those writes are not exported"},
    {NULL, NULL, NULL},
};

const struct command command_export_etcd = {
    .name = "export etcd",
    .group = HELP_GROUP_ETCD,
    .text = "export an etcd-api cluster as an etcd snapshot",
    .details = "Writes a snapshot that you can load into a new etcd cluster with 'etcdutl snapshot restore'. Stop "
               "the cluster's clients first. You need the \"read\" permission, and the cluster is not modified.\n"
               "  lockstep export etcd --from 10.0.0.1:7401 --to snapshot.db\n"
               "The snapshot contains all keys at a single revision, with their revisions and versions, and all "
               "leases with their ids and granted TTLs. The new etcd starts at a much higher revision and treats "
               "earlier revisions as compacted, so clients relist and continue.\n"
               "The file appears only when it is complete, durable and verified. If the export fails, run it again. "
               "Values are staged in a temporary file in $TMPDIR or /var/tmp.\n"
               "Exit status: 5 if the file exists, or a client wrote during the export; 7 if the file fails "
               "verification.\n",
    .talks = true,
    .reads_from = true,
    .timeout = ETCD_CLIENT_TIMEOUT_HELP,
    .flags = export_flags,
    .run = export_run,
};
