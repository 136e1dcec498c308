/* SPDX-License-Identifier: Apache-2.0 */
/* backfills.c - see backfills.h. A backfill needs no client, so this file only watches.
 *
 * A node's statistics list the unfinished backfills of whichever version runs. An empty list is therefore no proof of
 * success: a rollback empties it, too. So each poll also asks which version is active, and since when. */
#include "cli/cluster/backfills.h"

#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/output.h"
#include "cli/common/prose.h"

#define SECOND_NS UINT64_C(1000000000)
#define STALL_NS  (60 * SECOND_NS) /* a node refreshes its statistics at least every 10 s */

enum { POLL_US = 50000, PROGRESS_BYTES = 2048 };

enum backfills_state { BACKFILLS_UNKNOWN, BACKFILLS_RUN, BACKFILLS_STOPPED, BACKFILLS_REPLACED, BACKFILLS_COMPLETE };

struct backfills_watch {
    const char *sha256; /* this member and the next: as in backfills_await() */
    uint64_t index;

    enum backfills_state state;
    char progress[PROGRESS_BYTES]; /* "" = no backfill has been seen */
    const char *advice;            /* for BACKFILLS_STOPPED */
    char successor[256];           /* for BACKFILLS_REPLACED: the version that is active instead */
    uint64_t began_ns, moved_ns, shown_ns;
};

/* What the operator must do; NULL = the backfill is running. */
static const char *backfill_advice(const Lockstep__V1__Backfill *backfill)
{
    if (backfill->stopped) return "see why with 'lockstep dead-letters', fix that, and resend it with --again";
    return backfill->needs_space ? "delete data, or run 'lockstep state quota SIZE'" : NULL;
}

static void backfill_describe(const Lockstep__V1__Backfill *backfill, char to[PROGRESS_BYTES])
{
    const char *verb = backfill->needs_space ? "waits for space" : "is";
    const double share = (double)MIN(backfill->done, backfill->total) / (double)MAX(backfill->total, 1);
    text_append(to, PROGRESS_BYTES, "backfill of %.31s %s at %s of %s rows (%d%%)", backfill->name,
                backfill->stopped ? "has stopped" : verb, text_write_count(backfill->done).text,
                text_write_count(backfill->total).text, (int)(100 * share));
}

void backfills_print(const Lockstep__V1__Application *application)
{
    for (size_t i = 0; i < application->n_backfills; i++) {
        const char *advice = backfill_advice(application->backfills[i]);
        char text[PROGRESS_BYTES] = "The ";

        backfill_describe(application->backfills[i], text);
        text_append(text, sizeof text, ".");
        if (advice != NULL) text_append(text, sizeof text, " To continue, %s.", advice);
        prose_print_beside("", 0, text);
    }
}

static void backfills_update(struct backfills_watch *watch, const Lockstep__V1__Application *application)
{
    char progress[PROGRESS_BYTES] = "";
    watch->state = application->n_backfills > 0 ? BACKFILLS_RUN : BACKFILLS_COMPLETE;

    for (size_t i = 0; i < application->n_backfills; i++) {
        text_append(progress, sizeof progress, "%sthe ", i > 0 ? ", " : "");
        backfill_describe(application->backfills[i], progress);
        if (watch->advice == NULL) watch->advice = backfill_advice(application->backfills[i]);
    }

    if (watch->advice != NULL) watch->state = BACKFILLS_STOPPED;
    if (progress[0] == 0 || strcmp(progress, watch->progress) == 0) return;

    strcpy(watch->progress, progress);
    watch->moved_ns = cli_now_ns();
    if (watch->moved_ns - watch->shown_ns < SECOND_NS) return;

    watch->shown_ns = watch->moved_ns;
    fprintf(stderr, "%s: %s\n", show_duration(watch->shown_ns - watch->began_ns), progress);
}

/* Draw a conclusion from the answers of one node, unless they are older than the upgrade.
 * application  NULL = the node has no statistics, for example because it has just started
 * machine      is the later answer, so it names every version that the statistics can describe */
static void backfills_judge(struct backfills_watch *watch, const Lockstep__V1__Application *application,
                            const Lockstep__V1__DescribeMachineResponse *machine)
{
    const Lockstep__V1__MachineVersion *active = machine->active;
    const uint64_t statistics_index = application != NULL ? application->index : 0;

    if (strcmp(active->sha256, watch->sha256) != 0) {
        const bool is_lagging = machine->active_index < watch->index;
        if (is_lagging) return;

        watch->state = BACKFILLS_REPLACED;
        text_format(watch->successor, sizeof watch->successor, "%s (%.12s)", active->version, active->sha256);
    } else if (active->runtime[0] == 0) {
        watch->state = BACKFILLS_COMPLETE; /* a plain state machine has no backfills */
    } else if (application != NULL && statistics_index >= MAX(watch->index, machine->active_index)) {
        backfills_update(watch, application);
    }
}

/* A failed request teaches nothing, and the next poll may reach another node. */
static void backfills_poll(struct backfills_watch *watch, struct lockstep_client *client)
{
    struct admin_failure failure;
    Lockstep__V1__OverviewResponse *overview = admin_ask(NULL, client, RPC_OVERVIEW, NULL, &failure);
    if (overview == NULL) return;

    Lockstep__V1__DescribeMachineResponse *machine = admin_ask(NULL, client, RPC_DESCRIBE_MACHINE, NULL, &failure);
    if (machine != NULL && machine->active != NULL && strcmp(machine->node, overview->node) == 0)
        backfills_judge(watch, overview->application, machine);

    admin_free(machine);
    admin_free(overview);
}

static int backfills_give_up(const struct cli *cli, const struct backfills_watch *watch, const char *advice)
{
    if (watch->state == BACKFILLS_UNKNOWN)
        return cli_fail(cli, EXIT_UNKNOWN, cli->command->name, "see 'lockstep status', and repeat this command",
                        "the new version has become active, but no node reports whether its backfills are complete");

    return cli_fail(cli, EXIT_UNKNOWN, cli->command->name, advice, "the new version is active, but %s",
                    watch->progress);
}

int backfills_await(const struct cli *cli, struct lockstep_client *client, const char *sha256, uint64_t index)
{
    const uint64_t began_ns = cli_now_ns();
    struct backfills_watch watch = {
        .sha256 = sha256, .index = index, .began_ns = began_ns, .moved_ns = began_ns, .shown_ns = began_ns};

    backfills_poll(&watch, client);
    while (watch.state == BACKFILLS_UNKNOWN || watch.state == BACKFILLS_RUN) {
        const uint64_t waited_ms = (cli_now_ns() - began_ns) / (SECOND_NS / 1000);
        if (cli->timeout_ms != 0 && waited_ms > cli->timeout_ms)
            return backfills_give_up(cli, &watch, "it continues after --timeout; see 'lockstep status'");
        if (cli_now_ns() - watch.moved_ns > STALL_NS)
            return backfills_give_up(cli, &watch, "it has not advanced for a minute; see 'lockstep status'");

        usleep(POLL_US);
        backfills_poll(&watch, client);
    }

    if (watch.state == BACKFILLS_REPLACED)
        return cli_fail(cli, EXIT_REFUSED, cli->command->name, "find out why before you upgrade again",
                        "the new version is no longer active: another upgrade or a rollback has switched to version %s",
                        watch.successor);
    if (watch.state == BACKFILLS_STOPPED) return backfills_give_up(cli, &watch, watch.advice);

    if (watch.shown_ns != began_ns)
        fprintf(stderr, "%s: all backfills are complete\n", show_duration(cli_now_ns() - began_ns));
    return EXIT_OK;
}
