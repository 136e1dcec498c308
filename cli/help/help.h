/* SPDX-License-Identifier: Apache-2.0 */
/* help.h - shared by help, the manual and completion, which all come from the table of commands. Thread: main. */
#ifndef LOCKSTEP_CLI_HELP_HELP_H
#define LOCKSTEP_CLI_HELP_HELP_H

#include "cli/common/cli.h"

/* All flags of a command: its own, then the common flags. The list is valid until the next call. */
const struct cli_flag *help_flags(const struct command *command);

/* The commands and queries of kv, as paragraphs (prose.h). */
extern const char help_kv[];

/* Print lockstep(1) and lockstep.toml(5) in roff. */
void manual_print_program(void);
void manual_print_file(void);
/* Print the reference of all settings: as a section of lockstep.toml(5), or as plain text. */
void manual_print_settings(bool is_roff);

#endif
