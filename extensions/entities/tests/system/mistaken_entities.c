/* SPDX-License-Identifier: Apache-2.0 */
/* mistaken_entities.c - entities for test_entity_kit.py, with the mistake that the variable MACHINE_MISTAKE names. A poll asks two voters,
 * and each voter answers and starts a job. The macros make other versions. */
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/entity.h"

#ifndef SUM_TYPE
#define SUM_TYPE uint64_t
#endif
#ifndef SUM
#define SUM sum
#endif
#ifndef BONUS
#define BONUS 0
#endif

enum { NEW, OPEN, CLOSED, LOST };

struct poll {
    SUM_TYPE SUM;
};
struct vote {
    uint32_t weight;
};
LOCKSTEP_LAYOUT(poll, SUM);
LOCKSTEP_LAYOUT(vote, weight);
LOCKSTEP_LAYOUT_EMPTY(start);

static bool makes(const char *mistake)
{
    return getenv("MACHINE_MISTAKE") != NULL && strcmp(getenv("MACHINE_MISTAKE"), mistake) == 0;
}

static int poll_start(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record, (void)message;
    for (int voter = 1; voter <= (makes("crowd") ? 6000 : 2); voter++) LOCKSTEP_TELL(turn, "voter", voter, start, 0);
    return 0;
}

static int poll_vote(struct lockstep_turn *turn, void *record, const void *message)
{
    static uint32_t votes;
    struct poll *poll = record;
    const struct vote *vote = message;
    if (makes("fault") && vote->weight > 1000) return lockstep_fail(turn, "too heavy");
    if (makes("cycle") && turn->sender.type != NULL) LOCKSTEP_TELL(turn, "voter", 3, start, 0);
    if (makes("hasty") && turn->sender.type == NULL && poll->SUM == 0) abort(); /* the voters have not answered yet */
    if (makes("order")) poll->SUM *= 2;
    poll->SUM += vote->weight + BONUS + (makes("static") ? votes++ : 0);
    LOCKSTEP_ANSWER(turn, vote, .weight = (uint32_t)poll->SUM);
    return 0;
}

static int poll_close(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct poll *poll = record;
    (void)message;
    if (makes("timer")) abort();
    if (makes("timer fault")) return lockstep_fail(turn, "too late");
    if (makes("prompt") && poll->SUM == 0) return lockstep_fail(turn, "no votes"); /* the voters may be slow */
    if (makes("timed job")) LOCKSTEP_JOB(turn, "results", start, 0);
    return 0;
}

static int voter_start(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record, (void)message;
    LOCKSTEP_TELL(turn, makes("address") ? "pol" : "poll", turn->sender.number, vote,
                  .weight = (uint32_t)turn->self.number);
    if (!makes("cycle") && !makes("crowd")) LOCKSTEP_JOB(turn, "thanks", vote, .weight = 1);
    return 0;
}

static const struct lockstep_rule poll_rules[] = {
    LOCKSTEP_ON(NEW, start, poll_start, OPEN),
    LOCKSTEP_ON(OPEN, vote, poll_vote, LOCKSTEP_SAME),
    LOCKSTEP_ON(OPEN, start, NULL, OPEN),
    LOCKSTEP_AFTER(LOCKSTEP_MINUTES(90), OPEN, poll_close, CLOSED),
    LOCKSTEP_ON_RETURN(LOCKSTEP_ANY, start, NULL, LOST),
    {0},
};
static const struct lockstep_rule voter_rules[] = {LOCKSTEP_ON(NEW, start, voter_start, NEW), {0}};
static const char *const poll_phases[] = {"new", "open", "closed", "lost", NULL}, *const voter_phases[] = {"ready",
                                                                                                           NULL};

static const struct lockstep_behaviour poll = {
    .size = sizeof poll, .type = "poll", .record = &poll_layout, .phases = poll_phases, .rules = poll_rules};
static const struct lockstep_behaviour voter = {
    .size = sizeof voter, .type = "voter", .record = &start_layout, .phases = voter_phases, .rules = voter_rules};
LOCKSTEP_ENTITIES("polls", "1", &poll, &voter);
