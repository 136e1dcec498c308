/* SPDX-License-Identifier: Apache-2.0 */
/* content.c - read the data that a state machine wrote into a snapshot, from the snapshot's compressed chunks.
 * Thread: the reader's. Owns: a chunk, and the stream that expands it. */
#include <stdlib.h>

#include "lockstep/errors.h"
#include "storage/snapshot/compress.h"
#include "storage/snapshot/snapshot.h"

struct storage_content {
    struct storage_reader *reader;
    enum storage_which which;
    struct expand *stream;
    struct storage_snapshot is; /* the snapshot that the chunks so far belong to */
    uint64_t next;              /* offset of the next chunk */
    struct compress_in in;      /* the current chunk, and how much of it zstd has consumed */
    bool ended;
    uint8_t chunk[SNAPSHOT_CHUNK_BYTES_MAX];
};

int storage_content_open(struct storage_reader *reader, enum storage_which which, struct storage_content **ret)
{
    struct storage_content *content = calloc(1, sizeof *content);
    if (content == NULL) return LOCKSTEP_ENOMEM;

    content->reader = reader;
    content->which = which;
    content->in.bytes = content->chunk;
    int rc = expand_open(&content->stream);
    if (rc != 0) {
        free(content);
        return rc;
    }

    *ret = content;
    return 0;
}

void storage_content_close(struct storage_content *content)
{
    if (content == NULL) return;
    expand_close(content->stream);
    free(content);
}

/* Load the next compressed chunk. Returns EGONE if the snapshot was replaced since the previous chunk. */
static int content_next_chunk(struct storage_content *content)
{
    struct storage_snapshot is;
    if (content->next > 0 && content->next == content->is.bytes) return LOCKSTEP_ECORRUPT; /* the stream has no end */

    content->in.done = content->in.count = 0;
    int rc =
        storage_chunk_read(content->reader, content->which, content->next, &is, content->chunk, &content->in.count);
    if (rc != 0) return rc;

    /* Each chunk is read by opening the file again, so a newer snapshot may have taken its place. */
    if (content->next > 0 && is.checksum != content->is.checksum) return LOCKSTEP_EGONE;

    content->is = is;
    content->next += content->in.count;
    return 0;
}

int storage_content_read(struct storage_content *content, void *to, size_t capacity, size_t *ret_count)
{
    struct compress_out out = {.bytes = to, .capacity = capacity};
    *ret_count = 0;

    while (!content->ended && out.done < capacity) {
        size_t before = out.done;
        int rc = expand_work(content->stream, &content->in, &out, &content->ended);

        /* No output, despite free capacity, means that zstd needs more input. */
        if (rc == 0 && !content->ended && out.done == before) rc = content_next_chunk(content);
        if (rc != 0) return rc;
    }

    if (content->ended && (content->in.done < content->in.count || content->next != content->is.bytes))
        return LOCKSTEP_ECORRUPT; /* data after the end of the stream */

    *ret_count = out.done;
    return 0;
}

const struct storage_snapshot *storage_content_snapshot(const struct storage_content *content)
{
    return &content->is;
}
