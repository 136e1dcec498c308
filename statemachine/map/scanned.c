/* SPDX-License-Identifier: Apache-2.0 */
/* scanned.c - see scanned.h. Families may overlap, and any prefix of a range would give correct results. */
#include "statemachine/map/scanned.h"

#include <sys/param.h>

/* What follows the name of a table or an index, and what authors put after the names of their own collections. */
static bool scanned_is_separator(uint8_t byte)
{
    return byte == '/' || byte == ':' || byte == 0;
}

struct lockstep_bytes scanned_prefix_of(const struct lockstep_range *range)
{
    /* Without a prefix, the keys share what both bounds share. */
    const struct lockstep_bytes low = range->prefix.count > 0 ? range->prefix : range->from;
    const struct lockstep_bytes high = range->prefix.count > 0 ? range->prefix : range->to;
    const size_t bytes_max = MIN(MIN(low.count, high.count), SCANNED_PREFIX_BYTES_MAX);
    const uint8_t *of_low = low.at;
    const uint8_t *of_high = high.at;

    size_t bytes = 0;
    while (bytes < bytes_max && of_low[bytes] == of_high[bytes]) {
        bytes++;
        if (scanned_is_separator(of_low[bytes - 1])) break;
    }
    return (struct lockstep_bytes){low.at, bytes};
}

struct scanned_family *scanned_find(struct scanned *scanned, unsigned space, struct lockstep_bytes prefix)
{
    const struct lsm_key key = {prefix.at, (uint32_t)prefix.count, space};

    for (size_t i = 0; i < scanned->family_count; i++) {
        struct scanned_family *family = &scanned->families[i];
        if (family->prefix_bytes == key.bytes && scanned_family_has(family, key)) return family;
    }
    return nullptr;
}

/* The last family takes the place of the dropped one, whose keys stay in the trees. */
static void scanned_drop(struct scanned *scanned, struct scanned_family *family)
{
    scanned->has_strays[family->space] = true;
    *family = scanned->families[--scanned->family_count];
}

struct scanned_family *scanned_add(struct scanned *scanned, unsigned space, struct lockstep_bytes prefix)
{
    if (prefix.count == 0) return nullptr;

    if (scanned->family_count == SCANNED_FAMILIES_MAX) {
        for (size_t left = scanned->family_count; left > 0; left--)
            if (scanned->families[left - 1].space == space) scanned_drop(scanned, &scanned->families[left - 1]);
        return nullptr;
    }

    struct scanned_family *family = &scanned->families[scanned->family_count++];
    *family = (struct scanned_family){.space = (uint8_t)space, .prefix_bytes = (uint8_t)prefix.count};
    family->filter_index = (uint8_t)(MAX(prefix.count, 2) - 2);
    memcpy(family->prefix, prefix.at, prefix.count);
    return family;
}

bool scanned_takes_change(struct scanned *scanned, struct lsm_key key)
{
    const bool is_ordered = scanned->changes_left[key.space] > 0;
    bool is_listed = false;
    if (is_ordered) scanned->changes_left[key.space]--;

    /* A family leaves the list with its last change, so that none of its keys enters the hash table while it is listed. */
    for (size_t left = scanned->family_count; left > 0; left--) {
        struct scanned_family *family = &scanned->families[left - 1];
        if (!scanned_family_has(family, key)) continue;

        is_listed = true;
        if (--family->changes_left == 0) scanned_drop(scanned, family);
    }

    if (is_ordered && !is_listed) scanned->has_strays[key.space] = true;
    return is_ordered || is_listed;
}

void scanned_inherit(struct scanned *scanned, const struct scanned *previous)
{
    memcpy(scanned->changes_left, previous->changes_left, sizeof scanned->changes_left);

    for (size_t i = 0; i < previous->family_count; i++) {
        if (previous->families[i].is_inherited) continue;

        struct scanned_family *family = &scanned->families[scanned->family_count++];
        *family = previous->families[i];
        family->is_hashed = false;
        family->is_inherited = true;
    }
}
