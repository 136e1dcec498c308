/* SPDX-License-Identifier: Apache-2.0 */
#include "extensions/entities/tests/unit/sandbox/builder.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "statemachine/runner/loader/plugin.h"
#include "tests/support/unit.h"

static char folder[] = "/tmp/lockstep-sandbox-XXXXXX";

/* Returns whether the build has succeeded. The result is built.so in the folder. */
static bool build(const char *arguments, char *output, size_t output_bytes)
{
    const char *default_flags = strstr(arguments, "--flags") == NULL ? "--flags '-I. -Werror'" : "";
    char command[8192];
    snprintf(command, sizeof command, "cd '%s' && '%s/lockstep' machine build %s --out %s/built.so %s 2>&1", SOURCE,
             BUILD, default_flags, folder, arguments);
    FILE *pipe = popen(command, "r");
    if (pipe == NULL) abort();
    output[fread(output, 1, output_bytes - 1, pipe)] = 0;
    while (fgetc(pipe) != EOF) continue;
    return pclose(pipe) == 0;
}

struct lockstep_machine build_and_load(const char *arguments)
{
    static const char *built = "";
    char path[64], text[2048];
    struct version_file file;
    struct plugin plugin;
    if (strcmp(built, arguments) != 0)
        ck_assert_msg(build(arguments, text, sizeof text) && strstr(text, "warning") == NULL, "%s", text);
    built = arguments;
    snprintf(path, sizeof path, "%s/built.so", folder);
    ck_assert_msg(plugin_read(path, &file, text, sizeof text) == 0, "%s", text);
    ck_assert_msg(plugin_load(&file, path, NULL, &plugin, text, sizeof text) == 0, "%s", text);
    free((void *)file.bytes);
    return plugin.machine;
}

int builder_run(const char *sources)
{
    char arguments[256], output[2048];
    if (mkdtemp(folder) == NULL) abort();
    /* This build looks for its tools, and then ends at once at the wrong flag. */
    snprintf(arguments, sizeof arguments, "%s --flags --wrong", sources);
    (void)build(arguments, output, sizeof output);
    bool is_skipped = strstr(output, "build are missing") != NULL;
    if (is_skipped) printf("skipped: %s", output);
    int code = is_skipped ? 77 : unit_run();
    unit_folder_remove(folder);
    return code;
}
