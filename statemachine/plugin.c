/* SPDX-License-Identifier: Apache-2.0 */
/* plugin.c - see plugin.h. The only file that uses dlfcn.h.
 * Thread: the one that starts the node, before other threads exist.
 * Rule M7 (private-copy) is worded in README.md. dlopen's flags: RTLD_NOW finds a missing function now, and not in
 * apply. RTLD_LOCAL lets two machines use the same names. A plugin is never dlclosed, because its threads or exit
 * handlers would then crash.
 * A plugin is trusted, because it comes from the node's owner. The checks here find mistakes: another ABI, another
 * machine, a file that is not a plugin, missing members. */
#include "statemachine/plugin.h"

#include <dirent.h>
#include <dlfcn.h>
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <openssl/evp.h>

#include "base/assert.h"
#include "lockstep/errors.h"

enum {
    /* The members up to apply, which every plugin of ABI 1 must have. */
    MACHINE_BYTES_MIN = offsetof(struct lockstep_machine, apply) + sizeof(void *),
    PLUGIN_FILE_BYTES_MAX = 1 << 30,
    HEX_BYTES = 64,
    HEX_SHORT_BYTES = 12, /* so many digits of a SHA-256 name a file for people */
};
static_assert(offsetof(struct lockstep_machine, name) == 8, "size and abi come first, for ever");
static_assert(sizeof(struct lockstep_machine) % sizeof(void *) == 0, "nothing but pointers behind them");

/* Write the reason to `why`, and return the code. */
static int plugin_fail(int code, char *why, size_t why_room, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
static int plugin_fail(int code, char *why, size_t why_room, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(why, why_room, format, arguments);
    va_end(arguments);
    return code;
}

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

struct content {
    uint8_t *bytes;
    size_t count;
    uint8_t hash[32];
};

/* Read the whole file, so that the hash and the copy have the same content even if the file changes meanwhile.
 * The caller frees ret->bytes. */
static int plugin_read_file(const char *path, struct content *ret, char *why, size_t why_room)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return plugin_fail(code_of_errno(errno), why, why_room,
                           "plugin %s: cannot be read: %s; check the file and its permissions", path, strerror(errno));
    uint8_t *bytes = NULL;
    int rc = 0;
    struct stat about;
    if (fstat(fd, &about) != 0) {
        rc = plugin_fail(LOCKSTEP_EIO, why, why_room,
                         "plugin %s: cannot be read: %s; check the file and its permissions", path, strerror(errno));
        goto out;
    }
    if (!S_ISREG(about.st_mode) || about.st_size <= 0 || about.st_size > PLUGIN_FILE_BYTES_MAX) {
        rc = plugin_fail(LOCKSTEP_EINVAL, why, why_room,
                         "plugin %s: not a shared object: %s; name the .so file that `cc -shared -fPIC` made", path,
                         S_ISDIR(about.st_mode)    ? "it is a directory"
                         : !S_ISREG(about.st_mode) ? "it is not a regular file"
                         : about.st_size <= 0      ? "it is empty"
                                                   : "it is larger than 1 GiB");
        goto out;
    }
    size_t room = (size_t)about.st_size, count = 0;
    bytes = malloc(room);
    if (bytes == NULL) {
        rc = plugin_fail(LOCKSTEP_ENOMEM, why, why_room, "plugin %s: no memory for its %zu bytes; free some", path,
                         room);
        goto out;
    }
    while (count < room) {
        ssize_t got = read(fd, bytes + count, room - count);
        if (got < 0 && errno == EINTR) continue;
        if (got < 0) {
            rc =
                plugin_fail(LOCKSTEP_EIO, why, why_room,
                            "plugin %s: cannot be read: %s; check the file and its permissions", path, strerror(errno));
            goto out;
        }
        if (got == 0) break; /* the file has become shorter; dlopen() will report a problem */
        count += (size_t)got;
    }
    if (EVP_Digest(bytes, count, ret->hash, NULL, EVP_sha256(), NULL) != 1) {
        rc = plugin_fail(LOCKSTEP_EIO, why, why_room, "plugin %s: libcrypto cannot compute SHA-256", path);
        goto out;
    }
    ret->bytes = bytes;
    ret->count = count;
    bytes = NULL;
out:
    free(bytes);
    close(fd);
    return rc;
}

/* Whether the file exists and has this content. */
static bool holds_content(const char *path, const struct content *content)
{
    struct content found;
    char unused[1];
    if (plugin_read_file(path, &found, unused, sizeof unused) != 0) return false;
    bool same = memcmp(found.hash, content->hash, sizeof found.hash) == 0;
    free(found.bytes);
    return same;
}

static int write_content(int fd, const struct content *content)
{
    for (size_t done = 0; done < content->count;) {
        ssize_t put = write(fd, content->bytes + done, content->count - done);
        if (put < 0 && errno == EINTR) continue;
        if (put < 0) return code_of_errno(errno);
        done += (size_t)put;
    }
    return 0;
}

static int write_file(const char *path, const struct content *content)
{
    unlink(path); /* left by a process with the same id that was killed while writing */
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0500);
    if (fd < 0) return code_of_errno(errno);
    int rc = write_content(fd, content);
    if (rc == 0 && fsync(fd) != 0) rc = code_of_errno(errno); /* U7: the operator may have to go back to this copy */
    if (close(fd) != 0 && rc == 0) rc = code_of_errno(errno);
    return rc;
}

static bool is_on_noexec(const char *path)
{
    struct statvfs about;
    return statvfs(path, &about) == 0 && (about.f_flag & ST_NOEXEC) != 0;
}

/* Copy the plugin to a file in memory. Its descriptor stays open until the process ends, because dlopen() would take a
 * second plugin with the same path for the first. */
static int copy_to_memory(const struct content *content, const char *copy, char *ret_path, size_t room, char *why,
                          size_t why_room)
{
    int fd = memfd_create("lockstep-machine", MFD_CLOEXEC);
    int rc = fd >= 0 ? write_content(fd, content) : code_of_errno(errno);
    if (rc != 0) {
        int error = errno;
        if (fd >= 0) (void)close(fd);
        return plugin_fail(
            rc, why, why_room,
            "plugin copy %s: its file system is mounted noexec, and a copy in memory failed: %s; mount it without "
            "noexec",
            copy, strerror(error));
    }
    snprintf(ret_path, room, "/proc/self/fd/%d", fd);
    return 0;
}

static void content_hash_text(const uint8_t hash[HEX_BYTES / 2], char ret[HEX_BYTES + 1])
{
    for (size_t i = 0; i < HEX_BYTES / 2; i++) snprintf(ret + 2 * i, 3, "%02x", hash[i]);
}

static bool is_copy_name(const char *name)
{
    return strspn(name, "0123456789abcdef") == HEX_BYTES && strcmp(name + HEX_BYTES, ".so") == 0;
}

/* U7: refuse a file of which the folder has no copy, if the folder has copies of other files. */
static int plugin_guard(const char *path, const struct content *content, const char *directory, const char *accepted,
                        char *why, size_t why_room)
{
    char hex[HEX_BYTES + 1], newest[NAME_MAX + 1] = "";
    time_t newest_time = 0;
    content_hash_text(content->hash, hex);
    bool allowed = strlen(accepted) >= HEX_SHORT_BYTES && strncmp(hex, accepted, strlen(accepted)) == 0;
    DIR *folder = opendir(directory);
    if (folder == NULL && errno == ENOENT) return 0;
    if (folder == NULL)
        return plugin_fail(code_of_errno(errno), why, why_room,
                           "plugin folder %s: cannot be read: %s; check its permissions", directory, strerror(errno));
    for (const struct dirent *entry; (entry = readdir(folder)) != NULL;) {
        struct stat copy;
        if (!is_copy_name(entry->d_name)) continue;
        if (strncmp(entry->d_name, hex, HEX_BYTES) == 0) allowed = true;
        if (fstatat(dirfd(folder), entry->d_name, &copy, 0) != 0 || copy.st_mtime < newest_time) continue;
        newest_time = copy.st_mtime;
        snprintf(newest, sizeof newest, "%s", entry->d_name);
    }
    (void)closedir(folder);
    if (allowed || newest[0] == 0) return 0;
    return plugin_fail(LOCKSTEP_EVERSION, why, why_room,
                       "machine %s: this node last ran another file, and would apply old commands by the new rules. If "
                       "every old command keeps its effect, reply and hash, start with --accept-machine %.*s; "
                       "otherwise go back to %s/%s",
                       path, HEX_SHORT_BYTES, hex, directory, newest);
}

/* Make the private copy, unless it exists: a node must be able to start with a full disk. A copy that was left
 * incomplete by a crash has another hash and is replaced. */
static int make_copy(const char *directory, const struct content *content, struct plugin *plugin, char *ret_path,
                     size_t room, char *why, size_t why_room)
{
    lk_assert(room <= PATH_MAX);
    char hex[HEX_BYTES + 1];
    content_hash_text(content->hash, hex);
    /* Without a slash in the path, dlopen() would search the system's folders. */
    int count = snprintf(ret_path, room, "%s%s/%s.so", directory[0] == '/' ? "" : "./", directory, hex);
    char unfinished[PATH_MAX + 16];
    if (count < 0 || (size_t)count >= room)
        return plugin_fail(LOCKSTEP_EINVAL, why, why_room,
                           "plugin folder %s: the path is too long; choose a shorter one", directory);
    plugin->folder_made = mkdir(directory, 0700) == 0;
    if (!plugin->folder_made && errno != EEXIST)
        return plugin_fail(code_of_errno(errno), why, why_room,
                           "plugin folder %s: cannot be made: %s; check the folder above it and its permissions",
                           directory, strerror(errno));
    if (holds_content(ret_path, content)) return 0;
    snprintf(unfinished, sizeof unfinished, "%s.%ld", ret_path, (long)getpid());
    int rc = write_file(unfinished, content);
    if (rc == 0 && rename(unfinished, ret_path) != 0) rc = code_of_errno(errno);
    if (rc == 0) {
        snprintf(plugin->copy_made, sizeof plugin->copy_made, "%s", ret_path);
        return 0;
    }
    int error = errno;
    unlink(unfinished);
    if (plugin->folder_made) (void)rmdir(directory);
    return plugin_fail(rc, why, why_room, "plugin copy %s: cannot be written: %s; check the disk and its permissions",
                       ret_path, strerror(error));
}

int plugin_copy_keep(const struct plugin *plugin, const char *copy_directory)
{
    char hex[HEX_BYTES + 1], retired[NAME_MAX + 8];
    content_hash_text(plugin->content_hash, hex);
    DIR *folder = opendir(copy_directory);
    if (folder == NULL) return code_of_errno(errno);
    int rc = 0, fd = dirfd(folder);
    for (const struct dirent *entry; (entry = readdir(folder)) != NULL;) {
        if (!is_copy_name(entry->d_name) || strncmp(entry->d_name, hex, HEX_BYTES) == 0) continue;
        snprintf(retired, sizeof retired, "%s.old", entry->d_name);
        if (renameat(fd, entry->d_name, fd, retired) != 0) rc = code_of_errno(errno);
    }
    if (fsync(fd) != 0) rc = code_of_errno(errno);
    (void)closedir(folder);
    return rc;
}

void plugin_copy_undo(const struct plugin *plugin)
{
    if (plugin->copy_made[0] == 0) return;
    (void)unlink(plugin->copy_made);
    char folder[sizeof plugin->copy_made];
    snprintf(folder, sizeof folder, "%.*s", (int)(strrchr(plugin->copy_made, '/') - plugin->copy_made),
             plugin->copy_made);
    if (plugin->folder_made) (void)rmdir(folder);
}

/* Find the exported table. *ret_bytes is its size in the plugin's symbol table. */
static const void *find_table(void *handle, size_t *ret_bytes)
{
    void *table = dlsym(handle, LOCKSTEP_MACHINE_SYMBOL);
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

/* The first problem of the table; NULL = there is none. */
static const char *find_fault(const struct lockstep_machine *machine)
{
    if (machine->name == NULL || !is_machine_name(machine->name)) return "its name is not 1 to 63 of a-z 0-9 - _";
    if (machine->version == NULL || !is_printable(machine->version))
        return "its version is not 1 to 63 printable characters";
    if (machine->open == NULL) return "it has no open";
    if (machine->close == NULL) return "it has no close";
    if (machine->apply == NULL) return "it has no apply";
    bool some = machine->snapshot_begin != NULL || machine->snapshot_write != NULL || machine->snapshot_end != NULL ||
                machine->restore != NULL;
    bool all = machine->snapshot_begin != NULL && machine->snapshot_write != NULL && machine->snapshot_end != NULL &&
               machine->restore != NULL;
    if (some && !all) return "snapshot_begin, snapshot_write, snapshot_end and restore come together or not at all";
    return NULL;
}

/* Copy the part of the plugin's table that this version knows. Members beyond the plugin's `size` stay NULL. */
static int read_table(const char *path, const void *table, size_t table_bytes, struct lockstep_machine *ret, char *why,
                      size_t why_room)
{
    uint32_t head[2] = {0, 0}; /* the members size and abi */
    if (table_bytes >= sizeof head) memcpy(head, table, sizeof head);
    if (head[1] != LOCKSTEP_MACHINE_ABI && table_bytes >= sizeof head)
        return plugin_fail(LOCKSTEP_EABI, why, why_room,
                           "plugin %s: built for ABI %u, this lockstep has ABI %d; build it again with this version's "
                           "lockstep/machine.h",
                           path, head[1], LOCKSTEP_MACHINE_ABI);
    size_t size = head[0];
    if (size < MACHINE_BYTES_MIN || size > table_bytes)
        return plugin_fail(LOCKSTEP_EINVAL, why, why_room,
                           "plugin %s: its table claims %zu bytes, has %zu, and needs at least %d for ABI %d; set "
                           ".size = sizeof(struct lockstep_machine)",
                           path, size, table_bytes, MACHINE_BYTES_MIN, LOCKSTEP_MACHINE_ABI);
    if (size > sizeof *ret) size = sizeof *ret;
    memset(ret, 0, sizeof *ret);
    memcpy(ret, table, size - size % sizeof(void *)); /* ignore an incomplete member */
    return 0;
}

/* Load the copy and check its table. */
static int load_copy(const char *path, const char *copy, const char *expected_name, struct plugin *plugin, char *why,
                     size_t why_room)
{
    void *handle = dlopen(copy, RTLD_NOW | RTLD_LOCAL);
    if (handle == NULL)
        return plugin_fail(LOCKSTEP_EINVAL, why, why_room,
                           "plugin %s: cannot be loaded: %s; build it with `cc -shared -fPIC`, for this machine", path,
                           dlerror());
    size_t table_bytes = 0;
    const void *table = find_table(handle, &table_bytes);
    if (table == NULL)
        return plugin_fail(
            LOCKSTEP_EABI, why, why_room,
            "plugin %s: it exports no table `%s`, so its ABI is unknown (this lockstep has ABI %d); define it "
            "as lockstep/machine.h shows at its end",
            path, LOCKSTEP_MACHINE_SYMBOL, LOCKSTEP_MACHINE_ABI);
    int rc = read_table(path, table, table_bytes, &plugin->machine, why, why_room);
    if (rc != 0) return rc;
    const char *fault = find_fault(&plugin->machine);
    if (fault != NULL)
        return plugin_fail(LOCKSTEP_EINVAL, why, why_room, "plugin %s: %s; see lockstep/machine.h of ABI %d", path,
                           fault, LOCKSTEP_MACHINE_ABI);
    if (expected_name != NULL && strcmp(expected_name, plugin->machine.name) != 0)
        return plugin_fail(
            LOCKSTEP_EFOREIGN, why, why_room,
            "plugin %s: contains the machine `%s` version %s, but `%s` is expected; name the right file, or make "
            "both names the same",
            path, plugin->machine.name, plugin->machine.version, expected_name);
    snprintf(plugin->name, sizeof plugin->name, "%s", plugin->machine.name);
    snprintf(plugin->version, sizeof plugin->version, "%s", plugin->machine.version);
    return 0;
}

/* accepted: as for plugin_load_known(); NULL = any file may be loaded. */
static int plugin_open(const char *path, const char *copy_directory, const char *expected_name, const char *accepted,
                       struct plugin *ret, char *why, size_t why_room)
{
    struct content content;
    struct plugin plugin = {.name = ""};
    char copy[PATH_MAX], loaded[32] = ""; /* loaded: path of the copy in memory, if one was needed */
    if (strlen(path) >= sizeof plugin.path)
        return plugin_fail(LOCKSTEP_EINVAL, why, why_room,
                           "plugin: the path is longer than %zu bytes; choose a shorter one", sizeof plugin.path - 1);
    snprintf(plugin.path, sizeof plugin.path, "%s", path);
    int rc = plugin_read_file(path, &content, why, why_room);
    if (rc != 0) return rc;
    memcpy(plugin.content_hash, content.hash, sizeof plugin.content_hash);
    /* The guard comes first, because a copy says that the file has run. */
    if (accepted != NULL) rc = plugin_guard(path, &content, copy_directory, accepted, why, why_room);
    if (rc == 0) rc = make_copy(copy_directory, &content, &plugin, copy, sizeof copy, why, why_room);
    if (rc == 0 && is_on_noexec(copy)) rc = copy_to_memory(&content, copy, loaded, sizeof loaded, why, why_room);
    free(content.bytes);
    if (rc == 0) rc = load_copy(path, loaded[0] != 0 ? loaded : copy, expected_name, &plugin, why, why_room);
    if (rc != 0) {
        plugin_copy_undo(&plugin);
        return rc;
    }
    *ret = plugin;
    return 0;
}

int plugin_load(const char *path, const char *copy_directory, const char *expected_name, struct plugin *ret, char *why,
                size_t why_room)
{
    return plugin_open(path, copy_directory, expected_name, NULL, ret, why, why_room);
}

int plugin_load_known(const char *path, const char *copy_directory, const char *accepted, struct plugin *ret, char *why,
                      size_t why_room)
{
    return plugin_open(path, copy_directory, NULL, accepted, ret, why, why_room);
}

/* --- finding the file --- */

static bool is_file(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0 && !S_ISDIR(about.st_mode);
}

/* The folder of the running program; "" if /proc does not tell. */
static void program_directory(char *ret, size_t room)
{
    ssize_t count = readlink("/proc/self/exe", ret, room - 1);
    ret[count > 0 ? count : 0] = '\0';
    char *slash = strrchr(ret, '/');
    if (slash != NULL) *slash = '\0';
}

int plugin_find(const char *machine, const char *base_directory, char *ret_path, size_t room, char *why,
                size_t why_room)
{
    if (machine[0] == '\0')
        return plugin_fail(LOCKSTEP_EINVAL, why, why_room,
                           "machine: the name is empty; name one that is shipped, as \"kv\", or a file");
    if (strchr(machine, '/') != NULL) {
        bool absolute = machine[0] == '/';
        int count = snprintf(ret_path, room, "%s%s%s", absolute ? "" : base_directory, absolute ? "" : "/", machine);
        if (count < 0 || (size_t)count >= room)
            return plugin_fail(LOCKSTEP_EINVAL, why, why_room, "machine %s: the path is too long; choose a shorter one",
                               machine);
        if (is_file(ret_path)) return 0;
        return plugin_fail(LOCKSTEP_ENOTFOUND, why, why_room,
                           "machine %s: there is no file %s; build it first, or name another one", machine, ret_path);
    }
    char beside[PATH_MAX];
    program_directory(beside, sizeof beside);
    const char *places[] = {getenv("LOCKSTEP_MACHINES"), beside, LOCKSTEP_MACHINES_DIRECTORY};
    char tried[2048] = "";
    size_t used = 0;
    for (size_t i = 0; i < sizeof places / sizeof places[0]; i++) {
        if (places[i] == NULL || places[i][0] == '\0') continue;
        int count = snprintf(ret_path, room, "%s/%s.so", places[i], machine);
        if (count < 0 || (size_t)count >= room) continue;
        if (is_file(ret_path)) return 0;
        if (used < sizeof tried)
            used += (size_t)snprintf(tried + used, sizeof tried - used, "%s%s", used > 0 ? ", " : "", places[i]);
    }
    return plugin_fail(
        LOCKSTEP_ENOTFOUND, why, why_room,
        "machine %s: there is no %s.so in %s; set LOCKSTEP_MACHINES, or name a file by a path with a '/'", machine,
        machine, tried);
}
