/* SPDX-License-Identifier: Apache-2.0 */
/* versions.c - see versions.h.
 * Thread: loop, except versions_control_work(). Owns: the folder of the files, and the one file that is arriving.
 *
 * A file arrives in memory, from an operator or from any members. It is stored only if its SHA-256 is right. The control
 * thread does one job at a time: it stores or removes a file. */
#include "server/node/versions.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/node/decisions.h"
#include "server/node/machine.h"
#include "server/node/snapshots.h"
#include "server/node/trial.h"

#define FILE_SILENCE_NS (3000 * NODE_MS)        /* without a piece, before a file counts as missing */
#define FILE_UNUSED_NS  (3600 * 1000 * NODE_MS) /* U2: an upgrade that has stored a file is over after this time */

struct file_piece {
    struct version_id id;
    uint64_t offset, total_bytes;
};

struct node_versions {
    struct version_list stored;
    uint64_t used_ns; /* when a file was last stored or wanted */

    /* The file that is arriving; bytes NULL = none. */
    struct version_file arriving;
    uint64_t arrived_bytes, piece_ns;
    int store_error; /* of the file arriving.id; 0 = none */

    /* enum node_load_state. In state READING the fields below belong to the control thread, which also reads a complete
     * arriving file. */
    _Atomic int state;
    bool stores; /* the job: store the arriving file, or else remove this file */
    struct version_id removed;
    int error;
};

const struct version_list *node_versions_stored(const struct node *node)
{
    return &node->versions->stored;
}

bool node_version_is_stored(const struct node *node, const struct version_id *id)
{
    const struct version_list *stored = &node->versions->stored;
    for (unsigned i = 0; i < stored->count; i++)
        if (version_same(&stored->ids[i], id)) return true;
    return false;
}

static void stored_remove(struct version_list *stored, struct version_id id)
{
    for (unsigned i = stored->count; i-- > 0;)
        if (version_same(&stored->ids[i], &id)) stored->ids[i] = stored->ids[--stored->count];
}

static void stored_add(struct version_list *stored, struct version_id id)
{
    stored_remove(stored, id);
    if (stored->count < VERSION_FILES_MAX) stored->count++;
    stored->ids[stored->count - 1] = id;
}

const struct version_id *node_version_file(const struct node *node, const struct machine_version *version)
{
    const struct node_options *o = &node->options;
    size_t digits = strlen(o->stand_in_for);
    bool is_named = digits > 0 && strncmp(o->stand_in_for, version_hex(&version->id).text, digits) == 0;
    return is_named && strcmp(version->text, o->plugin->version) == 0 ? &o->plugin->file.id : &version->id;
}

void node_version_lost(struct node *node, const struct machine_version *version)
{
    stored_remove(&node->versions->stored, *node_version_file(node, version));
}

int node_versions_start(struct node *node, char *why, size_t why_room)
{
    const struct node_options *o = &node->options;
    const struct version_file *configured = &o->plugin->file;
    struct node_versions *v = node->versions;
    int rc = version_files_list(o->disk, o->data_directory, &v->stored);
    if (rc == 0) rc = version_file_store(o->disk, o->data_directory, configured);
    stored_add(&v->stored, configured->id);
    if (rc != 0)
        snprintf(why, why_room,
                 "%s/" VERSION_FOLDER ": the machine's file cannot be stored: %s; check the disk and its permissions",
                 o->data_directory, lockstep_error_text(rc));
    const struct machine_version *active = &node_record(node)->active;
    if (o->stand_in_for[0] != 0 && !version_same(node_version_file(node, active), &configured->id))
        node_log(node, NODE_LOG_WARN, "--stand-in-for does not replace the active version, %.12s with the text \"%s\"",
                 version_hex(&active->id).text, active->text);
    v->used_ns = node->now_ns;
    return rc;
}

/* --- a file that arrives ------------------------------------------------------------------------------------------ */

static bool arriving_is_complete(const struct node_versions *v)
{
    return v->arriving.bytes != NULL && v->arrived_bytes == v->arriving.count;
}

static uint64_t arriving_offset(const struct node_versions *v, const struct version_id *id)
{
    return v->arriving.bytes != NULL && version_same(&v->arriving.id, id) ? v->arrived_bytes : 0;
}

static void arriving_drop(struct node_versions *v)
{
    free(v->arriving.bytes);
    v->arriving.bytes = NULL;
}

/* Returns 0; EFULL: this is not the next piece, or another file is arriving; EINVAL, ENOMEM. */
static int arriving_add(struct node *node, const struct file_piece *piece, const uint8_t *bytes, uint64_t count)
{
    struct node_versions *v = node->versions;
    if (piece->total_bytes > VERSION_FILE_BYTES_MAX || piece->offset > piece->total_bytes ||
        count > piece->total_bytes - piece->offset)
        return LOCKSTEP_EINVAL;
    if (count == 0 || piece->offset != arriving_offset(v, &piece->id)) return LOCKSTEP_EFULL;
    if (v->arriving.bytes == NULL) {
        v->arriving =
            (struct version_file){.id = piece->id, .bytes = malloc(piece->total_bytes), .count = piece->total_bytes};
        v->arrived_bytes = 0;
        v->store_error = 0;
        if (v->arriving.bytes == NULL) return LOCKSTEP_ENOMEM;
    }
    if (!version_same(&v->arriving.id, &piece->id) || v->arriving.count != piece->total_bytes) return LOCKSTEP_EFULL;
    memcpy(v->arriving.bytes + piece->offset, bytes, count);
    v->arrived_bytes += count;
    v->piece_ns = node->now_ns;
    return 0;
}

/* The error with which this file could not be stored. It is returned once. */
static int arriving_error(struct node_versions *v, const struct version_id *id)
{
    int error = version_same(&v->arriving.id, id) ? v->store_error : 0;
    if (error != 0) v->store_error = 0;
    return error;
}

void node_version_store_request(struct node *node, const struct node_machine_request *request,
                                struct node_machine_result *ret)
{
    struct node_versions *v = node->versions;
    v->used_ns = node->now_ns;
    ret->done = node_version_is_stored(node, &request->id);
    if (ret->done) return;
    int rc = v->stored.count >= VERSION_FILES_MAX - 1 ? LOCKSTEP_ENOSPC : arriving_error(v, &request->id);
    if (rc == 0)
        rc = arriving_add(node, &(struct file_piece){request->id, request->offset, request->total_bytes},
                          request->piece, request->piece_bytes);
    ret->offset = arriving_offset(v, &request->id);
    if (rc == 0 || rc == LOCKSTEP_EFULL) return;
    ret->error = LOCKSTEP_EINVAL;
    snprintf(ret->text, sizeof ret->text, "%s cannot store the file beside its %u others: %s", node->identity.name,
             v->stored.count, lockstep_error_text(rc));
}

int node_version_want(struct node *node, const struct version_id *id, uint64_t since_ns, char why[NODE_WHY_BYTES_MAX])
{
    const struct version_file *configured = &node->options.plugin->file;
    struct node_versions *v = node->versions;
    v->used_ns = node->now_ns;
    if (node_version_is_stored(node, id)) return 0;
    int rc = arriving_error(v, id);
    if (rc == 0 && version_same(id, &configured->id))
        (void)arriving_add(node, &(struct file_piece){.id = *id, .total_bytes = configured->count}, configured->bytes,
                           configured->count);
    if (rc == 0 && v->arriving.bytes == NULL &&
        (!node->options.files_travel || node->now_ns - since_ns > FILE_SILENCE_NS))
        rc = LOCKSTEP_ENOTFOUND;
    if (rc != 0) {
        snprintf(why, NODE_WHY_BYTES_MAX, "run `lockstep machine store FILE` with version %.12s on the computer of %s",
                 version_hex(id).text, node->identity.name);
        return rc;
    }
    bool is_next = v->arriving.bytes == NULL || (version_same(&v->arriving.id, id) && !arriving_is_complete(v));
    const struct fetch_request request = {.kind = FETCH_FILE, .sha256 = *id, .offset = arriving_offset(v, id)};
    if (node->options.files_travel && is_next) node_fetch(node, &request, 0); /* U8 */
    return LOCKSTEP_EUNAVAILABLE;
}

int node_version_chunk(struct node *node, const struct fetch_chunk *chunk)
{
    const struct file_piece piece = {chunk->head.request.sha256, chunk->head.offset, chunk->head.total_bytes};
    if (chunk->count == 0 || node_version_is_stored(node, &piece.id)) return 0;
    return arriving_add(node, &piece, chunk->bytes, chunk->count);
}

/* --- jobs ------------------------------------------------------------------------------------------------------- */

static void versions_control_work(struct node *node)
{
    const struct node_options *o = &node->options;
    struct node_versions *v = node->versions;
    /* acquire and release: pair with those in versions_turn() */
    if (atomic_load_explicit(&v->state, memory_order_acquire) != NODE_LOAD_READING) return;
    v->error = v->stores ? version_file_store(o->disk, o->data_directory, &v->arriving)
                         : version_file_remove(o->disk, o->data_directory, &v->removed);
    atomic_store_explicit(&v->state, NODE_LOAD_DONE, memory_order_release);
    node_wake(node, NODE_LOOP);
}

static void versions_store_done(struct node *node)
{
    struct node_versions *v = node->versions;
    arriving_drop(v);
    v->store_error = v->error;
    v->piece_ns = node->now_ns;
    node_wake(node, NODE_LOOP);
    if (v->error == LOCKSTEP_EIO) /* R8 */
        node_fail(node, v->error,
                  "%s: a machine's file could not be written or flushed; replace the disk, then start again",
                  node->options.data_directory);
    if (v->error != 0) return;
    stored_add(&v->stored, v->arriving.id);
    node_machine_retry(node);
}

/* U2: a file that neither the newest snapshot nor a later block needs; NULL = there is none. */
static const struct version_id *versions_unused(const struct node *node)
{
    const struct node_versions *v = node->versions;
    const struct machine_record *record = node_record(node);
    if (v->stored.count < 2 || node->now_ns - v->used_ns < FILE_UNUSED_NS || node->leader == 0) return NULL;
    if (node_decision_is_open(node) || node_machine_status(node)->applied_index < record->newest.index) return NULL;
    if (node_machine_can_snapshot(node) && node_snapshot_index(node) < record->active_index) return NULL;
    for (const struct version_id *id = v->stored.ids; id < v->stored.ids + v->stored.count; id++)
        if (!version_same(id, &record->active.id) && !version_same(id, &record->previous.id) &&
            !version_same(id, &node->options.plugin->file.id))
            return id;
    return NULL;
}

static void versions_turn(struct node *node)
{
    struct node_versions *v = node->versions;
    if (node_trial_report(node)->number != 0) v->used_ns = node->now_ns;
    int state = atomic_load_explicit(&v->state, memory_order_acquire);
    if (state == NODE_LOAD_READING) return;
    if (state == NODE_LOAD_DONE && v->stores) versions_store_done(node);
    if (!arriving_is_complete(v) && node->now_ns - v->piece_ns > FILE_SILENCE_NS) {
        arriving_drop(v);
        v->store_error = 0; /* nobody waits for this error any more, and a later upgrade must not get it */
    }
    v->stores = arriving_is_complete(v);
    const struct version_id *unused = v->stores ? NULL : versions_unused(node);
    if (unused != NULL) stored_remove(&v->stored, v->removed = *unused);
    bool has_job = v->stores || unused != NULL;
    atomic_store_explicit(&v->state, has_job ? NODE_LOAD_READING : NODE_LOAD_IDLE, memory_order_release);
    if (has_job) node_wake(node, NODE_CONTROL);
}

static void versions_close(struct node *node)
{
    arriving_drop(node->versions);
}

const struct node_part node_versions_part = {.state = NODE_STATE(versions),
                                             .close = versions_close,
                                             .turn = versions_turn,
                                             .control_work = versions_control_work};
