/* SPDX-License-Identifier: Apache-2.0 */
/* events.c - passes the state machine's events, and the outcome of each command, to the node for its watchers.
 *
 * Each record is published in the mailbox `events` immediately, because the events of one command may be larger than
 * the whole mailbox. The command can still crash afterwards, so the node hides its records from watchers until the
 * applied position has reached the command (W2).
 *
 * Thread: the state machine thread. */
#include <string.h>

#include "base/copy.h"
#include "statemachine/runner/internal.h"

enum { EVENTS_TYPICAL_BYTES_MAX = 256 << 10 }; /* a command with more may have to wait for the node within apply() */

/* Claim space for a record. If the mailbox is full, wake the node to drain it and return NULL. */
static inline uint8_t *events_claim(struct runner *runner, size_t bytes)
{
    uint8_t *place = mailbox_claim(&runner->channel.events, bytes);
    if (place == NULL) runner->env.wake_node(runner->env.context);
    return place;
}

bool runner_events_have_space(struct runner *runner)
{
    return !runner->setup.keeps_events || events_claim(runner, EVENTS_TYPICAL_BYTES_MAX) != NULL;
}

/* Write one record, waiting for space if necessary. The wait is short: the node drains the mailbox in every loop
 * iteration, however slow its watchers are. */
__attribute__((always_inline)) static inline void events_put(struct runner *runner, enum record_type type,
                                                             const void *head, size_t head_bytes,
                                                             struct lockstep_payload name,
                                                             struct lockstep_payload content)
{
    size_t bytes = head_bytes + name.count + content.count;
    uint8_t *place;
    if (!runner->setup.keeps_events) return;

    while ((place = events_claim(runner, bytes)) == NULL) runner->env.wait(runner->env.context, RUNNER_MACHINE);
    memcpy(place, head, head_bytes);
    uint8_t *after_name = copy_bytes(place + head_bytes, name.bytes, name.count);
    copy_bytes(after_name, content.bytes, content.count);
    mailbox_publish(&runner->channel.events, type, bytes);
}

/* Why the state machine must not add this event; NULL = the event is allowed. */
static const char *events_fault(const struct run *run, struct lockstep_payload name, struct lockstep_payload content)
{
    if (run->state != COMMAND_TAKEN && run->state != COMMAND_ANSWERED) return "its event belongs to no command";
    if (name.bytes == NULL || name.count == 0 || name.count > LOCKSTEP_EVENT_NAME_BYTES_MAX)
        return "the name of an event must have 1 to 1024 bytes";
    if (content.count > LOCKSTEP_EVENT_BYTES_MAX) return "its event is longer than LOCKSTEP_EVENT_BYTES_MAX";
    if (content.bytes == NULL && content.count > 0) return "its event is NULL, but has a length";
    return NULL;
}

void runner_events_add(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                       size_t count)
{
    struct runner *runner = (struct runner *)(void *)((uint8_t *)replies - offsetof(struct runner, replies));
    const struct lockstep_payload event_name = {name, name_bytes}, content = {bytes, count};
    const char *fault = events_fault(&runner->run, event_name, content);
    if (fault != NULL) runner_stop(runner, CAUSE_BAD_ANSWER, 0, fault);
    if (runner->stopped) return;

    const struct event_record record = {runner->run.command.position, runner->run.event_count++, (uint32_t)name_bytes};
    events_put(runner, RECORD_EVENT, &record, sizeof record, event_name, content);
}

void runner_events_add_command(struct runner *runner, const struct reply *answer)
{
    const struct lockstep_command *command = &runner->run.command;

    /* The answer to a retry carries the position of the first copy. Report the retry as a repetition without a
     * reply, so that a watcher does not take it for a second execution. */
    bool is_repeated = answer->error == 0 && answer->position != command->position;
    int error = is_repeated ? LOCKSTEP_EREPLIED : answer->error;
    const struct lockstep_payload reply = {answer->body, is_repeated ? 0 : answer->body_bytes};

    /* Avoid copying the command: the node can read it from the log, so the outcome is enough. */
    if (command->kind != COMMAND_SKIPPED) {
        const struct outcome_record outcome = {
            .head.position = command->position,
            .index = command->index,
            .offset = (uint32_t)(command->payload - runner->run.entry) - COMMAND_HEADER_BYTES,
            .result = error != 0 ? error : answer->code,
        };
        events_put(runner, RECORD_OUTCOME, &outcome, sizeof outcome, (struct lockstep_payload){NULL, 0}, reply);
        return;
    }

    const struct command_record record = {
        .head = {.position = command->position, .name_bytes = (uint32_t)command->payload_bytes},
        .index = command->index,
        .term = command->term,
        .time_ns = command->time_ns,
        .session = command->session,
        .seq = command->seq,
        .kind = COMMAND_MACHINE, /* the mark has replaced the kind */
        .client_bytes = (uint8_t)(command->client[0] != 0 ? strlen(command->client) : 0),
        .error = (int16_t)error,
        .code = error != 0 ? 0 : answer->code,
    };

    /* The client's name directly follows the payload in the entry, so one copy covers both. */
    events_put(runner, RECORD_COMMAND, &record, sizeof record,
               (struct lockstep_payload){command->payload, command->payload_bytes + record.client_bytes}, reply);
}
