/* SPDX-License-Identifier: Apache-2.0 */
/* copies.c - see copies.h. */
#include "kit/sim/copies.h"

#include <link.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "statemachine/runner/loader/elf_file.h"

enum { SEGMENTS_MAX = 8 };

struct segment {
    uint8_t *at;
    uint8_t *pristine;
    uint8_t *saved; /* if the copies take turns: the contents while another copy is resident */
    size_t bytes;
};

struct copy {
    struct plugin plugin;
    struct segment segments[SEGMENTS_MAX];
    unsigned segment_count;
};

struct copies {
    unsigned count;
    bool take_turns;
    bool has_threads;  /* then only list[0] is loaded */
    unsigned resident; /* the copy whose contents are in the file's memory */
    struct copies *second;
    struct copy list[];
};

/* Hide the copying from sanitizers, because they forbid access to the gaps between a module's variables. */
#if defined(__clang__)
#define UNSEEN __attribute__((no_sanitize("address", "thread", "undefined"), noinline))
#else
#define UNSEEN __attribute__((no_sanitize_address, no_sanitize_undefined, noinline))
#endif
UNSEEN static void copy_words(uint64_t *to, const uint64_t *from, size_t bytes)
{
    /* A sandbox has megabytes of static memory, and uses little of it. Pages that are only read need no memory. */
    volatile uint64_t *unseen = to;
    for (size_t i = 0; i < bytes / sizeof *to; i++)
        if (unseen[i] != from[i]) unseen[i] = from[i];
}

static bool object_contains_address(const struct dl_phdr_info *info, uintptr_t address)
{
    for (const ElfW(Phdr) *header = info->dlpi_phdr; header < info->dlpi_phdr + info->dlpi_phnum; header++)
        if (header->p_type == PT_LOAD && address - (info->dlpi_addr + header->p_vaddr) < header->p_memsz) return true;
    return false;
}

/* Record the writable segments of the copy's object, except the part that is read-only after relocation. */
static int copy_save_segments(struct dl_phdr_info *info, size_t size, void *context)
{
    struct copy *copy = context;
    (void)size;

    /* dl_iterate_phdr() visits every loaded object. This copy is the one that contains the copy's apply(). */
    if (!object_contains_address(info, (uintptr_t)copy->plugin.machine.apply)) return 0;

    uintptr_t fixed_end = 0;
    for (unsigned i = 0; i < info->dlpi_phnum; i++) {
        const ElfW(Phdr) *header = &info->dlpi_phdr[i];
        if (header->p_type == PT_GNU_RELRO) fixed_end = info->dlpi_addr + header->p_vaddr + header->p_memsz;
    }

    /* The loader protects only whole pages, so the tail of the RELRO segment stays writable. */
    uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
    fixed_end = fixed_end & ~(page - 1);

    for (unsigned i = 0; i < info->dlpi_phnum; i++) {
        const ElfW(Phdr) *header = &info->dlpi_phdr[i];
        if (header->p_type != PT_LOAD || !(header->p_flags & PF_W)) continue;

        uintptr_t from = info->dlpi_addr + header->p_vaddr, to = from + header->p_memsz;
        if (from < fixed_end) from = fixed_end;
        from = (from + 7) & ~(uintptr_t)7;
        if (to <= from) continue;

        lk_assert(copy->segment_count < SEGMENTS_MAX);
        struct segment *segment = &copy->segments[copy->segment_count++];
        segment->at = (uint8_t *)from;
        segment->bytes = (to - from) & ~(size_t)7;
        segment->pristine = calloc(1, segment->bytes);
        lk_assert(segment->pristine != NULL);
        copy_words((uint64_t *)(void *)segment->pristine, (const uint64_t *)(const void *)segment->at, segment->bytes);
    }
    return 1;
}

static bool copies_need_protobuf(const struct version_file *file)
{
    struct elf_name library;
    for (unsigned i = 0; elf_needed_library(file, i, &library); i++)
        if (strncmp(library.text, "libprotobuf.so", strlen("libprotobuf.so")) == 0) return true;
    return false;
}

static bool copies_have_go_runtime(const struct version_file *file)
{
    static const char mark[] = "\xff Go buildinf:";
    return memmem(file->bytes, file->count, mark, strlen(mark)) != NULL;
}

/* C++ registers the destructor of a local static variable on first use, and so again after each reset. The variable
 * would be destroyed many times at exit. A state machine's real process never exits normally, either. */
static int copy_skip_destructor(void (*destructor)(void *), void *object, void *file)
{
    (void)destructor, (void)object, (void)file;
    return 0;
}

static int copy_load(struct copy *copy, const struct version_file *file, const char *path, const char *name, char *why,
                     size_t why_capacity)
{
    const int rc = plugin_load(file, path, name, &copy->plugin, why, why_capacity);
    if (rc != 0) return rc;

    plugin_redirect(&copy->plugin, "__cxa_atexit", (void (*)(void))copy_skip_destructor);
    dl_iterate_phdr(copy_save_segments, copy);
    return 0;
}

/* Let the copy take turns in the memory of the loaded one. copies_fresh() gives it its first contents. */
static void copy_share(struct copy *copy, const struct copy *loaded)
{
    if (copy != loaded) *copy = *loaded;

    for (struct segment *segment = copy->segments; segment < copy->segments + copy->segment_count; segment++) {
        segment->saved = calloc(1, segment->bytes);
        lk_assert(segment->saved != NULL);
    }
}

static int copies_load(const char *path, const char *name, unsigned count, const struct copies *first,
                       struct copies **ret, char *why, size_t why_capacity)
{
    struct copies *copies = calloc(1, sizeof *copies + count * sizeof copies->list[0]);
    struct version_file file = {.bytes = NULL};
    lk_assert(copies != NULL);

    int rc = plugin_read(path, &file, why, why_capacity);
    copies->has_threads = rc == 0 && copies_have_go_runtime(&file);
    copies->take_turns = rc == 0 && !copies->has_threads && copies_need_protobuf(&file);
    if (copies->take_turns && first != NULL && first->take_turns) {
        snprintf(why, why_capacity, "%s: libprotobuf cannot hold two versions of a message; leave out --second", path);
        rc = LOCKSTEP_EINVAL;
    }

    if (copies->has_threads) {
        rc = plugin_load(&file, path, name, &copies->list[0].plugin, why, why_capacity);
        copies->count = count;
    }

    for (; rc == 0 && copies->count < count; copies->count++) {
        struct copy *copy = &copies->list[copies->count];
        if (copies->count == 0 || !copies->take_turns) rc = copy_load(copy, &file, path, name, why, why_capacity);
        if (rc == 0 && copies->take_turns) copy_share(copy, &copies->list[0]);
    }
    free(file.bytes);

    if (rc != 0) {
        free(copies);
        return rc;
    }
    *ret = copies;
    return 0;
}

int copies_open(const char *path, unsigned count, struct copies **ret, char *why, size_t why_capacity)
{
    return copies_load(path, NULL, count, NULL, ret, why, why_capacity);
}

int copies_open_second(struct copies *copies, const char *path, char *why, size_t why_capacity)
{
    const struct lockstep_machine *a = &copies->list[0].plugin.machine;
    int rc = copies_load(path, a->name, copies->count, copies, &copies->second, why, why_capacity);
    if (rc != 0) return rc;

    const struct lockstep_machine *b = &copies->second->list[0].plugin.machine;
    const bool has_same_calls =
        (a->query != NULL) == (b->query != NULL) && (a->service != NULL) == (b->service != NULL);
    if (has_same_calls && (a->due_ns != NULL) == (b->due_ns != NULL)) return 0;
    snprintf(why, why_capacity, "%s: both versions must offer the same functions", path);
    return LOCKSTEP_EINVAL;
}

struct copies *copies_second(const struct copies *copies)
{
    return copies->second;
}

const char *copies_version(const struct copies *copies)
{
    return copies->list[0].plugin.machine.version;
}

bool copies_survive_fork(const struct copies *copies)
{
    return !copies->has_threads && (copies->second == NULL || !copies->second->has_threads);
}

void copies_enter(struct copies *copies, unsigned i)
{
    if (!copies->take_turns || copies->resident == i) return;

    for (unsigned k = 0; k < copies->list[i].segment_count; k++) {
        const struct segment *leaving = &copies->list[copies->resident].segments[k];
        const struct segment *entering = &copies->list[i].segments[k];
        uint64_t *memory = (void *)entering->at;

        copy_words((void *)leaving->saved, memory, leaving->bytes);
        copy_words(memory, (const void *)entering->saved, entering->bytes);
    }
    copies->resident = i;
}

const struct lockstep_machine *copies_fresh(struct copies *copies, unsigned i)
{
    lk_assert(i < copies->count);
    if (copies->has_threads) return &copies->list[0].plugin.machine;
    copies_enter(copies, i);

    struct copy *copy = &copies->list[i];
    for (unsigned k = 0; k < copy->segment_count; k++)
        copy_words((uint64_t *)(void *)copy->segments[k].at, (const uint64_t *)(const void *)copy->segments[k].pristine,
                   copy->segments[k].bytes);
    return &copy->plugin.machine;
}
