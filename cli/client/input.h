/* SPDX-License-Identifier: Apache-2.0 */
/* input.h - the request of `propose` and `query`, from the arguments or from standard input. Thread: main.
 * Functions that return an int return an exit code, and have printed the error. */
#ifndef LOCKSTEP_CLI_CLIENT_INPUT_H
#define LOCKSTEP_CLI_CLIENT_INPUT_H

#include "base/text_reader.h"
#include "cli/common/cli.h"

/* Whether the only argument is "-", which names standard input. */
bool input_is_named(const struct cli *cli);

/* Reject a flag that applies only to standard input. */
int input_fail_unnamed(const struct cli *cli, int flag);

/* Report why the reader of standard input has failed.
 * size_advice  what to do if the input is too long; may be "" */
int input_fail(const struct cli *cli, const struct text_reader *reader, const char *size_advice);

/* Open `ret`, and put one request into it: all of standard input if that is named, or else the joined arguments.
 * The caller closes the buffer in any case. */
int input_read_request(const struct cli *cli, bool is_binary, const char *size_advice, struct buffer *ret);

#endif
