/* SPDX-License-Identifier: Apache-2.0 */
/* options_paths.c - completes the paths of the data directory, the journal and the TLS files. A relative path starts at
 * the directory of the configuration file. No file is opened here. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/config.h"
#include "base/text.h"
#include "server/config/settings.h"

int data_default_apply(struct reader *reader)
{
    const struct source variable = {.origin = ORIGIN_ENVIRONMENT, .key = "STATE_DIRECTORY"};
    const struct config_value *table = reader->nodes[reader->options->node.self];
    const struct source source = source_in_file(table->place);
    const char *folders = getenv(variable.key);

    if (reader->sources[SETTING(node.data_directory)].origin != ORIGIN_DEFAULT) return 0;
    if (folders == NULL || folders[0] != '/')
        return complain(
            reader, &source,
            "[node.%s] has no data; write data = \"DIRECTORY\", or set STATE_DIRECTORY=/var/lib/lockstep/%s "
            "as the systemd unit does",
            table->key, table->key);

    int rc = setting_apply(reader, SETTING(node.data_directory), folders, variable);
    *strchrnul(reader->options->node.data_directory, ':') = 0;
    return rc;
}

/* Prefix a relative path with the configuration file's directory, in place. */
static int path_join(struct reader *reader, const struct source *source, char *path, size_t capacity)
{
    char joined[2 * 4096];
    if (path[0] == '/') return 0;
    (void)snprintf(joined, sizeof joined, "%s/%.4095s", reader->options->base_directory, path);
    return text_store(reader, source, "path", joined, path, capacity);
}

int paths_resolve(struct reader *reader, const char *config_path)
{
    struct server_options *o = reader->options;
    struct node_options *n = &o->node;
    (void)snprintf(o->config_path, sizeof o->config_path, "%s", config_path);

    const char *slash = strrchr(config_path, '/');
    if (slash == NULL)
        (void)snprintf(o->base_directory, sizeof o->base_directory, ".");
    else if (slash == config_path)
        (void)snprintf(o->base_directory, sizeof o->base_directory, "/");
    else
        (void)snprintf(o->base_directory, sizeof o->base_directory, "%.*s", (int)(slash - config_path), config_path);

    int rc =
        path_join(reader, &reader->sources[SETTING(node.data_directory)], n->data_directory, sizeof n->data_directory);
    if (rc != 0 || n->journal_directory[0] == 0) return rc;

    /* All nodes have the same file and may share this disk, so each gets its own subdirectory. */
    char own[sizeof n->journal_directory + IDENTITY_NAME_BYTES_MAX];
    (void)snprintf(own, sizeof own, "%s/%s", n->journal_directory, n->members[n->self].name);
    rc = text_store(reader, &reader->sources[SETTING(node.journal_directory)], "storage.journal_dir", own,
                    n->journal_directory, sizeof n->journal_directory);
    if (rc != 0) return rc;
    return path_join(reader, &reader->sources[SETTING(node.journal_directory)], n->journal_directory,
                     sizeof n->journal_directory);
}

/* Replace each {node} in a [tls] path by this node's name, and resolve the path. */
static int tls_path_resolve(struct reader *reader, unsigned number)
{
    static const char mark[] = "{node}";
    const struct setting *setting = &settings[number];
    const struct node_options *node = &reader->options->node;
    char *path = (char *)reader->options + setting->offset, own[2 * 4096] = "";

    const char *rest = path;
    for (const char *at; (at = strstr(rest, mark)) != NULL; rest = at + strlen(mark))
        text_append(own, sizeof own, "%.*s%s", (int)(at - rest), rest, node->members[node->self].name);
    text_append(own, sizeof own, "%s", rest);

    int rc = text_store(reader, &reader->sources[number], setting->key, own, path, setting->field_bytes);
    return rc != 0 ? rc : path_join(reader, &reader->sources[number], path, setting->field_bytes);
}

int tls_options_finish(struct reader *reader)
{
    struct server_tls_options *tls = &reader->options->tls;
    const struct config_value *root = config_root(reader->config), *access = config_find(root, "access");

    /* Any mention of [tls] enables TLS, so that a TLS setting is never silently ignored. */
    tls->on = config_find(root, "tls") != NULL;
    for (unsigned i = 0; i < setting_count; i++)
        if (setting_key_in(&settings[i], "tls") != NULL) tls->on |= reader->sources[i].origin != ORIGIN_DEFAULT;
    if (!tls->on && access != NULL) {
        const struct source source = source_in_file(access->key_place);
        return complain(reader, &source,
                        "[access] has no effect without certificates that name the clients; add [tls]");
    }

    int rc = 0;
    for (unsigned i = 0; tls->on && rc == 0 && i < setting_count; i++)
        if (setting_key_in(&settings[i], "tls") != NULL && settings[i].kind == KIND_TEXT)
            rc = tls_path_resolve(reader, i);

    tls->needs_crl = reader->sources[SETTING(tls.crl)].origin != ORIGIN_DEFAULT;
    if (!tls->on || tls->needs_crl || rc != 0) return rc;

    /* By default, look next to the CA file, where `lockstep cert revoke` writes the list (TL6). */
    const char *slash = strrchr(tls->ca, '/');
    char beside[sizeof tls->ca + sizeof "ca.crl"] = "";
    text_append(beside, sizeof beside, "%.*sca.crl", slash != NULL ? (int)(slash + 1 - tls->ca) : 0, tls->ca);

    return text_store(reader, &reader->sources[SETTING(tls.ca)], "tls.crl", beside, tls->crl, sizeof tls->crl);
}
