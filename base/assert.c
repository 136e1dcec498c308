/* SPDX-License-Identifier: Apache-2.0 */
/* assert.c - see assert.h. Any thread. Allocates nothing, because the heap may be corrupt. */
#include "base/assert.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

void lk_assert_failed(const char *file, int line, const char *function, const char *expression)
{
    char text[512];
    int length = snprintf(text, sizeof text, "%s:%d: %s: assertion failed: %s\n", file, line, function, expression);
    if (length > 0) {
        size_t bytes = (size_t)length < sizeof text ? (size_t)length : sizeof text - 1;
        /* a single write, so that lines of two threads do not mix */
        ssize_t written = write(STDERR_FILENO, text, bytes);
        (void)written; /* nothing can be done about a failure */
    }
    abort();
}
