/* SPDX-License-Identifier: Apache-2.0 */
/* forget.c - see forget.h. */
#include "storage/directory/forget.h"

#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"
#include "storage/snapshot/file.h"

struct names {
    char list[16][SNAPSHOT_NAME_BYTES];
    size_t count;
};

static void note_snapshot(void *context, const char *name)
{
    struct names *names = context;
    raft_index index;
    if (names->count == sizeof names->list / sizeof names->list[0]) return; /* remove_snapshots() lists again */
    if (!snapshot_file_index(name, &index) && strcmp(name, SNAPSHOT_NAME_TAKEN) != 0 &&
        strcmp(name, SNAPSHOT_NAME_INCOMING) != 0)
        return;
    snprintf(names->list[names->count++], sizeof names->list[0], "%s", name);
}

static int remove_snapshots(const struct disk *disk, const char *path)
{
    for (;;) {
        struct names names = {.count = 0};
        int rc = disk->list(disk->context, path, note_snapshot, &names);
        for (size_t i = 0; i < names.count && rc == 0; i++) rc = snapshot_file_remove(disk, path, names.list[i]);
        if (rc != 0 || names.count == 0) return rc;
    }
}

static int remove_file(const struct disk *disk, const char *path, const char *name)
{
    char file[STORAGE_PATH_BYTES_MAX];
    int rc = storage_path(file, path, name);
    if (rc == 0) rc = disk->unlink(disk->context, file);
    return rc == LOCKSTEP_ENOTFOUND ? 0 : rc;
}

int storage_forget(const struct disk *disk, const struct kv *kv, const char *path, struct identity_directory *directory,
                   struct identity *identity, char *why, size_t why_capacity)
{
    static const char *const files[] = {"journal", "journal.new", "boot", "boot.new"};
    struct identity next = *identity;
    lk_assert(identity->has_old_files);
    next.has_old_files = false;
    int rc = remove_snapshots(disk, path);
    if (rc == 0) rc = kv->remove(kv->context, path);
    for (size_t i = 0; i < sizeof files / sizeof files[0] && rc == 0; i++) rc = remove_file(disk, path, files[i]);
    if (rc == 0) rc = disk->flush_directory(disk->context, path);
    if (rc == 0) rc = identity_renew(directory, &next);
    if (rc != 0) {
        snprintf(
            why, why_capacity,
            "data directory %s: the files of the member that was replaced here cannot be removed: %s; check the disk "
            "and its permissions, then start again",
            path, lockstep_error_text(rc));
        return rc;
    }
    *identity = next;
    return 0;
}
