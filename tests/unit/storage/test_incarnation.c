/* SPDX-License-Identifier: Apache-2.0 */
/* test_incarnation.c - a cluster begins a new incarnation with one member: by legal steps, at a low term, and as a
 * whole or not at all. */
#include <stdio.h>
#include <string.h>

#include "lockstep/errors.h"
#include "tests/support/exerciser.h"
#include "kit/sim/host/sim_disk.h"
#include "kit/sim/host/sim_kv.h"
#include "tests/support/unit.h"

enum { SELF = 0x1234 /* the member id of store_options() */, SECOND = 2, THIRD = 3, NEW_CLUSTER = 4711 };

static struct sim_disk *disk;
static struct sim_kv *kv;
static struct store store;
static struct random dice;
static struct exerciser_promise promise;
static struct exerciser exerciser = {.store = &store, .dice = &dice, .promise = &promise};

static struct configuration_member member(raft_member id, uint8_t role)
{
    return (struct configuration_member){.id = id, .role = role, .name = "n", .client = "c:1", .peer = "p:1"};
}

static struct configuration three(void)
{
    return (struct configuration){
        .level = DURABILITY_LEVEL_FSYNC,
        .cluster_id = 42,
        .incarnation = 1,
        .member_count = 3,
        .members = {member(SELF, CONFIGURATION_VOTER), member(SECOND, CONFIGURATION_VOTER),
                    member(THIRD, CONFIGURATION_VOTER)},
    };
}

static struct incarnation next_incarnation(void)
{
    return (struct incarnation){
        .cluster_id = NEW_CLUSTER, .member = member(SELF, CONFIGURATION_VOTER), .bootstrap = three()};
}

static void world_open(uint64_t seed, enum durability_level level)
{
    random_seed(&dice, seed);
    disk = sim_disk_open(random_u64(&dice));
    kv = sim_kv_open(disk);
    store_options(&store, "d", sim_disk(disk), sim_kv(kv));
    exerciser_options(&store);
    store.options.level = level;
    ck_assert_int_eq(sim_disk(disk)->make_directory(sim_disk(disk)->context, "d"), 0);
    ck_assert_int_eq(sim_disk(disk)->flush_directory(sim_disk(disk)->context, "."), 0);
    memset(&promise, 0, sizeof promise);
}

static void world_close(void)
{
    store_close(&store);
    sim_kv_close(kv);
    sim_disk_close(disk);
}

static void open_or_fail(void)
{
    int rc = store_open(&store);
    ck_assert_msg(rc == 0, "%s", store.why);
}

/* --- the configurations of a new incarnation
 * ----------------------------------------------------------------------------- */

TEST(voters_leave_through_a_joint_configuration) /* R6 */
{
    struct configuration newest = three(), steps[INCARNATION_STEPS_MAX];
    const struct incarnation incarnation = next_incarnation();
    ck_assert_uint_eq(incarnation_steps(&incarnation, &newest, steps), 2);
    ck_assert_int_eq(configuration_find(&steps[0], SELF)->role, CONFIGURATION_VOTER);
    ck_assert_int_eq(configuration_find(&steps[0], SECOND)->role, CONFIGURATION_LEAVING);
    ck_assert_int_eq(configuration_find(&steps[0], THIRD)->role, CONFIGURATION_LEAVING);
    ck_assert_uint_eq(steps[1].member_count, 1);
    ck_assert_uint_eq(steps[1].members[0].id, SELF);
    for (int i = 0; i < 2; i++) {
        ck_assert_uint_eq(steps[i].cluster_id, NEW_CLUSTER);
        ck_assert_uint_eq(steps[i].incarnation, 2);
    }
}

TEST(a_learner_becomes_the_voter)
{
    struct configuration newest = three(), steps[INCARNATION_STEPS_MAX];
    const struct incarnation incarnation = next_incarnation();
    newest.members[0].role = CONFIGURATION_LEARNER;
    ck_assert_uint_eq(incarnation_steps(&incarnation, &newest, steps), 2);
    ck_assert_int_eq(configuration_find(&steps[0], SELF)->role, CONFIGURATION_INCOMING);
    ck_assert_int_eq(steps[1].members[0].role, CONFIGURATION_VOTER);
}

TEST(an_incarnation_is_newer_than_all_that_the_member_knows_of)
{
    struct configuration newest = three(), steps[INCARNATION_STEPS_MAX];
    struct incarnation incarnation = next_incarnation();
    newest.incarnation = 3;
    ck_assert_uint_eq(incarnation_steps(&incarnation, &newest, steps), 2);
    ck_assert_uint_eq(steps[1].incarnation, 4);
    incarnation.number_before = 7; /* the member was admitted in incarnation 7, but its log ends earlier */
    ck_assert_uint_eq(incarnation_steps(&incarnation, &newest, steps), 2);
    ck_assert_uint_eq(steps[1].incarnation, 8);
}

TEST(sixteen_voters_leave_no_space_for_another_one)
{
    struct configuration newest = three(), steps[INCARNATION_STEPS_MAX];
    struct incarnation incarnation = next_incarnation();
    newest.member_count = RAFT_MEMBERS_MAX;
    for (uint32_t i = 0; i < RAFT_MEMBERS_MAX; i++) newest.members[i] = member(i + 1, CONFIGURATION_VOTER);
    ck_assert_uint_eq(incarnation_steps(&incarnation, &newest, steps), 0);
    incarnation.member.id = 1; /* one of the old members */
    ck_assert_uint_eq(incarnation_steps(&incarnation, &newest, steps), 2);
}

/* --- the start of a new incarnation
 * -------------------------------------------------------------------------------------- */

TEST(a_high_term_of_the_old_incarnation_does_not_outlive_it)
{
    const struct incarnation incarnation = next_incarnation();
    world_open(1, DURABILITY_LEVEL_FSYNC);
    open_or_fail();
    for (int i = 0; i < 10; i++) ck_assert(store_append(&store, 7, 100, 1));
    store.hard_state = (struct storage_hard_state){.term = UINT64_MAX - 5, .vote = THIRD};
    store_persist(&store, 1, true);
    store_run_journal(&store, 0);
    store_close(&store);
    store.options.new_incarnation = &incarnation;
    for (int start = 0; start < 3; start++) {
        open_or_fail();
        store.options.new_incarnation = NULL;
        ck_assert_uint_eq(store.recovered.hard_state.term, 8);
        ck_assert_uint_eq(store.recovered.hard_state.vote, SELF);
        ck_assert_uint_eq(store.recovered.last.index, 12);
        ck_assert_uint_eq(store.recovered.last.term, 8);
        ck_assert_uint_eq(store.recovered.commit, 12);
        if (start == 1) { /* the old term does not return through data.mdb either */
            store_run_log(&store, UINT64_C(1000000000));
            ck_assert_uint_eq(storage_stored(store.storage), 12);
        }
        store_close(&store);
    }
    world_close();
}

TEST(a_new_incarnation_finds_space_after_a_full_ring)
{
    const struct incarnation incarnation = next_incarnation();
    world_open(1, DURABILITY_LEVEL_FSYNC);
    open_or_fail();
    store.hard_state.term = 1;
    while (store_append(&store, 1, 1000, 1)) continue;
    store_persist(&store, 1, true);
    store_run_journal(&store, 0);
    raft_index last = ring_last(store.ring).index;
    store_close(&store);
    store.options.new_incarnation = &incarnation;
    open_or_fail();
    ck_assert_uint_eq(store.recovered.last.index, last + 2);
    store_close(&store); /* the next start has space for all entries */
    store.options.new_incarnation = NULL;
    open_or_fail();
    ck_assert_uint_eq(store.recovered.last.index, last + 2);
    world_close();
}

/* Run a process of the old incarnation up to a kill or a power cut. */
static void live(void)
{
    uint64_t turns = random_between(&dice, 5, 300);
    for (uint64_t i = 0; i < turns && exerciser_goes_on(&exerciser); i++) exerciser_turn(&exerciser);
    ck_assert_int_eq(storage_failed(store.storage, NULL), 0);
    exerciser_note_acked(&exerciser);
    exerciser_end(&exerciser);
}

static void die(bool power)
{
    if (power)
        sim_disk_power_cut(disk);
    else
        sim_disk_kill(disk);
    store_close(&store);
    sim_disk_power_on(disk);
}

/* Start the storage, then read and check the whole recovered state. */
static void look(struct exerciser_view *view)
{
    open_or_fail();
    exerciser_read(&exerciser, view);
}

static uint32_t newest_incarnation(void)
{
    const struct storage_recovered *r = &store.recovered;
    return r->configuration_count == 0 ? 1 : r->configurations[r->configuration_count - 1].configuration.incarnation;
}

static void check_same_log(const struct exerciser_view *a, const struct exerciser_view *b, raft_index last)
{
    for (raft_index i = a->base > b->base ? a->base : b->base; i <= last; i++)
        ck_assert_uint_eq(a->crcs[i], b->crcs[i]);
}

TEST(the_power_goes_while_an_incarnation_begins_and_it_has_begun_or_not)
{
    static struct exerciser_view before, after;
    const struct incarnation incarnation = next_incarnation();
    uint64_t seed = unit_seed(0x11fe), worlds = unit_rounds(200), begun = 0, not_begun = 0;
    for (uint64_t world = 0; world < worlds; world++) {
        if (worlds > 1) printf("world seed 0x%lx\n", (unsigned long)(seed + world));
        world_open(seed + world, DURABILITY_LEVEL_FSYNC);
        open_or_fail();
        exerciser_begin(&exerciser);
        live();
        die(random_chance(&dice, 1, 2));
        look(&before);
        die(random_chance(&dice, 1, 2));
        store.options.new_incarnation = &incarnation;
        sim_disk_power_cut_after(disk, random_below(&dice, 24));
        int rc = store_open(&store);
        ck_assert_msg(rc == 0 || !sim_disk_powered(disk), "%s", store.why);
        store_close(&store);
        if (!sim_disk_powered(disk)) sim_disk_power_on(disk);
        sim_disk_power_cut_after(disk, UINT64_MAX - sim_disk_operations(disk));
        store.options.new_incarnation = NULL;
        look(&after);
        check_same_log(&before, &after, before.last);
        if (after.last == before.last) {
            ck_assert_int_ne(rc, 0); /* a new incarnation that was reported as begun must survive */
            ck_assert_uint_eq(after.hard_state.term, before.hard_state.term);
            ck_assert_uint_eq(after.hard_state.vote, before.hard_state.vote);
            not_begun++;
        } else {
            ck_assert_uint_eq(after.last, before.last + 2);
            ck_assert_uint_eq(after.commit, after.last);
            ck_assert_uint_eq(after.hard_state.term, store.recovered.last.term);
            ck_assert_uint_eq(after.hard_state.vote, SELF);
            ck_assert_uint_eq(
                store.recovered.configurations[store.recovered.configuration_count - 1].configuration.incarnation, 2);
            begun++;
        }
        world_close();
    }
    printf("begun %lu, not begun %lu\n", (unsigned long)begun, (unsigned long)not_begun);
    ck_assert(worlds < 20 || (begun > 0 && not_begun > 0));
}

/* Durability "os": frames were written and not flushed, and the host went down. */
TEST(after_a_power_cut_at_level_os_an_incarnation_begins_with_what_is_left)
{
    static struct exerciser_view after;
    const struct incarnation incarnation = next_incarnation();
    uint64_t seed = unit_seed(0x0511fe), worlds = unit_rounds(300), lost = 0;
    for (uint64_t world = 0; world < worlds; world++) {
        if (worlds > 1) printf("world seed 0x%lx\n", (unsigned long)(seed + world));
        world_open(seed + world, DURABILITY_LEVEL_OS);
        open_or_fail();
        exerciser_begin(&exerciser);
        live();
        raft_index stored = storage_stored(store.storage), last = ring_last(store.ring).index;
        die(true);
        ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT); /* a member may have lost promises */
        ck_assert_ptr_nonnull(strstr(store.why, "lockstep recover"));
        store.options.new_incarnation = &incarnation;
        look(&after);
        ck_assert_uint_ge(after.last, stored + 2);                      /* data.mdb is flushed at every level */
        for (raft_index i = after.base + 1; i + 2 <= after.last; i++) { /* each entry was really submitted */
            uint32_t k = 0;
            while (k < promise.step_count && (promise.steps[k].index != i || promise.steps[k].crc != after.crcs[i]))
                k++;
            ck_assert_uint_lt(k, promise.step_count);
        }
        if (after.last < last + 2) lost++;
        die(false);
        store.options.new_incarnation = NULL;
        look(&after); /* the whole new incarnation survives a kill */
        ck_assert_uint_eq(after.commit, after.last);
        world_close();
    }
    printf("lost something in %lu\n", (unsigned long)lost);
    ck_assert(worlds < 20 || lost > 0);
}

/* The process that begins the new incarnation fails while the host stays up. The remaining files must not open as a
 * member. */
TEST(after_a_power_cut_at_level_os_no_member_comes_of_an_incarnation_that_did_not_begin)
{
    const struct incarnation incarnation = next_incarnation();
    uint64_t seed = unit_seed(0x1105f), worlds = unit_rounds(200), begun = 0, not_begun = 0;
    for (uint64_t world = 0; world < worlds; world++) {
        if (worlds > 1) printf("world seed 0x%lx\n", (unsigned long)(seed + world));
        world_open(seed + world, DURABILITY_LEVEL_OS);
        open_or_fail();
        exerciser_begin(&exerciser);
        live();
        die(true);
        store.options.new_incarnation = &incarnation;
        sim_disk_fail_flush_after(disk, random_below(&dice, 12));
        int rc = store_open(&store);
        die(false);
        sim_disk_fail_flush_after(disk, UINT64_MAX);
        store.options.new_incarnation = NULL;
        bool opens = store_open(&store) == 0;
        ck_assert(opens || (rc != 0 && strstr(store.why, "counts as wiped") != NULL));
        if (opens) ck_assert_uint_eq(newest_incarnation(), 2);
        if (opens)
            begun++;
        else
            not_begun++;
        world_close();
    }
    printf("begun %lu, not begun %lu\n", (unsigned long)begun, (unsigned long)not_begun);
    ck_assert(worlds < 20 || (begun > 0 && not_begun > 0));
}
