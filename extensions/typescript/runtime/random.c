/* SPDX-License-Identifier: Apache-2.0 */
/* random.c - the random numbers of a call. Those of a command are the same on every replica (TS3).
 *
 * The ChaCha20 key starts as the cluster's secret. It absorbs the call's identity 16 bytes at a time: each block's
 * output becomes the next key. The numbers of one call therefore reveal neither the secret nor the numbers of
 * another call.
 * Source: RFC 8439, 2.3; Bellare, Canetti and Krawczyk, "Pseudorandom functions revisited: the cascade
 * construction". */
#include <sys/param.h>

#include "extensions/typescript/runtime/engine.h"

/* The last include, because it redefines loops. */
#include "extensions/common/counted.h"

enum { INPUT_BYTES = 16, OUTPUT_WORDS = 16 };

static struct {
    struct lockstep_bytes subject;
    uint64_t words_taken;
    uint32_t key[LOCKSTEP_SECRET_BYTES / 4], output[OUTPUT_WORDS];
} generator;

static void chacha_mix(uint32_t *sum, uint32_t addend, uint32_t *rotated, int bits)
{
    *sum += addend;
    *rotated ^= *sum;
    *rotated = *rotated << bits | *rotated >> (32 - bits);
}

/* Compute one block into generator.output. The 16 input bytes take the place of the counter and the nonce. */
static void chacha_run(const void *input)
{
    uint32_t start[OUTPUT_WORDS];
    uint32_t *x = generator.output;
    memcpy(start, "expand 32-byte k", 16);
    memcpy(start + 4, generator.key, sizeof generator.key);
    memcpy(start + 12, input, INPUT_BYTES);
    memcpy(x, start, sizeof start);

    /* 20 rounds of four quarter rounds on a 4x4 matrix. Rounds alternate between columns and diagonals. */
    for (int quarter = 0; quarter < 80; quarter++) {
        const int slant = quarter / 4 % 2;
        const int a = quarter % 4;
        const int b = 4 + (a + slant) % 4;
        const int c = 8 + (a + 2 * slant) % 4;
        const int d = 12 + (a + 3 * slant) % 4;

        chacha_mix(&x[a], x[b], &x[d], 16);
        chacha_mix(&x[c], x[d], &x[b], 12);
        chacha_mix(&x[a], x[b], &x[d], 8);
        chacha_mix(&x[c], x[d], &x[b], 7);
    }

    for (int i = 0; i < OUTPUT_WORDS; i++) x[i] += start[i];
}

static void random_absorb(const void *bytes, size_t count)
{
    for (size_t at = 0; at < count; at += INPUT_BYTES) {
        uint8_t input[INPUT_BYTES] = {0};
        memcpy(input, (const uint8_t *)bytes + at, MIN(count - at, INPUT_BYTES));
        chacha_run(input);
        memcpy(generator.key, generator.output, sizeof generator.key);
    }
}

/* Derive the call's key from the cluster's secret, the log position and time, and the subject, such as the command's
 * bytes. */
static void random_make_key(void)
{
    /* Including the subject's length keeps its zero padding unambiguous. */
    const uint64_t call[] = {engine_state->command->position, engine_state->command->time_ns, generator.subject.count};
    memcpy(generator.key, engine_state->host->secret, sizeof generator.key);
    random_absorb(call, sizeof call);
    random_absorb(generator.subject.at, generator.subject.count);

    /* Equal queries can share all of that. Every other call has no nonce. */
    const struct lockstep_host *host = engine_state->host;
    const uint64_t nonce = LOCKSTEP_HAS(host, query_nonce) ? host->query_nonce(host->context) : 0;
    if (nonce != 0) random_absorb(&nonce, sizeof nonce);
}

void random_begin(struct lockstep_bytes subject)
{
    generator.subject = subject;
    generator.words_taken = 0;
}

uint32_t random_next(void)
{
    engine_volatile_reads++;

    /* The key is derived lazily, because most calls use no random numbers. */
    if (generator.words_taken == 0) random_make_key();
    if (generator.words_taken % OUTPUT_WORDS == 0) chacha_run((const uint64_t[]){generator.words_taken, 0});
    return generator.output[generator.words_taken++ % OUTPUT_WORDS];
}
