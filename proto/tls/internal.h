/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - shared by the files that call OpenSSL for TLS and certificates. No other file sees OpenSSL's types. */
#ifndef LOCKSTEP_PROTO_TLS_INTERNAL_H
#define LOCKSTEP_PROTO_TLS_INTERNAL_H

#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include "lockstep/errors.h"
#include "proto/tls/tls.h"

enum { PEM_BYTES_MAX = 1 << 20 };

/* The certificates of a file. */
struct x509_list {
    unsigned count;
    X509 *at[CERTIFICATES_MAX];
};

/* The revocation lists of a file. */
struct crl_list {
    unsigned count;
    X509_CRL *at[CERTIFICATES_MAX];
};

struct tls_context {
    unsigned references;
    SSL_CTX *ssl;
    BIO_METHOD *wire;
    struct x509_list authorities;
    struct x509_list chain; /* our certificate, then intermediate CAs; empty = we have no certificate */
    struct certificate own;
    char pass[32]; /* marks members in ALPN (P3); "" = none */
    struct crl_list crls;
    struct tls_revocations revocations;
    const struct certificate_map *map; /* NULL = only lockstep names count */
};

/* Fill `why` and clear OpenSSL's queue of errors. Returns `error`. */
int tls_explain(char *why, int error, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* OpenSSL's text for the latest error. */
const char *tls_library_reason(void);

/* Open a regular file for reading. Returns NULL after filling `why`. */
FILE *pem_open(const char *path, bool is_secret, char *why);
int64_t x509_seconds(const ASN1_TIME *time);

/* What a PEM file contains. */
struct pem_format {
    const char *label; /* of its BEGIN lines */
    const char *noun;
    bool may_be_der; /* the file may begin with one item in DER form */

    /* Decode one item, append it to the list, and move *der past it. Returns 0, LOCKSTEP_EFULL or LOCKSTEP_EINVAL. */
    int (*add)(void *list, const uint8_t **der, long bytes);
};

/* Add every item of a file to the list. Only comments, private keys and their parameters are skipped; anything else
 * is an error. Returns 0 or LOCKSTEP_EINVAL; close the list in both cases. */
int pem_file_read(const char *path, const struct pem_format *format, void *list, char *why);

/* These return 0 or LOCKSTEP_EINVAL. The list must be empty before, and closed also after a failure. */
int x509_list_read(const char *path, struct x509_list *list, char *why);
int x509_key_read(const char *path, bool may_be_open, EVP_PKEY **ret, char *why);
void x509_list_close(struct x509_list *list);
struct certificate x509_describe(const X509 *x509);
bool uri_is_ours(const void *uri, size_t bytes);

/* Describe a certificate, taking the holder from `map`, which may be NULL (TL7). Returns 0, even if there is no
 * holder, or LOCKSTEP_EHANDSHAKE if the map forbids the certificate. */
int x509_identify(const X509 *x509, const struct certificate_map *map, struct certificate *ret, char *why);

/* For people: the names that a map could have for this certificate. */
void x509_names_write(const X509 *x509, char ret[CERTIFICATE_HOSTS_BYTES_MAX]);

/* Whether the certificate has one of these comma-separated URIs. */
bool x509_has_uri(const X509 *x509, const char *uris);

/* As gRPC checks a DNS name or an IP address: the common name counts only without alternative names. */
bool x509_has_host(X509 *x509, const char *host);

/* Verify signatures, dates and purposes. Returns 0 or LOCKSTEP_EHANDSHAKE.
 * ret_ca_expires_s  when the first CA of the chain expires */
int x509_verify(X509_STORE_CTX *store, int64_t *ret_ca_expires_s, char *why);
int x509_explain_expired(const struct certificate *certificate, char *why);

/* Read lists in PEM form, or one list in DER form. Returns 0 or LOCKSTEP_EINVAL; close the list in both cases. */
int crl_list_read(const char *path, struct crl_list *list, char *why);

/* Read and check the lists of a context that has its certificates. path  NULL = no lists. Returns 0 or EINVAL. */
int crl_list_load(struct tls_context *context, const char *path, char *why);
void crl_list_close(struct crl_list *list);
bool crl_list_equals(const struct crl_list *one, const struct crl_list *other);
bool crl_names_certificate(X509_CRL *crl, X509 *x509);
bool crl_is_signed_by(X509_CRL *crl, const X509 *ca);

/* Returns 0, or LOCKSTEP_EHANDSHAKE: the context's lists revoke a certificate of this verified chain. */
int crl_chain_check(const struct tls_context *context, const STACK_OF(X509) * chain, char *why);

/* Give a new context the codec's callbacks. */
void tls_callbacks_install(struct tls_context *context);

#endif
