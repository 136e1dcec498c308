/* SPDX-License-Identifier: Apache-2.0 */
/* medium.h - replays a trace, and tracks which data of a directory is on the disk and which is only in the cache.
 *
 * A crash image is a state that a host may find after a power cut at this moment. Only flushed data is guaranteed:
 *   content  Each 512-byte sector independently holds the bytes of its last flush or of any later write. So writes
 *            are dropped, kept, reordered and torn.
 *   size     A file has the size of its last flush, or any later size.
 *   names    A directory has the entries of its last flush and a prefix of the later changes. A flush of a file does
 *            not cover the file's name. Half-way through a rename, a file has both names.
 *   O_DSYNC  Such a write flushes only the sectors that it touches, as they are at that moment.
 * A write of less than a sector makes a new version of the whole cached sector. Thread: one. */
#ifndef LOCKSTEP_TESTS_MODEL_POWERCUT_MEDIUM_H
#define LOCKSTEP_TESTS_MODEL_POWERCUT_MEDIUM_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "tests/model/powercut/trace.h"

struct medium;

/* Which flushes report success but do nothing. Used to show that the checks can fail. */
enum medium_lie { MEDIUM_HONEST, MEDIUM_FLUSHES_LIE, MEDIUM_DSYNC_LIES };

/* Start with an empty directory that has the inode `root`. */
struct medium *medium_new(uint64_t root, enum medium_lie lie);
/* Start with an existing directory; all contents count as flushed. */
struct medium *medium_open(const char *directory, enum medium_lie lie);
void medium_close(struct medium *medium); /* takes NULL */
void medium_take(struct medium *medium, const struct trace_record *record);
/* Whether the directory matches the records. If not, `why` names a file with an unrecorded change. */
bool medium_compare(const struct medium *medium, const char *directory, char *why, size_t why_capacity);
/* Write the crash image that the seed selects into an empty directory. */
void medium_image(const struct medium *medium, uint64_t seed, const char *directory);

#endif
