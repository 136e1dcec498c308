/* SPDX-License-Identifier: Apache-2.0 */
/* context.c - turns the files into OpenSSL's settings for all roles. Thread: the owner's.
 * Only the CA file is trusted, never the system's CAs. Sessions are not resumed, so each connection shows a
 * certificate.
 *
 * A context is one loaded set of CAs, certificate, key and revocation lists. A reload creates a new context.
 * Contexts are reference-counted, because open connections keep using the one with which they began. */
#include <string.h>

#include "base/text.h"
#include "proto/tls/internal.h"

enum { CHAIN_BYTES_MAX = 16384, INTERMEDIATES_MAX = 3 };

/* Create the SSL_CTX with the protocol settings and the trusted CAs. */
static bool tls_context_configure(struct tls_context *context)
{
    SSL_CTX *ssl = SSL_CTX_new(TLS_method());
    context->ssl = ssl;
    context->wire = BIO_meth_new(BIO_TYPE_SOURCE_SINK, "lockstep");
    if (ssl == NULL || context->wire == NULL) return false;

    tls_callbacks_install(context);
    SSL_CTX_set_options(ssl, SSL_OP_NO_TICKET | SSL_OP_CIPHER_SERVER_PREFERENCE);
    SSL_CTX_set_session_cache_mode(ssl, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_mode(ssl, SSL_MODE_RELEASE_BUFFERS | SSL_MODE_NO_AUTO_CHAIN);
    SSL_CTX_set_max_cert_list(ssl, CHAIN_BYTES_MAX);
    SSL_CTX_set_verify_depth(ssl, INTERMEDIATES_MAX);

    X509_STORE *store = SSL_CTX_get_cert_store(ssl);
    for (unsigned i = 0; i < context->authorities.count; i++)
        if (!X509_STORE_add_cert(store, context->authorities.at[i])) return false;

    /* PARTIAL_CHAIN lets the CA file hold an intermediate CA. The groups are restricted so that an attacker cannot
     * choose an expensive one (TL3). */
    return X509_STORE_set_flags(store, X509_V_FLAG_PARTIAL_CHAIN) && SSL_CTX_set_num_tickets(ssl, 0) &&
           SSL_CTX_set_min_proto_version(ssl, TLS1_3_VERSION) && SSL_CTX_set1_groups_list(ssl, "X25519:P-256") &&
           SSL_CTX_set_ciphersuites(ssl, "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256");
}

/* Install our own certificate, any intermediate CAs that follow in the same file, and the private key. */
static int tls_context_use(struct tls_context *context, const struct tls_files *files, EVP_PKEY *key, char *why)
{
    const struct x509_list *chain = &context->chain;
    context->own = x509_describe(chain->at[0]);
    if (!X509_check_private_key(chain->at[0], key))
        return tls_explain(why, LOCKSTEP_EINVAL,
                           "the key %s does not belong to the certificate %s (%s); copy both files together",
                           files->key, files->certificate, certificate_title(&context->own).text);

    bool good = SSL_CTX_use_certificate(context->ssl, chain->at[0]) && SSL_CTX_use_PrivateKey(context->ssl, key);
    for (unsigned i = 1; good && i < chain->count; i++) good = SSL_CTX_add1_chain_cert(context->ssl, chain->at[i]);
    if (good) return 0;
    return tls_explain(why, LOCKSTEP_EINVAL, "%s cannot be used: %s; make a new certificate with 'lockstep cert'",
                       files->certificate, tls_library_reason());
}

static int tls_context_read(struct tls_context *context, const struct tls_files *files, char *why)
{
    int rc = x509_list_read(files->ca, &context->authorities, why);
    if (rc != 0) return rc;
    for (unsigned i = 0; i < context->authorities.count; i++)
        if (X509_check_ca(context->authorities.at[i]) == 0)
            return tls_explain(why, LOCKSTEP_EINVAL, "%s has a certificate that is not a CA; name the cluster's ca.pem",
                               files->ca);

    if (!tls_context_configure(context))
        return tls_explain(why, LOCKSTEP_ENOMEM, "OpenSSL cannot be set up: %s", tls_library_reason());
    if (files->certificate == NULL) return 0;

    EVP_PKEY *key = NULL;
    rc = x509_list_read(files->certificate, &context->chain, why);
    if (rc == 0) rc = x509_key_read(files->key, files->key_may_be_open, &key, why);
    if (rc == 0) rc = tls_context_use(context, files, key, why);
    EVP_PKEY_free(key);
    return rc;
}

int tls_context_open(const struct tls_files *files, struct tls_context **ret, char why[TLS_WHY_BYTES_MAX])
{
    if (files->ca == NULL) return tls_explain(why, LOCKSTEP_EINVAL, "TLS needs a CA file; name the cluster's ca.pem");
    if ((files->certificate == NULL) != (files->key == NULL))
        return tls_explain(why, LOCKSTEP_EINVAL, "a certificate and its key go together; name both files");

    struct tls_context *context = calloc(1, sizeof *context);
    if (context == NULL) return tls_explain(why, LOCKSTEP_ENOMEM, "out of memory");
    context->references = 1;

    int rc = tls_context_read(context, files, why);
    if (rc == 0) rc = crl_list_load(context, files->crl, why);
    if (rc == 0)
        *ret = context;
    else
        tls_context_close(context);
    return rc;
}

void tls_context_accept_1_2(struct tls_context *context)
{
    /* In TLS 1.2 the groups also limit the curves of certificates. After a failure, only TLS 1.3 is spoken. */
    if (SSL_CTX_set_cipher_list(context->ssl, "ECDHE+AESGCM:ECDHE+CHACHA20") &&
        SSL_CTX_set1_groups_list(context->ssl, "X25519:P-256:P-384:P-521"))
        (void)SSL_CTX_set_min_proto_version(context->ssl, TLS1_2_VERSION);
}

void tls_context_close(struct tls_context *context)
{
    if (context == NULL || --context->references > 0) return;

    crl_list_close(&context->crls);
    x509_list_close(&context->chain);
    BIO_meth_free(context->wire);
    SSL_CTX_free(context->ssl);
    x509_list_close(&context->authorities);
    free(context);
}

const struct certificate *tls_context_certificate(const struct tls_context *context)
{
    return &context->own;
}

const struct tls_revocations *tls_context_revocations(const struct tls_context *context)
{
    return &context->revocations;
}

uint64_t tls_context_digest_cas(const struct tls_context *context)
{
    const struct x509_list *cas = &context->authorities;
    uint64_t sum = 0;
    for (unsigned i = 0; i < cas->count; i++) {
        uint64_t words[EVP_MAX_MD_SIZE / sizeof sum] = {0};

        /* Count each CA once, so that neither duplicates nor order affect the digest. */
        unsigned first = 0;
        while (X509_cmp(cas->at[first], cas->at[i]) != 0) first++;
        if (first == i && X509_digest(cas->at[i], EVP_sha256(), (uint8_t *)words, NULL)) sum += words[0];
    }
    return sum;
}

void tls_context_use_secret(struct tls_context *context, const void *secret, size_t bytes)
{
    static const char purpose[] = "lockstep peer pass";
    uint8_t digest[EVP_MAX_MD_SIZE];
    if (context->pass[0] != 0) return; /* the secret never changes */

    /* The pass appears unencrypted in a connection's first bytes. Derive it with an HMAC, so that it does not reveal
     * the secret. */
    if (EVP_Q_mac(NULL, "HMAC", NULL, "SHA256", NULL, secret, bytes, (const uint8_t *)purpose, sizeof purpose, digest,
                  sizeof digest, NULL) == NULL) {
        ERR_clear_error();
        return;
    }

    *text_write_hex(stpcpy(context->pass, "pass/"), digest, 12) = 0;
}

bool tls_context_finds_pass(const struct tls_context *context, const void *first, size_t bytes)
{
    return context->pass[0] != 0 && memmem(first, bytes, context->pass, strlen(context->pass)) != NULL;
}

static bool x509_list_equals(const struct x509_list *one, const struct x509_list *other)
{
    bool equal = one->count == other->count;
    for (unsigned i = 0; equal && i < one->count; i++) equal = X509_cmp(one->at[i], other->at[i]) == 0;
    return equal;
}

bool tls_context_equals(const struct tls_context *one, const struct tls_context *other)
{
    return x509_list_equals(&one->authorities, &other->authorities) && x509_list_equals(&one->chain, &other->chain) &&
           crl_list_equals(&one->crls, &other->crls);
}

/* Verify our own certificate as the other end would, for use as a server or as a client. */
static int tls_context_verify(const struct tls_context *context, int purpose, int64_t *ret_ca_expires_s, char *why)
{
    STACK_OF(X509) *intermediates = NULL;
    (void)SSL_CTX_get0_chain_certs(context->ssl, &intermediates);
    X509_STORE_CTX *store = X509_STORE_CTX_new();
    bool good = store != NULL &&
                X509_STORE_CTX_init(store, SSL_CTX_get_cert_store(context->ssl), context->chain.at[0], intermediates) &&
                X509_STORE_CTX_set_purpose(store, purpose);

    int rc = good ? x509_verify(store, ret_ca_expires_s, why) : tls_explain(why, LOCKSTEP_EHANDSHAKE, "out of memory");
    if (rc == 0) rc = crl_chain_check(context, X509_STORE_CTX_get0_chain(store), why);
    X509_STORE_CTX_free(store);
    return rc;
}

int64_t tls_context_warn_s(const struct tls_context *context, int64_t expires_s)
{
    /* The warning period depends on the lifetime, so find the certificate that expires at this time. */
    const struct x509_list *lists[] = {&context->chain, &context->authorities};
    for (size_t list = 0; list < sizeof lists / sizeof *lists; list++)
        for (unsigned i = 0; i < lists[list]->count; i++) {
            const struct certificate certificate = x509_describe(lists[list]->at[i]);
            if (certificate.expires_s == expires_s) return certificate_warn_s(certificate.begins_s, expires_s);
        }
    return expires_s;
}

void tls_context_use_map(struct tls_context *context, const struct certificate_map *map)
{
    char why[TLS_WHY_BYTES_MAX];
    context->map = map;
    (void)x509_identify(context->chain.at[0], map, &context->own, why); /* tls_context_check_node() reports a fault */
}

int tls_context_check_map(const struct tls_context *context, const struct certificate_map *map, const char *cluster,
                          const char *node, char why[TLS_WHY_BYTES_MAX])
{
    struct certificate own = {0};
    char names[CERTIFICATE_HOSTS_BYTES_MAX] = "";

    if (context->chain.count > 0) {
        if (x509_identify(context->chain.at[0], map, &own, why) != 0) return LOCKSTEP_EHANDSHAKE;
        x509_names_write(context->chain.at[0], names);
    }

    const struct holder *holder = &own.holder;
    if (holder->kind == HOLDER_NODE && strcmp(holder->cluster, cluster) == 0 && strcmp(holder->name, node) == 0)
        return 0;

    if (holder->kind == HOLDER_NOBODY)
        return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                           "this certificate has no name that stands for node %s (it has %.300s); write one of them as "
                           "certificate_name under [node.%s], or run 'lockstep cert node %s'",
                           node, names, node, node);
    return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                       "this is the certificate of %s, but the node needs the name lockstep://%s/node/%s; run "
                       "'lockstep cert node %s'",
                       certificate_title(&own).text, cluster, node, node);
}

int tls_context_check_node(const struct tls_context *context, const char *cluster, const char *node,
                           int64_t *ret_ca_expires_s, char why[TLS_WHY_BYTES_MAX])
{
    int rc = tls_context_check_map(context, context->map, cluster, node, why);

    /* A node both accepts and opens connections, so the certificate must be valid for both purposes. */
    if (rc == 0) rc = tls_context_verify(context, X509_PURPOSE_SSL_SERVER, ret_ca_expires_s, why);
    return rc != 0 ? rc : tls_context_verify(context, X509_PURPOSE_SSL_CLIENT, ret_ca_expires_s, why);
}
