/* SPDX-License-Identifier: Apache-2.0 */
/* reports.c - a bank for test_readers.py, whose balances always add up to zero. It has no line for long queries except
 * where a query does not scan the map.
 *   Commands  open COUNT · move FROM TO CENTS · fork (a process that outlasts the test)
 *   Queries   audit [ANY] (the sum, the number of accounts, and the number of moves) · moves · block (for 300 ms,
 *             without polling) · wait (until the client leaves) · crash and hang (both after polling for a while) ·
 *             trap · trusting and patient (they count the accounts, and crash or hang if the loop ends early) */
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "lockstep/state.h"

#ifndef VERSION
#define VERSION "1"
#endif

/* The padding makes the memtable fill up, so that there are flushes and compactions. */
struct account {
    long cents;
    char padding[500];
};

static long account_add(struct lockstep_state *state, struct lockstep_bytes key, long cents)
{
    struct account account = {0};
    struct lockstep_bytes value;
    if (lockstep_get(state, key, &value)) memcpy(&account, value.at, sizeof account);
    if (cents == 0) return account.cents;

    account.cents += cents;
    lockstep_put(state, key, (struct lockstep_bytes){&account, sizeof account});
    return account.cents;
}

static int bank_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *line = lockstep_string(state, command);
    long from, to, cents, count;

    if (sscanf(line, "open %9ld", &count) == 1) {
        for (long i = 0; i < count; i++)
            lockstep_put(state, lockstep_format(state, "account/%ld", i),
                         (struct lockstep_bytes){&(struct account){0}, sizeof(struct account)});
        return 0;
    }

    if (sscanf(line, "move %9ld %9ld %9ld", &from, &to, &cents) == 3) {
        account_add(state, lockstep_format(state, "account/%ld", from), -cents);
        account_add(state, lockstep_format(state, "account/%ld", to), cents);
        return lockstep_printf(state, "%ld", account_add(state, lockstep_text("moves"), 1));
    }

    if (strcmp(line, "fork") != 0) return lockstep_reject(state, 1, "no such command");
    if (fork() != 0) return 0;

    /* A failed test may kill the node first, and must not leave this process behind forever. */
    sleep(600);
    _exit(0);
}

static void bank_sleep(long ms)
{
    nanosleep(&(struct timespec){.tv_nsec = ms * 1000000}, NULL);
}

/* The pauses make this a long query on every host. */
static int bank_audit(struct lockstep_state *state)
{
    long sum = 0, count = 0;
    for (struct lockstep_range all = {.prefix = lockstep_text("account/")}; lockstep_next(state, &all); count++) {
        struct account account;
        memcpy(&account, all.value.at, sizeof account);
        sum += account.cents;
        if (count % 100 == 0) bank_sleep(1);
    }
    return lockstep_printf(state, "%ld %ld %ld", sum, count, account_add(state, lockstep_text("moves"), 0));
}

static int bank_count(struct lockstep_state *state, bool is_patient)
{
    struct lockstep_range all = {.prefix = lockstep_text("account/")};
    const size_t count = lockstep_count(state, &all);

    for (size_t seen = 0; seen < count;) {
        const bool has_row = lockstep_next(state, &all);
        if (!has_row && !is_patient) __builtin_trap();

        seen += has_row;
        if (seen % 100 == 0) bank_sleep(1);
    }
    return lockstep_printf(state, "%zu", count);
}

static int bank_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    const char *word = lockstep_string(state, query);
    if (strncmp(word, "audit", strlen("audit")) == 0) return bank_audit(state);
    if (strcmp(word, "trusting") == 0 || strcmp(word, "patient") == 0) return bank_count(state, word[0] == 'p');
    if (strcmp(word, "trap") == 0) __builtin_trap();
    if (strcmp(word, "moves") == 0) return lockstep_printf(state, "%ld", account_add(state, query, 0));

    if (strcmp(word, "block") == 0) {
        lockstep_name_call(state, "block");
        bank_sleep(300);
        return 0;
    }

    for (long ms = 0; ms < 200 || strcmp(word, "wait") == 0; ms++) {
        if (lockstep_should_return(state)) return 0;
        bank_sleep(1);
    }

    if (strcmp(word, "crash") == 0) __builtin_trap();
    for (;;) bank_sleep(100);
}

LOCKSTEP_MANAGED("reports", VERSION, .apply = bank_apply, .query = bank_query);
