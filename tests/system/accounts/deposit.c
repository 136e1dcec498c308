/* SPDX-License-Identifier: Apache-2.0 */
/* deposit.c - `deposit ENDPOINTS` has the input and output of the clients in examples/service, with the C library. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include <lockstep/client.h>

enum { DEPOSIT_DEADLINE_MS = 30000, DEPOSIT_CENTS = 5, TAG_OF_NAME = 0x0a, TAG_OF_CENTS = 0x10 };

/* The response begins with the name, as the request does. */
static uint64_t deposit_balance(const struct lockstep_result *result)
{
    uint64_t cents = 0;
    const size_t first = 3 + result->reply[1];

    for (size_t at = first; at < result->reply_bytes; at++) {
        cents |= (uint64_t)(result->reply[at] & 0x7f) << 7 * (at - first);
        if (result->reply[at] < 0x80) break;
    }
    return cents;
}

static void deposit_send(struct lockstep_client *client, const char *name, const char *key)
{
    char message[64];
    const int bytes = snprintf(message, sizeof message, "%c%c%s%c%c", TAG_OF_NAME, (int)strlen(name), name,
                               TAG_OF_CENTS, DEPOSIT_CENTS);

    const struct lockstep_unary_request request = {
        .method = "bank.v1.Bank/Deposit", .request = message, .request_bytes = (size_t)bytes, .idempotency_key = key};
    struct lockstep_unary_details details;
    struct lockstep_result result;
    (void)lockstep_client_call_wait(client, &request, &result, &details);

    const char *outcome = result.fate == LOCKSTEP_UNKNOWN        ? "OutcomeUnknown"
                          : result.fate == LOCKSTEP_NOT_APPENDED ? "NotApplied"
                                                                 : "Refused";
    if (result.error == 0 && result.code == 0)
        printf("%s has %" PRIu64 " cents\n", name, deposit_balance(&result));
    else
        printf("%s, status %" PRId32 ", key %s: %s\n", outcome, details.status, details.idempotency_key, result.text);
}

int main(int argc, char **argv)
{
    if (argc != 2) return 2;

    const struct lockstep_client_options options = {
        .size = sizeof options, .endpoints = argv[1], .deadline_ms = DEPOSIT_DEADLINE_MS};
    struct lockstep_client *client;
    if (lockstep_client_open(&options, &client, nullptr, 0) != 0) return 2;

    setlinebuf(stdout);
    for (char line[256]; fgets(line, sizeof line, stdin) != nullptr;) {
        char name[33];
        char key[LOCKSTEP_IDEMPOTENCY_KEY_BYTES_MAX + 1];
        const int words = sscanf(line, "%32s %128s", name, key);
        if (words >= 1) deposit_send(client, name, words == 2 ? key : nullptr);
    }

    lockstep_client_close(client);
    return 0;
}
