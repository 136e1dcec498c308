/* SPDX-License-Identifier: Apache-2.0 */
/* build.h - the version and commit of this build. They live in build.c.in, so a commit recompiles only that file. */
#ifndef LOCKSTEP_SERVER_BUILD_H
#define LOCKSTEP_SERVER_BUILD_H

/* "0.4.0" in a release; "0.5.0-dev" between releases. */
extern const char build_version[];

/* 12 hex digits, or "unknown" if the sources are neither a checkout nor a release archive. */
extern const char build_commit[];

#endif
