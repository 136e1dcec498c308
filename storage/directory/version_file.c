/* SPDX-License-Identifier: Apache-2.0 */
/* version_file.c - stores the plugins (shared objects) of the state machine, and finds out which ones a log needs.
 *
 * Each command must be applied by the version that was active at its position. A log with upgrades therefore needs
 * several plugins. Each is named by the SHA-256 of its content, so a file can be verified by its name alone. */
#include "storage/directory/version_file.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <openssl/evp.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

struct version_path {
    char text[STORAGE_PATH_BYTES_MAX + 96];
};

static struct version_path version_path(const char *directory, const struct version_id *id, const char *ending)
{
    struct version_path path;
    snprintf(path.text, sizeof path.text, "%s/" VERSION_FOLDER "/%s.%s", directory, version_hex(id).text, ending);
    return path;
}

void version_needs_follow(struct version_needs *needs, const struct storage_configuration *next)
{
    const struct machine_record *record = &next->configuration.machine;
    if (needs->count == 0) needs->of[needs->count++] = (struct version_need){{needs->base + 1, 0}, record->active};
    if (runtime_is_too_old(&record->active.runtime)) needs->has_old_runtime = true;

    /* A cluster has reached a later level only with a runtime that still runs. */
    needs->has_doubtful_runtime |= runtime_may_be_too_old(&record->active.runtime);
    if (next->configuration.format_level > FORMAT_LEVEL_OLDEST) needs->has_doubtful_runtime = false;

    /* Every configuration repeats the newest machine change. Count a change only at the entry that made it. */
    const struct machine_change *change = &record->newest;
    if (next->index <= needs->base || change->index != next->index) return;

    if (change->at.index <= needs->base) needs->outdated = change->index;
    if (change->kind == MACHINE_CHANGE_SKIP) return;

    /* A change can take effect retroactively. Versions that would have begun at or after that point never apply a
     * command, and are not needed. */
    while (needs->count > 0 && log_point_compare(needs->of[needs->count - 1].from, change->at) >= 0) needs->count--;

    for (unsigned i = 0; i < needs->count; i++)
        if (version_same(&needs->of[i].version.id, &record->active.id)) return;
    if (needs->count < VERSION_FILES_MAX) needs->of[needs->count++] = (struct version_need){change->at, record->active};
}

const char *version_needs_too_old(const struct version_needs *needs, uint32_t format_level)
{
    if (format_level >= FORMAT_LEVEL_FIRST && format_level < FORMAT_LEVEL_OLDEST)
        return "is too old for this release (format level below 400); " FORMAT_MIGRATE;

    if (needs->has_old_runtime || needs->has_doubtful_runtime)
        return "needs a plugin whose runtime is older than 0.4; " FORMAT_MIGRATE;
    return NULL;
}

/* With EVP_sha256(), OpenSSL would look the algorithm up for each digest. */
static EVP_MD *version_sha256;

static void version_fetch_sha256(void)
{
    version_sha256 = EVP_MD_fetch(NULL, "SHA256", NULL);
}

struct version_id version_id_of(const void *bytes, size_t count)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, version_fetch_sha256);

    struct version_id id;
    int done = EVP_Digest(bytes, count, id.sha256, NULL, version_sha256, NULL);
    lk_assert(done == 1);
    return id;
}

static bool version_file_is_intact(const struct version_file *file)
{
    struct version_id found = version_id_of(file->bytes, file->count);
    return version_same(&found, &file->id);
}

int version_file_chunk(const struct disk *disk, const char *directory, const struct version_id *id, uint64_t offset,
                       void *to, size_t capacity, size_t *ret_count, uint64_t *ret_total)
{
    struct disk_file *file = NULL;
    int rc = disk->open(disk->context, version_path(directory, id, "so").text, DISK_READ_ONLY, &file);
    if (rc == 0) rc = disk->size(file, ret_total);

    *ret_count = 0;
    if (rc == 0 && capacity > 0 && offset < *ret_total) rc = disk->pread(file, to, capacity, offset, ret_count);
    disk->close(file);
    return rc;
}

int version_file_read(const struct disk *disk, const char *directory, const struct version_id *id,
                      struct version_file *ret)
{
    struct version_file file = {.id = *id};
    uint64_t total = 0;
    int rc = version_file_chunk(disk, directory, id, 0, NULL, 0, &file.count, &total); /* only the size */
    if (rc != 0) return rc;
    if (total == 0 || total > VERSION_FILE_BYTES_MAX) return LOCKSTEP_ECORRUPT;

    file.bytes = malloc(total);
    if (file.bytes == NULL) return LOCKSTEP_ENOMEM;
    rc = version_file_chunk(disk, directory, id, 0, file.bytes, total, &file.count, &total);
    if (rc == 0 && !version_file_is_intact(&file)) rc = LOCKSTEP_ECORRUPT;

    if (rc == 0)
        *ret = file;
    else
        free(file.bytes);
    return rc;
}

const char *version_file_problem(int error)
{
    switch (error) {
    case LOCKSTEP_ENOTFOUND: return "is missing";
    case LOCKSTEP_ECORRUPT: return "is corrupt";
    default: return "cannot be read";
    }
}

/* Write under a temporary name and then rename, so that a file with the final name is always complete. Tools that copy
 * a backup recognize an unfinished file by its ending (BK2). */
static int version_file_write(const struct disk *disk, const char *directory, const struct version_file *from)
{
    char unfinished[STORAGE_PATH_BYTES_MAX];
    struct disk_file *file = NULL;
    int rc = storage_path(unfinished, directory, VERSION_FOLDER "/unfinished.new");
    if (rc != 0) return rc;

    (void)disk->unlink(disk->context, unfinished); /* a crash may have left this file */
    rc = disk->open(disk->context, unfinished, DISK_CREATE | DISK_EXCLUSIVE, &file);
    if (rc == 0) rc = disk->pwritev(file, &(struct iovec){from->bytes, from->count}, 1, 0);
    if (rc == 0) rc = disk->flush(file, true);
    disk->close(file);

    if (rc == 0) rc = disk->rename(disk->context, unfinished, version_path(directory, &from->id, "so").text);
    if (rc != 0) (void)disk->unlink(disk->context, unfinished);
    return rc;
}

int version_file_store(const struct disk *disk, const char *directory, const struct version_file *file)
{
    char folder[STORAGE_PATH_BYTES_MAX];
    struct version_file stored = {.bytes = NULL};
    if (!version_file_is_intact(file)) return LOCKSTEP_ECORRUPT;

    int rc = storage_path(folder, directory, VERSION_FOLDER);
    if (rc == 0) rc = disk->make_directory(disk->context, folder);
    if (rc == 0 && version_file_read(disk, directory, &file->id, &stored) != 0)
        rc = version_file_write(disk, directory, file);
    free(stored.bytes);

    /* Flush even if an intact copy existed: the process that wrote the copy may have died before flushing. */
    if (rc == 0) rc = disk->flush_directory(disk->context, folder);
    if (rc == 0) rc = disk->flush_directory(disk->context, directory);
    return rc;
}

int version_file_remove(const struct disk *disk, const char *directory, const struct version_id *id)
{
    int rc = disk->unlink(disk->context, version_path(directory, id, "so").text);
    return rc == LOCKSTEP_ENOTFOUND ? 0 : rc;
}

static void version_list_add(void *context, const char *name)
{
    struct version_list *list = context;
    struct version_id id;
    const size_t digits = 2 * sizeof id.sha256;
    if (strspn(name, "0123456789abcdef") != digits || strcmp(name + digits, ".so") != 0) return;
    if (list->count < VERSION_FILES_MAX && text_parse_hex(name, digits, id.sha256)) list->ids[list->count++] = id;
}

int version_files_list(const struct disk *disk, const char *directory, struct version_list *ret)
{
    char folder[STORAGE_PATH_BYTES_MAX];
    ret->count = 0;
    int rc = storage_path(folder, directory, VERSION_FOLDER);
    if (rc == 0) rc = disk->list(disk->context, folder, version_list_add, ret);
    return rc == LOCKSTEP_ENOTFOUND ? 0 : rc;
}
