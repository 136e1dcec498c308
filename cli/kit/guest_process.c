/* SPDX-License-Identifier: Apache-2.0 */
/* guest_process.c - a guest's process: makes each call of guest.h on the machine, and holds the machine to the contract of
 * lockstep/machine.h. A node's runner is not used, because a test must choose where batches end and when snapshots are written.
 * Thread: the only one. The process ends when the kit kills it, so nothing is freed. */
#include <assert.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/random.h"
#include "cli/kit/guest.h"
#include "server/processes.h"
#include "statemachine/entities/entities.h"

#define GUEST_MEMORY_BYTES (2ull << 30)

static struct {
    int socket;
    struct plugin plugin;
    struct guest_setup setup;
    void *machine, *snapshot;
    bool is_open;
    /* The present call. */
    struct word input; /* the commands or the state that the machine has not read yet */
    struct buffer output;
    struct guest_state state;
    char explanation[512];
    bool is_batch_ended;
    /* The present command or query. */
    bool is_asked, is_answered;
    int32_t code;
    struct buffer reply, events;
} self;

static const struct lockstep_machine *const table = &self.plugin.machine;

__attribute__((format(printf, 1, 2))) _Noreturn static void guest_give_up(const char *format, ...)
{
    char why[1024];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(why, sizeof why, format, arguments);
    va_end(arguments);
    (void)parcel_send(self.socket, (struct parcel){1, NO_BYTES, word_of(why)}, UINT64_MAX);
    _exit(1);
}

/* --- dirt: differences between processes that a correct machine does not notice --- */

__attribute__((noinline)) static void dirt_fill_stack(void)
{
    char below[32768];
    memset(below, self.setup.dirt_seed != 0 ? 0x5a : 0, sizeof below);
    __asm__ volatile("" : : "r"(below) : "memory"); /* the compiler must not drop the filling */
}

/* Leave holes in the heap, so that the machine's blocks lie in another order. */
static void dirt_scatter_heap(void)
{
    enum { BLOCKS = 512 };
    static void *blocks[BLOCKS];
    struct random random;
    random_seed(&random, self.setup.dirt_seed);
    srand((unsigned)random_u64(&random));
    for (unsigned i = 0; i < 4 * BLOCKS; i++) {
        void **block = &blocks[random_below(&random, BLOCKS)];
        free(*block);
        *block = i < 3 * BLOCKS ? malloc(random_between(&random, 1, 512)) : NULL;
    }
}

/* A payload has no final 0. The byte behind the last payload of a call shows a machine that expects a final 0. */
static void dirt_end_call(struct buffer *room, struct parcel *call)
{
    kit_append(room, (struct word){self.setup.dirt_seed != 0 ? "7" : "\0", 2});
    *call = parcel_first(word_of_buffer(room));
}

/* --- the functions that the machine calls --- */

static void guest_on_log(void *context, const char *line)
{
    (void)context;
    fprintf(stderr, "  log: %s\n", line);
}

static void guest_on_metric(void *context, const char *name, const char *type, uint64_t value)
{
    (void)context;
    if (entities_definition(table) != NULL && strcmp(name, "faults_total") == 0 && value > 0)
        snprintf(self.state.faulty_type, sizeof self.state.faulty_type, "%s", type);
}

static void guest_on_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                            const void *bytes, size_t count)
{
    (void)replies;
    if (!self.is_asked) guest_give_up("the machine answered without a command");
    if (self.is_answered) guest_give_up("the machine answered twice");
    if (count > LOCKSTEP_REPLY_BYTES_MAX) guest_give_up("a reply has more than LOCKSTEP_REPLY_BYTES_MAX bytes");
    if (outcome != LOCKSTEP_OK && outcome != LOCKSTEP_REJECT)
        guest_give_up("the machine answered %s, code %d: %.*s", outcome == LOCKSTEP_POISON ? "POISON" : "FATAL", code,
                      (int)count, count > 0 ? (const char *)bytes : "");
    if (outcome == LOCKSTEP_OK ? code != 0 : code < 1)
        guest_give_up("the machine answered with code %d, but OK needs 0, and REJECT 1 or more", code);
    self.is_answered = true;
    self.code = code;
    kit_append(&self.reply, (struct word){bytes, count});
}

static void guest_on_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                           size_t count)
{
    (void)replies;
    if (!self.is_asked) guest_give_up("the machine added an event without a command");
    if (name_bytes == 0 || name_bytes > LOCKSTEP_EVENT_NAME_BYTES_MAX || count > LOCKSTEP_REPLY_BYTES_MAX)
        guest_give_up("an event has no name, or is too long");
    parcel_put(&self.events, 0, (struct word){name, name_bytes}, (struct word){bytes, count});
}

static void guest_put_result(void)
{
    parcel_put(&self.output, self.code, word_of_buffer(&self.reply), word_of_buffer(&self.events));
    buffer_clear(&self.reply);
    buffer_clear(&self.events);
    self.is_asked = self.is_answered = false;
    self.code = 0;
}

static const struct lockstep_command *guest_on_next(struct lockstep_batch *batch)
{
    static struct lockstep_command command;
    struct parcel parcel;
    struct guest_stamp stamp;
    (void)batch;
    if (self.is_asked) guest_put_result();
    self.is_batch_ended = !parcel_take(&self.input, &parcel);
    if (self.is_batch_ended) return NULL;
    self.is_asked = true;
    memcpy(&stamp, parcel.head.text, sizeof stamp);
    command = (struct lockstep_command){.size = sizeof command,
                                        .kind = (uint32_t)parcel.number,
                                        .index = stamp.position,
                                        .position = stamp.position,
                                        .term = 1,
                                        .time_ns = stamp.time_ns,
                                        .payload = (const uint8_t *)parcel.body.text,
                                        .payload_bytes = parcel.body.bytes,
                                        .client = ""};
    dirt_fill_stack();
    return &command;
}

static size_t guest_on_peek(struct lockstep_batch *batch, struct lockstep_payload *ret, size_t room)
{
    struct word ahead = self.input;
    size_t count = 0;
    (void)batch;
    for (struct parcel parcel; count < room && parcel_take(&ahead, &parcel); count++)
        ret[count] = (struct lockstep_payload){(const uint8_t *)parcel.body.text, parcel.body.bytes};
    return count;
}

static int guest_on_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    (void)writer;
    kit_append(&self.output, (struct word){bytes, count});
    return 0;
}

static int guest_on_read(struct lockstep_reader *reader, void *to, size_t room, size_t *ret_count)
{
    size_t count = room < self.input.bytes ? room : self.input.bytes;
    (void)reader;
    if (self.setup.read_bytes_max != 0 && count > self.setup.read_bytes_max) count = self.setup.read_bytes_max;
    if (count > 0) memcpy(to, self.input.text, count);
    self.input = (struct word){self.input.text + count, self.input.bytes - count};
    *ret_count = count;
    return 0;
}

static void guest_on_explain(struct lockstep_reader *reader, const char *why)
{
    (void)reader;
    snprintf(self.explanation, sizeof self.explanation, "%s", why);
}

/* --- the kit's calls --- */

static void guest_expect_success(const char *function, int rc)
{
    if (rc < 0) guest_give_up("%s() returned %d", function, rc);
}

static void guest_do_load(const struct parcel *call)
{
    char why[1024];
    struct version_file file = {.bytes = (uint8_t *)(uintptr_t)call->body.text, .count = call->body.bytes};
    if (plugin_load(&file, call->head.text, NULL, &self.plugin, why, sizeof why) != 0) guest_give_up("%s", why);
    /* A machine that allocates without end must not exhaust the author's computer. */
    rlim_t bytes = process_memory_read(getpid()).data_bytes + GUEST_MEMORY_BYTES;
    (void)setrlimit(RLIMIT_DATA, &(struct rlimit){bytes, bytes});
}

static void guest_describe_type(const struct lockstep_behaviour *behaviour, struct subject_facts *facts,
                                struct buffer *rules)
{
    struct subject_type *type = &facts->types[facts->type_count];
    strcpy(type->name, behaviour->type);
    type->record = *behaviour->record;
    for (const char *const *phase = behaviour->phases; *phase != NULL; phase++)
        strcpy(type->phases[type->phase_count++], *phase);
    for (const struct lockstep_rule *rule = behaviour->rules; rule->kind != 0; rule++) {
        struct subject_rule flat = {.type = facts->type_count,
                                    .kind = rule->kind,
                                    .phase = rule->phase,
                                    .next = rule->next,
                                    .after_ns = rule->after_ns};
        if (rule->message != NULL) flat.message = *rule->message;
        kit_append(rules, BYTES_OF(flat));
    }
    facts->type_count++;
}

static void guest_do_describe(const struct parcel *call)
{
    const struct lockstep_entities *entities = entities_definition(table);
    struct subject_facts facts = {
        .has_query = table->query != NULL, .has_hash = table->hash != NULL, .has_snapshots = table->restore != NULL};
    struct buffer rules = {0};
    (void)call;
    strcpy(facts.name, table->name);
    strcpy(facts.version, table->version);
    if (self.plugin.foreign_library != NULL)
        snprintf(facts.foreign_library, sizeof facts.foreign_library, "%s", self.plugin.foreign_library);
    for (size_t i = 0; entities != NULL && entities->behaviours[i] != NULL; i++)
        guest_describe_type(entities->behaviours[i], &facts, &rules);
    kit_append(&self.output, BYTES_OF(facts));
    kit_append(&self.output, word_of_buffer(&rules));
    buffer_close(&rules);
}

static void guest_do_open(const struct parcel *call)
{
    static struct lockstep_host host = {
        .size = sizeof host, .abi = LOCKSTEP_MACHINE_ABI, .log = guest_on_log, .metric = guest_on_metric};
    host.definition = table->definition;
    memcpy(&self.setup, call->head.text, sizeof self.setup);
    if (self.is_open) table->close(self.machine);
    if (self.setup.dirt_seed != 0) dirt_scatter_heap();
    guest_expect_success("open", table->open(&host, &self.machine));
    self.is_open = true;
}

static void guest_do_apply(const struct parcel *call)
{
    struct lockstep_batch batch = {.size = sizeof batch, .next = guest_on_next, .peek = guest_on_peek};
    struct lockstep_replies replies = {.size = sizeof replies, .answer = guest_on_answer, .event = guest_on_event};
    self.input = call->body;
    self.is_batch_ended = false;
    guest_expect_success("apply", table->apply(self.machine, &batch, &replies));
    if (!self.is_batch_ended) guest_give_up("apply() returned before batch->next() had returned NULL");
}

static void guest_do_query(const struct parcel *call)
{
    struct lockstep_replies replies = {.size = sizeof replies, .answer = guest_on_answer};
    self.is_asked = true;
    if (table->query == NULL) guest_give_up("this version has no query()");
    guest_expect_success("query",
                         table->query(self.machine, 0, (const uint8_t *)call->body.text, call->body.bytes, &replies));
    guest_put_result();
}

static void guest_do_mix(const struct parcel *call)
{
    uint64_t seed;
    memcpy(&seed, call->head.text, sizeof seed);
    entities_mix(self.machine, seed);
}

static void guest_do_freeze(const struct parcel *call)
{
    (void)call;
    guest_expect_success("snapshot_begin", table->snapshot_begin(self.machine, &self.snapshot));
}

static void guest_do_write(const struct parcel *call)
{
    struct lockstep_writer writer = {.size = sizeof writer, .write = guest_on_write};
    (void)call;
    guest_expect_success("snapshot_write", table->snapshot_write(self.machine, self.snapshot, &writer));
    table->snapshot_end(self.machine, self.snapshot);
}

static void guest_do_restore(const struct parcel *call)
{
    struct lockstep_reader reader = {
        .size = sizeof reader, .read = guest_on_read, .version = call->head.text, .explain = guest_on_explain};
    if (table->restore == NULL) guest_give_up("this version has no restore()");
    self.input = call->body;
    int rc = table->restore(self.machine, &reader);
    if (rc != 0 && self.explanation[0] != 0) guest_give_up("%s", self.explanation);
    if (rc != 0) guest_give_up("restore() returned %d", rc);
}

static void (*const servants[])(const struct parcel *call) = {
    [GUEST_LOAD] = guest_do_load,   [GUEST_DESCRIBE] = guest_do_describe, [GUEST_OPEN] = guest_do_open,
    [GUEST_APPLY] = guest_do_apply, [GUEST_QUERY] = guest_do_query,       [GUEST_FREEZE] = guest_do_freeze,
    [GUEST_WRITE] = guest_do_write, [GUEST_RESTORE] = guest_do_restore,   [GUEST_MIX] = guest_do_mix,
};
static_assert(sizeof servants / sizeof servants[0] == GUEST_CALLS, "each call has a function");

void guest_process_main(int argc, char **argv)
{
    struct buffer room = {0};
    if (argc != 2 || strcmp(argv[1], GUEST_PROCESS_FLAG) != 0) return;
    self.socket = fcntl(STDIN_FILENO, F_DUPFD_CLOEXEC, 0);
    (void)!freopen("/dev/null", "r", stdin);
    (void)setvbuf(stdout, NULL, _IONBF, 0);
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0}); /* shrinking repeats a crash many times */
    for (struct parcel call;
         parcel_receive(self.socket, &room, UINT64_MAX, &call) && (unsigned)call.number < GUEST_CALLS;) {
        self.state = (struct guest_state){.due_ns = UINT64_MAX};
        buffer_clear(&self.output);
        dirt_end_call(&room, &call);
        dirt_fill_stack();
        servants[call.number](&call);
        if (self.is_open && table->hash != NULL) self.state.hash = table->hash(self.machine);
        if (self.is_open && table->due_ns != NULL) self.state.due_ns = table->due_ns(self.machine);
        (void)parcel_send(self.socket, (struct parcel){0, BYTES_OF(self.state), word_of_buffer(&self.output)},
                          UINT64_MAX);
    }
    _exit(0);
}
