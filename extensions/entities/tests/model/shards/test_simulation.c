/* SPDX-License-Identifier: Apache-2.0 */
/* test_simulation.c - purses send each other money while relays fail, shards fill up and go down, and buckets move, are backed up
 * and are restored. In the end the sum is 0, each acknowledged payment was made once, and no message was out of order.
 * LOCKSTEP_SEED chooses the first seed, and LOCKSTEP_SIM_LOG=1 prints each request. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "extensions/entities/tests/model/shards/rig.h"
#include "tests/support/unit.h"

enum { PAYMENTS_MAX = 3000, JOBS_MAX = 64, PADS = 4500 };

/* What clients and workers know. A backup takes a copy, so that the checks hold after a restore. */
static struct known {
    struct payment {
        char text[96], query[64]; /* the query for a deferred reply that has not come */
        bool is_made;
    } payments[PAYMENTS_MAX];
    uint32_t payment_count, pays[PURSES], poisons, dead_letters;
    char jobs[JOBS_MAX][96]; /* the answers that workers have not handed in */
    uint32_t job_count;
    bool is_partial; /* the state has payments that are not known */
} known;

static bool clients_pay, operator_gives;
static uint32_t shard_count, pad_count;

static uint32_t below(uint64_t limit)
{
    return (uint32_t)random_below(&rig.random, limit);
}

static bool one_in(uint64_t count)
{
    return random_chance(&rig.random, 1, count);
}

/* --- clients and workers --- */

/* A payment has its number as idempotency key, and is repeated at any later time. */
static void client_send(uint32_t id)
{
    struct payment *payment = &known.payments[id];
    int32_t code = rig_route(below(shard_count), id + 1, "> %s", payment->text);
    if (code != 0 && code != LOCKSTEP_PENDING) {
        lk_assert(code == LOCKSTEP_MOVED || code == LOCKSTEP_EUNREACHABLE || code == LOCKSTEP_FENCED ||
                  (code == LOCKSTEP_OVER_QUOTA && !payment->is_made));
        return;
    }
    if (payment->is_made) return;
    unsigned from, way;
    lk_assert(sscanf(payment->text, "purse/%u pay {\"way\":%u", &from, &way) == 2);
    payment->is_made = true;
    known.pays[from]++;
    known.poisons += way == WAY_POISON;
    known.dead_letters += way == WAY_DEAD_LETTER;
    if (code == LOCKSTEP_PENDING) snprintf(payment->query, sizeof payment->query, "%.60s", rig_reply());
}

static void client_ask_for_reply(uint32_t id)
{
    struct payment *payment = &known.payments[id];
    int32_t code = payment->query[0] != 0 ? rig_route(below(shard_count), 0, "? %s", payment->query) : LOCKSTEP_PENDING;
    lk_assert(code != LOCKSTEP_NO_REPLY && code != LOCKSTEP_ENDED);
    if (code != 0) return;
    lk_assert(rig_number("id") == id);
    payment->query[0] = 0;
}

static void client_step(void)
{
    if (known.payment_count < PAYMENTS_MAX) {
        uint32_t id = known.payment_count++;
        sprintf(known.payments[id].text, "purse/%u pay {\"way\":%u,\"to\":%u,\"cents\":%u,\"id\":%u}", below(PURSES),
                below(WAYS), below(PURSES), 1 + below(100), id);
        client_send(id);
    }
    client_send(below(known.payment_count));
    client_ask_for_reply(below(known.payment_count));
}

/* No lease ends in this test, so a job that is taken must stay the worker's, wherever it moves. */
static void worker_step(void)
{
    char id[48];
    unsigned cents;
    uint32_t cluster = below(shard_count);
    if (known.job_count < JOBS_MAX && !rig.clusters[cluster].is_down &&
        rig_send(cluster, "> .take books {\"lease_ms\":3000000}") == 0 &&
        sscanf(rig_reply(), "%47s 1 %*s booked {\"cents\":%u", id, &cents) == 2)
        sprintf(known.jobs[known.job_count++], "%s booked {\"cents\":%u}", id, cents);
    if (known.job_count == 0 || one_in(2)) return;
    char *answer = known.jobs[below(known.job_count)];
    int32_t code = rig_route(below(shard_count), 0, "> .done %s", answer);
    lk_assert(code != LOCKSTEP_ABSENT);
    if (code == 0) memmove(answer, known.jobs[--known.job_count], sizeof known.jobs[0]);
}

/* --- checks at any time --- */

/* SH2 */
static void check_one_owner(void)
{
    uint32_t purse = below(PURSES), owners = 0;
    for (uint32_t i = 0; i < shard_count; i++)
        owners += rig_send(i, "? .show purse/%u {\"allow_absent\":true}", purse) == 0;
    lk_assert(owners <= 1);
}

/* Y27, for one shard. */
static void check_conservation(uint32_t cluster)
{
    lk_assert(rig_send(cluster, "? .shard") == 0);
    int64_t open = rig_number("outbox_messages");
    lk_assert((open == 0) == (rig_number("outbox_bytes") == 0));
    lk_assert(rig_send(cluster, "? .usage") == 0);
    open +=
        rig_number("jobs") + rig_number("failed_jobs") + rig_number("dead_letters") + rig_number("waiting_messages");
    lk_assert(open == rig_number("caused") - rig_number("settled"));
}

static void world_step(void)
{
    struct rig_cluster *cluster = &rig.clusters[below(shard_count)];
    const uint32_t number = (uint32_t)(cluster - rig.clusters);
    char address[16];
    if (clients_pay && one_in(2)) client_step();
    if (one_in(3)) worker_step();
    if (one_in(5)) check_one_owner();
    if (one_in(20)) check_conservation(number);
    if (one_in(400)) rig_restore_twin(number);
    if (!operator_gives) return;
    sprintf(address, "purse/%u", below(PURSES));
    if (one_in(15)) (void)rig_give(address, 1 + below(shard_count));
    if (one_in(cluster->is_down ? 20 : 300)) cluster->is_down = !cluster->is_down;
    if (one_in(500)) (void)rig_upgrade(number, below(4) == 0);
    if (one_in(200)) (void)rig_send(number, "! .limits {\"turns\":%u}", one_in(2) ? 1 + below(5) : 10000);
    if (one_in(300) && rig_send(number, "? .usage") == 0) /* the shard is full, or nearly so */
        (void)rig_send(number, "! .limits {\"quota\":%" PRId64 "}",
                       one_in(2) ? INT64_C(1) << 30 : rig_number("bytes") / (1 + below(3)) + below(3000));
}

static void world_calm(void)
{
    operator_gives = false;
    for (uint32_t i = 0; i < shard_count; i++) {
        rig.clusters[i].is_down = false;
        lk_assert(rig_send(i, "! .limits {\"quota\":1073741824}") == 0);
        lk_assert(rig_upgrade(i, 0));
    }
}

static void world_run(unsigned steps)
{
    operator_gives = true;
    while (steps-- > 0) rig_step();
    world_calm();
}

/* --- checks at the end --- */

/* Y18: the pages of a list, while buckets move. Returns the number of lines. */
static uint32_t check_list(const char *arguments, const char *field)
{
    static bool is_listed[PURSES][PADS];
    char next[256] = "", address[16];
    uint32_t count = 0;
    int64_t previous = INT64_MAX;
    memset(is_listed, 0, sizeof is_listed);
    for (int32_t code = 0;;) {
        sprintf(address, "purse/%u", below(PURSES));
        if (code == 0) (void)rig_give(address, 1 + below(shard_count));
        rig_step();
        code = rig_route(below(shard_count), 0, "? .list pad {%s\"count\":%u,\"page\":\"%s\"}", arguments,
                         1 + below(pad_count / 4 + 3), next);
        if (code == LOCKSTEP_MOVED) continue;
        lk_assert(code == 0);
        const char *line = rig_reply();
        for (unsigned purse, pad; line[0] != '{'; line = strchr(line, '\n') + 1, count++) {
            purse = (unsigned)strtoul(line + strlen("pad/"), NULL, 10);
            pad = (unsigned)strtoul(strchr(line + strlen("pad/"), '/') + 1, NULL, 10);
            lk_assert(!is_listed[purse][pad]);
            is_listed[purse][pad] = true;
            int64_t value = field == NULL ? 0 : field[0] == 'n' ? pad * 7919 % 1000 : purse * PADS + pad;
            lk_assert(value <= previous);
            previous = value;
        }
        if (sscanf(line, "{\"next\":\"%255[0-9a-f]", next) != 1) return count;
    }
}

static bool work_is_left(void)
{
    bool is_left = known.job_count > 0;
    for (uint32_t i = 0; i < shard_count; i++) {
        lk_assert(rig_send(i, "? .usage") == 0);
        is_left |= rig_number("jobs") != 0 || rig_number("pending_replies") != 0;
        lk_assert(rig_send(i, "? .types escrow") == 0);
        is_left |= strncmp(rig_reply(), "escrow 0 ", 9) != 0;
    }
    return is_left;
}

static void check_the_end(void)
{
    int64_t cents = 0, poisons = 0, dead_letters = 0;
    clients_pay = false;
    for (unsigned rounds = 0; rig_settle(), work_is_left(); rounds++) {
        lk_assert(rounds < 100000);
        rig_step();
    }
    for (uint32_t id = 0; id < known.payment_count; id++) {
        client_ask_for_reply(id);
        lk_assert(known.payments[id].query[0] == 0);
    }
    for (uint32_t purse = 0; purse < PURSES; purse++) {
        lk_assert(rig_route(0, 0, "? purse/%u", purse) == 0);
        lk_assert(rig_number("mistakes") == 0);
        lk_assert(known.is_partial ? rig_number("pays") >= known.pays[purse] : rig_number("pays") == known.pays[purse]);
        cents += rig_number("cents");
        poisons += rig_number("poisons");
    }
    for (uint32_t i = 0; i < shard_count; i++) {
        check_conservation(i);
        dead_letters += rig_number("dead_letters");
    }
    lk_assert(cents == 0);
    lk_assert(known.is_partial || poisons + dead_letters == known.poisons + known.dead_letters);
    lk_assert(check_list("", NULL) == pad_count);
    lk_assert(check_list("\"by\":\"key\",\"reverse\":true,", "key") == pad_count);
    lk_assert(check_list("\"by\":\"n\",\"reverse\":true,", "n") == pad_count);
}

/* --- the operator --- */

/* During a backup's round. Workers wait, so that all leases are known. */
static void busy_step(void)
{
    char address[16];
    sprintf(address, "purse/%u", below(PURSES));
    if (one_in(4)) (void)rig_give(address, 1 + below(shard_count));
    if (known.is_partial) client_step();
}

/* SH10. If the clients pay during the round, nobody knows which of their payments the restore point has. */
static void backup_and_restore(void)
{
    static struct known saved;
    struct rig_cut cuts[RIG_CLUSTERS];
    known.is_partial = one_in(2);
    saved = known;
    rig.on_step = busy_step;
    rig.steps_at_each_call = true;
    lk_assert(rig_mark() == 0);
    rig.steps_at_each_call = false;
    for (uint32_t i = 0; i < shard_count; i++) cuts[i] = rig_take_cut(i);
    rig.on_step = world_step;
    world_run(300);
    known = saved;
    if (known.is_partial) known.payment_count = clients_pay = 0;
    for (uint32_t i = 0; i < shard_count; i++) {
        rig_restore(i, cuts[i].bytes, cuts[i].count);
        free(cuts[i].bytes);
    }
    for (uint32_t steps = below(50); steps > 0; steps--) rig_step();
    lk_assert(rig_route(below(shard_count), 0, "? .show purse/%u", below(PURSES)) == LOCKSTEP_FENCED);
    lk_assert(rig_rejoin() == 0);
    lk_assert(rig.differences[0] == 0);
}

static void simulate(uint64_t seed)
{
    rig_open(seed);
    memset(&known, 0, sizeof known);
    pad_count = 0;
    for (uint32_t purse = 0; purse < PURSES; purse++) {
        uint32_t pads = one_in(60) ? PADS : below(20); /* a large bucket is packed in several steps */
        lk_assert(rig_send(0, "> purse/%u fill {\"count\":%u}", purse, pads) == 0);
        pad_count += pads;
    }
    for (uint32_t i = 0; i < RIG_CLUSTERS; i++) rig.clusters[i].skew_ns = below(30) * (int64_t)RIG_MS;
    rig.has_faults = rig.has_poison = clients_pay = true;
    rig.on_step = world_step;
    shard_count = 1;
    for (uint32_t wanted = 2 + below(RIG_CLUSTERS - 1); shard_count < wanted; shard_count++) rig_add(shard_count);
    world_run(1000);
    if (one_in(2)) backup_and_restore();
    if (one_in(8)) { /* a skipped chunk ends a run, and the operator begins another */
        uint32_t leaving = below(2 * shard_count);
        for (int rc = -1; rc != 0;) {
            rc = leaving < shard_count ? group_remove(rig_group(), leaving + 1) : group_rebalance(rig_group());
            lk_assert(rc == 0 || strstr(rig.group.why, "could not apply a chunk") != NULL);
        }
    }
    world_run(1000);
    check_the_end();
    rig_close();
}

TEST(the_sum_never_changes)
{
    for (uint64_t seed = unit_seed(1), end = seed + unit_rounds(40); seed < end; seed++) {
        fprintf(stderr, "seed %" PRIu64 "\n", seed);
        simulate(seed);
    }
}

/* --- a backfill --- */

enum { BACKFILLED_PADS = 60 };
static unsigned pad_events[PURSES][BACKFILLED_PADS];

/* The first shard announces every pad, in the epoch in which it has served that pad (SH12). */
static void count_pad_event(struct slice name, struct slice content)
{
    struct pb_entity entity;
    if (!slice_is(slice_split(&name, '/'), "pad")) return;
    lk_assert(pb_read(content, &entity) && entity.epoch == 0);

    const uint64_t purse = slice_to_number(slice_split(&name, '/'));
    pad_events[purse][slice_to_number(name)]++;
}

TEST(each_entity_is_converted_once_while_buckets_move_and_shards_are_restored)
{
    rig_open(unit_seed(1));
    memset(pad_events, 0, sizeof pad_events);
    memset(&known, 0, sizeof known);
    pad_count = PURSES * BACKFILLED_PADS;
    for (uint32_t purse = 0; purse < PURSES; purse++)
        lk_assert(rig_send(0, "> purse/%u fill {\"count\":%u}", purse, BACKFILLED_PADS) == 0);

    shard_count = 2;
    rig_add(1);
    lk_assert(rig_send(0, "! .limits {\"turns\":1}") == 0);
    lk_assert(rig_upgrade(0, 3) && rig_upgrade(1, 3));

    rig.has_faults = true;
    rig.on_event = count_pad_event;
    rig.on_step = busy_step;
    for (unsigned i = 0; i < 30; i++) rig_step();

    rig.on_step = NULL;
    for (uint32_t i = 0; i < shard_count; i++) {
        size_t bytes;
        uint8_t *snapshot = direct_snapshot(&rig.clusters[i].machine, &bytes);
        rig_restore(i, snapshot, bytes);
        free(snapshot);
    }
    lk_assert(rig_send(0, "? .list pad") == LOCKSTEP_FENCED);
    lk_assert(rig_rejoin() == 0);

    lk_assert(check_list("\"by\":\"n\",\"reverse\":true,", "n") == pad_count);
    for (unsigned i = 0; i < 4 * pad_count; i++) rig_step();
    lk_assert(check_list("\"by\":\"n\",\"phase\":\"open\",\"reverse\":true,", "n") == pad_count);

    for (unsigned i = 0; i < pad_count; i++) ck_assert_uint_eq(pad_events[i % PURSES][i / PURSES], 1);
    rig_close();
}
