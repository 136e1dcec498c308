/* SPDX-License-Identifier: Apache-2.0 */
/* certificates.c - certificates for tests. Does not use check, so that fuzz targets can link this file. */
#include "tests/support/certificates.h"

#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/text.h"

static void must_succeed(int rc, const char *why)
{
    if (rc != 0) fprintf(stderr, "certificates: %s\n", why);
    lk_assert(rc == 0);
}

void certificates_open(struct certificates *certificates, const char *cluster)
{
    *certificates = (struct certificates){.folder = "/tmp/lockstep-tls-XXXXXX"};
    must_succeed(mkdtemp(certificates->folder) == NULL, "no temporary folder");
    text_append(certificates->ca, sizeof certificates->ca, "%s/ca.pem", certificates->folder);
    text_append(certificates->crl, sizeof certificates->crl, "%s/ca.crl", certificates->folder);
    certificates_add(certificates, (struct certificate_request){.kind = HOLDER_CA, .cluster = cluster});
}

void certificates_close(struct certificates *certificates)
{
    DIR *folder = opendir(certificates->folder);
    if (folder == NULL) return;
    for (const struct dirent *entry; (entry = readdir(folder)) != NULL;)
        (void)unlinkat(dirfd(folder), entry->d_name, 0);
    closedir(folder);
    (void)rmdir(certificates->folder);
}

void certificates_add(struct certificates *certificates, struct certificate_request request)
{
    char why[TLS_WHY_BYTES_MAX];
    request.folder = certificates->folder;
    must_succeed(certificate_make(&request, why), why);
}

unsigned certificates_revoke(struct certificates *certificates, const char *name, bool keeps_key)
{
    char path[160] = "", why[TLS_WHY_BYTES_MAX];
    unsigned count = 0;
    text_append(path, sizeof path, "%s/%s.pem", certificates->folder, name);
    must_succeed(
        certificate_revoke(&(struct revocation_request){certificates->folder, path, name, keeps_key}, &count, why),
        why);
    return count;
}

struct tls_files certificates_files(struct certificates *certificates, enum holder_kind kind, const char *name)
{
    if (name == NULL) return (struct tls_files){.ca = certificates->ca};
    certificates->certificate[0] = certificates->key[0] = 0;
    text_append(certificates->certificate, sizeof certificates->certificate, "%s/%s.pem", certificates->folder, name);
    text_append(certificates->key, sizeof certificates->key, "%s/%s.key", certificates->folder, name);
    if (access(certificates->certificate, F_OK) != 0)
        certificates_add(certificates, (struct certificate_request){.kind = kind, .name = name});
    const char *crl = access(certificates->crl, F_OK) == 0 ? certificates->crl : NULL;
    return (struct tls_files){certificates->ca, certificates->certificate, certificates->key, crl, false};
}

struct tls_context *certificates_context(struct certificates *certificates, enum holder_kind kind, const char *name)
{
    char why[TLS_WHY_BYTES_MAX];
    struct tls_context *context = NULL;
    const struct tls_files files = certificates_files(certificates, kind, name);
    must_succeed(tls_context_open(&files, &context, why), why);
    return context;
}

static void carry(struct tls *from, struct tls *to)
{
    uint8_t wire[500], plain[1];
    size_t bytes;
    struct tls_input input = {wire, tls_encrypt(from, NULL, 0, wire, sizeof wire, &bytes)};
    (void)tls_decrypt(to, &input, plain, sizeof plain, &bytes);
    lk_assert(bytes == 0);
}

void certificates_handshake(struct tls *one, struct tls *other)
{
    while (tls_has_output(one) || tls_has_output(other)) {
        carry(one, other);
        carry(other, one);
    }
}
