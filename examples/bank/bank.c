/* SPDX-License-Identifier: Apache-2.0 */
/* bank.c - a managed state machine with accounts that never go below zero. See docs/managed-machine.md.
 *
 *   open ACCOUNT               a new, empty account                  reply: empty
 *   deposit ACCOUNT N          money from outside                    reply: the new balance
 *   transfer FROM TO N         all of N, or nothing                  reply: the new balance of FROM
 *   balance ACCOUNT            also as a query                       reply: the balance
 *
 * ACCOUNT is a word of up to 31 bytes. N is 1 to 1,000,000,000,000. Compile with -DBANK_VERSION=2 for the next version,
 * in which a transfer may overdraw an account by up to 1,000, and the query `overdrafts` counts such transfers.
 *
 * The map holds numbers as decimal text, such as "-30":
 *   account/ACCOUNT            the balance
 *   overdrafts                 the number of overdrafts in version 2; 0 if absent */
#include <lockstep/state.h>
#include <stdio.h>
#include <stdlib.h>

#ifndef BANK_VERSION
#define BANK_VERSION 1
#endif

#define OVERDRAFT_MAX (BANK_VERSION >= 2 ? 1000 : 0)
#define AMOUNT_MAX    1000000000000
#define BALANCE_MAX   1000000000000000000 /* adding AMOUNT_MAX cannot overflow */

enum { NAME_BYTES_MAX = 31, LINE_BYTES_MAX = 127 };
enum { BAD_REQUEST = 1, NO_SUCH_ACCOUNT, ACCOUNT_EXISTS, LACK_OF_FUNDS, TOO_MUCH }; /* your own error codes */

static struct lockstep_bytes key_of(struct lockstep_state *state, const char *account)
{
    return lockstep_format(state, "account/%s", account);
}

/* Returns the number stored under the key, or 0 if the key does not exist. */
static long long load(struct lockstep_state *state, struct lockstep_bytes key)
{
    struct lockstep_bytes value;
    if (!lockstep_get(state, key, &value)) return 0;

    return atoll(lockstep_string(state, value));
}

static void store(struct lockstep_state *state, struct lockstep_bytes key, long long number)
{
    lockstep_put(state, key, lockstep_format(state, "%lld", number));
}

static int open_account(struct lockstep_state *state, struct lockstep_bytes account)
{
    if (lockstep_get(state, account, NULL)) return lockstep_reject(state, ACCOUNT_EXISTS, "the account exists");

    store(state, account, 0);
    return 0;
}

static int show_balance(struct lockstep_state *state, struct lockstep_bytes account)
{
    struct lockstep_bytes balance;
    if (!lockstep_get(state, account, &balance)) return lockstep_reject(state, NO_SUCH_ACCOUNT, "no such account");

    return lockstep_reply(state, balance);
}

static int add(struct lockstep_state *state, struct lockstep_bytes account, long long amount)
{
    if (!lockstep_get(state, account, NULL)) return lockstep_reject(state, NO_SUCH_ACCOUNT, "no such account");

    long long balance = load(state, account) + amount;
    if (balance < -OVERDRAFT_MAX) return lockstep_reject(state, LACK_OF_FUNDS, "lack of funds");
    if (balance > BALANCE_MAX) return lockstep_reject(state, TOO_MUCH, "more than an account can hold");

    store(state, account, balance);
    return 0;
}

static int deposit(struct lockstep_state *state, struct lockstep_bytes account, long long amount)
{
    int code = add(state, account, amount);
    if (code != 0) return code;

    return show_balance(state, account);
}

static int transfer(struct lockstep_state *state, struct lockstep_bytes from, struct lockstep_bytes to,
                    long long amount)
{
    int code = add(state, from, -amount);
    if (code != 0) return code;

    /* A command is a transaction. If the credit is rejected, lockstep rolls back the debit above. */
    code = add(state, to, amount);
    if (code != 0) return code;

    if (load(state, from) < 0) {
        struct lockstep_bytes overdrafts = lockstep_text("overdrafts");
        store(state, overdrafts, load(state, overdrafts) + 1);
    }
    return show_balance(state, from);
}

static bool read_amount(const char *word, long long *ret)
{
    /* strtoll() alone would also accept a sign and trailing characters. */
    if (strspn(word, "0123456789") != strlen(word)) return false;

    *ret = strtoll(word, NULL, 10);
    return *ret >= 1 && *ret <= AMOUNT_MAX;
}

/* One handler can serve both commands and queries, because lockstep rejects a query that writes to the map. */
static int run(struct lockstep_state *state, struct lockstep_bytes request)
{
    const char *line = lockstep_string(state, request);
    char verb[LINE_BYTES_MAX + 1], a[sizeof verb], b[sizeof verb], c[sizeof verb], more;

    /* The length check keeps sscanf() within its buffers. `more` detects a fifth word. */
    bool is_text = request.count <= LINE_BYTES_MAX && strlen(line) == request.count;
    int words = is_text ? sscanf(line, "%s %s %s %s %c", verb, a, b, c, &more) : 0;
    long long amount;

    if (words == 2 && strcmp(verb, "open") == 0 && strlen(a) <= NAME_BYTES_MAX)
        return open_account(state, key_of(state, a));
    if (words == 3 && strcmp(verb, "deposit") == 0 && read_amount(b, &amount))
        return deposit(state, key_of(state, a), amount);
    if (words == 4 && strcmp(verb, "transfer") == 0 && read_amount(c, &amount))
        return transfer(state, key_of(state, a), key_of(state, b), amount);
    if (words == 2 && strcmp(verb, "balance") == 0) return show_balance(state, key_of(state, a));
    if (words == 1 && strcmp(verb, "overdrafts") == 0 && BANK_VERSION >= 2)
        return lockstep_printf(state, "%lld", load(state, lockstep_text("overdrafts")));

    return lockstep_reject(state, BAD_REQUEST,
                           "open ACCOUNT | deposit ACCOUNT N | transfer FROM TO N | balance ACCOUNT");
}

/* `lockstep machine test` checks this after every command. */
static int invariant(struct lockstep_state *state)
{
    for (struct lockstep_range accounts = {.prefix = lockstep_text("account/")}; lockstep_next(state, &accounts);) {
        if (load(state, accounts.key) < -OVERDRAFT_MAX)
            return lockstep_reject(state, LACK_OF_FUNDS, "an account is overdrawn");
    }
    return 0;
}

/* Called on an upgrade or a rollback, with the other version's map. Both versions use the same format, but version 1
 * must reject a map with an overdrawn account. */
static int convert(struct lockstep_state *state, const char *from_version)
{
    if (strcmp(from_version, "1") != 0 && strcmp(from_version, "2") != 0)
        return lockstep_reject(state, BAD_REQUEST, "its format is unknown");

    return invariant(state);
}

LOCKSTEP_MANAGED("bank", BANK_VERSION >= 2 ? "2" : "1", .apply = run, .query = run, .convert = convert,
                 .invariant = invariant);
