/* SPDX-License-Identifier: Apache-2.0 */
/* hosts.c - checks the Host header of plaintext requests, against DNS rebinding (F17). Thread: loop.
 *
 * A port on any address needs the check: a container's port may be published on loopback, and a browser also reaches
 * private networks. gRPC does not, because browsers speak HTTP/2 only over TLS. */
#include <fnmatch.h>

#include "base/text.h"
#include "server/api/http/http.h"

struct host_name {
    char text[NODE_ADDRESS_BYTES_MAX + 1];
};

/* The host of HOST or HOST:PORT, without the final dot of a fully qualified name. */
static struct host_name host_name_of(struct slice address)
{
    struct slice host = slice_before(address, ':');
    if (host.size > 0 && host.data[host.size - 1] == '.') host.size--;

    /* An overlong name stays empty, because its beginning could pass for an allowed name. */
    struct host_name ret = {""};
    if (host.size < sizeof ret.text) text_append(ret.text, sizeof ret.text, "%.*s", SLICE_WHOLE(host));
    return ret;
}

/* Whether a comma-separated list of addresses or patterns has this host. Takes NULL for an empty list. */
static bool host_is_listed(const struct host_name *host, const char *list)
{
    for (struct slice rest = slice_of(list != NULL ? list : ""); rest.size > 0;) {
        const struct host_name pattern = host_name_of(slice_split(&rest, ','));
        if (pattern.text[0] != 0 && fnmatch(pattern.text, host->text, FNM_CASEFOLD) == 0) return true;
    }
    return false;
}

/* Whether the operator has written this name in allow_hosts, or in an address of this node or of another member. */
static bool host_is_allowed(const struct api *api, const struct host_name *host)
{
    if (host_is_listed(host, api->options.allowed_hosts)) return true;
    if (host_is_listed(host, api->options.listen) || host_is_listed(host, api->options.listen_monitor)) return true;

    const struct node_options *node = node_options_of(api->node);
    for (unsigned i = 0; i < node->member_count; i++)
        if (host_is_listed(host, node->members[i].client) || host_is_listed(host, node->members[i].peer)) return true;
    return false;
}

bool http_is_rebound(const struct connection *connection, const struct http1_request *request)
{
    if (connection->tls != NULL || connection->port == PORT_OWN || !http1_host_is_public(request)) return false;

    const struct host_name host = host_name_of(slice_of_bytes(request->host, request->host_bytes));
    return !host_is_allowed(connection->api, &host);
}
