/* SPDX-License-Identifier: Apache-2.0 */
/* options_values.c - parses the text of one setting, checks it, and stores it in its field of struct server_options. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/dial.h"
#include "base/slice.h"
#include "base/text.h"
#include "server/config/settings.h"

bool setting_is_text(const struct setting *setting)
{
    return setting->kind == KIND_TEXT || setting->kind == KIND_NAME || setting->kind == KIND_ADDRESS ||
           setting->kind == KIND_LIST;
}

bool setting_is_number(const struct setting *setting)
{
    return kinds[setting->kind].parse != NULL;
}

struct text_bytes number_write(enum kind kind, uint64_t value)
{
    static const struct {
        const char *name;
        uint64_t factor;
    } durations[] = {{"h", 3600000 * MS}, {"s", 1000 * MS}, {"ms", MS}, {"us", 1000}, {"ns", 1}};
    struct text_bytes ret;
    size_t i = value == 0 ? 1 : 0; /* 0s, not 0h */

    if (kind == KIND_BYTES) return text_write_bytes(value);
    if (kind == KIND_COUNT) {
        (void)snprintf(ret.text, sizeof ret.text, "%llu", (unsigned long long)value);
    } else {
        while (value % durations[i].factor != 0) i++;
        (void)snprintf(ret.text, sizeof ret.text, "%llu%s", (unsigned long long)(value / durations[i].factor),
                       durations[i].name);
    }
    return ret;
}

int address_check(struct reader *reader, const struct source *source, const char *key, const char *text)
{
    char host[256], port[8];
    if (!dial_address_split(text, host, port))
        return complain(reader, source, "%s is \"%s\"; write HOST:PORT, such as \"127.0.0.1:7401\" or \"[::1]:7401\"",
                        key, text);
    if (strtoul(port, NULL, 10) == 0)
        return complain(reader, source, "%s has port 0; write the port that others can connect to", key);
    return 0;
}

int text_store(struct reader *reader, const struct source *source, const char *key, const char *text, void *to,
               size_t capacity)
{
    if (strlen(text) >= capacity)
        return complain(reader, source, "%s is longer than %zu bytes; shorten it", key, capacity - 1);
    memcpy(to, text, strlen(text) + 1);
    return 0;
}

uint64_t setting_load(const struct setting *setting, const struct server_options *options)
{
    const void *at = (const uint8_t *)options + setting->offset;
    if (setting->field_bytes == sizeof(bool)) return *(const bool *)at;
    return setting->field_bytes == sizeof(uint32_t) ? *(const uint32_t *)at : *(const uint64_t *)at;
}

/* Store a number in a field of the setting's width. Always returns 0. */
static int setting_store(const struct setting *setting, uint64_t number, void *to)
{
    if (setting->field_bytes == sizeof(bool))
        *(bool *)to = number != 0;
    else if (setting->field_bytes == sizeof(uint32_t))
        *(uint32_t *)to = (uint32_t)number;
    else
        *(uint64_t *)to = number;
    return 0;
}

static int number_store(struct reader *reader, const struct source *source, const struct setting *setting,
                        const char *text, void *to)
{
    uint64_t value;
    if (!kinds[setting->kind].parse(text, &value))
        return complain(reader, source, "%s is \"%s\"; write %s", setting->key, text, kinds[setting->kind].form);
    if (value < setting->min || value > setting->max)
        return complain(reader, source, "%s is %s; the valid range is %s to %s", setting->key, text,
                        number_write(setting->kind, setting->min).text, number_write(setting->kind, setting->max).text);
    return setting_store(setting, value, to);
}

static int choice_store(struct reader *reader, const struct source *source, const struct setting *setting,
                        const char *text, void *to)
{
    const char *const *words = kinds[setting->kind].words;
    for (unsigned i = 0; i < CHOICES_MAX; i++)
        if (words[i] != NULL && strcmp(text, words[i]) == 0) return setting_store(setting, i, to);
    return complain(reader, source, "%s is \"%s\"; write %s", setting->key, text, kinds[setting->kind].form);
}

/* Store a comma-separated list, without the spaces around its items. */
static int list_store(struct reader *reader, const struct source *source, const struct setting *setting,
                      const char *text, char *to)
{
    int rc = text_store(reader, source, setting->key, text, to, setting->field_bytes);
    if (rc != 0) return rc;

    to[0] = 0;
    for (struct slice rest = slice_of(text); rest.size > 0;) {
        struct slice item = slice_split(&rest, ',');
        while (slice_take(&item, " ")) continue;
        while (item.size > 0 && item.data[item.size - 1] == ' ') item.size--;

        if (item.size > 0) text_append(to, setting->field_bytes, "%s%.*s", to[0] != 0 ? "," : "", SLICE_WHOLE(item));
    }
    return 0;
}

int setting_apply(struct reader *reader, unsigned number, const char *text, struct source source)
{
    const struct setting *setting = &settings[number];
    void *to = (uint8_t *)reader->options + setting->offset;
    reader->sources[number] = source;

    if (setting_is_number(setting)) return number_store(reader, &source, setting, text, to);
    if (setting->kind == KIND_LIST) return list_store(reader, &source, setting, text, to);
    if (!setting_is_text(setting)) return choice_store(reader, &source, setting, text, to);

    if (setting->kind == KIND_NAME && !text_is_name(text))
        return complain(reader, &source, "%s is \"%s\"; " TEXT_NAME_FORM, setting->key, text);
    if (setting->kind == KIND_TEXT && *text == 0 && source.origin != ORIGIN_DEFAULT)
        return complain(reader, &source, "%s is empty; leave it out or give it a value", setting->key);

    int rc = setting->kind == KIND_ADDRESS ? address_check(reader, &source, setting->key, text) : 0;
    return rc != 0 ? rc : text_store(reader, &source, setting->key, text, to, setting->field_bytes);
}
