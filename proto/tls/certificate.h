/* SPDX-License-Identifier: Apache-2.0 */
/* certificate.h - the names in certificates; reads PEM files of certificates.
 * Any thread. Functions with a path block and allocate. Times are seconds since 1970. */
#ifndef LOCKSTEP_PROTO_TLS_CERTIFICATE_H
#define LOCKSTEP_PROTO_TLS_CERTIFICATE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    TLS_WHY_BYTES_MAX = 640, /* an error message: `problem; advice` */
    CERTIFICATE_NAME_BYTES_MAX = 64,
    CERTIFICATE_HOSTS_BYTES_MAX = 2048,
    CERTIFICATES_MAX = 64, /* in one file */
    CERTIFICATE_DAY_S = 86400,
};

enum holder_kind { HOLDER_NOBODY, HOLDER_NODE, HOLDER_CLIENT, HOLDER_CA, HOLDER_KINDS };

/* The holder of a certificate, by the URI lockstep://CLUSTER/KIND/NAME (TL1). Both names pass text_is_name(), or are
 * empty for HOLDER_NOBODY. */
struct holder {
    enum holder_kind kind;
    char cluster[CERTIFICATE_NAME_BYTES_MAX], name[CERTIFICATE_NAME_BYTES_MAX];
};

struct certificate {
    struct holder holder;
    char subject[CERTIFICATE_NAME_BYTES_MAX], issuer[CERTIFICATE_NAME_BYTES_MAX]; /* common names, printable ASCII */
    int64_t begins_s, expires_s;
};

struct certificate_text {
    char text[160];
};

/* Any other form of URI gives HOLDER_NOBODY. */
struct holder holder_parse(const void *uri, size_t bytes);

/* "node", "client", "ca" or "nobody". */
const char *holder_kind_name(enum holder_kind kind);

/* "node n1 of cluster demo", or the subject in quotes if the certificate has no lockstep name. */
struct certificate_text certificate_title(const struct certificate *certificate);

/* "2031-05-17 09:30:00 UTC" */
struct certificate_text certificate_date(int64_t time_s);

/* When to start warning about expiry: in the last sixth of the lifetime, and at most 14 days ahead. Automatic
 * issuers renew with a half or a third of the lifetime left, and so trigger no warning. */
int64_t certificate_warn_s(int64_t begins_s, int64_t expires_s);

struct certificate_file {
    unsigned count; /* at least 1 */
    struct certificate certificates[CERTIFICATES_MAX];
    char hosts[CERTIFICATE_HOSTS_BYTES_MAX]; /* DNS names and IP addresses of the first certificate, with commas */
    char names[CERTIFICATE_HOSTS_BYTES_MAX]; /* its names as certificate_name takes them, with ", " */
};

/* Describe the certificates of a file, without verifying them. Returns 0 or LOCKSTEP_EINVAL. */
int certificate_file_read(const char *path, struct certificate_file *ret, char why[TLS_WHY_BYTES_MAX]);

#endif
