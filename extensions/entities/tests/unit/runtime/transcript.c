/* SPDX-License-Identifier: Apache-2.0 */
/* transcript.c - compares a transcript with the real results; see zoo.h. */
#include <stdlib.h>
#include <string.h>

#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "tests/support/unit.h"

void transcript_check(const struct lockstep_machine *table, const char *folder, const char *name)
{
    char path[4096], *expected = NULL, *real;
    size_t capacity = 0, real_bytes, same = 0;
    snprintf(path, sizeof path, "%s/%s.txt", folder, name);
    FILE *file = fopen(path, "r"), *out = open_memstream(&real, &real_bytes);
    ck_assert(file != NULL && getdelim(&expected, &capacity, 0, file) > 0);
    zoo_play_on(table, expected, strlen(expected), out);
    fclose(out);
    if (getenv("LOCKSTEP_RECORD") != NULL) fputs(real, freopen(path, "w", file));
    fclose(file);
    unsigned line = 1;
    for (; same < real_bytes && real[same] == expected[same]; same++) line += real[same] == '\n';
    ck_assert_msg(real[same] == expected[same], "%s.txt:%u goes on with: %.*s", name, line,
                  (int)strcspn(real + same, "\n"), real + same);
    free(expected);
    free(real);
}
