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
        /* One call, so that lines of two threads do not mix. `machine check` would take write() for the author's. */
        ssize_t written = writev(STDERR_FILENO, &(struct iovec){text, bytes}, 1);
        (void)written; /* nothing can be done about a failure */
    }
    abort();
}
