/* SPDX-License-Identifier: Apache-2.0 */
/* certificate_map.c - decides which node or client a certificate from an external CA belongs to.
 *
 * A corporate CA signs for many services, so a valid signature alone proves nothing. The operator therefore gives
 * each node and client a certificate_name, such as "DNS:n1.example.org". The map is the sorted table of these names.
 * Names must match exactly, including the prefix, and a certificate that matches two holders is rejected (TL7).
 *
 * Clients have no map. They check that the node's certificate contains the expected host or URI (C17). */
#include <arpa/inet.h>
#include <ctype.h>
#include <string.h>

#include "base/slice.h"
#include "base/text.h"
#include "proto/tls/internal.h"

enum name_kind { NAME_URI, NAME_DNS, NAME_COMMON, NAME_KINDS };
static const char *const name_prefixes[NAME_KINDS] = {"URI:", "DNS:", "CN:"};

/* Normalize a name to the map's form. Returns false for names that cannot be mapped, such as wildcards. */
static bool mapping_name_write(char ret[CERTIFICATE_MAPPING_BYTES_MAX], enum name_kind kind, const void *name,
                               size_t bytes)
{
    size_t at = strlen(name_prefixes[kind]);
    if (bytes == 0 || at + bytes >= CERTIFICATE_MAPPING_BYTES_MAX) return false;

    memcpy(ret, name_prefixes[kind], at);
    for (const uint8_t *byte = name; bytes > 0; bytes--, byte++) {
        if (*byte < ' ' || *byte == '*') return false;
        ret[at++] = (char)(kind == NAME_DNS ? tolower(*byte) : *byte);
    }
    ret[at] = 0;
    return true;
}

/* --- the map --- */

/* Validate a configured certificate_name, and store the normalized form in row->from. */
static int mapping_parse(const char *from, struct certificate_mapping *row, char *why)
{
    enum name_kind kind = 0;
    while (kind < NAME_KINDS && strncmp(from, name_prefixes[kind], strlen(name_prefixes[kind])) != 0) kind++;
    if (kind == NAME_KINDS)
        return tls_explain(why, LOCKSTEP_EINVAL,
                           "\"%.200s\" does not say its kind; begin it with URI:, DNS: or CN:", from);

    const char *name = from + strlen(name_prefixes[kind]);
    if (!mapping_name_write(row->from, kind, name, strlen(name)))
        return tls_explain(why, LOCKSTEP_EINVAL,
                           "\"%.200s\" is empty, too long, or has a wildcard or a control character; write one whole "
                           "name, as 'lockstep cert show' prints it",
                           from);

    /* A lockstep:// URI already names a holder, and must not be mapped to a different one. */
    const struct holder own = holder_parse(name, strlen(name));
    if (kind == NAME_URI && uri_is_ours(name, strlen(name)) &&
        (own.kind != row->kind || strcmp(own.name, row->name) != 0))
        return tls_explain(why, LOCKSTEP_EINVAL, "\"%.200s\" is not the lockstep name of %s %s; leave it out", from,
                           holder_kind_name(row->kind), row->name);
    return 0;
}

int certificate_map_add(struct certificate_map *map, const char *from, enum holder_kind kind, const char *name,
                        char why[TLS_WHY_BYTES_MAX])
{
    struct certificate_mapping row = {.kind = kind};
    text_append(row.name, sizeof row.name, "%s", name);
    int rc = mapping_parse(from, &row, why);
    if (rc != 0) return rc;

    size_t at = 0;
    while (at < map->count && strcmp(map->rows[at].from, row.from) < 0) at++;
    if (at < map->count && strcmp(map->rows[at].from, row.from) == 0)
        return tls_explain(why, LOCKSTEP_EINVAL, "\"%.200s\" names %s %s already; give each its own certificate name",
                           from, holder_kind_name(map->rows[at].kind), map->rows[at].name);

    struct certificate_mapping *rows = reallocarray(map->rows, map->count + 1, sizeof row);
    if (rows == NULL) return tls_explain(why, LOCKSTEP_ENOMEM, "out of memory");
    memmove(&rows[at + 1], &rows[at], (map->count - at) * sizeof row);
    map->count++;
    rows[at] = row;
    map->rows = rows;
    return 0;
}

void certificate_map_close(struct certificate_map *map)
{
    free(map->rows);
    *map = (struct certificate_map){0};
}

static bool mapping_is_for(const struct certificate_mapping *row, enum holder_kind kind, const char *name)
{
    return row->kind == kind && strcmp(row->name, name) == 0;
}

/* --- the names of a certificate --- */

typedef void x509_name_visitor(void *context, const char *name);

/* Visit the subject's common name. If there are several, visit none, because libraries disagree on which of them
 * counts. */
static void x509_common_name_visit(const X509 *x509, x509_name_visitor *visit, void *context)
{
    char text[CERTIFICATE_MAPPING_BYTES_MAX];
    const X509_NAME *subject = X509_get_subject_name(x509);
    int at = X509_NAME_get_index_by_NID(subject, NID_commonName, -1);
    if (at < 0 || X509_NAME_get_index_by_NID(subject, NID_commonName, at) >= 0) return;

    uint8_t *name = NULL;
    int bytes = ASN1_STRING_to_UTF8(&name, X509_NAME_ENTRY_get_data(X509_NAME_get_entry(subject, at)));
    if (bytes > 0 && mapping_name_write(text, NAME_COMMON, name, (size_t)bytes)) visit(context, text);
    OPENSSL_free(name);
}

/* Visit each name that a map can have. Returns whether there is any URI that begins with lockstep://. */
static bool x509_names_visit(const X509 *x509, x509_name_visitor *visit, void *context)
{
    char text[CERTIFICATE_MAPPING_BYTES_MAX];
    bool has_ours = false;

    GENERAL_NAMES *names = X509_get_ext_d2i(x509, NID_subject_alt_name, NULL, NULL);
    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        if (name->type != GEN_URI && name->type != GEN_DNS) continue;

        size_t bytes = (size_t)name->d.ia5->length;
        has_ours |= name->type == GEN_URI && uri_is_ours(name->d.ia5->data, bytes);
        if (mapping_name_write(text, name->type == GEN_URI ? NAME_URI : NAME_DNS, name->d.ia5->data, bytes))
            visit(context, text);
    }
    GENERAL_NAMES_free(names);

    x509_common_name_visit(x509, visit, context);
    return has_ours;
}

static void x509_name_append(void *list, const char *name)
{
    char printable[CERTIFICATE_MAPPING_BYTES_MAX];
    text_printable(printable, sizeof printable, name, strlen(name));
    text_append(list, CERTIFICATE_HOSTS_BYTES_MAX, "%s%s", *(char *)list != 0 ? ", " : "", printable);
}

void x509_names_write(const X509 *x509, char ret[CERTIFICATE_HOSTS_BYTES_MAX])
{
    ret[0] = 0;
    (void)x509_names_visit(x509, x509_name_append, ret);
}

/* --- identifying a certificate on a node (TL7) --- */

struct mapping_search {
    const struct certificate_map *map;
    const struct certificate_mapping *found, *second; /* `second` is for another holder than `found` */
};

/* Compares rows or names, since a row begins with the name. */
static int mapping_compare(const void *one, const void *other)
{
    return strcmp(one, other);
}

/* Look up one of the certificate's names, and record a conflict with an earlier match. */
static void mapping_search_name(void *context, const char *name)
{
    struct mapping_search *search = context;
    const struct certificate_map *map = search->map;
    const struct certificate_mapping *row = bsearch(name, map->rows, map->count, sizeof *row, mapping_compare);
    if (row == NULL) return;

    if (search->found == NULL) search->found = row;
    if (!mapping_is_for(row, search->found->kind, search->found->name)) search->second = row;
}

/* Check a certificate that matches no row. Once a holder has a certificate_name, the holder's lockstep:// URI alone
 * is no longer accepted (TL7). */
static int mapping_check_unmapped(const struct certificate_map *map, const struct certificate *certificate, char *why)
{
    const struct holder *holder = &certificate->holder;
    for (size_t i = 0; i < map->count; i++)
        if (mapping_is_for(&map->rows[i], holder->kind, holder->name))
            return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                               "the certificate of %s lacks the certificate_name that the configuration gives it, "
                               "%.200s; use a certificate with that name",
                               certificate_title(certificate).text, map->rows[i].from);
    return 0;
}

int x509_identify(const X509 *x509, const struct certificate_map *map, struct certificate *ret, char *why)
{
    struct mapping_search search = {.map = map};
    *ret = x509_describe(x509);
    if (map == NULL || map->count == 0) return 0;

    bool has_ours = x509_names_visit(x509, mapping_search_name, &search);
    const struct certificate_mapping *row = search.found;
    if (row == NULL) return mapping_check_unmapped(map, ret, why);

    /* All names in the certificate must agree on one holder. */
    if (search.second != NULL)
        return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                           "the certificate of %s fits both %s %s and %s %s; give each a certificate_name that the "
                           "other's certificate does not have",
                           certificate_title(ret).text, holder_kind_name(row->kind), row->name,
                           holder_kind_name(search.second->kind), search.second->name);
    if (has_ours &&
        (!mapping_is_for(row, ret->holder.kind, ret->holder.name) || strcmp(ret->holder.cluster, map->cluster) != 0))
        return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                           "the certificate of %s has %.200s, which names %s %s, but also another lockstep name; use "
                           "a certificate without that lockstep name",
                           certificate_title(ret).text, row->from, holder_kind_name(row->kind), row->name);

    ret->holder.kind = row->kind;
    memcpy(ret->holder.cluster, map->cluster, sizeof map->cluster);
    memcpy(ret->holder.name, row->name, sizeof row->name);
    return 0;
}

/* --- verifying a node from a client (C17) --- */

struct uri_search {
    const char *uris;
    bool found;
};

static void uri_search_name(void *context, const char *name)
{
    struct uri_search *search = context;
    struct slice uri = slice_of(name), listed = slice_of(search->uris);
    if (!slice_take(&uri, name_prefixes[NAME_URI])) return;
    while (listed.size > 0) search->found |= slice_equals(slice_split(&listed, ','), uri);
}

bool x509_has_uri(const X509 *x509, const char *uris)
{
    struct uri_search search = {.uris = uris};
    (void)x509_names_visit(x509, uri_search_name, &search);
    return search.found;
}

bool x509_has_host(X509 *x509, const char *host)
{
    struct in6_addr address;
    if (inet_pton(AF_INET, host, &address) == 1 || inet_pton(AF_INET6, host, &address) == 1)
        return X509_check_ip_asc(x509, host, 0) == 1;

    /* Fall back to the common name only if the certificate has no alternative names at all. */
    unsigned flags = X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS;
    if (X509_get_ext_by_NID(x509, NID_subject_alt_name, -1) >= 0) flags |= X509_CHECK_FLAG_NEVER_CHECK_SUBJECT;
    size_t bytes = strlen(host);

    /* OpenSSL would treat a host with a leading dot as a whole domain. */
    if (bytes == 0 || host[0] == '.') return false;
    if (host[bytes - 1] == '.') bytes--;
    return X509_check_host(x509, host, bytes, flags, NULL) == 1;
}
