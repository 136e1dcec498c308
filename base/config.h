/* SPDX-License-Identifier: Apache-2.0 */
/* config.h - reads the configuration file, which is written in a subset of TOML, into a tree. Every value of the tree
 * knows its place in the file.
 * This reader checks only the syntax. The code that uses a value checks its meaning, unit and range, and reports errors
 * with config_complain() in the same form: `file:line:column: problem; advice`.
 * Supported: [table] and [table.below] headers, bare and quoted keys, "basic" and 'literal' strings, decimal integers,
 * true and false, arrays (mixed, nested, over several lines), comments. Sizes and durations are strings (base/text.h).
 * Rejected with a clear error: dotted keys, inline tables, [[arrays of tables]], floats, dates, multi-line strings.
 * An accepted file has the same values as in TOML 1.0. Duplicates are errors, and size and nesting are limited.
 * Thread: any; a finished tree never changes. */
#ifndef LOCKSTEP_BASE_CONFIG_H
#define LOCKSTEP_BASE_CONFIG_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "base/slice.h"

enum {
    CONFIG_BYTES_MAX = 1 << 20,
    CONFIG_VALUES_MAX = 16384, /* tables, keys and array elements together */
    CONFIG_DEPTH_MAX = 16,     /* for the names in a table header, and for nested arrays */
    CONFIG_ERROR_BYTES = 640,
};

enum config_type { CONFIG_STRING, CONFIG_INTEGER, CONFIG_BOOLEAN, CONFIG_ARRAY, CONFIG_TABLE };

/* A place in the file. Lines and columns count from 1; columns count characters, not bytes. */
struct config_place {
    uint32_t line, column;
};

struct config_value {
    enum config_type type;
    struct config_place place;     /* of the value. For a table: of the first header that names the table */
    struct config_place key_place; /* of the key. Array elements and the root have no key: the same as place */
    const char *key;               /* UTF-8, ends with NUL; NULL for array elements and the root */
    struct config_value *next;     /* the next value in the same table or array, in file order; NULL = last */
    union {
        struct slice string; /* UTF-8, contains no NUL, and a NUL follows it */
        int64_t integer;
        bool boolean;
        struct {
            struct config_value *first, *last; /* NULL = empty */
            uint32_t count;
            /* the table has a [header] of its own, and was not only named in the header of a table below */
            bool by_header;
        } children; /* for arrays and tables */
    } as;
};

struct config;

/* An error message for the user, without a newline: `file:line:column: problem; advice`. */
struct config_error {
    char text[CONFIG_ERROR_BYTES];
};

/* name    the file's name for error messages; copied
 * text    any bytes; not needed after the call
 * ret     the tree, valid until config_close(); unchanged on failure
 * error   filled on failure
 * Errors  LOCKSTEP_EINVAL: not in the supported subset, or over a limit; show error->text. LOCKSTEP_ENOMEM.
 * Allocates one block of memory, a few times as large as `bytes`. */
int config_parse(const char *name, const char *text, size_t bytes, struct config **ret, struct config_error *error);

/* Like config_parse(), but reads a file. Also returns LOCKSTEP_EIO if the file cannot be read;
 * error->text has the reason. */
int config_read(const char *path, struct config **ret, struct config_error *error);

/* Free the tree with all values and strings. Takes NULL. */
void config_close(struct config *config);

/* The root table. It holds the keys before the first header, and all top-level tables. Never NULL. */
const struct config_value *config_root(const struct config *config);

/* The name given to config_parse(), or the path. */
const char *config_name(const struct config *config);

/* The value of a key in a table, or NULL. O(number of keys). To visit all values in order, follow
 * as.children.first and next. */
const struct config_value *config_find(const struct config_value *table, const char *key);

/* "a string", "a table" and so on, for messages. */
const char *config_type_name(enum config_type type);

/* Fill error with the place and a formatted `problem; advice`. Returns LOCKSTEP_EINVAL. */
int config_complain(const struct config *config, struct config_place place, struct config_error *error,
                    const char *format, ...) __attribute__((format(printf, 4, 5)));

/* Write a UTF-8 text as a "basic" string, with an escape for each character that config_parse() would reject. The
 * caller checks ferror(). */
void config_write_string(FILE *file, const char *text);

#endif
