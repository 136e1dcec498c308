/* SPDX-License-Identifier: Apache-2.0 */
/* credentials.h - a node's certificate, CAs and [access] table, reloaded when their files change.
 * Thread: loop. A node without [tls] has no credentials, so every function accepts NULL. */
#ifndef LOCKSTEP_SERVER_CONFIG_CREDENTIALS_H
#define LOCKSTEP_SERVER_CONFIG_CREDENTIALS_H

#include "server/log/diagnostics.h"
#include "server/api/port/access.h"
#include "server/node/common/telemetry.h"
#include "server/server.h"

struct credentials;

/* Read and check the files. Without [tls], check only the addresses (TL5) and leave *ret alone.
 * options  must outlive the credentials
 * Errors   EINVAL: the configuration is wrong; EIO: the certificates cannot be used now; ENOMEM. `why` gets the
 *          message */
int credentials_open(const struct server_options *options, struct credentials **ret, char *why, size_t why_capacity);
void credentials_close(struct credentials *credentials);

/* The returned pointers stay valid across reloads, until credentials_close(). NULL without [tls]. */
const struct tls_policy *credentials_policy(const struct credentials *credentials);
const struct access *credentials_access(const struct credentials *credentials);

/* Incremented by every successful reload. */
uint64_t credentials_generation(const struct credentials *credentials);

/* For each kind of reload, a warning for node_warn() if the last attempt failed, and otherwise "". */
void credentials_refusals(const struct credentials *credentials, char ret[NODE_RELOADS][NODE_WARNING_BYTES]);

/* Call once per iteration. Reads changed files, and logs the outcome. Returns the time of the next check.
 * forced  read the files now, changed or not */
uint64_t credentials_poll(struct credentials *credentials, struct diagnostics *log, bool forced, uint64_t now_ns);

#endif
