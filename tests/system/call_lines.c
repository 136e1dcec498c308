/* SPDX-License-Identifier: Apache-2.0 */
/* call_lines.c - `call_lines ENDPOINTS METHOD` calls the method with the C library for each line of standard input.
 * A line is DEADLINE_MS, the request in hexadecimal, and optionally an idempotency key. The answer is a line with the
 * fate, the error, the status, the code, the position, the key, the response in hexadecimal and the text.
 *
 * If a line begins with &, its call is only started. It runs together with the following ones, up to the next line
 * without &. Their answers come in any order.
 *
 * The line ? asks how many gRPC calls the library has begun. The program links with --wrap=grpc_client_start. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "lockstep/client.h"
#include "proto/grpc/client.h"

enum { LINE_BYTES_MAX = 512 };

static uint64_t grpc_calls;

typeof(grpc_client_start) __real_grpc_client_start, __wrap_grpc_client_start;

int __wrap_grpc_client_start(struct grpc_client *client, const char *path, uint64_t timeout_ns,
                             const struct grpc_pair *pairs, size_t pair_count, void *user,
                             struct grpc_client_call **ret)
{
    grpc_calls++;
    return __real_grpc_client_start(client, path, timeout_ns, pairs, pair_count, user, ret);
}

static void call_lines_print(void *, const struct lockstep_result *result, const struct lockstep_unary_details *details)
{
    printf("%d %d %" PRId32 " %" PRId32 " %" PRIu64 " %s ", (int)result->fate, result->error, details->status,
           result->code, result->position, details->idempotency_key);
    for (size_t i = 0; i < result->reply_bytes; i++) printf("%02x", result->reply[i]);
    printf(" %s\n", result->text);
}

int main(int argc, char **argv)
{
    if (argc != 3) return 2;

    const struct lockstep_client_options options = {.size = sizeof options, .endpoints = argv[1]};
    struct lockstep_client *client;
    if (lockstep_client_open(&options, &client, NULL, 0) != 0) return 2;

    setlinebuf(stdout);
    for (char line[LINE_BYTES_MAX]; fgets(line, sizeof line, stdin) != NULL;) {
        if (line[0] == '?') {
            printf("%" PRIu64 "\n", grpc_calls);
            continue;
        }

        const bool is_only_started = line[0] == '&';
        char *rest = NULL;
        const char *deadline = strtok_r(line, "& \n", &rest);
        const char *hex = strtok_r(NULL, " \n", &rest);
        const char *key = strtok_r(NULL, " \n", &rest);

        uint8_t message[LINE_BYTES_MAX / 2];
        uint64_t deadline_ms;
        if (hex == NULL || !text_parse_u64(deadline, &deadline_ms) || !text_parse_hex(hex, strlen(hex), message)) break;

        const struct lockstep_unary_request request = {argv[2], message, strlen(hex) / 2, (uint32_t)deadline_ms, key};
        if (is_only_started) {
            if (lockstep_client_call(client, &request, call_lines_print, NULL) != 0) break;
            continue;
        }

        struct lockstep_unary_details details;
        struct lockstep_result result;
        (void)lockstep_client_call_wait(client, &request, &result, &details);
        call_lines_print(NULL, &result, &details);
        while (lockstep_client_running(client) > 0 && lockstep_client_poll(client, -1) == 0) continue;
    }

    lockstep_client_close(client);
    return 0;
}
