/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_sessions.c - writes a table of sessions and keys, and reads it back (sessions_read). The first half of the input drives the
 * table, which must survive the round trip unchanged. The second half corrupts the written bytes; reading them must
 * then fail or give a working table. The packed form of the bytes goes through the same steps. */
#include "statemachine/runner/sessions/sessions.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/formats.h"
#include "base/buffer.h"
#include "statemachine/runner/sessions/session_packing.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

static const struct session_limits limits = {
    .window = 16, .sessions_max = 8, .replies_bytes = 4096, .expiry_ns = 50, .keys_max = 8};

/* Judge a command. An odd seq stands for a key. */
static bool judge(struct sessions *sessions, uint64_t *session, uint64_t seq, struct reply *ret)
{
    if (seq % 2 == 0) return sessions_judge(sessions, *session, "ann", seq, ret);
    uint8_t request = (uint8_t)(*session % 2);
    *session = UINT64_C(1) << 63;
    return sessions_judge_key(sessions, (struct key_ids){.own = {*session, seq}}, "ann", &request, 1, ret);
}

static void happen(struct sessions *sessions, const uint8_t *bytes, size_t count)
{
    uint64_t now_ns = 1, position = 1;
    for (size_t i = 0; i + 2 < count; i += 3, position++) {
        uint64_t session = bytes[i + 1] % (position + 1), seq = bytes[i + 2];
        struct reply answer = {0};
        switch (bytes[i] % 8) {
        case 0: (void)sessions_begin(sessions, position, "ann", ""); break;
        case 1: (void)sessions_keep(sessions, session, "ann"); break;
        case 2:
            if (seq == 255)
                sessions_end_all(sessions);
            else
                (void)sessions_end(sessions, session, "ann");
            break;
        case 3: sessions_entry(sessions, (seq & 1) != 0, now_ns += bytes[i + 1]); break;
        default:
            if (!judge(sessions, &session, seq, &answer)) break;
            answer = (struct reply){
                .code = bytes[i], .position = position, .body = bytes, .body_bytes = (uint32_t)(seq < count ? seq : 0)};
            sessions_answered(sessions, session, seq, &answer);
        }
    }
}

static uint8_t *written(struct sessions *sessions, uint64_t *ret_bytes)
{
    if (sessions_freeze(sessions) != 0) abort();
    while (!sessions_freeze_step(sessions, SESSIONS_STEP_BYTES_MIN)) {
    }
    return sessions_thaw(sessions, ret_bytes);
}

static void corrupt_bytes(uint8_t *state, uint64_t state_bytes, const uint8_t *bytes, size_t count)
{
    for (size_t i = 0; i + 2 < count; i += 3)
        state[((uint64_t)bytes[i] << 8 | bytes[i + 1]) % state_bytes] ^= bytes[i + 2];
}

static struct buffer packed;

static int packed_append(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    (void)writer;
    if (count > 0 && !buffer_append(&packed, bytes, count)) abort();
    return 0;
}

/* Pack the state, apply these corruptions, and unpack it. Returns whether that gives the same state. */
static bool survives_packing(const uint8_t *state, uint64_t state_bytes, const uint8_t *bytes, size_t count)
{
    buffer_open(&packed, SIZE_MAX / 4);
    size_t copy_bytes = sessions_pack(state, state_bytes, &(struct lockstep_writer){.write = packed_append});
    uint8_t *copy = memcpy(malloc(copy_bytes), buffer_bytes(&packed), copy_bytes);
    buffer_close(&packed);

    corrupt_bytes(copy, copy_bytes, bytes, count);
    const bool is_same =
        sessions_unpack(&copy, &copy_bytes) == 0 && copy_bytes == state_bytes && memcmp(copy, state, state_bytes) == 0;
    free(copy);
    return is_same;
}

static struct sessions *opened(uint64_t retention_ns, uint32_t format_level)
{
    struct sessions *sessions;
    if (sessions_open(&limits, 1, &sessions) != 0) abort();
    sessions_set_format_level(sessions, format_level);
    sessions_set_key_retention(sessions, retention_ns);
    return sessions;
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    const uint64_t retention_ns = count % 2 * limits.expiry_ns; /* 0 selects the layout of version 0.5 */
    const uint32_t level = count % 4 < 2 ? FORMAT_LEVEL : FORMAT_LEVEL_MIN;
    struct sessions *one = opened(retention_ns, level), *copy = opened(retention_ns, level);
    struct sessions *corrupt = opened(retention_ns, level);
    uint64_t state_bytes, again_bytes;
    happen(one, bytes, count / 2);
    uint8_t *state = written(one, &state_bytes);
    int rc = sessions_read(copy, state, state_bytes);
    lk_assert(rc == 0);
    uint8_t *again = written(copy, &again_bytes);
    lk_assert(again_bytes == state_bytes);
    lk_assert(memcmp(again, state, state_bytes) == 0);
    free(again);

    const bool is_restored = survives_packing(state, state_bytes, bytes, 0);
    lk_assert(is_restored);
    (void)survives_packing(state, state_bytes, bytes + count / 2, count - count / 2);

    corrupt_bytes(state, state_bytes, bytes + count / 2, count - count / 2);
    if (sessions_read(corrupt, state, state_bytes) == 0) {
        for (uint64_t seq = 1; seq < 40; seq++) {
            struct reply answer = {0};
            uint64_t session = seq % 9;
            if (judge(corrupt, &session, seq, &answer))
                sessions_answered(corrupt, session, seq, &(struct reply){.position = seq});
        }
        free(written(corrupt, &again_bytes));
    } else {
        lk_assert(sessions_count(corrupt) == 0);
        lk_assert(sessions_key_count(corrupt) == 0);
    }
    free(state);
    sessions_close(one);
    sessions_close(copy);
    sessions_close(corrupt);
    return 0;
}
