/* SPDX-License-Identifier: Apache-2.0 */
/* step_digest.c - see step_digest.h. */
#include "kit/sim/step_digest.h"

#include "kit/sim/trace.h"

enum step_action { STEP_WRITES = 1, STEP_SENDS, STEP_FAILS, STEP_RESUMES, STEP_ANNOUNCES };

/* Add an action to the hash, and return the runner's call. */
static struct lockstep_call *step_digest_add(struct lockstep_call *call, enum step_action action, const void *bytes,
                                             size_t count)
{
    struct step_digest *digest = (struct step_digest *)(void *)call;
    digest->output_hash = trace_hash(digest->output_hash + action, bytes, count);
    return digest->outer;
}

static void step_digest_write(struct lockstep_call *call, const void *bytes, size_t count)
{
    struct lockstep_call *outer = step_digest_add(call, STEP_WRITES, bytes, count);
    outer->write(outer, bytes, count);
}

static void step_digest_send(struct lockstep_call *call)
{
    struct lockstep_call *outer = step_digest_add(call, STEP_SENDS, NULL, 0);
    outer->send(outer);
}

static void step_digest_fail(struct lockstep_call *call, int32_t status, const char *message)
{
    struct lockstep_call *outer = step_digest_add(call, STEP_FAILS, &status, sizeof status);
    if (message != NULL) (void)step_digest_add(call, STEP_FAILS, message, strlen(message));
    outer->fail(outer, status, message);
}

static void step_digest_reject(struct lockstep_call *call, int32_t status, struct lockstep_bytes rejection)
{
    struct lockstep_call *outer = step_digest_add(call, STEP_FAILS, &status, sizeof status);
    (void)step_digest_add(call, STEP_FAILS, rejection.at, rejection.count);
    outer->reject(outer, status, rejection);
}

/* No client sees a cursor, and a cursor stays on its node, so it may differ between replicas. */
static void step_digest_resume(struct lockstep_call *call, struct lockstep_bytes cursor,
                               const struct lockstep_bytes *prefixes, size_t prefix_count)
{
    struct lockstep_call *outer = step_digest_add(call, STEP_RESUMES, NULL, 0);
    outer->resume(outer, cursor, prefixes, prefix_count);
}

static void step_digest_announce(struct lockstep_call *call, uint64_t rest_bytes)
{
    struct lockstep_call *outer = step_digest_add(call, STEP_ANNOUNCES, &rest_bytes, sizeof rest_bytes);
    outer->announce(outer, rest_bytes);
}

struct step_digest step_digest_of(struct lockstep_call *outer, const char *path)
{
    struct step_digest digest = {.call = *outer, .outer = outer};
    digest.call.write = step_digest_write;
    digest.call.send = step_digest_send;
    digest.call.fail = step_digest_fail;
    digest.call.resume = step_digest_resume;
    digest.call.announce = step_digest_announce;
    digest.call.reject = step_digest_reject;

    digest.input_hash = trace_hash(outer->cluster_id, path, strlen(path));
    digest.input_hash = trace_hash(digest.input_hash, outer->client, strlen(outer->client));
    digest.input_hash = trace_hash(digest.input_hash, outer->request.at, outer->request.count);
    return digest;
}
