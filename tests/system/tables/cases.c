/* SPDX-License-Identifier: Apache-2.0 */
/* cases.c - the state machine of table_cases.py, which describes its commands. A row is a struct item. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "lockstep/table.h"

enum { WORDS_MAX = 6, WORD_BYTES = 24, TAGS_MAX = 2, VISITS_MAX = 20, PAGE_ROWS = 2 };

struct item {
    int64_t rank;
    char id[WORD_BYTES], email[WORD_BYTES], tags[TAGS_MAX][WORD_BYTES];
};

static bool is_word(const char *word, const char *expected)
{
    return strcmp(word, expected) == 0;
}

/* This decoder reads only ASCII addresses. */
static void *item_decode(const struct lockstep_table_spec *, struct lockstep_bytes row)
{
    struct item *item = row.count == sizeof *item ? malloc(sizeof *item) : NULL;
    if (item == NULL) return NULL;

    memcpy(item, row.at, sizeof *item);
    if ((uint8_t)item->email[0] < 0x80) return item;

    free(item);
    return NULL;
}

static void item_release(const struct lockstep_table_spec *, void *item)
{
    free(item);
}

static void item_add_text_key(struct lockstep_index_keys *keys, const char *text)
{
    struct lockstep_key key = {0};
    lockstep_key_text(&key, lockstep_text(text));
    if (text[0] != 0 && !is_word(text, "-")) lockstep_index_add(keys, lockstep_key_bytes(&key));
}

static bool item_rank_keys(struct lockstep_index_keys *keys, const void *row)
{
    struct lockstep_key key = {0};
    lockstep_key_int(&key, ((const struct item *)row)->rank);
    lockstep_index_add(keys, lockstep_key_bytes(&key));
    return true;
}

static bool item_tag_keys(struct lockstep_index_keys *keys, const void *row)
{
    for (size_t i = 0; i < TAGS_MAX; i++) item_add_text_key(keys, ((const struct item *)row)->tags[i]);
    return true;
}

static bool item_email_keys(struct lockstep_index_keys *keys, const void *row)
{
    item_add_text_key(keys, ((const struct item *)row)->email);
    return true;
}

static const struct lockstep_index_spec by_rank = {.name = "rank", .keys = item_rank_keys};
static const struct lockstep_index_spec by_tag = {.name = "tag", .keys = item_tag_keys};
static const struct lockstep_index_spec by_email = {.name = "email", .keys = item_email_keys, .is_unique = true};
static const struct lockstep_table_spec items = {
    .name = "item", .decode = item_decode, .release = item_release, .indexes = {&by_rank, &by_tag, &by_email}};
static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&items}};

static void item_set(char to[WORD_BYTES], const char *head, const char *tail)
{
    char joined[WORD_BYTES] = {0};
    (void)snprintf(joined, sizeof joined, "%s%s", head, tail);
    memcpy(to, joined, sizeof joined);
}

static struct item item_of(struct lockstep_bytes row)
{
    struct item item;
    memcpy(&item, row.at, sizeof item);
    return item;
}

static void item_put(struct lockstep_state *state, const struct item *item)
{
    (void)lockstep_table_put(state, &items, lockstep_text(item->id), (struct lockstep_bytes){item, sizeof *item}, NULL);
}

static struct lockstep_scan items_scan(const char *order)
{
    struct lockstep_scan scan = {.table = &items};
    if (is_word(order, "rank")) scan.index = &by_rank;
    if (is_word(order, "tag")) scan.index = &by_tag;
    return scan;
}

static void items_act(struct lockstep_state *state, struct item item, const char *action, const char *other)
{
    struct lockstep_bytes row;
    if (is_word(action, "drop")) {
        (void)lockstep_table_delete(state, &items, lockstep_text(other));
        return;
    }

    if (is_word(action, "push") && lockstep_table_get(state, &items, lockstep_text(other), &row)) {
        item = item_of(row);
        item.rank += 100;
    } else if (is_word(action, "retag")) {
        for (size_t i = 0; i < TAGS_MAX && item.tags[i][0] != 0; i++) item_set(item.tags[i], "z", item.tags[i]);
    } else {
        item.rank += 10;
    }

    if (is_word(action, "copy")) {
        item_set(item.id, item.id, "+");
        item_set(item.email, "-", "");
    }
    item_put(state, &item);
}

/* NOLINTNEXTLINE(misc-no-recursion): the inner walk does not nest. */
static int items_walk(struct lockstep_state *state, const char *order, const char *action, const char *other)
{
    struct lockstep_scan scan = items_scan(order);

    for (int visits = 0; visits < VISITS_MAX && lockstep_scan_next(state, &scan); visits++) {
        (void)lockstep_printf(state, "%s,", lockstep_string(state, scan.id));
        if (is_word(action, "nest")) {
            (void)lockstep_printf(state, "(");
            (void)items_walk(state, "rank", "raise", "");
            (void)lockstep_printf(state, ")");
        } else {
            items_act(state, item_of(scan.row), action, other);
        }
    }
    return 0;
}

static int items_list(struct lockstep_state *state, const char *order)
{
    for (struct lockstep_scan scan = items_scan(order); lockstep_scan_next(state, &scan);)
        (void)lockstep_printf(state, "%s:%" PRId64 ",", lockstep_string(state, scan.id), item_of(scan.row).rank);
    return 0;
}

static int items_find(struct lockstep_state *state, const char *email)
{
    struct lockstep_key key = {0};
    lockstep_key_text(&key, lockstep_text(email));

    struct lockstep_scan scan = {.table = &items, .index = &by_email, .prefix = lockstep_key_bytes(&key)};
    return lockstep_reply(state, lockstep_scan_next(state, &scan) ? scan.id : lockstep_text("none"));
}

static int items_page(struct lockstep_state *state, const char *token)
{
    struct lockstep_scan scan = {.table = &items, .index = &by_rank, .page_token = lockstep_text(token)};
    for (int i = 0; i < PAGE_ROWS && lockstep_scan_next(state, &scan); i++)
        (void)lockstep_printf(state, "%s,", lockstep_string(state, scan.id));
    return lockstep_reply(state, lockstep_scan_token(state, &scan));
}

static int items_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *words[WORDS_MAX];
    const char *rest = lockstep_string(state, command);
    for (size_t i = 0; i < WORDS_MAX; i++) {
        const size_t count = strcspn(rest, " ");
        words[i] = lockstep_string(state, (struct lockstep_bytes){rest, count});
        rest += count + strspn(rest + count, " ");
    }

    if (is_word(words[0], "list")) return items_list(state, words[1]);
    if (is_word(words[0], "find")) return items_find(state, words[1]);
    if (is_word(words[0], "walk")) return items_walk(state, words[1], words[2], words[3]);
    if (is_word(words[0], "page")) return items_page(state, words[1]);

    struct item item = {.id = "x"};
    if (is_word(words[0], "put")) {
        item.rank = strtoll(words[2], NULL, 10);
        item_set(item.id, words[1], "");
        item_set(item.email, words[3], "");
        for (size_t i = 0; i < TAGS_MAX; i++) item_set(item.tags[i], words[4 + i], "");
        item_put(state, &item);
    } else if (is_word(words[0], "store")) {
        item_set(item.email, is_word(words[2], "text") ? "\xc3" : "-", "");
        item_put(state, &item);
    } else if (is_word(words[0], "renew")) {
        for (long i = strtol(words[1], NULL, 10); i > 0; i--)
            lockstep_timer_set(state, lockstep_format(state, "%ld", i), state->command->time_ns + 1, lockstep_text(""));
    } else if (!lockstep_table_get(state, &items, lockstep_text("x"), NULL)) {
        return lockstep_reject(state, 1, "there is no such row");
    }
    return lockstep_printf(state, "ok");
}

static int items_on_timer(struct lockstep_state *state, struct lockstep_bytes, struct lockstep_bytes)
{
    struct lockstep_scan all = items_scan("id");
    struct item item = {.rank = (int64_t)lockstep_scan_count(state, &all)};

    (void)snprintf(item.id, sizeof item.id, "%" PRIu64, lockstep_new_id(state));
    item_put(state, &item);
    return 0;
}

LOCKSTEP_MANAGED("cases", "1", .apply = items_apply, .on_timer = items_on_timer, .schema = &schema);
