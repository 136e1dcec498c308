/* SPDX-License-Identifier: Apache-2.0 */
/* compress.h - compress and expand a stream of bytes with zstd. No other file uses zstd.h.
 * With the same version of the library, equal input gives equal output, even if the input arrives in other chunks.
 * Thread: one for each stream. Allocates when opened and at the first bytes: about 5 MiB to compress, 1 MiB to
 * expand. */
#ifndef LOCKSTEP_STORAGE_SNAPSHOT_COMPRESS_H
#define LOCKSTEP_STORAGE_SNAPSHOT_COMPRESS_H

#include <stdbool.h>
#include <stddef.h>

struct compress;
struct expand;

/* A range of bytes; the first `done` bytes are already read, or written. */
struct compress_in {
    const void *bytes;
    size_t count, done;
};
struct compress_out {
    void *bytes;
    size_t capacity, done;
};

/* zstd compresses this many bytes at a time. So a call with few bytes never takes longer than one such block, and a
 * thread that makes short calls never delays other threads for long. */
enum { COMPRESS_BLOCK_BYTES = 16 << 10 };

int compress_open(struct compress **ret); /* ENOMEM */
void compress_close(struct compress *stream);
/* Compress until `in` is read or `out` is full. end: `in` is the last input; *ret_ended: all output is written.
 * ENOMEM */
int compress_work(struct compress *stream, struct compress_in *in, struct compress_out *out, bool end, bool *ret_ended);

int expand_open(struct expand **ret); /* ENOMEM */
void expand_close(struct expand *stream);
/* Expand until `in` is read or `out` is full. *ret_ended: the stream has ended, and bytes of `in` after its end are not
 * read.
 * ECORRUPT: not a zstd stream, or a stream with a larger window than compress_work() uses. ENOMEM */
int expand_work(struct expand *stream, struct compress_in *in, struct compress_out *out, bool *ret_ended);

/* Compress, or expand, all of `in` as one frame. ENOMEM; ECORRUPT: `out` is too small, or the frame is invalid. */
int compress_whole(struct compress_in *in, struct compress_out *out);
int expand_whole(struct compress_in *in, struct compress_out *out);

#endif
