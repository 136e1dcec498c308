/* SPDX-License-Identifier: Apache-2.0 */
/* call_json.c - converts the protobuf messages of a state machine's own gRPC service to JSON for `lockstep tail`.
 *
 * The binary does not know these message types. It fetches their descriptors from the node by gRPC reflection, and
 * passes them to a transcoder. The descriptors are cached for only a few seconds, because an upgrade may add fields.
 * If any step fails, the caller gets the original bytes. */
#include "cli/client/call_json.h"

#include <stdio.h>

#include "cli/client/methods.h"
#include "lockstep/service.h"
#include "proto/descriptors.h"
#include "server/transcoder/json_process.h"

#define CALL_JSON_FRESH_NS UINT64_C(5000000000)
enum { CALL_JSON_BYTES_MAX = 16 << 20 };

static struct {
    struct buffer set;   /* the files of all services that were asked for; each file comes after its imports */
    struct buffer asked; /* the names of those methods, each with a blank before and after */
    struct transcoder *transcoder;
    uint64_t fresh_until_ns;
    struct buffer texts[CALL_PARTS];
} known;

/* Fetch the descriptors that define this symbol. After an error, the method simply stays unknown. */
static void call_json_fetch(const struct cli *cli, struct slice symbol)
{
    struct lockstep_client *client;
    char why[TRANSCODE_WHY_BYTES];

    if (cli_connect(cli, &client) != EXIT_OK) return;
    (void)methods_fetch_symbol(client, symbol, &known.set, &(struct lockstep_result){0});
    lockstep_client_close(client);

    /* A transcoder is bound to its descriptor set, so the extended set needs a new one. */
    json_process_module.close(known.transcoder);
    known.transcoder = NULL;
    if (buffer_count(&known.set) > 0)
        (void)json_process_module.open(slice_of_buffer(&known.set), &known.transcoder, why);
}

/* The full name of the type of a method's request or response; empty if it is not known. */
static struct slice call_json_type(const struct cli *cli, const char *path, enum call_part part)
{
    char name[LOCKSTEP_METHOD_PATH_BYTES_MAX + 3];
    const size_t bytes =
        (size_t)snprintf(name, sizeof name, " %.*s ", LOCKSTEP_METHOD_PATH_BYTES_MAX, path + (path[0] == '/'));
    const struct slice symbol = {name + 1, bytes - 2};
    for (char *slash; (slash = strchr(name, '/')) != NULL;) *slash = '.';

    if (known.set.limit_bytes == 0) {
        buffer_open(&known.set, CALL_JSON_BYTES_MAX);
        buffer_open(&known.asked, CALL_JSON_BYTES_MAX);
    }

    if (cli_now_ns() >= known.fresh_until_ns) {
        buffer_clear(&known.set);
        buffer_clear(&known.asked);
    }

    /* Remember failed lookups too. Otherwise every command with an unknown method would cost a round trip. */
    if (memmem(buffer_bytes(&known.asked), buffer_count(&known.asked), name, bytes) == NULL) {
        const bool is_first = buffer_count(&known.asked) == 0;
        buffer_append(&known.asked, name, bytes);
        if (descriptors_find_symbol(slice_of_buffer(&known.set), symbol).kind != DESCRIBES_METHOD)
            call_json_fetch(cli, symbol);
        if (is_first) known.fresh_until_ns = cli_now_ns() + CALL_JSON_FRESH_NS;
    }

    const struct descriptor method = descriptors_find_symbol(slice_of_buffer(&known.set), symbol);
    if (method.kind != DESCRIBES_METHOD || known.transcoder == NULL) return (struct slice){0};

    struct slice type =
        descriptor_field(method.element, part == CALL_REQUEST ? DESCRIPTOR_METHOD_REQUEST : DESCRIPTOR_METHOD_RESPONSE);
    (void)slice_take(&type, ".");
    return type;
}

void call_json_prefetch(const struct cli *cli, const char *path, enum call_part part, struct slice message)
{
    const struct slice type = call_json_type(cli, path, part);
    if (type.size > 0) json_process_prefetch(known.transcoder, type, message);
}

struct slice call_json(const struct cli *cli, const char *path, enum call_part part, struct slice message)
{
    struct buffer *text = &known.texts[part];
    struct slice json;
    char why[TRANSCODE_WHY_BYTES];
    if (text->limit_bytes == 0) buffer_open(text, CALL_JSON_BYTES_MAX);

    const struct slice type = call_json_type(cli, path, part);
    buffer_clear(text);
    if (type.size == 0 ||
        json_process_module.to_json(known.transcoder, type, message, CALL_JSON_BYTES_MAX, &json, why) != 0)
        return message;
    return buffer_append(text, json.data, json.size) ? slice_of_buffer(text) : message;
}
