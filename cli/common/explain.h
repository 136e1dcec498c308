/* SPDX-License-Identifier: Apache-2.0 */
/* explain.h - the texts of `lockstep explain`, which the manual page shares. Thread: any. */
#ifndef LOCKSTEP_CLI_COMMON_EXPLAIN_H
#define LOCKSTEP_CLI_COMMON_EXPLAIN_H

#include <stdbool.h>

enum explanation_kind { EXPLAIN_PROBLEM, EXPLAIN_ERROR, EXPLAIN_REFUSAL, EXPLAIN_EXIT };

/* The texts are static and have no line breaks. */
struct explanation {
    enum explanation_kind kind;
    const char *code;  /* "disk_space", "EFULL", "1007", "not-ready" */
    const char *level; /* of a problem */
    int exit_code;     /* of the other kinds */
    const char *summary, *meaning, *to_do;
    const char *by_itself; /* "" = nothing happens automatically */
};

/* Get the explanation at `index`, counting through problems, errors, rejections and exit codes. Returns false past
 * the end. */
bool explanation_at(int index, struct explanation *ret);
/* The stable name of an exit code, for scripts: "not-ready". */
const char *explain_exit_name(int exit_code);

#endif
