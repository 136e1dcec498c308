/* SPDX-License-Identifier: Apache-2.0 */
/* senders.c - remembers the work that an address has under way. An entity without such work has no system row here.
 *
 * An address can be reused. Suppose that order/42 posts a job and ends, and a new order/42 is created before the
 * worker answers. That answer must not reach the new order, so the two entities need different identities.
 *
 * A job, or a message that can come back, names the incarnation of its sender: a number that the address gets with
 * its first such work, and loses with the last, or when the entity ends or restarts. No number is used twice.
 * Rules, defined in ../README.md: Y7 order-of-a-pair; Y25 address-is-no-identity. */
#include "extensions/entities/runtime/actors/message.h"

struct sender {
    uint64_t incarnation, references; /* of the current entity; both are 0, or neither */
    uint64_t waiting;                 /* messages from this address, also those of earlier entities */
};

static struct sender sender_read(const struct entities *e, const struct address *address)
{
    struct sender sender = {0};
    if (rows_count(e->system_rows, SYSTEM_ROW_SENDER) != 0)
        (void)system_row_read(&e->background, SYSTEM_ROW_SENDER, address_text(address), &sender, sizeof sender);
    return sender;
}

/* Store a sender's counters. The row is deleted once nothing refers to it, so idle entities take no extra space. */
static void sender_write(struct entities *e, const struct address *address, struct sender sender)
{
    if (sender.references == 0) sender.incarnation = 0;
    if (sender.references == 0 && sender.waiting == 0)
        system_row_remove(&e->background, SYSTEM_ROW_SENDER, address_text(address));
    else
        system_row_write(&e->background, SYSTEM_ROW_SENDER, address_text(address), &sender, sizeof sender);
}

uint64_t sender_hold(struct entities *e, const struct address *address, uint64_t references)
{
    lk_assert(references > 0);

    struct sender sender = sender_read(e, address);
    if (sender.incarnation == 0) sender.incarnation = system_row_new_number(e, SYSTEM_ROW_SENDER);
    sender.references += references;
    sender_write(e, address, sender);
    return sender.incarnation;
}

void sender_release(struct entities *e, const struct address *address, uint64_t incarnation, uint64_t references)
{
    struct sender sender = sender_read(e, address);
    if (sender.incarnation != incarnation) return;

    sender.references -= references;
    sender_write(e, address, sender);
}

void sender_end(struct entities *e, const struct address *address)
{
    struct sender sender = sender_read(e, address);

    /* Forget the incarnation, so that outstanding answers and returns no longer match. Keep the count of waiting
     * messages: they are still delivered, and messages of a new entity at this address must not overtake them. */
    if (sender.references != 0) sender_write(e, address, (struct sender){.waiting = sender.waiting});
}

bool sender_is_present(const struct entities *e, const struct address *address, uint64_t incarnation)
{
    return sender_read(e, address).incarnation == incarnation;
}

void sender_count_waiting(struct entities *e, const struct address *address, int change)
{
    struct sender sender = sender_read(e, address);
    sender.waiting += (uint64_t)change;
    sender_write(e, address, sender);
}

bool sender_has_waiting(const struct entities *e, const struct address *address)
{
    return e->metadata.waiting.count != 0 && sender_read(e, address).waiting != 0;
}

/* Import a sender's row during a move. Its waiting messages were unpacked earlier and counted one by one, so the
 * local count is kept instead of the imported one. */
void sender_unpack(struct entities *e, struct slice key, struct slice record)
{
    struct address address;
    struct sender sender = {0};
    address_set(&address, key);
    memcpy(&sender, record.data, record.size < sizeof sender ? record.size : sizeof sender);

    sender.waiting = sender_read(e, &address).waiting;
    sender_write(e, &address, sender);
}
