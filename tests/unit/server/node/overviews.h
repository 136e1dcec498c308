/* SPDX-License-Identifier: Apache-2.0 */
/* overviews.h - helpers for tests of the overview. */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_NODE_OVERVIEWS_H
#define LOCKSTEP_TESTS_UNIT_SERVER_NODE_OVERVIEWS_H

#include "server/node/common/telemetry.h"
#include "server/node/health/health.h"
#include "tests/unit/server/node/machines.h"

static inline const struct overview *view(unsigned i)
{
    return node_overview(cluster_node(cluster, i));
}

/* The first problem with this code that node i shows; NULL = none. */
static inline const struct overview_problem *shown(unsigned i, enum problem_code code)
{
    const struct overview *o = view(i);
    for (uint32_t k = 0; k < o->problem_count; k++)
        if (o->problems[k].code == code) return &o->problems[k];
    return NULL;
}

static inline void set_host(unsigned i, struct node_host host)
{
    node_host_set(cluster_node(cluster, i), &host);
}

/* A command each second, for so long. */
static inline void trickle(unsigned seconds)
{
    for (; seconds > 0; seconds--) {
        propose_to(0);
        cluster_run(cluster, SECOND);
    }
}

#endif
