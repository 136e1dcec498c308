/* SPDX-License-Identifier: Apache-2.0 */
/* system.h - describes versions, kernel, limits and mounts, for a support bundle. Reading the mounts can block, so a
 * node does this once, at its start. Thread: the starting thread. */
#ifndef LOCKSTEP_SERVER_SYSTEM_H
#define LOCKSTEP_SERVER_SYSTEM_H

enum { SYSTEM_TEXT_BYTES_MAX = 65536 };

/* The mounts come last, and are cut off if the text has no room. */
void system_describe(char ret[SYSTEM_TEXT_BYTES_MAX]);

#endif
