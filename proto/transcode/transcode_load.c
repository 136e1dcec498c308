/* SPDX-License-Identifier: Apache-2.0 */
/* transcode_load.c - finds and loads the module of transcode.h. Thread: any. */
#include <dlfcn.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "proto/transcode/transcode.h"

#define TRANSCODE_FILE "/lockstep-transcode.so"

/* Whether the module is next to the binary. The owners must match, because the binary may be in a shared directory
 * such as /tmp. */
static bool transcode_is_beside_program(char ret_path[PATH_MAX])
{
    struct stat program, module;
    ssize_t n = readlink("/proc/self/exe", ret_path, PATH_MAX - sizeof TRANSCODE_FILE);
    char *slash = n > 0 ? memrchr(ret_path, '/', (size_t)n) : NULL;
    if (slash == NULL) return false;

    strcpy(slash, TRANSCODE_FILE);
    return stat("/proc/self/exe", &program) == 0 && lstat(ret_path, &module) == 0 && module.st_uid == program.st_uid;
}

const struct transcode_module *transcode_module_load(char why[TRANSCODE_WHY_BYTES])
{
    char beside[PATH_MAX];
    void *file = dlopen(transcode_is_beside_program(beside) ? beside : TRANSCODE_DIRECTORY TRANSCODE_FILE, RTLD_NOW);
    const struct transcode_module *module = file != NULL ? dlsym(file, "transcode_module_1") : NULL;
    if (module != NULL) return module;

    snprintf(why, TRANSCODE_WHY_BYTES, "%.160s; install that file with the lockstep binary, and restart the node",
             dlerror());
    if (file != NULL) dlclose(file);
    return NULL;
}
