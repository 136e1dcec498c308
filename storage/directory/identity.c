/* SPDX-License-Identifier: Apache-2.0 */
/* identity.c - locks a data directory, and stores which member of which cluster the directory is.
 *
 * A member id belongs to the directory, not to the node's name. A node that loses its disk comes back with a new random
 * id, so the other members never mistake it for the member that cast the lost votes.
 *
 * An identity starts out fresh, with only that id. It is pending while the members agree on the bootstrap record, which
 * holds the cluster's id and first configuration, and then becomes complete. A complete identity never changes.
 *
 * Thread: loop, at start. Owns: the lock, held until identity_close().
 *
 * The file `identity` stores its record twice (record_file.h).
 * identity    0 magic u32    4 crc u32 (bytes 8..)    8 format u32    12 bytes u32 (whole record)
 *            16 member_id u64   24 state u32   28 bootstrap_bytes u32   32 name[64]   96 joined.index u64
 *           104 joined_bytes u32   108 flags u32   112 the bootstrap record and joined.configuration, if present
 * bootstrap   0 magic u32    4 crc u32 (bytes 8..)    8 version u32   12 bytes u32 (whole record)
 *            16 cluster_id u64   24 time_ns u64   32 cluster[64]   96 machine[64]   160 configuration (configuration.c)
 * Names are padded with zeros to 64 bytes; the last byte is always 0. */
#include "storage/directory/identity.h"

#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/formats.h"
#include "base/little.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/directory/record_file.h"

enum {
    IDENTITY_MAGIC = 0x4449534c, /* "LSID" */
    IDENTITY_HEADER_BYTES = 112,
    BOOTSTRAP_MAGIC = 0x5442534c, /* "LSBT" */
    BOOTSTRAP_HEADER_BYTES = 160,
};

/* Offsets of the fields in the two records; see the top of the file. Both records begin with the RECORD_ fields. */
enum {
    RECORD_AT_CRC = 4,
    RECORD_AT_VERSION = 8,
    RECORD_AT_BYTES = 12,

    IDENTITY_AT_MEMBER_ID = 16,
    IDENTITY_AT_STATE = 24,
    IDENTITY_AT_BOOTSTRAP_BYTES = 28,
    IDENTITY_AT_NAME = 32,
    IDENTITY_AT_JOINED_INDEX = 96,
    IDENTITY_AT_JOINED_BYTES = 104,
    IDENTITY_AT_FLAGS = 108,

    BOOTSTRAP_AT_CLUSTER_ID = 16,
    BOOTSTRAP_AT_TIME = 24,
    BOOTSTRAP_AT_CLUSTER = 32,
    BOOTSTRAP_AT_MACHINE = 96,
};

enum identity_flag { HAS_HEARD = 2 };

static_assert((int)BOOTSTRAP_RECORD_BYTES_MAX == BOOTSTRAP_HEADER_BYTES + (int)CONFIGURATION_BYTES_MAX,
              "the header promises space for every record");
static_assert(IDENTITY_HEADER_BYTES + (int)BOOTSTRAP_RECORD_BYTES_MAX + (int)CONFIGURATION_BYTES_MAX <=
                  (int)RECORD_FILE_BYTES_MAX,
              "fits its file");

struct identity_directory {
    const struct disk *disk;
    struct disk_file *lock;
    enum identity_state state; /* as stored */
    char path[STORAGE_PATH_BYTES_MAX];
};

static void put_name(uint8_t *at, const char *name)
{
    size_t bytes = strlen(name);
    lk_assert(bytes < IDENTITY_NAME_BYTES_MAX);
    memset(at, 0, IDENTITY_NAME_BYTES_MAX);
    memcpy(at, name, bytes);
}

struct entry_base bootstrap_record_base(const struct bootstrap_record *record)
{
    return (struct entry_base){.next_position = 1, .time_ns = record->time_ns};
}

uint32_t bootstrap_record_write(const struct bootstrap_record *record, uint8_t to[BOOTSTRAP_RECORD_BYTES_MAX])
{
    uint32_t bytes = BOOTSTRAP_HEADER_BYTES + configuration_write(&record->configuration, to + BOOTSTRAP_HEADER_BYTES);

    little_put32(to, BOOTSTRAP_MAGIC);
    little_put32(to + RECORD_AT_VERSION, FORMAT_WRITTEN(BOOTSTRAP, record->configuration.format_level));
    little_put32(to + RECORD_AT_BYTES, bytes);
    little_put64(to + BOOTSTRAP_AT_CLUSTER_ID, record->cluster_id);
    little_put64(to + BOOTSTRAP_AT_TIME, record->time_ns);
    put_name(to + BOOTSTRAP_AT_CLUSTER, record->cluster);
    put_name(to + BOOTSTRAP_AT_MACHINE, record->machine);

    little_put32(to + RECORD_AT_CRC, storage_record_crc(to, bytes));
    return bytes;
}

int bootstrap_record_read(const uint8_t *at, uint32_t bytes, struct bootstrap_record *ret)
{
    if (bytes < BOOTSTRAP_HEADER_BYTES || little_get32(at) != BOOTSTRAP_MAGIC) return LOCKSTEP_ECORRUPT;
    if (little_get32(at + RECORD_AT_BYTES) != bytes) return LOCKSTEP_ECORRUPT;
    if (little_get32(at + RECORD_AT_CRC) != storage_record_crc(at, bytes)) return LOCKSTEP_ECORRUPT;
    if (!FORMAT_IS_READ(BOOTSTRAP, little_get32(at + RECORD_AT_VERSION))) return LOCKSTEP_EVERSION;

    struct bootstrap_record record = {.cluster_id = little_get64(at + BOOTSTRAP_AT_CLUSTER_ID),
                                      .time_ns = little_get64(at + BOOTSTRAP_AT_TIME)};
    if (!configuration_text_read(at + BOOTSTRAP_AT_CLUSTER, sizeof record.cluster, record.cluster))
        return LOCKSTEP_ECORRUPT;
    if (!configuration_text_read(at + BOOTSTRAP_AT_MACHINE, sizeof record.machine, record.machine))
        return LOCKSTEP_ECORRUPT;

    int rc = configuration_read(at + BOOTSTRAP_HEADER_BYTES, bytes - BOOTSTRAP_HEADER_BYTES, &record.configuration);
    if (rc == 0) *ret = record;
    return rc;
}

uint32_t bootstrap_record_unread_version(const uint8_t *at)
{
    if (!FORMAT_IS_READ(BOOTSTRAP, little_get32(at + RECORD_AT_VERSION))) return little_get32(at + RECORD_AT_VERSION);
    return configuration_unread_version(at + BOOTSTRAP_HEADER_BYTES);
}

uint32_t identity_format_level(const struct identity *identity)
{
    return MAX(identity->bootstrap.configuration.format_level, identity->joined.configuration.format_level);
}

/* Encode the identity, and return its size in bytes. */
static size_t identity_write(const struct identity *identity, uint8_t to[RECORD_FILE_BYTES_MAX])
{
    uint32_t bootstrap_bytes = 0, joined_bytes = 0;
    if (identity->state != IDENTITY_FRESH)
        bootstrap_bytes = bootstrap_record_write(&identity->bootstrap, to + IDENTITY_HEADER_BYTES);
    if (identity->state == IDENTITY_COMPLETE && identity->joined.index != 0)
        joined_bytes =
            configuration_write(&identity->joined.configuration, to + IDENTITY_HEADER_BYTES + bootstrap_bytes);

    uint32_t bytes = IDENTITY_HEADER_BYTES + bootstrap_bytes + joined_bytes;
    memset(to, 0, IDENTITY_HEADER_BYTES);
    little_put32(to, IDENTITY_MAGIC);
    little_put32(to + RECORD_AT_VERSION, FORMAT_WRITTEN(STORAGE, identity_format_level(identity)));
    little_put32(to + RECORD_AT_BYTES, bytes);
    little_put64(to + IDENTITY_AT_MEMBER_ID, identity->member_id);
    little_put32(to + IDENTITY_AT_STATE, identity->state);
    little_put32(to + IDENTITY_AT_BOOTSTRAP_BYTES, bootstrap_bytes);
    put_name(to + IDENTITY_AT_NAME, identity->name);
    little_put64(to + IDENTITY_AT_JOINED_INDEX, joined_bytes != 0 ? identity->joined.index : 0);
    little_put32(to + IDENTITY_AT_JOINED_BYTES, joined_bytes);
    little_put32(to + IDENTITY_AT_FLAGS, identity->has_heard ? HAS_HEARD : 0);

    little_put32(to + RECORD_AT_CRC, storage_record_crc(to, bytes));
    return bytes;
}

/* Atomically replace the file `identity` with two copies of this record. */
static int identity_replace(struct identity_directory *directory, const struct identity *identity)
{
    uint8_t bytes[RECORD_FILE_BYTES_MAX];
    size_t count = identity_write(identity, bytes);
    int rc = record_file_replace(directory->disk, directory->path, "identity", bytes, count, 2);
    if (rc == 0) directory->state = identity->state;
    return rc;
}

/* Decode and validate one copy of the record. Returns ECORRUPT or EVERSION without changing *ret. */
static int identity_read(const uint8_t *at, size_t capacity, struct identity *ret)
{
    if (capacity < IDENTITY_HEADER_BYTES || little_get32(at) != IDENTITY_MAGIC) return LOCKSTEP_ECORRUPT;
    uint32_t bytes = little_get32(at + RECORD_AT_BYTES);
    if (bytes < IDENTITY_HEADER_BYTES || bytes > capacity) return LOCKSTEP_ECORRUPT;
    if (little_get32(at + RECORD_AT_CRC) != storage_record_crc(at, bytes)) return LOCKSTEP_ECORRUPT;
    if (!FORMAT_IS_READ(STORAGE, little_get32(at + RECORD_AT_VERSION))) return LOCKSTEP_EVERSION;

    struct identity identity = {.member_id = little_get64(at + IDENTITY_AT_MEMBER_ID)};
    uint32_t state = little_get32(at + IDENTITY_AT_STATE);
    uint32_t bootstrap_bytes = little_get32(at + IDENTITY_AT_BOOTSTRAP_BYTES);
    uint32_t joined_bytes = little_get32(at + IDENTITY_AT_JOINED_BYTES);
    uint32_t flags = little_get32(at + IDENTITY_AT_FLAGS);
    uint32_t known_flags = state == IDENTITY_COMPLETE ? 0 : HAS_HEARD;
    if (state > IDENTITY_COMPLETE || (flags & ~known_flags) != 0) return LOCKSTEP_ECORRUPT;
    if ((uint64_t)bootstrap_bytes + joined_bytes != bytes - IDENTITY_HEADER_BYTES) return LOCKSTEP_ECORRUPT;

    /* The optional parts must match the state: only a fresh identity lacks the bootstrap record, and only a complete
     * one can have joined. */
    identity.joined.index = little_get64(at + IDENTITY_AT_JOINED_INDEX);
    if ((identity.joined.index != 0) != (joined_bytes != 0)) return LOCKSTEP_ECORRUPT;
    if (joined_bytes != 0 && state != IDENTITY_COMPLETE) return LOCKSTEP_ECORRUPT;
    if (identity.member_id == 0 || (state == IDENTITY_FRESH) != (bootstrap_bytes == 0)) return LOCKSTEP_ECORRUPT;

    identity.state = (enum identity_state)state;
    identity.has_heard = (flags & HAS_HEARD) != 0;
    int rc =
        configuration_text_read(at + IDENTITY_AT_NAME, sizeof identity.name, identity.name) ? 0 : LOCKSTEP_ECORRUPT;
    if (rc == 0 && bootstrap_bytes != 0)
        rc = bootstrap_record_read(at + IDENTITY_HEADER_BYTES, bootstrap_bytes, &identity.bootstrap);
    if (rc == 0 && joined_bytes != 0)
        rc = configuration_read(at + IDENTITY_HEADER_BYTES + bootstrap_bytes, joined_bytes,
                                &identity.joined.configuration);

    if (rc == 0) *ret = identity;
    return rc;
}

/* The parsed file `identity`. */
struct identity_parsed {
    struct identity *identity;
    uint32_t version; /* with EVERSION: of the part that this build cannot read */
};

/* After EVERSION: the version of the first part that this build cannot read. */
static uint32_t identity_unread_version(const uint8_t *at)
{
    if (!FORMAT_IS_READ(STORAGE, little_get32(at + RECORD_AT_VERSION))) return little_get32(at + RECORD_AT_VERSION);

    const uint32_t version = bootstrap_record_unread_version(at + IDENTITY_HEADER_BYTES);
    if (version != 0) return version;

    uint32_t bootstrap_bytes = little_get32(at + IDENTITY_AT_BOOTSTRAP_BYTES);
    return configuration_unread_version(at + IDENTITY_HEADER_BYTES + bootstrap_bytes);
}

static int identity_parse(void *context, const uint8_t *at, size_t capacity)
{
    struct identity_parsed *parsed = context;
    int rc = identity_read(at, capacity, parsed->identity);
    if (rc == LOCKSTEP_EVERSION) parsed->version = identity_unread_version(at);
    return rc;
}

/* Check that the directory has no other file of a node. EEXIST: *ret_name is the first such file; EIO, EINVAL. */
static int others_absent(const struct identity_directory *directory, const char **ret_name, char *why,
                         size_t why_capacity)
{
    static const char *const others[] = {"boot", "journal", "data.mdb"};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++) {
        *ret_name = others[i];
        int rc = storage_file_absent(directory->disk, directory->path, others[i]);
        if (rc == LOCKSTEP_EEXIST) return rc;
        if (rc != 0)
            return text_fail(rc, why, why_capacity, "data directory %s: cannot check for %s: %s; %s", directory->path,
                             others[i], lockstep_error_text(rc), ADVICE_DISK);
    }
    return 0;
}

/* Check that a directory without an identity file is really new. If it has other files of a node, the identity was
 * lost or a restore was interrupted, and a new member id must not be attached to that log. */
static int identity_check_new(const struct identity_directory *directory, char *why, size_t why_capacity)
{
    const char *other = NULL;
    int rc = others_absent(directory, &other, why, why_capacity);
    if (rc == LOCKSTEP_EEXIST)
        return text_fail(
            LOCKSTEP_ECORRUPT, why, why_capacity,
            "data directory %s: the file 'identity' is missing but '%s' exists: acknowledged data may be lost; %s",
            directory->path, other, ADVICE_LOST);
    return rc;
}

static int identity_check_name(const struct identity_directory *directory, const struct identity *identity,
                               const char *name, char *why, size_t why_capacity)
{
    if (strcmp(identity->name, name) == 0) return 0;
    return text_fail(LOCKSTEP_EFOREIGN, why, why_capacity,
                     "data directory %s: belongs to node '%s', but this is node '%s'; start with --node %s, or specify "
                     "another directory",
                     directory->path, identity->name, name, identity->name);
}

/* Read the file `identity`.
 * ret_alike  false: one of the file's two copies is corrupt
 * ENOTFOUND: there is no such file; `why` is not set. */
static int identity_load(struct identity_directory *directory, struct identity *ret, bool *ret_alike, char *why,
                         size_t why_capacity)
{
    struct identity_parsed parsed = {.identity = ret};
    int rc = record_file_read(directory->disk, directory->path, "identity", identity_parse, &parsed, ret_alike);

    switch (rc) {
    case 0:
    case LOCKSTEP_ENOTFOUND: return rc;
    case LOCKSTEP_EVERSION:
        return text_fail(rc, why, why_capacity, "data directory %s: its file 'identity' %s", directory->path,
                         format_refusal(parsed.version).text);
    case LOCKSTEP_ECORRUPT:
        return text_fail(rc, why, why_capacity, "data directory %s: both copies in its file 'identity' are corrupt; %s",
                         directory->path, ADVICE_LOST);
    default:
        return text_fail(rc, why, why_capacity,
                         "data directory %s: cannot read its identity: %s; check the disk and its permissions",
                         directory->path, lockstep_error_text(rc));
    }
}

/* Read the identity of the node with this name; create the identity if there is none. */
static int identity_load_or_create(struct identity_directory *directory, const char *name, uint64_t random_id,
                                   struct identity *ret, char *why, size_t why_capacity)
{
    struct identity identity;
    bool alike;
    int rc = identity_load(directory, &identity, &alike, why, why_capacity);
    if (rc == LOCKSTEP_ENOTFOUND) {
        rc = identity_check_new(directory, why, why_capacity);
        if (rc != 0) return rc;

        /* The directory may have just been created. Flush its name too, or a crash could lose the directory and with
         * it a member id that others have already seen (I1). */
        identity = (struct identity){.member_id = random_id, .state = IDENTITY_FRESH};
        memcpy(identity.name, name, strlen(name) + 1);
        rc = storage_name_flush(directory->disk, directory->path);
        if (rc == 0) rc = identity_store(directory, &identity);
    } else {
        if (rc == 0) rc = identity_check_name(directory, &identity, name, why, why_capacity);
        if (rc != 0) return rc;
        directory->state = identity.state;

        /* Repair a corrupt copy while the other copy is good. */
        if (!alike) rc = identity_replace(directory, &identity);
        if (rc == LOCKSTEP_ENOSPC) rc = 0; /* the next start tries again */
    }

    if (rc != 0)
        return text_fail(rc, why, why_capacity, "data directory %s: cannot store its identity: %s; %s", directory->path,
                         lockstep_error_text(rc), ADVICE_DISK);

    *ret = identity;
    return 0;
}

/* Lock the directory through the file `lock`, opened with these flags. */
static int directory_lock(struct identity_directory *directory, int flags, char *why, size_t why_capacity)
{
    char path[STORAGE_PATH_BYTES_MAX];
    int rc = storage_path(path, directory->path, "lock");
    if (rc == 0) rc = directory->disk->open(directory->disk->context, path, flags | DISK_LOCK, &directory->lock);

    if (rc == LOCKSTEP_ELOCKED)
        snprintf(why, why_capacity,
                 "data directory %s: in use by another process, which holds its file 'lock'; stop that process first",
                 directory->path);
    else if (rc != 0)
        snprintf(why, why_capacity,
                 "data directory %s: cannot be locked: %s; check that it is a directory, and its permissions",
                 directory->path, lockstep_error_text(rc));
    return rc;
}

/* Allocate the handle. Does not touch the disk. The limit on the path leaves space for the names of the files. */
static int directory_allocate(const struct disk *disk, const char *path, struct identity_directory **ret, char *why,
                              size_t why_capacity)
{
    if (strlen(path) > STORAGE_PATH_BYTES_MAX / 2)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "data directory: its path is longer than %d bytes; choose a shorter one",
                         STORAGE_PATH_BYTES_MAX / 2);

    struct identity_directory *directory = calloc(1, sizeof *directory);
    if (directory == NULL)
        return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "data directory %s: out of memory; free some memory",
                         path);

    directory->disk = disk;
    memcpy(directory->path, path, strlen(path) + 1);
    *ret = directory;
    return 0;
}

/* Create the directory if it is missing, and lock it. */
static int directory_take(struct identity_directory *directory, char *why, size_t why_capacity)
{
    int rc = directory->disk->make_directory(directory->disk->context, directory->path);
    if (rc == 0) return directory_lock(directory, DISK_CREATE, why, why_capacity);
    return text_fail(rc, why, why_capacity,
                     "data directory %s: cannot be created: %s; check that the parent directory exists and is writable",
                     directory->path, lockstep_error_text(rc));
}

int identity_open(const struct disk *disk, const char *path, const char *name, uint64_t random_id,
                  struct identity_directory **ret, struct identity *ret_identity, char *why, size_t why_capacity)
{
    lk_assert(random_id != 0);
    size_t name_bytes = strlen(name);
    if (name_bytes == 0 || name_bytes >= IDENTITY_NAME_BYTES_MAX)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "node name '%s': must have 1 to %d bytes; choose another",
                         name, IDENTITY_NAME_BYTES_MAX - 1);

    struct identity_directory *directory;
    int rc = directory_allocate(disk, path, &directory, why, why_capacity);
    if (rc != 0) return rc;

    rc = directory_take(directory, why, why_capacity);
    if (rc == 0) rc = identity_load_or_create(directory, name, random_id, ret_identity, why, why_capacity);

    if (rc == 0)
        *ret = directory;
    else
        identity_close(directory);
    return rc;
}

/* Whether a node was started in this directory, but has neither joined a cluster nor begun to bootstrap one. Such a
 * node has no votes and no log (I2). */
static bool directory_never_joined(struct identity_directory *directory)
{
    struct identity identity;
    const char *other;
    bool alike;
    char why[1];
    return identity_load(directory, &identity, &alike, why, sizeof why) == 0 && identity.state == IDENTITY_FRESH &&
           others_absent(directory, &other, why, sizeof why) == 0;
}

/* Flush the directory's name, and check that the directory has no file of a node. */
static int directory_check_unused(struct identity_directory *directory, char *why, size_t why_capacity)
{
    const char *other = "identity";
    int rc = storage_name_flush(directory->disk, directory->path);
    if (rc == 0) rc = storage_file_absent(directory->disk, directory->path, other);
    if (rc != 0 && rc != LOCKSTEP_EEXIST)
        return text_fail(rc, why, why_capacity, "data directory %s: cannot be accessed: %s; check its permissions",
                         directory->path, lockstep_error_text(rc));

    if (rc == 0) rc = others_absent(directory, &other, why, why_capacity);
    if (rc == LOCKSTEP_EEXIST && directory_never_joined(directory))
        snprintf(why, why_capacity,
                 "data directory %s: a node was started here, but it never joined a cluster and has no data; nothing "
                 "was changed: delete %s/identity, and repeat the command",
                 directory->path, directory->path);
    else if (rc == LOCKSTEP_EEXIST)
        snprintf(why, why_capacity,
                 "data directory %s: already contains a node's files ('%s'); nothing was changed: specify an empty or "
                 "new directory",
                 directory->path, other);
    return rc;
}

int identity_claim(const struct disk *disk, const char *path, struct identity_directory **ret, char *why,
                   size_t why_capacity)
{
    struct identity_directory *directory;
    int rc = directory_allocate(disk, path, &directory, why, why_capacity);
    if (rc != 0) return rc;

    rc = directory_take(directory, why, why_capacity);
    if (rc == 0) rc = directory_check_unused(directory, why, why_capacity);

    if (rc == 0)
        *ret = directory;
    else
        identity_close(directory);
    return rc;
}

int identity_look(const struct disk *disk, const char *path, struct identity_directory **ret,
                  struct identity *ret_identity, char *why, size_t why_capacity)
{
    struct identity_directory *directory;
    bool alike;
    *ret = NULL;
    int rc = directory_allocate(disk, path, &directory, why, why_capacity);
    if (rc != 0) return rc;

    rc = directory_lock(directory, DISK_READ_ONLY, why, why_capacity);
    if (rc == LOCKSTEP_ENOTFOUND) rc = 0; /* a copy of a directory without the file `lock`: no node runs there */
    if (rc == 0) rc = identity_load(directory, ret_identity, &alike, why, why_capacity);
    if (rc == LOCKSTEP_ENOTFOUND)
        snprintf(why, why_capacity,
                 "data directory %s: holds no file 'identity': no node was ever started there; specify the directory "
                 "set as 'data' in the node's configuration",
                 path);

    /* With an unreadable identity this is still a data directory, and the caller can inspect the other files. */
    bool is_data_directory = rc == 0 || rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EVERSION || rc == LOCKSTEP_EIO;
    if (!is_data_directory) identity_close(directory);
    *ret = is_data_directory ? directory : NULL;
    return rc;
}

int identity_peek(const struct disk *disk, const char *path, const char *name, struct identity *ret, char *why,
                  size_t why_capacity)
{
    struct identity_directory *directory;
    bool alike;
    int rc = directory_allocate(disk, path, &directory, why, why_capacity);
    if (rc != 0) return rc;

    *ret = (struct identity){.state = IDENTITY_FRESH};
    rc = identity_load(directory, ret, &alike, why, why_capacity);
    if (rc == 0) rc = identity_check_name(directory, ret, name, why, why_capacity);
    if (rc == LOCKSTEP_ENOTFOUND) rc = identity_check_new(directory, why, why_capacity);
    free(directory);
    return rc;
}

void identity_close(struct identity_directory *directory)
{
    if (directory == NULL) return;
    directory->disk->close(directory->lock);
    free(directory);
}

int identity_store(struct identity_directory *directory, const struct identity *identity)
{
    lk_assert(directory->state != IDENTITY_COMPLETE);
    return identity_replace(directory, identity);
}
