/* SPDX-License-Identifier: Apache-2.0 */
/* options.c - reads and validates a node's configuration from the file, the environment and the flags.
 * Thread: the main thread, before any other starts. Owns: nothing that outlives the call.
 *
 * For each key, flags override the environment, which overrides the file. Each value remembers its source, so that
 * every error can point to a location. Nothing is created and no host name is resolved here, so an error has no side
 * effects. All nodes use the same file, and relative paths start at the file's directory.
 *
 * The table in settings.c drives almost everything. Every source converts a value to text and calls setting_apply(),
 * which parses the text into the row's field of struct server_options. This file reads the environment and the flags,
 * and then runs the checks that involve several settings. Start reading at server_options_read(), at its end. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/resource.h>

#include "base/assert.h"
#include "base/config.h"
#include "base/slice.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "server/config/settings.h"
#include "server/host/system.h"

/* Limits that no setting changes. */
enum { PROPOSALS_MAX = 65536, QUERIES_MAX = CHANNEL_TAGS_MAX, SESSION_REPLIES_BYTES = 64 << 20 };

static bool is_overridden(const char *key, const struct server_override *overrides, size_t count)
{
    for (size_t o = 0; o < count; o++)
        if (strcmp(overrides[o].key, key) == 0) return true;
    return false;
}

/* Read the environment. A variable that a flag overrides is not checked. */
static int environment_read(struct reader *reader, const struct server_override *overrides, size_t count)
{
    for (unsigned i = 0; i < setting_count; i++) {
        char name[64];
        environment_name(settings[i].key, name);
        const char *text = getenv(name);
        if (text == NULL || is_overridden(settings[i].key, overrides, count)) continue;

        int rc = setting_apply(reader, i, text, (struct source){.origin = ORIGIN_ENVIRONMENT, .key = settings[i].key});
        if (rc != 0) return rc;
    }
    return 0;
}

/* Apply the command-line flags. */
static int overrides_read(struct reader *reader, const struct server_override *overrides, size_t count)
{
    for (size_t o = 0; o < count; o++) {
        const struct source source = {.origin = ORIGIN_FLAG, .key = overrides[o].key};
        const char *keys[SERVER_SETTINGS_MAX];
        unsigned i = 0, key_count = 0;
        for (unsigned k = 0; k < setting_count; k++)
            if (settings[k].text != NULL) keys[key_count++] = settings[k].key;

        while (i < setting_count && strcmp(settings[i].key, overrides[o].key) != 0) i++;
        if (i == setting_count)
            return complain(reader, &source, "there is no such setting; %s",
                            hint_of(overrides[o].key, keys, key_count).text);

        int rc = setting_apply(reader, i, overrides[o].value, source);
        if (rc != 0) return rc;
    }
    return 0;
}

static struct hint member_names(const struct node_options *node)
{
    struct hint ret = {""};
    for (unsigned i = 0; i < node->member_count; i++) hint_add(&ret, i == 0 ? "" : ", ", node->members[i].name);
    return ret;
}

/* Determine which member this process runs, and apply the settings in that member's table. */
static int own_member_select(struct reader *reader, const char *name)
{
    struct node_options *node = &reader->options->node;

    if (name == NULL) name = getenv("LOCKSTEP_NODE");
    if (node->member_count == 0) return complain(reader, &whole_file, "no nodes; write a table [node.NAME] for each");
    if (name == NULL && node->member_count == 1) name = node->members[0].name;
    if (name == NULL)
        return complain(reader, &whole_file, "the file has several nodes; pass --node NAME, one of %s",
                        member_names(node).text);

    while (node->self < node->member_count && strcmp(node->members[node->self].name, name) != 0) node->self++;
    if (node->self == node->member_count)
        return complain(reader, &whole_file, "there is no [node.%.64s]; pass --node with one of %s", name,
                        member_names(node).text);

    /* The listen addresses default to the advertised ones. */
    const struct config_value *table = reader->nodes[node->self];
    struct node_member_options *self = &node->members[node->self];
    int rc = 0;
    for (unsigned i = 0; i < setting_count && rc == 0; i++) {
        if (!settings[i].is_of_node) continue;
        const struct config_value *value = config_find(table, settings[i].key);
        if (value != NULL)
            rc = setting_apply(reader, i, value->as.string.data, source_in_file(value->place));
        else if (i == SETTING(listen_client))
            rc = setting_apply(reader, i, self->client, reader->client[node->self]);
        else if (i == SETTING(listen_peer))
            rc = setting_apply(reader, i, self->peer, reader->peer[node->self]);
    }
    return rc;
}

/* All advertised addresses must be distinct. Member i has the numbers 2i (client) and 2i + 1 (peer). */
static int addresses_check(struct reader *reader)
{
    const struct node_options *node = &reader->options->node;
    for (unsigned a = 0; a < 2 * node->member_count; a++)
        for (unsigned b = 0; b < a; b++) {
            const struct node_member_options *one = &node->members[a / 2], *other = &node->members[b / 2];
            const char *mine = a % 2 == 0 ? one->client : one->peer;
            const char *yours = b % 2 == 0 ? other->client : other->peer;
            if (strcmp(mine, yours) != 0) continue;
            const struct source *source = a % 2 == 0 ? &reader->client[a / 2] : &reader->peer[a / 2];
            return complain(reader, source, "%s is the %s address of node %s too; give each its own", mine,
                            b % 2 == 0 ? "client" : "peer", other->name);
        }
    return 0;
}

/* Of two conflicting settings, the source to name in the error: the one with the higher precedence, which the user
 * probably set last. */
static const struct source *source_to_blame(const struct reader *reader, unsigned a, unsigned b)
{
    return reader->sources[a].origin >= reader->sources[b].origin ? &reader->sources[a] : &reader->sources[b];
}

/* The size of LMDB's map: 1 TiB, or an eighth of the address space if that is less. The map takes only address
 * space, not memory or disk space. */
static uint64_t map_bytes_of_host(void)
{
    struct rlimit limit;
    uint64_t space = (uintptr_t)&limit; /* the stack is at the top of the address space */
    if (getrlimit(RLIMIT_AS, &limit) == 0) space = MIN(space, limit.rlim_cur);
    return MIN(TIB, space / 8 / MIB * MIB);
}

/* Compute the sizes and intervals that are derived from settings. */
static void derived_apply(struct server_options *o)
{
    struct node_options *n = &o->node;

    n->entry_bytes_max = (uint32_t)MAX(2 * MIB, ENTRY_HEADER_BYTES + command_bytes(n->command_bytes_max));
    o->grpc_message_bytes_max = 2 * n->entry_bytes_max;
    n->append_inflight_bytes_max = n->ring_bytes / 4;
    n->journal_bytes = 4 * n->ring_bytes;

    /* These are zero unless a [testing] key has set them. */
    if (n->heartbeat_ns == 0 || n->heartbeat_ns >= n->election_timeout_ns) n->heartbeat_ns = n->election_timeout_ns / 5;
    if (n->events_bytes == 0) n->events_bytes = n->ring_bytes / 2;
    if (n->map_bytes == 0) n->map_bytes = map_bytes_of_host();
    if (o->memory_limit_bytes == 0) o->memory_limit_bytes = system_memory_bytes();
}

/* Under load, memtables take up to four times their nominal size. By default, keep that within a quarter of the
 * node's memory, and within half of the state machine's. */
static void memtable_default_apply(struct reader *reader)
{
    struct server_options *o = reader->options;
    if (reader->sources[SETTING(node.memtable_bytes)].origin != ORIGIN_DEFAULT) return;

    const uint64_t bytes_max = MIN(o->memory_limit_bytes / 16, o->node.memory_bytes / 8);
    o->node.memtable_bytes = MIN(o->node.memtable_bytes, bytes_max);
}

/* Check the constraints on sizes that a simple range cannot express. */
static int sizes_check(struct reader *reader)
{
    const struct server_options *o = reader->options;
    const struct node_options *n = &o->node;
    for (unsigned i = 0; i < setting_count; i++) {
        uint64_t value = settings[i].is_power_of_two ? setting_load(&settings[i], o) : 0;
        if ((value & (value - 1)) == 0) continue;

        const uint64_t rounded_down = (uint64_t)1 << (63 - __builtin_clzll(value));
        return complain(reader, &reader->sources[i], "%s %s is not a power of two; use %s", settings[i].key,
                        number_write(settings[i].kind, value).text, number_write(settings[i].kind, rounded_down).text);
    }

    /* Uncommitted entries may fill only a quarter of the ring, and the largest entry must fit (R10). */
    if (n->ring_bytes / 4 < n->entry_bytes_max)
        return complain(reader, source_to_blame(reader, SETTING(node.ring_bytes), SETTING(node.command_bytes_max)),
                        "limits.command %s is not below a quarter of limits.ring %s; make the ring larger",
                        text_write_bytes(n->command_bytes_max).text, text_write_bytes(n->ring_bytes).text);
    return 0;
}

/* Look up the users of allow_users. Only a node that is limited to loopback addresses can know its clients' users. */
static int allowed_users_read(struct reader *reader)
{
    struct server_options *o = reader->options;
    const struct source *source = &reader->sources[SETTING(allow_users)];

    if (o->tls.on || o->insecure) {
        o->users.admits_all = true;
        if (o->allow_users[0] == 0) return 0;
        return complain(reader, source, "allow_users has no effect with %s; remove one of them",
                        o->tls.on ? "[tls]" : "insecure");
    }

    char why[SERVER_WHY_BYTES_MAX];
    if (local_users_read(o->allow_users, &o->users, why, sizeof why) == 0) return 0;
    return complain(reader, source, "%s", why);
}

/* Reject a URL or an address in allow_hosts, which would never match. */
static int allowed_hosts_check(struct reader *reader)
{
    static const char letters[] = "*-.0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz";

    for (struct slice rest = slice_of(reader->options->allow_hosts); rest.size > 0;) {
        const struct slice name = slice_split(&rest, ',');
        if (strspn(name.data, letters) == name.size && name.data[0] != '.') continue;
        return complain(reader, &reader->sources[SETTING(allow_hosts)],
                        "allow_hosts has \"%.*s\"; write a host name without a port, such as \"db.example.org\" or "
                        "\"*.example.org\"",
                        SLICE_WHOLE(name));
    }
    return 0;
}

static int required_check(struct reader *reader)
{
    for (unsigned i = 0; i < setting_count; i++)
        if (settings[i].is_required && reader->sources[i].origin == ORIGIN_DEFAULT)
            return complain(reader, &whole_file, "no %s; write %s = \"NAME\" before the first table", settings[i].key,
                            settings[i].key);
    return 0;
}

int server_options_read(const char *path, const char *node_name, const struct server_override *overrides,
                        size_t override_count, struct server_options *ret, char why[SERVER_WHY_BYTES_MAX])
{
    struct config *config = NULL;
    struct config_error error;

    /* Too large for the stack. Copied to `ret` only on success. */
    struct server_options *options = calloc(1, sizeof *options);
    int rc = LOCKSTEP_ENOMEM;
    (void)snprintf(why, SERVER_WHY_BYTES_MAX, "%s: out of memory", path);
    if (options == NULL) goto out;

    rc = config_read(path, &config, &error);
    if (rc != 0) {
        if (rc != LOCKSTEP_ENOMEM) (void)snprintf(why, SERVER_WHY_BYTES_MAX, "%s", error.text);
        goto out;
    }

    struct reader reader = {.config = config, .options = options, .why = why};
    options->node.proposals_max = PROPOSALS_MAX;
    options->node.queries_max = QUERIES_MAX;
    options->node.sessions =
        (struct session_limits){.window = SESSIONS_WINDOW_MAX, .replies_bytes = SESSION_REPLIES_BYTES};

    /* Apply the sources in order of increasing precedence, starting with the defaults. */
    for (unsigned i = 0; i < setting_count; i++) {
        if (settings[i].default_value == NULL) continue;
        rc = setting_apply(&reader, i, settings[i].default_value, (struct source){.origin = ORIGIN_DEFAULT});
        lk_assert(rc == 0);
    }
    rc = file_read(&reader);
    if (rc == 0) rc = own_member_select(&reader, node_name);
    if (rc == 0) rc = environment_read(&reader, overrides, override_count);
    if (rc == 0) rc = overrides_read(&reader, overrides, override_count);

    /* All values are final now, so they can be checked against each other. */
    if (rc == 0) rc = required_check(&reader);
    if (rc == 0) rc = addresses_check(&reader);
    if (rc == 0) derived_apply(options);
    if (rc == 0) memtable_default_apply(&reader);
    if (rc == 0) rc = sizes_check(&reader);
    if (rc == 0) rc = data_default_apply(&reader);
    if (rc == 0) rc = paths_resolve(&reader, path);
    if (rc == 0) rc = tls_options_finish(&reader);
    if (rc == 0) rc = allowed_users_read(&reader);
    if (rc == 0) rc = allowed_hosts_check(&reader);
    if (rc != 0) goto out;

    /* A loopback-only node sees all clients at one address, so they would all share one quota. */
    if (!options->tls.on && !options->insecure &&
        reader.sources[SETTING(client_quota_percent)].origin == ORIGIN_DEFAULT)
        options->client_quota_percent = 100;

    origins_keep(&reader);
    why[0] = 0;
    *ret = *options;

out:
    config_close(config);
    free(options);
    return rc;
}
