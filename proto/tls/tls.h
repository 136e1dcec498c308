/* SPDX-License-Identifier: Apache-2.0 */
/* tls.h - TLS 1.3 as a codec: bytes in, bytes out, no socket. README.md has the rules TL1 to TL7.
 * Thread: a context and all connections made from the context belong to one thread at a time.
 *
 *   socket -> tls_decrypt() -> plain text          plain text -> tls_encrypt() -> socket
 *
 * The handshake runs inside tls_decrypt(), and reads the system's clock. The codec's own output (handshake, alerts)
 * leaves through tls_encrypt(), so ask tls_has_output() after tls_open() and after each tls_decrypt(), also a failed
 * one. In TLS 1.3 the dialler is ready first: a rejection of the dialler's certificate arrives afterwards. */
#ifndef LOCKSTEP_PROTO_TLS_TLS_H
#define LOCKSTEP_PROTO_TLS_TLS_H

#include <sys/uio.h>

#include "proto/tls/certificate_map.h"

enum {
    TLS_FIRST_BYTE = 0x16,           /* of every connection */
    TLS_RECORD_BYTES = 16384,        /* most plain text in a record */
    TLS_RECORD_OVERHEAD_BYTES = 22,  /* header, type and tag */
    TLS_HANDSHAKE_BYTES_MAX = 32768, /* in each direction */
};

/* A port's answer to the wrong kind of connection, before closing. A tls_socket turns each into an error message. */
#define TLS_ANSWER_TO_PLAIN "\x15\x03\x03\x00\x02\x02\x46" /* the alert protocol_version; contains a 0 */
#define PLAIN_ANSWER_TO_TLS "this port does not use TLS\n"
/* The messages for the port's own log. */
#define TLS_WHY_PLAIN_CAME "the other end sent plain text, but this port requires TLS; give the other end a certificate"
#define TLS_WHY_TLS_CAME   "the other end began TLS, but this node has no [tls]; turn TLS on at both ends or at neither"

/* --- contexts: the trusted CAs, our certificate and our key; never changed after opening --- */

struct tls_context;

struct tls_files {
    const char *ca;
    const char *certificate, *key; /* both NULL: a client that connects as nobody */
    const char *crl;               /* revocation lists; NULL = none */
    bool key_may_be_open;          /* accept a key whose mode lets other users read it */
};

/* A summary of a context's revocation lists (TL6). */
struct tls_revocations {
    bool has_file;
    uint32_t count;     /* of revoked certificates */
    uint32_t checksum;  /* of their serial numbers; the order and the lists' dates do not count */
    int64_t outdated_s; /* the earliest date for which a list announces its successor; INT64_MAX = none */
};

/* Read the files, and check that the key is private and matches. Blocks. Errors: EINVAL, ENOMEM. */
int tls_context_open(const struct tls_files *files, struct tls_context **ret, char why[TLS_WHY_BYTES_MAX]);

/* Drop the caller's reference. Each connection has a reference, too. Takes NULL. */
void tls_context_close(struct tls_context *context);

/* Also accept TLS 1.2, and certificates with larger curves. Only for connecting to servers other than lockstep
 * (TL2). Call before the first connection. */
void tls_context_accept_1_2(struct tls_context *context);

/* Let the map name the holders of our certificate and of the other ends (TL7). Call before the first connection. The
 * map must outlive the context's connections. Its owner may change it at any time. */
void tls_context_use_map(struct tls_context *context, const struct certificate_map *map);

/* Reuse an earlier context's revocation lists (TL6). Call before the first connection. */
void tls_context_keep_revocations(struct tls_context *context, const struct tls_context *previous);

/* Check that our certificate would be this node's by another map. Returns 0 or EHANDSHAKE. */
int tls_context_check_map(const struct tls_context *context, const struct certificate_map *map, const char *cluster,
                          const char *node, char why[TLS_WHY_BYTES_MAX]);

/* certificate_warn_s() of our certificate or CA that expires at this time. */
int64_t tls_context_warn_s(const struct tls_context *context, int64_t expires_s);

/* Our certificate; zeros if there is none. */
const struct certificate *tls_context_certificate(const struct tls_context *context);
const struct tls_revocations *tls_context_revocations(const struct tls_context *context);

/* A digest of the set of trusted CAs. */
uint64_t tls_context_digest_cas(const struct tls_context *context);

/* Whether both have the same CAs, the same certificate and the same revocation lists. */
bool tls_context_equals(const struct tls_context *one, const struct tls_context *other);

/* Check that an end with the same CAs would now accept our certificate as this node. Returns 0 or EHANDSHAKE.
 * ret_ca_expires_s  when the CA that signed our certificate expires */
int tls_context_check_node(const struct tls_context *context, const char *cluster, const char *node,
                           int64_t *ret_ca_expires_s, char why[TLS_WHY_BYTES_MAX]);

/* Derive the pass: a one-way digest of the cluster secret, which a connecting peer offers as a second ALPN protocol
 * (P3). The first packet then distinguishes a member from a flood, before any expensive work. The pass authenticates
 * nothing. */
void tls_context_use_secret(struct tls_context *context, const void *secret, size_t bytes);

/* Whether the first bytes of a connection contain the pass. False without a secret. */
bool tls_context_finds_pass(const struct tls_context *context, const void *first, size_t bytes);

/* ACCEPT: accept both kinds of connection, dial in plain text. PREFER: accept both, dial with TLS. */
enum tls_mode { TLS_OFF, TLS_ACCEPT, TLS_PREFER, TLS_REQUIRE };

/* A node's current use of TLS. A reload changes the fields between two callbacks of the loop, so keep no copy. */
struct tls_policy {
    struct tls_context *context;
    enum tls_mode peers, clients;
    int64_t expires_s, ca_expires_s;       /* of the node's certificate, and of the CA that signed the certificate */
    int64_t warn_s, ca_warn_s;             /* when to start warning about these dates */
    int64_t relay_expires_s, relay_warn_s; /* of the certificate for a shard's relay; 0 = there is none */
};

/* --- connections --- */

struct tls;

/* In every role, the other end's certificate must name the cluster of our own certificate, if we have one. */
enum tls_role {
    TLS_CLIENT_DIALS, /* the other end must be a node */
    TLS_CLIENT_PORT,  /* the other end is a client, a node, or nobody (no certificate) */
    TLS_PEER_DIALS,   /* the other end must be a node */
    TLS_PEER_PORT,    /* the other end must be a node */
};

struct tls_input {
    const uint8_t *at;
    size_t left;
};

/* node  the name that the other end must have; NULL = any. Copied.
 *       For TLS_CLIENT_DIALS (C17): the dialled host, or URIs with commas, of which the other end must have one.
 * Returns 0 or LOCKSTEP_ENOMEM. */
int tls_open(struct tls_context *context, enum tls_role role, const char *node, struct tls **ret);

/* Takes NULL. */
void tls_close(struct tls *tls);

/* Take input until the input is used up or `to` is full. An incomplete record is kept inside. With a capacity of
 * input->left + TLS_RECORD_BYTES, neither input nor plain text is left over.
 * ret_bytes  plain text written to `to`; also set on an error, and these bytes are authentic
 * Errors     EHANDSHAKE: rejected by either end; EPROTO: a corrupt record; ECLOSED: the other end has sent
 *            close_notify, but may still read. Later calls return the same error. */
int tls_decrypt(struct tls *tls, struct tls_input *input, uint8_t *to, size_t capacity, size_t *ret_bytes);

/* Write the codec's own output to `to`, then as much of the plain text as fits. Small parts share a record. No plain
 * text is taken unless tls_is_ready(). With a capacity of TLS_ENCRYPTED_BYTES(), all of up to 512 KiB is taken.
 * ret_taken  bytes of plain text
 * Returns the number of bytes written. */
size_t tls_encrypt(struct tls *tls, const struct iovec *parts, size_t count, uint8_t *to, size_t capacity,
                   size_t *ret_taken);
#define TLS_ENCRYPTED_BYTES(plain_bytes)                                                                               \
    ((plain_bytes) + ((plain_bytes) / TLS_RECORD_BYTES + 1) * TLS_RECORD_OVERHEAD_BYTES + TLS_HANDSHAKE_BYTES_MAX)

/* Send close_notify with the next tls_encrypt(). No plain text may follow. */
void tls_shutdown(struct tls *tls);

/* Whether the handshake is complete at this end, and nothing has failed. */
bool tls_is_ready(const struct tls *tls);
bool tls_has_output(const struct tls *tls);

/* Whether decrypted bytes wait because `to` was full. */
bool tls_has_input(const struct tls *tls);

/* The error message; NULL = nothing has failed. */
const char *tls_why(const struct tls *tls);

/* Whether the failure is that the other end does not speak TLS. */
bool tls_peer_is_plaintext(const struct tls *tls);

/* The holder of the other end's certificate. HOLDER_NOBODY until the handshake is complete, and while the map no longer
 * gives the certificate the holder that it had then. Looks at the certificate once after each change of the map. */
const struct holder *tls_peer_holder(struct tls *tls);

/* When the other end's certificate or a CA of that certificate expires; INT64_MAX for nobody. */
int64_t tls_expires_s(const struct tls *tls);

/* Whether the connection was opened with another context than `current`. */
bool tls_is_old(const struct tls *tls, const struct tls_context *current);

/* Whether the other end's certificate has not expired and keeps its holder, and `current` has that certificate's CA and
 * does not revoke it. If not, fills `why`; the connection stays usable. All connections may be asked every second. */
bool tls_is_valid(struct tls *tls, const struct tls_context *current, int64_t now_s, char why[TLS_WHY_BYTES_MAX]);

#endif
