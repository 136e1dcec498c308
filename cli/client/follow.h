/* SPDX-License-Identifier: Apache-2.0 */
/* follow.h - shared by `tail` and `watch`, which print lines until --count, --timeout, a signal or the reader's end.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_CLIENT_FOLLOW_H
#define LOCKSTEP_CLI_CLIENT_FOLLOW_H

#include "cli/common/cli.h"

/* The first flags of both commands. */
enum { FOLLOW_FROM, FOLLOW_CLUSTER_ID, FOLLOW_COUNT, FOLLOW_FLAGS };

struct follow {
    const struct cli *cli;
    const char *things; /* "commands" or "events" */
    struct lockstep_bookmark start;
    uint64_t left;   /* lines to print; 0 = end now */
    uint64_t end_ns; /* of --timeout */
    char said[512];  /* the last reason for waiting that was printed */
    /* The exit code after a signal, if nobody reads the output. */
    int exit_if_blocked;

    /* For follow_watch(). */
    void (*begun)(struct follow *follow);  /* NULL, or called once, when no later event can be missed */
    void (*polled)(struct follow *follow); /* NULL, or called after the events that have arrived together */
    uint64_t heard_ns;                     /* of the last response; 0 = none has come */
    bool is_running;                       /* a member has answered this watch or an earlier one */
    struct lockstep_bookmark next;         /* where a watch would resume */
    struct lockstep_result failure;
    char failure_text[1024];
};

/* Read the flags. Returns EXIT_OK, or EXIT_USAGE after printing the error. */
int follow_begin(const struct cli *cli, const char *things, struct follow *ret);
/* From now on SIGINT and SIGTERM only make follow_should_continue() false. follow_watch() calls this function. */
void follow_take_signals(const struct follow *follow);
bool follow_should_continue(const struct follow *follow);
/* Count a printed line towards --count, and stop if the output has been closed. */
void follow_count(struct follow *follow);
/* Flush the output and wait for `fd`. A nonempty `trouble` is printed once as the reason for waiting. */
void follow_wait(struct follow *follow, const char *trouble, int fd, int timeout_ms);
/* The exit code when --timeout has passed. That is an error only with --count. */
int follow_timeout(const struct follow *follow);

/* Run a watch from follow->start, until the end or a failure. Of the options, only the prefix, `commands` and
 * `event` are used. The context of `event` is `follow`; that function may still be called when follow_should_continue()
 * is false. Once a member has answered, this call and all later ones wait through outages. */
void follow_watch(struct follow *follow, struct lockstep_client *client, struct lockstep_watch_options options);
/* The exit code after follow_watch(). A failure is printed. */
int follow_watch_exit(const struct follow *follow);

#endif
