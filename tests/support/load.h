/* SPDX-License-Identifier: Apache-2.0 */
/* load.h - loads a machine's file into the test's own process. */
#ifndef LOCKSTEP_TESTS_SUPPORT_LOAD_H
#define LOCKSTEP_TESTS_SUPPORT_LOAD_H

#include <stdlib.h>

#include "statemachine/runner/loader/plugin.h"

/* plugin_read(), then plugin_load(). */
static inline int load_plugin(const char *path, const char *name, struct plugin *ret, char *why, size_t why_capacity)
{
    struct version_file file;
    int rc = plugin_read(path, &file, why, why_capacity);
    if (rc != 0) return rc;
    rc = plugin_load(&file, path, name, ret, why, why_capacity);
    free(file.bytes);
    return rc;
}

#endif
