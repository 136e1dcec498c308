/* SPDX-License-Identifier: Apache-2.0 */
/* rejection.h - decodes the number with which a method of a service rejects a call.
 * The status and the author's code share one number, so both are kept for a repeated idempotency key. */
#ifndef LOCKSTEP_STATEMACHINE_REJECTION_H
#define LOCKSTEP_STATEMACHINE_REJECTION_H

#include "lockstep/service.h"

struct rejection {
    int32_t status;
    bool has_code;
    uint16_t code;
};

/* Undo lockstep_status_with_code(). Any other number becomes the status, even if gRPC has no such status. */
static inline struct rejection rejection_of(int32_t number)
{
    const uint8_t status = (uint8_t)number;
    const uint16_t code = (uint16_t)(number >> 8);
    const bool is_status = status > 0 && status <= LOCKSTEP_GRPC_UNAUTHENTICATED;

    if (is_status && number == lockstep_status_with_code((enum lockstep_grpc_status)status, code))
        return (struct rejection){.status = status, .has_code = true, .code = code};
    return (struct rejection){.status = number};
}

#endif
