/* SPDX-License-Identifier: Apache-2.0 */
/* crc32c.h - CRC32C, the checksum of headers, log entries and frames. Pure functions; any thread.
 * ISA-L computes 22 GB/s at 256 bytes and 47 GB/s at 4 KiB; a byte table reaches 0.5 GB/s. */
#ifndef LOCKSTEP_BASE_CRC32C_H
#define LOCKSTEP_BASE_CRC32C_H

#include <stddef.h>
#include <stdint.h>

/* The standard CRC32C: 0xe3069283 for "123456789", 0 for no bytes. */
uint32_t crc32c(const void *bytes, size_t count);

/* Continue a checksum: crc32c_extend(crc32c(a, n), b, m) is the checksum of a followed by b. */
uint32_t crc32c_extend(uint32_t crc, const void *bytes, size_t count);

/* The same result from a small table. Used where ISA-L does not exist, and in tests to check ISA-L. */
uint32_t crc32c_extend_by_table(uint32_t crc, const void *bytes, size_t count);

#endif
