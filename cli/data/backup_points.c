/* SPDX-License-Identifier: Apache-2.0 */
/* backup_points.c - chooses the restore point of a sharded backup.
 *
 * A restore point names one log position per shard, such that the shards' states are consistent with each other. The
 * newest point is not always usable: in a partial copy of the backup, for example, a shard's files may end before
 * its position. The search therefore takes the newest point that every shard can reach, and warns if it has passed
 * over a newer one. */
#include "cli/data/backup_points.h"

#include <inttypes.h>
#include <string.h>

#include "base/text.h"
#include "cli/data/backup_client.h"
#include "cli/data/offline.h"
#include "storage/backup/incarnation_order.h"

#define ALONE_ADVICE                                                                                                   \
    "'lockstep backup verify --list' shows the restorable ranges; --shard N --alone takes one shard without a "        \
    "restore "                                                                                                         \
    "point"

struct point_choice {
    const char *directory;
    uint64_t until_ns;
    struct backup_point *ret;
    bool is_found;
    struct restore_point missed;        /* the newest point that a shard does not reach */
    char passed_over[BACKUP_WHY_BYTES]; /* why that point is not used; "" = there is none */
    char refusal[BACKUP_WHY_BYTES];     /* set if an archive requires a newer release (U9) */
    struct point_archive {
        uint64_t cluster_id;
        struct buffer ranges;
    } archives[SHARDS_MAX + 1]; /* cache of the last archive read for each shard */
};

struct archive_path backup_point_archive(const char *directory, const struct point_shard *shard)
{
    const struct archive_path all = points_shard_folder(directory, shard->number);
    struct archive_path path = archive_folder_of(all.text, shard->cluster_id).path;
    struct buffer folders;
    char ignored[1] = "";

    /* An archive of release 0.4 has another name. If the listing fails, so does reading the archive. */
    (void)archive_folders(disk_posix(), all.text, &folders, ignored, sizeof ignored);
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_folder, folders); i++) {
        const struct archive_folder *folder = &ARCHIVE_ITEMS(struct archive_folder, folders)[i];
        if (folder->cluster_id == shard->cluster_id) path = folder->path;
    }

    buffer_close(&folders);
    return path;
}

/* Return whether the shard's archive can be restored to the point's position. An unreadable archive cannot. */
static bool point_is_reached(struct point_choice *choice, const struct point_shard *shard, log_position *ret_end)
{
    struct point_archive *known = &choice->archives[shard->number];
    bool is_reached = false;

    if (known->cluster_id != shard->cluster_id) {
        const struct archive_path path = backup_point_archive(choice->directory, shard);
        struct archive archive;
        buffer_close(&known->ranges);
        *known = (struct point_archive){.cluster_id = shard->cluster_id};
        char why[BACKUP_WHY_BYTES];
        int rc = archive_load(&archive, disk_posix(), path.text, why, sizeof why);
        if (rc == 0) rc = archive_ranges(&archive, &known->ranges, why, sizeof why);
        if (rc == LOCKSTEP_EVERSION) memcpy(choice->refusal, why, sizeof why);
        archive_close(&archive);
    }

    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_range, known->ranges); i++) {
        const struct archive_range *range = &ARCHIVE_ITEMS(struct archive_range, known->ranges)[i];
        *ret_end = range->to.next_position - 1;
        is_reached |= range->from.next_position - 1 <= shard->position && shard->position <= *ret_end;
    }

    return is_reached;
}

static void point_note_missed(struct point_choice *choice, const struct restore_point *point,
                              const struct point_shard *shard)
{
    if (choice->passed_over[0] != 0 && !points_is_later(point, &choice->missed)) return;

    choice->missed = *point;
    choice->passed_over[0] = 0;
    text_append(choice->passed_over, sizeof choice->passed_over, "%s does not reach position %" PRIu64,
                backup_point_archive(choice->directory, shard).text, shard->position);
}

/* Called for each restore point. The points of several hosts come in no useful order, so all are considered. */
static bool point_consider(void *context, const struct restore_point *point)
{
    struct point_choice *choice = context;
    log_position ends[SHARDS_MAX];
    if (point->time_ns > choice->until_ns) return true;
    if (choice->is_found && !points_is_later(point, &choice->ret->point)) return true;

    for (uint64_t i = 0; i < point->count; i++) {
        if (point_is_reached(choice, &point->shards[i], &ends[i])) continue;
        point_note_missed(choice, point, &point->shards[i]);
        return true;
    }

    choice->ret->point = *point;
    memcpy(choice->ret->ends, ends, point->count * sizeof *ends);
    choice->is_found = true;
    return true;
}

/* Only clocks order the points of different incarnations, so check each shard's incarnation against the logs (BK10).
 * Returns an exit code. */
static int point_check_order(const struct cli *cli, const struct point_choice *choice)
{
    const struct restore_point *point = &choice->ret->point;
    for (const struct point_shard *shard = point->shards; shard < point->shards + point->count; shard++) {
        const struct archive_path all = points_shard_folder(choice->directory, shard->number);
        const bool takes_any_cluster = shard->number > 1; /* after a restore, another cluster may get the number */
        char why[BACKUP_WHY_BYTES];

        const int rc = backup_order_check(disk_posix(), all.text, choice->until_ns, shard->cluster_id,
                                          takes_any_cluster, why, sizeof why);
        if (rc == LOCKSTEP_EEXIST)
            return cli_fail(cli, EXIT_REFUSED, cli->command->name,
                            "move the directories of the unwanted incarnations away, or choose one with --until TIME",
                            "%s. The last restore point is of %s, in the first", why, offline_time(point->time_ns));
        if (rc != 0) return offline_fail(cli, rc, why);
    }
    return EXIT_OK;
}

int backup_point_choose(const struct cli *cli, const char *directory, struct backup_until until,
                        struct backup_point *ret)
{
    static struct point_choice choice; /* large */
    char why[BACKUP_WHY_BYTES];
    choice = (struct point_choice){
        .directory = directory, .until_ns = until.kind == BACKUP_UNTIL_TIME ? until.value : ORDER_NEWEST, .ret = ret};
    ret->point.count = 0;

    const int rc = points_read(disk_posix(), directory, point_consider, &choice, why, sizeof why);
    for (uint32_t shard = 1; shard <= SHARDS_MAX; shard++) buffer_close(&choice.archives[shard].ranges);

    /* Do not fall back to an older point because this binary is too old: that would discard intact data. */
    if (choice.refusal[0] != 0) return offline_fail(cli, LOCKSTEP_EVERSION, choice.refusal);
    if (rc == LOCKSTEP_ECORRUPT && choice.is_found)
        cli_complain(cli->command->name, why, "an older restore point may be used");
    else if (rc != 0)
        return rc == LOCKSTEP_ENOTFOUND ? EXIT_OK : offline_fail(cli, rc, why);

    if (!choice.is_found)
        return cli_fail(cli, EXIT_REFUSED, cli->command->name, ALONE_ADVICE,
                        "%s: has no restore point of all shards%s%s%s", directory,
                        until.kind == BACKUP_UNTIL_TIME ? " up to that time" : "",
                        choice.passed_over[0] != 0 ? ": " : "", choice.passed_over);
    if (ret->point.count != 0 && until.kind == BACKUP_UNTIL_POSITION)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "give a time, or add --shard N --alone",
                        "a position belongs to one shard");

    const int code = point_check_order(cli, &choice);
    if (code == EXIT_OK && choice.passed_over[0] != 0 && points_is_later(&choice.missed, &ret->point))
        cli_complain(cli->command->name, choice.passed_over, "an older restore point is used");
    return code;
}

int backup_points_verify(const struct cli *cli, const char *directory)
{
    char why[BACKUP_WHY_BYTES];
    const int rc = points_read(disk_posix(), directory, NULL, NULL, why, sizeof why);
    return rc == 0 || rc == LOCKSTEP_ENOTFOUND ? EXIT_OK : offline_fail(cli, rc, why);
}

void backup_point_show(const struct cli *cli, const char *directory, const struct restore_point *point,
                       const log_position *ends)
{
    Output__ShardsBackup *output = OUTPUT(ShardsBackup, .folder = directory, .time_ns = point->time_ns);
    if (!cli->json)
        printf("%s: restore point %s\nSHARD  CLUSTER ID            POSITION  %sVERSION\n", directory,
               offline_time(point->time_ns), ends != NULL ? "COMMANDS LOST  " : "");

    for (uint64_t i = 0; i < point->count; i++) {
        const struct point_shard *shard = &point->shards[i];
        /* The command that raised the mark does not count as lost. */
        const uint64_t later = ends != NULL && ends[i] > shard->position + 1 ? ends[i] - shard->position : 0;
        char version[sizeof shard->version];
        text_printable(version, sizeof version, shard->version, strlen(shard->version));
        OUTPUT_ADD(output, shards,
                   OUTPUT(BackedUpShard, .shard = shard->number, .cluster_id = shard->cluster_id,
                          .version = shard->version, .position = shard->position, .later_commands = later));
        if (cli->json) continue;

        printf("%5" PRIu32 "  %016" PRIx64 "  %12" PRIu64 "  ", shard->number, shard->cluster_id, shard->position);
        if (ends != NULL) printf("%13s  ", show_count(later));
        puts(version);
    }
    if (cli->json) output_print(output);
    fflush(stdout);
}
