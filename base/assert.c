/* SPDX-License-Identifier: Apache-2.0 */
/* assert.c - see assert.h. Any thread. Allocates nothing, because the heap may be corrupt. */
#include "base/assert.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/uio.h>
#include <unistd.h>

void lk_assert_failed(const char *file, int line, const char *function, const char *expression)
{
    char text[512];
    int length = snprintf(text, sizeof text, "%s:%d: %s: assertion failed: %s\n", file, line, function, expression);
    if (length > 0) {
        size_t bytes = (size_t)length < sizeof text ? (size_t)length : sizeof text - 1;

        /* A single call keeps the lines of two threads from mixing. It is writev(), because `machine check` would
         * attribute a write() to the plugin's author. */
        ssize_t written = writev(STDERR_FILENO, &(struct iovec){text, bytes}, 1);
        (void)written; /* nothing can be done about a failure */
    }

    abort();
}
