/* SPDX-License-Identifier: Apache-2.0 */
/* explain.c - `lockstep explain`: what a problem, an error or an exit code means, and what to do. The texts of the
 * problems are in the node's table. */
#include "cli/common/explain.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/common/output.h"
#include "cli/common/prose.h"
#include "server/node/common/problems.h"

#define CLIENT_RETRIES      "The client retries until its deadline."
#define SESSION_RESENDS     "A client with a session retries until its deadline, and the command is applied only once."
#define CHECK_THE_STATE     "Use a query to check whether the command was applied before you resend it."
#define CHECK_THE_ENDPOINTS "Check that a node is running, and that --to or LOCKSTEP_ENDPOINTS has its client address."

static const struct error_text {
    int error;
    const char *meaning, *by_itself, *to_do;
} error_texts[] = {
    {LOCKSTEP_EFULL, "The request was rejected because a queue is full, or a node limit or client quota was reached.",
     CLIENT_RETRIES,
     "Send fewer concurrent requests. The dashboard shows the fullest queue, and 'lockstep status --clients' shows "
     "quota usage."},
    {LOCKSTEP_ENOTLEADER, "The request requires the leader, but reached another node. Nothing was changed.",
     "The client follows the node's redirect to the leader.",
     "Check that the client can reach the addresses in 'lockstep member list'."},
    {LOCKSTEP_EUNAVAILABLE, "The node has no leader, or is starting up or shutting down.", CLIENT_RETRIES,
     "If the error persists, run 'lockstep status' to find the cause."},
    {LOCKSTEP_EINVAL,
     "The request is malformed, not allowed in the cluster's current state, or not supported by the node's release.",
     "", "Correct the request as the error message describes."},
    {LOCKSTEP_ECORRUPT, "Data read from disk or from the network is corrupt.",
     "A running node replaces a corrupt log entry or snapshot with a copy from another member.",
     "Stop the node, run 'lockstep inspect --verify' on its data directory, and check the disk. If the node cannot "
     "start, empty its data directory and run 'lockstep member replace'."},
    {LOCKSTEP_EIO, "The operating system reported an I/O error on a read, write or flush.",
     "A node exits after a failed flush, because a retry can report success even though data was lost.",
     "Check the kernel log, repair the disk, and restart the node."},
    {LOCKSTEP_ENOSPC, "A write failed because the file system is full.",
     "A running node resumes when space becomes available.",
     "Free disk space, but never delete files from a data directory."},
    {LOCKSTEP_ENOMEM, "The process ran out of memory or address space.", "",
     "Raise the process's memory limit, or reduce the sizes in the configuration file."},
    {LOCKSTEP_ETOOBIG, "A command, query or reply exceeds its size limit.", "",
     "Split the request, or request less data."},
    {LOCKSTEP_ELAPPED,
     "A reader of the node's shared-memory ring fell so far behind that unread log entries were overwritten.",
     "Followers and 'lockstep tail' catch up from the log, so they miss no entries.",
     "If this happens often, speed up the reader or increase limits.ring."},
    {LOCKSTEP_EGONE, "The node no longer retains the commands or events at this position.", "",
     "Read the current state, and resume from its position. 'lockstep watch --backup' recomputes missed events from a "
     "continuous backup. Without access to one, see docs/change-feed.md."},
    {LOCKSTEP_EVERSION, "A file or message uses a format that this release does not support.", "",
     "Use the release named in the error message."},
    {LOCKSTEP_EFOREIGN,
     "A data directory, position or peer belongs to another cluster or member. A cluster gets a new id when you run "
     "'lockstep recover' or 'lockstep backup restore'.",
     "",
     "Check the directory and the addresses. If the cluster id has changed, discard saved positions and read the state "
     "again."},
    {LOCKSTEP_ELOCKED, "The data directory is locked by another process, usually a running node.",
     "The lock is released when that process exits.", "Stop that node first, or use another directory."},
    {LOCKSTEP_EUNKNOWN,
     "The leader or the connection was lost after the command was sent. The command may have been applied, or may be "
     "applied later.",
     SESSION_RESENDS, CHECK_THE_STATE},
    {LOCKSTEP_ETIMEDOUT, "No response arrived before the deadline. A command that was sent may still be applied.",
     SESSION_RESENDS, "Check 'lockstep status', or increase --timeout. " CHECK_THE_STATE},
    {LOCKSTEP_ENOTFOUND, "The member, file, session or cluster id does not exist, or no longer exists.",
     "The client opens a new session for commands that were definitely not applied.",
     "Check the name. If a session has expired, check whether its unacknowledged commands were applied."},
    {LOCKSTEP_EUNREACHABLE, "No endpoint accepted a connection. The error message gives the reason for each one.", "",
     CHECK_THE_ENDPOINTS},
    {LOCKSTEP_EPROTO, "The response does not follow the lockstep protocol.", "",
     "Check that the address is a node's client port, and that any proxy supports gRPC."},
    {LOCKSTEP_ECLOSED, "The client, stream or connection was closed before the operation completed.", "",
     "Wait for all responses before you close. A command that was sent may have been applied."},
    {LOCKSTEP_EABI, "The file is not a state machine plugin that this release can load.", "",
     "Rebuild the plugin against this release's headers, and run 'lockstep machine check'."},
    {LOCKSTEP_EEXIST, "The file, member or state that the request would create already exists.", "",
     "Use another name, unless the existing object is the one you wanted."},
    {LOCKSTEP_EWINDOW,
     "The command's sequence number is older than the session's deduplication window. This attempt was not applied, "
     "but an earlier attempt may have been.",
     "", "Fix the client so that it stays within one window of its oldest unacknowledged command."},
    {LOCKSTEP_EREPLIED, "The command is a duplicate. The original was applied, but its reply is no longer retained.",
     "", "Do not resend the command. Use a query to read its result."},
    {LOCKSTEP_ESKIPPED, "The command is in the log, but the state machine crashed or hung while applying it.",
     "Every replica skips the command and continues.",
     "Find the cause with 'lockstep machine skip --list', fix the state machine, and run 'lockstep machine upgrade'. "
     "A handler that needs more than its CPU limit must call lockstep_allow() first."},
    {LOCKSTEP_EQUARANTINED,
     "The command was rejected because it failed a rehearsal, or an identical command was recently skipped.",
     "The quarantine expires after one minute.",
     "Stop sending this command until the state machine is fixed. 'lockstep machine calls' shows the cause. A "
     "handler that needs more than its CPU limit must call lockstep_allow() first."},
    {LOCKSTEP_EMACHINE, "The state machine crashed or hung while running this query.",
     "The node restarts its state machine, and rejects the same query for one minute.",
     "Find the cause in the node's log, and fix the state machine. A handler that needs more than its CPU limit must "
     "call lockstep_allow() first."},
    {LOCKSTEP_EDENIED, "The client lacks a required permission, or tried to upload a plugin over unencrypted TCP.", "",
     "Add the permission named in the error message to the client's entry under [access], in every node's "
     "configuration file."},
    {LOCKSTEP_EHANDSHAKE,
     "The TLS handshake failed: one side does not trust the other's certificate, or only one side uses TLS.", "",
     "Check --ca, --certificate and --key. 'lockstep cert show' prints a certificate's names and validity period."},
};

/* One row for each value of enum lockstep_refusal. */
static const struct refusal_text {
    const char *code, *summary, *meaning, *to_do;
} refusal_texts[] = {
    {"1000", "no rule for this message", "The entity does not accept this message in its current phase.",
     "Check the entity's phase with 'lockstep show'."},
    {"1001", "malformed request",
     "The request is invalid, contains an unknown field, or queries a state machine that has no queries.",
     "Correct the request as the reply describes."},
    {"1002", "the handler or the query failed",
     "A fault occurred in an entity's handler, or in a query of a managed state machine.",
     "Find the cause in the reply, and fix the state machine."},
    {"1003", "the entity is stopped", "The entity was stopped after a fault, and does not accept messages.",
     "Inspect the entity with 'lockstep show', fix the state machine, and run 'lockstep ask ADDRESS .resume'."},
    {"1004", "no such entity, job or dead letter",
     "The entity, job or dead letter does not exist, or no longer exists.", "Check the name or the id."},
    {"1005", "too many entities", "A limit was reached, such as the maximum number of entities of a type.",
     "Reduce the load, or raise the limit named in the reply."},
    {"1006", "a size is out of range",
     "A key, value, reply or event is outside its size limits. The call was rolled back.",
     "The reply names the limit. Split the data, or make the state machine reject such input."},
    {"1007", "the quota is reached", "The command would grow a state that has reached its quota. Nothing was changed.",
     "Check the usage with 'lockstep state quota'. Delete data, or raise the quota with 'lockstep state quota SIZE'."},
    {"1008", "queries are read-only", "A query tried to modify the state or emit an event. Nothing was changed.",
     "Send the request with 'lockstep propose', or fix the state machine's query()."},
    {"1009", "the reply is pending",
     "The command was applied, and the entity deferred its reply. The error contains an AwaitReply request.",
     "Do not resend the command. Send the AwaitReply request to wait for the reply; 'lockstep propose' prints it as a "
     "'lockstep query' command."},
    {"1010", "no reply in time",
     "The command was applied, but the entity did not reply within its timeout, or the reply is no longer retained.",
     "The work may still complete. Check the entity's state with 'lockstep show'."},
    {"1011", "the entity ended before it replied",
     "The command was applied, but the entity ended or restarted without replying.",
     "Check 'lockstep show' and 'lockstep dead-letters' before you resend the command."},
    {"1012", "the idempotency key was used before",
     "The key was already used for a different message. Nothing was changed.",
     "Resend the original message unchanged, or use a new key."},
    {"1013", "the message is not for clients",
     "The message matches an internal rule, so only entities, workers and operators may send it.",
     "To send the message as an operator, use 'lockstep ask --operator'."},
    {"1014", "no such type, message or query",
     "The active state machine has no such type, or the type has no such message or query in any phase.",
     "Correct the name. The reply lists the valid names."},
    {"1015", "another shard owns the entity",
     "The entity's bucket belongs to another shard, or is being moved. Nothing was changed.",
     "Send the request to the shard named in the error. The Entities and Jobs services, the client libraries and the "
     "CLI do this automatically."},
    {"1016", "the shard is fenced or rejoining",
     "The shard was restored, recovered or excluded, and is not serving entities. Bucket moves are also rejected with "
     "this code during a rejoin. Nothing was changed.",
     "Run 'lockstep shard rejoin'. If an earlier run was interrupted, run it again."},
    {"1017", "the state machine has no such method",
     "The cluster's programming model does not support the request. For example, entities do not accept raw commands, "
     "and a plain state machine has no entities or jobs.",
     "Check the endpoints. 'lockstep status' shows which state machine the cluster runs."},
    {"1018", "too many messages",
     "A single command or timer exceeded the message limit, so the remaining messages became dead letters. The likely "
     "cause is an infinite message loop between entities.",
     "Inspect the messages with 'lockstep dead-letters'. Break the loop, or raise the limit with 'lockstep state "
     "limits'."},
    {"1019", "an index is still being built",
     "The command reads an index that is incomplete, or adds a key to an incomplete unique index. Nothing was changed.",
     "Send the command again later. 'lockstep status' shows the progress of the build."},
};

static const struct exit_text {
    const char *name, *summary, *meaning, *to_do;
} exit_texts[] = {
    [EXIT_OK] = {"ok", "success",
                 "The command succeeded. 'lockstep status' can exit with 0 even if the cluster has problems.",
                 "No action is needed. To check cluster health in a script, use 'lockstep status -o json'."},
    [EXIT_FAILED] = {"failed", "failed",
                     "The command failed, and no more specific exit code applies. With an idempotency key, it may have "
                     "been applied earlier.",
                     "Read the message on standard error."},
    [EXIT_USAGE] = {"usage", "invalid command line or configuration",
                    "An argument or setting is invalid, so nothing was attempted.",
                    "Correct the value named in the error message. See 'lockstep help COMMAND' for usage."},
    [EXIT_NOT_READY] = {"not-ready", "no leader, or no capacity for the request",
                        "A node responded, but it has no leader, is starting up or shutting down, or is at capacity. "
                        "This call has changed nothing.",
                        "Try again. If the error persists, run 'lockstep status' to find the cause."},
    [EXIT_UNREACHABLE] = {"unreachable", "no endpoint could be reached",
                          "No endpoint accepted a connection, or every TLS handshake failed.", CHECK_THE_ENDPOINTS},
    [EXIT_REFUSED] =
        {"refused", "rejected by the state machine or the cluster",
         "The state machine rejected the command, or the cluster's state or the client's permissions do not allow it.",
         "Fix the cause named in the error message before you try again."},
    [EXIT_UNKNOWN] =
        {"unknown", "the outcome is unknown",
         "No response arrived for the request, or for an earlier one with the same dated idempotency key. It may have "
         "been applied, or may be applied later.",
         CHECK_THE_STATE},
    [EXIT_DIVERGED] = {"diverged", "corrupt data, or diverged replicas",
                       "A checksum does not match, or two replicas have different hashes at the same log entry.",
                       "See 'lockstep explain ECORRUPT' and 'lockstep explain state_diverged'."},
};

#define PLUS_ONE(...) +1
enum {
    ERROR_CODES = LOCKSTEP_ERRORS(PLUS_ONE),
    EXIT_CODES = sizeof exit_texts / sizeof *exit_texts,
    REFUSAL_CODES = sizeof refusal_texts / sizeof *refusal_texts,
    ALL_CODES = PROBLEM_CODES + ERROR_CODES + REFUSAL_CODES + EXIT_CODES,
};
static_assert(sizeof error_texts / sizeof *error_texts == ERROR_CODES, "a row for each error");

static const struct {
    const char *name, *heading;
} kinds[] = {
    [EXPLAIN_PROBLEM] = {"problem", "Cluster problems:"},
    [EXPLAIN_ERROR] = {"error", "Request errors:"},
    [EXPLAIN_REFUSAL] = {"refusal", "Rejections and missing replies (your state machine defines codes 1 to 999):"},
    [EXPLAIN_EXIT] = {"exit", "Exit codes:"},
};

const char *explain_exit_name(int exit_code)
{
    return exit_texts[exit_code].name;
}

bool explanation_at(int index, struct explanation *ret)
{
    /* A problem with several severity levels has several rows. Only one row has the explanation, so skip the others. */
    for (int row = 0; row <= index && row < PROBLEM_CODES; row++)
        if (problem_kinds[row].meaning == NULL) index++;

    /* The index runs through four tables in turn: problems, errors, rejections and exit codes. */
    if (index < PROBLEM_CODES) {
        const struct problem_kind *p = &problem_kinds[index];
        *ret = (struct explanation){
            EXPLAIN_PROBLEM, p->code,     problem_level_names[p->level], 0, p->sentence, p->meaning,
            p->to_do,        p->by_itself};
    } else if (index < PROBLEM_CODES + ERROR_CODES) {
        const struct error_text *e = &error_texts[index - PROBLEM_CODES];
        int exit_code = e->error == LOCKSTEP_EUNKNOWN ? EXIT_UNKNOWN : cli_error_exit(e->error);
        *ret = (struct explanation){
            EXPLAIN_ERROR, cli_error_name(e->error), "", exit_code, lockstep_error_text(e->error), e->meaning, e->to_do,
            e->by_itself};
    } else if (index < ALL_CODES - EXIT_CODES) {
        const struct refusal_text *r = &refusal_texts[index - PROBLEM_CODES - ERROR_CODES];
        int code = atoi(r->code);
        bool lacks_reply = code >= LOCKSTEP_PENDING && code <= LOCKSTEP_ENDED;
        int exit_code = lacks_reply ? EXIT_UNKNOWN : EXIT_REFUSED;
        *ret = (struct explanation){EXPLAIN_REFUSAL, r->code, "", exit_code, r->summary, r->meaning, r->to_do, ""};
    } else if (index < ALL_CODES) {
        int exit_code = index - (ALL_CODES - EXIT_CODES);
        const struct exit_text *x = &exit_texts[exit_code];
        *ret = (struct explanation){EXPLAIN_EXIT, x->name, "", exit_code, x->summary, x->meaning, x->to_do, ""};
    }

    return index < ALL_CODES;
}

static void explain_json(const struct explanation *e)
{
    output_print(OUTPUT(Explanation, .code = e->code, .kind = kinds[e->kind].name, .level = e->level,
                        .exit_code = e->exit_code, .summary = e->summary, .meaning = e->meaning,
                        .by_itself = e->by_itself, .to_do = e->to_do));
}

static void explain_section(const char *heading, const char *text)
{
    if (text[0] == 0) return;
    printf("\n%s\n", heading);
    prose_print_beside("", 2, text);
}

static void explain_print(const struct explanation *e)
{
    if (e->kind == EXPLAIN_PROBLEM) printf("%s: a problem, with initial severity %s\n", e->code, e->level);
    if (e->kind == EXPLAIN_ERROR) printf("%s: an error, usually with exit code %d\n", e->code, e->exit_code);
    if (e->kind == EXPLAIN_REFUSAL)
        printf("%s: %s, with exit code %d\n", e->code, e->exit_code == EXIT_REFUSED ? "a rejection" : "a missing reply",
               e->exit_code);
    if (e->kind == EXPLAIN_EXIT) printf("%s: exit code %d\n", e->code, e->exit_code);

    explain_section("What it means", e->meaning);
    explain_section("What happens automatically", e->by_itself);
    explain_section("What to do", e->to_do);
}

static void explain_list(void)
{
    struct explanation e, previous = {0};
    for (int i = 0; explanation_at(i, &e); previous = e, i++) {
        char label[64];
        if (i == 0 || e.kind != previous.kind) printf("%s%s\n", i > 0 ? "\n" : "", kinds[e.kind].heading);

        if (e.kind == EXPLAIN_EXIT)
            snprintf(label, sizeof label, "  %d %s", e.exit_code, e.code);
        else
            snprintf(label, sizeof label, "  %s", e.code);
        prose_print_beside(label, 26, e.summary);
    }

    printf("\nRun 'lockstep explain CODE' for details.\n");
}

static bool explanation_has_name(const struct explanation *e, const char *word)
{
    return strcasecmp(word, e->code) == 0 || (e->kind == EXPLAIN_EXIT && word[0] == '0' + e->exit_code && word[1] == 0);
}

static int explain_unknown(const struct cli *cli, const char *word)
{
    const char *codes[ALL_CODES];
    char advice[128] = "'lockstep explain' lists the codes";
    struct explanation e;
    int count = 0;
    while (explanation_at(count, &e)) codes[count++] = e.code;

    const char *nearest = text_nearest(word, codes, (size_t)count, true);
    if (nearest != NULL) snprintf(advice, sizeof advice, "did you mean '%s'?", nearest);
    return cli_fail(cli, EXIT_USAGE, "explain", advice, "there is no code '%.40s'", word);
}

static int explain_run(struct cli *cli)
{
    struct explanation e;
    if (cli->word_count == 0) {
        if (!cli->json) explain_list();
        for (int i = 0; cli->json && explanation_at(i, &e); i++) explain_json(&e);
        return EXIT_OK;
    }

    const char *word = cli->words[0];
    if (strncmp(word, "LOCKSTEP_", strlen("LOCKSTEP_")) == 0) word += strlen("LOCKSTEP_");

    int found = 0; /* a problem and an exit code may have the same name */
    for (int i = 0; explanation_at(i, &e); i++) {
        if (!explanation_has_name(&e, word)) continue;
        if (found++ > 0 && !cli->json) putchar('\n');
        (cli->json ? explain_json : explain_print)(&e);
    }

    return found > 0 ? EXIT_OK : explain_unknown(cli, word);
}

const struct command command_explain = {
    .name = "explain",
    .group = HELP_GROUP_TROUBLESHOOT,
    .words = "[CODE]",
    .text = "explain a problem, error or exit code, and how to fix it",
    .details = "CODE is a cluster problem, a request error, a rejection code or an exit code. Omit CODE to list all "
               "codes. The command works offline.\n"
               "  lockstep explain disk_space\n"
               "  lockstep explain EFULL\n"
               "  lockstep explain 1007\n"
               "  lockstep explain 3\n",
    .run = explain_run,
};
