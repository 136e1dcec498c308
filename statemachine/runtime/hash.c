/* SPDX-License-Identifier: Apache-2.0 */
/* hash.c - xxHash for the runtimes, compiled from its header, so that a plugin needs no library for it. */
#define XXH_STATIC_LINKING_ONLY
#define XXH_IMPLEMENTATION
#include <xxhash.h>
