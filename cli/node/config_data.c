/* SPDX-License-Identifier: Apache-2.0 */
/* config_data.c - see config_data.h.
 *
 * Taking the lock could make a start at that moment fail. Without it, a node may write to the files while they are
 * read: it may be starting, or run in another container. So the files are read in a child process, where LMDB may
 * crash, and the result counts only if none of them has changed meanwhile. */
#include "cli/node/config_data.h"

#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "storage/directory/inspect.h"
#include "storage/directory/record_file.h"

/* Apart from the exit codes of the sanitizers. */
enum { CHILD_EXIT_REPAIRABLE = 100, CHILD_EXIT_REJECTED, CHILD_EXIT_YIELDED };

struct modification_times {
    struct timespec boot, data, journal;
};

/* All zero if there is no such file. */
static struct timespec config_data_time(const char *directory, const char *name)
{
    char path[STORAGE_PATH_BYTES_MAX];
    struct stat about;
    if (storage_path(path, directory, name) != 0 || stat(path, &about) != 0) return (struct timespec){0};
    return about.st_mtim;
}

static struct modification_times config_data_times(const struct inspect_options *options)
{
    return (struct modification_times){.boot = config_data_time(options->directory, "boot"),
                                       .data = config_data_time(options->directory, "data.mdb"),
                                       .journal = config_data_time(options->journal_directory, "journal")};
}

/* The work of the child process. Returns its exit code. */
static int config_data_inspect(const struct inspect_options *options)
{
    struct inspection *inspection = NULL;
    char why[256];
    (void)prctl(PR_SET_DUMPABLE, 0); /* a crash leaves no core file */
    if (inspect_open(options, &inspection, why, sizeof why) != 0) return 0;

    size_t count = 0;
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    int code = count == 0 ? 0 : CHILD_EXIT_REPAIRABLE;
    for (size_t i = 0; i < count; i++)
        if (issues[i].effect != INSPECT_REPAIRABLE) code = CHILD_EXIT_REJECTED;
    if (inspect_view(inspection)->has_yielded) code = CHILD_EXIT_YIELDED;

    inspect_close(inspection);
    return code;
}

enum config_data config_data_examine(const char *directory, const char *journal_directory,
                                     const struct identity *identity)
{
    const struct inspect_options options = {.directory = directory,
                                            .journal_directory = journal_directory,
                                            .disk = disk_posix(),
                                            .kv = kv_lmdb(),
                                            .identity = identity};
    const struct modification_times before = config_data_times(&options);

    const pid_t child = fork();
    if (child == 0) _exit(config_data_inspect(&options));

    int status = 0;
    if (child < 0 || waitpid(child, &status, 0) != child || !WIFEXITED(status)) return CONFIG_DATA_NO_ISSUE;

    const struct modification_times after = config_data_times(&options);
    if (memcmp(&before, &after, sizeof before) != 0) return CONFIG_DATA_NO_ISSUE;

    switch (WEXITSTATUS(status)) {
    case CHILD_EXIT_REPAIRABLE: return CONFIG_DATA_REPAIRABLE;
    case CHILD_EXIT_REJECTED: return CONFIG_DATA_REJECTED;
    case CHILD_EXIT_YIELDED: return CONFIG_DATA_YIELDED;
    default: return CONFIG_DATA_NO_ISSUE;
    }
}
