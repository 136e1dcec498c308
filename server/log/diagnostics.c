/* SPDX-License-Identifier: Apache-2.0 */
/* diagnostics.c - the server log. Thread: any, and the writer thread.
 *
 * A write to stderr blocks if the reader is slow, and a blocked leader would stop sending heartbeats. Callers
 * therefore only format a line and push it into a bounded queue, and a dedicated thread does the writing. That
 * thread also keeps the most recent lines for support bundles.
 *
 * O_NONBLOCK cannot replace the thread, because the flag would also affect the shell and other nodes that share the
 * terminal. Nor can poll(): a pipe with several writers may be full again before the write. */
#include "server/log/diagnostics.h"

#include <errno.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/json.h"
#include "base/queue.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "base/park.h"

enum { CLOSE_MS = 500 };

/* A write of up to PIPE_BUF bytes is atomic, so the JSON lines of several threads or nodes never mix. */
enum { LOG_JSON_FIELDS_BYTES_MAX = 256, LOG_JSON_MESSAGE_BYTES_MAX = PIPE_BUF - LOG_JSON_FIELDS_BYTES_MAX };

static const char *const log_level_names[] = {"error", "warn", "info", "debug"};
static const char *const log_journal_prefixes[] = {"<3>", "<4>", "<6>", "<7>"};

struct line {
    uint64_t time_ns;
    uint16_t bytes;
    uint16_t node_at; /* offset of the node name, after the time and level */
    uint16_t message_at;
    enum node_log_level level;
    bool is_of_machine;
    char text[DIAGNOSTICS_LINE_BYTES_MAX + 1];
};

struct diagnostics {
    struct mpsc lines;
    struct park park;
    pthread_t thread;
    int fd;
    bool debug;
    bool is_json;
    bool to_journal; /* fd leads to systemd's journal */
    char node[64];
    _Atomic uint64_t dropped;
    _Atomic bool closing;

    /* The exiting thread increments this, and so does diagnostics_close() on timeout. The second to do so frees the
     * struct. */
    _Atomic unsigned left;

    pthread_mutex_t kept_lock;
    uint64_t kept_count; /* since the start */
    struct line kept[DIAGNOSTICS_LINES_KEPT];
};

static void log_write_all(int fd, const char *text, size_t bytes)
{
    while (bytes > 0) {
        ssize_t n = write(fd, text, bytes);
        if (n < 0 && errno == EINTR) continue;
        if (n <= 0) return; /* an error of stderr cannot be reported */
        text += n;
        bytes -= (size_t)n;
    }
}

static void log_line_keep(struct diagnostics *log, const struct line *line)
{
    pthread_mutex_lock(&log->kept_lock);
    log->kept[log->kept_count++ % DIAGNOSTICS_LINES_KEPT] = *line;
    pthread_mutex_unlock(&log->kept_lock);
}

bool diagnostics_copy_kept(struct diagnostics *log, struct buffer *to)
{
    if (pthread_mutex_trylock(&log->kept_lock) != 0) return false;

    uint64_t first = log->kept_count > DIAGNOSTICS_LINES_KEPT ? log->kept_count - DIAGNOSTICS_LINES_KEPT : 0;
    for (uint64_t i = first; i < log->kept_count; i++) {
        const struct line *line = &log->kept[i % DIAGNOSTICS_LINES_KEPT];
        (void)buffer_append(to, line->text, line->bytes);
    }

    pthread_mutex_unlock(&log->kept_lock);
    return true;
}

/* Whether the descriptor leads to journald. JOURNAL_STREAM is inherited even if stderr is redirected, so compare the
 * device and inode. */
static bool log_is_journal(int fd)
{
    const char *stream = getenv("JOURNAL_STREAM");
    struct stat about;
    char own[48];

    if (stream == NULL || fstat(fd, &about) != 0) return false;
    (void)snprintf(own, sizeof own, "%ju:%ju", (uintmax_t)about.st_dev, (uintmax_t)about.st_ino);
    return strcmp(stream, own) == 0;
}

/* How many bytes of the message fit into one JSON line, in whole characters. */
static size_t log_json_fitting_bytes(const uint8_t *message, size_t bytes)
{
    size_t at = 0, escaped_bytes = 0;

    while (at < bytes) {
        const bool is_plain = message[at] >= ' ' && message[at] <= '~' && message[at] != '"' && message[at] != '\\';
        escaped_bytes += is_plain ? 1 : strlen("\\u0000"); /* no character takes more */
        if (escaped_bytes > LOG_JSON_MESSAGE_BYTES_MAX) break;

        const size_t character_bytes = text_utf8_bytes(message + at, bytes - at);
        at += character_bytes > 0 ? character_bytes : 1;
    }
    return at;
}

size_t diagnostics_write_json_part(int fd, struct diagnostics_record record)
{
    const size_t bytes = log_json_fitting_bytes((const uint8_t *)record.message, record.message_bytes);

    /* The limit is below the capacity, so the buffer never replaces this memory. */
    uint8_t memory[PIPE_BUF + 1];
    struct buffer line = {.memory = memory, .capacity_bytes = sizeof memory, .limit_bytes = PIPE_BUF};
    const char *prefix = log_is_journal(fd) ? log_journal_prefixes[record.level] : "";
    (void)buffer_append(&line, prefix, strlen(prefix));

    struct json json = json_to_buffer(&line);
    json_object(&json, NULL);
    json_text(&json, "time", text_write_time(record.time_ns, 3).text);
    json_text(&json, "level", log_level_names[record.level]);
    json_text(&json, "node", record.node);
    json_text(&json, "module", record.module);
    json_sized_text(&json, "message", record.message, bytes);
    if (bytes < record.message_bytes) json_bool(&json, "partial", true);
    json_end(&json);

    log_write_all(fd, (const char *)buffer_bytes(&line), buffer_count(&line));
    return bytes;
}

void diagnostics_write_json(int fd, struct diagnostics_record record)
{
    do {
        const size_t bytes = diagnostics_write_json_part(fd, record);
        record.message += bytes;
        record.message_bytes -= bytes;
    } while (record.message_bytes > 0);
}

static void log_line_write_json(const struct diagnostics *log, const struct line *line)
{
    char module[64];
    const char *module_text = line->text + line->node_at + strlen(log->node) + strlen(" ");
    (void)snprintf(module, sizeof module, "%.*s", (int)strcspn(module_text, ":"), module_text);

    const size_t newline_at = line->bytes - 1u;
    diagnostics_write_json(log->fd, (struct diagnostics_record){.time_ns = line->time_ns,
                                                                .level = line->level,
                                                                .node = log->node,
                                                                .module = module,
                                                                .message = line->text + line->message_at,
                                                                .message_bytes = newline_at - line->message_at});
}

/* Write one line. For journald, which adds its own timestamp, the time and level are replaced by a syslog priority
 * prefix. */
static void log_line_write(struct diagnostics *log, struct line *line)
{
    size_t from = 0;

    /* The state machine's output may contain application data, and so stays out of support bundles. */
    if (!line->is_of_machine) log_line_keep(log, line);
    if (log->is_json) {
        log_line_write_json(log, line);
        return;
    }

    if (log->to_journal) {
        /* Overwrite the end of the time and level with the prefix, and write from there. */
        from = line->node_at - strlen(log_journal_prefixes[line->level]);
        memcpy(line->text + from, log_journal_prefixes[line->level], line->node_at - from);
    }
    log_write_all(log->fd, line->text + from, line->bytes - from);
}

static void line_make(const struct diagnostics *log, struct line *line, enum node_log_level level, const char *module,
                      const char *text)
{
    line->time_ns = clock_read_ns(CLOCK_REALTIME);
    size_t at = (size_t)snprintf(line->text, sizeof line->text, "%s %s ", text_write_time(line->time_ns, 3).text,
                                 log_level_names[level]);
    line->node_at = (uint16_t)at;
    line->level = level;
    line->is_of_machine = strcmp(module, NODE_MODULE_MACHINE) == 0 || strcmp(module, NODE_MODULE_DRY_RUN) == 0;

    at += (size_t)snprintf(line->text + at, sizeof line->text - at, "%s %s: ", log->node, module);
    line->message_at = (uint16_t)at;

    int more = snprintf(line->text + at, sizeof line->text - at, "%s", text);
    size_t bytes = at + (size_t)more;
    if (bytes > DIAGNOSTICS_LINE_BYTES_MAX) bytes = text_utf8_whole_bytes(line->text, DIAGNOSTICS_LINE_BYTES_MAX);

    /* The text may come from a client or a plugin, and must not forge log lines or send terminal escapes. */
    for (size_t i = 0; i < bytes; i++) {
        unsigned char c = (unsigned char)line->text[i];
        if (c < 0x20 || c == 0x7f) line->text[i] = ' ';

        /* U+0080 to U+009F are control characters too. */
        const bool is_c1 = i > 0 && (unsigned char)line->text[i - 1] == 0xc2 && c >= 0x80 && c < 0xa0;
        if (is_c1) line->text[i - 1] = line->text[i] = ' ';
    }

    line->text[bytes] = '\n';
    line->bytes = (uint16_t)(bytes + 1);
}

static void log_free(struct diagnostics *log)
{
    mpsc_close(&log->lines);
    pthread_mutex_destroy(&log->kept_lock);
    free(log);
}

static void *log_thread_run(void *context)
{
    struct diagnostics *log = context;
    uint64_t reported = 0;

    for (bool closing = false; !closing;) {
        /* acquire: pairs with the release in diagnostics_close(); all earlier lines are in the queue. */
        closing = atomic_load_explicit(&log->closing, memory_order_acquire);
        struct line line;
        while (mpsc_try_pop(&log->lines, &line)) log_line_write(log, &line);

        /* Report dropped lines directly, bypassing the queue that was full. */
        uint64_t dropped = atomic_load_explicit(&log->dropped, memory_order_relaxed);
        if (dropped != reported) {
            char text[64];
            (void)snprintf(text, sizeof text, "lines dropped: count=%llu total=%llu",
                           (unsigned long long)(dropped - reported), (unsigned long long)dropped);
            reported = dropped;
            line_make(log, &line, NODE_LOG_WARN, "log", text);
            log_line_write(log, &line);
        }

        if (!closing) park_sleep(&log->park, UINT64_MAX);
    }

    if (atomic_fetch_add(&log->left, 1) == 1) log_free(log);
    return NULL;
}

int diagnostics_open(const char *node, int fd, unsigned flags, struct diagnostics **ret)
{
    struct diagnostics *log = calloc(1, sizeof *log);
    if (log == NULL) return LOCKSTEP_ENOMEM;

    pthread_mutex_init(&log->kept_lock, NULL);
    log->fd = fd;
    log->debug = (flags & DIAGNOSTICS_DEBUG) != 0;
    log->is_json = (flags & DIAGNOSTICS_JSON) != 0;
    log->to_journal = log_is_journal(fd);
    (void)snprintf(log->node, sizeof log->node, "%s", node);

    if (!mpsc_open(&log->lines, DIAGNOSTICS_LINES_MAX, sizeof(struct line))) goto fail;
    if (park_thread_start(&log->thread, "ls-log", log_thread_run, log) != 0) goto fail;
    *ret = log;
    return 0;

fail:
    log_free(log);
    return LOCKSTEP_ENOMEM;
}

uint64_t diagnostics_dropped(const struct diagnostics *log)
{
    return atomic_load_explicit(&log->dropped, memory_order_relaxed);
}

void diagnostics_close(struct diagnostics *log)
{
    if (log == NULL) return;

    /* release: pairs with the acquire load in log_thread_run(). */
    atomic_store_explicit(&log->closing, true, memory_order_release);
    park_wake(&log->park);
    for (int ms = 0; ms < CLOSE_MS && atomic_load(&log->left) == 0; ms++)
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);

    if (atomic_load(&log->left) == 1) {
        (void)pthread_join(log->thread, NULL);
        log_free(log);
        return;
    }

    /* The thread is blocked in write(), which must not delay the exit of the process. */
    (void)pthread_detach(log->thread);
    if (atomic_fetch_add(&log->left, 1) == 1) log_free(log);
}

void diagnostics_line(struct diagnostics *log, enum node_log_level level, const char *module, const char *text)
{
    struct line line;
    if (level == NODE_LOG_DEBUG && !log->debug) return;

    line_make(log, &line, level, module, text);
    if (!mpsc_try_push(&log->lines, &line)) atomic_fetch_add_explicit(&log->dropped, 1, memory_order_relaxed);
    park_wake(&log->park);
}

void diagnostics_format(struct diagnostics *log, enum node_log_level level, const char *module, const char *format, ...)
{
    char text[DIAGNOSTICS_LINE_BYTES_MAX];
    va_list arguments;

    va_start(arguments, format);
    text_vformat(text, sizeof text, format, arguments);
    va_end(arguments);
    diagnostics_line(log, level, module, text);
}
