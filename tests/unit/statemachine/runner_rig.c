/* SPDX-License-Identifier: Apache-2.0 */
/* runner_rig.c - see runner_rig.h. */
#include "tests/unit/statemachine/runner_rig.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/configuration.h"
#include "storage/log.h"

/* --- the log --- */

struct storage_reader {
    struct storage *storage;
    bool reading;
};

struct ring *storage_ring(struct storage *storage)
{
    return storage->ring;
}

int storage_reader_open(struct storage *storage, struct storage_reader **ret)
{
    struct storage_reader *reader = calloc(1, sizeof *reader);
    lk_assert(reader != NULL);
    reader->storage = storage;
    storage->readers++;
    *ret = reader;
    return 0;
}

void storage_reader_close(struct storage_reader *reader)
{
    if (reader == NULL) return;
    lk_assert(!reader->reading);
    reader->storage->readers--;
    free(reader);
}

int storage_read(struct storage_reader *reader, raft_index index, const uint8_t **ret_block,
                 struct block_header *ret_header)
{
    struct storage *storage = reader->storage;
    if (index == storage->fail_index) return storage->fail_error;
    if (index > atomic_load(&storage->stored)) return LOCKSTEP_ENOTFOUND;
    const uint8_t *block = storage->blocks[index];
    int rc = block_header_read(block, BLOCK_BYTES_MAX, ret_header);
    if (rc != 0) return rc;
    reader->reading = true;
    *ret_block = block;
    return block_body_check(block, ret_header);
}

void storage_read_end(struct storage_reader *reader)
{
    reader->reading = false;
}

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
    memset(longest, 'b', sizeof longest);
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
            .entity = command->entity,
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
        case 'q': return 0;
        case 'a':
            while (batch->next(batch) != NULL) continue;
            say(replies, LOCKSTEP_OK, 0, "late", 4);
            return 0;
        case 'h':
            sem_post(&probe_hangs);
            sem_wait(&probe_goes_on);
            say(replies, LOCKSTEP_OK, 0, NULL, 0);
            break;
        default: lk_unreachable();
        }
    }
    if (probe.at_end != NULL) probe.at_end();
    return 0;
}

static int probe_query(void *machine, uint64_t entity, const uint8_t *query, size_t query_bytes,
                       struct lockstep_replies *replies)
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
        int count = snprintf(text, sizeof text, "entity %llu", (unsigned long long)entity);
        say(replies, LOCKSTEP_REJECT, 7, text, (size_t)count);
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

static void wake_loop(void *context)
{
    struct runner_rig *rig = context;
    rig->loop_wakes++;
}

static void wake_machine(void *context)
{
    struct runner_rig *rig = context;
    rig->machine_wakes++;
    sem_post(&rig->machine_bell);
}

static void log_line(void *context, const char *line)
{
    struct runner_rig *rig = context;
    size_t used = strlen(rig->log);
    snprintf(rig->log + used, sizeof rig->log - used, "%s\n", line);
}

void rig_open(struct runner_rig *rig, uint64_t ring_bytes)
{
    memset(rig, 0, sizeof *rig);
    struct ring_options ring_options = {.bytes = ring_bytes, .block_bytes_max = (uint32_t)(ring_bytes / 4)};
    int rc = ring_open(&ring_options, &rig->storage.ring);
    lk_assert(rc == 0);
    rig->last = (struct block_base){.next_position = 1};
    sem_init(&probe_hangs, 0, 0);
    sem_init(&probe_goes_on, 0, 0);
    sem_init(&rig->machine_bell, 0, 0);
    rig->plugin = (struct plugin){
        .machine =
            {
                .size = sizeof rig->plugin.machine,
                .abi = LOCKSTEP_MACHINE_ABI,
                .name = "probe",
                .version = "1",
                .open = probe_open,
                .close = probe_close,
                .apply = probe_apply,
                .query = probe_query,
                .hash = probe_hash,
            },
        .name = "probe",
        .version = "1",
    };
    rig->options = (struct runner_options){
        .plugin = &rig->plugin,
        .storage = &rig->storage,
        .start_index = 1,
        .replies_bytes = RUNNER_REPLIES_BYTES_MIN,
        .queries_bytes = 4096,
        .batch_bytes_max = 1 << 20,
        .sessions = {.window = 8, .sessions_max = 16, .replies_bytes = 1 << 16, .expiry_ns = 100000},
        .wake_loop = wake_loop,
        .wake_machine = wake_machine,
        .log = log_line,
        .context = rig,
    };
}

void rig_start(struct runner_rig *rig)
{
    int rc = runner_open(&rig->options, &rig->runner);
    lk_assert(rc == 0);
}

void rig_close(struct runner_rig *rig)
{
    runner_close(rig->runner);
    lk_assert(rig->storage.readers == 0);
    ring_close(rig->storage.ring);
    for (raft_index i = 1; i < RIG_BLOCKS_MAX; i++)
        if (rig->storage.blocks[i] != NULL) free(rig->storage.blocks[i] - 1);
    sem_destroy(&rig->machine_bell);
}

bool block_try_begin(struct runner_rig *rig, uint32_t bytes)
{
    if (ring_claim(rig->storage.ring, bytes, &rig->claim) != 0) return false;
    rig->claim_bytes = bytes;
    rig->open = (struct block_header){
        .bytes = BLOCK_HEADER_BYTES,
        .type = BLOCK_COMMANDS,
        .index = rig->last.index + 1,
        .term = 3,
        .time_ns = 1000 * (rig->last.index + 1),
        .first_position = rig->last.next_position,
        .previous_crc = rig->last.crc,
    };
    return true;
}

void block_begin(struct runner_rig *rig)
{
    bool claimed = block_try_begin(rig, 4096);
    lk_assert(claimed);
}

void block_add_bytes(struct runner_rig *rig, const void *payload, uint32_t bytes)
{
    struct command_header command = {
        .bytes = bytes, .kind = rig->kind, .session = rig->session, .seq = rig->seq, .entity = rig->entity};
    lk_assert(rig->open.bytes + command_bytes(bytes) <= rig->claim_bytes);
    rig->open.bytes += (uint32_t)command_write(rig->claim + rig->open.bytes, &command, payload);
    rig->open.count++;
}

void block_add(struct runner_rig *rig, const char *text)
{
    block_add_bytes(rig, text, (uint32_t)strlen(text));
}

raft_index block_end(struct runner_rig *rig, uint16_t type)
{
    rig->open.type = type;
    block_seal(rig->claim, &rig->open);
    ring_publish(rig->storage.ring, &rig->open);
    rig->last = block_base_after(&rig->open);
    return rig->open.index;
}

raft_index block_of(struct runner_rig *rig, const char *const *commands)
{
    block_begin(rig);
    for (; *commands != NULL; commands++) block_add(rig, *commands);
    return block_end(rig, BLOCK_COMMANDS);
}

raft_index block_empty(struct runner_rig *rig, uint16_t type)
{
    block_begin(rig);
    return block_end(rig, type);
}

raft_index block_configuration(struct runner_rig *rig, uint64_t cluster_id)
{
    struct configuration c = {.level = DURABILITY_LEVEL_FSYNC, .cluster_id = cluster_id, .member_count = 1};
    c.life = cluster_id != 0;
    c.members[0] = (struct configuration_member){
        .id = 1, .role = CONFIGURATION_VOTER, .name = "n1", .client = "h:1", .peer = "h:2"};
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    uint32_t count = configuration_write(&c, bytes);
    block_begin(rig);
    memcpy(rig->claim + rig->open.bytes, bytes, count);
    rig->open.bytes += count;
    return block_end(rig, BLOCK_CONFIGURATION);
}

void rig_store(struct runner_rig *rig, raft_index index)
{
    struct storage *storage = &rig->storage;
    ring_commit(storage->ring, index);
    for (raft_index i = atomic_load(&storage->stored) + 1; i <= index; i++) {
        struct ring_slot slot;
        int rc = ring_find(storage->ring, i, &slot);
        lk_assert(rc == 0);
        lk_assert(i < RIG_BLOCKS_MAX);
        uint8_t *copy = malloc(slot.bytes + 1);
        lk_assert(copy != NULL);
        storage->blocks[i] = copy + 1;
        memcpy(copy + 1, ring_at(storage->ring, slot.pos), slot.bytes);
        atomic_store(&storage->stored, i);
    }
    ring_release(storage->ring, index);
}

void rig_flush_ring(struct runner_rig *rig)
{
    struct ring_status status;
    struct ring_slot slot;
    ring_status_read(rig->storage.ring, &status);
    (void)ring_room(rig->storage.ring, status.bytes);
    lk_assert(ring_find(rig->storage.ring, 1, &slot) == LOCKSTEP_ENOTFOUND);
}

void rig_fill_ring(struct runner_rig *rig)
{
    static uint8_t payload[100000];
    struct ring_status status;
    ring_status_read(rig->storage.ring, &status);
    for (uint64_t bytes = 0; bytes < 2 * status.bytes; bytes += sizeof payload) {
        bool claimed = block_try_begin(rig, sizeof payload + 200);
        lk_assert(claimed);
        block_add_bytes(rig, payload, sizeof payload);
        rig_store(rig, block_end(rig, BLOCK_COMMANDS));
    }
}

void rig_commit(struct runner_rig *rig)
{
    ring_commit(rig->storage.ring, rig->last.index);
    runner_commit(rig->runner, rig->last.index);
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
    runner_status_read(rig->runner, &status);
    return status;
}
