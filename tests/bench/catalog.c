/* SPDX-License-Identifier: Apache-2.0 */
/* catalog.c - the state machine of `./dev bench features`. Its handlers do almost nothing, so a measurement shows what
 * lockstep costs. It also builds with the last release.
 *
 * Commands  put KEY VALUE (emits an event), fill FIRST COUNT (adds rows), jobs COUNT (in the queue "mail"),
 *           timers FIRST COUNT TIME_NS (they are due within the following millisecond)
 * Queries   get KEY, scan COUNT (reads that many rows through the index), idle (fails until all timers have fired)
 * Service   catalog.proto
 *
 * With -DINDEXED, the table has an index of the rows' texts. With -DFEED, it emits its changes. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include <lockstep/service.h>
#include <lockstep/table.h>
#include <lockstep/wire.h>

enum { ROW_ID = 1, ROW_TEXT, ROW_NUMBER };
enum { LIMIT_ROWS = 1 };
enum { ROWS_ROWS = 1 };
enum { PAGE_TOKEN = 1, PAGE_ROWS };
enum { ROW_BYTES_MAX = 160, SCAN_STEP_ROWS = 500, ROWS_PER_PAGE = 10, TIMERS_SPREAD_NS = 1000000 };

static struct lockstep_wire_field catalog_field(struct lockstep_bytes message, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(message.at, message.count);
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;)
        if (field.number == number) return field;
    return (struct lockstep_wire_field){.bytes = (const uint8_t *)""};
}

static struct lockstep_bytes catalog_row_key(struct lockstep_state *state, struct lockstep_bytes row)
{
    const struct lockstep_wire_field id = catalog_field(row, ROW_ID);
    return lockstep_format(state, "row/%.*s", (int)id.count, (const char *)id.bytes);
}

/* --- the table --- */

#ifdef INDEXED
static bool catalog_text_keys(struct lockstep_index_keys *keys, const void *row)
{
    const struct lockstep_wire_field text = catalog_field(*(const struct lockstep_bytes *)row, ROW_TEXT);
    struct lockstep_key key = {0};
    lockstep_key_text(&key, (struct lockstep_bytes){text.bytes, text.count});

    lockstep_index_add(keys, lockstep_key_bytes(&key));
    return true;
}

static const struct lockstep_index_spec by_text = {.name = "text", .keys = catalog_text_keys};
#define INDEXES .indexes = {&by_text}
#else
#define INDEXES
#endif

#ifdef FEED
#define EMITS_CHANGES .emits_changes = true,
#else
#define EMITS_CHANGES
#endif

static const struct lockstep_table_spec table = {.name = "row", .type = "catalog.v1.Row", EMITS_CHANGES INDEXES};
static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&table}};

/* --- commands and queries in text --- */

/* Remove `word` from the start of `text`, if it is there. */
static bool catalog_take(struct lockstep_bytes *text, const char *word)
{
    const size_t bytes = strlen(word);
    if (text->count < bytes || memcmp(text->at, word, bytes) != 0) return false;

    *text = (struct lockstep_bytes){(const char *)text->at + bytes, text->count - bytes};
    return true;
}

static int catalog_put_value(struct lockstep_state *state, struct lockstep_bytes words)
{
    const char *space = memchr(words.at, ' ', words.count);
    if (space == NULL) return lockstep_reject(state, 1, "the value is missing");

    const struct lockstep_bytes key = {words.at, (size_t)(space - (const char *)words.at)};
    const struct lockstep_bytes value = {space + 1, words.count - key.count - 1};
    lockstep_put(state, key, value);
    lockstep_emit(state, key, value);
    return 0;
}

static uint64_t catalog_hash(uint64_t number)
{
    return number * UINT64_C(0x9e3779b97f4a7c15);
}

/* Add a row of about 100 bytes. The order of the texts is unrelated to that of the ids. */
static void catalog_add_row(struct lockstep_state *state, uint64_t number)
{
    const uint64_t hash = catalog_hash(number);
    const struct lockstep_bytes id = lockstep_format(state, "%09" PRIu64, number);
    const struct lockstep_bytes text = lockstep_format(state, "%016" PRIx64 " %s", hash,
                                                       "is followed by a text of the length of an ordinary sentence.");

    uint8_t row[ROW_BYTES_MAX];
    uint8_t *end = lockstep_wire_put_bytes(row, ROW_ID, id.at, id.count);
    end = lockstep_wire_put_bytes(end, ROW_TEXT, text.at, text.count);
    end = lockstep_wire_put_uint(end, ROW_NUMBER, number);

    const struct lockstep_bytes value = {row, (size_t)(end - row)};
    lockstep_put(state, catalog_row_key(state, value), value);
}

/* The order of the names is unrelated to that of the times. The timer "last" follows all others. */
static int catalog_set_timers(struct lockstep_state *state, struct lockstep_bytes words)
{
    char *rest = NULL;
    const uint64_t first = strtoull(lockstep_string(state, words), &rest, 10);
    const uint64_t count = strtoull(rest, &rest, 10);
    const uint64_t due_ns = strtoull(rest, NULL, 10);

    for (uint64_t number = first; number < first + count; number++) {
        const struct lockstep_bytes name = lockstep_format(state, "%016" PRIx64, catalog_hash(number));
        lockstep_timer_set(state, name, due_ns + number % TIMERS_SPREAD_NS, lockstep_text(""));
    }

    lockstep_timer_set(state, lockstep_text("last"), due_ns + TIMERS_SPREAD_NS, lockstep_text(""));
    return 0;
}

static int catalog_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    if (catalog_take(&command, "put ")) return catalog_put_value(state, command);
    if (catalog_take(&command, "timers ")) return catalog_set_timers(state, command);

    if (catalog_take(&command, "fill ")) {
        char *rest = NULL;
        const uint64_t first = strtoull(lockstep_string(state, command), &rest, 10);
        const uint64_t count = strtoull(rest, NULL, 10);
        for (uint64_t i = 0; i < count; i++) catalog_add_row(state, first + i);
        return 0;
    }

    if (catalog_take(&command, "jobs ")) {
        const uint64_t count = strtoull(lockstep_string(state, command), NULL, 10);
        for (uint64_t i = 0; i < count; i++) lockstep_job(state, "mail", lockstep_text("a small request"));
        return 0;
    }

    return lockstep_reject(state, 1, "the command is unknown");
}

static int catalog_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    struct lockstep_bytes value;
    if (catalog_take(&query, "get ") && lockstep_get(state, query, &value)) return lockstep_reply(state, value);
    if (catalog_take(&query, "idle") && !lockstep_timer_get(state, lockstep_text("last"), NULL)) return 0;

#ifdef INDEXED
    if (catalog_take(&query, "scan ")) {
        struct lockstep_scan scan = {.table = &table, .index = &by_text};
        uint64_t left = strtoull(lockstep_string(state, query), NULL, 10);
        while (left > 0 && lockstep_scan_next(state, &scan)) left--;
        if (left == 0) return 0;
    }
#endif

    return lockstep_reject(state, 1, "nothing was found");
}

static int catalog_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    (void)state, (void)name, (void)bytes;
    return 0;
}

static int catalog_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    (void)state, (void)job, (void)answer;
    return 0;
}

/* --- the service --- */

static int catalog_put(struct lockstep_state *state, struct lockstep_bytes row)
{
    lockstep_put(state, catalog_row_key(state, row), row);
    return lockstep_reply(state, row);
}

static int catalog_get(struct lockstep_state *state, struct lockstep_bytes request)
{
    struct lockstep_bytes row;
    if (lockstep_get(state, catalog_row_key(state, request), &row)) return lockstep_reply(state, row);
    return lockstep_reject(state, LOCKSTEP_GRPC_NOT_FOUND, "there is no such row");
}

static void catalog_reply_field(struct lockstep_state *state, uint32_t number, struct lockstep_bytes value)
{
    uint8_t head[1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    const uint8_t *end = lockstep_wire_put_head(head, number, value.count);
    lockstep_reply(state, (struct lockstep_bytes){head, (size_t)(end - head)});
    lockstep_reply(state, value);
}

static int catalog_list(struct lockstep_state *state, struct lockstep_bytes limit)
{
    struct lockstep_range rows = {.prefix = lockstep_text("row/")};
    for (uint64_t left = catalog_field(limit, LIMIT_ROWS).value; left > 0 && lockstep_next(state, &rows); left--)
        catalog_reply_field(state, ROWS_ROWS, rows.value);
    return 0;
}

/* In the order of the index, if there is one. */
static int catalog_page(struct lockstep_state *state, struct lockstep_bytes request)
{
    const struct lockstep_wire_field token = catalog_field(request, PAGE_TOKEN);
    struct lockstep_scan scan = {.table = &table, .index = table.indexes[0], .page_token = {token.bytes, token.count}};

    for (int i = 0; i < ROWS_PER_PAGE && lockstep_scan_next(state, &scan); i++)
        catalog_reply_field(state, PAGE_ROWS, scan.row);
    catalog_reply_field(state, PAGE_TOKEN, lockstep_scan_token(state, &scan));
    return 0;
}

static int catalog_scan(struct lockstep_state *state, struct lockstep_bytes limit)
{
    struct {
        uint64_t next, end;
    } cursor = {0, catalog_field(limit, LIMIT_ROWS).value};
    if (!state->call->has_request) memcpy(&cursor, state->call->cursor.at, sizeof cursor);

    struct lockstep_range rows = {.prefix = lockstep_text("row/"),
                                  .from = lockstep_format(state, "row/%09" PRIu64, cursor.next)};
    for (int i = 0; i < SCAN_STEP_ROWS; i++, cursor.next++) {
        if (cursor.next == cursor.end || !lockstep_next(state, &rows)) return 0;
        lockstep_reply(state, rows.value);
        lockstep_send(state);
    }
    return lockstep_continue(state, (struct lockstep_bytes){&cursor, sizeof cursor});
}

static const struct lockstep_method methods[] = {
    {.path = "/catalog.v1.Catalog/Put", .kind = LOCKSTEP_METHOD_COMMAND, .handler = catalog_put},
    {.path = "/catalog.v1.Catalog/Get", .kind = LOCKSTEP_METHOD_QUERY, .handler = catalog_get},
    {.path = "/catalog.v1.Catalog/List", .kind = LOCKSTEP_METHOD_QUERY, .handler = catalog_list},
    {.path = "/catalog.v1.Catalog/Scan", .kind = LOCKSTEP_METHOD_QUERY, .handler = catalog_scan},
    {.path = "/catalog.v1.Catalog/Page", .kind = LOCKSTEP_METHOD_QUERY, .handler = catalog_page},
};

static const unsigned char descriptors[] = {
#include "descriptors.inc"
};

static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);

LOCKSTEP_MANAGED("catalog", "1", .apply = catalog_apply, .query = catalog_query, .on_timer = catalog_on_timer,
                 .on_answer = catalog_on_answer, .service = &service, .schema = &schema);
