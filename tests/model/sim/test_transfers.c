/* SPDX-License-Identifier: Apache-2.0 */
/* The model of the tellers (audit/transfers.c) must raise no false alarm after the log has lost its end. */
#include <stdio.h>

#include "tests/model/sim/audit/accounts.h"
#include "tests/model/sim/audit/audit.h"
#include "tests/support/unit.h"

static struct audit_run run;
static struct world world = {.audit = &run};
static struct member member = {.world = &world};

/* Report the event of a teller whose turn has deferred a reply, in a tick that also runs a backfill. */
static void report_deferred_reply(log_position position, unsigned turn)
{
    struct audit audit = {.m = &member, .command = {.kind = AUDIT_TICK, .position = position, .has_backfill = true}};
    char line[96];

    snprintf(line, sizeof line, "{\"turns\":%u,\"step\":%d,\"reply\":%u}", turn, TELLER_DEFERRED, turn);
    transfers_event(&audit, "teller/0", line);
}

TEST(turn_that_a_recovery_has_taken_back_can_happen_again)
{
    report_deferred_reply(10, 1);
    report_deferred_reply(20, 2);
    transfers_forget_from(&world, 20);

    report_deferred_reply(20, 1); /* the backfill repeats the record of the turn that was kept */
    ck_assert_uint_eq(run.transfers.count, 1);

    report_deferred_reply(21, 2);
    ck_assert_uint_eq(run.transfers.count, 2);
    transfers_close(&world);
}
