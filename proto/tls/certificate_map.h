/* SPDX-License-Identifier: Apache-2.0 */
/* certificate_map.h - the names that another issuer writes into certificates, and the node or client that each name
 * stands for (TL7 in README.md). Thread: the owner's. */
#ifndef LOCKSTEP_PROTO_TLS_CERTIFICATE_MAP_H
#define LOCKSTEP_PROTO_TLS_CERTIFICATE_MAP_H

#include "proto/tls/certificate.h"

enum { CERTIFICATE_MAPPING_BYTES_MAX = 512 };

struct certificate_mapping {
    /* "URI:...", "DNS:..." in lower case, or "CN:...". The kind is part of the name, so no kind passes for another. */
    char from[CERTIFICATE_MAPPING_BYTES_MAX];
    enum holder_kind kind;
    char name[CERTIFICATE_NAME_BYTES_MAX];
};

/* A zeroed map is empty. */
struct certificate_map {
    struct certificate_mapping *rows; /* sorted by `from` */
    size_t count;
    char cluster[CERTIFICATE_NAME_BYTES_MAX];
    uint64_t generation; /* the owner raises this with each change, so that open connections are checked again */
};

/* Let certificates with the name `from` stand for this holder. Allocates. O(count).
 * Errors  EINVAL: `from` is malformed or has a holder already; ENOMEM */
int certificate_map_add(struct certificate_map *map, const char *from, enum holder_kind kind, const char *name,
                        char why[TLS_WHY_BYTES_MAX]);
void certificate_map_close(struct certificate_map *map);

#endif
