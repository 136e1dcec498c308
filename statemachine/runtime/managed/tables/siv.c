/* SPDX-License-Identifier: Apache-2.0 */
/* siv.c - AES-SIV and its key derivation, both of which are built on AES-CMAC (RFC 4493). Only lengths decide branches.
 */
#include "statemachine/runtime/managed/tables/siv.h"

#include <endian.h>
#include <string.h>

#include "base/assert.h"
#include "base/copy.h"
#include "statemachine/runtime/managed/tables/aes.h"

/* --- blocks --- */

static aes_block block_load(const uint8_t *bytes)
{
    aes_block block;
    memcpy(&block, bytes, sizeof block);
    return block;
}

/* Fill up fewer bytes than a block has with a single 1 bit and then zeros. */
static aes_block block_pad(const uint8_t *bytes, size_t count)
{
    uint8_t padded[AES_BLOCK_BYTES] = {0};
    *copy_bytes(padded, bytes, count) = 0x80;
    return block_load(padded);
}

/* Multiply by x in GF(2^128). */
static aes_block block_double(aes_block block)
{
    const aes_block carries = block >> 7;
    aes_block moved = __builtin_shufflevector(carries, carries, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 0);
    moved[AES_BLOCK_BYTES - 1] = (uint8_t)(-carries[0] & 0x87);
    return (block + block) ^ moved;
}

/* --- CMAC --- */

struct cmac {
    struct aes aes;
    aes_block whole_subkey, padded_subkey; /* for the last block: K1 and K2 */
};

static void cmac_set_key(struct cmac *cmac, const uint8_t *key, size_t key_bytes)
{
    aes_expand_key(key, key_bytes, &cmac->aes);
    cmac->whole_subkey = block_double(aes_encrypt(&cmac->aes, (aes_block){0}));
    cmac->padded_subkey = block_double(cmac->whole_subkey);
}

static aes_block cmac_compute(const struct cmac *cmac, const uint8_t *bytes, size_t count)
{
    aes_block chain = {0};
    for (; count > AES_BLOCK_BYTES; bytes += AES_BLOCK_BYTES, count -= AES_BLOCK_BYTES)
        chain = aes_encrypt(&cmac->aes, chain ^ block_load(bytes));

    if (count == AES_BLOCK_BYTES) return aes_encrypt(&cmac->aes, chain ^ block_load(bytes) ^ cmac->whole_subkey);
    return aes_encrypt(&cmac->aes, chain ^ block_pad(bytes, count) ^ cmac->padded_subkey);
}

struct siv_key siv_derive_key(const uint8_t secret[SIV_SECRET_BYTES], const char *label)
{
    const size_t label_bytes = strlen(label);
    lk_assert(label_bytes <= SIV_LABEL_BYTES_MAX);

    /* The input is a counter, the label, a zero byte, an empty context, and the key's length in bits. */
    uint8_t input[sizeof(uint32_t) + SIV_LABEL_BYTES_MAX + 1 + sizeof(uint32_t)] = {0};
    const uint32_t key_bits = htobe32(8 * SIV_KEY_BYTES);
    uint8_t *end = copy_bytes(input + sizeof(uint32_t), label, label_bytes + 1);
    end = copy_bytes(end, &key_bits, sizeof key_bits);

    struct cmac cmac;
    struct siv_key key;
    cmac_set_key(&cmac, secret, SIV_SECRET_BYTES);
    for (size_t at = 0; at < SIV_KEY_BYTES; at += AES_BLOCK_BYTES) {
        input[sizeof(uint32_t) - 1]++;
        const aes_block output = cmac_compute(&cmac, input, (size_t)(end - input));
        memcpy(key.bytes + at, &output, sizeof output);
    }
    return key;
}

/* --- SIV --- */

/* S2V, with the first half of the key. The text is changed, and then restored. */
static aes_block siv_compute_tag(const struct siv_key *key, struct siv_associated_data associated, uint8_t *text,
                                 size_t text_bytes)
{
    static const uint8_t zeros[AES_BLOCK_BYTES];
    struct cmac cmac;
    cmac_set_key(&cmac, key->bytes, AES_128_KEY_BYTES);

    aes_block sum = cmac_compute(&cmac, zeros, sizeof zeros);
    for (size_t i = 0; i < associated.count; i++)
        sum = block_double(sum) ^ cmac_compute(&cmac, associated.parts[i].at, associated.parts[i].count);

    if (text_bytes < AES_BLOCK_BYTES) {
        sum = block_double(sum) ^ block_pad(text, text_bytes);
        return cmac_compute(&cmac, (const uint8_t *)&sum, sizeof sum);
    }

    uint8_t *last = text + text_bytes - AES_BLOCK_BYTES;
    const aes_block original = block_load(last);
    sum ^= original;
    memcpy(last, &sum, sizeof sum);

    const aes_block tag = cmac_compute(&cmac, text, text_bytes);
    memcpy(last, &original, sizeof original);
    return tag;
}

/* Counter mode, with the second half of the key. It encrypts and decrypts. */
static void siv_apply_keystream(const struct siv_key *key, aes_block tag, uint8_t *text, size_t text_bytes)
{
    struct aes aes;
    aes_expand_key(key->bytes + AES_128_KEY_BYTES, AES_128_KEY_BYTES, &aes);

    /* SIV clears these two bits, so that the counter never carries into its upper half. */
    tag[8] &= 0x7f;
    tag[12] &= 0x7f;
    uint64_t counter[2];
    memcpy(counter, &tag, sizeof counter);

    for (size_t at = 0; at < text_bytes; at += AES_BLOCK_BYTES) {
        const aes_block keystream = aes_encrypt(&aes, block_load((const uint8_t *)counter));
        for (size_t i = 0; i < AES_BLOCK_BYTES && at + i < text_bytes; i++) text[at + i] ^= keystream[i];
        counter[1] = htobe64(be64toh(counter[1]) + 1);
    }
}

void siv_encrypt(const struct siv_key *key, struct siv_associated_data associated, uint8_t *message, size_t text_bytes)
{
    uint8_t *text = message + SIV_TAG_BYTES;
    const aes_block tag = siv_compute_tag(key, associated, text, text_bytes);

    memcpy(message, &tag, sizeof tag);
    siv_apply_keystream(key, tag, text, text_bytes);
}

bool siv_decrypt(const struct siv_key *key, struct siv_associated_data associated, uint8_t *message, size_t text_bytes)
{
    uint8_t *text = message + SIV_TAG_BYTES;
    const aes_block tag = block_load(message);
    siv_apply_keystream(key, tag, text, text_bytes);

    /* The time of the comparison must not reveal how much of a forged tag is right. */
    const aes_block difference = tag ^ siv_compute_tag(key, associated, text, text_bytes);
    uint64_t halves[2];
    memcpy(halves, &difference, sizeof halves);
    return (halves[0] | halves[1]) == 0;
}
