/* SPDX-License-Identifier: Apache-2.0 */
/* scope.c - see scope.h. Rule, worded in README.md: Y29 one-parser. */
#include "statemachine/entities/records/scope.h"

#include "statemachine/entities/records/address.h"

/* The word after the verb names the type or the queue. Any other verb, also of a later runtime, has REACH_ALL. */
struct verb_reach {
    const char *name;
    enum entities_reach reach;
};
static const struct verb_reach command_verbs[] = {
    {".take", REACH_QUEUE}, {".keep", REACH_OWN_JOB}, {".done", REACH_OWN_JOB}, {".fail", REACH_OWN_JOB}, {0}};
static const struct verb_reach query_verbs[] = {{".show", REACH_TYPE},      {".list", REACH_TYPE},
                                                {".types", REACH_TYPE},     {".schema", REACH_TYPE},
                                                {".reply", REACH_TYPE},     {".queue", REACH_QUEUE},
                                                {".jobs", REACH_QUEUE},     {".engine", REACH_NOTHING},
                                                {".shards", REACH_NOTHING}, {0}};

/* A word that is no name gets the widest scope. */
static struct entities_scope scope_named(enum entities_reach reach, struct word name)
{
    struct entities_scope scope = {.reach = reach};
    if (name.bytes < sizeof scope.name) memcpy(scope.name, name.text, name.bytes);
    return name_is_valid(scope.name) && strlen(scope.name) == name.bytes ? scope
                                                                         : (struct entities_scope){.reach = REACH_ALL};
}

static struct entities_scope verbs_scope(const struct verb_reach *verb, struct scan scan)
{
    struct word id;
    struct address address;
    enum entities_reach reach = REACH_TYPE;
    if (!scan_is_at_end(&scan) && *scan.at == '.') {
        const struct word name = scan_word(&scan);
        while (verb->name != NULL && !word_is(name, verb->name)) verb++;
        reach = verb->reach;
    }
    if (reach == REACH_ALL || reach == REACH_NOTHING) return (struct entities_scope){.reach = reach};
    struct word name = scan_word(&scan);
    if (reach == REACH_OWN_JOB) address_split(name, &name, &id);
    if (reach == REACH_TYPE) {
        (void)address_decode(&address, name); /* the machine refuses a wrong escape */
        name = address_type(&address);
    }
    return scope_named(reach, name);
}

struct entities_scope entities_command_scope(const uint8_t *text, size_t bytes)
{
    return verbs_scope(command_verbs, scan_of(bytes > 0 ? (const char *)text : "", bytes, NULL));
}

struct entities_scope entities_query_scope(const uint8_t *text, size_t bytes)
{
    return verbs_scope(query_verbs, scan_of(bytes > 0 ? (const char *)text : "", bytes, NULL));
}

/* The prefix `order` also matches the type `orders`, and `.queue/pay` the queue `payments`. */
struct entities_scope entities_events_scope(const uint8_t *prefix, size_t bytes, bool exact)
{
    struct word type, key;
    address_split((struct word){bytes > 0 ? (const char *)prefix : "", bytes}, &type, &key);
    if (exact && word_is(type, ".queue")) return scope_named(REACH_QUEUE, key);
    return type.bytes < bytes ? scope_named(REACH_TYPE, type) : (struct entities_scope){.reach = REACH_ALL};
}
