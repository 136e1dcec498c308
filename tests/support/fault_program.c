/* SPDX-License-Identifier: Apache-2.0 */
/* fault_program.c - makes `lockstep-faults` of the objects of `lockstep`: the linker sends the server's call of
 * tcp_open() here, and the node gets a fault filter with the rules in LOCKSTEP_FAULTS. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>

#include "tests/support/fault_filter.h"
#include "transport/tcp/tcp.h"

int __real_tcp_open(const struct tcp_options *tcp, struct transport **ret, char *why, size_t why_capacity);
int __wrap_tcp_open(const struct tcp_options *tcp, struct transport **ret, char *why, size_t why_capacity);

/* Messages in shared memory would bypass the filter. */
__attribute__((constructor)) static void shared_memory_iteration_off(void)
{
    setenv("LOCKSTEP_TRANSPORT_SHARED_MEMORY", "off", 1);
}

static void fault_print(void *context, const char *text)
{
    (void)context;
    fprintf(stderr, "%s\n", text);
}

int __wrap_tcp_open(const struct tcp_options *tcp, struct transport **ret, char *why, size_t why_capacity)
{
    const char *rules = getenv("LOCKSTEP_FAULTS");
    int rc = __real_tcp_open(tcp, ret, why, why_capacity);
    if (rc != 0 || rules == NULL) return rc;
    struct fault_options fault = {.loop = tcp->loop,
                                  .owner = tcp->owner,
                                  .inner = *ret,
                                  .peer_count = tcp->peer_count,
                                  .rules = rules,
                                  .report = fault_print};
    (void)!getrandom(&fault.seed, sizeof fault.seed, 0);
    for (unsigned i = 0; i < tcp->peer_count; i++) fault.peers[i] = tcp->peers[i].name;
    return fault_open(&fault, ret, why, why_capacity);
}
