/* SPDX-License-Identifier: Apache-2.0 */
/* test_indexes.c - lists by an index, against a scan that this file filters and sorts by itself. lists.txt has the examples. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "base/text.h"
#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "tests/support/unit.h"

#define COUNT_OF(array) (sizeof(array) / sizeof(array)[0])
#define ANY_OF(array)   (array)[random_below(&source, COUNT_OF(array))]

/* --- the type `item`, in a narrow and in a wide version --- */

/* clang-format off */
struct home { int8_t floor; char town[6]; };
struct narrow { uint8_t small; int16_t level; bool is_new; uint64_t big; double weight; struct home home; char name[8]; };
struct wide { char name[512]; struct home home; double weight; uint64_t big; bool is_new; int64_t level; int16_t small; };
struct order { uint8_t phase; char as[8], other[32]; struct narrow values; };
LOCKSTEP_LAYOUT(home, floor, town);
LOCKSTEP_LAYOUT(narrow, small, level, is_new, big, weight, STRUCT(home, home), name);
LOCKSTEP_LAYOUT(wide, name, STRUCT(home, home), weight, big, is_new, level, small);
LOCKSTEP_LAYOUT(order, phase, as, other, STRUCT(values, narrow));

static const struct column {
    const char *by, *values[9];
} columns[] = {
    {"key", {"0", "1", "10", "1/", "1/2", "a", "a/9", "100000000000000000000", "é"}},
    {"small", {"0", "0", "1", "2", "2", "127", "128", "254", "255"}},
    {"level", {"-32768", "-257", "-256", "-2", "-1", "0", "255", "256", "32767"}},
    {"is_new", {"true", "false", "true", "false", "true", "false", "true", "false", "false"}},
    {"big", {"0", "1", "65535", "65536", "4294967296", "72057594037927936", "9223372036854775807", "9223372036854775808",
             "18446744073709551615"}},
    {"weight", {"-1e300", "-2.5", "-2", "-5e-324", "-0.0", "0", "5e-324", "2.5", "1.7976931348623157e308"}},
    {"home.floor", {"-128", "-1", "0", "0", "1", "1", "2", "3", "127"}},
    {"home.town", {"", "a", "aa", "ab", "b", "B", "é", "10", "9"}},
    {"name", {"", "", "a", "a!", "aaaaaaa", "aaaaaab", "z", "猫", "7"}},
};
static const char *const key_parts[] = {"0", "1", "2", "9", "10", "11", "19", "100", "01", "1a", "1-", "a", "ab", "é",
                                        "18446744073709551615", "100000000000000000000"};
/* clang-format on */
static const char *const phase_names[2][4] = {{"red", "green", "blue"}, {"blue", "red", "green"}};
enum { PHASES = 3, KEYS = COUNT_OF(key_parts) * (1 + COUNT_OF(key_parts)), TEXT_BYTES = 48 };

static struct random source;
static bool is_wide, has_backfills;

static int item_obey(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct order *order = message;
    const struct narrow *v = &order->values;
    struct wide wide = {"", v->home, v->weight, v->big, v->is_new, v->level, v->small};
    strcpy(wide.name, v->name);
    memcpy(record, is_wide ? (const void *)&wide : v, is_wide ? sizeof wide : sizeof *v);
    lockstep_become(turn, order->phase);
    if (strcmp(order->as, "tell") == 0)
        LOCKSTEP_TELL(turn, "item", order->other, order, .phase = order->phase, .values = *v);
    if (strcmp(order->as, "end") == 0) lockstep_end(turn);
    if (strcmp(order->as, "refuse") == 0) return lockstep_refuse(turn, 1, "no");
    return strcmp(order->as, "fail") == 0 ? lockstep_fail(turn, "ouch") : 0;
}

static int item_take(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    memcpy(record, message, sizeof(struct wide));
    return 0;
}

static const struct lockstep_rule item_rules[] = {
    LOCKSTEP_ON(LOCKSTEP_ANY, order, item_obey, LOCKSTEP_SAME),
    LOCKSTEP_ON(LOCKSTEP_ANY, wide, item_take, LOCKSTEP_SAME),
    LOCKSTEP_AFTER(LOCKSTEP_SECONDS(20), 2, NULL, 1),
    {0},
};

static struct version {
    char indexes[256];
    bool has_index[COUNT_OF(columns)][2]; /* by column, and by whether the index has the phase */
    uint32_t on_fault;
    struct lockstep_behaviour item;
    const struct lockstep_behaviour *behaviours[2];
    struct lockstep_entities definition;
    struct lockstep_machine table;
    struct direct machine;
} versions[2], *version;

static void log_nothing(void *context, const char *line)
{
    (void)context, (void)line;
}

static void version_open(struct version *v)
{
    char why[WHY_BYTES];
    v->item = (struct lockstep_behaviour){.size = sizeof v->item,
                                          .type = "item",
                                          .record = is_wide ? &wide_layout : &narrow_layout,
                                          .phases = phase_names[is_wide],
                                          .rules = item_rules,
                                          .on_fault = v->on_fault,
                                          .indexes = v->indexes};
    v->behaviours[0] = &v->item;
    v->definition = (struct lockstep_entities){sizeof v->definition, "items", "1", v->behaviours};
    ck_assert_msg(entities_check(&v->definition, why), "%s", why);
    v->table = entities_machine(&v->definition);
    direct_open(&v->machine, &v->table);
    v->machine.host.log = log_nothing;
    v->machine.time_ns = LOCKSTEP_HOURS(1);
}

static void version_choose(struct version *v)
{
    v->indexes[0] = 0;
    memset(v->has_index, 0, sizeof v->has_index);
    for (uint64_t tries = random_below(&source, 9); tries > 0; tries--) {
        size_t column = random_below(&source, COUNT_OF(columns)), has_phase = random_below(&source, 2);
        if (v->has_index[column][has_phase]) continue;
        v->has_index[column][has_phase] = true;
        text_append(v->indexes, sizeof v->indexes, "%s%s, ", has_phase ? "phase+" : "", columns[column].by);
    }
    v->on_fault = ANY_OF(((uint32_t[]){LOCKSTEP_RESUME, LOCKSTEP_RESTART, LOCKSTEP_STOP}));
}

static char *ask(const char *query)
{
    ck_assert_msg(direct_ask(&version->machine, query) == 0, "%s: %s", query, (char *)version->machine.reply);
    return (char *)version->machine.reply;
}

/* --- the model: a scan, and the order as README.md words it --- */

struct item {
    char phase[8], values[COUNT_OF(columns)][TEXT_BYTES];
    bool is_stopped;
};
static struct item items[KEYS];
static size_t item_count;

static void item_read(const char *line, struct item *ret)
{
    char condition[8];
    ck_assert_int_eq(sscanf(line, "item/%47s %7s %7s", ret->values[0], ret->phase, condition), 3);
    ret->is_stopped = strcmp(condition, "stopped") == 0;
    for (size_t i = 1; i < COUNT_OF(columns); i++) {
        const char *dot = strchr(columns[i].by, '.'), *name = dot != NULL ? dot + 1 : columns[i].by;
        const char *value = strchr(strstr(line, name), ':') + 1;
        value += *value == '"';
        size_t bytes = strcspn(value, "\",}");
        *(char *)mempcpy(ret->values[i], value, bytes) = 0;
    }
}

/* A list without a type is always a scan. */
static void items_scan(void)
{
    char *rest = ask(".list");
    for (item_count = 0; *rest != '{'; item_count++) item_read(strsep(&rest, "\n"), &items[item_count]);
    ck_assert_str_eq(rest, "{\"next\":\"\"}");
}

static int keys_compare(const char *a, const char *b)
{
    size_t bytes[2], digits[2];
    for (int i = 0; i < 2; i++) {
        const char *key = i == 0 ? a : b;
        bytes[i] = strcspn(key, "/");
        bool is_number = strspn(key, "0123456789") == bytes[i] && bytes[i] <= 20 && (key[0] != '0' || bytes[i] == 1);
        digits[i] = *key == 0 ? 0 : is_number && bytes[i] > 0 ? bytes[i] : SIZE_MAX;
    }
    if (digits[0] != digits[1]) return digits[0] < digits[1] ? -1 : 1;
    return a[bytes[0]] == '/' && strncmp(a, b, bytes[0] + 1) == 0 ? keys_compare(a + bytes[0] + 1, b + bytes[0] + 1)
                                                                  : strcmp(a, b);
}

static int values_compare(size_t column, const char *a, const char *b)
{
    const char *by = columns[column].by;
    if (column == 0) return keys_compare(a, b);
    if (strcmp(by, "name") == 0 || strcmp(by, "home.town") == 0 || strcmp(by, "is_new") == 0) return strcmp(a, b);
    if (strcmp(by, "big") == 0) return strlen(a) != strlen(b) ? (int)strlen(a) - (int)strlen(b) : strcmp(a, b);
    return (strtod(a, NULL) > strtod(b, NULL)) - (strtod(a, NULL) < strtod(b, NULL));
}

struct question {
    size_t column;
    const char *prefix, *phase, *equal, *from, *to; /* equal: NULL = not given; the others: "" */
    bool is_reverse, wants_stopped;
    char cursor[256];
};

static bool question_matches(const struct question *q, const struct item *item)
{
    const char *value = item->values[q->column];
    return strncmp(item->values[0], q->prefix, strlen(q->prefix)) == 0 &&
           (q->phase[0] == 0 || strcmp(q->phase, item->phase) == 0) && (!q->wants_stopped || item->is_stopped) &&
           (q->equal == NULL || values_compare(q->column, value, q->equal) == 0) &&
           (q->from[0] == 0 || values_compare(q->column, value, q->from) >= 0) &&
           (q->to[0] == 0 || values_compare(q->column, value, q->to) < 0);
}

static int question_compare(const void *left, const void *right, void *context)
{
    const struct question *q = context;
    const struct item *a = q->is_reverse ? right : left, *b = q->is_reverse ? left : right;
    int order = values_compare(q->column, a->values[q->column], b->values[q->column]);
    return order != 0 ? order : keys_compare(a->values[0], b->values[0]);
}

static bool question_has_index(const struct question *q)
{
    return version->has_index[q->column][false] || (q->phase[0] != 0 && version->has_index[q->column][true]);
}

static struct question question_choose(void)
{
    static const char *const prefixes[] = {
        "", "", "", "", "", "", "0", "1", "10", "1/", "1/1", "a", "1844674407370955161"};
    struct question q = {.column = random_below(&source, COUNT_OF(columns)),
                         .prefix = ANY_OF(prefixes),
                         .phase = random_chance(&source, 1, 2) ? phase_names[0][random_below(&source, PHASES)] : "",
                         .is_reverse = random_chance(&source, 1, 2),
                         .wants_stopped = random_chance(&source, 1, 10)};
    q.equal = random_chance(&source, 1, 4) ? ANY_OF(columns[q.column].values) : NULL;
    q.from = q.equal == NULL && random_chance(&source, 1, 3) ? ANY_OF(columns[q.column].values) : "";
    q.to = q.equal == NULL && random_chance(&source, 1, 3) ? ANY_OF(columns[q.column].values) : "";
    return q;
}

/* Ask for the next page, and move the cursor. Returns the number of entities; -1 = no index fits, and the list was refused. */
static int question_ask(struct question *q, uint64_t count, struct item *ret)
{
    char text[512];
    int listed = 0;
    sprintf(text, ".list item/%s {\"by\":\"%s\",\"phase\":\"%s\",\"from\":\"%s\",\"to\":\"%s\",\"page\":\"%s\"",
            q->prefix, columns[q->column].by, q->phase, q->from, q->to, q->cursor);
    if (q->equal != NULL) text_append(text, sizeof text, ",\"equal\":\"%s\"", q->equal);
    text_append(text, sizeof text, ",\"reverse\":%d,\"stopped\":%d,\"count\":%" PRIu64 "}", q->is_reverse,
                q->wants_stopped, count);
    if (!question_has_index(q)) {
        ck_assert_int_eq(direct_ask(&version->machine, text), LOCKSTEP_MALFORMED);
        return -1;
    }
    if (has_backfills && direct_ask(&version->machine, text) != 0) {
        static struct application report;
        entities_runtime.report(version->machine.machine, &report);
        ck_assert_uint_gt(report.backfill_count, 0);
        ck_assert_ptr_nonnull(strstr((char *)version->machine.reply, "still being built"));
        return -1;
    }
    char *rest = ask(text);
    while (*rest != '{') item_read(strsep(&rest, "\n"), &ret[listed++]);
    ck_assert_int_le(listed, (int)count);
    q->cursor[0] = 0;
    (void)sscanf(rest, "{\"next\":\"%255[0-9a-f]", q->cursor);
    return listed;
}

/* Y37: an index lists the same entities as a scan, in the index's order. */
static void check_a_list(void)
{
    static struct item expected[KEYS], page[KEYS];
    struct question q = question_choose();
    size_t count = 0, at = 0;
    for (size_t i = 0; i < item_count; i++)
        if (question_matches(&q, &items[i])) expected[count++] = items[i];
    qsort_r(expected, count, sizeof *expected, question_compare, &q);
    do {
        int listed = question_ask(&q, random_between(&source, 1, 40), page);
        if (listed < 0) return;
        for (int i = 0; i < listed; i++) {
            ck_assert_msg(at < count, "by %s: %s is listed too much", columns[q.column].by, page[i].values[0]);
            ck_assert_msg(strcmp(page[i].values[0], expected[at].values[0]) == 0, "by %s: %s comes in place of %s",
                          columns[q.column].by, page[i].values[0], expected[at].values[0]);
            at++;
        }
    } while (q.cursor[0] != 0);
    ck_assert_msg(at == count, "by %s: %s is missing", columns[q.column].by, expected[at].values[0]);
}

/* Y18: a list that gets one page after each step. */
static struct {
    struct question q;
    struct item steady[KEYS]; /* these have matched all the while, with one value, and are not listed yet */
    size_t steady_count;
    struct item last;
} slow;

static void slow_list_forget(size_t i)
{
    slow.steady[i] = slow.steady[--slow.steady_count];
}

static void check_the_slow_list(void)
{
    struct item page[3];
    if (slow.q.cursor[0] == 0) {
        slow.q = question_choose();
        memcpy(slow.steady, items, sizeof items);
        slow.steady_count = item_count;
        slow.last.phase[0] = 0;
    }
    for (size_t i = slow.steady_count; i-- > 0;) {
        const struct item *now = items;
        while (now < items + item_count && strcmp(now->values[0], slow.steady[i].values[0]) != 0) now++;
        if (now == items + item_count || !question_matches(&slow.q, now) ||
            question_compare(now, &slow.steady[i], &slow.q) != 0)
            slow_list_forget(i);
    }
    int listed = question_ask(&slow.q, COUNT_OF(page), page);
    for (int k = 0; k < listed; slow.last = page[k++]) {
        ck_assert(slow.last.phase[0] == 0 || question_compare(&slow.last, &page[k], &slow.q) < 0);
        for (size_t i = slow.steady_count; i-- > 0;)
            if (strcmp(slow.steady[i].values[0], page[k].values[0]) == 0) slow_list_forget(i);
    }
    if (listed < 0) slow.q.cursor[0] = 0;
    if (listed >= 0 && slow.q.cursor[0] == 0) ck_assert_uint_eq(slow.steady_count, 0);
}

/* --- the steps --- */

static const char *key_choose(char to[TEXT_BYTES])
{
    strcpy(to, ANY_OF(key_parts));
    if (random_chance(&source, 3, 4)) text_append(to, TEXT_BYTES, "/%s", key_parts[random_below(&source, 8)]);
    return to;
}

static int32_t step_order(void)
{
    static const char *const actions[] = {"", "", "", "", "tell", "tell", "end", "end", "refuse", "fail"};
    char text[512], key[TEXT_BYTES];
    sprintf(text, "item/%s order {\"as\":\"%s\",", key_choose(key), ANY_OF(actions));
    text_append(text, sizeof text, "\"other\":\"%s\",\"phase\":%d,\"values\":{", key_choose(key),
                (int)random_below(&source, PHASES));
    for (size_t i = 1; i <= 5; i++)
        text_append(text, sizeof text, "\"%s\":%s,", columns[i].by, ANY_OF(columns[i].values));
    text_append(text, sizeof text, "\"home\":{\"floor\":%s,", ANY_OF(columns[6].values));
    text_append(text, sizeof text, "\"town\":\"%s\"},", ANY_OF(columns[7].values));
    text_append(text, sizeof text, "\"name\":\"%s\"}}", ANY_OF(columns[8].values));
    int32_t code = direct_say(&version->machine, text);
    ck_assert_msg(code != LOCKSTEP_MALFORMED, "%s: %s", text, (char *)version->machine.reply);
    return code;
}

static void step_control(void)
{
    char text[128], key[TEXT_BYTES];
    key_choose(key);
    sprintf(text, "item/%s %s", key, ANY_OF(((const char *[]){".resume", ".restart", ".end"})));
    (void)direct_operate(&version->machine, text);
}

/* With the same indexes and records, the usage must be the same. */
static void step_restore(bool changes_indexes, bool widens)
{
    struct version *old = version, *next = &versions[old == versions];
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&old->machine, &bytes);
    memcpy(next, old, offsetof(struct version, item));
    if (changes_indexes) version_choose(next);
    is_wide |= widens;
    version_open(next);
    ck_assert_msg(direct_restore(&next->machine, snapshot, bytes, SIZE_MAX) == 0, "%s", (char *)next->machine.reply);
    next->machine.time_ns = old->machine.time_ns;
    const char *usage = ask(".usage");
    version = next;
    if (!changes_indexes && !widens) ck_assert_str_eq(usage, ask(".usage"));
    direct_close(&old->machine);
    free(snapshot);
}

static void step_time(bool rewinds)
{
    struct direct *machine = &version->machine;
    machine->time_ns += rewinds ? -LOCKSTEP_SECONDS(30) : LOCKSTEP_SECONDS(7);
    if (rewinds) machine->resumed_ns = machine->time_ns;
    direct_tick(machine, LOCKSTEP_TICK);
}

TEST(indexes_equal_a_scan_after_any_mix_of_turns_restores_and_upgrades)
{
    uint64_t steps = unit_rounds(2000), refused_for_quota = 0;
    random_seed(&source, unit_seed(29));
    is_wide = false;
    version_choose(version = &versions[0]);
    version_open(version);
    for (uint64_t step = 0; step < steps; step++) {
        uint64_t draw = random_below(&source, 100);
        if (step % 50 == 0 || step % 50 == 40)
            (void)direct_say(&version->machine,
                             step % 50 == 0 ? ".limits {\"quota\":1000000000}" : ".limits {\"quota\":1}");
        /* From here on, a new index takes several ticks. */
        if (step == steps / 3) has_backfills = direct_say(&version->machine, ".limits {\"turns\":20}") == 0;
        if (has_backfills) direct_tick(&version->machine, LOCKSTEP_TICK);
        if (draw < 5 || step == steps / 2)
            step_restore(draw < 2, step == steps / 2);
        else if (draw < 10)
            step_time(draw == 5);
        else if (draw < 25)
            step_control();
        else
            refused_for_quota += step_order() == LOCKSTEP_OVER_QUOTA;
        items_scan();
        for (int i = 0; i < 3; i++) check_a_list();
        check_the_slow_list();
    }
    ck_assert_uint_gt(refused_for_quota, 0);
    direct_close(&version->machine);
}

/* --- sizes --- */

static void open_with(const char *indexes)
{
    is_wide = true;
    strcpy((version = &versions[0])->indexes, indexes);
    version_open(version);
}

static size_t count_lines(const char *reply)
{
    size_t count = 0;
    for (; (reply = strchr(reply, '\n')) != NULL; reply++) count++;
    return count;
}

TEST(an_index_finds_one_among_many_at_once_and_a_filter_has_bounded_pages) /* Y18 */
{
    char text[128];
    open_with("phase, key, small");
    for (int i = 0; i <= 5000; i++) {
        sprintf(text, "item/%d order {\"phase\":%d}", i, i == 5000);
        ck_assert_int_eq(direct_say(&version->machine, text), 0);
    }
    ck_assert_uint_eq(count_lines(ask(".list item {\"phase\":\"red\"}")), 1);
    ck_assert_uint_eq(count_lines(ask(".list item/500")), 2);
    ck_assert_uint_eq(count_lines(ask(".list item/500 {\"by\":\"small\",\"equal\":0}")), 2);

    char cursor[64];
    ck_assert_int_eq(sscanf(ask(".list item {\"by\":\"small\",\"phase\":\"red\"}"), "{\"next\":\"%63[0-9a-f]", cursor),
                     1);
    sprintf(text, ".list item {\"by\":\"small\",\"phase\":\"red\",\"page\":\"%s\"}", cursor);
    ck_assert_uint_eq(count_lines(ask(text)), 1);
    direct_close(&version->machine);
}

TEST(the_longest_text_and_key_fit_into_a_cursor)
{
    char name[512] = "", key[LOCKSTEP_KEY_BYTES_MAX] = "", text[4096], cursor[2001];
    memset(name, 'n', sizeof name - 1);
    for (size_t i = 0; i < sizeof key - 1; i++) key[i] = "1/"[i % 2];
    open_with("phase+name");
    for (int i = 0; i < 2; i++) {
        sprintf(text, "item/%s%d wide {\"name\":\"%s\"}", key, i, name);
        ck_assert_int_eq(direct_say(&version->machine, text), 0);
    }
    int bytes =
        sprintf(text, ".list item/%s {\"by\":\"name\",\"phase\":\"blue\",\"equal\":\"%s\",\"count\":1}", key, name);
    ck_assert_int_eq(sscanf(strchr(ask(text), '\n'), "\n{\"next\":\"%2000[0-9a-f]", cursor), 1);
    sprintf(text + bytes - 1, ",\"page\":\"%s\"}", cursor);
    ck_assert_ptr_nonnull(strstr(ask(text), "/11 blue "));

    sprintf(text, ".list item {\"by\":\"name\",\"phase\":\"blue\",\"from\":\"%sn\"}", name);
    ck_assert_int_eq(direct_ask(&version->machine, text), LOCKSTEP_MALFORMED);
    sprintf(text, ".list item/%s11 {\"by\":\"name\",\"phase\":\"blue\"}", key);
    ck_assert_int_eq(direct_ask(&version->machine, text), LOCKSTEP_MALFORMED);
    direct_close(&version->machine);
}

TEST(building_an_index_counts_as_progress)
{
    size_t bytes;
    open_with("");
    ck_assert_int_eq(direct_say(&version->machine, "item/1 order"), 0);
    uint8_t *snapshot = direct_snapshot(&version->machine, &bytes);
    direct_close(&version->machine);

    open_with("key");
    ck_assert_int_eq(direct_restore(&version->machine, snapshot, bytes, SIZE_MAX), 0);
    ck_assert_uint_gt(version->machine.progress, 0);
    direct_close(&version->machine);
    free(snapshot);
}
