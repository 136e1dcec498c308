/* SPDX-License-Identifier: Apache-2.0 */
/* identity.c - see identity.h. */
#include "clients/c/identity.h"

#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "lockstep/errors.h"

static char *identity_path_copy(const char *given, const char *variable)
{
    const char *path = given != NULL ? given : getenv(variable);
    return strdup(path != NULL ? path : "");
}

static const char *identity_path_or_null(const char *path)
{
    return path[0] != 0 ? path : NULL;
}

int client_identity_open(struct client_identity *identity, struct tls_files given, const char *node_uris)
{
    *identity = (struct client_identity){.ca = identity_path_copy(given.ca, "LOCKSTEP_CA"),
                                         .certificate = identity_path_copy(given.certificate, "LOCKSTEP_CERTIFICATE"),
                                         .key = identity_path_copy(given.key, "LOCKSTEP_KEY"),
                                         .crl = identity_path_copy(given.crl, "LOCKSTEP_CRL"),
                                         .node_uris = identity_path_copy(node_uris, "LOCKSTEP_NODE_URIS")};

    if (identity->ca == NULL || identity->certificate == NULL || identity->key == NULL) return LOCKSTEP_ENOMEM;
    if (identity->crl == NULL || identity->node_uris == NULL) return LOCKSTEP_ENOMEM;
    return 0;
}

int client_identity_read(struct client_identity *identity)
{
    const struct tls_files files = {identity_path_or_null(identity->ca), identity_path_or_null(identity->certificate),
                                    identity_path_or_null(identity->key), identity_path_or_null(identity->crl), false};
    struct tls_context *context;
    const char *uris = identity->node_uris;

    /* Any TLS setting turns TLS on, so an incomplete configuration cannot fall back to plain text. */
    if (files.ca == NULL && files.certificate == NULL && files.key == NULL && files.crl == NULL && uris[0] == 0)
        return 0;
    if (uris[0] != 0 && strstr(uris, "://") == NULL)
        return text_fail(LOCKSTEP_EHANDSHAKE, identity->why, sizeof identity->why,
                         "\"%.200s\" is no URI; list the nodes' URIs with commas, such as spiffe://example.org/n1",
                         uris);

    /* Replace the context only after the new files have proved usable. */
    if (tls_context_open(&files, &context, identity->why) != 0) return LOCKSTEP_EHANDSHAKE;
    if (identity->accepts_1_2) tls_context_accept_1_2(context);
    tls_context_close(identity->context);
    identity->context = context;
    identity->why[0] = 0;
    return 0;
}

void client_identity_close(struct client_identity *identity)
{
    tls_context_close(identity->context);
    free(identity->crl);
    free(identity->node_uris);
    free(identity->key);
    free(identity->certificate);
    free(identity->ca);
}
