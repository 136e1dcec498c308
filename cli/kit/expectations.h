/* SPDX-License-Identifier: Apache-2.0 */
/* expectations.h - the lines `= TEXT` of `machine run`, which are compared with the output of the line before them.
 * An expectation holds if it matches a line of that output after the line that the previous expectation has matched.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_EXPECTATIONS_H
#define LOCKSTEP_CLI_KIT_EXPECTATIONS_H

#include "cli/kit/plugin_argument.h"
#include "kit/testing/calls.h"

/* Begins zeroed. */
struct expectations {
    char *output; /* of the last line, as for display; NULL = no line was run */
    size_t output_bytes;
    size_t passed_bytes;                 /* the prefix of the output that earlier expectations have consumed */
    const struct service_method *method; /* that the last line has called, or NULL */
    uint64_t count, held;
};

/* Whether output for display matches the TEXT of an expectation. `why` is set if TEXT is JSON, but no response of
 * the method.
 * method  NULL = the output is not that of a call */
bool expectation_matches(const struct machine_under_test *machine, const struct service_method *method,
                         const char *expected, struct slice found, char why[WHY_BYTES]);

/* Returns the file for the output of the next line. The caller closes the file before the next expectation. */
FILE *expectations_begin_output(struct expectations *all);

/* Compare an expectation, and print the result. Returns the exit code for the line. */
int expectations_check(struct expectations *all, const struct cli *cli, const struct machine_under_test *machine,
                       const char *line, unsigned line_number);

/* Print how many expectations have held, if there were any, and free the output. */
void expectations_close(struct expectations *all, const struct cli *cli);

#endif
