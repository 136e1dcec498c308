/* SPDX-License-Identifier: Apache-2.0 */
/* link_unix.c - the suite against Unix sockets, on the test's clock. */
#include "tests/unit/conformance/link.h"
#include "tests/support/clock.h"
#include "tests/support/unit.h"
#include "transport/shm/local_unix.h"

static uv_loop_t loop;
static uint64_t end_s;

void conformance_link_begin(struct local_link *ret_links[2])
{
    ck_assert_int_eq(uv_loop_init(&loop), 0);
    for (unsigned i = 0; i < 2; i++) ck_assert_int_eq(local_unix_open(&loop, &ret_links[i]), 0);
    end_s = unit_real_seconds() + UNIT_WAIT_SECONDS;
}

void conformance_link_end(struct local_link *links[2])
{
    for (unsigned i = 0; i < 2; i++)
        if (links[i] != NULL) links[i]->ops->close(links[i]);
    ck_assert_int_eq(uv_run(&loop, UV_RUN_DEFAULT), 0);
    ck_assert_int_eq(uv_loop_close(&loop), 0);
}

uint64_t conformance_link_cluster(void)
{
    return unit_cluster_id();
}

bool conformance_link_step(void)
{
    uv_run(&loop, UV_RUN_NOWAIT);
    clock_tick();
    return unit_real_seconds() <= end_s;
}
