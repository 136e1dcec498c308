/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - writes the state of a managed state machine, restores it, and lets a new version convert it.
 * Thread: the state machine thread; managed_snapshot_write() runs on the writer thread, and reads only the frozen
 * state.
 *
 *   a snapshot   struct managed_head, each struct pair of the map, and each struct pair of the system rows
 *   the pairs of a tree are in the order of their keys
 *
 * Rules, defined in README.md: MS5 checked-while-written; MS7 same-map-after-upgrade. */
#include <stdio.h>
#include <stdlib.h>
#include <xxhash.h>

#include "base/assert.h"
#include "statemachine/runtime/managed/managed_internal.h"

enum { MANAGED_MAGIC = 0x534d534c }; /* "LSMS" */
#define MANAGED_WRONG_HASH "the snapshot does not match its hash"

struct managed_head {
    uint32_t magic, version;
    uint64_t quota_bytes, time_ns;
    struct tree_totals map, rows;
    struct background_state counts;
    uint64_t checksum; /* of the other members, because the state's hash does not cover time_ns */
};
static_assert(sizeof(struct managed_head) == 200, "no padding is written");

uint64_t managed_head_checksum(const void *head)
{
    return XXH3_64bits(head, offsetof(struct managed_head, checksum));
}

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
    (void)tree_freeze(managed->call.rows);

    *head = (struct managed_head){MANAGED_MAGIC,
                                  managed_runtime.version.format,
                                  managed->quota_bytes,
                                  managed->time_ns,
                                  *tree_totals(managed->call.tree),
                                  *tree_totals(managed->call.rows),
                                  managed->counts,
                                  0};
    head->checksum = managed_head_checksum(head);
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
    struct managed_output map = {.writer = writer}, rows = {.writer = writer};

    /* Hash the pairs again while writing them, to detect memory corruption. */
    int rc = writer->write(writer, head, sizeof *head);
    if (rc == 0) rc = tree_frozen_each(managed->call.tree, managed_write_pair, &map);
    if (rc == 0) rc = tree_frozen_each(managed->call.rows, managed_write_pair, &rows);
    if (rc != 0 || (managed_totals_equal(&map.totals, &head->map) && managed_totals_equal(&rows.totals, &head->rows)))
        return rc;

    /* A corrupt snapshot must never replace the log (MS5). Abort, so that the node restarts from the previous
     * snapshot. */
    const struct lockstep_host *host = managed->call.face.host;
    host->log(host->context, "the map in memory is corrupt; a machine must not write to the bytes that lockstep_get() "
                             "and lockstep_next() return");
    abort();
}

void managed_snapshot_end(void *machine, void *snapshot)
{
    struct managed *managed = machine;
    tree_thaw(managed->call.tree);
    tree_thaw(managed->call.rows);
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

/* Read one pair, append it to the tree, and update *last_key. Keys must be strictly increasing, because
 * tree_append() does not search for their place. */
static int managed_read_pair(struct lockstep_reader *reader, struct tree *tree, bool is_row,
                             struct lockstep_bytes *last_key)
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
    if (rc == 0 && is_row && !managed_row_fits(pair))
        rc = managed_explain(reader, LOCKSTEP_ECORRUPT, "a timer or a job in the snapshot is too long");
    if (rc == 0 && !tree_append(tree, pair)) rc = LOCKSTEP_ENOMEM;

    if (rc == 0)
        *last_key = pair_key(pair);
    else
        free(pair);
    return rc;
}

/* Replace *tree, which holds the result of init(), by a tree from the snapshot. The pairs must add up to the count,
 * size and hash in `totals`. */
static int managed_read_tree(struct lockstep_reader *reader, const struct tree_totals *totals, bool is_rows,
                             struct tree **tree)
{
    struct lockstep_bytes last_key = {0};

    tree_close(*tree);
    *tree = tree_open();
    int rc = *tree != NULL ? 0 : LOCKSTEP_ENOMEM;
    for (uint64_t i = 0; rc == 0 && i < totals->count; i++) rc = managed_read_pair(reader, *tree, is_rows, &last_key);
    if (rc != 0 || managed_totals_equal(tree_totals(*tree), totals)) return rc;
    return managed_explain(reader, LOCKSTEP_ECORRUPT, MANAGED_WRONG_HASH);
}

static int managed_read_state(struct managed *managed, struct lockstep_reader *reader)
{
    enum { FORMAT_BYTES = offsetof(struct managed_head, quota_bytes) };
    struct managed_head head;

    /* Read only the magic and the version first, because another format may have a header of a different size. */
    if (managed_read(reader, &head, FORMAT_BYTES) != 0 || head.magic != MANAGED_MAGIC)
        return managed_explain(reader, LOCKSTEP_ECORRUPT, "the snapshot was not written by a managed machine");
    if (!runtime_reads_format(&managed_runtime.version, head.version))
        return managed_explain(reader, LOCKSTEP_EVERSION, RUNTIME_OTHER_FORMAT);

    int rc = managed_read(reader, (char *)&head + FORMAT_BYTES, sizeof head - FORMAT_BYTES);
    if (rc != 0) return rc;
    if (head.checksum != managed_head_checksum(&head))
        return managed_explain(reader, LOCKSTEP_ECORRUPT, MANAGED_WRONG_HASH);

    managed->quota_bytes = head.quota_bytes;
    managed->time_ns = head.time_ns;
    managed->counts = head.counts;

    rc = managed_read_tree(reader, &head.map, false, &managed->call.tree);
    if (rc == 0) rc = managed_read_tree(reader, &head.rows, true, &managed->call.rows);

    /* Trailing bytes are corruption too. */
    uint8_t extra;
    size_t extra_bytes = 0;
    if (rc == 0) rc = reader->read(reader, &extra, sizeof extra, &extra_bytes);
    return rc == 0 && extra_bytes != 0 ? managed_explain(reader, LOCKSTEP_ECORRUPT, MANAGED_WRONG_HASH) : rc;
}

/* Run the author's convert() on a state written by another version. A failure rejects the upgrade (MS7). */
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

/* Run convert() read-only, to find out whether it attempts a change. */
static bool managed_convert_would_change(struct managed *managed, const char *from_version)
{
    int returned = managed->definition->convert(managed_call_begin(&managed->call, NULL, false), from_version);
    return managed_call_end(&managed->call, returned, NULL) == LOCKSTEP_READ_ONLY;
}

/* Catch an author who has added a conversion but forgotten to change the version text (MS7). A convert() that also
 * changes the map of an unknown version ignores the text, and so proves nothing. */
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

/* Run convert() if a version with another text wrote the snapshot. With the same text, the dry run of an upgrade
 * checks that no conversion is being missed. */
static int managed_convert_if_needed(struct managed *managed, struct lockstep_reader *reader)
{
    if (managed->definition->convert == NULL) return 0;
    if (strcmp(reader->version, managed->definition->version) != 0) return managed_convert(managed, reader);
    return reader->tries_upgrade ? managed_check_version_text(managed, reader) : 0;
}

int managed_restore(void *machine, struct lockstep_reader *reader)
{
    struct managed *managed = machine;
    int rc = managed_read_state(managed, reader);
    if (rc == 0) rc = managed_convert_if_needed(managed, reader);
    if (rc != 0) return rc;

    /* The check follows convert(), which may cancel timers. A 0.3 server cannot force a rollback, so it checks none. */
    const bool has_flag = reader->size > offsetof(struct lockstep_reader, checks_pending_work);
    const bool checks_work = has_flag ? reader->checks_pending_work : reader->tries_upgrade;
    if (!checks_work || managed_check_pending_work(managed) == 0) return 0;
    return managed_explain(reader, LOCKSTEP_EINVAL, managed->why);
}
