/* SPDX-License-Identifier: Apache-2.0 */
/* build_id.c - identifies the file into which this runtime is linked, from its own ELF headers.
 *
 * The linker's build id is preferred to a hash of the code, which a debugger's breakpoints would change.
 *
 * Pure function; any thread. Source: System V ABI, "Program Header" and "Note Section". */
#include <elf.h>
#include <sys/param.h>
#include <xxhash.h>

#include "statemachine/runtime/managed/tables/internal.h"

/* The linker defines this symbol at the file's first byte. */
extern const uint8_t build_id_file_start[] __asm__("__ehdr_start") __attribute__((visibility("hidden")));

/* Empty if the segment has no such note. */
static struct slice build_id_find(const uint8_t *notes, const Elf64_Phdr *segment)
{
    const size_t alignment = MAX(segment->p_align, 4);

    for (size_t at = 0; at + sizeof(Elf64_Nhdr) <= segment->p_filesz;) {
        Elf64_Nhdr note;
        memcpy(&note, notes + at, sizeof note);

        const uint8_t *name = notes + at + sizeof note;
        const size_t content_at = roundup(at + sizeof note + note.n_namesz, alignment);
        if (note.n_type == NT_GNU_BUILD_ID && slice_is(slice_before(slice_of_bytes(name, note.n_namesz), 0), "GNU"))
            return slice_of_bytes(notes + content_at, note.n_descsz);

        at = roundup(content_at + note.n_descsz, alignment);
    }
    return slice_of("");
}

static Elf64_Phdr build_id_segment(const Elf64_Ehdr *header, size_t number)
{
    Elf64_Phdr segment;
    memcpy(&segment, build_id_file_start + header->e_phoff + number * sizeof segment, sizeof segment);
    return segment;
}

uint64_t plugin_build_id(void)
{
    Elf64_Ehdr header;
    memcpy(&header, build_id_file_start, sizeof header);

    /* The first loadable segment begins with the header. */
    uint64_t first_address = UINT64_MAX;
    for (size_t i = 0; i < header.e_phnum; i++) {
        const Elf64_Phdr segment = build_id_segment(&header, i);
        if (segment.p_type == PT_LOAD) first_address = MIN(first_address, segment.p_vaddr);
    }

    for (size_t i = 0; i < header.e_phnum; i++) {
        const Elf64_Phdr segment = build_id_segment(&header, i);
        if (segment.p_type != PT_NOTE) continue;

        const struct slice id = build_id_find(build_id_file_start + (segment.p_vaddr - first_address), &segment);
        if (id.size > 0) return XXH3_64bits(id.data, id.size);
    }

    uint64_t hash = 0;
    for (size_t i = 0; i < header.e_phnum; i++) {
        const Elf64_Phdr segment = build_id_segment(&header, i);
        if (segment.p_type == PT_LOAD && (segment.p_flags & (PF_R | PF_W)) == PF_R)
            hash =
                XXH3_64bits_withSeed(build_id_file_start + (segment.p_vaddr - first_address), segment.p_filesz, hash);
    }
    return hash;
}
