/* SPDX-License-Identifier: Apache-2.0 */
/* status_details.h - the trailer grpc-status-details-bin, which carries the details of a rejection. Pure; any thread. */
#ifndef LOCKSTEP_SERVER_API_GRPC_STATUS_DETAILS_H
#define LOCKSTEP_SERVER_API_GRPC_STATUS_DETAILS_H

#include "lockstep/service.h"
#include "proto/grpc/grpc.h"

/* The largest google.rpc.Status, whose code and the head of whose message take 5 bytes, and the same in base64. */
constexpr size_t STATUS_BYTES_MAX = 5 + GRPC_STATUS_MESSAGE_BYTES_MAX + LOCKSTEP_DETAILS_BYTES_MAX;
constexpr size_t STATUS_DETAILS_BYTES_MAX = (STATUS_BYTES_MAX + 2) / 3 * 4;

/* Return the trailer for a call that ends with this status and message. Its value is in `to`.
 * details  as in struct rejection_body */
struct grpc_pair status_details_write(enum grpc_status status, const char *message, struct lockstep_bytes details,
                                      char to[STATUS_DETAILS_BYTES_MAX]);

#endif
