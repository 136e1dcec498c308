/* SPDX-License-Identifier: Apache-2.0 */
/* folders.c - checks a node's directories before they are used.
 *
 * The checks of owners and mounts turn an obscure I/O error during startup into a message that says how to fix the
 * cause. The checks of writers are for security: the node loads plugins from these directories, so anyone who can
 * write there can run code as the node (F15 in server/api/README.md). */
#include "server/config/folders.h"

#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <libgen.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <uv.h>

#include "base/fds.h"
#include "base/text.h"
#include "base/volume.h"
#include "lockstep/errors.h"
#include "statemachine/runner/loader/plugin.h"

/* The name of a user, or the number if there is no name. The result is overwritten by the next call. */
static const char *user_name(uid_t id)
{
    static char number[16];
    const struct passwd *user = getpwuid(id);
    (void)snprintf(number, sizeof number, "%u", (unsigned)id);
    return user != NULL ? user->pw_name : number;
}

int folder_check_owner(const char *directory, char *why, size_t why_capacity)
{
    static const char *const names[] = {"",          "/lock",          "/identity", "/boot",
                                        "/data.mdb", "/data.mdb-lock", "/journal",  "/plugins"};

    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        char path[4096 + 16], self[33];
        struct stat about;
        (void)snprintf(path, sizeof path, "%s%s", directory, names[i]);
        if (access(path, R_OK | W_OK) == 0 || errno != EACCES) continue;
        if (stat(path, &about) != 0 || about.st_uid == geteuid()) continue;

        (void)snprintf(self, sizeof self, "%s", user_name(geteuid()));
        return text_fail(LOCKSTEP_EIO, why, why_capacity,
                         "%.300s belongs to %s, and this node runs as %s; change the owner: chown -R %s %s", path,
                         user_name(about.st_uid), self, self, text_shell_word(directory).text);
    }
    return 0;
}

int folder_check_mount(const char *directory, char *why, size_t why_capacity)
{
    char copy[4096];
    (void)snprintf(copy, sizeof copy, "%s", directory);
    const char *existing = access(directory, F_OK) == 0 ? directory : dirname(copy);
    if (access(existing, W_OK) == 0 || errno != EROFS) return 0;

    return text_fail(
        LOCKSTEP_EIO, why, why_capacity,
        "%.300s is on a read-only file system; mount it read-write, or under systemd add ReadWritePaths=%.300s "
        "to the unit",
        existing, existing);
}

/* Whether only this node belongs to the file's group (F15). Many systems give each user a group of the same name with
 * no other members. Kubernetes gives a pod and its volumes an unnamed group (fsGroup). */
static bool group_is_private(const struct stat *about)
{
    const struct group *group = getgrgid(about->st_gid);
    if (group == NULL) return about->st_gid == getegid() || group_member(about->st_gid);
    return group->gr_mem[0] == NULL &&
           (strcmp(group->gr_name, user_name(about->st_uid)) == 0 || strcmp(group->gr_name, user_name(geteuid())) == 0);
}

/* Return EINVAL if another user can write the path. A missing path passes. `what` names the path in the message. */
static int writers_check(const char *what, const char *path, char *why, size_t why_capacity)
{
    struct stat about;
    if (stat(path, &about) != 0 || (S_ISDIR(about.st_mode) && volume_is_read_only(path))) return 0;

    const bool others_can_write =
        (about.st_mode & S_IWOTH) != 0 || ((about.st_mode & S_IWGRP) != 0 && !group_is_private(&about));
    if (!others_can_write) return 0;

    /* The sticky bit marks a shared directory such as /tmp, where chmod would be bad advice. */
    bool is_public = (about.st_mode & S_ISVTX) != 0;
    return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                     "%s %.300s: other users may write it; on a volume that only this node can reach, set "
                     "check_file_modes = false; otherwise %s: chmod go-w %s",
                     what, path, is_public ? "use a private directory, or if no other program uses this one" : "run",
                     text_shell_word(path).text);
}

int folders_find_plugin(const struct server_options *options, char *ret_path, size_t capacity, char *why,
                        size_t why_capacity)
{
    int rc = plugin_find(options->machine, options->base_directory, ret_path, capacity, why, why_capacity);
    if (rc != LOCKSTEP_ENOTFOUND) return rc;

    char stored[4096 + 16];
    (void)snprintf(stored, sizeof stored, "%s/plugins", options->node.data_directory);
    if (access(stored, F_OK) == 0)
        text_append(why, why_capacity, ". If the file is lost, copy any version from %s to its place", stored);
    return rc;
}

int folders_check_plugin(const struct server_options *options, const char *path, char *why, size_t why_capacity)
{
    char copy[4096];
    if (!options->checks_file_modes) return 0;

    (void)snprintf(copy, sizeof copy, "%s", path);
    int rc = writers_check("plugin directory", dirname(copy), why, why_capacity);
    return rc != 0 ? rc : writers_check("machine", path, why, why_capacity);
}

int folders_check_writers(const struct server_options *options, char *why, size_t why_capacity)
{
    const struct node_options *o = &options->node;
    char stored[4096 + 16];
    if (!options->checks_file_modes) return 0;

    (void)snprintf(stored, sizeof stored, "%s/plugins", o->data_directory);
    int rc = writers_check("data directory", o->data_directory, why, why_capacity);
    if (rc == 0) rc = writers_check("plugin directory", stored, why, why_capacity);
    if (rc == 0) rc = writers_check("journal directory", o->journal_directory, why, why_capacity);
    return rc;
}

bool folder_is_own(const char *directory)
{
    static const char *const names[] = {"", "/plugins"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        char path[4096 + 128];
        struct stat about;
        (void)snprintf(path, sizeof path, "%s%s", directory, names[i]);

        /* Use lstat(), so that a symbolic link planted by another user does not pass as our directory. */
        if (lstat(path, &about) != 0 || !S_ISDIR(about.st_mode)) return false;
        if (about.st_uid != geteuid() || (about.st_mode & (S_IWGRP | S_IWOTH)) != 0) return false;
    }

    return fds_user_is_known(geteuid());
}

/* --- flushes --- */

/* Create a file without a name, so that an interrupted measurement leaves nothing behind. Returns -1 with errno on
 * failure. */
static int nameless_file_open(const char *directory)
{
    char path[4096 + 16];
    int fd = open(directory, O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600);
    if (fd >= 0 || errno != EOPNOTSUPP) return fd;

    /* The file system does not support O_TMPFILE. */
    (void)snprintf(path, sizeof path, "%s/flush-XXXXXX", directory);
    fd = mkostemp(path, O_CLOEXEC);
    if (fd >= 0) (void)unlink(path);
    return fd;
}

/* Time `count` writes of one page, each followed by a flush. Returns false with errno on failure. */
static bool flushes_run(int fd, uint64_t *took_ns, unsigned count)
{
    enum { PAGE_BYTES = 4096 };
    uint8_t page[PAGE_BYTES] = {0};

    /* Allocate the blocks first, as the journal does, so that the timed flushes need no metadata updates. */
    errno = ENOSPC; /* a short write sets no errno */
    for (unsigned i = 0; i < count; i++)
        if (write(fd, page, PAGE_BYTES) != PAGE_BYTES) return false;
    if (fsync(fd) != 0) return false;

    memset(page, 0xa5, sizeof page);
    for (unsigned i = 0; i < count; i++) {
        uint64_t begin_ns = uv_hrtime();
        if (pwrite(fd, page, PAGE_BYTES, (off_t)i * PAGE_BYTES) != PAGE_BYTES || fdatasync(fd) != 0) return false;
        took_ns[i] = uv_hrtime() - begin_ns;
    }
    return true;
}

static int flush_time_compare(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

int folder_time_flushes(const char *directory, uint64_t *took_ns, unsigned count)
{
    int fd = nameless_file_open(directory);
    if (fd < 0) return errno;

    int error = flushes_run(fd, took_ns, count) ? 0 : errno;
    (void)close(fd);
    if (error == 0) qsort(took_ns, count, sizeof *took_ns, flush_time_compare);
    return error;
}
