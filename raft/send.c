/* SPDX-License-Identifier: Apache-2.0 */
/* send.c - builds messages, and queues them for the node. */
#include "base/assert.h"
#include "raft/internal.h"

struct raft_message raft_message_to(const struct raft *r, raft_member to, enum raft_message_type type)
{
    return (struct raft_message){.type = (uint8_t)type, .from = r->options.self, .to = to, .term = r->hard_state.term};
}

/* Queue a reply until the node takes the effects. The reply's term must be durable, or a crash could return this
 * member to an earlier term than its peers have seen. */
void raft_reply(struct raft *r, const struct raft_message *message)
{
    lk_assert(r->reply_count < REPLIES_MAX);
    lk_assert(message->term <= r->persists.durable.term);

    r->replies[r->reply_count++] = *message;
}

/* Add a message to the effects, without log entries attached. */
void raft_emit(struct raft_effects *fx, const struct raft_message *message)
{
    lk_assert(fx->send_count < RAFT_SENDS_MAX);

    struct raft_send *s = &fx->sends[fx->send_count++];
    s->message = *message;
    s->first = s->last = 0;
    s->loaded = false;
}
