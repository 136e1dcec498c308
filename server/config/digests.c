/* SPDX-License-Identifier: Apache-2.0 */
/* digests.c - hashes the settings that must be equal on all nodes. Members exchange these digests in their reports,
 * so that `status` can warn about a configuration file that was changed on only some of them.
 *
 * A digest is a sum of hashes, and therefore independent of the order of keys and list items. Digests detect
 * mistakes, not attacks: members trust each other's reports anyway. */
#include "server/config/digests.h"

#include <fnmatch.h>
#include <string.h>

/* Source: FNV-1a. The shift brings the high bits down, so that two rows cannot swap values unnoticed. */
static uint64_t digest_extend(uint64_t hash, const char *text, size_t bytes)
{
    for (size_t i = 0; i < bytes; i++) {
        hash = (hash ^ (uint8_t)text[i]) * UINT64_C(0x100000001b3);
        hash ^= hash >> 29;
    }
    return hash;
}

/* Add a setting to each digest that covers the key. A comma-separated value is hashed as a set. */
static void digests_add_value(void *context, const char *key, const char *value, const char *origin)
{
    struct setting_digests *digests = context;
    const uint64_t of_key = digest_extend(UINT64_C(0xcbf29ce484222325), key, strlen(key) + 1);
    (void)origin;

    for (unsigned i = 0; i < EQUAL_SETTINGS; i++) {
        if (equal_setting_kinds[i].keys == NULL || fnmatch(equal_setting_kinds[i].keys, key, 0) != 0) continue;

        for (const char *item = value; *item != 0;) {
            size_t bytes = strcspn(item, ",");
            digests->of[i] += digest_extend(of_key, item, bytes);
            item += bytes;
            if (*item == ',') item++;
        }
    }
}

struct setting_digests digests_compute(const struct server_options *options, const struct credentials *credentials)
{
    struct setting_digests ret = {{0}};

    /* Start each digest at 1, because 0 means "do not compare". A node without [tls] leaves the digests of the
     * credentials at 0: that node already differs in tls.peers, and further warnings would add nothing. */
    for (unsigned i = 0; i < EQUAL_SETTINGS; i++)
        ret.of[i] = credentials != NULL || !equal_setting_kinds[i].is_reloaded;
    server_values_visit(options, credentials_access(credentials), digests_add_value, &ret);
    if (credentials == NULL) return ret;

    const struct tls_context *context = credentials_policy(credentials)->context;
    ret.of[EQUAL_CAS] += tls_context_digest_cas(context);
    ret.of[EQUAL_REVOCATIONS] += tls_context_revocations(context)->checksum;
    return ret;
}
