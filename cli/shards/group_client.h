/* SPDX-License-Identifier: Apache-2.0 */
/* group_client.h - the connections and the terminal for the operations of server/shards/group.h. Thread: main.
 * Functions return EXIT_OK, or the exit code after writing the error. */
#ifndef LOCKSTEP_CLI_SHARDS_GROUP_CLIENT_H
#define LOCKSTEP_CLI_SHARDS_GROUP_CLIENT_H

#include "cli/common/cli.h"
#include "server/shards/group.h"

struct group_client {
    struct group group;
    const struct cli *cli;
    int confirm_flag; /* index of the flag that accepts the differences of a rejoin */
    bool is_quiet;    /* print no plan */
    struct group_progress progress;
    uint64_t began_ns;
    uint64_t move_began_ns, longest_move_ns;

    /* For group_client.c. */
    uint64_t drawn_ns;
    struct lockstep_result result;
    struct buffer reply; /* `reply` and `text` store the result of a call by path */
    char text[GROUP_WHY_BYTES];
    uint32_t link_count;
    struct group_link {
        char *endpoints;
        struct lockstep_client *client;
    } links[2 * SHARDS_MAX];
};

/* Read the group of the cluster at these endpoints; NULL = those of --to. Call group_client_close() in any case. */
int group_client_open(const struct cli *cli, const char *endpoints, struct group_client **ret);

/* The same, without reading anything. */
int group_client_make(const struct cli *cli, struct group_client **ret);
void group_client_close(struct group_client *client); /* takes NULL */

/* The client for these endpoints. NULL = it cannot be opened; client->result then says why. */
struct lockstep_client *group_client_link(struct group_client *client, const char *endpoints);

/* The exit code for the return value of an operation of the group. */
int group_client_exit(struct group_client *client, int error);

/* The status of a member at these endpoints. Returns an error of errors.h, with the reason in client->group.why. */
int group_client_status(struct group_client *client, const char *endpoints, struct lockstep_status *ret);

/* Check the empty cluster at `endpoints`, and make it a shard of the group that was read at `known`. */
int group_client_add(struct group_client *client, const char *known, const char *endpoints, uint32_t *ret_number);

/* Read the shards that the cluster of `link` knows. This works even if the state machine is halted, but the cluster
 * ids are then 0.
 * *ret points to static memory. `last` is 0 if the cluster is not a shard, has not learned so yet, or is fenced and
 * may therefore be a copy. */
int group_client_find_shards(const struct cli *cli, struct lockstep_client *link, const struct shard_map **ret);

/* Set cli->to to the endpoints of cli->shard. */
int group_client_select_shard(struct cli *cli);

/* The endpoints of --to, or of the environment. */
const char *group_client_endpoints(const struct cli *cli);

#endif
