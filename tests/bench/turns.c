/* SPDX-License-Identifier: Apache-2.0 */
/* turns.c - memory and speed of entities or of kv in one process, without a runner. tests/bench/{entities,managed} make the tables.
 * bench_turns FILE.so meter|panel|by_INDEX|kv|kv64 COUNT prints lines "NAME VALUE". Times are processor times. Events are computed, and
 * then dropped. kv has short, rising keys and values of 24 bytes; kv64 has scattered keys of 16 bytes and values of 64. */
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/random.h"
#include "proto/api/pb.h"
#include "statemachine/map/map.h"
#include "statemachine/runner/plugin.h"

enum { BATCH = 1000, MEASURED = 1000000, LOOKUPS = 10000, SUMS = 1000000000, COMMAND_BYTES_MAX = 96 };
enum load { CREATE, CHANGE, PASS, ARM, GAUGE, GET, APPEND, DELETE };

static struct plugin plugin;
static struct map *map; /* never flushed */
static void *machine;
static const char *type;
static uint64_t count;
static struct random source;

static double seconds(void)
{
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static double resident_bytes_each(void)
{
    double pages = 0;
    FILE *file = fopen("/proc/self/statm", "r");
    lk_assert(file != NULL && fscanf(file, "%*s %lf", &pages) == 1);
    fclose(file);
    return pages * (double)sysconf(_SC_PAGESIZE) / (double)count;
}

/* --- commands --- */

static char texts[BATCH][COMMAND_BYTES_MAX];
static struct lockstep_payload payloads[BATCH];
static struct lockstep_command command = {.size = sizeof command, .client = ""};
static size_t taken;
static double slowest_s;

static const struct lockstep_command *next(struct lockstep_batch *batch)
{
    (void)batch;
    if (taken == BATCH) return NULL;
    command.payload = payloads[taken].bytes;
    command.payload_bytes = payloads[taken++].count;
    command.position++;
    command.time_ns++;
    return &command;
}

static void answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code, const void *bytes,
                   size_t size)
{
    (void)replies, (void)code, (void)bytes, (void)size;
    lk_assert(outcome == LOCKSTEP_OK);
}

static void event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes, size_t size)
{
    (void)replies, (void)name, (void)name_bytes, (void)bytes, (void)size;
}

static struct lockstep_batch batch = {.size = sizeof batch, .next = next};
static struct lockstep_replies replies = {.size = sizeof replies, .answer = answer, .event = event};

static double apply_s(size_t first)
{
    double start = seconds();
    taken = first;
    lk_assert(plugin.machine.apply(machine, &batch, &replies) == 0);
    double took = seconds() - start;
    if (took > slowest_s) slowest_s = took;
    return took;
}

static bool type_measures_an_index(void)
{
    return strncmp(type, "by_", 3) == 0;
}

static int command_of_kv(char *to, enum load load, uint64_t key)
{
    if (strcmp(type, "kv") == 0) return sprintf(to, "put %" PRIu64 " %024" PRIu64, key, command.position);
    uint64_t scattered = key * UINT64_C(0x9e3779b97f4a7c15);
    if (load == GET || load == DELETE) return sprintf(to, "%s %016" PRIx64, load == GET ? "get" : "del", scattered);
    if (load == APPEND) return sprintf(to, "append log %064" PRIu64, command.position);
    return sprintf(to, "put %016" PRIx64 " %064" PRIu64, scattered, command.position);
}

/* Also sets the kind of the next commands. */
static struct lockstep_payload command_make(char to[COMMAND_BYTES_MAX], enum load load, uint64_t key)
{
    char address[48], fields[32] = "";
    const char *message = load == PASS ? "pass" : load == ARM ? "arm" : load == GAUGE ? "gauge" : "add";
    if (strncmp(type, "kv", 2) == 0)
        return (struct lockstep_payload){(uint8_t *)to, (size_t)command_of_kv(to, load, key)};
    sprintf(address, "%s/%" PRIu64, type, key);
    if (load == PASS) sprintf(fields, "{\"to\":%" PRIu64 "}", random_below(&source, count));
    if (load == CREATE ||
        load == CHANGE) /* with an index, each turn moves its entity to a random place in the order of sums */
        sprintf(fields, "{\"n\":%" PRIu64 "}", type_measures_an_index() ? random_below(&source, SUMS) : 1);
    command.kind = KIND_ASK;
    const char *end = pb_write(to, &(struct pb_ask_request){word_of(address), word_of(message), word_of(fields), 0});
    return (struct lockstep_payload){(uint8_t *)to, (size_t)(end - to)};
}

/* Microseconds a command. CREATE, ARM and DELETE take each key once; the other loads draw from the first `keys` keys. */
static double run_us(enum load load, uint64_t commands, uint64_t keys)
{
    double took = 0;
    for (uint64_t done = 0; done < commands; done += BATCH) {
        for (size_t i = 0; i < BATCH; i++) {
            uint64_t key = load == CREATE || load == ARM || load == DELETE ? done + i : random_below(&source, keys);
            payloads[i] = command_make(texts[i], load, key);
        }
        took += apply_s(0);
    }
    return took * 1e6 / (double)commands;
}

static void measure_timers(void)
{
    double before = resident_bytes_each(), took = 0;
    (void)run_us(ARM, count, count);
    printf("timer_bytes %f\n", resident_bytes_each() - before);
    command.kind = LOCKSTEP_TICK;
    command.time_ns += UINT64_C(3600000000000);
    while (plugin.machine.due_ns(machine) != UINT64_MAX) took += apply_s(BATCH - 1);
    printf("timer_us %f\n", took * 1e6 / (double)count);
}

static char taken_jobs[128 * BATCH];
static size_t taken_jobs_bytes;

static void answer_jobs(struct lockstep_replies *to, enum lockstep_outcome outcome, int32_t code, const void *bytes,
                        size_t size)
{
    (void)to, (void)outcome, (void)code;
    lk_assert(size <= sizeof taken_jobs);
    memcpy(taken_jobs, bytes, taken_jobs_bytes = size);
}

static void commands_finish_jobs(void)
{
    struct pb_take_response response;
    struct pb_job job;
    command.kind = KIND_FINISH;
    lk_assert(pb_read(word_of_bytes(taken_jobs, taken_jobs_bytes), &response) && response.jobs.count == BATCH);
    for (size_t i = 0; pb_next(&response.jobs, &job); i++) {
        const char *end = pb_write(
            texts[i],
            &(struct pb_finish_request){.id = job.id, .message = word_of("add"), .fields = word_of("{\"n\":1}")});
        payloads[i] = (struct lockstep_payload){(uint8_t *)texts[i], (size_t)(end - texts[i])};
    }
}

/* A thousand entities ask for a job each, one command takes those jobs, and a thousand commands answer. */
static void measure_jobs(void)
{
    double took_us = 0;
    for (uint64_t done = 0; done < MEASURED; done += BATCH) {
        took_us += run_us(GAUGE, BATCH, count) * BATCH;
        const char *end = pb_write(texts[0], &(struct pb_take_request){.queue = word_of("gauges"), .count = BATCH});
        payloads[BATCH - 1] = (struct lockstep_payload){(uint8_t *)texts[0], (size_t)(end - texts[0])};
        command.kind = KIND_TAKE;
        replies.answer = answer_jobs;
        took_us += apply_s(BATCH - 1) * 1e6;
        replies.answer = answer;
        commands_finish_jobs();
        took_us += apply_s(0) * 1e6;
    }
    printf("job_us %f\n", took_us / MEASURED);
}

/* --- lists --- */

static char cursor[128];
static uint64_t listed;

static void answer_page(struct lockstep_replies *to, enum lockstep_outcome outcome, int32_t code, const void *bytes,
                        size_t size)
{
    struct pb_list_response response;
    (void)to, (void)code;
    lk_assert(outcome == LOCKSTEP_OK && pb_read(word_of_bytes(bytes, size), &response));
    listed += response.entities.count;
    snprintf(cursor, sizeof cursor, "%.*s", WORD_WHOLE(response.next));
}

static double list_s(struct pb_list_request request)
{
    char bytes[256];
    request.type = word_of(type);
    const size_t size = (size_t)(pb_write(bytes, &request) - bytes);
    struct lockstep_replies page = {.size = sizeof page, .answer = answer_page};
    double start = seconds();
    lk_assert(runtime_of(&plugin.machine)->answer(machine, KIND_LIST, (const uint8_t *)bytes, size, &page) == 0);
    return seconds() - start;
}

/* Without an index, finding the only entity in a phase takes all pages of a scan. */
static void measure_scan(void)
{
    double took = 0;
    do took += list_s((struct pb_list_request){.phase = word_of("armed"), .page = word_of(cursor)});
    while (cursor[0] != 0);
    lk_assert(listed == 1);
    printf("armed_us %f\n", took * 1e6);
}

/* A page that begins at a random place of the index. */
static void measure_lookups(const char *name, unsigned page_count)
{
    bool is_by_sum = strcmp(type, "by_sum") == 0;
    char from[24];
    double took = 0, slowest = 0;
    for (unsigned i = 0; i < LOOKUPS; i++) {
        sprintf(from, "%" PRIu64, random_below(&source, is_by_sum ? SUMS : count));
        double one = list_s((struct pb_list_request){.by = word_of(is_by_sum ? "sum" : ""),
                                                     .phase = word_of(is_by_sum ? "" : "idle"),
                                                     .from = word_of(from),
                                                     .count = page_count});
        took += one;
        if (one > slowest) slowest = one;
    }
    printf("%s_us %f\n%s_slowest_us %f\n", name, took * 1e6 / LOOKUPS, name, slowest * 1e6);
}

static void measure_lists(void)
{
    payloads[BATCH - 1] = command_make(texts[0], ARM, count);
    (void)apply_s(BATCH - 1);
    if (strcmp(type, "by_none") == 0 || strcmp(type, "by_phase") == 0) measure_scan();
    if (strcmp(type, "by_none") == 0) return;
    measure_lookups("lookup", 1);
    measure_lookups("page", 100);
}

/* --- a snapshot, into memory --- */

static uint8_t *state;
static size_t state_bytes, map_bytes, read_bytes; /* the map's records come first */
static struct lsm_totals state_totals;
static atomic_bool is_written;

static int state_write(struct lockstep_writer *writer, const void *bytes, size_t size)
{
    (void)writer;
    memcpy(state + state_bytes, bytes, size);
    state_bytes += size;
    return 0;
}

static int state_read(struct lockstep_reader *reader, void *to, size_t capacity, size_t *ret_count)
{
    (void)reader;
    *ret_count = state_bytes - read_bytes < capacity ? state_bytes - read_bytes : capacity;
    memcpy(to, state + read_bytes, *ret_count);
    read_bytes += *ret_count;
    return 0;
}

static void *write_snapshot(void *snapshot)
{
    struct lockstep_writer writer = {.size = sizeof writer, .write = state_write};
    double start = seconds();
    state_bytes = 0;
    lk_assert(map_write(map, MAP_AS_RECORDS, &writer) == 0);
    map_bytes = state_bytes;
    lk_assert(plugin.machine.snapshot_write(machine, snapshot, &writer) == 0);
    printf("write_s %f\nsnapshot_mb %f\n", seconds() - start, (double)state_bytes / 1e6);
    is_written = true;
    return NULL;
}

static void measure_snapshot(const char *name, double turn_us)
{
    void *snapshot;
    pthread_t writer;
    double start = seconds(), sum_us = 0, batches = 0;
    lk_assert(plugin.machine.snapshot_begin(machine, &snapshot) == 0);
    lk_assert(map_freeze(map, false) == 0);
    state_totals = map_all_totals(map);
    printf("freeze_us %f\n", (seconds() - start) * 1e6);
    is_written = false;
    lk_assert(pthread_create(&writer, NULL, write_snapshot, snapshot) == 0);
    for (; !is_written || batches * BATCH < (double)count / 10; batches++) sum_us += run_us(CHANGE, BATCH, count);
    pthread_join(writer, NULL);
    map_thaw(map);
    plugin.machine.snapshot_end(machine, snapshot);
    printf("%s %f\n", name, sum_us / batches / turn_us);
}

static uint64_t host_cluster_id(void *context)
{
    (void)context;
    return 0;
}

static void note_progress(void *context)
{
    (void)context;
}

static void open_machine(void)
{
    static const uint8_t secret[LOCKSTEP_SECRET_BYTES] = "any";
    static struct lockstep_host host = {.size = sizeof host,
                                        .abi = LOCKSTEP_MACHINE_ABI,
                                        .first_quota_bytes = UINT64_MAX / 4,
                                        .secret = secret,
                                        .cluster_id = host_cluster_id};
    host.progress = note_progress;
    host.definition = plugin.machine.definition;
    map_close(map);
    lk_assert(map_open(&(struct map_env){.host = &host}, &map) == 0);
    host.map = map_face(map);
    lk_assert(plugin.machine.open(&host, &machine) == 0);
}

static void measure_restore(void)
{
    struct lockstep_reader reader = {.size = sizeof reader, .read = state_read, .version = plugin.machine.version};
    open_machine();
    double start = seconds();
    const size_t all_bytes = state_bytes;
    state_bytes = map_bytes;
    lk_assert(map_read(map, &reader, &state_totals) == 0);

    state_bytes = all_bytes;
    lk_assert(plugin.machine.restore(machine, &reader) == 0);
    printf("restore_s %f\n", seconds() - start);
}

int main(int argc, char **argv)
{
    char why[1024] = "usage: bench_turns FILE.so meter|panel|by_INDEX|kv|kv64 COUNT, with a multiple of 1000 as COUNT";
    struct version_file file;
    count = argc == 4 ? strtoull(argv[3], NULL, 10) : 0;
    if (count == 0 || count % BATCH != 0 || plugin_read(argv[1], &file, why, sizeof why) != 0 ||
        plugin_load(&file, argv[1], NULL, &plugin, why, sizeof why) != 0) {
        fprintf(stderr, "%s\n", why);
        return 2;
    }
    type = argv[2];
    random_seed(&source, 1);
    open_machine();
    double before = resident_bytes_each();
    printf("create_us %f\n", run_us(CREATE, count, count));
    printf("bytes %f\nslowest_ms %f\n", resident_bytes_each() - before, slowest_s * 1e3);
    if (strcmp(type, "panel") == 0) return 0;

    double turn_us = run_us(CHANGE, MEASURED, count);
    printf("turn_us %f\ncached_us %f\n", turn_us, run_us(CHANGE, MEASURED, 100));
    if (type_measures_an_index()) {
        measure_lists();
    } else if (runtime_of(&plugin.machine)->kind == RUNTIME_ENTITIES) {
        printf("message_us %f\n", run_us(PASS, MEASURED, count) - turn_us);
        measure_jobs();
        measure_timers();
    }
    const size_t capacity = map_memtable_bytes(map) + (1 << 20);
    state = malloc(capacity);
    lk_assert(state != NULL);
    memset(state, 1, capacity); /* the page faults of this buffer are not the machine's */
    measure_snapshot("beside_first", turn_us);
    measure_snapshot("beside", turn_us);
    measure_restore();
    if (strcmp(type, "kv64") != 0) return 0;
    printf("get_us %f\n", run_us(GET, MEASURED, count));
    printf("append_us %f\n", run_us(APPEND, 16 * BATCH, count));
    slowest_s = 0;
    printf("delete_us %f\n", run_us(DELETE, count, count));
    printf("slowest_delete_ms %f\n", slowest_s * 1e3);
    return 0;
}
