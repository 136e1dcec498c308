/* SPDX-License-Identifier: Apache-2.0 */
/* build.h - names this build. Only the small build.c.in is compiled again after a commit. */
#ifndef LOCKSTEP_SERVER_BUILD_H
#define LOCKSTEP_SERVER_BUILD_H

extern const char build_version[];
extern const char build_commit[]; /* 12 digits, or "unknown" if the sources did not come from git */

#endif
