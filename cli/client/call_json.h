/* SPDX-License-Identifier: Apache-2.0 */
/* call_json.h - shows the messages of a state machine's service as JSON, by the descriptors that a node gives
 * through gRPC's reflection. Thread: main. Owns: a transcoder's process, which ends with this program. */
#ifndef LOCKSTEP_CLI_CLIENT_CALL_JSON_H
#define LOCKSTEP_CLI_CLIENT_CALL_JSON_H

#include "base/slice.h"
#include "cli/common/cli.h"

enum call_part { CALL_REQUEST, CALL_RESPONSE, CALL_PARTS };

/* Convert a request or response of the method `path`, such as "/bank.v1.Bank/Deposit", to JSON. The result is valid
 * until the next call for the same part. Returns the message unchanged if its descriptor is unavailable or
 * conversion fails. May block to fetch descriptors from the node in --to. */
struct slice call_json(const struct cli *cli, const char *path, enum call_part part, struct slice message);

/* Announce a later call of call_json(), as json_process_prefetch() does. May block in the same way. */
void call_json_prefetch(const struct cli *cli, const char *path, enum call_part part, struct slice message);

#endif
