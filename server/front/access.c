/* SPDX-License-Identifier: Apache-2.0 */
/* access.c - reads the table [access] and looks names up. Thread: loop. Owns: the rows. */
#include "server/front/access.h"

#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "lockstep/errors.h"

static const char *const right_names[] = {"monitor", "read", "write", "operate", "recover", "tail", "deploy", "backup"};
enum { RIGHT_COUNT = sizeof right_names / sizeof *right_names };
_Static_assert(RIGHTS_ALL == (1 << RIGHT_COUNT) - 1, "each right has a name");

const char *access_right_name(enum right right)
{
    return right_names[__builtin_ctz(right)];
}

/* Returns 0 if the value names no right. */
static unsigned access_right_parse(const struct config_value *value)
{
    for (unsigned i = 0; value->type == CONFIG_STRING && i < RIGHT_COUNT; i++)
        if (strcmp(value->as.string.text, right_names[i]) == 0) return 1u << i;
    return 0;
}

static bool access_row_read(const struct config *config, const struct config_value *list, struct access_row *row,
                            struct config_error *error)
{
    if (!text_is_name(list->key)) {
        config_complain(config, list->key_place, error, "client name \"%.80s\"; " TEXT_NAME_FORM, list->key);
        return false;
    }
    if (list->type != CONFIG_ARRAY) {
        config_complain(config, list->place, error, "%s is %s; write a list of rights, such as [\"read\", \"write\"]",
                        list->key, config_type_name(list->type));
        return false;
    }
    text_append(row->name, sizeof row->name, "%s", list->key);
    for (const struct config_value *value = list->as.children.first; value != NULL; value = value->next) {
        unsigned right = access_right_parse(value);
        if (right == 0) {
            char known[128] = "";
            for (unsigned i = 0; i < RIGHT_COUNT; i++)
                text_append(known, sizeof known, "%s\"%s\"", i == 0 ? "" : ", ", right_names[i]);
            config_complain(config, value->place, error, "%s has an unknown permission; write one of %s", list->key,
                            known);
            return false;
        }
        row->rights |= right;
    }
    return true;
}

/* Compares rows or names, since a row begins with the name. */
static int access_compare(const void *one, const void *other)
{
    return strcmp(one, other);
}

int access_read(struct access *access, const struct config *config, struct config_error *error)
{
    static const struct config_value empty = {.type = CONFIG_TABLE};
    const struct config_value *table = config_find(config_root(config), "access");
    if (table == NULL) table = &empty;
    if (table->type != CONFIG_TABLE) {
        config_complain(config, table->place, error, "access is %s; write a table [access]",
                        config_type_name(table->type));
        return LOCKSTEP_EINVAL;
    }
    struct access_row *rows = calloc(table->as.children.count + 1, sizeof *rows);
    if (rows == NULL) {
        config_complain(config, table->place, error, "out of memory");
        return LOCKSTEP_ENOMEM;
    }
    size_t count = 0;
    for (const struct config_value *list = table->as.children.first; list != NULL; list = list->next) {
        if (access_row_read(config, list, &rows[count++], error)) continue;
        free(rows);
        return LOCKSTEP_EINVAL;
    }
    qsort(rows, count, sizeof *rows, access_compare);
    free(access->rows);
    *access = (struct access){rows, count, access->generation + 1};
    return 0;
}

void access_close(struct access *access)
{
    free(access->rows);
    *access = (struct access){0};
}

unsigned access_rights(const struct access *access, const struct holder *holder)
{
    if (holder->kind != HOLDER_CLIENT || access->count == 0) return 0;
    const struct access_row *row = bsearch(holder->name, access->rows, access->count, sizeof *row, access_compare);
    return row != NULL ? row->rights : 0;
}
