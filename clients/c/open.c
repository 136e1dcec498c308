/* SPDX-License-Identifier: Apache-2.0 */
/* open.c - creates a client, for the application or for a shard, and frees a client whose work has ended.
 * Thread: the owner's. Owns: the epoll set, the memory pool and the endpoints. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/dial.h"
#include "base/text.h"
#include "clients/c/internal.h"

void client_free(struct lockstep_client *client)
{
    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        endpoint_close(&client->endpoints[i]);
        lookup_drop(client->endpoints[i].lookup);
    }

    lk_assert(client->running == 0);
    operation_free_all(client);
    pool_close(&client->pool);
    if (client->epoll_fd >= 0 && client->root == NULL) close(client->epoll_fd);
    while (client->service_paths != NULL) {
        struct service_path *path = client->service_paths;
        client->service_paths = path->next;
        free(path);
    }
    free(client->routes);
    client_identity_close(&client->identity);
    free(client->kept.reply);
    free(client->in);
    free(client);
}

static int add_listed(struct lockstep_client *client, const char *endpoints, char *why, size_t why_capacity)
{
    while (endpoints != NULL) {
        const struct slice listed = dial_list_take(&endpoints);
        char address[LOCKSTEP_ENDPOINT_BYTES_MAX];
        if (listed.size >= sizeof address)
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "endpoint '%.40s...': longer than %d bytes",
                             listed.data, LOCKSTEP_ENDPOINT_BYTES_MAX - 1);
        snprintf(address, sizeof address, "%.*s", SLICE_WHOLE(listed));

        struct endpoint *endpoint;
        int rc = endpoint_add(client, address, true, &endpoint, why, why_capacity);
        if (rc != 0) return rc;
    }
    return 0;
}

static int say_no_memory(size_t bytes, char *why, size_t why_capacity)
{
    return text_fail(LOCKSTEP_ENOMEM, why, why_capacity,
                     "no memory for the %zu KiB of a client; free some, or raise the limit (ulimit -v)", bytes / 1024);
}

/* Copy the TLS settings and load the files, so that a wrong path fails the open instead of the first call. */
static int client_identify(struct lockstep_client *client, char *why, size_t why_capacity)
{
    struct lockstep_client_options *o = &client->options;
    int rc = client_identity_open(&client->identity, (struct tls_files){o->ca, o->certificate, o->key, o->crl, false},
                                  o->node_uris);
    o->ca = o->certificate = o->key = o->crl = o->node_uris = NULL; /* the strings belong to the caller */

    if (rc == 0) rc = client_identity_read(&client->identity);
    if (rc != 0)
        snprintf(why, why_capacity, "%s", rc == LOCKSTEP_ENOMEM ? lockstep_error_text(rc) : client->identity.why);
    return rc;
}

int client_required_cluster(const char *given, uint64_t *ret, char *why, size_t why_capacity)
{
    const char *text = given != nullptr ? given : getenv("LOCKSTEP_CLUSTER_ID");
    if (text == nullptr || text[0] == 0) {
        *ret = 0;
        return 0;
    }

    /* No cluster has the id 0, and the callers would take it for "any cluster". */
    uint64_t big_endian_id = 0;
    const size_t digits = 2 * sizeof big_endian_id;
    if (strlen(text) != digits || !text_parse_hex(text, digits, (uint8_t *)&big_endian_id) || big_endian_id == 0)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "%s '%.64s' is not a cluster id; give the 16 hexadecimal digits from 'lockstep status --wide'",
                         given != nullptr ? "cluster_id" : "LOCKSTEP_CLUSTER_ID", text);

    *ret = __builtin_bswap64(big_endian_id);
    return 0;
}

/* Create a client without connecting it. `root` is NULL for the application's client, and is that client when the
 * new one serves a shard. */
static int client_open_one(struct lockstep_client *root, const struct lockstep_client_options *options,
                           struct lockstep_client **ret, char *why, size_t why_capacity)
{
    struct lockstep_client *client = calloc(1, sizeof *client);
    if (client == NULL) return say_no_memory(sizeof *client, why, why_capacity);

    /* A program built with an older header passes a shorter struct. The missing members get their defaults. */
    struct lockstep_client_options *o = &client->options;
    if (options != NULL) memcpy(o, options, options->size < sizeof *o ? options->size : sizeof *o);
    if (o->deadline_ms == 0) o->deadline_ms = LOCKSTEP_DEADLINE_MS_DEFAULT;
    if (o->operations_max == 0) o->operations_max = 65536;
    if (o->memory_bytes_max == 0) o->memory_bytes_max = (size_t)256 << 20;
    if (o->endpoints == NULL) o->endpoints = getenv("LOCKSTEP_ENDPOINTS");
    if (o->endpoints == NULL || o->endpoints[0] == 0) o->endpoints = "127.0.0.1:7401";

    pool_open(&client->pool, o->memory_bytes_max);
    client->requests = (struct pool_budget){.pool = &client->pool, .bytes_max = o->memory_bytes_max};
    client->root = root;
    client->epoll_fd = -1;

    /* One unresponsive endpoint may use only a fraction of the deadline, which leaves time for the others. */
    client->dial_ms = MIN(MAX(o->deadline_ms / 12, CLIENT_DIAL_MS), CLIENT_DIAL_MS_MAX);
    client->quiet_ms = CLIENT_QUIET_MS;
    TAILQ_INIT(&client->waiting);
    TAILQ_INIT(&client->unnumbered);
    TAILQ_INIT(&client->free_operations);
    session_init(&client->session, client, NULL);

    int rc = add_listed(client, o->endpoints, why, why_capacity);
    o->endpoints = NULL; /* the string belongs to the caller; its content has been copied */

    uint64_t cluster_id = 0;
    if (rc == 0) rc = client_required_cluster(o->cluster_id, &cluster_id, why, why_capacity);
    if (cluster_id != 0) client_expect_shard(client, cluster_id);
    o->cluster_id = nullptr;

    if (rc == 0) rc = client_identify(client, why, why_capacity);
    if (rc == 0) {
        client->in = malloc(CLIENT_IO_BYTES);
        if (client->in == NULL) rc = say_no_memory(CLIENT_IO_BYTES, why, why_capacity);
    }

    /* Shards share the root's epoll set, so the application watches a single descriptor. */
    if (rc == 0) client->epoll_fd = root != NULL ? root->epoll_fd : epoll_create1(EPOLL_CLOEXEC);
    if (rc == 0 && client->epoll_fd < 0)
        rc = text_fail(LOCKSTEP_ENOMEM, why, why_capacity,
                       "epoll_create1: %s; close what is not needed, or raise the limit of open files (ulimit -n)",
                       strerror(errno));

    if (rc == 0)
        *ret = client;
    else
        client_free(client);
    return rc;
}

int lockstep_client_open(const struct lockstep_client_options *options, struct lockstep_client **ret, char *why,
                         size_t why_capacity)
{
    return client_open_one(NULL, options, ret, why, why != NULL ? why_capacity : 0);
}

int client_open_for_shard(struct lockstep_client *root, const char *endpoints, struct lockstep_client **ret)
{
    const struct client_identity *identity = &root->identity;
    struct lockstep_client_options options = root->options;
    options.size = sizeof options;
    options.endpoints = endpoints;
    options.ca = identity->ca;
    options.certificate = identity->certificate;
    options.key = identity->key;
    options.crl = identity->crl;
    options.node_uris = identity->node_uris;
    options.cluster_id = ""; /* each shard has its own, which comes from the map */

    return client_open_one(root, &options, ret, NULL, 0);
}

void client_learn_endpoints(struct lockstep_client *client, const char *endpoints)
{
    if (endpoints[0] != 0) (void)add_listed(client, endpoints, NULL, 0);
}
