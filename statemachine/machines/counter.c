/* SPDX-License-Identifier: Apache-2.0 */
/* counter.c - the smallest state machine: a 64-bit number, with commands in text.
 *   add N   add N (signed, decimal); the reply is the new value
 *   get     the reply is the value; also allowed as a query
 * REJECT codes, the same as in kv: 2 "not a number", 4 "syntax: ...", 6 "out of range" (the sum does not fit into 64
 * bits; the number is unchanged). A newline at the end of a command is ignored.
 * A snapshot is the number in 8 bytes, little-endian.
 * Thread: the state machine thread. Includes only the public header. */
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/machine.h"

enum { REJECT_NOT_A_NUMBER = 2, REJECT_SYNTAX = 4, REJECT_RANGE = 6 };

struct counter {
    int64_t value;
};

static int counter_open(const struct lockstep_host *host, void **ret_machine)
{
    (void)host;
    struct counter *counter = calloc(1, sizeof *counter);
    if (counter == NULL) return -1;

    *ret_machine = counter;
    return 0;
}

static void counter_close(void *machine)
{
    free(machine);
}

static void counter_reject(struct lockstep_replies *replies, int32_t code, const char *text)
{
    replies->answer(replies, LOCKSTEP_REJECT, code, text, strlen(text));
}

static void answer_value(const struct counter *counter, struct lockstep_replies *replies)
{
    char text[24];
    int count = snprintf(text, sizeof text, "%lld", (long long)counter->value);
    replies->answer(replies, LOCKSTEP_OK, 0, text, (size_t)count);
}

/* Parse a decimal number with an optional '-'. Returns 0, or the REJECT code. */
static int32_t counter_parse_number(const uint8_t *text, size_t count, int64_t *ret)
{
    bool negative = count > 0 && text[0] == '-';
    size_t at = negative ? 1 : 0;
    if (at == count) return REJECT_NOT_A_NUMBER;

    int64_t value = 0; /* parsed as a negative number, because the negative range is larger by 1 */
    bool in_range = true;
    for (; at < count; at++) {
        if (text[at] < '0' || text[at] > '9') return REJECT_NOT_A_NUMBER;

        /* Keep scanning after an overflow, because a later non-digit makes the error "not a number". */
        int digit = text[at] - '0';
        if (in_range && value >= (INT64_MIN + digit) / 10)
            value = value * 10 - digit;
        else
            in_range = false;
    }

    if (!in_range || (!negative && value == INT64_MIN)) return REJECT_RANGE;
    *ret = negative ? value : -value;
    return 0;
}

static bool counter_text_is(const uint8_t *text, size_t count, const char *word)
{
    return count == strlen(word) && memcmp(text, word, count) == 0;
}

static size_t without_newline(const uint8_t *text, size_t count)
{
    return count > 0 && text[count - 1] == '\n' ? count - 1 : count;
}

static void counter_add(struct counter *counter, const uint8_t *text, size_t count, struct lockstep_replies *replies)
{
    int64_t amount = 0, sum = 0;
    int32_t code = counter_parse_number(text, count, &amount);
    if (code == 0 && __builtin_add_overflow(counter->value, amount, &sum)) code = REJECT_RANGE;

    if (code == REJECT_NOT_A_NUMBER) {
        counter_reject(replies, code, "not a number");
    } else if (code == REJECT_RANGE) {
        counter_reject(replies, code, "out of range");
    } else {
        counter->value = sum;
        answer_value(counter, replies);
    }
}

static int counter_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct counter *counter = machine;
    const struct lockstep_command *command;

    while ((command = batch->next(batch)) != NULL) {
        const uint8_t *text = command->payload;
        size_t count = without_newline(text, command->payload_bytes);

        if (counter_text_is(text, count, "get"))
            answer_value(counter, replies);
        else if (count >= 4 && memcmp(text, "add ", 4) == 0)
            counter_add(counter, text + 4, count - 4, replies);
        else
            counter_reject(replies, REJECT_SYNTAX, "syntax: add N | get");
    }

    return 0;
}

static int counter_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    if (counter_text_is(query, without_newline(query, query_bytes), "get"))
        answer_value(machine, replies);
    else
        counter_reject(replies, REJECT_SYNTAX, "syntax: get");
    return 0;
}

/* The whole state fits into the hash, so no hash function is needed. */
static struct lockstep_hash counter_hash(void *machine)
{
    const struct counter *counter = machine;
    return (struct lockstep_hash){.low = (uint64_t)counter->value};
}

/* There is no snapshot_begin(), so lockstep calls this between two commands, and `snapshot` is NULL. */
static int counter_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)snapshot;
    const struct counter *counter = machine;

    uint8_t bytes[8];
    for (unsigned i = 0; i < sizeof bytes; i++) bytes[i] = (uint8_t)((uint64_t)counter->value >> (8 * i));
    return writer->write(writer, bytes, sizeof bytes);
}

static int counter_restore(void *machine, struct lockstep_reader *reader)
{
    struct counter *counter = machine;
    uint8_t bytes[9]; /* one byte more than allowed, to notice a longer snapshot */
    size_t held = 0, count = 0;

    /* A read may return fewer bytes than requested. */
    do {
        int rc = reader->read(reader, bytes + held, sizeof bytes - held, &count);
        if (rc != 0) return rc;
        held += count;
    } while (count > 0 && held < sizeof bytes);
    if (held != 8) return -1;

    uint64_t value = 0;
    for (unsigned i = 0; i < 8; i++) value |= (uint64_t)bytes[i] << (8 * i);
    counter->value = (int64_t)value;
    return 0;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "counter",
    .version = "1",
    .open = counter_open,
    .close = counter_close,
    .apply = counter_apply,
    .query = counter_query,
    .hash = counter_hash,
    .snapshot_write = counter_snapshot_write,
    .restore = counter_restore,
};
