/* SPDX-License-Identifier: Apache-2.0 */
/* siv.h - deterministic authenticated encryption with AES-SIV, and the derivation of its key. Equal inputs give equal
 * outputs, so replicas agree. The output reveals only the length of the plaintext, and whether two inputs are equal.
 * Pure functions; any thread. Source: RFC 5297 (AEAD_AES_SIV_CMAC_256); NIST SP 800-108 (counter mode, with CMAC). */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_SIV_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_SIV_H

#include "lockstep/state.h"

enum { SIV_KEY_BYTES = 32, SIV_TAG_BYTES = 16, SIV_SECRET_BYTES = 32, SIV_LABEL_BYTES_MAX = 64 };

struct siv_key {
    uint8_t bytes[SIV_KEY_BYTES];
};

/* Derive the key for one purpose. It reveals neither the secret nor the key of another label. */
struct siv_key siv_derive_key(const uint8_t secret[SIV_SECRET_BYTES], const char *label);

/* What the tag covers besides the plaintext. The recipient must know it. */
struct siv_associated_data {
    const struct lockstep_bytes *parts;
    size_t count;
};

/* Encrypt in place. `message` has SIV_TAG_BYTES for the tag, and then the `text_bytes` of the plaintext. */
void siv_encrypt(const struct siv_key *key, struct siv_associated_data associated, uint8_t *message, size_t text_bytes);

/* The reverse. Returns false if the message is not authentic, and then the text must not be used. */
[[nodiscard]] bool siv_decrypt(const struct siv_key *key, struct siv_associated_data associated, uint8_t *message,
                               size_t text_bytes);

#endif
