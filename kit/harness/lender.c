/* SPDX-License-Identifier: Apache-2.0 */
/* lender.c - see lender.h. Each call gets the next pages of one large mapping. */
#include "kit/harness/lender.h"

#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

enum {
    LENDER_BYTES = 256 << 20,
    LENDER_CALL_BYTES_MAX = 64 << 20, /* so that an infinite loop cannot exhaust memory */
    LENDER_PAGE_BYTES_MIN = 4096,
};

static struct {
    uint8_t *memory;      /* NULL = there is no mapping */
    size_t expired_bytes; /* the current call's memory begins here */
    size_t call_bytes;
    const char *borrowers[LENDER_BYTES / LENDER_PAGE_BYTES_MIN]; /* of the expired pages */
    void (*on_late_use)(const char *borrower);
    struct sigaction inherited;
} lender;

/* Replace a range by untouched pages, which releases its memory. With NULL, make a new mapping. */
static uint8_t *lender_map(uint8_t *at, size_t bytes, int protection)
{
    const int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | (at != NULL ? MAP_FIXED : 0);
    void *memory = mmap(at, bytes, protection, flags, -1, 0);
    return memory != MAP_FAILED ? memory : NULL;
}

static void lender_start_over(void)
{
    lender.memory = lender_map(lender.memory, LENDER_BYTES, PROT_READ | PROT_WRITE);
    lender.expired_bytes = 0;

    /* Otherwise each call could make the kernel clear a huge page. */
    if (lender.memory != NULL) (void)madvise(lender.memory, LENDER_BYTES, MADV_NOHUGEPAGE);
}

static void lender_on_segv(int number, siginfo_t *about, void *context)
{
    const uintptr_t offset = (uintptr_t)about->si_addr - (uintptr_t)lender.memory;
    const bool is_fault = about->si_code > 0; /* otherwise a process has sent the signal */
    (void)context;

    if (is_fault && offset < lender.expired_bytes) lender.on_late_use(lender.borrowers[offset / LENDER_PAGE_BYTES_MIN]);

    /* The instruction runs again after this handler, and then faults into the previous handler. */
    (void)sigaction(number, &lender.inherited, NULL);
    if (!is_fault) (void)raise(number);
}

void lender_open(void (*on_late_use)(const char *borrower))
{
    const struct sigaction on_segv = {.sa_sigaction = lender_on_segv, .sa_flags = SA_ONSTACK | SA_SIGINFO};

    lender.on_late_use = on_late_use;
    lender_start_over();
    (void)sigaction(SIGSEGV, &on_segv, &lender.inherited);
}

void *lender_allocate(size_t bytes)
{
    if (lender.memory == NULL || bytes > LENDER_CALL_BYTES_MAX - lender.call_bytes) return NULL;

    void *memory = lender.memory + lender.expired_bytes + lender.call_bytes;
    lender.call_bytes += roundup(bytes, _Alignof(max_align_t));
    return memory;
}

void lender_expire(const char *borrower)
{
    const size_t bytes = roundup(lender.call_bytes, (size_t)getpagesize());
    if (bytes == 0) return;

    for (size_t at = 0; at < bytes; at += LENDER_PAGE_BYTES_MIN)
        lender.borrowers[(lender.expired_bytes + at) / LENDER_PAGE_BYTES_MIN] = borrower;

    (void)lender_map(lender.memory + lender.expired_bytes, bytes, PROT_NONE);
    lender.expired_bytes += bytes;
    lender.call_bytes = 0;

    if (LENDER_BYTES - lender.expired_bytes < LENDER_CALL_BYTES_MAX) lender_start_over();
}
