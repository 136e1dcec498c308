/* SPDX-License-Identifier: Apache-2.0 */
/* step.c - encodes the request for one step of a service query, and the chunks in which the step's output returns.
 * step.h shows both layouts, and calls.c defines the terms. */
#include "statemachine/runner/queries/step.h"

#include <assert.h>

#include "proto/log/entry.h"

struct step_head {
    uint64_t age_ns, origin;
    uint16_t has_request, is_large;
    uint32_t rest_bytes, cursor_bytes, node_bytes;
};

struct chunk_head {
    uint64_t origin, position, rest_bytes;
    uint32_t offset, total_bytes, cursor_bytes, filter_bytes;
    int32_t status;
    uint16_t text_bytes;
    uint8_t is_refusal, next;
};

static_assert(sizeof(struct chunk_head) + STEP_CHUNK_BYTES_MAX + LOCKSTEP_CURSOR_BYTES_MAX + PREFIX_FILTER_BYTES_MAX +
                      STEP_TEXT_BYTES_MAX <=
                  LOCKSTEP_REPLY_BYTES_MAX,
              "a chunk fits into an answer");

static uint8_t *step_put(uint8_t *to, struct lockstep_bytes bytes)
{
    if (bytes.count > 0) memcpy(to, bytes.at, bytes.count);
    return to + bytes.count;
}

static struct lockstep_bytes step_take(const uint8_t **at, size_t count)
{
    *at += count;
    return (struct lockstep_bytes){*at - count, count};
}

bool step_write(const struct step *step, struct buffer *to)
{
    const struct step_head head = {step->age_ns,
                                   step->origin,
                                   step->has_request,
                                   step->is_large,
                                   step->rest_bytes,
                                   (uint32_t)step->cursor.count,
                                   (uint32_t)step->node.count};

    size_t count = step->path.count + 1 + sizeof head + step->cursor.count + step->node.count + step->request.count;
    uint8_t *at = buffer_claim(to, count);
    if (at == NULL) return false;

    at = step_put(at, step->path);
    *at++ = 0;
    at = step_put(at, (struct lockstep_bytes){&head, sizeof head});
    at = step_put(at, step->cursor);
    at = step_put(at, step->node);
    (void)step_put(at, step->request);
    buffer_commit(to, count);
    return true;
}

bool step_read(const uint8_t *bytes, size_t count, struct step *ret)
{
    const struct call_view call = call_view_of(bytes, count);
    struct step_head head;
    if (call.request_bytes < sizeof head) return false;
    memcpy(&head, call.request, sizeof head);
    if ((size_t)head.cursor_bytes + head.node_bytes > call.request_bytes - sizeof head) return false;

    const uint8_t *at = call.request + sizeof head;
    *ret = (struct step){.path = {call.path, call.path_bytes},
                         .has_request = head.has_request != 0,
                         .is_large = head.is_large != 0,
                         .rest_bytes = head.rest_bytes,
                         .age_ns = head.age_ns,
                         .origin = head.origin};
    ret->cursor = step_take(&at, head.cursor_bytes);
    ret->node = step_take(&at, head.node_bytes);
    ret->request = step_take(&at, (size_t)(bytes + count - at));
    return true;
}

size_t step_chunk_write(const struct step_chunk *chunk, uint8_t *to)
{
    const struct chunk_head head = {.origin = chunk->origin,
                                    .position = chunk->position,
                                    .rest_bytes = chunk->rest_bytes,
                                    .offset = chunk->offset,
                                    .total_bytes = chunk->total_bytes,
                                    .cursor_bytes = (uint32_t)chunk->cursor.count,
                                    .filter_bytes = (uint32_t)chunk->filter.count,
                                    .text_bytes = (uint16_t)chunk->text.count,
                                    .status = chunk->status,
                                    .is_refusal = chunk->is_refusal,
                                    .next = (uint8_t)chunk->next};

    uint8_t *at = step_put(to, (struct lockstep_bytes){&head, sizeof head});
    at = step_put(at, chunk->responses);
    at = step_put(at, chunk->cursor);
    at = step_put(at, chunk->filter);
    return (size_t)(step_put(at, chunk->text) - to);
}

bool step_chunk_read(const uint8_t *bytes, size_t count, struct step_chunk *ret)
{
    struct chunk_head head;
    if (count < sizeof head) return false;
    memcpy(&head, bytes, sizeof head);

    /* The chunk comes from the runner's process, so validate every length before use (X1). */
    size_t other_bytes = sizeof head + head.cursor_bytes + head.filter_bytes + head.text_bytes;
    if (head.cursor_bytes > LOCKSTEP_CURSOR_BYTES_MAX || head.filter_bytes > PREFIX_FILTER_BYTES_MAX) return false;
    if (head.text_bytes > STEP_TEXT_BYTES_MAX || other_bytes > count) return false;
    if (head.total_bytes > LOCKSTEP_STEP_BYTES_MAX || head.rest_bytes > LOCKSTEP_RESPONSE_BYTES_MAX) return false;
    if (head.offset + (count - other_bytes) > head.total_bytes) return false;
    if (head.next > STEP_NEXT_POSTPONED || head.position >= UINT64_MAX / 2) return false;

    const uint8_t *at = bytes + sizeof head;
    *ret = (struct step_chunk){.offset = head.offset,
                               .total_bytes = head.total_bytes,
                               .status = head.status,
                               .is_refusal = head.is_refusal != 0,
                               .next = (enum step_next)head.next,
                               .rest_bytes = (uint32_t)head.rest_bytes,
                               .origin = head.origin,
                               .position = head.position};
    ret->responses = step_take(&at, count - other_bytes);
    ret->cursor = step_take(&at, head.cursor_bytes);
    ret->filter = step_take(&at, head.filter_bytes);
    ret->text = step_take(&at, head.text_bytes);
    return true;
}
