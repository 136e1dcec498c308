/* SPDX-License-Identifier: Apache-2.0 */
/* tls.c - one TLS connection. Thread: the owner's. Owns: OpenSSL's state, and a reference to the context.
 *
 * OpenSSL reads and writes the caller's memory through a custom BIO, the "wire". A BIO pair would cost an extra
 * copy, and two buffers per idle connection. The wire never asks for a write to be retried: output that does not fit
 * waits in `output`. The first failure is final, and its message is kept.
 *
 * Source: RFC 8446; section 6.2 lists the alerts. */
#include "proto/tls/tls.h"

#include <string.h>
#include <sys/param.h>

#include "base/buffer.h"
#include "base/text.h"
#include "proto/tls/internal.h"

/* A key update is cheap to send but expensive to process, so a flood of them could monopolize the loop. The other
 * end gets a few for free, and one more for each MiB of traffic (TL3). */
enum { LATE_MESSAGES_FREE = 16, LATE_MESSAGE_PRICE_BYTES = 1 << 20 };

static const struct role {
    bool dials;            /* this end opens the connection */
    bool needs_node;       /* the other end must present a node's certificate */
    const char *protocols; /* ALPN: a length before each name */
} roles[] = {
    [TLS_CLIENT_DIALS] = {true, true, "\002h2"},
    /* gRPC offers only h2. curl and Prometheus offer both, and /metrics needs HTTP/1.1. */
    [TLS_CLIENT_PORT] = {false, false, "\010http/1.1\002h2"},
    [TLS_PEER_DIALS] = {true, true, "\017lockstep-peer/1"},
    [TLS_PEER_PORT] = {false, true, "\017lockstep-peer/1"},
};

struct tls {
    struct tls_context *context;
    const struct role *role;
    SSL *ssl;

    struct tls_input input; /* during tls_decrypt() */
    uint8_t *to;            /* during tls_encrypt() */
    size_t capacity;
    struct buffer output;
    uint64_t received_bytes, sent_bytes;
    uint64_t late_messages; /* handshake messages after the handshake */

    struct certificate other; /* the other end's certificate; only a claim until `established` */
    const X509 *authority;    /* the context's CA that vouches for `other`; NULL = no certificate */
    int64_t ca_expires_s;

    uint64_t map_generation; /* of the map by which `other` was last checked */
    bool lost_holder;        /* that map no longer gives `other` its holder */

    bool established, got_close_notify, met_plain;
    int error;
    char why[TLS_WHY_BYTES_MAX];
    char node[]; /* see tls_open(); "" = any */
};

/* --- failures --- */

#define WHY_WRONG_PORT "a client port was taken for a peer port, or the reverse; check the address"

static void tls_fail(struct tls *tls, int error, const char *why)
{
    if (tls->error == 0) tls->error = tls_explain(tls->why, error, "%s", why);
}

/* Explain a received alert. An alert is only a number, so the details come from our own certificate. */
static int tls_explain_alert(const struct certificate *own, int alert, char *why)
{
    const int error = LOCKSTEP_EHANDSHAKE;
    const struct certificate_text title = certificate_title(own);
    if (alert == SSL_AD_BAD_CERTIFICATE && own->expires_s == 0) alert = SSL_AD_CERTIFICATE_REQUIRED; /* we have none */
    if (alert == SSL_AD_BAD_CERTIFICATE && own->begins_s > time(NULL))
        return tls_explain(
            why, error, "the other end rejected our certificate (%s), which is not valid before %s; check the clocks",
            title.text, certificate_date(own->begins_s).text);

    switch (alert) {
    case SSL_AD_UNKNOWN_CA:
        return tls_explain(why, error,
                           "the other end does not trust CA %s, which signed our certificate (%s); both ends need the "
                           "cluster's ca.pem and certificates made with it",
                           own->issuer, title.text);
    case SSL_AD_CERTIFICATE_EXPIRED:
        return tls_explain(
            why, error, "the other end rejected our certificate (%s) as expired: its last date is %s; %s", title.text,
            certificate_date(own->expires_s).text,
            own->expires_s <= time(NULL) ? "renew it with 'lockstep cert'" : "check the clocks and the CA's dates");
    case SSL_AD_CERTIFICATE_REVOKED:
        return tls_explain(why, error,
                           "the other end rejected our certificate (%s) as revoked; make a new key and certificate",
                           title.text);
    case SSL_AD_BAD_CERTIFICATE:
    case SSL_AD_CERTIFICATE_UNKNOWN:
        return tls_explain(why, error,
                           "the other end rejected our certificate (%s, valid from %s); check the certificate's hosts, "
                           "and the other end's clock and CA file",
                           title.text, certificate_date(own->begins_s).text);
    case SSL_AD_UNSUPPORTED_CERTIFICATE:
        return tls_explain(
            why, error, "the other end rejected our certificate (%s), which %s; the other end's refusals.log says more",
            title.text,
            own->holder.kind == HOLDER_NOBODY ? "has no lockstep name, and no certificate_name there"
                                              : "is not made for this use, or has a certificate_name there");
    case SSL_AD_HANDSHAKE_FAILURE:
        return tls_explain(why, error,
                           "the other end expects another cluster or node than our certificate names (%s); check the "
                           "address and the certificates",
                           title.text);
    case SSL_AD_CERTIFICATE_REQUIRED:
        return tls_explain(why, error, "the other end requires a certificate; make one with 'lockstep cert'");
    case SSL_AD_NO_APPLICATION_PROTOCOL: return tls_explain(why, error, WHY_WRONG_PORT);
    default:
        return tls_explain(why, LOCKSTEP_EPROTO, "the other end ended TLS with the alert \"%s\"; see the log there",
                           SSL_alert_desc_string_long(alert));
    }
}

/* Turn OpenSSL's latest error into a message in tls->why, and return our error code. */
static int tls_explain_library(struct tls *tls)
{
    int reason = ERR_GET_REASON(ERR_peek_last_error());

    /* OpenSSL reports a received alert as the alert's number plus a fixed offset. */
    if (reason > SSL_AD_REASON_OFFSET && reason <= SSL_AD_REASON_OFFSET + UINT8_MAX)
        return tls_explain_alert(&tls->context->own, reason - SSL_AD_REASON_OFFSET, tls->why);

    if (tls->established)
        return tls_explain(tls->why, LOCKSTEP_EPROTO, "a TLS record is corrupt or forged (%s); check the network",
                           tls_library_reason());
    if (reason == SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE)
        return tls_explain(tls->why, LOCKSTEP_EHANDSHAKE,
                           "the other end has no certificate; only nodes may connect here");
    return tls_explain(tls->why, LOCKSTEP_EHANDSHAKE, "the handshake failed (%s); the other end must speak TLS 1.3",
                       tls_library_reason());
}

/* Record why a call into OpenSSL made no progress. Needing more input is normal, and records nothing. */
static void tls_record_stall(struct tls *tls, int result)
{
    int cause = SSL_get_error(tls->ssl, result);
    if (cause == SSL_ERROR_WANT_READ) return;
    if (cause == SSL_ERROR_ZERO_RETURN)
        tls->got_close_notify = true;
    else if (tls->error == 0)
        tls->error = tls_explain_library(tls);
    ERR_clear_error();
}

/* --- OpenSSL's callbacks --- */

/* Called by OpenSSL to read ciphertext, which comes from the input of the running tls_decrypt(). */
static int tls_wire_read(BIO *wire, char *to, size_t capacity, size_t *ret)
{
    struct tls *tls = BIO_get_data(wire);
    size_t bytes = MIN(capacity, tls->input.left);

    /* The other end is not authenticated yet, so limit how much work the handshake can cause. */
    if (!tls->established && tls->received_bytes + bytes > TLS_HANDSHAKE_BYTES_MAX)
        tls_fail(tls, LOCKSTEP_EHANDSHAKE,
                 "the other end's handshake is over 32 KiB; use fewer or smaller certificates");

    /* "Retry" makes OpenSSL return WANT_READ instead of treating the lack of input as end of file. */
    BIO_clear_retry_flags(wire);
    if (bytes == 0 || tls->error != 0) {
        BIO_set_retry_read(wire);
        *ret = 0;
        return 0;
    }

    memcpy(to, tls->input.at, bytes);
    tls->input.at += bytes;
    tls->input.left -= bytes;
    tls->received_bytes += bytes;
    *ret = bytes;
    return 1;
}

static void tls_emit(struct tls *tls, const void *bytes, size_t count)
{
    memcpy(tls->to, bytes, count);
    tls->to += count;
    tls->capacity -= count;
    tls->sent_bytes += count;
}

static int tls_wire_write(BIO *wire, const char *bytes, size_t count, size_t *ret)
{
    struct tls *tls = BIO_get_data(wire);
    *ret = count;

    /* New output must not overtake buffered output. */
    if (tls_has_output(tls) || count > tls->capacity) return buffer_append(&tls->output, bytes, count);
    tls_emit(tls, bytes, count);
    return 1;
}

static long tls_wire_control(BIO *wire, int command, long number, void *pointer)
{
    (void)wire, (void)number, (void)pointer;
    return command == BIO_CTRL_FLUSH;
}

/* Count the handshake messages that arrive after the handshake, to limit key updates. */
static void tls_on_message(int is_ours, int version, int type, const void *bytes, size_t count, SSL *ssl, void *unused)
{
    (void)version, (void)bytes, (void)count, (void)unused;
    if (is_ours || type != SSL3_RT_HANDSHAKE) return;

    struct tls *tls = SSL_get_app_data(ssl);
    uint64_t earned = (tls->received_bytes + tls->sent_bytes) / LATE_MESSAGE_PRICE_BYTES;
    if (tls->established && ++tls->late_messages > LATE_MESSAGES_FREE + earned)
        tls_fail(tls, LOCKSTEP_EPROTO, "the other end updates its TLS keys too often; once a MiB is the limit");
}

/* Select the application protocol (ALPN), in our order of preference. The client port and the peer port have no
 * protocol in common, so dialling the wrong port fails here with a clear message. */
static int tls_on_protocols(SSL *ssl, const uint8_t **ret, uint8_t *ret_bytes, const uint8_t *offered, unsigned bytes,
                            void *unused)
{
    (void)unused;
    struct tls *tls = SSL_get_app_data(ssl);
    const char *ours = tls->role->protocols;
    if (SSL_select_next_proto((uint8_t **)ret, ret_bytes, (const uint8_t *)ours, (unsigned)strlen(ours), offered,
                              bytes) == OPENSSL_NPN_NEGOTIATED)
        return SSL_TLSEXT_ERR_OK;

    tls_fail(tls, LOCKSTEP_EHANDSHAKE, WHY_WRONG_PORT);
    return SSL_TLSEXT_ERR_ALERT_FATAL;
}

/* Verify a node on the client side, where there is no map (C17). Unless both certificates name the cluster, only the
 * host or a configured URI distinguishes the intended node from another service with the same CA. */
static int tls_server_check(struct tls *tls, X509 *x509)
{
    char names[CERTIFICATE_HOSTS_BYTES_MAX];
    bool is_uri = strstr(tls->node, "://") != NULL;
    bool is_ours = tls->context->own.holder.kind != HOLDER_NOBODY && tls->other.holder.kind == HOLDER_NODE;
    bool matches = is_uri ? x509_has_uri(x509, tls->node) : (is_ours || x509_has_host(x509, tls->node));
    if (matches) return X509_V_OK;

    x509_names_write(x509, names);
    return tls_explain(tls->why, X509_V_ERR_HOSTNAME_MISMATCH,
                       "name mismatch: the other end's certificate (%.250s) is not for %.200s; dial a host that the "
                       "certificate names, or list the nodes' URIs in LOCKSTEP_NODE_URIS",
                       names, tls->node);
}

/* Check the other end's name (TL1). The result selects the alert: INVALID_PURPOSE sends unsupported_certificate, and
 * APPLICATION_VERIFICATION sends handshake_failure. */
static int tls_holder_check(struct tls *tls, X509 *x509)
{
    const struct certificate_map *map = tls->context->map;
    if (map != NULL) tls->map_generation = map->generation;
    if (x509_identify(x509, map, &tls->other, tls->why) != 0) return X509_V_ERR_INVALID_PURPOSE;

    bool checks_host = tls->role == &roles[TLS_CLIENT_DIALS] && tls->node[0] != 0;
    const struct holder *own = &tls->context->own.holder, *other = &tls->other.holder;
    const struct certificate_text title = certificate_title(&tls->other);

    /* A certificate from another issuer has no lockstep name, so a client can check only the host or URI. */
    if (checks_host && other->kind == HOLDER_NOBODY) return tls_server_check(tls, x509);
    if (other->kind != HOLDER_NODE && other->kind != HOLDER_CLIENT) {
        char names[CERTIFICATE_HOSTS_BYTES_MAX];
        x509_names_write(x509, names);
        return tls_explain(
            tls->why, X509_V_ERR_INVALID_PURPOSE,
            "the certificate of %s has no lockstep name, and none of its names (%.300s) is listed; write "
            "one as certificate_name under [access.NAME] or [node.NAME], or use 'lockstep cert'",
            title.text, names);
    }

    /* Several clusters may share one CA, so a valid signature does not prove that the other end belongs to ours. */
    if (own->kind != HOLDER_NOBODY && strcmp(own->cluster, other->cluster) != 0)
        return tls_explain(tls->why, X509_V_ERR_APPLICATION_VERIFICATION,
                           "the other end is %s, but our certificate is for cluster %s; check the address and the "
                           "certificates",
                           title.text, own->cluster);
    if (tls->role->needs_node && other->kind != HOLDER_NODE)
        return tls_explain(tls->why, X509_V_ERR_INVALID_PURPOSE,
                           "the other end is %s, not a node; a node needs a certificate from 'lockstep cert node'",
                           title.text);

    if (checks_host) return tls_server_check(tls, x509);
    if (tls->node[0] != 0 && strcmp(tls->node, other->name) != 0)
        return tls_explain(tls->why, X509_V_ERR_APPLICATION_VERIFICATION,
                           "the other end is %s, not node %s; check the address", title.text, tls->node);
    return X509_V_OK;
}

/* The context's copy of this CA, or NULL. */
static const X509 *tls_authority_find(const struct tls_context *context, const X509 *ca)
{
    for (unsigned i = 0; i < context->authorities.count; i++)
        if (X509_cmp(context->authorities.at[i], ca) == 0) return context->authorities.at[i];
    return NULL;
}

/* Called by OpenSSL to verify the other end's certificate: first the chain, then the revocation lists, and then the
 * name. Returns 1 to accept. */
static int tls_on_certificate(X509_STORE_CTX *store, void *unused)
{
    (void)unused;
    struct tls *tls = SSL_get_app_data(X509_STORE_CTX_get_ex_data(store, SSL_get_ex_data_X509_STORE_CTX_idx()));
    tls->error = x509_verify(store, &tls->ca_expires_s, tls->why);
    if (tls->error != 0) return 0;

    /* Remember the trust anchor, so that tls_is_valid() notices when a reload removes it. */
    const STACK_OF(X509) *chain = X509_STORE_CTX_get0_chain(store);
    for (int i = 0; i < sk_X509_num(chain) && tls->authority == NULL; i++)
        tls->authority = tls_authority_find(tls->context, sk_X509_value(chain, i));

    int fault = crl_chain_check(tls->context, chain, tls->why) != 0
                    ? X509_V_ERR_CERT_REVOKED
                    : tls_holder_check(tls, X509_STORE_CTX_get0_cert(store));
    X509_STORE_CTX_set_error(store, fault);
    if (fault != X509_V_OK) tls->error = LOCKSTEP_EHANDSHAKE;
    return fault == X509_V_OK;
}

void tls_callbacks_install(struct tls_context *context)
{
    (void)BIO_meth_set_read_ex(context->wire, tls_wire_read);
    (void)BIO_meth_set_write_ex(context->wire, tls_wire_write);
    (void)BIO_meth_set_ctrl(context->wire, tls_wire_control);
    SSL_CTX_set_msg_callback(context->ssl, tls_on_message);
    SSL_CTX_set_alpn_select_cb(context->ssl, tls_on_protocols, NULL);
    SSL_CTX_set_cert_verify_callback(context->ssl, tls_on_certificate, NULL);
}

/* --- the handshake --- */

static void tls_plain_refuse(struct tls *tls)
{
    tls->met_plain = true;
    if (tls->role->dials) {
        tls_fail(tls, LOCKSTEP_EHANDSHAKE,
                 "the other end answered TLS with plain text; turn TLS on at both ends or at neither");
    } else {
        tls_fail(tls, LOCKSTEP_EHANDSHAKE, TLS_WHY_PLAIN_CAME);
        (void)buffer_append(&tls->output, TLS_ANSWER_TO_PLAIN, sizeof TLS_ANSWER_TO_PLAIN - 1);
    }
}

static void tls_handshake(struct tls *tls)
{
    const struct tls_input *input = &tls->input;

    /* Detect plaintext before OpenSSL does, to give a clear message. */
    if (tls->received_bytes == 0 && input->left > 0 && *input->at != TLS_FIRST_BYTE && *input->at != SSL3_RT_ALERT) {
        tls_plain_refuse(tls);
        return;
    }

    int result = SSL_do_handshake(tls->ssl);
    tls->established = result == 1;
    if (tls->established)
        (void)SSL_free_buffers(tls->ssl); /* OpenSSL would keep the write buffer until the first write */
    else
        tls_record_stall(tls, result);
}

/* Create the OpenSSL state. The dialling end also produces the ClientHello. Returns false if out of memory. */
static bool tls_begin(struct tls *tls)
{
    const struct role *role = tls->role;
    tls->ssl = SSL_new(tls->context->ssl);
    BIO *wire = tls->ssl != NULL && SSL_set_app_data(tls->ssl, tls) ? BIO_new(tls->context->wire) : NULL;
    if (wire == NULL) return false;

    BIO_set_data(wire, tls);
    SSL_set_bio(tls->ssl, wire, wire);

    /* The client port accepts connections without a certificate, which get no permissions. */
    SSL_set_verify(tls->ssl, SSL_VERIFY_PEER | (role->needs_node ? SSL_VERIFY_FAIL_IF_NO_PEER_CERT : 0), NULL);
    if (!role->dials) {
        SSL_set_accept_state(tls->ssl);
        return true;
    }

    SSL_set_connect_state(tls->ssl);

    /* A member offers the pass as an extra ALPN name. The peer port can then recognise members by their first
     * packet, even during a flood of handshakes (P3). */
    const char *pass = tls->context->pass;
    char offered[64] = "";
    text_append(offered, sizeof offered, "%s", role->protocols);
    if (role == &roles[TLS_PEER_DIALS] && pass[0] != 0)
        text_append(offered, sizeof offered, "%c%s", (int)strlen(pass), pass);
    if (SSL_set_alpn_protos(tls->ssl, (const uint8_t *)offered, (unsigned)strlen(offered)) != 0) return false;

    tls_handshake(tls);
    return tls->error == 0;
}

int tls_open(struct tls_context *context, enum tls_role role, const char *node, struct tls **ret)
{
    size_t node_bytes = node != NULL ? strlen(node) : 0;
    struct tls *tls = calloc(1, sizeof *tls + node_bytes + 1);
    if (tls == NULL) return LOCKSTEP_ENOMEM;

    context->references++;
    tls->context = context;
    tls->role = &roles[role];
    if (node != NULL) memcpy(tls->node, node, node_bytes);
    buffer_open(&tls->output, TLS_HANDSHAKE_BYTES_MAX);

    if (!tls_begin(tls)) {
        tls_close(tls);
        return LOCKSTEP_ENOMEM;
    }
    *ret = tls;
    return 0;
}

void tls_close(struct tls *tls)
{
    if (tls == NULL) return;
    SSL_free(tls->ssl);
    buffer_close(&tls->output);
    tls_context_close(tls->context);
    free(tls);
}

/* --- records --- */

int tls_decrypt(struct tls *tls, struct tls_input *input, uint8_t *to, size_t capacity, size_t *ret_bytes)
{
    size_t filled = 0, bytes;
    tls->input = *input;

    /* OpenSSL's error queue is per thread, and an embedding application may have left errors there. */
    if (ERR_peek_error() != 0) ERR_clear_error();
    if (!tls->established && tls->error == 0) tls_handshake(tls);

    while (tls_is_ready(tls) && filled < capacity && (tls->input.left > 0 || tls_has_input(tls))) {
        if (!SSL_read_ex(tls->ssl, to + filled, capacity - filled, &bytes)) {
            tls_record_stall(tls, 0);
            break;
        }
        filled += bytes;
    }

    *input = tls->input;
    tls->input = (struct tls_input){0};
    *ret_bytes = filled;
    return tls->error == 0 && tls->got_close_notify ? LOCKSTEP_ECLOSED : tls->error;
}

/* Move buffered output, such as handshake messages and alerts, to the caller's buffer. */
static void tls_output_emit(struct tls *tls)
{
    size_t bytes = MIN(buffer_count(&tls->output), tls->capacity);
    if (bytes == 0) return;
    tls_emit(tls, buffer_bytes(&tls->output), bytes);
    buffer_consume(&tls->output, bytes);
    if (tls_has_output(tls)) return;

    /* Free the buffer's memory, which an idle connection does not need. */
    buffer_close(&tls->output);
    buffer_open(&tls->output, TLS_HANDSHAKE_BYTES_MAX);
}

/* The plain text that is not yet encrypted. */
struct gather {
    const struct iovec *parts;
    size_t count, offset;
};

/* Take up to `capacity` bytes. They are copied to `joined` only if they come from several parts. */
static struct iovec tls_gather(struct gather *rest, uint8_t *joined, size_t capacity)
{
    size_t filled = 0;
    while (rest->count > 0 && filled < capacity) {
        const struct iovec *part = rest->parts;
        size_t offset = rest->offset, bytes = MIN(part->iov_len - offset, capacity - filled);
        rest->offset += bytes;
        if (rest->offset == part->iov_len) *rest = (struct gather){part + 1, rest->count - 1, 0};
        if (bytes == 0) continue;

        uint8_t *from = (uint8_t *)part->iov_base + offset;
        if (filled == 0 && (bytes == capacity || rest->count == 0)) return (struct iovec){from, bytes};
        memcpy(joined + filled, from, bytes);
        filled += bytes;
    }
    return (struct iovec){joined, filled};
}

size_t tls_encrypt(struct tls *tls, const struct iovec *parts, size_t count, uint8_t *to, size_t capacity,
                   size_t *ret_taken)
{
    uint8_t joined[TLS_RECORD_BYTES];
    struct gather rest = {parts, count, 0};

    tls->to = to;
    tls->capacity = capacity;
    *ret_taken = 0;

    tls_output_emit(tls);
    while (tls_is_ready(tls) && !tls_has_output(tls) && tls->capacity > TLS_RECORD_OVERHEAD_BYTES) {
        struct iovec record = tls_gather(&rest, joined, MIN(sizeof joined, tls->capacity - TLS_RECORD_OVERHEAD_BYTES));
        if (record.iov_len == 0) break;
        if (SSL_write(tls->ssl, record.iov_base, (int)record.iov_len) > 0)
            *ret_taken += record.iov_len;
        else
            tls->error = tls_explain(tls->why, LOCKSTEP_EPROTO, "OpenSSL cannot encrypt: %s", tls_library_reason());
    }

    /* With zero capacity, later output from OpenSSL is buffered instead of written to the caller's stale pointer. */
    size_t written = capacity - tls->capacity;
    tls->capacity = 0;
    return written;
}

void tls_shutdown(struct tls *tls)
{
    if (tls_is_ready(tls) && SSL_shutdown(tls->ssl) < 0) ERR_clear_error();
}

/* --- accessors --- */

bool tls_is_ready(const struct tls *tls)
{
    return tls->established && tls->error == 0;
}

bool tls_has_output(const struct tls *tls)
{
    return buffer_count(&tls->output) > 0;
}

bool tls_has_input(const struct tls *tls)
{
    return SSL_pending(tls->ssl) > 0;
}

const char *tls_why(const struct tls *tls)
{
    return tls->error != 0 ? tls->why : NULL;
}

bool tls_peer_is_plaintext(const struct tls *tls)
{
    return tls->met_plain;
}

/* Whether a reloaded map has changed or removed the other end's holder (TL7). Cached per generation of the map. */
static bool tls_has_lost_holder(struct tls *tls)
{
    const struct certificate_map *map = tls->context->map;
    if (map == NULL || map->generation == tls->map_generation || !tls->established) return tls->lost_holder;

    const X509 *x509 = SSL_get0_peer_certificate(tls->ssl);
    const struct holder *before = &tls->other.holder;
    struct certificate now;
    char why[TLS_WHY_BYTES_MAX];

    tls->map_generation = map->generation;
    tls->lost_holder = x509 != NULL && (x509_identify(x509, map, &now, why) != 0 || now.holder.kind != before->kind ||
                                        strcmp(now.holder.name, before->name) != 0);
    return tls->lost_holder;
}

const struct holder *tls_peer_holder(struct tls *tls)
{
    static const struct holder nobody = {0};
    return tls->established && !tls_has_lost_holder(tls) ? &tls->other.holder : &nobody;
}

int64_t tls_expires_s(const struct tls *tls)
{
    return tls->authority != NULL ? MIN(tls->other.expires_s, tls->ca_expires_s) : INT64_MAX;
}

bool tls_is_old(const struct tls *tls, const struct tls_context *current)
{
    return tls->context != current;
}

bool tls_is_valid(struct tls *tls, const struct tls_context *current, int64_t now_s, char why[TLS_WHY_BYTES_MAX])
{
    const struct certificate *other = &tls->other;
    if (tls->authority == NULL) return true; /* no certificate was presented */

    if (now_s >= other->expires_s)
        x509_explain_expired(other, why);
    else if (now_s >= tls->ca_expires_s)
        tls_explain(why, 0, "the CA of %s expired on %s; run 'lockstep cert ca --rotate'",
                    certificate_title(other).text, certificate_date(tls->ca_expires_s).text);
    else if (tls_has_lost_holder(tls))
        tls_explain(why, 0, "the configuration no longer takes this certificate for %s; see its certificate_name",
                    certificate_title(other).text);
    else if (tls_is_old(tls, current) && tls_authority_find(current, tls->authority) == NULL)
        tls_explain(why, 0,
                    "the certificate of %s is signed by CA %s, which is no longer in our CA file; renew it with "
                    "'lockstep cert'",
                    certificate_title(other).text, other->issuer);
    else
        return !tls_is_old(tls, current) || crl_chain_check(current, SSL_get0_verified_chain(tls->ssl), why) == 0;
    return false;
}
