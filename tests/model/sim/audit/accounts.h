/* SPDX-License-Identifier: Apache-2.0 */
/* accounts.h - the values that tests/model/sim/audit/transfers.c must know of the tellers in accounts.c. */
#ifndef LOCKSTEP_TESTS_MODEL_SIM_AUDIT_ACCOUNTS_H
#define LOCKSTEP_TESTS_MODEL_SIM_AUDIT_ACCOUNTS_H

#include <inttypes.h>

/* What a teller's last turn has done with a reply. A restart leaves the empty record. */
enum teller_step { TELLER_RESTARTED, TELLER_DEFERRED, TELLER_ANSWERED, TELLER_REFUSED };

/* The codes of a teller's rejections: the transfer has not begun; the money has come back. */
enum { TELLER_CLOSED = 3, TELLER_RETURNED = 4 };
#define TELLER_WHY_RETURNED "the money of ticket %" PRIu64 " is back"

#endif
