/* SPDX-License-Identifier: Apache-2.0 */
/* stateless.h - the members of struct lockstep_machine for a plain machine that claims to have no state. */
#ifndef LOCKSTEP_TESTS_SUPPORT_STATELESS_H
#define LOCKSTEP_TESTS_SUPPORT_STATELESS_H

#include "lockstep/machine.h"

static inline int stateless_open(const struct lockstep_host *host, void **ret_machine)
{
    (void)host;
    *ret_machine = NULL;
    return 0;
}

static inline void stateless_close(void *machine)
{
    (void)machine;
}

static inline struct lockstep_hash stateless_hash(void *machine)
{
    (void)machine;
    return (struct lockstep_hash){1, 1};
}

static inline int stateless_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)machine, (void)snapshot, (void)writer;
    return 0;
}

static inline int stateless_restore(void *machine, struct lockstep_reader *reader)
{
    (void)machine, (void)reader;
    return 0;
}

#define STATELESS(its_name)                                                                                            \
    .size = sizeof(struct lockstep_machine), .abi = LOCKSTEP_MACHINE_ABI, .name = (its_name), .version = "1",          \
    .open = stateless_open, .close = stateless_close, .hash = stateless_hash, .snapshot_write = stateless_write,       \
    .restore = stateless_restore

#endif
