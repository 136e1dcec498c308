/* SPDX-License-Identifier: Apache-2.0 */
/* corruption_target.c - finds the bytes that corruption.c corrupts, for that file and for the checks. */
#include <stdio.h>
#include <string.h>

#include "kit/sim/world.h"
#include "server/node/layers.h"
#include "storage/log/frame.h"
#include "storage/log/table.h"
#include "storage/snapshot/file.h"

static const char *const small_files[] = {"boot", "identity"};

enum { TARGET_PATH_BYTES = 64 };

static void corruption_target_path(const struct corruption *corruption, char path[TARGET_PATH_BYTES])
{
    char snapshot[SNAPSHOT_NAME_BYTES];
    snapshot_file_name(snapshot, corruption->number);
    const char *name = "journal";
    if (corruption->where == CORRUPTION_SNAPSHOT) name = snapshot;
    if (corruption->where == CORRUPTION_SMALL_FILE) name = small_files[corruption->number];

    char table[SSTABLE_NAME_BYTES];
    sstable_name(table, corruption->number);
    if (corruption->where == CORRUPTION_TABLE)
        snprintf(path, TARGET_PATH_BYTES, "n%u/" MANIFEST_DIRECTORY "/%s", corruption->i + 1, table);
    else
        snprintf(path, TARGET_PATH_BYTES, "n%u/%s", corruption->i + 1, name);
}

uint8_t *corruption_target_bytes(struct world *world, size_t *ret_bytes)
{
    const struct corruption *corruption = &world->corruption;
    struct member *m = &world->members[corruption->i];
    if (corruption->where == CORRUPTION_ENTRY)
        return sim_kv_value(m->host.kv, TABLE_ENTRIES, corruption->number, ret_bytes);
    if (corruption->where == CORRUPTION_STATE)
        return sim_kv_value(m->host.kv, TABLE_STATE, corruption->number, ret_bytes);

    char path[TARGET_PATH_BYTES];
    uint64_t bytes = 0;
    corruption_target_path(corruption, path);
    uint8_t *at = sim_disk_bytes(m->host.disk, path, &bytes);
    *ret_bytes = (size_t)bytes;
    return at;
}

bool corruption_is_unrepaired(struct world *world)
{
    const struct corruption *corruption = &world->corruption;
    size_t all = 0;
    const uint8_t *at = corruption_target_bytes(world, &all);
    if (corruption->count == 0) return at != NULL && all == corruption->offset;

    return at != NULL && corruption->offset + corruption->count <= all &&
           memcmp(at + corruption->offset, corruption->is, corruption->count) == 0;
}

void corruption_target_restore(struct world *world)
{
    const struct corruption *corruption = &world->corruption;
    if (corruption->count != 0) {
        size_t all = 0;
        memcpy(corruption_target_bytes(world, &all) + corruption->offset, corruption->was, corruption->count);
        return;
    }

    char path[TARGET_PATH_BYTES];
    corruption_target_path(corruption, path);
    sim_disk_put_back(world->members[corruption->i].host.disk, corruption->whole, path);
}

size_t corruption_newest_frame(const uint8_t *journal, size_t bytes, struct frame_header *ret)
{
    struct frame_header frame;
    size_t offset = 0;
    *ret = (struct frame_header){0};

    for (size_t at = FRAME_PAGE_BYTES; at < bytes; at += FRAME_PAGE_BYTES) {
        if (frame_header_read(journal + at, bytes - at, &frame) != 0) continue;
        if (frame.boot < ret->boot || (frame.boot == ret->boot && frame.seq <= ret->seq)) continue;
        *ret = frame;
        offset = at;
    }
    return offset;
}
