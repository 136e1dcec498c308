/* SPDX-License-Identifier: Apache-2.0 */
/* test_credentials.c - [tls] and [access]: the checks at the start, and reloading on a simulated clock. */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "server/credentials.h"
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
    ck_assert_int_eq(diagnostics_open("n1", STDERR_FILENO, false, &lines), 0);
    credentials = NULL;
}

static void tear_down(void)
{
    credentials_close(credentials);
    diagnostics_close(lines);
    certificates_close(&made);
}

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
    while (times-- > 0) now_ns = credentials_look(credentials, lines, false, now_ns);
}

static unsigned rights_of_ops(enum holder_kind kind)
{
    return access_rights(credentials_access(credentials), &(struct holder){kind, "demo", "ops"});
}

START_TEST(a_wrong_start_is_refused_with_the_reason)
{
    static const char *const wrong[][2] = {
        {NODE "listen_peer = '0.0.0.0:2'\n", "0.0.0.0:2 is no loopback"},
        {NODE "listen_client = '[::]:1'\n", "insecure = true"},
        {NODE "listen_monitor = '0.0.0.0:3'\n", "can watch the cluster"},
        {NODE "[access]\n", "add [tls]"},
        {NODE "[tls]\n", "/tls/ca.pem cannot be read"},
        {NODE TLS_OF("n2"), "of node n2 of cluster demo, but the node needs the name lockstep://demo/node/n1"},
        {SECURED "peers = 'yes'\n", ":11:9: tls.peers is"},
        {SECURED "[access]\nops = ['reed']\n", ":12:8: ops has an unknown permission"},
        {SECURED "[access]\nops = ['read:order/1']\n", ":12:8: ops has an unknown permission"},
        {SECURED "[access]\nops = ['tail:order']\n", ":12:8: ops has an unknown permission"},
        {SECURED "[access]\nops = 'read'\n", "write a list"},
        {SECURED "[access]\n'a b' = []\n", "client name"},
    };
    certificates_files(&made, HOLDER_NODE, "n2");
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++)
        ck_assert_msg(!starts(wrong[i][0]) && strstr(why, wrong[i][1]) != NULL, "%zu: %s", i, why);
    ck_assert(starts("insecure = true\n" NODE "listen_peer = '0.0.0.0:2'\n"));
    ck_assert_ptr_null(credentials_policy(credentials));
}
END_TEST

START_TEST(only_a_good_and_different_certificate_replaces_the_context)
{
    ck_assert_msg(starts(SECURED "peers = 'prefer'\n"), "%s", why);
    const struct tls_policy *policy = credentials_policy(credentials), first = *policy;
    ck_assert(policy->peers == TLS_PREFER && policy->clients == TLS_REQUIRE);
    now_ns = credentials_look(credentials, lines, true, now_ns);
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
END_TEST

START_TEST(a_revocation_list_may_appear_but_not_disappear) /* T6 */
{
    char usual[128];
    snprintf(usual, sizeof usual, "%s/tls", made.folder);
    ck_assert_int_eq(symlink(".", usual), 0);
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
END_TEST

START_TEST(rights_follow_a_settled_and_whole_file_even_beside_a_bad_key)
{
    ck_assert(starts(SECURED "[access]\nz = []\ny = []\nops = ['read', 'recover']\n"));
    ck_assert_uint_eq(rights_of_ops(HOLDER_NODE), 0);
    configure("");
    look(2);
    ck_assert_int_eq(unlink(options.tls.key), 0);
    configure(SECURED);
    look(1);
    ck_assert_uint_eq(rights_of_ops(HOLDER_CLIENT), RIGHT_READ | RIGHT_RECOVER);
    look(1);
    ck_assert_uint_eq(rights_of_ops(HOLDER_CLIENT), 0);
}
END_TEST

static void add(TCase *tests)
{
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_test(tests, a_wrong_start_is_refused_with_the_reason);
    tcase_add_test(tests, only_a_good_and_different_certificate_replaces_the_context);
    tcase_add_test(tests, a_revocation_list_may_appear_but_not_disappear);
    tcase_add_test(tests, rights_follow_a_settled_and_whole_file_even_beside_a_bad_key);
}

int main(void)
{
    return unit_main("server credentials", add);
}
