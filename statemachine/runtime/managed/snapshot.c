/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - writes the state of a managed state machine, restores it, and lets a new version convert it.
 * Thread: the state machine thread; managed_snapshot_write() runs on the writer thread, and reads only its argument.
 *
 * The host stores the map, so the runtime writes only struct managed_head. */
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
    struct map_totals map, rows;
    union {
        struct background_state counts; /* without a search, which is a system row (MANAGED_ROW_SEARCH) */
        struct {
            uint8_t before_search[offsetof(struct background_state, search)];
            uint64_t lacks_seal; /* not 0: a runtime of 0.6 or earlier has stored a search in these two members */
            uint64_t index_seal; /* see tables/upgrade.c */
        };
    };
    uint64_t checksum; /* of the other members, because the state's hash does not cover time_ns */
};
static_assert(sizeof(struct managed_head) == 200, "no padding is written");

uint64_t managed_head_checksum(const void *head)
{
    return XXH3_64bits(head, offsetof(struct managed_head, checksum));
}

static bool managed_totals_equal(const struct map_totals *a, const struct map_totals *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

/* --- writing --- */

int managed_snapshot_begin(void *machine, void **ret_snapshot)
{
    struct managed *managed = machine;
    struct managed_head *head = malloc(sizeof *head);
    if (head == NULL) return LOCKSTEP_ENOMEM;

    *head = (struct managed_head){MANAGED_MAGIC,
                                  managed_runtime.version.format,
                                  managed->quota_bytes,
                                  managed->time_ns,
                                  *managed->call.totals[MANAGED_PAIRS],
                                  *managed->call.totals[MANAGED_ROWS],
                                  {managed->counts},
                                  0};
    head->lacks_seal = 0;
    head->index_seal = indexes_seal(managed);
    head->checksum = managed_head_checksum(head);
    *ret_snapshot = head;
    return 0;
}

int managed_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)machine;
    return writer->write(writer, snapshot, sizeof(struct managed_head));
}

void managed_snapshot_end(void *machine, void *snapshot)
{
    (void)machine;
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

static enum index_origin managed_find_origin(const struct managed *managed, const struct lockstep_reader *reader,
                                             const struct managed_head *head)
{
    if (reader->size > offsetof(struct lockstep_reader, is_restart) && reader->is_restart != 0) return ORIGIN_RESTART;
    if (head->lacks_seal != 0) return ORIGIN_UNSEALED;
    return head->index_seal == indexes_seal(managed) ? ORIGIN_SEALED : ORIGIN_BROKEN_SEAL;
}

static int managed_read_state(struct managed *managed, struct lockstep_reader *reader, enum index_origin *ret_origin)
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
    managed_search_restore(managed);
    *ret_origin = managed_find_origin(managed, reader, &head);

    /* The host has already restored the map, which must be the one that this head was written with. */
    if (!managed_totals_equal(managed->call.totals[MANAGED_PAIRS], &head.map) ||
        !managed_totals_equal(managed->call.totals[MANAGED_ROWS], &head.rows))
        return managed_explain(reader, LOCKSTEP_ECORRUPT, MANAGED_WRONG_HASH);

    /* Trailing bytes are corruption too. */
    uint8_t extra;
    size_t extra_bytes = 0;
    rc = reader->read(reader, &extra, sizeof extra, &extra_bytes);
    return rc == 0 && extra_bytes != 0 ? managed_explain(reader, LOCKSTEP_ECORRUPT, MANAGED_WRONG_HASH) : rc;
}

struct convert_run {
    struct managed *managed;
    const char *from_version;
};

static int managed_enter_convert(void *argument)
{
    const struct convert_run *run = argument;
    return run->managed->definition->convert(&run->managed->call.interface, run->from_version);
}

/* Begin a call, and return the result of convert(). */
static int managed_begin_convert(struct managed *managed, const char *from_version, bool may_change)
{
    (void)managed_call_begin(&managed->call, NULL, may_change);

    managed->is_converting = true;
    const int returned =
        managed_run_author(managed, managed_enter_convert, &(struct convert_run){managed, from_version});
    managed->is_converting = false;
    return returned;
}

/* Run the author's convert() on a state written by another version. A failure rejects the upgrade. */
static int managed_convert(struct managed *managed, struct lockstep_reader *reader)
{
    struct managed_call *call = &managed->call;
    char why[384];

    int returned = managed_begin_convert(managed, reader->version, true);
    if (returned == 0) managed_events_defer(managed);

    int result = managed_call_end(call, returned, NULL);
    if (result == 0) return 0;

    snprintf(why, sizeof why, "convert() refuses the state of version %s: %.*s", reader->version,
             (int)call->reply_bytes, call->reply);
    return managed_explain(reader, result < 0 ? result : LOCKSTEP_EINVAL, why);
}

/* Run convert() read-only, to find out whether it attempts a change. */
static bool managed_convert_would_change(struct managed *managed, const char *from_version)
{
    int returned = managed_begin_convert(managed, from_version, false);
    return managed_call_end(&managed->call, returned, NULL) == LOCKSTEP_READ_ONLY;
}

/* Catch an author who has added a conversion but forgotten to change the version text. A convert() that also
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

/* The indexes follow the writes of convert(), so they are adopted before it, and built after it. */
static int managed_take_over(struct managed *managed, struct lockstep_reader *reader, enum index_origin origin)
{
    tables_prepare_check(managed, reader->checks_pending_work != 0 && reader->tries_upgrade == 0);
    indexes_schedule(managed);
    const bool is_adopted = indexes_adopt(managed, origin);
    if (managed->call.failure < 0) return managed->call.failure;

    const int rc = managed_convert_if_needed(managed, reader);
    return rc == 0 && is_adopted ? indexes_settle(managed) : rc;
}

int managed_restore(void *machine, struct lockstep_reader *reader)
{
    struct managed *managed = machine;
    enum index_origin origin = ORIGIN_UNSEALED;
    int rc = managed_read_state(managed, reader, &origin);
    if (rc == 0) managed_rewind_restore(managed);
    if (rc == 0) rc = managed_take_over(managed, reader, origin);
    if (rc != 0) return rc;

    managed->has_deferred_events = managed_rows_count(managed, MANAGED_ROW_EVENTS) > 0;

    /* The check follows convert(), which may cancel timers. */
    if (!reader->checks_pending_work || managed_check_pending_work(managed) == 0) return 0;
    return managed_explain(reader, LOCKSTEP_EINVAL, managed->why);
}
