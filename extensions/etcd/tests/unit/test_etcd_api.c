/* SPDX-License-Identifier: Apache-2.0 */
/* test_etcd_api.c - the rules of etcd-api that a comparison with etcd cannot show. Requests are in the notation of
 * etcd_inside.h. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/random.h"
#include "lockstep/wire.h"
#include "extensions/etcd/tests/support/etcd_inside.h"
#include "tests/support/unit.h"

#define SECOND_NS UINT64_C(1000000000)
#define ALL_KEYS  "1:'~' 2:'~'"
#define NO_SPACE  "etcdserver: mvcc: database space exceeded"
#define COMPACTED "etcdserver: mvcc: required revision has been compacted"

static struct etcd_inside etcd;
static char text[1 << 17], shown[1 << 16];
static size_t text_bytes, shown_bytes;

static void set_up(void)
{
    etcd_inside_open(&etcd);
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 0), 1);
}

static void tear_down(void)
{
    etcd_inside_close(&etcd);
}

TEST_FIXTURE(set_up, tear_down);

/* --- requests --- */

#define APPEND(name, ...)                                                                                              \
    (name##_bytes += (size_t)snprintf(name + name##_bytes, sizeof name - name##_bytes, __VA_ARGS__),                   \
     name##_bytes < sizeof name ? (void)0 : abort())
#define SHOW(...) APPEND(shown, __VA_ARGS__)
/* Add to the next request. */
#define WRITE(...) APPEND(text, __VA_ARGS__)
/* Call a method. Returns the text of its refusal, or "". */
#define TRY(method, ...) (WRITE(__VA_ARGS__), send_request(method))
#define CALL(...)        expect_no_refusal(TRY(__VA_ARGS__), __LINE__)

static const char *send_request(const char *method)
{
    const struct lockstep_bytes request = {text, text_bytes};
    text_bytes = 0;
    (void)etcd_inside_call(&etcd, etcd_inside_method(lockstep_text(method)), request);
    return etcd.why;
}

static void expect_no_refusal(const char *why, int line)
{
    ck_assert_msg(why[0] == 0, "line %d: %s", line, why);
}

/* Put the keys k00000 and so on, a hundred in a revision. */
static void fill(int count, const char *fields)
{
    for (int i = 0; i < count; i++) {
        WRITE("2:{2:{1:'k%05d' %s}}", i, fields);
        if (i % 100 == 99 || i == count - 1) CALL("Txn", " ");
    }
}

/* --- responses --- */

#define EACH(field, message, its_number)                                                                               \
    for (struct lockstep_wire field##s = lockstep_wire_of((message).bytes, (message).count);                           \
         lockstep_wire_next(&field##s, &field) == 1;)                                                                  \
        if (field.number == (its_number))

static struct lockstep_wire_field response(size_t index)
{
    const struct lockstep_bytes bytes = etcd_inside_response(&etcd, index);
    return (struct lockstep_wire_field){.bytes = bytes.at, .count = bytes.count};
}

static struct lockstep_wire_field field_of(struct lockstep_wire_field message, uint32_t number)
{
    struct lockstep_wire_field field;
    EACH(field, message, number) return field;
    return (struct lockstep_wire_field){0};
}

static int64_t number_of(struct lockstep_wire_field message, uint32_t number)
{
    return (int64_t)field_of(message, number).value;
}

static size_t count_of(struct lockstep_wire_field message, uint32_t number)
{
    struct lockstep_wire_field field;
    size_t count = 0;
    EACH(field, message, number) count++;
    return count;
}

static void show_bytes(struct lockstep_wire_field field)
{
    for (size_t i = 0; i < field.count; i++) SHOW("%c", field.bytes[i] != 0 ? field.bytes[i] : '~');
}

static void show_version(struct lockstep_wire_field version)
{
    show_bytes(field_of(version, 1));
    SHOW("@%" PRId64, number_of(version, 3));
}

static void show_begin(void)
{
    shown[shown_bytes = 0] = 0;
}

/* " +a@5<a@2" is a put at revision 5 with its previous version, and " -a@6" is a deletion. */
static void show_events(struct lockstep_wire_field message)
{
    struct lockstep_wire_field event;
    EACH(event, message, 11)
    {
        SHOW(number_of(event, 1) != 0 ? " -" : " +");
        show_version(field_of(event, 2));
        if (count_of(event, 3) == 0) continue;
        SHOW("<");
        show_version(field_of(event, 3));
    }
}

/* Run a step of the stream, and show each response with its watch's id. */
static const char *watch(const char *request)
{
    CALL("Watch", "%s", request);
    show_begin();
    for (size_t i = 0; i < etcd_inside_response_count(&etcd); i++) {
        const struct lockstep_wire_field message = response(i);
        SHOW("[%" PRId64, number_of(message, 2));
        size_t before = shown_bytes;
        if (number_of(message, 3) != 0) SHOW(" created");
        if (number_of(message, 4) != 0) SHOW(" cancelled");
        if (number_of(message, 5) != 0) SHOW(" compacted=%" PRId64, number_of(message, 5));
        if (number_of(message, 7) != 0) SHOW(" fragment");
        if (count_of(message, 11) > 5)
            SHOW(" %zu events", count_of(message, 11));
        else
            show_events(message);
        if (shown_bytes == before) SHOW(" progress=%" PRId64, number_of(field_of(message, 1), 3));
        SHOW("]");
    }
    return shown;
}

static int64_t revision(void)
{
    CALL("Range", "1:'a' 9:1");
    return number_of(field_of(response(0), 1), 3);
}

static int64_t key_count(void)
{
    CALL("Range", ALL_KEYS " 9:1");
    return number_of(response(0), 4);
}

static int64_t time_to_live(int id)
{
    CALL("LeaseTimeToLive", "1:%d", id);
    return number_of(response(0), 3);
}

static uint64_t pair_count(void)
{
    return etcd_inside_totals(&etcd).keys;
}

static bool waits_for(const char *prefixes)
{
    return etcd.resumption == ETCD_WAITS && buffer_count(&etcd.prefixes) == strlen(prefixes) &&
           (prefixes[0] == 0 || memcmp(buffer_bytes(&etcd.prefixes), prefixes, strlen(prefixes)) == 0);
}

/* --- the store, and bad requests --- */

enum { MODEL_KEYS = 24, MODEL_REVISIONS = 400 };

/* In the order of the keys. The zero bytes would confuse a careless index of old versions. */
static const char *const model_keys[MODEL_KEYS] = {"~",     "~~", "~a", "a", "a~", "a~~", "a~\x01", "a~\xff",
                                                   "a\x01", "aa", "ab", "b", "c",  "d",   "e",      "f",
                                                   "g",     "h",  "i",  "j", "k",  "l",   "\xff",   "\xff\xff"};
static int model[MODEL_REVISIONS + 1][MODEL_KEYS]; /* each key's mod_revision; 0 = the key does not exist */

/* Some keys change seldom, so that a watch of those keys has many changes to jump over. */
static void model_change(struct random *random, int next)
{
    size_t key = random_below(random, random_chance(random, 1, 4) ? MODEL_KEYS : 3) * 7 % MODEL_KEYS;
    memcpy(model[next], model[next - 1], sizeof model[next]);
    if (model[next][key] == 0 || random_chance(random, 3, 4)) {
        CALL("Put", "1:'%s'", model_keys[key]);
        model[next][key] = next;
        return;
    }
    size_t end = random_between(random, key + 1, key + 4);
    CALL("DeleteRange", "1:'%s' 2:'%s'", model_keys[key], end < MODEL_KEYS ? model_keys[end] : "~");
    for (; key < end && key < MODEL_KEYS; key++) model[next][key] = 0;
}

static void model_check_range(size_t from, size_t to, int at, size_t limit, bool descends)
{
    static char expected[sizeof shown];
    struct lockstep_wire_field version;
    size_t count = 0;
    show_begin();
    for (size_t i = from; i < to; i++) {
        size_t key = descends ? to - 1 - (i - from) : i;
        if (model[at][key] != 0 && count++ < limit) SHOW(" %s@%d", model_keys[key], model[at][key]);
    }
    strcpy(expected, shown);
    CALL("Range", "3:%zu 4:%d 5:%d", limit, at, descends ? 2 : 0);
    show_begin();
    EACH(version, response(0), 2)
    {
        SHOW(" ");
        show_version(version);
    }
    ck_assert_str_eq(shown, expected);
    ck_assert_int_eq(number_of(response(0), 3), count > limit);
    ck_assert_int_eq(number_of(response(0), 4), (int64_t)count);
}

static void model_check_watch(size_t from, size_t to, int start)
{
    static char expected[sizeof shown];
    show_begin();
    for (int at = start; at <= MODEL_REVISIONS; at++)
        for (size_t key = from; key < to; key++) {
            if (model[at][key] == model[at - 1][key]) continue;
            SHOW(" %c%s@%d", model[at][key] != 0 ? '+' : '-', model_keys[key], at);
            if (model[at - 1][key] != 0) SHOW("<%s@%d", model_keys[key], model[at - 1][key]);
        }
    strcpy(expected, shown);
    etcd.resumption = ETCD_ENDS;
    CALL("Watch", "3:%d 6:1}", start);
    show_begin();
    for (size_t i = 0; i < etcd_inside_response_count(&etcd); i++) show_events(response(i));
    ck_assert_str_eq(shown, expected);
}

TEST(every_revision_can_be_read_counted_and_watched)
{
    enum { COMPACTION = 50 };
    struct random random;
    random_seed(&random, unit_seed(1));
    for (int next = 2; next <= MODEL_REVISIONS; next++) model_change(&random, next);
    CALL("Compact", "1:%d", COMPACTION);
    (void)etcd_inside_wait(&etcd, 20000);
    for (uint64_t round = 0; round < unit_rounds(2000); round++) {
        size_t from = random_below(&random, MODEL_KEYS);
        size_t to = random_chance(&random, 1, 3) ? from + 1 : random_between(&random, from + 1, MODEL_KEYS);
        int at = (int)random_between(&random, round % 4 == 0 ? MODEL_REVISIONS - 10 : COMPACTION, MODEL_REVISIONS);
        const char *end = to == from + 1 && random_chance(&random, 1, 2) ? "" : to < MODEL_KEYS ? model_keys[to] : "~";
        WRITE("%s1:'%s' 2:'%s' ", round % 2 == 0 ? "" : "1:{", model_keys[from], end);
        if (round % 2 == 0)
            model_check_range(from, to, at, random_between(&random, 1, 9), random_chance(&random, 1, 2));
        else
            model_check_watch(from, to, at + 1);
    }
}

TEST(a_key_has_at_most_4000_bytes_and_a_bound_may_be_longer)
{
    const char *too_long = "etcd-api: a key may have at most 4000 bytes, and a zero byte counts twice";
    ck_assert_str_eq(TRY("Put", "1:*4001"), too_long);
    for (int zeros = 2001; zeros >= 2000; zeros--) {
        WRITE("1:'");
        for (int i = 0; i < zeros; i++) WRITE("~");
        ck_assert_str_eq(TRY("Put", "'"), zeros == 2001 ? too_long : "");
    }
    CALL("LeaseGrant", "1:9 2:5");
    CALL("Put", "1:*4000 3:5");
    CALL("Range", "1:'x' 2:*9000");
    ck_assert_int_eq(number_of(response(0), 4), 1);
    CALL("DeleteRange", "1:*9000 2:'~'");
    ck_assert_int_eq(key_count(), 2);
    CALL("DeleteRange", ALL_KEYS);
    CALL("Range", "1:'~' 2:*9000 4:3");
    ck_assert_int_eq(number_of(response(0), 4), 2);
    ck_assert_str_eq(watch("1:{1:*9000 3:1}"), "[0 created]");
}

TEST(every_method_refuses_garbage)
{
    for (uint32_t method = 0; method < etcd.table.service->method_count; method++) {
        ck_assert_int_eq(etcd_inside_call(&etcd, (int)method, lockstep_text("\x0a\x7f")),
                         LOCKSTEP_GRPC_INVALID_ARGUMENT);
        ck_assert_str_eq(etcd.why, "etcd-api: the request is not valid protobuf for this method");
    }
    ck_assert_str_eq(TRY("Put", "1:'a' 2:*1600000"), "etcdserver: request is too large");
}

TEST(a_txn_has_limits_of_depth_and_of_operations)
{
    const char *too_many = "etcdserver: too many operations in txn request";
    for (int depth = 128; depth <= 129; depth++) {
        for (int i = 0; i < depth; i++) WRITE("2:{4:{");
        ck_assert_str_eq(TRY("Txn", " "), depth == 128 ? "" : too_many);
    }
    for (int nested = 63; nested <= 64; nested++) {
        for (int i = 0; i < 64; i++) {
            WRITE("2:{4:{");
            for (int j = 0; j < nested; j++) WRITE("2:{4:{}}");
            WRITE("}}");
        }
        ck_assert_str_eq(TRY("Txn", " "), nested == 63 ? "" : too_many);
    }
}

TEST(a_txn_that_reads_or_returns_too_much_changes_nothing)
{
    fill(20, "2:*1");
    for (int i = 0; i < 20; i++) CALL("Put", "1:'big%d' 2:*1000000", i);
    const int64_t before = revision();
    WRITE("2:{2:{1:'a'}}");
    for (int i = 0; i < 120; i++) WRITE("2:{1:{" ALL_KEYS " 8:1}}");
    ck_assert_ptr_nonnull(strstr(TRY("Txn", " "), "the Txn reads too many keys"));
    ck_assert_ptr_nonnull(strstr(TRY("DeleteRange", ALL_KEYS " 3:1"), "the response would exceed 2 MiB"));
    ck_assert_int_eq(revision(), before);
    CALL("Range", ALL_KEYS);
    ck_assert_uint_eq(count_of(response(0), 2), 40);
}

/* _i: the target of the order */
TEST_LOOP(a_large_range_ends_only_at_its_limit, 0, 4)
{
    for (int i = 0; i < 7; i++) CALL("Put", "1:'k%d' 2:*1000000", i);
    static const struct {
        const char *options;
        size_t keys;
        bool has_more;
    } pages[] = {{"3:10000", 7, false}, {"3:7", 7, false}, {"3:6", 6, true}, {"3:5", 5, true}, {"3:6 11:7", 6, false}};
    for (size_t i = 0; i < sizeof pages / sizeof *pages; i++) {
        CALL("Range", "1:'k' 2:'~' 5:1 6:%d %s", _i, pages[i].options);
        ck_assert_uint_eq(count_of(response(0), 2), pages[i].keys);
        ck_assert_int_eq(number_of(response(0), 3), pages[i].has_more);
        ck_assert_int_eq(number_of(response(0), 4), 7);
    }
}

/* Change, delete and add keys at both ends of the list, and compact the list's revision. */
static void disturb_list(void)
{
    CALL("Put", "1:'k00000'");
    CALL("Put", "1:'k00000a'");
    CALL("DeleteRange", "1:'k00099'");
    CALL("Put", "1:'l'");
    CALL("Compact", "1:%" PRId64, number_of(field_of(response(0), 1), 3));
}

TEST_LOOP(a_range_without_a_limit_comes_in_parts_of_one_revision, 0, 2)
{
    struct lockstep_wire_field version;
    char expected[32];
    int count = 0;
    for (int i = 0; i < 100; i++) CALL("Put", "1:'k%05d' 2:*70000", i);
    for (int i = 0; i < 100; i++) CALL("Put", "1:'k%05d~'", i); /* the filter leaves these out */
    etcd.between_parts = disturb_list;
    CALL("Range", ALL_KEYS " 5:%d 11:101", 2 * _i);
    ck_assert_uint_eq(etcd.step_count, 4);
    ck_assert_int_eq(number_of(response(0), 3), false);
    ck_assert_int_eq(number_of(response(0), 4), 200);
    EACH(version, response(0), 2)
    {
        const int number = _i == 0 ? count : 99 - count;
        snprintf(expected, sizeof expected, "k%05d@%d", number, number + 2);
        show_begin();
        show_version(version);
        ck_assert_str_eq(shown, expected);
        count++;
    }
    ck_assert_int_eq(count, 100);
}

static void pass_grace(void)
{
    CALL("Put", "1:'l'");
    CALL("Compact", "1:%" PRId64, number_of(field_of(response(0), 1), 3));
    (void)etcd_inside_wait(&etcd, 30000);
}

static void free_a_listed_version(void)
{
    disturb_list();
    pass_grace();
}

TEST(a_range_in_parts_fails_only_if_one_of_its_versions_is_freed)
{
    for (int i = 0; i < 100; i++) CALL("Put", "1:'k%05d' 2:*70000", i);
    etcd.between_parts = pass_grace;
    CALL("Range", ALL_KEYS);
    ck_assert_uint_eq(count_of(response(0), 2), 100);
    etcd.between_parts = free_a_listed_version;
    ck_assert_str_eq(TRY("Range", ALL_KEYS), COMPACTED);
}

static void free_the_middle_version(void)
{
    etcd.between_parts = NULL;
    CALL("DeleteRange", "1:'k00100'");
    pass_grace();
}

/* _i: whether the order is descending */
TEST_LOOP(no_key_beyond_the_limit_replaces_a_version_that_is_freed, 0, 2)
{
    for (int i = 0; i < 200; i++) CALL("Put", "1:'k%05d' 2:*50000", i);
    CALL("Range", ALL_KEYS " 3:120 5:%d", 2 * _i);
    ck_assert_uint_eq(count_of(response(0), 2), 120);
    ck_assert_int_eq(number_of(response(0), 3), true);
    ck_assert_int_eq(number_of(response(0), 4), 200);

    etcd.between_parts = free_the_middle_version;
    ck_assert_str_eq(TRY("Range", ALL_KEYS " 3:120 5:%d", 2 * _i), COMPACTED);
}

static unsigned polls_left;

static int return_after_polls(void *context)
{
    (void)context;
    return polls_left == 0 || --polls_left == 0;
}

/* A list, a sorted list, a past list, and a count that walks the changes since its revision. */
static const char *const long_ranges[] = {ALL_KEYS, ALL_KEYS " 5:2 6:3", ALL_KEYS " 4:11", ALL_KEYS " 4:11 9:1"};

TEST_LOOP(a_long_range_can_be_interrupted_at_each_poll_and_is_then_complete, 0,
          sizeof long_ranges / sizeof *long_ranges)
{
    fill(1000, "");
    fill(600, "2:'again'");
    etcd.direct.host.should_return = return_after_polls;

    unsigned poll = 0;
    do {
        polls_left = ++poll;
        (void)TRY("Range", "%s", long_ranges[_i]);
    } while (polls_left == 0);

    ck_assert_uint_gt(poll, 2);
    ck_assert_int_eq(number_of(response(0), 4), 1000);
}

TEST(sorting_has_a_limit_of_its_own)
{
    fill(60000, "");
    for (int i = 0; i < 24; i++) WRITE("2:{1:{" ALL_KEYS " 3:4096 5:1 6:3 8:1}}");
    ck_assert_ptr_nonnull(strstr(TRY("Txn", " "), "too much to sort"));
    for (int i = 0; i < 24; i++) WRITE("2:{1:{" ALL_KEYS " 3:1 5:1 6:3 8:1}}");
    CALL("Txn", " ");
}

/* The machine's limit of work shows the cost: each of these Txns would exceed that limit if its Ranges visited the keys. */
TEST(a_limit_or_a_count_does_not_visit_the_range)
{
    fill(3000, "");
    const int64_t past = revision();
    CALL("DeleteRange", "1:'k02999'");
    const char *const options[] = {"3:1", "9:1", "3:1 5:2"};
    for (size_t i = 0; i < 6; i++) {
        for (int nested = 0; nested < 16; nested++) {
            WRITE("2:{4:{");
            for (int j = 0; j < 64; j++)
                WRITE("2:{1:{" ALL_KEYS " %s 4:%" PRId64 "}}", options[i / 2], i % 2 ? past : 0);
            WRITE("}}");
        }
        CALL("Txn", " ");
    }
}

/* --- ET4: watches --- */

TEST(a_step_ends_between_two_revisions)
{
    CALL("Txn", "2:{2:{1:'a' 2:*400000}} 2:{2:{1:'b' 2:*400000}} 2:{2:{1:'c' 2:*400000}}");
    CALL("Put", "1:'d' 2:*400000");
    CALL("Put", "1:'e' 2:*400000");
    CALL("Put", "1:'f'");
    ck_assert_str_eq(watch("1:{" ALL_KEYS " 3:1}"), "[0 created][0 +a@2 +b@2 +c@2]");
    ck_assert_int_eq(etcd.resumption, ETCD_CONTINUES);
    ck_assert_str_eq(watch(""), "[0 +d@3 +e@4]");
    ck_assert_str_eq(watch(""), "[0 +f@5]");
    ck_assert(waits_for(""));
}

TEST(only_a_watch_that_asks_for_fragments_gets_a_revision_in_parts)
{
    CALL("Put", "1:'a' 2:*1000000");
    CALL("Put", "1:'b' 2:*1000000");
    ck_assert_str_eq(watch("1:{" ALL_KEYS " 6:1}"), "[0 created]");
    ck_assert_str_eq(watch("1:{" ALL_KEYS " 6:1 8:1}"), "[1 created]");
    CALL("DeleteRange", ALL_KEYS);
    ck_assert_str_eq(watch(""), "[0 -a@4<a@2 -b@4<b@3]");
    ck_assert_str_eq(watch(""), "[1 fragment -a@4<a@2][1 -b@4<b@3]");
}

TEST(a_revision_that_no_step_can_send_cancels_its_watch_as_compacted)
{
    for (int i = 0; i < 90; i++) CALL("Put", "1:'k%d' 2:*1500000", i);
    (void)watch("1:{" ALL_KEYS " 6:1}");
    (void)watch("1:{" ALL_KEYS "}");
    CALL("Put", "1:'a'");
    CALL("DeleteRange", "1:'k' 2:'l'");
    ck_assert_str_eq(watch(""), "[0 +a@92][0 cancelled compacted=94][1 91 events]");
}

TEST(a_busy_watch_does_not_starve_the_others_of_its_stream)
{
    (void)watch("1:{1:'a'}");
    (void)watch("1:{1:'b'}");
    CALL("Put", "1:'b'");
    CALL("Put", "1:'a' 2:*600000");
    CALL("Put", "1:'a' 2:*600000");
    ck_assert_str_eq(watch(""), "[0 +a@3]");
    ck_assert_str_eq(watch(""), "[1 +b@2][0 +a@4]");
}

/* A step that read every change for each of these watches would be full long before the last watch. */
TEST(a_watch_of_few_keys_jumps_over_other_changes)
{
    for (int i = 0; i < 100; i++) CALL("Watch", "1:{1:'a%d/' 2:'a%d0'}", i, i);
    fill(3000, "");
    CALL("Put", "1:'a99/b'");
    ck_assert_str_eq(watch(""), "[99 +a99/b@32]");
    ck_assert_int_eq(etcd.resumption, ETCD_WAITS);
}

/* The same holds if each of these watches took a few visits. */
TEST(the_watches_of_a_stream_read_new_changes_together)
{
    for (int i = 0; i < 3000; i++) CALL("Watch", "1:{1:'w%d/' 2:'w%d0'}", i, i);
    fill(3000, "");
    for (int i = 0; i < 3000; i++) CALL("Put", "1:'w%d0'", i);
    CALL("Put", "1:'w2999/'");
    CALL("Put", "1:'w7/\xff'");
    ck_assert_str_eq(watch(""), "[7 +w7/\xff@3033][2999 +w2999/@3032]");
    ck_assert_int_eq(etcd.resumption, ETCD_WAITS);
}

TEST(a_watch_gets_the_rest_of_a_revision_in_which_the_shared_reading_has_ended)
{
    (void)watch("1:{1:'k00099'}");
    (void)watch("1:{1:'k00199'}");
    fill(200, "");
    ck_assert_str_eq(watch(""), "[0 +k00099@2][1 +k00199@3]");
}

static char event_names[2048];

static void note_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                       size_t count)
{
    (void)replies, (void)bytes, (void)count;
    strcat(strncat(event_names, name, name_bytes), " ");
}

TEST(each_change_wakes_the_streams_that_wait_for_its_prefix)
{
    (void)watch("1:{1:'pods/a/' 2:'pods/a0'}");
    ck_assert(waits_for("pods/a/"));
    (void)watch("1:{1:'pods/b' 2:'pods/d'}");
    ck_assert(waits_for("pods/a/ pods/"));
    (void)watch("2:{1:0}");
    ck_assert(waits_for("pods/"));
    (void)watch("1:{1:'pods/b' 2:'~'}");
    ck_assert(waits_for("pods/ "));
    etcd.direct.replies.event = note_event;
    CALL("Txn", "2:{2:{1:'a'}} 2:{2:{1:'b'}}");
    CALL("DeleteRange", "1:'b'");
    ck_assert_str_eq(event_names, "a b b ");
    CALL("Put", "1:*3000");
    ck_assert_uint_eq(strlen(event_names), strlen("a b b ") + LOCKSTEP_EVENT_NAME_BYTES_MAX + 1);
}

TEST(a_full_cursor_refuses_only_the_new_watch)
{
    (void)watch("1:{1:'a'}");
    for (int i = 0; i < 260; i++) (void)watch("1:{1:*4000}");
    ck_assert_str_eq(shown, "[260 created]");
    ck_assert_str_eq(watch("1:{1:*4000}"), "[-1 created cancelled]");
    ck_assert_mem_eq(field_of(response(0), 6).bytes, "etcd-api: this stream has too many watches", 42);
    CALL("Put", "1:'a'");
    ck_assert_str_eq(watch("2:{1:7}"), "[7 cancelled][0 +a@2]");
    ck_assert_str_eq(watch("1:{1:*4000}"), "[261 created]");
}

TEST(a_progress_request_is_answered_after_all_events)
{
    ck_assert_str_eq(watch("3:{}"), "");
    (void)watch("1:{1:'a'}");
    CALL("Put", "1:'a' 2:*600000");
    CALL("Put", "1:'a' 2:*600000");
    CALL("Put", "1:'b'");
    ck_assert_str_eq(watch("3:{}"), "[0 +a@2]");
    ck_assert_str_eq(watch(""), "[0 +a@3]");
    ck_assert_str_eq(watch(""), "[-1 progress=4]");
    ck_assert_str_eq(watch(""), "");
    (void)watch("1:{1:'a' 3:6}");
    ck_assert_str_eq(watch("3:{}"), "");
    CALL("Put", "1:'b'");
    ck_assert_str_eq(watch("3:{}"), "[-1 progress=5]");
}

TEST(a_quiet_watch_is_notified_of_progress_every_five_seconds)
{
    (void)watch("1:{1:'quiet' 4:1}");
    (void)watch("1:{1:'busy' 4:1}");
    (void)watch("1:{1:'future' 3:9 4:1}");
    (void)watch("1:{1:'plain'}");
    CALL("Put", "1:'busy'");
    etcd.step.age_ns = 4 * SECOND_NS;
    ck_assert_str_eq(watch(""), "[1 +busy@2]");
    etcd.step.age_ns = 5 * SECOND_NS;
    ck_assert_str_eq(watch(""), "[0 progress=2]");
    etcd.step.age_ns = 9 * SECOND_NS;
    ck_assert_str_eq(watch(""), "[1 progress=2]");
}

/* --- compaction and the limits --- */

TEST(a_compaction_counts_at_once_but_spares_open_watches)
{
    (void)watch("1:{1:'a' 6:1}");
    for (int i = 0; i < 3; i++) CALL("Put", "1:'a'");
    CALL("Compact", "1:4");
    ck_assert_str_eq(TRY("Range", "1:'a' 4:3"), COMPACTED);
    (void)etcd_inside_wait(&etcd, 19999);
    ck_assert_str_eq(watch("1:{1:'a' 3:3}"), "[1 created][1 cancelled compacted=4][0 +a@2 +a@3<a@2 +a@4<a@3]");
    (void)etcd_inside_wait(&etcd, 1);
    ck_assert_uint_eq(pair_count(), 4); /* the head, the key, and the change at revision 4 with its old version */
    ck_assert_str_eq(watch("1:{1:'a' 3:4 6:1}"), "[2 created][2 +a@4]");
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 60000), 6); /* only the ticks of an idle store */
}

TEST(each_change_has_its_grace_and_then_is_freed_in_steps)
{
    (void)watch("1:{1:'a'}");
    CALL("LeaseGrant", "1:600"); /* its ticks keep the clock running */
    (void)etcd_inside_wait(&etcd, 9999);
    fill(3000, "");
    CALL("Put", "1:'a'");
    CALL("Compact", "1:32");
    const uint64_t before = pair_count();
    (void)etcd_inside_wait(&etcd, 10000);
    ck_assert_uint_eq(pair_count(), before);
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 1), 1);
    ck_assert_uint_eq(pair_count(), before - 1024);
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 1), 2);
    ck_assert_uint_eq(pair_count(), before - 3000);
    ck_assert_str_eq(watch(""), "[0 cancelled compacted=32]");
}

/* Put a value so many times, ten in a second. */
static void overwrite_slowly(int count, const char *fields)
{
    for (int i = 0; i < count; i++) {
        CALL("Put", "%s", fields);
        (void)etcd_inside_wait(&etcd, 100);
    }
}

/* The machine's clock runs only with commands and ticks. */
static void end_the_grace(void)
{
    for (int i = 0; i < 20; i++) {
        (void)etcd_inside_wait(&etcd, 1000);
        CALL("Txn", " ");
    }
}

TEST(without_compaction_the_history_keeps_to_a_quarter_of_the_quota)
{
    etcd_inside_set_quota(&etcd, 4000000);
    overwrite_slowly(2000, "1:'a' 2:*1000");
    ck_assert_uint_gt(etcd_inside_totals(&etcd).bytes, 1000000);
    ck_assert_uint_lt(etcd_inside_totals(&etcd).bytes, 1001500);
    CALL("Range", "1:'a' 4:1201");
    ck_assert_int_eq(number_of(field_of(response(0), 2), 3), 1201);
    ck_assert_str_eq(TRY("Range", "1:'a' 4:1100"), COMPACTED);
}

TEST(the_history_leaves_half_of_the_free_space_after_its_grace)
{
    etcd_inside_set_quota(&etcd, 400000);
    fill(3, "2:*100000");
    for (int i = 0; i < 200; i++) CALL("Put", "1:'a' 2:*1000");
    ck_assert_uint_gt(etcd_inside_totals(&etcd).bytes, 390000);
    ck_assert_uint_lt(etcd_inside_totals(&etcd).bytes, 396000); /* so the alert quota_reached is not raised */
    (void)etcd_inside_wait(&etcd, 20000);
    ck_assert_uint_lt(etcd_inside_totals(&etcd).bytes, 351500);
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 60000), 6);
}

TEST(a_lack_of_space_cancels_only_the_watches_that_need_a_freed_version)
{
    etcd_inside_set_quota(&etcd, 400000);
    fill(36, "2:*10000");
    (void)watch("1:{1:'quiet' 6:1}");
    (void)watch("1:{1:'busy'}");
    (void)watch("1:{1:'k00000'}");
    (void)watch("1:{1:'k00000' 6:1}");
    (void)watch("1:{1:'gone'}");
    (void)watch("1:{1:'k00001' 2:'k00003' 6:1}");
    for (int i = 0; i < 20; i++) CALL("Put", "1:'other'"); /* after these misses, a walk would jump over the deletion */
    CALL("Txn", "2:{2:{1:'k000015'}} 2:{3:{1:'k00000'}} 2:{3:{1:'k00002'}}");
    CALL("Put", "1:'gone'");
    CALL("DeleteRange", "1:'gone'");
    for (int i = 0; i < 400; i++) CALL("Put", "1:'busy' 2:*%d", i < 390 ? 0 : 10000);
    ck_assert_str_eq(watch(""),
                     "[1 cancelled compacted=425][2 -k00000@23][3 cancelled compacted=425][4 cancelled compacted=425]"
                     "[5 cancelled compacted=425]");
    CALL("Put", "1:'quiet'");
    ck_assert_str_eq(watch(""), "[0 +quiet@426]");
}

TEST(a_deletion_in_a_nearly_full_store_keeps_its_old_versions)
{
    etcd_inside_set_quota(&etcd, 400000);
    fill(36, "2:*10000");
    (void)watch("1:{1:'k00000' 6:1}");
    CALL("DeleteRange", "1:'k00000' 2:'k00009'");
    ck_assert_str_eq(watch(""), "[0 -k00000@3<k00000@2]");
}

/* Run with the quota as it was, and after an operator has lowered the quota far below the usage. */
TEST_LOOP(a_full_store_refuses_only_what_adds_live_data, 0, 2)
{
    etcd_inside_set_quota(&etcd, 400000);
    CALL("LeaseGrant", "1:25 2:1");
    CALL("LeaseGrant", "1:99 2:2");
    int count = 0;
    while (TRY("Put", "1:'k%03d' 2:*1000 3:%d", count, 1 + count % 2)[0] == 0) count++;
    ck_assert_str_eq(etcd.why, NO_SPACE);
    ck_assert_int_eq(count, 339); /* 127/128 of the quota, at about 1,170 bytes a key */
    const struct application_totals full = etcd_inside_totals(&etcd);
    ck_assert_uint_gt(full.bytes + full.margin_bytes, full.quota_bytes); /* so the alert quota_reached is raised */
    for (int i = 0; i < 200; i++) CALL("Put", "1:'k200' 2:*990 6:1");
    end_the_grace();
    for (int i = 0; i < 3; i++) CALL("Put", "1:'k200' 2:*200 6:1"); /* small, so that some history stays to compact */
    const int64_t newest = revision();
    CALL("Compact", "1:%" PRId64, newest);
    if (_i == 1) etcd_inside_set_quota(&etcd, 1000);
    CALL("LeaseKeepAlive", "1:1");
    CALL("DeleteRange", "1:'k000' 2:'k010'");
    (void)etcd_inside_wait(&etcd, 25000);
    ck_assert_int_eq(key_count(), 164);
    ck_assert_str_eq(TRY("LeaseGrant", "1:9"), _i == 1 ? NO_SPACE : "");
    CALL("LeaseRevoke", "1:2");
    CALL("Put", "1:'a'");
    if (_i == 1) end_the_grace(); /* the changes of the deletions keep the space that their keys had */
    ck_assert_uint_le(etcd_inside_totals(&etcd).bytes, etcd_inside_totals(&etcd).quota_bytes);
}

/* A deletion adds more history than it removes live data, and lockstep refuses any growth above the quota. */
TEST(above_the_quota_a_deletion_frees_as_much_history_as_it_needs)
{
    fill(20000, "");
    end_the_grace();
    etcd_inside_set_quota(&etcd, 1500000);
    CALL("DeleteRange", "1:'k00000' 2:'k01900'");
    ck_assert_uint_gt(pair_count(), 30000); /* the rest of the excess is left to later commands */
    for (int i = 0; i < 30; i++) CALL("Txn", " ");
    ck_assert_uint_eq(pair_count(), 1 + 18100 + 1900); /* the deletion's changes have their grace */
    end_the_grace();
    ck_assert_uint_eq(pair_count(), 1 + 18100);
    CALL("DeleteRange", "1:'k01900' 2:'k02000'");
}

TEST(a_txn_cannot_copy_the_whole_store)
{
    etcd_inside_set_quota(&etcd, 400000);
    fill(20, "2:*10000");
    fill(10, "5:1");
    for (int i = 0; i < 20; i++) WRITE("2:{2:{1:'k%05d' 5:1}}", i);
    ck_assert_ptr_nonnull(strstr(TRY("Txn", " "), "too many bytes with ignore_value"));
}

TEST(a_deletion_of_over_a_quarter_of_the_quota_keeps_only_some_old_versions)
{
    etcd_inside_set_quota(&etcd, 1600000);
    fill(5000, "");
    (void)watch("1:{1:'k04999'}");
    (void)watch("1:{1:'k04999' 6:1}");
    (void)watch("1:{1:'k00000' 6:1}");
    CALL("DeleteRange", ALL_KEYS);
    ck_assert_int_eq(number_of(response(0), 2), 5000);
    ck_assert_str_eq(watch(""), "[0 -k04999@52][1 cancelled compacted=53][2 -k00000@52<k00000@2]");
    ck_assert_str_eq(TRY("Range", "1:'k04999' 4:51"), COMPACTED);
    CALL("Put", "1:'k00000'");
    CALL("Range", ALL_KEYS " 4:52");
    ck_assert_int_eq(number_of(response(0), 4), 0);
    CALL("Compact", "1:53");
    (void)etcd_inside_wait(&etcd, 20001);
    ck_assert_uint_eq(pair_count(), 3);
}

/* --- ET7: leases --- */

TEST(a_lease_ends_at_its_deadline_and_takes_its_keys_in_one_revision)
{
    CALL("LeaseGrant", "1:1 2:5");
    ck_assert_int_eq(number_of(response(0), 3), 2);
    CALL("Txn", "2:{2:{1:'c' 3:5}} 2:{2:{1:'a' 3:5}} 2:{2:{1:'b' 3:5}}");
    CALL("Put", "1:'b'");
    (void)watch("1:{" ALL_KEYS "}");
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 1700), 3);
    CALL("LeaseKeepAlive", "1:5");
    (void)etcd_inside_wait(&etcd, 100);
    CALL("Txn", " ");
    (void)etcd_inside_wait(&etcd, 1899);
    ck_assert_str_eq(watch(""), "");
    (void)etcd_inside_wait(&etcd, 1);
    ck_assert_str_eq(watch(""), "[0 -a@4 -c@4]");
    ck_assert_int_eq(time_to_live(5), -1);
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 60000), 6);
}

TEST(an_outage_ends_no_lease_and_an_election_renews_none)
{
    CALL("LeaseGrant", "1:10 2:5");
    (void)etcd_inside_wait(&etcd, 3000);
    ck_assert_int_eq(time_to_live(5), 6);
    etcd.direct.time_ns += 3600 * SECOND_NS;
    (void)etcd_inside_wait(&etcd, 0);
    ck_assert_int_eq(time_to_live(5), 5);
    etcd.direct.time_ns += 3600 * SECOND_NS;
    etcd.direct.term++;
    (void)etcd_inside_wait(&etcd, 0);
    ck_assert_int_eq(time_to_live(5), 5);
    etcd.direct.time_ns -= 9000 * SECOND_NS; /* an operator rewinds log time */
    direct_tick(&etcd.direct, LOCKSTEP_TICK);
    (void)etcd_inside_wait(&etcd,
                           6999); /* BG3: the timer waits twice its half second, and only then does the clock go on */
    ck_assert_int_eq(time_to_live(5), 0);
    (void)etcd_inside_wait(&etcd, 1);
    ck_assert_int_eq(time_to_live(5), -1);
}

TEST(many_leases_end_in_bounded_steps_each_in_its_own_revision)
{
    for (int id = 1; id <= 1200; id++) {
        CALL("LeaseGrant", "1:2 2:%d", id);
        CALL("Put", "1:'k%d' 3:%d", id, id);
    }
    (void)etcd_inside_wait(&etcd, 2000);
    ck_assert_int_eq(key_count(), 1200 - 512);
    (void)etcd_inside_wait(&etcd, 1);
    ck_assert_int_eq(key_count(), 0);
    ck_assert_int_eq(revision(), 1 + 2 * 1200);
}

TEST_LOOP(a_lease_too_large_for_one_call_expires_in_parts_and_holds_up_no_other, 0, 2) /* MS17 */
{
    enum { KEYS = 1500 };
    etcd.direct.host.first_quota_bytes = 1;
    etcd_inside_set_quota(&etcd, 1 << 30);
    CALL("LeaseGrant", "1:2 2:5");
    CALL("LeaseGrant", "1:2 2:6");
    CALL("Put", "1:'other' 3:6");
    for (int i = 0; i < KEYS; i++) CALL("Put", "1:'%03900d' 3:5", i);

    ck_assert_ptr_nonnull(strstr(TRY("DeleteRange", ALL_KEYS), "delete fewer keys at a time"));
    ck_assert_ptr_nonnull(strstr(TRY("LeaseRevoke", "1:5"), "delete fewer keys at a time"));
    ck_assert_int_eq(key_count(), KEYS + 1);

    (void)etcd_inside_wait(&etcd, 2000);
    ck_assert_int_gt(key_count(), 1);
    ck_assert_int_eq(time_to_live(5), -1);
    ck_assert_str_eq(TRY("LeaseGrant", "1:60 2:5"), "etcdserver: lease already exists");

    /* A client deletes the rest, and takes the id before the next tick. */
    for (int i = 0; i < 3 && _i == 1; i++) CALL("DeleteRange", "1:'0' 2:'%03900d'", (i + 1) * KEYS / 3);
    if (_i == 1) CALL("LeaseGrant", "1:60 2:5");

    (void)etcd_inside_wait(&etcd, 1);
    ck_assert_int_eq(key_count(), 0);
    ck_assert_int_eq(time_to_live(5), _i == 1 ? 59 : -1);
}

TEST(a_deletion_of_large_values_copies_only_what_a_call_may_write) /* MS17 */
{
    etcd.direct.host.first_quota_bytes = 1;
    etcd_inside_set_quota(&etcd, 1 << 30);
    for (int i = 0; i < 35; i++) CALL("Put", "1:'k%d' 2:*1000000", i);

    CALL("DeleteRange", ALL_KEYS);
    ck_assert_int_eq(key_count(), 0);
}

/* --- ET9: headers, the node, and incarnations --- */

TEST(only_a_node_query_names_its_member)
{
    /* A LocateResponse: this node is member 2 and has TLS, n1 leads, n2 is a learner, and n3 is not admitted yet. */
    static const char node[] = "\x21\2\0\0\0\0\0\0\0\x3a\2n1\xb0\2\1"
                               "\xaa\1\x16\x0a\2n1\x11\1\0\0\0\0\0\0\0\x28\1\x4a\5voter"
                               "\xaa\1\x1b\x0a\2n2\x11\2\0\0\0\0\0\0\0\x1a\3h:1\x4a\7learner"
                               "\xaa\1\x16\x0a\2n3\x11\3\0\0\0\0\0\0\0\x4a\7dialled";
    etcd.step.node = (struct lockstep_bytes){node, sizeof node - 1};
    etcd.direct.term = 4;
    CALL("Put", "1:'a'");
    ck_assert_mem_eq(response(0).bytes, "\x0a\x06\x08\x4d\x18\x02\x20\x04", 8); /* cluster 77, revision 2, term 4 */
    CALL("Status", " ");
    ck_assert_int_eq(number_of(field_of(response(0), 1), 2), 2);
    ck_assert_int_eq(number_of(response(0), 4), 1);
    ck_assert_int_eq(number_of(response(0), 10), true);
    CALL("MemberList", " ");
    struct lockstep_wire_field member;
    show_begin();
    EACH(member, response(0), 2)
    {
        SHOW(" %" PRId64 " learner=%" PRId64 " ", number_of(member, 1), number_of(member, 5));
        show_bytes(field_of(member, 4));
    }
    ck_assert_str_eq(shown, " 1 learner=0  2 learner=1 https://h:1");
}

TEST(another_cluster_id_moves_the_revision_and_compacts_the_past)
{
    static const char *const cancelled[] = {"[0 created][0 cancelled compacted=99990000000000]",
                                            "[0 created][0 cancelled compacted=99990006000000]"};
    CALL("LeaseGrant", "1:60");
    const int64_t lease = number_of(response(0), 2);
    CALL("Put", "1:'a' 3:%" PRId64, lease);
    CALL("Put", "1:'a' 6:1");
    etcd.direct.cluster_id = 9000;
    etcd.direct.time_ns += 60 * SECOND_NS;
    for (int has_command = 0; has_command <= 1; has_command++) {
        etcd.resumption = ETCD_ENDS;
        if (has_command) CALL("Txn", " ");
        ck_assert_int_eq(revision(), has_command ? 99990006000000 : 99990000000000);
        ck_assert_int_eq(key_count(), 1);
        ck_assert_str_eq(TRY("Range", "1:'a' 4:3"), COMPACTED);
        ck_assert_str_eq(watch("1:{1:'a' 3:9}"), cancelled[has_command]);
        etcd.resumption = ETCD_ENDS;
        /* This client knows an incarnation that was restored from the same backup a second earlier. */
        ck_assert_str_eq(watch("1:{1:'a' 3:99990005900009}"), cancelled[has_command]);
    }
    (void)watch("1:{1:'a' 3:99990006000001 6:1}");
    (void)etcd_inside_wait(&etcd, 60000);
    ck_assert_str_eq(watch(""), "[1 -a@99990006000001<a@3]");
    CALL("LeaseGrant", "1:60");
    ck_assert_int_ne(number_of(response(0), 2), lease + 1); /* the lost commands may have granted that lease */

    /* The jump follows the time also if the last jump was recent, so a restore of the same backup would jump further. */
    etcd.direct.cluster_id++;
    CALL("Txn", " ");
    ck_assert_int_eq(revision(), 99990012000000);
}

TEST(a_restored_store_jumps_to_the_present_without_a_write)
{
    etcd.direct.cluster_id++;
    etcd.direct.time_ns += 10 * SECOND_NS;
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 0), 1);
    ck_assert_int_eq(revision(), 99990001000000);
}

TEST(a_restore_jumps_with_the_time_also_after_a_jump_by_a_wrong_clock)
{
    etcd.direct.cluster_id++;
    CALL("Txn", " ");
    const int64_t jumped = revision();
    etcd.direct.time_ns -= 86400 * SECOND_NS;
    CALL("Txn", " ");
    etcd.direct.time_ns += 60 * SECOND_NS;
    etcd.direct.cluster_id++;
    CALL("Txn", " ");
    ck_assert_int_eq(revision(), jumped + 60 * 100000);
}

TEST(even_an_empty_store_notices_another_cluster_id)
{
    ck_assert_int_eq(revision(), 1);
    etcd.direct.cluster_id++;
    ck_assert_int_eq(revision(), 99990000000000);
}

/* --- ET10 --- */

#define BEGIN "2:{1:1234 3:50}"

static const char *keys(void)
{
    struct lockstep_wire_field version;
    CALL("Range", ALL_KEYS);
    show_begin();
    EACH(version, response(0), 2) show_version(version);
    return shown;
}

TEST(every_step_of_an_import_may_come_twice_or_late)
{
    static const char *const steps[] = {BEGIN, "3:{1:'a' 2:7 3:9 4:2 6:5}", "4:{2:5 3:10 4:60}", "5:1"};
    for (size_t last = 0; last < 4; last++)
        for (size_t i = 0; i <= last + 1; i++) CALL("Step", "1:1 %s", steps[i <= last ? i : last]);
    ck_assert_str_eq(keys(), "a@9");
    CALL("DeleteRange", "1:'a'");
    for (size_t i = 0; i < 4; i++) CALL("Step", "1:1 %s", steps[i]);
    ck_assert_str_eq(keys(), "");
}

TEST(a_new_import_clears_the_previous_one_in_steps_and_shuts_it_out)
{
    CALL("Step", "1:1 " BEGIN);
    for (int i = 0; i < 5000; i++) {
        WRITE("3:{1:'%d' 2:1 3:1 4:1 6:%d}", i, i + 1);
        if (i % 1000 == 999) CALL("Step", "1:1");
    }
    CALL("Step", "1:2 " BEGIN);
    ck_assert_int_eq(number_of(response(0), 1), true);
    ck_assert_ptr_nonnull(strstr(TRY("Step", "1:1 5:1"), "replaced"));
    CALL("Step", "1:2 " BEGIN);
    ck_assert_int_eq(number_of(response(0), 1), false);
    CALL("Step", "1:2 3:{1:'b' 2:1 3:1 4:1} 5:1");
    ck_assert_str_eq(keys(), "b@1");
    CALL("LeaseLeases", " ");
    ck_assert_uint_eq(count_of(response(0), 2), 0);
}

TEST(an_import_cannot_go_on_in_a_restored_store)
{
    CALL("Step", "1:1 " BEGIN " 3:{1:'a' 2:1 3:1 4:1}");
    etcd.direct.cluster_id++;
    ck_assert_ptr_nonnull(strstr(TRY("Step", "1:1 5:1"), "restored"));
    CALL("Step", "1:2 " BEGIN " 3:{1:'b' 2:1 3:1 4:1} 5:1");
    ck_assert_str_eq(keys(), "b@1");
}

TEST(imported_leases_run_only_after_the_import)
{
    CALL("Step", "1:1 " BEGIN " 3:{1:'a' 2:1 3:1 4:1 6:5} 3:{1:'b' 2:2 3:2 4:1 6:6} 4:{2:5 3:2 4:60} 4:{2:6 3:-1}");
    ck_assert_uint_eq(etcd_inside_wait(&etcd, 60000), 1); /* this tick was set before the import */
    ck_assert_ptr_nonnull(strstr(TRY("LeaseKeepAlive", "1:5"), "import is not complete"));
    etcd.direct.term++;
    CALL("Step", "1:1 5:1");
    (void)etcd_inside_wait(&etcd, 2900);
    ck_assert_str_eq(keys(), "a@1");
    (void)etcd_inside_wait(&etcd, 200);
    ck_assert_str_eq(keys(), "");
}

TEST(two_imports_of_one_etcd_share_no_revision)
{
    CALL("Step", "1:1 " BEGIN " 5:1");
    const int64_t first = revision();
    tear_down();
    set_up();
    (void)etcd_inside_wait(&etcd, 1000);
    CALL("Step", "1:1 " BEGIN " 5:1");
    ck_assert_int_eq(revision(), first + 100000);
}

/* An export leaves etcd far ahead of the time, and its data may come back soon. */
TEST(a_restore_jumps_with_the_time_also_after_an_import_from_ahead_of_the_time)
{
    CALL("Step", "1:1 2:{1:1234 3:99991000000000} 5:1");
    const int64_t imported = revision();
    (void)etcd_inside_wait(&etcd, 60000);
    etcd.direct.cluster_id++;
    CALL("Txn", " ");
    ck_assert_int_eq(revision(), imported + 60 * 100000);
}

TEST(a_store_that_has_had_a_key_or_has_a_lease_takes_no_import)
{
    CALL("LeaseGrant", "1:60 2:5");
    ck_assert_ptr_nonnull(strstr(TRY("Step", "1:1 " BEGIN), "not empty"));
    CALL("Put", "1:'a' 3:5");
    CALL("LeaseRevoke", "1:5");
    ck_assert_ptr_nonnull(strstr(TRY("Step", "1:1 " BEGIN), "not empty"));
}

TEST(an_import_refuses_what_no_etcd_has)
{
    static const char *const fields[] = {"3:{2:1 3:1 4:1}",
                                         "3:{1:'a' 2:2 3:1 4:1}",
                                         "3:{1:'a' 2:1 3:1}",
                                         "3:{1:'a' 2:1 3:9000000000000000 4:1}",
                                         "4:{3:1 4:1}",
                                         "4:{2:5 4:9000000001}",
                                         "3:{1:'a' 2:1 3:1 4:1 5:*1572864}"};
    CALL("Step", "1:1 " BEGIN);
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++) {
        (void)TRY("Step", "1:1 %s", fields[i]);
        ck_assert_msg(etcd.status == LOCKSTEP_GRPC_INVALID_ARGUMENT, "%s", fields[i]);
    }
    CALL("Step", "1:1 3:{1:'a' 2:1 3:1 4:1 5:*1572863}");
}
