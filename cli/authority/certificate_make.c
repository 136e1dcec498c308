/* SPDX-License-Identifier: Apache-2.0 */
/* certificate_make.c - a small certificate authority in a directory: ca.pem and ca.key, plus NAME.pem and NAME.key
 * for each holder. Any thread.
 *
 * ca.pem may hold several CAs; the one that matches ca.key signs. Only the issuing CA can revoke a certificate, so a
 * rotation keeps the old key as ca.key.ID until that CA is retired.
 *
 * A renewal keeps the key by default. Only one file changes then, and no reader can see a mismatched pair. As a
 * result, a stolen key may have several certificates, so ca.issued records all of them for revocation.
 *
 * Source: RFC 5280, 4.2.1 (extensions), 5 (revocation lists). */
#include "cli/authority/certificate_make.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/path.h"
#include "base/text.h"
#include "proto/tls/internal.h"

enum { BACKDATE_S = 3600, YEAR_S = 365 * CERTIFICATE_DAY_S, SERIAL_BITS = 127, FOLDER_BYTES_MAX = 3900 };

/* The extensions for each kind. Client certificates lack serverAuth, so no gRPC library accepts one as a node's
 * (TL1). */
static const struct profile {
    const char *constraints, *usage, *purposes;
    int64_t valid_s;
} profiles[HOLDER_KINDS] = {
    [HOLDER_NOBODY] = {"critical,CA:FALSE", "critical,digitalSignature", "serverAuth,clientAuth", YEAR_S},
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

struct folder_path {
    char text[4096];
};

static struct folder_path folder_path_of(const char *folder, const char *file)
{
    struct folder_path ret = {""};
    text_append(ret.text, sizeof ret.text, "%s/%s", folder, file);
    return ret;
}

/* The file for the key of a CA that no longer signs certificates. */
static struct folder_path old_key_path(const char *folder, const X509 *ca)
{
    struct folder_path ret = folder_path_of(folder, "ca.key.");
    text_append(ret.text, sizeof ret.text, "%s", x509_describe(ca).holder.name);
    return ret;
}

struct pem_content {
    struct x509_list certificates;
    struct crl_list crls;
    const EVP_PKEY *key; /* not NULL: only the owner may read the file */
};

/* Replace a file atomically, so that a running node never reloads a partial file. */
static int pem_write(const char *path, struct pem_content content, char *why)
{
    const EVP_PKEY *key = content.key;
    char temporary[4096 + 8] = "";
    text_append(temporary, sizeof temporary, "%s.XXXXXX", path);
    int fd = mkostemp(temporary, O_CLOEXEC);
    BIO *file = fd >= 0 ? BIO_new_fd(fd, BIO_NOCLOSE) : NULL;
    bool good = file != NULL && fchmod(fd, key != NULL ? 0600 : 0644) == 0;

    /* Preserve the owner, because root may renew the files of the user that runs the node. */
    struct stat before;
    if (good && stat(path, &before) == 0) (void)!fchown(fd, before.st_uid, before.st_gid);

    for (unsigned i = 0; good && i < content.certificates.count; i++)
        good = PEM_write_bio_X509(file, content.certificates.at[i]);
    for (unsigned i = 0; good && i < content.crls.count; i++) good = PEM_write_bio_X509_CRL(file, content.crls.at[i]);
    if (good && key != NULL) good = PEM_write_bio_PrivateKey(file, key, NULL, NULL, 0, NULL, NULL);
    good = good && fsync(fd) == 0 && rename(temporary, path) == 0;
    int rc = good ? 0 : tls_explain(why, LOCKSTEP_EIO, "%s cannot be written: %s", path, strerror(errno));

    BIO_free(file);
    if (fd >= 0) close(fd);
    if (fd >= 0 && !good) (void)unlink(temporary);
    return rc;
}

/* Record a certificate in ca.issued. The leading newline terminates an earlier entry that a full disk has truncated. */
static int issued_append(const char *folder, const X509 *x509, char *why)
{
    const struct folder_path path = folder_path_of(folder, "ca.issued");
    FILE *file = fopen(path.text, "ae");
    bool good = file != NULL && fputs("\n", file) >= 0 && PEM_write_X509(file, x509) && fflush(file) == 0 &&
                fsync(fileno(file)) == 0;
    int rc = good ? 0 : tls_explain(why, LOCKSTEP_EIO, "%s cannot be written: %s", path.text, strerror(errno));
    if (file != NULL) (void)fclose(file);
    return rc;
}

/* Load ca.pem and ca.key, and find the CA certificate that matches the key. */
static int authority_read(struct pem_pair *ca, char *why)
{
    if (access(ca->key_path, F_OK) != 0 && errno == ENOENT)
        return tls_explain(why, LOCKSTEP_EINVAL,
                           "there is no %s; run this where the CA's key is, or make a CA with 'lockstep cert ca'",
                           ca->key_path);

    int rc = x509_list_read(ca->list_path, &ca->list, why);
    if (rc == 0) rc = x509_key_read(ca->key_path, false, &ca->key, why);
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
    if (hosts == NULL) return 0;

    for (hosts += strspn(hosts, ","); *hosts != 0; hosts += strspn(hosts, ",")) {
        char host[256] = "", entry[sizeof host + 8] = "";
        struct in6_addr address;
        size_t bytes = strcspn(hosts, ",");
        text_printable(host, sizeof host, hosts, bytes);
        hosts += bytes;

        /* Restricting the characters also keeps a host from injecting OpenSSL's configuration syntax. */
        bool is_address = inet_pton(AF_INET, host, &address) == 1 || inet_pton(AF_INET6, host, &address) == 1;
        if (!is_address && strspn(host, letters) != bytes)
            return tls_explain(why, LOCKSTEP_EINVAL,
                               "'%s' is not a valid host; give a DNS name or an IP address, without a port", host);

        text_append(entry, sizeof entry, "%s:%s,", is_address ? "IP" : "DNS", host);
        if (strstr(names, entry) != NULL) continue;
        if (strlen(names) + strlen(entry) >= CERTIFICATE_HOSTS_BYTES_MAX - sizeof host) /* leaves space for the URI */
            return tls_explain(why, LOCKSTEP_EINVAL, "too many hosts; use a wildcard such as *.example.org");
        text_append(names, CERTIFICATE_HOSTS_BYTES_MAX, "%s", entry);
    }
    return 0;
}

/* Build the subjectAltName extension from the requested hosts and the URI that identifies the holder. */
static int alternative_names_write(const struct certificate_request *request, char *names, char *why)
{
    int rc = alternative_names_add(names, request->hosts, why);
    if (rc == 0 && request->kind == HOLDER_NODE) rc = alternative_names_add(names, "localhost,127.0.0.1,::1", why);
    if (request->kind == HOLDER_NOBODY)
        text_append(names, CERTIFICATE_HOSTS_BYTES_MAX, "URI:spiffe://%s/%s", request->cluster, request->name);
    else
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

/* Set all fields and extensions of a new certificate, except the key and the signature. */
static bool x509_fill(X509 *x509, X509 *issuer, const struct certificate_request *request, const char *names)
{
    const struct profile *profile = &profiles[request->kind];

    /* Backdate the certificate, so that a host with a slightly slow clock accepts it immediately. */
    time_t begins = request->begins_s != 0 ? request->begins_s : time(NULL) - BACKDATE_S;
    time_t expires = request->expires_s != 0 ? request->expires_s : time(NULL) + profile->valid_s;

    const bool has_fields = X509_set_version(x509, X509_VERSION_3) && x509_serial_choose(x509) &&
                            ASN1_TIME_set(X509_getm_notBefore(x509), begins) &&
                            ASN1_TIME_set(X509_getm_notAfter(x509), expires);
    if (!has_fields) return false;

    /* A CA is its own issuer, so the subject must be set before the issuer name, and likewise for the key ids below. */
    const bool has_names = x509_subject_add(x509, "O", request->cluster) &&
                           x509_subject_add(x509, "OU", holder_kind_name(request->kind)) &&
                           x509_subject_add(x509, "CN", request->name) &&
                           X509_set_issuer_name(x509, X509_get_subject_name(issuer));
    if (!has_names) return false;

    return x509_extend(x509, issuer, NID_basic_constraints, profile->constraints) &&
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
                           "the cluster's name is not known; pass --cluster NAME or --config FILE");
    int rc = alternative_names_write(request, names, why);
    if (rc != 0) return rc;

    bool key_is_new = pair->key == NULL;
    if (key_is_new) pair->key = EVP_PKEY_Q_keygen(NULL, NULL, "EC", "P-256");

    X509 *x509 = X509_new();
    pair->certificate = x509;
    pair->list.at[pair->list.count++] = x509;
    if (x509 == NULL || pair->key == NULL || !X509_set_pubkey(x509, pair->key) ||
        !x509_fill(x509, ca->certificate, request, names) || X509_sign(x509, ca->key, EVP_sha256()) <= 0)
        return tls_explain(why, LOCKSTEP_EIO, "OpenSSL cannot make the certificate: %s", tls_library_reason());

    /* Record the certificate before handing it out, so that a revocation can always find it. */
    (void)mkdir(request->folder, 0755); /* pem_write() reports a failure */
    if (request->kind != HOLDER_CA) rc = issued_append(request->folder, x509, why);
    if (rc != 0) return rc;

    /* Write the key last: if a rotation is interrupted between the two files, the old CA still signs. */
    rc = pem_write(pair->list_path, (struct pem_content){.certificates = pair->list}, why);
    return rc == 0 && key_is_new ? pem_write(pair->key_path, (struct pem_content){.key = pair->key}, why) : rc;
}

/* --- requests --- */

/* Save the current CA key before a rotation. An unreadable key is not an error, so that a lost key can be rotated
 * out. */
static int old_key_keep(const char *folder, char *why)
{
    struct pem_pair ca;
    pem_pair_open(&ca, folder, "ca");

    int rc = 0;
    if (authority_read(&ca, why) == 0)
        rc = pem_write(old_key_path(folder, ca.certificate).text, (struct pem_content){.key = ca.key}, why);

    pem_pair_close(&ca);
    return rc;
}

/* Create the directory's first CA, or with request.new_key, begin a rotation. The old CAs stay in ca.pem, so that
 * their certificates remain valid. */
static int authority_make(struct pem_pair *ca, struct certificate_request request, char *why)
{
    struct holder before = {0};
    if (request.new_key) {
        int rc = x509_list_read(ca->list_path, &ca->list, why);
        if (rc == 0) rc = old_key_keep(request.folder, why);
        if (rc != 0) return rc;
        before = x509_describe(ca->list.at[0]).holder;
    } else if (path_may_exist(ca->list_path) || path_may_exist(ca->key_path)) {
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

/* Reject a request that would overwrite the certificate of another kind of holder. Nodes, clients and the CA share
 * one directory, so their file names can collide. */
static int renewal_check(const char *path, enum holder_kind kind, char *why)
{
    struct certificate_file file;
    if (certificate_file_read(path, &file, why) != 0 || file.certificates[0].holder.kind == kind) return 0;
    return tls_explain(why, LOCKSTEP_EEXIST, "%s is the certificate of %s; choose another name", path,
                       certificate_title(&file.certificates[0]).text);
}

/* Read ca.crl. A missing file means that nothing is revoked. */
static int folder_crls_read(const char *folder, struct crl_list *crls, char *why)
{
    const struct folder_path path = folder_path_of(folder, "ca.crl");
    return access(path.text, F_OK) != 0 && errno == ENOENT ? 0 : crl_list_read(path.text, crls, why);
}

/* Force a new key if the previous certificate is revoked, because the old key may be compromised. A certificate that
 * cannot be read may be revoked too. */
static int renewal_avoid_revoked_key(const char *path, struct certificate_request *request, char *why)
{
    struct x509_list previous = {0};
    struct crl_list crls = {0};
    const bool is_read = x509_list_read(path, &previous, why) == 0;
    if (!is_read && path_may_exist(path)) request->new_key = true;

    int rc = is_read ? folder_crls_read(request->folder, &crls, why) : 0;
    for (unsigned i = 0; i < crls.count; i++) request->new_key |= crl_names_certificate(crls.at[i], previous.at[0]);

    crl_list_close(&crls);
    x509_list_close(&previous);
    return rc;
}

/* Issue or renew the certificate of a node or a client. */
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
    if (rc == 0) rc = renewal_avoid_revoked_key(pair.list_path, &request, why);
    if (rc == 0 && !request.new_key && path_may_exist(pair.key_path))
        rc = x509_key_read(pair.key_path, false, &pair.key, why);
    if (rc == 0) rc = pem_pair_issue(&pair, ca, &request, why);

    pem_pair_close(&pair);
    return rc;
}

int certificate_make(const struct certificate_request *request, char why[TLS_WHY_BYTES_MAX])
{
    const char *const names[] = {request->cluster, request->name};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (names[i] != NULL && !text_is_name(names[i]))
            return tls_explain(why, LOCKSTEP_EINVAL, "'%.80s' is not a valid name; " TEXT_NAME_FORM, names[i]);
    if (request->folder[0] == 0 || strlen(request->folder) > FOLDER_BYTES_MAX)
        return tls_explain(why, LOCKSTEP_EINVAL, "the directory's path is empty or too long; choose another directory");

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
    if (rc == 0) rc = pem_write(ca.list_path, (struct pem_content){.certificates = {1, {ca.certificate}}}, why);
    for (unsigned i = 0; rc == 0 && i < ca.list.count; i++) (void)unlink(old_key_path(folder, ca.list.at[i]).text);
    pem_pair_close(&ca);
    return rc;
}

/* --- revoking --- */

struct revocation {
    const struct revocation_request *request;
    struct pem_pair ca;
    struct x509_list given; /* the certificate file that the user has named */
    struct crl_list crls;
    unsigned count; /* certificates newly revoked */
};

/* Sign a revocation list. The list is valid as long as the CA, so nobody has to renew it periodically. The CRL
 * number must increase with each version, and the number of entries serves for that. */
static bool crl_sign(X509_CRL *crl, X509 *ca, EVP_PKEY *key)
{
    X509V3_CTX context = {0};
    X509V3_set_ctx(&context, ca, NULL, NULL, crl, 0);
    X509_EXTENSION *key_id = X509V3_EXT_conf_nid(NULL, &context, NID_authority_key_identifier, "keyid");
    ASN1_TIME *now = ASN1_TIME_set(NULL, time(NULL) - BACKDATE_S);
    ASN1_INTEGER *number = ASN1_INTEGER_new();

    bool good =
        key_id != NULL && now != NULL && number != NULL && X509_CRL_set_version(crl, X509_CRL_VERSION_2) &&
        X509_CRL_set_issuer_name(crl, X509_get_subject_name(ca)) && X509_CRL_set1_lastUpdate(crl, now) &&
        X509_CRL_set1_nextUpdate(crl, X509_get0_notAfter(ca)) &&
        (X509_CRL_get_ext_by_NID(crl, NID_authority_key_identifier, -1) >= 0 || X509_CRL_add_ext(crl, key_id, -1)) &&
        ASN1_INTEGER_set(number, sk_X509_REVOKED_num(X509_CRL_get_REVOKED(crl))) &&
        X509_CRL_add1_ext_i2d(crl, NID_crl_number, number, 0, X509V3_ADD_REPLACE) && X509_CRL_sort(crl) &&
        X509_CRL_sign(crl, key, EVP_sha256()) > 0;

    ASN1_INTEGER_free(number);
    ASN1_TIME_free(now);
    X509_EXTENSION_free(key_id);
    return good;
}

static bool crl_entry_add(X509_CRL *crl, X509 *x509)
{
    X509_REVOKED *entry = X509_REVOKED_new();
    ASN1_TIME *now = ASN1_TIME_set(NULL, time(NULL));
    bool good = entry != NULL && now != NULL && X509_REVOKED_set_serialNumber(entry, X509_get_serialNumber(x509)) &&
                X509_REVOKED_set_revocationDate(entry, now) && X509_CRL_add0_revoked(crl, entry);
    if (!good) X509_REVOKED_free(entry);
    ASN1_TIME_free(now);
    return good;
}

/* The CA in ca.pem that has signed the certificate, or NULL. */
static X509 *revocation_issuer(const struct revocation *r, X509 *x509)
{
    for (unsigned i = 0; i < r->ca.list.count; i++)
        if (X509_check_issued(r->ca.list.at[i], x509) == X509_V_OK) return r->ca.list.at[i];
    return NULL;
}

/* Drop the lists of retired CAs. At most one list per current CA remains, so adding a list for another CA cannot
 * overflow the array. */
static void revocation_prune(struct revocation *r)
{
    struct crl_list kept = {0};
    for (unsigned i = 0; i < r->ca.list.count; i++) {
        unsigned at = 0;
        while (at < r->crls.count && !crl_is_signed_by(r->crls.at[at], r->ca.list.at[i])) at++;
        if (at < r->crls.count && X509_CRL_up_ref(r->crls.at[at])) kept.at[kept.count++] = r->crls.at[at];
    }

    crl_list_close(&r->crls);
    r->crls = kept;
}

/* Whether to revoke this certificate. Certificates with the same key as the given one are revoked unless the request
 * keeps that key. Others are revoked only if the request names their holder. */
static bool revocation_selects(const struct revocation *r, const X509 *x509)
{
    if (EVP_PKEY_eq(X509_get0_pubkey(x509), X509_get0_pubkey(r->given.at[0])) == 1) return !r->request->keeps_key;
    return r->request->name != NULL && strcmp(x509_describe(x509).holder.name, r->request->name) == 0;
}

/* If the request selects this certificate, add it to the issuing CA's list, and sign that list again. */
static int revocation_consider(struct revocation *r, X509 *x509, char *why)
{
    X509 *ca = revocation_issuer(r, x509);
    if (ca == NULL || !revocation_selects(r, x509)) return 0;

    unsigned at = 0;
    while (at < r->crls.count && !crl_is_signed_by(r->crls.at[at], ca)) at++;
    if (at < r->crls.count && crl_names_certificate(r->crls.at[at], x509)) return 0;

    /* A certificate from before a rotation must be revoked with the old CA's key. */
    EVP_PKEY *old_key = NULL;
    const struct folder_path path = old_key_path(r->request->folder, ca);
    if (ca != r->ca.certificate && x509_key_read(path.text, false, &old_key, why) != 0)
        return tls_explain(why, LOCKSTEP_EINVAL,
                           "an earlier CA has signed the certificate, and its key %s cannot be read; end the rotation "
                           "with 'lockstep cert ca --retire' instead",
                           path.text);

    if (at == r->crls.count) r->crls.at[r->crls.count++] = X509_CRL_new();
    X509_CRL *crl = r->crls.at[at];
    bool good = crl != NULL && crl_entry_add(crl, x509) && crl_sign(crl, ca, old_key != NULL ? old_key : r->ca.key);
    EVP_PKEY_free(old_key);
    r->count++;
    return good ? 0 : tls_explain(why, LOCKSTEP_EIO, "OpenSSL cannot make the list: %s", tls_library_reason());
}

/* Consider every certificate in ca.issued. Entries are parsed one by one, so that a truncated entry, which was never
 * handed out, does not hide later ones. */
static int revocation_search(struct revocation *r, FILE *issued, char *why)
{
    int rc = revocation_consider(r, r->given.at[0], why);

    char text[PEM_BUFSIZE * 8] = "", line[128];
    while (rc == 0 && fgets(line, sizeof line, issued) != NULL) {
        if (strncmp(line, "-----BEGIN", strlen("-----BEGIN")) == 0) text[0] = 0;
        text_append(text, sizeof text, "%s", line);
        if (strncmp(line, "-----END", strlen("-----END")) != 0) continue;

        BIO *entry = BIO_new_mem_buf(text, -1);
        X509 *x509 = entry != NULL ? PEM_read_bio_X509(entry, NULL, NULL, (char[]){""}) : NULL;
        if (x509 != NULL) rc = revocation_consider(r, x509, why);
        X509_free(x509);
        BIO_free(entry);
    }

    ERR_clear_error();
    return rc == 0 && ferror(issued) ? tls_explain(why, LOCKSTEP_EIO, "ca.issued cannot be read: %s", strerror(errno))
                                     : rc;
}

static int revocation_run(struct revocation *r, char *why)
{
    const char *folder = r->request->folder;
    const X509 *ca = revocation_issuer(r, r->given.at[0]);
    if (X509_check_ca(r->given.at[0]) != 0)
        return tls_explain(why, LOCKSTEP_EINVAL, "%s is a CA; replace it with 'lockstep cert ca --rotate'",
                           r->request->path);
    if (ca == NULL)
        return tls_explain(why, LOCKSTEP_EINVAL, "no CA in %s has signed %s; revoke the certificate at its own CA",
                           r->ca.list_path, r->request->path);

    const struct folder_path path = folder_path_of(folder, "ca.issued");
    FILE *issued = fopen(path.text, "a+e");

    /* Lock before reading ca.crl. Otherwise two concurrent revocations would start from the same list, and the
     * second would overwrite the first. */
    bool is_locked = issued != NULL && flock(fileno(issued), LOCK_EX) == 0 && fseek(issued, 0, SEEK_SET) == 0;
    int rc = is_locked ? folder_crls_read(folder, &r->crls, why)
                       : tls_explain(why, LOCKSTEP_EIO, "%s cannot be opened: %s", path.text, strerror(errno));

    revocation_prune(r);
    if (rc == 0) rc = revocation_search(r, issued, why);
    if (rc == 0 && r->count > 0)
        rc = pem_write(folder_path_of(folder, "ca.crl").text, (struct pem_content){.crls = r->crls}, why);

    if (issued != NULL) (void)fclose(issued);
    return rc;
}

int certificate_revoke(const struct revocation_request *request, unsigned *ret_count, char why[TLS_WHY_BYTES_MAX])
{
    struct revocation r = {.request = request};
    pem_pair_open(&r.ca, request->folder, "ca");

    int rc = authority_read(&r.ca, why);
    if (rc == 0) rc = x509_list_read(request->path, &r.given, why);
    if (rc == 0) rc = revocation_run(&r, why);
    if (rc == 0) *ret_count = r.count;

    crl_list_close(&r.crls);
    x509_list_close(&r.given);
    pem_pair_close(&r.ca);
    return rc;
}
