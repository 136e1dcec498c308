/* SPDX-License-Identifier: Apache-2.0 */
/* system.c - finds the memory and CPU limits of this process, and describes the host for support bundles.
 *
 * In a container or under systemd, the effective limit is that of a control group (cgroup), and not the host's
 * memory. Any ancestor of the process's group may set a limit, in the files of cgroup version 1 or 2, and the lowest
 * limit applies. */
#include "server/host/system.h"

#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include <uv.h>

#include "base/text.h"

/* Append a heading and the file's contents, truncated to the space that is left. */
static void system_add_file(char *text, const char *path)
{
    FILE *file = fopen(path, "re");
    text_append(text, SYSTEM_TEXT_BYTES_MAX, "\n# %s%s\n", path, file == NULL ? " cannot be read" : "");
    if (file == NULL) return;

    size_t bytes = strlen(text);
    bytes += fread(text + bytes, 1, SYSTEM_TEXT_BYTES_MAX - 1 - bytes, file);
    text[bytes] = 0;
    (void)fclose(file);
}

struct cgroup_limit {
    const char *controller; /* as in /proc/self/cgroup; "" = version 2 */
    const char *file, *key; /* the limit follows the key at the start of a line */
};

/* The files that limit a cgroup's memory. Above memory.high the kernel stalls the process, which is as bad as a
 * kill. */
static const struct cgroup_limit cgroup_memory_limits[] = {
    {"", "memory.max", ""},
    {"", "memory.high", ""},
    {"memory", "memory.limit_in_bytes", ""},
    {"memory", "memory.stat", "hierarchical_memory_limit "}, /* includes the ancestors that a container cannot see */
};

/* The files with a cgroup's CPU quota. Version 1 writes -1 for no quota, which is read as UINT64_MAX. */
static const struct cgroup_limit cgroup_cpu_limits[] = {
    {"", "cpu.max", ""},
    {"cpu", "cpu.cfs_quota_us", ""},
    {"cpu,cpuacct", "cpu.cfs_quota_us", ""},
};

static FILE *cgroup_file_open(const char *mounts, const char *controller, const char *group, const char *name)
{
    char path[PATH_MAX] = "";

    text_append(path, sizeof path, "%s/%s%s/%s", mounts, controller, group, name);
    return fopen(path, "re");
}

/* Read one limit of one group. Returns UINT64_MAX if the file is missing or has no number, as with the value "max". */
static uint64_t cgroup_limit_read(const char *mounts, const struct cgroup_limit *limit, const char *group)
{
    const size_t key_bytes = strlen(limit->key);
    uint64_t bytes = UINT64_MAX;
    char line[128];
    FILE *file = cgroup_file_open(mounts, limit->controller, group, limit->file);
    if (file == NULL) return bytes;

    while (fgets(line, sizeof line, file) != NULL)
        if (strncmp(line, limit->key, key_bytes) == 0 && sscanf(line + key_bytes, "%" SCNu64, &bytes) == 1) break;
    (void)fclose(file);
    return bytes;
}

/* A container may have only a subtree mounted. Drop the leading directories that lie outside. */
static const char *cgroup_path_visible(const char *mounts, const char *controller, const char *path)
{
    for (; *path != 0; path = strchrnul(path + 1, '/')) {
        FILE *processes = cgroup_file_open(mounts, controller, path, "cgroup.procs");
        if (processes == NULL) continue;
        (void)fclose(processes);
        break;
    }
    return path;
}

/* The lowest limit of the group and its ancestors. */
static uint64_t cgroup_limit_find(const char *mounts, const struct cgroup_limit *limit, const char *path)
{
    char group[PATH_MAX] = "";
    uint64_t lowest = UINT64_MAX;
    text_append(group, sizeof group, "%s/", cgroup_path_visible(mounts, limit->controller, path));

    /* Walk up to the root by removing one path component at a time. */
    for (char *end; (end = strrchr(group, '/')) != NULL;) {
        *end = 0;
        const uint64_t bytes = cgroup_limit_read(mounts, limit, group);
        lowest = MIN(lowest, bytes);
    }
    return lowest;
}

/* The lowest of these limits in all cgroups of a process. UINT64_MAX = none. */
static uint64_t cgroup_limits_lowest(const char *membership, const char *mounts, const struct cgroup_limit *limits,
                                     size_t count)
{
    char line[PATH_MAX];
    uint64_t lowest = UINT64_MAX;
    FILE *file = fopen(membership, "re");
    if (file == NULL) return lowest;

    /* Each line is ID:CONTROLLER:PATH. */
    while (fgets(line, sizeof line, file) != NULL) {
        char *rest = line;
        (void)strsep(&rest, ":");
        const char *controller = strsep(&rest, ":");
        const char *path = strsep(&rest, "\n");

        for (size_t i = 0; path != NULL && i < count; i++) {
            if (strcmp(controller, limits[i].controller) != 0) continue;
            const uint64_t value = cgroup_limit_find(mounts, &limits[i], path);
            lowest = MIN(lowest, value);
        }
    }
    (void)fclose(file);
    return lowest;
}

uint64_t system_cgroup_bytes(const char *membership, const char *mounts)
{
    const size_t count = sizeof cgroup_memory_limits / sizeof *cgroup_memory_limits;
    return cgroup_limits_lowest(membership, mounts, cgroup_memory_limits, count);
}

bool system_cgroup_has_cpu_quota(const char *membership, const char *mounts)
{
    const size_t count = sizeof cgroup_cpu_limits / sizeof *cgroup_cpu_limits;
    return cgroup_limits_lowest(membership, mounts, cgroup_cpu_limits, count) != UINT64_MAX;
}

bool system_cgroup_kills_group(const char *membership, const char *mounts, char *ret_directory, size_t capacity)
{
    static const struct cgroup_limit max = {"", "memory.max", ""}, oom_group = {"", "memory.oom.group", ""};
    static const char version_2[] = "0::";
    char line[PATH_MAX], group[PATH_MAX] = "";
    FILE *file = fopen(membership, "re");
    if (file == NULL) return false;

    while (fgets(line, sizeof line, file) != NULL) {
        line[strcspn(line, "\n")] = 0;
        if (strncmp(line, version_2, strlen(version_2)) == 0)
            text_append(group, sizeof group, "%s/", cgroup_path_visible(mounts, "", line + strlen(version_2)));
    }
    (void)fclose(file);

    /* Of equal limits, the ancestor's is reached first. */
    bool kills_group = false;
    uint64_t lowest = UINT64_MAX;
    for (char *end; (end = strrchr(group, '/')) != NULL;) {
        *end = 0;
        kills_group |= cgroup_limit_read(mounts, &oom_group, group) == 1;

        const uint64_t bytes = cgroup_limit_read(mounts, &max, group);
        if (bytes > lowest) continue;
        lowest = bytes;
        text_format(ret_directory, capacity, "%s%s", mounts, group);
    }
    return kills_group && lowest != UINT64_MAX;
}

uint64_t system_memory_bytes(void)
{
    const uint64_t cgroup_bytes = system_cgroup_bytes("/proc/self/cgroup", "/sys/fs/cgroup");
    const uint64_t host_bytes = uv_get_total_memory();

    return MIN(cgroup_bytes, host_bytes);
}

void system_describe(char ret[SYSTEM_TEXT_BYTES_MAX])
{
    static const char *const paths[] = {"/etc/os-release", "/proc/self/limits", "/proc/self/mounts"};
    uv_utsname_t kernel;
    char libc[64] = "";

    (void)uv_os_uname(&kernel); /* leaves empty texts on failure */
    (void)confstr(_CS_GNU_LIBC_VERSION, libc, sizeof libc);

    (void)snprintf(ret, SYSTEM_TEXT_BYTES_MAX,
                   "# at the node's start\n"
                   "lockstep    " LOCKSTEP_VERSION "\n"
                   "compiler    " __VERSION__ "\n"
                   "libraries   %s, libuv %s\n"
                   "kernel      %s %s %s %s\n"
                   "processors  %u\n"
                   "memory      %llu MiB\n",
                   libc, uv_version_string(), kernel.sysname, kernel.release, kernel.version, kernel.machine,
                   uv_available_parallelism(), (unsigned long long)(uv_get_total_memory() >> 20));
    for (size_t i = 0; i < sizeof paths / sizeof *paths; i++) system_add_file(ret, paths[i]);
}
