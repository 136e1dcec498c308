/* SPDX-License-Identifier: Apache-2.0 */
/* options_errors.c - words the errors of a configuration: where the value came from, and which words are valid. */
#include <ctype.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/config.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "server/config/settings.h"

const struct source whole_file = {.origin = ORIGIN_DEFAULT};

static const char hint_more[] = ", ...";

void environment_name(const char *key, char ret[64])
{
    int at = isupper((unsigned char)*key) ? 0 : snprintf(ret, 64, "LOCKSTEP_");
    for (; *key != 0; key++) ret[at++] = *key == '.' ? '_' : (char)toupper((unsigned char)*key);
    ret[at] = 0;
}

int complain(struct reader *reader, const struct source *source, const char *format, ...)
{
    char text[SERVER_WHY_BYTES_MAX - 128], name[64];
    struct config_error error;
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    if (source->origin == ORIGIN_FILE) {
        (void)config_complain(reader->config, source->place, &error, "%s", text);
        return text_fail(LOCKSTEP_EINVAL, reader->why, SERVER_WHY_BYTES_MAX, "%s", error.text);
    }
    if (source->origin == ORIGIN_FLAG)
        return text_fail(LOCKSTEP_EINVAL, reader->why, SERVER_WHY_BYTES_MAX, "--%s: %s", source->key, text);

    if (source->origin == ORIGIN_ENVIRONMENT) environment_name(source->key, name);
    /* If a default conflicts with another value, the user can set both in the file. */
    return text_fail(LOCKSTEP_EINVAL, reader->why, SERVER_WHY_BYTES_MAX, "%s: %s",
                     source->origin == ORIGIN_DEFAULT ? config_name(reader->config) : name, text);
}

struct source source_in_file(struct config_place place)
{
    return (struct source){.origin = ORIGIN_FILE, .place = place};
}

void hint_add(struct hint *hint, const char *separator, const char *word)
{
    size_t used = strlen(hint->text), more = sizeof hint_more - 1;
    if (used >= more && strcmp(hint->text + used - more, hint_more) == 0) return;

    /* Always leave space for the ellipsis. */
    bool fits = used + strlen(separator) + strlen(word) + more < sizeof hint->text;
    (void)snprintf(hint->text + used, sizeof hint->text - used, "%s%s", fits ? separator : hint_more, fits ? word : "");
}

struct hint hint_of(const char *word, const char *const *words, size_t count)
{
    struct hint ret = {""};
    const char *nearest = text_nearest(word, words, count, false);
    if (nearest != NULL)
        (void)snprintf(ret.text, sizeof ret.text, "did you mean \"%s\"?", nearest);
    else
        for (size_t i = 0; i < count; i++) hint_add(&ret, i == 0 ? "choose one of: " : ", ", words[i]);
    return ret;
}
