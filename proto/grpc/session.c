/* SPDX-License-Identifier: Apache-2.0 */
/* session.c - the code that the gRPC client and server share for driving nghttp2.
 *
 * A session is one HTTP/2 connection, and a stream carries one call. A session has two memory budgets: `protocol`
 * for nghttp2's allocations and the state of calls, and `messages` for message contents. nghttp2 allocates through
 * the functions below, so a peer cannot make the library use unbounded memory. */
#include "proto/grpc/session.h"

#include <string.h>
#include <sys/param.h>

#include "base/slice.h"

/* Flow-control credit of the whole connection. The credit is given back as bytes arrive, so it only needs to cover
 * the bytes on their way. */
enum { CONNECTION_WINDOW_BYTES = 4 << 20 };

static void *session_memory_take(size_t bytes, void *budget)
{
    return pool_take(budget, bytes);
}

static void session_memory_give(void *block, void *budget)
{
    pool_give(budget, block);
}

static void *session_memory_take_cleared(size_t count, size_t each, void *budget)
{
    size_t bytes;
    if (__builtin_mul_overflow(count, each, &bytes)) return NULL;
    void *block = pool_take(budget, bytes);
    if (block != NULL) memset(block, 0, bytes);
    return block;
}

static void *session_memory_resize(void *block, size_t bytes, void *budget)
{
    return pool_resize(budget, block, bytes);
}

int grpc_session_open(struct grpc_session *session, bool is_server, void *codec,
                      void (*configure)(void *codec, nghttp2_session_callbacks *callbacks, nghttp2_option *option),
                      const nghttp2_settings_entry *settings, size_t setting_count)
{
    nghttp2_mem memory = {&session->protocol, session_memory_take, session_memory_give, session_memory_take_cleared,
                          session_memory_resize};
    nghttp2_session_callbacks *callbacks = NULL;
    nghttp2_option *option = NULL;

    int rc = nghttp2_session_callbacks_new(&callbacks);
    if (rc == 0) rc = nghttp2_option_new(&option);
    if (rc == 0) {
        configure(codec, callbacks, option);

        /* The codecs return flow-control credit explicitly, which is how back-pressure reaches the peer. */
        nghttp2_option_set_no_auto_window_update(option, 1);
        nghttp2_option_set_no_closed_streams(option, 1);
        rc = is_server ? nghttp2_session_server_new3(&session->http2, callbacks, codec, option, &memory)
                       : nghttp2_session_client_new3(&session->http2, callbacks, codec, option, &memory);
    }
    nghttp2_option_del(option);
    nghttp2_session_callbacks_del(callbacks);

    if (rc == 0) rc = nghttp2_submit_settings(session->http2, NGHTTP2_FLAG_NONE, settings, setting_count);
    if (rc != 0) return rc;
    return nghttp2_session_set_local_window_size(session->http2, NGHTTP2_FLAG_NONE, 0, CONNECTION_WINDOW_BYTES);
}

size_t grpc_session_send(struct grpc_session *session, uint8_t *to, size_t capacity)
{
    size_t used = 0;
    while (used < capacity) {
        /* nghttp2 returns output in pieces of its own choosing. A piece that did not fit last time must be finished
         * before the next is requested. */
        if (session->rest_bytes == 0) {
            ssize_t made = nghttp2_session_mem_send(session->http2, &session->rest);
            if (made < 0) session->failed = true;
            if (made <= 0) break;
            session->rest_bytes = (size_t)made;
        }

        size_t count = MIN(session->rest_bytes, capacity - used);
        memcpy(to + used, session->rest, count);
        session->rest += count;
        session->rest_bytes -= count;
        used += count;
    }
    return used;
}

int grpc_stream_keep_header(struct grpc_session *session, struct grpc_stream *stream, struct slice name,
                            struct slice value)
{
    /* Keep only lockstep's own metadata. Most calls have none, so the table is allocated on first use. */
    if (!slice_take(&(struct slice){name.data, name.size}, "lockstep-")) return 0;

    if (stream->metadata == NULL) {
        stream->metadata = pool_take(&session->protocol, sizeof *stream->metadata);
        if (stream->metadata == NULL) return NGHTTP2_ERR_CALLBACK_FAILURE;
        grpc_pairs_init(stream->metadata);
    }
    grpc_pairs_add(stream->metadata, name, value);
    return 0;
}

int grpc_stream_fit_window(struct grpc_session *session, struct grpc_stream *stream)
{
    /* A stream's credit is returned only for complete messages, so a message larger than the window would never
     * finish arriving. */
    size_t needed = 2 * grpc_inbox_expected(&stream->inbox);
    if (needed <= stream->window) return 0;

    stream->window = needed;
    return nghttp2_session_set_local_window_size(session->http2, NGHTTP2_FLAG_NONE, stream->id, (int32_t)needed);
}

void grpc_stream_free(struct grpc_session *session, struct grpc_stream *stream)
{
    grpc_inbox_close(&stream->inbox, &session->messages);
    grpc_outbox_close(&stream->outbox);
    pool_give(&session->protocol, stream->metadata);
    if (session->recent == stream) session->recent = NULL;
    pool_give(&session->protocol, stream);
}

void grpc_pairs_init(struct grpc_pairs *pairs)
{
    pairs->count = pairs->bytes = 0;
    pairs->is_incomplete = false;
}

static char *pairs_append_text(struct grpc_pairs *pairs, struct slice text)
{
    char *to = pairs->text + pairs->bytes;
    memcpy(to, text.data, text.size);
    pairs->bytes += (uint32_t)text.size;
    return to;
}

void grpc_pairs_add(struct grpc_pairs *pairs, struct slice name, struct slice value)
{
    const bool is_full = pairs->count == sizeof pairs->pair / sizeof pairs->pair[0];
    const size_t capacity = sizeof pairs->text - pairs->bytes;
    if (is_full || name.size > capacity || value.size > capacity - name.size) {
        pairs->is_incomplete = true;
        return;
    }

    struct grpc_pair *pair = &pairs->pair[pairs->count++];
    pair->name = (struct slice){pairs_append_text(pairs, name), name.size};
    pair->value = (struct slice){pairs_append_text(pairs, value), value.size};
}

/* nghttp2 declares the texts without const, but only reads them. */
nghttp2_nv grpc_nv_copied(struct slice name, struct slice value)
{
    return (nghttp2_nv){.name = (uint8_t *)(uintptr_t)name.data,
                        .value = (uint8_t *)(uintptr_t)value.data,
                        .namelen = name.size,
                        .valuelen = value.size};
}

nghttp2_nv grpc_nv_static(const char *name, const char *value)
{
    nghttp2_nv nv = grpc_nv_copied(slice_of(name), slice_of(value));
    nv.flags = NGHTTP2_NV_FLAG_NO_COPY_NAME | NGHTTP2_NV_FLAG_NO_COPY_VALUE;
    return nv;
}
