/* SPDX-License-Identifier: Apache-2.0 */
/* help.h - what main(), help, the manual and completion read from the table of commands. Thread: main. */
#ifndef LOCKSTEP_CLI_HELP_HELP_H
#define LOCKSTEP_CLI_HELP_HELP_H

#include "cli/common/cli.h"

/* Return the rest of the command's name after these words, or NULL if the name does not start with them. */
const char *help_name_after(const struct command *command, const char *const *words, int count);
/* Return the command that the first words name, or NULL. *ret_words receives the number of words in its name. */
const struct command *help_find_command(const char *const *words, int count, int *ret_words);
/* The name of the command that is most similar, or NULL. */
const char *help_nearest_command(const char *given);

/* All commands, sorted by their groups, and ended by NULL. */
const struct command *const *help_commands_by_group(void);
const char *help_group_title(enum help_group group);

/* All flags of a command: its own, then the common flags. The list is valid until the next call. */
const struct cli_flag *help_flags(const struct command *command);

/* The heading of a command's entity_flags. */
extern const char help_entity_flags_title[];

/* The commands and queries of kv, as paragraphs (prose.h). */
extern const char help_kv[];

/* Print lockstep(1) and lockstep.toml(5) in roff. */
void manual_print_program(void);
void manual_print_file(void);

/* Print the reference of all settings: as plain text, as a section of lockstep.toml(5), or as one JSON object each. */
enum manual_format { MANUAL_TEXT, MANUAL_ROFF, MANUAL_JSON };
void manual_print_settings(enum manual_format format);

#endif
