/* SPDX-License-Identifier: Apache-2.0 */
/* certificate.h - the names in certificates; reads and creates PEM files of certificates and keys.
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

struct certificate_request {
    const char *folder;    /* has ca.pem and ca.key, and gets NAME.pem and NAME.key */
    enum holder_kind kind; /* HOLDER_NOBODY: a certificate with spiffe://CLUSTER/NAME, and no lockstep name */
    const char *cluster;   /* NULL = the CA's cluster */
    const char *name;      /* not for a CA */
    /* A node's DNS names and IP addresses, with commas, besides localhost and the loopback addresses; may be NULL. */
    const char *hosts;
    int64_t begins_s;  /* 0 = an hour ago, since clocks differ */
    int64_t expires_s; /* 0 = in a year; for a CA, in ten years */
    /* Replace an existing key. A new CA is then added to the certificates in ca.pem. */
    bool new_key;
};

/* Create a CA and its directory, or issue or renew a certificate. Each file is replaced atomically. Keys are P-256.
 * Errors  EEXIST: the files belong to a CA or to another holder; EINVAL; EIO */
int certificate_make(const struct certificate_request *request, char why[TLS_WHY_BYTES_MAX]);

struct revocation_request {
    const char *folder; /* has the CA's files, and gets ca.crl */
    const char *path;   /* a certificate; all certificates of its key are revoked, too */
    const char *name;   /* not NULL: also revoke all other certificates that the CA has made for this name */
    bool keeps_key;     /* with `name`: spare the certificates of the key of `path` */
};

/* Add certificates to the directory's revocation lists (TL6). The file is replaced atomically.
 * ret_count  how many certificates were not revoked before
 * Errors     EINVAL, EIO */
int certificate_revoke(const struct revocation_request *request, unsigned *ret_count, char why[TLS_WHY_BYTES_MAX]);

/* Remove all CAs from the directory's ca.pem except the CA of ca.key. Errors: EINVAL, EIO. */
int certificate_retire(const char *folder, char why[TLS_WHY_BYTES_MAX]);

#endif
