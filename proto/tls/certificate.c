/* SPDX-License-Identifier: Apache-2.0 */
/* certificate.c - reads certificates and keys, and explains verification errors. Any thread.
 * Even a validly signed certificate is untrusted input, so names are validated or sanitized before they leave this
 * file.
 *
 * A certificate's holder is the node, client or CA that the certificate identifies. lockstep's own certificates name
 * the holder in a URI of the form lockstep://CLUSTER/KIND/NAME. certificate_map.c handles certificates from other
 * issuers. */
#include "proto/tls/certificate.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/text.h"
#include "base/volume.h"
#include "proto/tls/internal.h"

static const char scheme[] = "lockstep://";

int tls_explain(char *why, int error, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    text_vformat(why, TLS_WHY_BYTES_MAX, format, arguments);
    va_end(arguments);

    /* OpenSSL keeps a per-thread queue of errors. Clear the queue, so that a later failure is not attributed to this
     * cause. */
    ERR_clear_error();
    return error;
}

const char *tls_library_reason(void)
{
    const char *reason = ERR_reason_error_string(ERR_peek_last_error());
    return reason != NULL ? reason : "no reason given";
}

/* --- names --- */

const char *holder_kind_name(enum holder_kind kind)
{
    static const char *const names[] = {"nobody", "node", "client", "ca"};
    _Static_assert(sizeof names / sizeof *names == HOLDER_KINDS, "each kind has a name");
    return names[kind];
}

bool uri_is_ours(const void *uri, size_t bytes)
{
    return bytes >= strlen(scheme) && memcmp(uri, scheme, strlen(scheme)) == 0;
}

struct holder holder_parse(const void *uri, size_t bytes)
{
    struct holder ret = {0};
    char text[3 * CERTIFICATE_NAME_BYTES_MAX] = "";

    /* An embedded NUL could make a longer name pass for its prefix. */
    if (!uri_is_ours(uri, bytes) || bytes >= sizeof text || memchr(uri, 0, bytes) != NULL) return ret;
    memcpy(text, uri, bytes);

    char *rest = text + strlen(scheme);
    const char *cluster = strsep(&rest, "/");
    const char *kind_name = strsep(&rest, "/");
    if (rest == NULL || !text_is_name(cluster) || !text_is_name(rest)) return ret;

    for (enum holder_kind kind = HOLDER_NODE; kind < HOLDER_KINDS; kind++) {
        if (strcmp(kind_name, holder_kind_name(kind)) != 0) continue;
        ret.kind = kind;
        text_append(ret.cluster, sizeof ret.cluster, "%s", cluster);
        text_append(ret.name, sizeof ret.name, "%s", rest);
    }
    return ret;
}

/* The holder named by the lockstep:// URI. A certificate with several such URIs is ambiguous, and has no holder
 * (TL1). */
static struct holder x509_holder(const X509 *x509)
{
    struct holder holder = {0};
    unsigned count = 0;

    GENERAL_NAMES *names = X509_get_ext_d2i(x509, NID_subject_alt_name, NULL, NULL);
    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        if (name->type != GEN_URI || !uri_is_ours(name->d.ia5->data, (size_t)name->d.ia5->length)) continue;
        holder = holder_parse(name->d.ia5->data, (size_t)name->d.ia5->length);
        count++;
    }
    GENERAL_NAMES_free(names);
    return count == 1 ? holder : (struct holder){0};
}

/* List the certificate's DNS names and IP addresses, separated by commas. */
static void x509_hosts(const X509 *x509, char ret[CERTIFICATE_HOSTS_BYTES_MAX])
{
    GENERAL_NAMES *names = X509_get_ext_d2i(x509, NID_subject_alt_name, NULL, NULL);
    ret[0] = 0;

    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        char host[256] = "";
        if (name->type == GEN_DNS) text_printable(host, sizeof host, name->d.ia5->data, (size_t)name->d.ia5->length);
        if (name->type == GEN_IPADD && (name->d.ip->length == 4 || name->d.ip->length == 16))
            (void)inet_ntop(name->d.ip->length == 4 ? AF_INET : AF_INET6, name->d.ip->data, host, sizeof host);
        if (host[0] != 0) text_append(ret, CERTIFICATE_HOSTS_BYTES_MAX, "%s%s", ret[0] != 0 ? "," : "", host);
    }
    GENERAL_NAMES_free(names);
}

static void x509_common_name(const X509_NAME *name, char ret[CERTIFICATE_NAME_BYTES_MAX])
{
    char text[CERTIFICATE_NAME_BYTES_MAX] = "";
    (void)X509_NAME_get_text_by_NID(name, NID_commonName, text, sizeof text);
    text_printable(ret, CERTIFICATE_NAME_BYTES_MAX, text, strlen(text));
}

int64_t x509_seconds(const ASN1_TIME *time)
{
    struct tm parts;
    return ASN1_TIME_to_tm(time, &parts) == 1 ? timegm(&parts) : 0;
}

struct certificate x509_describe(const X509 *x509)
{
    struct certificate ret = {.holder = x509_holder(x509),
                              .begins_s = x509_seconds(X509_get0_notBefore(x509)),
                              .expires_s = x509_seconds(X509_get0_notAfter(x509))};
    x509_common_name(X509_get_subject_name(x509), ret.subject);
    x509_common_name(X509_get_issuer_name(x509), ret.issuer);
    return ret;
}

struct certificate_text certificate_title(const struct certificate *certificate)
{
    const struct holder *holder = &certificate->holder;
    struct certificate_text ret = {""};
    if (holder->kind == HOLDER_NOBODY)
        text_append(ret.text, sizeof ret.text, "\"%s\"", certificate->subject);
    else
        text_append(ret.text, sizeof ret.text, "%s %s of cluster %s",
                    holder->kind == HOLDER_CA ? "CA" : holder_kind_name(holder->kind), holder->name, holder->cluster);
    return ret;
}

struct certificate_text certificate_date(int64_t time_s)
{
    struct certificate_text ret = {"?"};
    struct tm parts;
    if (gmtime_r(&(time_t){time_s}, &parts) != NULL) (void)strftime(ret.text, sizeof ret.text, "%F %T UTC", &parts);
    return ret;
}

int64_t certificate_warn_s(int64_t begins_s, int64_t expires_s)
{
    /* Warn during the last sixth of the lifetime, and for at most 14 days. With a fixed period, short-lived
     * certificates would cause a permanent warning. */
    return expires_s - MIN(14 * CERTIFICATE_DAY_S, (expires_s - begins_s) / 6);
}

/* --- verifying --- */

int x509_explain_expired(const struct certificate *certificate, char *why)
{
    return tls_explain(why, LOCKSTEP_EHANDSHAKE, "the certificate of %s expired on %s; renew it with 'lockstep cert'",
                       certificate_title(certificate).text, certificate_date(certificate->expires_s).text);
}

/* Turn OpenSSL's verification error into a message with advice. The certificate at fault may be a CA rather than the
 * leaf. */
static int x509_explain_fault(X509_STORE_CTX *store, char *why)
{
    const X509 *faulty = X509_STORE_CTX_get_current_cert(store);
    const struct certificate bad = x509_describe(faulty != NULL ? faulty : X509_STORE_CTX_get0_cert(store));
    const struct certificate leaf = x509_describe(X509_STORE_CTX_get0_cert(store));
    int fault = X509_STORE_CTX_get_error(store);

    switch (fault) {
    case X509_V_ERR_CERT_HAS_EXPIRED: return x509_explain_expired(&bad, why);
    case X509_V_ERR_CERT_NOT_YET_VALID:
        return tls_explain(why, LOCKSTEP_EHANDSHAKE, "the certificate of %s is not valid before %s; check the clocks",
                           certificate_title(&bad).text, certificate_date(bad.begins_s).text);
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT:
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY:
    case X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT:
    case X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN:
        return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                           "the certificate of %s is signed by CA %s, which is not in our CA file; use the cluster's "
                           "ca.pem and a certificate made with it",
                           certificate_title(&leaf).text, bad.issuer);
    case X509_V_ERR_INVALID_PURPOSE:
        return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                           "the certificate of %s is not made for this use; a node's needs the key usages serverAuth "
                           "and clientAuth, a client's clientAuth",
                           certificate_title(&leaf).text);
    default:
        return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                           "the certificate of %s is not valid: %s; make a new one with 'lockstep cert'",
                           certificate_title(&bad).text, X509_verify_cert_error_string(fault));
    }
}

int x509_verify(X509_STORE_CTX *store, int64_t *ret_ca_expires_s, char *why)
{
    if (X509_verify_cert(store) != 1) return x509_explain_fault(store, why);

    /* The chain is valid only until the first of its CAs expires. Index 0 is the leaf. */
    const STACK_OF(X509) *chain = X509_STORE_CTX_get0_chain(store);
    *ret_ca_expires_s = INT64_MAX;
    for (int i = 1; i < sk_X509_num(chain); i++)
        *ret_ca_expires_s = MIN(*ret_ca_expires_s, x509_seconds(X509_get0_notAfter(sk_X509_value(chain, i))));
    return 0;
}

/* --- files --- */

/* Open a PEM file, or return NULL with the reason in `why`. O_NONBLOCK keeps a named pipe from blocking the caller. */
FILE *pem_open(const char *path, bool is_secret, char *why)
{
    struct stat about;
    char start[2];
    FILE *file = NULL;

    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0 || fstat(fd, &about) != 0)
        tls_explain(why, 0, "%s cannot be read: %s; %s", path, strerror(errno),
                    errno == ENOENT ? "check the path, or make the file with 'lockstep cert'"
                                    : "check the file's owner and mode");
    else if (!S_ISREG(about.st_mode) || about.st_size > PEM_BYTES_MAX)
        tls_explain(why, 0, "%s is not a regular file of at most 1 MiB; name a PEM file", path);
    else if (is_secret && (about.st_mode & (S_IROTH | S_IWOTH)) != 0 && !volume_is_secret(path))
        tls_explain(why, 0, "the key %s is open to other users; give its volume the mode 0440, or run: chmod 600 %s",
                    path, text_shell_word(path).text);
    else if (pread(fd, start, sizeof start, 0) == sizeof start && text_is_utf16(start, sizeof start))
        tls_explain(why, 0, "%s: " TEXT_UTF16_ERROR, path);
    else {
        file = fdopen(fd, "r");
        if (file == NULL) tls_explain(why, 0, "%s cannot be read: %s", path, strerror(errno));
    }

    if (file == NULL && fd >= 0) close(fd);
    return file;
}

/* Without a passphrase, OpenSSL would ask at the terminal. */
static char empty_passphrase[] = "";

static int x509_list_add(void *context, const uint8_t **der, long bytes)
{
    struct x509_list *list = context;
    if (list->count == CERTIFICATES_MAX) return LOCKSTEP_EFULL;

    X509 *x509 = d2i_X509(NULL, der, bytes);
    if (x509 == NULL) return LOCKSTEP_EINVAL;
    list->at[list->count++] = x509;
    return 0;
}

int x509_list_read(const char *path, struct x509_list *list, char *why)
{
    static const struct pem_format format = {.label = PEM_STRING_X509, .noun = "certificate", .add = x509_list_add};

    int rc = pem_file_read(path, &format, list, why);
    if (rc != 0 || list->count > 0) return rc;
    return tls_explain(why, LOCKSTEP_EINVAL, "%s has no certificate; name a PEM file with BEGIN CERTIFICATE", path);
}

void x509_list_close(struct x509_list *list)
{
    while (list->count > 0) X509_free(list->at[--list->count]);
}

int x509_key_read(const char *path, bool may_be_open, EVP_PKEY **ret, char *why)
{
    FILE *file = pem_open(path, !may_be_open, why);
    if (file == NULL) return LOCKSTEP_EINVAL;

    *ret = PEM_read_PrivateKey(file, NULL, NULL, empty_passphrase);
    (void)fclose(file);
    if (*ret != NULL) return 0;
    return tls_explain(why, LOCKSTEP_EINVAL, "%s has no key; name a PEM file with a private key and no passphrase",
                       path);
}

int certificate_file_read(const char *path, struct certificate_file *ret, char why[TLS_WHY_BYTES_MAX])
{
    struct x509_list list = {0};
    int rc = x509_list_read(path, &list, why);
    if (rc == 0) {
        ret->count = list.count;
        for (unsigned i = 0; i < list.count; i++) ret->certificates[i] = x509_describe(list.at[i]);
        x509_hosts(list.at[0], ret->hosts);
        x509_names_write(list.at[0], ret->names);
    }
    x509_list_close(&list);
    return rc;
}
