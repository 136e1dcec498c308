/* SPDX-License-Identifier: Apache-2.0 */
/* backfills.c - see backfills.h. A backfill needs no client, so this file only watches the Overview RPC. */
#include "cli/cluster/backfills.h"

#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/output.h"
#include "cli/common/prose.h"

#define SECOND_NS     UINT64_C(1000000000)
#define STATISTICS_NS (12 * SECOND_NS) /* a node refreshes its statistics at least every 10 s */
#define STALL_NS      (60 * SECOND_NS)

enum { POLL_US = 50000, PROGRESS_BYTES = 2048 };

enum backfills_state { BACKFILLS_UNKNOWN, BACKFILLS_RUN, BACKFILLS_STOPPED, BACKFILLS_COMPLETE };

struct backfills_watch {
    enum backfills_state state;
    char progress[PROGRESS_BYTES]; /* "" = no backfill has been seen */
    const char *advice;            /* for BACKFILLS_STOPPED */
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

/* Returns false if the node has no statistics to show. */
static bool backfills_poll(struct backfills_watch *watch, struct lockstep_client *client, uint64_t index)
{
    struct admin_failure failure;
    Lockstep__V1__OverviewResponse *overview = admin_ask(NULL, client, RPC_OVERVIEW, NULL, &failure);
    const bool has_statistics = overview != NULL && overview->application != NULL;

    if (has_statistics && overview->application->index >= index) backfills_update(watch, overview->application);
    admin_free(overview);
    return has_statistics;
}

static int backfills_give_up(const struct cli *cli, const struct backfills_watch *watch, const char *advice)
{
    return cli_fail(cli, EXIT_UNKNOWN, cli->command->name, advice, "the new version is active, but %s",
                    watch->progress);
}

int backfills_await(const struct cli *cli, struct lockstep_client *client, uint64_t index)
{
    const uint64_t began_ns = cli_now_ns();
    struct backfills_watch watch = {.began_ns = began_ns, .moved_ns = began_ns, .shown_ns = began_ns};

    /* The upgrade has succeeded, so missing statistics are no error. A plain state machine never has any. */
    while (backfills_poll(&watch, client, index) && watch.state == BACKFILLS_UNKNOWN) {
        if (cli_now_ns() - began_ns > STATISTICS_NS) break;
        usleep(POLL_US);
    }

    while (watch.state == BACKFILLS_RUN) {
        const uint64_t waited_ms = (cli_now_ns() - began_ns) / (SECOND_NS / 1000);
        if (cli->timeout_ms != 0 && waited_ms > cli->timeout_ms)
            return backfills_give_up(cli, &watch, "it continues after --timeout; see 'lockstep status'");
        if (cli_now_ns() - watch.moved_ns > STALL_NS)
            return backfills_give_up(cli, &watch, "it has not advanced for a minute; see 'lockstep status'");

        usleep(POLL_US);
        (void)backfills_poll(&watch, client, index);
    }

    if (watch.state == BACKFILLS_STOPPED) return backfills_give_up(cli, &watch, watch.advice);
    if (watch.shown_ns != began_ns)
        fprintf(stderr, "%s: all backfills are complete\n", show_duration(cli_now_ns() - began_ns));
    return EXIT_OK;
}
