/* SPDX-License-Identifier: Apache-2.0 */
/* verification.h - N5: a snapshot that this node has written comes into force only when it is known to be good.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_VERIFICATION_H
#define LOCKSTEP_SERVER_NODE_VERIFICATION_H

#include "server/node/apply/children.h"

enum verification_state { SNAPSHOT_REJECTED, SNAPSHOT_WRITTEN, SNAPSHOT_VERIFYING, SNAPSHOT_VERIFIED };

/* The snapshot that a member has written last, as a part of a report. */
struct snapshot_report {
    raft_index index;
    uint64_t bytes;
    uint32_t checksum;
    uint32_t state;       /* enum verification_state */
    uint64_t content_crc; /* before compression, which may differ between builds */
};

const struct snapshot_report *node_verification_report(const struct apply *apply);
/* The machine has ended a snapshot for the disk. was_paused: it applied no command while it wrote the snapshot. */
void node_verification_expect(struct apply *apply, const struct child *writer, bool is_whole, bool was_paused);
/* Whether that snapshot is about to come into force, so that a machine should rather start from it a moment later. */
bool node_verification_is_awaited(const struct apply *apply);
/* Whether the machine must apply no command while it writes its next snapshot. */
bool node_verification_needs_pause(const struct apply *apply);
/* What has turned out wrong: the snapshots that the active version writes beside commands, or even those with a pause. */
enum snapshot_flaw { FLAW_NONE, FLAW_NOT_FROZEN, FLAW_LOSES_STATE } node_snapshot_flaw(const struct apply *apply);

#endif
