/* SPDX-License-Identifier: Apache-2.0 */
/* propose_lines.c - `propose_lines ENDPOINTS` proposes each line of standard input with a blocking call of the C
 * library, and prints the reply. Any failure ends the program with exit code 1. */
#include <stdio.h>
#include <string.h>

#include "lockstep/client.h"

enum { DEADLINE_MS = 120000, LINE_BYTES_MAX = 256 };

int main(int argc, char **argv)
{
    if (argc != 2) return 2;

    const struct lockstep_client_options options = {
        .size = sizeof options, .endpoints = argv[1], .deadline_ms = DEADLINE_MS};
    struct lockstep_client *client;
    if (lockstep_client_open(&options, &client, NULL, 0) != 0) return 2;

    setlinebuf(stdout);
    struct lockstep_result result = {0};
    for (char line[LINE_BYTES_MAX]; result.error == 0 && fgets(line, sizeof line, stdin) != NULL;) {
        const struct lockstep_proposal proposal = {.command = line, .command_bytes = strcspn(line, "\n")};
        if (lockstep_propose_wait(client, &proposal, &result) == 0)
            printf("%.*s\n", (int)result.reply_bytes, (const char *)result.reply);
        else
            puts(result.text);
    }

    const int code = result.error == 0 ? 0 : 1;
    lockstep_client_close(client);
    return code;
}
