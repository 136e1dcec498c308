/* SPDX-License-Identifier: Apache-2.0 */
/* rot_target.c - finds the bytes that rot.c corrupts, for that file and for the checks. */
#include <stdio.h>
#include <string.h>

#include "kit/sim/world.h"
#include "server/node/layers.h"
#include "storage/log/table.h"
#include "storage/snapshot/file.h"

static const char *const small_files[] = {"boot", "identity"};

uint8_t *rot_target_bytes(struct world *world, size_t *ret_bytes)
{
    const struct rot *rot = &world->rot;
    struct member *m = &world->members[rot->i];
    if (rot->where == ROT_ENTRY) return sim_kv_value(m->host.kv, TABLE_ENTRIES, rot->number, ret_bytes);
    if (rot->where == ROT_STATE) return sim_kv_value(m->host.kv, TABLE_STATE, rot->number, ret_bytes);

    char path[64];
    uint64_t bytes = 0;
    char snapshot[SNAPSHOT_NAME_BYTES];
    snapshot_file_name(snapshot, rot->number);
    const char *name = "journal";
    if (rot->where == ROT_SNAPSHOT) name = snapshot;
    if (rot->where == ROT_SMALL_FILE) name = small_files[rot->number];

    char table[SSTABLE_NAME_BYTES];
    sstable_name(table, rot->number);
    if (rot->where == ROT_TABLE)
        snprintf(path, sizeof path, "n%u/" MANIFEST_DIRECTORY "/%s", rot->i + 1, table);
    else
        snprintf(path, sizeof path, "n%u/%s", rot->i + 1, name);
    uint8_t *at = sim_disk_bytes(m->host.disk, path, &bytes);
    *ret_bytes = (size_t)bytes;
    return at;
}

bool rot_is_unrepaired(struct world *world)
{
    const struct rot *rot = &world->rot;
    size_t all = 0;
    const uint8_t *at = rot_target_bytes(world, &all);
    return at != NULL && rot->offset + rot->count <= all && memcmp(at + rot->offset, rot->is, rot->count) == 0;
}
