/* SPDX-License-Identifier: Apache-2.0 */
/* tls_internal.h - shared by the files that call OpenSSL for TLS and certificates. No other file sees OpenSSL's types. */
#ifndef LOCKSTEP_PROTO_TLS_INTERNAL_H
#define LOCKSTEP_PROTO_TLS_INTERNAL_H

#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include "lockstep/errors.h"
#include "proto/tls.h"

/* The certificates of a file. */
struct x509_list {
    unsigned count;
    X509 *at[CERTIFICATES_MAX];
};

struct tls_context {
    unsigned references;
    SSL_CTX *ssl;
    BIO_METHOD *wire;
    struct x509_list authorities;
    struct x509_list chain; /* our certificate, then intermediate CAs; empty = we have no certificate */
    struct certificate own;
};

/* Fill `why` and clear OpenSSL's queue of errors. Returns `error`. */
int tls_explain(char *why, int error, const char *format, ...) __attribute__((format(printf, 3, 4)));
/* OpenSSL's words for the newest error. */
const char *tls_library_reason(void);

/* These return 0 or LOCKSTEP_EINVAL. The list must be empty before, and closed also after a failure. */
int x509_list_read(const char *path, struct x509_list *list, char *why);
int x509_key_read(const char *path, EVP_PKEY **ret, char *why);
void x509_list_close(struct x509_list *list);
struct certificate x509_describe(const X509 *x509);

/* Verify signatures, dates and purposes. Returns 0 or LOCKSTEP_EHANDSHAKE.
 * ret_ca_expires_s  when the first CA of the chain expires */
int x509_verify(X509_STORE_CTX *store, int64_t *ret_ca_expires_s, char *why);
int x509_explain_expired(const struct certificate *certificate, char *why);

/* Give a new context the codec's callbacks. */
void tls_callbacks_install(struct tls_context *context);

#endif
