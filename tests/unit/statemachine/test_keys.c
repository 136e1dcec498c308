/* SPDX-License-Identifier: Apache-2.0 */
/* test_keys.c - idempotency keys, through the sessions that own them (E11). */
#include "statemachine/runner/sessions/sessions.h"

#include "tests/support/unit.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/buffer.h"
#include "base/formats.h"
#include "base/random.h"
#include "lockstep/errors.h"
#include "statemachine/runner/sessions/session_packing.h"

#define SECOND UINT64_C(1000000000)
#define HOUR   (3600 * SECOND)

enum { APPLIED = 1 }; /* from propose(): the command was new */

static struct session_limits limits;
static struct sessions *table;
static struct reply answer;
static uint64_t now_ns;
static log_position position;
static uint64_t retention_ns;
static uint32_t format_level;
static const char *client;

static struct sessions *opened(uint64_t hash_key)
{
    struct sessions *sessions;
    ck_assert_int_eq(sessions_open(&limits, hash_key, &sessions), 0);
    sessions_set_format_level(sessions, format_level);
    sessions_set_key_retention(sessions, retention_ns);
    return sessions;
}

static void set_up(void)
{
    limits = (struct session_limits){
        .window = 8, .sessions_max = 4, .replies_bytes = 4096, .expiry_ns = 60 * SECOND, .keys_max = 3};
    retention_ns = 0;
    format_level = FORMAT_LEVEL;
    client = "ann";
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
    struct key_id id = key_id_of(client, key, strlen(key));
    struct key_id shared = {0, 0};
    if (key_sharing_includes(key_sharing_at(format_level), client)) shared = key_shared_id_of(client, key, strlen(key));

    const uint64_t date_ms = key_text_date_ms(key, strlen(key));
    if (date_ms != 0 && retention_ns != 0) {
        id.seq = key_seq_with_date(id.seq, date_ms);
        shared.seq = key_seq_with_date(shared.seq, date_ms);
    }

    reply.position = ++position;
    if (!sessions_judge_key(table, (struct key_ids){id, shared}, client, request, strlen(request), &answer))
        return answer.error;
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

TEST(the_id_of_a_key_is_that_of_every_release_whatever_was_hashed_before)
{
    static const struct {
        const char *client;
        struct key_id id;
    } known[] = {
        {"ann", {UINT64_C(0x8fd8cf9fe780d89b), UINT64_C(0xf829891c8d8a87f5)}},
        {"an", {UINT64_C(0x8761abd789bf2a29), UINT64_C(0x3f9e8f82b2500cd1)}},
        {NULL, {UINT64_C(0x89bab8cd84a9f812), UINT64_C(0x657288bd93be8711)}},
    };

    for (unsigned i = 0; i < 12; i++) {
        const struct key_id id = key_id_of(known[i / 2 % 3].client, "a", 1);
        ck_assert_mem_eq(&id, &known[i / 2 % 3].id, sizeof id);
    }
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

TEST(without_a_retention_a_full_table_forgets_its_oldest_key_but_never_a_young_one)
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

static void set_retention(uint64_t ns)
{
    sessions_set_key_retention(table, retention_ns = ns);
}

static void begin_with(uint32_t keys_max, uint64_t ns)
{
    sessions_close(table);
    limits.keys_max = keys_max;
    retention_ns = ns;
    table = opened(1);
    sessions_entry(table, true, now_ns);
}

static int propose_dated(uint64_t date_ns, unsigned number)
{
    char key[64];
    snprintf(key, sizeof key, "lockstep-%013" PRIu64 "-%u", date_ns / 1000000, number);
    return propose(key);
}

/* A key like those of the client libraries. Valid until the next call. */
static const char *generated(uint64_t date_ns, unsigned number)
{
    static char key[64];
    snprintf(key, sizeof key, "lockstep-%013" PRIu64 "-%032x", date_ns / 1000000, number);
    return key;
}

static void set_format_level(uint32_t level)
{
    sessions_set_format_level(table, format_level = level);
}

/* Replace the table by one that is read from its snapshot. */
static void restart(void)
{
    uint64_t bytes;
    uint8_t *state = written(table, &bytes);
    sessions_close(table);

    table = opened(2);
    ck_assert_int_eq(sessions_read(table, state, bytes), 0);
    free(state);
}

/* Send new ordinary keys as this client until one is rejected. Returns how many were applied. */
static unsigned use_share(const char *name)
{
    client = name;
    for (unsigned count = 0;; count++) {
        char key[32];
        snprintf(key, sizeof key, "k%" PRIu64, position);
        const int rc = propose(key);
        if (rc == APPLIED) continue;

        ck_assert_int_eq(rc, LOCKSTEP_EFULL);
        ck_assert_int_eq(sessions_key_verdict(table), KEY_SHARE_USED);
        return count;
    }
}

static uint64_t window_of_answer_ns(void)
{
    uint64_t ns;
    ck_assert_uint_eq(answer.body_bytes, sizeof ns);
    memcpy(&ns, answer.body, sizeof ns);
    return ns;
}

TEST(only_a_key_of_the_exact_form_has_a_date)
{
    static const char *const others[] = {"lockstep-1800000000000",   "lockstep-180000000000-ab",
                                         "lockstep-18000000000x0-a", "Lockstep-1800000000000-",
                                         "lockstep-9800000000000-a", "lockstep-18000000000000-a"};
    ck_assert_uint_eq(key_text_date_ms("lockstep-1800000000000-a", 24), UINT64_C(1800000000000));
    for (size_t i = 0; i < sizeof others / sizeof *others; i++)
        ck_assert_uint_eq(key_text_date_ms(others[i], strlen(others[i])), 0);
}

TEST(dated_keys_have_no_limit_and_evict_no_ordinary_key) /* E12 */
{
    const uint64_t first_ns = now_ns;
    begin_with(3, 600 * SECOND);
    ck_assert_int_eq(propose("order-1"), APPLIED);
    for (unsigned i = 0; i < 100; i++) {
        ck_assert_int_eq(propose_dated(now_ns, i), APPLIED);
        pass(SECOND);
    }

    ck_assert_int_ne(propose("order-1"), APPLIED);
    ck_assert_int_eq(propose_dated(first_ns + 97 * SECOND, 97), 0);
    ck_assert_int_eq(propose_dated(first_ns + 96 * SECOND, 96), LOCKSTEP_EWINDOW);
    ck_assert_int_eq(answer.code, SESSIONS_CODE_KEY);
    ck_assert_uint_eq(window_of_answer_ns(), 4 * SECOND);

    pass(9 * HOUR);
    ck_assert_uint_eq(sessions_key_count(table), 0);
    ck_assert_int_eq(propose_dated(first_ns + 99 * SECOND, 99), LOCKSTEP_EWINDOW);
    ck_assert_uint_eq(window_of_answer_ns(), limits.expiry_ns);
}

TEST(most_dated_keys_leave_when_no_client_retries_them_any_more)
{
    begin_with(32, 600 * SECOND);
    for (unsigned i = 0; i < 30; i++) ck_assert_int_eq(propose_dated(now_ns, i), APPLIED);

    pass(90 * SECOND - 1);
    ck_assert_uint_eq(sessions_key_count(table), 30);
    pass(1);
    ck_assert_uint_eq(sessions_key_count(table), 2);
    ck_assert_int_eq(propose_dated(now_ns - 60 * SECOND, 0), APPLIED); /* from a slow clock */
}

TEST(a_date_in_the_future_rejects_no_other_key_and_is_applied_once) /* E12 */
{
    const uint64_t date_ns = now_ns + 60 * SECOND;
    begin_with(3, 600 * SECOND);
    ck_assert_int_eq(propose_dated(date_ns, 0), APPLIED);
    for (unsigned i = 1; i < 10; i++) {
        ck_assert_int_eq(propose_dated(now_ns, i), APPLIED);
        pass(SECOND);
    }

    pass(100 * SECOND);
    ck_assert_int_eq(propose_dated(date_ns, 0), 0);
    pass(HOUR);
    ck_assert_int_eq(propose_dated(date_ns, 0), LOCKSTEP_EWINDOW);
}

TEST(a_key_from_a_fast_clock_is_recognized_until_its_date_is_too_old) /* E12 */
{
    const uint64_t date_ns = now_ns + 2 * HOUR;
    begin_with(3, 60 * SECOND);
    ck_assert_int_eq(propose_dated(date_ns, 0), APPLIED);
    pass(60 * SECOND);

    /* The key takes no space from ordinary keys, and its date rejects none from a slow clock. */
    ck_assert_uint_eq(use_share("bulk"), 3);
    client = "ann";
    for (unsigned minute = 1; minute < 180; minute++) {
        if (minute == 30) restart();
        ck_assert_int_eq(propose_dated(date_ns, 0), LOCKSTEP_EREPLIED);
        ck_assert_uint_eq(answer.position, 1);
        pass(60 * SECOND - (minute == 179));
    }
    ck_assert_int_eq(propose_dated(now_ns - 2 * HOUR, 1), APPLIED);

    pass(1);
    ck_assert_int_eq(propose_dated(date_ns, 0), LOCKSTEP_EWINDOW);
}

TEST(only_the_newest_keys_from_fast_clocks_are_parked)
{
    const uint64_t date_ns = now_ns + 1000 * HOUR;
    begin_with(KEYS_PARKED_MAX + 1, 60 * SECOND);
    for (unsigned i = 0; i <= KEYS_PARKED_MAX; i++) ck_assert(propose_dated(date_ns, i) == APPLIED);
    pass(HOUR);
    restart();

    ck_assert_uint_eq(sessions_key_count(table), KEYS_PARKED_MAX);
    ck_assert_int_eq(propose_dated(date_ns, 1), LOCKSTEP_EREPLIED);
    ck_assert_int_eq(propose_dated(date_ns, 0), APPLIED);
    ck_assert_int_eq(propose_dated(now_ns, 0), APPLIED);
}

TEST_LOOP(keys_from_fast_clocks_are_parked_only_from_level_700, 0, 2)
{
    const uint64_t date_ns = now_ns + 2 * HOUR;
    const bool is_finalized = _i == 1;
    format_level = 600;
    begin_with(3, 60 * SECOND);
    ck_assert_int_eq(propose_dated(date_ns, 0), APPLIED);

    if (is_finalized) set_format_level(700);
    pass(HOUR);
    restart();
    ck_assert_uint_eq(sessions_key_count(table), is_finalized ? 1 : 0);
}

/* The last two names have equal XXH3 hashes, except for the three bits that a reply's session does not depend on. */
static const char *const names[] = {
    "ann", "bob", "", "gw1/ada", "gw2/ada", "gw/testsdbopmhoccjfljoia", "gw/testsneholcnkingepjcb"};
enum { NAME_COUNT = sizeof names / sizeof *names };

TEST_LOOP(another_client_gets_the_outcome_of_a_generated_key_but_never_the_reply, 0, 2 * NAME_COUNT) /* E11 */
{
    const char *owner = names[_i % NAME_COUNT];
    const uint64_t date_ns = _i < NAME_COUNT ? now_ns : now_ns + 2 * HOUR;
    begin_with(3, 600 * SECOND);
    client = owner;
    ck_assert_int_eq(propose(generated(date_ns, 0)), APPLIED);
    ck_assert_int_eq(propose_with(generated(date_ns, 1), "request", reply_of(9, 5)), APPLIED);

    for (unsigned i = 0; i < 2 * NAME_COUNT; i++) {
        if (i == NAME_COUNT) restart();
        client = names[i % NAME_COUNT];

        for (unsigned number = 0; number < 2; number++) {
            ck_assert_int_eq(propose(generated(date_ns, number)), client == owner ? 0 : LOCKSTEP_EREPLIED);
            ck_assert_uint_eq(answer.body_bytes, client == owner ? 5 : 0);
            ck_assert_int_eq(answer.code, number == 0 ? 0 : 9);
            ck_assert_uint_eq(answer.position, number + 1);
        }
        ck_assert_int_eq(propose_with(generated(date_ns, 0), "other", reply_of(0, 0)), LOCKSTEP_EINVAL);
    }
    ck_assert_uint_eq(sessions_key_count(table), 2);
}

TEST(short_and_undated_keys_stay_with_their_client)
{
    char short_key[64];
    snprintf(short_key, sizeof short_key, "lockstep-%013" PRIu64 "-%031d", now_ns / 1000000, 0);
    begin_with(32, 600 * SECOND);

    for (unsigned i = 0; i < NAME_COUNT; i++) {
        client = names[i];
        ck_assert_int_eq(propose(short_key), APPLIED);
        ck_assert_int_eq(propose("order-0123456789abcdef0123456789abcdef0123456789abcdef0123456789"), APPLIED);
    }
}

TEST_LOOP(a_generated_key_from_before_it_was_shared_keeps_its_reply, 0, 2)
{
    client = _i == 0 ? "ann" : "gw/ada";
    format_level = _i == 0 ? 600 : 700;
    begin_with(3, 600 * SECOND);
    ck_assert_int_eq(propose(generated(now_ns, 0)), APPLIED);

    format_level += 100;
    restart();
    ck_assert_int_eq(propose(generated(now_ns, 0)), 0);
    ck_assert_mem_eq(answer.body, "reply", 5);
}

TEST(a_key_is_still_found_after_the_cluster_has_begun_to_use_dates)
{
    ck_assert_int_eq(propose_dated(now_ns, 1), APPLIED);
    set_retention(SECOND);
    ck_assert_int_eq(propose_dated(now_ns, 1), 0);
    ck_assert_mem_eq(answer.body, "reply", 5);
}

TEST(after_a_rewind_new_dates_are_accepted_and_earlier_keys_stay_rejected) /* E12 */
{
    const uint64_t early_ns = now_ns;
    begin_with(3, 600 * SECOND);
    for (unsigned i = 0; i < 10; i++) {
        ck_assert_int_eq(propose_dated(now_ns, i), APPLIED);
        pass(10 * SECOND);
    }

    sessions_entry(table, true, now_ns -= 50 * SECOND);
    ck_assert_int_eq(propose_dated(early_ns + 90 * SECOND, 9), 0);
    for (unsigned i = 10; i < 20; i++) {
        pass(SECOND);
        ck_assert_int_eq(propose_dated(now_ns, i), APPLIED);
    }
    ck_assert_int_eq(propose_dated(early_ns, 0), LOCKSTEP_EWINDOW);
}

TEST(a_client_that_has_used_its_share_leaves_space_for_others) /* E11 */
{
    begin_with(64, 600 * SECOND);
    ck_assert_int_eq(propose("order-1"), APPLIED);
    ck_assert_uint_eq(use_share("bulk"), 64);
    ck_assert_int_eq(propose_dated(now_ns, 0), APPLIED);
    ck_assert_uint_eq(use_share(""), 32);

    pass(600 * SECOND - 1);
    ck_assert_uint_eq(use_share("bulk"), 0);
    client = "ann";
    ck_assert_int_eq(propose("order-2"), APPLIED);
    ck_assert_int_eq(propose("order-1"), LOCKSTEP_EREPLIED);

    pass(1);
    ck_assert_uint_eq(use_share("bulk"), 64);
}

TEST(callers_of_a_proxy_leave_a_quarter_of_the_space_to_other_clients)
{
    begin_with(64, 600 * SECOND);

    unsigned taken = 0;
    for (char name[] = "gw/a"; name[3] <= 'z'; name[3]++) taken += use_share(name);
    ck_assert_uint_eq(taken, 96);
    ck_assert_uint_eq(use_share("ann"), 16);
}

TEST(half_of_a_share_is_reported)
{
    begin_with(8, 600 * SECOND);
    for (char key[] = "a"; key[0] < 'a' + 8; key[0]++) {
        ck_assert_int_eq(propose(key), APPLIED);
        ck_assert_int_eq(sessions_key_verdict(table), key[0] < 'a' + 4 ? KEY_ADMITTED : KEY_SHARE_NEAR);
    }
}

TEST(lowering_the_retention_frees_a_share_and_raising_it_takes_none)
{
    begin_with(8, 600 * SECOND);
    ck_assert_uint_eq(use_share("bulk"), 8);
    pass(61 * SECOND);
    ck_assert_uint_eq(use_share("bulk"), 0);

    set_retention(60 * SECOND);
    set_retention(HOUR);
    ck_assert_uint_eq(use_share("bulk"), 8);
    ck_assert_uint_eq(sessions_key_count(table), 8);
}

TEST(an_upgraded_cluster_accepts_as_many_keys_as_before)
{
    begin_with(8, 0);
    ck_assert_uint_eq(use_share("ann"), 8);
    set_retention(SECOND); /* stands for the expiry of sessions */
    for (int minute = 0; minute < 3; minute++) {
        pass(60 * SECOND - 1);
        if (minute > 0) ck_assert_uint_eq(use_share("ann"), 0);
        pass(1);
        ck_assert_uint_eq(use_share("ann"), 8);
    }
}

static void check_equal_states(struct sessions *one, struct sessions *other)
{
    uint64_t bytes, other_bytes;
    uint8_t *state = written(one, &bytes), *other_state = written(other, &other_bytes);

    ck_assert_uint_eq(sessions_hash(one).low, sessions_hash(other).low);
    ck_assert_uint_eq(sessions_hash(one).high, sessions_hash(other).high);
    ck_assert_uint_eq(bytes, other_bytes);
    ck_assert_mem_eq(state, other_state, bytes);
    free(state);
    free(other_state);
}

TEST(keys_that_expire_together_leave_the_same_state_as_keys_that_expire_singly) /* E6 */
{
    enum { KEY_COUNT = 6 * KEY_BLOCK_KEYS, GAP_NS = 1000000 };
    const uint64_t began_ns = now_ns;
    struct sessions *tables[2];

    for (unsigned i = 0; i < 2; i++) {
        now_ns = began_ns;
        position = 0;
        begin_with(KEY_COUNT, 600 * SECOND);

        /* The dates are out of order. One is so far ahead that its key counts as ordinary. */
        for (unsigned number = 0; number < KEY_COUNT; number++) {
            char key[32];
            snprintf(key, sizeof key, "k%u", number);
            ck_assert_int_eq(number == 600 ? propose_dated(now_ns + 60 * SECOND, number) : propose(key), APPLIED);
            ck_assert_int_eq(propose_dated(now_ns + (number == 300 ? 2 * SECOND : 0), number), APPLIED);
            pass(GAP_NS);
        }
        tables[i] = table;
        table = NULL;
    }

    /* Each pair of stops is within a block, and after the last key. */
    static const uint64_t ages_ns[] = {90 * SECOND, HOUR};
    for (unsigned stop = 0; stop < 4; stop++) {
        const uint64_t from_ns = began_ns + ages_ns[stop / 2] + stop % 2 * SECOND;
        for (now_ns = from_ns; now_ns < from_ns + SECOND; now_ns += GAP_NS) sessions_entry(tables[0], false, now_ns);

        sessions_entry(tables[0], false, now_ns);
        sessions_entry(tables[1], false, now_ns);
        check_equal_states(tables[0], tables[1]);
    }

    ck_assert_uint_eq(sessions_key_count(tables[1]), 0);
    sessions_close(tables[0]);
    sessions_close(tables[1]);
}

/* --- packing --- */

static struct buffer packed;

static int packed_append(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    (void)writer;
    return count == 0 || buffer_append(&packed, bytes, count) ? 0 : LOCKSTEP_ENOMEM;
}

/* Returns memory from malloc(). */
static uint8_t *pack(const uint8_t *state, uint64_t bytes, size_t *ret_bytes)
{
    buffer_open(&packed, SIZE_MAX / 4);
    *ret_bytes = sessions_pack(state, bytes, &(struct lockstep_writer){.write = packed_append});
    ck_assert_uint_eq(*ret_bytes, buffer_count(&packed));

    uint8_t *copy = memcpy(malloc(*ret_bytes), buffer_bytes(&packed), *ret_bytes);
    buffer_close(&packed);
    return copy;
}

/* Returns the packed size. */
static size_t check_unpacking(const uint8_t *state, uint64_t bytes)
{
    size_t packed_bytes;
    uint8_t *copy = pack(state, bytes, &packed_bytes);
    size_t copy_bytes = packed_bytes;

    ck_assert_int_eq(sessions_unpack(&copy, &copy_bytes), 0);
    ck_assert_uint_eq(copy_bytes, bytes);
    ck_assert_mem_eq(copy, state, bytes);
    free(copy);
    return packed_bytes;
}

TEST_LOOP(a_packed_key_takes_18_bytes_beside_its_reply_unless_an_older_version_must_read_it, 0, 3)
{
    enum { KEY_COUNT = 1000, BODY_BYTES = 5, KEYS_PER_ENTRY = 20 };
    const bool is_finalized = _i >= 1, are_shared = _i == 2;
    limits.replies_bytes = 1 << 16;
    begin_with(KEY_COUNT, is_finalized ? 600 * SECOND : 0);
    for (unsigned i = 0; i < KEY_COUNT; i++) {
        if (i % KEYS_PER_ENTRY == 0) pass(SECOND / 1000);
        ck_assert_int_eq(are_shared ? propose(generated(now_ns, i)) : propose_dated(now_ns, i), APPLIED);
    }

    uint64_t bytes;
    uint8_t *state = written(table, &bytes);
    const size_t packed_bytes = check_unpacking(state, bytes);
    if (is_finalized)
        ck_assert_uint_le(packed_bytes, KEY_COUNT * (18 + BODY_BYTES));
    else
        ck_assert_uint_eq(packed_bytes, bytes);
    free(state);
}

TEST(packed_bytes_that_are_truncated_or_changed_never_give_the_same_state) /* N4 */
{
    begin_with(8, 600 * SECOND);
    ck_assert_int_eq(propose("a"), APPLIED);
    ck_assert_int_eq(propose_dated(now_ns, 0), APPLIED);
    ck_assert_int_eq(sessions_begin(table, 1, "ann", ""), 0);
    ck_assert(sessions_judge(table, 1, "ann", 1, &answer));
    sessions_answered(table, 1, 1, &(struct reply){.position = ++position});

    uint64_t bytes;
    uint8_t *state = written(table, &bytes);
    const size_t packed_bytes = check_unpacking(state, bytes);

    for (size_t i = 0; i < 2 * packed_bytes; i++) {
        size_t count;
        uint8_t *copy = pack(state, bytes, &count);
        if (i < packed_bytes)
            count = i;
        else
            copy[i - packed_bytes] ^= 1;

        const int rc = sessions_unpack(&copy, &count);
        ck_assert(rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EVERSION || rc == 0);
        ck_assert(rc != 0 || count != bytes || memcmp(copy, state, bytes) != 0);
        free(copy);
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
        if (random_below(random, 500) == 0) sessions_entry(table, true, now_ns -= random_below(random, 30 * SECOND));

        /* Half of the keys have a date, up to 16 s behind or ahead. Half of those count for all clients. */
        char key[KEY_TEXT_BYTES_MAX] = {(char)random_between(random, 1, 255)};
        const uint64_t date_s = (now_ns / SECOND / 8 + random_below(random, 4) - 1) * 8;
        if (random_chance(random, 1, 2))
            snprintf(key, sizeof key, "lockstep-%010" PRIu64 "000-%0*d", date_s, key[0] & 1 ? 32 : 1, key[0] & 15);
        client = names[random_below(random, 3)];
        size_t bytes = random_below(random, 50) == 0 ? 3000 : random_below(random, 40);
        int rc = propose_with(key, random_below(random, 20) == 0 ? "other" : "request", reply_of(key[0] & 1, bytes));
        digest = digest * 31 + (rc == APPLIED ? 0 : (uint64_t)rc + answer.position * 64 + answer.body_bytes);
    }
    return digest;
}

TEST_LOOP(a_replica_from_a_snapshot_that_was_written_during_commands_goes_on_alike, 0, 2) /* E6 */
{
    struct random random;
    random_seed(&random, unit_seed(0x6b657973));
    begin_with(_i == 0 ? 60 : 20, _i == 0 ? 0 : 100 * SECOND);
    for (uint64_t rounds = unit_rounds(100); rounds > 0; rounds--) {
        struct random again = random;
        uint64_t then_ns = now_ns, count = random_below(&random, 400), bytes;
        log_position then = position;
        ck_assert_int_eq(sessions_freeze(table), 0);
        bool is_written = sessions_freeze_step(table, SESSIONS_STEP_BYTES_MIN);
        ck_assert(!is_written || sessions_key_count(table) * sizeof(struct key) <= SESSIONS_STEP_BYTES_MIN);
        uint64_t digest = happen(&random, count);
        uint8_t *state = thawed(table, &bytes);
        ck_assert_uint_le(bytes, sessions_state_bytes_max(&limits));
        (void)check_unpacking(state, bytes);

        struct sessions *original = table;
        table = opened(2);
        ck_assert_int_eq(sessions_read(table, state, bytes), 0);
        free(state);
        now_ns = then_ns;
        position = then;
        ck_assert_uint_eq(happen(&again, random_below(&again, 400)), digest);
        ck_assert((sessions_hash(table).high == 0) == (sessions_key_count(table) == 0));
        check_equal_states(original, table);
        sessions_close(table);
        table = original;
    }
}
