/* SPDX-License-Identifier: Apache-2.0 */
/* old_plugin.c - checks pending work on behalf of a plugin of release 0.3, whose runtime has no such check (MS15).
 * The server calls this, on rows in the format that such a plugin reads. Thread: the state machine thread. */
#include "statemachine/runtime/managed/managed_internal.h"

static bool old_plugin_has_rows(struct lockstep_map *map, uint8_t type)
{
    return map->count(map, MANAGED_ROWS, &(struct lockstep_range){.prefix = {&type, 1}}) != 0;
}

static bool old_plugin_has_awaited_job(struct lockstep_map *map)
{
    struct lockstep_range jobs = {.prefix = {&(uint8_t){SYSTEM_ROW_JOB}, 1}};

    while (map->next(map, MANAGED_ROWS, &jobs)) {
        struct system_row row;
        struct job_head job;
        if (!managed_row_read(jobs.value, &row) || row.record.bytes < sizeof job) continue;

        memcpy(&job, row.record.text, sizeof job);
        if (job.state != JOB_STATE_FAILED && job.owner == JOB_AWAITED) return true;
    }
    return false;
}

const char *managed_old_plugin_check(const struct lockstep_managed *old, struct lockstep_map *map)
{
    if (old_plugin_has_rows(map, MANAGED_ROW_REWINDS))
        return "timers are still being adjusted after `time rewind`, and a file of lockstep 0.3 or earlier cannot "
               "continue that. Try again later";

    /* Such a plugin may drop an answer without a dead letter. Even an on_answer() proves nothing, because TypeScript
     * always has one. */
    if (old_plugin_has_awaited_job(map) || old_plugin_has_rows(map, MANAGED_ROW_ANSWER))
        return "the new file was built by lockstep 0.3 or earlier, and could lose the answers to open jobs. Let those "
               "jobs finish, or add --force if it handles their answers";

    if (old->on_timer == NULL && old_plugin_has_rows(map, MANAGED_ROW_TIMER))
        return "the new file has no handler for the pending timers. Let that work finish, or add --force to turn it "
               "into dead letters";
    return NULL;
}
