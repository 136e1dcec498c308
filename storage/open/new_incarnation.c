/* SPDX-License-Identifier: Apache-2.0 */
/* new_incarnation.c - the step of a start that begins a new incarnation of the cluster, with this node as its only
 * voter. storage/directory/incarnation.h computes the configurations, and this file appends them to the log. */
#include <string.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/directory/incarnation.h"
#include "storage/open/opening.h"

/* Append a configuration entry to the ring. opening_relocate() makes the entry durable with the rest of the tail. */
static int configuration_append(struct opening *o, const struct configuration *configuration, raft_term term)
{
    struct storage *s = o->storage;
    struct entry_base last = ring_last(s->ring);
    struct storage_configuration *added = configuration_add(s, last.index + 1);
    uint8_t body[CONFIGURATION_BYTES_MAX], *to = NULL;
    if (added == NULL) return opening_refuse(o, LOCKSTEP_ENOMEM, "out of memory; free some memory");
    added->configuration = *configuration;

    uint32_t bytes = configuration_write(configuration, body);
    struct entry_header header = {.type = ENTRY_CONFIGURATION,
                                  .bytes = ENTRY_HEADER_BYTES + bytes,
                                  .index = last.index + 1,
                                  .term = term,
                                  .time_ns = last.time_ns,
                                  .first_position = last.next_position,
                                  .previous_crc = last.crc};

    int rc = ring_claim(s->ring, header.bytes, &to);
    lk_assert(rc == 0); /* memory_open() made space for it */

    memcpy(to + ENTRY_HEADER_BYTES, body, bytes);
    entry_seal(to, &header);
    ring_publish(s->ring, &header);
    o->recovery.entries_bytes += header.bytes;
    return 0;
}

int incarnation_begin(struct opening *o, uint32_t *run_count)
{
    struct storage *s = o->storage;
    const struct incarnation *incarnation = o->options->new_incarnation;
    struct configuration steps[INCARNATION_STEPS_MAX];

    const struct configuration *newest = &incarnation->bootstrap;
    if (s->configuration_count != 0) newest = &s->configurations[s->configuration_count - 1].configuration;
    uint32_t count = incarnation_steps(incarnation, newest, steps);
    if (count == 0)
        return opening_refuse(o, LOCKSTEP_EFULL,
                              "the cluster has %d voters: there is no capacity to add this node as a voter",
                              RAFT_MEMBERS_MAX);

    struct entry_base last = ring_last(s->ring);
    s->runs[(*run_count)++] = (struct storage_term_run){.first_index = last.index + 1, .term = last.term + 1};
    for (uint32_t i = 0; i < count; i++) {
        int rc = configuration_append(o, &steps[i], last.term + 1);
        if (rc != 0) return rc;
    }

    /* This node is now the only voter, so the whole log is committed. */
    o->recovery.hard_state = (struct storage_hard_state){.term = last.term + 1, .vote = o->options->member_id};
    o->recovery.commit = last.index + count;
    return 0;
}
