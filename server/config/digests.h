/* SPDX-License-Identifier: Apache-2.0 */
/* digests.h - digests of the settings that must be equal on all nodes, to detect drift. Thread: loop. */
#ifndef LOCKSTEP_SERVER_CONFIG_DIGESTS_H
#define LOCKSTEP_SERVER_CONFIG_DIGESTS_H

#include "server/config/credentials.h"
#include "server/node/common/telemetry.h"

/* Digest the effective values, so that order, comments, units and a value's origin do not count.
 * credentials  NULL = the node has no [tls]. O(size of [access]). */
struct setting_digests digests_compute(const struct server_options *options, const struct credentials *credentials);

#endif
