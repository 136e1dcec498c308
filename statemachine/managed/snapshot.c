/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - writes the state of a managed machine, restores it, and lets a new version convert it.
 * Thread: the machine's; managed_snapshot_write() runs on the writer's, and reads only the frozen state.
 *
 *   a snapshot   head (48 bytes), then each struct pair, in the order of the keys
 *   head         0 magic u32  4 version u32  8 quota u64  16 pairs u64  24 bytes of keys and values u64  32 hash: two u64
 *
 * Rules, worded in README.md: MS5 checked-while-written; MS7 same-map-after-upgrade. */
#include <stdio.h>
#include <stdlib.h>

#include "base/assert.h"
#include "statemachine/managed/managed_internal.h"

enum { MANAGED_MAGIC = 0x534d534c }; /* "LSMS" */

struct managed_head {
    uint32_t magic, version;
    uint64_t quota_bytes;
    struct tree_totals totals;
};
static_assert(sizeof(struct managed_head) == 48, "no padding is written");

static bool managed_totals_equal(const struct tree_totals *a, const struct tree_totals *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

/* --- writing --- */

int managed_snapshot_begin(void *machine, void **ret_snapshot)
{
    struct managed *managed = machine;
    struct managed_head *head = malloc(sizeof *head);
    if (head == NULL) return LOCKSTEP_ENOMEM;
    if (!tree_freeze(managed->call.tree)) {
        free(head);
        return LOCKSTEP_EINVAL;
    }
    *head = (struct managed_head){MANAGED_MAGIC, managed_runtime.version.format, managed->quota_bytes,
                                  *tree_totals(managed->call.tree)};
    *ret_snapshot = head;
    return 0;
}

struct managed_output {
    struct lockstep_writer *writer;
    struct tree_totals totals; /* of the pairs that were written */
};

static int managed_write_pair(void *context, const struct pair *pair)
{
    struct managed_output *output = context;
    tree_totals_add(&output->totals, pair);
    return output->writer->write(output->writer, pair, pair_bytes(pair));
}

int managed_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    const struct managed *managed = machine;
    const struct managed_head *head = snapshot;
    struct managed_output output = {.writer = writer};
    int rc = writer->write(writer, head, sizeof *head);
    if (rc == 0) rc = tree_frozen_each(managed->call.tree, managed_write_pair, &output);
    if (rc != 0 || managed_totals_equal(&output.totals, &head->totals)) return rc;
    /* MS5: the process ends, so the machine starts again from the previous snapshot. */
    const struct lockstep_host *host = managed->call.face.host;
    host->log(host->context, "the map in memory is corrupt; a machine must not write to the bytes that lockstep_get() "
                             "and lockstep_next() return");
    abort();
}

void managed_snapshot_end(void *machine, void *snapshot)
{
    struct managed *managed = machine;
    tree_thaw(managed->call.tree);
    free(snapshot);
}

/* --- restoring --- */

static int managed_explain(struct lockstep_reader *reader, int error, const char *why)
{
    reader->explain(reader, why);
    return error;
}

static int managed_read(struct lockstep_reader *reader, void *to, size_t bytes)
{
    for (size_t done = 0, count; done < bytes; done += count) {
        int rc = reader->read(reader, (uint8_t *)to + done, bytes - done, &count);
        if (rc != 0) return rc;
        if (count == 0) return managed_explain(reader, LOCKSTEP_ECORRUPT, "the snapshot ends too early");
    }
    return 0;
}

/* last_key  the key that was read before; becomes the key of this pair */
static int managed_read_pair(struct lockstep_reader *reader, struct tree *tree, struct lockstep_bytes *last_key)
{
    struct pair sizes;
    int rc = managed_read(reader, &sizes, sizeof sizes);
    if (rc != 0) return rc;
    if (sizes.key_bytes > LOCKSTEP_STATE_KEY_BYTES_MAX || sizes.value_bytes > LOCKSTEP_STATE_VALUE_BYTES_MAX)
        return managed_explain(reader, LOCKSTEP_ECORRUPT, "a key or a value in the snapshot is too long");
    struct pair *pair = pair_allocate(sizes.key_bytes, sizes.value_bytes);
    if (pair == NULL) return LOCKSTEP_ENOMEM;
    rc = managed_read(reader, pair->bytes, pair_bytes(pair) - sizeof *pair);
    if (rc == 0 && tree_compare_keys(*last_key, pair_key(pair)) >= 0)
        rc = managed_explain(reader, LOCKSTEP_ECORRUPT, "the keys in the snapshot are out of order");
    if (rc == 0 && !tree_append(tree, pair)) rc = LOCKSTEP_ENOMEM;
    if (rc == 0)
        *last_key = pair_key(pair);
    else
        free(pair);
    return rc;
}

static int managed_read_state(struct managed *managed, struct lockstep_reader *reader)
{
    struct tree *tree = managed->call.tree;
    struct managed_head head;
    struct lockstep_bytes last_key = {0};
    if (managed_read(reader, &head, sizeof head) != 0 || head.magic != MANAGED_MAGIC)
        return managed_explain(reader, LOCKSTEP_ECORRUPT, "the snapshot was not written by a managed machine");
    if (!runtime_reads_format(&managed_runtime.version, head.version))
        return managed_explain(reader, LOCKSTEP_EVERSION, RUNTIME_OTHER_FORMAT);
    managed->quota_bytes = head.quota_bytes;
    int rc = 0;
    for (uint64_t i = 0; rc == 0 && i < head.totals.count; i++) rc = managed_read_pair(reader, tree, &last_key);
    uint8_t extra;
    size_t extra_bytes = 0;
    if (rc == 0) rc = reader->read(reader, &extra, sizeof extra, &extra_bytes);
    if (rc == 0 && (extra_bytes != 0 || !managed_totals_equal(tree_totals(tree), &head.totals)))
        rc = managed_explain(reader, LOCKSTEP_ECORRUPT, "the snapshot does not match its hash");
    return rc;
}

/* MS7 */
static int managed_convert(struct managed *managed, struct lockstep_reader *reader)
{
    struct managed_call *call = &managed->call;
    char why[256];
    int returned = managed->definition->convert(managed_call_begin(call, NULL, true), reader->version);
    int result = managed_call_end(call, returned, NULL);
    if (result == 0) return 0;
    snprintf(why, sizeof why, "convert() refuses the state of version %s: %.*s", reader->version,
             (int)call->reply_bytes, call->reply);
    return managed_explain(reader, result < 0 ? result : LOCKSTEP_EINVAL, why);
}

/* The call may only read, so its first change ends it with a refusal. */
static bool managed_convert_would_change(struct managed *managed, const char *from_version)
{
    int returned = managed->definition->convert(managed_call_begin(&managed->call, NULL, false), from_version);
    return managed_call_end(&managed->call, returned, NULL) == LOCKSTEP_READ_ONLY;
}

/* A convert() that also changes the map of an unknown version does not look at the text, and so proves nothing. */
static int managed_check_version_text(struct managed *managed, struct lockstep_reader *reader)
{
    if (!managed_convert_would_change(managed, reader->version) || managed_convert_would_change(managed, "unknown"))
        return 0;
    char why[256];
    snprintf(why, sizeof why,
             "convert() would change the map of version %s, but does not run, because the new file has that version "
             "text, too. Change the text in the new file",
             reader->version);
    return managed_explain(reader, LOCKSTEP_EINVAL, why);
}

int managed_restore(void *machine, struct lockstep_reader *reader)
{
    struct managed *managed = machine;
    int rc = managed_read_state(managed, reader);
    if (rc != 0 || managed->definition->convert == NULL) return rc;
    if (strcmp(reader->version, managed->definition->version) != 0) return managed_convert(managed, reader);
    return reader->tries_upgrade ? managed_check_version_text(managed, reader) : 0;
}
