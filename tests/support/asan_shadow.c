/* SPDX-License-Identifier: Apache-2.0 */
/* asan_shadow.c - makes AddressSanitizer keep the pages of its shadow memory. What it detects does not change.
 *
 * A test opens thousands of nodes or state machines, and each reserves megabytes. For each such block, ASan returns
 * the shadow to the kernel twice: when the block is allocated, and when it leaves the quarantine. The resulting page
 * faults would take half of the test's time. */
#include <stdint.h>

const char *__asan_default_options(void);

/* Clear the shadow of a new block with memset(), instead of mapping fresh pages. */
const char *__asan_default_options(void)
{
    return "clear_shadow_mmap_threshold=16777216";
}

/* No option covers the second case, so the linker replaces the function that releases the shadow, which is already
 * cleared. If a version of ASan has no function of this name, the tests are only slower. */
void asan_shadow_keep(uintptr_t block, uintptr_t bytes) __asm__("__wrap_" ASAN_RELEASE_FUNCTION);

void asan_shadow_keep(uintptr_t block, uintptr_t bytes)
{
    (void)block;
    (void)bytes;
}
