/* SPDX-License-Identifier: Apache-2.0 */
/* test_follower.c - tests a follower, core 1, with injected messages of leaders.
 * Entries are 100 bytes. The core's own checks run after every step. */
#include "lockstep/errors.h"
#include "tests/support/unit.h"
#include "tests/unit/raft/cores.h"

static const uint64_t MS = 1000000;
static struct cores *c;
static struct cores_core *core;

static void open_with(const raft_term *terms, uint32_t count, raft_index commit, raft_term term)
{
    c = cores_open(3, 0, 1);
    core = cores_core(c, 1);
    cores_lay_log(c, 1, terms, count, commit, (struct raft_hard_state){.term = term});
    for (raft_index i = 1; i <= commit; i++) c->committed[i] = core->disk[i];
    c->committed_last = commit;
    cores_start(c, 1);
}

/* Injects an AppendEntries from leader 2 of `term`, with entries of these terms after (previous, prev_log_term). */
static int append(raft_term term, raft_index previous, raft_term prev_log_term, const raft_term *terms, uint32_t count,
                  raft_index commit)
{
    struct raft_message m = {
        .type = RAFT_APPEND_ENTRIES,
        .from = 2,
        .to = 1,
        .term = term,
        .as.append = {.prev_log_index = previous,
                      .prev_log_term = prev_log_term,
                      .last_index = previous + count,
                      .commit = commit,
                      .round = 1},
    };
    struct raft_entry entries[CORES_ENTRIES_MAX];
    for (uint32_t i = 0; i < count; i++)
        entries[i] = (struct raft_entry){.index = previous + 1 + i, .term = terms[i], .bytes = 100};
    return cores_inject(core, &m, entries, count);
}

static int heartbeat(raft_term term, raft_index match, raft_term match_term, raft_index commit, uint64_t round)
{
    struct raft_message m = {
        .type = RAFT_HEARTBEAT,
        .from = 2,
        .to = 1,
        .term = term,
        .as.heartbeat = {.match_index = match, .match_term = match_term, .commit = commit, .round = round},
    };
    return cores_inject(core, &m, NULL, 0);
}

static void flush(void)
{
    while (core->pending_count > 0) cores_disk_done(core, false);
}

static const struct raft_append_entries_response *ack(void)
{
    const struct raft_message *m = cores_sent(c, 1, 2, RAFT_APPEND_ENTRIES_RESPONSE);
    ck_assert_ptr_nonnull(m);
    return &m->as.ack;
}

#define TERMS(...)                                                                                                     \
    (const raft_term[]){__VA_ARGS__}, (uint32_t)(sizeof((const raft_term[]){__VA_ARGS__}) / sizeof(raft_term))

TEST(an_ack_is_held_until_the_term_and_the_entry_are_durable) /* R7 */
{
    open_with(TERMS(1), 0, 1);
    ck_assert_int_eq(append(2, 1, 1, TERMS(2, 2), 0), 0);
    ck_assert_ptr_null(cores_sent(c, 1, 2, RAFT_APPEND_ENTRIES_RESPONSE)); /* term 2 is not on disk */
    cores_disk_done(core, false);
    ck_assert_uint_eq(ack()->durable_index, 3);
    ck_assert_uint_eq(cores_sent_count(c, 1, 2, RAFT_APPEND_ENTRIES_RESPONSE), 1);
    cores_drop_all(c);
    ck_assert_int_eq(append(2, 3, 2, TERMS(2), 0), 0);
    ck_assert_ptr_null(cores_sent(c, 1, 2, RAFT_APPEND_ENTRIES_RESPONSE)); /* the only ack is sent after the flush */
    cores_disk_done(core, false);
    ck_assert_uint_eq(ack()->durable_index, 4);
    cores_close(c);
}

TEST(an_ack_says_nothing_of_entries_that_this_leader_did_not_show) /* R2; T19, T21, ra 508 */
{
    open_with(TERMS(1, 1, 1, 1, 1), 0, 1);
    ck_assert_int_eq(append(2, 1, 1, TERMS(1), 0), 0);
    flush();
    ck_assert_uint_eq(ack()->durable_index, 2); /* 3..5 are durable here, and may be another leader's */
    cores_close(c);
}

TEST(flushes_of_one_iteration_are_acked_once)
{
    open_with(TERMS(1), 0, 1);
    append(1, 1, 1, TERMS(1), 0);
    append(1, 2, 1, TERMS(1), 0);
    cores_disk_done(core, true);
    cores_disk_done(core, true);
    cores_take(core);
    ck_assert_uint_eq(cores_sent_count(c, 1, 2, RAFT_APPEND_ENTRIES_RESPONSE), 1);
    ck_assert_uint_eq(ack()->durable_index, 3);
    cores_close(c);
}

TEST(a_new_term_starts_with_nothing_validated) /* R2 */
{
    open_with(TERMS(1, 1), 0, 1);
    append(1, 2, 1, TERMS(1), 0);
    flush();
    ck_assert_uint_eq(cores_status(c, 1).validated_index, 3);
    ck_assert_int_eq(heartbeat(2, 0, 0, 3, 1), 0);
    ck_assert_uint_eq(cores_status(c, 1).validated_index, 0);
    ck_assert_uint_eq(cores_status(c, 1).commit, 0); /* R3 */
    cores_close(c);
}

/* R2, R3; T24: the commit hint is not lost */
TEST(a_heartbeat_with_a_match_validates_and_commits_without_entries)
{
    open_with(TERMS(1, 1, 1), 0, 1);
    c->committed[1] = core->disk[1];
    c->committed[2] = core->disk[2];
    c->committed_last = 2;
    ck_assert_int_eq(heartbeat(1, 2, 1, 3, 1), 0);
    ck_assert_uint_eq(cores_status(c, 1).validated_index, 2);
    ck_assert_uint_eq(cores_status(c, 1).commit, 2); /* entry 3 is in the log but not validated */
    cores_close(c);
}

TEST(commit_never_passes_what_this_message_showed) /* R3; T19 */
{
    open_with(TERMS(1, 1, 1, 1), 0, 1);
    c->committed[1] = core->disk[1];
    c->committed[2] = core->disk[2];
    c->committed_last = 2;
    ck_assert_int_eq(append(3, 1, 1, TERMS(1), 4), 0); /* the leader's 3 and 4 differ from ours */
    ck_assert_uint_eq(cores_status(c, 1).commit, 2);
    cores_close(c);
}

TEST(a_gap_is_refused_with_our_end_as_hint)
{
    open_with(TERMS(1, 1), 0, 2);
    ck_assert_int_eq(append(2, 7, 2, TERMS(2), 0), 0);
    ck_assert(ack()->rejected);
    ck_assert_uint_eq(ack()->rejected_index, 7);
    ck_assert_uint_eq(ack()->hint_index, 2);
    ck_assert_uint_eq(ack()->hint_term, 1);
    ck_assert_uint_eq(ack()->durable_index, 0);
    cores_close(c);
}

TEST(a_mismatch_is_refused_with_the_last_term_that_may_agree) /* thesis 3.5; T27 */
{
    open_with(TERMS(1, 1, 4, 4, 4), 0, 6);
    ck_assert_int_eq(append(6, 5, 3, TERMS(6), 0), 0); /* the leader's entry 5 has term 3, so term 4 cannot match */
    ck_assert(ack()->rejected);
    ck_assert_uint_eq(ack()->hint_index, 2);
    ck_assert_uint_eq(ack()->hint_term, 1);
    ck_assert_uint_eq(cores_status(c, 1).last_index, 5);
    cores_close(c);
}

TEST(a_refusal_holds_when_its_gap_is_filled_in_the_same_iteration) /* the refused entry is still missing */
{
    open_with(TERMS(1), 0, 2);
    heartbeat(2, 0, 0, 0, 1);
    cores_drop_all(c);
    struct raft_message late = {
        .type = RAFT_APPEND_ENTRIES, .from = 2, .to = 1, .term = 2, .as.append = {2, 2, 3, 0, 1}};
    struct raft_entry third = {3, 2, 100, NULL};
    struct raft_event event = {
        .type = RAFT_EVENT_MESSAGE, .now_ns = c->now_ns, .as.message = {&late, &third, 1, UINT64_MAX}};
    struct raft_result result;
    raft_step(core->raft, &event, &result); /* the effects are not taken yet */
    ck_assert_uint_eq(result.accept_first, 0);
    append(2, 1, 1, TERMS(2), 0);
    ck_assert_uint_eq(cores_sent_count(c, 1, 2, RAFT_APPEND_ENTRIES_RESPONSE), 1);
    ck_assert(ack()->rejected);
    ck_assert_uint_eq(ack()->rejected_index, 2);
    ck_assert_uint_eq(ack()->validated_index, 2);
    cores_close(c);
}

TEST(a_late_write_of_truncated_entries_is_not_acked) /* T22: etcd raft, append race */
{
    open_with(TERMS(1), 0, 1);
    append(1, 1, 1, TERMS(1, 1), 0); /* persist 1: entries 2, 3 of term 1 */
    append(2, 1, 1, TERMS(2, 2), 0); /* persist 2: truncation, other entries 2, 3, and term 2 */
    cores_disk_done(core, false);    /* persist 1 completes */
    ck_assert_uint_eq(cores_status(c, 1).durable_index, 1);
    const struct raft_message *m = cores_sent(c, 1, 2, RAFT_APPEND_ENTRIES_RESPONSE);
    ck_assert(m == NULL || m->as.ack.durable_index <= 1);
    cores_disk_done(core, false);
    ck_assert_uint_eq(ack()->durable_index, 3);
    cores_close(c);
}

TEST(a_full_ring_still_hears_its_leader) /* R10 */
{
    open_with(TERMS(1), 0, 2);
    core->space_bytes = 0;
    append(2, 1, 1, TERMS(2), 0);
    ck_assert_uint_eq(cores_status(c, 1).leader, 2);
    ck_assert_uint_ge(core->deadline_ns, c->now_ns + 300 * MS);
    cores_close(c);
}

TEST(a_leader_that_contradicts_itself_is_reported) /* T14 */
{
    open_with(TERMS(1), 0, 1);
    append(3, 1, 1, TERMS(2, 2), 0);
    ck_assert_int_eq(append(3, 1, 1, TERMS(2, 3), 0), LOCKSTEP_EPROTO);
    ck_assert_int_eq(append(3, 3, 3, TERMS(3), 0), LOCKSTEP_EPROTO);
    ck_assert_uint_eq(cores_status(c, 1).last_index, 3);
    cores_close(c);
}

TEST(a_leader_that_knows_of_acked_entries_that_are_gone_is_believed) /* T14: our disk lost acked entries */
{
    open_with(TERMS(1, 1), 0, 1);
    ck_assert_int_eq(heartbeat(1, 5, 1, 0, 1), LOCKSTEP_EPROTO);
    ck_assert_uint_eq(cores_status(c, 1).validated_index, 0);
    cores_close(c);
}

TEST(malformed_appends_are_refused_whole)
{
    open_with(TERMS(1), 0, 1);
    ck_assert_int_eq(append(3, 1, 1, TERMS(3, 2), 0), LOCKSTEP_EINVAL); /* terms fall */
    ck_assert_int_eq(append(3, 1, 1, TERMS(4), 0), LOCKSTEP_EINVAL);    /* a term above the message's */
    ck_assert_int_eq(append(3, 0, 0, TERMS(0), 0), LOCKSTEP_EINVAL);
    ck_assert_int_eq(append(3, 1, 3, TERMS(2), 0), LOCKSTEP_EINVAL);
    struct raft_message m = {.type = RAFT_APPEND_ENTRIES, .from = 2, .to = 1, .term = 3, .as.append = {1, 1, 2, 0, 0}};
    struct raft_entry gap[] = {{3, 3, 100, NULL}};
    ck_assert_int_eq(cores_inject(core, &m, gap, 1), LOCKSTEP_EINVAL);
    struct raft_entry more[] = {{2, 3, 100, NULL}, {3, 3, 100, NULL}};
    ck_assert_int_eq(cores_inject(core, &m, more, 2), LOCKSTEP_EINVAL);
    ck_assert_uint_eq(cores_status(c, 1).term, 1);
    ck_assert_uint_eq(cores_status(c, 1).last_index, 1);
    cores_close(c);
}

TEST(appends_of_an_old_term_change_nothing)
{
    open_with(TERMS(1, 1), 0, 5);
    ck_assert_int_eq(append(4, 1, 1, TERMS(4), 2), 0);
    ck_assert_uint_eq(cores_status(c, 1).last_index, 2);
    ck_assert_uint_eq(raft_term_at(core->raft, 2), 1);
    ck_assert_uint_eq(cores_status(c, 1).leader, 0);
    ck_assert_uint_eq(cores_status(c, 1).commit, 0);
    ck_assert_uint_eq(ack()->durable_index, 0);
    cores_close(c);
}

TEST(an_append_that_begins_below_the_base_is_taken_from_where_it_counts)
{
    static char memory_bytes[4 << 20] __attribute__((aligned(16)));
    static struct raft_effects fx;
    ck_assert_uint_le(raft_bytes(), sizeof memory_bytes);
    struct raft_term_run run = {11, 3};
    struct raft_start start = {.hard_state = {.term = 3},
                               .base_index = 10,
                               .base_term = 2,
                               .last_index = 12,
                               .commit = 10,
                               .runs = &run,
                               .run_count = 1};
    c = cores_open(3, 0, 1);
    struct raft_options options = c->options;
    options.self = 1;
    start.configuration = c->configuration;
    struct raft *r = raft_open(memory_bytes, &options, &start, 0);
    struct raft_message m = {
        .type = RAFT_APPEND_ENTRIES, .from = 2, .to = 1, .term = 3, .as.append = {8, 2, 13, 10, 0}};
    struct raft_entry entries[] = {
        {9, 2, 1, NULL}, {10, 2, 1, NULL}, {11, 3, 1, NULL}, {12, 3, 1, NULL}, {13, 3, 1, NULL}};
    struct raft_event event = {.type = RAFT_EVENT_MESSAGE, .as.message = {&m, entries, 5, UINT64_MAX}};
    struct raft_result result;
    raft_step(r, &event, &result);
    ck_assert_int_eq(result.error, 0);
    ck_assert_uint_eq(result.accept_first, 13);
    raft_take(r, 0, &fx);
    raft_check(r);
    entries[1].term = 3; /* contradicts the base, which is committed */
    m.as.append.last_index = 10;
    event.as.message.entry_count = 2;
    raft_step(r, &event, &result);
    ck_assert_int_eq(result.error, LOCKSTEP_EPROTO);
    cores_close(c);
}

static void announce_snapshot(raft_term term, raft_index commit)
{
    const struct raft_message m = {.type = RAFT_INSTALL_SNAPSHOT,
                                   .from = 2,
                                   .to = 1,
                                   .term = term,
                                   .as.install = {.index = 5, .term = 1, .commit = commit}};
    struct raft_event event = {.type = RAFT_EVENT_MESSAGE, .as.message = {.message = &m}};
    ck_assert_int_eq(cores_step(core, &event, false), 0);
}

/* The donor may have gone on to a later term. The leader of our term must not get an ack for entries that it lacks. */
TEST(a_snapshot_takes_the_logs_place_only_when_a_leader_has_committed_its_entry) /* R2 */
{
    open_with((raft_term[]){1}, 1, 1, 1);
    announce_snapshot(1, 8);
    struct raft_event event = {.type = RAFT_EVENT_INSTALL, .as.install = {.index = 9, .term = 1}};
    ck_assert_int_eq(cores_step(core, &event, false), LOCKSTEP_EUNAVAILABLE);
    announce_snapshot(1, 9);
    ck_assert_int_eq(cores_step(core, &event, false), 0);
    cores_close(c);
}

TEST(a_snapshot_takes_the_logs_place_only_when_its_term_is_durable) /* R1 */
{
    open_with((raft_term[]){1}, 1, 1, 1);
    announce_snapshot(5, 9);
    struct raft_event event = {.type = RAFT_EVENT_INSTALL, .as.install = {.index = 9, .term = 5}};
    ck_assert_int_eq(cores_step(core, &event, false), LOCKSTEP_EUNAVAILABLE);
    ck_assert(!cores_status(c, 1).installing);
    flush();
    ck_assert_int_eq(cores_step(core, &event, false), 0);
    ck_assert(cores_status(c, 1).installing);
    cores_close(c);
}

TEST(a_leader_that_contradicts_the_snapshot_being_installed_is_reported) /* T14 */
{
    open_with(TERMS(1, 1, 1), 1, 2);
    announce_snapshot(2, 5);
    struct raft_event event = {.type = RAFT_EVENT_INSTALL, .as.install = {.index = 2, .term = 2}};
    ck_assert_int_eq(cores_step(core, &event, false), 0);
    ck_assert_int_eq(heartbeat(2, 1, 1, 3, 1), 0);
    ck_assert_int_eq(heartbeat(2, 2, 1, 3, 1), LOCKSTEP_EPROTO);
    struct raft_message m = {.type = RAFT_INSTALL_SNAPSHOT,
                             .from = 2,
                             .to = 1,
                             .term = 2,
                             .as.install = {.index = 3, .term = 1, .commit = 3}};
    ck_assert_int_eq(cores_inject(core, &m, NULL, 0), LOCKSTEP_EPROTO);
    cores_close(c);
}
