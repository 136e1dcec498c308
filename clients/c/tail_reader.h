/* SPDX-License-Identifier: Apache-2.0 */
/* tail_reader.h - the part of a tail that needs no socket and no clock. The reader takes entries from a node's ring, or
 * from answers to questions about the node's log, checks the entries, and splits them into commands. The owner (tail.c,
 * or the simulator) carries questions and answers.
 * Thread: the owner's. Owns: a buffer and, while attached, the read-only mapping of the ring and the
 * reader's page there.
 *
 *   attached --pull--> entries in the buffer --record--> commands
 *       |  ^
 *       ask  told
 *
 * The reader copies entries from the ring only up to the commit index, and then checks that they were not overwritten
 * during the copy (S1, S3). The header, chain and body of every entry are validated as untrusted input. A command is
 * handed out only from the validated copy, which no other process can change (S5).
 *
 * No gaps, no repetitions: next_index and base advance when an entry is opened, and are kept while detached. After a
 * new attachment, reading continues at next_index, in the ring or in the log. If the log no longer has an entry that
 * held no wanted command, the reader continues by position. */
#ifndef LOCKSTEP_CLIENTS_C_TAIL_READER_H
#define LOCKSTEP_CLIENTS_C_TAIL_READER_H

#include <stdbool.h>

#include "lockstep/client.h"
#include "proto/log/entry.h"
#include "proto/peer/local_packet.h"
#include "storage/shared_ring/ring_reader.h"

struct tail_reader {
    uint64_t from_position;
    struct ring_reader *ring; /* NULL = not attached */
    struct ring_reader_page *page;

    raft_index next_index; /* of the next entry; 0 = unknown */
    bool chained;          /* base describes the entry before next_index */
    struct entry_base base;
    uint64_t ask_number;
    bool lapped; /* the wanted entry has left the ring while the reader was attached */

    uint8_t *buffer;                /* ENTRY_BYTES_MAX bytes */
    size_t buffer_at, buffer_bytes; /* the entries that are not opened yet */
    size_t part_bytes;              /* how much has arrived of an entry that is larger than a packet */
    struct entry_cursor cursor;     /* in the entry that `base` describes */
    uint64_t handed_position;       /* of the last record; 0 = none */

    raft_index commit_index; /* the node's commit index at the last look */
    uint64_t lapped_count, oldest_position;
    int error; /* ECORRUPT, EPROTO, EVERSION or EGONE when the reader has stopped permanently; otherwise 0 */
    char why[LOCKSTEP_TEXT_BYTES_MAX];
};

enum tail_move {
    TAIL_NOTHING, /* there is no new entry now */
    TAIL_MOVED,   /* something has changed: ask for records, then call again */
    TAIL_ASK,     /* send the question *ret_ask to the node, and pass the answer to tail_reader_take_answer() */
    TAIL_STOPPED, /* the reader has stopped permanently; see error and why */
};

int tail_reader_open(struct tail_reader *reader, uint64_t from_position); /* Allocates ENTRY_BYTES_MAX. ENOMEM */
void tail_reader_close(struct tail_reader *reader);

/* Map the memory that the node handed over. May be called again after a detachment. The caller keeps the descriptors.
 * EPROTO, EINVAL: the memory is not this node's ring; EVERSION: another layout; ENOMEM. After an error the
 * reader is not attached. */
int tail_reader_attach(struct tail_reader *reader, const struct local_reply *reply, int ring_fd, int page_fd);

/* Unmap the memory. A question that was asked will not be answered. */
void tail_reader_detach(struct tail_reader *reader);

/* Read entries from the ring. Only while attached, when no question is open and no records are left. */
enum tail_move tail_reader_pull(struct tail_reader *reader, struct local_ask *ret_ask);

/* Pass on the packet that answers the question. */
enum tail_move tail_reader_take_answer(struct tail_reader *reader, const uint8_t *packet, size_t bytes,
                                       struct local_ask *ret_ask);

/* Get the next command. Its payload is valid until the next call on the reader. false = there is none; `error` says
 * whether the reader has stopped. */
bool tail_reader_record(struct tail_reader *reader, struct lockstep_tail_record *ret);

/* Whether more records may be available without a pull. */
bool tail_reader_has_more(const struct tail_reader *reader);

/* Ask the node for a wake-up, then check the ring again (S7). Returns false if there is data, so do not sleep. */
bool tail_reader_sleep(struct tail_reader *reader);
void tail_reader_wake(struct tail_reader *reader); /* also allowed while detached */

#endif
