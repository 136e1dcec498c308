/* SPDX-License-Identifier: Apache-2.0 */
/* digests.h - O10: the digests of the settings that must be equal on all nodes. Thread: loop. */
#ifndef LOCKSTEP_SERVER_DIGESTS_H
#define LOCKSTEP_SERVER_DIGESTS_H

#include "server/credentials.h"
#include "server/node/common/telemetry.h"

/* Digest the values that are in force, so that order, comments, units and a value's origin do not count.
 * credentials  NULL = the node has no [tls]. O(size of [access]). */
struct setting_digests digests_compute(const struct server_options *options, const struct credentials *credentials);

#endif
