/* SPDX-License-Identifier: Apache-2.0 */
/* sim_kv.h - an in-memory ordered map behind storage/log/kv.h. A commit is atomic and durable. The map shares its
 * disk's power: the seed decides whether a commit that meets a power cut takes effect. One thread. */
#ifndef LOCKSTEP_KIT_SIM_HOST_SIM_KV_H
#define LOCKSTEP_KIT_SIM_HOST_SIM_KV_H

#include "storage/log/kv.h"
#include "kit/sim/host/sim_disk.h"

struct sim_kv;

struct sim_kv *sim_kv_open(struct sim_disk *disk);
void sim_kv_close(struct sim_kv *sim); /* before its disk; takes NULL */
const struct kv *sim_kv(struct sim_kv *sim);

/* Limit the map's values to `bytes` in total; more fails with ENOSPC. UINT64_MAX = no limit. */
void sim_kv_capacity(struct sim_kv *sim, uint64_t bytes);

uint64_t sim_kv_bytes(const struct sim_kv *sim); /* of values, now */

/* Let `count` more readers open. Further readers fail with ENOMEM. */
void sim_kv_readers_left(struct sim_kv *sim, uint32_t count);
uint32_t sim_kv_active_readers(const struct sim_kv *sim); /* read transactions that are neither reset nor ended */

/* A value's bytes, for tests that corrupt them; NULL = none. */
uint8_t *sim_kv_value(struct sim_kv *sim, uint32_t table, uint64_t key, size_t *ret_bytes);

/* sim_kv_copy() makes a new map of the committed contents; a write may be under way. sim_kv_put_back() replaces the
 * map's contents with the copy's; the map must not be open then. */
struct sim_kv *sim_kv_copy(const struct sim_kv *sim, struct sim_disk *disk);
void sim_kv_put_back(struct sim_kv *sim, const struct sim_kv *copy);

#endif
