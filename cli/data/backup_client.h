/* SPDX-License-Identifier: Apache-2.0 */
/* backup_client.h - carries the requests of a backup (storage/backup/fetch.h) to a running cluster. Thread: main. */
#ifndef LOCKSTEP_CLI_DATA_BACKUP_CLIENT_H
#define LOCKSTEP_CLI_DATA_BACKUP_CLIENT_H

#include "cli/common/admin.h"
#include "storage/backup/fetch.h"
#include "storage/backup/plan.h"

enum { BACKUP_WHY_BYTES = 2048 };

struct backup_link {
    struct backup_client ops;
    /* Called before each request and while a member is busy. false: give the request up, with ECLOSED. May be NULL. */
    bool (*should_continue)(void *context);
    /* Called once if a request begins to wait for an absent member, because no other has its data. May be NULL. */
    void (*waits_for_member)(void *context, uint64_t wait_ms);
    void *context;
    bool is_quiet; /* say nothing about a request that takes long */

    const struct cli *cli;
    struct lockstep_client *client;
    Lockstep__V1__BackupResponse *response; /* the newest */
    bool has_failed;                        /* the latest request failed */
    uint64_t shown_ns;                      /* when the progress bar was drawn; 0 = it is not on the screen */
};

/* Point the link at other endpoints. This is safe within the `should_continue` callback. `cluster_id` is the expected
 * shard's id, or 0 for any cluster. Returns 0 or an error code. */
int backup_link_redirect(struct backup_link *link, const char *endpoints, uint64_t cluster_id, char *why,
                         size_t why_capacity);
/* Give a client the addresses of the members in the link's last response, so that it can fail over to them. */
void backup_link_tell_members(const struct backup_link *link, struct lockstep_client *client);
/* Initialize a link without a client. With `shows_progress`, it draws a progress bar on standard error. */
void backup_link_prepare(struct backup_link *link, const struct cli *cli, bool shows_progress);
void backup_link_close(struct backup_link *link); /* also takes a zeroed link */
/* Write the error of a backup that has used this link. Returns the exit code. */
int backup_link_fail(const struct backup_link *link, int error, const char *why);

/* --- backup.c --- */

/* Check the value of --to, which names a new file. Returns EXIT_OK, or EXIT_USAGE after printing the error. */
int backup_path_check(const struct cli *cli, const char *path);

/* Read a position, a time, or the word "end". Returns an exit code, after writing the error.
 * what  names the text in the error */
int backup_point_read(const struct cli *cli, const char *what, const char *text, struct backup_until *ret);
#define BACKUP_TEMPORARY_ADVICE "set TMPDIR to a directory with space for the backup"

/* --- backup_continuous.c --- */

/* List what the directory of a continuous backup can restore. Returns the exit code. */
int backup_list_run(const struct cli *cli);
/* Whether the cluster of --from is a shard. Both functions return the exit code, after printing the error. */
int backup_ask_for_shards(const struct cli *cli, bool *ret);
/* Make a new directory with a restore point of all shards. */
int backup_create_of_shards(const struct cli *cli, const char *directory);

#endif
