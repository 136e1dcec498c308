/* SPDX-License-Identifier: Apache-2.0 */
/* member_reload.c - see member_reload.h. */
#include "server/config/member_reload.h"

#include "base/config.h"
#include "server/server.h"

static void member_reload_read(const char *config_path, struct node *node)
{
    struct config *config = NULL;
    struct config_error error = {""};
    struct server_members members;
    char why[SERVER_WHY_BYTES_MAX];

    if (config_read(config_path, &config, &error) == 0 && server_file_check(config, &members, why) == 0)
        node_listed_set(node, members.list, members.count);
    config_close(config);
}

uint64_t member_reload_poll(struct member_reload *reload, const char *config_path, struct node *node, uint64_t now_ns)
{
    if (now_ns < reload->poll_at_ns) return reload->poll_at_ns;
    reload->poll_at_ns = now_ns + FILE_STAMP_POLL_NS;

    /* A node without a cluster keeps the members with which it has started, because it may bootstrap one from them. */
    if (node_cluster_id(node) != 0 && file_stamp_update(&reload->stamp, config_path))
        member_reload_read(config_path, node);
    return reload->poll_at_ns;
}
