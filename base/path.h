/* SPDX-License-Identifier: Apache-2.0 */
/* path.h - tells an absent file from one that cannot be examined. Any thread. */
#ifndef LOCKSTEP_BASE_PATH_H
#define LOCKSTEP_BASE_PATH_H

#include <errno.h>
#include <unistd.h>

/* Returns false only if the file is known to be absent. After any other error, such as one of a network file system,
 * the caller must neither replace the file nor do without it. Opening the file then reports the error. */
static inline bool path_may_exist(const char *path)
{
    return access(path, F_OK) == 0 || (errno != ENOENT && errno != ENOTDIR);
}

#endif
