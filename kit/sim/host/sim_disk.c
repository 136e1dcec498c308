/* SPDX-License-Identifier: Apache-2.0 */
/* sim_disk.c - see sim_disk.h.
 *
 * Every file exists twice: `now` is the page cache, which reads and writes use, and `medium` is the data that would
 * survive a power cut. A flush copies the dirty sectors to the medium. Directory entries are kept in the same way,
 * with a list of the changes that are not durable yet.
 *
 * Each operation that changes the disk first calls sim_disk_operation(), which gives two answers: whether the
 * operation takes effect (`happened`), and whether the power is still on afterwards (`alive`). A caller can thus get
 * EIO for a write that did reach the disk. */
#include "kit/sim/host/sim_disk.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/random.h"
#include "lockstep/errors.h"

enum { SECTOR_BYTES = 512, PATH_BYTES = 4096 };

/* How a cached sector relates to the medium. */
enum sector_state {
    SECTOR_CLEAN = 0,
    SECTOR_DIRTY = 1, /* written since the last flush */
    SECTOR_STALE = 2, /* a flush failed: the cache differs from the medium, and no flush will write the sector */
};

/* A file's content, independent of the file's names. */
struct inode {
    struct inode *next;    /* lists all inodes of the disk, for freeing */
    uint8_t *now, *medium; /* the page cache, and the durable contents */
    uint8_t *dirty;        /* one byte a sector: enum sector_state */
    uint64_t allocated;    /* capacity of `now` and `medium`; bytes past the sizes are zero */
    uint64_t bytes, medium_bytes;
    uint64_t dirty_from, dirty_to; /* sectors outside are clean */
    uint64_t reserved;             /* bytes of the disk that are this file's, written or not */
    bool locked;
};

/* A directory entry, or a change of an entry: inode NULL = removed. Changes stay in a list until flushed. */
struct name {
    char path[PATH_BYTES];
    struct inode *inode;
    bool directory;
};

struct names {
    struct name *list;
    size_t count, allocated;
};

struct disk_file {
    struct sim_disk *sim;
    struct inode *inode;
    bool read_only, locks;
};

struct sim_disk {
    struct disk disk;
    struct random random;
    struct inode *inodes;
    struct names now, medium, changes; /* medium + changes, in order = now */
    bool powered;
    uint64_t power_cuts; /* counts the cuts after which the host started again */
    bool killed;         /* only the process died, so cached writes stay */
    bool lies, cannot_reserve;
    enum sim_disk_full_at full_at;
    uint64_t operations, flush_operations; /* all changing operations so far, and the flushes among them */
    uint64_t cut_at;                       /* the value of `operations` at which the power fails */
    uint64_t flushes, fail_flush_at;       /* flushes of files so far, and the first that fails */
    uint64_t capacity;                     /* in bytes; UINT64_MAX = unlimited */
    struct sim_disk_usage usage;
    struct sim_disk_watch watch;
};

static struct name *names_find(struct names *names, const char *path)
{
    for (size_t i = 0; i < names->count; i++)
        if (strcmp(names->list[i].path, path) == 0) return &names->list[i];
    return NULL;
}

static void names_add(struct names *names, const char *path, struct inode *inode, bool directory)
{
    if (names->count == names->allocated) {
        names->allocated = names->allocated == 0 ? 16 : 2 * names->allocated;
        names->list = realloc(names->list, names->allocated * sizeof *names->list);
        lk_assert(names->list != NULL);
    }

    struct name *name = &names->list[names->count++];
    snprintf(name->path, sizeof name->path, "%s", path);
    name->inode = inode;
    name->directory = directory;
}

static void names_remove(struct names *names, size_t i)
{
    memmove(&names->list[i], &names->list[i + 1], (names->count - i - 1) * sizeof *names->list);
    names->count--;
}

/* Create or replace a directory entry. A NULL inode removes the entry, unless the entry is a directory. */
static void names_set(struct names *names, const char *path, struct inode *inode, bool directory)
{
    struct name *name = names_find(names, path);
    if (name != NULL && inode == NULL && !directory)
        names_remove(names, (size_t)(name - names->list));
    else if (name != NULL)
        name->inode = inode;
    else if (inode != NULL || directory)
        names_add(names, path, inode, directory);
}

/* Change a directory entry. The change is visible immediately, and durable after the next flush of a directory. */
static void name_change(struct sim_disk *sim, const char *path, struct inode *inode, bool directory)
{
    names_set(&sim->now, path, inode, directory);
    names_add(&sim->changes, path, inode, directory);
}

static void disk_notify_watch(struct sim_disk *sim, enum sim_disk_operation_kind kind, uint64_t offset, uint64_t bytes)
{
    if (sim->watch.operation != NULL) sim->watch.operation(sim->watch.context, kind, offset, bytes);
}

struct sim_disk_usage *sim_disk_usage(struct sim_disk *sim)
{
    return &sim->usage;
}

bool sim_disk_operation(struct sim_disk *sim, bool *ret_happened)
{
    *ret_happened = false;
    if (!sim->powered) return false;

    if (sim->operations++ != sim->cut_at) {
        *ret_happened = true;
        return true;
    }

    /* The power fails during this operation, which may or may not take effect. */
    *ret_happened = random_chance(&sim->random, 1, 2);
    return false;
}

/* Finish a changing operation. Unless `alive`, cut the power and return EIO. */
static int disk_operation_end(struct sim_disk *sim, bool alive)
{
    if (alive) return 0;
    if (sim->powered) sim_disk_power_cut(sim);
    return LOCKSTEP_EIO;
}

static void inode_reserve(struct inode *inode, uint64_t bytes)
{
    if (bytes <= inode->allocated) return;

    uint64_t allocated = inode->allocated == 0 ? 4096 : inode->allocated;
    while (allocated < bytes) allocated *= 2;

    inode->now = realloc(inode->now, allocated);
    inode->medium = realloc(inode->medium, allocated);
    inode->dirty = realloc(inode->dirty, allocated / SECTOR_BYTES);
    lk_assert(inode->now != NULL && inode->medium != NULL && inode->dirty != NULL);

    memset(inode->now + inode->allocated, 0, allocated - inode->allocated);
    memset(inode->medium + inode->allocated, 0, allocated - inode->allocated);
    memset(inode->dirty + inode->allocated / SECTOR_BYTES, 0, (allocated - inode->allocated) / SECTOR_BYTES);
    inode->allocated = allocated;
}

/* Sectors first..last differ from the medium. */
static void inode_mark(struct inode *inode, uint64_t first, uint64_t last)
{
    memset(inode->dirty + first, SECTOR_DIRTY, last - first + 1);
    if (inode->dirty_from == inode->dirty_to) inode->dirty_from = inode->dirty_to = first;
    if (first < inode->dirty_from) inode->dirty_from = first;
    if (last + 1 > inode->dirty_to) inode->dirty_to = last + 1;
}

static int disk_open(void *context, const char *path, int flags, struct disk_file **ret)
{
    struct sim_disk *sim = context;
    bool happened;
    if (!sim->powered) return LOCKSTEP_EIO;

    struct name *name = names_find(&sim->now, path);
    if (name != NULL && name->directory) return LOCKSTEP_EINVAL;
    if (name != NULL && (flags & DISK_CREATE) && (flags & DISK_EXCLUSIVE)) return LOCKSTEP_EEXIST;
    if (name == NULL && !(flags & DISK_CREATE)) return LOCKSTEP_ENOTFOUND;
    if (name != NULL && (flags & DISK_LOCK) && name->inode->locked) return LOCKSTEP_ELOCKED;

    struct inode *inode = name != NULL ? name->inode : NULL;
    if (inode == NULL) {
        bool alive = sim_disk_operation(sim, &happened);
        if (happened) {
            inode = calloc(1, sizeof *inode);
            lk_assert(inode != NULL);
            inode->next = sim->inodes;
            sim->inodes = inode;
            inode_reserve(inode, 1);
            name_change(sim, path, inode, false);
        }
        int rc = disk_operation_end(sim, alive);
        if (rc != 0) return rc;
    }

    struct disk_file *file = calloc(1, sizeof *file);
    lk_assert(file != NULL);
    *file =
        (struct disk_file){.sim = sim, .inode = inode, .read_only = flags & DISK_READ_ONLY, .locks = flags & DISK_LOCK};
    if (file->locks) inode->locked = true;
    *ret = file;
    return 0;
}

static void disk_close(struct disk_file *file)
{
    if (file == NULL) return;
    if (file->locks) file->inode->locked = false;
    free(file);
}

static int disk_size(struct disk_file *file, uint64_t *ret)
{
    if (!file->sim->powered) return LOCKSTEP_EIO;
    *ret = file->inode->bytes;
    return 0;
}

static int disk_pread(struct disk_file *file, void *to, size_t bytes, uint64_t offset, size_t *ret_bytes)
{
    const struct inode *inode = file->inode;
    if (!file->sim->powered) return LOCKSTEP_EIO;

    *ret_bytes = 0;
    if (offset >= inode->bytes) return 0;
    *ret_bytes = bytes < inode->bytes - offset ? bytes : (size_t)(inode->bytes - offset);
    memcpy(to, inode->now + offset, *ret_bytes);
    file->sim->usage.read_bytes += *ret_bytes;
    return 0;
}

static uint64_t taken_bytes(const struct inode *inode)
{
    return inode->bytes > inode->reserved ? inode->bytes : inode->reserved;
}

static uint64_t disk_count_used_bytes(const struct sim_disk *sim)
{
    uint64_t used = 0;
    for (size_t i = 0; i < sim->now.count; i++)
        if (sim->now.list[i].inode != NULL) used += taken_bytes(sim->now.list[i].inode);
    return used;
}

/* Whether the disk has space for the file to grow to `end` bytes. */
static bool disk_may_take(const struct disk_file *file, uint64_t end)
{
    const struct sim_disk *sim = file->sim;
    uint64_t taken = taken_bytes(file->inode);
    if (!sim->powered || end <= taken || sim->capacity == UINT64_MAX) return true;
    return disk_count_used_bytes(sim) + (end - taken) <= sim->capacity;
}

static int disk_pwritev(struct disk_file *file, const struct iovec *parts, int count, uint64_t offset)
{
    struct sim_disk *sim = file->sim;
    struct inode *inode = file->inode;
    uint64_t bytes = 0;
    bool happened;
    lk_assert(!file->read_only);

    for (int i = 0; i < count; i++) bytes += parts[i].iov_len;
    if (!disk_may_take(file, offset + bytes)) return LOCKSTEP_ENOSPC;

    bool alive = sim_disk_operation(sim, &happened);
    if (happened && bytes > 0) {
        inode_reserve(inode, offset + bytes);
        uint64_t at = offset;
        for (int i = 0; i < count; i++) {
            if (parts[i].iov_len > 0) memcpy(inode->now + at, parts[i].iov_base, parts[i].iov_len);
            at += parts[i].iov_len;
        }
        if (at > inode->bytes) inode->bytes = at;
        inode_mark(inode, offset / SECTOR_BYTES, (at - 1) / SECTOR_BYTES);
    }

    sim->usage.written_bytes += bytes;
    disk_notify_watch(sim, SIM_DISK_WRITE, offset, bytes);
    return disk_operation_end(sim, alive);
}

static void inode_flush(struct inode *inode)
{
    bool stale = false;
    for (uint64_t sector = inode->dirty_from; sector < inode->dirty_to; sector++) {
        if (inode->dirty[sector] == SECTOR_STALE) stale = true;
        if (inode->dirty[sector] != SECTOR_DIRTY) continue;
        memcpy(inode->medium + sector * SECTOR_BYTES, inode->now + sector * SECTOR_BYTES, SECTOR_BYTES);
        inode->dirty[sector] = SECTOR_CLEAN;
    }

    /* Stale sectors stay in the range, so that a power cut or a dropped cache still finds them. */
    if (!stale) inode->dirty_from = inode->dirty_to = 0;
    inode->medium_bytes = inode->bytes;
}

/* As on Linux, some pages reach the medium. The other pages count as clean and are never written again. */
static void inode_flush_failed(struct sim_disk *sim, struct inode *inode)
{
    for (uint64_t sector = inode->dirty_from; sector < inode->dirty_to; sector++) {
        if (inode->dirty[sector] != SECTOR_DIRTY) continue;
        if (random_chance(&sim->random, 1, 2)) {
            memcpy(inode->medium + sector * SECTOR_BYTES, inode->now + sector * SECTOR_BYTES, SECTOR_BYTES);
            inode->dirty[sector] = SECTOR_CLEAN;
        } else {
            inode->dirty[sector] = SECTOR_STALE;
        }
    }
}

/* Whether this operation must fail with ENOSPC. The fault happens only once. */
static bool disk_take_full_fault(struct sim_disk *sim, enum sim_disk_full_at at)
{
    if (!sim->powered || sim->full_at != at) return false;
    sim->full_at = SIM_DISK_FULL_NOWHERE;
    return true;
}

static int disk_flush(struct disk_file *file, bool metadata)
{
    struct sim_disk *sim = file->sim;
    bool happened;
    (void)metadata; /* fdatasync also writes a changed size, because reads need the size */

    if (disk_take_full_fault(sim, SIM_DISK_FULL_AT_FLUSH)) {
        inode_flush_failed(sim, file->inode);
        return LOCKSTEP_ENOSPC;
    }

    if (sim->powered && sim->flushes++ >= sim->fail_flush_at) {
        disk_notify_watch(sim, SIM_DISK_FLUSH_FAILED, 0, 0);
        inode_flush_failed(sim, file->inode);
        return LOCKSTEP_EIO;
    }

    bool alive = sim_disk_operation(sim, &happened);
    sim->flush_operations += sim->powered;
    if (happened && !sim->lies) inode_flush(file->inode);
    sim->usage.flushes++;
    disk_notify_watch(sim, SIM_DISK_FLUSH, 0, 0);
    return disk_operation_end(sim, alive);
}

/* A write past the page cache may still sit in the disk's own cache, so a power cut treats it like any other write. */
static void disk_bypass_cache(struct disk_file *file)
{
    (void)file;
}

/* Drop only clean pages. Dirty sectors stay. Sectors that a failed flush has left are read from the medium again. */
static int disk_drop_cache(struct disk_file *file)
{
    struct inode *inode = file->inode;
    if (!file->sim->powered) return LOCKSTEP_EIO;

    for (uint64_t sector = inode->dirty_from; sector < inode->dirty_to; sector++) {
        if (inode->dirty[sector] != SECTOR_STALE) continue;
        memcpy(inode->now + sector * SECTOR_BYTES, inode->medium + sector * SECTOR_BYTES, SECTOR_BYTES);
        inode->dirty[sector] = SECTOR_CLEAN;
    }
    return 0;
}

static int disk_reserve(struct disk_file *file, uint64_t bytes)
{
    if (!file->sim->powered) return LOCKSTEP_EIO;
    if (file->sim->cannot_reserve || bytes <= file->inode->reserved) return 0;
    if (!disk_may_take(file, bytes)) return LOCKSTEP_ENOSPC;
    file->inode->reserved = bytes;
    return 0;
}

/* An inode's memory lives as long as the disk, and moves only when the file grows. */
static int disk_map(struct disk_file *file, uint64_t bytes, const void **ret)
{
    if (!file->sim->powered) return LOCKSTEP_EIO;

    lk_assert(bytes <= file->inode->bytes);
    *ret = file->inode->now;
    return 0;
}

static void disk_ignore_mapping(const void *mapped, uint64_t bytes)
{
    (void)mapped;
    (void)bytes;
}

static int disk_rename(void *context, const char *from, const char *to)
{
    struct sim_disk *sim = context;
    bool happened;
    struct name *name = names_find(&sim->now, from);
    if (sim->powered && name == NULL) return LOCKSTEP_ENOTFOUND;
    if (disk_take_full_fault(sim, SIM_DISK_FULL_AT_RENAME)) return LOCKSTEP_ENOSPC;

    bool alive = sim_disk_operation(sim, &happened);
    if (happened) {
        struct inode *inode = name->inode;
        /* Record the new name first, so that the file has at least one name after any power cut. */
        name_change(sim, to, inode, false);
        names_set(&sim->now, from, NULL, false);
        names_add(&sim->changes, from, NULL, false);
    }
    return disk_operation_end(sim, alive);
}

static int disk_unlink(void *context, const char *path)
{
    struct sim_disk *sim = context;
    bool happened;
    if (sim->powered && names_find(&sim->now, path) == NULL) return LOCKSTEP_ENOTFOUND;

    bool alive = sim_disk_operation(sim, &happened);
    if (happened) name_change(sim, path, NULL, false);
    return disk_operation_end(sim, alive);
}

static int disk_make_directory(void *context, const char *path)
{
    struct sim_disk *sim = context;
    bool happened;
    if (sim->powered && names_find(&sim->now, path) != NULL) return 0;

    bool alive = sim_disk_operation(sim, &happened);
    if (happened) name_change(sim, path, NULL, true);
    return disk_operation_end(sim, alive);
}

/* Every name change so far becomes durable: the disk has few directories, and one journal for their names. */
static int disk_flush_directory(void *context, const char *path)
{
    struct sim_disk *sim = context;
    bool happened;
    (void)path;
    if (disk_take_full_fault(sim, SIM_DISK_FULL_AT_NAMES)) return LOCKSTEP_ENOSPC;

    bool alive = sim_disk_operation(sim, &happened);
    sim->flush_operations += sim->powered;
    if (happened) {
        for (size_t i = 0; i < sim->changes.count; i++) {
            const struct name *change = &sim->changes.list[i];
            names_set(&sim->medium, change->path, change->inode, change->directory);
        }
        sim->changes.count = 0;
    }
    return disk_operation_end(sim, alive);
}

static int disk_exists(void *context, const char *path, bool *ret)
{
    struct sim_disk *sim = context;
    if (!sim->powered) return LOCKSTEP_EIO;
    *ret = names_find(&sim->now, path) != NULL;
    return 0;
}

static int disk_list(void *context, const char *path, void (*each)(void *each_context, const char *name),
                     void *each_context)
{
    struct sim_disk *sim = context;
    size_t bytes = strlen(path);
    if (!sim->powered) return LOCKSTEP_EIO;
    if (sim_disk_bytes(sim, path, &(uint64_t){0}) != NULL) return LOCKSTEP_EINVAL;

    for (size_t i = 0; i < sim->now.count; i++) {
        const char *name = sim->now.list[i].path;
        if (strncmp(name, path, bytes) != 0 || name[bytes] != '/') continue;
        if (strchr(name + bytes + 1, '/') == NULL) each(each_context, name + bytes + 1);
    }
    return 0;
}

static int disk_host_boot(void *context, uint64_t *ret)
{
    const struct sim_disk *sim = context;
    *ret = 1 + sim->power_cuts;
    return 0;
}

static int disk_space_read(void *context, const char *path, uint64_t *ret_free_bytes, uint64_t *ret_size_bytes)
{
    const struct sim_disk *sim = context;
    (void)path;
    if (sim->capacity == UINT64_MAX) return LOCKSTEP_EINVAL;

    uint64_t used_bytes = disk_count_used_bytes(sim);
    *ret_size_bytes = sim->capacity > used_bytes ? sim->capacity : used_bytes;
    *ret_free_bytes = *ret_size_bytes - used_bytes;
    return 0;
}

static int disk_file_system(void *context, const char *path, char *ret, size_t allocated)
{
    (void)context;
    (void)path;
    snprintf(ret, allocated, "sim");
    return 0;
}

struct sim_disk *sim_disk_open(uint64_t seed)
{
    struct sim_disk *sim = calloc(1, sizeof *sim);
    lk_assert(sim != NULL);
    random_seed(&sim->random, seed);
    sim->powered = true;
    sim->cut_at = sim->fail_flush_at = sim->capacity = UINT64_MAX;

    sim->disk = (struct disk){
        .context = sim,
        .open = disk_open,
        .close = disk_close,
        .size = disk_size,
        .pread = disk_pread,
        .pwritev = disk_pwritev,
        .flush = disk_flush,
        .drop_cache = disk_drop_cache,
        .bypass_cache = disk_bypass_cache,
        .reserve = disk_reserve,
        .map = disk_map,
        .unmap = disk_ignore_mapping,
        .read_ahead = disk_ignore_mapping,
        .rename = disk_rename,
        .unlink = disk_unlink,
        .make_directory = disk_make_directory,
        .flush_directory = disk_flush_directory,
        .exists = disk_exists,
        .list = disk_list,
        .host_boot = disk_host_boot,
        .space = disk_space_read,
        .file_system = disk_file_system,
    };
    return sim;
}

static void inodes_free(struct sim_disk *sim)
{
    while (sim->inodes != NULL) {
        struct inode *inode = sim->inodes;
        sim->inodes = inode->next;
        free(inode->now);
        free(inode->medium);
        free(inode->dirty);
        free(inode);
    }
}

void sim_disk_close(struct sim_disk *sim)
{
    if (sim == NULL) return;
    inodes_free(sim);
    free(sim->now.list);
    free(sim->medium.list);
    free(sim->changes.list);
    free(sim);
}

const struct disk *sim_disk(struct sim_disk *sim)
{
    return &sim->disk;
}

void sim_disk_power_cut(struct sim_disk *sim)
{
    if (!sim->powered) return;
    sim->powered = false;

    for (struct inode *inode = sim->inodes; inode != NULL; inode = inode->next) {
        /* For each file, a power cut keeps all, some or none of the unflushed sectors, with equal chances. */
        enum { KEEPS_ALL, KEEPS_SOME, KEEPS_NONE, OUTCOMES };
        uint64_t outcome = random_below(&sim->random, OUTCOMES);
        for (uint64_t sector = inode->dirty_from; sector < inode->dirty_to; sector++) {
            if (inode->dirty[sector] == SECTOR_CLEAN) continue;
            bool reached = outcome == KEEPS_ALL || (outcome == KEEPS_SOME && random_chance(&sim->random, 1, 2));
            if (reached && inode->dirty[sector] == SECTOR_DIRTY)
                memcpy(inode->medium + sector * SECTOR_BYTES, inode->now + sector * SECTOR_BYTES, SECTOR_BYTES);
            else /* reset the cached sector now, so that power-on need not copy unchanged sectors */
                memcpy(inode->now + sector * SECTOR_BYTES, inode->medium + sector * SECTOR_BYTES, SECTOR_BYTES);
            inode->dirty[sector] = SECTOR_CLEAN;
        }
        inode->dirty_from = inode->dirty_to = 0;

        /* The new size survives independently of the data, so a file can end in zeros. */
        uint64_t end = inode->bytes > inode->medium_bytes ? inode->bytes : inode->medium_bytes;
        if (inode->bytes != inode->medium_bytes && random_chance(&sim->random, 1, 2))
            inode->medium_bytes = inode->bytes;
        memset(inode->medium + inode->medium_bytes, 0, end - inode->medium_bytes);
        memset(inode->now + inode->medium_bytes, 0, end - inode->medium_bytes);
        inode->bytes = inode->medium_bytes;
    }

    /* Directory changes are journalled in order, so a prefix of them survives. */
    size_t kept = sim->changes.count == 0 ? 0 : (size_t)random_below(&sim->random, sim->changes.count + 1);
    for (size_t i = 0; i < kept; i++) {
        const struct name *change = &sim->changes.list[i];
        names_set(&sim->medium, change->path, change->inode, change->directory);
    }
    sim->changes.count = 0;

    if (sim->watch.power_cut != NULL) sim->watch.power_cut(sim->watch.context);
}

void sim_disk_kill(struct sim_disk *sim)
{
    lk_assert(sim->powered);
    sim->powered = false;
    sim->killed = true;
}

void sim_disk_power_cut_after(struct sim_disk *sim, uint64_t operations)
{
    sim->cut_at = sim->operations + operations;
}

void sim_disk_power_on(struct sim_disk *sim)
{
    lk_assert(!sim->powered);
    sim->powered = true;
    sim->cut_at = sim->fail_flush_at = UINT64_MAX;

    for (struct inode *inode = sim->inodes; inode != NULL; inode = inode->next) lk_assert(!inode->locked);
    bool killed = sim->killed;
    sim->killed = false;
    if (killed) return;

    /* After a power cut, only the durable names remain. */
    sim->power_cuts++;
    sim->now.count = 0;
    for (size_t i = 0; i < sim->medium.count; i++) {
        const struct name *name = &sim->medium.list[i];
        names_add(&sim->now, name->path, name->inode, name->directory);
    }
}

bool sim_disk_powered(const struct sim_disk *sim)
{
    return sim->powered;
}

uint64_t sim_disk_operations(const struct sim_disk *sim)
{
    return sim->operations;
}

uint64_t sim_disk_writes(const struct sim_disk *sim)
{
    return sim->operations - sim->flush_operations;
}

void sim_disk_fail_flush_after(struct sim_disk *sim, uint64_t flushes)
{
    sim->fail_flush_at = flushes == UINT64_MAX ? UINT64_MAX : sim->flushes + flushes;
}

void sim_disk_lie(struct sim_disk *sim, bool lies)
{
    sim->lies = lies;
}

void sim_disk_watch_set(struct sim_disk *sim, const struct sim_disk_watch *watch)
{
    sim->watch = *watch;
}

void sim_disk_capacity(struct sim_disk *sim, uint64_t bytes)
{
    sim->capacity = bytes;
}

void sim_disk_full_at(struct sim_disk *sim, enum sim_disk_full_at at)
{
    sim->full_at = at;
}

void sim_disk_cannot_reserve(struct sim_disk *sim)
{
    sim->cannot_reserve = true;
}

uint8_t *sim_disk_bytes(struct sim_disk *sim, const char *path, uint64_t *ret_bytes)
{
    struct name *name = names_find(&sim->now, path);
    if (name == NULL || name->inode == NULL) return NULL;
    *ret_bytes = name->inode->bytes;
    return name->inode->now;
}

void sim_disk_truncate(struct sim_disk *sim, const char *path, uint64_t bytes)
{
    const struct name *name = names_find(&sim->now, path);
    lk_assert(name != NULL && name->inode != NULL);
    struct inode *inode = name->inode;
    lk_assert(bytes <= inode->bytes);

    memset(inode->now + bytes, 0, inode->allocated - bytes);
    memset(inode->medium + bytes, 0, inode->allocated - bytes);
    inode->bytes = bytes;
    if (inode->medium_bytes > bytes) inode->medium_bytes = bytes;
    if (inode->reserved > bytes) inode->reserved = bytes;
}

/* Copy the file or directory `from` of another disk to this disk, durably. */
static void disk_put_name(struct sim_disk *sim, const struct name *from)
{
    struct inode *inode = NULL;
    if (!from->directory) {
        inode = calloc(1, sizeof *inode);
        lk_assert(inode != NULL);
        inode->next = sim->inodes;
        sim->inodes = inode;
        inode_reserve(inode, from->inode->allocated);
        memcpy(inode->now, from->inode->now, from->inode->bytes);
        memcpy(inode->medium, from->inode->now, from->inode->bytes);
        inode->bytes = inode->medium_bytes = from->inode->bytes;
    }

    names_set(&sim->now, from->path, inode, from->directory);
    names_set(&sim->medium, from->path, inode, from->directory);
}

void sim_disk_put_back(struct sim_disk *sim, const struct sim_disk *copy, const char *path)
{
    for (const struct inode *inode = sim->inodes; inode != NULL; inode = inode->next) lk_assert(!inode->locked);

    if (path == NULL) {
        inodes_free(sim);
        sim->now.count = sim->medium.count = 0;
    } else { /* keep the existing names */
        for (size_t i = 0; i < sim->changes.count; i++) {
            const struct name *change = &sim->changes.list[i];
            names_set(&sim->medium, change->path, change->inode, change->directory);
        }
    }

    sim->changes.count = 0;
    for (size_t i = 0; i < copy->now.count; i++)
        if (path == NULL || strcmp(copy->now.list[i].path, path) == 0) disk_put_name(sim, &copy->now.list[i]);
}

struct sim_disk *sim_disk_copy(const struct sim_disk *sim)
{
    struct sim_disk *copy = sim_disk_open(0);
    sim_disk_put_back(copy, sim, NULL);
    return copy;
}
