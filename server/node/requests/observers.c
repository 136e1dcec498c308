/* SPDX-License-Identifier: Apache-2.0 */
/* observers.c - observers are processes on this host that follow the committed entries. This file sends them entries
 * that have left the ring, the in-memory tail of the log.
 *
 * A request, or "question", has one of two forms. Either it names a command by position, and a binary search finds
 * the entry that contains the command. Or its position is 0, and it names an entry's index and a byte offset.
 *
 * Thread: loop, except observers_control_work, which reads the log. Owns: the one question that is being answered.
 *
 *   IDLE -> READING [observer_read_begin] -> DONE [observers_control_work] -> IDLE [node_observers_step: answered]
 *
 * - Observers take turns: one request is served at a time, with one packet of at most 64 KiB. The control thread serves
 *   lagging peers first, and interrupts a search after SEARCH_READS_MAX reads. So observers mostly delay each other.
 * - The node keeps no state for an observer: each question says where to begin, even in the middle of a large entry.
 * - The transport disconnects observers that do not read their answers. */
#include <string.h>

#include "server/node/requests/requests.h"

struct node_observers {
    _Atomic int state; /* enum node_load_state */
    /* In state READING, this field and those below belong to the control thread. */
    struct transport_question question;
    /* When the question came, the log on the disk held the entries base + 1 to stored. */
    raft_index base, stored;
    raft_index low, high; /* the entry with the wanted position is one of low to high */
    struct local_answer answer;
    uint32_t ret_bytes;   /* log bytes in the packet so far */
    uint32_t ret_entries; /* number of entries whose last byte is in the answer */
    uint8_t packet[LOCAL_ANSWER_BYTES_MAX];
};

enum { SEARCH_READS_MAX = 4, CAPACITY = LOCAL_ANSWER_BYTES_MAX - LOCAL_ANSWER_BYTES };

static void answer_send(struct requests *requests)
{
    struct node_observers *o = requests->observers;
    lk_assert(o->ret_bytes <= CAPACITY);

    local_answer_write(&o->answer, o->packet);
    requests->counters.observer_entries += o->ret_entries;
    requests->transport->ops->answer(requests->transport, o->question.ticket, o->packet,
                                     LOCAL_ANSWER_BYTES + o->ret_bytes);
}

/* The oldest position that observers can still get while the log on disk is empty: that of the first entry in the
 * ring, or of the next entry to be appended. */
static log_position oldest_of_empty(const struct requests *requests)
{
    struct ring_slot at;
    struct entry_header header;
    if (ring_find(requests->ring, requests->observers->base + 1, &at) == 0 &&
        entry_header_read(ring_at(requests->ring, at.pos), at.bytes, &header) == 0)
        return header.first_position;
    return ring_last(requests->ring).next_position;
}

/* Returns true if the control thread must read the log. Otherwise completes o->answer with an error. With ENOTFOUND,
 * answer.index is the last stored entry, after which the observer continues in the ring. */
static bool needs_log(struct requests *requests)
{
    struct node_observers *o = requests->observers;
    const struct local_ask *ask = &o->question.ask;
    if (o->base < o->stored && ask->index <= o->stored) return true;

    o->answer.error = LOCKSTEP_ENOTFOUND;
    o->answer.index = o->stored;
    if (o->base < o->stored) return false;

    /* The log on disk is empty. Distinguish compacted entries from those that are not stored yet. */
    log_position oldest = oldest_of_empty(requests);
    bool gone = ask->position != 0 ? ask->position < oldest : ask->index <= o->base;
    if (gone) o->answer = (struct local_answer){.number = ask->number, .error = LOCKSTEP_EGONE, .oldest = oldest};
    return false;
}

static void observer_read_begin(struct requests *requests)
{
    struct node_observers *o = requests->observers;
    struct storage_status status;

    /* Dequeue the next request, if there is one. */
    if (!requests->transport->ops->asked(requests->transport, &o->question)) return;

    storage_status_read(requests->storage, &status);
    o->base = status.base;
    o->stored = status.stored;
    o->low = o->base + 1;
    o->high = o->stored;
    o->ret_bytes = o->ret_entries = 0;
    o->answer = (struct local_answer){
        .number = o->question.ask.number, .index = o->question.ask.index, .offset = o->question.ask.offset};

    if (!needs_log(requests)) {
        answer_send(requests);
        node_wake(requests, NODE_LOOP); /* other observers may wait */
        return;
    }

    /* release: pairs with the acquire load in observers_control_work; the question must be visible before the
     * state. */
    atomic_store_explicit(&o->state, NODE_LOAD_READING, memory_order_release);
    node_wake(requests, NODE_CONTROL);
}

void node_observers_step(struct requests *requests)
{
    struct node_observers *o = requests->observers;
    if (requests->transport->ops->asked == NULL) return;

    int state = atomic_load_explicit(&o->state, memory_order_acquire); /* pairs with control's release */
    if (state == NODE_LOAD_DONE) {
        atomic_store_explicit(&o->state, NODE_LOAD_IDLE, memory_order_relaxed);
        answer_send(requests);
    }
    if (state != NODE_LOAD_READING) observer_read_begin(requests);
}

/* --- control's thread ------------------------------------------------------------------------------------------- */

/* Read one entry of the log. False: the answer holds the error. */
static bool observer_read_entry(struct requests *requests, raft_index index, const uint8_t **ret_entry,
                                struct entry_header *ret)
{
    struct node_observers *o = requests->observers;
    if (storage_read(requests->control_reader, index, ret_entry, ret) == 0) return true;

    /* The observer asks again. The entry was compacted just now, memory was short, or the entry is corrupt and will be
     * removed (J7). */
    o->answer.error = LOCKSTEP_EUNAVAILABLE;
    return false;
}

static void say_gone(struct node_observers *o, const struct entry_header *oldest)
{
    o->answer.error = LOCKSTEP_EGONE;
    o->answer.oldest = oldest->first_position;
}

/* Search for the entry that holds the wanted position: the last entry of low..high that does not begin after it. True:
 * the search has ended, with answer.index or answer.error. False: call again to continue. */
static bool observer_search(struct requests *requests)
{
    struct node_observers *o = requests->observers;
    const log_position wanted = o->question.ask.position;
    const uint8_t *entry;
    struct entry_header header;

    for (unsigned reads = 0; reads < SEARCH_READS_MAX; reads++) {
        raft_index middle = o->low + (o->high - o->low + 1) / 2;
        if (!observer_read_entry(requests, middle, &entry, &header)) return true;

        if (header.first_position > wanted && o->low == o->high) { /* even the oldest entry begins after the position */
            say_gone(o, &header);
            return true;
        }
        if (header.first_position > wanted) {
            o->high = middle - 1;
        } else if (o->low < o->high) {
            o->low = middle;
        } else {
            o->answer.index = middle;
            if (entry_base_after(&header).next_position > wanted) return true;
            o->answer.error = LOCKSTEP_ENOTFOUND;
            o->answer.index = o->stored;
            return true;
        }
    }

    return false;
}

/* Fill the packet with entries from answer.index on: as many whole entries as fit, or a part of one entry. */
static void observer_answer(struct requests *requests)
{
    struct node_observers *o = requests->observers;
    const uint8_t *entry;
    struct entry_header header;
    uint8_t *to = o->packet + LOCAL_ANSWER_BYTES;

    if (o->answer.index <= o->base) {
        if (observer_read_entry(requests, o->base + 1, &entry, &header)) say_gone(o, &header);
        return;
    }

    for (raft_index index = o->answer.index; index <= o->stored; index++) {
        uint32_t from = index == o->answer.index ? o->answer.offset : 0;
        uint32_t capacity = CAPACITY - o->ret_bytes;
        if (!observer_read_entry(requests, index, &entry, &header)) break;
        if (from >= header.bytes) {
            o->answer.error = LOCKSTEP_EINVAL;
            break;
        }

        /* An entry is split only if it does not fit into an empty packet. */
        uint32_t bytes = header.bytes - from;
        if (bytes > capacity && o->ret_bytes > 0) break;
        if (bytes > capacity) bytes = capacity;
        memcpy(to + o->ret_bytes, entry + from, bytes);
        o->ret_bytes += bytes;
        if (from + bytes == header.bytes) o->ret_entries++;

        /* The protocol allows either whole entries or one fragment, so nothing may follow even an entry's last
         * fragment. */
        if (from + bytes < header.bytes || from > 0) break;
    }

    if (o->ret_bytes > 0) o->answer.error = 0; /* the observer asks again for what failed after these bytes */
}

static void observers_control_work(struct requests *requests)
{
    struct node_observers *o = requests->observers;
    /* acquire: pairs with observer_read_begin()'s release */
    if (atomic_load_explicit(&o->state, memory_order_acquire) != NODE_LOAD_READING) return;

    /* A request by position has no index until the search has ended. */
    bool is_search_over = o->answer.index != 0 || observer_search(requests);
    if (is_search_over && o->answer.error == 0) observer_answer(requests);
    storage_read_end(requests->control_reader);

    if (!is_search_over) {
        node_wake(requests, NODE_CONTROL); /* continue the search after the thread's other work */
        return;
    }

    /* release: pairs with the acquire load in node_observers_step(); the answer must be visible before the state. */
    atomic_store_explicit(&o->state, NODE_LOAD_DONE, memory_order_release);
    node_wake(requests, NODE_LOOP);
}

const struct requests_module node_observers_module = {NODE_STATE(observers), .control_work = observers_control_work};
