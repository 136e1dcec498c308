/* SPDX-License-Identifier: Apache-2.0 */
/* propose.c - `lockstep propose`: sends one command, from the arguments or all of standard input, or sends each line
 * of standard input on a stream.
 *
 * In a session, a command with an unknown outcome is retried and applied once. With --no-session, no command is sent
 * twice. For a state machine with entities, the text is in the entity *notation*, and is translated into a protobuf
 * request first. Other state machines get the bytes unchanged.
 *
 * Lines of standard input are pipelined and applied in order. After the first line that could not be applied, no
 * more lines are sent, and its number is printed so that the user can continue from there. A line that the state
 * machine rejects, or that crashes it, fails alone. For the state machine `sql`, sql_script.c first joins the lines of a
 * statement or a transaction, which then count as their first line. Thread: main. */
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/text.h"
#include "base/text_reader.h"
#include "cli/client/input.h"
#include "cli/client/sql_script.h"
#include "cli/common/cli.h"
#include "cli/common/entity_text.h"
#include "clients/c/call.h"

enum { OPERATOR, NO_SESSION, KEY, WHOLE, LINES, BINARY };
static const struct cli_flag flags[] = {
    [OPERATOR] = {"operator", NULL, "send messages to entities as an operator, as with 'lockstep ask'"},
    [NO_SESSION] = {"no-session", NULL,
                    "do not open a session; saves a round trip, but a command with an unknown outcome is not retried"},
    [KEY] = {"idempotency-key", "KEY", CLI_KEY_HELP},
    [WHOLE] = {"whole", NULL, "with -, send all of standard input as one command; the default for 'sql'"},
    [LINES] = {"lines", NULL,
               "with -, send each line as a command, which is the default; for 'sql', each statement or transaction"},
    [BINARY] = {"binary", NULL, "with -, do not read the input as text; only a line feed ends a line"},
    {NULL, NULL, NULL},
};

static void propose_print_json(const struct cli *cli, const struct lockstep_result *result, uint64_t line)
{
    static const char *const fates[] = {"", "applied", "not-appended", "unknown", "skipped"};
    static const char *const levels[] = {"unspecified", "fsync", "os"};
    Output__Proposed *output =
        OUTPUT(Proposed, .line = line, .outcome = fates[result->fate], .position = result->position,
               .endpoint = result->endpoint, .exit = cli_exit_of_command(cli, result));

    if (result->error == 0 || result->code == LOCKSTEP_PENDING) {
        output->code = result->code;
        output->reply = output_bytes(result->reply, result->reply_bytes);
        output->index = result->index;
        output->cluster_id = result->cluster_id;
        output->durability = levels[result->durability];
    }
    if (result->error != 0) {
        output->error = cli_error_name(result->error);
        output->text = result->text;
    }

    output_print_item(output);
}

static void print_reply(const struct cli *cli, const struct lockstep_result *result)
{
    if (result->reply_bytes == 0)
        fputs("ok", stdout);
    else
        show_reply(stdout, cli->terminal, result->reply, result->reply_bytes);
    fputc('\n', stdout);
}

static enum notation_use propose_use(const struct cli *cli)
{
    return cli->values[OPERATOR] != NULL ? NOTATION_OPERATORS_COMMAND : NOTATION_COMMAND;
}

/* --- one command --- */

#define PROPOSE_LINES_ADVICE "pass --lines to send it as several commands" WITH_SQL(", or " SQL_DUMP_ADVICE, "")

/* A dump can need features that only an import supports. */
static void propose_advise_import(void)
{
    fputs("  " SQL_DUMP_ADVICE "\n", stderr);
}

struct propose_run {
    const struct cli *cli;
    enum pb_kind kind;
    bool is_dump;
    int exit_code;
};

/* A node's ETOOBIG arrives as INVALID_ARGUMENT, which has no other cause for a plain command. */
static bool propose_is_too_large(const struct propose_run *run, const struct lockstep_result *result)
{
    return run->kind == KIND_PLAIN && result->error == LOCKSTEP_EINVAL;
}

static void propose_ended(void *context, const struct lockstep_result *answer)
{
    struct propose_run *run = context;
    const struct lockstep_result shown = entity_text_result(run->kind, answer), *result = &shown;
    run->exit_code = cli_exit_of_command(run->cli, result);

    if (run->cli->json) {
        propose_print_json(run->cli, result, 0);
        if (result->error != 0) fprintf(stderr, "lockstep: propose: %s\n", result->text);
    } else if (propose_is_too_large(run, result) && input_is_named(run->cli)) {
        const int problem_bytes = text_split_error(result->text).problem_bytes;
        (void)cli_fail(run->cli, run->exit_code, "propose", PROPOSE_LINES_ADVICE, "%.*s", problem_bytes, result->text);
    } else if (result->error != 0) {
        run->exit_code = cli_fail_result(run->cli, "propose", result);
    } else if (result->code != 0) {
        (void)cli_fail_code("propose", result);
        if (run->is_dump) propose_advise_import();
    } else {
        print_reply(run->cli, result);
    }
}

/* Send one command, and wait for the result. Returns the exit code. */
static int propose_send(const struct cli *cli, struct lockstep_client *client, struct slice text, const char *key)
{
    struct propose_run run = {.cli = cli, .is_dump = sql_script_is_dump(text), .exit_code = EXIT_USAGE};
    struct buffer request;
    buffer_open(&request, SIZE_MAX / 4);

    const bool is_notation = entity_text_is_for(client, text);
    if (is_notation) run.kind = entity_text_translate("propose", text, propose_use(cli), &request);
    const struct slice command = is_notation ? slice_of_buffer(&request) : text;
    const struct lockstep_proposal proposal = {
        .command = command.data, .command_bytes = command.size, .kind = run.kind, .idempotency_key = key};

    /* A failed translation returns KIND_PLAIN. Nothing is sent then, and the exit code stays EXIT_USAGE. */
    int started = 0;
    if (!is_notation || run.kind != KIND_PLAIN) started = lockstep_propose(client, &proposal, propose_ended, &run);
    if (started == 0)
        cli_wait(cli, client);
    else
        run.exit_code = cli_fail(cli, EXIT_REFUSED, "propose", "", "%s", lockstep_error_text(started));

    buffer_close(&request);
    return run.exit_code;
}

static int propose_one(const struct cli *cli, struct lockstep_client *client, const char *key)
{
    struct buffer text;
    int rc = input_read_request(cli, cli->values[BINARY] != NULL, PROPOSE_LINES_ADVICE, &text);
    if (rc == EXIT_OK) rc = propose_send(cli, client, slice_of_buffer(&text), key);

    buffer_close(&text);
    return rc;
}

/* --- lines of standard input --- */

enum {
    LINES_COMMANDS_MAX = 256,
    LINES_MESSAGES_MAX = 16,
    LINES_UNANSWERED_MAX = LINES_COMMANDS_MAX * (LINES_MESSAGES_MAX + 1), /* including the next message */
    LINES_REQUESTS_BYTES = 2 * TEXT_READER_BYTES_MAX,
};

struct unanswered_line {
    uint64_t number; /* in the input, which may also have blank lines */
    enum pb_kind kind;
};

struct lines {
    const struct cli *cli;
    struct lockstep_client *client;
    struct text_reader reader;
    bool is_sql, has_dump;
    struct sql_script script;                                /* only if is_sql */
    struct unanswered_line unanswered[LINES_UNANSWERED_MAX]; /* a ring */
    bool has_looked, is_notation;                            /* decided once, from the first command */
    struct buffer requests;                                  /* of the next message, for SQL or the notation */
    uint32_t unsent;                           /* the proposals of the next message; they point into the reader */
    bool stopped;                              /* send no more lines */
    int exit_code, input_code;                 /* for the results of the lines; for a failure of the reader */
    uint64_t sent, answered, applied, refused; /* counts of commands */
    uint64_t reported;                         /* the lines of the replies so far, including blank ones */
    uint64_t unnamed;                          /* the first of the failed lines since the last applied line; 0 = none */
    uint64_t heard_ns;                         /* time of the last answer or send */
    bool shows_progress;
    uint64_t shown_ns;                /* for show_progress() */
    uint64_t sent_bytes, input_bytes; /* input_bytes is 0 unless standard input is a file */
    int lost_error;
    char lost_text[1024];
    struct lockstep_proposal proposals[LINES_COMMANDS_MAX];
};

/* Show progress only if the replies go to a file or to /dev/null. From a pipe, they may still reach the terminal. */
static void lines_prepare_progress(struct lines *lines)
{
    struct stat input, output;
    if (fstat(STDIN_FILENO, &input) != 0 || fstat(STDOUT_FILENO, &output) != 0) return;

    const bool is_interactive = isatty(STDIN_FILENO) || isatty(STDOUT_FILENO) || S_ISFIFO(output.st_mode);
    lines->shows_progress = isatty(STDERR_FILENO) && !is_interactive;
    lines->input_bytes = S_ISREG(input.st_mode) ? (uint64_t)input.st_size : 0;
}

static const char *lines_unit(const struct lines *lines)
{
    return lines->is_sql ? "commands" : "lines";
}

static void lines_show_progress(struct lines *lines)
{
    char amount[96];
    snprintf(amount, sizeof amount, "%s %s", show_count(lines->answered), lines_unit(lines));
    if (lines->refused > 0) text_append(amount, sizeof amount, ", %s rejected", show_count(lines->refused));

    /* Assume that the unanswered lines have the average length. */
    const double answered_share = (double)lines->answered / (double)lines->sent;
    const uint64_t answered_bytes = (uint64_t)(answered_share * (double)lines->sent_bytes);
    const uint64_t total_bytes = lines->input_bytes > 0 ? MAX(lines->input_bytes, lines->sent_bytes) : 0;
    show_progress(&lines->shown_ns, "propose", answered_bytes, total_bytes, amount);
}

/* Report the result of the next line. Results arrive in input order. */
static void line_ended(struct lines *lines, uint64_t line, const struct lockstep_result *result)
{
    /* Repeat blank lines, so that a reply has the same line number as its command where possible. */
    while (++lines->reported < line)
        if (!lines->cli->json) fputc('\n', stdout);

    lines->answered++;
    if (result->error != 0) show_progress_end(&lines->shown_ns);
    if (lines->cli->json) propose_print_json(lines->cli, result, line);

    /* A line that crashes the state machine fails on its own, and the following lines are still sent. */
    if (result->fate == LOCKSTEP_SKIPPED ||
        (result->error == LOCKSTEP_EQUARANTINED && result->fate != LOCKSTEP_UNKNOWN)) {
        if (lines->exit_code == EXIT_OK) lines->exit_code = EXIT_REFUSED;
        if (!lines->cli->json) printf("not applied: %s\n", result->text);
        return;
    }

    if (result->error != 0 && result->fate == LOCKSTEP_APPLIED) { /* only the reply is missing */
        if (lines->exit_code == EXIT_OK) lines->exit_code = cli_exit_of(result);
        if (!lines->cli->json) printf("no reply: %s\n", result->text);
        lines->applied++;
        return;
    }

    if (result->error != 0) {
        /* The first failed line decides the exit code. Later lines were already in flight, and are reported only if
         * their outcome is unknown, because the user must not blindly send those again. */
        int code = cli_exit_of(result);
        if (!lines->stopped || code == EXIT_UNKNOWN) {
            lines->exit_code = code;
            fprintf(stderr, "lockstep: propose: line %" PRIu64 ": %s" TEXT_ADVICE_BREAK "%s\n", line, result->text,
                    code == EXIT_UNKNOWN ? "it may have been applied: check before you send it again"
                                         : "it was definitely not applied");
        }
        lines->stopped = true;
        if (lines->unnamed == 0) lines->unnamed = line;
        return;
    }

    if (lines->unnamed != 0) /* with shards, the lines for other partition keys continue */
        fprintf(stderr,
                "lockstep: propose: lines %" PRIu64 " to %" PRIu64 " have failed, but line %" PRIu64 " is applied\n",
                lines->unnamed, line - 1, line);
    lines->unnamed = 0;

    lines->applied++;
    int code = cli_exit_of(result);
    if (code == EXIT_REFUSED) lines->refused++;
    if (lines->exit_code == EXIT_OK || code == EXIT_UNKNOWN) lines->exit_code = code;

    if (lines->cli->json) return;
    if (result->code == 0) {
        print_reply(lines->cli, result);
        for (size_t i = 0; i < result->reply_bytes; i++) lines->reported += ((const char *)result->reply)[i] == '\n';
        return;
    }
    if (code == EXIT_UNKNOWN)
        fputs(result->code == LOCKSTEP_PENDING ? "pending: " : "no reply: ", stdout);
    else
        printf("refused %d: ", result->code);
    show_reply(stdout, lines->cli->terminal, result->reply, result->reply_bytes);
    if (lines->is_sql) printf(" (line %" PRIu64 ")", line);
    fputc('\n', stdout);
}

static void lines_answered(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count)
{
    (void)tag;
    struct lines *lines = context;
    for (uint32_t i = 0; i < count; i++) {
        const struct unanswered_line *line = &lines->unanswered[lines->answered % LINES_UNANSWERED_MAX];
        const struct lockstep_result shown = entity_text_result(line->kind, &results[i]);
        line_ended(lines, line->number, &shown);
    }

    /* A program that writes the input may wait for this answer; write errors are reported at the end. */
    (void)fflush(stdout);
    lines->heard_ns = cli_now_ns();

    if (lines->shows_progress && !lines->stopped) lines_show_progress(lines);
}

/* Remember why the stream has lost its call. The library reconnects on its own, so the cause is printed only if
 * lines_give_up() stops waiting. */
static void lines_lost(void *context, int error, const char *text)
{
    struct lines *lines = context;
    lines->lost_error = error;
    snprintf(lines->lost_text, sizeof lines->lost_text, "%s", text);
}

/* Add a command that begins in this line to the next message. */
static void lines_add_proposal(struct lines *lines, uint64_t number, struct slice command, enum pb_kind kind)
{
    lines->unanswered[(lines->sent + lines->unsent) % LINES_UNANSWERED_MAX] =
        (struct unanswered_line){.number = number, .kind = kind};
    lines->proposals[lines->unsent++] =
        (struct lockstep_proposal){.command = command.data, .command_bytes = command.size, .kind = kind};
}

/* Add the next statement or transaction. false = none has arrived. */
static bool lines_take_sql(struct lines *lines)
{
    struct slice command;
    if (!sql_script_take(&lines->script, &lines->reader, &command)) return false;
    lines->has_dump |= sql_script_is_dump(command);

    /* A message has one command from earlier reads at most, and the lines of one read. */
    const size_t begin = buffer_count(&lines->requests);
    const bool fits = buffer_append(&lines->requests, command.data, command.size);
    lk_assert(fits);

    command = slice_of_bytes(buffer_bytes(&lines->requests) + begin, command.size);
    lines_add_proposal(lines, lines->script.first_line, command, KIND_PLAIN);
    return true;
}

/* Add the next line, unless it is blank. false = none has arrived. */
static bool lines_take_line(struct lines *lines)
{
    struct slice line;
    if (!text_reader_take(&lines->reader, &line)) return false;
    if (!lines->reader.is_binary && text_reader_is_blank(line)) return true;

    const size_t begin = buffer_count(&lines->requests);
    if (!lines->has_looked) lines->is_notation = entity_text_is_for(lines->client, line);
    lines->has_looked = true;

    /* Send a malformed line untranslated, so that its rejection appears in order among the replies. */
    const enum pb_kind kind = lines->is_notation
                                  ? entity_text_translate("propose", line, propose_use(lines->cli), &lines->requests)
                                  : KIND_PLAIN;
    if (kind != KIND_PLAIN)
        line = slice_of_bytes(buffer_bytes(&lines->requests) + begin, buffer_count(&lines->requests) - begin);

    lines_add_proposal(lines, lines->reader.line_count, line, kind);
    return true;
}

/* Send the lines that have arrived. If the stream is full, the next message waits in lines->proposals. */
static void propose_send_lines(struct lines *lines, struct lockstep_stream *stream)
{
    while (!lines->stopped) {
        for (bool has_more = true; has_more && lines->unsent < LINES_COMMANDS_MAX;)
            has_more = lines->is_sql ? lines_take_sql(lines) : lines_take_line(lines);

        if (lines->unsent == 0 || lockstep_stream_capacity(stream) == 0) return;
        if (lockstep_stream_send(stream, lines->proposals, lines->unsent, 0) != 0) return;

        lines->sent += lines->unsent;
        lines->sent_bytes = lines->reader.taken_bytes;
        lines->heard_ns = cli_now_ns();
        lines->unsent = 0;
        buffer_clear(&lines->requests);
    }
}

/* Report a failure of the input once. The earlier lines are still sent and answered. */
static void lines_check_input(struct lines *lines)
{
    const bool reader_has_failed = lines->reader.why[0] != 0, script_has_failed = lines->script.why[0] != 0;
    if ((!reader_has_failed && !script_has_failed) || lines->input_code != EXIT_OK) return;

    show_progress_end(&lines->shown_ns);
    if (!reader_has_failed) {
        lines->input_code = cli_fail(lines->cli, EXIT_REFUSED, "propose", "", "%s", lines->script.why);
        return;
    }

    const char *size_advice = lines->is_sql ? "split it, or " SQL_DUMP_ADVICE : "write one command per line";
    lines->input_code = input_fail(lines->cli, &lines->reader, size_advice);
    if (script_has_failed) cli_complain("propose", lines->script.why, "");
}

/* Whether to give up: lines are waiting, but no leader was found in time. */
static bool lines_give_up(struct lines *lines, const struct lockstep_stream *stream)
{
    if (lines->sent > lines->answered || lines->unsent == 0 || lockstep_stream_capacity(stream) > 0) return false;

    bool is_shut_out = cli_error_is_permanent(lines->lost_error);
    uint64_t timeout_ms = lines->cli->timeout_ms != 0 ? lines->cli->timeout_ms : LOCKSTEP_DEADLINE_MS_DEFAULT;
    if (!is_shut_out && cli_now_ns() < lines->heard_ns + timeout_ms * 1000000) return false;

    struct lockstep_result result = {.error = is_shut_out ? lines->lost_error : LOCKSTEP_EUNAVAILABLE,
                                     .fate = LOCKSTEP_NOT_APPENDED,
                                     .text = is_shut_out ? lines->lost_text : lockstep_client_trouble(lines->client)};
    if (result.text[0] == 0) result.text = "no leader was found in time";
    show_progress_end(&lines->shown_ns);
    lines->exit_code = cli_fail_result(lines->cli, "propose", &result);
    return true;
}

/* Alternate between reading input and polling the client, until every sent line is answered and nothing is left to
 * send. Returns the exit code. */
static int lines_loop(struct lines *lines, struct lockstep_stream *stream)
{
    for (;;) {
        propose_send_lines(lines, stream);
        lines_check_input(lines);

        bool all_answered = lines->sent == lines->answered;
        bool has_input = lines->reader.status == TEXT_READER_OPEN && lines->input_code == EXIT_OK;
        if (all_answered && (lines->stopped || (lines->unsent == 0 && !has_input))) return lines->exit_code;
        if (lines_give_up(lines, stream)) return lines->exit_code;

        /* Read only while the stream has space for more commands, so that the program that writes the input has to
         * wait. */
        bool reads = has_input && !lines->stopped && lines->unsent == 0;
        fflush(stdout); /* a program that writes line by line also reads the answers line by line */
        int wait_ms = lockstep_client_timeout_ms(lines->client);
        struct pollfd fds[2] = {{.fd = lockstep_client_fd(lines->client), .events = POLLIN},
                                {.fd = reads ? 0 : -1, .events = POLLIN}};
        if (poll(fds, 2, wait_ms < 0 || wait_ms > 100 ? 100 : wait_ms) < 0 && errno != EINTR)
            return cli_fail(lines->cli, EXIT_FAILED, "poll", "", "%s", strerror(errno));

        if (lockstep_client_poll(lines->client, 0) != 0)
            return cli_fail(lines->cli, EXIT_FAILED, "poll", "", "epoll is not available");
        if (fds[1].revents != 0) text_reader_fill(&lines->reader);
    }
}

static int propose_lines(const struct cli *cli, struct lockstep_client *client, bool is_sql)
{
    static struct lines lines;
    lines = (struct lines){.cli = cli, .client = client, .is_sql = is_sql, .heard_ns = cli_now_ns()};
    if (is_sql && !sql_script_open(&lines.script)) {
        const int rc = cli_fail(cli, EXIT_USAGE, "--lines", "", "%s", lines.script.why);
        sql_script_close(&lines.script);
        return rc;
    }

    buffer_open(&lines.requests, LINES_REQUESTS_BYTES);
    text_reader_open(&lines.reader, STDIN_FILENO, cli->values[BINARY] != NULL);
    lines_prepare_progress(&lines);

    struct lockstep_stream_options options = {
        .size = sizeof options,
        .messages_max = LINES_MESSAGES_MAX,
        .commands_max = LINES_COMMANDS_MAX,
        .deadline_ms = cli->timeout_ms,
        .context = &lines,
        .answered = lines_answered,
        .lost = lines_lost,
    };
    struct lockstep_stream *stream = NULL;
    int rc;

    /* Proposals point into the requests, so the buffer must not grow later. */
    if (buffer_claim(&lines.requests, LINES_REQUESTS_BYTES) == NULL ||
        lockstep_stream_open(client, &options, &stream) != 0) {
        rc = cli_fail(cli, EXIT_FAILED, "propose", "", "out of memory");
    } else {
        stream_renew_deadlines_on_progress(stream);
        rc = lines_loop(&lines, stream);
    }
    lockstep_stream_close(stream);
    show_progress_end(&lines.shown_ns);
    if (lines.input_code != EXIT_OK && rc != EXIT_UNKNOWN) rc = lines.input_code;

    if (!cli->json || rc != EXIT_OK) {
        fprintf(stderr, "%s of %s %s applied", show_count(lines.applied), show_count(lines.sent), lines_unit(&lines));
        if (lines.refused > 0) fprintf(stderr, ", %s rejected by the state machine", show_count(lines.refused));
        fputc('\n', stderr);
    }

    if (rc != EXIT_OK && rc != EXIT_UNKNOWN && lines.has_dump) propose_advise_import();

    if (is_sql) sql_script_close(&lines.script);
    buffer_close(&lines.requests);
    text_reader_close(&lines.reader);
    return rc;
}

/* --- the command --- */

static int propose_check_flags(const struct cli *cli, const char *key)
{
    const bool is_whole = cli->values[WHOLE] != NULL;

    for (int flag = WHOLE; flag <= BINARY && !input_is_named(cli); flag++)
        if (cli->values[flag] != NULL) return input_fail_unnamed(cli, flag);
    if (is_whole && cli->values[LINES] != NULL)
        return cli_fail(cli, EXIT_USAGE, "--lines", "omit one of them", "conflicts with --whole");
    if (key != NULL && input_is_named(cli) && !is_whole)
        return cli_fail(cli, EXIT_USAGE, "--idempotency-key", "give the command as an argument, or add --whole",
                        "a key belongs to one command");
    return EXIT_OK;
}

static int propose_input(const struct cli *cli, struct lockstep_client *client, const char *key)
{
    if (cli->values[WHOLE] != NULL) return propose_one(cli, client, key);

    /* A producer may start before the cluster, which is needed only once there is input. */
    if (cli->values[LINES] != NULL) (void)poll(&(struct pollfd){.fd = STDIN_FILENO, .events = POLLIN}, 1, -1);

    /* A line of an SQL script can be valid alone and mean something else, such as a DELETE without its WHERE. */
    struct lockstep_result result;
    struct lockstep_status status;
    if (lockstep_status_wait(client, 0, &result, &status) != 0) return cli_fail_result(cli, "propose", &result);

    const bool is_sql = strcmp(status.machine, "sql") == 0;
    return is_sql && cli->values[LINES] == NULL ? propose_one(cli, client, key) : propose_lines(cli, client, is_sql);
}

static int propose_run(struct cli *cli)
{
    const char *key = NULL;
    int rc = cli_key(cli, KEY, &key);
    if (rc == EXIT_OK) rc = propose_check_flags(cli, key);
    if (rc != EXIT_OK) return rc;

    struct lockstep_client *client;
    cli->no_session = cli->values[NO_SESSION] != NULL;
    rc = cli_connect(cli, &client);
    if (rc != EXIT_OK) return rc;

    rc = input_is_named(cli) ? propose_input(cli, client, key) : propose_one(cli, client, key);
    lockstep_client_close(client);
    return rc;
}

const struct command command_propose = {
    .name = "propose",
    .group = HELP_GROUP_COMMON,
    .words = "COMMAND...",
    .text = "submit a command to the state machine, exactly once",
    .details = "Appends a command to the replicated log, waits until it is applied, and prints the reply. If the "
               "outcome is unknown, the command is retried until --timeout; the client session ensures that it is "
               "applied only once.\n"
               "A single argument is sent unchanged. Several arguments are joined with spaces, and are quoted if "
               "they contain a space or a quote. With the kv state machine (see 'lockstep help kv'), these are "
               "equivalent:\n"
               "  lockstep propose put \"my colour\" blue\n"
               "  lockstep propose 'put \"my colour\" blue'\n"
               "Pass - to read commands from standard input, one per line:\n"
               "  lockstep propose - <commands.txt\n"
               "The lines are applied in order; with shards, in order per partition key. Sending stops at the first "
               "line that could not be applied, and the error reports its number. A line that the state machine "
               "rejects, or that crashes the state machine and is skipped, does not stop the following lines. "
               "If you redirect the replies to a file, the terminal shows the progress.\n"
               "With --whole, all of standard input is one command. That is the default for the state machine 'sql', "
               "so that a script is one transaction. To load more rows than fit in a command, pass --lines. Each "
               "statement, up to its semicolon, is then a command, and so is everything from BEGIN to COMMIT. "
               "Sending stops before a statement with a syntax error.\n"
               "The input is UTF-8, with or without a byte order mark, and with LF or CRLF. Blank lines are skipped. "
               "Sending stops before a line that is not text, or that is longer than 2 MiB. With --binary, every "
               "line is sent unchanged, and with --binary --whole every byte.\n"
               "For entities, use 'lockstep ask', or pass the command as a single argument. A single command waits "
               "for a deferred reply. A line from standard input does not wait: it prints 'pending:' and a query "
               "that fetches the reply.\n"
               "Exit status: 5 if a command is rejected or skipped; 6 if its outcome is still unknown at --timeout, "
               "or its reply is pending.\n",
    .talks = true,
    .flags = flags,
    .run = propose_run,
};
