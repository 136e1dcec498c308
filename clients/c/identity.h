/* SPDX-License-Identifier: Apache-2.0 */
/* identity.h - a client's TLS files, and the context built from their last usable content. Thread: the owner's. */
#ifndef LOCKSTEP_CLIENTS_C_IDENTITY_H
#define LOCKSTEP_CLIENTS_C_IDENTITY_H

#include "proto/tls/tls.h"

struct client_identity {
    char *ca, *certificate, *key, *crl; /* paths; "" = none */
    char *node_uris;             /* comma-separated; a node's certificate must have one of them (C17). "" = none */
    bool accepts_1_2;            /* see tls_context_accept_1_2() */
    struct tls_context *context; /* NULL = plain text */
    char why[TLS_WHY_BYTES_MAX]; /* why the files could not be used when they were read last; "" = they could */
};

/* Copy the paths, without reading the files. A path that is NULL comes from the environment.
 * Returns 0 or LOCKSTEP_ENOMEM; call client_identity_close() in both cases. */
int client_identity_open(struct client_identity *identity, struct tls_files given, const char *node_uris);

/* Read the files, if there are any. Blocks. Returns 0, or LOCKSTEP_EHANDSHAKE: the previous content stays. */
int client_identity_read(struct client_identity *identity);

/* Free the paths and the context. Accepts a zeroed struct. */
void client_identity_close(struct client_identity *identity);

#endif
