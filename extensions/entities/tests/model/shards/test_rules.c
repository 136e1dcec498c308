/* SPDX-License-Identifier: Apache-2.0 */
/* test_rules.c - the rules of shards, one at a time, on the rig without faults. The cluster with the index I is shard I + 1. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "extensions/entities/tests/model/shards/rig.h"
#include "tests/support/unit.h"

#define OK(code)           ck_assert_msg((code) == 0, "%s", rig_reply())
#define HAS(text, part)    ck_assert_msg(strstr(text, part) != NULL, "%s", text)
#define FAILS(call, part)  ck_assert_msg((call) != 0 && strstr(rig.group.why, part) != NULL, "%s", rig.group.why)
#define PAY(from, to, way) rig_route(0, 0, "> purse/%u pay {\"to\":%u,\"cents\":5,\"way\":%u}", from, to, way)

struct backup {
    uint8_t *bytes;
    size_t count;
};

static struct backup backup_take(uint32_t cluster)
{
    struct backup backup;
    backup.bytes = direct_snapshot(&rig.clusters[cluster].machine, &backup.count);
    return backup;
}

static void backup_restore(uint32_t cluster, struct backup backup)
{
    rig_restore(cluster, backup.bytes, backup.count);
    free(backup.bytes);
}

static void steps(unsigned count)
{
    while (count-- > 0) rig_step();
}

static int64_t cents_of(uint32_t purse)
{
    int32_t code = rig_route(0, 0, "? purse/%u", purse);
    if (code == LOCKSTEP_ABSENT) return 0;
    OK(code);
    return rig_number("cents");
}

static int64_t number_at(uint32_t cluster, const char *query, const char *name)
{
    OK(rig_send(cluster, "? %s", query));
    return rig_number(name);
}

static void move(const char *address, uint32_t shard)
{
    OK(rig_give(address, shard));
    rig_settle();
}

/* A request of a relay, to be sent by hand. */
struct step {
    enum pb_kind kind;
    char bytes[1 << 18];
    size_t count;
};

/* Keep the request that the last reply names. */
static void step_keep(struct step *step)
{
    const struct pb_relay_step next = rig_response()->relay_step;
    ck_assert(next.kind != KIND_PLAIN && next.request.size <= sizeof step->bytes);
    step->kind = next.kind;
    step->count = next.request.size;
    memcpy(step->bytes, next.request.data, step->count);
}

static int32_t step_send(uint32_t cluster, const struct step *step)
{
    return rig_request(cluster, step->kind, 0, (struct slice){step->bytes, step->count});
}

/* The command that delivers the outbox of shard 1 to shard 2. */
static const struct step *batch_for_shard_2(void)
{
    static struct step batch;
    OK(rig_call(0, KIND_READ_OUTBOX, &(struct pb_read_outbox_request){.shard = 2}));
    step_keep(&batch);
    return &batch;
}

/* The command that imports the first chunk of this key's bucket. */
static struct step *first_offer(uint32_t giver, const char *key, uint64_t epoch)
{
    static struct step offer;
    OK(rig_call(giver, KIND_READ_CHUNK, &(struct pb_chunk_id){bucket_of_key(key, strlen(key)), epoch, 0}));
    step_keep(&offer);
    return &offer;
}

/* What a cluster knows of a shard. The endpoints are valid until the cluster's next request. */
static struct pb_shard_record record_at(uint32_t cluster, uint32_t shard)
{
    struct pb_shard_record record;
    OK(rig_send(cluster, "? .shards"));
    struct pb_list shards = rig_response()->shard_map.shards;
    do ck_assert(pb_next(&shards, &record));
    while (record.number != shard);
    return record;
}

static struct group *group_at(const char *endpoints)
{
    struct group *group = rig_group();
    group_clear_map(&group->map);
    ck_assert_int_eq(group_read(group, endpoints), 0);
    return group;
}

/* Shard 2 has the bucket of purse/1, and shard 1 has all others. */
static void two_shards(void)
{
    rig_open(1);
    rig_add(1);
    move("purse/1", 2);
}

TEST_FIXTURE(two_shards, rig_close);

/* --- owners and messages --- */

TEST(a_request_for_another_shards_bucket_is_redirected_and_changes_nothing) /* SH2 */
{
    const char *const requests[] = {"> purse/1 pay {}", "> pad/1/7 pad {}", "? purse/1", "? .show pad/1/x",
                                    "? .reply purse/1 5"};
    for (size_t i = 0; i < sizeof requests / sizeof *requests; i++) {
        ck_assert_int_eq(rig_send(0, "%s", requests[i]), LOCKSTEP_MOVED);
        const struct pb_moved moved = rig_response()->error.moved;
        ck_assert(moved.shard == 2 && moved.bucket == bucket_of_key("1", 1) && moved.epoch == 1);
        HAS(rig_reply(), " at c1");
    }
    ck_assert_int_eq(number_at(0, ".usage", "entities"), 0);
    ck_assert_int_eq(rig_send(1, "> purse/0 pay {}"), LOCKSTEP_MOVED);
}

TEST(a_message_within_a_shard_is_handled_at_once_and_one_to_another_shard_waits_for_a_relay)
{
    rig.holds_relays = true;
    OK(PAY(0, 2, WAY_PLAIN));
    OK(PAY(0, 1, WAY_PLAIN));
    steps(20);
    ck_assert_int_eq(cents_of(2), 5);
    ck_assert_int_eq(cents_of(1), 0);
    ck_assert_int_eq(number_at(0, ".shard", "outbox_messages"), 1);
    rig.holds_relays = false;
    rig_settle();
    ck_assert_int_eq(cents_of(1), 5);
}

TEST(the_invariant_of_one_of_two_shards_is_told_that_its_view_is_partial_and_never_quiet)
{
    const struct direct *shard = &rig.clusters[0].machine;
    char why[WHY_BYTES];
    ck_assert_int_ne(shard->table->invariant(shard->machine, why, sizeof why), 0);
    ck_assert_str_eq(why, "is_quiet=0 is_partial=1; this shard has only a part of the entities");
}

TEST(a_repeated_batch_is_handled_once_and_a_message_after_a_gap_is_not_handled) /* SH3 */
{
    rig.holds_relays = true;
    OK(PAY(0, 1, WAY_PLAIN));
    OK(PAY(0, 1, WAY_PLAIN));
    const struct step *batch = batch_for_shard_2();
    struct pb_batch rest;
    struct pb_carried_message second;
    ck_assert(pb_read(((struct slice){batch->bytes, batch->count}), &rest));
    for (int i = 0; i < 2; i++) ck_assert(pb_next(&rest.messages, &second));
    rest.messages = PB_ITEMS(&second, 1);
    OK(rig_call(1, KIND_DELIVER, &rest));
    ck_assert_int_eq(cents_of(1), 0);
    for (int i = 0; i < 2; i++) OK(step_send(1, batch));
    ck_assert_int_eq(cents_of(1), 10);
}

TEST(a_message_does_not_overtake_the_outbox_when_its_receiver_has_moved_here)
{
    rig.holds_relays = true;
    OK(PAY(0, 1, WAY_PLAIN));
    OK(rig_give("purse/1", 1));
    OK(step_send(0, first_offer(1, "1", 2)));
    ck_assert_uint_eq(rig_owner("purse/1"), 0);
    OK(PAY(0, 1, WAY_PLAIN));
    ck_assert_int_eq(cents_of(1), 0);
    rig.holds_relays = false;
    rig_settle();
    ck_assert_int_eq(cents_of(1), 10);
    ck_assert_int_eq(rig_number("mistakes"), 0);
}

TEST(a_cycle_of_messages_between_shards_ends_in_a_dead_letter_at_the_limit_of_one_cluster)
{
    for (uint32_t i = 0; i < 2; i++) OK(rig_send(i, "! .limits {\"messages\":200}"));
    OK(rig_send(0, "> purse/0 ball {}"));
    rig_settle();
    /* Both shards count each hop. */
    ck_assert_int_ge(number_at(0, ".usage", "caused") + number_at(1, ".usage", "caused"), 2 * 200 - 2);
    ck_assert_int_eq(number_at(0, ".usage", "dead_letters") + number_at(1, ".usage", "dead_letters"), 1);
}

TEST(a_message_that_breaks_the_machine_becomes_a_dead_letter_and_the_others_arrive)
{
    rig.has_poison = true;
    OK(PAY(0, 1, WAY_PLAIN));
    OK(PAY(0, 1, WAY_POISON));
    rig_settle();
    ck_assert_int_eq(cents_of(1), 10);
    ck_assert_int_eq(rig_number("poisons"), 0);
    OK(rig_send(1, "? .dead-letters"));
    HAS(rig_reply(), "broke the machine");
    uint64_t id = strtoull(rig_reply(), NULL, 10);
    OK(rig_route(0, 0, "! .drop %" PRIu64, id));
    ck_assert_int_eq(number_at(1, ".usage", "dead_letters"), 0);
}

TEST(shards_whose_outboxes_fill_their_quotas_refuse_clients_and_still_deliver_to_each_other)
{
    uint32_t made[2] = {0};
    rig.holds_relays = true;
    for (uint32_t i = 0; i < 2; i++) {
        for (; made[i] < 100; made[i]++) OK(PAY(i, 1 - i, WAY_BURST));
        OK(rig_send(i, "! .limits {\"quota\":%" PRId64 "}", number_at(i, ".usage", "bytes") * 2 / 5));
        ck_assert_int_eq(PAY(i, 1 - i, WAY_BURST), LOCKSTEP_OVER_QUOTA);
    }
    rig.holds_relays = false;
    rig_settle();
    ck_assert_int_eq(cents_of(0), 0);
    ck_assert_int_eq(cents_of(1), 0);
}

TEST(a_shard_far_above_its_quota_leaves_growing_messages_in_the_senders_outbox)
{
    OK(rig_route(0, 0, "> purse/1 fill {\"count\":1000}"));
    OK(rig_send(1, "! .limits {\"quota\":%" PRId64 "}", number_at(1, ".usage", "bytes") / 4));
    OK(PAY(0, 1, WAY_JOB));
    steps(300);
    ck_assert_int_eq(number_at(0, ".shard", "outbox_messages"), 1);
    OK(rig_send(1, "! .limits {\"quota\":1073741824}"));
    rig_settle();
    ck_assert_int_eq(number_at(1, ".usage", "jobs"), 1);
}

TEST(a_cycle_that_grows_until_the_shards_are_full_ends_in_dead_letters)
{
    for (uint32_t i = 0; i < 2; i++) OK(rig_send(i, "! .limits {\"quota\":400000}"));
    OK(rig_send(0, "> purse/0 rumour {}"));
    rig_settle();
    ck_assert_int_gt(number_at(0, ".usage", "dead_letters") + number_at(1, ".usage", "dead_letters"), 0);
    OK(PAY(0, 1, WAY_PLAIN));
}

/* A node checks the permission that a method's row names, and no other request reaches the method's code. */
TEST(a_client_cannot_act_as_a_relay_and_a_relay_not_as_an_operator)
{
    for (uint32_t kind = KIND_GET_SECRET; kind <= KIND_FENCE; kind++)
        ck_assert_int_eq(pb_method_of(kind)->permission,
                         kind < KIND_LIST_TASKS ? PERMISSION_OPERATE : PERMISSION_SHARD);
    struct direct *machine = &rig.clusters[0].machine;
    OK(PAY(0, 1, WAY_PLAIN));
    const struct step *batch = batch_for_shard_2();
    direct_apply(machine, batch->bytes, batch->count);
    ck_assert_int_eq(machine->code, LOCKSTEP_NO_METHOD);
}

/* --- moves --- */

TEST(a_bucket_takes_along_its_timers_jobs_keys_replies_and_dead_letters) /* SH1 */
{
    char job[48], reply[64];
    OK(PAY(0, 0, WAY_TIMER));
    OK(PAY(0, 0, WAY_DEAD_LETTER));
    OK(PAY(0, 0, WAY_JOB));
    OK(rig_send(0, "> .take books {\"lease_ms\":60000}"));
    ck_assert_int_eq(sscanf(rig_reply(), "%47s", job), 1);
    const char *const pay = "> purse/0 pay {\"to\":1,\"cents\":1,\"way\":4,\"id\":7}";
    rig.clusters[1].is_down = true;
    ck_assert_int_eq(rig_route(0, 9, "%s", pay), LOCKSTEP_PENDING);
    snprintf(reply, sizeof reply, "%.60s", rig_reply());
    rig.clusters[1].is_down = false;

    move("purse/0", 2);
    ck_assert_int_eq(number_at(0, ".usage", "entities") + rig_number("jobs") + rig_number("dead_letters"), 0);
    ck_assert_int_eq(number_at(1, ".usage", "dead_letters"), 1);
    OK(rig_send(1, "> .take books {}"));
    ck_assert_str_eq(rig_reply(), "");
    OK(rig_route(0, 0, "> .done %s booked {\"cents\":5}", job));
    (void)rig_route(0, 9, "%s", pay);
    OK(rig_route(0, 0, "? %s", reply));
    ck_assert_int_eq(rig_number("id"), 7);
    steps(50);
    ck_assert_int_eq(cents_of(0), -1);
}

TEST(a_repeated_key_names_a_place_in_the_log_of_its_new_shard) /* SH1 */
{
    char bytes[32];
    const char *end = pb_write(bytes, &(struct pb_ask_request){.address = slice_of("pad/0"),
                                                               .message = slice_of("pad"),
                                                               .fields = slice_of("{}"),
                                                               .below_epoch = 0});
    const struct lockstep_command command = {.kind = KIND_ASK,
                                             .session = UINT64_C(1) << 63,
                                             .seq = 9,
                                             .payload = (const void *)bytes,
                                             .payload_bytes = (size_t)(end - bytes)};
    struct runtime_answer first;
    rig.clusters[0].machine.position = rig.clusters[0].twin.position = 100000;
    OK(rig_route(0, 9, "> pad/0 pad {}"));
    move("pad/0", 2);
    ck_assert_int_eq(entities_runtime.recall_key(rig.clusters[1].machine.machine, &command, &first),
                     RUNTIME_KEY_REPEATED);
    ck_assert_uint_le(first.index, rig.clusters[1].machine.position);
}

TEST(a_given_bucket_takes_no_turn_and_time_does_not_fall_at_its_receiver) /* SH7 */
{
    rig.clusters[0].skew_ns = 100 * (int64_t)RIG_MS;
    OK(PAY(0, 0, WAY_TIMER));
    rig.holds_relays = true;
    OK(rig_give("purse/0", 2));
    ck_assert_int_eq(PAY(0, 0, WAY_PLAIN), LOCKSTEP_MOVED);
    rig.holds_relays = false;
    rig_settle();
    OK(PAY(0, 0, WAY_PLAIN));
    steps(200);
    ck_assert_int_eq(cents_of(0), 0);
    ck_assert_int_eq(rig_number("mistakes"), 0);
}

static void check_declined(const char *reason)
{
    rig_settle();
    OK(rig_send(1, "? .buckets %u {\"count\":1}", bucket_of_key("0", 1)));
    HAS(rig_reply(), reason);
    ck_assert_uint_eq(rig_owner("purse/0"), 0);
    ck_assert_int_eq(number_at(0, ".usage", "entities"), 3001);
    ck_assert_int_eq(number_at(1, ".usage", "entities"), 0);
}

TEST_LOOP(a_declined_bucket_is_whole_at_its_giver_again, 0, 3) /* SH7 */
{
    static const char *const reasons[] = {"version", "quota", "clock"};
    OK(rig_send(0, "> purse/0 fill {\"count\":3000}"));
    if (_i == 0) ck_assert(rig_upgrade(1, 1));
    if (_i == 1) OK(rig_send(1, "! .limits {\"quota\":100000}"));
    if (_i == 2) rig.clusters[0].skew_ns = (int64_t)LOCKSTEP_SECONDS(6);
    OK(rig_give("purse/0", 2));
    check_declined(reasons[_i]);
    if (_i != 1) FAILS(group_rebalance(rig_group()), reasons[_i]);
}

TEST(a_bucket_with_a_changed_byte_is_declined) /* SH7 */
{
    OK(rig_send(0, "> purse/0 fill {\"count\":3000}"));
    rig.holds_relays = true;
    OK(rig_give("purse/0", 2));
    steps(10);
    struct step *offer = first_offer(0, "0", 1);
    ((char *)memmem(offer->bytes, offer->count, "0/1234", 6))[5] = 'x';
    OK(step_send(1, offer));
    rig.holds_relays = false;
    check_declined("corrupt");
}

static int32_t pad_below_epoch(uint32_t cluster, uint64_t epoch)
{
    return rig_call(
        cluster, KIND_ASK,
        &(struct pb_ask_request){
            .address = slice_of("pad/0"), .message = slice_of("pad"), .fields = slice_of(""), .below_epoch = epoch});
}

TEST(a_request_that_names_an_epoch_stays_refused_when_its_bucket_comes_back) /* SH8 */
{
    OK(pad_below_epoch(0, 1));
    move("pad/0", 2);
    move("pad/0", 1);
    const uint64_t hash = direct_hash(&rig.clusters[0].machine).low;
    for (uint64_t epoch = 1; epoch <= 2; epoch++) {
        ck_assert_int_eq(pad_below_epoch(0, epoch), LOCKSTEP_MOVED);
        const struct pb_moved moved = rig_response()->error.moved;
        ck_assert(moved.shard == 1 && moved.bucket == bucket_of_key("0", 1) && moved.epoch == 2);
    }
    ck_assert_uint_eq(direct_hash(&rig.clusters[0].machine).low, hash);
    OK(pad_below_epoch(0, 3));
    OK(pad_below_epoch(0, 0));
    ck_assert_int_eq(pad_below_epoch(1, 3), LOCKSTEP_MOVED);
}

TEST(an_old_offer_does_not_bring_a_bucket_back) /* SH7 */
{
    OK(PAY(0, 2, WAY_PLAIN));
    OK(rig_give("purse/0", 2));
    const struct step *offer = first_offer(0, "0", 1);
    rig_settle();
    move("purse/0", 1);
    OK(step_send(1, offer));
    steps(10);
    ck_assert_int_eq(rig_send(1, "? purse/0"), LOCKSTEP_MOVED);
    ck_assert_int_eq(cents_of(0), -5);
}

TEST(a_bucket_that_moves_while_a_page_is_gathered_is_listed_once)
{
    OK(rig_send(0, "> pad/0 pad {}"));
    ck_assert_int_eq(rig_send(0, "? .list pad {\"by\":\"n\"}"), LOCKSTEP_MOVED);
    const struct slice request = rig_response()->error.moved.request;
    char *query = memcpy(malloc(request.size), request.data, request.size);
    move("pad/0", 2);
    OK(rig_request(1, KIND_LIST, 0, (struct slice){query, request.size}));
    ck_assert_str_eq(rig_reply(), "pad/0 open running 0 {\"count\":0,\"n\":0}\n{\"next\":\"\"}");
    free(query);
}

TEST(a_list_works_while_only_some_shards_have_an_index)
{
    ck_assert(rig_upgrade(1, 2));
    OK(rig_route(0, 0, "? .list pad"));
    HAS(rig_reply(), "{\"next\":\"03"); /* the cursor of a scan */
}

TEST(an_upgrade_to_other_records_waits_for_the_end_of_a_move) /* SH7 */
{
    OK(PAY(0, 2, WAY_PLAIN));
    OK(rig_give("purse/0", 2));
    ck_assert(!rig_upgrade(0, 2));
    HAS(rig_reply(), "upgrade after the move");
    rig_settle();
    ck_assert(rig_upgrade(0, 2) && rig_upgrade(1, 2));
    move("purse/0", 1);
    ck_assert_int_eq(cents_of(0), -5);
}

TEST(an_upgrade_cancels_the_timers_of_a_moving_bucket_too)
{
    ck_assert(rig_upgrade(0, 4));
    OK(rig_send(0, "> pad/0 pad"));
    OK(rig_give("pad/0", 2));
    ck_assert(rig_upgrade(0, 0));

    rig_settle();
    steps(50);
    ck_assert_uint_eq(rig_owner("pad/0"), 1);
    ck_assert_int_eq(number_at(1, ".usage", "dead_letters"), 0);
}

TEST(a_bucket_leaves_only_after_a_rewind_has_reached_its_timers)
{
    ck_assert(rig_upgrade(0, 4) && rig_upgrade(1, 4));
    char address[32];
    unsigned number = 0;
    do snprintf(address, sizeof address, "pad/%u", ++number);
    while (rig_owner(address) != 0);

    /* The timer that moves comes after a whole step of others. */
    rig.clusters[0].skew_ns = (int64_t)LOCKSTEP_HOURS(1);
    OK(rig_send(0, "> purse/0 fill {\"count\":4200}"));
    rig.now_ns += RIG_MS;
    OK(rig_send(0, "> %s pad", address));

    rig.clusters[0].skew_ns = 0;
    move(address, 2);
    ck_assert_uint_eq(rig_owner(address), 1);
    OK(rig_send(1, "? %s", address));
    ck_assert_uint_lt(rig_response()->show_response.entity.timer_ns, LOCKSTEP_HOURS(1));
}

TEST(a_start_does_not_visit_the_pairs_whose_messages_are_confirmed)
{
    for (uint32_t from = 2; from < PURSES; from++) OK(PAY(from, 1, WAY_PLAIN));
    rig_settle();
    OK(PAY(0, 1, WAY_PLAIN));

    ck_assert(rig_upgrade(0, 0));
    ck_assert_uint_eq(rig.clusters[0].machine.progress, 1);
    rig_settle();
    ck_assert_int_eq(cents_of(1), 5 * (PURSES - 1));
}

TEST(a_scan_visits_only_the_keys_with_its_prefix) /* Y18 */
{
    OK(rig_send(0, "> purse/0 fill {\"count\":4200}")); /* more than a page visits */

    OK(rig_call(0, KIND_LIST, &(struct pb_list_request){.prefix = slice_of("0/99")}));
    ck_assert_uint_eq(rig_response()->list_response.entities.count, 11);
    ck_assert_uint_eq(rig_response()->list_response.next.size, 0);
}

static unsigned event_count;
static uint64_t event_epoch;

static void note_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                       size_t count)
{
    struct pb_entity entity;
    (void)replies, (void)name_bytes;
    if (*(const char *)name == '.') return;
    ck_assert(pb_read(slice_of_bytes(bytes, count), &entity));
    event_count++;
    event_epoch = entity.epoch;
}

TEST(a_move_makes_no_event_and_later_events_name_the_epoch) /* SH12 */
{
    OK(rig_send(0, "> pad/0 pad {\"n\":1}"));
    rig.clusters[1].machine.replies.event = note_event;
    event_count = 0;
    move("pad/0", 2);
    ck_assert_uint_eq(event_count, 0);
    OK(rig_send(1, "> pad/0 pad {\"n\":2}"));
    ck_assert_uint_eq(event_count, 1);
    ck_assert_uint_eq(event_epoch, 1);
}

/* --- the operator --- */

TEST(only_an_empty_cluster_of_no_other_application_is_added)
{
    uint32_t number;
    OK(rig_send(2, "> pad/1 pad {}"));
    FAILS(group_add(rig_group(), "c0", "c2", &number), "only an empty cluster");
    struct group *other = group_at("c2");
    FAILS(group_add(other, "c2", "c2", &number), "the same cluster");
    ck_assert_int_eq(group_add(other, "c2", "c3", &number), 0);
    FAILS(group_add(rig_group(), "c0", "c3", &number), "another application");
    ck_assert_int_eq(number_at(0, ".shard", "shards"), 2);
}

TEST(a_new_shard_gets_the_limits_and_the_retries_of_queues)
{
    OK(rig_send(0, "! .configure books {\"attempts\":3}"));
    OK(rig_send(0, "! .limits {\"turns\":77}"));
    rig_add(2);
    ck_assert_int_eq(number_at(2, ".queue books", "attempts"), 3);
    ck_assert_int_eq(number_at(2, ".usage", "turns"), 77);
}

TEST(shards_get_equal_shares_and_a_removed_shard_only_redirects)
{
    rig_add(2);
    for (uint32_t purse = 0; purse < PURSES; purse++) OK(PAY(purse, 0, WAY_PLAIN));
    ck_assert_int_eq(group_rebalance(rig_group()), 0);
    for (uint32_t i = 0; i < 3; i++) ck_assert_int_eq(number_at(i, ".shard", "buckets"), 341 + (i == 0));
    ck_assert_int_eq(group_remove(rig_group(), 1), 0);
    rig_settle();
    ck_assert_int_eq(number_at(0, ".usage", "entities"), 0);
    ck_assert_int_eq(cents_of(0), 5 * (PURSES - 1));
    rig_add(3);
    rig.clusters[3].is_down = true; /* a lost shard without buckets */
    ck_assert_int_eq(group_remove(rig_group(), 4), 0);
    ck_assert_int_eq(group_remove(rig_group(), 2), 0);
    FAILS(group_remove(rig_group(), 3), "the last one");
    ck_assert_int_eq(number_at(2, ".shard", "buckets"), BUCKETS);
}

TEST_LOOP(no_step_begins_between_clusters_whose_clocks_or_files_differ, 0, 3)
{
    static const char *const reasons[] = {"is 60 min ahead of", "is 60 min behind", "give both the same version"};
    uint32_t number;
    for (uint32_t i = 1; i <= 2; i++) {
        if (_i == 0) rig.clusters[i].skew_ns = (int64_t)LOCKSTEP_SECONDS(3600);
        if (_i == 1) rig.clusters[0].skew_ns = (int64_t)LOCKSTEP_SECONDS(3600);
        if (_i == 2) ck_assert(rig_upgrade(i, 1));
    }
    FAILS(group_add(rig_group(), "c0", "c2", &number), reasons[_i]);
    FAILS(group_rebalance(rig_group()), reasons[_i]);
    FAILS(group_place(rig_group(), 0, 2, true), reasons[_i]);
    FAILS(group_remove(rig_group(), 2), reasons[_i]);
    ck_assert_int_eq(number_at(1, ".shard", "buckets"), 1);
    ck_assert_int_eq(rig_number("shards"), 2);
    ck_assert_int_eq(record_at(0, 2).status, SHARD_STATUS_ACTIVE);
}

TEST(a_removal_that_would_fill_another_shard_is_refused_before_it_changes_anything)
{
    for (uint32_t i = 0; i < 2; i++) {
        OK(rig_send(i, "> purse/%u fill {\"count\":3000}", i));
        OK(rig_send(i, "! .limits {\"quota\":%" PRId64 "}", number_at(i, ".usage", "bytes") * 10 / 6));
    }
    FAILS(group_remove(rig_group(), 2), "a tenth must stay free");
    ck_assert_int_eq(record_at(0, 2).status, SHARD_STATUS_ACTIVE);
    ck_assert_str_eq(rig.plan, "");
    OK(rig_send(0, "! .limits {\"quota\":1073741824}"));
    ck_assert_int_eq(group_remove(rig_group(), 2), 0);
    HAS(rig.plan, "shard 1 takes 1 bucket, and then uses about ");
}

TEST(a_removal_records_a_position_after_the_last_event) /* SH15 */
{
    move("purse/2", 2);
    ck_assert_int_eq(group_remove(rig_group(), 2), 0);

    ck_assert_uint_gt(record_at(0, 2).last_position, 0);
    ck_assert_uint_lt(record_at(0, 2).last_position, UINT64_MAX);
}

TEST(a_removal_is_taken_back_or_ends_but_never_both) /* SH16 */
{
    static struct group late;
    rig.clusters[1].is_down = true;
    FAILS(group_remove(rig_group(), 2), "start or restore shard 2");
    FAILS(group_cancel_removal(rig_group(), 2), "is down");
    rig.clusters[1].is_down = false;
    late = *rig_group();
    ck_assert_int_eq(group_cancel_removal(rig_group(), 2), 0);
    late.map.shards[2].status = SHARD_STATUS_REMOVED;
    ck_assert_int_eq(group_spread_map(&late), LOCKSTEP_NO_RULE);
    move("purse/2", 2);

    rig.clusters[1].is_down = true;
    FAILS(group_remove(rig_group(), 2), "start or restore shard 2");
    rig.clusters[1].is_down = false;
    late = *rig_group();
    ck_assert_int_eq(group_remove(rig_group(), 2), 0);
    ck_assert_int_eq(group_cancel_removal(&late, 2), LOCKSTEP_NO_RULE);
    FAILS(group_cancel_removal(rig_group(), 2), "removed already");
}

TEST(a_rebalance_leaves_a_placed_bucket_where_it_is)
{
    ck_assert_int_eq(group_place(rig_group(), BUCKETS - 1, 1, true), 0);
    ck_assert_int_eq(group_place(rig_group(), 0, 2, true), 0);
    rig_restore_twin(0);
    ck_assert_int_eq(group_rebalance(rig_group()), 0);
    ck_assert(rig.group.buckets[BUCKETS - 1].holder == 1 && rig.group.buckets[0].holder == 2);
    ck_assert_int_eq(number_at(0, ".shard", "buckets"), BUCKETS / 2);
    ck_assert_int_eq(group_remove(rig_group(), 2), 0);
}

TEST(a_shard_names_its_busiest_partition_keys_and_forgets_them)
{
    struct pb_busy_key busy;
    for (uint32_t hot = 0; hot <= 2; hot += 2) {
        for (uint32_t i = 0; i < 3000; i++)
            (void)(i % 2 ? rig_send(0, "> pad/%u/%u pad {}", hot, i) : rig_send(0, "> pad/k%u pad {}", i));
        OK(rig_send(0, "? .shard"));
        struct pb_list keys = rig_response()->shard_state.busiest;
        ck_assert(keys.count == 1 && pb_next(&keys, &busy) && slice_to_number(busy.key) == hot && busy.key.size == 1);
        ck_assert(busy.percent >= 35 && busy.percent <= 60);
        rig.now_ns += LOCKSTEP_SECONDS(100);
    }
}

TEST(a_lost_shard_with_buckets_is_given_up_only_by_a_rejoin_and_then_fences_itself)
{
    rig.clusters[1].is_down = true;
    OK(PAY(0, 1, WAY_PLAIN));
    backup_restore(0, backup_take(0));
    FAILS(rig_rejoin(), "shard 2: is down");
    FAILS(group_rejoin(rig_group(), 1, &(bool){false}), "not a lost shard");
    ck_assert_int_eq(group_rejoin(rig_group(), 2, &(bool){false}), LOCKSTEP_ECLOSED);
    HAS(rig.differences, "shard 2 does not answer, and is given up");
    rig.accepts_differences = true;
    ck_assert_int_eq(group_rejoin(rig_group(), 2, &(bool){false}), 0);
    rig_settle();
    ck_assert_int_eq(cents_of(1), 5);
    rig.clusters[1].is_down = false;
    steps(5000);
    ck_assert_int_eq(rig_send(1, "? purse/1"), LOCKSTEP_FENCED);
}

/* --- restore points --- */

static uint64_t mark_at(uint32_t cluster)
{
    OK(rig_call(cluster, KIND_GET_MARK, &(struct pb_empty){0}));
    return rig_response()->mark_state.map.mark;
}

static void raise_mark(uint32_t cluster, uint64_t mark)
{
    OK(rig_call(cluster, KIND_RAISE_MARK, &(struct pb_mark){mark}));
}

TEST(a_message_that_overtakes_a_backups_round_is_after_the_restore_point) /* SH10 */
{
    ck_assert_int_eq(group_read_marks(rig_group(), "c0"), 0);
    raise_mark(0, 1);
    OK(PAY(0, 1, WAY_PLAIN));
    rig_settle();
    ck_assert_int_eq(group_raise_marks(&rig.group), 0);
    for (uint32_t i = 0; i < 2; i++) {
        const struct rig_cut cut = rig_take_cut(i);
        backup_restore(i, (struct backup){cut.bytes, cut.count});
    }
    ck_assert_int_eq(rig_rejoin(), 0);
    ck_assert_int_eq(cents_of(1), 0);
}

TEST(maps_and_the_news_of_a_removal_carry_the_mark) /* SH10 */
{
    ck_assert_int_eq(group_place(rig_group(), bucket_of_key("1", 1), 1, false), 0);
    rig_settle();
    struct group *group = rig_group();
    rig.holds_relays = true;
    raise_mark(1, 1);
    ck_assert_int_eq(group_remove(group, 2), 0);
    ck_assert_uint_eq(mark_at(0), 1);
    ck_assert_int_eq(rig_call(0, KIND_RAISE_MARK, &(struct pb_mark){UINT64_MAX}), LOCKSTEP_MALFORMED);
}

TEST(a_round_is_void_if_another_backup_or_a_new_shard_comes_between) /* SH10 */
{
    static struct group round;
    for (int adds = 0; adds <= 1; adds++) {
        ck_assert_int_eq(group_read_marks(rig_group(), "c0"), 0);
        round = rig.group;
        if (adds) rig_add(2);
        if (!adds) raise_mark(1, 2);
        ck_assert_int_eq(group_raise_marks(&round), LOCKSTEP_EGONE);
        ck_assert_int_eq(rig_mark(), 0);
    }
}

/* --- members --- */

static int32_t publish(uint32_t cluster, const char *endpoints)
{
    return rig_call(cluster, KIND_PUBLISH, &(struct pb_endpoints){slice_of(endpoints)});
}

TEST(a_shard_that_nobody_can_reach_publishes_its_members_and_the_others_learn_them)
{
    rig_add(2);
    strcpy(rig.clusters[1].endpoints, "d1");
    OK(PAY(0, 1, WAY_PLAIN));
    steps(100);
    ck_assert_int_eq(cents_of(1), 0);
    OK(publish(1, "d1"));
    rig_settle();
    ck_assert_int_eq(cents_of(1), 5);
    for (unsigned count = 0; !slice_is(record_at(2, 2).endpoints, "d1"); count++) {
        ck_assert_uint_lt(count, 100);
        steps(100);
    }
    for (uint32_t i = 0; i < 3; i++) rig_restore_twin(i);
    ck_assert_int_eq(group_rebalance(rig_group()), 0);
}

TEST(only_changed_members_get_a_new_version_and_an_older_map_does_not_undo_it)
{
    static struct step older;
    const uint64_t version = record_at(1, 2).version;
    OK(rig_call(0, KIND_GOSSIP, &(struct pb_empty){0}));
    step_keep(&older);
    OK(publish(1, "c1"));
    ck_assert_int_eq(publish(1, ""), LOCKSTEP_MALFORMED);
    ck_assert_int_eq(publish(1, "a b"), LOCKSTEP_MALFORMED);
    ck_assert_uint_eq(record_at(1, 2).version, version);
    for (int i = 0; i < 2; i++) OK(publish(1, "c1,d1"));
    older.kind = KIND_LEARN;
    OK(step_send(1, &older));
    const struct pb_shard_record record = record_at(1, 2);
    ck_assert(record.version == version + 1 && slice_is(record.endpoints, "c1,d1"));
    ck_assert_uint_eq(record.cluster_id, rig.clusters[1].cluster_id);
}

TEST(a_restored_copy_of_a_shard_publishes_nothing_and_its_map_says_that_it_is_fenced) /* SH14 */
{
    backup_restore(2, backup_take(1));
    ck_assert_int_eq(publish(2, "c2"), LOCKSTEP_FENCED);
    ck_assert_int_eq(publish(3, "c3"), LOCKSTEP_NO_RULE);
    steps(100);
    ck_assert(slice_is(record_at(0, 2).endpoints, "c1"));
    ck_assert(slice_is(record_at(2, 2).endpoints, "c1"));
    ck_assert_int_eq(rig_response()->shard_map.mode, SHARD_MODE_FENCED);
}

/* --- restores --- */

TEST(a_restored_shard_does_nothing_until_it_has_rejoined) /* SH9 */
{
    OK(PAY(1, 1, WAY_TIMER));
    OK(PAY(1, 1, WAY_JOB));
    OK(PAY(1, 0, WAY_PLAIN));
    backup_restore(1, backup_take(1));
    steps(200);
    ck_assert_int_eq(PAY(1, 1, WAY_PLAIN), LOCKSTEP_FENCED);
    ck_assert_int_eq(rig_send(1, "? purse/1"), LOCKSTEP_FENCED);
    ck_assert_int_eq(rig_send(1, "> .take books {}"), LOCKSTEP_FENCED);
    ck_assert_int_eq(number_at(1, ".usage", "entities"), 2); /* the escrow's timer has not run */
    ck_assert_int_eq(cents_of(0), 0);
    FAILS(group_rebalance(rig_group()), "rejoin");
    FAILS(rig_mark(), "shard 2 is fenced");
    ck_assert_int_eq(rig_rejoin(), 0);
    ck_assert_str_eq(rig.differences, "");
    rig_settle();
    ck_assert_int_eq(cents_of(0), 5);
}

TEST(after_a_rejoin_the_commands_of_the_old_cluster_are_refused) /* SH9 */
{
    struct backup backup = backup_take(0);
    OK(PAY(0, 1, WAY_PLAIN));
    const struct step *batch = batch_for_shard_2();
    backup_restore(0, backup);
    ck_assert_int_eq(rig_rejoin(), 0);
    ck_assert_int_eq(step_send(1, batch), LOCKSTEP_FENCED);
    ck_assert_int_eq(cents_of(1), 0);
}

TEST(a_map_from_before_a_rejoin_leads_no_message_astray) /* SH9 */
{
    struct backup backups[] = {backup_take(0), backup_take(1)};
    move("purse/2", 2);
    OK(rig_send(0, "? .shards"));
    const size_t map_bytes = rig.last->reply_bytes;
    char *map = memcpy(malloc(map_bytes), rig.last->reply, map_bytes);
    for (uint32_t i = 0; i < 2; i++) backup_restore(i, backups[i]);
    ck_assert_int_eq(rig_rejoin(), 0);
    ck_assert_int_eq(rig_request(1, KIND_LEARN, 0, (struct slice){map, map_bytes}), LOCKSTEP_NO_RULE);
    OK(PAY(1, 2, WAY_PLAIN));
    steps(100);
    ck_assert_int_eq(cents_of(2), 5);
    free(map);
}

TEST(a_copy_of_running_shards_cannot_act_on_them) /* SH9 */
{
    struct backup backups[] = {backup_take(0), backup_take(1)};
    for (uint32_t i = 0; i < 2; i++) backup_restore(2 + i, backups[i]);
    const char *const failures[] = {"is a copy of shard 1", "the original of shard 1 still runs"};
    for (uint32_t named = 0; named <= 2; named++) {
        struct group *group = group_at("c2");
        for (uint32_t i = 0; i < named; i++) ck_assert_int_eq(group_locate(group, i == 0 ? "c2" : "c3"), 0);
        if (named < 2) FAILS(group_rejoin(group, 0, &(bool){false}), failures[named]);
        if (named == 2) ck_assert_int_eq(group_rejoin(group, 0, &(bool){false}), 0);
    }
    OK(rig_send(2, "> purse/0 pay {\"to\":1,\"cents\":7}"));
    OK(PAY(0, 1, WAY_PLAIN));
    rig_settle();
    ck_assert_int_eq(cents_of(1), 5);
    OK(rig_send(3, "? purse/1"));
    ck_assert_int_eq(rig_number("cents"), 7);
}

TEST(a_rejoin_shows_lost_and_forgotten_messages_and_then_messages_flow_again) /* SH9 */
{
    struct backup backup = backup_take(1);
    OK(PAY(0, 1, WAY_BURST));
    OK(PAY(1, 0, WAY_PLAIN));
    rig_settle();
    backup_restore(1, backup);
    ck_assert_int_eq(rig_rejoin(), LOCKSTEP_ECLOSED);
    char buckets[64];
    const uint32_t zero = bucket_of_key("0", 1), one = bucket_of_key("1", 1);
    snprintf(buckets, sizeof buckets, "those messages: %u, %u\n", zero < one ? zero : one, zero < one ? one : zero);
    HAS(rig.differences, buckets);
    HAS(rig.differences, "shard 2 has lost its work from 1970-01-01T00:01:40.");
    HAS(rig.differences, "shard 2 has lost 10 messages");
    HAS(rig.differences, "shard 2 has forgotten 1 message");
    ck_assert_int_eq(PAY(1, 0, WAY_PLAIN), LOCKSTEP_FENCED);
    rig.accepts_differences = true;
    ck_assert_int_eq(rig_rejoin(), 0);
    OK(PAY(0, 1, WAY_PLAIN));
    OK(PAY(1, 0, WAY_BURST));
    rig_settle();
    ck_assert_int_eq(cents_of(0), -50 + 5 - 5 + 50);
    ck_assert_int_eq(cents_of(1), 5 - 50);
}

TEST(a_rejoin_keeps_the_newest_copy_of_a_bucket_and_shows_a_lost_bucket) /* SH9 */
{
    char lost[64];
    OK(PAY(1, 1, WAY_JOB));
    struct backup backup = backup_take(1);
    move("purse/1", 1);
    OK(PAY(1, 2, WAY_PLAIN));
    move("purse/2", 2);
    backup_restore(1, backup);
    rig.accepts_differences = true;
    ck_assert_int_eq(rig_rejoin(), 0);
    snprintf(lost, sizeof lost, "buckets that are lost, and begin empty: %u\n", bucket_of_key("2", 1));
    HAS(rig.differences, lost);
    snprintf(lost, sizeof lost, "their old shard has forgotten: %u\n", bucket_of_key("1", 1));
    HAS(rig.differences, lost);
    ck_assert_int_eq(cents_of(1), -10);
    ck_assert_int_eq(cents_of(2), 0);
    ck_assert_int_eq(number_at(1, ".usage", "entities") + rig_number("jobs"), 0);
}

TEST(a_rejoin_that_is_not_accepted_changes_no_shard) /* SH9 */
{
    struct backup backup = backup_take(1);
    OK(PAY(0, 1, WAY_PLAIN));
    rig_settle();
    backup_restore(1, backup);
    const uint64_t position = rig.clusters[0].machine.position;
    ck_assert_int_eq(rig_rejoin(), LOCKSTEP_ECLOSED);
    ck_assert_uint_eq(rig.clusters[0].machine.position, position);
}

/* No count and no epoch shows that purse/2 has paid purse/1 while it was at shard 2. */
TEST(a_rejoin_finds_work_that_only_a_visiting_bucket_has_seen) /* SH9 */
{
    rig_add(2);
    struct backup backup = backup_take(1);
    move("purse/2", 2);
    OK(PAY(2, 1, WAY_PLAIN));
    move("purse/2", 3);
    move("purse/2", 1);
    backup_restore(1, backup);
    ck_assert_int_eq(rig_rejoin(), LOCKSTEP_ECLOSED);
    HAS(rig.differences, "shard 2 has lost its work from");
}

static const struct step *late_batch;

static bool accept_once_while_a_batch_arrives(void *context, const char *differences)
{
    const struct step *batch = late_batch;
    (void)context, (void)differences;
    late_batch = NULL;
    return batch != NULL && step_send(1, batch) == 0;
}

TEST(a_rejoin_asks_again_if_the_differences_have_grown_meanwhile) /* SH9 */
{
    struct backup backup = backup_take(0);
    OK(PAY(0, 1, WAY_PLAIN));
    rig_settle();
    OK(PAY(0, 1, WAY_PLAIN));
    late_batch = batch_for_shard_2();
    backup_restore(0, backup);
    rig_group()->env.accepts = accept_once_while_a_batch_arrives;
    ck_assert_int_eq(group_rejoin(&rig.group, 0, &(bool){false}), LOCKSTEP_ECLOSED);
    ck_assert_int_eq(number_at(1, ".shard", "buckets"), 1);
    ck_assert_int_eq(rig_response()->shard_state.mode, SHARD_MODE_SERVING);
}

/* The second time, the operator goes back to the same backup again, after a further shard was added. */
TEST(a_shard_that_the_backup_lacks_holds_up_the_rejoin_or_else_fences_itself) /* SH17 */
{
    struct backup backups[] = {backup_take(0), backup_take(1)};
    for (uint32_t added = 2, number; added <= 3; added++) {
        ck_assert_int_eq(group_add(rig_group(), "c0", rig.clusters[added].endpoints, &number), 0);
        OK(rig_give("purse/2", number));
        rig_settle();
        for (uint32_t i = 0; i < 2; i++) rig_restore(i, backups[i].bytes, backups[i].count);
        steps(7000);
        FAILS(rig_rejoin(), "the backup lacks shard 3, which still serves");
        rig.clusters[added].is_down = true;
        ck_assert_int_eq(rig_rejoin(), 0);
        rig.clusters[added].is_down = false;
        FAILS(group_rebalance(group_at(rig.clusters[added].endpoints)), "lacks this shard");
        FAILS(group_add(rig_group(), "c0", rig.clusters[added].endpoints, &number), "start it with empty directories");
        steps(7000);
        ck_assert_int_eq(rig_send(added, "? purse/2"), LOCKSTEP_FENCED);
        FAILS(group_rejoin(group_at(rig.clusters[added].endpoints), 0, &(bool){false}), "lacks this shard");
        OK(PAY(2, 1, WAY_PLAIN));
        rig_settle();
    }
    for (uint32_t i = 0; i < 2; i++) free(backups[i].bytes);
}

TEST(an_original_that_is_put_back_after_a_rejoin_is_compared_before_it_has_fenced_itself) /* SH17 */
{
    const struct backup backups[] = {backup_take(0), backup_take(1)};
    OK(PAY(0, 1, WAY_PLAIN));
    rig_settle();
    const struct backup original = backup_take(1);
    const uint64_t original_id = rig.clusters[1].cluster_id;
    for (uint32_t i = 0; i < 2; i++) backup_restore(i, backups[i]);
    ck_assert_int_eq(rig_rejoin(), 0);
    rig.holds_relays = true;
    backup_restore(1, original);
    rig.clusters[1].cluster_id = original_id;
    ck_assert_int_eq(rig_rejoin(), LOCKSTEP_ECLOSED);
    HAS(rig.differences, "shard 1 has forgotten 1 message");
}

/* The second time, the restored cluster has a new shard before the old shard returns. */
TEST_LOOP(a_shard_fences_itself_when_shard_1_goes_back_to_before_it_was_a_shard, 0, 2) /* SH17 */
{
    rig_close();
    rig_open(1);
    const struct backup backup = backup_take(0);
    rig_add(1);
    move("purse/1", 2);
    strcpy(rig.clusters[0].endpoints, "d0");
    strcpy(rig.clusters[2].endpoints, "c0"); /* any other cluster */
    steps(5000);
    OK(rig_send(1, "> purse/1 fill {}"));
    strcpy(rig.clusters[0].endpoints, "c0");
    backup_restore(0, backup);
    rig.clusters[1].is_down = true;
    if (_i == 1) ck_assert_int_eq(group_add(group_at("c0"), "c0", "c3", &(uint32_t){0}), 0);
    rig.clusters[1].is_down = false;
    steps(5000);
    ck_assert_int_eq(rig_send(1, "? purse/1"), LOCKSTEP_FENCED);
    OK(rig_send(0, "> purse/1 fill {}"));
}

/* --- bad input --- */

/* Real commands of relays, with changed bytes. The rig checks that both replicas agree. */
static void send_a_garbled_command(void)
{
    static const char *const words[] = {
        "0", "1",  "\1", "\2", "\377\7", "\200\10", "\377\377\377\377\17", "\377\377\377\377\377\377\377\377\377\1",
        " ", "\t", "-"};
    const struct rig_packet *old = &rig.old_packets[random_below(&rig.random, RIG_OLD_PACKETS)];
    for (unsigned i = 0; i < rig.packet_count; i++)
        if (!pb_method_of(rig.packets[i].kind)->is_query) old = &rig.packets[i];
    if (old->bytes == NULL || old->cluster == RIG_CLUSTERS) return;
    const size_t at = random_below(&rig.random, old->count), cut = random_below(&rig.random, 3);
    const char *word = words[random_below(&rig.random, sizeof words / sizeof *words)];
    struct buffer text;
    buffer_open(&text, 1 << 20);
    buffer_append(&text, old->bytes, at);
    if (random_chance(&rig.random, 1, 2))
        buffer_print(&text, "%s", word);
    else
        buffer_append(&text, &(uint64_t){random_u64(&rig.random)}, cut);
    /* With another length, a nested message would hardly ever be read. */
    const size_t rest = random_chance(&rig.random, 3, 4) ? buffer_count(&text) : at + cut;
    if (rest < old->count) buffer_append(&text, old->bytes + rest, old->count - rest);
    (void)rig_request(old->cluster, old->kind, 0, slice_of_buffer(&text));
    buffer_close(&text);
}

TEST(a_page_so_far_that_is_too_large_is_refused)
{
    static char record[LOCKSTEP_REPLY_BYTES_MAX];
    char covered[BUCKETS / 8] = {0};
    struct pb_placed_entity large = {slice_of("\376"), {.record = {memset(record, ' ', sizeof record), sizeof record}}};
    const struct pb_list_request request = {
        .type = slice_of("pad"),
        .by = slice_of("n"),
        .count = 2000,
        .gathered = {.covered = {covered, sizeof covered}, .entities = PB_ITEMS(&large, 1)}};
    OK(rig_send(0, "> purse/0 fill {\"count\":1000}"));
    for (int is_last = 0; is_last <= 1; is_last++) {
        covered[bucket_of_key("1", 1) / 8] = (char)(is_last << bucket_of_key("1", 1) % 8);
        large.entity.record.size = sizeof record;
        ck_assert_int_eq(rig_call(0, KIND_LIST, &request), LOCKSTEP_MALFORMED);
        HAS(rig_reply(), "too long");
        large.entity.record.size = 511 << 10; /* just below the limit */
        ck_assert_int_eq(rig_call(0, KIND_LIST, &request), is_last ? 0 : LOCKSTEP_MOVED);
    }
}

TEST(garbled_commands_break_no_machine_and_no_snapshot)
{
    char address[16];
    for (uint64_t seed = unit_seed(1), end = seed + unit_rounds(20); seed < end; seed++) {
        rig_close();
        two_shards();
        random_seed(&rig.random, seed);
        rig.on_step = send_a_garbled_command;
        for (unsigned i = 0; i < 400; i++) {
            const uint32_t purse = (uint32_t)random_below(&rig.random, PURSES);
            snprintf(address, sizeof address, "purse/%u", purse);
            (void)PAY(purse, i % PURSES, i % WAYS);
            if (i % 5 == 0) (void)rig_give(address, 1 + i % 2);
            if (i % 100 == 99) rig_restore_twin(i / 100 % 2);
            rig_step();
        }
    }
}
