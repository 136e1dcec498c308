/* SPDX-License-Identifier: Apache-2.0 */
/* test_keys.c - idempotency keys, through the sessions that own them (E11). */
#include "statemachine/runner/sessions.h"

#include "tests/support/unit.h"

#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "lockstep/errors.h"

#define SECOND UINT64_C(1000000000)
#define HOUR   (3600 * SECOND)

enum { APPLIED = 1 }; /* from propose(): the command was new */

static struct session_limits limits;
static struct sessions *table;
static struct reply answer;
static uint64_t now_ns;
static log_position position;

static struct sessions *opened(uint64_t hash_key)
{
    struct sessions *sessions;
    ck_assert_int_eq(sessions_open(&limits, hash_key, &sessions), 0);
    return sessions;
}

static void set_up(void)
{
    limits = (struct session_limits){
        .window = 8, .sessions_max = 4, .replies_bytes = 4096, .expiry_ns = 60 * SECOND, .keys_max = 3};
    table = opened(1);
    sessions_entry(table, true, now_ns = 10 * HOUR);
    position = 0;
}

static void tear_down(void)
{
    sessions_close(table);
}

TEST_FIXTURE(set_up, tear_down);

static void pass(uint64_t ns)
{
    sessions_entry(table, false, now_ns += ns);
}

/* Judge the next command. If it is new, `reply` is its answer. Returns APPLIED, or else the error in `answer`. */
static int propose_with(const char *key, const char *request, struct reply reply)
{
    struct key_id id = key_id_of("ann", key, strlen(key));
    reply.position = ++position;
    if (!sessions_judge_key(table, id, request, strlen(request), &answer)) return answer.error;
    sessions_answered(table, id.session, id.seq, &reply);
    return APPLIED;
}

static struct reply reply_of(int32_t code, size_t bytes)
{
    static const uint8_t body[4096] = "reply";
    return (struct reply){.code = code, .index = 7, .body = body, .body_bytes = bytes};
}

static int propose(const char *key)
{
    return propose_with(key, "request", reply_of(0, 5));
}

#define CALL_HASH(payload) key_call_hash((const uint8_t *)(payload), sizeof(payload) - 1)
#define ENTRY_A            "\x1a\x05\x0a\x01k\x10\x01"
#define ENTRY_B            "\x1a\x05\x10\x02\x0a\x01l"

TEST(the_hash_of_a_call_ignores_the_order_of_fields_and_of_a_map)
{
    ck_assert_uint_eq(CALL_HASH("/a\0\x08\x01\x10\x02"), CALL_HASH("/a\0\x10\x02\x08\x01"));
    ck_assert_uint_eq(CALL_HASH("/a\0\x22\x0e" ENTRY_A ENTRY_B), CALL_HASH("/a\0\x22\x0e" ENTRY_B ENTRY_A));
    ck_assert_uint_ne(CALL_HASH("/a\0\x08\x01"), CALL_HASH("/b\0\x08\x01"));
    ck_assert_uint_ne(CALL_HASH("/a\0\x08\x01\x10\x02"), CALL_HASH("/a\0\x08\x02\x10\x01"));
    ck_assert_uint_ne(CALL_HASH("/a\0\x0a\x01x\x0a\x01y"), CALL_HASH("/a\0\x0a\x01y\x0a\x01x")); /* a list */
    ck_assert_uint_ne(CALL_HASH("/a\0" ENTRY_A), CALL_HASH("/a\0" ENTRY_A ENTRY_A));
    ck_assert_uint_ne(CALL_HASH("/a\0\x0a\x00"), CALL_HASH("/a\0"));
    ck_assert_uint_ne(CALL_HASH("/a\0\x08\x01\xff"), CALL_HASH("/a\0\x08\x01\xfe"));
    ck_assert_uint_ne(CALL_HASH("/a"), CALL_HASH(""));
}

static uint8_t *thawed(struct sessions *sessions, uint64_t *ret_bytes)
{
    while (!sessions_freeze_step(sessions, SESSIONS_STEP_BYTES_MIN)) continue;
    return sessions_thaw(sessions, ret_bytes);
}

static uint8_t *written(struct sessions *sessions, uint64_t *ret_bytes)
{
    ck_assert_int_eq(sessions_freeze(sessions), 0);
    return thawed(sessions, ret_bytes);
}

TEST(a_repetition_gets_the_first_answer)
{
    ck_assert_int_eq(propose_with("a", "request", reply_of(9, 5)), APPLIED);
    ck_assert_int_eq(propose("b"), APPLIED);
    ck_assert_int_eq(propose("a"), 0);
    ck_assert_int_eq(answer.code, 9);
    ck_assert_uint_eq(answer.index, 7);
    ck_assert_uint_eq(answer.position, 1);
    ck_assert_uint_eq(answer.body_bytes, 5);
    ck_assert_mem_eq(answer.body, "reply", 5);
    ck_assert_uint_eq(sessions_key_count(table), 2);
}

TEST(the_same_key_with_another_request_is_refused)
{
    ck_assert_int_eq(propose("a"), APPLIED);
    ck_assert_int_eq(propose_with("a", "other", reply_of(0, 0)), LOCKSTEP_EINVAL);
    ck_assert_int_eq(answer.code, SESSIONS_CODE_KEY);
    ck_assert_int_eq(propose("a"), 0);
}

TEST(a_key_belongs_to_one_client_and_is_no_session)
{
    const struct key_id id = key_id_of("ann", "a", 1);
    ck_assert(session_is_key(id.session));
    ck_assert_uint_ne(id.session, key_id_of("bob", "a", 1).session);
    ck_assert_uint_ne(id.session, key_id_of("an", "na", 2).session);
    ck_assert_uint_eq(key_id_of(NULL, "a", 1).session, key_id_of("", "a", 1).session);
    ck_assert_int_eq(propose("a"), APPLIED);
    ck_assert(!sessions_judge(table, id.session, "ann", id.seq, &answer));
    ck_assert_int_eq(answer.error, LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(sessions_begin(table, id.session, "ann", ""), LOCKSTEP_EINVAL);
}

TEST(a_key_is_kept_for_an_hour_without_outages_and_rewinds)
{
    ck_assert_int_eq(propose("a"), APPLIED);
    pass(HOUR / 2);
    sessions_entry(table, true, now_ns += 5 * HOUR);
    sessions_entry(table, false, now_ns -= 8 * HOUR);
    pass(HOUR / 2 - 1);
    ck_assert_int_eq(propose("a"), 0);
    pass(1);
    ck_assert_uint_eq(sessions_key_count(table), 0);
    ck_assert_uint_eq(sessions_hash(table).low, 0);
    ck_assert_int_eq(propose("a"), APPLIED);
}

TEST(a_full_table_forgets_its_oldest_key_but_never_a_young_one)
{
    ck_assert_int_eq(propose("a"), APPLIED);
    pass(SECOND);
    ck_assert_int_eq(propose("b"), APPLIED);
    ck_assert_int_eq(propose("c"), APPLIED);
    pass(59 * SECOND - 1);
    ck_assert_int_eq(propose("d"), LOCKSTEP_EFULL);
    ck_assert_int_eq(answer.code, SESSIONS_CODE_KEY);
    ck_assert_int_eq(propose("a"), 0);
    pass(1);
    sessions_entry(table, true, now_ns += SECOND); /* an election does not make the keys young again */
    ck_assert_int_eq(propose("d"), APPLIED);
    ck_assert_int_eq(propose("b"), 0);
    ck_assert_int_eq(propose("a"), LOCKSTEP_EFULL);
}

TEST(a_key_outlives_its_reply_and_the_incarnation)
{
    ck_assert_int_eq(propose_with("refused", "request", reply_of(9, 5)), APPLIED);
    ck_assert_int_eq(propose_with("skipped", "request", (struct reply){.error = LOCKSTEP_ESKIPPED}), APPLIED);
    ck_assert_int_eq(propose("skipped"), LOCKSTEP_ESKIPPED);
    ck_assert_uint_eq(answer.position, 2);
    ck_assert_uint_eq(sessions_skipped_count(table), 1);
    for (uint64_t seq = 1; seq <= 3; seq++) { /* a session's replies fill the ring */
        struct reply reply = reply_of(0, 2000);
        sessions_answered(table, 1, seq, &reply);
    }
    sessions_end_all(table);
    ck_assert_int_eq(propose("refused"), LOCKSTEP_EREPLIED);
    ck_assert_int_eq(answer.code, 9);
    ck_assert_uint_eq(answer.position, 1);
    ck_assert_int_eq(propose("skipped"), LOCKSTEP_ESKIPPED);
}

TEST(a_key_that_is_used_anew_never_gets_the_reply_of_its_earlier_use)
{
    ck_assert_int_eq(propose("a"), APPLIED);
    pass(HOUR);
    ck_assert_int_eq(propose_with("a", "request", reply_of(0, 3000)), APPLIED); /* too long to keep */
    ck_assert_int_eq(propose("a"), LOCKSTEP_EREPLIED);
}

TEST(corrupt_keys_are_refused)
{
    enum { KEYS_AT = 80 + 16 };
    ck_assert_int_eq(propose_with("a", "request", reply_of(0, 3000)), APPLIED);
    pass(SECOND);
    ck_assert_int_eq(propose("b"), APPLIED);
    uint64_t bytes;
    uint8_t *state = written(table, &bytes);
    struct key right[2];
    memcpy(right, state + KEYS_AT, sizeof right);
    for (int i = 0; i <= 8; i++) {
        struct key keys[2] = {right[0], right[1]};
        if (i == 0) keys[0].id.session = 1;
        if (i == 1) keys[0].id = keys[1].id;
        if (i == 2) keys[0].position = keys[1].position;
        if (i == 3) keys[0].added_ns -= HOUR;
        if (i == 4) keys[1].added_ns -= 2 * SECOND;
        if (i == 5) keys[0].code = LOCKSTEP_EIO;
        if (i == 6) keys[1].position++; /* not that of its reply */
        if (i == 7) keys[1].id.seq++;
        memcpy(state + KEYS_AT, keys, sizeof keys);
        struct sessions *other = opened(2);
        ck_assert_int_eq(sessions_read(other, state, bytes), i < 8 ? LOCKSTEP_ECORRUPT : 0);
        ck_assert_uint_eq(sessions_key_count(other), i < 8 ? 0 : 2);
        sessions_close(other);
    }
    free(state);
}

/* Run random commands and entries on `table`. Returns a digest of the answers. */
static uint64_t happen(struct random *random, uint64_t count)
{
    uint64_t digest = 0;
    for (; count > 0; count--) {
        if (random_below(random, 8) == 0)
            pass(random_below(random, 300) == 0 ? HOUR : random_below(random, 9 * SECOND));
        char key[] = {(char)random_between(random, 1, 255), 0};
        size_t bytes = random_below(random, 50) == 0 ? 3000 : random_below(random, 40);
        int rc = propose_with(key, random_below(random, 20) == 0 ? "other" : "request", reply_of(key[0] & 1, bytes));
        digest = digest * 31 + (rc == APPLIED ? 0 : (uint64_t)rc + answer.position * 64 + answer.body_bytes);
    }
    return digest;
}

TEST(a_replica_from_a_snapshot_that_was_written_during_commands_goes_on_alike) /* E6 */
{
    struct random random;
    random_seed(&random, unit_seed(0x6b657973));
    sessions_close(table);
    limits.keys_max = 60;
    table = opened(1);
    sessions_entry(table, true, now_ns);
    for (uint64_t rounds = unit_rounds(200); rounds > 0; rounds--) {
        struct random again = random;
        uint64_t then_ns = now_ns, count = random_below(&random, 400), bytes, copy_bytes;
        log_position then = position;
        ck_assert_int_eq(sessions_freeze(table), 0);
        bool is_written = sessions_freeze_step(table, SESSIONS_STEP_BYTES_MIN);
        ck_assert(!is_written || sessions_key_count(table) * sizeof(struct key) <= SESSIONS_STEP_BYTES_MIN);
        uint64_t digest = happen(&random, count);
        uint8_t *state = thawed(table, &bytes);
        ck_assert_uint_le(bytes, sessions_state_bytes_max(&limits));

        struct sessions *original = table;
        table = opened(2);
        ck_assert_int_eq(sessions_read(table, state, bytes), 0);
        free(state);
        now_ns = then_ns;
        position = then;
        ck_assert_uint_eq(happen(&again, random_below(&again, 400)), digest);
        ck_assert_uint_eq(sessions_hash(table).low, sessions_hash(original).low);
        ck_assert((sessions_hash(table).high == 0) == (sessions_key_count(table) == 0));
        state = written(original, &bytes);
        uint8_t *copy = written(table, &copy_bytes);
        ck_assert_uint_eq(copy_bytes, bytes);
        ck_assert_mem_eq(copy, state, bytes);
        free(state);
        free(copy);
        sessions_close(table);
        table = original;
    }
}
