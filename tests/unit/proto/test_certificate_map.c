/* SPDX-License-Identifier: Apache-2.0 */
/* test_certificate_map.c - TL7, C17: whom a certificate names. The certificates have only names, and no signature. */
#include <string.h>

#include "proto/tls/internal.h"
#include "tests/support/unit.h"

static struct certificate_map map;
static X509 *x509;
static char why[TLS_WHY_BYTES_MAX];

static void set_up(void)
{
    static const struct certificate_mapping rows[] = {
        {"URI:spiffe://corp/n1", HOLDER_NODE, "n1"},
        {"DNS:N2.corp", HOLDER_NODE, "n2"},
        {"CN:Billing", HOLDER_CLIENT, "billing"},
        {"DNS:billing.corp", HOLDER_CLIENT, "billing"},
        {"CN:ops", HOLDER_CLIENT, "ops"},
        {"URI:lockstep://demo/client/ops", HOLDER_CLIENT, "ops"},
        {"CN:n1", HOLDER_CLIENT, "n1"},
    };
    map = (struct certificate_map){.cluster = "demo"};
    x509 = X509_new();
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++)
        ck_assert_msg(certificate_map_add(&map, rows[i].from, rows[i].kind, rows[i].name, why) == 0, "%s", why);
}

static void tear_down(void)
{
    certificate_map_close(&map);
    X509_free(x509);
}

TEST_FIXTURE(set_up, tear_down);

/* names  such as "CN:a DNS:b URI:c", where | stands for a NUL byte */
static void names_give(const char *names)
{
    char copy[256], *rest = strcpy(copy, names);
    GENERAL_NAMES *list = GENERAL_NAMES_new();
    for (char *kind; (kind = strsep(&rest, ":")) != NULL;) {
        char *text = strsep(&rest, " "), *nul = strchr(text, '|');
        int bytes = (int)strlen(text);
        if (nul != NULL) *nul = 0;
        if (strcmp(kind, "CN") == 0) {
            ck_assert(X509_NAME_add_entry_by_NID(X509_get_subject_name(x509), NID_commonName, V_ASN1_UTF8STRING,
                                                 (uint8_t *)text, bytes, -1, 0));
            continue;
        }
        GENERAL_NAME *name = GENERAL_NAME_new();
        ASN1_IA5STRING *value = ASN1_IA5STRING_new();
        ck_assert(ASN1_STRING_set(value, text, bytes));
        GENERAL_NAME_set0_value(name, kind[0] == 'U' ? GEN_URI : kind[0] == 'D' ? GEN_DNS : GEN_EMAIL, value);
        sk_GENERAL_NAME_push(list, name);
    }
    if (sk_GENERAL_NAME_num(list) > 0) ck_assert(X509_add1_ext_i2d(x509, NID_subject_alt_name, list, 0, 0));
    GENERAL_NAMES_free(list);
}

static const char *const holders[][2] = {
    {"URI:spiffe://corp/n1", "node n1 of cluster demo"},
    {"CN:x DNS:other.corp DNS:n2.CORP", "node n2 of cluster demo"},
    {"CN:Billing DNS:billing.corp", "client billing of cluster demo"},
    {"CN:n1", "client n1 of cluster demo"},
    /* a name counts only whole, and with its kind */
    {"CN:spiffe://corp/n1", "nobody"},
    {"CN:URI:spiffe://corp/n1", "nobody"},
    {"CN:n2.corp", "nobody"},
    {"DNS:spiffe://corp/n1 URI:n2.corp email:n2.corp DNS:ops", "nobody"},
    {"URI:spiffe://corp/N1 URI:spiffe://corp/n1/ URI:spiffe://corp/n CN:billing", "nobody"},
    {"DNS:*.corp", "nobody"},
    {"DNS:n2.corp|.evil URI:spiffe://corp/n1|x CN:ops|x", "nobody"},
    {"CN:ops CN:x", "nobody"},
    {"CN:x CN:ops", "nobody"},
    /* two holders */
    {"URI:spiffe://corp/n1 DNS:n2.corp", "fits both node n1 and node n2"},
    {"URI:spiffe://corp/n1 CN:n1", "fits both node n1 and client n1"},
    /* lockstep names */
    {"URI:lockstep://demo/client/guest CN:guest", "client guest of cluster demo"},
    {"URI:lockstep://demo/client/ops", "client ops of cluster demo"},
    {"URI:lockstep://demo/client/billing", "lacks the certificate_name"},
    {"URI:lockstep://demo/node/n1", "lacks the certificate_name"},
    {"URI:lockstep://demo/client/guest DNS:n2.corp", "but also another lockstep name"},
    {"URI:lockstep://other/client/ops CN:ops", "but also another lockstep name"},
    {"URI:lockstep://demo/client/ops URI:lockstep://demo/node/n3", "but also another lockstep name"},
};

TEST_LOOP(a_certificate_has_one_holder_or_none, 0, sizeof holders / sizeof *holders)
{
    struct certificate found;
    names_give(holders[_i][0]);
    if (x509_identify(x509, &map, &found, why) != 0)
        ck_assert_msg(strstr(why, holders[_i][1]) != NULL && strstr(holders[_i][1], "cluster") == NULL, "%s", why);
    else
        unit_assert_text(found.holder.kind == HOLDER_NOBODY ? "nobody" : certificate_title(&found).text,
                         holders[_i][1]);
}

TEST(a_doubtful_name_is_not_added)
{
    static const char *const wrong[][2] = {
        {"spiffe://corp/x", "does not say its kind"},
        {"dns:x", "does not say its kind"},
        {"CN:", "is empty"},
        {"DNS:*.corp", "wildcard"},
        {"DNS:n2.Corp", "names node n2 already"},
        {"URI:lockstep://demo/node/x", "is not the lockstep name of client x"},
    };
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++) {
        ck_assert_int_eq(certificate_map_add(&map, wrong[i][0], HOLDER_CLIENT, "x", why), LOCKSTEP_EINVAL);
        ck_assert_msg(strstr(why, wrong[i][1]) != NULL, "%s", why);
    }
}

TEST(a_client_checks_the_host_or_a_uri)
{
    names_give("CN:n1");
    ck_assert(x509_has_host(x509, "n1"));
    names_give("DNS:*.db.corp DNS:n*.corp DNS:127.0.0.1 DNS:spiffe://corp/n2 URI:spiffe://corp/n1");
    ck_assert(x509_has_host(x509, "N1.db.corp") && x509_has_host(x509, "n1.db.corp."));
    static const char *const others[] = {"n1", "n1.corp", "a.n1.db.corp", ".db.corp", "127.0.0.1"};
    for (size_t i = 0; i < sizeof others / sizeof *others; i++)
        ck_assert_msg(!x509_has_host(x509, others[i]), "%zu", i);
    ck_assert(x509_has_uri(x509, "spiffe://corp/n3,spiffe://corp/n1"));
    ck_assert(!x509_has_uri(x509, "spiffe://corp/n2,spiffe://corp/n,spiffe://corp/n11,"));
}

TEST(the_warning_scales_with_the_lifetime)
{
    ck_assert_int_eq(certificate_warn_s(0, 3600), 3000);
    ck_assert_int_eq(certificate_warn_s(0, 365 * CERTIFICATE_DAY_S), 351 * CERTIFICATE_DAY_S);
}
