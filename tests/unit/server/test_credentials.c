/* SPDX-License-Identifier: Apache-2.0 */
/* test_credentials.c - [tls] and [access]: the checks at the start, and reloading on a simulated clock. */
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "server/config/digests.h"
#include "tests/support/certificates.h"
#include "tests/support/unit.h"

#define NODE         "cluster = 'demo'\nmachine = 'kv'\n[node.n1]\nclient = '127.0.0.1:1'\npeer = '[::1]:2'\ndata = 'd'\n"
#define TLS_OF(name) "[tls]\nca = 'ca.pem'\ncertificate = '" name ".pem'\nkey = '" name ".key'\n"
#define SECURED      NODE TLS_OF("{node}")

static struct certificates made;
static struct server_options options;
static struct credentials *credentials;
static struct diagnostics *lines;
static char path[128], why[SERVER_WHY_BYTES_MAX];
static uint64_t now_ns;

static void set_up(void)
{
    certificates_open(&made, "demo");
    certificates_files(&made, HOLDER_NODE, "n1");
    snprintf(path, sizeof path, "%s/lockstep.toml", made.folder);
    ck_assert_int_eq(diagnostics_open("n1", STDERR_FILENO, 0, &lines), 0);
    credentials = NULL;
}

static void tear_down(void)
{
    credentials_close(credentials);
    diagnostics_close(lines);
    certificates_close(&made);
}

TEST_FIXTURE(set_up, tear_down);

static void configure(const char *text)
{
    FILE *file = fopen(path, "w");
    ck_assert_ptr_nonnull(file);
    fputs(text, file);
    fclose(file);
}

static bool starts(const char *text)
{
    configure(text);
    return server_options_read(path, "n1", NULL, 0, &options, why) == 0 &&
           credentials_open(&options, &credentials, why, sizeof why) == 0;
}

static void look(int times)
{
    while (times-- > 0) now_ns = credentials_poll(credentials, lines, false, now_ns);
}

static unsigned permissions_of_ops(enum holder_kind kind)
{
    return access_row_of(credentials_access(credentials), &(struct holder){kind, "demo", "ops"})->permissions;
}

TEST(a_wrong_start_is_refused_with_the_reason)
{
    static const char *const wrong[][2] = {
        {NODE "listen_peer = '0.0.0.0:2'\n", "0.0.0.0:2 is not a loopback"},
        {NODE "listen_client = '[::]:1'\n", "insecure = true"},
        {NODE "listen_monitor = '0.0.0.0:3'\n", "can watch the cluster"},
        {NODE "[access]\n", "add [tls]"},
        {NODE "[tls]\n", "/tls/ca.pem cannot be read"},
        {NODE TLS_OF("n2"), "of node n2 of cluster demo, but the node needs the name lockstep://demo/node/n1"},
        {SECURED "peers = 'yes'\n", ":11:9: tls.peers is"},
        {SECURED "[access]\nops = ['reed']\n", ":12:8: ops has an unknown permission"},
        {SECURED "[access]\nops = ['read:order/1']\n", ":12:8: ops has an unknown permission"},
        {SECURED "[access]\nops = ['tail:order']\n", ":12:8: ops has an unknown permission"},
        {SECURED "[access]\nops = ['read:/a.B']\n", "\"write:/SERVICE/*\""},
        {SECURED "[access]\nops = ['read:/a.B/']\n", "\"write:/SERVICE/*\""},
        {SECURED "[access]\nops = ['read://C']\n", "\"write:/SERVICE/*\""},
        {SECURED "[access]\nops = ['read:/a.B/C*']\n", "\"write:/SERVICE/*\""},
        {SECURED "[access]\nops = ['write:/a.*/C']\n", "\"write:/SERVICE/*\""},
        {SECURED "[access]\nops = ['write:a.B/C']\n", "\"write:/SERVICE/*\""},
        {SECURED "[access]\nops = ['work:/a.B/C']\n", "\"write:/SERVICE/*\""},
        {SECURED "[access]\ngw = ['proxy', 'read']\n", "gw is a proxy"},
        {SECURED "[access]\ngw = ['operate', 'write:/a.B/*', 'proxy']\n", "gw is a proxy"},
        {SECURED "[access]\ngw = ['proxy', 'read:/a.B/*', 'work:mail']\n", "gw is a proxy"},
        {SECURED "[access]\n'gw/ada' = []\n", "client name"},
        {SECURED "[access]\nops = 'read'\n", "write a list"},
        {SECURED "[access]\n'a b' = []\n", "client name"},
        {SECURED "[access.ops]\npermission = []\n", "has no key \"permission\""},
        {SECURED "[access.ops]\ncertificate_name = 'CN:ops'\n", "has no permissions"},
        {SECURED "[access.ops]\npermissions = []\ncertificate_name = []\n", ":13:20: certificate_name has no string"},
        {NODE TLS_OF("pod"), "(it has URI:spiffe://demo/pod, CN:pod)"},
        {NODE "certificate_name = 'CN:pod'\n" TLS_OF("n1"), "lacks the certificate_name"},
    };
    certificates_files(&made, HOLDER_NODE, "n2");
    certificates_files(&made, HOLDER_NOBODY, "pod");
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++)
        ck_assert_msg(!starts(wrong[i][0]) && strstr(why, wrong[i][1]) != NULL, "%zu: %s", i, why);
    ck_assert(starts("insecure = true\n" NODE "listen_peer = '0.0.0.0:2'\n"));
    ck_assert_ptr_null(credentials_policy(credentials));
}

TEST(a_certificate_from_the_future_is_no_usage_error)
{
    certificates_add(&made, (struct certificate_request){.kind = HOLDER_NODE,
                                                         .name = "n1",
                                                         .begins_s = time(NULL) + 86400,
                                                         .expires_s = time(NULL) + 2 * 86400});
    ck_assert(!starts(SECURED));
    ck_assert_int_eq(credentials_open(&options, &credentials, why, sizeof why), LOCKSTEP_EIO);
    ck_assert_ptr_nonnull(strstr(why, "check the clocks"));
}

TEST(only_a_good_and_different_certificate_replaces_the_context)
{
    ck_assert_msg(starts(SECURED "peers = 'prefer'\n"), "%s", why);
    const struct tls_policy *policy = credentials_policy(credentials), first = *policy;
    ck_assert(policy->peers == TLS_PREFER && policy->clients == TLS_REQUIRE);
    now_ns = credentials_poll(credentials, lines, true, now_ns);
    ck_assert_ptr_eq(policy->context, first.context);
    const struct certificate_request requests[] = {
        {.kind = HOLDER_NODE, .name = "n1", .begins_s = 1, .expires_s = 2},
        {.kind = HOLDER_NODE, .name = "n1", .cluster = "other"},
        {.kind = HOLDER_NODE, .name = "n1", .expires_s = first.expires_s + 5, .new_key = true}};
    for (size_t i = 0; i < 3; i++) {
        certificates_add(&made, requests[i]);
        look(2);
        ck_assert((policy->context == first.context) == (i < 2));
    }
    ck_assert_int_eq(policy->expires_s, first.expires_s + 5);
}

TEST(a_revocation_list_may_appear_but_not_disappear) /* TL6 */
{
    ck_assert(!starts(SECURED "crl = 'ca.crl'\n") && strstr(why, "ca.crl cannot be read") != NULL);
    ck_assert_msg(starts(SECURED), "%s", why);
    const struct tls_policy *policy = credentials_policy(credentials);
    certificates_files(&made, HOLDER_NODE, "n2");
    certificates_revoke(&made, "n2", false);
    look(2);
    ck_assert_uint_eq(tls_context_revocations(policy->context)->count, 1);
    for (int step = 0; step < 3; step++) {
        if (step == 0) certificates_revoke(&made, "n1", false);
        if (step == 1) ck_assert_int_eq(truncate(made.crl, 100), 0);
        if (step == 2) ck_assert_int_eq(unlink(made.crl), 0);
        look(2);
        ck_assert_uint_eq(tls_context_revocations(policy->context)->count, 1);
    }
}

TEST(permissions_follow_a_settled_and_whole_file_even_beside_a_bad_key)
{
    ck_assert(starts(SECURED "[access]\nz = []\ny = []\nops = ['read', 'backup']\n"));
    ck_assert_uint_eq(permissions_of_ops(HOLDER_NODE), 0);
    configure("");
    look(2);
    ck_assert_int_eq(unlink(options.tls.key), 0);
    configure(SECURED);
    look(1);
    ck_assert_uint_eq(permissions_of_ops(HOLDER_CLIENT), PERMISSION_READ | PERMISSION_BACKUP);
    look(1);
    ck_assert_uint_eq(permissions_of_ops(HOLDER_CLIENT), 0);
}

#define OPS_IS(name) "[access.ops]\npermissions = ['read']\ncertificate_name = " name "\n"

static bool reload_is_refused(const char *text, const char *words)
{
    char refused[NODE_RELOADS][NODE_WARNING_BYTES];
    configure(text);
    now_ns = credentials_poll(credentials, lines, true, now_ns);
    credentials_refusals(credentials, refused);
    return strstr(refused[0], words) != NULL || strstr(refused[1], words) != NULL;
}

TEST_LOOP(an_open_connection_loses_its_name_with_the_mapping, 0, 2) /* TL7 */
{
    struct tls *dialler, *port;
    struct tls_context *client = certificates_context(&made, _i == 0 ? HOLDER_NOBODY : HOLDER_CLIENT, "ops");
    ck_assert_msg(starts(_i == 0 ? SECURED OPS_IS("'URI:spiffe://demo/ops'") : SECURED), "%s", why);
    struct tls_context *node = credentials_policy(credentials)->context;
    ck_assert_int_eq(tls_open(client, TLS_CLIENT_DIALS, "localhost", &dialler), 0);
    ck_assert_int_eq(tls_open(node, TLS_CLIENT_PORT, NULL, &port), 0);
    certificates_handshake(dialler, port);
    ck_assert(!reload_is_refused(SECURED OPS_IS("['CN:new', 'CN:ops']"), "keeps"));
    ck_assert_uint_eq(access_row_of(credentials_access(credentials), tls_peer_holder(port))->permissions,
                      PERMISSION_READ);
    ck_assert(tls_is_valid(port, node, time(NULL), why));
    ck_assert(!reload_is_refused(SECURED OPS_IS("'CN:new'"), "keeps"));
    ck_assert_uint_eq(access_row_of(credentials_access(credentials), tls_peer_holder(port))->permissions, 0);
    ck_assert(!tls_is_valid(port, node, time(NULL), why));
    tls_close(dialler);
    tls_close(port);
    tls_context_close(client);
}

TEST(a_refused_reload_is_told_until_it_is_mended)
{
    ck_assert(starts(SECURED OPS_IS("'CN:ops'")));
    ck_assert(reload_is_refused(SECURED "[acess]\n", "previous permissions"));
    ck_assert(reload_is_refused(NODE "certificat_name = 'CN:n1'\n" TLS_OF("n1"), "did you mean"));
    ck_assert(reload_is_refused(NODE "certificate_name = 'CN:n2'\n" TLS_OF("n1"), "this node's own certificate"));
    ck_assert_uint_eq(permissions_of_ops(HOLDER_CLIENT), PERMISSION_READ);
    ck_assert(!reload_is_refused(SECURED, "keeps"));
    ck_assert_int_eq(unlink(options.tls.key), 0);
    ck_assert(reload_is_refused(SECURED, "previous certificates"));
}

TEST_LOOP(a_bad_revocation_list_does_not_block_a_renewal, 0, 2) /* TL6 */
{
    certificates_files(&made, HOLDER_NODE, "n2");
    certificates_revoke(&made, "n2", false);
    ck_assert_msg(starts(SECURED), "%s", why);
    const struct tls_policy *policy = credentials_policy(credentials);
    const int64_t expires_s = policy->expires_s + 5;
    certificates_add(&made, (struct certificate_request){.kind = HOLDER_NODE, .name = "n1", .expires_s = expires_s});
    struct tls_context *revoked = certificates_context(&made, HOLDER_NODE, "n2");
    ck_assert_int_eq(_i == 0 ? unlink(made.crl) : truncate(made.crl, 100), 0);
    ck_assert(reload_is_refused(SECURED, "previous revocation lists"));
    ck_assert_int_eq(policy->expires_s, expires_s);
    struct tls *dialler, *port;
    ck_assert_int_eq(tls_open(revoked, TLS_PEER_DIALS, "n1", &dialler), 0);
    ck_assert_int_eq(tls_open(policy->context, TLS_PEER_PORT, NULL, &port), 0);
    certificates_handshake(dialler, port);
    ck_assert_ptr_nonnull(strstr(tls_why(port), "is revoked"));
    tls_close(dialler);
    tls_close(port);
    tls_context_close(revoked);
}

/* A bit for each setting whose digest differs after a start with this file. */
static unsigned differences_from(const struct setting_digests *before, const char *text)
{
    unsigned bits = 0;
    credentials_close(credentials);
    credentials = NULL;
    ck_assert_msg(starts(text), "%s", why);
    const struct setting_digests after = digests_compute(&options, credentials);
    for (unsigned i = 0; i < EQUAL_SETTINGS; i++)
        bits |= (unsigned)(after.of[i] != 0 && after.of[i] != before->of[i]) << i;
    return bits;
}

#define ROWS_AB "[access]\na = ['read', 'write']\nb = ['read']\n"

TEST(digests_follow_the_meaning_of_the_files)
{
    static const struct {
        const char *text;
        unsigned differing;
    } files[] = {
        {SECURED "[access.b] # moved\npermissions = ['read']\n[access.a]\npermissions = ['write', 'read', 'read']\n"
                 "[limits]\ncommand = '1600KiB'\nconnections = 5\n",
         0},
        {SECURED "[access]\nb = ['read', 'write']\na = ['read']\n", 1 << EQUAL_ACCESS},
        {SECURED ROWS_AB "c = ['write:order']\n", 1 << EQUAL_ACCESS},
        {SECURED ROWS_AB "[access.c]\npermissions = []\ncertificate_name = 'CN:c'\n", 1 << EQUAL_ACCESS},
        {NODE "certificate_name = 'CN:n1'\n" TLS_OF("n1") ROWS_AB, 1 << EQUAL_NODE_NAMES},
        {NODE "[limits]\nclient_quota = 25\n", 1 << EQUAL_TLS_PEERS | 1 << EQUAL_TLS_CLIENTS},
        {SECURED "clients = 'accept'\n" ROWS_AB, 1 << EQUAL_TLS_CLIENTS},
        {SECURED ROWS_AB "[raft]\nelection_timeout = '1s'\n[runner]\non_fault = 'stop'\n"
                         "stuck_after = '1h'\n[limits]\ncommand = '1KiB'\nclient_quota = 1\n",
         (1 << EQUAL_ALLOW_SHARDS) - (1 << EQUAL_ELECTION_TIMEOUT)},
        {"allow_shards = true\nread_only = true\n" SECURED ROWS_AB, (1 << EQUAL_SETTINGS) - (1 << EQUAL_ALLOW_SHARDS)},
    };
    ck_assert(starts(SECURED ROWS_AB));
    const struct setting_digests first = digests_compute(&options, credentials);
    for (size_t i = 0; i < sizeof files / sizeof *files; i++)
        ck_assert_msg(differences_from(&first, files[i].text) == files[i].differing, "file %zu", i);
    certificates_files(&made, HOLDER_CLIENT, "a");
    ck_assert_uint_eq(certificates_revoke(&made, "a", false), 1);
    ck_assert_uint_eq(differences_from(&first, SECURED "crl = 'ca.crl'\n" ROWS_AB), 1 << EQUAL_REVOCATIONS);
    certificates_add(&made, (struct certificate_request){.kind = HOLDER_CA, .new_key = true});
    ck_assert_uint_eq(differences_from(&first, SECURED ROWS_AB), 1 << EQUAL_CAS | 1 << EQUAL_REVOCATIONS);
}
