/* SPDX-License-Identifier: Apache-2.0 */
/* rehearsal.c - tries a command in a reader, to see whether it would crash the state machine.
 *
 * The node sends the command as a query. The reader finds it in its own inbox, as the next log entry, and applies it
 * with the ordinary code. So the sessions answer a retry, which never reaches the state machine. The answer to the query
 * is empty, and says only that the reader has survived. Everything else ends with the reader's memory.
 *
 * A quarantined command is known to fail, perhaps by hanging. Its reader stops where the state machine would get it.
 *
 * Thread: the state machine thread. Rule, defined in ../README.md: H16 rehearsal-has-no-effects. */
#include <sys/param.h>

#include "statemachine/runner/answers.h"

bool runner_may_rehearse(const struct runner *runner, unsigned channel_count)
{
    const struct reader_ops *ops = runner->env.readers;

    /* Without confinement, the command could change files or send messages. */
    if (ops == NULL || ops->is_isolated == NULL || runner->setup.is_unconfined) return false;
    return ops->is_isolated(ops->context, channel_count);
}

void runner_rehearsal_prepare(const struct runner *runner, struct mailbox_record record, struct channel *reader)
{
    struct query_record query;
    memcpy(&query, record.bytes, sizeof query);

    const size_t name_bytes = strnlen(query.client, sizeof query.client - 1);
    const bool has_shared_key = query.rehearsal.shared_key.session != 0;
    const struct command_header command = {.bytes = record.count - (uint32_t)sizeof query,
                                           .kind = (uint16_t)query.kind,
                                           .client_bytes = (uint8_t)(name_bytes > 0 ? name_bytes + 1 : 0),
                                           .shared_key_bytes = has_shared_key ? COMMAND_SHARED_KEY_BYTES : 0,
                                           .session = query.rehearsal.session,
                                           .seq = query.rehearsal.seq};
    const size_t bytes = ENTRY_HEADER_BYTES + command_bytes(command_content_bytes(&command));

    /* The node accepts only a command that fits into an entry, and the inbox is empty. */
    uint8_t *entry = mailbox_claim(&reader->inbox, bytes);
    lk_assert(entry != NULL);
    (void)command_write(entry + ENTRY_HEADER_BYTES, &command, record.bytes + sizeof query, query.client);
    command_write_shared_key(entry + ENTRY_HEADER_BYTES, &command, &query.rehearsal.shared_key);

    /* With ENTRY_RESUMES, no session or key expires that the real entry might still find. */
    const uint64_t time_ns = MAX(runner->base.time_ns, runner->run.command.time_ns);
    struct entry_header header = {.bytes = (uint32_t)bytes,
                                  .version = ENTRY_VERSION,
                                  .flags = ENTRY_RESUMES,
                                  .type = ENTRY_COMMANDS,
                                  .count = 1,
                                  .index = runner->base.index + 1,
                                  .term = runner->base.term,
                                  .time_ns = MAX(time_ns, query.rehearsal.time_ns),
                                  .first_position = MAX(runner->base.next_position, 1),
                                  .previous_crc = runner->base.crc};
    entry_seal(entry, &header);
    mailbox_publish(&reader->inbox, RECORD_ENTRY, bytes);

    /* A command that ends only after its CPU limit would otherwise survive here, and be skipped in the log. */
    reader->board->cpu_limit_ms = runner->table.cpu_limit_ms;
}

/* Whether the sessions have passed a quarantined command on. A reader rehearses only once. */
static bool is_new_command;

/* Takes the place of apply() for a quarantined command. */
static int rehearsal_apply_nothing(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    is_new_command = true;
    while (batch->next(batch) != NULL) replies->answer(replies, LOCKSTEP_OK, 0, NULL, 0);
    return 0;
}

void runner_rehearse(struct runner *runner, bool is_quarantined)
{
    /* Forget whatever concerns the real log. The entry is also no place for hashes or events. */
    runner->run.in_entry = runner->has_pause_limit = runner->setup.keeps_events = false;
    runner->copied_index = runner->setup.leaky_index = 0;
    runner->setup.suspects_first = runner->setup.suspects_last = 0;
    runner->table.hash = NULL;
    if (is_quarantined) runner->table.apply = rehearsal_apply_nothing;

    runner_apply_run(runner);
    if (runner->stopped) return;

    uint8_t *place = mailbox_claim(&runner->channel.answers, sizeof(struct answer_record));
    lk_assert(place != NULL);
    const struct reply reply = {.error = is_new_command ? LOCKSTEP_EQUARANTINED : 0};
    push_answer(runner, RECORD_QUERIED, answer_write(place, &reply, NULL));
}
