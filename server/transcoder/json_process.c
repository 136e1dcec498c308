/* SPDX-License-Identifier: Apache-2.0 */
/* json_process.c - runs the JSON transcoder in a sandboxed child process. Owns: the child, and the socket to the
 * child.
 *
 * Crafted JSON can make the protobuf library crash, or use excessive time or memory. In a separate process, that
 * fails one call instead of the node (SV14 in server/api/README.md). This file has both sides. The parent sends one
 * request at a time, called an order, and waits for the result. The first order loads the service's descriptors, and
 * each later order converts one message, or all that json_process_prefetch() has announced.
 *
 * Malicious input may have compromised the child, so the parent validates every result, and enforces the time limit. */
#include "server/transcoder/json_process.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/buffer.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "statemachine/runner/loader/confinement.h"

#define JSON_PROCESS_FLAG "--json-process"

enum {
    JSON_MEMORY_BYTES = 192 << 20, /* on top of the memory used at startup */
    JSON_MEMORY_PER_BYTE = 10,     /* of a large input, in addition */
    /* The limit is CPU time, so that a busy host does not cause timeouts. Large inputs get more. */
    JSON_TIME_MS = 500,
    JSON_BYTES_PER_MS = 1024,
    JSON_POLL_MS = 20,
    JSON_POLLS_MAX = 60000 / JSON_POLL_MS, /* wall-clock limit, for a child that blocks */

    /* Messages beyond these limits are converted one by one. */
    JSON_BATCH_MESSAGE_BYTES_MAX = 16 << 10,
    JSON_BATCH_BYTES_MAX = 16 * JSON_PREFETCH_BYTES, /* each message also has a header and its type's name */
    JSON_BATCH_LINES_BYTES_MAX = 1 << 20,
};

/* The type's name and the input follow. */
struct json_order {
    enum { ORDER_OPEN, ORDER_TO_PROTOBUF, ORDER_TO_JSON, ORDER_BATCH_TO_JSON } kind;
    uint32_t type_bytes;
    uint64_t input_bytes, json_bytes_max;
};

/* The output follows, or after an error its text. */
struct json_result {
    int64_t error;
    uint64_t bytes;
};

/* The input of ORDER_BATCH_TO_JSON is a sequence of these, each followed by the type's name and the message. The output
 * has a line for each, which is empty if the conversion has failed. It may end early. */
struct json_batch_entry {
    uint32_t type_bytes, message_bytes;
};

struct json_process {
    pid_t pid; /* 0 = none runs */
    int socket;
    size_t memory_bytes;
    uint64_t limit_ms, began_ms; /* of the current order, in the child's CPU time */
    unsigned polls;              /* how often poll() has timed out during the current order */
    uint8_t *output;             /* the last result; valid until the next order */
    struct buffer batch;         /* the announced messages that to_json() has not been called for */
    struct buffer lines;         /* their JSON, once the batch is converted */
    bool is_batch_converted;
    size_t descriptors_bytes;
    uint8_t descriptors[];
};

/* Read the first entry of a batch, and return its size. */
static size_t json_batch_peek(struct slice batch, struct slice *ret_type, struct slice *ret_message)
{
    struct json_batch_entry entry;
    memcpy(&entry, batch.data, sizeof entry);
    *ret_type = (struct slice){batch.data + sizeof entry, entry.type_bytes};
    *ret_message = (struct slice){ret_type->data + entry.type_bytes, entry.message_bytes};
    return sizeof entry + entry.type_bytes + entry.message_bytes;
}

/* --- the child --- */

static void json_child_read(void *to, size_t bytes)
{
    while (bytes > 0) {
        ssize_t n = read(STDIN_FILENO, to, bytes);
        if (n <= 0) _exit(0); /* the parent is gone */
        to = (uint8_t *)to + n;
        bytes -= (size_t)n;
    }
}

static void json_child_answer(int error, struct slice output, const char *why)
{
    if (error != 0) output = (struct slice){why, strlen(why)};
    struct json_result result = {error, output.size};
    const struct iovec parts[] = {{&result, sizeof result}, {(void *)(uintptr_t)output.data, output.size}};
    ssize_t n = writev(STDIN_FILENO, parts, 2);
    if (n < (ssize_t)sizeof result) _exit(0);

    /* Even a blocking write can be short, if the process is stopped and continued meanwhile. */
    for (size_t sent = (size_t)n - sizeof result; sent < output.size; sent += (size_t)n) {
        n = write(STDIN_FILENO, output.data + sent, output.size - sent);
        if (n <= 0) _exit(0);
    }
}

/* Limit the child's memory to `memory_bytes` beyond the current usage, and enter the sandbox. */
static void json_child_confine(size_t memory_bytes)
{
    char why[256];
    unsigned long pages = 0;

    /* The sixth field of statm is the size of the data and the stack, in pages. */
    FILE *sizes = fopen("/proc/self/statm", "re");
    if (sizes != NULL) (void)!fscanf(sizes, "%*u %*u %*u %*u %*u %lu", &pages);

    const rlim_t bytes = pages * (rlim_t)sysconf(_SC_PAGESIZE) + memory_bytes;
    (void)setrlimit(RLIMIT_DATA, &(struct rlimit){bytes, bytes});
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});

    /* If memory runs out, the kernel should kill this process first: that costs only one call. */
    FILE *score = fopen("/proc/self/oom_score_adj", "we");
    if (score != NULL) {
        (void)fputs("1000", score);
        (void)fclose(score);
    }

    /* Ignore a failure. On a host without the sandbox, the state machine runs only if the operator has disabled
     * confinement. */
    (void)confinement_enter(why, sizeof why);
}

/* The JSON may be a file as an editor has saved it. */
static int json_child_to_protobuf(const struct transcode_module *module, struct transcoder *transcoder,
                                  struct slice type, struct slice json, struct slice *ret,
                                  char why[TRANSCODE_WHY_BYTES])
{
    if (text_is_utf16(json.data, json.size))
        return text_fail(LOCKSTEP_EINVAL, why, TRANSCODE_WHY_BYTES, TEXT_UTF16_ERROR);

    const size_t mark_bytes = text_mark_bytes(json.data, json.size);
    return module->to_protobuf(transcoder, type, slice_between(json.data + mark_bytes, json.data + json.size), ret,
                               why);
}

static int json_child_batch_to_json(const struct transcode_module *module, struct transcoder *transcoder,
                                    struct slice batch, struct slice *ret, char why[TRANSCODE_WHY_BYTES])
{
    static struct buffer lines;
    if (lines.limit_bytes == 0) buffer_open(&lines, JSON_BATCH_LINES_BYTES_MAX);
    buffer_clear(&lines);

    while (batch.size > 0) {
        struct slice type, message, json;
        const size_t entry_bytes = json_batch_peek(batch, &type, &message);
        batch = slice_between(batch.data + entry_bytes, batch.data + batch.size);

        const int rc = module->to_json(transcoder, type, message, lines.limit_bytes, &json, why);
        if (rc == LOCKSTEP_ENOMEM) return rc;
        if (rc != 0) json = slice_of("");
        if (buffer_claim(&lines, json.size + 1) == NULL) break;

        (void)buffer_append(&lines, json.data, json.size);
        (void)buffer_append(&lines, "\n", 1);
    }

    *ret = slice_of_buffer(&lines);
    return 0;
}

void json_process_main(int argc, char **argv)
{
    char why[TRANSCODE_WHY_BYTES];
    struct transcoder *transcoder = NULL;
    if (argc != 4 || strcmp(argv[1], JSON_PROCESS_FLAG) != 0) return;

    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    (void)prctl(PR_SET_NAME, "ls-json");
    if (getppid() != (pid_t)strtol(argv[2], NULL, 10)) _exit(1); /* the parent died before PR_SET_PDEATHSIG */

    /* Load the library first, because the sandbox forbids opening files. */
    const struct transcode_module *module = transcode_module_load(why);
    json_child_confine(strtoul(argv[3], NULL, 10));

    for (;;) {
        struct json_order order;
        json_child_read(&order, sizeof order);
        char *bytes = malloc(order.type_bytes + order.input_bytes + 1);
        if (bytes == NULL) _exit(1);
        json_child_read(bytes, order.type_bytes + order.input_bytes);

        struct slice type = {bytes, order.type_bytes}, input = {bytes + type.size, order.input_bytes};
        struct slice output = {NULL, 0};
        int rc;
        if (module == NULL)
            rc = LOCKSTEP_EINVAL;
        else if (order.kind == ORDER_OPEN)
            rc = module->open(input, &transcoder, why);
        else if (order.kind == ORDER_TO_JSON)
            rc = module->to_json(transcoder, type, input, order.json_bytes_max, &output, why);
        else if (order.kind == ORDER_BATCH_TO_JSON)
            rc = json_child_batch_to_json(module, transcoder, input, &output, why);
        else
            rc = json_child_to_protobuf(module, transcoder, type, input, &output, why);

        if (rc == LOCKSTEP_ENOMEM) _exit(1); /* the library does not clean up after an exception */
        json_child_answer(rc, output, why);
        free(bytes);
    }
}

/* --- the parent --- */

static size_t json_memory_bytes_max = SIZE_MAX;

void json_process_limit_memory(size_t bytes)
{
    json_memory_bytes_max = bytes;
}

static void json_process_kill(struct json_process *process)
{
    if (process->pid == 0) return;
    (void)kill(process->pid, SIGKILL);
    (void)waitpid(process->pid, NULL, 0);
    (void)close(process->socket);
    process->pid = 0;
}

/* Spawn from /proc/self/exe, which is this build even if the binary was replaced. Returns 0 or an errno. */
static int json_process_spawn(struct json_process *process)
{
    char name[] = "lockstep", flag[] = JSON_PROCESS_FLAG, parent[16], memory[24];
    char *arguments[] = {name, flag, parent, memory, NULL};
    int ends[2];
    sigset_t all;
    posix_spawnattr_t attributes;
    posix_spawn_file_actions_t actions;

    snprintf(parent, sizeof parent, "%d", (int)getpid());
    snprintf(memory, sizeof memory, "%zu", process->memory_bytes);
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0) return errno;

    /* Block all signals: a SIGTERM may go to all of the node's processes, but a draining node still needs the
     * transcoder. */
    (void)sigfillset(&all);
    (void)posix_spawnattr_init(&attributes);
    (void)posix_spawnattr_setsigmask(&attributes, &all);
    (void)posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGMASK);

    /* The child inherits only the socket, as stdin. */
    (void)posix_spawn_file_actions_init(&actions);
    int error = posix_spawn_file_actions_adddup2(&actions, ends[1], STDIN_FILENO);
    for (int fd = STDOUT_FILENO; fd <= STDERR_FILENO && error == 0; fd++)
        error = posix_spawn_file_actions_addopen(&actions, fd, "/dev/null", O_WRONLY, 0);
    if (error == 0) error = posix_spawn_file_actions_addclosefrom_np(&actions, STDERR_FILENO + 1);
    if (error == 0) error = posix_spawn(&process->pid, "/proc/self/exe", &actions, &attributes, arguments, environ);

    (void)posix_spawn_file_actions_destroy(&actions);
    (void)close(ends[1]);
    if (error != 0) (void)close(ends[0]);
    process->socket = ends[0];
    return error;
}

/* Wait for the socket. Returns false if the order's time is over. */
static bool json_process_wait(struct json_process *process, short event)
{
    while (poll(&(struct pollfd){.fd = process->socket, .events = event}, 1, JSON_POLL_MS) <= 0) {
        clockid_t clock;
        struct timespec used;
        if (clock_getcpuclockid(process->pid, &clock) != 0 || clock_gettime(clock, &used) != 0) return false;
        const uint64_t used_ms = (uint64_t)used.tv_sec * 1000 + (uint64_t)used.tv_nsec / 1000000;

        /* Start the clock at the first timeout, so that fast orders need no extra system calls. */
        if (process->polls++ == 0) process->began_ms = used_ms;
        if (used_ms - process->began_ms > process->limit_ms || process->polls > JSON_POLLS_MAX) return false;
    }
    return true;
}

/* Send (POLLOUT) or receive (POLLIN) all bytes of `parts`, which is modified. Returns false if the child has exited
 * or timed out. */
static bool json_process_transfer(struct json_process *process, short event, struct iovec *parts, size_t count)
{
    for (size_t moved = 0;;) {
        /* Skip the bytes that the previous round has transferred. */
        while (count > 0 && moved >= parts->iov_len) {
            moved -= parts->iov_len;
            parts++;
            count--;
        }
        if (count == 0) return true;
        *parts = (struct iovec){(uint8_t *)parts->iov_base + moved, parts->iov_len - moved};

        struct msghdr message = {.msg_iov = parts, .msg_iovlen = count};
        ssize_t n = event == POLLIN ? recvmsg(process->socket, &message, MSG_DONTWAIT)
                                    : sendmsg(process->socket, &message, MSG_DONTWAIT | MSG_NOSIGNAL);
        if (n == 0) return false;
        if (n < 0 && (errno != EAGAIN || !json_process_wait(process, event))) return false;
        moved = n > 0 ? (size_t)n : 0;
    }
}

/* Send an order, and wait for the result. If the child crashes or times out, the input is blamed: the child is
 * killed, and the error is EINVAL. */
static int json_process_exchange(struct json_process *process, struct json_order order, struct slice type,
                                 struct slice input, struct slice *ret, char why[TRANSCODE_WHY_BYTES])
{
    struct json_result result;
    order.type_bytes = (uint32_t)type.size;
    order.input_bytes = input.size;
    struct iovec parts[] = {
        {&order, sizeof order}, {(void *)(uintptr_t)type.data, type.size}, {(void *)(uintptr_t)input.data, input.size}};
    process->polls = 0;
    process->limit_ms = JSON_TIME_MS + input.size / JSON_BYTES_PER_MS;

    bool has_answered = json_process_transfer(process, POLLOUT, parts, 3) &&
                        json_process_transfer(process, POLLIN, &(struct iovec){&result, sizeof result}, 1) &&
                        result.bytes <= JSON_BYTES_MAX;

    uint8_t *output = has_answered ? malloc(result.bytes + 1) : NULL;
    free(process->output);
    process->output = output;
    if (output == NULL || !json_process_transfer(process, POLLIN, &(struct iovec){output, result.bytes}, 1)) {
        json_process_kill(process);
        return text_fail(LOCKSTEP_EINVAL, why, TRANSCODE_WHY_BYTES, "converting it takes too much time or memory");
    }

    *ret = (struct slice){(const char *)output, result.bytes};
    if (result.error == 0) return 0;

    /* The child is not trusted, so pass on only the two expected error codes. */
    return text_fail(result.error == LOCKSTEP_ETOOBIG ? LOCKSTEP_ETOOBIG : LOCKSTEP_EINVAL, why, TRANSCODE_WHY_BYTES,
                     "%.*s", (int)result.bytes, (const char *)output);
}

/* Ensure that a child is running, with the descriptors and the right memory limit for this input. */
static int json_process_prepare(struct json_process *process, size_t input_bytes, char why[TRANSCODE_WHY_BYTES])
{
    size_t memory_bytes =
        JSON_MEMORY_BYTES + (input_bytes > JSON_LARGE_INPUT_BYTES ? JSON_MEMORY_PER_BYTE * input_bytes : 0);
    if (memory_bytes > json_memory_bytes_max) memory_bytes = json_memory_bytes_max;

    /* An idle child's socket is readable only if the child has died. Replace such a child without failing the call. */
    if (process->pid != 0 && process->memory_bytes == memory_bytes &&
        poll(&(struct pollfd){.fd = process->socket, .events = POLLIN}, 1, 0) == 0)
        return 0;

    json_process_kill(process);
    process->memory_bytes = memory_bytes;
    int error = json_process_spawn(process);
    if (error != 0)
        return text_fail(LOCKSTEP_ENOMEM, why, TRANSCODE_WHY_BYTES, "no process can be started: %s", strerror(error));

    struct slice none = {NULL, 0}, descriptors = {(const char *)process->descriptors, process->descriptors_bytes};
    int rc = json_process_exchange(process, (struct json_order){.kind = ORDER_OPEN}, none, descriptors, &none, why);
    if (rc != 0 && process->pid == 0) return LOCKSTEP_ENOMEM; /* no answer: the descriptors may be fine */
    if (rc != 0) json_process_kill(process);
    return rc;
}

static void json_process_close(struct transcoder *transcoder)
{
    struct json_process *process = (struct json_process *)transcoder;
    if (process == NULL) return;
    json_process_kill(process);
    buffer_close(&process->lines);
    buffer_close(&process->batch);
    free(process->output);
    free(process);
}

static int json_process_open(struct slice descriptors, struct transcoder **ret, char why[TRANSCODE_WHY_BYTES])
{
    struct json_process *process = calloc(1, sizeof *process + descriptors.size);
    if (process == NULL) return text_fail(LOCKSTEP_ENOMEM, why, TRANSCODE_WHY_BYTES, "out of memory");
    process->descriptors_bytes = descriptors.size;
    memcpy(process->descriptors, descriptors.data, descriptors.size);
    buffer_open(&process->batch, JSON_BATCH_BYTES_MAX);
    buffer_open(&process->lines, JSON_BATCH_LINES_BYTES_MAX);

    int rc = json_process_prepare(process, 0, why);
    if (rc == 0)
        *ret = (struct transcoder *)process;
    else
        json_process_close((struct transcoder *)process);
    return rc;
}

static int json_process_convert(struct transcoder *transcoder, struct json_order order, struct slice type,
                                struct slice input, struct slice *ret, char why[TRANSCODE_WHY_BYTES])
{
    struct json_process *process = (struct json_process *)transcoder;
    if (json_process_prepare(process, input.size, why) != 0) return LOCKSTEP_ENOMEM;
    return json_process_exchange(process, order, type, input, ret, why);
}

static int json_process_to_protobuf(struct transcoder *transcoder, struct slice type, struct slice json,
                                    struct slice *ret, char why[TRANSCODE_WHY_BYTES])
{
    return json_process_convert(transcoder, (struct json_order){.kind = ORDER_TO_PROTOBUF}, type, json, ret, why);
}

void json_process_prefetch(struct transcoder *transcoder, struct slice type, struct slice message)
{
    struct json_process *process = (struct json_process *)transcoder;
    if (process->is_batch_converted) buffer_clear(&process->batch);
    process->is_batch_converted = false;

    const struct json_batch_entry entry = {(uint32_t)type.size, (uint32_t)message.size};
    if (message.size > JSON_BATCH_MESSAGE_BYTES_MAX) return;
    if (buffer_claim(&process->batch, sizeof entry + type.size + message.size) == NULL) return;

    (void)buffer_append(&process->batch, &entry, sizeof entry);
    (void)buffer_append(&process->batch, type.data, type.size);
    (void)buffer_append(&process->batch, message.data, message.size);
}

/* If the batch fails, each message gets an order of its own, so only the one that is to blame gets an error. */
static void json_process_convert_batch(struct json_process *process)
{
    const struct json_order order = {.kind = ORDER_BATCH_TO_JSON};
    char why[TRANSCODE_WHY_BYTES];
    struct slice lines;

    process->is_batch_converted = true;
    buffer_clear(&process->lines);
    if (json_process_convert((struct transcoder *)process, order, slice_of(""), slice_of_buffer(&process->batch),
                             &lines, why) == 0)
        (void)buffer_append(&process->lines, lines.data, lines.size);
}

/* Return the JSON of a message if it is the next of the batch, and has been converted. Otherwise it is empty. */
static struct slice json_process_take_prefetched(struct json_process *process, struct slice type, struct slice message)
{
    if (buffer_count(&process->batch) == 0) return slice_of("");
    if (!process->is_batch_converted) json_process_convert_batch(process);

    struct slice next_type, next_message;
    const size_t entry_bytes = json_batch_peek(slice_of_buffer(&process->batch), &next_type, &next_message);
    if (!slice_equals(type, next_type) || !slice_equals(message, next_message)) return slice_of("");
    buffer_consume(&process->batch, entry_bytes);

    struct slice rest = slice_of_buffer(&process->lines);
    const struct slice json = slice_split(&rest, '\n');
    buffer_consume(&process->lines, buffer_count(&process->lines) - rest.size);
    return json;
}

static int json_process_to_json(struct transcoder *transcoder, struct slice type, struct slice message,
                                size_t json_bytes_max, struct slice *ret, char why[TRANSCODE_WHY_BYTES])
{
    const struct slice json = json_process_take_prefetched((struct json_process *)transcoder, type, message);
    if (json.size > 0 && json.size <= json_bytes_max) {
        *ret = json;
        return 0;
    }

    const struct json_order order = {.kind = ORDER_TO_JSON, .json_bytes_max = json_bytes_max};
    return json_process_convert(transcoder, order, type, message, ret, why);
}

const struct transcode_module json_process_module = {json_process_open, json_process_close, json_process_to_protobuf,
                                                     json_process_to_json};
