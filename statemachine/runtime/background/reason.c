/* SPDX-License-Identifier: Apache-2.0 */
/* reason.c - see reason.h. */
#include "statemachine/runtime/background/reason.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "lockstep/layout.h"

bool reason_format(char *why, const char *format, ...)
{
    char text[WHY_BYTES]; /* `why` may be among the arguments */
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    /* The arguments may contain a client's bytes, so sanitize the text character by character. */
    const uint8_t *begin = (const uint8_t *)text, *end = begin + strlen(text);
    for (const uint8_t *at = begin; at < end;) {
        size_t count = text_utf8_bytes(at, (size_t)(end - at));
        if (count == 0 && at - begin > WHY_BYTES - 5) break; /* the last character was truncated */

        if (count == 0)
            *why++ = '?';
        else if (*at < ' ' || *at == 0x7f || (*at == 0xc2 && at[1] < 0xa0)) /* a control character */
            *why++ = ' ';
        else
            why = mempcpy(why, at, count);
        at += count > 0 ? count : 1;
    }

    *why = 0;
    return false;
}

bool name_is_valid(const char *text)
{
    for (size_t i = 0; text != NULL && i < LOCKSTEP_WORD_BYTES; i++) {
        char c = text[i];
        bool is_allowed = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_';
        if (!is_allowed) return c == 0 && i > 0;
    }
    return false;
}
