/* SPDX-License-Identifier: Apache-2.0 */
/* delays.c - runs a script of entities as if each bucket were on its own shard, so that a message to another bucket
 * arrives at a random later time. The probe fails on a crash, a handler fault, or a broken invariant.
 *
 * The state machine becomes the only shard of an application, and puts every message between buckets into its outbox
 * instead of delivering locally. This file plays the relay. The real outbox therefore preserves the order
 * within a pair, and carries returned messages.
 * Thread: main. */
#include "base/bucket.h"
#include "base/text.h"
#include "kit/testing/probes.h"

/* Entities may answer each other for a long time, so a script can end with messages in the outbox. An invariant
 * needs a quiet moment at the end, and gets more deliveries. */
enum { DELIVERIES_MANY = 32, DELIVERIES_AT_END = 256, DELIVERIES_FOR_INVARIANT = 10000 };

struct delays_run {
    struct script_runner runner;
    struct random random;
    struct buffer delivery; /* a Batch with a single message; empty = the outbox is empty */
    bool is_delivering;
};

bool dead_letter_examples_add(struct buffer *examples, struct slice encoded)
{
    struct pb_dead_letter dead_letter;
    char sort[4 * LOCKSTEP_WORD_BYTES];
    if (!pb_read(encoded, &dead_letter) || dead_letter.message.from.size == 0) return false;

    snprintf(sort, sizeof sort, "%.*s %.*s %.*s", SLICE_SHOWN(dead_letter.message.kind),
             SLICE_SHOWN(slice_before(dead_letter.message.to, '/')), SLICE_SHOWN(dead_letter.message.message));
    struct slice rest = slice_of_buffer(examples);
    for (struct kit_message example; kit_message_take(&rest, &example);)
        if (slice_is(example.head, sort)) return false;

    kit_message_put(examples, 0, slice_of(sort), encoded);
    return true;
}

/* Whether the run has found no failure so far. */
static bool delays_are_passing(const struct delays_run *run)
{
    const struct child_process *child = &run->runner.child;
    return child->pid != 0 && run->runner.broken[0] == 0 &&
           (child->state.faulty_type[0] == 0 || child->machine->has_intended_faults);
}

/* Choose a pair of buckets at random, and take the pair's oldest message. Returns false if the outbox is empty. */
static bool delays_choose(struct delays_run *run)
{
    const struct pb_read_outbox_request request = {1, (uint32_t)(random_u64(&run->random) % (BUCKETS * BUCKETS)), true};
    struct pb_relay_step step;
    struct pb_batch batch;
    struct pb_carried_message first;
    if (!child_process_call(&run->runner.child, KIND_READ_OUTBOX, &request, &step)) return false;

    buffer_clear(&run->delivery);
    if (!pb_read(step.request, &batch) || !pb_next(&batch.messages, &first)) return false;
    KIT_ENCODE(&run->delivery, &(struct pb_batch){.origin = batch.origin, .messages = PB_ITEMS(&first, 1)});
    return true;
}

/* Deliver up to `count` messages. Afterwards run->delivery holds a remaining message, for the report. */
static void delays_deliver(struct delays_run *run, unsigned count)
{
    struct script_runner *runner = &run->runner;
    while (delays_are_passing(run) && delays_choose(run) && count-- > 0) {
        size_t at = HISTORY_COUNT(*runner);
        run->is_delivering = true;
        if (!script_runner_operate(runner, KIND_DELIVER, slice_of_buffer(&run->delivery)) || !delays_are_passing(run))
            return;

        const struct kit_message result = interaction_result(&HISTORY(*runner)[at]);
        struct pb_relay_step step;
        if (result.number == 0 && pb_read(result.head, &step))
            (void)script_runner_operate(runner, KIND_CONFIRM, step.request);
        run->is_delivering = !delays_are_passing(run); /* a message is in transit until confirmed */
    }
}

/* Begin the violation's text with the message that was being delivered, or that was still delayed. */
static void delays_name_message(const struct delays_run *run, struct violation *ret)
{
    struct pb_batch batch;
    struct pb_carried_message carried;
    const struct pb_kept_message *message = &carried.description;
    if (!pb_read(slice_of_buffer(&run->delivery), &batch) || !pb_next(&batch.messages, &carried))
        text_append(ret->text, sizeof ret->text, "after earlier messages were delayed, ");
    else
        text_append(ret->text, sizeof ret->text, "%s %s`%.*s` from %.*s to %.*s %s, ",
                    run->is_delivering ? "when" : "while", slice_is(message->kind, "returned") ? "the returned " : "",
                    SLICE_SHOWN(message->message), SLICE_SHOWN(message->from), SLICE_SHOWN(message->to),
                    run->is_delivering ? "arrives after a delay" : "is still delayed");
}

/* Write the violation's text: the delayed message, followed by the crash, broken invariant or handler fault. */
static void delays_explain(struct delays_run *run, struct violation *ret)
{
    const struct child_process *child = &run->runner.child;
    const char *failure = child->pid == 0 ? child->failure : run->runner.broken;

    /* A message may break an invariant just by being under way, in the line that has sent the message. */
    if (run->runner.broken[0] != 0 && buffer_count(&run->delivery) == 0) (void)delays_choose(run);
    delays_name_message(run, ret);
    text_append(ret->text, sizeof ret->text, "%s", failure);
    if (failure[0] != 0) return;

    /* The fault count never falls, so go back to the first interaction that shows the fault. */
    const struct interaction *faulty = &HISTORY(run->runner)[HISTORY_COUNT(run->runner) - 1];
    while (faulty[-1].state.faulty_type[0] != 0) faulty--;
    interaction_explain_fault(faulty, faulty->state.faulty_type, ret->text, sizeof ret->text);
}

static void delays_collect_dead_letters(const struct script_runner *runner, struct buffer *examples)
{
    for (size_t at = 0; at < HISTORY_COUNT(*runner); at++) {
        struct slice events = interaction_result(&HISTORY(*runner)[at]).body;
        for (struct kit_message event; kit_message_take(&events, &event);)
            if (slice_is(event.head, EVENT_DEAD_LETTER)) (void)dead_letter_examples_add(examples, event.body);
    }
}

/* Make the state machine the only shard of an application, with all buckets. */
static bool delays_make_shard(struct script_runner *runner)
{
    const struct pb_shard_record shard = {
        .number = 1, .status = SHARD_STATUS_ACTIVE, .version = 1, .endpoints = slice_of("kit")};
    const struct pb_owned_range range = {.count = BUCKETS, .shard = 1};
    const struct pb_join_request join = {
        .map = {.self = 1, .application = 1, .shards = PB_ITEMS(&shard, 1), .ranges = PB_ITEMS(&range, 1)}};

    struct buffer request = {0};
    const bool is_alive = script_runner_operate(runner, KIND_JOIN, KIT_ENCODE(&request, &join));
    buffer_close(&request);
    return is_alive;
}

bool delays_are_tolerated(const struct recording *recording, struct violation *ret)
{
    static const unsigned deliveries[] = {0, 0, 1, 2, DELIVERIES_MANY};
    struct delays_run run = {0};
    size_t line_count = 0;

    if (script_runner_open_test(&run.runner, recording->runner.machine, true) && delays_make_shard(&run.runner))
        run.runner.child.page->setup.delays_messages = true;

    /* Deliver a random number of messages after each line. Often none is delivered, so that later commands overtake
     * messages; sometimes many are, so that conversations between entities finish. */
    while (delays_are_passing(&run) && line_count < recording->line_count) {
        const struct script_line *line = &SCRIPT_LINES(*recording->script)[line_count++];
        random_seed(&run.random, line->seed); /* a line keeps its choices when other lines are removed */
        (void)script_runner_run_line(&run.runner, line->text);
        delays_deliver(&run, deliveries[random_u64(&run.random) % (sizeof deliveries / sizeof *deliveries)]);
    }
    delays_deliver(&run, run.runner.machine->info.has_invariant ? DELIVERIES_FOR_INVARIANT : DELIVERIES_AT_END);

    bool are_tolerated = delays_are_passing(&run);
    if (!are_tolerated) {
        *ret = (struct violation){
            .line_count = line_count, .is_hang = run.runner.child.has_hung, .backtrace = run.runner.child.backtrace};
        delays_explain(&run, ret);
    }

    if (recording->delayed_dead_letters != NULL)
        delays_collect_dead_letters(&run.runner, recording->delayed_dead_letters);

    buffer_close(&run.delivery);
    script_runner_close(&run.runner);
    return are_tolerated;
}
