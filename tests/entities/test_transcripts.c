/* SPDX-License-Identifier: Apache-2.0 */
/* test_transcripts.c - each transcript of this folder shows what really happens. With LOCKSTEP_RECORD set, the real results are
 * written into the transcripts: read the difference before you keep it. */
#include "tests/entities/zoo.h"
#include "tests/support/unit.h"

static const char *const names[] = {"text",    "turns",    "messages", "timers",  "supervision", "jobs",  "upgrades",
                                    "waiting", "identity", "quota",    "answers", "outages",     "owners"};

START_TEST(transcript_is_true)
{
    transcript_check(NULL, TRANSCRIPTS, names[_i]);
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
