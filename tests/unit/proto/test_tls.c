/* SPDX-License-Identifier: Apache-2.0 */
/* test_tls.c - two TLS codecs back to back: names, each refusal at both ends, limits, and the files. */
#include <malloc.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "proto/tls/internal.h"
#include "tests/support/certificates.h"
#include "tests/support/unit.h"

#define YEAR_2001                978307200
#define YEAR_2101                INT64_C(4133980800)
#define assert_says(text, words) ck_assert_msg(strstr(text, words) != NULL, "\"%s\" lacks \"%s\"", text, words)

static struct certificates made;
static struct tls_context *node;
static struct tls *dialler, *port;
static char why[TLS_WHY_BYTES_MAX];
static uint8_t wire[65536], plain[65536];

static void set_up(void)
{
    certificates_open(&made, "demo");
    node = certificates_context(&made, HOLDER_NODE, "n1");
    dialler = port = NULL;
}

static void tear_down(void)
{
    tls_close(dialler);
    tls_close(port);
    tls_context_close(node);
    certificates_close(&made);
}

TEST_FIXTURE(set_up, tear_down);

/* Dial `node`. The connection keeps the only reference to the dialler's context. */
static void shake(enum holder_kind kind, const char *name, enum tls_role dials, enum tls_role accepts,
                  const char *expects)
{
    struct tls_context *context = certificates_context(&made, kind, name);
    ck_assert_int_eq(tls_open(context, dials, expects, &dialler), 0);
    ck_assert_int_eq(tls_open(node, accepts, NULL, &port), 0);
    tls_context_close(context);
    certificates_handshake(dialler, port);
}

static int port_takes(const void *bytes, size_t count)
{
    return tls_decrypt(port, &(struct tls_input){bytes, count}, plain, sizeof plain, &count);
}

TEST(only_the_exact_form_of_uri_names_a_holder)
{
    static const char *const wrong[] = {"",
                                        "lockstep://",
                                        "lockstep://demo/node",
                                        "lockstep://demo/node/",
                                        "lockstep:///node/n1",
                                        "lockstep://demo/node/n1/",
                                        "lockstep://demo/client/../node/n1",
                                        "lockstep://demo/Node/n1",
                                        "lockstep://demo/node/n%31",
                                        "lockstep://a@demo/node/n1",
                                        "lockstep://demo/nobody/n1",
                                        "spiffe://demo/node/n1"};
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++)
        ck_assert_msg(holder_parse(wrong[i], strlen(wrong[i])).kind == HOLDER_NOBODY, "%s", wrong[i]);
    static const char with_zero[] = "lockstep://demo/node/n1\0.evil";
    ck_assert_int_eq(holder_parse(with_zero, sizeof with_zero - 1).kind, HOLDER_NOBODY);
    ck_assert_int_eq(holder_parse(with_zero, strlen(with_zero)).kind, HOLDER_NODE);
}

TEST_LOOP(both_ends_learn_the_name_and_a_client_may_be_nobody, 0, 2)
{
    shake(HOLDER_CLIENT, _i == 0 ? "billing" : NULL, TLS_CLIENT_DIALS, TLS_CLIENT_PORT, NULL);
    ck_assert(tls_is_ready(dialler) && tls_is_ready(port));
    ck_assert_str_eq(tls_peer_holder(dialler)->name, "n1");
    ck_assert_int_eq(tls_peer_holder(port)->kind, _i == 0 ? HOLDER_CLIENT : HOLDER_NOBODY);
    ck_assert_str_eq(tls_peer_holder(port)->name, _i == 0 ? "billing" : "");
}

static const struct refusal {
    struct certificate_request own; /* of the dialler */
    bool has_new_ca, is_client;
    const char *expects, *port_says, *dialler_says;
} refusals[] = {
    {{.kind = HOLDER_NODE, .name = "x"}, .has_new_ca = true, .port_says = "not in our CA file", "does not trust CA"},
    {{.kind = HOLDER_NODE, .name = "x", .begins_s = 1, .expires_s = YEAR_2001},
     .port_says = "node x of cluster demo expired on 2001-01-01",
     "expired: its last date is 2001-01-01"},
    {{.kind = HOLDER_NODE, .name = "x", .begins_s = YEAR_2101, .expires_s = YEAR_2101 + 1},
     .port_says = "not valid before 2101-01-01",
     "not valid before 2101-01-01"},
    {{.kind = HOLDER_NOBODY, .name = "x"}, .port_says = "\"x\" has no lockstep name", "has no lockstep name"},
    {{.kind = HOLDER_NODE, .name = "x", .cluster = "other"},
     .port_says = "expects another cluster",
     "node n1 of cluster demo, but our certificate is for cluster other"},
    {{.kind = HOLDER_CLIENT, .name = "n2"},
     .port_says = "client n2 of cluster demo, not a node",
     "not made for this use"},
    {{.kind = HOLDER_NODE, .name = "x"}, .expects = "n3", "another cluster or node", "not node n3"},
    {{.name = NULL}, .port_says = "has no certificate", "requires a certificate"},
    {{.kind = HOLDER_CLIENT, .name = "x"}, .is_client = true, .port_says = "peer port", "peer port"},
};

TEST_LOOP(each_refusal_has_a_sentence_at_both_ends, 0, sizeof refusals / sizeof *refusals)
{
    const struct refusal *r = &refusals[_i];
    if (r->has_new_ca) certificates_add(&made, (struct certificate_request){.kind = HOLDER_CA, .new_key = true});
    if (r->own.name != NULL) certificates_add(&made, r->own);
    shake(r->own.kind, r->own.name, r->is_client ? TLS_CLIENT_DIALS : TLS_PEER_DIALS, TLS_PEER_PORT, r->expects);
    ck_assert(!tls_is_ready(port) && !tls_is_ready(dialler));
    ck_assert_int_eq(tls_peer_holder(port)->kind, HOLDER_NOBODY);
    ck_assert_int_eq(port_takes("x", 1), LOCKSTEP_EHANDSHAKE);
    assert_says(tls_why(port), r->port_says);
    assert_says(tls_why(dialler), r->dialler_says);
}

TEST(a_client_cannot_pose_as_a_server)
{
    tls_context_close(node);
    node = certificates_context(&made, HOLDER_CLIENT, "n2");
    shake(HOLDER_CLIENT, "billing", TLS_CLIENT_DIALS, TLS_CLIENT_PORT, NULL);
    assert_says(tls_why(dialler), "client n2 of cluster demo is not made for this use");
}

TEST(a_connection_is_valid_until_expiry_or_the_retirement_of_the_ca)
{
    shake(HOLDER_CLIENT, "billing", TLS_CLIENT_DIALS, TLS_CLIENT_PORT, NULL);
    ck_assert(!tls_is_old(port, node));
    ck_assert(tls_is_valid(port, node, tls_expires_s(port) - 1, why));
    ck_assert(!tls_is_valid(port, node, tls_expires_s(port), why));
    assert_says(why, "client billing of cluster demo expired");
    certificates_add(&made, (struct certificate_request){.kind = HOLDER_CA, .new_key = true});
    for (int retired = 0; retired < 2; retired++) {
        if (retired) ck_assert_int_eq(certificate_retire(made.folder, why), 0);
        tls_context_close(node);
        node = certificates_context(&made, HOLDER_NODE, "n1");
        ck_assert(tls_is_old(port, node));
        ck_assert(tls_is_valid(port, node, time(NULL), why) == !retired);
    }
    assert_says(why, "no longer in our CA file");
}

static void node_reload(void)
{
    tls_context_close(node);
    node = certificates_context(&made, HOLDER_NODE, "n1");
}

/* Whether `node` accepts a new connection of this context. */
static bool is_accepted(struct tls_context *context)
{
    tls_close(dialler);
    tls_close(port);
    ck_assert_int_eq(tls_open(context, TLS_CLIENT_DIALS, NULL, &dialler), 0);
    ck_assert_int_eq(tls_open(node, TLS_CLIENT_PORT, NULL, &port), 0);
    certificates_handshake(dialler, port);
    return tls_is_ready(port);
}

TEST_LOOP(a_revocation_ends_every_certificate_of_a_key_also_during_a_rotation, 0, 2) /* TL6 */
{
    struct tls_context *first = certificates_context(&made, HOLDER_CLIENT, "billing");
    struct tls_context *innocent = certificates_context(&made, HOLDER_CLIENT, "shop");
    if (_i == 1) certificates_add(&made, (struct certificate_request){.kind = HOLDER_CA, .new_key = true});
    certificates_add(&made, (struct certificate_request){.kind = HOLDER_CLIENT, .name = "billing"});
    struct tls_context *renewed = certificates_context(&made, HOLDER_CLIENT, "billing");
    ck_assert(is_accepted(first));
    ck_assert_uint_eq(certificates_revoke(&made, "billing", true), 0);
    ck_assert_uint_eq(certificates_revoke(&made, "billing", false), 2);
    ck_assert_uint_eq(certificates_revoke(&made, "billing", false), 0);
    node_reload();
    ck_assert(!tls_is_valid(port, node, time(NULL), why));
    assert_says(why, "client billing of cluster demo is revoked");
    ck_assert(!is_accepted(first) && !is_accepted(renewed));
    assert_says(tls_why(port), "client billing of cluster demo is revoked");
    assert_says(tls_why(dialler), "as revoked");
    ck_assert(is_accepted(innocent));

    certificates_add(&made, (struct certificate_request){.kind = HOLDER_CLIENT, .name = "billing"});
    struct tls_context *fresh = certificates_context(&made, HOLDER_CLIENT, "billing");
    ck_assert_int_ne(EVP_PKEY_eq(X509_get0_pubkey(fresh->chain.at[0]), X509_get0_pubkey(first->chain.at[0])), 1);
    ck_assert(is_accepted(fresh));
    certificates_add(&made, (struct certificate_request){.kind = HOLDER_CLIENT, .name = "billing", .new_key = true});
    ck_assert_uint_eq(certificates_revoke(&made, "billing", true), 1);
    ck_assert_int_eq(certificate_retire(made.folder, why), 0);
    certificates_add(&made, (struct certificate_request){.kind = HOLDER_NODE, .name = "n1"});
    node_reload(); /* the list of a retired CA does no harm */
    ck_assert(!is_accepted(fresh));
    assert_says(tls_why(port), "is revoked");
    ck_assert_uint_eq(tls_context_revocations(node)->count, 3);
    tls_context_close(fresh);
    tls_context_close(renewed);
    tls_context_close(innocent);
    tls_context_close(first);
}

TEST(small_parts_share_a_record_and_a_goodbye_leaves_the_way_back_open)
{
    shake(HOLDER_CLIENT, "billing", TLS_CLIENT_DIALS, TLS_CLIENT_PORT, NULL);
    char text[] = "abcde";
    const struct iovec parts[] = {{text, 2}, {NULL, 0}, {text + 2, 3}};
    size_t taken, bytes = tls_encrypt(dialler, parts, 3, wire, sizeof wire, &taken);
    ck_assert_uint_eq(bytes, 5 + TLS_RECORD_OVERHEAD_BYTES);
    tls_shutdown(dialler);
    bytes += tls_encrypt(dialler, NULL, 0, wire + bytes, sizeof wire - bytes, &taken);
    ck_assert_int_eq(port_takes(wire, bytes), LOCKSTEP_ECLOSED);
    ck_assert_mem_eq(plain, text, 5);
    ck_assert_uint_eq(tls_encrypt(port, parts, 1, wire, sizeof wire, &taken), 2 + TLS_RECORD_OVERHEAD_BYTES);
}

TEST(a_huge_handshake_is_refused)
{
    static const uint8_t record[5 + TLS_RECORD_BYTES] = {0x16, 3, 1, 0x40, 0, /* a handshake of 64 KiB */ 1, 1, 0, 0};
    ck_assert_int_eq(tls_open(node, TLS_CLIENT_PORT, NULL, &port), 0);
    ck_assert_int_eq(port_takes(record, sizeof record), 0);
    ck_assert_int_eq(port_takes(record, sizeof record), LOCKSTEP_EHANDSHAKE);
    assert_says(tls_why(port), "over 32 KiB");
}

TEST_LOOP(tls_1_2_and_a_flood_of_key_updates_are_refused, 0, 2)
{
    SSL_CTX *context = SSL_CTX_new(TLS_client_method());
    if (_i == 0) SSL_CTX_set_max_proto_version(context, TLS1_2_VERSION);
    SSL *ssl = SSL_new(context);
    SSL_set_bio(ssl, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
    SSL_set_connect_state(ssl);
    ck_assert_int_eq(tls_open(node, TLS_CLIENT_PORT, NULL, &port), 0);
    for (int round = 0; round < 30 && tls_why(port) == NULL; round++) {
        size_t bytes = 0;
        if (SSL_do_handshake(ssl) == 1) SSL_key_update(ssl, SSL_KEY_UPDATE_REQUESTED);
        BIO_read_ex(SSL_get_wbio(ssl), wire, sizeof wire, &bytes);
        port_takes(wire, bytes);
        BIO_write(SSL_get_rbio(ssl), wire, (int)tls_encrypt(port, NULL, 0, wire, sizeof wire, &bytes));
    }
    assert_says(tls_why(port), _i == 0 ? "must speak TLS 1.3" : "too often");
    SSL_free(ssl);
    SSL_CTX_free(context);
}

/* With a sanitizer, mallinfo2() sees nothing. */
TEST_LOOP(an_idle_connection_holds_no_buffer, 0, 2)
{
    shake(HOLDER_CLIENT, "billing", TLS_CLIENT_DIALS, TLS_CLIENT_PORT, NULL);
    const struct iovec part = {plain, _i == 0 ? 0 : 20000};
    size_t taken;
    ck_assert_int_eq(port_takes(wire, tls_encrypt(dialler, &part, 1, wire, sizeof wire, &taken)), 0);
    tls_encrypt(port, &part, 1, wire, sizeof wire, &taken);
    size_t before = mallinfo2().uordblks;
    tls_close(port);
    port = NULL;
    size_t held = before - mallinfo2().uordblks;
    printf("closing an idle connection frees %zu bytes\n", held);
    ck_assert_uint_lt(held, 24000);
}

static void files_fail(const char *ca, const char *certificate, const char *key, const char *words)
{
    struct tls_context *context;
    ck_assert_int_eq(
        tls_context_open(&(struct tls_files){.ca = ca, .certificate = certificate, .key = key}, &context, why),
        LOCKSTEP_EINVAL);
    assert_says(why, words);
}

/* Rewrite a file as editors on Windows do. */
static void file_convert(const char *path, bool to_utf16)
{
    char text[4096];
    FILE *file = fopen(path, "r+");
    size_t bytes = fread(text, 1, sizeof text, file);
    rewind(file);
    fputs(to_utf16 ? "\xff\xfe" : "\xef\xbb\xbf", file);
    for (size_t i = 0; i < bytes; i++) {
        if (text[i] == '\n') fputc('\r', file);
        fputc(text[i], file);
        if (to_utf16) fputc(0, file);
    }
    fclose(file);
}

TEST(files_from_windows_are_read_or_their_encoding_is_named)
{
    const struct tls_files f = certificates_files(&made, HOLDER_NODE, "n1");
    struct tls_context *context;
    file_convert(f.ca, false);
    file_convert(f.certificate, false);
    file_convert(f.key, false);
    ck_assert_msg(tls_context_open(&f, &context, why) == 0, "%s", why);
    tls_context_close(context);
    file_convert(f.key, true);
    files_fail(f.ca, f.certificate, f.key, "n1.key: the text is in UTF-16");
}

TEST(each_wrong_file_has_a_sentence)
{
    const struct tls_files f = certificates_files(&made, HOLDER_NODE, "n1");
    files_fail("/nowhere", NULL, NULL, "/nowhere cannot be read");
    files_fail(made.folder, NULL, NULL, "not a regular file");
    files_fail(f.key, NULL, NULL, "n1.key has no certificate");
    files_fail(f.certificate, NULL, NULL, "is not a CA");
    files_fail(f.ca, f.certificate, NULL, "name both files");
    files_fail(f.ca, f.ca, f.key, "n1.key does not belong to");
    ck_assert_int_eq(truncate(f.key, 100), 0);
    files_fail(f.ca, f.certificate, f.key, "has no key");
    ck_assert_int_eq(chmod(f.key, 0604), 0);
    files_fail(f.ca, f.certificate, f.key, "chmod 600");
    ck_assert_int_eq(truncate(f.ca, 300), 0);
    files_fail(f.ca, NULL, NULL, "incomplete");
}
