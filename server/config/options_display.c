/* SPDX-License-Identifier: Apache-2.0 */
/* options_display.c - describes the settings for help and the manual, and lists their effective values with the source
 * of each. */
#include <stdio.h>
#include <string.h>

#include "base/buffer.h"
#include "base/text.h"
#include "server/api/port/access.h"
#include "server/config/settings.h"

static struct server_origin origin_of(const struct source *source)
{
    struct server_origin ret = {"default"};
    switch (source->origin) {
    case ORIGIN_DEFAULT: break;
    case ORIGIN_FILE: (void)snprintf(ret.text, sizeof ret.text, "line %u", source->place.line); break;
    case ORIGIN_ENVIRONMENT: environment_name(source->key, ret.text); break;
    case ORIGIN_FLAG: (void)snprintf(ret.text, sizeof ret.text, "flag"); break;
    }
    return ret;
}

void origins_keep(const struct reader *reader)
{
    struct server_origins *origins = &reader->options->origins;
    for (unsigned i = 0; i < setting_count; i++) origins->settings[i] = origin_of(&reader->sources[i]);
    for (unsigned i = 0; i < reader->options->node.member_count; i++) {
        origins->client[i] = origin_of(&reader->client[i]);
        origins->peer[i] = origin_of(&reader->peer[i]);
    }
}

/* Format a setting's effective value. The result may point into `scratch`. */
static const char *setting_value(const struct setting *setting, const struct server_options *options,
                                 struct text_bytes *scratch)
{
    if (setting_is_text(setting)) return (const char *)options + setting->offset;
    uint64_t number = setting_load(setting, options);
    if (!setting_is_number(setting)) return kinds[setting->kind].words[number];
    *scratch = number_write(setting->kind, number);
    return scratch->text;
}

/* Visit each client's permissions, as a comma-separated list. */
static void permissions_visit(const struct access *access, server_value_visitor *visit, void *context)
{
    for (size_t i = 0; i < access->count; i++) {
        char key[128];
        char permissions[128 + ACCESS_LIMITED_MAX * ACCESS_LIMITED_BYTES] = "";

        if (access->rows[i].is_proxy) text_append(permissions, sizeof permissions, ACCESS_PROXY);
        for (unsigned permission = 1; permission <= PERMISSIONS_ALL; permission *= 2)
            if ((access->rows[i].permissions & permission) != 0)
                text_append(permissions, sizeof permissions, "%s%s", permissions[0] != 0 ? "," : "",
                            access_permission_name(permission));
        for (unsigned k = 0; k < access->rows[i].limited_count; k++)
            text_append(permissions, sizeof permissions, "%s%s", permissions[0] != 0 ? "," : "",
                        access->rows[i].limited[k]);

        (void)snprintf(key, sizeof key, "access.%s", access->rows[i].name);
        visit(context, key, permissions, "file");
    }
}

/* The map has one row per certificate name. Visit each node or client once, with all of its names. */
static void certificate_names_visit(const struct certificate_map *map, server_value_visitor *visit, void *context)
{
    for (size_t i = 0; i < map->count; i++) {
        const struct certificate_mapping *row = &map->rows[i];
        char key[128];
        char names[CERTIFICATE_HOSTS_BYTES_MAX] = "";
        size_t first = SIZE_MAX;

        for (size_t k = 0; k < map->count; k++) {
            if (map->rows[k].kind != row->kind || strcmp(map->rows[k].name, row->name) != 0) continue;
            text_append(names, sizeof names, "%s%s", first != SIZE_MAX ? "," : "", map->rows[k].from);
            if (first == SIZE_MAX) first = k;
        }

        (void)snprintf(key, sizeof key, "%s.%s.certificate_name", row->kind == HOLDER_NODE ? "node" : "access",
                       row->name);
        if (first == i) visit(context, key, names, "file");
    }
}

void server_values_visit(const struct server_options *options, const struct access *access, server_value_visitor *visit,
                         void *context)
{
    char key[128];
    for (unsigned i = 0; i < setting_count; i++) {
        struct text_bytes scratch;
        if (settings[i].text == NULL || (setting_key_in(&settings[i], "tls") != NULL && !options->tls.on)) continue;
        visit(context, settings[i].key, setting_value(&settings[i], options, &scratch),
              options->origins.settings[i].text);
    }

    for (unsigned i = 0; i < options->node.member_count; i++) {
        const struct node_member_options *member = &options->node.members[i];
        (void)snprintf(key, sizeof key, "node.%s.client", member->name);
        visit(context, key, member->client, options->origins.client[i].text);
        (void)snprintf(key, sizeof key, "node.%s.peer", member->name);
        visit(context, key, member->peer, options->origins.peer[i].text);
    }

    if (access == NULL) return;
    permissions_visit(access, visit, context);
    certificate_names_visit(&access->map, visit, context);
}

void server_value_print(void *buffer, const char *key, const char *value, const char *origin)
{
    (void)buffer_print(buffer, "%-23s  %-21s  %s\n", key, value[0] != 0 ? value : "-", origin);
}

bool server_setting_describe(unsigned number, struct server_setting *ret)
{
    /* Callers count only documented settings, so skip the test-only rows. */
    for (unsigned i = 0; i <= number && i < setting_count; i++)
        if (settings[i].text == NULL) number++;
    if (number >= setting_count) return false;

    const struct setting *setting = &settings[number];
    const char *quote = setting->kind == KIND_COUNT || setting->kind == KIND_SWITCH ? "" : "\"";
    *ret = (struct server_setting){.key = setting->key, .text = setting->text, .is_of_node = setting->is_of_node};

    if (setting->default_value != NULL && setting->default_value[0] != 0)
        text_append(ret->default_value, sizeof ret->default_value, "%s%s%s", quote, setting->default_value, quote);

    if (setting_is_number(setting))
        text_append(ret->range, sizeof ret->range, "%s to %s", number_write(setting->kind, setting->min).text,
                    number_write(setting->kind, setting->max).text);
    if (setting->is_power_of_two) text_append(ret->range, sizeof ret->range, ", a power of two");

    for (unsigned i = 0; i < CHOICES_MAX; i++)
        if (kinds[setting->kind].words[i] != NULL)
            text_append(ret->range, sizeof ret->range, "%s%s", ret->range[0] != 0 ? ", " : "",
                        kinds[setting->kind].words[i]);
    return true;
}
