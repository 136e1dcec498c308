/* SPDX-License-Identifier: Apache-2.0 */
/* accounts.c - the bank of accounts.proto in C. For an overload, a deposit to the account "slow" takes 20 ms
 * until there is an account "calm". */
#include <unistd.h>

#include <lockstep/table.h>

#include "accounts.pb-c.h"

enum { HAS_OWNER_INDEX = 1, STEP_COST = 0 }; /* the tests edit these */
enum { SLOW_DEPOSIT_US = 20000 };

static struct lockstep_bytes accounts_text(ProtobufCBinaryData text)
{
    return (struct lockstep_bytes){text.data, text.len};
}

static bool accounts_text_is(ProtobufCBinaryData text, const char *other)
{
    return text.len == strlen(other) && memcmp(text.data, other, text.len) == 0;
}

static void *accounts_allocate(void *state, size_t bytes)
{
    return lockstep_scratch(state, bytes);
}

static void accounts_free(void *, void *)
{
}

/* The node has validated every request, and the message lasts until the call ends. */
static void *accounts_parse(struct lockstep_state *state, const ProtobufCMessageDescriptor *type,
                            struct lockstep_bytes bytes)
{
    ProtobufCAllocator allocator = {accounts_allocate, accounts_free, state};
    return protobuf_c_message_unpack(type, &allocator, bytes.count, bytes.at);
}

static struct lockstep_bytes accounts_encode(struct lockstep_state *state, const ProtobufCMessage *message)
{
    uint8_t *bytes = lockstep_scratch(state, protobuf_c_message_get_packed_size(message));
    return (struct lockstep_bytes){bytes, protobuf_c_message_pack(message, bytes)};
}

/* --- the table --- */

static void *accounts_decode_row(const struct lockstep_table_spec *, struct lockstep_bytes row)
{
    return bank__v1__account__unpack(nullptr, row.count, row.at);
}

static void accounts_release_row(const struct lockstep_table_spec *, void *account)
{
    bank__v1__account__free_unpacked(account, nullptr);
}

static bool accounts_index_keys(struct lockstep_index_keys *keys, const void *row)
{
    const Bank__V1__Account *account = row;
    struct lockstep_key key = {0};
    if (keys->index->is_unique) lockstep_key_text(&key, accounts_text(account->owner));
    lockstep_key_int(&key, account->cents);

    lockstep_index_add(keys, lockstep_key_bytes(&key));
    return true;
}

static const struct lockstep_index_spec by_cents = {.name = "cents", .keys = accounts_index_keys};
static const struct lockstep_index_spec by_owner = {.name = "owner", .keys = accounts_index_keys, .is_unique = true};
static const struct lockstep_table_spec table = {.name = "account",
                                                 .type = "bank.v1.Account",
                                                 .decode = accounts_decode_row,
                                                 .release = accounts_release_row,
                                                 .indexes = {&by_cents, HAS_OWNER_INDEX ? &by_owner : nullptr}};
static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&table}, .step_cost = STEP_COST};

/* --- the service --- */

static void accounts_store(struct lockstep_state *state, const Bank__V1__Account *account)
{
    lockstep_table_put(state, &table, accounts_text(account->name), accounts_encode(state, &account->base), account);
}

static int accounts_deposit(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    const Bank__V1__Account *request = accounts_parse(state, &bank__v1__account__descriptor, bytes);
    struct lockstep_bytes row;
    if (!lockstep_table_get(state, &table, accounts_text(request->name), &row))
        return lockstep_reject(state, LOCKSTEP_GRPC_NOT_FOUND, "there is no such account");

    if (accounts_text_is(request->name, "slow") && !lockstep_table_get(state, &table, lockstep_text("calm"), nullptr))
        usleep(SLOW_DEPOSIT_US);

    Bank__V1__Account *account = accounts_parse(state, &bank__v1__account__descriptor, row);
    account->cents += request->cents;
    accounts_store(state, account);
    return lockstep_reply(state, accounts_encode(state, &account->base));
}

static int accounts_put(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    const Bank__V1__Accounts *request = accounts_parse(state, &bank__v1__accounts__descriptor, bytes);
    for (size_t i = 0; i < request->n_accounts; i++) accounts_store(state, request->accounts[i]);
    return 0;
}

static int accounts_list(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    const Bank__V1__ListRequest *request = accounts_parse(state, &bank__v1__list_request__descriptor, bytes);
    struct lockstep_scan scan = {.table = &table};
    if (accounts_text_is(request->order, "cents")) scan.index = &by_cents;
    if (accounts_text_is(request->order, "owner")) scan.index = &by_owner;

    const size_t count = lockstep_scan_count(state, &scan);
    Bank__V1__Accounts list = BANK__V1__ACCOUNTS__INIT;
    list.accounts = lockstep_scratch(state, count * sizeof(Bank__V1__Account *));

    while (list.n_accounts < count && lockstep_scan_next(state, &scan))
        list.accounts[list.n_accounts++] = accounts_parse(state, &bank__v1__account__descriptor, scan.row);
    return lockstep_reply(state, accounts_encode(state, &list.base));
}

static const struct lockstep_method methods[] = {
    {.path = "/bank.v1.Bank/Deposit", .kind = LOCKSTEP_METHOD_COMMAND, .handler = accounts_deposit},
    {.path = "/bank.v1.Bank/Put", .kind = LOCKSTEP_METHOD_COMMAND, .handler = accounts_put},
    {.path = "/bank.v1.Bank/List", .kind = LOCKSTEP_METHOD_QUERY, .handler = accounts_list},
};

static const unsigned char descriptors[] = {
#include "descriptors.inc"
};

static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);

LOCKSTEP_MANAGED("accounts", "1", .service = &service, .schema = &schema);
