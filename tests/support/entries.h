/* SPDX-License-Identifier: Apache-2.0 */
/* entries.h - entries for tests: whole, chained, with recognisable payloads. */
#ifndef LOCKSTEP_TESTS_SUPPORT_ENTRIES_H
#define LOCKSTEP_TESTS_SUPPORT_ENTRIES_H

#include <stddef.h>
#include <stdint.h>

#include "proto/log/entry.h"

/* Write the entry that follows *base, and advance *base. The entry has `commands` commands of payload_bytes each,
 * filled from `fill`. `to` must have space. Returns the entry's size in bytes. */
uint32_t entries_make(uint8_t *to, struct entry_base *base, raft_term term, uint32_t commands, uint32_t payload_bytes,
                      uint64_t fill, struct entry_header *ret_header);

/* Bytes that entries_make() will write. */
uint32_t entries_bytes(uint32_t commands, uint32_t payload_bytes);

#endif
