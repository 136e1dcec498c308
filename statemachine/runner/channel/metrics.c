/* SPDX-License-Identifier: Apache-2.0 */
/* metrics.c - see metrics.h. */
#include "statemachine/runner/channel/metrics.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "statemachine/records/record.h"

static_assert((int)METRIC_WORD_BYTES == LOCKSTEP_WORD_BYTES, "name_is_valid() reads no further than a word's end");

static bool metric_is_valid(const char *name, const char *type)
{
    if (!name_is_valid(name) || type == NULL) return false;

    const size_t type_bytes = strnlen(type, METRIC_LABEL_BYTES);
    return type_bytes < METRIC_LABEL_BYTES && text_is_utf8((const uint8_t *)type, type_bytes);
}

bool metrics_set(struct metric_table *table, const char *name, const char *type, uint64_t value)
{
    if (!metric_is_valid(name, type)) return false;

    /* Update the matching row, or else append a row in the first unused slot. */
    uint64_t count = atomic_load_explicit(&table->count, memory_order_relaxed);
    for (size_t i = 0; i < METRICS_MAX; i++) {
        struct metric_key *key = &table->keys[i];
        if (i < count && (strcmp(key->type, type) != 0 || strcmp(key->name, name) != 0)) continue;

        atomic_store_explicit(&table->values[i], value, memory_order_relaxed);
        if (i < count) return true;

        strcpy(key->name, name);
        strcpy(key->type, type);
        /* release: pairs with the acquire load in metrics_read() */
        atomic_store_explicit(&table->count, i + 1, memory_order_release);
        return true;
    }
    return false;
}

static int metric_compare(const void *left, const void *right)
{
    const struct metric *a = left, *b = right;
    int order = strcmp(a->key.name, b->key.name);
    return order != 0 ? order : strcmp(a->key.type, b->key.type);
}

size_t metrics_read(const struct metric_table *table, struct metric ret[METRICS_MAX])
{
    uint64_t count = atomic_load_explicit(&table->count, memory_order_acquire);
    size_t valid = 0, distinct = 0;

    /* Validate the copy, because the state machine can change the shared table at any time. */
    for (size_t i = 0; i < count && i < METRICS_MAX; i++) {
        ret[valid] = (struct metric){table->keys[i], atomic_load_explicit(&table->values[i], memory_order_relaxed)};
        if (metric_is_valid(ret[valid].key.name, ret[valid].key.type)) valid++;
    }

    qsort(ret, valid, sizeof *ret, metric_compare);
    for (size_t i = 0; i < valid; i++)
        if (distinct == 0 || metric_compare(&ret[distinct - 1], &ret[i]) != 0) ret[distinct++] = ret[i];
    return distinct;
}
