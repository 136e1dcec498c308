/* SPDX-License-Identifier: Apache-2.0 */
/* names.c - see names.h. */
#include "statemachine/comparison/names.h"

#include <ctype.h>

/* In a shorter name, one letter makes another word. */
constexpr size_t MISSPELLED_BYTES_MIN = 6;

bool names_are_alike(struct slice first, struct slice second)
{
    for (size_t i = 0, k = 0;; i++, k++) {
        while (i < first.size && first.data[i] == '_') i++;
        while (k < second.size && second.data[k] == '_') k++;

        if (i == first.size || k == second.size) return i == first.size && k == second.size;
        if (tolower((unsigned char)first.data[i]) != tolower((unsigned char)second.data[k])) return false;
    }
}

static bool name_extends(struct slice longer, struct slice shorter)
{
    const char *end = longer.data + longer.size;
    for (const char *at = longer.data; at < end; at++) {
        if (*at != '_') continue;

        if (names_are_alike(slice_between(longer.data, at), shorter) ||
            names_are_alike(slice_between(at, end), shorter))
            return true;
    }
    return false;
}

/* Whether the longer name has one more letter, as CANCELLED does. */
static bool name_respells(struct slice longer, struct slice shorter)
{
    if (longer.size != shorter.size + 1 || shorter.size < MISSPELLED_BYTES_MIN) return false;

    size_t same = 0;
    while (same < shorter.size && longer.data[same] == shorter.data[same]) same++;
    return memcmp(longer.data + same + 1, shorter.data + same, shorter.size - same) == 0;
}

bool names_are_similar(struct slice first, struct slice second)
{
    const struct slice longer = first.size > second.size ? first : second;
    const struct slice shorter = first.size > second.size ? second : first;
    return shorter.size > 0 && (name_extends(longer, shorter) || name_respells(longer, shorter));
}

static struct slice name_without_scope(struct slice name)
{
    const char *dot = memrchr(name.data, '.', name.size);
    return dot != nullptr ? slice_between(dot + 1, name.data + name.size) : name;
}

bool names_differ_beyond_scope(struct slice first, struct slice second)
{
    return !names_are_alike(name_without_scope(first), name_without_scope(second));
}

bool name_is_unspecified(struct slice name)
{
    const struct slice word = slice_of("UNSPECIFIED");
    return names_are_alike(name, word) || name_extends(name, word);
}
