/* SPDX-License-Identifier: Apache-2.0 */
/* top.c - `lockstep top`: asks a node for its overview each second, and draws it. Thread: main.
 * Only the first question may fail for good. Later the old picture stays, marked as old, until some member answers. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

#include "base/text.h"
#include "cli/cluster/screen.h"
#include "cli/cluster/status.h"
#include "clients/c/call.h"

enum { TOP_PERIOD_NS = 1000000000, TOP_EVENTS_MAX = 8, TOP_BARS = 8 };
enum { TOP_TITLE_COLUMNS = 11, TOP_VALUE_COLUMNS = 10 }; /* left and right of a chart */

enum { CLIENTS, COUNT };
static const struct cli_flag flags[] = {
    [CLIENTS] = {"clients", NULL, "show the clients of the asked node: connections, waiting requests, client quotas"},
    [COUNT] = {"count", "N", "print N updates one after the other, and exit"},
    {NULL, NULL, NULL},
};

struct top {
    const struct cli *cli;
    struct screen screen;
    struct lockstep_client *client;
    bool asks_members;                        /* the client has the members' addresses instead of those of --to */
    bool has_news;                            /* a question has ended since the last picture */
    Lockstep__V1__OverviewResponse *overview; /* the last that came; NULL = none yet */
    struct admin_failure failure;             /* of the last question; error 0 = it was answered */
    uint64_t answered_ns, due_ns;
};

/* --- drawing --- */

static const char *top_micros(uint64_t us)
{
    return us > 0 ? show_duration(us * 1000) : "-";
}

static const char *top_clock(uint64_t time_ms)
{
    static char text[16];
    time_t seconds = (time_t)(time_ms / 1000);
    struct tm local;
    return localtime_r(&seconds, &local) != NULL && strftime(text, sizeof text, "%T", &local) > 0 ? text : "?";
}

static void top_draw_health(const struct top *top, FILE *to)
{
    const Lockstep__V1__OverviewResponse *overview = top->overview;
    if (top->failure.error != 0) {
        fprintf(to, "No answer: these figures are %s old. Trying all members.\n%s\n\n",
                text_about_duration((cli_now_ns() - top->answered_ns) / 1000000).text, top->failure.text);
        return;
    }
    char source[128];
    int capacity = top->screen.columns -
                   snprintf(source, sizeof source, "  as %s sees it, %s", overview->node, top_clock(overview->time_ms));
    fprintf(to, "%-*s%s\n%s\n\n", MAX(capacity, 0), status_headline(overview), source, overview->health->sentence);
}

static void top_draw_nodes(const struct top *top, FILE *to)
{
    static struct table table;
    table_begin(&table, " |NODE|ROLE|CMD/S|LAG|FLUSH|QUEUE|CPU|MEMORY");
    for (size_t i = 0; i < top->overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *node = top->overview->nodes[i];
        status_row(&table, top->overview, node);
        table_cell(&table, "%s", status_role(node));
        if (!node->reachable || node->started_ms == 0) continue;
        /* Padded, so that the columns seldom move. */
        table_cell(&table, "%-7s", show_count(node->commands_per_second));
        table_cell(&table, "%-7s", top_micros(node->apply_lag_us));
        table_cell(&table, "%-7s", top_micros(node->flush_p99_us));
        table_cell(&table, "%" PRIu32 "%% %-7s", node->queue_percent, node->queue_percent > 0 ? node->queue : "");
        table_cell(&table, "%" PRIu32 "%%", node->processor_percent);
        table_cell(&table, "%s", text_about_bytes(node->memory_bytes).text);
    }
    table_shorten(&table, 1, top->screen.columns);
    table_print(&table, to);
}

struct top_chart {
    const char *title;
    const uint64_t *values;
    size_t count;
    bool is_time;
};

/* Times are on a fixed logarithmic scale, or a failover would flatten the rest: up to 250 us, 1 ms, 4 ms and so on. */
static unsigned top_bar(const struct top_chart *chart, uint64_t value, uint64_t highest)
{
    unsigned bar = 0;
    if (!chart->is_time)
        return value == 0 ? 0 : 1 + (unsigned)((TOP_BARS - 2) * ((double)value / (double)highest) + 0.5);
    for (uint64_t us = 250; us < value && bar < TOP_BARS - 1; us *= 4) bar++;
    return bar;
}

static void top_draw_chart(const struct top *top, const struct top_chart *chart, size_t seconds, FILE *to)
{
    static const char *const bars[2][TOP_BARS] = {{"_", ".", ":", "-", "=", "+", "*", "#"},
                                                  {"▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"}};
    size_t shown = MIN(seconds, chart->count);
    uint64_t highest = 0, value = 0;
    for (size_t i = chart->count - shown; i < chart->count; i++) highest = MAX(highest, chart->values[i]);
    fprintf(to, "%-*s", TOP_TITLE_COLUMNS + (int)(seconds - shown), chart->title);
    for (size_t i = chart->count - shown; i < chart->count; i++) {
        value = chart->values[i];
        fputs(chart->is_time && value == 0 ? " " : bars[top->screen.has_utf8][top_bar(chart, value, highest)], to);
    }
    const char *(*show)(uint64_t) = chart->is_time ? top_micros : show_count;
    fprintf(to, "%*s%*s\n", TOP_VALUE_COLUMNS, show(value), TOP_VALUE_COLUMNS, show(highest));
}

static void top_draw_charts(const struct top *top, FILE *to)
{
    const Lockstep__V1__History *history = top->overview->history;
    int seconds = top->screen.columns - TOP_TITLE_COLUMNS - 2 * TOP_VALUE_COLUMNS;
    if (history == NULL || seconds < 10) return;
    const struct top_chart charts[] = {
        {"commands/s", history->commands, history->n_commands, false},
        {"commit p50", history->commit_p50_us, history->n_commit_p50_us, true},
        {"commit p99", history->commit_p99_us, history->n_commit_p99_us, true},
        {"flush p99", history->flush_p99_us, history->n_flush_p99_us, true},
        {"apply lag", history->apply_lag_us, history->n_apply_lag_us, true},
    };
    char span[32];
    snprintf(span, sizeof span, "LAST %d s", seconds);
    fprintf(to, "\n%*s%-*s%*s%*s\n", TOP_TITLE_COLUMNS, "", seconds, span, TOP_VALUE_COLUMNS, "NOW", TOP_VALUE_COLUMNS,
            "HIGHEST");
    for (size_t i = 0; i < sizeof charts / sizeof *charts; i++) top_draw_chart(top, &charts[i], (size_t)seconds, to);
}

static void top_draw_cluster(const struct top *top, FILE *to)
{
    const Lockstep__V1__OverviewResponse *overview = top->overview;
    top_draw_nodes(top, to);
    if (overview->application != NULL) fprintf(to, "\n%s\n", status_usage(overview->application));
    for (size_t i = 0; i < overview->n_problems; i++)
        fprintf(to, "%s%-4s  %s\n", i == 0 ? "\n" : "", overview->problems[i]->level, overview->problems[i]->text);
    top_draw_charts(top, to);
    for (size_t i = 0; i < overview->n_events && i < TOP_EVENTS_MAX; i++)
        fprintf(to, "%s%s  %s\n", i == 0 ? "\n" : "", top_clock(overview->events[i]->time_ms),
                overview->events[i]->text);
}

static void top_draw_clients(const struct top *top, FILE *to)
{
    static struct table table;
    table_begin(&table, "CLIENT|CONNS|STREAMS|COMMANDS|QUERIES|MEMORY|QUOTA USED");
    for (size_t i = 0; i < top->overview->n_clients && table.rows < TABLE_ROWS_MAX; i++) {
        const Lockstep__V1__ClientView *client = top->overview->clients[i];
        table_row(&table);
        table_cell(&table, "%s", client->name);
        table_cell(&table, "%s", show_count(client->connections));
        table_cell(&table, "%s", show_count(client->streams));
        table_cell(&table, "%s", show_count(client->commands));
        table_cell(&table, "%s", show_count(client->queries));
        table_cell(&table, "%s", text_about_bytes(client->memory_bytes).text);
        table_cell(&table, "%" PRIu32 "%%%s%s", client->quota_percent, client->quota[0] != 0 ? " " : "", client->quota);
    }
    table_shorten(&table, 0, top->screen.columns);
    fprintf(to, "Clients of %s (--to chooses the node):\n", top->overview->node);
    table_print(&table, to);
}

static void top_draw(struct top *top)
{
    char *text = NULL;
    size_t bytes;
    FILE *to = open_memstream(&text, &bytes);
    if (to == NULL) return;
    top_draw_health(top, to);
    (top->cli->values[CLIENTS] != NULL ? top_draw_clients : top_draw_cluster)(top, to);
    if (fclose(to) == 0) screen_paint(&top->screen, text);
    free(text);
}

static void top_show(struct top *top)
{
    if (!top->cli->json)
        top_draw(top);
    else if (top->failure.error != 0)
        (void)admin_fail(top->cli, &top->failure);
    else
        (void)status_print_json(top->cli, &top->overview->base);
    fflush(stdout);
}

/* --- asking --- */

static void top_question_ended(struct top *top, int error, const char *text)
{
    top->has_news = true;
    admin_failure_set(&top->failure, error, text);
}

static void top_answered(void *context, const struct lockstep_result *result)
{
    struct top *top = context;
    top_question_ended(top, result->error, result->text);
    if (result->error != 0) return;
    Lockstep__V1__OverviewResponse *overview = admin_unpack(&lockstep__v1__overview_response__descriptor, result);
    if (overview == NULL || !status_is_whole(overview)) {
        admin_free(overview);
        top_question_ended(top, LOCKSTEP_EPROTO, NULL);
        return;
    }
    admin_free(top->overview);
    top->overview = overview;
    top->answered_ns = cli_now_ns();
}

/* Try the members' addresses and those of --to in turn: behind a forwarded port, only the latter work. */
static void top_reconnect(struct top *top)
{
    char members[LOCKSTEP_MEMBERS_MAX * LOCKSTEP_ENDPOINT_BYTES_MAX] = "";
    for (size_t i = 0; i < top->overview->n_nodes; i++) {
        const char *address = top->overview->nodes[i]->client;
        if (address[0] != 0) text_append(members, sizeof members, "%s%s", members[0] != 0 ? "," : "", address);
    }
    top->asks_members = !top->asks_members && members[0] != 0;
    const struct lockstep_client_options options = {.size = sizeof options,
                                                    .endpoints = top->asks_members ? members : top->cli->to,
                                                    .deadline_ms = top->cli->timeout_ms};
    struct lockstep_client *client;
    if (lockstep_client_open(&options, &client, NULL, 0) != 0) return;
    lockstep_client_close(top->client);
    top->client = client;
}

static void top_ask(struct top *top)
{
    Lockstep__V1__OverviewRequest request = LOCKSTEP__V1__OVERVIEW_REQUEST__INIT;
    uint8_t bytes[16];
    request.clients = top->cli->values[CLIENTS] != NULL;
    request.history = !request.clients && !top->cli->json;
    if (top->failure.error != 0) top_reconnect(top);
    top->due_ns = cli_now_ns() + TOP_PERIOD_NS;
    int rc =
        client_call(top->client, RPC_OVERVIEW, bytes, protobuf_c_message_pack(&request.base, bytes), top_answered, top);
    if (rc != 0) top_question_ended(top, rc, NULL);
}

/* Ask when it is time, and wait for the end of that question. Returns false if the user quits. */
static bool top_wait(struct top *top)
{
    for (top->has_news = false; !top->has_news; (void)lockstep_client_poll(top->client, 0)) {
        uint64_t now_ns = cli_now_ns();
        bool is_asking = lockstep_client_running(top->client) > 0;
        if (!is_asking && now_ns >= top->due_ns) {
            top_ask(top);
            continue;
        }
        int wait_ms = is_asking ? lockstep_client_timeout_ms(top->client) : (int)((top->due_ns - now_ns) / 1000000) + 1;
        enum screen_event event = screen_wait(&top->screen, lockstep_client_fd(top->client), wait_ms);
        if (event == SCREEN_QUIT) return false;
        if (event == SCREEN_REDRAW && top->overview != NULL) top_draw(top);
    }
    return true;
}

static int top_run(struct cli *cli)
{
    struct top top = {.cli = cli};
    const char *terminal = getenv("TERM");
    bool in_place = cli->terminal && !cli->json && cli->values[COUNT] == NULL &&
                    (terminal == NULL || strcmp(terminal, "dumb") != 0);
    uint64_t count = in_place ? UINT64_MAX : 1;
    if (cli->timeout_ms == 0) cli->timeout_ms = STATUS_TIMEOUT_MS;
    int code = cli_number(cli, COUNT, 1, UINT32_MAX, &count);
    if (code == EXIT_OK) code = cli_connect(cli, &top.client);
    if (code != EXIT_OK) return code;
    screen_open(&top.screen, in_place);
    while (count-- > 0 && !ferror(stdout) && top_wait(&top) && top.overview != NULL) top_show(&top);
    screen_close(&top.screen);
    if (top.overview == NULL && top.failure.error != 0) code = admin_fail(cli, &top.failure);
    lockstep_client_close(top.client);
    admin_free(top.overview);
    return code;
}

const struct command command_top = {
    .name = "top",
    .words = "",
    .text = "watch load, latency and events, updated each second",
    .details = "Shows for each node: commands per second, replication lag, p99 flush latency, the fullest queue, CPU "
               "and memory. A chart has one bar per second; in latency charts, each step is a factor of four. If "
               "the node stops answering, another member is asked. Press q to quit.\n"
               "Without a terminal, or with -o json, prints one update unless --count is given.\n",
    .talks = true,
    .timeout = "2s",
    .flags = flags,
    .run = top_run,
};
