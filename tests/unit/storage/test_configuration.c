/* SPDX-License-Identifier: Apache-2.0 */
/* test_configuration.c - the encoding of configurations. Recovery returns every configuration to which a truncation can
 * go back (R6, T31, T32). */
#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "storage/log/table.h"
#include "kit/sim/host/sim_disk.h"
#include "kit/sim/host/sim_kv.h"
#include "tests/support/store.h"
#include "tests/support/unit.h"

static struct store store;
static struct sim_disk *disk;
static struct sim_kv *kv;

static void setup(void)
{
    disk = sim_disk_open(1);
    kv = sim_kv_open(disk);
    store_options(&store, "d", sim_disk(disk), sim_kv(kv));
}

static void teardown(void)
{
    store_close(&store);
    sim_kv_close(kv);
    sim_disk_close(disk);
}

TEST_FIXTURE(setup, teardown);

static void member_set(struct configuration *c, uint32_t i, raft_member id, uint8_t role)
{
    struct configuration_member *m = &c->members[i];
    *m = (struct configuration_member){.id = id, .role = role, .priority = 3};
    snprintf(m->name, sizeof m->name, "n%u", i + 1);
    snprintf(m->client, sizeof m->client, "127.0.0.1:740%u", i + 1);
    snprintf(m->peer, sizeof m->peer, "[::1]:750%u", i + 1);
}

/* n1 to n3 vote. */
static struct configuration three(raft_member first_id)
{
    struct configuration c = {.uncommitted_bytes_max = 16384, .level = DURABILITY_LEVEL_FSYNC, .member_count = 3};
    for (uint32_t i = 0; i < 3; i++) member_set(&c, i, first_id + i, CONFIGURATION_VOTER);
    return c;
}

static bool same(const struct configuration *a, const struct configuration *b)
{
    uint8_t a_bytes[CONFIGURATION_BYTES_MAX], b_bytes[CONFIGURATION_BYTES_MAX];
    uint32_t count = configuration_write(a, a_bytes);
    return count == configuration_write(b, b_bytes) && memcmp(a_bytes, b_bytes, count) == 0;
}

TEST(configuration_comes_back_from_its_bytes)
{
    struct configuration c = three(1), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    c.session_window = 1024;
    c.sessions_max = 65536;
    c.session_replies_bytes = 64 << 20;
    c.session_expiry_ms = 60000;
    c.keys_max = 1000;
    c.constants = (struct machine_constants){5 << 20, {1, [CONFIGURATION_SECRET_BYTES - 1] = 2}, 0};
    c.cluster_id = 0xfeed;
    c.incarnation = 3;
    c.format_level = 7;
    c.member_count = 5;
    member_set(&c, 2, 3, CONFIGURATION_LEAVING);
    member_set(&c, 3, 40, CONFIGURATION_INCOMING); /* replaces member 3 */
    member_set(&c, 4, 50, CONFIGURATION_LEARNER);
    uint32_t count = configuration_write(&c, bytes);
    ck_assert_uint_eq(count % 8, 0); /* aligned as an entry's body must be */
    ck_assert_int_eq(configuration_read(bytes, count, &back), 0);
    ck_assert(configuration_is_joint(&back));
    ck_assert_uint_eq(back.member_count, 5);
    ck_assert_uint_eq(back.uncommitted_bytes_max, 16384);
    ck_assert_uint_eq(back.session_window, 1024);
    ck_assert_uint_eq(back.sessions_max, 65536);
    ck_assert_uint_eq(back.session_replies_bytes, 64 << 20);
    ck_assert_uint_eq(back.session_expiry_ms, 60000);
    ck_assert_uint_eq(back.keys_max, 1000);
    ck_assert_mem_eq(&back.constants, &c.constants, sizeof c.constants);
    ck_assert_uint_eq(back.cluster_id, 0xfeed);
    ck_assert_uint_eq(back.incarnation, 3);
    ck_assert_uint_eq(back.format_level, 7);
    ck_assert_uint_eq(configuration_find(&back, 40)->role, CONFIGURATION_INCOMING);
    ck_assert_uint_eq(configuration_find(&back, 40)->priority, 3);
    ck_assert_str_eq(configuration_find(&back, 3)->peer, "[::1]:7503");
    ck_assert_ptr_null(configuration_find(&back, 4));
    ck_assert(same(&c, &back));
}

static struct configuration with_skipped(uint64_t count)
{
    struct configuration c = three(1);
    c.machine = (struct machine_record){.previous = {.id = {{2}}, .text = "2"},
                                        .active = {.id = {{3}}, .text = "3 beta"},
                                        .active_index = 9,
                                        .active_from = 70,
                                        .newest = {MACHINE_CHANGE_VERSION, 0, 9, 8, {9, 0}},
                                        .skipped_count = count};
    for (unsigned i = 0; i < machine_record_skipped(&c.machine); i++)
        c.machine.skipped[i] =
            (struct skipped_command){69 - i, {4, i, 5, 6}, {CALL_APPLY, CAUSE_SIGNAL, 11}, 70, {{{7}}, {8, 9}}};
    return c;
}

TEST(configuration_stores_the_machines_record_without_its_unused_elements)
{
    for (uint32_t skipped = 0; skipped <= SKIPPED_KEPT + 1; skipped++) {
        struct configuration c = with_skipped(skipped), back;
        uint8_t bytes[CONFIGURATION_BYTES_MAX];
        uint32_t count = configuration_write(&c, bytes);
        ck_assert_uint_eq(count, 112 + 3 * 624 + 320 + 152 * (skipped < 64 ? skipped : 64));
        ck_assert_int_eq(configuration_read(bytes, count, &back), 0);
        ck_assert_mem_eq(&back.machine, &c.machine, sizeof c.machine);
    }
}

TEST(sixteen_members_and_the_newest_removed_names_fit)
{
    struct configuration c = with_skipped(SKIPPED_KEPT), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    c.format_level = FORMAT_LEVEL;
    c.quota = (struct quota_record){3, 2, 1};
    c.incarnation_ns = 1;
    c.member_count = RAFT_MEMBERS_MAX;
    for (uint32_t i = 0; i < RAFT_MEMBERS_MAX; i++) member_set(&c, i, i + 1, CONFIGURATION_VOTER);
    for (unsigned k = 0; k <= CONFIGURATION_REMOVED_MAX + 1; k++) { /* I4: the last round admits x5 again */
        const struct configuration before = c;
        snprintf(c.members[0].name, sizeof c.members[0].name, "x%u", k <= CONFIGURATION_REMOVED_MAX ? k : 5);
        configuration_removed_update(&c, &before);
    }
    ck_assert_uint_eq(configuration_write(&c, bytes), CONFIGURATION_BYTES_MAX);
    ck_assert_int_eq(configuration_read(bytes, CONFIGURATION_BYTES_MAX, &back), 0);
    ck_assert(configuration_has_removed(&back, "x0") && configuration_has_removed(&back, "x32"));
    ck_assert(!configuration_has_removed(&back, "x5") && !configuration_has_removed(&back, "n1"));
}

TEST(what_no_group_could_work_with_is_refused)
{
    static const struct {
        const char *what;
        uint8_t role;
        raft_member id;
        char name_byte;
    } cases[] = {
        {"id 0", 1, 0, 'n'},
        {"an id twice", 1, 2, 'n'},
        {"no role", 0, 9, 'n'},
        {"an unknown role", 6, 9, 'n'},
        {"an empty name", 1, 9, 0},
        {"a name with a line end", 1, 9, '\n'},
        {"a name with a blank", 1, 9, ' '},
        {"a name with an odd byte", 1, 9, (char)0xe4},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct configuration c = three(1);
        ck_assert(configuration_valid(&c));
        ck_assert(!configuration_is_joint(&c));
        c.members[0].id = cases[i].id;
        c.members[0].role = cases[i].role;
        c.members[0].name[0] = cases[i].name_byte;
        ck_assert_msg(!configuration_valid(&c), "%s", cases[i].what);
    }
    struct configuration c = three(1);
    c.member_count = 0;
    ck_assert(!configuration_valid(&c));
    c.member_count = RAFT_MEMBERS_MAX + 1;
    ck_assert(!configuration_valid(&c));
    c = three(1);
    c.level = 4;
    ck_assert(!configuration_valid(&c));
    c = three(1);
    c.incarnation = 1; /* an incarnation without a cluster id */
    ck_assert(!configuration_valid(&c));
    c = three(1);
    c.cluster_id = 1; /* a cluster id without an incarnation */
    ck_assert(!configuration_valid(&c));
    c = three(1); /* nobody would vote */
    for (uint32_t i = 0; i < 3; i++) c.members[i].role = CONFIGURATION_LEARNER;
    ck_assert(!configuration_valid(&c));
    for (uint32_t i = 0; i < 3; i++) c.members[i].role = CONFIGURATION_LEAVING;
    ck_assert(!configuration_valid(&c));
    for (uint32_t i = 0; i < 3; i++) c.members[i].role = CONFIGURATION_INCOMING;
    ck_assert(!configuration_valid(&c));
    c = three(1);
    memset(c.members[1].peer, 'x', sizeof c.members[1].peer); /* no final zero byte */
    ck_assert(!configuration_valid(&c));
}

TEST(corrupt_bytes_are_refused)
{
    struct configuration c = three(1), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    uint32_t count = configuration_write(&c, bytes);
    for (uint32_t bit = 0; bit < count * 8; bit++) {
        bytes[bit / 8] ^= (uint8_t)(1 << bit % 8);
        ck_assert_int_eq(configuration_read(bytes, count, &back), LOCKSTEP_ECORRUPT);
        bytes[bit / 8] ^= (uint8_t)(1 << bit % 8);
    }
    for (uint32_t less = 0; less < count; less++)
        ck_assert_int_eq(configuration_read(bytes, less, &back), LOCKSTEP_ECORRUPT);
    ck_assert_int_eq(configuration_read(bytes, count, &back), 0);
}

static void reseal(uint8_t *bytes, uint32_t count)
{
    uint32_t crc = crc32c(bytes + 8, count - 8);
    memcpy(bytes + 4, &crc, sizeof crc);
}

TEST(quota_record_needs_level_600_and_quotas_up_to_the_wanted_one)
{
    static const struct quota_record wrong[] = {{0, 1, 1}, {9, 0, 1}, {9, 1, 0}, {9, 10, 1}, {9, 1, 10}, {0, 0, 0}};
    struct configuration c = three(1), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    c.quota = (struct quota_record){9, 8, 7};
    c.format_level = 500;
    ck_assert(!configuration_valid(&c));

    c.format_level = 600;
    const uint32_t count = configuration_write(&c, bytes);
    ck_assert_int_eq(configuration_read(bytes, count, &back), 0);
    ck_assert_mem_eq(&back.quota, &c.quota, sizeof c.quota);

    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
        memcpy(bytes + count - sizeof wrong[i], &wrong[i], sizeof wrong[i]);
        reseal(bytes, count);
        ck_assert_int_eq(configuration_read(bytes, count, &back), LOCKSTEP_ECORRUPT);
    }
}

TEST(direction_of_a_machine_change_needs_level_700)
{
    struct configuration c = three(1), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    c.machine.newest = (struct machine_change){MACHINE_CHANGE_VERSION, .has_gone_back = 1, .index = 5, .at = {5, 0}};
    c.format_level = 600;
    ck_assert(!configuration_valid(&c));

    c.format_level = 700;
    ck_assert_int_eq(configuration_read(bytes, configuration_write(&c, bytes), &back), 0);
    ck_assert_uint_eq(back.machine.newest.has_gone_back, 1);
}

TEST(time_of_an_incarnation_needs_level_800)
{
    struct configuration c = three(1), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    c.incarnation_ns = UINT64_MAX - 1;
    c.quota = (struct quota_record){3, 2, 1};
    c.format_level = 700;
    ck_assert(!configuration_valid(&c));

    c.format_level = 800;
    ck_assert_int_eq(configuration_read(bytes, configuration_write(&c, bytes), &back), 0);
    ck_assert_uint_eq(back.incarnation_ns, UINT64_MAX - 1);
    ck_assert_mem_eq(&back.quota, &c.quota, sizeof c.quota);
}

TEST(time_of_the_bootstrap_is_stored_with_or_without_a_quota_record)
{
    struct configuration c = three(1), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    c.keys_max = UINT32_MAX;
    c.constants.bootstrap_s = 4000000000;
    c.format_level = 600;

    for (uint64_t quota_bytes = 0; quota_bytes <= 1; quota_bytes++) {
        c.quota = (struct quota_record){quota_bytes, quota_bytes, quota_bytes};
        ck_assert_int_eq(configuration_read(bytes, configuration_write(&c, bytes), &back), 0);
        ck_assert_uint_eq(back.constants.bootstrap_s, 4000000000);
        ck_assert_uint_eq(back.keys_max, UINT32_MAX);
        ck_assert_mem_eq(&back.quota, &c.quota, sizeof c.quota);
    }
}

TEST(right_checksum_over_wrong_fields_is_refused)
{
    struct configuration c = three(1), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
    uint32_t count = configuration_write(&c, bytes);
    const struct {
        uint32_t at;
        uint8_t value;
        int rc;
    } cases[] = {
        {8, FORMAT_LEVEL_FIRST - 1, LOCKSTEP_EVERSION},
        {8, FORMAT_LEVEL_FIRST + 1, LOCKSTEP_ECORRUPT},
        {9, CONFIGURATION_VERSION / 256 + 1, LOCKSTEP_EVERSION},
        {28, 4, LOCKSTEP_ECORRUPT},
        {28, 255, LOCKSTEP_ECORRUPT},
        {56, 1, LOCKSTEP_ECORRUPT},
        {108, 1, LOCKSTEP_ECORRUPT},
        {112 + 10, 1, LOCKSTEP_ECORRUPT},
        {112 + 8, 7, LOCKSTEP_ECORRUPT},
        {112 + 79, 1, LOCKSTEP_ECORRUPT},
        {112 + 351, 'x', LOCKSTEP_ECORRUPT},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        uint8_t held = bytes[cases[i].at];
        bytes[cases[i].at] = cases[i].value;
        reseal(bytes, count);
        ck_assert_int_eq(configuration_read(bytes, count, &back), cases[i].rc);
        bytes[cases[i].at] = held;
    }
}

TEST(a_machines_record_of_the_wrong_length_or_content_is_refused)
{
    struct configuration c = with_skipped(2), back;
    uint8_t bytes[CONFIGURATION_BYTES_MAX] = {0};
    uint32_t right = configuration_write(&c, bytes);
    for (uint32_t count = sizeof bytes; count >= 112; count -= 8) {
        memcpy(bytes + 12, &count, sizeof count);
        reseal(bytes, count);
        ck_assert_int_eq(configuration_read(bytes, count, &back), count == right ? 0 : LOCKSTEP_ECORRUPT);
    }
    (void)configuration_write(&c, bytes);
    bytes[112 + 3 * 624 + offsetof(struct machine_record, active.text)] = 2;
    reseal(bytes, right);
    ck_assert_int_eq(configuration_read(bytes, right, &back), LOCKSTEP_ECORRUPT);
}

/* --- recovery ----------------------------------------------------------------------------------------------------- */

static void append_configuration(raft_term term, const struct configuration *c)
{
    uint8_t body[CONFIGURATION_BYTES_MAX], *at = NULL;
    uint32_t count = configuration_write(c, body);
    struct entry_base base = ring_last(store.ring);
    ck_assert(storage_persist_fits(store.storage, ENTRY_HEADER_BYTES + count));
    ck_assert_int_eq(ring_claim(store.ring, ENTRY_HEADER_BYTES + count, &at), 0);
    memcpy(at + ENTRY_HEADER_BYTES, body, count);
    struct entry_header header = {.bytes = ENTRY_HEADER_BYTES + count,
                                  .type = ENTRY_CONFIGURATION,
                                  .index = base.index + 1,
                                  .term = term,
                                  .time_ns = base.time_ns + 1,
                                  .first_position = base.next_position,
                                  .previous_crc = base.crc};
    entry_seal(at, &header);
    ring_publish(store.ring, &header);
}

static void persist_all_from(raft_index first)
{
    store_persist(&store, first, false);
    store_run_journal(&store, 0);
}

static void reopen(void)
{
    store_close(&store);
    ck_assert_msg(store_open(&store) == 0, "%s", store.why);
}

TEST(configurations_of_the_live_tail_are_handed_out) /* R6, T31 */
{
    struct configuration a = three(10), b = three(20);
    ck_assert_int_eq(store_open(&store), 0);
    ck_assert_uint_eq(store.recovered.configuration_count, 0); /* only the bootstrap record's configuration exists */
    store_append(&store, 1, 100, 1);
    append_configuration(1, &a);
    store_append(&store, 1, 100, 1);
    append_configuration(1, &b);
    persist_all_from(1);
    reopen();
    ck_assert_uint_eq(store.recovered.configuration_count, 2);
    ck_assert_uint_eq(store.recovered.configurations[0].index, 2);
    ck_assert_uint_eq(store.recovered.configurations[1].index, 4);
    ck_assert(same(&store.recovered.configurations[0].configuration, &a));
    ck_assert(same(&store.recovered.configurations[1].configuration, &b));
}

TEST(truncated_configuration_does_not_come_back) /* T31 */
{
    struct configuration a = three(10), b = three(20);
    ck_assert_int_eq(store_open(&store), 0);
    append_configuration(1, &a);
    append_configuration(1, &b);
    persist_all_from(1);
    store_truncate(&store, 2);
    store_append(&store, 2, 100, 2);
    persist_all_from(2);
    reopen();
    ck_assert_uint_eq(store.recovered.last.index, 2);
    ck_assert_uint_eq(store.recovered.configuration_count, 1);
    ck_assert_uint_eq(store.recovered.configurations[0].index, 1);
    ck_assert(same(&store.recovered.configurations[0].configuration, &a));
}

/* T32: a truncation can go back to a configuration in data.mdb */
TEST(stored_configuration_stays_below_the_live_ones)
{
    struct configuration a = three(10), b = three(20), c = three(30);
    ck_assert_int_eq(store_open(&store), 0);
    append_configuration(1, &a);
    append_configuration(1, &b);
    store_append(&store, 1, 100, 1);
    persist_all_from(1);
    storage_commit(store.storage, 3);
    store_run_log(&store, UINT64_C(1000000000));
    ck_assert_uint_eq(storage_stored(store.storage), 3);
    append_configuration(1, &c);
    persist_all_from(4);
    reopen();
    ck_assert_uint_eq(store.recovered.stored, 3);
    ck_assert_uint_eq(store.recovered.configuration_count, 2);
    ck_assert_uint_eq(store.recovered.configurations[0].index, 2); /* b; no truncation can go back to a */
    ck_assert(same(&store.recovered.configurations[0].configuration, &b));
    ck_assert_uint_eq(store.recovered.configurations[1].index, 4);
    ck_assert(same(&store.recovered.configurations[1].configuration, &c));
}

TEST(corrupt_row_is_found_and_named) /* the map does not detect corruption */
{
    struct configuration a = three(10);
    ck_assert_int_eq(store_open(&store), 0);
    append_configuration(1, &a);
    persist_all_from(1);
    storage_commit(store.storage, 1);
    store_run_log(&store, UINT64_C(1000000000));
    store_close(&store);
    size_t bytes;
    sim_kv_value(kv, TABLE_CONFIGURATIONS, 1, &bytes)[50] ^= 1;
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
    ck_assert_ptr_nonnull(strstr(store.why, "configuration of entry 1"));
}
