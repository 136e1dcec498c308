/* SPDX-License-Identifier: Apache-2.0 */
/* limits.c - see limits.h. A command or a tick has a single turn, so messages wait while later lines are played. After some
 * lines the quota changes, a job of each queue loses its only attempt, and the lists are counted. */
#include "cli/kit/limits.h"

#include <inttypes.h>
#include <stdarg.h>

enum { LINES_PER_CHECK = 8 };
#define QUOTA_AMPLE (UINT64_C(1) << 40)

struct limits_run {
    struct player player;
    struct limits_counts listed; /* by the last check */
    struct limits_failure *failure;
};

/* Play a line of the kit's own. */
__attribute__((format(printf, 2, 3))) static bool limits_play(struct limits_run *run, const char *format, ...)
{
    char line[256];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    return player_play(&run->player, line);
}

static bool limits_fail(struct limits_run *run, const char *text)
{
    snprintf(run->failure->text, sizeof run->failure->text, "%s", text);
    return false;
}

/* The items of a list; a dead letter counts once for each copy. */
static uint64_t limits_count(struct limits_run *run, const char *query, const char *fields)
{
    struct buffer lines = {0};
    struct dead_letter_line dead_letter;
    uint64_t count = 0;
    (void)guest_list(&run->player.guest, query, fields, &lines);
    for (struct word rest = word_of_buffer(&lines), line; entity_text_next_line(&rest, &line);)
        count +=
            strcmp(query, ".dead-letters") == 0 && dead_letter_line_read(line, &dead_letter) ? dead_letter.count : 1;
    buffer_close(&lines);
    return count;
}

/* Call a function with the name of each queue. */
static void limits_visit_queues(struct limits_run *run, void (*visit)(struct limits_run *run, struct word queue))
{
    struct buffer lines = {0};
    (void)guest_list(&run->player.guest, ".queues", "", &lines);
    for (struct word rest = word_of_buffer(&lines), line; entity_text_next_line(&rest, &line);)
        visit(run, word_split(&line, ' '));
    buffer_close(&lines);
}

static void limits_count_jobs(struct limits_run *run, struct word queue)
{
    char query[2 * LOCKSTEP_WORD_BYTES];
    snprintf(query, sizeof query, ".jobs %.*s", WORD_WHOLE(queue));
    run->listed.jobs += limits_count(run, query, "");
    run->listed.failed_jobs += limits_count(run, query, "\"failed\":1,");
}

/* A worker takes a job and dies. */
static void limits_lose_job(struct limits_run *run, struct word queue)
{
    (void)(limits_play(run, "! .configure %.*s attempts=1", WORD_WHOLE(queue)) &&
           limits_play(run, ".take %.*s lease_ms=1", WORD_WHOLE(queue)) && limits_play(run, "+ 1ms"));
}

static bool limits_check_lists(struct limits_run *run)
{
    struct guest *guest = &run->player.guest;
    struct limits_counts *listed = &run->listed;
    uint64_t waiting = limits_count(run, ".waiting", "");
    *listed = (struct limits_counts){.caused = guest_usage(guest, "caused"),
                                     .settled = guest_usage(guest, "settled"),
                                     .dead_letters = limits_count(run, ".dead-letters", "")};
    limits_visit_queues(run, limits_count_jobs);
    if (guest->pid == 0) return false;
    if (listed->caused == listed->settled + waiting + listed->jobs + listed->failed_jobs + listed->dead_letters)
        return true;
    snprintf(run->failure->text, sizeof run->failure->text,
             "lockstep's sums are wrong: of %" PRIu64 " messages and jobs, %" PRIu64 " are handled, %" PRIu64
             " wait, %" PRIu64 " are open jobs, %" PRIu64 " failed jobs, and %" PRIu64 " dead letters",
             listed->caused, listed->settled, waiting, listed->jobs, listed->failed_jobs, listed->dead_letters);
    return false;
}

/* Y26: the state comes below its quota, just above, or above twice the quota. */
static bool limits_change_quota(struct limits_run *run, uint64_t dice)
{
    uint64_t bytes = guest_usage(&run->player.guest, "bytes");
    const uint64_t quotas[] = {QUOTA_AMPLE, QUOTA_AMPLE, bytes + 1, bytes / 3 + 1};
    return limits_play(run, "! .limits quota=%" PRIu64, quotas[dice % (sizeof quotas / sizeof quotas[0])]);
}

static bool limits_play_line(struct limits_run *run, const struct script_line *line, struct limits_counts *counts)
{
    struct player *player = &run->player;
    size_t at = ITEM_COUNT(struct entry, player->history);
    if (!player_play(player, line->text)) return false;
    for (const struct entry *entries = ITEMS(struct entry, player->history);
         at < ITEM_COUNT(struct entry, player->history); at++) {
        if (entry_result(&entries[at]).number != LOCKSTEP_OVER_QUOTA) continue;
        counts->refusals++;
        if (entry_result(&entries[at]).body.bytes != 0 ||
            !word_equal(BYTES_OF(entries[at].state.hash), BYTES_OF(entries[at - 1].state.hash)))
            return limits_fail(run,
                               "lockstep has refused the command for the quota, and the command has had an effect");
    }
    counts->lines_with_waiting += player_has_waiting(player);
    if (line->seed % LINES_PER_CHECK != 0) return player->guest.pid != 0;
    limits_visit_queues(run, limits_lose_job);
    return limits_check_lists(run) && limits_change_quota(run, line->seed / LINES_PER_CHECK);
}

static bool limits_lift(struct limits_run *run)
{
    run->player.leaves_waiting = false;
    if (!limits_play(run, "! .limits quota=%" PRIu64 " turns=10000", QUOTA_AMPLE)) return false;
    return guest_usage(&run->player.guest, "waiting_messages") == 0 ||
           limits_fail(run, "lockstep leaves messages waiting, though the limits were lifted");
}

bool limits_hold(const struct subject *subject, const struct buffer *script, size_t line_count,
                 struct limits_counts *counts, struct limits_failure *ret)
{
    struct limits_run run = {.failure = ret};
    *ret = (struct limits_failure){0};
    bool holds = player_open_test(&run.player, subject) && limits_play(&run, "! .limits turns=1");
    run.player.leaves_waiting = true;
    while (holds && ret->line_count < line_count)
        holds = limits_play_line(&run, &SCRIPT_LINES(*script)[ret->line_count++], counts);
    holds = holds && limits_lift(&run) && limits_check_lists(&run);
    if (run.player.guest.pid == 0) holds = limits_fail(&run, run.player.guest.failure);
    counts->caused += run.listed.caused;
    counts->settled += run.listed.settled;
    counts->jobs += run.listed.jobs;
    counts->failed_jobs += run.listed.failed_jobs;
    counts->dead_letters += run.listed.dead_letters;
    player_close(&run.player);
    return holds;
}
