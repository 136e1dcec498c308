/* SPDX-License-Identifier: Apache-2.0 */
/* versions.c - this node's store of plugins, one file for each version of the state machine.
 * Thread: loop, except versions_control_work(). Owns: the plugin directory, and the one file that is arriving.
 *
 * A file arrives in memory: from an operator, from a member, or from a member's directory on this host (U8). It is
 * stored only if its SHA-256 matches. The control thread does one job at a time: storing, seeking or removing a
 * file. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/versions.h"

#define FILE_SILENCE_NS (3000 * NODE_MS)        /* without a chunk, before a file counts as missing */
#define FILE_SEEK_NS    (500 * NODE_MS)         /* between two searches in the members' directories */
#define FILE_UNUSED_NS  (3600 * 1000 * NODE_MS) /* U2: an upgrade that has stored a file is over after this time */
#define FILE_RETRY_NS   (60 * 1000 * NODE_MS)   /* between two attempts to get the previous version */

struct file_range {
    struct version_id id;
    uint64_t offset, total_bytes;
};

enum version_job { VERSION_JOB_NONE, VERSION_JOB_STORE, VERSION_JOB_SEEK, VERSION_JOB_REMOVE };

struct node_versions {
    struct version_list stored; /* the least recently used first */
    uint64_t used_ns;           /* when a file was last stored or wanted */

    /* The file that is arriving; bytes NULL = none. */
    struct version_file arriving;
    uint64_t arrived_bytes, chunk_ns;
    char source[NODE_SOURCE_BYTES_MAX]; /* who sent the first chunk */
    int store_error;                    /* of the file arriving.id; 0 = none */

    bool seeks; /* the file `sought` is wanted from a member's directory */
    struct version_id sought;
    uint64_t seek_ns; /* no search begins before this time */

    /* The previous version is fetched only while no child waits for a file. */
    bool is_awaited;       /* a child has missed its file since the last step */
    bool fetches_previous; /* an attempt is under way */
    uint64_t previous_ns;  /* when that attempt began, or else when the next one may begin */

    /* enum node_load_state. In state READING the fields below belong to the control thread, which also reads a complete
     * arriving file. */
    _Atomic int state;
    enum version_job job;
    struct version_file file;                              /* SEEK, REMOVE: the id; after SEEK, the bytes, or NULL */
    char names[RAFT_MEMBERS_MAX][IDENTITY_NAME_BYTES_MAX]; /* SEEK: of the other members; "" = none */
    unsigned found_at;                                     /* SEEK: index of `names` */
    int error;
};

const struct version_list *node_versions_stored(const struct apply *apply)
{
    return &apply->versions->stored;
}

bool node_version_is_stored(const struct apply *apply, const struct version_id *id)
{
    const struct version_list *stored = &apply->versions->stored;
    for (unsigned i = 0; i < stored->count; i++)
        if (version_same(&stored->ids[i], id)) return true;
    return false;
}

static void stored_remove(struct version_list *stored, struct version_id id)
{
    unsigned kept = 0;
    for (unsigned i = 0; i < stored->count; i++)
        if (!version_same(&stored->ids[i], &id)) stored->ids[kept++] = stored->ids[i];
    stored->count = kept;
}

/* Adds an id at the end, or moves it there. In a full list, it replaces the last one. */
static void stored_add(struct version_list *stored, struct version_id id)
{
    stored_remove(stored, id);
    if (stored->count < VERSION_FILES_MAX) stored->count++;
    stored->ids[stored->count - 1] = id;
}

const struct version_id *node_version_file(const struct apply *apply, const struct machine_version *version)
{
    const struct node_options *o = &apply->options;
    size_t digits = strlen(o->substitute_for);
    bool is_named = digits > 0 && strncmp(o->substitute_for, version_hex(&version->id).text, digits) == 0;
    return is_named && strcmp(version->text, o->plugin->version) == 0 ? &o->plugin->file.id : &version->id;
}

void node_version_lost(struct apply *apply, const struct machine_version *version)
{
    stored_remove(&apply->versions->stored, *node_version_file(apply, version));
}

int node_versions_start(struct apply *apply, char *why, size_t why_capacity)
{
    const struct node_options *o = &apply->options;
    const struct version_file *configured = &o->plugin->file;
    struct node_versions *v = apply->versions;

    /* A substitute's snapshots and hashes pass for those of the version that it replaces. */
    const struct machine_version *active = &node_record(apply)->active;
    const bool is_replaced = !version_same(node_version_file(apply, active), &active->id);
    if (is_replaced && active->runtime.format != 0 && active->runtime.format != o->plugin->runtime.format)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "--substitute-for: the active version's runtime, %s, has a different snapshot format than "
                         "the substitute; build the substitute with that release of lockstep",
                         active->runtime.text);

    int rc = version_files_list(o->disk, o->data_directory, &v->stored);
    if (rc == 0) rc = version_file_store(o->disk, o->data_directory, configured);
    if (rc == 0) stored_add(&v->stored, configured->id);

    /* A new release brings new built-in plugins. The node does not need them to start on a full disk (J8). */
    if (rc == LOCKSTEP_ENOSPC && !version_same(node_version_file(apply, active), &configured->id)) rc = 0;
    if (rc != 0)
        snprintf(why, why_capacity,
                 "%s/" VERSION_FOLDER ": the plugin cannot be stored: %s; check the disk and its permissions",
                 o->data_directory, lockstep_error_text(rc));

    if (o->substitute_for[0] != 0 && !version_same(node_version_file(apply, active), &configured->id))
        node_log(apply, NODE_LOG_WARN,
                 "--substitute-for does not replace the active version, %.12s with the text \"%s\"",
                 version_hex(&active->id).text, active->text);

    char warning[NODE_WHY_BYTES_MAX];
    if (linkage_describe(&o->plugin->linkage, warning, sizeof warning)) node_log(apply, NODE_LOG_WARN, "%s", warning);

    v->used_ns = apply->now_ns;
    return rc;
}

/* --- a file that arrives ------------------------------------------------------------------------------------------ */

static bool arriving_is_complete(const struct node_versions *v)
{
    return v->arriving.bytes != NULL && v->arrived_bytes == v->arriving.count;
}

/* Returns how many bytes of the file `id` have arrived, which is the offset of its next chunk. */
static uint64_t arriving_offset(const struct node_versions *v, const struct version_id *id)
{
    return v->arriving.bytes != NULL && version_same(&v->arriving.id, id) ? v->arrived_bytes : 0;
}

static void arriving_drop(struct node_versions *v)
{
    free(v->arriving.bytes);
    v->arriving.bytes = NULL;
}

/* Appends a chunk to the arriving file, or begins a new file. Returns EFULL if this is not the next chunk or another
 * file is arriving, in which case the sender can try again. Other errors are EINVAL and ENOMEM. */
static int arriving_add(struct apply *apply, const struct file_range *range, const uint8_t *bytes, uint64_t count,
                        const char *source)
{
    struct node_versions *v = apply->versions;
    if (range->total_bytes > VERSION_FILE_BYTES_MAX || range->offset > range->total_bytes ||
        count > range->total_bytes - range->offset)
        return LOCKSTEP_EINVAL;
    if (count == 0 || range->offset != arriving_offset(v, &range->id)) return LOCKSTEP_EFULL;

    if (v->arriving.bytes == NULL) {
        v->arriving =
            (struct version_file){.id = range->id, .bytes = malloc(range->total_bytes), .count = range->total_bytes};
        v->arrived_bytes = 0;
        v->store_error = 0;
        snprintf(v->source, sizeof v->source, "%s", source);
        if (v->arriving.bytes == NULL) return LOCKSTEP_ENOMEM;
    }

    if (!version_same(&v->arriving.id, &range->id) || v->arriving.count != range->total_bytes) return LOCKSTEP_EFULL;
    lk_assert(range->offset == v->arrived_bytes);
    memcpy(v->arriving.bytes + range->offset, bytes, count);
    v->arrived_bytes += count;
    v->chunk_ns = apply->now_ns;
    return 0;
}

/* The error with which this file could not be stored. It is returned once. */
static int arriving_error(struct node_versions *v, const struct version_id *id)
{
    int error = version_same(&v->arriving.id, id) ? v->store_error : 0;
    if (error != 0) v->store_error = 0;
    return error;
}

void node_version_store_request(struct apply *apply, const struct node_machine_request *request,
                                struct node_machine_result *ret)
{
    struct node_versions *v = apply->versions;
    v->used_ns = apply->now_ns;
    ret->done = node_version_is_stored(apply, &request->id);
    if (ret->done) return;

    int rc = v->stored.count >= VERSION_FILES_MAX - 1 ? LOCKSTEP_ENOSPC : arriving_error(v, &request->id);
    if (rc == 0)
        rc = arriving_add(apply, &(struct file_range){request->id, request->offset, request->total_bytes},
                          request->chunk, request->chunk_bytes, request->client);
    ret->offset = arriving_offset(v, &request->id);
    if (rc == 0 || rc == LOCKSTEP_EFULL) return;

    ret->error =
        text_fail(LOCKSTEP_EINVAL, ret->text, sizeof ret->text, "%s cannot store the file beside its %u others: %s",
                  apply->identity.name, v->stored.count, lockstep_error_text(rc));
}

static void version_fetch(struct apply *apply, const struct version_id *id)
{
    const struct fetch_request request = {
        .kind = FETCH_FILE, .sha256 = *id, .offset = arriving_offset(apply->versions, id)};
    struct fetch_chunk chunk;
    if (!node_fetch(&apply->replication, &request, 0, &chunk) || chunk.count == 0) return;

    const struct file_range range = {*id, chunk.head.offset, chunk.head.total_bytes};
    int rc = arriving_add(apply, &range, chunk.bytes, chunk.count, apply->options.members[chunk.peer].name);
    if (rc == LOCKSTEP_EINVAL) apply->counters.frames_refused++;
}

/* Continues to get a file that is not stored. Returns EUNAVAILABLE while it may still arrive. */
static int version_obtain(struct apply *apply, const struct version_id *id, uint64_t since_ns)
{
    const struct version_file *configured = &apply->options.plugin->file;
    struct node_versions *v = apply->versions;
    bool may_come = apply->options.files_travel || apply->options.trusts_directory != NULL;
    int rc = arriving_error(v, id);

    /* The configured plugin is still in memory, so it can be stored again. */
    if (rc == 0 && version_same(id, &configured->id))
        (void)arriving_add(apply, &(struct file_range){.id = *id, .total_bytes = configured->count}, configured->bytes,
                           configured->count, "the configuration");

    if (rc == 0 && v->arriving.bytes == NULL && (!may_come || apply->now_ns - since_ns > FILE_SILENCE_NS))
        rc = LOCKSTEP_ENOTFOUND;
    if (rc != 0) return rc;

    bool is_next = v->arriving.bytes == NULL || (version_same(&v->arriving.id, id) && !arriving_is_complete(v));

    /* Use only the sources that the operator allows (U8). */
    if (apply->options.files_travel && is_next) version_fetch(apply, id);
    v->seeks = apply->options.trusts_directory != NULL && v->arriving.bytes == NULL;
    v->sought = *id;
    return LOCKSTEP_EUNAVAILABLE;
}

int node_version_want(struct apply *apply, const struct version_id *id, uint64_t since_ns, char why[NODE_WHY_BYTES_MAX])
{
    struct node_versions *v = apply->versions;
    v->used_ns = apply->now_ns;
    if (node_version_is_stored(apply, id)) {
        stored_add(&v->stored, *id);
        return 0;
    }

    /* Only one file can arrive at a time, and this one is more urgent than the previous version. */
    if (v->fetches_previous && !version_same(&v->arriving.id, id) && !arriving_is_complete(v)) arriving_drop(v);
    v->fetches_previous = false;
    v->is_awaited = true;

    const int rc = version_obtain(apply, id, since_ns);
    if (rc == LOCKSTEP_EUNAVAILABLE) return rc;
    return text_fail(rc, why, NODE_WHY_BYTES_MAX,
                     "run `lockstep machine store FILE` with version %.12s on the host of %s", version_hex(id).text,
                     apply->identity.name);
}

/* A member that joins after an upgrade never runs the previous version. It gets that file anyway, so that a rollback
 * still works after all members have been replaced (U2). */
static void versions_obtain_previous(struct apply *apply)
{
    struct node_versions *v = apply->versions;
    if (apply->now_ns < v->previous_ns || !node_machine_status(apply)->started) return;

    const struct version_id *previous = &node_record(apply)->previous.id;
    if (!version_is_named(previous) || node_version_is_stored(apply, previous)) {
        v->fetches_previous = false;
        return;
    }

    if (!v->fetches_previous) v->previous_ns = apply->now_ns;
    v->fetches_previous = version_obtain(apply, previous, v->previous_ns) == LOCKSTEP_EUNAVAILABLE;
    if (!v->fetches_previous) v->previous_ns = apply->now_ns + FILE_RETRY_NS;
}

/* --- jobs ------------------------------------------------------------------------------------------------------- */

/* Looks for the file in the other members' data directories (U8). Nodes on one host usually have sibling directories
 * that are named after them. */
static void versions_seek(const struct node_options *o, struct node_versions *v)
{
    for (v->found_at = 0; v->found_at < RAFT_MEMBERS_MAX; v->found_at++) {
        char path[sizeof o->data_directory + sizeof "/../" + IDENTITY_NAME_BYTES_MAX];
        const struct version_id id = v->file.id;
        if (v->names[v->found_at][0] == 0) continue;

        snprintf(path, sizeof path, "%s/../%s", o->data_directory, v->names[v->found_at]);
        if (o->trusts_directory(path) && version_file_read(o->disk, path, &id, &v->file) == 0) return;
    }
}

static void versions_seek_begin(struct apply *apply)
{
    struct node_versions *v = apply->versions;
    v->seeks = false;
    v->seek_ns = apply->now_ns + FILE_SEEK_NS;
    v->file.id = v->sought;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        strcpy(v->names[peer], peer != apply->options.self ? apply->options.members[peer].name : "");
}

static void versions_seek_done(struct apply *apply)
{
    struct node_versions *v = apply->versions;
    char source[NODE_SOURCE_BYTES_MAX];
    if (v->file.bytes == NULL) return;

    snprintf(source, sizeof source, "the directory of %s", v->names[v->found_at]);
    (void)arriving_add(apply, &(struct file_range){.id = v->file.id, .total_bytes = v->file.count}, v->file.bytes,
                       v->file.count, source);
    free(v->file.bytes);
    v->file.bytes = NULL;
    v->seeks = false;
    v->seek_ns = 0; /* only a search that has failed delays the next one */
}

static void versions_control_work(struct apply *apply)
{
    const struct node_options *o = &apply->options;
    struct node_versions *v = apply->versions;
    /* acquire and release: pair with those in node_versions_step() */
    if (atomic_load_explicit(&v->state, memory_order_acquire) != NODE_LOAD_READING) return;

    if (v->job == VERSION_JOB_STORE) v->error = version_file_store(o->disk, o->data_directory, &v->arriving);
    if (v->job == VERSION_JOB_SEEK) versions_seek(o, v);
    if (v->job == VERSION_JOB_REMOVE) (void)version_file_remove(o->disk, o->data_directory, &v->file.id);

    atomic_store_explicit(&v->state, NODE_LOAD_DONE, memory_order_release);
    node_wake(apply, NODE_LOOP);
}

static void versions_store_done(struct apply *apply)
{
    struct node_versions *v = apply->versions;
    arriving_drop(v);
    v->store_error = v->error;
    v->chunk_ns = apply->now_ns;
    node_wake(apply, NODE_LOOP);

    if (v->error == LOCKSTEP_EIO) /* a failed disk is fatal (R8) */
        node_fail(apply, v->error, "%s: a plugin could not be written or flushed; replace the disk, then start again",
                  apply->options.data_directory);
    if (v->error != 0) return;

    stored_add(&v->stored, v->arriving.id);
    node_log(apply, NODE_LOG_INFO, "stored the file %s with %zu bytes, from %s", version_hex(&v->arriving.id).text,
             v->arriving.count, v->source);
    node_machine_retry(apply);
}

/* Returns a stored plugin that may be deleted, or NULL if there is none (U2). */
static const struct version_id *versions_unused(const struct apply *apply)
{
    const struct node_versions *v = apply->versions;
    const struct machine_record *record = node_record(apply);

    /* During development, upgrades can fill the list before there is a quiet hour. The order of the files from before a
     * restart is unknown, but once another has arrived, none of them belongs to the newest upgrade. */
    bool is_crowded = v->stored.count > VERSION_FILES_MAX / 2 && v->chunk_ns != 0;
    bool is_quiet = apply->now_ns - v->used_ns >= FILE_UNUSED_NS;
    if (v->stored.count < 2 || !(is_quiet || is_crowded) || apply->leader == 0) return NULL;
    if (node_machine_change_is_pending(apply) || node_machine_status(apply)->applied_index < record->newest.index)
        return NULL;

    /* Until a snapshot covers the last upgrade, a restart replays the log with the older versions. */
    if (node_snapshot_index(apply) < record->active_index) return NULL;

    for (const struct version_id *id = v->stored.ids; id < v->stored.ids + v->stored.count; id++)
        if (!version_same(id, &record->active.id) && !version_same(id, &record->previous.id) &&
            !version_same(id, &apply->options.plugin->file.id))
            return id;
    return NULL;
}

void node_versions_step(struct apply *apply, bool upgrade_runs)
{
    struct node_versions *v = apply->versions;
    if (upgrade_runs) v->used_ns = apply->now_ns;

    if (!v->is_awaited) versions_obtain_previous(apply);
    v->is_awaited = false;

    int state = atomic_load_explicit(&v->state, memory_order_acquire);
    if (state == NODE_LOAD_READING) return;
    if (state == NODE_LOAD_DONE && v->job == VERSION_JOB_STORE) versions_store_done(apply);
    if (state == NODE_LOAD_DONE && v->job == VERSION_JOB_SEEK) versions_seek_done(apply);

    /* Only one file can arrive at a time, so an abandoned upload must not block all others. */
    if (!arriving_is_complete(v) && apply->now_ns - v->chunk_ns > FILE_SILENCE_NS) {
        arriving_drop(v);
        v->store_error = 0; /* nobody waits for this error any more, and a later upgrade must not get it */
    }

    v->job = VERSION_JOB_NONE;
    if (arriving_is_complete(v)) {
        v->job = VERSION_JOB_STORE;
    } else if (v->seeks && apply->now_ns >= v->seek_ns) {
        v->job = VERSION_JOB_SEEK;
        versions_seek_begin(apply);
    } else {
        const struct version_id *unused = versions_unused(apply);
        if (unused != NULL) {
            v->job = VERSION_JOB_REMOVE;
            v->file.id = *unused;
            stored_remove(&v->stored, v->file.id);
        }
    }

    bool has_job = v->job != VERSION_JOB_NONE;
    atomic_store_explicit(&v->state, has_job ? NODE_LOAD_READING : NODE_LOAD_IDLE, memory_order_release);
    if (has_job) node_wake(apply, NODE_CONTROL);
}

static void versions_close(struct apply *apply)
{
    arriving_drop(apply->versions);
    free(apply->versions->file.bytes);
}

const struct apply_module node_versions_module = {NODE_STATE(versions), .close = versions_close,
                                                  .control_work = versions_control_work};
