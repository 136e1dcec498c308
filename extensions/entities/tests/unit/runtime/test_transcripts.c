/* SPDX-License-Identifier: Apache-2.0 */
/* test_transcripts.c - each transcript of this folder shows what really happens. With LOCKSTEP_RECORD set, the real results are
 * written into the transcripts: read the difference before you keep it. */
#include <stdlib.h>
#include <string.h>

#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "tests/support/unit.h"

static const char *const names[] = {
    "text",        "records",  "turns", "messages",      "timers",      "supervision", "jobs", "upgrades",
    "waiting",     "identity", "quota", "answers",       "outages",     "owners",      "keys", "replies",
    "idempotency", "rules",    "lists", "key_retention", "shared_keys", "fast_clocks"};

TEST_LOOP(transcript_is_true, 0, sizeof names / sizeof names[0])
{
    transcript_check(NULL, TRANSCRIPTS, names[_i]);
}

TEST(a_job_remembers_its_last_64_takers) /* BG4 */
{
    char steps[4096], *results;
    size_t bytes;
    char *to = stpcpy(steps, "! .configure keepers {\"attempts\":100}\n> cat/1 act {\"as\":\"job\"}\n");
    for (int i = 0; i < 65; i++) to += sprintf(to, "as w%d\nneglect 1\n", i);
    to = stpcpy(to, "as w0\n> .done 1-100000-53\nas w1\n> .done 1-100000-53\n? .jobs keepers\n");
    FILE *out = open_memstream(&results, &bytes);
    zoo_play_on(NULL, steps, (size_t)(to - steps), out);
    fclose(out);
    ck_assert_ptr_nonnull(strstr(results, "as w0\n> .done 1-100000-53\n  1004: there is no job"));
    ck_assert_ptr_nonnull(strstr(results, "as w1\n> .done 1-100000-53\n? .jobs keepers\n  {\"next\":0}"));
    free(results);
}

TEST(an_entity_with_all_its_pending_replies_refuses_the_next_request) /* Y32 */
{
    static struct direct machine;
    const struct lockstep_machine table = entities_machine(&zoo_versions[0]);
    direct_open(&machine, &table);
    for (int i = 0; i < LOCKSTEP_PENDING_REPLIES_MAX; i++)
        ck_assert_int_eq(direct_say(&machine, "cat/1 act {\"as\":\"defer\"}"), LOCKSTEP_PENDING);
    ck_assert_int_eq(direct_say(&machine, "cat/1 act {\"as\":\"defer\"}"), LOCKSTEP_TOO_MANY);
    ck_assert_int_eq(direct_say(&machine, "cat/2 act {\"as\":\"defer\"}"), LOCKSTEP_PENDING);
    ck_assert_int_eq(direct_say(&machine, "cat/1 act {\"as\":\"end\"}"), 0);
    ck_assert_int_eq(direct_ask(&machine, ".usage"), 0);
    ck_assert_ptr_nonnull(strstr((const char *)machine.reply, "\"pending_replies\":1,\"kept_replies\":2048"));
    direct_close(&machine);
}

TEST(a_state_of_an_earlier_format_is_refused_by_name)
{
    static struct direct machine;
    const struct lockstep_machine table = entities_machine(&zoo_versions[0]);
    size_t count;
    direct_open(&machine, &table);
    uint8_t *bytes = direct_snapshot(&machine, &count);
    direct_machine_bytes(bytes)[sizeof(uint32_t)]--; /* the version follows the magic number */
    ck_assert_int_ne(direct_restore(&machine, bytes, count, count), 0);
    ck_assert_str_eq((const char *)machine.reply, RUNTIME_OTHER_FORMAT);
    free(bytes);
    direct_close(&machine);
}
