/* SPDX-License-Identifier: Apache-2.0 */
/* profile.c - adds up the calls of the state machine's successive processes, and lists faults and slow calls.
 * Thread: loop. Owns: the struct call_profile.
 *
 * Only the child that answers clients is counted. Its table and records are read a few times per second, and once
 * more before it is closed, so commands cost the loop nothing. All of that is untrusted input (X1).
 *
 * Every node runs all commands, but only its own queries and rehearsals. So it tells the other members about the faults
 * of those. A fault in a rehearsal then counts on every node, as it would have if the command had reached the log. */
#include "server/node/health/profile.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/versions.h"
#include "server/node/health/health.h"

/* So many faults are a problem, until there is a pause of this length. */
enum { STREAK_FAULTS_MIN = 5 };
#define STREAK_PAUSE_NS (60000 * NODE_MS)

enum { COLLECTED_RECORDS_MAX = 4096 }; /* more than the mailbox holds; a child may refill it while the node reads */

/* The head of a MESSAGE_FAULT or a MESSAGE_REHEARSAL_FAULT. The text follows, with its frames. */
struct fault_message {
    uint64_t position;
    uint64_t count; /* of a query: the total of its equal faults; of a rehearsal: those since the previous message */
    char method[128];
};
static_assert(sizeof(struct fault_message) == 144, "the size on the wire");

struct fault_streak {
    uint64_t faults, last_ns;
    const struct profiled_method *last_method;
    struct version_id version;
};

struct node_profile {
    struct call_profile view;
    struct fault_streak command_streak, query_streak;
    log_position crashed_position; /* of the last command that was counted as a crash */

    /* The rows of the current child's table, as far as they have been counted. */
    struct version_id version;
    size_t row_count;
    struct counted_row {
        struct profiled_method *method; /* NULL = the row's key is invalid */
        struct method_totals totals;
        uint64_t costly_calls;
    } rows[PROFILE_METHODS_MAX];
};

/* --- counts --- */

static struct profiled_method *profile_find_method(struct call_profile *view, struct profile_key key)
{
    if (!profile_key_is_valid(&key)) return NULL;

    for (struct profiled_method *method = view->methods; method < view->methods + view->method_count; method++)
        if (method->key.kind == key.kind && strcmp(method->key.name, key.name) == 0) return method;
    if (view->method_count == PROFILE_METHODS_MAX) return &view->methods[PROFILE_ROW_OTHER + key.kind];

    view->methods[view->method_count] = (struct profiled_method){.key = key};
    return &view->methods[view->method_count++];
}

/* A new version may have fixed the cause, so it starts with a clean record. */
static bool streak_is_over(const struct apply *apply, const struct fault_streak *streak)
{
    const struct child *child = apply->machine->child;
    if (child != NULL && child->process != NULL && !version_same(&child->version.id, &streak->version)) return true;

    return apply->now_ns - streak->last_ns >= STREAK_PAUSE_NS;
}

static void streak_extend(struct health *health, const struct profiled_method *method, uint64_t faults)
{
    struct node_profile *profile = health->profile;
    struct fault_streak *streak = method->key.kind == PROFILE_QUERY ? &profile->query_streak : &profile->command_streak;
    const uint64_t earlier = streak_is_over(&health->apply, streak) ? 0 : streak->faults;

    *streak = (struct fault_streak){earlier + faults, health->now_ns, method, health->machine->child->version.id};
}

static void profile_add_calls(struct call_profile *view, struct profiled_method *method, enum profile_outcome outcome,
                              uint64_t calls)
{
    method->totals.calls[outcome] += calls;
    if (method->key.kind == PROFILE_QUERY) view->queries += calls;
    if (outcome == PROFILE_REJECTED) view->rejections += calls;
    if (outcome == PROFILE_FAULTED) view->faults += calls;
}

void health_count_unserved(struct health *health, const struct profile_key *method, enum unserved_cause cause,
                           uint64_t calls)
{
    struct call_profile *view = &health->profile->view;
    struct profiled_method *row = profile_find_method(view, *method);
    if (row == NULL) row = &view->methods[PROFILE_ROW_OTHER + method->kind];

    row->unserved[cause] += calls;
    view->unserved[cause] += calls;
}

/* Return by how much a counter has risen above *counted, and remember its value. */
static uint64_t profile_take_increase(uint64_t value, uint64_t *counted)
{
    const uint64_t increase = value - MIN(value, *counted);
    *counted = value;
    return increase;
}

/* Forget the costs of earlier versions, and also their names if they have used up all. Otherwise a version that has
 * named calls after its input would hide the methods of all later ones. */
static void profile_begin_child(struct node_profile *profile, const struct version_id *version)
{
    struct call_profile *view = &profile->view;
    const bool is_new = !version_same(version, &profile->version);
    profile->version = *version;
    if (!is_new) return;

    for (struct profiled_method *method = view->methods; method < view->methods + view->method_count; method++) {
        method->longest_ns = 0;
        method->near_budget = method->over_budget = (struct costly_call){0};
    }
    if (view->method_count < PROFILE_METHODS_MAX) return;

    view->method_count = PROFILE_FIXED_ROWS;
    view->faulted.count = view->slow.count = 0;
    profile->command_streak.faults = profile->query_streak.faults = 0;
}

static void profile_collect_counts(struct health *health, const struct profile_table *table)
{
    struct node_profile *profile = health->profile;
    if (profile->row_count == 0) profile_begin_child(profile, &health->machine->child->version.id);

    /* acquire: pairs with the release store in profile_add_row() */
    const uint32_t count = atomic_load_explicit(&table->count, memory_order_acquire);
    for (; profile->row_count < MIN(count, PROFILE_METHODS_MAX); profile->row_count++) {
        const struct profile_key key = table->rows[profile->row_count].key;
        profile->rows[profile->row_count] = (struct counted_row){.method = profile_find_method(&profile->view, key)};
    }

    for (size_t i = 0; i < profile->row_count; i++) {
        struct counted_row *row = &profile->rows[i];
        if (row->method == NULL) continue;

        if (profile_take_increase(table->rows[i].costly_calls, &row->costly_calls) > 0) {
            const struct costly_call call = {table->rows[i].budget_used, table->rows[i].budget, health->now_ns};
            if (call.used > call.budget)
                row->method->over_budget = call;
            else
                row->method->near_budget = call;
        }

        const uint64_t longest_ns = table->rows[i].longest_ns;
        row->method->longest_ns = MAX(row->method->longest_ns, longest_ns);
        row->method->totals.spent_ns += profile_take_increase(table->rows[i].spent_ns, &row->totals.spent_ns);
        for (enum profile_outcome outcome = 0; outcome < PROFILE_OUTCOMES; outcome++) {
            const uint64_t calls = profile_take_increase(table->rows[i].calls[outcome], &row->totals.calls[outcome]);
            if (calls == 0) continue;

            profile_add_calls(&profile->view, row->method, outcome, calls);
            if (outcome == PROFILE_FAULTED) streak_extend(health, row->method, calls);
        }
    }
}

/* The method in a row of the child's table; NULL = there is none. */
static struct profiled_method *profile_method_at(struct health *health, uint64_t row)
{
    struct node_profile *profile = health->profile;
    if (row >= profile->row_count) profile_collect_counts(health, health->machine->child->channel.profile);

    return row < profile->row_count ? profile->rows[row].method : NULL;
}

/* --- the lists --- */

static bool listed_call_has_same_place(const struct listed_call *a, const struct listed_call *b)
{
    if (a->backtrace.offsets[0] == 0) return b->backtrace.offsets[0] == 0;
    return memcmp(&a->backtrace, &b->backtrace, sizeof a->backtrace) == 0;
}

static bool listed_call_equals(const struct listed_call *a, const struct listed_call *b)
{
    return a->reason_bytes == b->reason_bytes && memcmp(a->text, b->text, a->reason_bytes) == 0 &&
           strcmp(a->node, b->node) == 0 && a->record.is_rehearsal == b->record.is_rehearsal &&
           listed_call_has_same_place(a, b);
}

/* Put a call first. It replaces an equal fault, or else the oldest call of a method or a list that is full. */
static void latest_calls_add(struct latest_calls *list, struct listed_call *call)
{
    size_t replaced = MIN(list->count, LISTED_CALLS_MAX - 1);
    size_t of_method = 0;

    for (size_t i = 0; i < list->count; i++) {
        if (list->of[i].method != call->method) continue;
        of_method++;

        const bool is_equal = call->text[0] != 0 && listed_call_equals(&list->of[i], call);
        const bool has_total = call->node[0] != 0 && call->method->key.kind == PROFILE_QUERY;
        if (is_equal && !has_total) {
            call->count += list->of[i].count;
            call->shared_count = list->of[i].shared_count;
        }
        if (is_equal || of_method == LISTED_CALLS_PER_METHOD_MAX) {
            replaced = i;
            break;
        }
    }

    memmove(&list->of[1], &list->of[0], replaced * sizeof *call);
    list->of[0] = *call;
    list->count = MAX(list->count, replaced + 1);
}

/* A protobuf string must be UTF-8, whatever the state machine has written. */
static void listed_call_set_text(struct listed_call *call, const void *bytes, size_t count)
{
    uint8_t *text = (uint8_t *)call->text;
    count = MIN(count, sizeof call->text - 1);
    memcpy(text, bytes, count);
    text[count] = 0;
    call->reason_bytes = count;

    for (size_t at = 0; at < count;) {
        const size_t character_bytes = text_utf8_bytes(text + at, count - at);
        if (character_bytes == 0 || (text[at] < ' ' && text[at] != '\n')) text[at] = '?';
        at += MAX(character_bytes, 1);
    }
}

/* The state machine has logged the text of its exception. Add the source lines, unless they are listed already. */
static void profile_log_frames(struct health *health, const struct listed_call *call)
{
    const struct latest_calls *list = &health->profile->view.faulted;
    if (call->backtrace.offsets[0] == 0 || health->env.backtrace_log == NULL) return;

    for (size_t i = 0; i < list->count; i++)
        if (listed_call_has_same_place(&list->of[i], call)) return;
    health->env.backtrace_log(health->env.context, health->options.data_directory, &call->backtrace);
}

static void profile_take_record(struct health *health, const struct mailbox_record *record)
{
    struct call_profile *view = &health->profile->view;
    struct listed_call call = {.seen_ns = health->now_ns, .count = 1};
    if (record->count < sizeof call.record) return;

    memcpy(&call.record, record->bytes, sizeof call.record);
    call.method = profile_method_at(health, call.record.row);
    if (call.method == NULL) return;

    call.backtrace.file = *node_version_file(&health->apply, &health->machine->child->version);
    memcpy(call.backtrace.offsets, call.record.backtrace, sizeof call.backtrace.offsets);

    listed_call_set_text(&call, record->bytes + sizeof call.record, record->count - sizeof call.record);
    profile_log_frames(health, &call);
    latest_calls_add(record->type == RECORD_SLOW_CALL ? &view->slow : &view->faulted, &call);
}

/* Add the source lines to the text of each crash or exception, once another process has resolved them. */
static void profile_add_frames(struct health *health)
{
    struct latest_calls *list = &health->profile->view.faulted;
    health->profile->view.is_resolving = false;
    if (health->env.backtrace_find == NULL) return;

    for (struct listed_call *call = list->of; call < list->of + list->count; call++) {
        if (call->backtrace.offsets[0] == 0 || call->has_frames) continue;

        const struct frames *frames =
            health->env.backtrace_find(health->env.context, health->options.data_directory, &call->backtrace);
        health->profile->view.is_resolving |= frames == NULL;
        if (frames == NULL) continue;

        frames_append(frames, FRAMES_INDENTED, call->text, sizeof call->text);
        call->has_frames = true;
    }
}

/* --- the queries and rehearsals of other members --- */

static void profile_send_fault(struct health *health, const struct listed_call *call)
{
    const bool is_rehearsal = call->record.is_rehearsal != 0;
    const uint8_t type = is_rehearsal ? MESSAGE_REHEARSAL_FAULT : MESSAGE_FAULT;
    struct fault_message head = {.position = call->record.position,
                                 .count = is_rehearsal ? call->count - call->shared_count : call->count};
    memcpy(head.method, call->method->key.name, strnlen(call->method->key.name, sizeof head.method));

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != health->options.self && node_peer_at(&health->replication, peer)->kind == NODE_PEER_MEMBER)
            (void)node_send(&health->replication, peer, type, &head, sizeof head, (const uint8_t *)call->text,
                            strlen(call->text));
}

/* Send each fault once, the oldest first. A member that is away misses it. */
static void profile_share_faults(struct health *health)
{
    struct call_profile *view = &health->profile->view;

    for (size_t i = view->faulted.count; i-- > 0;) {
        struct listed_call *call = &view->faulted.of[i];
        const bool awaits_frames = view->is_resolving && call->backtrace.offsets[0] != 0 && !call->has_frames;
        const bool is_news = call->node[0] == 0 && call->shared_count < call->count;
        if (!is_news || !listed_call_is_local(call) || awaits_frames) continue;

        profile_send_fault(health, call);
        call->shared_count = call->count;
    }
}

void node_profile_fault_message(struct health *health, const struct transport_message *message)
{
    struct call_profile *view = &health->profile->view;
    const bool is_rehearsal = message->type == MESSAGE_REHEARSAL_FAULT;
    struct profile_key key = {.kind = is_rehearsal ? PROFILE_COMMAND : PROFILE_QUERY};
    struct fault_message head = {0};
    static_assert(sizeof key.name > sizeof head.method, "the name stays terminated");

    /* A short message leaves the name empty, which is invalid. */
    if (message->body_bytes >= sizeof head) memcpy(&head, message->body, sizeof head);
    memcpy(key.name, head.method, sizeof head.method);

    struct profiled_method *method = profile_find_method(view, key);
    if (method == NULL) {
        health->counters.frames_refused++;
        return;
    }

    if (is_rehearsal) {
        profile_add_calls(view, method, PROFILE_FAULTED, head.count);
        if (health->machine->child != NULL) streak_extend(health, method, head.count);
    }

    struct listed_call call = {
        .method = method,
        .record = {.position = head.position, .last_position = head.position, .is_rehearsal = is_rehearsal},
        .seen_ns = health->now_ns,
        .count = head.count};
    snprintf(call.node, sizeof call.node, "%s", health->options.members[message->peer].name);
    listed_call_set_text(&call, message->body + sizeof head, message->body_bytes - sizeof head);
    latest_calls_add(&view->faulted, &call);
}

/* --- the module --- */

const struct call_profile *node_profile_collect(struct health *health)
{
    struct child *child = health->machine->child;

    if (child != NULL && child->process != NULL && !child_has_broken_channel(child)) {
        struct mailbox *calls = &child->channel.calls;
        struct mailbox_record record;
        for (unsigned i = 0; i < COLLECTED_RECORDS_MAX && mailbox_peek(calls, &record); i++) {
            profile_take_record(health, &record);
            mailbox_pass(calls);
        }

        (void)mailbox_release(calls);
        profile_collect_counts(health, child->channel.profile);
    }

    profile_add_frames(health);
    if (node_is_operational(health)) {
        profile_share_faults(health);
        health->profile->view.snapshot_index = node_snapshot_index(&health->apply);
    }

    health->profile->view.collected_ns = health->now_ns;
    return &health->profile->view;
}

const struct call_profile *node_profile_view(const struct health *health)
{
    return &health->profile->view;
}

/* Count the call in which the child has crashed or hung, which the child could not do itself. */
static void profile_count_crash(struct health *health, const struct child *child)
{
    struct node_profile *profile = health->profile;
    const struct runner_status *status = &child->status;
    const bool is_query = child->fault.call == CALL_QUERY;
    const log_position position = is_query ? status->applied_position : status->call.at.position;

    /* A command is tried again before it is skipped. */
    if (!is_query && position == profile->crashed_position) return;
    if (!is_query) profile->crashed_position = position;

    enum profile_kind kind = status->call.is_tick ? PROFILE_TIMER : PROFILE_COMMAND;
    if (is_query) kind = PROFILE_QUERY;
    const uint32_t running = child->channel.profile->running;
    struct profiled_method *method = profile_method_at(health, running != 0 ? running : PROFILE_ROW_UNNAMED + kind);
    if (method == NULL) return;

    profile_add_calls(&profile->view, method, PROFILE_FAULTED, 1);
    streak_extend(health, method, 1);

    struct listed_call call = {.method = method,
                               .record = {.position = position, .last_position = position},
                               .seen_ns = health->now_ns,
                               .count = 1,
                               .backtrace = child->backtrace};
    listed_call_set_text(&call, child->why, strlen(child->why));
    latest_calls_add(&profile->view.faulted, &call);
}

void node_profile_end_child(struct health *health, bool is_blamed)
{
    const struct child *child = health->machine->child;
    (void)node_profile_collect(health);

    const bool was_in_call = child->fault.call == CALL_APPLY || child->fault.call == CALL_QUERY;
    if (was_in_call && is_blamed) profile_count_crash(health, child);

    health->profile->row_count = 0;
}

static bool streak_describe(const struct apply *apply, const struct fault_streak *streak, const char *subject,
                            const char *calls, struct problem_text *ret)
{
    if (streak->faults < STREAK_FAULTS_MIN || streak_is_over(apply, streak)) return false;

    *ret = problem_fact("%s has faulted in %s %s, most recently in %s", subject, text_write_count(streak->faults).text,
                        calls, streak->last_method->key.name);
    return true;
}

bool node_commands_keep_faulting(const struct health *health, struct problem_text *ret)
{
    return streak_describe(&health->apply, &health->profile->command_streak, "The state machine", "calls", ret);
}

/* Only this node knows its queries, so their faults travel in its report. */
static void profile_status(const struct health *health, struct node_status *ret)
{
    struct problem_text text;
    if (streak_describe(&health->apply, &health->profile->query_streak, "this node's state machine", "queries", &text))
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_CALLS_FAULTING, &text);
}

static int profile_open(struct health *health)
{
    for (size_t i = 0; i < PROFILE_FIXED_ROWS; i++)
        (void)profile_find_method(&health->profile->view, profile_fixed_keys[i]);
    return 0;
}

const struct health_module node_profile_module = {NODE_STATE(profile), .open = profile_open, .status = profile_status};
