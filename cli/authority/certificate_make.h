/* SPDX-License-Identifier: Apache-2.0 */
/* certificate_make.h - creates a CA, and issues and revokes its certificates. Any thread; all functions block. */
#ifndef LOCKSTEP_CLI_AUTHORITY_CERTIFICATE_MAKE_H
#define LOCKSTEP_CLI_AUTHORITY_CERTIFICATE_MAKE_H

#include "proto/tls/certificate.h"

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
