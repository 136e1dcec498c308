/* SPDX-License-Identifier: Apache-2.0 */
/* key_alerts.h - tells the node which client last had trouble with its idempotency keys, for `lockstep status`.
 * The state machine thread writes to the board, and the loop reads. No replicated state depends on this. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_KEY_ALERTS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_KEY_ALERTS_H

#include <stdatomic.h>
#include <stdint.h>

#include "proto/log/entry.h"
#include "statemachine/runner/sessions/keys.h"

struct key_alerts {
    struct key_alert_words {
        _Atomic uint64_t time_ns;
        _Atomic uint64_t client[COMMAND_CLIENT_BYTES_MAX / sizeof(uint64_t)];
    } of[KEY_ADMITTED]; /* by the other verdicts */
};

struct key_alert {
    uint64_t time_ns;                      /* log time; 0 = there is no alert */
    char client[COMMAND_CLIENT_BYTES_MAX]; /* printable; "" = no name */
};

/* The verdict must not be KEY_ADMITTED. client: the name as in a command. */
void key_alerts_raise(struct key_alerts *alerts, enum key_verdict verdict, const char *client, uint64_t time_ns);
void key_alerts_clear(struct key_alerts *alerts);

/* While the clients change, a result can mix two names. */
struct key_alert key_alerts_read(const struct key_alerts *alerts, enum key_verdict verdict);

#endif
