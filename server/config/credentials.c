/* SPDX-License-Identifier: Apache-2.0 */
/* credentials.c - watches the [tls] files and the configuration file. Thread: loop. Owns: the access table, and a
 * reference to the current TLS context.
 *
 * Certificates and [access] are reloaded separately, because a bad certificate must not delay the removal of a client.
 * Each is validated against the active version of the other, so that [access] always recognises the node's own
 * certificate. */
#include "server/config/credentials.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "server/config/file_stamp.h"
#include "transport/tcp/tcp.h"

#define RETRY_NS UINT64_C(30000000000)

/* There are two sources: [access] and the certificates. */
enum { SOURCES = NODE_RELOADS, SOURCE_FILES_MAX = 4 };

struct outcome_text {
    char text[SERVER_WHY_BYTES_MAX];
    char lists_why[TLS_WHY_BYTES_MAX]; /* why the revocation lists were rejected, if all else was loaded */
};

/* A group of files that are loaded together. */
struct credentials_source {
    const char *name;
    /* On success, activate the files and describe them. On failure, change nothing and give the reason. */
    bool (*read)(struct credentials *credentials, struct outcome_text *outcome);
    const char *paths[SOURCE_FILES_MAX];
    struct file_stamp stamps[SOURCE_FILES_MAX];
    uint64_t read_at_ns;                /* when to read the files; UINT64_MAX = up to date */
    char refusal[SERVER_WHY_BYTES_MAX]; /* why the last reload failed; "" = success */
    const char *refused;                /* the kind of file that `refusal` is about, if that is set */
};

struct credentials {
    const struct server_options *options;
    struct tls_policy policy;
    struct access access;
    struct credentials_source sources[SOURCES];
    struct credentials_source relay; /* the certificate for calls to other shards; watched only for expiry */
    uint64_t poll_at_ns, generation;
};

/* The revocation list to load, or NULL. The default file is optional until first loaded: after that, a file that
 * disappears must not make revoked certificates valid again (TL6). */
static const char *credentials_crl_path(const struct credentials *credentials)
{
    const struct server_tls_options *tls = &credentials->options->tls;
    const struct tls_context *context = credentials->policy.context;
    struct stat about;

    if (tls->needs_crl) return tls->crl;
    if (context != NULL && tls_context_revocations(context)->has_file) return tls->crl;

    const bool is_absent = stat(tls->crl, &about) != 0 && errno == ENOENT;
    return is_absent ? NULL : tls->crl;
}

/* Load the TLS files. At startup all must be valid; a reload tolerates a bad revocation list. */
static bool credentials_open_context(const struct credentials *credentials, struct tls_files files,
                                     struct tls_context **ret, struct outcome_text *outcome)
{
    const struct tls_context *previous = credentials->policy.context;

    /* On a reload, provisionally blame any error on the revocation lists. If the retry without them fails too, the
     * caller reports that second error instead. */
    if (tls_context_open(&files, ret, previous != NULL ? outcome->lists_why : outcome->text) == 0) return true;

    /* A bad revocation list must not block a renewal, or all certificates would eventually expire. Retry without the
     * file, and keep the previous revocations (TL6). */
    files.crl = NULL;
    if (previous == NULL || tls_context_open(&files, ret, outcome->text) != 0) return false;
    tls_context_keep_revocations(*ret, previous);
    return true;
}

/* Load and activate the CAs, the certificate, the key and the revocation lists. On failure, the previous ones stay
 * in use. */
static bool credentials_read_certificates(struct credentials *credentials, struct outcome_text *outcome)
{
    const struct server_options *o = credentials->options;
    const struct tls_files files = {.ca = o->tls.ca,
                                    .certificate = o->tls.certificate,
                                    .key = o->tls.key,
                                    .crl = credentials_crl_path(credentials),
                                    .key_may_be_open = !o->checks_file_modes};
    struct tls_policy *policy = &credentials->policy;
    struct tls_context *context;
    int64_t ca_expires_s;
    char why[TLS_WHY_BYTES_MAX];

    if (!credentials_open_context(credentials, files, &context, outcome)) return false;

    /* Check the new certificate as the peers will. Activating one that they reject would cut this node off from the
     * cluster. */
    tls_context_use_map(context, &credentials->access.map);
    if (tls_context_check_node(context, o->node.cluster, o->node.members[o->node.self].name, &ca_expires_s, why) != 0) {
        text_append(outcome->text, sizeof outcome->text, "%s: %s", files.certificate, why);
        tls_context_close(context);
        return false;
    }

    /* Connections compare contexts to detect a reload, so keep the current context if nothing has changed. */
    if (policy->context != NULL && tls_context_equals(policy->context, context)) {
        tls_context_close(context);
    } else {
        tls_context_close(policy->context);
        policy->context = context;
    }

    const struct certificate *own = tls_context_certificate(policy->context);
    policy->expires_s = own->expires_s;
    policy->ca_expires_s = ca_expires_s;
    policy->warn_s = certificate_warn_s(own->begins_s, own->expires_s);
    policy->ca_warn_s = tls_context_warn_s(policy->context, ca_expires_s);

    text_append(outcome->text, sizeof outcome->text, "%s, signed by CA %s, valid until %s", certificate_title(own).text,
                own->issuer, certificate_date(own->expires_s).text);
    if (files.crl != NULL)
        text_append(outcome->text, sizeof outcome->text, ", revoked=%u",
                    tls_context_revocations(policy->context)->count);
    return true;
}

/* Reject a certificate map that does not recognise this node's certificate, which would isolate the node. */
static bool credentials_check_map(const struct credentials *credentials, const struct certificate_map *map,
                                  struct outcome_text *outcome)
{
    const struct node_options *o = &credentials->options->node;
    const char *name = o->members[o->self].name;
    char why[TLS_WHY_BYTES_MAX];

    if (credentials->policy.context == NULL ||
        tls_context_check_map(credentials->policy.context, map, o->cluster, name, why) == 0)
        return true;

    text_append(outcome->text, sizeof outcome->text,
                "%.200s would reject this node's own certificate (%.*s); list the old and the new certificate_name of "
                "%s until the certificate is replaced",
                credentials->options->config_path, text_split_error(why).problem_bytes, why, name);
    return false;
}

/* Load and activate [access] from the configuration file. Other settings are not reloaded. */
static bool credentials_read_access(struct credentials *credentials, struct outcome_text *outcome)
{
    struct config *config = NULL;
    struct config_error error = {""};
    struct access fresh = {.generation = credentials->access.generation};

    /* The whole file is checked, because a misspelt table or key would silently drop permissions or names. */
    bool is_loaded = config_read(credentials->options->config_path, &config, &error) == 0 &&
                     server_file_check(config, NULL, outcome->text) == 0 && access_read(&fresh, config, &error) == 0;
    config_close(config);
    text_append(outcome->text, sizeof outcome->text, "%s", error.text);

    text_append(fresh.map.cluster, sizeof fresh.map.cluster, "%s", credentials->options->node.cluster);
    if (!is_loaded || !credentials_check_map(credentials, &fresh.map, outcome)) {
        access_close(&fresh);
        return false;
    }

    access_close(&credentials->access);
    credentials->access = fresh;
    text_append(outcome->text, sizeof outcome->text, "clients=%zu", fresh.count);
    return true;
}

/* Record the current stamps of the source's files. Returns whether any differs from the previous call. */
static bool credentials_source_update_stamps(struct credentials_source *source)
{
    bool changed = false;
    for (unsigned i = 0; i < SOURCE_FILES_MAX && source->paths[i] != NULL; i++)
        changed |= file_stamp_update(&source->stamps[i], source->paths[i]);
    return changed;
}

/* Read the validity period of the relay's certificate, for the expiry warning. The times are 0 if the file is
 * unreadable. */
static void credentials_read_relay_dates(struct credentials *credentials)
{
    struct certificate_file file;
    char why[TLS_WHY_BYTES_MAX];
    struct tls_policy *policy = &credentials->policy;

    bool is_read = certificate_file_read(credentials->relay.paths[0], &file, why) == 0;
    policy->relay_expires_s = is_read ? file.certificates[0].expires_s : 0;
    policy->relay_warn_s = is_read ? certificate_warn_s(file.certificates[0].begins_s, policy->relay_expires_s) : 0;
}

/* Reload the sources that have changed, or all of them if `forced`. Returns the time of the next poll. */
uint64_t credentials_poll(struct credentials *credentials, struct diagnostics *log, bool forced, uint64_t now_ns)
{
    if (credentials == NULL) return UINT64_MAX;
    if (!forced && now_ns < credentials->poll_at_ns) return credentials->poll_at_ns;

    credentials->poll_at_ns = now_ns + FILE_STAMP_POLL_NS;
    if (credentials_source_update_stamps(&credentials->relay)) credentials_read_relay_dates(credentials);

    for (unsigned i = 0; i < SOURCES; i++) {
        struct credentials_source *source = &credentials->sources[i];

        /* After a change, postpone the read to the next poll. A renewal writes the certificate and the key
         * separately, and reading in between would find a pair that does not match. */
        if (credentials_source_update_stamps(source)) source->read_at_ns = credentials->poll_at_ns;
        if (!forced && now_ns < source->read_at_ns) continue;

        struct outcome_text outcome = {0};
        bool is_loaded = source->read(credentials, &outcome);

        /* Even a successful reload may have rejected the revocation lists. */
        source->refused = is_loaded ? "revocation lists" : source->name;
        source->refusal[0] = 0;
        text_append(source->refusal, sizeof source->refusal, "%s", is_loaded ? outcome.lists_why : outcome.text);

        /* Retry a rejected source periodically: a certificate can become valid without any file changing. */
        source->read_at_ns = source->refusal[0] == 0 ? UINT64_MAX : now_ns + RETRY_NS;

        if (is_loaded) {
            credentials->generation++;

            /* The certificate and certificate_name must match, so this reload may have fixed the other source. */
            struct credentials_source *other = &credentials->sources[(i + 1) % SOURCES];
            if (other->read_at_ns != UINT64_MAX) other->read_at_ns = MIN(other->read_at_ns, credentials->poll_at_ns);
            diagnostics_format(log, NODE_LOG_INFO, "tls", "%s reloaded: %s", source->name, outcome.text);
        }

        if (source->refusal[0] != 0)
            diagnostics_format(log, NODE_LOG_WARN, "tls", "%s rejected, keeping the previous ones: %s", source->refused,
                               source->refusal);
    }
    return credentials->poll_at_ns;
}

uint64_t credentials_generation(const struct credentials *credentials)
{
    return credentials != NULL ? credentials->generation : 0;
}

void credentials_refusals(const struct credentials *credentials, char ret[NODE_RELOADS][NODE_WARNING_BYTES])
{
    for (unsigned i = 0; i < SOURCES; i++) {
        ret[i][0] = 0;
        if (credentials == NULL || credentials->sources[i].refusal[0] == 0) continue;
        text_append(ret[i], NODE_WARNING_BYTES, "this node keeps its previous %s: %s", credentials->sources[i].refused,
                    credentials->sources[i].refusal);
    }
}

/* Without TLS, every port must be bound to loopback, and the kernel must name the users who connect, unless `insecure`
 * is set (TL5). */
static int credentials_check_exposure(const struct server_options *o, char *why, size_t why_capacity)
{
    /* Find the first listen address that is not loopback, if there is one. */
    const char *address = o->listen_client;
    if (tcp_address_is_loopback(address)) address = o->listen_peer;
    if (tcp_address_is_loopback(address) && o->listen_monitor[0] != 0) address = o->listen_monitor;
    if (o->insecure || tcp_address_is_loopback(address)) return local_users_probe(&o->users, why, why_capacity);

    return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                     "%s is not a loopback address, and without TLS anybody who reaches it %s the cluster; add [tls] "
                     "(see 'lockstep help cert ca'), or write insecure = true before the first table of %.300s",
                     address, address == o->listen_monitor ? "can watch" : "controls", o->config_path);
}

int credentials_open(const struct server_options *options, struct credentials **ret, char *why, size_t why_capacity)
{
    const struct server_tls_options *tls = &options->tls;

    /* Without TLS, *ret is left unchanged. The other functions accept NULL credentials. */
    if (!tls->on) return credentials_check_exposure(options, why, why_capacity);

    struct credentials *credentials = malloc(sizeof *credentials);
    if (credentials == NULL) return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory");
    *credentials = (struct credentials){
        .options = options,
        .policy = {.peers = tls->peers, .clients = tls->clients},
        .relay = {.paths = {tls->relay_certificate}},
        .sources = {
            /* First, because the certificate is checked against the map in [access]. */
            {.name = "permissions", .read = credentials_read_access, .paths = {options->config_path}},
            {.name = "certificates",
             .read = credentials_read_certificates,
             .paths = {tls->ca, tls->certificate, tls->key, tls->crl}},
        }};

    for (unsigned i = 0; i < SOURCES; i++) {
        struct credentials_source *source = &credentials->sources[i];
        struct outcome_text outcome = {0};

        /* Record the stamps before reading, so that a change during the read is noticed later. */
        (void)credentials_source_update_stamps(source);
        source->read_at_ns = UINT64_MAX;
        if (source->read(credentials, &outcome)) continue;

        /* Certificate errors may be transient: the clock gets set, or an agent delivers or renews the files. */
        int error = source->read == credentials_read_certificates ? LOCKSTEP_EIO : LOCKSTEP_EINVAL;
        credentials_close(credentials);
        return text_fail(error, why, why_capacity, "%s", outcome.text);
    }

    *ret = credentials;
    return 0;
}

void credentials_close(struct credentials *credentials)
{
    if (credentials == NULL) return;
    access_close(&credentials->access);
    tls_context_close(credentials->policy.context);
    free(credentials);
}

const struct tls_policy *credentials_policy(const struct credentials *credentials)
{
    return credentials != NULL ? &credentials->policy : NULL;
}

const struct access *credentials_access(const struct credentials *credentials)
{
    return credentials != NULL ? &credentials->access : NULL;
}
