/* SPDX-License-Identifier: Apache-2.0 */
/* cluster_machine.c - the machine of cluster.h, with its versions and its faults. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "server/node/layers.h"
#include "statemachine/runner/internal.h"
#include "tests/support/cluster_internal.h"

void cluster_replica_free(struct replica *replica)
{
    if (replica == NULL) return;
    free(replica->numbers);
    free(replica);
}

static enum cluster_version version_with(const struct cluster *cluster, const struct version_id *id)
{
    for (enum cluster_version version = CLUSTER_V1; version < CLUSTER_VERSIONS; version++)
        if (version_same(&cluster->files[version].file.id, id)) return version;
    abort(); /* a file is loaded only if its content has the id */
}

/* The runner computes its checksums afterwards, so the snapshot has a correct form. */
static void machine_forge(const struct member *m)
{
    struct runner *runner = sim_process_runner();
    struct state_begin *begin = &runner->frozen_info.begin;
    struct runner_configuration *named = &runner->frozen_info.configuration;
    begin->base.term += m->fault.how == CLUSTER_FORGES_TERM;
    begin->base.index -= m->fault.how == CLUSTER_FORGES_EARLIER_INDEX;
    begin->base.index += m->fault.how == CLUSTER_FORGES_LATER_INDEX ? 1000000 : 0;
    begin->base_crc = channel_base_crc(&begin->base);
    if (m->fault.how != CLUSTER_FORGES_MEMBERS) return;
    struct configuration forged = node_configuration_latest(&m->host.node->replication)->configuration;
    forged.members[0].peer[0] = 'X';
    named->count = configuration_write(&forged, named->bytes);
    if (named->index == 0) named->index = 1;
}

/* Act out the member's fault, if this call has it. Returns the call's result. */
static int machine_misbehave(struct member *m, enum machine_call call)
{
    struct cluster_fault *fault = &m->fault;
    if (fault->call != call) return 0;
    struct channel_board *board = sim_process_self()->memory;
    if (fault->version != 0 && fault->version != version_with(m->cluster, &board->setup.file)) return 0;
    if (fault->spares_dry_runs && board->setup.is_dry_run) return 0;
    if (fault->spares_conversions && board->setup.converts) return 0;
    if (fault->times != 0 && --fault->times == 0) fault->call = CALL_NONE;
    switch (fault->how) {
    case CLUSTER_CRASHES: sim_process_crash();
    case CLUSTER_LOOPS: sim_process_hang();
    case CLUSTER_FAILS: return -1;
    case CLUSTER_DEVOURS: board->had_memory = true; return LOCKSTEP_ENOMEM;
    case CLUSTER_NO_MEMORY: return LOCKSTEP_ENOMEM;
    case CLUSTER_DEVOURS_UNTIL_KILLED: board->had_memory = true; __attribute__((fallthrough));
    case CLUSTER_IS_KILLED: sim_processes_kill(&m->host); sim_process_hang();
    case CLUSTER_FORGETS: return 1;
    case CLUSTER_SCRIBBLES: memset((uint8_t *)board + fault->offset, 0x5b, 8); break;
    case CLUSTER_LIES:
        if (fault->offset != 0) memcpy((uint8_t *)board + fault->offset, &fault->word, sizeof(uint32_t));
        board->fault = fault->claim;
        if (fault->claim.cause != CAUSE_NONE) board->flags |= RUNNER_FAILED;
        sim_process_hang();
    case CLUSTER_FORGES_MEMBERS:
    case CLUSTER_FORGES_TERM:
    case CLUSTER_FORGES_EARLIER_INDEX:
    case CLUSTER_FORGES_LATER_INDEX: machine_forge(m); break;
    }
    return 0;
}

static int machine_open(const struct lockstep_host *host, void **ret_machine)
{
    struct member *m = (struct member *)sim_host_working;
    if (machine_misbehave(m, CALL_OPEN) != 0) return -1;
    const struct channel_board *board = sim_process_self()->memory;
    enum cluster_version version = version_with(m->cluster, &board->setup.file);
    struct replica *replica = malloc(sizeof *replica);
    lk_assert(replica != NULL);
    *replica = (struct replica){.member = m,
                                .next = m->open,
                                .process = sim_process_self(),
                                .host = host,
                                .map = host->map,
                                .rules = version <= CLUSTER_V3 ? version : CLUSTER_V1};
    *ret_machine = m->open = replica;
    return 0;
}

void cluster_replica_follow(struct member *m)
{
    const struct child *child = m->open != NULL ? m->host.node->machine->child : NULL;
    for (struct replica *replica = m->open; child != NULL && replica != NULL; replica = replica->next) {
        if (replica->process != child->process) continue;
        if (m->replica != NULL && m->replica->closed) cluster_replica_free(m->replica);
        m->replica = replica;
    }
}

static void machine_close(void *machine)
{
    struct replica *replica = machine;
    struct member *m = replica->member;
    struct replica **link = &m->open;
    lk_assert(!m->hangs);
    while (*link != replica) link = &(*link)->next;
    *link = replica->next;
    replica->closed = true;
    if (replica != m->replica) cluster_replica_free(replica);
}

static void remember(struct replica *replica, uint32_t number)
{
    if (replica->count == replica->capacity) {
        replica->capacity = replica->capacity == 0 ? 1024 : 2 * replica->capacity;
        replica->numbers = realloc(replica->numbers, replica->capacity * sizeof *replica->numbers);
        lk_assert(replica->numbers != NULL);
    }
    replica->numbers[replica->count++] = number;
    replica->noise += (uint8_t)(number >> NOISE_SHIFT);
}

/* --- the pairs: the key is a position, and the value begins with the number at that position --- */

enum { PAIR_VALUE_WORDS = 32 };

static void pair_check(const struct replica *replica, log_position position)
{
    const struct lockstep_bytes value =
        replica->map->get(replica->map, 0, (struct lockstep_bytes){&position, sizeof position});
    lk_assert(value.at != NULL);
    lk_assert(memcmp(value.at, &replica->numbers[position - 1], sizeof *replica->numbers) == 0);
}

static void pairs_check(const struct replica *replica)
{
    const uint64_t count = MIN(replica->count, CLUSTER_PAIRS);
    for (uint64_t age = 0; age < count; age++) pair_check(replica, replica->count - age);
    lk_assert(replica->map->count(replica->map, 0, &(struct lockstep_range){0}) == count);
}

/* Remember the number at the next position. On the map, its pair takes the place of the oldest pair. */
static void advance(struct replica *replica, uint32_t number)
{
    struct lockstep_map *map = replica->map;
    remember(replica, number);
    if (map == NULL) return;

    if (replica->count > CLUSTER_PAIRS) {
        const log_position oldest = replica->count - CLUSTER_PAIRS;
        pair_check(replica, oldest);
        (void)map->remove(map, 0, (struct lockstep_bytes){&oldest, sizeof oldest});
    }

    const uint32_t value[PAIR_VALUE_WORDS] = {number};
    (void)map->put(map, 0, (struct lockstep_bytes){&replica->count, sizeof replica->count},
                   (struct lockstep_bytes){value, sizeof value});
    (void)map->commit(map);
}

struct cluster_timer *cluster_timer(struct cluster *cluster)
{
    return &cluster->timer;
}

static void timer_tick(struct cluster_timer *timer, const struct lockstep_command *tick)
{
    if (tick->position <= timer->last_tick.position) return;
    timer->ticks++;
    timer->last_tick = *tick;
    if (timer->is_stuck || tick->time_ns < timer->due_ns) return;
    timer->due_ns = timer->period_ns != 0 ? tick->time_ns + timer->period_ns : 0;
}

static uint64_t machine_due_ns(void *machine)
{
    uint64_t due_ns = ((struct replica *)machine)->member->cluster->timer.due_ns;
    return due_ns != 0 ? due_ns : UINT64_MAX;
}

static int machine_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct replica *replica = machine;
    struct member *m = replica->member;
    const struct lockstep_command *command;
    sim_host_block(&m->host, NODE_MACHINE, m->batch_ns);
    while ((command = batch->next(batch)) != NULL) {
        if (m->hang_wanted) {
            m->hang_wanted = false;
            m->hangs = true;
            sem_post(&m->hung_stopped);
            sem_wait(&m->hung_goes_on);
        }
        if (command->kind != LOCKSTEP_FROM_CLIENT) {
            if (machine_misbehave(m, CALL_APPLY) != 0) return -1;
            sim_process_spend(m->cluster->timer.tick_ns[m - m->cluster->members]);
            timer_tick(&m->cluster->timer, command);
            if (command->time_ns == command->resumed_ns) replica->time_ns = command->time_ns;
            continue;
        }
        sim_process_spend(m->cluster->options.command_ns);
        replies->event(replies, "rules", 5, &(uint8_t){(uint8_t)replica->rules}, 1);
        lk_assert(command->payload_bytes >= 8);
        uint64_t number;
        memcpy(&number, command->payload, sizeof number);
        const uint64_t meaning = number >> 32;
        number &= UINT32_MAX;
        int rc = meaning == CLUSTER_FAULTY ? machine_misbehave(m, CALL_APPLY) : 0;
        if (rc != 0) return rc;
        lk_assert(command->position > replica->count);
        while (replica->count + 1 < command->position) advance(replica, CLUSTER_NOTHING);
        static uint8_t draws;
        const uint32_t noise = meaning == CLUSTER_RANDOM && replica->rules == CLUSTER_V1 ? ++draws : 0;
        advance(replica, (uint32_t)number | noise << NOISE_SHIFT | (uint32_t)replica->rules << RULES_SHIFT);
        lk_assert(command->time_ns >= replica->time_ns); /* machine.h: log time falls only at a rewind's tick */
        replica->time_ns = command->time_ns;
        strcpy(replica->client, command->client);
        if (meaning == CLUSTER_CLOCK)
            *(m->cluster->clock_in_replies ? &number : &replica->hash_skew) += m->cluster->clock_number;
        if (meaning == CLUSTER_CLOCK) number += replica->reply_skew;
        bool refuses = meaning == CLUSTER_OVERDRAFT && replica->rules == CLUSTER_V1;
        replies->answer(replies, refuses ? LOCKSTEP_REJECT : LOCKSTEP_OK, refuses ? 4 : 0, &number, sizeof number);
        static uint8_t padding[128 << 10];
        replies->event(replies, "padding", 7, padding, m->cluster->options.event_padding_bytes);
    }
    return 0;
}

static int machine_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    static uint8_t reply[LOCKSTEP_REPLY_BYTES_MAX];
    const int meaning = query_bytes == 1 ? query[0] : 0;
    struct replica *replica = machine;
    if (replica->host->should_return(replica->host->context)) return -1;
    if (meaning == 'f' && machine_misbehave(replica->member, CALL_QUERY) != 0) return -1;
    strcpy(replica->client, replies->client);
    memcpy(reply, &replica->count, sizeof replica->count);
    replies->answer(replies, LOCKSTEP_OK, 0, reply,
                    meaning != 'f' && meaning != 'l' ? sizeof replica->count : sizeof reply);
    return 0;
}

static struct lockstep_hash machine_hash(void *machine)
{
    struct replica *replica = machine;
    (void)machine_misbehave(replica->member, CALL_HASH);
    struct lockstep_hash hash = {.low = replica->count * replica->rules + replica->hash_skew + replica->noise};
    if (replica->count > 0) hash.high = replica->numbers[replica->count - 1];
    return hash;
}

struct frozen_numbers {
    uint64_t count;
    uint32_t numbers[];
};

static int machine_snapshot_begin(void *machine, void **ret_snapshot)
{
    const struct replica *replica = machine;
    if (!replica->member->fault.in_writer && machine_misbehave(replica->member, CALL_SNAPSHOT) != 0) return -1;
    sim_host_block(&replica->member->host, NODE_SNAPSHOTS, replica->member->cluster->options.writer_delay_ns);
    struct frozen_numbers *frozen = malloc(sizeof *frozen + replica->count * sizeof frozen->numbers[0]);
    lk_assert(frozen != NULL);
    frozen->count = replica->count;
    if (replica->count > 0) memcpy(frozen->numbers, replica->numbers, replica->count * sizeof frozen->numbers[0]);
    *ret_snapshot = frozen;
    return 0;
}

static int padding_write(const struct replica *replica, struct lockstep_writer *writer)
{
    struct random random;
    random_seed(&random, 1);

    int rc = 0;
    for (size_t left = replica->member->cluster->options.snapshot_padding_bytes; rc == 0 && left > 0;) {
        uint64_t words[512];
        for (size_t i = 0; i < sizeof words / sizeof words[0]; i++) words[i] = random_below(&random, UINT64_MAX);
        size_t count = MIN(left, sizeof words);
        rc = writer->write(writer, words, count);
        left -= count;
    }
    return rc;
}

static int padding_skip(const struct replica *replica, struct lockstep_reader *reader)
{
    size_t count;
    for (size_t left = replica->member->cluster->options.snapshot_padding_bytes; left > 0; left -= count) {
        uint8_t bytes[4096];
        if (reader->read(reader, bytes, MIN(left, sizeof bytes), &count) != 0 || count == 0) return -1;
    }
    return 0;
}

static int machine_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    const struct replica *replica = machine;
    const struct frozen_numbers *frozen = snapshot;
    int rc = replica->member->fault.in_writer ? machine_misbehave(replica->member, CALL_SNAPSHOT) : 0;
    if (rc < 0) return rc;
    if (padding_write(replica, writer) != 0) return -1;
    if (replica->member->cluster->options.is_not_frozen)
        return writer->write(writer, replica->numbers, replica->count * sizeof replica->numbers[0]);
    return writer->write(writer, frozen->numbers, (frozen->count - (unsigned)rc) * sizeof frozen->numbers[0]);
}

static void machine_snapshot_end(void *machine, void *snapshot)
{
    (void)machine;
    free(snapshot);
}

static int machine_snapshot_spool(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    const struct replica *replica = machine;
    (void)snapshot;
    if (machine_misbehave(replica->member, CALL_SNAPSHOT) != 0) return -1;
    sim_process_spend(replica->member->cluster->options.spool_ns);
    return writer->write(writer, replica->numbers, replica->count * sizeof replica->numbers[0]);
}

static int machine_restore(void *machine, struct lockstep_reader *reader)
{
    uint8_t bytes[sizeof(uint32_t)];
    size_t held = 0, count = 0;
    if (machine_misbehave(((struct replica *)machine)->member, CALL_RESTORE) != 0) {
        reader->explain(reader, "the field\ncents is missing");
        return -1;
    }
    if (sim_process_runner()->setup.converts)
        sim_process_spend(((struct replica *)machine)->member->cluster->options.convert_ns);
    if (padding_skip(machine, reader) != 0) return -1;
    do {
        int rc = reader->read(reader, bytes + held, sizeof bytes - held, &count);
        if (rc != 0) return rc;
        held += count;
        if (held < sizeof bytes) continue;
        uint32_t number;
        memcpy(&number, bytes, sizeof number);
        remember(machine, number);
        held = 0;
    } while (count > 0);
    if (((struct replica *)machine)->map != NULL) pairs_check(machine);
    return held == 0 ? 0 : -1;
}

static int machine_check_rows(void *machine, struct runtime_check *check)
{
    struct member *m = ((struct replica *)machine)->member;
    const struct cluster_options *options = &m->cluster->options;
    check->total = options->rows;
    check->is_complete = check->done == check->total;
    if (check->is_complete) return 0;

    sim_host_block(&m->host, NODE_MACHINE, 100 * CLUSTER_MS);
    check->done++;
    snprintf(check->text, sizeof check->text, "row %d is odd", (int)check->done);
    return check->done == options->bad_row ? LOCKSTEP_EINVAL : 0;
}

void cluster_versions_make(struct cluster *cluster)
{
    static const char *const texts[CLUSTER_VERSIONS] = {NULL, "1", "2", "3", "1-mended"};
    static const struct lockstep_runtime on_map = {
        .size = sizeof on_map, .uses_map = 1, .check_rows = machine_check_rows};
    static char long_file[40000]; /* travels in two chunks */
    memset(long_file, '2', sizeof long_file - 1);
    for (enum cluster_version version = CLUSTER_V1; version < CLUSTER_VERSIONS; version++) {
        struct lockstep_machine *table = &cluster->tables[version];
        *table = (struct lockstep_machine){.size = sizeof *table,
                                           .abi = LOCKSTEP_MACHINE_ABI,
                                           .name = "witness",
                                           .version = texts[version == CLUSTER_V1_MENDED ? CLUSTER_V1 : version],
                                           .open = machine_open,
                                           .close = machine_close,
                                           .apply = machine_apply,
                                           .query = machine_query,
                                           .hash = machine_hash,
                                           .due_ns = cluster->options.takes_ticks ? machine_due_ns : NULL};
        bool spools = cluster->options.spools_from != 0 && version >= cluster->options.spools_from;
        table->snapshot_begin = spools ? NULL : machine_snapshot_begin;
        table->snapshot_write = spools ? machine_snapshot_spool : machine_snapshot_write;
        table->snapshot_end = spools ? NULL : machine_snapshot_end;
        table->restore = machine_restore;
        table->cpu_limit_ms = cluster->options.cpu_limit_ms[version != CLUSTER_V1];
        if (cluster->options.memtable_bytes != 0) table->runtime = &on_map;
        if (cluster->options.machines != NULL) *table = cluster->options.machines[version];
        cluster->files[version] = sim_plugin_file(version == CLUSTER_V2 ? long_file : texts[version], table);
    }
}

const struct lockstep_machine *cluster_machine_load(struct sim_host *host, const struct version_id *id)
{
    const struct cluster *cluster = ((struct member *)host)->cluster;
    return &cluster->tables[version_with(cluster, id)];
}
