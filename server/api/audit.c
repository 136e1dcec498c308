/* SPDX-License-Identifier: Apache-2.0 */
/* audit.c - see audit.h. Thread: loop; the files are written in libuv's pool. Owns: the lines that wait.
 * 1  Anybody can cause refusals, so refusals share neither memory nor a file with the calls of operators.
 * 2  A file is opened for each batch of lines, so that an operator may move the file away at any time.
 * 3  A full disk must not prevent the repair of a cluster: lines that cannot be written go to the node's log. */
#include "server/api/audit.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/text.h"
#include "server/api/internal.h"

enum {
    AUDIT_WAITING_BYTES_MAX = 1 << 20,
    AUDIT_VALUE_BYTES_MAX = 640, /* a longer text is truncated; a line has space for more than ten such texts */
    AUDIT_HEX_BYTES_MAX = 32,    /* of longer binary values, only the size is written */
    AUDIT_REFUSALS_PER_SECOND = 4,
};

/* --- files --- */

/* Append all lines or none. Returns 0 or an errno. Thread: pool. */
static int audit_file_append(int fd, const struct buffer *lines)
{
    off_t end = lseek(fd, 0, SEEK_END);
    ssize_t written = write(fd, buffer_bytes(lines), buffer_count(lines));
    if (written < 0) return errno;
    if ((size_t)written < buffer_count(lines)) return ftruncate(fd, end) == 0 ? ENOSPC : errno;
    return fdatasync(fd) == 0 ? 0 : errno;
}

/* Replace the older file by a full file. Thread: pool. */
static bool audit_file_rotate(const struct audit_file *file)
{
    struct stat about;
    char older[sizeof file->path + 2];
    snprintf(older, sizeof older, "%s.1", file->path);
    return stat(file->path, &about) != 0 || about.st_size < AUDIT_FILE_BYTES_MAX || rename(file->path, older) == 0;
}

/* Thread: pool. */
static void audit_file_write(uv_work_t *work)
{
    struct audit_file *file = work->data;
    int fd = audit_file_rotate(file) ? open(file->path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600) : -1;
    file->error = fd >= 0 ? audit_file_append(fd, &file->writing) : errno;
    if (fd >= 0) close(fd);
}

static void audit_log_instead(struct api *api, int error, const char *lines, size_t bytes)
{
    struct audit_text entry;
    for (const char *at = lines, *end; (end = memchr(at, '\n', bytes - (size_t)(at - lines))) != NULL; at = end + 1) {
        snprintf(entry.text, sizeof entry.text, "not written (%s): %.*s", strerror(error), (int)(end - at), at);
        api->options.log(api->options.log_context, NODE_LOG_WARN, "audit", entry.text);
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

static void audit_file_start(struct audit_file *file)
{
    if (buffer_count(&file->writing) > 0 || buffer_count(&file->waiting) == 0) return;
    const struct buffer empty = file->writing;
    file->writing = file->waiting;
    file->waiting = empty;
    file->api->handles++;
    int rc = uv_queue_work(file->api->options.loop, &file->work, audit_file_write, audit_file_written);
    lk_assert(rc == 0);
}

/* Make a line of the present time and these fields, and queue the line. */
static void audit_file_add(struct audit_file *file, const struct audit_text *fields)
{
    char line[sizeof fields->text + 64];
    struct timespec now;
    struct tm utc;
    clock_gettime(CLOCK_REALTIME, &now);
    strftime(line, sizeof line, "{\"time\":\"%Y-%m-%dT%H:%M:%S", gmtime_r(&now.tv_sec, &utc));
    text_append(line, sizeof line, ".%03ldZ\",%s}\n", now.tv_nsec / API_MS, fields->text);
    if (!buffer_append(&file->waiting, line, strlen(line))) audit_log_instead(file->api, ENOBUFS, line, strlen(line));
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
    api->audit.refusals_left = AUDIT_REFUSALS_BURST;
}

void audit_close(struct audit *audit)
{
    buffer_close(&audit->calls.waiting);
    buffer_close(&audit->calls.writing);
    buffer_close(&audit->backups.waiting);
    buffer_close(&audit->backups.writing);
    buffer_close(&audit->refusals.waiting);
    buffer_close(&audit->refusals.writing);
}

/* --- JSON --- */

static void audit_put(struct audit_text *to, const char *key, const char *json)
{
    size_t bytes = strlen(to->text);
    text_append(to->text, sizeof to->text, "%s\"%s\":%s", bytes == 0 || to->text[bytes - 1] == '{' ? "" : ",", key,
                json);
}

/* The value is untrusted and need not be UTF-8, so each byte outside printable ASCII is escaped on its own. */
static void audit_put_string(struct audit_text *to, const char *key, const char *value)
{
    char json[AUDIT_VALUE_BYTES_MAX + 16] = "\"";
    for (size_t at = 1; *value != 0 && at < AUDIT_VALUE_BYTES_MAX; value++) {
        unsigned byte = (uint8_t)*value;
        if (byte == '"' || byte == '\\') json[at++] = '\\';
        if (byte >= ' ' && byte <= '~')
            json[at++] = *value;
        else
            at += (size_t)snprintf(json + at, sizeof json - at, "\\u%04x", byte);
    }
    text_append(json, sizeof json, "%s\"", *value != 0 ? "..." : "");
    audit_put(to, key, json);
}

/* A field's value as a text, which may be in `scratch`; "" for the default value. Numbers become texts, too, because
 * many readers of JSON round a 64-bit id. */
static const char *audit_field_text(const ProtobufCFieldDescriptor *field, const void *value, char *scratch,
                                    size_t bytes)
{
    const ProtobufCBinaryData *data = value;
    const ProtobufCEnumValue *named;
    uint64_t number = 0;
    switch (field->type) {
    case PROTOBUF_C_TYPE_STRING: return *(const char *const *)value;
    case PROTOBUF_C_TYPE_BOOL: return *(const protobuf_c_boolean *)value ? "true" : "";
    case PROTOBUF_C_TYPE_UINT32: number = *(const uint32_t *)value; break;
    case PROTOBUF_C_TYPE_FIXED64: number = *(const uint64_t *)value; break;
    case PROTOBUF_C_TYPE_ENUM:
        named = protobuf_c_enum_descriptor_get_value(field->descriptor, *(const int *)value);
        return named != NULL ? named->name : "?";
    case PROTOBUF_C_TYPE_BYTES:
        if (data->len > AUDIT_HEX_BYTES_MAX)
            text_append(scratch, bytes, "%zu bytes", data->len);
        else
            for (size_t i = 0; i < data->len; i++) text_append(scratch, bytes, "%02x", data->data[i]);
        break;
    default: return "?";
    }
    if (number != 0) text_append(scratch, bytes, "%" PRIu64, number);
    return scratch;
}

static void audit_put_message(struct audit_text *to, const char *key, const ProtobufCMessage *message)
{
    audit_put(to, key, "{");
    for (unsigned i = 0; i < message->descriptor->n_fields; i++) {
        const ProtobufCFieldDescriptor *field = &message->descriptor->fields[i];
        char scratch[2 * AUDIT_HEX_BYTES_MAX + 1] = "";
        if (field->label == PROTOBUF_C_LABEL_REPEATED) continue;
        const char *text = audit_field_text(field, (const char *)message + field->offset, scratch, sizeof scratch);
        if (text[0] != 0) audit_put_string(to, field->name, text);
    }
    text_append(to->text, sizeof to->text, "}");
}

static void audit_put_caller(struct audit_text *to, const struct connection *connection, const char *what)
{
    audit_put_string(to, "name", connection->quota->is_named ? connection->quota->client : "");
    audit_put_string(to, "address", connection->address);
    audit_put_string(to, "call", what);
}

static void audit_put_status(struct audit_text *to, enum grpc_status status, const char *why)
{
    audit_put_string(to, "outcome", grpc_status_name((int)status));
    if (why[0] != 0) audit_put_string(to, "why", why);
}

/* --- calls --- */

static bool audit_covers(const struct call *call)
{
    if (call->method == &method_backup && call->audit == NULL && call->connection->has_read_backup) return false;
    return (call->permission & (PERMISSION_OPERATE | PERMISSION_BACKUP | PERMISSION_RECOVER)) != 0 && !call->audited &&
           call->connection->api->options.audit_folder != NULL;
}

/* A client that may only make backups must not push the operators' lines out of their file. */
static struct audit_file *audit_file_of(const struct call *call)
{
    struct audit *audit = &call->connection->api->audit;
    return call->method == &method_backup ? &audit->backups : &audit->calls;
}

bool audit_request(struct call *call, const ProtobufCMessage *request)
{
    struct connection *connection = call->connection;
    if (!audit_covers(call)) return true;
    /* F7: the other half is kept for the calls that run already. */
    if (buffer_count(&audit_file_of(call)->waiting) > AUDIT_WAITING_BYTES_MAX / 2) return false;
    call->audit = pool_take(&connection->budget, sizeof *call->audit);
    if (call->audit == NULL) return false;
    call->audit->text[0] = 0;
    audit_put_caller(call->audit, connection, call->path);
    audit_put_message(call->audit, "arguments", request);
    return true;
}

void audit_outcome(struct call *call, enum grpc_status status, const char *message, const ProtobufCMessage *response)
{
    struct audit *audit = &call->connection->api->audit;
    if (!audit_covers(call)) return;
    call->audited = true;
    if (call->audit == NULL) { /* the call ended before it could run */
        audit_refusal(call->connection, call->path, status, message);
        return;
    }
    if (!call->will_repeat || strcmp(call->audit->text, audit->previous.text) != 0) {
        audit->previous = *call->audit;
        audit_put_status(call->audit, status, message);
        if (response != NULL) audit_put_message(call->audit, "result", response);
        audit_file_add(audit_file_of(call), call->audit);
    }
    pool_give(&call->connection->budget, call->audit);
}

void audit_command(const struct call *call, const uint8_t *command, size_t bytes)
{
    struct api *api = call->connection->api;
    struct audit_text fields = {""};
    char text[AUDIT_VALUE_BYTES_MAX + 2];
    if (api->options.audit_folder == NULL) return;
    text_printable(text, sizeof text, command, bytes);
    audit_put_caller(&fields, call->connection, call->path);
    audit_put_string(&fields, "command", text);
    audit_file_add(&api->audit.calls, &fields);
}

/* --- refusals --- */

/* Whether a refusal gets a line. If the limit forbids the line, the refusal is counted. */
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
    if (!audit_refusal_admit(connection->api)) return;
    struct audit_text fields = {""};
    audit_put_caller(&fields, connection, what);
    audit_put_status(&fields, status, why);
    audit_file_add(&connection->api->audit.refusals, &fields);
}

void api_audit_peer(struct api *api, const char *host, const char *why)
{
    if (!audit_refusal_admit(api)) return;
    struct audit_text fields = {""};
    audit_put_string(&fields, "name", "");
    audit_put_string(&fields, "address", host);
    audit_put_string(&fields, "call", "peer handshake");
    audit_put_status(&fields, GRPC_UNAUTHENTICATED, why);
    audit_file_add(&api->audit.refusals, &fields);
}

void audit_second(struct audit *audit)
{
    if (audit->refusals_left + AUDIT_REFUSALS_PER_SECOND <= AUDIT_REFUSALS_BURST)
        audit->refusals_left += AUDIT_REFUSALS_PER_SECOND;
    if (audit->omitted == 0) return;
    struct audit_text fields;
    snprintf(fields.text, sizeof fields.text, "\"omitted\":%" PRIu64, audit->omitted);
    audit_file_add(&audit->refusals, &fields);
    audit->omitted = 0;
}
