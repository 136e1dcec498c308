/* SPDX-License-Identifier: Apache-2.0 */
/* methods.c - a client of gRPC's reflection. Reflection is a streaming RPC, but the stream ends after the answer to its
 * only request, so a unary call works. Thread: main. */
#include "cli/client/methods.h"

#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "clients/c/call.h"
#include "proto/descriptors.h"

/* The numbers of fields in grpc/reflection/v1/reflection.proto. */
enum {
    REFLECTION_ASK_SYMBOL = 4,
    REFLECTION_ASK_SERVICES = 7,
    REFLECTION_TELL_FILES = 4,
    REFLECTION_TELL_SERVICES = 6,
    REFLECTION_SERVICE = 1,
};
enum { METHODS_DESCRIPTORS_BYTES_MAX = 16 << 20 };

/* --- descriptors --- */

static int methods_reflect(struct lockstep_client *client, uint32_t question, struct slice subject,
                           struct lockstep_result *ret)
{
    uint8_t request[LOCKSTEP_METHOD_PATH_BYTES_MAX + 2 * LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    if (subject.size > LOCKSTEP_METHOD_PATH_BYTES_MAX) subject.size = LOCKSTEP_METHOD_PATH_BYTES_MAX;

    const uint8_t *end = lockstep_wire_put_bytes(request, question, subject.data, subject.size);
    const struct slice encoded = slice_of_bytes(request, (size_t)(end - request));
    return client_call_path_wait(client, rpc_path(RPC_REFLECTION), encoded, ret);
}

/* Add a file descriptor to the set, if it is new and all its imports are present. Returns whether it was added. */
static bool methods_add_file(struct buffer *set, struct slice file)
{
    struct lockstep_wire imports = lockstep_wire_of(file.data, file.size);
    struct slice name, found;
    uint8_t head[2 * LOCKSTEP_WIRE_VARINT_BYTES_MAX];

    if (descriptors_find_file(slice_of_buffer(set), descriptor_field(file, DESCRIPTOR_NAME), &found)) return false;
    while (descriptor_next(&imports, DESCRIPTOR_FILE_IMPORT, &name))
        if (!descriptors_find_file(slice_of_buffer(set), name, &found)) return false;

    size_t head_bytes = (size_t)(lockstep_wire_put_head(head, DESCRIPTOR_SET_FILE, file.size) - head);
    return buffer_append(set, head, head_bytes) && buffer_append(set, file.data, file.size);
}

int methods_fetch_symbol(struct lockstep_client *client, struct slice symbol, struct buffer *descriptors,
                         struct lockstep_result *ret)
{
    if (methods_reflect(client, REFLECTION_ASK_SYMBOL, symbol, ret) != 0) return ret->error;
    const struct slice files = descriptor_field(result_reply(ret), REFLECTION_TELL_FILES);

    /* Each file must come after its imports, whatever the order in the response. Repeat until a pass adds nothing. */
    for (bool has_added = files.size > 0; has_added;) {
        struct lockstep_wire wire = lockstep_wire_of(files.data, files.size);
        has_added = false;
        for (struct slice file; descriptor_next(&wire, DESCRIPTOR_SET_FILE, &file);)
            has_added |= methods_add_file(descriptors, file);
    }
    return 0;
}

/* --- the list of methods --- */

static struct slice methods_type_name(struct slice method, uint32_t number)
{
    struct slice name = descriptor_field(method, number);
    (void)slice_take(&name, ".");
    return name;
}

/* Returns false if out of memory. */
static bool methods_add_service(struct served_methods *methods, struct slice name)
{
    const struct descriptor service = descriptors_find_symbol(slice_of_buffer(&methods->descriptors), name);
    if (service.kind != DESCRIBES_SERVICE) return true;

    struct lockstep_wire wire = lockstep_wire_of(service.element.data, service.element.size);
    for (struct slice method; descriptor_next(&wire, DESCRIPTOR_SERVICE_METHOD, &method);) {
        struct served_method *items = reallocarray(methods->items, methods->count + 1, sizeof *items);
        if (items == NULL) return false;
        methods->items = items;

        struct served_method *added = &items[methods->count++];
        *added = (struct served_method){
            .request = methods_type_name(method, DESCRIPTOR_METHOD_REQUEST),
            .response = methods_type_name(method, DESCRIPTOR_METHOD_RESPONSE),
            .streams_requests = descriptor_value(method, DESCRIPTOR_METHOD_STREAMS_REQUESTS) != 0,
            .streams_responses = descriptor_value(method, DESCRIPTOR_METHOD_STREAMS_RESPONSES) != 0,
        };
        text_format(added->name, sizeof added->name, "%.*s/%.*s", SLICE_WHOLE(name),
                    SLICE_WHOLE(descriptor_field(method, DESCRIPTOR_NAME)));
    }
    return true;
}

/* Write the names of the state machine's services, each on a line. */
static void methods_list_services(struct slice response, struct buffer *names)
{
    const struct slice services = descriptor_field(response, REFLECTION_TELL_SERVICES);
    struct lockstep_wire wire = lockstep_wire_of(services.data, services.size);

    for (struct slice service; descriptor_next(&wire, REFLECTION_SERVICE, &service);) {
        struct slice name = descriptor_field(service, DESCRIPTOR_NAME);
        if (!slice_take(&name, "lockstep.v1.") && !slice_take(&name, "grpc."))
            (void)buffer_print(names, "%.*s\n", SLICE_WHOLE(name));
    }
}

/* A node that lags would describe an older version of the services, and one that is starting would describe none. A
 * follower read makes the client's node catch up. Every client may ask for the shard map, so that is the query. */
static int methods_await_node(struct lockstep_client *client, struct lockstep_result *ret)
{
    const struct lockstep_query query = {.kind = KIND_GET_MAP, .consistency = LOCKSTEP_FOLLOWER};
    return lockstep_query_wait(client, &query, ret);
}

int methods_fetch(const struct cli *cli, struct lockstep_client *client, struct served_methods *ret)
{
    struct lockstep_result result;
    struct buffer names;
    *ret = (struct served_methods){0};
    buffer_open(&ret->descriptors, METHODS_DESCRIPTORS_BYTES_MAX);
    buffer_open(&names, METHODS_DESCRIPTORS_BYTES_MAX);

    if (methods_await_node(client, &result) == 0 &&
        methods_reflect(client, REFLECTION_ASK_SERVICES, slice_of("*"), &result) == 0)
        methods_list_services(result_reply(&result), &names);
    for (struct slice rest = slice_of_buffer(&names); rest.size > 0 && result.error == 0;)
        (void)methods_fetch_symbol(client, slice_split(&rest, '\n'), &ret->descriptors, &result);

    /* The methods point into the descriptors, so list them only when those are complete. */
    bool has_memory = !names.incomplete && !ret->descriptors.incomplete;
    for (struct slice rest = slice_of_buffer(&names); rest.size > 0 && has_memory;)
        has_memory = methods_add_service(ret, slice_split(&rest, '\n'));
    buffer_close(&names);

    if (result.error != 0) return cli_fail_result(cli, "call", &result);
    if (!has_memory) return cli_fail(cli, EXIT_FAILED, "call", "", "out of memory");
    if (ret->count > 0) return EXIT_OK;
    return cli_fail(cli, EXIT_REFUSED, "call", "use 'lockstep propose' and 'lockstep query'",
                    "the state machine has no gRPC service of its own");
}

void methods_close(struct served_methods *methods)
{
    buffer_close(&methods->descriptors);
    free(methods->items);
}

/* --- finding a method --- */

/* Whether `given` is the name, or what follows one of its dots or its slash. A dot may be given for the slash. */
static bool methods_name_ends_with(const char *name, const char *given)
{
    if (strlen(given) > strlen(name)) return false;

    const char *end = name + strlen(name) - strlen(given);
    if (end > name && end[-1] != '.' && end[-1] != '/') return false;

    for (size_t i = 0; given[i] != 0; i++)
        if (given[i] != end[i] && !(given[i] == '.' && end[i] == '/')) return false;
    return true;
}

int methods_find(const struct cli *cli, const struct served_methods *methods, const char *name,
                 const struct served_method **ret)
{
    const char *given = name[0] == '/' ? name + 1 : name;
    const struct served_method *found = NULL, *other = NULL;

    for (const struct served_method *method = methods->items; method < methods->items + methods->count; method++) {
        if (strcmp(method->name, given) == 0) {
            *ret = method;
            return EXIT_OK;
        }
        if (!methods_name_ends_with(method->name, given)) continue;
        other = found;
        found = method;
    }

    if (found == NULL)
        return cli_fail(cli, EXIT_USAGE, "call", "'lockstep call' lists the methods", "there is no method '%s'", name);
    if (other != NULL)
        return cli_fail(cli, EXIT_USAGE, "call", "give the whole name", "'%s' can mean %s or %s", name, other->name,
                        found->name);

    *ret = found;
    return EXIT_OK;
}
