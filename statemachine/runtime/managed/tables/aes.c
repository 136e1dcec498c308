/* SPDX-License-Identifier: Apache-2.0 */
/* aes.c - the AES block cipher. A plugin cannot link a cryptographic library without passing it on to every author.
 *
 * Only the S-box depends on the CPU, and every variant gives the same bytes. There is no lookup table, because its
 * cache misses would reveal the key. */
#include "statemachine/runtime/managed/tables/aes.h"

#include <string.h>

#ifdef __x86_64__
#include <sys/platform/x86.h>
#include <wmmintrin.h>
#elifdef __aarch64__
#include <sys/auxv.h>
#endif

/* A block as its four columns, each with its first row in the lowest byte. */
typedef uint32_t aes_columns __attribute__((vector_size(AES_BLOCK_BYTES)));
static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "a column is a little-endian number");

/* --- GF(2^8), for all bytes of a block at once --- */

/* All ones in each byte whose highest bit is set, and zero in the others. */
static aes_block galois_high_bits(aes_block bytes)
{
    return -(bytes >> 7);
}

static aes_block galois_double(aes_block bytes)
{
    return (bytes + bytes) ^ (galois_high_bits(bytes) & 0x1b);
}

static aes_block galois_multiply(aes_block first, aes_block second)
{
    aes_block product = {0};
    for (int bit = 0; bit < 8; bit++) {
        product = galois_double(product) ^ (first & galois_high_bits(second));
        second += second;
    }
    return product;
}

/* The inverse is the 254th power, which also maps 0 to 0. */
static aes_block galois_invert(aes_block bytes)
{
    const aes_block power_2 = galois_multiply(bytes, bytes);
    const aes_block power_3 = galois_multiply(power_2, bytes);
    const aes_block power_6 = galois_multiply(power_3, power_3);
    const aes_block power_12 = galois_multiply(power_6, power_6);
    const aes_block power_14 = galois_multiply(power_12, power_2);

    /* Four squarings lead from the 15th power to the 240th. */
    aes_block power = galois_multiply(power_12, power_3);
    for (int i = 0; i < 4; i++) power = galois_multiply(power, power);
    return galois_multiply(power, power_14);
}

/* --- SubBytes and ShiftRows --- */

aes_block aes_substitute_portably(aes_block state)
{
    const aes_block inverse = galois_invert(state);
    aes_block bytes = inverse ^ 0x63;
    for (int bits = 1; bits <= 4; bits++) bytes ^= inverse << bits | inverse >> (8 - bits);

    return __builtin_shufflevector(bytes, bytes, 0, 5, 10, 15, 4, 9, 14, 3, 8, 13, 2, 7, 12, 1, 6, 11);
}

/* Both instructions also add a round key, which is zero here. */
#ifdef __x86_64__
__attribute__((target("aes"))) static aes_block aes_substitute_x86(aes_block state)
{
    return (aes_block)_mm_aesenclast_si128((__m128i)state, _mm_setzero_si128());
}
#elifdef __aarch64__
static aes_block aes_substitute_arm(aes_block state)
{
    __asm__(".arch_extension aes\n\taese %0.16b, %1.16b" : "+w"(state) : "w"((aes_block){0}));
    return state;
}
#endif

static void aes_choose_substitute(struct aes *aes)
{
    aes->substitute = aes_substitute_portably;
#ifdef __x86_64__
    if (CPU_FEATURE_ACTIVE(AES)) aes->substitute = aes_substitute_x86;
#elifdef __aarch64__
    if ((getauxval(AT_HWCAP) & HWCAP_AES) != 0) aes->substitute = aes_substitute_arm;
#endif
}

/* --- the cipher --- */

/* Move each byte up in its column by so many rows. */
static aes_block aes_rotate_columns(aes_block state, int rows)
{
    const aes_columns columns = (aes_columns)state;
    return (aes_block)(columns >> 8 * rows | columns << (32 - 8 * rows));
}

static aes_block aes_mix_columns(aes_block state)
{
    const aes_block next_rows = aes_rotate_columns(state, 1);
    const aes_block sums = state ^ next_rows;
    return galois_double(sums) ^ next_rows ^ aes_rotate_columns(sums, 2);
}

void aes_expand_key(const uint8_t *key, size_t key_bytes, struct aes *ret)
{
    const size_t key_blocks = key_bytes / AES_BLOCK_BYTES;
    aes_choose_substitute(ret);
    ret->round_count = 6 + 4 * key_blocks;
    memcpy(ret->round_keys, key, key_bytes);

    aes_block round_constant = (aes_block)(aes_columns){1, 1, 1, 1};
    for (size_t round = key_blocks; round <= ret->round_count; round++) {
        /* ShiftRows has no effect on four equal columns, so this is SubWord. */
        const uint32_t last = ((aes_columns)ret->round_keys[round - 1])[3];
        aes_block addend = ret->substitute((aes_block)(aes_columns){last, last, last, last});
        if (round % key_blocks == 0) {
            addend = aes_rotate_columns(addend, 1) ^ round_constant;
            round_constant = galois_double(round_constant);
        }

        /* Each word includes the word before it. */
        aes_columns words = (aes_columns)ret->round_keys[round - key_blocks];
        words ^= (aes_columns){0, words[0], words[1], words[2]};
        words ^= (aes_columns){0, 0, words[0], words[1]};
        ret->round_keys[round] = (aes_block)words ^ addend;
    }
}

aes_block aes_encrypt(const struct aes *aes, aes_block block)
{
    block ^= aes->round_keys[0];
    for (size_t round = 1; round < aes->round_count; round++)
        block = aes_mix_columns(aes->substitute(block)) ^ aes->round_keys[round];

    return aes->substitute(block) ^ aes->round_keys[aes->round_count];
}
