/* SPDX-License-Identifier: Apache-2.0 */
/* incarnation_order.c - decides which incarnation in a backup directory has the newest data.
 *
 * Several hosts may have written the directory, so only the logs can tell. They offer two orders, and neither suffices:
 *
 *   number   A restore or recovery counts the incarnation up. But two clusters can be restored from one backup, and
 *            the old cluster can keep running beside its successor.
 *   time     Each entry has a log time. But the clocks of a site can be wrong.
 *
 * An incarnation therefore *supersedes* another only if both agree: it has the higher number, and its backup begins
 * after the other one ends. The newest incarnation is the one that supersedes all others (BK10). */
#include "storage/backup/incarnation_order.h"

#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/text.h"
#include "lockstep/errors.h"

#define ORDER_ADVICE "`lockstep backup verify --list` shows the restorable ranges"

/* --- describing an archive --- */

/* The time of an archive's newest entry up to a time; 0 = there is none, or the files cannot be read. */
static uint64_t order_timely_ns(struct archive *a, uint64_t time_ns)
{
    struct archive_scan scan = {.archive = a, .time_ns = time_ns};
    char ignored[1] = "";
    (void)archive_scan(&scan, true, ignored, sizeof ignored);
    return scan.timely_ns;
}

/* Look for the incarnation's number and beginning among the entries after `index` in a->entries. */
static void order_read_entries(const struct archive *a, raft_index index, struct order_item *item)
{
    struct entry_header header;
    struct configuration configuration;
    for (size_t at = 0; item->begin_ns == 0;) {
        const uint8_t *entry = archive_entry_next(a, &at, &header);
        if (entry == NULL) return;
        if (header.index <= index) continue;

        /* The configurations that begin an incarnation repeat the time of the last inherited entry. */
        if (header.type != ENTRY_CONFIGURATION) {
            if (item->incarnation != 0) item->begin_ns = header.time_ns;
            continue;
        }

        int rc = configuration_read(entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES, &configuration);
        if (rc == 0 && configuration.cluster_id == a->cluster_id) item->incarnation = configuration.incarnation;
    }
}

/* Find the incarnation's number and beginning in a base, or in the gapless log after it. A restored cluster inherits a
 * snapshot and entries, which have the id and the times of its predecessor. */
static void order_find_begin(struct archive *a, const struct archive_base *base, struct order_item *item)
{
    if (base->cluster_id == a->cluster_id) {
        item->incarnation = base->incarnation;
        if (base->snapshot.index > base->configuration_index) item->begin_ns = base->snapshot.time_ns;
    }

    char ignored[1] = "";
    for (raft_index index = base->snapshot.index; item->begin_ns == 0;) {
        const struct archive_log *log = archive_log_find(a, index + 1);
        if (log == NULL || archive_log_read(a, log, NULL, ignored, sizeof ignored) != 0) return;

        order_read_entries(a, index, item);
        index = log->last;
    }
}

static void order_describe(struct archive *a, uint64_t time_ns, struct order_item *item)
{
    const struct archive_base *bases = archive_bases(a);
    const size_t base_count = archive_base_count(a), log_count = archive_log_count(a);
    item->has_base = base_count > 0;
    item->is_empty = base_count == 0 && log_count == 0 && a->corrupt_base == 0;
    if (item->has_base) item->first_cluster_id = bases->first_cluster_id;

    for (size_t i = 0; i < base_count && item->begin_ns == 0; i++) order_find_begin(a, &bases[i], item);

    /* The last file may be corrupt, but its name still gives a lower bound. */
    const uint64_t read_ns = order_timely_ns(a, ORDER_NEWEST);
    const uint64_t named_ns = log_count > 0 ? archive_logs(a)[log_count - 1].time_s * ARCHIVE_NS_PER_S : 0;
    item->end_ns = MAX(read_ns, named_ns);

    /* A partial copy may have only inherited data. The incarnation was still running when its base was made. */
    if (item->begin_ns == 0) {
        for (size_t i = 0; i < base_count; i++) item->end_ns = MAX(item->end_ns, bases[i].made_ns);
        item->begin_ns = item->end_ns;
    }

    item->timely_ns = time_ns >= item->end_ns ? item->end_ns : order_timely_ns(a, time_ns);
}

static int order_compare(const void *one, const void *other)
{
    const struct order_item *a = one, *b = other;
    if (a->begin_ns != b->begin_ns) return a->begin_ns < b->begin_ns ? -1 : 1;
    if (a->incarnation != b->incarnation) return a->incarnation < b->incarnation ? -1 : 1;
    return 0;
}

int backup_order_list(const struct disk *disk, const char *directory, uint64_t time_ns, struct buffer *ret, char *why,
                      size_t why_capacity)
{
    struct buffer folders;
    buffer_open(ret, SIZE_MAX / 4);
    int rc = archive_folders(disk, directory, &folders, why, why_capacity);

    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(struct archive_folder, folders); i++) {
        struct order_item item = {.folder = ARCHIVE_ITEMS(struct archive_folder, folders)[i]};
        struct archive archive;
        rc = archive_load(&archive, disk, item.folder.path.text, why, why_capacity);
        if (rc == 0) order_describe(&archive, time_ns, &item);
        archive_close(&archive);

        if (rc == 0 && !buffer_append(ret, &item, sizeof item))
            rc = text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory; free some memory");
        if (rc == LOCKSTEP_ENOTFOUND) rc = 0; /* the archive has expired since the listing */
    }
    buffer_close(&folders);

    const size_t count = ARCHIVE_COUNT(struct order_item, *ret);
    if (count > 0) qsort(ARCHIVE_ITEMS(struct order_item, *ret), count, sizeof(struct order_item), order_compare);
    return rc;
}

/* --- choosing --- */

/* Return why `chosen` does not supersede `other` at this time, or NULL if it does. */
static const char *order_doubt(const struct order_item *chosen, const struct order_item *other, uint64_t time_ns,
                               bool takes_any_cluster)
{
    if (other->is_empty || other->begin_ns > time_ns) return NULL;

    if (other->end_ns == 0 || (chosen->incarnation == 0 && time_ns == ORDER_NEWEST))
        return "files of one of them are missing or corrupt";
    if (other->begin_ns > chosen->end_ns) return "the second began after the first had ended";
    if (other->timely_ns > chosen->begin_ns)
        return "the second was still running after the first had begun, or their clocks were wrong";

    /* A user who names a time relies on the clocks. So must we if the other archive has lost its bases, as it does
     * when old files are deleted by their age. */
    if (time_ns != ORDER_NEWEST || !other->has_base) return NULL;

    if (other->first_cluster_id != chosen->first_cluster_id)
        return takes_any_cluster ? NULL : "they belong to different clusters";
    if (other->incarnation >= chosen->incarnation)
        return "the first has the later times, but was not restored or recovered from the second";
    return NULL;
}

static int order_check_item(const struct buffer *list, const struct order_item *chosen, uint64_t time_ns,
                            bool takes_any_cluster, char *why, size_t why_capacity)
{
    const struct order_item *items = ARCHIVE_ITEMS(struct order_item, *list);
    for (size_t i = ARCHIVE_COUNT(struct order_item, *list); i-- > 0;) {
        const char *doubt = &items[i] != chosen ? order_doubt(chosen, &items[i], time_ns, takes_any_cluster) : NULL;
        if (doubt != NULL)
            return text_fail(LOCKSTEP_EEXIST, why, why_capacity, "cannot choose between %s and %s: %s",
                             chosen->folder.path.text, items[i].folder.path.text, doubt);
    }
    return 0;
}

/* Whether the time belongs to one of the `count` items before this one (BK4).
 *
 * An incarnation also has the entries that it has inherited, and these may be missing from the earlier archives. If
 * the time lies after all earlier archives but before this one, it is unknown which incarnation ran. This one is then
 * chosen, so that the restore is rejected rather than silently using an older state. */
static bool order_is_earlier(const struct order_item *item, const struct order_item *earlier, size_t count,
                             uint64_t time_ns)
{
    if (item->begin_ns <= time_ns) return false;

    uint64_t ended_ns = 0;
    for (size_t i = 0; i < count; i++) ended_ns = MAX(ended_ns, earlier[i].end_ns);
    return ended_ns != 0 && (item->timely_ns != 0 ? item->timely_ns : time_ns) <= ended_ns;
}

int backup_order_choose(const struct disk *disk, const char *directory, uint64_t time_ns, struct archive_path *ret,
                        char *why, size_t why_capacity)
{
    struct buffer list;
    int rc = backup_order_list(disk, directory, time_ns, &list, why, why_capacity);
    const struct order_item *items = ARCHIVE_ITEMS(struct order_item, list);

    const struct order_item *chosen = NULL;
    size_t used_count = 0;
    for (size_t i = ARCHIVE_COUNT(struct order_item, list); i-- > 0;) {
        if (items[i].is_empty) continue;
        used_count++;
        if (chosen == NULL && !order_is_earlier(&items[i], items, i, time_ns)) chosen = &items[i];
    }

    *ret = (struct archive_path){""};
    text_append(ret->text, sizeof ret->text, "%s", chosen != NULL ? chosen->folder.path.text : directory);

    /* Falling back from an archive that has data would silently restore an older state. */
    if (rc == 0 && chosen != NULL && !chosen->has_base && used_count > 1)
        rc =
            text_fail(LOCKSTEP_EGONE, why, why_capacity,
                      "%s: this incarnation has no usable base; specify the directory of an earlier one: " ORDER_ADVICE,
                      ret->text);

    if (rc == 0 && chosen != NULL) {
        rc = order_check_item(&list, chosen, time_ns, false, why, why_capacity);
        if (rc != 0) text_append(why, why_capacity, "; specify one of these directories: " ORDER_ADVICE);
    }

    buffer_close(&list);
    return rc;
}

int backup_order_check(const struct disk *disk, const char *directory, uint64_t time_ns, uint64_t cluster_id,
                       bool takes_any_cluster, char *why, size_t why_capacity)
{
    struct buffer list;
    int rc = backup_order_list(disk, directory, time_ns, &list, why, why_capacity);

    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(struct order_item, list); i++) {
        const struct order_item *item = &ARCHIVE_ITEMS(struct order_item, list)[i];
        if (item->folder.cluster_id == cluster_id)
            rc = order_check_item(&list, item, time_ns, takes_any_cluster, why, why_capacity);
    }

    buffer_close(&list);
    return rc;
}
