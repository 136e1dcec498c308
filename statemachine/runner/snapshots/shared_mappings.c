/* SPDX-License-Identifier: Apache-2.0 */
/* shared_mappings.c - see shared_mappings.h.
 *
 * The runner's own shared mappings are those of channels and spools, which no fork inherits. They are anonymous, so
 * only their number tells them from the state machine's. Source: proc_pid_maps(5) and proc_pid_map_files(5). */
#include "statemachine/runner/snapshots/shared_mappings.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/text.h"
#include "statemachine/runner/snapshots/spool.h"

struct shared_mapping {
    unsigned long long start, end;
    bool is_writable;
    const char *path; /* in the line that was parsed; NULL = anonymous */
};

/* Parse a line of /proc/self/maps. false = it is private, or a channel to the node or the kit, which holds no state. */
static bool shared_mapping_parse(char *line, struct shared_mapping *ret)
{
    const char *permissions = line + strcspn(line, " "); /* " rwxs" */
    if (strlen(permissions) < strlen(" rwxs") || permissions[4] != 's') return false;
    if (strstr(line, "/memfd:lockstep-") != nullptr) return false;

    char *dash = nullptr;
    ret->start = strtoull(line, &dash, 16);
    ret->end = strtoull(dash + 1, nullptr, 16);
    ret->is_writable = permissions[2] == 'w';

    line[strcspn(line, "\n")] = 0;
    ret->path = strstr(line, " /dev/zero") != nullptr ? nullptr : strpbrk(line, "/[");
    return true;
}

/* A state machine may protect its arena between commands, so a read-only mapping counts if mprotect() can make it
 * writable. That is so if its file was opened for writing, which the mode of its link shows. */
static bool shared_mapping_may_change(const struct shared_mapping *mapping)
{
    if (mapping->is_writable || mapping->path == nullptr) return true;

    char link[64];
    struct stat about;
    text_format(link, sizeof link, "/proc/self/map_files/%llx-%llx", mapping->start, mapping->end);
    return lstat(link, &about) == 0 && (about.st_mode & S_IWUSR) != 0;
}

/* Returns the number of shared mappings that may change, or -1. *name stays as it is unless one of them is certainly
 * the state machine's. */
static long shared_mappings_count(long own_count, struct mapping_name *name)
{
    FILE *file = fopen("/proc/self/maps", "re");
    if (file == nullptr) return -1;

    long count = 0;
    char *line = nullptr;
    size_t capacity = 0;
    while (getline(&line, &capacity, file) > 0) {
        struct shared_mapping mapping;
        if (!shared_mapping_parse(line, &mapping) || !shared_mapping_may_change(&mapping)) continue;

        count++;
        if (mapping.path != nullptr || own_count == 0)
            text_format(name->text, sizeof name->text, "%llu KiB of %s", (mapping.end - mapping.start) >> 10,
                        mapping.path != nullptr ? mapping.path : "anonymous memory");
    }
    if (!feof(file)) count = -1;

    free(line);
    (void)fclose(file);
    return count;
}

bool shared_mappings_find(unsigned channel_count, struct mapping_name *ret_name)
{
    struct mapping_name name = {"anonymous memory"};
    const long own_count = channel_count + spools_hold();
    const long shared_count = shared_mappings_count(own_count, &name);
    spools_release();

    if (shared_count == own_count) return false;

    *ret_name = shared_count >= 0 ? name : (struct mapping_name){"unknown, because /proc/self/maps is unreadable"};
    return true;
}
