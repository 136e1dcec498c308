/* SPDX-License-Identifier: Apache-2.0 */
/* delays.c - see delays.h. The machine becomes the only shard of an application, and puts each message between buckets into its
 * outbox. This file is the relay. So the real outbox keeps the order of a pair (Y7), and carries returns (Y8). */
#include "cli/kit/delays.h"

#include <inttypes.h>

#include "base/bucket.h"
#include "base/text.h"

/* Entities may answer each other for a long time, so a script can end with messages in the outbox. */
enum { DELIVERIES_MANY = 32, DELIVERIES_AT_END = 256 };

struct delays_run {
    struct script_runner runner;
    struct random random;
    struct buffer delivery; /* the command .deliver with a single message; empty = the outbox is empty */
    bool is_delivering;
};

bool dead_letter_examples_add(struct buffer *examples, struct word line)
{
    struct dead_letter_line dead_letter;
    char sort[4 * LOCKSTEP_WORD_BYTES];
    if (!dead_letter_line_read(line, &dead_letter) || dead_letter.from.bytes == 0) return false;
    snprintf(sort, sizeof sort, "%.*s %.*s %.*s", WORD_SHOWN(dead_letter.kind),
             WORD_SHOWN(address_type(&dead_letter.to)), WORD_SHOWN(dead_letter.message));
    struct word rest = word_of_buffer(examples);
    for (struct kit_message example; kit_message_take(&rest, &example);)
        if (word_is(example.head, sort)) return false;
    kit_message_put(examples, 0, word_of(sort), line);
    return true;
}

static const struct interaction *delays_last_interaction(const struct delays_run *run)
{
    return &ITEMS(struct interaction, run->runner.history)[ITEM_COUNT(struct interaction, run->runner.history) - 1];
}

static bool delays_go_on(const struct delays_run *run)
{
    const struct child_process *child = &run->runner.child;
    return child->pid != 0 && (child->state.faulty_type[0] == 0 || child->machine->has_intended_faults);
}

/* Choose a pair of buckets at random, and take the pair's oldest message. Returns false if the outbox is empty. */
static bool delays_choose(struct delays_run *run)
{
    char query[64];
    snprintf(query, sizeof query, ".outbox 1 %" PRIu64, random_u64(&run->random) % (BUCKETS * BUCKETS));
    if (!child_process_query_as(&run->runner.child, LOCKSTEP_ENTITY_OPERATOR, "", word_of(query))) return false;
    struct word lines = kit_message_first(run->runner.child.answer).head, head = word_split(&lines, '\n');
    buffer_clear(&run->delivery);
    if (lines.bytes == 0) return false;
    struct word first = word_split(&lines, '\n');
    kit_append(&run->delivery, word_between(head.text, first.text + first.bytes));
    return true;
}

/* Afterwards run->delivery has one of the messages that are left. */
static void delays_deliver(struct delays_run *run, unsigned count)
{
    struct script_runner *runner = &run->runner;
    while (delays_go_on(run) && delays_choose(run) && count-- > 0) {
        size_t at = ITEM_COUNT(struct interaction, runner->history);
        run->is_delivering = true;
        if (!script_runner_operate(runner, word_of_buffer(&run->delivery)) || !delays_go_on(run)) return;
        run->is_delivering = false;
        /* The reply is the command .confirm. */
        (void)script_runner_operate(runner, interaction_result(&ITEMS(struct interaction, runner->history)[at]).head);
    }
}

static void delays_explain(const struct delays_run *run, struct violation *ret)
{
    const struct child_process *child = &run->runner.child;
    struct word rest = word_of_buffer(&run->delivery), words[8]; /* SEQ INCARNATION CAUSED KIND FROM TO CODE NAME */
    (void)word_split(&rest, '\n');
    for (size_t i = 0; i < sizeof words / sizeof *words; i++) words[i] = word_split(&rest, ' ');
    if (words[0].bytes == 0)
        text_append(ret->text, sizeof ret->text, "after earlier messages were delayed, ");
    else
        text_append(ret->text, sizeof ret->text, "%s %s`%.*s` from %.*s to %.*s %s, ",
                    run->is_delivering ? "when" : "while", word_is(words[3], "returned") ? "the returned " : "",
                    WORD_SHOWN(words[7]), WORD_SHOWN(words[4]), WORD_SHOWN(words[5]),
                    run->is_delivering ? "arrives after a delay" : "is still delayed");
    const struct interaction *faulty = delays_last_interaction(run);
    while (child->pid != 0 && faulty[-1].state.faulty_type[0] != 0) faulty--;
    if (child->pid != 0)
        interaction_explain_fault(faulty, faulty->state.faulty_type, ret->text, sizeof ret->text);
    else
        text_append(ret->text, sizeof ret->text, "%s", child->failure);
}

static void delays_collect_dead_letters(const struct script_runner *runner, struct buffer *examples)
{
    for (size_t at = 0; at < ITEM_COUNT(struct interaction, runner->history); at++) {
        struct word events = interaction_result(&ITEMS(struct interaction, runner->history)[at]).body;
        for (struct kit_message event; kit_message_take(&events, &event);)
            if (word_is(event.head, ".dead-letter")) (void)dead_letter_examples_add(examples, event.body);
    }
}

bool delays_are_tolerated(const struct recording *recording, struct violation *ret)
{
    static const unsigned deliveries[] = {0, 0, 1, 2, DELIVERIES_MANY};
    static const char join[] = ".join self 1 1 serving\nshard 1 active 1 0 kit\nbuckets 0 1023 1 0";
    struct delays_run run = {0};
    size_t line_count = 0;
    if (script_runner_open_test(&run.runner, recording->runner.machine) &&
        script_runner_operate(&run.runner, word_of(join)))
        run.runner.child.page->setup.delays_messages = true;
    while (delays_go_on(&run) && line_count < recording->line_count) {
        const struct script_line *line = &SCRIPT_LINES(*recording->script)[line_count++];
        random_seed(&run.random, line->seed); /* a line keeps its choices when other lines are removed */
        (void)script_runner_run_line(&run.runner, line->text);
        delays_deliver(&run, deliveries[random_u64(&run.random) % (sizeof deliveries / sizeof *deliveries)]);
    }
    delays_deliver(&run, DELIVERIES_AT_END);
    bool are_tolerated = delays_go_on(&run);
    if (!are_tolerated) {
        *ret = (struct violation){.line_count = line_count};
        delays_explain(&run, ret);
    }
    if (recording->delayed_dead_letters != NULL)
        delays_collect_dead_letters(&run.runner, recording->delayed_dead_letters);
    buffer_close(&run.delivery);
    script_runner_close(&run.runner);
    return are_tolerated;
}
