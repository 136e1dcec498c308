/* SPDX-License-Identifier: Apache-2.0 */
/* findings.c - see findings.h. */
#include "statemachine/comparison/findings.h"

#include <string.h>

#include "base/text.h"

void findings_add(struct findings *findings, enum finding_level level, const char *format, ...)
{
    struct finding_list *list = &findings->levels[level];
    const uint64_t place = list->count++;
    if (place >= FINDINGS_PER_LEVEL) return;

    va_list arguments;
    va_start(arguments, format);
    text_vformat(list->texts[place], FINDING_BYTES, format, arguments);
    va_end(arguments);
}

bool findings_get(const struct findings *findings, enum finding_level level, size_t number, struct finding *ret)
{
    const struct finding_list *list = &findings->levels[level];
    const uint64_t count = list->count;
    if (number >= count || number > FINDINGS_PER_LEVEL) return false;

    if (number < FINDINGS_PER_LEVEL)
        text_printable(ret->text, sizeof ret->text, list->texts[number], strnlen(list->texts[number], FINDING_BYTES));
    else
        text_format(ret->text, sizeof ret->text, "and %s more", text_write_count(count - FINDINGS_PER_LEVEL).text);
    return true;
}

struct finding finding_count(uint64_t count, const char *noun)
{
    struct finding counted;
    text_format(counted.text, sizeof counted.text, "%s %s%s", text_write_count(count).text, noun,
                count == 1 ? "" : "s");
    return counted;
}
