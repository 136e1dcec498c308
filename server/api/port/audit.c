/* SPDX-License-Identifier: Apache-2.0 */
/* audit.c - writes the audit log as JSON lines. Thread: loop; the files are written on libuv's thread pool. Owns:
 * the pending lines.
 *
 * There are three files: audit.log for operator calls, backups.log for backups, and refusals.log for denials. They
 * share neither buffers nor rotation, because anyone can cause denials, and could otherwise push an operator's
 * actions out of the record.
 *
 * The loop appends lines to a file's `waiting` buffer while a pool thread writes the `writing` buffer, so a slow
 * disk never blocks the loop. Each write reopens the file, so an operator can move the file away at any time. A full
 * disk must not prevent repairing the cluster, so lines that cannot be written go to the server log. */
#include "server/api/port/audit.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/text.h"
#include "proto/json.h"
#include "server/api/port/port.h"

enum {
    AUDIT_BACKLOG_BYTES_MAX = 512 << 10, /* beyond this, operator calls are rejected */
    AUDIT_WAITING_BYTES_MAX = 4 << 20,   /* the backlog, the longest line, and the calls in progress */
    AUDIT_LOGGED_BYTES_MAX = 640,        /* a longer line takes several lines of the node's log */
    AUDIT_REFUSALS_PER_SECOND = 4,
};

/* --- files --- */

/* Append all lines or none. Returns 0 or an errno. Thread: pool. */
static int audit_file_append(int fd, const struct buffer *lines)
{
    off_t end = lseek(fd, 0, SEEK_END);
    ssize_t written = write(fd, buffer_bytes(lines), buffer_count(lines));
    if (written < 0) return errno;

    /* After a short write, remove the partial line so that the file stays valid JSON lines. */
    if ((size_t)written < buffer_count(lines)) return ftruncate(fd, end) == 0 ? ENOSPC : errno;
    return fdatasync(fd) == 0 ? 0 : errno;
}

/* If the file is full, rename it to NAME.1. Returns false if that fails. Thread: pool. */
static bool audit_file_rotate(const struct audit_file *file)
{
    struct stat about;
    char older[sizeof file->path + 2];
    snprintf(older, sizeof older, "%s.1", file->path);
    return stat(file->path, &about) != 0 || about.st_size < AUDIT_FILE_BYTES_MAX || rename(file->path, older) == 0;
}

/* Write one batch of lines, and leave the result in file->error. Thread: pool. */
static void audit_file_write(uv_work_t *work)
{
    struct audit_file *file = work->data;
    int fd = audit_file_rotate(file) ? open(file->path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600) : -1;
    file->error = fd >= 0 ? audit_file_append(fd, &file->writing) : errno;
    if (fd >= 0) close(fd);
}

/* Copy newline-terminated audit lines to the server log, splitting long ones. */
static void audit_log_instead(struct api *api, int error, const char *lines, size_t bytes)
{
    char entry[AUDIT_LOGGED_BYTES_MAX + 128];

    for (size_t at = 0; at < bytes;) {
        size_t count = 0;
        while (count < AUDIT_LOGGED_BYTES_MAX && lines[at + count] != '\n') count++;

        if (at == 0 || lines[at - 1] == '\n')
            snprintf(entry, sizeof entry, "not written (%s): %.*s", strerror(error), (int)count, lines + at);
        else
            snprintf(entry, sizeof entry, "continued: %.*s", (int)count, lines + at);
        api->options.log(api->options.log_context, NODE_LOG_WARN, "audit", entry);

        at += count;
        if (lines[at] == '\n') at++;
    }
}

static void audit_file_start(struct audit_file *file);

static void audit_file_written(uv_work_t *work, int status)
{
    (void)status; /* no work is cancelled */
    struct audit_file *file = work->data;
    if (file->error != 0)
        audit_log_instead(file->api, file->error, (const char *)buffer_bytes(&file->writing),
                          buffer_count(&file->writing));

    buffer_clear(&file->writing);
    audit_file_start(file);
    api_handle_closed(file->api);
}

/* Start writing the waiting lines. Only one write per file runs at a time, which keeps the lines in order. */
static void audit_file_start(struct audit_file *file)
{
    if (buffer_count(&file->writing) > 0 || buffer_count(&file->waiting) == 0) return;

    /* Swap the buffers, so that the loop can keep adding lines during the write. */
    const struct buffer empty = file->writing;
    file->writing = file->waiting;
    file->waiting = empty;

    /* The write counts as a handle, which keeps the API server alive until completion. */
    file->api->handles++;
    int rc = uv_queue_work(file->api->options.loop, &file->work, audit_file_write, audit_file_written);
    lk_assert(rc == 0);
}

/* End the line that audit_line_begin() has begun, and queue the line. */
static void audit_file_add(struct audit_file *file, struct json *line)
{
    json_end(line);
    const char *bytes = (const char *)buffer_bytes(line->buffer);
    const size_t count = buffer_count(line->buffer);

    if (line->buffer->incomplete) /* only without memory: the texts are brief */
        file->api->options.log(file->api->options.log_context, NODE_LOG_WARN, "audit", "a line is lost: no memory");
    else if (!buffer_append(&file->waiting, bytes, count))
        audit_log_instead(file->api, ENOBUFS, bytes, count);
    audit_file_start(file);
}

static void audit_file_open(struct audit_file *file, struct api *api, const char *name)
{
    file->api = api;
    file->work.data = file;
    snprintf(file->path, sizeof file->path, "%s/%s", api->options.audit_folder, name);
    buffer_open(&file->waiting, AUDIT_WAITING_BYTES_MAX);
    buffer_open(&file->writing, AUDIT_WAITING_BYTES_MAX);
}

void audit_open(struct api *api)
{
    if (api->options.audit_folder == NULL) return;

    audit_file_open(&api->audit.calls, api, "audit.log");
    audit_file_open(&api->audit.refusals, api, "refusals.log");
    audit_file_open(&api->audit.backups, api, "backups.log");
    buffer_open(&api->audit.line, AUDIT_WAITING_BYTES_MAX);
    buffer_open(&api->audit.previous, AUDIT_WAITING_BYTES_MAX);
    buffer_open(&api->audit.upload.fields, AUDIT_WAITING_BYTES_MAX);
    api->audit.refusals_left = AUDIT_REFUSALS_BURST;
}

void audit_close(struct audit *audit)
{
    buffer_close(&audit->line);
    buffer_close(&audit->previous);
    buffer_close(&audit->upload.fields);
    buffer_close(&audit->calls.waiting);
    buffer_close(&audit->calls.writing);
    buffer_close(&audit->backups.waiting);
    buffer_close(&audit->backups.writing);
    buffer_close(&audit->refusals.waiting);
    buffer_close(&audit->refusals.writing);
}

/* --- lines --- */

static struct json audit_json(struct audit *audit)
{
    buffer_clear(&audit->line);
    return json_to_buffer(&audit->line);
}

/* Begin a line with the current time. */
static struct json audit_line_begin(struct audit *audit)
{
    struct json line = audit_json(audit);
    json_object(&line, NULL);
    json_text(&line, "time", text_write_time(clock_read_ns(CLOCK_REALTIME), 3).text);
    return line;
}

static void audit_put_origin(struct json *line, const struct quota *who, const char *address, const char *what)
{
    json_text(line, "name", who->is_named ? who->client : "");
    json_text(line, "address", address);
    json_brief_text(line, "call", what);
}

static void audit_put_caller(struct json *line, const struct connection *connection, const char *what)
{
    audit_put_origin(line, connection->quota, connection->address, what);
}

static void audit_put_status(struct json *line, enum grpc_status status, const char *why)
{
    json_text(line, "outcome", grpc_status_name((int)status));
    if (why[0] != 0) json_brief_text(line, "why", why);
}

/* --- calls --- */

/* Whether the call must be audited and has not been recorded yet. */
static bool audit_covers(const struct audit_entry *call)
{
    /* A backup takes many calls. Only the first on each connection is recorded. */
    if (call->permission == PERMISSION_BACKUP && call->fields == NULL && call->connection->has_read_backup)
        return false;

    return (call->permission & (PERMISSION_OPERATE | PERMISSION_BACKUP)) != 0 && !call->is_written &&
           call->connection->api->options.audit_folder != NULL;
}

/* A client that may only make backups must not push the operators' lines out of their file. */
static struct audit_file *audit_file_of(const struct audit_entry *call)
{
    struct audit *audit = &call->connection->api->audit;
    return call->permission == PERMISSION_BACKUP ? &audit->backups : &audit->calls;
}

/* An operator call must not run unless the audit line can be queued (F7). */
static bool audit_has_space(const struct audit_file *file)
{
    return buffer_count(&file->waiting) <= AUDIT_BACKLOG_BYTES_MAX;
}

bool audit_request(struct audit_entry *call, const ProtobufCMessage *request)
{
    struct connection *connection = call->connection;
    if (!audit_covers(call)) return true;
    if (!audit_has_space(audit_file_of(call))) return false;

    /* The request will be gone when the outcome is known, so format the arguments now. */
    struct json fields = audit_json(&connection->api->audit);
    fields.depth = 1; /* within the object of the line, which audit_outcome() writes */
    audit_put_caller(&fields, connection, call->path);
    json_brief_message(&fields, "arguments", request);

    const size_t count = buffer_count(fields.buffer);
    call->fields = fields.buffer->incomplete ? NULL : pool_take(&connection->budget, count + 1);
    if (call->fields == NULL) return false;
    memcpy(call->fields, buffer_bytes(fields.buffer), count);
    call->fields[count] = 0;
    return true;
}

void audit_outcome(struct audit_entry *call, enum grpc_status status, const char *message,
                   const ProtobufCMessage *response)
{
    struct audit *audit = &call->connection->api->audit;
    if (!audit_covers(call)) return;
    call->is_written = true;

    if (call->fields == NULL) { /* the call ended before it could run */
        audit_refusal(call->connection, call->path, status, message);
        return;
    }

    /* Long operations are polled with identical requests. Record only the first poll and the final outcome. */
    const size_t count = strlen(call->fields);
    bool is_repeated =
        count == buffer_count(&audit->previous) && memcmp(call->fields, buffer_bytes(&audit->previous), count) == 0;
    if (!call->will_repeat || !is_repeated) {
        buffer_clear(&audit->previous);
        (void)buffer_append(&audit->previous, call->fields, count);
        struct json line = audit_line_begin(audit);
        json_verbatim(&line, NULL, call->fields, count);
        audit_put_status(&line, status, message);
        if (response != NULL) json_brief_message(&line, "result", response);
        audit_file_add(audit_file_of(call), &line);
    }

    pool_give(&call->connection->budget, call->fields);
}

int audit_operation(const struct connection *connection, const char *path, const char *noun, const uint8_t *request,
                    size_t bytes)
{
    struct api *api = connection->api;
    if (api->options.audit_folder == NULL) return 0;
    if (bytes > AUDIT_REQUEST_BYTES_MAX) return LOCKSTEP_ETOOBIG;
    if (!audit_has_space(&api->audit.calls)) return LOCKSTEP_EFULL;

    struct json fields = audit_line_begin(&api->audit);
    audit_put_caller(&fields, connection, path);
    if (bytes > 0) json_bytes(&fields, noun, request, bytes);
    audit_file_add(&api->audit.calls, &fields);
    return 0;
}

/* --- uploads --- */

/* Record the last call of an upload whose client has not waited for the outcome. The file may still have been stored. */
static void audit_upload_abandon(struct audit *audit)
{
    struct buffer *fields = &audit->upload.fields;
    if (buffer_count(fields) == 0) return;

    struct json line = audit_line_begin(audit);
    json_verbatim(&line, NULL, (const char *)buffer_bytes(fields), buffer_count(fields));
    audit_put_status(&line, GRPC_CANCELLED, "the upload stopped before its outcome was known");
    audit_file_add(&audit->calls, &line);
    buffer_clear(fields);
}

void audit_upload_call(struct audit_entry *call, const char *key, bool continues)
{
    struct audit *audit = &call->connection->api->audit;
    struct audit_upload *upload = &audit->upload;
    if (!audit_covers(call) || call->fields == NULL) return;

    /* This call stands for the earlier ones of the same upload, but must not hide another client or another file. */
    const bool is_held = buffer_count(&upload->fields) > 0 && strcmp(upload->key, key) == 0;
    if (is_held) buffer_clear(&upload->fields);
    if (!continues) return;

    /* A client that sends a byte now and then blocks all other uploads, and must not stay out of the record. */
    if (is_held && upload->held_s >= AUDIT_UPLOAD_HELD_S) return;
    if (!is_held) upload->held_s = 0;
    audit_upload_abandon(audit);

    /* Without memory, the call gets its own line. */
    if (!buffer_append(&upload->fields, call->fields, strlen(call->fields))) return;
    snprintf(upload->key, sizeof upload->key, "%s", key);
    upload->silent_s = 0;

    call->is_written = true;
    pool_give(&call->connection->budget, call->fields);
}

/* --- refusals --- */

/* Apply the rate limit for denials. Returns false, and counts the omission, if no line may be written. */
static bool audit_refusal_admit(struct api *api)
{
    struct audit *audit = &api->audit;
    if (api->options.audit_folder == NULL) return false;

    if (audit->refusals_left == 0) {
        audit->omitted++;
        return false;
    }
    audit->refusals_left--;
    return true;
}

void audit_refusal(const struct connection *connection, const char *what, enum grpc_status status, const char *why)
{
    audit_refusal_of(connection, connection->quota, what, status, why);
}

void audit_refusal_of(const struct connection *connection, const struct quota *who, const char *what,
                      enum grpc_status status, const char *why)
{
    if (!audit_refusal_admit(connection->api)) return;

    struct json fields = audit_line_begin(&connection->api->audit);
    audit_put_origin(&fields, who, connection->address, what);
    audit_put_status(&fields, status, why);
    audit_file_add(&connection->api->audit.refusals, &fields);
}

void api_audit_peer(struct api *api, const char *host, const char *why)
{
    if (!audit_refusal_admit(api)) return;

    struct json fields = audit_line_begin(&api->audit);
    json_brief_text(&fields, "name", "");
    json_brief_text(&fields, "address", host);
    json_brief_text(&fields, "call", "peer handshake");
    audit_put_status(&fields, GRPC_UNAUTHENTICATED, why);
    audit_file_add(&api->audit.refusals, &fields);
}

void audit_stop(struct audit *audit)
{
    audit_upload_abandon(audit);
    audit_tick(audit); /* writes the last count of omitted refusals */
}

void audit_tick(struct audit *audit)
{
    audit->upload.held_s++;
    if (++audit->upload.silent_s > AUDIT_UPLOAD_SILENCE_S) audit_upload_abandon(audit);

    if (audit->refusals_left + AUDIT_REFUSALS_PER_SECOND <= AUDIT_REFUSALS_BURST)
        audit->refusals_left += AUDIT_REFUSALS_PER_SECOND;

    if (audit->omitted == 0) return;
    struct json fields = audit_line_begin(audit);
    json_number(&fields, "omitted", audit->omitted);
    audit_file_add(&audit->refusals, &fields);
    audit->omitted = 0;
}
