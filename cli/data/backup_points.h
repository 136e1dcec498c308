/* SPDX-License-Identifier: Apache-2.0 */
/* backup_points.h - chooses and shows a restore point in the backup of an application with shards (BK8). Thread:
 * main. */
#ifndef LOCKSTEP_CLI_DATA_BACKUP_POINTS_H
#define LOCKSTEP_CLI_DATA_BACKUP_POINTS_H

#include "cli/common/cli.h"
#include "proto/api/shard_map.h"
#include "storage/backup/plan.h"
#include "storage/backup/points.h"

static_assert((int)POINT_SHARDS_MAX == SHARDS_MAX, "a point can have all shards");

/* Large. */
struct backup_point {
    struct restore_point point;    /* count 0 = the backup is that of a cluster without shards */
    log_position ends[SHARDS_MAX]; /* of the archives of point.shards */
};

/* Find the newest point up to `until` that all archives reach. Returns EXIT_OK, or the exit code after printing the
 * error. */
int backup_point_choose(const struct cli *cli, const char *directory, struct backup_until until,
                        struct backup_point *ret);
/* Check every file of points. Returns the exit code, after printing the error. */
int backup_points_verify(const struct cli *cli, const char *directory);
/* The directory of the archive that has a shard's part of a point. */
struct archive_path backup_point_archive(const char *directory, const struct point_shard *shard);
/* Print a restore point. Unless `ends` is NULL, also show how many later commands each shard would lose. */
void backup_point_show(const struct cli *cli, const char *directory, const struct restore_point *point,
                       const log_position *ends);

#endif
