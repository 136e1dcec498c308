/* SPDX-License-Identifier: Apache-2.0 */
/* test_transcripts.c - each transcript of this folder shows what really happens. With LOCKSTEP_RECORD set, the real results are
 * written into the transcripts: read the difference before you keep it. */
#include <stdlib.h>
#include <string.h>

#include "tests/entities/zoo.h"
#include "tests/support/unit.h"

static const char *const names[] = {"text", "turns", "messages", "timers", "supervision", "jobs", "upgrades"};

START_TEST(transcript_is_true)
{
    char path[4096], *expected = NULL, *real;
    size_t room = 0, real_bytes, same = 0;
    snprintf(path, sizeof path, "%s/%s.txt", TRANSCRIPTS, names[_i]);
    FILE *file = fopen(path, "r"), *out = open_memstream(&real, &real_bytes);
    ck_assert(file != NULL && getdelim(&expected, &room, 0, file) > 0);
    zoo_play(expected, strlen(expected), out);
    fclose(out);
    if (getenv("LOCKSTEP_RECORD") != NULL) fputs(real, freopen(path, "w", file));
    fclose(file);
    unsigned line = 1;
    for (; same < real_bytes && real[same] == expected[same]; same++) line += real[same] == '\n';
    ck_assert_msg(real[same] == expected[same], "%s.txt:%u goes on with: %.*s", names[_i], line,
                  (int)strcspn(real + same, "\n"), real + same);
    free(expected);
    free(real);
}
END_TEST

static void add(TCase *tests)
{
    tcase_add_loop_test(tests, transcript_is_true, 0, sizeof names / sizeof names[0]);
}

int main(void)
{
    return unit_main("entities", add);
}
