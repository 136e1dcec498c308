/* SPDX-License-Identifier: Apache-2.0 */
/* keys.c - the node's part of idempotency keys: the time that clients date them by, and their alerts.
 * The keys themselves are in statemachine/runner/sessions/keys.c. Thread: loop. Owns: nothing. */
#include <stdio.h>
#include <sys/param.h>

#include "base/text.h"
#include "base/units.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/requests/requests.h"

#define KEYS_ALERT_NS NS_PER_MINUTE /* how long an alert lasts after its last cause */

/* A client whose date is further off is told the time. A retry is late without any fault of its clock. */
enum { KEYS_TOLERATED_AHEAD_MS = 1000, KEYS_TOLERATED_BEHIND_MS = 10000 };

uint64_t node_keys_retention_ns(const struct requests *requests)
{
    const struct configuration *c = &node_configuration_committed_or_joined(&requests->replication)->configuration;
    return MAX(c->key_retention_s * NS_PER_SECOND, c->session_expiry_ms * NS_PER_MS);
}

static bool keys_date_is_right(uint64_t date_ms, uint64_t time_ms)
{
    return date_ms <= time_ms + KEYS_TOLERATED_AHEAD_MS && time_ms <= date_ms + KEYS_TOLERATED_BEHIND_MS;
}

uint64_t node_keys_time_ms(const struct requests *requests, uint64_t date_ms, bool always)
{
    if (!node_is_operational(requests)) return 0;

    /* After a command, the last entry is recent enough, and no clock has to be read. */
    const uint64_t logged_ms = ring_last(requests->ring).time_ns / NS_PER_MS;
    if (!always && keys_date_is_right(date_ms, logged_ms)) return 0;

    /* This node's clock alone may be wrong, and is never passed on. */
    const struct majority_time time = node_majority_time(&requests->replication);
    if (!always && !time.is_known) return 0;

    const uint64_t time_ms = MAX(logged_ms, time.reached_ns / NS_PER_MS);
    return always || !keys_date_is_right(date_ms, time_ms) ? time_ms : 0;
}

struct keys_culprit {
    bool exists;
    char text[COMMAND_CLIENT_BYTES_MAX + 16];
};

/* The client that has recently had this verdict. */
static struct keys_culprit keys_culprit_of(const struct requests *requests, enum key_verdict verdict)
{
    const struct key_alert alert = key_alerts_read(&requests->machine->child->channel.board->key_alerts, verdict);
    struct keys_culprit culprit = {.text = "a client without a name"};

    /* An alert from before a rewind is in the future. */
    culprit.exists = alert.time_ns != 0 && alert.time_ns <= node_proposals_log_ns(requests) &&
                     node_proposals_age_ns(requests, alert.time_ns) < KEYS_ALERT_NS;
    if (alert.client[0] != 0) snprintf(culprit.text, sizeof culprit.text, "the client %s", alert.client);
    return culprit;
}

static void keys_status(const struct requests *requests, struct node_status *ret)
{
    if (!node_is_operational(requests) || !raft_is_leader(requests->raft)) return;

    const struct configuration *c = &node_configuration_committed_or_joined(&requests->replication)->configuration;
    const struct text_bytes retention = text_write_duration(node_keys_retention_ns(requests));
    if (configuration_can_record_key_retention(c) && c->key_retention_s <= KEY_RETENTION_S_INHERITED)
        node_warn(ret, PROBLEM_KEY_RETENTION_INHERITED, "idempotency keys are guaranteed for only %s", retention.text);

    if (requests->machine->child == NULL || !child_runs(requests->machine->child)) return;
    const struct keys_culprit near = keys_culprit_of(requests, KEY_SHARE_NEAR);
    const struct keys_culprit used = keys_culprit_of(requests, KEY_SHARE_USED);
    const struct keys_culprit late = keys_culprit_of(requests, KEY_TOO_OLD);

    if (used.exists && c->key_retention_s == 0)
        node_warn_advising(ret, PROBLEM_KEYS_REJECTED, "run `lockstep cluster finalize-upgrade`",
                           "the table of idempotency keys is full");
    else if (used.exists)
        node_warn(ret, PROBLEM_KEYS_REJECTED, "%s has used its share of idempotency keys, which are kept for %s",
                  used.text, retention.text);
    else if (late.exists)
        node_warn_advising(ret, PROBLEM_KEYS_REJECTED, "check that client's clock",
                           "%s has sent an idempotency key whose date is too old", late.text);

    if (near.exists && !used.exists)
        node_warn(ret, PROBLEM_KEY_SHARE_NEAR,
                  "%s has used half of its share of idempotency keys, which are kept for %s", near.text,
                  retention.text);
}

const struct requests_module node_keys_module = {.status = keys_status};
