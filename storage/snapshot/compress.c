/* SPDX-License-Identifier: Apache-2.0 */
/* compress.c - see compress.h.
 * Level 1: the same CPUs apply commands at the same time, so speed matters more than size. The window limits how
 * much memory a reader allocates, even for corrupt input. */
#include "storage/snapshot/compress.h"

#include <stdlib.h>
#include <zstd.h>
#include <zstd_errors.h>

#include "lockstep/errors.h"

enum { LEVEL = 1, WINDOW_LOG = 19 };

struct compress {
    ZSTD_CCtx *context;
    size_t block_bytes; /* read since the last block of COMPRESS_BLOCK_BYTES */
};

struct expand {
    ZSTD_DCtx *context;
    bool ended;
};

static int from_zstd(size_t rc)
{
    if (!ZSTD_isError(rc)) return 0;
    return ZSTD_getErrorCode(rc) == ZSTD_error_memory_allocation ? LOCKSTEP_ENOMEM : LOCKSTEP_ECORRUPT;
}

int compress_open(struct compress **ret)
{
    struct compress *stream = calloc(1, sizeof *stream);
    if (stream == NULL) return LOCKSTEP_ENOMEM;

    stream->context = ZSTD_createCCtx();
    if (stream->context == NULL ||
        ZSTD_isError(ZSTD_CCtx_setParameter(stream->context, ZSTD_c_compressionLevel, LEVEL)) ||
        ZSTD_isError(ZSTD_CCtx_setParameter(stream->context, ZSTD_c_windowLog, WINDOW_LOG))) {
        compress_close(stream);
        return LOCKSTEP_ENOMEM;
    }

    *ret = stream;
    return 0;
}

void compress_close(struct compress *stream)
{
    if (stream == NULL) return;
    ZSTD_freeCCtx(stream->context);
    free(stream);
}

int compress_work(struct compress *stream, struct compress_in *in, struct compress_out *out, bool end, bool *ret_ended)
{
    ZSTD_inBuffer from = {.src = in->bytes, .pos = in->done};
    ZSTD_outBuffer to = {.dst = out->bytes, .size = out->capacity, .pos = out->done};
    size_t rc;
    bool has_work;

    do {
        /* Feed zstd up to the next block boundary, and flush there. Boundaries depend only on the position in the
         * stream, so the output does not depend on how the caller splits the input. */
        size_t before = from.pos;
        size_t block_left = COMPRESS_BLOCK_BYTES - stream->block_bytes;
        ZSTD_EndDirective directive;
        if (in->count - before >= block_left) {
            from.size = before + block_left;
            directive = ZSTD_e_flush;
        } else {
            from.size = in->count;
            directive = end ? ZSTD_e_end : ZSTD_e_continue;
        }

        /* For a flush or the end, zstd returns 0 once all buffered output has been written. */
        rc = ZSTD_compressStream2(stream->context, &to, &from, directive);
        stream->block_bytes += from.pos - before;
        if (directive == ZSTD_e_flush && rc == 0) stream->block_bytes = 0;
        *ret_ended = directive == ZSTD_e_end && rc == 0;

        bool output_pending = directive != ZSTD_e_continue && rc > 0;
        has_work = from.pos < in->count || output_pending || (end && !*ret_ended);
    } while (!ZSTD_isError(rc) && to.pos < to.size && has_work);

    in->done = from.pos;
    out->done = to.pos;
    return from_zstd(rc);
}

int expand_open(struct expand **ret)
{
    struct expand *stream = calloc(1, sizeof *stream);
    if (stream == NULL) return LOCKSTEP_ENOMEM;

    stream->context = ZSTD_createDCtx();
    if (stream->context == NULL ||
        ZSTD_isError(ZSTD_DCtx_setParameter(stream->context, ZSTD_d_windowLogMax, WINDOW_LOG))) {
        expand_close(stream);
        return LOCKSTEP_ENOMEM;
    }

    *ret = stream;
    return 0;
}

void expand_close(struct expand *stream)
{
    if (stream == NULL) return;
    ZSTD_freeDCtx(stream->context);
    free(stream);
}

int expand_work(struct expand *stream, struct compress_in *in, struct compress_out *out, bool *ret_ended)
{
    ZSTD_inBuffer from = {.src = in->bytes, .size = in->count, .pos = in->done};
    ZSTD_outBuffer to = {.dst = out->bytes, .size = out->capacity, .pos = out->done};
    size_t rc = 1, before;

    /* Call the library at least once, even without new input: output that did not fit before may be waiting. */
    do {
        before = from.pos + to.pos;
        if (stream->ended) break;
        rc = ZSTD_decompressStream(stream->context, &to, &from);
        stream->ended = rc == 0;
    } while (!ZSTD_isError(rc) && to.pos < to.size && from.pos + to.pos > before);

    in->done = from.pos;
    out->done = to.pos;
    *ret_ended = stream->ended;
    return from_zstd(rc);
}

static int compress_whole_end(struct compress_in *in, struct compress_out *out, size_t result)
{
    if (ZSTD_isError(result)) return from_zstd(result);

    in->done = in->count;
    out->done += result;
    return 0;
}

int compress_whole(struct compress_in *in, struct compress_out *out)
{
    const char *from = (const char *)in->bytes + in->done;
    char *to = (char *)out->bytes + out->done;

    return compress_whole_end(in, out, ZSTD_compress(to, out->capacity - out->done, from, in->count - in->done, LEVEL));
}

int expand_whole(struct compress_in *in, struct compress_out *out)
{
    const char *from = (const char *)in->bytes + in->done;
    char *to = (char *)out->bytes + out->done;

    return compress_whole_end(in, out, ZSTD_decompress(to, out->capacity - out->done, from, in->count - in->done));
}
