/* SPDX-License-Identifier: Apache-2.0 */
/* configuration.c - validates, encodes and decodes the cluster's configuration. The layout, by offset:
 *
 * configuration  0 magic u32   4 crc u32 (bytes 8..)   8 version u32   12 bytes u32 (all)
 *               16 uncommitted_bytes_max u64   24 level u16   26 key_retention_s u16
 *               28 member_count u16   30 removed_count u16
 *               32 session_window u32  36 sessions_max u32   40 session_replies_bytes u32   44 session_expiry_ms u32
 *               48 cluster_id u64   56 incarnation u32   60 format_level u32
 *               64 first_quota_bytes u64   72 secret[32]  104 keys_max u32  108 bootstrap_s u32
 *              112 members, then removed names[64], then a struct machine_record (machine_change.h)
 *                   Version 600 ends with a struct quota_record, which may be all zero. A configuration without
 *                   a quota record, bootstrap_s and key_retention_s has version 200. One whose
 *                   machine change sets has_gone_back has version 700. One with an incarnation_ns has
 *                   version 800, and ends with that u64.
 * member         0 id u64   8 role u8   9 priority u8  10 zero[6]
 *               16 name[64]   80 client[272]  352 peer[272]: texts end with a 0 and are padded with zeros */
#include "storage/configuration.h"

#include <assert.h>
#include <stddef.h>
#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "base/little.h"
#include "lockstep/errors.h"

enum { CONFIGURATION_MAGIC = 0x4743534c /* "LSCG" */, CRC_FROM = 8, VERSION_WITH_QUOTA = 600 };
enum { VERSION_WITH_BOOTSTRAP_TIME = 600, VERSION_WITH_KEY_RETENTION = 600, VERSION_WITH_DIRECTION = 700 };
enum { VERSION_WITH_INCARNATION_TIME = 800 };

struct configuration_head {
    uint32_t magic, crc, version, bytes;
    uint64_t uncommitted_bytes_max;
    uint16_t level, key_retention_s;
    uint16_t member_count, removed_count;
    uint32_t session_window, sessions_max, session_replies_bytes, session_expiry_ms;
    uint64_t cluster_id;
    uint32_t incarnation, format_level;
    uint64_t first_quota_bytes;
    uint8_t secret[CONFIGURATION_SECRET_BYTES];
    uint32_t keys_max, bootstrap_s;
};

struct member_bytes {
    uint64_t id;
    uint8_t role, priority, zero[6];
    char name[CONFIGURATION_NAME_BYTES_MAX];
    char client[CONFIGURATION_ADDRESS_BYTES_MAX];
    char peer[CONFIGURATION_ADDRESS_BYTES_MAX];
};
static_assert(sizeof(struct configuration_head) == 112, "as documented");
static_assert(sizeof(struct member_bytes) == 624, "as documented");
static_assert(sizeof(struct configuration_head) + RAFT_MEMBERS_MAX * sizeof(struct member_bytes) +
                      sizeof((struct configuration *)0)->removed + sizeof(struct machine_record) +
                      sizeof(struct quota_record) + sizeof(uint64_t) ==
                  CONFIGURATION_BYTES_MAX,
              "the header promises space for every configuration");

bool configuration_text_valid(const char *text, size_t capacity)
{
    size_t bytes = strnlen(text, capacity);
    if (bytes == 0 || bytes == capacity) return false;
    for (size_t i = 0; i < bytes; i++)
        if (text[i] <= ' ' || text[i] > '~') return false;
    return true;
}

static bool member_valid(const struct configuration_member *m)
{
    if (m->id == 0 || m->role < CONFIGURATION_VOTER || m->role > CONFIGURATION_LEAVING) return false;
    return configuration_text_valid(m->name, sizeof m->name) && configuration_text_valid(m->client, sizeof m->client) &&
           configuration_text_valid(m->peer, sizeof m->peer);
}

bool configuration_can_record_bootstrap_time(const struct configuration *c)
{
    return c->format_level >= VERSION_WITH_BOOTSTRAP_TIME;
}

bool configuration_can_record_quota(const struct configuration *c)
{
    return c->format_level >= VERSION_WITH_QUOTA;
}

bool configuration_can_record_key_retention(const struct configuration *c)
{
    return c->format_level >= VERSION_WITH_KEY_RETENTION;
}

static bool configuration_quota_valid(const struct configuration *c)
{
    const struct quota_record *quota = &c->quota;
    if (quota->wanted_bytes == 0) return quota->before_bytes == 0 && quota->after_bytes == 0;
    if (quota->before_bytes == 0 || quota->before_bytes > quota->wanted_bytes) return false;
    if (quota->after_bytes == 0 || quota->after_bytes > quota->wanted_bytes) return false;
    return configuration_can_record_quota(c);
}

static uint32_t configuration_version(const struct configuration *c)
{
    if (c->incarnation_ns != 0) return VERSION_WITH_INCARNATION_TIME;
    if (c->machine.newest.has_gone_back != 0) return VERSION_WITH_DIRECTION;
    if (c->key_retention_s != 0) return VERSION_WITH_KEY_RETENTION;
    if (c->constants.bootstrap_s != 0) return VERSION_WITH_BOOTSTRAP_TIME;
    return c->quota.wanted_bytes != 0 ? VERSION_WITH_QUOTA : FORMAT_LEVEL_FIRST;
}

bool configuration_can_record_direction(const struct configuration *c)
{
    return c->format_level >= VERSION_WITH_DIRECTION;
}

bool configuration_can_record_incarnation_time(const struct configuration *c)
{
    return c->format_level >= VERSION_WITH_INCARNATION_TIME;
}

bool configuration_valid(const struct configuration *c)
{
    if (c->member_count == 0 || c->member_count > RAFT_MEMBERS_MAX) return false;
    if (c->level < DURABILITY_LEVEL_FSYNC || c->level > DURABILITY_LEVEL_OS) return false;
    if ((c->cluster_id == 0) != (c->incarnation == 0)) return false;
    if (!machine_record_valid(&c->machine) || c->removed_count > CONFIGURATION_REMOVED_MAX) return false;
    if (!configuration_quota_valid(c)) return false;
    if (c->machine.newest.has_gone_back != 0 && !configuration_can_record_direction(c)) return false;
    if (c->incarnation_ns != 0 && !configuration_can_record_incarnation_time(c)) return false;
    if (c->constants.bootstrap_s > UINT32_MAX || c->key_retention_s > KEY_RETENTION_S_MAX) return false;

    for (uint32_t i = 0; i < c->removed_count; i++)
        if (!configuration_text_valid(c->removed[i], sizeof c->removed[i])) return false;

    /* Both majorities of a joint configuration need at least one voter. Outside a membership change, the two counts
     * are equal. */
    unsigned voters_before = 0, voters_after = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct configuration_member *m = &c->members[i];
        if (!member_valid(m)) return false;
        for (uint32_t k = 0; k < i; k++)
            if (c->members[k].id == m->id) return false;

        if (m->role != CONFIGURATION_LEARNER && m->role != CONFIGURATION_INCOMING) voters_before++;
        if (m->role == CONFIGURATION_VOTER || m->role == CONFIGURATION_INCOMING) voters_after++;
    }

    return voters_before > 0 && voters_after > 0;
}

bool configuration_is_joint(const struct configuration *c)
{
    for (uint32_t i = 0; i < c->member_count; i++)
        if (c->members[i].role >= CONFIGURATION_INCOMING) return true;
    return false;
}

bool configuration_is_newer(const struct storage_configuration *a, const struct storage_configuration *b)
{
    if (a->configuration.incarnation != b->configuration.incarnation)
        return a->configuration.incarnation > b->configuration.incarnation;
    return a->index > b->index;
}

void configuration_end_joint(struct configuration *joint)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < joint->member_count; i++) {
        uint8_t role = joint->members[i].role;
        if (role == CONFIGURATION_LEAVING) continue;

        struct configuration_member *to = &joint->members[count++];
        *to = joint->members[i];
        bool is_voter = role == CONFIGURATION_VOTER || role == CONFIGURATION_INCOMING;
        to->role = is_voter ? CONFIGURATION_VOTER : CONFIGURATION_LEARNER;
    }
    joint->member_count = count;
}

const struct configuration_member *configuration_find(const struct configuration *c, raft_member id)
{
    for (uint32_t i = 0; i < c->member_count; i++)
        if (c->members[i].id == id) return &c->members[i];
    return NULL;
}

bool configuration_has_name(const struct configuration *c, const char *name)
{
    for (uint32_t i = 0; i < c->member_count; i++)
        if (strcmp(c->members[i].name, name) == 0) return true;
    return false;
}

bool configuration_has_removed(const struct configuration *c, const char *name)
{
    for (uint32_t i = 0; i < c->removed_count; i++)
        if (strcmp(c->removed[i], name) == 0) return true;
    return false;
}

/* Add a name to the list of removed members, unless it is still in use, is already listed, or the list is full. */
static void configuration_removed_add(struct configuration *c, const char name[CONFIGURATION_NAME_BYTES_MAX])
{
    if (c->removed_count == CONFIGURATION_REMOVED_MAX) return;
    if (configuration_has_name(c, name) || configuration_has_removed(c, name)) return;
    memcpy(c->removed[c->removed_count++], name, CONFIGURATION_NAME_BYTES_MAX);
}

void configuration_removed_update(struct configuration *next, const struct configuration *before)
{
    lk_assert(next != before);

    next->removed_count = 0;
    memset(next->removed, 0, sizeof next->removed);

    /* Add the newly removed names first, so that a full list drops the oldest. */
    for (uint32_t i = 0; i < before->member_count; i++) configuration_removed_add(next, before->members[i].name);
    for (uint32_t i = 0; i < before->removed_count; i++) configuration_removed_add(next, before->removed[i]);
}

uint32_t configuration_write(const struct configuration *c, uint8_t to[CONFIGURATION_BYTES_MAX])
{
    lk_assert(configuration_valid(c));

    struct configuration_head head = {
        .magic = CONFIGURATION_MAGIC,
        .version = configuration_version(c),
        .bytes = (uint32_t)(sizeof head + c->member_count * sizeof(struct member_bytes)),
        .uncommitted_bytes_max = c->uncommitted_bytes_max,
        .level = (uint16_t)c->level,
        .key_retention_s = (uint16_t)c->key_retention_s,
        .member_count = (uint16_t)c->member_count,
        .removed_count = (uint16_t)c->removed_count,
        .session_window = c->session_window,
        .sessions_max = c->sessions_max,
        .session_replies_bytes = c->session_replies_bytes,
        .session_expiry_ms = c->session_expiry_ms,
        .cluster_id = c->cluster_id,
        .incarnation = c->incarnation,
        .format_level = c->format_level,
        .first_quota_bytes = c->constants.first_quota_bytes,
        .keys_max = c->keys_max,
        .bootstrap_s = (uint32_t)c->constants.bootstrap_s,
    };
    memcpy(head.secret, c->constants.secret, sizeof head.secret);

    /* Copy only each string, not the whole array: readers require zeros after the terminator. */
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct configuration_member *m = &c->members[i];
        struct member_bytes bytes = {.id = m->id, .role = m->role, .priority = m->priority};
        memcpy(bytes.name, m->name, strlen(m->name));
        memcpy(bytes.client, m->client, strlen(m->client));
        memcpy(bytes.peer, m->peer, strlen(m->peer));
        memcpy(to + sizeof head + i * sizeof bytes, &bytes, sizeof bytes);
    }

    for (uint32_t i = 0; i < c->removed_count; i++) {
        memset(to + head.bytes, 0, CONFIGURATION_NAME_BYTES_MAX);
        memcpy(to + head.bytes, c->removed[i], strlen(c->removed[i]));
        head.bytes += CONFIGURATION_NAME_BYTES_MAX;
    }

    memcpy(to + head.bytes, &c->machine, machine_record_bytes(&c->machine));
    head.bytes += machine_record_bytes(&c->machine);

    if (head.version >= VERSION_WITH_QUOTA) {
        memcpy(to + head.bytes, &c->quota, sizeof c->quota);
        head.bytes += sizeof c->quota;
    }

    if (head.version >= VERSION_WITH_INCARNATION_TIME) {
        little_put64(to + head.bytes, c->incarnation_ns);
        head.bytes += sizeof c->incarnation_ns;
    }

    /* The checksum covers most of the header, so the header is written once before and once after computing the CRC. */
    memcpy(to, &head, sizeof head);
    head.crc = crc32c(to + CRC_FROM, head.bytes - CRC_FROM);
    memcpy(to, &head, sizeof head);
    return head.bytes;
}

uint32_t configuration_unread_version(const uint8_t *at)
{
    struct configuration_head head;
    memcpy(&head, at, sizeof head);
    if (!FORMAT_IS_READ(CONFIGURATION, head.version)) return head.version != 0 ? head.version : 1;
    return head.format_level > FORMAT_LEVEL_READ_MAX ? head.format_level : 0;
}

bool configuration_text_read(const void *at, size_t capacity, char *to)
{
    const char *from = at;
    size_t bytes = strnlen(from, capacity);
    for (size_t i = bytes; i < capacity; i++)
        if (from[i] != 0) return false;

    memcpy(to, from, capacity);
    return bytes < capacity;
}

static bool member_read(const uint8_t *at, struct configuration_member *ret)
{
    static const uint8_t zero[sizeof((struct member_bytes *)0)->zero];
    struct member_bytes bytes;
    memcpy(&bytes, at, sizeof bytes);

    *ret = (struct configuration_member){.id = bytes.id, .role = bytes.role, .priority = bytes.priority};
    return memcmp(bytes.zero, zero, sizeof zero) == 0 &&
           configuration_text_read(bytes.name, sizeof bytes.name, ret->name) &&
           configuration_text_read(bytes.client, sizeof bytes.client, ret->client) &&
           configuration_text_read(bytes.peer, sizeof bytes.peer, ret->peer);
}

int configuration_read(const uint8_t *at, uint64_t bytes, struct configuration *ret)
{
    struct configuration_head head;
    if (bytes < sizeof head) return LOCKSTEP_ECORRUPT;
    memcpy(&head, at, sizeof head);

    /* Verify the checksum before the version, so that corruption is not reported as a newer format. */
    if (head.magic != CONFIGURATION_MAGIC || head.bytes != bytes) return LOCKSTEP_ECORRUPT;
    if (head.crc != crc32c(at + CRC_FROM, head.bytes - CRC_FROM)) return LOCKSTEP_ECORRUPT;
    if (configuration_unread_version(at) != 0) return LOCKSTEP_EVERSION;

    if (head.member_count > RAFT_MEMBERS_MAX || head.removed_count > CONFIGURATION_REMOVED_MAX)
        return LOCKSTEP_ECORRUPT;
    const size_t removed_at = sizeof head + head.member_count * sizeof(struct member_bytes);
    const size_t members_end = removed_at + head.removed_count * sizeof ret->removed[0];
    const size_t quota_bytes = head.version >= VERSION_WITH_QUOTA ? sizeof ret->quota : 0;
    const size_t time_bytes = head.version >= VERSION_WITH_INCARNATION_TIME ? sizeof ret->incarnation_ns : 0;
    const size_t machine_end = bytes - quota_bytes - time_bytes;
    if (machine_end < members_end || machine_end - members_end > sizeof ret->machine) return LOCKSTEP_ECORRUPT;

    struct configuration c = {
        .uncommitted_bytes_max = head.uncommitted_bytes_max,
        .level = head.level,
        .session_window = head.session_window,
        .sessions_max = head.sessions_max,
        .session_replies_bytes = head.session_replies_bytes,
        .session_expiry_ms = head.session_expiry_ms,
        .cluster_id = head.cluster_id,
        .incarnation = head.incarnation,
        .member_count = head.member_count,
        .removed_count = head.removed_count,
        .format_level = head.format_level,
        .constants = {.first_quota_bytes = head.first_quota_bytes, .bootstrap_s = head.bootstrap_s},
        .keys_max = head.keys_max,
        .key_retention_s = head.key_retention_s,
    };
    memcpy(c.constants.secret, head.secret, sizeof head.secret);

    /* The machine record takes the remaining bytes. Their number must agree with the record's own count of skips. */
    memcpy(&c.machine, at + members_end, machine_end - members_end);
    if (machine_end - members_end != machine_record_bytes(&c.machine)) return LOCKSTEP_ECORRUPT;

    memcpy(&c.quota, at + machine_end, quota_bytes);
    memcpy(&c.incarnation_ns, at + machine_end + quota_bytes, time_bytes);
    if (head.version != configuration_version(&c)) return LOCKSTEP_ECORRUPT;

    for (uint32_t i = 0; i < head.member_count; i++)
        if (!member_read(at + sizeof head + i * sizeof(struct member_bytes), &c.members[i])) return LOCKSTEP_ECORRUPT;
    for (uint32_t i = 0; i < head.removed_count; i++)
        if (!configuration_text_read(at + removed_at + i * sizeof c.removed[i], sizeof c.removed[i], c.removed[i]))
            return LOCKSTEP_ECORRUPT;

    if (!configuration_valid(&c)) return LOCKSTEP_ECORRUPT;
    *ret = c;
    return 0;
}
