/* SPDX-License-Identifier: Apache-2.0 */
/* methods.h - learns the methods of a state machine's own gRPC services from a node, through gRPC's reflection.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_CLIENT_METHODS_H
#define LOCKSTEP_CLI_CLIENT_METHODS_H

#include "base/slice.h"
#include "cli/common/cli.h"
#include "lockstep/service.h"

struct served_method {
    char name[LOCKSTEP_METHOD_PATH_BYTES_MAX + 1]; /* "bank.v1.Bank/Deposit" */
    struct slice request, response;                /* the full names of the types; they point into the descriptors */
    bool streams_requests, streams_responses;
};

struct served_methods {
    struct buffer descriptors; /* a FileDescriptorSet, in which each file comes after its imports */
    struct served_method *items;
    size_t count;
};

/* Add the files that define a symbol, such as "bank.v1.Bank", to a FileDescriptorSet. An unknown symbol adds nothing.
 * Waits for the node, and returns ret->error. */
int methods_fetch_symbol(struct lockstep_client *client, struct slice symbol, struct buffer *descriptors,
                         struct lockstep_result *ret);

/* Fetch all methods of the state machine's services. Returns EXIT_OK, or the exit code after printing the error, which
 * includes a state machine without services. Call methods_close() in either case. */
int methods_fetch(const struct cli *cli, struct lockstep_client *client, struct served_methods *ret);
void methods_close(struct served_methods *methods);

/* Find a method by its name, or by an unambiguous end of it, such as "Deposit" or "Bank/Deposit". Returns EXIT_OK, or
 * EXIT_USAGE after printing the error. */
int methods_find(const struct cli *cli, const struct served_methods *methods, const char *name,
                 const struct served_method **ret);

#endif
