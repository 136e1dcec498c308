/* SPDX-License-Identifier: Apache-2.0 */
/* temporary.h - temporary files of the command line, which vanish with the process. Any thread. */
#ifndef LOCKSTEP_CLI_COMMON_TEMPORARY_H
#define LOCKSTEP_CLI_COMMON_TEMPORARY_H

#include "storage/directory/record_file.h"

/* Open a file without a name in $TMPDIR or /var/tmp, which only this user can read. Returns its descriptor, or -1
 * with errno. */
int cli_temporary_open(char ret_path[STORAGE_PATH_BYTES_MAX]);

#endif
