/* SPDX-License-Identifier: Apache-2.0 */
/* explain.c - `lockstep explain`: what a problem, an error or an exit code means, and what to do. The texts of the
 * problems are in the node's table (O3). */
#include "cli/common/explain.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/common/output.h"
#include "cli/common/prose.h"
#include "server/node/common/problems.h"

#define CLIENT_RETRIES      "The client tries again until its deadline."
#define SESSION_RESENDS     "With a session, the client sends the command again until its deadline, and it is applied once."
#define CHECK_THE_STATE     "Check the state with a query before you send the command again."
#define CHECK_THE_ENDPOINTS "Check that a node runs, and that --to or LOCKSTEP_ENDPOINTS names its client address."

static const struct error_text {
    int error;
    const char *meaning, *by_itself, *to_do;
} error_texts[] = {
    {LOCKSTEP_EFULL, "A queue, a limit of the node, or the client quota is used up. The request was rejected.",
     CLIENT_RETRIES,
     "Send fewer requests at a time. The status page shows the fullest queue, and 'lockstep status --clients' shows "
     "the quotas."},
    {LOCKSTEP_ENOTLEADER, "The request needs the leader, but reached another node. Nothing was changed.",
     "The client goes to the leader that the node names.",
     "Check that the client can reach the addresses in 'lockstep member list'."},
    {LOCKSTEP_EUNAVAILABLE, "The node knows no leader, or is starting or stopping.", CLIENT_RETRIES,
     "If this persists, 'lockstep status' says what is missing."},
    {LOCKSTEP_EINVAL, "The request is malformed, the cluster's state forbids it, or the node's build does not know it.",
     "", "Correct the request. The message says what is wrong."},
    {LOCKSTEP_ECORRUPT, "Stored or received bytes are not those that were written.",
     "A running node fetches a corrupt log entry or snapshot from another member.",
     "Run 'lockstep inspect --verify' on the stopped node's directory, and check its disk. If the node cannot start, "
     "empty its directory and run 'lockstep member replace'."},
    {LOCKSTEP_EIO, "The operating system could not read, write or flush.",
     "A node exits after a failed flush, because a second flush would prove nothing.",
     "Read the kernel's log, repair the disk, and start again."},
    {LOCKSTEP_ENOSPC, "A file system has no space for a write.", "A running node continues when there is space again.",
     "Free space, but delete no file of a data directory."},
    {LOCKSTEP_ENOMEM, "The operating system refused memory or address space.", "",
     "Raise the memory limit of the process, or lower the sizes in the configuration file."},
    {LOCKSTEP_ETOOBIG, "A command, query or reply is larger than its limit.", "",
     "Split the request, or ask for less."},
    {LOCKSTEP_ELAPPED,
     "A reader of the node's shared memory was so slow that newer log entries overwrote unread entries.",
     "Followers and 'lockstep tail' continue from the log, and miss nothing.",
     "If this happens often, make the reader faster or the ring larger."},
    {LOCKSTEP_EGONE, "The node no longer keeps the commands or events at this position.", "",
     "Read the state again, and follow from its position."},
    {LOCKSTEP_EVERSION, "A file or a message has a format that this build cannot read.", "",
     "Use the release that the message names."},
    {LOCKSTEP_EFOREIGN,
     "A directory, a position or a peer belongs to another cluster or member. A cluster gets a new id by 'recover' and "
     "by 'backup restore'.",
     "", "Check the directory and the addresses. After a new id, forget old positions and read the state again."},
    {LOCKSTEP_ELOCKED, "Another process, usually a running node, holds the data directory.",
     "The lock ends with that process.", "Stop that node first, or choose another directory."},
    {LOCKSTEP_EUNKNOWN,
     "The leader or the connection was lost after the command was sent. The command may have been applied, or may be "
     "applied later.",
     SESSION_RESENDS, CHECK_THE_STATE},
    {LOCKSTEP_ETIMEDOUT, "No answer came before the deadline. A command that was sent may still be applied.",
     SESSION_RESENDS, "Run 'lockstep status', or raise --timeout. Check the state before you send the command again."},
    {LOCKSTEP_ENOTFOUND, "The member, file, session or cluster id does not exist, or no longer exists.",
     "The client opens a new session for commands that were certainly not applied.",
     "Check the name. If a session has ended, check the state for its unanswered commands."},
    {LOCKSTEP_EUNREACHABLE, "No endpoint accepted a connection. The message has the reason for each endpoint.", "",
     CHECK_THE_ENDPOINTS},
    {LOCKSTEP_EPROTO, "The answer is not what a lockstep node sends.", "",
     "Check that the address is a node's client port, and that any proxy passes gRPC."},
    {LOCKSTEP_ECLOSED, "The client, stream or connection was closed before the operation ended.", "",
     "Wait for all answers before you close. A command that was sent may have been applied."},
    {LOCKSTEP_EABI, "The file is not a machine that this build can load.", "",
     "Build the machine with this version's header, and run 'lockstep machine check' on it."},
    {LOCKSTEP_EEXIST, "The file, member or state that the request would create already exists.", "",
     "Choose another name, unless this is the result that you wanted."},
    {LOCKSTEP_EWINDOW,
     "The command's sequence number is so old that the session has forgotten it. This copy was not "
     "applied, but an earlier copy may have been.",
     "",
     "Repair the client: it must not run more than the session's window ahead of its oldest "
     "unanswered command."},
    {LOCKSTEP_EREPLIED, "The command was sent again. The first copy was applied, and its reply has been dropped since.",
     "", "Do not send the command again. Use a query to read its result."},
    {LOCKSTEP_ESKIPPED, "The command is in the log, but the machine crashed or hung at it.",
     "Every replica skips the command and continues.",
     "Read the reason in 'lockstep machine skip --list', repair the machine, and run 'lockstep machine upgrade'."},
    {LOCKSTEP_EQUARANTINED, "An identical command was skipped recently, so this copy was not appended.",
     "The quarantine ends after a minute.",
     "Stop sending this command until the machine is repaired. 'lockstep machine skip --list' has the reason."},
    {LOCKSTEP_EMACHINE, "The machine crashed or hung in this query.",
     "The node starts its machine again, and refuses the same query for a minute.",
     "Fix the machine. The node's log has the reason."},
    {LOCKSTEP_EDENIED, "The client lacks the permission for this request, or it has sent code in plain text over TCP.",
     "",
     "Add the permission that the message names to the client's line under [access], in each node's configuration "
     "file."},
    {LOCKSTEP_EHANDSHAKE, "One side does not trust the other side's certificate, or only one side uses TLS.", "",
     "Give --ca, --certificate and --key. 'lockstep cert show' prints the names and dates in a certificate."},
};

/* enum lockstep_refusal */
static const struct refusal_text {
    const char *code, *summary, *meaning, *to_do;
} refusal_texts[] = {
    {"1000", "no rule for this message", "The entity does not take this message in its present phase.",
     "'lockstep show' tells the entity's phase."},
    {"1001", "malformed request",
     "The request is wrong, names an unknown field, or is a query for a machine without queries.",
     "Correct the request. The reply says what is wrong."},
    {"1002", "the handler or the query failed", "An entity's handler, or a query of a managed machine, had a fault.",
     "Repair the machine. The reply has the reason."},
    {"1003", "the entity is stopped", "The entity was stopped after a fault, and takes no messages.",
     "Repair the machine. 'lockstep show' tells more about the entity."},
    {"1004", "no such entity, job or dead letter",
     "The entity, job or dead letter does not exist, or no longer exists.", "Check the name or the id."},
    {"1005", "too many entities", "A limit is reached, such as that of the entities of a type.",
     "The reply names the limit. Send less, or raise the limit."},
    {"1006", "a size is beyond its limits",
     "A key, a value, a reply or an event is beyond its limits. The call was undone.",
     "The reply names the limit. Let the machine refuse such input, or split the data."},
    {"1007", "the quota is reached", "The command would add to a state that has reached its quota. It changed nothing.",
     "See 'lockstep state quota'. Delete data, or run 'lockstep state quota SIZE'."},
    {"1008", "a query may only read", "A query has tried to change the state, or to emit an event. It changed nothing.",
     "Send the request with 'lockstep propose', or repair the machine's query()."},
    {"1009", "the reply is pending",
     "The command was applied, and the entity has deferred its reply. The error has the request for AwaitReply.",
     "Send that request, which waits; 'lockstep propose' prints it for 'lockstep query'. Do not send the command "
     "again."},
    {"1010", "no reply in time",
     "The command was applied, but the entity has not replied within its timeout, or the reply is no longer kept.",
     "The work may still happen. 'lockstep show' tells the entity's state."},
    {"1011", "the entity ended before it replied",
     "The command was applied, but the entity has ended or restarted without a reply.",
     "Look at the entity and at 'lockstep dead-letters' before you send the command again."},
    {"1012", "the idempotency key was used before",
     "The key belongs to another message. This message has changed nothing.",
     "Repeat the first message exactly, or take a new key."},
    {"1013", "the message is not for clients",
     "Only entities, workers and operators may send the message of an internal rule.",
     "An operator sends it with 'lockstep ask --operator'."},
    {"1014", "no such type, message or query",
     "The active machine has no such type, or the type has no such message or query in any phase.",
     "Correct the name. The reply lists the names that exist."},
    {"1015", "another shard has the entity", "The entity's bucket is in another shard, or is moving. Nothing was done.",
     "Send the request to the shard that the error names. The services Entities and Jobs, the client libraries and "
     "this program do that by themselves."},
    {"1016", "the shard is fenced or rejoining",
     "The shard was restored, recovered or left out, and serves no entity. During a rejoin, a move is refused in the "
     "same way. "
     "Nothing was done.",
     "Run 'lockstep shard rejoin', also if an earlier run was interrupted."},
    {"1017", "the machine has no such method",
     "This kind of machine does not take the request: a machine of entities takes no plain bytes, and other machines "
     "have no entities or jobs.",
     "Check the endpoints. 'lockstep status' names the machine of this cluster."},
    {"1018", "too many messages",
     "One command or timer has caused more messages than its limit, so the others became dead letters. Entities "
     "probably answer each other without end.",
     "Read them with 'lockstep dead-letters'. End the cycle, or raise the limit with 'lockstep state limits'."},
};

static const struct exit_text {
    const char *name, *summary, *meaning, *to_do;
} exit_texts[] = {
    [EXIT_OK] = {"ok", "success",
                 "The command did what was asked. 'lockstep status' also exits with 0 if a cluster with a leader "
                 "has problems.",
                 "Nothing. A script finds the cluster health in 'lockstep status -o json'."},
    [EXIT_FAILED] = {"failed", "failed", "The command failed for a reason that has no exit code of its own.",
                     "Read the message on standard error."},
    [EXIT_USAGE] = {"usage", "wrong command line or configuration",
                    "An argument or a setting is wrong, so nothing was tried.",
                    "Correct what the message names. 'lockstep help COMMAND' shows the arguments."},
    [EXIT_NOT_READY] = {"not-ready", "no leader, or no space for the request",
                        "A node answers, but has no leader, is starting or stopping, or is full. Nothing was changed.",
                        "Try again. If this persists, 'lockstep status' says what is missing."},
    [EXIT_UNREACHABLE] = {"unreachable", "no endpoint could be reached",
                          "No endpoint accepted a connection, or every TLS handshake failed.", CHECK_THE_ENDPOINTS},
    [EXIT_REFUSED] = {"refused", "refused by the machine or the cluster",
                      "The machine refused the command, or the cluster's state or the client's permissions forbid it.",
                      "Remove the cause that the message names before you try again."},
    [EXIT_UNKNOWN] = {"unknown", "the outcome is unknown",
                      "The request was sent, but no answer came. It may have been applied, or may be applied later.",
                      CHECK_THE_STATE},
    [EXIT_DIVERGED] = {"diverged", "corrupt data, or nodes with different states",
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
    [EXPLAIN_PROBLEM] = {"problem", "Problems of a cluster:"},
    [EXPLAIN_ERROR] = {"error", "Errors of a request:"},
    [EXPLAIN_REFUSAL] = {"refusal", "Codes of a refusal or a missing reply (1 to 999 are the machine's own):"},
    [EXPLAIN_EXIT] = {"exit", "Exit codes:"},
};

const char *explain_exit_name(int exit_code)
{
    return exit_texts[exit_code].name;
}

bool explanation_at(int index, struct explanation *ret)
{
    for (int row = 0; row <= index && row < PROBLEM_CODES; row++)
        index += problem_kinds[row].meaning == NULL; /* a further level of a code */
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
        int code = atoi(r->code),
            exit_code = code >= LOCKSTEP_PENDING && code <= LOCKSTEP_ENDED ? EXIT_UNKNOWN : EXIT_REFUSED;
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
    if (e->kind == EXPLAIN_PROBLEM) printf("%s: a problem, which begins at the level %s\n", e->code, e->level);
    if (e->kind == EXPLAIN_ERROR) printf("%s: an error, usually with exit code %d\n", e->code, e->exit_code);
    if (e->kind == EXPLAIN_REFUSAL)
        printf("%s: %s, with exit code %d\n", e->code, e->exit_code == EXIT_REFUSED ? "a refusal" : "a missing reply",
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
    printf("\n'lockstep explain CODE' says more.\n");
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
    .words = "[CODE]",
    .text = "say what a problem, error or exit code means",
    .details = "CODE is a problem such as disk_full, an error such as EFULL, a refusal such as 1007, or an exit code "
               "such as 3. Without CODE, lists all codes. Needs no cluster.\n",
    .run = explain_run,
};
