/* SPDX-License-Identifier: Apache-2.0 */
/* system.c - see system.h. */
#include "server/system.h"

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
