/* SPDX-License-Identifier: Apache-2.0 */
/* crl.c - reads certificate revocation lists (CRLs), and checks certificates against them (TL6). Any thread.
 * OpenSSL's own check rejects all of a CA's certificates if the list is missing or outdated, which would take a
 * cluster down on a fixed date. Here, a list affects only the certificates that it names.
 * Source: RFC 5280, section 5. */
#include <sys/param.h>

#include "base/crc32c.h"
#include "proto/tls/internal.h"

static int crl_list_add(void *context, const uint8_t **der, long bytes)
{
    struct crl_list *list = context;
    if (list->count == CERTIFICATES_MAX) return LOCKSTEP_EFULL;

    X509_CRL *crl = d2i_X509_CRL(NULL, der, bytes);
    if (crl == NULL) return LOCKSTEP_EINVAL;
    list->at[list->count++] = crl;
    return 0;
}

int crl_list_read(const char *path, struct crl_list *list, char *why)
{
    static const struct pem_format format = {
        .label = PEM_STRING_X509_CRL, .noun = "revocation list", .may_be_der = true, .add = crl_list_add};

    int rc = pem_file_read(path, &format, list, why);
    if (rc != 0 || list->count > 0) return rc;
    return tls_explain(why, LOCKSTEP_EINVAL,
                       "%s is not a complete revocation list; copy the file again, or make it with 'lockstep cert "
                       "revoke'",
                       path);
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

/* Whether the list claims to be signed with this CA's key. A CA may get a new key and keep its name, so the name
 * alone does not tell. */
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

enum crl_signature {
    CRL_VERIFIED,       /* signed by a CA in the CA file or in our own chain */
    CRL_FORGED,         /* claims the name and key id of such a CA, but the signature is invalid */
    CRL_UNKNOWN_ISSUER, /* from a retired CA, or an intermediate CA that only a peer's chain contains */
};

static enum crl_signature crl_signature_classify(const struct tls_context *context, X509_CRL *crl)
{
    const struct x509_list *const known[] = {&context->authorities, &context->chain};
    enum crl_signature result = CRL_UNKNOWN_ISSUER;

    for (unsigned k = 0; k < 2; k++) {
        for (unsigned i = 0; i < known[k]->count; i++) {
            if (crl_is_signed_by(crl, known[k]->at[i])) return CRL_VERIFIED;
            if (crl_names_issuer(crl, known[k]->at[i]) && crl_names_key(crl, known[k]->at[i])) result = CRL_FORGED;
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
        enum crl_signature result = crl_signature_classify(context, crl);
        if (result == CRL_FORGED)
            return tls_explain(why, LOCKSTEP_EINVAL, "%s has a list that its CA has not signed; get the file again",
                               path);

        /* Only verified lists can be reported as outdated. A retired CA's list is never renewed. */
        const ASN1_TIME *next = X509_CRL_get0_nextUpdate(crl);
        if (next != NULL && result == CRL_VERIFIED) summary->outdated_s = MIN(summary->outdated_s, x509_seconds(next));

        /* Sum the hashes of the serial numbers, so that nodes can compare their revocations regardless of order. */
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

            /* The list counts only if signed by the certificate's issuer, or by a CA that we know. */
            const X509 *issuer = sk_X509_value(chain, i + 1); /* NULL after the last certificate */
            const bool is_from_issuer = issuer != NULL && crl_is_signed_by(crl, issuer);
            if (!is_from_issuer && crl_signature_classify(context, crl) != CRL_VERIFIED) continue;

            const struct certificate revoked = x509_describe(sk_X509_value(chain, i));
            return tls_explain(why, LOCKSTEP_EHANDSHAKE,
                               "the certificate of %s is revoked; its holder needs a new key and certificate",
                               certificate_title(&revoked).text);
        }
    }
    return 0;
}
