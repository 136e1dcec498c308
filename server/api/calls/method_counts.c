/* SPDX-License-Identifier: Apache-2.0 */
/* method_counts.c - per-method metrics for the state machine's services. Thread: loop. Owns: api.method_counts.
 * The table is keyed by path, so that counts survive upgrades. Only declared methods are counted, so clients cannot
 * create labels. */
#include <stdlib.h>

#include "server/api/calls/calls.h"

static struct method_counts *method_counts_find(struct api *api, const struct service_method *method)
{
    if (method == NULL) return NULL;

    /* Linear probing. Entries are never removed, so the first empty slot ends the search. */
    for (size_t i = 0; i < API_COUNTED_METHODS_MAX; i++) {
        struct method_counts **slot = &api->method_counts[(method->path_hash / 2 + i) % API_COUNTED_METHODS_MAX];
        if (*slot == NULL) {
            *slot = calloc(1, sizeof **slot);
            if (*slot != NULL) strcpy((*slot)->path, method->path);
            return *slot;
        }
        if (strcmp((*slot)->path, method->path) == 0) return *slot;
    }
    return NULL;
}

struct method_counts *method_counts_begin_call(struct api *api, const struct service_method *method)
{
    struct method_counts *counts = method_counts_find(api, method);
    if (counts != NULL) counts->calls++;
    return counts;
}
