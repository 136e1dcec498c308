/* SPDX-License-Identifier: Apache-2.0 */
/* certificate_make.c - a small certificate authority in a folder: ca.pem, ca.key, and NAME.pem, NAME.key for each holder.
 * Any thread.
 * 1  ca.pem may hold several CAs. The CA that matches ca.key signs.
 * 2  A renewal keeps the key unless a new key is asked for. Then a single file changes, and no reader can find a
 *    certificate beside the wrong key.
 * Source: RFC 5280, 4.2.1 (extensions). */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/text.h"
#include "proto/tls_internal.h"

enum { BACKDATE_S = 3600, YEAR_S = 365 * CERTIFICATE_DAY_S, SERIAL_BITS = 127, FOLDER_BYTES_MAX = 3900 };

/* The extensions of each kind. T1: without serverAuth, no gRPC library takes a client for a node. */
static const struct profile {
    const char *constraints, *usage, *purposes;
    int64_t valid_s;
} profiles[HOLDER_KINDS] = {
    [HOLDER_NOBODY] = {"critical,CA:FALSE", "critical,digitalSignature", "clientAuth", YEAR_S},
    [HOLDER_NODE] = {"critical,CA:FALSE", "critical,digitalSignature", "serverAuth,clientAuth", YEAR_S},
    [HOLDER_CLIENT] = {"critical,CA:FALSE", "critical,digitalSignature", "clientAuth", YEAR_S},
    [HOLDER_CA] = {"critical,CA:TRUE,pathlen:0", "critical,keyCertSign,cRLSign", "serverAuth,clientAuth", 10 * YEAR_S},
};

/* The files NAME.pem and NAME.key, and their content. */
struct pem_pair {
    char list_path[4096], key_path[4096];
    struct x509_list list;
    EVP_PKEY *key;
    X509 *certificate; /* the member of the list that matches the key */
};

/* --- files --- */

static void pem_pair_open(struct pem_pair *pair, const char *folder, const char *name)
{
    *pair = (struct pem_pair){0};
    text_append(pair->list_path, sizeof pair->list_path, "%s/%s.pem", folder, name);
    text_append(pair->key_path, sizeof pair->key_path, "%s/%s.key", folder, name);
}

static void pem_pair_close(struct pem_pair *pair)
{
    x509_list_close(&pair->list);
    EVP_PKEY_free(pair->key);
}

/* Replace a file by certificates, or by a key that only the owner may read. */
static int pem_write(const char *path, X509 *const *certificates, unsigned count, const EVP_PKEY *key, char *why)
{
    char temporary[4096 + 8] = "";
    text_append(temporary, sizeof temporary, "%s.XXXXXX", path);
    int fd = mkostemp(temporary, O_CLOEXEC);
    BIO *file = fd >= 0 ? BIO_new_fd(fd, BIO_NOCLOSE) : NULL;
    bool good = file != NULL && fchmod(fd, key != NULL ? 0600 : 0644) == 0;
    struct stat before; /* root may renew the files of the user that runs the node */
    if (good && stat(path, &before) == 0) (void)!fchown(fd, before.st_uid, before.st_gid);
    for (unsigned i = 0; good && i < count; i++) good = PEM_write_bio_X509(file, certificates[i]);
    if (good && key != NULL) good = PEM_write_bio_PrivateKey(file, key, NULL, NULL, 0, NULL, NULL);
    good = good && fsync(fd) == 0 && rename(temporary, path) == 0;
    int rc = good ? 0 : tls_explain(why, LOCKSTEP_EIO, "%s cannot be written: %s", path, strerror(errno));
    BIO_free(file);
    if (fd >= 0) close(fd);
    if (fd >= 0 && !good) (void)unlink(temporary);
    return rc;
}

static int authority_read(struct pem_pair *ca, char *why)
{
    if (access(ca->key_path, F_OK) != 0 && errno == ENOENT)
        return tls_explain(why, LOCKSTEP_EINVAL,
                           "there is no %s; run this where the CA's key is, or make a CA with 'lockstep cert ca'",
                           ca->key_path);
    int rc = x509_list_read(ca->list_path, &ca->list, why);
    if (rc == 0) rc = x509_key_read(ca->key_path, &ca->key, why);
    if (rc != 0) return rc;
    for (unsigned i = 0; i < ca->list.count; i++)
        if (EVP_PKEY_eq(X509_get0_pubkey(ca->list.at[i]), ca->key) == 1) ca->certificate = ca->list.at[i];
    if (ca->certificate != NULL) return 0;
    return tls_explain(why, LOCKSTEP_EINVAL, "the key %s belongs to no CA in %s; restore both from the same copy",
                       ca->key_path, ca->list_path);
}

/* --- a certificate --- */

/* Add hosts to a list in OpenSSL's notation, "DNS:a,IP:b,", unless the list has them. */
static int alternative_names_add(char names[CERTIFICATE_HOSTS_BYTES_MAX], const char *hosts, char *why)
{
    static const char letters[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.*";
    while (hosts != NULL && *(hosts += strspn(hosts, ",")) != 0) {
        char host[256] = "", entry[sizeof host + 8] = "";
        struct in6_addr address;
        size_t bytes = strcspn(hosts, ",");
        text_printable(host, sizeof host, hosts, bytes);
        hosts += bytes;
        bool is_address = inet_pton(AF_INET, host, &address) == 1 || inet_pton(AF_INET6, host, &address) == 1;
        if (!is_address && strspn(host, letters) != bytes)
            return tls_explain(why, LOCKSTEP_EINVAL,
                               "'%s' is no host; give a DNS name or an IP address, without a port", host);
        text_append(entry, sizeof entry, "%s:%s,", is_address ? "IP" : "DNS", host);
        if (strstr(names, entry) != NULL) continue;
        if (strlen(names) + strlen(entry) >= CERTIFICATE_HOSTS_BYTES_MAX - sizeof host) /* leaves room for the URI */
            return tls_explain(why, LOCKSTEP_EINVAL, "too many hosts; use a wildcard such as *.example.org");
        text_append(names, CERTIFICATE_HOSTS_BYTES_MAX, "%s", entry);
    }
    return 0;
}

static int alternative_names_write(const struct certificate_request *request, char *names, char *why)
{
    int rc = alternative_names_add(names, request->hosts, why);
    if (rc == 0 && request->kind == HOLDER_NODE) rc = alternative_names_add(names, "localhost,127.0.0.1,::1", why);
    text_append(names, CERTIFICATE_HOSTS_BYTES_MAX, "URI:lockstep://%s/%s/%s", request->cluster,
                holder_kind_name(request->kind), request->name);
    return rc;
}

static bool x509_subject_add(X509 *x509, const char *field, const char *text)
{
    return X509_NAME_add_entry_by_txt(X509_get_subject_name(x509), field, MBSTRING_ASC, (const uint8_t *)text, -1, -1,
                                      0);
}

static bool x509_extend(X509 *x509, X509 *issuer, int kind, const char *value)
{
    X509V3_CTX context = {0};
    X509V3_set_ctx(&context, issuer, x509, NULL, NULL, 0);
    X509_EXTENSION *extension = X509V3_EXT_conf_nid(NULL, &context, kind, value);
    bool good = extension != NULL && X509_add_ext(x509, extension, -1);
    X509_EXTENSION_free(extension);
    return good;
}

static bool x509_serial_choose(X509 *x509)
{
    BIGNUM *serial = BN_new();
    bool good = serial != NULL && BN_rand(serial, SERIAL_BITS, BN_RAND_TOP_ONE, BN_RAND_BOTTOM_ANY) &&
                BN_to_ASN1_INTEGER(serial, X509_get_serialNumber(x509)) != NULL;
    BN_free(serial);
    return good;
}

static bool x509_fill(X509 *x509, X509 *issuer, const struct certificate_request *request, const char *names)
{
    const struct profile *profile = &profiles[request->kind];
    time_t begins = request->begins_s != 0 ? request->begins_s : time(NULL) - BACKDATE_S;
    time_t expires = request->expires_s != 0 ? request->expires_s : time(NULL) + profile->valid_s;
    return X509_set_version(x509, X509_VERSION_3) && x509_serial_choose(x509) &&
           ASN1_TIME_set(X509_getm_notBefore(x509), begins) && ASN1_TIME_set(X509_getm_notAfter(x509), expires) &&
           x509_subject_add(x509, "O", request->cluster) &&
           x509_subject_add(x509, "OU", holder_kind_name(request->kind)) &&
           x509_subject_add(x509, "CN", request->name) && X509_set_issuer_name(x509, X509_get_subject_name(issuer)) &&
           x509_extend(x509, issuer, NID_basic_constraints, profile->constraints) &&
           x509_extend(x509, issuer, NID_key_usage, profile->usage) &&
           x509_extend(x509, issuer, NID_ext_key_usage, profile->purposes) &&
           x509_extend(x509, issuer, NID_subject_key_identifier, "hash") &&
           x509_extend(x509, issuer, NID_authority_key_identifier, "keyid:always") &&
           x509_extend(x509, issuer, NID_subject_alt_name, names);
}

/* Add a new certificate to the pair and write the files. A pair without a key gets a new key. `ca` may be `pair`. */
static int pem_pair_issue(struct pem_pair *pair, const struct pem_pair *ca, const struct certificate_request *request,
                          char *why)
{
    char names[CERTIFICATE_HOSTS_BYTES_MAX] = "";
    if (request->cluster == NULL || request->cluster[0] == 0)
        return tls_explain(why, LOCKSTEP_EINVAL,
                           "the cluster's name is not known; say --cluster NAME or --config FILE");
    int rc = alternative_names_write(request, names, why);
    if (rc != 0) return rc;
    bool key_is_new = pair->key == NULL;
    if (key_is_new) pair->key = EVP_PKEY_Q_keygen(NULL, NULL, "EC", "P-256");
    X509 *x509 = pair->certificate = pair->list.at[pair->list.count++] = X509_new();
    if (x509 == NULL || pair->key == NULL || !X509_set_pubkey(x509, pair->key) ||
        !x509_fill(x509, ca->certificate, request, names) || X509_sign(x509, ca->key, EVP_sha256()) <= 0)
        return tls_explain(why, LOCKSTEP_EIO, "OpenSSL cannot make the certificate: %s", tls_library_reason());
    (void)mkdir(request->folder, 0755); /* pem_write() reports a failure */
    /* The key is last: if a rotation ends between the two files, the old CA still signs. */
    rc = pem_write(pair->list_path, pair->list.at, pair->list.count, NULL, why);
    return rc == 0 && key_is_new ? pem_write(pair->key_path, NULL, 0, pair->key, why) : rc;
}

/* --- requests --- */

static int authority_make(struct pem_pair *ca, struct certificate_request request, char *why)
{
    struct holder before = {0};
    if (request.new_key) {
        int rc = x509_list_read(ca->list_path, &ca->list, why);
        if (rc != 0) return rc;
        before = x509_describe(ca->list.at[0]).holder;
    } else if (access(ca->list_path, F_OK) == 0 || access(ca->key_path, F_OK) == 0) {
        return tls_explain(why, LOCKSTEP_EEXIST, "%s has a CA already; to replace it, begin with --rotate",
                           request.folder);
    }
    if (ca->list.count == CERTIFICATES_MAX)
        return tls_explain(why, LOCKSTEP_EINVAL, "%s is full; drop the old CAs with --retire", ca->list_path);
    /* The name tells the CAs of a cluster apart, for people and for libraries that look a CA up by name. */
    char name[CERTIFICATE_NAME_BYTES_MAX] = "";
    uint32_t id = 0;
    (void)!getentropy(&id, sizeof id);
    text_append(name, sizeof name, "%08x", id);
    request.name = name;
    if (request.cluster == NULL) request.cluster = before.cluster;
    return pem_pair_issue(ca, ca, &request, why);
}

/* Nodes, clients and the CA share the folder, so a name may be taken by another kind. */
static int renewal_check(const char *path, enum holder_kind kind, char *why)
{
    struct certificate_file file;
    if (certificate_file_read(path, &file, why) != 0 || file.certificates[0].holder.kind == kind) return 0;
    return tls_explain(why, LOCKSTEP_EEXIST, "%s is the certificate of %s; choose another name", path,
                       certificate_title(&file.certificates[0]).text);
}

static int authority_sign(struct pem_pair *ca, struct certificate_request request, char *why)
{
    int rc = authority_read(ca, why);
    if (rc != 0) return rc;
    const struct certificate signer = x509_describe(ca->certificate);
    if (signer.expires_s <= time(NULL))
        return tls_explain(why, LOCKSTEP_EINVAL, "the CA in %s expired on %s; run 'lockstep cert ca --rotate'",
                           ca->list_path, certificate_date(signer.expires_s).text);
    if (request.cluster == NULL) request.cluster = signer.holder.cluster;
    struct pem_pair pair;
    pem_pair_open(&pair, request.folder, request.name);
    rc = renewal_check(pair.list_path, request.kind, why);
    if (rc == 0 && !request.new_key && access(pair.key_path, F_OK) == 0)
        rc = x509_key_read(pair.key_path, &pair.key, why);
    if (rc == 0) rc = pem_pair_issue(&pair, ca, &request, why);
    pem_pair_close(&pair);
    return rc;
}

int certificate_make(const struct certificate_request *request, char why[TLS_WHY_BYTES_MAX])
{
    const char *const names[] = {request->cluster, request->name};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (names[i] != NULL && !text_is_name(names[i]))
            return tls_explain(why, LOCKSTEP_EINVAL, "'%.80s' is no name; " TEXT_NAME_FORM, names[i]);
    if (request->folder[0] == 0 || strlen(request->folder) > FOLDER_BYTES_MAX)
        return tls_explain(why, LOCKSTEP_EINVAL, "the folder's path is empty or too long; choose another folder");
    struct pem_pair ca;
    pem_pair_open(&ca, request->folder, "ca");
    int rc = request->kind == HOLDER_CA ? authority_make(&ca, *request, why) : authority_sign(&ca, *request, why);
    pem_pair_close(&ca);
    return rc;
}

int certificate_retire(const char *folder, char why[TLS_WHY_BYTES_MAX])
{
    struct pem_pair ca;
    pem_pair_open(&ca, folder, "ca");
    int rc = authority_read(&ca, why);
    if (rc == 0) rc = pem_write(ca.list_path, &ca.certificate, 1, NULL, why);
    pem_pair_close(&ca);
    return rc;
}
