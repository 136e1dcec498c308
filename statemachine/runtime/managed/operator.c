/* SPDX-License-Identifier: Apache-2.0 */
/* operator.c - serves the methods of workers and operators, and gives the statistics for `status`.
 * Thread: the state machine thread.
 * Rule, defined in README.md: MS8 operator's-methods. */
#include <sys/param.h>

#include "statemachine/runtime/managed/managed_internal.h"

enum {
    PAGE_PAIRS_MAX = 10000, /* commands wait while a page is written */
    PAGE_ITEM_BYTES_MAX = LOCKSTEP_STATE_KEY_BYTES_MAX + MANAGED_LISTED_BYTES_MAX + 32,
};

static struct pb_stored_pair managed_describe_pair(const struct lockstep_range *pair, bool is_timer)
{
    struct slice key = slice_of_bytes(pair->key.at, pair->key.count);
    struct system_row row = {slice_of_bytes(pair->value.at, pair->value.count), 0};
    if (is_timer) {
        key = slice_between(key.data + 1, key.data + key.size); /* without the row's type */
        (void)managed_row_read(pair->value, &row);
    }

    return (struct pb_stored_pair){
        key, row.record.size, {row.record.data, MIN(row.record.size, MANAGED_LISTED_BYTES_MAX)}, row.due_ns};
}

/* Turn a prefix or a start key of the request into a key of the map, in `to`. Timers are stored under their row
 * type followed by their name. */
static struct lockstep_bytes managed_list_bound(const struct pb_list_keys_request *request, struct slice key, char *to)
{
    const size_t type_bytes = request->timers ? 1 : 0;

    to[0] = (char)MANAGED_ROW_TIMER;
    memcpy(to + type_bytes, key.data, key.size);
    return (struct lockstep_bytes){to, type_bytes + key.size};
}

static int32_t managed_list_keys(struct managed *managed, const struct pb_list_keys_request *request)
{
    char prefix[LOCKSTEP_STATE_KEY_BYTES_MAX + 1], after[LOCKSTEP_STATE_KEY_BYTES_MAX + 1];
    if (MAX(request->prefix.size, request->after.size) > LOCKSTEP_STATE_KEY_BYTES_MAX)
        return REFUSE(managed, LOCKSTEP_MALFORMED, "a key has at most %d bytes", LOCKSTEP_STATE_KEY_BYTES_MAX);

    struct lockstep_map *map = managed->call.map;
    const enum managed_keyspace keyspace = request->timers ? MANAGED_ROWS : MANAGED_PAIRS;
    struct lockstep_range range = {.prefix = managed_list_bound(request, request->prefix, prefix),
                                   .key = managed_list_bound(request, request->after, after)};
    const char *full = managed->reply + sizeof managed->reply - 2 * PAGE_ITEM_BYTES_MAX;
    uint32_t count_left = request->count != 0 ? MIN(request->count, PAGE_PAIRS_MAX) : PAGE_PAIRS_MAX;

    /* Concatenated protobuf messages merge, so the response can be written one pair at a time. */
    for (; count_left > 0 && managed->reply_end <= full; count_left--) {
        if (!map->next(map, keyspace, &range)) break;

        const struct pb_stored_pair item = managed_describe_pair(&range, request->timers);
        (void)REPLY(managed, &(struct pb_list_keys_response){.pairs = PB_ITEMS(&item, 1)});
    }

    return REPLY(managed, &(struct pb_list_keys_response){.left = map->count(map, keyspace, &range)});
}

static int32_t managed_describe_usage(struct managed *managed)
{
    const struct pb_usage usage = {.bytes = managed_usage_bytes(managed),
                                   .quota = managed_quota_bytes(managed),
                                   .managed = true,
                                   .keys = managed->call.totals[MANAGED_PAIRS]->count,
                                   .timers = managed_rows_count(managed, MANAGED_ROW_TIMER),
                                   .jobs = managed->counts.jobs - managed->counts.failed_jobs,
                                   .failed_jobs = managed->counts.failed_jobs,
                                   .dead_letters = managed->counts.dead_letter_copies,
                                   .waiting_messages = managed_rows_count(managed, MANAGED_ROW_ANSWER)};
    return REPLY(managed, &usage);
}

static int32_t managed_set_limits(struct managed *managed, const struct pb_limits *limits)
{
    if (limits->turns != 0 || limits->messages != 0)
        return REFUSE(managed, LOCKSTEP_MALFORMED, "the only limit of a managed machine is its quota");

    if (limits->quota != 0) managed->quota_bytes = limits->quota;
    return managed_describe_usage(managed);
}

static int32_t managed_drop_dead_letter(struct managed *managed, uint64_t id)
{
    struct dead_letter dead_letter;
    const int32_t code = dead_letter_find(&managed->background, id, &dead_letter);
    if (code == 0) dead_letter_remove_copies(&managed->background, &dead_letter, dead_letter.head.copies);

    indexes_schedule(managed);
    return code;
}

static int32_t managed_resend(struct managed *managed, uint64_t id)
{
    int32_t code;
    return indexes_resend(managed, id, &code) ? code : managed_resend_dead_letter(managed, id);
}

/* The SQL runtime decodes the request and encodes the response itself. */
static int32_t managed_import_database(struct managed *managed, struct slice request)
{
    struct managed_call *call = &managed->call;
    const uint64_t before_bytes = managed_usage_bytes(managed);
    if (!LOCKSTEP_HAS(managed->definition, import_database))
        return REFUSE(managed, LOCKSTEP_NO_METHOD, "this state machine has no SQL database");

    struct lockstep_state *state = managed_call_begin(call, managed->command, true);
    const int returned = managed->definition->import_database(state, bytes_of_slice(request));
    if (returned == 0) managed_check_quota(managed, before_bytes, GROWTH_OF_COMMAND);
    const int result = managed_call_end(call, returned, NULL);

    /* A fault stays, and ends the whole command. */
    call->failure = MIN(result, 0);
    if (result > 0) return REFUSE(managed, result, "%.*s", (int)MIN(call->reply_bytes, WHY_BYTES), call->reply);
    if (result == 0) managed->reply_end = mempcpy(managed->reply, call->reply, call->reply_bytes);
    return 0;
}

static int32_t managed_dispatch(struct managed *managed, enum pb_kind kind, const union pb_any *request)
{
    switch (kind) {
    case KIND_GET_USAGE: return managed_describe_usage(managed);
    case KIND_SET_LIMITS: return managed_set_limits(managed, &request->limits);
    case KIND_LIST_KEYS: return managed_list_keys(managed, &request->list_keys_request);
    case KIND_LIST_TABLES: return managed_list_tables(managed);
    case KIND_LIST_ROWS: return managed_list_rows(managed, &request->list_rows_request);
    case KIND_FINISH: return managed_finish_job(managed, &request->finish_request);
    case KIND_RESEND_DEAD_LETTER: return managed_resend(managed, request->dead_letter_id.id);
    case KIND_DROP_DEAD_LETTER: return managed_drop_dead_letter(managed, request->drop_dead_letter_request.id);
    default: return background_serve(&managed->background, kind, request);
    }
}

int32_t managed_operate(struct managed *managed, uint32_t kind, bool is_query, struct slice bytes)
{
    union pb_any request;
    int32_t code = background_read_request(&managed->background, kind, is_query, bytes, &request);
    if (code == 0 && kind == KIND_IMPORT_SQL)
        code = managed_import_database(managed, bytes);
    else if (code == 0)
        code = managed_dispatch(managed, (enum pb_kind)kind, &request);
    if (code > 0) (void)REPLY(managed, &(struct pb_error){.code = (uint32_t)code, .message = slice_of(managed->why)});
    return code;
}

/* Clients can never push the usage above the quota, so `status` uses a margin to call the quota reached.
 * refused_bytes is lost on a restart; the other two margins follow from the state alone. */
static int managed_enter_report(void *machine)
{
    struct managed *managed = machine;
    managed->definition->report(&managed->call.interface);
    return 0;
}

void managed_report(void *machine, struct application *ret)
{
    struct managed *managed = machine;
    uint64_t bytes = managed_usage_bytes(managed), quota_bytes = managed_quota_bytes(managed);
    uint64_t keys = managed->call.totals[MANAGED_PAIRS]->count;
    uint64_t average_bytes = bytes / MAX(keys + managed->call.totals[MANAGED_ROWS]->count, 1);

    ret->totals = (struct application_totals){
        .bytes = bytes,
        .quota_bytes = quota_bytes,
        .timer_ns = managed->time_ns != 0 ? managed_rows_earliest(managed).due_ns : NEVER,
        .is_managed = true,
        .keys = keys,
        .waiting_messages = managed_rows_count(managed, MANAGED_ROW_ANSWER),
        .margin_bytes = MAX(managed->refused_bytes, MAX(average_bytes, quota_bytes / 100)),
    };
    queues_report(&managed->background, ret);
    indexes_report(managed, ret);

    if (managed->definition->report == NULL) return;

    managed->report = ret;
    (void)managed_call_begin(&managed->call, NULL, false);
    (void)managed_run_author(managed, managed_enter_report, managed);
    (void)managed_call_end(&managed->call, 0, NULL);
    managed->report = NULL;
}
