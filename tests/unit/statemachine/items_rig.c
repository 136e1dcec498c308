/* SPDX-License-Identifier: Apache-2.0 */
/* items_rig.c - see items_rig.h. */
#include "tests/unit/statemachine/items_rig.h"

#include <stdio.h>
#include <stdlib.h>

enum { COUNTS_AT = 3 * sizeof(uint64_t) + 2 * sizeof(struct map_totals) }; /* in the head of a snapshot */

struct direct machine;
struct version version;
struct item model[IDS];
struct reading reading;
struct write writing;
int (*action)(struct lockstep_state *state);
int (*conversion)(struct lockstep_state *state);
unsigned timer_count;
uint32_t step_cost;

/* --- the state machine --- */

/* In ascending order. A key must not confuse them. */
static const struct lockstep_bytes group_names[GROUPS] = {{"", 0}, {"a", 1}, {"a\0", 2}, {"a\1/", 3}};

static void *item_decode(const struct lockstep_table_spec *table, struct lockstep_bytes row)
{
    (void)table;
    if (row.count != sizeof(struct item) || ((const uint8_t *)row.at)[offsetof(struct item, is_unreadable)] != 0)
        return NULL;

    void *item = malloc(row.count);
    return item != NULL ? memcpy(item, row.at, row.count) : NULL;
}

static void item_release(const struct lockstep_table_spec *table, void *item)
{
    (void)table;
    free(item);
}

struct lockstep_bytes items_group_key(struct lockstep_key *key, unsigned group, const int *rank)
{
    key->count = 0;
    lockstep_key_text(key, group_names[group]);
    if (rank != NULL) lockstep_key_int(key, *rank);
    return lockstep_key_bytes(key);
}

struct lockstep_bytes items_number_key(struct lockstep_key *key, unsigned number)
{
    key->count = 0;
    lockstep_key_uint(key, number);
    return lockstep_key_bytes(key);
}

/* With a context, this is the changed function, which differs only in rows of the rank 100. */
static bool group_keys(struct lockstep_index_keys *keys, const void *row)
{
    const struct item *item = row;
    const int rank = keys->index->context != NULL && item->rank == 100 ? 0 : item->rank;
    struct lockstep_key key;
    lockstep_index_add(keys, items_group_key(&key, item->group, &rank));
    return true;
}

/* Each key is added twice. With a context, the last tag is left out. */
static bool tag_keys(struct lockstep_index_keys *keys, const void *row)
{
    const struct item *item = row;
    struct lockstep_key key;
    for (unsigned i = 0; i < 2 * TAGS; i++)
        if ((item->tags >> i % TAGS & 1) != 0 && (keys->index->context == NULL || i % TAGS != TAGS - 1))
            lockstep_index_add(keys, items_number_key(&key, i % TAGS));
    return true;
}

static bool code_keys(struct lockstep_index_keys *keys, const void *row)
{
    const struct item *item = row;
    struct lockstep_key key;
    if (item->code != 0) lockstep_index_add(keys, items_number_key(&key, item->code));
    return item->code != UINT16_MAX;
}

const struct lockstep_index_spec by_group = {.name = "group", .keys = group_keys};
const struct lockstep_index_spec by_tag = {.name = "tag", .keys = tag_keys};
const struct lockstep_index_spec by_code = {.name = "code", .keys = code_keys, .is_unique = true};
static const struct lockstep_index_spec by_other_group = {.name = "group", .keys = group_keys, .context = ""};
static const struct lockstep_index_spec by_fewer_tags = {.name = "tag", .keys = tag_keys, .context = ""};

static int items_run(struct lockstep_state *state, struct lockstep_bytes unused)
{
    (void)unused;
    return action(state);
}

static int items_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    (void)name, (void)bytes;
    timer_count++;
    if ((version.indexes & (GROUP | OTHER_GROUP)) == 0) return 0;

    return lockstep_scan_open(state, &(struct lockstep_scan){.table = &version.items, .index = &by_group}) ? 0 : 1;
}

static int items_convert(struct lockstep_state *state, const char *from_version)
{
    (void)from_version;
    return conversion != NULL ? conversion(state) : 0;
}

/* All versions share one file, so only a changed function needs another text to count as another build. */
static void version_open(unsigned indexes)
{
    static const struct lockstep_index_spec *const specs[] = {&by_group, &by_tag, &by_code, &by_other_group,
                                                              &by_fewer_tags};
    version =
        (struct version){.indexes = indexes,
                         .items = {.name = "item", .decode = item_decode, .release = item_release},
                         .schema = {.size = sizeof version.schema, .tables = {&version.items}, .step_cost = step_cost}};
    snprintf(version.text, sizeof version.text, "%u", 1 + indexes / OTHER_GROUP);
    for (size_t i = 0, count = 0; i < sizeof specs / sizeof specs[0]; i++)
        if ((indexes >> i & 1) != 0) version.items.indexes[count++] = specs[i];

    version.definition = (struct lockstep_managed){.size = sizeof version.definition,
                                                   .name = "items",
                                                   .version = version.text,
                                                   .apply = items_run,
                                                   .query = items_run,
                                                   .on_timer = items_on_timer,
                                                   .convert = items_convert,
                                                   .schema = &version.schema};
    version.table = managed_machine(&version.definition);
    direct_open(&machine, &version.table);
}

/* --- driving it --- */

void items_open(void)
{
    memset(model, 0, sizeof model);
    conversion = NULL;
    timer_count = 0;
    step_cost = 0;
    version_open(0);
}

void items_close(void)
{
    direct_close(&machine);
}

static bool is_rollback;

static void items_restore(unsigned indexes, uint8_t *snapshot, size_t bytes)
{
    static char written_by[sizeof version.text];
    const uint64_t position = machine.position;
    const uint64_t time_ns = machine.time_ns;
    const bool is_restart = machine.is_restart;
    const bool is_substitute = machine.is_substitute;
    memcpy(written_by, version.text, sizeof written_by);

    direct_close(&machine);
    version_open(indexes);
    machine.position = position;
    machine.time_ns = time_ns;
    machine.written_by = written_by;
    machine.is_restart = is_restart;
    machine.is_substitute = is_substitute;
    machine.checks_work = is_rollback;
    ck_assert_int_eq(direct_restore(&machine, snapshot, bytes, SIZE_MAX), 0);
    free(snapshot);
}

void items_upgrade(unsigned indexes)
{
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    items_restore(indexes, snapshot, bytes);
}

bool items_have_work(void)
{
    return version.table.due_ns(machine.machine) != NEVER;
}

unsigned items_settle(void)
{
    unsigned ticks = 0;
    for (; items_have_work(); ticks++) {
        ck_assert_uint_lt(ticks, 1000);
        direct_tick(&machine, LOCKSTEP_TICK);
    }
    return ticks;
}

const struct application *items_report(void)
{
    static struct application figures;
    figures.backfill_count = 0;
    managed_runtime.report(machine.machine, &figures);
    return &figures;
}

/* Why the dry run rejects the state; "" if it does not. */
const char *items_dry_run(void)
{
    static struct runtime_check check;
    check = (struct runtime_check){0};
    while (!check.is_complete && managed_runtime.check_rows(machine.machine, &check) == 0) continue;
    return check.text;
}

const char *items_broken_invariant(void)
{
    static char why[256];
    return version.table.invariant(machine.machine, why, sizeof why) != 0 ? why : "";
}

struct pb_dead_letter items_only_dead_letter(void)
{
    struct pb_list_dead_letters_response list;
    struct pb_dead_letter letter;
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_DEAD_LETTERS, &(struct pb_page_request){0}), 0);

    const bool is_read = pb_read(direct_reply(&machine), &list) && list.dead_letters.count == 1;
    const bool is_found = is_read && pb_next(&list.dead_letters, &letter);
    ck_assert(is_found);
    return letter;
}

int32_t items_resend(void)
{
    return direct_method(&machine, KIND_RESEND_DEAD_LETTER,
                         &(struct pb_dead_letter_id){.id = items_only_dead_letter().id});
}

/* An unreadable row passes with its decoded form, as it did in the C++ wrapper of 0.6.0. */
void items_write_in(struct lockstep_state *state, struct write wanted)
{
    const struct lockstep_bytes key = lockstep_format(state, "item/%04u", wanted.id);
    const struct lockstep_bytes id = lockstep_format(state, "%04u", wanted.id);
    const struct lockstep_bytes row = {&wanted.item, sizeof wanted.item};

    if (wanted.is_raw && wanted.item.exists)
        lockstep_put(state, key, row);
    else if (wanted.is_raw)
        (void)lockstep_delete(state, key);
    else if (wanted.item.exists)
        (void)lockstep_table_put(state, &version.items, id, row, wanted.item.is_unreadable ? &wanted.item : NULL);
    else
        (void)lockstep_table_delete(state, &version.items, id);
}

static int run_write(struct lockstep_state *state)
{
    items_write_in(state, writing);
    return writing.code;
}

int32_t items_write(struct write wanted)
{
    writing = wanted;
    action = run_write;
    const int32_t code = direct_say(&machine, "write");
    if (code == 0) model[wanted.id] = wanted.item;
    return code;
}

void items_fill(unsigned count)
{
    for (unsigned id = 0; id < count; id++)
        ck_assert_int_eq(PUT(id, .group = id % GROUPS, .tags = 1, .code = (uint16_t)(id + 1)), 0);
}

void items_set_timers(unsigned count)
{
    struct managed *managed = machine.machine;
    for (uint64_t i = 0; i < count; i++)
        system_row_store(&managed->background, MANAGED_ROW_TIMER, NUMBER_KEY(i), "", 0, slice_of(""), 1);
}

void items_roll_back(unsigned indexes)
{
    is_rollback = true;
    items_upgrade(indexes);
    is_rollback = false;
}

struct background_state items_snapshot_counts(void)
{
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    struct background_state counts;
    memcpy(&counts, direct_machine_bytes(snapshot) + COUNTS_AT, sizeof counts);
    free(snapshot);
    return counts;
}

void items_restore_with_counts(unsigned indexes, struct background_state counts)
{
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    uint8_t *head = direct_machine_bytes(snapshot);
    memcpy(head + COUNTS_AT, &counts, sizeof counts);

    const uint64_t checksum = managed_head_checksum(head);
    memcpy(head + COUNTS_AT + sizeof counts, &checksum, sizeof checksum);
    items_restore(indexes, snapshot, bytes);
}

/* Such a runtime keeps the counts of the snapshot that it has restored. */
void items_write_in_old_runtime(unsigned id, struct lockstep_bytes row)
{
    const struct background_state counts = items_snapshot_counts();
    struct lockstep_map *map = machine.host.map;
    char key[16];

    snprintf(key, sizeof key, "item/%04u", id);
    ck_assert(map->put(map, MANAGED_PAIRS, lockstep_text(key), row) == 0 && map->commit(map) == 0);
    items_restore_with_counts(version.indexes, counts);
}

unsigned items_id(struct lockstep_state *state, const struct lockstep_scan *scan)
{
    return (unsigned)strtoul(lockstep_string(state, scan->id), NULL, 10);
}

static int run_page(struct lockstep_state *state)
{
    struct lockstep_scan scan = reading.scan;
    scan.table = &version.items;
    scan.page_token = lockstep_text(reading.token);
    if (reading.count == 0) reading.first_count = lockstep_scan_count(state, &scan);

    for (size_t i = 0; i < reading.page_rows && lockstep_scan_next(state, &scan); i++) {
        const unsigned id = items_id(state, &scan);
        ck_assert_mem_eq(scan.row.at, &model[id], sizeof model[id]);
        reading.ids[reading.count++] = id;
    }

    snprintf(reading.token, sizeof reading.token, "%s", (const char *)lockstep_scan_token(state, &scan).at);
    return 0;
}

int32_t items_read_page(struct lockstep_scan scan, const char *token, size_t rows)
{
    reading.scan = scan;
    reading.page_rows = rows;
    reading.count = 0;
    memmove(reading.token, token, strlen(token) + 1);
    action = run_page;
    return direct_ask(&machine, "page");
}

int32_t items_read_all(struct lockstep_scan scan, size_t page_rows)
{
    const int32_t code = items_read_page(scan, "", page_rows);
    while (code == 0 && reading.token[0] != 0) ck_assert_int_eq(direct_ask(&machine, "page"), 0);
    return code;
}

int32_t items_read_index(const struct lockstep_index_spec *index)
{
    return items_read_all((struct lockstep_scan){.index = index}, IDS);
}
