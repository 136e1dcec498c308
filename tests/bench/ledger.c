/* SPDX-License-Identifier: Apache-2.0 */
/* ledger.c - a double-entry ledger, as an example of a state that grows with every command. The benchmark `state`
 * builds it with each release that it compares.
 *
 * A transfer adds three keys: its own, and one in the history of each account. It also updates both accounts, of which
 * there are few. No command reads keys in order. */
#include <inttypes.h>
#include <string.h>

#include "lockstep/state.h"
#include "tests/bench/ledger.h"

enum { REJECT_MALFORMED = 1, REJECT_DUPLICATE = 2, REJECT_OVERFLOW = 3 };

enum { TRANSFER_KEYS = 5, PREFETCHED_TRANSFERS = 3 };

/* The first byte of a key. */
enum { TABLE_ACCOUNTS = 'a', TABLE_CREDITS = 'c', TABLE_DEBITS = 'd', TABLE_TRANSFERS = 't' };

struct ledger_key {
    uint8_t bytes[1 + 2 * sizeof(uint64_t)];
};

struct ledger_account {
    uint64_t totals[LEDGER_SIDES];
    uint8_t details[112];
};

#define BYTES_OF(object) ((struct lockstep_bytes){&(object), sizeof(object)})

static struct ledger_key ledger_key_of(uint8_t table, uint64_t first, uint64_t second)
{
    struct ledger_key key = {{table}};
    memcpy(key.bytes + 1, &first, sizeof first);
    memcpy(key.bytes + 1 + sizeof first, &second, sizeof second);
    return key;
}

/* Add one side of a transfer to its account, which is created on first use, and to that account's history. */
static int ledger_post(struct lockstep_state *state, const struct ledger_transfer *transfer, enum ledger_side side)
{
    const struct ledger_key key = ledger_key_of(TABLE_ACCOUNTS, transfer->accounts[side], 0);
    struct ledger_account account = {0};
    struct lockstep_bytes stored;
    if (lockstep_get(state, BYTES_OF(key), &stored)) memcpy(&account, stored.at, sizeof account);

    if (__builtin_add_overflow(account.totals[side], transfer->amount, &account.totals[side]))
        return lockstep_reject(state, REJECT_OVERFLOW, "the total of an account would overflow");
    lockstep_put(state, BYTES_OF(key), BYTES_OF(account));

    const uint8_t history = side == LEDGER_DEBIT ? TABLE_DEBITS : TABLE_CREDITS;
    const struct ledger_key history_key = ledger_key_of(history, transfer->accounts[side], transfer->id);
    lockstep_put(state, BYTES_OF(history_key), lockstep_text(""));
    return 0;
}

static int ledger_book(struct lockstep_state *state, const struct ledger_transfer *transfer)
{
    const struct ledger_key key = ledger_key_of(TABLE_TRANSFERS, transfer->id, 0);
    if (lockstep_get(state, BYTES_OF(key), NULL))
        return lockstep_reject(state, REJECT_DUPLICATE, "a transfer with this id exists");
    lockstep_put(state, BYTES_OF(key), BYTES_OF(*transfer));

    const int code = ledger_post(state, transfer, LEDGER_DEBIT);
    return code != 0 ? code : ledger_post(state, transfer, LEDGER_CREDIT);
}

#ifdef LOCKSTEP_PREFETCH_KEYS_MAX
/* Name the keys of the first transfers of a command's remainder, in the order in which ledger_book() uses them. */
static void ledger_prefetch(struct lockstep_state *state, const uint8_t *from, size_t bytes)
{
    struct ledger_key keys[PREFETCHED_TRANSFERS * TRANSFER_KEYS];
    size_t count = 0;

    for (size_t i = 0; i < PREFETCHED_TRANSFERS && i < bytes / sizeof(struct ledger_transfer); i++) {
        struct ledger_transfer transfer;
        memcpy(&transfer, from + i * sizeof transfer, sizeof transfer);

        keys[count++] = ledger_key_of(TABLE_TRANSFERS, transfer.id, 0);
        keys[count++] = ledger_key_of(TABLE_ACCOUNTS, transfer.accounts[LEDGER_DEBIT], 0);
        keys[count++] = ledger_key_of(TABLE_DEBITS, transfer.accounts[LEDGER_DEBIT], transfer.id);
        keys[count++] = ledger_key_of(TABLE_ACCOUNTS, transfer.accounts[LEDGER_CREDIT], 0);
        keys[count++] = ledger_key_of(TABLE_CREDITS, transfer.accounts[LEDGER_CREDIT], transfer.id);
    }

    struct lockstep_bytes names[PREFETCHED_TRANSFERS * TRANSFER_KEYS];
    for (size_t i = 0; i < count; i++) names[i] = BYTES_OF(keys[i]);
    lockstep_prefetch_keys(state, names, count);
}
#else
#define ledger_prefetch(state, from, bytes) ((void)0) /* version 0.5 cannot prefetch within a command */
#endif

static int ledger_book_all(struct lockstep_state *state, struct lockstep_bytes command)
{
    struct ledger_transfer transfer;
    if (command.count % sizeof transfer != 0)
        return lockstep_reject(state, REJECT_MALFORMED, "a command is an array of transfers");

    int code = 0;
    for (size_t at = 0; code == 0 && at < command.count; at += sizeof transfer) {
        const uint8_t *from = (const uint8_t *)command.at + at;
        if (at % (PREFETCHED_TRANSFERS * sizeof transfer) == 0) ledger_prefetch(state, from, command.count - at);

        memcpy(&transfer, from, sizeof transfer);
        code = ledger_book(state, &transfer);
    }
    return code;
}

/* Every query counts the transfers, which needs the keys in order. */
static int ledger_count(struct lockstep_state *state, struct lockstep_bytes query)
{
    const uint8_t table = TABLE_TRANSFERS;
    const struct lockstep_range transfers = {.prefix = BYTES_OF(table)};
    (void)query;

    return lockstep_printf(state, "%" PRIu64, lockstep_count(state, &transfers));
}

LOCKSTEP_MANAGED("ledger", "1", .apply = ledger_book_all, .query = ledger_count, .queries_ignore_time = true);
