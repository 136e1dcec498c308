/* SPDX-License-Identifier: Apache-2.0 */
/* kv.h - the suite that every implementation of storage/log/kv.h must pass: LMDB and the simulated map. */
#ifndef LOCKSTEP_TESTS_UNIT_CONFORMANCE_KV_H
#define LOCKSTEP_TESTS_UNIT_CONFORMANCE_KV_H

#include "storage/log/kv.h"

/* Each test program defines these. begin provides a place for a new map; end cleans up after the map is closed. */
const struct kv *conformance_kv_begin(char directory[256]);
void conformance_kv_end(void);

#endif
