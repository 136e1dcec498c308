/* SPDX-License-Identifier: Apache-2.0 */
/* one_thread.c - linked into programs that are declared to have one thread, and so are not run under TSan. Replaces
 * libc's pthread_create, for libraries too, and aborts if a second thread would start. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

int pthread_create(pthread_t *ret, const pthread_attr_t *attributes, void *(*body)(void *context), void *context)
{
    (void)ret, (void)attributes, (void)body, (void)context;
    fputs("a second thread: give this program dep_unit_threads, so that TSan runs it\n", stderr);
    abort();
}
