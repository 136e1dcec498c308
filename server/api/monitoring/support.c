/* SPDX-License-Identifier: Apache-2.0 */
/* support.c - Support: this node's files for a support bundle. Thread: loop.
 * At most one response per second, built from memory, and within the 4 MiB that clients accept. */
#include <string.h>

#include "proto/admin.pb-c.h"
#include "server/api/monitoring/monitoring.h"

enum { SUPPORT_PAUSE_MS = 1000, SUPPORT_STATUS = API_FILES, SUPPORT_METRICS, SUPPORT_FILES };

static const struct {
    const char *name;
    size_t bytes_max;
} file_kinds[SUPPORT_FILES] = {
    [API_FILE_LOG] = {"log.txt", 2048 << 10},       [API_FILE_SETTINGS] = {"settings.txt", 256 << 10},
    [API_FILE_SYSTEM] = {"system.txt", 256 << 10},  [SUPPORT_STATUS] = {"status.json", 512 << 10},
    [SUPPORT_METRICS] = {"metrics.txt", 512 << 10},
};

/* Redact text from the state machine, which may quote a command or the state. */
static void support_hide_machine_words(struct buffer *log)
{
    if (buffer_count(log) == 0) return;
    uint8_t *at = log->memory + log->first, *end = log->memory + log->end;

    for (;;) {
        at = memmem(at, (size_t)(end - at), NODE_MACHINE_SAYS, strlen(NODE_MACHINE_SAYS));
        if (at == NULL) return;

        at += strlen(NODE_MACHINE_SAYS);
        while (at < end && *at != '\n') *at++ = '*';
    }
}

/* Collect the contents of all files. Returns false if one is unavailable right now, and the client should retry. */
static bool support_write_files(struct api *api, struct buffer contents[SUPPORT_FILES])
{
    const struct api_options *o = &api->options;
    for (enum api_file file = 0; file < API_FILES && o->file_write != NULL; file++)
        if (!o->file_write(o->file_context, file, &contents[file])) return false;

    overview_write_whole(api, &contents[SUPPORT_STATUS]);
    api_metrics_write(api, &contents[SUPPORT_METRICS]);
    support_hide_machine_words(&contents[API_FILE_LOG]);
    return true;
}

static void support_respond(struct call *call, const struct buffer contents[SUPPORT_FILES])
{
    const struct node_options *options = node_options_of(call->connection->api->node);
    Lockstep__V1__Member members[RAFT_MEMBERS_MAX], *member_list[RAFT_MEMBERS_MAX];
    Lockstep__V1__SupportFile files[SUPPORT_FILES], *file_list[SUPPORT_FILES];
    Lockstep__V1__SupportResponse response = LOCKSTEP__V1__SUPPORT_RESPONSE__INIT;
    response.node = response_text(options->members[options->self].name);
    response.cluster = response_text(options->cluster);
    response.members = member_list;
    response.files = file_list;

    for (unsigned i = 0; i < options->member_count; i++) {
        if (options->members[i].name[0] == 0) continue;
        lockstep__v1__member__init(&members[i]);
        members[i].name = response_text(options->members[i].name);
        members[i].client = response_text(options->members[i].client);
        member_list[response.n_members++] = &members[i];
    }

    for (unsigned i = 0; i < SUPPORT_FILES; i++) {
        lockstep__v1__support_file__init(&files[i]);
        files[i].name = response_text(file_kinds[i].name);
        files[i].content = (ProtobufCBinaryData){buffer_count(&contents[i]), contents[i].memory};
        file_list[response.n_files++] = &files[i];
    }

    call_respond(call, &response.base);
}

static void support_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    struct buffer contents[SUPPORT_FILES];
    if (call_request(call, &lockstep__v1__support_request__descriptor, bytes, n) == NULL) return;

    for (unsigned i = 0; i < SUPPORT_FILES; i++) buffer_open(&contents[i], file_kinds[i].bytes_max);
    if (api_now_ns(api) >= api->support_next_ns && support_write_files(api, contents)) {
        api->support_next_ns = api_now_ns(api) + (uint64_t)SUPPORT_PAUSE_MS * API_MS;
        support_respond(call, contents);
    } else {
        call_fail_full(call, "a node writes its support files at most once a second; try again");
    }
    for (unsigned i = 0; i < SUPPORT_FILES; i++) buffer_close(&contents[i]);
}

const struct method method_support = {.message = support_message};
