/* SPDX-License-Identifier: Apache-2.0 */
/* lender.h - memory that a state machine may use during one call, and that becomes inaccessible afterwards.
 * In a node, a pointer that is kept for a later call often finds the old bytes, until the memory is reused. Here its
 * first use crashes the process, so the backtrace shows the faulty line.
 * Thread: the child process's only thread. There is one lender per process. */
#ifndef LOCKSTEP_KIT_HARNESS_LENDER_H
#define LOCKSTEP_KIT_HARNESS_LENDER_H

#include <stddef.h>

/* Call this after crash_watch(), whose handler then gets the crash.
 * on_late_use  is called in a signal handler, with the `borrower` of the expired memory */
void lender_open(void (*on_late_use)(const char *borrower));

/* Returns memory with the alignment of malloc. NULL = the call has borrowed 64 MiB, or the address space is limited. */
void *lender_allocate(size_t bytes);

/* End the call, and protect its memory until many later calls have used up the address range.
 * borrower  names the call's function; not copied */
void lender_expire(const char *borrower);

#endif
