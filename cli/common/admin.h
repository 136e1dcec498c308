/* SPDX-License-Identifier: Apache-2.0 */
/* admin.h - makes an RPC of the service Admin and waits for its response. NULL stands for an empty request.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_COMMON_ADMIN_H
#define LOCKSTEP_CLI_COMMON_ADMIN_H

#include "cli/common/cli.h"
#include "proto/admin.pb-c.h"
#include "proto/rpc.h"

struct admin_failure {
    int error;
    char text[2048];
};

/* Record a failure. If `text` is NULL, use the error's default text. */
void admin_failure_set(struct admin_failure *failure, int error, const char *text);
/* Decode the reply of an RPC, and make its strings safe for a terminal. Returns a response for admin_free(); NULL =
 * malformed. */
void *admin_unpack(enum rpc rpc, const struct lockstep_result *result);

/* Send the request and wait. Returns the decoded response, for admin_free(); or NULL, with the reason in
 * ret_failure. */
void *admin_ask(const struct cli *cli, struct lockstep_client *client, enum rpc rpc, const ProtobufCMessage *request,
                struct admin_failure *ret_failure);
/* Free a response, which may be NULL. */
void admin_free(void *response);
/* Print the failure. Returns the exit code. */
int admin_fail(const struct cli *cli, const struct admin_failure *failure);

/* Start an RPC, as client_call() does. */
int admin_start(struct lockstep_client *client, enum rpc rpc, const ProtobufCMessage *request,
                lockstep_result_callback *callback, void *context);

/* Print a decoded response for display. With -o json, admin_call() prints the response itself. */
typedef void admin_print(const void *response);
/* Send the request to the cluster of --to, wait, and print the response or the error. Returns the exit code. */
int admin_call(const struct cli *cli, enum rpc rpc, const ProtobufCMessage *request, admin_print *print);
/* The same, but repeat the request while the response is pending, for up to half a minute. */
int admin_call_until_done(const struct cli *cli, enum rpc rpc, const ProtobufCMessage *request,
                          bool (*is_pending)(const void *response), admin_print *print);

#endif
