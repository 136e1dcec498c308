/* SPDX-License-Identifier: Apache-2.0 */
/* service.c - the service that the witness adds to any state machine, and clients that follow its stream.
 * The command Apply passes its request to the real machine; for entities, a first byte has the kind.
 * Each step of the stream Follow sends the witness's position and lineage, at times in so many copies that they take
 * several chunks. A client here asks for steps as the API server does.
 * Rule, defined in README.md: A28 streams-see-the-log.
 *
 * The *lineage* is a hash of all positions that a replica has applied. A client can compute the same hash from the
 * truth, and so verify that a step saw exactly a prefix of the log. */
#include <string.h>

#include "base/assert.h"
#include "statemachine/runner/queries/step.h"
#include "kit/sim/world.h"

#define FOLLOW_PATH "/sim.S/Follow"

/* package sim; message M {} service S { rpc Apply(M) returns (M); rpc Follow(M) returns (stream M); } */
static const char descriptors[] = "\12\117\12\11sim.proto\22\3sim\42\3\12\1M\62\70\12\1S"
                                  "\22\27\12\5Apply\22\6.sim.M\32\6.sim.M"
                                  "\22\32\12\6Follow\22\6.sim.M\32\6.sim.M\60\1";

/* Odd versions use rows 1 and 2, and even versions rows 0 and 1. The method numbers then change in an upgrade, which
 * exposes a node that identifies a method by its number instead of its path. */
static const struct lockstep_method methods[] = {{.path = SIM_APPLY_PATH, .kind = LOCKSTEP_METHOD_COMMAND},
                                                 {.path = FOLLOW_PATH, .kind = LOCKSTEP_METHOD_QUERY},
                                                 {.path = SIM_APPLY_PATH, .kind = LOCKSTEP_METHOD_COMMAND}};

const struct lockstep_service *service_of_version(unsigned version)
{
    static const struct lockstep_service services[] = {
        {sizeof *services, 2, methods, {descriptors, sizeof descriptors - 1}, NULL},
        {sizeof *services, 2, methods + 1, {descriptors, sizeof descriptors - 1}, NULL}};
    return &services[version % 2];
}

/* --- the state machine's side --- */

enum { SIGHTS_A_WRITE = 1024, LARGE_WRITES_MAX = 4 * STEP_CHUNK_BYTES_MAX / (SIGHTS_A_WRITE * sizeof(struct sight)) };

void service_follow(const struct member *m, struct sight now, struct lockstep_call *call)
{
    static struct sight copies[SIGHTS_A_WRITE];
    struct random *r = &m->world->random;
    struct sight before = now;
    if (!call->has_request) memcpy(&before, call->cursor.at, sizeof before);
    if (strcmp(service_of_version((unsigned)now.version)->methods[call->method].path, FOLLOW_PATH) != 0 ||
        before.version != now.version)
        world_violated(m->world, "A28: n%u gives a step the method or the cursor of another version", m->i + 1);

    call->write(call, &now, sizeof now);
    if (m->world->faults_on && random_chance(r, 1, 16)) {
        for (unsigned i = 0; i < SIGHTS_A_WRITE; i++) copies[i] = now;

        /* Occasionally write enough to make a large step. */
        const uint64_t writes_min = random_chance(r, 1, 8) ? STEP_LARGE_BYTES / sizeof copies : 0;
        for (uint64_t i = writes_min + random_below(r, LARGE_WRITES_MAX); i > 0; i--)
            call->write(call, copies, sizeof copies);
        sim_process_spend(random_below(r, 50 * SIM_MS)); /* so that the second chunk comes later than the first */
    }

    call->resume(call, (struct lockstep_bytes){&now, sizeof now}, &(struct lockstep_bytes){"", 0}, 1);
}

/* --- the clients --- */

static _Noreturn void stream_violated(struct world *world, const struct stream *stream, const char *what)
{
    world_violated(world, "A28: a step of stream %td at n%u %s", stream - world->streams, stream->node + 1, what);
}

/* Let the next step begin a new stream. */
static void sim_stream_end(struct world *world, struct stream *stream)
{
    buffer_clear(&stream->responses);
    *stream = (struct stream){.responses = stream->responses,
                              .node = (unsigned)random_below(&world->random, world->plan.nodes)};
}

/* Request the stream's next step. The first step carries the request, and later steps carry the previous cursor. */
static void stream_ask(struct world *world, struct stream *stream)
{
    struct member *m = &world->members[stream->node];
    const bool is_first = stream->origin == 0;
    const struct step step = {.path = lockstep_text(FOLLOW_PATH),
                              .cursor = {&stream->seen, is_first ? 0 : sizeof stream->seen},
                              .has_request = is_first,
                              .origin = stream->origin};

    struct buffer bytes;
    buffer_open(&bytes, 256);
    lk_assert(step_write(&step, &bytes));

    const struct node_query query = {.kind = COMMAND_CALL,
                                     .consistency = is_first ? NODE_FOLLOWER : NODE_BOUNDED_STALE,
                                     .min_index = stream->index,
                                     .max_staleness_ns = 2 * SIM_S,
                                     .query = buffer_bytes(&bytes),
                                     .query_bytes = (uint32_t)buffer_count(&bytes)};

    if (is_first) stream->index = world->floor_index;
    stream->starts = m->starts;
    stream->waits = node_query(m->host.node, &query, false, SIM_STREAM | (uint64_t)(stream - world->streams)) == 0;
    sim_host_wake(&m->host, NODE_LOOP);
    buffer_close(&bytes);

    if (!stream->waits && (is_first || random_chance(&world->random, 1, 16))) sim_stream_end(world, stream);
}

/* Check that exactly the applied commands of the log lead from the previous step's sight to this one. */
static void stream_check(struct world *world, const struct stream *stream, struct sight now, log_position passed)
{
    struct sight expected = stream->origin != 0 ? stream->seen : (struct sight){0, 0, 0};
    if (now.position < expected.position) stream_violated(world, stream, "sees an older state");

    for (log_position position = expected.position + 1; position <= now.position; position++)
        if (checks_events_of(world, position) != NULL)
            expected.lineage = witness_lineage(expected.lineage, position, machine_changes_version(world, position));
    if (now.lineage != expected.lineage) stream_violated(world, stream, "sees other commands than the log has");

    /* The API server waits for the events after `passed`. */
    if (passed < now.position) stream_violated(world, stream, "waits for events that it has seen");
    for (log_position position = now.position + 1; position <= passed; position++)
        if (checks_events_of(world, position) != NULL) stream_violated(world, stream, "would miss a wake-up");

    if (world->shown.position < now.position) world->shown.position = now.position;
}

/* Check a step whose last chunk has arrived, and keep its cursor for the next step. */
static void stream_take(struct world *world, struct stream *stream, const struct step_chunk *last, raft_index index)
{
    const uint8_t *response = buffer_bytes(&stream->responses) + STEP_PREFIX_BYTES;
    const size_t count = buffer_count(&stream->responses) - STEP_PREFIX_BYTES;
    struct sight now;
    memcpy(&now, response, sizeof now);

    /* The response repeats one value, so it must equal itself shifted by one copy. */
    if (memcmp(response, response + sizeof now, count - sizeof now) != 0)
        stream_violated(world, stream, "has chunks of different states");
    if (last->cursor.count != sizeof now || memcmp(last->cursor.at, &now, sizeof now) != 0)
        stream_violated(world, stream, "has another cursor than the machine has left");
    if (index < stream->index) stream_violated(world, stream, "misses an entry that it has to see");
    stream_check(world, stream, now, last->position);

    stream->seen = now;
    stream->origin = last->origin;
    stream->index = index;
    world->counts[COUNT_STEPS]++;
    if (world->shown.index < index) world->shown.index = index;
}

void streams_answered(struct world *world, uint64_t tag, const struct reply *answer)
{
    struct stream *stream = &world->streams[tag & ~SIM_STREAM];
    struct step_chunk chunk = {.status = 0};
    if (!stream->waits) stream_violated(world, stream, "is answered twice");
    if (answer->error == 0 && !step_chunk_read(answer->body, answer->body_bytes, &chunk))
        stream_violated(world, stream, "has a malformed chunk");

    trace_event(&world->trace, world->now_ns, stream->node, TRACE_STEP, tag & ~SIM_STREAM,
                (uint64_t)(int64_t)answer->error, (uint64_t)chunk.status, answer->index, chunk.offset,
                chunk.total_bytes);

    /* A restarted state machine runs the step again, and the chunks then start over at offset 0 (H15). */
    if (answer->error == 0 && chunk.offset < buffer_count(&stream->responses)) world->counts[COUNT_REPEATED_STEPS]++;
    if (chunk.offset == 0) buffer_clear(&stream->responses);
    if (chunk.offset != buffer_count(&stream->responses) ||
        answer->is_partial != (chunk.offset + chunk.responses.count < chunk.total_bytes))
        stream_violated(world, stream, "has chunks that do not fit together");
    if (chunk.responses.count > 0)
        lk_assert(buffer_append(&stream->responses, chunk.responses.at, chunk.responses.count));

    stream->waits = answer->is_partial;
    if (stream->waits) {
        if (world->faults_on && world->plan.troubles_machine && random_chance(&world->random, 1, 3)) {
            stream->kills_machine = true;
            world->streams_due_ns = world->now_ns;
        }
        return;
    }

    if (chunk.total_bytes > STEP_LARGE_BYTES) world->counts[COUNT_LARGE_STEPS]++;
    if (answer->error == 0 && chunk.status == 0) stream_take(world, stream, &chunk, answer->index);
    buffer_clear(&stream->responses);
    if (chunk.status != 0 || stream->origin == 0 || random_chance(&world->random, 1, 64)) sim_stream_end(world, stream);
}

static bool stream_has_node(const struct world *world, const struct stream *stream)
{
    const struct member *m = &world->members[stream->node];
    return m->host.node != NULL && (stream->starts == 0 || stream->starts == m->starts);
}

void streams_work(struct world *world)
{
    world->streams_due_ns = world->now_ns + random_between(&world->random, SIM_US, 400 * SIM_MS);

    for (struct stream *stream = world->streams; stream < world->streams + SIM_STREAMS; stream++) {
        struct member *m = &world->members[stream->node];
        if (!stream_has_node(world, stream)) {
            sim_stream_end(world, stream);
        } else if (stream->kills_machine) {
            trace_event(&world->trace, world->now_ns, m->i, TRACE_CHILDREN, 0);
            sim_processes_kill(&m->host);
            stream->kills_machine = false;
        } else if (!stream->waits && !world->clients_rest && !world_paused(m)) {
            stream_ask(world, stream);
        }
    }
}

bool streams_idle(const struct world *world)
{
    for (const struct stream *stream = world->streams; stream < world->streams + SIM_STREAMS; stream++)
        if (stream->waits && stream_has_node(world, stream) && !world->members[stream->node].given_up) return false;
    return true;
}

void streams_open(struct world *world)
{
    world->streams_due_ns = world->plan.has_service ? world->now_ns : SIM_NEVER;
    for (unsigned i = 0; i < SIM_STREAMS; i++) buffer_open(&world->streams[i].responses, LOCKSTEP_STEP_BYTES_MAX);
}

void streams_close(struct world *world)
{
    for (unsigned i = 0; i < SIM_STREAMS; i++) buffer_close(&world->streams[i].responses);
}
