/* SPDX-License-Identifier: Apache-2.0 */
/* aes.h - the AES block cipher, for encryption only. No branch and no address depends on a key or on the data.
 * Pure functions; any thread. Source: FIPS 197. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_AES_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_AES_H

#include <stddef.h>
#include <stdint.h>

enum { AES_BLOCK_BYTES = 16, AES_128_KEY_BYTES = 16, AES_256_KEY_BYTES = 32, AES_ROUNDS_MAX = 14 };

typedef uint8_t aes_block __attribute__((vector_size(AES_BLOCK_BYTES)));

struct aes {
    aes_block (*substitute)(aes_block state); /* SubBytes and ShiftRows, by the CPU's instruction if it has one */
    size_t round_count;
    aes_block round_keys[AES_ROUNDS_MAX + 1];
};

/* key_bytes  AES_128_KEY_BYTES or AES_256_KEY_BYTES */
void aes_expand_key(const uint8_t *key, size_t key_bytes, struct aes *ret);

aes_block aes_encrypt(const struct aes *aes, aes_block block);

/* `substitute` on a CPU without AES instructions. */
aes_block aes_substitute_portably(aes_block state);

#endif
