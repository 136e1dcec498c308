/* SPDX-License-Identifier: Apache-2.0 */
/* method_counts.c - the counts of each method of the machine's service. Thread: loop. Owns: api.method_counts.
 * A method keeps its counts across upgrades, so they are found by the path. Only the paths of a service get counts, never a client's text. */
#include <stdlib.h>

#include "server/api/calls/calls.h"

static struct method_counts *method_counts_find(struct api *api, const struct service_method *method)
{
    for (size_t i = 0; method != NULL && i < API_COUNTED_METHODS_MAX; i++) {
        struct method_counts **slot = &api->method_counts[(method->path_hash / 2 + i) % API_COUNTED_METHODS_MAX];
        if (*slot == NULL && (*slot = calloc(1, sizeof **slot)) != NULL) strcpy((*slot)->path, method->path);
        if (*slot == NULL || strcmp((*slot)->path, method->path) == 0) return *slot;
    }
    return NULL;
}

struct method_counts *method_counts_begin_call(struct api *api, const struct service_method *method)
{
    struct method_counts *counts = method_counts_find(api, method);
    if (counts != NULL) counts->calls++;
    return counts;
}
