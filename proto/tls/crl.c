/* SPDX-License-Identifier: Apache-2.0 */
/* crl.c - TL6: reads certificate revocation lists (CRLs), and looks certificates up in them. Any thread.
 * OpenSSL's own check refuses every certificate of a CA whose list is missing or outdated, which would stop a cluster
 * on a date. Here a list only ever takes away the certificates that it names.
 * Source: RFC 5280, section 5. */
#include <sys/param.h>

#include "base/crc32c.h"
#include "proto/tls/internal.h"

int crl_list_read(const char *path, struct crl_list *list, char *why)
{
    FILE *file = pem_open(path, false, why);
    if (file == NULL) return LOCKSTEP_EINVAL;
    X509_CRL *crl;
    while ((crl = PEM_read_X509_CRL(file, NULL, NULL, (char[]){""})) != NULL && list->count < CERTIFICATES_MAX)
        list->at[list->count++] = crl;
    bool is_whole = ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE;
    if (list->count == 0 && fseek(file, 0, SEEK_SET) == 0 && (list->at[0] = d2i_X509_CRL_fp(file, NULL)) != NULL)
        list->count = 1;
    (void)fclose(file);
    if (crl != NULL) {
        X509_CRL_free(crl);
        return tls_explain(why, LOCKSTEP_EINVAL, "%s has more than %d revocation lists; keep one for each CA", path,
                           CERTIFICATES_MAX);
    }
    if (!is_whole || list->count == 0)
        return tls_explain(why, LOCKSTEP_EINVAL,
                           "%s is no complete revocation list; copy the file again, or make it with 'lockstep cert "
                           "revoke'",
                           path);
    ERR_clear_error();
    return 0;
}

void crl_list_close(struct crl_list *list)
{
    while (list->count > 0) X509_CRL_free(list->at[--list->count]);
}

bool crl_names_certificate(X509_CRL *crl, X509 *x509)
{
    X509_REVOKED *entry;
    return X509_CRL_get0_by_cert(crl, &entry, x509) == 1;
}

static bool crl_names_issuer(const X509_CRL *crl, const X509 *ca)
{
    return X509_NAME_cmp(X509_CRL_get_issuer(crl), X509_get_subject_name(ca)) == 0;
}

bool crl_is_signed_by(X509_CRL *crl, const X509 *ca)
{
    bool is_signed = crl_names_issuer(crl, ca) && X509_CRL_verify(crl, X509_get0_pubkey(ca)) == 1;
    ERR_clear_error();
    return is_signed;
}

/* A CA may get a new key and keep its name, so only the key id tells which CA a list claims to be from. */
static bool crl_names_key(const X509_CRL *crl, X509 *ca)
{
    AUTHORITY_KEYID *claimed = X509_CRL_get_ext_d2i(crl, NID_authority_key_identifier, NULL, NULL);
    const ASN1_OCTET_STRING *own = X509_get0_subject_key_id(ca);
    bool is_named =
        claimed != NULL && claimed->keyid != NULL && own != NULL && ASN1_OCTET_STRING_cmp(claimed->keyid, own) == 0;
    AUTHORITY_KEYID_free(claimed);
    ERR_clear_error();
    return is_named;
}

/* 1: a CA of the CA file or of our own chain has signed the list. -1: the list has the name and key id of such a CA, which
 * has not signed. 0: the issuer is a retired CA, or an intermediate CA that only the other end's chain will show. */
static int crl_signature_judge(const struct tls_context *context, X509_CRL *crl)
{
    const struct x509_list *const known[] = {&context->authorities, &context->chain};
    int result = 0;
    for (unsigned k = 0; k < 2; k++) {
        for (unsigned i = 0; i < known[k]->count; i++) {
            if (crl_is_signed_by(crl, known[k]->at[i])) return 1;
            if (crl_names_issuer(crl, known[k]->at[i]) && crl_names_key(crl, known[k]->at[i])) result = -1;
        }
    }
    return result;
}

int crl_list_load(struct tls_context *context, const char *path, char *why)
{
    struct tls_revocations *summary = &context->revocations;
    *summary = (struct tls_revocations){.outdated_s = INT64_MAX};
    int rc = path != NULL ? crl_list_read(path, &context->crls, why) : 0;
    for (unsigned i = 0; rc == 0 && i < context->crls.count; i++) {
        X509_CRL *crl = context->crls.at[i];
        int result = crl_signature_judge(context, crl);
        if (result < 0)
            return tls_explain(why, LOCKSTEP_EINVAL, "%s has a list that its CA has not signed; get the file again",
                               path);
        const ASN1_TIME *next = X509_CRL_get0_nextUpdate(crl);
        if (next != NULL && result > 0) summary->outdated_s = MIN(summary->outdated_s, x509_seconds(next));
        const STACK_OF(X509_REVOKED) *entries = X509_CRL_get_REVOKED(crl);
        for (int k = 0; k < sk_X509_REVOKED_num(entries); k++) {
            const ASN1_INTEGER *serial = X509_REVOKED_get0_serialNumber(sk_X509_REVOKED_value(entries, k));
            summary->checksum += crc32c(ASN1_STRING_get0_data(serial), (size_t)ASN1_STRING_length(serial));
            summary->count++;
        }
    }
    summary->has_file = path != NULL;
    return rc;
}

void tls_context_keep_revocations(struct tls_context *context, const struct tls_context *previous)
{
    crl_list_close(&context->crls);
    context->crls = previous->crls;
    context->revocations = previous->revocations;
    for (unsigned i = 0; i < context->crls.count; i++) (void)X509_CRL_up_ref(context->crls.at[i]);
}

bool crl_list_equals(const struct crl_list *one, const struct crl_list *other)
{
    bool equal = one->count == other->count;
    for (unsigned i = 0; equal && i < one->count; i++) equal = X509_CRL_match(one->at[i], other->at[i]) == 0;
    return equal;
}

int crl_chain_check(const struct tls_context *context, const STACK_OF(X509) * chain, char *why)
{
    for (unsigned k = 0; k < context->crls.count; k++) {
        X509_CRL *crl = context->crls.at[k];
        for (int i = 0; i < sk_X509_num(chain); i++) {
            if (!crl_names_certificate(crl, sk_X509_value(chain, i))) continue;
            const X509 *issuer = sk_X509_value(chain, i + 1); /* NULL after the last certificate */
            if (!(issuer != NULL && crl_is_signed_by(crl, issuer)) && crl_signature_judge(context, crl) <= 0) continue;
            const struct certificate revoked = x509_describe(sk_X509_value(chain, i));
            return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                               "the certificate of %s is revoked; its holder needs a new key and certificate",
                               certificate_title(&revoked).text);
        }
    }
    return 0;
}
