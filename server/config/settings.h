/* SPDX-License-Identifier: Apache-2.0 */
/* settings.h - the table of settings, and the state of one reading of the configuration. Private to settings.c and
 * options*.c; options.c explains the order of the work, and server/server.h has the interface for other files. */
#ifndef LOCKSTEP_SERVER_CONFIG_SETTINGS_H
#define LOCKSTEP_SERVER_CONFIG_SETTINGS_H

#include <stddef.h>
#include <stdint.h>

#include "base/config.h"
#include "base/text.h"
#include "server/server.h"

#define KIB ((uint64_t)1 << 10)
#define MIB ((uint64_t)1 << 20)
#define TIB ((uint64_t)1 << 40)
#define MS  UINT64_C(1000000)

enum kind {
    KIND_TEXT,
    KIND_NAME,
    KIND_ADDRESS,
    KIND_LIST, /* stored as a text with commas */
    KIND_LEVEL,
    KIND_BYTES,
    KIND_DURATION,
    KIND_COUNT,
    KIND_SWITCH,
    KIND_AUTO,
    KIND_ON_FAULT,
    KIND_TLS_MODE,
};

enum { CHOICES_MAX = 4 };

/* The syntax of enumerated and numeric settings. */
struct kind_syntax {
    const char *words[CHOICES_MAX]; /* of a choice, by the number that is stored */
    const char *form;
    bool (*parse)(const char *text, uint64_t *ret); /* of a number */
};
extern const struct kind_syntax kinds[];

/* A row of `settings`. The row is all that a setting needs besides its field in struct server_options: the key in the
 * file, the flag, the variable, the check, `config check --show`, completion and the manual come from the row. */
struct setting {
    const char *key; /* TABLE.KEY, or KEY before the first table */
    enum kind kind;
    size_t offset, field_bytes; /* FIELD(): where the value is stored. A text, a bool, or a number of 4 or 8 bytes */
    uint64_t min, max;          /* of a number */
    const char *default_value;  /* as written in the file; NULL = none, or not a constant */
    const char *text;           /* for the manual; NULL = users never see the setting */
    bool is_required, is_power_of_two;
    bool is_of_node; /* the key is in [node.NAME], and its value is a string */
};

/* The kinds of sources, in order of increasing precedence. */
enum origin { ORIGIN_DEFAULT, ORIGIN_FILE, ORIGIN_ENVIRONMENT, ORIGIN_FLAG };

struct source {
    enum origin origin;
    const char *key;           /* for ENVIRONMENT and FLAG */
    struct config_place place; /* for FILE */
};

/* The state of one reading of the configuration. */
struct reader {
    const struct config *config;
    struct server_options *options;
    struct source sources[SERVER_SETTINGS_MAX]; /* where each setting's current value came from */
    struct source client[RAFT_MEMBERS_MAX], peer[RAFT_MEMBERS_MAX];
    const struct config_value *nodes[RAFT_MEMBERS_MAX]; /* each member's [node.NAME] table */
    char *why;
};

/* `did you mean "x"?`, or the list of valid words. */
struct hint {
    char text[800]; /* large enough for all settings, and small enough for an error's text */
};

/* --- settings.c --- */

/* The number of rows is at most SERVER_SETTINGS_MAX. */
extern const struct setting settings[];
extern const unsigned setting_count;

/* The number of the row that fills this member of struct server_options. */
#define SETTING(member) setting_number(offsetof(struct server_options, member))

unsigned setting_number(size_t offset);

/* The setting's key within this table of the file; NULL = the setting is in another table.
 * table  "" = before the first table; "node" = each [node.NAME] */
const char *setting_key_in(const struct setting *setting, const char *table);

/* --- options_errors.c --- */

/* The source of an error that concerns no single value. */
extern const struct source whole_file;

/* Convert limits.ring to LOCKSTEP_LIMITS_RING. An uppercase key is already a variable name. */
void environment_name(const char *key, char ret[64]);

/* Write `source: problem; advice` to reader->why. Always returns EINVAL. */
__attribute__((format(printf, 3, 4))) int complain(struct reader *reader, const struct source *source,
                                                   const char *format, ...);

struct source source_in_file(struct config_place place);

/* Add a word to a list. If the list is full, it ends in ", ...". */
void hint_add(struct hint *hint, const char *separator, const char *word);

/* Suggest the valid word that is closest to a misspelt one, or list all valid words if none is close. */
struct hint hint_of(const char *word, const char *const *words, size_t count);

/* --- options_values.c --- */

bool setting_is_text(const struct setting *setting);

bool setting_is_number(const struct setting *setting);

/* Format a number in the largest unit that divides the number evenly. */
struct text_bytes number_write(enum kind kind, uint64_t value);

int address_check(struct reader *reader, const struct source *source, const char *key, const char *text);

int text_store(struct reader *reader, const struct source *source, const char *key, const char *text, void *to,
               size_t capacity);

/* Load a number, or the index of a choice. */
uint64_t setting_load(const struct setting *setting, const struct server_options *options);

/* Parse, validate and store the value of a setting, replacing any value of lower precedence. */
int setting_apply(struct reader *reader, unsigned number, const char *text, struct source source);

/* --- options_file.c --- */

int file_read(struct reader *reader);

/* --- options_paths.c --- */

/* Without `data`, use the first directory in the colon-separated list that systemd or the container image provides. */
int data_default_apply(struct reader *reader);

/* Determine the base directory, and resolve the data and journal directories against it. */
int paths_resolve(struct reader *reader, const char *config_path);

/* Decide whether TLS is enabled, and resolve the paths of the TLS files. */
int tls_options_finish(struct reader *reader);

/* --- options_display.c --- */

/* Save where each value came from, as text, because the parsed file is about to be freed. */
void origins_keep(const struct reader *reader);

#endif
