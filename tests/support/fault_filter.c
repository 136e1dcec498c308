/* SPDX-License-Identifier: Apache-2.0 */
/* fault_filter.c - loses, delays or repeats messages, and simulates partitions, for tests. Thread: loop.
 * Owns: the inner transport, and copies of the delayed messages.
 *
 *   send -> [throw_dice] -> delayed, by peer -> inner send      next <- delayed, by peer <- [throw_dice] <- inner next
 *
 * - A message never overtakes an earlier message of the same peer and direction, as in a TCP
 *   connection.
 * - Without a rule for their direction, messages pass without a copy as soon as earlier messages
 *   have left.
 * - When a direction holds FAULT_HELD_BYTES_MAX, further messages are lost.
 * Source: netem(8), which is not part of every kernel. */
#include "tests/support/fault_filter.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/uio.h>

#include "base/assert.h"
#include "base/random.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/log/log.h"

enum { FILE_POLL_MS = 20, RETRY_MS = 1, PARTS_A_WHOLE = 100000 /* a percentage with three decimal places */ };
enum direction { DIRECTION_OUT, DIRECTION_IN, DIRECTIONS };

struct behaviour {
    uint64_t delay_ns;
    uint32_t loss, duplicate; /* in PARTS_A_WHOLE */
    bool partitioned;
};

struct held {
    struct held *next;
    uint64_t due_ns;
    raft_member member_id;
    struct raft_message message;
    uint8_t type;
    size_t bytes;
    uint8_t body[];
};

struct delay_line {
    struct held *first, *last;
    uint64_t held_bytes;
};

struct rules {
    struct behaviour behaviour[RAFT_MEMBERS_MAX][DIRECTIONS];
};

struct fault {
    struct transport base;
    struct transport *inner;
    struct transport_owner owner;
    char peers[RAFT_MEMBERS_MAX][TRANSPORT_NAME_BYTES_MAX];
    struct rules rules;
    struct delay_line delay_lines[RAFT_MEMBERS_MAX][DIRECTIONS];
    struct random random;
    uint64_t lost[RAFT_MEMBERS_MAX];

    /* The message that next() returned, until consume(). NULL = a message of the inner transport. */
    struct held *given;
    unsigned given_peer;
    unsigned cursor;

    uv_timer_t timer;      /* fires when the next delayed message is due */
    uv_timer_t file_timer; /* runs only if the rules are in a file */
    char *file;
    struct timespec file_time;
    ino_t file_inode;
    bool file_seen;
    void *report_context;
    void (*report)(void *context, const char *text);
    unsigned handles;
};

/* --- rules --- */

/* Parse a percentage with up to three decimal places. The result counts parts of PARTS_A_WHOLE. */
static bool parse_percent(const char *text, uint32_t *ret)
{
    size_t length = strlen(text);
    char whole[4] = "", part[4] = "000";
    if (length < 2 || text[length - 1] != '%') return false;
    size_t digits = strspn(text, "0123456789");
    if (digits == 0 || digits > 3) return false;
    memcpy(whole, text, digits);
    if (text[digits] == '.') {
        size_t after = length - 1 - (digits + 1);
        if (after == 0 || after > 3 || strspn(text + digits + 1, "0123456789") != after) return false;
        memcpy(part, text + digits + 1, after);
    } else if (digits != length - 1) {
        return false;
    }
    uint32_t value = (uint32_t)strtoul(whole, NULL, 10) * 1000 + (uint32_t)strtoul(part, NULL, 10);
    if (value > PARTS_A_WHOLE) return false;
    *ret = value;
    return true;
}

static char *rule_trim(char *text)
{
    while (*text == ' ' || *text == '\t' || *text == '\r') text++;
    size_t length = strlen(text);
    while (length > 0 && strchr(" \t\r", text[length - 1]) != NULL) text[--length] = 0;
    return text;
}

/* Parse a rule. False: *word is the word that cannot be understood. */
static bool rule_parse(const struct fault *fault, char *rule, struct rules *rules, char **word)
{
    struct behaviour b = {0};
    bool directions[DIRECTIONS] = {true, true}, meant = false;
    unsigned peer = RAFT_MEMBERS_MAX; /* all peers */
    char *rest = rule;
    while (rest != NULL) {
        *word = rule_trim(strsep(&rest, ","));
        uint32_t *percent = NULL;
        if (strncmp(*word, "peer=", 5) == 0) {
            for (peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
                if (strcmp(fault->peers[peer], *word + 5) == 0) break;
            if (peer == RAFT_MEMBERS_MAX) return false;
        } else if (strcmp(*word, "dir=out") == 0) {
            directions[DIRECTION_IN] = false;
        } else if (strcmp(*word, "dir=in") == 0) {
            directions[DIRECTION_OUT] = false;
        } else if (strncmp(*word, "delay=", 6) == 0) {
            if (!text_parse_duration(*word + 6, &b.delay_ns)) return false;
            meant = true;
        } else if (strncmp(*word, "loss=", 5) == 0) {
            percent = &b.loss;
        } else if (strncmp(*word, "duplicate=", 10) == 0) {
            percent = &b.duplicate;
        } else if (strcmp(*word, "partition") == 0) {
            b.partitioned = meant = true;
        } else if (strcmp(*word, "none") == 0) {
            meant = true;
        } else {
            return false;
        }
        if (percent != NULL) {
            if (!parse_percent(strchr(*word, '=') + 1, percent)) return false;
            meant = true;
        }
    }
    if (!meant) return false; /* the rule names a peer but no fault */
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        if (peer != RAFT_MEMBERS_MAX && peer != i) continue;
        for (unsigned d = 0; d < DIRECTIONS; d++)
            if (directions[d]) rules->behaviour[i][d] = b;
    }
    return true;
}

static int rules_parse(const struct fault *fault, const char *text, struct rules *ret, char *why, size_t why_capacity)
{
    char copy[FAULT_RULES_BYTES_MAX];
    struct rules rules = {0};
    if (strlen(text) >= sizeof copy) {
        (void)snprintf(why, why_capacity, "fault rules: longer than %zu bytes", sizeof copy - 1);
        return LOCKSTEP_EINVAL;
    }
    memcpy(copy, text, strlen(text) + 1);
    char *rest = copy;
    while (rest != NULL) {
        char *line = strsep(&rest, "\n");
        line[strcspn(line, "#")] = 0;
        while (line != NULL) {
            char *rule = rule_trim(strsep(&line, ";"));
            char *word = rule;
            if (*rule == 0) continue;
            if (rule_parse(fault, rule, &rules, &word)) continue;
            (void)snprintf(why, why_capacity,
                           "fault rules: \"%s\" is not understood; write peer=NAME, dir=in|out, delay=50ms, loss=1%%, "
                           "duplicate=1%%, partition or none",
                           word);
            return LOCKSTEP_EINVAL;
        }
    }
    *ret = rules;
    return 0;
}

static void file_look(struct fault *fault)
{
    struct stat now;
    char text[FAULT_RULES_BYTES_MAX + 1] = "", line[512];
    bool there = stat(fault->file, &now) == 0;
    if (!there && !fault->file_seen) return;
    if (there && fault->file_seen && now.st_ino == fault->file_inode && now.st_mtim.tv_sec == fault->file_time.tv_sec &&
        now.st_mtim.tv_nsec == fault->file_time.tv_nsec)
        return;
    fault->file_seen = there;
    if (there) {
        fault->file_inode = now.st_ino;
        fault->file_time = now.st_mtim;
        FILE *file = fopen(fault->file, "re");
        if (file == NULL) return; /* deleted meanwhile; the next check notices */
        size_t bytes = fread(text, 1, sizeof text - 1, file);
        text[bytes] = 0;
        (void)fclose(file);
    }
    if (rules_parse(fault, text, &fault->rules, line, sizeof line) == 0)
        (void)snprintf(line, sizeof line, "fault rules: read again from %.400s", fault->file);
    fault->report(fault->report_context, line);
}

static void file_tick(uv_timer_t *timer)
{
    file_look(timer->data);
}

/* --- delayed messages --- */

static void fault_tick(uv_timer_t *timer);

static void fault_timer_arm(struct fault *fault, uint64_t due)
{
    uint64_t now = uv_hrtime();
    uint64_t ms = due > now ? (due - now) / 1000000 + 1 : RETRY_MS;
    if (uv_is_active((uv_handle_t *)&fault->timer) && uv_timer_get_due_in(&fault->timer) <= ms) return;
    (void)uv_timer_start(&fault->timer, fault_tick, ms, 0);
}

/* Copy a message into its delay line. parts: the fragments of the body, in order. Allocates. */
static void delay_line_hold(struct fault *fault, unsigned peer, enum direction direction, struct held head,
                            const struct iovec *parts, size_t part_count)
{
    struct delay_line *delay_line = &fault->delay_lines[peer][direction];
    head.bytes = 0;
    for (size_t i = 0; i < part_count; i++) head.bytes += parts[i].iov_len;
    struct held *held = NULL;
    if (delay_line->held_bytes + head.bytes <= FAULT_HELD_BYTES_MAX) held = malloc(sizeof *held + head.bytes);
    if (held == NULL) {
        fault->lost[peer]++;
        return;
    }
    *held = head;
    held->next = NULL;
    held->due_ns = uv_hrtime() + fault->rules.behaviour[peer][direction].delay_ns;
    /* Keep the order: the delay may have become shorter since the previous message. */
    if (delay_line->last != NULL && held->due_ns < delay_line->last->due_ns) held->due_ns = delay_line->last->due_ns;
    size_t at = 0;
    for (size_t i = 0; i < part_count; i++) {
        if (parts[i].iov_len > 0) memcpy(held->body + at, parts[i].iov_base, parts[i].iov_len);
        at += parts[i].iov_len;
    }
    if (delay_line->last != NULL)
        delay_line->last->next = held;
    else
        delay_line->first = held;
    delay_line->last = held;
    delay_line->held_bytes += held->bytes;
    fault_timer_arm(fault, held->due_ns);
}

static void delay_line_pop(struct delay_line *delay_line)
{
    struct held *held = delay_line->first;
    lk_assert(held != NULL);
    delay_line->first = held->next;
    if (delay_line->first == NULL) delay_line->last = NULL;
    delay_line->held_bytes -= held->bytes;
    free(held);
}

enum fate { FATE_LOST, FATE_PASSES, FATE_HELD, FATE_HELD_TWICE };

/* Decide what happens to a message. Only Raft messages are repeated, because a TCP connection never repeats a
 * forwarded command. A hang-up is not sent over a network: it keeps its place after earlier messages, and only a
 * partition loses it. */
static enum fate throw_dice(struct fault *fault, unsigned peer, enum direction direction, uint8_t type)
{
    const struct behaviour *b = &fault->rules.behaviour[peer][direction];
    if (b->partitioned ||
        (type != MESSAGE_HANGUP && b->loss > 0 && random_chance(&fault->random, b->loss, PARTS_A_WHOLE))) {
        fault->lost[peer]++;
        return FATE_LOST;
    }
    if (type == MESSAGE_RAFT && b->duplicate > 0 && random_chance(&fault->random, b->duplicate, PARTS_A_WHOLE))
        return FATE_HELD_TWICE;
    return b->delay_ns > 0 || fault->delay_lines[peer][direction].first != NULL ? FATE_HELD : FATE_PASSES;
}

/* Send the delayed messages to this peer that are due. If the inner queue is full, the next tick tries again. */
static bool delay_line_send_due(struct fault *fault, unsigned peer)
{
    struct delay_line *delay_line = &fault->delay_lines[peer][DIRECTION_OUT];
    bool sent = false;
    while (delay_line->first != NULL && delay_line->first->due_ns <= uv_hrtime()) {
        const struct held *held = delay_line->first;
        const struct transport_send send = {
            .peer = peer, .type = held->type, .raft = &held->message, .body = held->body, .body_bytes = held->bytes};
        if (fault->inner->ops->send(fault->inner, &send) == LOCKSTEP_EFULL) break;
        delay_line_pop(delay_line);
        sent = true;
    }
    return sent;
}

static void fault_tick(uv_timer_t *timer)
{
    struct fault *fault = timer->data;
    bool sent = false, received = false;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        const struct held *in = fault->delay_lines[i][DIRECTION_IN].first;
        if (delay_line_send_due(fault, i)) sent = true;
        if (in != NULL && in->due_ns <= uv_hrtime()) received = true;
    }
    if (sent) fault->inner->ops->flush(fault->inner);
    if (received) fault->owner.wake(fault->owner.context);
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        for (unsigned d = 0; d < DIRECTIONS; d++)
            if (fault->delay_lines[i][d].first != NULL) fault_timer_arm(fault, fault->delay_lines[i][d].first->due_ns);
}

/* --- transport_ops --- */

static struct fault *fault_of(struct transport *t)
{
    return (struct fault *)t; /* base is the first member */
}

static int fault_send(struct transport *t, const struct transport_send *send)
{
    struct fault *fault = fault_of(t);
    enum fate fate = throw_dice(fault, send->peer, DIRECTION_OUT, send->type);
    if (fate == FATE_LOST) return 0;
    if (fate == FATE_PASSES) return fault->inner->ops->send(fault->inner, send);

    struct held head = {.type = send->type};
    if (send->raft != NULL) head.message = *send->raft;
    const uint8_t *ring_bytes = NULL;
    if (send->ring_bytes > 0) ring_bytes = ring_at(fault->owner.ring(fault->owner.context), send->ring_from);
    /* iovec has no const, but the memory is only read */
    static struct iovec parts[3 + STORAGE_RANGE_ENTRIES_MAX];
    unsigned count = 0;
    parts[count++] = (struct iovec){(void *)(uintptr_t)send->body, send->body_bytes};
    parts[count++] = (struct iovec){(void *)(uintptr_t)send->more, send->more_bytes};
    parts[count++] = (struct iovec){(void *)(uintptr_t)ring_bytes, send->ring_bytes};
    for (size_t done = 0, i = 0; done < send->entries_bytes; done += send->entries[i++].iov_len)
        parts[count++] = send->entries[i];
    for (unsigned i = fate == FATE_HELD_TWICE ? 0 : 1; i < 2; i++)
        delay_line_hold(fault, send->peer, DIRECTION_OUT, head, parts, count);
    return 0;
}

static uint64_t fault_queued_bytes(struct transport *t, unsigned peer)
{
    return fault_of(t)->inner->ops->queued_bytes(fault_of(t)->inner, peer);
}

static bool fault_entries_idle(struct transport *t, unsigned peer)
{
    return fault_of(t)->inner->ops->entries_idle(fault_of(t)->inner, peer);
}

/* Get a received message that is due. The peers take turns. */
static bool next_held(struct fault *fault, struct transport_message *ret)
{
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        unsigned peer = (fault->cursor + i) % RAFT_MEMBERS_MAX;
        struct held *held = fault->delay_lines[peer][DIRECTION_IN].first;
        if (held == NULL || held->due_ns > uv_hrtime()) continue;
        *ret = (struct transport_message){.peer = peer,
                                          .member_id = held->member_id,
                                          .type = held->type,
                                          .raft = held->message,
                                          .body = held->body,
                                          .body_bytes = held->bytes};
        fault->given = held;
        fault->given_peer = peer;
        fault->cursor = peer + 1;
        return true;
    }
    return false;
}

static bool fault_next(struct transport *t, struct transport_message *ret)
{
    struct fault *fault = fault_of(t);
    fault->given = NULL;
    if (next_held(fault, ret)) return true;
    while (fault->inner->ops->next(fault->inner, ret)) {
        enum fate fate = throw_dice(fault, ret->peer, DIRECTION_IN, ret->type);
        if (fate == FATE_PASSES) return true;
        const struct held head = {.type = ret->type, .member_id = ret->member_id, .message = ret->raft};
        const struct iovec body = {(void *)(uintptr_t)ret->body, ret->body_bytes};
        /* A partial message is dropped, because the complete message follows. */
        if (fate != FATE_LOST && !ret->partial)
            for (unsigned i = fate == FATE_HELD_TWICE ? 0 : 1; i < 2; i++)
                delay_line_hold(fault, ret->peer, DIRECTION_IN, head, &body, 1);
        fault->inner->ops->consume(fault->inner);
    }
    return next_held(fault, ret); /* a repeated message may be due at once */
}

static void fault_consume(struct transport *t)
{
    struct fault *fault = fault_of(t);
    if (fault->given == NULL) {
        fault->inner->ops->consume(fault->inner);
        return;
    }
    lk_assert(fault->delay_lines[fault->given_peer][DIRECTION_IN].first == fault->given);
    delay_line_pop(&fault->delay_lines[fault->given_peer][DIRECTION_IN]);
    fault->given = NULL;
}

static void fault_flush(struct transport *t)
{
    fault_of(t)->inner->ops->flush(fault_of(t)->inner);
}

/* The rules name peers, so the file is read again when a number gets another peer. */
static int fault_peer_set(struct transport *t, unsigned peer, const char *name, const char *address)
{
    struct fault *fault = fault_of(t);
    int rc = fault->inner->ops->peer_set(fault->inner, peer, name, address);
    if (rc != 0 || strcmp(fault->peers[peer], name) == 0) return rc;
    for (unsigned d = 0; d < DIRECTIONS; d++)
        while (fault->delay_lines[peer][d].first != NULL) delay_line_pop(&fault->delay_lines[peer][d]);
    (void)snprintf(fault->peers[peer], sizeof fault->peers[peer], "%s", name);
    memset(fault->rules.behaviour[peer], 0, sizeof fault->rules.behaviour[peer]);
    fault->file_seen = false;
    if (fault->file != NULL) file_look(fault);
    return 0;
}

static void fault_handshake_set(struct transport *t, const struct transport_handshake *handshake)
{
    fault_of(t)->inner->ops->handshake_set(fault_of(t)->inner, handshake);
}

static void fault_peer_status(struct transport *t, unsigned peer, struct transport_peer_status *ret)
{
    fault_of(t)->inner->ops->peer_status(fault_of(t)->inner, peer, ret);
    ret->messages_dropped += fault_of(t)->lost[peer];
}

static uint64_t fault_frames_refused(struct transport *t)
{
    return fault_of(t)->inner->ops->frames_refused(fault_of(t)->inner);
}

static void fault_handle_closed(uv_handle_t *handle)
{
    struct fault *fault = handle->data;
    if (--fault->handles > 0) return;
    free(fault->file);
    free(fault);
}

static void fault_close(struct transport *t)
{
    struct fault *fault = fault_of(t);
    fault->inner->ops->close(fault->inner);
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        for (unsigned d = 0; d < DIRECTIONS; d++)
            while (fault->delay_lines[i][d].first != NULL) delay_line_pop(&fault->delay_lines[i][d]);
    uv_close((uv_handle_t *)&fault->timer, fault_handle_closed);
    uv_close((uv_handle_t *)&fault->file_timer, fault_handle_closed);
}

static const struct transport_ops fault_ops = {
    .send = fault_send,
    .queued_bytes = fault_queued_bytes,
    .entries_idle = fault_entries_idle,
    .next = fault_next,
    .consume = fault_consume,
    .flush = fault_flush,
    .peer_set = fault_peer_set,
    .handshake_set = fault_handshake_set,
    .peer_status = fault_peer_status,
    .frames_refused = fault_frames_refused,
    .close = fault_close,
};

int fault_open(const struct fault_options *options, struct transport **ret, char *why, size_t why_capacity)
{
    lk_assert(options->peer_count <= RAFT_MEMBERS_MAX);
    int rc = LOCKSTEP_ENOMEM;
    struct fault *fault = calloc(1, sizeof *fault);
    if (fault == NULL) goto fail;
    fault->base.ops = &fault_ops;
    fault->inner = options->inner;
    fault->owner = options->owner;
    fault->report_context = options->report_context;
    fault->report = options->report;
    random_seed(&fault->random, options->seed);
    for (unsigned i = 0; i < options->peer_count; i++)
        (void)snprintf(fault->peers[i], sizeof fault->peers[i], "%s", options->peers[i]);
    if (options->rules[0] == '@') {
        fault->file = strdup(options->rules + 1);
        if (fault->file == NULL) goto fail;
    } else {
        rc = rules_parse(fault, options->rules, &fault->rules, why, why_capacity);
        if (rc != 0) goto fail_said;
    }
    /* These two calls never fail. */
    (void)uv_timer_init(options->loop, &fault->timer);
    (void)uv_timer_init(options->loop, &fault->file_timer);
    fault->timer.data = fault->file_timer.data = fault;
    fault->handles = 2;
    if (fault->file != NULL) {
        file_look(fault);
        (void)uv_timer_start(&fault->file_timer, file_tick, FILE_POLL_MS, FILE_POLL_MS);
    }
    *ret = &fault->base;
    return 0;
fail:
    (void)snprintf(why, why_capacity, "fault rules: out of memory");
fail_said:
    if (fault != NULL) free(fault->file);
    free(fault);
    return rc;
}
