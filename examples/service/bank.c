/* SPDX-License-Identifier: Apache-2.0 */
/* bank.c - a replicated state machine with accounts. Every node serves bank.proto as gRPC, and as JSON over HTTP.
 *
 * lockstep keeps the whole state in an ordered map. This machine has a single kind of keys:
 *   account/OWNER    the balance in cents, as text
 * Every replica must compute the same. So use only the arguments and the map: no static variables, clocks or files. */
#include <inttypes.h>
#include <stdlib.h>

#include <lockstep/service.h>

#include "bank.pb-c.h" /* `lockstep machine build` generates this file and descriptors.inc from bank.proto */

/* --- messages --- */

/* Millions of tiny fields could make protobuf-c take any memory and time, so a decoded message has a limit. */
enum { MESSAGE_MEMORY_BYTES_MAX = 128 << 20 };

struct message_memory {
    struct lockstep_state *state;
    size_t bytes;
};

static void *message_allocate(void *context, size_t bytes)
{
    struct message_memory *memory = context;
    memory->bytes += bytes;
    return memory->bytes <= MESSAGE_MEMORY_BYTES_MAX ? lockstep_scratch(memory->state, bytes) : NULL;
}

static void message_free(void *context, void *memory)
{
    (void)context, (void)memory; /* lockstep frees scratch memory when the call returns */
}

/* NULL = the bytes are no such message. A string may contain zeros, so it is decoded like bytes, into `data` and `len`. */
static void *message_decode(struct lockstep_state *state, const ProtobufCMessageDescriptor *type,
                            struct lockstep_bytes bytes)
{
    ProtobufCAllocator allocator = {message_allocate, message_free, &(struct message_memory){state, 0}};
    return protobuf_c_message_unpack(type, &allocator, bytes.count, bytes.at);
}

static struct lockstep_bytes message_encode(struct lockstep_state *state, const ProtobufCMessage *message)
{
    uint8_t *bytes = lockstep_scratch(state, protobuf_c_message_get_packed_size(message));
    return (struct lockstep_bytes){bytes, bytes != NULL ? protobuf_c_message_pack(message, bytes) : 0};
}

/* --- accounts --- */

static bool account_name_is_valid(ProtobufCBinaryData name)
{
    for (size_t i = 0; i < name.len; i++)
        if ((name.data[i] < 'a' || name.data[i] > 'z') && (name.data[i] < '0' || name.data[i] > '9')) return false;
    return name.len >= 1 && name.len <= 32;
}

static struct lockstep_bytes account_key(struct lockstep_state *state, ProtobufCBinaryData name)
{
    return lockstep_format(state, "account/%.*s", (int)name.len, (const char *)name.data);
}

/* An account that does not exist has 0 cents. */
static Bank__V1__AccountBalance account_read(struct lockstep_state *state, ProtobufCBinaryData name)
{
    Bank__V1__AccountBalance account = BANK__V1__ACCOUNT_BALANCE__INIT;
    struct lockstep_bytes value;
    account.name = name;
    if (lockstep_get(state, account_key(state, name), &value))
        account.cents = strtoll(lockstep_string(state, value), NULL, 10);
    return account;
}

/* A command. Its changes and events count only if it returns 0. */
static int account_deposit(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    Bank__V1__DepositRequest *request = message_decode(state, &bank__v1__deposit_request__descriptor, bytes);
    if (request == NULL) return lockstep_reject(state, LOCKSTEP_GRPC_INVALID_ARGUMENT, "the request is malformed");
    if (!account_name_is_valid(request->name))
        return lockstep_reject(state, LOCKSTEP_GRPC_INVALID_ARGUMENT, "name must have 1 to 32 of a-z and 0-9");
    if (request->cents < 1) return lockstep_reject(state, LOCKSTEP_GRPC_INVALID_ARGUMENT, "cents must be 1 or more");

    Bank__V1__AccountBalance account = account_read(state, request->name);
    if (__builtin_add_overflow(account.cents, request->cents, &account.cents))
        return lockstep_reject(state, LOCKSTEP_GRPC_OUT_OF_RANGE, "the balance would be too large");
    struct lockstep_bytes key = account_key(state, account.name);
    lockstep_put(state, key, lockstep_format(state, "%" PRId64, account.cents));
    lockstep_emit(state, key, lockstep_text("")); /* wakes the streams that wait for this key */
    return lockstep_reply(state, message_encode(state, &account.base));
}

/* A query only reads. */
static int account_balance(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    Bank__V1__AccountRequest *request = message_decode(state, &bank__v1__account_request__descriptor, bytes);
    if (request == NULL) return lockstep_reject(state, LOCKSTEP_GRPC_INVALID_ARGUMENT, "the request is malformed");
    if (!account_name_is_valid(request->name) || !lockstep_get(state, account_key(state, request->name), NULL))
        return lockstep_reject(state, LOCKSTEP_GRPC_NOT_FOUND, "there is no such account");

    Bank__V1__AccountBalance account = account_read(state, request->name);
    return lockstep_reply(state, message_encode(state, &account.base));
}

/* A stream is a query that runs in steps. Each step leaves a cursor for the next: here, the last response. */
static int account_follow(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    Bank__V1__AccountRequest *request = message_decode(state, &bank__v1__account_request__descriptor, bytes);
    Bank__V1__AccountBalance *sent = message_decode(state, &bank__v1__account_balance__descriptor, state->call->cursor);
    if (request == NULL || sent == NULL)
        return lockstep_reject(state, LOCKSTEP_GRPC_INVALID_ARGUMENT, "the request is malformed");
    bool is_first = state->call->has_request;
    if (is_first && !account_name_is_valid(request->name))
        return lockstep_reject(state, LOCKSTEP_GRPC_INVALID_ARGUMENT, "name must have 1 to 32 of a-z and 0-9");

    Bank__V1__AccountBalance account = account_read(state, is_first ? request->name : sent->name);
    struct lockstep_bytes response = message_encode(state, &account.base);
    if (is_first || account.cents != sent->cents) lockstep_reply(state, response);
    return lockstep_wait(state, response, account_key(state, account.name));
}

/* Runs once if the map comes from another version. If version 2 stores other keys or values, rewrite them here. */
static int accounts_convert(struct lockstep_state *state, const char *from_version)
{
    if (strcmp(from_version, "1") == 0) return 0;
    return lockstep_reject(state, 1, "that version is unknown");
}

/* --- the tables --- */

static const struct lockstep_method methods[] = {
    {.path = "/bank.v1.Bank/Deposit", .kind = LOCKSTEP_METHOD_COMMAND, .handler = account_deposit},
    {.path = "/bank.v1.Bank/Balance", .kind = LOCKSTEP_METHOD_QUERY, .handler = account_balance},
    {.path = "/bank.v1.Bank/Follow", .kind = LOCKSTEP_METHOD_QUERY, .handler = account_follow},
};

static const unsigned char descriptors[] = {
#include "descriptors.inc"
};

static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);

LOCKSTEP_MANAGED("bank", "1", .service = &service, .convert = accounts_convert);
