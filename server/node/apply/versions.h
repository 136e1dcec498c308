/* SPDX-License-Identifier: Apache-2.0 */
/* versions.h - the files of the machine's versions at this node. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_VERSIONS_H
#define LOCKSTEP_SERVER_NODE_VERSIONS_H

#include "server/node/apply/layer.h"
#include "server/node/replication/fetch.h"

/* Store the configured file, before the node is operational. Blocks. Returns 0, or an error of the disk with `why`. */
int node_versions_start(struct apply *apply, char *why, size_t why_capacity);

const struct version_list *node_versions_stored(const struct apply *apply);
bool node_version_is_stored(const struct apply *apply, const struct version_id *id);
/* The file that runs for this version. U7: the configured file substitutes for the version that the operator has named,
 * if both have the same text. restore() learns the format of a snapshot from that text. */
const struct version_id *node_version_file(const struct apply *apply, const struct machine_version *version);
/* U5: get a file from the other members. Call this in every turn from since_ns on, while the result is EUNAVAILABLE.
 * Returns 0: the file is stored; or an error, with the next step in `why`. */
int node_version_want(struct apply *apply, const struct version_id *id, uint64_t since_ns,
                      char why[NODE_WHY_BYTES_MAX]);
/* The file that runs for this version is corrupt or gone. */
void node_version_lost(struct apply *apply, const struct machine_version *version);

void node_version_store_request(struct apply *apply, const struct node_machine_request *request,
                                struct node_machine_result *ret);
/* See fetch_take. */
int node_version_chunk(struct apply *apply, const struct fetch_chunk *chunk);
/* U2: an upgrade is under way, so no file counts as unused. */
void node_versions_keep(struct apply *apply);

#endif
