/* SPDX-License-Identifier: Apache-2.0 */
/* answers.h - the steps of answering that commands (runner.c) and queries (queries.c) share. They are inline, because
 * they run for every command or query.
 *
 * Thread: the state machine thread. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_ANSWERS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_ANSWERS_H

#include <string.h>

#include "proto/api/pb.h"
#include "statemachine/runner/internal.h"

/* Wake the node, so that it picks up the answers and status changes since the last wake-up. */
static inline void runner_wake_node(struct runner *runner)
{
    runner->unannounced = 0;
    runner->env.wake_node(runner->env.context);
}

/* Publish the claimed record in `answers`. Wake-ups are batched: the node is woken after ANSWERS_A_WAKE answers, and
 * otherwise at the end of runner_work(). */
static inline void push_answer(struct runner *runner, uint32_t type, size_t bytes)
{
    mailbox_publish(&runner->channel.answers, type, bytes);
    if (++runner->unannounced >= ANSWERS_A_WAKE) runner_wake_node(runner);
}

/* Encode an answer at `place`, and return the encoded size. `command` is NULL if the answer is for a query. A
 * query's reply is already in place and is not copied again. */
static inline size_t answer_write(uint8_t *place, const struct reply *reply, const struct lockstep_command *command)
{
    struct answer_record record = {.copy_position = command != NULL ? command->position : 0,
                                   .index = reply->index,
                                   .position = reply->position,
                                   .code = reply->code,
                                   .error = (int16_t)reply->error,
                                   .is_provisional = reply->is_provisional};

    uint8_t *body = place + sizeof record;
    if (reply->body_bytes > 0 && reply->body != body) memcpy(body, reply->body, reply->body_bytes);

    memcpy(place, &record, sizeof record);
    return sizeof record + reply->body_bytes;
}

/* Check an answer against the contract in lockstep/machine.h. Returns a description of the violation, or NULL. */
static inline const char *answer_fault(enum lockstep_outcome outcome, int32_t code, const void *bytes,
                                       size_t bytes_count)
{
    if (bytes_count > LOCKSTEP_REPLY_BYTES_MAX) return "the limit is 2 MiB";
    if (bytes == NULL && bytes_count > 0) return "its reply is NULL, but has a length";
    if (outcome == LOCKSTEP_OK && code != 0) return "it answered OK with a code";
    if (outcome == LOCKSTEP_REJECT && code <= 0) return "it answered REJECT without a code above 0";
    return NULL;
}

/* Check that the state machine can handle this kind of request. Every kind except COMMAND_MACHINE is a built-in
 * method, which only the managed and entity runtimes implement. Returns false, with the rejection in *ret, for a
 * plugin without a runtime. */
static inline bool runner_supports_kind(struct runner *runner, uint64_t kind, struct reply *ret)
{
    if (kind == COMMAND_MACHINE || runner->runtime->answer != NULL) return true;

    const char *end =
        pb_write(runner->refusal, &(struct pb_error){.code = LOCKSTEP_NO_METHOD, .message = slice_of(RUNTIME_PLAIN)});
    ret->error = 0;
    ret->code = LOCKSTEP_NO_METHOD;
    ret->body = (const uint8_t *)runner->refusal;
    ret->body_bytes = (size_t)(end - runner->refusal);
    return false;
}

#endif
