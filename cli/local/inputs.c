/* SPDX-License-Identifier: Apache-2.0 */
/* inputs.c - see inputs.h. */
#include "cli/local/inputs.h"

#include <dirent.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/crc32c.h"

/* What can fix a failed build. `npm install` ends by writing a file into node_modules, which changes its stamp. */
#define SOURCE_PATTERN                                                                                                 \
    "@(*.@(c|cc|cpp|cxx|h|hh|hpp|inc|proto|go|rs|ts|mts|js|mjs)|@(package|tsconfig).json|go.@(mod|sum)|"               \
    "Cargo.toml|node_modules)"

struct input {
    char *path;
    uint32_t stamp;
    bool is_first_in_directory;
};

static uint64_t input_changed_ns(const struct stat *about)
{
    return (uint64_t)about->st_ctim.tv_sec * 1000000000 + (uint64_t)about->st_ctim.tv_nsec;
}

/* A number that changes with the file; 0 = it is missing. Tools can preserve a file's mtime, but not its ctime. */
static uint32_t input_stamp(const char *path)
{
    struct stat about;
    if (stat(path, &about) != 0) return 0;

    const uint64_t facts[] = {about.st_ino, (uint64_t)about.st_size, input_changed_ns(&about)};
    return crc32c(facts, sizeof facts);
}

/* The length of a path up to and including its last slash. */
static size_t input_directory_bytes(const char *path)
{
    return (size_t)(basename(path) - path);
}

void inputs_close(struct inputs *inputs)
{
    for (size_t i = 0; i < inputs->count; i++) free(inputs->files[i].path);
    free(inputs->files);
}

void inputs_add(struct inputs *inputs, const char *path, uint64_t since_wall_ns)
{
    struct input input = {.stamp = input_stamp(path), .is_first_in_directory = true};
    const size_t directory_bytes = input_directory_bytes(path);
    for (size_t i = 0; i < inputs->count; i++) {
        const char *other = inputs->files[i].path;
        if (strcmp(other, path) == 0) return;
        if (input_directory_bytes(other) == directory_bytes && memcmp(other, path, directory_bytes) == 0)
            input.is_first_in_directory = false;
    }

    struct stat about;
    if (stat(path, &about) == 0 && input_changed_ns(&about) >= since_wall_ns) input.stamp = 0;

    struct input *files = realloc(inputs->files, (inputs->count + 1) * sizeof *files);
    if (files == NULL) return;
    inputs->files = files;

    input.path = strdup(path);
    if (input.path != NULL) files[inputs->count++] = input;
}

void inputs_add_listed(struct inputs *inputs, const char *list, uint64_t since_wall_ns)
{
    FILE *file = fopen(list, "re");
    if (file == NULL) return;

    for (char path[PATH_MAX]; fgets(path, sizeof path, file) != NULL;) {
        path[strcspn(path, "\n")] = 0;
        if (path[0] != 0) inputs_add(inputs, path, since_wall_ns);
    }
    (void)fclose(file);
}

bool inputs_poll(struct inputs *inputs)
{
    bool has_changed = false;
    for (size_t i = 0; i < inputs->count; i++) {
        const uint32_t stamp = input_stamp(inputs->files[i].path);
        has_changed |= stamp != inputs->files[i].stamp;
        inputs->files[i].stamp = stamp;
    }
    return has_changed;
}

static uint32_t inputs_stamp_directory(const char *directory, bool descends)
{
    DIR *entries = opendir(directory);
    if (entries == NULL) return 0;

    uint32_t sum = 0;
    for (const struct dirent *entry; (entry = readdir(entries)) != NULL;) {
        char path[PATH_MAX];
        if (entry->d_name[0] == '.') continue;
        if (snprintf(path, sizeof path, "%s/%s", directory, entry->d_name) >= PATH_MAX) continue;

        if (fnmatch(SOURCE_PATTERN, entry->d_name, FNM_EXTMATCH) == 0)
            sum += input_stamp(path);
        else if (descends && entry->d_type != DT_REG)
            sum += inputs_stamp_directory(path, false);
    }

    closedir(entries);
    return sum;
}

uint32_t inputs_stamp_nearby(const struct inputs *inputs)
{
    uint32_t sum = 0;
    for (size_t i = 0; i < inputs->count; i++) {
        const struct input *input = &inputs->files[i];
        if (!input->is_first_in_directory || strstr(input->path, "node_modules/") != NULL) continue;

        char directory[PATH_MAX];
        snprintf(directory, sizeof directory, "%.*s.", (int)input_directory_bytes(input->path), input->path);
        sum += inputs_stamp_directory(directory, true);
    }
    return sum;
}
