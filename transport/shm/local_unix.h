/* SPDX-License-Identifier: Apache-2.0 */
/* local_unix.h - the links of local_link.h over Unix sockets. Thread: loop. */
#ifndef LOCKSTEP_TRANSPORT_SHM_LOCAL_UNIX_H
#define LOCKSTEP_TRANSPORT_SHM_LOCAL_UNIX_H

#include <uv.h>

#include "transport/shm/local_link.h"

/* Allocates. ENOMEM. Does not listen yet. After `close` the loop must run until the handles are closed. */
int local_unix_open(uv_loop_t *loop, struct local_link **ret);

#endif
