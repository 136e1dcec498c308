/* SPDX-License-Identifier: Apache-2.0 */
/* truncate.h - truncates one file of a crash image, as the repair of a file system can. Thread: one. */
#ifndef LOCKSTEP_TESTS_MODEL_POWERCUT_TRUNCATE_H
#define LOCKSTEP_TESTS_MODEL_POWERCUT_TRUNCATE_H

#include <stdint.h>

/* What `lockstep inspect --verify` says about the result. */
enum truncate_outcome {
    TRUNCATE_INTACT,          /* a start must find all promises */
    TRUNCATE_REJECTED,        /* a start must fail */
    TRUNCATE_NOTHING_TO_OPEN, /* no start had completed, or an SSTable is corrupt, which only a running node handles */
};

/* The seed chooses the file in the data directory, and the offset. */
enum truncate_outcome truncate_any_file(const char *directory, uint64_t seed);

#endif
