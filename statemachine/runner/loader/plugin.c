/* SPDX-License-Identifier: Apache-2.0 */
/* plugin.c - finds, loads and validates a plugin, the shared object that contains a state machine.
 *
 * plugin_read() reads the file into memory and computes its id. plugin_load() loads exactly those bytes, and
 * validates the "table": the exported struct lockstep_machine with the plugin's functions. A process that must not
 * run the plugin's code, such as the node, calls plugin_describe(), which does the loading in a child process.
 *
 * RTLD_NOW reports a missing function at load time instead of in the middle of a command, and RTLD_LOCAL lets two
 * plugins use the same names. A plugin is never unloaded, because its threads or exit handlers would then crash.
 *
 * The checks here catch mistakes, such as a wrong ABI or a missing function. They are no defence against a hostile
 * plugin, because its constructors have already run by then; confinement.c provides that defence (X12).
 *
 * Thread: any, but only one. */
#include "statemachine/runner/loader/plugin.h"

#include <dlfcn.h>
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <link.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "lockstep/state.h"
#include "statemachine/runner/loader/confinement.h"
#include "statemachine/runner/loader/elf_file.h"
#include "statemachine/runner/loader/libraries.h"
#include "statemachine/runner/loader/service_table.h"

enum {
    MACHINE_BYTES_MIN = offsetof(struct lockstep_machine, name),
    DESCRIBE_SECONDS_MAX = 30,
};
static_assert(LOCKSTEP_MACHINE_ABI <= FORMAT_LEVEL && LOCKSTEP_RUNTIME_ABI <= FORMAT_LEVEL, "an ABI is a format level");
static_assert(offsetof(struct lockstep_machine, definition) == 8, "size and abi come first, for ever");
static_assert(sizeof(struct lockstep_machine) % sizeof(void *) == 0, "nothing but pointers after them");

static int code_of_errno(int error)
{
    switch (error) {
    case ENOENT:
    case ENOTDIR: return LOCKSTEP_ENOTFOUND;
    case ENOSPC:
    case EDQUOT: return LOCKSTEP_ENOSPC;
    case ENOMEM: return LOCKSTEP_ENOMEM;
    default: return LOCKSTEP_EIO;
    }
}

static int plugin_refuse_unreadable(int error, const char *path, char *why, size_t why_capacity)
{
    return text_fail(error, why, why_capacity, "plugin %s: cannot be read: %s; check the file and its permissions",
                     path, strerror(errno));
}

/* Why a file with these attributes cannot be a plugin, or NULL. */
static const char *plugin_file_problem(const struct stat *about)
{
    if (S_ISDIR(about->st_mode)) return "it is a directory";
    if (!S_ISREG(about->st_mode)) return "it is not a regular file";
    if (about->st_size <= 0) return "it is empty";
    if (about->st_size > VERSION_FILE_BYTES_MAX) return "it is larger than 1 GiB";
    return NULL;
}

static int plugin_read_open(FILE *file, const char *path, struct version_file *ret, char *why, size_t why_capacity)
{
    struct stat about;
    if (fstat(fileno(file), &about) != 0) return plugin_refuse_unreadable(LOCKSTEP_EIO, path, why, why_capacity);

    const char *problem = plugin_file_problem(&about);
    if (problem != NULL)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "plugin %s: not a shared object: %s; name the .so file that `lockstep machine build` made",
                         path, problem);

    const size_t capacity = (size_t)about.st_size;
    uint8_t *bytes = malloc(capacity);
    if (bytes == NULL)
        return text_fail(LOCKSTEP_ENOMEM, why, why_capacity,
                         "plugin %s: out of memory while reading %zu bytes; free some memory", path, capacity);

    /* If the file has become shorter, dlopen() will report a problem. */
    const size_t count = fread(bytes, 1, capacity, file);
    if (ferror(file)) {
        free(bytes);
        return plugin_refuse_unreadable(LOCKSTEP_EIO, path, why, why_capacity);
    }

    *ret = (struct version_file){version_id_of(bytes, count), bytes, count};
    return 0;
}

int plugin_read(const char *path, struct version_file *ret, char *why, size_t why_capacity)
{
    FILE *file = fopen(path, "re");
    if (file == NULL) return plugin_refuse_unreadable(code_of_errno(errno), path, why, why_capacity);

    int rc = plugin_read_open(file, path, ret, why, why_capacity);
    (void)fclose(file);
    return rc;
}

static int write_content(int fd, const struct version_file *content)
{
    for (size_t done = 0; done < content->count;) {
        ssize_t put = write(fd, content->bytes + done, content->count - done);
        if (put < 0 && errno == EINTR) continue;
        if (put < 0) return code_of_errno(errno);
        done += (size_t)put;
    }
    return 0;
}

/* The value of a tag in a loaded file's dynamic section, or 0 if the tag is absent. */
static uintptr_t dynamic_value(const struct link_map *map, int tag)
{
    const ElfW(Dyn) *entry = map->l_ld;
    while (entry->d_tag != DT_NULL && entry->d_tag != tag) entry++;
    return entry->d_tag == tag ? entry->d_un.d_val : 0;
}

/* Return the address in this process of the table that a tag of the dynamic section points to. */
static const void *dynamic_table(const struct link_map *map, int tag)
{
    uintptr_t at = dynamic_value(map, tag);

    /* The loader does not relocate the addresses in a read-only dynamic section. */
    return (const void *)(at < map->l_addr ? at + map->l_addr : at);
}

/* A relocation of a loaded file, with its symbol. */
struct relocation {
    const Elf64_Sym *symbol;
    const char *name; /* "" = the relocation needs no symbol */
    uintptr_t place;  /* where the dynamic linker has written the symbol's address plus the addend */
    uintptr_t addend;
};

/* The relocations of data come first, and then those of calls. Returns false after the last one. */
static bool dynamic_relocation(const struct link_map *map, size_t index, struct relocation *ret)
{
    size_t data_count = dynamic_value(map, DT_RELASZ) / sizeof(Elf64_Rela);
    size_t call_count = dynamic_value(map, DT_PLTRELSZ) / sizeof(Elf64_Rela);
    if (index >= data_count + call_count) return false;

    const Elf64_Rela *data = dynamic_table(map, DT_RELA);
    const Elf64_Rela *calls = dynamic_table(map, DT_JMPREL);
    const Elf64_Rela *entry = index < data_count ? &data[index] : &calls[index - data_count];
    const Elf64_Sym *symbols = dynamic_table(map, DT_SYMTAB);
    const char *strings = dynamic_table(map, DT_STRTAB);

    ret->symbol = &symbols[ELF64_R_SYM(entry->r_info)];
    ret->name = strings + ret->symbol->st_name;
    ret->place = map->l_addr + entry->r_offset;
    ret->addend = (uintptr_t)entry->r_addend;
    return true;
}

/* The address that the dynamic linker has chosen for the relocation's symbol. */
static const void *relocation_target(const struct plugin *plugin, const struct relocation *relocation,
                                     bool is_preemptible)
{
    /* AddressSanitizer lists a plugin's variables in a table that nobody else may read, and a relocation may lie in
     * that table. So repeat the dynamic linker's search for those symbols. */
    const Elf64_Sym *symbol = relocation->symbol;
    if (symbol->st_shndx != SHN_UNDEF && ELF64_ST_TYPE(symbol->st_info) == STT_OBJECT) {
        const void *servers = is_preemptible ? dlsym(RTLD_DEFAULT, relocation->name) : NULL;
        return servers != NULL ? servers : (const void *)(plugin->map->l_addr + symbol->st_value);
    }

    uintptr_t value;
    memcpy(&value, (const void *)relocation->place, sizeof value);
    return (const void *)(value - relocation->addend);
}

struct linkage plugin_linkage(const struct plugin *plugin)
{
    const bool is_symbolic = (dynamic_value(plugin->map, DT_FLAGS) & DF_SYMBOLIC) != 0;
    struct linkage linkage = {0};
    struct relocation relocation;

    for (size_t i = 0; dynamic_relocation(plugin->map, i, &relocation); i++) {
        if (relocation.name[0] == 0) continue;

        bool is_defined = relocation.symbol->st_shndx != SHN_UNDEF;
        bool is_visible = ELF64_ST_VISIBILITY(relocation.symbol->st_other) == STV_DEFAULT;
        bool is_preemptible = is_defined && is_visible && !is_symbolic;
        const struct linkage_reference reference = {
            .name = relocation.name,
            .target = relocation_target(plugin, &relocation, is_preemptible),
            .is_preemptible = is_preemptible,
        };
        linkage_add(&linkage, plugin->handle, &reference);
    }
    return linkage;
}

void plugin_redirect(const struct plugin *plugin, const char *name, void (*function)(void))
{
    struct relocation relocation;
    for (size_t i = 0; dynamic_relocation(plugin->map, i, &relocation); i++) {
        if (strcmp(relocation.name, name) != 0) continue;

        /* The dynamic linker may have made the page read-only after relocating it (RELRO). */
        uintptr_t page = relocation.place - relocation.place % (uintptr_t)getpagesize();
        if (mprotect((void *)page, relocation.place + sizeof function - page, PROT_READ | PROT_WRITE) == 0)
            memcpy((void *)relocation.place, &function, sizeof function);
    }
}

/* A callback of dl_iterate_phdr(). The range is recorded at load time, because a signal handler cannot take the
 * dynamic linker's lock, and the lock-free _dl_find_object() needs glibc 2.35. */
static int plugin_record_range(struct dl_phdr_info *object, size_t object_bytes, void *context)
{
    struct plugin *plugin = context;
    (void)object_bytes;
    if (strcmp(object->dlpi_name, plugin->map->l_name) != 0) return 0;

    plugin->start = UINTPTR_MAX;
    plugin->end = 0;
    for (size_t i = 0; i < object->dlpi_phnum; i++) {
        const ElfW(Phdr) *segment = &object->dlpi_phdr[i];
        if (segment->p_type != PT_LOAD) continue;

        uintptr_t start = object->dlpi_addr + segment->p_vaddr;
        plugin->start = MIN(plugin->start, start);
        plugin->end = MAX(plugin->end, start + segment->p_memsz);
    }
    return 1;
}

uintptr_t plugin_offset_of(const struct plugin *plugin, uintptr_t address)
{
    bool is_inside = address >= plugin->start && address < plugin->end;
    return is_inside ? address - plugin->map->l_addr : 0;
}

struct code_file {
    const struct plugin *plugin;
    int fd;
};

/* A callback of dl_iterate_phdr(). */
static int plugin_map_segments(struct dl_phdr_info *object, size_t object_bytes, void *context)
{
    const struct code_file *file = context;
    (void)object_bytes;
    if (strcmp(object->dlpi_name, file->plugin->map->l_name) != 0) return 0;

    for (const ElfW(Phdr) *segment = object->dlpi_phdr; segment < object->dlpi_phdr + object->dlpi_phnum; segment++) {
        if (segment->p_type != PT_LOAD || segment->p_flags != (PF_R | PF_X)) continue;

        const size_t lead_bytes = segment->p_vaddr % (size_t)getpagesize();
        (void)mmap((void *)(object->dlpi_addr + segment->p_vaddr - lead_bytes), lead_bytes + segment->p_filesz,
                   PROT_READ | PROT_EXEC, MAP_PRIVATE | MAP_FIXED, file->fd, (off_t)(segment->p_offset - lead_bytes));
    }
    return 1;
}

void plugin_map_code(const struct plugin *plugin, const char *path)
{
    /* Code that the dynamic linker has patched differs from the file's. */
    if ((dynamic_value(plugin->map, DT_FLAGS) & DF_TEXTREL) != 0) return;

    struct code_file file = {plugin, open(path, O_RDONLY | O_CLOEXEC)};
    if (file.fd < 0) return;

    (void)dl_iterate_phdr(plugin_map_segments, &file);
    (void)close(file.fd);
}

void plugin_rename(const struct plugin *plugin, char *path)
{
    if (plugin->map != NULL) plugin->map->l_name = path;
}

/* Find the exported table. *ret_bytes is its size in the plugin's symbol table. */
static const void *find_table(void *handle, const char *name, size_t *ret_bytes)
{
    void *table = dlsym(handle, name);
    if (table == NULL) return NULL;

    Dl_info about;
    void *entry = NULL;
    if (dladdr1(table, &about, &entry, RTLD_DL_SYMENT) == 0 || entry == NULL) return NULL;

    const ElfW(Sym) *symbol = entry;
    if (ELF64_ST_TYPE(symbol->st_info) != STT_OBJECT) return NULL; /* for example, a function with this name */
    *ret_bytes = symbol->st_size;
    return table;
}

static bool is_machine_name(const char *name)
{
    size_t count = strnlen(name, 64);
    return count >= 1 && count <= 63 && strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789-_") == count;
}

static bool is_printable(const char *text)
{
    size_t count = strnlen(text, 64);
    if (count < 1 || count > 63) return false;

    for (size_t i = 0; i < count; i++)
        if (text[i] < 0x20 || text[i] > 0x7e) return false;
    return true;
}

/* Check that the table has a valid name and version, and all required functions. Returns the first problem, or NULL. */
static const char *find_fault(const struct lockstep_machine *machine)
{
    if (machine->name == NULL || !is_machine_name(machine->name)) return "its name is not 1 to 63 of a-z 0-9 - _";
    if (machine->version == NULL || !is_printable(machine->version))
        return "its version is not 1 to 63 printable characters";

    if (machine->open == NULL) return "it has no open";
    if (machine->close == NULL) return "it has no close";
    if (machine->apply == NULL) return "it has no apply";
    if (machine->hash == NULL || machine->snapshot_write == NULL || machine->restore == NULL)
        return "it needs hash, snapshot_write and restore; lockstep provides them for a managed machine "
               "(lockstep/state.h)";
    if ((machine->snapshot_begin == NULL) != (machine->snapshot_end == NULL))
        return "snapshot_begin and snapshot_end come together or not at all";
    if (machine->snapshot_begin != NULL && machine->snapshot_in_fork != 0)
        return "it sets both snapshot_in_fork and snapshot_begin; choose one of them";
    return NULL;
}

/* Validate the service at load time with the checks that the node will apply later. */
static int plugin_check_service(const char *path, const struct lockstep_machine *machine, char *why,
                                size_t why_capacity)
{
    char mistake[512];
    struct service_table *table = NULL;
    if (machine->service == NULL) return 0;

    int rc = service_table_make(machine->service, &table, mistake, sizeof mistake);
    for (size_t i = 0; rc == 0 && i < table->method_count; i++) {
        const struct service_method *method = &table->methods[i];
        if (method->kind != LOCKSTEP_METHOD_COMMAND && machine->serve == NULL)
            rc = text_fail(LOCKSTEP_EINVAL, mistake, sizeof mistake, "its query %s needs serve()", method->path);
    }

    free(table);
    return rc == 0 ? 0 : text_fail(rc, why, why_capacity, "plugin %s: %s", path, mistake);
}

/* Copy the part of the plugin's table that this version knows, or let the plugin's runtime fill the table. Members
 * beyond the plugin's `size` stay NULL. */
static int read_table(const char *path, void *handle, struct lockstep_machine *ret, char *why, size_t why_capacity)
{
    char mistake[512] = "";
    size_t table_bytes;
    const void *table = find_table(handle, LOCKSTEP_MACHINE_SYMBOL, &table_bytes);
    if (table == NULL)
        return text_fail(LOCKSTEP_EABI, why, why_capacity,
                         "plugin %s: it exports no table `" LOCKSTEP_MACHINE_SYMBOL
                         "`; build it with this lockstep, and use "
                         "LOCKSTEP_MANAGED or LOCKSTEP_ENTITIES, or define the table as lockstep/machine.h shows, "
                         "outside any static library",
                         path);

    /* Only size and abi have a fixed place in every ABI, so check them before reading anything else. */
    uint32_t head[2] = {0, LOCKSTEP_MACHINE_ABI}; /* the members size and abi */
    if (table_bytes >= sizeof head) memcpy(head, table, sizeof head);
    if (head[1] < FORMAT_LEVEL_FIRST)
        return text_fail(LOCKSTEP_EABI, why, why_capacity,
                         "plugin %s: it is from before the first release; build the file again with this lockstep",
                         path);
    if (head[1] > FORMAT_LEVEL)
        return text_fail(LOCKSTEP_EABI, why, why_capacity, "plugin %s: %s, or build the file again with this lockstep",
                         path, format_refusal(head[1]).text);

    size_t size = head[0];
    if (size < MACHINE_BYTES_MIN || size > table_bytes)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "plugin %s: its table claims %zu bytes, has %zu, and needs at least %d; set "
                         ".size = sizeof(struct lockstep_machine)",
                         path, size, table_bytes, MACHINE_BYTES_MIN);

    struct lockstep_machine exported = {0};
    memcpy(&exported, table, MIN(size - size % sizeof(void *), sizeof exported)); /* ignore an incomplete member */

    /* A plugin with a runtime exports only its definition and load(), which builds the actual table. */
    if (exported.load != NULL && exported.abi < FORMAT_LEVEL_OLDEST)
        return text_fail(LOCKSTEP_EABI, why, why_capacity,
                         "plugin %s: its runtime is older than 0.4; build the file again with this lockstep", path);

    *ret = exported.load != NULL ? (struct lockstep_machine){.size = sizeof *ret} : exported;
    if (exported.load == NULL || exported.load(exported.definition, ret, mistake, sizeof mistake) == 0) return 0;
    return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "plugin %s: %s", path, mistake);
}

/* The text of dlerror() without the copy's path, which means nothing to the user. */
static const char *load_error(const char *copy)
{
    const char *text = dlerror();
    size_t bytes = strlen(copy);
    return strncmp(text, copy, bytes) == 0 && strncmp(text + bytes, ": ", 2) == 0 ? text + bytes + 2 : text;
}

/* The next step for the user after dlopen() has failed. */
static const char *load_advice(const struct version_file *file)
{
    if (elf_architecture(file).text[0] == 0)
        return "name a shared object for Linux, such as `lockstep machine build SOURCE` makes";

    struct elf_name library;
    for (unsigned i = 0; elf_needed_library(file, i, &library); i++)
        if (dlopen(library.text, RTLD_LAZY | RTLD_LOCAL) == NULL)
            return "install that library among the system's libraries, or link it statically";

    return "link a shared object with all of its libraries, on a distribution that is no newer than this host's";
}

/* The next step for the user if this host's release of a library is too old for the plugin. */
static const char *load_version_advice(const char *library, bool is_needed_by_plugin)
{
    if (is_needed_by_plugin && fnmatch("libstdc++.so*", library, 0) == 0)
        return "build it again with this lockstep's `machine build` or lockstep-machine.pc, which link libstdc++ "
               "statically, or upgrade that library on all nodes";
    if (is_needed_by_plugin && linkage_is_runtime_library(library))
        return "build it on this host's distribution or an older one, or upgrade that library on all nodes";
    return "upgrade that library on all nodes, or build against this host's release of it";
}

/* Explain why dlopen() has failed. glibc's text is the only record of which library lacks a symbol version. */
static int load_explain(const struct version_file *file, const char *path, const char *copy, char *why,
                        size_t why_capacity)
{
    /* load_advice() calls dlopen() again, which frees the text of dlerror(). */
    char error[1024];
    snprintf(error, sizeof error, "%s", load_error(copy));

    char library[512], version[96], needed_by[512];
    if (sscanf(error, "%511[^:]: version `%95[^']' not found (required by %511[^)])", library, version, needed_by) != 3)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "plugin %s: cannot be loaded: %s; %s", path, error,
                         load_advice(file));

    const bool is_needed_by_plugin = strcmp(needed_by, copy) == 0;
    const struct elf_name newest = libraries_newest_version(library, version);
    return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                     "plugin %s: cannot be loaded: %s needs %s, but this host's %s has %s; %s", path,
                     is_needed_by_plugin ? "it" : basename(needed_by), version, library,
                     newest.text[0] != 0 ? newest.text : "no such version",
                     load_version_advice(basename(library), is_needed_by_plugin));
}

/* dlopen() explains neither of these problems. It reports a file for another CPU as missing, and AddressSanitizer
 * terminates a process that loads it late. */
static int plugin_check_host(const struct version_file *file, const char *path, char *why, size_t why_capacity)
{
    if (elf_is_foreign(file)) {
        struct elf_name host = elf_host_architecture();
        return text_fail(
            LOCKSTEP_EINVAL, why, why_capacity,
            "plugin %s: it was built for %s, but this host is %s; build it for %s, or see docs/cpu-architecture.md",
            path, elf_architecture(file).text, host.text, host.text);
    }

    struct elf_name runtime;
    if (elf_needs_preload(file, &runtime) && dlopen(runtime.text, RTLD_LAZY | RTLD_NOLOAD) == NULL) {
        const char *compiler = strstr(runtime.text, "clang") != NULL ? "clang" : "gcc";
        return text_fail(
            LOCKSTEP_EINVAL, why, why_capacity,
            "plugin %s: its sanitizer must be loaded first; run lockstep with LD_PRELOAD=$(%s -print-file-name=%s)",
            path, compiler, runtime.text);
    }
    return 0;
}

/* Load the copy and check its table. */
static int load_copy(const struct version_file *file, const char *path, const char *copy, const char *expected_name,
                     struct plugin *plugin, char *why, size_t why_capacity)
{
    void *handle = dlopen(copy, RTLD_NOW | RTLD_LOCAL);
    if (handle == NULL) return load_explain(file, path, copy, why, why_capacity);

    plugin->handle = handle;
    int rc = read_table(path, handle, &plugin->machine, why, why_capacity);
    if (rc != 0) return rc;

    const char *fault = find_fault(&plugin->machine);
    if (fault != NULL)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "plugin %s: %s; see lockstep/machine.h", path, fault);

    rc = plugin_check_service(path, &plugin->machine, why, why_capacity);
    if (rc != 0) return rc;

    if (expected_name != NULL && strcmp(expected_name, plugin->machine.name) != 0)
        return text_fail(
            LOCKSTEP_EFOREIGN, why, why_capacity,
            "plugin %s: contains the machine `%s` version %s, but `%s` is expected; name the right file, or make "
            "both names the same",
            path, plugin->machine.name, plugin->machine.version, expected_name);

    (void)dlinfo(handle, RTLD_DI_LINKMAP, &plugin->map); /* fails only for an unknown request */
    (void)dl_iterate_phdr(plugin_record_range, plugin);
    return 0;
}

/* Load from a private copy in memory, so that rebuilding the file cannot affect a running process. The
 * descriptor stays open on purpose: if its number were reused, dlopen() would mistake the next plugin for this one. */
int plugin_load(const struct version_file *file, const char *path, const char *expected_name, struct plugin *ret,
                char *why, size_t why_capacity)
{
    int rc = plugin_check_host(file, path, why, why_capacity);
    if (rc != 0) return rc;

    struct plugin plugin;
    char copy[64];
    int fd = memfd_create("lockstep-machine", MFD_CLOEXEC);
    rc = fd >= 0 ? write_content(fd, file) : code_of_errno(errno);
    if (rc != 0) {
        (void)text_fail(rc, why, why_capacity, "plugin %s: cannot be copied to memory: %s; free some memory", path,
                        strerror(errno));
        if (fd >= 0) (void)close(fd);
        return rc;
    }

    /* A debugger finds the file by this path only if the path names the process by its number. */
    char self[32] = "";
    if (readlink("/proc/self", self, sizeof self - 1) <= 0) strcpy(self, "self");
    snprintf(copy, sizeof copy, "/proc/%s/fd/%d", self, fd);

    rc = load_copy(file, path, copy, expected_name, &plugin, why, why_capacity);
    if (rc == 0) *ret = plugin;
    return rc;
}

/* The shared memory in which the child process of plugin_describe() leaves its result. */
struct description {
    bool done;
    int error;
    struct plugin_file about;
    char why[1024];
};

/* The child process of plugin_describe(): load the plugin, and describe it in shared memory. `done` is set last, so
 * it stays false if the plugin crashes, exits, or hangs until the alarm fires. */
_Noreturn static void describe_and_exit(const struct version_file *file, const char *path, bool confines,
                                        struct description *ret)
{
    struct plugin plugin = {.handle = NULL};
    (void)alarm(DESCRIBE_SECONDS_MAX);
    (void)dup2(open("/dev/null", O_RDONLY), STDIN_FILENO);
    closefrom(STDERR_FILENO + 1);

    if (confines) ret->error = confinement_enter_reading(file, NULL, ret->why, sizeof ret->why);
    if (ret->error == 0) ret->error = plugin_load(file, path, NULL, &plugin, ret->why, sizeof ret->why);
    if (ret->error == 0) {
        snprintf(ret->about.name, sizeof ret->about.name, "%s", plugin.machine.name);
        snprintf(ret->about.version, sizeof ret->about.version, "%s", plugin.machine.version);

        const struct lockstep_runtime *runtime = runtime_of(&plugin.machine);
        const struct lockstep_managed *managed = runtime_definition(&plugin.machine, RUNTIME_MANAGED);
        ret->about.linkage = plugin_linkage(&plugin);
        ret->about.runtime = runtime->version;
        ret->about.queries_see_time = runtime_queries_see_time(&plugin.machine);
        ret->about.is_managed = managed != NULL;
        ret->about.has_convert = managed != NULL && managed->convert != NULL;
        if (runtime->example != NULL)
            runtime->example(plugin.machine.definition, ret->about.example, sizeof ret->about.example);

        struct service_table *service;
        ret->about.has_service = plugin.machine.service != NULL &&
                                 service_table_make(plugin.machine.service, &service, ret->why, sizeof ret->why) == 0;
        if (ret->about.has_service) {
            service_table_example(service, ret->about.example, sizeof ret->about.example);
            service_table_list_unserved(service, ret->about.unserved, sizeof ret->about.unserved);
        }
    }

    ret->done = true;
    _exit(0);
}

/* The plugin's code had write access to the description, so the strings may lack their terminators. */
static void description_terminate(struct description *description)
{
    struct plugin_file *about = &description->about;
    about->name[sizeof about->name - 1] = about->version[sizeof about->version - 1] = 0;
    about->example[sizeof about->example - 1] = about->unserved[sizeof about->unserved - 1] = 0;
    description->why[sizeof description->why - 1] = 0;
    linkage_terminate(&about->linkage);
    runtime_version_clean(&about->runtime);
}

int plugin_describe(const char *path, bool confines, struct plugin_file *ret, char *why, size_t why_capacity)
{
    struct version_file file;
    int rc = plugin_read(path, &file, why, why_capacity);
    if (rc != 0) return rc;

    /* Loading a plugin runs its constructors, so load it in a child process (X1). */
    struct description *shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pid_t pid = shared != MAP_FAILED ? fork() : -1;
    if (pid == 0) describe_and_exit(&file, path, confines, shared);
    while (pid > 0 && waitpid(pid, NULL, 0) < 0 && errno == EINTR) continue;
    if (pid > 0) description_terminate(shared);

    if (pid < 0)
        rc = text_fail(LOCKSTEP_ENOMEM, why, why_capacity,
                       "plugin %s: cannot start a process to check it: %s; raise the limits of this user", path,
                       strerror(errno));
    else if (!shared->done)
        rc = text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                       "plugin %s: it crashes, exits or hangs while it is loaded; check that the file is complete, "
                       "and look at its constructors",
                       path);
    else if (shared->error != 0)
        rc = text_fail(shared->error, why, why_capacity, "%s", shared->why);

    if (rc == 0) {
        *ret = shared->about;
        ret->file = file;
    } else {
        free(file.bytes);
    }
    if (shared != MAP_FAILED) (void)munmap(shared, sizeof *shared);
    return rc;
}

struct machine_version plugin_version(const struct plugin_file *plugin)
{
    struct machine_version version = {.id = plugin->file.id, .runtime = plugin->runtime};
    snprintf(version.text, sizeof version.text, "%s", plugin->version);
    return version;
}

/* --- finding the file --- */

static bool is_file(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0 && !S_ISDIR(about.st_mode);
}

/* The directory of the running binary; "" if /proc does not tell. */
static void program_directory(char *ret, size_t capacity)
{
    ssize_t count = readlink("/proc/self/exe", ret, capacity - 1);
    ret[count > 0 ? count : 0] = '\0';
    char *slash = strrchr(ret, '/');
    if (slash != NULL) *slash = '\0';
}

int plugin_find(const char *machine, const char *base_directory, char *ret_path, size_t capacity, char *why,
                size_t why_capacity)
{
    if (machine[0] == '\0')
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "machine: the name is empty; specify a built-in state machine such as \"kv\", or a file");

    const char *extension = strrchr(machine, '.');
    bool is_path = strchr(machine, '/') != NULL || (extension != NULL && strcmp(extension, ".so") == 0);
    if (is_path) {
        bool absolute = machine[0] == '/';
        int count =
            snprintf(ret_path, capacity, "%s%s%s", absolute ? "" : base_directory, absolute ? "" : "/", machine);
        if (count < 0 || (size_t)count >= capacity)
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                             "machine %s: the path is too long; choose a shorter one", machine);

        if (is_file(ret_path)) return 0;
        return text_fail(LOCKSTEP_ENOTFOUND, why, why_capacity,
                         "machine %s: there is no file %s; build it first, or name another one", machine, ret_path);
    }

    char beside[PATH_MAX];
    program_directory(beside, sizeof beside);
    const char *places[] = {getenv("LOCKSTEP_MACHINES"), beside, LOCKSTEP_MACHINES_DIRECTORY};
    char tried[2048] = "";
    for (size_t i = 0; i < sizeof places / sizeof places[0]; i++) {
        if (places[i] == NULL || places[i][0] == '\0') continue;
        int count = snprintf(ret_path, capacity, "%s/%s.so", places[i], machine);
        if (count < 0 || (size_t)count >= capacity) continue;
        if (is_file(ret_path)) return 0;
        text_append(tried, sizeof tried, "%s%s", tried[0] != 0 ? ", " : "", places[i]);
    }

    /* Of the released state machines, only this one needs a build option. */
    const char *advice = strcmp(machine, "sql") == 0
                             ? "for SQL, build lockstep with './dev build' or with meson's -Dsql=enabled"
                             : "name a .so file from 'lockstep machine build', or set LOCKSTEP_MACHINES";
    return text_fail(LOCKSTEP_ENOTFOUND, why, why_capacity, "machine %s: there is no %s.so in %s; %s", machine, machine,
                     tried, advice);
}
