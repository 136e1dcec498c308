/* SPDX-License-Identifier: Apache-2.0 */
/* options_file.c - reads the tables and keys of the TOML file, and rejects unknown ones. A running node also calls
 * server_file_check() when the file has changed. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/config.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "server/config/settings.h"
#include "transport/tcp/tcp.h"

/* List the keys that are valid in a table, and return their number. */
static size_t keys_of(const char *table, const char *ret[SERVER_SETTINGS_MAX])
{
    size_t count = 0;
    for (unsigned i = 0; i < setting_count; i++)
        if (setting_key_in(&settings[i], table) != NULL) ret[count++] = setting_key_in(&settings[i], table);
    return count;
}

/* Join the strings of a TOML array with commas, as a flag would have them. */
static int array_apply(struct reader *reader, unsigned number, const struct config_value *array)
{
    const struct setting *setting = &settings[number];
    const struct source source = source_in_file(array->place);
    if (array->type != CONFIG_ARRAY)
        return complain(reader, &source, "%s is %s; write %s", setting->key, config_type_name(array->type),
                        kinds[KIND_LIST].form);

    char text[2 * 4096] = ""; /* longer than any field, so that a truncated list is rejected */
    for (const struct config_value *item = array->as.children.first; item != NULL; item = item->next) {
        if (item->type != CONFIG_STRING)
            return complain(reader, &source, "%s contains %s; write %s", setting->key, config_type_name(item->type),
                            kinds[KIND_LIST].form);
        text_append(text, sizeof text, "%s,", item->as.string.data);
    }
    return setting_apply(reader, number, text, source);
}

/* Check the TOML type, and convert the value to text, so that the file, the environment and flags share one parser. */
static int value_apply(struct reader *reader, unsigned number, const struct config_value *value)
{
    const struct setting *setting = &settings[number];
    char digits[32];
    const char *text = digits;
    if (setting->kind == KIND_LIST) return array_apply(reader, number, value);

    if (setting->kind == KIND_COUNT && value->type == CONFIG_INTEGER) {
        (void)snprintf(digits, sizeof digits, "%lld", (long long)value->as.integer);
    } else if (setting->kind == KIND_SWITCH && value->type == CONFIG_BOOLEAN) {
        text = value->as.boolean ? "true" : "false";
    } else if (setting->kind != KIND_COUNT && setting->kind != KIND_SWITCH && value->type == CONFIG_STRING) {
        text = value->as.string.data;
    } else {
        const char *form = setting_is_number(setting) ? kinds[setting->kind].form : "a string";
        if (setting->kind == KIND_COUNT) form = "a whole number without quotes";
        if (setting->kind == KIND_SWITCH) form = "true or false, without quotes";
        struct source source = source_in_file(value->place);
        return complain(reader, &source, "%s is %s; write %s", setting->key, config_type_name(value->type), form);
    }

    return setting_apply(reader, number, text, source_in_file(value->place));
}

/* Read a key of a table; "" = before the first table. */
static int key_read(struct reader *reader, const char *table, const struct config_value *value)
{
    char key[128];
    (void)snprintf(key, sizeof key, "%s%s%s", table, table[0] != 0 ? "." : "", value->key);
    for (unsigned i = 0; i < setting_count; i++)
        if (!settings[i].is_of_node && strcmp(settings[i].key, key) == 0) return value_apply(reader, i, value);

    /* An unknown key is an error, because a misspelt setting would otherwise be ignored silently. */
    const char *keys[SERVER_SETTINGS_MAX];
    const struct hint hint = hint_of(value->key, keys, keys_of(table, keys));
    const struct source source = source_in_file(value->key_place);
    if (table[0] != 0) return complain(reader, &source, "[%s] has no key \"%.64s\"; %s", table, value->key, hint.text);
    return complain(reader, &source, "there is no key \"%.64s\" before the first table; %s", value->key, hint.text);
}

/* Store the `client` or `peer` address that a member advertises. */
static int advertised_address_store(struct reader *reader, const struct config_value *value, char *to,
                                    struct source *source)
{
    const char *address = value->as.string.data;
    *source = source_in_file(value->place);

    int rc = address_check(reader, source, value->key, address);
    if (rc != 0) return rc;
    if (tcp_address_is_any(address))
        return complain(reader, source,
                        "%s is \"%s\", and nobody can connect to that; write this node's own address here, and "
                        "listen_%s = \"%s\" below it",
                        value->key, address, value->key, address);

    return text_store(reader, source, value->key, address, to, NODE_ADDRESS_BYTES_MAX);
}

/* Read one [node.NAME] table, and add the member. */
static int options_node_read(struct reader *reader, const struct config_value *table)
{
    const char *keys[SERVER_SETTINGS_MAX + 3] = {"client", "peer"};
    size_t key_count = 2 + keys_of("node", keys + 2);
    keys[key_count++] = "certificate_name";
    struct node_options *node = &reader->options->node;
    struct source source = source_in_file(table->key_place);

    if (table->type != CONFIG_TABLE)
        return complain(reader, &source, "[node] has a key \"%.64s\"; a node is a table of its own: [node.NAME]",
                        table->key);
    if (!text_is_name(table->key)) return complain(reader, &source, "node name \"%.80s\"; " TEXT_NAME_FORM, table->key);
    if (node->member_count == RAFT_MEMBERS_MAX)
        return complain(reader, &source, "more than 16 nodes; a cluster has 1 to 16, usually 3 or 5");

    unsigned peer = node->member_count++;
    struct node_member_options *member = &node->members[peer];
    reader->nodes[peer] = table;
    (void)snprintf(member->name, sizeof member->name, "%s", table->key);

    for (const struct config_value *value = table->as.children.first; value != NULL; value = value->next) {
        size_t i = 0;
        while (i < key_count && strcmp(keys[i], value->key) != 0) i++;
        source = source_in_file(value->key_place);
        if (i == key_count)
            return complain(reader, &source, "[node.%s] has no key \"%.64s\"; %s", table->key, value->key,
                            hint_of(value->key, keys, key_count).text);
        if (strcmp(value->key, "certificate_name") == 0) continue; /* access.c reads this key */

        source = source_in_file(value->place);
        if (value->type != CONFIG_STRING)
            return complain(reader, &source, "%s is %s; write a string", value->key, config_type_name(value->type));

        /* own_member_select() reads `data` and the listen addresses later, and only for this node. */
        int rc = 0;
        if (strcmp(value->key, "client") == 0)
            rc = advertised_address_store(reader, value, member->client, &reader->client[peer]);
        else if (strcmp(value->key, "peer") == 0)
            rc = advertised_address_store(reader, value, member->peer, &reader->peer[peer]);
        if (rc != 0) return rc;
    }

    source = source_in_file(table->place);
    if (member->client[0] == 0)
        return complain(reader, &source, "[node.%s] has no client; write client = \"HOST:PORT\"", table->key);
    if (member->peer[0] == 0)
        return complain(reader, &source, "[node.%s] has no peer; write peer = \"HOST:PORT\"", table->key);
    return 0;
}

/* Read one top-level table of the file, or reject an unknown table. */
static int table_read(struct reader *reader, const struct config_value *table)
{
    char names[SERVER_SETTINGS_MAX][32];
    const char *tables[SERVER_SETTINGS_MAX + 2] = {"node"};
    size_t table_count = 1;

    /* Collect the documented tables. [testing] is accepted below, but never suggested. */
    for (unsigned i = 0; i < setting_count; i++) {
        if (settings[i].text == NULL || strchr(settings[i].key, '.') == NULL) continue;
        if (sscanf(settings[i].key, "%31[^.]", names[i]) != 1) continue;
        if (strcmp(names[i], tables[table_count - 1]) != 0) tables[table_count++] = names[i];
    }
    tables[table_count++] = "access";

    const struct source source = source_in_file(table->key_place);
    size_t i = 0;
    while (i < table_count && strcmp(tables[i], table->key) != 0) i++;
    if (i == table_count && strcmp(table->key, "testing") != 0)
        return complain(reader, &source, "there is no table [%.64s]; %s", table->key,
                        hint_of(table->key, tables, table_count).text);
    if (strcmp(table->key, "access") == 0) return 0; /* credentials.c reads this table */

    int rc = 0;
    for (const struct config_value *value = table->as.children.first; value != NULL && rc == 0; value = value->next)
        rc = strcmp(table->key, "node") == 0 ? options_node_read(reader, value) : key_read(reader, table->key, value);
    return rc;
}

int file_read(struct reader *reader)
{
    const struct config_value *root = config_root(reader->config);
    int rc = 0;
    for (const struct config_value *value = root->as.children.first; value != NULL && rc == 0; value = value->next)
        rc = value->type == CONFIG_TABLE ? table_read(reader, value) : key_read(reader, "", value);
    return rc;
}

int server_file_check(const struct config *config, struct server_members *ret_members, char why[SERVER_WHY_BYTES_MAX])
{
    /* Parse into scratch options, so that checking a reloaded file cannot affect the running node. */
    struct reader reader = {.config = config, .options = calloc(1, sizeof *reader.options), .why = why};
    if (reader.options == NULL) return text_fail(LOCKSTEP_ENOMEM, why, SERVER_WHY_BYTES_MAX, "out of memory");

    int rc = file_read(&reader);
    if (rc == 0 && reader.options->node.member_count == 0)
        rc = complain(&reader, &whole_file, "the file names no nodes; write the whole file");
    if (rc == 0 && ret_members != NULL) {
        memcpy(ret_members->list, reader.options->node.members, sizeof ret_members->list);
        ret_members->count = reader.options->node.member_count;
    }

    free(reader.options);
    return rc;
}
