/* SPDX-License-Identifier: Apache-2.0 */
/* libraries.c - see libraries.h.
 *
 * The sandbox must know a plugin's libraries before the plugin is loaded. Asking the dynamic linker, as ldd does, can
 * run code that the plugin names, so this file repeats the search. It does not rank the candidates for a name: the
 * dynamic linker makes that choice later, and finds all of them readable. */
#include "statemachine/runner/loader/libraries.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/slice.h"

enum { LIBRARIES_MAX = 1024 };

/* The plugin, or a library that it needs. */
struct object {
    struct version_file file;
    const struct object *parent; /* the first one that needs it; NULL for the plugin */
    char *path;                  /* NULL for the plugin, which is loaded from memory */
    dev_t device;
    ino_t inode;
};

struct search {
    struct version_file cache; /* of the directories in ld.so.conf */
    Dl_serinfo *directories;   /* LD_LIBRARY_PATH and the default directories; may be NULL */
    void (*found)(int fd, void *context);
    void *context;

    size_t count;
    struct object objects[1 + LIBRARIES_MAX];
};

/* --- files --- */

/* Map the file of an O_PATH descriptor. Anything but a regular file yields no bytes, and is never opened, because
 * opening a device or a FIFO has effects. */
static struct version_file library_map(int fd)
{
    struct stat about;
    if (fstat(fd, &about) != 0 || !S_ISREG(about.st_mode) || about.st_size == 0) return (struct version_file){};

    char path[32];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    const int readable = open(path, O_RDONLY | O_CLOEXEC);
    if (readable < 0) return (struct version_file){};

    void *bytes = mmap(NULL, (size_t)about.st_size, PROT_READ, MAP_PRIVATE, readable, 0);
    (void)close(readable);
    if (bytes == MAP_FAILED) return (struct version_file){};
    return (struct version_file){.bytes = bytes, .count = (size_t)about.st_size};
}

static struct version_file library_map_path(const char *path)
{
    const int fd = open(path, O_PATH | O_CLOEXEC);
    if (fd < 0) return (struct version_file){};

    const struct version_file file = library_map(fd);
    (void)close(fd);
    return file;
}

static void library_unmap(const struct version_file *file)
{
    if (file->count > 0) (void)munmap(file->bytes, file->count);
}

/* --- the search --- */

static bool search_has_found(const struct search *search, const struct stat *about)
{
    for (size_t i = 1; i < search->count; i++)
        if (search->objects[i].device == about->st_dev && search->objects[i].inode == about->st_ino) return true;
    return false;
}

/* If the path leads to a new library, report it, and queue it for the search of its own libraries. */
static void search_try_path(struct search *search, const struct object *parent, const char *path)
{
    const int fd = open(path, O_PATH | O_CLOEXEC);
    if (fd < 0) return;

    struct stat about;
    if (search->count <= LIBRARIES_MAX && fstat(fd, &about) == 0 && !search_has_found(search, &about)) {
        const struct version_file file = library_map(fd);
        if (elf_is_library(&file)) {
            search->objects[search->count++] = (struct object){file, parent, strdup(path), about.st_dev, about.st_ino};
            search->found(fd, search->context);
        } else {
            library_unmap(&file);
        }
    }
    (void)close(fd);
}

static void search_try_directory(struct search *search, const struct object *parent, const char *directory,
                                 const char *name)
{
    static const char *const variants[] = {"", "glibc-hwcaps/x86-64-v2/", "glibc-hwcaps/x86-64-v3/",
                                           "glibc-hwcaps/x86-64-v4/"};

    for (size_t i = 0; i < sizeof variants / sizeof variants[0]; i++) {
        char path[PATH_MAX];
        if (snprintf(path, sizeof path, "%s/%s%s", directory, variants[i], name) < PATH_MAX)
            search_try_path(search, parent, path);
    }
}

/* Try the directories in the RPATH or RUNPATH of `owner`, in which $ORIGIN stands for the owner's own directory. */
static void search_try_embedded_path(struct search *search, const struct object *parent, const struct object *owner,
                                     int tag, const char *name)
{
    const char *list = elf_dynamic_string(&owner->file, tag, 0);
    if (list == NULL) return;

    const char *slash = owner->path != NULL ? strrchr(owner->path, '/') : NULL;
    for (struct slice rest = {list, strnlen(list, PATH_MAX)}; rest.size > 0;) {
        struct slice entry = slice_split(&rest, ':');
        struct slice origin = slice_of(entry.size == 0 ? "." : "");
        if (slash != NULL && (slice_take(&entry, "$ORIGIN") || slice_take(&entry, "${ORIGIN}")))
            origin = slice_between(owner->path, slash);

        char directory[PATH_MAX];
        snprintf(directory, sizeof directory, "%.*s%.*s", (int)origin.size, origin.data, (int)entry.size, entry.data);
        search_try_directory(search, parent, directory, name);
    }
}

/* Try the paths that ldconfig has recorded for this name. Source: glibc's sysdeps/generic/dl-cache.h. */
static void search_try_cache(struct search *search, const struct object *parent, const char *name)
{
    static const char magic[] = "glibc-ld.so.cache1.1";
    enum { COUNT_AT = sizeof magic - 1, ENTRIES_AT = 48 };
    struct {
        uint32_t flags, name_at, path_at, unused[3];
    } entry;

    /* A table in an older format may come first. Offsets count from the magic text. */
    const struct version_file *whole = &search->cache;
    uint8_t *start = whole->count > 0 ? memmem(whole->bytes, whole->count, magic, strlen(magic)) : NULL;
    if (start == NULL) return;
    const struct version_file cache = {.bytes = start, .count = whole->count - (size_t)(start - whole->bytes)};

    uint32_t count;
    elf_copy(&cache, COUNT_AT, &count, sizeof count);
    for (size_t i = 0; i < count && i < cache.count / sizeof entry; i++) {
        elf_copy(&cache, ENTRIES_AT + i * sizeof entry, &entry, sizeof entry);
        const char *entry_name = elf_whole_string(&cache, entry.name_at);
        if (entry_name == NULL || strcmp(entry_name, name) != 0) continue;

        const char *path = elf_whole_string(&cache, entry.path_at);
        if (path != NULL) search_try_path(search, parent, path);
    }
}

static void search_try_name(struct search *search, const struct object *parent, const char *name)
{
    if (strchr(name, '/') != NULL) {
        search_try_path(search, parent, name);
        return;
    }

    /* A RUNPATH applies only to a file's own libraries, whereas an RPATH also applies to theirs. */
    search_try_embedded_path(search, parent, parent, DT_RUNPATH, name);
    for (const struct object *owner = parent; owner != NULL; owner = owner->parent)
        search_try_embedded_path(search, parent, owner, DT_RPATH, name);

    search_try_cache(search, parent, name);

    if (search->directories == NULL) return;
    const Dl_serpath *directories = search->directories->dls_serpath;
    for (unsigned i = 0; i < search->directories->dls_cnt; i++)
        search_try_directory(search, parent, directories[i].dls_name, name);
}

/* Ask the dynamic linker for the directories that it searches in this process. The caller frees the result. */
static Dl_serinfo *search_list_directories(void)
{
    void *program = dlopen(NULL, RTLD_LAZY);
    Dl_serinfo size;
    if (program == NULL || dlinfo(program, RTLD_DI_SERINFOSIZE, &size) != 0) return NULL;

    Dl_serinfo *list = malloc(size.dls_size);
    if (list == NULL) return NULL;

    list->dls_size = size.dls_size;
    list->dls_cnt = size.dls_cnt;
    if (dlinfo(program, RTLD_DI_SERINFO, list) != 0) list->dls_cnt = 0;
    return list;
}

void libraries_find(const struct version_file *plugin, void (*found)(int fd, void *context), void *context)
{
    struct search *search = calloc(1, sizeof *search);
    if (search == NULL) return;

    search->cache = library_map_path("/etc/ld.so.cache");
    search->directories = search_list_directories();
    search->found = found;
    search->context = context;
    search->objects[search->count++].file = *plugin;

    /* The list grows while it is read. */
    for (size_t i = 0; i < search->count; i++) {
        const struct object *object = &search->objects[i];
        const char *name;
        for (unsigned nth = 0; (name = elf_dynamic_string(&object->file, DT_NEEDED, nth)) != NULL; nth++)
            search_try_name(search, object, name);
    }

    for (size_t i = 1; i < search->count; i++) {
        library_unmap(&search->objects[i].file);
        free(search->objects[i].path);
    }
    library_unmap(&search->cache);
    free(search->directories);
    free(search);
}

/* --- symbol versions --- */

struct elf_name libraries_newest_version(const char *path, const char *version)
{
    const struct version_file file = library_map_path(path);
    const size_t series_bytes = strcspn(version, "0123456789");
    struct elf_name newest = {""};
    struct elf_name defined;

    for (unsigned i = 0; elf_defined_version(&file, i, &defined); i++) {
        const bool is_of_series =
            strcspn(defined.text, "0123456789") == series_bytes && strncmp(defined.text, version, series_bytes) == 0;
        if (is_of_series && strverscmp(defined.text, newest.text) > 0) newest = defined;
    }

    library_unmap(&file);
    return newest;
}
