/* SPDX-License-Identifier: Apache-2.0 */
/* archive.c - catalogues, reads, writes, merges and verifies the files of a continuous backup.
 *
 * A backup directory has one subdirectory, called a folder in the code, for each incarnation of the cluster. (A restore
 * or recovery begins a new incarnation.) An archive is the content of one folder:
 *
 *   base      the file base-INDEX-*, with a snapshot of the state after that log entry. A restore starts from a base.
 *   log file  the file log-FIRST-LAST-*, with these entries, compressed. A restore applies them after the base.
 *   change    an entry that upgrades the state machine or skips a command. It can affect earlier commands, so the name
 *             of a log file that contains one ends in "-change".
 *   stray     an unfinished file, or a base with an unreadable header.
 *
 * There is no index file. archive_load() builds the catalogue from the file names, the headers of the bases, and the
 * log files with changes. A struct entry_base, despite its name, is not a base file: it identifies a point in the log.
 *
 * archive.h has the file formats, and cli/README.md has the rules BK1 to BK10. */
#include "storage/backup/archive.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/snapshot/compress.h"

enum {
    LOG_MAGIC = 0x4c42534c,        /* "LSBL" */
    ARCHIVE_STEP_BYTES = 64 << 10, /* compressed bytes per read or write */
    CONTINUED_VERSION = 500,       /* the level that has added the writer to the names */
    NAMES_BYTES_MAX = 192,         /* path length reserved for the folder name and the file name */
};

/* The size limit of the catalogue's lists. Every buffer needs a limit, but these are bounded only by memory. */
#define LIST_BYTES_MAX (SIZE_MAX / 4)

struct log_head {
    uint32_t magic, version;
    uint64_t entries_bytes;
};

static int archive_refuse_version(uint32_t version, const char *path, char *why, size_t why_capacity)
{
    return text_fail(LOCKSTEP_EVERSION, why, why_capacity, "%s: %s", path, format_refusal(version).text);
}

static int archive_fail(int rc, const char *path, char *why, size_t why_capacity)
{
    const char *advice = rc == LOCKSTEP_ENOMEM ? "free some memory" : "check its path, its permissions and the disk";
    if (rc == LOCKSTEP_ECORRUPT)
        return text_fail(rc, why, why_capacity, "%s: is corrupt; take the file from a copy of the backup", path);
    return text_fail(rc, why, why_capacity, "%s: cannot be read: %s; %s", path, lockstep_error_text(rc), advice);
}

/* Order two items by their first field. This serves folders and bases, which both begin with a 64-bit sort key. */
static int archive_compare(const void *one, const void *other)
{
    uint64_t a = *(const uint64_t *)one;
    uint64_t b = *(const uint64_t *)other;
    if (a == b) return 0;
    return a < b ? -1 : 1;
}

static void archive_sort(struct buffer *list, size_t item_bytes)
{
    if (buffer_count(list) > 0)
        qsort(list->memory + list->first, buffer_count(list) / item_bytes, item_bytes, archive_compare);
}

/* --- names ---
 * Names are parsed leniently, formatted again and compared, so only names that this module would write are accepted. */

static void archive_append_folder_name(struct archive_path *path, uint64_t number, uint64_t cluster_id)
{
    if (number != 0) text_append(path->text, sizeof path->text, "%04" PRIu64 "-", number);
    text_append(path->text, sizeof path->text, "%016" PRIx64, cluster_id);
}

/* Return the cluster id in the name of a folder, or 0 if it is no such name. */
static uint64_t archive_parse_folder_name(const char *name, uint64_t *ret_number)
{
    const char *dash = strchr(name, '-');
    const uint64_t cluster_id = strtoull(dash != NULL ? dash + 1 : name, NULL, 16);
    *ret_number = dash != NULL ? strtoull(name, NULL, 10) : 0;

    struct archive_path written = {""};
    archive_append_folder_name(&written, *ret_number, cluster_id);
    return strcmp(written.text, name) == 0 ? cluster_id : 0;
}

struct archive_folder archive_folder_of(const char *directory, uint64_t cluster_id)
{
    struct archive_folder folder = {cluster_id, {""}};
    text_append(folder.path.text, sizeof folder.path.text, "%s/", directory);
    archive_append_folder_name(&folder.path, 0, cluster_id);
    return folder;
}

struct archive_path archive_folder_path(const struct archive *a, uint64_t number)
{
    struct archive_path path = a->folder;
    if (a->cluster_id == 0) return path;

    path.text[a->parent_bytes] = 0;
    archive_append_folder_name(&path, number, a->cluster_id);
    return path;
}

struct archive_path archive_stray_path(const struct archive *a, const struct archive_stray *stray)
{
    struct archive_path path = archive_folder_path(a, stray->folder);
    text_append(path.text, sizeof path.text, "/%s", stray->name);
    return path;
}

static void archive_append_writer(struct archive_path *path, uint64_t writer)
{
    if (writer != 0) text_append(path->text, sizeof path->text, "-%020" PRIu64, writer);
}

struct archive_path archive_base_path(const struct archive *a, raft_index index, struct archive_origin origin)
{
    struct archive_path path = archive_folder_path(a, origin.folder);
    text_append(path.text, sizeof path.text, "/base-%012" PRIu64, index);
    archive_append_writer(&path, origin.writer);
    return path;
}

struct archive_path archive_log_path(const struct archive *a, const struct archive_log *log)
{
    struct archive_path path = archive_folder_path(a, log->origin.folder);
    text_append(path.text, sizeof path.text, "/log-%012" PRIu64 "-%012" PRIu64 "-%" PRIu64, log->first, log->last,
                log->time_s);
    archive_append_writer(&path, log->origin.writer);
    if (log->has_change) text_append(path.text, sizeof path.text, "-change");
    return path;
}

static bool archive_is_named(const struct archive_path *path, const char *name)
{
    return strcmp(strrchr(path->text, '/') + 1, name) == 0;
}

/* Parse the number after the next dash, and move *at past it. Returns 0 if no number follows. */
static uint64_t archive_name_number(const char **at)
{
    char *end = strchr(*at, '-');
    if (end == NULL || end[1] < '0' || end[1] > '9') return 0;

    uint64_t number = strtoull(end + 1, &end, 10);
    *at = end;
    return number;
}

struct folder_listing {
    const char *directory;
    struct buffer *folders;
};

/* Add a directory entry to the listing if it is named like a folder. A failed append sets the buffer's `incomplete`
 * flag, which the caller checks. */
static void archive_on_folder(void *context, const char *name)
{
    const struct folder_listing *listing = context;
    struct archive_folder folder = {.cluster_id = archive_parse_folder_name(name, &(uint64_t){0})};
    if (folder.cluster_id == 0) return;
    text_append(folder.path.text, sizeof folder.path.text, "%s/%s", listing->directory, name);

    /* Of several folders with one id, name the one that is written now. That has the shortest name. */
    struct archive_folder *known = ARCHIVE_ITEMS(struct archive_folder, *listing->folders);
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_folder, *listing->folders); i++) {
        if (known[i].cluster_id != folder.cluster_id) continue;
        if (strlen(folder.path.text) < strlen(known[i].path.text)) known[i] = folder;
        return;
    }

    (void)buffer_append(listing->folders, &folder, sizeof folder);
}

int archive_folders(const struct disk *disk, const char *directory, struct buffer *ret, char *why, size_t why_capacity)
{
    buffer_open(ret, LIST_BYTES_MAX);
    if (strlen(directory) >= STORAGE_PATH_BYTES_MAX - NAMES_BYTES_MAX)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "the directory's path is too long; choose a shorter one");

    int rc = disk->list(disk->context, directory, archive_on_folder, &(struct folder_listing){directory, ret});
    if (rc == 0 && ret->incomplete) rc = LOCKSTEP_ENOMEM;

    archive_sort(ret, sizeof(struct archive_folder));
    return rc == 0 ? 0 : archive_fail(rc, directory, why, why_capacity);
}

/* --- the lists --- */

void archive_open(struct archive *a, const struct disk *disk, const char *folder)
{
    *a = (struct archive){.disk = disk};
    text_append(a->folder.text, sizeof a->folder.text, "%s", folder);

    /* Shells complete the name of a directory with a slash. */
    char *text = a->folder.text;
    for (size_t end = strlen(text); end > 1 && text[end - 1] == '/'; end--) text[end - 1] = 0;

    const char *slash = strrchr(text, '/');
    a->parent_bytes = slash != NULL ? (size_t)(slash + 1 - text) : 0;
    a->cluster_id = archive_parse_folder_name(text + a->parent_bytes, &(uint64_t){0});

    buffer_open(&a->folders, LIST_BYTES_MAX);
    buffer_open(&a->bases, LIST_BYTES_MAX);
    buffer_open(&a->logs, LIST_BYTES_MAX);
    buffer_open(&a->merged, LIST_BYTES_MAX);
    buffer_open(&a->changes, LIST_BYTES_MAX);
    buffer_open(&a->strays, LIST_BYTES_MAX);
    buffer_open(&a->entries, ARCHIVE_LOG_BYTES_MAX);
}

void archive_close(struct archive *a)
{
    buffer_close(&a->folders);
    buffer_close(&a->bases);
    buffer_close(&a->logs);
    buffer_close(&a->merged);
    buffer_close(&a->changes);
    buffer_close(&a->strays);
    buffer_close(&a->entries);
}

static int archive_base_insert(struct archive *a, const struct backup_head *head, struct archive_origin origin)
{
    const bool is_first = head->configuration.index == 0;
    const struct configuration *configuration = &head->configuration.configuration;
    const struct archive_base base = {.snapshot = backup_head_base(head),
                                      .origin = origin,
                                      .made_ns = head->made_ns,
                                      .snapshot_bytes = head->snapshot.bytes + backup_head_pairs_bytes(head),
                                      .first_cluster_id = head->bootstrap.cluster_id,
                                      .has_old_runtime = backup_head_has_old_runtime(head),
                                      .configuration_index = head->configuration.index,
                                      .cluster_id = is_first ? head->bootstrap.cluster_id : configuration->cluster_id,
                                      .incarnation = is_first ? 1 : configuration->incarnation};
    if (!buffer_append(&a->bases, &base, sizeof base)) return LOCKSTEP_ENOMEM;

    archive_sort(&a->bases, sizeof base);
    return 0;
}

int archive_base_add(struct archive *a, const struct backup_head *head, uint64_t writer)
{
    return archive_base_insert(a, head, (struct archive_origin){.writer = writer});
}

int archive_change_add(struct archive *a, const uint8_t *entry, const struct entry_header *header)
{
    struct configuration configuration;
    const struct machine_record *r = &configuration.machine;
    if (header->type != ENTRY_CONFIGURATION) return 0;
    if (configuration_read(entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES, &configuration) != 0)
        return LOCKSTEP_ECORRUPT;

    /* Every configuration carries the most recent change, even one that only adds or removes a member. Record the
     * change only for the entry that made it. */
    if (r->newest.index != header->index) return 0;

    struct archive_change change = {.is = r->newest,
                                    .previous = r->previous,
                                    .active = r->active,
                                    .active_from = r->active_from,
                                    .group = header->group};

    /* The skipped commands are listed newest first, so the first one belongs to this change. */
    if (r->newest.kind == MACHINE_CHANGE_SKIP) change.skipped = r->skipped[0];
    return buffer_append(&a->changes, &change, sizeof change) ? 0 : LOCKSTEP_ENOMEM;
}

bool archive_base_is_outdated(const struct archive *a, const struct archive_base *base)
{
    /* A change is logged at `index`, but takes effect at `at`, which may be earlier. Suppose entry 120 skips a
     * command in entry 90. A snapshot of entry 100 still contains that command's effect, and must not be restored. */
    const struct archive_change *changes = ARCHIVE_ITEMS(struct archive_change, a->changes);
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_change, a->changes); i++)
        if (changes[i].is.index > base->snapshot.index && changes[i].is.at.index <= base->snapshot.index) return true;
    return false;
}

int archive_version_read(const struct archive *a, const struct version_id *id, struct version_file *ret)
{
    int rc = LOCKSTEP_ENOTFOUND;
    for (size_t i = 0; rc != 0 && i < ARCHIVE_COUNT(uint64_t, a->folders); i++) {
        const struct archive_path folder = archive_folder_path(a, ARCHIVE_ITEMS(uint64_t, a->folders)[i]);
        const int read = version_file_read(a->disk, folder.text, id, ret);
        if (read != LOCKSTEP_ENOTFOUND) rc = read;
    }
    return rc;
}

/* The bsearch() comparator that finds a log file containing an index. */
static int archive_log_compare(const void *key, const void *item)
{
    const struct archive_log *log = item;
    raft_index index = *(const raft_index *)key;

    if (index < log->first) return -1;
    return index > log->last ? 1 : 0;
}

const struct archive_log *archive_log_find(const struct archive *a, raft_index index)
{
    size_t count = archive_log_count(a);
    if (count == 0) return NULL;
    return bsearch(&index, buffer_bytes(&a->logs), count, sizeof(struct archive_log), archive_log_compare);
}

raft_index archive_reach(const struct archive *a, raft_index index)
{
    const struct archive_log *log = archive_log_find(a, index + 1);
    if (log == NULL) return index;

    const struct archive_log *end = archive_logs(a) + archive_log_count(a);
    while (log + 1 < end && log[1].first <= log->last + 1) log++;
    return log->last;
}

struct file_listing {
    struct archive *archive;
    uint64_t folder;
};

/* Return whether the stray is named like a base. Sets the results in any case. */
static bool archive_parse_base_name(const struct archive *a, const struct archive_stray *stray, raft_index *ret_index,
                                    struct archive_origin *ret_origin)
{
    const char *at = stray->name;
    *ret_index = archive_name_number(&at);
    *ret_origin = (struct archive_origin){.folder = stray->folder, .writer = archive_name_number(&at)};

    const struct archive_path path = archive_base_path(a, *ret_index, *ret_origin);
    return archive_is_named(&path, stray->name);
}

/* Classify a file by its name. A log file needs nothing more. A base may still prove unreadable, so it waits in
 * a->strays until archive_load() has read the header. Files with other names are ignored. */
static void archive_on_name(void *context, const char *name)
{
    const struct file_listing *listing = context;
    struct archive *a = listing->archive;
    struct archive_stray stray = {.folder = listing->folder};
    if (strlen(name) >= sizeof stray.name || strcmp(name, ARCHIVE_CONTINUED_NAME) == 0) return;

    const char *at = name;
    struct archive_log log = {.first = archive_name_number(&at), .origin.folder = listing->folder};
    log.last = archive_name_number(&at);
    log.time_s = archive_name_number(&at);
    log.origin.writer = archive_name_number(&at);
    log.has_change = *at != 0;

    const struct archive_path as_log = archive_log_path(a, &log);
    if (archive_is_named(&as_log, name) && log.first != 0 && log.first <= log.last) {
        (void)buffer_append(&a->logs, &log, sizeof log);
        return;
    }

    const char *dot = strrchr(name, '.');
    bool has_our_prefix = strncmp(name, "log-", 4) == 0 || strncmp(name, "base-", 5) == 0;
    bool is_unfinished = has_our_prefix && dot != NULL && strcmp(dot, ".new") == 0;

    strcpy(stray.name, name);
    if (is_unfinished || archive_parse_base_name(a, &stray, &(raft_index){0}, &(struct archive_origin){0}))
        (void)buffer_append(&a->strays, &stray, sizeof stray);
}

/* Read the header of a base, and add the base to the archive. Returns ENOTFOUND if the stray is not an existing base,
 * and ECORRUPT if the header is bad. ret_version is for the caller's error message. */
static int archive_base_load(struct archive *a, const struct archive_stray *stray, uint32_t *ret_version)
{
    uint8_t bytes[BACKUP_HEAD_BYTES_MAX];
    struct backup_head head = {0};
    struct disk_file *file = NULL;
    size_t count = 0;

    raft_index index;
    struct archive_origin origin;
    if (!archive_parse_base_name(a, stray, &index, &origin)) return LOCKSTEP_ENOTFOUND;

    int rc = a->disk->open(a->disk->context, archive_stray_path(a, stray).text, DISK_READ_ONLY, &file);
    if (rc == 0) rc = a->disk->pread(file, bytes, sizeof bytes, 0, &count);
    a->disk->close(file);

    if (rc == 0) rc = backup_head_read(bytes, count, &head);
    if (rc == LOCKSTEP_EVERSION) *ret_version = head.version;
    if (rc == 0 && (head.snapshot.base.index != index || head.last != index)) rc = LOCKSTEP_ECORRUPT;

    /* Remember the newest corrupt base, so that a restore does not silently end before it. The index is stored plus
     * one, because a cluster without a snapshot has a base at index 0. */
    if (rc == LOCKSTEP_ECORRUPT && index >= a->corrupt_base) {
        a->corrupt_base = index + 1;
        a->corrupt_base_origin = origin;
    }
    return rc == 0 ? archive_base_insert(a, &head, origin) : rc;
}

/* The qsort() comparator for log files: by first entry, and the longer file first if those are equal. */
static int archive_log_order(const void *one, const void *other)
{
    const struct archive_log *a = one, *b = other;
    return a->first != b->first ? archive_compare(&a->first, &b->first) : archive_compare(&b->last, &a->last);
}

/* Note another folder with the archive's cluster id. */
static void archive_on_sibling(void *context, const char *name)
{
    struct archive *a = context;
    uint64_t number;
    if (archive_parse_folder_name(name, &number) == a->cluster_id && number != *ARCHIVE_ITEMS(uint64_t, a->folders))
        (void)buffer_append(&a->folders, &number, sizeof number);
}

/* Fill a->folders. The named folder comes first. */
static int archive_list_folders(struct archive *a)
{
    uint64_t named = 0;
    if (a->cluster_id != 0) (void)archive_parse_folder_name(a->folder.text + a->parent_bytes, &named);
    if (!buffer_append(&a->folders, &named, sizeof named)) return LOCKSTEP_ENOMEM;
    if (a->cluster_id == 0) return 0;

    /* Remove the name and its slash, unless that slash is the root. */
    struct archive_path parent = a->folder;
    parent.text[a->parent_bytes > 1 ? a->parent_bytes - 1 : a->parent_bytes] = 0;
    int rc = a->disk->list(a->disk->context, a->parent_bytes > 0 ? parent.text : ".", archive_on_sibling, a);
    return rc == 0 && a->folders.incomplete ? LOCKSTEP_ENOMEM : rc;
}

/* List the folders without opening any file. Fills a->logs in log order, a->merged and a->strays. */
static int archive_list(struct archive *a)
{
    int rc = archive_list_folders(a);
    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(uint64_t, a->folders); i++) {
        struct file_listing listing = {a, ARCHIVE_ITEMS(uint64_t, a->folders)[i]};
        rc = a->disk->list(a->disk->context, archive_folder_path(a, listing.folder).text, archive_on_name, &listing);
    }

    struct archive_log *logs = archive_logs(a);
    size_t count = archive_log_count(a), kept = 0;
    if (count > 0) qsort(logs, count, sizeof *logs, archive_log_order);

    /* A merge leaves its input files on disk for a while. The sort puts the output before its inputs, so a file that
     * adds no entries to the previous one is such an input, or another writer's duplicate. */
    for (size_t i = 0; i < count; i++) {
        if (kept > 0 && logs[i].last <= logs[kept - 1].last)
            (void)buffer_append(&a->merged, &logs[i], sizeof *logs);
        else
            logs[kept++] = logs[i];
    }
    buffer_truncate(&a->logs, kept * sizeof *logs);

    return rc == 0 && (a->logs.incomplete || a->merged.incomplete || a->strays.incomplete) ? LOCKSTEP_ENOMEM : rc;
}

bool archive_relist_if_gone(struct archive *a, struct archive_log log)
{
    struct archive now;
    archive_open(&now, a->disk, a->folder.text);
    int rc = archive_list(&now);

    bool has_left = rc == 0;
    for (size_t i = 0; has_left && i < archive_log_count(&now); i++) {
        const struct archive_log *there = &archive_logs(&now)[i];
        has_left =
            there->first != log.first || there->last != log.last || !archive_origin_same(there->origin, log.origin);
    }

    /* Swap the lists, so that closing `now` frees the old one. */
    if (has_left) {
        const struct buffer before = a->logs;
        a->logs = now.logs;
        now.logs = before;
    }

    archive_close(&now);
    return has_left;
}

int archive_load(struct archive *a, const struct disk *disk, const char *folder, char *why, size_t why_capacity)
{
    archive_open(a, disk, folder);
    struct archive_path path = a->folder;
    int rc = archive_list(a);

    /* Separate the readable bases from the real strays. */
    struct archive_stray *strays = ARCHIVE_ITEMS(struct archive_stray, a->strays);
    size_t stray_count = 0;
    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(struct archive_stray, a->strays); i++) {
        uint32_t version = 0;
        path = archive_stray_path(a, &strays[i]);
        rc = archive_base_load(a, &strays[i], &version);
        if (rc == LOCKSTEP_EVERSION) (void)archive_refuse_version(version, path.text, why, why_capacity);
        if (rc != LOCKSTEP_ECORRUPT && rc != LOCKSTEP_ENOTFOUND) continue;

        strays[stray_count++] = strays[i];
        rc = 0;
    }
    buffer_truncate(&a->strays, stray_count * sizeof *strays);

    /* Load all machine changes: they are retroactive, so even a restore to an earlier point may need them (BK4). */
    raft_index loaded = 0; /* log files may overlap */
    for (size_t i = 0; rc == 0 && i < archive_log_count(a); i++) {
        const struct archive_log *log = &archive_logs(a)[i];
        if (!log->has_change) continue;

        path = archive_log_path(a, log);
        rc = archive_log_read(a, log, NULL, why, why_capacity);
        for (size_t at = 0; rc == 0;) {
            struct entry_header header;
            const uint8_t *entry = archive_entry_next(a, &at, &header);
            if (entry == NULL) break;
            if (header.index <= loaded) continue;

            rc = archive_change_add(a, entry, &header);
            loaded = header.index;
        }

        /* One bad file must not make the whole backup unusable. A restore that needs the file's entries fails when
         * it reads them, and a restore to an earlier point uses corrupt_change to warn that a change may be missing. */
        if (rc == LOCKSTEP_ECORRUPT) a->corrupt_change = log->last;
        if (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_ENOTFOUND) rc = 0;
    }

    if (rc == 0 || rc == LOCKSTEP_EVERSION) return rc;
    return archive_fail(rc, path.text, why, why_capacity);
}

/* --- log files --- */

const uint8_t *archive_entry_next(const struct archive *a, size_t *offset, struct entry_header *ret)
{
    if (*offset == buffer_count(&a->entries)) return NULL;

    const uint8_t *entry = buffer_bytes(&a->entries) + *offset;
    memcpy(ret, entry, sizeof *ret);
    *offset += ret->bytes;
    return entry;
}

/* Decompress a log file into a->entries. ret_version: the file's format version. */
static int archive_log_expand(struct archive *a, struct disk_file *file, uint32_t *ret_version)
{
    uint8_t bytes[ARCHIVE_STEP_BYTES];
    struct log_head head;
    struct expand *stream = NULL;
    struct compress_in in = {bytes, 0, 0};
    uint64_t offset = sizeof head, file_bytes = 0;

    int rc = a->disk->size(file, &file_bytes);
    if (rc == 0) rc = a->disk->pread(file, &head, sizeof head, 0, &in.count);
    if (rc != 0) return rc;

    if (in.count != sizeof head || head.magic != LOG_MAGIC) return LOCKSTEP_ECORRUPT;
    *ret_version = head.version;
    if (!FORMAT_IS_READ(BACKUP_LOG, head.version)) return LOCKSTEP_EVERSION;
    if (head.entries_bytes == 0 || head.entries_bytes >= ARCHIVE_LOG_BYTES_MAX) return LOCKSTEP_ECORRUPT;

    /* Allow one byte more than the declared size. A correct stream then never fills the output, so a full output
     * means that the stream is too long. */
    size_t capacity = head.entries_bytes + 1;
    struct compress_out out = {.bytes = buffer_claim(&a->entries, capacity), .capacity = capacity};
    rc = out.bytes == NULL ? LOCKSTEP_ENOMEM : expand_open(&stream);

    in.done = in.count; /* nothing is buffered yet */
    for (bool has_ended = false; rc == 0 && !has_ended;) {
        if (in.done == in.count) {
            rc = a->disk->pread(file, bytes, sizeof bytes, offset, &in.count);
            offset += in.count;
            in.done = 0;
        }

        bool is_truncated = in.count == 0;
        bool is_too_long = out.done == out.capacity;
        if (rc == 0 && (is_truncated || is_too_long)) rc = LOCKSTEP_ECORRUPT;
        if (rc == 0) rc = expand_work(stream, &in, &out, &has_ended);
    }
    expand_close(stream);

    /* The stream must have the declared size, and end exactly at the end of the file. */
    if (rc == 0 && (out.done != head.entries_bytes || in.done != in.count || offset != file_bytes))
        rc = LOCKSTEP_ECORRUPT;
    if (rc == 0) buffer_commit(&a->entries, out.done);
    return rc;
}

int archive_log_read(struct archive *a, const struct archive_log *log, struct entry_base *ret_last, char *why,
                     size_t why_capacity)
{
    const struct archive_path path = archive_log_path(a, log);
    struct disk_file *file = NULL;
    struct entry_base last = {0};
    struct entry_header header;
    uint32_t version = 0;

    buffer_clear(&a->entries);
    int rc = a->disk->open(a->disk->context, path.text, DISK_READ_ONLY, &file);
    if (rc == 0) rc = archive_log_expand(a, file, &version);
    a->disk->close(file);

    /* The file has no checksum of its own. The entries' checksums and their chain protect the content, and the name
     * gives the first and the last index. */
    for (size_t at = 0; rc == 0 && at < buffer_count(&a->entries); at += header.bytes) {
        rc = backup_entry_read(buffer_bytes(&a->entries) + at, buffer_count(&a->entries) - at, &header);
        if (rc == LOCKSTEP_EINVAL) rc = LOCKSTEP_ECORRUPT;
        if (rc == 0) {
            bool follows = at == 0 ? header.index == log->first : entry_chain_check(&last, &header) == 0;
            if (!follows) rc = LOCKSTEP_ECORRUPT;
        }
        if (rc == LOCKSTEP_EVERSION) version = header.version;
        if (rc != 0) break;
        last = entry_base_after(&header);
    }

    if (rc == LOCKSTEP_EVERSION) return archive_refuse_version(version, path.text, why, why_capacity);
    if (rc == 0 && last.index != log->last) rc = LOCKSTEP_ECORRUPT;
    if (rc == 0 && ret_last != NULL) *ret_last = last;
    return rc == 0 ? 0 : archive_fail(rc, path.text, why, why_capacity);
}

/* Write the content of a log file: the header, followed by a->entries as one zstd stream. */
static int archive_log_compress(const struct archive *a, struct backup_writer *writer)
{
    uint8_t bytes[ARCHIVE_STEP_BYTES];
    const struct log_head head = {LOG_MAGIC, FORMAT_WRITTEN(BACKUP_LOG, FORMAT_LEVEL_MIN), buffer_count(&a->entries)};
    struct compress_in in = {buffer_bytes(&a->entries), buffer_count(&a->entries), 0};
    struct compress *stream = NULL;

    int rc = compress_open(&stream);
    if (rc == 0) rc = backup_write_bytes(writer, &head, sizeof head, NULL, 0);

    for (bool has_ended = false; rc == 0 && !has_ended;) {
        struct compress_out out = {bytes, sizeof bytes, 0};
        rc = compress_work(stream, &in, &out, true, &has_ended);
        if (rc == 0 && out.done > 0) rc = backup_write_bytes(writer, bytes, out.done, NULL, 0);
    }

    compress_close(stream);
    return rc;
}

/* Durably write a->entries to the file that `log` describes. Does not change the catalogue. */
static int archive_log_store(const struct archive *a, const struct archive_log *log, char *why, size_t why_capacity)
{
    struct backup_writer writer;
    const struct archive_path path = archive_log_path(a, log);

    /* Compression fails without setting a message. The writer replaces this one if the disk fails instead. */
    snprintf(why, why_capacity, "%s: cannot be written: out of memory", path.text);
    int rc = backup_writer_open(&writer, &(struct backup_target){a->disk, path.text, NULL}, why, why_capacity);
    if (rc != 0) return rc;

    rc = archive_log_compress(a, &writer);
    return backup_writer_close(&writer, rc, why, why_capacity);
}

int archive_mark_continued(const struct disk *disk, const struct archive_folder *folder, char *why, size_t why_capacity)
{
    const struct log_head head = {.magic = LOG_MAGIC, .version = CONTINUED_VERSION};
    struct archive a;
    archive_open(&a, disk, folder->path.text);
    int rc = archive_list_folders(&a);
    if (rc != 0) (void)archive_fail(rc, folder->path.text, why, why_capacity);

    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(uint64_t, a.folders); i++) {
        const struct archive_stray mark = {ARCHIVE_ITEMS(uint64_t, a.folders)[i], ARCHIVE_CONTINUED_NAME};
        const struct archive_path path = archive_stray_path(&a, &mark);
        struct backup_writer writer;
        if (mark.folder == 0) continue;

        rc = backup_writer_open(&writer, &(struct backup_target){disk, path.text, NULL}, why, why_capacity);
        if (rc == 0) {
            rc = backup_write_bytes(&writer, &head, sizeof head, NULL, 0);
            rc = backup_writer_close(&writer, rc, why, why_capacity);
        }
        if (rc == LOCKSTEP_EEXIST) rc = 0;
    }

    archive_close(&a);
    return rc;
}

int archive_log_write(struct archive *a, uint64_t writer, char *why, size_t why_capacity)
{
    const size_t changes_bytes = buffer_count(&a->changes);
    struct archive_log log = {.time_s = UINT64_MAX, .origin.writer = writer};

    /* Reserve the list element first, so that nothing can fail once the file exists. */
    int rc = buffer_claim(&a->logs, sizeof log) != NULL ? 0 : LOCKSTEP_ENOMEM;

    /* The caller has put the entries in a->entries. Derive the file's name from them, and record their changes. */
    for (size_t at = 0; rc == 0;) {
        struct entry_header header;
        const uint8_t *entry = archive_entry_next(a, &at, &header);
        if (entry == NULL) break;

        if (log.first == 0) log.first = header.index;
        log.last = header.index;
        log.time_s = MIN(log.time_s, header.time_ns / ARCHIVE_NS_PER_S); /* log time can go backwards */
        rc = archive_change_add(a, entry, &header);
    }

    log.has_change = buffer_count(&a->changes) > changes_bytes;

    /* The steps above set no message. This one is read only if they failed. */
    snprintf(why, why_capacity, "%s: cannot be written: out of memory, or a corrupt configuration", a->folder.text);
    if (rc == 0) rc = archive_log_store(a, &log, why, why_capacity);

    if (rc == 0)
        (void)buffer_append(&a->logs, &log, sizeof log);
    else
        buffer_truncate(&a->changes, changes_bytes);
    return rc;
}

size_t archive_logs_fitting(const struct archive *a, size_t first, size_t count)
{
    size_t fitting = 0;
    uint64_t left_bytes = ARCHIVE_LOG_BYTES;
    for (; fitting < count; fitting++) {
        const struct archive_path path = archive_log_path(a, archive_logs(a) + first + fitting);
        struct log_head head = {.entries_bytes = UINT64_MAX}; /* an unreadable file never fits */
        struct disk_file *file = NULL;
        if (a->disk->open(a->disk->context, path.text, DISK_READ_ONLY, &file) == 0)
            (void)a->disk->pread(file, &head, sizeof head, 0, &(size_t){0});
        a->disk->close(file);

        if (head.entries_bytes > left_bytes) break;
        left_bytes -= head.entries_bytes;
    }
    return fitting;
}

int archive_logs_merge(struct archive *a, size_t first, size_t count, uint64_t writer, char *why, size_t why_capacity)
{
    struct archive_log *logs = archive_logs(a) + first;
    struct archive_log whole = logs[0];
    whole.origin = (struct archive_origin){.writer = writer};

    /* Each read overwrites a->entries, so collect the entries in a separate buffer. */
    struct buffer entries;
    int rc = 0;
    buffer_open(&entries, ARCHIVE_LOG_BYTES_MAX);
    for (size_t i = 0; rc == 0 && i < count; i++) {
        whole.last = logs[i].last;
        whole.time_s = MIN(whole.time_s, logs[i].time_s);
        whole.has_change = whole.has_change || logs[i].has_change;

        rc = archive_log_read(a, &logs[i], NULL, why, why_capacity);
        if (rc == 0 && !buffer_append(&entries, buffer_bytes(&a->entries), buffer_count(&a->entries)))
            rc = archive_fail(LOCKSTEP_ENOMEM, a->folder.text, why, why_capacity);
    }

    buffer_close(&a->entries);
    a->entries = entries;
    if (rc == 0) rc = archive_log_store(a, &whole, why, why_capacity);
    if (rc != 0) return rc;

    /* The old files are removed later, so that a copy in progress still finds them (BK7). If this append runs out of
     * memory, they stay until the next start. */
    (void)buffer_append(&a->merged, logs, count * sizeof *logs);
    logs[0] = whole;
    memmove(logs + 1, logs + count, buffer_count(&a->logs) - (first + count) * sizeof *logs);
    buffer_truncate(&a->logs, buffer_count(&a->logs) - (count - 1) * sizeof *logs);
    return 0;
}

/* --- the whole archive --- */

/* Log time can go backwards (M12), so a timely entry may follow one that is too late. */
void archive_scan_point(struct archive_scan *scan, raft_index index, uint64_t time_ns)
{
    scan->last = MAX(scan->last, index);
    if (time_ns > scan->time_ns || index < scan->timely) return;

    scan->timely = index;
    scan->timely_ns = time_ns;
}

/* Scan the bases, and then the log files, newest first. A file is read only if its name allows for a newer timely
 * entry. */
int archive_scan(struct archive_scan *scan, bool needs_time, char *why, size_t why_capacity)
{
    struct archive *a = scan->archive;
    for (size_t i = 0; i < archive_base_count(a); i++) {
        const struct entry_base *snapshot = &archive_bases(a)[i].snapshot;
        archive_scan_point(scan, snapshot->index, snapshot->time_ns);
    }
    if (a->corrupt_base != 0)
        scan->last = MAX(scan->last, a->corrupt_base - 1); /* a restore must not silently end earlier */

    for (size_t i = archive_log_count(a); i-- > 0;) {
        const struct archive_log *log = &archive_logs(a)[i];
        struct entry_header header;
        scan->last = MAX(scan->last, log->last);
        if (!needs_time || log->last <= scan->timely) break;
        if (log->time_s > scan->time_ns / ARCHIVE_NS_PER_S) continue;

        int rc = archive_log_read(a, log, NULL, why, why_capacity);
        if (rc != 0) return rc;
        for (size_t at = 0; archive_entry_next(a, &at, &header) != NULL;)
            archive_scan_point(scan, header.index, header.time_ns);
    }
    return 0;
}

/* Find the entry with this index in a->entries. Returns whether it is there. */
static bool archive_entry_find(const struct archive *a, raft_index index, struct entry_header *ret)
{
    for (size_t at = 0; archive_entry_next(a, &at, ret) != NULL;)
        if (ret->index == index) return true;
    return false;
}

/* Whether the last entry of `last` is different in `other`. The checksum of an entry covers all entries before it. An
 * unreadable file proves nothing, and is reported by whoever needs it. */
static bool archive_logs_differ(struct archive *a, const struct archive_log *last, const struct archive_log *other)
{
    struct entry_base end;
    struct entry_header header;
    char ignored[1] = "";
    if (archive_log_read(a, last, &end, ignored, sizeof ignored) != 0) return false;
    if (archive_log_read(a, other, NULL, ignored, sizeof ignored) != 0) return false;

    return archive_entry_find(a, end.index, &header) && entry_base_after(&header).crc != end.crc;
}

/* The qsort() comparator that groups log files by their origin, and orders each group by its last entries. */
static int archive_origin_order(const void *one, const void *other)
{
    const struct archive_log *a = one, *b = other;
    if (a->origin.folder != b->origin.folder) return archive_compare(&a->origin.folder, &b->origin.folder);
    if (a->origin.writer != b->origin.writer) return archive_compare(&a->origin.writer, &b->origin.writer);
    return archive_compare(&a->last, &b->last);
}

/* Compare a writer's last file with one file of each other writer that has its last entry. Returns a file that
 * differs, or NULL. `logs` is grouped by origin. */
static const struct archive_log *archive_find_different(struct archive *a, const struct archive_log *logs, size_t count,
                                                        const struct archive_log *last)
{
    struct archive_origin compared = last->origin;
    for (const struct archive_log *other = logs; other < logs + count; other++) {
        if (other->first > last->last || other->last < last->last) continue;
        if (archive_origin_same(other->origin, last->origin) || archive_origin_same(other->origin, compared)) continue;

        compared = other->origin;
        if (archive_logs_differ(a, last, other)) return other;
    }
    return NULL;
}

int archive_check_writers(struct archive *a, char *why, size_t why_capacity)
{
    struct buffer all;
    buffer_open(&all, LIST_BYTES_MAX);
    if (archive_log_count(a) > 0) (void)buffer_append(&all, buffer_bytes(&a->logs), buffer_count(&a->logs));
    if (buffer_count(&a->merged) > 0) (void)buffer_append(&all, buffer_bytes(&a->merged), buffer_count(&a->merged));
    int rc = all.incomplete ? archive_fail(LOCKSTEP_ENOMEM, a->folder.text, why, why_capacity) : 0;

    struct archive_log *logs = ARCHIVE_ITEMS(struct archive_log, all);
    const size_t count = ARCHIVE_COUNT(struct archive_log, all);
    if (count > 0) qsort(logs, count, sizeof *logs, archive_origin_order);

    for (size_t i = 0; rc == 0 && i < count; i++) {
        const bool is_last = i + 1 == count || !archive_origin_same(logs[i].origin, logs[i + 1].origin);
        const struct archive_log *other = is_last ? archive_find_different(a, logs, count, &logs[i]) : NULL;
        if (other == NULL) continue;

        rc = text_fail(LOCKSTEP_EEXIST, why, why_capacity,
                       "%s and %s have different logs, because two clusters with one id were backed up; restore from "
                       "the directory of the right backup host, or from a copy with only that host's files",
                       archive_log_path(a, &logs[i]).text, archive_log_path(a, other).text);
    }

    buffer_close(&all);
    return rc;
}

int archive_ranges(struct archive *a, struct buffer *ret, char *why, size_t why_capacity)
{
    const struct archive_base *bases = archive_bases(a);
    buffer_open(ret, LIST_BYTES_MAX);
    for (size_t i = 0, count = archive_base_count(a); i < count; i++) {
        if (bases[i].has_old_runtime || archive_base_is_outdated(a, &bases[i])) continue;

        /* The range extends from the base to its reach, the last entry before a gap in the log files. The names give
         * only that entry's index, so read the last file for the position and time. If that file is corrupt, end the
         * range one file earlier. */
        struct archive_range range = {.from = bases[i].snapshot, .to = bases[i].snapshot, .bases = 1};
        raft_index reach = archive_reach(a, range.from.index);
        while (reach > range.from.index) {
            const struct archive_log *last = archive_log_find(a, reach);
            int rc = archive_log_read(a, last, &range.to, why, why_capacity);
            if (rc == LOCKSTEP_ECORRUPT) {
                reach = last->first - 1;
                continue;
            }
            if (rc != 0) return rc;
            range.logs = (size_t)(last - archive_log_find(a, range.from.index + 1)) + 1;
            break;
        }

        /* Later bases within reach belong to the same range. */
        while (i + 1 < count && bases[i + 1].snapshot.index <= reach) {
            range.bases++;
            i++;
        }

        if (!buffer_append(ret, &range, sizeof range))
            return archive_fail(LOCKSTEP_ENOMEM, a->folder.text, why, why_capacity);
    }
    return 0;
}

/* Read every log file, and check that adjacent files form one checksum chain. `backup follow` may be running. */
static int archive_verify_logs(struct archive *a, char *why, size_t why_capacity)
{
    struct entry_base last = {0};
    raft_index checked = 0;
    size_t next = 0;
    while (next < archive_log_count(a)) {
        const struct archive_log log = archive_logs(a)[next++];
        const struct entry_base before = last;
        struct entry_header following;

        if (log.last <= checked) continue;
        int rc = archive_log_read(a, &log, &last, why, why_capacity);
        if (rc == LOCKSTEP_ENOTFOUND && archive_relist_if_gone(a, log)) {
            /* A concurrent merge or expiry has changed the list. Start over; `checked` skips the verified files. */
            last.index = 0;
            next = 0;
            continue;
        }

        if (rc != 0) return rc;
        checked = log.last;

        /* A gap between two files is allowed. Without a gap, they must form one chain, also where they overlap. */
        const bool has_next = before.index != 0 && archive_entry_find(a, before.index + 1, &following);
        if (has_next && entry_chain_check(&before, &following) != 0)
            return archive_fail(LOCKSTEP_ECORRUPT, archive_log_path(a, &log).text, why, why_capacity);
    }
    return 0;
}

int archive_verify(struct archive *a, char *why, size_t why_capacity)
{
    int rc = 0;

    /* Unfinished files end in ".new" and are harmless. Any other stray is a corrupt base. */
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_stray, a->strays); i++) {
        const struct archive_stray *stray = &ARCHIVE_ITEMS(struct archive_stray, a->strays)[i];
        if (strchr(stray->name, '.') == NULL)
            return archive_fail(LOCKSTEP_ECORRUPT, archive_stray_path(a, stray).text, why, why_capacity);
    }

    for (size_t i = 0; rc == 0 && i < archive_base_count(a); i++) {
        const struct archive_base *base = &archive_bases(a)[i];
        const struct archive_path path = archive_base_path(a, base->snapshot.index, base->origin);
        struct backup_summary summary;
        rc = backup_read_file(a->disk, path.text, NULL, &summary, why, why_capacity);
    }

    if (rc == 0) rc = archive_verify_logs(a, why, why_capacity);

    /* The log after an upgrade can be applied only with that upgrade's plugin, so verify the plugins too. */
    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(struct archive_change, a->changes); i++) {
        const struct archive_change *change = &ARCHIVE_ITEMS(struct archive_change, a->changes)[i];
        struct version_file file = {.bytes = NULL};
        struct archive_path path = a->folder;
        text_append(path.text, sizeof path.text, "/" VERSION_FOLDER "/%s.so", version_hex(&change->active.id).text);

        if (change->is.kind != MACHINE_CHANGE_SKIP) rc = archive_version_read(a, &change->active.id, &file);
        free(file.bytes);
        if (rc != 0) rc = archive_fail(rc, path.text, why, why_capacity);
    }
    return rc;
}
