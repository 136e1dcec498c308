/* SPDX-License-Identifier: Apache-2.0 */
/* elf_file.c - reads the CPU architecture and the needed libraries from a plugin's bytes, without loading the
 * plugin.
 *
 * Like the dynamic linker, this file reads segments and ignores sections. The bytes are untrusted, so offsets from
 * the file are only followed through elf_copy(), which yields zeros beyond the end. A corrupt offset then looks like
 * an empty table or string, and needs no separate error path. */
#include "statemachine/runner/loader/elf_file.h"

#include <elf.h>
#include <endian.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"

/* Real files have a few dozen entries. The limit bounds the work for a corrupt file. */
enum { DYNAMIC_ENTRIES_MAX = 1024 };

/* The linker defines this symbol at the ELF header of the running binary. */
extern const Elf64_Ehdr __ehdr_start __attribute__((visibility("hidden")));

void elf_copy(const struct version_file *file, uint64_t at, void *to, size_t bytes)
{
    memset(to, 0, bytes);
    if (at < file->count) memcpy(to, file->bytes + at, MIN(bytes, file->count - at));
}

struct elf_name elf_string(const struct version_file *file, uint64_t at)
{
    struct elf_name raw, name;
    elf_copy(file, at, raw.text, sizeof raw.text);
    text_printable(name.text, sizeof name.text, raw.text, strnlen(raw.text, sizeof raw.text));
    return name;
}

const char *elf_whole_string(const struct version_file *file, uint64_t at)
{
    const bool ends = at < file->count && memchr(file->bytes + at, 0, file->count - at) != NULL;
    return ends ? (const char *)file->bytes + at : NULL;
}

/* --- architectures --- */

static const struct {
    unsigned machine, bits;
    bool is_big_endian;
    const char *name;
} architectures[] = {
    {EM_X86_64, 64, false, "x86_64"}, {EM_AARCH64, 64, false, "aarch64"}, {EM_386, 32, false, "i386"},
    {EM_ARM, 32, false, "arm"},       {EM_PPC64, 64, false, "ppc64le"},   {EM_RISCV, 64, false, "riscv64"},
    {EM_S390, 64, true, "s390x"},
};

/* Name the architecture in an ELF header, or return "" if this is not one. The fields that are read here have the
 * same offsets in 32-bit files. */
static struct elf_name elf_header_architecture(const Elf64_Ehdr *header)
{
    struct elf_name name = {""};
    if (memcmp(header->e_ident, ELFMAG, SELFMAG) != 0) return name;

    unsigned bits = header->e_ident[EI_CLASS] == ELFCLASS64 ? 64 : 32;
    bool is_big_endian = header->e_ident[EI_DATA] == ELFDATA2MSB;
    unsigned machine = is_big_endian ? be16toh(header->e_machine) : le16toh(header->e_machine);

    snprintf(name.text, sizeof name.text, "ELF machine %u", machine);
    for (size_t i = 0; i < sizeof architectures / sizeof architectures[0]; i++) {
        if (architectures[i].machine != machine) continue;

        snprintf(name.text, sizeof name.text, "%s", architectures[i].name);
        if (architectures[i].bits == bits && architectures[i].is_big_endian == is_big_endian) return name;
    }

    /* The CPU is unknown, or has an unusual word size or byte order. Include both in the name, because
     * elf_is_foreign() compares names. */
    text_append(name.text, sizeof name.text, " (%u-bit, %s-endian)", bits, is_big_endian ? "big" : "little");
    return name;
}

struct elf_name elf_architecture(const struct version_file *file)
{
    Elf64_Ehdr header = {0};
    if (file->count >= sizeof header) memcpy(&header, file->bytes, sizeof header);
    return elf_header_architecture(&header);
}

struct elf_name elf_host_architecture(void)
{
    return elf_header_architecture(&__ehdr_start);
}

bool elf_is_truncated(const struct version_file *file)
{
    Elf64_Ehdr header;
    elf_copy(file, 0, &header, sizeof header);
    return header.e_shoff + (uint64_t)header.e_shnum * header.e_shentsize > file->count;
}

bool elf_is_foreign(const struct version_file *file)
{
    struct elf_name architecture = elf_architecture(file);
    return architecture.text[0] != 0 && strcmp(architecture.text, elf_host_architecture().text) != 0;
}

/* --- shared libraries --- */

/* Returns false after the last segment. */
static bool elf_segment(const struct version_file *file, unsigned index, Elf64_Phdr *ret)
{
    Elf64_Ehdr header;
    elf_copy(file, 0, &header, sizeof header);
    elf_copy(file, header.e_phoff + index * sizeof *ret, ret, sizeof *ret);
    return index < header.e_phnum;
}

/* Find the value of the nth entry with this tag in the dynamic segment. */
static bool elf_dynamic_value(const struct version_file *file, int tag, unsigned nth, uint64_t *ret)
{
    /* Without a dynamic segment, the table is read from the end of the file. That yields zeros, which mean DT_NULL. */
    uint64_t table_at = file->count;
    Elf64_Phdr segment;
    for (unsigned i = 0; elf_segment(file, i, &segment); i++)
        if (segment.p_type == PT_DYNAMIC) table_at = segment.p_offset;

    for (unsigned i = 0; i < DYNAMIC_ENTRIES_MAX; i++) {
        Elf64_Dyn entry;
        elf_copy(file, table_at + i * sizeof entry, &entry, sizeof entry);
        if (entry.d_tag == DT_NULL) break;
        if (entry.d_tag != tag) continue;

        if (nth == 0) {
            *ret = entry.d_un.d_val;
            return true;
        }
        nth--;
    }
    return false;
}

/* The dynamic segment refers to its tables by virtual address. Returns the offset in the file, or the file's size if
 * no segment contains the address. */
static uint64_t elf_offset_of(const struct version_file *file, uint64_t address)
{
    Elf64_Phdr segment;
    for (unsigned i = 0; elf_segment(file, i, &segment); i++) {
        /* For an address below the segment, the subtraction wraps around and fails the size check as well. */
        uint64_t offset_in_segment = address - segment.p_vaddr;
        if (segment.p_type == PT_LOAD && offset_in_segment < segment.p_filesz)
            return segment.p_offset + offset_in_segment;
    }
    return file->count;
}

bool elf_is_library(const struct version_file *file)
{
    Elf64_Ehdr header;
    elf_copy(file, 0, &header, sizeof header);
    if (header.e_type != ET_DYN || strcmp(elf_architecture(file).text, elf_host_architecture().text) != 0) return false;

    uint64_t flags = 0;
    (void)elf_dynamic_value(file, DT_FLAGS_1, 0, &flags);
    return (flags & DF_1_PIE) == 0;
}

const char *elf_dynamic_string(const struct version_file *file, int tag, unsigned nth)
{
    uint64_t strings, string_offset;
    if (!elf_dynamic_value(file, DT_STRTAB, 0, &strings)) return NULL;
    if (!elf_dynamic_value(file, tag, nth, &string_offset)) return NULL;

    return elf_whole_string(file, elf_offset_of(file, strings + string_offset));
}

bool elf_defined_version(const struct version_file *file, unsigned index, struct elf_name *ret)
{
    uint64_t strings, table;
    if (!elf_dynamic_value(file, DT_STRTAB, 0, &strings)) return false;
    if (!elf_dynamic_value(file, DT_VERDEF, 0, &table) || index >= DYNAMIC_ENTRIES_MAX) return false;

    /* The definitions are a linked list. */
    uint64_t at = elf_offset_of(file, table);
    Elf64_Verdef definition;
    elf_copy(file, at, &definition, sizeof definition);
    for (; index > 0; index--) {
        if (definition.vd_next == 0) return false;
        at += definition.vd_next;
        elf_copy(file, at, &definition, sizeof definition);
    }

    Elf64_Verdaux name;
    elf_copy(file, at + definition.vd_aux, &name, sizeof name);
    *ret = elf_string(file, elf_offset_of(file, strings + name.vda_name));
    return true;
}

bool elf_needed_library(const struct version_file *file, unsigned index, struct elf_name *ret)
{
    const char *name = elf_dynamic_string(file, DT_NEEDED, index);
    if (name == NULL) return false;

    text_printable(ret->text, sizeof ret->text, name, strnlen(name, sizeof ret->text));
    return true;
}

bool elf_needs_preload(const struct version_file *file, struct elf_name *ret)
{
    static const char *const runtimes[] = {"libasan.so", "libtsan.so", "liblsan.so", "libclang_rt.asan",
                                           "libclang_rt.tsan"};
    struct elf_name library;

    for (unsigned index = 0; elf_needed_library(file, index, &library); index++) {
        /* The name may end up in LD_PRELOAD, where these characters introduce a path, a second library or a
         * substitution. A plugin must not be able to preload a file of its choice. */
        if (strpbrk(library.text, "/: $") != NULL) continue;

        for (size_t i = 0; i < sizeof runtimes / sizeof runtimes[0]; i++) {
            if (strncmp(library.text, runtimes[i], strlen(runtimes[i])) != 0) continue;
            *ret = library;
            return true;
        }
    }
    return false;
}
