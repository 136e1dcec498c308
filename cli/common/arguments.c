/* SPDX-License-Identifier: Apache-2.0 */
/* arguments.c - flag values, error reporting with exit codes, and cluster connections. See cli.h. */
#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/common/explain.h"
#include "cli/common/output.h"
#include "clients/c/call.h"

/* --- errors --- */

void cli_complain(const char *what, const char *why, const char *advice)
{
    struct text_error parts = {(int)strlen(why), TEXT_ADVICE_BREAK, advice};
    if (advice == NULL || advice[0] == 0) parts = text_split_error(why);
    fprintf(stderr, "lockstep: %s: %.*s%s%s\n", what, parts.problem_bytes, why, parts.line_break, parts.advice);
}

/* Print an error on standard error, and with -o json also as a message on standard output. Returns `code`. */
static int error_print(const struct cli *cli, int code, const char *error, const char *what, const char *advice,
                       const char *why)
{
    if (cli->json && cli->command != NULL && cli->command->fail_json != NULL) {
        cli->command->fail_json(what, why, advice);
        return code;
    }

    if (cli->json) (void)fflush(stdout); /* with 2>&1, the error must not land within a line */
    cli_complain(what, why, advice);
    if (cli->json) output_print_only(OUTPUT(Error, .error = error, .what = what, .text = why, .exit = code));
    return code;
}

static bool cli_has_dated_key(const struct cli *cli)
{
    return cli->key != NULL && client_key_is_dated(slice_of(cli->key));
}

/* Like error_print(), for a failure that has left the state unchanged. That says nothing about earlier calls with the
 * user's idempotency key, also if this command has failed before it could send the key. */
static int error_print_unapplied(const struct cli *cli, int code, const char *error, const char *what,
                                 const char *advice, const char *why)
{
    if (cli->key == NULL || code == EXIT_USAGE) return error_print(cli, code, error, what, advice, why);

    const char *note = "only this call was not applied: keep the --idempotency-key for a retry";
    if (cli_has_dated_key(cli) && (code == EXIT_NOT_READY || code == EXIT_UNREACHABLE || code == EXIT_UNKNOWN)) {
        note = "an earlier call may have been applied: retry only with the same --idempotency-key";
        code = EXIT_UNKNOWN;
        error = cli_error_name(LOCKSTEP_EUNKNOWN);
    } else if (cli_has_dated_key(cli)) {
        note = "repeating this call does not help, and an earlier one may have been applied: read the state";
        code = EXIT_FAILED;
    }

    char with_key[2048];
    text_format(with_key, sizeof with_key, "%s%s%s", advice, advice[0] != 0 ? TEXT_ADVICE_BREAK : "", note);
    return error_print(cli, code, error, what, with_key, why);
}

int cli_fail(const struct cli *cli, int code, const char *what, const char *advice, const char *why, ...)
{
    char text[4096];
    va_list arguments;
    va_start(arguments, why);
    text_vformat(text, sizeof text, why, arguments);
    va_end(arguments);

    /* EXIT_FAILED promises nothing about the command. */
    if (code == EXIT_FAILED) return error_print(cli, code, explain_exit_name(code), what, advice, text);
    return error_print_unapplied(cli, code, explain_exit_name(code), what, advice != NULL ? advice : "", text);
}

const char *cli_error_name(int error)
{
    switch (error) {
    case 0: return "ok";
#define NAME(name, value, grpc_status, exit_code, text)                                                                \
    case value: return &#name[sizeof "LOCKSTEP_" - 1];
        LOCKSTEP_ERRORS(NAME)
#undef NAME
    default: return "EOTHER";
    }
}

int cli_error_exit(int error)
{
    switch (error) {
#define EXIT_CODE(name, value, grpc_status, exit_code, text)                                                           \
    case name: return EXIT_##exit_code;
        LOCKSTEP_ERRORS(EXIT_CODE)
#undef EXIT_CODE
    default: return EXIT_FAILED;
    }
}

int cli_exit_of(const struct lockstep_result *result)
{
    /* These codes mean "applied, but no reply" only in a method's rejection, which has a text. A plain state machine
     * may use the same numbers for anything. */
    if (result->code >= LOCKSTEP_PENDING && result->code <= LOCKSTEP_ENDED && result->text[0] != 0) return EXIT_UNKNOWN;
    if (result->error == 0) return result->code == 0 ? EXIT_OK : EXIT_REFUSED;

    /* An unknown outcome takes precedence over the error, because a script must not assume that a retry is safe. */
    if (result->fate == LOCKSTEP_UNKNOWN) return EXIT_UNKNOWN;
    return cli_error_exit(result->error);
}

/* Whether a call with a dated key has failed for a reason that another such call would meet again. */
static bool cli_retry_is_futile(const struct cli *cli, const struct lockstep_result *result)
{
    if (!cli_has_dated_key(cli) || result->error == 0) return false;
    if (result->fate != LOCKSTEP_UNKNOWN && result->fate != LOCKSTEP_NOT_APPENDED) return false;

    const int code = cli_error_exit(result->error);
    return code == EXIT_REFUSED || code == EXIT_USAGE || result->error == LOCKSTEP_EHANDSHAKE;
}

int cli_exit_of_command(const struct cli *cli, const struct lockstep_result *result)
{
    return cli_retry_is_futile(cli, result) ? EXIT_FAILED : cli_exit_of(result);
}

int cli_fail_code(const char *what, const struct lockstep_result *result)
{
    int code = cli_exit_of(result);
    fprintf(stderr, "lockstep: %s: the state machine %s with code %d%s", what,
            code == EXIT_REFUSED ? "rejected the request" : "gave no reply,", result->code,
            result->reply_bytes > 0 ? ": " : "");
    show_reply(stderr, true, result->reply, result->reply_bytes);
    fputc('\n', stderr);
    return code;
}

int cli_fail_result(const struct cli *cli, const char *what, const struct lockstep_result *result)
{
    int code = cli_exit_of_command(cli, result);

    /* Later matches override earlier ones, so the warning about a possibly applied command is never hidden. */
    const char *advice = "";
    if (result->error == LOCKSTEP_EHANDSHAKE) advice = "check --ca, --certificate and --key";
    if (result->error == LOCKSTEP_EUNREACHABLE)
        advice = cli->command->reads_from ? "is it running? --from or LOCKSTEP_ENDPOINTS must give its client address"
                                          : "is it running? --to or LOCKSTEP_ENDPOINTS must give its client address";
    if (code == EXIT_NOT_READY)
        advice = cli->key != NULL ? "run 'lockstep status' to find the cause"
                                  : "nothing was changed; run 'lockstep status' to find the cause";
    if (result->error == LOCKSTEP_ESKIPPED || result->error == LOCKSTEP_EQUARANTINED ||
        result->error == LOCKSTEP_EMACHINE)
        advice = "fix the state machine before you retry; see the node's log for details";
    if (result->error == LOCKSTEP_EGONE && strcmp(what, "watch") != 0) /* for events, the node gives the advice */
        advice = "read the state again and resume from there; a watched cluster keeps half of limits.ring";
    if (code == EXIT_UNKNOWN)
        advice = cli->key != NULL ? "it may have been applied: retry only with the same --idempotency-key"
                                  : "it may have been applied: check before you send it again";

    /* The command was applied, and only its reply is pending. The result holds the query for that reply, so offer it
     * as a shell command. */
    char query[1024];
    if (result->code == LOCKSTEP_PENDING) {
        char pending[sizeof query];
        text_format(pending, sizeof pending, "%.*s", (int)result->reply_bytes, (const char *)result->reply);
        text_format(query, sizeof query, "do not send it again; keep waiting with: lockstep query %s",
                    text_shell_word(pending).text);
        advice = query;
    }

    if (result->fate == LOCKSTEP_NOT_APPENDED || cli_retry_is_futile(cli, result))
        return error_print_unapplied(cli, code, cli_error_name(result->error), what, advice, result->text);
    return error_print(cli, code, cli_error_name(result->error), what, advice, result->text);
}

/* --- values of flags --- */

int cli_key(struct cli *cli, int flag, const char **ret)
{
    const char *key = cli->values[flag];
    if (key != NULL && !client_key_is_valid(key))
        return cli_fail(cli, EXIT_USAGE, "--idempotency-key", "use 1 to 128 printable ASCII characters without spaces",
                        "'%.60s' is not a valid idempotency key", key);

    *ret = cli->key = key;
    return EXIT_OK;
}

/* Return the flag's name with its dashes, in a buffer that is valid until the next call. */
const char *cli_flag_name(const struct cli *cli, int flag)
{
    static char name[64];
    snprintf(name, sizeof name, "--%s", cli->command->flags[flag].name);
    return name;
}

/* Parse a value, and return whether it is valid and within the inclusive range. A NULL text means that the flag was
 * omitted: the result is true, and *ret keeps the caller's default. */
static bool cli_read_range(const char *text, bool (*parse)(const char *, uint64_t *), uint64_t min, uint64_t max,
                           uint64_t *ret)
{
    uint64_t value;
    if (text == NULL) return true;
    if (!parse(text, &value) || value < min || value > max) return false;
    *ret = value;
    return true;
}

int cli_number(const struct cli *cli, int flag, uint64_t min, uint64_t max, uint64_t *ret)
{
    if (cli_read_range(cli->values[flag], text_parse_u64, min, max, ret)) return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, cli_flag_name(cli, flag), "",
                    "'%.60s' is not a whole number from %" PRIu64 " to %" PRIu64, cli->values[flag], min, max);
}

int cli_id(const struct cli *cli, int flag, uint64_t *ret)
{
    const char *text = cli->values[flag];
    if (text == NULL) return EXIT_OK;
    if (strlen(text) != 16 || strspn(text, "0123456789abcdefABCDEF") != 16)
        return cli_fail(cli, EXIT_USAGE, cli_flag_name(cli, flag), "", "'%.60s' is not an id of 16 hexadecimal digits",
                        text);

    *ret = strtoull(text, NULL, 16);
    return EXIT_OK;
}

/* Payloads are small, so a number without a unit is accepted as bytes. */
int cli_bytes(const struct cli *cli, int flag, uint64_t min, uint64_t max, uint64_t *ret)
{
    const char *text = cli->values[flag];
    if (cli_read_range(text, text_parse_u64, min, max, ret) || cli_read_range(text, text_parse_bytes, min, max, ret))
        return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, cli_flag_name(cli, flag), "give bytes, or a whole number with KiB or MiB",
                    "'%.60s' is not a size from %" PRIu64 " to %" PRIu64 " bytes", text, min, max);
}

int cli_duration(const struct cli *cli, int flag, uint64_t min_ns, uint64_t max_ns, uint64_t *ret_ns)
{
    if (cli_read_range(cli->values[flag], text_parse_duration, min_ns, max_ns, ret_ns)) return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, cli_flag_name(cli, flag), "give " TEXT_DURATION_FORM,
                    "'%.60s' is not a duration from %s to %s", cli->values[flag], show_duration(min_ns),
                    show_duration(max_ns));
}

int cli_reject_ignored_file(const struct cli *cli, const char *advice)
{
    struct stat input;
    const bool is_file = fstat(STDIN_FILENO, &input) == 0 && S_ISREG(input.st_mode) && input.st_size > 0;
    if (!is_file || lseek(STDIN_FILENO, 0, SEEK_CUR) != 0) return EXIT_OK;

    char advices[256];
    text_format(advices, sizeof advices, "%s; if the file is meant for another command, add </dev/null", advice);
    return cli_fail(cli, EXIT_USAGE, cli->command->name, advices, "the file on standard input would be ignored");
}

int cli_confirm(const struct cli *cli, int flag, const char *cluster)
{
    const char *given = cli->values[flag];
    char line[LOCKSTEP_NAME_BYTES_MAX + 2];
    if (given == NULL && (cli->json || !isatty(STDIN_FILENO))) {
        char advice[2 * TEXT_SHELL_WORD_BYTES_MAX] = "to proceed, pass --confirm with the cluster's name";
        if (cli->line != NULL)
            text_append(advice, sizeof advice, ":" TEXT_ADVICE_BREAK "%s%s --confirm %s%s", cli->program, cli->line,
                        text_shell_word(cluster).text, cli->line_end);
        return cli_fail(cli, EXIT_REFUSED, cli->command->name, advice, "nothing was changed: confirmation is required");
    }

    if (given == NULL) {
        printf("to continue, type the cluster's name: ");
        fflush(stdout);
        if (fgets(line, sizeof line, stdin) == NULL) line[0] = 0;
        line[strcspn(line, "\r\n")] = 0;
        given = line;
    }

    if (strcmp(given, cluster) == 0) return EXIT_OK;
    return cli_fail(cli, EXIT_REFUSED, cli->command->name, "", "nothing was changed: the cluster's name is not '%s'",
                    given);
}

/* Write a word in quotes, in the syntax of the kv state machine. */
static void quote_word(struct buffer *to, const char *word)
{
    buffer_print(to, "\"");
    for (; *word != 0; word++)
        buffer_print(to, strchr("\"\\\n", *word) != NULL ? "\\%c" : "%c", *word == '\n' ? 'n' : *word);
    buffer_print(to, "\"");
}

void cli_join_words(const struct cli *cli, struct buffer *to)
{
    for (int i = 0; i < cli->word_count; i++) {
        const char *word = cli->words[i];
        if (i > 0) buffer_print(to, " ");
        if (cli->word_count == 1 || (word[0] != 0 && strpbrk(word, " \t\n\"") == NULL))
            buffer_print(to, "%s", word);
        else
            quote_word(to, word);
    }
}

/* --- connecting to a cluster --- */

const struct cli_tls_flag cli_tls_flags[] = {
    {"ca", "LOCKSTEP_CA", "ca.pem"},           {"certificate", "LOCKSTEP_CERTIFICATE", "admin.pem"},
    {"key", "LOCKSTEP_KEY", "admin.key"},      {"crl", "LOCKSTEP_CRL", NULL},
    {"node-uris", "LOCKSTEP_NODE_URIS", NULL},
};

int cli_fail_open(const struct cli *cli, int error, const char *why)
{
    const char *flag = cli->command->reads_from ? "--from" : "--to";
    if (error == LOCKSTEP_EINVAL && client_required_cluster(nullptr, &(uint64_t){0}, nullptr, 0) != 0)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "", "%s", why);
    if (error == LOCKSTEP_EINVAL)
        return cli_fail(cli, EXIT_USAGE, cli->to != NULL ? flag : "LOCKSTEP_ENDPOINTS", "", "%s", why);
    if (error == LOCKSTEP_EHANDSHAKE) return cli_fail(cli, EXIT_USAGE, "TLS", "", "%s", why);
    return cli_fail(cli, EXIT_FAILED, "client", "", "%s", why);
}

bool cli_error_is_permanent(int error)
{
    return error == LOCKSTEP_EUNREACHABLE || error == LOCKSTEP_EHANDSHAKE || error == LOCKSTEP_EDENIED;
}

static bool signals_are_blocked; /* by cli_signals_open() */

static int cli_open_with_options(const struct lockstep_client_options *options, struct lockstep_client **ret, char *why,
                                 size_t why_capacity)
{
    int rc = lockstep_client_open(options, ret, why, why_capacity);

    /* A blocked signal does not interrupt a call, which would wait for an unreachable cluster until its deadline. */
    if (rc == 0 && signals_are_blocked) client_give_up_when(*ret, cli_interrupted);
    return rc;
}

int cli_open_client(const char *endpoints, uint32_t deadline_ms, struct lockstep_client **ret, char *why,
                    size_t why_capacity)
{
    const struct lockstep_client_options options = {
        .size = sizeof options, .endpoints = endpoints, .deadline_ms = deadline_ms};
    return cli_open_with_options(&options, ret, why, why_capacity);
}

void cli_redirect(struct cli *cli, const char *endpoints, uint64_t cluster_id)
{
    cli->to = endpoints;
    cli->is_redirected = true;
    cli->redirected_id = cluster_id;
}

/* Open a client that requires the id of the cluster or shard that `cli` addresses, if the user requires any. */
static int cli_open_addressed(const struct cli *cli, struct lockstep_client_options options,
                              struct lockstep_client **ret, char *why, size_t why_capacity)
{
    uint64_t required_id = 0;
    int rc = client_required_cluster(nullptr, &required_id, why, why_capacity);
    if (rc != 0) return rc;

    if (cli->is_redirected) options.cluster_id = "";
    rc = cli_open_with_options(&options, ret, why, why_capacity);
    if (rc == 0 && required_id != 0 && cli->redirected_id != 0) client_expect_shard(*ret, cli->redirected_id);
    return rc;
}

int cli_open_members(const struct cli *cli, const char *endpoints, uint32_t deadline_ms, struct lockstep_client **ret,
                     char *why, size_t why_capacity)
{
    const struct lockstep_client_options options = {
        .size = sizeof options, .endpoints = endpoints, .deadline_ms = deadline_ms};
    return cli_open_addressed(cli, options, ret, why, why_capacity);
}

int cli_connect(const struct cli *cli, struct lockstep_client **ret)
{
    struct lockstep_client_options options = {.size = sizeof options,
                                              .endpoints = cli->to,
                                              .deadline_ms = cli->timeout_ms,
                                              .no_session = cli->no_session,
                                              .reply_deadline_ms = cli->timeout_ms == 0 ? CLI_REPLY_TIMEOUT_MS : 0};

    char why[1024];
    int rc = cli_open_addressed(cli, options, ret, why, sizeof why);
    return rc == 0 ? EXIT_OK : cli_fail_open(cli, rc, why);
}

int cli_try_bind(const struct sockaddr *address, socklen_t bytes)
{
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0), on = 1;
    if (fd < 0) return errno;

    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    int error = bind(fd, address, bytes) == 0 ? 0 : errno;
    close(fd);
    return error;
}

bool cli_interrupted(void)
{
    sigset_t pending;
    return sigpending(&pending) == 0 && (sigismember(&pending, SIGINT) == 1 || sigismember(&pending, SIGTERM) == 1 ||
                                         sigismember(&pending, SIGHUP) == 1);
}

int cli_signals_open(void)
{
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGINT);
    sigaddset(&set, SIGTERM);
    sigaddset(&set, SIGHUP);
    sigaddset(&set, SIGCHLD);

    sigprocmask(SIG_BLOCK, &set, NULL);
    signals_are_blocked = true;
    signal(SIGCHLD, SIG_DFL); /* if our parent ignores the signal, waitpid() would never report a child */
    return signalfd(-1, &set, SFD_NONBLOCK | SFD_CLOEXEC);
}

uint64_t cli_now_ns(void)
{
    return clock_read_ns(CLOCK_MONOTONIC);
}

uint64_t cli_wall_ns(void)
{
    return clock_read_ns(CLOCK_REALTIME);
}

void cli_wait(const struct cli *cli, struct lockstep_client *client)
{
    /* Explain a long wait only once. UINT64_MAX means that there is nothing left to report, so the poll may block. */
    uint64_t say_ns = cli == NULL ? UINT64_MAX : cli_now_ns() + 900 * UINT64_C(1000000);
    while (lockstep_client_running(client) > 0) {
        if (lockstep_client_poll(client, say_ns == UINT64_MAX ? -1 : 100) != 0) break;
        if (cli_now_ns() < say_ns || lockstep_client_running(client) == 0) continue;

        const char *trouble = lockstep_client_trouble(client);
        if (trouble[0] == 0) continue;
        fprintf(stderr, "lockstep: %s: still trying: %s\n", cli->command->name, trouble);
        say_ns = UINT64_MAX;
    }
}
