/* SPDX-License-Identifier: Apache-2.0 */
/* build.h - names this build. Only the small build.c.in is compiled again after a commit. */
#ifndef LOCKSTEP_SERVER_BUILD_H
#define LOCKSTEP_SERVER_BUILD_H

extern const char build_version[]; /* "0.2.0" in a release; "0.3.0-dev" on the way to the next release */
extern const char
    build_commit[]; /* 12 digits, or "unknown" if the sources are neither a checkout nor a release's archive */

#endif
