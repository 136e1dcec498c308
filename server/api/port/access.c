/* SPDX-License-Identifier: Apache-2.0 */
/* access.c - reads the table [access] and looks names up. Thread: loop. Owns: the rows.
 *
 * Each client name becomes one row. Plain permissions such as "read" are stored as bits, and limited permissions
 * such as "write:order" as strings. The rows are sorted by name, because calls look up their client when they open.
 * A reload replaces the whole table and increments the generation, which tells open connections to recheck their
 * calls. */
#include "server/api/port/access.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "statemachine/records/record.h"

static const char *const permission_names[] = {"monitor", "read",   "write",  "operate",
                                               "tail",    "deploy", "backup", "shard"};
enum { PERMISSION_COUNT = sizeof permission_names / sizeof *permission_names };
_Static_assert(PERMISSIONS_ALL == (1 << PERMISSION_COUNT) - 1, "each permission has a name");

const char *access_permission_name(enum permission permission)
{
    return permission_names[__builtin_ctz(permission)];
}

/* Returns 0 if the value names no permission. */
static unsigned access_permission_parse(const struct config_value *value)
{
    for (unsigned i = 0; value->type == CONFIG_STRING && i < PERMISSION_COUNT; i++)
        if (strcmp(value->as.string.data, permission_names[i]) == 0) return 1u << i;
    return 0;
}

/* Whether the text is a method path, /SERVICE/METHOD, where METHOD may be an asterisk. */
static bool access_path_is_valid(const char *text)
{
    static const char letters[] = ".0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz";
    if (text[0] != '/' || strlen(text) > LOCKSTEP_METHOD_PATH_BYTES_MAX) return false;

    const char *slash = text + 1 + strspn(text + 1, letters);
    const char *method = slash + 1;
    if (slash == text + 1 || *slash != '/' || *method == 0) return false;

    /* `letters + 1` skips the dot, which only service names may contain. */
    return strcmp(method, "*") == 0 || method[strspn(method, letters + 1)] == 0;
}

/* The permissions that a limited permission such as "write:order" grants in part, or 0 if the value is not one. */
static unsigned access_limited_parse(const struct config_value *value)
{
    static const struct {
        const char *prefix;
        unsigned permissions;
        bool (*is_valid)(const char *text);
    } kinds[] = {{"read:", PERMISSION_READ, name_is_valid},
                 {"write:", PERMISSION_WRITE, name_is_valid},
                 {"work:", PERMISSION_READ | PERMISSION_WRITE, name_is_valid},
                 {"read:", PERMISSION_READ, access_path_is_valid},
                 {"write:", PERMISSION_WRITE, access_path_is_valid}};
    static_assert(sizeof "write" + LOCKSTEP_WORD_BYTES <= ACCESS_LIMITED_BYTES, "the longest permission fits");

    for (size_t i = 0; value->type == CONFIG_STRING && i < sizeof kinds / sizeof *kinds; i++) {
        const char *text = value->as.string.data;
        size_t bytes = strlen(kinds[i].prefix);
        if (strncmp(text, kinds[i].prefix, bytes) == 0 && kinds[i].is_valid(text + bytes)) return kinds[i].permissions;
    }
    return 0;
}

/* Insert a permission in sorted order, ignoring duplicates. Returns false if the row is full. */
static bool access_limited_add(struct access_row *row, const char *permission)
{
    unsigned place = 0;
    while (place < row->limited_count && strcmp(row->limited[place], permission) < 0) place++;
    if (place < row->limited_count && strcmp(row->limited[place], permission) == 0) return true;
    if (row->limited_count == ACCESS_LIMITED_MAX) return false;

    memmove(row->limited + place + 1, row->limited + place, (row->limited_count - place) * sizeof *row->limited);
    row->limited_count++;
    memset(row->limited[place], 0, sizeof *row->limited);
    strcpy(row->limited[place], permission);
    return true;
}

static bool access_row_has_only_methods(const struct access_row *row)
{
    for (unsigned i = 0; i < row->limited_count; i++)
        if (strstr(row->limited[i], ":/") == nullptr) return false;
    return row->permissions == 0;
}

/* Parse one client's list of permissions into a zeroed row. The client's name is the key of the list. */
static int access_row_read(const struct config *config, const struct config_value *list, struct access_row *row,
                           struct config_error *error)
{
    if (!text_is_name(list->key))
        return config_complain(config, list->key_place, error, "client name \"%.80s\"; " TEXT_NAME_FORM, list->key);
    if (list->type != CONFIG_ARRAY)
        return config_complain(config, list->place, error,
                               "%s is %s; write a list of permissions, such as [\"read\", \"write\"]", list->key,
                               config_type_name(list->type));

    text_append(row->name, sizeof row->name, "%s", list->key);
    for (const struct config_value *value = list->as.children.first; value != NULL; value = value->next) {
        if (value->type == CONFIG_STRING && strcmp(value->as.string.data, ACCESS_PROXY) == 0) {
            row->is_proxy = true;
            continue;
        }

        unsigned permission = access_permission_parse(value), limited = access_limited_parse(value);
        if (limited != 0 && !access_limited_add(row, value->as.string.data))
            return config_complain(config, value->place, error,
                                   "%s has more than %d limited permissions; grant \"read\" or \"write\" instead",
                                   list->key, ACCESS_LIMITED_MAX);

        if (permission == 0 && limited == 0) {
            char known[128] = "";
            for (unsigned i = 0; i < PERMISSION_COUNT; i++)
                text_append(known, sizeof known, "%s\"%s\"", i == 0 ? "" : ", ", permission_names[i]);
            return config_complain(
                config, value->place, error,
                "%s has an unknown permission; write one of %s, \"read:TYPE\", \"write:TYPE\", \"work:QUEUE\", "
                "\"read:/SERVICE/METHOD\", \"write:/SERVICE/*\", \"" ACCESS_PROXY "\"",
                list->key, known);
        }

        row->permissions |= permission;
        row->limited_permissions |= limited;
    }

    /* Every caller gets its proxy's permissions, so those must not reach events, jobs or an operator's calls (F19). */
    if (row->is_proxy && !access_row_has_only_methods(row))
        return config_complain(config, list->place, error,
                               "%s is a proxy, whose callers get all its permissions; grant only methods, such as "
                               "\"read:/SERVICE/*\" and \"write:/SERVICE/*\"",
                               list->key);
    return 0;
}

/* A client is a list of permissions, or a table with that list and a certificate_name. */
static int access_client_read(const struct config *config, const struct config_value *client, struct access_row *row,
                              struct config_error *error)
{
    if (client->type != CONFIG_TABLE) return access_row_read(config, client, row, error);

    for (const struct config_value *value = client->as.children.first; value != NULL; value = value->next) {
        if (strcmp(value->key, "permissions") == 0 || strcmp(value->key, "certificate_name") == 0) continue;
        return config_complain(
            config, value->key_place, error,
            "[access.%.64s] has no key \"%.64s\"; choose one of: certificate_name, permissions. A plain list "
            "belongs under [access]",
            client->key, value->key);
    }

    const struct config_value *permissions = config_find(client, "permissions");
    if (permissions == NULL)
        return config_complain(
            config, client->place, error,
            "[access.%.64s] has no permissions; write permissions = [\"read\"], or put a name with a dot in quotes",
            client->key);

    /* Give the list the client's name, so that both forms are read and reported alike. */
    struct config_value list = *permissions;
    list.key = client->key;
    list.key_place = client->key_place;
    return access_row_read(config, &list, row, error);
}

/* Add the certificate_name of each table in [node] or [access] to the map (TL7). The value is a string or a list of
 * strings. */
static int access_map_read(const struct config *config, const char *table_name, enum holder_kind kind,
                           struct certificate_map *map, struct config_error *error)
{
    const struct config_value *table = config_find(config_root(config), table_name);
    if (table == NULL || table->type != CONFIG_TABLE) return 0;

    for (const struct config_value *holder = table->as.children.first; holder != NULL; holder = holder->next) {
        const struct config_value *names =
            holder->type == CONFIG_TABLE ? config_find(holder, "certificate_name") : NULL;
        bool is_list = names != NULL && names->type == CONFIG_ARRAY && names->as.children.count > 0;

        for (const struct config_value *name = is_list ? names->as.children.first : names; name != NULL;
             name = is_list ? name->next : NULL) {
            char why[TLS_WHY_BYTES_MAX] = "certificate_name has no string; write one, such as \"DNS:a.example.org\"";
            if (name->type == CONFIG_STRING &&
                certificate_map_add(map, name->as.string.data, kind, holder->key, why) == 0)
                continue;
            return config_complain(config, name->place, error, "%s", why);
        }
    }
    return 0;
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
    if (table->type != CONFIG_TABLE)
        return config_complain(config, table->place, error, "access is %s; write a table [access]",
                               config_type_name(table->type));

    /* Build a new table, so that an error leaves the current permissions in effect. */
    struct access fresh = {.rows = calloc(table->as.children.count + 1, sizeof *fresh.rows),
                           .generation = access->generation + 1};
    if (fresh.rows == NULL) {
        (void)config_complain(config, table->place, error, "out of memory");
        return LOCKSTEP_ENOMEM;
    }

    int rc = 0;
    for (const struct config_value *list = table->as.children.first; list != NULL && rc == 0; list = list->next)
        rc = access_client_read(config, list, &fresh.rows[fresh.count++], error);
    if (rc == 0) rc = access_map_read(config, "node", HOLDER_NODE, &fresh.map, error);
    if (rc == 0) rc = access_map_read(config, "access", HOLDER_CLIENT, &fresh.map, error);
    if (rc != 0) {
        access_close(&fresh);
        return rc;
    }

    qsort(fresh.rows, fresh.count, sizeof *fresh.rows, access_compare);
    fresh.map.generation = fresh.generation;
    access_close(access);
    *access = fresh;
    return 0;
}

void access_close(struct access *access)
{
    certificate_map_close(&access->map);
    free(access->rows);
    *access = (struct access){0};
}

const struct access_row *access_row_of(const struct access *access, const struct holder *holder)
{
    static struct access_row none;
    if (holder->kind != HOLDER_CLIENT || access->count == 0) return &none;
    const struct access_row *row = bsearch(holder->name, access->rows, access->count, sizeof *row, access_compare);
    return row != NULL ? row : &none;
}

bool access_row_has(const struct access_row *row, const char *word, const char *name)
{
    size_t bytes = strlen(word);
    for (unsigned i = 0; i < row->limited_count; i++) {
        const char *text = row->limited[i];
        if (strncmp(text, word, bytes) == 0 && strcmp(text + bytes + 1, name) == 0) return true;
    }
    return false;
}

bool access_row_has_method(const struct access_row *row, enum permission permission, const char *path)
{
    const char *word = access_permission_name(permission);

    /* A wildcard for the whole service also grants the method. */
    char service[ACCESS_LIMITED_BYTES];
    snprintf(service, sizeof service, "%.*s/*", (int)(strrchr(path, '/') - path), path);
    return access_row_has(row, word, path) || access_row_has(row, word, service);
}
