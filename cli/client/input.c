/* SPDX-License-Identifier: Apache-2.0 */
/* input.c - see input.h. */
#include "cli/client/input.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/text.h"

bool input_is_named(const struct cli *cli)
{
    return cli->word_count == 1 && strcmp(cli->words[0], "-") == 0;
}

int input_fail_unnamed(const struct cli *cli, int flag)
{
    return cli_fail(cli, EXIT_USAGE, cli_flag_name(cli, flag), "pass - as the only argument, and add <FILE",
                    "it applies only to standard input");
}

int input_fail(const struct cli *cli, const struct text_reader *reader, const char *size_advice)
{
    const char *what = cli->command->name;
    if (reader->status == TEXT_READER_UNREADABLE) return cli_fail(cli, EXIT_FAILED, what, "", "%s", reader->why);
    if (reader->status == TEXT_READER_TOO_LONG)
        return cli_fail(cli, EXIT_REFUSED, what, size_advice, "%s", reader->why);

    const struct text_error error = text_split_error(reader->why);
    char advice[2 * sizeof reader->why];
    text_format(advice, sizeof advice, "%s, or pass --binary to send the bytes unchanged", error.advice);
    return cli_fail(cli, EXIT_USAGE, what, advice, "%.*s", error.problem_bytes, reader->why);
}

int input_read_request(const struct cli *cli, bool is_binary, const char *size_advice, struct buffer *ret)
{
    if (!input_is_named(cli)) {
        buffer_open(ret, SIZE_MAX / 4);
        cli_join_words(cli, ret);
        return ret->incomplete ? cli_fail(cli, EXIT_FAILED, cli->command->name, "", "out of memory") : EXIT_OK;
    }

    if (isatty(STDIN_FILENO)) fputs("reading one request; end it with Ctrl-D\n", stderr);

    struct text_reader reader;
    text_reader_open(&reader, STDIN_FILENO, is_binary);
    buffer_open(ret, LOCKSTEP_MESSAGE_BYTES_MAX);
    const int rc = text_reader_read_all(&reader, ret) ? EXIT_OK : input_fail(cli, &reader, size_advice);

    text_reader_close(&reader);
    return rc;
}
