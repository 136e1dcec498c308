/* SPDX-License-Identifier: Apache-2.0 */
/* mistaken_machine.c - a plain machine for test_kit.py, with the mistake that the variable MACHINE_MISTAKE names.
 * `add N` adds, `mark` remembers the total, and `recall` and every query answer the remembered total. */
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lockstep/machine.h"

struct state {
    uint64_t total, mark;
};

static uint64_t static_mark;
static const char large[1 << 20];

static bool makes(const char *mistake)
{
    return getenv("MACHINE_MISTAKE") != NULL && strcmp(getenv("MACHINE_MISTAKE"), mistake) == 0;
}

__attribute__((constructor)) static void load(void)
{
    if (makes("constructor")) abort();
}

static int open_state(const struct lockstep_host *host, void **ret)
{
    (void)host;
    *ret = calloc(1, sizeof(struct state));
    return makes("open") ? -3 : 0;
}

static uint64_t unwritten_number(void)
{
    /* A smaller block may hold old addresses, which an earlier probe finds. */
    uint64_t *volatile block = malloc(256 << 10);
    return block[30000];
}

static void recall(const struct state *state, struct lockstep_replies *replies)
{
    char text[24];
    snprintf(text, sizeof text, "%lu", makes("static") ? static_mark : state->mark);
    replies->answer(replies, LOCKSTEP_OK, 0, text, strlen(text));
}

/* These mistakes need an `add` first, so a failure has at least two lines. */
static void mark(struct state *state, struct lockstep_replies *replies)
{
    struct timespec now;
    static_mark = state->mark = state->total;
    if (state->total == 0) return;
    clock_gettime(CLOCK_REALTIME, &now);
    if (makes("crash")) abort();
    if (makes("exit")) exit(3);
    while (makes("hang")) nanosleep(&(struct timespec){.tv_sec = 1}, NULL);
    if (makes("fatal")) replies->answer(replies, LOCKSTEP_FATAL, 9, "broken", 6);
    if (makes("code")) replies->answer(replies, LOCKSTEP_REJECT, 0, "", 0);
    for (int i = 0; i < 2 && makes("twice"); i++) recall(state, replies);
    if (makes("null reply")) replies->answer(replies, LOCKSTEP_OK, 0, NULL, 1);
    if (makes("address")) state->mark = (uintptr_t)state;
    if (makes("clock")) replies->event(replies, "now", 3, &now, sizeof now);
    if (makes("rand")) state->mark = (uint64_t)rand();
    if (makes("unwritten")) state->mark = unwritten_number();
    if (makes("high mark")) state->mark++;
    if (makes("print")) puts("marked");
}

static int apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct state *state = machine;
    uint64_t before = state->total;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        char text[32] = "";
        memcpy(text, command->payload, command->payload_bytes % sizeof text);
        if (!makes("batch")) before = state->total;
        if (strncmp(text, "add ", 4) == 0)
            state->total =
                before + strtoul((makes("unterminated") ? (const char *)command->payload : text) + 4, NULL, 10);
        if (strcmp(text, "mark") == 0) mark(state, replies);
        if (strcmp(text, "recall") == 0) recall(state, replies);
        if (makes("overflow")) ((volatile uint8_t *)command->payload)[command->payload_bytes] = 0;
        if (makes("peek")) state->total += batch->peek(batch, &(struct lockstep_payload){0}, 1);
        if (makes("index")) state->total += command->index; /* no mistake */
        for (int i = 0; i < 20 && makes("large") && command->position == 1;
             i++) /* no mistake, but more than a mailbox holds */
            replies->event(replies, "large", 5, large, sizeof large);
        if (makes("early")) break;
    }
    return makes("positive");
}

static int query(void *machine, const uint8_t *text, size_t bytes, struct lockstep_replies *replies)
{
    struct state *state = machine;
    (void)text, (void)bytes;
    if (makes("refuses")) return -1;
    if (strcmp(replies->client, "stranger") == 0) {
        replies->answer(replies, LOCKSTEP_REJECT, 7, NULL, 0);
        return 0;
    }
    state->total += makes("query");
    state->mark += makes("hidden query");
    recall(state, replies);
    return 0;
}

static int invariant(void *machine, char *why, size_t why_capacity)
{
    struct state *state = machine;
    state->total += makes("invariant writes");
    if (makes("invariant crash") && state->mark > 0) abort();
    snprintf(why, why_capacity, "the mark is %lu above the total", state->mark - state->total);
    return makes("high mark") && state->mark > state->total;
}

/* The mark is left out, so only replies show a wrong mark. */
static struct lockstep_hash hash(void *machine)
{
    return (struct lockstep_hash){((struct state *)machine)->total, 0};
}

static int snapshot_begin(void *machine, void **ret)
{
    *ret = memcpy(malloc(sizeof(struct state)), machine, sizeof(struct state));
    return 0;
}

static int snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    if (makes("no snapshot")) return -1;
    if (makes("writes more")) writer->write(writer, snapshot, sizeof(struct state));
    if (makes("lossy")) ((struct state *)snapshot)->mark = 0;

    /* Only the total leaks, so every failure shrinks to any line and an `add`. A leaked mark can need more lines. */
    if (makes("unfrozen")) ((struct state *)snapshot)->total = ((struct state *)machine)->total;
    return writer->write(writer, snapshot, sizeof(struct state));
}

static void snapshot_end(void *machine, void *snapshot)
{
    (void)machine;
    free(snapshot);
}

static int restore(void *machine, struct lockstep_reader *reader)
{
    for (size_t done = 0, count; done < sizeof(struct state); done += count) {
        if (done > 0 && makes("one read")) return -1;
        reader->read(reader, (char *)machine + done, sizeof(struct state) - done, &count);
    }
    return 0;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "mistaken",
    .version = "1",
    .open = open_state,
    .close = free,
    .apply = apply,
    .query = query,
    .hash = hash,
    .snapshot_begin = snapshot_begin,
    .snapshot_write = snapshot_write,
    .snapshot_end = snapshot_end,
    .restore = restore,
    .invariant = invariant,
};
