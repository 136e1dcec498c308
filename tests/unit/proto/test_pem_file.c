/* SPDX-License-Identifier: Apache-2.0 */
/* test_pem_file.c - files of certificates and revocation lists as people assemble them. */
#include <string.h>

#include "proto/tls/internal.h"
#include "tests/support/certificates.h"
#include "tests/support/unit.h"

static struct certificates made;
static char path[128], why[TLS_WHY_BYTES_MAX];

static void set_up(void)
{
    certificates_open(&made, "demo");
    certificates_files(&made, HOLDER_NODE, "n1");
    certificates_revoke(&made, "n1", false);
    snprintf(path, sizeof path, "%s/assembled", made.folder);
}

static void tear_down(void)
{
    certificates_close(&made);
}

TEST_FIXTURE(set_up, tear_down);

static const char *content_of(const char *name)
{
    static char text[4096];
    char source[160];
    snprintf(source, sizeof source, "%s/%s", made.folder, name);
    FILE *file = fopen(source, "r");
    ck_assert_ptr_nonnull(file);
    text[fread(text, 1, sizeof text - 1, file)] = 0;
    fclose(file);
    return text;
}

static void der_put(FILE *file, const char *pem)
{
    BIO *input = BIO_new_mem_buf(pem, -1);
    char *label, *headers;
    uint8_t *der;
    long bytes;
    ck_assert_int_eq(PEM_read_bio(input, &label, &headers, &der, &bytes), 1);
    fwrite(der, 1, (size_t)bytes, file);
    OPENSSL_free(label);
    OPENSSL_free(headers);
    OPENSSL_free(der);
    BIO_free(input);
}

/* Append a PEM block to the file, in the form that the letter stands for. */
static void form_put(FILE *file, char form, const char *pem)
{
    switch (form) {
    case 'p': fputs(pem, file); break;
    case 'd': der_put(file, pem); break;
    case '#': fputs("# FRONT-END CA, Zürich\n=====\n\n", file); break;
    case 'n': fprintf(file, "%.*s", (int)strlen(pem) - 1, pem); break;                 /* without the last newline */
    case 't': fprintf(file, "%.*s", (int)(strrchr(pem, '\n') - pem) - 30, pem); break; /* truncated */
    case 'h': fputs(pem + 1, file); break;                                             /* a dash is missing */
    case 'b': fprintf(file, "%.65s", strchr(pem, '\n') + 1); break;                    /* base64 without boundaries */
    case 'w':                                                                          /* from Windows */
        fputs("\xef\xbb\xbf", file);
        for (; *pem != 0; pem++) fprintf(file, "%s%c", *pem == '\n' ? "\r" : "", *pem);
        break;
    case 'i': /* indented */
        fputs("  ", file);
        for (; *pem != 0; pem++) fprintf(file, "%c%s", *pem, *pem == '\n' && pem[1] != 0 ? "  " : "");
        break;
    case 'u': /* UTF-16 */
        for (; *pem != 0; pem++) fwrite((char[]){*pem, 0}, 1, 2, file);
        break;
    default: ck_abort();
    }
}

/* Write a file with these forms, where K is a key and O a block of the other kind. Returns the number of items that
 * are read from it, or 0 if it is rejected. */
static unsigned items_read(const char *forms, bool is_crl)
{
    FILE *file = fopen(path, "w");
    ck_assert_ptr_nonnull(file);
    for (; *forms != 0; forms++) {
        if (*forms == 'K')
            fputs(content_of("n1.key"), file);
        else if (*forms == 'O')
            fputs(content_of(is_crl ? "ca.pem" : "ca.crl"), file);
        else
            form_put(file, *forms, content_of(is_crl ? "ca.crl" : "ca.pem"));
    }
    fclose(file);

    struct crl_list crls = {0};
    struct x509_list certificates = {0};
    const int rc = is_crl ? crl_list_read(path, &crls, why) : x509_list_read(path, &certificates, why);
    const unsigned count = crls.count + certificates.count;
    crl_list_close(&crls);
    x509_list_close(&certificates);
    return rc == 0 ? count : 0;
}

TEST_LOOP(comments_keys_and_the_habits_of_editors_hide_no_item, 0, 2)
{
    static const char *const files[] = {"pp", "#p#p#", "ww", "pn", "KpKp"};
    for (size_t i = 0; i < sizeof files / sizeof *files; i++)
        ck_assert_msg(items_read(files[i], _i == 1) == 2, "%s: %s", files[i], why);

    ck_assert_uint_eq(items_read("d", _i == 1), _i == 1 ? 1 : 0);
}

TEST_LOOP(a_file_is_rejected_if_any_part_would_be_skipped, 0, 2) /* TL6 */
{
    static const char *const files[] = {"pi", "ip", "pip", "pd", "pdp", "dd",  "pu", "up", "np", "pt",
                                        "tp", "ph", "hp",  "pb", "pO",  "pOp", "#",  "K",  ""};
    for (size_t i = 0; i < sizeof files / sizeof *files; i++) {
        ck_assert_msg(items_read(files[i], _i == 1) == 0, "%s is accepted", files[i]);
        ck_assert_ptr_nonnull(strstr(why, path));
    }

    ck_assert_uint_eq(items_read("#i", _i == 1), 0);
    ck_assert_ptr_nonnull(strstr(why, "in line 4;"));
}

TEST_LOOP(a_file_with_too_many_items_is_rejected, 0, 2)
{
    char forms[CERTIFICATES_MAX + 2] = "";
    memset(forms, 'p', CERTIFICATES_MAX + 1);

    ck_assert_uint_eq(items_read(forms + 1, _i == 1), CERTIFICATES_MAX);
    ck_assert_uint_eq(items_read(forms, _i == 1), 0);
    ck_assert_ptr_nonnull(strstr(why, "more than 64"));
}
