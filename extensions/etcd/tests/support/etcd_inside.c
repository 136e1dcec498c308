/* SPDX-License-Identifier: Apache-2.0 */
#include "extensions/etcd/tests/support/etcd_inside.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/wire.h"
#include "statemachine/runtime/managed/managed.h"

enum { DEPTH_MAX = 300, FILLING_BYTES_MAX = 2 << 20 };

static void append(struct buffer *to, const void *bytes, size_t count)
{
    bool has_space = count == 0 || buffer_append(to, bytes, count);
    lk_assert(has_space);
}

/* --- requests --- */

static void append_varint(struct buffer *to, uint64_t value)
{
    uint8_t bytes[LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    append(to, bytes, (size_t)(lockstep_wire_put_varint(bytes, value) - bytes));
}

static bool take_character(struct lockstep_wire *text, char character)
{
    if (text->at == text->end || *text->at != character) return false;
    text->at++;
    return true;
}

static uint64_t take_number(struct lockstep_wire *text)
{
    uint64_t number = 0;
    while (text->at != text->end && *text->at >= '0' && *text->at <= '9') number = 10 * number + *text->at++ - '0';
    return number;
}

static void encode(struct buffer *to, struct lockstep_wire *text, unsigned depth);

/* false = the value is a number. */
static bool encode_bytes(struct buffer *to, struct lockstep_wire *text, unsigned depth)
{
    if (take_character(text, '\'')) {
        for (; text->at != text->end && !take_character(text, '\''); text->at++)
            append(to, *text->at == '~' ? (const uint8_t *)"" : text->at, 1);
    } else if (take_character(text, '*')) {
        size_t count = take_number(text) % FILLING_BYTES_MAX;
        if (count > 0) memset(buffer_claim(to, count), 'x', count);
        buffer_commit(to, count);
    } else if (depth < DEPTH_MAX && take_character(text, '{')) {
        encode(to, text, depth + 1);
    } else {
        return false;
    }
    return true;
}

static void encode(struct buffer *to, struct lockstep_wire *text, unsigned depth)
{
    while (text->at != text->end && !take_character(text, '}')) {
        if (take_character(text, ' ')) continue;
        const uint8_t *begin = text->at;
        uint64_t field = take_number(text);
        if (!take_character(text, ':')) {
            append(to, begin, 1);
            text->at = begin + 1;
            continue;
        }
        struct buffer content;
        buffer_open(&content, SIZE_MAX / 4);
        if (encode_bytes(&content, text, depth)) {
            append_varint(to, field << 3 | LOCKSTEP_WIRE_BYTES);
            append_varint(to, buffer_count(&content));
            append(to, buffer_bytes(&content), buffer_count(&content));
        } else {
            append_varint(to, field << 3);
            append_varint(to, take_character(text, '-') ? -take_number(text) : take_number(text));
        }
        buffer_close(&content);
    }
}

/* --- the functions of a step --- */

static struct etcd_inside *inside_of(struct lockstep_call *step)
{
    return (struct etcd_inside *)(void *)step;
}

static void step_write(struct lockstep_call *step, const void *bytes, size_t count)
{
    append(&inside_of(step)->bytes, bytes, count);
}

static void step_send(struct lockstep_call *step)
{
    size_t end = buffer_count(&inside_of(step)->bytes);
    append(&inside_of(step)->ends, &end, sizeof end);
}

static void step_fail(struct lockstep_call *step, int32_t status, const char *message)
{
    inside_of(step)->status = status;
    snprintf(inside_of(step)->why, sizeof inside_of(step)->why, "%.255s", message);
}

static void step_resume(struct lockstep_call *step, struct lockstep_bytes cursor, const struct lockstep_bytes *prefixes,
                        size_t count)
{
    struct etcd_inside *etcd = inside_of(step);
    lk_assert(cursor.count <= LOCKSTEP_CURSOR_BYTES_MAX);
    etcd->resumption = count > 0 ? ETCD_WAITS : ETCD_CONTINUES;
    buffer_clear(&etcd->prefixes);
    for (size_t i = 0; i < count; i++) {
        append(&etcd->prefixes, " ", i > 0);
        append(&etcd->prefixes, prefixes[i].at, prefixes[i].count);
    }
    buffer_clear(&etcd->cursor); /* only now, because the prefixes may point into the previous cursor */
    append(&etcd->cursor, cursor.at, cursor.count);
}

static void step_announce(struct lockstep_call *step, uint64_t rest_bytes)
{
    inside_of(step)->announced_bytes = buffer_count(&inside_of(step)->bytes) + rest_bytes;
}

/* --- calls --- */

void etcd_inside_open(struct etcd_inside *etcd)
{
    memset(etcd, 0, offsetof(struct etcd_inside, direct));
    etcd->step = (struct lockstep_call){.size = sizeof etcd->step,
                                        .client = "",
                                        .write = step_write,
                                        .send = step_send,
                                        .fail = step_fail,
                                        .resume = step_resume,
                                        .announce = step_announce};
    etcd->table = managed_machine(lockstep_machine.definition);
    buffer_open(&etcd->bytes, LOCKSTEP_STEP_BYTES_MAX);
    buffer_open(&etcd->ends, SIZE_MAX / 4);
    buffer_open(&etcd->cursor, SIZE_MAX / 4);
    buffer_open(&etcd->prefixes, SIZE_MAX / 4);
    direct_open(&etcd->direct, &etcd->table);
    etcd->direct.cluster_id = 77;
    etcd->direct.time_ns = UINT64_C(2767125600000000000); /* in 2057, a day before revisions get 15 digits */
}

void etcd_inside_close(struct etcd_inside *etcd)
{
    direct_close(&etcd->direct);
    buffer_close(&etcd->bytes);
    buffer_close(&etcd->ends);
    buffer_close(&etcd->cursor);
    buffer_close(&etcd->prefixes);
}

int etcd_inside_method(struct lockstep_bytes name)
{
    const struct lockstep_service *service = managed_machine(lockstep_machine.definition).service;
    for (uint32_t i = 0; i < service->method_count; i++) {
        const char *own = strrchr(service->methods[i].path, '/') + 1;
        if (strlen(own) == name.count && memcmp(own, name.at, name.count) == 0) return (int)i;
    }
    return -1;
}

static void run_command(struct etcd_inside *etcd, struct lockstep_bytes request)
{
    struct direct *direct = &etcd->direct;
    direct->method = etcd->step.method;
    direct_call(direct, request.at, request.count);
    if (direct->code != 0) {
        step_fail(&etcd->step, direct->code, (const char *)direct->reply);
        return;
    }
    step_write(&etcd->step, direct->reply, direct->reply_bytes);
    step_send(&etcd->step);
}

/* Run the further steps of a response in parts. They end the stream, because they use its cursor. */
static void run_parts(struct etcd_inside *etcd)
{
    struct lockstep_call *step = &etcd->step;
    const uint32_t method = step->method;
    for (; etcd->resumption != ETCD_ENDS && etcd->status == 0; etcd->step_count++) {
        const struct buffer parts = etcd->bytes;
        buffer_open(&etcd->bytes, LOCKSTEP_STEP_BYTES_MAX);
        if (etcd->between_parts != NULL) etcd->between_parts();
        buffer_close(&etcd->bytes);
        buffer_clear(&etcd->ends);
        etcd->bytes = parts;
        etcd->resumption = ETCD_ENDS;
        step->method = method;
        step->has_request = false;
        step->request = (struct lockstep_bytes){0};
        step->cursor = (struct lockstep_bytes){buffer_bytes(&etcd->cursor), buffer_count(&etcd->cursor)};
        int rc = etcd->table.serve(etcd->direct.machine, step);
        lk_assert(rc == 0);
    }
    lk_assert(etcd->status != 0 || buffer_count(&etcd->bytes) == etcd->announced_bytes);
}

static void run_step(struct etcd_inside *etcd, struct lockstep_bytes request, bool is_stream)
{
    struct lockstep_call *step = &etcd->step;
    if (is_stream && etcd->resumption == ETCD_ENDS) buffer_clear(&etcd->cursor);
    if (is_stream) etcd->resumption = ETCD_ENDS;
    step->has_request = !is_stream || request.count > 0;
    step->request = request;
    step->cursor = (struct lockstep_bytes){buffer_bytes(&etcd->cursor), is_stream ? buffer_count(&etcd->cursor) : 0};
    step->cluster_id = etcd->direct.cluster_id;
    etcd->announced_bytes = 0;
    etcd->step_count = 1;
    int rc = etcd->table.serve(etcd->direct.machine, step);
    lk_assert(rc == 0);
    if (etcd->announced_bytes > 0) run_parts(etcd);
    if (!is_stream && etcd->status == 0) step_send(step);
}

int etcd_inside_call(struct etcd_inside *etcd, int method, struct lockstep_bytes text)
{
    struct buffer encoded;
    struct lockstep_wire rest = lockstep_wire_of(text.at, text.count);
    buffer_open(&encoded, SIZE_MAX / 4);
    encode(&encoded, &rest, 0);
    struct lockstep_bytes request = {NULL, buffer_count(&encoded)};
    void *exact = request.count > 0 ? memcpy(malloc(request.count), buffer_bytes(&encoded), request.count) : NULL;
    request.at = exact; /* so that a sanitizer sees a read past the end */
    buffer_close(&encoded);
    buffer_clear(&etcd->bytes);
    buffer_clear(&etcd->ends);
    step_fail(&etcd->step, 0, "");
    etcd->step.method = (uint32_t)method;
    if (etcd->table.service->methods[method].kind == LOCKSTEP_METHOD_QUERY ||
        etcd->table.service->methods[method].kind == LOCKSTEP_METHOD_NODE_QUERY)
        run_step(etcd, request, method == etcd_inside_method(lockstep_text("Watch")));
    else
        run_command(etcd, request);
    free(exact);
    lk_assert(etcd->status >= 0);
    lk_assert(etcd->status <= LOCKSTEP_GRPC_UNAUTHENTICATED); /* the machine keeps within the limits of state.h */
    return etcd->status;
}

size_t etcd_inside_response_count(const struct etcd_inside *etcd)
{
    return buffer_count(&etcd->ends) / sizeof(size_t);
}

struct lockstep_bytes etcd_inside_response(const struct etcd_inside *etcd, size_t index)
{
    size_t begin = 0, end;
    lk_assert(index < etcd_inside_response_count(etcd));
    if (index > 0) memcpy(&begin, buffer_bytes(&etcd->ends) + (index - 1) * sizeof end, sizeof end);
    memcpy(&end, buffer_bytes(&etcd->ends) + index * sizeof end, sizeof end);
    return (struct lockstep_bytes){end > begin ? buffer_bytes(&etcd->bytes) + begin : NULL, end - begin};
}

unsigned etcd_inside_wait(struct etcd_inside *etcd, uint64_t ms)
{
    struct direct *direct = &etcd->direct;
    const uint64_t end_ns = direct->time_ns + ms * 1000000;
    unsigned count = 0;
    for (uint64_t due_ns; (due_ns = etcd->table.due_ns(direct->machine)) <= end_ns; count++) {
        direct->time_ns = MAX(direct->time_ns, due_ns);
        direct_tick(direct, LOCKSTEP_TICK);
        lk_assert(direct->outcome == LOCKSTEP_OK);
    }
    direct->time_ns = end_ns;
    return count;
}

void etcd_inside_set_quota(struct etcd_inside *etcd, uint64_t bytes)
{
    int32_t code = direct_method(&etcd->direct, KIND_SET_LIMITS, &(struct pb_limits){.quota = bytes});
    lk_assert(code == 0);
}

struct application_totals etcd_inside_totals(const struct etcd_inside *etcd)
{
    static struct application application;
    managed_runtime.report(etcd->direct.machine, &application);
    return application.totals;
}
