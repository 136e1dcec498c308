/* SPDX-License-Identifier: Apache-2.0 */
/* trace.h - the recorder's output: everything that a process did to the files below one directory, in order.
 *
 *   record {header, payload, zeros up to 8 bytes} │ record │ ...
 *
 * Records identify a file by inode, so a rename does not affect earlier writes. Paths are relative to the recorded
 * directory, which is ".". A record is written after the call has taken effect; only writes are recorded before
 * other threads may see them. */
#ifndef LOCKSTEP_TESTS_MODEL_POWERCUT_TRACE_H
#define LOCKSTEP_TESTS_MODEL_POWERCUT_TRACE_H

#include <stddef.h>
#include <stdint.h>

enum trace_type {
    TRACE_BEGIN = 1,       /* a process begins; inode: the directory's */
    TRACE_CREATE = 2,      /* a new, empty file; payload: path */
    TRACE_DIRECTORY = 3,   /* a new directory; payload: path */
    TRACE_WRITE = 4,       /* payload at offset */
    TRACE_SIZE = 5,        /* the size becomes offset: truncated, or space was made */
    TRACE_FLUSH = 6,       /* flushes all changes of the file before record number `covers` */
    TRACE_FLUSH_RANGE = 7, /* an O_DSYNC write: like TRACE_FLUSH, but only `count` bytes at `offset` */
    TRACE_FLUSH_NAMES = 8, /* like TRACE_FLUSH, for a directory's own entries */
    TRACE_RENAME = 9,      /* payload: from, 0, to, 0 */
    TRACE_UNLINK = 10,     /* payload: path */
    TRACE_NOTE = 11,       /* not an operation: the program notes a promise of the storage */
};

struct trace_record {
    uint32_t type, bytes; /* bytes: size of the payload; paths include their final 0 */
    uint64_t inode, offset, count;
    uint64_t covers;  /* records of this trace before the flush began */
    uint64_t time_ns; /* CLOCK_MONOTONIC */
};

static inline const void *trace_payload(const struct trace_record *record)
{
    return record + 1;
}

static inline size_t trace_record_bytes(const struct trace_record *record)
{
    return sizeof *record + ((record->bytes + 7u) & ~(size_t)7);
}

#endif
