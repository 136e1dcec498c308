/* SPDX-License-Identifier: Apache-2.0 */
/* audit.h - JSON lines for operator calls (F7) and denials. docs/security.md has the format.
 * Thread: loop. Nothing is recorded without api_options.audit_folder. */
#ifndef LOCKSTEP_SERVER_API_PORT_AUDIT_H
#define LOCKSTEP_SERVER_API_PORT_AUDIT_H

#include <limits.h>

#include <uv.h>

#include "base/buffer.h"
#include "proto/grpc/grpc.h"
#include "proto/rpc.h"
#include "proto/unpack.h"

struct connection;
struct api;
struct quota;

enum { AUDIT_REQUEST_BYTES_MAX = 256 << 10, AUDIT_FILE_BYTES_MAX = 16 << 20, AUDIT_REFUSALS_BURST = 256 };
enum { AUDIT_UPLOAD_SILENCE_S = 10 }; /* after so long without a call, an upload is recorded as abandoned */
enum { AUDIT_UPLOAD_HELD_S = 60 };    /* a longer upload gets a line at this interval */

struct audit_file {
    struct api *api;
    char path[PATH_MAX + 16];
    struct buffer waiting;

    /* While `writing` has bytes, the following fields belong to a thread of libuv's pool. */
    uv_work_t work;
    struct buffer writing;
    int error; /* errno */
};

struct audit {
    struct audit_file calls, backups, refusals;
    uint32_t refusals_left; /* token bucket for refusals.log */
    uint64_t omitted;       /* denials dropped by the rate limit since the last report */
    struct buffer line;     /* being written */
    struct buffer previous; /* the client, path and arguments of the last call */

    /* The upload that has no line yet. A node receives only one file at a time. */
    struct audit_upload {
        char key[256];        /* identifies the client and the file */
        struct buffer fields; /* of its last call; empty = there is no such upload */
        unsigned silent_s, held_s;
    } upload;
};

/* The audit log's part of a call. */
struct audit_entry {
    struct connection *connection;
    const char *path;
    enum permission permission; /* of the call's RPC */
    char *fields;               /* the client, path and arguments as JSON; NULL = the call has not run */
    bool is_written;            /* the outcome is recorded */
    bool will_repeat;           /* the response asks the client to send the request again */
};

void audit_open(struct api *api);

/* Call this when the API server has no handles any more: a running write counts as a handle. */
void audit_close(struct audit *audit);

/* Write the lines that are still held back. Call this when all calls have ended. */
void audit_stop(struct audit *audit);

/* Call once a second. */
void audit_tick(struct audit *audit);

/* Keep the arguments of a call that needs `operate` or `backup`.
 * Returns false if the call must not run, because its line might be lost. */
bool audit_request(struct audit_entry *call, const ProtobufCMessage *request);

/* Write the line of such a call. Only the first outcome of a call counts. response  may be NULL */
void audit_outcome(struct audit_entry *call, enum grpc_status status, const char *message,
                   const ProtobufCMessage *response);

/* Merge the calls of an upload into one line. Call this before audit_outcome().
 * key        identifies the client and the file
 * continues  the node is receiving the file, so this call gets no line. Otherwise its line stands for the whole upload */
void audit_upload_call(struct audit_entry *call, const char *key, bool continues);

/* Write the line of a request that needs `operate` besides `read` or `write`, before the request runs. The line has all
 * bytes of the request, because an abridged request could hide its meaning.
 * noun    "command" or "query"
 * Errors  the request must not run. ETOOBIG: beyond AUDIT_REQUEST_BYTES_MAX; EFULL: too many lines wait for the disk */
int audit_operation(const struct connection *connection, const char *path, const char *noun, const uint8_t *request,
                    size_t bytes);

/* Record a denial, subject to the rate limit. `what` is a method path, "handshake" or "connection". */
void audit_refusal(const struct connection *connection, const char *what, enum grpc_status status, const char *why);

/* The same under the name of the connection's client, or of one of its callers. */
void audit_refusal_of(const struct connection *connection, const struct quota *who, const char *what,
                      enum grpc_status status, const char *why);

#endif
