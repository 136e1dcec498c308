/* SPDX-License-Identifier: Apache-2.0 */
/* answers.c - queries on their way to the machine, and the machine's answers on their way back.
 * Owns: the open queries, in the node's own memory. The machine's process gets copies and answers them in order. So no
 * tag passes through memory that the machine can overwrite, and a new process can be asked again.
 * A "deferred" query leaves that order, because it waits for its turn, has a large response, or runs in a reader (H9).
 * Only then does the process name a tag, which must be that of the oldest open query or of a deferred one. The query's
 * bytes are released, so it fails if the process exits. */
#include <string.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"

enum {
    /* Answers of the state machine handled in one iteration; one answer is always handled. */
    ANSWERS_BYTES_MAX = 1 << 20,
    ANSWER_BYTES_MIN = 64, /* a shorter answer counts as this many bytes */
    QUARANTINE_MAX = 64,
    ABANDONED_OVERDUE = 2, /* see `abandoned` in struct lockstep_host */
};
#define QUARANTINE_NS (60000 * NODE_MS)

/* The most recent requests that crashed the state machine. Identical requests are rejected for QUARANTINE_NS, so
 * that a client that keeps retrying cannot cause one restart after another. */
struct quarantine {
    struct command_mark marks[QUARANTINE_MAX];
    uint64_t until_ns[QUARANTINE_MAX];
    unsigned newest;
};

struct node_answers {
    /* Three cursors into one mailbox, with open <= given <= added. Queries before `open` are answered, those before
     * `given` were copied to the child, and new ones are written at `added`. A record's type is the query's tag. */
    struct mailbox_counters counters;
    struct mailbox added, given, open;
    uint32_t deferred_count;
    /* Failed rehearsals are cheap and can be many, so they must not displace the skipped commands. */
    struct quarantine commands, rehearsals, queries;
    /* The channel_query_method() of each query that has crashed or hung after an interruption. */
    uint64_t fragile_methods[CHANNEL_FRAGILE_METHODS_MAX];
    uint32_t fragile_count;
    uint64_t abandoned_ns;            /* for how long the running query has been abandoned */
    bool abandoned[CHANNEL_TAGS_MAX]; /* by tag */
    bool deferred[CHANNEL_TAGS_MAX];  /* by tag: the query is open, but no longer in the mailbox */
};

static void quarantine_add(const struct apply *apply, struct quarantine *quarantine, struct command_mark mark)
{
    quarantine->newest = (quarantine->newest + 1) % QUARANTINE_MAX;
    quarantine->marks[quarantine->newest] = mark;
    quarantine->until_ns[quarantine->newest] = apply->now_ns + QUARANTINE_NS;
}

/* All marks last equally long, so none is left once the newest has expired. */
static bool quarantine_is_empty(const struct apply *apply, const struct quarantine *quarantine)
{
    return apply->now_ns >= quarantine->until_ns[quarantine->newest];
}

/* Whether the request has the same bytes as one that broke the state machine. A retry of the skipped command itself
 * is let through, because its session knows the answer. */
static bool quarantine_has(const struct apply *apply, const struct quarantine *quarantine, struct command_mark request)
{
    bool found = false;
    for (unsigned i = 0; i < QUARANTINE_MAX; i++) {
        const struct command_mark *mark = &quarantine->marks[i];
        if (mark->hash != request.hash) continue;
        if (request.session != 0 && mark->session == request.session && mark->seq == request.seq) return false;
        found |= apply->now_ns < quarantine->until_ns[i];
    }

    return found;
}

/* Whether a mark has these bytes, even if it has expired. */
static bool quarantine_remembers(const struct quarantine *quarantine, uint64_t hash)
{
    for (unsigned i = 0; i < QUARANTINE_MAX; i++)
        if (quarantine->marks[i].hash == hash) return true;
    return false;
}

void node_quarantine_rehearsal(struct apply *apply, uint64_t hash)
{
    quarantine_add(apply, &apply->answers->rehearsals, (struct command_mark){.hash = hash});
}

/* A mark that has not expired stays. Only a retry is rehearsed meanwhile, and that survives without being applied. */
static void quarantine_remove_expired(const struct apply *apply, struct quarantine *quarantine, uint64_t hash)
{
    for (unsigned i = 0; i < QUARANTINE_MAX; i++)
        if (quarantine->marks[i].hash == hash && apply->now_ns >= quarantine->until_ns[i])
            quarantine->marks[i] = (struct command_mark){};
}

void node_quarantine_forget(struct apply *apply, uint64_t hash)
{
    quarantine_remove_expired(apply, &apply->answers->commands, hash);
    quarantine_remove_expired(apply, &apply->answers->rehearsals, hash);
}

enum node_quarantine node_quarantine_find(const struct apply *apply, struct command_mark command)
{
    const struct node_answers *a = apply->answers;
    if (quarantine_has(apply, &a->commands, command)) return NODE_QUARANTINE_SKIPPED;
    if (quarantine_has(apply, &a->rehearsals, command)) return NODE_QUARANTINE_REHEARSED;

    const bool has_failed =
        quarantine_remembers(&a->commands, command.hash) || quarantine_remembers(&a->rehearsals, command.hash);
    return has_failed ? NODE_QUARANTINE_RELEASED : NODE_QUARANTINE_NONE;
}

void node_quarantine_command(struct apply *apply, const struct command_mark *mark)
{
    quarantine_add(apply, &apply->answers->commands, *mark);
}

void node_quarantine_lift(struct apply *apply)
{
    struct node_answers *a = apply->answers;
    a->commands = a->rehearsals = a->queries = (struct quarantine){.newest = 0};
    a->fragile_count = 0;
}

bool node_command_is_quarantined(const struct apply *apply, const struct node_command *command)
{
    const struct quarantine *quarantine = &apply->answers->commands;
    if (!command_is_for_machine(command->kind) || quarantine_is_empty(apply, quarantine)) return false;

    uint64_t hash = channel_request_hash(command->kind, command->client != NULL ? command->client : "",
                                         command->payload, command->payload_bytes);
    return quarantine_has(apply, quarantine,
                          (struct command_mark){.session = command->session, .seq = command->seq, .hash = hash});
}

/* --- queries ---------------------------------------------------------------------------------------------------- */

/* The value of query_record.fragile_method for this method. */
static uint32_t fragile_method_number(const struct node_answers *a, uint64_t method)
{
    for (uint32_t i = 0; i < a->fragile_count; i++)
        if (a->fragile_methods[i] == method) return i + 1;
    return 0;
}

/* Have a method's queries run without interruption from now on. false = that was no remedy, or there is no space. */
static bool fragile_method_add(struct node_answers *a, uint64_t method)
{
    if (fragile_method_number(a, method) != 0 || a->fragile_count == CHANNEL_FRAGILE_METHODS_MAX) return false;

    a->fragile_methods[a->fragile_count++] = method;
    return true;
}

void node_queries_give(struct apply *apply)
{
    struct node_answers *a = apply->answers;
    struct child *child = apply->machine->child;
    struct mailbox_record record;
    uint64_t before = a->given.position;
    if (node_substitute_goal(apply) != 0) return;

    while (child_runs(child) && !apply_machine_refuses(apply) && mailbox_peek(&a->given, &record)) {
        struct query_record query;
        uint8_t *place = mailbox_claim(&child->channel.queries, record.count);
        if (place == NULL) break;

        /* A restarted state machine must not show an older state than its predecessor did. */
        memcpy(&query, record.bytes, sizeof query);
        if (query.min_index < apply->machine->reached.index) query.min_index = apply->machine->reached.index;
        query.tag = record.type;
        if (a->fragile_count > 0) query.fragile_method = fragile_method_number(a, channel_query_method(record));
        child->channel.board->abandoned[record.type] = a->abandoned[record.type];

        memcpy(place, record.bytes, record.count);
        memcpy(place, &query, sizeof query);
        mailbox_publish(&child->channel.queries, RECORD_QUERY, record.count);
        mailbox_pass(&a->given);
    }

    if (a->given.position != before) child->process->wake(child->process, RUNNER_MACHINE);
}

/* Begin an empty mailbox at the start of its memory. */
static void queries_reset(struct node_answers *a)
{
    memset(&a->counters, 0, sizeof a->counters);
    a->added = a->given = a->open =
        (struct mailbox){.counters = &a->counters, .bytes = a->added.bytes, .capacity = a->added.capacity};
}

int node_queries_add(struct apply *apply, uint32_t tag, const struct query_record *record, const uint8_t *bytes,
                     uint32_t count)
{
    struct node_answers *a = apply->answers;
    if (sizeof *record + count > mailbox_record_bytes_max(a->added.capacity)) return LOCKSTEP_ETOOBIG;

    if (a->open.position == a->added.position) queries_reset(a); /* so that few pages of the mailbox are used */
    uint8_t *place = mailbox_claim(&a->added, sizeof *record + count);
    if (place == NULL) return LOCKSTEP_EFULL;

    memcpy(place, record, sizeof *record);
    if (count > 0) memcpy(place + sizeof *record, bytes, count);

    if (!quarantine_is_empty(apply, &a->queries) && !record->is_rehearsal) {
        const struct mailbox_record claimed = {.count = (uint32_t)sizeof *record + count, .bytes = place};
        if (quarantine_has(apply, &a->queries, (struct command_mark){.hash = channel_query_hash(claimed)}))
            return LOCKSTEP_EMACHINE;
    }

    lk_assert(tag < CHANNEL_TAGS_MAX);
    a->abandoned[tag] = false;
    mailbox_publish(&a->added, tag, sizeof *record + count);
    return 0;
}

void node_queries_abandon(struct apply *apply, uint32_t tag)
{
    struct child *child = apply->machine->child;
    lk_assert(tag < CHANNEL_TAGS_MAX);

    apply->answers->abandoned[tag] = true;
    if (child_runs(child)) child->channel.board->abandoned[tag] = true;
}

/* Takes the oldest open query out of the order, so that later queries can be answered first. false = it does not have
 * this tag. */
static bool queries_defer(struct node_answers *a, uint32_t tag)
{
    struct mailbox_record record;
    if (a->open.position == a->given.position || !mailbox_peek(&a->open, &record) || record.type != tag) return false;

    mailbox_pass(&a->open);
    (void)mailbox_release(&a->open);
    a->deferred[tag] = true;
    a->deferred_count++;
    return true;
}

/* Passes an answer, or a part of one, to a deferred query. Its first part defers the query, and may be empty. */
static void queries_answer_deferred(struct apply *apply, uint32_t tag, const struct reply *reply)
{
    struct node_answers *a = apply->answers;
    if (!a->deferred[tag] && !queries_defer(a, tag)) return;
    if (reply->is_partial && reply->body_bytes == 0) return;

    if (!reply->is_partial) {
        a->deferred[tag] = false;
        a->deferred_count--;
    }
    apply->on_query_answered(apply->listener, tag, reply);
}

void node_queries_rewind(struct apply *apply)
{
    for (uint32_t tag = 0; tag < CHANNEL_TAGS_MAX && apply->answers->deferred_count > 0; tag++)
        if (apply->answers->deferred[tag])
            queries_answer_deferred(apply, tag, &(struct reply){.error = LOCKSTEP_EUNAVAILABLE});

    apply->answers->given = apply->answers->open;
}

/* Answer the oldest open query. false = there is none. */
static bool queries_answer(struct apply *apply, const struct reply *reply)
{
    struct mailbox_record record;
    if (!mailbox_peek(&apply->answers->open, &record)) return false;
    if (!reply->is_partial) {
        mailbox_pass(&apply->answers->open);
        (void)mailbox_release(&apply->answers->open);
    }
    apply->on_query_answered(apply->listener, record.type, reply);
    return true;
}

/* The query that the child is running, if it runs one: that which the runner names in its backlog, or else the oldest
 * unanswered one, which is then returned in *ret_oldest. Returns its tag; CHANNEL_TAGS_MAX = the child has no query. */
static uint32_t queries_find_running(struct node_answers *a, const struct channel_board *board,
                                     struct mailbox_record *ret_oldest)
{
    const uint64_t tag = board->backlog_tag - 1;
    if (tag < CHANNEL_TAGS_MAX && a->deferred[tag]) return (uint32_t)tag;

    const bool has_oldest = a->open.position != a->given.position && mailbox_peek(&a->open, ret_oldest);
    return has_oldest ? ret_oldest->type : CHANNEL_TAGS_MAX;
}

/* Tells a query that it has outlived its client by its CPU limit. A runtime then unwinds it. That would abort the
 * process in a function that must not throw, so a query that can finish soon is left alone. */
static void queries_watch_abandoned(struct apply *apply)
{
    struct node_answers *a = apply->answers;
    const struct child *child = apply->machine->child;
    if (!child_runs(child) || child->status.call.kind != CALL_QUERY || child->stuck_ns == 0) {
        a->abandoned_ns = 0;
        return;
    }

    struct mailbox_record oldest;
    const uint32_t tag = queries_find_running(a, child->channel.board, &oldest);
    if (tag == CHANNEL_TAGS_MAX || !a->abandoned[tag]) return;

    const uint64_t limit_ns = child->status.call.cpu_limit_ms * NODE_MS;
    a->abandoned_ns += apply->passed_ns;
    if (limit_ns != 0 && a->abandoned_ns >= limit_ns) child->channel.board->abandoned[tag] = ABANDONED_OVERDUE;
}

bool node_queries_blame(struct apply *apply, struct machine_fault fault)
{
    struct node_answers *a = apply->answers;
    const struct channel_board *board = apply->machine->child->channel.board;
    struct mailbox_record oldest = {};

    const uint32_t tag = queries_find_running(a, board, &oldest);
    if (tag == CHANNEL_TAGS_MAX) return false;
    const bool is_deferred = a->deferred[tag];

    /* The query may be correct for a complete loop. The next process gets it again, or a retry if it was deferred. */
    const uint64_t interrupted_method = board->interrupted_method;
    if (interrupted_method != 0 && fragile_method_add(a, interrupted_method)) {
        node_log(apply, NODE_LOG_WARN,
                 "that query had been interrupted, so its method runs without interruption until the next upgrade; "
                 "check lockstep_should_return() after its loops");
        return true;
    }

    const uint64_t hash = is_deferred ? board->backlog_hash : channel_query_hash(oldest);
    quarantine_add(apply, &a->queries, (struct command_mark){.hash = hash});

    const struct fault_text why = fault_text(fault);
    const struct reply reply = {
        .error = LOCKSTEP_EMACHINE, .body = (const uint8_t *)why.text, .body_bytes = strlen(why.text)};
    if (!is_deferred) return queries_answer(apply, &reply);

    queries_answer_deferred(apply, tag, &reply);
    return true;
}

/* --- answers ---------------------------------------------------------------------------------------------------- */

/* Looks at the next answer. Answers from before a crash are still valid, but not those of a child that has diverged,
 * has corrupted its channel, or has applied an outdated history. */
static bool answers_peek(struct apply *apply, struct runner_answer *ret)
{
    struct child *child = apply->machine->child;
    if (child == NULL || child->process == NULL || node_state_differs(apply)) return false;
    if (child->fault.cause == CAUSE_OUTDATED || child->fault.cause == CAUSE_GARBAGE) return false;

    return channel_peek_answer(&child->channel, ret);
}

void child_answers_release(struct child *child)
{
    if (mailbox_release(&child->channel.answers)) child->process->wake(child->process, RUNNER_MACHINE);
}

bool node_answers_wait(struct apply *apply)
{
    struct runner_answer answer;
    return answers_peek(apply, &answer);
}

void node_reply_explain_skip(struct reply *reply, struct fault_text *why)
{
    struct machine_fault fault;
    if (reply->error != LOCKSTEP_ESKIPPED || reply->body_bytes != sizeof fault) return;

    memcpy(&fault, reply->body, sizeof fault);
    *why = fault_text(fault);
    reply->body = (const uint8_t *)why->text;
    reply->body_bytes = strlen(why->text);
}

/* Delivers one answer of the child. An answer with a position belongs to a command, and any other to a query. The
 * child is untrusted, so an answer to a query that it was never given is dropped. */
static void answer_hand_out(struct apply *apply, struct runner_answer *answer)
{
    struct reply reply = answer->reply;
    struct fault_text why;
    if (reply.error != 0) node_reply_explain_skip(&reply, &why);
    if (answer->query_ns != 0) histogram_add(&apply->durations.query, answer->query_ns, 1);

    if (answer->position != 0)
        apply->on_command_applied(apply->listener, answer->position, &reply);
    else if (answer->is_deferred)
        queries_answer_deferred(apply, answer->tag, &reply);
    else if (apply->answers->open.position != apply->answers->given.position)
        (void)queries_answer(apply, &reply);
}

/* The state machine can produce long replies faster than clients receive them. Replies beyond the limit wait for the
 * next iteration, so that peers and timers are served in time. */
void node_answers_step(struct apply *apply)
{
    struct child *child = apply->machine->child;
    struct runner_answer answer;
    size_t bytes = 0;

    while (bytes < ANSWERS_BYTES_MAX && answers_peek(apply, &answer)) {
        bytes += ANSWER_BYTES_MIN + answer.reply.body_bytes;
        answer_hand_out(apply, &answer);
        mailbox_pass(&child->channel.answers);
    }

    if (bytes > 0) child_answers_release(child);
    if (bytes >= ANSWERS_BYTES_MAX) node_wake(apply, NODE_LOOP);

    /* A halted or diverged replica will not answer, so fail its queries. Clients can then try another node. */
    if (apply_machine_refuses(apply)) {
        while (queries_answer(apply, &(struct reply){.error = LOCKSTEP_EUNAVAILABLE})) continue;
        node_queries_rewind(apply);
    }

    queries_watch_abandoned(apply);
    node_queries_give(apply);
}

static int answers_open(struct apply *apply)
{
    struct node_answers *a = apply->answers;
    a->added.capacity = apply->options.queries_bytes;
    a->added.bytes = node_reserve(&apply->common, a->added.capacity);
    queries_reset(a);
    return a->added.bytes != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct apply_module node_answers_module = {NODE_STATE(answers), .open = answers_open};
