/* SPDX-License-Identifier: Apache-2.0 */
/* runner_rig.c - see runner_rig.h. */
#include "tests/unit/statemachine/runner_rig.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/assert.h"
#include "storage/configuration.h"

/* --- the machine --- */

static struct probe probe;
static sem_t probe_hangs, probe_goes_on;
static char longest[LOCKSTEP_REPLY_BYTES_MAX + 1];

struct probe *rig_probe(void)
{
    return &probe;
}

void probe_release(void)
{
    sem_post(&probe_goes_on);
}

void probe_await_hanging(void)
{
    sem_wait(&probe_hangs);
}

static int probe_open(const struct lockstep_host *host, void **ret_machine)
{
    memset(&probe, 0, sizeof probe);
    if (longest[0] == 0) memset(longest, 'b', sizeof longest);
    probe.host = host;
    *ret_machine = &probe;
    return 0;
}

static void probe_close(void *machine)
{
    lk_assert(machine == &probe);
}

static void say(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code, const char *text,
                size_t bytes)
{
    replies->answer(replies, outcome, code, text, bytes);
}

static void probe_take(const struct lockstep_command *command)
{
    if (probe.applied < PROBE_SEEN_MAX)
        probe.seen[probe.applied] = (struct probe_seen){
            .index = command->index,
            .position = command->position,
            .term = command->term,
            .time_ns = command->time_ns,
            .session = command->session,
            .seq = command->seq,
            .payload = command->payload,
            .payload_bytes = command->payload_bytes,
        };
    probe.applied++;
    for (size_t i = 0; i < command->payload_bytes; i++)
        probe.hash.low = (probe.hash.low ^ command->payload[i]) * UINT64_C(0x100000001b3);
    probe.hash.high += command->position;
}

static int probe_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    lk_assert(machine == &probe);
    lk_assert(batch->size == sizeof *batch);
    lk_assert(replies->size == sizeof *replies);
    probe.batches++;
    if (probe.fails_at_once) return -1;
    const struct lockstep_command *command;
    int rc = 0;
    while ((command = batch->next(batch)) != NULL) {
        lk_assert(command->size == sizeof *command);
        probe_take(command);
        char text[64] = "";
        memcpy(text, command->payload, command->payload_bytes < 63 ? command->payload_bytes : 63);
        const char *rest = (const char *)command->payload + 1;
        size_t bytes = command->payload_bytes - 1;
        switch (command->payload_bytes > 0 ? command->payload[0] : 'n') {
        case 'e': say(replies, LOCKSTEP_OK, 0, rest, bytes); break;
        case 'r': say(replies, LOCKSTEP_REJECT, 7, rest, bytes); break;
        case 'n': break;
        case 'b': say(replies, LOCKSTEP_OK, 0, longest, strtoul(text + 1, NULL, 10)); break;
        case 'F': say(replies, LOCKSTEP_FATAL, 42, "out of memory", 13); break;
        case 'P': say(replies, LOCKSTEP_POISON, 0, NULL, 0); break;
        case 'U': say(replies, (enum lockstep_outcome)99, 0, NULL, 0); break;
        case 'E': return -3;
        case '2':
            say(replies, LOCKSTEP_OK, 0, "1", 1);
            say(replies, LOCKSTEP_OK, 0, "2", 1);
            break;
        case 'c': say(replies, LOCKSTEP_OK, 1, NULL, 0); break;
        case '0': say(replies, LOCKSTEP_REJECT, 0, NULL, 0); break;
        case 'L': say(replies, LOCKSTEP_OK, 0, longest, LOCKSTEP_REPLY_BYTES_MAX + 1); break;
        case 'N': say(replies, LOCKSTEP_OK, 0, NULL, 5); break;
        case 'v': replies->event(replies, longest, strtoul(text + 1, NULL, 10), NULL, 0); break;
        case 'V': replies->event(replies, "name", 4, NULL, strtoul(text + 1, NULL, 10)); break;
        case 'l': rc = -1; break;
        case 'q': return 0;
        case 'a':
            while (batch->next(batch) != NULL) continue;
            say(replies, LOCKSTEP_OK, 0, "late", 4);
            return 0;
        case 'h':
            say(replies, LOCKSTEP_OK, 0, NULL, 0);
            sem_post(&probe_hangs);
            sem_wait(&probe_goes_on);
            break;
        default: lk_unreachable();
        }
    }
    if (probe.at_end != NULL) probe.at_end();
    return rc;
}

static int probe_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    char text[32] = "";
    lk_assert(machine == &probe);
    memcpy(text, query, query_bytes < 31 ? query_bytes : 31);
    if (strcmp(text, "count") == 0) {
        int count = snprintf(text, sizeof text, "%llu", (unsigned long long)probe.applied);
        say(replies, LOCKSTEP_OK, 0, text, (size_t)count);
    } else if (strncmp(text, "echo:", 5) == 0) {
        say(replies, LOCKSTEP_OK, 0, (const char *)query + 5, query_bytes - 5);
    } else if (text[0] == 'r') {
        say(replies, LOCKSTEP_REJECT, 7, "refused", 7);
    } else if (text[0] == 'E') {
        say(replies, LOCKSTEP_OK, 0, "ignored", 7);
        return -1;
    } else if (text[0] == '2') {
        say(replies, LOCKSTEP_OK, 0, "1", 1);
        say(replies, LOCKSTEP_OK, 0, "2", 1);
    } else if (text[0] == 'F') {
        say(replies, LOCKSTEP_FATAL, 0, NULL, 0);
    } else if (text[0] == 'L') {
        say(replies, LOCKSTEP_OK, 0, longest, LOCKSTEP_REPLY_BYTES_MAX + 1);
    } else if (text[0] == 'b') {
        say(replies, LOCKSTEP_OK, 0, longest, LOCKSTEP_REPLY_BYTES_MAX);
    } else {
        lk_assert(text[0] == 'n');
    }
    return 0;
}

static struct lockstep_hash probe_hash(void *machine)
{
    lk_assert(machine == &probe);
    return probe.hash;
}

/* --- the rig --- */

static void rig_wake_node(void *context)
{
    struct runner_rig *rig = context;
    rig->node_wakes++;
    sem_post(&rig->node_doorbell);
}

void rig_wake(void *context, enum runner_thread thread)
{
    struct runner_rig *rig = context;
    rig->wakes[thread]++;
    sem_post(&rig->doorbells[thread]);
}

static void rig_wait(void *context, enum runner_thread thread)
{
    struct runner_rig *rig = context;
    lk_assert(rig->has_threads);
    rig->waits[thread]++;
    sem_wait(&rig->doorbells[thread]);
}

void rig_open(struct runner_rig *rig)
{
    memset(rig, 0, sizeof *rig);
    rig->last = (struct entry_base){.next_position = 1};
    sem_init(&probe_hangs, 0, 0);
    sem_init(&probe_goes_on, 0, 0);
    sem_init(&rig->node_doorbell, 0, 0);
    for (unsigned i = 0; i < RUNNER_THREADS; i++) sem_init(&rig->doorbells[i], 0, 0);
    rig->machine = (struct lockstep_machine){
        .size = sizeof rig->machine,
        .abi = LOCKSTEP_MACHINE_ABI,
        .name = "probe",
        .version = "1",
        .open = probe_open,
        .close = probe_close,
        .apply = probe_apply,
        .query = probe_query,
        .hash = probe_hash,
    };
    rig->setup = (struct runner_setup){
        .format_level = FORMAT_LEVEL,
        .constants.first_quota_bytes = LOCKSTEP_QUOTA_BYTES_DEFAULT,
        .replies_bytes = RUNNER_REPLIES_BYTES_MIN,
        .queries_bytes = 4096,
        .sessions = {.window = 8, .sessions_max = 16, .replies_bytes = 1 << 16, .expiry_ns = 100000, .keys_max = 16},
    };
}

static void rig_stop(struct runner_rig *rig)
{
    runner_close(rig->runner);
    rig->runner = NULL;
    if (rig->channel.board != NULL) munmap(rig->channel.board, channel_bytes(&rig->channel.board->setup));
}

static uint64_t rig_now_ns(void *context)
{
    struct runner_rig *rig = context;
    return rig->now_ns += rig->look_ns;
}

static uint64_t rig_coarse_ms(void *context)
{
    const struct runner_rig *rig = context;
    return rig->now_ns / 1000000;
}

int rig_prepare(struct runner_rig *rig)
{
    const struct runner_env env = {.context = rig,
                                   .rests = rig->rests,
                                   .wake_node = rig_wake_node,
                                   .wake = rig_wake,
                                   .wait = rig_wait,
                                   .log_at = rig->log_at,
                                   .snapshotting = rig->snapshotting,
                                   .disk = disk_posix(),
                                   .state_directory = rig->state_directory,
                                   .disk_read_bytes = rig->disk_read_bytes,
                                   .exit = rig->exit,
                                   .readers = rig->readers,
                                   .coarse_ms = rig->look_ns != 0 ? rig_coarse_ms : NULL,
                                   .now_ns = rig->look_ns != 0 ? rig_now_ns : NULL};
    rig_stop(rig);
    void *memory = mmap(NULL, channel_bytes(&rig->setup), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    lk_assert(memory != MAP_FAILED);
    channel_prepare(memory, &rig->setup);
    rig->channel = channel_at(memory, &rig->setup);
    rig->given = 0;
    return runner_open(memory, &rig->machine, &env, &rig->runner);
}

void rig_start(struct runner_rig *rig)
{
    int rc = rig_prepare(rig);
    lk_assert(rc == 0);
    rig_run(rig);
    rig->node_wakes = 0;
}

void rig_close(struct runner_rig *rig)
{
    rig_stop(rig);
    for (raft_index i = 1; i <= rig->last.index; i++) free(rig->entries[i]);
    sem_destroy(&rig->node_doorbell);
    for (unsigned i = 0; i < RUNNER_THREADS; i++) sem_destroy(&rig->doorbells[i]);
}

/* --- the log --- */

static uint8_t open_entry[ENTRY_BYTES_MAX];

void entry_begin(struct runner_rig *rig)
{
    rig->open = (struct entry_header){
        .bytes = ENTRY_HEADER_BYTES,
        .type = ENTRY_COMMANDS,
        .index = rig->last.index + 1,
        .term = 3,
        .time_ns = 1000 * (rig->last.index + 1),
        .first_position = rig->last.next_position,
        .previous_crc = rig->last.crc,
    };
}

void entry_add_bytes(struct runner_rig *rig, const void *payload, uint32_t bytes)
{
    struct command_header command = {.bytes = bytes, .kind = rig->kind, .session = rig->session, .seq = rig->seq};
    if (rig->shared_key.session != 0) {
        command.shared_key_bytes = COMMAND_SHARED_KEY_BYTES;
        rig->open.version = ENTRY_VERSION_WITH_SHARED_KEYS;
    }

    uint8_t *at = open_entry + rig->open.bytes;
    lk_assert(rig->open.bytes + command_bytes(command_content_bytes(&command)) <= sizeof open_entry);
    rig->open.bytes += (uint32_t)command_write(at, &command, payload, "");
    command_write_shared_key(at, &command, &rig->shared_key);
    rig->open.count++;
}

void entry_add(struct runner_rig *rig, const char *text)
{
    entry_add_bytes(rig, text, (uint32_t)strlen(text));
}

raft_index entry_end(struct runner_rig *rig, uint8_t type)
{
    rig->open.type = type;
    entry_seal(open_entry, &rig->open);
    uint8_t *copy = malloc(rig->open.bytes);
    lk_assert(copy != NULL);
    lk_assert(rig->open.index < RIG_ENTRIES_MAX);
    rig->entries[rig->open.index] = memcpy(copy, open_entry, rig->open.bytes);
    rig->last = entry_base_after(&rig->open);
    return rig->open.index;
}

raft_index entry_of(struct runner_rig *rig, const char *const *commands)
{
    entry_begin(rig);
    for (; *commands != NULL; commands++) entry_add(rig, *commands);
    return entry_end(rig, ENTRY_COMMANDS);
}

raft_index entry_empty(struct runner_rig *rig, uint8_t type)
{
    entry_begin(rig);
    return entry_end(rig, type);
}

raft_index entry_configuration(struct runner_rig *rig, uint64_t cluster_id)
{
    struct configuration c = {.level = DURABILITY_LEVEL_FSYNC, .cluster_id = cluster_id, .member_count = 1};
    c.incarnation = cluster_id != 0;
    c.machine = rig->record;
    c.format_level = rig->format_level;
    c.members[0] = (struct configuration_member){
        .id = 1, .role = CONFIGURATION_VOTER, .name = "n1", .client = "h:1", .peer = "h:2"};
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    uint32_t count = configuration_write(&c, bytes);
    entry_begin(rig);
    memcpy(open_entry + rig->open.bytes, bytes, count);
    rig->open.bytes += count;
    return entry_end(rig, ENTRY_CONFIGURATION);
}

/* --- the node's end of the channel --- */

const struct machine_fault rig_fault = {CALL_APPLY, CAUSE_SIGNAL, 11};

void rig_skip(struct runner_rig *rig, log_position position, uint64_t session, uint64_t seq)
{
    rig->record.skipped[rig->record.skipped_count++] = (struct skipped_command){
        .position = position, .mark = {.session = session, .seq = seq}, .fault = rig_fault, .last = position};
}

bool rig_give(struct runner_rig *rig, raft_index index)
{
    for (; rig->given < index; rig->given++) {
        const uint8_t *entry = rig->entries[rig->given + 1];
        struct entry_header header;
        memcpy(&header, entry, sizeof header);
        if (!channel_put_entry(&rig->channel, entry, &header, rig->record.skipped, rig->record.skipped_count)) break;
    }
    rig_wake(rig, RUNNER_MACHINE);
    return rig->given >= index;
}

void rig_commit(struct runner_rig *rig)
{
    bool fits = rig_give(rig, rig->last.index);
    lk_assert(fits);
}

bool rig_ask(struct runner_rig *rig, struct query_record query, const char *text)
{
    size_t count = strlen(text);
    uint8_t *place = mailbox_claim(&rig->channel.queries, sizeof query + count);
    if (place == NULL) return false;
    memcpy(place, &query, sizeof query);
    memcpy(place + sizeof query, text, count);
    mailbox_publish(&rig->channel.queries, RECORD_QUERY, sizeof query + count);
    rig_wake(rig, RUNNER_MACHINE);
    return true;
}

bool rig_answer(struct runner_rig *rig, struct runner_answer *ret)
{
    if (mailbox_release(&rig->channel.answers)) rig_wake(rig, RUNNER_MACHINE);
    bool found = channel_peek_answer(&rig->channel, ret);
    lk_assert(!rig->channel.answers.broken);
    if (found) mailbox_pass(&rig->channel.answers);
    return found;
}

const char *rig_line(struct runner_rig *rig)
{
    static char line[2 * CHANNEL_TEXT_BYTES_MAX];
    struct mailbox_record record;
    if (!mailbox_peek(&rig->channel.lines, &record)) return "";
    snprintf(line, sizeof line, "%.*s", (int)record.count, (const char *)record.bytes);
    mailbox_pass(&rig->channel.lines);
    (void)mailbox_release(&rig->channel.lines);
    return line;
}

unsigned rig_run(struct runner_rig *rig)
{
    unsigned steps = 1;
    while (runner_work(rig->runner)) {
        steps++;
        lk_assert(steps < 100000);
    }
    return steps;
}

struct runner_status rig_status(struct runner_rig *rig)
{
    struct runner_status status;
    channel_status_read(&rig->channel, &status);
    return status;
}
