/* SPDX-License-Identifier: Apache-2.0 */
/* unpack.c - uses an arena as allocator of protobuf-c. The arena's reset frees all memory. */
#include "proto/unpack.h"

static void *unpack_take(void *arena, size_t bytes)
{
    return arena_allocate(arena, bytes);
}

static void unpack_give(void *arena, void *block)
{
    (void)arena;
    (void)block;
}

ProtobufCMessage *unpack(struct arena *arena, const ProtobufCMessageDescriptor *type, const uint8_t *bytes,
                         size_t count)
{
    ProtobufCAllocator allocator = {.alloc = unpack_take, .free = unpack_give, .allocator_data = arena};
    return protobuf_c_message_unpack(type, &allocator, count, bytes);
}
