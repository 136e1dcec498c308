/* SPDX-License-Identifier: Apache-2.0 */
/* poison.h - lets an allocator tell AddressSanitizer which of its bytes are not in use. Without that sanitizer, the
 * macros do nothing. Thread: any. */
#ifndef LOCKSTEP_BASE_POISON_H
#define LOCKSTEP_BASE_POISON_H

#ifndef __has_feature
#define __has_feature(name) 0
#endif
#if defined(__SANITIZE_ADDRESS__) || __has_feature(address_sanitizer)
#include <sanitizer/asan_interface.h>
#else
#define ASAN_POISON_MEMORY_REGION(at, bytes)   ((void)(at), (void)(bytes))
#define ASAN_UNPOISON_MEMORY_REGION(at, bytes) ((void)(at), (void)(bytes))
#endif

#endif
