/* SPDX-License-Identifier: Apache-2.0 */
/* step_digest.h - hashes the output of a service's query on its way to the runner, so that the witness can compare
 * replicas. Thread: one. */
#ifndef LOCKSTEP_KIT_SIM_STEP_DIGEST_H
#define LOCKSTEP_KIT_SIM_STEP_DIGEST_H

#include "lockstep/service.h"

struct step_digest {
    struct lockstep_call call; /* first; give this to serve() in place of the runner's call */
    struct lockstep_call *outer;
    uint64_t input_hash;  /* of everything besides the state on which the output may depend */
    uint64_t output_hash; /* of everything that serve() has done with `call` */
};

/* path  of the method, whose number may differ between versions */
struct step_digest step_digest_of(struct lockstep_call *outer, const char *path);

#endif
