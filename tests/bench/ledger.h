/* SPDX-License-Identifier: Apache-2.0 */
/* ledger.h - the commands that load.c sends to ledger.c: an array of transfers, in the host's byte order. */
#ifndef LOCKSTEP_TESTS_BENCH_LEDGER_H
#define LOCKSTEP_TESTS_BENCH_LEDGER_H

#include <stdint.h>

enum ledger_side { LEDGER_DEBIT, LEDGER_CREDIT, LEDGER_SIDES };

struct ledger_transfer {
    uint64_t id; /* big-endian, so that the keys of later transfers sort later */
    uint64_t accounts[LEDGER_SIDES];
    uint64_t amount;
    uint8_t details[96]; /* stands for references, a currency and a time */
};

#endif
