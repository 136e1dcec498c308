/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_channel.c - the node's end of a channel, while the machine overwrites the shared memory (H13). The input chooses
 * among honest steps of the runner, wild writes, and steps of the node. Every range that the node gets must lie within
 * its mailbox, and reading must come to an end. The mailboxes are tiny, so that the writes hit headers and gaps. */
#include <string.h>

#include "base/assert.h"
#include "statemachine/runner/channel/channel.h"
#include "tests/fuzz/input.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { CAPACITY = 512 };

static struct channel_board board;
static _Alignas(8) uint8_t answers[CAPACITY], inbox[CAPACITY];

static void check_within(const uint8_t *memory, const uint8_t *bytes, size_t count)
{
    uintptr_t offset = (uintptr_t)bytes - (uintptr_t)memory;
    lk_assert(offset <= CAPACITY);
    lk_assert(count <= CAPACITY - offset);
}

/* Overwrite a word with a nearby value, with a changed bit, or with all bits set. */
static void wild_write(struct input *input, void *memory, size_t bytes)
{
    size_t place = input_byte(input);
    place += 256u * input_byte(input);
    uint8_t *at = (uint8_t *)memory + place * 8 % bytes, how = input_byte(input);
    uint64_t word;
    memcpy(&word, at, sizeof word);
    word = how < 128 ? word + 8u * how - 512 : how < 240 ? word ^ UINT64_C(1) << how % 64 : UINT64_MAX;
    memcpy(at, &word, sizeof word);
}

static void runner_answers(struct input *input, struct mailbox *box)
{
    uint8_t record[CAPACITY] = {0}, choice = input_byte(input);
    const struct answer_record head = {.copy_position = choice % 2u, .duration_bytes = choice / 4 % 10};
    memcpy(record, &head, sizeof head);
    (void)mailbox_put(box, head.copy_position != 0 ? RECORD_APPLIED : RECORD_QUERIED, record,
                      sizeof head + head.duration_bytes + input_byte(input) / 4);
}

static void node_reads(struct channel *channel)
{
    struct runner_answer answer;
    struct runner_status status;
    bool was_broken = channel->answers.broken;
    for (size_t count = 0; channel_peek_answer(channel, &answer); count++) {
        lk_assert(!was_broken);
        lk_assert(count < CAPACITY / sizeof(struct answer_record));
        lk_assert(answer.reply.error <= 0);
        check_within(answers, answer.reply.body, answer.reply.body_bytes);
        mailbox_pass(&channel->answers);
    }
    (void)mailbox_release(&channel->answers);
    channel_status_read(channel, &status);
    lk_assert(status.call.kind < CALL_KINDS);
    lk_assert(fault_text(board.fault).text[0] != 0);
}

static void node_writes(struct input *input, struct mailbox *box)
{
    uint64_t count = input_byte(input) % (mailbox_record_bytes_max(CAPACITY) + 1);
    uint8_t *place = mailbox_claim(box, count);
    if (place == NULL) return;
    check_within(inbox, place, count);
    mailbox_publish(box, RECORD_ENTRY, count);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    struct input input = {bytes, count};
    struct channel node = {.board = &board,
                           .inbox = {.counters = &board.inbox, .bytes = inbox, .capacity = CAPACITY},
                           .answers = {.counters = &board.answers, .bytes = answers, .capacity = CAPACITY}};
    node.inbox.warm_bytes = node.answers.warm_bytes = input_byte(&input) % 2 * 64u;
    struct mailbox runner = node.answers;
    memset(&board, 0, sizeof board);
    memset(answers, 0, sizeof answers);
    while (input.left > 0) {
        switch (input_byte(&input) % 10) {
        case 0: wild_write(&input, &board, sizeof board); break;
        case 1: wild_write(&input, &board.answers, sizeof board.answers); break;
        case 2: wild_write(&input, &board.inbox, sizeof board.inbox); break;
        case 3: wild_write(&input, answers, sizeof answers); break;
        case 4: board.inbox.head = board.inbox.tail; break;
        case 5: node_writes(&input, &node.inbox); break;
        case 6: node_reads(&node); break;
        default: runner_answers(&input, &runner); break;
        }
    }
    return 0;
}
