/* SPDX-License-Identifier: Apache-2.0 */
/* corruption_target.c - finds the bytes that corruption.c corrupts, for that file and for the checks. */
#include <stdio.h>
#include <string.h>

#include "kit/sim/world.h"
#include "server/node/layers.h"
#include "storage/log/table.h"
#include "storage/snapshot/file.h"

static const char *const small_files[] = {"boot", "identity"};

uint8_t *corruption_target_bytes(struct world *world, size_t *ret_bytes)
{
    const struct corruption *corruption = &world->corruption;
    struct member *m = &world->members[corruption->i];
    if (corruption->where == CORRUPTION_ENTRY)
        return sim_kv_value(m->host.kv, TABLE_ENTRIES, corruption->number, ret_bytes);
    if (corruption->where == CORRUPTION_STATE)
        return sim_kv_value(m->host.kv, TABLE_STATE, corruption->number, ret_bytes);

    char path[64];
    uint64_t bytes = 0;
    char snapshot[SNAPSHOT_NAME_BYTES];
    snapshot_file_name(snapshot, corruption->number);
    const char *name = "journal";
    if (corruption->where == CORRUPTION_SNAPSHOT) name = snapshot;
    if (corruption->where == CORRUPTION_SMALL_FILE) name = small_files[corruption->number];

    char table[SSTABLE_NAME_BYTES];
    sstable_name(table, corruption->number);
    if (corruption->where == CORRUPTION_TABLE)
        snprintf(path, sizeof path, "n%u/" MANIFEST_DIRECTORY "/%s", corruption->i + 1, table);
    else
        snprintf(path, sizeof path, "n%u/%s", corruption->i + 1, name);
    uint8_t *at = sim_disk_bytes(m->host.disk, path, &bytes);
    *ret_bytes = (size_t)bytes;
    return at;
}

bool corruption_is_unrepaired(struct world *world)
{
    const struct corruption *corruption = &world->corruption;
    size_t all = 0;
    const uint8_t *at = corruption_target_bytes(world, &all);
    return at != NULL && corruption->offset + corruption->count <= all &&
           memcmp(at + corruption->offset, corruption->is, corruption->count) == 0;
}
