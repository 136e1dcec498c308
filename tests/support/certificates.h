/* SPDX-License-Identifier: Apache-2.0 */
/* certificates.h - certificates for tests, in a temporary folder. Each function aborts on failure. Thread: any.
 * For other dates or another cluster, call certificates_add() before certificates_context(). */
#ifndef LOCKSTEP_TESTS_SUPPORT_CERTIFICATES_H
#define LOCKSTEP_TESTS_SUPPORT_CERTIFICATES_H

#include "cli/authority/certificate_make.h"
#include "proto/tls/tls.h"

struct certificates {
    char folder[64];
    char ca[160], certificate[160], key[160], crl[160]; /* the memory of certificates_files() */
};

/* Make the folder and a new CA. */
void certificates_open(struct certificates *certificates, const char *cluster);
/* Remove the folder. Contexts stay usable. */
void certificates_close(struct certificates *certificates);

/* certificate_make() in the folder. */
void certificates_add(struct certificates *certificates, struct certificate_request request);
/* certificate_revoke() for a name. Returns the count. */
unsigned certificates_revoke(struct certificates *certificates, const char *name, bool keeps_key);
/* The paths for a holder, valid until the next call. A missing certificate is made. name  NULL = only the CA */
struct tls_files certificates_files(struct certificates *certificates, enum holder_kind kind, const char *name);
/* A context from these paths, which the caller closes. */
struct tls_context *certificates_context(struct certificates *certificates, enum holder_kind kind, const char *name);

/* Carry the output of each codec to the other codec, until the handshake has succeeded or failed. */
void certificates_handshake(struct tls *one, struct tls *other);

#endif
