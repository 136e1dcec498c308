/* SPDX-License-Identifier: Apache-2.0 */
/* supervision.c - restarts or stops an entity after a fault, and lets a stopped entity continue.
 *
 * A fault is a turn whose handler returned an invalid code or misused the API. The turn's changes are already
 * discarded when this file runs. The type's on_fault then decides: RESUME leaves the entity as it was, RESTART
 * resets it, and STOP makes it reject messages until it is resumed. ESCALATE stops it and notifies its supervisor,
 * which is the entity of the supervising type with the same key. */
#include <stdio.h>

#include "extensions/entities/runtime/actors/actors.h"

/* Reset an entity to an empty record in its first phase. Its pending replies fail, and answers to its earlier jobs
 * no longer reach it. */
static void supervision_restart(struct entities *e, const struct address *address, const struct slot *slot)
{
    struct record_capacity record;
    sender_end(e, address);
    replies_end(e, address);
    entity_load(e, slot->type, NULL, &record);
    entity_store(e, address, slot, (struct row){.due_ns = entity_timer_ns(e, slot->type, 0)}, &record);
}

void supervision_end(struct entities *e, const struct address *address, const struct slot *slot, uint8_t phase,
                     const void *record)
{
    sender_end(e, address);
    replies_end(e, address);
    entity_remove(e, address, slot, phase, record);
}

/* Mark an entity as stopped. If the fault came at its first message, the entity is created in the stopped state.
 * Otherwise the next message would create it, and run as if the failed one had never been sent. */
static void supervision_stop(struct entities *e, const struct address *address, const struct slot *slot)
{
    struct row head = slot->row != NULL ? *slot->row : (struct row){.due_ns = entity_timer_ns(e, slot->type, 0)};
    struct record_capacity record;

    head.condition = CONDITION_STOPPED;
    entity_load(e, slot->type, slot->row, &record);
    entity_store(e, address, slot, head, &record);
}

/* Send the supervisor a .fault message with the name of the failed message and the reason. */
static void supervision_escalate(struct entities *e, const struct envelope *failed, const char *supervisor)
{
    struct envelope envelope = {.kind = LOCKSTEP_FAULT, .layout = &layout_of_fault, .from = failed->to};
    struct lockstep_fault fault = {"", ""};
    strcpy(fault.message, failed->layout->name);
    strcpy(fault.why, e->why);

    size_t posted = e->run_queue->count;
    if (address_make(e, slice_of(supervisor), address_key(&failed->to), &envelope.to) == 0)
        (void)run_queue_post(e, &envelope, &fault);
    run_queue_commit(e, posted, false);
}

/* Count the fault, and log at most one per type every 10 seconds. */
static void supervision_report(struct entities *e, struct type *type, const struct envelope *failed)
{
    char line[2 * WHY_BYTES], address[WHY_BYTES];
    if (e->is_dry_run) return;

    type->faults++;
    if (e->time_ns < type->quiet_until_ns) return;
    type->quiet_until_ns = e->time_ns + LOCKSTEP_SECONDS(10);

    reason_format(address, "%.*s", SLICE_SHOWN(address_text(&failed->to)));
    snprintf(line, sizeof line, "fault of %.60s at %s: %s", address, failed->layout->name, e->why);
    e->host->log(e->host->context, line);
}

void supervision_fault(struct entities *e, const struct envelope *envelope, const struct slot *slot)
{
    struct type *type = &e->types[slot->type];
    uint32_t strategy = type->behaviour->on_fault;
    supervision_report(e, type, envelope);

    if (strategy == LOCKSTEP_RESTART && slot->row != NULL) supervision_restart(e, &envelope->to, slot);
    if (strategy == LOCKSTEP_STOP || strategy == LOCKSTEP_ESCALATE) supervision_stop(e, &envelope->to, slot);
    if (strategy == LOCKSTEP_ESCALATE) supervision_escalate(e, envelope, type->behaviour->supervisor);
}

int32_t supervision_control(struct entities *e, const struct envelope *envelope, const struct slot *slot,
                            uint32_t *ret_phase)
{
    struct record_capacity record;
    if (slot->row == NULL) return REFUSE(e, LOCKSTEP_ABSENT, "it does not exist");
    struct row head = *slot->row;
    if (head.condition == CONDITION_RUNNING)
        return REFUSE(e, LOCKSTEP_NO_RULE, "it is not stopped, so only its own rules can change it");

    *ret_phase = envelope->layout == &layout_of_restart ? 0 : head.phase;
    entity_load(e, slot->type, slot->row, &record);

    if (envelope->layout == &layout_of_restart) {
        supervision_restart(e, &envelope->to, slot);
    } else if (envelope->layout == &layout_of_end) {
        supervision_end(e, &envelope->to, slot, head.phase, &record);
    } else {
        /* A timer that came due while the entity was stopped fires at the next tick. */
        if (head.condition == CONDITION_OVERDUE) head.due_ns = e->time_ns + 1;
        head.condition = CONDITION_RUNNING;
        entity_store(e, &envelope->to, slot, head, &record);
    }

    return 0;
}
