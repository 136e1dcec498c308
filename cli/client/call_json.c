/* SPDX-License-Identifier: Apache-2.0 */
/* call_json.c - converts the protobuf messages of a state machine's own gRPC service to JSON for `lockstep tail`.
 *
 * The binary does not know these message types. It fetches their descriptors from the node by gRPC reflection, and
 * passes them to a transcoder. The descriptors are cached for only a few seconds, because an upgrade may add fields.
 * If any step fails, the caller gets the original bytes. */
#include "cli/client/call_json.h"

#include <stdio.h>

#include "clients/c/call.h"
#include "lockstep/service.h"
#include "proto/descriptors.h"
#include "server/api/http/json_process.h"

#define CALL_JSON_FRESH_NS UINT64_C(5000000000)
enum { REFLECTION_ASK_SYMBOL = 4, REFLECTION_TELL_FILES = 4, CALL_JSON_BYTES_MAX = 16 << 20 };

static struct {
    struct buffer set;   /* the files of all services that were asked for; each file comes after its imports */
    struct buffer asked; /* the names of those methods, each with a blank before and after */
    struct transcoder *transcoder;
    uint64_t fresh_until_ns;
    struct buffer texts[CALL_PARTS];
} known;

/* Add a file descriptor to the set, if it is new and all its imports are present. Returns whether it was added. */
static bool call_json_add_file(struct slice file)
{
    struct lockstep_wire imports = lockstep_wire_of(file.data, file.size);
    struct slice name, found;
    uint8_t head[2 * LOCKSTEP_WIRE_VARINT_BYTES_MAX];

    if (descriptors_find_file(slice_of_buffer(&known.set), descriptor_field(file, DESCRIPTOR_NAME), &found))
        return false;
    while (descriptor_next(&imports, DESCRIPTOR_FILE_IMPORT, &name))
        if (!descriptors_find_file(slice_of_buffer(&known.set), name, &found)) return false;

    size_t head_bytes = (size_t)(lockstep_wire_put_head(head, DESCRIPTOR_SET_FILE, file.size) - head);
    return buffer_append(&known.set, head, head_bytes) && buffer_append(&known.set, file.data, file.size);
}

/* Add the file descriptors of a reflection response to the cache. After an error, the method simply stays unknown. */
static void call_json_take_files(void *context, const struct lockstep_result *result)
{
    (void)context;
    if (result->error != 0) return;
    const struct slice files =
        descriptor_field(slice_of_bytes(result->reply, result->reply_bytes), REFLECTION_TELL_FILES);

    /* Each file must come after its imports, whatever the order in the response. Repeat until a pass adds nothing. */
    for (bool has_added = files.size > 0; has_added;) {
        struct lockstep_wire wire = lockstep_wire_of(files.data, files.size);
        has_added = false;
        for (struct slice file; descriptor_next(&wire, DESCRIPTOR_SET_FILE, &file);)
            has_added |= call_json_add_file(file);
    }
}

/* Fetch the descriptors that define this symbol. Reflection is a streaming RPC, but the stream ends after the answer
 * to its only request, so a unary call works. */
static void call_json_fetch(const struct cli *cli, struct slice symbol)
{
    uint8_t request[LOCKSTEP_METHOD_PATH_BYTES_MAX + 2 * LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    const size_t bytes =
        (size_t)(lockstep_wire_put_bytes(request, REFLECTION_ASK_SYMBOL, symbol.data, symbol.size) - request);
    struct lockstep_client *client;
    char why[TRANSCODE_WHY_BYTES];

    if (cli_connect(cli, &client) != EXIT_OK) return;
    if (client_call_path(client, rpc_path(RPC_REFLECTION), request, bytes, call_json_take_files, NULL) == 0)
        cli_wait(NULL, client);
    lockstep_client_close(client);

    /* A transcoder is bound to its descriptor set, so the extended set needs a new one. */
    json_process_module.close(known.transcoder);
    known.transcoder = NULL;
    if (buffer_count(&known.set) > 0)
        (void)json_process_module.open(slice_of_buffer(&known.set), &known.transcoder, why);
}

/* The full name of the type of a method's request or response, with a leading '.'; empty if it is not known. */
static struct slice call_json_type(const struct cli *cli, const char *path, enum call_part part)
{
    char name[LOCKSTEP_METHOD_PATH_BYTES_MAX + 3];
    const size_t bytes =
        (size_t)snprintf(name, sizeof name, " %.*s ", LOCKSTEP_METHOD_PATH_BYTES_MAX, path + (path[0] == '/'));
    const struct slice symbol = {name + 1, bytes - 2};
    for (char *slash; (slash = strchr(name, '/')) != NULL;) *slash = '.';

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
    return descriptor_field(method.element,
                            part == CALL_REQUEST ? DESCRIPTOR_METHOD_REQUEST : DESCRIPTOR_METHOD_RESPONSE);
}

struct slice call_json(const struct cli *cli, const char *path, enum call_part part, struct slice message)
{
    struct buffer *const buffers[] = {&known.set, &known.asked, &known.texts[part]}, *text = &known.texts[part];
    struct slice json;
    char why[TRANSCODE_WHY_BYTES];
    for (size_t i = 0; i < sizeof buffers / sizeof *buffers; i++)
        if (buffers[i]->limit_bytes == 0) buffer_open(buffers[i], CALL_JSON_BYTES_MAX);

    const struct slice type = call_json_type(cli, path, part);
    buffer_clear(text);
    if (type.size == 0 || json_process_module.to_json(known.transcoder, (struct slice){type.data + 1, type.size - 1},
                                                      message, CALL_JSON_BYTES_MAX, &json, why) != 0)
        return message;
    return buffer_append(text, json.data, json.size) ? slice_of_buffer(text) : message;
}
