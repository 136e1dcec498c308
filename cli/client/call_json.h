/* SPDX-License-Identifier: Apache-2.0 */
/* call_json.h - shows the messages of a machine's service as JSON, by the descriptors that a node gives through gRPC's reflection.
 * Thread: main. Owns: a transcoder's process, which ends with this program. */
#ifndef LOCKSTEP_CLI_CLIENT_CALL_JSON_H
#define LOCKSTEP_CLI_CLIENT_CALL_JSON_H

#include "base/word.h"
#include "cli/common/cli.h"

enum call_part { CALL_REQUEST, CALL_RESPONSE, CALL_PARTS };

/* Returns the JSON, which is valid until the next call for the same part; or the message itself, if the node does not describe the
 * method to this client, or the message does not fit. May ask the node of --to, and wait. path  "/bank.v1.Bank/Deposit" */
struct word call_json(const struct cli *cli, const char *path, enum call_part part, struct word message);

#endif
