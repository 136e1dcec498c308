/* SPDX-License-Identifier: Apache-2.0 */
/* system.c - see system.h. */
#include "server/system.h"

#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include <uv.h>

#include "base/text.h"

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

/* The lowest memory.max of this process's cgroup (version 2) and its parents. libuv 1.44 reads only version 1. */
static uint64_t system_cgroup_bytes(void)
{
    char group[PATH_MAX] = "", line[PATH_MAX + 32];
    uint64_t lowest = UINT64_MAX, bytes;
    FILE *file = fopen("/proc/self/cgroup", "re");
    if (file == NULL) return lowest;
    while (fgets(line, sizeof line, file) != NULL)
        if (strncmp(line, "0::/", 4) == 0)
            text_append(group, sizeof group, "%.*s/", (int)strcspn(line + 3, "\n"), line + 3);
    (void)fclose(file);
    for (char *end; (end = strrchr(group, '/')) != NULL;) {
        *end = 0;
        (void)snprintf(line, sizeof line, "/sys/fs/cgroup%s/memory.max", group);
        if ((file = fopen(line, "re")) == NULL) continue;
        if (fscanf(file, "%" SCNu64, &bytes) == 1 && bytes < lowest) lowest = bytes;
        (void)fclose(file);
    }
    return lowest;
}

uint64_t system_memory_bytes(void)
{
    const uint64_t limits[] = {uv_get_constrained_memory(), system_cgroup_bytes()};
    uint64_t bytes = uv_get_total_memory();
    for (size_t i = 0; i < sizeof limits / sizeof *limits; i++)
        if (limits[i] != 0 && limits[i] < bytes) bytes = limits[i];
    return bytes;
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
