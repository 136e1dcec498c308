/* SPDX-License-Identifier: Apache-2.0 */
/* lint.c - see lint.h.
 *
 * Replicas stay identical only if the state machine depends on nothing but its commands. A plugin that imports
 * time() or getenv() probably breaks that rule, even on a path that no test reaches. A *hazard* is a class of such
 * symbols, with one message. The lint matches the plugin's ELF symbols against hazards[], and reports one diagnostic
 * per hazard. Direct system calls have no symbol, so a clean result is not a proof. */
#include "kit/testing/lint.h"

#include <assert.h>
#include <elf.h>
#include <fnmatch.h>
#include <stdlib.h>

#include "base/text.h"
#include "statemachine/runner/loader/elf_file.h"

enum hazard {
    HAZARD_CLOCK,
    HAZARD_RANDOM,
    HAZARD_HOST,
    HAZARD_THREADS,
    HAZARD_FILES,
    HAZARD_DESCRIPTORS,
    HAZARD_REPLACED,
    HAZARD_BORROWED,
    HAZARD_TWO_RUNTIMES,
    HAZARD_UNBOUND,
    HAZARD_LIBRARY,
    HAZARD_OUTPUT,
    HAZARD_MATH,
    HAZARD_PACKED,
    HAZARD_STATICS,
    HAZARD_UNSERVED,
    HAZARD_CLIENT_STREAM,
    HAZARDS
};

static const struct {
    const char *name;
    bool is_error;
    const char *text, *advice;
    const char *functions; /* a * stands for any text; _FORTIFY_SOURCE renames some calls to __NAME_chk */
} hazards[] = {
    [HAZARD_CLOCK] = {"clock", true, "uses a clock", "take the time from time_ns, and wait with a timer",
                      "time times clock clock_gettime gettimeofday timespec_get getrusage sleep usleep nanosleep "
                      "clock_nanosleep _ZNSt6chrono*"},
    [HAZARD_RANDOM] = {"random", true, "uses the process's random numbers",
                       "compute them from the position (in Rust, use BTreeMap for HashMap)",
                       "rand random drand48 lrand48 mrand48 getrandom getentropy arc4random* _ZNSt13random_device*"},
    [HAZARD_HOST] = {"host", true, "depends on its host", "send settings as commands",
                     "getenv secure_getenv environ getpid gettid getuid gethostname __gethostname_chk uname setlocale "
                     "localtime* mktime ctime*"},
    [HAZARD_THREADS] = {"threads", true, "starts threads or processes", "do all work within lockstep's calls",
                        "pthread_create thrd_create fork system popen posix_spawn* execl* execv* _ZNSt6thread*"},
    [HAZARD_FILES] = {"files", true, "uses files or the network", "leave the world outside to a client or a worker",
                      "open open64 openat* fopen* opendir stat stat64 access read pread* socket connect getaddrinfo "
                      "__open*_2 __read_chk __pread*_chk dlopen _ZNSt13basic_filebuf*"},
    [HAZARD_DESCRIPTORS] = {"descriptors", true, "has descriptors that JSON and reflection cannot use",
                            "make them with protoc --include_imports", ""},
    [HAZARD_REPLACED] = {"replaced", true, LINKAGE_REPLACED_TEXT, LINKAGE_BIND_ADVICE, ""},
    [HAZARD_BORROWED] = {"borrowed", true, LINKAGE_BORROWED_TEXT, LINKAGE_BORROWED_ADVICE, ""},
    [HAZARD_TWO_RUNTIMES] = {"libstdc++", true, "calls a shared C++ library, but has a libstdc++ of its own",
                             "link that library statically, or add -l:libstdc++.so.6", ""},
    [HAZARD_UNBOUND] = {"unbound", false, LINKAGE_UNBOUND_TEXT, LINKAGE_BIND_ADVICE, ""},
    [HAZARD_LIBRARY] = {"library", false, "needs a shared library, which is outside the file's version",
                        "install the same release of that library on all nodes", ""},
    [HAZARD_OUTPUT] = {"output", false, "prints", "every replica prints, and again at each restart",
                       "printf vprintf fprintf vfprintf __printf_chk __fprintf_chk puts fputs putchar fwrite perror "
                       "__vprintf_chk __vfprintf_chk write syslog __syslog_chk _ZSt4cout _ZSt4cerr"},
    [HAZARD_MATH] = {"math", false, "uses libm, whose last bit depends on the processor",
                     "use integers, or the sandbox",
                     "sin* cos* tan* asin* acos* atan* exp expf expl exp2* exp10* expm1* log logf logl log2* log1* "
                     "pow* cbrt* hypot* erf* lgamma* tgamma*"},
    [HAZARD_PACKED] = {"any", false, "uses Any::PackFrom(), which orders a map differently on each replica",
                       "use lockstep::pack()", "_ZN6google8protobuf*PackFrom*"},
    [HAZARD_STATICS] = {"statics", false, "has static variables, which no snapshot holds",
                        "make them const, or a part of the state", ""},
    [HAZARD_UNSERVED] = {"unserved", false, "lacks methods of its .proto file",
                         "add them to the table, or their clients get UNIMPLEMENTED", ""},
    [HAZARD_CLIENT_STREAM] = {"stream", false,
                              "has a command with a client stream, which answers only for its last message",
                              "each message is a command of its own, so stream the responses too, or send a list", ""},
};
static_assert(sizeof hazards / sizeof hazards[0] == HAZARDS, "each hazard has a row");

#define LIBSTDCXX_MARK "terminate called without an active exception"

/* A language's runtime has suspicious symbols of its own. They say nothing about the state machine, so they are left
 * out. */
static const struct {
    const char *name;
    const char *mark;                  /* a text that each file with the runtime contains, even if it is stripped */
    const char *functions, *variables; /* the runtime's own */
    const char *text, *advice;         /* the uses that no symbol shows any more; NULL = the runtime allows none */
    const char *files;                 /* its source files whose variables have ordinary names; may be NULL */
} runtimes[] = {
    {"rust", "run with `RUST_BACKTRACE=1` environment variable", "clock_gettime getenv gettid open64 stat64 read write",
     "*3std* *4core* *6memchr* *10std_detect* _rust_* *14lockstep_state6panics*",
     "has Rust's standard library, whose symbols hide any use of a clock, the environment, files or output",
     "'lockstep machine test' finds only the clock", NULL},
    {"go", "\xff Go buildinf:", "nanosleep pthread_create fprintf vfprintf fwrite", "*",
     "has Go's runtime, so no symbol shows what its Go code uses",
     "'lockstep machine test' finds the order of a map, but can miss a clock, goroutines, the environment and files",
     NULL},
    {"typescript", "globalThis.lockstep = ", "clock_gettime fwrite __fprintf_chk", "*", NULL, NULL, NULL},
    {"libstdc++", LIBSTDCXX_MARK, "secure_getenv fputs fwrite fprintf",
     "_ZSt* _ZNS[tsb]* _ZZSt* _ZZNSt* _ZZNKSt* _Z*N9__gnu_cxx* _Z*N10__cxxabiv1* _Z*N14__gnu_internal*", NULL, NULL,
     "atexit_thread.* cxx11-ios_failure.* cxx_exceptions.c eh_alloc.* eh_globals.* floating_from_chars.* future.* "
     "ios_errcat.* locale.* locale_init.* new_handler.* system_error.*"},
};
enum { RUNTIMES = sizeof runtimes / sizeof runtimes[0] };

/* Variables that compilers add, and protoc. */
#define COMPILER_VARIABLES                                                                                             \
    "completed.* __* DW.ref.* _ZStL8__ioinit _ZGV* *_2eproto* *_default_instance_* *_break_this_code_default_*"
/* The source files that protoc generates. */
#define GENERATED_FILES "*.pb.cc"
/* What state.hpp keeps between calls, which affects no result. */
#define WRAPPER_VARIABLES "_ZN8lockstep6detail* _ZZN8lockstep6detail*"
/* Only a sandbox has this symbol, and its other symbols are lockstep's own. */
#define SANDBOX_SYMBOL "lockstep_sandbox"
/* `machine build` defines a symbol with this prefix for each import that libstdc++ would otherwise hide. */
#define USE_PREFIX "lockstep_uses_"

struct lint {
    const char *allowed;                       /* patterns of symbols that are not reported; NULL = none */
    char symbols[HAZARDS][LINT_SYMBOLS_BYTES]; /* "" = no diagnostic */
    bool has_runtime[RUNTIMES];
    bool has_own_libstdcxx;
    bool is_sandboxed;
};

/* Take the next name from a list that is separated by commas or spaces. Returns false at the end of the list. */
static bool symbol_list_next(const char **list, struct elf_name *ret)
{
    const char *name = *list + strspn(*list, ", ");
    size_t bytes = strcspn(name, ", ");

    snprintf(ret->text, sizeof ret->text, "%.*s", (int)bytes, name);
    *list = name + bytes;
    return bytes > 0;
}

static bool symbol_is_among(const char *symbol, const char *patterns)
{
    for (struct elf_name pattern; symbol_list_next(&patterns, &pattern);)
        if (fnmatch(pattern.text, symbol, 0) == 0) return true;
    return false;
}

static bool symbol_is_of_runtime(const struct lint *lint, const char *symbol, bool is_variable)
{
    for (size_t i = 0; i < RUNTIMES; i++)
        if (lint->has_runtime[i] &&
            symbol_is_among(symbol, is_variable ? runtimes[i].variables : runtimes[i].functions))
            return true;
    return false;
}

static bool symbol_file_is_of_runtime(const struct lint *lint, const char *file)
{
    for (size_t i = 0; i < RUNTIMES; i++)
        if (lint->has_runtime[i] && runtimes[i].files != NULL && symbol_is_among(file, runtimes[i].files)) return true;
    return false;
}

static void lint_add(struct lint *lint, enum hazard hazard, const char *symbol)
{
    char *list = lint->symbols[hazard];
    text_append(list, sizeof lint->symbols[0], "%s%s", list[0] != 0 ? ", " : "", symbol);
}

static void lint_add_symbol(struct lint *lint, enum hazard hazard, const char *symbol)
{
    /* The user allows a symbol by the name that was shown. */
    struct elf_name shown;
    text_printable(shown.text, sizeof shown.text, symbol, strlen(symbol));

    if (lint->allowed == NULL || !symbol_is_among(shown.text, lint->allowed)) lint_add(lint, hazard, shown.text);
}

static void lint_add_import(struct lint *lint, const char *symbol)
{
    for (enum hazard hazard = 0; hazard < HAZARDS; hazard++)
        if (symbol_is_among(symbol, hazards[hazard].functions)) lint_add_symbol(lint, hazard, symbol);
}

/* A shared library can change while the plugin's SHA-256 stays the same. Language runtimes are not reported,
 * nor is the runtime of a sanitizer, which cannot be linked statically into a plugin.
 *
 * Each release of protobuf, and of the Abseil that it needs, has a file name of its own. A node with another release
 * therefore cannot load the plugin, and the dry run rejects the upgrade. */
static void lint_add_libraries(struct lint *lint, const struct version_file *file)
{
    static const char other_runtimes[] = "libprotobuf-c.so.1 lib[alt]san.so* libubsan.so* libclang_rt.*";
    static const char named_by_release[] = "libprotobuf.so.* libprotobuf-lite.so.* libabsl_*.so.*";
    struct elf_name library;

    for (unsigned i = 0; elf_needed_library(file, i, &library); i++) {
        bool is_runtime = linkage_is_runtime_library(library.text) || symbol_is_among(library.text, other_runtimes);
        if (!is_runtime && !symbol_is_among(library.text, named_by_release))
            lint_add(lint, HAZARD_LIBRARY, library.text);
    }
}

/* Two copies of libstdc++ have their own error categories. libprotobuf's interface uses none, and that library also
 * exports some templates of the standard library. A sanitizer supplies the operators new and delete. */
static void lint_add_cxx_import(struct lint *lint, const char *symbol)
{
    static const char harmless[] =
        "*6google8protobuf* *4absl* _ZSt* _ZNSt* _ZNKSt* _ZT[VIS]St* _ZT[VIS]NSt* _Zn[wa]* _Zd[la]*";

    if (lint->has_own_libstdcxx && symbol_is_among(symbol, "_Z*") && !symbol_is_among(symbol, harmless))
        lint_add_symbol(lint, HAZARD_TWO_RUNTIMES, symbol);
}

static void lint_add_linkage(struct lint *lint, const struct linkage *linkage)
{
    static const enum hazard hazard_of[LINKAGE_KINDS] = {
        [LINKAGE_REPLACED] = HAZARD_REPLACED,
        [LINKAGE_BORROWED] = HAZARD_BORROWED,
        [LINKAGE_UNBOUND] = HAZARD_UNBOUND,
    };

    for (enum linkage_kind kind = 0; kind < LINKAGE_KINDS; kind++) {
        const char *list = linkage->symbols[kind];
        for (struct elf_name symbol; symbol_list_next(&list, &symbol);)
            lint_add_symbol(lint, hazard_of[kind], symbol.text);
    }
}

/* --- reading the ELF file; bytes beyond the end read as zero --- */

static Elf64_Ehdr elf_head(const struct version_file *file)
{
    Elf64_Ehdr head;
    elf_copy(file, 0, &head, sizeof head);
    return head;
}

/* Return a section header, or zeros for an index outside the table, such as SHN_ABS. */
static Elf64_Shdr elf_section(const struct version_file *file, uint32_t index)
{
    Elf64_Ehdr head = elf_head(file);
    Elf64_Shdr section;
    elf_copy(file, index < head.e_shnum ? head.e_shoff + index * sizeof section : UINT64_MAX, &section, sizeof section);
    return section;
}

static struct elf_name elf_name_at(const struct version_file *file, uint32_t section, uint32_t at)
{
    return elf_string(file, elf_section(file, section).sh_offset + at);
}

/* Symbols are classified by their whole names, because the telling part of a C++ name is often its end. */
static const char *elf_symbol_name(const struct version_file *file, Elf64_Shdr table, const Elf64_Sym *symbol)
{
    const char *name = elf_whole_string(file, elf_section(file, table.sh_link).sh_offset + symbol->st_name);
    return name != NULL ? name : "";
}

/* Whether a symbol is a writable global, static or thread-local variable. */
static bool elf_is_variable(const struct version_file *file, const Elf64_Sym *symbol)
{
    struct elf_name section = elf_name_at(file, elf_head(file).e_shstrndx, elf_section(file, symbol->st_shndx).sh_name);
    return symbol->st_size > 0 && symbol_is_among(section.text, ".data .bss .tdata .tbss");
}

/* Whether protoc has defined this variable for an extension, such as the option google.api.http. It has the name of the
 * extension, and the generated code contains the descriptor, in which the extended message follows that name. */
static bool symbol_is_proto_extension(const struct version_file *file, const char *symbol)
{
    enum { NAME_TAG = 0x0a, EXTENDEE_TAG = 0x12, NUMBER_TAG = 0x18, ONE_BYTE_LENGTH_MAX = 127 };
    if (strncmp(symbol, "_ZN", 3) != 0) return false;

    /* Each part of the mangled name has its length first, as in _ZN6google3api4httpE. */
    const char *rest = symbol + 3, *name = "";
    size_t bytes = 0;
    while (*rest >= '1' && *rest <= '9') {
        char *digits_end;
        bytes = strtoul(rest, &digits_end, 10);
        if (bytes > ONE_BYTE_LENGTH_MAX || bytes > strlen(digits_end)) return false;

        name = digits_end;
        rest = name + bytes;
    }
    if (bytes == 0 || strcmp(rest, "E") != 0) return false;

    char field[ONE_BYTE_LENGTH_MAX + 4];
    const size_t field_bytes =
        (size_t)snprintf(field, sizeof field, "%c%c%.*s%c", NAME_TAG, (int)bytes, (int)bytes, name, EXTENDEE_TAG);

    /* The name of the extended message begins with a dot. So does a method's request, but no number follows that. */
    const uint8_t *end = file->bytes + file->count;
    for (const uint8_t *at = file->bytes; (at = memmem(at, (size_t)(end - at), field, field_bytes)) != NULL;) {
        at += field_bytes;
        if (end - at < 2 || at[1] != '.') continue;

        const size_t extendee_bytes = 1 + (size_t)at[0]; /* with its length */
        if (extendee_bytes < (size_t)(end - at) && at[extendee_bytes] == NUMBER_TAG) return true;
    }
    return false;
}

/* Classify the symbols of one table. The loop is also bounded by the file size, because sh_size may be corrupt. */
static void lint_read_symbols(struct lint *lint, const struct version_file *file, Elf64_Shdr table)
{
    Elf64_Sym symbol;
    bool is_in_foreign_file = false;

    for (uint64_t at = 0; at < table.sh_size && at < file->count; at += sizeof symbol) {
        elf_copy(file, table.sh_offset + at, &symbol, sizeof symbol);
        const char *name = elf_symbol_name(file, table, &symbol);
        lint->is_sandboxed |= symbol_is_among(name, SANDBOX_SYMBOL);

        /* Static variables appear only in the full symbol table, after the name of their source file. */
        if (ELF64_ST_TYPE(symbol.st_info) == STT_FILE)
            is_in_foreign_file = symbol_file_is_of_runtime(lint, name) || symbol_is_among(name, GENERATED_FILES);
        if (is_in_foreign_file && ELF64_ST_BIND(symbol.st_info) == STB_LOCAL) continue;

        const bool is_variable = table.sh_type == SHT_SYMTAB && elf_is_variable(file, &symbol);
        if (is_variable && !symbol_is_among(name, COMPILER_VARIABLES " " WRAPPER_VARIABLES) &&
            !symbol_is_of_runtime(lint, name, true) && !symbol_is_proto_extension(file, name))
            lint_add_symbol(lint, HAZARD_STATICS, name);

        if (table.sh_type != SHT_DYNSYM) continue;
        if (symbol.st_shndx == SHN_UNDEF && !symbol_is_of_runtime(lint, name, false)) lint_add_import(lint, name);
        if (symbol.st_shndx == SHN_UNDEF && ELF64_ST_BIND(symbol.st_info) == STB_GLOBAL)
            lint_add_cxx_import(lint, name);
        if (symbol_is_among(name, USE_PREFIX "*")) lint_add_import(lint, name + strlen(USE_PREFIX));
    }
}

/* --- diagnostics --- */

static struct lint lint_file(const struct version_file *file, const struct linkage *linkage, const char *allowed)
{
    struct lint lint = {.allowed = allowed};
    for (size_t i = 0; i < RUNTIMES; i++)
        lint.has_runtime[i] = memmem(file->bytes, file->count, runtimes[i].mark, strlen(runtimes[i].mark)) != NULL;
    lint.has_own_libstdcxx = memmem(file->bytes, file->count, LIBSTDCXX_MARK, strlen(LIBSTDCXX_MARK)) != NULL;

    for (uint32_t i = 0; i < elf_head(file).e_shnum; i++) {
        Elf64_Shdr section = elf_section(file, i);
        if (section.sh_type == SHT_SYMTAB || section.sh_type == SHT_DYNSYM) lint_read_symbols(&lint, file, section);
    }

    /* Sandboxed code cannot call the C library, so the symbols found so far belong to lockstep. */
    if (lint.is_sandboxed) lint = (struct lint){.allowed = allowed, .is_sandboxed = true};
    lint_add_linkage(&lint, linkage);
    lint_add_libraries(&lint, file);
    return lint;
}

static_assert(HAZARDS + RUNTIMES <= LINT_DIAGNOSTICS_MAX, "a result has space for every diagnostic");

static void lint_collect_hazards(const struct lint *lint, struct lint_result *ret)
{
    ret->count = 0;
    ret->errors = 0;

    for (enum hazard i = 0; i < HAZARDS; i++) {
        if (lint->symbols[i][0] == 0) continue;

        struct lint_diagnostic *found = &ret->diagnostics[ret->count++];
        *found = (struct lint_diagnostic){
            .name = hazards[i].name,
            .level = hazards[i].is_error ? "error" : "warning",
            .text = hazards[i].text,
            .advice = hazards[i].advice,
        };
        memcpy(found->symbols, lint->symbols[i], sizeof found->symbols);
        if (hazards[i].is_error) ret->errors++;
    }
}

void lint_plugin(const struct plugin_file *plugin, struct lint_result *ret)
{
    struct lint lint = lint_file(&plugin->file, &plugin->linkage, NULL);
    lint_add(&lint, HAZARD_UNSERVED, plugin->unserved);
    lint_collect_hazards(&lint, ret);
}

/* Other gRPC servers answer such a call with a summary of all its messages. */
static void lint_add_client_streams(struct lint *lint, const struct service_table *service)
{
    for (const struct service_method *method = service->methods; method < service->methods + service->method_count;
         method++)
        if (method->kind == LOCKSTEP_METHOD_COMMAND && method->streams_requests && !method->streams_responses)
            lint_add_symbol(lint, HAZARD_CLIENT_STREAM, strrchr(method->path, '/') + 1);
}

void lint_machine(const struct machine_under_test *machine, const char *allowed, struct lint_result *ret)
{
    struct lint lint = lint_file(&machine->file, &machine->info.linkage, allowed);
    if (machine->service != NULL) {
        if (machine->transcoder == NULL) lint_add(&lint, HAZARD_DESCRIPTORS, machine->transcoder_failure);
        service_table_list_unserved(machine->service, lint.symbols[HAZARD_UNSERVED], sizeof lint.symbols[0]);
        lint_add_client_streams(&lint, machine->service);
    }
    lint_collect_hazards(&lint, ret);

    /* The symbols of a language runtime were ignored, so tell the user which hazards could be hidden among them. */
    for (size_t i = 0; i < RUNTIMES; i++) {
        if (!lint.has_runtime[i] || runtimes[i].text == NULL) continue;
        ret->diagnostics[ret->count++] = (struct lint_diagnostic){
            .name = runtimes[i].name,
            .level = "note",
            .text = runtimes[i].text,
            .advice = runtimes[i].advice,
        };
    }
}

bool lint_is_sandboxed(const struct machine_under_test *machine)
{
    return lint_file(&machine->file, &machine->info.linkage, NULL).is_sandboxed;
}

bool lint_has_runtime(const struct machine_under_test *machine, const char *name)
{
    const struct lint lint = lint_file(&machine->file, &machine->info.linkage, NULL);
    for (size_t i = 0; i < RUNTIMES; i++)
        if (strcmp(runtimes[i].name, name) == 0) return lint.has_runtime[i];
    return false;
}
